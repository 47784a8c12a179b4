//! Establishes a link to an address: connects, exchanges hellos (the first messages, which name
//! node and cluster), and checks the peer's hello.
//!
//! Callers get the link only after this check, so a call to the wrong node fails as not sent.
//!
//! The connection may be a *tunnel*, a byte stream over other links, for a node that cannot be
//! dialled. A direct link is in turn a *carrier* of the packets of such tunnels.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::sockets::TcpStream;
use callboard_base::tasks::{self, Tasks};
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::peer_client::PeerClient;
use callboard_proto::peer::{Frame, Frames, Hello, Reason};
use callboard_types::{NodeId, Timestamp};
use callboard_util::Instant;
use http::Uri;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Streaming;

use super::config::{PeerConfig, PeerLane};
use super::counters::{LinkCounters, increment};
use super::handshake::{HandshakeError, NOT_ENCRYPTED};
use super::hello::{self, GenerationSeen, HelloRefusal, NodeIdentity, PeerId};
use super::http2::{self, KeepAlive};
use super::link::PeerLink;
use super::offset::{OffsetEstimator, RoundTrip};
use super::outbox::MAX_MESSAGE;
use super::processes::{LinkedProcesses, ProcessLink};
use super::server::OtherUserCheck;
use super::tunnels::{CarrierLink, PeerTunnels};
use crate::mtls::{CertifiedGateway, SecuredLinks};

/// How long a refused peer has to read the reason.
const REFUSAL_READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether links are encrypted. `None` while that is not known yet: then this node neither dials
/// nor accepts.
pub(super) type LinkSecurity = Arc<RwLock<Option<Option<SecuredLinks>>>>;

/// Establishes outbound links, and holds the state that they share.
#[derive(Clone)]
pub(super) struct PeerDialler {
    pub config: Arc<PeerConfig>,
    pub identity: Arc<watch::Sender<Arc<NodeIdentity>>>,
    pub generation: GenerationSeen,
    pub counters: Arc<LinkCounters>,
    pub tasks: Tasks,
    pub secured: LinkSecurity,
    pub processes: LinkedProcesses,
    pub tunnels: PeerTunnels,
    /// The check for connections of other users of this machine. See
    /// [`NodeLinks::refuse_other_users`](super::NodeLinks::refuse_other_users).
    pub other_users: Arc<Mutex<Option<OtherUserCheck>>>,
    /// Cancelled to end every link at once.
    pub cut: CancellationToken,
    /// Tracks the established links until they end.
    pub live_links: TaskTracker,
}

/// The local and the remote address of a TCP connection without encryption.
type SocketEnds = (SocketAddr, SocketAddr);

/// An open stream on which the peer's hello has not arrived yet.
struct OpenedLink {
    inbound: Streaming<Frames>,
    ends: Option<SocketEnds>,
    is_encrypted: bool,
    gateway: Option<CertifiedGateway>,
}

/// The node that a link has reached.
pub(super) struct DialledPeer {
    pub id: PeerId,
    /// What its certificate says, if it is an enrolled gateway.
    pub gateway: Option<CertifiedGateway>,
}

/// Which node to dial.
#[derive(Clone, Copy)]
pub(super) struct DialTarget<'a> {
    pub address: &'a str,
    /// The expected node, or `None` if only the address is known.
    pub node: Option<NodeId>,
    pub lane: PeerLane,
}

/// Why a link could not be established.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LinkDialError {
    /// There was no valid response. A later attempt may succeed.
    Failed(String),
    /// A node responded, and one of the two refuses the other.
    Refused(HelloRefusal),
}

impl LinkDialError {
    pub fn text(&self) -> &str {
        match self {
            LinkDialError::Failed(text) => text,
            LinkDialError::Refused(refusal) => &refusal.text,
        }
    }
}

impl PeerDialler {
    /// Establishes a link, and spawns a task that reads the peer's messages.
    pub async fn dial(
        &self,
        target: DialTarget<'_>,
        offsets: &Arc<Mutex<OffsetEstimator>>,
    ) -> Result<(Arc<PeerLink>, DialledPeer), LinkDialError> {
        self.dial_through(None, target, offsets).await
    }

