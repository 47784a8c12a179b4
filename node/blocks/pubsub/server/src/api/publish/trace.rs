//! Chooses the trace context that published events carry.

use callboard_http::trace_context::{BAGGAGE, SpanContext, TRACESTATE, TraceContext};
use callboard_telemetry::traces::export;
use http::request::Parts;

/// The values of the trace headers for the events of a request. Each may be empty.
pub(super) struct EventTrace<'a> {
    pub traceparent: String,
    pub tracestate: &'a str,
    pub baggage: &'a str,
}

/// Returns the trace context of a request's events. If the node exports no spans, its own span
/// would be a gap in the trace. The events then name the caller's span, or none.
///
/// The publisher may be an actor turn. Its span id identifies the turn, so that calls back into the
/// actor are detected as deadlocks. But a turn does not wait for its events, so a subscriber's call
/// to that actor is harmless. The events therefore get a new span id if their trace `is_running` on
/// this node. A sampled trace keeps its id, because a parent span that does not exist would be a
/// gap.
pub(super) fn event_trace(head: &Parts, is_running: impl Fn(u128) -> bool) -> EventTrace<'_> {
    let context = match head.extensions.get::<TraceContext>() {
        Some(trace) if export::is_enabled() => Some(trace.context),
        Some(trace) => trace.parent.map(|span| SpanContext {
            span,
            ..trace.context
        }),
        // A transaction has only its headers, which name the node's own span.
        None => SpanContext::from_headers(&head.headers),
    };

    let traceparent = context.map(|context| {
        let SpanContext {
            trace,
            span,
            is_sampled,
        } = context;
        let span = if !is_sampled && is_running(trace) {
            context.child_for_turn(rand::random()).span
        } else {
            span
        };
        format!("00-{trace:032x}-{span:016x}-{:02x}", u8::from(is_sampled))
    });

    let [tracestate, baggage] = [TRACESTATE, BAGGAGE].map(|name| {
        let text = head.headers.get(name).and_then(|value| value.to_str().ok());
        text.unwrap_or_default()
    });
    EventTrace {
        traceparent: traceparent.unwrap_or_default(),
        tracestate,
        baggage,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_does_not_keep_the_mark_of_a_turn_that_may_still_run() {
        for (flags, is_running, is_kept) in
            [("00", true, false), ("00", false, true), ("01", true, true)]
        {
            let trace = "00-0af7651916cd43dd8448eb211c80319c-";
            let request = http::Request::builder()
                .header("traceparent", format!("{trace}b7ad6b7169203331-{flags}"));
            let (head, ()) = request.body(()).expect("a request").into_parts();
            let traceparent = event_trace(&head, |_trace| is_running).traceparent;
            let span = traceparent.strip_prefix(trace).expect("the same trace");
            assert_eq!(span.starts_with("b7ad6b71"), is_kept, "{traceparent}");
        }
    }
}
