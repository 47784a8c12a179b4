//! The spans of requests of the HTTP API. Their names and tags are Dapr's, so that its tutorials
//! and queries find them.
//!
//! Names contain no ids, because there would be too many names.

use callboard_handler::path::RouteError;
use callboard_handler::span_tags::tag_headers;
use callboard_http::body::Body;
use callboard_http::trace_context::TraceContext;
use callboard_invoke::target::{self, RequestedTarget};
use callboard_telemetry::traces::span::Span;
use http::Request;

use super::route::ApiRoute;

pub fn begin(
    trace: &TraceContext,
    routed: &Result<ApiRoute, RouteError>,
    request: &Request<Body>,
) -> Span {
    let mut span = Span::request(trace, || span_name(routed, request));
    if span.is_recorded() {
        let method = request.method();
        let path = request.uri().path();
        span.set_attribute("dapr.protocol", "http");
        span.set_attribute("dapr.api", format_args!("{method} {path}"));
        span.set_attribute("http.request.method", method);
        span.set_attribute("url.path", path);
        tag_headers(&mut span, request.headers());
        tag_target(&mut span, routed, request);
    }
    span
}

/// Tags the span with the target of the request: an app, an actor, or a store.
fn tag_target(span: &mut Span, routed: &Result<ApiRoute, RouteError>, request: &Request<Body>) {
    if let Ok(ApiRoute::Block(route)) = routed {
        route.as_dyn().tag_span(span, request);
    } else if let Ok(ApiRoute::Invoke) = routed
        && let Some((app_id, _)) = called_app(request)
    {
        span.set_attribute("rpc.service", "ServiceInvocation");
        span.set_attribute("net.peer.name", app_id);
    }
}

/// Returns the app that an invocation names, and its method.
fn called_app(request: &Request<Body>) -> Option<(String, String)> {
    match target::find(request.uri().path(), request.headers()) {
        Ok(RequestedTarget::Call { target, method }) => Some((target, method)),
        Ok(RequestedTarget::NoMethod { .. } | RequestedTarget::NoTarget) | Err(_) => None,
    }
}

fn span_name(routed: &Result<ApiRoute, RouteError>, request: &Request<Body>) -> String {
    if let Ok(ApiRoute::Block(route)) = routed {
        return route.as_dyn().span_name();
    }
    if *routed == Ok(ApiRoute::Invoke)
        && let Some((app_id, method)) = called_app(request)
    {
        return format!("CallLocal/{app_id}/{}", method.trim_start_matches('/'));
    }
    operation(routed)
}

/// Returns the operation of a request, without ids and keys, which may be personal data.
pub fn operation(routed: &Result<ApiRoute, RouteError>) -> String {
    match routed {
        Ok(ApiRoute::Invoke) => "InvokeService".to_owned(),
        Ok(ApiRoute::Block(route)) => route.as_dyn().operation(),
        Ok(ApiRoute::Metadata | ApiRoute::MetadataKey { .. }) => "/v1.0/metadata".to_owned(),
        Ok(ApiRoute::Healthz | ApiRoute::HealthzOutbound) => "/v1.0/healthz".to_owned(),
        Ok(ApiRoute::Shutdown) => "/v1.0/shutdown".to_owned(),
        Ok(ApiRoute::Admin(_)) => "Cluster".to_owned(),
        Ok(ApiRoute::Registry) => "Registry".to_owned(),
        Ok(ApiRoute::Ingress(_)) => "Ingress".to_owned(),
        Ok(ApiRoute::Unsupported(part)) => part.name().to_owned(),
        Ok(ApiRoute::NotFound) | Err(_) => "Refused".to_owned(),
    }
}
