//! The one list of the cluster's problems: those that the nodes report, and those that only a
//! *survey*, the reports of all nodes taken together, can show. It does no I/O.
//!
//! The status, the console, the metric and the log all show this list, and add nothing to it.

use std::collections::{BTreeMap, BTreeSet};

use callboard_base::problems::{Problem, kinds};
use callboard_cluster_core::view::NodePresence;
use callboard_machine::meta::StoredRole;
use callboard_network::peer::LinkRoute;
use callboard_raft::RestartCause;
use callboard_types::{GroupId, HashRange, NodeId, PartitionId, PartitionMap};
use callboard_util::human;

use super::lines::{ClusterSummary, ClusterSurvey, NodeState, group_name};
use crate::clock_offsets::describe_offset;
use crate::health::{ClusterHealth, ReplicaFlaw, SLOW_SYNC};
use crate::shared_dir::SHARED_STORE;

/// The maximum number of listed problems of one kind. A wrong firewall rule may affect each pair of
/// nodes.
const MAX_PER_KIND: usize = 20;
/// The maximum number of nodes that the text of a merged problem names.
const MAX_NAMED_NODES: usize = 5;

/// A problem, and where it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterProblem {
    /// The affected node, or `None` if the problem concerns the whole cluster. A merged problem
    /// has the first of its nodes.
    pub node: Option<NodeId>,
    /// The problem, whose text names the node.
    pub problem: Problem,
}

/// Returns the problems that `survey` shows, the worst kind first. Only those that nodes have
/// reported have a start time.
pub fn find_problems(survey: &ClusterSurvey) -> Vec<ClusterProblem> {
    let summary = survey.summary();
    let health = survey.health();
    let mut search = ProblemSearch {
        survey,
        found: Vec::new(),
    };

    search.add_reported();
    search.check_reminders();
    search.check_lost_writes();
    search.check_majorities(&health);
    search.check_leaders(&health, &summary);
    search.check_nodes();
    search.check_disks();
    search.check_replicas(&health);
    search.check_transfers();
    search.check_links(&health);
    search.add_for_cluster(too_few_replicas(survey, &summary));
    search.add_for_cluster(crate::upgrade::problem(&survey.state));

    sort_and_truncate(search.found)
}

/// Sorts and deduplicates the problems, and replaces the surplus of each kind with one summary
/// line.
fn sort_and_truncate(mut found: Vec<ClusterProblem>) -> Vec<ClusterProblem> {
    let identity = |entry: &ClusterProblem| {
        (
            entry.problem.kind,
            entry.node,
            entry.problem.subject.clone(),
        )
    };
    found.sort_by_cached_key(|entry| (identity(entry), entry.problem.since));
    found.dedup_by_key(|entry| identity(entry));

    let mut listed = Vec::new();
    for same_kind in found.chunk_by(|entry, next| entry.problem.kind == next.problem.kind) {
        listed.extend(same_kind.iter().take(MAX_PER_KIND).cloned());
        if let Some(next) = same_kind.get(MAX_PER_KIND) {
            let kind = next.problem.kind;
            let description = format!(
                "further problems of the kind {}: {}",
                kind.name(),
                same_kind.len() - MAX_PER_KIND
            );
            let problem = Problem::new(kind, description, "solve the listed ones first")
                .with_subject("(more)");
            listed.push(ClusterProblem {
                node: None,
                problem,
            });
        }
    }
    listed
}

/// Collects the problems that a survey shows, one check at a time.
struct ProblemSearch<'a> {
    survey: &'a ClusterSurvey,
    found: Vec<ClusterProblem>,
}

