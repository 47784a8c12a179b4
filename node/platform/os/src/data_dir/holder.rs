//! The text in a data directory's lock file: which process holds the lock, and whether it is
//! draining (shutting down). The next process quotes it in its error, or waits for a draining
//! holder.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use crate::dir_lock::LOCK_FILE;
use crate::port_holder;

/// Last word in the lock file while its process drains.
pub(super) const DRAINING: &str = "draining";

/// The process that has locked a directory, according to the lock file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDirHolder {
    /// The process id, or `None` if the lock file does not have it.
    pub pid: Option<u32>,
    /// The content of the lock file, for messages.
    pub text: String,
}

/// The process that has locked the directory. `None` if it is not locked.
pub fn find_holder(path: &Path) -> Option<DataDirHolder> {
    let mut lock = File::open(path.join(LOCK_FILE)).ok()?;
    let Err(TryLockError::WouldBlock) = lock.try_lock_shared() else {
        return None;
    };
    let text = read_holder(&mut lock);
    Some(DataDirHolder {
        pid: parse_pid(&text),
        text,
    })
}

/// Whether the process that has locked the directory last still runs. Unlike [`find_holder`], this
/// never locks it, so that it cannot lock out a node that starts at this moment.
pub fn is_in_use(path: &Path) -> bool {
    let holder_pid = File::open(path.join(LOCK_FILE))
        .ok()
        .and_then(|mut lock| parse_pid(&read_holder(&mut lock)));
    holder_pid.is_some_and(|pid| port_holder::start_ticks(pid).is_some())
}

fn parse_pid(holder: &str) -> Option<u32> {
    holder
        .strip_prefix("process ")?
        .split(' ')
        .next()?
        .parse()
        .ok()
}

/// Records in the lock file that this process will soon release the directory, so that the next
/// process waits for it. Errors are ignored.
pub fn mark_draining(path: &Path) {
    let lock = OpenOptions::new().append(true).open(path.join(LOCK_FILE));
    let _ = lock.and_then(|mut lock| writeln!(lock, "{DRAINING}"));
}

/// Reads which process has written the lock file.
pub(super) fn read_holder(lock: &mut File) -> String {
    let mut holder = String::new();
    let read = lock
        .seek(SeekFrom::Start(0))
        .and_then(|_| lock.read_to_string(&mut holder));
    let holder = holder.trim();
    if read.is_ok() && !holder.is_empty() {
        holder.to_owned()
    } else {
        "another process".to_owned()
    }
}

/// Writes pid and command of this process into the lock file.
pub(super) fn write_holder(lock: &mut File) -> io::Result<()> {
    let pid = std::process::id();
    let holder = port_holder::PortHolder {
        pid,
        command: port_holder::command_line(pid),
    };
    lock.set_len(0)?;
    lock.seek(SeekFrom::Start(0))?;
    writeln!(lock, "{holder}")
}
