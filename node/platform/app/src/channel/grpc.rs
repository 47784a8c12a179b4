//! Apps that speak gRPC. An invocation becomes a call of `AppCallback/OnInvoke`, and the response
//! becomes an HTTP response.
//!
//! What HTTP cannot express is sent in headers that only nodes use ([`internal_headers`]). So a
//! caller over HTTP gets a gRPC status as an HTTP status with JSON, and a caller over gRPC gets the
//! original status.

use std::pin::Pin;

use bytes::{Bytes, BytesMut};
use callboard_http::body::Body;
use callboard_http::client::http1::ALWAYS_OPEN;
use callboard_http::grpc::status::{GRPC_CONTENT_TYPE, code_from_headers, to_http_status};
use callboard_http::grpc::{Code, GrpcStatus, frame, headers};
use callboard_http::internal_headers;
use callboard_proto::Any;
use callboard_proto::dapr::common::http_extension::Verb;
use callboard_proto::dapr::common::{HttpExtension, InvokeRequest, InvokeResponse};
use callboard_proto::dapr::runtime::JobEventRequest;
use callboard_telemetry::traces::span::Span;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, TE};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body::Body as _;
use prost::Message;

use super::request_metrics::SentRpc;
use super::transport::AppTransport;
use super::{AppChannel, AppChannelInner};
use crate::Error;
use crate::shares::SlotUser;

pub(super) const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";
const ON_JOB: &str = "/dapr.proto.runtime.v1.AppCallback/OnJobEvent";
/// The alpha job callback, which is the only one that older SDKs have.
const ON_JOB_ALPHA: &str = "/dapr.proto.runtime.v1.AppCallbackAlpha/OnJobEventAlpha1";
pub(super) const HEALTH_CHECK: &str = "/dapr.proto.runtime.v1.AppCallbackHealthCheck/HealthCheck";
const JSON: HeaderValue = HeaderValue::from_static("application/json");

impl AppChannel {
    /// Passes a gRPC call on unchanged. Both directions may stream. `span` lasts until the end of
    /// the response.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the app speaks HTTP/1, and otherwise as [`AppChannel::forward`]. A
    /// gRPC status of the app is not an error here.
    pub async fn proxy(&self, request: Request<Body>, span: Span) -> Result<Response<Body>, Error> {
        let mut rpc = SentRpc::new(&self.inner, request.uri().path().to_owned(), span);
        let response = self.send_proxied(request).await;
        rpc.status = match &response {
            Ok(response) => code_from_headers(response.headers()),
            Err(_) => Some(Code::Unavailable),
        };
        Ok(response?.map(|body| body.observed(move |frame| rpc.observe_frame(frame))))
    }

    /// Whether the app speaks gRPC.
    pub fn speaks_grpc(&self) -> bool {
        matches!(self.inner.transport, Some(AppTransport::Grpc(_)))
    }

    /// Calls the gRPC method at `path`, and returns the encoded response message or the error
    /// status. The call uses the share `share_name` of the app's concurrency.
    ///
    /// # Errors
    ///
    /// The errors of [`AppChannel::call_gated`], and [`Error::NotInitialized`] if the app has no
    /// port.
    pub async fn callback(
        &self,
        share_name: &str,
        path: &'static str,
        message: &impl Message,
        metadata: HeaderMap,
    ) -> Result<Result<Bytes, GrpcStatus>, Error> {
        let transport = self.inner.transport_if_healthy()?;
        let _slot = self
            .inner
            .acquire_slot(SlotUser::for_callback(share_name))
            .await?;
        let (_metadata, result) = call(&self.inner, transport, path, message, metadata).await?;
        Ok(result)
    }

    async fn send_proxied(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        let inner = &self.inner;
        let transport = inner.transport_if_healthy()?;
        if let AppTransport::Http1(_) = transport {
            return Err(Error::Invalid(
                "the app does not speak gRPC: start it with --app-protocol grpc".to_owned(),
            ));
        }

        let slot = inner
            .acquire_slot(SlotUser::for_invocation(&request))
            .await?;
        let (head, response) = inner
            .exchange(transport, request, ALWAYS_OPEN)
            .await?
            .into_parts();
        let body = response
            .into_body(Some(slot))
            .map_err(|reason| Error::Invalid(reason.to_owned()))?;
        Ok(Response::from_parts(head, body))
    }
}

