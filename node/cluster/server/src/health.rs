//! Decides from the nodes' reports which replicas count, and so how many nodes may fail. It does no
//! I/O.
//!
//! A replica *counts* if its group could rely on it immediately: its leader has heard from it
//! recently, it is nearly current, its node responds, its disk syncs and has free space, it has no
//! known corruption, and it may vote. A group without a reporting leader has no spare replica.
//! Gossip can only disqualify a replica, and never makes one count.
//!
//! The status, the readiness probe, the moves of a drain, the metrics and the log all use this
//! rule. It is conservative: where the evidence is missing, no node may fail.
//!
//! A group's *row* is its entry in the placement table: the nodes that should hold it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_cluster_core::view::{ClusterView, NodePresence};
use callboard_machine::meta::{MetaState, PartitionRecord};
use callboard_network::peer::LinkRoute;
use callboard_raft::GroupStatus;
use callboard_types::{GroupId, NodeId, ReplicaId};

use crate::meta_records::is_replaced;
use crate::status_report::{GroupReport, ReplicaReport, StatusReport};

/// The sync duration at or above which a disk counts as slow or hanging.
pub const SLOW_SYNC: Duration = Duration::from_secs(1);
/// The maximum age of a replica's last response to its leader that counts as recent. That is
/// several heartbeats.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a replica does not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaFlaw {
    /// Its node has not responded.
    NoReport,
    /// Its disk takes [`SLOW_SYNC`] or longer.
    SlowDisk,
    /// Its leader has not heard from it lately.
    NoRecentContact,
    /// It is missing entries that it should have by now, or has not applied them.
    Behind,
    /// It refuses to vote in some elections, because it has just started or has lost entries.
    Restricted,
    /// Its disk is nearly full. A group accepts new data only while most of its replicas have free
    /// space.
    ShortDisk,
    /// Its node is about to stop.
    Stopping,
    /// Its node has found corruption in its data. It votes, but may be unable to serve.
    Corrupt,
    /// It counts, but no node may stop yet. Only the readiness probe reports this.
    NoSpare,
}

/// The health of one member of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaHealth {
    pub node: NodeId,
    pub is_voter: bool,
    /// Why the replica does not count, or `None` if it does.
    pub flaw: Option<ReplicaFlaw>,
}

/// The health of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupHealth {
    pub group: GroupId,
    /// Whether a leader has reported.
    pub has_leader: bool,
    /// The sets of voters, each of which needs its majority: as the leader reports them, or without
    /// a leader, as the row plans them.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    pub replicas: Vec<ReplicaHealth>,
    /// Whether the nodes of a majority run. They may still be unable to serve.
    pub has_majority: bool,
    /// How many more voters count than a majority needs.
    pub spare: usize,
    /// Whether any one node may be stopped gracefully. The only vote of a group then moves to
    /// another replica, if it has one.
    pub may_stop: bool,
}

/// Whether a node has passed its readiness probe since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ProbeHistory {
    /// The node must first get its replicas. Even those without a vote must catch up, because they
    /// may replace a lost disk. It also waits until the next node may stop, because a rolling update
    /// goes on when it is ready.
    #[default]
    NeverReady,
    /// The node stays ready while it gets further replicas. Otherwise a move that gives replicas to
    /// all nodes at once would leave none ready.
    WasReady,
}

/// The health of a cluster at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterHealth {
    pub groups: Vec<GroupHealth>,
    /// Nodes of which there is any recent sign: a report, a response to a leader, or gossip.
    pub running: BTreeSet<NodeId>,
    /// Whether two nodes with replicas lack a direct connection.
    has_weak_link: bool,
}

impl ClusterHealth {
    /// Assesses every group from the nodes' reports and the gossip view.
    pub fn assess(
        state: &MetaState,
        reports: &BTreeMap<NodeId, StatusReport>,
        view: &ClusterView,
    ) -> Self {
        let running = running_nodes(reports, view);
        let evidence = HealthEvidence {
            reports,
            view,
            running: &running,
        };
        let groups = state
            .placement_rows()
            .map(|(group, row)| evidence.assess_group(group, row))
            .collect();

        Self {
            groups,
            running,
            has_weak_link: has_weak_link(reports),
        }
    }

