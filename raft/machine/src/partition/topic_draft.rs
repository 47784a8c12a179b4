//! Stages the topic operations of one command before anything is written.
//!
//! Each operation sees the changes of the earlier ones. A publish that fits reads and writes the
//! head, and writes its events; it reads nothing else. A row that cannot be decoded counts as
//! absent, because `apply` must not fail.
//!
//! A shard's *head* is the row with its position range and counters. An actor's *mark* names the
//! latest event that it has handled.
//!
//! The operations are in `events` (publish, trim), `delay` (delayed events), `groups` (cursors,
//! parked events), `seek`, `bindings` (subscriptions for actors) and `copies` (dead letters,
//! redeliveries).

mod bindings;
mod copies;
mod delay;
mod events;
mod groups;
mod seek;

#[cfg(test)]
mod seek_test;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;
use callboard_types::{ActorKey, ShardKey, Timestamp, marks_storage_key};

use super::command::{ActorCommand, PartitionEffect};
use super::row::{StateValue, is_visible};
use super::table::PartitionRows;
use super::topic::{
    EventRecord, EventStamp, FailedAttempts, GROUPS_KEY, GroupProgress, HEAD_KEY, JOINED_KEY,
    MARK_TTL, ShardHead, TopicOp, TopicRejection, TopicRow, mark_key, progress_key,
};

/// The result of staging an operation. The outer error is a disk failure, the inner one a
/// rejection.
type OpVerdict<T> = Result<Result<(), TopicRejection>, <T as PartitionRows>::Error>;

/// The changes of all shards and marks of one command.
#[derive(Default)]
pub(crate) struct TopicDraft {
    /// The revision of the command's entry.
    revision: u64,
    shards: BTreeMap<ShardKey, ShardWrites>,
    /// The marks of the command's actor, by key.
    marks: BTreeMap<String, StateValue>,
    /// Whether the last `Guard` failed, so that shard operations are skipped.
    has_failed_guard: bool,
}

/// The changes of one shard.
struct ShardWrites {
    /// The actor key under which the shard's rows are stored.
    storage_key: ActorKey,
    /// The head before the command, or `None` if the shard does not exist.
    stored_head: Option<ShardHead>,
    head: ShardHead,
    /// The key ranges to delete before `rows` are written.
    cleared: Vec<Range<String>>,
    /// The changed rows by key. `None` marks a deletion.
    rows: BTreeMap<String, Option<Bytes>>,
    /// The groups that an operation has changed. They stay decoded, because a command may have many
    /// operations.
    groups: BTreeMap<String, GroupProgress>,
    /// Whether a group was added, moved or removed.
    groups_changed: bool,
}

/// One shard while an operation changes it.
struct ShardEdit<'a, T> {
    tables: &'a T,
    writes: &'a mut ShardWrites,
    now: Timestamp,
    revision: u64,
}

impl TopicDraft {
    pub(crate) fn new(revision: u64) -> Self {
        Self {
            revision,
            ..Self::default()
        }
    }

    /// Stages one operation of the command. After a rejection the draft must be dropped.
    pub(crate) fn stage<T: PartitionRows>(
        &mut self,
        tables: &T,
        command: &ActorCommand,
        shard: &ShardKey,
        op: &TopicOp,
    ) -> Result<Result<(), TopicRejection>, T::Error> {
        if let TopicOp::Seen {
            group,
            position,
            revision,
        } = op
        {
            let stamp = EventStamp {
                revision: *revision,
                position: *position,
            };
            return self.mark_seen(tables, command, mark_key(shard, group), stamp);
        }

        if self.has_failed_guard && !matches!(op, TopicOp::Guard { .. }) {
            return Ok(Ok(()));
        }

        let mut edit =
            ShardEdit::open(tables, &mut self.shards, shard, command.now, self.revision)?;
        match op {
            TopicOp::Publish { events, limit } => {
                return edit.publish(&shard.topic.name, events, *limit);
            }
            TopicOp::Release { until } => edit.release(*until)?,
            TopicOp::PurgeDelayed => edit.purge_delayed(),
            TopicOp::Join {
                group,
                position,
                terms,
            } => return edit.join(group, *position, *terms),
            TopicOp::Leave { group } => edit.leave(group)?,
            TopicOp::Acknowledge { group, positions } => edit.acknowledge(group, positions)?,
            TopicOp::Drop { group, positions } => edit.drop_events(group, positions)?,
            TopicOp::Attempt {
                group,
                position,
                attempts,
                next_at,
            } => {
                edit.record_attempt(
                    group,
                    *position,
                    FailedAttempts {
                        attempts: *attempts,
                        next_at: *next_at,
                    },
                )?;
            }
            TopicOp::Park {
                group,
                position,
                attempts,
                reason,
            } => edit.park(group, *position, *attempts, reason)?,
            TopicOp::Redeliver { group, position } => edit.redeliver(group, *position)?,
            TopicOp::Label(letter) => edit.label_dead_letter(letter)?,
            TopicOp::SendBack { position } => {
                self.send_back(tables, shard, *position, command.now)?
            }
            TopicOp::Seek {
                group,
                position,
                applies_again,
            } => edit.seek(group, *position, *applies_again)?,
            TopicOp::Guard {
                group,
                generation,
                position,
            } => self.has_failed_guard = !edit.is_current(group, *generation, *position)?,
            TopicOp::Bind { group, target } => edit.bind(group, *target)?,
            TopicOp::ShareStart {
                topic,
                group,
                target,
            } => edit.share_start(topic, group, *target)?,
            TopicOp::Discard {
                group,
                position: Some(position),
            } => edit.discard(group, *position)?,
            TopicOp::Discard {
                group,
                position: None,
            } => edit.discard_all(group)?,
            TopicOp::Retain { before, time } => edit.retain(*before, *time)?,
            TopicOp::Trim { before } => edit.trim(*before)?,
            TopicOp::Purge { before } => edit.purge(*before)?,
            TopicOp::Register {
                topic,
                group,
                since,
                terms,
            } => return edit.register(topic, group, *since, *terms),
            TopicOp::Unregister { topic, group } => edit.unregister(topic, group)?,
            // Handled above: it changes no shard.
            TopicOp::Seen { .. } => {}
        }

        // The operation may have moved a cursor back to retained events, which are then needed
        // again.
        ShardEdit::open(tables, &mut self.shards, shard, command.now, self.revision)?
            .unretain_needed()?;
        Ok(Ok(()))
    }

