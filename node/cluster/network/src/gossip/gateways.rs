//! How a storage node gossips on behalf of gateways, which hold no replicas and do not gossip. It
//! is their *home node*: they announce themselves here, and it repeats that in its own gossip. So a
//! gateway costs gossip nothing until it changes.
//!
//! | key | value |
//! |---|---|
//! | `g/<node>/me`, `g/<node>/t/<type>` | the keys of the gateway's announcement (`announce`) |
//! | `g/<node>/via` | JSON: its start, its address, the version of its announcement, and whether it has called lately |
//!
//! `via` is written last, so a reader never sees half of an announcement. A gateway raises the
//! version with each change, and when it takes another home node. So of two home nodes, the one
//! with the higher version is right.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_machine::limits::MAX_NODES;
use callboard_types::NodeId;
use callboard_util::Instant;
use chitchat::NodeState;
use serde::{Deserialize, Serialize};

use super::admitted::{MAX_UNREGISTERED, RegisteredNodes};
use super::announce::{self, GossipKeys, NodeAnnouncement};
use super::members::SeenMember;

const PREFIX: &str = "g/";
/// The key that is written last. It sorts after all keys of an announcement.
const VIA: &str = "via";
/// A gateway that has not called for this long is dead. It calls every 400 ms, and looks for
/// another home node after 1.4 seconds without a response.
pub(super) const GATEWAY_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The gateways of a home node that has stopped count as alive for this long, while they look for
/// another one.
pub(super) const HOME_FAILOVER_GRACE: Duration = Duration::from_secs(3);
/// The maximum total size of the announcements of all gateways of one home node.
const MAX_BYTES: usize = 16 << 20;
/// How long a deleted key is remembered. A node that was away for longer gets the whole state
/// again.
pub(super) const TOMBSTONE_RETENTION: Duration = Duration::from_secs(15 * 60);
/// About how much memory gossip needs for a key, besides its name.
const KEY_OVERHEAD_BYTES: usize = 100;

/// Identifies one announcement of a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GatewayVersion {
    pub node_start: u64,
    /// The version of the announcement, starting at 1.
    pub version: u64,
    pub gossip: SocketAddr,
}

/// The value of `via`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct GatewayVia {
    /// The announcement that the gateway's other keys hold.
    #[serde(flatten)]
    at: GatewayVersion,
    alive: bool,
}

/// The home node has no capacity for a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node speaks for as many gateways as it can")]
pub(super) struct HomeIsFull;

/// The gateways of one home node.
#[derive(Debug, Default)]
pub(super) struct HomeGateways {
    all: BTreeMap<NodeId, HomeGateway>,
    /// The bytes of the keys that the enrolled gateways of each namespace have added since
    /// `counted_since`.
    added_bytes: BTreeMap<Arc<str>, usize>,
    counted_since: Instant,
}

#[derive(Debug)]
struct HomeGateway {
    via: GatewayVia,
    keys: GossipKeys,
    /// The namespace of an enrolled gateway. `None` for a full member.
    enrolled_in: Option<Arc<str>>,
    last_call: Instant,
    /// Whether the cluster's log has ever registered the gateway. One that stops removes itself
    /// from the log, but must not count as unregistered then.
    was_registered: bool,
}

impl HomeGateways {
    /// Records a gateway's call, and returns whether the gossip keys have changed.
    ///
    /// `announcement` is `None` if the gateway assumes that this node has it.
    pub fn on_call(
        &mut self,
        now: Instant,
        node: NodeId,
        gateway_version: GatewayVersion,
        announcement: Option<NodeAnnouncement>,
        registered: &RegisteredNodes,
    ) -> Result<bool, HomeIsFull> {
        let same_start = self
            .all
            .get_mut(&node)
            .filter(|entry| entry.via.at.node_start == gateway_version.node_start);
        // The stored announcement is the same, or newer if this call was overtaken. Keep it.
        if let Some(entry) =
            same_start.filter(|entry| entry.via.at.version >= gateway_version.version)
        {
            entry.last_call = now;
            entry.was_registered = entry.was_registered || registered.contains(node);
            let was_dead = !entry.via.alive;
            entry.via.alive = true;
            return Ok(was_dead);
        }

        let Some(announcement) = announcement else {
            return Ok(false);
        };
        let was_registered = registered.contains(node)
            || self
                .all
                .get(&node)
                .is_some_and(|entry| entry.was_registered);
        let via = GatewayVia {
            at: gateway_version,
            alive: true,
        };
        let gateway = HomeGateway {
            via,
            keys: announcement.encode().keys,
            enrolled_in: announcement
                .enrolled
                .map(|_| announcement.namespace.clone()),
            last_call: now,
            was_registered,
        };

        if !self.has_capacity(node, &gateway) {
            self.all.retain(|_, entry| entry.via.alive);
            if !self.has_capacity(node, &gateway) {
                return Err(HomeIsFull);
            }
        }
        self.count_added_keys(now, node, &gateway)?;
        self.all.insert(node, gateway);
        Ok(true)
    }

