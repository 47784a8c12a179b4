//! Reads of one partition's applied rows.
//!
//! A read shows the state of this replica, which may be old: it is linearizable only between two
//! successful checks of an [`OwnerLease`](crate::OwnerLease). Expired values are hidden by the
//! later of the caller's clock and the partition's own, so that a value that has expired once stays
//! expired. Calls may read the disk, so they belong on a blocking thread. Those whose names begin
//! with `cached` never do.
//!
//! A witness is a replica that has met corrupt rows, and has skipped log entries since. It reads
//! only single state keys that none of them changes; all other reads fail.
//!
//! Listing actors seeks from actor to actor (`seek`), so an actor with a million keys costs as
//! little as one with few.
//!
//! Values may be large. So a list of rows ends not only at the caller's limit but also at
//! [`SCAN_BYTES`]. The caller continues from its last row, until it gets none.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::partition::{
    DroppedFiring, IntentId, StateValue, StoredReminder, is_visible,
};
use callboard_storage::{
    CacheLookup, Error, KeyValue, ScanReach, StateDb, StateTable, StateView, keyspace,
};
use callboard_types::{ActorKey, Epoch, HashRange, Timestamp};

use super::SCAN_STEP;
use super::group_state::GroupState;
use super::partition_tables::{PartitionHeader, decode_state_value};
use super::range_view::RangeView;
use super::state_machine::LiveHeader;
use crate::convert::{Storable, corrupt};

mod seek;
mod topics;

use seek::ActorSeek;

/// The maximum number of rows that a scan returns, even if its caller requests more.
pub const MAX_SCAN: usize = 10_000;
/// The byte limit of a scan. The row that reaches it is the last one returned.
pub(crate) const SCAN_BYTES: usize = 1 << 20;

/// A row of actor state, as listed.
#[derive(Debug, Clone, PartialEq)]
pub struct StateRow {
    /// The actor that has the key.
    pub actor: ActorKey,
    /// The state key, as the app gave it.
    pub key: String,
    /// The value, which was visible when it was read.
    pub value: StateValue,
}

/// The limits on a read of a whole actor.
#[derive(Debug, Clone, Copy)]
pub struct RowLimit {
    /// The maximum number of state keys.
    pub rows: usize,
    /// The maximum total size of the stored values, each with a header of a few bytes.
    pub bytes: usize,
}

/// The position of a scan by due time: everything before it has been read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DueCursor {
    /// The due time of the last reminder that was read. It is compared first.
    pub due: Timestamp,
    /// The actor of that reminder.
    pub actor: ActorKey,
    /// That reminder's name within the actor.
    pub name: String,
}

/// A row of the due-time index, without the reminder's request and data.
#[derive(Debug, Clone, PartialEq)]
pub struct DueReminder {
    /// Which reminder is due, and when. The next page begins after it.
    pub cursor: DueCursor,
    /// Log index of the entry that created the reminder.
    pub reminder_version: u64,
    /// The occurrence that is due, from 1.
    pub occurrence: u64,
}

/// The filter and page size for listing actors.
#[derive(Debug, Clone)]
pub struct ActorQuery<'a> {
    /// The namespace to search.
    pub namespace: &'a str,
    /// The actor type, or `None` for all types.
    pub actor_type: Option<&'a str>,
    /// The prefix that actor ids must have.
    pub id_prefix: &'a str,
    /// The last actor of the previous page.
    pub after: Option<&'a ActorKey>,
    /// Actors per page; [`MAX_SCAN`] at most, and fewer if their keys are large.
    pub limit: usize,
    /// State keys listed per actor.
    pub keys_per_actor: usize,
}

/// An actor that has state or reminders.
#[derive(Debug, Clone, PartialEq)]
pub struct ActorRow {
    /// The actor, which need not be active.
    pub actor: ActorKey,
    /// The first of its visible state keys.
    pub keys: Vec<String>,
    /// Whether the actor may have more keys than `keys`.
    pub more_keys: bool,
    /// The number of its reminders, counted up to [`MAX_SCAN`].
    pub reminders: usize,
}

/// Reads the applied rows of one partition's replica. Calls may block on the disk.
#[derive(Clone)]
pub struct PartitionReader {
    db: Arc<dyn StateDb>,
    state: Arc<GroupState>,
    live_header: Arc<LiveHeader>,
    /// The range set by [`PartitionReader::within`].
    within: Option<HashRange>,
}

