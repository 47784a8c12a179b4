//! Handles a gateway's calls on its *home node*, the storage node that gossips on its behalf:
//! stores the gateway's announcement, and sends it the members that have changed since its last
//! call.
//!
//! A call without news waits for a change (long polling). So an idle gateway and its home node
//! exchange a few small messages a second, however many nodes the cluster has.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_proto::calls as wire;
use callboard_types::{GatewayIdentity, NodeId};
use prost::Message;

use super::announce::NodeAnnouncement;
use super::gateways::GatewayVersion;
use super::members::{GossipMember, GossipMembers, SeenMember};
use super::{GossipHandle, ViewRole};
use crate::peer::{PeerFailure, PeerId};

/// How long a response waits for a change, at most. It leaves at a multiple of this time, together
/// with the heartbeats of the links, so that the gateway wakes once for both.
pub(super) const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(400);
/// The page size. A response ends with the member that makes it larger than this. The next call
/// gets the rest.
const PAGE_BYTES: usize = 128 << 10;

impl GossipHandle {
    /// Handles a gateway's call. Any node reports which storage nodes it knows, but only a
    /// storage node becomes the home node of the caller.
    ///
    /// # Errors
    ///
    /// The call is malformed, or this node cannot speak for the gateway: this node is leaving, has
    /// too many gateways, or is a gateway itself.
    pub async fn handle_gateway_call(
        self,
        from: Arc<PeerId>,
        call: wire::MembersFollow,
    ) -> Result<wire::MembersUpdate, PeerFailure> {
        self.handle_follow(from.node, from.gateway.as_deref(), call)
            .await
    }

    pub(super) async fn handle_follow(
        self,
        from: NodeId,
        identity: Option<&GatewayIdentity>,
        call: wire::MembersFollow,
    ) -> Result<wire::MembersUpdate, PeerFailure> {
        let inner = &self.inner;
        if inner.leave_requested.is_cancelled() {
            return Err(PeerFailure::busy("this node leaves"));
        }

        let mut members = inner.members.clone();
        let source_start = inner.node_start;
        // A call without a caller is a probe, which only lists the storage nodes.
        let Some(caller) = call.caller else {
            let members = members.borrow().clone();
            let storage = members
                .all
                .iter()
                .filter(|member| member.announcement.role == ViewRole::Storage);
            return Ok(wire::MembersUpdate {
                members: storage.map(|member| encode(member, identity)).collect(),
                ..Default::default()
            });
        };

        let has_announcement = self.record_call(from, identity, &caller, call.version)?;
        // Change numbers from an earlier start of this node mean nothing.
        let after = if call.source_start == source_start {
            call.after
        } else {
            0
        };
        if has_announcement && caller.keys.is_empty() {
            // Long poll, unless the call brings or has yet to bring an announcement. After a
            // timeout, the response lists no members.
            drop(
                tokio::time::timeout(
                    clock::until_next_beat(LONG_POLL_TIMEOUT),
                    members.wait_for(|members| members.last_change > after),
                )
                .await,
            );
        }

        let (members, upto) = changes_after(&members.borrow().clone(), after, identity);
        Ok(wire::MembersUpdate {
            source_start,
            upto,
            has_announcement,
            members,
        })
    }

    /// Records a gateway's call. Returns whether this node has the caller's latest announcement.
    fn record_call(
        &self,
        from: NodeId,
        identity: Option<&GatewayIdentity>,
        caller: &wire::Member,
        version: u64,
    ) -> Result<bool, PeerFailure> {
        if !self.is_gossiping() {
            return Err(PeerFailure::rejected("this node is a gateway"));
        }

        let gossip = caller.gossip.parse().map_err(PeerFailure::rejected)?;
        let gateway_version = GatewayVersion {
            node_start: caller.node_start,
            version,
            gossip,
        };
        let announcement = decode_announcement(caller).map(|announcement| match identity {
            Some(identity) => announcement.restrict_to_gateway(identity),
            None => NodeAnnouncement {
                role: ViewRole::Gateway,
                ..announcement
            },
        });

        let mut result = Ok(false);
        self.inner.gateways.send_if_modified(|gateways| {
            let changed = gateways.on_call(
                self.inner.time.now(),
                from,
                gateway_version,
                announcement,
                &self.inner.registered,
            );
            result = changed.map(|_| gateways.has_version(from, gateway_version));
            changed == Ok(true)
        });
        result.map_err(PeerFailure::busy)
    }
}

/// Returns one page of the members that have changed after the change `after`, and the last change
/// in it.
fn changes_after(
    members: &GossipMembers,
    after: u64,
    reader: Option<&GatewayIdentity>,
) -> (Vec<wire::Member>, u64) {
    if members.last_change <= after {
        return (Vec::new(), after);
    }

    let mut changed: Vec<_> = members
        .all
        .iter()
        .filter(|member| member.last_change > after)
        .collect();
    changed.sort_unstable_by_key(|member| member.last_change);

    let mut page = Vec::new();
    let mut bytes = 0;
    for member in changed {
        let encoded = encode(member, reader);
        bytes += encoded.encoded_len();
        page.push(encoded);
        if bytes > PAGE_BYTES {
            return (page, member.last_change);
        }
    }
    (page, members.last_change)
}

/// Whether the update is a full page, so that more members may follow immediately.
pub(super) fn is_full_page(update: &wire::MembersUpdate) -> bool {
    update.encoded_len() > PAGE_BYTES
}

/// Encodes a member for a gateway. `reader` is its identity, if it has enrolled.
fn encode(member: &GossipMember, reader: Option<&GatewayIdentity>) -> wire::Member {
    let announcement = &member.announcement;
    let keys = if reader.is_none_or(|reader| reader.may_see(&announcement.namespace)) {
        encode_keys(announcement)
    } else {
        encode_keys(&announcement.redacted())
    };

    wire::Member {
        node: member.node.0,
        node_start: member.node_start,
        gossip: member.gossip.to_string(),
        alive: member.is_live(),
        keys,
    }
}

pub(super) fn encode_keys(announcement: &NodeAnnouncement) -> Vec<wire::AnnouncedKey> {
    announcement
        .encode()
        .keys
        .into_iter()
        .map(|(key, value)| wire::AnnouncedKey { key, value })
        .collect()
}

/// Decodes a member, or returns `None` if it is malformed. Gossip is a hint, so that is not an
/// error.
pub(super) fn decode(member: &wire::Member) -> Option<SeenMember> {
    Some(SeenMember {
        node: NodeId(member.node),
        node_start: member.node_start,
        gossip: member.gossip.parse().ok()?,
        alive: member.alive,
        announcement: Arc::new(decode_announcement(member)?),
    })
}

fn decode_announcement(member: &wire::Member) -> Option<NodeAnnouncement> {
    NodeAnnouncement::decode(
        member
            .keys
            .iter()
            .map(|pair| (pair.key.as_str(), pair.value.as_str())),
    )
}
