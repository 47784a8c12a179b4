//! Events that come from other events: dead letters, and the copies that an operator sends to one
//! group.

use callboard_types::{ShardKey, Timestamp, TopicKey};

use super::{ShardEdit, TopicDraft};
use crate::limits;
use crate::partition::table::PartitionRows;
use crate::partition::topic::{DeadLetterRecord, EventBatch, EventRecord, StoredOrigin};

impl TopicDraft {
    /// Sends a dead letter back to its source shard: at most once, and only to the group that gave
    /// up on it.
    pub(super) fn send_back<T: PartitionRows>(
        &mut self,
        tables: &T,
        shard: &ShardKey,
        position: u64,
        now: Timestamp,
    ) -> Result<(), T::Error> {
        let stored = ShardEdit::open(tables, &mut self.shards, shard, now, self.revision)?
            .event(position)?;
        let Some(stored) = stored else { return Ok(()) };
        let Some(letter) = stored.unsent_letter().cloned() else {
            return Ok(());
        };

        // The shard with the same number is in the same partition.
        let source_topic = TopicKey {
            name: letter.topic.as_str().into(),
            ..shard.topic.clone()
        };
        let source_shard = source_topic.shard(shard.number);
        let mut source =
            ShardEdit::open(tables, &mut self.shards, &source_shard, now, self.revision)?;
        let Some(group) = source.find_receiver(&letter)? else {
            return Ok(());
        };

        // No copy is needed if a later replay covers the event: the replay handles it, or makes a
        // new dead letter of it.
        let is_replayed = source
            .read_progress(&group)?
            .history
            .replays_after(stored.revision, letter.position);
        if !(is_replayed && source.is_deliverable(letter.position)?) {
            source.append_copy(&group, letter.position, stored.event, None)?;
        }

        let origin = StoredOrigin {
            copy_of: None,
            letter: Some(letter),
            sent_back_at: Some(now),
        };
        ShardEdit::open(tables, &mut self.shards, shard, now, self.revision)?
            .set_origin(position, origin)
    }
}

impl<T: PartitionRows> ShardEdit<'_, T> {
    /// Marks the most recently appended event as a dead letter.
    pub(super) fn label_dead_letter(&mut self, letter: &DeadLetterRecord) -> Result<(), T::Error> {
        let reason = limits::truncate(&letter.reason, limits::MAX_DROP_REASON_BYTES).to_owned();
        let letter = Some(DeadLetterRecord {
            reason,
            ..letter.clone()
        });
        self.set_origin(
            self.writes.head.next.saturating_sub(1),
            StoredOrigin {
                letter,
                ..StoredOrigin::default()
            },
        )
    }

    /// Appends the event of this position again, for one group and without an expiry. If a replay
    /// is going to deliver the original, the group needs no copy.
    pub(super) fn append_copy(
        &mut self,
        group: &str,
        position: u64,
        event: EventRecord,
        letter: Option<DeadLetterRecord>,
    ) -> Result<(), T::Error> {
        if self.is_waiting(group, position)? && self.is_deliverable(position)? {
            return Ok(());
        }

        let copy_of = self
            .event(position)?
            .map(|original| (position, original.event.expires_at));
        let copy_position = self.writes.head.next;
        self.append(
            &[EventRecord {
                expires_at: None,
                ..event
            }],
            Some(group),
        );
        self.set_origin(
            copy_position,
            StoredOrigin {
                copy_of,
                letter,
                sent_back_at: None,
            },
        )
    }

    /// Whether the event is stored and has not expired.
    fn is_deliverable(&self, position: u64) -> Result<bool, T::Error> {
        Ok(self
            .event(position)?
            .is_some_and(|stored| stored.event.expires_at.is_none_or(|end| self.now < end)))
    }

    /// Returns the dead letter's group under its current name, or `None` if the group was removed.
    fn find_receiver(&self, letter: &DeadLetterRecord) -> Result<Option<String>, T::Error> {
        let joined = self.joined_groups()?;
        if joined.contains(&letter.group) {
            return Ok(Some(letter.group.clone()));
        }

        for name in joined {
            if self
                .read_progress(&name)?
                .history
                .had_name(&letter.group, letter.position)
            {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    fn set_origin(&mut self, position: u64, origin: StoredOrigin) -> Result<(), T::Error> {
        let Some(EventBatch(mut events)) = self.read_batch(position)? else {
            return Ok(());
        };

        if let Some(stored) = events.iter_mut().find(|stored| stored.position == position) {
            stored.origin = Some(Box::new(origin));
        }
        self.put_events(events);
        Ok(())
    }
}
