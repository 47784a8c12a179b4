//! The encoding of the rows of a topic's shard. It is defined here because the state machine reads
//! these rows itself.
//!
//! A row is a version byte, and then its fields in order. Numbers are big-endian. Strings, bytes
//! and lists are prefixed with their length (u32), and an optional field with a 0 or a 1. These
//! bytes are part of the disk and backup formats. A field that was added to the format later is
//! prefixed with a tag byte, and is omitted if it has its default value.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use callboard_types::{NodeId, Timestamp};

use super::delayed::{DelayedId, DelayedRecord, DelayedSummary};
use super::history::{ActorBinding, DeadLetterRecord, GroupHistory, GroupReplay, StoredOrigin};
use super::op::EventRecord;
use super::row::{
    EventBatch, EventStamp, FailedAttempts, GroupProgress, GroupRecord, ParkedRecord, ShardHead,
    StoredEvent,
};
use super::terms::{CursorTerms, GroupTerms, NodeRun, RetainedEvents};

const VERSION: u8 = 1;
/// The bit of an encoded position that signals that a revision follows. Early backups have events
/// and marks without one.
const HAS_REVISION: u64 = 1 << 63;
/// The tag of an event's [`StoredOrigin`], which is encoded just before `only_group`.
const ORIGIN_TAG: u8 = 30;

/// A value that can be encoded as a row of a shard, or as a field of one.
pub trait TopicRow: Sized {
    /// Appends the encoded fields to `out`.
    fn write_fields(&self, out: &mut Vec<u8>);

    /// Decodes the fields from the front of `rest` and advances it. Returns `None` if they are
    /// corrupt.
    fn read_fields(rest: &mut Bytes) -> Option<Self>;

    /// Encodes `self` as the value of a state row.
    fn to_row(&self) -> Bytes {
        let mut out = Vec::with_capacity(128);
        out.push(VERSION);
        self.write_fields(&mut out);
        out.into()
    }

    /// Decodes a row written by [`TopicRow::to_row`]. Returns `None` if it is corrupt or has a
    /// later version.
    fn from_row(row: &Bytes) -> Option<Self> {
        let mut rest = row.clone();
        if u8::read_fields(&mut rest)? != VERSION {
            return None;
        }
        let value = Self::read_fields(&mut rest)?;
        rest.is_empty().then_some(value)
    }
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl TopicRow for $number {
            fn write_fields(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }

            fn read_fields(rest: &mut Bytes) -> Option<Self> {
                let number = Self::from_be_bytes(*rest.first_chunk()?);
                bytes::Buf::advance(rest, size_of::<Self>());
                Some(number)
            }
        }
    )*};
}

numbers!(u8, u32, u64, i64);

/// Writes or reads one field for `records!`, with or without a tag.
macro_rules! field {
    (write $value:expr, $out:ident) => {
        $value.write_fields($out)
    };
    (write $value:expr, $out:ident, $tag:literal) => {
        write_tagged(&$value, $tag, $out)
    };
    (read $rest:ident) => {
        TopicRow::read_fields($rest)
    };
    (read $rest:ident, $tag:literal) => {
        read_tagged($rest, $tag)
    };
}

/// Implements `TopicRow` for structs by encoding their fields in the listed order.
///
/// `name = tag` is a tagged field. Only the end of the row, another tag or an optional field may
/// follow it.
macro_rules! records {
    ($($record:ident { $($field:ident $(= $tag:literal)?),* })*) => {$(
        impl TopicRow for $record {
            fn write_fields(&self, out: &mut Vec<u8>) {
                $(field!(write self.$field, out $(, $tag)?);)*
            }

            fn read_fields(rest: &mut Bytes) -> Option<Self> {
                Some(Self { $($field: field!(read rest $(, $tag)?)?),* })
            }
        }
    )*};
}

records! {
    ShardHead {
        first, next, first_offset, next_offset, parked, parked_bytes, dropped,
        retained = 25, delayed = 35
    }
    DelayedSummary { events, bytes, first, next_sequence }
    DelayedId { due_at, sequence }
    DelayedRecord { id, accepted_at, event }
    ParkedRecord { attempts, parked_at, reason, stored }
    FailedAttempts { attempts, next_at }
    GroupHistory { generation, replay, actors }
    GroupReplay { from, end, began_at, marks }
    ActorBinding { target, marks, groups }
    StoredOrigin { copy_of, letter, sent_back_at }
    DeadLetterRecord { topic, group, position, attempts, reason }
    GroupProgress { cursor, acknowledged, attempts, parked, parked_bytes, terms = 25, history = 30 }
    GroupRecord { topic, group, order = 25, terms = 26, since, seen_at }
    RetainedEvents { events, bytes, time }
    GroupTerms { retention, ends_with, gets_all_if_first }
    CursorTerms { is_ephemeral, skips_expired_by }
}

