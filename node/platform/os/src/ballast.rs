//! The ballast: a file without content that reserves disk space, and releases it when the disk is
//! full.
//!
//! The node stops accepting writes when only a *reserve* of free space is left, but another program
//! can still fill the disk. A node must write even to start and to delete data. It then shrinks the
//! ballast automatically, and grows it again when there is free space.
//!
//! The ballast grows with the store, because a small store needs little space for a start or a
//! compaction.
//!
//! Source: "Automatic ballast files" in CockroachDB's manual. There, an operator removes the file.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use callboard_storage::DiskPlan;
use rustix::fs::FallocateFlags;

use super::disk_space::free_and_total_bytes;

const BALLAST_FILE: &str = "emergency-ballast";
/// The minimum size of the ballast, which is enough for the small files written at startup.
const MIN_BYTES: u64 = 2 << 20;
/// The loss of free space between two checks which shows that another program is filling the disk.
/// That program would take the ballast's space too, so it is not released then.
const FILLING_THRESHOLD: u64 = 1 << 20;

/// The measurements from which a running node sizes its ballast, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct BallastFacts {
    /// The sizes of the reserve and of the largest ballast for this disk.
    pub plan: DiskPlan,
    /// The current size of the ballast.
    pub held: u64,
    /// The size of the store's files.
    pub store: u64,
    /// The space that the next compactions need beyond the reserve.
    pub compaction_debt: u64,
    /// The free space on the disk.
    pub free: u64,
    /// The free space at the previous check.
    pub free_before: u64,
}

impl BallastFacts {
    /// The size that the ballast should have. On a full disk it keeps a quarter, for the next
    /// start.
    pub fn target_size(self) -> u64 {
        let Self {
            plan,
            held,
            store,
            compaction_debt,
            free,
            free_before,
        } = self;

        let is_still_filling = free_before.saturating_sub(free) >= FILLING_THRESHOLD;
        if free < held && !is_still_filling {
            return held / 4;
        }

        let needed = (2 * store.min(plan.ballast()))
            .next_power_of_two()
            .clamp(MIN_BYTES, plan.ballast());
        // Take all space above the reserve, so that the ballast is complete again before writes
        // resume.
        let spare = free.saturating_sub(plan.reserve() + compaction_debt) / MIN_BYTES * MIN_BYTES;
        needed.clamp(held, held + spare)
    }
}

/// Returns the bytes allocated to the ballast in this data directory. In a copied directory the
/// file may be sparse.
pub fn allocated_bytes(dir: &Path) -> u64 {
    std::fs::metadata(dir.join(BALLAST_FILE))
        .map_or(0, |file| file.len().min(file.blocks().saturating_mul(512)))
}

/// Resizes the ballast in this data directory. May block.
///
/// # Errors
///
/// The disk is full, or its file system cannot allocate space without a write.
pub fn resize(dir: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(dir.join(BALLAST_FILE))?;

    if bytes <= allocated_bytes(dir) {
        tracing::warn!(
            dir = %dir.display(),
            kept_bytes = bytes,
            "the disk is full: the node uses the room of its ballast"
        );
        return file.set_len(bytes);
    }

    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    // Verify the result, because ZFS reports success without allocating anything.
    if allocated_bytes(dir) < bytes {
        Err(io::ErrorKind::Unsupported.into())
    } else {
        Ok(())
    }
}

/// Gives up the whole ballast if the disk is full. Call it with the directory's lock, before the
/// first write.
pub(super) fn release_if_full(dir: &Path) {
    let held = allocated_bytes(dir);
    // A running node may have shrunk the ballast to a quarter, so compare with its size before
    // that.
    let is_full = |(free, size)| free < held.saturating_mul(4).min(DiskPlan::new(size).ballast());
    if free_and_total_bytes(dir).is_some_and(is_full)
        && let Err(error) = resize(dir, 0)
    {
        tracing::warn!(%error, "cannot shrink the ballast");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ballast_grows_with_the_store_and_shrinks_when_the_disk_has_filled() {
        // In MiB: the ballast, the store, what was free, what is free; and the next ballast.
        for (facts, wanted) in [
            ([0, 0, 900, 900], 2),
            ([2, 9, 900, 900], 32),
            ([32, 500, 400, 400], 64),
            ([64, 1, 900, 900], 64),
            ([64, 500, 70, 70], 64),
            ([64, 500, 70, 20], 64),
            ([64, 500, 0, 0], 16),
            ([16, 500, 48, 48], 16),
            ([16, 500, 139, 139], 26),
            ([16, 500, 176, 176], 64),
        ] {
            let [held, store, free_before, free] = facts.map(|mib: u64| mib << 20);
            let found = BallastFacts {
                plan: DiskPlan::new(1 << 30),
                held,
                store,
                compaction_debt: 0,
                free,
                free_before,
            }
            .target_size();
            assert_eq!(found >> 20, wanted, "{facts:?}");
        }
    }
}
