//! The links to other nodes: made when they are needed, closed when they are idle, and made again
//! when they are lost.
//!
//! Each lane to each node has at most one task that keeps its link. The task dials, publishes the
//! link, waits for its end, and dials again after a pause. It runs while the link is wanted: from
//! the first call that finds no link until some time after the last loss or the last such call. A
//! node that is removed from the directory has no such tasks.
//!
//! The task also ends with an idle link. Otherwise one question to all nodes would leave links
//! between all of them, and their number grows with the square of the nodes. Raft lanes stay open:
//! they measure clocks, and carry elections.
//!
//! If the node's port cannot be reached, the link uses a tunnel (`tunnels`). Meanwhile the task
//! dials the port again and again. When that succeeds, new calls take the direct link, and the
//! tunnel ends with its last call.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::sockets::TcpStream;
use callboard_base::{clock, tasks};
use callboard_proto::peer::{Kind, Reason};
use callboard_types::{ErrorClass, NodeId};
use callboard_util::Instant;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::backoff::DialBackoff;
use super::calls::{CallResult, NotTaken};
use super::config::PeerLane;
use super::counters::one;
use super::dial::{DialTarget, LinkDialError, PeerDialler};
use super::directory::AddressDirectory;
use super::error::{PeerError, PeerFailure};
use super::hello::{NodeIdentity, PeerId};
use super::link::PeerLink;
use super::offset::{ClockOffset, OffsetEstimator};
use super::paths::LinkRoute;
use super::tunnels::{self, PeerTunnels};

pub(super) struct RemoteNodes {
    /// This node.
    own: NodeId,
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

/// One other node.
struct RemoteNode {
    node: NodeId,
    lanes: [LaneSlot; PeerLane::ALL.len()],
    offsets: Arc<Mutex<OffsetEstimator>>,
    /// Cancelled when the node is removed from the directory.
    gone: CancellationToken,
    /// The log has said that the node's port cannot be reached, and not yet that this is over.
    has_warned: AtomicBool,
}

/// A link that was just made.
struct MadeLink {
    link: Arc<PeerLink>,
    peer: PeerId,
    route: LinkRoute,
}

/// Why a link takes no more calls.
#[derive(Debug, Clone, Copy)]
enum LinkEnding {
    Lost,
    /// This node's identity has changed.
    Renewed,
    Idle,
}

impl LinkEnding {
    const fn text(self) -> &'static str {
        match self {
            LinkEnding::Lost => "the link was lost",
            LinkEnding::Renewed => "this node's identity has changed",
            LinkEnding::Idle => "the link was not used",
        }
    }
}

/// One lane to one node.
struct LaneSlot {
    current: watch::Sender<LaneState>,
    demand: Mutex<LaneDemand>,
    /// `None` until the first attempt after a loss has ended.
    route: Mutex<Option<LinkRoute>>,
}

#[derive(Clone)]
enum LaneState {
    /// There is no link, for this reason.
    Down(Arc<str>),
    Up(Arc<PeerLink>),
}

#[derive(Debug, Default)]
struct LaneDemand {
    /// The task that keeps this lane's link is running.
    kept: bool,
    wanted_at: Instant,
    /// Calls that wait for a link.
    waiting: usize,
}

impl RemoteNode {
    fn new(node: NodeId, gone: CancellationToken) -> Arc<Self> {
        let lanes = std::array::from_fn(|_| LaneSlot {
            current: watch::Sender::new(LaneState::Down(Arc::from("not dialled yet"))),
            demand: Mutex::default(),
            route: Mutex::default(),
        });
        Arc::new(Self {
            node,
            lanes,
            offsets: Arc::default(),
            gone,
            has_warned: AtomicBool::new(false),
        })
    }

    /// A tunnel counts first: a direct link may be older than the fault. `None` if no lane is
    /// wanted and was dialled.
    fn route(&self) -> Option<LinkRoute> {
        let wanted = self.lanes.iter().filter(|slot| slot.demand.lock().kept);
        wanted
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

impl LaneSlot {
    fn link(&self) -> Option<Arc<PeerLink>> {
        match &*self.current.borrow() {
            LaneState::Up(link) => Some(link.clone()),
            LaneState::Down(_) => None,
        }
    }

    fn down(&self, why: &str) {
        self.current.send_replace(LaneState::Down(Arc::from(why)));
    }

    /// Notes that the link is wanted. Returns `true` when the caller must start the task that keeps
    /// it.
    fn want(&self) -> bool {
        let mut demand = self.demand.lock();
        demand.wanted_at = clock::monotonic();
        !std::mem::replace(&mut demand.kept, true)
    }

    /// Whether the task that keeps the link continues. If not, the next call starts a new one.
    fn is_still_wanted(&self, redial_for: Duration) -> bool {
        let mut demand = self.demand.lock();
        demand.kept =
            demand.waiting > 0 || demand.wanted_at.saturating_add(redial_for) > clock::monotonic();
        demand.kept
    }
}

/// Cleans up when the task that keeps a lane's link ends for any reason, so that a later call can
/// start a new one.
struct LaneKeeper<'a>(Option<&'a LaneSlot>);

impl LaneKeeper<'_> {
    /// The task has ended because the link is no longer wanted. A new task may already run, so
    /// there is nothing to clean up.
    fn not_wanted(mut self) {
        self.0 = None;
    }
}

