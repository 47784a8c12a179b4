//! Errors of the storage. Almost all are fatal: if a store cannot write or cannot read its own
//! data, no caller can continue. Only a directory that another process uses is a problem that the
//! operator can solve.

use std::collections::BTreeSet;

use callboard_types::ErrorClass;
use parking_lot::Mutex;

/// The maximum number of corrupt locations that the process logs.
const MAX_LOGGED_CORRUPTIONS: usize = 100;

static LOGGED_CORRUPTIONS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Records a corruption, and returns whether it is new and should be logged. Callers may read a
/// corrupt location again and again.
fn record_corruption(text: &str) -> bool {
    let mut logged = LOGGED_CORRUPTIONS.lock();
    logged.len() < MAX_LOGGED_CORRUPTIONS && logged.insert(text.to_owned())
}

/// Whether RocksDB has found a corrupt file. Its error names the file and the position in it.
fn is_rocksdb_corruption(source: &(dyn std::error::Error + Send + Sync + 'static)) -> bool {
    source
        .downcast_ref::<rocksdb::Error>()
        .is_some_and(|error| error.kind() == rocksdb::ErrorKind::Corruption)
}

/// The number of corrupt locations that this process has found.
pub fn corruption_count() -> usize {
    LOGGED_CORRUPTIONS.lock().len()
}

/// Forgets all corrupt locations. Called after all data on disk was read again without an error.
pub fn clear_corruptions() {
    LOGGED_CORRUPTIONS.lock().clear();
}

/// Why an operation of a store has failed. Only `Locked` is not fatal.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk or RocksDB failed.
    #[error("{action}: {source}")]
    Io {
        /// What was being done, verb first, such as "sync the log".
        action: &'static str,
        /// The error of RocksDB or of the operating system.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A record cannot be read: its bytes are not valid.
    #[error("unreadable {what}: {why}")]
    Corrupt {
        /// The kind of record or file.
        what: &'static str,
        /// What is wrong with it.
        why: String,
    },
    /// A different version of the program has written a record or a file. The data is intact, and
    /// must not be replaced.
    #[error("unreadable {what}: {why}")]
    Newer {
        /// The kind of record or file.
        what: &'static str,
        /// What this program does not know.
        why: String,
    },
    /// Another process uses the directory.
    #[error("{path} is in use by another process{holder}")]
    Locked {
        /// The directory.
        path: String,
        /// The process that holds the lock, such as ` (pid 42)`; empty if the lock file names no
        /// process.
        holder: String,
    },
    /// The log writer has ended and accepts no writes.
    #[error("the log writer has stopped")]
    Stopped,
}

impl Error {
    /// Creates an I/O error. A corrupt file is logged here, because callers may report only that
    /// something has failed.
    pub(crate) fn io(
        action: &'static str,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        let source = source.into();
        let text = source.to_string();
        if is_rocksdb_corruption(&*source) && record_corruption(&text) {
            tracing::error!("{action}: the data of this node is damaged: {text}");
        }
        Error::Io { action, source }
    }

    pub(crate) fn corrupt(what: &'static str, why: impl Into<String>) -> Self {
        Error::Corrupt {
            what,
            why: why.into(),
        }
    }

    pub(crate) fn newer(what: &'static str, why: impl Into<String>) -> Self {
        Error::Newer {
            what,
            why: why.into(),
        }
    }

    /// Whether data on disk has changed since it was written.
    pub fn is_corruption(&self) -> bool {
        match self {
            Error::Io { source, .. } => is_rocksdb_corruption(&**source),
            Error::Corrupt { .. } => true,
            Error::Newer { .. } | Error::Locked { .. } | Error::Stopped => false,
        }
    }

    /// Returns the error's class: `Rejected` for a directory that is in use, otherwise `Fatal`.
    pub fn class(&self) -> ErrorClass {
        match self {
            Error::Io { .. } | Error::Corrupt { .. } | Error::Newer { .. } | Error::Stopped => {
                ErrorClass::Fatal
            }
            Error::Locked { .. } => ErrorClass::Rejected,
        }
    }
}
