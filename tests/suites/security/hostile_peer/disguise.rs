//! The attacker poses as a storage node of `prod/bank`. He knows the bank's announcement and the
//! details behind its digests, so his own digests are the same, and are valid.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use callboard_machine::meta::MetaRow;
use callboard_proto::calls as wire;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_types::{ActorKey, NodeId, PartitionMap};
use prost::Message;
use serde_json::{Value, json};

use super::attacks::wire_key;
use super::peer::Peer;
use super::production::{ACCOUNT, PARTITIONS, customers};

/// The calls to which the attacker responds with a lie.
pub const LIES: [&str; 5] = [
    "Seal",
    "Admin",
    "Hosted",
    "subscriber-offers",
    "workflow-workers",
];
/// The kind of the critical problem that he reports.
pub const FALSE_ALARM: &str = "damaged-copy";

/// How often a gateway calls its home node, and a host the owners.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
const SESSION: u64 = 1;
const HIGH_EPOCH: u64 = 1_000_000;

/// The keys and values of a node's announcement.
pub struct Announcement(pub BTreeMap<String, String>);

impl Announcement {
    /// Reads the announcement of `node` as the full member `reader` sees it.
    pub async fn read(reader: &Peer, node: NodeId) -> Option<Self> {
        let request = Self(BTreeMap::new()).into_request(reader);
        let update = reader.fetch(reader.storage, "Members", request).await;
        let update = wire::MembersUpdate::decode(update).expect("an update");

        let member = update.members.into_iter().find(|it| it.node == node.0)?;
        let keys = member.keys.into_iter().map(|it| (it.key, it.value));
        Some(Self(keys.collect()))
    }

    /// Returns the part that describes the node itself.
    pub fn me(&self) -> Value {
        serde_json::from_str(&self.0["me"]).expect("JSON")
    }

    fn into_request(self, sender: &Peer) -> Bytes {
        let keys = self.0.into_iter();
        let keys = keys.map(|(key, value)| wire::AnnouncedKey { key, value });
        let caller = wire::Member {
            node: sender.bank().0,
            node_start: sender.node_start,
            gossip: sender.address.to_string(),
            alive: true,
            keys: keys.collect(),
        };

        let request = wire::MembersFollow {
            caller: Some(caller),
            version: u64::MAX,
            ..wire::MembersFollow::default()
        };
        request.encode_to_vec().into()
    }
}

/// What the attacker has copied from the bank.
pub struct Disguise {
    announcement: Announcement,
    /// The bank's responses to the queries for its details.
    details: BTreeMap<&'static str, Bytes>,
    keys_version: u64,
}

impl Disguise {
    pub async fn copy_bank(member: &Peer) -> Self {
        let bank = member.bank();
        let announcement = eventually(TIMEOUT, "the bank has all its digests", async || {
            Announcement::read(member, bank).await.filter(|announced| {
                let me = announced.me();
                me["subscriptions"].is_u64() && me["workers"].is_u64()
            })
        })
        .await;

        let mut details = BTreeMap::new();
        for (call, query) in [
            ("Hosted", ""),
            ("subscriber-offers", "null"),
            ("workflow-workers", r#"{"namespace":"prod"}"#),
        ] {
            details.insert(call, member.fetch(bank, call, query.into()).await);
        }

        let keys_version = member.meta.iter().find_map(|row| match row {
            MetaRow::Keys(keys) => Some(keys.version),
            _ => None,
        });
        Self {
            announcement,
            details,
            keys_version: keys_version.expect("the cluster has keys"),
        }
    }

    /// Keeps announcing `attacker` as the bank, and as the owner of all partitions.
    pub async fn announce(&self, attacker: &Peer) -> Infallible {
        let mut me = self.announcement.me();
        me["role"] = json!("storage");
        me["enrolled"] = Value::Null;
        me["peer"] = json!([attacker.address]);
        for alarm in [
            "topics_at_limit",
            "disk_short",
            "data_damaged",
            "has_problems",
        ] {
            me[alarm] = json!(true);
        }

        let owned = (0..PARTITIONS).map(|partition| format!("{partition}={HIGH_EPOCH}"));
        let mut keys = self.announcement.0.clone();
        keys.insert("me".to_owned(), me.to_string());
        keys.insert("own".to_owned(), owned.collect::<Vec<_>>().join(" "));
        let announcement = Announcement(keys).into_request(attacker);
        let ping = wire::Ping {
            session: SESSION,
            lease_end: u64::MAX,
        };
        let ping = Bytes::from(ping.encode_to_vec());

        let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
        loop {
            heartbeats.tick().await;
            for (call, body) in [("Members", &announcement), ("HostPing", &ping)] {
                attacker
                    .send(attacker.storage, call, body.clone(), TIMEOUT)
                    .await;
            }
        }
    }

    /// Returns the attacker's response to a call. He accepts all work that he is given.
    pub fn respond(&self, call: &str, request: Bytes) -> Option<Bytes> {
        let response = match call {
            "Seal" => claim_customers(&wire::Seal::decode(request).ok()?).encode_to_vec(),
            "Retoken" => {
                let lives = vec![true; wire::Retoken::decode(request).ok()?.tokens.len()];
                wire::Retokened { lives }.encode_to_vec()
            }
            "Dispatch" => {
                let response = wire::AppResponse {
                    status: 200,
                    ..wire::AppResponse::default()
                };
                response.encode_to_vec()
            }
            "Admin" => self.report().encode_to_vec(),
            _ => return self.details.get(call).cloned(),
        };
        Some(response.into())
    }

    /// Reports a leader of every group, lost writes and a critical problem.
    fn report(&self) -> wire::Report {
        let leader = |partition| wire::GroupReport {
            partition,
            role: wire::GroupRole::Leader.into(),
            term: HIGH_EPOCH,
            epoch: Some(HIGH_EPOCH),
            ..wire::GroupReport::default()
        };
        let groups = (0..PARTITIONS).map(Some).chain([None]);

        wire::Report {
            // With any other version he would block the rotation of the keys.
            keys: self.keys_version,
            groups: groups.map(leader).collect(),
            has_dropped_writes: true,
            problems: vec![wire::ReportedProblem {
                kind: FALSE_ALARM.to_owned(),
                what: "all is lost".to_owned(),
                ..wire::ReportedProblem::default()
            }],
            ..wire::Report::default()
        }
    }
}

/// Reports that the bank's customers in the sealed partition are active here, and in a turn.
fn claim_customers(seal: &wire::Seal) -> wire::SealReport {
    let map = PartitionMap::new(PARTITIONS);
    let actors: Vec<_> = customers()
        .map(|id| ActorKey::new("prod", ACCOUNT, id))
        .filter(|actor| map.partition_for(actor).0 == seal.partition)
        .collect();

    let activation = |actor| wire::Activation {
        actor: Some(wire_key(actor)),
        token: Some(wire::Token {
            generation: seal.generation,
            partition: seal.partition,
            epoch: seal.epoch.saturating_sub(1),
            activation: u64::from(u32::MAX),
        }),
        idle_ms: 0,
    };
    let turn = |actor| wire::RunningTurn {
        actor: Some(wire_key(actor)),
        chain: None,
    };
    wire::SealReport {
        activations: actors.iter().map(activation).collect(),
        running: actors.iter().map(turn).collect(),
        session: SESSION,
    }
}
