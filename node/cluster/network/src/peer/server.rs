//! Serves the peer port: accepts connections of other nodes, and decides which of them may have a
//! link.
//!
//! A connection carries either one link, which begins with a *hello* that names the peer, or
//! service invocations as plain HTTP requests. It may also arrive through a *tunnel* over other
//! links (`tunnels`). While a cluster switches mTLS on, its nodes are *permissive*: they still
//! accept unencrypted connections, and close them when the switch is complete.

mod reader;

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use callboard_base::clock;
use callboard_base::shares::{FairPermit, FairShares};
use callboard_base::sockets::{BoundTcp, TcpListener, TcpStream};
use callboard_base::tasks::{self, Tasks};
use callboard_http::client::egress;
use callboard_http::server::{ConnectionSlot, ConnectionTable, HeaderGuard};
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::peer_server::{Peer, PeerServer};
use callboard_proto::peer::{EnrolRequest, Frame, Frames, GatewayCertificate, Hello, Reason};
use callboard_types::NodeId;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tonic::codegen::Service;
use tonic::{Request, Response, Status, Streaming};

use self::reader::{FrameReader, read_hello};
use super::backlog::ResponseBacklogs;
use super::config::{PeerConfig, PeerLane};
use super::counters::{LinkCounters, increment};
use super::dial::{LinkSecurity, PeerDialler};
use super::directory::AddressDirectory;
use super::handlers::PeerHandlers;
use super::handshake::{self, AcceptedStream, DiallerAuth, RefusedDialler};
use super::hello::{self, GenerationSeen, HelloRefusal, NodeIdentity, PeerIntroduction};
use super::http2::{self, DiallerLimits, KeepAlive};
use super::processes::{LinkedProcesses, ProcessLink};
use super::requests::{INVOKE_PATH, InvocationHandler, RequestCaller};
use super::session::{PeerSession, SessionOutbound};
use super::traffic::{OpenRequest, RequestTraffic};
use super::tunnels::{self, CarrierLink, PeerTunnels};
use crate::foreign::{ForeignContact, ForeignContacts};
use crate::mtls::{SecuredLinks, until_expired};

/// How long unencrypted invocations may continue once the switch to mTLS is complete.
const PLAINTEXT_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed accept. The usual reason is a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The maximum number of refused peers that are remembered, so that each refusal is logged once.
const MAX_REFUSED_PEERS: usize = 256;
/// The maximum number of refused connections that are kept open to send them the reason. Further
/// ones are just closed.
pub(super) const MAX_REFUSED_CONNECTIONS: usize = 128;
/// Takes the local and the remote address of a connection, and says whether another user of this
/// machine has opened it. It may block.
pub type OtherUserCheck = fn(SocketAddr, SocketAddr) -> bool;

/// The state that all accepted links share.
#[derive(Clone)]
pub(super) struct LinkAcceptor {
    pub config: Arc<PeerConfig>,
    pub identity: Arc<watch::Sender<Arc<NodeIdentity>>>,
    pub secured: LinkSecurity,
    pub generation: GenerationSeen,
    pub counters: Arc<LinkCounters>,
    pub directory: AddressDirectory,
    pub processes: LinkedProcesses,
    pub tunnels: PeerTunnels,
    pub tasks: Tasks,
    pub connections: Arc<ConnectionTable>,
    pub links: Arc<Semaphore>,
    /// When cancelled, no new connections, links and calls are accepted.
    pub closing: CancellationToken,
    /// When cancelled, the remaining connections are cut.
    pub cut: CancellationToken,
    /// The check for connections of other users of this machine. See
    /// [`NodeLinks::refuse_other_users`](super::NodeLinks::refuse_other_users).
    pub other_users: Arc<Mutex<Option<OtherUserCheck>>>,
    /// The contacts from other clusters. See
    /// [`NodeLinks::foreign_contacts`](super::NodeLinks::foreign_contacts).
    pub foreign: ForeignContacts,
    /// The connections and links of enrolled gateways, by namespace. Some always stay for the other
    /// namespaces, and for full members.
    gateway_connections: Arc<FairShares>,
    gateway_links: Arc<FairShares>,
    backlogs: ResponseBacklogs,
    /// Refused peers, by id or by IP address, with the reason.
    refused_peers: Arc<Mutex<HashSet<(String, String)>>>,
    refused_connections: Arc<Semaphore>,
    requests: Arc<OnceLock<Arc<dyn InvocationHandler>>>,
}

