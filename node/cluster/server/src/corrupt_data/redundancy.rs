//! Decides from the other nodes' reports whether they have everything that this node has. Only then
//! may a node with corrupt data *reset*: give up its store, and rejoin with an empty one.

use std::collections::BTreeMap;

use callboard_machine::meta::MetaState;
use callboard_types::NodeId;

use crate::recovery::{self, losses};
use crate::status_report::StatusReport;

/// Whether a node has already handed over its groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainStage {
    /// The node has not drained yet. Where it has the only vote, another replica gets that vote
    /// during the drain.
    AboutToMove,
    /// The node has handed over its groups.
    Moved,
}

/// Whether every group has a majority and an intact replica among the nodes of `reports`, which are
/// all nodes but `node`.
pub fn can_spare(
    state: &MetaState,
    node: NodeId,
    reports: &BTreeMap<NodeId, StatusReport>,
    stage: DrainStage,
) -> bool {
    if !have_intact_replicas(state, node, reports) {
        return false;
    }

    match losses(state, reports, 0) {
        Err(recovery::Error::Unharmed) => true,
        Ok(losses) if stage == DrainStage::AboutToMove && losses.gone.is_empty() => {
            let votes_alone = |group| {
                let row = state.placement_rows().find(|(other, _)| other == group);
                row.is_some_and(|(_, row)| row.voters().all(|placed| placed.node == node))
            };
            losses.alone.keys().all(votes_alone)
        }
        Ok(_) | Err(_) => false,
    }
}

/// Whether each group of `node` has a replica without known corruption among `reports`, which are
/// those of the other nodes.
fn have_intact_replicas(
    state: &MetaState,
    node: NodeId,
    reports: &BTreeMap<NodeId, StatusReport>,
) -> bool {
    let mut held = state
        .placement_rows()
        .filter(|(_, row)| row.possible_replica_on(node).is_some());
    held.all(|(group, _)| {
        reports
            .values()
            .any(|report| !report.is_corrupt() && report.group(group).is_some())
    })
}

/// How the corrupt data of a node can be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CorruptionRemedy {
    /// The node resets by itself.
    Reset,
    /// The others can spare the node, but its disk or its kind of store allows no reset.
    ResetByHand,
    /// Other nodes have replicas, but too few of them run.
    StartOthers,
    /// Some group has no other replica that may be intact.
    Restore,
}

impl CorruptionRemedy {
    /// Chooses the remedy for `node`, assuming that its disk allows a reset. `reports` are those of
    /// the other nodes that respond.
    pub fn for_node(
        state: &MetaState,
        node: NodeId,
        reports: &BTreeMap<NodeId, StatusReport>,
    ) -> Self {
        if can_spare(state, node, reports, DrainStage::AboutToMove) {
            return Self::Reset;
        }

        let may_be_intact = |other: NodeId| {
            other != node && !reports.get(&other).is_some_and(StatusReport::is_corrupt)
        };
        let all_have_other_replica = state.placement_rows().all(|(_, row)| {
            row.possible_replicas()
                .any(|placed| may_be_intact(placed.node))
        });
        if all_have_other_replica {
            Self::StartOthers
        } else {
            Self::Restore
        }
    }

    /// What the operator should do.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Reset => {
                "stop no other node. This one will start again, and get its data from them. \
                 Check its disk"
            }
            Self::ResetByHand => {
                "the other nodes have all data, but this one has no room for a second copy, was \
                 reset lately, or has a shared store. Make room, or stop it and start it with an \
                 empty data directory and --join"
            }
            Self::StartOthers => {
                "start the nodes that are down, and keep this one running: they have copies, and \
                 its vote is needed. It then gets its data from them"
            }
            Self::Restore => {
                "no other node has a sound copy of all data: restore a backup into a new cluster"
            }
        }
    }
}

/// Whether some other node with intact data has every entry that this one had applied. A majority
/// alone does not prove this: one of its nodes may run on an older copy of its data.
pub fn have_applied(
    applied: &BTreeMap<String, u64>,
    reports: &BTreeMap<NodeId, StatusReport>,
) -> bool {
    let groups = || {
        reports
            .values()
            .filter(|report| !report.is_corrupt())
            .flat_map(|report| &report.groups)
    };
    applied.iter().all(|(group, index)| {
        groups().any(|other| other.group.to_string() == *group && other.applied >= *index)
    })
}
