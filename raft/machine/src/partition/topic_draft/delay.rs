//! Stores, releases and purges a shard's delayed events. They count against the shard's backlog
//! limit from their publish on, so a release only moves them.

use callboard_types::Timestamp;

use super::{ShardEdit, event_size};
use crate::partition::table::PartitionRows;
use crate::partition::topic::{
    DELAYED_SENTINEL_KEY, DelayedId, DelayedRecord, EventRecord, RELEASE_BYTES, RELEASE_EVENTS,
};

impl<T: PartitionRows> ShardEdit<'_, T> {
    /// Stores the events of a publish that has passed the limit check.
    pub(super) fn append_or_delay(&mut self, events: &[EventRecord]) {
        if events.iter().all(|event| event.due_at.is_none()) {
            return self.append(events, None);
        }

        let mut due = Vec::new();
        for event in events {
            match event.due_at.filter(|due_at| self.must_wait(*due_at)) {
                Some(due_at) => self.delay(event.clone(), due_at),
                None => due.push(event.clone()),
            }
        }
        self.append(&due, None);
    }

    /// Whether an event must be delayed. Even an event that is already due must not overtake one
    /// with the same or an earlier time.
    fn must_wait(&self, due_at: Timestamp) -> bool {
        due_at > self.now
            || self
                .writes
                .head
                .delayed
                .first
                .is_some_and(|first| first.due_at <= due_at)
    }

    /// Stores a delayed event and counts it in the head.
    fn delay(&mut self, event: EventRecord, due_at: Timestamp) {
        let id = DelayedId {
            due_at,
            sequence: self.writes.head.delayed.next_sequence,
        };
        if id.sequence == 0 {
            // An interrupted restore may have left rows that the head does not count.
            self.clear(DelayedId::MIN.keys_from());
            self.put(DELAYED_SENTINEL_KEY.to_owned(), &String::new());
        }

        let delayed = &mut self.writes.head.delayed;
        delayed.events = delayed.events.saturating_add(1);
        delayed.bytes = delayed.bytes.saturating_add(event_size(&event));
        delayed.first = Some(delayed.first.map_or(id, |first| first.min(id)));
        delayed.next_sequence = id.successor().sequence;

        self.put(
            id.key(),
            &DelayedRecord {
                id,
                accepted_at: self.now,
                event,
            },
        );
    }

    /// Appends the first delayed events that are due by `until`. Each gets exactly one position,
    /// and never before it is due.
    pub(super) fn release(&mut self, until: Timestamp) -> Result<(), T::Error> {
        let until = until.min(self.now);
        let mut delayed = self.writes.head.delayed;
        let mut released = Vec::new();
        let mut bytes = 0;

        for _ in 0..RELEASE_EVENTS {
            let Some(id) = delayed
                .first
                .filter(|first| first.due_at <= until && bytes < RELEASE_BYTES)
            else {
                break;
            };

            let key = id.key();
            if let Some(DelayedRecord { event, .. }) = self.get::<DelayedRecord>(&key)? {
                bytes += event_size(&event);
                released.push(event);
            }
            self.writes.rows.insert(key, None);
            delayed.events = delayed.events.saturating_sub(1);
            delayed.first = if delayed.events > 0 {
                self.delayed_after(id)?
            } else {
                None
            };
            debug_assert!(
                delayed.first.is_none_or(|first| first > id),
                "delayed events are released in order"
            );
        }

        delayed.bytes = delayed.bytes.saturating_sub(bytes);
        self.writes.head.delayed = if delayed.first.is_some() {
            delayed
        } else {
            delayed.emptied()
        };
        self.append(&released, None);
        Ok(())
    }

    pub(super) fn purge_delayed(&mut self) {
        let delayed = self.writes.head.delayed;
        if delayed.events > 0 {
            self.count_dropped(delayed.events);
            self.writes.head.delayed = delayed.emptied();
            self.clear(DelayedId::MIN.keys_from());
        }
    }

    /// Returns the delayed event that follows `first`. All events that this command has released
    /// precede it.
    fn delayed_after(&self, first: DelayedId) -> Result<Option<DelayedId>, T::Error> {
        let keys = first.successor().keys_from();
        let staged = self
            .writes
            .rows
            .range(keys.clone())
            .next()
            .map(|(key, _)| key.clone());

        let is_cleared = self
            .writes
            .cleared
            .iter()
            .any(|cleared| cleared.contains(&keys.start));
        let stored = if is_cleared {
            None
        } else {
            self.tables
                .first_state_key(&self.writes.storage_key, keys)?
        };

        Ok(staged
            .into_iter()
            .chain(stored)
            .min()
            .and_then(|key| DelayedId::from_key(&key)))
    }
}
