//! All keys of the log store and the state store. `order` defines how the parts of a key become
//! bytes. In short: numbers sort by value, each text has an end mark, and no separator is used that
//! could be part of a text.
//!
//! | store, table | key | row |
//! |---|---|---|
//! | log, `log` | group u32, index u64 | an entry |
//! | log, `meta` | group u32, slot u8 | vote, committed, purged, first index |
//! | log, `meta` | `node/` name | pairing id of the two stores |
//! | state, [`StateTable::State`] | row prefix, namespace, type, id, key | a value of an actor, or a row of a topic |
//! | | row prefix, key | a row of the registry, which has a row prefix without actors |
//! | state, [`StateTable::Reminder`] | row prefix, 1, namespace, type, id, name | a reminder |
//! | | row prefix, 2, due time, namespace, type, id, name | the same reminder in the index of due times |
//! | state, [`StateTable::System`] | row prefix, 1..=5 | applied, membership, ownership, clock, snapshot |
//! | | row prefix, 6, counter u8 | a counter |
//! | | row prefix, 7 or (12, generation u64), namespace, type, id | the last write of an actor |
//! | | row prefix, 8, index u64, position u32 | a firing that was abandoned by its failure policy |
//! | | row prefix, 9, table u8, key | a row of the meta group |
//! | | row prefix, 10, id u128 | the outcome of a command of the registry |
//! | | row prefix, 11, index u64 | the id of that command, the oldest first |
//! | | row prefix, 13 | the hold that a restore has placed on the partition |
//! | | row prefix, 14, epoch u64, number u64 | an intent: a write that an owner holds in memory |
//! | | row prefix, 15 and 16 | the splits that the partition comes from; the log id of its last one |
//! | | 0, 1, group u32 | the row prefixes of a group |
//! | | 0, 2 and 0, 3 | next row prefix, pairing id |
//! | | 0, 4 and 0, 5 | the row prefixes of the copies of the meta state and of the registry |
//! | | 0, 6, group u32, row prefix | a replica that a split has made, and that the node has not opened yet |
//! | | 0, 7, row prefix, row prefix | a replica has stopped using the first of these prefixes, which is to be swept |
//!
//! A *row prefix* is a number that separates the rows of one replica from all others. It is local
//! to this node and never used twice on it. A received snapshot is loaded under an unused row
//! prefix, and then the group's pointer row is changed to that prefix. Row prefix 0 is for rows of
//! the node itself and not for replicas. All rows of a row prefix in one table are one key range.
//! So are the rows of an actor type, of all ids of a type with a common prefix, and of one
//! actor.
//!
//! After a split, both halves keep their values and reminders under the same row prefix, and only
//! their system rows get separate prefixes. Rows that no replica uses any more are deleted later,
//! by a *sweep*.
//!
//! A change of any of these bytes changes the disk format. The tests compare the exact bytes.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use callboard_types::{ActorKey, GroupId, Timestamp};

use crate::{Error, LogSlot, StateTable, StateView};

mod order;

pub use order::after;
use order::{KeyBuilder, KeyParser};

/// The row prefix of the rows of the node itself.
pub const NODE_ROW_PREFIX: u64 = 0;

// The tags of the rows in the reminder table.
const REMINDER: u8 = 1;
const DUE: u8 = 2;

// The tags of a replica's rows in the system table.
const APPLIED: u8 = 1;
const MEMBERSHIP: u8 = 2;
const OWNERSHIP: u8 = 3;
const CLOCK: u8 = 4;
const SNAPSHOT: u8 = 5;
const COUNTER: u8 = 6;
/// The last writes of generation 0.
const LAST_WRITE: u8 = 7;
const DROPPED_FIRING: u8 = 8;
const META_ROW: u8 = 9;
const OUTCOME: u8 = 10;
const OUTCOME_ORDER: u8 = 11;
/// The last writes of all later generations.
const LAST_WRITE_BY_GENERATION: u8 = 12;
const RESTORE_HOLD: u8 = 13;
const INTENT: u8 = 14;
const LINEAGE: u8 = 15;
const LAST_SPLIT: u8 = 16;

// The tags of the node's own rows in the system table.
const NODE_POINTER: u8 = 1;
const NODE_NEXT_PREFIX: u8 = 2;
const NODE_PAIRING: u8 = 3;
const NODE_META_COPY: u8 = 4;
const NODE_REGISTRY_COPY: u8 = 5;
const NODE_FORK: u8 = 6;
const NODE_SWEEP: u8 = 7;

