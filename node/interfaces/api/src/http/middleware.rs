//! The steps that all requests of the HTTP API have in common.
//!
//! The order is the same as in Dapr: clean the path and find the route; limit the body; read the
//! trace context; apply the cross-origin rules; check the token; run the user's pipeline; call the
//! handler; write metrics and the log of API calls. Before all of them, web pages of other sites
//! are refused ([`SiteRules`]), which Dapr does not do.
//!
//! If too many requests are in progress ([`RequestAdmission`]), the response is 503 with
//! `Retry-After`.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::held::{BodyOrigin, HeldMemory};
use callboard_base::tasks::pin_in_place;
use callboard_cluster_core::OperatorRole;
use callboard_config::Config;
use callboard_handler::path::RouteError;
use callboard_handler::{HandlerFuture, RequestClass};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, text};
use callboard_http::observed::ReadFrame;
use callboard_http::server::{ConnectionTransport, OpenGuard, ResponseFuture, ServedResponse};
use callboard_http::sites::{CrossSiteLinks, SiteRules};
use callboard_http::streams;
use callboard_http::trace_context;
use callboard_http::trace_context::TraceContext;
use callboard_invoke::target::{self, RequestedTarget};
use callboard_resources::api::ApiProtocol;
use callboard_resources::middleware::PipelineRun;
use callboard_telemetry::metrics::calls::HttpCall;
use callboard_telemetry::traces::export;
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_telemetry::traces::span::Span;
use callboard_telemetry::traces::spec::ApiLoggingSpec;
use callboard_util::Instant;
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;

use super::audit::{AuditedPort, RequestedChange, RunningChange};
use super::cors::{CorsPolicy, CorsVerdict};
use super::route::{self, ApiRoute};
use super::{console, pipeline, spans};
use crate::admission::{ApiLog, RequestAdmission, overloaded};
use crate::classes;
use crate::metrics::ApiMetrics;
use crate::rights::{AccessDenied, RouteRight};

/// Why an enrolled gateway refuses operators.
const ENROLLED_REFUSAL: &str = "this node is an enrolled gateway, which must not get the tokens of \
                                operators: use a storage node";

pub(super) struct ApiMiddleware {
    pub admission: Arc<RequestAdmission>,
    max_body: u64,
    pub cors: Option<Arc<CorsPolicy>>,
    pub sites: Arc<SiteRules>,
    /// The port to which a browser that requests `/` is redirected.
    pub console_port: Option<u16>,
    /// Why this node serves no operators, or `None` if it does.
    pub operator_refusal: Option<&'static str>,
    /// Limits the lines of the audit log about refused changes.
    pub refusal_log: RepeatedLine,
}

impl ApiMiddleware {
    pub fn new(config: &Config, sites: Arc<SiteRules>, admission: RequestAdmission) -> Self {
        let admission = Arc::new(admission);
        let http = &config.http;
        let cors = CorsPolicy::new(&http.allowed_origins).map(Arc::new);
        Self {
            admission,
            max_body: http.max_body,
            cors,
            sites,
            console_port: None,
            operator_refusal: config.enrolled_role().map(|_| ENROLLED_REFUSAL),
            refusal_log: RepeatedLine::new(),
        }
    }

