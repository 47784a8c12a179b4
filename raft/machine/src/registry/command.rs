//! The command in the registry's log, and the responses to it.

use bytes::Bytes;

/// One transaction on the registry's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryCommand {
    /// A random id. The proposer repeats a command under the same id if it has not got the
    /// response.
    pub id: u128,
    /// The preconditions. All must hold before the first write, or the command changes nothing.
    pub checks: Vec<RowCheck>,
    /// The writes, in the order in which they are applied.
    pub writes: Vec<RowWrite>,
    /// The payload returned with [`RegistryResponse::Done`], even if another node repeats the
    /// command.
    pub response: Bytes,
}

/// A precondition that must hold when the command is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowCheck {
    /// The row was last written by the entry at this log index, or does not exist if `revision` is
    /// `None`.
    Revision {
        /// The whole key of the row.
        key: Bytes,
        /// The revision that the proposer has read.
        revision: Option<u64>,
    },
    /// There is a row, of any revision.
    Present {
        /// The whole key of the row.
        key: Bytes,
    },
    /// No key begins with this prefix.
    NoneBelow {
        /// The key prefix, compared byte by byte.
        prefix: Bytes,
    },
}

/// One change of the rows. The group interprets neither keys nor values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowWrite {
    /// Creates or replaces a row. Its revision becomes the log index of the entry.
    Put {
        /// The key of the row. Its first byte says whether the row is large: see
        /// [`is_large`](super::is_large).
        key: Bytes,
        /// The complete new value.
        value: Bytes,
    },
    /// Deletes a row. A missing row is not an error.
    Delete {
        /// The whole key of the row.
        key: Bytes,
    },
    /// Deletes every row whose key begins with this prefix.
    DeleteBelow {
        /// The key prefix, compared byte by byte.
        prefix: Bytes,
    },
}

/// The response to a proposal after its entry has been applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryResponse {
    /// The command took effect at this log index; a repeated one took effect the first time.
    Done {
        /// The log index, which is the revision of the rows that it wrote.
        revision: u64,
        /// The response stored with the [`RegistryCommand`] that took effect.
        response: Bytes,
    },
    /// A row is not as the command expects. Nothing was written.
    Conflict,
}
