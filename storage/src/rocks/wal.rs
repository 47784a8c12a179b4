//! Checks the write-ahead log and the manifest of a store before RocksDB opens it.
//!
//! Each commit is synced before the next one begins. So after a crash, only the last batch can be
//! incomplete. The node has not acknowledged it, so it is cut off. Anything else that cannot be
//! read is corruption, because acknowledged batches follow it. No recovery mode of RocksDB makes
//! this distinction: a corrupt length looks like an incomplete batch.
//!
//! The manifest lists the files of a store, and has the same format. If RocksDB takes a corrupt
//! length there for the end, it deletes the files that later records name.
//!
//! The format is that of RocksDB's `db/log_format.h`: blocks of 32 KiB with fragments, each with a
//! checksum (CRC-32C, masked), a length and a type. A batch is one fragment, or a first, some
//! middle and a last one.
//!
//! Sources: the pages "Write Ahead Log File Format", "WAL Recovery Modes" and "MANIFEST" of
//! RocksDB's wiki. Why a log must not take corruption for the trace of a crash: Alagappan et al.,
//! "Protocol-Aware Recovery for Consensus-Based Storage", 2018.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::Error;

const BLOCK_BYTES: usize = 32 << 10;
/// The size of a fragment's header: checksum, length and type.
pub const HEADER_BYTES: usize = 7;

// The types of the fragments of a batch that has several.
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// The result of scanning one file of the log.
#[derive(Debug, PartialEq, Eq)]
enum WalContent {
    /// Complete batches up to `end`, then an incomplete one of `incomplete_bytes`, and then any
    /// number of zeros.
    Intact { end: usize, incomplete_bytes: usize },
    /// Complete batches follow a part that cannot be read.
    Corrupt { offset: usize },
}

/// Cuts off an incomplete batch at the end of the log in `directory`, and
/// [preallocated](super::preallocation) zeros at the end of each file. Zeros may also have replaced
/// acknowledged batches. If a later file has batches, RocksDB notices that, because each file names
/// the length of the one before. Otherwise the [marks](super::mark_file) show it.
///
/// # Errors
///
/// A file cannot be read or changed, or is corrupt.
pub fn repair_end(directory: &Path) -> Result<(), Error> {
    let to_error = |error: io::Error| Error::io("read the write-ahead log", error);
    let files = list_files(directory).map_err(to_error)?;

    for (index, file) in files.iter().enumerate() {
        let bytes = fs::read(file).map_err(to_error)?;
        let (end, incomplete_bytes) = match scan_batches(&bytes) {
            WalContent::Intact {
                end,
                incomplete_bytes,
            } => (end, incomplete_bytes),
            WalContent::Corrupt { offset } => return Err(corruption_error(file, offset)),
        };
        if end == bytes.len() {
            continue;
        }

        if incomplete_bytes > 0 {
            // A later file exists, so all batches of this one were once complete: no crash explains
            // the incomplete one.
            if index + 1 < files.len() {
                return Err(corruption_error(file, end));
            }
            tracing::warn!(
                file = %file.display(), at = end, bytes = incomplete_bytes,
                "the last write of the log is incomplete and is cut off: a crash has interrupted \
                 it, or the disk has changed it"
            );
        }

        let truncate = || -> io::Result<()> {
            let file = File::options().write(true).open(file)?;
            file.set_len(end as u64)?;
            file.sync_all()
        };
        truncate().map_err(|error| Error::io("cut the end of the write-ahead log", error))?;
    }
    Ok(())
}

/// Refuses a corrupt manifest of the store in `directory`. Changes nothing: RocksDB itself ignores
/// an incomplete last record, and reports a manifest that is missing.
///
/// # Errors
///
/// The manifest is corrupt.
pub fn check_manifest(directory: &Path) -> Result<(), Error> {
    let Ok(current) = fs::read_to_string(directory.join("CURRENT")) else {
        return Ok(());
    };
    let file = directory.join(current.trim_end());
    let Ok(bytes) = fs::read(&file) else {
        return Ok(());
    };

    let offset = match scan_batches(&bytes) {
        WalContent::Intact { end, .. } if !has_wrong_length(&bytes, end) => return Ok(()),
        WalContent::Intact { end: offset, .. } | WalContent::Corrupt { offset } => offset,
    };
    Err(Error::corrupt(
        "store",
        format!("{} is damaged at byte {offset}", file.display()),
    ))
}

