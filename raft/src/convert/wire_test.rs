//! The bytes of the messages between nodes. A change here is a change of the protocol between
//! versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::meta::{
    MetaCommand, MetaRejection, MetaResponse, MetaRow, PartitionRecord, ReplicaPlacement,
};
use callboard_proto::raft::message::Body;
use callboard_proto::raft::{SnapshotChunk, SnapshotEnd};
use callboard_types::{GroupId, NodeId, PartitionId, ReplicaId};
use openraft::raft::{
    AppendEntriesRequest, ConflictHint, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

use super::Storable;
use super::follow::MetaUpdate;
use super::peer::{
    AppendResponse, PeerMessage, ReplicaRequest, ReplicaResponse, SnapshotReceipt, append_to_proto,
    decode_message, encode_message, snapshot_begin_to_proto, transfer_to_proto, vote_to_proto,
};
use crate::type_config::{
    EntryPayload, GroupMembership, LeaderId, RaftEntry, ReplicaMember, SnapshotMeta,
    StoredMembership, TypeConfig, Vote, log_id,
};

const GROUP: GroupId = GroupId::Partition(PartitionId(2));

fn vote() -> Vote {
    Vote {
        leader_id: LeaderId {
            term: 3,
            voted_for: 1,
        },
        committed: true,
    }
}

fn entry(index: u64) -> RaftEntry {
    RaftEntry {
        log_id: log_id(3, index),
        payload: EntryPayload::Blank,
    }
}

fn append(entries: Vec<RaftEntry>) -> AppendEntriesRequest<TypeConfig> {
    let (prev_log_id, leader_commit) = (Some(log_id(3, 300)), Some(log_id(3, 299)));
    AppendEntriesRequest {
        vote: vote(),
        prev_log_id,
        entries,
        leader_commit,
    }
}

fn meta() -> SnapshotMeta {
    let member = ReplicaMember {
        node: NodeId(7),
        address: "10.0.0.7:50002".to_owned(),
    };
    let membership =
        GroupMembership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, member)])).unwrap();
    let last = Some(log_id(3, 300));
    SnapshotMeta {
        last_log_id: last,
        last_membership: StoredMembership::new(last, membership),
    }
}

fn vote_request(transfer: bool) -> VoteRequest<TypeConfig> {
    let mut request = VoteRequest::new(vote(), Some(log_id(3, 300)));
    request.leadership_transfer_from = transfer.then(vote);
    request
}

fn messages() -> Vec<(&'static str, Body)> {
    let appended = append(vec![entry(301), entry(302)]);
    let entries = appended.entries.iter().map(Storable::encode).collect();
    vec![
        ("append", Body::Append(append_to_proto(&appended, entries))),
        (
            "heartbeat",
            Body::Append(append_to_proto(&append(Vec::new()), Vec::new())),
        ),
        ("vote", Body::Vote(vote_to_proto(&vote_request(false)))),
        (
            "vote by transfer",
            Body::Vote(vote_to_proto(&vote_request(true))),
        ),
        (
            "pre-vote",
            Body::PreVote(vote_to_proto(&vote_request(false))),
        ),
        (
            "transfer",
            Body::TransferLeader(transfer_to_proto(&TransferLeaderRequest::new(
                vote(),
                2,
                Some(log_id(3, 300)),
            ))),
        ),
        (
            "snapshot begin",
            Body::SnapshotBegin(snapshot_begin_to_proto(9, &vote(), &meta())),
        ),
        (
            "snapshot chunk",
            Body::SnapshotChunk(SnapshotChunk {
                transfer: 9,
                sequence: 1,
                chunk: Bytes::from_static(b"chunk"),
            }),
        ),
        (
            "snapshot end",
            Body::SnapshotEnd(SnapshotEnd {
                transfer: 9,
                chunks: 2,
            }),
        ),
    ]
}

