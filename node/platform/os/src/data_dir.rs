//! Finds and locks the data directory of a node.
//!
//! The lock is an exclusive `flock` on `<dir>/lock` for the life of the process. The kernel
//! releases it when the process ends for any reason, so a crash never leaves a directory locked.
//! The text in the file (pid and command) is only for the error message of the next process that
//! wants the directory. A directory always belongs to the same cluster. The cluster's name is in
//! `<dir>/cluster`.
//!
//! If the user names a directory, the node uses that one or fails. Nodes without such a setting
//! share one store, the *shared store*, which one of their processes runs, and each have a
//! directory for the data of their app. It is named like the node, or with `-2`, `-3` and so on if
//! that directory is locked. So several nodes of one app on one machine find their own directories
//! again if they start in the same order.
//!
//! [`check`] reports whether a directory could be used. It changes nothing, so it may run while a
//! node uses the directory.
//!
//! Besides the store, the directory has these files:
//!
//! - `node`: the node's id.
//! - `app`: the id of the app whose node has last used the directory.
//! - `join-token`: admits other nodes to a cluster with mTLS.
//! - `gateway-key` and `gateway-certificate`: what an enrolled gateway has in place of these two.
//! - `operator-token` and `reader-token`: the tokens of a storage node for commands.
//! - `opened`: the actors whose instances the app may still hold.
//! - `handlers`: the actors whose handlers the app may still run.
//! - `callback-routes`: the routes that the app last declared.
//! - `app-dir`: without `--data-dir`, the directory that has the previous three (`app_dir.rs`).
//! - `past-events`: keeps listed problems across a restart.
//! - `claimed-by`: an older cluster that lists a member at this node's address, which has made the
//!   node stop.
//! - `place`: what the node needs to join again without its store.

mod cluster_file;
mod error;
mod holder;
mod stopped;

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use callboard_storage::StateDb;
use callboard_types::GroupId;
use rustix::fs::Access;

use self::cluster_file::{CLUSTER_FILE, ensure_cluster, verify_cluster};
pub use self::error::Error;
use self::error::MAX_SAME_NAME;
use self::holder::{DRAINING, read_holder, write_holder};
pub use self::holder::{DataDirHolder, find_holder, is_in_use, mark_draining};
pub use self::stopped::StoppedData;
pub use super::dir_lock::{LOCK_FILE, lock_if_free};
use super::env::ProcessEnv;
use super::{ballast, temporary_data};
use crate::discovery;

/// How long to wait for a lock. A killed process keeps its lock for a moment.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long to wait for a lock whose process drains.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The directory of the shared store. It cannot collide with that of a node, whose name has no `@`.
const SHARED_DIR: &str = "@shared";
/// The parent of the directories of the nodes that use the shared store.
const APPS_DIR: &str = "@apps";
/// The parent of all app directories (`app_dir`). It cannot collide with a node or a cluster, whose
/// names have no `@`.
pub(crate) const HOSTS_DIR: &str = "@hosts";
/// The subdirectory of the shared store that is the data directory of the node that runs it.
pub const DATA: &str = "data";
/// The file in the shared store's data directory that holds the cluster's id. It is written when
/// the node has joined or formed a cluster.
pub const BOOTSTRAPPED: &str = "founded";

/// Where a node keeps its data, according to its flags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataDirChoice {
    /// `--data-dir`.
    Explicit(PathBuf),
    /// `<directory>/<name>`, for an explicit `--node-name`. It has its own store.
    Named {
        /// The directory of the cluster's nodes.
        directory: PathBuf,
        /// The node's name.
        name: String,
    },
    /// The first of `<directory>/<name>`, `<directory>/<name>-2`, ... that no process has locked.
    /// It has its own store.
    Default {
        /// The directory of the cluster's nodes.
        directory: PathBuf,
        /// The node's name.
        name: String,
    },
    /// The store that the nodes of this machine have shared so far, taken over by a single node
    /// (`--standalone`). Falls back to `Default` if that store is missing or locked.
    Standalone {
        /// The directory of the cluster's nodes.
        directory: PathBuf,
        /// The node's name.
        name: String,
    },
    /// The shared store of this machine, taken over by a node that other machines can reach. Falls
    /// back to `Shared` if that store is locked. A node that already has its own data keeps using
    /// that.
    Advertised {
        /// The directory of the cluster's nodes.
        directory: PathBuf,
        /// The node's name.
        name: String,
    },
    /// The store under `directory` that the nodes of this cluster share on this machine. The data
    /// of the app is in a directory beside it, found as for `Default`.
    Shared {
        /// The directory of the cluster's nodes.
        directory: PathBuf,
        /// The node's name.
        name: String,
    },
    /// A temporary directory, removed at exit.
    Ephemeral,
}

