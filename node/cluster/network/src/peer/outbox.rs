//! Queues the outgoing frames of one stream, and batches them into messages.
//!
//! All frames that wait are sent together: under load one message carries many frames and its cost
//! is paid once. Small bodies are sent whole and in order. A body above [`MAX_PART_BYTES`] is sent
//! in parts, one part per message, and a few large bodies take turns. So a small call waits for one
//! part of a large body, not for the whole.
//!
//! A call is *unsent* until [`FrameOutbox::next_batch`] has returned its first frame. This decides
//! between "not sent" and "lost" (`calls`), so there is exactly one place where a frame leaves the
//! queue.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::{Failure, Frame, Frames, Part, Request, Response, TunnelPacket};

/// The maximum number of body bytes in one frame.
pub(super) const MAX_PART_BYTES: usize = 64 << 10;
/// A message is complete when it has this many bytes or frames. It is then shorter than
/// [`MAX_MESSAGE`].
const BATCH_BYTES: usize = 64 << 10;
const BATCH_FRAMES: usize = 512;
/// The maximum size of a message that either side accepts, in bytes.
pub(super) const MAX_MESSAGE: usize = 256 << 10;
/// The maximum size of a frame without its body and text, in bytes.
const FRAME_OVERHEAD: usize = 64;
/// The maximum number of large bodies that are sent at the same time. The peer assembles as many.
pub(super) const MAX_BODIES_IN_FLIGHT: usize = 4;
/// The maximum number of queued control frames. Further ones are dropped, which does no harm.
const MAX_CONTROL_FRAMES: usize = 1_024;
/// The maximum size of a tunnel packet, in bytes.
pub(super) const MAX_PACKET: usize = 24 << 10;
/// The maximum total size of queued packets. Further ones are refused, which ends their tunnels.
const MAX_QUEUED_PACKET_BYTES: usize = 16 << 20;
/// The number of empty entries that may stay in the queue before it is cleaned up.
const SWEEP_THRESHOLD: usize = 64;

/// What the first frame contains besides the body.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum FrameHead {
    Request { kind: i32, timeout_ms: u32 },
    Response,
    Failure(Failure),
}

impl FrameHead {
    fn into_frame(self, call: u64, length: usize, body: Bytes) -> Frame {
        let length = length as u64;
        let content = match self {
            FrameHead::Request { kind, timeout_ms } => Content::Request(Request {
                kind,
                timeout_ms,
                length,
                body,
            }),
            FrameHead::Response => Content::Response(Response {
                failure: None,
                length,
                body,
            }),
            FrameHead::Failure(failure) => Content::Response(Response {
                failure: Some(failure),
                length,
                body,
            }),
        };

        Frame {
            call,
            content: Some(content),
        }
    }

    fn size(&self) -> usize {
        match self {
            FrameHead::Request { .. } | FrameHead::Response => FRAME_OVERHEAD,
            FrameHead::Failure(failure) => FRAME_OVERHEAD + failure.text.len(),
        }
    }
}

#[derive(Debug)]
struct WaitingBody {
    call: u64,
    /// The head and body, or `None` after the call was withdrawn.
    payload: Option<(FrameHead, Bytes)>,
}

#[derive(Debug)]
struct BodyRemainder {
    call: u64,
    body: Bytes,
}

/// The send queue of one stream.
#[derive(Debug, Default)]
pub(super) struct FrameOutbox {
    control: VecDeque<Frame>,
    /// Packets of tunnels, and the sum of their sizes.
    packets: VecDeque<TunnelPacket>,
    packet_bytes: usize,
    /// Bodies that fit into one frame.
    small: VecDeque<WaitingBody>,
    /// The number of entries in `small` whose call was withdrawn.
    withdrawn: usize,
    /// Unsent bodies that need several frames.
    large: VecDeque<(u64, FrameHead, Bytes)>,
    /// The remaining bytes of bodies whose first part was sent.
    remainders: VecDeque<BodyRemainder>,
    bytes: usize,
    /// Whether the writer has yielded to other tasks, and has found frames ever since.
    has_gathered: bool,
}

impl FrameOutbox {
    /// Queues a call's body. If calls may be withdrawn, their numbers must increase.
    pub fn push(&mut self, call: u64, head: FrameHead, body: Bytes) {
        self.bytes += body.len();
        if body.len() <= MAX_PART_BYTES {
            self.small.push_back(WaitingBody {
                call,
                payload: Some((head, body)),
            });
        } else {
            self.large.push_back((call, head, body));
        }
    }

    /// Queues a frame that is sent before all calls. Drops it when too many wait.
    pub fn push_control(&mut self, frame: Frame) {
        if self.control.len() < MAX_CONTROL_FRAMES {
            self.control.push_back(frame);
        }
    }

    /// Queues a tunnel packet. Returns `false` if the queue is full.
    pub fn push_packet(&mut self, packet: TunnelPacket) -> bool {
        let has_capacity = self.packet_bytes < MAX_QUEUED_PACKET_BYTES;
        if has_capacity {
            self.packet_bytes += packet_size(&packet);
            self.packets.push_back(packet);
        }
        has_capacity
    }

    /// Number of bodies that wait, whole or in part.
    pub fn calls(&self) -> usize {
        self.small.len() - self.withdrawn + self.large.len() + self.remainders.len()
    }

