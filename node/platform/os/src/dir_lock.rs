//! The lock file, which shows that a process uses a directory.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;

/// The name of the file that a node locks while it uses the directory.
pub const LOCK_FILE: &str = "lock";

/// Locks a data directory. `None` if a process uses it.
///
/// # Errors
///
/// If the lock file cannot be opened.
pub fn lock_if_free(path: &Path) -> io::Result<Option<File>> {
    let lock = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path.join(LOCK_FILE))?;

    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
