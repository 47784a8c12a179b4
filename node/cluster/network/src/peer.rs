//! Links between nodes: calls with a response, over streams that stay open.
//!
//! A call has a kind, a body and a timeout, and gets a response. [`PeerRequest`] says what the
//! bodies of a kind mean. When several frames wait, they share one message. This makes a long-lived
//! stream about ten times as fast as one request per call.
//!
//! **What may have happened.** After a failure the caller must know whether the other node can have
//! seen the call ([`PeerError`]). One place decides that: a frame leaves this node's own queue
//! under the same lock under which the end of a link is handled (`calls`, `outbox`). A call that is
//! still in the queue then was certainly *not sent*. A call that was handed to the stream is
//! *lost*. This module never repeats a call.
//!
//! **Lanes.** Each pair of nodes has up to three links in each direction: for messages of the Raft
//! groups, for calls, and for bulk data. Each link has its own connection, so a slow reader or a
//! large body on one does not delay the others. Within a lane a large body is sent in parts,
//! between the frames of other calls.
//!
//! **Identity.** Each link begins with a *hello* from both sides, which names the node and its
//! cluster (`hello`). A node of a different cluster is refused before any call is sent. Addresses
//! are hints ([`AddressDirectory`]): if a different node responds at an address, the address is
//! forgotten.
//!
//! **Senders.** An *enrolled gateway* gets its certificate from a storage node (`enrolment`), and
//! may belong to an attacker. It can be no other node than its certificate says, and sends only the
//! calls whose declarations allow it (`senders`). Its responses have a limit, too (`backlog`).
//!
//! **Limits.** Calls and bytes in the queue, calls in flight, bodies, running handlers, connections
//! and links each have a limit ([`PeerConfig`]). A call that would exceed one fails immediately and
//! does not wait.
//!
//! **Loss.** HTTP/2 pings find a dead link within a few seconds. Its calls end at once, and the
//! node is dialled again with exponential backoff. A call that finds no link waits for one, for a
//! short time.
//!
//! **Idle links.** The first call makes a link. A link without calls closes within a minute, unless
//! it is a Raft lane.
//!
//! **Closed ports.** If a node cannot be dialled, its link uses a tunnel: a byte stream over the
//! links that exist, in either direction and through other members (`tunnels`, `paths`). Callers
//! see no difference.
//!
//! Files: `remote` keeps the links to other nodes, `dial` makes a link to an address, and `link` is
//! its dialling side over the pure `calls`. `server` accepts links, and `session` is the accepting
//! side over the pure `assembly`. Both sides write through `outbox`. `handshake` comes before the
//! link: encryption and certificates ([`crate::mtls`]). This module has no retries and does not
//! decide which nodes are alive.
//! Modules:
//!
//! - Dialling: `remote` keeps the links to other nodes, `directory` has their addresses, `dial`
//!   opens a link, and `link` drives it with the table in `calls`.
//! - Accepting: `server` accepts links, `session` serves one, and `handlers` routes its calls.
//!   `requests` serves plain HTTP requests on the same port.
//! - Both sides: `handshake` (encryption and certificates, see [`crate::mtls`]) and `hello` come
//!   first. `outbox` writes frames, `assembly` joins them, and `messages` encodes their bodies.
//! - Tunnels: `tunnels`, `tunnel_end`, `paths`, `carriers` and `reach`.
//! - Checks: `offset` compares clocks, and `processes` detects two processes with one node id.
//!
//! This module does not decide which nodes are alive.

