//! [`PartitionRows`] in memory, for tests and the simulation.
//!
//! All maps are ordered, so that the order of iteration is the same in every run. No empty inner
//! map is kept, so that two tables with the same rows are equal. No call fails, and nothing is
//! written to disk.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Range;

use bytes::Bytes;
use callboard_types::{ActorKey, Timestamp};

use super::hold::RestoreHold;
use super::lineage::PartitionLineage;
use super::row::{
    DroppedFiring, IntentId, PartitionOwnership, ReminderSpec, StateValue, StoredReminder,
};
use super::table::{LastWrite, PartitionRows};

/// The rows of one partition.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct MemoryTables {
    ownership: Option<PartitionOwnership>,
    clock: Timestamp,
    revision_offset: u64,
    hold: RestoreHold,
    lineage: PartitionLineage,
    state: BTreeMap<ActorKey, BTreeMap<String, StateValue>>,
    reminders: BTreeMap<ActorKey, BTreeMap<String, StoredReminder>>,
    /// The index by due time: exactly one entry per row of `reminders`.
    due: BTreeSet<(Timestamp, ActorKey, String)>,
    last_writes: BTreeMap<ActorKey, LastWrite>,
    dropped: BTreeMap<(u64, u32), DroppedFiring>,
    intents: BTreeMap<IntentId, Bytes>,
}

impl MemoryTables {
    /// Every state row by actor and key, including expired ones.
    pub fn state_rows(&self) -> impl Iterator<Item = (&ActorKey, &str, &StateValue)> {
        self.state.iter().flat_map(|(actor, keys)| {
            keys.iter()
                .map(move |(key, value)| (actor, key.as_str(), value))
        })
    }

    /// Every reminder, by actor and name.
    pub fn reminder_rows(&self) -> impl Iterator<Item = (&ActorKey, &str, &StoredReminder)> {
        self.reminders.iter().flat_map(|(actor, by_name)| {
            by_name
                .iter()
                .map(move |(name, row)| (actor, name.as_str(), row))
        })
    }

    /// Every reminder, by due time.
    pub fn due_rows(&self) -> impl Iterator<Item = (Timestamp, &ActorKey, &str)> {
        self.due
            .iter()
            .map(|(due, actor, name)| (*due, actor, name.as_str()))
    }

    /// The last write of every actor that has one.
    pub fn last_write_rows(&self) -> impl Iterator<Item = (&ActorKey, &LastWrite)> {
        self.last_writes.iter()
    }

    /// Dropped firings, oldest first.
    pub fn dropped_rows(&self) -> impl Iterator<Item = &DroppedFiring> {
        self.dropped.values()
    }
}

impl PartitionRows for MemoryTables {
    type Error = Infallible;

    fn ownership(&self) -> Result<Option<PartitionOwnership>, Infallible> {
        Ok(self.ownership)
    }

    fn set_ownership(&mut self, ownership: PartitionOwnership) -> Result<(), Infallible> {
        self.ownership = Some(ownership);
        Ok(())
    }

    fn clock(&self) -> Result<Timestamp, Infallible> {
        Ok(self.clock)
    }

    fn set_clock(&mut self, clock: Timestamp) -> Result<(), Infallible> {
        self.clock = clock;
        Ok(())
    }

    fn hold(&self) -> &RestoreHold {
        &self.hold
    }

    fn set_hold(&mut self, hold: RestoreHold) -> Result<(), Infallible> {
        self.hold = hold;
        Ok(())
    }

    fn lineage(&self) -> &PartitionLineage {
        &self.lineage
    }

    fn set_lineage(&mut self, lineage: PartitionLineage) -> Result<(), Infallible> {
        self.lineage = lineage;
        Ok(())
    }

    fn revision_offset(&self) -> u64 {
        self.revision_offset
    }

    fn set_revision_offset(&mut self, offset: u64) -> Result<(), Infallible> {
        self.revision_offset = offset;
        Ok(())
    }

    fn state(&self, actor: &ActorKey, key: &str) -> Result<Option<StateValue>, Infallible> {
        Ok(self
            .state
            .get(actor)
            .and_then(|keys| keys.get(key))
            .cloned())
    }

