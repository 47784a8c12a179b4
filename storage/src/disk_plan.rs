//! How a node divides its disk. All sizes follow from the size of the disk.
//!
//! RocksDB needs space to free space: a compaction writes its new files before it removes the old
//! ones. With RocksDB's default sizes, one compaction can be larger than a small disk. So the write
//! buffers and levels shrink with the disk, and the *reserve*, the space that must stay free, is
//! calculated from the same numbers. The *ballast* is a file that only occupies space, so that the
//! node can free it when the disk is full.
//!
//! | disk | write buffer | compaction | reserve | ballast | kept log |
//! |---|---|---|---|---|---|
//! | up to 512 MiB | 2 MiB | 24 MiB | 64 MiB | 32 MiB | 1/16 of the disk |
//! | 1 GiB | 4 MiB | 48 MiB | 128 MiB | 64 MiB | 64 MiB |
//! | from 8 GiB | 32 MiB | 384 MiB | 1 GiB | 512 MiB | 1/16 of the disk |
//!
//! See the page "Leveled Compaction" of RocksDB's wiki.

const MIN_WRITE_BUFFER: u64 = 2 << 20;
const MAX_WRITE_BUFFER: u64 = 32 << 20;
/// The number of files at which RocksDB compacts level 0.
const LEVEL_0_FILES: u64 = 4;
/// The maximum number of full write buffers of one store.
const BUFFERS_PER_STORE: u64 = 4;
/// The log store and the state store.
const STORES: u64 = 2;

/// The sizes for one disk, all in bytes. The default is for a disk of unknown size, which counts as
/// large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskPlan {
    size: u64,
}

impl Default for DiskPlan {
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl DiskPlan {
    /// Creates the plan for a file system of `size` bytes.
    pub const fn new(size: u64) -> Self {
        Self { size }
    }

    /// The bytes that stay free for a flush and a compaction of both stores at once.
    pub fn reserve(self) -> u64 {
        STORES * (self.flush_bytes() + self.compaction_bytes())
    }

    /// The free bytes below which a disk accepts no more data: enough to finish a compaction in
    /// each of the two stores. Both may be running when the writes stop.
    pub fn full_below(self) -> u64 {
        STORES * self.compaction_bytes()
    }

    /// The bytes that a store needs beyond the reserve, given the size of its next compaction.
    pub fn compaction_debt(self, next_compaction: u64) -> u64 {
        next_compaction.saturating_sub(self.compaction_bytes())
    }

    /// The largest ballast: a flush and a compaction of one store.
    pub fn ballast(self) -> u64 {
        self.flush_bytes() + self.compaction_bytes()
    }

    /// The bytes that the logs of all groups keep together, for replicas that are behind.
    pub fn retained_log_bytes(self) -> u64 {
        self.size / 16
    }

    /// The bytes that a flush of one store writes.
    pub fn flush_bytes(self) -> u64 {
        BUFFERS_PER_STORE * self.write_buffer()
    }

    /// How many compactions the state store may run at once. The reserve has space for one; the
    /// others may take 1/32 of the disk.
    pub(crate) fn max_compactions(self) -> u64 {
        1 + self.size / 32 / self.compaction_bytes()
    }

    pub(crate) fn write_buffer(self) -> u64 {
        (self.size / 256).clamp(MIN_WRITE_BUFFER, MAX_WRITE_BUFFER)
    }

    /// The size of a table below level 0, and of the write-ahead log.
    pub(crate) fn file_bytes(self) -> u64 {
        2 * self.write_buffer()
    }

    /// The size of the level that level 0 is merged into.
    pub(crate) fn base_level_bytes(self) -> u64 {
        8 * self.write_buffer()
    }

    /// The bytes that one compaction writes. While writes come faster than RocksDB compacts, it is
    /// more: see [`Self::compaction_debt`].
    pub(crate) fn compaction_bytes(self) -> u64 {
        LEVEL_0_FILES * self.write_buffer() + self.base_level_bytes()
    }
}

/// The disk space in which a compaction must fit.
#[derive(Debug, Clone, Copy)]
pub struct CompactionSpace {
    /// The plan with which the stores were opened.
    pub plan: DiskPlan,
    /// The free bytes.
    pub free: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_an_eighth_of_the_disk_between_a_floor_and_a_ceiling() {
        for (size, reserve, ballast) in [
            (0, 64, 32),
            (512, 64, 32),
            (1_024, 128, 64),
            (10_240, 1_024, 512),
        ] {
            let plan = DiskPlan::new(size << 20);
            assert_eq!(
                (plan.reserve() >> 20, plan.ballast() >> 20),
                (reserve, ballast),
                "{size} MiB"
            );
        }
        assert_eq!(DiskPlan::default().reserve(), 1 << 30);
    }

    #[test]
    fn only_a_large_disk_has_room_for_several_compactions() {
        let most = [0, 1, 8, 12, 100].map(|gib| DiskPlan::new(gib << 30).max_compactions());
        assert_eq!(most, [1, 1, 1, 2, 9]);
    }
}
