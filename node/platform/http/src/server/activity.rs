//! Counts the requests of a connection, and decides when it is idle or stuck. The connection's task
//! enforces its timeouts with this. A full port reads it to choose connections to *evict*, that is,
//! to close in favour of a new client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use callboard_util::Instant;
use futures_util::task::AtomicWaker;

use super::ServerLimits;

/// Tracks a connection's requests in flight and how long it has been waiting.
#[derive(Debug)]
pub struct ConnectionActivity {
    in_flight: AtomicU32,
    /// When the first byte of an incomplete head arrived. 0 if there is none.
    head_since: AtomicU64,
    /// When the last request ended.
    idle_since: AtomicU64,
    /// When the client stopped reading, or 0 if it is reading.
    unread_since: AtomicU64,
    /// Whether the connection must be reset if it is dropped now. The client would mistake a normal
    /// close for the end of a response that is still incomplete.
    needs_reset: AtomicBool,
    /// When the connection was accepted.
    pub opened: Instant,
    eviction: ConnectionEviction,
    /// Whether the connection carries a websocket or an event stream.
    is_stream: AtomicBool,
    /// How many connections of its port do.
    port_streams: Arc<AtomicUsize>,
}

/// The flags through which a full port evicts a connection.
#[derive(Debug, Default)]
struct ConnectionEviction {
    exempt: AtomicBool,
    if_idle: AtomicBool,
    forced: AtomicBool,
    /// The task that serves the connection.
    task: AtomicWaker,
}

/// The state of a connection, which determines the cost of evicting it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionState {
    /// The connection has had no request in flight since this instant.
    Idle(Instant),
    /// A response has been waiting for the client since this instant.
    Unread(Instant),
    /// A request is in flight.
    Busy,
    /// The connection is exempt from eviction.
    Exempt,
}

/// A request in flight on a connection.
#[derive(Debug)]
pub struct RequestInFlight(Arc<ConnectionActivity>);

/// The result of checking a connection's timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionVerdict {
    Keep,
    /// The connection has had no request for too long. Close it gracefully.
    Idle,
    /// The head of a request takes too long, or the client does not read its response. Cut the
    /// connection.
    Stuck,
}

impl ConnectionActivity {
    /// Starts tracking a new connection. Its first head counts as begun, so that a client that
    /// sends nothing also times out.
    pub fn new(now: Instant, port_streams: Arc<AtomicUsize>) -> Arc<Self> {
        Arc::new(Self {
            in_flight: AtomicU32::new(0),
            head_since: AtomicU64::new(now.0.max(1)),
            idle_since: AtomicU64::new(now.0),
            unread_since: AtomicU64::new(0),
            needs_reset: AtomicBool::new(false),
            opened: now,
            eviction: ConnectionEviction::default(),
            is_stream: AtomicBool::new(false),
            port_streams,
        })
    }

    /// Marks the connection as that of a stream, or ends that. Streams have a limit of their own, so
    /// they take nothing of their port's share, and are not evicted.
    pub fn set_stream(&self, is_stream: bool) {
        match (self.is_stream.swap(is_stream, Ordering::Relaxed), is_stream) {
            (false, true) => _ = self.port_streams.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.port_streams.fetch_sub(1, Ordering::Relaxed),
            (false, false) | (true, true) => {}
        }
    }

    pub fn state(&self) -> ConnectionState {
        let unread_since = self.unread_since.load(Ordering::Relaxed);
        if self.eviction.exempt.load(Ordering::Relaxed) || self.is_stream.load(Ordering::Relaxed) {
            ConnectionState::Exempt
        } else if unread_since != 0 {
            ConnectionState::Unread(Instant(unread_since))
        } else if self.in_flight.load(Ordering::Relaxed) > 0 {
            ConnectionState::Busy
        } else {
            ConnectionState::Idle(Instant(self.idle_since.load(Ordering::Relaxed)))
        }
    }

    /// Exempts the connection from eviction for the rest of its life.
    pub fn exempt_from_eviction(&self) {
        self.eviction.exempt.store(true, Ordering::Relaxed);
    }

    /// Signals the connection's task to close it, unless the task finds a request first.
    pub fn close_if_idle(&self) {
        self.eviction.if_idle.store(true, Ordering::Release);
        self.eviction.task.wake();
    }

    /// Signals the connection's task to close it unconditionally.
    pub fn cut(&self) {
        self.eviction.forced.store(true, Ordering::Release);
        self.eviction.task.wake();
    }

