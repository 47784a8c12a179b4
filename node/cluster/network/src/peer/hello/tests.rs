//! The check of a hello, as a table: what differs, and with which reason the hello is refused.

use callboard_machine::meta::{LATEST_PROTOCOL, OLDEST_PROTOCOL};

use super::*;

const CLUSTER: ClusterId = ClusterId(0x1111_2222_3333_4444_5555_6666_7777_8888);

fn identity(node: u64) -> NodeIdentity {
    NodeIdentity {
        cluster: Some(CLUSTER),
        cluster_name: "default".to_owned(),
        recovery_generation: 3,
        protocol: 1,
        node: NodeId(node),
        node_name: format!("node-{node}"),
    }
}

fn said(by: &NodeIdentity, expects: Option<u64>) -> wire::Hello {
    build(by, 0, PeerLane::Calls, expects.map(NodeId), Timestamp(77))
}

fn reason(own: &NodeIdentity, expected: Option<u64>, theirs: &wire::Hello) -> Option<Reason> {
    check(own, expected.map(NodeId), theirs)
        .err()
        .map(|refusal| refusal.reason)
}

#[test]
fn the_hello_of_a_member_is_accepted() {
    let (own, peer) = (identity(1), identity(2));
    let known = check(&own, Some(NodeId(2)), &said(&peer, Some(1))).unwrap();
    let expected = PeerId {
        node: NodeId(2),
        name: "node-2".to_owned(),
        cluster: Some(CLUSTER),
        recovery_generation: 3,
        app: None,
        gateway: None,
    };
    assert_eq!(
        known,
        PeerIntroduction {
            peer: expected,
            lane: PeerLane::Calls,
            wall: Timestamp(77)
        }
    );
}

#[test]
fn each_difference_is_refused_with_its_own_reason() {
    let own = identity(1);
    let peer = |change: fn(&mut NodeIdentity)| {
        let mut peer = identity(2);
        change(&mut peer);
        said(&peer, Some(1))
    };
    let said_with = |change: fn(&mut wire::Hello)| {
        let mut hello = said(&identity(2), Some(1));
        change(&mut hello);
        hello
    };
    for (hello, refused) in [
        (peer(|_| {}), None),
        (peer(|peer| peer.recovery_generation = 4), None),
        (
            peer(|peer| peer.recovery_generation = 2),
            Some(Reason::Generation),
        ),
        (
            peer(|peer| peer.cluster = Some(ClusterId(5))),
            Some(Reason::ClusterId),
        ),
        (peer(|peer| peer.cluster = None), None),
        (
            peer(|peer| (peer.cluster, peer.recovery_generation) = (None, 0)),
            None,
        ),
        (
            peer(|peer| peer.cluster_name = "other".to_owned()),
            Some(Reason::ClusterName),
        ),
        (peer(|peer| peer.node = NodeId(1)), Some(Reason::SameNode)),
        (peer(|peer| peer.node = NodeId(9)), Some(Reason::WrongNode)),
        (
            peer(|peer| peer.node_name = "x".repeat(MAX_NAME_BYTES + 1)),
            Some(Reason::Malformed),
        ),
        (said_with(|hello| hello.version = 0), Some(Reason::Version)),
        (
            said_with(|hello| hello.version = LATEST_PROTOCOL + 1),
            Some(Reason::Version),
        ),
        (
            said_with(|hello| hello.expects = Some(9)),
            Some(Reason::WrongNode),
        ),
        (said_with(|hello| hello.expects = None), None),
        (said_with(|hello| hello.lane = 0), Some(Reason::Malformed)),
        (said_with(|hello| hello.lane = 99), Some(Reason::Malformed)),
        (wire::Hello::default(), Some(Reason::Version)),
    ] {
        assert_eq!(reason(&own, Some(2), &hello), refused, "{hello:?}");
    }
}

#[test]
fn nodes_talk_if_their_ranges_of_protocols_overlap() {
    // The protocol of this node's cluster, the two numbers of the peer, and whether they talk.
    for (protocol, (version, latest_version), talk) in [
        (1, (1, 1), true),
        (1, (1, 2), true),
        (1, (2, 2), true),
        (2, (1, 1), false),
        (2, (1, 2), true),
        (2, (2, LATEST_PROTOCOL + 1), true),
        (2, (LATEST_PROTOCOL + 1, LATEST_PROTOCOL + 1), false),
        // A build before the first release, without a cluster and with one.
        (OLDEST_PROTOCOL, (1, 3), false),
        (OLDEST_PROTOCOL, (3, 3), false),
    ] {
        let own = NodeIdentity {
            protocol,
            ..identity(1)
        };
        let theirs = wire::Hello {
            version,
            latest_version,
            ..said(&identity(2), None)
        };
        assert_eq!(
            reason(&own, None, &theirs),
            (!talk).then_some(Reason::Version),
            "{protocol}: {theirs:?}"
        );
        assert_eq!(said(&own, None).version, protocol);
    }
}

#[test]
fn a_node_without_a_cluster_passes_as_a_member_if_the_cluster_name_is_right() {
    let mut own = identity(1);
    own.cluster = None;
    own.recovery_generation = 0;
    assert_eq!(reason(&own, None, &said(&identity(2), None)), None);
    own.cluster_name = "other".to_owned();
    assert_eq!(
        reason(&own, None, &said(&identity(2), None)),
        Some(Reason::ClusterName)
    );
}

#[test]
fn only_members_of_the_same_cluster_raise_the_generation_seen() {
    let own = identity(1);
    let seen = GenerationSeen::new(own.recovery_generation);
    let mut peer = check(&own, None, &said(&identity(2), None)).unwrap().peer;
    peer.recovery_generation = 9;
    peer.cluster = None;
    seen.record_peer(&own, &peer);
    assert_eq!(*seen.subscribe().borrow(), 3);
    peer.cluster = Some(CLUSTER);
    seen.record_peer(&own, &peer);
    seen.record(4);
    assert_eq!(*seen.subscribe().borrow(), 9);
}

#[test]
fn a_refusal_is_decoded_with_a_limited_text() {
    let refusal = HelloRefusal {
        reason: Reason::ClusterId,
        text: "é".repeat(MAX_NAME_BYTES),
        recovery_generation: 7,
    };
    let back = HelloRefusal::from_wire(&refusal.to_wire());
    assert_eq!(
        (back.reason, back.recovery_generation, back.text.len()),
        (Reason::ClusterId, 7, MAX_NAME_BYTES)
    );
}

#[test]
fn a_hello_counts_if_another_cluster_of_this_name_expects_another_node_here() {
    for (own, name, cluster_low, expects, counts) in [
        (None, "shop", 7, Some(9), true),
        (Some(5), "shop", 7, Some(9), true),
        (Some(7), "shop", 7, Some(9), false),
        (None, "other", 7, Some(9), false),
        (None, "shop", 0, Some(9), false),
        (None, "shop", 7, None, false),
        (None, "shop", 7, Some(1), false),
    ] {
        let own = NodeIdentity {
            cluster: own.map(ClusterId),
            cluster_name: "shop".to_owned(),
            recovery_generation: 0,
            protocol: 1,
            node: NodeId(1),
            node_name: String::new(),
        };
        let said = wire::Hello {
            cluster_name: name.to_owned(),
            cluster_low,
            expects,
            ..wire::Hello::default()
        };
        assert_eq!(is_foreign(&own, &said), counts, "{own:?} {said:?}");
    }
}