    /// Limits how many new keys the enrolled gateways of one namespace bring into gossip. Every
    /// storage node remembers a key for a while after it is deleted.
    fn count_added_keys(
        &mut self,
        now: Instant,
        node: NodeId,
        gateway: &HomeGateway,
    ) -> Result<(), HomeIsFull> {
        let Some(namespace) = &gateway.enrolled_in else {
            return Ok(());
        };
        if now.saturating_since(self.counted_since) >= TOMBSTONE_RETENTION {
            self.added_bytes.clear();
            self.counted_since = now;
        }

        let stored = self.all.get(&node);
        let is_new = |key: &&String| stored.is_none_or(|stored| !stored.keys.contains_key(*key));
        let bytes: usize = gateway
            .keys
            .keys()
            .filter(is_new)
            .map(|key| key.len() + KEY_OVERHEAD_BYTES)
            .sum();

        let added = self.added_bytes.entry(namespace.clone()).or_default();
        if *added + bytes > MAX_BYTES {
            return Err(HomeIsFull);
        }
        *added += bytes;
        Ok(())
    }

    /// Whether all limits still hold if `gateway` is stored for `node`. The enrolled gateways of
    /// one namespace get three quarters of each.
    fn has_capacity(&self, node: NodeId, gateway: &HomeGateway) -> bool {
        let others = self.all.iter().filter(|(other, _)| **other != node);
        let all: Vec<_> = others.map(|(_, entry)| entry).chain([gateway]).collect();
        let fits = |entries: &[&HomeGateway], quarters: usize| {
            let keys = entries.iter().flat_map(|entry| &entry.keys);
            let bytes: usize = keys.map(|(key, value)| key.len() + value.len()).sum();
            let unregistered = entries.iter().filter(|entry| !entry.was_registered).count();

            entries.len() <= MAX_NODES / 4 * quarters
                && bytes <= MAX_BYTES / 4 * quarters
                && (gateway.was_registered || unregistered <= MAX_UNREGISTERED / 4 * quarters)
        };

        let mut of_namespace = all.clone();
        of_namespace.retain(|entry| {
            entry.enrolled_in.is_some() && entry.enrolled_in == gateway.enrolled_in
        });
        fits(&all, 4) && fits(&of_namespace, 3)
    }

    /// Whether this node has exactly that announcement.
    pub fn has_version(&self, node: NodeId, gateway_version: GatewayVersion) -> bool {
        self.all
            .get(&node)
            .is_some_and(|entry| entry.via.at == gateway_version)
    }

    /// Restarts the timeouts after this node was paused until `now`, since no gateway could call
    /// it.
    pub fn on_stall(&mut self, now: Instant) {
        for entry in self.all.values_mut().filter(|entry| entry.via.alive) {
            entry.last_call = now;
        }
    }

    /// Marks unresponsive gateways as dead. Forgets a dead one after `forget_dead`, or when it
    /// `has_other_home`. Returns whether the keys of gossip have changed.
    pub fn expire(
        &mut self,
        now: Instant,
        forget_dead: Duration,
        has_other_home: impl Fn(NodeId) -> bool,
    ) -> bool {
        let mut has_changed = false;
        self.all.retain(|node, entry| {
            let silence = now.saturating_since(entry.last_call);
            // Trust `has_other_home` only after twice the timeout. Until then, this node's view may
            // show the gateway as alive because of this very entry.
            let is_gone =
                silence >= forget_dead || (silence >= 2 * GATEWAY_TIMEOUT && has_other_home(*node));
            if is_gone {
                has_changed = true;
                return false;
            }

            if silence >= GATEWAY_TIMEOUT && entry.via.alive {
                entry.via.alive = false;
                has_changed = true;
            }
            true
        });
        has_changed
    }

