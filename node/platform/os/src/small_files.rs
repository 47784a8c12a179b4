//! Small files of the data directory. Each is written atomically, and some are for the node's user
//! only. Lines have a checksum, because one changed bit would give the node a different id.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::checksum;

/// Replaces a file with this line and its checksum.
///
/// # Errors
///
/// The file cannot be written or synced.
pub fn write_line(path: &Path, line: &str) -> std::io::Result<()> {
    write_atomic(path, format!("{}\n", checksum::seal(line)).as_bytes())
}

/// Reads the line that [`write_line`] has written, or returns `None` if there is no such file.
///
/// # Errors
///
/// The file cannot be read, or has changed since.
pub fn read_line(path: &Path) -> std::io::Result<Option<String>> {
    match std::fs::read(path) {
        // Invalid UTF-8 counts as corruption, too.
        Ok(bytes) => checksum::unseal(String::from_utf8_lossy(&bytes).trim())
            .map(|line| Some(line.to_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces a file of the data directory. The content is on disk when this returns.
///
/// # Errors
///
/// The file cannot be written or synced.
pub fn write_atomic(path: &Path, content: &[u8]) -> std::io::Result<()> {
    write_with_mode(0o666, path, content)
}

/// Atomically replaces a file that only the node's user may read.
///
/// # Errors
///
/// The file cannot be written or synced.
pub fn write_secret(path: &Path, content: &[u8]) -> std::io::Result<()> {
    write_with_mode(0o600, path, content)
}

/// Atomically replaces a file, which gets `mode` without the bits of the user's umask.
fn write_with_mode(mode: u32, path: &Path, content: &[u8]) -> std::io::Result<()> {
    let temp_path = path.with_extension("next");
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&temp_path)?;
    file.write_all(content)?;
    file.sync_all()?;

    std::fs::rename(&temp_path, path)?;
    if let Some(directory) = path.parent() {
        // Make the rename durable.
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}
