//! Decides when a node yields to a different cluster of the same name that contacts its address. To
//! yield is to create no cluster, or to stop serving, so that there are not two clusters.
//!
//! The more a node has to lose, the more evidence it requires. A node without a cluster yields to a
//! hello (the first message of a link) that passes its mTLS, and to a node with different keys: it
//! may have lost the keys of its cluster. The only member of a cluster yields only to a list of
//! members that it has read itself, over a link that is encrypted if its own links are. A cluster
//! of several members never yields. A datagram or a refused hello alone has no effect.

use std::net::SocketAddr;

use callboard_machine::meta::{MetaState, StoredRole};
use callboard_network::foreign::ForeignContact;
use callboard_types::{ClusterId, NodeId};

use crate::address::{AdvertisedAddress, MemberScope, host, is_loopback, is_same_machine};

/// The addresses under which a cluster may list this node.
#[derive(Debug, Clone)]
pub struct OwnAddresses {
    peer: String,
    gossip: SocketAddr,
    scope: MemberScope,
}

impl OwnAddresses {
    pub fn new(address: &AdvertisedAddress, scope: MemberScope) -> Self {
        Self {
            peer: address.peer.clone(),
            gossip: address.gossip,
            scope,
        }
    }

    pub fn port(&self) -> u16 {
        self.gossip.port()
    }

    /// Whether this address of another cluster's member leads here. A loopback address could mean
    /// any machine, so its port must match too.
    fn includes(&self, address: &str) -> bool {
        let any_port = self.scope == MemberScope::Machine && !is_loopback(host(address));
        [self.peer.clone(), self.gossip.to_string()]
            .iter()
            .any(|own_address| {
                own_address.eq_ignore_ascii_case(address)
                    || (any_port && host(own_address).eq_ignore_ascii_case(host(address)))
            })
    }
}

/// What this node has learned about the sender of a contact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimEvidence {
    /// Its cluster lists this address as a member.
    Listed,
    /// Its cluster does not list this address.
    NotListed,
    /// It has dialled this address expecting a different node, and has provided no list of members.
    Dialled,
    /// It sends to this address, and this node does not have the keys to read its members.
    OtherKeys,
    /// No node of another cluster responds there.
    Nothing,
}

impl ClaimEvidence {
    /// Derives the evidence from the meta state that the sender has returned. `cluster` is this
    /// node's cluster.
    pub fn from_members(
        peer_state: &MetaState,
        cluster: Option<ClusterId>,
        own_addresses: &OwnAddresses,
    ) -> Self {
        if peer_state.cluster.is_none() || peer_state.cluster == cluster {
            return Self::Nothing;
        }

        let is_listed = peer_state
            .nodes
            .values()
            .any(|record| own_addresses.includes(&record.address));
        if is_listed {
            Self::Listed
        } else {
            Self::NotListed
        }
    }

    /// Adds what the contact itself shows. A hello counts only if its sender has provided no list
    /// of members.
    pub fn with_contact(self, contact: ForeignContact) -> Self {
        match (self, contact) {
            (_, ForeignContact::RefusedHello(_)) => self,
            (Self::Listed | Self::NotListed, _) | (_, ForeignContact::Gossip(_)) => self,
            (Self::Dialled | Self::OtherKeys | Self::Nothing, ForeignContact::Hello(_)) => {
                Self::Dialled
            }
        }
    }
}

/// How established a node's own cluster is, and so how much it loses by yielding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipStage {
    /// It has no cluster yet.
    Empty,
    /// It is the only member of its cluster.
    Alone,
    /// Its cluster has other members, whether they run or not.
    WithPeers,
}

impl MembershipStage {
    /// Returns the stage of `node`, whose cluster has this state.
    pub fn for_node(state: &MetaState, node: NodeId, own_addresses: &OwnAddresses) -> Self {
        let is_alone = match own_addresses.scope {
            MemberScope::Node => state.nodes.keys().all(|other| *other == node),
            MemberScope::Machine => {
                let records = || state.nodes.values();
                let storage_nodes = records().filter(|record| record.role == StoredRole::Storage);
                records().all(|record| is_same_machine(&record.address, &own_addresses.peer))
                    && storage_nodes.count() <= 1
            }
        };

        if is_alone {
            Self::Alone
        } else {
            Self::WithPeers
        }
    }

    /// Whether the node must yield on this evidence: it then bootstraps no cluster, or stops
    /// serving.
    pub fn must_yield(self, evidence: ClaimEvidence) -> bool {
        match self {
            Self::Empty => !matches!(evidence, ClaimEvidence::NotListed | ClaimEvidence::Nothing),
            Self::Alone => evidence == ClaimEvidence::Listed,
            Self::WithPeers => false,
        }
    }
}

