//! The state machine of a partition: actor state, reminders, events and ownership, in one log.
//!
//! [`apply()`] is the machine. [`PartitionRows`] is what it reads and writes, [`PartitionCommand`]
//! its input, [`ApplyOutcome`] its output. All state is in the tables: a replica with the same rows
//! gives the same responses.
//!
//! - `command`, `row` and `table` define the input, the rows and the access to them. `memory` keeps
//!   rows in memory, for tests.
//! - `check` enforces size limits before a command is proposed.
//! - `apply` checks epochs and repeats. `draft`, `key_draft` and `topic_draft` stage the changes to
//!   actors, idempotency keys and topics, so that a command is all or nothing.
//! - `idempotency` and `topic` have the rows and operations of the latter two.
//! - `hold` keeps clients away from data that is being restored, and `lineage` records splits.

mod apply;
mod check;
mod command;
mod draft;
mod hold;
pub mod idempotency;
mod key_draft;
mod lineage;
mod memory;
mod row;
mod table;
pub mod topic;
mod topic_draft;

#[cfg(test)]
mod apply_test;
#[cfg(test)]
mod batch_test;
#[cfg(test)]
mod idempotency_test;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod reminder_test;
#[cfg(test)]
mod samples;

pub use apply::apply;
pub use check::{check, check_actor, check_op, check_ops};
pub use command::{
    ActorCommand, ActorOp, ApplyOutcome, BatchCommand, ClaimCommand, CommandRejection,
    PartitionCommand, PartitionEffect, PartitionResponse,
};
pub use hold::{HoldScope, RestoreHold};
pub use lineage::{PartitionLineage, SplitCommand};
pub use memory::MemoryTables;
pub use row::{
    DroppedFiring, IntentId, PartitionOwnership, ReminderSpec, StateValue, StoredReminder,
    is_visible,
};
pub use table::{LastWrite, PartitionRows};
