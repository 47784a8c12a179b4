//! Elects one of the nodes with `--backup-to` to run the backup driver.
//!
//! The driver (`driver.rs`) writes a *base*, which is a scan of all rows, and then the changes. The
//! other nodes poll its node every second. A node that gets no response queries all nodes, and the
//! one with the lowest id takes over. So backups continue while any node with the flag runs,
//! whatever its role.
//!
//! While the driver cannot write to the bucket, the other nodes try to, and one takes over only if
//! it succeeds. So the role does not move if the bucket is down for all, and an unfinished base is
//! not lost.
//!
//! The election needs no log and no lease. If two nodes run the driver for a while, both write
//! valid manifests, and the node with the higher id stops when it learns of the other. Nodes with
//! different URLs elect separately. Enrolled gateways take no part, and are never queried.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem};
use callboard_base::tasks::Tasks;
use callboard_config::BackupConfig;
use callboard_network::queries::NodeQueryClient;
use callboard_telemetry::metrics::computed;
use callboard_types::{ClusterId, NodeId, Timestamp};
use callboard_util::Instant;
use prometheus::proto::MetricFamily;
use prometheus::proto::MetricType::GAUGE;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use crate::capture::ClusterSource;
use crate::driver::{self, DriverProgress};
use crate::problems::{
    BACKUP_CHAIN_BROKEN, BACKUP_FAILING, BACKUP_GAP, BACKUP_KEYS_DIFFER, BACKUP_NOT_DELETED,
};
use crate::source::BackupSource;
use crate::{BackupKey, BackupStore, BackupUrl};

/// How often a node polls the one that runs the driver.
const DRIVER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a starting node tries to reach the running ones.
const REACH_TIMEOUT: Duration = Duration::from_secs(3);
const REACH_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long the first backup of a new cluster waits for the registry's log.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the driver's node checks for a second driver.
const ROLE_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The number of consecutive test writes that must succeed, while the driver's writes fail, before
/// a node takes over. If the bucket is back for all, the driver notices sooner.
const WRITES_TO_TAKE_OVER: u32 = 4;
/// The timeout of a test write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// The age above which the last backup is reported as a problem.
const MAX_BACKUP_AGE: Duration = Duration::from_secs(60);
/// How often a persistent failure is logged.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// A query for the state of the backups to a node's `--backup-to`.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackupStatusQuery;

callboard_network::declare_calls! {
    // The report, or `None` if the node makes no backups.
    "backup" from Members: BackupStatusQuery => Option<BackupReport>;
}

/// The backups to one URL, as one node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    /// The URL, without secrets.
    pub to: String,
    /// Whether the node has a key.
    pub is_encrypted: bool,
    /// Whether the node runs the driver.
    pub is_driving: bool,
    /// The age of the last good backup, which has all older writes. `None` if the node knows of
    /// none.
    pub age: Option<Duration>,
    /// The progress of the new base, if one is being made.
    pub base_percent: Option<u8>,
    /// Why the driver has failed for some time.
    pub trouble: Option<String>,
    /// Whether the node runs the driver and cannot use the directory or bucket.
    pub lacks_store: bool,
}

/// This node's part in the backups to its `--backup-to`. Clones share it.
#[derive(Clone)]
pub struct ContinuousBackup(Arc<ContinuousBackupInner>);

struct ContinuousBackupInner {
    store: BackupStore,
    base_interval: Duration,
    retention: Duration,
    started: Instant,
    state: watch::Sender<ObservedBackupState>,
    cut_now: Notify,
    /// Whether only some of the nodes with this URL had a key when this node last queried them.
    keys_differ: AtomicBool,
}

/// The state of the driver, as last seen by this node.
#[derive(Default)]
struct ObservedBackupState {
    is_driving: bool,
    /// The time up to which writes are backed up. It uses [`clock::steady`], so that a jump of the
    /// wall clock does not change the age.
    saved_until: Option<Timestamp>,
    base_percent: Option<u8>,
    failure: Option<String>,
    is_store_failing: bool,
}

