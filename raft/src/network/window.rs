//! Decides how many messages may be in flight to one replica.
//!
//! A long link needs many bytes in flight, or it stands idle. On a slow link the same bytes wait in
//! a queue, and delay the heartbeats that share the link. So the window follows the delay: it grows
//! while responses take at most [`QUEUE_DELAY`] longer than the fastest one, and shrinks otherwise.
//!
//! Source: RFC 6817 (LEDBAT) has this signal and this target. The window doubles or halves in a
//! round trip, because TCP below it does the fine control.

use std::time::Duration;

use tokio::time::Instant;

/// The maximum number of messages in flight.
const MAX_MESSAGES: usize = 64;
/// The bounds of the window, in bytes. The larger one carries 200 MB/s at a round trip of 20 ms.
const MIN_BYTES: usize = 256 << 10;
const MAX_BYTES: usize = 4 << 20;
/// A response that takes this much longer than the fastest one has waited in a queue.
const QUEUE_DELAY: Duration = Duration::from_millis(100);
/// How long the fastest response counts as the delay of the empty link. A queue that lasts longer
/// would be mistaken for that delay.
const BASE_PERIOD: Duration = Duration::from_secs(15);
/// How long the fastest response counts as the current round-trip time.
const RECENT_PERIOD: Duration = Duration::from_secs(1);

/// The messages in flight to one replica, and their limit.
#[derive(Debug)]
pub struct SendWindow {
    limit: usize,
    messages: usize,
    bytes: usize,
    base: FastestResponse,
    recent: FastestResponse,
}

/// The fastest response of the last one or two periods. Older ones do not count, because a link can
/// become slower.
#[derive(Debug)]
struct FastestResponse {
    period: Duration,
    period_began: Instant,
    /// The lowest latency of the previous period and of the current one. `MAX` if there was no
    /// response.
    min_latencies: [Duration; 2],
}

impl FastestResponse {
    fn new(period: Duration, now: Instant) -> Self {
        Self {
            period,
            period_began: now,
            min_latencies: [Duration::MAX; 2],
        }
    }

    fn record(&mut self, latency: Duration, now: Instant) {
        if now >= self.period_began + self.period {
            self.min_latencies = [self.min_latencies[1], Duration::MAX];
            self.period_began = now;
        }
        self.min_latencies[1] = self.min_latencies[1].min(latency);
    }

    fn get(&self) -> Option<Duration> {
        self.min_latencies
            .into_iter()
            .min()
            .filter(|fastest| *fastest < Duration::MAX)
    }
}

impl SendWindow {
    pub fn new(now: Instant) -> Self {
        let base = FastestResponse::new(BASE_PERIOD, now);
        Self {
            limit: MIN_BYTES,
            messages: 0,
            bytes: 0,
            base,
            recent: FastestResponse::new(RECENT_PERIOD, now),
        }
    }

    /// Whether one more message, of any size, may be sent.
    pub fn is_open(&self) -> bool {
        self.messages < MAX_MESSAGES && self.bytes < self.limit
    }

    /// The bytes in flight.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The latency of the fastest recent response, or `None` before the first response.
    pub fn round_trip(&self) -> Option<Duration> {
        self.recent.get()
    }

    /// Counts a message of size `bytes` as in flight.
    pub fn on_sent(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes;
    }

    /// Records the response to a message of size `bytes`, and adjusts the window to its latency.
    pub fn on_response(&mut self, bytes: usize, sent_at: Instant, now: Instant) {
        let latency = now.saturating_duration_since(sent_at);
        self.base.record(latency, now);
        self.recent.record(latency, now);

        if self
            .base
            .get()
            .is_some_and(|base| latency > base + QUEUE_DELAY)
        {
            self.limit = self.limit.saturating_sub(bytes / 2).max(MIN_BYTES);
        } else if self.bytes >= self.limit / 2 {
            // Grow only a window that is well used: an idle one says nothing about the link (RFC
            // 7661).
            self.limit = (self.limit + bytes).min(MAX_BYTES);
        }

        self.messages -= 1;
        self.bytes -= bytes;
    }

    /// Forgets all messages in flight. If there were any, the window shrinks to its minimum.
    /// The caller must not report responses to those messages afterwards.
    pub fn abandon(&mut self) {
        if self.messages > 0 {
            self.limit = MIN_BYTES;
            self.messages = 0;
            self.bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const CHUNK: usize = 128 << 10;

    /// Keeps the window full for a minute. Returns the bytes that have arrived in a second, and the
    /// slowest response.
    fn over_link(bytes_per_second: u32, round_trip: Duration) -> (usize, Duration) {
        let start = Instant::now();
        let mut window = SendWindow::new(start);
        let mut in_flight = VecDeque::new();
        let mut now = start;
        let mut link_is_free = start;
        let mut arrived = 0;
        let mut slowest = Duration::ZERO;
        while now < start + Duration::from_secs(60) {
            while window.is_open() {
                window.on_sent(CHUNK);
                link_is_free =
                    link_is_free.max(now) + Duration::from_secs(CHUNK as u64) / bytes_per_second;
                in_flight.push_back((now, link_is_free + round_trip));
            }
            assert!(window.bytes() < MAX_BYTES + CHUNK);
            let (sent, answered) = in_flight.pop_front().unwrap();
            now = answered;
            window.on_response(CHUNK, sent, now);
            arrived += CHUNK;
            slowest = slowest.max(now - sent);
        }
        (arrived / 60, slowest)
    }

    #[test]
    fn the_window_fills_a_link_and_keeps_its_queue_short() {
        for (bytes_per_second, millis) in [
            (1 << 20, 1),
            (1 << 20, 150),
            (10 << 20, 20),
            (10 << 20, 150),
            (100 << 20, 20),
        ] {
            let round_trip = Duration::from_millis(millis);
            let (arrived, slowest) = over_link(bytes_per_second, round_trip);
            let link = format!("{bytes_per_second} bytes a second, {millis} ms");
            assert!(
                arrived > bytes_per_second as usize * 8 / 10,
                "{link}: {arrived} arrive"
            );
            assert!(
                slowest < round_trip + Duration::from_millis(700),
                "{link}: an answer takes {slowest:?}"
            );
        }
    }

    #[test]
    fn small_messages_are_limited_by_their_number_and_do_not_widen_the_window() {
        let now = Instant::now();
        let mut window = SendWindow::new(now);
        while window.is_open() {
            window.on_sent(100);
        }
        assert_eq!(window.bytes(), 100 * MAX_MESSAGES);
        (0..MAX_MESSAGES).for_each(|_| window.on_response(100, now, now));
        assert_eq!((window.limit, window.bytes()), (MIN_BYTES, 0));
    }

    #[test]
    fn the_round_trip_follows_a_link_that_has_become_slower() {
        let start = Instant::now();
        let mut window = SendWindow::new(start);
        assert_eq!(window.round_trip(), None);
        for (second, took, round_trip) in [(0, 1, 1), (1, 80, 1), (2, 90, 80), (2, 5, 5)] {
            let sent = start + Duration::from_millis(second * 1_100);
            window.on_sent(0);
            window.on_response(0, sent, sent + Duration::from_millis(took));
            assert_eq!(
                window.round_trip(),
                Some(Duration::from_millis(round_trip)),
                "second {second}"
            );
        }
    }
}