fn answers() -> Vec<(&'static str, ReplicaResponse)> {
    let changed = TransferLeaderError::VoteChanged {
        expected: vote(),
        actual: vote(),
    };
    let behind = TransferLeaderError::LogNotFlushed {
        expected: None,
        actual: Some(log_id(3, 299)),
    };
    let samples = vec![log_id(2, 5), log_id(3, 7)];
    vec![
        (
            "appended",
            ReplicaResponse::Appended(AppendResponse::Success),
        ),
        (
            "conflict",
            ReplicaResponse::Appended(AppendResponse::Conflict(ConflictHint::new(Vec::new()))),
        ),
        (
            "conflict with a log",
            ReplicaResponse::Appended(AppendResponse::Conflict(ConflictHint::new(samples))),
        ),
        (
            "higher vote",
            ReplicaResponse::Appended(AppendResponse::HigherVote(vote())),
        ),
        (
            "voted",
            ReplicaResponse::Voted(VoteResponse::new(vote(), Some(log_id(3, 300)), true)),
        ),
        ("transferred", ReplicaResponse::Transferred(Ok(()))),
        (
            "not transferred: vote",
            ReplicaResponse::Transferred(Err(changed)),
        ),
        (
            "not transferred: log",
            ReplicaResponse::Transferred(Err(behind)),
        ),
        (
            "go on",
            ReplicaResponse::Received(SnapshotReceipt::Continue),
        ),
        (
            "replaces",
            ReplicaResponse::Received(SnapshotReceipt::Replaces),
        ),
        (
            "installed",
            ReplicaResponse::Received(SnapshotReceipt::Vote(vote())),
        ),
    ]
}

fn updates() -> Vec<(&'static str, MetaUpdate)> {
    let command = |generation| Arc::new(MetaCommand::RaiseGeneration { generation });
    let placed = ReplicaPlacement {
        node: NodeId(7),
        replica: ReplicaId(3),
        learner: true,
    };
    let record = PartitionRecord {
        version: 2,
        replicas: vec![placed],
        initialized: true,
        settled: 1,
        former: Vec::new(),
        is_splitting: false,
    };
    vec![
        (
            "nothing",
            MetaUpdate::Entries {
                after: 5,
                entries: Vec::new(),
                upto: 5,
            },
        ),
        (
            "entries",
            MetaUpdate::Entries {
                after: 5,
                entries: vec![(6, command(1)), (9, command(2))],
                upto: 10,
            },
        ),
        (
            "snapshot",
            MetaUpdate::Snapshot {
                index: 10,
                rows: vec![MetaRow::Meta(record)],
            },
        ),
    ]
}

