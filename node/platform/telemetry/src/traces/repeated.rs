//! Rate limiting for a log line that could repeat thousands of times a second. It appears at most
//! every 10 s, with a count of the suppressed ones.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use callboard_base::clock;

const MIN_INTERVAL: Duration = Duration::from_secs(10);

/// The rate limiter of one log line. It takes no lock, and can be a `static`.
#[derive(Debug, Default)]
pub struct RepeatedLine {
    /// When the line may be logged again, in microseconds of the monotonic clock.
    next_allowed: AtomicU64,
    suppressed: AtomicU64,
}

impl RepeatedLine {
    /// Creates the limiter for a line that has not appeared yet.
    pub const fn new() -> Self {
        Self {
            next_allowed: AtomicU64::new(0),
            suppressed: AtomicU64::new(0),
        }
    }

    /// Records an occurrence, and decides whether to log it.
    ///
    /// Returns the number of lines suppressed since the last logged one, or `None` to suppress this
    /// one, too.
    pub fn record(&self) -> Option<u64> {
        let now = clock::monotonic();
        let next = self.next_allowed.load(Ordering::Relaxed);
        // Of several threads, only the one that moves the deadline logs the line.
        let should_log = now.0 >= next
            && self
                .next_allowed
                .compare_exchange(
                    next,
                    now.saturating_add(MIN_INTERVAL).0,
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                )
                .is_ok();

        if !should_log {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(self.suppressed.swap(0, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_comes_and_the_next_ones_are_counted() {
        let line = RepeatedLine::new();
        assert_eq!(
            [line.record(), line.record(), line.record()],
            [Some(0), None, None]
        );
        line.next_allowed.store(0, Ordering::Relaxed);
        assert_eq!([line.record(), line.record()], [Some(2), None]);
    }
}
