//! Counts the requests to the app. A request counts when its value here is dropped, so also if its
//! caller gives it up.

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
use super::answer::AppAnswer;
use super::grpc::{HEALTH_CHECK, ON_INVOKE};
use crate::Error;
use crate::metrics::AppCalls;

/// A request over HTTP. As in Dapr, it has the status 500 if there is no answer.
pub(super) struct SentRequest<'a> {
    calls: &'a AppCalls,
    method: Method,
    uri: Uri,
    asked: u64,
    began: Instant,
    /// `None`: it does not count.
    status: Option<StatusCode>,
    answered: u64,
}

impl<'a> SentRequest<'a> {
    pub fn new(calls: &'a AppCalls, request: &Request<Body>) -> Self {
        Self {
            calls,
            method: request.method().clone(),
            uri: request.uri().clone(),
            asked: request.body().known_length().unwrap_or(0),
            began: clock::monotonic(),
            status: Some(StatusCode::INTERNAL_SERVER_ERROR),
            answered: 0,
        }
    }

    pub fn ended(&mut self, answer: &Result<Response<AppAnswer>, Error>) {
        if let Ok(answer) = answer {
            self.status = Some(answer.status());
            self.answered = answer.body().declared_length().unwrap_or(0);
        } else if matches!(answer, Err(Error::Forbidden)) {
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
            asked: self.asked,
            answered: self.answered,
            took: clock::monotonic().saturating_since(self.began),
        });
    }
}

/// A call over gRPC, with its span.
pub(super) struct SentRpc {
    calls: Arc<AppCalls>,
    /// The path of the method.
    method: Cow<'static, str>,
    began: Instant,
    /// `None` until the call has ended.
    pub status: Option<Code>,
    /// The lengths of the request and of the answer. `None` if the call streams.
    pub lengths: Option<[u64; 2]>,
    span: Span,
}

impl SentRpc {
    pub fn new(inner: &AppChannelInner, method: impl Into<Cow<'static, str>>, span: Span) -> Self {
        let (calls, method, began) = (inner.counted.clone(), method.into(), clock::monotonic());
        Self {
            calls,
            method,
            began,
            status: None,
            lengths: None,
            span,
        }
    }

    /// Reads the status at the end of an answer that streams.
    pub fn read(&mut self, frame: ReadFrame<'_>) {
        self.status = self.status.or_else(|| status::code_at_end(frame));
    }
}

impl Drop for SentRpc {
    fn drop(&mut self) {
        let took = clock::monotonic().saturating_since(self.began);
        if self.method == HEALTH_CHECK {
            // Only its time limit ends it early.
            return self
                .calls
                .probed_grpc(self.status.unwrap_or(Code::DeadlineExceeded), took);
        }
        let status = self.status.unwrap_or(Code::Cancelled);
        self.calls
            .record_grpc(&self.method, status, self.lengths, took);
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
        match self.speaks_http() {
            true => drop(SentRequest::new(&self.counted, request)),
            false => self
                .counted
                .record_grpc(ON_INVOKE, Code::Unavailable, None, Duration::ZERO),
        }
    }
}
