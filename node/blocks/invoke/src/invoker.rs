//! Runs an invocation: parses the request, finds the callee, sends the request, and fails over to
//! another instance if the first has not read it.
//!
//! The callee is this node's app, the app of another node, a service of the registry, or a URL
//! outside the cluster.

use std::sync::{Arc, OnceLock};

use callboard_app::caller::INGRESS_APP;
use callboard_app::header_filter::filter_request;
use callboard_app::method::{InvokedMethod, RequestedMethod};
use callboard_app::{AppChannel, CallShares};
use callboard_base::clock;
use callboard_base::shares::FairShares;
use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_http::body::{Body, Error as BodyError};
use callboard_http::client::http1::SendError;
use callboard_http::error::{ApiError, text};
use callboard_http::error_text;
use callboard_http::server::OpenCounter;
use callboard_http::streams::{self, StreamEntry, StreamUser};
use callboard_http::tunnel::ClientTunnel;
use callboard_http::{internal_headers, tunnel};
use callboard_policy::resiliency::DEFAULT_LOOKUP_RETRY;
use callboard_policy::resiliency::retry::RetryPolicy;
use callboard_resources::executor::CallFailure;
use callboard_resources::{HttpEndpoint, LiveResources, ResourcePart};
use callboard_telemetry::stats::{CallWatch, response_status};
use futures_util::future::BoxFuture;
use http::header::HeaderValue;
use http::{HeaderMap, Method, Request, Response, StatusCode};

use super::callbacks::OpenedCallback;
use super::external::{self, ExternalClient};
use super::failure::{
    InClusterError, UnansweredCall, check_refusal, invalid_method, no_method, no_target,
};
use super::local::LocalApp;
use super::remote::{HASH_KEY, NodeConnection, RemoteApps};
use super::repeat::RepeatableRequest;
use super::request::{CallOrigin, InvokeRequest, StartTimeout, callee_uri};
use super::resolver::{AppResolver, CalleeLocation};
use super::search::CalleeSearch;
use super::services::{CalledInstance, ServiceDirectory};
use super::target::{self, MAX_TARGET_BYTES, RequestedTarget, TARGET_TOO_LONG};
use super::{headers, identity};
use crate::metrics::{CallKind, InvocationMetrics};

/// Why a server outside the cluster gave no response. It omits the path and query of URLs, which
/// may contain secrets.
#[derive(Debug, thiserror::Error)]
pub enum EndpointCallError {
    /// The URL of the request or of a redirect is invalid.
    #[error("invalid URL")]
    InvalidUrl,
    /// The request could not be sent, or its response did not arrive.
    #[error(transparent)]
    Failed(external::Error),
}

/// Invokes services; clones share it.
#[derive(Clone)]
pub struct ServiceInvoker {
    pub(crate) inner: Arc<ServiceInvokerInner>,
    pub(crate) origin: CallOrigin,
}

pub(crate) struct ServiceInvokerInner {
    pub resolver: AppResolver,
    local: LocalApp,
    external: Arc<ExternalClient>,
    /// The largest body that is kept in memory for retries, in bytes.
    pub max_message: u64,
    /// Counts the in-flight calls of clients that found this node's app in the registry.
    pub client_calls: Arc<OpenCounter>,
    /// Divides the limit of `client_calls` among the clients.
    pub client_shares: Arc<FairShares>,
    calls: Arc<CallShares>,
    pub(crate) tasks: Tasks,
}

impl ServiceInvoker {
    /// Starts an invoker for this node's app. It reaches only that app and URLs, until
    /// [`connect`](Self::connect_remote_apps) and [`connect_services`](Self::connect_services) are
    /// called.
    pub fn start(
        config: &Config,
        app: AppChannel,
        resources: Arc<LiveResources>,
        tasks: &Tasks,
    ) -> Self {
        let local = LocalApp::new(config, app.clone(), resources.clone());
        let app_id = config.app_id.clone();
        let namespace = config.namespace.clone();

        let inner = ServiceInvokerInner {
            resolver: AppResolver {
                app_id,
                namespace,
                resources,
                app,
                remote: OnceLock::new(),
                services: OnceLock::new(),
            },
            local,
            external: ExternalClient::start(tasks),
            max_message: config.http.max_body,
            client_calls: OpenCounter::new(config.limits.requests),
            client_shares: FairShares::new(config.limits.requests),
            calls: Arc::new(CallShares::new(config.limits.requests, tasks.problems())),
            tasks: tasks.clone(),
        };
        Self {
            inner: Arc::new(inner),
            origin: CallOrigin::App,
        }
    }

