//! One end of a *tunnel*, a byte stream over existing links to a node that cannot be dialled. It
//! turns bytes into packets, and packets into bytes.
//!
//! Links keep packets in order, so a tunnel never sends one again. Each packet says how many bytes
//! came before it. If some are missing, the tunnel ends, as a broken connection does. An end sends
//! at most [`WINDOW`] bytes more than the other end has read. This limits what waits at the relays,
//! too.

use std::collections::VecDeque;
use std::io;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use callboard_proto::peer::{TunnelPacket, TunnelStep};
use callboard_util::Instant;
use tokio::io::ReadBuf;

use super::carriers::PacketCarriers;

/// The maximum number of bytes that are sent and not yet read by the other end.
const WINDOW: u64 = 256 << 10;
/// The maximum number of data bytes in one packet.
const MAX_PAYLOAD_BYTES: usize = 16 << 10;
/// How long a tunnel lasts without receiving a packet. Each end sends one in each round.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The receive buffer and flow-control state of one end of a tunnel.
pub(super) struct TunnelEnd {
    /// The nodes from this node to the other end.
    path: Vec<u64>,
    number: u64,
    /// Bytes that have arrived and were not read yet.
    inbox: VecDeque<u8>,
    bytes_read: u64,
    /// The value of `bytes_read` that the last sent packet reported.
    reported: u64,
    bytes_sent: u64,
    /// How many of the sent bytes the other end has read.
    acknowledged: u64,
    last_received: Instant,
    is_accepted: bool,
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl TunnelEnd {
    pub fn new(path: Vec<u64>, number: u64, now: Instant) -> Self {
        Self {
            path,
            number,
            inbox: VecDeque::new(),
            bytes_read: 0,
            reported: 0,
            bytes_sent: 0,
            acknowledged: 0,
            last_received: now,
            is_accepted: false,
            is_closed: false,
            reader: None,
            writer: None,
        }
    }

    /// Handles a data packet. Returns `false` if the tunnel has ended, bytes are missing, or the
    /// other end ignores the window.
    pub fn on_data(&mut self, packet: &TunnelPacket, now: Instant) -> bool {
        let buffered = self.inbox.len() as u64;
        let is_next = packet.offset == self.bytes_read + buffered;
        if self.is_closed || !is_next || buffered + packet.body.len() as u64 > WINDOW {
            return false;
        }

        self.inbox.extend(packet.body.iter());
        self.acknowledged = packet.read.clamp(self.acknowledged, self.bytes_sent);
        self.last_received = now;
        self.is_accepted = true;
        self.wake();
        true
    }

    /// Sends a keep-alive packet, or closes the tunnel if the other end is unresponsive.
    pub fn on_round(&mut self, carriers: &PacketCarriers, now: Instant) {
        if now.saturating_since(self.last_received) < RECEIVE_TIMEOUT {
            self.send(carriers, TunnelStep::Data, Bytes::new());
        } else {
            self.close(carriers);
        }
    }

    /// The nodes from this end to the other one, or `None` if the tunnel has ended.
    pub fn path(&self) -> Option<&[u64]> {
        (!self.is_closed).then_some(&self.path)
    }

    /// Sends a packet, unless the tunnel has ended. It ends if no link takes the packet.
    pub fn send(&mut self, carriers: &PacketCarriers, step: TunnelStep, body: Bytes) {
        if self.is_closed {
            return;
        }

        let packet = TunnelPacket {
            path: self.path.clone(),
            step: step.into(),
            tunnel: self.number,
            offset: self.bytes_sent,
            read: self.bytes_read,
            body,
            neighbours: Vec::new(),
        };
        self.bytes_sent += packet.body.len() as u64;
        self.reported = self.bytes_read;

        if !carriers.send(&packet) {
            self.end();
        }
    }

    /// Ends the tunnel in both directions, and notifies the other end.
    pub fn close(&mut self, carriers: &PacketCarriers) {
        self.send(carriers, TunnelStep::Close, Bytes::new());
        self.end();
    }

    /// Marks the tunnel as ended. The bytes that have arrived can still be read.
    pub fn end(&mut self) {
        self.is_closed = true;
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// Polls whether the other end has accepted the tunnel.
    pub fn poll_accepted(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.is_accepted || self.is_closed {
            return Poll::Ready(!self.is_closed);
        }
        self.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Polls for the next byte without consuming it. Yields `None` if the tunnel has ended.
    pub fn poll_peek(&mut self, cx: &mut Context<'_>) -> Poll<Option<u8>> {
        if self.inbox.is_empty() && !self.is_closed {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(self.inbox.front().copied())
    }

    pub fn poll_read(
        &mut self,
        carriers: &PacketCarriers,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<()> {
        std::task::ready!(self.poll_peek(cx));

        let (first, _) = self.inbox.as_slices();
        let length = first.len().min(buf.remaining());
        buf.put_slice(&first[..length]);
        self.inbox.drain(..length);
        self.bytes_read += length as u64;

        // An empty packet reports the progress, which reopens the sender's window.
        if self.bytes_read - self.reported >= WINDOW / 4 {
            self.send(carriers, TunnelStep::Data, Bytes::new());
        }
        Poll::Ready(())
    }

    pub fn poll_write(
        &mut self,
        carriers: &PacketCarriers,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_closed {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the tunnel has ended",
            )));
        }

        let free_bytes = (WINDOW - (self.bytes_sent - self.acknowledged)) as usize;
        if free_bytes == 0 {
            self.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let length = buf.len().min(free_bytes).min(MAX_PAYLOAD_BYTES);
        self.send(
            carriers,
            TunnelStep::Data,
            Bytes::copy_from_slice(&buf[..length]),
        );
        Poll::Ready(Ok(length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tunnel_takes_only_the_next_bytes_and_only_a_window_of_them() {
        let mut end = TunnelEnd::new(vec![1, 2], 7, Instant::ZERO);
        let rest = WINDOW as usize - 3;
        let cases = [
            (0, 3, true),
            (4, 1, false),
            (0, 3, false),
            (3, rest + 1, false),
            (3, rest, true),
        ];
        for (offset, length, is_taken) in cases {
            let packet = TunnelPacket {
                offset,
                body: vec![0; length].into(),
                ..TunnelPacket::default()
            };
            assert_eq!(
                end.on_data(&packet, Instant::ZERO),
                is_taken,
                "{length} bytes at {offset}"
            );
        }
    }
}
