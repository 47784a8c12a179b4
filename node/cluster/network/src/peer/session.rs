//! The accepting side of a link: receives calls, runs their handlers, and sends the responses.
//!
//! A call occupies one of the link's slots from its beginning until its response was handed to the
//! stream. So a peer that sends calls and reads no responses runs out of slots, and this node keeps
//! a limited amount of data for it. Further calls are refused immediately. The refusals are limited
//! too: this node stops reading while too many responses are queued.
//!
//! Calls begin in order on the task that reads the link. A call moves to its own task only if it is
//! not ready on the first poll. It is cancelled with its caller only if the handler was registered
//! as cancellable. A turn of an actor always runs to completion.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::shares::FairPermit;
use callboard_base::tasks::{self, Tasks};
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::{Frame, Frames, Pong, TunnelPacket};
use callboard_types::ErrorClass;
use futures_util::Stream;
use futures_util::future::{AbortHandle, BoxFuture, CatchUnwind, FutureExt as _, abortable};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

use super::assembly::{BodyAssembler, FirstFrame, ProtocolViolation};
use super::backlog::ResponseBacklog;
use super::config::LaneLimits;
use super::counters::{LinkCounters, increment};
use super::error::PeerFailure;
use super::handlers::{HandlerEntry, PeerCall, PeerHandlers};
use super::hello::{HelloRefusal, PeerId};
use super::messages::CallCancellation;
use super::outbox::{FrameHead, FrameOutbox};
use crate::mtls::SecuredLinks;

/// The place of a link among all links, and among those of enrolled gateways.
type LinkPermits = (tokio::sync::OwnedSemaphorePermit, Option<FairPermit>);
type PeerHandlerResult = Result<Bytes, PeerFailure>;
type PendingWork = CatchUnwind<AssertUnwindSafe<BoxFuture<'static, PeerHandlerResult>>>;

/// An accepted link, with its running calls and queued responses.
pub(super) struct PeerSession {
    peer: Arc<PeerId>,
    /// `None` for a full member.
    backlog: Option<ResponseBacklog>,
    limits: LaneLimits,
    handlers: Arc<PeerHandlers>,
    tasks: Tasks,
    counters: Arc<LinkCounters>,
    state: Mutex<SessionState>,
    /// Notified when the outbox has capacity for more responses again.
    capacity_freed: Notify,
}

struct SessionState {
    outbox: FrameOutbox,
    /// The number of calls whose handlers are running.
    running: usize,
    /// Running calls that end when their callers leave.
    cancellable: HashMap<u64, AbortHandle>,
    phase: SessionPhase,
    writer: Option<Waker>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum SessionPhase {
    Open,
    /// No new call begins, for this reason. Running calls still get their responses.
    Dismissed(String),
    /// The peer sends no more. The stream ends when all running calls have their responses.
    Ending,
    /// The peer broke the protocol. The stream ends with this error.
    Violated(ProtocolViolation),
    Ended,
}

/// What a request contains besides its body.
pub(super) struct RequestHead {
    kind: i32,
    timeout: Duration,
}

impl PeerSession {
    pub fn new(
        (peer, backlog): (Arc<PeerId>, Option<ResponseBacklog>),
        limits: LaneLimits,
        handlers: Arc<PeerHandlers>,
        tasks: Tasks,
        counters: Arc<LinkCounters>,
        hello: Frame,
    ) -> Arc<Self> {
        let mut outbox = FrameOutbox::default();
        outbox.push_control(hello);
        let state = SessionState {
            outbox,
            running: 0,
            cancellable: HashMap::new(),
            phase: SessionPhase::Open,
            writer: None,
        };

        Arc::new(Self {
            peer,
            backlog,
            limits,
            handlers,
            tasks,
            counters,
            state: Mutex::new(state),
            capacity_freed: Notify::new(),
        })
    }

    pub fn peer(&self) -> &Arc<PeerId> {
        &self.peer
    }

    /// Creates the assembler for request bodies that come in parts. The task that reads the link
    /// owns it.
    pub fn new_assembler(&self) -> BodyAssembler<RequestHead> {
        BodyAssembler::new(self.limits.max_body, self.limits.assembling_bytes)
    }

    /// Waits until few enough responses are queued that another message can be read.
    pub async fn wait_for_capacity(&self) {
        loop {
            let notified = self.capacity_freed.notified();
            if !self.is_congested(&self.state.lock()) {
                return;
            }
            notified.await;
        }
    }

    fn is_congested(&self, state: &SessionState) -> bool {
        let waiting = state.outbox.calls();
        waiting > self.limits.handlers.saturating_mul(2)
            || state.outbox.bytes() > self.limits.assembling_bytes
    }

