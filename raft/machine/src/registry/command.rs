//! The command in the registry's log, and the responses to it.

use bytes::Bytes;

/// One transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryCommand {
    /// Random. The proposer repeats a command under the same id if it has not got the response.
    pub id: u128,
    /// All must hold before the first write, or the command changes nothing.
    pub checks: Vec<RowCheck>,
    /// In this order.
    pub writes: Vec<RowWrite>,
    /// Returned with [`RegistryResponse::Done`], also if another node repeats the command.
    pub response: Bytes,
}

/// What must be true of the rows when the command is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowCheck {
    /// The row was last written by the entry at this log index; `None`: there is no such row.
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
        /// Compared byte by byte.
        prefix: Bytes,
    },
}

/// One change of the rows. The group interprets neither keys nor values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowWrite {
    /// Creates or replaces a row. Its revision becomes the log index of the entry.
    Put {
        /// The first byte says whether the row is large: see [`is_large`](super::is_large).
        key: Bytes,
        /// Replaces the whole value.
        value: Bytes,
    },
    /// Deleting an absent row is no error.
    Delete {
        /// The whole key of the row.
        key: Bytes,
    },
    /// Deletes every row whose key begins with this prefix.
    DeleteBelow {
        /// Compared byte by byte.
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
        /// The [`RegistryCommand::response`] of the command that took effect.
        response: Bytes,
    },
    /// A row is not as the command expects. Nothing was written.
    Conflict,
}
