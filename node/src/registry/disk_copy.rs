//! The rows on the disk of a node that has no replica of the registry. With them it can answer after a restart, before
//! it reaches another node. If the node has a replica, the replica stores the rows.

use bytes::Bytes;
use callboard_raft::{CopiedChange, Groups, RegistryCopy, RegistryRow, RegistryUpdate};
use callboard_registry::RowChange;
use callboard_storage::Error;

use super::rows::LocalRows;

/// About how many bytes are written or read at once.
const STEP_BYTES: usize = 1 << 20;
/// A whole copy is flushed after this many steps. Otherwise a slow disk would leave much of it in memory a second time.
const STEPS_PER_FLUSH: usize = 4;

pub struct DiskCopy {
    groups: Groups,
    copy: RegistryCopy,
    /// The changes that are not on disk yet. `None`: the disk lacks more than these.
    changes: Option<Vec<CopiedChange>>,
    /// The disk is complete up to this log index.
    index: u64,
}

impl DiskCopy {
    pub fn open(groups: &Groups, recovery_generation: u64) -> Result<Self, Error> {
        let copy = groups.registry_copy(recovery_generation)?;
        Ok(Self { groups: groups.clone(), copy, changes: None, index: 0 })
    }

    /// The rows from this key on. `None`: the disk has no complete copy.
    pub fn load(&mut self, from: Option<&[u8]>) -> Result<Option<RegistryUpdate>, Error> {
        let update = self.copy.rows(from.unwrap_or_default(), STEP_BYTES)?;
        if let Some(RegistryUpdate::Copy { index, next: None, .. }) = update {
            (self.changes, self.index) = (Some(Vec::new()), index);
        }
        Ok(update)
    }

    /// These rows have changed in memory.
    pub fn note(&mut self, changes: &[RowChange]) {
        if let Some(noted) = &mut self.changes {
            noted.extend(changes.iter().map(|change| match &change.after {
                Some(row) => put(&change.key, row.revision, &row.value),
                None => CopiedChange::Delete(Bytes::copy_from_slice(&change.key)),
            }));
        }
    }

    /// From now on, a replica on this node stores the rows.
    pub fn leave_to_replica(&mut self) {
        self.changes = None;
    }

    /// Writes what the disk lacks. `index`: the rows are complete up to this log index; `None`: some are still missing.
    pub async fn save(&mut self, rows: &LocalRows, index: Option<u64>) -> Result<(), Error> {
        match (self.changes.take(), index) {
            (Some(changes), _) if changes.is_empty() && index.is_none_or(|index| index == self.index) => {}
            (Some(changes), _) => self.copy.change(changes, index)?,
            (None, Some(index)) => self.save_all(rows, index).await?,
            (None, None) => return Ok(()),
        }
        (self.changes, self.index) = (Some(Vec::new()), index.unwrap_or(self.index));
        Ok(())
    }

    async fn save_all(&mut self, rows: &LocalRows, index: u64) -> Result<(), Error> {
        self.copy.restart()?;
        let (mut from, mut steps) = (Box::<[u8]>::default(), 0);
        loop {
            let (mut step, mut bytes, mut next) = (Vec::new(), 0, None);
            for (key, row) in rows.read().below_from(b"", &from) {
                if bytes >= STEP_BYTES {
                    next = Some(key.into());
                    break;
                }
                bytes += key.len() + row.value.len();
                step.push(put(key, row.revision, &row.value));
            }
            self.copy.change(step, next.is_none().then_some(index))?;
            match next {
                Some(next) => from = next,
                None => return Ok(()),
            }
            steps += 1;
            match steps % STEPS_PER_FLUSH {
                0 => self.groups.flush().await?,
                _ => tokio::task::yield_now().await,
            }
        }
    }
}

fn put(key: &[u8], revision: u64, value: &[u8]) -> CopiedChange {
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    CopiedChange::Put(RegistryRow { key, revision, value })
}
