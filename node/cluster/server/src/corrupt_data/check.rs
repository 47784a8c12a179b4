//! Finds corrupt or outdated data on a running node, and restarts the node for a *reset*: it sets
//! its store aside, and gets the data again from the other nodes. The parent module has the steps.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, kinds};
use callboard_base::tasks::{ShutdownSignal, Tasks};
use callboard_cluster_core::view::{ClusterView, NodePresence};
use callboard_config::{Config, DataDir};
use callboard_machine::meta::StoredRole;
use callboard_network::meta::MetaClient;
use callboard_os::small_files::write_line;
use callboard_raft::Groups;
use callboard_storage::StateDb;
use callboard_types::NodeId;
use callboard_util::Instant;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::redundancy::{CorruptionRemedy, DrainStage, can_spare};
use super::reset_files::{
    CORRUPT_STORE_DIR, FormerMembership, MEMBERSHIP_FILE, REOPENED_FILE, RESET_REFUSED_FILE,
    RESET_REQUESTED_FILE, ignore_missing, kept_stores, may_reset, write_membership,
};
use crate::reports::{ReportClient, corruption_problem};
use crate::status_report::StatusReport;

/// How often the node checks whether a read has found corruption.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay from the start to the first check, unless the configured interval is shorter.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(600);
/// How fast the node reads its data for a check.
const BYTES_PER_SECOND: u64 = 16 << 20;
/// How long a node keeps running before it restarts for a reset.
const RESTART_DELAY: Duration = Duration::from_secs(10);
/// The restart delay of a node whose last reset was refused.
const RESTART_DELAY_AFTER_REFUSAL: Duration = Duration::from_secs(3_600);
/// The interval at which a node with corrupt data queries the others.
const QUERY_INTERVAL: Duration = Duration::from_secs(3);

/// Watches the data of a running node.
#[derive(Clone)]
pub struct DataCheck {
    pub node: NodeId,
    pub config: Arc<Config>,
    /// The node's data directory.
    pub dir: PathBuf,
    pub groups: Groups,
    pub state: Weak<dyn StateDb>,
    pub meta: MetaClient,
    pub reports: ReportClient,
    pub view: watch::Receiver<Arc<ClusterView>>,
    pub shutdown: ShutdownSignal,
}

/// The schedule for repairing corruption that the node has found.
#[derive(Clone, Copy)]
struct PendingRepair {
    /// The node does not restart for a reset before this time.
    restart_at: Instant,
    /// When the node next queries the other nodes.
    query_at: Instant,
    /// The remedy according to their last responses.
    remedy: Option<CorruptionRemedy>,
}

impl DataCheck {
    /// Checks this node's data periodically, and whenever a read has found corruption.
    pub async fn run(self, tasks: Tasks) {
        tokio::select! {
            biased;
            () = tasks.stopping() => {}
            () = self.monitor(tasks.problems()) => {}
        }
    }

    async fn monitor(&self, problems: &NodeProblems) {
        let interval = self.config.data_check_interval;
        let mut next_check = clock::monotonic().saturating_add(interval.min(FIRST_CHECK_DELAY));
        let mut seen_corruptions = callboard_storage::corruption_count();
        let mut membership = None;
        let mut repair: Option<PendingRepair> = None;
        self.groups.set_kept_stores(kept_stores(&self.dir));

        loop {
            clock::next_beat(POLL_INTERVAL).await;
            self.save_membership(&mut membership).await;
            if !self.groups.data_alarms().kept_stores.is_empty() {
                self.groups.set_kept_stores(kept_stores(&self.dir));
            }
            if self.has_diverged() {
                self.restart_if_reset_is_possible().await;
            }

            let is_due = !interval.is_zero() && clock::monotonic() >= next_check;
            let is_suspect = self.groups.is_corrupt()
                || callboard_storage::corruption_count() != seen_corruptions;
            let should_verify = match &repair {
                None => is_due || is_suspect,
                Some(repair) => is_due && repair.remedy != Some(CorruptionRemedy::Reset),
            };
            if should_verify {
                let is_corrupt = self.verify().await;
                seen_corruptions = callboard_storage::corruption_count();
                next_check = clock::monotonic().saturating_add(interval);
                if !is_corrupt {
                    repair = None;
                } else if repair.is_none() {
                    repair = Some(self.plan_repair());
                }
            }

            match &mut repair {
                Some(repair) => self.try_repair(repair, problems).await,
                None => problems.clear(kinds::DAMAGED_COPY, ""),
            }
        }
    }

    /// Reads all data, and returns whether any of it is corrupt.
    async fn verify(&self) -> bool {
        match self.groups.verify(BYTES_PER_SECOND).await {
            Ok(()) => {
                callboard_storage::clear_corruptions();
                // A replica that could not apply an entry (a *witness*) still counts as corrupt,
                // even if the corrupt file is gone.
                if !self.groups.is_corrupt() {
                    self.remove_corrupt_store().await;
                }
            }
            Err(error) if error.is_corruption() => return true,
            // For example, RocksDB has just replaced a file.
            Err(error) => tracing::debug!(%error, "the data on disk is not checked"),
        }
        self.groups.is_corrupt()
    }