    /// Establishes a link like [`Self::dial`], but through `tunnel` if there is one.
    pub async fn dial_through(
        &self,
        tunnel: Option<TcpStream>,
        target: DialTarget<'_>,
        offsets: &Arc<Mutex<OffsetEstimator>>,
    ) -> Result<(Arc<PeerLink>, DialledPeer), LinkDialError> {
        let may_carry_tunnels =
            tunnel.is_none() && target.node.is_some() && target.lane != PeerLane::Bulk;
        let identity = self.identity.borrow().clone();
        let wall = clock::system();
        let sent_at = clock::monotonic();
        let hello = Content::Hello(hello::build(
            &identity,
            self.processes.local_id,
            target.lane,
            target.node,
            wall,
        ));
        let hello = Frame {
            call: 0,
            content: Some(hello),
        };

        let limits = self.config.lane(target.lane).clone();
        let link = PeerLink::new(
            limits,
            hello,
            self.counters.clone(),
            offsets.clone(),
            self.cut.child_token(),
        );
        // If dialling fails or this future is dropped, the connection must close too.
        let guard = DialGuard(Some(&link));

        let OpenedLink {
            mut inbound,
            ends,
            is_encrypted,
            gateway,
        } = self.connect(tunnel, target, &link).await?;
        let (peer_hello, rest) = self
            .receive_hello(&mut inbound, target.address, gateway.as_ref())
            .await?;

        let checked = hello::check(&identity, target.node, &peer_hello).and_then(|introduction| {
            let introduction = introduction.certified_as(gateway.as_ref())?;
            let process_link = self.processes.register_link(
                &introduction.peer,
                peer_hello.process,
                target.address,
            )?;
            Ok((introduction, process_link))
        });
        let (introduction, process_link) = match checked {
            Ok(checked) => checked,
            Err(refusal) => {
                increment(&self.counters.strangers);
                self.send_refusal(&link, &refusal, inbound);
                guard.disarm();
                return Err(LinkDialError::Refused(refusal));
            }
        };

        let peer = introduction.peer;
        self.generation.record_peer(&identity, &peer);
        self.record_clock_offset(offsets, wall, sent_at, introduction.wall);

        // On a carrier, the peer can open tunnels to this node. So it must pass the same check for
        // other users as a peer that connects directly.
        let carrier = (may_carry_tunnels && !self.belongs_to_other_user(ends).await).then(|| {
            let link = link.clone();
            self.tunnels
                .add_carrier(peer.node, Box::new(move |packet| link.send_packet(packet)))
        });

        increment(&self.counters.links_dialled);
        if let Some(Some(secured)) = &*self.secured.read() {
            secured.record_link(peer.node, is_encrypted);
        }

        self.spawn_reader(
            (link.clone(), process_link, carrier),
            peer.clone(),
            target.lane,
            inbound,
            rest,
        );
        guard.disarm();
        Ok((link, DialledPeer { id: peer, gateway }))
    }

    /// Waits for the peer's hello, and returns it with the frames that followed it.
    async fn receive_hello(
        &self,
        inbound: &mut Streaming<Frames>,
        address: &str,
        gateway: Option<&CertifiedGateway>,
    ) -> Result<(Hello, Frames), LinkDialError> {
        let first =
            tokio::time::timeout(self.config.hello_timeout, read_first_message(inbound)).await;
        let first = first.map_err(|_| LinkDialError::Failed("no hello in time".to_owned()))??;

        match first {
            FirstResponse::Refused(refusal) if refusal.reason == Reason::Busy => {
                Err(LinkDialError::Failed(format!("{address}: {refusal}")))
            }
            FirstResponse::Refused(refusal) => {
                increment(&self.counters.strangers);
                if gateway.is_none() {
                    self.generation.record_refusal(&refusal);
                }
                Err(LinkDialError::Refused(refusal))
            }
            FirstResponse::Hello(peer_hello, rest) => Ok((peer_hello, rest)),
        }
    }

    /// Whether the other end of the connection belongs to another user of this machine.
    async fn belongs_to_other_user(&self, ends: Option<SocketEnds>) -> bool {
        let check = *self.other_users.lock();
        let (Some(check), Some((local, remote))) = (check, ends) else {
            return false;
        };
        tokio::task::spawn_blocking(move || check(local, remote))
            .await
            .unwrap_or(true)
    }