    /// How many nodes may fail, whichever they are, without loss of service.
    pub fn may_fail(&self) -> usize {
        let spare = self
            .groups
            .iter()
            .map(|group| group.spare)
            .min()
            .unwrap_or(0);
        if self.has_weak_link { 0 } else { spare }
    }

    /// Whether a rolling restart may stop its next node. Unlike [`Self::may_fail`], this also holds
    /// for one or two nodes.
    pub fn may_stop(&self) -> bool {
        !self.has_weak_link && self.groups.iter().all(|group| group.may_stop)
    }

    /// Returns the names of the zones that the cluster cannot currently lose without loss of
    /// service.
    ///
    /// Nodes without a zone count as one zone with an empty name. Returns `None` if no voter has a
    /// zone. `state` must be the one that was assessed.
    pub fn needed_zones(&self, state: &MetaState) -> Option<Vec<String>> {
        let zone_for = |node: NodeId| {
            state
                .nodes
                .get(&node)
                .map_or("", |record| record.zone.as_str())
        };
        let voters = self
            .groups
            .iter()
            .flat_map(|group| &group.voter_sets)
            .flatten()
            .copied();
        let planned = state
            .placement_rows()
            .flat_map(|(_, row)| row.voters())
            .map(|placed| placed.node);
        let zones: BTreeSet<&str> = voters.chain(planned).map(zone_for).collect();

        let may_lose = |zone: &str| {
            let mut groups = self.groups.iter().zip(state.placement_rows());
            !self.has_weak_link
                && groups
                    .all(|(group, (_, row))| survives(group, row, |node| zone_for(node) == zone))
        };
        let needed = zones
            .iter()
            .copied()
            .filter(|zone| !may_lose(zone))
            .map(str::to_owned);
        let has_zones = zones.iter().any(|zone| !zone.is_empty());
        has_zones.then(|| needed.collect())
    }

    /// Whether the verdict may be better in a moment: while a leader changes, the reports do not
    /// fit together.
    pub fn is_changing(&self) -> bool {
        let is_late = |replica: &ReplicaHealth| {
            replica.is_voter
                && matches!(
                    replica.flaw,
                    Some(ReplicaFlaw::NoRecentContact | ReplicaFlaw::Behind)
                )
        };
        self.groups.iter().any(|group| {
            group.has_majority && (!group.has_leader || group.replicas.iter().any(is_late))
        })
    }

    /// Whether the nodes of a majority run, in every group.
    pub fn has_all_majorities(&self) -> bool {
        self.groups.iter().all(|group| group.has_majority)
    }

    /// Runs the readiness probe of `node`. Returns why it fails, if it does, and the updated
    /// history.
    ///
    /// `state` must be the one that was assessed.
    pub fn probe(
        &self,
        state: &MetaState,
        node: NodeId,
        history: ProbeHistory,
    ) -> (Option<ReplicaFlaw>, ProbeHistory) {
        let mut rows = self.groups.iter().zip(state.placement_rows());
        let awaits_replicas = history == ProbeHistory::NeverReady
            && rows.any(|(group, (_, row))| awaits_replica(state, row, group, node));
        // A group without its majority can block all moves for ever. So meanwhile the node does not
        // wait for its replicas, and serves.
        let waits = awaits_replicas && self.has_all_majorities();

        let has_replicas = self
            .groups
            .iter()
            .flat_map(|group| &group.replicas)
            .any(|replica| replica.node == node);
        let holds_rollout =
            history == ProbeHistory::NeverReady && has_replicas && self.awaits_spare();
        let flaw = self
            .readiness_flaw(node, history)
            .or(waits.then_some(ReplicaFlaw::Behind))
            .or(holds_rollout.then_some(ReplicaFlaw::NoSpare));

        let history = if flaw.is_none() && has_replicas && !awaits_replicas {
            ProbeHistory::WasReady
        } else {
            history
        };
        (flaw, history)
    }

