//! Black-box tests of a node's groups: what survives a restart or a crash, which node may write,
//! and what a log may lose.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_machine::meta::{ClusterSettings, NodeRecord, StoredRole};
use callboard_machine::partition::{
    ActorCommand, ActorOp, PartitionCommand, PartitionEffect, ReminderSpec,
};
use callboard_storage::{LogWriter, MemoryDisk, StorePair};
use callboard_types::{ActorKey, Epoch, FailurePolicy, NodeId, PartitionId, Timestamp};
use parking_lot::Mutex;

use crate::group::config::GroupsTuning;
use crate::group::flusher::FlushPolicy;
use crate::{
    ApplyObserver, Groups, GroupsConfig, NoPeers, OwnerLease, PartitionReader, PartitionReplica,
    StartError,
};

mod capture_test;
mod chaos_test;
mod cluster;
mod damage_test;
mod election_test;
mod flush_test;
mod force_single_voter_test;
mod full_disk_test;
mod lease_test;
mod lifecycle_test;
mod log_repair_test;
mod lost_end_test;
mod membership_test;
mod meta_test;
mod openraft_lease_test;
mod owner_lease_test;
mod purge_test;
mod quiescence_test;
mod reader_test;
mod replication_test;
mod snapshot_test;
mod split_test;
mod suite_test;
mod time_limit_test;
mod topic_test;
mod transfer_test;

pub const NOW: Timestamp = Timestamp::from_secs(1_700_000_000);
pub const NODE: NodeId = NodeId(7);

pub fn config() -> GroupsConfig {
    GroupsConfig {
        node: NODE,
        heartbeat: Duration::from_millis(150),
        election_min: Duration::from_millis(400),
        election_max: Duration::from_millis(700),
        kept_log_bytes: u64::MAX,
        transfer_rate: u64::MAX,
        flush_bytes: u64::MAX,
        flush_interval: Duration::from_secs(3_600),
        max_proposals: 64,
    }
}

/// Returns a tuning that purges as much as it may, and survives a failed commit.
pub fn eager_tuning() -> GroupsTuning {
    GroupsTuning {
        flush: FlushPolicy {
            interval: Duration::from_secs(3_600),
            keep_entries: 0,
            keep_bytes: u64::MAX,
            keep_total: u64::MAX,
            min_purge: 1,
        },
        start_writer: |db, config| LogWriter::start_with(db, config, Box::new(|_| ())),
        sole_voter_groups: BTreeSet::new(),
    }
}

pub fn settings(partitions: u32) -> ClusterSettings {
    ClusterSettings {
        name: "default".to_owned(),
        partitions,
        replicas: 1,
        target_partitions: 0,
        auto_split: true,
        hash_version: 1,
        ring_version: 1,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: false,
    }
}

pub fn node_record() -> NodeRecord {
    let (zone, address) = (String::new(), String::new());
    NodeRecord {
        name: "node".to_owned(),
        role: StoredRole::Storage,
        zone,
        node_start: 1,
        address,
        leaving: false,
        weight: 1,
        protocol: 0,
        operator_secret: None,
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    }
}

/// An observer that records all applied effects.
#[derive(Default)]
pub struct EffectRecorder(Mutex<Vec<(PartitionId, PartitionEffect)>>);

impl EffectRecorder {
    pub fn all(&self) -> Vec<(PartitionId, PartitionEffect)> {
        self.0.lock().clone()
    }
}

impl ApplyObserver for EffectRecorder {
    fn on_applied(&self, partition: PartitionId, effects: &[PartitionEffect]) {
        self.0
            .lock()
            .extend(effects.iter().map(|effect| (partition, effect.clone())));
    }
}

pub async fn open(stores: StorePair) -> Groups {
    open_with(config(), stores).await.expect("the groups open")
}

pub async fn open_with(config: GroupsConfig, stores: StorePair) -> Result<Groups, StartError> {
    Groups::open_with(
        config,
        eager_tuning(),
        stores,
        Arc::new(EffectRecorder::default()),
        Arc::new(NoPeers),
    )
    .await
}

/// Forms a cluster of this one node.
pub async fn bootstrap(groups: &Groups, partitions: u32) {
    groups
        .bootstrap(settings(partitions), node_record(), NOW)
        .await
        .expect("the cluster forms");
}

/// Starts a single node, which bootstraps its cluster if the stores are empty.
pub async fn start(stores: StorePair, partitions: u32) -> Groups {
    let groups = open(stores).await;
    if groups.needs_cluster() {
        bootstrap(&groups, partitions).await;
    }
    groups
}

pub async fn start_in(memory: &MemoryDisk, partitions: u32) -> Groups {
    start(memory.open(), partitions).await
}

pub fn first_partition(groups: &Groups) -> PartitionReplica {
    groups
        .partition(PartitionId(0))
        .expect("partition 0 is here")
}

pub async fn claim(partition: &PartitionReplica) -> OwnerLease {
    partition
        .claim(1, NOW, Duration::from_secs(1))
        .await
        .expect("the claim applies")
}

pub fn actor(id: &str) -> ActorKey {
    ActorKey::new("default", "cat", id)
}

pub fn command(epoch: Epoch, actor: ActorKey, ops: Vec<ActorOp>) -> PartitionCommand {
    PartitionCommand::Actor(ActorCommand {
        epoch,
        actor,
        write: None,
        now: NOW,
        ops,
    })
}

pub fn upsert(key: &str, value: impl Into<Bytes>) -> ActorOp {
    ActorOp::Upsert {
        key: key.to_owned(),
        value: value.into(),
        expires_at: None,
    }
}

/// Reads the value that the actor `tom` has under a key.
pub fn stored(reader: &PartitionReader, key: &str) -> Option<Bytes> {
    reader
        .state(&actor("tom"), key, NOW)
        .expect("the store is read")
        .map(|value| value.value)
}

pub fn put_reminder(name: &str, due: Timestamp) -> ActorOp {
    let spec = ReminderSpec {
        data: Some(Bytes::from_static(b"{\"food\":\"fish\"}")),
        due_time: "10s".to_owned(),
        period: "1m".to_owned(),
        ttl: String::new(),
        repeats: Some(3),
        expires_at: Some(Timestamp::MAX),
        policy: FailurePolicy::default(),
    };
    ActorOp::PutReminder {
        name: name.to_owned(),
        spec,
        due,
        overwrite: true,
    }
}
