//! The gRPC proxy: calls of services that the node does not know are passed on to an app unchanged.
//!
//! The metadata names the app. All kinds of streams are supported, with headers, trailers and
//! status. The node does not decode the messages.

use callboard_app::{Error as AppError, method};
use callboard_http::body::Body;
use callboard_http::client::http1::SendError;
use callboard_http::grpc::{Code, GrpcStatus};
use callboard_http::internal_headers;
use callboard_policy::resiliency::DEFAULT_LOOKUP_RETRY;
use callboard_policy::resiliency::retry::{FailureKind, RetryPolicy};
use callboard_resources::ResourcePart;
use callboard_resources::executor::{AttemptOutcome, CallFailure};
use callboard_telemetry::stats::response_status;
use http::header::{HOST, HeaderName};
use http::{Request, Response, Version};

use super::ServiceInvoker;
use super::access::{CALLBACK_REFUSAL, is_callback_method};
use super::failure::{InClusterError, UnansweredCall};
use super::headers::CALLEE_APP_ID;
use super::remote::HASH_KEY;
use super::request::{InvokeRequest, StartTimeout};
use super::resolver::CalleeLocation;
use super::target::APP_ID;
use crate::metrics::CallKind;

pub(super) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Why a call was not passed on, and how the resiliency policies count it.
pub(super) struct ProxyFailure {
    pub status: GrpcStatus,
    pub outcome: AttemptOutcome,
}

impl ServiceInvoker {
    /// Passes a gRPC call on to the app that its metadata names. Every response of the app is `Ok`.
    ///
    /// # Errors
    ///
    /// The metadata names no app, the method is invalid or denied, or there is no response. With
    /// `Unavailable` the client may retry.
    pub async fn proxy(&self, mut request: Request<Body>) -> Result<Response<Body>, GrpcStatus> {
        if is_callback_method(request.uri().path()) {
            return Err(GrpcStatus::new(Code::PermissionDenied, CALLBACK_REFUSAL));
        }

        let headers = request.headers_mut();
        let callee = headers.remove(CALLEE_APP_ID);
        let app_id = headers.remove(APP_ID);
        let hash_key = headers.remove(&HASH_KEY);
        let requested_target = callee
            .or(app_id)
            .map(|target| String::from_utf8_lossy(target.as_bytes()).into_owned());
        let target = requested_target
            .filter(|target| !target.is_empty())
            .ok_or_else(|| {
                let reason = "failed to proxy request: required metadata dapr-callee-app-id or \
                       dapr-app-id not found";
                GrpcStatus::new(Code::Unknown, reason)
            })?;
        if target.len() > crate::target::MAX_TARGET_BYTES {
            return Err(GrpcStatus::new(
                Code::InvalidArgument,
                crate::target::TARGET_TOO_LONG,
            ));
        }

        headers.remove(HOST);
        internal_headers::strip(headers);

        let method = method::normalize(request.uri().path())
            .map_err(|reason| {
                GrpcStatus::new(Code::InvalidArgument, format!("invalid method: {reason}"))
            })?
            .into_owned();
        let timeout = StartTimeout::from_headers(request.headers());
        let invocation = InvokeRequest {
            origin: self.origin,
            target: &target,
            method: &method,
            grpc_name: None,
            hash_key,
            start_timeout: timeout,
            deadline: None,
            is_callback_opened: false,
        };

        let permit = self.calls().acquire_for_target(Version::HTTP_2, &target);
        let permit =
            permit.map_err(|overloaded| GrpcStatus::new(Code::Unavailable, overloaded.message))?;

        let watch = self.measure_call(&target, &method, request.headers());
        let response = match self
            .inner
            .resolver
            .resources
            .current_with(ResourcePart::Resiliency)
        {
            None => self
                .find_and_proxy(&invocation, Some(&DEFAULT_LOOKUP_RETRY), request)
                .await
                .map_err(|failure| failure.status),
            Some(resources) => Box::pin(self.pass_guarded(&resources, invocation, request)).await,
        };
        watch.end(response_status(&response).map_err(|status| &status.message));
        Ok(response?.map(|body| body.holding(permit)))
    }

    /// Finds the callee and passes the call to it.
    pub(super) async fn find_and_proxy(
        &self,
        invocation: &InvokeRequest<'_>,
        lookup_retry: Option<&RetryPolicy>,
        request: Request<Body>,
    ) -> Result<Response<Body>, ProxyFailure> {
        let target = invocation.target;
        let location = self.search(invocation).find(lookup_retry).await;
        match location.map_err(not_found)? {
            CalleeLocation::Local => self
                .local_app()
                .proxy_grpc(request)
                .await
                .map_err(|error| to_proxy_failure(target, error)),
            CalleeLocation::Node(node) => {
                let result = Box::pin(self.call_remote(
                    invocation,
                    CallKind::Streaming,
                    lookup_retry,
                    node,
                    request,
                ))
                .await;
                result.map_err(|reason| match reason {
                    UnansweredCall::Failed(error) => to_proxy_failure(target, error),
                    UnansweredCall::NotFound(failure) => not_found(failure),
                })
            }
            CalleeLocation::Url(_) | CalleeLocation::Endpoint(_) | CalleeLocation::Service(_) => {
                let reason =
                    format!("a gRPC call cannot be passed to {target}, which is an HTTP endpoint");
                Err(ProxyFailure {
                    status: GrpcStatus::new(Code::Unimplemented, reason),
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

/// Builds the status for a failed call. `Unavailable` tells the client that it may retry.
fn to_proxy_failure(target: &str, error: InClusterError) -> ProxyFailure {
    let code = match &error {
        InClusterError::Denied(reason) => {
            return ProxyFailure {
                status: GrpcStatus::new(Code::PermissionDenied, reason),
                outcome: AttemptOutcome::Refused,
            };
        }
        InClusterError::App(
            AppError::Lost(_)
            | AppError::Unresponsive(_)
            | AppError::TimedOut(_)
            | AppError::TooLarge { .. },
        )
        | InClusterError::Node(SendError::Lost(_) | SendError::Malformed(_)) => Code::Unknown,
        InClusterError::App(AppError::Invalid(_)) | InClusterError::Node(SendError::Body(_)) => {
            Code::FailedPrecondition
        }
        InClusterError::NoApp
        | InClusterError::Draining
        | InClusterError::NoMemory(_)
        | InClusterError::Overloaded(_)
        | InClusterError::Refused(_)
        | InClusterError::Away(_)
        | InClusterError::Service(_)
        | InClusterError::App(
            AppError::NotInitialized
            | AppError::Unhealthy
            | AppError::NotSent(_)
            | AppError::Overloaded
            | AppError::Forbidden,
        )
        | InClusterError::Node(
            SendError::Dial(_) | SendError::NotSent(_) | SendError::Busy(_) | SendError::Forbidden,
        ) => Code::Unavailable,
    };

    let is_permanent = code == Code::FailedPrecondition;
    let outcome = if is_permanent {
        AttemptOutcome::Refused
    } else {
        AttemptOutcome::Failed(FailureKind::NoResponse)
    };
    ProxyFailure {
        status: GrpcStatus::new(
            code,
            format!("failed to invoke, id: {target}, err: {error}"),
        ),
        outcome,
    }
}
