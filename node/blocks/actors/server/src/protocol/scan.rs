//! Scans: lists of rows of one partition, read by its owner.
//!
//! A response is one page, limited in rows and in bytes, so that it fits in a message. If a page
//! says [`ScanPage::more`], the caller requests the next page after its last row. Owners on this
//! node respond with the same pages, so a list does not depend on where the owners are.

use bytes::Bytes;
use callboard_machine::partition::{DroppedFiring, StateValue, StoredReminder};
use callboard_proto::calls as wire;
use callboard_raft::{ActorRow, DueCursor, MAX_SCAN, StateRow, Storable};
use callboard_types::{ActorKey, HashRange, PartitionId, Timestamp};

use super::convert::{InvalidMessage, decode_actor, encode_actor, malformed, require};

/// The size limit of a page, in bytes. The row that reaches it is the page's last one.
pub const PAGE_BYTES: usize = 4 << 20;

/// Where a scan continues: after this actor and state key or reminder name.
pub type ScanPosition = (ActorKey, String);

/// A request for rows of a partition.
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionScan {
    /// Which rows, and where they begin.
    pub list: RowList,
    /// The maximum number of rows. A page may have fewer, because of [`PAGE_BYTES`].
    pub limit: usize,
}

/// The kind of rows that a scan lists, and their order.
#[derive(Debug, Clone, PartialEq)]
pub enum RowList {
    /// State, ordered by actor and key.
    State {
        /// The actor or bucket to list, or `None` for all of them.
        only_actor: Option<ActorKey>,
        /// The key after which the list begins, or `None` to begin at the first one.
        after: Option<ScanPosition>,
    },
    /// Actors, ordered by key.
    Actors {
        /// The filter that actors must match. Only actors with state or reminders are listed.
        filter: ActorFilter,
        /// The actor after which the list begins, or `None` to begin at the first one.
        after: Option<ActorKey>,
    },
    /// Reminders, ordered by actor and name.
    Reminders {
        /// The reminder after which the list begins, or `None` to begin at the first one.
        after: Option<ScanPosition>,
    },
    /// Reminders without their data, ordered by their next firing. They come from the due-time
    /// index.
    Due {
        /// The reminder after which the list begins, or `None` to begin at the first one.
        after: Option<DueCursor>,
    },
    /// Dropped firings of reminders, the latest first.
    Dropped,
}

/// Which actors are listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActorFilter {
    /// The namespace, which must match exactly.
    pub namespace: String,
    /// The actor type, or `None` for every type.
    pub actor_type: Option<String>,
    /// The prefix of the actor id. An empty one matches every id.
    pub id_prefix: String,
}

/// A reminder with its actor and name.
pub type ReminderRow = (ActorKey, String, StoredReminder);

/// The position of a reminder in the due-time index.
pub fn due_cursor((actor, name, reminder): &ReminderRow) -> DueCursor {
    DueCursor {
        due: reminder.due,
        actor: actor.clone(),
        name: name.clone(),
    }
}

/// One page of a scan.
#[derive(Debug, Clone, PartialEq)]
pub struct ScanPage {
    /// The rows, in the order of their list.
    pub rows: ScanRows,
    /// Whether rows were left out because the page was full.
    pub more: bool,
}

/// The rows of a page. The variant is that of the [`RowList`] that was requested.
#[derive(Debug, Clone, PartialEq)]
pub enum ScanRows {
    /// Keys with their values, without those that have expired.
    State(Vec<StateRow>),
    /// Actors with their first keys, and the number of their reminders.
    Actors(Vec<ActorRow>),
    /// Reminders with their actors and names.
    Reminders(Vec<ReminderRow>),
    /// Firings that were abandoned, with the reason.
    Dropped(Vec<DroppedFiring>),
}

/// A kind of row that can be listed.
pub trait ListedRow: Sized {
    /// Extracts the rows of this kind. Returns `None` if the page has rows of a different kind.
    fn from_scan_rows(rows: ScanRows) -> Option<Vec<Self>>;

