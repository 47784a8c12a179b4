//! Decides which expired rows a compaction may remove: those that no command and no read can see
//! any more.
//!
//! Each replica compacts at other times, but the result of a command may depend on which rows are
//! visible. So a row is removed only if it has been expired for long for every command that this
//! replica may still apply. Commands since the last flush may be applied again, so the filter uses
//! the clock that the log had reached at that flush. The row must have expired by the wall clock,
//! too. That protects against a log whose clock is ahead, which the partition's next owner
//! corrects.
//!
//! See the page "Compaction Filter" of RocksDB's wiki.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::RwLock;

use crate::{ReplicaClock, codec, keyspace};

/// How long a row is kept after its expiry, in microseconds.
const GRACE_MICROS: i64 = 3_600 * 1_000_000;

/// The compaction filter that removes expired state rows.
pub struct ExpiryFilter {
    /// The current time, in microseconds since the Unix epoch.
    wall_clock: Arc<AtomicI64>,
    /// The wall clock at the last sweep, or when the store was opened.
    swept_at: AtomicI64,
    log_clocks: RwLock<Vec<ReplicaClock>>,
}

impl ExpiryFilter {
    pub fn new(wall_clock: Arc<AtomicI64>) -> Self {
        let swept_at = AtomicI64::new(wall_clock.load(Ordering::Relaxed));
        Self {
            wall_clock,
            swept_at,
            log_clocks: RwLock::default(),
        }
    }

    /// Whether the caller should pass all rows through the filter. That writes the whole store, so
    /// it is true only once an hour, and then counts the sweep as done.
    pub fn begin_sweep(&self) -> bool {
        let now = self.wall_clock.load(Ordering::Relaxed);
        let is_due =
            now.abs_diff(self.swept_at.load(Ordering::Relaxed)) >= GRACE_MICROS.unsigned_abs();
        if is_due {
            self.swept_at.store(now, Ordering::Relaxed);
        }
        is_due
    }

    pub fn set_clocks(&self, clocks: Vec<ReplicaClock>) {
        *self.log_clocks.write() = clocks;
    }

    /// Whether the row may be removed. A row that cannot be decoded is kept, so that a reader gets
    /// the error.
    pub fn is_removable(&self, key: &[u8], row: &[u8]) -> bool {
        let Ok(Some(expires_at)) = codec::state_value_expiry(row) else {
            return false;
        };
        let is_past = |clock: i64| expires_at.as_micros() < clock.saturating_sub(GRACE_MICROS);
        if !is_past(self.wall_clock.load(Ordering::Relaxed)) {
            return false;
        }

        let Ok((row_prefix, actor, _)) = keyspace::parse_actor_state(key) else {
            return false;
        };
        // The halves of a split share a row prefix, and the clock of an idle half stands still. So
        // only the clocks of replicas whose range has the actor count.
        let has_row = |clock: &&ReplicaClock| {
            clock.row_prefix == row_prefix && clock.range.is_none_or(|range| range.contains(&actor))
        };
        self.log_clocks
            .read()
            .iter()
            .filter(has_row)
            .map(|clock| clock.at.as_micros())
            .min()
            .is_some_and(is_past)
    }
}
