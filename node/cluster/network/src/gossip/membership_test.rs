//! Nodes over UDP on the loopback address. These tests check results only; `convergence_test`
//! checks the times.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};

use callboard_base::clock;
use callboard_types::ClusterId;
use chitchat::{ChitchatMessage, Deserializable};
use rand::RngExt;

use super::admitted::tests::question;
use super::wire::{MessageAssembler, MessageSplitter};
use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

struct MemberNode {
    membership: GossipHandle,
    tasks: Tasks,
    address: SocketAddr,
}

fn socket() -> (UdpSocket, SocketAddr) {
    let socket = UdpSocket::bind(("127.0.0.1", callboard_tests::ports::free())).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// The keys of a node, unless a test gives it others.
fn keys() -> ClusterKeys {
    ClusterKeys::new([[0; 32]])
}

fn announcement(node: u64) -> NodeAnnouncement {
    NodeAnnouncement {
        name: format!("node-{node}").into(),
        phase: AnnouncedPhase::Serving,
        cluster: Some(ClusterId(1)),
        ..NodeAnnouncement::default()
    }
}

/// What differs between the nodes of a test.
#[derive(Clone)]
struct Kind {
    cluster: &'static str,
    key: [u8; 32],
    node_start: u64,
}

impl Default for Kind {
    fn default() -> Self {
        Self {
            cluster: "test",
            key: [0; 32],
            node_start: 1,
        }
    }
}

impl MemberNode {
    fn start(node: u64, seeds: &[String], kind: &Kind) -> Self {
        let (socket, address) = socket();
        Self::on(socket, address, node, seeds, kind)
    }

    fn on(
        socket: UdpSocket,
        address: SocketAddr,
        node: u64,
        seeds: &[String],
        kind: &Kind,
    ) -> Self {
        let tasks = Tasks::new();
        let keys = ClusterKeys::new([kind.key]);
        let mut config =
            MembershipConfig::new(kind.cluster, keys, NodeId(node), kind.node_start, address);
        config.tuning.resolve_interval = Duration::from_millis(200);
        let started = GossipHandle::start(
            config,
            vec![socket.into()],
            announcement(node),
            seeds.to_vec(),
            &tasks,
        );
        Self {
            membership: started.unwrap(),
            tasks,
            address,
        }
    }

    fn seed(&self) -> Vec<String> {
        vec![self.address.to_string()]
    }

    async fn sees(&self, wanted: impl FnMut(&Arc<GossipMembers>) -> bool) {
        let mut view = self.membership.members();
        let waited = tokio::time::timeout(TIMEOUT, view.wait_for(wanted)).await;
        drop(
            waited
                .expect("the view does not meet the condition in time")
                .expect("gossip runs"),
        );
    }

    async fn sees_live(&self, nodes: &[u64]) {
        self.sees(|members| {
            members
                .live()
                .map(|member| member.node.0)
                .eq(nodes.iter().copied())
        })
        .await;
    }

    async fn counts(&self, counter: impl Fn(&GossipCounters) -> &AtomicU64) {
        let counted = async {
            while counter(self.membership.counters()).load(Ordering::Relaxed) == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, counted)
            .await
            .expect("the counter rises in time");
    }

    fn restarts(&self) -> u64 {
        self.membership.counters().restarts.load(Ordering::Relaxed)
    }

    /// Ends without announcing it, like a killed process.
    async fn end(self) {
        self.tasks.join().await;
    }
}

async fn cluster(count: u64, kind: &Kind) -> Vec<MemberNode> {
    let first = MemberNode::start(1, &[], kind);
    let seed = first.seed();
    let mut nodes = vec![first];
    nodes.extend((2..=count).map(|node| MemberNode::start(node, &seed, kind)));
    let all: Vec<_> = (1..=count).collect();
    for node in &nodes {
        node.sees_live(&all).await;
    }
    nodes
}

async fn end(nodes: Vec<MemberNode>) {
    for node in nodes {
        node.end().await;
    }
}

#[tokio::test]
async fn five_nodes_find_each_other_through_one_seed() {
    for kind in [
        Kind::default(),
        Kind {
            key: [7; 32],
            ..Kind::default()
        },
    ] {
        let nodes = cluster(5, &kind).await;
        let seen = nodes[0].membership.members().borrow().clone();
        let fourth = seen.get(NodeId(4)).unwrap();
        assert_eq!((*fourth.announcement).clone(), announcement(4));
        assert_eq!(fourth.gossip, nodes[3].address);
        end(nodes).await;
    }
}

#[tokio::test]
async fn a_killed_node_is_dead_and_its_restart_replaces_it() {
    let mut nodes = cluster(3, &Kind::default()).await;
    let victim = nodes.pop().unwrap();
    let address = victim.address;
    victim.end().await;
    nodes[0].sees_live(&[1, 2]).await;
    let dead = nodes[0]
        .membership
        .members()
        .borrow()
        .get(NodeId(3))
        .unwrap()
        .standing;
    assert!(matches!(dead, MemberStanding::Dead { .. }), "{dead:?}");
    let socket = UdpSocket::bind(address).unwrap();
    let next = Kind {
        node_start: 2,
        ..Kind::default()
    };
    nodes.push(MemberNode::on(socket, address, 3, &nodes[1].seed(), &next));
    for node in &nodes {
        // Another node may still see the earlier start as alive.
        node.sees(|members| {
            members
                .get(NodeId(3))
                .is_some_and(|member| member.is_live() && member.node_start == 2)
        })
        .await;
        node.sees_live(&[1, 2, 3]).await;
    }
    end(nodes).await;
}

#[tokio::test]
async fn a_restarted_node_replaces_its_earlier_start_before_that_is_dead() {
    let mut nodes = cluster(3, &Kind::default()).await;
    let victim = nodes.pop().unwrap();
    victim.end().await;
    nodes.push(MemberNode::start(
        3,
        &nodes[0].seed(),
        &Kind {
            node_start: 2,
            ..Kind::default()
        },
    ));
    for node in &nodes {
        node.sees(|members| {
            members
                .get(NodeId(3))
                .is_some_and(|member| member.is_live() && member.node_start == 2)
        })
        .await;
    }
    end(nodes).await;
}

#[tokio::test]
async fn nodes_without_the_right_key_are_kept_out() {
    let kind = |key| Kind {
        key,
        ..Kind::default()
    };
    let nodes = cluster(2, &kind([1; 32])).await;
    let outsiders =
        [kind([0; 32]), kind([2; 32])].map(|kind| MemberNode::start(9, &nodes[0].seed(), &kind));
    for outsider in &outsiders {
        // They ask in every round and get no responses. Without responses they see no other node.
        outsider.counts(|counters| &counters.datagrams_sent).await;
    }
    nodes[0].counts(|counters| &counters.forged).await;
    // A node with the right key can still join, and the outsiders still see no other node.
    let member = MemberNode::start(3, &nodes[0].seed(), &kind([1; 32]));
    nodes[0].sees_live(&[1, 2, 3]).await;
    for outsider in &outsiders {
        outsider.sees_live(&[9]).await;
    }
    assert_eq!(nodes[0].membership.members().borrow().get(NodeId(9)), None);
    end(nodes).await;
    end(outsiders.into()).await;
    member.end().await;
}

#[tokio::test]
async fn nodes_of_another_cluster_name_or_id_are_kept_out() {
    let nodes = cluster(2, &Kind::default()).await;
    let other = MemberNode::start(
        8,
        &nodes[0].seed(),
        &Kind {
            cluster: "other",
            ..Kind::default()
        },
    );
    other.counts(|counters| &counters.messages_received).await;
    let twin = MemberNode::start(9, &nodes[0].seed(), &Kind::default());
    twin.sees_live(&[1, 2, 9]).await;
    nodes[0].sees_live(&[1, 2, 9]).await;
    twin.membership
        .publish(|me| me.cluster = Some(ClusterId(2)));
    nodes[0].sees_live(&[1, 2]).await;
    twin.sees_live(&[9]).await;
    for node in &nodes {
        assert_eq!(node.membership.members().borrow().get(NodeId(8)), None);
    }
    end(nodes).await;
    end(vec![other, twin]).await;
}

#[tokio::test]
async fn published_changes_and_removals_reach_all_nodes() {
    let nodes = cluster(3, &Kind::default()).await;
    let healthy = |healthy| {
        Some(ViewApp {
            id: "shop".into(),
            healthy,
            ready: true,
        })
    };
    nodes[2].membership.publish(|me| {
        me.app = healthy(true);
        me.types = (0..200).map(|n| (format!("Type{n}").into(), n)).collect();
    });
    for node in &nodes {
        node.sees(|members| {
            members
                .get(NodeId(3))
                .is_some_and(|member| member.announcement.types.len() == 200)
        })
        .await;
    }
    nodes[2].membership.publish(|me| {
        me.app = healthy(false);
        me.types.retain(|_, digest| *digest != 17);
    });
    for node in &nodes {
        let changed = |members: &Arc<GossipMembers>| {
            let said = &members.get(NodeId(3)).unwrap().announcement;
            said.types.len() == 199 && said.app == healthy(false)
        };
        node.sees(changed).await;
    }
    assert_eq!(nodes[2].membership.announcement().types.len(), 199);
    end(nodes).await;
}

#[tokio::test]
async fn a_seed_may_be_a_host_name_and_may_be_given_later() {
    let first = MemberNode::start(1, &[], &Kind::default());
    let name = format!("localhost:{}", first.address.port());
    // The other seeds do not respond, do not exist, or are the node itself.
    let (silent, nowhere) = socket();
    let seeds = [
        nowhere.to_string(),
        "10.255.255.1:9".to_owned(),
        "no port".to_owned(),
        name,
    ];
    let second = MemberNode::start(2, &seeds, &Kind::default());
    second.sees_live(&[1, 2]).await;
    let third = MemberNode::start(3, &[], &Kind::default());
    third
        .membership
        .set_seeds(vec![third.address.to_string(), second.address.to_string()]);
    third.sees_live(&[1, 2, 3]).await;
    drop(silent);
    end(vec![first, second, third]).await;
}

#[tokio::test]
async fn a_node_that_leaves_is_never_seen_as_dead() {
    let mut nodes = cluster(3, &Kind::default()).await;
    let leaver = nodes.pop().unwrap();
    leaver.membership.leave().await;
    for node in &nodes {
        node.sees_live(&[1, 2]).await;
        let standing = node
            .membership
            .members()
            .borrow()
            .get(NodeId(3))
            .unwrap()
            .standing;
        assert!(
            matches!(standing, MemberStanding::Left { .. }),
            "{standing:?}"
        );
    }
    end(nodes).await;
    leaver.end().await;
}

/// The messages that a node sends to a seed which never responds.
async fn first_message(
    node: &MemberNode,
    seed: &tokio::net::UdpSocket,
    keys: ClusterKeys,
) -> Vec<u8> {
    node.membership
        .set_seeds(vec![seed.local_addr().unwrap().to_string()]);
    let mut assembler = MessageAssembler::new(keys);
    let mut buffer = [0; 2_000];
    loop {
        let (length, from) = seed.recv_from(&mut buffer).await.unwrap();
        if let Ok(Some(message)) = assembler.receive(from, &buffer[..length], clock::wall()) {
            return message;
        }
    }
}

#[tokio::test]
async fn no_datagram_stops_a_node_from_gossiping() {
    let node = MemberNode::start(1, &[], &Kind::default());
    let attacker = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let query = first_message(&node, &attacker, keys()).await;
    assert!(ChitchatMessage::deserialize(&mut query.as_slice()).is_ok());
    let mut splitter = MessageSplitter::new(keys(), 0);
    let mut random = rand::rng();
    for _ in 0..2_000 {
        let mut message = query.clone();
        match random.random_range(0..4) {
            // A valid message with some bytes changed, cut off or added; or random bytes.
            0 => (0..random.random_range(1..4)).for_each(|_| {
                let at = random.random_range(0..message.len());
                message[at] = random.random();
            }),
            1 => message.truncate(random.random_range(1..message.len())),
            2 => message.extend((0..random.random_range(1..50)).map(|_| rand::random::<u8>())),
            _ => {
                message = (0..random.random_range(1..200))
                    .map(|_| rand::random())
                    .collect()
            }
        }
        let mut datagrams = splitter.split(&message, clock::wall()).unwrap();
        if random.random_ratio(1, 4) {
            let at = random.random_range(0..datagrams[0].len());
            datagrams[0][at] = random.random();
        }
        for datagram in datagrams {
            attacker.send_to(&datagram, node.address).await.unwrap();
        }
    }
    node.counts(|counters| &counters.malformed).await;
    let member = MemberNode::start(2, &node.seed(), &Kind::default());
    // Some of the messages were valid and named nodes that do not exist.
    for one in [&node, &member] {
        one.membership.set_registered_nodes([1, 2].map(NodeId));
    }
    let found =
        |members: &Arc<GossipMembers>| members.get(NodeId(2)).is_some_and(GossipMember::is_live);
    node.sees(found).await;
    end(vec![node, member]).await;
}

#[tokio::test]
async fn a_message_beyond_the_limits_is_dropped_before_the_library_decodes_it() {
    let node = MemberNode::start(1, &[], &Kind::default());
    let attacker = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let message = [
        &45_139u16.to_le_bytes()[..],
        &[0, 2],
        &[2, 0, 0].repeat(5_000),
        &[0],
    ]
    .concat();
    assert!(ChitchatMessage::deserialize(&mut message.as_slice()).is_ok());
    for datagram in MessageSplitter::new(keys(), 0)
        .split(&message, clock::wall())
        .unwrap()
    {
        attacker.send_to(&datagram, node.address).await.unwrap();
    }
    node.counts(|counters| &counters.malformed).await;
    assert_eq!(
        node.membership
            .counters()
            .messages_received
            .load(Ordering::Relaxed),
        0
    );
    node.end().await;
}

#[tokio::test]
async fn nodes_that_a_program_invents_do_not_keep_the_others_apart() {
    let mut nodes = cluster(3, &Kind::default()).await;
    let register = |node: &MemberNode| node.membership.set_registered_nodes((1..=4).map(NodeId));
    nodes.iter().for_each(register);
    let attacker = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (mut splitter, mut next) = (MessageSplitter::new(keys(), 0), 1_000);
    let flood = async {
        // Two of these messages name more nodes than any message may.
        while nodes[0]
            .membership
            .counters()
            .ignored
            .load(Ordering::Relaxed)
            < 5_000
        {
            for datagram in splitter
                .split(&question(next..next + 900), clock::wall())
                .unwrap()
            {
                attacker.send_to(&datagram, nodes[0].address).await.unwrap();
            }
            next += 900;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, flood)
        .await
        .expect("the node ignores them in time");
    nodes.push(MemberNode::start(4, &nodes[0].seed(), &Kind::default()));
    register(&nodes[3]);
    nodes[2].membership.publish(|me| me.recovery = 9);
    for node in &nodes {
        node.sees_live(&[1, 2, 3, 4]).await;
        node.sees(|members| {
            members
                .get(NodeId(3))
                .is_some_and(|member| member.announcement.recovery == 9)
        })
        .await;
    }
    end(nodes).await;
}

/// A message that the library decodes and that then makes it panic: the version it gives a node is
/// lower than the version of one of that node's values.
fn poison(victim: &MemberNode) -> Vec<u8> {
    let text = |text: &str| [&(text.len() as u16).to_le_bytes(), text.as_bytes()].concat();
    let SocketAddr::V4(address) = victim.address else {
        panic!("an IPv4 address")
    };
    let number = |number: u64| number.to_le_bytes();
    let (name, key) = (text(&announce::format_node_id(NodeId(1))), text("me"));
    let id = [
        &name[..],
        &number(1),
        &[4],
        &address.ip().octets(),
        &address.port().to_le_bytes(),
    ]
    .concat();
    let node = [&[0], &id[..], &number(0), &number(0)].concat();
    let value = [&[1], &key[..], &text("x"), &number(1_000), &[0]].concat();
    let version = [&[2][..], &number(500)].concat();
    let block = [node, value, version].concat();
    [
        &45_139u16.to_le_bytes()[..],
        &[0, 2, 2],
        &(block.len() as u16).to_le_bytes(),
        &block,
        &[0],
    ]
    .concat()
}

#[tokio::test]
async fn a_message_that_ends_the_library_only_restarts_it() {
    let nodes = cluster(2, &Kind::default()).await;
    let attacker = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let message = poison(&nodes[0]);
    assert!(scan::is_acceptable(&message));
    for datagram in MessageSplitter::new(keys(), 0)
        .split(&message, clock::wall())
        .unwrap()
    {
        attacker.send_to(&datagram, nodes[0].address).await.unwrap();
    }
    nodes[0].counts(|counters| &counters.restarts).await;
    for node in &nodes {
        let again = |members: &Arc<GossipMembers>| {
            members.live().count() == 2
                && members
                    .get(NodeId(1))
                    .is_some_and(|member| member.node_start == 2)
        };
        node.sees(again).await;
    }
    assert_eq!((nodes[0].restarts(), nodes[1].restarts()), (1, 0));
    assert!(!nodes[0].tasks.is_stopping());
    end(nodes).await;
}

#[tokio::test]
async fn gossip_without_a_socket_is_refused() {
    let config = MembershipConfig::new("test", keys(), NodeId(1), 1, ([127, 0, 0, 1], 1).into());
    let started = GossipHandle::start(
        config,
        Vec::new(),
        NodeAnnouncement::default(),
        Vec::new(),
        &Tasks::new(),
    );
    assert!(started.is_err());
}

#[tokio::test]
async fn nodes_of_both_address_families_gossip_over_one_socket_each() {
    let Ok(six) = UdpSocket::bind("[::1]:0") else {
        return;
    };
    let six_at = six.local_addr().unwrap();
    let (four, four_at) = socket();
    let tasks = Tasks::new();
    let config = MembershipConfig::new("test", keys(), NodeId(1), 1, four_at);
    let membership = GossipHandle::start(
        config,
        vec![four.into(), six.into()],
        announcement(1),
        vec![],
        &tasks,
    )
    .unwrap();
    let both = MemberNode {
        membership,
        tasks,
        address: four_at,
    };
    let (socket, address) = {
        let socket = UdpSocket::bind("[::1]:0").unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    };
    let only_six = MemberNode::on(socket, address, 2, &[six_at.to_string()], &Kind::default());
    both.sees_live(&[1, 2]).await;
    let only_four = MemberNode::start(3, &both.seed(), &Kind::default());
    both.sees_live(&[1, 2, 3]).await;
    end(vec![both, only_six, only_four]).await;
}
