//! The request, the response and the failure of a call, which all types of bindings share. An event
//! that an input binding sends to the app has the same failure type.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use callboard_policy::resiliency::retry::FailureKind;
use callboard_resources::executor::AttemptOutcome;
use http::HeaderMap;

/// An app's request to an output binding.
#[derive(Debug, Clone, Default)]
pub struct BindingRequest {
    /// The operation, such as `create` or `get`.
    pub operation: String,
    /// JSON text if the app has called over HTTP, and any bytes over gRPC.
    pub data: Bytes,
    /// The parameters of the operation. Each type of binding has its own keys.
    pub metadata: BTreeMap<String, String>,
    /// The headers of the app's call. Only those of its trace are passed on.
    pub headers: HeaderMap,
}

impl BindingRequest {
    /// Returns the metadata value for `key`, unless it is empty.
    pub(crate) fn metadata_value(&self, key: &str) -> Option<&str> {
        self.metadata
            .get(key)
            .map(String::as_str)
            .filter(|text| !text.is_empty())
    }

    /// Returns the decoded text if the data is a JSON string, and otherwise the data itself.
    pub(crate) fn unquoted_data(&self) -> Bytes {
        serde_json::from_slice::<String>(&self.data).map_or_else(|_| self.data.clone(), Bytes::from)
    }
}

/// The response of an output binding.
#[derive(Debug, Default)]
pub struct BindingResponse {
    /// The result of the operation. `None` if it has none, which is 204 over HTTP.
    pub data: Option<Bytes>,
    /// Details of the result, such as the status and the headers of a web server.
    pub metadata: BTreeMap<String, String>,
}

impl BindingResponse {
    pub(crate) fn from_data(data: impl Into<Bytes>) -> Self {
        Self {
            data: Some(data.into()),
            metadata: BTreeMap::new(),
        }
    }
}

/// Why a call or an event has failed.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct BindingFailure {
    /// The message for the caller. It contains no secret of the binding.
    reason: String,
    /// The metadata of the server's response, if there was one. See [`BindingResponse::metadata`].
    pub metadata: BTreeMap<String, String>,
    /// How the user's policies count it.
    pub(crate) outcome: AttemptOutcome,
    /// Whether the event is known not to have reached the app.
    pub(crate) is_unsent: bool,
}

impl BindingFailure {
    /// Creates a permanent failure: another attempt would fail in the same way.
    pub(crate) fn refused(reason: impl Display) -> Self {
        Self {
            reason: reason.to_string(),
            metadata: BTreeMap::new(),
            outcome: AttemptOutcome::Refused,
            is_unsent: false,
        }
    }

    /// Creates a failure that the user's retry policy may retry, depending on `kind`.
    pub(crate) fn failed(kind: FailureKind, reason: impl Display) -> Self {
        Self {
            outcome: AttemptOutcome::Failed(kind),
            ..Self::refused(reason)
        }
    }

    /// Creates a failure without an HTTP or gRPC status. Another attempt may succeed.
    pub(crate) fn no_response(reason: impl Display) -> Self {
        Self::failed(FailureKind::NoResponse, reason)
    }

    pub(crate) fn with_metadata(self, metadata: BTreeMap<String, String>) -> Self {
        Self { metadata, ..self }
    }

    /// Marks the event as not having reached the app.
    pub(crate) fn unsent(self) -> Self {
        Self {
            is_unsent: true,
            ..self
        }
    }
}

/// The result of one attempt, or of all.
pub(crate) type BindingResult = Result<BindingResponse, BindingFailure>;
