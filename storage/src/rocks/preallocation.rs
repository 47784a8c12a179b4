//! Fills the write-ahead log with zeros, a little ahead of RocksDB's writes.
//!
//! The sync of a file that has grown must also store its new length. That is one more wait for the
//! disk, or a commit of the file system's journal. A write that replaces zeros needs neither.
//! `fallocate` is not enough, because the file system must still record the first write to each
//! block. PostgreSQL does the same (`wal_init_zero` in its manual).
//!
//! RocksDB writes at its own position in the file, and cuts the file there when it closes it. After
//! a crash, [`wal::repair_end`] cuts off the zeros. RocksDB's own `recycle_log_file_num` leaves old
//! records in place of zeros, and does not work with the strict recovery mode.
//!
//! Invariant: zeros are only appended, so they never replace a record.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use super::wal;

/// The number of zeros that are added at a time. The next commit syncs them.
pub const STEP_BYTES: usize = 256 << 10;
/// The largest batch after which zeros are added. None follow a larger batch: writing its bytes
/// twice would cost more than it saves.
const SMALL_BATCH_BYTES: usize = STEP_BYTES / 16;
/// The zeros of one write call. A larger write gets a larger page of the kernel's cache, which
/// makes each later sync of it slower.
const PAGE: [u8; 4_096] = [0; _];

/// The zeros at the end of the write-ahead log in one directory.
pub struct WalPreallocation {
    directory: PathBuf,
    /// An upper bound on the zeros that are left. If RocksDB begins a new file, that file gets no
    /// zeros until this count reaches 0.
    remaining_zeros: usize,
}

impl WalPreallocation {
    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            remaining_zeros: 0,
        }
    }

    /// Records that RocksDB has written a batch of `bytes`, and adds zeros if none are left.
    pub fn record_write(&mut self, bytes: usize) {
        self.remaining_zeros = self
            .remaining_zeros
            .saturating_sub(wal::HEADER_BYTES + bytes);
        if self.remaining_zeros == 0 && bytes <= SMALL_BATCH_BYTES {
            self.remaining_zeros = STEP_BYTES;
            // The log also works without zeros. If the disk is full or broken, a commit reports
            // that.
            if let Err(error) = self.append_zeros() {
                tracing::debug!(%error, "cannot preallocate the write-ahead log");
            }
        }
    }

    fn append_zeros(&self) -> io::Result<()> {
        let newest = wal::list_files(&self.directory)?
            .pop()
            .ok_or(io::ErrorKind::NotFound)?;
        let mut file = File::options().append(true).open(newest)?;
        (0..STEP_BYTES / PAGE.len()).try_for_each(|_| file.write_all(&PAGE))
    }
}
