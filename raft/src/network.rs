//! How the replicas of a group send messages to each other.
//!
//! The node supplies a [`RaftTransport`], which carries one opaque body to another node and returns
//! one opaque response. The Raft meaning of these bodies is in this crate: [`client`] sends them,
//! [`server`](crate::group::server) handles them, and
//! [`snapshot_transfer`](crate::group::snapshot_transfer) receives snapshots.
//!
//! Appends ([`pipeline`]) and snapshots ([`snapshot_sender`]) have several messages in flight, as
//! many as their [`window`] allows. For a replica that is behind, [`transfers`] keeps the log and
//! knows the progress, and [`rate_limit`] bounds the bandwidth.
//!
//! Invariants: a message names the replica that it is for, and no other replica handles it; a
//! replica that was not reached has granted nothing; every wait has a time limit.

use std::time::Duration;

use bytes::Bytes;
use callboard_types::{GroupId, NodeId};
use futures_util::future::BoxFuture;

pub mod client;
pub mod link;
pub mod pipeline;
pub mod rate_limit;
#[cfg(test)]
mod scripted_test;
mod snapshot_sender;
pub mod transfers;
mod window;

/// The link to a node that carries a message. Small and urgent messages never wait behind large
/// ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RaftLane {
    /// Votes, heartbeats and small appends.
    Raft,
    /// Large appends and snapshots.
    Bulk,
}

/// The destination of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageTarget<'a> {
    /// The node that holds the receiving replica.
    pub node: NodeId,
    /// The address from the group's membership. Only a hint, and empty if unknown.
    pub address: &'a str,
}

/// Why a sent message got no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TransportError {
    /// Nothing has left this node.
    #[error("the node was not reached: {0}")]
    Unreachable(String),
    /// The other node has responded with a [`ReceiveError`], or has too many requests. The message
    /// had no effect.
    #[error("the node has refused the message: {0}")]
    Refused(String),
    /// The connection was lost. The message may have arrived.
    #[error("the connection was lost: {0}")]
    Lost(String),
    /// The timeout has passed. The message may have arrived.
    #[error("no answer in time")]
    TimedOut,
}

/// Sends messages to other nodes.
pub trait RaftTransport: Send + Sync + 'static {
    /// Sends `body` to another node, which handles it with
    /// [`Groups::receive`](crate::Groups::receive).
    fn send<'a>(
        &'a self,
        to: MessageTarget<'a>,
        lane: RaftLane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>>;
}

/// The transport of a single node.
#[derive(Debug, Clone, Copy)]
pub struct NoPeers;

impl RaftTransport for NoPeers {
    fn send<'a>(
        &'a self,
        to: MessageTarget<'a>,
        _lane: RaftLane,
        _body: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        Box::pin(async move {
            Err(TransportError::Unreachable(format!(
                "node {} cannot be reached: this node has no peers",
                to.node
            )))
        })
    }
}

/// Why a message from another node has no response. In each case the message had no effect, and the
/// sender may try again.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReceiveError {
    /// The replica is not on this node. A node whose disk was wiped does not respond for an old
    /// replica id.
    #[error("replica {replica} of {group} is not here")]
    NotHere {
        /// The group that the message names.
        group: GroupId,
        /// The id of the replica that it is for.
        replica: u64,
    },
    /// The replica cannot take the message now. The text says why.
    #[error("busy: {0}")]
    Busy(String),
    /// The body is not a valid message.
    #[error("{0}")]
    Malformed(String),
    /// The Raft core of the replica has ended.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}
