//! Free loopback ports.
//!
//! The ports are below the kernel's range for outgoing connections, so no client can take one
//! between the choice and the bind. A test program reserves them in blocks until it ends, and never
//! returns the same port twice. So no other test takes the port of a node or an app that is down.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;

use crate::slots::Slot;

const PORTS: Range<u16> = 10_000..30_000;
const BLOCK_SIZE: usize = 100;

static RESERVED: Mutex<ReservedPortBlocks> = Mutex::new(ReservedPortBlocks {
    blocks: Vec::new(),
    unused: 0..0,
});

struct ReservedPortBlocks {
    /// Each slot keeps other test programs out of one block.
    blocks: Vec<Slot>,
    /// The ports of the latest block that have not been returned yet.
    unused: Range<u16>,
}

/// Returns a port that nothing listens on, by TCP or UDP.
pub fn free() -> u16 {
    let ReservedPortBlocks { blocks, unused } = &mut *RESERVED.lock();
    loop {
        if let Some(port) = unused.find(|port| is_free(*port)) {
            return port;
        }

        let next = PORTS
            .step_by(BLOCK_SIZE)
            .find_map(|first| Some((Slot::try_take("ports", first.into())?, first)));
        let (block, first) = next.unwrap_or_else(|| panic!("no free port in {PORTS:?}"));
        blocks.push(block);
        *unused = first..first + BLOCK_SIZE as u16;
    }
}

/// Returns a loopback address with a [`free`] port. Use it in place of port 0 for a server that
/// stops during the test: the kernel would give its port to another test.
pub fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free()))
}

/// Reserves two free ports that are `distance` apart, and returns the lower one. `distance` must be
/// a multiple of 100.
pub fn free_pair(distance: u16) -> u16 {
    let take = |first: u16| {
        let block = Slot::try_take("ports", first.into())?;
        is_free(first).then_some(block)
    };
    let found = PORTS
        .step_by(BLOCK_SIZE)
        .find_map(|first| Some(([take(first)?, take(first + distance)?], first)));
    let (blocks, first) = found.unwrap_or_else(|| panic!("no free pair of ports in {PORTS:?}"));
    RESERVED.lock().blocks.extend(blocks);
    first
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
        && TcpListener::bind(("0.0.0.0", port)).is_ok()
        && UdpSocket::bind(("0.0.0.0", port)).is_ok()
}
