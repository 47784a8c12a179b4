//! Errors of the API: a table of codes for HTTP and gRPC, and their format over HTTP.
//!
//! A response over HTTP is `{"errorCode":"<CODE>","message":"<text>"}`, with `details` if a client
//! can use them. The table has each code with its default status. The texts are Dapr's, because
//! SDKs compare them. Codes that Dapr does not have are marked as such. Each response has its
//! [`ApiCode`] as an extension, so that the metrics can count codes without reading bodies.
//!
//! Source: Dapr's reference page "Error codes reference guide".

use std::borrow::Cow;
use std::time::Duration;

use callboard_base::held::BodyMemoryFull;
use callboard_base::problems::{NodeProblems, Problem, kinds};
use callboard_util::work::OverBudget;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use http::{Response, StatusCode};
use serde::Serialize;

use super::body::{self, Body};
use super::grpc::Code as GrpcCode;
use super::grpc::detail::ErrorDetail;

/// The `Retry-After` value for transient errors.
pub const TRANSIENT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// Lists a refused request for operators. All refusals with the same `limit` are one problem.
pub fn report_overload(problems: &NodeProblems, limit: &str, reason: &str) {
    let problem = Problem::new(
        kinds::OVERLOADED,
        format!("requests were refused: {reason}"),
        "`callboard calls` shows calls that hang. Otherwise add nodes, or raise `ulimit -Hn`: see \
         `callboard help limits`",
    );
    problems.record(problem.with_subject(limit), 1);
}

/// Maps a substring of an error code to the code's category. The first match wins.
const CATEGORIES: [(&str, &str); 14] = [
    ("WORKFLOW", "workflow"),
    ("INSTANCE_ID", "workflow"),
    ("BINDING", "binding"),
    ("PUB", "pubsub"),
    ("TOPIC", "pubsub"),
    ("ACTOR", "actor"),
    ("STATE", "state"),
    ("SECRET", "secret"),
    ("PERMISSION", "secret"),
    ("CONFIGURATION", "configuration"),
    ("LOCK", "lock"),
    ("SCHEDULER", "job"),
    ("DIRECT_INVOKE", "service-invocation"),
    ("HEALTH", "health"),
];

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $status:ident, $grpc:ident;)*) => {
        /// Every error of the API: the `errorCode` over HTTP, the reason in the details over gRPC.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum ApiCode {
            $(
                #[doc = concat!(
                    "`", $text, "`, usually with the gRPC status `", stringify!($grpc), "`."
                )]
                #[doc = ""]
                $(#[$doc])*
                $name,
            )*
        }

        impl ApiCode {
            /// Every code, in the order of the table.
            pub const ALL: &'static [ApiCode] = &[$(ApiCode::$name,)*];

            /// The text in `errorCode`.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(ApiCode::$name => $text,)*
                }
            }

            /// The part of the API that it belongs to, as Dapr's metrics name it.
            pub fn category(self) -> &'static str {
                let code = self.as_str();
                CATEGORIES
                    .iter()
                    .find(|(part, _)| code.contains(part))
                    .map_or("common", |(_, category)| category)
            }

            /// The default HTTP status. An endpoint may use a different one.
            pub const fn status(self) -> StatusCode {
                match self {
                    $(ApiCode::$name => StatusCode::$status,)*
                }
            }

            /// The default gRPC status.
            pub const fn grpc(self) -> GrpcCode {
                match self {
                    $(ApiCode::$name => GrpcCode::$grpc,)*
                }
            }
        }
    };
}

