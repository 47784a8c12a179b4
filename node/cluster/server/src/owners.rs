//! What placement needs from the part that serves the partitions.
//!
//! This crate decides which node leads a partition. An owner on that node serves it, and must end
//! its epoch before the leadership moves. The actors block implements this trait, so this crate
//! does not depend on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use callboard_cluster_core::placement::DrainCause;
use callboard_network::node_client::NodeClient;
use callboard_raft::{ApplyObserver, ChangeError};
use callboard_types::{Epoch, NodeId, PartitionId};
use futures_util::future::BoxFuture;

/// The owners of the partitions that have a replica on this node.
#[async_trait]
pub trait LocalOwners: Send + Sync {
    /// Returns the observer for the effects that the partitions' logs apply.
    fn observer(&self) -> Arc<dyn ApplyObserver>;

    /// The epoch in which this node serves the partition, or `None` if it does not serve it.
    fn epoch(&self, partition: PartitionId) -> Option<Epoch>;

    /// The number of due reminders that the concurrency limit holds back, by actor type.
    fn waiting_reminders(&self) -> BTreeMap<String, u64>;

    /// Whether a turn runs in any partition.
    fn is_busy(&self) -> bool;

    /// How many turns that other owners have inherited still need this node for their responses.
    fn handed_turns(&self) -> usize;

    /// Notifies the owner of a corrupt replica whether an intact replica can take the partition
    /// over.
    fn set_intact_replica(&self, partition: PartitionId, has_intact_replica: bool);

    /// Fires no more reminders in the running epochs, because this node's clock is wrong.
    fn stop_firing(&self);

    /// Sets back the clocks of logs that are ahead of this node's clock.
    async fn lower_log_clocks(&self);

    /// Ends the epoch, hands its running turns to the node `to`, and runs `transfer`. No epoch
    /// begins here until that has ended. If this node does not own the partition, only `transfer`
    /// runs.
    ///
    /// # Errors
    ///
    /// The error of `transfer`. [`ChangeError::TimedOut`] without a transfer if that node does not
    /// confirm the hand-over.
    async fn hand_over(
        &self,
        partition: PartitionId,
        to: NodeId,
        cause: DrainCause,
        links: &Arc<dyn NodeClient>,
        transfer: BoxFuture<'_, Result<(), ChangeError>>,
    ) -> Result<(), ChangeError>;

    /// Drops all owners, so that the store can close.
    fn clear(&self);
}