    /// Connects to `target` and opens the link's stream, which sends this node's hello.
    async fn connect(
        &self,
        tunnel: Option<TcpStream>,
        target: DialTarget<'_>,
        link: &Arc<PeerLink>,
    ) -> Result<OpenedLink, LinkDialError> {
        let failed = |text: String| LinkDialError::Failed(format!("{}: {text}", target.address));
        let refused = |text: String| {
            increment(&self.counters.strangers);
            let text = format!("{}: {text}", target.address);
            LinkDialError::Refused(HelloRefusal {
                reason: Reason::Unverified,
                text,
                recovery_generation: 0,
            })
        };

        let secured = self
            .secured
            .read()
            .clone()
            .ok_or_else(|| failed("this node is not in its cluster yet".to_owned()))?;
        let keep_alive = KeepAlive {
            interval: self.config.keep_alive,
            timeout: self.config.lane(target.lane).keep_alive_timeout,
        };

        let connecting = async {
            let tunnel_to = if tunnel.is_some() { target.node } else { None };
            let mut tunnel = tunnel;
            let mut secured = secured.as_ref();
            loop {
                let stream = match tunnel.take() {
                    Some(stream) => stream,
                    None => self.open_stream(target.address, tunnel_to).await?,
                };
                // Only unencrypted connections are checked for other users, which needs both
                // addresses.
                let ends = stream
                    .local_addr()
                    .ok()
                    .zip(stream.peer_addr())
                    .filter(|_| secured.is_none());

                match http2::connect(stream, secured, keep_alive, link.cut_token(), &self.tasks)
                    .await
                {
                    Ok(connection) => {
                        return Ok::<_, HandshakeError>((connection, ends, secured.is_some()));
                    }
                    Err(HandshakeError::NotEncrypted)
                        if secured.is_some_and(SecuredLinks::is_permissive) => {}
                    Err(error) => return Err(error),
                }
                // A permissive node retries without TLS.
                secured = None;
            }
        };

        let connection = tokio::time::timeout(self.config.connect_timeout, connecting).await;
        let connection = connection.map_err(|_| failed("no connection in time".to_owned()))?;
        let (connection, ends, is_encrypted) = connection.map_err(|error| match error {
            HandshakeError::Failed(text) => failed(text),
            HandshakeError::Refused(text) => refused(text),
            HandshakeError::NotEncrypted => refused(NOT_ENCRYPTED.to_owned()),
        })?;

        let gateway = connection.gateway.clone();
        check_dialled_gateway(gateway.as_ref(), target)?;

        let mut client = PeerClient::with_origin(connection, Uri::from_static("http://peer"))
            .max_decoding_message_size(MAX_MESSAGE);
        let opened =
            tokio::time::timeout(self.config.hello_timeout, client.link(link.outbound())).await;
        match opened {
            Err(_) => Err(failed("no answer in time".to_owned())),
            Ok(Err(status)) => Err(failed(http2::describe(&status))),
            Ok(Ok(response)) => Ok(OpenedLink {
                inbound: response.into_inner(),
                ends,
                is_encrypted,
                gateway,
            }),
        }
    }

    /// Connects to `address`, or opens a tunnel to the node `tunnel_to`.
    async fn open_stream(
        &self,
        address: &str,
        tunnel_to: Option<NodeId>,
    ) -> Result<TcpStream, HandshakeError> {
        let Some(node) = tunnel_to else {
            return TcpStream::connect(address)
                .await
                .map_err(|error| HandshakeError::Failed(error.to_string()));
        };

        let opened = self.tunnels.open(node, self.config.connect_timeout).await;
        opened
            .map(|(stream, _)| stream)
            .ok_or_else(|| HandshakeError::Failed("no tunnel leads there".to_owned()))
    }

    /// Measures the offset of the peer's clock by the exchange of hellos.
    fn record_clock_offset(
        &self,
        offsets: &Mutex<OffsetEstimator>,
        sent_wall: Timestamp,
        sent_at: Instant,
        peer_wall: Timestamp,
    ) {
        offsets.lock().add(RoundTrip {
            sent_wall,
            sent_at,
            received_at: clock::monotonic(),
            peer_wall,
        });
    }

    /// Sends the peer the reason why this node refuses it, and closes the connection afterwards.
    fn send_refusal(
        &self,
        link: &Arc<PeerLink>,
        refusal: &HelloRefusal,
        mut inbound: Streaming<Frames>,
    ) {
        link.refuse(refusal);
        let link = link.clone();
        self.tasks
            .spawn(tasks::TaskKind::Work, "peer-farewell", async move {
                let drain = async { while let Ok(Some(_)) = inbound.message().await {} };
                // The link ends even if the peer did not read the reason.
                let _ = tokio::time::timeout(REFUSAL_READ_TIMEOUT, drain).await;
                link.end("this node refuses the peer");
            });
    }

