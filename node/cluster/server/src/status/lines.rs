//! Derives the status lines that an operator sees from a [`ClusterSurvey`]. It does no I/O.
//!
//! The lines compare plan and reality. The plan for a Raft group is its *row* in the placement
//! table, which is *settled* once the group has reached it. The reality comes from the nodes'
//! reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport, ViewApp};
use callboard_machine::meta::{MetaState, NodeRecord, PartitionRecord, StoredRole};
use callboard_network::queries::distinct_name;
use callboard_raft::{ReplicaRole, TransferProgress};
use callboard_types::{Epoch, GroupId, NodeId, PartitionId, ReplicaId, Timestamp};

use crate::health::{ClusterHealth, ReplicaFlaw, find_leader, running_nodes};
use crate::shared_dir::SHARED_STORE;
use crate::status_report::{GroupReport, StatusReport};

/// Whether the group is a partition with actors.
const fn holds_actors(group: GroupId) -> bool {
    match group {
        GroupId::Meta => false,
        GroupId::Partition(partition) => partition.holds_actors(),
    }
}

/// What is known of the cluster at one moment.
pub struct ClusterSurvey {
    /// The node that has made the survey.
    pub local_node: NodeId,
    /// That node's copy of the meta group's state.
    pub state: Arc<MetaState>,
    /// That node's gossip view.
    pub view: Arc<ClusterView>,
    /// The reports of the nodes, this one included.
    pub reports: BTreeMap<NodeId, StatusReport>,
    /// Nodes that are up and have not responded.
    pub unresponsive: BTreeSet<NodeId>,
    /// When this node first saw that a group moves.
    pub moving_since: BTreeMap<GroupId, Timestamp>,
    /// Nodes whose clocks are too far off, each with its offset in microseconds.
    pub skewed_clocks: BTreeMap<NodeId, i64>,
}

/// A registered node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLine {
    /// The node's id. A node that has lost its store gets a new one.
    pub node: NodeId,
    /// The value of `--node-name`, or its default. Two nodes may have the same name.
    pub name: String,
    /// The node's failure domain; empty if the user has named none.
    pub zone: String,
    /// Whether the planner may give it replicas.
    pub role: StoredRole,
    /// The `host:port` for links: from gossip, or from its record if it is down.
    pub address: String,
    /// The node's state, from any sign of life and from the drain mark in its record.
    pub state: NodeState,
    /// Whether it has made the survey.
    pub is_local: bool,
    /// The node's app, or `None` if it has none or is down.
    pub app: Option<ViewApp>,
    /// The actor types that its app hosts. Empty if it is down.
    pub types: Vec<String>,
    /// How many partitions with actors it leads: by its report, else by gossip.
    pub leads: usize,
    /// The number of actor partitions with a replica on the node: by its report, else by the table.
    pub holds: usize,
    /// Whether its process holds the store that the nodes of a machine share. Role and replicas are
    /// those of the store.
    pub has_shared_store: bool,
    /// The version of its program, or `None` if the node has not responded.
    pub version: Option<String>,
}

/// Whether a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeState {
    /// The node has responded, or a leader or gossip hears it.
    Up,
    /// Up, and about to leave or stop.
    Leaving,
    /// There is no recent sign of it.
    Down,
}

/// A group, by its row and by the reports of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupLine {
    /// The group. [`group_name`] formats it for operators.
    pub group: GroupId,
    /// The node that serves the highest epoch, or `None` if none is known or the group has no
    /// actors.
    pub owner: Option<NodeId>,
    /// The epoch of `owner`.
    pub epoch: Option<Epoch>,
    /// The node that reports leading in the latest term, or `None` if no leader has responded.
    pub leader: Option<NodeId>,
    /// The replicas: first those that the row names, then others that the group still has.
    pub replicas: Vec<ReplicaLine>,
    /// The version of its row. It rises with each change of the plan.
    pub version: u64,
    /// The last version that the group has reached. It moves while this is below `version`.
    pub settled: u64,
    /// The index of the leader's last entry, if a leader has responded.
    pub last_log: Option<u64>,
    /// The index of the last entry that the leader has applied, if a leader has responded.
    pub applied: Option<u64>,
    /// The time since a majority last responded to the leader, if known.
    pub lease_age: Option<Duration>,
}

