//! The file with the marks of all logs. A mark says how far a group's log has come, which shows
//! after a restart whether the log has lost its end. The file is stored beside the log store, so
//! that a fault of that store does not reach it.
//!
//! The file is an array of slots, one for each group. A slot has the group, the mark and a
//! checksum; a free slot has only zeros. Slots are overwritten in place, and none crosses a sector.
//! So a power cut leaves the old or the new content of each. A slot with a wrong checksum counts as
//! free: the log itself is still there.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use callboard_types::GroupId;
use parking_lot::Mutex;

use crate::{Error, MarkDb, MarkWords};

/// The name of the file in the directory of the stores.
pub const MARK_FILE: &str = "MARKS";

const SLOT_BYTES: usize = 64;
/// The offset of the mark in a slot. A slot has the group before the mark, and the checksum after
/// it.
const WORDS_OFFSET: usize = 4;
const CHECKSUM_OFFSET: usize = SLOT_BYTES - 4;
/// The maximum size of the file. A larger one is corrupt: no node has this many groups.
const MAX_BYTES: u64 = 16 << 20;

type MarkSlot = [u8; SLOT_BYTES];

struct MarkFile {
    file: File,
    content: Mutex<MarkFileContent>,
}

/// The in-memory copy of the file.
#[derive(Default)]
struct MarkFileContent {
    slots: Vec<MarkSlot>,
    slot_by_group: BTreeMap<GroupId, usize>,
    free_slots: Vec<usize>,
}

/// Opens the marks of the stores in `directory`. A new directory has none yet.
pub fn open(directory: &Path) -> Result<Arc<dyn MarkDb>, Error> {
    let path = directory.join(MARK_FILE);
    let to_error = |error: io::Error| Error::io("read the marks of the log", error);
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(to_error)?;

    let mut bytes = Vec::new();
    (&file)
        .take(MAX_BYTES)
        .read_to_end(&mut bytes)
        .map_err(to_error)?;

    let (slots, _incomplete_slot) = bytes.as_chunks::<SLOT_BYTES>();
    let mut content = MarkFileContent::default();
    for (index, slot) in slots.iter().enumerate() {
        if let Some((group, _)) = decode(slot) {
            content.slot_by_group.insert(group, index);
            content.slots.push(*slot);
            continue;
        }

        if *slot != [0; SLOT_BYTES] {
            tracing::warn!(
                file = %path.display(),
                at = index * SLOT_BYTES,
                "a mark of the log is damaged and is made again"
            );
        }
        content.free_slots.push(index);
        content.slots.push([0; SLOT_BYTES]);
    }

    Ok(Arc::new(MarkFile {
        file,
        content: Mutex::new(content),
    }))
}

/// Removes the marks, and returns a store that keeps none. A log that is not synced may lose its
/// end at each power cut, so it has no marks.
pub fn without_marks(directory: &Path) -> Result<Arc<dyn MarkDb>, Error> {
    remove(directory).map_err(|error| Error::io("remove the marks of the log", error))?;
    Ok(Arc::new(NoMarks))
}

pub fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(MARK_FILE)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

impl MarkDb for MarkFile {
    fn read_marks(&self) -> Result<BTreeMap<GroupId, MarkWords>, Error> {
        Ok(self
            .content
            .lock()
            .slots
            .iter()
            .filter_map(decode)
            .collect())
    }

    /// Writes the marks with one system call, from the first changed slot to the last one.
    fn write_marks(&self, marks: &[(GroupId, Option<MarkWords>)]) -> Result<(), Error> {
        let mut content = self.content.lock();
        let changed: Vec<usize> = marks
            .iter()
            .filter_map(|(group, words)| content.set(*group, *words))
            .collect();
        let (Some(&first), Some(&last)) = (changed.iter().min(), changed.iter().max()) else {
            return Ok(());
        };

        let written = self.file.write_all_at(
            content.slots[first..=last].as_flattened(),
            (first * SLOT_BYTES) as u64,
        );
        written.map_err(|error| Error::io("write the marks of the log", error))
    }

