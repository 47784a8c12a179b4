//! Helpers for the tests of links: nodes on loopback ports, a proxy between them that can hold or
//! cut connections, and a peer that sends any frames a test wants.

#![allow(clippy::disallowed_methods)] // clients and listeners that are not part of a node

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::tasks::Tasks;
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::peer_client::PeerClient;
use callboard_proto::peer::{Frame, Frames, Hello};
use callboard_tests::ports;
use callboard_types::{ClusterId, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

use super::calls::CallResult;
use super::*;

pub(super) const CLUSTER: ClusterId = ClusterId(0xC);
/// Longer than any step of these tests takes.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn identity(node: u64) -> NodeIdentity {
    NodeIdentity {
        cluster: Some(CLUSTER),
        protocol: 1,
        cluster_name: "default".to_owned(),
        recovery_generation: 1,
        node: NodeId(node),
        node_name: format!("node-{node}"),
    }
}

/// The default configuration with shorter waits.
pub(super) fn config() -> PeerConfig {
    let (connect_wait, backoff_longest) = (Duration::from_millis(400), Duration::from_millis(100));
    PeerConfig {
        connect_wait,
        max_backoff: backoff_longest,
        ..PeerConfig::default()
    }
}

/// A node that serves peer links on a loopback port.
pub(super) struct PeerNode {
    pub peers: NodeLinks,
    pub tasks: Tasks,
    pub address: SocketAddr,
}

impl PeerNode {
    pub fn new(node: u64, handlers: PeerHandlers) -> Self {
        Self::with_config(identity(node), config(), handlers)
    }

    pub fn with_config(identity: NodeIdentity, config: PeerConfig, handlers: PeerHandlers) -> Self {
        let address = ports::free_address().to_string();
        Self::bind(&address, identity, config, handlers)
    }

    pub fn bind(
        address: &str,
        identity: NodeIdentity,
        config: PeerConfig,
        handlers: PeerHandlers,
    ) -> Self {
        Self::secured(address, identity, config, handlers, None)
    }

    pub fn secured(
        address: &str,
        identity: NodeIdentity,
        config: PeerConfig,
        handlers: PeerHandlers,
        secured: Option<SecuredLinks>,
    ) -> Self {
        let tasks = Tasks::new();
        let peers = NodeLinks::new(config, identity, AddressDirectory::new(), tasks.clone());
        peers.secure(secured);

        let listener = std::net::TcpListener::bind(address).unwrap();
        let address = listener.local_addr().unwrap();
        peers.serve(listener, handlers).unwrap();

        Self {
            peers,
            tasks,
            address,
        }
    }

    pub fn id(&self) -> NodeId {
        self.peers.identity().node
    }

    /// Adds the other node's address to this node's directory.
    pub fn add_peer(&self, other: &PeerNode) {
        self.add_peer_at(other, other.address);
    }

    pub fn add_peer_at(&self, other: &PeerNode, address: SocketAddr) {
        self.peers
            .directory()
            .set(other.id(), vec![address.to_string()]);
    }

    pub async fn call(&self, other: &PeerNode, body: impl Into<Bytes>) -> CallResult {
        self.peers
            .call(
                other.id(),
                PeerLane::Calls,
                Kind::ActorRequest,
                body.into(),
                LONG_TIMEOUT,
            )
            .await
    }

    pub async fn end(self) {
        self.tasks.join().await;
    }
}

/// Returns handlers that respond to each call with its own body.
pub(super) fn echo() -> PeerHandlers {
    PeerHandlers::new().on(
        Kind::ActorRequest,
        |call: PeerCall| async move { Ok(call.body) },
    )
}

/// Starts two nodes. The first has the address of the second.
pub(super) fn pair(handlers: PeerHandlers) -> (PeerNode, PeerNode) {
    let a = PeerNode::new(1, PeerHandlers::new());
    let b = PeerNode::new(2, handlers);
    a.add_peer(&b);
    (a, b)
}

pub(super) fn bytes(length: usize) -> Bytes {
    let pattern: Vec<u8> = (0..251).collect();
    let mut bytes = pattern.repeat(length / pattern.len() + 1);
    bytes.truncate(length);
    bytes.into()
}

/// Waits until the condition holds.
pub(super) async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(LONG_TIMEOUT, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(waited.await.is_ok(), "timed out waiting for: {description}");
}

/// Handlers that wait until the gate is opened, and count how they end.
#[derive(Clone, Default)]
pub(super) struct Gate {
    pub begun: Arc<AtomicUsize>,
    pub finished: Arc<AtomicUsize>,
    pub dropped: Arc<AtomicUsize>,
    opened: CancellationToken,
}

impl Gate {
    pub fn open(&self) {
        self.opened.cancel();
    }

    pub fn handler(&self) -> impl PeerHandler + use<> {
        struct Guard(Arc<AtomicUsize>);
        impl Drop for Guard {
            fn drop(&mut self) {
                self.0.fetch_add(1, Ordering::SeqCst);
            }
        }

        let gate = self.clone();
        move |call: PeerCall| {
            let gate = gate.clone();
            gate.begun.fetch_add(1, Ordering::SeqCst);
            let guard = Guard(gate.dropped.clone());
            async move {
                gate.opened.cancelled().await;
                gate.finished.fetch_add(1, Ordering::SeqCst);
                drop(guard);
                Ok(call.body)
            }
        }
    }

    pub async fn wait_for_calls(&self, count: usize) {
        wait_until("a call at the gate", || {
            self.begun.load(Ordering::SeqCst) >= count
        })
        .await;
    }
}

