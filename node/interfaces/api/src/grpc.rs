//! The gRPC API.
//!
//! ```text
//!   method       finds the method of a call
//!   forwarding   the methods that may go to a daprd
//!   record       counts and logs a call
//!   metadata     the node's metadata
//!   reflection   the description of the API, for tools
//! ```
//!
//! The [`DaprApis`], the [operations] and the [admission](crate::admission) of requests are shared
//! with HTTP. Calls of services that the node does not know are passed on to apps.

mod forwarding;
mod metadata;
pub mod method;
mod record;
mod reflection;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::held::BodyOrigin;
use callboard_base::sockets::is_local_address;
use callboard_base::tasks::pin_in_place;
use callboard_handler::large_requests::begin_in_pool;
use callboard_handler::span_tags::tag_headers;
use callboard_handler::{HandlerFuture, UnaryCall, streams, unary};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, text};
use callboard_http::grpc::headers::{add_traceparent_from_binary, is_grpc};
use callboard_http::grpc::{Code, GrpcStatus, frame, status};
use callboard_http::server::{RequestHandler, ResponseFuture, ServedResponse};
use callboard_http::trace_context;
use callboard_http::trace_context::InvalidTraceHeaders;
use callboard_invoke::ServiceInvoker;
use callboard_invoke::api::CalledService;
use callboard_resources::api::ApiProtocol;
use callboard_telemetry::traces::export;
use callboard_telemetry::traces::span::Span;
use callboard_util::work::LARGE_BODY;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;

use super::admission::{RequestAdmission, overloaded};
use super::apis::DaprApis;
use super::context::NodeContext;
use super::headers::FORCE_SHUTDOWN;
use super::operations::{self, ShutdownKind};
use super::rights::{AccessDenied, RouteRight};
use method::{CalledMethod, NodeRpc, ServedMethod};
use record::RpcRecord;
use reflection::ReflectionService;

/// The gRPC API of a node; clones share it.
#[derive(Clone)]
pub struct GrpcApi {
    inner: Arc<GrpcApiInner>,
    /// The client of this connection.
    client: Option<SocketAddr>,
}

struct GrpcApiInner {
    node: Arc<NodeContext>,
    apis: Arc<DaprApis>,
    invoker: ServiceInvoker,
    admission: Arc<RequestAdmission>,
    reflection: ReflectionService,
}

impl GrpcApi {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        apis: Arc<DaprApis>,
        invoker: ServiceInvoker,
        admission: Arc<RequestAdmission>,
    ) -> Self {
        let inner = GrpcApiInner {
            node,
            apis,
            invoker,
            admission,
            reflection: ReflectionService::new(),
        };
        Self {
            inner: Arc::new(inner),
            client: None,
        }
    }
}

impl RequestHandler for GrpcApi {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        pin_in_place(|| self.serve_request(request))
    }

    fn for_client(&self, client: SocketAddr) -> Self {
        Self {
            client: Some(client),
            ..self.clone()
        }
    }
}

impl GrpcApi {
    async fn serve_request(&self, mut request: Request<Incoming>) -> Response<ServedResponse> {
        let content_type = request.headers().get(CONTENT_TYPE);
        let Some(content_type) = content_type.filter(|value| is_grpc(value)).cloned() else {
            return text(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "this port speaks gRPC only\n",
            )
            .map(ServedResponse::from);
        };

        let started = clock::monotonic();
        let admission = &self.inner.admission;
        let called_method = self.inner.resolve_method(request.uri().path());
        let class = called_method.class();
        let is_subscription = matches!(called_method, CalledMethod::Dapr(method) if method.as_dyn().is_subscription());
        if let CalledMethod::Dapr(ServedMethod::Block(method)) = called_method {
            self.inner
                .apis
                .on_arrival(method, self.client, request.extensions_mut());
        }

        let slot = admission.admit(class);
        let log = admission.begin_log(request.headers(), |_| Some(request.uri().path().to_owned()));
        let mut record = RpcRecord {
            metrics: admission.metrics.clone(),
            class,
            uri: request.uri().clone(),
            started,
            log,
            span: Span::none(),
            status: None,
            code: None,
            lengths: None,
        };

        // This stays 0 for a streamed request: only a message that is read as a whole is measured.
        let mut request_bytes = 0;
        let response = match &slot {
            Some(_) => {
                let (head, body) = request.into_parts();
                // No limit here, because the call may stream. Each message is checked when it is
                // read.
                let (body, until_response) =
                    Body::received(body, head.version, u64::MAX, BodyOrigin::Own);
                let request = Request::from_parts(head, body);
                let response = self
                    .inner
                    .handle_admitted(
                        called_method,
                        self.client,
                        content_type,
                        request,
                        &mut record.span,
                    )
                    .await;
                request_bytes = until_response.bytes();
                response
            }
            None => unary::error_response(overloaded()),
        };

        let response_bytes = response.body().length_in_memory();
        // A complete response without a status in its headers has succeeded. The status of a stream
        // is known only at its end.
        record.status =
            status::code_from_headers(response.headers()).or(response_bytes.map(|_| Code::Ok));
        record.code = response.extensions().get::<ApiCode>().copied();
        if request_bytes > 0
            && let Some(response_bytes) = response_bytes
        {
            record.lengths = Some([request_bytes, response_bytes]);
        }

        // A subscription gives up its slot: it lasts until the node closes its servers, and as a
        // request in progress it would delay that. Subscriptions have a separate limit.
        let slot = if is_subscription {
            drop(slot);
            None
        } else {
            slot
        };
        response.map(|body| ServedResponse {
            body: body.observed(move |frame| record.observe_frame(frame)),
            slot,
        })
    }
}

