//! Encodes and decodes the Raft messages between replicas. Each is for one group, except a
//! *coalesced heartbeat*, which serves all idle groups that two nodes share.
//!
//! [`ReplicaRequest`] is a message as its receiver gets it: it is decoded as a whole, and refused
//! as a whole if any part is not valid. The sender builds the parts (`network`).

use bytes::Bytes;
use callboard_proto::raft;
use callboard_storage::Error;
use callboard_types::GroupId;
use openraft::raft::{
    AppendEntriesRequest, ConflictHint, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::{FromDisk, Invalid, ReadAs, Storable, Stored, ToDisk, corrupt, required};
use crate::type_config::{
    LogId, RaftEntry, SnapshotMeta, StoredMembership, TypeConfig, Vote, next_index,
};

/// The maximum number of groups in a coalesced heartbeat, far more than a node can hold. Further
/// parts are not acknowledged.
const MAX_HEARTBEATS: usize = 1_024;

/// A message from another node.
#[derive(Debug)]
pub enum PeerMessage {
    /// A request for the replica `to` of one group.
    Request {
        group: GroupId,
        to: u64,
        request: ReplicaRequest,
    },
    /// A coalesced heartbeat.
    Heartbeats(Vec<GroupHeartbeat>),
}

/// One group's part of a coalesced heartbeat: the leader's vote and last entry, for the replica
/// `to`.
#[derive(Debug, Clone, Copy)]
pub struct GroupHeartbeat {
    pub group: GroupId,
    pub to: u64,
    pub vote: Vote,
    pub last_log: LogId,
}

/// A request from one replica to another.
#[derive(Debug)]
pub enum ReplicaRequest {
    Append {
        request: AppendEntriesRequest<TypeConfig>,
        /// The last entry that the receiver has confirmed to this leader.
        acknowledged: u64,
        /// Whether the append may have overtaken the previous one.
        is_pipelined: bool,
    },
    Vote(VoteRequest<TypeConfig>),
    PreVote(VoteRequest<TypeConfig>),
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    SnapshotBegin {
        transfer: u64,
        vote: Vote,
        meta: SnapshotMeta,
    },
    SnapshotChunk {
        transfer: u64,
        sequence: u64,
        chunk: Bytes,
    },
    SnapshotEnd {
        transfer: u64,
        chunks: u64,
    },
}

/// The receiver's response to an append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppendResponse {
    /// The entries are on the receiver's disk.
    Success,
    /// The receiver is missing the preceding entry. The hint describes its log.
    Conflict(ConflictHint<TypeConfig>),
    HigherVote(Vote),
}

/// The receiver's response to one step of a snapshot transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotReceipt {
    /// The sender may send the next step.
    Continue,
    /// Accepts a `SnapshotBegin` like `Continue`, and reports that the receiver has already had all
    /// or part of an earlier snapshot and has not caught up since.
    Replaces,
    /// The receiver's vote, which ends the transfer.
    Vote(Vote),
}

/// The response to a `ReplicaRequest`.
#[derive(Debug)]
pub enum ReplicaResponse {
    /// The response to an append or a heartbeat.
    Appended(AppendResponse),
    /// The response to a vote or a pre-vote.
    Voted(VoteResponse<TypeConfig>),
    /// The response to a request to take over the leadership.
    Transferred(TransferLeaderResponse<TypeConfig>),
    /// The response to one step of a snapshot transfer.
    Received(SnapshotReceipt),
}

/// Encodes a request for replica `to` of `group`.
pub fn encode_message(group: GroupId, to: u64, body: raft::message::Body) -> Bytes {
    raft::Message {
        group: group.to_u32(),
        to,
        body: Some(body),
    }
    .into_record()
}