    /// Serves one request. Calls `dispatch` if no earlier step refuses it.
    pub fn serve<'a>(
        &self,
        request: Request<Incoming>,
        client: IpAddr,
        dispatch: impl FnOnce(Result<ApiRoute, RouteError>, Request<Body>) -> HandlerFuture<'a>
        + Send
        + 'a,
    ) -> ResponseFuture<'a> {
        let (exchange, checked) = self.check_request(request, client);
        let response: HandlerFuture<'a> = match checked {
            Ok((routed, request, None)) => dispatch(routed, request),
            Ok((routed, request, pipeline_run)) => {
                Box::pin(pipeline::finish(pipeline_run, routed, request, dispatch))
            }
            Err(refusal) => Box::pin(std::future::ready(*refusal)),
        };

        pin_in_place(|| async move {
            let response = response.await;
            exchange.finish(response)
        })
    }

    /// Runs the steps before the handler, none of which waits. The error is the response of the
    /// step that refused the request.
    fn check_request(
        &self,
        request: Request<Incoming>,
        client: IpAddr,
    ) -> (ApiExchange, Result<CheckedRequest, Box<Response<Body>>>) {
        let started = clock::monotonic();
        let (mut head, incoming) = request.into_parts();

        // A route alias in the user's pipeline changes the path, so this comes before the route and
        // the rights are decided.
        let pipeline_run = pipeline::begin(&self.admission, &mut head, client);
        let routed = self.find_route(&head);

        // These routes get a higher limit. An import may contain values that were stored under a
        // larger limit. An upload may be a whole bundle.
        let is_admin = matches!(routed, Ok(ApiRoute::Admin(_) | ApiRoute::Ingress(_)));
        let max_body = if is_admin {
            self.max_body.max(callboard_admin::MAX_BODY)
        } else {
            self.max_body
        };
        let (body, memory) = Body::received(incoming, head.version, max_body, BodyOrigin::Own);

        let class = class(&routed);
        let slot = self.admission.admit(class);
        let log = self
            .admission
            .begin_log(&head.headers, |spec| logged_name(spec, &routed, &head));
        let record = HttpRequestRecord {
            metrics: self.admission.metrics.clone(),
            class,
            method: head.method.clone(),
            uri: head.uri.clone(),
            // This status is recorded if the client disconnects before there is a response.
            status: StatusCode::INTERNAL_SERVER_ERROR,
            code: None,
            request_bytes: body.known_length().unwrap_or(0),
            response_bytes: 0,
            started,
            log,
        };

        let change = RequestedChange::for_route(&routed, &head, client, AuditedPort::Api);
        let link = link_use(&routed, &head);
        let refusal = match (&slot, self.sites.refusal(client, &head, link)) {
            (None, _) => Some(overloaded().into_response()),
            (Some(_), Some(refusal)) => Some(text(StatusCode::FORBIDDEN, refusal.to_string())),
            (Some(_), None) => console::redirect(&head, self.console_port),
        };
        let mut exchange = ApiExchange {
            span: None,
            trace: None,
            cors: None,
            change: None,
            record,
            slot,
            _memory: memory,
        };

        let mut request = Request::from_parts(head, body);
        let checked = match refusal {
            Some(refusal) => Err(Box::new(refusal)),
            None => self.check_admitted(&mut exchange, &mut request, &routed),
        };
        exchange.change = change.and_then(|change| self.audit(change, &checked, &request));
        (exchange, checked.map(|()| (routed, request, pipeline_run)))
    }

    /// Returns the route of a request, among those that the configuration offers.
    fn find_route(&self, head: &Parts) -> Result<ApiRoute, RouteError> {
        let routed = match route::route(&head.method, head.uri.path()) {
            // An app may use these paths itself, so a header that names an app makes this an
            // invocation.
            Ok(ApiRoute::Admin(_) | ApiRoute::Registry | ApiRoute::Ingress(_))
                if target::names_app(&head.headers) =>
            {
                Ok(ApiRoute::Invoke)
            }
            routed => routed,
        };
        self.filter_offered(routed)
    }

    /// Serves a request of the console, which may use only the cluster API. It passes the same
    /// limit, rights and pipeline as a request at the port. It is not in the metrics or the log of
    /// API calls: the many requests of a page would flood them.
    pub async fn serve_console<F>(
        &self,
        request: Request<Body>,
        client: IpAddr,
        dispatch: impl FnOnce(Result<ApiRoute, RouteError>, Request<Body>) -> F,
    ) -> Response<Body>
    where
        F: Future<Output = Response<Body>>,
    {
        let (mut head, body) = request.into_parts();
        let pipeline_run = pipeline::begin(&self.admission, &mut head, client);
        let routed = route::route(&head.method, head.uri.path());
        if !matches!(routed, Ok(ApiRoute::Admin(_))) {
            return text(StatusCode::NOT_FOUND, "the cluster API has no such request");
        }

        let Some(_slot) = self.admission.admit(class(&routed)) else {
            return overloaded().into_response();
        };
        let change = RequestedChange::for_route(&routed, &head, client, AuditedPort::Console);
        let mut request = Request::from_parts(head, body);
        let checked = self.authorize(&routed, &mut request);
        let change = change.and_then(|change| self.audit(change, &checked, &request));
        if let Err(refusal) = checked {
            return *refusal;
        }

        let response = pipeline::finish(pipeline_run, routed, request, dispatch).await;
        if let Some(change) = change {
            change.finish(response.status());
        }
        response
    }

    /// Writes to the audit log whether a change has passed the checks. Returns it if it has.
    fn audit(
        &self,
        change: Box<RequestedChange>,
        checked: &Result<(), Box<Response<Body>>>,
        request: &Request<Body>,
    ) -> Option<RunningChange> {
        match checked {
            Ok(()) => Some(change.accept(request.extensions().get::<OperatorRole>().copied())),
            Err(refusal) => {
                change.refuse(refusal.status(), &self.refusal_log);
                None
            }
        }
    }

    /// Checks that the caller may use the route, and adds the role of an operator to the request.
    fn authorize(
        &self,
        routed: &Result<ApiRoute, RouteError>,
        request: &mut Request<Body>,
    ) -> Result<(), Box<Response<Body>>> {
        let right = routed
            .as_ref()
            .map_or(RouteRight::App, |route| route.right(request.method()));
        if let Some(reason) = self.operator_refusal
            && right.is_for_operators()
        {
            return Err(Box::new(text(StatusCode::FORBIDDEN, reason)));
        }

        let role = self
            .admission
            .tokens
            .authorize(right, request.headers_mut());

        let needs_tls = match right {
            RouteRight::Read | RouteRight::Change => true,
            // An operator's token lifts the limits of an app, such as its namespace in kie.
            RouteRight::App => matches!(role, Ok(Some(_))),
            RouteRight::Anyone | RouteRight::Member => false,
        };
        if needs_tls && request.extensions().get() == Some(&ConnectionTransport::Exposed) {
            let message = "other machines must use the cluster API of this node, and the tokens \
                           of operators, over TLS: write https:// in its address";
            return Err(Box::new(text(StatusCode::FORBIDDEN, message)));
        }
        let role = role.map_err(|denied| Box::new(refusal(right, denied)))?;

        if let Some(role) = role {
            request.extensions_mut().insert(role);
        }
        Ok(())
    }

    /// Ignores a route that the configuration has switched off. As in Dapr, the request may then be
    /// an invocation.
    fn filter_offered(&self, routed: Result<ApiRoute, RouteError>) -> Result<ApiRoute, RouteError> {
        let offers = |routed: &Result<ApiRoute, RouteError>| {
            self.admission.offers(ApiProtocol::Http, class(routed))
        };
        if offers(&routed) {
            return routed;
        }

        let invoke = Ok(ApiRoute::Invoke);
        if offers(&invoke) {
            invoke
        } else {
            Ok(ApiRoute::NotFound)
        }
    }

    /// Runs the steps for an admitted request: trace, cross-origin rules, token.
    fn check_admitted(
        &self,
        exchange: &mut ApiExchange,
        request: &mut Request<Body>,
        routed: &Result<ApiRoute, RouteError>,
    ) -> Result<(), Box<Response<Body>>> {
        let trace = accept_trace(request.headers_mut(), is_health_check(routed));
        exchange.trace =
            trace.map_err(|invalid| text(StatusCode::BAD_REQUEST, invalid.to_string()))?;
        exchange.span = exchange
            .trace
            .as_ref()
            .map(|trace| spans::begin(trace, routed, request));

        // An extension costs allocations, so only the routes that read it get one.
        if let Ok(ApiRoute::Block(route)) = routed
            && let Some(trace) = &exchange.trace
            && route.as_dyn().reads_trace(trace)
        {
            request.extensions_mut().insert(trace.clone());
        }

        exchange.cors = self
            .cors
            .as_ref()
            .map(|cors| cors.check(request))
            .transpose()?;
        self.authorize(routed, request)
    }
}

