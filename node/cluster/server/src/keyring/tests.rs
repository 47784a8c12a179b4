//! Where certificates come from, by what a node has and what it was given.

use callboard_types::NodeId;

use super::first_keys::{may_set_first_keys, nodes_without_mtls};
use super::*;

fn keyring(dir: &Path, mtls: MtlsConfig) -> Keyring {
    Keyring::new(
        &Config {
            mtls,
            ..Config::new("shop")
        },
        dir,
    )
    .unwrap()
}

fn keys(token: Option<u8>) -> ClusterSecrets {
    let secret = |byte| ClusterSecret([byte; 32]);
    ClusterSecrets {
        version: 2,
        current: secret(1),
        previous: Some(secret(2)),
        token: token.map(secret),
    }
}

fn given(token: Option<u8>, wanted: bool) -> MtlsConfig {
    MtlsConfig {
        enabled: wanted,
        token: token.map(|byte| ClusterSecret([byte; 32])),
        files: None,
        permissive: false,
        ..MtlsConfig::default()
    }
}

#[test]
fn links_are_encrypted_if_a_flag_a_token_or_stored_keys_ask_for_it() {
    let alone = KeySource::Restarts { alone: true };
    let joins = |left: Option<u8>| KeySource::Joins {
        local_token: left.map(|byte| ClusterSecret([byte; 32])),
    };
    // `expected`: whether links are encrypted. `None`: the start is refused.
    for (case, (mtls, keys, way, expected)) in [
        (given(None, false), None, KeySource::Bootstraps, Some(false)),
        (given(None, true), None, KeySource::Bootstraps, Some(true)),
        (
            given(Some(3), false),
            None,
            KeySource::Bootstraps,
            Some(true),
        ),
        (given(None, false), None, joins(None), Some(false)),
        (given(None, false), None, joins(Some(3)), Some(true)),
        (given(Some(3), false), None, joins(None), Some(true)),
        (given(None, true), None, joins(None), None),
        (given(None, true), None, KeySource::BootstrapsJointly, None),
        (
            given(Some(3), true),
            None,
            KeySource::BootstrapsJointly,
            Some(true),
        ),
        (given(None, false), Some(keys(Some(3))), alone, Some(true)),
        (given(None, true), None, alone, Some(true)),
        (
            given(None, true),
            None,
            KeySource::Restarts { alone: false },
            None,
        ),
        (
            given(Some(3), false),
            None,
            KeySource::Restarts { alone: false },
            Some(true),
        ),
        // The cluster has certificates from files, and this node was given none.
        (given(None, false), Some(keys(None)), alone, None),
    ]
    .into_iter()
    .enumerate()
    {
        let dir = tempfile::tempdir().unwrap();
        let ring = keyring(dir.path(), mtls);
        let is_stale = !matches!(way, KeySource::Restarts { .. });
        if is_stale {
            std::fs::write(dir.path().join(TOKEN_FILE), "of a cluster that is gone").unwrap();
        }
        let secured = ring.secure(keys.as_ref(), way);
        assert_eq!(
            secured.as_ref().ok().map(Option::is_some),
            expected,
            "case {case}: {:?}",
            secured.err()
        );
        assert_eq!(
            ring.token_file().is_some(),
            expected.unwrap_or(is_stale),
            "case {case}"
        );
    }
}

