//! The lock that lets one node of a machine bootstrap the cluster while the others wait. Without
//! it, nodes that start together would each form a cluster of their own.
//!
//! A node polls this lock instead of waiting in the kernel. So the wait has a limit and needs no
//! thread.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use callboard_base::clock;

use super::Error;

const LOCK_FILE: &str = "forming";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum number of bytes read for the holder's process id.
const MAX_PID_BYTES: u64 = 32;

/// A guard that keeps other nodes of this machine from bootstrapping the cluster.
///
/// Take it before searching for other nodes, and keep it until the node's own entry names the
/// cluster that it has joined or bootstrapped.
#[derive(Debug)]
pub struct FormingGuard {
    /// Unlocked when dropped.
    _held: File,
}

pub(super) async fn acquire(directory: &Path, timeout: Duration) -> Result<FormingGuard, Error> {
    let path = directory.join(LOCK_FILE);
    let failed = |source| Error::Io {
        path: path.clone(),
        source,
    };
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(failed)?;

    let deadline = clock::runtime() + timeout;
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) if clock::runtime() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            Err(TryLockError::WouldBlock) => {
                let mut by = String::new();
                // The process id is only for the error text.
                let _ = file.take(MAX_PID_BYTES).read_to_string(&mut by);
                return Err(Error::StillForming {
                    by: by.trim().to_owned(),
                    waited: timeout,
                });
            }
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
    }

    file.set_len(0)
        .and_then(|()| file.seek(SeekFrom::Start(0)))
        .map_err(failed)?;
    writeln!(file, "{}", std::process::id()).map_err(failed)?;
    Ok(FormingGuard { _held: file })
}
