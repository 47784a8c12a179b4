//! Reconstructs the rows of one moment from a base and its changes, in bounded memory.
//!
//! The base, a scan of all rows, was read while the cluster served, so a row in it is from some
//! moment of the scan. The changes begin before the scan and end after it. So the last change of a
//! row is its value at the restored moment, and a row without a change had the same value all the
//! time. PostgreSQL repairs a base backup in the same way (manual, "Continuous Archiving").
//!
//! Rows and changes are sorted by the row that they name. A change that deletes many rows names the
//! prefix of their keys or the beginning of their range, and so comes just before them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use callboard_types::{ActorKey, Timestamp};
use futures_util::StreamExt;

use crate::error::{Error, run_blocking};
use crate::reader::{ObjectLine, RestorePoint};
use crate::record::{BackupRecord, RecordChange, RecordName};
use crate::sort::{EntrySorter, MergedEntries, SortEntry};
use crate::store::BackupStore;

/// The bytes of rows that are sorted in memory.
const SORT_BYTES: usize = 32 << 20;

/// The first byte of a sort key, which orders the kinds of rows.
const ACTOR_TYPES: u8 = 1;
const REGISTRY: u8 = 2;
const ACTORS: u8 = 3;
/// The byte that follows the name of an actor.
const STATE: u8 = 1;
const REMINDERS: u8 = 2;

/// The rows of one moment: actor types, the registry by key, and then each actor with its values
/// and its reminders. Values that have expired are among them. The iterator blocks on files, and
/// ends after an error.
pub struct FoldedRows {
    entries: MergedEntries,
    /// The deleted prefixes and ranges that cover the current key.
    deleted: Vec<SortEntry>,
    /// The row that [`FoldedRows::next_if`] read but did not take.
    peeked: Option<BackupRecord>,
    has_failed: bool,
}

/// Feeds the rows of a base and their changes into a sorter.
struct RowFolder<K> {
    sorter: EntrySorter,
    keep: K,
    /// Numbers the entries in the order of the backup, so that the latest change of a row wins.
    sequence: u64,
    /// The logs with a command after the requested moment. Their later commands are left out too,
    /// whatever their clocks.
    ended_logs: BTreeSet<u32>,
}

impl BackupStore {
    /// Reads and checks all objects, and then returns the rows for whose names `keep` is true. They
    /// take about their uncompressed size in `temp_dir`. `progress` gets the stored bytes that are
    /// read so far.
    ///
    /// # Errors
    ///
    /// An object is missing or corrupt, the directory or bucket fails, or [`Error::Temporary`].
    pub async fn fold(
        &self,
        point: &RestorePoint,
        temp_dir: &Path,
        keep: impl Fn(&RecordName) -> bool + Send + Sync + 'static,
        mut progress: impl FnMut(u64) + Send,
    ) -> Result<FoldedRows, Error> {
        let mut folder = RowFolder::new(EntrySorter::new(temp_dir.to_owned(), SORT_BYTES), keep);
        let mut downloads = self.download(point);
        let mut bytes_read = 0_u64;

        while let Some((object, stored)) = downloads.next().await {
            let id = point.summary.id.clone();
            let key = self.key.clone();
            bytes_read = bytes_read.saturating_add(object.entry.bytes);
            folder = run_blocking(move || {
                let add_line =
                    |line: ObjectLine<'_>| folder.add(line, object.until).map_err(temp_file_error);
                object.read_lines(&id, &stored?, key.as_ref(), add_line)?;
                Ok(folder)
            })
            .await?;
            progress(bytes_read);
        }

        run_blocking(move || folder.finish().map_err(temp_file_error)).await
    }
}

impl<K: Fn(&RecordName) -> bool> RowFolder<K> {
    fn new(sorter: EntrySorter, keep: K) -> Self {
        Self {
            sorter,
            keep,
            sequence: 0,
            ended_logs: BTreeSet::new(),
        }
    }

    fn add(&mut self, line: ObjectLine<'_>, until: Timestamp) -> io::Result<()> {
        match line {
            ObjectLine::Row(row, line) => self.set_row(&row.name(), line.to_vec()),
            ObjectLine::Command(command)
                if command.clock > until || self.ended_logs.contains(&command.log) =>
            {
                self.ended_logs.insert(command.log);
                Ok(())
            }
            ObjectLine::Command(command) => command
                .changes
                .iter()
                .try_for_each(|change| self.add_change(change)),
        }
    }