    /// Whether no node may stop, although all run and have sound disks. A node that is down, or a bad
    /// disk, may stay so for long, and must not keep the others from serving.
    fn awaits_spare(&self) -> bool {
        use ReplicaFlaw::{Corrupt, NoReport, ShortDisk, SlowDisk};

        let may_last = |replica: &ReplicaHealth| match replica.flaw {
            Some(NoReport) => !self.running.contains(&replica.node),
            flaw => matches!(flaw, Some(SlowDisk | ShortDisk | Corrupt)),
        };
        let mut replicas = self.groups.iter().flat_map(|group| &group.replicas);
        !self.may_stop() && !replicas.any(may_last)
    }

    /// Returns why `node` is not ready, or `None` if it is ready. It is ready in spite of a flaw if
    /// no other node is better: otherwise, slow disks or an overload on all nodes would take all of
    /// them out of their load balancer.
    pub fn readiness_flaw(&self, node: NodeId, history: ProbeHistory) -> Option<ReplicaFlaw> {
        // A group that waits for other nodes says nothing about this one, which serves the rest.
        let replicas = || {
            self.groups
                .iter()
                .filter(|group| group.has_majority)
                .flat_map(|group| &group.replicas)
        };
        let blocking_flaw = |replica: &ReplicaHealth| {
            replica
                .flaw
                .filter(|flaw| !matches!(flaw, ReplicaFlaw::ShortDisk | ReplicaFlaw::Corrupt))
        };
        let own_replicas = replicas().filter(|replica| {
            replica.node == node && (replica.is_voter || history == ProbeHistory::NeverReady)
        });
        let flaw = own_replicas.filter_map(blocking_flaw).min()?;

        let voters = || replicas().filter(|replica| replica.is_voter && replica.node != node);
        // A leader with a slow disk makes its followers late. So the only node with a slow disk is
        // never ready.
        let syncs = |replica: &ReplicaHealth| {
            !matches!(
                replica.flaw,
                Some(ReplicaFlaw::NoReport | ReplicaFlaw::SlowDisk)
            )
        };
        if flaw == ReplicaFlaw::SlowDisk && voters().count() > 0 && voters().all(syncs) {
            return Some(flaw);
        }

        // A node with a slow disk is still better than one that has not caught up.
        let is_as_bad =
            |other: ReplicaFlaw| other != ReplicaFlaw::SlowDisk || flaw == ReplicaFlaw::SlowDisk;
        let flawed = voters().filter(|replica| blocking_flaw(replica).is_some_and(is_as_bad));
        let flawed: BTreeSet<_> = flawed.map(|replica| replica.node).collect();
        voters()
            .any(|replica| !flawed.contains(&replica.node))
            .then_some(flaw)
    }
}

/// Whether the group keeps its majority without the nodes that fail: with its current voters, and
/// with those of its row.
fn survives(group: &GroupHealth, row: &PartitionRecord, fails: impl Fn(NodeId) -> bool) -> bool {
    let counted = group
        .replicas
        .iter()
        .filter(|replica| replica.is_voter && replica.flaw.is_none());
    let survivors: BTreeSet<NodeId> = counted
        .map(|replica| replica.node)
        .filter(|node| !fails(*node))
        .collect();
    let planned_survivors = row.voters().filter(|placed| !fails(placed.node)).count();

    group.has_leader
        && spare_voters(&group.voter_sets, &survivors).is_some()
        && 2 * planned_survivors > row.voters().count()
}

/// Whether `node` still waits for its replica of the group.
///
/// It does if the group still has a member that `node` replaces, or if the row names `node` and it
/// is not an up-to-date member.
fn awaits_replica(
    state: &MetaState,
    row: &PartitionRecord,
    group: &GroupHealth,
    node: NodeId,
) -> bool {
    let replaces = |other: NodeId| is_replaced(state, other, |successor| successor == node);
    let has_predecessor = if group.has_leader {
        group.replicas.iter().any(|replica| replaces(replica.node))
    } else {
        row.possible_replicas().any(|placed| replaces(placed.node))
    };

    // A voter has caught up once. If it is late again, `ClusterHealth::readiness_flaw` compares it
    // with the others.
    let is_current = |replica: &ReplicaHealth| {
        replica.is_voter
            || !matches!(
                replica.flaw,
                Some(ReplicaFlaw::NoRecentContact | ReplicaFlaw::Behind)
            )
    };
    let is_member = group
        .replicas
        .iter()
        .any(|replica| replica.node == node && is_current(replica));

    has_predecessor || (row.replica_on(node).is_some() && !is_member)
}

