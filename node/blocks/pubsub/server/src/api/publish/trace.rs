//! Chooses the trace context that published events carry.

use callboard_http::trace_context::{SpanContext, TRACESTATE, TraceContext};
use callboard_telemetry::traces::export;
use http::request::Parts;

/// Returns the `traceparent` and the `tracestate` of a request's events. If the node exports no
/// spans, its own span would be a gap in the trace. The events then name the caller's span, or
/// none.
///
/// The publisher may be an actor turn. Its span id identifies the turn, so that calls back into the
/// actor are detected as deadlocks. But a turn does not wait for its events, so a subscriber's call
/// to that actor is harmless. The events therefore get a new span id if their trace `is_running` on
/// this node. A sampled trace keeps its id, because a parent span that does not exist would be a
/// gap.
pub(super) fn event_trace(head: &Parts, is_running: impl Fn(u128) -> bool) -> (String, String) {
    let (context, tracestate) = match head.extensions.get::<TraceContext>() {
        Some(trace) if export::is_enabled() => (Some(trace.context), trace.tracestate.as_ref()),
        Some(trace) => (
            trace.parent.map(|span| SpanContext {
                span,
                ..trace.context
            }),
            trace.tracestate.as_ref(),
        ),
        // A transaction has only its headers, which name the node's own span.
        None => (
            SpanContext::from_headers(&head.headers),
            head.headers.get(TRACESTATE),
        ),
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

    let tracestate = tracestate.and_then(|state| state.to_str().ok());
    (
        traceparent.unwrap_or_default(),
        tracestate.unwrap_or_default().to_owned(),
    )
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
            let (traceparent, _) = event_trace(&head, |_trace| is_running);
            let span = traceparent.strip_prefix(trace).expect("the same trace");
            assert_eq!(span.starts_with("b7ad6b71"), is_kept, "{traceparent}");
        }
    }
}
