//! The cache in which the router looks up owners. It is filled from gossip, from new owners that
//! announce their epochs, and from refusals that name a better owner, so an entry is only a hint.

use std::collections::BTreeMap;

use callboard_types::{Epoch, NodeId, PartitionId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// The last known owner of each partition.
#[derive(Default)]
pub struct OwnerCache {
    owners: Mutex<BTreeMap<PartitionId, (Epoch, NodeId)>>,
    changed: Notify,
}

impl OwnerCache {
    /// Records an owner if its epoch is not lower than the known one. A hint without an epoch
    /// ([`Epoch::NONE`]) therefore never replaces an owner whose epoch is known.
    pub fn update(&self, partition: PartitionId, epoch: Epoch, owner: NodeId) {
        let mut owners = self.owners.lock();
        let entry = owners.entry(partition).or_insert((epoch, owner));
        let (known_epoch, _) = *entry;
        if epoch >= known_epoch && *entry != (epoch, owner) {
            *entry = (epoch, owner);
        }
        drop(owners);
        self.changed.notify_waiters();
    }

    /// Whether a later epoch than this one is known.
    pub(crate) fn has_later_epoch(&self, partition: PartitionId, epoch: Epoch) -> bool {
        self.owners
            .lock()
            .get(&partition)
            .is_some_and(|(known_epoch, _)| *known_epoch > epoch)
    }

    /// Removes an owner that has turned out to be wrong.
    pub(crate) fn invalidate(&self, partition: PartitionId, owner: NodeId) {
        let mut owners = self.owners.lock();
        if owners
            .get(&partition)
            .is_some_and(|(_, cached)| *cached == owner)
        {
            owners.remove(&partition);
        }
    }

    pub(crate) fn owner(&self, partition: PartitionId) -> Option<NodeId> {
        self.owners.lock().get(&partition).map(|(_, owner)| *owner)
    }

    /// Resolves at the next [`update`](Self::update).
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }
}
