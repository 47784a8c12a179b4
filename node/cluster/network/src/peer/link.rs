//! One link on the node that dialled it: a stream of messages to the peer, one from the peer, and
//! the calls that use them.
//!
//! A caller puts a frame into the queue and wakes the writer. The writer is the request body of the
//! stream. The HTTP/2 layer polls it whenever it can take more bytes, so all frames that wait by
//! then go into one message. A task of its own reads the peer's messages. Callers, writer and
//! reader share one short lock around [`CallTable`].

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::{Frame, Frames, Kind, Ping, TunnelPacket, TunnelStep};
use callboard_types::Timestamp;
use callboard_util::Instant;
use futures_util::Stream;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::assembly::ProtocolViolation;
use super::calls::{CallProgress, CallResult, CallSubmitError, CallTable};
use super::config::LaneLimits;
use super::counters::LinkCounters;
use super::error::PeerError;
use super::hello::HelloRefusal;
use super::offset::{OffsetEstimator, RoundTrip};

/// An outbound link to a peer, with the calls that are queued or in flight on it.
pub(super) struct PeerLink {
    state: Mutex<LinkState>,
    counters: Arc<LinkCounters>,
    offsets: Arc<Mutex<OffsetEstimator>>,
    /// Cancelled to end the connection at once.
    cut: CancellationToken,
    /// Cancelled when the link stops taking new calls.
    leaving: CancellationToken,
    /// Cancelled when the link has ended, for any reason.
    ended: CancellationToken,
    /// Whether the link was used since [`PeerLink::idle`] last checked.
    is_used: AtomicBool,
}

struct LinkState {
    calls: CallTable<oneshot::Sender<CallResult>>,
    /// This node's hello, until it is sent as the first message.
    hello: Option<Frame>,
    writer: Option<Waker>,
    /// The latest ping: its number, and this node's wall and monotonic clock when it was sent.
    ping: (u64, Timestamp, Instant),
}

impl PeerLink {
    pub fn new(
        limits: LaneLimits,
        hello: Frame,
        counters: Arc<LinkCounters>,
        offsets: Arc<Mutex<OffsetEstimator>>,
        cut: CancellationToken,
    ) -> Arc<Self> {
        let state = LinkState {
            calls: CallTable::new(limits),
            hello: Some(hello),
            writer: None,
            ping: (0, Timestamp::default(), Instant::ZERO),
        };

        Arc::new(Self {
            state: Mutex::new(state),
            counters,
            offsets,
            cut,
            leaving: CancellationToken::new(),
            ended: CancellationToken::new(),
            is_used: AtomicBool::new(false),
        })
    }

    /// The stream of messages to the peer.
    pub fn outbound(self: &Arc<Self>) -> LinkOutbound {
        LinkOutbound { link: self.clone() }
    }

    /// Queues a call. Takes the body only if the call is queued.
    pub fn submit(
        self: &Arc<Self>,
        kind: Kind,
        timeout: Duration,
        body: &mut Bytes,
    ) -> Result<PendingReply, CallSubmitError> {
        let timeout_ms = u32::try_from(timeout.as_millis())
            .unwrap_or(u32::MAX)
            .max(1);
        self.mark_used();

        let (sender, outcome) = oneshot::channel();
        let call = self
            .change_and_wake(|state| state.calls.submit(kind.into(), timeout_ms, body, sender))?;
        Ok(PendingReply {
            link: self.clone(),
            call,
            outcome,
            done: false,
        })
    }

    /// Queues a tunnel packet. Returns `false` if the link is ending or has too many packets
    /// queued.
    pub fn send_packet(&self, packet: TunnelPacket) -> bool {
        self.record_packet(&packet);
        self.change_and_wake(|state| state.calls.push_packet(packet))
    }

    /// Keeps the link from becoming [`idle`](Self::idle).
    pub fn mark_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Counts a tunnel packet as use of the link, since tunnels and gossip of other nodes may
    /// depend on it. Heartbeats do not count, because every link has them.
    fn record_packet(&self, packet: &TunnelPacket) {
        if packet.step() != TunnelStep::Beat {
            self.mark_used();
        }
    }

    /// Resolves after a whole `period` in which the link was not used and had no pending call.
    pub async fn idle(&self, period: Duration) {
        loop {
            tokio::time::sleep(period).await;
            let is_busy = self.pending() > 0;
            // A pending call also counts as use in the next period.
            let was_used = self.is_used.swap(is_busy, Ordering::Relaxed);
            if !was_used && !is_busy {
                return;
            }
        }
    }

    /// Requests the peer's time, to measure the clock offset.
    pub fn ping(&self) {
        let (wall, now) = (clock::system(), clock::monotonic());
        self.change_and_wake(|state| {
            let (last_number, _, _) = state.ping;
            let number = last_number + 1;
            state.ping = (number, wall, now);
            state.calls.push_control(Content::Ping(Ping { number }));
        });
    }

