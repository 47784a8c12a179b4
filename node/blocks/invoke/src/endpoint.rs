//! Serves clients that found this node's app in the registry. Every path is a method of the app.
//!
//! These clients are unauthenticated. So the access list treats them as anonymous, and the routes
//! of the app's subscriptions and bindings are closed.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use callboard_app::RouteAccess;
use callboard_app::callback_paths::is_reserved;
use callboard_app::header_filter::filter_request;
use callboard_app::method::{InvokedMethod, RequestedMethod};
use callboard_base::held::BodyOrigin;
use callboard_base::shares::client_network;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, text};
use callboard_http::internal_headers;
use callboard_http::server::{RequestHandler, ResponseFuture, ServedResponse};
use callboard_http::sites::{CrossSiteLinks, SiteRules};
use callboard_http::streams::{self, StreamEntry};
use callboard_registry_server::ServiceRegistry;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;

use super::contract::handle_chassis_request;
use super::failure::{InClusterError, invalid_method};
use super::request::{InvokeRequest, callee_uri};
use super::{ServiceInvoker, callbacks, headers, identity};

/// The endpoint of a node's app; clones share it.
#[derive(Clone)]
pub struct AppEndpoint {
    /// The invoker that calls the app and limits the calls in flight.
    pub invoker: ServiceInvoker,
    /// The registry, which provides the contract of the app.
    pub registry: Arc<ServiceRegistry>,
    /// The largest request body in bytes.
    pub max_body_bytes: u64,
    /// Refuses requests that a foreign web site makes through a browser.
    pub sites: Arc<SiteRules>,
    /// The client of this connection.
    pub client: IpAddr,
}

impl RequestHandler for AppEndpoint {
    const IS_PUBLISHED: bool = true;

    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(self.serve_request(request))
    }

    fn for_client(&self, client: SocketAddr) -> Self {
        Self {
            client: client.ip(),
            ..self.clone()
        }
    }
}

impl AppEndpoint {
    async fn serve_request(&self, request: Request<Incoming>) -> Response<ServedResponse> {
        let inner = &self.invoker.inner;
        let slot = inner.client_calls.try_acquire();
        // Each client network has only a share of the slots, so that one cannot take them all.
        let share = inner.client_shares.try_acquire(client_network(self.client));
        let (Some(slot), Some(share)) = (slot, share) else {
            let reason = "too many requests in progress on this node";
            return ApiError::overloaded(inner.tasks.problems(), "app-endpoint", reason)
                .into_response()
                .map(ServedResponse::from);
        };
        let slot = slot.holding(share);

        let (head, body) = request.into_parts();
        if let Some(refusal) = self
            .sites
            .refusal(self.client, &head, CrossSiteLinks::Refused)
        {
            return text(StatusCode::FORBIDDEN, refusal.to_string()).map(ServedResponse::from);
        }

        let (body, _until_response) = Body::received(
            body,
            head.version,
            self.max_body_bytes,
            BodyOrigin::External,
        );
        let request = Request::from_parts(head, body);
        let response = self
            .call_app(request)
            .await
            .unwrap_or_else(ApiError::into_response);
        let slot = (!streams::is_event_stream(&response)).then_some(slot);
        response.map(|body| ServedResponse { body, slot })
    }
}

impl AppEndpoint {
    async fn call_app(&self, mut request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let app = self.invoker.local_app();
        let app_id = &*app.app_id;
        let method = InvokedMethod::parse(RequestedMethod::Path(request.uri().path()));
        let method = method.map_err(|reason| invalid_method(app_id, &reason))?;
        *request.uri_mut() = callee_uri(&method, request.uri().query())
            .map_err(|reason| ApiError::invoke(app_id, reason))?;

        internal_headers::strip(request.headers_mut());
        identity::remove_claims(request.headers_mut());
        filter_request(request.headers_mut());

        let call = InvokeRequest::without_key(app_id);
        if let Some(reason) = app.denial_reason(&request) {
            return Err(call.failure(&InClusterError::Denied(reason)).into());
        }
        let http_method = request.method().clone();
        let path = request.uri().path();
        // The paths that are reserved regardless of actor types are closed to unauthenticated
        // clients, even if the app hosts no actors.
        if is_reserved(path, |_| false) {
            return Err(call.failure(&callbacks::refusal(path)).into());
        }

        let uri = request.uri().clone();
        if let Some(response) =
            handle_chassis_request(&self.registry, app, &http_method, &uri).await
        {
            return Ok(response);
        }

        let mut response = app
            .receive(RouteAccess::WithoutCallbacks, request)
            .await
            .map_err(|error| call.failure(&error))?;
        internal_headers::prepare_for_http_caller(response.headers_mut());
        headers::filter_response_for(&http_method, response.headers_mut());
        *response.version_mut() = http::Version::HTTP_11;
        if streams::is_event_stream(&response) {
            let client = client_network(self.client).to_string();
            let user = self.invoker.stream_user(StreamEntry::Public, &client);
            return user.admit_events(&http_method, response);
        }
        Ok(response)
    }
}