impl PartitionReader {
    pub(crate) fn new(
        db: Arc<dyn StateDb>,
        state: Arc<GroupState>,
        live_header: Arc<LiveHeader>,
    ) -> Self {
        Self {
            db,
            state,
            live_header,
            within: None,
        }
    }

    /// Returns a reader that lists only the actors of `range`, even if this replica has not applied
    /// that split yet.
    #[must_use]
    pub fn within(&self, range: HashRange) -> Self {
        Self {
            within: Some(range),
            ..self.clone()
        }
    }

    /// Returns the narrower of the replica's own range and the one set by `within`.
    fn range(&self) -> Option<HashRange> {
        self.state
            .range()
            .into_iter()
            .chain(self.within)
            .max_by_key(|range| range.modulus)
    }

    /// The highest proposer clock applied. Values that have expired by it are never returned.
    ///
    /// # Errors
    ///
    /// Never fails: the clock is in memory.
    pub fn clock(&self) -> Result<Timestamp, Error> {
        Ok(self.live_header.clock())
    }

    /// The revision of the last applied entry.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn revision(&self) -> Result<u64, Error> {
        let header = PartitionHeader::read(&*self.db.view()?, self.state.prefixes().system)?;
        Ok(header
            .revision_offset
            .saturating_add(self.state.applied_index().unwrap_or(0)))
    }

    /// Reads a state value, unless it has expired at `max(now, clock())`.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn state(
        &self,
        actor: &ActorKey,
        key: &str,
        now: Timestamp,
    ) -> Result<Option<StateValue>, Error> {
        let clock = now.max(self.live_header.clock());
        self.check_key(actor, key)?;
        let row = self.db.get(
            StateTable::State,
            &keyspace::actor_state(self.state.row_prefix(), actor, key),
        )?;
        visible_value(row, clock)
    }

    /// Reads a value like [`state`](Self::state), but only if the store can do so from memory.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn cached_state(
        &self,
        actor: &ActorKey,
        key: &str,
        now: Timestamp,
    ) -> Result<CacheLookup<Option<StateValue>>, Error> {
        let clock = now.max(self.live_header.clock());
        self.check_key(actor, key)?;
        let row = self.db.get_cached(
            StateTable::State,
            &keyspace::actor_state(self.state.row_prefix(), actor, key),
        )?;
        row.try_map(|row| visible_value(row, clock))
    }

    /// Scans visible rows in key order, after `(actor, key)`. `only_actor` restricts the scan to
    /// one actor.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn scan_state(
        &self,
        only_actor: Option<&ActorKey>,
        after: Option<&(ActorKey, String)>,
        limit: usize,
        now: Timestamp,
    ) -> Result<Vec<StateRow>, Error> {
        let row_prefix = self.state.row_prefix();
        let range = match only_actor {
            Some(actor) => keyspace::actor_range(row_prefix, actor),
            None => keyspace::prefix_range(row_prefix),
        };
        let after = after.map(|(actor, key)| keyspace::actor_state(row_prefix, actor, key));
        let clock = now.max(self.live_header.clock());

        let mut rows = Vec::new();
        self.scan(
            StateTable::State,
            range_after(range, after),
            limit,
            |(key, row)| {
                let value = decode_state_value(row)?;
                let is_live = is_visible(&value, clock);
                if is_live {
                    let (_, actor, key) = keyspace::parse_actor_state(key)?;
                    rows.push(StateRow { actor, key, value });
                }
                Ok(is_live)
            },
        )?;
        Ok(rows)
    }

    /// Reads all visible rows of one actor at one moment, in key order.
    ///
    /// Returns `None` if the store has more for the actor than `limit` allows, including expired
    /// rows.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn actor_state(
        &self,
        actor: &ActorKey,
        limit: RowLimit,
        now: Timestamp,
    ) -> Result<Option<Vec<StateRow>>, Error> {
        let clock = now.max(self.live_header.clock());
        let range = keyspace::actor_range(self.state.row_prefix(), actor);

        let mut rows = BoundedRows::new(limit);
        self.checked_db()?
            .visit(StateTable::State, range, &mut |key, row| {
                rows.push(key, row)
            })?;
        rows.into_visible(clock)
    }

    /// Tries [`actor_state`](Self::actor_state), but gives up if the scan is not cheap.
    ///
    /// An actor with many deleted keys misses every time, whatever the `reach`: see
    /// [`StateDb::visit_short`]. So this is only for a fast path, and for callers that can do
    /// without the rows.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn try_actor_state(
        &self,
        actor: &ActorKey,
        limit: RowLimit,
        reach: ScanReach,
        now: Timestamp,
    ) -> Result<CacheLookup<Option<Vec<StateRow>>>, Error> {
        let clock = now.max(self.live_header.clock());
        let range = keyspace::actor_range(self.state.row_prefix(), actor);

        let mut rows = BoundedRows::new(limit);
        let lookup =
            self.checked_db()?
                .visit_short(StateTable::State, range, reach, &mut |key, row| {
                    rows.push(key, row)
                })?;
        lookup.try_map(|()| rows.into_visible(clock))
    }

    /// Reads one reminder with its data. Returns `None` if the actor has none of this name.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or the row is corrupt.
    pub fn reminder(&self, actor: &ActorKey, name: &str) -> Result<Option<StoredReminder>, Error> {
        let row = self.checked_db()?.get(
            StateTable::Reminder,
            &keyspace::reminder(self.state.row_prefix(), actor, name),
        )?;
        row.map(|row| StoredReminder::decode(&row)).transpose()
    }

    /// Reads a reminder like [`reminder`](Self::reminder), but only if the store can do so from
    /// memory.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or the row is corrupt.
    pub fn cached_reminder(
        &self,
        actor: &ActorKey,
        name: &str,
    ) -> Result<CacheLookup<Option<StoredReminder>>, Error> {
        let row = self.checked_db()?.get_cached(
            StateTable::Reminder,
            &keyspace::reminder(self.state.row_prefix(), actor, name),
        )?;
        row.try_map(|row| row.map(|row| StoredReminder::decode(&row)).transpose())
    }

    /// Scans reminders in key order, after `(actor, name)`. `only_actor` restricts the scan to one
    /// actor.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn scan_reminders(
        &self,
        only_actor: Option<&ActorKey>,
        after: Option<&(ActorKey, String)>,
        limit: usize,
    ) -> Result<Vec<(ActorKey, String, StoredReminder)>, Error> {
        let row_prefix = self.state.row_prefix();
        let range = match only_actor {
            Some(actor) => keyspace::actor_reminders_range(row_prefix, actor),
            None => keyspace::reminders_range(row_prefix),
        };
        let after = after.map(|(actor, name)| keyspace::reminder(row_prefix, actor, name));

        let mut rows = Vec::new();
        self.scan(
            StateTable::Reminder,
            range_after(range, after),
            limit,
            |(key, row)| {
                let (_, actor, name) = keyspace::parse_reminder(key)?;
                rows.push((actor, name, StoredReminder::decode(row)?));
                Ok(true)
            },
        )?;
        Ok(rows)
    }

    /// Counts the actor's reminders, up to `max`.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn count_reminders(&self, actor: &ActorKey, max: usize) -> Result<usize, Error> {
        let mut count = 0;
        let range = keyspace::actor_reminders_range(self.state.row_prefix(), actor);
        if max > 0 {
            self.checked_db()?
                .visit(StateTable::Reminder, range, &mut |_, _| {
                    count += 1;
                    count < max
                })?;
        }
        Ok(count)
    }

    /// Scans reminders by due time, strictly after `after`.
    ///
    /// # Errors
    ///
    /// The store cannot be read, a row is corrupt, or the index names a reminder that is not there.
    pub fn scan_due(
        &self,
        after: Option<&DueCursor>,
        limit: usize,
    ) -> Result<Vec<DueReminder>, Error> {
        self.read_due(
            after,
            limit,
            |_| true,
            |cursor, reminder| DueReminder {
                cursor,
                reminder_version: reminder.reminder_version,
                occurrence: reminder.occurrence,
            },
        )
    }

    /// Lists reminders by due time, with their actors and names but without their data. Those of
    /// internal services, such as workflows, are left out.
    ///
    /// # Errors
    ///
    /// As for [`scan_due`](Self::scan_due).
    pub fn list_due(
        &self,
        after: Option<&DueCursor>,
        limit: usize,
    ) -> Result<Vec<(ActorKey, String, StoredReminder)>, Error> {
        let is_listed = |key: &[u8]| {
            !keyspace::parse_due(key).is_ok_and(|(_, _, actor, _)| actor.is_service_key())
        };
        self.read_due(after, limit, is_listed, |cursor, mut reminder| {
            reminder.spec.data = None;
            (cursor.actor, cursor.name, reminder)
        })
    }

    /// Reads a page of the due index and its reminders. `project` keeps only a part of each row,
    /// because there are many reminders and some have large data.
    fn read_due<R>(
        &self,
        after: Option<&DueCursor>,
        limit: usize,
        is_wanted: impl Fn(&[u8]) -> bool,
        project: impl Fn(DueCursor, StoredReminder) -> R,
    ) -> Result<Vec<R>, Error> {
        let row_prefix = self.state.row_prefix();
        // One view for both reads, so that a reminder whose due time changes meanwhile is found in
        // exactly one place.
        let view = self.view()?;
        let after =
            after.map(|cursor| keyspace::due(row_prefix, cursor.due, &cursor.actor, &cursor.name));
        let range = range_after(keyspace::due_range(row_prefix), after);

        let mut keys = Vec::new();
        view.visit(StateTable::Reminder, range, &mut |key, _| {
            keys.extend(is_wanted(key).then(|| Bytes::copy_from_slice(key)));
            keys.len() < limit.min(MAX_SCAN)
        })?;

        keys.iter()
            .take(limit)
            .map(|key| {
                let (_, due, actor, name) = keyspace::parse_due(key)?;
                let row = view.get(
                    StateTable::Reminder,
                    &keyspace::reminder(row_prefix, &actor, &name),
                )?;
                let row = row.ok_or_else(|| {
                    corrupt(
                        "due index",
                        format!("reminder {name} of {actor} is not there"),
                    )
                })?;
                Ok(project(
                    DueCursor { due, actor, name },
                    StoredReminder::decode(&row)?,
                ))
            })
            .collect()
    }

    /// Returns the firings that were dropped because of their failure policy, newest first.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn dropped_firings(&self, limit: usize) -> Result<Vec<DroppedFiring>, Error> {
        let range = keyspace::dropped_firings_range(self.state.prefixes().system);
        let rows = self
            .checked_db()?
            .scan_back(StateTable::System, range, limit.min(MAX_SCAN))?;
        rows.iter()
            .map(|(_, row)| DroppedFiring::decode(row))
            .collect()
    }

    /// Returns the first intents of a range, each with its record. An intent notes a write that an
    /// owner has held only in memory.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a key is corrupt.
    pub fn intents(&self, ids: Range<IntentId>) -> Result<Vec<(IntentId, Bytes)>, Error> {
        let key =
            |id: IntentId| keyspace::intent(self.state.prefixes().system, id.epoch.0, id.number);

        let mut intents = Vec::new();
        for (key, record) in
            self.checked_db()?
                .scan(StateTable::System, key(ids.start)..key(ids.end), SCAN_STEP)?
        {
            let (_, epoch, number) = keyspace::parse_intent(&key)?;
            intents.push((
                IntentId {
                    epoch: Epoch(epoch),
                    number,
                },
                record,
            ));
        }
        Ok(intents)
    }

    /// Lists the actors that have visible state or reminders, in key order. The entries of internal
    /// services, such as workflows, are left out.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn scan_actors(
        &self,
        query: &ActorQuery<'_>,
        now: Timestamp,
    ) -> Result<Vec<ActorRow>, Error> {
        let clock = now.max(self.live_header.clock());
        let mut seek = ActorSeek::new(Box::new(self.view()?), self.state.row_prefix(), query);

        let mut rows = Vec::new();
        let mut bytes = 0;
        while rows.len() < query.limit.min(MAX_SCAN) && bytes < SCAN_BYTES {
            let Some(actor) = seek.next()? else { break };
            let row = seek.describe(actor, query.keys_per_actor, clock)?;
            if !row.keys.is_empty() || row.more_keys || row.reminders > 0 {
                bytes += row.keys.iter().map(String::len).sum::<usize>();
                rows.push(row);
            }
        }
        Ok(rows)
    }

    /// Returns the store, or fails if this replica is a witness and has skipped entries.
    fn checked_db(&self) -> Result<&dyn StateDb, Error> {
        if self.state.is_witness() {
            Err(outdated_error())
        } else {
            Ok(&*self.db)
        }
    }

    /// Returns a point-in-time view of the rows of the partition's own actors.
    fn view(&self) -> Result<RangeView<Box<dyn StateView>>, Error> {
        Ok(RangeView::new(self.checked_db()?.view()?, self.range()))
    }

    /// Fails if a skipped entry may have changed this key.
    fn check_key(&self, actor: &ActorKey, key: &str) -> Result<(), Error> {
        if self.state.is_witness() && self.state.skipped.lock().covers(actor, key) {
            Err(outdated_error())
        } else {
            Ok(())
        }
    }

    /// Passes the rows of `range` to `accept` until it has accepted `limit` rows or [`SCAN_BYTES`].
    fn scan(
        &self,
        table: StateTable,
        mut range: Range<Bytes>,
        limit: usize,
        mut accept: impl FnMut(&KeyValue) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let limit = limit.min(MAX_SCAN);
        let mut accepted = 0;
        let mut bytes = 0;

        while accepted < limit && bytes < SCAN_BYTES {
            let step = self.read_step(table, range.clone())?;
            let Some((last, _)) = step.last() else { break };
            range.start = keyspace::after(last);

            for pair in &step {
                if accepted < limit && bytes < SCAN_BYTES && accept(pair)? {
                    let (key, value) = pair;
                    accepted += 1;
                    bytes += key.len() + value.len();
                }
            }
        }
        Ok(())
    }

    /// Reads the first rows of `range`: [`SCAN_STEP`] of them, or as many as reach [`SCAN_BYTES`].
    fn read_step(&self, table: StateTable, range: Range<Bytes>) -> Result<Vec<KeyValue>, Error> {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        RangeView::new(self.checked_db()?, self.range()).visit(
            table,
            range,
            &mut |key, value| {
                pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                bytes += key.len() + value.len();
                pairs.len() < SCAN_STEP && bytes < SCAN_BYTES
            },
        )?;
        Ok(pairs)
    }
}

