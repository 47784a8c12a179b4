//! The stores on disk: two RocksDB instances in one data directory.
//!
//! `log/` and `state/` are the instances. `FORMAT` has the number of the disk format as text. It is
//! read first, so that a directory of a newer program is rejected with a clear message and not with
//! an error of RocksDB about an unknown column family. `LOCK` is locked as long as any handle
//! exists, and has the pid of the process. `MARKS` says how far each log has come.
//!
//! Both instances have the same random **pairing id**, written when the directory is created. If
//! the ids differ, one instance was replaced or lost. Then the state may lack writes that were
//! applied according to the log, and [`StorePair::paired`] is false.
//!
//! Invariants: RocksDB is only called while the directory is locked, and nothing is created in a
//! directory with an unknown format. This module does not repair data. A replica that cannot be
//! trusted is rebuilt from its group.
//!
//! `log` and `state` are the two stores, `view` reads the state, and `options` tunes RocksDB.
//! `directory` and `mark_file` manage the files beside them. `wal` and `verify` detect corruption.
//! `preallocation` writes zeros ahead of the write-ahead log, and `reclaim` frees the space of
//! deleted rows.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use bytes::Bytes;

use crate::{DiskPlan, Error, StateBatch, StateDb, StateTable, StateView, StorePair, keyspace};

mod directory;
mod log;
mod mark_file;
mod options;
mod preallocation;
mod reclaim;
mod state;
mod verify;
mod view;
mod wal;

use directory::LockedDirectory;
pub use directory::{clear, is_initialized, is_outdated};
use log::RocksLog;
pub use mark_file::MARK_FILE;
use options::StoreMemory;
use state::RocksState;

/// Options for opening the stores.
#[derive(Clone)]
pub struct OpenOptions {
    /// The node's wall clock in microseconds since 1970. The node updates it, and it is `i64::MIN`
    /// before the first update. It only influences which expired rows a compaction removes. Reads
    /// never depend on it.
    pub wall_clock: Arc<AtomicI64>,
    /// About how much memory both instances take together.
    pub memory_bytes: usize,
    /// Threads for the flushes and compactions of the state store. It uses two at least, and fewer
    /// than this on a small disk.
    pub background_jobs: u8,
    /// Limits the size of flushes and compactions.
    pub disk: DiskPlan,
    /// Whether the stores open with compactions paused, as after [`StateDb::pause_compactions`].
    pub pauses_compactions: bool,
    /// About how many files both instances keep open together. `None`: all, so that no read has to
    /// open one.
    pub open_files: Option<usize>,
    /// Whether commits are synced.
    ///
    /// **Unsafe**: if false, a commit returns before it is on disk, and a power failure loses
    /// acknowledged writes. Exists only so that a test can show that the sync is necessary.
    #[doc(hidden)]
    pub sync: bool,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self {
            wall_clock: Arc::new(AtomicI64::new(i64::MIN)),
            memory_bytes: 64 << 20,
            background_jobs: 2,
            disk: DiskPlan::default(),
            pauses_compactions: false,
            open_files: None,
            sync: true,
        }
    }
}

impl fmt::Debug for OpenOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            wall_clock,
            memory_bytes,
            background_jobs,
            disk,
            pauses_compactions,
            open_files,
            sync,
        } = self;
        f.debug_struct("OpenOptions")
            .field("wall_clock", wall_clock)
            .field("memory_bytes", memory_bytes)
            .field("background_jobs", background_jobs)
            .field("disk", disk)
            .field("pauses_compactions", pauses_compactions)
            .field("open_files", open_files)
            .field("sync", sync)
            .finish()
    }
}

/// Opens the stores in `dir`, or creates them. Blocks: recovery reads the whole write-ahead log.
///
/// # Errors
///
/// [`Error::Locked`]: another process uses the directory. [`Error::Corrupt`]: a file is corrupt.
/// [`Error::Newer`]: a newer program has written it. [`Error::Io`]: any other failure of the disk.
/// Stores that do not belong together are not errors: see [`StorePair::paired`].
pub fn open(dir: &Path, options: &OpenOptions) -> Result<StorePair, Error> {
    let directory = Arc::new(LockedDirectory::lock(dir)?);
    if let Some(engine) = crate::simulated::engine() {
        return engine.open(dir);
    }

    if !options.sync {
        tracing::warn!(
            dir = %dir.display(),
            "the log is not synced: a power cut loses acknowledged writes"
        );
    }

    for store_dir in [directory.log_dir(), directory.state_dir()] {
        wal::check_manifest(&store_dir)?;
    }

    let marks = if options.sync {
        mark_file::open(dir)?
    } else {
        mark_file::without_marks(dir)?
    };
    let memory = StoreMemory::new(options.memory_bytes, options.disk);
    let log = RocksLog::open(directory.clone(), &memory, options)?;
    let state = RocksState::open(directory.clone(), &memory, options)?;
    directory.sync()?;

    let paired = check_pairing(&log, &state)?;
    if !paired {
        tracing::error!(
            dir = %dir.display(),
            "log store and state store do not belong together: one of them was replaced"
        );
    }

    Ok(StorePair {
        log: Arc::new(log),
        marks,
        state: Arc::new(state),
        paired,
    })
}

/// Returns whether the stores belong together. If they have no common id and both are empty,
/// because they are new or their creation was interrupted, writes a new id to both.
fn check_pairing(log: &RocksLog, state: &RocksState) -> Result<bool, Error> {
    let log_id = log.pairing_id()?;
    let state_id = state.get(StateTable::System, &keyspace::state_pairing())?;
    if log_id.is_some() && log_id == state_id {
        return Ok(true);
    }
    if !log.is_empty()? || !state.is_empty()? {
        return Ok(false);
    }

    let id = Bytes::copy_from_slice(&rand::random::<[u8; 16]>());
    let mut batch = StateBatch::default();
    batch.put(StateTable::System, keyspace::state_pairing(), id.clone());
    state.write(batch)?;
    state.flush()?;
    log.set_pairing_id(&id)?;
    Ok(true)
}

#[cfg(test)]
mod tests;
