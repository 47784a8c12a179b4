//! Conversion between the types of the program and the records that it stores.
//!
//! A record is a `callboard_proto::disk` message after the version byte of the storage codec.
//! Messages between nodes are built in the same way from `callboard_proto::raft`. Decoding is
//! strict: a message without a field that it needs is [`Error::Corrupt`]; no default takes its
//! place. Encoding cannot fail.
//!
//! `log` converts Raft's own records. `command`, `topic` and `row` convert a partition's commands
//! and rows, `meta` and `registry` those of the other two groups. `peer` has the Raft messages
//! between nodes, and `follow` the updates for nodes without a meta replica.
//!
//! Golden tests hold the bytes of every record.

use bytes::Bytes;
use callboard_proto::{disk, raft};
use callboard_storage::Error;
use callboard_storage::codec::{self, NoPrevious, VersionedRecord};
use prost::Message;

pub mod command;
pub mod follow;
pub mod log;
pub mod meta;
pub mod peer;
pub mod registry;
pub mod row;
mod topic;

#[cfg(test)]
pub mod golden_test;
#[cfg(test)]
pub mod wire_test;

/// A stored message. Only this type knows that it is protobuf.
struct RecordBody<M>(M);

/// Implements `Stored` for protobuf messages. The text names the record in errors.
macro_rules! records {
    ($module:ident { $($message:ident: $name:literal,)* }) => {$(
        impl VersionedRecord for RecordBody<$module::$message> {
            const NAME: &'static str = $name;
            const VERSION: u8 = 1;
            type Previous = NoPrevious;

            fn encode(&self, out: &mut Vec<u8>) {
                out.reserve(self.0.encoded_len());
                self.0.encode(out).expect("a vector has room");
            }

            fn decode(body: &[u8]) -> Result<Self, Error> {
                $module::$message::decode(body)
                    .map(RecordBody)
                    .map_err(|error| corrupt($name, error))
            }

            fn migrate(previous: NoPrevious) -> Self {
                match previous {}
            }
        }

        impl Stored for $module::$message {
            const NAME: &'static str = $name;

            fn into_record(self) -> Bytes {
                codec::encode(&RecordBody(self))
            }

            fn from_record(record: &[u8]) -> Result<Self, Error> {
                codec::decode::<RecordBody<Self>>(record).map(|body| body.0)
            }
        }
    )*};
}

/// A message that is stored as a record of its own.
pub trait Stored: Sized {
    const NAME: &'static str;
    fn into_record(self) -> Bytes;
    fn from_record(record: &[u8]) -> Result<Self, Error>;
}

records! { disk {
    LogEntry: "log entry",
    LogId: "log id",
    Vote: "vote",
    StoredMembership: "membership",
    Replica: "replica",
    ActorCommand: "actor command",
    Reminder: "reminder",
    DroppedFiring: "dropped firing",
    Ownership: "ownership",
    Clock: "clock",
    RestoreHold: "hold of a restore",
    Lineage: "lineage",
    DroppedCount: "dropped count",
    LastWrite: "last write",
    ClusterRow: "cluster row",
    NodeRow: "node row",
    PartitionRow: "partition row",
    TypeRow: "type row",
    MetaGroupRow: "meta group row",
    KeysRow: "keys row",
    ProtocolRow: "protocol row",
    EnrolmentTokenRow: "enrolment token row",
    RevokedRow: "revoked row",
    MetaCopy: "meta copy",
    MetaCommand: "meta command",
    SnapshotChunk: "snapshot chunk",
}}

records! { raft {
    Message: "raft message",
    Answer: "raft answer",
    Acknowledged: "answer to heartbeats",
    MetaUpdate: "meta update",
    MetaAnswer: "meta answer",
    RegistryUpdate: "registry update",
}}

/// A type of the program that is stored as a record.
pub trait Storable: Sized {
    /// Encodes `self` as the version byte, followed by the protobuf message.
    fn encode(&self) -> Bytes;
    /// Decodes a record written by [`Storable::encode`]. No input makes it panic.
    ///
    /// # Errors
    ///
    /// [`Error::Newer`]: the version is unknown. [`Error::Corrupt`]: the bytes are not the message,
    /// or a field is missing or out of range.
    fn decode(record: &[u8]) -> Result<Self, Error>;
}

/// Implements [`Storable`] for a type through the message that it is converted to and from.
macro_rules! stores {
    ($($ours:ty => $message:ident,)*) => {$(
        impl crate::convert::Storable for $ours {
            fn encode(&self) -> bytes::Bytes {
                use crate::convert::{Stored, ToDisk};
                let message: callboard_proto::disk::$message = self.to_disk();
                message.into_record()
            }

            fn decode(record: &[u8]) -> Result<Self, callboard_storage::Error> {
                use crate::convert::{FromDisk, Stored};
                let message = callboard_proto::disk::$message::from_record(record)?;
                Self::from_disk(message).map_err(|reason| {
                    crate::convert::corrupt(callboard_proto::disk::$message::NAME, reason)
                })
            }
        }
    )*};
}
use stores;

/// Why a decoded message is not valid.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{what} is {value}")]
    OutOfRange { what: &'static str, value: i64 },
    #[error("{0}")]
    Inconsistent(String),
}

/// Converts a value to its protobuf message. `From` cannot be used, because the types on both sides
/// belong to other crates.
pub trait ToDisk<M> {
    fn to_disk(&self) -> M;
}

/// Validates a protobuf message and converts it to a value.
pub trait FromDisk<M>: Sized {
    fn from_disk(message: M) -> Result<Self, Invalid>;
}

/// Provides [`FromDisk`] as a method on the message.
pub trait ReadAs: Sized {
    fn read<T: FromDisk<Self>>(self) -> Result<T, Invalid> {
        T::from_disk(self)
    }
}

impl<M: Message> ReadAs for M {}

/// Returns a required field, or an error if the message does not have it.
pub fn required<T>(name: &'static str, field: Option<T>) -> Result<T, Invalid> {
    field.ok_or(Invalid::Missing(name))
}

/// Returns the error for a record of kind `what` that cannot be decoded.
pub fn corrupt(what: &'static str, why: impl std::fmt::Display) -> Error {
    Error::Corrupt {
        what,
        why: why.to_string(),
    }
}

pub use meta::{
    decode_row as decode_meta_row, encode_key as encode_meta_key, encode_row as encode_meta_row,
};
pub use row::{
    ClockRecord, CopyRecord, DroppedCount, ReplicaPrefixes, ReplicaRecord, SnapshotChunk,
};
