//! The hello: the first message of each side of a link, and the check that the other side makes.
//!
//! A node refuses a peer with a reason: no protocol in common, a different cluster by name or by
//! id, a lower recovery generation (the peer has missed a recovery from lost nodes), a different
//! node than the one that was dialled, or this node itself under a different address. A node that
//! has not joined a cluster yet says so, and passes as a member of any cluster with its cluster
//! name. The handlers decide what it may ask for: they see its [`PeerId`].
//!
//! Each side names a range of protocols: from the one that its cluster uses to the latest that its
//! program speaks. The ranges must overlap. A link does not choose among them: the meta group says
//! what nodes may send (`MetaState::uses_protocol`).
//!
//! A node does not refuse a peer with a *higher* generation. That peer refuses this node, and
//! [`GenerationSeen`] then reports the higher generation to the rest of this node.

use std::fmt;
use std::sync::Arc;

use callboard_proto::peer::{self as wire, Reason};
use callboard_types::{ClusterId, GatewayIdentity, NodeId, Timestamp};
use tokio::sync::watch;

use super::config::PeerLane;
use crate::mtls::{CertifiedGateway, SpiffeId};
use crate::protocol::latest_protocol;

/// The maximum length of the name of a cluster or a node.
const MAX_NAME_BYTES: usize = 256;

/// The identity that this node announces in its hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The id of the node's cluster, or `None` while it is in no cluster.
    pub cluster: Option<ClusterId>,
    /// The value of `--cluster`. Nodes with different names refuse each other. At most 256 bytes.
    pub cluster_name: String,
    /// The recovery generation of the cluster.
    pub recovery_generation: u64,
    /// The protocol that the cluster uses: peers must speak it. `OLDEST_PROTOCOL` while the node
    /// does not know it.
    pub protocol: u32,
    /// The node's id, which never changes while the process runs.
    pub node: NodeId,
    /// The node's name, for the logs of other nodes. At most 256 bytes.
    pub node_name: String,
}

/// The node at the other end of a link, as its hello described it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerId {
    /// The peer's id. If this node dialled the peer by id, the two are equal.
    pub node: NodeId,
    /// The peer's `--node-name`, for logs.
    pub name: String,
    /// The peer's cluster, or `None` if it had not joined one when the link was established.
    pub cluster: Option<ClusterId>,
    /// The peer's recovery generation when the link was made.
    pub recovery_generation: u64,
    /// The app that the peer's certificate names. Unlike the other fields it is verified. `None`
    /// when links are not encrypted, and for nodes that this one has dialled.
    pub app: Option<Arc<SpiffeId>>,
    /// The identity in the peer's certificate if it is an enrolled gateway, whose `node` is then
    /// verified, too. `None` for a full member.
    pub gateway: Option<Arc<GatewayIdentity>>,
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.node)
    }
}

/// Why one node refuses another. Made by this node or received from the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HelloRefusal {
    pub reason: Reason,
    pub text: String,
    /// The recovery generation of the node that refuses.
    pub recovery_generation: u64,
}

impl HelloRefusal {
    pub fn to_wire(&self) -> wire::Refusal {
        wire::Refusal {
            reason: self.reason.into(),
            text: self.text.clone(),
            generation: self.recovery_generation,
        }
    }

    pub fn from_wire(refusal: &wire::Refusal) -> Self {
        let end = refusal.text.floor_char_boundary(MAX_NAME_BYTES);
        Self {
            reason: refusal.reason(),
            text: refusal.text[..end].to_owned(),
            recovery_generation: refusal.generation,
        }
    }
}

impl fmt::Display for HelloRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A hello that passed the check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PeerIntroduction {
    pub peer: PeerId,
    pub lane: PeerLane,
    pub wall: Timestamp,
}

impl PeerIntroduction {
    /// Adds the identity of an enrolled gateway, which must be the node that its certificate names.
    pub fn certified_as(
        mut self,
        gateway: Option<&CertifiedGateway>,
    ) -> Result<Self, HelloRefusal> {
        let Some(gateway) = gateway else {
            return Ok(self);
        };
        if gateway.node != self.peer.node {
            return Err(HelloRefusal {
                reason: Reason::Unverified,
                text: format!(
                    "its certificate is that of node {}, not of {}",
                    gateway.node, self.peer.node
                ),
                recovery_generation: 0,
            });
        }

        self.peer.gateway = Some(gateway.identity.clone());
        Ok(self)
    }
}

/// Builds this node's hello.
pub(super) fn build(
    local: &NodeIdentity,
    process: u64,
    lane: PeerLane,
    expects: Option<NodeId>,
    wall: Timestamp,
) -> wire::Hello {
    let cluster = local.cluster.unwrap_or_default().0;
    let high = (cluster >> 64) as u64;
    let low = cluster as u64;

    wire::Hello {
        version: local.protocol,
        latest_version: latest_protocol(),
        cluster_high: high,
        cluster_low: low,
        cluster_name: local.cluster_name.clone(),
        generation: local.recovery_generation,
        node: local.node.0,
        node_name: local.node_name.clone(),
        expects: expects.map(|node| node.0),
        lane: lane.to_wire().into(),
        wall: wall.as_micros(),
        process,
    }
}

