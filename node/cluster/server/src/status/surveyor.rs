//! Makes *surveys*: snapshots of the cluster from the meta state, gossip, and a report of each
//! node. Operators and the readiness probe request them, and a periodic *check* makes one for the
//! log and the metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{ProblemKind, kinds};
use callboard_cluster_core::view::ClusterView;
use callboard_machine::meta::{MetaState, StoredRole};
use callboard_network::queries::NodeQueryClient;
use callboard_raft::Groups;
use callboard_types::NodeId;
use callboard_util::Instant;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::first_seen::{self, ProblemsFirstSeen};
use super::lines::{ClusterSummary, ClusterSurvey};
use super::moves::GroupMoves;
use super::problems::{ClusterProblem, find_problems};
use crate::clock_offsets::skewed_clocks;
use crate::health::{ClusterHealth, ProbeHistory, ReplicaFlaw};
use crate::joined_node::JoinedNode;
use crate::reports::{LocalReporter, ReportClient};
use crate::status_report::StatusReport;

/// How often the node checks the health of the cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(1);
/// How often the log repeats a warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The delay before a survey is repeated. Probes within this time share one survey.
const SURVEY_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a node that could serve stays unready because no other node may stop. A firewall may
/// cause that for ever, and then no node would be ready after a restart of all.
const MAX_SPARE_WAIT: Duration = Duration::from_mins(10);
/// A survey is repeated for this long while a leader changes.
const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_millis(300);
/// How many nodes are queried at a time.
const MAX_CONCURRENT_QUERIES: usize = 256;
/// The maximum number of nodes without replicas that one check queries for their problems.
const MAX_TROUBLED_NODES: usize = 64;
/// The problems of running nodes that a check logs. Their texts have no measured values, so a
/// lasting problem is recognised by its text.
const LOGGED_PROBLEMS: [ProblemKind; 4] = [
    kinds::DISK_SLOW,
    kinds::COPIES_BEHIND,
    kinds::NO_LEADER,
    kinds::LINK_BLOCKED,
];

/// Builds a [`ClusterSurvey`] from the meta group, gossip and the nodes' reports. Clones share
/// their state.
#[derive(Clone)]
pub struct ClusterSurveyor {
    joined: Arc<JoinedNode>,
    view: watch::Receiver<Arc<ClusterView>>,
    reports: ReportClient,
    local_reporter: LocalReporter,
    moves: GroupMoves,
    first_seen: ProblemsFirstSeen,
    last_check: Arc<Mutex<Option<LastCheck>>>,
    /// The last readiness probe. The lock is held during its survey: probes need no token, and many
    /// of them must not flood the other nodes.
    last_probe: Arc<tokio::sync::Mutex<LastProbe>>,
}

struct LastCheck {
    summary: ClusterSummary,
    problems: Vec<ClusterProblem>,
}

#[derive(Default)]
struct LastProbe {
    history: ProbeHistory,
    ended_at: Option<Instant>,
    flaw: Option<ReplicaFlaw>,
    /// When the node first waited only for the next one to be able to stop.
    awaits_spare_since: Option<Instant>,
}

impl ClusterSurveyor {
    pub fn new(
        joined: Arc<JoinedNode>,
        view: watch::Receiver<Arc<ClusterView>>,
        reports: ReportClient,
        local_reporter: LocalReporter,
        moves: GroupMoves,
        first_seen: ProblemsFirstSeen,
    ) -> Self {
        Self {
            joined,
            view,
            reports,
            local_reporter,
            moves,
            first_seen,
            last_check: Arc::default(),
            last_probe: Arc::default(),
        }
    }

    /// Fetches the reports of all registered nodes, even those that gossip considers down.
    pub async fn survey(&self) -> ClusterSurvey {
        self.survey_until_stable(|state| state.nodes.keys().copied().collect())
            .await
    }

    /// Surveys only the nodes that may have replicas. A cluster may have thousands of others.
    pub async fn survey_storage_nodes(&self) -> ClusterSurvey {
        self.survey_until_stable(storage_nodes).await
    }

    /// Surveys the selected nodes, and retries for a short time while a leader is changing.
    async fn survey_until_stable(
        &self,
        select_nodes: impl Fn(&MetaState) -> Vec<NodeId>,
    ) -> ClusterSurvey {
        let mut deadline = None;
        loop {
            let targets = select_nodes(&self.joined.meta.state());
            let survey = self.survey_once(targets, Groups::slowest_sync).await;

            // Counted from the end of the first survey, which may have waited for a node that has
            // just stopped.
            let now = clock::monotonic();
            let retry_until = *deadline.get_or_insert(now.saturating_add(LEADER_CHANGE_TIMEOUT));
            if now >= retry_until || !is_changing(&survey) {
                return survey;
            }
            tokio::time::sleep(SURVEY_RETRY_DELAY).await;
        }
    }

