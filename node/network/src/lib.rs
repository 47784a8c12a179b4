//! How a node finds other nodes, calls them, and proves its identity.
//!
//! | module | what it decides or hands out |
//! |---|---|
//! | [`gossip`] | which nodes are alive, and what each of them offers now |
//! | [`peer`] | links to other nodes: calls with an answer, and whether a failed call may have had an effect |
//! | [`protocol`] | the latest protocol that this node offers |
//! | [`foreign`] | whether another cluster of this name sends to this node's address |
//! | [`mtls`] | the certificates of links, and join tokens |
//! | [`meta`] | commands for the meta group and a copy of its state, on any node |
//! | [`known_cluster`] | gossip, the meta state and the links at one moment |
//! | [`node_client`] | the small interface through which actors and the registry call other nodes |
//! | [`questions`] | asks all nodes what they have in memory, and gathers their answers |
//!
//! Addresses and gossip are hints. The replicated logs decide which nodes are members, and which node owns a partition.

pub mod foreign;
pub mod gossip;
pub mod known_cluster;
pub mod meta;
pub mod mtls;
pub mod node_client;
pub mod peer;
pub mod protocol;
pub mod questions;
