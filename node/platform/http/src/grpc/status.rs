//! The status of a gRPC call in trailers or headers, and its HTTP equivalent.

use base64::Engine;
use base64::alphabet::STANDARD as ALPHABET;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::engine::{DecodePaddingMode, GeneralPurposeConfig};
use bytes::Bytes;
use callboard_proto::{Any, rpc};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use prost::Message;

use super::Code;
use super::detail::ErrorDetail;
use crate::body::Body;
use crate::observed::ReadFrame;

/// The `content-type` of gRPC requests and responses.
pub const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");

/// The characters to escape: those that are not allowed in a header, and `%` itself.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// The encoding of binary metadata. Written without padding, read with or without it.
pub const METADATA_BASE64: GeneralPurpose = GeneralPurpose::new(
    &ALPHABET,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// How many bytes of an app's response go into the details. Trailers must be small.
const MAX_DETAIL_BODY_BYTES: usize = 1_024;

/// The status of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrpcStatus {
    /// Sent as `grpc-status`.
    pub code: Code,
    /// The human-readable text, not escaped. Sent as `grpc-message`, unless it is empty.
    pub message: String,
    /// An encoded `google.rpc.Status`. Empty if there are no details.
    pub details: Bytes,
}

impl GrpcStatus {
    /// Creates a status without details.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            details: Bytes::new(),
        }
    }

    /// Creates a status whose `details` are sent in `grpc-status-details-bin`.
    pub fn with_details(code: Code, message: impl Into<String>, details: Vec<Any>) -> Self {
        let message = message.into();
        let status = rpc::Status {
            code: code as i32,
            message: message.clone(),
            details,
        };
        Self {
            code,
            message,
            details: status.encode_to_vec().into(),
        }
    }

    /// Converts an HTTP response into a gRPC error, as in Dapr: the message is the text of the
    /// status, and the details contain the body.
    pub fn from_http(status: StatusCode, body: &str) -> Self {
        let text = status.canonical_reason().unwrap_or_default();
        let excerpt = &body[..body.floor_char_boundary(MAX_DETAIL_BODY_BYTES)];
        let metadata = vec![
            ("http.code", status.as_str().to_owned()),
            ("http.error_message", excerpt.to_owned()),
        ];

        Self::with_details(
            to_grpc_code(status),
            text,
            vec![ErrorDetail::Reason(text, metadata).to_any()],
        )
    }

    /// Writes the status into trailers, or into the headers of a response without a message.
    pub fn write(&self, headers: &mut HeaderMap) {
        headers.insert(STATUS, HeaderValue::from(self.code as i32));

        if !self.message.is_empty() {
            let message = utf8_percent_encode(&self.message, ESCAPED).to_string();
            headers.insert(
                MESSAGE,
                HeaderValue::try_from(message).unwrap_or_else(|_| HeaderValue::from_static("")),
            );
        }

        if !self.details.is_empty()
            && let Ok(details) = HeaderValue::try_from(METADATA_BASE64.encode(&self.details))
        {
            headers.insert(DETAILS, details);
        }
    }

    /// Removes the status from trailers or headers. `None` if there is none.
    pub fn take(headers: &mut HeaderMap) -> Option<Self> {
        let code = Code::from_bytes(headers.remove(STATUS)?.as_bytes());
        let message = headers.remove(MESSAGE);
        let message = message.map(|text| {
            percent_decode(text.as_bytes())
                .decode_utf8_lossy()
                .into_owned()
        });
        let details = headers
            .remove(DETAILS)
            .and_then(|details| METADATA_BASE64.decode(details.as_bytes()).ok());

        Some(Self {
            code,
            message: message.unwrap_or_default(),
            details: details.unwrap_or_default().into(),
        })
    }

    /// Builds the trailers that end a response with this status.
    pub fn into_trailers(self) -> HeaderMap {
        let mut trailers = HeaderMap::with_capacity(1);
        self.write(&mut trailers);
        trailers
    }

    /// Builds a response that consists only of this status.
    pub fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::empty());
        response
            .headers_mut()
            .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        self.write(response.headers_mut());
        response
    }

    /// Returns the JSON for HTTP callers: `{"code":…,"message":…,"details":[…]}`.
    pub fn to_json(&self) -> serde_json::Value {
        let mut json = serde_json::json!({ "code": self.code as i32, "message": self.message });
        let details = rpc::Status::decode(self.details.clone())
            .map(|status| status.details)
            .unwrap_or_default();
        if !details.is_empty() {
            json["details"] = details.iter().map(detail_to_json).collect();
        }
        json
    }

    /// Encodes the whole status as one header value, for another node.
    pub fn encode(&self) -> String {
        let details = rpc::Status::decode(self.details.clone())
            .map(|status| status.details)
            .unwrap_or_default();
        let status = rpc::Status {
            code: self.code as i32,
            message: self.message.clone(),
            details,
        };
        METADATA_BASE64.encode(status.encode_to_vec())
    }

    /// Reads what [`GrpcStatus::encode`] wrote. `None` for any other text.
    pub fn decode(text: &[u8]) -> Option<Self> {
        let status = rpc::Status::decode(Bytes::from(METADATA_BASE64.decode(text).ok()?)).ok()?;
        let code = Code::from_i32(status.code);
        let details = if status.details.is_empty() {
            Bytes::new()
        } else {
            status.encode_to_vec().into()
        };

        Some(Self {
            code,
            message: status.message,
            details,
        })
    }
}

