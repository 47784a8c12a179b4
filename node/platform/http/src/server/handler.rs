//! The trait that a server calls for each request, and the response body that it returns.

use std::net::SocketAddr;

use http::{Request, Response};
use hyper::body::Incoming;

use super::stream::ConnectionTransport;
use crate::body::Body;
use crate::open_count::OpenCount;

/// Handles requests. It is cloned for each connection, so it should be cheap to clone.
pub trait RequestHandler: Clone + Send + Sync + 'static {
    /// Whether the handler is meant for untrusted clients. All others refuse the calls that a node
    /// sends for its callers: see [`egress`](crate::client::egress).
    const IS_PUBLISHED: bool = false;

    /// Handles one request. The server drops the future if the client disconnects.
    fn handle(
        &self,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<ServedResponse>> + Send;

    /// Returns the handler for a new connection from this client.
    fn connected(&self, _client: SocketAddr) -> Self {
        self.clone()
    }

    /// Returns the handler to use once the connection's transport is known, which is before its
    /// first request.
    fn with_transport(self, _transport: ConnectionTransport) -> Self {
        self
    }
}

/// The body of a response, and the count that it holds until its end.
#[derive(Debug)]
pub struct ServedResponse {
    /// The body that is sent to the client.
    pub body: Body,
    /// The request's slot in a limit of the handler. It is free again when the body has been sent
    /// or dropped.
    pub slot: Option<OpenCount>,
}

impl From<Body> for ServedResponse {
    fn from(body: Body) -> Self {
        Self { body, slot: None }
    }
}
