//! An announcement is decoded as it was encoded. Unreadable values are ignored, and every value
//! fits into a datagram.

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;

use super::*;

/// Most bytes of a key and its value, as the gossip library counts them.
const FITS: usize = 40_000;

fn sample() -> NodeAnnouncement {
    NodeAnnouncement {
        name: "shop-1".into(),
        zone: "eu-a".into(),
        role: ViewRole::Storage,
        phase: AnnouncedPhase::Serving,
        namespace: "default".into(),
        cluster: Some(ClusterId(0xC1)),
        recovery: 2,
        peer: vec!["10.0.0.1:50002".into(), "[fd00::1]:50002".into()],
        app: Some(ViewApp {
            id: "shop".into(),
            healthy: true,
            ready: true,
        }),
        types: BTreeMap::from([("Cat".into(), 0x1F), ("Dog/Σ".into(), u64::MAX)]),
        owned: BTreeMap::from([(PartitionId(0), Epoch(7)), (PartitionId(12), Epoch(1))]),
        topics_over_budget: false,
        topics_at_limit: false,
        evicts_events: false,
        disk_short: false,
        disk_slow: false,
        data_corrupt: false,
        has_problems: false,
        enrolled: None,
        missed_firings: "".into(),
        subscriptions: 0,
        app_id: "".into(),
        workers: 0,
    }
}

fn decoded(keys: &GossipKeys) -> Option<NodeAnnouncement> {
    NodeAnnouncement::decode(
        keys.iter()
            .map(|(key, value)| (key.as_str(), value.as_str())),
    )
}

