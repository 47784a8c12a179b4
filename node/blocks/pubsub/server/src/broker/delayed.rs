//! Lists, finds and deletes the delayed events of one shard of a topic, for operators. A delayed
//! event is kept apart until its due time, and is then *released*: appended to the shard.

use callboard_actors::owner::Error as OwnerError;
use callboard_admin::topics::EventLine;
use callboard_machine::partition::topic::{DelayedId, DelayedRecord, EventRecord, TopicOp};
use callboard_raft::PartitionReader;
use callboard_storage::Error as StoreError;
use callboard_types::{ShardKey, Timestamp};
use callboard_util::human::rfc3339;
use serde::{Deserialize, Serialize};

use super::shard_log::ShardLog;

/// Names a delayed event within its topic. A list has the events in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DelayedAddress {
    due_micros: i64,
    sequence: u64,
    pub(super) shard: u32,
}

impl DelayedAddress {
    /// Parses [`EventLine::event`]: the shard, the sequence number and the due time in
    /// microseconds, separated by `-`.
    pub fn parse(text: &str) -> Option<Self> {
        let (shard, rest) = text.split_once('-')?;
        let (sequence, due) = rest.split_once('-')?;
        Some(Self {
            due_micros: due.parse().ok()?,
            sequence: sequence.parse().ok()?,
            shard: shard.parse().ok()?,
        })
    }

    fn format(self) -> String {
        format!("{}-{}-{}", self.shard, self.sequence, self.due_micros)
    }

    fn id(self) -> DelayedId {
        DelayedId {
            due_at: Timestamp::from_micros(self.due_micros),
            sequence: self.sequence,
        }
    }

    /// Returns the lowest id in `shard` that sorts after this address.
    fn successor_in(self, shard: &ShardKey) -> DelayedId {
        if shard.number > self.shard {
            self.id()
        } else {
            self.id().successor()
        }
    }
}

/// Lists the first events of the shard that follow `after`. The list may end early because they are
/// large.
pub(super) fn list(
    reader: &PartitionReader,
    shard: &ShardKey,
    after: Option<DelayedAddress>,
    limit: usize,
) -> Result<Vec<(DelayedAddress, EventLine)>, StoreError> {
    let from = after.map_or(DelayedId::MIN, |after| after.successor_in(shard));
    let to_entry = |record: &DelayedRecord| {
        let DelayedId { due_at, sequence } = record.id;
        let address = DelayedAddress {
            due_micros: due_at.as_micros(),
            sequence,
            shard: shard.number,
        };
        (address, event_line(address, record))
    };

    Ok(reader
        .delayed(shard, from, limit)?
        .iter()
        .map(to_entry)
        .collect())
}

/// Returns the delayed event at `address`, or `None` if it does not exist or has been released.
pub(super) fn find(
    reader: &PartitionReader,
    shard: &ShardKey,
    address: DelayedAddress,
) -> Result<Option<(EventRecord, EventLine)>, StoreError> {
    let found = reader.delayed(shard, address.id(), 1)?.pop();
    let Some(record) = found.filter(|record| record.id == address.id()) else {
        return Ok(None);
    };
    let line = event_line(address, &record);
    Ok(Some((record.event, line)))
}

/// Deletes all delayed events of the shard, and returns how many there were.
pub(super) async fn purge(log: &ShardLog) -> Result<u64, OwnerError> {
    let events = log.progress().await?.head.delayed.events;
    if events > 0 {
        log.commit(vec![TopicOp::PurgeDelayed]).await?;
    }
    Ok(events)
}

fn event_line(
    address: DelayedAddress,
    DelayedRecord {
        id,
        accepted_at,
        event,
    }: &DelayedRecord,
) -> EventLine {
    EventLine {
        event: address.format(),
        published_at: rfc3339(*accepted_at),
        key: event.key.clone(),
        size: event.data.len() as u64,
        due_at: Some(rfc3339(id.due_at)),
        expires_at: event.expires_at.map(rfc3339),
        ..EventLine::default()
    }
}
