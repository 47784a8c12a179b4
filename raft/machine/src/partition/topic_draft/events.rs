//! Appends events to a topic's shard within its backlog limit, and reads, retains and deletes them.
//!
//! A stored event is *waiting* while a consumer group needs it, and *retained* afterwards, for
//! replays and later groups. Parked and delayed events are *pinned*: they count against the limit,
//! but cannot be evicted.

use std::time::Duration;

use super::{OpVerdict, ShardEdit, event_size};
use crate::partition::table::PartitionRows;
use crate::partition::topic::{
    BacklogLimit, BacklogOverflow, EventBatch, EventRecord, ShardHead, StoredEvent, TopicRejection,
    batch_end, candidate_event_keys, event_key,
};

/// A full shard evicts an extra `1 / EXTRA_EVICTION_DIVISOR` of its retained events, so that few
/// publishes have to delete.
const EXTRA_EVICTION_DIVISOR: u64 = 16;
/// Retained events leave `1 / CATCH_UP_RESERVE_DIVISOR` of the limit free. A new group or a seek
/// turns them into backlog again, and publishers need capacity until that group has caught up.
const CATCH_UP_RESERVE_DIVISOR: u64 = 8;

impl<T: PartitionRows> ShardEdit<'_, T> {
    /// Stores the events and enforces the shard's limit. Retained events are evicted as needed;
    /// `limit.overflow` applies if the backlog is too large even without them.
    pub(super) fn publish(
        &mut self,
        topic: &str,
        events: &[EventRecord],
        limit: BacklogLimit,
    ) -> OpVerdict<T> {
        let head = self.writes.head;
        let required_events = head.pinned().saturating_add(events.len() as u64);
        let required_bytes = head
            .pinned_bytes()
            .saturating_add(events.iter().map(event_size).sum());
        // The capacity that remains for the events already in the shard.
        let max_events = limit.events.saturating_sub(required_events);
        let max_bytes = limit.bytes.saturating_sub(required_bytes);

        let exceeds_capacity =
            |head: ShardHead| head.waiting() > max_events || head.waiting_bytes() > max_bytes;
        if exceeds_capacity(head) {
            // The owner marks delivered events as retained only once per second, so catch up before
            // refusing anything.
            let delivered = self.slowest_cursor()?;
            self.set_first_waiting(delivered)?;
        }

        let can_fit = required_events <= limit.events && required_bytes <= limit.bytes;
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
    pub(super) fn append(&mut self, events: &[EventRecord], only_group: Option<&str>) {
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
    pub(super) fn put_events(&mut self, events: Vec<StoredEvent>) {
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
    pub(super) fn read_batch(&self, position: u64) -> Result<Option<EventBatch>, T::Error> {
        if !(self.writes.head.first..self.writes.head.next).contains(&position) {
            return Ok(None);
        }
        candidate_event_keys(position)
            .find_map(|key| self.get::<EventBatch>(&key).transpose())
            .transpose()
    }

    pub(super) fn event(&self, position: u64) -> Result<Option<StoredEvent>, T::Error> {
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

    /// Marks the events before `before` as retained, as far as all groups have passed them.
    pub(super) fn retain(&mut self, before: u64, time: Duration) -> Result<(), T::Error> {
        let before = before.min(self.slowest_cursor()?);
        self.writes.head.retained.time = Some(time);
        self.set_first_waiting(before.max(self.writes.head.first_waiting()))
    }

    /// Turns retained events into waiting ones again if a cursor has moved back to them. No group
    /// may need a retained event.
    pub(super) fn unretain_needed(&mut self) -> Result<(), T::Error> {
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
    pub(super) fn trim(&mut self, before: u64) -> Result<(), T::Error> {
        let slowest = self.slowest_cursor()?;
        self.delete_events(before.min(slowest))?;
        debug_assert!(
            self.writes.head.first <= slowest,
            "a trim stays behind every group"
        );
        Ok(())
    }

    /// Deletes the events before `before`, and counts those that were still needed as dropped.
    pub(super) fn purge(&mut self, before: u64) -> Result<(), T::Error> {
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

        let EventBatch(batch) = self.read_batch(before)?.unwrap_or_default();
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
}
