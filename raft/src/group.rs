//! The Raft groups of this node: its replicas, and the operations that their leaders carry out.

pub mod bootstrap;
pub mod capture;
pub mod changes;
mod children;
pub mod config;
pub mod flusher;
pub mod full_disk;
pub mod groups;
pub mod holding;
pub mod inner;
pub mod log_growth;
pub mod meta;
pub mod owner_lease;
pub mod partition;
pub mod proposal_gate;
pub mod quiescence;
pub mod registry_replica;
pub mod replica;
pub mod server;
pub mod snapshot_transfer;
pub mod status;