/// A replica that the row names, or that the group still has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaLine {
    /// The node that has the replica, or is to get it.
    pub node: NodeId,
    /// The replica's id. A replica that is dropped and made again gets a new one.
    pub replica: ReplicaId,
    /// The seat that the row assigns to the replica, or `None` if it is to be dropped.
    pub target_seat: Option<ReplicaSeat>,
    /// The replica's seat according to the leader, or `None` if it is not a member or no leader has
    /// responded.
    pub seat: Option<ReplicaSeat>,
    /// The replica's role according to its own node.
    pub role: Option<ReplicaRole>,
    /// The index of the last entry that it has applied, if its node has reported it.
    pub applied: Option<u64>,
}

/// Whether a replica votes in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaSeat {
    /// It counts for the majority.
    Voter,
    /// It follows the log without a vote.
    Learner,
}

/// A group whose replicas are not yet what its row says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveLine {
    /// The group. [`group_name`] formats it for operators.
    pub group: GroupId,
    /// The version of the row towards which it moves.
    pub version: u64,
    /// The last version that it has reached.
    pub settled: u64,
    /// The seats that the group has and the row does not, or `None` if no leader has responded.
    pub from: Option<Vec<(NodeId, ReplicaSeat)>>,
    /// The seats that the row has and the group does not, or `None` if no leader has responded.
    pub to: Option<Vec<(NodeId, ReplicaSeat)>>,
    /// When this node first saw the move.
    pub since: Option<Timestamp>,
}

/// A replica that its leader brings up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransferLine {
    /// The group. [`group_name`] formats it for operators.
    pub group: GroupId,
    /// The node of the leader.
    pub from: NodeId,
    /// The node of the replica.
    pub to: NodeId,
    /// The progress that the leader reports.
    pub progress: TransferProgress,
}

/// The cluster in a few numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSummary {
    /// Storage nodes that are not leaving, up or down.
    pub storage: usize,
    /// Registered nodes that hold no replicas, up or down.
    pub gateways: usize,
    /// Gateways that have enrolled.
    pub enrolled: usize,
    /// Enrolled gateways whose proofs are revoked.
    pub revoked: usize,
    /// Registered nodes in the state [`NodeState::Up`].
    pub up: usize,
    /// Registered nodes in the state [`NodeState::Leaving`].
    pub leaving: usize,
    /// Registered nodes in the state [`NodeState::Down`].
    pub down: usize,
    /// Partitions with actors, so without the meta group and the service registry.
    pub partitions: usize,
    /// The number of partitions at which splitting stops.
    pub target_partitions: usize,
    /// Partitions without a known owner.
    pub unowned: Vec<GroupId>,
    /// Groups whose rows are not settled.
    pub moves: usize,
    /// How many storage nodes may fail at this moment, whichever they are, without loss of service.
    pub may_fail: usize,
    /// Whether a rolling restart may stop its next node. With one or two storage nodes: all their
    /// replicas are current.
    pub may_stop: bool,
    /// The zones that may not fail at this moment. It is empty if any one zone may fail, and `None`
    /// if the storage nodes have no zones.
    pub needed_zones: Option<Vec<String>>,
    /// The number of voters on responsive nodes that lag, or have no recent contact with their
    /// leader.
    pub behind: usize,
    /// Groups that have lost their majority.
    pub without_quorum: Vec<GroupId>,
    /// The fewest voters of any group.
    pub fewest_voters: usize,
}

impl ClusterSurvey {
    /// Returns the node that represents `node` to users.
    ///
    /// For the node of a *shared store*, which stores the data of all nodes of a machine, that is
    /// the node beside the app in the same process. A store that has not responded, or has a
    /// process to itself, represents itself.
    pub fn process_node(&self, node: NodeId) -> NodeId {
        let is_store = self
            .state
            .nodes
            .get(&node)
            .is_some_and(|record| record.name == SHARED_STORE);
        let neighbour = self.reports.get(&node).and_then(|report| report.neighbour);
        neighbour
            .filter(|other| is_store && self.state.nodes.contains_key(other))
            .unwrap_or(node)
    }

    /// Returns a node's [`distinct_name`] by its record, else by gossip, else its id. A shared
    /// store has the name of its process.
    pub fn name(&self, node: NodeId) -> String {
        let node = self.process_node(node);
        let registered = distinct_name(&self.state, node);
        let from_gossip = || self.view.node(node).map(|report| report.name.to_string());
        registered
            .or_else(from_gossip)
            .unwrap_or_else(|| node.to_string())
    }

