//! The Raft groups of a node, over openraft.
//!
//! No crate but this one names an openraft type, and Raft terms never leave it: a partition's owner
//! knows only its [`OwnerLease`], which says whether the epoch that it claimed is still valid.
//!
//! A proposal takes this path: [`PartitionReplica::propose`] → `group/replica` (limits, errors) →
//! openraft → `log/log_store` (tail and group commit) → openraft → `state/state_store` (one batch
//! of rows) → `state/state_machine` (the pure machine, effects) → the caller. The `group/flusher`
//! makes the rows of all groups durable at once, and only then purges their logs.
//!
//! In a larger cluster, `network` sends a group's messages over the node's [`RaftTransport`],
//! `group/holding` says which replicas are here, `group/changes` carries out what a group's leader
//! has to do, and `state/meta_publisher` brings the meta log to nodes that have no replica of it.
//! The callers of this crate decide which replicas and leaders there should be. `group/capture`
//! gives a backup its cuts, rows and changes. When a partition splits, `state/fork` writes the
//! replica of its child, and `group/children` opens it.
//!
//! The algorithm is that of Ongaro and Ousterhout, "In Search of an Understandable Consensus
//! Algorithm", 2014. Modules cite sections of Ongaro's thesis, "Consensus: Bridging Theory and
//! Practice", 2014.
//!
//! Heartbeats and the pings of hosts leave every 200 ms, at the same moment on all nodes. An idle
//! node therefore rarely wakes. Groups without writes are **quiescent**: one heartbeat for each
//! pair of nodes renews all their leases, and no Raft core wakes (`group/quiescence.rs`). That
//! needs the response of every member. While one is down or slow, the group has its own heartbeats,
//! too.
//!
//! # Terms
//!
//! - A *cut* is a consistent set of positions in several logs, at which a backup can be restored.
//! - The proposal *gate* delays, or *holds*, proposals while a cut is taken.
//! - A restore's *hold* gives it exclusive use of the data that it covers in a partition.
//! - An *intent* records a reminder change that a running turn has not committed yet, so that its
//!   loss can be reported.
//! - A *step* is one bounded part of a scan, a sweep or a transfer.
//!
//! # A replica that is behind
//!
//! If a replica lacks entries that the leader has purged, it gets a snapshot:
//!
//! 1. `state/snapshot.rs`: reads the rows of one moment, in chunks of 128 KiB.
//! 2. `network/snapshot_sender.rs`: sends as many chunks at a time as the link carries
//!    (`network/window.rs`), within the node's rate (`network/rate_limit.rs`).
//! 3. `group/snapshot_transfer.rs`: on the other node, puts the chunks in order, and stages the
//!    rows. Raft gets them when they are complete.
//! 4. `network/pipeline.rs`: sends the entries after the snapshot, with the same window and rate.
//! 5. `network/transfers.rs`: meanwhile keeps the log, counts restarts, and gives the status its
//!    progress.
//!
//! # Pipelining
//!
//! Several appends are in flight to each follower, so a commit takes one round trip. Followers
//! learn up to 50 ms later what is committed, and apply it in batches (`network/pipeline.rs`).
//!
//! # Guarantees
//!
//! - A replica that has stored a split makes the child, and no empty replica takes its place
//!   (`group/holding.rs`, `comes_by_split`; `group/snapshot_transfer.rs`, `apply_split_first`).
//! - The last writes of actors are known for a million log entries, and then forgotten
//!   (`state/partition_tables.rs`, `forget_old_writes`).
//! - A replica that has acknowledged a coalesced heartbeat helps no candidate during the lease
//!   (`vote_promise.rs`, checked in `group/server.rs` and `network/client.rs`).
//! - A leadership transfer overrides the lease only of the leader that has asked for it
//!   (`group/server.rs`, `handle_vote`).
//! - A leader gives up nothing before its successor has stored the log (`group/changes.rs`,
//!   `wait_for_catch_up`). A former leader that has just restarted does not campaign against that
//!   successor (`group/replica.rs`, `campaign_early`).
//! - A replica whose log has less than its mark (the log's end, recorded in a separate file) votes
//!   only for nodes that have those entries; an only voter does not start (`log/marked_log.rs`,
//!   `check_end` in `group/replica.rs`).
//! - A replica accepts nothing from a leader that lacks committed entries (`group/replica.rs`,
//!   `may_follow`).
//! - Committed entries that wait to be applied hold no command in memory
//!   (`state/command_loader.rs`).
//! - A log is purged only up to what the state has on disk (`group/flusher.rs`).
//! - A log is kept while a transfer that needs it makes progress, but within its share of the disk
//!   (`network/transfers.rs`, `limit_purge`).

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
pub use convert::follow::{MetaLogPosition, MetaUpdate};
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
pub use state::reader::{
    ActorQuery, ActorRow, DueCursor, DueReminder, MAX_SCAN, PartitionReader, RowLimit, StateRow,
};
pub use state::registry_copy::{CopiedChange, RegistryCopy};
pub use state::state_machine::ApplyObserver;

#[cfg(test)]
extern crate self as callboard_raft;
#[cfg(test)]
#[path = "../../tests/fuzz/bodies/raft.rs"]
pub mod fuzz_bodies;
