//! Finds the node that has opened a TCP stream to a relay, so that the stream counts against that
//! node's bandwidth.
//!
//! All streams come from 127.0.0.1, so the address does not identify the caller. However, the
//! kernel lists each connection with the inode of its socket, and the sockets of each process: see
//! proc_net(5) and proc_pid_fd(5). Scanning these takes milliseconds, so scans are rate-limited and
//! streams that open at the same time share one. The first bytes of a stream may therefore not be
//! attributed to its caller.

use std::collections::HashMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::node::NodeRelay;
use crate::usage;

/// The minimum time between two scans. Without it, they would take a whole core while many
/// nodes start.
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The local and the remote address of a socket.
type CallerSocket = (SocketAddr, SocketAddr);

/// All nodes, and the connections that they had at the last scan.
#[derive(Debug, Default)]
pub struct StreamCallers {
    pub nodes: Mutex<Vec<Arc<NodeRelay>>>,
    last_scan: tokio::sync::Mutex<ConnectionScan>,
}

/// The result of one scan of `/proc`: the node that owns each connection.
#[derive(Debug, Default)]
struct ConnectionScan {
    started_at: Option<Instant>,
    owners: HashMap<CallerSocket, Arc<NodeRelay>>,
}

impl StreamCallers {
    /// Finds the node that has an open connection between these addresses.
    ///
    /// Returns `None` if no known process has it.
    pub async fn find(&self, from: SocketAddr, to: SocketAddr) -> Option<Arc<NodeRelay>> {
        let requested_at = Instant::now();
        let mut scan = self.last_scan.lock().await;

        // A scan that started before this call may have missed the connection.
        if scan
            .started_at
            .is_none_or(|started_at| started_at <= requested_at)
        {
            let next_scan_at = scan
                .started_at
                .map_or(requested_at, |started_at| started_at + MIN_SCAN_INTERVAL);
            tokio::time::sleep_until(next_scan_at).await;
            let started_at = Some(Instant::now());
            let nodes = self.nodes.lock().clone();
            let owners = tokio::task::spawn_blocking(move || read_owners(&nodes))
                .await
                .ok()?;
            *scan = ConnectionScan { started_at, owners };
        }

        scan.owners.get(&(from, to)).cloned()
    }
}

/// Maps each TCP connection of a node's process to that node's relay.
fn read_owners(nodes: &[Arc<NodeRelay>]) -> HashMap<CallerSocket, Arc<NodeRelay>> {
    let by_supervisor: HashMap<_, _> = nodes
        .iter()
        .filter_map(|node| Some((*node.supervisor.get()?, node)))
        .collect();
    if by_supervisor.is_empty() {
        return HashMap::new();
    }

    let mut by_inode = HashMap::new();
    for (process, parent) in usage::parents() {
        if let Some(node) = by_supervisor.get(&parent) {
            by_inode.extend(socket_inodes(process).map(|inode| (inode, *node)));
        }
    }

    let table = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let connections = table.lines().filter_map(parse_connection);
    connections
        .filter_map(|(ends, inode)| Some((ends, Arc::clone(by_inode.get(&inode)?))))
        .collect()
}

fn socket_inodes(process: u32) -> impl Iterator<Item = u64> {
    let descriptors = fs::read_dir(format!("/proc/{process}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors.filter_map(|descriptor| {
        let target = fs::read_link(descriptor.path()).ok()?;
        target
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?
            .parse()
            .ok()
    })
}

/// Parses the addresses and the inode in a line of `/proc/net/tcp`.
fn parse_connection(line: &str) -> Option<(CallerSocket, u64)> {
    let mut fields = line.split_whitespace();
    let local = parse_address(fields.nth(1)?)?;
    let remote = parse_address(fields.next()?)?;
    let inode = fields.nth(6)?.parse().ok()?;
    Some(((local, remote), inode))
}

/// Parses a hexadecimal `host:port`. The kernel prints the four bytes of the host as one number, in
/// the byte order of the machine.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let host = Ipv4Addr::from(u32::from_str_radix(host, 16).ok()?.to_ne_bytes());
    Some(SocketAddr::from((
        host,
        u16::from_str_radix(port, 16).ok()?,
    )))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::super::node::LinkConditions;
    use super::super::node::tests::relay;
    use super::*;

    #[tokio::test]
    async fn a_stream_belongs_to_the_node_whose_process_has_opened_it() {
        let [other, own] = [LinkConditions::PERFECT; 2].map(relay).map(Arc::new);
        let callers = StreamCallers::default();
        callers.nodes.lock().extend([other, Arc::clone(&own)]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let stream = TcpStream::connect(to).unwrap();
        let from = stream.local_addr().unwrap();
        assert!(callers.find(from, to).await.is_none());

        own.set_supervisor(std::os::unix::process::parent_id());
        assert!(
            callers
                .find(from, to)
                .await
                .is_some_and(|found| Arc::ptr_eq(&found, &own))
        );
    }
}