fn keys(pairs: &[(&str, &str)]) -> GossipKeys {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

/// Nodes of different versions gossip with each other, so the encoding must not change.
#[test]
fn the_encoding_does_not_change() {
    let me = concat!(
        r#"{"name":"shop-1","zone":"eu-a","role":"storage","phase":"serving","namespace":"default","#,
        r#""cluster":"000000000000000000000000000000c1","recovery":2,"#,
        r#""peer":["10.0.0.1:50002","[fd00::1]:50002"],"#,
        r#""app":{"id":"shop","healthy":true}}"#,
    );
    let written = keys(&[
        ("me", me),
        ("own", "0=7 12=1"),
        ("t/Cat", "1f"),
        ("t/Dog/Σ", "ffffffffffffffff"),
    ]);
    assert_eq!(
        sample().encode(),
        EncodedKeys {
            keys: written,
            omitted: 0
        }
    );
    let short = NodeAnnouncement {
        disk_short: true,
        ..sample()
    }
    .encode();
    assert!(short.keys["me"].ends_with(r#""healthy":true},"disk_short":true}"#));
}

#[test]
fn additions_of_later_versions_are_ignored() {
    let me = r#"{"name":"a","role":"witness","phase":"sleeping","namespace":"","peer":[],"new":[1],"recovery":1}"#;
    let said = decoded(&keys(&[("me", me), ("other", "x"), ("t2/Cat", "1")])).unwrap();
    let wanted = NodeAnnouncement {
        name: "a".into(),
        phase: AnnouncedPhase::Other,
        recovery: 1,
        ..NodeAnnouncement::default()
    };
    assert_eq!(said, wanted);
    assert_eq!(said.role, ViewRole::Gateway);
}

#[test]
fn a_node_without_a_readable_me_is_ignored() {
    let whole = sample().encode().keys;
    let mut without = whole.clone();
    without.remove("me");
    assert_eq!(decoded(&without), None);
    let good = &whole["me"];
    for broken in [
        String::new(),
        "{}".to_owned(),
        "[]".to_owned(),
        good[..good.len() - 1].to_owned(),
        good.replace("000000000000000000000000000000c1", "cat"),
        good.replace("\"recovery\":2", "\"recovery\":-2"),
        "[".repeat(50_000),
    ] {
        let mut keys = whole.clone();
        keys.insert("me".into(), broken.clone());
        assert_eq!(decoded(&keys), None, "{}", &broken[..broken.len().min(80)]);
    }
}

#[test]
fn an_unreadable_type_or_partition_does_not_affect_the_others() {
    let mut keys = sample().encode().keys;
    keys.insert("t/Bird".into(), "no digest".into());
    keys.insert(
        "own".into(),
        "0=7 x=1 3= =3 5 99999999999=1 4=-1  12=1".into(),
    );
    assert_eq!(decoded(&keys), Some(sample()));
}

#[test]
fn types_beyond_the_limit_are_left_out_and_counted() {
    let named = |names: &mut dyn Iterator<Item = String>| {
        let types: BTreeMap<Arc<str>, u64> = names.map(|name| (name.into(), 1)).collect();
        NodeAnnouncement { types, ..sample() }
    };
    let many = named(&mut (0..MAX_TYPES + 7).map(|n| format!("T{n:05}")));
    assert_eq!(many.encode().omitted, 7);
    assert_eq!(decoded(&many.encode().keys).unwrap().types.len(), MAX_TYPES);
    let long = named(&mut (0..100).map(|n| format!("{n:02}{}", "x".repeat(998))));
    let encoded = long.encode();
    assert_eq!(encoded.omitted, 100 - MAX_TYPES_BYTES / 1_000);
    let too_long = named(&mut ["x".repeat(MAX_TYPE_NAME_BYTES + 1), "Cat".into()].into_iter());
    assert_eq!(too_long.encode().omitted, 1);
}

#[test]
fn a_reader_takes_no_more_types_and_partitions_than_the_limits() {
    let mut keys = sample().encode().keys;
    keys.extend((0..3 * MAX_TYPES).map(|n| (format!("t/{n}"), "1".to_owned())));
    keys.insert(
        "own".into(),
        (0..1_000)
            .map(|n| format!("{n}=1"))
            .collect::<Vec<_>>()
            .join(" "),
    );
    let found = decoded(&keys).unwrap();
    assert_eq!(
        (found.types.len(), found.owned.len()),
        (MAX_TYPES, MAX_PARTITIONS)
    );
}

#[test]
fn every_value_fits_into_a_datagram() {
    let worst = "\u{1}".repeat(5_000);
    let said = NodeAnnouncement {
        name: worst.as_str().into(),
        zone: worst.as_str().into(),
        peer: vec![worst.as_str().into(); 20],
        app: Some(ViewApp {
            id: worst.as_str().into(),
            healthy: true,
            ready: false,
        }),
        namespace: worst.as_str().into(),
        owned: (0..1_000)
            .map(|n| (PartitionId(u32::MAX - n), Epoch(u64::MAX)))
            .collect(),
        types: (0..40)
            .map(|n| {
                (
                    format!("{n}{}", "x".repeat(MAX_TYPE_NAME_BYTES - 2)).into(),
                    u64::MAX,
                )
            })
            .collect(),
        ..sample()
    };
    for (key, value) in said.encode().keys {
        assert!(
            key.len() + value.len() < FITS,
            "{} bytes under {}",
            value.len(),
            &key[..key.len().min(9)]
        );
    }
    assert!(decoded(&said.encode().keys).is_some());
}

#[test]
fn only_the_text_of_an_id_is_a_node_name() {
    for id in [0, 1, u64::MAX] {
        assert_eq!(parse_node_id(&format_node_id(NodeId(id))), Some(NodeId(id)));
    }
    for text in [
        "",
        "1",
        "+000000000000001",
        "000000000000000G",
        "00000000000000AB",
        "00000000000000001",
    ] {
        assert_eq!(parse_node_id(text), None, "{text}");
    }
}

fn text() -> impl Strategy<Value = Arc<str>> {
    prop_oneof![
        "[a-z0-9:.-]{0,20}",
        "\\PC{0,40}",
        Just("\"\\\u{0}\n".to_owned())
    ]
    .prop_map(Arc::from)
}

fn announcement() -> impl Strategy<Value = NodeAnnouncement> {
    let app = (text(), any::<[bool; 2]>()).prop_map(|(id, [healthy, ready])| ViewApp {
        id,
        healthy,
        ready,
    });
    let who = (
        text(),
        text(),
        text(),
        prop_oneof![Just(ViewRole::Storage), Just(ViewRole::Gateway)],
    );
    let phase = prop_oneof![
        Just(AnnouncedPhase::Starting),
        Just(AnnouncedPhase::Serving),
        Just(AnnouncedPhase::Draining),
        Just(AnnouncedPhase::Leaving),
        Just(AnnouncedPhase::Other)
    ];
    let what = (
        btree_map(text(), any::<u64>(), 0..20),
        btree_map(0u32..200, any::<u64>(), 0..20),
    );
    (
        who,
        phase,
        option::of(any::<u128>()),
        any::<u64>(),
        vec(text(), 0..5),
        option::of(app),
        what,
    )
        .prop_map(
            |(
                (name, zone, namespace, role),
                phase,
                cluster,
                recovery,
                peer,
                app,
                (types, owned),
            )| NodeAnnouncement {
                name,
                zone,
                role,
                phase,
                namespace,
                cluster: cluster.map(ClusterId),
                recovery,
                peer,
                app,
                types,
                owned: owned
                    .into_iter()
                    .map(|(partition, epoch)| (PartitionId(partition), Epoch(epoch)))
                    .collect(),
                topics_over_budget: recovery % 7 == 1,
                topics_at_limit: recovery % 7 == 2,
                evicts_events: recovery % 7 == 3,
                disk_short: recovery % 2 == 1,
                disk_slow: recovery % 3 == 1,
                data_corrupt: recovery % 3 == 1,
                has_problems: recovery % 3 == 1,
                enrolled: (recovery % 2 == 1).then_some(ViewEnrolment {
                    role: GatewayRole::Ingress,
                    proof: Some(callboard_types::ProofId(recovery)),
                }),
                missed_firings: if recovery % 5 == 0 { "Cat=latest" } else { "" }.into(),
                subscriptions: recovery % 3,
                app_id: "shop".into(),
                workers: recovery % 5,
            },
        )
}

proptest! {
    #[test]
    fn an_announcement_is_decoded_as_it_was_encoded(said in announcement()) {
        prop_assert_eq!(decoded(&said.encode().keys), Some(said));
    }

    #[test]
    fn decoding_any_keys_does_not_panic(pairs in vec(("(me|own|t/.*|.*)", "\\PC*"), 0..20)) {
        decoded(&pairs.into_iter().collect());
    }

    #[test]
    fn decoding_a_changed_me_does_not_panic(at in any::<prop::sample::Index>(), byte in 0u8..128) {
        let mut keys = sample().encode().keys;
        let mut me = keys["me"].clone().into_bytes();
        let at = at.index(me.len());
        me[at] = byte;
        keys.insert("me".into(), String::from_utf8(me).unwrap());
        decoded(&keys);
    }
}

#[test]
fn an_enrolled_gateway_announces_its_own_app_and_nothing_about_the_cluster() {
    let identity = GatewayIdentity {
        role: GatewayRole::Sidecar,
        namespace: "dev".to_owned(),
        app_id: "blog".to_owned(),
        proof: callboard_types::ProofId(1),
    };
    let app = |id: &str| ViewApp {
        id: id.into(),
        healthy: true,
        ready: true,
    };
    let enrolment = |role, proof| ViewEnrolment {
        role,
        proof: Some(callboard_types::ProofId(proof)),
    };
    let claimed = NodeAnnouncement {
        role: ViewRole::Storage,
        enrolled: Some(enrolment(GatewayRole::Ingress, 2)),
        namespace: "prod".into(),
        app_id: "bank".into(),
        app: Some(app("bank")),
        types: [("Account".into(), 7)].into(),
        owned: [(PartitionId(0), Epoch(u64::MAX))].into(),
        recovery: 9,
        topics_at_limit: true,
        disk_short: true,
        ..NodeAnnouncement::default()
    };

    let restricted = claimed.restrict_to_gateway(&identity);

    let expected = NodeAnnouncement {
        enrolled: Some(enrolment(GatewayRole::Sidecar, 1)),
        namespace: "dev".into(),
        app_id: "blog".into(),
        app: Some(app("blog")),
        types: [("Account".into(), 7)].into(),
        ..NodeAnnouncement::default()
    };
    assert_eq!(restricted, expected);
    assert!(restricted.redacted().types.is_empty());
}