codes! {
    BadRequest = "ERR_BAD_REQUEST", BAD_REQUEST, InvalidArgument;
    BodyRead = "ERR_BODY_READ", BAD_REQUEST, InvalidArgument;
    MalformedRequest = "ERR_MALFORMED_REQUEST", BAD_REQUEST, InvalidArgument;
    ApiUnimplemented = "ERR_API_UNIMPLEMENTED", NOT_IMPLEMENTED, Unimplemented;
    DirectInvoke = "ERR_DIRECT_INVOKE", INTERNAL_SERVER_ERROR, Internal;
    HealthNotReady = "ERR_HEALTH_NOT_READY", INTERNAL_SERVER_ERROR, Internal;
    OutboundHealthNotReady = "ERR_OUTBOUND_HEALTH_NOT_READY", INTERNAL_SERVER_ERROR, Internal;
    HealthAppIdNotMatch = "ERR_HEALTH_APPID_NOT_MATCH", INTERNAL_SERVER_ERROR, Internal;
    ActorInstanceMissing = "ERR_ACTOR_INSTANCE_MISSING", BAD_REQUEST, Internal;
    ActorInvokeMethod = "ERR_ACTOR_INVOKE_METHOD", INTERNAL_SERVER_ERROR, Internal;
    ActorRuntimeNotFound = "ERR_ACTOR_RUNTIME_NOT_FOUND", INTERNAL_SERVER_ERROR, Internal;
    ActorStateGet = "ERR_ACTOR_STATE_GET", INTERNAL_SERVER_ERROR, Internal;
    ActorStateTransactionSave = "ERR_ACTOR_STATE_TRANSACTION_SAVE", INTERNAL_SERVER_ERROR, Internal;
    ActorReminderCreate = "ERR_ACTOR_REMINDER_CREATE", INTERNAL_SERVER_ERROR, Internal;
    ActorReminderGet = "ERR_ACTOR_REMINDER_GET", INTERNAL_SERVER_ERROR, Internal;
    ActorReminderDelete = "ERR_ACTOR_REMINDER_DELETE", INTERNAL_SERVER_ERROR, Internal;
    ActorReminderNonHosted = "ERR_ACTOR_REMINDER_NON_HOSTED", FORBIDDEN, PermissionDenied;
    ActorReminderNotFound = "ERR_ACTOR_REMINDER_NOT_FOUND", NOT_FOUND, NotFound;
    ActorReminderAlreadyExists = "ERR_ACTOR_REMINDER_ALREADY_EXISTS", CONFLICT, AlreadyExists;
    ActorTimerCreate = "ERR_ACTOR_TIMER_CREATE", INTERNAL_SERVER_ERROR, Internal;
    ActorTimerGet = "ERR_ACTOR_TIMER_GET", INTERNAL_SERVER_ERROR, Internal;
    ActorTimerList = "ERR_ACTOR_TIMER_LIST", INTERNAL_SERVER_ERROR, Internal;
    ActorTimerNonHosted = "ERR_ACTOR_TIMER_NON_HOSTED", FORBIDDEN, PermissionDenied;
    ActorTimerNotFound = "ERR_ACTOR_TIMER_NOT_FOUND", NOT_FOUND, NotFound;
    ActorTypeReserved = "ERR_ACTOR_TYPE_RESERVED", FORBIDDEN, PermissionDenied;
    ActorNoAppChannel = "ERR_ACTOR_NO_APP_CHANNEL", BAD_REQUEST, Unavailable;
    ActorStackDepth = "ERR_ACTOR_STACK_DEPTH", INTERNAL_SERVER_ERROR, ResourceExhausted;
    ActorNoPlacement = "ERR_ACTOR_NO_PLACEMENT", BAD_REQUEST, Unavailable;
    ActorRuntimeClosed = "ERR_ACTOR_RUNTIME_CLOSED", SERVICE_UNAVAILABLE, Unavailable;
    ActorNamespaceRequired = "ERR_ACTOR_NAMESPACE_REQUIRED", PRECONDITION_FAILED, FailedPrecondition;
    ActorNoAddress = "ERR_ACTOR_NO_ADDRESS", NOT_FOUND, FailedPrecondition;
    StateStoreNotConfigured = "ERR_STATE_STORE_NOT_CONFIGURED", INTERNAL_SERVER_ERROR, FailedPrecondition;
    StateStoreNotFound = "ERR_STATE_STORE_NOT_FOUND", BAD_REQUEST, InvalidArgument;
    StateStoreNotSupported = "ERR_STATE_STORE_NOT_SUPPORTED", INTERNAL_SERVER_ERROR, Internal;
    StateStoreTooManyTransactions = "ERR_STATE_STORE_TOO_MANY_TRANSACTIONS", BAD_REQUEST, InvalidArgument;
    StateNotSupportedOperation = "ERR_NOT_SUPPORTED_STATE_OPERATION", BAD_REQUEST, Unimplemented;
    StateGet = "ERR_STATE_GET", INTERNAL_SERVER_ERROR, Internal;
    StateBulkGet = "ERR_STATE_BULK_GET", INTERNAL_SERVER_ERROR, Internal;
    StateSave = "ERR_STATE_SAVE", INTERNAL_SERVER_ERROR, Internal;
    StateDelete = "ERR_STATE_DELETE", INTERNAL_SERVER_ERROR, Internal;
    StateBulkDelete = "ERR_STATE_BULK_DELETE", INTERNAL_SERVER_ERROR, Internal;
    StateTransaction = "ERR_STATE_TRANSACTION", INTERNAL_SERVER_ERROR, Internal;
    SecretStoreNotConfigured = "ERR_SECRET_STORES_NOT_CONFIGURED", INTERNAL_SERVER_ERROR, FailedPrecondition;
    SecretStoreNotFound = "ERR_SECRET_STORE_NOT_FOUND", UNAUTHORIZED, InvalidArgument;
    SecretGet = "ERR_SECRET_GET", INTERNAL_SERVER_ERROR, Internal;
    ConfigurationStoreNotConfigured = "ERR_CONFIGURATION_STORE_NOT_CONFIGURED", INTERNAL_SERVER_ERROR, FailedPrecondition;
    ConfigurationStoreNotFound = "ERR_CONFIGURATION_STORE_NOT_FOUND", BAD_REQUEST, InvalidArgument;
    ConfigurationGet = "ERR_CONFIGURATION_GET", INTERNAL_SERVER_ERROR, Internal;
    AppChannelNil = "ERR_APP_CHANNEL_NIL", INTERNAL_SERVER_ERROR, Internal;
    LockStoreNotConfigured = "ERR_LOCK_STORE_NOT_CONFIGURED", INTERNAL_SERVER_ERROR, FailedPrecondition;
    LockStoreNotFound = "ERR_LOCK_STORE_NOT_FOUND", BAD_REQUEST, InvalidArgument;
    TryLock = "ERR_TRY_LOCK", INTERNAL_SERVER_ERROR, Internal;
    Unlock = "ERR_UNLOCK", INTERNAL_SERVER_ERROR, Internal;
    PubsubNotFound = "ERR_PUBSUB_NOT_FOUND", NOT_FOUND, InvalidArgument;
    PubsubEmpty = "ERR_PUBSUB_EMPTY", NOT_FOUND, InvalidArgument;
    TopicNameEmpty = "ERR_TOPIC_NAME_EMPTY", NOT_FOUND, InvalidArgument;
    PubsubForbidden = "ERR_PUBSUB_FORBIDDEN", FORBIDDEN, PermissionDenied;
    PubsubRequestMetadata = "ERR_PUBSUB_REQUEST_METADATA", BAD_REQUEST, InvalidArgument;
    PubsubCloudEvent = "ERR_PUBSUB_CLOUD_EVENTS_SER", INTERNAL_SERVER_ERROR, InvalidArgument;
    PubsubEvents = "ERR_PUBSUB_EVENTS_SER", BAD_REQUEST, InvalidArgument;
    PubsubPublish = "ERR_PUBSUB_PUBLISH_MESSAGE", INTERNAL_SERVER_ERROR, Internal;
    PublishOutbox = "ERR_PUBLISH_OUTBOX", INTERNAL_SERVER_ERROR, Internal;
    JobEmpty = "DAPR_SCHEDULER_EMPTY", BAD_REQUEST, InvalidArgument;
    JobNameEmpty = "DAPR_SCHEDULER_JOB_NAME_EMPTY", BAD_REQUEST, InvalidArgument;
    JobNameTwice = "DAPR_SCHEDULER_JOB_NAME", BAD_REQUEST, InvalidArgument;
    JobScheduleEmpty = "DAPR_SCHEDULER_SCHEDULE_EMPTY", BAD_REQUEST, InvalidArgument;
    JobSchedule = "DAPR_SCHEDULER_SCHEDULE_JOB", INTERNAL_SERVER_ERROR, Internal;
    JobGet = "DAPR_SCHEDULER_GET_JOB", INTERNAL_SERVER_ERROR, Internal;
    JobList = "DAPR_SCHEDULER_LIST_JOBS", INTERNAL_SERVER_ERROR, Internal;
    JobDelete = "DAPR_SCHEDULER_DELETE_JOB", INTERNAL_SERVER_ERROR, Internal;
    InvokeOutputBinding = "ERR_INVOKE_OUTPUT_BINDING", INTERNAL_SERVER_ERROR, Internal;
    PermissionDenied = "ERR_PERMISSION_DENIED", FORBIDDEN, PermissionDenied;
    StartWorkflow = "ERR_START_WORKFLOW", INTERNAL_SERVER_ERROR, Internal;
    GetWorkflow = "ERR_GET_WORKFLOW", INTERNAL_SERVER_ERROR, Internal;
    RaiseEventWorkflow = "ERR_RAISE_EVENT_WORKFLOW", INTERNAL_SERVER_ERROR, Internal;
    PauseWorkflow = "ERR_PAUSE_WORKFLOW", INTERNAL_SERVER_ERROR, Internal;
    ResumeWorkflow = "ERR_RESUME_WORKFLOW", INTERNAL_SERVER_ERROR, Internal;
    TerminateWorkflow = "ERR_TERMINATE_WORKFLOW", INTERNAL_SERVER_ERROR, Internal;
    PurgeWorkflow = "ERR_PURGE_WORKFLOW", INTERNAL_SERVER_ERROR, Internal;
    WorkflowNameMissing = "ERR_WORKFLOW_NAME_MISSING", BAD_REQUEST, InvalidArgument;
    WorkflowEventNameMissing = "ERR_WORKFLOW_EVENT_NAME_MISSING", BAD_REQUEST, InvalidArgument;
    WorkflowAppIdInvalid = "ERR_WORKFLOW_APP_ID_INVALID", BAD_REQUEST, InvalidArgument;
    InstanceIdMissing = "ERR_INSTANCE_ID_PROVIDED_MISSING", BAD_REQUEST, InvalidArgument;
    InstanceIdInvalid = "ERR_INSTANCE_ID_INVALID", BAD_REQUEST, InvalidArgument;
    InstanceIdTooLong = "ERR_INSTANCE_ID_TOO_LONG", BAD_REQUEST, InvalidArgument;
    InstanceIdNotFound = "ERR_INSTANCE_ID_NOT_FOUND", NOT_FOUND, NotFound;
    /// The call of a workflow SDK is refused, and its gRPC status says why. Not in Dapr.
    WorkflowRefused = "ERR_WORKFLOW_REFUSED", CONFLICT, FailedPrecondition;
    /// The request's body stopped arriving or arrived too slowly. The request had no effect. Not in
    /// Dapr.
    RequestTimeout = "ERR_REQUEST_TIMEOUT", REQUEST_TIMEOUT, DeadlineExceeded;
    /// A limit of this node is reached. The request had no effect. Not in Dapr.
    Overloaded = "ERR_OVERLOADED", SERVICE_UNAVAILABLE, Unavailable;
    /// One actor's queue is full. The request had no effect. Not in Dapr.
    TooManyRequests = "ERR_TOO_MANY_REQUESTS", TOO_MANY_REQUESTS, ResourceExhausted;
    /// A resource is temporarily unavailable, for example because a partition is moving. The
    /// request had no effect. Not in Dapr.
    Unavailable = "ERR_UNAVAILABLE", SERVICE_UNAVAILABLE, Unavailable;
    /// The request is not possible in the current state, for example deleting an actor inside its
    /// own turn. Not in Dapr.
    Conflict = "ERR_CONFLICT", CONFLICT, Aborted;
    /// Another request has used the idempotency key. Not in Dapr.
    IdempotencyKeyReused = "ERR_IDEMPOTENCY_KEY_REUSED", UNPROCESSABLE_ENTITY, InvalidArgument;
    /// The call with this idempotency key has taken effect, and its response was too large to keep.
    /// Not in Dapr.
    ResponseNotKept = "ERR_ANSWER_NOT_KEPT", GONE, AlreadyExists;
    /// The cluster API has no such resource. Not in Dapr.
    NotFound = "ERR_NOT_FOUND", NOT_FOUND, NotFound;
    /// The request was sent, and its outcome is unknown. Not in Dapr.
    OutcomeUnknown = "ERR_OUTCOME_UNKNOWN", INTERNAL_SERVER_ERROR, Unknown;
    /// Anything without a code of its own.
    Error = "ERROR", INTERNAL_SERVER_ERROR, Unknown;
}

