//! The Raft groups of a node, over openraft.
//!
//! No crate but this one names an openraft type, and Raft terms never leave it: a partition's owner knows only its
//! [`OwnerLease`], which says whether the epoch that it claimed is still valid.
//!
//! A proposal goes this way: [`PartitionReplica::propose`] → `group/replica` (limits, errors) → openraft →
//! `log/log_store` (tail and group commit) → openraft → `state/state_store` (one batch of rows) → `state/state_machine`
//! (the pure machine, effects) → the caller. The `group/flusher` makes the rows of all groups durable at once, and only
//! then purges their logs.
//!
//! In a larger cluster, `network` sends a group's messages over the node's [`RaftTransport`], `group/holding` says
//! which replicas are here, `group/changes` carries out what a group's leader has to do, and `state/meta_publisher`
//! brings the meta log to nodes that have no replica of it. The callers of this crate decide which replicas and leaders
//! there should be. `group/capture` gives a backup its cuts, rows and changes. When a partition splits, `state/fork` writes
//! the replica of its child, and `group/children` opens it.
//!
//! The algorithm is that of Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014. Modules
//! cite sections of Ongaro's thesis, "Consensus: Bridging Theory and Practice", 2014.
//!
//! Heartbeats and the pings of hosts leave every 200 ms, at the same moment on all nodes. An idle node then wakes
//! seldom. Groups without writes are **quiescent**: one heartbeat for each pair of nodes renews all their leases, and
//! no Raft core wakes (`group/quiescence.rs`). That needs the answer of every member. While one is down or slow, the
//! group has its own heartbeats, too.

mod convert;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod log;
mod network;
mod recovery;
mod state;
mod type_config;
mod vote_promise;

#[cfg(test)]
mod testing;

#[cfg(test)]
mod tests;

pub use convert::Storable;
pub use convert::follow::{MetaAt, MetaUpdate};
pub use convert::registry::{RegistryRow, RegistryUpdate};
pub use error::{ChangeError, FeedError, HoldError, NotOwner, ProposeError, StartError};
pub use group::config::GroupsConfig;
pub use group::full_disk::RefusedData;
pub use group::groups::Groups;
pub use group::holding::held_groups;
pub use group::inner::HeldPartitions;
pub use group::meta::MetaHandle;
pub use group::owner_lease::OwnerLease;
pub use group::partition::PartitionReplica;
pub use group::registry_replica::RegistryReplica;
pub use group::status::{DataAlarms, GroupStatus, ReplicaRole};
pub use network::transfers::{RestartCause, TransferProgress, TransferStage};
pub use network::{MessageTarget, NoPeers, RaftLane, RaftTransport, ReceiveError, TransportError};
pub use state::captured_rows::CapturedRow;
pub use state::reader::{ActorQuery, ActorRow, DueCursor, DueReminder, MAX_SCAN, PartitionReader, RowLimit, StateRow};
pub use state::registry_copy::{CopiedChange, RegistryCopy};
pub use state::state_machine::ApplyObserver;

#[cfg(test)]
extern crate self as callboard_raft;
#[cfg(test)]
#[path = "../../tests/fuzz/bodies/raft.rs"]
pub mod fuzz_bodies;