#[test]
fn a_token_that_was_given_is_forgotten_when_the_keys_of_the_cluster_are_there() {
    let dir = tempfile::tempdir().unwrap();
    let (ring, keys) = (keyring(dir.path(), given(Some(9), false)), keys(Some(3)));
    let secured = ring
        .secure(Some(&keys), KeySource::Restarts { alone: false })
        .unwrap()
        .unwrap();
    let secrets = |ring: &Keyring| -> (Vec<u8>, usize) {
        let (secrets, admits) = ring.ring(Some(&keys));
        (secrets.iter().map(|secret| secret.0[0]).collect(), admits)
    };
    assert_eq!(secrets(&ring), (vec![1, 2, 3, 9], 3));
    assert!(
        !ring
            .refresh_certificate(&secured, Some(&keys))
            .unwrap()
            .renew_links
    );
    assert_eq!(
        secrets(&ring),
        (vec![1, 2, 3, 9], 3),
        "it may still be needed"
    );
    ring.mark_keys_current();
    assert!(
        !ring
            .refresh_certificate(&secured, Some(&keys))
            .unwrap()
            .renew_links
    );
    assert_eq!(secrets(&ring), (vec![1, 2, 3], 3));
    let later = ClusterSecrets {
        version: 3,
        ..keys.clone()
    };
    assert!(
        ring.refresh_certificate(&secured, Some(&later))
            .unwrap()
            .renew_links
    );
    assert_eq!(*ring.inner.version.borrow(), 3);
}

#[test]
fn a_node_joins_with_the_token_on_its_machine_even_if_it_was_given_an_older_one() {
    let secret = |byte| ClusterSecret([byte; 32]);
    for left in [None, Some(secret(9))] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(TOKEN_FILE);
        // The newer token is in the node's own file, or in that of another node.
        if left.is_none() {
            std::fs::write(&file, token::encode(&secret(9))).unwrap();
        }
        let ring = keyring(dir.path(), given(Some(3), false));
        assert!(
            ring.secure(None, KeySource::Joins { local_token: left })
                .unwrap()
                .is_some()
        );
        assert_eq!(ring.ring(None), (vec![secret(9), secret(3)], 2));
        ring.store_token(None).unwrap();
        assert_eq!(
            read_token(&file).unwrap(),
            Some(secret(9)),
            "the next start needs it, too"
        );
    }
}

#[test]
fn a_node_that_waits_for_its_cluster_replaces_its_certificate_before_it_expires() {
    let dir = tempfile::tempdir().unwrap();
    let ring = keyring(dir.path(), given(Some(3), false));
    let secured = ring
        .secure(None, KeySource::Joins { local_token: None })
        .unwrap()
        .unwrap();
    let first = secured.material();
    ring.refresh_certificate(&secured, None).unwrap();
    assert!(Arc::ptr_eq(&first, &secured.material()));
    ring.inner.held.lock().issued_at = Timestamp::MIN;
    ring.refresh_certificate(&secured, None).unwrap();
    assert!(!Arc::ptr_eq(&first, &secured.material()));
}

#[test]
fn the_token_file_is_private_and_outlives_an_interrupted_start() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let founder = keyring(dir.path(), given(None, true));
    founder.secure(None, KeySource::Bootstraps).unwrap();
    founder.store_token(None).unwrap();
    let file = dir.path().join(TOKEN_FILE);
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let token = read_token(&file).unwrap();
    assert!(token.is_some());
    // Without the flag, and before the cluster had its keys.
    let again = keyring(dir.path(), given(None, false));
    assert!(
        again
            .secure(None, KeySource::Restarts { alone: true })
            .unwrap()
            .is_some()
    );
    assert_eq!(again.inner.held.lock().tokens.first(), token.as_ref());
}

#[test]
fn a_token_that_no_cluster_has_accepted_leaves_nothing_behind() {
    let beside_others = KeySource::Restarts { alone: false };
    for way in [
        beside_others,
        KeySource::Joins { local_token: None },
        KeySource::BootstrapsJointly,
        KeySource::Bootstraps,
    ] {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            keyring(dir.path(), given(Some(3), true))
                .secure(None, way)
                .unwrap()
                .is_some()
        );
        assert!(!dir.path().join(TOKEN_FILE).exists(), "{way:?}");
    }
    // The file alone does not turn encryption on.
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(
        dir.path().join(TOKEN_FILE),
        token::encode(&ClusterSecret([3; 32])),
    )
    .unwrap();
    assert!(
        keyring(dir.path(), given(None, false))
            .secure(None, beside_others)
            .unwrap()
            .is_none()
    );
}

