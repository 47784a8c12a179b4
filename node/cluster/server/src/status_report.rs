//! The status report of a node, which shows its version and its replicas to operators.
//!
//! The reports of several nodes are not from the same moment. So they decide what is healthy, but
//! never what is committed.

mod restriction;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_base::problems::{Problem, ProblemCatalog, kinds};
use callboard_network::peer::LinkRoute;
use callboard_proto::calls as wire;
use callboard_raft::{
    DataAlarms, GroupStatus, ReplicaRole, RestartCause, TransferProgress, TransferStage,
};
use callboard_types::{Epoch, GroupId, NodeId, PartitionId, ReplicaId, Timestamp};

/// Why a report cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("the role of a replica is missing")]
pub struct MissingRole;

/// The status that a node reports about itself on request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatusReport {
    /// The version of the node's program.
    pub version: String,
    /// One report for each replica of the node, ordered by group.
    pub groups: Vec<GroupReport>,
    /// The version of the cluster's keys that the node has. 0 if it has none.
    pub keys_version: u64,
    /// The number of due reminders that wait because the node has reached its limit of turns, by
    /// actor type.
    pub waiting_reminders: BTreeMap<String, u64>,
    /// The age of the running sync of its log, or the slowest recent sync if that took longer.
    pub slowest_sync: Duration,
    /// The nodes to whose peer ports it cannot connect, and how it reaches them.
    pub routes: BTreeMap<NodeId, LinkRoute>,
    /// The nodes whose gossip does not reach it over UDP.
    pub unheard_by_udp: BTreeSet<NodeId>,
    /// Alarms about writes that this node has lost, or that it has and the cluster has lost.
    pub alarms: DataAlarms,
    /// The other node in its process, if the process runs both an app's node and the store that the
    /// nodes of its machine share.
    pub neighbour: Option<NodeId>,
    /// The problems that the node's subsystems have reported.
    pub problems: Vec<Problem>,
}

/// A replica of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupReport {
    /// The Raft group of the replica.
    pub group: GroupId,
    /// The replica's id in the group.
    pub replica: ReplicaId,
    /// Its role in Raft, as it sees it.
    pub role: ReplicaRole,
    /// The Raft term. If two replicas report that they lead, the one with the higher term does.
    pub term: u64,
    /// The index of the last entry in its log.
    pub last_log: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The index of the last entry that it has applied.
    pub applied: u64,
    /// The epoch, if the node owns the partition.
    pub epoch: Option<Epoch>,
    /// How long ago a quorum last responded, if this replica leads.
    pub quorum_ack: Option<Duration>,
    /// The group's members, as this replica knows them.
    pub members: Vec<ReplicaReport>,
    /// Whether the group is changing its voters.
    pub is_joint: bool,
    /// The log index at or above which a replica counts as nearly caught up. Only a leader reports
    /// it.
    pub expected_index: Option<u64>,
    /// Whether it refuses some votes: it has just started, or has lost entries.
    pub restricted: bool,
    /// The partition's hash modulus, which doubles with each split, as of the entries that it has
    /// applied. `None` if it knows of no split.
    pub modulus: Option<u32>,
}

/// One member of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The member's id in the group.
    pub replica: ReplicaId,
    /// The node that holds it.
    pub node: NodeId,
    /// Whether it is a voter, and not a learner. During a change of voters, this is its role before
    /// the change.
    pub is_voter: bool,
    /// Whether it votes after the current change of voters. Meaningless while there is no change.
    pub is_incoming_voter: bool,
    /// How long ago the member last responded. Only a leader reports it.
    pub last_contact: Option<Duration>,
    /// The last entry that the member has acknowledged. Only a leader reports it.
    pub matched: u64,
    /// The progress of a member that lags far behind. Only a leader reports it.
    pub transfer: Option<TransferProgress>,
}

impl StatusReport {
    /// Whether the node has detected corruption in its data. All its replicas share their files, so
    /// none of them is sound.
    pub fn is_corrupt(&self) -> bool {
        self.problems
            .iter()
            .any(|problem| problem.kind == kinds::DAMAGED_COPY)
    }

    /// The report of the node's replica of this group. `None` if it holds none.
    pub fn group(&self, group: GroupId) -> Option<&GroupReport> {
        self.groups.iter().find(|report| report.group == group)
    }
}

