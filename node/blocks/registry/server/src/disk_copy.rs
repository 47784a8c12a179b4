//! Persists the rows on a node that has no replica of the registry.
//!
//! With this copy, the node can serve requests after a restart before it reaches another node. A
//! node with a replica needs no copy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_os::disk_space::DiskMonitor;
use callboard_raft::{CopiedChange, RegistryCopy, RegistryRow, RegistryUpdate};
use callboard_registry_core::RowChange;
use callboard_registry_core::store::StoredRow;
use callboard_storage::{Error, keyspace};
use callboard_util::Instant;

use crate::rows::LocalRows;

/// The delay after a failed attempt to write all rows. It is long because each attempt blocks
/// updates of the rows.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The on-disk copy of the rows, and the changes that are still to be written to it.
pub struct DiskCopy {
    copy: RegistryCopy,
    disk_space: DiskMonitor,
    /// The changes that are not on disk yet, or `None` if all rows must be rewritten.
    changes: Option<Vec<CopiedChange>>,
    /// The disk is complete up to this log index.
    index: u64,
    /// When writing all rows last failed.
    failed_at: Option<Instant>,
}

impl DiskCopy {
    pub fn new(copy: RegistryCopy, disk_space: DiskMonitor) -> Self {
        Self {
            copy,
            disk_space,
            changes: None,
            index: 0,
            failed_at: None,
        }
    }

    /// Loads about `limit` bytes of rows, starting at `from`. Returns `None` if the disk has no
    /// complete copy. Loading the last page turns on the recording of changes.
    pub fn load(
        &mut self,
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Option<RegistryUpdate>, Error> {
        let update = self.copy.rows(from.unwrap_or_default(), limit)?;
        if let Some(RegistryUpdate::Copy {
            index, next: None, ..
        }) = update
        {
            self.changes = Some(Vec::new());
            self.index = index;
        }
        Ok(update)
    }

    /// Records changes of the in-memory rows for the next save.
    pub fn record(&mut self, changes: &[RowChange]) {
        if let Some(pending) = &mut self.changes {
            pending.extend(changes.iter().map(|change| match &change.after {
                Some(row) => CopiedChange::Put(to_registry_row(row)),
                None => CopiedChange::Delete(Bytes::copy_from_slice(&change.key)),
            }));
        }
    }

    /// Stops recording changes, so that the next [`DiskCopy::save`] writes all rows. Until then the
    /// disk keeps the old ones.
    pub fn mark_stale(&mut self) {
        self.changes = None;
    }

    /// Brings the disk up to date with `rows`, which are complete up to log `index`.
    ///
    /// A full rewrite needs space beside the old rows, so it is skipped if the disk is nearly full.
    /// It is also skipped for `RETRY_DELAY` after a failed rewrite. Both cases return `Ok`.
    pub async fn save(&mut self, rows: &Arc<LocalRows>, index: u64) -> Result<(), Error> {
        let is_recent = |failed_at| clock::monotonic().saturating_since(failed_at) < RETRY_DELAY;
        match self.changes.take() {
            Some(changes) if changes.is_empty() && index == self.index => {}
            Some(changes) => self.copy.write_changes(changes, index)?,
            None if self.disk_space.is_short() || self.failed_at.is_some_and(is_recent) => {
                return Ok(());
            }
            None => self
                .save_all(rows.clone(), index)
                .await
                .inspect_err(|_| self.failed_at = Some(clock::monotonic()))?,
        }

        self.changes = Some(Vec::new());
        self.index = index;
        Ok(())
    }

    /// Rewrites all rows. They cannot change meanwhile, because their only writer is waiting here.
    async fn save_all(&mut self, rows: Arc<LocalRows>, index: u64) -> Result<(), Error> {
        let old_copy = self.copy.clone();
        let saving = spawn_blocking(move || {
            // Each row is looked up separately, so the lock is not held during disk writes.
            let first_row_from =
                |key: &[u8]| rows.read().scan_from(b"", key).next().map(to_registry_row);
            let all_rows = std::iter::successors(first_row_from(b""), |row| {
                first_row_from(&keyspace::after(&row.key))
            });
            old_copy.replace(all_rows, index)
        });
        self.copy = saving.await.map_err(|_| Error::Stopped)??;
        Ok(())
    }
}

pub fn to_registry_row(row: &StoredRow) -> RegistryRow {
    let key = Bytes::copy_from_slice(row.key());
    let value = Bytes::copy_from_slice(row.value());
    RegistryRow {
        key,
        revision: row.revision(),
        value,
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::PartitionEffect;
    use callboard_raft::{ApplyObserver, Groups, GroupsConfig, NoPeers};
    use callboard_storage::MemoryDisk;
    use callboard_types::{NodeId, PartitionId};

    use super::*;

    struct NoPartitions;

    impl ApplyObserver for NoPartitions {
        fn on_applied(&self, _partition: PartitionId, _effects: &[PartitionEffect]) {}
    }

    /// The copy of a node that has no replica, and rows for it.
    async fn open(disk: &MemoryDisk) -> (DiskCopy, Arc<LocalRows>) {
        let long = Duration::from_secs(3_600);
        let config = GroupsConfig {
            node: NodeId(1),
            heartbeat: long,
            election_min: long * 2,
            election_max: long * 3,
            kept_log_bytes: u64::MAX,
            transfer_rate: u64::MAX,
            flush_bytes: u64::MAX,
            flush_interval: long,
            max_proposals: 1,
        };
        let groups = Groups::open(
            config,
            disk.open(),
            Arc::new(NoPartitions),
            Arc::new(NoPeers),
        )
        .await
        .unwrap();
        let rows = Arc::new(LocalRows::default());
        rows.change(
            |store| {
                store
                    .put(StoredRow::new(b"key", 1, b"{}"))
                    .into_iter()
                    .collect()
            },
            |_, _| {},
        )
        .await;
        (
            DiskCopy::new(groups.registry_copy(0).unwrap(), DiskMonitor::default()),
            rows,
        )
    }

    /// The log index up to which the disk is complete.
    fn stored_index(copy: &DiskCopy) -> Option<u64> {
        match copy.copy.rows(b"", usize::MAX).unwrap()? {
            RegistryUpdate::Copy { index, .. } => Some(index),
            RegistryUpdate::Entries { .. } => None,
        }
    }

    #[tokio::test]
    async fn a_disk_that_is_nearly_full_takes_changes_but_no_second_copy_of_all_rows() {
        let (mut copy, rows) = open(&MemoryDisk::new()).await;
        copy.save(&rows, 1).await.unwrap();
        copy.disk_space.set_short(true);
        copy.save(&rows, 2).await.unwrap();
        assert_eq!(stored_index(&copy), Some(2));
        copy.mark_stale();
        copy.save(&rows, 3).await.unwrap();
        assert_eq!(stored_index(&copy), Some(2));
        copy.disk_space.set_short(false);
        copy.save(&rows, 4).await.unwrap();
        assert_eq!(stored_index(&copy), Some(4));
    }

    #[tokio::test]
    async fn after_a_failure_all_rows_are_written_again_only_after_a_pause() {
        let disk = MemoryDisk::new();
        let (mut copy, rows) = open(&disk).await;
        // From here on, every write fails.
        disk.crash();
        assert!(copy.save(&rows, 1).await.is_err());
        assert!(copy.save(&rows, 2).await.is_ok(), "there is no attempt");
        copy.failed_at = copy
            .failed_at
            .map(|failed| failed.saturating_sub(RETRY_DELAY));
        assert!(copy.save(&rows, 3).await.is_err());
    }
}
