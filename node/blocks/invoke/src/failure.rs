//! The errors of invocations, and their conversion into responses for the caller.

use callboard_app::Error as AppError;
use callboard_app::method::MethodError;
use callboard_base::held::BodyMemoryFull;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::client::http1::SendError;
use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};
use callboard_policy::resiliency::retry::FailureKind;
use callboard_resources::executor::{AttemptOutcome, CallFailure};
use callboard_types::ErrorClass;
use callboard_util::human::ellipsize;
use http::{Method, Response, StatusCode};

use super::external;
use super::headers::REFUSED;
use super::request::InvokeRequest;

/// How much of an unknown path is logged.
const MAX_PATH_CHARS: usize = 120;

/// Why a call to an app or a service inside the cluster failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum InClusterError {
    #[error("cannot invoke local endpoint: app channel not initialized")]
    NoApp,
    /// The node and its app are stopping.
    #[error("invoke API is not ready: this node is stopping")]
    Draining,
    #[error(transparent)]
    App(#[from] AppError),
    #[error("the node of the app: {0}")]
    Node(SendError),
    #[error("no instance of the service can be reached: {0}")]
    Service(external::Error),
    /// An app that speaks gRPC gets the body in one message, for which the node has no memory.
    #[error(transparent)]
    NoMemory(BodyMemoryFull),
    /// The app's node is at one of its limits. The text is that node's.
    #[error("{0}")]
    Overloaded(String),
    /// The call to the app has failed at the app's node. The text is that node's.
    #[error("{0}")]
    Refused(String),
    /// The app's node sent nothing to the app, because it is stopping or the app is absent. The
    /// text is that node's.
    #[error("{0}")]
    Away(String),
    /// Access control on the app's node denies the call. The text is that node's.
    #[error("rpc error: code = PermissionDenied desc = {0}")]
    Denied(String),
}

/// Why no app of another node has responded to a call.
pub(super) enum UnansweredCall {
    /// The error from the last instance that was tried.
    Failed(InClusterError),
    /// There is no further instance.
    NotFound(CallFailure),
}

/// Returns the response of another node's app, or an error if that node has refused to call the
/// app.
pub(super) fn check_refusal(
    mut response: Response<Body>,
) -> Result<Response<Body>, InClusterError> {
    match response.headers_mut().remove(&REFUSED) {
        None => Ok(response),
        Some(reason) => {
            let reason = String::from_utf8_lossy(reason.as_bytes()).into_owned();
            Err(match response.status() {
                StatusCode::FORBIDDEN => InClusterError::Denied(reason),
                StatusCode::SERVICE_UNAVAILABLE => InClusterError::NoMemory(BodyMemoryFull),
                StatusCode::TOO_MANY_REQUESTS => InClusterError::Overloaded(reason),
                StatusCode::MISDIRECTED_REQUEST => InClusterError::Away(reason),
                _ => InClusterError::Refused(reason),
            })
        }
    }
}

impl InClusterError {
    /// Returns the status and text for the caller's node, which decodes them with
    /// [`check_refusal`].
    pub(super) fn to_peer_refusal(&self) -> (StatusCode, String) {
        let status = match self {
            // The caller's node adds the prefix of this message again.
            InClusterError::Denied(reason) => return (StatusCode::FORBIDDEN, reason.clone()),
            InClusterError::NoMemory(_) => StatusCode::SERVICE_UNAVAILABLE,
            InClusterError::Overloaded(_) | InClusterError::App(AppError::Overloaded) => {
                StatusCode::TOO_MANY_REQUESTS
            }
            InClusterError::NoApp | InClusterError::Draining => StatusCode::MISDIRECTED_REQUEST,
            InClusterError::App(error) if error.class() == ErrorClass::Busy => {
                StatusCode::MISDIRECTED_REQUEST
            }
            // The call must not move on to a different instance: that would refuse it too, or this
            // app may already have seen it.
            InClusterError::App(_)
            | InClusterError::Node(_)
            | InClusterError::Service(_)
            | InClusterError::Away(_)
            | InClusterError::Refused(_) => StatusCode::BAD_GATEWAY,
        };
        (status, self.to_string())
    }

    /// Whether the app has certainly not seen the request.
    fn is_unsent(&self) -> bool {
        match self {
            InClusterError::NoApp
            | InClusterError::Draining
            | InClusterError::Service(_)
            | InClusterError::NoMemory(_)
            | InClusterError::Overloaded(_)
            | InClusterError::Away(_)
            | InClusterError::Denied(_) => true,
            InClusterError::App(error) => error.class() == ErrorClass::Busy,
            InClusterError::Node(error) => error.is_unsent(),
            InClusterError::Refused(_) => false,
        }
    }
}

