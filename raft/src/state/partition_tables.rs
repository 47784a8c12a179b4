//! Implements `PartitionRows` on the state store, mapping the machine's reads and writes to keys
//! and records.
//!
//! Only this file decides where a row is stored. It writes each reminder and its entry in the due
//! index together, so that neither exists without the other. The rows that every command needs
//! (clock, ownership, count of dropped firings) are kept decoded in [`PartitionHeader`], and are
//! read from the store only at start and after an installed snapshot.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::partition::{
    DroppedFiring, IntentId, LastWrite, PartitionLineage, PartitionOwnership, PartitionRows,
    RestoreHold, StateValue, StoredReminder,
};
use callboard_storage::codec::StoredValue;
use callboard_storage::keyspace::{self, RowCounter};
use callboard_storage::{Error, StateTable, StateView};
use callboard_types::{ActorKey, Timestamp};

use super::SCAN_STEP;
use super::write_batch::WriteBatch;
use crate::convert::{ClockRecord, DroppedCount, ReplicaPrefixes, Storable};

/// The number of log entries in one generation of last-write records, by which an actor's repeated
/// write is recognised. Only the current and the previous generation are kept, which bounds their
/// number. A node repeats a write only within seconds.
const ENTRIES_PER_GENERATION: u64 = 1 << 20;

/// The singleton rows of a partition, decoded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionHeader {
    pub ownership: Option<PartitionOwnership>,
    pub clock: Timestamp,
    pub dropped_firings: u64,
    pub revision_offset: u64,
    pub hold: Arc<RestoreHold>,
    pub lineage: Arc<PartitionLineage>,
}

impl PartitionHeader {
    pub fn read(view: &(impl StateView + ?Sized), row_prefix: u64) -> Result<Self, Error> {
        let row = |key: Bytes| view.get(StateTable::System, &key);
        let ownership = row(keyspace::ownership(row_prefix))?
            .map(|row| PartitionOwnership::decode(&row))
            .transpose()?;
        let clock = row(keyspace::clock(row_prefix))?
            .map(|row| ClockRecord::decode(&row))
            .transpose()?;
        let dropped = row(keyspace::counter(row_prefix, RowCounter::DroppedFirings))?;
        let dropped = dropped.map(|row| DroppedCount::decode(&row)).transpose()?;
        let offset = row(keyspace::counter(row_prefix, RowCounter::RevisionOffset))?;
        let offset = offset.map(|row| StoredValue::decode(&row)).transpose()?;
        let hold = row(keyspace::restore_hold(row_prefix))?
            .map(|row| RestoreHold::decode(&row))
            .transpose()?;
        let lineage = row(keyspace::lineage(row_prefix))?
            .map(|row| PartitionLineage::decode(&row))
            .transpose()?;

        Ok(Self {
            lineage: Arc::new(lineage.unwrap_or_default()),
            hold: Arc::new(hold.unwrap_or_default()),
            ownership,
            revision_offset: offset.map_or(0, |offset| offset.revision),
            clock: clock.map_or(Timestamp::default(), |clock| clock.0),
            dropped_firings: dropped.map_or(0, |count| count.0),
        })
    }
}

/// A partition's tables during one apply batch.
pub struct PartitionTables<'a> {
    pub rows: &'a mut WriteBatch,
    pub header: &'a mut PartitionHeader,
    pub prefixes: ReplicaPrefixes,
    /// The log index of the entry that is applied.
    pub index: u64,
}

