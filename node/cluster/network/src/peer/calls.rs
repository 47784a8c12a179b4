//! The calls of one link, at the node that makes them: which calls wait to be sent, and which wait
//! for a response.
//!
//! The table has no clock or channel of its own; `link` drives it. `W` is the value that receives
//! the outcome of a call. When its link ends or its time is up, a call that is still *unsent*
//! certainly had no effect. Any other call may have had one. This type hands frames to the stream
//! and also ends the link, and its owner calls both methods under one lock. So it is always certain
//! whether a call was unsent.

use std::collections::HashMap;
use std::task::{Context, Poll};

use bytes::Bytes;
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::{Cancel, Failure as WireFailure, Frame, Frames, TunnelPacket};

use super::assembly::{BodyAssembler, FirstFrame, ProtocolViolation};
use super::config::LaneLimits;
use super::error::{PeerError, PeerFailure};
use super::outbox::{FrameHead, FrameOutbox};

pub(super) type CallResult = Result<Bytes, PeerError>;

/// The queued and in-flight calls of one outgoing link.
#[derive(Debug)]
pub(super) struct CallTable<W> {
    outbox: FrameOutbox,
    /// Calls without a response, sent or unsent.
    pending: HashMap<u64, W>,
    responses: BodyAssembler<Option<WireFailure>>,
    /// The number of the latest call.
    last_call: u64,
    limits: LaneLimits,
    phase: CallPhase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallPhase {
    Open,
    /// Takes no new calls. Calls that have begun still get their responses.
    Retired,
    Ended,
}

/// Why a call could not be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallSubmitError {
    /// This limit is reached.
    Full(&'static str),
    /// This link takes no new calls. Another link may.
    Closed,
}

/// How far a call had come when it ended without a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallProgress {
    /// No byte of it left the queue.
    Unsent,
    /// The call was handed to the stream, at least in part.
    Sent,
}

impl<W> CallTable<W> {
    pub fn new(limits: LaneLimits) -> Self {
        let responses = BodyAssembler::new(limits.max_body, limits.assembling_bytes);
        Self {
            outbox: FrameOutbox::default(),
            pending: HashMap::new(),
            responses,
            last_call: 0,
            limits,
            phase: CallPhase::Open,
        }
    }

    /// Queues a call and returns its number. Takes the body only if the call is queued.
    pub fn submit(
        &mut self,
        kind: i32,
        timeout_ms: u32,
        body: &mut Bytes,
        waiter: W,
    ) -> Result<u64, CallSubmitError> {
        if self.phase != CallPhase::Open {
            return Err(CallSubmitError::Closed);
        }
        if self.pending.len() >= self.limits.pending_calls {
            return Err(CallSubmitError::Full("calls in flight"));
        }
        if self.outbox.calls() >= self.limits.queued_calls {
            return Err(CallSubmitError::Full("calls in the queue"));
        }
        let bytes = self.outbox.bytes();
        if bytes > 0 && bytes.saturating_add(body.len()) > self.limits.queued_bytes {
            return Err(CallSubmitError::Full("bytes in the queue"));
        }

        self.last_call += 1;
        self.outbox.push(
            self.last_call,
            FrameHead::Request { kind, timeout_ms },
            std::mem::take(body),
        );
        self.pending.insert(self.last_call, waiter);
        Ok(self.last_call)
    }

    pub fn push_control(&mut self, content: Content) {
        self.outbox.push_control(Frame {
            call: 0,
            content: Some(content),
        });
    }

    /// Queues a packet of a tunnel. Returns `false` if the link is ending, or has too many packets
    /// queued.
    pub fn push_packet(&mut self, packet: TunnelPacket) -> bool {
        self.phase == CallPhase::Open && self.outbox.push_packet(packet)
    }

    /// Polls the outbox for a batch: see [`FrameOutbox::poll_gathered`].
    pub fn poll_gathered(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.outbox.poll_gathered(cx)
    }

    /// Takes the next message for the stream.
    pub fn next_batch(&mut self) -> Option<Frames> {
        self.outbox.next_batch()
    }

