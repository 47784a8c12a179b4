//! One row of the registry in memory.
//!
//! A node may have hundreds of thousands of rows. So key, value and revision share one allocation,
//! and a tree holds only the pointer to it.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;

const REVISION_BYTES: usize = size_of::<u64>();
const LENGTH_BYTES: usize = size_of::<u32>();

/// A row in one allocation, laid out as key length, key, value and revision.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredRow(Box<[u8]>);

impl StoredRow {
    /// Creates a row from copies of `key` and `value`. `revision` is the log index of the entry
    /// that wrote the row.
    pub fn new(key: &[u8], revision: u64, value: &[u8]) -> Self {
        let length = u32::try_from(key.len())
            .expect("a key is part of a message, which has less than 4 GiB");
        Self(
            [&length.to_le_bytes(), key, value, &revision.to_le_bytes()]
                .concat()
                .into(),
        )
    }

    /// The key, whose first byte is the number of the table.
    pub fn key(&self) -> &[u8] {
        &self.0[LENGTH_BYTES..self.key_end()]
    }

    /// The value, as JSON.
    pub fn value(&self) -> &[u8] {
        &self.0[self.key_end()..self.0.len() - REVISION_BYTES]
    }

    /// The log index of the entry that wrote the row.
    pub fn revision(&self) -> u64 {
        u64::from_le_bytes(*self.0.last_chunk().expect("a row ends with its revision"))
    }

    /// The combined size of the key and the value, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.0.len() - LENGTH_BYTES - REVISION_BYTES
    }

    fn key_end(&self) -> usize {
        LENGTH_BYTES
            + u32::from_le_bytes(*self.0.first_chunk().expect("a row begins with a length"))
                as usize
    }
}

impl fmt::Debug for StoredRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} = {} (revision {})",
            self.key().escape_ascii(),
            self.value().escape_ascii(),
            self.revision()
        )
    }
}

/// A row as a member of a set. Only its key is compared.
#[derive(Debug, Clone)]
pub(super) struct RowByKey(pub StoredRow);

impl Borrow<[u8]> for RowByKey {
    fn borrow(&self) -> &[u8] {
        self.0.key()
    }
}

impl Ord for RowByKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key().cmp(other.0.key())
    }
}

impl PartialOrd for RowByKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RowByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl Eq for RowByKey {}