impl PartitionTables<'_> {
    /// At the first log entry of a generation, deletes the last writes from before the previous
    /// generation. They are too old to be repeated.
    pub fn forget_old_writes(&mut self) -> Result<(), Error> {
        let generation = self.index / ENTRIES_PER_GENERATION;
        if !self.index.is_multiple_of(ENTRIES_PER_GENERATION) || generation < 2 {
            return Ok(());
        }

        let old = keyspace::last_writes_before(self.prefixes.system, generation - 1);
        old.into_iter()
            .try_for_each(|range| self.rows.delete_range(StateTable::System, range))
    }

    /// Returns the keys at which the last write of an actor may be, the newest first.
    fn last_write_keys(&self, actor: &ActorKey) -> impl Iterator<Item = Bytes> + use<> {
        let newest = self.index / ENTRIES_PER_GENERATION;
        let generations = [Some(newest), newest.checked_sub(1)];
        let row_prefix = self.prefixes.system;
        let actor = actor.clone();

        generations
            .into_iter()
            .flatten()
            .map(move |generation| keyspace::last_write(row_prefix, generation, &actor))
    }

    fn set_dropped_count(&mut self, dropped: u64) {
        self.header.dropped_firings = dropped;
        let key = keyspace::counter(self.prefixes.system, RowCounter::DroppedFirings);
        self.rows
            .put(StateTable::System, key, DroppedCount(dropped).encode());
    }

    fn remove_from_due_index(&mut self, actor: &ActorKey, name: &str) -> Result<(), Error> {
        if let Some(old) = self.reminder(actor, name)? {
            self.rows.delete(
                StateTable::Reminder,
                keyspace::due(self.prefixes.data, old.due, actor, name),
            );
        }
        Ok(())
    }
}

