//! Runs invocations and proxied gRPC calls under Dapr's resiliency policies: timeouts, retries and
//! circuit breakers.
//!
//! A request can be sent again only if its whole body is available. If a retry policy applies and
//! the length is known, the node reads the body first. All other requests stream through and are
//! sent once. A circuit breaker counts both.
//!
//! A proxied gRPC call is assumed to have one message, unless its metadata says
//! `dapr-stream: true`. The call counts as successful when the first data of its response arrives;
//! the rest streams. For calls that stream, the policies apply only until the response headers
//! arrive.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use callboard_base::clock;
use callboard_http::body::{Body, CollectPace, Error as BodyError};
use callboard_http::error::ApiError;
use callboard_http::grpc::{Code, GrpcStatus, frame};
use callboard_http::internal_headers;
use callboard_policy::resiliency::breaker::BreakerRefusal;
use callboard_policy::resiliency::retry::{FailureKind, RetryPolicy};
use callboard_policy::resiliency::{DEFAULT_LOOKUP_RETRY, ResiliencyRule};
use callboard_resources::executor::{
    AttemptOutcome, CallFailure, CallTimeout, PolicyExecutor, RepeatableCall,
};
use callboard_resources::{Resources, is_truthy};
use http::header::HeaderName;
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame};

use super::proxy::{self, GRPC_STATUS};
use super::request::{InvokeRequest, StartTimeout};
use super::{ServiceInvoker, timed};

/// Says that a gRPC call streams messages.
const STREAM: HeaderName = HeaderName::from_static("dapr-stream");
/// How long to wait for the end of a call's request after its first message.
const END_OF_STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// The request of a call. Each attempt gets a copy.
struct AttemptSource {
    head: http::request::Parts,
    body: AttemptBody,
}

enum AttemptBody {
    Buffered(Bytes),
    /// The first attempt takes the body.
    Once(Option<Body>),
}

impl AttemptSource {
    fn next_request(&mut self) -> Request<Body> {
        let body = match &mut self.body {
            AttemptBody::Buffered(bytes) => Body::full(bytes.clone()),
            AttemptBody::Once(body) => body.take().unwrap_or_default(),
        };
        Request::from_parts(self.head.clone(), body)
    }

    /// Whether further attempts are possible.
    fn is_repeatable(&self) -> bool {
        matches!(self.body, AttemptBody::Buffered(_))
    }
}

/// Returns the executor for a target, if it has one, and the retry policy for looking it up.
///
/// If a Resiliency resource names the target, the user's policy decides how often to try. Each
/// attempt then looks the target up once, and does not wait for an app that is starting.
fn policies_for<'a>(
    resources: &'a Resources,
    invocation: &mut InvokeRequest<'_>,
) -> (Option<&'a PolicyExecutor>, Option<&'a RetryPolicy>) {
    let Some(executors) = &resources.executors else {
        return (None, Some(&DEFAULT_LOOKUP_RETRY));
    };
    let executor = executors.apps.get(invocation.target);
    if executor.is_some_and(|executor| executor.rule.is_named) {
        invocation.start_timeout = StartTimeout::NONE;
        return (executor, None);
    }
    (executor, Some(&executors.policies.lookup_retry))
}

/// The key of the call's circuit breaker. Targets that no resource names share an executor, so the
/// key contains the target.
fn breaker_key(invocation: &InvokeRequest<'_>) -> String {
    format!("{}{}", invocation.target, invocation.method)
}

/// An invocation that a policy executor may attempt several times.
struct GuardedInvocation<'a> {
    invoker: &'a ServiceInvoker,
    executor: &'a PolicyExecutor,
    lookup_retry: Option<&'a RetryPolicy>,
    invocation: InvokeRequest<'a>,
    source: AttemptSource,
}

impl ServiceInvoker {
    /// Sends an invocation like [`ServiceInvoker::send`], under the policies for the target.
    pub(super) async fn send_guarded(
        &self,
        resources: &Resources,
        mut invocation: InvokeRequest<'_>,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (executor, lookup_retry) = policies_for(resources, &mut invocation);
        let Some(executor) = executor else {
            return self
                .send(&invocation, lookup_retry, request)
                .await
                .map_err(ApiError::from);
        };

        let (head, body) = request.into_parts();
        // The ingress forwards bodies of any length. A body above this limit is sent only once.
        let limit = self.inner.max_message;
        let body = if executor.rule.retry.is_some()
            && body.known_length().is_some_and(|length| length <= limit)
        {
            let collected = body.collect(limit).await;
            let to_api_error = |error| {
                ApiError::from_body_error(error, |error| ApiError::invoke(invocation.target, error))
            };
            AttemptBody::Buffered(collected.map_err(to_api_error)?)
        } else {
            AttemptBody::Once(Some(body))
        };

        let key = breaker_key(&invocation);
        let mut call = GuardedInvocation {
            invoker: self,
            executor,
            lookup_retry,
            invocation,
            source: AttemptSource { head, body },
        };
        executor.run(&key, &mut call).await.map_err(ApiError::from)
    }

