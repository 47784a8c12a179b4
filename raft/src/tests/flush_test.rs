//! What a flush has written to disk, and what may be purged after it.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use callboard_machine::partition::PartitionResponse;
use callboard_storage::{
    CacheLookup, Error, KeyValue, ReplicaClock, ScanReach, StateBatch, StateDb, StateTable,
    StateView,
};
use openraft::storage::RaftLogStorage;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::*;
use crate::type_config::{LogId, TypeConfig};

/// Long enough for what must happen.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A state store whose flush returns late when a test requests that: the earlier writes are on
/// disk, but the caller does not know yet.
struct Late {
    db: Arc<dyn StateDb>,
    late: Arc<AtomicBool>,
    /// Gets a message when the flush is done; the flush returns when the response is dropped.
    flushed: mpsc::UnboundedSender<oneshot::Sender<()>>,
    /// Writes wait while a test holds it, as in a write stall of RocksDB.
    stall: Arc<tokio::sync::Mutex<()>>,
}

impl StateView for Late {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.db.get(table, key)
    }

    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        take: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.db.visit(table, range, take)
    }

    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        self.db.scan_back(table, range, limit)
    }
}

impl StateDb for Late {
    fn get_cached(
        &self,
        table: StateTable,
        key: &[u8],
    ) -> Result<CacheLookup<Option<Bytes>>, Error> {
        self.db.get_cached(table, key)
    }

    fn visit_short(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        reach: ScanReach,
        take: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<CacheLookup<()>, Error> {
        self.db.visit_short(table, range, reach, take)
    }

    fn write(&self, batch: StateBatch) -> Result<(), Error> {
        drop(tokio::task::block_in_place(|| self.stall.blocking_lock()));
        self.db.write(batch)
    }

    fn flush(&self) -> Result<(), Error> {
        self.db.flush()?;
        if self.late.swap(false, Ordering::SeqCst) {
            let (go, gone) = oneshot::channel();
            self.flushed.send(go).expect("the test waits for the flush");
            let _ = gone.blocking_recv();
        }
        Ok(())
    }

    fn unflushed_bytes(&self) -> u64 {
        self.db.unflushed_bytes()
    }

    fn set_clocks(&self, clocks: Vec<ReplicaClock>) {
        self.db.set_clocks(clocks);
    }

    fn view(&self) -> Result<Box<dyn StateView>, Error> {
        self.db.view()
    }

    fn ingest(
        &self,
        table: StateTable,
        pairs: &mut dyn Iterator<Item = Result<KeyValue, Error>>,
    ) -> Result<(), Error> {
        self.db.ingest(table, pairs)
    }
}

async fn write(partition: &PartitionReplica, lease: &OwnerLease, keys: Range<u64>) {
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_is_applied_during_a_flush_does_not_count_as_flushed() {
    let (memory, late) = (MemoryDisk::new(), Arc::new(AtomicBool::new(false)));
    let (flushed, mut flushes) = mpsc::unbounded_channel();
    let StorePair {
        log,
        marks,
        state,
        paired,
    } = memory.open();
    let state = Arc::new(Late {
        db: state,
        late: late.clone(),
        flushed,
        stall: Arc::default(),
    });
    let groups = start(
        StorePair {
            log,
            marks,
            state,
            paired,
        },
        1,
    )
    .await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    write(&partition, &lease, 0..10).await;
    let before = partition.applied_index();
    late.store(true, Ordering::SeqCst);
    let flush = {
        let groups = groups.clone();
        tokio::spawn(async move { groups.flush().await })
    };
    let go = timeout(TIMEOUT, flushes.recv())
        .await
        .expect("the store is flushed")
        .unwrap();
    write(&partition, &lease, 10..20).await;
    drop(go);
    flush.await.unwrap().unwrap();
    assert_eq!(partition.durable_index(), before);
    // The log is purged up to the flushed state, and a crash loses nothing.
    memory.crash();
    let groups = start_in(&memory, 1).await;
    let reader = first_partition(&groups).reader();
    for key in 0..20 {
        assert_eq!(
            stored(&reader, &key.to_string()),
            Some(Bytes::from("fish")),
            "{key}"
        );
    }
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_keeps_unflushed_entries_even_if_openraft_asks_to_purge_them() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    write(&partition, &lease, 0..10).await;
    groups.flush().await.unwrap();
    write(&partition, &lease, 10..20).await;
    let applied = partition
        .replica()
        .state
        .applied()
        .last
        .expect("something is applied");
    assert!(partition.durable_index() < applied.index);
    let mut log = partition.replica().log.clone();
    log.purge(applied).await.unwrap();
    assert_eq!(
        log.purged().map(|purged| purged.index),
        Some(partition.durable_index())
    );
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_goes_on_while_its_state_store_stalls_and_counts_what_it_has_not_applied() {
    const WRITES: usize = 1_000;
    let (
        stall,
        StorePair {
            log,
            marks,
            state,
            paired,
        },
    ) = (Arc::default(), MemoryDisk::new().open());
    let flushed = mpsc::unbounded_channel().0;
    let state = Arc::new(Late {
        db: state,
        late: Arc::default(),
        flushed,
        stall: Arc::clone(&stall),
    });
    let config = GroupsConfig {
        max_proposals: WRITES,
        ..config()
    };
    let groups = open_with(
        config,
        StorePair {
            log,
            marks,
            state,
            paired,
        },
    )
    .await
    .unwrap();
    bootstrap(&groups, 1).await;
    let partition = first_partition(&groups);
    let epoch = claim(&partition).await.epoch();
    let (stalled, mut writes) = (stall.lock().await, Vec::new());
    for _ in 0..WRITES {
        let (proposer, next) = (partition.clone(), partition.replica().status().last_log + 1);
        writes.push(tokio::spawn(async move {
            proposer
                .propose(command(
                    epoch,
                    actor("tom"),
                    vec![upsert("k", "x".repeat(10_000))],
                ))
                .await
        }));
        let wait = partition.replica().raft.wait(Some(TIMEOUT));
        let is_committed = |metrics: &openraft::RaftMetrics<TypeConfig>| {
            metrics
                .local_committed
                .is_some_and(|id: LogId| id.index >= next)
        };
        wait.metrics(is_committed, "the entry is committed")
            .await
            .expect("Raft goes on");
    }
    // The entries will need their space once more. The flush of the smallest disk has 8 MiB.
    let debt = || groups.compaction_debt(callboard_storage::DiskPlan::new(0));
    assert!((1 << 20..2 << 20).contains(&debt()), "{}", debt());
    drop(stalled);
    for write in writes {
        assert_eq!(write.await.unwrap().unwrap(), PartitionResponse::Done);
    }
    assert_eq!(debt(), 0);
    groups.shutdown().await;
}
