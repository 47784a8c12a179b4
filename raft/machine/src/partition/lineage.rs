//! Partition splits, and the lineage that they leave in each half.
//!
//! One entry of the parent's log splits it. Each replica then has a replica of the child beside it,
//! whose log continues at the index of that entry. Both halves continue the epochs, the clock and
//! the revisions of the parent. So fencing tokens, ETags and the versions of reminders keep rising
//! for each actor.
//!
//! Source: Taft et al., "CockroachDB: The Resilient Geo-Distributed SQL Database", 2020, splits a
//! range by one entry, too.

use callboard_types::{AncestorEpoch, Epoch, HashRange, PartitionId};

/// Ends the current epoch and keeps only half of the partition's keys. The leader proposes it
/// between two of its epochs. A repeat changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitCommand {
    /// The modulus of both halves: a partition has the keys whose hashes leave one remainder by it.
    /// Each split doubles it.
    pub modulus: u32,
    /// Whether the other half becomes the child. False only after a recovery, if the child exists
    /// already.
    pub forks: bool,
    /// The recovery generation of the proposer.
    pub recovery_generation: u64,
}

/// A partition's history of splits. The default means that there has been none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionLineage {
    /// The current [`HashRange::modulus`], or `None` if the partition still has its initial range.
    pub modulus: Option<u32>,
    /// The last epoch before its latest split. Commands of that epoch may be for actors of the
    /// other half, so they are refused.
    pub ended_epoch: Epoch,
    /// The entry of its parent's log after which its own log begins. `None` if it has no parent.
    pub forked_at: Option<u64>,
    /// The partitions that had its actors before, the parent last.
    pub ancestors: Vec<AncestorEpoch>,
}

impl PartitionLineage {
    /// Returns the hash range of `partition`, which has this lineage. Returns `None` if it has
    /// never split: it then stores no rows outside its range, and none need filtering out.
    pub fn range(&self, partition: PartitionId) -> Option<HashRange> {
        self.modulus.map(|modulus| HashRange { partition, modulus })
    }

    /// Returns the lineage after a split that ends `epoch`, or `None` if that split has already
    /// happened.
    pub(super) fn split(&self, command: &SplitCommand, epoch: Epoch) -> Option<Self> {
        let modulus = Some(command.modulus);
        (self.modulus < modulus).then(|| Self {
            modulus,
            ended_epoch: epoch,
            ..self.clone()
        })
    }

    /// Returns the id and the lineage of the child that the entry at `index` creates. `self` is the
    /// lineage of `parent` after that entry.
    pub fn child(
        &self,
        parent: PartitionId,
        command: &SplitCommand,
        index: u64,
    ) -> (PartitionId, Self) {
        let parent_range = HashRange {
            partition: parent,
            modulus: command.modulus / 2,
        };
        let [_, child] = parent_range.halves();

        let recovery_generation = command.recovery_generation;
        let mut lineage = Self {
            forked_at: Some(index),
            ..self.clone()
        };
        lineage.ancestors.push(AncestorEpoch {
            partition: parent,
            recovery_generation,
            epoch: self.ended_epoch,
        });
        (child.partition, lineage)
    }
}