    /// The total size of the queued bodies.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.control.is_empty() && self.calls() == 0
    }

    /// Whether no byte of `call` has left the queue.
    pub fn is_unsent(&self, call: u64) -> bool {
        self.small_index(call).is_some() || self.large_index(call).is_some()
    }

    /// Removes a call that is still unsent. Returns `false` if it is not.
    pub fn withdraw(&mut self, call: u64) -> bool {
        if let Some(index) = self.small_index(call) {
            if let Some((_, body)) = self.small[index].payload.take() {
                self.bytes -= body.len();
            }
            self.withdrawn += 1;
            self.sweep();
            return true;
        }

        let large = self
            .large_index(call)
            .and_then(|index| self.large.remove(index));
        if let Some((_, _, body)) = &large {
            self.bytes -= body.len();
        }
        large.is_some()
    }

    /// Removes the remaining parts of a body. The peer does not need them any more.
    pub fn drop_remainder(&mut self, call: u64) {
        if let Some(index) = self
            .remainders
            .iter()
            .position(|remainder| remainder.call == call)
            && let Some(remainder) = self.remainders.remove(index)
        {
            self.bytes -= remainder.body.len();
        }
    }

    /// Lets the other tasks that are ready run once before the first message, so that their frames
    /// leave with it. Otherwise the runtime would run the writer right after the task that has
    /// woken it, and each frame would cost a system call.
    pub fn poll_gathered(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let has_calls = self.calls() > 0;
        let had_gathered = std::mem::replace(&mut self.has_gathered, has_calls);
        if has_calls && !had_gathered {
            pin!(tokio::task::yield_now()).poll(cx)
        } else {
            Poll::Ready(())
        }
    }

    /// Takes the next message from the queue, or returns `None` if nothing is queued.
    pub fn next_batch(&mut self) -> Option<Frames> {
        let mut frames = Vec::with_capacity((self.control.len() + self.calls()).min(BATCH_FRAMES));
        while frames.len() < BATCH_FRAMES
            && let Some(frame) = self.control.pop_front()
        {
            frames.push(frame);
        }
        frames.extend(self.next_part());

        let mut bytes = 0;
        // Tunnel packets fill at most about half a message, to leave room for the link's own calls.
        while bytes < BATCH_BYTES / 2
            && let Some(packet) = self.packets.pop_front()
        {
            bytes += packet_size(&packet);
            frames.push(Frame {
                call: 0,
                content: Some(Content::Tunnel(packet)),
            });
        }
        self.packet_bytes -= bytes;

        while bytes < BATCH_BYTES
            && frames.len() < BATCH_FRAMES
            && let Some(WaitingBody { call, payload }) = self.small.pop_front()
        {
            let Some((head, body)) = payload else {
                self.withdrawn -= 1;
                continue;
            };
            bytes += head.size() + body.len();
            self.bytes -= body.len();
            frames.push(head.into_frame(call, body.len(), body));
        }

        (!frames.is_empty()).then_some(Frames { frames })
    }

    /// Takes the next part of a large body. Begins another body if few are in flight, and otherwise
    /// continues them round robin.
    fn next_part(&mut self) -> Option<Frame> {
        let can_begin_body = self.remainders.len() < MAX_BODIES_IN_FLIGHT;
        let (frame, remainder) = match self.large.pop_front_if(|_| can_begin_body) {
            Some((call, head, mut body)) => {
                let length = body.len();
                let part = body.split_to(MAX_PART_BYTES);
                (
                    head.into_frame(call, length, part),
                    BodyRemainder { call, body },
                )
            }
            None => {
                let mut remainder = self.remainders.pop_front()?;
                let part = remainder
                    .body
                    .split_to(remainder.body.len().min(MAX_PART_BYTES));
                (
                    Frame {
                        call: remainder.call,
                        content: Some(Content::Part(Part { body: part })),
                    },
                    remainder,
                )
            }
        };

        self.bytes -= body_length(&frame);
        if !remainder.body.is_empty() {
            self.remainders.push_back(remainder);
        }
        Some(frame)
    }

    fn small_index(&self, call: u64) -> Option<usize> {
        let index = self
            .small
            .binary_search_by_key(&call, |waiting| waiting.call)
            .ok()?;
        self.small[index].payload.is_some().then_some(index)
    }

    fn large_index(&self, call: u64) -> Option<usize> {
        self.large
            .binary_search_by_key(&call, |(call, _, _)| *call)
            .ok()
    }

    /// Removes the empty entries of calls that were withdrawn when they are more than half of the
    /// queue.
    fn sweep(&mut self) {
        if self.withdrawn > SWEEP_THRESHOLD && self.withdrawn > self.small.len() / 2 {
            self.small.retain(|waiting| waiting.payload.is_some());
            self.withdrawn = 0;
        }
    }
}

fn packet_size(packet: &TunnelPacket) -> usize {
    prost::Message::encoded_len(packet) + 2 * FRAME_OVERHEAD
}

pub(super) fn body_length(frame: &Frame) -> usize {
    match &frame.content {
        Some(Content::Request(request)) => request.body.len(),
        Some(Content::Response(response)) => response.body.len(),
        Some(Content::Part(part)) => part.body.len(),
        Some(Content::Tunnel(packet)) => packet.body.len(),
        Some(
            Content::Hello(_)
            | Content::Refusal(_)
            | Content::Cancel(_)
            | Content::Ping(_)
            | Content::Pong(_),
        )
        | None => 0,
    }
}

#[cfg(test)]
mod tests;
