//! Turns what gossip knows into one member per node: a pure function of what is seen now, what was
//! seen before, and the time.
//!
//! - A node that restarts is a new participant of gossip, while its earlier start is still listed.
//!   Of several participants with the same node id, the live one with the highest start number
//!   counts. If none is live, the one with the highest start number counts.
//! - A node that has announced that it leaves is gone immediately, even if its heartbeat continues.
//! - A node with a different cluster id is ignored, even if its cluster has the same name. So two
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
/// gateways learn that it is gone.
const LINGER_TIME: Duration = Duration::from_secs(10);

/// One participant of gossip in its present state.
#[derive(Debug, Clone)]
pub struct SeenMember {
    pub node: NodeId,
    pub node_start: u64,
    pub gossip: SocketAddr,
    /// Whether its heartbeat arrives.
    pub alive: bool,
    pub announcement: Arc<NodeAnnouncement>,
}

/// All nodes that this node knows of. Immutable: each change makes a new value with a higher
/// version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GossipMembers {
    /// The version, which increases by one with each change. Only versions of the same process can
    /// be compared.
    pub version: u64,
    /// The highest [`GossipMember::last_change`] so far.
    pub last_change: u64,
    /// The members, sorted by node id, each node once, including this one.
    pub all: Vec<GossipMember>,
}

/// One node, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipMember {
    /// The node id, which stays the same across restarts.
    pub node: NodeId,
    /// The start number, taken from the wall clock. It increases with each start of the node,
    /// unless the clock was set back.
    pub node_start: u64,
    /// The node's gossip address.
    pub gossip: SocketAddr,
    /// This node's guess whether it runs.
    pub standing: MemberStanding,
    /// The latest announcement received from the node.
    pub announcement: Arc<NodeAnnouncement>,
    /// The announcement in the form that routing uses.
    pub report: Arc<NodeReport>,
    /// The number of its last change. This process counts the changes of all members together,
    /// from 1.
    pub last_change: u64,
}

/// Whether a node runs, as far as this node can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStanding {
    /// The node's heartbeats are arriving.
    Live,
    /// The node's heartbeats have stopped.
    Dead {
        /// When this node first observed that, by its monotonic clock.
        since: Instant,
    },
    /// The node has announced that it is leaving.
    Left {
        /// When this node first observed that, by its monotonic clock.
        since: Instant,
    },
}

impl GossipMembers {
    /// Returns a member, or `None` if gossip has not heard of the node, or has forgotten it.
    pub fn get(&self, node: NodeId) -> Option<&GossipMember> {
        let index = self
            .all
            .binary_search_by_key(&node, |member| member.node)
            .ok()?;
        self.all.get(index)
    }

    /// The members that are neither dead nor have left, in the order of their ids.
    pub fn live(&self) -> impl Iterator<Item = &GossipMember> {
        self.all.iter().filter(|member| member.is_live())
    }

    /// Builds the view for routing, with the same version.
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
    pub(super) fn to_seen(&self) -> SeenMember {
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
            announcement: self.announcement.clone(),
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
    current: Arc<GossipMembers>,
    /// Before this instant no node is declared dead.
    grace_until: Instant,
}

impl MemberObserver {
    /// Records that this node was paused until `now`. Other nodes get `grace` to send a heartbeat.
    pub fn on_stall(&mut self, now: Instant, grace: Duration) {
        self.grace_until = now.saturating_add(grace);
    }

    /// Returns the members if they have changed since the last call. `own_cluster` is this node's
    /// cluster.
    pub fn observe(
        &mut self,
        now: Instant,
        own_cluster: Option<ClusterId>,
        seen: Vec<SeenMember>,
    ) -> Option<Arc<GossipMembers>> {
        let mut best: BTreeMap<NodeId, SeenMember> = BTreeMap::new();
        let seen_nodes: BTreeSet<NodeId> =
            seen.iter().map(|participant| participant.node).collect();
        let lingers = |member: &&GossipMember| match member.standing {
            MemberStanding::Live => true,
            MemberStanding::Dead { since } | MemberStanding::Left { since } => {
                now.saturating_since(since) < LINGER_TIME
            }
        };
        let missing = self
            .current
            .all
            .iter()
            .filter(|member| !seen_nodes.contains(&member.node))
            .filter(lingers);
        let seen = seen.into_iter().chain(missing.map(|member| SeenMember {
            alive: false,
            ..member.to_seen()
        }));

        for participant in seen
            .filter(|participant| !is_other_cluster(own_cluster, participant.announcement.cluster))
        {
            let is_better = best
                .get(&participant.node)
                .is_none_or(|other| rank(&participant) > rank(other));
            if is_better {
                best.insert(participant.node, participant);
            }
        }

        let mut all: Vec<GossipMember> = best
            .into_values()
            .map(|participant| self.build_member(now, participant))
            .collect();
        if all == self.current.all {
            return None;
        }

        let mut last_change = self.current.last_change;
        for member in all
            .iter_mut()
            .filter(|member| self.current.get(member.node) != Some(&**member))
        {
            last_change += 1;
            member.last_change = last_change;
        }

        self.current = Arc::new(GossipMembers {
            version: self.current.version + 1,
            last_change,
            all,
        });
        Some(self.current.clone())
    }

