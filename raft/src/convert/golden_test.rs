//! The bytes of every record. A change here is a change of the disk format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::meta::{
    ClusterSecret, ClusterSecrets, ClusterSettings, MetaCommand, MetaRow, NodeRecord,
    PartitionRecord, ReplicaPlacement, StoredRole,
};
use callboard_machine::partition::{
    ActorCommand, ActorOp, ClaimCommand, CommandRejection, DroppedFiring, LastWrite,
    PartitionCommand, PartitionLineage, PartitionOwnership, PartitionResponse, ReminderSpec,
    SplitCommand, StoredReminder,
};
use callboard_storage::StateTable;
use callboard_types::{
    Activation, ActorKey, AncestorEpoch, ClusterId, Epoch, FailurePolicy, GroupId, NodeId,
    PartitionId, ReplicaId, Timestamp, WriteNumber,
};
use proptest::prelude::*;

use super::{
    ClockRecord, CopyRecord, DroppedCount, ReplicaPrefixes, ReplicaRecord, SnapshotChunk, Storable,
    decode_meta_row, encode_meta_key, encode_meta_row,
};
use crate::type_config::{
    EntryPayload, GroupMembership, LeaderId, LogId, LogProposal, RaftEntry, ReplicaMember,
    StoredMembership, Vote, log_id,
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn tom() -> ActorKey {
    ActorKey::new("default", "cat", "tom")
}

fn membership() -> GroupMembership {
    let member = |node| ReplicaMember {
        node: NodeId(node),
        address: format!("10.0.0.{node}:50002"),
    };
    let voters = vec![BTreeSet::from([1, 2])];
    GroupMembership::new(
        voters,
        BTreeMap::from([(1, member(7)), (2, member(8)), (3, member(9))]),
    )
    .unwrap()
}

fn spec(policy: FailurePolicy) -> ReminderSpec {
    ReminderSpec {
        data: Some(Bytes::from_static(b"\"fish\"")),
        due_time: "10s".into(),
        period: "R3/PT1M".into(),
        ttl: "1h".into(),
        repeats: Some(3),
        expires_at: Some(Timestamp(9)),
        policy,
    }
}

fn reminder(policy: FailurePolicy) -> StoredReminder {
    let (due, registered) = (
        Timestamp(1_700_000_000_000_001),
        Timestamp(1_700_000_000_000_000),
    );
    StoredReminder {
        spec: spec(policy),
        reminder_version: 12,
        occurrence: 2,
        due,
        registered,
        dropped: 1,
        skipped: 0,
    }
}

fn settings() -> ClusterSettings {
    ClusterSettings {
        name: "default".into(),
        partitions: 16,
        replicas: 3,
        target_partitions: 0,
        auto_split: true,
        hash_version: 1,
        ring_version: 2,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: true,
    }
}

fn node() -> NodeRecord {
    let (address, leaving) = (String::new(), false);
    NodeRecord {
        name: "n".into(),
        role: StoredRole::Storage,
        zone: "z".into(),
        node_start: 4,
        address,
        leaving,
        weight: 1,
        protocol: 0,
        operator_secret: None,
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    }
}

fn leaving_node() -> NodeRecord {
    NodeRecord {
        address: "10.0.0.7:50002".into(),
        leaving: true,
        ..node()
    }
}

fn placement() -> ReplicaPlacement {
    ReplicaPlacement {
        node: NodeId(7),
        replica: ReplicaId(3),
        learner: false,
    }
}

fn learner() -> ReplicaPlacement {
    ReplicaPlacement {
        node: NodeId(8),
        replica: ReplicaId(4),
        learner: true,
    }
}

fn every_op() -> Vec<ActorOp> {
    let name = || "feed".to_owned();
    vec![
        ActorOp::Upsert {
            key: "food".into(),
            value: Bytes::from_static(b"fish"),
            expires_at: Some(Timestamp(-5)),
        },
        ActorOp::Delete { key: "old".into() },
        ActorOp::PutReminder {
            name: name(),
            spec: spec(FailurePolicy::Drop),
            due: Timestamp(7),
            overwrite: true,
        },
        ActorOp::DeleteReminder { name: name() },
        ActorOp::ReminderFired {
            name: name(),
            reminder_version: 1,
            occurrence: 2,
            next: Some(Timestamp(3)),
            skipped: 0,
        },
        ActorOp::ReminderDropped {
            name: name(),
            reminder_version: 1,
            occurrence: 2,
            next: None,
            skipped: 0,
            reason: "no".into(),
        },
        ActorOp::DeleteActor,
    ]
}

fn every_command() -> Vec<PartitionCommand> {
    let claim = ClaimCommand {
        node: NodeId(7),
        replica: ReplicaId(3),
        nonce: 99,
        now: Timestamp(1_700_000_000_000_000),
        max_clock_offset_micros: 1_000_000,
    };
    let write = Some((Activation(5), WriteNumber(6)));
    vec![
        PartitionCommand::Claim(claim),
        PartitionCommand::Actor(ActorCommand {
            epoch: Epoch(4),
            actor: tom(),
            write,
            now: Timestamp(8),
            ops: every_op(),
        }),
        PartitionCommand::Noop { epoch: Epoch(4) },
    ]
}

/// A command that takes effect on conditions.
fn expecting() -> PartitionCommand {
    let ops = vec![
        ActorOp::Expect {
            key: "food".into(),
            revision: Some(300),
        },
        ActorOp::Expect {
            key: "old".into(),
            revision: None,
        },
        ActorOp::Delete { key: "food".into() },
    ];
    PartitionCommand::Actor(ActorCommand {
        epoch: Epoch(4),
        actor: tom(),
        write: None,
        now: Timestamp(8),
        ops,
    })
}

fn every_meta_command() -> Vec<MetaCommand> {
    let cluster = ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    vec![
        MetaCommand::Bootstrap {
            cluster,
            settings: settings(),
            now: Timestamp(5),
        },
        MetaCommand::PutNode {
            node: NodeId(7),
            record: node(),
        },
        MetaCommand::RemoveNode { node: NodeId(7) },
        MetaCommand::Place {
            partition: PartitionId(2),
            version: 1,
            replicas: vec![placement()],
        },
        MetaCommand::RegisterTypes {
            namespace: "d".into(),
            app_id: "zoo".into(),
            types: vec!["cat".into()],
        },
        MetaCommand::GroupInitialized {
            partition: PartitionId(2),
        },
        MetaCommand::PutNode {
            node: NodeId(7),
            record: leaving_node(),
        },
        MetaCommand::PlaceMeta {
            version: 2,
            replicas: vec![placement(), learner()],
        },
        MetaCommand::Settled {
            group: GroupId::Partition(PartitionId(2)),
            version: 1,
        },
        MetaCommand::Settled {
            group: GroupId::Meta,
            version: 1,
        },
        MetaCommand::RaiseGeneration { generation: 3 },
        MetaCommand::StartNode {
            node: NodeId(7),
            record: node(),
        },
        MetaCommand::SetKeys {
            version: 2,
            current: ClusterSecret([1; 32]),
            token: Some(ClusterSecret([3; 32])),
        },
    ]
}

fn every_payload() -> Vec<EntryPayload> {
    let partition = every_command()
        .into_iter()
        .map(|command| EntryPayload::Normal(LogProposal::Partition(Arc::new(command))));
    let meta = every_meta_command()
        .into_iter()
        .map(|command| EntryPayload::Normal(LogProposal::Meta(Arc::new(command))));
    let expects = EntryPayload::Normal(LogProposal::Partition(Arc::new(expecting())));
    let others = [EntryPayload::Blank, EntryPayload::Membership(membership())];
    others
        .into_iter()
        .chain(partition)
        .chain(meta)
        .chain([expects])
        .collect()
}

fn every_meta_row() -> Vec<MetaRow> {
    let record = PartitionRecord {
        version: 5,
        replicas: vec![placement()],
        initialized: true,
        settled: 0,
        former: Vec::new(),
        is_splitting: false,
    };
    let moving = PartitionRecord {
        replicas: vec![placement(), learner()],
        settled: 4,
        ..record.clone()
    };
    let cluster = |generation| MetaRow::Cluster {
        operator_secret: None,
        cluster: ClusterId(u128::MAX - 1),
        settings: settings(),
        next_replica: 17,
        generation,
    };
    vec![
        cluster(0),
        MetaRow::Node(NodeId(7), node()),
        MetaRow::Partition(PartitionId(2), record),
        MetaRow::Type {
            namespace: "d".into(),
            actor_type: "cat".into(),
            app_id: "zoo".into(),
        },
        cluster(3),
        MetaRow::Node(NodeId(7), leaving_node()),
        MetaRow::Partition(PartitionId(2), moving.clone()),
        MetaRow::Meta(moving.clone()),
        MetaRow::Meta(PartitionRecord {
            former: vec![learner()],
            ..moving
        }),
        MetaRow::Keys(ClusterSecrets {
            version: 2,
            current: ClusterSecret([1; 32]),
            previous: Some(ClusterSecret([2; 32])),
            token: Some(ClusterSecret([3; 32])),
        }),
    ]
}

/// Name and bytes of each record. Checks that each can be read back.
#[derive(Default)]
struct Records(String);

impl Records {
    fn add<T: Storable + PartialEq + Debug>(&mut self, name: &str, value: &T) {
        let record = value.encode();
        assert_eq!(&T::decode(&record).unwrap(), value);
        self.line(name, &record);
    }

    fn line(&mut self, name: &str, bytes: &[u8]) {
        self.0.extend([name, " ", &hex(bytes), "\n"]);
    }
}

fn add_raft(records: &mut Records) {
    for (number, payload) in every_payload().into_iter().enumerate() {
        records.add(
            &format!("log entry {number}"),
            &RaftEntry {
                log_id: log_id(3, 300),
                payload,
            },
        );
    }
    records.add("log id", &log_id(3, 300));
    records.add(
        "vote",
        &Vote {
            leader_id: LeaderId {
                term: 3,
                voted_for: 1,
            },
            committed: true,
        },
    );
    records.add(
        "membership",
        &StoredMembership::new(Some(log_id(3, 300)), membership()),
    );
    records.add("no membership", &StoredMembership::default());
    records.add(
        "replica",
        &ReplicaRecord {
            replica: 3,
            prefixes: ReplicaPrefixes::single(5),
            dropped: false,
        },
    );
    records.add(
        "dropped replica",
        &ReplicaRecord {
            replica: 3,
            prefixes: ReplicaPrefixes::single(5),
            dropped: true,
        },
    );
}

fn add_partition(records: &mut Records) {
    records.add("reminder, drop", &reminder(FailurePolicy::Drop));
    let forever = FailurePolicy::Constant {
        interval_micros: 5,
        max_retries: None,
    };
    records.add("reminder, retry for ever", &reminder(forever));
    records.add("reminder, default", &reminder(FailurePolicy::default()));
    let firing = DroppedFiring {
        actor: tom(),
        name: "feed".into(),
        reminder_version: 12,
        occurrence: 2,
        due: Timestamp(7),
        dropped_at: Timestamp(8),
        reason: "no".into(),
        data: None,
    };
    records.add("dropped firing", &firing);
    let owner = PartitionOwnership {
        epoch: Epoch(4),
        node: NodeId(7),
        replica: ReplicaId(3),
        nonce: 99,
    };
    records.add("ownership", &owner);
    records.add("clock", &ClockRecord(Timestamp(1_700_000_000_000_000)));
    records.add("dropped count", &DroppedCount(5));
    let responses = [
        PartitionResponse::Done,
        PartitionResponse::Claimed { epoch: Epoch(4) },
        PartitionResponse::Fenced { current: Epoch(9) },
        PartitionResponse::Rejected(CommandRejection::ReminderExists {
            name: "feed".into(),
        }),
        PartitionResponse::Rejected(CommandRejection::StaleWrite { given: 1, last: 2 }),
        PartitionResponse::Rejected(CommandRejection::Unexpected {
            key: "food".into(),
            revision: Some(300),
        }),
        PartitionResponse::Rejected(CommandRejection::Unexpected {
            key: "food".into(),
            revision: None,
        }),
    ];
    for (number, response) in responses.into_iter().enumerate() {
        let last = LastWrite {
            epoch: Epoch(4),
            activation: Activation(5),
            number: WriteNumber(6),
            response,
        };
        records.add(&format!("last write {number}"), &last);
    }
}

fn add_meta(records: &mut Records) {
    for row in every_meta_row() {
        let (table, name, value) = encode_meta_row(&row);
        assert_eq!(encode_meta_key(&row.key()), (table, name.clone()));
        assert_eq!(decode_meta_row(table, &value).unwrap(), row);
        records.line(&format!("meta key {table}"), &name);
        records.line(&format!("meta row {table}"), &value);
    }
    records.add("meta copy", &CopyRecord { row_prefix: 6 });
}

fn add_snapshot(records: &mut Records) {
    let row = (Bytes::from_static(b"key"), Bytes::from_static(b"value"));
    records.add(
        "snapshot rows",
        &SnapshotChunk::Rows {
            table: StateTable::Reminder,
            rows: vec![row],
        },
    );
    records.add("snapshot end", &SnapshotChunk::End { rows: 1 });
}

#[test]
fn every_record_keeps_its_bytes() {
    let mut records = Records::default();
    add_raft(&mut records);
    add_partition(&mut records);
    add_meta(&mut records);
    add_snapshot(&mut records);
    assert_eq!(records.0, include_str!("golden.txt"));
}

#[test]
fn the_records_of_a_finished_upgrade_keep_their_bytes() {
    let command = MetaCommand::FinishUpgrade { protocol: 2 };
    assert_eq!(hex(&command.encode()), "0162020802");
    assert_eq!(MetaCommand::decode(&command.encode()).unwrap(), command);
    let (table, name, value) = encode_meta_row(&MetaRow::Protocol(2));
    assert_eq!((table, name.len(), hex(&value).as_str()), (7, 0, "010802"));
    assert_eq!(
        decode_meta_row(table, &value).unwrap(),
        MetaRow::Protocol(2)
    );
}

#[test]
fn the_records_of_enrolment_keep_their_bytes() {
    let proof = callboard_types::ProofId(3);
    let now = Timestamp(5);
    let token = callboard_machine::meta::EnrolmentToken {
        role: callboard_types::GatewayRole::Ingress,
        namespace: "n".to_owned(),
        app_id: "a".to_owned(),
        hash: [0xee; 32],
        expires_at: now,
    };
    let token_bytes = format!(
        "0a11080112016e1a01612103000000000000001220{}190500000000000000",
        "ee".repeat(32)
    );

    let add = MetaCommand::AddEnrolmentToken {
        proof,
        token: token.clone(),
        now,
    };
    let revoke = MetaCommand::Revoke {
        proofs: vec![proof],
        now,
    };
    for (command, bytes) in [
        (add, format!("018a01490a3e{token_bytes}110500000000000000")),
        (
            revoke,
            "019201130a080300000000000000110500000000000000".to_owned(),
        ),
    ] {
        assert_eq!(hex(&command.encode()), bytes);
        assert_eq!(MetaCommand::decode(&command.encode()).unwrap(), command);
    }

    for (row, expected_table, bytes) in [
        (
            MetaRow::EnrolmentToken(proof, token),
            8,
            format!("01{token_bytes}"),
        ),
        (
            MetaRow::Revoked(proof, now),
            9,
            "01090300000000000000110500000000000000".to_owned(),
        ),
    ] {
        let (table, _, value) = encode_meta_row(&row);
        assert_eq!((table, hex(&value)), (expected_table, bytes));
        assert_eq!(decode_meta_row(table, &value).unwrap(), row);
    }
}

#[test]
fn a_change_of_the_number_of_replicas_keeps_its_bytes() {
    let mut records = Records::default();
    records.add("set replicas", &MetaCommand::SetReplicas { replicas: 5 });
    assert_eq!(records.0, "set replicas 016a020805\n");
}

#[test]
fn the_records_of_a_split_keep_their_bytes() {
    let mut records = Records::default();
    records.add("target", &MetaCommand::SetPartitions { partitions: 8 });
    records.add(
        "begin",
        &MetaCommand::BeginSplit {
            partition: PartitionId(1),
            version: 2,
        },
    );
    records.add(
        "finish",
        &MetaCommand::FinishSplit {
            child: PartitionId(3),
        },
    );
    let split = PartitionCommand::Split(SplitCommand {
        modulus: 4,
        forks: true,
        recovery_generation: 2,
    });
    let payload = EntryPayload::Normal(LogProposal::Partition(Arc::new(split)));
    records.add(
        "split",
        &RaftEntry {
            log_id: log_id(3, 300),
            payload,
        },
    );
    let ancestors = vec![AncestorEpoch {
        partition: PartitionId(1),
        recovery_generation: 2,
        epoch: Epoch(3),
    }];
    records.add(
        "lineage",
        &PartitionLineage {
            modulus: Some(4),
            ended_epoch: Epoch(3),
            forked_at: Some(7),
            ancestors,
        },
    );
    let prefixes = ReplicaPrefixes { data: 5, system: 6 };
    records.add(
        "child",
        &ReplicaRecord {
            replica: 3,
            prefixes,
            dropped: false,
        },
    );
    let expected = [
        "target 0172020808",
        "begin 017a0408011002",
        "finish 018201020803",
        "split 010a05080310ac0222082a06080410011802",
        "lineage 010804100318072206080110021803",
        "child 01080310052006",
    ];
    assert_eq!(records.0.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn a_record_of_a_later_version_is_refused_and_names_it() {
    let mut record = log_id(3, 300).encode().to_vec();
    record[0] = 2;
    let refused = LogId::decode(&record).unwrap_err().to_string();
    assert_eq!(
        refused,
        "unreadable log id: version 2; this program reads up to 1"
    );
}

#[test]
fn a_record_without_what_it_needs_is_refused() {
    let empty = [1];
    assert!(RaftEntry::decode(&empty).is_err());
    assert!(StoredReminder::decode(&empty).is_err());
    assert!(DroppedFiring::decode(&empty).is_err());
    assert!(LastWrite::decode(&empty).is_err());
    assert!(StoredMembership::decode(&empty).is_err());
    assert!(
        [1, 2, 3, 5, 6, 8]
            .into_iter()
            .all(|table| decode_meta_row(table, &empty).is_err())
    );
    assert!(decode_meta_row(10, &empty).is_err());
}

proptest! {
    #[test]
    fn any_bytes_are_decoded_or_refused(mut data in prop::collection::vec(any::<u8>(), 0..200)) {
        crate::fuzz_bodies::raft_records(&data);
        crate::fuzz_bodies::raft_snapshot(&data);
        // The same bytes after a valid version byte.
        data.insert(0, 1);
        crate::fuzz_bodies::raft_records(&data);
    }

    #[test]
    fn a_damaged_record_is_decoded_or_refused(which in any::<prop::sample::Index>(), at in any::<prop::sample::Index>(), to in any::<u8>()) {
        let entries = every_payload().into_iter().map(|payload| RaftEntry { log_id: log_id(3, 300), payload }.encode());
        let rows = every_meta_row().into_iter().map(|row| encode_meta_row(&row).2);
        let others = [reminder(FailurePolicy::default()).encode(), StoredMembership::new(None, membership()).encode()];
        let records: Vec<Bytes> = entries.chain(rows).chain(others).collect();
        let mut record = which.get(&records).to_vec();
        let at = at.index(record.len());
        record[at] = to;
        crate::fuzz_bodies::raft_records(&record);
        record.truncate(at);
        crate::fuzz_bodies::raft_records(&record);
    }
}
