//! Manages the links to other nodes: opens them on demand, closes idle ones, and redials lost ones.
//!
//! A *lane* is one of the three links to a node: for Raft, for calls, and for bulk data. Each lane
//! has at most one *keeper* task. The keeper dials, publishes the link, waits for its end, and
//! redials after a backoff. It runs while the link is wanted: from the first call that finds no
//! link until some time after the last loss or the last such call. A node that is removed from the
//! address directory has no keepers.
//!
//! The keeper also ends when its link is idle. Otherwise one query to all nodes would leave links
//! between all of them, and their number grows with the square of the nodes. Raft lanes stay open:
//! they measure clocks, and carry elections.
//!
//! If the node's port cannot be reached, the link uses a tunnel over other links (`tunnels`).
//! Meanwhile the keeper keeps dialling the port. When that succeeds, new calls take the direct
//! link, and the tunnel ends with its last call.

mod lane;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::sockets::TcpStream;
use callboard_base::{clock, tasks};
use callboard_proto::peer::{Kind, Reason};
use callboard_types::{Backoff, ErrorClass, NodeId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::lane::{LaneKeeperGuard, LaneSlot, LaneState, LinkWaiter};
use super::calls::{CallResult, CallSubmitError};
use super::config::PeerLane;
use super::counters::increment;
use super::dial::{DialTarget, DialledPeer, LinkDialError, PeerDialler};
use super::directory::AddressDirectory;
use super::error::{PeerError, PeerFailure};
use super::hello::NodeIdentity;
use super::link::PeerLink;
use super::offset::{ClockOffset, OffsetEstimator};
use super::paths::LinkRoute;
use super::tunnels::{self, PeerTunnels};
use crate::mtls::until_expired;

/// The outbound links of this node, by peer and lane.
pub(super) struct RemoteNodes {
    /// This node.
    local: NodeId,
    dialler: PeerDialler,
    directory: AddressDirectory,
    closing: CancellationToken,
    remotes: RwLock<HashMap<NodeId, Arc<RemoteNode>>>,
}

/// A call to another node.
pub(super) struct OutgoingCall {
    pub kind: Kind,
    pub body: Bytes,
    pub timeout: Duration,
}

/// The lanes to one other node, and its clock offset.
struct RemoteNode {
    node: NodeId,
    lanes: [LaneSlot; PeerLane::ALL.len()],
    offsets: Arc<Mutex<OffsetEstimator>>,
    /// Cancelled when the node is removed from the directory.
    removed: CancellationToken,
    /// Whether the node's port was logged as unreachable, and has not been reached since.
    has_warned: AtomicBool,
}

/// A newly established link.
struct EstablishedLink {
    link: Arc<PeerLink>,
    peer: DialledPeer,
    route: LinkRoute,
}

/// Why a link takes no more calls.
#[derive(Debug, Clone, Copy)]
enum LinkEnding {
    Lost,
    /// This node's identity has changed.
    IdentityChanged,
    /// The other node is an enrolled gateway, and must show its renewed certificate.
    CertificateExpired,
    Idle,
}

impl LinkEnding {
    const fn text(self) -> &'static str {
        match self {
            LinkEnding::Lost => "the link was lost",
            LinkEnding::IdentityChanged => "this node's identity has changed",
            LinkEnding::CertificateExpired => "the certificate of the node has expired",
            LinkEnding::Idle => "the link was not used",
        }
    }
}

impl RemoteNode {
    fn new(node: NodeId, removed: CancellationToken) -> Arc<Self> {
        let lanes = std::array::from_fn(|_| LaneSlot {
            current: watch::Sender::new(LaneState::Down(Arc::from("not dialled yet"))),
            demand: Mutex::default(),
            route: Mutex::default(),
        });
        Arc::new(Self {
            node,
            lanes,
            offsets: Arc::default(),
            removed,
            has_warned: AtomicBool::new(false),
        })
    }

    /// Returns how the node is reached, or `None` if no wanted lane has finished an attempt to
    /// dial.
    ///
    /// A tunnel takes precedence, because a direct link may date from before the port was blocked.
    fn route(&self) -> Option<LinkRoute> {
        let wanted_lanes = self
            .lanes
            .iter()
            .filter(|slot| slot.demand.lock().has_keeper);
        wanted_lanes
            .filter_map(|slot| *slot.route.lock())
            .min_by_key(|route| match route {
                LinkRoute::Relayed(_) | LinkRoute::CallBack => 0,
                LinkRoute::Direct => 1,
                LinkRoute::Unreachable => 2,
            })
    }