    /// Returns the same list, continued after this row.
    fn list_after(&self, list: &RowList) -> RowList;

    /// The number of bytes that the row counts towards [`PAGE_BYTES`].
    fn size(&self) -> usize;
}

/// The size of an actor key in a row, with an estimate for the row's fixed fields.
fn actor_size(actor: &ActorKey) -> usize {
    actor.namespace.len() + actor.actor_type.len() + actor.actor_id.len() + 64
}

impl ListedRow for StateRow {
    fn from_scan_rows(rows: ScanRows) -> Option<Vec<Self>> {
        if let ScanRows::State(rows) = rows {
            Some(rows)
        } else {
            None
        }
    }

    fn list_after(&self, list: &RowList) -> RowList {
        match list {
            RowList::State { only_actor, .. } => RowList::State {
                only_actor: only_actor.clone(),
                after: Some((self.actor.clone(), self.key.clone())),
            },
            RowList::Actors { .. }
            | RowList::Reminders { .. }
            | RowList::Due { .. }
            | RowList::Dropped => list.clone(),
        }
    }

    fn size(&self) -> usize {
        actor_size(&self.actor) + self.key.len() + self.value.value.len()
    }
}

impl ListedRow for ActorRow {
    fn from_scan_rows(rows: ScanRows) -> Option<Vec<Self>> {
        if let ScanRows::Actors(rows) = rows {
            Some(rows)
        } else {
            None
        }
    }

    fn list_after(&self, list: &RowList) -> RowList {
        match list {
            RowList::Actors { filter, .. } => RowList::Actors {
                filter: filter.clone(),
                after: Some(self.actor.clone()),
            },
            RowList::State { .. }
            | RowList::Reminders { .. }
            | RowList::Due { .. }
            | RowList::Dropped => list.clone(),
        }
    }

    fn size(&self) -> usize {
        actor_size(&self.actor) + self.keys.iter().map(String::len).sum::<usize>()
    }
}

impl ListedRow for ReminderRow {
    fn from_scan_rows(rows: ScanRows) -> Option<Vec<Self>> {
        if let ScanRows::Reminders(rows) = rows {
            Some(rows)
        } else {
            None
        }
    }

    fn list_after(&self, list: &RowList) -> RowList {
        if matches!(list, RowList::Due { .. }) {
            return RowList::Due {
                after: Some(due_cursor(self)),
            };
        }

        let (actor, name, _) = self;
        RowList::Reminders {
            after: Some((actor.clone(), name.clone())),
        }
    }

    fn size(&self) -> usize {
        let (actor, name, reminder) = self;
        actor_size(actor) + name.len() + reminder.spec.data.as_ref().map_or(0, |data| data.len())
    }
}

impl ListedRow for DroppedFiring {
    fn from_scan_rows(rows: ScanRows) -> Option<Vec<Self>> {
        if let ScanRows::Dropped(rows) = rows {
            Some(rows)
        } else {
            None
        }
    }

    fn list_after(&self, _list: &RowList) -> RowList {
        RowList::Dropped
    }

    /// Returns 0. A partition keeps only a few dropped firings and their texts are short, so
    /// limiting their number is enough.
    fn size(&self) -> usize {
        0
    }
}

