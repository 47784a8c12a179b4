//! Linearizable reads of stored rows. They need no round trip to other replicas, unless
//! `--reads index` is set.
//!
//! A write is acknowledged only after this replica has applied it, so the replica has the latest
//! data as long as it owns the partition. The owner checks its lease before and after the read; the
//! second check catches a process that was paused in between. The lease relies on clocks that run
//! about equally fast. `--reads index` does not: there a quorum confirms for each read that this
//! replica still leads.
//!
//! Both ways are described in Ongaro, "Consensus: Bridging Theory and Practice", 2014, sections 6.4
//! and 6.4.1.

use std::time::Duration;

use callboard_actors_core::carried_state::{MAX_CARRIED_BYTES, MAX_CARRIED_KEYS};
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_config::ReadMode;
use callboard_machine::partition::{
    CommandRejection, PartitionCommand, PartitionResponse, StateValue, StoredReminder,
};
use callboard_raft::{
    ActorQuery, ActorRow, OwnerLease, PartitionReader, PartitionReplica, ProposeError, RowLimit,
    StateRow,
};
use std::collections::HashMap;
use std::sync::Arc;

use callboard_storage::{CacheLookup, ScanReach};
use callboard_types::{ActorKey, Timestamp};
use parking_lot::Mutex;

use crate::protocol::owner_error::Error;
pub use crate::protocol::scan::ScanPosition;
use crate::protocol::scan::{
    self, ListedRow, PAGE_BYTES, PartitionScan, ReminderRow, RowList, ScanPage, ScanRows,
};

/// How long to wait for the quorum. Without its response, this node does not count as the owner.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// How many state keys a list of actors names for each actor.
const MAX_LISTED_KEYS: usize = 1_000;
/// How many rows are read at a time for a page, at most.
const ROWS_PER_READ: usize = 64;

/// Of how many actors the owner remembers the number of reminders.
const MAX_REMINDER_BOUNDS: usize = 1_024;

/// The reads of one epoch. They need no lock of the owner: only the store and the lease.
#[derive(Clone)]
pub(crate) struct OwnerReads {
    partition: PartitionReplica,
    reader: PartitionReader,
    lease: OwnerLease,
    mode: ReadMode,
    /// For actors that have got reminders lately: how many they have at most.
    reminder_bounds: Arc<Mutex<HashMap<ActorKey, usize>>>,
}

impl OwnerReads {
    pub fn new(partition: PartitionReplica, lease: OwnerLease, mode: ReadMode) -> Self {
        Self {
            reader: partition.reader(),
            partition,
            lease,
            mode,
            reminder_bounds: Arc::default(),
        }
    }

    /// Reads the value of one state key. Returns `None` if there is none, or it has expired.
    pub async fn state(&self, actor: &ActorKey, key: &str) -> Result<Option<StateValue>, Error> {
        let from_disk = move || {
            let (actor, key) = (actor.clone(), key.to_owned());
            move |reader: &PartitionReader| reader.state(&actor, &key, clock::wall())
        };
        self.get(
            move |reader| reader.cached_state(actor, key, clock::wall()),
            from_disk,
        )
        .await
    }

    /// Reads all values of an actor. Returns `None` if it is too large to be sent along with a
    /// turn, or if the store would need long to find that out.
    pub async fn small_state(&self, actor: &ActorKey) -> Result<Option<Vec<StateRow>>, Error> {
        const LIMIT: RowLimit = RowLimit {
            rows: MAX_CARRIED_KEYS,
            bytes: MAX_CARRIED_BYTES,
        };

        let from_disk = move || {
            let actor = actor.clone();
            move |reader: &PartitionReader| match reader.try_actor_state(
                &actor,
                LIMIT,
                ScanReach::Disk,
                clock::wall(),
            )? {
                CacheLookup::Hit(rows) => Ok(rows),
                CacheLookup::Miss => Ok(None),
            }
        };

        self.get(
            move |reader| reader.try_actor_state(actor, LIMIT, ScanReach::Memory, clock::wall()),
            from_disk,
        )
        .await
    }