fn under_prefix(row_prefix: u64) -> KeyBuilder {
    KeyBuilder::new().u64(row_prefix)
}

// ---- log store ----

/// The key of one entry.
pub fn log_entry(group: GroupId, index: u64) -> Bytes {
    KeyBuilder::new().u32(group.to_u32()).u64(index).finish()
}

/// Parses a key built by [`log_entry`].
///
/// # Errors
///
/// [`Error::Corrupt`]: the key does not have 12 bytes.
pub fn parse_log_entry(key: &[u8]) -> Result<(GroupId, u64), Error> {
    let mut key = KeyParser::new("log entry key", key);
    let parsed = (GroupId::from_u32(key.u32()?), key.u64()?);
    key.end().map(|()| parsed)
}

/// The key range of all entries of a group, or, in `meta`, all its slots.
pub fn log_group_range(group: GroupId) -> Range<Bytes> {
    KeyBuilder::new().u32(group.to_u32()).range()
}

/// The key range of the entries at `indexes`.
pub(crate) fn log_range(group: GroupId, indexes: Range<u64>) -> Range<Bytes> {
    log_entry(group, indexes.start)..log_entry(group, indexes.end)
}

/// The key range of the entries from `from` on, including the highest possible index.
pub(crate) fn log_range_from(group: GroupId, from: u64) -> Range<Bytes> {
    log_entry(group, from)..log_group_range(group).end
}

/// The key of a slot in `meta`.
pub(crate) fn log_slot(group: GroupId, slot: LogSlot) -> Bytes {
    let slot = match slot {
        LogSlot::Vote => 1,
        LogSlot::Committed => 2,
        LogSlot::Purged => 3,
    };
    KeyBuilder::new().u32(group.to_u32()).u8(slot).finish()
}

/// The key of the lowest valid index. Lower entries are purged, even if their bytes are still
/// there.
pub(crate) fn log_first_index(group: GroupId) -> Bytes {
    KeyBuilder::new().u32(group.to_u32()).u8(4).finish()
}

/// Parses the group from a key of `meta`. Returns `None` for a row of the node.
///
/// # Errors
///
/// [`Error::Corrupt`]: the key has the wrong length, or its slot is unknown.
pub fn parse_log_meta(key: &[u8]) -> Result<Option<GroupId>, Error> {
    if key.starts_with(LOG_NODE_PREFIX) {
        return Ok(None);
    }

    let mut key = KeyParser::new("log slot key", key);
    let group = GroupId::from_u32(key.u32()?);
    match key.u8()? {
        1..=4 => key.end().map(|()| Some(group)),
        slot => Err(Error::corrupt("log slot key", format!("slot {slot}"))),
    }
}

/// The prefix of the node's own keys. It is longer than the key of a slot and above all groups,
/// so the two cannot be confused.
const LOG_NODE_PREFIX: &[u8] = b"\xFF\xFF\xFF\xFFnode/";

/// The key of the pairing id, a random id that shows that the two stores belong together. The state
/// store has it under [`state_pairing`].
pub(crate) fn log_pairing() -> Bytes {
    KeyBuilder::new()
        .tail(LOG_NODE_PREFIX)
        .tail(b"pairing")
        .finish()
}

/// The key range of all rows of `meta`.
pub(crate) fn log_meta_range() -> Range<Bytes> {
    Bytes::new()..KeyBuilder::new().tail(LOG_NODE_PREFIX).range().end
}

// ---- state store: row prefixes ----

/// The key range of all rows of a row prefix, in any table.
pub fn prefix_range(row_prefix: u64) -> Range<Bytes> {
    under_prefix(row_prefix).range()
}

/// Splits the key of any row into its row prefix and the rest.
///
/// # Errors
///
/// [`Error::Corrupt`]: the key is shorter than 8 bytes.
pub fn split_prefix(key: &[u8]) -> Result<(u64, &[u8]), Error> {
    let mut key = KeyParser::new("state key", key);
    Ok((key.u64()?, key.tail()))
}

/// Prepends a row prefix to a key, as the inverse of [`split_prefix`]. Changing these eight bytes
/// moves a row to another row prefix.
pub fn join_prefix(row_prefix: u64, key: &[u8]) -> Bytes {
    under_prefix(row_prefix).tail(key).finish()
}

