//! Backups: what they hold, their layout in a directory or a bucket, and how they are restored.
//!
//! A backup is a *base*, which is a scan of all rows, and the *changes* since before that scan. It
//! can be restored at each *cut* that has a manifest, and at the moments in between.
//! `deploy/docs/reference/backup-format.md` has the format.
//!
//! ```text
//!   starting   assembles the block when the node starts
//!   continuous_backup  which node runs the driver for `--backup-to`, and how old its backups are
//!   capture    a running cluster as a source
//!   admin      offers that source to `callboard backup`, through the cluster API
//!   source     what a cluster offers: cuts, pages of rows, changes
//!   driver     takes them from a source, and gives them to writers
//!   record     rows and changes; `lines` is their JSON
//!   writer     lines -> objects (`object`, `key`) -> a manifest for each cut (`manifest`, `names`); retention
//!   inventory  checks that the objects of a writer are still there
//!   history    which of two manifests is the later one, without a clock
//!   forwarded  the Components whose data is not in the cluster
//!   store      the directory or bucket (`url`, `transport`)
//!   catalog    decides which manifest restores a moment, and which backups may go
//!   reader     lists backups, follows a chain of manifests, verifies
//!   fold       base and changes -> the rows of one moment (`sort`)
//! ```
//!
//! Only the first three know partitions and nodes.
//!
//! The base is read without a snapshot, as in PostgreSQL: the changes make it consistent. A
//! revision is the log index plus an offset, which each claim of a partition, each restore and each
//! import raises to the clock in microseconds.
//!
//! # Terms
//!
//! - A *cut* is a consistent set of positions in several logs, at which a backup can be restored.
//!
//! # The steps of a backup
//!
//! `callboard backup URL` begins it, or one of the nodes with `--backup-to`:
//!
//! 1. `driver.rs`: makes a cut every two seconds, fetches the changes up to it, and reads the rows
//!    of a base in between.
//! 2. `capture.rs`: the cut: all leaders hold new proposals for a moment, and name their last
//!    applied entry.
//! 3. `raft/src/state/change_ring.rs`: while a backup runs, every replica keeps its latest changes
//!    in memory, so a fail-over loses none.
//! 4. `writer.rs`: writes compressed JSON lines, and last a manifest, which makes that cut
//!    restorable.
//!
//! `callboard restore URL` takes these steps:
//!
//! 1. `fold.rs`: checks all objects, and sorts base and changes into the rows of one moment.
//! 2. `node/interfaces/api/src/http/admin/restore.rs`: opens the one mark in the registry; each
//!    partition then holds what the restore covers.
//! 3. `node/interfaces/commands/src/loader.rs`: sends rows, and reminders last. Imports from Redis,
//!    files and data directories use it too.
//! 4. `node/blocks/actors/server/src/loading.rs`: the owner writes many inactive actors in one
//!    entry; an active one in a turn of its own.
//!
//! # Guarantees
//!
//! - The latest backup is found by history, not by time; one that loses an object is replaced
//!   (`{history,inventory}.rs`).
//! - A corrupt or forged backup gives no row; one without a key has no secrets
//!   (`{manifest,object}.rs`; `capture/records.rs`).
//! - An enrolled gateway may send none of this crate's calls, and gets none
//!   (`{capture,continuous_backup,forwarded}.rs`).

// The future of the backup task nests election, driver, writer and store.
#![recursion_limit = "256"]

pub mod admin;
pub mod capture;
mod catalog;
pub mod continuous_backup;
pub mod driver;
mod error;
mod fold;
mod forwarded;
#[doc(hidden)]
pub mod fuzzing;
mod history;
mod inventory;
mod key;
mod lines;
mod manifest;
mod names;
mod object;
pub mod problems;
mod reader;
mod record;
mod sort;
pub mod source;
mod starting;
mod store;
mod times;
mod transport;
mod url;
mod writer;

pub use catalog::{BackupChoice, ClusterChoice};
pub use error::Error;
pub use fold::FoldedRows;
pub use key::{BackupKey, KEY_VARIABLE};
pub use manifest::{BackupOrigin, BackupSummary};
pub use names::{BackupId, InvalidBackupId};
pub use reader::{ListedBackup, RestorePoint, VerifyReport};
pub use record::{BackupRecord, CommandChanges, RecordChange, RecordName};
pub use starting::{NodeBackup, StartingBackup};
pub use store::BackupStore;
pub use times::{rfc3339_micros, time_text};
pub use url::BackupUrl;
pub use writer::{BackupCut, BackupWriter};

/// What a backup without a key leaves out, in words for the user.
pub const SECRETS: &str = "the accounts of the registry, OAuth tokens, and the products, \
                           developers, apps, maps and caches of the ingress";