    /// Handles a message of the peer.
    pub fn on_frames(
        self: &Arc<Self>,
        assembler: &mut BodyAssembler<RequestHead>,
        message: Frames,
    ) -> Result<(), ProtocolViolation> {
        self.counters.record_received(&message);

        let mut responses = Vec::with_capacity(message.frames.len());
        let mut result = Ok(());
        for Frame { call, content } in message.frames {
            // A frame of a later minor version. Such frames may be ignored.
            let Some(content) = content else { continue };
            if let Err(violation) = self.on_frame(assembler, call, content, &mut responses) {
                result = Err(violation);
                break;
            }
        }

        if !responses.is_empty() {
            self.change_and_wake(|state| {
                for (call, outcome) in responses.drain(..) {
                    state.queue_response(call, outcome);
                }
            });
        }
        result
    }

    /// Handles one frame. Responses that are ready immediately are added to `responses`.
    fn on_frame(
        self: &Arc<Self>,
        assembler: &mut BodyAssembler<RequestHead>,
        call: u64,
        content: Content,
        responses: &mut Vec<(u64, PeerHandlerResult)>,
    ) -> Result<(), ProtocolViolation> {
        match content {
            Content::Request(request) => {
                let timeout = Duration::from_millis(request.timeout_ms.into());
                let head = RequestHead {
                    kind: request.kind,
                    timeout,
                };
                match assembler.begin(call, head, request.length, request.body)? {
                    FirstFrame::Whole(head, body) => {
                        responses.extend(self.begin_call(call, head, body))
                    }
                    FirstFrame::Open => {}
                    FirstFrame::TooLarge(_) => {
                        let text = format!(
                            "the body has {} bytes, and at most {} are allowed",
                            request.length, self.limits.max_body
                        );
                        let failure = PeerFailure::transport(ErrorClass::Rejected, text);
                        responses.push((call, Err(failure)));
                    }
                    FirstFrame::NoCapacity(_) => {
                        responses.push((call, Err(self.busy("too many large bodies at once"))))
                    }
                }
            }
            Content::Part(part) => {
                if let Some((head, body)) = assembler.add_part(call, &part.body)? {
                    responses.extend(self.begin_call(call, head, body));
                }
            }
            Content::Cancel(_) => {
                assembler.drop_call(call);
                let mut state = self.state.lock();
                state.outbox.drop_remainder(call);
                if let Some(abort) = state.cancellable.remove(&call) {
                    abort.abort();
                }
            }
            Content::Ping(ping) => {
                let pong = Content::Pong(Pong {
                    number: ping.number,
                    wall: clock::system().as_micros(),
                });
                self.change_and_wake(|state| {
                    state.outbox.push_control(Frame {
                        call: 0,
                        content: Some(pong),
                    })
                });
            }
            // `CarrierLink` handles it.
            Content::Tunnel(_) => {}
            Content::Hello(_) | Content::Response(_) | Content::Pong(_) | Content::Refusal(_) => {
                return Err(ProtocolViolation(
                    "a frame that the dialling side does not send",
                ));
            }
        }
        Ok(())
    }

    /// Begins a call. Returns its outcome if that is known at once.
    fn begin_call(
        self: &Arc<Self>,
        call: u64,
        head: RequestHead,
        body: Bytes,
    ) -> Option<(u64, PeerHandlerResult)> {
        let Some(entry) = self.handlers.get(head.kind, &body) else {
            let failure = PeerFailure::transport(
                ErrorClass::Rejected,
                format!("calls of kind {} are not served", head.kind),
            );
            return Some((call, Err(failure)));
        };
        if let Err(failure) = self.take_slot() {
            return Some((call, Err(failure)));
        }

        let mut work = self.invoke_handler(entry, &head, body);
        // A no-op waker is enough: work that is not ready is polled again by its own task.
        match work.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => {
                self.state.lock().running -= 1;
                return Some((call, self.count_response(flatten_panic(outcome))));
            }
            Poll::Pending => {}
        }