/// Lists all row prefixes that have a row in any table, without the node's own. Needs one read per
/// row prefix and table.
///
/// # Errors
///
/// The store cannot be read, or has a key without a row prefix.
pub fn row_prefixes(view: &(impl StateView + ?Sized)) -> Result<BTreeSet<u64>, Error> {
    let mut found = BTreeSet::new();
    let end = prefix_range(u64::MAX).end;

    for table in StateTable::ALL {
        let mut from = prefix_range(NODE_ROW_PREFIX).end;
        while let Some((key, _)) = view.scan(table, from..end.clone(), 1)?.into_iter().next() {
            let (row_prefix, _) = split_prefix(&key)?;
            found.insert(row_prefix);
            from = prefix_range(row_prefix).end;
        }
    }
    Ok(found)
}

// ---- state store: actor state ----

/// The key of one value of an actor, in [`StateTable::State`].
pub fn actor_state(row_prefix: u64, actor: &ActorKey, key: &str) -> Bytes {
    under_prefix(row_prefix)
        .actor(actor)
        .tail(key.as_bytes())
        .finish()
}

/// Parses a key built by [`actor_state`] into row prefix, actor and the key of the value.
///
/// # Errors
///
/// [`Error::Corrupt`]: that function cannot have built the key.
pub fn parse_actor_state(key: &[u8]) -> Result<(u64, ActorKey, String), Error> {
    let mut key = KeyParser::new("actor state key", key);
    Ok((key.u64()?, key.actor()?, key.tail_text()?))
}

/// The key range of all values of one actor.
pub fn actor_range(row_prefix: u64, actor: &ActorKey) -> Range<Bytes> {
    under_prefix(row_prefix).actor(actor).range()
}

/// The key range of the values of one actor whose keys are in `keys`.
pub fn actor_keys_range(row_prefix: u64, actor: &ActorKey, keys: &Range<String>) -> Range<Bytes> {
    actor_state(row_prefix, actor, &keys.start)..actor_state(row_prefix, actor, &keys.end)
}

/// The key range of all values of the actors of a type whose id starts with `id_prefix`, sorted by
/// id.
pub fn type_range(
    row_prefix: u64,
    namespace: &str,
    actor_type: &str,
    id_prefix: &str,
) -> Range<Bytes> {
    under_prefix(row_prefix)
        .text(namespace)
        .text(actor_type)
        .text_prefix(id_prefix)
        .range()
}

/// The key range of all values of the actors of a namespace, sorted by type and id.
pub fn namespace_range(row_prefix: u64, namespace: &str) -> Range<Bytes> {
    under_prefix(row_prefix).text(namespace).range()
}

// ---- state store: reminders ----

/// The key of one reminder of an actor, in [`StateTable::Reminder`].
pub fn reminder(row_prefix: u64, actor: &ActorKey, name: &str) -> Bytes {
    under_prefix(row_prefix)
        .u8(REMINDER)
        .actor(actor)
        .tail(name.as_bytes())
        .finish()
}

/// Parses a key built by [`reminder`] into row prefix, actor and name.
///
/// # Errors
///
/// [`Error::Corrupt`]: that function cannot have built the key.
pub fn parse_reminder(key: &[u8]) -> Result<(u64, ActorKey, String), Error> {
    let mut key = KeyParser::new("reminder key", key);
    let row_prefix = key.u64()?;
    key.tag(REMINDER)?;
    Ok((row_prefix, key.actor()?, key.tail_text()?))
}

/// Whether a key of [`StateTable::Reminder`] is that of a reminder, and not of the index of due
/// times.
pub fn is_reminder(key: &[u8]) -> bool {
    split_prefix(key).is_ok_and(|(_, rest)| rest.first() == Some(&REMINDER))
}

/// The key range of all reminders of a row prefix, sorted by actor and name. It excludes the index
/// of due times.
pub fn reminders_range(row_prefix: u64) -> Range<Bytes> {
    under_prefix(row_prefix).u8(REMINDER).range()
}

/// The key range of all reminders of one actor.
pub fn actor_reminders_range(row_prefix: u64, actor: &ActorKey) -> Range<Bytes> {
    under_prefix(row_prefix).u8(REMINDER).actor(actor).range()
}