    /// Returns the gossip keys that the home node adds to its own.
    pub fn keys(&self) -> impl Iterator<Item = (String, String)> {
        self.all.iter().flat_map(|(node, entry)| {
            let via = (VIA, serde_json::to_string(&entry.via).unwrap_or_default());
            let keys = entry
                .keys
                .iter()
                .map(|(key, value)| (key.as_str(), value.clone()))
                .chain([via]);
            keys.map(move |(key, value)| (format!("{PREFIX}{node}/{key}"), value))
        })
    }
}

/// The gateways that one participant of gossip speaks for.
#[derive(Debug, Default)]
pub(super) struct GossipedGateways {
    all: BTreeMap<NodeId, (GatewayVia, Arc<NodeAnnouncement>)>,
    /// When the participant was last seen alive.
    home_alive_at: Option<Instant>,
}

impl GossipedGateways {
    /// Replaces the gateways by those in the gossip keys of their home node. Decodes only
    /// announcements that have changed.
    pub fn update_from(&mut self, state: &NodeState) {
        let before = std::mem::take(&mut self.all);
        let decode_gateway = |(key, via): (&str, &str)| {
            let (name, VIA) = key.strip_prefix(PREFIX)?.split_once('/')? else {
                return None;
            };
            let node = announce::parse_node_id(name)?;
            let via = serde_json::from_str::<GatewayVia>(via).ok()?;

            let cached = before
                .get(&node)
                .filter(|(cached, _)| cached.at == via.at)
                .map(|(_, announcement)| announcement.clone());
            let announcement = cached.or_else(|| {
                let prefix = key.strip_suffix(VIA)?;
                let keys = state
                    .iter_prefix(prefix)
                    .map(|(key, value)| (&key[prefix.len()..], value.value.as_str()));
                NodeAnnouncement::decode(keys).map(Arc::new)
            });
            Some((node, (via, announcement?)))
        };

        self.all = state
            .key_values()
            .filter_map(decode_gateway)
            .take(MAX_NODES)
            .collect();
    }

    pub fn record_home_alive(&mut self, now: Instant) {
        self.home_alive_at = Some(now);
    }
}

