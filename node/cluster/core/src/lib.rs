//! The rules of membership and placement, without a clock, a task or I/O.
//!
//! Each function takes what a node knows and the time, and returns what the node has to do.
//! `callboard-network` and `callboard-cluster` carry that out.
//!
//! | module | decides |
//! |---|---|
//! | [`bootstrap`] | how nodes that start together form exactly one cluster |
//! | [`view`] | what the nodes report through gossip, as one consistent view |
//! | [`voters`] | which nodes vote in the meta group |
//! | [`meta_peers`] | which node is contacted next for the meta group |
//! | [`placement`] | which nodes hold a partition, and the next step of a change |
//! | [`balancer`] | which instance of an app gets a service call |
//! | [`restarting`] | which apps and actor types are expected back soon |
//! | [`clocks`] | which nodes own nothing because their wall clock is wrong |
//! | [`recovery`] | what happens to a group when nodes are lost for good |
//!
//! [`OperatorRole`] names what the holder of an operator's token may do.
//!
//! # Terms
//!
//! - The *meta group* is the Raft group that stores the registered nodes and the placement table.
//! - A *seat* is a node's membership in a Raft group.
//! - A placement *step* is one idempotent change that brings a group closer to the placement table.
//!
//! # Guarantees
//!
//! - Nodes that start together form one cluster; a node that has lost its disk makes no second one
//!   (`bootstrap.rs`, `node/cluster/server/src/founding/rules.rs`).

pub mod balancer;
pub mod bootstrap;
pub mod clocks;
pub mod meta_peers;
mod operator_role;
pub mod placement;
pub mod recovery;
pub mod restarting;
pub mod view;
pub mod voters;

pub use operator_role::OperatorRole;