    /// Advances the actor's mark to `stamp`, or rejects an event that it has already seen. This
    /// lets an actor commit at most one turn per event.
    fn mark_seen<T: PartitionRows>(
        &mut self,
        tables: &T,
        command: &ActorCommand,
        key: String,
        stamp: EventStamp,
    ) -> OpVerdict<T> {
        let clock = command.now.max(tables.clock()?);
        let row = match self.marks.get(&key) {
            Some(changed) => Some(changed.clone()),
            None => tables.state(&marks_storage_key(&command.actor), &key)?,
        };

        let mark = row
            .filter(|row| is_visible(row, clock))
            .and_then(|row| EventStamp::from_row(&row.value));
        if mark.is_some_and(|mark| stamp <= mark) {
            return Ok(Err(TopicRejection::AlreadySeen));
        }

        let expires_at = Some(clock.saturating_add(MARK_TTL));
        self.marks.insert(
            key,
            StateValue {
                value: stamp.to_row(),
                expires_at,
                revision: 0,
            },
        );
        Ok(Ok(()))
    }

    /// Writes everything, and adds an effect for each shard that the owner must re-examine.
    pub(crate) fn write<T: PartitionRows>(
        self,
        tables: &mut T,
        actor: &ActorKey,
        effects: &mut Vec<PartitionEffect>,
    ) -> Result<(), T::Error> {
        let revision = self.revision;
        for (key, mark) in self.marks {
            tables.put_state(
                &marks_storage_key(actor),
                &key,
                StateValue { revision, ..mark },
            )?;
        }

        for (shard, writes) in self.shards {
            writes.write(tables, shard, revision, effects)?;
        }
        Ok(())
    }
}

impl ShardWrites {
    /// Writes the shard's staged rows, and adds an effect if its head or its groups have changed.
    fn write<T: PartitionRows>(
        self,
        tables: &mut T,
        shard: ShardKey,
        revision: u64,
        effects: &mut Vec<PartitionEffect>,
    ) -> Result<(), T::Error> {
        let ShardWrites {
            storage_key,
            stored_head,
            head,
            cleared,
            mut rows,
            groups,
            groups_changed,
        } = self;

        let before = stored_head.unwrap_or_default();
        debug_assert!(head.next >= before.next, "no position is given out twice");
        debug_assert!(
            head.first >= before.first,
            "a deleted event does not come back"
        );
        debug_assert!(
            head.first == before.first || head.first <= head.next,
            "a deletion ends at the last event"
        );
        debug_assert!(
            groups
                .values()
                .all(|progress| progress.cursor.max(head.first) >= head.first_waiting()),
            "no group needs a retained event"
        );

        let head_changed = head != before;
        // A shard also gets its head when the first group joins it.
        if head_changed || (stored_head.is_none() && rows.contains_key(JOINED_KEY)) {
            rows.insert(HEAD_KEY.to_owned(), Some(head.to_row()));
        }
        if stored_head.is_none() && rows.contains_key(HEAD_KEY) {
            // An interrupted restore may have left cursors without their head. Delete their list,
            // so that they do not come to life with the new head.
            rows.entry(JOINED_KEY.to_owned()).or_insert(None);
        }
        rows.extend(
            groups
                .iter()
                .map(|(group, progress)| (progress_key(group), Some(progress.to_row()))),
        );

        for keys in cleared {
            tables.delete_state_range(&storage_key, keys)?;
        }
        for (key, row) in rows {
            match row {
                Some(value) => tables.put_state(
                    &storage_key,
                    &key,
                    StateValue {
                        value,
                        expires_at: None,
                        revision,
                    },
                )?,
                None => tables.delete_state(&storage_key, &key)?,
            }
        }

        if head_changed || groups_changed {
            effects.push(PartitionEffect::ShardChanged { shard, head });
        }
        Ok(())
    }
}