    fn plan_repair(&self) -> PendingRepair {
        let now = clock::monotonic();
        let wait = if self.dir.join(RESET_REFUSED_FILE).exists() {
            RESTART_DELAY_AFTER_REFUSAL
        } else {
            RESTART_DELAY
        };
        PendingRepair {
            restart_at: now.saturating_add(wait),
            query_at: now,
            remedy: None,
        }
    }

    /// Reports the corruption and its remedy to the operator. If the other nodes have everything,
    /// it restarts this node, which requests the reset while it drains.
    async fn try_repair(&self, repair: &mut PendingRepair, problems: &NodeProblems) {
        let now = clock::monotonic();
        if now < repair.query_at {
            return;
        }
        repair.query_at = now.saturating_add(QUERY_INTERVAL);

        let mut remedy = if self.is_enrolled() {
            CorruptionRemedy::Reset
        } else {
            let reports = self.fetch_peer_reports().await;
            CorruptionRemedy::for_node(&self.meta.state(), self.node, &reports)
        };
        if remedy == CorruptionRemedy::Reset && !self.may_reset() {
            remedy = CorruptionRemedy::ResetByHand;
        }

        problems.raise(corruption_problem(
            &self.groups.witnesses(),
            remedy.advice(),
        ));
        let previous_remedy = repair.remedy.replace(remedy);
        if previous_remedy != Some(remedy) {
            tracing::error!("the data of this node is damaged: {}", remedy.advice());
            if remedy == CorruptionRemedy::Restore {
                self.restart_if_read_only().await;
            }
        }

        // A node that is already stopping queries the others at its next start.
        if remedy == CorruptionRemedy::Reset
            && now >= repair.restart_at
            && !self.shutdown.graceful.is_cancelled()
        {
            tracing::warn!(
                "the data of this node is damaged, and the other nodes have all of it: it starts \
                 again without its data"
            );
            self.shutdown.restart();
        }
    }

    /// Restarts the node, once, if corruption has made its store read-only.
    ///
    /// A compaction that hits corruption makes the store refuse all writes until it is reopened. By
    /// then the store is marked as corrupt, and compacts nothing. So after a restart, a sole
    /// replica serves all that it can read.
    async fn restart_if_read_only(&self) {
        let reopened = self.dir.join(REOPENED_FILE);
        if reopened.exists() || self.config.data == DataDir::Ephemeral {
            return;
        }
        let Some(state) = self.state.upgrade() else {
            return;
        };

        let flushed = spawn_blocking(move || state.flush()).await;
        let is_read_only = matches!(flushed, Ok(Err(error)) if error.is_corruption());
        if is_read_only
            && !self.shutdown.graceful.is_cancelled()
            && write_line(&reopened, "").is_ok()
        {
            tracing::warn!(
                "the damaged store refuses all writes: this node starts again, and keeps its data"
            );
            self.shutdown.restart();
        }
    }

    /// Whether the node has lost writes that it had acknowledged, or has writes that the others
    /// have lost.
    ///
    /// In both cases its state differs from the cluster's. The first is ignored with
    /// `--unsafe-no-sync`, where each power cut causes it.
    fn has_diverged(&self) -> bool {
        (self.config.sync_log && self.groups.has_lost_entries())
            || self.groups.data_alarms().has_dropped_writes
    }

    /// Restarts this node for a reset of its diverged data, if the other nodes have everything and
    /// no earlier reset was refused.
    async fn restart_if_reset_is_possible(&self) {
        tokio::time::sleep(RESTART_DELAY).await;
        let skip_restart =
            self.shutdown.graceful.is_cancelled() || self.dir.join(RESET_REFUSED_FILE).exists();
        if skip_restart
            || !self.may_reset()
            || !self.others_have_everything(DrainStage::AboutToMove).await
        {
            return;
        }

        tracing::warn!(
            "this node runs with an older copy of its data: it starts again, and gets all from \
             the others"
        );
        self.shutdown.restart();
    }

