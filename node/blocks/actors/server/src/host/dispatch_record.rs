//! Records one request of a turn at its host, for the trace and the statistics.

use bytes::Bytes;
use callboard_actors_core::handlers::TurnContext;
use callboard_app::Error as AppError;
use callboard_app::call::{AppCall, REENTRANCY_ID};
use callboard_http::rare_headers::RareHeaders;
use callboard_http::trace_context::SpanContext;
use callboard_telemetry::stats::{
    AppWatch, CallStats, method_from_path, response_body, response_status,
};
use callboard_telemetry::traces::span::{self, Span};
use callboard_types::ActorKey;
use http::Response;

use super::handlers::turn_context;

/// The record of a request that is in the app.
pub(super) struct DispatchRecord {
    /// What the app sends back with the writes of this turn.
    pub context: TurnContext,
    watch: AppWatch,
    span: Span,
}

impl DispatchRecord {
    /// Starts the record. The headers of `call` name the span `parent`. If its trace is recorded,
    /// they then name a new one.
    pub fn begin(
        stats: &CallStats,
        actor: &ActorKey,
        call: &mut AppCall,
        parent: Option<SpanContext>,
    ) -> Self {
        let path = call.uri.path();
        let name = || format!("CallActor/{}/{}", actor.actor_type, method_from_path(path));
        let mut span = Span::child(&mut call.headers, span::SpanKind::Server, name);
        span.set_attribute("url.path", path);

        let sent = if span.is_recorded() {
            SpanContext::from_headers(&call.headers)
        } else {
            parent
        };
        let chain = call
            .headers
            .get_rare(&REENTRANCY_ID)
            .and_then(|chain| chain.to_str().ok());
        Self {
            context: turn_context(sent, &call.headers),
            watch: stats.turn(actor, path, chain, sent),
            span,
        }
    }

    pub fn end(mut self, response: &Result<Response<Bytes>, AppError>) {
        self.span.set_outcome(response);
        self.watch
            .end_with_body(response_status(response), response_body(response));
    }
}
