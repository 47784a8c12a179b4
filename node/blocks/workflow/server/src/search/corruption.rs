//! Checks workflow instances for corruption, and makes their [marks](CorruptionMark) agree with the
//! result. A mark is a stored row from which the problem for operators is derived.

use std::collections::BTreeMap;
use std::ops::Range;

use callboard_base::clock;
use callboard_storage::Error;
use callboard_types::{ActorKey, Timestamp};
use callboard_workflow_core::corruption::{CORRUPTION_MARKS, CorruptionMark, MARK_KEY};
use callboard_workflow_core::keys::InstanceKey;
use prost::Message;

use crate::load::InstanceLoad;
use crate::scan::{InstanceScan, SCAN_BATCH_SIZE, group_range};

/// How many marks of a partition become problems. The status lists fewer.
const MAX_LISTED_MARKS: usize = 32;
/// A step of [`check_range`] ends with the instance at which it has read this many bytes.
const STEP_BYTES: usize = 4 << 20;

/// Instances that have a mark. The value is `None` if the instance has turned out to be sound.
pub(super) type MarkedInstances = BTreeMap<InstanceKey, Option<CorruptionMark>>;

/// The outcome of [`check_range`].
pub(super) struct CheckedRange {
    pub unchecked: Range<ActorKey>,
    pub has_corruption: bool,
}

/// Returns the first instances of the partition that have a mark.
///
/// It verifies those that are not `known` to be corrupt by loading them, because a mark may come
/// from a backup, or from another replica's rows.
pub(super) fn find_marked(
    scan: &mut InstanceScan<'_>,
    known: &MarkedInstances,
) -> Result<MarkedInstances, Error> {
    let mut marked = MarkedInstances::new();
    for companion in scan
        .reader
        .state_row_actors(&group_range(CORRUPTION_MARKS), MAX_LISTED_MARKS)?
    {
        let Some(key) = InstanceKey::from_actor(&companion) else {
            continue;
        };
        let mark = match known.get(&key) {
            Some(Some(mark)) => Some(*mark),
            Some(None) | None => {
                let (mark, _read_bytes) = check_instance(scan, &key)?;
                mark
            }
        };
        marked.insert(key, mark);
    }
    Ok(marked)
}

/// Checks the first instances of a range.
pub(super) fn check_range(
    scan: &mut InstanceScan<'_>,
    range: Range<ActorKey>,
) -> Result<CheckedRange, Error> {
    let mut unchecked = range;
    let mut has_corruption = false;
    let mut bytes = 0;

    for _ in 0..SCAN_BATCH_SIZE {
        let Some(actor) = scan.reader.state_row_actors(&unchecked, 1)?.pop() else {
            unchecked.start = unchecked.end.clone();
            break;
        };
        // The range may span the types of ordinary actors.
        let Some(key) = InstanceKey::from_actor(&actor) else {
            unchecked.start = actor.after_type();
            continue;
        };
        unchecked.start = actor.successor();

        let (mark, read_bytes) = check_instance(scan, &key)?;
        has_corruption |= mark.is_some();
        bytes += read_bytes;
        if bytes >= STEP_BYTES {
            break;
        }
    }

    Ok(CheckedRange {
        unchecked,
        has_corruption,
    })
}

/// Loads an instance, and adds or deletes its mark. Returns the mark if it is corrupt, and the
/// bytes that were read.
fn check_instance(
    scan: &mut InstanceScan<'_>,
    key: &InstanceKey,
) -> Result<(Option<CorruptionMark>, usize), Error> {
    // The mark is read first, so that a purge between the two reads does not bring it back.
    let row = scan.reader.state(
        &CorruptionMark::companion_key(key),
        MARK_KEY,
        Timestamp::default(),
    )?;
    let stored = row.map(|row| CorruptionMark::decode(row.value).unwrap_or_default());
    let load = InstanceLoad::read(scan.reader, key)?;

    let expected = if load.instance.is_err() {
        Some(stored.unwrap_or_else(|| CorruptionMark::new(clock::wall())))
    } else {
        None
    };
    if expected != stored {
        let change = match expected {
            Some(mark) => mark.put(key),
            None => CorruptionMark::delete(key),
        };
        scan.queue_repair(key, load.revision, change);
    }
    Ok((expected, load.bytes))
}