    /// Returns the registered nodes, sorted by name. One process counts as one node.
    pub fn nodes(&self) -> Vec<NodeLine> {
        let running = running_nodes(&self.reports, &self.view);
        let mut lines: Vec<_> = self
            .state
            .nodes
            .iter()
            .map(|(node, record)| self.node_line(*node, record, &running))
            .collect();

        // Merge each shared store into the line of the process that holds it.
        let stores: Vec<_> = lines
            .extract_if(.., |line| self.process_node(line.node) != line.node)
            .collect();
        for store in stores {
            if let Some(holder) = lines
                .iter_mut()
                .find(|line| line.node == self.process_node(store.node))
            {
                holder.role = store.role;
                holder.leads = store.leads;
                holder.holds = store.holds;
                holder.has_shared_store = true;
            }
        }

        lines.sort_by(|a, b| (&a.name, a.node).cmp(&(&b.name, b.node)));
        lines
    }

    fn node_line(&self, node: NodeId, record: &NodeRecord, running: &BTreeSet<NodeId>) -> NodeLine {
        let gossiped = self
            .view
            .node(node)
            .filter(|report| report.presence != NodePresence::Down);
        let report = self.reports.get(&node);

        let count_partitions = |is_counted: &dyn Fn(&GroupReport) -> bool| -> Option<usize> {
            let partitions = report?
                .groups
                .iter()
                .filter(|group| holds_actors(group.group));
            Some(partitions.filter(|group| is_counted(group)).count())
        };
        let is_placed = |(partition, row): &(&PartitionId, &PartitionRecord)| {
            partition.holds_actors() && row.replica_on(node).is_some()
        };
        let placed = || self.state.partitions.iter().filter(is_placed).count();

        NodeLine {
            node,
            name: record.name.clone(),
            zone: record.zone.clone(),
            role: record.role,
            address: self.address(node),
            state: self.node_state(node, record, running),
            is_local: node == self.local_node,
            app: gossiped.and_then(|gossiped| gossiped.app.clone()),
            types: gossiped
                .map(|gossiped| gossiped.types.keys().map(|name| name.to_string()).collect())
                .unwrap_or_default(),
            leads: count_partitions(&GroupReport::is_leader)
                .unwrap_or_else(|| gossiped.map_or(0, |gossiped| gossiped.owns.len())),
            holds: count_partitions(&|_| true).unwrap_or_else(placed),
            has_shared_store: false,
            version: report.map(|report| report.version.clone()),
        }
    }

    pub(super) fn address(&self, node: NodeId) -> String {
        let gossiped = self
            .view
            .node(node)
            .filter(|report| report.presence != NodePresence::Down);
        let registered = || {
            self.state
                .nodes
                .get(&node)
                .map(|record| record.address.clone())
                .unwrap_or_default()
        };
        gossiped.map_or_else(registered, |gossiped| gossiped.peer.to_string())
    }

    fn node_state(
        &self,
        node: NodeId,
        record: &NodeRecord,
        running: &BTreeSet<NodeId>,
    ) -> NodeState {
        let is_up = node == self.local_node || running.contains(&node);
        if !is_up {
            NodeState::Down
        } else if record.leaving || self.is_stopping(node) {
            NodeState::Leaving
        } else {
            NodeState::Up
        }
    }

    fn is_stopping(&self, node: NodeId) -> bool {
        self.view
            .node(node)
            .is_some_and(|report: &Arc<NodeReport>| report.presence == NodePresence::Leaving)
    }

    /// Whether the node was drained, and no group needs it any more. It may then be switched off.
    pub(super) fn is_drained(&self, node: NodeId) -> bool {
        self.state
            .nodes
            .get(&node)
            .is_some_and(|record| record.leaving)
            && self
                .state
                .placement_rows()
                .all(|(_, row)| row.possible_replica_on(node).is_none())
    }

    /// Whether the node is stopping gracefully, or has left. Gossip may still list it, but it need
    /// not respond.
    pub(super) fn may_be_absent(&self, node: NodeId) -> bool {
        self.is_stopping(node) || !self.state.nodes.contains_key(&node)
    }

