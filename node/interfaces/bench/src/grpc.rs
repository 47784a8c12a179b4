//! A minimal gRPC client for the load generator, and the gRPC service of the echo app.
//!
//! The client sends prepared unary calls, one at a time per connection, and reads only the status
//! of the response.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use callboard_http::grpc::frame;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, TE};
use http::{Method, Response, Uri};
use http_body::Body;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Returns the message of every call, for any method.
///
/// # Errors
///
/// The request could not be read.
pub async fn echo(
    request: http::Request<Incoming>,
) -> Result<Response<impl Body<Data = Bytes, Error = Infallible>>, hyper::Error> {
    let message = request.into_body().collect().await?.to_bytes();
    let trailers = HeaderMap::from_iter([(STATUS, HeaderValue::from_static("0"))]);
    let mut response =
        Response::new(Full::new(message).with_trailers(std::future::ready(Some(Ok(trailers)))));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    Ok(response)
}

/// A prepared call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrpcCall {
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
}

impl GrpcCall {
    /// Prepares a call. `path` is `/service/method`. Returns `None` if the path or a value of the
    /// metadata has invalid characters.
    pub fn new(
        address: SocketAddr,
        path: &str,
        metadata: &[(&'static str, &str)],
        message: &impl Message,
    ) -> Option<Self> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        headers.insert(TE, HeaderValue::from_static("trailers"));
        for (name, value) in metadata {
            headers.insert(*name, HeaderValue::from_str(value).ok()?);
        }

        Some(Self {
            uri: format!("http://{address}{path}").parse().ok()?,
            headers,
            body: frame::encode(message),
        })
    }
}

/// One HTTP/2 connection.
#[derive(Debug)]
pub struct GrpcConnection {
    sender: SendRequest<Full<Bytes>>,
    /// The task that serves the connection. It ends when this value is dropped.
    _driver: JoinSet<()>,
}

impl GrpcConnection {
    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(io::Error::other)?;

        let mut driver = JoinSet::new();
        // Errors of the connection are ignored here, because the call that uses it gets them, too.
        driver.spawn(async move { drop(connection.await) });
        Ok(Self {
            sender,
            _driver: driver,
        })
    }

    /// Whether another request can be sent.
    pub fn is_usable(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Sends `call` and reads the whole response. Returns 200 for the status OK, so that success is
    /// counted as for HTTP, or else the gRPC status code.
    pub async fn exchange(&mut self, call: &GrpcCall) -> io::Result<u16> {
        let mut request = http::Request::new(Full::new(call.body.clone()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = call.uri.clone();
        *request.headers_mut() = call.headers.clone();

        let (head, mut body) = self
            .sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?
            .into_parts();

        // A response without a message has its status in the headers.
        let mut status = head.headers.get(STATUS).cloned();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(io::Error::other)?;
            if let Some(trailers) = frame.trailers_ref()
                && let Some(trailer_status) = trailers.get(STATUS)
            {
                status = Some(trailer_status.clone());
            }
        }

        let code = status
            .as_ref()
            .and_then(|status| status.to_str().ok()?.parse().ok());
        let code = code.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the response has no gRPC status",
            )
        })?;
        match code {
            0 => Ok(200),
            code => Ok(code),
        }
    }
}
