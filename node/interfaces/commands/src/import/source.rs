//! A data directory to import. Only a copy of its store is opened, so the directory is not changed.
//!
//! The directory may have only some of its cluster's replicas. In the opened copy each replica is a
//! whole group by itself, as after a recovery (`raft/src/recovery/force_single_voter.rs`). So it
//! needs no majority to apply the rest of its log.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use callboard_base::blocking::spawn_blocking;
use callboard_cluster::{groups_config, import_mark};
use callboard_machine::meta::MetaState;
use callboard_machine::partition::PartitionEffect;
use callboard_os::data_dir;
use callboard_raft::{ApplyObserver, Groups, NoPeers, PartitionReplica, held_groups};
use callboard_storage::{OpenOptions, StateDb};
use callboard_types::{GroupId, NodeId, PartitionId};
use tempfile::{Builder, TempDir};

/// The cache size for each directory. Several may be open at once.
const MEMORY_BYTES: usize = 16 << 20;
/// Name of the copied store. It is not `store`, because nodes search the directories beside theirs
/// for that name, and would take the copy for a node's data.
const COPY_DIR: &str = "copy";
/// How long to wait until RocksDB has closed its files.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A locked data directory. No node can use it while this exists.
pub struct ImportSource {
    pub path: PathBuf,
    _lock: File,
}

impl ImportSource {
    /// Validates and locks the data directory at `path`. Fails if another process is using it.
    pub fn lock(path: &Path) -> anyhow::Result<Self> {
        let mut path = path
            .canonicalize()
            .with_context(|| format!("{}", path.display()))?;
        if data_dir::has_shared_store(&path) {
            path.push(data_dir::DATA);
        }

        let display_path = path.display();
        ensure!(
            path.join("store").is_dir(),
            "{display_path}: this is no data directory of a node: it has no store"
        );
        data_dir::check_format(&path)?;

        match data_dir::lock_if_free(&path).with_context(|| format!("lock {display_path}"))? {
            Some(lock) => Ok(Self { path, _lock: lock }),
            None => {
                let holder = data_dir::find_holder(&path)
                    .map_or_else(|| "another process".to_owned(), |holder| holder.text);
                bail!(
                    "{display_path} is in use by {holder}. Only the data of a stopped node can \
                     be imported: stop it first"
                )
            }
        }
    }

    /// Whether the cluster already has all of the data.
    pub fn is_imported(&self, cluster: &str) -> bool {
        import_mark::imported_into(&self.path)
            .iter()
            .any(|into| into == cluster)
    }

    /// Records in the directory that it has been imported into `cluster`.
    pub fn mark_imported(&self, cluster: &str) -> io::Result<()> {
        import_mark::mark_imported(&self.path, cluster)
    }

    /// Opens a copy of the store.
    pub async fn open(&self) -> anyhow::Result<StoreCopy> {
        let path = self.path.clone();
        let copied = spawn_blocking(move || copy_store(&path)).await?;
        let directory = copied.with_context(|| format!("copy {}", self.path.display()))?;
        let opened = StoreCopy::open(directory.path()).await;

        // Errors name the original store, because the user does not know the path of the copy.
        let [copy_path, original_path] = [directory.path().join(COPY_DIR), self.path.join("store")]
            .map(|path| path.display().to_string());
        let with_original_path = |error| {
            anyhow!(
                "{}: {}",
                self.path.display(),
                format!("{error:#}").replace(&copy_path, &original_path)
            )
        };
        let (groups, store) = opened.map_err(with_original_path)?;

        Ok(StoreCopy {
            groups,
            store,
            _directory: directory,
        })
    }
}

/// The opened copy of a store. It is removed when this is dropped.
pub struct StoreCopy {
    groups: Groups,
    /// A handle for detecting that the store has closed: it can then no longer be upgraded.
    store: Weak<dyn StateDb>,
    _directory: TempDir,
}

/// Ignores the effects of applied commands.
struct NoEffects;

impl ApplyObserver for NoEffects {
    fn on_applied(&self, _partition: PartitionId, _effects: &[PartitionEffect]) {}
}

impl StoreCopy {
    async fn open(directory: &Path) -> anyhow::Result<(Groups, Weak<dyn StateDb>)> {
        let path = directory.join(COPY_DIR);
        let options = OpenOptions {
            memory_bytes: MEMORY_BYTES,
            ..OpenOptions::default()
        };
        let opened = spawn_blocking(move || {
            let stores = callboard_storage::open(&path, &options)?;
            let groups = held_groups(&*stores.state)?;
            Ok::<_, callboard_storage::Error>((stores, groups))
        });
        let (stores, held) = opened.await??;

        ensure!(
            held.iter()
                .any(|group| matches!(group, GroupId::Partition(_))),
            "there is no data to import: its node was a gateway, which stores none"
        );

        let store = Arc::downgrade(&stores.state);
        // This node has no peers, so its id does not matter.
        let config = groups_config(NodeId(1));
        let groups =
            Groups::recover(config, stores, held, Arc::new(NoEffects), Arc::new(NoPeers)).await?;
        Ok((groups, store))
    }

    pub fn partitions(&self) -> Vec<PartitionReplica> {
        self.groups.partitions()
    }

    /// Returns the cluster state as the node last saw it.
    pub fn cluster_state(&self) -> Arc<MetaState> {
        self.groups.meta().state()
    }

    /// Stops the Raft groups, waits for the store to close, and removes the copy.
    pub async fn close(self) {
        let Self {
            groups,
            store,
            _directory,
        } = self;
        groups.shutdown().await;

        let closed = async {
            while store.strong_count() > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    }
}

/// Copies the store into a temporary sibling of the data directory.
///
/// There, large files can be hard-linked and need no extra space. If the parent directory is not
/// writable, the system's temporary directory is used.
fn copy_store(path: &Path) -> io::Result<TempDir> {
    let parent = path.parent().unwrap_or(path);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = format!("@import-{name}");
    // A killed import may have left this directory.
    let _ = fs::remove_dir_all(parent.join(&name));

    let private = Permissions::from_mode(0o700);
    let directory = Builder::new()
        .prefix(&name)
        .rand_bytes(0)
        .permissions(private.clone())
        .tempdir_in(parent);
    let directory = directory.or_else(|_| {
        Builder::new()
            .prefix("callboard-import-")
            .permissions(private)
            .tempdir()
    })?;

    copy_directory(&path.join("store"), &directory.path().join(COPY_DIR))?;
    Ok(directory)
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy_directory(&from, &to)?;
            continue;
        }

        // RocksDB never changes a table file, so both directories can share it.
        let is_table = from.extension().is_some_and(|extension| extension == "sst");
        if !is_table || fs::hard_link(&from, &to).is_err() {
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}
