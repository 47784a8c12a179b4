//! A snapshot brings a group's whole state from store to store, or changes nothing.

use callboard_machine::partition::idempotency::{IdempotencyKey, KeyOp, USAGE_KEY};
use callboard_machine::partition::{BatchCommand, HoldScope, PartitionResponse, RestoreHold};
use callboard_storage::{OpenOptions, StateDb, StateTable, keyspace};
use callboard_types::{GroupId, idempotency_storage_key};
use openraft::storage::RaftStateMachine;

use super::*;
use crate::convert::{ReplicaPrefixes, SnapshotChunk, Storable};
use crate::state::group_state::{AppliedState, GroupState};
use crate::state::row_prefixes::RowPrefixes;
use crate::state::snapshot::{self, SnapshotChunks};
use crate::state::state_machine::{LiveHeader, PartitionMachine, StateMachine};
use crate::state::state_store::StateStore;
use crate::type_config::{LogId, SnapshotMeta};

/// A partition with two actors, a reminder, and a value too large for one chunk.
async fn filled(stores: StorePair) -> Groups {
    let groups = start(stores, 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    for n in 0..600 {
        let write = command(
            lease.epoch(),
            actor("tom"),
            vec![upsert(&format!("key-{n:04}"), "fish".repeat(128))],
        );
        assert_eq!(
            partition.propose(write).await.unwrap(),
            PartitionResponse::Done
        );
    }
    let large = vec![upsert("large", vec![7; 3 << 20]), put_reminder("feed", NOW)];
    assert_eq!(
        partition
            .propose(command(lease.epoch(), actor("kim"), large))
            .await
            .unwrap(),
        PartitionResponse::Done
    );
    groups
}

struct Target {
    db: Arc<dyn StateDb>,
    state: Arc<GroupState>,
    store: StateStore,
    live: Arc<LiveHeader>,
}

fn target(stores: StorePair) -> Target {
    let row_prefixes = Arc::new(RowPrefixes::open(stores.state.clone()).unwrap());
    let group = GroupId::Partition(PartitionId(0));
    let state = Arc::new(GroupState::new(
        group,
        9,
        ReplicaPrefixes::single(row_prefixes.allocate().unwrap()),
        AppliedState::default(),
    ));
    let live = LiveHeader::new();
    let rules = StateMachine::Partition(PartitionMachine::new(
        PartitionId(0),
        live.clone(),
        Arc::new(EffectRecorder::default()),
    ));
    let store = StateStore::open(stores.state.clone(), row_prefixes, state.clone(), rules).unwrap();
    Target {
        db: stores.state,
        state,
        store,
        live,
    }
}

fn export(groups: &Groups, stores: &StorePair) -> (AppliedState, Vec<Bytes>) {
    let export = snapshot::export(
        &*stores.state,
        cluster::P0,
        first_partition(groups).replica().state.prefixes(),
    )
    .unwrap();
    (
        export.applied,
        export.chunks.map(|chunk| chunk.unwrap()).collect(),
    )
}

fn chunks(chunks: Vec<Bytes>) -> SnapshotChunks {
    SnapshotChunks::new(chunks.into_iter().map(Ok))
}

fn rows(db: &dyn StateDb, row_prefix: u64) -> Vec<(StateTable, Bytes, Bytes)> {
    let mut rows = Vec::new();
    for table in StateTable::ALL {
        let range = keyspace::prefix_range(row_prefix);
        for (key, value) in db.scan(table, range, usize::MAX).unwrap() {
            let (_, within) = keyspace::split_prefix(&key).unwrap();
            rows.push((table, key.slice_ref(within), value));
        }
    }
    rows
}

async fn install(
    target: &mut Target,
    last: Option<LogId>,
    data: SnapshotChunks,
) -> Result<(), std::io::Error> {
    let meta = SnapshotMeta {
        last_log_id: last,
        last_membership: Default::default(),
    };
    target.store.install_snapshot(&meta, data).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_from_memory_is_the_same_state_on_disk_and_back() {
    let (memory, back) = (MemoryDisk::new(), MemoryDisk::new());
    let groups = filled(memory.open()).await;
    let (applied, exported) = export(&groups, &memory.open());
    assert!(exported.len() > 4, "{} chunks", exported.len());
    let dir = tempfile::tempdir().unwrap();
    let disk = callboard_storage::open(dir.path(), &OpenOptions::default()).unwrap();
    let mut on_disk = target(disk);
    install(&mut on_disk, applied.last, chunks(exported))
        .await
        .unwrap();
    assert_eq!(
        (on_disk.state.applied(), on_disk.state.durable()),
        (applied.clone(), applied.clone())
    );
    let source = first_partition(&groups).replica().state.row_prefix();
    let expected = rows(&*memory.open().state, source);
    assert_eq!(rows(&*on_disk.db, on_disk.state.row_prefix()), expected);

    let again = on_disk
        .store
        .get_current_snapshot()
        .await
        .unwrap()
        .expect("an installed snapshot is the current one");
    let mut returned = target(back.open());
    returned
        .store
        .install_snapshot(&again.meta, again.snapshot)
        .await
        .unwrap();
    // The rows that the group switched to are on disk before the install has returned.
    let row_prefix = returned.state.row_prefix();
    back.crash();
    assert_eq!(rows(&*back.open().state, row_prefix), expected);
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_has_the_idempotency_keys_and_the_hold_of_a_restore() {
    let memory = MemoryDisk::new();
    let groups = start(memory.open(), 1).await;
    let partition = first_partition(&groups);
    let epoch = claim(&partition).await.epoch();
    let key = Box::new(IdempotencyKey {
        id: "a".to_owned(),
        fingerprint: "f".to_owned(),
        window_micros: 1 << 40,
    });
    let used = command(
        epoch,
        actor("tom"),
        vec![ActorOp::Key(KeyOp::Use {
            key,
            response: None,
            max_keys: 1,
        })],
    );
    let hold = RestoreHold {
        run: 5,
        scope: HoldScope::Whole,
    };
    let held = BatchCommand {
        epoch,
        revision_floor: 0,
        hold: Some(hold.clone()),
        run: None,
        commands: Vec::new(),
    };
    for command in [used, PartitionCommand::Batch(held)] {
        assert_eq!(
            partition.propose(command).await.unwrap(),
            PartitionResponse::Done
        );
    }
    let (applied, exported) = export(&groups, &memory.open());
    let mut target = target(MemoryDisk::new().open());
    install(&mut target, applied.last, chunks(exported))
        .await
        .unwrap();
    let installed = rows(&*target.db, target.state.row_prefix());
    for name in ["a", USAGE_KEY] {
        let key = keyspace::actor_state(0, &idempotency_storage_key(&actor("tom")), name);
        let (_, wanted) = keyspace::split_prefix(&key).unwrap();
        assert!(installed.iter().any(|(_, key, _)| key == wanted), "{name}");
    }
    assert_eq!(*target.live.hold(), hold);
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_installed_snapshot_replaces_what_was_there() {
    let memory = MemoryDisk::new();
    let groups = filled(memory.open()).await;
    let (applied, exported) = export(&groups, &memory.open());
    let mut target = target(MemoryDisk::new().open());
    for _ in 0..2 {
        let before = target.state.row_prefix();
        install(&mut target, applied.last, chunks(exported.clone()))
            .await
            .unwrap();
        assert_ne!(target.state.row_prefix(), before);
        assert_eq!(rows(&*target.db, before), []);
    }
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_snapshot_changes_nothing() {
    let memory = MemoryDisk::new();
    let groups = filled(memory.open()).await;
    let (applied, whole) = export(&groups, &memory.open());
    let mut target = target(MemoryDisk::new().open());
    let row_prefix = target.state.row_prefix();

    let mut cut = whole.clone();
    cut.pop();
    let mut flipped = whole.clone();
    let mut bytes = flipped[1].to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    flipped[1] = bytes.into();
    let mut missing = whole.clone();
    missing.remove(1);
    let mut swapped = whole.clone();
    swapped.swap(0, 1);
    let mut backwards = whole.clone();
    let system = backwards.len() - 2;
    backwards.swap(0, system);
    let endless = vec![SnapshotChunk::End { rows: 1 }.encode()];
    for (what, broken) in [
        ("cut off", cut),
        ("flipped", flipped),
        ("missing", missing),
        ("swapped", swapped),
        ("backwards", backwards),
        ("miscounted", endless),
        ("empty", Vec::new()),
    ] {
        let refused = install(&mut target, applied.last, chunks(broken)).await;
        assert!(refused.is_err(), "{what}");
        assert!(
            keyspace::row_prefixes(&*target.db).unwrap().is_empty(),
            "{what}: rows are left"
        );
        assert_eq!(
            (target.state.row_prefix(), target.state.applied()),
            (row_prefix, AppliedState::default()),
            "{what}"
        );
    }
    let of_another_id = install(
        &mut target,
        Some(crate::type_config::log_id(9, 9)),
        chunks(whole),
    )
    .await;
    assert!(of_another_id.is_err());
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_shows_the_state_at_one_moment() {
    let memory = MemoryDisk::new();
    let groups = filled(memory.open()).await;
    let partition = first_partition(&groups);
    let row_prefix = partition.replica().state.row_prefix();
    let expected = rows(&*memory.open().state, row_prefix);
    let export = snapshot::export(
        &*memory.open().state,
        cluster::P0,
        partition.replica().state.prefixes(),
    )
    .unwrap();
    let lease = claim(&partition).await;
    let later = command(lease.epoch(), actor("zoe"), vec![upsert("food", "fish")]);
    partition.propose(later).await.unwrap();
    let mut target = target(MemoryDisk::new().open());
    install(&mut target, export.applied.last, export.chunks)
        .await
        .unwrap();
    assert_eq!(rows(&*target.db, target.state.row_prefix()), expected);
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_belong_to_no_replica_are_deleted_at_start() {
    let memory = MemoryDisk::new();
    let groups = filled(memory.open()).await;
    let held = first_partition(&groups).replica().state.row_prefix();
    groups.shutdown().await;
    let stores = memory.open();
    let stray = RowPrefixes::open(stores.state.clone())
        .unwrap()
        .allocate()
        .unwrap();
    let mut batch = callboard_storage::StateBatch::default();
    batch.put(
        StateTable::State,
        keyspace::actor_state(stray, &actor("tom"), "food"),
        Bytes::from_static(b"x"),
    );
    stores.state.write(batch).unwrap();
    stores.state.flush().unwrap();
    let groups = start_in(&memory, 1).await;
    assert_eq!(rows(&*stores.state, stray), []);
    assert!(!rows(&*stores.state, held).is_empty());
    groups.shutdown().await;
}