    /// Sends a request to a server outside the cluster, and follows its redirects. No policy
    /// applies.
    ///
    /// # Errors
    ///
    /// There is no response.
    pub async fn call_endpoint(
        &self,
        endpoint: &HttpEndpoint,
        request: Request<Body>,
    ) -> Result<Response<Body>, EndpointCallError> {
        self.inner
            .external
            .call_endpoint(endpoint, request)
            .await
            .map_err(|error| {
                if matches!(error, external::Error::Url(_)) {
                    EndpointCallError::InvalidUrl
                } else {
                    EndpointCallError::Failed(error)
                }
            })
    }

    /// Connects the invoker with the services of the registry, as the node's app and as its ingress
    /// see them.
    pub fn connect_services(&self, services: [ServiceDirectory; 2]) {
        // This cannot fail, because the node calls it only once, at its start.
        let _ = self.inner.resolver.services.set(services);
    }

    /// Connects the invoker with the apps of other nodes.
    pub fn connect_remote_apps(&self, remote: RemoteApps) {
        // This cannot fail, because the node calls it only once, at its start.
        let _ = self.inner.resolver.remote.set(remote);
    }

    /// The metrics of calls between this node and others.
    pub fn metrics(&self) -> &InvocationMetrics {
        &self.inner.local.metrics
    }

    /// The limiter of the API's calls in progress, in which each target has a share. Calls of
    /// actors count here, too, because they have the same limit.
    pub fn calls(&self) -> &Arc<CallShares> {
        &self.inner.calls
    }

    /// The invoker for the HTTP ingress of this node. In access lists it is the app `ingress`, even
    /// in the list of this node's own app.
    pub fn for_ingress(&self) -> Self {
        Self {
            origin: CallOrigin::Ingress,
            ..self.clone()
        }
    }

    /// Handles a request of the HTTP API that matches no other route.
    pub async fn handle(&self, mut request: Request<Body>) -> Response<Body> {
        match target::find(request.uri().path(), request.headers()) {
            Err(error) => text(StatusCode::BAD_REQUEST, error.to_string()),
            Ok(RequestedTarget::NoTarget) => {
                no_target(request.method(), request.uri().path()).into_response()
            }
            Ok(RequestedTarget::NoMethod { target }) => no_method(&target).into_response(),
            Ok(RequestedTarget::Call { target, method }) => {
                let permit = match self.calls().acquire_for_target(request.version(), &target) {
                    Ok(permit) => permit,
                    Err(overloaded) => return overloaded.into_response(),
                };

                let user = self.stream_user(StreamEntry::Api, &target);
                let websocket = if tunnel::is_requested(&request) {
                    let upgrade = hyper::upgrade::on(&mut request);
                    match ClientTunnel::begin(&mut request, user) {
                        Ok(websocket) => Some((websocket, upgrade)),
                        Err(refusal) => return refusal.into_response(),
                    }
                } else {
                    None
                };

                let verb = request.method().clone();
                match self
                    .invoke(&target, RequestedMethod::Path(&method), request)
                    .await
                {
                    Ok(mut response) => {
                        internal_headers::prepare_for_http_caller(response.headers_mut());
                        match websocket {
                            Some((websocket, upgrade)) => {
                                websocket.join(upgrade, response, &self.inner.tasks)
                            }
                            None if streams::is_event_stream(&response) => user
                                .admit_events(&verb, response)
                                .unwrap_or_else(ApiError::into_response),
                            None => response.map(|body| body.holding(permit)),
                        }
                    }
                    Err(error) => error.into_response(),
                }
            }
        }
    }

