//! Gossips over the links, the TCP connections between nodes, with the nodes whose UDP datagrams do
//! not arrive (`hearing` detects them). Otherwise a firewall that blocks UDP would make reachable
//! nodes seem dead.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use callboard_base::clock;
use callboard_types::NodeId;
use rand::seq::IteratorRandom;

use super::hearing::{self, GossipPartner};
use super::members::{GossipMember, GossipMembers, MemberStanding};
use super::{MembershipConfig, ViewRole};

/// The maximum number of unresponsive nodes that one round contacts, and also that it dials.
const MAX_CONTACTS_PER_ROUND: usize = 3;

/// Chooses the nodes to contact over links, and logs when UDP stops and begins to work.
#[derive(Debug, Default)]
pub(super) struct LinkGossip {
    reported_blocked: BTreeSet<NodeId>,
}

impl LinkGossip {
    /// Returns the link addresses with which the gossip library must gossip in this round.
    pub fn on_round(
        &mut self,
        config: &MembershipConfig,
        members: &GossipMembers,
    ) -> Vec<SocketAddr> {
        let Some(links) = &config.links else {
            return Vec::new();
        };

        // A live gateway is expected to send no datagrams. One that seems dead is still dialled,
        // because it may be unable to open a link itself.
        let is_expected_silent = |member: &GossipMember| match member.standing {
            MemberStanding::Live => member.announcement.role == ViewRole::Gateway,
            MemberStanding::Dead { .. } => false,
            MemberStanding::Left { .. } => true,
        };
        let should_send = |node: &NodeId| {
            *node != config.node && !members.get(*node).is_some_and(is_expected_silent)
        };
        let others = config.registered.all().into_iter().filter(should_send);
        let partners = others.map(|node| {
            let member = members.get(node);
            let address = member.map(|member| member.gossip);
            GossipPartner {
                node,
                address,
                is_live: member.is_some_and(GossipMember::is_live),
            }
        });

        let (unresponsive, blocked) = {
            let mut reachability = config.udp_reachability.lock();
            let now = clock::monotonic();
            reachability.set_partners(partners, now);
            (
                reachability.unresponsive(config.tuning.interval, now),
                reachability.blocked(now),
            )
        };
        self.log_changes(blocked, members, config.advertise.port());
        if unresponsive.is_empty() {
            return Vec::new();
        }

        let neighbours = links.neighbours();
        for node in unresponsive
            .iter()
            .filter(|node| !neighbours.contains(node))
            .sample(&mut rand::rng(), MAX_CONTACTS_PER_ROUND)
        {
            links.keep_link(*node);
        }

        // Nodes behind a tunnel are contacted too: the only node between two storage nodes may be a
        // gateway, which relays tunnels but not gossip.
        let linked = unresponsive
            .into_iter()
            .filter(|node| neighbours.contains(node) || links.is_tunnelled(*node));
        linked
            .map(hearing::link_address)
            .sample(&mut rand::rng(), MAX_CONTACTS_PER_ROUND)
    }

    fn log_changes(&mut self, blocked: BTreeSet<NodeId>, members: &GossipMembers, port: u16) {
        let name = |node: NodeId| {
            members.get(node).map_or_else(
                || node.to_string(),
                |member| member.announcement.name.to_string(),
            )
        };

        for node in blocked.difference(&self.reported_blocked) {
            tracing::warn!(
                "UDP datagrams from {} do not arrive at port {port} of this node; gossip uses \
                 the links instead. Check the firewall",
                name(*node)
            );
        }
        for node in self.reported_blocked.difference(&blocked) {
            if members.get(*node).is_some_and(GossipMember::is_live) {
                tracing::info!("UDP datagrams from {} arrive again", name(*node));
            }
        }

        self.reported_blocked = blocked;
    }
}