/// A request that has passed all checks but those of the user's pipeline.
type CheckedRequest = (
    Result<ApiRoute, RouteError>,
    Request<Body>,
    Option<PipelineRun>,
);

/// The state that the steps before the handler keep until there is a response.
struct ApiExchange {
    span: Option<Span>,
    trace: Option<TraceContext>,
    cors: Option<CorsVerdict>,
    change: Option<RunningChange>,
    record: HttpRequestRecord,
    slot: Option<OpenGuard>,
    /// Counts the request body against the node's memory limit until the response begins.
    _memory: Arc<HeldMemory>,
}

impl ApiExchange {
    /// Adds the CORS and trace headers to a response, and attaches the record of the request to its
    /// body.
    fn finish(self, mut response: Response<Body>) -> Response<ServedResponse> {
        let Self {
            span,
            trace,
            cors,
            change,
            mut record,
            slot,
            ..
        } = self;

        if let Some(change) = change {
            change.finish(response.status());
        }
        if let Some(cors) = cors {
            cors.add_headers(response.headers_mut());
        }
        if let Some(mut span) = span {
            span.set_status(response.status());
            span.set_attribute("dapr.status_code", response.status().as_u16());
        }
        if let Some(trace) = trace {
            trace.add_to_response(response.headers_mut());
        }

        // A stream has a limit of its own.
        let slot = slot.filter(|_| !streams::is_event_stream(&response));

        record.status = response.status();
        record.code = response.extensions().get::<ApiCode>().copied();
        record.response_bytes = response.body().length_in_memory().unwrap_or(0);
        response.map(|body| ServedResponse {
            body: body.observed(move |frame| record.observe_frame(frame)),
            slot,
        })
    }
}

