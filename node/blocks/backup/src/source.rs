//! The interface through which the backup driver reads a cluster: cuts, rows and changes.
//!
//! A source keeps nothing for its caller, so each call can be repeated, and several drivers can use
//! one cluster. A **log** is one Raft group. Only the source knows what its number means.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::record::{BackupRecord, CommandChanges};

/// A cluster that can be read for a backup while it serves requests.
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
    /// `Unavailable`: no replica can respond at this moment. `ChangesLost`: the cluster has a
    /// different history.
    async fn scan(&self, request: &BaseScan) -> Result<BasePage, SourceError>;

    /// Reads about 1 MiB of the changes of a log, in whole commands.
    ///
    /// # Errors
    ///
    /// `Unavailable`: no replica can respond at this moment. `ChangesLost`: no replica has these
    /// changes.
    async fn changes(&self, request: &ChangeRange) -> Result<ChangePage, SourceError>;
}

/// A consistent point across all logs, with one index for each. If one write was acknowledged
/// before another was sent, a cut with the second has the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterCut {
    /// The id of the cluster.
    pub cluster: String,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The id, `-`, and the recovery generation. Indexes of two histories cannot be compared.
    pub history: String,
    /// The time before which every acknowledged write is in the cut, in microseconds since 1970.
    pub at_micros: i64,
    /// The index of each log's last entry in the cut.
    pub ends: BTreeMap<u32, u64>,
    /// The index after which each log that was created by a split begins. Its earlier entries are
    /// in a log with a lower number.
    pub forks: BTreeMap<u32, u64>,
    /// The maximum number of partitions that the cluster can reach. The shards of outboxes and
    /// actors depend on it.
    pub max_partitions: u32,
    /// The Components that running nodes forward to a daprd. No log has their data.
    pub forwarded: BTreeSet<String>,
    /// The highest revision or epoch that the source knows, or 0.
    pub highest: u64,
}

/// A request for a page of rows for a *base*, the full scan with which a backup begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BaseScan {
    /// The history of the cut at which the base began.
    pub history: String,
    /// A key of [`ClusterCut::ends`].
    pub log: u32,
    /// The index up to which the rows must reflect all entries.
    pub not_before: u64,
    /// The [`BasePage::next`] of the previous page, or `None` for the first.
    pub cursor: Option<String>,
    /// Whether to include rows with secrets.
    pub has_secrets: bool,
}

/// Rows of one log.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BasePage {
    /// The rows of this page. There may be none even if more pages follow.
    pub records: Vec<BackupRecord>,
    /// The cursor of the next page, valid at any replica, or `None` on the last page.
    pub next: Option<String>,
    /// Whether rows with secrets of the user were left out.
    #[serde(default)]
    pub omits_secrets: bool,
}

/// A request for the changes of the entries `after + 1 ..= until` of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangeRange {
    /// The history of the cut from which `after` was taken.
    pub history: String,
    /// A key of [`ClusterCut::ends`].
    pub log: u32,
    /// The index of the last entry that the caller has.
    pub after: u64,
    /// The end of the log in a cut.
    pub until: u64,
    /// Whether to include rows with secrets.
    pub has_secrets: bool,
}

/// The first changes of a [`ChangeRange`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangePage {
    /// The commands, in log order. An entry that has changed no row is left out.
    pub commands: Vec<CommandChanges>,
    /// The index of the last entry that the page covers: above `after`, and at most `until`.
    pub reached: u64,
}

/// Why a request to a source failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SourceError {
    /// The same request may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The backup cannot continue. A new one can begin.
    #[error("the cluster does not have the changes since the last cut any more")]
    ChangesLost,
    /// An operator must do something first.
    #[error("{0}")]
    Refused(String),
}
