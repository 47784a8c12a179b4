//! Shares the machine among the test programs that run side by side.
//!
//! A slot is a name in Linux's abstract namespace of sockets (unix(7)). Only one process can bind a
//! name, and the kernel frees it when that process ends in any way.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::time::Duration;

/// The maximum number of concurrent clusters per CPU core. More would delay each other, and a node
/// must respond to its peers within their leases.
const CLUSTERS_PER_CORE: usize = 2;

/// One of a limited number of slots. Dropping it frees it.
#[derive(Debug)]
pub struct Slot {
    _name: UnixListener,
}

impl Slot {
    /// Takes the slot with this number. Returns `None` if it is already taken.
    pub fn try_take(kind: &str, number: usize) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("callboard-tests/{kind}/{number}"))
            .expect("a short name");
        Some(Self {
            _name: UnixListener::bind_addr(&name).ok()?,
        })
    }

    /// Waits until this test may run a cluster.
    pub async fn for_cluster() -> Self {
        let slots = CLUSTERS_PER_CORE * std::thread::available_parallelism().map_or(1, usize::from);
        loop {
            if let Some(slot) = (0..slots).find_map(|number| Self::try_take("cluster", number)) {
                return slot;
            }
            // The holder may be in another process, so there is no event to wait for.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