mod assembly;
mod backlog;
mod calls;
mod carriers;
mod config;
mod counters;
mod dial;
mod directory;
mod enrolment;
mod error;
mod handlers;
mod handshake;
mod hello;
mod http2;
mod link;
mod messages;
mod offset;
mod outbox;
mod paths;
mod processes;
mod reach;
mod remote;
mod requests;
mod senders;
mod server;
mod session;
mod traffic;
mod tunnel_end;
mod tunnels;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::sockets::BoundTcp;
use callboard_base::tasks::{self, Tasks};
pub use callboard_proto::peer::Kind;
use callboard_proto::peer::Reason;
use callboard_types::NodeId;
use calls::CallResult;
pub use config::{LaneLimits, MAX_BODY, PeerConfig, PeerLane};
pub use counters::LinkCounts;
use counters::increment;
use dial::{DialTarget, LinkDialError, LinkSecurity, PeerDialler};
pub use directory::AddressDirectory;
pub use enrolment::{EnrolmentFailure, EnrolmentHandler, request_certificate};
pub use error::{PeerError, PeerFailure, TRANSPORT};
pub use handlers::{PeerCall, PeerHandler, PeerHandlers};
use hello::GenerationSeen;
pub use hello::{NodeIdentity, PeerId};
pub use http2::MAX_HEADER_LIST_BYTES;
use link::PeerLink;
pub use messages::{
    BodyCodec, CallCancellation, CodecOrDefault, FieldLimitedBodies, JsonBodies, PeerCallId,
    PeerRefusal, PeerRequest, ProtobufBodies, RefusalOrDefault, StoredBody, UndecodableBody,
};
pub(crate) use messages::{decode_response, encode_request, split_header};
pub use offset::ClockOffset;
pub use paths::LinkRoute;
use processes::LinkedProcesses;
pub use reach::PeerReach;
use remote::{OutgoingCall, RemoteNodes};
pub use requests::{INVOKE_PATH, InvocationHandler, RequestCaller, caller, calling_gateway};
pub use senders::AllowedSenders;
use server::LinkAcceptor;
pub use server::OtherUserCheck;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tunnels::PeerTunnels;

use super::foreign::ForeignContacts;
use super::mtls::SecuredLinks;

/// The links of this node, in both directions. Clones share them.
#[derive(Clone)]
pub struct NodeLinks {
    inner: Arc<NodeLinksInner>,
}

struct NodeLinksInner {
    dialler: PeerDialler,
    remotes: Arc<RemoteNodes>,
    acceptor: LinkAcceptor,
}

impl NodeLinks {
    /// Creates the links of a node.
    ///
    /// A node is dialled on the first call to it, and links are accepted after
    /// [`NodeLinks::serve`]. Neither happens before [`NodeLinks::secure`].
    pub fn new(
        config: PeerConfig,
        identity: NodeIdentity,
        directory: AddressDirectory,
        tasks: Tasks,
    ) -> Self {
        // `closing` stops new calls and lets running ones finish. `cut` ends all links at once.
        let closing = CancellationToken::new();
        let cut = CancellationToken::new();
        let dialler = PeerDialler {
            config: Arc::new(config),
            generation: GenerationSeen::new(identity.recovery_generation),
            tunnels: PeerTunnels::new(identity.node),
            other_users: Arc::default(),
            identity: Arc::new(watch::Sender::new(Arc::new(identity))),
            counters: Arc::default(),
            tasks: tasks.clone(),
            secured: LinkSecurity::default(),
            processes: LinkedProcesses::new(),
            cut: cut.clone(),
            live_links: TaskTracker::new(),
        };
        let remotes = RemoteNodes::new(dialler.clone(), directory.clone(), closing.clone());

        let all_closing = closing.clone();
        let all_cut = cut;
        let stopping = tasks.clone();
        let tunnel_remotes = remotes.clone();
        // One task does the periodic work of the tunnels, and waits for the node's stop on behalf
        // of all links.
        tasks.spawn(tasks::TaskKind::Work, "peer-stop", async move {
            tokio::select! {
                biased;
                () = stopping.stopping() => {}
                () = tunnel_remotes.run_tunnels() => {}
            }
            all_closing.cancel();
            all_cut.cancel();
        });

        let acceptor = LinkAcceptor::new(&dialler, directory, closing);
        Self {
            inner: Arc::new(NodeLinksInner {
                dialler,
                remotes,
                acceptor,
            }),
        }
    }

    /// Sets whether links are encrypted. Must be called before the first link. May be called again
    /// until the node has joined a cluster.
    pub fn secure(&self, secured: Option<SecuredLinks>) {
        *self.inner.dialler.secured.write() = Some(secured);
    }

    /// Returns the TLS settings, or `None` if links are not encrypted, or `secure` was not called
    /// yet.
    pub fn secured(&self) -> Option<SecuredLinks> {
        self.inner.dialler.secured.read().clone().flatten()
    }

    /// Whether every link is encrypted, so that only members get one.
    pub fn is_encrypted(&self) -> bool {
        self.secured()
            .is_some_and(|secured| !secured.is_permissive())
    }