    fn add_change(&mut self, change: &RecordChange) -> io::Result<()> {
        let (key, range_end) = match change {
            RecordChange::Put(row) => {
                let mut line = Vec::new();
                row.write_line(&mut line);
                return self.set_row(&row.name(), line);
            }
            RecordChange::Delete(name) => return self.set_row(name, Vec::new()),
            RecordChange::DeleteAllState(actor) => (actor_key(STATE, actor, ""), Vec::new()),
            RecordChange::DeleteStateRange(actor, keys) => (
                actor_key(STATE, actor, &keys.start),
                actor_key(STATE, actor, &keys.end),
            ),
            RecordChange::DeleteRegistryBelow(prefix) => {
                (sort_key(REGISTRY, &[], prefix), Vec::new())
            }
        };

        self.sequence += 1;
        self.sorter.push(SortEntry {
            key,
            is_row: false,
            sequence: Reverse(self.sequence),
            line: range_end,
        })
    }

    /// Records a new value of a row. An empty `line` deletes the row.
    fn set_row(&mut self, name: &RecordName, line: Vec<u8>) -> io::Result<()> {
        if !(self.keep)(name) {
            return Ok(());
        }

        let key = match name {
            RecordName::ActorType {
                namespace,
                actor_type,
            } => sort_key(ACTOR_TYPES, &[namespace.as_str()], actor_type.as_bytes()),
            RecordName::Registry { key } => sort_key(REGISTRY, &[], key),
            RecordName::State { actor, key } => actor_key(STATE, actor, key),
            RecordName::Reminder { actor, name } => actor_key(REMINDERS, actor, name),
        };

        self.sequence += 1;
        self.sorter.push(SortEntry {
            key,
            is_row: true,
            sequence: Reverse(self.sequence),
            line,
        })
    }

    fn finish(self) -> io::Result<FoldedRows> {
        Ok(FoldedRows {
            entries: self.sorter.finish()?,
            deleted: Vec::new(),
            peeked: None,
            has_failed: false,
        })
    }
}

fn actor_key(kind: u8, actor: &ActorKey, name: &str) -> Vec<u8> {
    let rest = [[kind].as_slice(), name.as_bytes()].concat();
    sort_key(
        ACTORS,
        &[&*actor.namespace, &*actor.actor_type, &*actor.actor_id],
        &rest,
    )
}

/// Encodes a key that sorts in the order of its parts. Each of `texts` ends with two NULs, and a
/// NUL within it is followed by 1.
fn sort_key(kind: u8, texts: &[&str], rest: &[u8]) -> Vec<u8> {
    let mut key =
        Vec::with_capacity(texts.iter().map(|text| text.len() + 3).sum::<usize>() + rest.len() + 1);
    key.push(kind);
    for text in texts {
        for byte in text.bytes() {
            key.push(byte);
            if byte == 0 {
                key.push(1);
            }
        }
        key.extend_from_slice(&[0, 0]);
    }
    key.extend_from_slice(rest);
    key
}

fn temp_file_error(error: io::Error) -> Error {
    Error::Temporary(error.to_string())
}

impl FoldedRows {
    /// The fraction of the rows that has been consumed, from 0 to 1.
    pub fn fraction(&self) -> f64 {
        if self.entries.total == 0 {
            1.0
        } else {
            self.entries.consumed as f64 / self.entries.total as f64
        }
    }

    /// An upper bound on the total number of rows.
    pub fn max_rows(&self) -> u64 {
        self.entries.total
    }

    /// Takes the next row only if it satisfies `predicate`.
    ///
    /// # Errors
    ///
    /// [`Error::Temporary`].
    pub fn next_if(
        &mut self,
        predicate: impl FnOnce(&BackupRecord) -> bool,
    ) -> Result<Option<BackupRecord>, Error> {
        self.peeked = self.next().transpose()?;
        Ok(self.peeked.take_if(|row| predicate(row)))
    }

    fn next_row(&mut self) -> io::Result<Option<BackupRecord>> {
        if let Some(row) = self.peeked.take() {
            return Ok(Some(row));
        }

        while let Some(entry) = self.entries.take_next()? {
            self.deleted.retain(|deletion| deletion.deletes(&entry.key));
            let latest_deletion = self
                .deleted
                .iter()
                .map(|deletion| deletion.sequence.0)
                .max()
                .unwrap_or(0);
            if !entry.is_row {
                self.deleted.push(entry);
            } else if entry.sequence.0 > latest_deletion && !entry.line.is_empty() {
                return Ok(Some(BackupRecord::from_line(&entry.line)?));
            }
        }
        Ok(None)
    }
}

impl Iterator for FoldedRows {
    type Item = Result<BackupRecord, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let row = self.next_row().map_err(temp_file_error);
        self.has_failed = row.is_err();
        row.transpose()
    }
}

#[cfg(test)]
mod tests;
