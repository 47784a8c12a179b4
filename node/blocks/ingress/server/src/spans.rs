//! Creates the ingress's spans for a trace collector: one for each client request, and one for each
//! call to a server.

use callboard_http::trace_context::{SpanContext, TRACEPARENT, TRACESTATE};
use callboard_telemetry::traces::span::{Span, SpanKind};
use http::header::HeaderValue;
use http::{HeaderMap, Request};

/// Begins the span of a request to the proxy at this base path. The rest of the path is not part of
/// the span's name, because there would be too many names.
pub fn begin_request_span<B>(request: &mut Request<B>, base_path: &str) -> Span {
    let mut span = Span::received(request.headers_mut(), || format!("CallProxy{base_path}"));
    span.set_attribute("http.request.method", request.method());
    span.set_attribute("url.path", request.uri().path());
    span
}

/// Returns the span that the headers of a request name. If they name none, they get one that is not
/// recorded.
pub fn ensure_trace(headers: &mut HeaderMap) -> SpanContext {
    SpanContext::from_headers(headers).unwrap_or_else(|| {
        let context = SpanContext::for_turn(None, None, rand::random);
        // A map that is full leaves the target without the trace.
        let _ = headers.try_insert(TRACEPARENT, context.to_header());
        // Any `tracestate` belongs to another trace.
        headers.remove(TRACESTATE);
        context
    })
}

/// Begins the span of a call. It omits the path, because the proxy's configuration may have put a
/// secret there, such as an API key.
pub fn begin_call_span<B>(request: &mut Request<B>, server: &str) -> Span {
    let mut span = Span::child(request.headers_mut(), SpanKind::Client, || {
        "CallServer".to_owned()
    });
    span.set_attribute("http.request.method", request.method());
    span.set_attribute("server.address", server);
    span
}

/// The headers that name the trace of a request. A message that a flow creates has no headers of
/// the client, so these are added to each call.
#[derive(Debug, Clone, Default)]
pub struct TraceHeaders {
    parent: Option<HeaderValue>,
    state: Option<HeaderValue>,
}

impl TraceHeaders {
    pub fn from_headers(headers: &HeaderMap) -> Self {
        Self {
            parent: headers.get(&TRACEPARENT).cloned(),
            state: headers.get(&TRACESTATE).cloned(),
        }
    }

    /// Makes a call part of the trace, unless it names one itself.
    pub fn add_to(&self, headers: &mut HeaderMap) {
        let Some(parent) = &self.parent else {
            return;
        };
        if headers.contains_key(&TRACEPARENT) {
            return;
        }

        headers.insert(TRACEPARENT, parent.clone());
        if let Some(state) = &self.state {
            headers.insert(TRACESTATE, state.clone());
        }
    }
}