impl Drop for LaneKeeper<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.0 {
            if let Some(link) = slot.link() {
                link.retire();
            }
            slot.down("the link is no longer kept");
            *slot.route.lock() = None;
            slot.demand.lock().kept = false;
        }
    }
}

/// One of the calls that wait for a link. Counted until dropped.
struct LinkWaiter<'a>(&'a LaneSlot);

impl<'a> LinkWaiter<'a> {
    fn take(slot: &'a LaneSlot, most: usize) -> Option<Self> {
        let mut demand = slot.demand.lock();
        if demand.waiting >= most {
            return None;
        }
        demand.waiting += 1;
        Some(Self(slot))
    }
}

impl Drop for LinkWaiter<'_> {
    fn drop(&mut self) {
        self.0.demand.lock().waiting -= 1;
    }
}

impl RemoteNodes {
    pub fn new(
        dialler: PeerDialler,
        directory: AddressDirectory,
        closing: CancellationToken,
    ) -> Arc<Self> {
        let own = dialler.identity.borrow().node;
        Arc::new(Self {
            own,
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
            body,
            timeout,
        } = call;
        if to == self.own {
            return Err(PeerError::NotSent("a node does not call itself".to_owned()));
        }
        self.dialler.fits(lane, &body)?;
        let begun = clock::runtime();
        let deadline = begun + timeout;
        let mut link = self.present(to).and_then(|remote| remote.slot(lane).link());
        let (mut left, mut body) = (timeout, body);
        loop {
            if let Some(link) = &link {
                match link.submit(kind, left, &mut body) {
                    Ok(waiting) => return waiting.until(deadline).await,
                    Err(NotTaken::Full(what)) => {
                        return Err(PeerError::NotSent(format!("too many {what} to node {to}")));
                    }
                    Err(NotTaken::Closed) => {}
                }
            }
            let until = deadline.min(begun + wait);
            link = Some(
                self.wait_for_link(&self.remote(to)?, lane, link.as_ref(), until)
                    .await?,
            );
            left = deadline.saturating_duration_since(clock::runtime());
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

    /// Calls need a link to the node, and there is none.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        let remotes = self.remotes.read();
        let Some(remote) = remotes.get(&node) else {
            return false;
        };
        // A link for bulk data says little: its loss is noticed seconds later.
        let slots = [PeerLane::Raft, PeerLane::Calls].map(|lane| remote.slot(lane));
        slots.iter().all(|slot| slot.link().is_none())
            && slots.iter().any(|slot| slot.demand.lock().kept)
    }

    pub fn routes(&self) -> BTreeMap<NodeId, LinkRoute> {
        self.remotes
            .read()
            .values()
            .filter_map(|remote| Some((remote.node, remote.route()?)))
            .collect()
    }

    pub fn is_tunnelled(&self, node: NodeId) -> bool {
        self.present(node)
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
        let mut rounds = clock::beats(tunnels::ROUND);
        loop {
            rounds.tick().await;
            for node in self.tunnels().on_round() {
                self.keep_link(node);
            }
        }
    }

    /// Makes a link to the node without a call, or keeps the present one from closing as idle.
    pub fn keep_link(self: &Arc<Self>, node: NodeId) {
        if node != self.own
            && let Ok(remote) = self.remote(node)
        {
            match remote.slot(PeerLane::Calls).link() {
                Some(link) => link.note_use(),
                None if self.closing.is_cancelled() => {}
                None => self.want(&remote, PeerLane::Calls),
            }
        }
    }

    /// Notes that a link is wanted, and starts the task that keeps it if none runs.
    fn want(self: &Arc<Self>, remote: &Arc<RemoteNode>, lane: PeerLane) {
        if remote.slot(lane).want() {
            let keep = self.clone().keep(remote.clone(), lane);
            self.dialler
                .tasks
                .spawn(tasks::TaskKind::Work, "peer-keeper", keep);
        }
    }

    /// The entry of a node that was called before, unless the directory has removed the node since.
    fn present(&self, node: NodeId) -> Option<Arc<RemoteNode>> {
        let remotes = self.remotes.read();
        remotes
            .get(&node)
            .filter(|remote| !remote.gone.is_cancelled())
            .cloned()
    }

    fn remote(&self, node: NodeId) -> Result<Arc<RemoteNode>, PeerError> {
        if let Some(remote) = self.present(node) {
            return Ok(remote);
        }
        let Some(gone) = self.directory.presence(node) else {
            return Err(PeerError::NotSent(format!(
                "no address of node {node} is known"
            )));
        };
        let mut remotes = self.remotes.write();
        remotes.retain(|_, remote| !remote.gone.is_cancelled());
        Ok(remotes
            .entry(node)
            .or_insert_with(|| RemoteNode::new(node, gone))
            .clone())
    }

    /// Waits for a link other than `past`, which takes no new calls.
    async fn wait_for_link(
        self: &Arc<Self>,
        remote: &Arc<RemoteNode>,
        lane: PeerLane,
        past: Option<&Arc<PeerLink>>,
        until: tokio::time::Instant,
    ) -> Result<Arc<PeerLink>, PeerError> {
        if self.closing.is_cancelled() {
            return Err(PeerError::NotSent("this node is stopping".to_owned()));
        }
        let slot = remote.slot(lane);
        let Some(_place) = LinkWaiter::take(slot, self.dialler.config.lane(lane).queued_calls)
        else {
            return Err(PeerError::NotSent(format!(
                "too many calls wait for a link to {}",
                remote.node
            )));
        };
        self.want(remote, lane);
        let mut current = slot.current.subscribe();
        let another = current.wait_for(|current| match current {
            LaneState::Up(link) => past.is_none_or(|past| !Arc::ptr_eq(past, link)),
            LaneState::Down(_) => false,
        });
        let link = tokio::select! {
            biased;
            () = self.closing.cancelled() => None,
            () = remote.gone.cancelled() => None,
            another = tokio::time::timeout_at(until, another) => match another {
                Ok(Ok(current)) => match &*current {
                    LaneState::Up(link) => Some(link.clone()),
                    LaneState::Down(_) => None,
                },
                Ok(Err(_)) | Err(_) => None,
            },
        };
        link.ok_or_else(|| {
            let why = match &*slot.current.borrow() {
                LaneState::Down(why) => why.to_string(),
                LaneState::Up(_) => "the link takes no new calls".to_owned(),
            };
            PeerError::NotSent(format!("no link to {}: {why}", remote.node))
        })
    }

    /// Keeps the link of one lane to one node while it is wanted.
    async fn keep(self: Arc<Self>, remote: Arc<RemoteNode>, lane: PeerLane) {
        let keeper = LaneKeeper(Some(remote.slot(lane)));
        tokio::select! {
            biased;
            () = self.closing.cancelled() => {}
            () = remote.gone.cancelled() => {}
            () = self.keep_dialling(&remote, lane) => keeper.not_wanted(),
        }
    }

    async fn keep_dialling(&self, remote: &RemoteNode, lane: PeerLane) {
        let (config, slot) = (&self.dialler.config, remote.slot(lane));
        let mut backoff = DialBackoff::new(config.backoff_shortest, config.backoff_longest);
        let mut identity = self.dialler.identity.subscribe();
        let mut addresses = self.directory.changes();
        let mut last_refusal = None;
        let mut lost_one = false;
        *slot.route.lock() = None;
        while slot.is_still_wanted(config.redial_for) {
            identity.mark_unchanged();
            addresses.mark_unchanged();
            match self.connect(remote, lane).await {
                Ok(first) => {
                    if lost_one {
                        one(&self.dialler.counting.reconnects);
                    }
                    last_refusal = None;
                    let made = clock::runtime();
                    let ending = self.hold(remote, lane, first, &mut identity).await;
                    *slot.route.lock() = None;
                    slot.down(ending.text());
                    // A call that has found the link closed waits by now, or starts the next task.
                    if matches!(ending, LinkEnding::Idle) && !slot.is_still_wanted(Duration::ZERO) {
                        return;
                    }
                    slot.want();
                    if made.elapsed() >= config.held_after {
                        backoff.held();
                    }
                    lost_one = matches!(ending, LinkEnding::Lost);
                    if !lost_one {
                        continue;
                    }
                    self.tunnels().note_fault();
                }
                Err(error) => {
                    one(&self.dialler.counting.dials_failed);
                    slot.down(error.text());
                    let before = slot.route.lock().replace(LinkRoute::Unreachable);
                    if before.is_none() {
                        self.tunnels().note_fault();
                    }
                    report(remote.node, lane, error, &mut last_refusal);
                }
            }
            tokio::select! {
                biased;
                () = tokio::time::sleep(backoff.failed()) => {}
                // With a new address or a new identity the next attempt may succeed.
                _ = addresses.changed() => {}
                _ = identity.changed() => {}
            }
        }
    }

    /// Offers a link to calls until it ends, and replaces a tunnel when the port can be reached
    /// again.
    async fn hold(
        &self,
        remote: &RemoteNode,
        lane: PeerLane,
        mut made: MadeLink,
        identity: &mut watch::Receiver<Arc<NodeIdentity>>,
    ) -> LinkEnding {
        let slot = remote.slot(lane);
        let ending = loop {
            *slot.route.lock() = Some(made.route);
            slot.current.send_replace(LaneState::Up(made.link.clone()));
            let direct = tokio::select! {
                biased;
                () = made.link.ended() => break LinkEnding::Lost,
                () = made.link.leaving() => break LinkEnding::Lost,
                // The new identity must be sent in a new hello, so the link is made again.
                changed = identity.changed() => break changed.map_or(LinkEnding::Lost, |()| LinkEnding::Renewed),
                () = made.link.idle(self.dialler.config.idle_for), if lane != PeerLane::Raft => break LinkEnding::Idle,
                direct = self.dial_until_direct(remote, lane, &made), if made.route.is_tunnel() => direct,
            };
            made.link.retire();
            made = direct;
        };
        made.link.retire();
        ending
    }

    /// Dials the port of a node that answers through a tunnel. It warns only when this fails too:
    /// the first failure may have been that of a busy or starting node.
    async fn dial_until_direct(
        &self,
        remote: &RemoteNode,
        lane: PeerLane,
        tunnelled: &MadeLink,
    ) -> MadeLink {
        loop {
            tokio::time::sleep(self.dialler.config.backoff_longest).await;
            let error = match self.dial(remote, lane).await {
                Ok(direct) => return direct,
                Err(error) => error,
            };
            if !remote.has_warned.swap(true, Ordering::Relaxed) {
                let (peer, addresses) = (
                    &tunnelled.peer,
                    self.directory.addresses(remote.node).join(", "),
                );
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
    ) -> Result<MadeLink, LinkDialError> {
        // Another lane has found the port closed, so this one does not wait for it.
        if self.is_tunnelled(remote.node)
            && let Some(made) = self.dial_tunnel(remote, lane).await
        {
            return Ok(made);
        }
        match self.dial(remote, lane).await {
            Err(error @ LinkDialError::Failed(_)) => {
                self.dial_tunnel(remote, lane).await.ok_or(error)
            }
            answered @ (Ok(_) | Err(LinkDialError::Refused(_))) => answered,
        }
    }

    async fn dial_tunnel(&self, remote: &RemoteNode, lane: PeerLane) -> Option<MadeLink> {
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
        tracing::debug!(%peer, lane = lane.name(), ?route, "a link was made through a tunnel");
        Some(MadeLink { link, peer, route })
    }

    async fn dial(&self, remote: &RemoteNode, lane: PeerLane) -> Result<MadeLink, LinkDialError> {
        let mut last = LinkDialError::Failed("no address is known".to_owned());
        for address in self.directory.addresses(remote.node) {
            let target = DialTarget {
                address: &address,
                node: Some(remote.node),
                lane,
            };
            match self.dialler.dial(target, &remote.offsets).await {
                Ok((link, peer)) => {
                    tracing::debug!(%peer, lane = lane.name(), address, "a link was made");
                    if remote.has_warned.swap(false, Ordering::Relaxed) {
                        tracing::info!("this node can connect to {peer} at TCP {address} again");
                    }
                    return Ok(MadeLink {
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
                    last = error;
                }
            }
        }
        Err(last)
    }
}

impl PeerDialler {
    /// Checks that the lane takes a body of this length.
    pub fn fits(&self, lane: PeerLane, body: &Bytes) -> Result<(), PeerError> {
        let most = self.config.lane(lane).max_body;
        if body.len() <= most {
            return Ok(());
        }
        let text = format!(
            "the body has {} bytes, and at most {most} are allowed",
            body.len()
        );
        Err(PeerError::Refused(PeerFailure::transport(
            ErrorClass::Rejected,
            text,
        )))
    }
}

/// Logs once why a node refuses this one or is refused. The part of the node that watches its peers
/// logs that one cannot be reached.
fn report(node: NodeId, lane: PeerLane, error: LinkDialError, last: &mut Option<String>) {
    match error {
        LinkDialError::Failed(why) => {
            tracing::debug!(%node, lane = lane.name(), why, "no link could be made")
        }
        LinkDialError::Refused(refusal)
            if matches!(refusal.reason, Reason::WrongNode | Reason::SameNode) =>
        {
            tracing::debug!(%node, lane = lane.name(), why = %refusal, "another node answers at this address");
        }
        LinkDialError::Refused(refusal) => {
            if last.as_deref() != Some(refusal.text.as_str()) {
                tracing::warn!(%node, lane = lane.name(), why = %refusal, "there is no link to a node: one side refuses the other");
                *last = Some(refusal.text);
            }
        }
    }
}