/// The key range of all reminders of the actors of a type whose id starts with `id_prefix`, sorted
/// by id.
pub fn type_reminders_range(
    row_prefix: u64,
    namespace: &str,
    actor_type: &str,
    id_prefix: &str,
) -> Range<Bytes> {
    under_prefix(row_prefix)
        .u8(REMINDER)
        .text(namespace)
        .text(actor_type)
        .text_prefix(id_prefix)
        .range()
}

/// The key range of all reminders of the actors of a namespace, sorted by type and id.
pub fn namespace_reminders_range(row_prefix: u64, namespace: &str) -> Range<Bytes> {
    under_prefix(row_prefix)
        .u8(REMINDER)
        .text(namespace)
        .range()
}

/// The key of a reminder in the index of due times.
pub fn due(row_prefix: u64, due_at: Timestamp, actor: &ActorKey, name: &str) -> Bytes {
    under_prefix(row_prefix)
        .u8(DUE)
        .time(due_at)
        .actor(actor)
        .tail(name.as_bytes())
        .finish()
}

/// Parses a key built by [`due`] into row prefix, due time, actor and name.
///
/// # Errors
///
/// [`Error::Corrupt`]: that function cannot have built the key.
pub fn parse_due(key: &[u8]) -> Result<(u64, Timestamp, ActorKey, String), Error> {
    let mut key = KeyParser::new("due key", key);
    let row_prefix = key.u64()?;
    key.tag(DUE)?;
    Ok((row_prefix, key.time()?, key.actor()?, key.tail_text()?))
}

/// The key range of the whole index of due times of a row prefix.
pub fn due_range(row_prefix: u64) -> Range<Bytes> {
    under_prefix(row_prefix).u8(DUE).range()
}

/// Returns the actor of a value, a reminder or an entry of the index of due times, and the range of
/// all keys that equal this one up to and including the actor.
///
/// # Errors
///
/// [`Error::Corrupt`]: the key is none of these.
pub fn parse_actor_rows(table: StateTable, key: &[u8]) -> Result<(ActorKey, Range<Bytes>), Error> {
    let mut parts = KeyParser::new("key of an actor's row", key);
    // Skip the row prefix, and in the reminder table also the tag and any due time.
    parts.u64()?;
    if table == StateTable::Reminder && parts.u8()? == DUE {
        parts.time()?;
    }
    let actor = parts.actor()?;

    let actor_prefix = &key[..key.len() - parts.tail().len()];
    Ok((actor, KeyBuilder::new().tail(actor_prefix).range()))
}

// ---- state store: system rows ----

/// The key of the last log id whose writes are applied to the rows of this prefix.
pub fn applied(row_prefix: u64) -> Bytes {
    under_prefix(row_prefix).u8(APPLIED).finish()
}

/// The key of the last applied membership of the group.
pub fn membership(row_prefix: u64) -> Bytes {
    under_prefix(row_prefix).u8(MEMBERSHIP).finish()
}

/// The key of the last applied claim of the partition.
pub fn ownership(row_prefix: u64) -> Bytes {
    under_prefix(row_prefix).u8(OWNERSHIP).finish()
}

/// The key of the log's clock: the latest time that a proposer has put into an entry.
pub fn clock(row_prefix: u64) -> Bytes {
    under_prefix(row_prefix).u8(CLOCK).finish()
}

/// The key of the hold that the latest restore has placed on the partition.
pub fn restore_hold(row_prefix: u64) -> Bytes {
    under_prefix(row_prefix).u8(RESTORE_HOLD).finish()
}

/// The key of the splits that the partition comes from. The row is absent if there were none.
pub fn lineage(row_prefix: u64) -> Bytes {
    under_prefix(row_prefix).u8(LINEAGE).finish()
}

/// The key of the log id of the entry by which the partition has last split.
pub fn last_split(row_prefix: u64) -> Bytes {
    under_prefix(row_prefix).u8(LAST_SPLIT).finish()
}

/// The key of the position of the last snapshot that was taken or received.
pub fn snapshot(row_prefix: u64) -> Bytes {
    under_prefix(row_prefix).u8(SNAPSHOT).finish()
}

/// A counter that is stored beside the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RowCounter {
    /// Number of stored firings that were abandoned by their failure policy.
    DroppedFirings,
    /// The amount by which the revisions of a partition's values are above their log indexes.
    RevisionOffset,
}

