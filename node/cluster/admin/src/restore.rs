//! The request and response bodies of the cluster API for backups, restores and imports. A refusal
//! of these requests has status 400.
//!
//! A *cut* is one moment in all Raft logs of the cluster, given as an index in each. A *run* is one
//! attempt to carry out a restore.
//!
//! A type whose name ends in `Shape` describes the type of that name in the crate that stores or
//! computes it: `callboard_backup::source`, `callboard_registry_core::restore_mark` or
//! `callboard_actors::protocol`. Both sides use that type, through
//! [`RawJson`](crate::body::RawJson). Times are in microseconds since 1970.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// An actor type, and the app whose id begins its keys in lists. A type that the cluster knows
/// keeps its app.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ImportedType {
    /// The namespace of the app.
    pub namespace: String,
    /// The name of the type.
    pub actor_type: String,
    /// The id of the app.
    pub app: String,
    /// Makes the app the owner of the type, unless the cluster knows the type.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub owned: bool,
}

/// The result of an import.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ImportedRowsShape {
    /// Keys of state.
    pub state: ImportCountsShape,
    /// Reminders and jobs.
    pub reminders: ImportCountsShape,
}

/// Rows of one kind in an import.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ImportCountsShape {
    /// The number of rows that were new, or replaced a different one.
    pub written: u64,
    /// The number of rows skipped because the actor keeps a different one.
    pub kept: u64,
    /// The number of rows that the actor already had.
    pub same: u64,
}

/// The result of importing a batch of actors.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BatchOutcomeShape {
    /// The rows of actors, and jobs.
    pub of_actors: ImportedRowsShape,
    /// The rows of state stores.
    pub of_stores: ImportedRowsShape,
    /// The positions of the actors that need a request of their own.
    pub left: Vec<usize>,
}

/// A cluster before a restore.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RestoreTargetShape {
    /// The id of the cluster.
    pub cluster: String,
    /// One kind of data that the cluster has, or `None` if it is empty.
    pub data: Option<String>,
    /// The maximum number of partitions that the cluster can reach. The shards of outboxes and
    /// actors depend on it.
    pub max_partitions: u32,
    /// The restore that has not ended.
    pub open: Option<OpenRestoreShape>,
}

/// Begins a run of a restore.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RestoreRequestShape {
    /// The selection to restore.
    pub plan: RestorePlanShape,
    /// Identifies the sequence of steps. Two runs of a plan with the same value take the same
    /// steps.
    pub sequence: String,
    /// Whether the cluster may already have data.
    pub overwrite: bool,
    /// The highest revision that the backup proves.
    pub highest: u64,
}

/// What a restore takes from a backup.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RestorePlanShape {
    /// The path of the manifest.
    pub manifest: String,
    /// The moment that is restored, in microseconds since 1970.
    pub time: i64,
    /// The moment that the operator requested.
    pub at: Option<i64>,
    /// The namespace of `types`.
    pub namespace: String,
    /// The actor types to restore, or empty for the whole backup.
    pub types: Vec<String>,
    /// The actor ids to restore, or empty for all.
    pub ids: Vec<String>,
    /// Whether reminders and jobs are left out.
    pub without_reminders: bool,
    /// Whether topics are left out.
    pub without_topics: bool,
}

/// The cluster's record of its restores.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RestoreMarkShape {
    /// The number of the latest run. Its later requests send it as `run`.
    pub run: u64,
    /// The restore that is open, or that this request has ended.
    pub open: Option<OpenRestoreShape>,
}

/// A restore that has not ended.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct OpenRestoreShape {
    /// The selection to restore.
    pub plan: RestorePlanShape,
    /// When its first run began, in microseconds since 1970.
    pub since: i64,
    /// `checking`, `loading`, `completing` or `abandoning`.
    pub phase: String,
    /// Whether the topics stay unchanged, because the cluster already had events.
    pub keeps_topics: bool,
    /// The `sequence` of the request that began the restore.
    pub sequence: String,
    /// How many steps the cluster has committed.
    pub steps: u64,
    /// The recovery generation in which its latest run began.
    pub generation: u64,
    /// The restore that was loading at the moment of the backup.
    #[cfg_attr(test, schema(no_recursion))]
    pub inherited: Option<Box<OpenRestoreShape>>,
}

/// One moment in all logs of the cluster.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ClusterCutShape {
    /// The id of the cluster.
    pub cluster: String,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The cluster id, `-`, and the recovery generation.
    pub history: String,
    /// The cut has every write that was acknowledged before this time.
    pub at_micros: i64,
    /// The index of each log's last entry in the cut, by log number.
    pub ends: BTreeMap<String, u64>,
    /// The index after which the entries begin, for each log that a split created, by log number.
    pub forks: BTreeMap<String, u64>,
    /// The maximum number of partitions that the cluster can reach. The shards of outboxes and
    /// actors depend on it.
    pub max_partitions: u32,
    /// The Components that running nodes forward to a daprd. No log has their data.
    pub forwarded: Vec<String>,
    /// The highest revision or epoch that the node knows, or 0.
    pub highest: u64,
}

/// A request for one page of the rows of a log.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BaseScanShape {
    /// The `history` of the cut.
    pub history: String,
    /// A key of the cut's `ends`.
    pub log: u32,
    /// The rows must show all entries up to this index.
    pub not_before: u64,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
    /// Whether to include rows with secrets.
    pub has_secrets: bool,
}

/// One page of rows.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BasePageShape {
    /// The rows, in the line format of a backup: see the page `backup-format`.
    pub records: Vec<serde_json::Value>,
    /// The `cursor` of the next page, or `None` on the last page.
    pub next: Option<String>,
    /// Whether rows with secrets of the user were left out.
    pub omits_secrets: bool,
}

/// A request for the changes of a log between two cuts.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChangeRangeShape {
    /// The `history` of both cuts.
    pub history: String,
    /// A key of the cuts' `ends`.
    pub log: u32,
    /// The index of the last entry that the caller has.
    pub after: u64,
    /// The end of the log in the later cut.
    pub until: u64,
    /// Whether to include rows with secrets.
    pub has_secrets: bool,
}

/// One page of changes.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChangePageShape {
    /// The changes, in the line format of a backup: see the page `backup-format`.
    pub commands: Vec<serde_json::Value>,
    /// The index of the last entry that the page covers.
    pub reached: u64,
}