impl LinkAcceptor {
    /// Creates an acceptor that shares its identity and state with `dialler`.
    pub fn new(
        dialler: &PeerDialler,
        directory: AddressDirectory,
        closing: CancellationToken,
    ) -> Self {
        let PeerDialler {
            config,
            identity,
            generation,
            counters,
            tasks,
            secured,
            processes,
            cut,
            ..
        } = dialler.clone();

        Self {
            connections: ConnectionTable::new(config.accepted_connections),
            links: Arc::new(Semaphore::new(config.accepted_links)),
            gateway_connections: FairShares::new(config.accepted_connections / 8 * 7),
            gateway_links: FairShares::new(config.accepted_links / 8 * 7),
            backlogs: ResponseBacklogs::default(),
            config,
            identity,
            secured,
            generation,
            counters,
            directory,
            processes,
            tasks,
            closing,
            cut,
            tunnels: dialler.tunnels.clone(),
            other_users: dialler.other_users.clone(),
            foreign: ForeignContacts::default(),
            refused_peers: Arc::default(),
            refused_connections: Arc::new(Semaphore::new(MAX_REFUSED_CONNECTIONS)),
            requests: Arc::default(),
        }
    }

    /// Sets the handler for requests under [`INVOKE_PATH`].
    pub fn set_request_handler(&self, requests: Arc<dyn InvocationHandler>) {
        // This is set once, when the node starts.
        let _ = self.requests.set(requests);
    }

    /// Accepts connections on `listener`, which listens already, until the node stops.
    pub fn serve(&self, listener: BoundTcp, handlers: PeerHandlers) -> io::Result<()> {
        let listener = listener.start()?;
        let service = PeerListener {
            acceptor: self.clone(),
            handlers: Arc::new(handlers),
            auth: DiallerAuth::Open,
            from: None,
            is_tunnel: false,
        };

        self.tasks
            .spawn(tasks::TaskKind::Service, "peer", async move {
                tokio::select! {
                    biased;
                    () = service.acceptor.closing.cancelled() => {}
                    () = service.accept_all(&listener) => {}
                    () = service.accept_tunnels() => {}
                }
                drop(listener);
                // `Tasks` treats a service that ends before the node stops as a failure.
                service.acceptor.tasks.stopping().await;
            });
        Ok(())
    }

    /// Waits until no accepted link and no connection is left.
    pub async fn ended(&self) {
        // The semaphore is never closed.
        let _ = self
            .links
            .acquire_many(u32::try_from(self.config.accepted_links).unwrap_or(u32::MAX))
            .await;
        self.connections.wait_until_empty().await;
    }

    /// Counts and logs a refusal. `node` is the peer's id or its IP address.
    fn record_refusal(&self, node: impl ToString, refusal: &HelloRefusal) {
        increment(&self.counters.strangers);
        if matches!(refusal.reason, Reason::SameNode | Reason::WrongNode) {
            // The peer had an outdated address of another node, or its own address. That is not a
            // reason for a warning.
            return;
        }

        let mut refused_peers = self.refused_peers.lock();
        if refused_peers.len() >= MAX_REFUSED_PEERS {
            refused_peers.clear();
        }

        let node = node.to_string();
        if refused_peers.insert((node.clone(), refusal.to_string())) {
            tracing::warn!(node, why = %refusal, "this node refuses links with another node");
        }
    }
}

/// The enrolled gateways of a namespace have their share of the connections or links.
struct ShareUsedUp;

/// One listener with its handlers, or one of its connections.
#[derive(Clone)]
struct PeerListener {
    acceptor: LinkAcceptor,
    handlers: Arc<PeerHandlers>,
    /// The authentication state of this connection's peer.
    auth: DiallerAuth,
    /// The peer's IP address.
    from: Option<IpAddr>,
    /// Whether the connection came through a tunnel, and not to the port.
    is_tunnel: bool,
}

