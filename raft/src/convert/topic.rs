//! Protobuf conversions for the operations on topic shards. The machine encodes the rows of shards
//! itself.

use std::time::Duration;

use callboard_machine::partition::ActorOp;
use callboard_machine::partition::topic::{
    BacklogLimit, BacklogOverflow, CursorTerms, DeadLetterRecord, EventRecord, GroupTerms, NodeRun,
    TopicOp,
};
use callboard_proto::disk::{self, topic_change::Op};
use callboard_types::{NodeId, ShardKey, Timestamp, TopicKey};

use super::{Invalid, required};

pub fn change_to_disk(shard: &ShardKey, op: &TopicOp) -> disk::TopicChange {
    let group_only = |group: &String| disk::OfGroup {
        group: group.clone(),
        position: None,
    };
    let group_at = |group: &String, position| disk::OfGroup {
        group: group.clone(),
        position,
    };

    let op = match op {
        TopicOp::Release { until } => Op::ReleaseUntil(until.as_micros()),
        TopicOp::PurgeDelayed => Op::PurgeDelayed(disk::PurgeDelayedEvents {}),
        TopicOp::Publish { events, limit } => Op::Publish(disk::PublishEvents {
            events: events.iter().map(event_to_disk).collect(),
            max_events: limit.events,
            max_bytes: limit.bytes,
            drops_oldest: limit.overflow == BacklogOverflow::DropOldest,
            is_admitted: limit.overflow == BacklogOverflow::Admit,
        }),
        TopicOp::Join {
            group,
            position,
            terms,
        } => Op::JoinAt(disk::JoinAtPosition {
            group: group.clone(),
            position: *position,
            is_ephemeral: terms.is_ephemeral,
            skips_expired_by: terms.skips_expired_by.map(Timestamp::as_micros),
        }),
        TopicOp::Leave { group } => Op::Leave(group_only(group)),
        TopicOp::Acknowledge { group, positions } => Op::Acknowledge(disk::AcknowledgeEvents {
            group: group.clone(),
            positions: positions.clone(),
        }),
        TopicOp::Drop { group, positions } => Op::Drop(disk::AcknowledgeEvents {
            group: group.clone(),
            positions: positions.clone(),
        }),
        TopicOp::Attempt {
            group,
            position,
            attempts,
            next_at,
        } => Op::Attempt(disk::EventAttempt {
            group: group.clone(),
            position: *position,
            attempts: *attempts,
            next_at: next_at.as_micros(),
        }),
        TopicOp::Park {
            group,
            position,
            attempts,
            reason,
        } => Op::Park(disk::ParkEvent {
            group: group.clone(),
            position: *position,
            attempts: *attempts,
            reason: reason.clone(),
        }),
        TopicOp::Redeliver { group, position } => Op::Redeliver(group_at(group, Some(*position))),
        TopicOp::Label(letter) => {
            let DeadLetterRecord {
                topic,
                group,
                position,
                attempts,
                reason,
            } = (**letter).clone();
            Op::Label(disk::DeadLetterLabel {
                topic,
                group,
                position,
                attempts,
                reason,
            })
        }
        TopicOp::SendBack { position } => Op::SendBack(*position),
        TopicOp::Seek {
            group,
            position,
            applies_again,
        } => Op::Seek(disk::SeekGroup {
            group: group.clone(),
            position: *position,
            applies_again: *applies_again,
        }),
        TopicOp::Guard {
            group,
            generation,
            position,
        } => Op::Guard(disk::GuardGroup {
            group: group.clone(),
            generation: *generation,
            position: *position,
        }),
        TopicOp::Bind { group, target } => Op::Bind(disk::BindGroup {
            group: group.clone(),
            target: *target,
            topic: None,
        }),
        // `ShareStart` uses the message of `Bind`. The topic tells them apart.
        TopicOp::ShareStart {
            topic,
            group,
            target,
        } => Op::Bind(disk::BindGroup {
            group: group.clone(),
            target: Some(*target),
            topic: Some(topic.clone()),
        }),
        TopicOp::Discard { group, position } => Op::Discard(group_at(group, *position)),
        TopicOp::Retain { before, time } => Op::Retain(disk::RetainEvents {
            before: *before,
            time_ms: millis(*time),
        }),
        TopicOp::Trim { before } => Op::TrimBefore(*before),
        TopicOp::Purge { before } => Op::PurgeBefore(*before),
        TopicOp::Seen {
            group,
            position,
            revision,
        } => Op::Seen(disk::SeenEvent {
            group: group.clone(),
            position: *position,
            revision: *revision,
        }),
        TopicOp::Register {
            topic,
            group,
            since,
            terms,
        } => Op::Register(disk::ConsumerGroup {
            topic: topic.clone(),
            group: group.clone(),
            since: since.map(Timestamp::as_micros),
            retention_ms: terms.retention.map(millis),
            node: terms.ends_with.map(|run| run.node.0),
            node_start: terms.ends_with.map_or(0, |run| run.node_start),
            gets_all_if_first: terms.gets_all_if_first,
        }),
        TopicOp::Unregister { topic, group } => Op::Unregister(disk::ConsumerGroup {
            topic: topic.clone(),
            group: group.clone(),
            ..Default::default()
        }),
    };

    disk::TopicChange {
        namespace: String::from(&*shard.topic.namespace),
        pubsub: String::from(&*shard.topic.pubsub),
        topic: String::from(&*shard.topic.name),
        shard: shard.number,
        op: Some(op),
    }
}

