//! Adapters between parts that must not depend on each other. One part defines a trait, and a type
//! here implements it by delegating to the other part.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use callboard_actors::{Actors, PartitionOwners};
use callboard_cluster::owners::LocalOwners;
use callboard_cluster_core::placement::DrainCause;
use callboard_network::node_client::NodeClient;
use callboard_pubsub_server::GroupOwners;
use callboard_raft::{ApplyObserver, ChangeError};
use callboard_registry_core::names::{ClaimPreview, NameClaim, OwnedKind, OwnedPeriod};
use callboard_registry_server::NameKeeper;
use callboard_registry_server::restore_watch::HoldSetter;
use callboard_types::{Epoch, GroupId, NodeId, PartitionId};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::watch;

/// Adapts the actor runtime for placement.
pub struct ActorOwners(pub PartitionOwners);

#[async_trait]
impl LocalOwners for ActorOwners {
    fn observer(&self) -> Arc<dyn ApplyObserver> {
        Arc::new(self.0.clone())
    }

    fn epoch(&self, partition: PartitionId) -> Option<Epoch> {
        self.0
            .get(partition)?
            .serving_state()
            .ok()
            .map(|state| state.epoch())
    }

    fn waiting_reminders(&self) -> BTreeMap<String, u64> {
        self.0.waiting_reminders()
    }

    fn is_busy(&self) -> bool {
        self.0.serving().iter().any(|state| state.is_busy())
    }

    fn handed_turns(&self) -> usize {
        self.0.handed_turns().awaited_count()
    }

    fn set_intact_replica(&self, partition: PartitionId, has_intact_replica: bool) {
        if let Some(owner) = self.0.get(partition) {
            owner.set_has_intact_replica(has_intact_replica);
        }
    }

    fn stop_firing(&self) {
        for state in self.0.serving().iter() {
            state.stop_firing();
        }
    }

    async fn lower_log_clocks(&self) {
        let owners = self.0.all();
        join_all(owners.iter().map(|owner| owner.lower_log_clock())).await;
    }

    async fn hand_over(
        &self,
        partition: PartitionId,
        to: NodeId,
        cause: DrainCause,
        links: &Arc<dyn NodeClient>,
        transfer: BoxFuture<'_, Result<(), ChangeError>>,
    ) -> Result<(), ChangeError> {
        let transferred = self
            .0
            .hand_over(partition, to, cause, links, transfer)
            .await;
        transferred.unwrap_or(Err(ChangeError::TimedOut(GroupId::Partition(partition))))
    }

    fn clear(&self) {
        self.0.clear();
    }
}

/// Adapts the registry's name owners for pub/sub.
pub struct RegistryGroupOwners(pub Arc<NameKeeper>);

impl GroupOwners for RegistryGroupOwners {
    fn is_enabled(&self) -> bool {
        self.0.is_enabled()
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.changes()
    }

    fn owned(&self) -> BTreeMap<String, OwnedPeriod> {
        self.0.ownership_periods(OwnedKind::ConsumerGroup)
    }

    fn claim<'a>(&'a self, claims: &'a BTreeSet<NameClaim>) -> BoxFuture<'a, Option<ClaimPreview>> {
        Box::pin(self.0.claim(OwnedKind::ConsumerGroup, claims))
    }
}

/// Lets the registry's restore watch set the hold, which keeps partitions from serving during a
/// restore. The result is dropped, because the watch reads it from the partitions.
pub fn hold_setter(actors: Actors) -> HoldSetter {
    Box::new(move |hold| {
        let actors = actors.clone();
        async move { drop(actors.set_restore_hold(hold).await) }.boxed()
    })
}
