//! The relays of all nodes of a cluster, and the thread that runs them. A relay stands in front of
//! one node, and slows its traffic down to emulate a network.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::callers::StreamCallers;
use super::datagrams::{self, DatagramPort, DatagramPorts};
use super::node::{LinkConditions, NodeRelay};
use super::streams;

/// Relays listen on the loopback addresses that follow this one.
const BASE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 77, 0, 0);

/// A network of relays. It has a thread of its own, so that a busy caller adds no delay. When it is
/// dropped, all relays close, and all streams through them end.
#[derive(Debug)]
pub struct RelayNetwork {
    runtime: Handle,
    /// The conditions of the nodes that are added next.
    conditions: Mutex<LinkConditions>,
    callers: Arc<StreamCallers>,
    ports: DatagramPorts,
    /// The thread ends when this is dropped.
    _running: oneshot::Sender<()>,
}

impl RelayNetwork {
    /// Starts a network without nodes, delay or limits.
    ///
    /// # Errors
    ///
    /// The thread does not start.
    pub fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (running, dropped) = oneshot::channel();
        std::thread::Builder::new()
            .name("relay".to_owned())
            .spawn(move || runtime.block_on(dropped))?;

        Ok(Self {
            runtime: handle,
            conditions: Mutex::new(LinkConditions::PERFECT),
            callers: Arc::default(),
            ports: DatagramPorts::default(),
            _running: running,
        })
    }

    /// Opens a relay for the node that listens on `target`.
    ///
    /// # Errors
    ///
    /// The relay cannot bind the port of `target` on its own address.
    pub fn add(&self, target: SocketAddr) -> io::Result<Arc<NodeRelay>> {
        let mut nodes = self.callers.nodes.lock();
        let number = u16::try_from(nodes.len() + 1)
            .map_err(|_| io::Error::from(io::ErrorKind::AddrNotAvailable))?;
        let address = SocketAddr::from((
            Ipv4Addr::from(BASE_ADDRESS.to_bits() + u32::from(number)),
            target.port(),
        ));

        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let socket = std::net::UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;

        let _entered = self.runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        let node = Arc::new(NodeRelay::new(address, target, *self.conditions.lock()));
        let port = DatagramPort {
            node: Arc::clone(&node),
            socket: Arc::new(UdpSocket::from_std(socket)?),
        };
        nodes.push(Arc::clone(&node));
        self.ports.lock().insert(target, port.clone());

        self.runtime.spawn(streams::serve(
            listener,
            Arc::clone(&node),
            Arc::clone(&self.callers),
        ));
        self.runtime
            .spawn(datagrams::serve(port, Arc::clone(&self.ports)));
        Ok(node)
    }

    /// Changes the conditions of one node. Nodes are numbered from 0, in the order in which they
    /// were added.
    pub fn set(&self, node: usize, conditions: LinkConditions) {
        self.callers.nodes.lock()[node].set_conditions(conditions);
    }

    /// Changes the conditions of all nodes, including those that are added later.
    pub fn set_all(&self, conditions: LinkConditions) {
        *self.conditions.lock() = conditions;
        for node in self.callers.nodes.lock().iter() {
            node.set_conditions(conditions);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::super::node::RelayedBytes;
    use super::*;

    #[tokio::test]
    async fn a_stream_passes_in_both_directions_and_ends_with_the_network() {
        let network = RelayNetwork::start().unwrap();
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = network.add(node.local_addr().unwrap()).unwrap();
        let mut caller = TcpStream::connect(relay.address()).await.unwrap();
        let (mut called, _) = node.accept().await.unwrap();
        caller.write_u8(1).await.unwrap();
        assert_eq!(called.read_u8().await.unwrap(), 1);
        called.write_u16(2).await.unwrap();
        assert_eq!(caller.read_u16().await.unwrap(), 2);
        assert_eq!(
            relay.bytes(),
            RelayedBytes {
                sent: 2,
                received: 1
            }
        );

        drop(network);
        assert!(caller.read_u8().await.is_err());
    }

    #[tokio::test]
    async fn a_datagram_comes_from_the_relay_of_its_sender_and_one_of_a_stranger_is_dropped() {
        let network = RelayNetwork::start().unwrap();
        let bind = async || UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let sender = bind().await;
        let receiver = bind().await;
        let from = network.add(sender.local_addr().unwrap()).unwrap();
        let to = network.add(receiver.local_addr().unwrap()).unwrap();
        bind()
            .await
            .send_to(b"stranger", to.address())
            .await
            .unwrap();
        sender.send_to(b"node", to.address()).await.unwrap();

        assert_eq!(
            receiver.recv_from(&mut [0; 16]).await.unwrap(),
            (4, from.address())
        );
        assert_eq!(
            from.bytes(),
            RelayedBytes {
                sent: 4,
                received: 0
            }
        );
        assert_eq!(
            to.bytes(),
            RelayedBytes {
                sent: 0,
                received: 4
            }
        );
    }
}
