//! Sends the Raft messages of a group: openraft's network trait over a
//! [`RaftTransport`](super::RaftTransport).
//!
//! Votes and the request to take over are single messages. Appends go through an
//! [`AppendPipeline`], and a snapshot through a [`SnapshotSender`].

use std::pin::pin;

use callboard_proto::raft::message::Body;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};

use super::link::{GroupNetwork, ReplicaLink, RpcError};
use super::pipeline::{AppendOutcome, AppendPipeline, AppendProgress};
use super::snapshot_sender::SnapshotSender;
use super::{RaftLane, TransportError};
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
        }
    }
}

/// Sends messages to one replica.
pub struct ReplicaClient {
    link: ReplicaLink,
    progress: AppendProgress,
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

impl RaftNetworkV2<TypeConfig> for ReplicaClient {
    type SnapshotData = SnapshotChunks;

    /// The trait requires this, but openraft calls only `stream_append`.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        let timeout = option.soft_ttl();
        let outcome = self
            .stream_append(stream::iter([request]), option)
            .await?
            .next()
            .await;

        let timed_out = || {
            self.link
                .to_rpc_error(RPCTypes::AppendEntries, timeout, TransportError::TimedOut)
        };
        let outcome = outcome.ok_or_else(timed_out)??;
        Ok(outcome.map_or_else(
            |refusal| Err(refusal).into(),
            AppendEntriesResponse::PartialSuccess,
        ))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendOutcome>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let outcomes = AppendPipeline::run(&self.link, &mut self.progress, input).boxed();
        Box::pin(std::future::ready(Ok(outcomes)))
    }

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
            request.leadership_transfer,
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

#[cfg(test)]
mod tests;