impl GroupReport {
    /// Builds the report of a replica on this node. `epoch` is given if the node owns the
    /// partition.
    pub fn from_status(status: &GroupStatus, epoch: Option<Epoch>) -> Self {
        // Set 0 has the current voters. Set 1 exists during a change, and has the incoming ones.
        let is_in_voter_set = |set: usize, replica: &ReplicaId| {
            status
                .voters
                .get(set)
                .is_some_and(|set| set.contains(replica))
        };
        let member = |(replica, node): (&ReplicaId, &NodeId)| ReplicaReport {
            replica: *replica,
            node: *node,
            is_voter: is_in_voter_set(0, replica),
            is_incoming_voter: is_in_voter_set(1, replica),
            last_contact: status.since_last_ack.get(replica).copied(),
            matched: status.matched.get(replica).copied().unwrap_or(0),
            transfer: status.transfers.get(replica).copied(),
        };

        Self {
            group: status.group,
            replica: status.replica,
            role: status.role,
            term: status.term,
            last_log: status.last_log,
            last_term: status.last_term,
            applied: status.applied,
            epoch,
            quorum_ack: if status.is_leader() {
                status.quorum_ack
            } else {
                None
            },
            members: status.members.iter().map(member).collect(),
            is_joint: status.voters.len() > 1,
            expected_index: status.is_leader().then_some(status.expected_index),
            restricted: status.restricted,
            modulus: status.modulus,
        }
    }

    /// Whether the replica considers itself the leader. It may not have heard of a higher term yet.
    pub fn is_leader(&self) -> bool {
        self.role == ReplicaRole::Leader
    }

    /// The sets of voters. The group needs a majority of each set.
    pub fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        let set = |votes: fn(&ReplicaReport) -> bool| -> BTreeSet<NodeId> {
            self.members
                .iter()
                .filter(|member| votes(member))
                .map(|member| member.node)
                .collect()
        };

        let mut sets = vec![set(|member| member.is_voter)];
        if self.is_joint {
            sets.push(set(|member| member.is_incoming_voter));
        }
        sets
    }
}

/// Encodes the response to an operator's request for the node's status.
pub fn encode(report: &StatusReport) -> wire::Report {
    let groups = report.groups.iter().map(encode_group).collect();
    let waiting_reminders = report.waiting_reminders.clone().into_iter().collect();
    wire::Report {
        version: report.version.clone(),
        groups,
        keys: report.keys_version,
        neighbour: report.neighbour.map(|node| node.0),
        waiting_reminders,
        slowest_sync_us: micros(report.slowest_sync),
        routes: report
            .routes
            .iter()
            .filter_map(|(node, route)| encode_route(*node, route))
            .collect(),
        unheard_by_udp: report.unheard_by_udp.iter().map(|node| node.0).collect(),
        lacks_writes: report.alarms.lacks_writes,
        has_dropped_writes: report.alarms.has_dropped_writes,
        kept_stores: report.alarms.kept_stores.clone(),
        problems: report
            .problems
            .iter()
            .cloned()
            .map(encode_problem)
            .collect(),
    }
}

fn encode_problem(problem: Problem) -> wire::ReportedProblem {
    let Problem {
        kind,
        subject,
        what,
        advice,
        since,
        count,
    } = problem;
    let since_us = since.map(Timestamp::as_micros);
    wire::ReportedProblem {
        kind: kind.name().to_owned(),
        subject,
        what,
        advice,
        since_us,
        count,
    }
}