/// The role that a node takes after querying all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BackupRole {
    Drive,
    /// Polls this node, which runs the driver or is about to.
    Follow(NodeId),
}

impl ContinuousBackup {
    /// Loads the key and opens the store. This sends nothing to the bucket.
    ///
    /// # Errors
    ///
    /// The URL or the encryption key is invalid.
    pub fn open(config: &BackupConfig) -> Result<Self, crate::Error> {
        let key = BackupKey::load(config.key_file.as_deref(), |_: &str| config.key.clone())?;
        Ok(Self(Arc::new(ContinuousBackupInner {
            store: BackupStore::open(&BackupUrl::parse(&config.url)?, key)?,
            base_interval: config.interval,
            retention: config.retention,
            started: clock::monotonic(),
            state: watch::Sender::new(ObservedBackupState::default()),
            cut_now: Notify::new(),
            keys_differ: AtomicBool::new(false),
        })))
    }

    /// Prepares the backup directory. See [`BackupStore::prepare_directory`].
    pub(crate) fn prepare_directory(&self) -> Result<(), crate::Error> {
        self.0.store.prepare_directory()
    }

    /// The age of the last good backup. If the node knows none, the time since its start.
    fn age(&self) -> Duration {
        self.report()
            .age
            .unwrap_or_else(|| clock::monotonic().saturating_since(self.0.started))
    }

    /// Returns the gauge with the age of the last backup.
    pub fn computed_metrics(&self) -> Vec<MetricFamily> {
        let name = "callboard_backup_age_seconds";
        let help =
            "Age of the last good backup. Until the node knows one, the time since its start.";
        vec![computed(GAUGE, name, help, self.age().as_secs_f64())]
    }

    /// Waits about `limit` until the backup has all writes so far. Returns at once if another node
    /// runs the driver.
    pub async fn flush(&self, limit: Duration) {
        let requested_at = clock::steady();
        let mut state = self.0.state.subscribe();
        self.0.cut_now.notify_one();

        let saved =
            state.wait_for(|state| !state.is_driving || state.saved_until >= Some(requested_at));
        if tokio::time::timeout(limit, saved).await.is_err() {
            tracing::info!("the node stops before the last writes are in the backup");
        }
    }

    /// Updates the backup problems in the node's list.
    pub fn list_problems(&self, problems: &NodeProblems) {
        let report = self.report();
        problems.set(BACKUP_FAILING, failure_problem(&report));

        // Only the driver queries the others regularly, so only its knowledge of their keys is
        // current.
        let keys_differ = if report.is_driving && self.0.keys_differ.load(Ordering::Relaxed) {
            let summary = format!(
                "only some of the nodes that back up to {} have a key",
                report.to
            );
            let problem = Problem::new(BACKUP_KEYS_DIFFER, summary, "give all of them the same");
            Some(problem.with_subject(&report.to))
        } else {
            None
        };
        problems.set(BACKUP_KEYS_DIFFER, keys_differ);
    }

    pub(crate) fn report(&self) -> BackupReport {
        let state = self.0.state.borrow();
        BackupReport {
            to: self.0.store.url().to_string(),
            is_encrypted: self.0.store.is_encrypted(),
            is_driving: state.is_driving,
            age: state
                .saved_until
                .map(|until| clock::steady().saturating_since(until)),
            base_percent: state.base_percent,
            trouble: state.failure.clone(),
            lacks_store: state.is_store_failing,
        }
    }

    /// Runs the driver, or follows the node that does, until the tasks stop.
    pub(crate) async fn run(
        self,
        local_node: NodeId,
        cluster: ClusterId,
        queries: NodeQueryClient,
        source: ClusterSource,
        tasks: Tasks,
    ) {
        let cluster = cluster.to_string();
        let take_roles = async {
            let _is_late =
                tokio::time::timeout(PLACEMENT_TIMEOUT, source.wait_for_registry_placement()).await;
            let _some_are_down =
                tokio::time::timeout(REACH_TIMEOUT, self.reach_others(&queries)).await;
            loop {
                let should_drive = match self.query_role(local_node, &queries).await {
                    BackupRole::Drive => true,
                    BackupRole::Follow(node) => self.follow(node, &queries).await,
                };
                if should_drive {
                    self.drive(local_node, &queries, &source, &cluster, tasks.problems())
                        .await;
                }
            }
        };

        tokio::select! {
            biased;
            () = tasks.stopping() => {}
            () = take_roles => {}
        }
    }

