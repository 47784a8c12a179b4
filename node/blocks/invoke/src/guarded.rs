//! Invocations and proxied gRPC calls under resiliency policies, which may retry them.
//!
//! A request can be sent again only if its whole body is available. If a retry policy applies and
//! the length is known, the node reads the body first. All other requests stream through and are
//! sent once. A circuit breaker counts both.
//!
//! A proxied gRPC call has one message, unless its metadata says `dapr-stream: true`. The call
//! counts as successful when the first data of its answer arrives; the rest streams. For calls that
//! stream, the policies see only the beginning.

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
const END_WITHIN: Duration = Duration::from_secs(5);

/// The request of a call. Each attempt gets a copy.
struct AttemptSource {
    head: http::request::Parts,
    body: KeptBody,
}

enum KeptBody {
    Whole(Bytes),
    /// The first attempt takes the body.
    Once(Option<Body>),
}

impl AttemptSource {
    fn next(&mut self) -> Request<Body> {
        let body = match &mut self.body {
            KeptBody::Whole(bytes) => Body::full(bytes.clone()),
            KeptBody::Once(body) => body.take().unwrap_or_default(),
        };
        Request::from_parts(self.head.clone(), body)
    }

    /// Whether further attempts are possible.
    fn is_whole(&self) -> bool {
        matches!(self.body, KeptBody::Whole(_))
    }
}

/// The policies for a target: the executor of its rule, if it has one, and how often the target is
/// looked up. If a resource names the target, each attempt looks it up once and does not wait for
/// an app that starts, because the user's policy decides how often to try.
fn policies_for<'a>(
    resources: &'a Resources,
    wanted: &mut InvokeRequest<'_>,
) -> (Option<&'a PolicyExecutor>, Option<&'a RetryPolicy>) {
    let Some(executors) = &resources.executors else {
        return (None, Some(&DEFAULT_LOOKUP_RETRY));
    };
    let executor = executors.apps.of(wanted.target);
    if executor.is_some_and(|executor| executor.rule.is_named) {
        wanted.timeout = StartTimeout::NONE;
        return (executor, None);
    }
    (executor, Some(&executors.policies.lookup_retry))
}

/// The key of the call's circuit breaker. Targets that no resource names share an executor, so the
/// key contains the target.
fn part(wanted: &InvokeRequest<'_>) -> String {
    format!("{}{}", wanted.target, wanted.method)
}

struct GuardedInvocation<'a> {
    invoker: &'a ServiceInvoker,
    executor: &'a PolicyExecutor,
    lookup_retry: Option<&'a RetryPolicy>,
    wanted: InvokeRequest<'a>,
    source: AttemptSource,
}

impl ServiceInvoker {
    /// Like [`ServiceInvoker::send`], under the policies for the target.
    pub(super) async fn send_guarded(
        &self,
        resources: &Resources,
        mut wanted: InvokeRequest<'_>,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (executor, lookup_retry) = policies_for(resources, &mut wanted);
        let Some(executor) = executor else {
            return self
                .send(&wanted, lookup_retry, request)
                .await
                .map_err(ApiError::from);
        };
        let (head, body) = request.into_parts();
        // The ingress forwards bodies of any length. A body above this limit is sent only once.
        let limit = self.inner.max_message;
        let body = if executor.rule.retry.is_some()
            && body.known_length().is_some_and(|length| length <= limit)
        {
            let read = body.collect(limit).await;
            let unread =
                |error| ApiError::unread(error, |error| ApiError::invoke(wanted.target, error));
            KeptBody::Whole(read.map_err(unread)?)
        } else {
            KeptBody::Once(Some(body))
        };
        let part = part(&wanted);
        let mut call = GuardedInvocation {
            invoker: self,
            executor,
            lookup_retry,
            wanted,
            source: AttemptSource { head, body },
        };
        executor.run(&part, &mut call).await.map_err(ApiError::from)
    }

    /// Like [`ServiceInvoker::pass`], under the policies for the target.
    pub(super) async fn pass_guarded(
        &self,
        resources: &Resources,
        mut wanted: InvokeRequest<'_>,
        request: Request<Body>,
    ) -> Result<Response<Body>, GrpcStatus> {
        let (executor, lookup_retry) = policies_for(resources, &mut wanted);
        let Some(executor) = executor else {
            return self
                .pass(&wanted, lookup_retry, request)
                .await
                .map_err(|failed| failed.status);
        };
        let (head, body) = request.into_parts();
        let streams = head
            .headers
            .get(STREAM)
            .is_some_and(|value| value.to_str().is_ok_and(is_truthy));
        let body = match &executor.rule.retry {
            Some(_) if !streams => {
                KeptBody::Whole(only_message(body, self.inner.max_message).await?)
            }
            Some(_) | None => KeptBody::Once(Some(body)),
        };
        let part = part(&wanted);
        let mut call = FirstFrames {
            invoker: self,
            executor,
            lookup_retry,
            wanted,
            source: AttemptSource { head, body },
            streams,
        };
        executor
            .run(&part, &mut call)
            .await
            .map_err(|failed| failed.status)
    }
}

