//! Collects what is known of the cluster: for an operator, for the readiness probe, and for the log
//! and the metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::ProblemKind;
use callboard_cluster_core::view::ClusterView;
use callboard_machine::meta::{MetaState, StoredRole};
use callboard_network::questions::NodeQuestions;
use callboard_raft::Groups;
use callboard_types::NodeId;
use callboard_util::Instant;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::first_seen::{self, ProblemsFirstSeen};
use super::lines::{ClusterSummary, ClusterSurvey};
use super::moves::GroupMoves;
use super::problems::{ClusterProblem, problems_of};
use crate::clock_offsets::clocks_off;
use crate::health::{ClusterHealth, CopyFlaw, ProbeHistory};
use crate::joined_node::JoinedNode;
use crate::reports::{OwnReporter, ReportClient};
use crate::status_report::StatusReport;

/// How often the node checks the health of the cluster, and how long after its start it begins.
const CHECK_EVERY: Duration = Duration::from_secs(5);
const FIRST_CHECK: Duration = Duration::from_secs(1);
/// How often the log repeats a warning.
const SAY_AGAIN: Duration = Duration::from_secs(60);
/// The pause before the nodes are asked again. Probes within this time share one survey.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// A survey is repeated for this long while a leader changes.
const LEADER_CHANGES_WITHIN: Duration = Duration::from_millis(300);
/// How many nodes are asked at a time.
const ASKED_AT_ONCE: usize = 256;
/// How many nodes without replicas a check asks for their problems.
const TROUBLED_ASKED: usize = 64;
/// The problems of running nodes that a check logs. Their texts have no measured values, so they
/// stay the same.
const LOGGED: [ProblemKind; 4] = [
    ProblemKind::DiskSlow,
    ProblemKind::CopiesBehind,
    ProblemKind::NoLeader,
    ProblemKind::LinkBlocked,
];

/// Makes a [`ClusterSurvey`] from the meta group, gossip and the reports of the nodes. Clones share
/// it.
#[derive(Clone)]
pub struct ClusterSurveyor {
    joined: Arc<JoinedNode>,
    view: watch::Receiver<Arc<ClusterView>>,
    reports: ReportClient,
    own: OwnReporter,
    moves: GroupMoves,
    first_seen: ProblemsFirstSeen,
    recent: Arc<Mutex<Option<LastCheck>>>,
    /// Locked during the survey for a probe: the probe needs no token, and many of them must not
    /// flood the other nodes.
    probe: Arc<tokio::sync::Mutex<LastProbe>>,
}

struct LastCheck {
    summary: ClusterSummary,
    problems: Vec<ClusterProblem>,
}

#[derive(Default)]
struct LastProbe {
    history: ProbeHistory,
    ended: Option<Instant>,
    flaw: Option<CopyFlaw>,
}

impl ClusterSurveyor {
    pub fn new(
        joined: Arc<JoinedNode>,
        view: watch::Receiver<Arc<ClusterView>>,
        reports: ReportClient,
        own: OwnReporter,
        moves: GroupMoves,
        first_seen: ProblemsFirstSeen,
    ) -> Self {
        Self {
            joined,
            view,
            reports,
            own,
            moves,
            first_seen,
            recent: Arc::default(),
            probe: Arc::default(),
        }
    }

    /// Asks all registered nodes for their reports, whatever gossip says of them.
    pub async fn survey(&self) -> ClusterSurvey {
        self.steady_survey(|state| state.nodes.keys().copied().collect())
            .await
    }

    /// Asks only the nodes that may have replicas. A cluster may have thousands of others.
    pub async fn survey_of_storage(&self) -> ClusterSurvey {
        self.steady_survey(storage_nodes).await
    }

