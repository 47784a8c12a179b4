//! Changes a shard's consumer groups: their registrations, cursors, failed attempts and parked
//! events (those that a group has given up on, kept for operators). The variants of `TopicOp`
//! describe the operations.

use callboard_types::Timestamp;

use super::{OpVerdict, ShardEdit, event_size};
use crate::limits;
use crate::limits::MAX_GROUPS;
use crate::partition::table::PartitionRows;
use crate::partition::topic::{
    CursorTerms, FailedAttempts, GROUPS_KEY, GroupProgress, GroupRecord, GroupTerms, JOINED_KEY,
    ParkedRecord, StoredEvent, TopicRejection, TopicRow, parked_key, parked_keys, progress_key,
};

impl<T: PartitionRows> ShardEdit<'_, T> {
    pub(super) fn join(&mut self, group: &str, position: u64, terms: CursorTerms) -> OpVerdict<T> {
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

    pub(super) fn leave(&mut self, group: &str) -> Result<(), T::Error> {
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

    pub(super) fn acknowledge(&mut self, group: &str, positions: &[u64]) -> Result<(), T::Error> {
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

    /// Acknowledges the events, and counts as dropped those that were not acknowledged before.
    pub(super) fn drop_events(&mut self, group: &str, positions: &[u64]) -> Result<(), T::Error> {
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

    pub(super) fn count_dropped(&mut self, events: u64) {
        self.writes.head.dropped = self.writes.head.dropped.saturating_add(events);
    }

    pub(super) fn record_attempt(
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
    pub(super) fn park(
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
            // A replay may park an event a second time. Remove the first copy, so that it counts
            // once.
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

    pub(super) fn redeliver(&mut self, group: &str, position: u64) -> Result<(), T::Error> {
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
    pub(super) fn unpark(
        &mut self,
        group: &str,
        position: u64,
    ) -> Result<Option<StoredEvent>, T::Error> {
        let key = parked_key(group, position);
        let Some(parked) = self.get::<ParkedRecord>(&key)? else {
            return Ok(None);
        };

        self.count_unparked(group, 1, event_size(&parked.stored.event))?;
        self.writes.rows.insert(key, None);
        Ok(Some(parked.stored))
    }

    pub(super) fn discard(&mut self, group: &str, position: u64) -> Result<(), T::Error> {
        if self.unpark(group, position)?.is_some() {
            self.count_dropped(1);
        }
        Ok(())
    }

    pub(super) fn discard_all(&mut self, group: &str) -> Result<(), T::Error> {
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
    pub(super) fn register(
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

    pub(super) fn unregister(&mut self, topic: &str, group: &str) -> Result<(), T::Error> {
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
}
