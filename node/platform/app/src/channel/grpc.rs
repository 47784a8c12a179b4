//! Apps that speak gRPC. An invocation becomes a call of `AppCallback/OnInvoke`, and the answer
//! becomes an HTTP response.
//!
//! What HTTP cannot express is sent in headers that only nodes use ([`internal_headers`]). So a
//! caller over HTTP gets a gRPC status as an HTTP status with JSON, and a caller over gRPC gets the
//! original status.

use std::pin::Pin;

use bytes::{Bytes, BytesMut};
use callboard_http::body::Body;
use callboard_http::client::http1::OPEN;
use callboard_http::grpc::status::{GRPC, code_in, http_of};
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

use super::counted::SentRpc;
use super::transport::AppTransport;
use super::{AppChannel, AppChannelInner};
use crate::Error;
use crate::shares::user_of_invocation;

pub(super) const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";
const ON_JOB: &str = "/dapr.proto.runtime.v1.AppCallback/OnJobEvent";
/// Older SDKs have only this method.
const ON_JOB_ALPHA: &str = "/dapr.proto.runtime.v1.AppCallbackAlpha/OnJobEventAlpha1";
pub(super) const HEALTH_CHECK: &str = "/dapr.proto.runtime.v1.AppCallbackHealthCheck/HealthCheck";
const JSON: HeaderValue = HeaderValue::from_static("application/json");

impl AppChannel {
    /// Passes a gRPC call on unchanged. Both directions may stream. `span` lasts until the end of
    /// the answer.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the app speaks HTTP/1, and otherwise as [`AppChannel::forward`]. A
    /// gRPC status of the app is no error here.
    pub async fn proxy(&self, request: Request<Body>, span: Span) -> Result<Response<Body>, Error> {
        let mut rpc = SentRpc::new(&self.inner, request.uri().path().to_owned(), span);
        let answer = self.pass(request).await;
        rpc.status = answer
            .as_ref()
            .map_or(Some(Code::Unavailable), |answer| code_in(answer.headers()));
        Ok(answer?.map(|body| body.observed(move |frame| rpc.read(frame))))
    }

    /// Whether the app speaks gRPC.
    pub fn speaks_grpc(&self) -> bool {
        matches!(self.inner.transport, Some(AppTransport::Grpc(_)))
    }

    /// Calls the method `to` of an app that speaks gRPC, and returns the encoded message or the
    /// status of its answer. `user`: whose share of the app's concurrency the call uses.
    ///
    /// # Errors
    ///
    /// As [`AppChannel::call_if`], and [`Error::NotInitialized`] if the app has no port.
    pub async fn callback(
        &self,
        user: &str,
        to: &'static str,
        message: &impl Message,
        metadata: HeaderMap,
    ) -> Result<Result<Bytes, GrpcStatus>, Error> {
        let transport = self.inner.transport_if_healthy()?;
        let _slot = self.inner.slot(user).await?;
        Ok(call(&self.inner, transport, to, message, metadata).await?.1)
    }