/// Whether the batch from `offset` to the end of the file is complete, and only the length of its
/// last fragment is wrong.
fn has_wrong_length(bytes: &[u8], mut offset: usize) -> bool {
    while let Some((_, end)) = parse_fragment(bytes, offset) {
        offset = end;
    }
    let rest = bytes.get(fragment_start(offset)..).unwrap_or_default();
    rest.len() >= HEADER_BYTES && has_valid_checksum(rest)
}

fn corruption_error(file: &Path, offset: usize) -> Error {
    let reason = format!(
        "{} is damaged at byte {offset}, and acknowledged writes follow",
        file.display()
    );
    Error::corrupt("write-ahead log", reason)
}

/// Lists the files of the log, the oldest first.
pub fn list_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths: io::Result<Vec<PathBuf>> = entries.map(|entry| Ok(entry?.path())).collect();
    let number = |path: &PathBuf| path.file_stem()?.to_str()?.parse::<u64>().ok();

    let mut files: Vec<(u64, PathBuf)> = paths?
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .filter_map(|path| Some((number(&path)?, path)))
        .collect();
    files.sort();
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

/// Finds the end of the complete batches, and classifies what follows them.
fn scan_batches(bytes: &[u8]) -> WalContent {
    let mut end = 0;
    while let Some(next) = batch_end(bytes, end) {
        end = next;
    }
    let incomplete_bytes = bytes[end..]
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);

    // A corrupt length hides where the next fragment begins, so try every offset for a complete
    // batch.
    match (end + 1..end + incomplete_bytes).any(|offset| batch_end(bytes, offset).is_some()) {
        true => WalContent::Corrupt { offset: end },
        false => WalContent::Intact {
            end,
            incomplete_bytes,
        },
    }
}

/// Returns the end of the batch that begins at `offset`, or `None` if no complete batch begins
/// there.
fn batch_end(bytes: &[u8], offset: usize) -> Option<usize> {
    let (mut kind, mut end) = parse_fragment(bytes, offset)?;
    if kind != FIRST {
        // A fragment of any type but these three is a whole batch by itself.
        return (kind != MIDDLE && kind != LAST).then_some(end);
    }

    while kind != LAST {
        (kind, end) = parse_fragment(bytes, end)?;
        if kind != MIDDLE && kind != LAST {
            return None;
        }
    }
    Some(end)
}

/// Returns the type and the end of the fragment that begins at `offset`, or at the next block if
/// this one has no space for its header.
fn parse_fragment(bytes: &[u8], offset: usize) -> Option<(u8, usize)> {
    let offset = fragment_start(offset);
    let header = bytes.get(offset..offset + HEADER_BYTES)?;
    let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
    let kind = header[6];

    let end = offset + HEADER_BYTES + length;
    let block_end = offset - offset % BLOCK_BYTES + BLOCK_BYTES;
    // Type 0 is what preallocated zeros look like.
    if kind == 0 || end > block_end || end > bytes.len() {
        return None;
    }
    has_valid_checksum(&bytes[offset..end]).then_some((kind, end))
}

fn fragment_start(offset: usize) -> usize {
    let remaining = BLOCK_BYTES - offset % BLOCK_BYTES;
    if remaining < HEADER_BYTES {
        offset + remaining
    } else {
        offset
    }
}