/// The inputs from which the health of the groups is assessed.
struct HealthEvidence<'a> {
    reports: &'a BTreeMap<NodeId, StatusReport>,
    view: &'a ClusterView,
    running: &'a BTreeSet<NodeId>,
}

impl HealthEvidence<'_> {
    fn assess_group(&self, group: GroupId, row: &PartitionRecord) -> GroupHealth {
        let leader = find_leader(self.reports, group).map(|(_, report)| report);
        let planned: BTreeSet<NodeId> = row.voters().map(|placed| placed.node).collect();
        let planned_spare = planned.len().saturating_sub(1) / 2;
        let (voter_sets, replicas): (_, Vec<_>) = match leader {
            Some(leader) => (
                leader.voter_sets(),
                leader
                    .members
                    .iter()
                    .map(|member| self.assess_with_leader(leader, member))
                    .collect(),
            ),
            None => (
                vec![planned.clone()],
                planned
                    .iter()
                    .map(|node| self.assess_without_leader(group, *node))
                    .collect(),
            ),
        };

        let counted: BTreeSet<NodeId> = replicas
            .iter()
            .filter(|replica| replica.is_voter && replica.flaw.is_none())
            .map(|replica| replica.node)
            .collect();
        // Capped by the planned voters: those that the group is about to give up are not spare.
        let spare = match leader {
            Some(_) => spare_voters(&voter_sets, &counted)
                .unwrap_or(0)
                .min(planned_spare),
            None => 0,
        };
        let is_complete = leader.is_some()
            && row.is_settled()
            && replicas.iter().all(|replica| replica.flaw.is_none());

        GroupHealth {
            group,
            has_leader: leader.is_some(),
            has_majority: spare_voters(&voter_sets, self.running).is_some(),
            may_stop: spare > 0 || (planned_spare == 0 && is_complete),
            voter_sets,
            replicas,
            spare,
        }
    }

    /// Assesses a replica by its leader's report and its own.
    fn assess_with_leader(&self, leader: &GroupReport, member: &ReplicaReport) -> ReplicaHealth {
        let is_voter = member.is_voter || (leader.is_joint && member.is_incoming_voter);
        let flaw = self.flaw(member.node, |report| {
            if member.replica == leader.replica {
                return None;
            }
            let Some(follower) = report
                .group(leader.group)
                .filter(|follower| follower.replica == member.replica)
            else {
                return Some(ReplicaFlaw::Behind);
            };

            let expected = leader.expected_index.unwrap_or(leader.last_log);
            let is_same_term = follower.term == leader.term;
            let since_contact = if is_same_term {
                member.last_contact
            } else {
                None
            };
            let index = member.matched.min(follower.applied);
            let has_stale_voters = is_voter && follower.voter_sets() != leader.voter_sets();
            lag_flaw(since_contact, index, expected)
                .or(has_stale_voters.then_some(ReplicaFlaw::Behind))
                .or((is_voter && follower.restricted).then_some(ReplicaFlaw::Restricted))
        });

        ReplicaHealth {
            node: member.node,
            is_voter,
            flaw,
        }
    }

    /// Assesses a replica of a leaderless group by comparing it with the other replicas.
    fn assess_without_leader(&self, group: GroupId, node: NodeId) -> ReplicaHealth {
        let applied = self
            .reports
            .values()
            .filter_map(|report| Some(report.group(group)?.applied))
            .max()
            .unwrap_or(0);
        let flaw = self.flaw(node, |report| match report.group(group) {
            Some(follower) if follower.last_log.max(follower.applied) >= applied => {
                follower.restricted.then_some(ReplicaFlaw::Restricted)
            }
            Some(_) | None => Some(ReplicaFlaw::Behind),
        });

        ReplicaHealth {
            node,
            is_voter: true,
            flaw,
        }
    }

    /// Returns the flaw of a node as a whole, or that of its replica.
    fn flaw(
        &self,
        node: NodeId,
        replica_flaw: impl FnOnce(&StatusReport) -> Option<ReplicaFlaw>,
    ) -> Option<ReplicaFlaw> {
        let Some(report) = self.reports.get(&node) else {
            return Some(ReplicaFlaw::NoReport);
        };
        if report.slowest_sync >= SLOW_SYNC {
            return Some(ReplicaFlaw::SlowDisk);
        }

        let flaw = replica_flaw(report).or_else(|| {
            let entry = self.view.node(node)?;
            if entry.presence == NodePresence::Leaving {
                return Some(ReplicaFlaw::Stopping);
            }
            entry.disk_short.then_some(ReplicaFlaw::ShortDisk)
        });
        flaw.or(report.is_corrupt().then_some(ReplicaFlaw::Corrupt))
    }
}

