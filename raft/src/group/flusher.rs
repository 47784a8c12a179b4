//! Makes the state of all groups durable, and only then purges their logs.
//!
//! One flush serves every group of the node, since they share one store. It happens after a number
//! of bytes of log, or after some time. The order matters. The flusher records what each group has
//! applied *before* the flush. After the flush, exactly that is known to be on disk, so only that
//! becomes openraft's snapshot, and only up to there the log is purged. So after a crash the log
//! always has every entry that the state lacks.

use std::sync::Arc;
use std::time::Duration;

use callboard_storage::{Error, StateDb};
use tokio::sync::watch;
use tokio::time::Instant;

use super::replica::GroupReplica;
use crate::log::log_store::LogMeter;
use crate::log::marked_log::MarkedLog;
use crate::state::shared_rows;

/// When the state is flushed, and what is kept of a log.
#[derive(Debug, Clone, Copy)]
pub struct FlushPolicy {
    pub interval: Duration,
    /// Entries before the flushed one that are kept for other replicas to catch up from. A replica
    /// without others keeps none.
    pub keep_entries: u64,
    /// The maximum size of the entries that one log keeps. Entries from before the start of the
    /// process are not measured, so a log may have twice as much.
    pub keep_bytes: u64,
    /// The maximum bytes that all logs keep together. The largest logs shrink first. This is
    /// the only limit for the entries that a state transfer needs.
    pub keep_total: u64,
    /// The minimum number of entries that makes a purge worth its cost.
    pub min_purge: u64,
}

impl FlushPolicy {
    pub fn new(interval: Duration) -> Self {
        let defaults = Self {
            interval,
            keep_entries: 5_000,
            keep_bytes: 32 << 20,
            keep_total: u64::MAX,
            min_purge: 1_024,
        };

        // The simulation flushes and purges much more often, so that short runs cover it.
        match callboard_storage::simulated::engine().and_then(|engine| engine.kept_entries()) {
            None => defaults,
            Some(keep_entries) => Self {
                interval: interval / 30,
                keep_entries,
                min_purge: 1,
                ..defaults
            },
        }
    }

    /// Returns the bytes that each of the logs with these sizes may take. Small logs leave their
    /// share to the large ones (max-min fairness).
    fn fair_share(&self, mut sizes: Vec<u64>) -> u64 {
        sizes.sort_unstable();
        let mut remaining = self.keep_total;
        for (index, size) in sizes.iter().enumerate() {
            let share = remaining / (sizes.len() - index) as u64;
            if *size > share {
                return share;
            }
            remaining -= size;
        }
        u64::MAX
    }
}

/// How long openraft may take to report a built snapshot: building one copies nothing.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Periodically flushes the state store, and purges the logs of all local replicas.
pub struct StateFlusher {
    pub db: Arc<dyn StateDb>,
    /// The log store. Each round syncs its marks, which record how far each log has come.
    pub log: Arc<MarkedLog>,
    pub meter: Arc<LogMeter>,
    pub policy: FlushPolicy,
    pub replicas: watch::Receiver<Vec<Arc<GroupReplica>>>,
    /// The lock that keeps rounds from overlapping.
    pub round_lock: tokio::sync::Mutex<()>,
}

impl StateFlusher {
    /// Flushes repeatedly until a flush fails. Then the node must end, because it is unknown what
    /// the store has on disk.
    pub async fn run(self: Arc<Self>) -> Error {
        loop {
            tokio::select! {
                biased;
                () = self.meter.flush_due() => {}
                () = tokio::time::sleep(self.policy.interval) => {}
            }
            if let Err(error) = self.run_round().await {
                return error;
            }

            let db = self.db.clone();
            if tokio::task::spawn_blocking(move || db.reclaim())
                .await
                .is_err()
            {
                return Error::Stopped;
            }
        }
    }

