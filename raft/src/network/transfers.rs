//! The state transfers of one group: which replicas its leader brings up to date, and how far each
//! has come.
//!
//! A replica that lacks purged entries gets a snapshot, and then the entries after it. If the
//! leader purged those meanwhile, the replica would need another snapshot, and under load one more
//! after that. So each transfer *pins* the log at the last entry that its replica has or is
//! getting. A pin has two limits:
//!
//! - It ends when the transfer has made no progress for [`STALL_TIMEOUT`], or when its snapshot has
//!   failed.
//! - It ends when the log needs more disk than it may have. The transfer then starts again.
//!
//! Each further snapshot of a transfer counts as a restart, until the replica has caught up.
//! Operators see that as a problem.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time without progress after which a transfer stops pinning the log.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The time without progress after which a transfer is forgotten, because its replica may have left
/// the group.
const FORGET_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The minimum duration of a log transfer that is worth reporting.
const MIN_REPORTED_DURATION: Duration = Duration::from_secs(1);

/// What a leader sends to a replica that is behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferStage {
    /// All rows of the group. Progress is in bytes, and the total is an estimate.
    Snapshot,
    /// Committed entries of the log. Progress is in entries, and the total grows with each write.
    Log,
}

/// Why a replica needed another snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartCause {
    /// The previous snapshot did not arrive: a node or a link has failed, the replica has refused
    /// it, or the leader has changed.
    Interrupted,
    /// The leader has purged entries that the replica needed after the previous snapshot.
    LogPurged,
}

/// The progress of a replica that is catching up with its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransferProgress {
    /// The current stage, which also determines the unit of `done` and `total`.
    pub stage: TransferStage,
    /// The amount that the replica has acknowledged in this stage.
    pub done: u64,
    /// The amount that it needs in this stage. Never less than `done`.
    pub total: u64,
    /// The estimated time left in this stage, at the mean speed so far. `None` if the replica is
    /// not gaining on the leader.
    pub time_left: Option<Duration>,
    /// The number of snapshots that this leader has begun after the first, and the cause of the
    /// last one. `None` if there was no restart.
    pub restarts: Option<(u32, RestartCause)>,
}

/// The leader has purged entries that the transfer needs, so it cannot finish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the log has outgrown its share of the disk before the replica has caught up")]
pub struct LogOutgrown;

/// The replica that a transfer goes to, and the term of the leader that sends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransferKey {
    pub term: u64,
    pub replica: u64,
}

/// The transfers that one replica sends while it leads.
#[derive(Debug, Default)]
pub struct StateTransfers {
    running: Mutex<BTreeMap<TransferKey, StateTransfer>>,
}

#[derive(Debug)]
struct StateTransfer {
    /// The current stage, or `None` if the replica has not accepted a snapshot yet.
    stage: Option<StageProgress>,
    pin: TransferPin,
    last_progress_at: Instant,
    /// The cause to report if another snapshot is needed. `None` if there has been no snapshot yet.
    next_restart_cause: Option<RestartCause>,
    restarts: Option<(u32, RestartCause)>,
}

/// A transfer's claim on the leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferPin {
    /// The log keeps the entries after this index.
    After(u64),
    Released,
    /// A purge has overruled the pin for lack of disk space, and the sender does not know yet.
    Outgrown,
}

/// The progress within one stage. Positions are bytes of a snapshot, or indexes of the log.
#[derive(Debug, Clone, Copy)]
struct StageProgress {
    stage: TransferStage,
    began: Instant,
    first: u64,
    initial_end: u64,
    reached: u64,
    end: u64,
}

impl StateTransfers {
    /// Records that the leader offers a snapshot of the state at `index`, and pins the log there.
    pub fn snapshot_offered(&self, key: TransferKey, index: u64, now: Instant) {
        self.update(key, now, |transfer| {
            transfer.pin = TransferPin::After(index)
        });
    }

    /// Records that the replica has accepted a snapshot of about `bytes`, and returns the restarts
    /// so far.
    ///
    /// `replaced` says why it needs this snapshot after an earlier one, which may have come from
    /// another leader.
    pub fn snapshot_began(
        &self,
        key: TransferKey,
        bytes: u64,
        replaced: Option<RestartCause>,
        now: Instant,
    ) -> Option<(u32, RestartCause)> {
        self.update(key, now, |transfer| {
            transfer.stage = Some(StageProgress::new(TransferStage::Snapshot, 0, bytes, now));

            let previous_cause = transfer
                .next_restart_cause
                .replace(RestartCause::Interrupted);
            if let Some(cause) = previous_cause.or(replaced) {
                let before = transfer.restarts.map_or(0, |(count, _)| count);
                transfer.restarts = Some((before.saturating_add(1), cause));
            }
            transfer.restarts
        })
    }

    /// Records that the replica has acknowledged another `bytes` of its snapshot.
    pub fn snapshot_advanced(
        &self,
        key: TransferKey,
        bytes: u64,
        now: Instant,
    ) -> Result<(), LogOutgrown> {
        self.update(key, now, |transfer| {
            if let Some(stage) = &mut transfer.stage {
                stage.reached += bytes;
            }
            transfer.check_pin()
        })
    }

