//! The Raft groups of this node: its replicas, and the operations that their leaders carry out.
//!
//! - All groups: `groups` is the public entry point, `inner` their shared state, `config` their
//!   settings, and `status` their reports.
//! - One replica: `replica` wraps openraft. `partition`, `meta` and `registry_replica` are the
//!   handles for the three kinds of group. `owner_lease` says whether an owner may still act.
//! - Which replicas exist: `bootstrap` forms a cluster, `holding` adds and drops replicas, and
//!   `children` opens those of a split. `changes` moves votes and leadership, and `log_growth`
//!   tells when a replica has nearly caught up.
//! - Messages: `server` handles them, `snapshot_transfer` receives snapshots, and `quiescence`
//!   shares the heartbeats of idle groups.
//! - Proposals: `proposal_queue` hands them to openraft in batches.
//! - The disk: `flusher` makes state durable and purges logs, and `full_disk` refuses data.
//! - Backups: `capture` serves them, and `proposal_gate` pauses writes for a consistent cut.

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
mod proposal_queue;
pub mod quiescence;
pub mod registry_replica;
pub mod replica;
pub mod server;
pub mod snapshot_transfer;
pub mod status;
