//! Tunnels websockets through the node.
//!
//! The HTTP/2 connection between two nodes cannot be upgraded, because many calls share it. So
//! inside the cluster a websocket is an ordinary request: its body has the client's data, and the
//! body of the response has the server's data. [`ClientTunnel`] turns the client's connection into
//! such a request, and [`open`] turns the request into an upgrade at the server.
//!
//! Source: RFC 6455, section 4, for the upgrade. The node does not read the frames.

use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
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
use super::error::ApiError;
use super::open_count::{OpenCounter, OpenGuard};
use super::streams::StreamUser;
use super::tunnel_mark::TunnelMark;
pub use super::tunnel_mark::is_tunnel;

/// Marks a request between nodes, or its response, as part of a websocket.
const TUNNEL: HeaderName = HeaderName::from_static("callboard-tunnel");
/// How many chunks are buffered in each direction.
const BUFFERED_CHUNKS: usize = 4;
const CHUNK_BYTES: usize = 8 << 10;
/// How long one side may still send after the other has ended.
const LINGER: Duration = Duration::from_secs(5);

/// The websockets of this process's own clients.
static CLIENT_WEBSOCKETS: LazyLock<Arc<OpenCounter>> =
    LazyLock::new(|| OpenCounter::new(usize::MAX));
/// Resolves when no client of this process has a websocket open.
pub async fn all_ended() {
    CLIENT_WEBSOCKETS.wait_for_zero().await;
}

/// Whether the client requests a websocket.
pub fn is_requested<B>(request: &Request<B>) -> bool {
    let protocol = request.headers().get(UPGRADE);
    request.method() == Method::GET
        && protocol.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Adds the headers of the upgrade. Each hop must add them again, because they apply to one
/// connection and are not forwarded.
pub fn add_upgrade_headers(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
}

/// The client's side of a websocket.
pub struct ClientTunnel {
    to_server: mpsc::Sender<Result<Bytes, body::Error>>,
    count_guard: Option<OpenGuard>,
}

impl ClientTunnel {
    /// Replaces the request's body by the data that the client will send.
    ///
    /// # Errors
    ///
    /// The same as for [`StreamUser::admit`].
    pub fn begin(request: &mut Request<Body>, user: StreamUser<'_>) -> Result<Self, ApiError> {
        let permit = user.admit()?;
        let count_guard = CLIENT_WEBSOCKETS
            .try_acquire()
            .map(|guard| guard.holding(permit));
        let (to_server, body) = Body::channel(BUFFERED_CHUNKS);
        *request.body_mut() = body;
        request.extensions_mut().insert(TunnelMark);
        Ok(Self {
            to_server,
            count_guard,
        })
    }

    /// Returns the response for the client. If the server accepts the upgrade, the client's
    /// connection becomes a websocket.
    pub fn join(
        self,
        client: OnUpgrade,
        mut response: Response<Body>,
        tasks: &Tasks,
    ) -> Response<Body> {
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return response;
        }

        let from_server = std::mem::take(response.body_mut());
        add_upgrade_headers(response.headers_mut());
        spawn_relay(client, self.to_server, from_server, self.count_guard, tasks);
        response
    }
}

/// Opens the websocket at its server, on a connection of its own. A response other than 101 is the
/// server's refusal.
///
/// # Errors
///
/// The connection fails, or the server sends no response.
pub async fn open(
    server: &ServerAddress,
    request: Request<Body>,
    tasks: &Tasks,
) -> Result<Response<Body>, SendError> {
    let (stream, _) = server.dial().await?;
    open_on(stream, server, request, tasks).await
}

/// Opens the websocket like [`open`], on an established connection to the server.
///
/// # Errors
///
/// There is no response.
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
        // The result is not needed: a failure also shows in the response or in the relay.
        let _ = connection.with_upgrades().await;
    });

    let (mut head, from_client) = request.into_parts();
    head.version = http::Version::HTTP_11;
    add_upgrade_headers(&mut head.headers);
    if server.is_external {
        egress::mark(&mut head.headers);
    }

    let result = sender
        .send_request(Request::from_parts(head, Body::empty()))
        .await;
    let mut response = result.map_err(|error| SendError::Lost(error.to_string()))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(
            response.map(|incoming| Body::incoming(incoming, http::Version::HTTP_11, u64::MAX))
        );
    }

    let (to_client, body) = Body::channel(BUFFERED_CHUNKS);
    // Only the client's side of a websocket is counted.
    let count_guard = None;
    spawn_relay(
        hyper::upgrade::on(&mut response),
        to_client,
        from_client,
        count_guard,
        tasks,
    );
    Ok(response.map(|_| body))
}

/// Spawns a task that relays bytes in both directions until one side ends or the node stops.
fn spawn_relay(
    connection: OnUpgrade,
    read_sink: mpsc::Sender<Result<Bytes, body::Error>>,
    write_source: Body,
    count_guard: Option<OpenGuard>,
    tasks: &Tasks,
) {
    let stopping = tasks.clone();
    tasks.spawn(TaskKind::Work, "websocket", async move {
        let relaying = async {
            match connection.await {
                Ok(connection) => relay(connection, read_sink, write_source).await,
                Err(error) => tracing::debug!(%error, "a websocket was not opened"),
            }
        };

        tokio::select! {
            biased;
            () = stopping.stopping() => {}
            () = relaying => {}
        }
        drop(count_guard);
    });
}

/// Copies from `connection` to `read_sink`, and from `write_source` to `connection`.
async fn relay(
    connection: Upgraded,
    read_sink: mpsc::Sender<Result<Bytes, body::Error>>,
    mut write_source: Body,
) {
    let (mut reader, mut writer) = tokio::io::split(TokioIo::new(connection));

    // Either side may close its connection at any time, so a failure counts as the end.
    let reading = pin!(async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES);
            let Ok(1..) = reader.read_buf(&mut buffer).await else {
                return;
            };
            if read_sink.send(Ok(buffer.split().freeze())).await.is_err() {
                return;
            }
        }
    });
    let writing = pin!(async move {
        while let Ok(Some(chunk)) = write_source.next_chunk().await {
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

/// Adds the header by which the next node recognises a tunnel request.
pub fn encode_request<B>(request: &mut Request<B>) {
    if is_tunnel(request) {
        request
            .headers_mut()
            .insert(TUNNEL, HeaderValue::from_static("websocket"));
    }
}

/// Turns the tunnel header of another node back into the request's mark.
pub fn decode_request<B>(request: &mut Request<B>) {
    if request.headers_mut().remove(TUNNEL).is_some() {
        request.extensions_mut().insert(TunnelMark);
    }
}

/// Replaces status 101, which HTTP/2 does not have.
pub fn encode_response<B>(response: &mut Response<B>) {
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

/// Restores the status that [`encode_response`] has replaced.
pub fn decode_response<B>(response: &mut Response<B>) {
    if response.headers_mut().remove(TUNNEL).is_some() {
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    }
}
