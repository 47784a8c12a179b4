//! The id of a node, and the location of its store, in the data directory.

use std::path::Path;

use anyhow::Context;
use callboard_os::checksum;
use callboard_os::small_files::{read_line, write_line};
use callboard_types::NodeId;

/// The directory of the store in a data directory.
pub const STORE: &str = "store";

/// Reads the id of the node with this data directory, or makes one. A node without its store gets a
/// new id: it does not know what it has voted for and acknowledged, so the others must not take it
/// for the one that did.
pub fn node_id(dir: &Path) -> anyhow::Result<NodeId> {
    let path = &dir.join("node");
    let stored = if callboard_storage::is_initialized(&dir.join(STORE)) {
        read_line(path)
    } else {
        Ok(None)
    };
    let Some(text) = stored.with_context(|| format!("read {}", path.display()))? else {
        let id = NodeId(rand::random());
        write_line(path, &id.to_string()).with_context(|| format!("write {}", path.display()))?;
        return Ok(id);
    };

    text.parse::<NodeId>()
        .map_err(|_| checksum::CorruptFile("it does not hold a node id"))
        .with_context(|| format!("read {}", path.display()))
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
