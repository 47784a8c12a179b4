//! Limits the bytes that a node sends to replicas that are behind, over all its groups.
//!
//! Without it, a node that joins would take all the bandwidth of the others, and their calls would
//! wait. Entries of current writes do not count, so a replica can catch up at any rate of writes.
//!
//! This is a token bucket in its form with one timestamp: the generic cell rate algorithm of ITU-T
//! I.371.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The burst allowance: the bytes of this much idle time may be sent at once.
const BURST: Duration = Duration::from_millis(50);

/// The maximum wait of a sender, so that its receiver does not abandon the transfer. The debt stays
/// and delays later sends. But each sender may still send once per `MAX_WAIT`, so many senders
/// together can exceed a very low rate.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The rate of all state transfers that a node sends.
#[derive(Debug)]
pub struct TransferRate {
    bytes_per_second: u64,
    /// When all bytes that were charged are paid for. A sender may proceed [`BURST`] earlier.
    paid_until: Mutex<Option<Instant>>,
}

impl TransferRate {
    pub fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second: bytes_per_second.max(1),
            paid_until: Mutex::new(None),
        }
    }

    /// Charges `bytes` to the rate limit, and returns how long their sender has to wait. Senders
    /// take turns in the order of their calls.
    pub fn charge(&self, bytes: usize, now: Instant) -> Duration {
        let cost = Duration::from_nanos(
            (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second,
        );

        let mut paid_until = self.paid_until.lock();
        let until = paid_until.map_or(now, |until| until.max(now)) + cost;
        *paid_until = Some(until);
        until.saturating_duration_since(now + BURST).min(MAX_WAIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_share_the_rate_and_idle_time_saves_only_a_burst() {
        let rate = TransferRate::new(1_000);
        let start = Instant::now();
        // When so many bytes are charged, and how long their sender waits, in milliseconds.
        for (at, bytes, wait) in [
            (0, 50, 0),
            (0, 100, 100),
            (0, 100, 200),
            (200, 100, 100),
            (9_000, 150, 100),
            (9_000, 50_000, 10_000),
            (59_000, 0, 100),
        ] {
            let now = start + Duration::from_millis(at);
            assert_eq!(
                rate.charge(bytes, now),
                Duration::from_millis(wait),
                "at {at} ms"
            );
        }
    }
}
