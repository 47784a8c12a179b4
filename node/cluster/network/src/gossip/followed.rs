//! A gateway's member list. A gateway does not gossip: it merges the responses of its *home node*,
//! a storage node that does, and which it may replace at any time.
//!
//! - What the home node says of a member replaces what was known.
//! - A new home node first sends all its members. If it has just started, it does not know all
//!   gateways yet. So a member that it leaves out counts as dead only after a grace period.
//! - Without a home node, the storage nodes count as dead. The other gateways stay as they were
//!   last known, so apps can still call each other (fail static).

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_machine::limits::MAX_NODES;
use callboard_types::NodeId;
use callboard_util::Instant;

use super::ViewRole;
use super::gateways::HOME_FAILOVER_GRACE;
use super::members::SeenMember;

/// The maximum number of members, including those that stopped recently.
const MAX_MEMBERS: usize = 2 * MAX_NODES;

/// The members that a gateway has learned of.
#[derive(Debug, Default)]
pub(super) struct FollowedMembers {
    all: BTreeMap<NodeId, FollowedMember>,
}

#[derive(Debug)]
struct FollowedMember {
    seen: SeenMember,
    /// The instant at which the member begins to count as dead, or `None` if it is not in doubt.
    dead_from: Option<Instant>,
}

impl FollowedMembers {
    /// Stores a member that the home node has reported.
    pub fn put(&mut self, now: Instant, seen: SeenMember) {
        if self.all.len() >= MAX_MEMBERS {
            self.forget_dead(now, Duration::ZERO);
        }
        if self.all.len() < MAX_MEMBERS || self.all.contains_key(&seen.node) {
            let dead_from = (!seen.alive).then_some(now);
            self.all
                .insert(seen.node, FollowedMember { seen, dead_from });
        }
    }

    /// Stores a member reported by a node other than the home node, and returns whether it did.
    ///
    /// That node may know less, so only a later start counts, or a new address of a member in
    /// doubt.
    pub fn put_if_later(&mut self, now: Instant, seen: SeenMember) -> bool {
        let is_later = self.all.get(&seen.node).is_none_or(|member| {
            let is_moved =
                member.dead_from.is_some() && seen.alive && member.seen.gossip != seen.gossip;
            is_moved || member.seen.node_start < seen.node_start
        });
        if is_later {
            self.put(now, seen);
        }
        is_later
    }

    /// Prepares for the full member list of a new home node. Members that it omits expire after a
    /// grace period.
    pub fn begin_resync(&mut self, now: Instant) {
        for member in self.all.values_mut() {
            member
                .dead_from
                .get_or_insert(now.saturating_add(HOME_FAILOVER_GRACE));
        }
    }

    /// Restarts the grace period of unconfirmed members, because more pages will follow.
    pub fn extend_resync(&mut self, now: Instant) {
        let deadlines = self
            .all
            .values_mut()
            .filter_map(|member| member.dead_from.as_mut())
            .filter(|dead_from| now < **dead_from);
        for dead_from in deadlines {
            *dead_from = now.saturating_add(HOME_FAILOVER_GRACE);
        }
    }

    /// Marks all storage nodes as dead, because none responds.
    pub fn mark_storage_nodes_dead(&mut self, now: Instant) {
        for member in self
            .all
            .values_mut()
            .filter(|member| member.seen.announcement.role == ViewRole::Storage)
        {
            member.dead_from = Some(member.dead_from.map_or(now, |from| from.min(now)));
        }
    }

    pub fn forget_dead(&mut self, now: Instant, retention: Duration) {
        self.all.retain(|_, member| {
            member
                .dead_from
                .is_none_or(|from| now < from.saturating_add(retention))
        });
    }

    /// Returns all members, with their liveness at `now`.
    pub fn seen(&self, now: Instant) -> impl Iterator<Item = SeenMember> {
        let alive = move |member: &FollowedMember| member.dead_from.is_none_or(|from| now < from);
        self.all.values().map(move |member| SeenMember {
            alive: alive(member),
            ..member.seen.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::gossip::NodeAnnouncement;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000)
    }

    /// Node 1 stores data.
    fn member(node: u64, node_start: u64) -> SeenMember {
        let role = if node == 1 {
            ViewRole::Storage
        } else {
            ViewRole::Gateway
        };
        let said = Arc::new(NodeAnnouncement {
            role,
            ..NodeAnnouncement::default()
        });
        SeenMember {
            node: NodeId(node),
            node_start,
            gossip: ([127, 0, 0, 1], 1).into(),
            alive: true,
            announcement: said,
        }
    }

    fn three() -> FollowedMembers {
        let mut members = FollowedMembers::default();
        (1..=3).for_each(|node| members.put(at(0), member(node, 5)));
        members
    }

    fn alive(members: &FollowedMembers, seconds: u64) -> Vec<bool> {
        members
            .seen(at(seconds))
            .map(|member| member.alive)
            .collect()
    }

    #[test]
    fn a_member_that_a_new_home_node_leaves_out_is_dead_after_a_while_and_then_forgotten() {
        let mut members = three();
        members.begin_resync(at(10));
        members.put(at(10), member(1, 6));
        members.extend_resync(at(12));
        members.put(at(14), member(2, 5));
        assert_eq!(
            [alive(&members, 14), alive(&members, 15)],
            [[true, true, true], [true, true, false]]
        );
        members.forget_dead(at(20), Duration::from_secs(5));
        assert_eq!(alive(&members, 20), [true, true]);
    }

    #[test]
    fn without_a_home_node_the_gateways_stay_and_only_a_later_start_brings_a_storage_node_back() {
        let mut members = three();
        members.mark_storage_nodes_dead(at(10));
        assert!(!members.put_if_later(at(11), member(1, 5)));
        assert_eq!(alive(&members, 1_000), [false, true, true]);
        assert!(members.put_if_later(at(12), member(1, 6)));
        assert_eq!(alive(&members, 12), [true, true, true]);
    }
}
