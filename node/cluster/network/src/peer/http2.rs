//! The HTTP/2 connections that carry the links: one per link, with the same settings on both sides.
//!
//! The HTTP/2 layer buffers little. So calls wait in the link's own queue, where they can be
//! ordered, taken back and counted, and a small call waits for at most one window of a large body.
//! A window of 4 MiB allows 200 MB/s at a round trip of 20 ms. When the other side is silent it
//! gets a ping, and the connection ends if no response comes.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use callboard_base::sockets::TcpStream;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_http::CONNECTION_WINDOW;
use callboard_http::client::http2::TaskSpawner;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::Service;

use super::handshake::{self, HandshakeError};
use super::outbox::MAX_MESSAGE;
use crate::mtls::{CertifiedGateway, SecuredLinks};

/// The flow-control window for the requests of a link, which carry snapshots and entries.
const REQUEST_WINDOW: u32 = 4 << 20;
/// The flow-control window for the responses of a link.
const RESPONSE_WINDOW: u32 = 1 << 20;
/// Bytes that the HTTP/2 layer buffers before it sends them.
const SEND_BUFFER: usize = 256 << 10;
/// The maximum number of concurrent requests on one connection. A link is one request; invocations
/// of apps share other connections.
const MAX_STREAMS: u32 = 2_048;
/// The maximum size of a header list. Invocations carry gRPC metadata and headers that nodes add. A
/// longer list would end the connection and with it all requests that share it.
pub const MAX_HEADER_LIST_BYTES: u32 = 16 << 20;

/// The resource limits of an accepted connection. Sizes are in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiallerLimits {
    streams: u32,
    headers: u32,
    stream_window: u32,
    connection_window: u32,
    /// The maximum size of one message of a link.
    pub message: usize,
}

impl DiallerLimits {
    /// The limits for a peer that this node serves.
    pub const MEMBER: Self = Self {
        streams: MAX_STREAMS,
        headers: MAX_HEADER_LIST_BYTES,
        stream_window: REQUEST_WINDOW,
        connection_window: CONNECTION_WINDOW,
        message: MAX_MESSAGE,
    };
    /// The limits for an unauthenticated client.
    ///
    /// They suffice to send a hello or the head of an invocation, and to get the refusal. The
    /// windows are HTTP/2's initial ones.
    pub const UNAUTHENTICATED: Self = Self {
        streams: 2,
        headers: 16 << 10,
        stream_window: 65_535,
        connection_window: 65_535,
        message: 4 << 10,
    };
}

/// When to ping an idle peer, and how long to wait for its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeepAlive {
    pub interval: Duration,
    pub timeout: Duration,
}

/// The client side of a connection.
pub(super) struct RequestConnection {
    sender: SendRequest<Body>,
    /// What the other node's certificate says, if that node is an enrolled gateway.
    pub gateway: Option<CertifiedGateway>,
}

impl Service<Request<Body>> for RequestConnection {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, hyper::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), hyper::Error>> {
        self.sender.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.sender.send_request(request))
    }
}

/// Begins TLS and HTTP/2 on `stream`. The connection ends when `cut` is cancelled. A
/// revocation of the other node cancels it.
pub(super) async fn connect(
    stream: TcpStream,
    secured: Option<&SecuredLinks>,
    keep_alive: KeepAlive,
    cut: CancellationToken,
    tasks: &Tasks,
) -> Result<RequestConnection, HandshakeError> {
    let stream = handshake::connect(stream, secured).await?;
    let chain = handshake::dialled_chain(&stream);
    let gateway = CertifiedGateway::from_chain(&chain);
    if let (Some(secured), Some(_)) = (secured, &gateway) {
        let cutting = cut_when_distrusted(secured.clone(), chain, cut.clone(), tasks.clone());
        tasks.spawn(TaskKind::Work, "peer-revocation", cutting);
    }

    let mut builder = hyper::client::conn::http2::Builder::new(TaskSpawner(tasks.clone()));
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(RESPONSE_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BUFFER)
        .max_header_list_size(MAX_HEADER_LIST_BYTES)
        .keep_alive_interval(keep_alive.interval)
        .keep_alive_timeout(keep_alive.timeout);
    let (sender, driver) = builder
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|error| HandshakeError::Failed(describe(&error)))?;

    let stopping = tasks.clone();
    tasks.spawn(TaskKind::Work, "peer-connection", async move {
        tokio::select! {
            biased;
            () = cut.cancelled() => {}
            () = stopping.stopping() => {}
            ended = driver => if let Err(error) = ended {
                tracing::debug!(error = %describe(&error), "a connection to a peer ended");
            },
        }
    });

    Ok(RequestConnection { sender, gateway })
}

async fn cut_when_distrusted(
    secured: SecuredLinks,
    chain: Vec<CertificateDer<'static>>,
    cut: CancellationToken,
    tasks: Tasks,
) {
    tokio::select! {
        biased;
        () = cut.cancelled() => {}
        () = tasks.stopping() => {}
        () = secured.until_distrusted(&chain) => cut.cancel(),
    }
}

/// Returns a connection builder with the settings of the accepting side.
pub(super) fn server(
    tasks: &Tasks,
    keep_alive: KeepAlive,
    limits: DiallerLimits,
) -> hyper::server::conn::http2::Builder<TaskSpawner> {
    let mut builder = hyper::server::conn::http2::Builder::new(TaskSpawner(tasks.clone()));
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams)
        .max_header_list_size(limits.headers)
        .initial_stream_window_size(limits.stream_window)
        .initial_connection_window_size(limits.connection_window)
        .max_send_buf_size(SEND_BUFFER)
        .keep_alive_interval(keep_alive.interval)
        .keep_alive_timeout(keep_alive.timeout);
    builder
}

/// Describes the root cause of an error. The outer errors only name parts of the libraries.
pub(super) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }

    cause
        .downcast_ref::<tonic::Status>()
        .map_or_else(|| cause.to_string(), |status| status.message().to_owned())
}
