//! The HTTP handler of the ingress ports: routes each request to its API proxy, runs the proxy's
//! flow, and returns the response.
//!
//! The ports are public, so it first refuses ambiguous hosts and paths and requests that loop, and
//! limits the requests in progress in total, per proxy and per client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use callboard_base::clock;
use callboard_base::shares::{RequestShares, client_network};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};
use callboard_http::server::{OpenCounter, RequestHandler, ResponseFuture, ServedResponse};
use callboard_http::streams;
use callboard_http::trace_context::{SpanContext, TRACEPARENT};
use callboard_http::tunnel;
use callboard_ingress_core::fault::FlowFault;
use callboard_ingress_core::flow::ClientRequest;
use callboard_ingress_core::message::host::normalized_host;
use callboard_ingress_core::message::{
    HttpMessage, MessageContent, PathSuffix, normalized_path, strip_connection_options,
};
use callboard_ingress_core::variable::context::ClientFacts;
use callboard_telemetry::traces::span::Span;
use http::header::{COOKIE, HOST, HeaderValue};
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;

use super::Ingress;
use super::flows::WatchedBody;
use super::forwarded::IngressPeer;
use super::outside::{HOPS, MAX_HOPS, RequestOutside, circular_reference_fault, fault_response};
use super::spans::{self, TraceHeaders};

/// The request handler of the ingress port. Clones share its state.
#[derive(Clone)]
pub struct IngressServer {
    ingress: Arc<Ingress>,
    slots: Arc<OpenCounter>,
    /// The requests in progress, by proxy and client. If the servers of a proxy hang, other proxies
    /// still get slots.
    proxy_shares: RequestShares,
    /// The requests in progress, by client alone. Without this limit, one client could take a share
    /// of each proxy.
    client_shares: RequestShares,
    client: SocketAddr,
    scheme: &'static str,
}

impl IngressServer {
    /// Creates a server for ports without TLS.
    ///
    /// `requests` and `connections` are the limits for all ports of the ingress together.
    pub fn new(ingress: Arc<Ingress>, requests: usize, connections: usize) -> Self {
        Self {
            ingress,
            slots: OpenCounter::new(requests),
            proxy_shares: RequestShares::new(requests, connections),
            client_shares: RequestShares::new(requests, connections),
            client: (Ipv4Addr::LOCALHOST, 0).into(),
            scheme: "http",
        }
    }

    /// Returns a clone of this server for ports with TLS.
    #[must_use]
    pub fn with_tls(&self) -> Self {
        Self {
            scheme: "https",
            ..self.clone()
        }
    }
}

impl RequestHandler for IngressServer {
    const IS_PUBLISHED: bool = true;

    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(self.serve_request(request))
    }

    fn for_client(&self, client: SocketAddr) -> Self {
        Self {
            client: (client.ip().to_canonical(), client.port()).into(),
            ..self.clone()
        }
    }
}

impl IngressServer {
    async fn serve_request(&self, request: Request<Incoming>) -> Response<ServedResponse> {
        let started = clock::monotonic();
        let slot = self.slots.try_acquire();
        let request_line = tracing::enabled!(target: "access", tracing::Level::DEBUG)
            .then(|| format!("{} {}", request.method(), request.uri().path()));

        let response = match slot {
            Some(_) => self.respond(request).await,
            None => self.overloaded("too many requests to the ingress are in progress"),
        };

        let elapsed = clock::monotonic().saturating_since(started);
        self.ingress.responses.record(response.status(), elapsed);
        if let Some(request) = request_line {
            let status = response.status().as_u16();
            let client = self.client.ip();
            tracing::debug!(
                target: "access",
                %client,
                request,
                status,
                ms = elapsed.as_millis() as u64
            );
        }

        // A stream has a limit of its own.
        let slot = slot.filter(|_| !streams::is_event_stream(&response));
        response.map(|body| ServedResponse { body, slot })
    }

    fn overloaded(&self, reason: &'static str) -> Response<Body> {
        let problems = self.ingress.context.tasks.problems();
        ApiError::overloaded(problems, "ingress", reason).into_response()
    }
}

