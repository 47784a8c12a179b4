//! Admits the HTTP and gRPC requests of the service registry, and passes them to it. Its APIs cover
//! services and instances, configuration, engines (tenant spaces, each with a port), and the
//! service catalogue.
//!
//! The HTTP API serves them. With `--registry-port` they also have their own ports, which need no
//! API token. If service names belong to apps (`--name-owners`), a request to a sidecar counts as
//! one of its app: see [`RegistryAudience`].

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::held::{BodyOrigin, HeldMemory, HeldResponse, SMALL_BODY};
use callboard_base::shares::FairShares;
use callboard_cluster_core::OperatorRole;
use callboard_config::Config;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::compression::{accepts_gzip, gzip};
use callboard_http::error::text;
use callboard_http::grpc::{Code, GrpcStatus};
use callboard_http::server::{OpenGuard, RequestHandler, ResponseFuture, ServedResponse};
use callboard_http::sites::{CrossSiteLinks, SiteRules};
use callboard_registry_core::engine_ports::EnginePort;
use callboard_registry_core::nacos::NacosEndpoint;
use callboard_registry_core::{ErrorCode, HandlerResponse, RegistryRequest, refusal};
use callboard_registry_server::{NacosConnection, RegistryAudience, ServiceRegistry};
use http::header::UPGRADE;
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;

use super::cors::CorsPolicy;
use super::middleware::ApiMiddleware;
use crate::admission::{RequestAdmission, overloaded};
use crate::classes;

/// The size above which a response is compressed on a blocking thread, because that takes more than
/// a few milliseconds.
const MAX_INLINE_GZIP_BYTES: usize = 256 << 10;

/// The largest body of a request in bytes. Some endpoints allow less.
const MAX_BODY: u64 = 4 << 20;

/// The registry on its own port; clones share it.
#[derive(Clone)]
pub struct RegistryApi {
    registry: Arc<ServiceRegistry>,
    admission: Arc<RequestAdmission>,
    sites: Arc<SiteRules>,
    cors: Option<Arc<CorsPolicy>>,
    /// The requests in progress, by client. Long polls of one client must not take all slots.
    clients: Arc<FairShares>,
    client: IpAddr,
    audience: RegistryAudience,
    /// The engine of this port, or `None` for a port of `--registry-port`.
    engine: Option<Arc<EnginePort>>,
}

impl RegistryApi {
    pub(super) fn new(
        registry: Arc<ServiceRegistry>,
        middleware: &ApiMiddleware,
        config: &Config,
    ) -> Self {
        let clients = FairShares::new(config.limits.requests);
        let audience = if config.is_sidecar() || config.enrolled_role().is_some() {
            RegistryAudience::OwnApp
        } else {
            RegistryAudience::Clients
        };

        Self {
            registry,
            admission: middleware.admission.clone(),
            sites: middleware.sites.clone(),
            cors: middleware.cors.clone(),
            clients,
            audience,
            engine: None,
            client: Ipv4Addr::LOCALHOST.into(),
        }
    }

    /// Returns the API for the port of an engine. It shares all limits with this one.
    #[must_use]
    pub fn for_engine(&self, port: EnginePort, config: &Config) -> Self {
        let sites = SiteRules::new(
            &config.http.allowed_origins,
            &config.http.allowed_hosts,
            vec![port.number],
        );
        Self {
            sites: Arc::new(sites),
            engine: Some(Arc::new(port)),
            ..self.clone()
        }
    }

    /// Returns the API for the gRPC port of Nacos. It shares all limits with this API.
    pub fn for_nacos(&self) -> NacosApi {
        NacosApi {
            api: self.clone(),
            connection: Arc::new(self.registry.nacos_connection(self.audience)),
        }
    }

    /// Admits a request, or returns `None` if the node or this client has too many in progress.
    fn admit(&self, headers: &HeaderMap) -> Option<OpenGuard> {
        let slot = self.admission.admit(&classes::REGISTRY)?;
        let client = self.registry.client_key(self.client, headers);
        Some(slot.holding(self.clients.try_acquire(client)?))
    }
}

impl RequestHandler for RegistryApi {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(self.serve_request(request))
    }

    fn for_client(&self, client: SocketAddr) -> Self {
        Self {
            client: client.ip(),
            ..self.clone()
        }
    }
}

impl RegistryApi {
    async fn serve_request(&self, request: Request<Incoming>) -> Response<ServedResponse> {
        let started = clock::monotonic();
        let slot = self.admit(request.headers());
        let (head, body) = request.into_parts();
        let (body, _until_response) =
            Body::received(body, head.version, MAX_BODY, BodyOrigin::External);

        let site_refusal = self
            .sites
            .refusal(self.client, &head, CrossSiteLinks::Allowed);
        let response = match (&slot, site_refusal) {
            (None, _) => overloaded().into_response(),
            (Some(_), Some(refusal)) => text(StatusCode::FORBIDDEN, refusal.to_string()),
            (Some(_), None) if head.uri.path() == "/metrics" => self.admission.metrics.all.page(),
            (Some(_), None) => {
                let handle = |request| {
                    handle(
                        &self.registry,
                        self.audience,
                        self.engine.as_deref(),
                        self.client,
                        request,
                    )
                };
                CorsPolicy::handle(
                    self.cors.as_deref(),
                    Request::from_parts(head, body),
                    handle,
                )
                .await
            }
        };

        let elapsed = clock::monotonic().saturating_since(started);
        self.admission
            .metrics
            .registry
            .record(response.status(), elapsed);
        response.map(|body| ServedResponse { body, slot })
    }
}

