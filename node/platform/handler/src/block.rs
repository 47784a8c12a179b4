//! The traits by which a building block, such as actors or pub/sub, plugs its HTTP routes and gRPC
//! methods into the node's API server. The server then needs no knowledge of the block.

use std::fmt::Debug;
use std::net::SocketAddr;

use bytes::Bytes;
use callboard_http::body::Body;
use callboard_http::grpc::{Code, GrpcStatus, frame};
use callboard_http::trace_context::TraceContext;
use callboard_telemetry::metrics::Metrics;
use callboard_telemetry::traces::span::Span;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Extensions, Method, Request, Response};

use crate::class::RequestClass;
use crate::large_requests::ParsedPart;
use crate::path::{ApiVersion, RouteError};

/// A running handler.
///
/// It is boxed, so that its code is compiled once, in its block, and the future of a request is not
/// as large as the largest handler.
pub type HandlerFuture<'a> = BoxFuture<'a, Response<Body>>;

/// One API of Dapr, such as actors or state, over HTTP and gRPC.
///
/// The node admits a request and checks the app's token before it calls a handler. An
/// implementation cannot opt out of that.
pub trait DaprApi: Send + Sync + 'static {
    /// The HTTP routes.
    type Route: DaprRoute;
    /// The gRPC methods.
    type Method: DaprMethod;

    /// Handles an HTTP request.
    fn serve_http(&self, route: Self::Route, request: Request<Body>) -> HandlerFuture<'_>;

    /// Handles a gRPC call whose request is a single message.
    fn serve_grpc<'a>(&'a self, method: Self::Method, call: UnaryCall<'a>) -> HandlerFuture<'a>;

    /// Handles a gRPC call whose method [streams its requests](DaprMethod::streams_requests).
    fn serve_stream(&self, _method: Self::Method, _messages: Body) -> HandlerFuture<'_> {
        wrong_call_type()
    }

    /// Adds the metrics of this API to the node's metrics page.
    fn register_metrics(&self, _metrics: &Metrics) {}

    /// Observes the arrival of a gRPC call from `client`, before admission and authorization.
    fn on_arrival(&self, _method: Self::Method, _client: Option<SocketAddr>, _: &mut Extensions) {}

    /// Observes the refusal of a gRPC call whose caller has not been authenticated.
    fn on_unauthenticated(&self, _method: Self::Method, _: &Extensions) {}

    /// Observes a gRPC call whose message cannot be read. The node then responds with the error.
    fn on_unreadable<'a>(
        &'a self,
        _method: Self::Method,
        _head: &'a Parts,
        _error: &'a frame::Error,
    ) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// An HTTP route of a [`DaprApi`], with the decoded parameters of its path.
pub trait DaprRoute: Debug + Send + Sync {
    /// Matches a cleaned, escaped `path` below the prefix of `version`, such as `jobs/nightly`.
    /// Cleaning resolves `.`, `..` and repeated slashes.
    ///
    /// # Errors
    ///
    /// The route matches, but a parameter has an invalid escape.
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError>
    where
        Self: Sized;

    /// Matches an escaped `path` below `/v1.0/` before it is cleaned. This is for routes that end
    /// with a key, whose slashes and dots are part of it.
    ///
    /// # Errors
    ///
    /// The route matches, but a parameter has an invalid escape.
    fn find_verbatim(_method: &Method, _path: &str) -> Result<Option<Self>, RouteError>
    where
        Self: Sized,
    {
        Ok(None)
    }

    /// Returns the admission rules.
    fn class(&self) -> &'static RequestClass;

    /// Returns how much of the body the handler parses, or `None` if it parses nothing.
    fn parsed_part(&self) -> Option<ParsedPart>;

    /// Returns Dapr's name for the operation. It has no ids or keys, which may be personal data.
    fn operation(&self) -> String;

    /// Returns the name of the request's span.
    fn span_name(&self) -> String {
        self.operation()
    }

    /// Tags a recorded span with the target of `request`, such as an actor or a store.
    fn tag_span(&self, _span: &mut Span, _request: &Request<Body>) {}

    /// Whether the handler reads `trace` from the request's extensions. If not, the node saves the
    /// allocation for putting it there.
    fn reads_trace(&self, _trace: &TraceContext) -> bool {
        false
    }

    /// Whether even a `GET` may run the code of an app. A link on another site must not lead to
    /// such a route.
    fn runs_app_code(&self) -> bool {
        false
    }
}

/// A gRPC method of a [`DaprApi`].
pub trait DaprMethod: Debug + Send + Sync {
    /// Finds the method `name` of the Dapr service, such as `GetState`.
    fn find(name: &str) -> Option<Self>
    where
        Self: Sized;

    /// Looks up a `path` outside the Dapr service, such as `/TaskHubSidecarService/Hello`.
    fn find_in_own_service(_path: &str) -> MethodLookup<Self>
    where
        Self: Sized,
    {
        MethodLookup::OtherService
    }

    /// Returns the admission rules.
    fn class(&self) -> &'static RequestClass;

    /// Whether the client sends a stream of messages.
    fn streams_requests(&self) -> bool {
        false
    }

    /// Whether the response is a stream that lasts until the node closes its servers.
    fn is_subscription(&self) -> bool {
        false
    }

    /// Whether the handler reads `trace` from the request's extensions. If not, the node saves the
    /// allocation for putting it there.
    fn reads_trace(&self, trace: &TraceContext) -> bool {
        trace.parent.is_some()
    }
}

/// The result of [`DaprMethod::find_in_own_service`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MethodLookup<M> {
    /// The path names this method.
    Found(M),
    /// The service belongs to the API, but has no such method.
    UnknownMethod,
    /// The service belongs to another API, or to an app.
    OtherService,
}

/// A gRPC call whose single request message has been read.
pub struct UnaryCall<'a> {
    /// The path, the metadata and the extensions.
    pub head: Parts,
    /// The encoded message.
    pub message: Bytes,
    /// The span of the call.
    pub span: &'a mut Span,
}

/// Responds to a call that has reached the handler for the other call type, unary or streaming.
pub fn wrong_call_type() -> HandlerFuture<'static> {
    let status = GrpcStatus::new(Code::Internal, "the method takes a stream of messages");
    Box::pin(std::future::ready(status.into_response()))
}