pub fn change_from_disk(change: disk::TopicChange) -> Result<ActorOp, Invalid> {
    let shard = TopicKey::new(change.namespace, change.pubsub, change.topic).shard(change.shard);

    let op = match required("operation on a topic", change.op)? {
        Op::ReleaseUntil(until) => TopicOp::Release {
            until: Timestamp::from_micros(until),
        },
        Op::PurgeDelayed(_) => TopicOp::PurgeDelayed,
        Op::Publish(publish) => publish_from_disk(publish),
        Op::Join(message) => TopicOp::join_at_oldest(message.group),
        Op::JoinAt(join) => join_from_disk(join),
        Op::Leave(message) => TopicOp::Leave {
            group: message.group,
        },
        Op::Acknowledge(disk::AcknowledgeEvents { group, positions }) => {
            TopicOp::Acknowledge { group, positions }
        }
        Op::Drop(disk::AcknowledgeEvents { group, positions }) => {
            TopicOp::Drop { group, positions }
        }
        Op::Attempt(disk::EventAttempt {
            group,
            position,
            attempts,
            next_at,
        }) => TopicOp::Attempt {
            group,
            position,
            attempts,
            next_at: Timestamp::from_micros(next_at),
        },
        Op::Park(disk::ParkEvent {
            group,
            position,
            attempts,
            reason,
        }) => TopicOp::Park {
            group,
            position,
            attempts,
            reason,
        },
        Op::Redeliver(message) => TopicOp::Redeliver {
            group: message.group,
            position: required("position", message.position)?,
        },
        Op::Label(disk::DeadLetterLabel {
            topic,
            group,
            position,
            attempts,
            reason,
        }) => TopicOp::Label(Box::new(DeadLetterRecord {
            topic,
            group,
            position,
            attempts,
            reason,
        })),
        Op::SendBack(position) => TopicOp::SendBack { position },
        Op::Seek(disk::SeekGroup {
            group,
            position,
            applies_again,
        }) => TopicOp::Seek {
            group,
            position,
            applies_again,
        },
        Op::Guard(disk::GuardGroup {
            group,
            generation,
            position,
        }) => TopicOp::Guard {
            group,
            generation,
            position,
        },
        Op::Bind(disk::BindGroup {
            group,
            target,
            topic: None,
        }) => TopicOp::Bind { group, target },
        Op::Bind(disk::BindGroup {
            group,
            target,
            topic: Some(topic),
        }) => TopicOp::ShareStart {
            topic,
            group,
            target: required("target", target)?,
        },
        Op::Discard(message) => TopicOp::Discard {
            group: message.group,
            position: message.position,
        },
        Op::Retain(retain) => TopicOp::Retain {
            before: retain.before,
            time: Duration::from_millis(retain.time_ms),
        },
        Op::TrimBefore(before) => TopicOp::Trim { before },
        Op::PurgeBefore(before) => TopicOp::Purge { before },
        Op::Seen(disk::SeenEvent {
            group,
            position,
            revision,
        }) => TopicOp::Seen {
            group,
            position,
            revision,
        },
        Op::Register(registration) => register_from_disk(registration),
        Op::Unregister(disk::ConsumerGroup { topic, group, .. }) => {
            TopicOp::Unregister { topic, group }
        }
    };

    Ok(ActorOp::Topic { shard, op })
}

fn publish_from_disk(publish: disk::PublishEvents) -> TopicOp {
    let disk::PublishEvents {
        events,
        max_events,
        max_bytes,
        drops_oldest,
        is_admitted,
    } = publish;

    let overflow = overflow_from_disk(drops_oldest, is_admitted);
    let limit = BacklogLimit {
        events: max_events,
        bytes: max_bytes,
        overflow,
    };
    TopicOp::Publish {
        events: events.into_iter().map(event_from_disk).collect(),
        limit,
    }
}