    fn slot(&self, lane: PeerLane) -> &LaneSlot {
        &self.lanes[lane as usize]
    }
}

impl RemoteNodes {
    pub fn new(
        dialler: PeerDialler,
        directory: AddressDirectory,
        closing: CancellationToken,
    ) -> Arc<Self> {
        let local = dialler.identity.borrow().node;
        Arc::new(Self {
            local,
            dialler,
            directory,
            closing,
            remotes: RwLock::default(),
        })
    }

    pub fn directory(&self) -> &AddressDirectory {
        &self.directory
    }

    /// Calls a node. `wait` is the longest time to wait for a missing link.
    pub async fn call(
        self: &Arc<Self>,
        to: NodeId,
        lane: PeerLane,
        call: OutgoingCall,
        wait: Duration,
    ) -> CallResult {
        let OutgoingCall {
            kind,
            mut body,
            timeout,
        } = call;
        if to == self.local {
            return Err(PeerError::NotSent("a node does not call itself".to_owned()));
        }
        self.dialler.check_body_size(lane, &body)?;

        let started = clock::runtime();
        let deadline = started + timeout;
        let mut link = self
            .find_remote(to)
            .and_then(|remote| remote.slot(lane).link());
        let mut remaining = timeout;

        loop {
            if let Some(link) = &link {
                match link.submit(kind, remaining, &mut body) {
                    Ok(reply) => return reply.wait_until(deadline).await,
                    Err(CallSubmitError::Full(resource)) => {
                        return Err(PeerError::NotSent(format!(
                            "too many {resource} to node {to}"
                        )));
                    }
                    Err(CallSubmitError::Closed) => {}
                }
            }

            let until = deadline.min(started + wait);
            link = Some(
                self.wait_for_link(&self.get_or_add_remote(to)?, lane, link.as_ref(), until)
                    .await?,
            );
            remaining = deadline.saturating_duration_since(clock::runtime());
        }
    }

    pub fn clock_offset(&self, node: NodeId) -> Option<ClockOffset> {
        let offsets = self.remotes.read().get(&node)?.offsets.clone();
        offsets.lock().best(clock::monotonic())
    }

    pub fn is_connected(&self, node: NodeId, lane: PeerLane) -> bool {
        self.remotes
            .read()
            .get(&node)
            .is_some_and(|remote| remote.slot(lane).link().is_some())
    }

    /// Whether calls need a link to the node, and there is none.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        let remotes = self.remotes.read();
        let Some(remote) = remotes.get(&node) else {
            return false;
        };

