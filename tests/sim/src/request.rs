//! HTTP and gRPC requests over the simulated loopback. Apps, clients and operators use them to call
//! the node on their own machine.

use std::future::{Ready, ready};
use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use callboard_tests::workflows::TaskHub;
use http::{Request, Uri};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tonic::codegen::Service;

use crate::machine::{Host, network};

pub const API_PORT: u16 = 3500;
const GRPC_PORT: u16 = 50_001;

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub body: Bytes,
}

impl Response {
    /// Parses the body, or returns `Null` if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// Sends a request to the node of `host` on a new connection. `request_line` is a method and a
/// path.
///
/// Returns `None` if the connection was refused or lost. Dropping the future closes it.
pub async fn send(
    host: Host,
    request_line: &str,
    header: Option<(&str, &str)>,
    body: Value,
) -> Option<Response> {
    let (method, path) = request_line.split_once(' ').expect("a method and a path");
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "127.0.0.1");
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    let body = if body.is_null() {
        Bytes::new()
    } else {
        body.to_string().into()
    };
    let request = request
        .header("content-type", "application/json")
        .body(Full::new(body))
        .expect("a valid request");

    let stream = TokioIo::new(network::connect_local(host, API_PORT)?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.ok()?;
    let response = async move {
        let (head, body) = sender.send_request(request).await.ok()?.into_parts();
        Some(Response {
            status: head.status.as_u16(),
            body: body.collect().await.ok()?.to_bytes(),
        })
    };

    // The connection must be polled for the request to proceed. It ends when `sender` is dropped.
    let (response, _) = tokio::join!(response, connection);
    response
}

/// Returns a gRPC client for workflows, with a connection of its own.
pub fn task_hub(host: Host) -> TaskHub {
    let address = ([127, 0, 0, 1], GRPC_PORT).into();
    TaskHub::with_connector(address, |endpoint| {
        endpoint.connect_with_connector_lazy(GrpcConnector(host))
    })
}

struct GrpcConnector(Host);

impl Service<Uri> for GrpcConnector {
    type Response = TokioIo<network::SimStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(
            network::connect_local(self.0, GRPC_PORT)
                .map(TokioIo::new)
                .ok_or(io::ErrorKind::ConnectionRefused.into()),
        )
    }
}