/// Encodes the heartbeats of several groups as one coalesced heartbeat.
pub fn encode_heartbeats(beats: &[GroupHeartbeat]) -> Bytes {
    let groups = beats.iter().map(|beat| raft::Heartbeat {
        group: beat.group.to_u32(),
        to: beat.to,
        vote: Some(beat.vote.to_disk()),
        last_log: Some(beat.last_log.to_disk()),
    });
    let body = raft::message::Body::Heartbeats(raft::Heartbeats {
        groups: groups.collect(),
    });

    raft::Message {
        body: Some(body),
        ..raft::Message::default()
    }
    .into_record()
}

/// Encodes the response to a coalesced heartbeat: the groups that acknowledge it.
pub fn encode_acknowledged(groups: impl Iterator<Item = GroupId>) -> Bytes {
    raft::Acknowledged {
        groups: groups.map(GroupId::to_u32).collect(),
    }
    .into_record()
}

pub fn decode_acknowledged(body: &[u8]) -> Result<Vec<GroupId>, Error> {
    Ok(raft::Acknowledged::from_record(body)?
        .groups
        .into_iter()
        .map(GroupId::from_u32)
        .collect())
}

/// Decodes and validates a message from another node.
///
/// # Errors
///
/// [`Error::Corrupt`]: any part of the message is not valid, or its entries have a gap.
pub fn decode_message(body: &[u8]) -> Result<PeerMessage, Error> {
    use raft::message::Body as In;

    let message = raft::Message::from_record(body)?;
    let invalid = |reason: Invalid| corrupt("raft message", reason);

    let request = match required("body", message.body).map_err(invalid)? {
        In::Heartbeats(beats) => {
            let beats: Result<_, _> = beats
                .groups
                .into_iter()
                .take(MAX_HEARTBEATS)
                .map(heartbeat_from_proto)
                .collect();
            return beats.map(PeerMessage::Heartbeats).map_err(invalid);
        }
        In::Append(append) => {
            let entries = append
                .entries
                .iter()
                .map(|entry| RaftEntry::decode(entry))
                .collect::<Result<Vec<_>, _>>()?;
            let prev_log_id = log_id_from_proto(append.previous).map_err(invalid)?;

            let has_gap = entries
                .iter()
                .zip(next_index(prev_log_id)..)
                .any(|(entry, index)| entry.log_id.index != index);
            if has_gap {
                return Err(invalid(Invalid::Inconsistent(
                    "the entries have a gap".into(),
                )));
            }

            let request = AppendEntriesRequest {
                vote: read_required("vote", append.vote).map_err(invalid)?,
                prev_log_id,
                entries,
                leader_commit: log_id_from_proto(append.committed).map_err(invalid)?,
            };
            ReplicaRequest::Append {
                request,
                acknowledged: append.acknowledged,
                is_pipelined: append.pipelined,
            }
        }
        In::Vote(request) => ReplicaRequest::Vote(vote_from_proto(request).map_err(invalid)?),
        In::PreVote(request) => ReplicaRequest::PreVote(vote_from_proto(request).map_err(invalid)?),
        In::TransferLeader(request) => ReplicaRequest::TransferLeader(TransferLeaderRequest::new(
            read_required("vote", request.from).map_err(invalid)?,
            request.to,
            log_id_from_proto(request.last_log).map_err(invalid)?,
        )),
        In::SnapshotBegin(begin) => ReplicaRequest::SnapshotBegin {
            transfer: begin.transfer,
            vote: read_required("vote", begin.vote).map_err(invalid)?,
            meta: SnapshotMeta {
                last_log_id: log_id_from_proto(begin.last_log).map_err(invalid)?,
                last_membership: StoredMembership::decode(&begin.membership)?,
            },
        },
        In::SnapshotChunk(raft::SnapshotChunk {
            transfer,
            sequence,
            chunk,
        }) => ReplicaRequest::SnapshotChunk {
            transfer,
            sequence,
            chunk,
        },
        In::SnapshotEnd(raft::SnapshotEnd { transfer, chunks }) => {
            ReplicaRequest::SnapshotEnd { transfer, chunks }
        }
    };

    Ok(PeerMessage::Request {
        group: GroupId::from_u32(message.group),
        to: message.to,
        request,
    })
}