    async fn pass(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        let inner = &self.inner;
        let transport = inner.transport_if_healthy()?;
        if let AppTransport::Http1(_) = transport {
            return Err(Error::Invalid(
                "the app does not speak gRPC: start it with --app-protocol grpc".to_owned(),
            ));
        }
        let user = user_of_invocation(request.headers());
        let slot = inner.slot(user).await?;
        let (head, answer) = inner.exchange(transport, request, OPEN).await?.into_parts();
        let body = answer
            .into_body(Some(slot))
            .map_err(|why| Error::Invalid(why.to_owned()))?;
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
    // The invoker has already read the body and checked its size.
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
    let querystring = head.uri.query().unwrap_or_default().to_owned();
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
    let (headers, answer) = call(
        inner,
        transport,
        ON_INVOKE,
        &message,
        headers::into_metadata(head.headers),
    )
    .await?;
    let mut response = match answer {
        Ok(answer) => answered(answer)?,
        Err(status) => refused(&status),
    };
    let own = [CONTENT_TYPE, CONTENT_LENGTH];
    for (name, value) in headers
        .iter()
        .filter(|(name, _)| !own.contains(name) && !name.as_str().starts_with("grpc-"))
    {
        response.headers_mut().append(name.clone(), value.clone());
    }
    Ok(response)
}

/// Runs a job of the app. The answer has the HTTP status of the app's gRPC status.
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
    let mut answer = call(inner, transport, ON_JOB, &message, metadata.clone())
        .await?
        .1;
    if answer
        .as_ref()
        .is_err_and(|status| status.code == Code::Unimplemented)
    {
        answer = call(inner, transport, ON_JOB_ALPHA, &message, metadata)
            .await?
            .1;
    }
    let mut response = Response::default();
    if let Err(status) = answer {
        *response.status_mut() = http_of(status.code);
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
    let (_, answer) = call(inner, transport, HEALTH_CHECK, &(), HeaderMap::new()).await?;
    Ok(match answer {
        Ok(_healthy) => true,
        Err(status) => status.code == Code::Unimplemented,
    })
}

fn verb(method: &Method) -> Verb {
    Verb::from_str_name(method.as_str()).unwrap_or(Verb::Post)
}

fn answered(answer: Bytes) -> Result<Response<Body>, Error> {
    let answer = InvokeResponse::decode(answer).map_err(|error| Error::Lost(error.to_string()))?;
    let data = answer.data.unwrap_or_default();
    let mut response = Response::new(Body::full(data.value));
    let headers = response.headers_mut();
    let mut insert = |name: HeaderName, text: String| {
        if let Ok(value) = HeaderValue::try_from(text)
            && !value.is_empty()
        {
            headers.insert(name, value);
        }
    };
    insert(CONTENT_TYPE, answer.content_type);
    insert(internal_headers::TYPE_URL, data.type_url);
    Ok(response)
}

/// The response for callers over HTTP. A header holds the status itself for callers over gRPC.
fn refused(status: &GrpcStatus) -> Response<Body> {
    let mut response = Response::new(Body::full(status.to_json().to_string()));
    *response.status_mut() = http_of(status.code);
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    if let Ok(whole) = HeaderValue::try_from(status.encode()) {
        response
            .headers_mut()
            .insert(internal_headers::STATUS, whole);
    }
    response
}

/// Makes a unary call to the app. Returns the metadata, and the message or the status.
pub(super) async fn call(
    inner: &AppChannelInner,
    transport: &AppTransport,
    to: &'static str,
    message: &impl Message,
    metadata: HeaderMap,
) -> Result<(HeaderMap, Result<Bytes, GrpcStatus>), Error> {
    let mut rpc = SentRpc::new(inner, to, Span::none());
    let answer = exchange(inner, transport, to, message, metadata).await;
    let (status, answered) = match &answer {
        Ok((_, Ok(whole))) => (Code::Ok, whole.len()),
        Ok((_, Err(status))) => (status.code, 0),
        Err(_) => (Code::Unavailable, 0),
    };
    (rpc.status, rpc.lengths) = (
        Some(status),
        Some([message.encoded_len() as u64, answered as u64]),
    );
    answer
}

async fn exchange(
    inner: &AppChannelInner,
    transport: &AppTransport,
    to: &'static str,
    message: &impl Message,
    metadata: HeaderMap,
) -> Result<(HeaderMap, Result<Bytes, GrpcStatus>), Error> {
    let mut request = Request::new(Body::full(frame::put(message)));
    (
        *request.method_mut(),
        *request.uri_mut(),
        *request.headers_mut(),
    ) = (Method::POST, Uri::from_static(to), metadata);
    request.headers_mut().insert(CONTENT_TYPE, GRPC);
    request
        .headers_mut()
        .insert(TE, HeaderValue::from_static("trailers"));
    let (mut head, answer) = inner.exchange(transport, request, OPEN).await?.into_parts();
    if let Some(status) = GrpcStatus::take(&mut head.headers) {
        return Ok((head.headers, Err(status)));
    }
    if head.status != StatusCode::OK {
        let why = format!("the app answered {} where gRPC was expected", head.status);
        // Servers on Connect, as in the SDK for JavaScript, answer a method that they do not know
        // with a plain 404. See "HTTP to gRPC Status Code Mapping" in the documents of gRPC.
        let code = if head.status == StatusCode::NOT_FOUND {
            Code::Unimplemented
        } else {
            Code::Internal
        };
        return Ok((head.headers, Err(GrpcStatus::new(code, why))));
    }
    let lost = |why: String| {
        inner.connection_failed();
        Error::Lost(why)
    };
    let mut body = answer
        .into_body(None)
        .map_err(|why| Error::Invalid(why.to_owned()))?;
    let (mut read, mut status) = (BytesMut::new(), None);
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        match frame.map_err(|error| lost(error.to_string()))?.into_data() {
            Ok(data) if (read.len() + data.len()) as u64 > inner.limits.body => {
                return Err(Error::TooLarge {
                    limit: inner.limits.body,
                });
            }
            Ok(data) => read.extend_from_slice(&data),
            Err(frame) => {
                status = frame
                    .into_trailers()
                    .ok()
                    .and_then(|mut trailers| GrpcStatus::take(&mut trailers))
            }
        }
    }
    let answer = match status {
        Some(status) if status.code == Code::Ok => {
            let whole = frame::whole(read.freeze(), inner.limits.body);
            Ok(whole.map_err(|error| Error::Lost(error.to_string()))?)
        }
        Some(status) => Err(status),
        None => return Err(lost("the app ended its answer without a status".to_owned())),
    };
    Ok((head.headers, answer))
}
