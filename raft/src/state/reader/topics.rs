//! Reads of the shards of topics, of the registered consumer groups, and of the marks of actors.
//!
//! A shard is a numbered sequence of events, and its *head* has its position range and counters. An
//! actor's *mark* has the *stamp* (revision and position) of the latest event that it has handled.
//! `callboard_machine::partition::topic` defines these rows.

use bytes::Bytes;
use callboard_machine::partition::topic::{
    DelayedId, DelayedRecord, EventBatch, EventStamp, GROUPS_KEY, GroupProgress, GroupRecord,
    HEAD_KEY, JOINED_KEY, ParkedRecord, ShardHead, ShardProgress, StoredEvent, TopicRow, batch_end,
    candidate_event_keys, event_key, mark_key, parked_key, parked_keys, progress_key,
};
use callboard_storage::{CacheLookup, Error, StateTable, StateView, keyspace};
use callboard_types::{ActorKey, SHARDS_NAMESPACE, ShardKey, Timestamp, marks_storage_key};

use super::{MAX_SCAN, PartitionReader, SCAN_BYTES};
use crate::convert::corrupt;
use crate::state::partition_tables::decode_state_value;

impl PartitionReader {
    /// Lists the shards of all namespaces that follow `after` in the store. The list is empty only
    /// at its end.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn shards(
        &self,
        after: Option<&ShardKey>,
        limit: usize,
    ) -> Result<Vec<(ShardKey, ShardHead)>, Error> {
        self.scan_shard_rows(after, HEAD_KEY, limit.min(MAX_SCAN))
    }

    /// Returns the size of the backlogs of all shards, and that of their retained events, in bytes.
    /// It reads each head.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn topic_bytes(&self) -> Result<(u64, u64), Error> {
        let mut backlog = 0_u64;
        let mut retained = 0_u64;
        let mut after = None;

        loop {
            let mut shards = self.shards(after.as_ref(), MAX_SCAN)?;
            for (_, head) in &shards {
                backlog = backlog.saturating_add(head.backlog_bytes());
                retained = retained.saturating_add(head.retained.bytes);
            }
            let Some((last, _)) = shards.pop() else {
                return Ok((backlog, retained));
            };
            after = Some(last);
        }
    }

    /// Reads the head of a shard. A shard that does not exist is empty.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or the row is corrupt.
    pub fn head(&self, shard: &ShardKey) -> Result<ShardHead, Error> {
        let key = keyspace::actor_state(self.state.row_prefix(), &shard.storage_key(), HEAD_KEY);
        Ok(self
            .checked_db()?
            .get(StateTable::State, &key)?
            .map(|row| decode(&row))
            .transpose()?
            .unwrap_or_default())
    }

    /// Reads the head of a shard and the progress of its groups, at one point in time. A shard that
    /// does not exist is empty.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn shard(&self, shard: &ShardKey) -> Result<ShardProgress, Error> {
        let row_prefix = self.state.row_prefix();
        let view = self.checked_db()?.view()?;
        let storage_key = shard.storage_key();
        let key = |key: &str| keyspace::actor_state(row_prefix, &storage_key, key);
        let Some(head) = read::<ShardHead>(&*view, &key(HEAD_KEY))? else {
            return Ok(ShardProgress::default());
        };

        let mut shard_progress = ShardProgress {
            head,
            ..ShardProgress::default()
        };
        for group in read::<Vec<String>>(&*view, &key(JOINED_KEY))?.unwrap_or_default() {
            let mut progress =
                read::<GroupProgress>(&*view, &key(&progress_key(&group)))?.unwrap_or_default();
            progress.skip_to(head.first);
            shard_progress.groups.insert(group, progress);
        }
        Ok(shard_progress)
    }

    /// Reads the stored events of a shard from a position on, in order. The list may end early
    /// because they are large.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn events(
        &self,
        shard: &ShardKey,
        from: u64,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, Error> {
        let storage_key = shard.storage_key();
        let head = self.head(shard)?;
        // With exact bounds, the scan passes no deleted rows.
        let from = from.max(head.first);
        let end = from
            .saturating_add(limit.min(MAX_SCAN) as u64)
            .min(head.next);
        if from >= end {
            return Ok(Vec::new());
        }

        let key = |position| {
            keyspace::actor_state(self.state.row_prefix(), &storage_key, &event_key(position))
        };
        let last = key(end - 1);
        let mut rows = Vec::new();
        let mut bytes = 0;
        // A row of several events has the key of its last one, so the scan may have to pass `end`.
        self.checked_db()?.visit(
            StateTable::State,
            key(from)..keyspace::after(&key(batch_end(end - 1))),
            &mut |key, row| {
                rows.push(Bytes::copy_from_slice(row));
                bytes += row.len();
                key < &last[..] && bytes < SCAN_BYTES
            },
        )?;

        let batches: Vec<EventBatch> = rows.iter().map(decode).collect::<Result<_, _>>()?;
        let mut events: Vec<StoredEvent> = Vec::new();
        for stored in batches.into_iter().flat_map(|batch| batch.0) {
            // After a publish during a restore, two rows may have the same position. The first one
            // counts.
            let next_position = events.last().map_or(from, |last| last.position + 1);
            if (next_position..end).contains(&stored.position) {
                events.push(stored);
            }
        }
        Ok(events)
    }

    /// Finds the first stored position whose event was published at or after `time`, or else
    /// `head.next`. This is a binary search: where a clock has gone back over `time`, it finds one
    /// of the positions at which the times pass it.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn position_at(
        &self,
        shard: &ShardKey,
        head: ShardHead,
        time: Timestamp,
    ) -> Result<u64, Error> {
        let mut range = head.first..head.next;
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            // An event that is deleted meanwhile counts as earlier.
            let found = self
                .events(shard, middle, 1)?
                .pop()
                .filter(|stored| stored.position == middle);
            if found.is_some_and(|stored| stored.published_at >= time) {
                range.end = middle;
            } else {
                range.start = middle + 1;
            }
        }
        Ok(range.start)
    }

    /// Reads the batch that would contain this event, but only if the store can do so from memory.
    /// The batch may be empty.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or the row is corrupt.
    pub fn cached_batch(
        &self,
        shard: &ShardKey,
        position: u64,
    ) -> Result<CacheLookup<EventBatch>, Error> {
        let storage_key = shard.storage_key();
        for key in candidate_event_keys(position) {
            let key = keyspace::actor_state(self.state.row_prefix(), &storage_key, &key);
            match self.checked_db()?.get_cached(StateTable::State, &key)? {
                CacheLookup::Hit(Some(row)) => return decode(&row).map(CacheLookup::Hit),
                CacheLookup::Hit(None) => {}
                CacheLookup::Miss => return Ok(CacheLookup::Miss),
            }
        }
        Ok(CacheLookup::Hit(EventBatch::default()))
    }

    /// Reads the delayed events of a shard from an id on, in order. The list may end early because
    /// they are large.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn delayed(
        &self,
        shard: &ShardKey,
        from: DelayedId,
        limit: usize,
    ) -> Result<Vec<DelayedRecord>, Error> {
        let Some(first) = self.head(shard)?.delayed.first else {
            return Ok(Vec::new());
        };

        let range = keyspace::actor_keys_range(
            self.state.row_prefix(),
            &shard.storage_key(),
            &from.max(first).keys_from(),
        );

        let mut rows = Vec::new();
        self.scan(StateTable::State, range, limit, |(_, row)| {
            rows.push(decode::<DelayedRecord>(row)?);
            Ok(true)
        })?;
        Ok(rows)
    }

    /// Reads the parked events of a group from a position on, in order. The list may end early
    /// because they are large.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn parked(
        &self,
        shard: &ShardKey,
        group: &str,
        from: u64,
        limit: usize,
    ) -> Result<Vec<ParkedRecord>, Error> {
        let keys = parked_key(group, from)..parked_keys(group).end;
        let range =
            keyspace::actor_keys_range(self.state.row_prefix(), &shard.storage_key(), &keys);

        let mut rows = Vec::new();
        self.scan(StateTable::State, range, limit, |(_, row)| {
            rows.push(decode::<ParkedRecord>(row)?);
            Ok(true)
        })?;
        Ok(rows)
    }

    /// Reads the consumer groups of all topics of a component. Only partition 0 has them.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or the row is corrupt.
    pub fn groups(&self, namespace: &str, pubsub: &str) -> Result<Vec<GroupRecord>, Error> {
        let storage_key = ShardKey::for_groups(namespace, pubsub).storage_key();
        let row = self.checked_db()?.get(
            StateTable::State,
            &keyspace::actor_state(self.state.row_prefix(), &storage_key, GROUPS_KEY),
        )?;
        row.map_or(Ok(Vec::new()), |row| decode(&row))
    }

    /// Returns the highest stamp of a shard for which the actor has committed a turn of this group.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or the row is corrupt.
    pub fn last_seen_stamp(
        &self,
        actor: &ActorKey,
        shard: &ShardKey,
        group: &str,
    ) -> Result<Option<EventStamp>, Error> {
        let mark = self.state(
            &marks_storage_key(actor),
            &mark_key(shard, group),
            Timestamp::MIN,
        )?;
        mark.map(|mark| decode_value(&mark.value)).transpose()
    }

    /// Returns the first 16 marks that the actor has for a shard, each with its group. Expired ones
    /// may be among them.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn marks(
        &self,
        actor: &ActorKey,
        shard: &ShardKey,
    ) -> Result<Vec<(String, EventStamp)>, Error> {
        const MAX_MARKS: usize = 16;

        let keys = mark_key(shard, "")..mark_key(shard, &char::MAX.to_string());
        let range =
            keyspace::actor_keys_range(self.state.row_prefix(), &marks_storage_key(actor), &keys);

        let mut marks = Vec::new();
        for (key, row) in self
            .checked_db()?
            .scan(StateTable::State, range, MAX_MARKS)?
        {
            let (_, _, key) = keyspace::parse_actor_state(&key)?;
            marks.push((
                key.strip_prefix(&keys.start).unwrap_or(&key).to_owned(),
                decode(&row)?,
            ));
        }
        Ok(marks)
    }

    /// Reads the row with this key from each shard that has one. It seeks from shard to shard, so
    /// their events cost nothing.
    fn scan_shard_rows<R: TopicRow>(
        &self,
        after: Option<&ShardKey>,
        key: &str,
        limit: usize,
    ) -> Result<Vec<(ShardKey, R)>, Error> {
        let row_prefix = self.state.row_prefix();
        let view = self.view()?;
        let mut range = keyspace::namespace_range(row_prefix, SHARDS_NAMESPACE);
        if let Some(after) = after {
            range.start = keyspace::actor_range(row_prefix, &after.storage_key()).end;
        }

        let mut found = Vec::new();
        while found.len() < limit {
            let Some(first) = view.keys(StateTable::State, range.clone(), 1)?.pop() else {
                break;
            };
            let (_, storage_key, _) = keyspace::parse_actor_state(&first)?;
            range.start = keyspace::actor_range(row_prefix, &storage_key).end;
            let row = read::<R>(&view, &keyspace::actor_state(row_prefix, &storage_key, key))?;
            found.extend(ShardKey::from_storage_key(&storage_key).zip(row));
        }
        Ok(found)
    }
}

fn read<R: TopicRow>(view: &dyn StateView, key: &[u8]) -> Result<Option<R>, Error> {
    view.get(StateTable::State, key)?
        .map(|row| decode(&row))
        .transpose()
}

fn decode<R: TopicRow>(row: &Bytes) -> Result<R, Error> {
    decode_value(&decode_state_value(row)?.value)
}

fn decode_value<R: TopicRow>(value: &Bytes) -> Result<R, Error> {
    R::from_row(value).ok_or_else(|| corrupt("row of a topic", "its fields cannot be read"))
}