/// Returns the effect of a plain state write if it is the last row that a restore writes for a
/// shard.
pub(crate) fn restored_shard(
    storage_key: &ActorKey,
    key: &str,
    value: &Bytes,
) -> Option<PartitionEffect> {
    let shard = ShardKey::from_storage_key(storage_key)?;
    let head = match key {
        HEAD_KEY => ShardHead::from_row(value)?,
        GROUPS_KEY => ShardHead::default(),
        _ => return None,
    };
    Some(PartitionEffect::ShardChanged { shard, head })
}

impl<'a, T: PartitionRows> ShardEdit<'a, T> {
    /// Starts editing `shard`, and reads its head if the command has not touched it yet.
    fn open(
        tables: &'a T,
        shards: &'a mut BTreeMap<ShardKey, ShardWrites>,
        shard: &ShardKey,
        now: Timestamp,
        revision: u64,
    ) -> Result<Self, T::Error> {
        let writes = match shards.entry(shard.clone()) {
            Entry::Occupied(writes) => writes.into_mut(),
            Entry::Vacant(slot) => {
                let storage_key = shard.storage_key();
                let stored_head = tables
                    .state(&storage_key, HEAD_KEY)?
                    .and_then(|row| ShardHead::from_row(&row.value));
                slot.insert(ShardWrites {
                    storage_key,
                    stored_head,
                    head: stored_head.unwrap_or_default(),
                    cleared: Vec::new(),
                    rows: BTreeMap::new(),
                    groups: BTreeMap::new(),
                    groups_changed: false,
                })
            }
        };

        Ok(Self {
            tables,
            writes,
            now,
            revision,
        })
    }

    /// Returns the groups that have a cursor, sorted. A shard without a head has none.
    fn joined_groups(&self) -> Result<Vec<String>, T::Error> {
        if self.writes.stored_head.is_none() && !self.writes.rows.contains_key(JOINED_KEY) {
            return Ok(Vec::new());
        }
        Ok(self.get(JOINED_KEY)?.unwrap_or_default())
    }

    /// Reads the progress of a group that has joined.
    fn read_progress(&self, group: &str) -> Result<GroupProgress, T::Error> {
        let mut progress = match self.writes.groups.get(group) {
            Some(changed) => changed.clone(),
            None => self
                .get::<GroupProgress>(&progress_key(group))?
                .unwrap_or_default(),
        };

        progress.skip_to(self.writes.head.first);
        Ok(progress)
    }

    /// Returns a group's progress for an operation to change, or `None` if the group has not
    /// joined.
    fn progress_mut(&mut self, group: &str) -> Result<Option<&mut GroupProgress>, T::Error> {
        if !self.writes.groups.contains_key(group)
            && self.joined_groups()?.iter().any(|name| name == group)
        {
            let progress = self.read_progress(group)?;
            self.writes.groups.insert(group.to_owned(), progress);
        }

        let first = self.writes.head.first;
        let Some(progress) = self.writes.groups.get_mut(group) else {
            return Ok(None);
        };
        progress.skip_to(first);
        Ok(Some(progress))
    }

    /// Reads and decodes a row, including the changes staged so far.
    fn get<R: TopicRow>(&self, key: &str) -> Result<Option<R>, T::Error> {
        let contains_key =
            |keys: &Range<String>| (keys.start.as_str()..keys.end.as_str()).contains(&key);
        let row = match self.writes.rows.get(key) {
            Some(changed) => changed.clone(),
            None if self.writes.cleared.iter().any(contains_key) => None,
            None => self
                .tables
                .state(&self.writes.storage_key, key)?
                .map(|row| row.value),
        };

        Ok(row.and_then(|row| R::from_row(&row)))
    }

    fn put(&mut self, key: String, row: &impl TopicRow) {
        self.writes.rows.insert(key, Some(row.to_row()));
    }

    /// Stages the deletion of a key range, merging it with the previous range if they are adjacent.
    fn clear(&mut self, keys: Range<String>) {
        self.writes.rows.retain(|key, _| !keys.contains(key));
        match self
            .writes
            .cleared
            .last_mut()
            .filter(|last| last.end == keys.start)
        {
            Some(last) => last.end = keys.end,
            None => self.writes.cleared.push(keys),
        }
    }
}

fn event_size(event: &EventRecord) -> u64 {
    event.size() as u64
}