/// Whether a replica of a group that this node leads has responded recently, and is nearly current.
pub fn is_keeping_up(status: &GroupStatus, replica: ReplicaId) -> bool {
    let since_contact = status.since_last_ack.get(&replica).copied();
    let matched = status.matched.get(&replica).copied().unwrap_or(0);
    replica == status.replica || lag_flaw(since_contact, matched, status.expected_index).is_none()
}

fn lag_flaw(since_contact: Option<Duration>, index: u64, expected: u64) -> Option<ReplicaFlaw> {
    if !is_recent(since_contact) {
        return Some(ReplicaFlaw::NoRecentContact);
    }
    (index < expected).then_some(ReplicaFlaw::Behind)
}

fn is_recent(since_contact: Option<Duration>) -> bool {
    since_contact.is_some_and(|since_contact| since_contact <= CONTACT_TIMEOUT)
}

/// Finds the leader of a group, and its report. If several nodes report that they lead, the latest
/// term counts.
pub fn find_leader(
    reports: &BTreeMap<NodeId, StatusReport>,
    group: GroupId,
) -> Option<(NodeId, &GroupReport)> {
    let held = reports
        .iter()
        .filter_map(|(node, report)| Some((*node, report.group(group)?)));
    held.filter(|(_, report)| report.is_leader())
        .max_by_key(|(_, report)| report.term)
}

/// Returns the nodes with any recent sign of life. No such node is considered lost.
pub fn running_nodes(
    reports: &BTreeMap<NodeId, StatusReport>,
    view: &ClusterView,
) -> BTreeSet<NodeId> {
    let members = reports
        .values()
        .flat_map(|report| &report.groups)
        .flat_map(|group| &group.members);
    let responsive = members
        .filter(|member| is_recent(member.last_contact))
        .map(|member| member.node);
    let up = view
        .nodes()
        .map(|entry| entry.node)
        .filter(|node| view.is_up(*node));

    reports
        .keys()
        .copied()
        .chain(responsive)
        .chain(up)
        .collect()
}

/// Returns how many more voters are among `nodes` than the majority of each set needs, or `None` if
/// a set has no majority there.
fn spare_voters(voter_sets: &[BTreeSet<NodeId>], nodes: &BTreeSet<NodeId>) -> Option<usize> {
    let spare = |voters: &BTreeSet<NodeId>| {
        voters
            .intersection(nodes)
            .count()
            .checked_sub(voters.len() / 2 + 1)
    };
    voter_sets.iter().map(spare).min().flatten()
}

/// Whether two nodes with replicas have no direct link.
///
/// Then no node may fail: it could be the one that relays between them, and an election needs
/// connections in both directions. No group depends on the links of a node without replicas. A node
/// that has not responded has no replica that counts anyway.
fn has_weak_link(reports: &BTreeMap<NodeId, StatusReport>) -> bool {
    let is_weak = |from: &StatusReport, to: &StatusReport, route: &LinkRoute| match route {
        LinkRoute::Direct => false,
        LinkRoute::CallBack | LinkRoute::Relayed(_) | LinkRoute::Unreachable => {
            !from.groups.is_empty() && !to.groups.is_empty()
        }
    };

    reports.values().any(|from| {
        from.routes
            .iter()
            .any(|(to, route)| reports.get(to).is_some_and(|to| is_weak(from, to, route)))
    })
}
