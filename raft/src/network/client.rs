//! Sends the Raft messages of a group: openraft's network traits over a
//! [`RaftTransport`](super::RaftTransport).
//!
//! Votes and the request to take over are single messages. Appends go through an
//! [`AppendPipeline`], and a snapshot through a [`SnapshotSender`].

use std::pin::pin;

use callboard_proto::raft::message::Body;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{BoxStream, Stream, StreamExt};
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory};

use super::RaftLane;
use super::link::{GroupNetwork, ReplicaLink, RpcError};
use super::pipeline::{AppendOutcome, AppendPipeline, AppendProgress};
use super::snapshot_sender::SnapshotSender;
use crate::convert::peer::{ReplicaResponse, transfer_to_proto, vote_to_proto};
use crate::state::snapshot::{GroupSnapshot, SnapshotChunks};
use crate::type_config::{ReplicaMember, TypeConfig, Vote};

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = ReplicaClient;

    async fn new_client(&mut self, target: u64, member: &ReplicaMember) -> ReplicaClient {
        let link = ReplicaLink {
            network: self.clone(),
            target,
            member: member.clone(),
        };
        ReplicaClient {
            link,
            progress: AppendProgress::new(),
            sends_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &ReplicaMember) -> ReplicaClient {
        ReplicaClient {
            sends_heartbeats: true,
            ..self.new_client(target, member).await
        }
    }
}

/// Sends messages to one replica.
pub struct ReplicaClient {
    link: ReplicaLink,
    progress: AppendProgress,
    /// Whether each stream of appends is a single heartbeat.
    sends_heartbeats: bool,
}

impl ReplicaClient {
    async fn request_vote(
        &self,
        body: Body,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let error = match self
            .link
            .call(RaftLane::Raft, self.link.encode(body), option.soft_ttl())
            .await
        {
            Ok(ReplicaResponse::Voted(response)) => return Ok(response),
            Ok(other) => self.link.unexpected_response(&other),
            Err(error) => error,
        };
        Err(self
            .link
            .to_rpc_error(RPCTypes::Vote, option.soft_ttl(), error))
    }
}

impl NetStreamAppend<TypeConfig> for ReplicaClient {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendOutcome>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let outcomes = AppendPipeline::run(&self.link, &mut self.progress, input);
        // openraft sends no further heartbeat while one is in flight. So a lost one must end before
        // the lease does, which is sooner than the timeout of an append.
        let outcomes = if self.sends_heartbeats {
            outcomes
                .take_until(tokio::time::sleep(option.hard_ttl()))
                .boxed()
        } else {
            outcomes.boxed()
        };
        Box::pin(std::future::ready(Ok(outcomes)))
    }
}

impl NetVote<TypeConfig> for ReplicaClient {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // While this replica has promised its leader to help no candidate, it must not win itself.
        // openraft has already voted for itself, so report a refusal without asking the other
        // replica.
        if !self.link.network.promise.lock().try_admit_vote(
            request.vote.leader_id.term,
            request.leadership_transfer_from.is_some(),
            tokio::time::Instant::now(),
        ) {
            return Ok(VoteResponse::new(request.vote, None, false));
        }

        self.request_vote(Body::Vote(vote_to_proto(&request)), &option)
            .await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(Body::PreVote(vote_to_proto(&request)), &option)
            .await
    }
}

impl NetSnapshot<TypeConfig> for ReplicaClient {
    type SnapshotData = SnapshotChunks;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: GroupSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        match select(
            pin!(cancel),
            pin!(SnapshotSender::new(&self.link, vote).send(snapshot)),
        )
        .await
        {
            Either::Left((closed, _)) => Err(StreamingError::Closed(closed)),
            Either::Right((sent, _)) => sent.map(SnapshotResponse::new),
        }
    }
}

impl NetTransferLeader<TypeConfig> for ReplicaClient {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let message = self
            .link
            .encode(Body::TransferLeader(transfer_to_proto(&request)));
        let error = match self
            .link
            .call(RaftLane::Raft, message, option.soft_ttl())
            .await
        {
            Ok(ReplicaResponse::Transferred(response)) => return Ok(response),
            Ok(other) => self.link.unexpected_response(&other),
            Err(error) => error,
        };
        Err(self
            .link
            .to_rpc_error(RPCTypes::TransferLeader, option.soft_ttl(), error))
    }
}

impl NetBackoff<TypeConfig> for ReplicaClient {
    /// Uses openraft's default backoff.
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

#[cfg(test)]
mod tests;
