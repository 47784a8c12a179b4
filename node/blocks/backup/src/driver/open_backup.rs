//! One backup that the driver is writing: which rows of its *base* (the scan of all rows) are still
//! missing, and up to where it has the changes of each log. Once it has all rows, a *manifest*
//! makes it restorable at each *cut*, a consistent set of log positions.
//!
//! A position moves only after the writer has taken everything before it. So every call can be
//! repeated after an error, and no change is left out.

use std::collections::VecDeque;
use std::time::Duration;

use callboard_base::clock;
use callboard_types::Timestamp;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::{BaseProgress, Error};
use crate::history::{HistoryPosition, LogPositions};
use crate::source::{BackupSource, BaseScan, ClusterCut, SourceError};
use crate::{BackupCut, BackupOrigin, BackupStore, BackupSummary, BackupWriter};

/// How many pages of rows are read at a time. With more, a backup would take CPU time away from the
/// calls of apps.
const MAX_CONCURRENT_SCANS: usize = 2;
/// How many pages of changes are read at a time.
const MAX_CONCURRENT_RANGES: usize = 8;
/// How often a cluster without writes gets a manifest, to show that the backup has reached that
/// time.
const IDLE_MANIFEST_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between two checks that the earlier objects are still in the store.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A backup that is being written, and its progress in each log.
pub(super) struct OpenBackup {
    writer: BackupWriter,
    has_secrets: bool,
    /// The positions up to which the writer has all changes.
    positions: LogPositions,
    /// The unfinished scans, each with the number of rows read so far.
    pending_scans: VecDeque<(BaseScan, u64)>,
    rows: u64,
    /// The last manifest, and the positions in it. `None` if the backup cannot be restored yet.
    committed: Option<(BackupSummary, LogPositions)>,
    /// When the next check of its objects is due.
    pub(super) check_due: Instant,
    /// When this driver has begun or continued it.
    pub(super) opened_at: Instant,
}

impl OpenBackup {
    /// Begins a backup of all rows and of all changes after `cut`. `latest` was read from the store
    /// before that cut.
    pub(super) fn begin(
        store: &BackupStore,
        latest: HistoryPosition,
        cut: &ClusterCut,
        is_continuous: bool,
    ) -> Result<Self, Error> {
        let (has_secrets, at) = (store.is_encrypted(), Timestamp::from_micros(cut.at_micros));
        Ok(Self {
            writer: store.begin(
                BackupOrigin {
                    is_continuous,
                    ..origin(store, cut)
                },
                at,
            )?,
            has_secrets,
            positions: LogPositions::after(latest, cut),
            pending_scans: cut
                .ends
                .keys()
                .map(|log| (first_page(cut, *log, has_secrets), 0))
                .collect(),
            rows: 0,
            committed: None,
            check_due: clock::runtime(),
            opened_at: clock::runtime(),
        })
    }

    /// Opens the newest continuous backup of the cluster at its last manifest.
    pub(super) async fn resume(
        store: &BackupStore,
        cut: &ClusterCut,
    ) -> Result<Option<Self>, Error> {
        let Some((writer, summary)) = store.resume(&origin(store, cut)).await? else {
            return Ok(None);
        };
        let Some(positions) = LogPositions::from_summary(&summary) else {
            return Ok(None);
        };

        Ok(Some(Self {
            writer,
            has_secrets: store.is_encrypted(),
            positions: positions.clone(),
            pending_scans: VecDeque::new(),
            rows: summary.rows,
            committed: Some((summary, positions)),
            check_due: clock::runtime(),
            opened_at: clock::runtime(),
        }))
    }

    /// Returns the summary of the last manifest, or `None` if the backup is not complete yet.
    pub(super) fn summary(&self) -> Option<&BackupSummary> {
        self.committed.as_ref().map(|(summary, _)| summary)
    }

    pub(super) fn has_rows_to_read(&self) -> bool {
        !self.pending_scans.is_empty()
    }

    /// Estimates the progress of the base, assuming that each log has as many rows as the finished
    /// ones have on average.
    pub(super) fn progress(&self) -> BaseProgress {
        let logs = self.positions.ends.len() as f64;
        let finished = logs - self.pending_scans.len() as f64;
        let unfinished_rows: u64 = self.pending_scans.iter().map(|(_, rows)| rows).sum();
        let average_rows = (self.rows - unfinished_rows) as f64 / finished.max(1.0);

        // An unfinished log counts as at most 80% done, even if it has more rows than the average.
        let partial = self
            .pending_scans
            .iter()
            .map(|(_, rows)| *rows as f64 / average_rows.max(*rows as f64 * 1.25).max(1.0));
        let partial = if finished > 0.0 {
            partial.sum::<f64>()
        } else {
            0.0
        };

        BaseProgress {
            rows: self.rows,
            fraction: (finished + partial) / logs.max(1.0),
        }
    }