/// The record of a request for the metrics and the log. It is written on drop: when the response
/// has ended, or when the client has disconnected.
struct HttpRequestRecord {
    metrics: Arc<ApiMetrics>,
    class: &'static RequestClass,
    method: Method,
    uri: Uri,
    status: StatusCode,
    code: Option<ApiCode>,
    request_bytes: u64,
    /// The number of bytes of the response body that the client has received.
    response_bytes: u64,
    started: Instant,
    log: Option<ApiLog>,
}

impl HttpRequestRecord {
    fn observe_frame(&mut self, frame: ReadFrame<'_>) {
        if let Some(Ok(frame)) = frame {
            self.response_bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
    }
}

impl Drop for HttpRequestRecord {
    fn drop(&mut self) {
        let Self {
            status,
            request_bytes,
            response_bytes,
            ..
        } = *self;
        let elapsed = clock::monotonic().saturating_since(self.started);
        let call = HttpCall {
            method: &self.method,
            path: self.uri.path(),
            status,
            request_bytes,
            response_bytes,
            duration: elapsed,
        };

        self.metrics.record_http(self.class, &call, self.code);
        if let Some(log) = self.log.take() {
            log.write("HTTP", status.as_u16(), Some(response_bytes), elapsed);
        }
    }
}

fn refusal(right: RouteRight, denied: AccessDenied) -> Response<Body> {
    let message = match right {
        // Dapr's text.
        RouteRight::Anyone | RouteRight::Member | RouteRight::App => "invalid api token",
        RouteRight::Read => {
            "this needs the token of an operator or a reader: see `callboard help security`"
        }
        RouteRight::Change => "this needs the token of an operator: see `callboard help security`",
    };

    match denied {
        AccessDenied::MissingToken | AccessDenied::WrongToken => {
            text(StatusCode::UNAUTHORIZED, message)
        }
        AccessDenied::OtherRights => text(StatusCode::FORBIDDEN, message),
    }
}

/// Reads the trace headers, or begins a trace. Health checks have none.
fn accept_trace(
    headers: &mut HeaderMap,
    is_health: bool,
) -> Result<Option<TraceContext>, trace_context::InvalidTraceHeaders> {
    if is_health {
        Ok(None)
    } else {
        trace_context::accept(headers, rand::random, export::should_sample).map(Some)
    }
}

/// Decides whether a link on another site may lead to this request.
fn link_use(routed: &Result<ApiRoute, RouteError>, head: &Parts) -> CrossSiteLinks {
    match routed {
        Ok(ApiRoute::Invoke) if head.method == Method::OPTIONS && !calls_app(head) => {
            CrossSiteLinks::Allowed
        }
        // These requests run an app's code, whatever their method is.
        Ok(ApiRoute::Invoke) => CrossSiteLinks::Refused,
        Ok(ApiRoute::Block(route)) if route.as_dyn().runs_app_code() => CrossSiteLinks::Refused,
        _ => CrossSiteLinks::Allowed,
    }
}

fn calls_app(head: &Parts) -> bool {
    !matches!(
        target::find(head.uri.path(), &head.headers),
        Ok(RequestedTarget::NoTarget)
    )
}

/// Returns the name of a request in the log of API calls, or `None` if `spec` omits it.
fn logged_name(
    spec: ApiLoggingSpec,
    routed: &Result<ApiRoute, RouteError>,
    head: &Parts,
) -> Option<String> {
    if spec.omit_health_checks && is_health_check(routed) {
        None
    } else if spec.obfuscate_urls {
        Some(spans::operation(routed))
    } else {
        Some(format!("{} {}", head.method, head.uri.path()))
    }
}

fn is_health_check(routed: &Result<ApiRoute, RouteError>) -> bool {
    matches!(routed, Ok(ApiRoute::Healthz | ApiRoute::HealthzOutbound))
}

fn class(routed: &Result<ApiRoute, RouteError>) -> &'static RequestClass {
    routed
        .as_ref()
        .map_or(&classes::ALWAYS_OFFERED, ApiRoute::class)
}

#[cfg(test)]
mod tests;
