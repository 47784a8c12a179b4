//! The reasons why a node cannot use a data directory.

use std::io;
use std::path::{Path, PathBuf};

/// The maximum number of nodes with the same name on one machine.
pub(super) const MAX_SAME_NAME: u32 = 64;

/// Why a node cannot use a data directory. Each text tells the user what to change.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process has its lock.
    #[error(
        "--data-dir {path}: in use by {by}; stop it or give another folder",
        path = .path.display()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process, as the lock file names it.
        by: String,
        /// Whether that process drains, and will soon release the directory.
        is_draining: bool,
    },
    /// The directory has the data of a cluster with a different name.
    #[error("--data-dir {path}: belongs to cluster {found:?}, not {wanted:?}; give --cluster \
             {found} or another folder", path = .path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The name in its file `cluster`.
        found: String,
        /// This node's `--cluster`.
        wanted: String,
    },
    /// The store has a format that this program no longer reads.
    #[error(
        "data folder {path}: a build before 0.4.0 has written it, and this version cannot read \
         it. The folder is unchanged. To keep the data, start that build and run its `callboard \
         backup FOLDER`. Then move the data folder away, start this version, and run `callboard \
         restore FOLDER`. See `callboard help upgrades`",
        path = .path.display()
    )]
    Outdated {
        /// The directory.
        path: PathBuf,
    },
    /// All numbered directories of a name are locked.
    #[error(
        "{MAX_SAME_NAME} nodes named {name:?} run on this machine already; give --node-name or \
         --data-dir"
    )]
    TooMany {
        /// The name without a number.
        name: String,
    },
    /// A file system operation failed.
    ///
    /// The message contains `why`, so that field must not be a `source`: it would be printed twice.
    #[error(
        "data folder {path}: cannot {tried}: {why}; give another with --data-dir",
        path = .path.display()
    )]
    Unusable {
        /// The directory.
        path: PathBuf,
        /// The step that failed, in words that follow "cannot".
        tried: String,
        /// The error of the system.
        why: io::Error,
    },
}

impl Error {
    pub(super) fn unusable(path: &Path, tried: impl Into<String>, why: io::Error) -> Self {
        Self::Unusable {
            path: path.to_owned(),
            tried: tried.into(),
            why,
        }
    }
}