/// Writes `tag` and `value`, or nothing if `value` is the default.
fn write_tagged<T: TopicRow + Default + PartialEq>(value: &T, tag: u8, out: &mut Vec<u8>) {
    if *value != T::default() {
        out.push(tag);
        value.write_fields(out);
    }
}

/// Reads a value that follows `tag`, or returns the default if the next byte is not `tag`.
fn read_tagged<T: TopicRow + Default>(rest: &mut Bytes, tag: u8) -> Option<T> {
    if rest.first() != Some(&tag) {
        return Some(T::default());
    }

    bytes::Buf::advance(rest, 1);
    T::read_fields(rest)
}

impl TopicRow for bool {
    fn write_fields(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        u8::read_fields(rest)
            .filter(|byte| *byte <= 1)
            .map(|byte| byte == 1)
    }
}

/// Encodes a duration in milliseconds.
impl TopicRow for Duration {
    fn write_fields(&self, out: &mut Vec<u8>) {
        u64::try_from(self.as_millis())
            .unwrap_or(u64::MAX)
            .write_fields(out);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        u64::read_fields(rest).map(Duration::from_millis)
    }
}

impl TopicRow for NodeRun {
    fn write_fields(&self, out: &mut Vec<u8>) {
        (self.node.0, self.node_start).write_fields(out);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        <(u64, u64)>::read_fields(rest).map(|(node, node_start)| Self {
            node: NodeId(node),
            node_start,
        })
    }
}

impl TopicRow for EventStamp {
    fn write_fields(&self, out: &mut Vec<u8>) {
        if self.revision == 0 {
            return self.position.write_fields(out);
        }

        (self.position | HAS_REVISION).write_fields(out);
        self.revision.write_fields(out);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        let flagged_position = u64::read_fields(rest)?;
        let revision = if flagged_position & HAS_REVISION == 0 {
            0
        } else {
            u64::read_fields(rest)?
        };

        Some(Self {
            revision,
            position: flagged_position & !HAS_REVISION,
        })
    }
}

impl TopicRow for EventRecord {
    fn write_fields(&self, out: &mut Vec<u8>) {
        self.key.write_fields(out);
        self.metadata.write_fields(out);
        self.expires_at.write_fields(out);
        self.data.write_fields(out);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        Some(Self {
            key: TopicRow::read_fields(rest)?,
            metadata: TopicRow::read_fields(rest)?,
            expires_at: TopicRow::read_fields(rest)?,
            data: TopicRow::read_fields(rest)?,
            due_at: None,
        })
    }
}

impl TopicRow for StoredEvent {
    fn write_fields(&self, out: &mut Vec<u8>) {
        let stamp = EventStamp {
            revision: self.revision,
            position: self.position,
        };

        stamp.write_fields(out);
        self.offset.write_fields(out);
        self.published_at.write_fields(out);
        write_tagged(&self.origin, ORIGIN_TAG, out);
        self.only_group.write_fields(out);
        self.event.write_fields(out);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        let EventStamp { revision, position } = EventStamp::read_fields(rest)?;
        Some(Self {
            position,
            revision,
            offset: TopicRow::read_fields(rest)?,
            published_at: TopicRow::read_fields(rest)?,
            origin: read_tagged(rest, ORIGIN_TAG)?,
            only_group: TopicRow::read_fields(rest)?,
            event: TopicRow::read_fields(rest)?,
        })
    }
}

/// Writes a length prefix. Commands are smaller than 4 GiB, so it always fits in a `u32`.
fn write_length(length: usize, out: &mut Vec<u8>) {
    u32::try_from(length).unwrap_or(u32::MAX).write_fields(out);
}

/// Reads a length-prefixed list. Allocates only for the items actually present, whatever the prefix
/// claims.
fn read_items<T: TopicRow, C: FromIterator<T>>(rest: &mut Bytes) -> Option<C> {
    (0..u32::read_fields(rest)?)
        .map(|_| T::read_fields(rest))
        .collect()
}

/// The events follow each other up to the end of the row.
impl TopicRow for EventBatch {
    fn write_fields(&self, out: &mut Vec<u8>) {
        out.reserve(self.0.iter().map(|stored| stored.event.size()).sum());
        self.0.iter().for_each(|stored| stored.write_fields(out));
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        let mut events = vec![StoredEvent::read_fields(rest)?];
        while !rest.is_empty() {
            events.push(StoredEvent::read_fields(rest)?);
        }
        Some(Self(events))
    }
}