fn join_from_disk(join: disk::JoinAtPosition) -> TopicOp {
    let disk::JoinAtPosition {
        group,
        position,
        is_ephemeral,
        skips_expired_by,
    } = join;

    let terms = CursorTerms {
        is_ephemeral,
        skips_expired_by: skips_expired_by.map(Timestamp::from_micros),
    };
    TopicOp::Join {
        group,
        position,
        terms,
    }
}

fn register_from_disk(registration: disk::ConsumerGroup) -> TopicOp {
    let disk::ConsumerGroup {
        topic,
        group,
        since,
        retention_ms,
        node,
        node_start,
        gets_all_if_first,
    } = registration;

    let ends_with = node.map(|node| NodeRun {
        node: NodeId(node),
        node_start,
    });
    let terms = GroupTerms {
        retention: retention_ms.map(Duration::from_millis),
        ends_with,
        gets_all_if_first,
    };

    TopicOp::Register {
        topic,
        group,
        since: since.map(Timestamp::from_micros),
        terms,
    }
}

fn overflow_from_disk(drops_oldest: bool, is_admitted: bool) -> BacklogOverflow {
    if drops_oldest {
        BacklogOverflow::DropOldest
    } else if is_admitted {
        BacklogOverflow::Admit
    } else {
        BacklogOverflow::Refuse
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn event_to_disk(event: &EventRecord) -> disk::PublishedEvent {
    let entry = |(name, value): &(String, String)| disk::EventProperty {
        name: name.clone(),
        value: value.clone(),
    };
    disk::PublishedEvent {
        data: event.data.clone(),
        key: event.key.clone(),
        metadata: event.metadata.iter().map(entry).collect(),
        expires_at: event.expires_at.map(Timestamp::as_micros),
        due_at: event.due_at.map(Timestamp::as_micros),
    }
}

fn event_from_disk(event: disk::PublishedEvent) -> EventRecord {
    EventRecord {
        data: event.data,
        key: event.key,
        metadata: event
            .metadata
            .into_iter()
            .map(|entry| (entry.name, entry.value))
            .collect(),
        expires_at: event.expires_at.map(Timestamp::from_micros),
        due_at: event.due_at.map(Timestamp::from_micros),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use callboard_machine::partition::topic::TopicRejection;
    use callboard_machine::partition::{CommandRejection, PartitionResponse};
    use prost::Message;

    use super::*;
    use crate::convert::{FromDisk, ToDisk};

    #[test]
    fn operations_on_shards_keep_their_bytes() {
        let (g, t) = (|| "g".to_owned(), || "t".to_owned());
        let event = EventRecord {
            data: Bytes::from_static(b"d"),
            key: Some(String::new()),
            metadata: vec![(g(), t())],
            expires_at: Some(Timestamp(9)),
            due_at: None,
        };
        let limit = BacklogLimit {
            events: 7,
            bytes: 8,
            overflow: BacklogOverflow::DropOldest,
        };
        let publish = b"\x2a\x17\x0a\x0f\x0a\x01d\x12\x00\x1a\x06\x0a\x01g\x12\x01t\x20\x09\
                        \x10\x07\x18\x08\x20\x01";
        let golden: [(TopicOp, &[u8]); 15] = [
            (
                TopicOp::Publish {
                    events: vec![event],
                    limit,
                },
                publish,
            ),
            (TopicOp::join_at_oldest(g()), b"\xca\x01\x03\x0a\x01g"),
            (TopicOp::Leave { group: g() }, b"\x3a\x03\x0a\x01g"),
            (
                TopicOp::Drop {
                    group: g(),
                    positions: vec![0, 2],
                },
                b"\xea\x02\x07\x0a\x01g\x12\x02\x00\x02",
            ),
            (
                TopicOp::Acknowledge {
                    group: g(),
                    positions: vec![0, 2],
                },
                b"\x42\x07\x0a\x01g\x12\x02\x00\x02",
            ),
            (
                TopicOp::Attempt {
                    group: g(),
                    position: 1,
                    attempts: 2,
                    next_at: Timestamp(3),
                },
                b"\x4a\x09\x0a\x01g\x10\x01\x18\x02\x20\x03",
            ),
            (
                TopicOp::Park {
                    group: g(),
                    position: 1,
                    attempts: 2,
                    reason: t(),
                },
                b"\x52\x0a\x0a\x01g\x10\x01\x18\x02\x22\x01t",
            ),
            (
                TopicOp::Redeliver {
                    group: g(),
                    position: 0,
                },
                b"\x5a\x05\x0a\x01g\x10\x00",
            ),
            (
                TopicOp::Discard {
                    group: g(),
                    position: Some(0),
                },
                b"\x62\x05\x0a\x01g\x10\x00",
            ),
            (
                TopicOp::Discard {
                    group: g(),
                    position: None,
                },
                b"\x62\x03\x0a\x01g",
            ),
            (TopicOp::Trim { before: 0 }, b"\x68\x00"),
            (TopicOp::Purge { before: 4 }, b"\x70\x04"),
            (
                TopicOp::Seen {
                    group: g(),
                    position: 5,
                    revision: 6,
                },
                b"\x7a\x07\x0a\x01g\x10\x05\x18\x06",
            ),
            (
                TopicOp::Register {
                    topic: t(),
                    group: g(),
                    since: Some(Timestamp(6)),
                    terms: GroupTerms::default(),
                },
                b"\x82\x01\x08\x0a\x01t\x12\x01g\x18\x06",
            ),
            (
                TopicOp::Unregister {
                    topic: t(),
                    group: g(),
                },
                b"\x8a\x01\x06\x0a\x01t\x12\x01g",
            ),
        ];
        for (op, bytes) in golden {
            let op = ActorOp::Topic {
                shard: TopicKey::new("n", "p", "t").shard(3),
                op,
            };
            let change = [&b"\x0a\x01n\x12\x01p\x1a\x01t\x20\x03"[..], bytes].concat();
            let stored: disk::ActorOp = op.to_disk();
            assert_eq!(
                stored.encode_to_vec(),
                [vec![0x4a, change.len() as u8], change].concat(),
                "{op:?}"
            );
            assert_eq!(ActorOp::from_disk(stored).ok(), Some(op));
        }
    }

    #[test]
    fn a_join_of_an_early_log_begins_at_the_oldest_event() {
        let stored = disk::TopicChange::decode(&b"\x32\x03\x0a\x01g"[..]).unwrap();
        let shard = TopicKey::new("", "", "").shard(0);
        let op = TopicOp::join_at_oldest("g".to_owned());
        assert_eq!(
            change_from_disk(stored).ok(),
            Some(ActorOp::Topic { shard, op })
        );
    }

    #[test]
    fn the_terms_of_groups_and_cursors_survive_the_log() {
        let time = Duration::from_millis(1);
        let ends_with = Some(NodeRun {
            node: NodeId(2),
            node_start: 3,
        });
        let terms = GroupTerms {
            retention: Some(time),
            ends_with,
            gets_all_if_first: true,
        };
        let of_cursor = CursorTerms {
            is_ephemeral: true,
            skips_expired_by: Some(Timestamp(4)),
        };
        for op in [
            TopicOp::Register {
                topic: "t".to_owned(),
                group: "g".to_owned(),
                since: None,
                terms,
            },
            TopicOp::Join {
                group: "g".to_owned(),
                position: 5,
                terms: of_cursor,
            },
            TopicOp::Retain { before: 6, time },
            TopicOp::Publish {
                events: Vec::new(),
                limit: BacklogLimit {
                    events: 7,
                    bytes: 8,
                    overflow: BacklogOverflow::Admit,
                },
            },
        ] {
            let shard = TopicKey::new("n", "p", "t").shard(3);
            let stored = change_to_disk(&shard, &op);
            assert_eq!(
                change_from_disk(stored).ok(),
                Some(ActorOp::Topic { shard, op })
            );
        }
    }

    #[test]
    fn operations_on_delayed_events_keep_their_bytes() {
        let event = EventRecord {
            due_at: Some(Timestamp(9)),
            ..EventRecord::default()
        };
        assert_eq!(event_to_disk(&event).encode_to_vec(), b"\x98\x02\x09");
        assert_eq!(event_from_disk(event_to_disk(&event)), event);
        let release = TopicOp::Release {
            until: Timestamp(7),
        };
        for (op, bytes) in [
            (release, b"\x98\x02\x07"),
            (TopicOp::PurgeDelayed, b"\xa2\x02\x00"),
        ] {
            let shard = TopicKey::new("n", "p", "t").shard(3);
            let stored = change_to_disk(&shard, &op);
            assert!(stored.encode_to_vec().ends_with(bytes), "{op:?}");
            assert_eq!(
                change_from_disk(stored).ok(),
                Some(ActorOp::Topic { shard, op })
            );
        }
    }

    #[test]
    fn rejections_of_shards_keep_their_bytes() {
        let golden: [(TopicRejection, &[u8]); 3] = [
            (
                TopicRejection::BacklogFull {
                    topic: "t".to_owned(),
                },
                b"\x3a\x01t",
            ),
            (TopicRejection::AlreadySeen, b"\x42\x00"),
            (TopicRejection::TooManyGroups, b"\x4a\x00"),
        ];
        for (rejection, bytes) in golden {
            let response = PartitionResponse::Rejected(CommandRejection::Topic(rejection));
            let stored: disk::Response = response.to_disk();
            assert_eq!(stored.encode_to_vec(), bytes);
            assert_eq!(PartitionResponse::from_disk(stored).ok(), Some(response));
        }
    }
}
