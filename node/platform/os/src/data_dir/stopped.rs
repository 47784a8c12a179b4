//! Deletes the data of nodes that do not run, for `callboard reset`.

use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use super::{
    APPS_DIR, CLUSTER_FILE, HOSTS_DIR, LOCK_FILE, SHARED_DIR, has_shared_store, is_data_dir,
    lock_if_free,
};

/// The regular files that a node creates in its directories. Other entries may be the user's, so
/// they prevent the deletion. A name that is missing here thus costs no data.
const NODE_FILES: &[&str] = &[
    // Identity and membership.
    "lock",
    "cluster",
    "node",
    "founded",
    "forming",
    "place",
    "claimed-by",
    "generation",
    "recovery",
    "recovery-proposed",
    // The store.
    "emergency-ballast",
    "imported",
    "imported-from-redis",
    "past-events",
    "damage-found",
    "damage-kept",
    "damage-reopened",
    "place-left",
    // Secrets.
    "join-token",
    "operator-token",
    "reader-token",
    "console-sessions",
    "gateway-key",
    "gateway-certificate",
    // Notes about the app.
    "app",
    "app-dir",
    "opened",
    "handlers",
    "callback-routes",
];
/// The subdirectories that a node creates.
const NODE_DIRECTORIES: &[&str] = &["store", "damaged"];
/// The further files in the directories of a shared store.
const SHARED_STORE_FILES: &[&str] = &["apart", "handed", "port"];
/// Their further subdirectories.
const SHARED_STORE_DIRECTORIES: &[&str] = &["holder", "takers", "users"];
/// The beginning of the names of stores that were set aside.
const LOST_WRITES_PREFIX: &str = "lost-writes-";

/// A directory with data. No node can start on that data while this exists.
#[derive(Debug)]
pub struct StoppedData {
    path: PathBuf,
    /// Whether nodes reach it through a symbolic link, which must not be left dangling.
    is_linked: bool,
    _locks: Vec<File>,
}

impl StoppedData {
    /// Locks the directory of a cluster below [`user_data_root`](super::user_data_root).
    ///
    /// # Errors
    ///
    /// A node uses a part of it, it cannot be read, or it has files that are not from a node.
    pub fn of_cluster(path: &Path) -> anyhow::Result<Self> {
        let mut locks = Vec::new();
        lock_all(path, &mut locks)?;
        Ok(Self {
            path: path.canonicalize()?,
            is_linked: path.is_symlink(),
            _locks: locks,
        })
    }

    /// Locks a data directory that the user has chosen.
    ///
    /// # Errors
    ///
    /// As for [`Self::of_cluster`]. Or it is not a data directory.
    pub fn of_node(path: &Path) -> anyhow::Result<Self> {
        let shown = path.display();
        ensure!(
            is_data_dir(path) || has_shared_store(path),
            "{shown} is not the data folder of a node"
        );
        Self::of_cluster(path)
    }

    /// The directory: an absolute path without symbolic links.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the disk space that the files take, in bytes.
    pub fn size(&self) -> u64 {
        disk_usage(&self.path)
    }

    /// Returns the sorted names of the nodes that have used the cluster's shared store. By default,
    /// these are the ids of their apps.
    pub fn apps(&self) -> Vec<String> {
        let mut names: Vec<_> = entries(&self.path.join(APPS_DIR))
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    /// Deletes the directory.
    ///
    /// # Errors
    ///
    /// A file cannot be removed.
    pub fn delete(self) -> io::Result<()> {
        // After an interruption, a node must find all of the data or none. No cluster has a name
        // that begins with a dot.
        let name = format!(".deleted-{:016x}", rand::random::<u64>());
        let aside = self.path.with_file_name(name);
        fs::rename(&self.path, &aside)?;
        if self.is_linked {
            fs::create_dir(&self.path)?;
        }
        fs::remove_dir_all(aside)
    }
}

/// Locks all directories of nodes at `path` and below it, and checks that there is nothing else.
fn lock_all(path: &Path, locks: &mut Vec<File>) -> anyhow::Result<()> {
    if path.join(LOCK_FILE).is_file() {
        let shown = path.display();
        let lock = lock_if_free(path).with_context(|| format!("lock {shown}"))?;
        locks.push(lock.with_context(|| {
            format!("a running node uses {shown}: stop it first; `callboard list` shows it")
        })?);
    }

    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let child = entry.path();

        // A node may have one of the names of files, such as `users`.
        let has_nodes = entry.file_name().to_string_lossy().starts_with('@')
            || child.join(CLUSTER_FILE).is_file()
            || path.ends_with(HOSTS_DIR);
        if is_directory(&entry) && has_nodes {
            lock_all(&child, locks)?;
        } else if !is_from_node(path, &entry) {
            bail!("{} is not from a node: move it away first", child.display());
        }
    }
    Ok(())
}

/// Whether a node creates an entry of this name and type in `directory`.
fn is_from_node(directory: &Path, entry: &DirEntry) -> bool {
    let name = entry.file_name();
    let name = &*name.to_string_lossy();
    let is_shared = directory
        .ancestors()
        .take(2)
        .any(|path| path.ends_with(SHARED_DIR) || has_shared_store(path));

    if is_directory(entry) {
        NODE_DIRECTORIES.contains(&name)
            || name.starts_with(LOST_WRITES_PREFIX)
            || (is_shared && SHARED_STORE_DIRECTORIES.contains(&name))
    } else {
        NODE_FILES.contains(&name) || (is_shared && SHARED_STORE_FILES.contains(&name))
    }
}

fn disk_usage(path: &Path) -> u64 {
    /// The unit of `st_blocks` in stat(2).
    const BLOCK_BYTES: u64 = 512;

    let size = |entry: DirEntry| {
        if is_directory(&entry) {
            disk_usage(&entry.path())
        } else {
            entry
                .metadata()
                .map_or(0, |file| file.blocks() * BLOCK_BYTES)
        }
    };
    entries(path).map(size).sum()
}

fn entries(path: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(path).into_iter().flatten().flatten()
}

/// Whether the entry is a directory, and not a link to one.
fn is_directory(entry: &DirEntry) -> bool {
    entry.file_type().is_ok_and(|kind| kind.is_dir())
}