/// Converts a detail to JSON. An `ErrorInfo` is decoded, and any other message is given in base64.
fn detail_to_json(any: &Any) -> serde_json::Value {
    if any.type_url.ends_with("/google.rpc.ErrorInfo")
        && let Ok(info) = rpc::ErrorInfo::decode(&any.value[..])
    {
        let metadata: serde_json::Map<_, _> = info
            .metadata
            .into_iter()
            .map(|(k, v)| (k, v.into()))
            .collect();
        serde_json::json!({
            "@type": any.type_url,
            "reason": info.reason,
            "domain": info.domain,
            "metadata": metadata
        })
    } else {
        let value = GeneralPurpose::new(&ALPHABET, NO_PAD).encode(&any.value);
        serde_json::json!({ "@type": any.type_url, "value": value })
    }
}

/// Returns the status code in trailers or headers, if there is one.
pub fn code_from_headers(headers: &HeaderMap) -> Option<Code> {
    headers
        .get(STATUS)
        .map(|code| Code::from_bytes(code.as_bytes()))
}

/// Returns the final status code if `frame` ends the response, or `None` if the response continues.
pub fn code_at_end(frame: ReadFrame<'_>) -> Option<Code> {
    match frame {
        Some(Ok(frame)) => frame.trailers_ref().and_then(code_from_headers),
        Some(Err(_)) | None => Some(Code::Unavailable),
    }
}

