//! What the only replica of a partition does when a committed write needs corrupt rows.

use std::fs;

use callboard_machine::partition::PartitionResponse;
use callboard_storage::{OpenOptions, StateBatch, StateTable, keyspace};
use callboard_types::GroupId;

use super::*;
use crate::ProposeError;

async fn write(partition: &PartitionReplica, lease: &OwnerLease, id: &str, ops: Vec<ActorOp>) {
    assert_eq!(
        partition
            .propose(command(lease.epoch(), actor(id), ops))
            .await
            .unwrap(),
        PartitionResponse::Done
    );
}

/// Ends the node without a flush, and replaces a row on its disk. Returns the former bytes.
async fn crash_and_replace(groups: Groups, memory: &MemoryDisk, key: &str, row: Bytes) -> Bytes {
    let key = keyspace::actor_state(
        first_partition(&groups).replica().state.row_prefix(),
        &actor("tom"),
        key,
    );
    memory.crash();
    groups.shutdown().await;
    let state = memory.open().state;
    let former = state.get(StateTable::State, &key).unwrap().unwrap();
    let mut batch = StateBatch::default();
    batch.put(StateTable::State, key, row);
    state.write(batch).unwrap();
    state.flush().unwrap();
    former
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_only_copy_that_cannot_replay_a_write_shows_the_other_keys_and_loses_nothing() {
    let memory = MemoryDisk::new();
    let groups = start_in(&memory, 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    write(
        &partition,
        &lease,
        "tom",
        ["damaged", "old", "with", "after"]
            .map(|key| upsert(key, "1"))
            .into(),
    )
    .await;
    write(&partition, &lease, "felix", vec![upsert("food", "1")]).await;
    groups.flush().await.unwrap();
    let revision = partition
        .reader()
        .state(&actor("tom"), "damaged", NOW)
        .unwrap()
        .map(|value| value.revision);
    let condition = ActorOp::Expect {
        key: "damaged".to_owned(),
        revision,
    };
    write(&partition, &lease, "tom", vec![upsert("before", "2")]).await;
    write(
        &partition,
        &lease,
        "tom",
        vec![condition, upsert("with", "2")],
    )
    .await;
    let lease = claim(&partition).await;
    write(&partition, &lease, "tom", vec![upsert("after", "2")]).await;
    write(&partition, &lease, "felix", vec![ActorOp::DeleteActor]).await;
    let sound_row =
        crash_and_replace(groups, &memory, "damaged", Bytes::from_static(b"\xFF")).await;

    let groups = start_in(&memory, 1).await;
    let partition = first_partition(&groups);
    assert_eq!(
        groups.witnesses(),
        BTreeSet::from([GroupId::Partition(PartitionId(0))])
    );
    let reading = claim(&partition).await;
    assert_eq!(reading.epoch(), lease.epoch().next());
    reading.check().unwrap();
    partition.confirm().await.unwrap();
    let reader = partition.reader();
    assert_eq!(stored(&reader, "old").unwrap(), "1");
    assert_eq!(stored(&reader, "before").unwrap(), "2");
    for (id, key) in [
        ("tom", "damaged"),
        ("tom", "with"),
        ("tom", "after"),
        ("felix", "food"),
    ] {
        assert!(reader.state(&actor(id), key, NOW).is_err(), "{key}");
        assert!(reader.cached_state(&actor(id), key, NOW).is_err(), "{key}");
    }
    assert!(
        reader
            .scan_state(Some(&actor("felix")), None, 9, NOW)
            .is_err()
    );
    assert!(reader.scan_due(None, 9).is_err());
    let refused = partition
        .propose(command(
            reading.epoch(),
            actor("tom"),
            vec![upsert("old", "3")],
        ))
        .await;
    assert!(
        matches!(refused, Err(ProposeError::Corrupt(_))),
        "{refused:?}"
    );
    groups.flush().await.unwrap();
    crash_and_replace(groups, &memory, "damaged", sound_row).await;

    let groups = start_in(&memory, 1).await;
    assert_eq!(
        claim(&first_partition(&groups)).await.epoch(),
        reading.epoch().next()
    );
    let reader = first_partition(&groups).reader();
    assert_eq!(
        ["old", "with", "after"].map(|key| stored(&reader, key).unwrap()),
        ["1", "2", "2"]
    );
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_with_damaged_rows_can_be_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let open_stores = || callboard_storage::open(dir.path(), &OpenOptions::default()).unwrap();
    {
        let stores = open_stores();
        // Otherwise a compaction may be the first to meet the corruption.
        stores.state.mark_corrupt(true);
        let groups = start(stores, 1).await;
        let partition = first_partition(&groups);
        let noise = |_| rand::random::<u8>();
        let ops = (0..40).map(|key| {
            upsert(
                &format!("key-{key}"),
                (0..5_000).map(noise).collect::<Vec<_>>(),
            )
        });
        write(&partition, &claim(&partition).await, "tom", ops.collect()).await;
        groups.shutdown().await;
    }
    let files = fs::read_dir(dir.path().join("state"))
        .unwrap()
        .map(|file| file.unwrap().path());
    let tables = files.filter(|file| file.extension().is_some_and(|kind| kind == "sst"));
    let largest = tables
        .max_by_key(|file| file.metadata().unwrap().len())
        .unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&largest, bytes).unwrap();

    let groups = start(open_stores(), 1).await;
    let partition = first_partition(&groups);
    write(
        &partition,
        &claim(&partition).await,
        "tom",
        vec![ActorOp::DeleteActor],
    )
    .await;
    assert!(groups.witnesses().is_empty());
    assert!((0..40).all(|key| stored(&partition.reader(), &format!("key-{key}")).is_none()));
    groups.shutdown().await;
}
