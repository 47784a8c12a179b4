//! The gRPC API.
//!
//! ```text
//!   method       finds the method of a call
//!   record       counts and logs a call
//!   unary        decodes and encodes unary calls and their errors
//!   streams      calls with many messages
//!   actors       calls of actors, their state, reminders and timers
//!   invoke       invocation of apps
//!   metadata     the node's metadata
//!   stores       unary calls of stores, with their spans
//!   state        the state API
//!   secrets      secrets of the secret stores
//!   configuration  items of configuration stores, and their changes
//!   locks        distributed locks
//!   jobs         jobs of this node's app
//!   bindings     calls of output bindings
//!   publish      events for topics
//!   events       the stream over which an app hosts actors
//!   topic_streams  the stream over which an app gets the events of a topic
//!   taskhub      the service for workflow clients and workers
//!   reflection   the description of the API, for tools
//! ```
//!
//! The [operations] and the [admission](crate::admission) of requests are shared
//! with HTTP. Calls of services that the node does not know are passed on to apps.

mod actors;
mod bindings;
mod configuration;
mod events;
mod invoke;
mod jobs;
mod locks;
mod metadata;
mod method;
mod publish;
mod record;
mod reflection;
mod secrets;
mod state;
mod stores;
mod streams;
mod taskhub;
mod topic_streams;
mod unary;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, text};
use callboard_http::grpc::headers::{is_grpc, read_trace};
use callboard_http::grpc::{Code, GrpcStatus, frame, status};
use callboard_http::server::{RequestHandler, ServedResponse};
use callboard_http::trace_context;
use callboard_http::trace_context::InvalidTraceHeaders;
use callboard_invoke::ServiceInvoker;
use callboard_resources::api::ApiProtocol;
use callboard_telemetry::traces::export;
use callboard_telemetry::traces::span::Span;
use callboard_util::work::LARGE_BODY;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;

use super::admission::{RequestAdmission, overloaded};
use super::context::{NodeContext, NodePhase};
use super::headers::FORCE_SHUTDOWN;
use super::large_requests::begin_in_pool;
use super::operations::locks::LockRequestKind;
use super::operations::workflows::runtime as workflows;
use super::operations::{self, ShutdownKind};
use super::rights::{AccessDenied, RouteRight};
use super::span_tags::tag_headers;
use crate::metrics::Label;
use invoke::CalledService;
use method::{CalledMethod, DaprMethod, TaskHubMethod};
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
    invoker: ServiceInvoker,
    admission: Arc<RequestAdmission>,
    reflection: ReflectionService,
}

