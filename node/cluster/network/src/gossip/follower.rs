//! The gateway's side of membership. It runs in place of gossip, and gives the node the same view.
//!
//! The gateway calls its *home node*, a storage node that gossips on its behalf, in a loop (`feed`
//! has the handler). A call brings a changed announcement there, shows that the gateway is alive,
//! and returns what has changed.
//!
//! It looks for another home node if a call fails, or if the current one sees no majority of the
//! storage nodes. In each round it then probes one more storage node, without waiting for the
//! earlier ones (as in RFC 8305, "Happy Eyeballs"). The storage nodes may have other addresses by
//! now. So a gateway without a home node also probes its seeds, and each address from which gossip
//! of its cluster arrives.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_proto::calls as wire;
use callboard_types::NodeId;
use callboard_util::Instant;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;

use super::announce::{AnnouncedPhase, NodeAnnouncement};
use super::followed::FollowedMembers;
use super::members::SeenMember;
use super::task::{GossipChannels, STALL_GRACE_ROUNDS};
use super::transport::GossipSockets;
use super::{MembershipConfig, ViewRole, feed};
use crate::node_client::NodeClient;
use crate::peer::NodeLinks;

/// The timeout for a response, in addition to the long poll.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for the first call, which may need a connection and brings a full page.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// After this time without a home node, the storage nodes count as dead.
const STORAGE_LOST_AFTER: Duration = Duration::from_secs(2);
/// How long a leaving gateway tries to notify its home node.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of probes in flight.
const MAX_PROBES: usize = 32;
/// After this time without a change or a probe, only one in [`ROUNDS_PER_CALM_ROUND`] rounds runs.
const CALM_AFTER: Duration = Duration::from_secs(5);
const ROUNDS_PER_CALM_ROUND: u32 = 5;

/// The target of a gateway's request for members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberSource {
    Node(NodeId),
    /// The node at this address, whichever it is.
    Address(SocketAddr),
}

/// The response to a request for members, or `None` if the request failed.
type MembersResponse = Option<wire::MembersUpdate>;

/// How a gateway reaches other nodes. Tests implement it in memory.
pub(super) trait MemberSources: Send + Sync + 'static {
    fn request(
        &self,
        source: MemberSource,
        call: wire::MembersFollow,
        timeout: Duration,
    ) -> BoxFuture<'static, MembersResponse>;
}

/// The links of a real node.
#[derive(Clone)]
pub(super) struct LinkedSources {
    pub nodes: Arc<dyn NodeClient>,
    pub peers: NodeLinks,
    pub sockets: Arc<GossipSockets>,
}

impl MemberSources for LinkedSources {
    fn request(
        &self,
        source: MemberSource,
        call: wire::MembersFollow,
        timeout: Duration,
    ) -> BoxFuture<'static, MembersResponse> {
        let Self {
            nodes,
            peers,
            sockets,
        } = self.clone();
        Box::pin(async move {
            match source {
                MemberSource::Node(node) => nodes.request(node, &call, timeout).await.ok(),
                MemberSource::Address(address) => {
                    sockets.advertise_cluster(address).await;
                    peers
                        .request_at_address(&address.to_string(), &call, timeout)
                        .await
                        .ok()
                }
            }
        })
    }
}

/// The task that keeps a gateway's view up to date by polling its home node.
pub(super) struct MemberFollower {
    config: MembershipConfig,
    channels: GossipChannels,
    sources: Box<dyn MemberSources>,
    announcement: Arc<NodeAnnouncement>,
    /// The version of `announcement`. It increases with each change and each new home node, so that
    /// other nodes can tell which home node has the latest announcement.
    version: u64,
    members: FollowedMembers,
    home: Option<HomeNode>,
    homeless_since: Instant,
    /// When members last changed, or a node was last probed.
    active_at: Instant,
    /// The position in a node's feed. `None` if `members` does not mirror any single node.
    cursor: Option<FeedCursor>,
    /// The in-flight call to the home node.
    call: Option<BoxFuture<'static, MembersResponse>>,
    probes: FuturesUnordered<BoxFuture<'static, (MemberSource, MembersResponse)>>,
    /// The round-robin counter for probes. It starts at random, so that the gateways spread over
    /// the storage nodes.
    rotation: usize,
}

#[derive(Debug, Clone, Copy)]
struct HomeNode {
    node: NodeId,
    has_responded: bool,
    /// The announcement version that the last call carried.
    sent_version: u64,
    /// The announcement version that the home node has confirmed, or 0.
    confirmed_version: u64,
}

/// How far this gateway has followed a node. After a failed call, it can resume there.
#[derive(Debug, Clone, Copy)]
struct FeedCursor {
    node: NodeId,
    node_start: u64,
    /// The last of its changes that is known here.
    upto: u64,
}

impl MemberFollower {
    pub fn new(
        config: MembershipConfig,
        mut channels: GossipChannels,
        sources: Box<dyn MemberSources>,
    ) -> Self {
        let announcement = Arc::new(channels.announcement.borrow_and_update().clone());
        Self {
            homeless_since: channels.time.now(),
            active_at: channels.time.now(),
            config,
            channels,
            sources,
            announcement,
            version: 0,
            members: FollowedMembers::default(),
            home: None,
            cursor: None,
            call: None,
            probes: FuturesUnordered::new(),
            rotation: rand::random::<u16>().into(),
        }
    }

