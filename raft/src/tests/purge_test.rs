//! Logs are purged only up to the flushed state, and a group whose log was purged starts again.

use callboard_machine::partition::PartitionResponse;
use callboard_storage::LogSlot;
use callboard_types::GroupId;

use super::cluster::{Cluster, eventually};
use super::*;
use crate::convert::Storable;
use crate::group::flusher::StateFlusher;
use crate::log::log_store::LogMeter;
use crate::type_config::LogId;

const GROUP: GroupId = GroupId::Partition(PartitionId(0));

async fn write(partition: &PartitionReplica, lease: &OwnerLease, keys: std::ops::Range<u64>) {
    for key in keys {
        let write = command(
            lease.epoch(),
            actor("tom"),
            vec![upsert(&key.to_string(), "fish")],
        );
        assert_eq!(
            partition.propose(write).await.unwrap(),
            PartitionResponse::Done
        );
    }
}

/// Waits for the purge that a flush has asked for.
async fn purged(stores: &StorePair, upto: u64) -> u64 {
    loop {
        let slot = stores.log.slot(GROUP, LogSlot::Purged).unwrap();
        let purged = slot.map_or(0, |slot| LogId::decode(&slot).unwrap().index);
        if purged >= upto {
            return purged;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_never_passes_the_flushed_state() {
    let memory = MemoryDisk::new();
    let groups = start_in(&memory, 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    write(&partition, &lease, 0..50).await;
    assert_eq!(partition.durable_index(), 0);
    groups.flush().await.unwrap();
    let flushed = partition.durable_index();
    assert_eq!(flushed, partition.applied_index());
    write(&partition, &lease, 50..80).await;
    // openraft is asked to purge everything it has applied; entries that were not flushed stay.
    let raft = &partition.replica().raft;
    raft.trigger().snapshot().await.unwrap();
    raft.trigger()
        .purge_log(partition.applied_index())
        .await
        .unwrap();
    let stores = memory.open();
    assert_eq!(purged(&stores, flushed).await, flushed);
    assert_eq!(partition.durable_index(), flushed);
    memory.crash();
    let groups = start_in(&memory, 1).await;
    let reader = first_partition(&groups).reader();
    for key in 0..80 {
        assert_eq!(
            stored(&reader, &key.to_string()),
            Some(Bytes::from("fish")),
            "{key}"
        );
    }
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purged_log_continues_after_a_restart() {
    let memory = MemoryDisk::new();
    for round in 0..3 {
        let groups = start_in(&memory, 1).await;
        let partition = first_partition(&groups);
        let lease = claim(&partition).await;
        assert_eq!(lease.epoch(), Epoch(round + 1));
        write(&partition, &lease, round * 10..round * 10 + 10).await;
        groups.flush().await.unwrap();
        purged(&memory.open(), partition.durable_index()).await;
        groups.shutdown().await;
    }
    let groups = start_in(&memory, 1).await;
    assert_eq!(
        first_partition(&groups)
            .reader()
            .scan_state(None, None, 99, NOW)
            .unwrap()
            .len(),
        30
    );
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_number_of_log_bytes_starts_a_flush() {
    let memory = MemoryDisk::new();
    let mut config = config();
    config.flush_bytes = 4_096;
    let groups = open_with(config, memory.open()).await.unwrap();
    bootstrap(&groups, 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    write(&partition, &lease, 0..200).await;
    // Two hundred writes are several times that size: there was a flush, and the log was purged
    // after it.
    assert!(purged(&memory.open(), 1).await > 0);
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_with_few_but_large_entries_is_purged() {
    let mut cluster = Cluster::form(2, 1).await;
    cluster.add_learner(GROUP, 2).await;
    let (_, lease) = cluster.claim().await;
    let partition = cluster.partition(1);
    for key in 0..40 {
        let write = command(
            lease.epoch(),
            actor("tom"),
            vec![upsert(&key.to_string(), vec![7; 100 << 10])],
        );
        assert_eq!(
            partition.propose(write).await.unwrap(),
            PartitionResponse::Done
        );
    }
    let inner = &cluster.groups(1).inner;
    let every = Duration::from_secs(3_600);
    let flusher = StateFlusher {
        db: inner.stores.state.clone(),
        log: inner.stores.log.db.clone(),
        meter: Arc::new(LogMeter::new(u64::MAX)),
        policy: FlushPolicy {
            keep_bytes: 1 << 20,
            ..FlushPolicy::new(every)
        },
        replicas: inner.replicas.subscribe(),
        round_lock: tokio::sync::Mutex::default(),
    };
    flusher.run_round().await.unwrap();
    let purged = eventually("the log is purged", || partition.replica().log.purged()).await;
    assert!(
        purged.index + 10 < partition.applied_index(),
        "the last megabyte stays"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_lacks_entries_that_the_state_needs_is_quarantined() {
    let memory = MemoryDisk::new();
    let groups = start_in(&memory, 1).await;
    let partition = first_partition(&groups);
    let applied = partition.applied_index();
    groups.shutdown().await;
    // As if the state had been replaced by an older copy.
    let marker = crate::type_config::log_id(1, applied + 10).encode();
    let purge = callboard_storage::LogWrite::Purge {
        up_to: applied + 10,
        marker,
    };
    memory.open().log.commit(&[(GROUP, purge)]).unwrap();
    let refused = open_with(config(), memory.open()).await.err();
    assert!(
        matches!(refused, Some(crate::StartError::Quarantined(_))),
        "{refused:?}"
    );
}
