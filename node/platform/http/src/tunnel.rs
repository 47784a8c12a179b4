//! Websockets through the node.
//!
//! The HTTP/2 connection between two nodes cannot be upgraded, because many calls share it. So
//! inside the cluster a websocket is an ordinary request: its body has the client's data, and the
//! body of the answer has the server's data. [`ClientTunnel`] turns the client's connection into
//! such a request, and [`open`] turns the request into an upgrade at the server.
//!
//! Source: RFC 6455, section 4, for the upgrade. The node does not read the frames.

use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use callboard_base::descriptors;
use callboard_base::shares::{FairPermit, FairShares};
use callboard_base::tasks::{TaskKind, Tasks};
use futures_util::future::{Either, select};
use http::header::{CONNECTION, HeaderName, HeaderValue, UPGRADE};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::client::conn::http1;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::body::{self, Body};
use super::client::egress;
use super::client::http1::SendError;
use super::client::net::{ClientStream, ServerAddress};
use super::open_count::{OpenCount, OpenCounter};
use super::tunnel_mark::TunnelMark;
pub use super::tunnel_mark::is_tunnel;

/// Marks a request between nodes, or its answer, as part of a websocket.
const TUNNEL: HeaderName = HeaderName::from_static("callboard-tunnel");
/// How many chunks of each direction wait for their reader, and how large they are in bytes.
const CHUNKS: usize = 4;
const CHUNK: usize = 8 << 10;
/// How long one side may still send after the other has ended.
const LINGER: Duration = Duration::from_secs(5);

/// The websockets of this process's own clients.
static OPEN: LazyLock<Arc<OpenCounter>> = LazyLock::new(|| OpenCounter::new(usize::MAX));
/// The limit for all websockets that pass through this process. Each has a connection to its server
/// or to another node.
static PLACES: LazyLock<Arc<FairShares>> =
    LazyLock::new(|| FairShares::new(descriptors::budget().websockets));

/// Where a websocket enters the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TunnelEntry {
    /// The HTTP API.
    Api,
    /// The ingress.
    Ingress,
    /// The port for other nodes.
    Node,
}

/// A place for one more websocket. Neither an entry nor one of its users gets all places.
///
/// # Errors
///
/// The user or the entry has its share of the websockets.
pub fn admit(entry: TunnelEntry, user: &str) -> Result<FairPermit, TooMany> {
    PLACES.take_within(entry, user).ok_or(TooMany)
}

/// Resolves when no client of this process has a websocket open.
pub async fn all_ended() {
    OPEN.ended().await;
}

/// Too many websockets are open.
#[derive(Debug, thiserror::Error)]
#[error("too many websockets are open on this node")]
pub struct TooMany;

/// Whether the client asks for a websocket.
pub fn is_wanted<B>(request: &Request<B>) -> bool {
    let wanted = request.headers().get(UPGRADE);
    request.method() == Method::GET
        && wanted.is_some_and(|wanted| wanted.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Adds the headers of the upgrade. They are not forwarded, because they belong to one connection.
pub fn mark(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
}

/// The client's side of a websocket.
pub struct ClientTunnel {
    sent: mpsc::Sender<Result<Bytes, body::Error>>,
    counted: OpenCount,
}

impl ClientTunnel {
    /// Replaces the request's body by the data that the client will send.
    ///
    /// # Errors
    ///
    /// As [`admit`].
    pub fn begin(
        request: &mut Request<Body>,
        entry: TunnelEntry,
        user: &str,
    ) -> Result<Self, TooMany> {
        let counted = OPEN.take().ok_or(TooMany)?.holding(admit(entry, user)?);
        let (sent, body) = Body::channel(CHUNKS);
        *request.body_mut() = body;
        request.extensions_mut().insert(TunnelMark);
        Ok(Self { sent, counted })
    }

    /// The answer for the client. If the server accepts the upgrade, the client's connection
    /// becomes a websocket.
    pub fn join(
        self,
        client: OnUpgrade,
        mut response: Response<Body>,
        tasks: &Tasks,
    ) -> Response<Body> {
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return response;
        }
        let received = std::mem::take(response.body_mut());
        mark(response.headers_mut());
        pass(client, self.sent, received, Some(self.counted), tasks);
        response
    }
}

/// Opens the websocket at its server, on a connection of its own. An answer other than 101 is the
/// server's refusal.
///
/// # Errors
///
/// There is no connection, or no answer.
pub async fn open(
    server: &ServerAddress,
    request: Request<Body>,
    tasks: &Tasks,
) -> Result<Response<Body>, SendError> {
    let (stream, _) = server.dial().await?;
    open_on(stream, server, request, tasks).await
}

/// Like [`open`], on a connection that leads to the server.
///
/// # Errors
///
/// There is no answer.
pub async fn open_on(
    stream: ClientStream,
    server: &ServerAddress,
    request: Request<Body>,
    tasks: &Tasks,
) -> Result<Response<Body>, SendError> {
    let handshake = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) =
        handshake.map_err(|error| SendError::NotSent(error.to_string()))?;
    tasks.spawn(TaskKind::Work, "websocket-connection", async move {
        // The code below notices how the connection ends.
        let _ = connection.with_upgrades().await;
    });
    let (mut head, from_client) = request.into_parts();
    head.version = http::Version::HTTP_11;
    mark(&mut head.headers);
    if server.is_external {
        egress::mark(&mut head.headers);
    }
    let sent = sender
        .send_request(Request::from_parts(head, Body::empty()))
        .await;
    let mut response = sent.map_err(|error| SendError::Lost(error.to_string()))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(
            response.map(|incoming| Body::incoming(incoming, http::Version::HTTP_11, u64::MAX))
        );
    }
    let (received, body) = Body::channel(CHUNKS);
    pass(
        hyper::upgrade::on(&mut response),
        received,
        from_client,
        None,
        tasks,
    );
    Ok(response.map(|_| body))
}

