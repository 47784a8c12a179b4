//! The private directory in which each running node of one cluster name keeps an entry file, so
//! that the user's other nodes and commands on this machine can find it.
//!
//! A process makes its file under a temporary name, locks it, writes it, and renames it: other
//! processes see only files that are complete and locked. To change its entry the process renames
//! another such file over the first one, and then unlocks the first. So a file that is not locked,
//! and still has its name, is from a process that has ended.

use std::cmp::Reverse;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use callboard_base::clock;
use callboard_types::Timestamp;
use rustix::fs::Access;

use super::{Error, LocalEntry};
use crate::env::test_dir;

/// The name of the user's directory in a runtime directory.
pub(super) const RUNTIME_SUBDIR: &str = "callboard";
/// The name of the registry in the directory of a test cluster.
pub(crate) const TEST_REGISTRY: &str = "nodes";
/// The directory of nodes that are clusters of their own.
const STANDALONE: &str = "@standalone";
pub(super) const ENTRY_EXTENSION: &str = "node";
const TEMP_EXTENSION: &str = "part";
/// The age above which a temporary file must be from a process that has ended.
const TEMP_FILE_MAX_AGE: Duration = Duration::from_secs(60);
/// The maximum number of local nodes that are listed for one cluster.
const MAX_NODES: usize = 256;
/// The maximum number of files that are read. Some are from nodes that have ended.
pub(super) const MAX_FILES: usize = 4 * MAX_NODES;
pub(super) const MAX_FILE_BYTES: u64 = 16 << 10;
const MAX_NAME: usize = 64;

/// Returns the root of this user's registry, under `$XDG_RUNTIME_DIR` or else under the temporary
/// directory. A process of a test cluster has the test's own registry instead.
pub fn user_directory() -> PathBuf {
    test_dir().map_or_else(directory_outside_tests, |test| test.join(TEST_REGISTRY))
}

pub(super) fn directory_outside_tests() -> PathBuf {
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    match runtime.filter(|directory| directory.is_absolute() && directory.is_dir()) {
        Some(directory) => directory.join(RUNTIME_SUBDIR),
        None => temp_dir().join(format!("callboard-{}", current_uid())),
    }
}

/// Makes the directory [`user_directory`], which only this user can open, and returns it.
///
/// # Errors
///
/// It cannot be made, or belongs to another user.
pub fn make_user_directory() -> Result<PathBuf, Error> {
    let path = user_directory();
    ensure_private(&path)?;
    Ok(path)
}

/// Returns the directory for temporary files. Falls back to `/dev/shm`, which is writable even in a
/// container with a read-only file system.
pub fn temp_dir() -> PathBuf {
    let default = std::env::temp_dir();
    let memory = Path::new("/dev/shm");
    let is_usable = |directory: &Path| {
        rustix::fs::access(directory, Access::WRITE_OK | Access::EXEC_OK).is_ok()
    };
    if !is_usable(&default) && is_usable(memory) {
        memory.to_owned()
    } else {
        default
    }
}

fn current_uid() -> u32 {
    rustix::process::getuid().as_raw()
}

/// A directory that only this user can open.
#[derive(Debug, Clone)]
pub(super) struct UserDirectory {
    path: PathBuf,
}