    pub(super) fn stream_user<'a>(&'a self, entry: StreamEntry, name: &'a str) -> StreamUser<'a> {
        StreamUser {
            entry,
            name,
            problems: self.inner.tasks.problems(),
        }
    }

    /// Calls `method` of `target` with the headers, query and body of `request`. The response may
    /// contain [`internal_headers`], which the caller must remove.
    ///
    /// # Errors
    ///
    /// The method or the body is refused, the callee is not found or denies the call, or there is
    /// no response. A response of the callee is `Ok` with any status. [`ApiError::is_unsent`] says
    /// whether the request can safely be sent again.
    pub async fn invoke(
        &self,
        target: &str,
        method: RequestedMethod<'_>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let invoke_error = |reason: &dyn std::fmt::Display| ApiError::invoke(target, reason);
        let method =
            InvokedMethod::parse(method).map_err(|reason| invalid_method(target, &reason))?;
        if target.len() > MAX_TARGET_BYTES {
            return Err(ApiError::bad_request(TARGET_TOO_LONG));
        }
        if request.method() == Method::CONNECT {
            return Err(invoke_error(&"the method CONNECT cannot be invoked"));
        }
        if request.body().is_declared_too_large() {
            request.body_mut().discard().await;
            return Err(invoke_error(&BodyError::TooLarge));
        }

        *request.uri_mut() =
            callee_uri(&method, request.uri().query()).map_err(|reason| invoke_error(&reason))?;
        let version = request.version();
        let wants_events = headers::wants_events(request.headers());
        let timeout = StartTimeout::from_headers(request.headers());
        let call = InvokeRequest {
            origin: self.origin,
            target,
            method: &method.path,
            grpc_name: method.name.as_deref(),
            hash_key: request.headers_mut().remove(&HASH_KEY),
            start_timeout: timeout,
            deadline: None,
            is_callback_opened: request.extensions().get::<OpenedCallback>().is_some(),
        };
        filter_request(request.headers_mut());
        let http_method = request.method().clone();

        let watch = self.measure_call(target, &method.path, request.headers());
        // Resiliency policies do not apply to websockets.
        let resiliency = if tunnel::is_tunnel(&request) {
            None
        } else {
            self.inner
                .resolver
                .resources
                .current_with(ResourcePart::Resiliency)
        };
        let mut result = match resiliency {
            None => self
                .send(&call, Some(&DEFAULT_LOOKUP_RETRY), request)
                .await
                .map_err(ApiError::from),
            Some(resources) => Box::pin(self.send_guarded(&resources, call, request)).await,
        };

        // The error message contains the target, so only the code is recorded if the target may
        // hold a secret.
        let has_secret = redact_target(target) != target;
        let error_text = error_text::peek(result.as_mut().ok().filter(|_| !has_secret)).await;
        let outcome = response_status(&result).map_err(|error| {
            if has_secret {
                error.code.as_str()
            } else {
                &*error.message
            }
        });
        watch.end_with_body(outcome, &error_text);

        let mut response = result?;
        headers::filter_response_for(&http_method, response.headers_mut());
        // The HTTP version of the connection to the callee means nothing to the caller.
        *response.version_mut() = http::Version::HTTP_11;
        if wants_events && response.status().is_success() {
            headers::mark_event_stream(response.headers_mut(), version);
        }
        Ok(response)
    }

    /// Connects with an instance of `target`, and sends it nothing.
    ///
    /// # Errors
    ///
    /// The target is not found, does not admit this caller (403), or accepts no connection.
    pub async fn check_reachable(&self, target: &str) -> Result<(), ApiError> {
        let timeout = StartTimeout::from_headers(&HeaderMap::new());
        let call = InvokeRequest {
            origin: self.origin,
            start_timeout: timeout,
            ..InvokeRequest::without_key(target)
        };
        let location = self.search(&call).find(None).await?;

        let is_local = matches!(location, CalleeLocation::Local);
        if is_local && !self.inner.local.channel.is_initialized() {
            return Err(call.failure(&InClusterError::NoApp).into());
        }
        Ok(())
    }

