//! What a node announces about itself, and its encoding as the keys and values that gossip carries.
//!
//! | key | value |
//! |---|---|
//! | `me` | JSON: name, zone, role, phase, addresses, cluster, recovery generation, app, disk. One value: it changes as a whole |
//! | `own` | `partition=epoch` of each partition that the node owns, separated by spaces |
//! | `t/<actor type>` | digest of the type's configuration, hexadecimal |
//!
//! Each type has its own key. So a new or removed type costs the network one key and does not
//! change the others. Other nodes know a node as soon as its `me` has arrived. Its types may arrive
//! one round later.
//!
//! A reader ignores keys of later versions and every value that it cannot read, because gossip is
//! only a hint. Writer and reader limit everything. The writer leaves out what exceeds a limit, and
//! logs that. Otherwise such a value would never fit into a datagram and would block all later
//! values.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_cluster_core::view::{ViewApp, ViewEnrolment, ViewRole};
use callboard_types::{ClusterId, Epoch, GatewayIdentity, GatewayRole, NodeId, PartitionId};
use serde::{Deserialize, Serialize};

const ME_KEY: &str = "me";
const OWNED_KEY: &str = "own";
const TYPE_KEY_PREFIX: &str = "t/";

/// The maximum number of hosted types of one node.
pub const MAX_TYPES: usize = 1_000;
/// The maximum total length of a node's type names, in bytes.
pub const MAX_TYPES_BYTES: usize = 64 << 10;
/// The maximum length of a type name. `callboard_machine::limits` rejects longer names.
const MAX_TYPE_NAME_BYTES: usize = 1_024;
/// The maximum length of a name, address or zone, in bytes. A longer one is truncated, so that `me`
/// fits into a datagram even when each character needs escaping.
const MAX_TEXT_BYTES: usize = 512;
/// The maximum number of addresses of one node.
const MAX_ADDRESSES: usize = 8;
/// The maximum number of partitions of a cluster.
pub const MAX_PARTITIONS: usize = callboard_types::MAX_PARTITIONS as usize;

/// What a node announces about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAnnouncement {
    /// The value of `--node-name`.
    pub name: Arc<str>,
    /// The value of `--zone`, or empty.
    pub zone: Arc<str>,
    /// Whether the node holds replicas.
    pub role: ViewRole,
    /// How a gateway has enrolled, or `None` for a full member.
    pub enrolled: Option<ViewEnrolment>,
    /// The node's lifecycle phase.
    pub phase: AnnouncedPhase,
    /// The namespace of its app.
    pub namespace: Arc<str>,
    /// The node's cluster, or `None` before it has joined one.
    pub cluster: Option<ClusterId>,
    /// The highest recovery generation that the node knows.
    pub recovery: u64,
    /// `host:port` at which other nodes reach this one, best address first.
    pub peer: Vec<Arc<str>>,
    /// The node's app, if it is the sidecar of one.
    pub app: Option<ViewApp>,
    /// Actor types that the node's app hosts, with the digest of each type's configuration. Readers
    /// ignore them while the app is unhealthy. So a short health problem changes one small value
    /// and not all of these. An app that hosts actors over a stream has types here but no `app`.
    pub types: BTreeMap<Arc<str>, u64>,
    /// Partitions that the node owns, and the epoch of each. Callers try this node first.
    pub owned: BTreeMap<PartitionId, Epoch>,
    /// Whether the pub/sub topics have used up their share of the node's disk.
    pub topics_over_budget: bool,
    /// Whether the topics have reached the hard limit of its disk, so that no shard with a replica
    /// there accepts events.
    pub topics_at_limit: bool,
    /// Whether its disk needs the space that retained events use.
    pub evicts_events: bool,
    /// Whether the node's disk is nearly full.
    pub disk_short: bool,
    /// Whether its disk takes a second or longer to sync.
    pub disk_slow: bool,
    /// Whether it has found corruption in its data.
    pub data_corrupt: bool,
    /// Whether it has problems to report, so that the periodic survey of the cluster's status
    /// queries it even if it holds no replicas.
    pub has_problems: bool,
    /// The value of `--missed-firings`. The owners of its app's reminders and jobs follow these
    /// rules.
    pub missed_firings: Arc<str>,
    /// A digest of the topic subscriptions that the node serves, or 0 if there are none.
    pub subscriptions: u64,
    /// The value of `--app-id`, even if the app has no port.
    pub app_id: Arc<str>,
    /// A digest of what its workflow workers offer, or 0 if it has never had a worker.
    pub workers: u64,
}