/// The key of a count that would otherwise need a scan.
pub fn counter(row_prefix: u64, counter: RowCounter) -> Bytes {
    let counter = match counter {
        RowCounter::DroppedFirings => 1,
        RowCounter::RevisionOffset => 2,
    };
    under_prefix(row_prefix).u8(COUNTER).u8(counter).finish()
}

/// The key of an actor's last write. A repeated write gets the outcome that is stored there.
///
/// A generation is a fixed span of log indexes. It is part of the key so that old records can be
/// deleted as one range.
pub fn last_write(row_prefix: u64, generation: u64, actor: &ActorKey) -> Bytes {
    match generation {
        0 => under_prefix(row_prefix)
            .u8(LAST_WRITE)
            .actor(actor)
            .finish(),
        _ => under_prefix(row_prefix)
            .u8(LAST_WRITE_BY_GENERATION)
            .u64(generation)
            .actor(actor)
            .finish(),
    }
}

/// The ranges of all last writes of generation 0, and of the other generations before `generation`.
pub fn last_writes_before(row_prefix: u64, generation: u64) -> [Range<Bytes>; 2] {
    let later = || under_prefix(row_prefix).u8(LAST_WRITE_BY_GENERATION);
    [
        under_prefix(row_prefix).u8(LAST_WRITE).range(),
        later().finish()..later().u64(generation).finish(),
    ]
}

/// The key of a firing that was abandoned by its failure policy. The oldest sorts first.
pub fn dropped_firing(row_prefix: u64, index: u64, position: u32) -> Bytes {
    under_prefix(row_prefix)
        .u8(DROPPED_FIRING)
        .u64(index)
        .u32(position)
        .finish()
}

/// The key range of all firings that were abandoned, the oldest first.
pub fn dropped_firings_range(row_prefix: u64) -> Range<Bytes> {
    under_prefix(row_prefix).u8(DROPPED_FIRING).range()
}

/// The key of an intent: a write that the owner of this epoch holds in memory.
pub fn intent(row_prefix: u64, epoch: u64, number: u64) -> Bytes {
    under_prefix(row_prefix)
        .u8(INTENT)
        .u64(epoch)
        .u64(number)
        .finish()
}

/// Parses a key built by [`intent`] into row prefix, epoch and number.
///
/// # Errors
///
/// [`Error::Corrupt`]: that function cannot have built the key.
pub fn parse_intent(key: &[u8]) -> Result<(u64, u64, u64), Error> {
    let mut key = KeyParser::new("intent key", key);
    let row_prefix = key.u64()?;
    key.tag(INTENT)?;
    let parsed = (row_prefix, key.u64()?, key.u64()?);
    key.end().map(|()| parsed)
}

/// The key of a row of the meta group. Its state machine defines `table` and `row`.
pub fn meta_row(row_prefix: u64, table: u8, row: &[u8]) -> Bytes {
    under_prefix(row_prefix)
        .u8(META_ROW)
        .u8(table)
        .tail(row)
        .finish()
}

/// Parses a key built by [`meta_row`] into row prefix, table and row.
///
/// # Errors
///
/// [`Error::Corrupt`]: that function cannot have built the key.
pub fn parse_meta_row(key: &[u8]) -> Result<(u64, u8, &[u8]), Error> {
    let mut key = KeyParser::new("meta row key", key);
    let row_prefix = key.u64()?;
    key.tag(META_ROW)?;
    Ok((row_prefix, key.u8()?, key.tail()))
}

/// The key range of all rows of the meta group, sorted by table.
pub fn meta_range(row_prefix: u64) -> Range<Bytes> {
    under_prefix(row_prefix).u8(META_ROW).range()
}

// ---- state store: the registry ----

/// The key of a row of the registry. The registry itself defines the bytes of `key`.
pub fn registry_row(row_prefix: u64, key: &[u8]) -> Bytes {
    under_prefix(row_prefix).tail(key).finish()
}

/// The key range of all rows of the registry whose keys begin with `prefix`.
pub fn registry_range(row_prefix: u64, prefix: &[u8]) -> Range<Bytes> {
    under_prefix(row_prefix).tail(prefix).range()
}

/// The key of the outcome of a registry command.
pub fn outcome(row_prefix: u64, id: u128) -> Bytes {
    under_prefix(row_prefix)
        .u8(OUTCOME)
        .tail(&id.to_be_bytes())
        .finish()
}

/// The key of the id of the command that was applied at this log index.
pub fn outcome_order(row_prefix: u64, index: u64) -> Bytes {
    under_prefix(row_prefix)
        .u8(OUTCOME_ORDER)
        .u64(index)
        .finish()
}