        match entry.cancellation {
            CallCancellation::RunToCompletion => {
                let slot = HandlerSlot {
                    session: self.clone(),
                    call,
                };
                self.tasks
                    .spawn(tasks::TaskKind::Work, "peer-call", async move {
                        let outcome = flatten_panic(work.await);
                        slot.respond(outcome);
                    });
            }
            CallCancellation::CancelWithCaller => {
                let (work, abort) = abortable(work);
                if let Some(earlier) = self.state.lock().cancellable.insert(call, abort) {
                    // The peer has used a call number twice and could not tell the two responses
                    // apart, so the earlier call is aborted.
                    earlier.abort();
                }

                let slot = HandlerSlot {
                    session: self.clone(),
                    call,
                };
                self.tasks
                    .spawn(tasks::TaskKind::Work, "peer-call", async move {
                        // If the caller has left or the call has timed out, no response is needed.
                        if let Ok(Ok(outcome)) = tokio::time::timeout(head.timeout, work).await {
                            slot.respond(flatten_panic(outcome));
                        }
                    });
            }
        }

        None
    }

    /// Invokes the handler, and catches panics of both the handler and its future.
    fn invoke_handler(&self, entry: &HandlerEntry, head: &RequestHead, body: Bytes) -> PendingWork {
        let call = PeerCall {
            from: self.peer.clone(),
            kind: entry.kind,
            body,
            timeout: head.timeout,
        };

        let invoked = std::panic::catch_unwind(AssertUnwindSafe(|| entry.handler.handle(call)));
        let work = invoked
            .unwrap_or_else(|panic| Box::pin(async move { Err(failure_from_panic(&*panic)) }));
        AssertUnwindSafe(work).catch_unwind()
    }

    fn take_slot(&self) -> Result<(), PeerFailure> {
        let mut state = self.state.lock();
        if let SessionPhase::Dismissed(reason) = &state.phase {
            return Err(self.busy(reason));
        }
        if state.running + state.outbox.calls() >= self.limits.handlers {
            return Err(self.busy("too many calls are running"));
        }

        if self.backlog.as_ref().is_some_and(ResponseBacklog::is_full) {
            return Err(self.busy("too many responses wait for the gateways of this namespace"));
        }

        state.running += 1;
        Ok(())
    }

    /// Adds a response to the backlog of an enrolled gateway, or replaces it if that overflows.
    fn count_response(&self, outcome: PeerHandlerResult) -> PeerHandlerResult {
        let Some(backlog) = &self.backlog else {
            return outcome;
        };

        backlog.admit(outcome?).ok_or_else(|| {
            let text = "the response was dropped, because too many others wait";
            PeerFailure::transport(ErrorClass::Unknown, text)
        })
    }

    fn busy(&self, reason: &str) -> PeerFailure {
        increment(&self.counters.calls_busy);
        PeerFailure::transport(ErrorClass::Busy, reason)
    }

    /// Queues a tunnel packet. Returns `false` if the link is ending or has too many packets
    /// queued.
    pub fn send_packet(&self, packet: TunnelPacket) -> bool {
        self.change_and_wake(|state| {
            state.phase == SessionPhase::Open && state.outbox.push_packet(packet)
        })
    }

    /// Stops accepting calls and notifies the peer, which can then call another node.
    pub fn dismiss(&self, refusal: &HelloRefusal) {
        self.change_and_wake(|state| {
            if state.phase == SessionPhase::Open {
                state.phase = SessionPhase::Dismissed(refusal.text.clone());
                let refusal_frame = Content::Refusal(refusal.to_wire());
                state.outbox.push_control(Frame {
                    call: 0,
                    content: Some(refusal_frame),
                });
            }
        });
    }

    /// Records that the peer has ended its side of the stream.
    pub fn on_peer_finished(&self) {
        self.change_and_wake(|state| match state.phase {
            SessionPhase::Open | SessionPhase::Dismissed(_) => state.phase = SessionPhase::Ending,
            SessionPhase::Ending | SessionPhase::Violated(_) | SessionPhase::Ended => {}
        });
    }

    /// Ends the session because the peer has violated the protocol.
    pub fn on_violation(&self, violation: ProtocolViolation) {
        self.end_as(SessionPhase::Violated(violation));
    }

    /// Ends the session: drops its queued responses and aborts its cancellable calls.
    pub fn end(&self) {
        self.end_as(SessionPhase::Ended);
    }

    fn end_as(&self, phase: SessionPhase) {
        let cancellable = self.change_and_wake(|state| {
            if state.phase != SessionPhase::Ended {
                state.phase = phase;
            }
            state.outbox = FrameOutbox::default();
            std::mem::take(&mut state.cancellable)
        });

        cancellable.into_values().for_each(|abort| abort.abort());
        self.capacity_freed.notify_one();
    }

