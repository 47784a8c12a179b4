//! Calls to nodes whose ports cannot be reached.

use std::net::SocketAddr;

use super::rig_test::*;
use super::*;

/// An address at which no process listens.
const CLOSED: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

/// Members of one cluster. For each pair in `open`, the first node can connect to the second. All
/// other ports are closed.
fn cluster(count: u64, open: &[(usize, usize)]) -> Vec<PeerNode> {
    let nodes: Vec<_> = (1..=count)
        .map(|node| PeerNode::new(node, echo()))
        .collect();
    for (from, node) in nodes.iter().enumerate() {
        node.peers.set_members(nodes.iter().map(PeerNode::id));
        for (to, other) in nodes.iter().enumerate().filter(|(to, _)| *to != from) {
            node.add_peer_at(
                other,
                if open.contains(&(from, to)) {
                    other.address
                } else {
                    CLOSED
                },
            );
        }
    }
    nodes
}

async fn reached(from: &PeerNode, to: &PeerNode) -> LinkRoute {
    from.peers.reach().keep_link(to.id());
    wait_until("a link", || {
        from.peers.is_connected(to.id(), PeerLane::Calls)
    })
    .await;
    from.peers.routes()[&to.id()]
}

#[tokio::test]
async fn a_node_with_a_closed_port_is_called_over_its_own_link_until_the_port_opens() {
    let nodes = cluster(2, &[(1, 0)]);
    let (a, b) = (&nodes[0], &nodes[1]);
    assert_eq!(reached(b, a).await, LinkRoute::Direct);
    assert_eq!(reached(a, b).await, LinkRoute::CallBack);
    assert!(a.call(b, bytes(3 << 20)).await.unwrap() == bytes(3 << 20));
    a.add_peer(b);
    wait_until("a direct link", || {
        a.peers.routes().get(&b.id()) == Some(&LinkRoute::Direct)
    })
    .await;
    assert_eq!(a.call(b, "x").await.unwrap(), "x");
}

#[tokio::test]
async fn a_call_crosses_a_line_of_five_nodes_and_ends_with_the_last_one() {
    let mut nodes = cluster(5, &[(0, 1), (1, 2), (3, 2), (3, 4)]);
    let last = nodes.pop().unwrap();
    nodes[3].peers.reach().keep_link(nodes[0].id());
    let (first, id) = (&nodes[0], last.id());
    assert_eq!(
        reached(first, &last).await,
        LinkRoute::Relayed(nodes[1].id())
    );
    assert_eq!(first.call(&last, "x").await.unwrap(), "x");
    last.end().await;
    wait_until("the loss", || {
        first.peers.routes().get(&id) == Some(&LinkRoute::Unreachable)
    })
    .await;
    let outcome = first
        .peers
        .call(
            id,
            PeerLane::Calls,
            Kind::ActorRequest,
            Bytes::new(),
            LONG_TIMEOUT,
        )
        .await;
    assert!(matches!(outcome, Err(PeerError::NotSent(_))), "{outcome:?}");
}

#[tokio::test]
async fn a_process_of_another_user_gets_no_tunnel_over_a_link_that_this_node_has_dialled() {
    let nodes = cluster(2, &[(0, 1)]);
    let (guarded, other) = (&nodes[0], &nodes[1]);
    guarded.peers.refuse_other_users(Some(|_, _| true));
    assert_eq!(guarded.call(other, "x").await.unwrap(), "x");
    assert_eq!(guarded.call(other, "y").await.unwrap(), "y");
    assert!(other.peers.reach().tunnel(guarded.id()).await.is_none());
}