impl PeerListener {
    async fn accept_all(&self, listener: &TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, from)) => self.on_connection(stream, from).await,
                Err(error) => {
                    tracing::warn!(%error, "could not accept a connection from another node");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Serves tunnels like connections to the port. Never returns.
    async fn accept_tunnels(&self) {
        let acceptor = &self.acceptor;
        let service = Self {
            is_tunnel: true,
            ..self.clone()
        };

        if let Some(mut opened) = acceptor.tunnels.listen() {
            while let Some(key) = opened.recv().await {
                let (origin, _tunnel_number) = key;
                let from = acceptor
                    .directory
                    .addresses(origin)
                    .iter()
                    .find_map(|address| address.parse().ok());
                let from = from.unwrap_or(tunnels::NO_ADDRESS);
                service
                    .on_connection(acceptor.tunnels.accept(key), from)
                    .await;
            }
        }

        std::future::pending::<()>().await;
    }

    async fn on_connection(&self, stream: TcpStream, from: SocketAddr) {
        // If the table is full and no connection can be evicted, this one is closed. The peer
        // redials later.
        let Some(slot) = self
            .acceptor
            .connections
            .admit(from.ip())
            .await
            .map(Arc::new)
        else {
            increment(&self.acceptor.counters.links_too_many);
            return;
        };

        let service = self.clone();
        self.acceptor
            .tasks
            .spawn(tasks::TaskKind::Work, "peer-connection", async move {
                let cut = service.acceptor.cut.child_token();
                tokio::select! {
                    biased;
                    () = cut.cancelled() => {}
                    () = service.identify_and_serve(stream, from, &slot) => {}
                    () = slot.evicted() => {}
                }
            });
    }

    /// Checks the peer's certificate and serves the connection as long as that certificate is
    /// valid.
    async fn identify_and_serve(
        mut self,
        stream: TcpStream,
        from: SocketAddr,
        slot: &Arc<ConnectionSlot>,
    ) {
        let Some(secured) = self.acceptor.secured.read().clone() else {
            return;
        };

        let local = stream.local_addr();
        let handshake = handshake::accept(stream, secured.as_ref());
        let stream = match tokio::time::timeout(self.acceptor.config.hello_timeout, handshake).await
        {
            Ok(Ok((stream, auth))) => {
                self.auth = auth;
                self.from = Some(from.ip());
                stream
            }
            Ok(Err(RefusedDialler::Refused(text))) => {
                let refusal = HelloRefusal {
                    reason: Reason::Unverified,
                    text,
                    recovery_generation: 0,
                };
                self.acceptor.record_refusal(from.ip(), &refusal);
                return;
            }
            Ok(Err(RefusedDialler::Gone)) | Err(_) => return,
        };

        // A tunnel needs no check for other users: it arrives on a link that has passed it.
        let is_unencrypted = matches!(self.auth, DiallerAuth::Open);
        if is_unencrypted && !self.is_tunnel && self.belongs_to_other_user(local, from).await {
            let reason = "this cluster asks for tokens, and the node belongs to another user of \
                       this machine. Nodes of several users need --enable-mtls and the join \
                       token: see `callboard help mtls`";
            self.auth = DiallerAuth::Refused(reason.into());
        }

        // A refused connection stays open to receive the reason, but only if it gets a permit.
        let is_refused = matches!(self.auth, DiallerAuth::Refused(_));
        let Ok(_refused_permit) = is_refused
            .then(|| self.acceptor.refused_connections.try_acquire())
            .transpose()
        else {
            increment(&self.acceptor.counters.links_too_many);
            return;
        };

        let Ok(_gateway_share) = self.take_gateway_share(&self.acceptor.gateway_connections) else {
            return;
        };

        let ending = self.acceptor.closing.child_token();
        let has_link = Arc::<AtomicBool>::default();
        let distrusted = self.wait_until_distrusted(secured.as_ref(), from, &ending, &has_link);
        tokio::select! {
            biased;
            () = distrusted => {}
            () = self.serve(stream, slot.clone(), &ending, has_link.clone()) => {}
        }
    }

    /// Takes a permit for the namespace of an enrolled gateway. Other peers need none.
    fn take_gateway_share(
        &self,
        shares: &Arc<FairShares>,
    ) -> Result<Option<FairPermit>, ShareUsedUp> {
        let Some(gateway) = self.auth.gateway() else {
            return Ok(None);
        };

        let Some(permit) = shares.try_acquire(&gateway.identity.namespace) else {
            increment(&self.acceptor.counters.links_too_many);
            return Err(ShareUsedUp);
        };
        Ok(Some(permit))
    }

    /// Resolves when the connection must close, because the peer's certificate is no longer trusted
    /// or unencrypted connections are no longer permitted.
    async fn wait_until_distrusted(
        &self,
        secured: Option<&SecuredLinks>,
        from: SocketAddr,
        ending: &CancellationToken,
        has_link: &AtomicBool,
    ) {
        match (secured, &self.auth) {
            (Some(secured), DiallerAuth::Verified { chain, gateway, .. }) => {
                let end_at_expiry = async {
                    until_expired(gateway.as_ref()).await;
                    ending.cancel();
                    std::future::pending().await
                };
                tokio::select! {
                    biased;
                    () = secured.until_distrusted(chain) => {}
                    () = end_at_expiry => {}
                }
            }
            (Some(secured), DiallerAuth::Open) => {
                secured.no_longer_permissive().await;
                // A link can close at once, because its node retries the calls that matter.
                // Invocations cannot be retried, so they get time to finish.
                if !has_link.load(Ordering::Relaxed) {
                    ending.cancel();
                    tokio::time::sleep(PLAINTEXT_DRAIN_TIMEOUT).await;
                }
                return;
            }
            (_, DiallerAuth::Open | DiallerAuth::Verified { .. } | DiallerAuth::Refused(_)) => {
                std::future::pending().await
            }
        }

        tracing::warn!(
            %from,
            "a node is revoked, or has missed changes of the cluster's keys; its connection is \
             closed"
        );
    }

    async fn belongs_to_other_user(&self, local: io::Result<SocketAddr>, from: SocketAddr) -> bool {
        let Some(check) = *self.acceptor.other_users.lock() else {
            return false;
        };
        let Ok(local) = local else { return true };

        tokio::task::spawn_blocking(move || check(local, from))
            .await
            .unwrap_or(true)
    }

    /// Serves a connection until it ends or has had no request for a while. Once `ending` is
    /// cancelled, it takes no new request, and ends with its last response. Any request but an
    /// invocation sets `has_link`.
    async fn serve(
        &self,
        stream: AcceptedStream,
        slot: Arc<ConnectionSlot>,
        ending: &CancellationToken,
        has_link: Arc<AtomicBool>,
    ) {
        let config = &self.acceptor.config;
        let keep_alive = KeepAlive {
            interval: config.keep_alive,
            // The lane is not known yet. The longest timeout is safe, because the peer detects a
            // dead link by its own pings.
            timeout: config.bulk.keep_alive_timeout,
        };

        let traffic = Arc::<RequestTraffic>::default();
        let is_refused = matches!(self.auth, DiallerAuth::Refused(_));
        let limits = if is_refused {
            DiallerLimits::UNAUTHENTICATED
        } else {
            DiallerLimits::MEMBER
        };
        let peers = PeerServer::new(self.clone()).max_decoding_message_size(limits.message);

        let has_switched = self.began_permissive();
        // An unencrypted peer may be a member that completes the switch to mTLS a moment after this
        // node. Its invocations are refused in a way that lets it retry them.
        let is_late_to_switch = is_refused && has_switched && matches!(stream, Either::Left(_));

        let service = {
            let traffic = traffic.clone();
            let invocations = self.acceptor.requests.clone();
            let caller = self.auth.caller();
            let ending = ending.clone();
            service_fn(move |mut request: http::Request<Incoming>| {
                if !is_refused {
                    slot.exempt_from_eviction();
                }

                let mut peers = peers.clone();
                let open = OpenRequest::new(&traffic);
                let invocations = invocations
                    .get()
                    .filter(|_| request.uri().path().starts_with(INVOKE_PATH))
                    .cloned();
                has_link.fetch_or(invocations.is_none(), Ordering::Relaxed);
                // If the whole node is stopping, the request is passed on to get the refusal for
                // that.
                let is_ending = ending.is_cancelled() && !self.acceptor.closing.is_cancelled();
                if caller != RequestCaller::Unproven {
                    request.extensions_mut().insert(caller.clone());
                }
                if let Some(gateway) = self.auth.gateway() {
                    request.extensions_mut().insert(gateway.identity.clone());
                }

                async move {
                    let response = match invocations {
                        // Requests that a node has sent to a user's URL must not reach this port.
                        _ if egress::is_marked(request.headers()) => forbidden(),
                        Some(_) if is_refused && !is_late_to_switch => forbidden(),
                        // A client may ignore the GOAWAY. REFUSED_STREAM says that the request had
                        // no effect (RFC 9113, 8.7).
                        Some(_) if is_ending || is_late_to_switch => {
                            return Err(h2::Error::from(h2::Reason::REFUSED_STREAM));
                        }
                        Some(invocations) => invocations.serve(request).await,
                        None if is_ending => unavailable(),
                        None => peers
                            .call(request)
                            .await
                            .unwrap_or_else(|never| match never {}),
                    };
                    Ok(response.map(|body| open.wrap_body(body)))
                }
            })
        };

        let stream = match self.auth {
            // Unauthenticated clients can exhaust the memory for large request heads. That must not
            // end the connection of a proven member.
            DiallerAuth::Verified { .. } => Either::Left(stream),
            DiallerAuth::Open | DiallerAuth::Refused(_) => Either::Right(HeaderGuard::new(stream)),
        };
        let connection = http2::server(&self.acceptor.tasks, keep_alive, limits)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);

        let mut sent_idle_goaway = false;
        let mut requests_seen = 0;
        let mut closing = std::pin::pin!(ending.cancelled());
        let mut is_closing = false;
        loop {
            let ended = tokio::select! {
                biased;
                () = &mut closing, if !is_closing => {
                    // Drop a connection that has never had a request only if the node stops.
                    // Otherwise its first request may be on its way, and a reset would lose it.
                    if self.acceptor.closing.is_cancelled() && !traffic.is_in_use(&mut 0) {
                        return;
                    }
                    // The connection accepts no more requests, and ends when the last response is
                    // written.
                    is_closing = true;
                    connection.as_mut().graceful_shutdown();
                    continue;
                }
                ended = tokio::time::timeout(config.hello_timeout, connection.as_mut()) => ended,
            };

            match ended {
                Ok(Ok(())) => return,
                Ok(Err(error)) => {
                    tracing::trace!(error = %http2::describe(&error), "a peer's connection ended");
                    return;
                }
                // Keep a connection that is in use, unless its peer is refused: that one has got
                // the reason by now.
                Err(_) if !is_refused && traffic.is_in_use(&mut requests_seen) => {}
                Err(_) if sent_idle_goaway => return,
                Err(_) => {
                    // Close the idle connection with a GOAWAY, so that a request that arrives at
                    // this moment is refused unprocessed, and not cut off.
                    sent_idle_goaway = true;
                    connection.as_mut().graceful_shutdown();
                }
            }
        }
    }

    /// Whether this node's encrypted links began in permissive mode.
    fn began_permissive(&self) -> bool {
        let secured = self.acceptor.secured.read();
        secured.iter().flatten().any(SecuredLinks::began_permissive)
    }

    /// Records the contact if `peer_hello` is from a different cluster with the same name.
    fn record_if_foreign(&self, local_identity: &NodeIdentity, peer_hello: &Hello) {
        let acceptor = &self.acceptor;
        if let Some(from) = self.from
            && self.auth.gateway().is_none()
            && hello::is_foreign(local_identity, peer_hello)
        {
            acceptor.foreign.record(match self.auth {
                DiallerAuth::Open | DiallerAuth::Verified { .. } => ForeignContact::Hello(from),
                DiallerAuth::Refused(_) => ForeignContact::RefusedHello(from),
            });
        }
    }

    /// Checks that the peer may open a link, and registers its process. Records a refusal.
    fn check_peer(
        &self,
        local_identity: &NodeIdentity,
        peer_hello: &Hello,
    ) -> Result<(PeerIntroduction, ProcessLink), HelloRefusal> {
        let acceptor = &self.acceptor;
        if let DiallerAuth::Refused(reason) = &self.auth {
            let refusal = HelloRefusal {
                reason: Reason::Unverified,
                text: reason.to_string(),
                recovery_generation: 0,
            };
            // The id in the hello is not proven, so the log names the IP address.
            let node = self.from.map_or_else(
                || NodeId(peer_hello.node).to_string(),
                |from| from.to_string(),
            );
            acceptor.record_refusal(node, &refusal);
            return Err(refusal);
        }

        let checked = hello::check(local_identity, None, peer_hello).and_then(|introduction| {
            let introduction = introduction.certified_as(self.auth.gateway())?;
            let from = self.from.map_or_else(String::new, |from| from.to_string());
            let process_link =
                acceptor
                    .processes
                    .register_link(&introduction.peer, peer_hello.process, from)?;
            Ok((introduction, process_link))
        });
        checked.inspect_err(|refusal| acceptor.record_refusal(NodeId(peer_hello.node), refusal))
    }

    /// Offers the session as a carrier of tunnels, unless it is a bulk link or a tunnel itself.
    fn register_carrier(&self, session: &Arc<PeerSession>, lane: PeerLane) -> Option<CarrierLink> {
        let acceptor = &self.acceptor;
        (!self.is_tunnel && lane != PeerLane::Bulk).then(|| {
            let sender = session.clone();
            acceptor.tunnels.add_carrier(
                session.peer().node,
                Box::new(move |packet| sender.send_packet(packet)),
            )
        })
    }
}