    fn sync_marks(&self) -> Result<(), Error> {
        self.file
            .sync_data()
            .map_err(|error| Error::io("sync the marks of the log", error))
    }
}

impl MarkFileContent {
    /// Sets or clears the mark of a group, and returns the index of the changed slot.
    fn set(&mut self, group: GroupId, words: Option<MarkWords>) -> Option<usize> {
        let Some(words) = words else {
            // The slot stays with the group. So no power cut can leave two slots of one group.
            let index = *self.slot_by_group.get(&group)?;
            self.slots[index] = [0; SLOT_BYTES];
            return Some(index);
        };

        let existing = self.slot_by_group.get(&group).copied();
        let index = existing
            .or_else(|| self.free_slots.pop())
            .unwrap_or(self.slots.len());
        if index == self.slots.len() {
            self.slots.push([0; SLOT_BYTES]);
        }

        self.slot_by_group.insert(group, index);
        self.slots[index] = encode(group, words);
        Some(index)
    }
}

fn encode(group: GroupId, words: MarkWords) -> MarkSlot {
    let mut slot = [0; SLOT_BYTES];
    slot[..WORDS_OFFSET].copy_from_slice(&group.to_u32().to_be_bytes());
    slot[WORDS_OFFSET..CHECKSUM_OFFSET].copy_from_slice(words.map(u64::to_be_bytes).as_flattened());
    let checksum = crc32c::crc32c(&slot[..CHECKSUM_OFFSET]);
    slot[CHECKSUM_OFFSET..].copy_from_slice(&checksum.to_be_bytes());
    slot
}

/// Decodes a slot. Returns `None` if it is free or corrupt: the checksum of zeros is not zero.
fn decode(slot: &MarkSlot) -> Option<(GroupId, MarkWords)> {
    if slot[CHECKSUM_OFFSET..] != crc32c::crc32c(&slot[..CHECKSUM_OFFSET]).to_be_bytes() {
        return None;
    }

    let group = GroupId::from_u32(u32::from_be_bytes(*slot.first_chunk::<WORDS_OFFSET>()?));
    let (words, _) = slot[WORDS_OFFSET..CHECKSUM_OFFSET].as_chunks::<8>();
    Some((
        group,
        std::array::from_fn(|index| u64::from_be_bytes(words[index])),
    ))
}

struct NoMarks;

impl MarkDb for NoMarks {
    fn read_marks(&self) -> Result<BTreeMap<GroupId, MarkWords>, Error> {
        Ok(BTreeMap::new())
    }

    fn write_marks(&self, _marks: &[(GroupId, Option<MarkWords>)]) -> Result<(), Error> {
        Ok(())
    }

    fn sync_marks(&self) -> Result<(), Error> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::PartitionId;

    use super::*;

    const P0: GroupId = GroupId::Partition(PartitionId(0));

    #[test]
    fn a_changed_bit_takes_one_mark_away_and_never_changes_one() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path())
            .unwrap()
            .write_marks(&[(GroupId::Meta, Some([1; 7])), (P0, Some([2; 7]))])
            .unwrap();
        let file = dir.path().join(MARK_FILE);
        let whole = fs::read(&file).unwrap();
        assert_eq!(
            (whole.len(), &whole[SLOT_BYTES..SLOT_BYTES + 12]),
            (2 * SLOT_BYTES, &[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2][..])
        );
        for at in 0..SLOT_BYTES {
            let mut changed = whole.clone();
            changed[at] ^= 1 << (at % 8);
            fs::write(&file, changed).unwrap();
            let marks = open(dir.path()).unwrap();
            assert_eq!(
                marks.read_marks().unwrap(),
                BTreeMap::from([(P0, [2; 7])]),
                "byte {at}"
            );
            marks.write_marks(&[(GroupId::Meta, Some([1; 7]))]).unwrap();
            assert_eq!(fs::read(&file).unwrap(), whole, "byte {at}");
        }
    }
}
