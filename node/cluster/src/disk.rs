//! Small files of the data directory. Each is written whole or not at all, and some are for the node's user only. Lines
//! have a checksum, because one changed bit would give the node another id.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;
use callboard_os::checked;
use callboard_types::NodeId;

/// The folder of the store in a data directory.
pub const STORE: &str = "store";

/// Reads the id of the node with this data directory, or makes one. A node without its store is another node: it does not
/// know what it has voted for and acknowledged, so the others must not take it for the one that did.
pub fn node_id(dir: &Path) -> anyhow::Result<NodeId> {
    let path = &dir.join("node");
    let known = if callboard_storage::is_made(&dir.join(STORE)) { read_line(path) } else { Ok(None) };
    let Some(text) = known.with_context(|| format!("read {}", path.display()))? else {
        let id = NodeId(rand::random());
        write_line(path, &id.to_string()).with_context(|| format!("write {}", path.display()))?;
        return Ok(id);
    };
    let id = u64::from_str_radix(&text, 16).map_err(|_| checked::DamagedFile("it does not hold a node id"));
    Ok(NodeId(id.with_context(|| format!("read {}", path.display()))?))
}

pub fn write_line(path: &Path, line: &str) -> std::io::Result<()> {
    write_whole(path, format!("{}\n", checked::seal(line)).as_bytes())
}

/// What [`write_line`] has written. `None`: there is no such file.
///
/// # Errors
///
/// The file cannot be read, or has changed since.
pub fn read_line(path: &Path) -> std::io::Result<Option<String>> {
    match std::fs::read(path) {
        // Bytes that are no text are damage, too.
        Ok(bytes) => checked::open(String::from_utf8_lossy(&bytes).trim()).map(|line| Some(line.to_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces a file of the data directory. The content is on disk when this returns.
pub fn write_whole(path: &Path, content: &[u8]) -> std::io::Result<()> {
    write_for(0o666, path, content)
}

/// The same for a file that only the node's user may read.
pub fn write_secret(path: &Path, content: &[u8]) -> std::io::Result<()> {
    write_for(0o600, path, content)
}

/// The file gets this mode, without the bits of the user's umask.
fn write_for(mode: u32, path: &Path, content: &[u8]) -> std::io::Result<()> {
    let next = path.with_extension("next");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&next)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(&next, path)?;
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_id_only_together_with_its_store() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, store) = (dir.path(), dir.path().join(STORE));
        let first = node_id(dir).unwrap();
        drop(callboard_storage::open(&store, &callboard_storage::OpenOptions::default()).unwrap());
        assert_eq!(node_id(dir).unwrap(), first);
        std::fs::remove_dir_all(store).unwrap();
        assert_ne!(node_id(dir).unwrap(), first);
    }
}