    /// Finds the callee and sends it the request once. `lookup_retry`, the policy for repeating a
    /// failed lookup, applies only to a request whose length is known.
    pub(crate) fn send<'a>(
        &'a self,
        call: &'a InvokeRequest<'_>,
        lookup_retry: Option<&'a RetryPolicy>,
        mut request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, CallFailure>> {
        Box::pin(async move {
            let has_known_length = request.body().known_length().is_some();
            let lookup_retry = if has_known_length { lookup_retry } else { None };
            let destination = self.search(call).find(lookup_retry).await?;

            if let CalleeLocation::Local | CalleeLocation::Node(_) = destination {
                internal_headers::add(&mut request, call.grpc_name);
                if call.is_callback_opened {
                    request.headers_mut().insert(
                        internal_headers::CALLBACK_ALLOWED,
                        HeaderValue::from_static("1"),
                    );
                }
                if call.start_timeout.is_zero() {
                    request
                        .headers_mut()
                        .insert(internal_headers::FAIL_FAST, HeaderValue::from_static("1"));
                }
            }

            let external = &self.inner.external;
            // The futures of remote calls are larger and rarer, so they are boxed.
            match destination {
                CalleeLocation::Local => self
                    .inner
                    .local
                    .call(call.origin, request)
                    .await
                    .map_err(|error| call.failure(&error)),
                CalleeLocation::Node(node) => {
                    let result = Box::pin(self.call_remote(
                        call,
                        CallKind::Unary,
                        lookup_retry,
                        node,
                        request,
                    ))
                    .await;
                    result.map_err(|reason| call.unanswered_failure(reason))
                }
                CalleeLocation::Url(url) => Box::pin(external.call_url(&url, request))
                    .await
                    .map_err(|error| call.external_failure(&error)),
                CalleeLocation::Endpoint(endpoint) => {
                    Box::pin(external.call_endpoint(&endpoint, request))
                        .await
                        .map_err(|error| call.external_failure(&error))
                }
                CalleeLocation::Service(instance) => {
                    self.inner.local.set_caller_headers(
                        call.origin,
                        request.headers_mut(),
                        call.target,
                    );
                    identity::remove_trust_domain(request.headers_mut());
                    Box::pin(self.call_instance(call, lookup_retry, instance, request)).await
                }
            }
        })
    }