/// Returns each start of each gateway once, as its latest home node sees it.
pub(super) fn merge_members<'a>(
    now: Instant,
    homes: impl Iterator<Item = &'a GossipedGateways>,
) -> Vec<SeenMember> {
    let mut latest: BTreeMap<(NodeId, u64), ((u64, bool), SeenMember)> = BTreeMap::new();
    for home in homes {
        let is_trusted = home
            .home_alive_at
            .is_some_and(|at| now.saturating_since(at) < HOME_FAILOVER_GRACE);
        for (node, (via, announcement)) in &home.all {
            let GatewayVersion {
                node_start,
                version,
                gossip,
            } = via.at;
            let alive = via.alive && is_trusted;
            // The higher version wins. For equal versions, alive wins over dead.
            if latest
                .get(&(*node, node_start))
                .is_none_or(|(rank, _)| *rank < (version, alive))
            {
                let member = SeenMember {
                    node: *node,
                    node_start,
                    gossip,
                    alive,
                    announcement: announcement.clone(),
                };
                latest.insert((*node, node_start), ((version, alive), member));
            }
        }
    }

    latest.into_values().map(|(_, member)| member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORGET: Duration = Duration::from_secs(900);

    fn at(millis: u64) -> Instant {
        Instant(millis * 1_000)
    }

    fn version(node_start: u64, version: u64) -> GatewayVersion {
        GatewayVersion {
            node_start,
            version,
            gossip: ([127, 0, 0, 1], 1).into(),
        }
    }

    fn named(name: &str) -> Option<NodeAnnouncement> {
        Some(NodeAnnouncement {
            name: name.into(),
            ..NodeAnnouncement::default()
        })
    }

    #[test]
    fn the_latest_announcement_counts_and_a_call_without_a_change_changes_no_key() {
        let (mut home, registered) = (HomeGateways::default(), RegisteredNodes::default());
        let calls = [
            (version(5, 1), None, false, false),
            (version(5, 2), named("second"), true, true),
            (version(5, 2), None, false, true),
            (version(5, 1), named("overtaken"), false, false),
            (version(5, 3), None, false, false),
            (
                version(4, 1),
                named("restarted with its clock set back"),
                true,
                true,
            ),
        ];
        for (called, said, changes, is_known) in calls {
            assert_eq!(
                home.on_call(at(0), NodeId(1), called, said, &registered),
                Ok(changes),
                "{called:?}"
            );
            assert_eq!(home.has_version(NodeId(1), called), is_known, "{called:?}");
        }
        assert!(
            home.keys()
                .last()
                .is_some_and(|(key, _)| key.ends_with(VIA))
        );
    }

    #[test]
    fn a_silent_gateway_is_dead_until_it_calls_and_is_forgotten_later() {
        let (mut home, registered) = (HomeGateways::default(), RegisteredNodes::default());
        for node in [1, 2] {
            home.on_call(
                at(0),
                NodeId(node),
                version(1, 1),
                named("shop"),
                &registered,
            )
            .unwrap();
        }
        let alive = |home: &HomeGateways| {
            home.all
                .values()
                .map(|known| known.via.alive)
                .collect::<Vec<_>>()
        };
        home.on_stall(at(1_000));
        assert!(!home.expire(at(3_499), FORGET, |_| true));
        assert!(
            home.expire(at(3_500), FORGET, |_| true) && !home.expire(at(3_600), FORGET, |_| true)
        );
        assert_eq!(
            home.on_call(at(3_700), NodeId(2), version(1, 1), None, &registered),
            Ok(true)
        );
        assert_eq!(alive(&home), [false, true]);
        assert!(home.expire(at(20_000), FORGET, |node| node == NodeId(1)));
        assert_eq!(alive(&home), [false]);
        assert!(
            home.expire(at(3_700).saturating_add(FORGET), FORGET, |_| false) && home.all.is_empty()
        );
    }

    #[test]
    fn invented_gateways_are_limited_and_do_not_keep_out_those_of_the_cluster() {
        let (mut home, registered) = (HomeGateways::default(), RegisteredNodes::default());
        registered.replace([NodeId(1)]);
        let call = |home: &mut HomeGateways, node| {
            home.on_call(at(0), NodeId(node), version(1, 1), named(""), &registered)
        };
        assert_eq!(
            (100..1_000)
                .filter(|node| call(&mut home, *node).is_ok())
                .count(),
            MAX_UNREGISTERED
        );
        assert_eq!(
            [call(&mut home, 1), call(&mut home, 2)],
            [Ok(true), Err(HomeIsFull)]
        );
        home.expire(at(0).saturating_add(GATEWAY_TIMEOUT), FORGET, |_| false);
        assert_eq!(call(&mut home, 2), Ok(true), "the dead ones make room");
    }

    fn enrolment() -> Option<callboard_cluster_core::view::ViewEnrolment> {
        Some(callboard_cluster_core::view::ViewEnrolment {
            role: callboard_types::GatewayRole::Sidecar,
            proof: None,
        })
    }

    #[test]
    fn the_enrolled_gateways_of_one_namespace_leave_capacity_for_the_others() {
        let (mut home, registered) = (HomeGateways::default(), RegisteredNodes::default());
        let mut call = |node, namespace: &str| {
            let announcement = NodeAnnouncement {
                enrolled: enrolment(),
                namespace: namespace.into(),
                ..NodeAnnouncement::default()
            };
            home.on_call(
                at(0),
                NodeId(node),
                version(1, 1),
                Some(announcement),
                &registered,
            )
        };

        let refused = (0..100).filter(|node| call(*node, "dev").is_err());
        assert_eq!(refused.count(), 100 - MAX_UNREGISTERED / 4 * 3);
        assert_eq!(call(100, "prod"), Ok(true));
    }

    #[test]
    fn an_enrolled_gateway_cannot_fill_gossip_with_deleted_keys() {
        let (mut home, registered) = (HomeGateways::default(), RegisteredNodes::default());
        let mut announce = |millis, round: u64| {
            let types = (0..1_000).map(|number| (format!("{round}-{number}").into(), 0));
            let announcement = NodeAnnouncement {
                enrolled: enrolment(),
                types: types.collect(),
                ..NodeAnnouncement::default()
            };
            home.on_call(
                at(millis),
                NodeId(1),
                version(1, round),
                Some(announcement),
                &registered,
            )
        };

        let refused = (1..200).find(|round| announce(0, *round).is_err());

        assert!(refused > Some(100), "{refused:?}");
        assert_eq!(
            announce(TOMBSTONE_RETENTION.as_millis() as u64, 200),
            Ok(true)
        );
    }
}
