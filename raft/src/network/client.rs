//! Sends the Raft messages of a group: openraft's network trait over a [`RaftTransport`].
//!
//! An append is cut to [`APPEND_BYTES`] while it is encoded; the next append sends the rest. Large messages use the
//! other lane, so that heartbeats do not wait for them. Every request has a time limit, which is openraft's own; an
//! append gets more time for its size, since a slow link could otherwise never carry a large one.
//!
//! Absent on purpose: several appends to one replica at the same time. One message carries up to [`APPEND_BYTES`], and
//! entries that arrive meanwhile go with the next.
//!
//! Followers of a partition of actors learn late what is committed ([`with_late_commits`]). No call reads their state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use callboard_proto::raft::message::Body;
use callboard_proto::raft::{Append, SnapshotChunk, SnapshotEnd};
use callboard_types::GroupId;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use openraft::errors::{ErrorSource, NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::impls::BoxedErrorSource;
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2, StorageError};
use parking_lot::Mutex;

use super::pins::LogPins;
use super::{MessageTarget, RaftLane, RaftTransport, TransportError};
use crate::convert::Storable;
use crate::convert::peer::{
    ReplicaResponse, SnapshotReceipt, append_out, begin_out, encode_message, transfer_out, vote_out,
};
use crate::state::snapshot::{GroupSnapshot, SnapshotChunks};
use crate::type_config::{LogId, ReplicaMember, TypeConfig, Vote};
use crate::vote_promise::VotePromise;

/// An append gets no further entry when its encoded entries have this size.
const APPEND_BYTES: usize = 2 << 20;
/// An append above this size goes over [`RaftLane::Bulk`].
const LARGE: usize = 256 << 10;
/// How much we expect even a slow link to carry in a second.
const BYTES_PER_SECOND: u64 = 8 << 20;

/// How much later than the leader a follower of a partition may learn what is committed.
const COMMIT_DELAY: Duration = Duration::from_millis(50);

type RpcError = RPCError<TypeConfig>;
type Appended<'s> = BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RpcError>>;

/// Creates the clients for the replicas of one group.
#[derive(Clone)]
pub struct GroupNetwork {
    pub transport: Arc<dyn RaftTransport>,
    pub group: GroupId,
    pub replica: u64,
    pub pins: Arc<LogPins>,
    pub promise: Arc<Mutex<VotePromise>>,
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = ReplicaClient;

    async fn new_client(&mut self, target: u64, member: &ReplicaMember) -> ReplicaClient {
        let (network, member) = (self.clone(), member.clone());
        ReplicaClient { network, target, member, leader: None, acknowledged: None, is_refused: false }
    }
}

/// Sends messages to one replica.
pub struct ReplicaClient {
    network: GroupNetwork,
    target: u64,
    member: ReplicaMember,
    /// The vote of the leader that sends the appends.
    leader: Option<Vote>,
    /// The last entry that the replica has confirmed to this leader.
    acknowledged: Option<LogId>,
    /// The last append had no answer, or was refused. The next one has only one entry: if the disk is full there, it is
    /// refused again.
    is_refused: bool,
}

impl ReplicaClient {
    async fn ask(
        &self,
        action: RPCTypes,
        lane: RaftLane,
        body: Body,
        timeout: Duration,
    ) -> Result<ReplicaResponse, RpcError> {
        let message = encode_message(self.network.group, self.target, body);
        let to = MessageTarget { node: self.member.node, address: &self.member.address };
        let sent = self.network.transport.send(to, lane, message, timeout);
        // This limit also holds if the transport ignores it.
        let answer = tokio::time::timeout(timeout, sent).await.unwrap_or(Err(TransportError::TimedOut));
        let error = match answer {
            // An invalid answer counts as `Unreachable`, so that openraft waits before it asks the node again.
            Ok(answer) => match ReplicaResponse::decode(&answer) {
                Ok(response) => return Ok(response),
                Err(error) => RPCError::Unreachable(Unreachable::from_string(error)),
            },
            Err(error @ TransportError::Unreachable(_)) => RPCError::Unreachable(Unreachable::from_string(error)),
            Err(error @ TransportError::Lost(_)) => RPCError::Network(NetworkError::from_string(error)),
            Err(TransportError::TimedOut) => {
                RPCError::Timeout(Timeout { action, id: self.network.replica, target: self.target, timeout })
            }
        };
        Err(error)
    }