/// The key range of the ids of the commands that were applied before this log index.
pub fn outcomes_before(row_prefix: u64, index: u64) -> Range<Bytes> {
    under_prefix(row_prefix).u8(OUTCOME_ORDER).finish()..outcome_order(row_prefix, index)
}

// ---- state store: rows of the node ----

/// The key under which the row prefix of a group is stored.
pub fn pointer(group: GroupId) -> Bytes {
    under_prefix(NODE_ROW_PREFIX)
        .u8(NODE_POINTER)
        .u32(group.to_u32())
        .finish()
}

/// Parses a key built by [`pointer()`].
///
/// # Errors
///
/// [`Error::Corrupt`]: that function cannot have built the key.
pub fn parse_pointer(key: &[u8]) -> Result<GroupId, Error> {
    let mut key = KeyParser::new("group pointer key", key);
    match key.u64()? {
        NODE_ROW_PREFIX => key.tag(NODE_POINTER)?,
        row_prefix => {
            return Err(Error::corrupt(
                "group pointer key",
                format!("row prefix {row_prefix}"),
            ));
        }
    }

    let group = GroupId::from_u32(key.u32()?);
    key.end().map(|()| group)
}

/// The key range of the pointers of all groups.
pub fn pointers_range() -> Range<Bytes> {
    under_prefix(NODE_ROW_PREFIX).u8(NODE_POINTER).range()
}

/// The key that records a replica that a split has made, until the node opens it. `row_prefix` is
/// that of its system rows.
pub fn fork(group: GroupId, row_prefix: u64) -> Bytes {
    under_prefix(NODE_ROW_PREFIX)
        .u8(NODE_FORK)
        .u32(group.to_u32())
        .u64(row_prefix)
        .finish()
}

/// Parses the group from a key of [`fork`].
///
/// # Errors
///
/// [`Error::Corrupt`]: the key is too short, or of a different kind.
pub fn parse_fork(key: &[u8]) -> Result<GroupId, Error> {
    let mut key = KeyParser::new("fork key", key);
    key.u64()?;
    key.tag(NODE_FORK)?;
    key.u32().map(GroupId::from_u32)
}

/// The range of all keys of [`fork`], by group.
pub fn forks_range() -> Range<Bytes> {
    under_prefix(NODE_ROW_PREFIX).u8(NODE_FORK).range()
}

/// The key that records that the replica with its system rows under `system_prefix` has left rows
/// under `row_prefix`.
pub fn sweep(row_prefix: u64, system_prefix: u64) -> Bytes {
    under_prefix(NODE_ROW_PREFIX)
        .u8(NODE_SWEEP)
        .u64(row_prefix)
        .u64(system_prefix)
        .finish()
}

/// Parses the `row_prefix` from a key of [`sweep`].
///
/// # Errors
///
/// [`Error::Corrupt`]: the key is too short, or of a different kind.
pub fn parse_sweep(key: &[u8]) -> Result<u64, Error> {
    let mut key = KeyParser::new("sweep key", key);
    key.u64()?;
    key.tag(NODE_SWEEP)?;
    key.u64()
}

/// The range of all keys of [`sweep`], by row prefix.
pub fn sweeps_range() -> Range<Bytes> {
    under_prefix(NODE_ROW_PREFIX).u8(NODE_SWEEP).range()
}

/// The key of the lowest row prefix that was never used on this node.
pub fn next_row_prefix() -> Bytes {
    under_prefix(NODE_ROW_PREFIX).u8(NODE_NEXT_PREFIX).finish()
}

/// The key of the pairing id of the two stores. The log store has it under [`log_pairing`].
pub(crate) fn state_pairing() -> Bytes {
    under_prefix(NODE_ROW_PREFIX).u8(NODE_PAIRING).finish()
}

/// The key for the copy of the meta state on a node without a replica of the meta group.
pub fn meta_copy() -> Bytes {
    under_prefix(NODE_ROW_PREFIX).u8(NODE_META_COPY).finish()
}

/// The key for the copy of the registry's rows on a node without a replica of the registry's group.
pub fn registry_copy() -> Bytes {
    under_prefix(NODE_ROW_PREFIX)
        .u8(NODE_REGISTRY_COPY)
        .finish()
}

#[cfg(test)]
mod tests;