/// Invokes a method of the app.
pub(super) async fn invoke(
    inner: &AppChannelInner,
    transport: &AppTransport,
    request: Request<Body>,
) -> Result<Response<Body>, Error> {
    let (mut head, body) = request.into_parts();
    // No limit is needed: service invocation has already read the body and checked its size.
    let value = body
        .collect(u64::MAX)
        .await
        .map_err(|error| Error::Invalid(error.to_string()))?;

    let text = |header: Option<HeaderValue>| {
        header
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .unwrap_or_default()
    };
    let method = internal_headers::method(&head.headers, &head.uri)
        .map_err(|error| Error::Invalid(error.to_string()))?;
    head.headers.remove(internal_headers::METHOD);
    let querystring = internal_headers::take_query(&mut head.headers, &head.uri);
    let message = InvokeRequest {
        method: String::from_utf8_lossy(&method).into_owned(),
        data: Some(Any {
            type_url: text(head.headers.remove(internal_headers::TYPE_URL)),
            value: value.into(),
        }),
        content_type: text(head.headers.remove(CONTENT_TYPE)),
        http_extension: Some(HttpExtension {
            verb: verb(&head.method).into(),
            querystring,
        }),
    };

    head.headers.remove(CONTENT_LENGTH);
    let (headers, result) = call(
        inner,
        transport,
        ON_INVOKE,
        &message,
        headers::into_metadata(head.headers),
    )
    .await?;

    let mut response = match result {
        Ok(result) => success_response(result)?,
        Err(status) => error_response(&status),
    };

    let body_headers = [CONTENT_TYPE, CONTENT_LENGTH];
    for (name, value) in headers
        .iter()
        .filter(|(name, _)| !body_headers.contains(name) && !name.as_str().starts_with("grpc-"))
    {
        response.headers_mut().append(name.clone(), value.clone());
    }
    Ok(response)
}

/// Runs a job of the app. The response has the HTTP status of the app's gRPC status.
pub(super) async fn run_job(
    inner: &AppChannelInner,
    transport: &AppTransport,
    name: &str,
    data: Any,
    metadata: HeaderMap,
) -> Result<Response<Bytes>, Error> {
    let message = JobEventRequest {
        name: name.to_owned(),
        method: format!("job/{name}"),
        content_type: data.type_url.clone(),
        data: Some(data),
        http_extension: Some(HttpExtension {
            verb: Verb::Post.into(),
            querystring: String::new(),
        }),
    };

    let (_, mut result) = call(inner, transport, ON_JOB, &message, metadata.clone()).await?;
    if result
        .as_ref()
        .is_err_and(|status| status.code == Code::Unimplemented)
    {
        (_, result) = call(inner, transport, ON_JOB_ALPHA, &message, metadata).await?;
    }

    let mut response = Response::default();
    if let Err(status) = result {
        *response.status_mut() = to_http_status(status.code);
        *response.body_mut() = status.message.to_string().into();
    }
    Ok(response)
}

/// Asks the app whether it is healthy. An app that does not implement the health check counts as
/// healthy.
pub(super) async fn is_healthy(
    inner: &AppChannelInner,
    transport: &AppTransport,
) -> Result<bool, Error> {
    let (_, response) = call(inner, transport, HEALTH_CHECK, &(), HeaderMap::new()).await?;
    Ok(match response {
        Ok(_healthy) => true,
        Err(status) => status.code == Code::Unimplemented,
    })
}

fn verb(method: &Method) -> Verb {
    Verb::from_str_name(method.as_str()).unwrap_or(Verb::Post)
}

/// Converts an encoded `InvokeResponse` into an HTTP response.
fn success_response(message: Bytes) -> Result<Response<Body>, Error> {
    let message =
        InvokeResponse::decode(message).map_err(|error| Error::Lost(error.to_string()))?;
    let data = message.data.unwrap_or_default();
    let mut response = Response::new(Body::full(data.value));

    let headers = response.headers_mut();
    let mut insert = |name: HeaderName, text: String| {
        if let Ok(value) = HeaderValue::try_from(text.into_bytes())
            && !value.is_empty()
        {
            headers.insert(name, value);
        }
    };
    insert(CONTENT_TYPE, message.content_type);
    insert(internal_headers::TYPE_URL, data.type_url);
    Ok(response)
}

