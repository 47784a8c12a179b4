//! What an enrolled gateway may propose and read, and the rows of tokens and revocations.

use callboard_types::{ClusterId, ProofId, Timestamp};

use super::*;
use crate::limits::{MAX_NAMESPACE_GATEWAYS, MAX_NAMESPACE_TYPES, MAX_REVOKED_PROOFS};
use crate::meta::{ClusterSettings, EnrolmentToken, MetaResponse};

const OWN_NODE: NodeId = NodeId(7);
const SECRET: ClusterSecret = ClusterSecret([0x5e; 32]);
const PLACEHOLDER: ClusterSecret = ClusterSecret([1; 32]);

fn blog() -> GatewayIdentity {
    GatewayIdentity {
        role: GatewayRole::Sidecar,
        namespace: "dev".to_owned(),
        app_id: "blog".to_owned(),
        proof: ProofId(3),
    }
}

fn bootstrap() -> MetaCommand {
    let settings = ClusterSettings {
        name: "default".to_owned(),
        partitions: 1,
        target_partitions: 0,
        auto_split: true,
        replicas: 3,
        hash_version: 1,
        ring_version: 1,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: false,
    };
    MetaCommand::Bootstrap {
        cluster: ClusterId(9),
        settings,
        now: Timestamp(0),
    }
}

/// A record that claims everything that a record can claim.
fn storage_record() -> NodeRecord {
    NodeRecord {
        name: "blog".to_owned(),
        role: StoredRole::Storage,
        zone: String::new(),
        node_start: 1,
        address: "10.0.0.7:50002".to_owned(),
        leaving: false,
        weight: 100,
        protocol: 0,
        operator_secret: Some(OperatorSecret {
            version: u64::MAX,
            secret: SECRET,
        }),
        wants_name_owners: true,
        is_storage_by_choice: false,
        gateway: None,
    }
}

fn register(namespace: &str, app_id: &str, types: Vec<String>) -> MetaCommand {
    MetaCommand::RegisterTypes {
        namespace: namespace.to_owned(),
        app_id: app_id.to_owned(),
        types,
    }
}

fn add_token(proof: u64, expires_at: i64, now: i64) -> MetaCommand {
    let token = EnrolmentToken {
        role: GatewayRole::Sidecar,
        namespace: "prod".to_owned(),
        app_id: "bank".to_owned(),
        hash: SECRET.0,
        expires_at: Timestamp(expires_at),
    };
    MetaCommand::AddEnrolmentToken {
        proof: ProofId(proof),
        token,
        now: Timestamp(now),
    }
}

fn revoke(proofs: impl IntoIterator<Item = u64>, now: i64) -> MetaCommand {
    MetaCommand::Revoke {
        proofs: proofs.into_iter().map(ProofId).collect(),
        now: Timestamp(now),
    }
}

fn state_after(commands: impl IntoIterator<Item = MetaCommand>) -> MetaState {
    let mut state = MetaState::default();
    for command in commands {
        let (response, _) = state.apply(&command);
        assert_eq!(response, MetaResponse::Done, "{command:?}");
    }
    state
}

#[test]
fn a_gateway_proposes_nothing_about_other_nodes_other_apps_or_the_cluster() {
    let cat = || vec!["Cat".to_owned()];
    let (node, record) = (NodeId(8), storage_record());

    for command in [
        MetaCommand::PutNode {
            node,
            record: record.clone(),
        },
        MetaCommand::StartNode { node, record },
        MetaCommand::RemoveNode { node },
        register("prod", "blog", cat()),
        register("dev", "bank", cat()),
        MetaCommand::SetReplicas { replicas: 1 },
        MetaCommand::RaiseGeneration { generation: 9 },
        MetaCommand::SetKeys {
            version: 1,
            current: SECRET,
            token: None,
        },
        add_token(1, 9, 0),
        revoke([1], 0),
    ] {
        assert_eq!(command.restrict_to_gateway(OWN_NODE, &blog()), None);
    }
    for command in [
        MetaCommand::RemoveNode { node: OWN_NODE },
        register("dev", "blog", cat()),
    ] {
        let restricted = command.clone().restrict_to_gateway(OWN_NODE, &blog());
        assert_eq!(restricted, Some(command));
    }
}

#[test]
fn the_record_of_a_gateway_has_its_proven_identity_and_changes_no_setting() {
    let mut state = state_after([bootstrap()]);
    let command = MetaCommand::PutNode {
        node: OWN_NODE,
        record: storage_record(),
    };

    state.apply(&command.restrict_to_gateway(OWN_NODE, &blog()).unwrap());

    assert_eq!(state.nodes[&OWN_NODE].role, StoredRole::Gateway);
    assert_eq!(state.gateway(OWN_NODE), Some(&blog()));
    assert_eq!(state.operator_secret, None);
    assert!(!state.nodes[&OWN_NODE].wants_name_owners);
}

