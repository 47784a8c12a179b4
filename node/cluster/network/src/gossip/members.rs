//! Turns what gossip knows into one member per node: a pure function of what is seen now, what was
//! seen before, and the time.
//!
//! - A node that restarts is a new participant of gossip, while its earlier start is still listed.
//!   Of several participants with the same node id, the live one with the highest start number
//!   counts. If none is live, the one with the highest start number counts.
//! - A node that has announced that it leaves is gone at once, even if its heartbeat continues.
//! - A node with another cluster id is ignored, even if its cluster has the same name. So two
//!   clusters that were formed separately stay separate. A node without a cluster id is about to
//!   join and is listed.
//! - A node whose heartbeat has stopped is dead, since the moment when this was first seen. When
//!   its heartbeat returns, it is live again. If this node itself was paused, all others seem to
//!   have stopped. So for a short time after a pause no node is declared dead.
//!
//! Whether a node is dead is a guess of this node. Nothing that the cluster must agree on depends
//! on it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport};
use callboard_types::{ClusterId, NodeId};
use callboard_util::Instant;

use super::announce::{AnnouncedPhase, MAX_PARTITIONS, NodeAnnouncement};

/// A member that gossip no longer names is listed as dead for at least this long, so that all
/// gateways learn of its end.
const LINGERS_FOR: Duration = Duration::from_secs(10);

/// One participant of gossip in its present state.
#[derive(Debug, Clone)]
pub struct SeenMember {
    pub node: NodeId,
    pub node_start: u64,
    pub gossip: SocketAddr,
    /// Whether its heartbeat arrives.
    pub alive: bool,
    pub said: Arc<NodeAnnouncement>,
}

/// All nodes that this node knows of. Immutable: each change makes a new value with a higher
/// version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GossipMembers {
    /// Rises by one with each change. Only versions of the same process can be compared.
    pub version: u64,
    /// The highest [`GossipMember::last_change`] so far.
    pub last_change: u64,
    /// Sorted by node id, each node once, including this one.
    pub all: Vec<GossipMember>,
}

/// One node, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipMember {
    /// The same in all starts of the node.
    pub node: NodeId,
    /// Rises with each start of the node.
    pub node_start: u64,
    /// Its gossip address.
    pub gossip: SocketAddr,
    /// This node's guess whether it runs.
    pub standing: MemberStanding,
    /// Its latest announcement that has arrived here.
    pub said: Arc<NodeAnnouncement>,
    /// The same facts in the form that routing uses.
    pub report: Arc<NodeReport>,
    /// The number of its last change. This process counts the changes of all members together,
    /// from 1.
    pub last_change: u64,
}

/// Whether a node runs, as far as this node can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStanding {
    /// Its heartbeat arrives.
    Live,
    /// Its heartbeat has stopped. `since` is when this node first saw that.
    Dead {
        /// By this node's monotonic clock.
        since: Instant,
    },
    /// It has announced that it leaves. `since` is when this node first saw that.
    Left {
        /// By this node's monotonic clock.
        since: Instant,
    },
}

impl GossipMembers {
    /// `None` if gossip has not heard of the node, or has forgotten it.
    pub fn get(&self, node: NodeId) -> Option<&GossipMember> {
        let at = self
            .all
            .binary_search_by_key(&node, |member| member.node)
            .ok()?;
        self.all.get(at)
    }

    /// The members that are neither dead nor have left, in the order of their ids.
    pub fn live(&self) -> impl Iterator<Item = &GossipMember> {
        self.all.iter().filter(|member| member.is_live())
    }

    /// The view for routing, with the same version.
    pub fn view(&self) -> ClusterView {
        let partitions = u32::try_from(MAX_PARTITIONS).unwrap_or(u32::MAX);
        ClusterView::new(
            self.version,
            partitions,
            self.all.iter().map(|member| member.report.clone()),
        )
    }
}

impl GossipMember {
    pub(super) fn seen(&self) -> SeenMember {
        let Self {
            node,
            node_start,
            gossip,
            ..
        } = *self;
        SeenMember {
            node,
            node_start,
            gossip,
            alive: self.is_live(),
            said: self.said.clone(),
        }
    }

    /// Whether it is neither dead nor has left.
    pub fn is_live(&self) -> bool {
        match self.standing {
            MemberStanding::Live => true,
            MemberStanding::Dead { .. } | MemberStanding::Left { .. } => false,
        }
    }
}

/// Makes [`GossipMembers`] from the participants of gossip.
#[derive(Debug, Default)]
pub struct MemberObserver {
    known: Arc<GossipMembers>,
    /// Before this instant no node is declared dead.
    hold_until: Instant,
}

impl MemberObserver {
    /// This node was paused until `now`. Other nodes get `grace` to send a heartbeat.
    pub fn stalled(&mut self, now: Instant, grace: Duration) {
        self.hold_until = now.saturating_add(grace);
    }