    /// Waits until the driver or all nodes respond.
    ///
    /// A starting node at first considers the others dead. As a second driver, it would report a
    /// false gap and begin a needless base.
    async fn reach_others(&self, queries: &NodeQueryClient) {
        let url = self.0.store.url().to_string();
        loop {
            let gathered = queries.query_members(&BackupStatusQuery).await;
            let has_driver = gathered
                .responses
                .values()
                .flatten()
                .any(|report| report.is_driving && report.to == url);
            if has_driver || gathered.unresponsive.is_empty() {
                return;
            }
            tokio::time::sleep(REACH_RETRY_DELAY).await;
        }
    }

    async fn query_role(&self, local_node: NodeId, queries: &NodeQueryClient) -> BackupRole {
        self.role_among(local_node, collect_reports(queries).await)
    }

    fn role_among(
        &self,
        local_node: NodeId,
        mut reports: BTreeMap<NodeId, BackupReport>,
    ) -> BackupRole {
        let local_report = self.report();
        reports.retain(|_, report| report.to == local_report.to);

        let keys_differ = reports
            .values()
            .any(|other| other.is_encrypted != local_report.is_encrypted);
        self.0.keys_differ.store(keys_differ, Ordering::Relaxed);

        reports.insert(local_node, local_report);
        match elect_driver(&reports) {
            Some(node) if node != local_node => BackupRole::Follow(node),
            Some(_) | None => BackupRole::Drive,
        }
    }