    /// Proxies a gRPC call like [`ServiceInvoker::find_and_proxy`], under the policies for the
    /// target.
    pub(super) async fn pass_guarded(
        &self,
        resources: &Resources,
        mut invocation: InvokeRequest<'_>,
        request: Request<Body>,
    ) -> Result<Response<Body>, GrpcStatus> {
        let (executor, lookup_retry) = policies_for(resources, &mut invocation);
        let Some(executor) = executor else {
            return self
                .find_and_proxy(&invocation, lookup_retry, request)
                .await
                .map_err(|failure| failure.status);
        };

        let (head, body) = request.into_parts();
        let is_streaming = head
            .headers
            .get(STREAM)
            .is_some_and(|value| value.to_str().is_ok_and(is_truthy));
        let body = match &executor.rule.retry {
            Some(_) if !is_streaming => {
                AttemptBody::Buffered(read_single_message(body, self.inner.max_message).await?)
            }
            Some(_) | None => AttemptBody::Once(Some(body)),
        };

        let key = breaker_key(&invocation);
        let mut call = GuardedProxyCall {
            invoker: self,
            executor,
            lookup_retry,
            invocation,
            source: AttemptSource { head, body },
            is_streaming,
        };
        executor
            .run(&key, &mut call)
            .await
            .map_err(|failure| failure.status)
    }
}

impl RepeatableCall for GuardedInvocation<'_> {
    type Response = Result<Response<Body>, CallFailure>;

    fn can_repeat(&self) -> bool {
        self.source.is_repeatable()
    }

    async fn attempt(&mut self) -> Self::Response {
        let request = self.source.next_request();
        let started_at = clock::runtime();
        self.invocation.deadline = self
            .executor
            .rule
            .timeout
            .and_then(|limit| started_at.checked_add(limit));

        let sent = self
            .executor
            .with_timeout(
                self.invoker
                    .send(&self.invocation, self.lookup_retry, request),
            )
            .await;
        let response = sent.unwrap_or_else(|timeout| Err(self.timeout_failure(timeout)))?;
        Ok(with_body_deadline(
            response,
            &self.executor.rule,
            started_at,
        ))
    }

    fn outcome(result: &Self::Response) -> AttemptOutcome {
        let response = match result {
            Ok(response) => response,
            Err(failure) => return failure.outcome,
        };

        // If the app speaks gRPC, its status counts, not the HTTP status.
        if let Some(status) = response.headers().get(internal_headers::STATUS) {
            let code =
                GrpcStatus::decode(status.as_bytes()).map_or(Code::Unknown, |status| status.code);
            return AttemptOutcome::Failed(FailureKind::Grpc(code as i32));
        }
        match response.status().as_u16() {
            200..400 => AttemptOutcome::Succeeded,
            code => AttemptOutcome::Failed(FailureKind::Http(code)),
        }
    }

    fn refused(&self, reason: BreakerRefusal) -> Self::Response {
        Err(CallFailure::new(
            ApiError::invoke(self.invocation.target, reason),
            AttemptOutcome::Refused,
        ))
    }
}

impl GuardedInvocation<'_> {
    fn timeout_failure(&self, timeout: CallTimeout) -> CallFailure {
        let error =
            ApiError::invoke(self.invocation.target, timeout).with_grpc(Code::DeadlineExceeded);
        CallFailure::new(error, AttemptOutcome::Failed(FailureKind::NoResponse))
    }
}

/// Applies the rest of the rule's timeout to the body of the response.
fn with_body_deadline(
    response: Response<Body>,
    rule: &ResiliencyRule,
    started_at: tokio::time::Instant,
) -> Response<Body> {
    match rule.timeout {
        Some(limit) => timed::with_deadline(response, started_at + limit, CallTimeout(limit)),
        None => response,
    }
}

/// A proxied gRPC call that a policy executor may attempt several times.
struct GuardedProxyCall<'a> {
    invoker: &'a ServiceInvoker,
    executor: &'a PolicyExecutor,
    lookup_retry: Option<&'a RetryPolicy>,
    invocation: InvokeRequest<'a>,
    source: AttemptSource,
    is_streaming: bool,
}

