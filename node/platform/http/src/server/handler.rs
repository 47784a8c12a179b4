//! What a server calls for each request, and what it gets back.

use std::net::SocketAddr;

use http::{Request, Response};
use hyper::body::Incoming;

use super::stream::ConnectionTransport;
use crate::body::Body;
use crate::open_count::OpenCount;

/// Answers requests. It is cloned for each connection, so it should be cheap to clone.
pub trait RequestHandler: Clone + Send + Sync + 'static {
    /// Whether the handler is meant for strangers. All others refuse the calls that a node sends
    /// for its callers: see [`egress`](crate::client::egress).
    const IS_PUBLISHED: bool = false;

    /// Answers one request. The server drops the future if the client leaves.
    fn handle(
        &self,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<ServedResponse>> + Send;

    /// The handler for a connection of this client.
    fn connected(&self, _client: SocketAddr) -> Self {
        self.clone()
    }

    /// The handler of a connection, once its transport is known. That is before its first request.
    fn with_transport(self, _transport: ConnectionTransport) -> Self {
        self
    }
}

/// The body of a response, and the count that it holds until its end.
#[derive(Debug)]
pub struct ServedResponse {
    /// What the client gets.
    pub body: Body,
    /// The request's place in a limit of the handler. It is free again when the body has been sent
    /// or dropped.
    pub slot: Option<OpenCount>,
}

impl From<Body> for ServedResponse {
    fn from(body: Body) -> Self {
        Self { body, slot: None }
    }
}