    /// Fetches the reports of `nodes` and adds that of this node.
    ///
    /// `local_sync_time` returns the sync duration by which the local disk is judged.
    async fn survey_once(
        &self,
        mut nodes: Vec<NodeId>,
        local_sync_time: fn(&Groups) -> Duration,
    ) -> ClusterSurvey {
        let joined = &self.joined;
        let me = joined.node();
        nodes.retain(|node| *node != me);

        let requests =
            stream::iter(nodes).map(|node| async move { (node, self.reports.fetch(node).await) });
        let responses = requests
            .buffer_unordered(MAX_CONCURRENT_QUERIES)
            .collect::<Vec<_>>();
        let (responses, disk_wait) =
            futures_util::future::join(responses, self.local_reporter.probe_disk()).await;

        let (view, state) = (self.view.borrow().clone(), joined.meta.state());
        let local_report = StatusReport {
            slowest_sync: local_sync_time(&self.local_reporter.groups).max(disk_wait),
            ..self.local_reporter.report(disk_wait)
        };
        let mut reports = BTreeMap::from([(me, local_report)]);
        let mut unresponsive = BTreeSet::new();
        for (node, report) in responses {
            match report {
                Some(report) => {
                    reports.insert(node, report);
                }
                None if view.is_up(node) => {
                    unresponsive.insert(node);
                }
                None => {}
            }
        }

        let clocks = skewed_clocks(joined, &state);
        ClusterSurvey {
            local_node: me,
            state,
            view,
            reports,
            unresponsive,
            moving_since: self.moves.start_times(),
            skewed_clocks: clocks,
        }
    }

    fn has_replicas(&self) -> bool {
        !self.joined.groups().statuses().is_empty()
    }

    /// Waits up to about `limit` for this node's replicas to be healthy, and returns the reason if
    /// they are not.
    pub async fn unready_reason(&self, limit: Duration) -> Option<&'static str> {
        let deadline = clock::monotonic().saturating_add(limit);
        loop {
            let began = clock::monotonic();
            let reason = match self.probe_local_replicas().await? {
                ReplicaFlaw::SlowDisk => {
                    "the disk of this node hangs or is slow: a sync takes a second or longer"
                }
                ReplicaFlaw::NoReport | ReplicaFlaw::NoRecentContact => {
                    "the leaders of this node's copies have not heard from them"
                }
                ReplicaFlaw::Behind => "the copies on this node have not caught up",
                ReplicaFlaw::Restricted => {
                    "this node may not vote yet: it has just started, or has lost entries"
                }
                ReplicaFlaw::ShortDisk => "the disk of this node is nearly full",
                ReplicaFlaw::Corrupt => "the data of this node is damaged",
                ReplicaFlaw::Stopping => "the node is stopping",
                ReplicaFlaw::NoSpare => "no other node may stop yet: `callboard status` says why",
            };

            // Give up if another attempt of the same length would miss the deadline.
            let now = clock::monotonic();
            if now.saturating_add(now.saturating_since(began) + SURVEY_RETRY_DELAY) >= deadline {
                return Some(reason);
            }
            tokio::time::sleep(SURVEY_RETRY_DELAY).await;
        }
    }

    /// Returns what is wrong with this node's replicas, reusing a recent probe if there is one.
    async fn probe_local_replicas(&self) -> Option<ReplicaFlaw> {
        // A storage node is probed even without replicas: it may be waiting for those of a lost
        // disk.
        let role = self
            .joined
            .meta
            .state()
            .nodes
            .get(&self.joined.node())
            .map(|record| record.role);
        if !self.has_replicas() && role != Some(StoredRole::Storage) {
            return None;
        }

        let mut last = self.last_probe.lock().await;
        let is_stale = last.ended_at.is_none_or(|ended_at| {
            clock::monotonic().saturating_since(ended_at) >= SURVEY_RETRY_DELAY
        });
        if is_stale {
            let targets = storage_nodes(&self.joined.meta.state());
            let survey = self.survey_once(targets, Groups::current_sync).await;
            (last.flaw, last.history) =
                survey
                    .health()
                    .probe(&survey.state, survey.local_node, last.history);

            let now = clock::monotonic();
            last.ended_at = Some(now);
            if last.flaw == Some(ReplicaFlaw::NoSpare)
                && now.saturating_since(*last.awaits_spare_since.get_or_insert(now))
                    >= MAX_SPARE_WAIT
            {
                (last.flaw, last.history) = (None, ProbeHistory::WasReady);
            }
        }
        last.flaw
    }

    /// Returns the summary of the last check, or `None` if the node holds no replicas or has just
    /// started.
    pub fn recent_summary(&self) -> Option<ClusterSummary> {
        self.last_check
            .lock()
            .as_ref()
            .map(|check| check.summary.clone())
    }

    /// Returns the problems of the last check, or `None` if the node holds no replicas or has just
    /// started.
    pub fn recent_problems(&self) -> Option<Vec<ClusterProblem>> {
        self.last_check
            .lock()
            .as_ref()
            .map(|check| check.problems.clone())
    }

    /// Returns the problems that `survey` shows, each with the time at which it was first seen.
    pub async fn problems(
        survey: &ClusterSurvey,
        queries: &NodeQueryClient,
    ) -> Vec<ClusterProblem> {
        let mut problems = find_problems(survey);
        first_seen::assign_start_times(&mut problems, survey, queries).await;
        problems
    }

    /// Checks the health of the cluster until the tasks stop, for the log and the metrics.
    pub async fn monitor_health(self) {
        let checks = async {
            let mut majority_warning = LastingWarning::default();
            let mut replica_warning = LastingWarning::default();

            tokio::time::sleep(FIRST_CHECK_DELAY).await;
            loop {
                let (lost_majorities, replica_problems) = self.check().await;
                majority_warning.record(lost_majorities, "every group has its majority again");
                replica_warning.record(
                    replica_problems,
                    "the copies and links of the nodes that run are in order again",
                );
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };

        tokio::select! {
            biased;
            () = self.joined.tasks().stopping() => {}
            () = checks => {}
        }
    }

    /// Runs one health check, and returns two warnings: about lost majorities, and about the nodes
    /// that are running.
    async fn check(&self) -> (Option<String>, Option<String>) {
        // Other nodes send their reports only to full members.
        if self.joined.local.config.enrolled_role().is_some() {
            return (None, None);
        }

        let has_replicas = self.has_replicas();
        let view = self.view.borrow().clone();
        // There may be thousands of nodes without replicas. They ask the others only if gossip
        // shows a lost majority.
        if !has_replicas
            && ClusterHealth::assess(&self.joined.meta.state(), &BTreeMap::new(), &view)
                .has_all_majorities()
        {
            *self.last_check.lock() = None;
            self.first_seen.observe(&[]);
            return (None, None);
        }

        let survey = self
            .survey_until_stable(|state| nodes_to_check(state, &view))
            .await;
        let problems = find_problems(&survey);
        self.first_seen.observe(&problems);

        let warnings = (
            format_warning(&problems, &[kinds::NO_MAJORITY]),
            format_warning(&problems, &LOGGED_PROBLEMS),
        );
        *self.last_check.lock() = has_replicas.then(|| LastCheck {
            summary: survey.summary(),
            problems,
        });
        warnings
    }
}

