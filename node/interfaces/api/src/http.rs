//! The HTTP API.
//!
//! `middleware` does what all requests have in common, `route` finds the route, and this module
//! calls the route's handler. The routes of the building blocks come from [`DaprApis`]. A new route
//! of the node itself needs a variant in [`ApiRoute`] and an arm in `HttpApiInner::dispatch`.
//!
//! The public port (`--dapr-public-port`) serves only health, `ready` and metadata, without a
//! token.
//!
//! `admin` serves the cluster API, `console` and `console_gateway` the web console, `registry` the
//! service registry, and `health` and `metadata` Dapr's routes of these names. `audit`, `cors`,
//! `pipeline` (the user's middleware Components) and `spans` are parts of `middleware`.
//! `forwarding` finds the requests that go to a daprd.

pub mod admin;
mod audit;
pub mod console;
mod console_gateway;
mod cors;
mod forwarding;
mod health;
mod metadata;
mod middleware;
mod pipeline;
pub mod registry;
pub mod route;
pub mod spans;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use body::Body;
use callboard_admin::AdminRoute;
use callboard_console::ConsoleBackend;
use callboard_handler::large_requests::{self, ParsedPart};
use callboard_handler::path::RouteError;
use callboard_handler::{HandlerFuture, NodePhase};
use callboard_http::server::{ConnectionTransport, RequestHandler, ResponseFuture, ServedResponse};
use callboard_http::sites::SiteRules;
use callboard_http::{body, error};
use callboard_invoke::ServiceInvoker;
use callboard_registry_server::RegistryAudience;
use callboard_telemetry::metrics::Metrics;
use error::{no_content, text};
use http::header::HeaderValue;
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;
use middleware::ApiMiddleware;
use registry::RegistryApi;
use route::ApiRoute;

use super::admission::RequestAdmission;
use super::apis::DaprApis;
use super::context::NodeContext;
use super::grpc::GrpcApi;
use super::headers::FORCE_SHUTDOWN;
use super::operations;

/// The HTTP API of a node; clones share it.
#[derive(Clone)]
pub struct HttpApi {
    inner: Arc<HttpApiInner>,
    /// The client of this connection.
    client: IpAddr,
    transport: ConnectionTransport,
}

struct HttpApiInner {
    node: Arc<NodeContext>,
    apis: Arc<DaprApis>,
    invoker: ServiceInvoker,
    middleware: ApiMiddleware,
}

impl HttpApi {
    /// Creates the API of `node`. `sites` says which web pages may call it, and `metrics` counts
    /// its requests.
    pub fn new(
        node: Arc<NodeContext>,
        apis: Arc<DaprApis>,
        invoker: ServiceInvoker,
        sites: Arc<SiteRules>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let operators = node.cluster.operator_tokens.watch();
        let admission = RequestAdmission::new(
            &node.config,
            metrics,
            node.resources.clone(),
            operators,
            node.tasks().problems().clone(),
        );
        let mut middleware = ApiMiddleware::new(&node.config, sites, admission);
        middleware.console_port = node.ports.console;

        Self {
            inner: Arc::new(HttpApiInner {
                node,
                apis,
                invoker,
                middleware,
            }),
            client: Ipv4Addr::LOCALHOST.into(),
            transport: ConnectionTransport::Clear,
        }
    }

    /// The gRPC API of the same node.
    pub fn grpc(&self) -> GrpcApi {
        let inner = &self.inner;
        GrpcApi::new(
            inner.node.clone(),
            inner.apis.clone(),
            inner.invoker.clone(),
            inner.middleware.admission.clone(),
        )
    }

    /// The admission of requests, shared by HTTP and gRPC.
    pub fn admission(&self) -> Arc<RequestAdmission> {
        self.inner.middleware.admission.clone()
    }

    /// Returns the handler for the registry's own ports.
    pub fn registry(&self) -> RegistryApi {
        let node = &self.inner.node;
        RegistryApi::new(
            node.blocks.registry.clone(),
            &self.inner.middleware,
            &node.config,
        )
    }

    /// The cluster API for the console of the same node.
    pub fn console(&self) -> Arc<dyn ConsoleBackend> {
        Arc::new(console_gateway::ConsoleGateway(self.inner.clone()))
    }

    /// The API of the public port.
    pub fn public(&self) -> PublicApi {
        PublicApi {
            inner: self.inner.clone(),
            readiness: Arc::default(),
        }
    }
}

impl RequestHandler for HttpApi {
    fn handle(&self, mut request: Request<Incoming>) -> ResponseFuture<'_> {
        // An extension costs allocations, so the calls of the node's own app get none.
        if self.transport != ConnectionTransport::Clear {
            request.extensions_mut().insert(self.transport);
        }

        let inner = &self.inner;
        let client = self.client;
        let dispatch = move |routed: Result<ApiRoute, RouteError>, mut request: Request<Body>| {
            if let Some(forwarder) = &inner.apis.forwarder
                && let Ok(route) = &routed
                && let Some(response) = forwarding::try_forward(forwarder, route, &mut request)
            {
                return response;
            }

            let large_part = match &routed {
                Ok(route) if large_requests::may_be_large(request.body()) => parsed_part(route),
                Ok(_) | Err(_) => None,
            };
            match large_part {
                Some(parsed) => inner.dispatch_large(parsed, routed, client, request),
                None => inner.dispatch(routed, client, request),
            }
        };
        inner.middleware.serve(request, client, dispatch)
    }

    fn for_client(&self, client: SocketAddr) -> Self {
        Self {
            client: client.ip(),
            ..self.clone()
        }
    }

    fn with_transport(self, transport: ConnectionTransport) -> Self {
        Self { transport, ..self }
    }
}

