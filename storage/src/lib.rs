//! The storage of a node: two RocksDB stores, and the thread that commits to the log. Only this
//! crate uses RocksDB.
//!
//! The **log** store is synced. Votes, entries and truncations of all groups are written in order,
//! with one sync per batch ([`LogWriter`]). The **state** store has no write-ahead log of its own:
//! after a crash, writes that were not flushed are replayed from the log. They are two RocksDB
//! instances, because in a single instance state writes would wait behind synced log writes in
//! RocksDB's write queue. We measured that this is 2 to 8 times slower.
//!
//! A node calls [`open`] and gets a [`StorePair`]: a [`LogDb`] and a [`StateDb`]. Tests get the
//! same pair from a [`MemoryDisk`], which can simulate crashes; one suite checks that both have the
//! same guarantees. [`keyspace`] builds all keys, and [`codec`] adds a version byte to all values.
//! [`DiskPlan`] says how much of a disk the stores need.
//!
//! `engine` has the traits, which `rocks` and `memory` implement. `expiry` decides which expired
//! rows a compaction drops.
//!
//! Under load the log writer waits for a few times the duration of a sync, to gather writes of
//! several groups (`writer/gather.rs`). A single writer never waits. The write-ahead log has zeros
//! after its end, so that a sync need not store a new length of the file
//! (`rocks/preallocation.rs`).
//!
//! # Terms
//!
//! - An *intent* records a reminder change that a running turn has not committed yet, so that its
//!   loss can be reported.
//!
//! # On disk
//!
//! `<data dir>/store/{log,state}` are two RocksDB instances. A common *pairing id* shows that they
//! belong together. `store/FORMAT` is their version, and `store/MARKS` says how far each log has
//! come. `node/platform/os/src/data_dir.rs` lists the other files. Keys are built in `keyspace.rs`
//! alone; records have a version byte, and golden tests hold their bytes.
//!
//! # Guarantees
//!
//! - RocksDB never treats corruption in a write-ahead log or a manifest as its end
//!   (`rocks/wal.rs`).
//! - Topics leave space for state; writes leave space for a compaction; a node on a full disk
//!   starts, deletes, and gets its space back (`disk_plan.rs`,
//!   `node/platform/os/src/{disk_space,ballast}.rs`, `node/cluster/server/src/disk_upkeep.rs`).
//! - A write stall of the state store holds up no heartbeat (`rocks/state.rs`, `write`;
//!   `raft/src/type_config.rs`, `STATE_MACHINE_CHANNEL_SIZE`).

pub mod codec;
#[cfg(test)]
mod conformance;
mod disk_plan;
mod engine;
mod error;
mod expiry;
pub mod keyspace;
mod memory;
mod rocks;
pub mod simulated;
mod sync_times;
mod writer;

pub use codec::{NoPrevious, VersionedRecord};
pub use disk_plan::{CompactionSpace, DiskPlan};
pub use engine::{
    CacheLookup, KeyValue, LogDb, LogEntry, LogSlot, LogWrite, MarkDb, MarkWords, ReplicaClock,
    ScanReach, StateBatch, StateDb, StateTable, StateView, StorePair, block_in_place,
};
pub use error::{Error, clear_corruptions, corruption_count};
pub use memory::{CommitFault, DiskFault, FaultPlan, LogCheckpoint, MemoryDisk, StoreChances};
pub use rocks::{MARK_FILE, OpenOptions, clear, is_initialized, is_outdated, open};
pub use sync_times::SyncTimes;
pub use writer::{
    CommitBatch, CommitCallback, LogCommitter, LogWriter, OnFatal, WriterConfig, WriterStats,
};

#[cfg(test)]
extern crate self as callboard_storage;
#[cfg(test)]
#[path = "../../tests/fuzz/bodies/storage.rs"]
pub mod fuzz_bodies;