impl GrpcApiInner {
    /// Returns the method at `path`, or `NotOffered` if the configuration disables it.
    fn resolve_method(&self, path: &str) -> CalledMethod {
        let called_method = CalledMethod::from_path(path);
        if !matches!(
            called_method,
            CalledMethod::Dapr(_) | CalledMethod::Unsupported(_)
        ) {
            return called_method;
        }

        if self
            .admission
            .offers(ApiProtocol::Grpc, called_method.class())
        {
            called_method
        } else {
            CalledMethod::NotOffered
        }
    }

    /// Handles an admitted call: reads its trace context, begins its `span`, checks its token, and
    /// runs the method.
    async fn handle_admitted(
        self: &Arc<Self>,
        called_method: CalledMethod,
        client: Option<SocketAddr>,
        content_type: HeaderValue,
        mut request: Request<Body>,
        span: &mut Span,
    ) -> Response<Body> {
        let headers = request.headers_mut();
        let accepted = add_traceparent_from_binary(headers)
            .map_err(InvalidTraceHeaders::from)
            .and_then(|()| trace_context::accept(headers, rand::random, export::should_sample));
        let mut trace = match accepted {
            Ok(trace) => trace,
            Err(invalid) => {
                // The token is not checked yet, so this refusal counts as unauthenticated.
                self.on_unauthenticated(&called_method, &request);
                return unary::status_response(GrpcStatus::new(
                    Code::InvalidArgument,
                    invalid.to_string(),
                ));
            }
        };

        *span = Span::request(&trace, || request.uri().path().to_owned());
        if span.is_recorded() {
            span.set_attribute("dapr.protocol", "grpc");
            span.set_attribute("dapr.api", request.uri().path());
            tag_headers(span, request.headers());
        }

        if let Err(refusal) = self.authorize(client, request.headers_mut()) {
            self.on_unauthenticated(&called_method, &request);
            return unary::status_response(refusal);
        }

        if let Some(forwarder) = &self.apis.forwarder
            && let Some(rpc) = forwarding::classify(&called_method)
            && let Some(mut response) = forwarder.try_grpc(rpc, &mut request).await
        {
            trace.add_to_response(response.headers_mut());
            return response;
        }

        let mut response = match called_method {
            CalledMethod::Dapr(rpc) => {
                if rpc.as_dyn().reads_trace(&trace) {
                    request.extensions_mut().insert(trace.clone());
                }
                let mut response = self.handle_dapr_call(rpc, request, span).await;
                // Clients that name a format expect it in the response.
                response.headers_mut().insert(CONTENT_TYPE, content_type);
                response
            }
            CalledMethod::Unsupported(part) => unary::error_response(part.to_error()),
            CalledMethod::NotOffered => unary::status_response(GrpcStatus::new(
                Code::Unimplemented,
                "requested endpoint is not available",
            )),
            CalledMethod::Unknown => unary::status_response(unknown_method(request.uri().path())),
            CalledMethod::Reflection(version) => {
                let request = request
                    .map(|messages| streams::until_draining(&self.node.handler_context, messages));
                self.reflection.handle(version, request).await
            }
            CalledMethod::Proxied => Box::pin(self.invoker.proxy(request))
                .await
                .unwrap_or_else(unary::status_response),
        };

        tag_service_invocation(span, &response);
        // No later response has this value, so it would only push others out of HPACK's table.
        trace.traceparent.set_sensitive(true);
        trace.add_to_response(response.headers_mut());
        response
    }

    /// Tells the block of a method that a call is refused before its caller is authenticated.
    fn on_unauthenticated(&self, called_method: &CalledMethod, request: &Request<Body>) {
        if let CalledMethod::Dapr(ServedMethod::Block(rpc)) = called_method {
            self.apis.on_unauthenticated(*rpc, request.extensions());
        }
    }

    /// Checks the token of a call, and removes it.
    fn authorize(
        &self,
        client: Option<SocketAddr>,
        headers: &mut HeaderMap,
    ) -> Result<(), GrpcStatus> {
        let role = self.admission.tokens.authorize(RouteRight::App, headers);
        let role = role.map_err(unauthenticated)?;

        // This port has no TLS.
        let is_exposed = || {
            self.node.config.api_tls.is_some()
                && client.is_some_and(|client| !is_local_address(client.ip().to_canonical()))
        };
        if role.is_some() && is_exposed() {
            let message = "other machines must use the tokens of operators over TLS, which the \
                           gRPC port does not have";
            return Err(GrpcStatus::new(Code::PermissionDenied, message));
        }
        Ok(())
    }