impl GrpcApi {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        invoker: ServiceInvoker,
        admission: Arc<RequestAdmission>,
    ) -> Self {
        let inner = GrpcApiInner {
            node,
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
    async fn handle(&self, mut request: Request<Incoming>) -> Response<ServedResponse> {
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
        let label = called_method.label();
        let is_subscription =
            matches!(called_method, CalledMethod::Dapr(rpc) if rpc.is_subscription());
        if called_method == CalledMethod::Dapr(DaprMethod::TaskHub(TaskHubMethod::CompleteActivity))
        {
            request
                .extensions_mut()
                .insert(taskhub::ResultUpload::begin(&self.inner.node, self.client));
        }

        let slot = admission.admit(label);
        let log = admission.begin_log(label, request.headers(), |_| {
            request.uri().path().to_owned()
        });
        let mut rpc = RpcRecord {
            metrics: admission.metrics.clone(),
            label,
            uri: request.uri().clone(),
            started,
            log,
            span: Span::none(),
            status: None,
            code: None,
            lengths: None,
        };

        // Only a message that is read as a whole counts.
        let mut request_bytes = 0;
        let response = match &slot {
            Some(_) => {
                let (mut head, body) = request.into_parts();
                if let Some(client) = self.client.filter(|_| label == Label::WorkflowWorker) {
                    head.extensions.insert(client);
                }
                // No limit here, because the call may stream. Each message is checked when it is
                // read.
                let (body, until_response) = Body::received(body, head.version, u64::MAX);
                let request = Request::from_parts(head, body);
                let response = self
                    .inner
                    .handle_admitted(called_method, content_type, request, &mut rpc.span)
                    .await;
                request_bytes = until_response.bytes();
                response
            }
            None => unary::error_response(overloaded()),
        };

        let response_bytes = response.body().length_in_memory();
        rpc.status =
            status::code_from_headers(response.headers()).or(response_bytes.map(|_| Code::Ok));
        rpc.code = response.extensions().get::<ApiCode>().copied();
        rpc.lengths = response_bytes
            .filter(|_| request_bytes > 0)
            .map(|response_bytes| [request_bytes, response_bytes]);

        // A subscription lasts until the node closes its servers. As a request in progress, it
        // would delay that. There is another limit for the number of subscriptions.
        let slot = slot.filter(|_| !is_subscription);
        response.map(|body| ServedResponse {
            body: body.observed(move |frame| rpc.observe_frame(frame)),
            slot,
        })
    }

    fn connected(&self, client: SocketAddr) -> Self {
        Self {
            client: Some(client),
            ..self.clone()
        }
    }
}

impl GrpcApiInner {
    /// Returns the method at `path`, or `NotOffered` if the configuration disables it.
    fn resolve_method(&self, path: &str) -> CalledMethod {
        let called_method = CalledMethod::from_path(path);
        let CalledMethod::Dapr(rpc) = &called_method else {
            return called_method;
        };

        let is_offered = match *rpc == DaprMethod::Unlock {
            true => self.admission.offers_unlock(ApiProtocol::Grpc),
            false => self.admission.offers(ApiProtocol::Grpc, rpc.label()),
        };
        if is_offered {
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
        content_type: HeaderValue,
        mut request: Request<Body>,
        span: &mut Span,
    ) -> Response<Body> {
        let headers = request.headers_mut();
        let accepted = read_trace(headers)
            .map_err(InvalidTraceHeaders::from)
            .and_then(|()| trace_context::accept(headers, rand::random, export::should_sample));
        let trace = match accepted {
            Ok(trace) => trace,
            Err(invalid) => {
                // The token is not checked yet, and behind a proxy an unauthenticated client may
                // share the connection of a worker.
                taskhub::settle_upload(request.extensions());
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

        let tokens = &self.admission.tokens;
        if let Err(denied) = tokens.authorize(RouteRight::App, request.headers_mut()) {
            taskhub::settle_upload(request.extensions());
            return unary::status_response(unauthenticated(denied));
        }

        let mut response = match called_method {
            CalledMethod::Dapr(rpc) => {
                if rpc.label() == Label::Publish || trace.parent.is_some() {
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
                let request = request.map(|messages| streams::until_draining(&self.node, messages));
                self.reflection.handle(version, request).await
            }
            CalledMethod::Proxied => Box::pin(self.invoker.proxy(request))
                .await
                .unwrap_or_else(unary::status_response),
        };

        tag_service_invocation(span, &response);
        trace.add_to_response(response.headers_mut());
        response
    }

    /// Handles a call of the Dapr API: opens its stream, or reads and dispatches its single
    /// message.
    async fn handle_dapr_call(
        self: &Arc<Self>,
        rpc: DaprMethod,
        request: Request<Body>,
        span: &mut Span,
    ) -> Response<Body> {
        let node = &self.node;
        let (head, body) = request.into_parts();

        if rpc == DaprMethod::SubscribeTopicEvents {
            return Box::pin(topic_streams::subscribe(
                node,
                node.config.http.max_body,
                body,
            ))
            .await;
        }
        if rpc == DaprMethod::SubscribeActorEvents {
            // The stream would delay the shutdown like a call.
            if *node.phase.borrow() == NodePhase::Draining {
                return unary::status_response(GrpcStatus::new(
                    Code::Unavailable,
                    "the node is stopping",
                ));
            }
            return Box::pin(events::subscribe(node, body)).await;
        }

        let limit = node.config.http.max_body;
        let message = if rpc.is_subscription() {
            Box::pin(streams::first_message(node, frame::read_unary(body, limit))).await
        } else {
            let message = frame::read_unary(body, limit).await;
            if let (DaprMethod::TaskHub(method), Err(error)) = (rpc, &message) {
                Box::pin(taskhub::refuse_response(node, method, &head, error)).await;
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
        rpc: DaprMethod,
        head: Parts,
        body: Bytes,
        span: &mut Span,
    ) -> Response<Body> {
        let api = self.clone();
        let mut owned_span = std::mem::replace(span, Span::none());
        let handling = begin_in_pool(&self.node, move |_| async move {
            let response = api.dispatch(rpc, head, body, &mut owned_span).await;
            Ok((response, owned_span))
        });

        handling
            .await
            .map_or_else(unary::error_response, |(response, owned_span)| {
                *span = owned_span;
                response
            })
    }

    /// Calls the handler of a method whose request is the single message in `body`.
    async fn dispatch(
        &self,
        rpc: DaprMethod,
        head: Parts,
        body: Bytes,
        span: &mut Span,
    ) -> Response<Body> {
        let node = &self.node;
        let limit = node.config.http.max_body;
        let span = (span, head.uri.path());
        let source = || crate::operations::actors::write_source(&head.headers, &head.extensions);

        match rpc {
            DaprMethod::InvokeActor => {
                let calls = self.invoker.calls();
                unary::handle(limit, body, |request| {
                    actors::invoke(node, calls, &head.headers, request)
                })
                .await
            }
            DaprMethod::GetActorState => {
                unary::handle(limit, body, |request| actors::get_state(node, request)).await
            }
            DaprMethod::ExecuteActorStateTransaction => {
                unary::handle(limit, body, |request| {
                    actors::save_state(node, source(), request)
                })
                .await
            }
            DaprMethod::RegisterActorReminder => {
                unary::handle(limit, body, |request| {
                    actors::put_reminder(node, source(), request)
                })
                .await
            }
            DaprMethod::UnregisterActorReminder => {
                unary::handle(limit, body, |request| {
                    actors::delete_reminder(node, source(), request)
                })
                .await
            }
            DaprMethod::UnregisterActorRemindersByType => {
                unary::handle(limit, body, |request| {
                    actors::delete_reminders(node, source(), request)
                })
                .await
            }
            DaprMethod::GetActorReminder => {
                unary::handle(limit, body, |request| actors::get_reminder(node, request)).await
            }
            DaprMethod::ListActorReminders => {
                unary::handle(limit, body, |request| actors::list_reminders(node, request)).await
            }
            DaprMethod::RegisterActorTimer => {
                unary::handle(limit, body, |request| {
                    actors::put_timer(node, source(), request)
                })
                .await
            }
            DaprMethod::UnregisterActorTimer => {
                unary::handle(limit, body, |request| {
                    actors::delete_timer(node, source(), request)
                })
                .await
            }
            DaprMethod::GetState => {
                stores::handle(span, limit, body, |request| state::get(node, request)).await
            }
            DaprMethod::GetBulkState => {
                stores::handle(span, limit, body, |request| state::get_bulk(node, request)).await
            }
            DaprMethod::SaveState => {
                stores::handle(span, limit, body, |request| state::save(node, request)).await
            }
            DaprMethod::DeleteState => {
                stores::handle(span, limit, body, |request| state::delete(node, request)).await
            }
            DaprMethod::DeleteBulkState => {
                stores::handle(span, limit, body, |request| {
                    state::delete_bulk(node, request)
                })
                .await
            }
            DaprMethod::ExecuteStateTransaction => {
                stores::handle(span, limit, body, |request| {
                    state::transact(node, &head, request)
                })
                .await
            }
            DaprMethod::QueryState => {
                stores::handle(span, limit, body, |request| state::query(node, request)).await
            }
            DaprMethod::GetSecret => {
                stores::handle(span, limit, body, |request| secrets::get(node, request)).await
            }
            DaprMethod::GetBulkSecret => {
                stores::handle(span, limit, body, |request| {
                    secrets::get_bulk(node, request)
                })
                .await
            }
            DaprMethod::GetConfiguration => {
                unary::handle(limit, body, |request| configuration::get(node, request)).await
            }
            DaprMethod::SubscribeConfiguration => {
                Box::pin(configuration::subscribe(node, body)).await
            }
            DaprMethod::UnsubscribeConfiguration => {
                unary::handle(limit, body, |request| {
                    configuration::unsubscribe(node, request)
                })
                .await
            }
            DaprMethod::TryLock => {
                Box::pin(locks::lock(node, LockRequestKind::Take, limit, body)).await
            }
            DaprMethod::ProlongLock => {
                Box::pin(locks::lock(node, LockRequestKind::Prolong, limit, body)).await
            }
            DaprMethod::Unlock => {
                unary::handle(limit, body, |request| locks::unlock(node, request)).await
            }
            DaprMethod::ScheduleJob => {
                unary::handle(limit, body, |request| jobs::schedule(node, request)).await
            }
            DaprMethod::GetJob => {
                unary::handle(limit, body, |request| jobs::get(node, request)).await
            }
            DaprMethod::DeleteJob => {
                unary::handle(limit, body, |request| jobs::delete(node, request)).await
            }
            DaprMethod::DeleteJobsByPrefix => {
                unary::handle(limit, body, |request| jobs::delete_by_prefix(node, request)).await
            }
            DaprMethod::ListJobs => {
                unary::handle(limit, body, |request| jobs::list(node, request)).await
            }
            DaprMethod::InvokeBinding => {
                Box::pin(bindings::invoke(node, limit, head.headers, body)).await
            }
            DaprMethod::PublishEvent => {
                Box::pin(unary::handle(limit, body, |request| {
                    publish::single(node, &head, span.0, request)
                }))
                .await
            }
            DaprMethod::BulkPublishEvent => {
                Box::pin(unary::handle(limit, body, |request| {
                    publish::bulk(node, &head, span.0, request)
                }))
                .await
            }
            DaprMethod::StartWorkflow => {
                Box::pin(unary::handle(limit, body, |request| {
                    workflows::start(node, &head.headers, request)
                }))
                .await
            }
            DaprMethod::GetWorkflow => {
                Box::pin(unary::handle(limit, body, |request| {
                    workflows::get(node, request)
                }))
                .await
            }
            DaprMethod::RaiseEventWorkflow => {
                Box::pin(unary::handle(limit, body, |request| {
                    workflows::raise(node, request)
                }))
                .await
            }
            DaprMethod::ControlWorkflow(control) => {
                Box::pin(unary::handle(limit, body, |request| {
                    workflows::control(node, control, request)
                }))
                .await
            }
            DaprMethod::TaskHub(method) => taskhub::handle(node, method, &head, body).await,
            DaprMethod::GetMetadata => {
                unary::handle(limit, body, |request| metadata::get(node, request)).await
            }
            DaprMethod::SetMetadata => {
                unary::handle(limit, body, |request| metadata::set(node, request)).await
            }
            DaprMethod::Shutdown => {
                unary::handle(limit, body, |()| shut_down(node, &head.headers)).await
            }
            DaprMethod::InvokeService => {
                Box::pin(invoke::handle(&self.invoker, limit, head.headers, body)).await
            }
            DaprMethod::SubscribeActorEvents | DaprMethod::SubscribeTopicEvents => {
                unary::status_response(GrpcStatus::new(
                    Code::Internal,
                    "the method takes a stream of messages",
                ))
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
    if let Some(CalledService { app_id, method }) =
        response.extensions().get().filter(|_| span.is_recorded())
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