    fn first_state_key(
        &self,
        actor: &ActorKey,
        keys: Range<String>,
    ) -> Result<Option<String>, Infallible> {
        Ok(self
            .state
            .get(actor)
            .and_then(|rows| rows.range(keys).next())
            .map(|(key, _)| key.clone()))
    }

    fn put_state(
        &mut self,
        actor: &ActorKey,
        key: &str,
        value: StateValue,
    ) -> Result<(), Infallible> {
        self.state
            .entry(actor.clone())
            .or_default()
            .insert(key.to_owned(), value);
        Ok(())
    }

    fn delete_state(&mut self, actor: &ActorKey, key: &str) -> Result<(), Infallible> {
        remove_actor_row(&mut self.state, actor, key);
        Ok(())
    }

    fn delete_all_state(&mut self, actor: &ActorKey) -> Result<(), Infallible> {
        self.state.remove(actor);
        Ok(())
    }

    fn delete_state_range(
        &mut self,
        actor: &ActorKey,
        keys: Range<String>,
    ) -> Result<(), Infallible> {
        if let Some(rows) = self.state.get_mut(actor) {
            rows.retain(|key, _| !keys.contains(key));
            if rows.is_empty() {
                self.state.remove(actor);
            }
        }
        Ok(())
    }

    fn reminder(&self, actor: &ActorKey, name: &str) -> Result<Option<StoredReminder>, Infallible> {
        Ok(self
            .reminders
            .get(actor)
            .and_then(|by_name| by_name.get(name))
            .cloned())
    }

    fn reminders(&self, actor: &ActorKey) -> Result<Vec<(String, StoredReminder)>, Infallible> {
        let rows = self.reminders.get(actor).into_iter().flatten();
        let without_data = |reminder: &StoredReminder| StoredReminder {
            spec: ReminderSpec {
                data: None,
                ..reminder.spec.clone()
            },
            ..*reminder
        };

        Ok(rows
            .map(|(name, reminder)| (name.clone(), without_data(reminder)))
            .collect())
    }

    fn put_reminder(
        &mut self,
        actor: &ActorKey,
        name: &str,
        reminder: StoredReminder,
    ) -> Result<(), Infallible> {
        self.delete_reminder(actor, name)?;
        self.due
            .insert((reminder.due, actor.clone(), name.to_owned()));
        self.reminders
            .entry(actor.clone())
            .or_default()
            .insert(name.to_owned(), reminder);
        Ok(())
    }

    fn delete_reminder(&mut self, actor: &ActorKey, name: &str) -> Result<(), Infallible> {
        if let Some(old) = remove_actor_row(&mut self.reminders, actor, name) {
            self.due.remove(&(old.due, actor.clone(), name.to_owned()));
        }
        Ok(())
    }

    fn last_write(&self, actor: &ActorKey) -> Result<Option<LastWrite>, Infallible> {
        Ok(self.last_writes.get(actor).cloned())
    }

    fn set_last_write(&mut self, actor: &ActorKey, write: LastWrite) -> Result<(), Infallible> {
        self.last_writes.insert(actor.clone(), write);
        Ok(())
    }

    fn delete_last_write(&mut self, actor: &ActorKey) -> Result<(), Infallible> {
        self.last_writes.remove(actor);
        Ok(())
    }

    fn dropped_len(&self) -> Result<u64, Infallible> {
        Ok(self.dropped.len() as u64)
    }

    fn push_dropped(
        &mut self,
        index: u64,
        position: u32,
        firing: DroppedFiring,
    ) -> Result<(), Infallible> {
        self.dropped.insert((index, position), firing);
        Ok(())
    }

    fn pop_oldest_dropped(&mut self) -> Result<(), Infallible> {
        self.dropped.pop_first();
        Ok(())
    }

    fn set_intent(&mut self, id: IntentId, record: Option<Bytes>) -> Result<(), Infallible> {
        match record {
            Some(record) => self.intents.insert(id, record),
            None => self.intents.remove(&id),
        };
        Ok(())
    }
}

/// Removes one row of an actor, and the actor's map if that leaves it empty.
fn remove_actor_row<V>(
    rows: &mut BTreeMap<ActorKey, BTreeMap<String, V>>,
    actor: &ActorKey,
    name: &str,
) -> Option<V> {
    let by_name = rows.get_mut(actor)?;
    let removed = by_name.remove(name);
    if by_name.is_empty() {
        rows.remove(actor);
    }
    removed
}
