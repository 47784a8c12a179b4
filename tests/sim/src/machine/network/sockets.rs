//! The sockets of the simulated network: TCP listeners, TCP streams and UDP sockets.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use callboard_base::simulated::{SimulatedDatagrams, SimulatedListener, SimulatedStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Connection, Datagram, Pipe, Port, SERVER, WINDOW_BYTES, host_at, state, wake};
use crate::machine::{Host, now};

#[derive(Debug)]
pub struct SimListener {
    pub(super) key: (Host, u16),
    /// Tells this listener from a later one on the same port, which `drop` must leave open.
    pub(super) id: u64,
    pub(super) ip: IpAddr,
}

impl SimulatedListener for SimListener {
    fn local_addr(&self) -> SocketAddr {
        let (_host, port) = self.key;
        (self.ip, port).into()
    }

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn SimulatedStream>, SocketAddr)> {
        let next = Port::poll(state().ports.get_mut(&self.key), cx);
        next.map(|(id, client)| {
            let stream = SimStream {
                id,
                side: SERVER,
                local: self.local_addr(),
            };
            (Box::new(stream) as Box<_>, client)
        })
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        let mut network = state();
        let is_still_bound = network
            .ports
            .get(&self.key)
            .is_some_and(|port| port.id == self.id);
        if is_still_bound && let Some(port) = network.ports.remove(&self.key) {
            // Close the connections that were never accepted.
            for (id, _client) in port.queue {
                network.close(id, SERVER);
            }
        }
    }
}

#[derive(Debug)]
pub struct SimDatagrams {
    pub(super) key: (Host, u16),
    pub(super) id: u64,
    pub(super) ip: IpAddr,
}

impl SimulatedDatagrams for SimDatagrams {
    fn local_addr(&self) -> SocketAddr {
        let (_host, port) = self.key;
        (self.ip, port).into()
    }

    fn send_to(&self, datagram: &[u8], to: SocketAddr) {
        let mut network = state();
        let from = self.key;
        let (from_host, _) = from;
        let Some(host) = host_at(from_host, to) else {
            return;
        };
        network.update_digest(datagram);

        // With jitter, a datagram may be lost (0 copies) or duplicated (2).
        let copies = if network.jitter.is_zero() || !network.rng.one_in(4) {
            1
        } else {
            network.rng.below(3)
        };
        for _ in 0..copies {
            let arrives_at = now() + network.delay(from_host, host);
            let key = (arrives_at, network.next_id());
            network.datagrams.insert(
                key,
                Datagram {
                    from,
                    to: (host, to.port()),
                    bytes: datagram.to_vec().into(),
                },
            );
        }
    }

    fn poll_recv_from(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<SocketAddr> {
        Port::poll(state().datagram_ports.get_mut(&self.key), cx).map(|(bytes, from)| {
            buffer.put_slice(&bytes);
            from
        })
    }
}

impl Drop for SimDatagrams {
    fn drop(&mut self) {
        state().datagram_ports.retain(|_, port| port.id != self.id);
    }
}

#[derive(Debug)]
pub struct SimStream {
    pub(super) id: u64,
    /// `CLIENT` or `SERVER`. The stream writes to the pipe of `side` and reads that of `1 - side`.
    pub(super) side: usize,
    pub(super) local: SocketAddr,
}

impl SimStream {
    /// Calls `read` when bytes have arrived or the stream has ended.
    fn poll_arrived<T: Default>(
        &self,
        cx: &Context<'_>,
        read: impl FnOnce(&mut Pipe) -> T,
    ) -> Poll<T> {
        let mut network = state();
        let Some(connection) = network.connections.get_mut(&self.id) else {
            return Poll::Ready(T::default());
        };

        let pipe = &mut connection.pipes[1 - self.side];
        if pipe.arrived.is_empty() && !pipe.has_ended {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(read(pipe))
    }
}

impl SimulatedStream for SimStream {
    fn local_addr(&self) -> SocketAddr {
        self.local
    }

    fn poll_peek(&self, cx: &mut Context<'_>) -> Poll<Option<u8>> {
        self.poll_arrived(cx, |pipe| pipe.arrived.front().map(|bytes| bytes[0]))
    }
}

impl AsyncRead for SimStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.poll_arrived(cx, |pipe| {
            while buffer.remaining() > 0
                && let Some(bytes) = pipe.arrived.front_mut()
            {
                let length = bytes.len().min(buffer.remaining());
                buffer.put_slice(&bytes[..length]);
                bytes.advance(length);
                pipe.unread_bytes -= length;
                pipe.arrived.pop_front_if(|bytes| bytes.is_empty());
            }
            wake(&mut pipe.writer);
        });
        read.map(Ok)
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut network = state();
        let side = self.side;
        let is_reset =
            |conn: &Connection| conn.is_closed[1 - side] && conn.pipes[1 - side].has_ended;
        let connection = network
            .connections
            .get_mut(&self.id)
            .filter(|conn| !is_reset(conn) && !conn.pipes[side].is_shut);
        let Some(connection) = connection else {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        };

        let pipe = &mut connection.pipes[side];
        if pipe.unread_bytes >= WINDOW_BYTES {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let length = bytes.len().min(WINDOW_BYTES - pipe.unread_bytes);
        if length > 0 {
            network.send(self.id, side, Bytes::copy_from_slice(&bytes[..length]));
        }
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        state().send(self.id, self.side, Bytes::new());
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        state().close(self.id, self.side);
    }
}
