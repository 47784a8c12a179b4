//! Emulates a slow network between nodes of one machine, for measurements and for tests. The
//! kernel's own tool (`netem`) needs root, and is not on every machine.
//!
//! Each node gets a relay on a loopback address of its own, and advertises that address. So all
//! streams and datagrams of other nodes reach it through its relay, and its responses on these
//! streams take the same path back.
//!
//! - A stream or datagram is subject to the delay, loss and blocking of its destination node.
//! - The bandwidth of a node limits all that it sends, and separately all that it receives. This
//!   includes the streams that the node has opened, if the network knows its process
//!   ([`NodeRelay::set_supervisor`]).
//! - A lost datagram never arrives. A lost chunk of a stream arrives late, and the chunks behind it
//!   wait.
//!
//! `network` runs all relays, `node` computes when bytes pass, `streams` and `datagrams` carry the
//! bytes, and `callers` finds the node that has opened a stream.
//!
//! Deliberately absent: the handshake and the congestion control of TCP, and the headers of
//! packets.

mod callers;
mod datagrams;
mod network;
mod node;
mod streams;

pub use network::RelayNetwork;
pub use node::{LinkConditions, NodeRelay, RelayedBytes};