    /// Resolves when the connection is evicted. Poll it after the connection, so that a request
    /// that has just arrived is read first.
    pub async fn evicted(&self) {
        let ConnectionEviction {
            if_idle,
            forced,
            task,
            exempt: _,
        } = &self.eviction;

        std::future::poll_fn(|cx| {
            task.register(cx.waker());
            // Consume the signal. The load avoids a write in the common case that there is none.
            let close_requested =
                if_idle.load(Ordering::Acquire) && if_idle.swap(false, Ordering::AcqRel);
            let should_close = close_requested && matches!(self.state(), ConnectionState::Idle(_));
            if should_close || forced.load(Ordering::Acquire) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    pub fn needs_reset(&self) -> bool {
        self.needs_reset.load(Ordering::Relaxed)
    }

    /// Records that bytes have arrived.
    pub fn on_read(&self, now: impl FnOnce() -> Instant) {
        let starts_head = self.in_flight.load(Ordering::Relaxed) == 0
            && self.head_since.load(Ordering::Relaxed) == 0;
        if starts_head {
            self.head_since.store(now().0.max(1), Ordering::Relaxed);
        }
    }

    /// Records whether a write has to wait for the client.
    pub fn on_write(&self, is_blocked: bool, now: impl FnOnce() -> Instant) {
        let was_blocked = self.unread_since.load(Ordering::Relaxed) != 0;
        if is_blocked != was_blocked {
            let since = if is_blocked { now().0.max(1) } else { 0 };
            self.unread_since.store(since, Ordering::Relaxed);
        }
    }

    /// Records that the head of a request is complete.
    pub fn on_request(self: &Arc<Self>) -> RequestInFlight {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.head_since.store(0, Ordering::Relaxed);
        RequestInFlight(self.clone())
    }

    fn on_end(&self, now: Instant) {
        self.idle_since.store(now.0, Ordering::Relaxed);
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }

    /// Checks the connection's timeouts. `heads` says whether an incomplete head can be
    /// distinguished from other traffic.
    pub fn verdict(
        &self,
        now: Instant,
        limits: &ServerLimits,
        heads: HeadProgress,
    ) -> ConnectionVerdict {
        let has_elapsed = |since: u64, span: Duration| now.saturating_since(Instant(since)) >= span;

        let unread_since = self.unread_since.load(Ordering::Relaxed);
        if unread_since != 0 && has_elapsed(unread_since, limits.unread_timeout) {
            return ConnectionVerdict::Stuck;
        }
        if self.in_flight.load(Ordering::Relaxed) > 0 {
            return ConnectionVerdict::Keep;
        }

        let head_since = self.head_since.load(Ordering::Relaxed);
        if heads == HeadProgress::Visible && head_since != 0 {
            return if has_elapsed(head_since, limits.head_timeout) {
                ConnectionVerdict::Stuck
            } else {
                ConnectionVerdict::Keep
            };
        }

        if has_elapsed(self.idle_since.load(Ordering::Relaxed), limits.idle_timeout) {
            ConnectionVerdict::Idle
        } else {
            ConnectionVerdict::Keep
        }
    }
}

/// Whether the server can see that a head is incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeadProgress {
    /// HTTP/1.1: all bytes between two requests belong to a head.
    Visible,
    /// HTTP/2: the bytes may be other frames.
    Hidden,
}

impl RequestInFlight {
    pub fn connection(&self) -> &Arc<ConnectionActivity> {
        &self.0
    }

    /// Records whether a response that is delimited by the end of the connection is still
    /// incomplete.
    pub fn set_needs_reset(&self, needs_reset: bool) {
        self.0.needs_reset.store(needs_reset, Ordering::Relaxed);
    }
}

impl Drop for RequestInFlight {
    fn drop(&mut self) {
        self.0.on_end(callboard_base::clock::monotonic());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open_count::OpenCounter;

    const LIMITS: ServerLimits = ServerLimits {
        connections: 1,
        head: 1,
        head_timeout: Duration::from_secs(10),
        idle_timeout: Duration::from_secs(60),
        unread_timeout: Duration::MAX,
    };

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000)
    }

    #[test]
    fn a_counter_refuses_above_its_limit_and_does_not_count_refusals() {
        let counter = OpenCounter::new(2);
        let (first, second) = (
            counter.try_acquire().unwrap(),
            counter.try_acquire().unwrap(),
        );
        assert!(counter.try_acquire().is_none());
        assert_eq!(counter.count(), 2);
        drop(first);
        assert!(counter.try_acquire().is_some());
        drop(second);
        assert_eq!(counter.count(), 0);
    }

    #[test]
    fn a_connection_without_data_or_with_an_incomplete_head_is_stuck_after_the_head_time() {
        let activity = ConnectionActivity::new(at(1), Arc::default());
        assert_eq!(
            activity.verdict(at(10), &LIMITS, HeadProgress::Visible),
            ConnectionVerdict::Keep
        );
        assert_eq!(
            activity.verdict(at(11), &LIMITS, HeadProgress::Visible),
            ConnectionVerdict::Stuck
        );
        activity.on_request();
        activity.idle_since.store(at(20).0, Ordering::Relaxed);
        activity.on_read(|| at(50));
        activity.on_read(|| at(58));
        assert_eq!(
            activity.verdict(at(59), &LIMITS, HeadProgress::Visible),
            ConnectionVerdict::Keep
        );
        assert_eq!(
            activity.verdict(at(60), &LIMITS, HeadProgress::Visible),
            ConnectionVerdict::Stuck
        );
    }

    #[test]
    fn a_request_in_flight_has_no_time_limit() {
        let activity = ConnectionActivity::new(at(1), Arc::default());
        let request = activity.on_request();
        activity.on_read(|| at(2));
        assert_eq!(
            activity.verdict(at(100_000), &LIMITS, HeadProgress::Visible),
            ConnectionVerdict::Keep
        );
        drop(request);
        assert_eq!(activity.in_flight.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_connection_without_requests_is_idle_after_the_idle_time() {
        let activity = ConnectionActivity::new(at(1), Arc::default());
        drop(activity.on_request());
        activity.idle_since.store(at(5).0, Ordering::Relaxed);
        assert_eq!(
            activity.verdict(at(64), &LIMITS, HeadProgress::Visible),
            ConnectionVerdict::Keep
        );
        assert_eq!(
            activity.verdict(at(65), &LIMITS, HeadProgress::Visible),
            ConnectionVerdict::Idle
        );
    }

    #[test]
    fn other_frames_of_http2_do_not_count_as_an_incomplete_head() {
        let activity = ConnectionActivity::new(at(1), Arc::default());
        drop(activity.on_request());
        activity.idle_since.store(at(5).0, Ordering::Relaxed);
        activity.on_read(|| at(6));
        assert_eq!(
            activity.verdict(at(20), &LIMITS, HeadProgress::Hidden),
            ConnectionVerdict::Keep
        );
        assert_eq!(
            activity.verdict(at(65), &LIMITS, HeadProgress::Hidden),
            ConnectionVerdict::Idle
        );
    }
}
