//! Serves the invocations that other nodes send to the app of this node.
//!
//! It checks that a call comes from this cluster and passes the app's access list. A refusal
//! carries a header of its own, so that the calling node can tell it from a response of the app.

use callboard_app::caller::{CALLER_APP_ID, body_origin};
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_http::streams::{self, StreamEntry};
use callboard_http::{internal_headers, tunnel};
use callboard_network::peer::{INVOKE_PATH, InvocationHandler, calling_gateway};
use futures_util::future::BoxFuture;
use http::header::HeaderValue;
use http::{Request, Response, StatusCode, Uri};
use hyper::body::Incoming;

use super::headers::{CLUSTER, REFUSED};
use super::local::route_access;
use super::{ServiceInvoker, enrolled, identity};
use crate::metrics::CallKind;

/// Receives the calls that other nodes send to this node's app.
pub struct AppService {
    /// The invoker through which calls reach the app.
    pub invoker: ServiceInvoker,
    /// The largest request body in bytes.
    pub max_body_bytes: u64,
}

impl InvocationHandler for AppService {
    fn serve(
        &self,
        mut request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<tonic::body::Body>> {
        let invoker = self.invoker.clone();
        tunnel::decode_request(&mut request);
        let gateway = calling_gateway(&request);
        if let Some(gateway) = &gateway {
            enrolled::restrict_headers(request.headers_mut(), gateway);
        }

        // Tunnels (upgraded connections, such as websockets) and proxied gRPC calls may stream
        // without a limit, because the node does not hold their body.
        let is_streaming = tunnel::is_tunnel(&request)
            || request.headers().contains_key(internal_headers::PROXIED);
        let limit = if is_streaming {
            u64::MAX
        } else {
            self.max_body_bytes
        };

        Box::pin(async move {
            let app = invoker.local_app();
            let (head, body) = request.into_parts();
            let origin = body_origin(&head.headers);
            let (body, _until_response) = Body::received(body, head.version, limit, origin);
            let mut request = Request::from_parts(head, body);

            let is_admitted = invoker
                .remote()
                .is_some_and(|remote| remote.is_from_this_cluster(request.headers()));
            let path = request
                .uri()
                .path_and_query()
                .and_then(|path| path.as_str().strip_prefix(INVOKE_PATH));
            let path = match path.map(Uri::try_from) {
                Some(Ok(path)) if is_admitted => path,
                Some(_) | None => {
                    return refusal_response(
                        StatusCode::MISDIRECTED_REQUEST,
                        "the call comes from another cluster",
                    );
                }
            };

            *request.uri_mut() = path;
            request.headers_mut().remove(CLUSTER);
            if let Some(gateway) = &gateway
                && let Err(error) = enrolled::check_call(&request, gateway)
            {
                return refusal_response(StatusCode::FORBIDDEN, &error.to_string());
            }
            if let Some(reason) = app.denial_reason(&request) {
                return refusal_response(StatusCode::FORBIDDEN, &reason);
            }

            let caller = request.headers().get(&CALLER_APP_ID).cloned();
            let caller = caller
                .as_ref()
                .and_then(|caller| caller.to_str().ok())
                .unwrap_or_default();
            let user = invoker.stream_user(StreamEntry::Node, caller);
            let tunnel_permit = tunnel::is_tunnel(&request).then(|| user.admit());
            let tunnel_permit = match tunnel_permit.transpose() {
                Ok(permit) => permit,
                Err(refusal) => return stream_refusal(&refusal),
            };

            let is_proxied = request.headers().contains_key(internal_headers::PROXIED);
            let kind = if is_proxied {
                CallKind::Streaming
            } else {
                CallKind::Unary
            };
            app.metrics.record_request_received(caller, kind);

            identity::remove_trust_domain(request.headers_mut());
            let verb = request.method().clone();
            match app.receive(route_access(request.headers()), request).await {
                Ok(mut response) => {
                    app.metrics
                        .record_response_sent(caller, kind, response.status());
                    prepare_response(&mut response, verb == http::Method::HEAD);
                    if let Some(permit) = tunnel_permit {
                        response = response.map(|body| body.holding(permit));
                    } else if streams::is_event_stream(&response) {
                        response = match user.admit_events(&verb, response) {
                            Ok(response) => response,
                            Err(refusal) => return stream_refusal(&refusal),
                        };
                    }
                    response.map(tonic::body::Body::new)
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot pass another node's call to the app");
                    let (status, reason) = error.to_peer_refusal();
                    refusal_response(status, &reason)
                }
            }
        })
    }
}

fn stream_refusal(refusal: &ApiError) -> Response<tonic::body::Body> {
    let status = if refusal.is_unsent {
        StatusCode::TOO_MANY_REQUESTS
    } else {
        StatusCode::BAD_GATEWAY
    };
    refusal_response(status, &refusal.message)
}

/// Builds the response with which this node, rather than its app, refuses a call.
fn refusal_response(status: StatusCode, reason: &str) -> Response<tonic::body::Body> {
    let mut response = Response::new(tonic::body::Body::empty());
    *response.status_mut() = status;
    let reason = HeaderValue::from_bytes(reason.as_bytes())
        .unwrap_or_else(|_| HeaderValue::from_static("1"));
    response.headers_mut().insert(REFUSED, reason);
    response
}

/// Adapts the app's response for the link to the calling node.
fn prepare_response(response: &mut Response<Body>, is_head: bool) {
    // Only nodes may set this header, not apps.
    response.headers_mut().remove(&REFUSED);

    // HTTP/2 marks the end of a body itself. Only a response to HEAD keeps `Content-Length`,
    // because it has no body to measure.
    if is_head {
        // Apps that speak gRPC respond to HEAD with a body, too, which must be dropped.
        *response.body_mut() = Body::empty();
    } else {
        response.headers_mut().remove(http::header::CONTENT_LENGTH);
    }
    tunnel::encode_response(response);
}