    /// Returns a line for each partition with actors, ordered by number.
    pub fn partitions(&self) -> Vec<GroupLine> {
        let rows = self
            .state
            .partitions
            .iter()
            .filter(|(partition, _)| partition.holds_actors());
        rows.map(|(partition, row)| self.group_line(GroupId::Partition(*partition), row))
            .collect()
    }

    /// The child of the running split, as soon as its parent has given up its keys.
    fn child_without_row(&self) -> Option<GroupLine> {
        let (parent, row) = self.state.running_split()?;
        let mut replicas = self
            .reports
            .values()
            .filter_map(|report| report.group(GroupId::Partition(parent.partition)));
        let has_split = replicas.any(|replica| replica.modulus > Some(parent.modulus));
        has_split.then(|| self.group_line(GroupId::Partition(parent.child()), row))
    }

    /// Returns the line of the service registry's group, or `None` if it does not exist yet.
    pub fn registry(&self) -> Option<GroupLine> {
        let row = self.state.partitions.get(&PartitionId::REGISTRY)?;
        Some(self.group_line(GroupId::Partition(PartitionId::REGISTRY), row))
    }

    /// The meta group. It has a leader, but no owner.
    pub fn meta(&self) -> GroupLine {
        self.group_line(GroupId::Meta, &self.state.meta)
    }

    fn group_line(&self, group: GroupId, row: &PartitionRecord) -> GroupLine {
        let group_report =
            |(node, report): (&NodeId, &StatusReport)| Some((*node, report.group(group)?.clone()));
        let reports: BTreeMap<NodeId, GroupReport> =
            self.reports.iter().filter_map(group_report).collect();
        let leader = find_leader(&self.reports, group).map(|(node, _)| node);
        let owner = reports
            .iter()
            .filter_map(|(node, report)| Some((report.epoch?, *node)))
            .max();
        let owner = owner.or_else(|| self.gossiped_owner(group));
        let leader_report = leader.and_then(|leader| reports.get(&leader));

        let seat_for = |node: NodeId, replica: ReplicaId| {
            let member = leader_report?
                .members
                .iter()
                .find(|member| (member.node, member.replica) == (node, replica))?;
            Some(if member.is_voter || member.is_incoming_voter {
                ReplicaSeat::Voter
            } else {
                ReplicaSeat::Learner
            })
        };
        let line = |node, replica, planned| {
            let own_report = reports
                .get(&node)
                .filter(|report| report.replica == replica);
            ReplicaLine {
                node,
                replica,
                target_seat: planned,
                seat: seat_for(node, replica),
                role: own_report.map(|report| report.role),
                applied: own_report.map(|report| report.applied),
            }
        };

        let planned = row.replicas.iter().map(|placed| {
            let seat = if placed.learner {
                ReplicaSeat::Learner
            } else {
                ReplicaSeat::Voter
            };
            line(placed.node, placed.replica, Some(seat))
        });
        let is_placed =
            |replica: ReplicaId| row.replicas.iter().any(|placed| placed.replica == replica);
        let unplanned = leader_report
            .into_iter()
            .flat_map(|leader_report| &leader_report.members);
        let unplanned = unplanned
            .filter(|member| !is_placed(member.replica))
            .map(|member| line(member.node, member.replica, None));

        GroupLine {
            group,
            owner: owner.map(|(_, node)| node),
            epoch: owner.map(|(epoch, _)| epoch),
            leader,
            replicas: planned.chain(unplanned).collect(),
            version: row.version,
            settled: row.settled,
            last_log: leader_report.map(|report| report.last_log),
            applied: leader_report.map(|report| report.applied),
            lease_age: leader_report.and_then(|report| report.quorum_ack),
        }
    }

    /// Returns the owner according to gossip, among the nodes that have not responded.
    fn gossiped_owner(&self, group: GroupId) -> Option<(Epoch, NodeId)> {
        let GroupId::Partition(partition) = group else {
            return None;
        };
        let unresponsive = self
            .unresponsive
            .iter()
            .filter_map(|node| self.view.node(*node));
        unresponsive
            .filter_map(|report| Some((*report.owns.get(&partition)?, report.node)))
            .max()
    }

    /// Returns every group whose row is not settled.
    pub fn moves(&self) -> Vec<MoveLine> {
        let moving = self
            .state
            .placement_rows()
            .filter(|(_, row)| !row.is_settled());
        moving
            .map(|(group, row)| self.move_line(self.group_line(group, row)))
            .collect()
    }

