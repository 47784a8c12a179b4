//! Makes backups: decides when to cut, when to read rows, and when to begin a new base.
//!
//! A *base* is a scan of all rows. A *cut* is a consistent set of positions in all logs, and its
//! *manifest* makes the backup restorable up to there.
//!
//! The driver does one thing at a time. Every two seconds it makes a cut, and takes the changes up
//! to that cut. In between it reads the rows of a base, if one is being made. So each cut follows
//! all pages that were read before it, and the cluster never has to keep the changes of more than a
//! few seconds.
//!
//! While a new base grows, the last complete backup still gets all changes. If the cluster has
//! dropped changes that a backup needs, that backup ends at its last cut, and a new one begins.
//!
//! Nothing in the cluster waits for the driver, and the driver keeps nothing on disk. Another
//! driver resumes from the last manifest.
//!
//! Source: PostgreSQL's manual, "Continuous Archiving and Point-in-Time Recovery".

mod open_backup;

use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem};
use callboard_types::{Backoff, Timestamp};
use futures_util::future::BoxFuture;
use open_backup::OpenBackup;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::problems::BACKUP_NOT_DELETED;
use crate::source::{BackupSource, ClusterCut, SourceError};
use crate::{BackupId, BackupStore, BackupSummary};

/// The pause between storing the changes of one cut and making the next cut.
const CUT_INTERVAL: Duration = Duration::from_secs(2);
/// The initial backoff after a failure. It grows up to [`CUT_INTERVAL`].
const MIN_BACKOFF: Duration = Duration::from_millis(200);
/// How long a failure of the cluster must last to be reported. A fail-over is shorter.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// How long a one-off backup may make no progress before it fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How many times a one-off backup may lose its changes before it fails.
const MAX_LOST_BASES: u32 = 3;
/// The maximum backoff before a new base, after several that could not be finished.
const MAX_BASE_BACKOFF: Duration = Duration::from_secs(300);
/// How far in the future a backup's time may be before it is attributed to a wrong clock.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);
/// The limits of the interval between two searches for old backups.
const MIN_REMOVAL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_REMOVAL_INTERVAL: Duration = Duration::from_secs(3_600);
/// The maximum delay of the first search. It is short, because a driver may not live for an hour.
const FIRST_REMOVAL_DELAY: Duration = Duration::from_secs(60);

/// Why a step of a backup has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading from the cluster failed.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The directory or the bucket failed.
    #[error(transparent)]
    Store(#[from] crate::Error),
}

impl Error {
    /// Whether the same backup cannot continue, but a new one can begin.
    fn ends_backup(&self) -> bool {
        matches!(self, Self::Source(SourceError::ChangesLost)) || self.is_object_missing()
    }

    /// Whether an object of the backup is not in the store any more.
    fn is_object_missing(&self) -> bool {
        matches!(self, Self::Store(crate::Error::Missing { .. }))
    }

    /// Whether the directory or the bucket is unavailable or denies access.
    fn is_store_failure(&self) -> bool {
        matches!(
            self,
            Self::Store(crate::Error::Unavailable(_) | crate::Error::Denied(_))
        )
    }

    fn is_transient(&self) -> bool {
        match self {
            Self::Source(SourceError::Unavailable(_) | SourceError::ChangesLost) => true,
            Self::Source(SourceError::Refused(_)) => false,
            Self::Store(error) => error.is_transient(),
        }
    }
}

/// What a driver has done so far.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DriverProgress {
    /// The time of [`clock::steady`] before which all acknowledged writes are in a complete backup.
    /// `None` if the driver knows of no such backup.
    pub saved_until: Option<Timestamp>,
    /// The progress of the base, if one is being made.
    pub base: Option<BaseProgress>,
    /// The last error, if it comes from the store, or if errors have lasted for ten seconds.
    pub failure: Option<String>,
    /// Why the latest complete backup is unusable. Cleared when a new one completes.
    pub broken_reason: Option<String>,
    /// The last cut of a backup that could not continue, until a new one is complete. Later moments
    /// cannot be restored.
    pub gap_since: Option<Timestamp>,
    /// Whether the directory or the bucket failed in the last attempt of a step.
    pub is_store_failing: bool,
}

/// How far the rows of a base are read.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct BaseProgress {
    /// The rows that were read.
    pub rows: u64,
    /// An estimate from 0 to 1.
    pub fraction: f64,
}

