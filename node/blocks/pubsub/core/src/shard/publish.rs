//! Chooses the shard of a published event, and builds the log operation that appends it. A topic is
//! spread over shards, and its events are ordered only within each.

use callboard_dapr::pubsub::component::BrokerSettings;
use callboard_dapr::pubsub::envelope::OutgoingEvent;
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::topic::{BacklogLimit, BacklogOverflow, EventRecord, TopicOp};
use callboard_types::{ShardKey, Timestamp, TopicKey};
use xxhash_rust::xxh3::xxh3_64;

/// The number of shards over which the keys of a topic are spread. It does not depend on the
/// partitions, so a key stays in its shard after a restore. This number and the hash are part of
/// the disk format.
pub const SHARDS: u32 = 16;
/// The maximum number of events in one shard, unless the component sets `maxEvents`.
pub const MAX_EVENTS: u64 = 10_000_000;
/// The maximum number of bytes in one shard, unless the component sets `maxBytes`.
pub const MAX_BYTES: u64 = 4 << 30;

/// Returns the number of the shard for an event with this key. Without a key it is the topic's home
/// shard, or with `order: none` the one that `random` chooses.
pub fn choose_shard(
    topic: &TopicKey,
    key: Option<&str>,
    settings: &BrokerSettings,
    random: u64,
) -> u32 {
    let hash = match key {
        Some(key) => xxh3_64(key.as_bytes()),
        None if settings.is_spread => random,
        None => xxh3_64(topic.name.as_bytes()),
    };
    (hash % u64::from(SHARDS)) as u32
}

/// The limit of each shard of a component's topics.
pub fn backlog_limit(settings: &BrokerSettings) -> BacklogLimit {
    BacklogLimit {
        events: settings.max_events.unwrap_or(MAX_EVENTS),
        bytes: settings.max_bytes.unwrap_or(MAX_BYTES),
        overflow: if settings.drops_oldest {
            BacklogOverflow::DropOldest
        } else {
            BacklogOverflow::Refuse
        },
    }
}

/// Converts an event to the record that the log stores. It expires by its TTL or by the component's
/// `maxAge`, whichever ends first. The age of a delayed event counts from its due time.
pub fn to_record(event: OutgoingEvent, settings: &BrokerSettings, now: Timestamp) -> EventRecord {
    let begins_at = event.due_at.map_or(now, |due_at| due_at.max(now));
    let kept_until = settings.max_age.map(|age| begins_at.saturating_add(age));
    EventRecord {
        data: event.payload,
        key: event.key,
        metadata: event.metadata.into_iter().collect(),
        expires_at: event.expires_at.into_iter().chain(kept_until).min(),
        due_at: event.due_at,
    }
}

/// Builds the operation that appends the events in this order.
pub fn publish_op(
    shard: ShardKey,
    settings: &BrokerSettings,
    events: Vec<OutgoingEvent>,
    now: Timestamp,
) -> ActorOp {
    let events = events
        .into_iter()
        .map(|event| to_record(event, settings, now))
        .collect();
    ActorOp::Topic {
        shard,
        op: TopicOp::Publish {
            events,
            limit: backlog_limit(settings),
        },
    }
}

/// Converts a stored record to the event that a subscriber gets.
pub fn to_outgoing(record: EventRecord) -> OutgoingEvent {
    let EventRecord {
        data,
        key,
        metadata,
        expires_at,
        due_at,
    } = record;
    OutgoingEvent {
        payload: data,
        metadata: metadata.into_iter().collect(),
        key,
        expires_at,
        due_at,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_key_has_one_shard_and_events_without_one_are_spread_only_on_request() {
        let (topic, plain) = (
            TopicKey::new("prod", "p", "orders"),
            BrokerSettings::default(),
        );
        let spread = BrokerSettings {
            is_spread: true,
            ..BrokerSettings::default()
        };
        let count = |key: Option<&str>, settings: &BrokerSettings| {
            (0..100)
                .map(|random| choose_shard(&topic, key, settings, random))
                .collect::<BTreeSet<_>>()
                .len()
        };
        assert_eq!(
            [
                count(None, &plain),
                count(Some("a"), &spread),
                count(None, &spread)
            ],
            [1, 1, 16]
        );
        // The published XXH3 of the empty text is 0x2D06800538D394C2.
        assert_eq!(choose_shard(&topic, Some(""), &plain, 0), 2);
    }

    #[test]
    fn an_event_does_not_age_while_it_is_delayed() {
        let settings = BrokerSettings {
            max_age: Some(Duration::from_micros(10)),
            ..BrokerSettings::default()
        };
        for (due_at, end) in [(50, 110), (500, 510)] {
            let event = to_outgoing(EventRecord {
                due_at: Some(Timestamp(due_at)),
                ..EventRecord::default()
            });
            assert_eq!(
                to_record(event, &settings, Timestamp(100)).expires_at,
                Some(Timestamp(end))
            );
        }
    }

    #[test]
    fn an_event_expires_by_its_ttl_or_by_the_age_of_its_component() {
        let settings = BrokerSettings {
            max_age: Some(Duration::from_micros(10)),
            ..BrokerSettings::default()
        };
        let events = [None, Some(105), Some(200)].map(|end| {
            to_outgoing(EventRecord {
                expires_at: end.map(Timestamp),
                ..EventRecord::default()
            })
        });
        let op = publish_op(
            TopicKey::new("prod", "p", "t").shard(0),
            &settings,
            events.into(),
            Timestamp(100),
        );
        let ActorOp::Topic {
            op: TopicOp::Publish { events, .. },
            ..
        } = op
        else {
            panic!("no publish")
        };
        let ends: Vec<_> = events.iter().map(|event| event.expires_at).collect();
        assert_eq!(ends, [110, 105, 110].map(|end| Some(Timestamp(end))));
    }
}
