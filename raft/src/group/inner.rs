//! The state that the Raft groups of a node share: the stores, and the list of open replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_machine::meta::MetaState;
use callboard_types::{GroupId, NodeId, PartitionId};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::config::GroupsConfig;
use super::flusher::StateFlusher;
use super::full_disk::RefusedData;
use super::holding::ReplicaHoldings;
use super::partition::PartitionReplica;
use super::replica::{GroupReplica, NodeStores, ReplicaOptions};
use crate::convert::ReplicaRecord;
use crate::error::StartError;
use crate::network::RaftTransport;
use crate::network::rate_limit::TransferRate;
use crate::recovery::force_single_voter;
use crate::state::group_state::{AppliedState, GroupState};
use crate::state::meta_copy::MetaCopy;
use crate::state::meta_publisher::MetaPublisher;
use crate::state::registry_feed::RegistryFeed;
use crate::state::state_machine::{
    ApplyObserver, LiveHeader, MetaMachine, PartitionMachine, RegistryMachine, StateMachine,
};
use crate::type_config::{ElectionTiming, ReplicaMember};

/// The partitions of a node.
pub type HeldPartitions = Arc<BTreeMap<PartitionId, PartitionReplica>>;

/// The state shared by all clones of `Groups`.
pub(crate) struct GroupsInner {
    pub(super) config: GroupsConfig,
    pub(crate) stores: NodeStores,
    pub(super) observer: Arc<dyn ApplyObserver>,
    pub(super) transport: Arc<dyn RaftTransport>,
    pub(crate) flusher: Arc<StateFlusher>,
    pub(crate) meta_publisher: Arc<MetaPublisher>,
    pub(crate) registry_feed: Arc<RegistryFeed>,
    /// The stored meta state of a node that has no replica of the meta group.
    pub(crate) meta_copy: Mutex<MetaCopy>,
    /// The replicas of all groups, in no order.
    pub(crate) replicas: watch::Sender<Vec<Arc<GroupReplica>>>,
    pub(crate) partitions: watch::Sender<HeldPartitions>,
    /// The stored records of the replicas. The lock is held while one is added or dropped.
    pub(crate) holdings: tokio::sync::Mutex<ReplicaHoldings>,
    /// Permits for snapshots that this node receives.
    pub(super) snapshot_permits: Arc<Semaphore>,
    pub(super) transfer_rate: Arc<TransferRate>,
    /// Rises whenever a role, a leader, a membership or the set of replicas changes.
    pub(crate) changes: watch::Sender<u64>,
    /// The data that local replicas refuse because the disk is full.
    pub(crate) refused_data: RwLock<RefusedData>,
    /// The value of [`super::status::DataAlarms::kept_stores`].
    pub(super) kept_stores: Mutex<Vec<String>>,
    /// The tasks that [`Groups::open`](super::groups::Groups::open) starts, and one task per group
    /// that watches its replica.
    pub(super) tasks: Mutex<JoinSet<()>>,
    /// The reason of the first failure that must end the node.
    pub(super) failure: watch::Sender<Option<String>>,
    /// The lock that keeps bootstraps from overlapping.
    pub(crate) bootstrap_lock: tokio::sync::Mutex<()>,
}

impl GroupsInner {
    pub(crate) fn node(&self) -> NodeId {
        self.config.node
    }

    pub(crate) fn meta_state(&self) -> Arc<MetaState> {
        self.meta_publisher.state()
    }

    /// The replica of `group` on this node.
    pub(crate) fn replica(&self, group: GroupId) -> Option<Arc<GroupReplica>> {
        self.replicas
            .borrow()
            .iter()
            .find(|replica| replica.group == group)
            .cloned()
    }

    /// Opens the replicas that the node holds, and elects those that are the only voter of their
    /// group. In `sole_voter_groups`, they are first made the only voter.
    pub(super) async fn open_replicas(
        &self,
        records: BTreeMap<GroupId, ReplicaRecord>,
        sole_voter_groups: &BTreeSet<GroupId>,
    ) -> Result<(), StartError> {
        for (group, record) in records
            .iter()
            .filter(|(group, _)| sole_voter_groups.contains(group))
        {
            self.make_only_voter(*group, *record).await?;
        }

        for (group, record) in records {
            self.open_replica(group, record).await?;
        }

        let replicas = self.replicas.borrow().clone();
        futures_util::future::try_join_all(replicas.iter().map(|replica| replica.lead_alone()))
            .await?;
        Ok(())
    }