fn rejections() -> Vec<MetaRejection> {
    let (node, group) = (NodeId(7), GROUP);
    vec![
        MetaRejection::AlreadyBootstrapped,
        MetaRejection::NotBootstrapped,
        MetaRejection::InvalidSetting("no".to_owned()),
        MetaRejection::UnknownPartition(PartitionId(2)),
        MetaRejection::UnknownNode(node),
        MetaRejection::StaleTable {
            given: 1,
            stored: 2,
        },
        MetaRejection::ReplicaCount { given: 0, max: 14 },
        MetaRejection::NoVoter,
        MetaRejection::NodeTwice(node),
        MetaRejection::NotStorage(node),
        MetaRejection::ReplicaNotFresh {
            given: ReplicaId(1),
            next: 2,
        },
        MetaRejection::NodeInUse { node, group },
        MetaRejection::NotPlaced {
            group,
            given: 2,
            stored: 1,
        },
        MetaRejection::GenerationFalls {
            given: 1,
            stored: 2,
        },
        MetaRejection::TooMany {
            what: "nodes".into(),
            limit: 4_096,
        },
        MetaRejection::InvalidName {
            what: "zone".into(),
            limit: 256,
        },
        MetaRejection::LastStorage(node),
        MetaRejection::StaleKeys {
            given: 1,
            stored: 2,
        },
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn every_message_keeps_its_bytes() {
    let mut found = String::new();
    let mut line = |name: &str, bytes: &[u8]| found.extend([name, ": ", &hex(bytes), "\n"]);
    for (name, body) in messages() {
        line(name, &encode_message(GROUP, 5, body));
    }
    for (name, response) in answers() {
        line(name, &response.encode());
    }
    for (name, update) in updates() {
        line(name, &update.encode());
    }
    line("done", &MetaResponse::Done.encode());
    for (number, rejection) in rejections().into_iter().enumerate() {
        line(
            &format!("rejection {number}"),
            &MetaResponse::Rejected(rejection).encode(),
        );
    }
    assert_eq!(found, include_str!("wire.txt"));
}

#[test]
fn every_message_is_decoded_to_what_was_sent() {
    for (name, body) in messages() {
        let decoded = decode_message(&encode_message(GROUP, 5, body)).unwrap();
        let PeerMessage::Request {
            group,
            to,
            request: ask,
        } = decoded
        else {
            panic!("{decoded:?}")
        };
        assert_eq!((group, to), (GROUP, 5));
        let meant = match (name, &ask) {
            (
                "append",
                ReplicaRequest::Append {
                    request,
                    acknowledged: 0,
                    is_pipelined: false,
                },
            ) => request.entries == [entry(301), entry(302)] && request.vote == vote(),
            ("heartbeat", ReplicaRequest::Append { request, .. }) => {
                (request.prev_log_id, request.leader_commit)
                    == (Some(log_id(3, 300)), Some(log_id(3, 299)))
            }
            ("vote", ReplicaRequest::Vote(request))
            | ("pre-vote", ReplicaRequest::PreVote(request)) => *request == vote_request(false),
            ("vote by transfer", ReplicaRequest::Vote(request)) => *request == vote_request(true),
            ("transfer", ReplicaRequest::TransferLeader(request)) => {
                *request == TransferLeaderRequest::new(vote(), 2, Some(log_id(3, 300)))
            }
            (
                "snapshot begin",
                ReplicaRequest::SnapshotBegin {
                    transfer: 9,
                    vote: by,
                    meta: of,
                },
            ) => (*by, of) == (vote(), &meta()),
            (
                "snapshot chunk",
                ReplicaRequest::SnapshotChunk {
                    transfer: 9,
                    sequence: 1,
                    chunk,
                },
            ) => chunk == "chunk",
            (
                "snapshot end",
                ReplicaRequest::SnapshotEnd {
                    transfer: 9,
                    chunks: 2,
                },
            ) => true,
            _ => false,
        };
        assert!(meant, "{name}: {ask:?}");
    }
    for (name, response) in answers() {
        let again = ReplicaResponse::decode(&response.encode()).unwrap();
        assert_eq!(format!("{again:?}"), format!("{response:?}"), "{name}");
    }
    for (_, update) in updates() {
        assert_eq!(MetaUpdate::decode(&update.encode()).unwrap(), update);
    }
    for rejection in rejections() {
        let rejected = MetaResponse::Rejected(rejection);
        assert_eq!(MetaResponse::decode(&rejected.encode()).unwrap(), rejected);
    }
    assert_eq!(
        MetaResponse::decode(&MetaResponse::Done.encode()).unwrap(),
        MetaResponse::Done
    );
}

#[test]
fn an_invalid_message_is_refused() {
    let empty = [1];
    assert!(decode_message(&empty).is_err() && ReplicaResponse::decode(&empty).is_err());
    assert!(MetaUpdate::decode(&empty).is_err() && MetaResponse::decode(&empty).is_err());
    for gap in [
        vec![entry(302)],
        vec![entry(301), entry(303)],
        vec![entry(301), entry(301)],
    ] {
        let request = append(gap);
        let entries = request.entries.iter().map(Storable::encode).collect();
        assert!(
            decode_message(&encode_message(
                GROUP,
                5,
                Body::Append(append_to_proto(&request, entries))
            ))
            .is_err()
        );
    }
    let command = Arc::new(MetaCommand::RaiseGeneration { generation: 1 });
    for (after, entries, upto) in [
        (5, vec![5], 6),
        (5, vec![7, 6], 8),
        (5, vec![6], 5),
        (5, vec![], 4),
    ] {
        let entries = entries
            .into_iter()
            .map(|index| (index, command.clone()))
            .collect();
        assert!(
            MetaUpdate::decode(
                &MetaUpdate::Entries {
                    after,
                    entries,
                    upto
                }
                .encode()
            )
            .is_err()
        );
    }
}
