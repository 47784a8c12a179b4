//! The gRPC proxy: calls of services that the node does not know are passed on to an app unchanged.
//!
//! The metadata names the app. All kinds of streams are supported, with headers, trailers and
//! status. The node does not decode the messages.

use callboard_app::Error as AppError;
use callboard_http::body::Body;
use callboard_http::client::http1::SendError;
use callboard_http::grpc::{Code, GrpcStatus};
use callboard_http::internal_headers;
use callboard_policy::resiliency::DEFAULT_LOOKUP_RETRY;
use callboard_policy::resiliency::retry::{FailureKind, RetryPolicy};
use callboard_resources::ResourcePart;
use callboard_resources::executor::{AttemptOutcome, CallFailure};
use callboard_telemetry::stats::status_of;
use http::header::{HOST, HeaderName};
use http::{Request, Response, Version};

use super::failure::{LocalError, UnansweredCall};
use super::remote::HASH_KEY;
use super::request::{InvokeRequest, StartTimeout};
use super::resolver::CalleeLocation;
use super::target::APP_ID;
use super::{ServiceInvoker, method};
use crate::metrics::CallKind;

const CALLEE: HeaderName = HeaderName::from_static("dapr-callee-app-id");
pub(super) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Why a call was not passed on, and how the resiliency policies count it.
pub(super) struct ProxyFailure {
    pub status: GrpcStatus,
    pub outcome: AttemptOutcome,
}

impl ServiceInvoker {
    /// Passes a gRPC call on to the app that its metadata names. Every answer of the app is `Ok`.
    ///
    /// # Errors
    ///
    /// The metadata names no app, the method is invalid or denied, or there is no answer. With
    /// `Unavailable` the client may retry.
    pub async fn proxy(&self, mut request: Request<Body>) -> Result<Response<Body>, GrpcStatus> {
        let headers = request.headers_mut();
        let (callee, app_id, key) = (
            headers.remove(CALLEE),
            headers.remove(APP_ID),
            headers.remove(&HASH_KEY),
        );
        let named = callee
            .or(app_id)
            .map(|target| String::from_utf8_lossy(target.as_bytes()).into_owned());
        let target = named.filter(|target| !target.is_empty()).ok_or_else(|| {
            let why = "failed to proxy request: required metadata dapr-callee-app-id or \
                       dapr-app-id not found";
            GrpcStatus::new(Code::Unknown, why)
        })?;
        headers.remove(HOST);
        internal_headers::strip(headers);
        let method = method::normalize(request.uri().path()).map_err(|why| {
            GrpcStatus::new(Code::InvalidArgument, format!("invalid method: {why}"))
        })?;
        let timeout = StartTimeout::of(request.headers());
        let wanted = InvokeRequest {
            origin: self.origin,
            target: &target,
            method: &method,
            name: None,
            key,
            timeout,
            until: None,
            is_opened: false,
        };
        let place = self.calls().of_target(Version::HTTP_2, &target);
        let place =
            place.map_err(|overloaded| GrpcStatus::new(Code::Unavailable, overloaded.message))?;
        let watch = self.watch(&target, &method, request.headers());
        let answer = match self.inner.resolver.resources.with(ResourcePart::Resiliency) {
            None => self
                .pass(&wanted, Some(&DEFAULT_LOOKUP_RETRY), request)
                .await
                .map_err(|failed| failed.status),
            Some(resources) => Box::pin(self.pass_guarded(&resources, wanted, request)).await,
        };
        watch.end(status_of(&answer).map_err(|status| &status.message));
        Ok(answer?.map(|body| body.holding(place)))
    }

    /// Finds the callee and passes the call to it.
    pub(super) async fn pass(
        &self,
        wanted: &InvokeRequest<'_>,
        lookup_retry: Option<&RetryPolicy>,
        request: Request<Body>,
    ) -> Result<Response<Body>, ProxyFailure> {
        let target = wanted.target;
        match self
            .search(wanted)
            .find(lookup_retry)
            .await
            .map_err(not_found)?
        {
            CalleeLocation::Local => self
                .local_app()
                .pass(request)
                .await
                .map_err(|error| failed(target, error)),
            CalleeLocation::Node(node) => {
                let passed = Box::pin(self.call_elsewhere(
                    wanted,
                    CallKind::Streaming,
                    lookup_retry,
                    node,
                    request,
                ))
                .await;
                passed.map_err(|why| match why {
                    UnansweredCall::Failed(error) => failed(target, error),
                    UnansweredCall::NotFound(failure) => not_found(failure),
                })
            }
            CalleeLocation::Url(_) | CalleeLocation::Endpoint(_) | CalleeLocation::Service(_) => {
                let why =
                    format!("a gRPC call cannot be passed to {target}, which is an HTTP endpoint");
                Err(ProxyFailure {
                    status: GrpcStatus::new(Code::Unimplemented, why),
                    outcome: AttemptOutcome::Refused,
                })
            }
        }
    }
}

/// The failure if the callee is not found. Nothing has been sent then, so the client may retry.
fn not_found(failure: CallFailure) -> ProxyFailure {
    let status = GrpcStatus::new(Code::Unavailable, failure.error.message);
    ProxyFailure {
        status,
        outcome: failure.outcome,
    }
}

/// The status for a failed call. `Unavailable` tells the client that it may retry.
fn failed(target: &str, error: LocalError) -> ProxyFailure {
    let code = match &error {
        LocalError::Denied(why) => {
            return ProxyFailure {
                status: GrpcStatus::new(Code::PermissionDenied, why),
                outcome: AttemptOutcome::Refused,
            };
        }
        LocalError::App(
            AppError::Lost(_)
            | AppError::Silent(_)
            | AppError::TimedOut(_)
            | AppError::TooLarge { .. },
        )
        | LocalError::Node(SendError::Lost(_) | SendError::Malformed(_)) => Code::Unknown,
        LocalError::App(AppError::Invalid(_)) | LocalError::Node(SendError::Body(_)) => {
            Code::FailedPrecondition
        }
        LocalError::NoApp
        | LocalError::Draining
        | LocalError::NoMemory(_)
        | LocalError::Refused(_)
        | LocalError::Away(_)
        | LocalError::Service(_)
        | LocalError::App(
            AppError::NotInitialized
            | AppError::Unhealthy
            | AppError::NotSent(_)
            | AppError::Forbidden,
        )
        | LocalError::Node(
            SendError::Dial(_) | SendError::NotSent(_) | SendError::Busy(_) | SendError::Forbidden,
        ) => Code::Unavailable,
    };
    let lasts = code == Code::FailedPrecondition;
    let outcome = if lasts {
        AttemptOutcome::Refused
    } else {
        AttemptOutcome::Failed(FailureKind::NoAnswer)
    };
    ProxyFailure {
        status: GrpcStatus::new(
            code,
            format!("failed to invoke, id: {target}, err: {error}"),
        ),
        outcome,
    }
}
