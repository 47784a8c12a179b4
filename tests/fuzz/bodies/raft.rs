//! Records on disk and between replicas, snapshots, and entries of the log.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::meta::{MetaCommand, MetaResponse};
use callboard_machine::partition::{
    ActorCommand, DroppedFiring, LastWrite, PartitionEffect, PartitionLineage, PartitionOwnership,
    StoredReminder,
};
use callboard_raft::fuzzing::{
    ClockRecord, CopyRecord, DroppedCount, EntryPayload, LiveHeader, LogId, LogProposal,
    MetaMachine, PartitionMachine, RaftEntry, RegistryMachine, ReplicaPrefixes, ReplicaRecord,
    ReplicaResponse, SnapshotChunk, SnapshotChunks, StateMachine, StoredMembership, Vote,
    WriteBatch, decode_message, decode_meta_row, encode_meta_row, export, receive,
};
use callboard_raft::{ApplyObserver, MetaUpdate, RegistryUpdate, Storable};
use callboard_storage::{MemoryDisk, StateDb};
use callboard_types::{GroupId, PartitionId};

/// A decoded record is the same after it is encoded and decoded again.
pub fn raft_records(data: &[u8]) {
    fn check<T: Storable + PartialEq + Debug>(data: &[u8]) {
        if let Ok(value) = T::decode(data) {
            let again = T::decode(&value.encode()).expect("an encoded record decodes");
            assert_eq!(again, value);
        }
    }
    check::<RaftEntry>(data);
    check::<LogId>(data);
    check::<Vote>(data);
    check::<StoredMembership>(data);
    check::<ReplicaRecord>(data);
    check::<CopyRecord>(data);
    check::<ActorCommand>(data);
    check::<StoredReminder>(data);
    check::<DroppedFiring>(data);
    check::<PartitionOwnership>(data);
    check::<PartitionLineage>(data);
    check::<ClockRecord>(data);
    check::<DroppedCount>(data);
    check::<LastWrite>(data);
    check::<SnapshotChunk>(data);
    check::<MetaCommand>(data);
    check::<MetaResponse>(data);
    check::<MetaUpdate>(data);
    check::<RegistryUpdate>(data);
    // Replicas never forward these messages, so only decoding must not panic.
    drop(decode_message(data));
    drop(ReplicaResponse::decode(data));
    for table in 0..=u8::MAX {
        if let Ok(row) = decode_meta_row(table, data) {
            let (again, _, value) = encode_meta_row(&row);
            assert_eq!(
                (
                    again,
                    decode_meta_row(again, &value).expect("an encoded row decodes")
                ),
                (table, row)
            );
        }
    }
}

/// Splits the input into records. The first byte of each piece is its length.
fn pieces(data: &[u8]) -> impl Iterator<Item = Bytes> {
    let mut rest = data;
    std::iter::from_fn(move || {
        let (length, after) = rest.split_first()?;
        let (piece, after) = after.split_at(after.len().min(usize::from(*length)));
        rest = after;
        Some(Bytes::copy_from_slice(piece))
    })
}

/// A snapshot is refused, or leaves a readable state.
pub fn raft_snapshot(data: &[u8]) {
    let db: Arc<dyn StateDb> = MemoryDisk::new().open().state;
    let chunks: Vec<_> = pieces(data).map(Ok).collect();
    if receive(&*db, 1, SnapshotChunks::new(chunks.into_iter())).is_ok() {
        let export = export(
            &*db,
            GroupId::Partition(PartitionId(0)),
            ReplicaPrefixes::single(1),
        );
        let export = export.map(|export| {
            export
                .chunks
                .map(|chunk| chunk.map(|_| ()))
                .collect::<Vec<_>>()
        });
        drop(export);
    }
}

/// Applies log entries in order to an empty partition, an empty meta group and an empty registry.
/// No entry causes a panic, and the stored state is the same as the applied one.
pub fn raft_apply(data: &[u8]) {
    struct NoObserver;

    impl ApplyObserver for NoObserver {
        fn on_applied(&self, _partition: PartitionId, _effects: &[PartitionEffect]) {}
    }

    const ROW_PREFIX: u64 = 1;
    const REGISTRY_PREFIX: u64 = 2;
    let db: Arc<dyn StateDb> = MemoryDisk::new().open().state;
    let empty = || {
        let partition =
            PartitionMachine::new(PartitionId(0), LiveHeader::new(), Arc::new(NoObserver));
        (
            StateMachine::Partition(partition),
            StateMachine::Meta(Box::new(MetaMachine::new(Arc::default()))),
        )
    };
    let (mut partition, mut meta) = empty();
    let mut registry = StateMachine::Registry(RegistryMachine::new(Arc::default()));
    let mut rows = WriteBatch::new(db.clone());
    for (index, piece) in (1..).zip(pieces(data)) {
        let Ok(EntryPayload::Normal(proposal)) =
            RaftEntry::decode(&piece).map(|entry| entry.payload)
        else {
            continue;
        };
        let (rules, row_prefix) = match &proposal {
            LogProposal::Partition(_) => (&mut partition, ROW_PREFIX),
            LogProposal::Meta(_) => (&mut meta, ROW_PREFIX),
            LogProposal::Registry(_) => (&mut registry, REGISTRY_PREFIX),
        };
        let response = rules.apply(
            &mut rows,
            ReplicaPrefixes::single(row_prefix),
            index,
            &proposal,
        );
        assert!(response.is_ok(), "{response:?}");
        rules.publish_stored(index);
    }
    assert!(db.write(rows.take()).is_ok());
    let mut stored = empty();
    for rules in [&mut stored.0, &mut stored.1] {
        assert!(rules.load(&*db, ROW_PREFIX, 0).is_ok());
    }
    if let (StateMachine::Partition(stored), StateMachine::Partition(applied)) =
        (&stored.0, &partition)
    {
        assert_eq!(stored.header, applied.header);
    }
    if let (StateMachine::Meta(stored), StateMachine::Meta(applied)) = (&stored.1, &meta) {
        assert_eq!(stored.state, applied.state);
    }
}