    fn move_line(&self, line: GroupLine) -> MoveLine {
        let differing = |side: fn(&ReplicaLine) -> Option<ReplicaSeat>| -> Vec<_> {
            let differ = line
                .replicas
                .iter()
                .filter(|replica| replica.target_seat != replica.seat);
            differ
                .filter_map(|replica| Some((replica.node, side(replica)?)))
                .collect()
        };

        let has_leader = line.leader.is_some();
        MoveLine {
            group: line.group,
            version: line.version,
            settled: line.settled,
            from: has_leader.then(|| differing(|replica| replica.seat)),
            to: has_leader.then(|| differing(|replica| replica.target_seat)),
            since: self.moving_since.get(&line.group).copied(),
        }
    }

    /// Returns every replica that gets a snapshot or a long backlog, by group.
    pub fn transfers(&self) -> Vec<TransferLine> {
        let leaders = self
            .state
            .placement_rows()
            .filter_map(|(group, _)| find_leader(&self.reports, group));
        let mut lines = Vec::new();
        for (from, report) in leaders {
            lines.extend(report.members.iter().filter_map(|member| {
                Some(TransferLine {
                    group: report.group,
                    from,
                    to: member.node,
                    progress: member.transfer?,
                })
            }));
        }
        lines
    }

    pub(crate) fn health(&self) -> ClusterHealth {
        ClusterHealth::assess(&self.state, &self.reports, &self.view)
    }

    /// Counts nodes and groups, and how many more nodes may fail.
    pub fn summary(&self) -> ClusterSummary {
        let nodes = self.nodes();
        let count = |state| nodes.iter().filter(|line| line.state == state).count();
        let health = self.health();
        let voter_counts = health
            .groups
            .iter()
            .flat_map(|group| &group.voter_sets)
            .map(BTreeSet::len);
        let voters = health
            .groups
            .iter()
            .flat_map(|group| &group.replicas)
            .filter(|replica| replica.is_voter);
        let is_storage = |record: &&NodeRecord| record.role == StoredRole::Storage;
        let lines = self
            .partitions()
            .into_iter()
            .chain(self.child_without_row());
        let enrolled = nodes
            .iter()
            .filter_map(|line| self.state.gateway(line.node));

        ClusterSummary {
            storage: self
                .state
                .nodes
                .values()
                .filter(is_storage)
                .filter(|record| !record.leaving)
                .count(),
            gateways: nodes
                .iter()
                .filter(|line| line.role == StoredRole::Gateway)
                .count(),
            enrolled: enrolled.clone().count(),
            revoked: enrolled
                .filter(|gateway| self.state.revoked.contains_key(&gateway.proof))
                .count(),
            up: count(NodeState::Up),
            leaving: count(NodeState::Leaving),
            down: count(NodeState::Down),
            partitions: self
                .state
                .partitions
                .keys()
                .filter(|partition| partition.holds_actors())
                .count(),
            target_partitions: self.state.target_partitions() as usize,
            unowned: lines
                .filter(|line| line.owner.is_none())
                .map(|line| line.group)
                .collect(),
            moves: self
                .state
                .placement_rows()
                .filter(|(_, row)| !row.is_settled())
                .count(),
            may_fail: health.may_fail(),
            may_stop: health.may_stop(),
            needed_zones: health.needed_zones(&self.state),
            behind: voters
                .filter(|replica| {
                    matches!(
                        replica.flaw,
                        Some(ReplicaFlaw::NoRecentContact | ReplicaFlaw::Behind)
                    )
                })
                .count(),
            without_quorum: health
                .groups
                .iter()
                .filter(|group| !group.has_majority)
                .map(|group| group.group)
                .collect(),
            fewest_voters: voter_counts.min().unwrap_or(0),
        }
    }
}

/// The name of a group for operators: its partition's number, `registry` or `meta`.
pub fn group_name(group: GroupId) -> String {
    match group {
        GroupId::Meta => "meta".to_owned(),
        GroupId::Partition(PartitionId::REGISTRY) => "registry".to_owned(),
        GroupId::Partition(PartitionId(number)) => number.to_string(),
    }
}

#[cfg(test)]
mod tests;
