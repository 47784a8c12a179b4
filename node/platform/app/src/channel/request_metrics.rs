//! Guards that record the metrics of requests to the app. They record on drop, so cancelled
//! requests count, too.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::grpc::{Code, status};
use callboard_http::observed::ReadFrame;
use callboard_telemetry::metrics::calls::HttpCall;
use callboard_telemetry::traces::span::Span;
use callboard_util::Instant;
use http::{Method, Request, Response, StatusCode, Uri};

use super::AppChannelInner;
use super::grpc::{HEALTH_CHECK, ON_INVOKE};
use super::response::AppResponse;
use crate::Error;
use crate::metrics::AppCalls;

/// Records an HTTP request on drop. As in Dapr, it has the status 500 if there is no response.
pub(super) struct SentRequest<'a> {
    calls: &'a AppCalls,
    method: Method,
    uri: Uri,
    request_bytes: u64,
    began: Instant,
    /// The status to record, or `None` if the request does not count.
    status: Option<StatusCode>,
    response_bytes: u64,
}

impl<'a> SentRequest<'a> {
    pub fn new(calls: &'a AppCalls, request: &Request<Body>) -> Self {
        Self {
            calls,
            method: request.method().clone(),
            uri: request.uri().clone(),
            request_bytes: request.body().known_length().unwrap_or(0),
            began: clock::monotonic(),
            status: Some(StatusCode::INTERNAL_SERVER_ERROR),
            response_bytes: 0,
        }
    }

    pub fn set_result(&mut self, response: &Result<Response<AppResponse>, Error>) {
        if let Ok(response) = response {
            self.status = Some(response.status());
            self.response_bytes = response.body().declared_length().unwrap_or(0);
        } else if matches!(response, Err(Error::Forbidden)) {
            // The node itself has decided not to send it.
            self.status = None;
        }
    }
}

impl Drop for SentRequest<'_> {
    fn drop(&mut self) {
        let Some(status) = self.status else { return };
        self.calls.record(&HttpCall {
            method: &self.method,
            path: self.uri.path(),
            status,
            request_bytes: self.request_bytes,
            response_bytes: self.response_bytes,
            duration: clock::monotonic().saturating_since(self.began),
        });
    }
}

/// Records a gRPC call and ends its span on drop.
pub(super) struct SentRpc {
    calls: Arc<AppCalls>,
    /// The path of the method.
    method: Cow<'static, str>,
    began: Instant,
    /// The call's status. `None` until the call has ended.
    pub status: Option<Code>,
    /// The lengths of the request and of the response. `None` if the call streams.
    pub lengths: Option<[u64; 2]>,
    span: Span,
}

impl SentRpc {
    pub fn new(inner: &AppChannelInner, method: impl Into<Cow<'static, str>>, span: Span) -> Self {
        Self {
            calls: inner.metrics.clone(),
            method: method.into(),
            began: clock::monotonic(),
            status: None,
            lengths: None,
            span,
        }
    }

    /// Reads the status at the end of a response that streams.
    pub fn observe_frame(&mut self, frame: ReadFrame<'_>) {
        self.status = self.status.or_else(|| status::code_at_end(frame));
    }
}

impl Drop for SentRpc {
    fn drop(&mut self) {
        let elapsed = clock::monotonic().saturating_since(self.began);
        if self.method == HEALTH_CHECK {
            // Only a timeout ends a health check early.
            return self
                .calls
                .record_grpc_probe(self.status.unwrap_or(Code::DeadlineExceeded), elapsed);
        }

        let status = self.status.unwrap_or(Code::Cancelled);
        self.calls
            .record_grpc(&self.method, status, self.lengths, elapsed);
        if status != Code::Ok {
            self.span.set_error(&format_args!("{status:?}"));
        }
    }
}

impl AppChannelInner {
    /// Counts an invocation if the app has not accepted a connection for it.
    pub(super) fn count_unsent(&self, request: &Request<Body>, error: &Error) {
        if !matches!(error, Error::NotSent(_)) {
            return;
        }

        if self.speaks_http() {
            // Dropping the guard records a request without a response.
            drop(SentRequest::new(&self.metrics, request));
        } else {
            self.metrics
                .record_grpc(ON_INVOKE, Code::Unavailable, None, Duration::ZERO);
        }
    }
}