    pub async fn reminder(
        &self,
        actor: &ActorKey,
        name: &str,
    ) -> Result<Option<StoredReminder>, Error> {
        let from_disk = move || {
            let (actor, name) = (actor.clone(), name.to_owned());
            move |reader: &PartitionReader| reader.reminder(&actor, &name)
        };
        self.get(move |reader| reader.cached_reminder(actor, name), from_disk)
            .await
    }

    /// Reads the first `limit` reminders of one actor, ordered by name. Fails if they are too large
    /// for one response.
    pub async fn reminders(
        &self,
        actor: &ActorKey,
        limit: usize,
    ) -> Result<Vec<(String, StoredReminder)>, Error> {
        let actor_key = actor.clone();
        let read = move |reader: &PartitionReader| {
            let read = |last: Option<&ReminderRow>, max_rows| {
                let last = last.map(|(actor, name, _)| (actor.clone(), name.clone()));
                reader.scan_reminders(Some(&actor_key), last.as_ref(), max_rows)
            };
            fill_page(limit, read, ReminderRow::size)
        };

        let (rows, more) = self.scan(read).await?;
        if more {
            let reason = format!(
                "the actor's reminders are too much for one answer, which holds {PAGE_BYTES} bytes"
            );
            return Err(Error::TooLarge(reason));
        }
        Ok(rows
            .into_iter()
            .map(|(_, name, reminder)| (name, reminder))
            .collect())
    }

    /// Fails unless the actor may get `added` more reminders, and counts them as added. It has
    /// `uncommitted` more than the store, which were admitted before.
    ///
    /// A count reads all reminders of the actor, and the tombstones of its deleted ones. So it is
    /// repeated only when the additions since the last one could have reached the limit.
    pub async fn admit_reminders(
        &self,
        actor: &ActorKey,
        uncommitted: usize,
        added: usize,
        limit: usize,
    ) -> Result<(), Error> {
        if let Some(bound) = self.reminder_bounds.lock().get_mut(actor)
            && *bound + added <= limit
        {
            *bound += added;
            return Ok(());
        }

        let key = actor.clone();
        let stored = self
            .scan(move |reader| reader.count_reminders(&key, limit))
            .await?;
        let count = stored + uncommitted;
        if count + added > limit {
            return Err(Error::TooManyReminders(limit));
        }

        let mut bounds = self.reminder_bounds.lock();
        if bounds.len() >= MAX_REMINDER_BOUNDS {
            bounds.clear();
        }
        bounds.insert(actor.clone(), count + added);
        Ok(())
    }

    /// Reads one page of a list that covers all actors of the partition. No actor is activated.
    pub async fn list(&self, scan: &PartitionScan) -> Result<ScanPage, Error> {
        if let RowList::State {
            only_actor: Some(actor),
            ..
        } = &scan.list
            && self.partition.hold().covers(actor)
        {
            return Err(CommandRejection::Restoring.into());
        }

        let scan = scan.clone();
        self.scan(move |reader| read_page(reader, &scan, clock::wall()))
            .await
    }

    /// Proves that this node owns the partition and that the log commits: the lease is valid, and a
    /// command that changes nothing has been applied.
    pub async fn prove_ownership(&self) -> Result<(), Error> {
        self.lease.check()?;

        let noop = PartitionCommand::Noop {
            epoch: self.lease.epoch(),
        };
        match self.partition.propose(noop).await {
            Ok(PartitionResponse::Done) => Ok(self.lease.check()?),
            Ok(PartitionResponse::Fenced { .. }) | Err(ProposeError::NotReady { .. }) => {
                Err(Error::NotServing(self.partition.id()))
            }
            Ok(PartitionResponse::Claimed { .. } | PartitionResponse::Rejected(_)) => {
                Err(Error::Unknown("the log answered another command".into()))
            }
            Err(ProposeError::Unknown) => {
                Err(Error::Unknown("no answer from the partition's log".into()))
            }
            Err(ProposeError::Stopped(_)) => {
                Err(Error::Unknown("the partition's log has stopped".into()))
            }
            Err(ProposeError::Corrupt(reason)) => Err(Error::Storage(reason)),
        }
    }

