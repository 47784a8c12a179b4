//! Handles the Raft messages of other nodes.
//!
//! A message is for one replica of one group. A replica with a different id does not respond to it:
//! a node whose disk was wiped does not know how its former replica voted.
//!
//! For the length of a lease, a replica that has just started votes only for its former leader
//! ([`GroupReplica::refuses_vote`]): before it stopped it may have acknowledged a lease of that
//! one. A replica that has lost entries gives its vote only to a candidate that has them, until it
//! has them again itself.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint, VoteRequest, VoteResponse};
use tokio::time::Instant;

use super::inner::GroupsInner;
use super::replica::GroupReplica;
use crate::convert::peer::{
    AppendResponse, GroupHeartbeat, PeerMessage, ReplicaRequest, ReplicaResponse, decode_message,
    encode_acknowledged,
};
use crate::network::ReceiveError;
use crate::type_config::{LogId, TypeConfig};

/// How long a pipelined append waits for the entries before it. After that it gets a conflict, and
/// is sent again.
const REORDER_TIMEOUT: Duration = Duration::from_secs(2);

/// Decodes a peer's message, passes it to its replica, and returns the encoded response.
pub async fn receive(inner: &GroupsInner, body: Bytes) -> Result<Bytes, ReceiveError> {
    let (group, to, message) =
        match decode_message(&body).map_err(|error| ReceiveError::Malformed(error.to_string()))? {
            PeerMessage::Request { group, to, request } => (group, to, request),
            PeerMessage::Heartbeats(beats) => return Ok(acknowledge(inner, &beats)),
        };

    let replica = inner
        .replica(group)
        .filter(|replica| replica.state.replica == to);
    let replica = replica.ok_or(ReceiveError::NotHere { group, replica: to })?;

    if inner
        .refused_data
        .read()
        .refuses(group, replica.log.last(), &message, body.len() as u64)
    {
        if matches!(message, ReplicaRequest::SnapshotChunk { .. }) {
            // This frees the disk space of the earlier chunks.
            replica.incoming_snapshot.close().await;
        }
        return Err(ReceiveError::Busy(format!(
            "the disk of the replica of {group} is full"
        )));
    }

    let result = handle_request(&replica, message)
        .await
        .map(|response| response.encode());
    // The replica has committed entries that its leader lacks. Record that on disk, so that it
    // still refuses this leader after a restart.
    if replica.has_dropped_entries() {
        replica
            .log
            .mark_dropped()
            .await
            .map_err(|error| ReceiveError::Stopped(error.to_string()))?;
    }
    result
}

/// Responds to a coalesced heartbeat with the groups whose local replicas acknowledge it.
fn acknowledge(inner: &GroupsInner, beats: &[GroupHeartbeat]) -> Bytes {
    let try_acknowledge = |beat: &&GroupHeartbeat| {
        inner
            .replica(beat.group)
            .is_some_and(|replica| replica.acknowledge(beat))
    };
    encode_acknowledged(beats.iter().filter(try_acknowledge).map(|beat| beat.group))
}

async fn handle_request(
    replica: &GroupReplica,
    message: ReplicaRequest,
) -> Result<ReplicaResponse, ReceiveError> {
    let raft = &replica.raft;
    match message {
        ReplicaRequest::Append {
            request,
            acknowledged,
            is_pipelined,
        } => {
            if is_pipelined {
                await_previous(replica, request.prev_log_id).await;
            }
            Ok(ReplicaResponse::Appended(
                handle_append(replica, request, acknowledged).await?,
            ))
        }
        ReplicaRequest::Vote(request) => handle_vote(replica, request).await,
        ReplicaRequest::PreVote(request) => handle_pre_vote(replica, request).await,
        ReplicaRequest::TransferLeader(request) => {
            // The leader itself asks for the election, which frees this replica from its promise to
            // help no candidate.
            if *request.from_leader() == replica.vote() {
                replica.promise.lock().release();
            }
            let response = replica
                .call_core(raft.handle_transfer_leader(request))
                .await;
            Ok(ReplicaResponse::Transferred(
                response.map_err(ReceiveError::Stopped)?,
            ))
        }
        ReplicaRequest::SnapshotBegin {
            transfer,
            vote,
            meta,
        } => {
            check_leader(replica, vote.leader_id.term, meta.last_log_id.into_iter())?;
            let current = replica.vote();
            Ok(ReplicaResponse::Received(
                replica
                    .incoming_snapshot
                    .begin(transfer, vote, meta, current)
                    .await?,
            ))
        }
        ReplicaRequest::SnapshotChunk {
            transfer,
            sequence,
            chunk,
        } => Ok(ReplicaResponse::Received(
            replica
                .incoming_snapshot
                .receive_chunk(transfer, sequence, chunk)
                .await?,
        )),
        ReplicaRequest::SnapshotEnd { transfer, chunks } => Ok(ReplicaResponse::Received(
            replica
                .incoming_snapshot
                .end(transfer, chunks, replica)
                .await?,
        )),
    }
}

