//! The hook by which the simulation (`tests/sim`) runs a node on a simulated machine, replacing the
//! boot clock and the network.
//!
//! A real node never installs one. [`clock`](crate::clock) and [`sockets`](crate::sockets) then use
//! the operating system.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

static MACHINE: OnceLock<&'static dyn SimulatedMachine> = OnceLock::new();

/// Uses `machine` for the rest of this process. Only the first call has an effect.
pub fn install(machine: &'static dyn SimulatedMachine) {
    MACHINE.get_or_init(|| machine);
}

/// The simulated machine. `None` in a real process.
pub fn machine() -> Option<&'static dyn SimulatedMachine> {
    MACHINE.get().copied()
}

/// The machine whose code runs at the moment. The errors are those of the system calls with the
/// same names.
#[allow(clippy::missing_errors_doc)]
pub trait SimulatedMachine: Sync {
    /// Returns the value of `CLOCK_BOOTTIME`.
    fn since_boot(&self) -> Duration;
    /// Opens a TCP port. It closes when the last reference is dropped.
    fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn SimulatedListener>>;
    /// Opens a TCP connection.
    fn connect(
        &self,
        address: SocketAddr,
    ) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>>;
    /// Opens a UDP port.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedDatagrams>>;
}

/// A TCP port.
pub trait SimulatedListener: Debug + Send + Sync {
    /// The address of the port.
    fn local_addr(&self) -> SocketAddr;
    /// Polls for the next connection, and the address of its client.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn SimulatedStream>, SocketAddr)>;
}

/// One end of a TCP connection.
pub trait SimulatedStream: AsyncRead + AsyncWrite + Debug + Unpin + Send + Sync {
    /// The address of this end.
    fn local_addr(&self) -> SocketAddr;
    /// Polls for the next byte without consuming it. Yields `None` at the end of the stream.
    fn poll_peek(&self, cx: &mut Context<'_>) -> Poll<Option<u8>>;
}

/// A UDP port.
pub trait SimulatedDatagrams: Debug + Send + Sync {
    /// The address of the port.
    fn local_addr(&self) -> SocketAddr;
    /// Sends one datagram.
    fn send_to(&self, datagram: &[u8], to: SocketAddr);
    /// Reads the next datagram into `buffer`, and returns its sender.
    fn poll_recv_from(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<SocketAddr>;
}