impl UserDirectory {
    /// Makes the directory of a cluster name.
    pub(super) fn for_cluster(base: &Path, cluster: &str) -> Result<Self, Error> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if cluster.is_empty()
            || cluster.len() > MAX_NAME
            || cluster.starts_with('.')
            || !cluster.chars().all(is_allowed)
        {
            return Err(Error::Name(cluster.to_owned()));
        }
        Self::make_directory(base, cluster)
    }

    /// Creates the directory of standalone nodes. No cluster name maps to it.
    pub(super) fn for_standalone(base: &Path) -> Result<Self, Error> {
        Self::make_directory(base, STANDALONE)
    }

    fn make_directory(base: &Path, name: &str) -> Result<Self, Error> {
        ensure_private(base)?;
        let path = base.join(name);
        ensure_private(&path)?;
        Ok(Self { path })
    }

    /// Wraps an existing directory that is only read.
    pub(super) fn existing(path: PathBuf) -> Self {
        Self { path }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn register(&self, entry: &LocalEntry) -> Result<LocalRegistration, Error> {
        let nonce: u64 = rand::random();
        let stem = self
            .path
            .join(format!("{}.{}-{nonce:016x}", entry.node, entry.pid));
        let path = stem.with_added_extension(ENTRY_EXTENSION);

        let locked_file = self.write_entry(&path, entry)?;
        let directory_lock = File::open(&self.path).ok().and_then(|directory| {
            directory.try_lock_shared().ok()?;
            Some(directory)
        });
        Ok(LocalRegistration {
            directory: self.clone(),
            path,
            locked_file,
            entry: entry.clone(),
            _directory_lock: directory_lock,
        })
    }

    /// Creates a locked file with `entry` at `path`.
    fn write_entry(&self, path: &Path, entry: &LocalEntry) -> Result<File, Error> {
        let temp_path = path.with_extension(TEMP_EXTENSION);
        let write = || {
            // The user may have deleted the directory.
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.path)?;
            let mut file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&temp_path)?;
            file.lock()?;
            file.write_all(&entry.encode())?;
            fs::rename(&temp_path, path)?;
            Ok(file)
        };

        write().map_err(|source| Error::Io {
            path: path.to_owned(),
            source,
        })
    }

    /// The running nodes, sorted by id.
    pub(super) fn entries(&self) -> Vec<LocalEntry> {
        let mut found = self.all_entries();
        // If a node has two processes, keep the newer one: the other is about to end.
        found.sort_by_key(|entry| (entry.node, Reverse(entry.started)));
        found.dedup_by_key(|entry| entry.node);
        found.truncate(MAX_NODES);
        found
    }

    /// The entries of all processes that run.
    pub(super) fn all_entries(&self) -> Vec<LocalEntry> {
        let Ok(files) = fs::read_dir(&self.path) else {
            return Vec::new();
        };

        let mut found = Vec::new();
        for path in files.flatten().map(|file| file.path()).take(MAX_FILES) {
            match path.extension().and_then(|extension| extension.to_str()) {
                Some(ENTRY_EXTENSION) => {
                    if let Ok(Some(text)) = read_live(&path)
                        && let Some(entry) = LocalEntry::decode(&text)
                    {
                        found.push(entry);
                    }
                }
                Some(TEMP_EXTENSION) => remove_if_stale(&path),
                Some(_) | None => {}
            }
        }
        found
    }
}

/// Makes sure that `path` is a directory that only this user can open.
fn ensure_private(path: &Path) -> Result<(), Error> {
    let failed = |source| Error::Io {
        path: path.to_owned(),
        source,
    };
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(failed)?;

    // In a shared directory such as `/tmp` another user may have made it, or a link in its place.
    let metadata = fs::symlink_metadata(path).map_err(failed)?;
    if !metadata.is_dir() {
        return Err(Error::NotADirectory {
            path: path.to_owned(),
        });
    }
    if metadata.uid() != current_uid() {
        return Err(Error::Foreign {
            path: path.to_owned(),
            owner: metadata.uid(),
        });
    }

    if metadata.mode() & 0o077 != 0 {
        fs::set_permissions(path, fs::Permissions::from_mode(0o700)).map_err(failed)?;
    }
    Ok(())
}

/// Reads the file of a running process. If the file is not locked, removes it and returns `None`.
fn read_live(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = File::open(path)?;
    match file.try_lock_shared() {
        Ok(()) => {
            // The process has ended, or has just put another file in its place.
            let opened = file.metadata()?;
            let current = fs::metadata(path)?;
            if opened.dev() == current.dev() && opened.ino() == current.ino() {
                fs::remove_file(path)?;
                return Ok(None);
            }
        }
        Err(TryLockError::WouldBlock) => {}
        Err(TryLockError::Error(error)) => return Err(error),
    }

    let mut text = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut text)?;
    Ok(Some(text))
}

/// Removes the temporary file of a process that has ended.
fn remove_if_stale(path: &Path) {
    let changed = fs::metadata(path).map(|found| Timestamp::from_secs(found.mtime()));
    if changed.is_ok_and(|changed| clock::system().saturating_since(changed) > TEMP_FILE_MAX_AGE) {
        let _ = fs::remove_file(path);
    }
}

/// A node's file. Dropping this removes it.
#[derive(Debug)]
pub struct LocalRegistration {
    directory: UserDirectory,
    /// The path of the file, which is unique to this process.
    path: PathBuf,
    /// Unlocked when dropped.
    locked_file: File,
    entry: LocalEntry,
    /// A lock on the directory, which protects it from services that delete old temporary files.
    _directory_lock: Option<File>,
}

impl LocalRegistration {
    /// Replaces the entry of this node.
    ///
    /// # Errors
    ///
    /// If the directory cannot be written. The earlier entry stays.
    pub fn update(&mut self, entry: &LocalEntry) -> Result<(), Error> {
        self.locked_file = self.directory.write_entry(&self.path, entry)?;
        self.entry = entry.clone();
        Ok(())
    }

    /// Recreates the file if it is gone. When a user logs out, systemd deletes the runtime
    /// directory, but the user's nodes may still run.
    ///
    /// # Errors
    ///
    /// If the directory cannot be written.
    pub fn restore(&mut self) -> Result<(), Error> {
        if !self.path.exists() {
            self.locked_file = self.directory.write_entry(&self.path, &self.entry)?;
        }
        Ok(())
    }
}

impl Drop for LocalRegistration {
    fn drop(&mut self) {
        // The file may be gone already.
        let _ = fs::remove_file(&self.path);
    }
}
