//! The errors of the engine API: `{"error_code":"SVCSTG.00501116","error_msg":"..."}`.

use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use crate::response::{Failure, HandlerResponse};

/// The errors for which Huawei has its own code. Clients act on it, for example to detect that an
/// engine is gone. All other errors use the codes of the registry API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineErrorCode {
    NameTaken,
    NotEnoughQuota,
    UnknownEngine,
    NotDeletable,
    UnknownJob,
}

impl EngineErrorCode {
    const fn text(self) -> &'static str {
        match self {
            EngineErrorCode::NameTaken => "SVCSTG.00501111",
            EngineErrorCode::NotEnoughQuota => "SVCSTG.00501112",
            EngineErrorCode::UnknownEngine => "SVCSTG.00501116",
            EngineErrorCode::NotDeletable => "SVCSTG.00501117",
            EngineErrorCode::UnknownJob => "SVCSTG.00501153",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineError {
    pub code: EngineErrorCode,
    pub message: String,
}

impl EngineError {
    pub fn new(code: EngineErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        failure(StatusCode::BAD_REQUEST, error.code.text(), &error.message)
    }
}

fn failure(status: StatusCode, code: &str, message: &str) -> Failure {
    let body = json!({"error_code": code, "error_msg": message});
    Failure::Response(Box::new(HandlerResponse::json_with(status, &body)))
}

/// An error body in the format of the registry API.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RegistryErrorBody {
    error_code: String,
    error_message: String,
    #[serde(default)]
    detail: String,
}

/// Converts an error of the registry API to this API's format, so that handlers can reuse the
/// registry's checks.
pub fn convert_failure(error: Failure) -> Failure {
    let Failure::Response(response) = &error else {
        return error;
    };
    let Ok(body) = serde_json::from_slice(&response.body) else {
        return error;
    };

    let RegistryErrorBody {
        error_code,
        error_message,
        detail,
    } = body;
    let message = if detail.is_empty() {
        error_message
    } else {
        format!("{error_message}: {detail}")
    };
    failure(response.status, &error_code, &message)
}