    /// Handles a call of the Dapr API: opens its stream, or reads and dispatches its single
    /// message.
    async fn handle_dapr_call(
        self: &Arc<Self>,
        rpc: ServedMethod,
        request: Request<Body>,
        span: &mut Span,
    ) -> Response<Body> {
        let node = &self.node.handler_context;
        let (head, body) = request.into_parts();

        if let ServedMethod::Block(rpc) = rpc
            && rpc.as_dyn().streams_requests()
        {
            return self.apis.serve_stream(rpc, body).await;
        }

        let limit = node.config.http.max_body;
        let message = if rpc.as_dyn().is_subscription() {
            Box::pin(streams::first_message(node, frame::read_unary(body, limit))).await
        } else {
            let message = frame::read_unary(body, limit).await;
            if let (ServedMethod::Block(rpc), Err(error)) = (rpc, &message) {
                self.apis.on_unreadable(rpc, &head, error).await;
            }
            message.map_err(GrpcStatus::from)
        };

        match message {
            Ok(body) if body.len() > LARGE_BODY => {
                Box::pin(self.dispatch_large(rpc, head, body, span)).await
            }
            Ok(body) => self.dispatch(rpc, head, body, span).await,
            Err(status) => unary::status_response(status),
        }
    }

    /// Dispatches a call with a large message, starting in the compute pool.
    async fn dispatch_large(
        self: &Arc<Self>,
        rpc: ServedMethod,
        head: Parts,
        body: Bytes,
        span: &mut Span,
    ) -> Response<Body> {
        let api = self.clone();
        let mut owned_span = std::mem::replace(span, Span::none());
        let handling = begin_in_pool(&self.node.handler_context, move |_| async move {
            let response = api.dispatch(rpc, head, body, &mut owned_span).await;
            Ok((response, owned_span))
        });

        match handling.await {
            Ok((response, owned_span)) => {
                *span = owned_span;
                response
            }
            Err(error) => unary::error_response(error),
        }
    }

    /// Calls the handler of a method whose request is a single `message`.
    fn dispatch<'a>(
        &'a self,
        rpc: ServedMethod,
        head: Parts,
        message: Bytes,
        span: &'a mut Span,
    ) -> HandlerFuture<'a> {
        match rpc {
            ServedMethod::Block(rpc) => {
                let call = UnaryCall {
                    head,
                    message,
                    span,
                };
                self.apis.serve_grpc(rpc, call)
            }
            ServedMethod::Node(rpc) => Box::pin(self.dispatch_node_rpc(rpc, head.headers, message)),
        }
    }

    /// Calls the handler of one of the node's own methods.
    async fn dispatch_node_rpc(
        &self,
        rpc: NodeRpc,
        headers: HeaderMap,
        body: Bytes,
    ) -> Response<Body> {
        let node = &self.node;
        let limit = node.config.http.max_body;

        match rpc {
            NodeRpc::GetMetadata => {
                unary::handle(limit, body, |request| metadata::get(node, request)).await
            }
            NodeRpc::SetMetadata => {
                unary::handle(limit, body, |request| metadata::set(node, request)).await
            }
            NodeRpc::Shutdown => unary::handle(limit, body, |()| shut_down(node, &headers)).await,
            NodeRpc::InvokeService => {
                callboard_invoke::api::handle(&self.invoker, limit, headers, body).await
            }
        }
    }
}

async fn shut_down(
    node: &Arc<NodeContext>,
    headers: &HeaderMap,
) -> Result<(), callboard_http::error::ApiError> {
    operations::shut_down(
        node,
        ShutdownKind::from_header(headers.get(FORCE_SHUTDOWN).map(HeaderValue::as_bytes)),
    );
    Ok(())
}

/// Returns the status for a call of a method that its service does not have.
fn unknown_method(path: &str) -> GrpcStatus {
    let (service, name) = path
        .trim_start_matches('/')
        .split_once('/')
        .unwrap_or_default();
    let message = format!("unknown method {name} for service {service}");
    GrpcStatus::new(Code::Unimplemented, message)
}

/// Names the span after the app and its method, if the call was a service invocation.
fn tag_service_invocation(span: &mut Span, response: &Response<Body>) {
    if span.is_recorded()
        && let Some(CalledService { app_id, method }) = response.extensions().get()
    {
        span.set_name(format!(
            "CallLocal/{app_id}/{}",
            method.trim_start_matches('/')
        ));
        span.set_attribute("rpc.service", "ServiceInvocation");
        span.set_attribute("net.peer.name", app_id);
    }
}

/// Returns the status for a missing or wrong API token.
fn unauthenticated(denied: AccessDenied) -> GrpcStatus {
    let message = match denied {
        AccessDenied::MissingToken => "missing api token in request metadata",
        AccessDenied::WrongToken | AccessDenied::OtherRights => {
            "authentication error: api token mismatch"
        }
    };
    GrpcStatus::from_http(StatusCode::UNAUTHORIZED, message)
}
