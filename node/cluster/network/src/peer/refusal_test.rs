//! Which nodes are refused, by which side, and what a node learns from a refusal.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::{Frame, Reason};
use callboard_types::{ClusterId, NodeId};

use super::rig_test::*;
use super::*;

fn node(number: u64, change: impl FnOnce(&mut NodeIdentity)) -> PeerNode {
    let mut identity = identity(number);
    change(&mut identity);
    PeerNode::with_config(identity, config(), echo())
}

fn not_sent(outcome: CallResult) -> String {
    match outcome {
        Err(PeerError::NotSent(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn nodes_of_different_clusters_refuse_each_other() {
    let a = node(1, |_| {});
    for other in [
        node(2, |identity| identity.cluster = Some(ClusterId(0xD))),
        node(2, |identity| identity.cluster_name = "other".to_owned()),
    ] {
        a.add_peer(&other);
        other.add_peer(&a);
        for why in [
            not_sent(a.call(&other, "x").await),
            not_sent(other.call(&a, "x").await),
        ] {
            assert!(why.contains("cluster"), "{why}");
        }
        assert_eq!(other.peers.counters().links_accepted, 0);
    }
    assert_eq!(a.peers.counters().links_accepted, 0);
    assert!(a.peers.counters().strangers >= 4);
}

#[tokio::test]
async fn a_node_with_a_lower_generation_is_refused_and_learns_the_higher_one() {
    let (old, recovered) = (
        node(1, |_| {}),
        node(2, |identity| identity.recovery_generation = 7),
    );
    old.add_peer(&recovered);
    recovered.add_peer(&old);
    let mut seen = old.peers.generation_seen();
    assert_eq!(*seen.borrow_and_update(), 1);
    let why = not_sent(old.call(&recovered, "x").await);
    assert!(why.contains("generation 1"), "{why}");
    tokio::time::timeout(LONG_TIMEOUT, seen.changed())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(*seen.borrow_and_update(), 7);
    // The recovered node also refuses when it dials. The other node would accept it.
    not_sent(recovered.call(&old, "x").await);
    assert_eq!(*recovered.peers.generation_seen().borrow(), 7);
    // With the new generation the node is accepted again.
    old.peers.set_identity(NodeIdentity {
        recovery_generation: 7,
        ..identity(1)
    });
    assert_eq!(old.call(&recovered, "x").await.unwrap(), "x");
    assert_eq!(recovered.call(&old, "x").await.unwrap(), "x");
}

#[tokio::test]
async fn an_address_at_which_another_node_answers_is_forgotten() {
    let (a, b, c) = (node(1, |_| {}), node(2, |_| {}), node(3, |_| {}));
    a.peers
        .directory()
        .set(b.id(), vec![c.address.to_string(), b.address.to_string()]);
    assert_eq!(a.call(&b, "x").await.unwrap(), "x");
    assert_eq!(c.peers.counters().links_accepted, 0);
    assert_eq!(
        a.peers.directory().addresses(b.id()),
        [b.address.to_string()]
    );
    // The same holds for the node's own address.
    a.peers.directory().set(c.id(), vec![a.address.to_string()]);
    not_sent(a.call(&c, "x").await);
    assert_eq!(a.peers.directory().addresses(c.id()), [""; 0]);
}

#[tokio::test]
async fn the_dialled_node_sends_the_reason_of_each_refusal() {
    let b = node(2, |_| {});
    for (reason, change) in [
        (
            Reason::Version,
            (|hello| hello.version = u32::MAX) as fn(&mut callboard_proto::peer::Hello),
        ),
        (Reason::ClusterId, |hello| hello.cluster_low = 0xD),
        (Reason::ClusterName, |hello| hello.cluster_name.clear()),
        (Reason::Generation, |hello| hello.generation = 0),
        (Reason::WrongNode, |hello| hello.expects = Some(3)),
        (Reason::SameNode, |hello| hello.node = 2),
        (Reason::Malformed, |hello| hello.lane = 0),
    ] {
        let mut hello = raw_hello(1);
        change(&mut hello);
        let mut raw = RawLink::open(b.address, &b.tasks, one_frame(0, Content::Hello(hello)))
            .await
            .unwrap();
        let (heard, ended) = raw.read_to_end().await;
        let [
            Frame {
                content: Some(Content::Refusal(refusal)),
                ..
            },
        ] = &heard[..]
        else {
            panic!("{heard:?}")
        };
        assert_eq!((refusal.reason(), refusal.generation), (reason, 1));
        ended.unwrap();
    }
    assert_eq!(b.peers.counters().links_accepted, 0);
    assert_eq!(b.peers.counters().strangers, 7);
}

#[tokio::test]
async fn a_node_that_was_refused_because_of_a_limit_can_connect_later() {
    let mut few = config();
    few.accepted_links = 1;
    let b = PeerNode::with_config(identity(2), few, echo());
    let first = RawLink::open_as_member(7, &b).await;
    let a = node(1, |_| {});
    a.add_peer(&b);
    let why = not_sent(a.call(&b, "x").await);
    assert!(why.contains("too many links"), "{why}");
    drop(first);
    wait_until("a free place", || {
        !why.is_empty() && b.peers.counters().links_too_many > 0
    })
    .await;
    assert_eq!(retry(&a, &b).await, "x");
    assert_eq!(a.peers.counters().strangers, 0);
}

/// Calls until it succeeds. The limit counts a link for a moment after its end.
async fn retry(a: &PeerNode, b: &PeerNode) -> Bytes {
    loop {
        if let Ok(response) = a.call(b, "x").await {
            return response;
        }
    }
}

#[tokio::test]
async fn a_node_that_joins_the_cluster_makes_new_links_and_loses_no_call() {
    let seen: Arc<Mutex<Vec<Option<ClusterId>>>> = Arc::default();
    let (noted, gate) = (seen.clone(), Gate::default());
    let b = PeerNode::new(
        2,
        PeerHandlers::new().on(Kind::Seal, gate.handler()).on(
            Kind::ActorRequest,
            move |call: PeerCall| {
                noted.lock().unwrap().push(call.from.cluster);
                async move { Ok(call.body) }
            },
        ),
    );
    let a = node(1, |identity| {
        (identity.cluster, identity.recovery_generation) = (None, 0)
    });
    a.add_peer(&b);
    a.call(&b, "x").await.unwrap();
    let mut under_way = Box::pin(a.peers.call(
        b.id(),
        PeerLane::Calls,
        Kind::Seal,
        Bytes::from("y"),
        LONG_TIMEOUT,
    ));
    tokio::select! {
        () = gate.wait_for_calls(1) => {}
        response = &mut under_way => panic!("{response:?}"),
    }
    a.peers.set_identity(identity(1));
    wait_until("the other link", || a.peers.counters().links_dialled == 2).await;
    a.call(&b, "x").await.unwrap();
    gate.open();
    assert_eq!(under_way.await.unwrap(), "y");
    assert_eq!(*seen.lock().unwrap(), [None, Some(CLUSTER)]);
    assert_eq!(a.peers.counters().links_lost, 0);
}

#[tokio::test]
async fn a_node_that_joins_another_cluster_is_refused() {
    let (a, b) = (node(1, |_| {}), node(2, |identity| identity.cluster = None));
    a.add_peer(&b);
    a.call(&b, "x").await.unwrap();
    b.peers.set_identity(NodeIdentity {
        cluster: Some(ClusterId(0xD)),
        ..identity(2)
    });
    wait_until("the peer's refusal", || {
        !a.peers.is_connected(b.id(), PeerLane::Calls)
    })
    .await;
    let why = not_sent(a.call(&b, "x").await);
    assert!(why.contains("cluster"), "{why}");
}

#[tokio::test]
async fn a_node_without_a_cluster_may_call_members() {
    let b = node(2, |_| {});
    let joining = node(9, |identity| {
        (identity.cluster, identity.recovery_generation) = (None, 0)
    });
    let address = b.address.to_string();
    let (peer, _) = joining
        .peers
        .call_address(&address, Kind::ActorRequest, Bytes::new(), LONG_TIMEOUT)
        .await
        .unwrap();
    assert_eq!((peer.cluster, peer.node), (Some(CLUSTER), NodeId(2)));
    let other = node(9, |identity| {
        identity.cluster = None;
        identity.cluster_name = "other".to_owned();
    });
    let outcome = other
        .peers
        .call_address(&address, Kind::ActorRequest, Bytes::new(), LONG_TIMEOUT)
        .await;
    assert!(matches!(outcome, Err(PeerError::NotSent(_))), "{outcome:?}");
}