        // A link for bulk data says little: its loss is noticed seconds later.
        let slots = [PeerLane::Raft, PeerLane::Calls].map(|lane| remote.slot(lane));
        slots.iter().all(|slot| slot.link().is_none())
            && slots.iter().any(|slot| slot.demand.lock().has_keeper)
    }

    pub fn routes(&self) -> BTreeMap<NodeId, LinkRoute> {
        self.remotes
            .read()
            .values()
            .filter_map(|remote| Some((remote.node, remote.route()?)))
            .collect()
    }

    pub fn is_tunnelled(&self, node: NodeId) -> bool {
        self.find_remote(node)
            .and_then(|remote| remote.route())
            .is_some_and(LinkRoute::is_tunnel)
    }

    pub fn tunnels(&self) -> &PeerTunnels {
        &self.dialler.tunnels
    }

    pub async fn tunnel(&self, node: NodeId) -> Option<(TcpStream, LinkRoute)> {
        self.tunnels()
            .open(node, self.dialler.config.connect_timeout)
            .await
    }

    /// Runs the rounds of the tunnels, and makes the links that their paths may need. Never
    /// returns.
    pub async fn run_tunnels(self: &Arc<Self>) {
        let mut rounds = clock::beats(tunnels::ROUND_INTERVAL);
        loop {
            rounds.tick().await;
            for node in self.tunnels().on_round() {
                self.keep_link(node);
            }
        }
    }

    /// Makes a link to the node without a call, or keeps the present one from closing as idle.
    pub fn keep_link(self: &Arc<Self>, node: NodeId) {
        if node != self.local
            && let Ok(remote) = self.get_or_add_remote(node)
        {
            match remote.slot(PeerLane::Calls).link() {
                Some(link) => link.mark_used(),
                None if self.closing.is_cancelled() => {}
                None => self.ensure_keeper(&remote, PeerLane::Calls),
            }
        }
    }

    /// Records that a link is wanted, and starts its keeper if none runs.
    fn ensure_keeper(self: &Arc<Self>, remote: &Arc<RemoteNode>, lane: PeerLane) {
        if remote.slot(lane).mark_wanted() {
            let keeper = self.clone().run_keeper(remote.clone(), lane);
            self.dialler
                .tasks
                .spawn(tasks::TaskKind::Work, "peer-keeper", keeper);
        }
    }

    /// Returns the entry of a node that was called before, unless the directory has removed the
    /// node since.
    fn find_remote(&self, node: NodeId) -> Option<Arc<RemoteNode>> {
        let remotes = self.remotes.read();
        remotes
            .get(&node)
            .filter(|remote| !remote.removed.is_cancelled())
            .cloned()
    }

    fn get_or_add_remote(&self, node: NodeId) -> Result<Arc<RemoteNode>, PeerError> {
        if let Some(remote) = self.find_remote(node) {
            return Ok(remote);
        }
        let Some(removed) = self.directory.removal_token(node) else {
            return Err(PeerError::NotSent(format!(
                "no address of node {node} is known"
            )));
        };

        let mut remotes = self.remotes.write();
        remotes.retain(|_, remote| !remote.removed.is_cancelled());
        Ok(remotes
            .entry(node)
            .or_insert_with(|| RemoteNode::new(node, removed))
            .clone())
    }

    /// Waits for a link other than `retired`, which takes no new calls.
    async fn wait_for_link(
        self: &Arc<Self>,
        remote: &Arc<RemoteNode>,
        lane: PeerLane,
        retired: Option<&Arc<PeerLink>>,
        until: tokio::time::Instant,
    ) -> Result<Arc<PeerLink>, PeerError> {
        if self.closing.is_cancelled() {
            return Err(PeerError::NotSent("this node is stopping".to_owned()));
        }

        let slot = remote.slot(lane);
        let Some(_waiter) = LinkWaiter::try_new(slot, self.dialler.config.lane(lane).queued_calls)
        else {
            return Err(PeerError::NotSent(format!(
                "too many calls wait for a link to {}",
                remote.node
            )));
        };

        self.ensure_keeper(remote, lane);
        let mut current = slot.current.subscribe();
        let next_link = current.wait_for(|current| match current {
            LaneState::Up(link) => retired.is_none_or(|retired| !Arc::ptr_eq(retired, link)),
            LaneState::Down(_) => false,
        });
        let link = tokio::select! {
            biased;
            () = self.closing.cancelled() => None,
            () = remote.removed.cancelled() => None,
            next_link = tokio::time::timeout_at(until, next_link) => match next_link {
                Ok(Ok(current)) => match &*current {
                    LaneState::Up(link) => Some(link.clone()),
                    LaneState::Down(_) => None,
                },
                Ok(Err(_)) | Err(_) => None,
            },
        };

        link.ok_or_else(|| {
            let reason = match &*slot.current.borrow() {
                LaneState::Down(reason) => reason.to_string(),
                LaneState::Up(_) => "the link takes no new calls".to_owned(),
            };
            PeerError::NotSent(format!("no link to {}: {reason}", remote.node))
        })
    }

    /// Keeps the link of one lane to one node while it is wanted.
    async fn run_keeper(self: Arc<Self>, remote: Arc<RemoteNode>, lane: PeerLane) {
        let guard = LaneKeeperGuard(Some(remote.slot(lane)));
        tokio::select! {
            biased;
            () = self.closing.cancelled() => {}
            () = remote.removed.cancelled() => {}
            () = self.keep_dialling(&remote, lane) => guard.disarm(),
        }
    }

    /// Dials, holds and redials the lane's link until it is no longer wanted.
    async fn keep_dialling(&self, remote: &RemoteNode, lane: PeerLane) {
        let config = &self.dialler.config;
        let slot = remote.slot(lane);
        let mut backoff = Backoff::new(config.min_backoff, config.max_backoff);
        let mut identity = self.dialler.identity.subscribe();
        let mut addresses = self.directory.changes();
        let mut last_refusal = None;
        let mut was_lost = false;
        *slot.route.lock() = None;

        while slot.keep_or_release_keeper(config.redial_for) {
            identity.mark_unchanged();
            addresses.mark_unchanged();
            match self.connect(remote, lane).await {
                Ok(established) => {
                    if was_lost {
                        increment(&self.dialler.counters.reconnects);
                    }
                    last_refusal = None;

                    let connected_at = clock::runtime();
                    let ending = self
                        .offer_link(remote, lane, established, &mut identity)
                        .await;
                    *slot.route.lock() = None;
                    slot.mark_down(ending.text());
                    // Ending here strands no call: one that has found the link closed is either
                    // counted as waiting by now, or starts a new keeper.
                    if matches!(ending, LinkEnding::Idle)
                        && !slot.keep_or_release_keeper(Duration::ZERO)
                    {
                        return;
                    }

                    slot.mark_wanted();
                    // Only a stable link resets the backoff. Otherwise a node that accepts links
                    // and drops them would be dialled in a loop.
                    if connected_at.elapsed() >= config.stable_after {
                        backoff.reset();
                    }
                    was_lost = matches!(ending, LinkEnding::Lost);
                    if !was_lost {
                        continue;
                    }
                    self.tunnels().record_fault();
                }
                Err(error) => {
                    increment(&self.dialler.counters.dials_failed);
                    slot.mark_down(error.text());
                    let previous_route = slot.route.lock().replace(LinkRoute::Unreachable);
                    if previous_route.is_none() {
                        self.tunnels().record_fault();
                    }
                    log_dial_error(remote.node, lane, error, &mut last_refusal);
                }
            }

            tokio::select! {
                biased;
                () = tokio::time::sleep(backoff.next_delay()) => {}
                // With a new address or a new identity the next attempt may succeed.
                _ = addresses.changed() => {}
                _ = identity.changed() => {}
            }
        }
    }

    /// Offers a link to calls until it ends, and replaces a tunnel when the port can be reached
    /// again.
    async fn offer_link(
        &self,
        remote: &RemoteNode,
        lane: PeerLane,
        mut active: EstablishedLink,
        identity: &mut watch::Receiver<Arc<NodeIdentity>>,
    ) -> LinkEnding {
        let slot = remote.slot(lane);
        let ending = loop {
            *slot.route.lock() = Some(active.route);
            slot.current
                .send_replace(LaneState::Up(active.link.clone()));
            let direct = tokio::select! {
                biased;
                () = active.link.ended() => break LinkEnding::Lost,
                () = active.link.leaving() => break LinkEnding::Lost,
                // The new identity must be sent in a new hello, so the link is made again.
                changed = identity.changed() => {
                    break changed.map_or(LinkEnding::Lost, |()| LinkEnding::IdentityChanged);
                }
                () = until_expired(active.peer.gateway.as_ref()) => {
                    break LinkEnding::CertificateExpired;
                }
                () = active.link.idle(self.dialler.config.idle_timeout), if lane != PeerLane::Raft => {
                    break LinkEnding::Idle;
                }
                direct = self.dial_until_direct(remote, lane, &active),
                    if active.route.is_tunnel() => direct,
            };

            active.link.retire();
            active = direct;
        };

        active.link.retire();
        ending
    }

    /// Redials the port of a node that is reached through a tunnel, until that succeeds.
    ///
    /// It warns only when a redial fails too: the first failure may have been that of a busy or
    /// starting node.
    async fn dial_until_direct(
        &self,
        remote: &RemoteNode,
        lane: PeerLane,
        tunnelled: &EstablishedLink,
    ) -> EstablishedLink {
        loop {
            tokio::time::sleep(self.dialler.config.max_backoff).await;
            let error = match self.dial(remote, lane).await {
                Ok(direct) => return direct,
                Err(error) => error,
            };

            if !remote.has_warned.swap(true, Ordering::Relaxed) {
                let peer = &tunnelled.peer.id;
                let addresses = self.directory.addresses(remote.node).join(", ");
                tracing::warn!(
                    why = error.text(),
                    "this node cannot connect to {peer} at TCP {addresses}, although that node \
                     runs; calls to it use other links. Check the firewall"
                );
            }
        }
    }

    /// Makes a link, directly or through a tunnel. The error is that of the direct attempt.
    async fn connect(
        &self,
        remote: &RemoteNode,
        lane: PeerLane,
    ) -> Result<EstablishedLink, LinkDialError> {
        // If another lane has found the port closed, try a tunnel first, instead of waiting for the
        // direct attempt to fail.
        if self.is_tunnelled(remote.node)
            && let Some(established) = self.dial_tunnel(remote, lane).await
        {
            return Ok(established);
        }

        match self.dial(remote, lane).await {
            Err(error @ LinkDialError::Failed(_)) => {
                self.dial_tunnel(remote, lane).await.ok_or(error)
            }
            result @ (Ok(_) | Err(LinkDialError::Refused(_))) => result,
        }
    }

    async fn dial_tunnel(&self, remote: &RemoteNode, lane: PeerLane) -> Option<EstablishedLink> {
        let (stream, route) = self.tunnel(remote.node).await?;
        let address = self
            .directory
            .addresses(remote.node)
            .into_iter()
            .next()
            .unwrap_or_default();
        let target = DialTarget {
            address: &address,
            node: Some(remote.node),
            lane,
        };

        let (link, peer) = self
            .dialler
            .dial_through(Some(stream), target, &remote.offsets)
            .await
            .ok()?;
        let id = &peer.id;
        tracing::debug!(peer = %id, lane = lane.name(), ?route, "a link was made through a tunnel");
        Some(EstablishedLink { link, peer, route })
    }

    /// Tries the node's addresses in order, and forgets those at which a different node responds. The
    /// error is that of the best address.
    async fn dial(
        &self,
        remote: &RemoteNode,
        lane: PeerLane,
    ) -> Result<EstablishedLink, LinkDialError> {
        let mut first_error = None;
        for address in self.directory.addresses(remote.node) {
            let target = DialTarget {
                address: &address,
                node: Some(remote.node),
                lane,
            };
            match self.dialler.dial(target, &remote.offsets).await {
                Ok((link, peer)) => {
                    let id = &peer.id;
                    tracing::debug!(peer = %id, lane = lane.name(), address, "a link was made");
                    if remote.has_warned.swap(false, Ordering::Relaxed) {
                        tracing::info!("this node can connect to {id} at TCP {address} again");
                    }
                    return Ok(EstablishedLink {
                        link,
                        peer,
                        route: LinkRoute::Direct,
                    });
                }
                Err(error) => {
                    if let LinkDialError::Refused(refusal) = &error
                        && matches!(refusal.reason, Reason::WrongNode | Reason::SameNode)
                    {
                        self.directory.forget(remote.node, &address);
                    }
                    first_error.get_or_insert(error);
                }
            }
        }

        Err(first_error.unwrap_or_else(|| LinkDialError::Failed("no address is known".to_owned())))
    }
}