/// Encodes a scan for the partition's owner on another node.
pub fn encode_scan(range: HashRange, scan: &PartitionScan) -> wire::Scan {
    use wire::scan::List as WireList;

    let nothing = wire::Nothing {};
    let mut wire_actor = None;
    let (list, after) = match &scan.list {
        RowList::State { only_actor, after } => {
            wire_actor = only_actor.as_ref().map(encode_actor);
            (
                WireList::State(nothing),
                after.as_ref().map(encode_position),
            )
        }
        RowList::Actors { filter, after } => {
            let ActorFilter {
                namespace,
                actor_type,
                id_prefix,
            } = filter.clone();
            let after = after.as_ref().map(|actor| wire::ScanPosition {
                actor: Some(encode_actor(actor)),
                key: String::new(),
            });
            (
                WireList::Actors(wire::ListActors {
                    namespace,
                    actor_type,
                    id_prefix,
                }),
                after,
            )
        }
        RowList::Reminders { after } => (
            WireList::Reminders(nothing),
            after.as_ref().map(encode_position),
        ),
        RowList::Due { after: None } => (WireList::Due(0), None),
        RowList::Due {
            after: Some(DueCursor { due, actor, name }),
        } => (
            WireList::Due(due.as_micros()),
            Some(encode_position(&(actor.clone(), name.clone()))),
        ),
        RowList::Dropped => (WireList::Dropped(nothing), None),
    };

    wire::Scan {
        partition: range.partition.0,
        modulus: range.modulus,
        limit: scan.limit as u64,
        after,
        list: Some(list),
        of: wire_actor,
    }
}

/// Decodes a scan, and lowers its limit to [`MAX_SCAN`] if the other node requests more.
///
/// # Errors
///
/// [`InvalidMessage::Missing`] if the message names no list, or lacks an actor that it needs.
pub fn decode_scan(message: wire::Scan) -> Result<(HashRange, PartitionScan), InvalidMessage> {
    use wire::scan::List as WireList;

    let after = message.after.map(decode_position).transpose()?;
    let list = match require("list", message.list)? {
        WireList::State(wire::Nothing {}) => RowList::State {
            only_actor: message.of.map(|key| decode_actor(Some(key))).transpose()?,
            after,
        },
        WireList::Actors(wire::ListActors {
            namespace,
            actor_type,
            id_prefix,
        }) => RowList::Actors {
            filter: ActorFilter {
                namespace,
                actor_type,
                id_prefix,
            },
            after: after.map(|(actor, _)| actor),
        },
        WireList::Reminders(wire::Nothing {}) => RowList::Reminders { after },
        WireList::Due(due) => RowList::Due {
            after: after.map(|(actor, name)| DueCursor {
                due: Timestamp::from_micros(due),
                actor,
                name,
            }),
        },
        WireList::Dropped(wire::Nothing {}) => RowList::Dropped,
    };

    let limit = usize::try_from(message.limit)
        .unwrap_or(MAX_SCAN)
        .min(MAX_SCAN);
    let range = HashRange {
        partition: PartitionId(message.partition),
        modulus: message.modulus,
    };
    Ok((range, PartitionScan { list, limit }))
}

fn encode_position((actor, key): &ScanPosition) -> wire::ScanPosition {
    wire::ScanPosition {
        actor: Some(encode_actor(actor)),
        key: key.clone(),
    }
}

/// Decodes a scan position. The actor key may be incomplete: a scan may start before the first
/// actor of a type.
fn decode_position(position: wire::ScanPosition) -> Result<ScanPosition, InvalidMessage> {
    let actor = require("actor", position.actor)?;
    Ok((
        ActorKey::new(actor.namespace, actor.actor_type, actor.actor_id),
        position.key,
    ))
}

/// Encodes the owner's response to a scan.
pub fn encode_page(page: ScanPage) -> wire::Scanned {
    let mut message = wire::Scanned {
        more: page.more,
        ..wire::Scanned::default()
    };

    match page.rows {
        ScanRows::State(rows) => {
            let row = |row: StateRow| wire::ScannedState {
                actor: Some(encode_actor(&row.actor)),
                key: row.key,
                value: row.value.value,
                expires_at: row.value.expires_at.map(Timestamp::as_micros),
                revision: row.value.revision,
            };
            message.state = rows.into_iter().map(row).collect();
        }
        ScanRows::Actors(rows) => {
            let row = |row: ActorRow| wire::ScannedActor {
                actor: Some(encode_actor(&row.actor)),
                keys: row.keys,
                more_keys: row.more_keys,
                reminders: row.reminders as u64,
            };
            message.actors = rows.into_iter().map(row).collect();
        }
        ScanRows::Reminders(rows) => {
            let row = |(actor, name, reminder): ReminderRow| wire::ScannedReminder {
                actor: Some(encode_actor(&actor)),
                name,
                reminder: reminder.encode(),
            };
            message.reminders = rows.into_iter().map(row).collect();
        }
        ScanRows::Dropped(rows) => message.dropped = rows.iter().map(Storable::encode).collect(),
    }

    message
}