fn outdated_error() -> Error {
    corrupt(
        "rows",
        "this copy is damaged, and cannot apply the writes that may have changed them",
    )
}

fn visible_value(row: Option<Bytes>, clock: Timestamp) -> Result<Option<StateValue>, Error> {
    let value = row.map(|row| decode_state_value(&row)).transpose()?;
    Ok(value.filter(|value| is_visible(value, clock)))
}

/// Collects the state rows of a scan, up to a limit.
struct BoundedRows {
    limit: RowLimit,
    pairs: Vec<KeyValue>,
    bytes: usize,
    is_over_limit: bool,
}

impl BoundedRows {
    fn new(limit: RowLimit) -> Self {
        Self {
            limit,
            pairs: Vec::new(),
            bytes: 0,
            is_over_limit: false,
        }
    }

    /// Adds a row if it fits, and returns whether the scan should continue.
    fn push(&mut self, key: &[u8], row: &[u8]) -> bool {
        self.bytes += row.len();
        self.is_over_limit = self.pairs.len() >= self.limit.rows || self.bytes > self.limit.bytes;
        if !self.is_over_limit {
            self.pairs
                .push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(row)));
        }
        !self.is_over_limit
    }

    /// Returns the rows that have not expired at `clock`, or `None` if the scan has exceeded the
    /// limit.
    fn into_visible(self, clock: Timestamp) -> Result<Option<Vec<StateRow>>, Error> {
        if self.is_over_limit {
            return Ok(None);
        }

        let mut rows = Vec::with_capacity(self.pairs.len());
        for (key, row) in self.pairs {
            if let Some(value) = visible_value(Some(row), clock)? {
                let (_, actor, key) = keyspace::parse_actor_state(&key)?;
                rows.push(StateRow { actor, key, value });
            }
        }
        Ok(Some(rows))
    }
}

/// Returns the part of `range` after the key `after`.
fn range_after(range: Range<Bytes>, after: Option<Bytes>) -> Range<Bytes> {
    match after {
        Some(key) => range.start.max(keyspace::after(&key))..range.end,
        None => range,
    }
}
