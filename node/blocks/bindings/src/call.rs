//! A call of a binding: the request, the response, and the failure.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use callboard_policy::resiliency::retry::FailureKind;
use callboard_resources::executor::AttemptOutcome;
use http::HeaderMap;

/// What an app asks of an output binding.
#[derive(Debug, Clone, Default)]
pub struct BindingRequest {
    /// Such as `create` or `get`.
    pub operation: String,
    /// JSON text if the app has called over HTTP, and any bytes over gRPC.
    pub data: Bytes,
    /// Each type of binding has its own keys.
    pub metadata: BTreeMap<String, String>,
    /// The headers of the app's call. Only those of its trace are passed on.
    pub headers: HeaderMap,
}

impl BindingRequest {
    /// A value of the metadata, unless it is empty.
    pub(crate) fn metadata_value(&self, key: &str) -> Option<&str> {
        self.metadata
            .get(key)
            .map(String::as_str)
            .filter(|text| !text.is_empty())
    }

    /// The text if the data is a JSON string, and else the data itself.
    pub(crate) fn unquoted_data(&self) -> Bytes {
        serde_json::from_slice::<String>(&self.data).map_or_else(|_| self.data.clone(), Bytes::from)
    }
}

/// What an output binding answers.
#[derive(Debug, Default)]
pub struct BindingResponse {
    /// `None`: the operation has no result, which is 204 over HTTP.
    pub data: Option<Bytes>,
    /// Such as the status and the headers of a web server.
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
    /// For the caller. It contains no secret of the binding.
    reason: String,
    /// As [`BindingResponse::metadata`], if a server has answered.
    pub metadata: BTreeMap<String, String>,
    /// How the user's policies count it.
    pub(crate) outcome: AttemptOutcome,
    /// An event has certainly not reached the app.
    pub(crate) is_unsent: bool,
}

impl BindingFailure {
    /// Another attempt would fail in the same way.
    pub(crate) fn refused(reason: impl Display) -> Self {
        Self {
            reason: reason.to_string(),
            metadata: BTreeMap::new(),
            outcome: AttemptOutcome::Refused,
            is_unsent: false,
        }
    }

    /// The user's retry policy decides by `kind` whether another attempt follows.
    pub(crate) fn failed(kind: FailureKind, reason: impl Display) -> Self {
        Self {
            outcome: AttemptOutcome::Failed(kind),
            ..Self::refused(reason)
        }
    }

    /// A failure without a status of HTTP or gRPC. Another attempt may succeed.
    pub(crate) fn no_response(reason: impl Display) -> Self {
        Self::failed(FailureKind::NoResponse, reason)
    }

    pub(crate) fn with_metadata(self, metadata: BTreeMap<String, String>) -> Self {
        Self { metadata, ..self }
    }

    pub(crate) fn unsent(self) -> Self {
        Self {
            is_unsent: true,
            ..self
        }
    }
}

/// The result of one attempt, or of all.
pub(crate) type BindingResult = Result<BindingResponse, BindingFailure>;