/// Decodes the kind of rows that `list` asked for, and ignores all others.
///
/// # Errors
///
/// A row has no complete actor key, or its stored record is corrupt.
pub fn decode_page(list: &RowList, message: wire::Scanned) -> Result<ScanPage, InvalidMessage> {
    let rows = match list {
        RowList::State { .. } => {
            let rows = message.state.into_iter().map(decode_state_row);
            ScanRows::State(rows.collect::<Result<_, InvalidMessage>>()?)
        }
        RowList::Actors { .. } => {
            let rows = message.actors.into_iter().map(decode_actor_row);
            ScanRows::Actors(rows.collect::<Result<_, InvalidMessage>>()?)
        }
        RowList::Reminders { .. } | RowList::Due { .. } => {
            let rows = message.reminders.into_iter().map(decode_reminder_row);
            ScanRows::Reminders(rows.collect::<Result<_, InvalidMessage>>()?)
        }
        RowList::Dropped => {
            let rows = message
                .dropped
                .iter()
                .map(|record| decode_record("dropped firing", record));
            ScanRows::Dropped(rows.collect::<Result<_, InvalidMessage>>()?)
        }
    };

    Ok(ScanPage {
        rows,
        more: message.more,
    })
}

fn decode_state_row(row: wire::ScannedState) -> Result<StateRow, InvalidMessage> {
    let expires_at = row.expires_at.map(Timestamp::from_micros);
    Ok(StateRow {
        actor: decode_actor(row.actor)?,
        key: row.key,
        value: StateValue {
            value: row.value,
            expires_at,
            revision: row.revision,
        },
    })
}

fn decode_actor_row(row: wire::ScannedActor) -> Result<ActorRow, InvalidMessage> {
    Ok(ActorRow {
        actor: decode_actor(row.actor)?,
        keys: row.keys,
        more_keys: row.more_keys,
        reminders: usize::try_from(row.reminders).unwrap_or(usize::MAX),
    })
}

fn decode_reminder_row(row: wire::ScannedReminder) -> Result<ReminderRow, InvalidMessage> {
    Ok((
        decode_actor(row.actor)?,
        row.name,
        decode_record("reminder", &row.reminder)?,
    ))
}

