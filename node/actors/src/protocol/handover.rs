//! What an owner that ends in order tells the next one, so that activations can continue there.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

use callboard_engine::actor::actor_config::ActorTypeConfig;
use callboard_engine::actor::fence::ExpiredHosts;
use callboard_engine::actor::lease_wait::OwnershipChange;
use callboard_types::{AncestorEpoch, Epoch, PartitionId};

/// Namespace and actor type.
pub type TypeKey = (Arc<str>, Arc<str>);

/// What a former owner tells the next one about the end of its epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandoverNotice {
    /// The epoch that ends. Only the owner of the very next epoch uses the notice.
    pub epoch: Epoch,
    /// Whether activations may continue.
    pub drain: DrainOutcome,
    /// Hosts that hold no lease of this epoch, so that the next owner need not wait for them.
    pub expired: ExpiredHosts,
}

/// What a new owner tells every host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochSeal {
    /// The partition that it has claimed.
    pub partition: PartitionId,
    /// Its recovery generation.
    pub recovery_generation: u64,
    /// Hosts refuse the tokens of earlier epochs from here on.
    pub epoch: Epoch,
    /// Whether activations may continue.
    pub change: OwnershipChange,
    /// The partitions that had its actors before a split. Hosts refuse their tokens from before that, too.
    pub ancestors: Vec<AncestorEpoch>,
}

/// What a process that held the shared store leaves for the process that opens the same directory next.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoreHandover {
    /// One notice for each partition that the process owned.
    pub partitions: BTreeMap<PartitionId, HandoverNotice>,
    /// The last known configuration of each actor type. The next owner needs it until it has heard from the apps.
    pub types: HashMap<TypeKey, ActorTypeConfig>,
}

/// How a drain before a hand-over ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainOutcome {
    /// All turns have ended, so activations may continue at the next owner.
    Drained,
    /// Some turns did not end within their drain time, so no activation continues.
    Overdue,
}
