//! Reports of nodes: which replicas a node has, and how far their logs are.
//!
//! The status for operators, a recovery and the reset of a node with corrupt data all begin with
//! these reports. That of an enrolled gateway is restricted as it arrives.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::problems::{NodeProblems, Problem, ProblemCatalog, kinds};
use callboard_cluster_core::view::ClusterView;
use callboard_network::gossip::GossipHandle;
use callboard_network::node_client::NodeClient;
use callboard_network::peer::{LinkRoute, NodeLinks};
use callboard_network::queries::NodeQueryClient;
use callboard_proto::calls as wire;
use callboard_raft::Groups;
use callboard_types::{GatewayRole, GroupId, NodeId};
use tokio::sync::watch;

use crate::health::SLOW_SYNC;
use crate::owners::LocalOwners;
use crate::status_report::{self, GroupReport, StatusReport};
use crate::transport::SameProcess;

/// How long to wait for a report. The node may first wait [`SLOW_SYNC`] for its disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The timeout for a node that gossip reports as down.
///
/// Gossip may be wrong, so the node is still queried. But a dead node should not delay each status
/// much.
const DOWN_NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout of each attempt of a retried request. By the second one, the node knows that its
/// disk hangs, and does not wait for it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of failed attempts after which a node counts as lost. If gossip says that it is up,
/// it gets more.
const MAX_ATTEMPTS: usize = 3;
const MAX_ATTEMPTS_WHILE_UP: usize = 10;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a finished sync stands for the state of the disk, so that many report requests cause
/// few syncs.
const SYNC_RESULT_TTL: Duration = Duration::from_secs(1);

/// Fetches the reports of other nodes.
#[derive(Clone)]
pub struct ReportClient {
    links: Arc<dyn NodeClient>,
    view: watch::Receiver<Arc<ClusterView>>,
    catalog: ProblemCatalog,
    queries: NodeQueryClient,
}

impl ReportClient {
    pub fn new(
        links: Arc<dyn NodeClient>,
        view: watch::Receiver<Arc<ClusterView>>,
        catalog: ProblemCatalog,
        queries: NodeQueryClient,
    ) -> Self {
        Self {
            links,
            view,
            catalog,
            queries,
        }
    }

    /// Whether `node` is trusted with the cluster's data, and is not an enrolled gateway.
    pub fn is_full_member(&self, node: NodeId) -> bool {
        self.queries.enrolled_role(node).is_none()
    }

    /// Requests a report once. Returns `None` if the node does not respond in time, or its response
    /// cannot be decoded.
    pub async fn fetch(&self, node: NodeId) -> Option<StatusReport> {
        let timeout = if self.view.borrow().is_up(node) {
            RESPONSE_TIMEOUT
        } else {
            DOWN_NODE_TIMEOUT
        };
        let role = self.queries.enrolled_role(node);
        self.decode(self.request(node, timeout).await?, role)
    }

