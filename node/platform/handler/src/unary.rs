//! Helpers for unary gRPC calls: decodes the request, and encodes the response or an API error.

use std::future::Future;

use bytes::Bytes;
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_http::grpc::detail::{ErrorDetail, pack_any};
use callboard_http::grpc::status::GRPC_CONTENT_TYPE;
use callboard_http::grpc::{Code, GrpcStatus, frame};
use callboard_proto::{Duration, rpc};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use prost::{Message, Name};

/// Decodes the request, passes it to `run`, and writes the response, which may have `limit` bytes
/// at most.
pub async fn handle<Q, A, F>(limit: u64, body: Bytes, run: impl FnOnce(Q) -> F) -> Response<Body>
where
    Q: Name + Default,
    A: Message,
    F: Future<Output = Result<A, ApiError>>,
{
    let (request, _memory) = match frame::decode::<Q>(body) {
        Ok(request) => request,
        Err(error) => return status_response(error.into()),
    };

    match run(request).await {
        Ok(response) => ok_response(&response, HeaderMap::new(), limit),
        Err(error) => error_response(error),
    }
}

/// Builds a response with `message`, its metadata and the status OK.
pub fn ok_response(message: &impl Message, metadata: HeaderMap, limit: u64) -> Response<Body> {
    let length = message.encoded_len() as u64;
    if length > limit {
        return too_large_response(length, limit);
    }
    framed_response(frame::encode(message), metadata)
}

// The next two functions are not generic, so they are compiled once and not for each message type.

fn too_large_response(length: u64, limit: u64) -> Response<Body> {
    let reason = format!(
        "grpc: trying to send message larger than max ({length} vs. {limit}); \
         --max-body-size sets the limit"
    );
    status_response(GrpcStatus::new(Code::ResourceExhausted, reason))
}

fn framed_response(framed: Bytes, metadata: HeaderMap) -> Response<Body> {
    let trailers = GrpcStatus::new(Code::Ok, "").into_trailers();
    let mut response = Response::new(Body::with_trailers(framed, trailers));
    *response.headers_mut() = metadata;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Builds a response that consists only of a status.
pub fn status_response(status: GrpcStatus) -> Response<Body> {
    status.into_response()
}

/// The maximum size of an error's text. The text is sent twice, as the message and in the details,
/// and some clients accept only 8 KiB of metadata.
const MAX_ERROR_TEXT_BYTES: usize = 1_024;

/// Builds the response for an API error. If the error has no details, its code is sent as the
/// details, like `errorCode` over HTTP.
pub fn error_response(error: ApiError) -> Response<Body> {
    let mut details: Vec<_> = error.details.iter().map(ErrorDetail::to_any).collect();
    if details.is_empty() {
        details.push(ErrorDetail::Reason(error.code.as_str(), Vec::new()).to_any());
    }
    if let Some(after) = error.retry_after {
        let seconds = i64::try_from(after.as_secs()).unwrap_or(i64::MAX);
        let nanos = after.subsec_nanos() as i32;
        details.push(pack_any(
            "RetryInfo",
            &rpc::RetryInfo {
                retry_delay: Some(Duration { seconds, nanos }),
            },
        ));
    }

    let text = &error.message[..error.message.floor_char_boundary(MAX_ERROR_TEXT_BYTES)];
    let mut response = status_response(GrpcStatus::with_details(error.grpc, text, details));
    // The API server reads the code from here when it records the call.
    response.extensions_mut().insert(error.code);
    response
}