/// Returns the HTTP status for a gRPC code, as in Dapr.
pub fn to_http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Returns the gRPC code for the HTTP status of an app, as in Dapr. This is not the reverse of
/// [`to_http_status`].
pub fn to_grpc_code(status: StatusCode) -> Code {
    match status {
        status if status.is_success() => Code::Ok,
        StatusCode::REQUEST_TIMEOUT => Code::Cancelled,
        StatusCode::BAD_REQUEST => Code::Internal,
        StatusCode::GATEWAY_TIMEOUT => Code::DeadlineExceeded,
        StatusCode::NOT_FOUND => Code::NotFound,
        StatusCode::CONFLICT => Code::AlreadyExists,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::TOO_MANY_REQUESTS => Code::ResourceExhausted,
        StatusCode::NOT_IMPLEMENTED => Code::Unimplemented,
        StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
        _other => Code::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use http_body::Frame;

    use super::*;

    #[test]
    fn every_status_is_read_as_it_was_written() {
        for message in ["", "plain", "50% of it\r\nis ü", "a \"quote\""] {
            for details in [
                vec![],
                vec![ErrorDetail::Reason("R", vec![("k", "v".to_owned())]).to_any()],
            ] {
                let status = GrpcStatus::with_details(Code::Aborted, message, details.clone());
                let status = if details.is_empty() {
                    GrpcStatus::new(Code::Aborted, message)
                } else {
                    status
                };
                let mut headers = HeaderMap::new();
                headers.insert("x-other", HeaderValue::from_static("stays"));
                status.write(&mut headers);
                assert_eq!(
                    GrpcStatus::decode(status.encode().as_bytes()).as_ref(),
                    Some(&status)
                );
                assert_eq!(GrpcStatus::take(&mut headers), Some(status));
                assert_eq!(headers.len(), 1);
            }
        }
        assert_eq!(GrpcStatus::take(&mut HeaderMap::new()), None);
    }

    #[test]
    fn an_answer_ends_with_the_status_in_its_trailers() {
        let mut trailers = HeaderMap::new();
        GrpcStatus::new(Code::Aborted, "").write(&mut trailers);
        assert_eq!(
            (
                code_from_headers(&trailers),
                code_from_headers(&HeaderMap::new())
            ),
            (Some(Code::Aborted), None)
        );
        assert_eq!(code_at_end(Some(&Ok(Frame::data(Bytes::new())))), None);
        assert_eq!(
            code_at_end(Some(&Ok(Frame::trailers(trailers)))),
            Some(Code::Aborted)
        );
        assert_eq!(code_at_end(None), Some(Code::Unavailable));
    }

    #[test]
    fn details_that_are_not_base64_are_ignored() {
        let mut headers = HeaderMap::new();
        headers.insert(STATUS, HeaderValue::from_static("5"));
        headers.insert(DETAILS, HeaderValue::from_static("%%%"));
        assert_eq!(
            GrpcStatus::take(&mut headers),
            Some(GrpcStatus::new(Code::NotFound, ""))
        );
    }

    #[test]
    fn codes_and_statuses_are_converted_as_in_dapr() {
        let both = [
            (408, Code::Cancelled),
            (504, Code::DeadlineExceeded),
            (404, Code::NotFound),
            (409, Code::AlreadyExists),
            (403, Code::PermissionDenied),
            (401, Code::Unauthenticated),
            (429, Code::ResourceExhausted),
            (501, Code::Unimplemented),
            (503, Code::Unavailable),
            (200, Code::Ok),
        ];
        for (status, code) in both {
            assert_eq!(
                (
                    to_http_status(code).as_u16(),
                    to_grpc_code(StatusCode::from_u16(status).unwrap())
                ),
                (status, code)
            );
        }
        for (status, code) in [
            (500, Code::Unknown),
            (400, Code::Internal),
            (418, Code::Unknown),
            (302, Code::Unknown),
        ] {
            assert_eq!(to_grpc_code(StatusCode::from_u16(status).unwrap()), code);
        }
        for (code, status) in [
            (Code::FailedPrecondition, 400),
            (Code::Aborted, 409),
            (Code::DataLoss, 500),
        ] {
            assert_eq!(to_http_status(code).as_u16(), status);
        }
    }

    #[test]
    fn the_details_contain_the_beginning_of_the_apps_answer() {
        let status = GrpcStatus::from_http(StatusCode::NOT_FOUND, &"ü".repeat(1_000));
        assert_eq!(
            (status.code, status.message.as_str()),
            (Code::NotFound, "Not Found")
        );
        let shown = &status.to_json()["details"][0]["metadata"];
        assert_eq!(
            (
                shown["http.code"].as_str(),
                shown["http.error_message"].as_str().unwrap().len()
            ),
            (Some("404"), 1_024)
        );
    }
}
