//! openraft's own test suite for storage, on the log and the state store over both engines.

use std::collections::BTreeSet;
use std::sync::Arc;

use callboard_storage::{LogWriter, MemoryDisk, OpenOptions, StorePair, WriterConfig};
use callboard_types::{GroupId, PartitionId};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::EffectRecorder;
use crate::convert::ReplicaPrefixes;
use crate::log::log_store::{LogMeter, LogShared, LogStore};
use crate::log::marked_log::MarkedLog;
use crate::log::tail::TailBudget;
use crate::state::group_state::{AppliedState, GroupState};
use crate::state::row_prefixes::RowPrefixes;
use crate::state::state_machine::{LiveHeader, PartitionMachine, StateMachine};
use crate::state::state_store::StateStore;
use crate::type_config::{TypeConfig, log_id};

/// One replica over `stores`. `tail_bytes`: how many synced entries it keeps in memory.
pub fn replica(stores: StorePair, tail_bytes: usize) -> (LogWriter, LogStore, StateStore) {
    let partition = PartitionId(0);
    let row_prefixes = Arc::new(RowPrefixes::open(stores.state.clone()).unwrap());
    let row_prefix = row_prefixes.allocate().unwrap();
    let state = GroupState::new(
        GroupId::Partition(partition),
        1,
        ReplicaPrefixes::single(row_prefix),
        AppliedState::default(),
    );
    let state = Arc::new(state);
    // The suite purges logs whose entries it never applies.
    state.set_durable(AppliedState {
        last: Some(log_id(u64::MAX, u64::MAX)),
        ..AppliedState::default()
    });
    let db = Arc::new(MarkedLog::open(&stores, &BTreeSet::new()).unwrap());
    let writer = LogWriter::start(db.clone(), WriterConfig::default()).unwrap();
    let shared = LogShared {
        db,
        writer: writer.clone(),
        budget: Arc::new(TailBudget::new(tail_bytes)),
        meter: Arc::new(LogMeter::new(u64::MAX)),
    };
    let rules = StateMachine::Partition(PartitionMachine::new(
        partition,
        LiveHeader::new(),
        Arc::new(EffectRecorder::default()),
    ));
    let log = LogStore::open(shared, state.clone()).unwrap();
    (
        writer,
        log,
        StateStore::open(stores.state, row_prefixes, state, rules).unwrap(),
    )
}

struct InMemory {
    tail_bytes: usize,
}

impl StoreBuilder<TypeConfig, LogStore, StateStore> for InMemory {
    async fn build(&self) -> Result<((), LogStore, StateStore), StorageError<TypeConfig>> {
        let (_, log, state) = replica(MemoryDisk::new().open(), self.tail_bytes);
        Ok(((), log, state))
    }
}

struct OnDisk;

/// Ends the writer's thread. Otherwise it could close RocksDB while the process exits, and that
/// crashes.
struct DiskGuard {
    writer: LogWriter,
    _dir: tempfile::TempDir,
}

impl Drop for DiskGuard {
    fn drop(&mut self) {
        self.writer.shutdown();
    }
}

impl StoreBuilder<TypeConfig, LogStore, StateStore, DiskGuard> for OnDisk {
    async fn build(&self) -> Result<(DiskGuard, LogStore, StateStore), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let options = OpenOptions {
            memory_bytes: 1 << 20,
            ..OpenOptions::default()
        };
        let (writer, log, state) =
            replica(callboard_storage::open(dir.path(), &options).unwrap(), 0);
        Ok((DiskGuard { writer, _dir: dir }, log, state))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_pass_the_suite_from_memory() {
    Suite::test_all(InMemory {
        tail_bytes: 1 << 20,
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_pass_the_suite_when_every_synced_entry_is_read_from_the_log() {
    Suite::test_all(InMemory { tail_bytes: 0 }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_pass_the_suite_on_disk() {
    Suite::test_all(OnDisk).await.unwrap();
}