fn heartbeat_from_proto(beat: raft::Heartbeat) -> Result<GroupHeartbeat, Invalid> {
    let vote = read_required("vote", beat.vote)?;
    let last_log = read_required("last entry", beat.last_log)?;
    Ok(GroupHeartbeat {
        group: GroupId::from_u32(beat.group),
        to: beat.to,
        vote,
        last_log,
    })
}

fn read_required<M: prost::Message, T: FromDisk<M>>(
    name: &'static str,
    field: Option<M>,
) -> Result<T, Invalid> {
    required(name, field)?.read()
}

fn log_id_from_proto(id: Option<callboard_proto::disk::LogId>) -> Result<Option<LogId>, Invalid> {
    id.map(LogId::from_disk).transpose()
}

fn log_id_to_proto(id: Option<&LogId>) -> Option<callboard_proto::disk::LogId> {
    id.map(LogId::to_disk)
}

fn vote_from_proto(request: raft::VoteRequest) -> Result<VoteRequest<TypeConfig>, Invalid> {
    Ok(VoteRequest {
        vote: read_required("vote", request.vote)?,
        last_log_id: log_id_from_proto(request.last_log)?,
        leadership_transfer_from: request.transfer_from.map(Vote::from_disk).transpose()?,
    })
}

/// Builds an append from the header of `request` and from `entries`, which the caller has already
/// encoded.
pub fn append_to_proto(
    request: &AppendEntriesRequest<TypeConfig>,
    entries: Vec<Bytes>,
) -> raft::Append {
    raft::Append {
        vote: Some(request.vote.to_disk()),
        previous: log_id_to_proto(request.prev_log_id.as_ref()),
        entries,
        committed: log_id_to_proto(request.leader_commit.as_ref()),
        acknowledged: 0,
        pipelined: false,
    }
}

pub fn vote_to_proto(request: &VoteRequest<TypeConfig>) -> raft::VoteRequest {
    raft::VoteRequest {
        vote: Some(request.vote.to_disk()),
        last_log: log_id_to_proto(request.last_log_id.as_ref()),
        transfer_from: request.leadership_transfer_from.as_ref().map(Vote::to_disk),
    }
}

pub fn transfer_to_proto(request: &TransferLeaderRequest<TypeConfig>) -> raft::TransferLeader {
    raft::TransferLeader {
        from: Some(request.from_leader().to_disk()),
        to: *request.to_node_id(),
        last_log: log_id_to_proto(request.last_log_id()),
    }
}

pub fn snapshot_begin_to_proto(
    transfer: u64,
    vote: &Vote,
    meta: &SnapshotMeta,
) -> raft::SnapshotBegin {
    raft::SnapshotBegin {
        transfer,
        vote: Some(vote.to_disk()),
        last_log: log_id_to_proto(meta.last_log_id.as_ref()),
        membership: meta.last_membership.encode(),
    }
}

impl ReplicaResponse {
    /// Encodes the response as a message body.
    pub fn encode(&self) -> Bytes {
        use raft::answer::Body;

        let body = match self {
            ReplicaResponse::Appended(response) => {
                Body::Appended(append_response_to_proto(response))
            }
            ReplicaResponse::Voted(response) => Body::Voted(raft::Voted {
                vote: Some(response.vote.to_disk()),
                granted: response.vote_granted,
                last_log: log_id_to_proto(response.last_log_id.as_ref()),
            }),
            ReplicaResponse::Transferred(response) => {
                Body::Transferred(transfer_response_to_proto(response))
            }
            ReplicaResponse::Received(received) => {
                let result = match received {
                    SnapshotReceipt::Continue => raft::received::Result::GoOn(raft::Nothing {}),
                    SnapshotReceipt::Replaces => raft::received::Result::Replaces(raft::Nothing {}),
                    SnapshotReceipt::Vote(vote) => raft::received::Result::Vote(vote.to_disk()),
                };
                Body::Received(raft::Received {
                    result: Some(result),
                })
            }
        };

        raft::Answer { body: Some(body) }.into_record()
    }