/// Makes one complete backup, with all writes that were acknowledged before the call.
///
/// `on_progress` is called after each step.
///
/// # Errors
///
/// The cluster or the store refuses, or one of them has failed for a minute. What was written is
/// then incomplete.
pub async fn back_up_once(
    source: &dyn BackupSource,
    store: &BackupStore,
    mut on_progress: impl FnMut(&DriverProgress),
) -> Result<BackupSummary, Error> {
    let base_interval = None;
    let mut driver = BackupDriver::new(source, store, base_interval);
    let mut last_base = None;
    let mut last_progress_at = clock::runtime();
    loop {
        let result = driver.step().await;
        if let Some(summary) = driver.complete.as_ref().and_then(OpenBackup::summary) {
            return Ok(summary.clone());
        }

        let progress = driver.progress();
        if progress.base != last_base {
            last_base = progress.base;
            last_progress_at = clock::runtime();
        }

        let should_give_up = driver.lost_bases >= MAX_LOST_BASES
            || clock::runtime() >= last_progress_at + STALL_TIMEOUT;
        if let Err(error) = result
            && (should_give_up || !error.is_transient())
        {
            return Err(error);
        }

        on_progress(&progress);
        driver.sleep_until_due().await;
    }
}

/// Continues the cluster's newest backup, and begins a new one when that is `base_interval` old.
///
/// Runs until it is dropped, which is safe at any moment. `cut_now` triggers an immediate cut.
/// `on_progress` is called after each step.
pub async fn back_up_continuously(
    source: &dyn BackupSource,
    store: &BackupStore,
    base_interval: Duration,
    cut_now: &Notify,
    mut on_progress: impl FnMut(&DriverProgress),
) {
    let mut driver = BackupDriver::new(source, store, Some(base_interval));
    loop {
        if let Err(error) = driver.step().await {
            tracing::debug!(%error, "a step of the backup has failed, and is repeated");
        }
        on_progress(&driver.progress());

        let is_cut_requested = tokio::select! {
            biased;
            () = cut_now.notified() => true,
            () = driver.sleep_until_due() => false,
        };
        if is_cut_requested {
            driver.cuts.due = clock::runtime();
        }
    }
}

/// Removes the continuous backups of the cluster with this id when they are older than `retention`.
/// It runs until it is dropped. Run it beside the driver: a removal may take minutes.
pub async fn remove_old_backups(
    store: &BackupStore,
    cluster: &str,
    retention: Duration,
    problems: &NodeProblems,
) {
    let interval = (retention / 4).clamp(MIN_REMOVAL_INTERVAL, MAX_REMOVAL_INTERVAL);
    tokio::time::sleep(interval.min(FIRST_REMOVAL_DELAY)).await;

    loop {
        // A clock that jumps forward must not make the backups old.
        let now = clock::wall().min(clock::steady());
        match store.find_old(cluster, retention, now).await {
            Ok(old) => {
                let failure = remove_all(store, &old).await.err();
                problems.set(BACKUP_NOT_DELETED, failure.as_ref().map(removal_problem));
            }
            // The backup itself reports a store that fails as a whole.
            Err(error) => tracing::warn!(%error, "old backups cannot be listed"),
        }
        tokio::time::sleep(interval).await;
    }
}

async fn remove_all(store: &BackupStore, backups: &[BackupId]) -> Result<(), crate::Error> {
    for id in backups {
        store.remove(id).await?;
        tracing::info!(%id, "an old backup is removed");
    }
    Ok(())
}

fn removal_problem(error: &crate::Error) -> Problem {
    Problem::new(
        BACKUP_NOT_DELETED,
        format!("old backups pile up: {error}"),
        "allow the node to delete there, or raise --backup-keep above the bucket's own retention",
    )
}

/// Alternates between making cuts and reading the rows of a base.
struct BackupDriver<'a> {
    source: &'a dyn BackupSource,
    store: &'a BackupStore,
    /// The age at which a new base begins, or `None` for a one-off backup.
    base_interval: Option<Duration>,
    /// Whether the store may have a backup that this driver can resume.
    may_resume: bool,
    /// The newest backup that can be restored.
    complete: Option<OpenBackup>,
    /// The backup whose base is still being read, and which has no manifest yet.
    growing: Option<OpenBackup>,
    /// How many bases in a row could not be finished.
    lost_bases: u32,
    /// No base begins before this time.
    base_not_before: Instant,
    saved_until: Option<Timestamp>,
    broken_reason: Option<String>,
    gap_since: Option<Timestamp>,
    cuts: StepSchedule,
    scans: StepSchedule,
}

