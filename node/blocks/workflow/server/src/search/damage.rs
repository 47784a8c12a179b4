//! Checks instances for damage, and makes their [marks](DamageMark) agree with the result.

use std::collections::BTreeMap;
use std::ops::Range;

use callboard_base::clock;
use callboard_storage::Error;
use callboard_types::{ActorKey, Timestamp};
use callboard_workflow_core::damage::{DAMAGE_MARKS, DamageMark, MARK_KEY};
use callboard_workflow_core::keys::{InstanceKey, behind_id};
use prost::Message;

use super::scan::{InstanceScan, STEP, behind_type, groups};
use crate::load::InstanceLoad;

/// How many marks of a partition become problems. The status lists fewer.
const LISTED_MARKS: usize = 32;
/// A step of [`check_range`] ends with the instance at which it has read this many bytes.
const STEP_BYTES: usize = 4 << 20;

/// Instances that have a mark. The value is `None` if the instance has turned out to be sound.
pub(super) type MarkedInstances = BTreeMap<InstanceKey, Option<DamageMark>>;

/// The outcome of [`check_range`].
pub(super) struct CheckedRange {
    pub unchecked: Range<ActorKey>,
    pub has_damage: bool,
}

/// Returns the first instances of the partition that have a mark.
///
/// It loads those that are not `known` to be damaged. A mark may come from a backup, or from
/// another replica's rows.
pub(super) fn marked(
    scan: &mut InstanceScan<'_>,
    known: &MarkedInstances,
) -> Result<MarkedInstances, Error> {
    let mut marked = MarkedInstances::new();
    for place in scan
        .reader
        .actors_of_state(&groups(DAMAGE_MARKS), LISTED_MARKS)?
    {
        let Some(key) = InstanceKey::at(&place) else {
            continue;
        };
        let mark = match known.get(&key) {
            Some(Some(mark)) => Some(*mark),
            Some(None) | None => check(scan, &key)?.0,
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
    let mut has_damage = false;
    let mut bytes = 0;

    for _ in 0..STEP {
        let Some(actor) = scan.reader.actors_of_state(&unchecked, 1)?.pop() else {
            unchecked.start = unchecked.end.clone();
            break;
        };
        // The range may span the types of ordinary actors.
        let Some(key) = InstanceKey::at(&actor) else {
            unchecked.start = behind_type(&actor);
            continue;
        };
        unchecked.start = behind_id(&actor);

        let (mark, read_bytes) = check(scan, &key)?;
        has_damage |= mark.is_some();
        bytes += read_bytes;
        if bytes >= STEP_BYTES {
            break;
        }
    }
    Ok(CheckedRange {
        unchecked,
        has_damage,
    })
}

/// Loads an instance, and adds or deletes its mark. Returns the mark if it is damaged, and the
/// bytes that were read.
fn check(
    scan: &mut InstanceScan<'_>,
    key: &InstanceKey,
) -> Result<(Option<DamageMark>, usize), Error> {
    // The mark is read first, so that a purge between the two reads does not bring it back.
    let row = scan
        .reader
        .state(&DamageMark::place(key), MARK_KEY, Timestamp::default())?;
    let stored = row.map(|row| DamageMark::decode(row.value).unwrap_or_default());
    let load = InstanceLoad::read(scan.reader, key)?;

    let wanted = load
        .instance
        .is_err()
        .then(|| stored.unwrap_or_else(|| DamageMark::new(clock::wall())));
    if wanted != stored {
        let change = wanted.map_or_else(|| DamageMark::delete(key), |mark| mark.put(key));
        scan.repair(key, load.revision, change);
    }
    Ok((wanted, load.bytes))
}
