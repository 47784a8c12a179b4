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
use callboard_cluster::{groups_config, import_mark};
use callboard_machine::meta::MetaState;
use callboard_machine::partition::PartitionEffect;
use callboard_os::data_dir;
use callboard_raft::{ApplyObserver, Groups, NoPeers, PartitionReplica, held_groups};
use callboard_storage::{OpenOptions, StateDb};
use callboard_types::{GroupId, NodeId, PartitionId};
use tempfile::{Builder, TempDir};

/// Cache for each directory. There may be several.
const MEMORY_BYTES: usize = 16 << 20;
/// Name of the copied store. It is not `store`, because nodes search the folders beside theirs for
/// that name.
const COPY: &str = "copy";
/// How long to wait until RocksDB has closed its files.
const CLOSES_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A locked data directory. No node can use it while this exists.
pub struct ImportSource {
    pub path: PathBuf,
    _lock: File,
}

impl ImportSource {
    pub fn take(path: &Path) -> anyhow::Result<Self> {
        let mut path = path
            .canonicalize()
            .with_context(|| format!("{}", path.display()))?;
        if data_dir::has_shared_store(&path) {
            path.push(data_dir::DATA);
        }
        let shown = path.display();
        ensure!(
            path.join("store").is_dir(),
            "{shown}: this is no data directory of a node: it has no store"
        );
        data_dir::check_format(&path)?;
        match data_dir::lock_if_free(&path).with_context(|| format!("lock {shown}"))? {
            Some(lock) => Ok(Self { path, _lock: lock }),
            None => {
                let by = data_dir::holder_of(&path)
                    .map_or_else(|| "another process".to_owned(), |by| by.text);
                bail!(
                    "{shown} is in use by {by}. Only the data of a stopped node can be imported: \
                     stop it first"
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

    pub fn mark(&self, cluster: &str) -> io::Result<()> {
        import_mark::mark_imported(&self.path, cluster)
    }

    /// Opens a copy of the store.
    pub async fn open(&self) -> anyhow::Result<StoreCopy> {
        let path = self.path.clone();
        let copied = tokio::task::spawn_blocking(move || copy(&path)).await?;
        let folder = copied.with_context(|| format!("copy {}", self.path.display()))?;
        let opened = StoreCopy::open(folder.path()).await;
        // The user knows the path of the directory and not that of the copy.
        let [of_copy, own] = [folder.path().join(COPY), self.path.join("store")]
            .map(|path| path.display().to_string());
        let with_own_path = |error| {
            anyhow!(
                "{}: {}",
                self.path.display(),
                format!("{error:#}").replace(&of_copy, &own)
            )
        };
        let (groups, store) = opened.map_err(with_own_path)?;
        Ok(StoreCopy {
            groups,
            store,
            _folder: folder,
        })
    }
}

/// The opened copy of a store. It is removed when this is dropped.
pub struct StoreCopy {
    groups: Groups,
    /// Cannot be upgraded any more when the store is closed.
    store: Weak<dyn StateDb>,
    _folder: TempDir,
}

/// Ignores the effects of applied commands.
struct NoEffects;

impl ApplyObserver for NoEffects {
    fn applied(&self, _partition: PartitionId, _effects: &[PartitionEffect]) {}
}

impl StoreCopy {
    async fn open(folder: &Path) -> anyhow::Result<(Groups, Weak<dyn StateDb>)> {
        let path = folder.join(COPY);
        let options = OpenOptions {
            memory_bytes: MEMORY_BYTES,
            ..OpenOptions::default()
        };
        let opened = tokio::task::spawn_blocking(move || {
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

    /// The cluster state that the node knew.
    pub fn cluster(&self) -> Arc<MetaState> {
        self.groups.meta().state()
    }

    pub async fn close(self) {
        let Self {
            groups,
            store,
            _folder,
        } = self;
        groups.shutdown().await;
        let closed = async {
            while store.strong_count() > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(CLOSES_WITHIN, closed).await;
    }
}

/// Copies the store to a folder beside its directory. There large files can be linked and need no
/// extra space. If that folder cannot be written, the copy is in the system's temporary folder.
fn copy(path: &Path) -> io::Result<TempDir> {
    let (beside, name) = (
        path.parent().unwrap_or(path),
        path.file_name().unwrap_or_default().to_string_lossy(),
    );
    let name = format!("@import-{name}");
    // A killed import may have left this folder.
    let _ = fs::remove_dir_all(beside.join(&name));
    let private = Permissions::from_mode(0o700);
    let folder = Builder::new()
        .prefix(&name)
        .rand_bytes(0)
        .permissions(private.clone())
        .tempdir_in(beside);
    let folder = folder.or_else(|_| {
        Builder::new()
            .prefix("callboard-import-")
            .permissions(private)
            .tempdir()
    })?;
    copy_folder(&path.join("store"), &folder.path().join(COPY))?;
    Ok(folder)
}

fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy_folder(&from, &to)?;
            continue;
        }
        // RocksDB never changes a table file, so both folders can share it.
        let is_table = from.extension().is_some_and(|extension| extension == "sst");
        if !is_table || fs::hard_link(&from, &to).is_err() {
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}