    /// Flushes the state once, then purges the logs as far as that allows.
    pub async fn run_round(&self) -> Result<(), Error> {
        let _guard = self.round_lock.lock().await;
        self.meter.reset();
        let replicas = self.replicas.borrow().clone();

        // A corrupt store makes nothing more durable, so the logs keep every entry that it is
        // missing. The node keeps running, because it is still needed to vote.
        self.flush(&replicas).await.or_else(|error| {
            if error.is_corruption() {
                Ok(())
            } else {
                Err(error)
            }
        })?;

        let log_sizes = replicas
            .iter()
            .map(|replica| replica.log.measured_bytes())
            .collect();
        let share = self.policy.fair_share(log_sizes);
        for replica in &replicas {
            self.purge(replica, share).await;
        }

        let log = self.log.clone();
        tokio::task::spawn_blocking(move || log.sync_marks())
            .await
            .map_err(|_| Error::Stopped)?
    }

    /// Flushes the store, and marks as durable what each replica had applied before the flush.
    async fn flush(&self, replicas: &[Arc<GroupReplica>]) -> Result<(), Error> {
        let applied: Vec<_> = replicas
            .iter()
            .map(|replica| replica.state.applied())
            .collect();

        let db = self.db.clone();
        let flush = tokio::task::spawn_blocking(move || {
            let clocks = db.view().and_then(|view| shared_rows::clocks(&*view));
            db.flush()?;
            // The clocks of the flushed replicas tell compactions which values have expired. If
            // they cannot be read, the earlier ones stay, which only removes fewer values.
            clocks.into_iter().for_each(|clocks| db.set_clocks(clocks));
            Ok::<_, Error>(())
        });
        flush.await.map_err(|_| Error::Stopped)??;

        for (replica, applied) in replicas.iter().zip(applied) {
            replica.state.set_durable(applied);
        }
        Ok(())
    }

    /// Makes the flushed state openraft's snapshot and purges the log before it. A group that has
    /// stopped needs neither. `share` is this log's part of the bytes that all logs may keep.
    async fn purge(&self, replica: &GroupReplica, share: u64) {
        let Some(durable) = replica.state.durable().last else {
            return;
        };

        let keep_bytes = share.min(self.policy.keep_bytes);
        let keep_entries = if replica.is_alone() {
            0
        } else {
            self.policy.keep_entries
        };
        let upto_by_size = replica
            .log
            .index_before_last_bytes(keep_bytes)
            .map(|index| index.min(durable.index));
        let Some(upto) = durable.index.checked_sub(keep_entries).max(upto_by_size) else {
            return;
        };
        // Keep what running transfers to other replicas still need, as far as the share allows.
        let upto = replica.transfers.limit_purge(
            upto,
            replica.log.index_before_last_bytes(share),
            Instant::now(),
        );

        let purged = replica.log.purged().map_or(0, |purged| purged.index);
        let is_worth_it = upto.saturating_sub(purged) >= self.policy.min_purge
            || upto_by_size.is_some_and(|index| index > purged);
        if !is_worth_it || upto <= purged {
            return;
        }

        let snapshot_and_purge = async {
            replica
                .log
                .persist_committed()
                .await
                .map_err(|error| error.to_string())?;
            replica
                .raft
                .trigger()
                .snapshot()
                .await
                .map_err(|error| error.to_string())?;
            let wait = replica.raft.wait(Some(SNAPSHOT_TIMEOUT));
            let built = wait.metrics(
                |metrics| metrics.snapshot >= Some(durable),
                "the flushed state is the snapshot",
            );
            built.await.map_err(|error| error.to_string())?;
            replica
                .raft
                .trigger()
                .purge_log(upto)
                .await
                .map_err(|error| error.to_string())
        };

        if let Err(error) = snapshot_and_purge.await {
            tracing::warn!(group = %replica.group, upto, %error, "the log could not be purged");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_logs_share_what_the_small_ones_leave() {
        let policy = FlushPolicy {
            keep_total: 64,
            ..FlushPolicy::new(Duration::ZERO)
        };
        for (sizes, share) in [
            (vec![], u64::MAX),
            (vec![90, 0, 1], 63),
            (vec![40, 4, 40, 40], 20),
            (vec![9; 16], 4),
        ] {
            assert_eq!(policy.fair_share(sizes.clone()), share, "{sizes:?}");
        }
    }
}