impl ProblemSearch<'_> {
    fn add_for_node(&mut self, node: NodeId, problem: Problem) {
        self.found.push(ClusterProblem {
            node: Some(node),
            problem,
        });
    }

    fn add_for_cluster(&mut self, problems: impl IntoIterator<Item = Problem>) {
        self.found
            .extend(problems.into_iter().map(|problem| ClusterProblem {
                node: None,
                problem,
            }));
    }

    fn add_reported(&mut self) {
        let survey = self.survey;
        let mut equal_reports = BTreeMap::<_, Vec<_>>::new();
        for (node, report) in &survey.reports {
            // An enrolled gateway does not speak for the cluster, so its problems name it.
            let is_full_member = survey
                .state
                .nodes
                .get(node)
                .is_some_and(|record| record.gateway.is_none());
            for problem in &report.problems {
                if problem.kind.is_cluster_wide() && (is_full_member || *node == survey.local_node)
                {
                    self.add_for_cluster([problem.clone()]);
                } else if problem.kind.is_mergeable() {
                    let key = (
                        problem.kind,
                        &problem.subject,
                        &problem.what,
                        &problem.advice,
                    );
                    equal_reports.entry(key).or_default().push((*node, problem));
                } else {
                    self.add_merged(&[(*node, problem)]);
                }
            }
        }

        for reports in equal_reports.values() {
            self.add_merged(reports);
        }
    }

    /// Adds one entry for a problem that one or more nodes have reported.
    fn add_merged(&mut self, reports: &[(NodeId, &Problem)]) {
        let Some(&(first_node, first)) = reports.first() else {
            return;
        };

        let named = reports.iter().take(MAX_NAMED_NODES);
        let names: Vec<_> = named.map(|(node, _)| self.survey.name(*node)).collect();
        let others = match reports.len() - names.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };

        let problems = reports.iter().map(|(_, problem)| problem);
        let merged = Problem {
            what: format!("on {}{others}, {}", names.join(", "), first.what),
            since: problems.clone().filter_map(|problem| problem.since).min(),
            count: problems
                .map(|problem| problem.count)
                .fold(0, u64::saturating_add),
            ..first.clone()
        };
        self.add_for_node(first_node, merged);
    }

    fn check_reminders(&mut self) {
        let survey = self.survey;
        for (node, report) in &survey.reports {
            for (actor_type, count) in &report.waiting_reminders {
                let description = format!(
                    "{count} due reminders of the type {actor_type} wait on {}, because the \
                     turns of earlier ones have not ended",
                    survey.name(*node)
                );
                let advice = "find the slow turns with `callboard calls`";
                self.add_for_node(
                    *node,
                    Problem::new(kinds::REMINDERS_WAITING, description, advice)
                        .with_subject(actor_type),
                );
            }
        }
    }

    /// Checks for acknowledged writes that a node is missing, or that only one node still has.
    fn check_lost_writes(&mut self) {
        let survey = self.survey;
        for (node, report) in &survey.reports {
            let name = || survey.name(*node);
            if report.alarms.lacks_writes {
                let description = format!(
                    "{} has lost writes that it had confirmed, and votes only for nodes that \
                     have them",
                    name()
                );
                let advice =
                    "start the other nodes; if none has the writes, see `callboard help data`";
                self.add_for_node(
                    *node,
                    Problem::new(kinds::WRITES_LOST, description, advice).with_subject("log"),
                );
            }

            if report.alarms.has_dropped_writes {
                let description = format!(
                    "the cluster has lost acknowledged writes that {} still has. That node keeps \
                     them, and does not follow the others until its store is set aside",
                    name()
                );
                self.add_for_node(
                    *node,
                    Problem::new(kinds::WRITES_LOST, description, "see `callboard help data`")
                        .with_subject("store"),
                );
            }

            for directory in &report.alarms.kept_stores {
                let description = format!(
                    "the cluster has lost acknowledged writes. {} keeps them in {directory}",
                    name()
                );
                let advice = "compare that data with the cluster's first: `callboard import` \
                              keeps rows that exist unless it overwrites, and brings back \
                              deleted keys. See `callboard help data`";
                self.add_for_node(
                    *node,
                    Problem::new(kinds::WRITES_LOST, description, advice).with_subject(directory),
                );
            }
        }
    }

    /// Checks for groups without a majority, and names the nodes that they wait for.
    fn check_majorities(&mut self, health: &ClusterHealth) {
        let survey = self.survey;
        let waiting = || health.groups.iter().filter(|group| !group.has_majority);
        let Some(groups) = group_names(waiting().map(|group| group.group)) else {
            return;
        };

        let voters: BTreeSet<NodeId> = waiting()
            .flat_map(|group| &group.voter_sets)
            .flatten()
            .copied()
            .collect();
        let missing = voters
            .into_iter()
            .filter(|node| !health.running.contains(node));
        let describe_node = |node| match survey.state.nodes.get(&node) {
            Some(record) if record.name == SHARED_STORE => {
                "the store that the nodes of a machine share (start one there without --data-dir \
                 and --node-name)"
                    .to_owned()
            }
            Some(record) if !record.address.is_empty() => {
                format!("{} ({})", record.name, record.address)
            }
            Some(_) | None => survey.name(node),
        };
        let missing: Vec<_> = missing.map(describe_node).collect();

        let description = format!(
            "no majority is up of: {groups}. What they hold waits for: {}",
            missing.join(", ")
        );
        let advice = "start these nodes; if they are gone for good, `callboard recover` says how \
                      the cluster continues without them";
        self.add_for_cluster([Problem::new(kinds::NO_MAJORITY, description, advice)]);
    }

    fn check_leaders(&mut self, health: &ClusterHealth, summary: &ClusterSummary) {
        let advice = "if this lasts for more than some seconds, solve the other problems, and \
                      read the logs of the nodes";
        let leaderless = health
            .groups
            .iter()
            .filter(|group| group.has_majority && !group.has_leader);
        if let Some(groups) = group_names(leaderless.map(|group| group.group)) {
            let description = format!("no leader has reported for: {groups}");
            self.add_for_cluster([Problem::new(kinds::NO_LEADER, description, advice)]);
        }

        // The halves of each split have no owner for a moment. That is a problem only if a node
        // fails, or the split stalls.
        let mut reported = self
            .survey
            .reports
            .values()
            .flat_map(|report| &report.problems);
        let is_splitting_normally = summary.partitions < summary.target_partitions
            && summary.down == 0
            && self.survey.unresponsive.is_empty()
            && !reported.any(|problem| problem.kind == kinds::SPLIT_STALLED);
        let map = self.survey.state.partition_map();
        let unowned = summary
            .unowned
            .iter()
            .copied()
            .filter(|group| !(is_splitting_normally && may_split_now(map, *group)));
        if let Some(groups) = group_names(unowned) {
            let description = format!("partitions without a known owner: {groups}");
            self.add_for_cluster([Problem::new(kinds::NO_OWNER, description, advice)]);
        }
    }

    fn check_nodes(&mut self) {
        let survey = self.survey;
        for line in survey.nodes() {
            if line.state == NodeState::Down && !survey.is_drained(line.node) {
                let name = survey.name(line.node);
                let advice = format!(
                    "start it again; if it is gone for good, run `callboard remove {}`",
                    line.node
                );
                let problem =
                    Problem::new(kinds::NODE_DOWN, format!("node {name} is down"), advice);
                self.add_for_node(line.node, problem);
            }
        }

        for node in survey
            .unresponsive
            .iter()
            .filter(|node| !survey.may_be_absent(**node))
        {
            let description = format!(
                "node {} is up, but has not sent its report",
                survey.name(*node)
            );
            let advice = "check its load, its network and its log";
            self.add_for_node(*node, Problem::new(kinds::NODE_SILENT, description, advice));
        }

        for (node, offset_micros) in &survey.skewed_clocks {
            let offset = describe_offset(*offset_micros);
            let description = format!(
                "the clock of {} is {offset} the others', so it owns no partitions",
                survey.name(*node)
            );
            self.add_for_node(
                *node,
                Problem::new(kinds::CLOCK_OFF, description, "set that clock"),
            );
        }
    }

    fn check_disks(&mut self) {
        let survey = self.survey;
        for (node, _) in survey
            .reports
            .iter()
            .filter(|(_, report)| report.slowest_sync >= SLOW_SYNC)
        {
            let description = format!(
                "the disk of {} hangs or is slow: a sync takes a second or longer, so its copies \
                 do not count",
                survey.name(*node)
            );
            let advice = "check that disk, and what else uses it";
            self.add_for_node(*node, Problem::new(kinds::DISK_SLOW, description, advice));
        }

        let is_storage = |node| {
            survey
                .state
                .nodes
                .get(&node)
                .is_some_and(|record| record.role == StoredRole::Storage)
        };
        let short = survey
            .view
            .nodes()
            .filter(|gossiped| gossiped.disk_short && gossiped.presence != NodePresence::Down);
        for node in short
            .map(|gossiped| gossiped.node)
            .filter(|node| is_storage(*node))
        {
            let description = format!("the disk of {} is nearly full", survey.name(node));
            let advice = "make room there. Until then, other nodes own its actors if most have \
                          room, and its copies may fall behind";
            self.add_for_node(node, Problem::new(kinds::DISK_SHORT, description, advice));
        }
    }

    fn check_replicas(&mut self, health: &ClusterHealth) {
        let voters = health
            .groups
            .iter()
            .flat_map(|group| &group.replicas)
            .filter(|replica| replica.is_voter);
        let flaws: BTreeSet<_> = voters
            .filter_map(|replica| Some((replica.node, replica.flaw?)))
            .collect();

        for (node, flaw) in flaws {
            let (subject, state) = match flaw {
                ReplicaFlaw::NoRecentContact => {
                    ("unheard", "have not answered their leaders lately")
                }
                ReplicaFlaw::Behind => ("behind", "have not caught up"),
                ReplicaFlaw::Restricted => ("restricted", "may not vote freely yet"),
                // These are problems of other kinds, or show in the state of the node.
                ReplicaFlaw::NoReport
                | ReplicaFlaw::SlowDisk
                | ReplicaFlaw::ShortDisk
                | ReplicaFlaw::Stopping
                | ReplicaFlaw::Corrupt
                | ReplicaFlaw::NoSpare => continue,
            };
            let description = format!(
                "copies on {} {state}, so they do not count",
                self.survey.name(node)
            );
            let advice = "stop no other node meanwhile. If this lasts, read the log of that node";
            self.add_for_node(
                node,
                Problem::new(kinds::COPIES_BEHIND, description, advice).with_subject(subject),
            );
        }
    }

    fn check_transfers(&mut self) {
        let survey = self.survey;
        for line in survey.transfers() {
            let Some((restarts, cause)) = line.progress.restarts else {
                continue;
            };

            let sender = survey.name(line.from);
            let (reason, advice) = match cause {
                RestartCause::Interrupted => (
                    "its snapshot was interrupted",
                    format!(
                        "if this goes on, check the disk and the log of that node, and its link \
                         to {sender}"
                    ),
                ),
                RestartCause::LogPurged => (
                    "the leader could not keep its log until the copy had caught up",
                    format!(
                        "if this goes on, raise --transfer-rate of {sender}, give it a larger \
                         disk, or write less"
                    ),
                ),
            };

            let group = group_name(line.group);
            let receiver = survey.name(line.to);
            let times = human::pluralize(restarts, "time", "times");
            let description = format!(
                "the transfer of partition {group} to {receiver} has started again {times}: \
                 {reason}"
            );
            self.add_for_node(
                line.to,
                Problem::new(kinds::TRANSFER_RESTARTED, description, advice).with_subject(group),
            );
        }
    }

    fn check_links(&mut self, health: &ClusterHealth) {
        let survey = self.survey;
        for (node, report) in &survey.reports {
            let name = || survey.name(*node);
            let routes = report.routes.iter().filter(|(other, _)| {
                health.running.contains(*other) && !survey.may_be_absent(**other)
            });
            for (other, route) in routes {
                let meanwhile = match route {
                    LinkRoute::Direct => continue,
                    LinkRoute::CallBack => "uses the connections of the other direction".to_owned(),
                    LinkRoute::Relayed(relay) => {
                        format!("sends its messages through {}", survey.name(*relay))
                    }
                    LinkRoute::Unreachable => "does not reach that node".to_owned(),
                };
                let description = format!(
                    "node {} cannot connect to {} at {}",
                    name(),
                    survey.name(*other),
                    survey.address(*other)
                );
                let advice = format!("open that TCP port. Until then, it {meanwhile}");
                self.add_for_node(
                    *node,
                    Problem::new(kinds::LINK_BLOCKED, description, advice)
                        .with_subject(other.to_string()),
                );
            }

            let unheard = report
                .unheard_by_udp
                .iter()
                .filter(|other| survey.reports.contains_key(*other));
            let unheard: Vec<_> = unheard
                .take(MAX_PER_KIND)
                .map(|other| survey.name(*other))
                .collect();
            if !unheard.is_empty() {
                let description = format!(
                    "node {} gets no gossip from {} over UDP",
                    name(),
                    unheard.join(", ")
                );
                let advice = format!("open {} for UDP, too", survey.address(*node));
                self.add_for_node(
                    *node,
                    Problem::new(kinds::LINK_BLOCKED, description, advice).with_subject("udp"),
                );
            }
        }
    }
}