    /// Logs an error if a replica lacks entries that it had on disk, because its node runs with an older copy of its
    /// data. The leader sends them again.
    fn note_append(&mut self, request: &AppendEntriesRequest<TypeConfig>, answer: &AppendEntriesResponse<TypeConfig>) {
        match answer {
            AppendEntriesResponse::Success => {
                let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
                self.acknowledged = self.acknowledged.max(last);
            }
            AppendEntriesResponse::Conflict if request.prev_log_id <= self.acknowledged => {
                tracing::error!(
                    group = %self.network.group, node = %self.member.node,
                    "a node has lost entries that it had on disk: it runs with an older copy of its data, or a file was cut. It gets them \
                     again"
                );
                self.acknowledged = None;
            }
            AppendEntriesResponse::Conflict
            | AppendEntriesResponse::PartialSuccess(_)
            | AppendEntriesResponse::HigherVote(_) => {}
        }
    }

    /// The replica has sent an answer that does not belong to the request.
    fn foreign(&self, response: &ReplicaResponse) -> RpcError {
        let text = format!("replica {} of {} answered {response:?}", self.target, self.network.group);
        RPCError::Unreachable(Unreachable::from_string(text))
    }

    async fn step(&self, body: Body, timeout: Duration) -> Result<SnapshotReceipt, RpcError> {
        match self.ask(RPCTypes::InstallSnapshot, RaftLane::Bulk, body, timeout).await? {
            ReplicaResponse::Received(received) => Ok(received),
            response @ (ReplicaResponse::Appended(_) | ReplicaResponse::Voted(_) | ReplicaResponse::Transferred(_)) => {
                Err(self.foreign(&response))
            }
        }
    }

    /// Sends a snapshot chunk by chunk: the next chunk is read while the former is being sent, and goes out when the
    /// former has been acknowledged.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: GroupSnapshot,
        timeout: Duration,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let transfer = rand::random();
        let begin = Body::SnapshotBegin(begin_out(transfer, &vote, &snapshot.meta));
        if let SnapshotReceipt::Vote(vote) = self.step(begin, timeout).await? {
            return Ok(SnapshotResponse::new(vote));
        }
        let mut sequence = 0;
        let mut read = read_chunk(snapshot.snapshot).await?;
        while let Some((chunk, rest)) = read {
            let body = Body::SnapshotChunk(SnapshotChunk { transfer, sequence, chunk });
            let (received, next) = tokio::join!(self.step(body, timeout), read_chunk(rest));
            if let SnapshotReceipt::Vote(vote) = received? {
                return Ok(SnapshotResponse::new(vote));
            }
            read = next?;
            sequence += 1;
        }
        let end = Body::SnapshotEnd(SnapshotEnd { transfer, chunks: sequence });
        match self.step(end, timeout).await? {
            SnapshotReceipt::Vote(vote) => Ok(SnapshotResponse::new(vote)),
            SnapshotReceipt::GoOn => Err(self.foreign(&ReplicaResponse::Received(SnapshotReceipt::GoOn)).into()),
        }
    }
}

/// Reads one chunk on a thread that may block. Damage fails only this transfer. An error of the storage would end the
/// node, which may have the only copy, or a vote that its groups need.
async fn read_chunk(mut chunks: SnapshotChunks) -> Result<Option<(Bytes, SnapshotChunks)>, StreamingError<TypeConfig>> {
    let read = tokio::task::spawn_blocking(move || chunks.next().map(|chunk| chunk.map(|chunk| (chunk, chunks))));
    let failed = |error: &dyn std::fmt::Display| {
        StreamingError::StorageError(StorageError::read_snapshot(None, BoxedErrorSource::from_string(error)))
    };
    match read.await {
        Ok(Some(Ok(chunk))) => Ok(Some(chunk)),
        Ok(None) => Ok(None),
        Ok(Some(Err(error))) if error.is_damage() => Err(StreamingError::Unreachable(Unreachable::from_string(error))),
        Ok(Some(Err(error))) => Err(failed(&error)),
        Err(error) => Err(failed(&error)),
    }
}

/// As many encoded entries as fit into `most` bytes, at least one if there is any, and their size in bytes.
fn fitting(request: &AppendEntriesRequest<TypeConfig>, most: usize) -> (Vec<Bytes>, usize) {
    let (mut entries, mut bytes) = (Vec::with_capacity(request.entries.len()), 0);
    for entry in &request.entries {
        let encoded = entry.encode();
        if !entries.is_empty() && bytes + encoded.len() > most {
            break;
        }
        bytes += encoded.len();
        entries.push(encoded);
    }
    (entries, bytes)
}

/// The same appends, but the commit index rises only once in [`COMMIT_DELAY`]. So the follower applies many entries in
/// one batch. An append without entries only tells that index: it waits for this time, and the next append replaces it.
/// A heartbeat is the only append of its stream, so it neither waits nor changes.
///
/// openraft takes the time at which it has made an append for the time of its sending, and counts the lease from there.
/// That is safe here: an append leaves after it was made, and no later one is made until it has its answer.
fn with_late_commits(
    appends: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> {
    stream::unfold((appends.fuse(), None), |(mut appends, told)| async move {
        let mut append = appends.next().await?;
        let until = tokio::time::Instant::now() + COMMIT_DELAY;
        while append.entries.is_empty()
            && let Ok(Some(next)) = tokio::time::timeout_at(until, appends.next()).await
        {
            append = next;
        }
        let now = tokio::time::Instant::now();
        let told = match told {
            Some((at, commit)) if now < at + COMMIT_DELAY && !append.entries.is_empty() => (at, commit),
            Some(_) | None => (now, append.leader_commit),
        };
        append.leader_commit = told.1;
        Some((append, (appends, Some(told))))
    })
}

fn carried_in(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND)
}