impl<'a> BackupDriver<'a> {
    fn new(
        source: &'a dyn BackupSource,
        store: &'a BackupStore,
        base_interval: Option<Duration>,
    ) -> Self {
        let now = clock::runtime();
        Self {
            source,
            store,
            base_interval,
            may_resume: base_interval.is_some(),
            complete: None,
            growing: None,
            lost_bases: 0,
            base_not_before: now,
            saved_until: None,
            broken_reason: None,
            gap_since: None,
            cuts: StepSchedule {
                due: now,
                failing: None,
                is_store_failing: false,
            },
            scans: StepSchedule {
                due: now,
                failing: None,
                is_store_failing: false,
            },
        }
    }

    fn has_rows_to_read(&self) -> bool {
        self.growing
            .as_ref()
            .is_some_and(OpenBackup::has_rows_to_read)
    }

    /// Sleeps until the next step is due.
    fn sleep_until_due(&self) -> tokio::time::Sleep {
        let due = if self.has_rows_to_read() {
            self.cuts.due.min(self.scans.due)
        } else {
            self.cuts.due
        };
        tokio::time::sleep_until(due)
    }

    /// Makes a cut if one is due, and reads rows otherwise.
    fn step(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.has_rows_to_read() && clock::runtime() < self.cuts.due {
                let result = self.read_rows().await;
                self.scans.record(&result, Duration::ZERO);
                if !self.has_rows_to_read() {
                    self.cuts.due = clock::runtime();
                }
                return result;
            }

            let result = self.take_cut().await;
            self.cuts.record(&result, CUT_INTERVAL);
            result
        })
    }

    async fn read_rows(&mut self) -> Result<(), Error> {
        let Some(growing) = &mut self.growing else {
            return Ok(());
        };
        let result = growing.read_rows(self.source).await;
        self.drop_base_if_lost(&result);
        result
    }

    /// Brings both backups up to a new cut, and begins a base if one is due.
    async fn take_cut(&mut self) -> Result<(), Error> {
        if self.may_resume {
            self.resume().await?;
        }

        let requested_at = clock::steady();
        let cut = self.source.cut().await?;
        let complete_result = self.extend_complete(&cut, requested_at).await;
        let growing_result = self.extend_growing(&cut, requested_at).await;

        if self.is_base_due(&cut) {
            // The base needs a new cut, made after the latest manifest was read. Otherwise another
            // writer's manifest could be ahead of the cut, as if the cluster had lost part of its
            // history.
            let latest = self.store.latest_position(&cut.cluster).await?;
            let cut = self.source.cut().await?;
            let is_continuous = self.base_interval.is_some();
            self.growing = Some(OpenBackup::begin(self.store, latest, &cut, is_continuous)?);
        }
        complete_result.and(growing_result)
    }

    /// Resumes the cluster's newest backup in the store, if there is one.
    async fn resume(&mut self) -> Result<(), Error> {
        // This cut only identifies the cluster. It cannot extend the backup, because the previous
        // driver may have written a later one meanwhile.
        let cut = self.source.cut().await?;
        self.complete = match OpenBackup::resume(self.store, &cut).await {
            Ok(found) => found,
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "the last backup cannot be read, so a new one begins");
                self.broken_reason = Some(error.to_string());
                None
            }
        };

        // Convert the time of the last cut from the wall clock to the steady clock.
        let last_cut = self
            .complete
            .as_ref()
            .and_then(OpenBackup::summary)
            .map(|summary| summary.last_cut);
        let now = clock::wall();
        let credible = last_cut.filter(|at| at.saturating_since(now) <= CLOCK_TOLERANCE);
        self.saved_until = credible.map(|at| {
            let age_micros = (now.as_micros() - at.as_micros()).max(0);
            Timestamp::from_micros(clock::steady().as_micros() - age_micros)
        });
        self.may_resume = false;
        Ok(())
    }

    async fn extend_complete(
        &mut self,
        cut: &ClusterCut,
        requested_at: Timestamp,
    ) -> Result<(), Error> {
        let Some(complete) = &mut self.complete else {
            return Ok(());
        };

        match complete.extend(self.source, cut).await {
            Ok(()) => self.saved_until = Some(requested_at),
            Err(error) if error.ends_backup() => {
                tracing::info!(%error, "the last backup cannot go on, so a new one begins");
                if error.is_object_missing() {
                    self.gap_since = None;
                    self.saved_until = None;
                    tracing::warn!(%error, "the last backup cannot be restored any more");
                    self.broken_reason = Some(error.to_string());
                } else {
                    self.gap_since = complete.summary().map(|summary| summary.last_cut);
                }
                self.complete = None;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn extend_growing(
        &mut self,
        cut: &ClusterCut,
        requested_at: Timestamp,
    ) -> Result<(), Error> {
        let Some(growing) = &mut self.growing else {
            return Ok(());
        };

        let result = growing.extend(self.source, cut).await;
        if let Some(summary) = growing.summary() {
            tracing::info!(
                id = %summary.id,
                rows = summary.rows,
                bytes = summary.bytes,
                "a full backup is made"
            );
            self.complete = self.growing.take();
            self.broken_reason = None;
            self.gap_since = None;
            self.saved_until = Some(requested_at);
            self.lost_bases = 0;
            self.scans.failing = None;
        }

        self.drop_base_if_lost(&result);
        result
    }

    /// Abandons the growing backup if `result` shows that it cannot continue.
    ///
    /// If the cluster writes faster than the store accepts, every base is lost. The backoff keeps
    /// their cost low.
    fn drop_base_if_lost(&mut self, result: &Result<(), Error>) {
        if result.as_ref().is_err_and(Error::ends_backup) {
            tracing::warn!(
                "a full backup has missed changes or has lost objects, and begins again"
            );
            let backoff = Backoff::new(CUT_INTERVAL, MAX_BASE_BACKOFF);
            self.base_not_before = clock::runtime() + backoff.nth_delay_from_zero(self.lost_bases);
            self.growing = None;
            self.lost_bases = self.lost_bases.saturating_add(1);
        }
    }

    fn is_base_due(&self, cut: &ClusterCut) -> bool {
        let cut_time = Timestamp::from_micros(cut.at_micros);
        let is_old = |complete: &OpenBackup| {
            let began = complete.summary().map_or(cut_time, |summary| summary.began);
            let age = cut_time
                .saturating_since(began)
                .max(clock::runtime() - complete.opened_at);
            // A base dated in the future is replaced too: its age is not known, and `--at` would
            // not find it.
            self.base_interval.is_some_and(|every| {
                age >= every || began.saturating_since(cut_time) > CLOCK_TOLERANCE
            })
        };

        let is_needed = self.complete.as_ref().is_none_or(is_old);
        is_needed && self.growing.is_none() && clock::runtime() >= self.base_not_before
    }

    fn progress(&self) -> DriverProgress {
        let lost_bases_error = || {
            (self.lost_bases > 1).then(|| "full backups miss changes, and begin again".to_owned())
        };
        DriverProgress {
            saved_until: self.saved_until,
            broken_reason: self.broken_reason.clone(),
            gap_since: self.gap_since,
            base: self.growing.as_ref().map(OpenBackup::progress),
            failure: self
                .cuts
                .reportable_error()
                .or_else(|| self.scans.reportable_error())
                .or_else(lost_bases_error),
            is_store_failing: self.cuts.is_store_failing
                || (self.has_rows_to_read() && self.scans.is_store_failing),
        }
    }
}

/// The schedule and the recent failures of one kind of step.
struct StepSchedule {
    due: Instant,
    /// Since when each attempt has failed, and the last error.
    failing: Option<(Instant, String)>,
    is_store_failing: bool,
}

impl StepSchedule {
    /// Records the result of a step and schedules the next: after `interval` on success, or else
    /// after a backoff.
    fn record(&mut self, result: &Result<(), Error>, interval: Duration) {
        let now = clock::runtime();
        let since = self.failing.as_ref().map_or(now, |(since, _)| *since);
        self.failing = result
            .as_ref()
            .err()
            .map(|error| (since, error.to_string()));
        self.is_store_failing = result.as_ref().is_err_and(Error::is_store_failure);

        let delay = if result.is_ok() {
            interval
        } else {
            // The backoff grows with the time for which the step has been failing.
            ((now - since) / 4).clamp(MIN_BACKOFF, CUT_INTERVAL)
        };
        self.due = now + delay;
    }

    /// Returns the last error, if it comes from the store or has persisted long enough to report.
    fn reportable_error(&self) -> Option<String> {
        let (since, error) = self.failing.as_ref()?;
        (self.is_store_failing || clock::runtime() >= *since + REPORT_AFTER).then(|| error.clone())
    }
}

#[cfg(test)]
mod tests;