impl TopicRow for Timestamp {
    fn write_fields(&self, out: &mut Vec<u8>) {
        self.as_micros().write_fields(out);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        i64::read_fields(rest).map(Timestamp::from_micros)
    }
}

impl TopicRow for Bytes {
    fn write_fields(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        out.extend_from_slice(self);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        let length = usize::try_from(u32::read_fields(rest)?).ok()?;
        (length <= rest.len()).then(|| rest.split_to(length))
    }
}

impl TopicRow for String {
    fn write_fields(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        out.extend_from_slice(self.as_bytes());
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        String::from_utf8(Bytes::read_fields(rest)?.to_vec()).ok()
    }
}

impl<T: TopicRow> TopicRow for Option<T> {
    fn write_fields(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        if let Some(value) = self {
            value.write_fields(out);
        }
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        match u8::read_fields(rest)? {
            0 => Some(None),
            1 => T::read_fields(rest).map(Some),
            _ => None,
        }
    }
}

impl<T: TopicRow> TopicRow for Box<T> {
    fn write_fields(&self, out: &mut Vec<u8>) {
        T::write_fields(self, out);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        T::read_fields(rest).map(Box::new)
    }
}

impl<A: TopicRow, B: TopicRow> TopicRow for (A, B) {
    fn write_fields(&self, out: &mut Vec<u8>) {
        self.0.write_fields(out);
        self.1.write_fields(out);
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        Some((A::read_fields(rest)?, B::read_fields(rest)?))
    }
}

impl<T: TopicRow> TopicRow for Vec<T> {
    fn write_fields(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        self.iter().for_each(|item| item.write_fields(out));
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        read_items::<T, Self>(rest)
    }
}

impl<V: TopicRow> TopicRow for BTreeMap<u64, V> {
    fn write_fields(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        for (key, value) in self {
            key.write_fields(out);
            value.write_fields(out);
        }
    }

    fn read_fields(rest: &mut Bytes) -> Option<Self> {
        read_items::<(u64, V), Self>(rest)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use callboard_types::TopicKey;

    use super::super::row::{event_key, mark_key, parked_key, progress_key};
    use super::*;

    /// `fields` has hexadecimal digits. A field that ends with `L` or `W` is filled up to 8 or 4
    /// bytes.
    fn check<R: TopicRow + PartialEq + Debug>(value: &R, fields: &str) {
        let whole = |field: &str| match (field.strip_suffix('L'), field.strip_suffix('W')) {
            (Some(digits), _) => format!("{digits:0>16}"),
            (None, Some(digits)) => format!("{digits:0>8}"),
            (None, None) => field.to_owned(),
        };
        let row = value.to_row();
        let found: String = row.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(found, fields.split(' ').map(whole).collect::<String>());
        assert_eq!(R::from_row(&row).as_ref(), Some(value));
        for length in 0..row.len() {
            assert_eq!(R::from_row(&row.slice(..length)), None);
        }
        assert_eq!(
            R::from_row(&Bytes::from([&row[..], &[0_u8][..]].concat())),
            None
        );
        assert_eq!(
            R::from_row(&Bytes::from([&[2_u8][..], &row[1..]].concat())),
            None
        );
    }

    #[test]
    fn rows_keep_their_bytes_and_damaged_ones_are_refused() {
        let head = ShardHead {
            first: 1,
            next: 2,
            first_offset: 3,
            next_offset: 4,
            parked: 5,
            parked_bytes: 6,
            dropped: 7,
            ..ShardHead::default()
        };
        check(&head, "01 1L 2L 3L 4L 5L 6L 7L");
        let event = EventRecord {
            data: Bytes::from_static(b"d"),
            key: Some("k".to_owned()),
            metadata: vec![("a".to_owned(), "b".to_owned())],
            expires_at: Some(Timestamp(9)),
            due_at: None,
        };
        let stored = StoredEvent {
            position: 1,
            offset: 2,
            published_at: Timestamp(3),
            event,
            ..StoredEvent::default()
        };
        let of_event = "1L 2L 3L 00 01 1W 6b 1W 1W 61 1W 62 01 9L 1W 64";
        check(&stored, &format!("01 {of_event}"));
        check(
            &StoredEvent {
                revision: 9,
                ..stored.clone()
            },
            &format!("01 8000000000000001 9L {}", &of_event[3..]),
        );
        check(
            &EventStamp {
                revision: 0,
                position: 1,
            },
            "01 1L",
        );
        let parked = ParkedRecord {
            stored,
            attempts: 4,
            parked_at: Timestamp(5),
            reason: "r".to_owned(),
        };
        check(&parked, &format!("01 4W 5L 1W 72 {of_event}"));
        let attempts = BTreeMap::from([(
            1,
            FailedAttempts {
                attempts: 4,
                next_at: Timestamp(5),
            },
        )]);
        let progress = GroupProgress {
            cursor: 1,
            acknowledged: BTreeMap::from([(2, 3)]),
            attempts,
            parked: 6,
            parked_bytes: 7,
            ..GroupProgress::default()
        };
        check(&progress, "01 1L 1W 2L 3L 1W 1L 4W 5L 6L 7L");
        let group = GroupRecord {
            topic: "t".to_owned(),
            group: "g".to_owned(),
            seen_at: Timestamp(8),
            ..GroupRecord::default()
        };
        let ends_with = Some(NodeRun {
            node: NodeId(4),
            node_start: 5,
        });
        let terms = GroupTerms {
            retention: Some(Duration::from_millis(3)),
            ends_with,
            gets_all_if_first: true,
        };
        check(
            &GroupRecord {
                order: 2,
                terms,
                ..group.clone()
            },
            "01 1W 74 1W 67 19 2L 1a 01 3L 01 4L 5L 01 00 8L",
        );
        check(
            &RetainedEvents {
                events: 1,
                bytes: 2,
                time: terms.retention,
            },
            "01 1L 2L 01 3L",
        );
        check(
            &CursorTerms {
                is_ephemeral: true,
                skips_expired_by: Some(Timestamp(2)),
            },
            "01 01 01 2L",
        );
        check(&vec![group], "01 1W 1W 74 1W 67 00 8L");
        check(&vec!["g".to_owned()], "01 1W 1W 67");
    }

    #[test]
    fn each_tagged_field_of_a_row_may_be_absent() {
        for (one, other) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let retained = RetainedEvents {
                events: one,
                ..RetainedEvents::default()
            };
            let delayed = DelayedSummary {
                events: other,
                ..DelayedSummary::default()
            };
            let head = ShardHead {
                retained,
                delayed,
                ..ShardHead::default()
            };
            assert_eq!(ShardHead::from_row(&head.to_row()), Some(head));
            let terms = CursorTerms {
                is_ephemeral: one == 1,
                skips_expired_by: None,
            };
            let history = GroupHistory {
                generation: other,
                ..GroupHistory::default()
            };
            let progress = GroupProgress {
                terms,
                history,
                ..GroupProgress::default()
            };
            assert_eq!(GroupProgress::from_row(&progress.to_row()), Some(progress));
        }
    }

