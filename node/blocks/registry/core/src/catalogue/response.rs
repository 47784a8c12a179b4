//! The envelope of all catalogue responses, as JSON or XML. It is the one that the SDKs for
//! Alibaba's Serverless App Engine (SAE) expect.

use http::StatusCode;
use http::header::{ALLOW, HeaderValue};
use serde::Serialize;
use uuid::Uuid;

use super::error::CatalogueError;
use super::xml;
use crate::error::ErrorCode;
use crate::request::RegistryRequest;
use crate::response::{Failure, Handled, HandlerResponse};

const XML: HeaderValue = HeaderValue::from_static("application/xml; charset=UTF-8");

/// Why an operation has no result.
pub enum CatalogueFailure {
    /// An error of this API, which the client gets in the envelope.
    Error(CatalogueError),
    /// A failure that all registry APIs share. It is passed on as it is.
    Failure(Failure),
}

impl From<CatalogueError> for CatalogueFailure {
    fn from(error: CatalogueError) -> Self {
        CatalogueFailure::Error(error)
    }
}

impl From<Failure> for CatalogueFailure {
    fn from(failure: Failure) -> Self {
        CatalogueFailure::Failure(failure)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Success<D> {
    request_id: String,
    message: &'static str,
    trace_id: String,
    data: D,
    /// The status code, which this API sends as a string.
    code: &'static str,
    success: bool,
}

/// The body of an error. It has the fields of both SAE and its gateway, because
/// clients read either.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorResponse<'a> {
    request_id: String,
    host_id: &'a str,
    code: &'a str,
    message: String,
    error_code: &'a str,
    trace_id: String,
    success: bool,
}

/// Wraps the result of an operation in the envelope. `operation` names the XML root element.
pub fn respond<D: Serialize>(
    request: &RegistryRequest,
    operation: &str,
    result: Result<D, CatalogueFailure>,
) -> Handled {
    match result {
        Ok(data) => {
            let (request_id, trace_id) = request_and_trace_ids(request);
            let body = Success {
                request_id,
                message: "success",
                trace_id,
                data,
                code: "200",
                success: true,
            };
            Ok(render(
                request,
                StatusCode::OK,
                &format!("{operation}Response"),
                &body,
            ))
        }
        Err(CatalogueFailure::Error(error)) => {
            Err(Failure::Response(Box::new(refuse(request, &error))))
        }
        Err(CatalogueFailure::Failure(failure)) => Err(failure),
    }
}

/// Builds the response to a refused request.
pub fn refuse(request: &RegistryRequest, error: &CatalogueError) -> HandlerResponse {
    let (request_id, trace_id) = request_and_trace_ids(request);
    let code = error.code();
    let body = ErrorResponse {
        request_id,
        host_id: request.header("host").unwrap_or_default(),
        code: &code,
        message: error.message(),
        error_code: &code,
        trace_id,
        success: false,
    };
    render(request, error.status(), "Error", &body)
}

/// Converts an error raised before the handler to this API's format: an unknown path or method, or
/// a missing token or permission.
pub fn convert_failure(request: &RegistryRequest, failure: Failure) -> Failure {
    let Failure::Response(response) = failure else {
        return failure;
    };

    let error = match response.status {
        StatusCode::UNAUTHORIZED if ErrorCode::WrongSignature.is_in(&response) => {
            CatalogueError::WrongSignature
        }
        StatusCode::UNAUTHORIZED if ErrorCode::SignatureExpired.is_in(&response) => {
            CatalogueError::SignatureExpired
        }
        StatusCode::UNAUTHORIZED => CatalogueError::UnknownAccessKey,
        StatusCode::FORBIDDEN => CatalogueError::NoPermission,
        StatusCode::NOT_FOUND => CatalogueError::ApiNotFound,
        StatusCode::METHOD_NOT_ALLOWED => CatalogueError::UnsupportedMethod,
        // Any other status comes from a handler, and is already in this API's format.
        _ => return Failure::Response(response),
    };

    let mut converted = refuse(request, &error);
    if let Some(allowed) = response.headers.get(ALLOW) {
        converted.headers.insert(ALLOW, allowed.clone());
    }
    Failure::Response(Box::new(converted))
}

fn render(
    request: &RegistryRequest,
    status: StatusCode,
    root: &str,
    body: &impl Serialize,
) -> HandlerResponse {
    if !wants_xml(request) {
        return HandlerResponse::json_with(status, body);
    }

    // Responses are structs and maps with string keys, so serialization cannot fail.
    let body = serde_json::to_value(body).expect("an answer is JSON");
    HandlerResponse::new(status, XML, xml::document(root, &body))
}

/// Returns whether the first media type in the `Accept` header is XML.
fn wants_xml(request: &RegistryRequest) -> bool {
    let accepted = request.header("accept").unwrap_or_default();
    let first = accepted.split([',', ';']).next().unwrap_or_default().trim();
    ["application/xml", "text/xml"]
        .iter()
        .any(|xml| first.eq_ignore_ascii_case(xml))
}

/// Derives the request id and the trace id. They are unique because each request has a random seed.
fn request_and_trace_ids(request: &RegistryRequest) -> (String, String) {
    let id = |purpose: &str| {
        Uuid::new_v5(
            &Uuid::NAMESPACE_OID,
            format!("{purpose} {}", request.seed).as_bytes(),
        )
    };
    (
        id("request").hyphenated().to_string().to_uppercase(),
        id("trace").simple().to_string(),
    )
}

/// Builds the response for when no node can run the request.
pub fn unavailable(request: &RegistryRequest) -> HandlerResponse {
    refuse(request, &CatalogueError::Upgrading)
}
