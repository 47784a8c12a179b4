//! The Raft group of the service registry: rows in key order that change by transactions.
//!
//! The group does not know what its rows mean. The leader's node reads rows, decides what a request
//! changes, and proposes the result: which rows must still be as it saw them, and which rows it
//! writes. So the log holds results, not requests: a feature needs no command of its own, and all
//! versions apply an entry in the same way.
//!
//! [`apply()`] is the machine. Rules:
//!
//! - A command changes all its rows, or none: each of its [`RowCheck`]s must hold.
//! - A command that is proposed again gets its first response and changes nothing, as long as fewer
//!   than [`MAX_OUTCOMES`](crate::limits::MAX_OUTCOMES) entries were applied since.
//! - The revision of a row is the log index of the entry that wrote it last.
//!
//! This is optimistic concurrency control, with the validation in the log: Kung and Robinson, "On
//! Optimistic Methods for Concurrency Control", 1981.

mod apply;
mod command;
mod memory;

#[cfg(test)]
mod apply_test;

/// The lowest first key byte of a large row. Replicas store large rows; nodes that only keep a copy
/// of the registry do not.
pub const LARGE_ROWS_FIRST_BYTE: u8 = 128;

/// Whether only replicas have the row with this key: see [`LARGE_ROWS_FIRST_BYTE`].
pub fn is_large(key: &[u8]) -> bool {
    key.first()
        .is_some_and(|first| *first >= LARGE_ROWS_FIRST_BYTE)
}

pub use apply::{RegistryRows, apply};
pub use command::{RegistryCommand, RegistryResponse, RowCheck, RowWrite};
pub use memory::MemoryRows;