impl PartitionRows for PartitionTables<'_> {
    type Error = Error;

    fn ownership(&self) -> Result<Option<PartitionOwnership>, Error> {
        Ok(self.header.ownership)
    }

    fn set_ownership(&mut self, ownership: PartitionOwnership) -> Result<(), Error> {
        self.rows.put(
            StateTable::System,
            keyspace::ownership(self.prefixes.system),
            ownership.encode(),
        );
        self.header.ownership = Some(ownership);
        Ok(())
    }

    fn clock(&self) -> Result<Timestamp, Error> {
        Ok(self.header.clock)
    }

    fn set_clock(&mut self, clock: Timestamp) -> Result<(), Error> {
        self.rows.put(
            StateTable::System,
            keyspace::clock(self.prefixes.system),
            ClockRecord(clock).encode(),
        );
        self.header.clock = clock;
        Ok(())
    }

    fn hold(&self) -> &RestoreHold {
        &self.header.hold
    }

    fn set_hold(&mut self, hold: RestoreHold) -> Result<(), Error> {
        self.rows.put(
            StateTable::System,
            keyspace::restore_hold(self.prefixes.system),
            hold.encode(),
        );
        self.header.hold = Arc::new(hold);
        Ok(())
    }

    fn lineage(&self) -> &PartitionLineage {
        &self.header.lineage
    }

    fn set_lineage(&mut self, lineage: PartitionLineage) -> Result<(), Error> {
        self.rows.put(
            StateTable::System,
            keyspace::lineage(self.prefixes.system),
            lineage.encode(),
        );
        self.header.lineage = Arc::new(lineage);
        Ok(())
    }

    fn revision_offset(&self) -> u64 {
        self.header.revision_offset
    }

    fn set_revision_offset(&mut self, offset: u64) -> Result<(), Error> {
        // The offset is stored as the revision of an empty value.
        let row = StoredValue {
            expires_at: None,
            revision: offset,
            value: Bytes::new(),
        }
        .encode();

        self.rows.put(
            StateTable::System,
            keyspace::counter(self.prefixes.system, RowCounter::RevisionOffset),
            row,
        );
        self.header.revision_offset = offset;
        Ok(())
    }

    fn state(&self, actor: &ActorKey, key: &str) -> Result<Option<StateValue>, Error> {
        let row = self.rows.get(
            StateTable::State,
            keyspace::actor_state(self.prefixes.data, actor, key),
        )?;
        row.map(|row| decode_state_value(&row)).transpose()
    }

    fn first_state_key(
        &self,
        actor: &ActorKey,
        keys: Range<String>,
    ) -> Result<Option<String>, Error> {
        let range = keyspace::actor_keys_range(self.prefixes.data, actor, &keys);
        let Some(key) = self.rows.first_key(StateTable::State, range)? else {
            return Ok(None);
        };
        let (_, _, key) = keyspace::parse_actor_state(&key)?;
        Ok(Some(key))
    }

    fn put_state(&mut self, actor: &ActorKey, key: &str, value: StateValue) -> Result<(), Error> {
        let StateValue {
            value,
            expires_at,
            revision,
        } = value;
        let row = StoredValue {
            expires_at,
            revision,
            value,
        }
        .encode();

        self.rows.put(
            StateTable::State,
            keyspace::actor_state(self.prefixes.data, actor, key),
            row,
        );
        Ok(())
    }

    fn delete_state(&mut self, actor: &ActorKey, key: &str) -> Result<(), Error> {
        self.rows.delete(
            StateTable::State,
            keyspace::actor_state(self.prefixes.data, actor, key),
        );
        Ok(())
    }

    fn delete_all_state(&mut self, actor: &ActorKey) -> Result<(), Error> {
        self.rows.delete_range(
            StateTable::State,
            keyspace::actor_range(self.prefixes.data, actor),
        )
    }

    fn delete_state_range(&mut self, actor: &ActorKey, keys: Range<String>) -> Result<(), Error> {
        self.rows
            .delete_shard_range(keyspace::actor_keys_range(self.prefixes.data, actor, &keys))
    }

    fn reminder(&self, actor: &ActorKey, name: &str) -> Result<Option<StoredReminder>, Error> {
        let row = self.rows.get(
            StateTable::Reminder,
            keyspace::reminder(self.prefixes.data, actor, name),
        )?;
        row.map(|row| StoredReminder::decode(&row)).transpose()
    }

    fn reminders(&self, actor: &ActorKey) -> Result<Vec<(String, StoredReminder)>, Error> {
        let mut range = keyspace::actor_reminders_range(self.prefixes.data, actor);
        let mut reminders = Vec::new();
        loop {
            let rows = self
                .rows
                .scan(StateTable::Reminder, range.clone(), SCAN_STEP)?;
            let Some((last, _)) = rows.last() else {
                return Ok(reminders);
            };
            range.start = keyspace::after(last);

            for (key, row) in &rows {
                let (_, _, name) = keyspace::parse_reminder(key)?;
                let mut reminder = StoredReminder::decode(row)?;
                // The data of all reminders together may not fit into memory.
                reminder.spec.data = None;
                reminders.push((name, reminder));
            }
        }
    }

    fn put_reminder(
        &mut self,
        actor: &ActorKey,
        name: &str,
        reminder: StoredReminder,
    ) -> Result<(), Error> {
        self.remove_from_due_index(actor, name)?;
        self.rows.put(
            StateTable::Reminder,
            keyspace::due(self.prefixes.data, reminder.due, actor, name),
            Bytes::new(),
        );
        self.rows.put(
            StateTable::Reminder,
            keyspace::reminder(self.prefixes.data, actor, name),
            reminder.encode(),
        );
        Ok(())
    }

    fn delete_reminder(&mut self, actor: &ActorKey, name: &str) -> Result<(), Error> {
        self.remove_from_due_index(actor, name)?;
        self.rows.delete(
            StateTable::Reminder,
            keyspace::reminder(self.prefixes.data, actor, name),
        );
        Ok(())
    }

    fn last_write(&self, actor: &ActorKey) -> Result<Option<LastWrite>, Error> {
        for key in self.last_write_keys(actor) {
            if let Some(row) = self.rows.get(StateTable::System, key)? {
                return LastWrite::decode(&row).map(Some);
            }
        }
        Ok(None)
    }

    fn set_last_write(&mut self, actor: &ActorKey, write: LastWrite) -> Result<(), Error> {
        let key = keyspace::last_write(
            self.prefixes.system,
            self.index / ENTRIES_PER_GENERATION,
            actor,
        );
        self.rows.put(StateTable::System, key, write.encode());
        Ok(())
    }

    fn delete_last_write(&mut self, actor: &ActorKey) -> Result<(), Error> {
        self.last_write_keys(actor)
            .for_each(|key| self.rows.delete(StateTable::System, key));
        Ok(())
    }

    fn dropped_len(&self) -> Result<u64, Error> {
        Ok(self.header.dropped_firings)
    }

    fn push_dropped(
        &mut self,
        index: u64,
        position: u32,
        firing: DroppedFiring,
    ) -> Result<(), Error> {
        self.rows.put(
            StateTable::System,
            keyspace::dropped_firing(self.prefixes.system, index, position),
            firing.encode(),
        );
        self.set_dropped_count(self.header.dropped_firings + 1);
        Ok(())
    }

    fn pop_oldest_dropped(&mut self) -> Result<(), Error> {
        let oldest = self.rows.scan(
            StateTable::System,
            keyspace::dropped_firings_range(self.prefixes.system),
            1,
        )?;
        if let Some((key, _)) = oldest.into_iter().next() {
            self.rows.delete(StateTable::System, key);
            self.set_dropped_count(self.header.dropped_firings.saturating_sub(1));
        }
        Ok(())
    }

    fn set_intent(&mut self, id: IntentId, record: Option<Bytes>) -> Result<(), Error> {
        let key = keyspace::intent(self.prefixes.system, id.epoch.0, id.number);
        match record {
            Some(record) => self.rows.put(StateTable::System, key, record),
            None => self.rows.delete(StateTable::System, key),
        }
        Ok(())
    }
}