    /// Handles a message of the peer. Fails when the peer broke the protocol. Returns a refusal
    /// when the peer takes no new calls; it still responds to those it has accepted.
    pub fn on_frames(&self, message: Frames) -> Result<Option<HelloRefusal>, ProtocolViolation> {
        self.counters.record_received(&message);

        let mut outcomes = Vec::with_capacity(message.frames.len());
        let mut result = Ok(None);
        {
            let mut state = self.state.lock();
            for Frame { call, content } in message.frames {
                match content {
                    // A frame of a later minor version. Such frames may be ignored.
                    None => {}
                    Some(Content::Pong(pong)) => {
                        self.on_pong(&state.ping, pong.number, Timestamp(pong.wall))
                    }
                    Some(Content::Tunnel(packet)) => self.record_packet(&packet),
                    Some(Content::Refusal(refusal)) => {
                        result = Ok(Some(HelloRefusal::from_wire(&refusal)))
                    }
                    Some(content) => match state.calls.on_frame(call, content) {
                        Ok(outcome) => outcomes.extend(outcome),
                        Err(violation) => {
                            result = Err(violation);
                            break;
                        }
                    },
                }
            }
        }

        for (waiter, outcome) in outcomes {
            // The caller may have left just now.
            let _ = waiter.send(outcome);
        }

        if let Ok(Some(_)) = &result {
            self.retire();
        }
        result
    }

    fn on_pong(&self, ping: &(u64, Timestamp, Instant), number: u64, peer_wall: Timestamp) {
        let (last, sent_wall, sent_at) = *ping;
        if number == last {
            self.offsets.lock().add(RoundTrip {
                sent_wall,
                sent_at,
                received_at: clock::monotonic(),
                peer_wall,
            });
        }
    }

    /// Stops accepting new calls. The link ends when its pending calls are complete.
    pub fn retire(&self) {
        // Under one lock: the reader ends a leaving link that has no calls, so no call may slip in
        // between.
        self.change_and_wake(|state| {
            self.leaving.cancel();
            state.calls.retire();
        });
    }

    /// Resolves when the link stops taking new calls.
    pub async fn leaving(&self) {
        self.leaving.cancelled().await;
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.is_cancelled()
    }

    /// Sends the peer the reason why this node refuses it, and nothing else.
    pub fn refuse(&self, refusal: &HelloRefusal) {
        self.leaving.cancel();
        self.change_and_wake(|state| {
            state
                .calls
                .push_control(Content::Refusal(refusal.to_wire()));
            state.calls.retire();
        });
    }

    /// Returns the token whose cancellation ends the connection immediately.
    pub fn cut_token(&self) -> CancellationToken {
        self.cut.clone()
    }

    /// Resolves when the link must end at once.
    pub async fn wait_for_cut(&self) {
        self.cut.cancelled().await;
    }

    /// Ends the link and fails all its pending calls.
    pub fn end(&self, reason: &str) {
        let ended = self.change_and_wake(|state| state.calls.end());
        for (waiter, progress) in ended {
            let error = match progress {
                CallProgress::Unsent => PeerError::NotSent(format!("the link ended: {reason}")),
                CallProgress::Sent => PeerError::Lost(reason.to_owned()),
            };
            let _ = waiter.send(Err(error));
        }

        self.cut.cancel();
        self.ended.cancel();
    }

    /// Resolves when the link has ended.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// The number of calls that await a response.
    pub fn pending(&self) -> usize {
        self.state.lock().calls.pending()
    }

    /// Changes the state and wakes the writer if it waits for a change.
    fn change_and_wake<T>(&self, change: impl FnOnce(&mut LinkState) -> T) -> T {
        let (result, writer) = {
            let mut state = self.state.lock();
            (change(&mut state), state.writer.take())
        };
        if let Some(writer) = writer {
            writer.wake();
        }
        result
    }
}

/// The messages to the peer: first the hello, then the frames that wait.
pub(super) struct LinkOutbound {
    link: Arc<PeerLink>,
}

impl Stream for LinkOutbound {
    type Item = Frames;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frames>> {
        let mut state = self.link.state.lock();
        ready!(state.calls.poll_gathered(cx));

        let batch = match state.hello.take() {
            Some(hello) => Some(Frames {
                frames: vec![hello],
            }),
            None => state.calls.next_batch(),
        };
        if let Some(batch) = batch {
            drop(state);
            self.link.counters.record_sent(&batch);
            return Poll::Ready(Some(batch));
        }

        if state.calls.has_sent_all() {
            return Poll::Ready(None);
        }
        match &mut state.writer {
            Some(writer) => writer.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

/// A call that awaits its response. Dropping it notifies the peer that the caller has left.
pub(super) struct PendingReply {
    link: Arc<PeerLink>,
    call: u64,
    outcome: oneshot::Receiver<CallResult>,
    done: bool,
}

impl PendingReply {
    /// Waits for the response until `deadline`. After a timeout, the error says whether the call
    /// was sent.
    pub async fn wait_until(mut self, deadline: tokio::time::Instant) -> CallResult {
        let result = tokio::time::timeout_at(deadline, &mut self.outcome).await;
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(_) => match self.abandon() {
                Some(CallProgress::Unsent) => {
                    return Err(PeerError::NotSent(
                        "its time was up while it waited in the queue".to_owned(),
                    ));
                }
                Some(CallProgress::Sent) => return Err(PeerError::TimedOut),
                // The call ended just as it timed out, so its outcome is about to arrive.
                None => (&mut self.outcome).await,
            },
        };

        self.done = true;
        // Each place that removes a waiter from the table sends to it, so this error should not
        // occur.
        outcome.unwrap_or_else(|_| Err(PeerError::Lost("the link has ended".to_owned())))
    }

    /// Gives up on the call, and returns how far it got if it was still pending.
    fn abandon(&mut self) -> Option<CallProgress> {
        self.done = true;
        self.link
            .change_and_wake(|state| state.calls.cancel(self.call))
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if !self.done {
            self.abandon();
        }
    }
}