    /// Derives a member from a participant and from the previous state of the same start.
    fn build_member(&self, now: Instant, participant: SeenMember) -> GossipMember {
        let before = self
            .current
            .get(participant.node)
            .filter(|before| before.node_start == participant.node_start);
        let standing = match (
            is_leaving(&participant),
            participant.alive,
            before.map(|before| before.standing),
        ) {
            (true, _, Some(left @ MemberStanding::Left { .. })) => left,
            (true, _, Some(MemberStanding::Live | MemberStanding::Dead { .. }) | None) => {
                MemberStanding::Left { since: now }
            }
            (false, true, _) => MemberStanding::Live,
            (false, false, Some(dead @ MemberStanding::Dead { .. })) => dead,
            (false, false, Some(MemberStanding::Live)) if now < self.grace_until => {
                MemberStanding::Live
            }
            (false, false, Some(MemberStanding::Live | MemberStanding::Left { .. }) | None) => {
                MemberStanding::Dead { since: now }
            }
        };

        let presence = presence(standing, participant.announcement.phase);
        let unchanged = before.filter(|before| {
            before.announcement == participant.announcement && before.report.presence == presence
        });
        let report = match unchanged {
            Some(before) => before.report.clone(),
            None => Arc::new(build_report(&participant, presence)),
        };

        GossipMember {
            node: participant.node,
            node_start: participant.node_start,
            gossip: participant.gossip,
            standing,
            announcement: participant.announcement,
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

fn build_report(participant: &SeenMember, presence: NodePresence) -> NodeReport {
    let announcement = &participant.announcement;
    // An app that hosts actors over a stream is not announced as `app`. Its types are announced
    // while the stream is open.
    let hosts_types = announcement.app.as_ref().is_none_or(|app| app.healthy);
    NodeReport {
        node: participant.node,
        node_start: participant.node_start,
        presence,
        name: announcement.name.clone(),
        zone: announcement.zone.clone(),
        role: announcement.role,
        enrolled: announcement.enrolled,
        peer: announcement
            .peer
            .first()
            .cloned()
            .unwrap_or_else(|| participant.gossip.to_string().into()),
        gossip: Some(participant.gossip),
        namespace: announcement.namespace.clone(),
        app: announcement.app.clone(),
        types: if hosts_types {
            announcement.types.clone()
        } else {
            BTreeMap::new()
        },
        recovery: announcement.recovery,
        owns: announcement.owned.clone(),
        topics_over_budget: announcement.topics_over_budget,
        topics_at_limit: announcement.topics_at_limit,
        evicts_events: announcement.evicts_events,
        disk_short: announcement.disk_short,
        disk_slow: announcement.disk_slow,
        data_corrupt: announcement.data_corrupt,
        has_problems: announcement.has_problems,
        missed_firings: announcement.missed_firings.clone(),
        subscriptions: announcement.subscriptions,
        app_id: announcement.app_id.clone(),
        workers: announcement.workers,
    }
}

/// Orders the starts of one node: a live one ranks highest, then the latest.
fn rank(participant: &SeenMember) -> (bool, u64) {
    (
        participant.alive && !is_leaving(participant),
        participant.node_start,
    )
}

fn is_leaving(participant: &SeenMember) -> bool {
    participant.announcement.phase == AnnouncedPhase::Leaving
}

fn is_other_cluster(own_cluster: Option<ClusterId>, other: Option<ClusterId>) -> bool {
    own_cluster.is_some_and(|own_cluster| other.is_some_and(|other| other != own_cluster))
}

#[cfg(test)]
mod tests;