/// An error of the API, which becomes a response over HTTP or gRPC.
#[derive(Debug, Clone)]
pub struct ApiError {
    /// The status over HTTP.
    pub status: StatusCode,
    /// The status over gRPC.
    pub grpc: GrpcCode,
    /// The error code, which clients compare and the metrics count.
    pub code: ApiCode,
    /// The human-readable message. It matches Dapr's text where Dapr has one for this error.
    pub message: Cow<'static, str>,
    /// Machine-readable details. Empty for most errors.
    pub details: Vec<ErrorDetail>,
    /// How long the client should wait before it retries. If `None`, the response has no
    /// `Retry-After`.
    pub retry_after: Option<Duration>,
    /// Whether it is certain that nothing was sent to the callee.
    pub is_unsent: bool,
}

/// Converts to 503 with `Retry-After` if the same request can succeed later, and otherwise 413. The
/// request has had no effect.
impl From<OverBudget> for ApiError {
    fn from(over: OverBudget) -> Self {
        if over.is_transient() {
            Self::new(ApiCode::Overloaded, over.to_string())
                .retry_after(TRANSIENT_RETRY_AFTER)
                .unsent(true)
        } else {
            Self::bad_request(over)
                .with_status(StatusCode::PAYLOAD_TOO_LARGE)
                .with_grpc(GrpcCode::ResourceExhausted)
        }
    }
}

