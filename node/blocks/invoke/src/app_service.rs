//! Takes the calls that other nodes send to the app of this node.

use callboard_http::body::Body;
use callboard_http::{internal_headers, tunnel};
use callboard_network::peer::{INVOKE_PATH, PeerRequests};
use futures_util::future::BoxFuture;
use http::header::HeaderValue;
use http::{Request, Response, StatusCode, Uri};
use hyper::body::Incoming;

use super::headers::{CALLER_APP_ID, REFUSED};
use super::local::access_of;
use super::remote::CLUSTER;
use super::{ServiceInvoker, identity};
use crate::metrics::CallKind;

/// Receives the calls that other nodes send to this node's app.
pub struct AppService {
    /// Leads to the app.
    pub invoker: ServiceInvoker,
    /// The largest request body in bytes.
    pub limit: u64,
}

impl PeerRequests for AppService {
    fn serve(
        &self,
        mut request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<tonic::body::Body>> {
        let invoker = self.invoker.clone();
        tunnel::decode_request(&mut request);
        // These may stream without a limit, because the node does not hold their body.
        let streams = tunnel::is_tunnel(&request)
            || request.headers().contains_key(internal_headers::PROXIED);
        let limit = if streams { u64::MAX } else { self.limit };
        Box::pin(async move {
            let app = invoker.local_app();
            let (head, body) = request.into_parts();
            let (body, _until_answer) = Body::received(body, head.version, limit);
            let mut request = Request::from_parts(head, body);
            let refused = |status, why: &str| {
                let mut response = Response::new(tonic::body::Body::empty());
                *response.status_mut() = status;
                let why = HeaderValue::from_bytes(why.as_bytes())
                    .unwrap_or_else(|_| HeaderValue::from_static("1"));
                response.headers_mut().insert(REFUSED, why);
                response
            };
            let admitted = invoker
                .remote()
                .is_some_and(|remote| remote.admits(request.headers()));
            let path = request
                .uri()
                .path_and_query()
                .and_then(|path| path.as_str().strip_prefix(INVOKE_PATH));
            let Some(Ok(path)) = path.filter(|_| admitted).map(Uri::try_from) else {
                return refused(
                    StatusCode::MISDIRECTED_REQUEST,
                    "the call comes from another cluster",
                );
            };
            *request.uri_mut() = path;
            request.headers_mut().remove(CLUSTER);
            if let Some(why) = app.denied(&request) {
                return refused(StatusCode::FORBIDDEN, &why);
            }
            let caller = request.headers().get(&CALLER_APP_ID).cloned();
            let caller = caller
                .as_ref()
                .and_then(|caller| caller.to_str().ok())
                .unwrap_or_default();
            let websocket = tunnel::is_tunnel(&request)
                .then(|| tunnel::admit(tunnel::TunnelEntry::Node, caller));
            let websocket = match websocket.transpose() {
                Ok(place) => place,
                Err(error) => return refused(StatusCode::BAD_GATEWAY, &error.to_string()),
            };
            let is_proxied = request.headers().contains_key(internal_headers::PROXIED);
            let kind = if is_proxied {
                CallKind::Streaming
            } else {
                CallKind::Unary
            };
            app.counted.receive(caller, kind);
            identity::strip(request.headers_mut());
            let is_head = request.method() == http::Method::HEAD;
            match app.receive(access_of(request.headers()), request).await {
                Ok(mut response) => {
                    app.counted.reply(caller, kind, response.status());
                    // Only nodes may set this header, not apps.
                    response.headers_mut().remove(&REFUSED);
                    // HTTP/2 shows where a body ends. Only the answer to HEAD needs this header, as
                    // it has no body.
                    if is_head {
                        // Apps that speak gRPC answer HEAD with a body, too.
                        *response.body_mut() = Body::empty();
                    } else {
                        response.headers_mut().remove(http::header::CONTENT_LENGTH);
                    }
                    tunnel::encode_answer(&mut response);
                    if let Some(place) = websocket {
                        response = response.map(|body| body.holding(place));
                    }
                    response.map(tonic::body::Body::new)
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot pass another node's call to the app");
                    let (status, why) = error.for_node();
                    refused(status, &why)
                }
            }
        })
    }
}