    /// Whether the stream to the peer can end.
    pub fn has_sent_all(&self) -> bool {
        match self.phase {
            CallPhase::Open => false,
            CallPhase::Retired => self.outbox.is_empty(),
            CallPhase::Ended => true,
        }
    }

    /// Handles a frame from the peer. Returns the outcome of a call that ends with it.
    pub fn on_frame(
        &mut self,
        call: u64,
        content: Content,
    ) -> Result<Option<(W, CallResult)>, ProtocolViolation> {
        match content {
            Content::Response(response) => {
                if self.outbox.is_unsent(call) {
                    return Err(ProtocolViolation("an answer to a call that was not sent"));
                }

                let length = response.length;
                match self
                    .responses
                    .begin(call, response.failure, length, response.body)?
                {
                    FirstFrame::Whole(head, body) => Ok(self.complete(call, head, body)),
                    FirstFrame::Open => {
                        if !self.pending.contains_key(&call) {
                            // The caller has cancelled the call.
                            self.responses.drop_call(call);
                        }
                        Ok(None)
                    }
                    FirstFrame::TooLarge(_) | FirstFrame::NoCapacity(_) => {
                        let lost = PeerError::Lost(format!(
                            "the answer has {length} bytes, which is more than this node takes"
                        ));
                        Ok(self.remove_call(call).map(|waiter| (waiter, Err(lost))))
                    }
                }
            }
            Content::Part(part) => match self.responses.add_part(call, &part.body)? {
                Some((head, body)) => Ok(self.complete(call, head, body)),
                None => Ok(None),
            },
            Content::Hello(_) | Content::Request(_) | Content::Cancel(_) | Content::Ping(_) => Err(
                ProtocolViolation("a frame that the dialled side does not send"),
            ),
            // `PeerLink` and `CarrierLink` handle these.
            Content::Refusal(_) | Content::Pong(_) | Content::Tunnel(_) => Ok(None),
        }
    }

    fn complete(
        &mut self,
        call: u64,
        failure: Option<WireFailure>,
        body: Bytes,
    ) -> Option<(W, CallResult)> {
        let waiter = self.remove_call(call)?;
        let outcome = match failure {
            None => Ok(body),
            Some(head) => Err(PeerError::Refused(PeerFailure::from_wire(head, body))),
        };
        Some((waiter, outcome))
    }

    /// Cancels a call whose caller has stopped waiting, and returns how far the call had come.
    /// `None` when the call has ended already: then its outcome was sent to the waiter.
    pub fn cancel(&mut self, call: u64) -> Option<CallProgress> {
        self.pending.remove(&call)?;
        if self.outbox.withdraw(call) {
            return Some(CallProgress::Unsent);
        }

        self.outbox.drop_remainder(call);
        self.responses.drop_call(call);
        if self.phase == CallPhase::Open {
            self.outbox.push_control(Frame {
                call,
                content: Some(Content::Cancel(Cancel {})),
            });
        }
        Some(CallProgress::Sent)
    }

    /// Stops accepting new calls.
    pub fn retire(&mut self) {
        if self.phase == CallPhase::Open {
            self.phase = CallPhase::Retired;
        }
    }

    /// Handles the end of the stream. Returns every open call and how far it had come.
    pub fn end(&mut self) -> Vec<(W, CallProgress)> {
        self.phase = CallPhase::Ended;
        let outbox = std::mem::take(&mut self.outbox);

        let progress = |call| {
            if outbox.is_unsent(call) {
                CallProgress::Unsent
            } else {
                CallProgress::Sent
            }
        };
        self.pending
            .drain()
            .map(|(call, waiter)| (waiter, progress(call)))
            .collect()
    }

    /// The number of calls without a response.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    fn remove_call(&mut self, call: u64) -> Option<W> {
        // The peer may respond before it has the whole request. The rest need not be sent.
        self.outbox.drop_remainder(call);
        self.responses.drop_call(call);
        self.pending.remove(&call)
    }
}

#[cfg(test)]
mod tests;