impl RaftNetworkV2<TypeConfig> for ReplicaClient {
    type SnapshotData = SnapshotChunks;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        let (entries, bytes) = fitting(&request, if self.is_refused { 0 } else { APPEND_BYTES });
        // The last entry of a message that does not carry all entries.
        let last = if entries.len() < request.entries.len() {
            entries.len().checked_sub(1).map(|last| request.entries[last].log_id)
        } else {
            None
        };
        let lane = if bytes > LARGE { RaftLane::Bulk } else { RaftLane::Raft };
        let timeout = option.soft_ttl() + carried_in(bytes);
        if self.leader.replace(request.vote) != Some(request.vote) {
            // Another leader may have replaced these entries since.
            self.acknowledged = None;
        }
        let acknowledged = self.acknowledged.map_or(0, |last| last.index);
        let body = Body::Append(Append { acknowledged, ..append_out(&request, entries) });
        let answer = self.ask(RPCTypes::AppendEntries, lane, body, timeout).await;
        self.is_refused = answer.is_err();
        match (answer?, last) {
            (ReplicaResponse::Appended(AppendEntriesResponse::Success), Some(last)) => {
                Ok(AppendEntriesResponse::PartialSuccess(Some(last)))
            }
            (ReplicaResponse::Appended(response), _) => {
                self.note_append(&request, &response);
                Ok(response)
            }
            (
                response @ (ReplicaResponse::Voted(_) | ReplicaResponse::Transferred(_) | ReplicaResponse::Received(_)),
                _,
            ) => Err(self.foreign(&response)),
        }
    }

    fn stream_append<'s, S>(&'s mut self, input: S, option: RPCOption) -> BoxFuture<'s, Result<Appended<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        match self.network.group {
            GroupId::Partition(partition) if partition.holds_actors() => {
                stream_append_sequential(self, Box::pin(with_late_commits(input)), option)
            }
            GroupId::Partition(_) | GroupId::Meta => stream_append_sequential(self, input, option),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // A candidate has voted for itself. Without the answers of others, that vote elects no leader.
        if !self.network.promise.lock().admits_vote(
            request.vote.leader_id.term,
            request.leadership_transfer,
            tokio::time::Instant::now(),
        ) {
            return Ok(VoteResponse::new(request.vote, None, false));
        }
        let body = Body::Vote(vote_out(&request));
        match self.ask(RPCTypes::Vote, RaftLane::Raft, body, option.soft_ttl()).await? {
            ReplicaResponse::Voted(response) => Ok(response),
            response @ (ReplicaResponse::Appended(_)
            | ReplicaResponse::Transferred(_)
            | ReplicaResponse::Received(_)) => Err(self.foreign(&response)),
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let body = Body::PreVote(vote_out(&request));
        match self.ask(RPCTypes::Vote, RaftLane::Raft, body, option.soft_ttl()).await? {
            ReplicaResponse::Voted(response) => Ok(response),
            response @ (ReplicaResponse::Appended(_)
            | ReplicaResponse::Transferred(_)
            | ReplicaResponse::Received(_)) => Err(self.foreign(&response)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: GroupSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let pins = &self.network.pins;
        pins.sent(self.target, snapshot.meta.last_log_id.map_or(0, |last| last.index), Instant::now());
        let cancel = std::pin::pin!(cancel);
        let send = std::pin::pin!(self.send_snapshot(vote, snapshot, option.soft_ttl()));
        let sent = match select(cancel, send).await {
            Either::Left((closed, _)) => Err(StreamingError::Closed(closed)),
            Either::Right((sent, _)) => sent,
        };
        match sent {
            Ok(_) => pins.arrived(self.target, Instant::now()),
            Err(_) => pins.given_up(self.target),
        }
        sent
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let body = Body::TransferLeader(transfer_out(&request));
        match self.ask(RPCTypes::TransferLeader, RaftLane::Raft, body, option.soft_ttl()).await? {
            ReplicaResponse::Transferred(response) => Ok(response),
            response @ (ReplicaResponse::Appended(_) | ReplicaResponse::Voted(_) | ReplicaResponse::Received(_)) => {
                Err(self.foreign(&response))
            }
        }
    }
}

#[cfg(test)]
#[path = "client_test.rs"]
mod tests;