/// Returns a problem if the cluster has too few replicas to survive the loss of a node.
///
/// One storage node is normal on a laptop, and not a problem. The commands and the console mention
/// it themselves.
fn too_few_replicas(survey: &ClusterSurvey, summary: &ClusterSummary) -> Option<Problem> {
    let replicas = survey
        .state
        .settings
        .as_ref()
        .map_or(0, |settings| settings.replicas);
    let problem = |description: &str, advice: &str| {
        Some(Problem::new(kinds::FEW_COPIES, description, advice))
    };

    match summary.storage {
        1 => None,
        storage @ (0 | 2) => problem(
            &format!(
                "storage nodes: {storage}. Each write is on one disk, and if its node is lost, \
                 the actors there stop"
            ),
            "run three storage nodes. Then each write is on two disks, and other nodes take over \
             within 3 seconds",
        ),
        _ if replicas < 3 => problem(
            "the cluster keeps one copy of its data: no partition survives the loss of its node",
            "run `callboard replicas 3`",
        ),
        _ if summary.fewest_voters < 3 => problem(
            "not every group has three voters yet: losing one node may stop actors until it is \
             back",
            "stop no node until `callboard status --wait` returns",
        ),
        _ => None,
    }
}

/// Whether the group is a half of the running split. The reports of a survey may be one split
/// behind its table, or ahead, so the previous and the next split count too.
fn may_split_now(map: PartitionMap, group: GroupId) -> bool {
    let parents = (map.count() - 1..=map.count() + 1)
        .filter_map(|child| map.parent_range(PartitionId(child)));
    parents
        .flat_map(HashRange::halves)
        .any(|half| group == GroupId::Partition(half.partition))
}

/// Joins the names of `groups` with commas. Returns `None` if there are none.
fn group_names(groups: impl Iterator<Item = GroupId>) -> Option<String> {
    let names: Vec<_> = groups.map(group_name).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
