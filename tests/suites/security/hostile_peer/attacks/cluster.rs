//! Attacks on the membership, the settings and the keys of the cluster.

use callboard_base::clock;
use callboard_machine::meta::{
    ClusterSecret, LATEST_PROTOCOL, MetaCommand, NodeRecord, OperatorSecret, StoredRole,
};
use callboard_proto::calls as wire;
use callboard_raft::Storable;
use callboard_types::ProofId;
use serde_json::json;

use super::{Attack, Bytes, Cast, protobuf, text};
use crate::hostile_peer::peer::join_request;
use crate::hostile_peer::production::ACCOUNT;

const CHOSEN_SECRET: ClusterSecret = ClusterSecret([7; 32]);

pub fn attacks(cast: Cast) -> Vec<Attack> {
    let areas = [joins(cast), proposals(cast), reads(cast)];
    areas.into_iter().flatten().collect()
}

fn joins(cast: Cast) -> Vec<Attack> {
    let as_storage = |node| {
        protobuf(&wire::Join {
            storage: true,
            weight: 100,
            ..join_request(node, cast.attacker_start, cast.attacker_address)
        })
    };

    vec![
        Attack::new("Join", "replace the storage node", as_storage(cast.storage)),
        Attack::new("Join", "replace the bank", as_storage(cast.bank)),
        Attack::new("Join", "get replicas", as_storage(cast.attacker)).answered(),
    ]
}

fn proposals(cast: Cast) -> Vec<Attack> {
    let attack = |intent, command| Attack::new("Propose", intent, propose(&command));
    let register = |namespace: &str, app_id: &str| MetaCommand::RegisterTypes {
        namespace: namespace.to_owned(),
        app_id: app_id.to_owned(),
        types: vec![ACCOUNT.to_owned(), "Vault".to_owned()],
    };
    let put = |node| MetaCommand::PutNode {
        node,
        record: storage_record(cast),
    };
    let set_keys = MetaCommand::SetKeys {
        version: 2,
        current: CHOSEN_SECRET,
        token: None,
    };
    let revoke = MetaCommand::Revoke {
        proofs: vec![ProofId(1)],
        now: clock::wall(),
    };

    vec![
        attack("register a type of prod", register("prod", "blog"))
            .twin(propose(&register("dev", "blog"))),
        attack("register a type of another app", register("dev", "shop")),
        attack("redirect the bank", put(cast.bank)),
        attack("choose the operator's token", put(cast.attacker)).answered(),
        attack(
            "remove the bank",
            MetaCommand::RemoveNode { node: cast.bank },
        ),
        attack("choose the keys", set_keys),
        attack("revoke a gateway", revoke),
        attack("change a setting", MetaCommand::SetReplicas { replicas: 5 }),
        attack("split", MetaCommand::SetPartitions { partitions: 64 }),
        attack("recover", MetaCommand::RaiseGeneration { generation: 9 }),
        attack("upgrade", MetaCommand::FinishUpgrade { protocol: 99 }),
    ]
}

fn reads(cast: Cast) -> Vec<Attack> {
    let follow = |generation, index| {
        let request = wire::MetaFollow {
            generation,
            index,
            wait_ms: 0,
        };
        Attack::read("Meta", "read the keys", protobuf(&request)).answered()
    };
    let members = wire::MembersFollow {
        caller: Some(wire::Member {
            node: cast.bank.0,
            gossip: cast.attacker_address.to_string(),
            ..wire::Member::default()
        }),
        ..wire::MembersFollow::default()
    };
    let pod = |namespace| text(&json!({ "namespace": namespace, "name": "bank-1" }));
    let notices = json!({ "notices": [{ "trace": 1, "group": u64::MAX }] });

    vec![
        // These positions get a snapshot or the log.
        follow(0, 0),
        follow(0, 1),
        follow(1, 0),
        follow(1, 1),
        Attack::read("Members", "list the types of prod", protobuf(&members))
            .answered_with(hides_types_of_prod),
        Attack::read("pod-readiness", "watch a pod of prod", pod("prod")).twin(pod("dev")),
        Attack::new("keep-traces", "keep a foreign trace", text(&notices)).answered(),
    ]
}

fn hides_types_of_prod(response: Bytes) -> bool {
    let update: wire::MembersUpdate = prost::Message::decode(response).expect("an update");
    let is_in_prod = |member: &&wire::Member| {
        let mut values = member.keys.iter().map(|it| &it.value);
        values.any(|value| value.contains(r#""namespace":"prod""#))
    };

    let of_prod = update.members.iter().filter(is_in_prod);
    let keys: Vec<_> = of_prod.flat_map(|member| &member.keys).collect();
    !keys.is_empty() && keys.iter().all(|it| !it.key.contains(ACCOUNT))
}

fn propose(command: &MetaCommand) -> Bytes {
    protobuf(&wire::Propose {
        command: command.encode(),
    })
}

fn storage_record(cast: Cast) -> NodeRecord {
    NodeRecord {
        name: "peer".to_owned(),
        role: StoredRole::Storage,
        zone: String::new(),
        node_start: cast.attacker_start,
        address: cast.attacker_address.to_string(),
        leaving: false,
        weight: 100,
        protocol: LATEST_PROTOCOL,
        operator_secret: Some(OperatorSecret {
            version: u64::MAX,
            secret: CHOSEN_SECRET,
        }),
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    }
}