impl RepeatableCall for GuardedInvocation<'_> {
    type Answer = Result<Response<Body>, CallFailure>;

    fn can_repeat(&self) -> bool {
        self.source.is_whole()
    }

    async fn attempt(&mut self) -> Self::Answer {
        let (request, began) = (self.source.next(), clock::runtime());
        self.wanted.until = self
            .executor
            .rule
            .timeout
            .and_then(|limit| began.checked_add(limit));
        let sent = self
            .executor
            .within(self.invoker.send(&self.wanted, self.lookup_retry, request))
            .await;
        let response = sent.unwrap_or_else(|late| Err(self.late(late)))?;
        Ok(ending_in_time(response, &self.executor.rule, began))
    }

    fn outcome(answer: &Self::Answer) -> AttemptOutcome {
        let response = match answer {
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

    fn refused(&self, why: BreakerRefusal) -> Self::Answer {
        Err(CallFailure::new(
            ApiError::invoke(self.wanted.target, why),
            AttemptOutcome::Refused,
        ))
    }
}

impl GuardedInvocation<'_> {
    fn late(&self, late: CallTimeout) -> CallFailure {
        let error = ApiError::invoke(self.wanted.target, late).with_grpc(Code::DeadlineExceeded);
        CallFailure::new(error, AttemptOutcome::Failed(FailureKind::NoAnswer))
    }
}

fn ending_in_time(
    response: Response<Body>,
    rule: &ResiliencyRule,
    began: tokio::time::Instant,
) -> Response<Body> {
    match rule.timeout {
        Some(limit) => timed::until(response, began + limit, CallTimeout(limit)),
        None => response,
    }
}

struct FirstFrames<'a> {
    invoker: &'a ServiceInvoker,
    executor: &'a PolicyExecutor,
    lookup_retry: Option<&'a RetryPolicy>,
    wanted: InvokeRequest<'a>,
    source: AttemptSource,
    streams: bool,
}

impl RepeatableCall for FirstFrames<'_> {
    type Answer = Result<Response<Body>, proxy::ProxyFailure>;

    fn can_repeat(&self) -> bool {
        self.source.is_whole()
    }

    async fn attempt(&mut self) -> Self::Answer {
        let (request, began) = (self.source.next(), clock::runtime());
        let (invoker, wanted, lookup_retry, streams) =
            (self.invoker, &self.wanted, self.lookup_retry, self.streams);
        let answered = async {
            let response = invoker.pass(wanted, lookup_retry, request).await?;
            Ok(if streams {
                response
            } else {
                with_first_frame(response).await
            })
        };
        let response = self
            .executor
            .within(answered)
            .await
            .unwrap_or_else(|late| {
                let status = GrpcStatus::new(Code::DeadlineExceeded, late.to_string());
                Err(proxy::ProxyFailure {
                    status,
                    outcome: AttemptOutcome::Failed(FailureKind::NoAnswer),
                })
            })?;
        Ok(if streams {
            response
        } else {
            ending_in_time(response, &self.executor.rule, began)
        })
    }

    fn outcome(answer: &Self::Answer) -> AttemptOutcome {
        let response = match answer {
            Ok(response) => response,
            Err(failed) => return failed.outcome,
        };
        let ended = response
            .extensions()
            .get::<EndedStatus>()
            .map(|EndedStatus(code)| *code);
        match ended.or_else(|| code(response.headers())) {
            None | Some(0) => AttemptOutcome::Succeeded,
            Some(code) => AttemptOutcome::Failed(FailureKind::Grpc(code)),
        }
    }

    fn refused(&self, why: BreakerRefusal) -> Self::Answer {
        let status = GrpcStatus::new(
            Code::Unavailable,
            format!("failed to invoke, id: {}, err: {why}", self.wanted.target),
        );
        Err(proxy::ProxyFailure {
            status,
            outcome: AttemptOutcome::Refused,
        })
    }
}

/// The gRPC status in these headers. -1 if it is not a number.
fn code(headers: &HeaderMap) -> Option<i32> {
    headers.get(GRPC_STATUS).map(|code| {
        code.to_str()
            .ok()
            .and_then(|code| code.parse().ok())
            .unwrap_or(-1)
    })
}

/// The status of an answer that ended without a message.
#[derive(Debug, Clone, Copy)]
struct EndedStatus(i32);

/// Waits for the answer's first data or its end, which shows whether the call has succeeded.
async fn with_first_frame(response: Response<Body>) -> Response<Body> {
    let (mut head, mut body) = response.into_parts();
    if code(&head.headers).is_some() {
        return Response::from_parts(head, body);
    }
    let first = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
    if let Some(Ok(frame)) = &first
        && let Some(trailers) = frame.trailers_ref()
    {
        head.extensions
            .insert(EndedStatus(code(trailers).unwrap_or(-1)));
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
const HEAD: usize = 5;

/// Reads the request of a call that must have one message. Returns it with its length prefix.
async fn only_message(mut body: Body, limit: u64) -> Result<Bytes, GrpcStatus> {
    let many = || {
        let why = "cannot use resiliency policies with retries on streaming RPCs; say \
                   dapr-stream: true in its metadata";
        GrpcStatus::new(Code::FailedPrecondition, why)
    };
    let (mut read, mut pace) = (BytesMut::new(), CollectPace::default());
    loop {
        let length = read
            .first_chunk::<HEAD>()
            .map(|[_compressed, length @ ..]| u32::from_be_bytes(*length));
        if let Some(length) = length.map(u64::from).filter(|length| *length > limit) {
            return Err(frame::Error::TooLarge {
                length,
                limit,
                beginning: Vec::new(),
            }
            .into());
        }
        let whole = length.map(|length| HEAD + length as usize);
        if whole.is_some_and(|whole| read.len() > whole) {
            return Err(many());
        }
        let coming = body.chunk_in_time(&mut pace);
        // A client that streams does not end its request after the first message.
        let next = match whole == Some(read.len()) {
            true => tokio::time::timeout(END_WITHIN, coming)
                .await
                .map_err(|_elapsed| many())?,
            false => coming.await,
        };
        match next.map_err(frame::Error::from)? {
            Some(chunk) => read.extend_from_slice(&chunk),
            None => return Ok(read.freeze()),
        }
    }
}