    /// Decodes a body written by [`ReplicaResponse::encode`].
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`]: the bytes are not a response, or a field is missing.
    pub fn decode(record: &[u8]) -> Result<Self, Error> {
        let response = raft::Answer::from_record(record)?;
        decode_response(response).map_err(|reason| corrupt("raft answer", reason))
    }
}

fn append_response_to_proto(response: &AppendResponse) -> raft::Appended {
    use raft::appended::Result as Out;

    let (result, samples) = match response {
        AppendResponse::Success => (Out::Success(raft::Nothing {}), &[][..]),
        AppendResponse::Conflict(hint) => (Out::Conflict(raft::Nothing {}), &hint.log_ids[..]),
        AppendResponse::HigherVote(vote) => (Out::Higher(vote.to_disk()), &[][..]),
    };
    raft::Appended {
        result: Some(result),
        samples: samples.iter().map(LogId::to_disk).collect(),
    }
}

fn transfer_response_to_proto(response: &TransferLeaderResponse<TypeConfig>) -> raft::Transferred {
    use raft::transferred::Result as Out;

    let result = match response {
        Ok(()) => Out::Accepted(raft::Nothing {}),
        Err(TransferLeaderError::VoteChanged {
            expected: _,
            actual,
        }) => Out::VoteChanged(actual.to_disk()),
        Err(TransferLeaderError::LogNotFlushed {
            expected: _,
            actual,
        }) => Out::LogBehind(raft::LogBehind {
            last_log: log_id_to_proto(actual.as_ref()),
        }),
    };

    raft::Transferred {
        result: Some(result),
    }
}

fn decode_response(response: raft::Answer) -> Result<ReplicaResponse, Invalid> {
    use raft::answer::Body;

    Ok(match required("body", response.body)? {
        Body::Appended(appended) => {
            use raft::appended::Result as In;
            ReplicaResponse::Appended(match required("result", appended.result)? {
                In::Success(raft::Nothing {}) => AppendResponse::Success,
                In::Conflict(raft::Nothing {}) => {
                    let samples = appended.samples.into_iter().map(LogId::from_disk);
                    AppendResponse::Conflict(ConflictHint::new(samples.collect::<Result<_, _>>()?))
                }
                In::Higher(vote) => AppendResponse::HigherVote(vote.read()?),
            })
        }
        Body::Voted(voted) => {
            let vote: Vote = read_required("vote", voted.vote)?;
            ReplicaResponse::Voted(VoteResponse::new(
                vote,
                log_id_from_proto(voted.last_log)?,
                voted.granted,
            ))
        }
        Body::Transferred(transferred) => {
            use raft::transferred::Result as In;
            ReplicaResponse::Transferred(match required("result", transferred.result)? {
                In::Accepted(raft::Nothing {}) => Ok(()),
                In::VoteChanged(vote) => {
                    let actual: Vote = vote.read()?;
                    // The response omits the expected vote, because the sender of the request knows
                    // it. `actual` only fills the field.
                    Err(TransferLeaderError::VoteChanged {
                        expected: actual,
                        actual,
                    })
                }
                In::LogBehind(behind) => {
                    let actual = log_id_from_proto(behind.last_log)?;
                    Err(TransferLeaderError::LogNotFlushed {
                        expected: None,
                        actual,
                    })
                }
            })
        }
        Body::Received(received) => {
            use raft::received::Result as In;
            ReplicaResponse::Received(match required("result", received.result)? {
                In::GoOn(raft::Nothing {}) => SnapshotReceipt::Continue,
                In::Replaces(raft::Nothing {}) => SnapshotReceipt::Replaces,
                In::Vote(vote) => SnapshotReceipt::Vote(vote.read()?),
            })
        }
    })
}