    async fn steady_survey(&self, nodes: impl Fn(&MetaState) -> Vec<NodeId>) -> ClusterSurvey {
        let mut until = None;
        loop {
            let asked = nodes(&self.joined.meta.state());
            let survey = self.ask(asked, Groups::slowest_sync).await;

            // Counted from the end of the first survey, which may have waited for a node that has
            // just stopped.
            let now = clock::monotonic();
            if now >= *until.get_or_insert(now.saturating_add(LEADER_CHANGES_WITHIN))
                || !is_changing(&survey)
            {
                return survey;
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    /// `own_sync`: the sync by which the disk of this node is judged.
    async fn ask(
        &self,
        mut nodes: Vec<NodeId>,
        own_sync: fn(&Groups) -> Duration,
    ) -> ClusterSurvey {
        let (joined, me) = (&self.joined, self.joined.node());
        nodes.retain(|node| *node != me);
        let asked =
            stream::iter(nodes).map(|node| async move { (node, self.reports.ask(node).await) });
        let answers = asked.buffer_unordered(ASKED_AT_ONCE).collect::<Vec<_>>();
        let (answers, waited) = futures_util::future::join(answers, self.own.try_disk()).await;
        let (view, state) = (self.view.borrow().clone(), joined.meta.state());
        let own = StatusReport {
            slowest_sync: own_sync(&self.own.groups).max(waited),
            ..self.own.report(waited)
        };
        let mut reports = BTreeMap::from([(me, own)]);
        let mut silent = BTreeSet::new();
        for (node, report) in answers {
            match report {
                Some(report) => drop(reports.insert(node, report)),
                None if view.is_up(node) => drop(silent.insert(node)),
                None => {}
            }
        }
        let clocks = clocks_off(joined, &state);
        ClusterSurvey {
            me,
            state,
            view,
            reports,
            silent,
            since: self.moves.since(),
            clocks,
        }
    }

    fn has_replicas(&self) -> bool {
        !self.joined.groups().statuses().is_empty()
    }

    /// Waits about `limit` until the copies on this node count. If they do not, this returns the
    /// reason.
    pub async fn why_unready(&self, limit: Duration) -> Option<&'static str> {
        let until = clock::monotonic().saturating_add(limit);
        loop {
            let began = clock::monotonic();
            let why = match self.own_flaw().await? {
                CopyFlaw::SlowDisk => {
                    "the disk of this node hangs or is slow: a sync takes a second or longer"
                }
                CopyFlaw::NoReport | CopyFlaw::Unheard => {
                    "the leaders of this node's copies have not heard from them"
                }
                CopyFlaw::Behind => "the copies on this node have not caught up",
                CopyFlaw::Restricted => {
                    "this node may not vote yet: it has just started, or has lost entries"
                }
                CopyFlaw::ShortDisk => "the disk of this node is nearly full",
                CopyFlaw::Damaged => "the data of this node is damaged",
                CopyFlaw::Stopping => "the node is stopping",
            };
            let now = clock::monotonic();
            if now.saturating_add(now.saturating_since(began) + ASK_AGAIN) >= until {
                return Some(why);
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    async fn own_flaw(&self) -> Option<CopyFlaw> {
        // A storage node without replicas may be waiting for those of a lost disk.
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
        let mut last = self.probe.lock().await;
        if last
            .ended
            .is_none_or(|ended| clock::monotonic().saturating_since(ended) >= ASK_AGAIN)
        {
            let asked = storage_nodes(&self.joined.meta.state());
            let survey = self.ask(asked, Groups::current_sync).await;
            let (flaw, history) = survey
                .health()
                .probe(&survey.state, survey.me, last.history);
            *last = LastProbe {
                history,
                ended: Some(clock::monotonic()),
                flaw,
            };
        }
        last.flaw
    }

    /// The summary of the last check. `None`: the node holds no replicas, or has just started.
    pub fn recent_summary(&self) -> Option<ClusterSummary> {
        self.recent
            .lock()
            .as_ref()
            .map(|check| check.summary.clone())
    }

    /// The problems of the last check. `None`: as for the summary.
    pub fn recent_problems(&self) -> Option<Vec<ClusterProblem>> {
        self.recent
            .lock()
            .as_ref()
            .map(|check| check.problems.clone())
    }

    /// The problems that `survey` shows, each with its beginning.
    pub async fn problems(
        survey: &ClusterSurvey,
        questions: &NodeQuestions,
    ) -> Vec<ClusterProblem> {
        let mut problems = problems_of(survey);
        first_seen::date(&mut problems, survey, questions).await;
        problems
    }

    /// Checks the health of the cluster until the tasks stop, for the log and the metrics.
    pub async fn follow_health(self) {
        let checks = async {
            let (mut majorities, mut copies) =
                (LastingWarning::default(), LastingWarning::default());
            tokio::time::sleep(FIRST_CHECK).await;
            loop {
                let (waits, troubles) = self.check().await;
                majorities.note(waits, "every group has its majority again");
                copies.note(
                    troubles,
                    "the copies and links of the nodes that run are in order again",
                );
                tokio::time::sleep(CHECK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            () = self.joined.tasks().stopping() => {}
            () = checks => {}
        }
    }

    /// Returns which nodes the cluster waits for, and what is wrong with those that run.
    async fn check(&self) -> (Option<String>, Option<String>) {
        let (has_replicas, view) = (self.has_replicas(), self.view.borrow().clone());
        // There may be thousands of nodes without replicas. They ask the others only if gossip
        // shows a lost majority.
        if !has_replicas
            && ClusterHealth::of(&self.joined.meta.state(), &BTreeMap::new(), &view)
                .has_all_majorities()
        {
            *self.recent.lock() = None;
            self.first_seen.observe(&[]);
            return (None, None);
        }
        let survey = self
            .steady_survey(|state| checked_nodes(state, &view))
            .await;
        let problems = problems_of(&survey);
        self.first_seen.observe(&problems);
        let warnings = (
            warning(&problems, &[ProblemKind::NoMajority]),
            warning(&problems, &LOGGED),
        );
        *self.recent.lock() = has_replicas.then(|| LastCheck {
            summary: survey.summary(),
            problems,
        });
        warnings
    }
}

/// Whether the survey may have met a hand-over: a leader changes, or has not claimed its partition
/// yet.
fn is_changing(survey: &ClusterSurvey) -> bool {
    let is_unclaimed = survey
        .partitions()
        .iter()
        .any(|line| line.leader.is_some() && line.owner.is_none());
    is_unclaimed || survey.health().is_changing()
}

/// The problems of these kinds in one line. `None`: there are none.
fn warning(problems: &[ClusterProblem], kinds: &[ProblemKind]) -> Option<String> {
    let wanted = problems
        .iter()
        .filter(|one| kinds.contains(&one.problem.kind));
    let texts: Vec<_> = wanted.map(|one| one.problem.to_string()).collect();
    (!texts.is_empty()).then(|| texts.join(". "))
}

/// The storage nodes, and other nodes that say by gossip that they have problems.
fn checked_nodes(state: &MetaState, view: &ClusterView) -> Vec<NodeId> {
    let storage = storage_nodes(state);
    let troubled = view
        .nodes()
        .filter(|said| said.has_problems)
        .map(|said| said.node);
    let others = troubled.filter(|node| {
        view.is_up(*node) && state.nodes.contains_key(node) && !storage.contains(node)
    });
    others
        .take(TROUBLED_ASKED)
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

/// Logs a warning that two checks in a row have found. A node that starts again is down, and then
/// behind, for a moment.
#[derive(Default)]
struct LastingWarning {
    seen: Option<String>,
    logged: Option<(String, Instant)>,
}

impl LastingWarning {
    fn note(&mut self, found: Option<String>, when_over: &str) {
        if std::mem::replace(&mut self.seen, found.clone()) != found {
            return;
        }
        let now = clock::monotonic();
        let Some(text) = found else {
            if self.logged.take().is_some() {
                tracing::info!("{when_over}");
            }
            return;
        };
        if self
            .logged
            .as_ref()
            .is_none_or(|(logged, at)| *logged != text || now.saturating_since(*at) >= SAY_AGAIN)
        {
            tracing::warn!("{text}");
            self.logged = Some((text, now));
        }
    }
}
