//! Backups: what they hold, how they lie in a folder or a bucket, and how they become rows again.
//!
//! A backup is a *base*, which is a scan of all rows, and the *changes* since before that scan. It can be restored at
//! each *cut* that has a manifest, and at the moments in between. `deploy/docs/backup-format.md` has the format.
//!
//! ```text
//!   continuous_backup  which node runs the driver for `--backup-to`, and how old its backups are
//!   capture    a running cluster as a source
//!   source     what a cluster offers: cuts, pages of rows, changes
//!   driver     takes them from a source, and gives them to writers
//!   record     rows and changes; `lines` is their JSON
//!   writer     lines -> objects (`object`, `key`) -> a manifest for each cut (`manifest`, `names`); retention
//!   inventory  checks that the objects of a writer are still there
//!   history    which of two manifests is the later one, without a clock
//!   store      the folder or bucket (`url`, `transport`)
//!   catalog    decides which manifest restores a moment, and which backups may go
//!   reader     lists backups, follows a chain of manifests, verifies
//!   fold       base and changes -> the rows of one moment (`sort`)
//! ```
//!
//! Only the first two know partitions and nodes.
//!
//! The base is read without a snapshot, as in PostgreSQL: the changes make it consistent. A revision is the log index
//! plus an offset, which each claim, restore and import raises to the clock in microseconds.

pub mod capture;
mod catalog;
pub mod continuous_backup;
pub mod driver;
mod error;
mod fold;
#[doc(hidden)]
pub mod fuzzing;
mod history;
mod inventory;
mod key;
mod lines;
mod manifest;
mod names;
mod object;
mod reader;
mod record;
mod sort;
pub mod source;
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
pub use names::BackupId;
pub use reader::{ListedBackup, RestorePoint, VerifyReport};
pub use record::{BackupRecord, CommandChanges, RecordChange, RecordName};
pub use store::BackupStore;
pub use times::{rfc3339_micros, time_text};
pub use url::BackupUrl;
pub use writer::{BackupCut, BackupWriter};