    /// Changes the state and wakes the writer if it waits for a change.
    fn change_and_wake<T>(&self, change: impl FnOnce(&mut SessionState) -> T) -> T {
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

impl SessionState {
    fn queue_response(&mut self, call: u64, outcome: PeerHandlerResult) {
        match self.phase {
            SessionPhase::Open | SessionPhase::Dismissed(_) | SessionPhase::Ending => {}
            // The stream has ended, so the response cannot be sent.
            SessionPhase::Violated(_) | SessionPhase::Ended => return,
        }

        match outcome {
            Ok(body) => self.outbox.push(call, FrameHead::Response, body),
            Err(failure) => {
                self.outbox
                    .push(call, FrameHead::Failure(failure.to_wire()), failure.detail)
            }
        }
    }
}

/// A call whose handler runs. Its slot is free again when this is dropped.
struct HandlerSlot {
    session: Arc<PeerSession>,
    call: u64,
}

impl HandlerSlot {
    fn respond(self, outcome: PeerHandlerResult) {
        let outcome = self.session.count_response(outcome);
        self.session
            .change_and_wake(|state| state.queue_response(self.call, outcome));
    }
}

impl Drop for HandlerSlot {
    fn drop(&mut self) {
        self.session.change_and_wake(|state| {
            state.running -= 1;
            state.cancellable.remove(&self.call);
        });
    }
}

fn flatten_panic(
    outcome: Result<PeerHandlerResult, Box<dyn std::any::Any + Send>>,
) -> PeerHandlerResult {
    outcome.unwrap_or_else(|panic| Err(failure_from_panic(&*panic)))
}

fn failure_from_panic(panic: &(dyn std::any::Any + Send)) -> PeerFailure {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    tracing::error!(panic = text, "the handler of another node's call panicked");

    // The handler may have had an effect before it panicked.
    PeerFailure::transport(ErrorClass::Unknown, "the handler of the call panicked")
}

/// The messages to the peer: those of a session, or a single refusal.
pub(super) enum SessionOutbound {
    Session(SessionGuard),
    Refusal(Option<Frame>),
}

/// Ends the session when the stream is dropped.
pub(super) struct SessionGuard {
    session: Arc<PeerSession>,
    /// Counts the link as open until the stream ends.
    _link: LinkPermits,
    /// The node's mTLS state, if it has mTLS and this link is unencrypted. The stream ends when the
    /// node is no longer permissive, that is, has completed its switch to mTLS.
    permitted_by: Option<SecuredLinks>,
}

impl SessionOutbound {
    pub fn session(
        session: Arc<PeerSession>,
        link: LinkPermits,
        permitted_by: Option<SecuredLinks>,
    ) -> Self {
        Self::Session(SessionGuard {
            session,
            _link: link,
            permitted_by,
        })
    }

    pub fn refusal(refusal: &HelloRefusal) -> Self {
        Self::Refusal(Some(Frame {
            call: 0,
            content: Some(Content::Refusal(refusal.to_wire())),
        }))
    }
}

impl Stream for SessionOutbound {
    type Item = Result<Frames, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.get_mut() {
            Self::Refusal(frame) => Poll::Ready(frame.take().map(|frame| {
                Ok(Frames {
                    frames: vec![frame],
                })
            })),
            Self::Session(guard) => {
                let batch = ready!(guard.session.poll_batch(cx));
                // End an unencrypted stream as soon as mTLS is required. Its connection closes only
                // a moment later, and a response sent in the meantime could leak the cluster's
                // keys.
                let is_permitted = guard
                    .permitted_by
                    .as_ref()
                    .is_none_or(SecuredLinks::is_permissive);
                Poll::Ready(batch.filter(|_| is_permitted))
            }
        }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.session.end();
    }
}

impl PeerSession {
    fn poll_batch(&self, cx: &mut Context<'_>) -> Poll<Option<Result<Frames, Status>>> {
        let mut state = self.state.lock();
        ready!(state.outbox.poll_gathered(cx));

        let was_congested = self.is_congested(&state);
        if let Some(batch) = state.outbox.next_batch() {
            let has_drained = was_congested && !self.is_congested(&state);
            drop(state);
            if has_drained {
                self.capacity_freed.notify_one();
            }
            self.counters.record_sent(&batch);
            return Poll::Ready(Some(Ok(batch)));
        }

        match &state.phase {
            SessionPhase::Open | SessionPhase::Dismissed(_) => {}
            SessionPhase::Ending if state.running > 0 => {}
            SessionPhase::Ending | SessionPhase::Ended => return Poll::Ready(None),
            SessionPhase::Violated(violation) => {
                let status = Status::invalid_argument(violation.to_string());
                state.phase = SessionPhase::Ended;
                return Poll::Ready(Some(Err(status)));
            }
        }

        match &mut state.writer {
            Some(writer) => writer.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}