impl ApiError {
    /// Creates an error with the default statuses of `code` and no details.
    pub fn new(code: ApiCode, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status: code.status(),
            grpc: code.grpc(),
            code,
            message: message.into(),
            details: Vec::new(),
            retry_after: None,
            is_unsent: false,
        }
    }

    /// Sets [`ApiError::is_unsent`].
    pub fn unsent(mut self, is_unsent: bool) -> Self {
        self.is_unsent = is_unsent;
        self
    }

    /// Replaces the default HTTP status of the code.
    pub fn with_status(mut self, status: StatusCode) -> Self {
        self.status = status;
        self
    }

    /// Replaces the default gRPC status of the code.
    pub fn with_grpc(mut self, code: GrpcCode) -> Self {
        self.grpc = code;
        self
    }

    /// Adds `Retry-After`, in whole seconds and at least one.
    pub fn retry_after(mut self, after: Duration) -> Self {
        self.retry_after = Some(after);
        self
    }

    /// Replaces the details.
    pub fn with_details(mut self, details: Vec<ErrorDetail>) -> Self {
        self.details = details;
        self
    }

    /// Creates an error with the message `invalid request: …`.
    pub fn bad_request(reason: impl std::fmt::Display) -> Self {
        Self::new(ApiCode::BadRequest, format!("invalid request: {reason}"))
    }

    /// Creates an error with the message `failed to read request body: …`.
    pub fn body_read(reason: impl std::fmt::Display) -> Self {
        Self::new(
            ApiCode::BodyRead,
            format!("failed to read request body: {reason}"),
        )
    }

    /// Creates an error with the message `failed deserializing HTTP body: …`.
    pub fn malformed(reason: impl std::fmt::Display) -> Self {
        Self::new(
            ApiCode::MalformedRequest,
            format!("failed deserializing HTTP body: {reason}"),
        )
    }

    /// Creates the error for a body that could not be read: 408 if it was too slow, 503 if there is
    /// no memory for it, or else the result of `otherwise`.
    pub fn from_body_error(
        error: body::Error,
        otherwise: impl FnOnce(body::Error) -> Self,
    ) -> Self {
        match error {
            body::Error::Stalled | body::Error::Slow => Self::new(
                ApiCode::RequestTimeout,
                format!("failed to read request body: {error}"),
            ),
            body::Error::NoMemory(full) => Self::no_memory(full),
            body::Error::TooLarge | body::Error::Read(_) | body::Error::Aborted(_) => {
                otherwise(error)
            }
        }
    }

    /// Creates a 503 with `Retry-After` for a body that the node has no memory for. Nothing was
    /// sent to the callee.
    pub fn no_memory(full: BodyMemoryFull) -> Self {
        Self::new(ApiCode::Overloaded, full.to_string())
            .retry_after(TRANSIENT_RETRY_AFTER)
            .unsent(true)
    }

    /// Creates the refusal of a request beyond a limit, and lists it with [`report_overload`].
    pub fn overloaded(
        problems: &NodeProblems,
        limit: &str,
        reason: impl Into<Cow<'static, str>>,
    ) -> Self {
        let error = Self::new(ApiCode::Overloaded, reason);
        report_overload(problems, limit, &error.message);
        error.retry_after(TRANSIENT_RETRY_AFTER).unsent(true)
    }

    /// Creates an error with the message `failed to invoke, id: …, err: …`.
    pub fn invoke(id: &str, reason: impl std::fmt::Display) -> Self {
        Self::new(
            ApiCode::DirectInvoke,
            format!("failed to invoke, id: {id}, err: {reason}"),
        )
    }

    /// Builds the HTTP response, with the [`ApiCode`] in its extensions.
    pub fn into_response(self) -> Response<Body> {
        #[derive(Serialize)]
        struct ErrorShape<'a> {
            #[serde(rename = "errorCode")]
            code: &'static str,
            message: &'a str,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            details: Vec<serde_json::Value>,
        }

        let details = self.details.iter().map(ErrorDetail::to_json).collect();
        let shape = ErrorShape {
            code: self.code.as_str(),
            message: &self.message,
            details,
        };
        // Strings and JSON values can always be serialized, so the fallback is never used.
        let json = serde_json::to_vec(&shape).unwrap_or_default();

        let mut response = Response::new(Body::full(json));
        *response.status_mut() = self.status;
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(after) = self.retry_after {
            let mut seconds = after.as_secs();
            if after.subsec_nanos() > 0 {
                seconds += 1;
            }
            response
                .headers_mut()
                .insert(RETRY_AFTER, HeaderValue::from(seconds.max(1)));
        }

        response.extensions_mut().insert(self.code);
        response
    }
}

