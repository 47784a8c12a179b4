//! Private decoders for the fuzz tests (`tests/fuzz/bodies/raft.rs`). No other code may use them
//! from here.

pub use crate::convert::peer::{ReplicaResponse, decode_message};
pub use crate::convert::{
    ClockRecord, CopyRecord, DroppedCount, ReplicaPrefixes, ReplicaRecord, SnapshotChunk,
    decode_meta_row, encode_meta_row,
};
pub use crate::state::snapshot::{SnapshotChunks, export, receive};
pub use crate::state::state_machine::{
    LiveHeader, MetaMachine, PartitionMachine, RegistryMachine, StateMachine,
};
pub use crate::state::write_batch::WriteBatch;
pub use crate::type_config::{EntryPayload, LogId, LogProposal, RaftEntry, StoredMembership, Vote};