/// Whether the survey may have overlapped with a handover: a leader is changing, or has not claimed
/// its partition yet.
fn is_changing(survey: &ClusterSurvey) -> bool {
    let is_unclaimed = survey
        .partitions()
        .iter()
        .any(|line| line.leader.is_some() && line.owner.is_none());
    is_unclaimed || survey.health().is_changing()
}

/// Formats the problems of these kinds as one line, if there are any.
fn format_warning(problems: &[ClusterProblem], kinds: &[ProblemKind]) -> Option<String> {
    let matching = problems
        .iter()
        .filter(|entry| kinds.contains(&entry.problem.kind));
    let texts: Vec<_> = matching.map(|entry| entry.problem.to_string()).collect();
    // Enrolled gateways choose their names and addresses, which must not begin a line of the log.
    (!texts.is_empty()).then(|| texts.join(". ").replace(char::is_control, " "))
}

/// Returns the storage nodes, and other nodes that announce problems by gossip.
fn nodes_to_check(state: &MetaState, view: &ClusterView) -> Vec<NodeId> {
    let storage = storage_nodes(state);
    let troubled = view
        .nodes()
        .filter(|member| member.has_problems)
        .map(|member| member.node);
    let others = troubled.filter(|node| {
        view.is_up(*node) && state.nodes.contains_key(node) && !storage.contains(node)
    });
    others
        .take(MAX_TROUBLED_NODES)
        .chain(storage.iter().copied())
        .collect()
}

/// The registered nodes that have replicas, or may get some.
fn storage_nodes(state: &MetaState) -> Vec<NodeId> {
    let is_placed = |node: NodeId| {
        state
            .placement_rows()
            .any(|(_, row)| row.possible_replica_on(node).is_some())
    };
    let stores = state
        .nodes
        .iter()
        .filter(|(node, record)| record.role == StoredRole::Storage || is_placed(**node));
    stores.map(|(node, _)| *node).collect()
}

/// A warning that is logged only if two checks in a row find it. A restarting node is briefly down
/// and then lags, which deserves no warning.
#[derive(Default)]
struct LastingWarning {
    previous: Option<String>,
    logged: Option<(String, Instant)>,
}

impl LastingWarning {
    /// Records the result of a check. Logs `resolved_message` when a logged warning has ended.
    fn record(&mut self, warning: Option<String>, resolved_message: &str) {
        let previous = std::mem::replace(&mut self.previous, warning.clone());
        if previous != warning {
            return;
        }

        let now = clock::monotonic();
        let Some(text) = warning else {
            if self.logged.take().is_some() {
                tracing::info!("{resolved_message}");
            }
            return;
        };

        let should_log = self.logged.as_ref().is_none_or(|(logged_text, logged_at)| {
            *logged_text != text || now.saturating_since(*logged_at) >= WARNING_INTERVAL
        });
        if should_log {
            tracing::warn!("{text}");
            self.logged = Some((text, now));
        }
    }
}