/// The registry's Nacos gRPC API, at `--nacos-port` + 1000.
#[derive(Clone)]
pub struct NacosApi {
    api: RegistryApi,
    connection: Arc<NacosConnection>,
}

impl RequestHandler for NacosApi {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(self.serve_request(request))
    }

    fn for_client(&self, client: SocketAddr) -> Self {
        self.api.for_client(client).for_nacos()
    }
}

impl NacosApi {
    async fn serve_request(&self, request: Request<Incoming>) -> Response<ServedResponse> {
        let Self { api, connection } = self;
        let started = clock::monotonic();
        let slot = api.admit(request.headers());
        let client = api.registry.client_key(api.client, request.headers());
        let (head, body) = request.into_parts();
        let (body, _until_response) =
            Body::received(body, head.version, u64::MAX, BodyOrigin::External);

        let response = match slot {
            Some(_) => {
                connection
                    .handle(client, Request::from_parts(head, body))
                    .await
            }
            None => GrpcStatus::new(Code::ResourceExhausted, overloaded().message).into_response(),
        };

        api.admission.metrics.registry.record(
            response.status(),
            clock::monotonic().saturating_since(started),
        );
        response.map(|body| {
            // A stream gives up its slot, because streams have a limit of their own.
            let is_stream = body.length_in_memory().is_none();
            let slot = if is_stream { None } else { slot };
            ServedResponse { body, slot }
        })
    }
}

/// Passes an HTTP request to the registry, and compresses the response if the client accepts gzip.
pub async fn handle(
    registry: &Arc<ServiceRegistry>,
    audience: RegistryAudience,
    engine: Option<&EnginePort>,
    client: IpAddr,
    request: Request<Body>,
) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    let is_websocket = head
        .headers
        .get(UPGRADE)
        .is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"));
    // The headers are moved rather than cloned, unless the handshake of a websocket reads them
    // again.
    let headers = if is_websocket {
        head.headers.clone()
    } else {
        std::mem::take(&mut head.headers)
    };
    let client = registry.client_key(client, &headers);
    let takes_gzip = accepts_gzip(&headers);

    let now = clock::wall().as_secs();
    let mut registry_request = RegistryRequest {
        client,
        ..RegistryRequest::new(&head.method, &head.uri, headers, Bytes::new(), now, 0)
    };
    if let Some(port) = engine {
        port.mark(&mut registry_request);
    }
    if audience == RegistryAudience::OwnApp
        && head.extensions.get() != Some(&OperatorRole::Operator)
    {
        registry_request = registry.names().attribute_to_app(registry_request);
    }

    if is_websocket
        && let Some(response) = registry
            .accept_socket(&mut Request::from_parts(head, ()), &registry_request)
            .await
    {
        return response;
    }

    let (body, login_refusal) = admit_body(registry, &registry_request, body);
    let _until_response = body.memory();
    let mut response = match read_body(&registry_request, body, login_refusal).await {
        Ok(body) => {
            registry_request.body = body;
            registry.handle_request(registry_request).await
        }
        Err(refusal) => *refusal,
    };

    let memory = HeldMemory::new(BodyOrigin::External);
    if takes_gzip && response.body.len() > MAX_INLINE_GZIP_BYTES {
        let mut headers = response.headers.clone();
        let body = response.body.clone();
        // If the thread fails, the response stays plain.
        if let Ok((body, headers)) =
            callboard_base::blocking::spawn_blocking(move || (gzip(&mut headers, body), headers))
                .await
        {
            response.body = HeldResponse::hold(body, memory);
            response.headers = headers;
        }
    } else if takes_gzip {
        response.body = HeldResponse::hold(gzip(&mut response.headers, response.body), memory);
    }
    response.into_response()
}

/// Decides by the head of `request` whether its body may be large, and returns the refusal if not.
///
/// It may if the client has logged in, or if the registry has no accounts. A form that may contain
/// the token is read too, but its memory comes from a separate pool.
fn admit_body(
    registry: &ServiceRegistry,
    request: &RegistryRequest,
    body: Body,
) -> (Body, Option<HandlerResponse>) {
    let login_refusal = match body.known_length() {
        Some(length) if length <= SMALL_BODY => None,
        Some(_) | None => registry.login_refusal(request),
    };
    let may_contain_token = login_refusal.is_some()
        && NacosEndpoint::find(request).is_some_and(NacosEndpoint::may_have_token_in_large_form);
    if !may_contain_token {
        return (body, login_refusal);
    }

    match body.origin() {
        BodyOrigin::Own => (body, None),
        BodyOrigin::External => (body.counted(HeldMemory::for_unauthenticated_body()), None),
    }
}

/// Reads the body of `request`. With a `login_refusal`, a large body gets that response.
async fn read_body(
    request: &RegistryRequest,
    body: Body,
    login_refusal: Option<HandlerResponse>,
) -> Result<Bytes, Box<HandlerResponse>> {
    let limit = if login_refusal.is_some() {
        SMALL_BODY
    } else {
        MAX_BODY
    };

    body.collect(limit).await.map_err(|error| {
        Box::new(match (error, login_refusal) {
            (body::Error::TooLarge, Some(refusal)) => refusal,
            (body::Error::NoMemory(full), _) => {
                refusal(request, ErrorCode::Unavailable, &full.to_string())
            }
            (error, _) => {
                let detail =
                    format!("the body cannot be read: {error}; it may have {MAX_BODY} bytes");
                refusal(request, ErrorCode::InvalidParameters, &detail)
            }
        })
    })
}