/// Checks the peer's hello. `expected` is the node that this one wanted to dial, if it has dialled.
pub(super) fn check(
    local: &NodeIdentity,
    expected: Option<NodeId>,
    hello: &wire::Hello,
) -> Result<PeerIntroduction, HelloRefusal> {
    let refuse = |reason, text| {
        Err(HelloRefusal {
            reason,
            text,
            recovery_generation: local.recovery_generation,
        })
    };

    // This check comes first: in a different version the other fields may have a different meaning.
    check_common_protocol(local, hello)?;

    let lane = PeerLane::from_wire(hello.lane());
    let longest_name = hello.cluster_name.len().max(hello.node_name.len());
    let has_valid_names = longest_name <= MAX_NAME_BYTES;
    let (Some(lane), true) = (lane, has_valid_names) else {
        return refuse(Reason::Malformed, "the hello is not valid".to_owned());
    };

    let cluster = ClusterId((u128::from(hello.cluster_high) << 64) | u128::from(hello.cluster_low));
    let cluster = (cluster != ClusterId::default()).then_some(cluster);
    let peer = PeerId {
        node: NodeId(hello.node),
        name: hello.node_name.clone(),
        cluster,
        recovery_generation: hello.generation,
        app: None,
        gateway: None,
    };
    check_same_cluster(local, &hello.cluster_name, &peer)?;

    if peer.node == local.node {
        return refuse(
            Reason::SameNode,
            format!("node {} has dialled itself", local.node),
        );
    }
    if let Some(expected) = expected.filter(|expected| *expected != peer.node) {
        return refuse(
            Reason::WrongNode,
            format!(
                "node {} was expected at this address, and {peer} answered",
                expected
            ),
        );
    }
    if let Some(expects) = hello.expects.filter(|expects| *expects != local.node.0) {
        let text = format!(
            "node {} was expected at this address, and {} ({}) answered",
            NodeId(expects),
            local.node_name,
            local.node
        );
        return refuse(Reason::WrongNode, text);
    }

    Ok(PeerIntroduction {
        peer,
        lane,
        wall: Timestamp(hello.wall),
    })
}

/// Checks that the two ranges of protocols overlap. Also called for open links when this node's
/// identity changes.
pub(super) fn check_common_protocol(
    local: &NodeIdentity,
    hello: &wire::Hello,
) -> Result<(), HelloRefusal> {
    let needed = local.protocol.max(hello.version);
    let spoken = latest_protocol().min(hello.latest_version);
    if hello.version > 0 && needed <= spoken {
        return Ok(());
    }

    let text = format!(
        "one node uses protocol {needed}, and the other speaks only up to {spoken}: it needs a \
         later version of Callboard. See `callboard help upgrades`"
    );
    Err(HelloRefusal {
        reason: Reason::Version,
        text,
        recovery_generation: local.recovery_generation,
    })
}

/// Checks that a peer is in this node's cluster. Also called for open links when this node's
/// identity changes.
pub(super) fn check_same_cluster(
    local: &NodeIdentity,
    cluster_name: &str,
    peer: &PeerId,
) -> Result<(), HelloRefusal> {
    let refuse = |reason, text| {
        Err(HelloRefusal {
            reason,
            text,
            recovery_generation: local.recovery_generation,
        })
    };

    if cluster_name != local.cluster_name {
        let text = format!(
            "{peer} is in cluster {cluster_name:?}, not in {:?}",
            local.cluster_name
        );
        return refuse(Reason::ClusterName, text);
    }

    if let (Some(local_cluster), Some(peer_cluster)) = (local.cluster, peer.cluster)
        && local_cluster != peer_cluster
    {
        let text = format!(
            "{peer} is in another cluster with the name {cluster_name:?}: {peer_cluster}, not \
             {local_cluster}"
        );
        return refuse(Reason::ClusterId, text);
    }

    // Generations can be compared within one cluster only. A node that has not joined a cluster has
    // none.
    if peer.cluster.is_some()
        && local.cluster.is_some()
        && peer.recovery_generation < local.recovery_generation
    {
        let text = format!(
            "{peer} has recovery generation {}, and the cluster has been recovered since: it has \
             {}",
            peer.recovery_generation, local.recovery_generation
        );
        return refuse(Reason::Generation, text);
    }

    Ok(())
}

/// The highest recovery generation that this node has seen among the members of its cluster.
#[derive(Debug, Clone)]
pub(super) struct GenerationSeen(watch::Sender<u64>);

impl GenerationSeen {
    pub fn new(local: u64) -> Self {
        Self(watch::Sender::new(local))
    }

    pub fn record(&self, generation: u64) {
        self.0.send_if_modified(|highest| {
            let higher = generation > *highest;
            *highest = generation.max(*highest);
            higher
        });
    }

    /// Records the generation from a hello, if the peer is certainly a full member of the same
    /// cluster. A higher generation stops this node, so an enrolled gateway must not announce one.
    pub fn record_peer(&self, local: &NodeIdentity, peer: &PeerId) {
        if local.cluster.is_some() && local.cluster == peer.cluster && peer.gateway.is_none() {
            self.record(peer.recovery_generation);
        }
    }

    /// Records the generation from a refusal. A peer gives this reason only to a member of its own
    /// cluster.
    pub fn record_refusal(&self, refusal: &HelloRefusal) {
        if refusal.reason == Reason::Generation {
            self.record(refusal.recovery_generation);
        }
    }

    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }
}

/// Whether the sender of this hello says that it is in a different cluster with the same name, and
/// expects a different node at this address.
pub(super) fn is_foreign(local: &NodeIdentity, hello: &wire::Hello) -> bool {
    let cluster = (u128::from(hello.cluster_high) << 64) | u128::from(hello.cluster_low);
    let is_other_cluster = cluster != 0 && local.cluster.is_none_or(|local| local.0 != cluster);
    is_other_cluster
        && hello.expects.is_some_and(|node| node != local.node.0)
        && hello.cluster_name == local.cluster_name
}

#[cfg(test)]
mod tests;
