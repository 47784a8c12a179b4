//! The errors of the configuration API. They have each field twice: in the spelling of the open
//! source servicecomb-kie, and in that of Huawei's hosted service.

use http::StatusCode;
use serde_json::json;

use crate::response::{Failure, HandlerResponse};

/// An error of the configuration API. Its HTTP status is the first three digits of its code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum KieErrorCode {
    InvalidParameters = 400_001,
    CannotWait = 400_003,
    DuplicateSkipped = 400_004,
    ImportStopped = 400_005,
    RecordNotExists = 404_001,
    RecordExists = 409_001,
    NotEnoughQuota = 422_001,
    Internal = 500_001,
}

impl KieErrorCode {
    const fn message(self) -> &'static str {
        match self {
            KieErrorCode::InvalidParameters => "invalid parameter(s)",
            KieErrorCode::CannotWait => "failed to observe event",
            KieErrorCode::DuplicateSkipped => "skip overriding duplicate kvs",
            KieErrorCode::ImportStopped => "stop overriding kvs after reaching the duplicate kv",
            KieErrorCode::RecordNotExists => "record does not exist",
            KieErrorCode::RecordExists => "record already exist",
            KieErrorCode::NotEnoughQuota => "quota is not enough",
            KieErrorCode::Internal => "internal server error",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KieError {
    pub code: KieErrorCode,
    pub detail: String,
}

impl KieError {
    pub fn new(code: KieErrorCode, detail: impl Into<String>) -> Self {
        Self {
            code,
            detail: detail.into(),
        }
    }

    /// An error that needs no further detail.
    pub fn plain(code: KieErrorCode) -> Self {
        Self::new(code, code.message())
    }

    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(KieErrorCode::InvalidParameters, detail)
    }

    pub fn not_found() -> Self {
        Self::new(KieErrorCode::RecordNotExists, "can not find any key value")
    }

    pub fn into_response(self) -> HandlerResponse {
        let number = self.code as u32;
        let status = StatusCode::from_u16((number / 1000) as u16)
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let code = number.to_string();
        let message = self.code.message();

        let body = json!({
            "errorCode": code, "errorMessage": message, "detail": self.detail,
            "error_code": code, "error_message": message, "error_msg": message,
        });
        HandlerResponse::json_with(status, &body)
    }
}

impl From<KieError> for Failure {
    fn from(error: KieError) -> Self {
        Failure::Response(Box::new(error.into_response()))
    }
}
