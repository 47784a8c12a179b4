//! The APIs of the service registry: services and instances, configuration, engines, the catalogue.
//!
//! The HTTP API serves them. With `--registry-port` they also have their own ports, which need no API token.
//! If names have owners, a request to a sidecar counts as one of its app: see [`RegistryAudience`].

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::held::HeldAnswer;
use callboard_base::shares::FairShares;
use callboard_cluster::operators::OperatorRole;
use callboard_config::Config;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::compression::{accepts_gzip, gzip};
use callboard_http::error::text;
use callboard_http::server::{RequestHandler, ServedAnswer};
use callboard_http::sites::{LinkUse, SiteRules};
use callboard_registry_core::{ErrorCode, RegistryRequest, refusal};
use callboard_registry_server::ServiceRegistry;
use http::header::UPGRADE;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;

use super::cors::CorsPolicy;
use super::middleware::ApiMiddleware;
use crate::admission::{RequestAdmission, overloaded};
use crate::metrics::Label;

/// A larger answer is compressed on a blocking thread, because that takes more than a few milliseconds.
const MAX_PACKED_IN_PLACE: usize = 256 << 10;

/// The largest body of a request in bytes. Some endpoints allow less.
const MAX_BODY: u64 = 4 << 20;

/// Which clients a port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistryAudience {
    /// The app of this node. Only the token of an operator shows that another client asks.
    OwnApp,
    /// Programs without a sidecar. Only accounts limit them.
    Clients,
}

impl RegistryAudience {
    /// Of the ports of `--registry-port`.
    fn of_own_ports(config: &Config) -> Self {
        if config.is_sidecar() { Self::OwnApp } else { Self::Clients }
    }
}

/// The registry on its own port; clones share it.
#[derive(Clone)]
pub struct RegistryApi {
    registry: Arc<ServiceRegistry>,
    admission: Arc<RequestAdmission>,
    sites: Arc<SiteRules>,
    cors: Option<Arc<CorsPolicy>>,
    /// The requests in progress, by client. Long polls of one client must not take all places.
    clients: Arc<FairShares>,
    client: IpAddr,
    audience: RegistryAudience,
}

impl RegistryApi {
    pub(super) fn new(registry: Arc<ServiceRegistry>, middleware: &ApiMiddleware, config: &Config) -> Self {
        let ApiMiddleware { admission, sites, cors, .. } = middleware;
        let (admission, sites, cors) = (admission.clone(), sites.clone(), cors.clone());
        let clients = FairShares::new(config.limits.requests);
        let audience = RegistryAudience::of_own_ports(config);
        Self { registry, admission, sites, cors, clients, audience, client: Ipv4Addr::LOCALHOST.into() }
    }
}

impl RequestHandler for RegistryApi {
    async fn handle(&self, request: Request<Incoming>) -> Response<ServedAnswer> {
        let (started, slot) = (clock::monotonic(), self.admission.admit(Label::Registry));
        let share = self.clients.take(self.registry.client_of(self.client, request.headers()));
        let slot = slot.zip(share).map(|(slot, share)| slot.holding(share));
        let (head, body) = request.into_parts();
        let (body, _until_answer) = Body::received(body, head.version, MAX_BODY);
        let response = match (&slot, self.sites.refusal(self.client, &head, LinkUse::Allowed)) {
            (None, _) => overloaded().into_response(),
            (Some(_), Some(refusal)) => text(StatusCode::FORBIDDEN, refusal),
            (Some(_), None) if head.uri.path() == "/metrics" => self.admission.metrics.all.page(),
            (Some(_), None) => {
                let handle = |request| handle(&self.registry, self.audience, self.client, request);
                CorsPolicy::answer(self.cors.as_deref(), Request::from_parts(head, body), handle).await
            }
        };
        let took = clock::monotonic().saturating_since(started);
        self.admission.metrics.registry.record(response.status(), took);
        response.map(|body| ServedAnswer { body, slot })
    }

    fn connected(&self, client: SocketAddr) -> Self {
        Self { client: client.ip(), ..self.clone() }
    }
}

pub async fn handle(
    registry: &Arc<ServiceRegistry>,
    audience: RegistryAudience,
    client: IpAddr,
    request: Request<Body>,
) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    let is_websocket =
        head.headers.get(UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"));
    // Only the handshake of a websocket reads them again.
    let headers = if is_websocket { head.headers.clone() } else { std::mem::take(&mut head.headers) };
    let (client, takes_gzip) = (registry.client_of(client, &headers), accepts_gzip(&headers));
    let now = clock::wall().as_secs();
    let mut asked =
        RegistryRequest { client, ..RegistryRequest::new(&head.method, &head.uri, headers, Bytes::new(), now, 0) };
    if audience == RegistryAudience::OwnApp && head.extensions.get() != Some(&OperatorRole::Operator) {
        asked = registry.names().of_app(asked);
    }
    if is_websocket && let Some(response) = registry.accept_socket(&mut Request::from_parts(head, ()), &asked).await {
        return response;
    }
    let mut answer = match body.collect(MAX_BODY).await {
        Ok(body) => {
            asked.body = body;
            registry.answer(asked).await
        }
        Err(body::Error::NoMemory(full)) => refusal(&asked, ErrorCode::Unavailable, &full.to_string()),
        Err(error) => {
            let detail = format!("the body cannot be read: {error}; it may have {MAX_BODY} bytes");
            refusal(&asked, ErrorCode::InvalidParameters, &detail)
        }
    };
    if takes_gzip && answer.body.len() > MAX_PACKED_IN_PLACE {
        let (mut headers, body) = (answer.headers.clone(), answer.body.clone());
        // If the thread fails, the answer stays plain.
        if let Ok((body, headers)) = tokio::task::spawn_blocking(move || (gzip(&mut headers, body), headers)).await {
            (answer.body, answer.headers) = (HeldAnswer::hold(body, None), headers);
        }
    } else if takes_gzip {
        answer.body = HeldAnswer::hold(gzip(&mut answer.headers, answer.body), None);
    }
    answer.into_response()
}