/// Builds a response that makes the dialler retry, as it does after a closed connection.
fn unavailable() -> http::Response<tonic::body::Body> {
    tonic::Status::unavailable("this connection ends").into_http()
}

fn forbidden() -> http::Response<tonic::body::Body> {
    let mut response = http::Response::new(tonic::body::Body::empty());
    *response.status_mut() = http::StatusCode::FORBIDDEN;
    response
}

#[tonic::async_trait]
impl Peer for PeerListener {
    type LinkStream = SessionOutbound;

    async fn enrol(
        &self,
        request: Request<EnrolRequest>,
    ) -> Result<Response<GatewayCertificate>, Status> {
        // The address of a tunnel is what its origin has announced, and must not be in the audit log.
        if self.is_tunnel {
            return Err(Status::unavailable("a gateway enrols only at the port"));
        }
        let (Some(issuer), Some(client)) = (self.handlers.issuer(), self.from) else {
            return Err(Status::unavailable("this node has no cluster yet"));
        };

        let certificate = issuer.enrol(client, request.into_inner()).await?;
        Ok(Response::new(certificate))
    }

    async fn link(
        &self,
        request: Request<Streaming<Frames>>,
    ) -> Result<Response<SessionOutbound>, Status> {
        let acceptor = &self.acceptor;
        let mut inbound = request.into_inner();
        let mut identity = acceptor.identity.subscribe();
        let local_identity = identity.borrow_and_update().clone();

        let peer_hello =
            tokio::time::timeout(acceptor.config.hello_timeout, read_hello(&mut inbound)).await;
        let peer_hello =
            peer_hello.map_err(|_| Status::deadline_exceeded("no hello in time"))??;

        self.record_if_foreign(&local_identity, &peer_hello);
        let checked = self.check_peer(&local_identity, &peer_hello);
        let (PeerIntroduction { mut peer, lane, .. }, process_link) = match checked {
            Ok(checked) => checked,
            Err(refusal) => return Ok(Response::new(SessionOutbound::refusal(&refusal))),
        };

        let busy = |text: &str| {
            let refusal = HelloRefusal {
                reason: Reason::Busy,
                text: text.to_owned(),
                recovery_generation: local_identity.recovery_generation,
            };
            Ok(Response::new(SessionOutbound::refusal(&refusal)))
        };
        if acceptor.closing.is_cancelled() {
            return busy("the node is stopping");
        }
        let Ok(gateway_share) = self.take_gateway_share(&acceptor.gateway_links) else {
            return busy("the gateways of this namespace have too many links");
        };
        let Ok(link_permit) = acceptor.links.clone().try_acquire_owned() else {
            increment(&acceptor.counters.links_too_many);
            return busy("too many links");
        };

        if let RequestCaller::Proven(app) = self.auth.caller() {
            peer.app = app;
        }
        acceptor.generation.record_peer(&local_identity, &peer);
        increment(&acceptor.counters.links_accepted);
        acceptor.directory.notify_reachable();
        tracing::debug!(%peer, lane = lane.name(), "a link was accepted");

        let hello = Content::Hello(hello::build(
            &local_identity,
            acceptor.processes.local_id,
            lane,
            None,
            clock::system(),
        ));
        let backlog = peer
            .gateway
            .as_ref()
            .map(|gateway| acceptor.backlogs.for_namespace(&gateway.namespace));
        let session = PeerSession::new(
            (Arc::new(peer), backlog),
            acceptor.config.lane(lane).clone(),
            self.handlers.clone(),
            acceptor.tasks.clone(),
            acceptor.counters.clone(),
            Frame {
                call: 0,
                content: Some(hello),
            },
        );

        let carrier = self.register_carrier(&session, lane);
        let reader = FrameReader {
            acceptor: acceptor.clone(),
            session: session.clone(),
            peer_hello,
            lane,
            identity,
            carrier,
            gateway: self.auth.gateway().cloned(),
            _process_link: process_link,
        };
        acceptor
            .tasks
            .spawn(tasks::TaskKind::Work, "peer-session", reader.read(inbound));

        let is_unencrypted = matches!(self.auth, DiallerAuth::Open);
        let secured = acceptor.secured.read().clone().flatten();
        let permitted_by = if is_unencrypted { secured } else { None };
        Ok(Response::new(SessionOutbound::session(
            session,
            (link_permit, gateway_share),
            permitted_by,
        )))
    }
}