impl DataDirChoice {
    /// Whether the user has named the directory.
    pub fn is_explicit(&self) -> bool {
        matches!(self, Self::Explicit(_) | Self::Named { .. })
    }

    /// The directory of the cluster's nodes and the node's name, unless the user has given a path.
    pub fn default_location(&self) -> Option<(&Path, &str)> {
        match self {
            Self::Named { directory, name }
            | Self::Default { directory, name }
            | Self::Standalone { directory, name }
            | Self::Advertised { directory, name }
            | Self::Shared { directory, name } => Some((directory, name)),
            Self::Explicit(_) | Self::Ephemeral => None,
        }
    }

    /// The directories that [`hold`] may choose if no other node of the same name runs. They need
    /// not exist.
    pub fn candidates(&self) -> Vec<PathBuf> {
        match self {
            Self::Explicit(path) => vec![path.clone(), path.join(DATA)],
            Self::Named { directory, name } | Self::Default { directory, name } => {
                vec![directory.join(name)]
            }
            Self::Standalone { directory, name }
            | Self::Advertised { directory, name }
            | Self::Shared { directory, name } => {
                vec![
                    directory.join(name),
                    directory.join(APPS_DIR).join(name),
                    directory.join(SHARED_DIR).join(DATA),
                ]
            }
            Self::Ephemeral => Vec::new(),
        }
    }
}

/// A locked data directory. No other process can use it while this exists.
#[derive(Debug)]
pub struct HeldDataDir {
    path: PathBuf,
    /// The last part of a default path. `None` if the directory does not decide the node's name.
    name: Option<String>,
    /// The store that the node shares with other nodes.
    shared: Option<PathBuf>,
    /// Unlocked when dropped.
    _lock: File,
    /// The lock of the parent directory, if this is the shared store.
    shared_lock: Option<File>,
    /// The directory is removed when this is dropped.
    temporary: Option<tempfile::TempDir>,
}

impl HeldDataDir {
    /// The directory: an absolute path without symbolic links.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The node's name, if the directory decided it.
    pub fn node_name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// The directory of the store that this node shares with others. `None` if it has its own
    /// store.
    pub fn shared(&self) -> Option<&Path> {
        self.shared.as_deref()
    }

    /// Records in the lock file that the directory will soon be free, so that the next process
    /// waits for it. Errors are ignored: then that process fails or takes another directory.
    pub fn mark_draining(&self) {
        // For the shared store, mark the parent directory too: the next process tries that lock
        // first.
        if self.shared_lock.is_some()
            && let Some(parent) = self.path.parent()
        {
            mark_draining(parent);
        }
        mark_draining(self.path());
    }

    /// Whether the directory is removed when this is dropped.
    pub fn is_ephemeral(&self) -> bool {
        self.temporary.is_some()
    }
}

/// The directory in which the nodes of this user keep their data, with a subdirectory for each
/// cluster. For a service whose user has no home directory, it is the one that the service manager
/// names, or else that of the system.
pub fn user_data_root(env: &ProcessEnv) -> PathBuf {
    let absolute = |path: &str| Some(PathBuf::from(path)).filter(|path| path.is_absolute());
    // These paths mean "no home": service managers and Debian give them to service accounts.
    let home = || {
        env.get("HOME")
            .filter(|home| !["/", "/nonexistent"].contains(home))
            .and_then(absolute)
    };
    let service_dir = || {
        env.get("STATE_DIRECTORY")
            .and_then(|path| absolute(path.split(':').next()?))
    };

    let base = env
        .get("XDG_DATA_HOME")
        .and_then(absolute)
        .or_else(|| Some(home()?.join(".local/share")));
    base.or_else(service_dir)
        .unwrap_or_else(|| "/var/lib".into())
        .join("callboard")
}