    /// Records that the replica has acknowledged the entries or the snapshot up to `index`, and
    /// needs those up to `end`.
    pub fn log_advanced(
        &self,
        key: TransferKey,
        index: u64,
        end: u64,
        now: Instant,
    ) -> Result<(), LogOutgrown> {
        if index >= end {
            self.running.lock().remove(&key);
            return Ok(());
        }

        self.update(key, now, |transfer| {
            // If there was a snapshot, it has arrived. Only a purge can make another one necessary.
            transfer.next_restart_cause = transfer
                .next_restart_cause
                .and(Some(RestartCause::LogPurged));
            transfer.stage = Some(match transfer.stage {
                Some(stage) if stage.stage == TransferStage::Log && stage.reached <= index => {
                    StageProgress {
                        reached: index,
                        end: end.max(stage.end),
                        ..stage
                    }
                }
                Some(_) | None => StageProgress::new(TransferStage::Log, index, end, now),
            });

            transfer.check_pin()?;
            transfer.pin = TransferPin::After(index);
            Ok(())
        })
    }

    /// Releases the pin of a replica that has refused entries, perhaps because its disk is full.
    ///
    /// Only a snapshot can then deliver the deletions that free space, and that needs a purge. But
    /// a snapshot that has just arrived is not abandoned for one refusal.
    pub fn entries_refused(&self, key: TransferKey) {
        if let Some(transfer) = self
            .running
            .lock()
            .get_mut(&key)
            .filter(|transfer| transfer.next_restart_cause.is_none())
        {
            transfer.pin = TransferPin::Released;
        }
    }

    /// Releases the pin after a failed snapshot, so that the log does not wait for the replica.
    pub fn release(&self, key: TransferKey) {
        if let Some(transfer) = self.running.lock().get_mut(&key) {
            transfer.pin = TransferPin::Released;
        }
    }

    /// Returns how far the log may be purged, if the flusher wants to purge it up to `requested`.
    /// The entries up to `surplus` do not fit on the disk, so no transfer can keep them.
    pub fn limit_purge(&self, requested: u64, surplus: Option<u64>, now: Instant) -> u64 {
        let mut running = self.running.lock();
        running.retain(|_, transfer| now < transfer.last_progress_at + FORGET_TIMEOUT);

        let mut upto = requested;
        for transfer in running
            .values_mut()
            .filter(|transfer| now < transfer.last_progress_at + STALL_TIMEOUT)
        {
            match transfer.pin {
                TransferPin::After(index) if index < requested && Some(index) < surplus => {
                    transfer.pin = TransferPin::Outgrown;
                }
                TransferPin::After(index) => upto = upto.min(index),
                TransferPin::Released | TransferPin::Outgrown => {}
            }
        }
        upto
    }

    /// Returns the progress of the transfer, or `None` if there is none worth reporting.
    pub fn progress(&self, key: TransferKey, now: Instant) -> Option<TransferProgress> {
        let running = self.running.lock();
        let transfer = running.get(&key)?;
        let stage = transfer.stage?;

        // A transfer with a snapshot is always reported.
        let is_reported = transfer.next_restart_cause.is_some()
            || transfer.last_progress_at >= stage.began + MIN_REPORTED_DURATION;
        is_reported.then(|| TransferProgress {
            stage: stage.stage,
            done: stage.reached - stage.first,
            total: stage.end.max(stage.reached) - stage.first,
            time_left: stage
                .time_left(now)
                .filter(|_| transfer.pin != TransferPin::Released),
            restarts: transfer.restarts,
        })
    }

    /// Applies `change` to a transfer, creating it if needed, and records `now` as its last
    /// progress.
    fn update<T>(
        &self,
        key: TransferKey,
        now: Instant,
        change: impl FnOnce(&mut StateTransfer) -> T,
    ) -> T {
        let mut running = self.running.lock();
        let transfer = running.entry(key).or_insert(StateTransfer {
            stage: None,
            pin: TransferPin::Released,
            last_progress_at: now,
            next_restart_cause: None,
            restarts: None,
        });
        transfer.last_progress_at = now;
        change(transfer)
    }
}

impl StateTransfer {
    /// Fails once if the flusher has overruled the pin.
    fn check_pin(&mut self) -> Result<(), LogOutgrown> {
        if self.pin != TransferPin::Outgrown {
            return Ok(());
        }

        self.pin = TransferPin::Released;
        self.next_restart_cause = Some(RestartCause::LogPurged);
        Err(LogOutgrown)
    }
}

impl StageProgress {
    fn new(stage: TransferStage, first: u64, end: u64, now: Instant) -> Self {
        Self {
            stage,
            began: now,
            first,
            initial_end: end,
            reached: first,
            end,
        }
    }

    /// Estimates the remaining time. Writes move the end, so this counts how fast the distance to
    /// it shrinks.
    fn time_left(&self, now: Instant) -> Option<Duration> {
        let remaining = self.end.saturating_sub(self.reached);
        let gained = (self.initial_end - self.first)
            .checked_sub(remaining)
            .filter(|gained| *gained > 0)?;
        let seconds = now.saturating_duration_since(self.began).as_secs_f64() * remaining as f64
            / gained as f64;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

#[cfg(test)]
mod tests;