/// Whether a fragment matches its checksum, which covers its type and its data, but not its length.
fn has_valid_checksum(fragment: &[u8]) -> bool {
    let checksum = crc32c::crc32c(&fragment[HEADER_BYTES - 1..]);
    // The masking of RocksDB's `util/crc32c.h`.
    let masked = checksum.rotate_right(15).wrapping_add(0xa282_ead8);
    fragment[..4] == masked.to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: u8 = 1;

    /// Writes a batch as RocksDB does.
    fn push(wal: &mut Vec<u8>, batch: &[u8]) {
        let (mut rest, mut is_first) = (batch, true);
        loop {
            let left = BLOCK_BYTES - wal.len() % BLOCK_BYTES;
            if left < HEADER_BYTES {
                wal.resize(wal.len() + left, 0);
                continue;
            }
            let (part, after) = rest.split_at(rest.len().min(left - HEADER_BYTES));
            let kind = match (is_first, after.is_empty()) {
                (true, true) => FULL,
                (true, false) => FIRST,
                (false, true) => LAST,
                (false, false) => MIDDLE,
            };
            let checksum = crc32c::crc32c_append(crc32c::crc32c(&[kind]), part);
            wal.extend(
                checksum
                    .rotate_right(15)
                    .wrapping_add(0xa282_ead8)
                    .to_le_bytes(),
            );
            wal.extend((part.len() as u16).to_le_bytes());
            wal.push(kind);
            wal.extend(part);
            (rest, is_first) = (after, false);
            if rest.is_empty() {
                return;
            }
        }
    }

    /// Batches of these sizes, and where each ends.
    fn wal(sizes: &[usize]) -> (Vec<u8>, Vec<usize>) {
        let mut wal = Vec::new();
        let ends = sizes.iter().enumerate().map(|(number, size)| {
            push(&mut wal, &vec![number as u8 + 1; *size]);
            wal.len()
        });
        let ends = ends.collect();
        (wal, ends)
    }

    #[test]
    fn an_incomplete_last_batch_is_cut_wherever_it_ends() {
        let (whole, ends) = wal(&[10, 40_000, 5, 70_000]);
        assert_eq!(
            scan_batches(&whole),
            WalContent::Intact {
                end: ends[3],
                incomplete_bytes: 0
            }
        );
        for length in (ends[2] + 1..ends[3]).step_by(97) {
            let expected = WalContent::Intact {
                end: ends[2],
                incomplete_bytes: length - ends[2],
            };
            assert_eq!(
                scan_batches(&whole[..length]),
                expected,
                "of {length} bytes"
            );
        }
        let mut padded = whole.clone();
        padded.resize(ends[3] + 9_000, 0);
        assert_eq!(
            scan_batches(&padded),
            WalContent::Intact {
                end: ends[3],
                incomplete_bytes: 0
            }
        );
        padded[ends[3] - 10..].fill(0);
        assert_eq!(
            scan_batches(&padded),
            WalContent::Intact {
                end: ends[2],
                incomplete_bytes: ends[3] - 10 - ends[2]
            }
        );
        // The disk may have written the end of the batch and not its middle.
        let mut holed = whole;
        holed[ends[2] + 30_000..ends[2] + 40_000].fill(0);
        assert!(matches!(scan_batches(&holed), WalContent::Intact { end, .. } if end == ends[2]));
    }

    #[test]
    fn a_wrong_length_in_the_last_batch_is_not_taken_for_an_incomplete_batch() {
        for (last, header) in [(50, 17), (40_000, BLOCK_BYTES)] {
            let (mut bytes, ends) = wal(&[10, last]);
            assert!(
                (ends[0]..=ends[1])
                    .step_by(13)
                    .all(|length| !has_wrong_length(&bytes[..length], ends[0]))
            );
            bytes[header + 5] ^= 0x20;
            assert!(has_wrong_length(&bytes, ends[0]), "of {last} bytes");
        }
    }

    #[test]
    fn a_changed_byte_before_the_last_batch_is_damage() {
        let (whole, ends) = wal(&[100, 3, 200, 50]);
        for at in 0..whole.len() {
            for bit in [0, 7] {
                let mut changed = whole.clone();
                changed[at] ^= 1 << bit;
                let begin = ends
                    .iter()
                    .rev()
                    .find(|end| **end <= at)
                    .copied()
                    .unwrap_or(0);
                let expected = match at < ends[2] {
                    true => WalContent::Corrupt { offset: begin },
                    false => WalContent::Intact {
                        end: ends[2],
                        incomplete_bytes: whole.len() - ends[2],
                    },
                };
                assert_eq!(scan_batches(&changed), expected, "byte {at}, bit {bit}");
            }
        }
    }
}