/// Lists the data directories under `base` that have a store: those of single nodes and that of the
/// shared store.
pub fn list_with_data(base: &Path) -> Vec<PathBuf> {
    let children = |path: PathBuf| {
        fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let has_store = |path: &PathBuf| !path.is_symlink() && path.join("store").is_dir();

    let mut found: Vec<_> = children(base.to_owned())
        .flat_map(|cluster| children(cluster.clone()).chain([cluster.join(SHARED_DIR).join(DATA)]))
        .filter(has_store)
        .collect();
    found.sort();
    found
}

/// Lists the groups of which a state store holds a replica.
///
/// The records of replicas belong to `callboard-raft`, so callers pass its `held_groups`.
pub type ListGroups = fn(&dyn StateDb) -> Result<BTreeSet<GroupId>, callboard_storage::Error>;

/// Locks the data directory of `choice` for a node of `cluster`.
///
/// # Errors
///
/// If it is in use, belongs to another cluster, is outdated, or cannot be written.
pub fn hold(
    choice: &DataDirChoice,
    cluster: &str,
    list_groups: ListGroups,
) -> Result<HeldDataDir, Error> {
    match choice {
        // A copy of the shared store, for example from a backup.
        DataDirChoice::Explicit(path) if has_shared_store(path) => {
            wait_for_lock(|| hold_shared(path, cluster))
        }
        DataDirChoice::Explicit(path) => hold_path(path, cluster, None),
        DataDirChoice::Named { directory, name } => hold_path(&directory.join(name), cluster, None),
        DataDirChoice::Default { directory, name } => hold_default(directory, name, cluster),
        DataDirChoice::Standalone { directory, name }
        | DataDirChoice::Advertised { directory, name }
            if has_own_data(directory, name, cluster, list_groups) =>
        {
            hold_default(directory, name, cluster)
        }
        DataDirChoice::Standalone { directory, name } => {
            if has_shared_store(&directory.join(SHARED_DIR))
                && let Some(held) = take_shared(directory, cluster)?
            {
                return Ok(held);
            }
            hold_default(directory, name, cluster)
        }
        DataDirChoice::Advertised { directory, name } => match take_shared(directory, cluster)? {
            Some(held) => Ok(held),
            None => hold_beside_shared(directory, name, cluster),
        },
        DataDirChoice::Shared { directory, name } => hold_beside_shared(directory, name, cluster),
        DataDirChoice::Ephemeral => hold_temporary(cluster),
    }
}

/// Creates and locks a directory that is removed when it is dropped.
pub(crate) fn hold_temporary(cluster: &str) -> Result<HeldDataDir, Error> {
    let directory = discovery::temp_dir();
    let failed = |error| Error::unusable(&directory, "make a temporary folder in it", error);
    let temporary = temporary_data::create(&directory).map_err(failed)?;
    let held = hold_path(temporary.path(), cluster, None)?;
    Ok(HeldDataDir {
        temporary: Some(temporary),
        ..held
    })
}

/// Locks the directory for the data of an app whose node uses the shared store.
fn hold_beside_shared(directory: &Path, name: &str, cluster: &str) -> Result<HeldDataDir, Error> {
    check_format(&directory.join(SHARED_DIR))?;
    let held = hold_default(&directory.join(APPS_DIR), name, cluster)?;
    Ok(HeldDataDir {
        shared: Some(directory.join(SHARED_DIR)),
        ..held
    })
}

/// Whether a node has its own data.
///
/// If there is also a shared store, the node's own store may be empty. Only in that case is it
/// opened, after the node's previous process has ended.
fn has_own_data(directory: &Path, name: &str, cluster: &str, list_groups: ListGroups) -> bool {
    let node_dir = directory.join(name);
    let has_partitions = || {
        drop(wait_for_lock(|| try_hold(&node_dir, cluster)));
        has_partition_replicas(&node_dir, list_groups).unwrap_or(true)
    };
    node_dir.join("store").is_dir()
        && (!has_shared_store(&directory.join(SHARED_DIR)) || has_partitions())
}

/// Locks the shared store as the data directory of one node. `None` if it is in use.
fn take_shared(directory: &Path, cluster: &str) -> Result<Option<HeldDataDir>, Error> {
    match wait_for_lock(|| hold_shared(&directory.join(SHARED_DIR), cluster)) {
        Ok(held) => Ok(Some(held)),
        Err(Error::InUse { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn hold_shared(shared: &Path, cluster: &str) -> Result<HeldDataDir, Error> {
    let parent = try_hold(shared, cluster)?;
    Ok(HeldDataDir {
        shared_lock: Some(parent._lock),
        ..try_hold(&shared.join(DATA), cluster)?
    })
}

/// Whether this is the data directory of any node, running or not.
pub fn is_data_dir(path: &Path) -> bool {
    path.join(LOCK_FILE).is_file()
        && path.join(CLUSTER_FILE).is_file()
        && path.join("store").is_dir()
}

/// The data directory of the shared store, if the node with the data directory `path` uses that
/// store.
pub fn shared_data_dir(path: &Path) -> Option<PathBuf> {
    let apps = path
        .parent()
        .filter(|directory| directory.ends_with(APPS_DIR))?;
    Some(apps.with_file_name(SHARED_DIR).join(DATA))
}

/// Whether this is the data directory of the shared store.
pub fn is_shared_store(path: &Path) -> bool {
    let has_name = |path: &Path, name: &str| path.file_name().is_some_and(|found| found == name);
    has_name(path, DATA)
        && path
            .parent()
            .is_some_and(|directory| has_name(directory, SHARED_DIR))
}

/// The shared store beside the data directory `path` of a node, if there is one.
pub fn shared_store_beside(path: &Path) -> Option<PathBuf> {
    path.parent()
        .map(|nodes| nodes.join(SHARED_DIR))
        .filter(|shared| has_shared_store(shared))
}

/// The directory of the shared store among those of a cluster's nodes. It need not exist.
pub fn shared_dir(nodes: &Path) -> PathBuf {
    nodes.join(SHARED_DIR)
}

/// The directory of the first node of this name that uses the shared store. It need not exist.
pub fn dir_beside_shared(nodes: &Path, name: &str) -> PathBuf {
    nodes.join(APPS_DIR).join(name)
}

/// Whether this directory has a shared store.
pub fn has_shared_store(shared: &Path) -> bool {
    shared.join(DATA).join(BOOTSTRAPPED).exists()
}

/// Whether the data directory of a stopped node has partitions. The store of a gateway has none.
///
/// # Errors
///
/// If the store cannot be read.
pub fn has_partition_replicas(path: &Path, list_groups: ListGroups) -> anyhow::Result<bool> {
    let store = path.join("store");
    if !store.is_dir() {
        return Ok(false);
    }
    check_format(path)?;
    let Some(_lock) = lock_if_free(path)? else {
        return Ok(false);
    };

    let stores = callboard_storage::open(&store, &callboard_storage::OpenOptions::default())?;
    let groups = list_groups(&*stores.state)?;
    Ok(groups
        .iter()
        .any(|group| matches!(group, GroupId::Partition(_))))
}

/// Locks the first free directory among `name`, `name-2`, `name-3` and so on.
fn hold_default(directory: &Path, name: &str, cluster: &str) -> Result<HeldDataDir, Error> {
    for number in 1..=MAX_SAME_NAME {
        let name = if number == 1 {
            name.to_owned()
        } else {
            format!("{name}-{number}")
        };
        match hold_path(&directory.join(&name), cluster, Some(name)) {
            Err(Error::InUse { .. }) => {}
            other => return other,
        }
    }
    Err(Error::TooMany {
        name: name.to_owned(),
    })
}

fn hold_path(path: &Path, cluster: &str, name: Option<String>) -> Result<HeldDataDir, Error> {
    wait_for_lock(|| try_hold(path, cluster)).map(|held| HeldDataDir { name, ..held })
}

/// Retries `hold` while the directory is in use: briefly, or for longer if its holder is draining.
fn wait_for_lock(hold: impl Fn() -> Result<HeldDataDir, Error>) -> Result<HeldDataDir, Error> {
    let mut timeout = LOCK_TIMEOUT;
    let mut drain_timeout = DRAIN_TIMEOUT;

    loop {
        match hold() {
            // Without this wait, a node that is restarted right after a kill or during a drain
            // would take the next free name.
            Err(Error::InUse { is_draining, .. })
                if !timeout.is_zero() || (!drain_timeout.is_zero() && is_draining) =>
            {
                std::thread::sleep(LOCK_RETRY_DELAY);
                timeout = timeout.saturating_sub(LOCK_RETRY_DELAY);
                drain_timeout = drain_timeout.saturating_sub(LOCK_RETRY_DELAY);
            }
            held => return held,
        }
    }
}

/// Locks the directory, or fails at once.
///
/// # Errors
///
/// As for [`hold`].
pub fn try_hold(path: &Path, cluster: &str) -> Result<HeldDataDir, Error> {
    check_format(path)?;
    let canonical = fs::create_dir_all(path).and_then(|()| path.canonicalize());
    let path = canonical.map_err(|error| Error::unusable(path, describe_creation(path), error))?;

    let file = path.join(LOCK_FILE);
    let unusable =
        |tried: &str, error| Error::unusable(&path, format!("{tried} {}", file.display()), error);
    let open = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&file);
    let mut lock = open.map_err(|error| unusable("open", error))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let by = read_holder(&mut lock);
            return Err(Error::InUse {
                is_draining: by.lines().last() == Some(DRAINING),
                by,
                path,
            });
        }
        Err(TryLockError::Error(error)) => return Err(unusable("lock", error)),
    }

    ballast::release_if_full(&path);
    write_holder(&mut lock).map_err(|error| unusable("write", error))?;
    ensure_cluster(&path, cluster)?;
    Ok(HeldDataDir {
        path,
        name: None,
        shared: None,
        _lock: lock,
        shared_lock: None,
        temporary: None,
    })
}

/// Checks the format of a data directory, or of the directory of a shared store. Call it before the
/// lock, which writes.
///
/// # Errors
///
/// [`Error::Outdated`].
pub fn check_format(path: &Path) -> Result<(), Error> {
    let data = if has_shared_store(path) {
        path.join(DATA)
    } else {
        path.to_owned()
    };
    if callboard_storage::is_outdated(&data.join("store")) {
        return Err(Error::Outdated {
            path: path.to_owned(),
        });
    }
    Ok(())
}

/// Checks whether a node of `cluster` could use the directory of `choice`. Creates, locks and
/// writes nothing. A directory that is in use passes: its node may be the one that will be
/// replaced.
///
/// # Errors
///
/// If it belongs to another cluster, is outdated, or cannot be created or written.
pub fn check(choice: &DataDirChoice, cluster: &str) -> Result<(), Error> {
    match choice {
        DataDirChoice::Explicit(path) => check_path(path, cluster),
        DataDirChoice::Named { directory, name } | DataDirChoice::Default { directory, name } => {
            check_path(&directory.join(name), cluster)
        }
        DataDirChoice::Standalone { directory, name }
        | DataDirChoice::Advertised { directory, name }
            if directory.join(name).join("store").is_dir() =>
        {
            check_path(&directory.join(name), cluster)
        }
        DataDirChoice::Standalone { directory, name } => {
            check_format(&directory.join(SHARED_DIR))?;
            check_path(&directory.join(name), cluster)
        }
        DataDirChoice::Shared { directory, name }
        | DataDirChoice::Advertised { directory, name } => {
            check_format(&directory.join(SHARED_DIR))?;
            check_path(&directory.join(APPS_DIR).join(name), cluster)
        }
        DataDirChoice::Ephemeral => {
            let directory = discovery::temp_dir();
            check_access(&directory, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
                Error::unusable(&directory, "make a temporary folder in it", error)
            })
        }
    }
}

fn check_path(path: &Path, cluster: &str) -> Result<(), Error> {
    check_format(path)?;

    let directory = nearest_existing(path);
    if !directory.is_dir() {
        return Err(Error::unusable(
            path,
            describe_creation(path),
            io::ErrorKind::NotADirectory.into(),
        ));
    }

    check_access(&directory, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
        let tried = if directory == path {
            "write in it".to_owned()
        } else {
            describe_creation(path)
        };
        Error::unusable(path, tried, error)
    })?;

    for (name, access) in [
        (LOCK_FILE, Access::READ_OK | Access::WRITE_OK),
        (CLUSTER_FILE, Access::READ_OK),
    ] {
        let file = path.join(name);
        match check_access(&file, access) {
            Ok(()) if file.is_dir() => {
                let tried = format!("open {}", file.display());
                return Err(Error::unusable(
                    path,
                    tried,
                    io::ErrorKind::IsADirectory.into(),
                ));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Error::unusable(
                    path,
                    format!("open {}", file.display()),
                    error,
                ));
            }
            Ok(()) | Err(_) => {}
        }
    }

    verify_cluster(path, cluster).map(drop)
}

fn check_access(path: &Path, access: Access) -> io::Result<()> {
    Ok(rustix::fs::access(path, access)?)
}

/// Describes the failed attempt to create a directory, and the obstacle.
fn describe_creation(path: &Path) -> String {
    let directory = nearest_existing(path);
    match (directory == path, directory.is_dir()) {
        (true, true) => "open it".to_owned(),
        (true, false) => "use it, since it is not a folder".to_owned(),
        (false, true) => format!("make it in {}", directory.display()),
        (false, false) => format!("make it, since {} is not a folder", directory.display()),
    }
}

/// The path itself, or its nearest parent that exists.
fn nearest_existing(path: &Path) -> PathBuf {
    let full = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let found = full
        .ancestors()
        .find(|ancestor| ancestor.symlink_metadata().is_ok());
    match found {
        Some(found) if *found == *full => path.to_owned(),
        Some(found) => found.to_owned(),
        None => PathBuf::from("/"),
    }
}

#[cfg(test)]
mod tests;
