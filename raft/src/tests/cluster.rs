//! A test cluster of several nodes over a [`TestMesh`], each with a disk of its own that can lose
//! its power.

use std::collections::{BTreeMap, BTreeSet};

use callboard_machine::meta::MetaCommand;
use callboard_machine::partition::PartitionResponse;
use callboard_types::{GroupId, ReplicaId};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;

use super::*;
use crate::testing::{MeshPlug, TestMesh};
use crate::{ChangeError, GroupStatus, MetaLogPosition, ProposeError};

pub const P0: GroupId = GroupId::Partition(PartitionId(0));

/// Much longer than any wait needs, for a machine that is busy with other tests.
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct RaftNode {
    pub memory: MemoryDisk,
    pub plug: Arc<MeshPlug>,
    pub groups: Option<Groups>,
}

pub struct Cluster {
    pub mesh: TestMesh,
    pub nodes: BTreeMap<NodeId, RaftNode>,
    /// The configuration for nodes that start later.
    pub config: GroupsConfig,
    next_replica: u64,
}

pub fn node(number: u64) -> NodeId {
    NodeId(number)
}

/// The other two nodes of a cluster of three.
pub fn others(number: u64) -> [u64; 2] {
    [number % 3 + 1, (number + 1) % 3 + 1]
}

/// Returns a configuration whose timeouts are long enough for two cores that run other tests too.
pub fn cluster_config(node: NodeId) -> GroupsConfig {
    GroupsConfig {
        node,
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(600),
        election_max: Duration::from_millis(900),
        ..config()
    }
}

