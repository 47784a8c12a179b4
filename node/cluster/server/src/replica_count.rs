//! Changes the number of replicas of each partition while the cluster serves requests.
//!
//! One command changes the setting. The planner then changes the placement of a few partitions at a
//! time, as it does when a node joins, and every later leader of the meta group continues that
//! work. The meta group and the service registry do not follow the setting: they have five voters
//! as soon as there are five storage nodes.

use std::sync::Arc;
use std::time::Duration;

use callboard_machine::meta::{
    MetaCommand, MetaRejection, MetaResponse, MetaState, NodeRecord, StoredRole,
};
use callboard_network::meta;

use crate::member::ClusterMember;
use crate::status::NodeState;

/// How long to wait for a committed command to appear in the local meta state.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the number of replicas has not changed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The replicas that stay might be on the nodes with these names, which are down.
    #[error(
        "copies are given up only while all nodes with copies run. Start or remove these first: {0}"
    )]
    NodesDown(String),
    /// The meta group has not responded, or this node has not seen the change yet.
    #[error(transparent)]
    NoLeader(#[from] meta::Error),
    /// The number is even, or too large.
    #[error("{0}")]
    Rejected(MetaRejection),
}

/// The progress of the partitions towards the target number of replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The number of replicas that the cluster's settings ask for.
    pub target: u32,
    /// The number of replicas that each partition gets: `target`, but at most one on each storage
    /// node that is not leaving.
    pub possible: usize,
    /// The number of partitions with actors.
    pub partitions: usize,
    /// The number of partitions that have a different number of replicas, or are moving.
    pub changing: usize,
}

impl ReplicaProgress {
    /// Computes the progress from `state`.
    pub fn from_state(state: &MetaState) -> Self {
        let target = state
            .settings
            .as_ref()
            .map_or(0, |settings| settings.replicas);
        let can_store =
            |record: &&NodeRecord| record.role == StoredRole::Storage && !record.leaving;
        let possible = state
            .nodes
            .values()
            .filter(can_store)
            .count()
            .min(target as usize)
            .max(1);

        let rows = || {
            state
                .partitions
                .iter()
                .filter(|(partition, _)| partition.holds_actors())
                .map(|(_, row)| row)
        };
        let changing = rows()
            .filter(|row| !row.is_settled() || row.replicas.len() != possible)
            .count();

        Self {
            target,
            possible,
            partitions: rows().count(),
            changing,
        }
    }
}

/// Sets the number of replicas, and returns when this node's copy of the meta state has it. The
/// moves have only begun then. Repeating it is harmless.
///
/// # Errors
///
/// Any [`Error`]. After [`Error::NoLeader`] the number may have changed.
pub async fn set(member: &ClusterMember, replicas: u32) -> Result<(), Error> {
    let client = &member.joined.meta;
    if replicas < ReplicaProgress::from_state(&client.state()).target {
        let nodes = member.survey().await.nodes();
        let down = nodes
            .iter()
            .filter(|line| line.state == NodeState::Down && line.holds > 0);
        let names: Vec<&str> = down.map(|line| line.name.as_str()).collect();
        if !names.is_empty() {
            return Err(Error::NodesDown(names.join(", ")));
        }
    }

    let command = MetaCommand::SetReplicas { replicas };
    if let MetaResponse::Rejected(rejection) = client.propose(command).await? {
        return Err(Error::Rejected(rejection));
    }
    tracing::info!(replicas, "an operator has set the number of copies");

    let mut states = client.watch();
    let has_target = |state: &Arc<MetaState>| ReplicaProgress::from_state(state).target == replicas;
    let is_seen = tokio::time::timeout(APPLY_TIMEOUT, states.wait_for(has_target))
        .await
        .is_ok_and(|seen| seen.is_ok());
    if is_seen {
        Ok(())
    } else {
        Err(meta::Error::NoLeader.into())
    }
}
