//! Trace spans. A [`Span`] begins when it is created and ends when it is dropped.
//!
//! The headers of a request name its trace and its parent span. A new span writes itself into the
//! headers as the parent, so that later spans are below it, on this node or another. If the trace
//! is not recorded, a span costs only two checks: whether there is an exporter, and what the header
//! says.
//!
//! The upper half of a span's id is its *mark*. Children inherit it, so it tells deadlock detection
//! which turn waits for a call (see `callboard_http::trace_context`).

use std::borrow::Borrow;
use std::borrow::Cow;
use std::fmt::Display;
use std::time::Duration;

use callboard_base::clock;
use callboard_http::trace_context::{SpanContext, TRACEPARENT, TRACESTATE, TraceContext};
use callboard_types::Timestamp;
use callboard_util::Instant;
use http::{HeaderMap, StatusCode};

use super::export;
pub use super::record::SpanKind;
use super::record::{AttributeValue, SpanRecord};

/// The most text of a span's name, of its error, and of all its attributes together, in bytes.
/// Callers choose these texts, and thousands of spans may wait for a collector.
const MAX_TEXT_BYTES: usize = 1 << 10;
const MAX_ATTRIBUTE_BYTES: usize = 8 << 10;
/// What an attribute costs besides its texts.
const ATTRIBUTE_OVERHEAD: usize = 64;

/// A running span. Empty if the trace is not recorded.
#[derive(Debug)]
#[must_use = "a span ends when it is dropped"]
pub struct Span(Option<Box<OpenSpan>>);

#[derive(Debug)]
struct OpenSpan {
    record: SpanRecord,
    began: Instant,
    attribute_bytes: usize,
}

impl Span {
    /// Returns a span that is not recorded.
    pub const fn none() -> Self {
        Self(None)
    }

    /// Starts the span of an API request. Its id is already in the trace context. As in Dapr, it is
    /// on the client side, because the node acts for its app.
    pub fn request(trace: &TraceContext, name: impl FnOnce() -> String) -> Self {
        Self::begin(Some(trace.context), trace.parent, SpanKind::Client, name)
    }