    /// Reads from the store's memory with `cached`. After a miss, `from_disk` builds a closure that
    /// owns its arguments, which then runs on a blocking thread, so that other calls do not wait
    /// for the disk.
    async fn get<R, F>(
        &self,
        cached: impl FnOnce(&PartitionReader) -> Result<CacheLookup<R>, callboard_storage::Error>,
        from_disk: impl FnOnce() -> F,
    ) -> Result<R, Error>
    where
        R: Send + 'static,
        F: FnOnce(&PartitionReader) -> Result<R, callboard_storage::Error> + Send + 'static,
    {
        self.check_ownership().await?;
        let CacheLookup::Hit(row) = cached(&self.reader).map_err(storage_error)? else {
            return Box::pin(self.read_from_disk(from_disk())).await;
        };
        self.lease.check()?;
        Ok(row)
    }

    /// Reads many rows, on a blocking thread because the disk may be slow.
    pub async fn scan<R: Send + 'static>(
        &self,
        read: impl FnOnce(&PartitionReader) -> Result<R, callboard_storage::Error> + Send + 'static,
    ) -> Result<R, Error> {
        self.check_ownership().await?;
        self.read_from_disk(read).await
    }

    /// The rows of the replica, without a check of the lease.
    pub fn reader(&self) -> &PartitionReader {
        &self.reader
    }

    /// Reads on a blocking thread, and then checks the lease. The caller must have called
    /// [`check_ownership`](Self::check_ownership).
    async fn read_from_disk<R: Send + 'static>(
        &self,
        read: impl FnOnce(&PartitionReader) -> Result<R, callboard_storage::Error> + Send + 'static,
    ) -> Result<R, Error> {
        let reader = self.reader.clone();
        let rows = spawn_blocking(move || read(&reader)).await;
        let rows = rows
            .map_err(|error| Error::Storage(error.to_string()))?
            .map_err(storage_error)?;
        self.lease.check()?;
        Ok(rows)
    }

    /// Checks that this node owns the partition, with a quorum if `--reads index` is set.
    async fn check_ownership(&self) -> Result<(), Error> {
        self.lease.check()?;
        match self.mode {
            ReadMode::Lease => Ok(()),
            ReadMode::Index => {
                match tokio::time::timeout(QUORUM_TIMEOUT, self.partition.confirm()).await {
                    Ok(Ok(())) => Ok(()),
                    Ok(Err(_unconfirmed)) => Err(Error::NotServing(self.partition.id())),
                    Err(_elapsed) => Err(Error::NotServing(self.partition.id())),
                }
            }
        }
    }
}

fn storage_error(error: callboard_storage::Error) -> Error {
    Error::Storage(error.to_string())
}

/// Reads one page of the list that `scan` names.
fn read_page(
    reader: &PartitionReader,
    scan: &PartitionScan,
    now: Timestamp,
) -> Result<ScanPage, callboard_storage::Error> {
    let limit = scan.limit;
    let (rows, more) = match &scan.list {
        RowList::State { only_actor, after } => {
            let read = |last: Option<&StateRow>, max_rows| {
                let last = last.map(|row| (row.actor.clone(), row.key.clone()));
                reader.scan_state(
                    only_actor.as_ref(),
                    last.as_ref().or(after.as_ref()),
                    max_rows,
                    now,
                )
            };
            let (rows, more) = fill_page(limit, read, StateRow::size)?;
            (ScanRows::State(rows), more)
        }
        RowList::Actors { filter, after } => {
            let read = |last: Option<&ActorRow>, max_rows| {
                let query = ActorQuery {
                    namespace: &filter.namespace,
                    actor_type: filter.actor_type.as_deref(),
                    id_prefix: &filter.id_prefix,
                    after: last.map(|row| &row.actor).or(after.as_ref()),
                    limit: max_rows,
                    keys_per_actor: MAX_LISTED_KEYS,
                };
                reader.scan_actors(&query, now)
            };
            let (rows, more) = fill_page(limit, read, ActorRow::size)?;
            (ScanRows::Actors(rows), more)
        }
        RowList::Reminders { after } => {
            let read = |last: Option<&ReminderRow>, max_rows| {
                let last = last.map(|(actor, name, _)| (actor.clone(), name.clone()));
                reader.scan_reminders(None, last.as_ref().or(after.as_ref()), max_rows)
            };
            let (rows, more) = fill_page(limit, read, ReminderRow::size)?;
            (ScanRows::Reminders(rows), more)
        }
        RowList::Due { after } => {
            let read = |last: Option<&ReminderRow>, max_rows| {
                let last = last.map(scan::due_cursor);
                reader.list_due(last.as_ref().or(after.as_ref()), max_rows)
            };
            let (rows, more) = fill_page(limit, read, ReminderRow::size)?;
            (ScanRows::Reminders(rows), more)
        }
        RowList::Dropped => (ScanRows::Dropped(reader.dropped_firings(limit)?), false),
    };
    Ok(ScanPage { rows, more })
}