#[cfg(test)]
pub mod tests {
    use callboard_machine::meta::NodeRecord;

    use super::*;

    /// A cluster whose nodes have the ids 1, 2, ... Each has an address, and stores data or does
    /// not.
    pub fn cluster(nodes: &[(&str, bool)]) -> MetaState {
        let record = |(address, stores): &(&str, bool)| NodeRecord {
            name: String::new(),
            role: if *stores {
                StoredRole::Storage
            } else {
                StoredRole::Gateway
            },
            zone: String::new(),
            node_start: 1,
            address: (*address).to_owned(),
            leaving: false,
            weight: 1,
            protocol: 0,
            operator_secret: None,
            wants_name_owners: false,
            is_storage_by_choice: false,
            gateway: None,
        };
        let nodes = (1..).map(NodeId).zip(nodes.iter().map(record)).collect();
        MetaState {
            cluster: Some(ClusterId(7)),
            nodes,
            ..MetaState::default()
        }
    }

    fn own(scope: MemberScope) -> OwnAddresses {
        OwnAddresses {
            peer: "host-1:50002".to_owned(),
            gossip: SocketAddr::from(([10, 0, 0, 1], 50002)),
            scope,
        }
    }

    #[test]
    fn a_node_that_has_more_to_lose_asks_for_more() {
        use ClaimEvidence::{Dialled, Listed, NotListed, Nothing, OtherKeys};
        for (stage, expected) in [
            (MembershipStage::Empty, vec![Listed, Dialled, OtherKeys]),
            (MembershipStage::Alone, vec![Listed]),
            (MembershipStage::WithPeers, vec![]),
        ] {
            let all = [Listed, NotListed, Dialled, OtherKeys, Nothing].into_iter();
            assert_eq!(
                all.filter(|evidence| stage.must_yield(*evidence))
                    .collect::<Vec<_>>(),
                expected,
                "{stage:?}"
            );
        }
    }

    #[test]
    fn a_list_of_members_counts_more_than_a_hello() {
        use ClaimEvidence::{Dialled, Listed, NotListed, Nothing, OtherKeys};
        let from = SocketAddr::from(([10, 0, 0, 2], 50002));
        let cases = [
            (Listed, Listed),
            (NotListed, NotListed),
            (OtherKeys, Dialled),
            (Nothing, Dialled),
        ];
        for (response, after_hello) in cases {
            assert_eq!(
                response.with_contact(ForeignContact::Hello(from.ip())),
                after_hello
            );
            assert_eq!(
                response.with_contact(ForeignContact::Gossip(from)),
                response
            );
            assert_eq!(
                response.with_contact(ForeignContact::RefusedHello(from.ip())),
                response
            );
        }
    }

    #[test]
    fn only_another_cluster_with_a_member_at_this_address_claims_it() {
        for (address, scope, listed) in [
            ("host-1:50002", MemberScope::Node, true),
            ("HOST-1:50002", MemberScope::Node, true),
            ("10.0.0.1:50002", MemberScope::Node, true),
            ("host-1:41000", MemberScope::Node, false),
            ("host-1:41000", MemberScope::Machine, true),
            ("host-10:50002", MemberScope::Machine, false),
            ("127.0.0.1:50002", MemberScope::Machine, false),
            ("", MemberScope::Machine, false),
        ] {
            let theirs = cluster(&[("host-2:50002", true), (address, true)]);
            let expected = if listed {
                ClaimEvidence::Listed
            } else {
                ClaimEvidence::NotListed
            };
            assert_eq!(
                ClaimEvidence::from_members(&theirs, Some(ClusterId(8)), &own(scope)),
                expected,
                "{address}"
            );
            assert_eq!(
                ClaimEvidence::from_members(&theirs, theirs.cluster, &own(scope)),
                ClaimEvidence::Nothing
            );
        }
    }

    #[test]
    fn a_node_is_alone_until_another_member_has_joined() {
        let me = ("host-1:50002", true);
        for (nodes, scope, alone) in [
            (vec![me], MemberScope::Node, true),
            (vec![me, ("host-1:41000", false)], MemberScope::Node, false),
            (
                vec![me, ("host-1:41000", false), ("127.0.0.1:9", false)],
                MemberScope::Machine,
                true,
            ),
            (
                vec![me, ("host-1:41000", true)],
                MemberScope::Machine,
                false,
            ),
            (
                vec![me, ("host-2:50002", false)],
                MemberScope::Machine,
                false,
            ),
        ] {
            let stage = MembershipStage::for_node(&cluster(&nodes), NodeId(1), &own(scope));
            assert_eq!(stage == MembershipStage::Alone, alone, "{nodes:?}");
        }
    }
}