#[test]
fn one_node_does_not_give_keys_to_a_cluster_of_several() {
    let (a, b, c) = (("a:1", true), ("b:1", true), ("c:1", true));
    let (beside, gateway) = (("a:2", false), ("d:1", false));
    for (nodes, scope, encrypt, expected) in [
        (vec![a], MemberScope::Node, vec![1], true),
        (vec![a, b], MemberScope::Node, vec![1], false),
        (vec![a, b], MemberScope::Node, vec![1, 2], true),
        (vec![a, gateway], MemberScope::Node, vec![1], false),
        (vec![a, gateway], MemberScope::Node, vec![1, 2], true),
        (vec![a, b, gateway], MemberScope::Node, vec![1, 3], false),
        (vec![a, b, c], MemberScope::Node, vec![1, 3], true),
        (vec![a, beside], MemberScope::Machine, vec![1], true),
        (
            vec![a, beside, gateway],
            MemberScope::Machine,
            vec![1, 2],
            false,
        ),
    ] {
        let (state, encrypt) = (
            crate::founding::test_cluster(&nodes),
            encrypt.into_iter().map(NodeId).collect(),
        );
        assert_eq!(
            may_set_first_keys(&state, NodeId(1), scope, &encrypt),
            expected,
            "{nodes:?} {encrypt:?}"
        );
    }
}

#[test]
fn a_node_is_permissive_only_in_a_cluster_that_has_no_keys() {
    let (returns, joins) = (
        KeySource::Restarts { alone: false },
        KeySource::Joins { local_token: None },
    );
    for (permissive, keys, way, expected) in [
        (true, None, returns, true),
        (true, None, joins, true),
        (true, Some(keys(Some(3))), returns, false),
        (true, None, KeySource::Bootstraps, false),
        (true, None, KeySource::BootstrapsJointly, false),
        (false, None, returns, false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let ring = keyring(
            dir.path(),
            MtlsConfig {
                permissive,
                ..given(Some(3), false)
            },
        );
        assert_eq!(
            ring.secure(keys.as_ref(), way)
                .unwrap()
                .unwrap()
                .is_permissive(),
            expected,
            "{way:?}"
        );
        ring.store_token(keys.as_ref()).unwrap();
        assert_eq!(dir.path().join(TOKEN_FILE).exists(), !expected, "{way:?}");
    }
}

#[test]
fn a_permissive_node_signs_gossip_like_an_open_one_until_the_cluster_has_keys() {
    let dir = tempfile::tempdir().unwrap();
    let ring = keyring(
        dir.path(),
        MtlsConfig {
            permissive: true,
            ..given(Some(3), false)
        },
    );
    let secured = ring
        .secure(None, KeySource::Restarts { alone: false })
        .unwrap()
        .unwrap();
    let open = ClusterKeys::non_secret_key(ClusterId(7));
    ring.gossip_keys(ClusterId(7), None);
    ring.mark_keys_current();
    ring.refresh_certificate(&secured, None).unwrap();
    assert_eq!(
        ring.gossip_secrets(None),
        [
            open,
            derive_key(&ClusterSecret([3; 32]), "callboard gossip")
        ]
    );
    assert!(!ring.gossip_secrets(Some(&keys(Some(3)))).contains(&open));
}

#[test]
fn permissive_nodes_wait_for_every_node_and_not_only_for_most() {
    let state = crate::founding::test_cluster(&[
        ("a:1", true),
        ("b:1", true),
        ("c:1", true),
        ("d:1", false),
    ]);
    let lacking = |encrypt: &[u64]| {
        nodes_without_mtls(&state, &encrypt.iter().copied().map(NodeId).collect())
    };
    assert!(matches!(&lacking(&[1, 2, 3])[..], [gateway] if gateway.ends_with("at d:1")));
    assert!(lacking(&[1, 2, 3, 4]).is_empty());
}
