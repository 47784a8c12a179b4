//! Data directories of this machine whose data is not in the shared store, which the machine's
//! nodes use by default.
//!
//! A node that ran with `--standalone`, `--join` or `--node-name` has a directory of its own. An
//! app that later starts without the flag does not find the state that it has saved there. So the
//! log names each such directory, and the command that imports it, until it is imported.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use callboard_os::data_dir;
use callboard_os::shell::quote;

use crate::import_mark::imported_into;

/// The file in the shared store's directory that lists the unshared directories, one per line.
const UNSHARED_LIST_FILE: &str = "apart";

/// Adds the directories of stopped nodes that are beside the shared store's `directory` to its
/// list.
pub fn record_stopped_nodes(directory: &Path) -> anyhow::Result<()> {
    let Some(nodes) = directory.parent() else {
        return Ok(());
    };
    let found = find_dirs_with_data(nodes)?;
    if found.is_empty() {
        return Ok(());
    }
    record(directory, found).context("write down whose data lies apart")
}

/// Adds directories to the list in the shared store's `directory`.
pub fn record(directory: &Path, mut data: BTreeSet<PathBuf>) -> io::Result<()> {
    let existing = fs::read_to_string(directory.join(UNSHARED_LIST_FILE)).unwrap_or_default();
    data.extend(existing.lines().map(PathBuf::from));

    let lines: String = data
        .iter()
        .map(|path| format!("{}\n", path.display()))
        .collect();
    fs::write(directory.join(UNSHARED_LIST_FILE), lines)
}

/// Logs which data is outside the shared store, and how to import it.
pub fn log(directory: &Path) {
    let Ok(lines) = fs::read_to_string(directory.join(UNSHARED_LIST_FILE)) else {
        return;
    };
    let is_unshared = |path: &&str| {
        Path::new(path).join("store").is_dir() && imported_into(Path::new(path)).is_empty()
    };
    let unshared: Vec<_> = lines.lines().filter(is_unshared).collect();

    for directory in &unshared {
        tracing::warn!(
            "{directory} holds data that the nodes which share a store on this machine do not use"
        );
    }
    if !unshared.is_empty() {
        let unshared: Vec<_> = unshared.iter().map(quote).collect();
        tracing::warn!(
            "to bring it into the store that they share, run: callboard import {}",
            unshared.join(" ")
        );
    }
}

/// Finds the directories of nodes that hold replicas and are not in use.
fn find_dirs_with_data(nodes: &Path) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    let entries = fs::read_dir(nodes).with_context(|| format!("read {}", nodes.display()))?;
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default();
        if name.starts_with('@') || path.is_symlink() || !path.join("store").is_dir() {
            continue;
        }

        match data_dir::has_partition_replicas(&path, callboard_raft::held_groups) {
            Ok(true) => {
                found.insert(path);
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(
                    directory = %path.display(),
                    "the data there cannot be read: {error:#}"
                )
            }
        }
    }
    Ok(found)
}