    /// Sets the check that recognises unencrypted connections of other users of this machine, which
    /// are then refused. With `None`, none are refused.
    pub fn refuse_other_users(&self, check: Option<OtherUserCheck>) {
        *self.inner.acceptor.other_users.lock() = check;
    }

    /// Dials all links of this node again, because its certificate has changed. Running calls are
    /// completed.
    pub fn renew(&self) {
        // The links watch the identity, and are dialled again whenever it is marked as changed.
        self.inner.dialler.identity.send_modify(|_| {});
    }

    /// Accepts links on a socket that listens already. Can be called for several sockets.
    ///
    /// # Errors
    ///
    /// The runtime does not accept the socket.
    pub fn serve(&self, listener: impl Into<BoundTcp>, handlers: PeerHandlers) -> io::Result<()> {
        self.inner.acceptor.serve(listener.into(), handlers)
    }

    /// Sends a request to another node, and waits for its response at most for `timeout`.
    ///
    /// # Errors
    ///
    /// As [`NodeLinks::call`]. A response that cannot be decoded counts as `Lost`.
    pub async fn request<R: PeerRequest<L>, L>(
        &self,
        to: NodeId,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, PeerError> {
        let (kind, body) = encode_request::<R, L>(request);
        decode_response::<R, L>(self.call(to, PeerLane::Calls, kind, body, timeout).await?)
    }

    /// Sends a request to the node at `address`: see [`NodeLinks::call_address`].
    ///
    /// # Errors
    ///
    /// As [`NodeLinks::request`].
    pub async fn request_at_address<R: PeerRequest<L>, L>(
        &self,
        address: &str,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, PeerError> {
        let (_peer, response) = self.identify_and_request(address, request, timeout).await?;
        Ok(response)
    }

    /// Sends a request to the node at `address`, and also returns which node has responded.
    ///
    /// # Errors
    ///
    /// As [`NodeLinks::request`].
    pub async fn identify_and_request<R: PeerRequest<L>, L>(
        &self,
        address: &str,
        request: &R,
        timeout: Duration,
    ) -> Result<(PeerId, R::Response), PeerError> {
        let (kind, body) = encode_request::<R, L>(request);
        let (peer, body) = self.call_address(address, kind, body, timeout).await?;
        Ok((peer, decode_response::<R, L>(body)?))
    }

    /// Calls another node and waits for its response, at most for `timeout`.
    ///
    /// # Errors
    ///
    /// Any [`PeerError`]. Only after `NotSent` is it certain that the other node has not seen the
    /// call.
    pub async fn call(
        &self,
        to: NodeId,
        lane: PeerLane,
        kind: Kind,
        body: Bytes,
        timeout: Duration,
    ) -> CallResult {
        let wait = self.inner.dialler.config.connect_wait;
        let call = OutgoingCall {
            kind,
            body,
            timeout,
        };
        self.record_outcome(self.inner.remotes.call(to, lane, call, wait).await)
    }

    /// Calls another node, but waits only briefly for a missing link. This suits a caller that can
    /// try other nodes instead.
    ///
    /// # Errors
    ///
    /// As [`NodeLinks::call`].
    pub async fn try_call(
        &self,
        to: NodeId,
        lane: PeerLane,
        kind: Kind,
        body: Bytes,
        timeout: Duration,
    ) -> CallResult {
        let wait = self.inner.dialler.config.try_wait;
        let call = OutgoingCall {
            kind,
            body,
            timeout,
        };
        self.record_outcome(self.inner.remotes.call(to, lane, call, wait).await)
    }

    /// Calls the node at `address`, over a connection of its own. Used for joining, when no node id
    /// is known yet.
    ///
    /// # Errors
    ///
    /// As [`NodeLinks::call`].
    pub async fn call_address(
        &self,
        address: &str,
        kind: Kind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<(PeerId, Bytes), PeerError> {
        let deadline = clock::runtime() + timeout;
        let outcome = self.dial_and_call(address, kind, body, deadline).await;
        let (peer, outcome) = match outcome {
            Ok((peer, outcome)) => (Some(peer), outcome),
            Err(error) => (None, Err(error)),
        };

        match (peer, self.record_outcome(outcome)) {
            (Some(peer), Ok(body)) => Ok((peer, body)),
            (_, Err(error)) => Err(error),
            (None, Ok(_)) => Err(PeerError::Lost("no node answered".to_owned())),
        }
    }

    /// Checks whether another process runs as this node, and describes where.
    ///
    /// The node at `address` must be that process or have links with it. Also returns `None` if no
    /// node responds there within `timeout`.
    pub async fn find_duplicate_process(&self, address: &str, timeout: Duration) -> Option<String> {
        let target = DialTarget {
            address,
            node: None,
            lane: PeerLane::Calls,
        };
        let offsets = Arc::default();

        match tokio::time::timeout(timeout, self.inner.dialler.dial(target, &offsets)).await {
            Ok(Ok((link, _))) => {
                drop(SingleCallLink(link));
                None
            }
            Ok(Err(LinkDialError::Refused(refusal))) if refusal.reason == Reason::SameNode => {
                Some(format!("it answers at {address}"))
            }
            Ok(Err(LinkDialError::Refused(refusal))) if refusal.reason == Reason::AlreadyRuns => {
                Some(refusal.text)
            }
            Ok(Err(_)) | Err(_) => None,
        }
    }

    /// Whether a node responds at `address` within `timeout`, and one of the two does not accept
    /// the other's keys. That includes a node that encrypts its links while the other one does not.
    pub async fn has_mismatched_keys(&self, address: &str, timeout: Duration) -> bool {
        let target = DialTarget {
            address,
            node: None,
            lane: PeerLane::Calls,
        };
        let offsets = Arc::default();

        match tokio::time::timeout(timeout, self.inner.dialler.dial(target, &offsets)).await {
            Ok(Ok((link, _))) => {
                drop(SingleCallLink(link));
                false
            }
            Ok(Err(LinkDialError::Refused(refusal))) => refusal.reason == Reason::Unverified,
            Ok(Err(_)) | Err(_) => false,
        }
    }

    /// The nodes of different clusters with the same name that have expected one of their members
    /// at this node's address.
    pub fn foreign_contacts(&self) -> &ForeignContacts {
        &self.inner.acceptor.foreign
    }

    /// Makes one call over a temporary link. The outer error means that the call was not sent.
    async fn dial_and_call(
        &self,
        address: &str,
        kind: Kind,
        mut body: Bytes,
        deadline: tokio::time::Instant,
    ) -> Result<(PeerId, CallResult), PeerError> {
        let dialler = &self.inner.dialler;
        dialler.check_body_size(PeerLane::Calls, &body)?;
        if self.inner.acceptor.closing.is_cancelled() {
            return Err(PeerError::NotSent("this node is stopping".to_owned()));
        }

        let target = DialTarget {
            address,
            node: None,
            lane: PeerLane::Calls,
        };
        let offsets = Arc::default();
        let (link, peer) =
            match tokio::time::timeout_at(deadline, dialler.dial(target, &offsets)).await {
                Ok(Ok(dialled)) => dialled,
                Ok(Err(error)) => return Err(PeerError::NotSent(error.text().to_owned())),
                Err(_) => return Err(PeerError::NotSent(format!("{address}: no link in time"))),
            };

        let link = SingleCallLink(link);
        let remaining = deadline.saturating_duration_since(clock::runtime());
        match link.0.submit(kind, remaining, &mut body) {
            Ok(waiting) => Ok((peer.id, waiting.wait_until(deadline).await)),
            Err(_) => Err(PeerError::NotSent(format!("{address}: the link was lost"))),
        }
    }

    fn record_outcome(&self, outcome: CallResult) -> CallResult {
        let counters = &self.inner.dialler.counters;
        match &outcome {
            Ok(_) | Err(PeerError::Refused(_)) => {}
            Err(PeerError::NotSent(_)) => increment(&counters.calls_not_sent),
            Err(PeerError::Lost(_)) => increment(&counters.calls_lost),
            Err(PeerError::TimedOut) => increment(&counters.calls_timed_out),
        }
        outcome
    }

    /// Routes HTTP requests of other nodes under [`INVOKE_PATH`] to `requests`.
    pub fn serve_requests(&self, requests: Arc<dyn InvocationHandler>) {
        self.inner.acceptor.set_request_handler(requests);
    }

    /// The identity that this node gives in its hellos.
    pub fn identity(&self) -> Arc<NodeIdentity> {
        self.inner.dialler.identity.borrow().clone()
    }

    /// Changes this node's identity: it has joined a cluster, or the cluster has a new recovery
    /// generation. Links that this node has dialled are made again. Links of peers stay open,
    /// unless the peer is no longer in the same cluster. Running calls are completed.
    pub fn set_identity(&self, mut identity: NodeIdentity) {
        debug_assert_eq!(identity.node, self.identity().node, "a node keeps its id");
        self.inner
            .dialler
            .generation
            .record(identity.recovery_generation);

        self.inner.dialler.identity.send_if_modified(|current| {
            identity.protocol = identity.protocol.max(current.protocol);
            let differs = **current != identity;
            if differs {
                *current = Arc::new(identity);
            }
            differs
        });
    }

    /// Refuses peers that lack this protocol from now on, and ends their links. The protocol never
    /// decreases.
    pub fn require_protocol(&self, protocol: u32) {
        self.inner.dialler.identity.send_if_modified(|current| {
            let rises = protocol > current.protocol;
            if rises {
                Arc::make_mut(current).protocol = protocol;
            }
            rises
        });
    }

    /// The highest recovery generation that this node has seen among the members of its cluster. If
    /// it is above this node's own, the cluster was recovered without this node, and the members
    /// refuse it.
    pub fn generation_seen(&self) -> watch::Receiver<u64> {
        self.inner.dialler.generation.subscribe()
    }

    /// The addresses that this node dials. A change in it applies to the next attempt.
    pub fn directory(&self) -> &AddressDirectory {
        self.inner.remotes.directory()
    }

    /// The measured offset between another node's wall clock and this node's.
    pub fn clock_offset(&self, node: NodeId) -> Option<ClockOffset> {
        self.inner.remotes.clock_offset(node)
    }

    /// Whether there is a link to the node. It may still fail to respond.
    pub fn is_connected(&self, node: NodeId, lane: PeerLane) -> bool {
        self.inner.remotes.is_connected(node, lane)
    }

    /// Whether calls need a link to the node and there is none: the links were lost, or none could
    /// be made.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        self.inner.remotes.is_cut_off(node)
    }

    /// Returns the route to each node that this one needs at the moment.
    pub fn routes(&self) -> BTreeMap<NodeId, LinkRoute> {
        self.inner.remotes.routes()
    }

    /// Sets the registered members. Tunnels begin at, pass and end at these nodes only.
    pub fn set_members(&self, members: impl IntoIterator<Item = NodeId>) {
        self.inner
            .dialler
            .tunnels
            .set_members(members.into_iter().collect());
    }

    /// Sets the registered nodes that are enrolled gateways. They do not relay tunnels.
    pub fn set_enrolled_gateways(&self, gateways: impl IntoIterator<Item = NodeId>) {
        self.inner
            .dialler
            .tunnels
            .set_enrolled_gateways(gateways.into_iter().collect());
    }

    /// The tunnels, for traffic that does not use calls.
    pub fn reach(&self) -> PeerReach {
        PeerReach(self.inner.remotes.clone())
    }

    /// The counts of all links since the start.
    pub fn counters(&self) -> LinkCounts {
        self.inner.dialler.counters.read()
    }

    /// Resolves when the links begin to close. Handlers of long polls respond then, so that they do
    /// not delay the stop.
    pub async fn closing(&self) {
        self.inner.acceptor.closing.cancelled().await;
    }

    /// Makes and takes no new calls, waits up to `grace` for running calls, then cuts all links.
    pub async fn close(&self, grace: Duration) {
        let NodeLinksInner {
            dialler, acceptor, ..
        } = &*self.inner;
        acceptor.closing.cancel();
        dialler.live_links.close();

        let ended = async {
            dialler.live_links.wait().await;
            acceptor.ended().await;
        };
        if tokio::time::timeout(grace, ended).await.is_err() {
            tracing::debug!("the grace period is over; the remaining links to other nodes are cut");
        }

        acceptor.cut.cancel();
    }
}

/// A link for one call. It ends with the call.
struct SingleCallLink(Arc<PeerLink>);

impl Drop for SingleCallLink {
    fn drop(&mut self) {
        self.0.retire();
    }
}

#[cfg(test)]
mod abuse_test;
#[cfg(test)]
mod calling_test;
#[cfg(test)]
mod gateways_test;
#[cfg(test)]
mod idle_test;
#[cfg(test)]
mod loss_test;
#[cfg(test)]
mod refusal_test;
#[cfg(test)]
mod rig_test;
#[cfg(test)]
mod secured_test;
#[cfg(test)]
mod serving_test;
#[cfg(test)]
mod tunnels_test;