impl Default for NodeAnnouncement {
    fn default() -> Self {
        Self {
            name: "".into(),
            zone: "".into(),
            role: ViewRole::Gateway,
            enrolled: None,
            phase: AnnouncedPhase::default(),
            namespace: "".into(),
            cluster: None,
            recovery: 0,
            peer: Vec::new(),
            app: None,
            types: BTreeMap::new(),
            owned: BTreeMap::new(),
            topics_over_budget: false,
            topics_at_limit: false,
            evicts_events: false,
            disk_short: false,
            disk_slow: false,
            data_corrupt: false,
            has_problems: false,
            missed_firings: "".into(),
            subscriptions: 0,
            app_id: "".into(),
            workers: 0,
        }
    }
}

/// The lifecycle phase that a node announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AnnouncedPhase {
    /// The node runs, but is not ready for calls yet.
    #[default]
    Starting,
    /// The node takes calls.
    Serving,
    /// The node completes its work and takes no new work.
    Draining,
    /// The node is about to exit. It does not count as live, even if its heartbeat continues.
    Leaving,
    /// A phase of a later version. The node can be reached.
    #[serde(other)]
    Other,
}

/// The keys and values that gossip carries.
pub type GossipKeys = BTreeMap<String, String>;

/// An encoded announcement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EncodedKeys {
    pub keys: GossipKeys,
    /// Number of types and partitions beyond the limits. Other nodes do not learn of them.
    pub omitted: usize,
}

/// The JSON value of the key `me`.
#[derive(Serialize, Deserialize)]
struct AnnouncementJson {
    name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    zone: String,
    role: RoleText,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    enrolled: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    proof: Option<String>,
    phase: AnnouncedPhase,
    namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(default)]
    recovery: u64,
    peer: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    app: Option<AppText>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    topics_over_budget: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    topics_at_limit: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    evicts_events: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    disk_short: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    disk_slow: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    data_damaged: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_problems: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    missed_firings: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subscriptions: Option<u64>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    app_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    workers: Option<u64>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RoleText {
    Storage,
    /// A node without partitions. Roles of later versions are read as this one.
    #[serde(other)]
    Gateway,
}

#[derive(Serialize, Deserialize)]
struct AppText {
    id: String,
    healthy: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unready: bool,
}

impl NodeAnnouncement {
    /// Keeps what an enrolled gateway may say about itself. Its certificate names its app, and it
    /// has no partitions and no disk that matters to others.
    pub(super) fn restrict_to_gateway(self, identity: &GatewayIdentity) -> Self {
        let app_id: Arc<str> = identity.app_id.as_str().into();
        let mut restricted = Self {
            name: self.name,
            zone: self.zone,
            phase: self.phase,
            cluster: self.cluster,
            peer: self.peer,
            has_problems: self.has_problems,
            enrolled: Some(ViewEnrolment {
                role: identity.role,
                proof: Some(identity.proof),
            }),
            namespace: identity.namespace.as_str().into(),
            app_id: app_id.clone(),
            ..Self::default()
        };

        // An ingress serves no app, so it gets no calls, events or work in an app's name.
        if !identity.is_ingress() {
            restricted.app = self.app.map(|app| ViewApp { id: app_id, ..app });
            restricted.types = self.types;
            restricted.missed_firings = self.missed_firings;
            restricted.subscriptions = self.subscriptions;
            restricted.workers = self.workers;
        }
        restricted
    }

    /// Returns what a sidecar of another namespace may see: enough to invoke the app.
    pub(super) fn redacted(&self) -> Self {
        Self {
            types: BTreeMap::new(),
            missed_firings: "".into(),
            subscriptions: 0,
            workers: 0,
            ..self.clone()
        }
    }

