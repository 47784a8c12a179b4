//! The tables of a partition as the machine uses them: typed rows behind a trait, which keeps I/O
//! out of this crate.
//!
//! The trait defines the rows and the meaning of a write; the implementation decides how rows are
//! encoded, indexed and stored. Expired values are ordinary rows until the store removes them: they
//! may be overwritten and deleted, and only reads hide them, by [`super::is_visible`].

use std::ops::Range;

use bytes::Bytes;
use callboard_types::{Activation, ActorKey, Epoch, Timestamp, WriteNumber};

use super::command::PartitionResponse;
use super::hold::RestoreHold;
use super::lineage::PartitionLineage;
use super::row::{DroppedFiring, IntentId, PartitionOwnership, StateValue, StoredReminder};

/// The last write of an actor, so that a repeat gets the same response. Its response is always
/// `Done` or `Rejected`.
#[derive(Debug, Clone, PartialEq)]
pub struct LastWrite {
    /// The epoch in which it was written.
    pub epoch: Epoch,
    /// The activation that wrote it, within that epoch.
    pub activation: Activation,
    /// The write number. A repeat has the same one; a lower one of the same activation is refused.
    pub number: WriteNumber,
    /// The response to return for a repeat.
    pub response: PartitionResponse,
}

/// Reads and writes of one partition within one apply batch. Reads see the batch's earlier writes.
///
/// The implementation keeps the due-time index of reminders: it changes with `put_reminder` and
/// `delete_reminder`.
pub trait PartitionRows {
    /// A disk failure. The batch is dropped and the node exits.
    type Error;

    /// Returns the last applied claim, if any.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn ownership(&self) -> Result<Option<PartitionOwnership>, Self::Error>;
    /// Replaces the record of the owner.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn set_ownership(&mut self, ownership: PartitionOwnership) -> Result<(), Self::Error>;

    /// Returns the highest proposer clock seen, which determines expiry. Defaults to the Unix
    /// epoch.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn clock(&self) -> Result<Timestamp, Self::Error>;
    /// Replaces the clock, even with an earlier one.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn set_clock(&mut self, clock: Timestamp) -> Result<(), Self::Error>;

    /// Returns the offset that is added to a log index to get the revision of a value. See
    /// [`crate::revision`].
    fn revision_offset(&self) -> u64;
    /// Replaces the offset of revisions.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn set_revision_offset(&mut self, offset: u64) -> Result<(), Self::Error>;

    /// Returns the hold of the latest restore.
    fn hold(&self) -> &RestoreHold;
    /// Replaces the hold.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn set_hold(&mut self, hold: RestoreHold) -> Result<(), Self::Error>;

    /// Returns the partition's history of splits.
    fn lineage(&self) -> &PartitionLineage;
    /// Replaces the lineage.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn set_lineage(&mut self, lineage: PartitionLineage) -> Result<(), Self::Error>;

    /// Returns the value of a state key, even if it has expired.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn state(&self, actor: &ActorKey, key: &str) -> Result<Option<StateValue>, Self::Error>;
    /// Returns the lowest state key in a range, even if its value has expired.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn first_state_key(
        &self,
        actor: &ActorKey,
        keys: Range<String>,
    ) -> Result<Option<String>, Self::Error>;
    /// Creates or replaces the value of a state key.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn put_state(
        &mut self,
        actor: &ActorKey,
        key: &str,
        value: StateValue,
    ) -> Result<(), Self::Error>;
    /// Deletes a state key, if it exists.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn delete_state(&mut self, actor: &ActorKey, key: &str) -> Result<(), Self::Error>;
    /// Deletes every state key of the actor. The machine does not list them, because there may be
    /// many.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    fn delete_all_state(&mut self, actor: &ActorKey) -> Result<(), Self::Error>;
    /// Deletes the state keys of a range. The ranges of one actor must be equal or not overlap.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    fn delete_state_range(
        &mut self,
        actor: &ActorKey,
        keys: Range<String>,
    ) -> Result<(), Self::Error>;

    /// Returns one reminder, with its data.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn reminder(&self, actor: &ActorKey, name: &str)
    -> Result<Option<StoredReminder>, Self::Error>;
    /// Returns all reminders of the actor, ordered by name. Their data is omitted, because it may
    /// not all fit into memory.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn reminders(&self, actor: &ActorKey) -> Result<Vec<(String, StoredReminder)>, Self::Error>;
    /// Creates or replaces a reminder, and moves its entry in the due-time index.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    fn put_reminder(
        &mut self,
        actor: &ActorKey,
        name: &str,
        reminder: StoredReminder,
    ) -> Result<(), Self::Error>;
    /// Deletes a reminder and its entry in the due-time index, if it exists.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    fn delete_reminder(&mut self, actor: &ActorKey, name: &str) -> Result<(), Self::Error>;

    /// Returns the record of the actor's last write.
    ///
    /// Returns `None` if the actor has made no numbered write, or the store has forgotten it after
    /// many entries.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn last_write(&self, actor: &ActorKey) -> Result<Option<LastWrite>, Self::Error>;
    /// Replaces the record of the actor's last write.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn set_last_write(&mut self, actor: &ActorKey, write: LastWrite) -> Result<(), Self::Error>;
    /// Forgets the actor's last write, because the actor is deleted.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn delete_last_write(&mut self, actor: &ActorKey) -> Result<(), Self::Error>;

    /// Returns the number of stored dropped firings. Only commands that drop a firing call this.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn dropped_len(&self) -> Result<u64, Self::Error>;
    /// Stores a dropped firing. Its key is the log index and the position within the command, so
    /// that the oldest one comes first.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    fn push_dropped(
        &mut self,
        index: u64,
        position: u32,
        firing: DroppedFiring,
    ) -> Result<(), Self::Error>;
    /// Deletes the oldest dropped firing, which has the lowest key.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    fn pop_oldest_dropped(&mut self) -> Result<(), Self::Error>;

    /// Stores the record of an intent. `None` deletes it.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn set_intent(&mut self, id: IntentId, record: Option<Bytes>) -> Result<(), Self::Error>;
}