    /// Calls the app of another node. That node may refuse the call, because it stops or its app
    /// has ended, or it may close its connections before it has read the request. The request then
    /// goes to the instance that the next lookup finds, if [`RepeatableRequest`] allows it.
    pub(crate) async fn call_remote(
        &self,
        call: &InvokeRequest<'_>,
        kind: CallKind,
        lookup_retry: Option<&RetryPolicy>,
        mut node: Arc<NodeConnection>,
        request: Request<Body>,
    ) -> Result<Response<Body>, UnansweredCall> {
        let mut request = RepeatableRequest::new(request, lookup_retry);
        loop {
            let error = match self
                .call_node(&node, call.target, kind, request.next_request())
                .await
            {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            let is_away = matches!(error, InClusterError::Away(_));
            let is_unread = is_away
                || matches!(
                    error,
                    InClusterError::Node(SendError::NotSent(_) | SendError::Dial(_))
                );
            let is_lost = matches!(error, InClusterError::Node(SendError::Lost(_)));
            if is_unread || is_lost {
                node.eject();
            }
            if !request.prepare_retry(is_unread, is_lost) {
                return Err(UnansweredCall::Failed(error));
            }

            if is_away {
                self.search(call).wait_for_other_node().await;
            }
            match self
                .search(call)
                .find(lookup_retry)
                .await
                .map_err(UnansweredCall::NotFound)?
            {
                CalleeLocation::Node(next) => node = next,
                CalleeLocation::Local => {
                    let result = match kind {
                        CallKind::Unary => {
                            self.inner
                                .local
                                .call(call.origin, request.next_request())
                                .await
                        }
                        CallKind::Streaming => {
                            self.inner.local.proxy_grpc(request.next_request()).await
                        }
                    };
                    return result.map_err(UnansweredCall::Failed);
                }
                CalleeLocation::Url(_)
                | CalleeLocation::Endpoint(_)
                | CalleeLocation::Service(_) => {
                    return Err(UnansweredCall::Failed(error));
                }
            }
        }
    }

    /// Calls `target`, the app of another node, and counts the call.
    async fn call_node(
        &self,
        node: &NodeConnection,
        target: &str,
        kind: CallKind,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, InClusterError> {
        let remote = self.remote().ok_or(InClusterError::NoApp)?;
        self.inner
            .local
            .set_caller_headers(self.origin, request.headers_mut(), target);

        self.metrics().record_request_sent(target, kind);
        let started_at = clock::monotonic();
        let result = match kind {
            CallKind::Unary => remote.call(node, request).await,
            CallKind::Streaming => remote.proxy_grpc(node, request).await,
        };
        let response = check_refusal(result.map_err(InClusterError::Node)?)?;

        self.metrics().record_response_received(
            target,
            kind,
            response.status(),
            clock::monotonic().saturating_since(started_at),
        );
        Ok(response)
    }

    /// Calls an instance of a service, and others after it as [`RepeatableRequest`] allows.
    async fn call_instance(
        &self,
        call: &InvokeRequest<'_>,
        lookup_retry: Option<&RetryPolicy>,
        mut instance: CalledInstance,
        request: Request<Body>,
    ) -> Result<Response<Body>, CallFailure> {
        // Missing the deadline counts against the instance only if the whole body is in memory.
        // While the caller still sends its body, the caller may be the reason for a late response.
        let is_body_in_memory = request.body().length_in_memory().is_some();
        let deadline = if is_body_in_memory {
            call.deadline
        } else {
            None
        };
        let mut request = RepeatableRequest::new(request, lookup_retry);

        loop {
            let error = match instance
                .call(&self.inner.external, request.next_request(), deadline)
                .await
            {
                Ok(mut response) => {
                    if self.origin == CallOrigin::Ingress {
                        crate::redirects::remove_address(response.headers_mut(), instance.url());
                    }
                    return Ok(response);
                }
                Err(error) => error,
            };

            let external::Error::Send(send_error) = &error else {
                return Err(call.external_failure(&error));
            };
            let is_unread = matches!(
                send_error,
                SendError::NotSent(_) | SendError::Busy(_) | SendError::Dial(_)
            );
            let is_lost = matches!(send_error, SendError::Lost(_));
            if !request.prepare_retry(is_unread, is_lost) {
                return Err(call.external_failure(&error));
            }

            match self.search(call).find(lookup_retry).await? {
                CalleeLocation::Service(next) => instance = next,
                CalleeLocation::Local
                | CalleeLocation::Node(_)
                | CalleeLocation::Url(_)
                | CalleeLocation::Endpoint(_) => return Err(call.external_failure(&error)),
            }
        }
    }

    pub(crate) fn search<'a>(&'a self, call: &'a InvokeRequest<'_>) -> CalleeSearch<'a> {
        CalleeSearch {
            resolver: &self.inner.resolver,
            external: &self.inner.external,
            call,
        }
    }

    /// Measures a call for the statistics.
    pub(crate) fn measure_call<'a>(
        &'a self,
        target: &'a str,
        method: &str,
        headers: &HeaderMap,
    ) -> CallWatch<'a> {
        let local = &self.inner.local;
        let caller = match self.origin {
            CallOrigin::App => local.app_id.as_str(),
            CallOrigin::Ingress => INGRESS_APP,
        };
        let redacted = redact_target(target);
        // The path of a URL may contain a secret, too.
        let method = if redacted == target { method } else { "" };
        local.channel.stats().invocation(
            (local.namespace.as_str(), caller),
            redacted,
            method,
            headers,
        )
    }

    pub(crate) fn local_app(&self) -> &LocalApp {
        &self.inner.local
    }

    pub(crate) fn remote(&self) -> Option<&RemoteApps> {
        self.inner.resolver.remote.get()
    }
}

/// Returns the target as the statistics may show it. A URL may contain a password or a key, so only
/// its host remains.
fn redact_target(target: &str) -> &str {
    let Some((_scheme, rest)) = target.split_once("://") else {
        return target;
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}

#[cfg(test)]
mod tests;