/// The API of the public port; clones share it.
#[derive(Clone)]
pub struct PublicApi {
    inner: Arc<HttpApiInner>,
    readiness: Arc<admin::PublicReadiness>,
}

impl RequestHandler for PublicApi {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(self.serve_request(request))
    }
}

impl PublicApi {
    async fn serve_request(&self, request: Request<Incoming>) -> Response<ServedResponse> {
        let inner = &self.inner;
        let response = match route::route(request.method(), request.uri().path()) {
            Ok(ApiRoute::Metadata) => inner.metadata(),
            Ok(ApiRoute::Healthz) => inner.healthz(request.uri().query()),
            Ok(ApiRoute::HealthzOutbound) => health::outbound(inner.phase()),
            Ok(ApiRoute::Admin(path)) if path.route == Ok(AdminRoute::CheckReady) => {
                Box::pin(
                    self.readiness
                        .handle(&inner.node, request.uri().query().unwrap_or_default()),
                )
                .await
            }
            Ok(
                ApiRoute::Block(_)
                | ApiRoute::Unsupported(_)
                | ApiRoute::MetadataKey { .. }
                | ApiRoute::Shutdown
                | ApiRoute::Admin(_)
                | ApiRoute::Registry
                | ApiRoute::Ingress(_)
                | ApiRoute::Invoke
                | ApiRoute::NotFound,
            )
            | Err(_) => not_found(),
        };
        response.map(ServedResponse::from)
    }
}

impl HttpApiInner {
    /// Dispatches a request whose body may be large enough to be parsed in the compute pool.
    fn dispatch_large(
        self: &Arc<Self>,
        parsed: ParsedPart,
        routed: Result<ApiRoute, RouteError>,
        client: IpAddr,
        request: Request<Body>,
    ) -> HandlerFuture<'_> {
        let api = self.clone();
        Box::pin(large_requests::handle(
            &self.node.handler_context,
            parsed,
            request,
            move |request| Box::pin(async move { api.dispatch(routed, client, request).await }),
        ))
    }

    /// Calls the handler of a route.
    ///
    /// This is not an `async fn`, because each layer of those copies the request twice.
    fn dispatch(
        &self,
        routed: Result<ApiRoute, RouteError>,
        client: IpAddr,
        request: Request<Body>,
    ) -> HandlerFuture<'_> {
        let node = &self.node;
        let response = match routed {
            Ok(ApiRoute::Block(route)) => return self.apis.serve_http(route, request),
            Ok(ApiRoute::Invoke) => return Box::pin(self.invoker.handle(request)),
            Ok(ApiRoute::MetadataKey { key }) => {
                return Box::pin(metadata::put(
                    &node.extended_metadata,
                    key,
                    request.into_body(),
                    node.config.http.max_body,
                ));
            }
            Ok(ApiRoute::Admin(path)) => {
                return Box::pin(admin::handle(node, &self.apis, path, request));
            }
            Ok(ApiRoute::Registry) => {
                return Box::pin(registry::handle(
                    &node.blocks.registry,
                    RegistryAudience::OwnApp,
                    None,
                    client,
                    request,
                ));
            }
            Ok(ApiRoute::Ingress(subject)) => match node.ingress.get() {
                Some(ingress) => return Box::pin(ingress.manage(subject, request)),
                None => not_found(),
            },
            Ok(ApiRoute::Metadata) => self.metadata(),
            Ok(ApiRoute::Healthz) => self.healthz(request.uri().query()),
            Ok(ApiRoute::HealthzOutbound) => health::outbound(self.phase()),
            Ok(ApiRoute::Unsupported(part)) => part.to_error().into_response(),
            Ok(ApiRoute::Shutdown) => shutdown(node, request.headers()),
            Ok(ApiRoute::NotFound) => not_found(),
            Err(error) => text(StatusCode::BAD_REQUEST, error.to_string()),
        };
        Box::pin(std::future::ready(response))
    }

    fn phase(&self) -> NodePhase {
        *self.node.phase.borrow()
    }

    fn healthz(&self, query: Option<&str>) -> Response<Body> {
        health::healthz(
            self.phase(),
            &self.node.app().watch().borrow(),
            &self.node.config.app_id,
            query,
        )
    }

    fn metadata(&self) -> Response<Body> {
        operations::metadata::with_current(&self.node, |metadata| metadata::get(&metadata))
    }
}

/// Returns how much of the body the route's handler parses.
///
/// Returns `None` if the handler parses no body of an app, or has its own budget.
fn parsed_part(route: &ApiRoute) -> Option<ParsedPart> {
    match route {
        ApiRoute::Block(route) => route.as_dyn().parsed_part(),
        ApiRoute::Invoke
        | ApiRoute::Metadata
        | ApiRoute::MetadataKey { .. }
        | ApiRoute::Healthz
        | ApiRoute::HealthzOutbound
        | ApiRoute::Unsupported(_)
        | ApiRoute::Shutdown
        | ApiRoute::Admin(_)
        | ApiRoute::Registry
        | ApiRoute::Ingress(_)
        | ApiRoute::NotFound => None,
    }
}

fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Handles `POST shutdown`: responds with 204, and then the node stops.
fn shutdown(node: &Arc<NodeContext>, headers: &HeaderMap) -> Response<Body> {
    let forced = headers.get(FORCE_SHUTDOWN).map(HeaderValue::as_bytes);
    operations::shut_down(node, operations::ShutdownKind::from_header(forced));
    no_content()
}
