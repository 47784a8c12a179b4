//! Gateways with their home nodes, in virtual time. The calls go straight to the handles of the
//! storage nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use callboard_proto::calls as wire;
use futures_util::future::BoxFuture;
use prost::Message;

use super::convergence_test::{GossipNode, Network, address, announcement, until_all};
use super::follower::{MemberSource, MemberSources};
use super::*;

/// The id of the first gateway.
const FIRST: u64 = 100;

/// Storage nodes with the ids from 1, and their gateways.
#[derive(Clone, Default)]
struct Cluster {
    gossip: Network,
    /// The storage nodes that respond to calls. A call of any other one waits for its timeout.
    answering: Arc<Mutex<BTreeMap<NodeId, GossipHandle>>>,
    /// Of all calls and responses.
    bytes: Arc<AtomicUsize>,
    /// Whether each gateway keeps resolving its seeds.
    needs_seeds: Arc<Mutex<Vec<watch::Receiver<bool>>>>,
}

struct GatewayCalls(Cluster, NodeId);

impl MemberSources for GatewayCalls {
    fn request(
        &self,
        source: MemberSource,
        call: wire::MembersFollow,
        limit: Duration,
    ) -> BoxFuture<'static, Option<wire::MembersUpdate>> {
        let (cluster, from) = (self.0.clone(), self.1);
        let response = async move {
            let MemberSource::Node(node) = source else {
                return None;
            };
            let Some(home) = cluster.answering.lock().get(&node).cloned() else {
                return std::future::pending().await;
            };
            cluster
                .bytes
                .fetch_add(call.encoded_len(), Ordering::Relaxed);
            let update = home.handle_follow(from, None, call).await.ok()?;
            cluster
                .bytes
                .fetch_add(update.encoded_len(), Ordering::Relaxed);
            Some(update)
        };
        Box::pin(async move { tokio::time::timeout(limit, response).await.ok()? })
    }
}

impl Cluster {
    fn storage(&self, node: u64, node_start: u64) -> GossipNode {
        let started = self.gossip.start(node, node_start, announcement(node));
        started
            .membership
            .set_registered_nodes((1..FIRST + 1_000).map(NodeId));
        self.answering
            .lock()
            .insert(NodeId(node), started.membership.clone());
        started
    }

    fn gateway(&self, node: u64, storage_nodes: u64) -> GossipNode {
        let (tasks, keys) = (Tasks::new(), ClusterKeys::new([]));
        let config = MembershipConfig::new("test", keys, NodeId(node), 1, address(node));
        let me = NodeAnnouncement {
            role: ViewRole::Gateway,
            ..announcement(node)
        };
        let (membership, channels) = GossipHandle::with_channels(
            &config,
            Arc::default(),
            me,
            vec![address(1).to_string()],
            &tasks,
        );
        membership.set_storage_nodes((1..=storage_nodes).map(NodeId).collect());
        self.needs_seeds
            .lock()
            .push(channels.needs_seeds.subscribe());
        let follower = MemberFollower::new(
            config,
            channels,
            Box::new(GatewayCalls(self.clone(), NodeId(node))),
        );
        let transport = Arc::new(self.gossip.clone());
        tasks.spawn(TaskKind::Service, "gossip", async move {
            if let Some((config, channels)) = follower.run(watch::channel(None).1).await {
                GossipTask::new(config, channels, transport).run().await;
            }
        });
        GossipNode { membership, tasks }
    }

    /// The storage nodes, and then the gateways. All see each other.
    async fn of(storage: u64, gateways: u64) -> (Self, Vec<GossipNode>) {
        let cluster = Self::default();
        let mut nodes: Vec<_> = (1..=storage).map(|node| cluster.storage(node, 1)).collect();
        nodes.extend((FIRST..FIRST + gateways).map(|node| cluster.gateway(node, storage)));
        until_live(&nodes, nodes.len()).await;
        (cluster, nodes)
    }

    async fn kill(&self, node: GossipNode) {
        self.answering.lock().remove(&node.membership.inner.node);
        node.end().await;
    }
}

async fn until_live(nodes: &[GossipNode], count: usize) -> Duration {
    until_all(nodes, |members| members.live().count() == count).await
}

/// Fails if any of the nodes misses one of these members, at any moment of the next ten seconds.
async fn all_keep(nodes: &[GossipNode], kept: std::ops::Range<u64>) {
    let loses = nodes.iter().map(|node| {
        let is_live = |members: &GossipMembers, node| {
            members.get(NodeId(node)).is_some_and(GossipMember::is_live)
        };
        let kept = kept.clone();
        Box::pin(node.sees(move |members| !kept.clone().all(|node| is_live(members, node))))
    });
    let lost = tokio::time::timeout(
        Duration::from_secs(10),
        futures_util::future::select_all(loses),
    )
    .await;
    assert!(lost.is_err(), "a live node has seemed dead");
}