/// Decodes a row of actor state.
pub fn decode_state_value(row: &Bytes) -> Result<StateValue, Error> {
    let StoredValue {
        expires_at,
        revision,
        value,
    } = StoredValue::decode(row)?;
    Ok(StateValue {
        value,
        expires_at,
        revision,
    })
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::PartitionResponse;
    use callboard_storage::MemoryDisk;
    use callboard_types::{Activation, Epoch, WriteNumber};

    use super::*;

    #[test]
    fn the_offset_of_revisions_is_read_again_after_a_start() {
        let (db, header) = (
            MemoryDisk::new().open().state,
            &mut PartitionHeader::default(),
        );
        let rows = &mut WriteBatch::new(db.clone());
        let mut tables = PartitionTables {
            rows,
            header,
            prefixes: ReplicaPrefixes::single(1),
            index: 0,
        };
        tables.set_revision_offset(1 << 50).expect("writes");
        db.write(tables.rows.take()).expect("stores");
        assert_eq!(
            PartitionHeader::read(&*db.view().expect("a view"), 1)
                .expect("reads")
                .revision_offset,
            1 << 50
        );
    }

    #[test]
    fn the_last_write_of_an_actor_is_known_for_a_generation_and_then_forgotten() {
        let (db, header) = (
            MemoryDisk::new().open().state,
            &mut PartitionHeader::default(),
        );
        let (rows, actor) = (
            &mut WriteBatch::new(db),
            ActorKey::new("default", "Cat", "felix"),
        );
        let mut tables = PartitionTables {
            rows,
            header,
            prefixes: ReplicaPrefixes::single(1),
            index: 0,
        };
        let response = PartitionResponse::Done;
        let write = LastWrite {
            epoch: Epoch(1),
            activation: Activation(1),
            number: WriteNumber(1),
            response,
        };
        for begin in [0, 5] {
            tables.index = begin * ENTRIES_PER_GENERATION + 7;
            tables
                .set_last_write(&actor, write.clone())
                .expect("writes");
            for (generation, entry, known) in [
                (0, 8, true),
                (1, 0, true),
                (1, 9, true),
                (2, 0, false),
                (2, 1, false),
            ] {
                tables.index = (begin + generation) * ENTRIES_PER_GENERATION + entry;
                tables.forget_old_writes().expect("deletes");
                assert_eq!(
                    tables.last_write(&actor).expect("reads").is_some(),
                    known,
                    "{begin} {generation} {entry}"
                );
            }
        }
        tables.set_last_write(&actor, write).expect("writes");
        tables.index += ENTRIES_PER_GENERATION;
        tables.delete_last_write(&actor).expect("deletes");
        assert_eq!(tables.last_write(&actor).expect("reads"), None);
    }
}