/// A TCP proxy to an address. It can hold all bytes, as in a network partition, or cut its
/// connections.
pub(super) struct LinkProxy {
    pub address: SocketAddr,
    state: Arc<LinkProxyState>,
}

#[derive(Default)]
struct LinkProxyState {
    held: AtomicBool,
    released: Notify,
    cut: Mutex<CancellationToken>,
    connection_count: AtomicUsize,
}

impl LinkProxy {
    pub async fn start(address: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Self {
            address: listener.local_addr().unwrap(),
            state: Arc::default(),
        };

        let state = proxy.state.clone();
        tokio::spawn(async move {
            loop {
                let Ok((client, _)) = listener.accept().await else {
                    return;
                };
                let Ok(server) = TcpStream::connect(address).await else {
                    continue;
                };
                state.connection_count.fetch_add(1, Ordering::SeqCst);
                let cut = state.cut.lock().unwrap().clone();

                let (client_in, client_out) = client.into_split();
                let (server_in, server_out) = server.into_split();
                let to_server = forward(client_in, server_out, state.clone());
                let to_client = forward(server_in, client_out, state.clone());
                tokio::spawn(async move {
                    tokio::select! {
                        () = cut.cancelled() => {}
                        // When one side closes, the other is closed too.
                        () = to_server => {}
                        () = to_client => {}
                    }
                });
            }
        });

        proxy
    }

    /// Holds all bytes. The connections stay open, so neither side notices.
    pub fn hold(&self) {
        self.state.held.store(true, Ordering::SeqCst);
    }

    pub fn release(&self) {
        self.state.held.store(false, Ordering::SeqCst);
        self.state.released.notify_waiters();
    }

    /// Closes all current connections.
    pub fn cut(&self) {
        let cut = std::mem::take(&mut *self.state.cut.lock().unwrap());
        cut.cancel();
    }

    /// The number of connections made so far.
    pub fn connection_count(&self) -> usize {
        self.state.connection_count.load(Ordering::SeqCst)
    }
}

/// Copies bytes in one direction until either side closes. Waits while the proxy is held.
async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, state: Arc<LinkProxyState>) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let released = state.released.notified();
        if state.held.load(Ordering::SeqCst) {
            released.await;
            continue;
        }

        // While held, the proxy reads at most one more buffer.
        match from.read(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(length) => {
                while state.held.load(Ordering::SeqCst) {
                    let released = state.released.notified();
                    if state.held.load(Ordering::SeqCst) {
                        released.await;
                    }
                }
                if to.write_all(&buffer[..length]).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// The dialling side of a link that sends any frames a test wants.
pub(super) struct RawLink {
    pub outgoing: mpsc::Sender<Frames>,
    pub incoming: Streaming<Frames>,
    cut: CancellationToken,
}

impl RawLink {
    /// Opens a link with any first message.
    pub async fn open(
        address: SocketAddr,
        tasks: &Tasks,
        first: Frames,
    ) -> Result<Self, tonic::Status> {
        let keep_alive = super::http2::KeepAlive {
            interval: LONG_TIMEOUT,
            timeout: LONG_TIMEOUT,
        };
        let cut = CancellationToken::new();
        let stream = TcpStream::connect(address).await.unwrap().into();
        let connection = super::http2::connect(stream, None, keep_alive, cut.clone(), tasks)
            .await
            .unwrap();

        let (outgoing, outgoing_receiver) = mpsc::channel(16);
        outgoing.send(first).await.unwrap();
        let mut client = PeerClient::with_origin(connection, "http://peer".parse().unwrap());
        let opened = client
            .link(tokio_stream::wrappers::ReceiverStream::new(
                outgoing_receiver,
            ))
            .await;

        Ok(Self {
            outgoing,
            incoming: opened?.into_inner(),
            cut,
        })
    }

    /// Opens a link with a valid hello.
    pub async fn open_as_member(node: u64, to: &PeerNode) -> Self {
        let mut raw = Self::open(
            to.address,
            &to.tasks,
            one_frame(0, Content::Hello(raw_hello(node))),
        )
        .await
        .unwrap();

        let greeting = raw.receive().await;
        assert!(
            matches!(greeting.frames[0].content, Some(Content::Hello(_))),
            "{greeting:?}"
        );
        raw
    }

    /// Receives the next message.
    pub async fn receive(&mut self) -> Frames {
        let message = tokio::time::timeout(LONG_TIMEOUT, self.incoming.message())
            .await
            .expect("no message came in time");
        message.unwrap().expect("the link has ended")
    }

    /// Reads until the link ends, and returns all frames and how it ended.
    pub async fn read_to_end(&mut self) -> (Vec<Frame>, Result<(), tonic::Status>) {
        let mut frames = Vec::new();
        let ended = tokio::time::timeout(LONG_TIMEOUT, async {
            loop {
                match self.incoming.message().await {
                    Ok(Some(message)) => frames.extend(message.frames),
                    Ok(None) => return Ok(()),
                    Err(status) => return Err(status),
                }
            }
        });

        let ended = ended.await.expect("the link does not end");
        (frames, ended)
    }
}

impl Drop for RawLink {
    fn drop(&mut self) {
        self.cut.cancel();
    }
}

pub(super) fn raw_hello(node: u64) -> Hello {
    super::hello::build(
        &identity(node),
        0,
        PeerLane::Calls,
        None,
        callboard_base::clock::wall(),
    )
}

pub(super) fn one_frame(call: u64, content: Content) -> Frames {
    Frames {
        frames: vec![Frame {
            call,
            content: Some(content),
        }],
    }
}