/// Calls `poll` until it returns a value. Panics after `TIMEOUT`.
pub async fn eventually<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "waited in vain: {description}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl Cluster {
    /// Forms a cluster of `count` nodes. The first holds a replica of every group.
    pub async fn form(count: u64, partitions: u32) -> Self {
        Self::form_with(cluster_config(node(1)), count, partitions).await
    }

    pub async fn form_with(config: GroupsConfig, count: u64, partitions: u32) -> Self {
        let mut cluster = Self {
            mesh: TestMesh::new(),
            nodes: BTreeMap::new(),
            config,
            next_replica: 1_000,
        };

        cluster.open(node(1), MemoryDisk::new()).await;
        bootstrap(cluster.groups(1), partitions).await;

        for number in 2..=count {
            cluster.join(number).await;
        }
        cluster
    }

    /// Forms a cluster of `count` nodes that are all voters of partition 0.
    pub async fn with_voters(count: u64) -> Self {
        let mut cluster = Self::form(count, 1).await;
        cluster.spread(P0, 1..=count).await;
        cluster
    }

    async fn open(&mut self, id: NodeId, memory: MemoryDisk) {
        self.open_with(id, memory, eager_tuning()).await;
    }

    async fn open_with(&mut self, id: NodeId, memory: MemoryDisk, tuning: GroupsTuning) {
        let plug = self.mesh.plug(id);
        let observer = Arc::new(EffectRecorder::default());
        let config = GroupsConfig {
            node: id,
            ..self.config.clone()
        };
        let opened = Groups::open_with(config, tuning, memory.open(), observer, plug.clone()).await;
        let groups = opened.expect("the groups open");

        self.mesh.attach(id, groups.clone());
        self.nodes.insert(
            id,
            RaftNode {
                memory,
                plug,
                groups: Some(groups),
            },
        );
    }

    /// Adds a node with an empty disk, which gets the cluster's state from the first node.
    pub async fn join(&mut self, number: u64) {
        self.open(node(number), MemoryDisk::new()).await;
        let update = self
            .groups(1)
            .meta_update(MetaLogPosition::default(), Duration::ZERO)
            .await;
        self.groups(number)
            .adopt(update)
            .await
            .expect("the node takes the state");

        let put = MetaCommand::PutNode {
            node: node(number),
            record: node_record(),
        };
        self.groups(1)
            .meta()
            .propose(put)
            .await
            .expect("the node is registered");
    }

    #[track_caller]
    pub fn groups(&self, number: u64) -> &Groups {
        self.nodes[&node(number)]
            .groups
            .as_ref()
            .expect("the node runs")
    }

    pub fn partition(&self, number: u64) -> PartitionReplica {
        first_partition(self.groups(number))
    }

    pub fn status(&self, number: u64, group: GroupId) -> Option<GroupStatus> {
        self.nodes[&node(number)].groups.as_ref()?.status(group)
    }

    pub fn numbers(&self) -> Vec<u64> {
        self.nodes.keys().map(|id| id.0).collect()
    }

    /// The replica id of `group` on a node.
    pub fn replica(&self, number: u64, group: GroupId) -> ReplicaId {
        self.status(number, group)
            .expect("the node holds a replica")
            .replica
    }

    /// Waits for a leader that a quorum has recently acknowledged, and returns its node number.
    pub async fn leader(&self, group: GroupId) -> u64 {
        self.leader_among(group, &self.numbers()).await
    }

    pub async fn leader_among(&self, group: GroupId, numbers: &[u64]) -> u64 {
        eventually("a leader", || self.current_leader(group, numbers)).await
    }

    fn current_leader(&self, group: GroupId, numbers: &[u64]) -> Option<u64> {
        let leader_term = |number: &u64| {
            let status = self.status(*number, group)?;
            let has_recent_ack = status
                .quorum_ack
                .is_some_and(|ack| ack < Duration::from_millis(300));
            (status.is_leader() && has_recent_ack && !status.transferring)
                .then_some((status.term, *number))
        };

        numbers
            .iter()
            .filter_map(leader_term)
            .max()
            .map(|(_, number)| number)
    }

    /// Adds an empty replica without a vote on a node, and waits until it has the log.
    pub async fn add_learner(&mut self, group: GroupId, number: u64) -> ReplicaId {
        let replica = self.hold(group, number).await;
        self.admit(group, number, replica).await;
        replica
    }

    /// Creates an empty replica on a node, without adding it to the group.
    pub async fn hold(&mut self, group: GroupId, number: u64) -> ReplicaId {
        let replica = ReplicaId(self.next_replica);
        self.next_replica += 1;
        self.groups(number)
            .hold(group, replica)
            .await
            .expect("the node takes the replica");
        replica
    }

    /// Adds an existing replica to the group as a learner, and waits until it has caught up.
    pub async fn admit(&self, group: GroupId, number: u64, replica: ReplicaId) {
        let leader = self.leader(group).await;
        let address = format!("node-{number}");
        self.groups(leader)
            .add_learner(group, replica, node(number), address)
            .await
            .expect("it becomes a learner");
        self.wait_until_caught_up(group, replica).await;
    }

    /// Waits until the replica has the leader's whole log on its disk. That may take time at the
    /// leader too: its followers can commit an entry before it has synced it.
    pub async fn wait_until_caught_up(&self, group: GroupId, replica: ReplicaId) {
        eventually("the replica has the log", || {
            let leader = self.current_leader(group, &self.numbers())?;
            let status = self.status(leader, group)?;
            if replica != status.replica || group != P0 {
                return (status.lag(replica)? == 0).then_some(());
            }

            let metrics = self.partition(leader).replica().raft.metrics();
            let synced = (*metrics
                .borrow_watched()
                .replication
                .as_ref()?
                .get(&replica.0)?)?;
            (synced.index == status.last_log).then_some(())
        })
        .await;
    }

    /// Waits until the leader has a lease, although openraft's own has ended on all replicas.
    pub async fn wait_until_quiescent(&self, group: GroupId, leader: u64) {
        let replica = self.groups(leader).inner.replica(group).unwrap();
        let lease = replica.timing.election_max;
        eventually("the group is quiescent", || {
            let own = replica.raft.metrics().borrow_watched().last_quorum_acked?;
            (own.elapsed() > lease * 2 && replica.status().quorum_ack? < lease / 2).then_some(())
        })
        .await;
    }

    /// Makes the replicas on exactly these nodes the voters. Missing replicas are created.
    pub async fn spread(&mut self, group: GroupId, numbers: impl IntoIterator<Item = u64>) {
        let mut voters = BTreeSet::new();
        for number in numbers {
            let replica = match self.status(number, group) {
                Some(status) => status.replica,
                None => self.add_learner(group, number).await,
            };
            voters.insert(replica);
        }
        self.change_voters(group, voters).await;
    }

    pub async fn change_voters(&self, group: GroupId, voters: BTreeSet<ReplicaId>) {
        loop {
            let leader = self.leader(group).await;
            match self
                .groups(leader)
                .change_voters(group, voters.clone())
                .await
            {
                Ok(()) => return,
                Err(
                    ChangeError::NotLeader { .. } | ChangeError::Busy(_) | ChangeError::TimedOut(_),
                ) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Simulates a power loss on a node.
    pub fn kill(&mut self, number: u64) {
        self.stop(number, MemoryDisk::crash);
    }

    /// Stops a node abruptly. `end` decides what its disk loses.
    pub fn stop(&mut self, number: u64, end: fn(&MemoryDisk)) {
        let id = node(number);
        self.mesh.detach(id);
        let node = self.nodes.get_mut(&id).expect("the node is there");
        node.plug.unplug();
        end(&node.memory);
        if let Some(groups) = node.groups.take() {
            // Ends the threads and tasks, as the end of a process would.
            tokio::spawn(groups.shutdown());
        }
    }

    /// Restarts a node from its disk.
    pub async fn restart(&mut self, number: u64) {
        let id = node(number);
        let memory = self.nodes.remove(&id).expect("the node was there").memory;
        self.open(id, memory).await;
    }

    /// Restarts a node as the only member of these groups.
    pub async fn restart_alone(&mut self, number: u64, groups: &[GroupId]) {
        let id = node(number);
        let memory = self.nodes.remove(&id).expect("the node was there").memory;
        self.open_with(
            id,
            memory,
            GroupsTuning {
                sole_voter_groups: groups.iter().copied().collect(),
                ..eager_tuning()
            },
        )
        .await;
    }

    /// Restarts a killed node from an older copy of its disk.
    pub async fn restart_with(&mut self, number: u64, older: MemoryDisk) {
        self.nodes.remove(&node(number));
        self.open(node(number), older).await;
    }

    /// Restarts a node with an empty disk.
    pub async fn restart_wiped(&mut self, number: u64) {
        self.nodes.remove(&node(number));
        self.open(node(number), MemoryDisk::new()).await;
    }

    pub async fn shutdown(mut self) {
        for (id, node) in &mut self.nodes {
            self.mesh.detach(*id);
            node.plug.unplug();
        }

        let running = self
            .nodes
            .values_mut()
            .filter_map(|node| node.groups.take());
        futures_util::future::join_all(running.map(Groups::shutdown)).await;
    }

    /// Claims partition 0 on the node that leads it.
    pub async fn claim(&self) -> (u64, OwnerLease) {
        loop {
            let leader = self.leader(P0).await;
            match self
                .partition(leader)
                .claim(leader, NOW, Duration::from_secs(1))
                .await
            {
                Ok(lease) => return (leader, lease),
                Err(ProposeError::NotReady { .. } | ProposeError::Unknown) => {}
                Err(error @ (ProposeError::Stopped(_) | ProposeError::Corrupt(_))) => {
                    panic!("{error}")
                }
            }
        }
    }

    /// Writes `keys` under a new claim, and returns the leader's node number.
    pub async fn write(&self, keys: std::ops::Range<u64>) -> u64 {
        let (leader, lease) = self.claim().await;
        for key in keys {
            let write = command(
                lease.epoch(),
                actor("tom"),
                vec![upsert(&format!("key-{key}"), "fish")],
            );
            assert_eq!(
                self.partition(leader).propose(write).await.unwrap(),
                PartitionResponse::Done
            );
        }
        leader
    }

    /// Counts the keys that a node's replica of partition 0 has applied.
    pub fn count_applied(&self, number: u64, keys: std::ops::Range<u64>) -> usize {
        let reader = self.partition(number).reader();
        let is_present = |key: &u64| {
            reader
                .state(&actor("tom"), &format!("key-{key}"), NOW)
                .unwrap()
                .is_some()
        };
        keys.filter(is_present).count()
    }

    /// Waits until a node's replica has applied all of `keys`.
    pub async fn await_keys(&self, number: u64, keys: std::ops::Range<u64>) {
        let expected = keys.clone().count();
        eventually("the entries are applied", || {
            (self.count_applied(number, keys.clone()) == expected).then_some(())
        })
        .await;
    }
}