/// Passes a vote request to Raft, unless a lease or lost entries forbid the vote.
async fn handle_vote(
    replica: &GroupReplica,
    request: VoteRequest<TypeConfig>,
) -> Result<ReplicaResponse, ReceiveError> {
    // Only the current leader can end its lease. A delayed transfer from an earlier leader counts
    // as an ordinary election.
    let is_transfer = request.leadership_transfer_from == Some(replica.vote());
    if !is_transfer {
        check_vote(replica, &request)?;
    }

    let term = request.vote.leader_id.term;
    if !replica
        .promise
        .lock()
        .try_admit_vote(term, is_transfer, Instant::now())
    {
        return Ok(not_granted(replica));
    }

    let response = replica.call_core(replica.raft.vote(request)).await;
    Ok(ReplicaResponse::Voted(
        response.map_err(ReceiveError::Stopped)?,
    ))
}

async fn handle_pre_vote(
    replica: &GroupReplica,
    request: VoteRequest<TypeConfig>,
) -> Result<ReplicaResponse, ReceiveError> {
    check_vote(replica, &request)?;
    if replica.promise.lock().holds(Instant::now()) {
        return Ok(not_granted(replica));
    }

    // After a start, openraft assumes that the former leader has a lease, and refuses every
    // pre-vote. But it gives that leader the vote itself, so the leader need not wait.
    let (vote, last) = (replica.vote(), replica.log.last());
    let candidate = request.vote.leader_id.voted_for;
    if replica.former_leader() == Some(candidate) && vote.leader_id.voted_for == candidate {
        let is_granted = request.vote >= vote && request.last_log_id >= last;
        return Ok(ReplicaResponse::Voted(VoteResponse::new(
            vote, last, is_granted,
        )));
    }

    let response = replica.call_core(replica.raft.pre_vote(request)).await;
    Ok(ReplicaResponse::Voted(
        response.map_err(ReceiveError::Stopped)?,
    ))
}

async fn handle_append(
    replica: &GroupReplica,
    request: AppendEntriesRequest<TypeConfig>,
    acknowledged: u64,
) -> Result<AppendResponse, ReceiveError> {
    let ids = request
        .prev_log_id
        .into_iter()
        .chain(request.entries.iter().map(|entry| entry.log_id));
    check_leader(replica, request.vote.leader_id.term, ids)?;
    replica.detect_lost_entries(request.vote.leader_id.term, acknowledged);

    let last = request
        .entries
        .last()
        .map(|entry| entry.log_id)
        .or(request.prev_log_id);
    let reaches_leader_commit = request.leader_commit.is_some() && last >= request.leader_commit;

    let response = match replica
        .call_core(replica.raft.append_entries(request))
        .await
        .map_err(ReceiveError::Stopped)?
    {
        Ok(_) => AppendResponse::Success,
        Err(AppendError::HigherVote(vote)) => return Ok(AppendResponse::HigherVote(vote)),
        Err(AppendError::Conflict { log_id: _, hint }) => {
            // openraft always gives a hint. The last entry alone would be a valid one.
            let last_entry = || ConflictHint::new(replica.log.last().into_iter().collect());
            AppendResponse::Conflict(hint.unwrap_or_else(last_entry))
        }
    };

    replica.record_leader_contact();
    if reaches_leader_commit && response == AppendResponse::Success {
        replica.incoming_snapshot.mark_caught_up();
    }
    Ok(response)
}

/// Waits until the log has the entry `previous`, or a later one. Raft then decides whether the
/// append fits.
async fn await_previous(replica: &GroupReplica, previous: Option<LogId>) {
    let mut log_end = replica.log.watch_end();
    let _ = tokio::time::timeout(REORDER_TIMEOUT, log_end.wait_for(|end| *end >= previous)).await;
}

/// Builds the refusal that openraft itself would send while it respects a lease.
fn not_granted(replica: &GroupReplica) -> ReplicaResponse {
    let is_granted = false;
    ReplicaResponse::Voted(VoteResponse::new(
        replica.vote(),
        replica.log.last(),
        is_granted,
    ))
}

/// Refuses a leader that is missing entries which this replica knows to be committed.
fn check_leader(
    replica: &GroupReplica,
    term: u64,
    ids: impl Iterator<Item = LogId>,
) -> Result<(), ReceiveError> {
    if replica.may_follow(term, ids) {
        return Ok(());
    }
    Err(ReceiveError::Busy(format!(
        "the replica of {} has committed entries that its leader lacks",
        replica.group
    )))
}

/// Refuses a candidate that this replica must not vote for, after a restart or a loss of entries.
fn check_vote(
    replica: &GroupReplica,
    request: &VoteRequest<TypeConfig>,
) -> Result<(), ReceiveError> {
    if replica.refuses_vote(request.vote.leader_id.voted_for, request.last_log_id) {
        replica.log_refusal(request.last_log_id);
        let reason = format!(
            "the replica of {} has just started, or has lost entries that this one lacks",
            replica.group
        );
        return Err(ReceiveError::Busy(reason));
    }
    Ok(())
}