impl PeerDialler {
    /// Checks that the lane takes a body of this length.
    pub fn check_body_size(&self, lane: PeerLane, body: &Bytes) -> Result<(), PeerError> {
        let max_body = self.config.lane(lane).max_body;
        if body.len() <= max_body {
            return Ok(());
        }

        let text = format!(
            "the body has {} bytes, and at most {max_body} are allowed",
            body.len()
        );
        Err(PeerError::Refused(PeerFailure::transport(
            ErrorClass::Rejected,
            text,
        )))
    }
}

/// Logs a failed dial, and warns only once about the same refusal.
///
/// An unreachable node is reported by the part of the node that watches its peers.
fn log_dial_error(
    node: NodeId,
    lane: PeerLane,
    error: LinkDialError,
    last_refusal: &mut Option<String>,
) {
    match error {
        LinkDialError::Failed(reason) => {
            tracing::debug!(%node, lane = lane.name(), why = reason, "no link could be made")
        }
        LinkDialError::Refused(refusal)
            if matches!(refusal.reason, Reason::WrongNode | Reason::SameNode) =>
        {
            tracing::debug!(
                %node,
                lane = lane.name(),
                why = %refusal,
                "another node answers at this address"
            );
        }
        LinkDialError::Refused(refusal) => {
            if last_refusal.as_deref() != Some(refusal.text.as_str()) {
                tracing::warn!(
                    %node,
                    lane = lane.name(),
                    why = %refusal,
                    "there is no link to a node: one side refuses the other"
                );
                *last_refusal = Some(refusal.text);
            }
        }
    }
}