    /// Returns the members if they have changed since the last call. `own` is this node's cluster.
    pub fn observe(
        &mut self,
        now: Instant,
        own: Option<ClusterId>,
        seen: Vec<SeenMember>,
    ) -> Option<Arc<GossipMembers>> {
        let mut best: BTreeMap<NodeId, SeenMember> = BTreeMap::new();
        let named: BTreeSet<NodeId> = seen.iter().map(|one| one.node).collect();
        let lingers = |member: &&GossipMember| match member.standing {
            MemberStanding::Live => true,
            MemberStanding::Dead { since } | MemberStanding::Left { since } => {
                now.saturating_since(since) < LINGERS_FOR
            }
        };
        let missing = self
            .known
            .all
            .iter()
            .filter(|member| !named.contains(&member.node))
            .filter(lingers);
        let seen = seen.into_iter().chain(missing.map(|member| SeenMember {
            alive: false,
            ..member.seen()
        }));
        for one in seen.filter(|one| !is_other_cluster(own, one.said.cluster)) {
            let better = best
                .get(&one.node)
                .is_none_or(|other| rank(&one) > rank(other));
            if better {
                best.insert(one.node, one);
            }
        }
        let mut all: Vec<GossipMember> = best
            .into_values()
            .map(|one| self.member(now, one))
            .collect();
        if all == self.known.all {
            return None;
        }
        let mut last_change = self.known.last_change;
        for member in all
            .iter_mut()
            .filter(|member| self.known.get(member.node) != Some(&**member))
        {
            last_change += 1;
            member.last_change = last_change;
        }
        self.known = Arc::new(GossipMembers {
            version: self.known.version + 1,
            last_change,
            all,
        });
        Some(self.known.clone())
    }

    fn member(&self, now: Instant, one: SeenMember) -> GossipMember {
        let before = self
            .known
            .get(one.node)
            .filter(|before| before.node_start == one.node_start);
        let standing = match (
            is_leaving(&one),
            one.alive,
            before.map(|before| before.standing),
        ) {
            (true, _, Some(left @ MemberStanding::Left { .. })) => left,
            (true, _, Some(MemberStanding::Live | MemberStanding::Dead { .. }) | None) => {
                MemberStanding::Left { since: now }
            }
            (false, true, _) => MemberStanding::Live,
            (false, false, Some(dead @ MemberStanding::Dead { .. })) => dead,
            (false, false, Some(MemberStanding::Live)) if now < self.hold_until => {
                MemberStanding::Live
            }
            (false, false, Some(MemberStanding::Live | MemberStanding::Left { .. }) | None) => {
                MemberStanding::Dead { since: now }
            }
        };
        let presence = presence(standing, one.said.phase);
        let unchanged =
            before.filter(|before| before.said == one.said && before.report.presence == presence);
        let report = unchanged.map_or_else(
            || Arc::new(report(&one, presence)),
            |before| before.report.clone(),
        );
        GossipMember {
            node: one.node,
            node_start: one.node_start,
            gossip: one.gossip,
            standing,
            said: one.said,
            report,
            last_change: before.map_or(0, |before| before.last_change),
        }
    }
}

fn presence(standing: MemberStanding, phase: AnnouncedPhase) -> NodePresence {
    match (standing, phase) {
        (MemberStanding::Dead { .. } | MemberStanding::Left { .. }, _) => NodePresence::Down,
        (MemberStanding::Live, AnnouncedPhase::Draining | AnnouncedPhase::Leaving) => {
            NodePresence::Leaving
        }
        (
            MemberStanding::Live,
            AnnouncedPhase::Starting | AnnouncedPhase::Serving | AnnouncedPhase::Other,
        ) => NodePresence::Up,
    }
}

fn report(one: &SeenMember, presence: NodePresence) -> NodeReport {
    let said = &one.said;
    // An app that hosts actors over a stream is not announced as `app`. Its types are announced
    // while the stream is open.
    let hosts = said.app.as_ref().is_none_or(|app| app.healthy);
    NodeReport {
        node: one.node,
        node_start: one.node_start,
        presence,
        name: said.name.clone(),
        zone: said.zone.clone(),
        role: said.role,
        peer: said
            .peer
            .first()
            .cloned()
            .unwrap_or_else(|| one.gossip.to_string().into()),
        namespace: said.namespace.clone(),
        app: said.app.clone(),
        types: if hosts {
            said.types.clone()
        } else {
            BTreeMap::new()
        },
        recovery: said.recovery,
        owns: said.owned.clone(),
        topics_over_budget: said.topics_over_budget,
        topics_at_limit: said.topics_at_limit,
        evicts_events: said.evicts_events,
        disk_short: said.disk_short,
        disk_slow: said.disk_slow,
        data_damaged: said.data_damaged,
        has_problems: said.has_problems,
        missed_firings: said.missed_firings.clone(),
        subscriptions: said.subscriptions,
        app_id: said.app_id.clone(),
        workers: said.workers,
    }
}

fn rank(one: &SeenMember) -> (bool, u64) {
    (one.alive && !is_leaving(one), one.node_start)
}

fn is_leaving(one: &SeenMember) -> bool {
    one.said.phase == AnnouncedPhase::Leaving
}

fn is_other_cluster(own: Option<ClusterId>, other: Option<ClusterId>) -> bool {
    own.is_some_and(|own| other.is_some_and(|other| other != own))
}

#[cfg(test)]
mod tests;