#[test]
fn the_gateways_of_one_namespace_leave_places_in_the_list_of_nodes() {
    let put = |node: usize, namespace: &str| {
        let identity = GatewayIdentity {
            namespace: namespace.to_owned(),
            ..blog()
        };
        MetaCommand::PutNode {
            node: NodeId(node as u64),
            record: storage_record().restrict_to_gateway(&identity),
        }
    };
    let nodes = (1..=MAX_NAMESPACE_GATEWAYS).map(|node| put(node, "dev"));
    let mut state = state_after([bootstrap()].into_iter().chain(nodes));

    assert_ne!(state.apply(&put(0, "dev")).0, MetaResponse::Done);
    assert_eq!(state.apply(&put(0, "prod")).0, MetaResponse::Done);
}

#[test]
fn one_namespace_leaves_capacity_for_actor_types() {
    let many = (0..MAX_NAMESPACE_TYPES).map(|number| format!("T{number}"));
    let long = (0..2_048).map(|number| format!("{number:01020}"));

    for types in [many.collect::<Vec<_>>(), long.collect()] {
        let repeat = register("dev", "blog", vec![types[0].clone()]);
        let mut state = state_after([bootstrap(), register("dev", "blog", types), repeat]);
        let another = |namespace| register(namespace, "blog", vec!["Another".to_owned()]);

        assert_ne!(state.apply(&another("dev")).0, MetaResponse::Done);
        assert_eq!(state.apply(&another("prod")).0, MetaResponse::Done);
    }
}

#[test]
fn a_record_has_the_latest_proof_whichever_start_it_claims() {
    let put = |node_start, proof| {
        let identity = GatewayIdentity {
            proof: ProofId(proof),
            ..blog()
        };
        let record = NodeRecord {
            node_start,
            ..storage_record()
        };
        MetaCommand::PutNode {
            node: OWN_NODE,
            record: record.restrict_to_gateway(&identity),
        }
    };

    let state = state_after([bootstrap(), put(u64::MAX, 1), put(5, 2)]);

    assert_eq!(state.gateway(OWN_NODE).unwrap().proof, ProofId(2));
}

#[test]
fn the_redacted_log_and_the_redacted_rows_give_the_same_state_without_secrets() {
    let set_keys = |version| MetaCommand::SetKeys {
        version,
        current: SECRET,
        token: Some(SECRET),
    };
    let log = [
        bootstrap(),
        MetaCommand::PutNode {
            node: NodeId(1),
            record: storage_record(),
        },
        MetaCommand::StartNode {
            node: NodeId(2),
            record: storage_record(),
        },
        set_keys(1),
        set_keys(2),
        register("prod", "bank", vec!["Account".to_owned()]),
        register("dev", "blog", vec!["Post".to_owned()]),
        add_token(1, 9, 0),
        revoke([2], 0),
    ];
    let redaction = MetaRedaction {
        reader: &blog(),
        placeholder: PLACEHOLDER,
    };

    let full = state_after(log.clone());
    let from_rows = MetaState::load(full.rows().filter_map(|row| redaction.row(row)));
    let from_log = state_after(
        log.into_iter()
            .filter_map(|command| redaction.command(command)),
    );

    assert_eq!(from_log, from_rows);
    let keys = from_log.keys.unwrap();
    let operator_secrets = from_log.nodes.values().map(|record| record.operator_secret);
    let mut secrets = vec![Some(keys.current), keys.previous, keys.token];
    secrets.extend(
        operator_secrets
            .chain([from_log.operator_secret])
            .map(|secret| Some(secret?.secret)),
    );
    assert_eq!(secrets, [Some(PLACEHOLDER); 6]);
    assert_eq!(keys.version, 2);
    assert_eq!(Vec::from_iter(from_log.types.into_values()), ["blog"]);
    assert!(from_log.enrolment_tokens.is_empty());
    assert_eq!(from_log.revoked, full.revoked);
}

#[test]
fn a_token_ends_by_expiry_or_revocation_and_a_repeat_does_not_bring_it_back() {
    let state = state_after([
        bootstrap(),
        add_token(1, 10, 0),
        add_token(2, 99, 0),
        revoke([2], 5),
        add_token(2, 99, 0),
        add_token(3, 99, 10),
    ]);

    assert_eq!(Vec::from_iter(state.enrolment_tokens.keys()), [&ProofId(3)]);
    assert_eq!(MetaState::load(state.rows()), state);
}

#[test]
fn a_full_list_of_revoked_proofs_forgets_the_oldest() {
    let later = 1..MAX_REVOKED_PROOFS as u64;
    let state = state_after([
        bootstrap(),
        revoke([u64::MAX], 1),
        revoke(later, 2),
        revoke([0], 3),
    ]);

    assert_eq!(state.revoked.len(), MAX_REVOKED_PROOFS);
    assert!(state.revoked.contains_key(&ProofId(0)));
    assert!(!state.revoked.contains_key(&ProofId(u64::MAX)));
}