impl From<ApiError> for Response<Body> {
    fn from(error: ApiError) -> Self {
        error.into_response()
    }
}

/// Builds a `text/plain` response.
pub fn text(status: StatusCode, message: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::full(message));
    *response.status_mut() = status;
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

/// Builds an `application/json` response with status 200.
pub fn json(bytes: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::full(bytes));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Builds a 204 response without a body.
pub fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn parts(error: ApiError) -> (StatusCode, http::HeaderMap, serde_json::Value) {
        let (parts, body) = error.into_response().into_parts();
        let bytes = body.collect(1 << 20).await.expect("a full body");
        (
            parts.status,
            parts.headers,
            serde_json::from_slice(&bytes).expect("JSON"),
        )
    }

    #[tokio::test]
    async fn an_error_is_json_with_code_and_message_only() {
        let (status, headers, json) = parts(ApiError::invoke("x\"y", "boom")).await;
        assert_eq!(status, 500);
        assert_eq!(headers[CONTENT_TYPE], "application/json");
        assert_eq!(
            json,
            serde_json::json!({"errorCode": "ERR_DIRECT_INVOKE", "message": "failed to invoke, id: x\"y, err: boom"})
        );
    }

    #[tokio::test]
    async fn details_and_retry_after_appear_when_given() {
        let error = ApiError::new(ApiCode::Overloaded, "full")
            .retry_after(Duration::from_millis(1_200))
            .with_details(vec![ErrorDetail::Reason("WHY", Vec::new())]);
        let (status, headers, json) = parts(error).await;
        assert_eq!(status, 503);
        assert_eq!(headers[RETRY_AFTER], "2");
        assert_eq!(json["details"][0]["reason"], "WHY");
    }

    #[test]
    fn only_a_body_that_did_not_come_in_time_is_408() {
        let code = |error| ApiError::from_body_error(error, ApiError::malformed).code;
        for late in [body::Error::Stalled, body::Error::Slow] {
            assert_eq!(code(late), ApiCode::RequestTimeout);
        }
        for other in [body::Error::TooLarge, body::Error::Aborted("gone".into())] {
            assert_eq!(code(other), ApiCode::MalformedRequest);
        }
        assert_eq!(
            ApiCode::RequestTimeout.status(),
            StatusCode::REQUEST_TIMEOUT
        );
    }

    #[test]
    fn the_answer_carries_its_code_for_the_metrics() {
        let response =
            ApiError::new(ApiCode::ActorStackDepth, "maximum stack depth exceeded").into_response();
        assert_eq!(
            response.extensions().get::<ApiCode>(),
            Some(&ApiCode::ActorStackDepth)
        );
    }

    #[test]
    fn each_code_has_a_category_of_dapr() {
        for (code, category) in [
            (ApiCode::ActorStateGet, "actor"),
            (ApiCode::StateGet, "state"),
            (ApiCode::StateNotSupportedOperation, "state"),
            (ApiCode::PermissionDenied, "secret"),
            (ApiCode::Unlock, "lock"),
            (ApiCode::JobGet, "job"),
            (ApiCode::PubsubPublish, "pubsub"),
            (ApiCode::TopicNameEmpty, "pubsub"),
            (ApiCode::DirectInvoke, "service-invocation"),
            (ApiCode::OutboundHealthNotReady, "health"),
            (ApiCode::BadRequest, "common"),
        ] {
            assert_eq!(code.category(), category, "{code:?}");
        }
    }

    #[test]
    fn codes_are_distinct() {
        let mut texts: Vec<_> = ApiCode::ALL.iter().map(|code| code.as_str()).collect();
        texts.sort_unstable();
        texts.dedup();
        assert_eq!(texts.len(), ApiCode::ALL.len());
    }
}