    /// Whether the span will be exported. If not, its setters do nothing.
    pub const fn is_recorded(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a child of the span that the headers name. The headers then name the new span.
    pub fn child(headers: &mut HeaderMap, kind: SpanKind, name: impl FnOnce() -> String) -> Self {
        Self::begin_child(headers, kind, name, SpanContext::child)
    }

    /// Starts a [`child`](Self::child) span for the turn of an actor. Its id has a new mark.
    pub fn turn(headers: &mut HeaderMap, name: impl FnOnce() -> String) -> Self {
        Self::begin_child(
            headers,
            SpanKind::Internal,
            name,
            SpanContext::child_for_turn,
        )
    }

    /// Starts a [`child`](Self::child) span for the delivery of an event. Its id has a new mark,
    /// because the turn that has published the event does not wait for it.
    pub fn delivery(headers: &mut HeaderMap, name: impl FnOnce() -> String) -> Self {
        Self::begin_child(headers, SpanKind::Server, name, SpanContext::child_for_turn)
    }

    fn begin_child(
        headers: &mut HeaderMap,
        kind: SpanKind,
        name: impl FnOnce() -> String,
        derive: fn(SpanContext, u64) -> SpanContext,
    ) -> Self {
        if !is_recorded(headers) {
            return Self(None);
        }
        let Some(parent) = SpanContext::from_headers(headers) else {
            return Self(None);
        };

        let context = derive(parent, rand::random());
        headers.insert(TRACEPARENT, context.to_header());
        Self::begin(Some(context), Some(parent.span), kind, name)
    }

    /// Starts the span of an external request: a child of the span that its headers name, or the
    /// first one of a new trace. The headers then name it.
    pub fn received(headers: &mut HeaderMap, name: impl FnOnce() -> String) -> Self {
        match SpanContext::from_headers(headers) {
            Some(_) => Self::child(headers, SpanKind::Server, name),
            None => Self::begin_trace(headers, SpanKind::Server, name),
        }
    }

    /// Starts the first span of a new trace, for work that no request has started. The headers then
    /// name it.
    pub fn root(headers: &mut HeaderMap, name: impl FnOnce() -> String) -> Self {
        Self::begin_trace(headers, SpanKind::Internal, name)
    }

    /// Resumes a span whose id was chosen at `start_time`, possibly on another node. It ends when
    /// it is dropped, like all spans.
    pub fn resume(
        context: SpanContext,
        parent: Option<u64>,
        kind: SpanKind,
        start_time: Timestamp,
        name: impl FnOnce() -> String,
    ) -> Self {
        let mut span = Self::begin(Some(context), parent, kind, name);
        if let Some(open) = &mut span.0 {
            // The time that has already passed. `drop` adds the rest.
            open.record.duration = open.record.start_time.saturating_since(start_time);
            open.record.start_time = start_time;
        }
        span
    }

    fn begin_trace(headers: &mut HeaderMap, kind: SpanKind, name: impl FnOnce() -> String) -> Self {
        if !export::is_enabled() {
            return Self(None);
        }

        let trace = rand::random::<u128>().max(1);
        let context = SpanContext {
            trace,
            span: rand::random::<u64>().max(1),
            is_sampled: export::should_sample(trace),
        };

        headers.insert(TRACEPARENT, context.to_header());
        // Any `tracestate` belongs to another trace.
        headers.remove(TRACESTATE);
        Self::begin(Some(context), None, kind, name)
    }

    fn begin(
        context: Option<SpanContext>,
        parent: Option<u64>,
        kind: SpanKind,
        name: impl FnOnce() -> String,
    ) -> Self {
        let Some(context) = context.filter(|context| context.is_sampled && export::is_enabled())
        else {
            return Self(None);
        };

        let start_time = clock::system();
        let record = SpanRecord {
            context,
            parent,
            name: truncated(name()),
            kind,
            start_time,
            duration: Duration::ZERO,
            attributes: Vec::new(),
            error: None,
        };
        Self(Some(Box::new(OpenSpan {
            record,
            began: clock::monotonic(),
            attribute_bytes: 0,
        })))
    }

    /// Replaces the name, where it is known only after the request has been read.
    pub fn set_name(&mut self, name: String) {
        if let Some(open) = &mut self.0 {
            open.record.name = truncated(name);
        }
    }

    /// Adds an attribute. `text` is formatted only if the span is recorded.
    pub fn set_attribute(&mut self, name: impl Into<Cow<'static, str>>, text: impl Display) {
        let Some(open) = &mut self.0 else { return };
        let name = name.into();
        let text = truncated(text.to_string());

        let bytes = open.attribute_bytes + name.len() + text.len() + ATTRIBUTE_OVERHEAD;
        if bytes <= MAX_ATTRIBUTE_BYTES {
            open.attribute_bytes = bytes;
            open.record
                .attributes
                .push((name, AttributeValue::Text(text)));
        }
    }

    /// Records the HTTP status. A 5xx status marks the span as failed; on the client side, a 4xx
    /// status does, too.
    pub fn set_status(&mut self, status: StatusCode) {
        let Some(OpenSpan { record, .. }) = self.0.as_deref_mut() else {
            return;
        };

        record.attributes.push((
            "http.response.status_code".into(),
            AttributeValue::Number(status.as_u16().into()),
        ));

        let is_error = status.is_server_error()
            || (record.kind == SpanKind::Client && status.is_client_error());
        if is_error {
            record.error = Some(status.to_string());
        }
    }

    /// Marks the span as failed.
    pub fn set_error(&mut self, error: &impl Display) {
        if let Some(open) = &mut self.0 {
            open.record.error = Some(truncated(error.to_string()));
        }
    }

    /// Records the status or the error.
    pub fn set_outcome<B, E: Display>(
        &mut self,
        outcome: &Result<impl Borrow<http::Response<B>>, E>,
    ) {
        match outcome {
            Ok(response) => self.set_status(response.borrow().status()),
            Err(error) => self.set_error(error),
        }
    }
}

fn truncated(text: String) -> String {
    if text.len() <= MAX_TEXT_BYTES {
        return text;
    }
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}

/// Whether spans in the trace of these headers are recorded.
pub fn is_recorded(headers: &HeaderMap) -> bool {
    export::is_enabled()
        && SpanContext::from_headers(headers).is_some_and(|context| context.is_sampled)
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(open) = self.0.take() {
            let OpenSpan {
                mut record, began, ..
            } = *open;
            record.duration += clock::monotonic().saturating_since(began);
            export::record(record);
        }
    }
}
