//! Messages between replicas.
//!
//! [`ReplicaRequest`] is a message as its receiver gets it: it is decoded as a whole, and refused
//! as a whole if any part is not valid. The sender builds the parts (`network`).

use bytes::Bytes;
use callboard_proto::raft;
use callboard_storage::Error;
use callboard_types::GroupId;
use openraft::raft::{
    AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};

use super::{FromDisk, Invalid, ReadAs, Storable, Stored, ToDisk, corrupt, need};
use crate::type_config::{
    LogId, RaftEntry, SnapshotMeta, StoredMembership, TypeConfig, Vote, next,
};

/// Far more groups than a node can hold. Further parts of a coalesced heartbeat are not
/// acknowledged.
const MAX_HEARTBEATS: usize = 1_024;

/// A message of another node.
#[derive(Debug)]
pub enum PeerMessage {
    /// For the replica `to` of one group.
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

/// A request of one replica to another. `acknowledged`: the last entry that the receiver has
/// confirmed to this leader. `is_pipelined`: the append may have overtaken the one before it.
#[derive(Debug)]
pub enum ReplicaRequest {
    Append {
        request: AppendEntriesRequest<TypeConfig>,
        acknowledged: u64,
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

/// The receiver's answer to an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendAnswer {
    /// The entries are on its disk.
    Success,
    /// It lacks the entry before them. `log_end` is the index after its last entry.
    Conflict {
        log_end: u64,
    },
    HigherVote(Vote),
}

/// The receiver's answer to one step of a snapshot transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotReceipt {
    GoOn,
    /// As `GoOn`, to an offer: the receiver has had another snapshot or a part of one, and has not
    /// caught up since.
    Replaces,
    /// The receiver's vote, which ends the transfer.
    Vote(Vote),
}

/// The answer to a [`ReplicaRequest`].
#[derive(Debug)]
pub enum ReplicaResponse {
    /// To an append or a heartbeat.
    Appended(AppendAnswer),
    /// To a vote or a pre-vote.
    Voted(VoteResponse<TypeConfig>),
    /// To the request to take over the leadership.
    Transferred(TransferLeaderResponse<TypeConfig>),
    /// To one step of a snapshot transfer.
    Received(SnapshotReceipt),
}

pub fn encode_message(group: GroupId, to: u64, body: raft::message::Body) -> Bytes {
    raft::Message {
        group: group.to_u32(),
        to,
        body: Some(body),
    }
    .into_record()
}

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

/// # Errors
///
/// [`Error::Corrupt`]: any part of the message is not valid, or its entries have a gap.
pub fn decode_message(body: &[u8]) -> Result<PeerMessage, Error> {
    use raft::message::Body as In;
    let message = raft::Message::from_record(body)?;
    let invalid = |why: Invalid| corrupt("raft message", why);
    let request = match need("body", message.body).map_err(invalid)? {
        In::Heartbeats(beats) => {
            let beats: Result<_, _> = beats
                .groups
                .into_iter()
                .take(MAX_HEARTBEATS)
                .map(heartbeat)
                .collect();
            return beats.map(PeerMessage::Heartbeats).map_err(invalid);
        }
        In::Append(append) => {
            let entries = append
                .entries
                .iter()
                .map(|entry| RaftEntry::decode(entry))
                .collect::<Result<Vec<_>, _>>()?;
            let prev_log_id = log_id(append.previous).map_err(invalid)?;
            if entries
                .iter()
                .zip(next(prev_log_id)..)
                .any(|(entry, index)| entry.log_id.index != index)
            {
                return Err(invalid(Invalid::Inconsistent(
                    "the entries have a gap".into(),
                )));
            }
            let request = AppendEntriesRequest {
                vote: some("vote", append.vote).map_err(invalid)?,
                prev_log_id,
                entries,
                leader_commit: log_id(append.committed).map_err(invalid)?,
            };
            ReplicaRequest::Append {
                request,
                acknowledged: append.acknowledged,
                is_pipelined: append.pipelined,
            }
        }
        In::Vote(request) => ReplicaRequest::Vote(vote_request(request).map_err(invalid)?),
        In::PreVote(request) => ReplicaRequest::PreVote(vote_request(request).map_err(invalid)?),
        In::TransferLeader(request) => ReplicaRequest::TransferLeader(TransferLeaderRequest::new(
            some("vote", request.from).map_err(invalid)?,
            request.to,
            log_id(request.last_log).map_err(invalid)?,
        )),
        In::SnapshotBegin(begin) => ReplicaRequest::SnapshotBegin {
            transfer: begin.transfer,
            vote: some("vote", begin.vote).map_err(invalid)?,
            meta: SnapshotMeta {
                last_log_id: log_id(begin.last_log).map_err(invalid)?,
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

fn heartbeat(beat: raft::Heartbeat) -> Result<GroupHeartbeat, Invalid> {
    let (vote, last_log) = (some("vote", beat.vote)?, some("last entry", beat.last_log)?);
    Ok(GroupHeartbeat {
        group: GroupId::from_u32(beat.group),
        to: beat.to,
        vote,
        last_log,
    })
}

fn some<M: prost::Message, T: FromDisk<M>>(
    what: &'static str,
    field: Option<M>,
) -> Result<T, Invalid> {
    need(what, field)?.read()
}

fn log_id(id: Option<callboard_proto::disk::LogId>) -> Result<Option<LogId>, Invalid> {
    id.map(LogId::from_disk).transpose()
}

fn log_id_out(id: Option<&LogId>) -> Option<callboard_proto::disk::LogId> {
    id.map(LogId::to_disk)
}

fn vote_request(request: raft::VoteRequest) -> Result<VoteRequest<TypeConfig>, Invalid> {
    let mut out = VoteRequest::new(some("vote", request.vote)?, log_id(request.last_log)?);
    out.leadership_transfer = request.transfer;
    Ok(out)
}

/// An append without its entries, which are encoded one by one.
pub fn append_out(request: &AppendEntriesRequest<TypeConfig>, entries: Vec<Bytes>) -> raft::Append {
    raft::Append {
        vote: Some(request.vote.to_disk()),
        previous: log_id_out(request.prev_log_id.as_ref()),
        entries,
        committed: log_id_out(request.leader_commit.as_ref()),
        acknowledged: 0,
        pipelined: false,
    }
}

pub fn vote_out(request: &VoteRequest<TypeConfig>) -> raft::VoteRequest {
    raft::VoteRequest {
        vote: Some(request.vote.to_disk()),
        last_log: log_id_out(request.last_log_id.as_ref()),
        transfer: request.leadership_transfer,
    }
}

pub fn transfer_out(request: &TransferLeaderRequest<TypeConfig>) -> raft::TransferLeader {
    raft::TransferLeader {
        from: Some(request.from_leader().to_disk()),
        to: *request.to_node_id(),
        last_log: log_id_out(request.last_log_id()),
    }
}

pub fn begin_out(transfer: u64, vote: &Vote, meta: &SnapshotMeta) -> raft::SnapshotBegin {
    raft::SnapshotBegin {
        transfer,
        vote: Some(vote.to_disk()),
        last_log: log_id_out(meta.last_log_id.as_ref()),
        membership: meta.last_membership.encode(),
    }
}

impl ReplicaResponse {
    /// The body that goes back to the sender of the request.
    pub fn encode(&self) -> Bytes {
        use raft::answer::Body;
        let body = match self {
            ReplicaResponse::Appended(response) => Body::Appended(appended_out(response)),
            ReplicaResponse::Voted(response) => Body::Voted(raft::Voted {
                vote: Some(response.vote.to_disk()),
                granted: response.vote_granted,
                last_log: log_id_out(response.last_log_id.as_ref()),
            }),
            ReplicaResponse::Transferred(response) => Body::Transferred(transferred_out(response)),
            ReplicaResponse::Received(received) => {
                let result = match received {
                    SnapshotReceipt::GoOn => raft::received::Result::GoOn(raft::Nothing {}),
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

    /// The inverse of [`ReplicaResponse::encode`].
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`]: the bytes are not an answer, or a field is missing.
    pub fn decode(record: &[u8]) -> Result<Self, Error> {
        let answer = raft::Answer::from_record(record)?;
        decode_response(answer).map_err(|why| corrupt("raft answer", why))
    }
}

fn appended_out(answer: &AppendAnswer) -> raft::Appended {
    use raft::appended::Result as Out;
    let (result, log_end) = match answer {
        AppendAnswer::Success => (Out::Success(raft::Nothing {}), 0),
        AppendAnswer::Conflict { log_end } => (Out::Conflict(raft::Nothing {}), *log_end),
        AppendAnswer::HigherVote(vote) => (Out::Higher(vote.to_disk()), 0),
    };
    raft::Appended {
        result: Some(result),
        log_end,
    }
}

fn transferred_out(response: &TransferLeaderResponse<TypeConfig>) -> raft::Transferred {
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
            last_log: log_id_out(actual.as_ref()),
        }),
    };
    raft::Transferred {
        result: Some(result),
    }
}

fn decode_response(answer: raft::Answer) -> Result<ReplicaResponse, Invalid> {
    use raft::answer::Body;
    Ok(match need("body", answer.body)? {
        Body::Appended(appended) => {
            use raft::appended::Result as In;
            ReplicaResponse::Appended(match need("result", appended.result)? {
                In::Success(raft::Nothing {}) => AppendAnswer::Success,
                In::Conflict(raft::Nothing {}) => AppendAnswer::Conflict {
                    log_end: appended.log_end,
                },
                In::Higher(vote) => AppendAnswer::HigherVote(vote.read()?),
            })
        }
        Body::Voted(voted) => {
            let vote: Vote = some("vote", voted.vote)?;
            ReplicaResponse::Voted(VoteResponse::new(
                vote,
                log_id(voted.last_log)?,
                voted.granted,
            ))
        }
        Body::Transferred(transferred) => {
            use raft::transferred::Result as In;
            ReplicaResponse::Transferred(match need("result", transferred.result)? {
                In::Accepted(raft::Nothing {}) => Ok(()),
                In::VoteChanged(vote) => {
                    let actual: Vote = vote.read()?;
                    // The answer does not contain the expected vote, and the sender of the request
                    // knows it.
                    Err(TransferLeaderError::VoteChanged {
                        expected: actual,
                        actual,
                    })
                }
                In::LogBehind(behind) => {
                    let actual = log_id(behind.last_log)?;
                    Err(TransferLeaderError::LogNotFlushed {
                        expected: None,
                        actual,
                    })
                }
            })
        }
        Body::Received(received) => {
            use raft::received::Result as In;
            ReplicaResponse::Received(match need("result", received.result)? {
                In::GoOn(raft::Nothing {}) => SnapshotReceipt::GoOn,
                In::Replaces(raft::Nothing {}) => SnapshotReceipt::Replaces,
                In::Vote(vote) => SnapshotReceipt::Vote(vote.read()?),
            })
        }
    })
}