    /// Encodes the announcement as gossip keys, omitting what exceeds the limits.
    pub(crate) fn encode(&self) -> EncodedKeys {
        let role = match self.role {
            ViewRole::Storage => RoleText::Storage,
            ViewRole::Gateway => RoleText::Gateway,
        };
        let me = AnnouncementJson {
            name: truncate(&self.name),
            zone: truncate(&self.zone),
            role,
            enrolled: self.enrolled.map(|it| it.role.name().to_owned()),
            proof: self.enrolled.and_then(|it| Some(it.proof?.to_string())),
            phase: self.phase,
            namespace: truncate(&self.namespace),
            cluster: self.cluster.map(|id| id.to_string()),
            recovery: self.recovery,
            peer: self
                .peer
                .iter()
                .take(MAX_ADDRESSES)
                .map(|address| truncate(address))
                .collect(),
            app: self.app.as_ref().map(|app| AppText {
                id: truncate(&app.id),
                healthy: app.healthy,
                unready: !app.ready,
            }),
            topics_over_budget: self.topics_over_budget,
            topics_at_limit: self.topics_at_limit,
            evicts_events: self.evicts_events,
            disk_short: self.disk_short,
            disk_slow: self.disk_slow,
            data_damaged: self.data_corrupt,
            has_problems: self.has_problems,
            missed_firings: truncate(&self.missed_firings),
            subscriptions: Some(self.subscriptions).filter(|digest| *digest != 0),
            app_id: truncate(&self.app_id),
            workers: Some(self.workers).filter(|digest| *digest != 0),
        };

        let mut keys = GossipKeys::new();
        keys.insert(
            ME_KEY.to_owned(),
            serde_json::to_string(&me).unwrap_or_default(),
        );

        let owned: Vec<_> = self
            .owned
            .iter()
            .take(MAX_PARTITIONS)
            .map(|(partition, epoch)| format!("{}={}", partition.0, epoch.0))
            .collect();
        let mut omitted = self.owned.len() - owned.len();
        if !owned.is_empty() {
            keys.insert(OWNED_KEY.to_owned(), owned.join(" "));
        }

        let mut type_count = 0;
        let mut name_bytes = 0;
        for (name, digest) in &self.types {
            if name.len() > MAX_TYPE_NAME_BYTES
                || type_count == MAX_TYPES
                || name_bytes + name.len() > MAX_TYPES_BYTES
            {
                omitted += 1;
                continue;
            }
            type_count += 1;
            name_bytes += name.len();
            keys.insert(format!("{TYPE_KEY_PREFIX}{name}"), format!("{digest:x}"));
        }

        EncodedKeys { keys, omitted }
    }

    /// Decodes an announcement from gossip keys. Returns `None` if `me` has not arrived yet or
    /// cannot be read.
    pub fn decode<'a>(keys: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        let mut me = None;
        let mut owned = BTreeMap::new();
        let mut types = BTreeMap::new();
        for (key, value) in keys {
            if let Some(name) = key.strip_prefix(TYPE_KEY_PREFIX) {
                if types.len() < MAX_TYPES
                    && let Ok(digest) = u64::from_str_radix(value, 16)
                {
                    types.insert(name.into(), digest);
                }
            } else if key == ME_KEY {
                me = serde_json::from_str::<AnnouncementJson>(value).ok();
            } else if key == OWNED_KEY {
                owned = value
                    .split(' ')
                    .take(MAX_PARTITIONS)
                    .filter_map(parse_ownership)
                    .collect();
            }
        }

        let me = me?;
        let cluster = match me.cluster {
            Some(text) => Some(text.parse::<ClusterId>().ok()?),
            None => None,
        };
        let role = match me.role {
            RoleText::Storage => ViewRole::Storage,
            RoleText::Gateway => ViewRole::Gateway,
        };

        Some(Self {
            name: me.name.into(),
            zone: me.zone.into(),
            role,
            enrolled: me.enrolled.map(|role| ViewEnrolment {
                // A role of a later version gets the rights of a sidecar, not those of a member.
                role: role.parse().unwrap_or(GatewayRole::Sidecar),
                proof: me.proof.and_then(|proof| proof.parse().ok()),
            }),
            phase: me.phase,
            namespace: me.namespace.into(),
            cluster,
            recovery: me.recovery,
            peer: me
                .peer
                .into_iter()
                .take(MAX_ADDRESSES)
                .map(Arc::from)
                .collect(),
            app: me.app.map(|app| ViewApp {
                id: app.id.into(),
                healthy: app.healthy,
                ready: !app.unready,
            }),
            types,
            owned,
            topics_over_budget: me.topics_over_budget,
            topics_at_limit: me.topics_at_limit,
            evicts_events: me.evicts_events,
            disk_short: me.disk_short,
            disk_slow: me.disk_slow,
            data_corrupt: me.data_damaged,
            has_problems: me.has_problems,
            missed_firings: me.missed_firings.into(),
            subscriptions: me.subscriptions.unwrap_or_default(),
            app_id: me.app_id.into(),
            workers: me.workers.unwrap_or_default(),
        })
    }
}

/// Formats a node id as its name in gossip.
pub fn format_node_id(node: NodeId) -> String {
    node.to_string()
}

/// Parses a node's name in gossip. Only the canonical spelling is accepted.
pub fn parse_node_id(text: &str) -> Option<NodeId> {
    let id = text.parse::<NodeId>().ok()?;
    (format_node_id(id) == text).then_some(id)
}

fn parse_ownership(text: &str) -> Option<(PartitionId, Epoch)> {
    let (partition, epoch) = text.split_once('=')?;
    Some((
        PartitionId(partition.parse().ok()?),
        Epoch(epoch.parse().ok()?),
    ))
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}

#[cfg(test)]
mod tests;
