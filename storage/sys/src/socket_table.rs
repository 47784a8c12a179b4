//! The open sockets of the machine, and the processes that hold them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

#[cfg(target_os = "linux")]
use crate::linux as platform;
#[cfg(target_os = "macos")]
use crate::macos as platform;
use crate::types::{SocketEntry, SocketProtocol};

/// How many snapshots are searched for a connection, because one may lack it.
const SNAPSHOT_ATTEMPTS: usize = 3;

/// Returns the id of the user whose TCP socket at `local` is connected to `remote`, or `None` if no
/// process has such a socket open.
///
/// On Linux, one query usually finds an established connection. If it does not, and on macOS, this
/// reads the [`SocketTable`], which is slow.
pub fn connection_user(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let search_snapshot = |_| {
        let table = SocketTable::read(SocketProtocol::Tcp, |socket| {
            socket.local == local && socket.remote == Some(remote)
        });
        table.entries().next().map(|socket| socket.user)
    };

    platform::query_connection_user(local, remote)
        .or_else(|| (0..SNAPSHOT_ATTEMPTS).find_map(search_snapshot))
}

/// A snapshot of sockets. The system may leave a socket out while others open and close.
#[derive(Debug)]
pub struct SocketTable {
    /// The keys are those of [`platform::socket_keys`].
    by_key: BTreeMap<u64, Vec<SocketEntry>>,
}

impl SocketTable {
    /// Reads the sockets of IPv4 and IPv6 that pass `filter`. This can take seconds on a busy
    /// machine with tens of thousands of sockets, even if they are closed.
    pub fn read(protocol: SocketProtocol, filter: impl Fn(&SocketEntry) -> bool) -> Self {
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for (key, entry) in platform::sockets(protocol) {
            if filter(&entry) {
                by_key.entry(key).or_default().push(entry);
            }
        }
        Self { by_key }
    }

    /// Iterates over all sockets.
    pub fn entries(&self) -> impl Iterator<Item = &SocketEntry> {
        self.by_key.values().flatten()
    }

    /// Returns the sockets that a process has open. Only root sees those of other users' processes.
    pub fn held_by(&self, pid: u32) -> Vec<SocketEntry> {
        if self.by_key.is_empty() {
            return Vec::new();
        }

        platform::socket_keys(pid)
            .iter()
            .filter_map(|key| self.by_key.get(key))
            .flatten()
            .copied()
            .collect()
    }
}
