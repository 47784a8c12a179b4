//! Carries UDP datagrams between nodes, with the delay and loss of the emulated network (see
//! `relay`).
//!
//! A datagram leaves through the socket of its sender's relay. So the receiver sees the address
//! that the sender advertises, and its response passes a relay, too. Datagrams of other programs
//! are dropped.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::node::{NodeRelay, transmit};

/// The maximum size of a UDP datagram.
const MAX_DATAGRAM_BYTES: usize = 65_535;
/// The maximum number of datagrams in flight to one node. Further ones are dropped.
const MAX_DATAGRAMS_IN_FLIGHT: usize = 1_024;

/// A node's relay with its socket.
#[derive(Debug, Clone)]
pub struct DatagramPort {
    pub node: Arc<NodeRelay>,
    pub socket: Arc<UdpSocket>,
}

/// The ports of all nodes, by the address on which the node itself listens.
pub type DatagramPorts = Arc<Mutex<HashMap<SocketAddr, DatagramPort>>>;

/// Carries each datagram that arrives at `port` to its node.
pub async fn serve(port: DatagramPort, senders: DatagramPorts) {
    let mut in_flight = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];

    loop {
        // An error only reports that an earlier datagram did not arrive, so the socket is still
        // usable.
        let Ok((length, from)) = port.socket.recv_from(&mut buffer).await else {
            continue;
        };
        let Some(sender) = senders.lock().get(&from).cloned() else {
            continue;
        };

        // Removes the finished tasks, so that `len` counts only datagrams in flight.
        while in_flight.try_join_next().is_some() {}
        let conditions = port.node.conditions();
        if conditions.blocked
            || conditions.should_drop()
            || in_flight.len() >= MAX_DATAGRAMS_IN_FLIGHT
        {
            continue;
        }

        let due = transmit(Some(&sender.node), Some(&port.node), length, Instant::now())
            + conditions.delay;
        let datagram = buffer[..length].to_vec();
        let target = port.node.target;
        in_flight.spawn(async move {
            sleep_until(due).await;
            // A datagram that cannot be sent is lost.
            let _ = sender.socket.send_to(&datagram, target).await;
        });
    }
}