    #[test]
    fn delayed_events_keep_their_bytes_and_keys() {
        let id = DelayedId {
            due_at: Timestamp(1),
            sequence: 2,
        };
        assert_eq!(id.key(), "d80000000000000010000000000000002");
        let record = DelayedRecord {
            id,
            accepted_at: Timestamp(3),
            event: EventRecord::default(),
        };
        check(&record, "01 1L 2L 3L 00 0W 00 0W");
        let summary = DelayedSummary {
            events: 4,
            bytes: 5,
            first: Some(id),
            next_sequence: 6,
        };
        check(&summary, "01 4L 5L 01 1L 2L 6L");
    }

    #[test]
    fn histories_and_origins_keep_their_bytes() {
        let replay = Some(GroupReplay {
            from: 2,
            end: 3,
            began_at: Timestamp(4),
            marks: Some(5),
        });
        let actors = Some(ActorBinding {
            target: 6,
            marks: "a".into(),
            groups: vec![("b".into(), 7)],
        });
        check(
            &GroupHistory {
                generation: 1,
                replay,
                actors,
            },
            "01 1L 01 2L 3L 4L 01 5L 01 6L 1W 61 1W 1W 62 7L",
        );
        let letter = DeadLetterRecord {
            topic: "t".into(),
            group: "g".into(),
            position: 2,
            attempts: 3,
            reason: "r".into(),
        };
        let origin = StoredOrigin {
            copy_of: Some((1, None)),
            letter: Some(letter),
            sent_back_at: Some(Timestamp(4)),
        };
        let stored = StoredEvent {
            origin: Some(Box::new(origin)),
            ..StoredEvent::default()
        };
        check(
            &stored,
            "01 0L 0L 0L 1e 01 01 1L 00 01 1W 74 1W 67 2L 3W 1W 72 01 4L 00 00 0W 00 0W",
        );
    }

    #[test]
    fn rows_keep_their_keys() {
        let mark = mark_key(&TopicKey::new("n", "p", "t").shard(3), "g");
        let keys = [event_key(255), progress_key("g"), parked_key("g", 1), mark];
        assert_eq!(
            keys,
            [
                "e00000000000000ff",
                "cg",
                "p0001g0000000000000001",
                "p\0t\x003\0g"
            ]
        );
    }
}