fn decode_problem(message: wire::ReportedProblem, catalog: ProblemCatalog) -> Problem {
    let wire::ReportedProblem {
        kind,
        subject,
        what,
        advice,
        since_us,
        count,
    } = message;
    let since = since_us.map(Timestamp::from_micros);
    Problem {
        kind: catalog.lookup(&kind),
        subject,
        what,
        advice,
        since,
        count,
    }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

fn encode_route(node: NodeId, route: &LinkRoute) -> Option<wire::IndirectRoute> {
    let (calls_back, relay) = match route {
        LinkRoute::Direct => return None,
        LinkRoute::CallBack => (true, None),
        LinkRoute::Relayed(relay) => (false, Some(relay.0)),
        LinkRoute::Unreachable => (false, None),
    };
    Some(wire::IndirectRoute {
        node: node.0,
        calls_back,
        relay,
    })
}

fn decode_route(message: wire::IndirectRoute) -> (NodeId, LinkRoute) {
    let route = match message.relay {
        Some(relay) => LinkRoute::Relayed(NodeId(relay)),
        None if message.calls_back => LinkRoute::CallBack,
        None => LinkRoute::Unreachable,
    };
    (NodeId(message.node), route)
}

fn encode_transfer(transfer: TransferProgress) -> wire::StateTransfer {
    wire::StateTransfer {
        snapshot: transfer.stage == TransferStage::Snapshot,
        done: transfer.done,
        total: transfer.total,
        left_us: transfer.time_left.map(micros),
        restarts: transfer.restarts.map_or(0, |(count, _)| count),
        log_purged: transfer
            .restarts
            .is_some_and(|(_, cause)| cause == RestartCause::LogPurged),
    }
}

fn decode_transfer(message: wire::StateTransfer) -> TransferProgress {
    let cause = if message.log_purged {
        RestartCause::LogPurged
    } else {
        RestartCause::Interrupted
    };
    TransferProgress {
        stage: if message.snapshot {
            TransferStage::Snapshot
        } else {
            TransferStage::Log
        },
        done: message.done,
        total: message.total,
        time_left: message.left_us.map(Duration::from_micros),
        restarts: (message.restarts > 0).then_some((message.restarts, cause)),
    }
}

fn encode_group(report: &GroupReport) -> wire::GroupReport {
    let member = |member: &ReplicaReport| wire::GroupMember {
        replica: member.replica.0,
        node: member.node.0,
        votes: member.is_voter,
        incoming: member.is_incoming_voter,
        heard_us: member.last_contact.map(micros),
        matched: member.matched,
        transfer: member.transfer.map(encode_transfer),
    };

    wire::GroupReport {
        partition: match report.group {
            GroupId::Meta => None,
            GroupId::Partition(partition) => Some(partition.0),
        },
        replica: report.replica.0,
        role: match report.role {
            ReplicaRole::Leader => wire::GroupRole::Leader,
            ReplicaRole::Candidate => wire::GroupRole::Candidate,
            ReplicaRole::Follower => wire::GroupRole::Follower,
            ReplicaRole::Learner => wire::GroupRole::Learner,
        }
        .into(),
        term: report.term,
        last_log: report.last_log,
        last_term: report.last_term,
        applied: report.applied,
        epoch: report.epoch.map(|epoch| epoch.0),
        quorum_ack_us: report.quorum_ack.map(micros),
        members: report.members.iter().map(member).collect(),
        joint: report.is_joint,
        expected: report.expected_index,
        restricted: report.restricted,
        modulus: report.modulus,
    }
}

/// Decodes the report of another node.
///
/// # Errors
///
/// A replica has no role, or one that this version does not know.
pub fn decode(message: wire::Report, catalog: ProblemCatalog) -> Result<StatusReport, MissingRole> {
    let groups = message
        .groups
        .into_iter()
        .map(decode_group)
        .collect::<Result<_, _>>()?;
    let waiting_reminders = message.waiting_reminders.into_iter().collect();
    Ok(StatusReport {
        version: message.version,
        groups,
        keys_version: message.keys,
        neighbour: message.neighbour.map(NodeId),
        problems: message
            .problems
            .into_iter()
            .map(|problem| decode_problem(problem, catalog))
            .collect(),
        waiting_reminders,
        slowest_sync: Duration::from_micros(message.slowest_sync_us),
        routes: message.routes.into_iter().map(decode_route).collect(),
        unheard_by_udp: message.unheard_by_udp.into_iter().map(NodeId).collect(),
        alarms: DataAlarms {
            lacks_writes: message.lacks_writes,
            has_dropped_writes: message.has_dropped_writes,
            kept_stores: message.kept_stores,
        },
    })
}

fn decode_group(message: wire::GroupReport) -> Result<GroupReport, MissingRole> {
    let role = match message.role() {
        wire::GroupRole::Leader => ReplicaRole::Leader,
        wire::GroupRole::Candidate => ReplicaRole::Candidate,
        wire::GroupRole::Follower => ReplicaRole::Follower,
        wire::GroupRole::Learner => ReplicaRole::Learner,
        wire::GroupRole::Unspecified => return Err(MissingRole),
    };

    let member = |member: wire::GroupMember| ReplicaReport {
        replica: ReplicaId(member.replica),
        node: NodeId(member.node),
        is_voter: member.votes,
        is_incoming_voter: member.incoming,
        last_contact: member.heard_us.map(Duration::from_micros),
        matched: member.matched,
        transfer: member.transfer.map(decode_transfer),
    };

    Ok(GroupReport {
        group: message.partition.map_or(GroupId::Meta, |partition| {
            GroupId::Partition(PartitionId(partition))
        }),
        replica: ReplicaId(message.replica),
        role,
        term: message.term,
        last_log: message.last_log,
        last_term: message.last_term,
        applied: message.applied,
        epoch: message.epoch.map(Epoch),
        quorum_ack: message.quorum_ack_us.map(Duration::from_micros),
        members: message.members.into_iter().map(member).collect(),
        is_joint: message.joint,
        expected_index: message.expected,
        restricted: message.restricted,
        modulus: message.modulus,
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_report_arrives_as_it_was_sent() {
        let member = |node, votes, incoming| ReplicaReport {
            replica: ReplicaId(node * 10),
            node: NodeId(node),
            is_voter: votes,
            is_incoming_voter: incoming,
            last_contact: Some(Duration::from_micros(node)),
            matched: 7,
            transfer: Some(TransferProgress {
                stage: if votes {
                    TransferStage::Log
                } else {
                    TransferStage::Snapshot
                },
                done: 5,
                total: 6,
                time_left: votes.then_some(Duration::from_secs(4)),
                restarts: incoming.then_some((2, RestartCause::LogPurged)),
            }),
        };
        let group = |group, role, epoch, is_joint| GroupReport {
            modulus: Some(4),
            group,
            replica: ReplicaId(10),
            role,
            term: 3,
            last_log: 9,
            last_term: 2,
            applied: 8,
            epoch,
            quorum_ack: epoch.map(|_| Duration::from_micros(7)),
            members: vec![member(1, true, false), member(2, false, true)],
            is_joint,
            expected_index: epoch.map(|_| 6),
            restricted: !is_joint,
        };
        let groups = vec![
            group(GroupId::Meta, ReplicaRole::Follower, None, false),
            group(
                GroupId::Partition(PartitionId(0)),
                ReplicaRole::Leader,
                Some(Epoch(4)),
                true,
            ),
        ];
        let report = StatusReport {
            version: "1".into(),
            groups,
            keys_version: 3,
            neighbour: Some(NodeId(9)),
            problems: vec![
                Problem::new(kinds::DISK_FULL, "what", "advice")
                    .with_subject("a")
                    .since(Timestamp(4)),
            ],
            waiting_reminders: BTreeMap::from([("Cat".to_owned(), 5)]),
            slowest_sync: Duration::from_secs(70),
            routes: BTreeMap::from([
                (NodeId(2), LinkRoute::CallBack),
                (NodeId(3), LinkRoute::Relayed(NodeId(2))),
                (NodeId(4), LinkRoute::Unreachable),
            ]),
            unheard_by_udp: BTreeSet::from([NodeId(2)]),
            alarms: DataAlarms {
                lacks_writes: true,
                has_dropped_writes: true,
                kept_stores: vec!["/d".to_owned()],
            },
        };
        let bytes = encode(&report).encode_to_vec();
        let message = wire::Report::decode(&*bytes).expect("a message");
        assert_eq!(
            decode(message, ProblemCatalog::BASE).expect("it is valid"),
            report
        );
        let nodes = |sets: Vec<BTreeSet<NodeId>>| -> Vec<Vec<u64>> {
            sets.into_iter()
                .map(|set| set.into_iter().map(|node| node.0).collect())
                .collect()
        };
        assert_eq!(nodes(report.groups[0].voter_sets()), [vec![1]]);
        assert_eq!(
            nodes(report.groups[1].voter_sets()),
            [vec![1], vec![2]],
            "two while voters change"
        );
    }
}