    /// Records a reset request if the node's data is corrupt or outdated and no group needs it.
    ///
    /// Called after the node has drained. The next start decides on the request.
    pub async fn request_reset_if_needed(&self) {
        let is_intact = callboard_storage::corruption_count() == 0
            && !self.groups.is_corrupt()
            && !self.has_diverged();
        if is_intact || !self.may_reset() {
            return;
        }

        // If no signal or request has stopped the node, the corruption has ended its Raft groups.
        // It restarts, but only once: a node whose reset was refused would otherwise restart for
        // ever.
        let should_restart =
            !self.shutdown.graceful.is_cancelled() && !self.dir.join(RESET_REFUSED_FILE).exists();
        // Such a node skips the check here: it may have started a moment ago, and not know the
        // others yet. The check at the next start decides.
        if !should_restart && !self.others_have_everything(DrainStage::Moved).await {
            tracing::error!(
                "the other nodes do not have all data any more: this node keeps its damaged data"
            );
            // Without this file, the node would restart again and again.
            if let Err(error) = write_line(&self.dir.join(RESET_REFUSED_FILE), "") {
                tracing::debug!(
                    %error,
                    "the node will soon try again to get its data from the others"
                );
            }
            return;
        }

        let membership = self.current_membership();
        // A store with writes that the cluster has lost is never removed, so the others need not
        // have all that it has applied.
        let statuses = if membership.has_dropped_writes {
            Vec::new()
        } else {
            self.groups.statuses()
        };
        let applied = statuses
            .iter()
            .map(|status| (status.group.to_string(), status.applied))
            .collect();

        match write_membership(
            &self.dir.join(RESET_REQUESTED_FILE),
            &FormerMembership {
                applied,
                ..membership
            },
        ) {
            Ok(()) if should_restart => self.shutdown.restart(),
            Ok(()) => {}
            Err(error) => {
                tracing::error!(
                    %error,
                    "this node keeps its damaged data: it cannot write to its directory"
                );
            }
        }
    }

    /// Saves the node's membership to a file if it has changed, because the store may not open at
    /// the next start.
    async fn save_membership(&self, written: &mut Option<FormerMembership>) {
        let membership = self.current_membership();
        if written.as_ref() == Some(&membership) {
            return;
        }

        let file = self.dir.join(MEMBERSHIP_FILE);
        let content = membership.clone();
        let result = spawn_blocking(move || write_membership(&file, &content)).await;
        if let Ok(Err(error)) = &result {
            tracing::debug!(%error, "the place of this node is not written down");
            return;
        }
        *written = Some(membership);
    }

    fn current_membership(&self) -> FormerMembership {
        let state = self.meta.state();
        let node = self.node;
        let others = state
            .nodes
            .iter()
            .filter(|(other, record)| **other != node && !record.address.is_empty())
            // No node joins at an enrolled gateway.
            .filter(|(_, record)| record.gateway.is_none());

        FormerMembership {
            node: node.to_string(),
            cluster: state
                .cluster
                .map(|cluster| cluster.to_string())
                .unwrap_or_default(),
            recovery_generation: state.recovery_generation,
            applied: BTreeMap::new(),
            has_dropped_writes: self.groups.data_alarms().has_dropped_writes,
            stored: state
                .nodes
                .get(&node)
                .is_some_and(|record| record.role == StoredRole::Storage),
            others: others.map(|(_, record)| record.address.clone()).collect(),
        }
    }

    fn may_reset(&self) -> bool {
        self.config.data != DataDir::Ephemeral && may_reset(&self.dir)
    }

    /// Whether this node is an enrolled gateway. It then has no replicas, and gets no reports.
    fn is_enrolled(&self) -> bool {
        self.config.enrolled_role().is_some()
    }

    async fn others_have_everything(&self, stage: DrainStage) -> bool {
        if self.is_enrolled() {
            return true;
        }

        let reports = self.fetch_peer_reports().await;
        can_spare(&self.meta.state(), self.node, &reports, stage)
    }

    async fn fetch_peer_reports(&self) -> BTreeMap<NodeId, StatusReport> {
        let local_node = self.node;
        let view = self.view.borrow().clone();
        let others = view
            .nodes()
            .filter(|report| report.enrolled.is_none())
            .filter(|report| report.node != local_node && report.presence == NodePresence::Up);

        let queries = others.map(|report| async {
            Some((
                report.node,
                self.reports.fetch_with_retries(report.node).await?,
            ))
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    /// Removes the corruption markers, and the corrupt store once the cluster has all its replicas
    /// again.
    async fn remove_corrupt_store(&self) {
        let dir = &self.dir;
        for file in [RESET_REFUSED_FILE, REOPENED_FILE] {
            if let Err(error) = ignore_missing(std::fs::remove_file(dir.join(file))) {
                tracing::debug!(%error, "the node still takes its data for damaged");
            }
        }

        let aside = dir.join(CORRUPT_STORE_DIR);
        let state = self.meta.state();
        let is_up = |node: &NodeId| *node == self.node || self.view.borrow().is_up(*node);
        let is_fully_replicated = state.placement_rows().all(|(_, row)| row.is_settled())
            && state.nodes.keys().all(is_up);
        if !aside.exists() || !is_fully_replicated {
            return;
        }

        match ignore_missing(tokio::fs::remove_dir_all(&aside).await) {
            Ok(()) => tracing::info!(
                "the damaged data of this node is removed: the cluster has all its copies again"
            ),
            Err(error) => {
                tracing::warn!(
                    %error,
                    at = %aside.display(),
                    "the damaged data of this node cannot be removed"
                )
            }
        }
    }
}