fn decode_record<T: Storable>(field: &'static str, record: &Bytes) -> Result<T, InvalidMessage> {
    T::decode(record).map_err(malformed(field))
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::ReminderSpec;
    use callboard_types::FailurePolicy;
    use prost::Message;

    use super::*;

    fn actor() -> ActorKey {
        ActorKey::new("ns", "Cat", "felix")
    }

    const RANGE: HashRange = HashRange {
        partition: PartitionId(7),
        modulus: 8,
    };

    fn crossed(scan: &PartitionScan) -> (HashRange, PartitionScan) {
        let bytes = encode_scan(RANGE, scan).encode_to_vec();
        decode_scan(wire::Scan::decode(&*bytes).expect("a message")).expect("it is valid")
    }

    #[test]
    fn every_scan_arrives_as_it_was_sent() {
        let wanted = ActorFilter {
            namespace: "ns".into(),
            actor_type: Some("Cat".into()),
            id_prefix: "f".into(),
        };
        let start = (ActorKey::new("ns", "", ""), String::new());
        for list in [
            RowList::State {
                only_actor: None,
                after: None,
            },
            RowList::State {
                only_actor: None,
                after: Some((actor(), "k".into())),
            },
            RowList::State {
                only_actor: Some(actor()),
                after: Some((actor(), "k".into())),
            },
            RowList::State {
                only_actor: None,
                after: Some(start),
            },
            RowList::Actors {
                filter: wanted.clone(),
                after: None,
            },
            RowList::Actors {
                filter: ActorFilter {
                    actor_type: None,
                    ..wanted
                },
                after: Some(actor()),
            },
            RowList::Reminders {
                after: Some((actor(), "r".into())),
            },
            RowList::Due { after: None },
            RowList::Due {
                after: Some(DueCursor {
                    due: Timestamp::from_secs(9),
                    actor: actor(),
                    name: "r".into(),
                }),
            },
            RowList::Dropped,
        ] {
            let scan = PartitionScan { list, limit: 100 };
            assert_eq!(crossed(&scan), (RANGE, scan));
        }
    }

    #[test]
    fn a_limit_above_the_maximum_is_lowered() {
        let scan = PartitionScan {
            list: RowList::Dropped,
            limit: usize::MAX,
        };
        assert_eq!(crossed(&scan).1.limit, MAX_SCAN);
    }

    #[test]
    fn every_row_arrives_as_it_was_sent() {
        let state = |expires_at| StateRow {
            actor: actor(),
            key: "k".into(),
            value: StateValue {
                value: Bytes::from_static(b"{}"),
                expires_at,
                revision: 7,
            },
        };
        let reminder = StoredReminder {
            spec: ReminderSpec {
                data: Some(Bytes::from_static(b"1")),
                due_time: "1s".into(),
                period: "2s".into(),
                ttl: String::new(),
                repeats: None,
                expires_at: None,
                policy: FailurePolicy::Drop,
            },
            reminder_version: 3,
            occurrence: 4,
            due: Timestamp::from_secs(9),
            registered: Timestamp::from_secs(1),
            dropped: 2,
            skipped: 29,
        };
        let firing = DroppedFiring {
            actor: actor(),
            name: "r".into(),
            reminder_version: 1,
            occurrence: 2,
            due: Timestamp::from_secs(3),
            dropped_at: Timestamp::from_secs(4),
            reason: "500".into(),
            data: Some(Bytes::new()),
        };
        let wanted = ActorFilter {
            namespace: "ns".into(),
            actor_type: None,
            id_prefix: String::new(),
        };
        let listed = ActorRow {
            actor: actor(),
            keys: vec!["a".into(), "b".into()],
            more_keys: true,
            reminders: 5,
        };
        for (list, rows) in [
            (
                RowList::State {
                    only_actor: None,
                    after: None,
                },
                ScanRows::State(vec![state(None), state(Some(Timestamp::from_secs(8)))]),
            ),
            (
                RowList::Actors {
                    filter: wanted,
                    after: None,
                },
                ScanRows::Actors(vec![listed]),
            ),
            (
                RowList::Reminders { after: None },
                ScanRows::Reminders(vec![(actor(), "r".into(), reminder)]),
            ),
            (RowList::Dropped, ScanRows::Dropped(vec![firing])),
        ] {
            for more in [false, true] {
                let page = ScanPage {
                    rows: rows.clone(),
                    more,
                };
                let bytes = encode_page(page.clone()).encode_to_vec();
                let message = wire::Scanned::decode(&*bytes).expect("a message");
                assert_eq!(decode_page(&list, message).expect("it is valid"), page);
            }
        }
    }

    #[test]
    fn a_page_with_a_row_that_lacks_its_actor_is_refused() {
        let row = wire::ScannedState {
            key: "k".into(),
            ..wire::ScannedState::default()
        };
        let message = wire::Scanned {
            state: vec![row],
            ..wire::Scanned::default()
        };
        assert!(
            decode_page(
                &RowList::State {
                    only_actor: None,
                    after: None
                },
                message
            )
            .is_err()
        );
        assert!(
            decode_scan(wire::Scan::default()).is_err(),
            "a scan without a list is refused, too"
        );
    }
}
