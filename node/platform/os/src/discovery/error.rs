//! Why the registry of local nodes cannot be used.

use std::path::PathBuf;
use std::time::Duration;

/// Why this node cannot use the directory of its user's nodes.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This cluster name is not allowed as the name of a directory.
    #[error(
        "cluster name {0:?} cannot be a folder name: use at most 64 letters, digits, '-', '_' \
         and '.', and do not begin with '.'"
    )]
    Name(String),
    /// Another user owns the directory, and could forge the entries in it.
    #[error(
        "{path} belongs to user {owner}; remove it or set XDG_RUNTIME_DIR",
        path = .path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The user id of its owner.
        owner: u32,
    },
    /// The path is a file or a symbolic link instead of a directory.
    #[error("{path} is not a folder; remove it or set XDG_RUNTIME_DIR", path = .path.display())]
    NotADirectory {
        /// Where the directory should be.
        path: PathBuf,
    },
    /// The operating system has refused an operation.
    #[error("{path}: {source}", path = .path.display())]
    Io {
        /// The directory or the file.
        path: PathBuf,
        /// The error of the system.
        source: std::io::Error,
    },
    /// Another process has held the lock for bootstrapping the cluster for too long.
    #[error(
        "process {by} has been forming the cluster for longer than {waited:?}; stop it or give \
         --standalone"
    )]
    StillForming {
        /// The process, as the lock file names it.
        by: String,
        /// How long this node has waited.
        waited: Duration,
    },
}