    /// Spawns the task that reads the peer's messages until the link ends.
    fn spawn_reader(
        &self,
        (link, process_link, carrier): (Arc<PeerLink>, ProcessLink, Option<CarrierLink>),
        peer: PeerId,
        lane: PeerLane,
        mut inbound: Streaming<Frames>,
        rest: Frames,
    ) {
        let dialler = self.clone();
        let live = self.live_links.token();
        self.tasks
            .spawn(tasks::TaskKind::Work, "peer-link", async move {
                let _live = (live, process_link);
                // If this task panics or is aborted, waiting calls must end too: their responses
                // would never be read.
                let _end = LinkReaderGuard(&link);
                let mut ticker = clock::beats(dialler.config.clock_probe_interval);
                let mut cut = std::pin::pin!(link.wait_for_cut());
                let mut message = Ok(Some(rest));

                let reason = loop {
                    match message {
                        Ok(Some(frames)) => {
                            if let Some(carrier) = &carrier {
                                carrier.on_frames(&frames);
                            }
                            if let Err(reason) = dialler.on_frames(&link, &peer, frames) {
                                break reason;
                            }
                        }
                        Ok(None) => break "the peer closed the link".to_owned(),
                        Err(status) => break http2::describe(&status),
                    }

                    message = tokio::select! {
                        biased;
                        () = &mut cut => break "the link was cut".to_owned(),
                        _ = ticker.tick() => {
                            if link.is_leaving() && link.pending() == 0 {
                                break "all calls are answered".to_owned();
                            }
                            if lane == PeerLane::Raft {
                                link.ping();
                            }
                            Ok(Some(Frames::default()))
                        }
                        message = inbound.message() => message,
                    };
                    // Lets other tasks of this thread run even if this peer sends without a pause.
                    tokio::task::coop::consume_budget().await;
                };

                if !link.is_leaving() {
                    increment(&dialler.counters.links_lost);
                    tracing::debug!(%peer, lane = lane.name(), why = reason, "a link was lost");
                }
                link.end(&reason);
            });
    }

    /// Passes a message to the link. Fails if the peer has violated the protocol.
    fn on_frames(&self, link: &Arc<PeerLink>, peer: &PeerId, frames: Frames) -> Result<(), String> {
        if frames.frames.is_empty() {
            return Ok(());
        }

        match link.on_frames(frames) {
            Ok(None) => Ok(()),
            Ok(Some(refusal)) => {
                if peer.gateway.is_none() {
                    self.generation.record_refusal(&refusal);
                }
                tracing::debug!(%peer, why = %refusal, "a peer takes no new calls");
                Ok(())
            }
            Err(violation) => {
                increment(&self.counters.violations);
                tracing::warn!(%peer, %violation, "a peer broke the protocol; its link ends");
                Err(violation.to_string())
            }
        }
    }
}

/// Refuses an enrolled gateway, unless it is the very node that was dialled.
///
/// A caller that knows only an address wants to join, or to learn about the cluster. It must not
/// believe anything that such a gateway says, not even a refusal.
fn check_dialled_gateway(
    gateway: Option<&CertifiedGateway>,
    target: DialTarget<'_>,
) -> Result<(), LinkDialError> {
    let Some(gateway) = gateway.filter(|gateway| Some(gateway.node) != target.node) else {
        return Ok(());
    };

    Err(LinkDialError::Refused(HelloRefusal {
        reason: Reason::WrongNode,
        text: format!(
            "the enrolled gateway {} is at {}",
            gateway.node, target.address
        ),
        recovery_generation: 0,
    }))
}

/// The peer's first message: its hello, with the frames that came after it, or a refusal.
enum FirstResponse {
    Hello(Hello, Frames),
    Refused(HelloRefusal),
}

async fn read_first_message(
    inbound: &mut Streaming<Frames>,
) -> Result<FirstResponse, LinkDialError> {
    let message = match inbound.message().await {
        Ok(Some(message)) => message,
        Ok(None) => {
            return Err(LinkDialError::Failed(
                "the peer closed the connection without a hello".to_owned(),
            ));
        }
        Err(status) => return Err(LinkDialError::Failed(http2::describe(&status))),
    };

    let mut frames = message.frames.into_iter();
    let first = frames.next().and_then(|frame| frame.content);
    match first {
        Some(Content::Hello(peer_hello)) => Ok(FirstResponse::Hello(
            peer_hello,
            Frames {
                frames: frames.collect(),
            },
        )),
        Some(Content::Refusal(refusal)) => {
            Ok(FirstResponse::Refused(HelloRefusal::from_wire(&refusal)))
        }
        Some(
            Content::Request(_)
            | Content::Response(_)
            | Content::Part(_)
            | Content::Cancel(_)
            | Content::Ping(_)
            | Content::Pong(_)
            | Content::Tunnel(_),
        )
        | None => Err(LinkDialError::Failed(
            "the first message is not a hello".to_owned(),
        )),
    }
}

/// Ends the link when dropped, unless `disarm` was called.
struct DialGuard<'a>(Option<&'a Arc<PeerLink>>);

impl DialGuard<'_> {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for DialGuard<'_> {
    fn drop(&mut self) {
        if let Some(link) = self.0 {
            link.end("the link was not made");
        }
    }
}

/// Ends the link when the task that reads it ends.
struct LinkReaderGuard<'a>(&'a Arc<PeerLink>);

impl Drop for LinkReaderGuard<'_> {
    fn drop(&mut self) {
        self.0.end("the task that reads the link has ended");
    }
}