impl InvokeRequest<'_> {
    pub(super) fn unanswered_failure(&self, reason: UnansweredCall) -> CallFailure {
        match reason {
            UnansweredCall::Failed(error) => self.failure(&error),
            UnansweredCall::NotFound(failure) => failure,
        }
    }

    /// Converts an error into the caller's response and the outcome that resiliency policies see.
    pub(super) fn failure(&self, error: &InClusterError) -> CallFailure {
        let api_error = ApiError::invoke(self.target, error).unsent(error.is_unsent());
        let (error, outcome) = match error {
            InClusterError::NoMemory(full) => (
                ApiError::no_memory(*full),
                AttemptOutcome::Failed(FailureKind::NoResponse),
            ),
            InClusterError::Overloaded(_) | InClusterError::App(AppError::Overloaded) => (
                ApiError::new(ApiCode::Overloaded, error.to_string())
                    .retry_after(TRANSIENT_RETRY_AFTER)
                    .unsent(true),
                AttemptOutcome::Failed(FailureKind::NoResponse),
            ),
            InClusterError::Denied(_) => (
                api_error.with_status(StatusCode::FORBIDDEN),
                AttemptOutcome::Refused,
            ),
            InClusterError::App(AppError::Invalid(_)) => (api_error, AttemptOutcome::Refused),
            InClusterError::NoApp => (
                api_error.log_hint("start this node with --app-port and the port of its app"),
                AttemptOutcome::Failed(FailureKind::NoResponse),
            ),
            InClusterError::Draining
            | InClusterError::App(_)
            | InClusterError::Node(_)
            | InClusterError::Service(_)
            | InClusterError::Away(_)
            | InClusterError::Refused(_) => {
                (api_error, AttemptOutcome::Failed(FailureKind::NoResponse))
            }
        };
        CallFailure::new(error, outcome)
    }

    /// The failure of a call to a URL outside the cluster.
    pub(super) fn external_failure(&self, error: &external::Error) -> CallFailure {
        let outcome = match error {
            external::Error::AfterRedirect(cause) => self.external_failure(cause).outcome,
            external::Error::Body(body::Error::NoMemory(full)) => {
                let outcome = AttemptOutcome::Failed(FailureKind::NoResponse);
                return CallFailure::new(ApiError::no_memory(*full), outcome);
            }
            external::Error::Send(_) | external::Error::Body(_) => {
                AttemptOutcome::Failed(FailureKind::NoResponse)
            }
            external::Error::Url(_)
            | external::Error::Tls(_)
            | external::Error::Redirects
            | external::Error::MissingSecret(_) => AttemptOutcome::Refused,
        };

        let is_unsent = match error {
            external::Error::Send(error) => error.is_unsent(),
            external::Error::Body(_)
            | external::Error::Redirects
            | external::Error::AfterRedirect(_) => false,
            external::Error::Url(_)
            | external::Error::Tls(_)
            | external::Error::MissingSecret(_) => true,
        };

        CallFailure::new(
            ApiError::invoke(self.target, error).unsent(is_unsent),
            outcome,
        )
    }
}

/// Returns the error for a request that matches no route and names no app.
pub(super) fn no_target(method: &Method, path: &str) -> ApiError {
    ApiError::new(
        ApiCode::DirectInvoke,
        "failed getting app id either from the URL path or the header dapr-app-id",
    )
    .with_status(StatusCode::NOT_FOUND)
    .log_hint(format_args!(
        "no API has {method} {}. A method of an app is at /v1.0/invoke/APP/method/NAME, and one \
         of an actor at /v1.0/actors/TYPE/ID/method/NAME",
        ellipsize(path, MAX_PATH_CHARS)
    ))
}

pub(super) fn no_method(target: &str) -> ApiError {
    ApiError::new(
        ApiCode::DirectInvoke,
        format!("the URL names no method of app {target}: use /method/<name>"),
    )
    .with_status(StatusCode::BAD_REQUEST)
}

/// The error for a method that is refused, because apps could read it in different ways.
pub(super) fn invalid_method(target: &str, reason: &MethodError) -> ApiError {
    let reason = format_args!("rpc error: code = InvalidArgument desc = invalid method: {reason}");
    ApiError::invoke(target, reason).with_status(StatusCode::BAD_REQUEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error as the caller's node reads it.
    fn at_caller(error: &InClusterError) -> InClusterError {
        let (status, why) = error.to_peer_refusal();
        let mut response = Response::new(Body::empty());
        *response.status_mut() = status;
        response
            .headers_mut()
            .insert(REFUSED, why.parse().expect("a header value"));
        check_refusal(response).expect_err("it is no answer of the app")
    }

    #[test]
    fn a_call_that_is_denied_at_another_node_fails_as_one_that_is_denied_here() {
        let denied =
            InClusterError::Denied("only the node of the app may call /dapr/config".to_owned());
        let error = at_caller(&denied);
        assert!(matches!(error, InClusterError::Denied(_)), "{error:?}");
        assert_eq!(error.to_string(), denied.to_string());
    }

    #[test]
    fn only_a_call_that_another_instance_can_take_is_away() {
        let text = String::new;
        for (error, is_away) in [
            (InClusterError::NoApp, true),
            (InClusterError::Draining, true),
            (InClusterError::App(AppError::NotSent(text())), true),
            (InClusterError::App(AppError::Lost(text())), false),
            (InClusterError::Denied(text()), false),
            (InClusterError::NoMemory(BodyMemoryFull), false),
        ] {
            assert_eq!(
                matches!(at_caller(&error), InClusterError::Away(_)),
                is_away,
                "{error:?}"
            );
        }
    }

    #[test]
    fn a_redirected_request_counts_as_sent() {
        let invalid_url = || external::Error::Url(String::new());
        for (error, is_unsent) in [
            (invalid_url(), true),
            (external::Error::Redirects, false),
            (
                external::Error::AfterRedirect(Box::new(invalid_url())),
                false,
            ),
        ] {
            let failure = InvokeRequest::without_key("shop").external_failure(&error);
            assert_eq!(failure.error.is_unsent, is_unsent, "{error:?}");
        }
    }
}
