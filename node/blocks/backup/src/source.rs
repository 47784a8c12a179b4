//! What the driver of a backup needs of a cluster: cuts, rows and changes.
//!
//! A source keeps nothing for its caller, so each call can be repeated, and several drivers can use
//! one cluster. A **log** is one Raft group. Only the source knows what its number means.

use std::collections::BTreeMap;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::record::{BackupRecord, CommandChanges};

/// A cluster that serves while it is read.
#[async_trait]
pub trait BackupSource: Send + Sync {
    /// Finds a consistent cut. It covers all that earlier pages of [`scan`](Self::scan) have shown.
    /// For a while, the cluster then keeps the changes that follow it; each cut renews that time.
    ///
    /// # Errors
    ///
    /// `Unavailable`: a log has no leader, or the cut is void.
    async fn cut(&self) -> Result<ClusterCut, SourceError>;

    /// Reads about 1 MiB of the committed rows of a log.
    ///
    /// # Errors
    ///
    /// `Unavailable`: no replica can answer at this moment. `ChangesLost`: the cluster has another
    /// history.
    async fn scan(&self, request: &BaseScan) -> Result<BasePage, SourceError>;

    /// Reads about 1 MiB of the changes of a log, in whole commands.
    ///
    /// # Errors
    ///
    /// `Unavailable`: no replica can answer at this moment. `ChangesLost`: no replica has these
    /// changes.
    async fn changes(&self, request: &ChangeRange) -> Result<ChangePage, SourceError>;
}

/// One index for each log. If one write was acknowledged before another was sent, a cut with the
/// second has the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterCut {
    /// The id of the cluster.
    pub cluster: String,
    /// Its name.
    pub cluster_name: String,
    /// The id, `-`, and the recovery generation. Indexes of two histories cannot be compared.
    pub history: String,
    /// The cut has every write that was acknowledged before this time, in microseconds since 1970.
    pub at_micros: i64,
    /// By log: the index of its last entry in the cut.
    pub ends: BTreeMap<u32, u64>,
    /// By each log that a split has made: its entries begin after this index. The earlier ones are
    /// in a log with a lower number.
    pub forks: BTreeMap<u32, u64>,
    /// The most partitions that the cluster can reach. The shards of outboxes and actors depend on
    /// it.
    pub max_partitions: u32,
    /// The highest revision or epoch that the source knows, or 0.
    pub highest: u64,
}

/// Asks for a page of rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BaseScan {
    /// As in the cut with which the base has begun.
    pub history: String,
    /// A key of [`ClusterCut::ends`].
    pub log: u32,
    /// The rows must show all entries up to this index.
    pub not_before: u64,
    /// [`BasePage::next`] of the last page. `None`: the first page.
    pub cursor: Option<String>,
    /// Whether rows with secrets are wanted.
    pub has_secrets: bool,
}

/// Rows of one log.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BasePage {
    /// May be empty although more pages follow.
    pub records: Vec<BackupRecord>,
    /// Where the next page begins, at any replica. `None`: this is the last page.
    pub next: Option<String>,
}

/// Asks for the changes of the entries `after + 1 ..= until` of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangeRange {
    /// As in the cut that has given `after`.
    pub history: String,
    /// A key of [`ClusterCut::ends`].
    pub log: u32,
    /// The index of the last entry that the caller has.
    pub after: u64,
    /// The end of the log in a cut.
    pub until: u64,
    /// Whether rows with secrets are wanted.
    pub has_secrets: bool,
}

/// The first changes of a [`ChangeRange`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangePage {
    /// In the order of the log. An entry that has changed no row is left out.
    pub commands: Vec<CommandChanges>,
    /// The index of the last entry that the page covers: above `after`, and at most `until`.
    pub reached: u64,
}

/// Why a source has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SourceError {
    /// The same request may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The backup cannot go on. A new one can begin.
    #[error("the cluster does not have the changes since the last cut any more")]
    ChangesLost,
    /// An operator must do something first.
    #[error("{0}")]
    Refused(String),
}