    /// Follows until the tasks stop, or until the node becomes a storage node: then it returns what
    /// gossip needs. `last_sender` has the last address from which gossip has come.
    pub async fn run(
        mut self,
        mut last_sender: watch::Receiver<Option<SocketAddr>>,
    ) -> Option<(MembershipConfig, GossipChannels)> {
        let signal_left_on_drop = self.channels.left.clone().drop_guard();
        let leave = self.channels.leave.clone();
        let mut leave_deadline = std::pin::pin!(
            leave
                .cancelled()
                .then(|()| tokio::time::sleep(LEAVE_TIMEOUT))
        );
        let mut rounds = clock::beats(self.config.tuning.interval);
        let mut calm_rounds = clock::beats(self.config.tuning.interval * ROUNDS_PER_CALM_ROUND);

        self.publish_members();
        while !self.has_left() {
            if self.announcement.role == ViewRole::Storage {
                signal_left_on_drop.disarm();
                self.channels.needs_seeds.send_replace(true);
                return Some((self.config, self.channels));
            }

            let rounds = if self.is_calm() {
                &mut calm_rounds
            } else {
                &mut rounds
            };
            tokio::select! {
                biased;
                () = self.channels.tasks.stopping() => return None,
                () = &mut leave_deadline => break,
                Ok(()) = self.channels.announcement.changed() => self.on_announcement(),
                Some(response) = OptionFuture::from(self.call.as_mut()) => {
                    self.on_response(response);
                }
                Some((source, response)) = self.probes.next() => self.on_probe(source, response),
                Ok(()) = self.channels.storage_nodes.changed() => self.search_for_home(),
                _ = rounds.tick() => self.on_round(),
                Ok(()) = last_sender.changed(), if self.home.is_none() => {
                    let sender = *last_sender.borrow_and_update();
                    self.probe(sender.map(MemberSource::Address));
                }
            }
        }

        let tasks = self.channels.tasks.clone();
        self.call = None;
        self.probes = FuturesUnordered::new();
        drop(signal_left_on_drop);
        tasks.stopping().await;
        None
    }

    /// Whether the rounds have had nothing to do for a while.
    fn is_calm(&self) -> bool {
        let quiet_for = self.channels.time.now().saturating_since(self.active_at);
        self.home.is_some() && quiet_for >= CALM_AFTER
    }

    /// Whether the home node has confirmed that this gateway is leaving.
    fn has_left(&self) -> bool {
        self.announcement.phase == AnnouncedPhase::Leaving
            && self
                .home
                .is_some_and(|home| home.confirmed_version == self.version)
    }

    fn on_announcement(&mut self) {
        self.announcement = Arc::new(self.channels.announcement.borrow_and_update().clone());
        self.version += 1;

        // Replace the call in flight only if it is a long poll. Any other call returns at once, and
        // the next one then carries the new announcement.
        if self
            .home
            .is_some_and(|home| home.confirmed_version == home.sent_version)
        {
            self.call_home();
        }
        self.publish_members();
    }

    /// Starts the next call to the home node. It carries the announcement unless that is confirmed.
    fn call_home(&mut self) {
        let Some(home) = &mut self.home else { return };
        home.sent_version = self.version;

        let caller = wire::Member {
            node_start: self.config.node_start,
            gossip: self.config.advertise.to_string(),
            keys: if home.confirmed_version == self.version {
                Vec::new()
            } else {
                feed::encode_keys(&self.announcement)
            },
            ..wire::Member::default()
        };
        let cursor = self.cursor.filter(|cursor| cursor.node == home.node);
        let (source_start, after) =
            cursor.map_or((0, 0), |cursor| (cursor.node_start, cursor.upto));
        let call = wire::MembersFollow {
            caller: Some(caller),
            version: self.version,
            source_start,
            after,
        };

        let timeout = if home.has_responded {
            feed::LONG_POLL_TIMEOUT + RESPONSE_TIMEOUT
        } else {
            FIRST_RESPONSE_TIMEOUT
        };
        self.call = Some(
            self.sources
                .request(MemberSource::Node(home.node), call, timeout),
        );
    }

    /// Applies the home node's response and calls again, or drops the home node if the call failed.
    fn on_response(&mut self, response: MembersResponse) {
        let now = self.channels.time.now();
        self.call = None;
        let (Some(home), Some(update)) = (self.home.as_mut(), response) else {
            let former_home = self.home.take();
            // A node that responds to a probe, and then refuses, is retried only in a later round.
            if former_home.is_some_and(|home| home.has_responded) {
                self.homeless_since = now;
                self.search_for_home();
            }
            return;
        };

        let is_new_source = self.cursor.is_none_or(|cursor| {
            (cursor.node, cursor.node_start) != (home.node, update.source_start)
        });
        if is_new_source {
            self.members.begin_resync(now);
            // A home node that has just started considers all others dead, so do not believe that
            // for a while.
            self.channels
                .observer
                .on_stall(now, self.config.tuning.interval * STALL_GRACE_ROUNDS);
        }
        if feed::is_full_page(&update) {
            self.members.extend_resync(now);
        }

        self.cursor = Some(FeedCursor {
            node: home.node,
            node_start: update.source_start,
            upto: update.upto,
        });
        home.has_responded = true;
        home.confirmed_version = if update.has_announcement {
            home.sent_version
        } else {
            0
        };

        self.call_home();
        if !update.members.is_empty() {
            self.active_at = now;
            for member in update.members.iter().filter_map(feed::decode) {
                self.members.put(now, member);
            }
            self.publish_members();
        }
    }