impl RepeatableCall for GuardedProxyCall<'_> {
    type Response = Result<Response<Body>, proxy::ProxyFailure>;

    fn can_repeat(&self) -> bool {
        self.source.is_repeatable()
    }

    async fn attempt(&mut self) -> Self::Response {
        let request = self.source.next_request();
        let started_at = clock::runtime();
        let invoker = self.invoker;
        let invocation = &self.invocation;
        let lookup_retry = self.lookup_retry;
        let is_streaming = self.is_streaming;

        let call = async {
            let response = invoker
                .find_and_proxy(invocation, lookup_retry, request)
                .await?;
            Ok(if is_streaming {
                response
            } else {
                with_first_frame(response).await
            })
        };

        let response = self
            .executor
            .with_timeout(call)
            .await
            .unwrap_or_else(|timeout| {
                let status = GrpcStatus::new(Code::DeadlineExceeded, timeout.to_string());
                Err(proxy::ProxyFailure {
                    status,
                    outcome: AttemptOutcome::Failed(FailureKind::NoResponse),
                })
            })?;
        Ok(if is_streaming {
            response
        } else {
            with_body_deadline(response, &self.executor.rule, started_at)
        })
    }

    fn outcome(result: &Self::Response) -> AttemptOutcome {
        let response = match result {
            Ok(response) => response,
            Err(failure) => return failure.outcome,
        };

        let ended_code = response
            .extensions()
            .get::<EndedStatus>()
            .map(|EndedStatus(code)| *code);
        match ended_code.or_else(|| grpc_code(response.headers())) {
            None | Some(0) => AttemptOutcome::Succeeded,
            Some(code) => AttemptOutcome::Failed(FailureKind::Grpc(code)),
        }
    }

    fn refused(&self, reason: BreakerRefusal) -> Self::Response {
        let status = GrpcStatus::new(
            Code::Unavailable,
            format!(
                "failed to invoke, id: {}, err: {reason}",
                self.invocation.target
            ),
        );
        Err(proxy::ProxyFailure {
            status,
            outcome: AttemptOutcome::Refused,
        })
    }
}

/// Returns the gRPC status code in these headers, or -1 if it is not a number.
fn grpc_code(headers: &HeaderMap) -> Option<i32> {
    headers.get(GRPC_STATUS).map(|code| {
        code.to_str()
            .ok()
            .and_then(|code| code.parse().ok())
            .unwrap_or(-1)
    })
}

/// The status of a response that ended without a message.
#[derive(Debug, Clone, Copy)]
struct EndedStatus(i32);

/// Waits for the response's first data or its end, which shows whether the call has succeeded.
async fn with_first_frame(response: Response<Body>) -> Response<Body> {
    let (mut head, mut body) = response.into_parts();
    if grpc_code(&head.headers).is_some() {
        return Response::from_parts(head, body);
    }

    let first = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
    if let Some(Ok(frame)) = &first
        && let Some(trailers) = frame.trailers_ref()
    {
        head.extensions
            .insert(EndedStatus(grpc_code(trailers).unwrap_or(-1)));
    }
    if let Some(Err(_)) | None = &first {
        head.extensions
            .insert(EndedStatus(Code::Unavailable as i32));
    }

    Response::from_parts(head, Body::stream(ResumedBody { first, rest: body }))
}

/// A body whose first frame has already been read.
struct ResumedBody {
    first: Option<Result<Frame<Bytes>, BodyError>>,
    rest: Body,
}

impl HttpBody for ResumedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => Pin::new(&mut self.rest).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }
}

/// The bytes before a message: a flag for compression, and the length.
const PREFIX_LEN: usize = 5;

/// Reads the request of a call that must have one message. Returns it with its length prefix.
async fn read_single_message(mut body: Body, limit: u64) -> Result<Bytes, GrpcStatus> {
    let streaming_error = || {
        let reason = "cannot use resiliency policies with retries on streaming RPCs; say \
                   dapr-stream: true in its metadata";
        GrpcStatus::new(Code::FailedPrecondition, reason)
    };

    let mut buffer = BytesMut::new();
    let mut pace = CollectPace::default();
    loop {
        let length = buffer
            .first_chunk::<PREFIX_LEN>()
            .map(|[_compressed, length @ ..]| u32::from_be_bytes(*length));
        if let Some(length) = length.map(u64::from).filter(|length| *length > limit) {
            return Err(frame::Error::TooLarge {
                length,
                limit,
                beginning: Vec::new(),
            }
            .into());
        }

        let frame_len = length.map(|length| PREFIX_LEN + length as usize);
        if frame_len.is_some_and(|frame_len| buffer.len() > frame_len) {
            return Err(streaming_error());
        }

        let next_chunk = body.next_chunk_paced(&mut pace);
        // A client that streams does not end its request after the first message, so the wait for
        // the end is limited.
        let is_message_complete = frame_len == Some(buffer.len());
        let next = if is_message_complete {
            tokio::time::timeout(END_OF_STREAM_TIMEOUT, next_chunk)
                .await
                .map_err(|_elapsed| streaming_error())?
        } else {
            next_chunk.await
        };
        match next.map_err(frame::Error::from)? {
            Some(chunk) => buffer.extend_from_slice(&chunk),
            None => return Ok(buffer.freeze()),
        }
    }
}
