//! Rate-limits scans of the durable reminder index from its start, which `DueTable::refire` may
//! request at any rate.
//!
//! A *pass* ends when all firings are taken that were due at its beginning. The table then cools
//! down, for longer the more rows it has read, and only then begins the next pass. So a backlog at
//! the start of the index neither starves the reminders after it nor keeps a CPU busy.

use std::time::Duration;

use callboard_types::Timestamp;

use super::{DueTable, ScanCursor};

/// The cooldown for each row that a pass has read. It is many times the cost of reading a row.
const COOLDOWN_PER_ROW: Duration = Duration::from_micros(100);
const MAX_COOLDOWN: Duration = Duration::from_secs(30);

/// The state of the rate limit for rescans.
#[derive(Debug, Default)]
pub(super) struct RescanPace {
    pub is_requested: bool,
    /// When the running pass began.
    pass_start: Option<Timestamp>,
    /// The cooldown accumulated by the rows of this pass.
    cooldown: Duration,
    cooldown_end: Timestamp,
}

impl RescanPace {
    pub fn count_rows(&mut self, rows: usize) {
        let added = COOLDOWN_PER_ROW * u32::try_from(rows).unwrap_or(u32::MAX);
        self.cooldown = MAX_COOLDOWN.min(self.cooldown + added);
    }

    /// Returns when the next pass begins, or `None` if none is requested or one is still running.
    pub fn next_pass(&self) -> Option<Timestamp> {
        (self.is_requested && self.pass_start.is_none()).then_some(self.cooldown_end)
    }
}

impl DueTable {
    /// Ends the running pass and begins the next one, each if its time has come.
    ///
    /// Stored times are capped relative to `now`, so that a clock that was set back does not stall
    /// the rescans.
    pub(super) fn pace_rescans(&mut self, now: Timestamp) {
        let cooldown_end = now.saturating_add(self.rescan.cooldown);
        if self
            .rescan
            .pass_start
            .is_some_and(|began| self.has_taken_all(began.min(now)))
        {
            self.rescan.pass_start = None;
            self.rescan.cooldown_end = cooldown_end;
        }
        self.rescan.cooldown_end = self.rescan.cooldown_end.min(cooldown_end);

        if self.rescan.next_pass().is_some_and(|at| at <= now) {
            self.rescan = RescanPace {
                pass_start: Some(now),
                ..RescanPace::default()
            };
            self.start_over();
        }
    }

    fn has_taken_all(&self, due_by: Timestamp) -> bool {
        let has_read_all = match &self.cursor {
            ScanCursor::Start => false,
            ScanCursor::At(last) => last.due > due_by,
            ScanCursor::End => true,
        };
        has_read_all && self.queue.next_due().is_none_or(|due| due > due_by)
    }
}