/// Converts a gRPC error into a response for callers over HTTP. A header holds the status itself
/// for callers over gRPC.
fn error_response(status: &GrpcStatus) -> Response<Body> {
    let mut response = Response::new(Body::full(status.to_json().to_string()));
    *response.status_mut() = to_http_status(status.code);
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    if let Ok(encoded) = HeaderValue::try_from(status.encode()) {
        response
            .headers_mut()
            .insert(internal_headers::STATUS, encoded);
    }
    response
}

/// Makes a unary call to the app. Returns the metadata, and the message or the status.
pub(super) async fn call(
    inner: &AppChannelInner,
    transport: &AppTransport,
    path: &'static str,
    message: &impl Message,
    metadata: HeaderMap,
) -> Result<(HeaderMap, Result<Bytes, GrpcStatus>), Error> {
    let mut rpc = SentRpc::new(inner, path, Span::none());
    let response = exchange(inner, transport, path, message, metadata).await;

    let (status, response_len) = match &response {
        Ok((_, Ok(encoded))) => (Code::Ok, encoded.len()),
        Ok((_, Err(status))) => (status.code, 0),
        Err(_) => (Code::Unavailable, 0),
    };
    rpc.status = Some(status);
    rpc.lengths = Some([message.encoded_len() as u64, response_len as u64]);
    response
}

/// Sends a unary request and reads the whole response, without recording metrics.
async fn exchange(
    inner: &AppChannelInner,
    transport: &AppTransport,
    path: &'static str,
    message: &impl Message,
    metadata: HeaderMap,
) -> Result<(HeaderMap, Result<Bytes, GrpcStatus>), Error> {
    let mut request = Request::new(Body::full(frame::encode(message)));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(path);
    *request.headers_mut() = metadata;
    request
        .headers_mut()
        .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    request
        .headers_mut()
        .insert(TE, HeaderValue::from_static("trailers"));

    let (mut head, response) = inner
        .exchange(transport, request, ALWAYS_OPEN)
        .await?
        .into_parts();
    if let Some(status) = GrpcStatus::take(&mut head.headers) {
        return Ok((head.headers, Err(status)));
    }
    if head.status != StatusCode::OK {
        let reason = format!("the app answered {} where gRPC was expected", head.status);
        // Servers on Connect, as in the SDK for JavaScript, respond to an unknown method
        // with a plain 404. See "HTTP to gRPC Status Code Mapping" in the documents of gRPC.
        let code = if head.status == StatusCode::NOT_FOUND {
            Code::Unimplemented
        } else {
            Code::Internal
        };
        return Ok((head.headers, Err(GrpcStatus::new(code, reason))));
    }

    let lost = |reason: String| {
        inner.on_connection_failed();
        Error::Lost(reason)
    };
    let mut body = response
        .into_body(None)
        .map_err(|reason| Error::Invalid(reason.to_owned()))?;
    let mut buffer = BytesMut::new();
    let mut status = None;
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        match frame.map_err(|error| lost(error.to_string()))?.into_data() {
            Ok(data) if (buffer.len() + data.len()) as u64 > inner.limits.body => {
                return Err(Error::TooLarge {
                    limit: inner.limits.body,
                });
            }
            Ok(data) => buffer.extend_from_slice(&data),
            Err(frame) => {
                status = frame
                    .into_trailers()
                    .ok()
                    .and_then(|mut trailers| GrpcStatus::take(&mut trailers))
            }
        }
    }

    let response = match status {
        Some(status) if status.code == Code::Ok => {
            let encoded = frame::extract_message(buffer.freeze(), inner.limits.body);
            Ok(encoded.map_err(|error| Error::Lost(error.to_string()))?)
        }
        Some(status) => Err(status),
        None => return Err(lost("the app ended its answer without a status".to_owned())),
    };
    Ok((head.headers, response))
}