    /// Makes a replica the only member of its group, in a recovery. The replica must not be open.
    pub(super) async fn make_only_voter(
        &self,
        group: GroupId,
        record: ReplicaRecord,
    ) -> Result<(), StartError> {
        let (state, member) = self.load_state(group, record)?;
        force_single_voter::make_only_voter(&self.stores.log, Arc::new(state), member).await
    }

    /// Reads a replica's applied state, and returns it with this node's membership entry.
    fn load_state(
        &self,
        group: GroupId,
        record: ReplicaRecord,
    ) -> Result<(GroupState, ReplicaMember), StartError> {
        let applied = AppliedState::read(&*self.stores.state, record.prefixes.system)?;
        let member = ReplicaMember {
            node: self.config.node,
            address: String::new(),
        };
        Ok((
            GroupState::new(group, record.replica, record.prefixes, applied),
            member,
        ))
    }

    /// Opens a replica, registers it, and starts the task that watches it.
    pub(crate) fn open_replica(
        &self,
        group: GroupId,
        record: ReplicaRecord,
    ) -> BoxFuture<'_, Result<Arc<GroupReplica>, StartError>> {
        Box::pin(async move {
            let (state, member) = self.load_state(group, record)?;
            let live_header = LiveHeader::new();
            let (rules, timing) = match group {
                GroupId::Meta => (
                    StateMachine::Meta(Box::new(MetaMachine::new(self.meta_publisher.clone()))),
                    ElectionTiming::META,
                ),
                GroupId::Partition(PartitionId::REGISTRY) => (
                    StateMachine::Registry(RegistryMachine::new(self.registry_feed.clone())),
                    self.timing(),
                ),
                GroupId::Partition(partition) => {
                    let rules = PartitionMachine::new(
                        partition,
                        live_header.clone(),
                        self.observer.clone(),
                    );
                    (StateMachine::Partition(rules), self.timing())
                }
            };

            let options = ReplicaOptions {
                stores: &self.stores,
                transport: self.transport.clone(),
                snapshots: self.snapshot_permits.clone(),
                rate: self.transfer_rate.clone(),
                member,
                timing,
                max_proposals: self.config.max_proposals,
            };
            let replica = Arc::new(GroupReplica::open(options, state, rules).await?);

            self.replicas
                .send_modify(|replicas| replicas.push(replica.clone()));
            if let GroupId::Partition(partition) = group
                && partition.holds_actors()
            {
                let db = self.stores.state.clone();
                let handle = PartitionReplica::new(
                    partition,
                    self.config.node,
                    replica.clone(),
                    live_header,
                    db,
                );
                self.partitions
                    .send_modify(|held| drop(Arc::make_mut(held).insert(partition, handle)));
            }

            let watched = replica.clone();
            let failure = self.failure.clone();
            let changes = self.changes.clone();
            let mut tasks = self.tasks.lock();
            // Removes the finished tasks of dropped replicas.
            while tasks.try_join_next().is_some() {}
            tasks.spawn(async move {
                let reason = watched.clone().supervise(changes).await;
                if !watched.is_leaving() {
                    report_failure(
                        &failure,
                        format!("group {} has ended: {reason}", watched.group),
                    );
                }
            });
            Ok(replica)
        })
    }

    /// Removes the replica from the lists, so that no caller finds it any more.
    pub(crate) fn forget_replica(&self, replica: &Arc<GroupReplica>) {
        if let GroupId::Partition(partition) = replica.group {
            self.partitions
                .send_modify(|held| drop(Arc::make_mut(held).remove(&partition)));
        }
        self.replicas
            .send_modify(|replicas| replicas.retain(|other| !Arc::ptr_eq(other, replica)));
        self.changes.send_modify(|changes| *changes += 1);
    }

    fn timing(&self) -> ElectionTiming {
        let GroupsConfig {
            heartbeat,
            election_min,
            election_max,
            ..
        } = self.config;
        ElectionTiming {
            heartbeat,
            election_min,
            election_max,
        }
    }
}

/// Reports a failure. Only the first one counts.
pub(super) fn report_failure(failure: &watch::Sender<Option<String>>, why: String) {
    failure.send_if_modified(|first| {
        let is_first = first.is_none();
        if is_first {
            tracing::error!(%why, "the Raft groups of this node have failed");
            *first = Some(why);
        }
        is_first
    });
}