impl IngressServer {
    /// Routes a request to its proxy, checks the limits, and runs the proxy's flow.
    async fn respond(&self, mut request: Request<Incoming>) -> Response<Body> {
        // A node that has just started does not know yet what the cluster has deployed.
        if !self.ingress.deployments.wait_until_complete().await {
            return ApiError::new(
                ApiCode::Overloaded,
                "the node does not know all proxies yet",
            )
            .retry_after(TRANSIENT_RETRY_AFTER)
            .into_response();
        }

        let Some(host) = normalized_host(request_host(&request)) else {
            return fault_response(&invalid_host_fault());
        };
        let path = normalized_path(request.uri().path()).into_owned();

        let served = self.ingress.served();
        let found = match served.table.find(&host, &path) {
            Ok(found) => found,
            Err(ambiguous) => return fault_response(&ambiguous.into()),
        };
        let Some((routed, suffix)) = found else {
            return fault_response(&no_proxy_fault(&host, &path));
        };

        let peer = IngressPeer::new(
            self.client.ip(),
            self.scheme,
            request.headers(),
            &self.ingress.context.config,
        );
        if routed.entry().needs_tls && !peer.is_confidential {
            return fault_response(&routed.entry().refusal(tls_required_fault()));
        }

        let hops = request
            .headers_mut()
            .remove(HOPS)
            .map_or(0, |hops| self.ingress.read_hops(&hops));
        if hops >= MAX_HOPS {
            return fault_response(&circular_reference_fault());
        }

        let routed = routed.clone();
        let suffix = suffix.to_owned();
        let version = request.version();
        let network = client_network(peer.client(request.headers()));
        let proxy_slot =
            self.proxy_shares
                .try_acquire_in_group(version, &routed.proxy.name, network);
        let client_slot = self.client_shares.try_acquire(version, network);
        let (Some(proxy_slot), Some(client_slot)) = (proxy_slot, client_slot) else {
            return self.overloaded("too many requests to this proxy are in progress");
        };
        let slots = (proxy_slot, client_slot);

        let client = self.client_facts(&host, network);
        let compute_share = ["proxy/", &routed.proxy.name].concat();
        let mut outside = RequestOutside::new(
            self.ingress.clone(),
            served.clone(),
            client.clone(),
            compute_share,
            hops,
        );
        if tunnel::is_requested(&request) {
            *outside.websocket.lock() = Some(hyper::upgrade::on(&mut request));
        }

        let base_path = &routed.entry().identity.base_path;
        let (mut span, trace) =
            prepare_headers(&mut request, &mut outside, &peer, &host, base_path);
        let stats = &self.ingress.context.stats;
        let watch = stats.ingress_request(request.method(), base_path, trace);

        let outside = Arc::new(outside);
        let (mut head, body) = request.into_parts();
        let body = Body::incoming(body, head.version, u64::MAX);
        join_cookies(&mut head.headers);
        let accepted = outside.accept_request_body(body, &mut head.headers, &routed);
        let mut response = match accepted.await {
            Ok(content) => {
                let client_request = ClientRequest {
                    message: client_message(head, path, suffix.clone(), content),
                    client,
                    path_suffix: suffix,
                    is_traced: false,
                };
                outside.clone().run_flow(&routed, client_request).await
            }
            Err(fault) => fault_response(&routed.entry().refusal(fault)),
        };

        span.set_status(response.status());
        watch.end(describe_failure(&response, &outside));
        // A map that is full leaves the client without the id.
        let _ = response
            .headers_mut()
            .try_insert(TRACEPARENT, trace.to_header());
        if streams::is_event_stream(&response) {
            return response;
        }

        response.map(|body| match body.as_full().cloned() {
            Some(whole) if whole.is_empty() => body,
            // The request counts as in progress until the body of its response ends.
            Some(_) | None => WatchedBody::holding(body, slots),
        })
    }

    fn client_facts(&self, host: &str, network: IpAddr) -> ClientFacts {
        ClientFacts {
            ip: self.client.ip().to_string(),
            port: self.client.port(),
            scheme: self.scheme.to_owned(),
            host: host.to_owned(),
            network: Some(network),
        }
    }
}

/// Returns why a request has failed, if its response has a status of 5xx.
fn describe_failure(response: &Response<Body>, outside: &RequestOutside) -> Option<String> {
    let status = response.status();
    if !status.is_server_error() {
        return None;
    }

    Some(match outside.last_failure.lock().take() {
        Some(cause) => format!("{status}: {cause}"),
        None => status.to_string(),
    })
}

/// Replaces the connection, trace and forwarding headers of a request. Returns its span for a
/// collector, and the ids that the headers now have.
fn prepare_headers(
    request: &mut Request<Incoming>,
    outside: &mut RequestOutside,
    peer: &IngressPeer,
    host: &str,
    base_path: &str,
) -> (Span, SpanContext) {
    // First strip the headers that `Connection` names. Otherwise the client could name headers that
    // the node or a policy adds, and the target would not get them.
    strip_connection_options(request.headers_mut());

    let span = spans::begin_request_span(request, base_path);
    let trace = spans::ensure_trace(request.headers_mut());
    outside.trace = TraceHeaders::from_headers(request.headers());

    peer.set_forwarded_headers(request.headers_mut(), host, base_path);
    (span, trace)
}

/// Builds the message that a flow sees for the request of a client.
fn client_message(
    head: http::request::Parts,
    path: String,
    suffix: String,
    content: MessageContent,
) -> HttpMessage {
    let version = if head.version == http::Version::HTTP_2 {
        "2"
    } else {
        "1.1"
    };

    HttpMessage {
        verb: head.method.as_str().to_owned(),
        path,
        suffix: PathSuffix::OfClient(suffix),
        version: version.to_owned(),
        query: head.uri.query().unwrap_or_default().to_owned(),
        headers: head.headers,
        content,
        ..HttpMessage::request()
    }
}

fn invalid_host_fault() -> FlowFault {
    let text = "Servers may read this host in different ways";
    FlowFault::new(StatusCode::BAD_REQUEST, "protocol.http.InvalidHost", text)
}

fn tls_required_fault() -> FlowFault {
    let text = "This path is served only over TLS";
    FlowFault::new(StatusCode::FORBIDDEN, "ingress.TlsRequired", text)
}

fn no_proxy_fault(host: &str, path: &str) -> FlowFault {
    let text = format!("Unable to identify proxy for host: {host} and url: {path}");
    FlowFault::new(
        StatusCode::NOT_FOUND,
        "messaging.adaptors.http.flow.ApplicationNotFound",
        text,
    )
}

/// Joins all `Cookie` headers into one.
///
/// HTTP/2 may send each cookie in its own header, which HTTP/1 does not allow.
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers
        .get_all(COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

fn request_host(request: &Request<Incoming>) -> &[u8] {
    let authority = request
        .uri()
        .authority()
        .map(|authority| authority.as_str().as_bytes());
    let host_header = || request.headers().get(HOST).map(HeaderValue::as_bytes);
    authority.or_else(host_header).unwrap_or_default()
}
