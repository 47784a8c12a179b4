//! Forms a cluster of one node in steps that can each be repeated.
//!
//! A step checks what exists already and does what is missing: the replica of the meta group, its
//! first membership, the commands that form the cluster, its row of the placement table, and then
//! for each partition its placement, its replica, its first membership and the record of that.
//! After a crash between two steps, all steps run again.
//!
//! A partition's group is initialised once, by the node that the table gives it to: a replica that
//! has a membership is not initialised again.

use std::sync::Arc;

use callboard_machine::meta::{
    ClusterSettings, FIRST_META_REPLICA, MetaCommand, MetaResponse, MetaState, NodeRecord,
    ReplicaPlacement,
};
use callboard_types::{ClusterId, GroupId, PartitionId, ReplicaId, Timestamp};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::holding::get_or_create_replica;
use super::inner::GroupsInner;
use super::replica::GroupReplica;
use crate::error::StartError;

/// The maximum number of partitions that are created concurrently.
const MAX_CONCURRENT_PARTITIONS: usize = 8;

/// Whether [`run`] has nothing left to do. Once true, it stays true.
pub fn is_complete(state: &MetaState) -> bool {
    state.cluster.is_some()
        && state.meta.version > 0
        && state.partitions.iter().all(|(partition, record)| {
            // The registry's group is created later, maybe on another node.
            !partition.holds_actors() || record.version > 0 && record.initialized
        })
}

/// Bootstraps a cluster of one node, or finishes an interrupted bootstrap.
pub async fn run(
    inner: &GroupsInner,
    (cluster, settings): (ClusterId, ClusterSettings),
    node: NodeRecord,
    now: Timestamp,
) -> Result<(), StartError> {
    let _guard = inner.bootstrap_lock.lock().await;

    let meta = get_or_create_replica(inner, GroupId::Meta, FIRST_META_REPLICA).await?;
    form_group(&meta).await?;
    create_cluster(inner, cluster, settings, now).await?;

    let protocol = node.protocol;
    commit(
        inner,
        MetaCommand::PutNode {
            node: inner.node(),
            record: node,
        },
    )
    .await?;
    // A new cluster has no earlier version to go back to, so it uses this node's protocol at once.
    if !inner.meta_state().uses_protocol(protocol) {
        commit(inner, MetaCommand::FinishUpgrade { protocol }).await?;
    }

    place_meta(inner).await?;
    place_all(inner).await?;

    let state = inner.meta_state();
    stream::iter(state.partitions.keys().copied())
        .map(|partition| open_partition(inner, partition))
        .buffer_unordered(MAX_CONCURRENT_PARTITIONS)
        .try_collect::<Vec<()>>()
        .await?;
    Ok(())
}

/// Makes the replica the only member of its group, and waits until it leads.
async fn form_group(replica: &Arc<GroupReplica>) -> Result<(), StartError> {
    replica.initialize().await?;
    replica.lead_alone().await
}

/// Commits the `Bootstrap` command. If the cluster already exists, only checks its name.
async fn create_cluster(
    inner: &GroupsInner,
    cluster: ClusterId,
    settings: ClusterSettings,
    now: Timestamp,
) -> Result<(), StartError> {
    if let Some(stored) = &inner.meta_state().settings {
        if stored.name != settings.name {
            return Err(StartError::Mismatch(format!(
                "its cluster is {}, not {}",
                stored.name, settings.name
            )));
        }
        return Ok(());
    }

    commit(
        inner,
        MetaCommand::Bootstrap {
            cluster,
            settings,
            now,
        },
    )
    .await
}

/// Writes the meta group's own row of the placement table, and marks it as settled.
async fn place_meta(inner: &GroupsInner) -> Result<(), StartError> {
    let version = 1;
    if inner.meta_state().meta.version == 0 {
        let replicas = vec![ReplicaPlacement {
            node: inner.node(),
            replica: FIRST_META_REPLICA,
            learner: false,
        }];
        commit(inner, MetaCommand::PlaceMeta { version, replicas }).await?;
    }

    commit(
        inner,
        MetaCommand::Settled {
            group: GroupId::Meta,
            version,
        },
    )
    .await
}

/// Assigns every unplaced partition to this node. This runs sequentially, since each placement
/// takes the next replica id.
async fn place_all(inner: &GroupsInner) -> Result<(), StartError> {
    let unplaced: Vec<PartitionId> = {
        let state = inner.meta_state();
        state
            .partitions
            .iter()
            .filter(|(_, record)| record.version == 0)
            .map(|(partition, _)| *partition)
            .collect()
    };

    for partition in unplaced {
        let replica = ReplicaId(inner.meta_state().next_replica);
        let replicas = vec![ReplicaPlacement {
            node: inner.node(),
            replica,
            learner: false,
        }];
        commit(
            inner,
            MetaCommand::Place {
                partition,
                version: 1,
                replicas,
            },
        )
        .await?;
    }
    Ok(())
}

/// Opens this node's replica of `partition`, and initialises its group if needed.
async fn open_partition(inner: &GroupsInner, partition: PartitionId) -> Result<(), StartError> {
    let state = inner.meta_state();
    let Some(record) = state.partitions.get(&partition) else {
        return Ok(());
    };
    let Some(placement) = record.replica_on(inner.node()) else {
        return Ok(());
    };

    let replica =
        get_or_create_replica(inner, GroupId::Partition(partition), placement.replica).await?;
    if !record.initialized {
        form_group(&replica).await?;
        commit(inner, MetaCommand::GroupInitialized { partition }).await?;
    }
    Ok(())
}

/// Proposes a meta command, and treats a rejection as a failed start.
async fn commit(inner: &GroupsInner, command: MetaCommand) -> Result<(), StartError> {
    let start_error = |why: String| StartError::Raft {
        group: GroupId::Meta,
        why,
    };
    match inner.propose_meta(command).await {
        Ok(MetaResponse::Done) => Ok(()),
        Ok(MetaResponse::Rejected(rejection)) => Err(start_error(rejection.to_string())),
        Err(error) => Err(start_error(error.to_string())),
    }
}
