//! The trait that a server calls for each request, and the response body that it returns.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;

use super::stream::ConnectionTransport;
use crate::body::Body;
use crate::open_count::OpenGuard;

/// The future of a [`RequestHandler`].
///
/// It is boxed, so that it is compiled in the handler's crate. The box, which may take tens of
/// kilobytes, is also freed while the response waits for its client.
pub type ResponseFuture<'a> = BoxFuture<'a, Response<ServedResponse>>;

/// Handles requests. It is cloned for each connection, so it should be cheap to clone.
pub trait RequestHandler: Clone + Send + Sync + 'static {
    /// Whether the handler is meant for untrusted clients. All others refuse a node's outbound
    /// calls, which prevents server-side request forgery: see [`egress`](crate::client::egress).
    const IS_PUBLISHED: bool = false;

    /// Handles one request. The server drops the future if the client disconnects.
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_>;

    /// Returns the handler for a new connection from this client.
    fn for_client(&self, _client: SocketAddr) -> Self {
        self.clone()
    }

    /// Returns the handler to use once the connection's transport is known, which is before its
    /// first request.
    fn with_transport(self, _transport: ConnectionTransport) -> Self {
        self
    }
}

/// A [`RequestHandler`] of any type.
///
/// The types of handlers and streams are erased, because hyper's HTTP/1 and HTTP/2 servers would be
/// compiled again for each pair of them.
#[derive(Clone)]
pub(super) struct ErasedHandler {
    inner: Arc<dyn DynHandler>,
    /// See [`RequestHandler::IS_PUBLISHED`].
    pub(super) is_published: bool,
}

impl ErasedHandler {
    pub(super) fn new<H: RequestHandler>(handler: H) -> Self {
        Self {
            inner: Arc::new(handler),
            is_published: H::IS_PUBLISHED,
        }
    }

    pub(super) fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        self.inner.dyn_handle(request)
    }

    pub(super) fn for_client(&self, client: SocketAddr) -> Self {
        self.inner.dyn_for_client(client)
    }

    pub(super) fn with_transport(self, transport: ConnectionTransport) -> Self {
        self.inner.dyn_with_transport(transport)
    }
}

/// The dyn-compatible form of [`RequestHandler`].
trait DynHandler: Send + Sync {
    fn dyn_handle(&self, request: Request<Incoming>) -> ResponseFuture<'_>;
    fn dyn_for_client(&self, client: SocketAddr) -> ErasedHandler;
    fn dyn_with_transport(&self, transport: ConnectionTransport) -> ErasedHandler;
}

impl<H: RequestHandler> DynHandler for H {
    fn dyn_handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        self.handle(request)
    }

    fn dyn_for_client(&self, client: SocketAddr) -> ErasedHandler {
        ErasedHandler::new(self.for_client(client))
    }

    fn dyn_with_transport(&self, transport: ConnectionTransport) -> ErasedHandler {
        ErasedHandler::new(self.clone().with_transport(transport))
    }
}

/// The body of a response, and the slot that it holds until its end.
#[derive(Debug)]
pub struct ServedResponse {
    /// The body that is sent to the client.
    pub body: Body,
    /// The request's slot in a limit of the handler. It is free again when the body has been sent
    /// or dropped.
    pub slot: Option<OpenGuard>,
}

impl From<Body> for ServedResponse {
    fn from(body: Body) -> Self {
        Self { body, slot: None }
    }
}
