//! How a disk fails, and how RocksDB reacts to that.
//!
//! A failed read affects only its caller. After a failed flush or compaction, RocksDB refuses all
//! writes until it is opened again. See the page "Background Error Handling" of RocksDB's wiki.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Error, StateTable};

/// A lasting failure of a disk. For a failed sync of the log, see
/// [`CommitFault`](super::CommitFault).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskFault {
    /// Each read of both stores fails with an I/O error.
    ReadsFail,
    /// Each flush and each ingest of the state store fails with an I/O error.
    FlushesFail,
    /// The blocks with these keys have a wrong checksum. A scan returns the rows before them.
    CorruptRows(StateTable, Range<Bytes>),
    /// The entries and slots of all logs have a wrong checksum.
    CorruptLog,
}

/// Why the state store refuses writes.
#[derive(Debug, Clone, Copy)]
enum BackgroundError {
    Io,
    Corruption,
}

/// The fault of one disk, and what its process has seen of it.
#[derive(Clone, Default)]
pub(super) struct DiskHealth {
    /// Views share it, so a scan that has begun can meet a later fault.
    fault: Arc<Mutex<Option<DiskFault>>>,
    /// The mark set by [`StateDb::mark_corrupt`](crate::StateDb::mark_corrupt). It survives a
    /// crash.
    has_corruption_mark: bool,
    /// Whether this process has read corrupt data. Its views share the flag.
    has_read_corruption: Arc<AtomicBool>,
    background_error: Option<BackgroundError>,
}

impl DiskHealth {
    pub fn fault(&self) -> Option<DiskFault> {
        self.fault.lock().clone()
    }

    pub fn set_fault(&self, fault: Option<DiskFault>) {
        *self.fault.lock() = fault;
    }

    pub fn end_process(&mut self) {
        self.has_read_corruption = Arc::default();
        self.background_error = None;
    }

    pub fn mark_corrupt(&mut self, is_corrupt: bool) {
        self.has_corruption_mark = is_corrupt;
    }

    pub fn is_corrupt(&self) -> bool {
        self.has_corruption_mark || self.has_read_corruption.load(Ordering::Relaxed)
    }

    /// Returns the part of `keys` in which a read fails with [`Self::read_error`], whether it has
    /// rows or not.
    pub fn unreadable_range(&self, table: StateTable, keys: &Range<Bytes>) -> Option<Range<Bytes>> {
        let unreadable = match self.fault()? {
            DiskFault::ReadsFail => keys.clone(),
            DiskFault::CorruptRows(corrupt_table, corrupt) if corrupt_table == table => {
                corrupt.start.max(keys.start.clone())..corrupt.end.min(keys.end.clone())
            }
            DiskFault::CorruptRows(..) | DiskFault::CorruptLog | DiskFault::FlushesFail => {
                return None;
            }
        };
        Some(unreadable).filter(|keys| !keys.is_empty())
    }

    pub fn read_error(&self) -> Error {
        if self.fault() == Some(DiskFault::ReadsFail) {
            io_error("read a block")
        } else {
            self.record_corruption()
        }
    }

    pub fn check_log_readable(&self) -> Result<(), Error> {
        match self.fault() {
            Some(DiskFault::ReadsFail | DiskFault::CorruptLog) => Err(self.read_error()),
            Some(DiskFault::CorruptRows(..) | DiskFault::FlushesFail) | None => Ok(()),
        }
    }

    /// Simulates a read of all data.
    pub fn verify(&self) -> Result<(), Error> {
        match self.fault() {
            Some(DiskFault::ReadsFail | DiskFault::CorruptRows(..) | DiskFault::CorruptLog) => {
                Err(self.read_error())
            }
            Some(DiskFault::FlushesFail) | None => Ok(()),
        }
    }

    pub fn check_writable(&self) -> Result<(), Error> {
        match self.background_error {
            Some(BackgroundError::Io) => Err(io_error("write state")),
            Some(BackgroundError::Corruption) => Err(self.record_corruption()),
            None => Ok(()),
        }
    }

    /// Simulates a flush. After a failed one, all writes are refused.
    pub fn flush(&mut self) -> Result<(), Error> {
        if self.fault() == Some(DiskFault::FlushesFail) {
            self.background_error = Some(BackgroundError::Io);
        }
        self.check_writable()
    }

    /// Simulates a compaction, and returns whether it has succeeded. A store with the corruption
    /// mark does not compact.
    pub fn compact(&mut self) -> bool {
        if self.has_corruption_mark {
            return false;
        }

        self.background_error = match self.fault() {
            Some(DiskFault::ReadsFail | DiskFault::FlushesFail) => Some(BackgroundError::Io),
            Some(DiskFault::CorruptRows(..)) => Some(BackgroundError::Corruption),
            Some(DiskFault::CorruptLog) | None => return true,
        };
        false
    }

    fn record_corruption(&self) -> Error {
        self.has_read_corruption.store(true, Ordering::Relaxed);
        Error::corrupt("block", "injected checksum mismatch")
    }
}

fn io_error(action: &'static str) -> Error {
    Error::io(action, "injected I/O error")
}
