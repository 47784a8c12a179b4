//! Dapr's gRPC method `InvokeService`, a unary call that invokes an app. It is converted to an HTTP
//! request for the invoker, and the app may speak HTTP or gRPC.
//!
//! Invocation has no routes of its own. An HTTP request that matches no other API goes to
//! [`ServiceInvoker::handle`], and a call of an unknown gRPC service to [`ServiceInvoker::proxy`].

use bytes::Bytes;
use callboard_app::method::RequestedMethod;
use callboard_handler::{RequestClass, RequestPool, unary};
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_http::escaping::escape_target;
use callboard_http::grpc::{GrpcStatus, frame, headers};
use callboard_http::internal_headers;
use callboard_http::internal_headers::{GrpcQuery, TypeUrl};
use callboard_proto::Any;
use callboard_proto::dapr::common::http_extension::Verb;
use callboard_proto::dapr::common::{InvokeRequest, InvokeResponse};
use callboard_proto::dapr::runtime::InvokeServiceRequest;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, Uri, Version};

use super::ServiceInvoker;

/// The admission rules of all invocations: over HTTP, by `InvokeService`, and proxied gRPC calls.
pub const CLASS: RequestClass = RequestClass::new("invoke", "v1").in_pool(RequestPool::Calls);

const HTTP_STATUS: HeaderName = HeaderName::from_static("dapr-http-status");

/// The app and the method of a call. They are in the extensions of the response, because the call's
/// span shows them.
#[derive(Debug, Clone)]
pub struct CalledService {
    /// The callee, as the request names it.
    pub app_id: String,
    /// The method, as the request names it.
    pub method: String,
}

/// Handles `InvokeService`, and records the called app and method in the response. `limit` is the
/// maximum size of the response message, in bytes.
pub async fn handle(
    invoker: &ServiceInvoker,
    limit: u64,
    metadata: HeaderMap,
    body: Bytes,
) -> Response<Body> {
    let (request, _memory) = match frame::decode::<InvokeServiceRequest>(body) {
        Ok(request) => request,
        Err(error) => return unary::status_response(error.into()),
    };

    let method = request
        .message
        .as_ref()
        .map(|message| message.method.clone())
        .unwrap_or_default();
    let service = CalledService {
        app_id: request.id.clone(),
        method,
    };

    let mut response = call(invoker, limit, metadata, request).await;
    response.extensions_mut().insert(service);
    response
}

async fn call(
    invoker: &ServiceInvoker,
    limit: u64,
    metadata: HeaderMap,
    invocation: InvokeServiceRequest,
) -> Response<Body> {
    let message = invocation.message.unwrap_or_default();
    let method = message.method.clone();
    let request = match to_http_request(message, metadata) {
        Ok(request) => request,
        Err(cause) => return unary::error_response(ApiError::invoke(&invocation.id, cause)),
    };
    let _slot = match invoker
        .calls()
        .acquire_for_target(Version::HTTP_2, &invocation.id)
    {
        Ok(slot) => slot,
        Err(overloaded) => return unary::error_response(overloaded),
    };

    let result = invoker
        .invoke(&invocation.id, RequestedMethod::Name(&method), request)
        .await;
    let response = match result {
        Ok(response) => response,
        Err(error) => return unary::error_response(error),
    };

    // An app's response streams without a limit, but here it must fit in one message.
    match to_grpc_response(response, limit).await {
        Ok(response) => response,
        Err(cause) => unary::error_response(ApiError::invoke(&invocation.id, cause)),
    }
}

/// Converts the call to an HTTP request.
fn to_http_request(
    message: InvokeRequest,
    mut metadata: HeaderMap,
) -> Result<Request<Body>, http::uri::InvalidUri> {
    let extension = message.http_extension.unwrap_or_default();
    let data = message.data.unwrap_or_default();

    metadata.remove(CONTENT_TYPE);
    metadata.remove(CONTENT_LENGTH);
    if let Ok(content_type) = HeaderValue::try_from(message.content_type.into_bytes())
        && !content_type.is_empty()
    {
        metadata.insert(CONTENT_TYPE, content_type);
    }

    let mut request = Request::new(Body::full(data.value));
    if !data.type_url.is_empty() {
        metadata
            .entry(CONTENT_TYPE)
            .or_insert(internal_headers::PROTOBUF);
        request.extensions_mut().insert(TypeUrl(data.type_url));
    }

    *request.method_mut() = to_http_method(extension.verb());
    *request.headers_mut() = metadata;
    let query = extension.querystring;
    if !query.is_empty() {
        *request.uri_mut() = uri_with_query(&query)?;
        if request.uri().query() != Some(&query) {
            request.extensions_mut().insert(GrpcQuery(query));
        }
    }
    Ok(request)
}

/// Escapes what would end or break the query of a URI. An HTTP app decodes it to the same values.
fn uri_with_query(query: &str) -> Result<Uri, http::uri::InvalidUri> {
    let mut target = "/?".to_owned();
    for letter in query.chars() {
        if letter.is_ascii_control() || matches!(letter, ' ' | '#') {
            target += &format!("%{:02X}", u32::from(letter));
        } else {
            target.push(letter);
        }
    }
    Uri::try_from(escape_target(target.as_bytes()))
}

/// Converts a verb to an HTTP method. The default is POST.
fn to_http_method(verb: Verb) -> Method {
    match verb {
        Verb::Get => Method::GET,
        Verb::Head => Method::HEAD,
        Verb::None | Verb::Post => Method::POST,
        Verb::Put => Method::PUT,
        Verb::Delete => Method::DELETE,
        Verb::Connect => Method::CONNECT,
        Verb::Options => Method::OPTIONS,
        Verb::Trace => Method::TRACE,
        Verb::Patch => Method::PATCH,
    }
}

/// Converts the app's response to a message, or its error to a status.
async fn to_grpc_response(
    response: Response<Body>,
    limit: u64,
) -> Result<Response<Body>, callboard_http::body::Error> {
    let (mut head, body) = response.into_parts();
    let status = HeaderValue::from(head.status.as_u16());
    let app_status = head
        .headers
        .remove(internal_headers::STATUS)
        .and_then(|status| GrpcStatus::decode(status.as_bytes()));
    let to_text = |value: Option<HeaderValue>| {
        value
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .unwrap_or_default()
    };
    let type_url = to_text(head.headers.remove(internal_headers::TYPE_URL));
    let content_type = to_text(head.headers.remove(CONTENT_TYPE));

    let mut metadata = headers::into_metadata(head.headers);
    metadata.insert(HTTP_STATUS, status);

    let error_response = |status: GrpcStatus, metadata: HeaderMap| {
        let mut response = unary::status_response(status);
        for (name, value) in metadata.iter() {
            response.headers_mut().append(name.clone(), value.clone());
        }
        response
    };
    if let Some(status) = app_status {
        return Ok(error_response(status, metadata));
    }

    // Read up to twice the limit, so that the error for a slightly larger response can name its
    // size.
    let value = body.collect(limit.saturating_mul(2)).await?;
    if !head.status.is_success() {
        return Ok(error_response(
            GrpcStatus::from_http(head.status, &String::from_utf8_lossy(&value)),
            metadata,
        ));
    }

    let response = InvokeResponse {
        data: Some(Any {
            type_url,
            value: value.into(),
        }),
        content_type,
    };
    Ok(unary::ok_response(&response, metadata, limit))
}
