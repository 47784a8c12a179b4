//! Stages the topic operations of one command before anything is written.
//!
//! Each operation sees the changes of the earlier ones. A publish that fits reads and writes the
//! head, and writes its events; it reads nothing else. A row that cannot be decoded counts as
//! absent, because `apply` must not fail.

mod bindings;
mod copies;
mod delay;
mod seek;

#[cfg(test)]
mod seek_test;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use callboard_types::{ActorKey, ShardKey, Timestamp, marks_storage_key};

use super::command::{ActorCommand, PartitionEffect};
use super::row::{StateValue, is_visible};
use super::table::PartitionRows;
use super::topic::{
    BacklogLimit, BacklogOverflow, CursorTerms, EventBatch, EventRecord, EventStamp,
    FailedAttempts, GROUPS_KEY, GroupProgress, GroupRecord, GroupTerms, HEAD_KEY, JOINED_KEY,
    MARK_TTL, ParkedRecord, ShardHead, StoredEvent, TopicOp, TopicRejection, TopicRow, batch_end,
    candidate_event_keys, event_key, mark_key, parked_key, parked_keys, progress_key,
};
use crate::limits;
use crate::limits::MAX_GROUPS;

/// A full shard evicts an extra `1 / EXTRA_EVICTION_DIVISOR` of its retained events, so that few
/// publishes have to delete.
const EXTRA_EVICTION_DIVISOR: u64 = 16;
/// Retained events leave `1 / CATCH_UP_RESERVE_DIVISOR` of the limit free. A new group or a seek
/// turns them into backlog again, and publishers need capacity until that group has caught up.
const CATCH_UP_RESERVE_DIVISOR: u64 = 8;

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
    is_outdated: bool,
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

        if self.is_outdated && !matches!(op, TopicOp::Guard { .. }) {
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
            TopicOp::Label(letter) => edit.label(letter)?,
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
            } => self.is_outdated = !edit.is_current(group, *generation, *position)?,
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

        // The operation may have moved a cursor back.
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
        if head_changed || (stored_head.is_none() && rows.contains_key(JOINED_KEY)) {
            rows.insert(HEAD_KEY.to_owned(), Some(head.to_row()));
        }
        if stored_head.is_none() && rows.contains_key(HEAD_KEY) {
            // An interrupted restore may have left cursors without their head. They must not
            // count.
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

    /// Stores the events and enforces the shard's limit. Retained events are evicted as needed;
    /// `limit.overflow` applies if the backlog is too large even without them.
    fn publish(
        &mut self,
        topic: &str,
        events: &[EventRecord],
        limit: BacklogLimit,
    ) -> OpVerdict<T> {
        let head = self.writes.head;
        let count = head.pinned().saturating_add(events.len() as u64);
        let size = head
            .pinned_bytes()
            .saturating_add(events.iter().map(event_size).sum());
        // The capacity that remains for the events already in the shard.
        let max_events = limit.events.saturating_sub(count);
        let max_bytes = limit.bytes.saturating_sub(size);

        let exceeds_capacity =
            |head: ShardHead| head.waiting() > max_events || head.waiting_bytes() > max_bytes;
        if exceeds_capacity(head) {
            // The owner marks delivered events only once per second.
            let delivered = self.slowest_cursor()?;
            self.set_first_waiting(delivered)?;
        }

        let can_fit = count <= limit.events && size <= limit.bytes;
        if !can_fit || exceeds_capacity(self.writes.head) {
            match limit.overflow {
                BacklogOverflow::Admit => {}
                BacklogOverflow::DropOldest if can_fit => {
                    let before = self.first_within(max_events, max_bytes)?;
                    self.purge(before)?;
                }
                BacklogOverflow::Refuse | BacklogOverflow::DropOldest => {
                    return Ok(Err(TopicRejection::BacklogFull {
                        topic: topic.to_owned(),
                    }));
                }
            }
        }

        self.evict(
            max_events.saturating_sub(limit.events / CATCH_UP_RESERVE_DIVISOR),
            max_bytes.saturating_sub(limit.bytes / CATCH_UP_RESERVE_DIVISOR),
        )?;
        self.append_or_delay(events);

        debug_assert!(
            limit.overflow == BacklogOverflow::Admit
                || self
                    .writes
                    .head
                    .events()
                    .saturating_add(self.writes.head.pinned())
                    <= limit.events,
            "a publish leaves the shard within its limit"
        );
        Ok(Ok(()))
    }

    /// Deletes retained events until the stored events fit within both limits, or until none is
    /// retained.
    fn evict(&mut self, max_events: u64, max_bytes: u64) -> Result<(), T::Error> {
        let head = self.writes.head;
        if head.retained.events == 0 || (head.events() <= max_events && head.bytes() <= max_bytes) {
            return Ok(());
        }

        let before = self
            .first_within(max_events, max_bytes)?
            .min(head.first_waiting());
        self.trim(before + (head.first_waiting() - before) / EXTRA_EVICTION_DIVISOR)
    }

    /// Returns the first position from which the stored events fit within both limits.
    fn first_within(&self, max_events: u64, max_bytes: u64) -> Result<u64, T::Error> {
        let head = self.writes.head;
        let by_count = head.first.max(head.next.saturating_sub(max_events));
        self.first_at_offset(by_count, head.next_offset.saturating_sub(max_bytes))
    }

    /// Gives the events their positions, and stores them in as few rows as [`EventBatch`] allows.
    fn append(&mut self, events: &[EventRecord], only_group: Option<&str>) {
        let first = self.writes.head.next;
        let mut batch = Vec::new();
        let end = first.saturating_add(events.len() as u64);
        if events.len() > 1 && batch_end(first) < end {
            // An interrupted restore may have left rows at these positions, which a batch would not
            // replace.
            self.clear(event_key(first)..event_key(end));
        }

        for event in events {
            let head = &mut self.writes.head;
            let position = head.next;
            let offset = head.next_offset;
            head.next = position.saturating_add(1);
            head.next_offset = offset.saturating_add(event_size(event));

            let event = event.clone();
            let only_group = only_group.map(str::to_owned);
            batch.push(StoredEvent {
                position,
                revision: self.revision,
                offset,
                published_at: self.now,
                only_group,
                origin: None,
                event,
            });
            if position == batch_end(position) {
                self.put_events(std::mem::take(&mut batch));
            }
        }

        self.put_events(batch);
    }

    /// Stores consecutive events in one row if they end at a batch boundary and fit, or else in one
    /// row each.
    fn put_events(&mut self, events: Vec<StoredEvent>) {
        let Some(last) = events.last().map(|last| last.position) else {
            return;
        };

        let bytes: usize = events.iter().map(|stored| stored.event.size()).sum();
        if last == batch_end(last) && bytes <= EventBatch::MAX_BYTES {
            return self.put(event_key(last), &EventBatch(events));
        }

        for stored in events {
            self.put(event_key(stored.position), &EventBatch(vec![stored]));
        }
    }

    /// Reads the row that contains this event. Returns `None` if the event is not stored.
    fn read_batch(&self, position: u64) -> Result<Option<EventBatch>, T::Error> {
        if !(self.writes.head.first..self.writes.head.next).contains(&position) {
            return Ok(None);
        }
        candidate_event_keys(position)
            .find_map(|key| self.get::<EventBatch>(&key).transpose())
            .transpose()
    }

    fn event(&self, position: u64) -> Result<Option<StoredEvent>, T::Error> {
        Ok(self
            .read_batch(position)?
            .and_then(|mut batch| batch.take(position)))
    }

    /// Finds the first position from `low` on that has at least this offset. It is usually near, so
    /// this uses exponential search (Bentley and Yao, "An Almost Optimal Algorithm for Unbounded
    /// Searching", 1976).
    fn first_at_offset(&self, mut low: u64, offset: u64) -> Result<u64, T::Error> {
        let next = self.writes.head.next;
        let mut high = low;
        let mut step = 1_u64;
        while high < next && self.offset_at(high)? < offset {
            low = high + 1;
            high = high.saturating_add(step).min(next);
            step = step.saturating_mul(2);
        }

        while low < high {
            let middle = low.midpoint(high);
            if self.offset_at(middle)? < offset {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        Ok(low)
    }

    /// Returns the byte offset of an event, or that of the shard's end if the event is not stored.
    fn offset_at(&self, position: u64) -> Result<u64, T::Error> {
        Ok(self
            .event(position)?
            .map_or(self.writes.head.next_offset, |stored| stored.offset))
    }

    fn retain(&mut self, before: u64, time: Duration) -> Result<(), T::Error> {
        let before = before.min(self.slowest_cursor()?);
        self.writes.head.retained.time = Some(time);
        self.set_first_waiting(before.max(self.writes.head.first_waiting()))
    }

    /// Turns retained events into waiting ones again if a cursor has moved back to them. No group
    /// may need a retained event.
    fn unretain_needed(&mut self) -> Result<(), T::Error> {
        let head = self.writes.head;
        let cursors = self
            .writes
            .groups
            .values()
            .map(|progress| progress.cursor.max(head.first));
        let needed = cursors.fold(head.first_waiting(), u64::min);
        self.set_first_waiting(needed)
    }

    /// Moves the boundary between retained and waiting events to `position`.
    fn set_first_waiting(&mut self, position: u64) -> Result<(), T::Error> {
        if position != self.writes.head.first_waiting() {
            let offset = self.offset_at(position)?;
            let head = &mut self.writes.head;
            head.retained.events = position.saturating_sub(head.first);
            head.retained.bytes = offset.saturating_sub(head.first_offset);
        }
        Ok(())
    }

    /// Deletes the events before `before`, but never passes the slowest group.
    fn trim(&mut self, before: u64) -> Result<(), T::Error> {
        let slowest = self.slowest_cursor()?;
        self.delete_events(before.min(slowest))?;
        debug_assert!(
            self.writes.head.first <= slowest,
            "a trim stays behind every group"
        );
        Ok(())
    }

    /// Deletes the events before `before`, and counts those that were still needed as dropped.
    fn purge(&mut self, before: u64) -> Result<(), T::Error> {
        let needed = before
            .min(self.writes.head.next)
            .saturating_sub(self.slowest_cursor()?);
        self.count_dropped(needed);
        self.delete_events(before)
    }

    /// Deletes the events before `before` and updates the head. Rewrites a batch that spans the
    /// boundary.
    fn delete_events(&mut self, before: u64) -> Result<(), T::Error> {
        let first = self.writes.head.first;
        let before = before.min(self.writes.head.next);
        if before <= first {
            return Ok(());
        }

        let batch = self.read_batch(before)?.unwrap_or_default().0;
        let (removed, kept): (Vec<_>, Vec<_>) = batch
            .into_iter()
            .partition(|stored| stored.position < before);

        let head = &mut self.writes.head;
        let offset = kept
            .first()
            .map_or(head.next_offset, |stored| stored.offset);
        head.retained.events = head.retained.events.saturating_sub(before - first);
        head.retained.bytes = head
            .retained
            .bytes
            .saturating_sub(offset.saturating_sub(head.first_offset));
        head.first = before;
        head.first_offset = offset;

        self.clear(event_key(first)..event_key(before));
        if !removed.is_empty() {
            self.put_events(kept);
        }
        Ok(())
    }

    /// Returns the lowest cursor of all groups. Without a group, all events but the retained ones
    /// are still needed.
    fn slowest_cursor(&self) -> Result<u64, T::Error> {
        let mut cursors = Vec::new();
        for group in self.joined_groups()? {
            cursors.push(self.read_progress(&group)?.cursor);
        }
        Ok(cursors
            .into_iter()
            .min()
            .unwrap_or(self.writes.head.first_waiting()))
    }

    fn join(&mut self, group: &str, position: u64, terms: CursorTerms) -> OpVerdict<T> {
        let mut joined = self.joined_groups()?;
        let Err(index) = joined.binary_search_by(|name| name.as_str().cmp(group)) else {
            return Ok(Ok(()));
        };
        if joined.len() >= MAX_GROUPS {
            return Ok(Err(TopicRejection::TooManyGroups));
        }

        joined.insert(index, group.to_owned());
        self.put(JOINED_KEY.to_owned(), &joined);

        let cursor = position
            .min(self.writes.head.next)
            .max(self.writes.head.first);
        let progress = GroupProgress {
            cursor,
            terms,
            ..GroupProgress::default()
        };
        self.writes.groups.insert(group.to_owned(), progress);
        self.writes.groups_changed = true;

        self.unretain_needed()?;
        Ok(Ok(()))
    }

    fn leave(&mut self, group: &str) -> Result<(), T::Error> {
        self.discard_all(group)?;
        let next = self.writes.head.next;
        if let Some(lost) = self
            .progress_mut(group)?
            .map(|progress| progress.lost_by_leaving(next))
        {
            self.count_dropped(lost);
            self.unbind(group)?;
            self.writes.groups.remove(group);

            let mut joined = self.joined_groups()?;
            joined.retain(|name| name != group);
            self.put(JOINED_KEY.to_owned(), &joined);
            self.writes.rows.insert(progress_key(group), None);
            self.writes.groups_changed = true;
        }
        Ok(())
    }

    fn acknowledge(&mut self, group: &str, positions: &[u64]) -> Result<(), T::Error> {
        self.prepare_outcomes(group, positions)?;

        let next = self.writes.head.next;
        if let Some(progress) = self.progress_mut(group)? {
            positions
                .iter()
                .filter(|position| **position < next)
                .for_each(|position| progress.acknowledge(*position));
        }
        Ok(())
    }

    fn drop_events(&mut self, group: &str, positions: &[u64]) -> Result<(), T::Error> {
        let next = self.writes.head.next;
        let lag_before = self
            .progress_mut(group)?
            .map_or(0, |progress| progress.lag(next));
        self.acknowledge(group, positions)?;
        let lag_after = self
            .progress_mut(group)?
            .map_or(0, |progress| progress.lag(next));
        self.count_dropped(lag_before.saturating_sub(lag_after));
        Ok(())
    }

    fn count_dropped(&mut self, events: u64) {
        self.writes.head.dropped = self.writes.head.dropped.saturating_add(events);
    }

    fn record_attempt(
        &mut self,
        group: &str,
        position: u64,
        failed: FailedAttempts,
    ) -> Result<(), T::Error> {
        let next = self.writes.head.next;
        if let Some(progress) = self.progress_mut(group)?
            && position < next
            && !progress.is_acknowledged(position)
            && progress
                .attempts
                .get(&position)
                .is_none_or(|recorded| recorded.attempts <= failed.attempts)
        {
            progress.attempts.insert(position, failed);
        }
        Ok(())
    }

    /// Acknowledges a waiting event, and stores a copy of it for operators.
    fn park(
        &mut self,
        group: &str,
        position: u64,
        attempts: u32,
        reason: &str,
    ) -> Result<(), T::Error> {
        let Some(stored) = self.event(position)? else {
            return Ok(());
        };

        if self.is_waiting(group, position)? {
            // A replay may park an event a second time.
            self.unpark(group, position)?;
            self.prepare_outcomes(group, &[position])?;
        }

        let progress = self
            .progress_mut(group)?
            .filter(|progress| !progress.is_acknowledged(position));
        let Some(progress) = progress else {
            return Ok(());
        };

        let size = event_size(&stored.event);
        progress.acknowledge(position);
        progress.parked = progress.parked.saturating_add(1);
        progress.parked_bytes = progress.parked_bytes.saturating_add(size);

        let head = &mut self.writes.head;
        head.parked = head.parked.saturating_add(1);
        head.parked_bytes = head.parked_bytes.saturating_add(size);

        let reason = limits::truncate(reason, limits::MAX_DROP_REASON_BYTES).to_owned();
        self.put(
            parked_key(group, position),
            &ParkedRecord {
                stored,
                attempts,
                parked_at: self.now,
                reason,
            },
        );
        Ok(())
    }

    fn redeliver(&mut self, group: &str, position: u64) -> Result<(), T::Error> {
        if let Some(StoredEvent { event, origin, .. }) = self.unpark(group, position)? {
            self.append_copy(
                group,
                position,
                event,
                origin.and_then(|origin| origin.letter),
            )?;
        }
        Ok(())
    }

    /// Deletes a parked event, and returns it.
    fn unpark(&mut self, group: &str, position: u64) -> Result<Option<StoredEvent>, T::Error> {
        let key = parked_key(group, position);
        let Some(parked) = self.get::<ParkedRecord>(&key)? else {
            return Ok(None);
        };

        self.count_unparked(group, 1, event_size(&parked.stored.event))?;
        self.writes.rows.insert(key, None);
        Ok(Some(parked.stored))
    }

    fn discard(&mut self, group: &str, position: u64) -> Result<(), T::Error> {
        if self.unpark(group, position)?.is_some() {
            self.count_dropped(1);
        }
        Ok(())
    }

    fn discard_all(&mut self, group: &str) -> Result<(), T::Error> {
        let parked = self
            .progress_mut(group)?
            .map(|progress| (progress.parked, progress.parked_bytes));
        if let Some((events, bytes)) = parked.filter(|(events, _)| *events > 0) {
            self.count_unparked(group, events, bytes)?;
            self.count_dropped(events);
            self.clear(parked_keys(group));
        }
        Ok(())
    }

    /// Subtracts from the parked counters of both the group and the shard.
    fn count_unparked(&mut self, group: &str, events: u64, bytes: u64) -> Result<(), T::Error> {
        if let Some(progress) = self.progress_mut(group)? {
            progress.parked = progress.parked.saturating_sub(events);
            progress.parked_bytes = progress.parked_bytes.saturating_sub(bytes);
        }

        let head = &mut self.writes.head;
        head.parked = head.parked.saturating_sub(events);
        head.parked_bytes = head.parked_bytes.saturating_sub(bytes);
        Ok(())
    }

    /// Adds the record of a consumer group, or refreshes the existing one.
    fn register(
        &mut self,
        topic: &str,
        group: &str,
        since: Option<Timestamp>,
        terms: GroupTerms,
    ) -> OpVerdict<T> {
        let mut records = self
            .get::<Vec<GroupRecord>>(GROUPS_KEY)?
            .unwrap_or_default();
        let slot = records.binary_search_by(|record| {
            (record.topic.as_str(), record.group.as_str()).cmp(&(topic, group))
        });

        match slot {
            Ok(index) => {
                let existing = &mut records[index];
                existing.seen_at = existing.seen_at.max(self.now);
                existing.terms = GroupTerms {
                    gets_all_if_first: existing.terms.gets_all_if_first,
                    ..terms
                };
            }
            Err(_) if records.len() >= MAX_GROUPS => return Ok(Err(TopicRejection::TooManyGroups)),
            Err(index) => {
                let topic = topic.to_owned();
                let group = group.to_owned();
                let order = records
                    .iter()
                    .map(|record| record.order)
                    .max()
                    .unwrap_or(0)
                    .saturating_add(1);
                records.insert(
                    index,
                    GroupRecord {
                        topic,
                        group,
                        since,
                        seen_at: self.now,
                        order,
                        terms,
                    },
                );
                self.writes.groups_changed = true;
            }
        }

        self.put(GROUPS_KEY.to_owned(), &records);
        Ok(Ok(()))
    }

    fn unregister(&mut self, topic: &str, group: &str) -> Result<(), T::Error> {
        let mut records = self
            .get::<Vec<GroupRecord>>(GROUPS_KEY)?
            .unwrap_or_default();
        if let Some(index) = records
            .iter()
            .position(|record| record.topic == topic && record.group == group)
        {
            records.remove(index);
            self.writes.rows.insert(
                GROUPS_KEY.to_owned(),
                (!records.is_empty()).then(|| records.to_row()),
            );
            self.writes.groups_changed = true;
        }
        Ok(())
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