#[tokio::test(start_paused = true)]
async fn idle_traffic_does_not_grow_with_the_number_of_gateways() {
    let mut idle = Vec::new();
    for gateways in [10, 200] {
        let (cluster, _nodes) = Cluster::of(3, gateways).await;
        // A gateway may have changed its home node at the start, and the former one forgets it
        // within this time.
        tokio::time::sleep(Duration::from_secs(10)).await;
        for counter in [&cluster.bytes, &cluster.gossip.longest] {
            counter.store(0, Ordering::Relaxed);
        }
        tokio::time::sleep(20 * super::feed::LONG_POLL_TIMEOUT).await;
        let per_gateway = cluster.bytes.load(Ordering::Relaxed) as u64 / gateways;
        idle.push((per_gateway, cluster.gossip.longest.load(Ordering::Relaxed)));
        cluster.gossip.check();
    }
    // Numbers take a byte more when they are large.
    assert!(
        idle[1].0 <= idle[0].0 * 11 / 10 && idle[1].1 == idle[0].1,
        "{idle:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_change_a_crash_and_a_leave_of_a_gateway_reach_all_nodes() {
    let (_cluster, mut nodes) = Cluster::of(3, 12).await;
    // More than a page, and more than a message of gossip.
    let types: BTreeMap<Arc<str>, u64> = (0..900)
        .map(|number| (format!("{number:064}").into(), 7))
        .collect();
    nodes[3..7]
        .iter()
        .for_each(|node| node.membership.publish(|me| me.types = types.clone()));
    until_all(&nodes, |members| {
        members
            .live()
            .filter(|member| member.announcement.types == types)
            .count()
            == 4
    })
    .await;
    nodes[3].membership.publish(|me| me.types.clear());
    let took = until_all(&nodes, |members| {
        members
            .get(NodeId(FIRST))
            .is_some_and(|one| one.announcement.types.is_empty())
    })
    .await;
    assert!(took < Duration::from_secs(1), "{took:?}");

    nodes.pop().unwrap().end().await;
    let took = until_live(&nodes, 14).await;
    assert!(
        took > Duration::from_secs(1) && took < Duration::from_secs(4),
        "{took:?}"
    );
    nodes.pop().unwrap().membership.leave().await;
    let has_left = |member: &GossipMember| matches!(member.standing, MemberStanding::Left { .. });
    let took = until_all(&nodes, |members| {
        members.get(NodeId(FIRST + 10)).is_some_and(has_left)
    })
    .await;
    assert!(took < Duration::from_millis(500), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn the_gateways_of_a_home_node_that_dies_never_seem_dead() {
    let (cluster, mut nodes) = Cluster::of(3, 30).await;
    assert!(
        nodes[2]
            .membership
            .inner
            .gateways
            .borrow()
            .keys()
            .next()
            .is_some(),
        "it is a home node"
    );
    cluster.kill(nodes.remove(2)).await;
    all_keep(&nodes, FIRST..FIRST + 30).await;
    until_live(&nodes, 32).await;
}

#[tokio::test(start_paused = true)]
async fn gateways_keep_each_other_while_their_only_storage_node_is_down_and_when_it_is_back() {
    let (cluster, mut nodes) = Cluster::of(1, 6).await;
    cluster.kill(nodes.remove(0)).await;
    nodes.pop().unwrap().end().await;
    all_keep(&nodes, FIRST..FIRST + 6).await;
    until_live(&nodes, 6).await;
    let back = cluster.storage(1, 2);
    all_keep(&nodes, FIRST..FIRST + 5).await;
    nodes.push(back);
    until_all(&nodes, |members| {
        members
            .live()
            .map(|one| one.node.0)
            .eq([1, 100, 101, 102, 103, 104])
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn gateways_leave_a_home_node_that_sees_no_other_storage_node() {
    let (cluster, mut nodes) = Cluster::of(3, 30).await;
    for other in [1, 2] {
        cluster
            .gossip
            .channels
            .remove_link(address(3), address(other))
            .await;
    }
    let cut_off = nodes.remove(2);
    cut_off.sees(|members| members.live().count() == 1).await;
    until_live(&nodes, 32).await;
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_becomes_a_storage_node_gossips_and_loses_nobody() {
    let (cluster, mut nodes) = Cluster::of(1, 4).await;
    nodes[1]
        .membership
        .set_storage_nodes([1, FIRST].map(NodeId).into());
    cluster
        .answering
        .lock()
        .insert(NodeId(FIRST), nodes[1].membership.clone());
    all_keep(&nodes, FIRST..FIRST + 4).await;
    cluster.kill(nodes.remove(0)).await;
    nodes[3].membership.publish(|me| me.zone = "new".into());
    until_all(&nodes, |members| {
        members.live().count() == 4 && members.live().any(|one| *one.announcement.zone == *"new")
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_gateway_resolves_its_seeds_only_while_it_has_no_home_node() {
    let (cluster, mut nodes) = Cluster::of(1, 1).await;
    let mut needed = cluster.needs_seeds.lock().remove(0);
    let limit = Duration::from_secs(30);
    tokio::time::timeout(limit, needed.wait_for(|is_needed| !is_needed))
        .await
        .unwrap()
        .unwrap();
    assert!(tokio::time::timeout(limit, needed.changed()).await.is_err());

    cluster.kill(nodes.remove(0)).await;
    tokio::time::timeout(limit, needed.wait_for(|is_needed| *is_needed))
        .await
        .unwrap()
        .unwrap();
}