/// Fills a page: calls `read` with the last row until there are `limit` rows, no more rows, or
/// [`PAGE_BYTES`]. Returns the rows, and whether more did not fit. `read` may return fewer rows
/// than requested, and returns none at the end.
fn fill_page<R, E>(
    limit: usize,
    read: impl Fn(Option<&R>, usize) -> Result<Vec<R>, E>,
    size: impl Fn(&R) -> usize,
) -> Result<(Vec<R>, bool), E> {
    let mut rows: Vec<R> = Vec::new();
    let mut bytes = 0;
    while rows.len() < limit {
        let found = read(rows.last(), ROWS_PER_READ.min(limit - rows.len()))?;
        if found.is_empty() {
            break;
        }

        for row in found {
            if bytes >= PAGE_BYTES {
                return Ok((rows, true));
            }
            bytes += size(&row);
            rows.push(row);
        }
    }
    Ok((rows, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills a page from rows of the given sizes, and returns their indices. As a reader does, it
    /// returns only the rows that reach a limit of bytes.
    fn page_of(sizes: &[usize], after: usize, limit: usize) -> (Vec<usize>, bool) {
        let all: Vec<_> = sizes.iter().copied().enumerate().collect();
        let read = |last: Option<&(usize, usize)>, step: usize| {
            let from = last.map_or(after, |(at, _)| at + 1);
            let mut bytes = 0_usize;
            let fits = |(_, size): &(usize, usize)| {
                let fits = bytes < PAGE_BYTES / 4;
                bytes += size;
                fits
            };
            Ok::<_, ()>(
                all[from..]
                    .iter()
                    .copied()
                    .take(step)
                    .take_while(fits)
                    .collect(),
            )
        };
        let (rows, more) = fill_page(limit, read, |(_, size)| *size).unwrap();
        (rows.into_iter().map(|(at, _)| at).collect(), more)
    }

    #[test]
    fn a_page_ends_at_its_limit_or_with_the_last_row() {
        let sizes = [1; ROWS_PER_READ * 2 + 5];
        assert_eq!(
            page_of(&sizes, 0, ROWS_PER_READ + 1),
            ((0..=ROWS_PER_READ).collect(), false)
        );
        assert_eq!(
            page_of(&sizes, 0, 1_000),
            ((0..sizes.len()).collect(), false)
        );
        assert_eq!(page_of(&sizes, 0, 0), (vec![], false));
        assert_eq!(page_of(&[], 0, 10), (vec![], false));
    }

    #[test]
    fn rows_without_room_come_on_the_next_page() {
        let (half, whole) = (PAGE_BYTES / 2, PAGE_BYTES);
        assert_eq!(page_of(&[half, half, 1], 0, 10), (vec![0, 1], true));
        assert_eq!(page_of(&[half, half, 1], 2, 10), (vec![2], false));
        assert_eq!(
            page_of(&[half, 1, whole, 1], 0, 10),
            (vec![0, 1, 2], true),
            "the third one reaches the limit"
        );
        assert_eq!(
            page_of(&[whole * 3, 1], 0, 10),
            (vec![0], true),
            "a row that is larger than a page comes alone"
        );
        assert_eq!(page_of(&[whole * 3, 1], 1, 10), (vec![1], false));
        assert_eq!(page_of(&[whole * 3], 0, 1), (vec![0], false));
    }
}