    /// Runs the periodic work: the search for a home node, and the expiry of members.
    fn on_round(&mut self) {
        let now = self.channels.time.now();
        self.search_for_home();
        if self.home.is_none() && now.saturating_since(self.homeless_since) >= STORAGE_LOST_AFTER {
            self.members.mark_storage_nodes_dead(now);
            self.cursor = None;
        }

        let needs_seeds = self.home.is_none();
        self.channels
            .needs_seeds
            .send_if_modified(|current| std::mem::replace(current, needs_seeds) != needs_seeds);
        if self.home.is_none() {
            let seeds = self.channels.seeds.borrow().clone();
            let others: Vec<_> = seeds
                .iter()
                .copied()
                .filter(|seed| *seed != self.config.advertise)
                .collect();
            self.probe(self.pick_round_robin(&others).map(MemberSource::Address));
        }

        self.members
            .forget_dead(now, self.config.tuning.forget_dead_after);
        self.publish_members();
    }

    /// Probes one more storage node, unless the home node sees most of them.
    fn search_for_home(&mut self) {
        let live = self.live_storage_nodes();
        let all = &*self.channels.storage_nodes.borrow_and_update() | &live;
        let candidates = match self.home {
            None => all,
            Some(home) if home.has_responded && 2 * live.len() <= all.len() => &all - &live,
            Some(_) => return,
        };

        self.rotation += 1;
        let candidates: Vec<_> = candidates
            .into_iter()
            .filter(|node| *node != self.config.node)
            .collect();
        self.probe(self.pick_round_robin(&candidates).map(MemberSource::Node));
    }

    fn pick_round_robin<T: Copy>(&self, all: &[T]) -> Option<T> {
        all.get(self.rotation.checked_rem(all.len())?).copied()
    }

    /// Requests the list of storage nodes that the source knows.
    fn probe(&mut self, source: Option<MemberSource>) {
        if let Some(source) = source
            && self.probes.len() < MAX_PROBES
        {
            self.active_at = self.channels.time.now();
            let response = self.sources.request(
                source,
                wire::MembersFollow::default(),
                FIRST_RESPONSE_TIMEOUT,
            );
            self.probes
                .push(response.map(move |response| (source, response)).boxed());
        }
    }

    /// Adopts the probed node as home node if it is better, or probes the nodes that an address has
    /// listed.
    fn on_probe(&mut self, source: MemberSource, response: MembersResponse) {
        let Some(update) = response else { return };
        let storage: Vec<_> = update.members.iter().filter_map(feed::decode).collect();

        match source {
            MemberSource::Node(node) => {
                let sees_more = || {
                    storage.iter().filter(|member| member.alive).count()
                        > self.live_storage_nodes().len()
                };
                if self
                    .home
                    .is_none_or(|home| home.has_responded && sees_more())
                {
                    self.set_home(node);
                }
            }
            MemberSource::Address(_) if self.home.is_none() => {
                for member in storage {
                    let node = member.node;
                    if self.members.put_if_later(self.channels.time.now(), member) {
                        self.cursor = None;
                        self.probe(Some(MemberSource::Node(node)));
                    }
                }
                // Publish now, because the links need the new addresses from the view for these
                // probes.
                self.publish_members();
            }
            MemberSource::Address(_) => {}
        }
    }

    fn set_home(&mut self, node: NodeId) {
        tracing::debug!(%node, "this gateway takes a home node");
        if self.home.is_some() {
            self.homeless_since = self.channels.time.now();
        }

        self.version += 1;
        self.home = Some(HomeNode {
            node,
            has_responded: false,
            sent_version: 0,
            confirmed_version: 0,
        });

        self.probes.clear();
        self.call_home();
    }

    fn live_storage_nodes(&self) -> BTreeSet<NodeId> {
        let members = self.channels.members.borrow();
        members
            .live()
            .filter(|member| member.announcement.role == ViewRole::Storage)
            .map(|member| member.node)
            .collect()
    }

    fn publish_members(&mut self) {
        let MembershipConfig {
            node,
            node_start,
            advertise,
            ..
        } = self.config;
        let me = SeenMember {
            node,
            node_start,
            gossip: advertise,
            alive: true,
            announcement: self.announcement.clone(),
        };

        let now = self.channels.time.now();
        let seen = self
            .members
            .seen(now)
            .filter(|member| member.node != node)
            .chain([me])
            .collect();
        self.channels.publish_members(seen);
    }
}