/// Passes bytes on in both directions until one side ends, or the node stops.
fn pass(
    connection: OnUpgrade,
    out: mpsc::Sender<Result<Bytes, body::Error>>,
    back: Body,
    counted: Option<OpenCount>,
    tasks: &Tasks,
) {
    let stopping = tasks.clone();
    tasks.spawn(TaskKind::Work, "websocket", async move {
        let passed = async {
            match connection.await {
                Ok(connection) => pass_both(connection, out, back).await,
                Err(error) => tracing::debug!(%error, "a websocket was not opened"),
            }
        };
        tokio::select! {
            biased;
            () = stopping.stopping() => {}
            () = passed => {}
        }
        drop(counted);
    });
}

async fn pass_both(
    connection: Upgraded,
    out: mpsc::Sender<Result<Bytes, body::Error>>,
    mut back: Body,
) {
    let (mut reader, mut writer) = tokio::io::split(TokioIo::new(connection));
    // Either side may close its connection at any time, so a failure counts as the end.
    let reading = pin!(async move {
        let mut read = BytesMut::new();
        loop {
            read.reserve(CHUNK);
            if !matches!(reader.read_buf(&mut read).await, Ok(1..))
                || out.send(Ok(read.split().freeze())).await.is_err()
            {
                return;
            }
        }
    });
    let writing = pin!(async move {
        while let Ok(Some(chunk)) = back.next_chunk().await {
            if writer.write_all(&chunk).await.is_err() || writer.flush().await.is_err() {
                return;
            }
        }
        let _ = writer.shutdown().await;
    });
    let _elapsed = match select(reading, writing).await {
        Either::Left(((), writing)) => tokio::time::timeout(LINGER, writing).await,
        Either::Right(((), reading)) => tokio::time::timeout(LINGER, reading).await,
    };
}

/// Writes the mark of a request for the next node.
pub fn encode_request<B>(request: &mut Request<B>) {
    if is_tunnel(request) {
        request
            .headers_mut()
            .insert(TUNNEL, HeaderValue::from_static("websocket"));
    }
}

/// Reads the mark that another node has written.
pub fn decode_request<B>(request: &mut Request<B>) {
    if request.headers_mut().remove(TUNNEL).is_some() {
        request.extensions_mut().insert(TunnelMark);
    }
}

/// Replaces status 101, which HTTP/2 does not have.
pub fn encode_answer<B>(response: &mut Response<B>) {
    // Only nodes may set this header, not apps.
    response.headers_mut().remove(TUNNEL);
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        *response.status_mut() = StatusCode::OK;
        response.headers_mut().remove(CONNECTION);
        response.headers_mut().remove(UPGRADE);
        response
            .headers_mut()
            .insert(TUNNEL, HeaderValue::from_static("websocket"));
    }
}

/// Restores the status that [`encode_answer`] has replaced.
pub fn decode_answer<B>(response: &mut Response<B>) {
    if response.headers_mut().remove(TUNNEL).is_some() {
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    }
}