    /// Runs the driver until another node that also runs it wins in [`elect_driver`].
    async fn drive(
        &self,
        local_node: NodeId,
        queries: &NodeQueryClient,
        source: &dyn BackupSource,
        cluster: &str,
        problems: &NodeProblems,
    ) {
        let inner = &*self.0;
        tracing::info!(to = %inner.store.url(), "this node makes the backups of the cluster");
        inner.state.send_modify(|state| {
            state.is_driving = true;
            state.failure = None;
        });

        let mut last_warning: Option<Instant> = None;
        let mut has_found_backup = false;
        let mut gap_since = None;
        let on_progress = |progress: &DriverProgress| {
            let now = clock::monotonic();
            if let Some(reason) = &progress.failure
                && last_warning
                    .is_none_or(|warned_at| now.saturating_since(warned_at) >= WARN_INTERVAL)
            {
                tracing::warn!("backups fail: {reason}");
                last_warning = Some(now);
            }

            problems.set(
                BACKUP_CHAIN_BROKEN,
                progress.broken_reason.as_deref().map(broken_chain_problem),
            );
            let previous_gap = std::mem::replace(&mut gap_since, progress.gap_since);
            if previous_gap.is_none()
                && let Some(since) = progress.gap_since
            {
                problems.record(
                    gap_problem(since).with_subject(inner.store.url().to_string()),
                    1,
                );
            }

            has_found_backup |= progress.saved_until.is_some() || progress.broken_reason.is_some();
            inner.state.send_modify(|state| {
                // Until this driver has found a backup, the time that the previous driver reported
                // still counts.
                if has_found_backup {
                    state.saved_until = progress.saved_until;
                }
                state.base_percent = progress.base.map(|base| (base.fraction * 100.0) as u8);
                state.failure.clone_from(&progress.failure);
                state.is_store_failing = progress.is_store_failing;
            });
        };

        let replaced = async {
            // Nodes that start together may not know each other yet, and both become drivers. So
            // the first check comes early.
            tokio::time::sleep(DRIVER_POLL_INTERVAL).await;
            while self.query_role(local_node, queries).await == BackupRole::Drive {
                tokio::time::sleep(ROLE_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = replaced => {}
            () = driver::remove_old_backups(&inner.store, cluster, inner.retention, problems) => {}
            () = driver::back_up_continuously(
                source,
                &inner.store,
                inner.base_interval,
                &inner.cut_now,
                on_progress,
            ) => {}
        }

        problems.set(BACKUP_CHAIN_BROKEN, None);
        problems.set(BACKUP_NOT_DELETED, None);
        inner.state.send_modify(|state| {
            state.is_driving = false;
            state.is_store_failing = false;
        });
    }

    /// Polls the driver on `node`, and returns whether this node should take over.
    ///
    /// Returns `true` once this node can write to the bucket and `node` cannot, and `false` once
    /// `node` is unresponsive or does not run the driver.
    async fn follow(&self, node: NodeId, queries: &NodeQueryClient) -> bool {
        let url = self.0.store.url().to_string();
        let mut successful_writes = 0;
        while successful_writes < WRITES_TO_TAKE_OVER {
            clock::next_beat(DRIVER_POLL_INTERVAL).await;
            let report = queries.query(node, &BackupStatusQuery).await.flatten();
            let Some(report) = report.filter(|report| report.is_driving && report.to == url) else {
                return false;
            };

            let saved_until = report.age.map(|age| {
                let age = i64::try_from(age.as_micros()).unwrap_or(i64::MAX);
                Timestamp::from_micros(clock::steady().as_micros().saturating_sub(age))
            });
            self.0.state.send_replace(ObservedBackupState {
                saved_until,
                base_percent: report.base_percent,
                failure: report.trouble,
                ..ObservedBackupState::default()
            });

            let has_written = report.lacks_store
                && matches!(
                    tokio::time::timeout(WRITE_TIMEOUT, self.0.store.try_write()).await,
                    Ok(Ok(()))
                );
            successful_writes = if has_written {
                successful_writes + 1
            } else {
                0
            };
        }
        true
    }
}

fn gap_problem(since: Timestamp) -> Problem {
    let since = callboard_util::human::rfc3339(since);
    let summary = format!(
        "the continuous backup has a gap: no moment can be restored between {since} and the next \
         full backup"
    );
    Problem::new(
        BACKUP_GAP,
        summary,
        "a full backup has begun; `callboard backups` shows what can be restored",
    )
}

fn broken_chain_problem(reason: &str) -> Problem {
    let summary =
        format!("the latest backup cannot be restored, and a new one is not whole yet: {reason}");
    Problem::new(
        BACKUP_CHAIN_BROKEN,
        summary,
        "find out what removes objects there, such as a lifecycle rule",
    )
}

/// Picks the driver's node from the reports for one URL.
///
/// Prefers a node that already drives, then one whose store works, then the lowest id.
fn elect_driver(reports: &BTreeMap<NodeId, BackupReport>) -> Option<NodeId> {
    reports
        .iter()
        .min_by_key(|(node, report)| (!report.is_driving, report.lacks_store, **node))
        .map(|(node, _)| *node)
}

/// Collects the reports of all nodes that have `--backup-to` and respond within a second.
pub async fn collect_reports(queries: &NodeQueryClient) -> BTreeMap<NodeId, BackupReport> {
    let responses = queries.query_members(&BackupStatusQuery).await.responses;
    responses
        .into_iter()
        .filter_map(|(node, report)| Some((node, report?)))
        .collect()
}

/// Returns the report of the elected node for each URL.
pub fn summarize(reports: BTreeMap<NodeId, BackupReport>) -> Vec<BackupReport> {
    let mut by_url: BTreeMap<String, BTreeMap<NodeId, BackupReport>> = BTreeMap::new();
    for (node, report) in reports {
        by_url
            .entry(report.to.clone())
            .or_default()
            .insert(node, report);
    }

    by_url
        .values()
        .filter_map(|reports| reports.get(&elect_driver(reports)?).cloned())
        .collect()
}

fn failure_problem(report: &BackupReport) -> Option<Problem> {
    let url = &report.to;
    let summary = match &report.trouble {
        Some(reason) => format!("backups to {url} fail: {reason}"),
        None if report.age > Some(MAX_BACKUP_AGE) => {
            format!("the last good backup in {url} is more than a minute old")
        }
        None => return None,
    };

    let advice = "check that the nodes can write there, and that every partition has an owner";
    Some(Problem::new(BACKUP_FAILING, summary, advice).with_subject(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(is_driving: bool, seconds: u64) -> BackupReport {
        let age = Some(Duration::from_secs(seconds));
        BackupReport {
            to: "s3://shop".to_owned(),
            is_driving,
            age,
            ..BackupReport::default()
        }
    }

    fn by_node<const N: usize>(reports: [BackupReport; N]) -> BTreeMap<NodeId, BackupReport> {
        (1..).map(NodeId).zip(reports).collect()
    }

    #[test]
    fn a_running_driver_stays_and_otherwise_the_lowest_id_takes_over() {
        let of = |driving: [bool; 3]| {
            elect_driver(&by_node(driving.map(|is_driving| report(is_driving, 1))))
        };
        assert_eq!(of([false, false, false]), Some(NodeId(1)));
        assert_eq!(of([false, false, true]), Some(NodeId(3)));
        assert_eq!(of([false, true, true]), Some(NodeId(2)));
    }

    #[test]
    fn a_driver_without_its_bucket_gives_way_only_to_one_that_has_taken_over() {
        let of = |other| {
            elect_driver(&by_node([
                BackupReport {
                    lacks_store: true,
                    ..report(true, 9)
                },
                other,
            ]))
        };
        assert_eq!(
            [of(report(false, 9)), of(report(true, 9))],
            [Some(NodeId(1)), Some(NodeId(2))]
        );
    }

    #[test]
    fn the_status_has_the_report_of_the_driver_and_names_troubles() {
        assert_eq!(
            summarize(by_node([report(false, 90), report(true, 2)])),
            [report(true, 2)]
        );
        assert_eq!(failure_problem(&report(true, 2)), None);
        let notes = |report| failure_problem(&report).unwrap().what;
        assert_eq!(
            notes(report(true, 61)),
            "the last good backup in s3://shop is more than a minute old"
        );
        let failing = BackupReport {
            trouble: Some("no answer".to_owned()),
            ..report(true, 12)
        };
        assert_eq!(notes(failing), "backups to s3://shop fail: no answer");
        let elsewhere = BackupReport {
            to: "/backups".to_owned(),
            ..report(true, 1)
        };
        assert_eq!(summarize(by_node([report(true, 1), elsewhere])).len(), 2);
    }

    #[test]
    fn the_driver_lists_that_only_some_nodes_with_its_url_have_a_key() {
        let directory = tempfile::tempdir().unwrap();
        let url = directory.path().display().to_string();
        let config = BackupConfig {
            url,
            directory: None,
            variables: Vec::new(),
            interval: MAX_BACKUP_AGE,
            retention: MAX_BACKUP_AGE,
            key_file: None,
            key: None,
        };
        let backup = ContinuousBackup::open(&config).unwrap();
        backup.0.state.send_modify(|known| known.is_driving = true);
        let same = BackupReport {
            is_driving: false,
            ..backup.report()
        };
        let with_key = BackupReport {
            is_encrypted: true,
            ..same.clone()
        };
        let elsewhere = BackupReport {
            to: "s3://other".to_owned(),
            ..with_key.clone()
        };
        let problems = NodeProblems::default();
        for (other, expected) in [
            (with_key, vec![BACKUP_KEYS_DIFFER]),
            (same, vec![]),
            (elsewhere, vec![]),
        ] {
            assert_eq!(
                backup.role_among(NodeId(9), by_node([other])),
                BackupRole::Drive
            );
            backup.list_problems(&problems);
            assert_eq!(
                problems
                    .list()
                    .iter()
                    .map(|problem| problem.kind)
                    .collect::<Vec<_>>(),
                expected
            );
        }
    }
}
