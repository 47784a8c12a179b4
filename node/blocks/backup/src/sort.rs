//! Sorts more entries than fit into memory, and keeps only the latest entry of each key: an
//! external merge sort (Knuth, The Art of Computer Programming, section 5.4). A restore uses it to
//! combine the rows of a backup with their changes (`fold.rs`).
//!
//! The files have no names. So no other user can read them, and a process that is killed leaves
//! none behind.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::PathBuf;

/// The number of files of one level that are merged into one file of the next.
const FAN_IN: usize = 16;
const BUFFER_BYTES: usize = 64 << 10;

/// A row or a bulk deletion. Entries sort by key, and the latest comes first for each key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortEntry {
    pub key: Vec<u8>,
    /// Whether the entry is a single row.
    ///
    /// Otherwise `key` is a deleted prefix or, with a `line`, the start of a deleted range that
    /// ends before `line`. Such a key is distinct from that of a row with equal bytes.
    pub is_row: bool,
    /// The position of the entry in the backup. It is reversed, so that the latest sorts first.
    pub sequence: Reverse<u64>,
    /// For a row, its JSON line, which is empty if the row was deleted.
    pub line: Vec<u8>,
}

impl SortEntry {
    /// Whether this prefix or range covers `key`, which must not sort before it.
    pub fn deletes(&self, key: &[u8]) -> bool {
        if self.line.is_empty() {
            key.starts_with(&self.key)
        } else {
            key < self.line.as_slice()
        }
    }

    fn has_same_key(&self, other: &Self) -> bool {
        self.is_row == other.is_row
            && self.key == other.key
            && (self.is_row || self.line == other.line)
    }

    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        for number in [
            self.key.len() as u64,
            self.line.len() as u64,
            self.sequence.0,
            u64::from(self.is_row),
        ] {
            out.write_all(&number.to_le_bytes())?;
        }
        out.write_all(&self.key)?;
        out.write_all(&self.line)
    }

    fn read(file: &mut BufReader<File>) -> io::Result<Option<Self>> {
        if file.fill_buf()?.is_empty() {
            return Ok(None);
        }

        let mut header = [[0; 8]; 4];
        file.read_exact(header.as_flattened_mut())?;
        let [key_len, line_len, sequence, is_row] = header.map(u64::from_le_bytes);

        let mut key = vec![0; key_len as usize];
        let mut line = vec![0; line_len as usize];
        file.read_exact(&mut key)?;
        file.read_exact(&mut line)?;

        Ok(Some(Self {
            key,
            is_row: is_row == 1,
            sequence: Reverse(sequence),
            line,
        }))
    }
}

/// Collects entries in any order, and spills them to sorted files. All methods block.
pub(crate) struct EntrySorter {
    directory: PathBuf,
    max_bytes: usize,
    entries: Vec<SortEntry>,
    bytes: usize,
    levels: Vec<Vec<SortedFile>>,
}

struct SortedFile {
    file: File,
    entries: u64,
}

/// The entries of several sorted files, in order.
pub(crate) struct MergedEntries {
    files: Vec<BufReader<File>>,
    /// The next entry of each file, with the index of that file.
    heads: BinaryHeap<Reverse<(SortEntry, usize)>>,
    /// The number of entries in all files.
    pub total: u64,
    /// The number of entries that were taken or skipped.
    pub consumed: u64,
}

impl EntrySorter {
    /// Creates a sorter that holds about `max_bytes` in memory, and the rest in files in
    /// `directory`.
    pub fn new(directory: PathBuf, max_bytes: usize) -> Self {
        Self {
            directory,
            max_bytes,
            entries: Vec::new(),
            bytes: 0,
            levels: Vec::new(),
        }
    }

    pub fn push(&mut self, entry: SortEntry) -> io::Result<()> {
        self.bytes += size_of::<SortEntry>() + entry.key.capacity() + entry.line.capacity();
        self.entries.push(entry);
        if self.bytes >= self.max_bytes {
            self.spill()
        } else {
            Ok(())
        }
    }

    pub fn finish(mut self) -> io::Result<MergedEntries> {
        self.spill()?;
        MergedEntries::new(self.levels.into_iter().flatten().collect())
    }

    /// Writes the buffered entries to a sorted file, and merges each level that becomes full.
    fn spill(&mut self) -> io::Result<()> {
        let mut entries = std::mem::take(&mut self.entries);
        self.bytes = 0;
        entries.sort_unstable();
        entries.dedup_by(|later, earlier| later.has_same_key(earlier));

        let mut file = self.write(entries.into_iter().map(Ok))?;
        for level in 0..self.levels.len() {
            if self.levels[level].len() + 1 < FAN_IN {
                self.levels[level].push(file);
                return Ok(());
            }

            let mut files = std::mem::take(&mut self.levels[level]);
            files.push(file);
            let mut merged = MergedEntries::new(files)?;
            file = self.write(std::iter::from_fn(|| merged.take_next().transpose()))?;
        }
        self.levels.push(vec![file]);
        Ok(())
    }

    fn write(&self, sorted: impl Iterator<Item = io::Result<SortEntry>>) -> io::Result<SortedFile> {
        let mut out =
            BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile_in(&self.directory)?);
        let mut entries = 0;
        for entry in sorted {
            entry?.write(&mut out)?;
            entries += 1;
        }

        let mut file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        Ok(SortedFile { file, entries })
    }
}

impl MergedEntries {
    fn new(files: Vec<SortedFile>) -> io::Result<Self> {
        let total = files.iter().map(|file| file.entries).sum();
        let files = files
            .into_iter()
            .map(|sorted| BufReader::with_capacity(BUFFER_BYTES, sorted.file))
            .collect();

        let mut merged = Self {
            files,
            heads: BinaryHeap::new(),
            total,
            consumed: 0,
        };
        for index in 0..merged.files.len() {
            merged.refill(index)?;
        }
        Ok(merged)
    }

    /// Returns the latest entry of the next key, and skips the older ones.
    pub fn take_next(&mut self) -> io::Result<Option<SortEntry>> {
        let Some(latest) = self.pop()? else {
            return Ok(None);
        };

        while self
            .heads
            .peek()
            .is_some_and(|Reverse((next, _))| next.has_same_key(&latest))
        {
            self.pop()?;
        }
        Ok(Some(latest))
    }

    fn pop(&mut self) -> io::Result<Option<SortEntry>> {
        let Some(Reverse((entry, index))) = self.heads.pop() else {
            return Ok(None);
        };
        self.consumed += 1;
        self.refill(index)?;
        Ok(Some(entry))
    }

    fn refill(&mut self, index: usize) -> io::Result<()> {
        if let Some(entry) = SortEntry::read(&mut self.files[index])? {
            self.heads.push(Reverse((entry, index)));
        }
        Ok(())
    }
}
