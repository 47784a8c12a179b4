//! The record of one call at its owner. A turn reports each of its stages here, once. The record
//! passes them on to the call tracker, the statistics and the trace.

use std::pin::Pin;
use std::sync::Arc;

use callboard_actors_core::mailbox::{CallId, RequestKind, TurnStart};
use callboard_base::clock;
use callboard_http::trace_context::{SpanContext, TRACEPARENT};
use callboard_telemetry::stats::{CallStats, MailboxWatch};
use callboard_telemetry::traces::span::{self, Span};
use callboard_types::NodeId;
use callboard_util::Instant;
use http::{HeaderMap, Response};

use super::call_tracker::{CallTracker, TrackedCall};
use crate::protocol::owner_error::Error;
use crate::protocol::{ActorTurn, BoxedResponse};

/// A call from its arrival at the mailbox to the end of its turn. Dropping it ends the call
/// everywhere.
pub(super) struct TurnRecord {
    watch: MailboxWatch,
    tracked: TrackedCall,
    span: Span,
    /// The span that the headers of the call name.
    context: Option<SpanContext>,
}

impl TurnRecord {
    /// Records that the call arrives at the mailbox. If its trace is recorded, `turn` becomes a
    /// copy whose headers name the new span.
    pub fn begin(turn: &mut Arc<ActorTurn>, tracker: &Arc<CallTracker>, stats: &CallStats) -> Self {
        let span = begin_span(turn);
        // The headers name the cause, unless they have just got a span. A reminder has no cause.
        let context = turn
            .cause
            .filter(|_| !span.is_recorded())
            .or_else(|| SpanContext::from_headers(&turn.call.headers));

        let arrived = clock::monotonic_and_wall();
        let tracked = tracker.track(&turn.actor, turn.kind.into(), Some(turn.clone()), arrived);
        let (arrived_at, _) = arrived;
        let watch = stats.mailbox(&turn.actor, turn.call.uri.path(), context, arrived_at);
        Self {
            watch,
            tracked,
            span,
            context,
        }
    }

    /// Waits for the call's first turn, or until the call is refused as the victim of a deadlock.
    pub async fn wait(
        &mut self,
        admission: Pin<&mut impl Future<Output = Result<(CallId, TurnStart), Error>>>,
    ) -> Result<(CallId, TurnStart), Error> {
        let admitted = self.tracked.wait_for_admission(admission).await;
        self.watch.end_wait(admitted.as_ref().err());
        admitted.inspect_err(|refusal| self.span.set_error(refusal))
    }

    /// When the call got its first turn.
    pub fn admitted_at(&self) -> Instant {
        self.watch.waited_until()
    }

    /// Records that the turn is sent to its host. `headers` get a mark in their trace context, by
    /// which the turn's own calls and writes are recognised. Returns that context.
    pub fn record_dispatch(
        &self,
        turn: &ActorTurn,
        start: &TurnStart,
        host: NodeId,
        headers: &mut HeaderMap,
    ) -> Option<SpanContext> {
        let span = self
            .tracked
            .mark_dispatched(turn, start, host, self.context)?;
        headers.insert(TRACEPARENT, span.to_header());
        Some(span)
    }

    /// Records that the call has lost its turn, and waits for another one.
    pub fn record_restart(&self) {
        self.tracked.mark_restarting();
    }

    /// Records the outcome of the turn.
    pub fn end(mut self, response: &Result<BoxedResponse, Error>) {
        self.span.set_outcome(response);
        self.watch
            .end(response.as_deref().ok().map(Response::status));
    }
}

/// Starts the turn's span, if its trace is recorded. A reminder gets no span here: its firing has
/// one on this node already.
fn begin_span(turn: &mut Arc<ActorTurn>) -> Span {
    if turn.kind == RequestKind::Reminder || !span::is_recorded(&turn.call.headers) {
        return Span::none();
    }

    let ActorTurn { actor, call, .. } = Arc::make_mut(turn);
    let mut span = Span::turn(&mut call.headers, || format!("Turn/{}", actor.actor_type));
    span.set_attribute("callboard.actor", actor);
    span
}
