//! One request to another replica, and its response. Every request has a time limit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_proto::raft::message::Body;
use callboard_types::GroupId;
use openraft::RPCTypes;
use openraft::errors::{NetworkError, RPCError, Timeout, Unreachable};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::rate_limit::TransferRate;
use super::transfers::{StateTransfers, TransferKey};
use super::{MessageTarget, RaftLane, RaftTransport, TransportError};
use crate::convert::peer::{ReplicaResponse, encode_message};
use crate::type_config::{LogId, ReplicaMember, TypeConfig, Vote};
use crate::vote_promise::VotePromise;

/// The throughput expected of even a slow link, for one of many groups.
const MIN_BYTES_PER_SECOND: u64 = 128 << 10;

pub type RpcError = RPCError<TypeConfig>;

/// The state that all senders of one replica share.
#[derive(Clone)]
pub struct GroupNetwork {
    pub transport: Arc<dyn RaftTransport>,
    pub group: GroupId,
    pub replica: u64,
    /// The last entry in the log of this replica.
    pub log_end: watch::Receiver<Option<LogId>>,
    pub transfers: Arc<StateTransfers>,
    /// The node-wide rate limit for state transfers.
    pub rate: Arc<TransferRate>,
    /// This replica's promise to its leader not to help any candidate during the lease.
    pub promise: Arc<Mutex<VotePromise>>,
}

/// A handle for sending requests to one other replica of the group.
pub struct ReplicaLink {
    pub network: GroupNetwork,
    pub target: u64,
    pub member: ReplicaMember,
}

impl ReplicaLink {
    pub fn encode(&self, body: Body) -> Bytes {
        encode_message(self.network.group, self.target, body)
    }

    /// Sends an encoded message and decodes the response. An invalid response counts as a refusal,
    /// so that openraft backs off before it retries.
    pub async fn call(
        &self,
        lane: RaftLane,
        message: Bytes,
        timeout: Duration,
    ) -> Result<ReplicaResponse, TransportError> {
        let to = MessageTarget {
            node: self.member.node,
            address: &self.member.address,
        };
        let sent = self.network.transport.send(to, lane, message, timeout);

        // This limit also holds if the transport ignores it.
        let response = tokio::time::timeout(timeout, sent)
            .await
            .unwrap_or(Err(TransportError::TimedOut))?;
        ReplicaResponse::decode(&response)
            .map_err(|error| TransportError::Refused(error.to_string()))
    }

    /// Returns the error for a response that does not match the request.
    pub fn unexpected_response(&self, response: &ReplicaResponse) -> TransportError {
        TransportError::Refused(format!(
            "replica {} of {} answered {response:?}",
            self.target, self.network.group
        ))
    }

    /// Converts a transport error for openraft, which backs off after `Unreachable`.
    pub fn to_rpc_error(
        &self,
        action: RPCTypes,
        timeout: Duration,
        error: TransportError,
    ) -> RpcError {
        match error {
            TransportError::Unreachable(_) | TransportError::Refused(_) => {
                RPCError::Unreachable(Unreachable::from_string(error))
            }
            TransportError::Lost(_) => RPCError::Network(NetworkError::from_string(error)),
            TransportError::TimedOut => RPCError::Timeout(Timeout {
                action,
                id: self.network.replica,
                target: self.target,
                timeout,
            }),
        }
    }

    /// Returns the key of the transfer to this replica by the leader that has `vote`.
    pub fn transfer_key(&self, vote: &Vote) -> TransferKey {
        TransferKey {
            term: vote.leader_id.term,
            replica: self.target,
        }
    }
}

/// Returns the time allowed for sending `bytes`: a message's own, and those in flight before it.
pub fn transmission_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / MIN_BYTES_PER_SECOND)
}