    /// Reads the next page of a few logs.
    pub(super) async fn read_rows(&mut self, source: &dyn BackupSource) -> Result<(), Error> {
        let scans: Vec<BaseScan> = self
            .pending_scans
            .iter()
            .take(MAX_CONCURRENT_SCANS)
            .map(|(scan, _)| scan.clone())
            .collect();
        let requests: Vec<_> = scans.iter().map(|scan| source.scan(scan)).collect();
        let pages = join_all(requests).await;

        let mut index = 0;
        for page in pages {
            let page = page?;
            self.writer.add_rows(&page.records).await?;
            let count = page.records.len() as u64;
            self.rows += count;
            if page.next.is_none() {
                self.pending_scans.remove(index);
            } else if let Some((scan, rows)) = self.pending_scans.get_mut(index) {
                scan.cursor = page.next;
                *rows += count;
                index += 1;
            }
        }
        Ok(())
    }

    /// Takes the changes up to `cut`, which must follow all pages that were read. If the backup has
    /// all rows, it can then be restored at that cut.
    pub(super) async fn extend(
        &mut self,
        source: &dyn BackupSource,
        cut: &ClusterCut,
    ) -> Result<(), Error> {
        if !self.positions.lead_to(cut) {
            return Err(SourceError::ChangesLost.into());
        }

        self.writer.add_forwarded(cut.forwarded.iter().cloned());
        while self.positions.ends != cut.ends {
            match self.positions.add_split_log(cut) {
                // Since the split, the scan of the parent leaves out the child's rows. So an
                // unfinished base must scan the child, too.
                Some(log) if self.committed.is_none() => self
                    .pending_scans
                    .push_back((first_page(cut, log, self.has_secrets), 0)),
                Some(_) => {}
                None => self.read_changes(source, cut).await?,
            }
        }

        if self.has_rows_to_read() {
            return Ok(());
        }
        self.check_objects().await?;

        let at = Timestamp::from_micros(cut.at_micros);
        let is_manifest_current = self.committed.as_ref().is_some_and(|(summary, positions)| {
            *positions == self.positions
                && (summary.last_cut..summary.last_cut.saturating_add(IDLE_MANIFEST_INTERVAL))
                    .contains(&at)
        });
        if !is_manifest_current {
            let resume = serde_json::to_value(&self.positions).unwrap_or_default();
            let summary = self
                .writer
                .commit(BackupCut {
                    at,
                    highest: cut.highest,
                    resume,
                })
                .await?;
            self.committed = Some((summary, self.positions.clone()));
        }
        Ok(())
    }

    /// Periodically checks that the backup's objects still exist. Otherwise a backup that has lost
    /// one would keep growing, and count as good.
    async fn check_objects(&mut self) -> Result<(), Error> {
        if clock::runtime() >= self.check_due {
            self.writer.check().await?;
            self.check_due = clock::runtime() + CHECK_INTERVAL;
        }
        Ok(())
    }

    /// Reads the next page of a few logs that are behind `cut`.
    async fn read_changes(
        &mut self,
        source: &dyn BackupSource,
        cut: &ClusterCut,
    ) -> Result<(), Error> {
        let ranges = self
            .positions
            .ranges_to(cut, self.has_secrets, MAX_CONCURRENT_RANGES);
        let requests: Vec<_> = ranges.iter().map(|range| source.changes(range)).collect();
        if requests.is_empty() {
            return Err(SourceError::Unavailable("the cut contradicts itself".to_owned()).into());
        }

        let pages = join_all(requests).await;
        for (range, page) in ranges.into_iter().zip(pages) {
            let page = page?;
            if page.reached <= range.after || page.reached > range.until {
                let reason = format!(
                    "log {} has answered with other entries than were asked for",
                    range.log
                );
                return Err(SourceError::Unavailable(reason).into());
            }

            self.writer.add_changes(&page.commands).await?;
            self.positions.ends.insert(range.log, page.reached);
        }
        Ok(())
    }
}

fn first_page(cut: &ClusterCut, log: u32, has_secrets: bool) -> BaseScan {
    let not_before = cut.ends.get(&log).copied().unwrap_or_default();
    BaseScan {
        history: cut.history.clone(),
        log,
        not_before,
        cursor: None,
        has_secrets,
    }
}

/// The origin of a continuous backup. Secrets go only into a backup that is encrypted.
fn origin(store: &BackupStore, cut: &ClusterCut) -> BackupOrigin {
    BackupOrigin {
        cluster: cut.cluster.clone(),
        cluster_name: cut.cluster_name.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        is_continuous: true,
        has_secrets: store.is_encrypted(),
        max_partitions: Some(cut.max_partitions),
        forwarded: cut.forwarded.clone(),
    }
}
