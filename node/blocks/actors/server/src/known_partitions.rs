//! How many partitions this node knows of, and so to which one it sends a key.
//!
//! The number is only a lower bound. An owner refuses the keys that have left it by a split, and
//! the router tries again. By then this node has heard of the new partition: from the request by
//! which its first owner announces itself to all hosts, from gossip, or from the placement table.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use callboard_types::{HashRange, PartitionId, PartitionMap};

/// The map of the partitions. It only grows. Clones share it.
#[derive(Clone)]
pub struct KnownPartitions {
    at_start: PartitionMap,
    count: Arc<AtomicU32>,
}

impl KnownPartitions {
    /// Begins with the map of the placement table.
    pub fn new(map: PartitionMap) -> Self {
        Self {
            at_start: map,
            count: Arc::new(AtomicU32::new(map.count())),
        }
    }

    /// The map as far as it is known now.
    pub fn map(&self) -> PartitionMap {
        self.at_start.with_count(self.count.load(Ordering::Acquire))
    }

    /// Records that the partition exists. So do all with a lower number, because partitions split
    /// in their order.
    pub(crate) fn learn(&self, partition: PartitionId) {
        if partition.0 < self.at_start.max_count() {
            self.count.fetch_max(partition.0 + 1, Ordering::AcqRel);
        }
    }

    /// Whether the partition of `range` is known to have split since the range was determined.
    pub(crate) fn has_split(&self, range: HashRange) -> bool {
        self.map().range(range.partition).modulus > range.modulus
    }
}
