//! The state that the parts of one replica share: the prefix of its rows, what has been applied,
//! and how much of that is on disk.
//!
//! Invariants: `durable` never passes `applied`; both only rise, except that an installed snapshot
//! replaces them together. The log is purged up to `durable` at most, so the log still has every
//! entry that the state store may lose in a crash.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use callboard_machine::partition::PartitionLineage;
use callboard_storage::{Error, StateTable, StateView, keyspace};
use callboard_types::{GroupId, HashRange, Timestamp};
use parking_lot::Mutex;

use super::skipped_writes::SkippedWrites;
use crate::convert::{ClockRecord, ReplicaPrefixes, Storable};
use crate::error::StartError;
use crate::type_config::{LogId, StoredMembership};

/// The last entry that a group's state machine has applied, with the metadata as of that entry.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct AppliedState {
    pub last: Option<LogId>,
    pub membership: StoredMembership,
    /// The highest proposer clock seen; the Unix epoch if there was none.
    pub clock: Timestamp,
    /// The history of splits. Always the default, except in a partition of actors.
    pub lineage: Arc<PartitionLineage>,
}

impl AppliedState {
    /// Reads the applied state from the system rows under `row_prefix`.
    pub fn read(view: &(impl StateView + ?Sized), row_prefix: u64) -> Result<Self, Error> {
        let last = view.get(StateTable::System, &keyspace::applied(row_prefix))?;
        let membership = view.get(StateTable::System, &keyspace::membership(row_prefix))?;
        let clock = view.get(StateTable::System, &keyspace::clock(row_prefix))?;
        let lineage = view.get(StateTable::System, &keyspace::lineage(row_prefix))?;

        Ok(Self {
            lineage: Arc::new(
                lineage
                    .map(|row| PartitionLineage::decode(&row))
                    .transpose()?
                    .unwrap_or_default(),
            ),
            last: last.map(|row| LogId::decode(&row)).transpose()?,
            membership: membership
                .map(|row| StoredMembership::decode(&row))
                .transpose()?
                .unwrap_or_default(),
            clock: clock
                .map(|row| ClockRecord::decode(&row))
                .transpose()?
                .map_or(Timestamp::default(), |clock| clock.0),
        })
    }

    pub fn index(&self) -> Option<u64> {
        self.last.map(|last| last.index)
    }

    /// Returns the hash range of `group` in this state, or `None` if all keys under its row prefix
    /// belong to it.
    pub fn range(&self, group: GroupId) -> Option<HashRange> {
        match group {
            GroupId::Meta => None,
            GroupId::Partition(partition) => self.lineage.range(partition),
        }
    }
}

/// The identity, row prefixes and apply progress of one replica.
pub struct GroupState {
    pub group: GroupId,
    pub replica: u64,
    row_prefix: AtomicU64,
    system_prefix: AtomicU64,
    applied: Mutex<AppliedState>,
    durable: Mutex<AppliedState>,
    /// Whether this node still holds the replica, so that its record may be written.
    is_held: Mutex<bool>,
    /// Whether a read has found corrupt data. openraft passes on only the text of an error.
    found_corruption: AtomicBool,
    /// Whether the replica has stopped applying writes. See [`GroupState::become_witness`].
    is_witness: AtomicBool,
    /// The writes that were not applied. Empty unless the replica is a witness.
    pub skipped: Mutex<SkippedWrites>,
}

impl GroupState {
    /// Creates the state of a replica. `applied` must be on disk.
    pub fn new(
        group: GroupId,
        replica: u64,
        prefixes: ReplicaPrefixes,
        applied: AppliedState,
    ) -> Self {
        let durable = Mutex::new(applied.clone());
        let found_corruption = AtomicBool::new(false);
        Self {
            group,
            replica,
            row_prefix: AtomicU64::new(prefixes.data),
            system_prefix: AtomicU64::new(prefixes.system),
            applied: Mutex::new(applied),
            durable,
            is_held: Mutex::new(true),
            found_corruption,
            is_witness: AtomicBool::new(false),
            skipped: Mutex::default(),
        }
    }

    /// Turns the replica into a witness, because corrupt state keeps it from applying an entry.
    ///
    /// Until its next start, the replica votes and keeps the log, but applies and proposes no
    /// writes. `applied` stays, so none of the later entries is purged. It can still own its
    /// partition, and then serves the state keys that no skipped entry changes.
    pub fn become_witness(&self, error: &Error) {
        self.is_witness.store(true, Ordering::Release);
        tracing::error!(
            group = %self.group,
            damage = %error,
            "this copy applies no more writes; it still votes and keeps the log"
        );
    }

    pub fn is_witness(&self) -> bool {
        self.is_witness.load(Ordering::Acquire)
    }

    /// Converts a storage error for openraft, and remembers whether it was corruption.
    pub fn io_error(&self, error: Error) -> io::Error {
        self.found_corruption
            .fetch_or(error.is_corruption(), Ordering::AcqRel);
        io::Error::other(error)
    }

    /// Returns the error for a start that openraft has aborted for this reason.
    pub fn start_error(&self, why: impl Display) -> StartError {
        let group = self.group;
        let why = why.to_string();
        match self.found_corruption.load(Ordering::Acquire) {
            true => StartError::Corrupt { group, why },
            false => StartError::Raft { group, why },
        }
    }

    /// Runs `write`, which stores the node's record of this replica, unless the replica was
    /// dropped.
    pub fn while_held(&self, write: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        let held = self.is_held.lock();
        if *held { write() } else { Err(Error::Stopped) }
    }

    /// Marks the replica as dropped and runs `write`, which stores its last record. `while_held`
    /// cannot overwrite that afterwards.
    pub fn leave(&self, write: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        let mut held = self.is_held.lock();
        *held = false;
        write()
    }

    pub fn prefixes(&self) -> ReplicaPrefixes {
        ReplicaPrefixes {
            data: self.row_prefix(),
            system: self.system_prefix.load(Ordering::Acquire),
        }
    }

    /// The replica's hash range. See [`AppliedState::range`].
    pub fn range(&self) -> Option<HashRange> {
        self.applied.lock().range(self.group)
    }

    /// Prefix of the replica's values and reminders.
    pub fn row_prefix(&self) -> u64 {
        self.row_prefix.load(Ordering::Acquire)
    }

    pub fn applied(&self) -> AppliedState {
        self.applied.lock().clone()
    }

    pub fn last_applied(&self) -> Option<LogId> {
        self.applied.lock().last
    }

    pub fn applied_index(&self) -> Option<u64> {
        self.applied.lock().index()
    }

    /// Sets the applied state. Call this after the rows have been written.
    pub fn set_applied(&self, applied: AppliedState) {
        *self.applied.lock() = applied;
    }

    pub fn durable(&self) -> AppliedState {
        self.durable.lock().clone()
    }

    /// Advances the durable state. Call this after a flush, with what had been applied before it
    /// began.
    pub fn set_durable(&self, applied: AppliedState) {
        let mut durable = self.durable.lock();
        if applied.last >= durable.last {
            *durable = applied;
        }
    }

    /// Switches to the rows of a received snapshot, which must be on disk.
    pub fn switch_to_snapshot(&self, row_prefix: u64, applied: AppliedState) {
        let mut durable = self.durable.lock();
        let mut current = self.applied.lock();
        self.row_prefix.store(row_prefix, Ordering::Release);
        self.system_prefix.store(row_prefix, Ordering::Release);
        *durable = applied.clone();
        *current = applied;
    }
}
