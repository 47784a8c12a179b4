//! The rows of a backup, and their changes. They are logical: they name no partition and no key of
//! RocksDB.
//!
//! A new kind of row needs a variant in [`BackupRecord`] and in [`RecordName`], its line in
//! `lines.rs`, and its place in the order of `fold.rs`. A reader refuses a kind that it does not
//! know.

use std::ops::Range;

use bytes::Bytes;
use callboard_machine::partition::{StateValue, StoredReminder};
use callboard_types::{ActorKey, Timestamp};
use serde::{Deserialize, Serialize};

/// One row of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupRecord {
    /// The app that has registered an actor type first. Listings show its id as the prefix of that
    /// type's state keys.
    ActorType {
        /// The namespace of the app.
        namespace: String,
        /// The name of the type.
        actor_type: String,
        /// The id of the app.
        app: String,
    },
    /// A row of the registry group: services, kie, accounts, proxies.
    Registry {
        /// The whole key.
        key: Bytes,
        /// The whole value.
        value: Bytes,
        /// The log index of its last change.
        revision: u64,
    },
    /// A value of an actor or of a bucket of general state, or a row of a topic.
    State {
        /// The actor, or the key of the bucket.
        actor: ActorKey,
        /// The key within the actor or bucket.
        key: String,
        /// The value, its expiry and its ETag.
        value: StateValue,
    },
    /// A reminder or a job.
    Reminder {
        /// The actor of the reminder.
        actor: ActorKey,
        /// The name within the actor.
        name: String,
        /// The request and its next occurrence.
        reminder: StoredReminder,
    },
}

/// Names one row. The fields are those of the same variant of [`BackupRecord`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordName {
    /// The row of an actor type.
    ActorType {
        /// The namespace of the app.
        namespace: String,
        /// The name of the type.
        actor_type: String,
    },
    /// A row of the registry group.
    Registry {
        /// The whole key.
        key: Bytes,
    },
    /// One value.
    State {
        /// The actor, or the key of the bucket.
        actor: ActorKey,
        /// The key within the actor or bucket.
        key: String,
    },
    /// One reminder or job.
    Reminder {
        /// The actor of the reminder.
        actor: ActorKey,
        /// The name within the actor.
        name: String,
    },
}

/// One change of the rows. Its result does not depend on what was there before, so it may be
/// applied to a row that already has it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "most changes are rows")]
pub enum RecordChange {
    /// Creates or replaces a row.
    Put(BackupRecord),
    /// Deletes a row, if it exists.
    Delete(RecordName),
    /// Deletes all values of an actor or bucket. Each deleted reminder has a change of its own.
    DeleteAllState(ActorKey),
    /// Deletes the values with these keys. This happens when old events of a topic's shard are
    /// trimmed.
    DeleteStateRange(ActorKey, Range<String>),
    /// Deletes all rows of the registry group whose keys begin with these bytes.
    DeleteRegistryBelow(Bytes),
}

/// The changes of one command of a log. A restore applies all of them or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandChanges {
    /// A number that identifies the log within the cluster. Commands of one log keep their
    /// order.
    pub log: u32,
    /// The clock of the log when the command was applied.
    #[serde(with = "crate::times")]
    pub clock: Timestamp,
    /// The changes, in the order in which they were applied.
    pub changes: Vec<RecordChange>,
}

impl BackupRecord {
    /// The name of this row.
    pub fn name(&self) -> RecordName {
        match self {
            Self::ActorType {
                namespace,
                actor_type,
                ..
            } => RecordName::ActorType {
                namespace: namespace.clone(),
                actor_type: actor_type.clone(),
            },
            Self::Registry { key, .. } => RecordName::Registry { key: key.clone() },
            Self::State { actor, key, .. } => RecordName::State {
                actor: actor.clone(),
                key: key.clone(),
            },
            Self::Reminder { actor, name, .. } => RecordName::Reminder {
                actor: actor.clone(),
                name: name.clone(),
            },
        }
    }
}
