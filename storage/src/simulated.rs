//! The hook by which the simulation (`tests/sim`) puts its own disks below a node.
//!
//! A real node never installs an engine. [`open`](crate::open) then opens RocksDB, and the log
//! writer has a thread.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use crate::{Error, LogCommitter, LogDb, LogWriter, StorePair, WriterConfig};

static ENGINE: OnceLock<&'static dyn SimulatedEngine> = OnceLock::new();

/// The disk of the machine whose code runs at the moment.
pub trait SimulatedEngine: Sync {
    /// Opens or creates the stores of `dir`.
    ///
    /// # Errors
    ///
    /// As [`open`](crate::open).
    fn open(&self, dir: &Path) -> Result<StorePair, Error>;

    /// Takes the place of the log writer's thread: the simulation decides when a batch begins and
    /// when it is synced.
    fn drive(&self, committer: LogCommitter);

    /// Overrides how many applied entries a log keeps. With a small number, even a short run has
    /// purges and snapshots.
    fn kept_entries(&self) -> Option<u64>;
}

/// Uses `engine` for the rest of this process. Only the first call has an effect.
pub fn install(engine: &'static dyn SimulatedEngine) {
    ENGINE.get_or_init(|| engine);
}

/// Returns the installed engine, or `None` outside the simulation.
pub fn engine() -> Option<&'static dyn SimulatedEngine> {
    ENGINE.get().copied()
}

/// Starts the log writer with [`LogWriter::start`], or lets an installed engine drive it.
///
/// # Errors
///
/// As [`LogWriter::start`].
pub fn start_or_drive_writer(db: Arc<dyn LogDb>, config: WriterConfig) -> Result<LogWriter, Error> {
    let Some(engine) = engine() else {
        return LogWriter::start(db, config);
    };
    let (writer, committer) = LogWriter::without_thread(db, config);
    engine.drive(committer);
    Ok(writer)
}