    /// Requests a report with retries, for a caller that treats an unresponsive node as lost.
    pub async fn fetch_with_retries(&self, node: NodeId) -> Option<StatusReport> {
        let role = self.queries.enrolled_role(node);
        for attempt in 0..MAX_ATTEMPTS_WHILE_UP {
            if attempt >= MAX_ATTEMPTS && !self.view.borrow().is_up(node) {
                break;
            }
            if let Some(message) = self.request(node, ATTEMPT_TIMEOUT).await {
                return self.decode(message, role);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        None
    }

    /// Decodes a report. `role` is that of its sender, if that is an enrolled gateway.
    fn decode(&self, message: wire::Report, role: Option<GatewayRole>) -> Option<StatusReport> {
        let report = status_report::decode(message, self.catalog).ok()?;
        Some(match role {
            Some(role) => report.restrict_to_gateway(role),
            None => report,
        })
    }

    async fn request(&self, node: NodeId, timeout: Duration) -> Option<wire::Report> {
        self.links
            .request(node, &wire::ReportQuery {}, timeout)
            .await
            .ok()
    }
}

/// Builds the full report of this node: its replicas, its disk and its links. Clones share it.
#[derive(Clone)]
pub struct LocalReporter {
    pub groups: Groups,
    pub owners: Arc<dyn LocalOwners>,
    pub peers: NodeLinks,
    pub process: SameProcess,
    pub problems: NodeProblems,
    pub gossip: GossipHandle,
}

impl LocalReporter {
    /// Probes the disk with a sync, if other nodes rely on it. Returns the time waited if the sync
    /// timed out, and zero otherwise.
    pub async fn probe_disk(&self) -> Duration {
        let is_alone = || {
            self.groups
                .statuses()
                .iter()
                .all(|status| status.members.len() <= 1)
        };
        if self.groups.has_synced_within(SYNC_RESULT_TTL) || is_alone() {
            return Duration::ZERO;
        }

        // A disk that is known to be slow is not waited for. The sync is still queued, so the
        // knowledge stays fresh.
        let timeout = if self.groups.current_sync() >= SLOW_SYNC {
            Duration::ZERO
        } else {
            SLOW_SYNC
        };
        tokio::time::timeout(timeout, self.groups.probe_sync(SLOW_SYNC))
            .await
            .map_or(timeout, |()| Duration::ZERO)
    }

    /// Builds the report. `sync_wait` is what [`Self::probe_disk`] has just returned.
    pub fn report(&self, sync_wait: Duration) -> StatusReport {
        let base = local_report(&self.groups, &*self.owners);
        // An enrolled gateway has the latest keys only when it has renewed its certificate.
        let signed_by = self
            .peers
            .secured()
            .and_then(|secured| secured.material().signed_by_version);
        let mut report = StatusReport {
            keys_version: signed_by.unwrap_or(base.keys_version),
            slowest_sync: self.groups.slowest_sync().max(sync_wait),
            routes: self
                .peers
                .routes()
                .into_iter()
                .filter(|(_, route)| *route != LinkRoute::Direct)
                .collect(),
            unheard_by_udp: self.gossip.unheard_by_udp(),
            neighbour: self
                .process
                .find_neighbour(self.peers.identity().node)
                .map(|other| other.node),
            problems: self.problems.list(),
            ..base
        };

        // Add the generic corruption problem only until the data check has listed its own, whose
        // advice is more exact.
        if !report.is_corrupt() {
            report.problems.extend(base.problems);
        }
        report
    }
}

/// Builds this node's report on its replicas.
pub fn local_report(groups: &Groups, owners: &dyn LocalOwners) -> StatusReport {
    let epoch = |group| match group {
        GroupId::Meta => None,
        GroupId::Partition(partition) => owners.epoch(partition),
    };
    let keys = groups
        .meta()
        .state()
        .keys
        .as_ref()
        .map_or(0, |keys| keys.version);

    let advice = "stop no other node while this one checks its data";
    let corruption = groups
        .is_corrupt()
        .then(|| corruption_problem(&groups.witnesses(), advice));
    let problems = Vec::from_iter(corruption);

    let alarms = groups.data_alarms();
    let groups = groups
        .statuses()
        .iter()
        .map(|status| GroupReport::from_status(status, epoch(status.group)))
        .collect();
    let waiting_reminders = owners.waiting_reminders();
    let version = env!("CARGO_PKG_VERSION").to_owned();
    StatusReport {
        version,
        groups,
        keys_version: keys,
        waiting_reminders,
        alarms,
        problems,
        ..StatusReport::default()
    }
}

/// Builds the problem of a node that has found corruption. `witnesses` are the groups whose replica
/// here still votes, but applies no writes.
pub fn corruption_problem(witnesses: &BTreeSet<GroupId>, advice: &str) -> Problem {
    const SUMMARY: &str = "data on disk is damaged, so its copies do not count";
    let stopped = match (witnesses.first(), witnesses.len()) {
        (None, _) => return Problem::new(kinds::DAMAGED_COPY, SUMMARY, advice),
        (Some(only), 1) => format!("partition {only}"),
        (Some(_), count) => format!("{count} partitions"),
    };

    let description = format!(
        "{SUMMARY}; for {stopped} it applies no writes, and serves no reminders and events"
    );
    Problem::new(kinds::DAMAGED_COPY, description, advice)
}
