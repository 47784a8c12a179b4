//! Keeps one [`PartitionOwner`] for each partition whose replica this node holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::placement::DrainCause;
use callboard_machine::partition::PartitionEffect;
use callboard_network::node_client::NodeClient;
use callboard_proto::calls as wire;
use callboard_raft::{ApplyObserver, HeldPartitions, PartitionReplica};
use callboard_types::{NodeId, PartitionId};
use parking_lot::RwLock;
use tokio::sync::Notify;
use tokio::sync::watch;

use crate::owner::{HandedTurns, OwnerContext, OwnerServices, OwnerState, PartitionOwner};
use crate::protocol::convert_handover;

/// How long the next owner has to accept a hand-over. Calls continue meanwhile.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long calls wait for the next owner to confirm the *notice* of a hand-over, which lists the
/// running turns.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// Handle of the owners; clones share them. As the [`ApplyObserver`] of the logs, it passes applied
/// effects to the owners.
#[derive(Clone, Default)]
pub struct PartitionOwners {
    by_partition: Arc<RwLock<BTreeMap<PartitionId, Arc<PartitionOwner>>>>,
    /// The services that other crates run in each epoch.
    pub(crate) services: OwnerServices,
    handed_turns: HandedTurns,
    /// Notified when `by_partition` gets an entry.
    added: Arc<Notify>,
}

impl PartitionOwners {
    /// Resolves when this node holds a replica of any partition, at once if it does now.
    pub(crate) async fn wait_for_any(&self) {
        let added = self.added.notified();
        if self.by_partition.read().is_empty() {
            added.await;
        }
    }

    /// The owner of the partition, whether it serves or not. `None` if this node holds no replica.
    pub fn get(&self, partition: PartitionId) -> Option<Arc<PartitionOwner>> {
        self.by_partition.read().get(&partition).cloned()
    }

    /// The owners of all partitions with a replica on this node, ordered by partition.
    pub fn all(&self) -> Vec<Arc<PartitionOwner>> {
        self.by_partition.read().values().cloned().collect()
    }

    /// The state of each partition that this node owns at the moment.
    pub fn serving(&self) -> Vec<Arc<OwnerState>> {
        self.by_partition
            .read()
            .values()
            .filter_map(|owner| owner.serving_state().ok())
            .collect()
    }

    /// The number of due reminders that wait for a permit, by type. All owners of the node share
    /// the permits.
    pub fn waiting_reminders(&self) -> BTreeMap<String, u64> {
        let any_owner = self.by_partition.read().values().next().cloned();
        any_owner
            .map(|owner| owner.waiting_reminders())
            .unwrap_or_default()
    }

    /// Ends this node's epoch of the partition, sends the notice to the node `to`, and runs
    /// `transfer`, which makes that node the leader. Without an epoch, only `transfer` runs.
    ///
    /// Returns `None` if that node has not accepted the offer, or has not confirmed the notice.
    /// This node then keeps the partition.
    pub async fn hand_over<R>(
        &self,
        partition: PartitionId,
        to: NodeId,
        cause: DrainCause,
        links: &Arc<dyn NodeClient>,
        transfer: impl Future<Output = R>,
    ) -> Option<R> {
        let Some(owner) = self.get(partition) else {
            return Some(transfer.await);
        };

        let _no_jobs = owner.finish_jobs(cause).await;
        let offer = wire::HandoverOffer {
            partition: partition.0,
        };
        if let Err(error) = links.request(to, &offer, OFFER_TIMEOUT).await {
            tracing::debug!(
                %partition, %to, %error,
                "the next owner has not accepted the hand-over"
            );
            return None;
        }

        let ended = owner.end_epoch(cause).await;
        if let Some(notice) = &ended.notice {
            let message = convert_handover::encode_notice(partition, notice);
            if let Err(error) = links.request(to, &message, NOTICE_TIMEOUT).await {
                tracing::info!(
                    %partition, %to, %error,
                    "the next owner has not confirmed the hand-over: the partition stays"
                );
                return None;
            }
        }
        Some(transfer.await)
    }

    /// The turns that this node has dispatched, and that other owners have inherited.
    pub fn handed_turns(&self) -> &HandedTurns {
        &self.handed_turns
    }

    /// Drops all owners, so that the store can close.
    pub fn clear(&self) {
        self.by_partition.write().clear();
    }

    /// Follows the replicas that the node holds, until the node stops.
    pub(crate) async fn follow_held_partitions(
        self,
        mut held: watch::Receiver<HeldPartitions>,
        context: OwnerContext,
        tasks: Tasks,
    ) {
        loop {
            let replicas = held.borrow_and_update().clone();
            self.reconcile(replicas.values().cloned(), &context, &tasks);
            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                changed = held.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Creates owners for new replicas, and retires those whose replica is gone.
    pub(crate) fn reconcile(
        &self,
        held: impl IntoIterator<Item = PartitionReplica>,
        context: &OwnerContext,
        tasks: &Tasks,
    ) {
        let mut new_replicas: BTreeMap<_, _> = held
            .into_iter()
            .map(|partition| (partition.id(), partition))
            .collect();

        let mut map = self.by_partition.write();
        map.retain(|id, owner| {
            // The node may have dropped its replica and received a new one, which needs an owner of
            // its own.
            let stays = new_replicas
                .get(id)
                .is_some_and(|partition| partition.replica_id() == owner.replica_id());
            if stays {
                new_replicas.remove(id);
            } else {
                owner.retire();
            }
            stays
        });

        for (id, partition) in new_replicas {
            let owner = PartitionOwner::new(partition, context.clone(), self.services.clone());
            map.insert(id, owner.clone());
            tasks.spawn(TaskKind::Work, "owner", owner.run_until_retired());
            self.added.notify_waiters();
        }
    }
}

impl ApplyObserver for PartitionOwners {
    fn on_applied(&self, partition: PartitionId, effects: &[PartitionEffect]) {
        if effects.is_empty() {
            return;
        }
        if let Some(owner) = self.get(partition) {
            owner.on_applied(effects);
        }
    }
}
