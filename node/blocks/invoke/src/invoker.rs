//! The way of an invocation: reads the request, finds the callee, sends the request, and goes to
//! another instance if the first one has not read it.

use std::sync::{Arc, OnceLock};

use callboard_app::AppChannel;
use callboard_base::clock;
use callboard_base::shares::FairShares;
use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_http::body::{Body, Error as BodyError};
use callboard_http::client::http1::SendError;
use callboard_http::error::{ApiCode, ApiError, text};
use callboard_http::server::OpenCounter;
use callboard_http::tunnel::{ClientTunnel, TunnelEntry};
use callboard_http::{internal_headers, tunnel};
use callboard_policy::resiliency::DEFAULT_LOOKUP_RETRY;
use callboard_policy::resiliency::retry::RetryPolicy;
use callboard_resources::executor::CallFailure;
use callboard_resources::{HttpEndpoint, LiveResources, ResourcePart};
use callboard_telemetry::stats::{CallWatch, status_of};
use http::header::HeaderValue;
use http::{HeaderMap, Method, Request, Response, StatusCode};

use super::callbacks::OpenedCallback;
use super::external::{self, ExternalClient};
use super::failure::{
    LocalError, UnansweredCall, answer_of_app, invalid_method, no_method, no_target,
};
use super::local::LocalApp;
use super::method::{InvokedMethod, WantedMethod};
use super::remote::{HASH_KEY, NodeConnection, RemoteApps};
use super::repeat::RepeatableRequest;
use super::request::{CallOrigin, InvokeRequest, StartTimeout, uri};
use super::resolver::{AppResolver, CalleeLocation};
use super::search::CalleeSearch;
use super::services::{CalledInstance, ServiceDirectory};
use super::shares::CallShares;
use super::target::{self, RequestedTarget};
use super::{headers, identity};
use crate::metrics::{CallKind, InvocationCalls};

/// Why a server outside the cluster gave no answer. It has no path or query of a URL: these may
/// contain secrets.
#[derive(Debug, thiserror::Error)]
pub enum EndpointCallError {
    /// The URL of the request or of a redirect is invalid.
    #[error("invalid URL")]
    InvalidUrl,
    /// The request could not be sent, or its answer did not arrive.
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
    /// Calls in progress of clients that found this node's app in the registry.
    pub from_clients: Arc<OpenCounter>,
    /// The same calls, by client.
    pub client_shares: Arc<FairShares>,
    calls: CallShares,
    tasks: Tasks,
}

impl ServiceInvoker {
    /// An invoker for this node's app. It reaches only that app and URLs, until
    /// [`connect`](Self::connect) and [`connect_services`](Self::connect_services) are called.
    pub fn start(
        config: &Config,
        app: AppChannel,
        resources: Arc<LiveResources>,
        tasks: &Tasks,
    ) -> Self {
        let local = LocalApp::new(config, app.clone(), resources.clone());
        let (app_id, namespace) = (config.app_id.clone(), config.namespace.clone());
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
            from_clients: OpenCounter::new(config.limits.requests),
            client_shares: FairShares::new(config.limits.requests),
            calls: CallShares::new(config.limits.requests),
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
    /// There is no answer.
    pub async fn call_endpoint(
        &self,
        to: &HttpEndpoint,
        request: Request<Body>,
    ) -> Result<Response<Body>, EndpointCallError> {
        self.inner
            .external
            .call_endpoint(to, request)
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
        // The node does this once, when it starts.
        let _ = self.inner.resolver.services.set(services);
    }

    /// Connects the invoker with the apps of other nodes.
    pub fn connect(&self, remote: RemoteApps) {
        // The node does this once, when it starts.
        let _ = self.inner.resolver.remote.set(remote);
    }

    /// Calls between this node and others.
    pub fn counted(&self) -> &InvocationCalls {
        &self.inner.local.counted
    }

    /// The calls of the API in progress. Calls of actors count here, too, because they have the
    /// same limit.
    pub fn calls(&self) -> &CallShares {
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

    /// Answers a request of the HTTP API that matches no other route.
    pub async fn handle(&self, mut request: Request<Body>) -> Response<Body> {
        match target::find(request.uri().path(), request.headers()) {
            Err(error) => text(StatusCode::BAD_REQUEST, error.to_string()),
            Ok(RequestedTarget::NoTarget) => no_target().into_response(),
            Ok(RequestedTarget::NoMethod { target }) => no_method(&target).into_response(),
            Ok(RequestedTarget::Call { target, method }) => {
                let place = match self.calls().of_target(request.version(), &target) {
                    Ok(place) => place,
                    Err(overloaded) => return overloaded.into_response(),
                };
                let client = tunnel::is_wanted(&request).then(|| hyper::upgrade::on(&mut request));
                let begin = |client| {
                    ClientTunnel::begin(&mut request, TunnelEntry::Api, &target)
                        .map(|websocket| (websocket, client))
                };
                let websocket = match client.map(begin).transpose() {
                    Ok(websocket) => websocket,
                    Err(error) => {
                        return ApiError::new(ApiCode::Overloaded, error.to_string())
                            .into_response();
                    }
                };
                match self
                    .invoke(&target, WantedMethod::Path(&method), request)
                    .await
                {
                    Ok(mut response) => {
                        internal_headers::show_type(response.headers_mut());
                        match websocket {
                            Some((websocket, client)) => {
                                websocket.join(client, response, &self.inner.tasks)
                            }
                            None => response.map(|body| body.holding(place)),
                        }
                    }
                    Err(error) => error.into_response(),
                }
            }
        }
    }

    /// Calls `method` of `target` with the headers, query and body of `request`. The answer may
    /// contain [`internal_headers`], which the caller must remove.
    ///
    /// # Errors
    ///
    /// The method or the body is refused, the callee is not found or denies the call, or there is
    /// no answer. An answer of the callee is `Ok` with any status. [`ApiError::is_unsent`] says
    /// whether the request can safely be sent again.
    pub async fn invoke(
        &self,
        target: &str,
        method: WantedMethod<'_>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let failed = |why: &dyn std::fmt::Display| ApiError::invoke(target, why);
        let method = InvokedMethod::read(method).map_err(|why| invalid_method(target, &why))?;
        if request.method() == Method::CONNECT {
            return Err(failed(&"the method CONNECT cannot be invoked"));
        }
        if request.body().is_declared_too_large() {
            request.body_mut().discard().await;
            return Err(failed(&BodyError::TooLarge));
        }
        *request.uri_mut() = uri(&method, request.uri().query()).map_err(|why| failed(&why))?;
        let (version, events) = (request.version(), headers::wants_events(request.headers()));
        let timeout = StartTimeout::of(request.headers());
        let call = InvokeRequest {
            origin: self.origin,
            target,
            method: &method.path,
            name: method.name.as_deref(),
            key: request.headers_mut().remove(&HASH_KEY),
            timeout,
            until: None,
            is_opened: request.extensions().get::<OpenedCallback>().is_some(),
        };
        headers::towards_app(request.headers_mut());
        let asked = request.method().clone();
        // Resiliency policies do not apply to websockets.
        let policies = Some(ResourcePart::Resiliency).filter(|_| !tunnel::is_tunnel(&request));
        let watch = self.watch(target, &method.path, request.headers());
        let answer = match policies.and_then(|part| self.inner.resolver.resources.with(part)) {
            None => self
                .send(&call, Some(&DEFAULT_LOOKUP_RETRY), request)
                .await
                .map_err(ApiError::from),
            Some(resources) => Box::pin(self.send_guarded(&resources, call, request)).await,
        };
        // The message names the target.
        let has_secret = shown_target(target) != target;
        watch.end(status_of(&answer).map_err(|error| {
            if has_secret {
                error.code.as_str()
            } else {
                &*error.message
            }
        }));
        let mut response = answer?;
        headers::answer_to(&asked, response.headers_mut());
        // The HTTP version of the connection to the callee means nothing to the caller.
        *response.version_mut() = http::Version::HTTP_11;
        if events && response.status().is_success() {
            headers::mark_events(response.headers_mut(), version);
        }
        Ok(response)
    }

    /// Connects with an instance of `target`, and sends it nothing.
    ///
    /// # Errors
    ///
    /// The target is not found, does not admit this caller (403), or accepts no connection.
    pub async fn reach(&self, target: &str) -> Result<(), ApiError> {
        let timeout = StartTimeout::of(&HeaderMap::new());
        let call = InvokeRequest {
            origin: self.origin,
            timeout,
            ..InvokeRequest::without_key(target)
        };
        let found = self.search(&call).find(None).await?;
        match matches!(found, CalleeLocation::Local) && !self.inner.local.channel.is_initialized() {
            true => Err(call.failure(&LocalError::NoApp).into()),
            false => Ok(()),
        }
    }

    /// Finds the callee and sends it the request once. `lookup_retry` applies only to a request
    /// whose length is known.
    pub(crate) async fn send(
        &self,
        call: &InvokeRequest<'_>,
        lookup_retry: Option<&RetryPolicy>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, CallFailure> {
        let lookup_retry = lookup_retry.filter(|_| request.body().known_length().is_some());
        let destination = self.search(call).find(lookup_retry).await?;
        if let CalleeLocation::Local | CalleeLocation::Node(_) = destination {
            internal_headers::add(&mut request, call.name);
            if call.is_opened {
                request
                    .headers_mut()
                    .insert(internal_headers::OPENED, HeaderValue::from_static("1"));
            }
            if call.timeout.is_none() {
                request
                    .headers_mut()
                    .insert(internal_headers::AT_ONCE, HeaderValue::from_static("1"));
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
                let answered = Box::pin(self.call_elsewhere(
                    call,
                    CallKind::Unary,
                    lookup_retry,
                    node,
                    request,
                ))
                .await;
                answered.map_err(|why| call.unanswered(why))
            }
            CalleeLocation::Url(url) => Box::pin(external.call_url(&url, request))
                .await
                .map_err(|error| call.external_fault(&error)),
            CalleeLocation::Endpoint(endpoint) => {
                Box::pin(external.call_endpoint(&endpoint, request))
                    .await
                    .map_err(|error| call.external_fault(&error))
            }
            CalleeLocation::Service(instance) => {
                self.inner
                    .local
                    .name_caller(call.origin, request.headers_mut(), call.target);
                identity::strip(request.headers_mut());
                Box::pin(self.call_instance(call, lookup_retry, instance, request)).await
            }
        }
    }

    /// Calls the app of another node. That node may refuse the call, because it stops or its app
    /// has ended, or it may close its connections before it has read the request. The request then
    /// goes to the instance that the next lookup finds, if [`RepeatableRequest`] allows it.
    pub(crate) async fn call_elsewhere(
        &self,
        call: &InvokeRequest<'_>,
        kind: CallKind,
        lookup_retry: Option<&RetryPolicy>,
        mut node: Arc<NodeConnection>,
        request: Request<Body>,
    ) -> Result<Response<Body>, UnansweredCall> {
        let mut request = RepeatableRequest::of(request, lookup_retry);
        loop {
            let error = match self
                .call_node(&node, call.target, kind, request.next())
                .await
            {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let is_away = matches!(error, LocalError::Away(_));
            let is_unread = is_away
                || matches!(
                    error,
                    LocalError::Node(SendError::NotSent(_) | SendError::Dial(_))
                );
            let is_lost = matches!(error, LocalError::Node(SendError::Lost(_)));
            if is_unread || is_lost {
                node.eject();
            }
            if !request.repeats(is_unread, is_lost) {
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
                    let answered = match kind {
                        CallKind::Unary => self.inner.local.call(call.origin, request.next()).await,
                        CallKind::Streaming => self.inner.local.pass(request.next()).await,
                    };
                    return answered.map_err(UnansweredCall::Failed);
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
    ) -> Result<Response<Body>, LocalError> {
        let remote = self.remote().ok_or(LocalError::NoApp)?;
        self.inner
            .local
            .name_caller(self.origin, request.headers_mut(), target);
        self.counted().ask(target, kind);
        let begun = clock::monotonic();
        let answered = match kind {
            CallKind::Unary => remote.call(node, request).await,
            CallKind::Streaming => remote.pass(node, request).await,
        };
        let answer = answer_of_app(answered.map_err(LocalError::Node)?)?;
        self.counted().answered(
            target,
            kind,
            answer.status(),
            clock::monotonic().saturating_since(begun),
        );
        Ok(answer)
    }

    /// Calls an instance of a service, and others after it as [`RepeatableRequest`] allows.
    async fn call_instance(
        &self,
        call: &InvokeRequest<'_>,
        lookup_retry: Option<&RetryPolicy>,
        mut instance: CalledInstance,
        request: Request<Body>,
    ) -> Result<Response<Body>, CallFailure> {
        // While the caller still sends its body, the instance may not be the reason for a late
        // answer.
        let until = call
            .until
            .filter(|_| request.body().length_in_memory().is_some());
        let mut request = RepeatableRequest::of(request, lookup_retry);
        loop {
            let error = match instance
                .call(&self.inner.external, request.next(), until)
                .await
            {
                Ok(mut answer) => {
                    if self.origin == CallOrigin::Ingress {
                        crate::redirects::remove_address(answer.headers_mut(), instance.url());
                    }
                    return Ok(answer);
                }
                Err(error) => error,
            };
            let external::Error::Send(sent) = &error else {
                return Err(call.external_fault(&error));
            };
            let is_unread = matches!(
                sent,
                SendError::NotSent(_) | SendError::Busy(_) | SendError::Dial(_)
            );
            if !request.repeats(is_unread, matches!(sent, SendError::Lost(_))) {
                return Err(call.external_fault(&error));
            }
            match self.search(call).find(lookup_retry).await? {
                CalleeLocation::Service(next) => instance = next,
                CalleeLocation::Local
                | CalleeLocation::Node(_)
                | CalleeLocation::Url(_)
                | CalleeLocation::Endpoint(_) => return Err(call.external_fault(&error)),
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
    pub(crate) fn watch<'a>(
        &'a self,
        target: &'a str,
        method: &str,
        headers: &HeaderMap,
    ) -> CallWatch<'a> {
        let local = &self.inner.local;
        let caller = match self.origin {
            CallOrigin::App => local.app_id.as_str(),
            CallOrigin::Ingress => identity::INGRESS_APP,
        };
        let shown = shown_target(target);
        let method = if shown == target { method } else { "" };
        local
            .channel
            .stats()
            .invocation((local.namespace.as_str(), caller), shown, method, headers)
    }

    pub(crate) fn local_app(&self) -> &LocalApp {
        &self.inner.local
    }

    pub(crate) fn remote(&self) -> Option<&RemoteApps> {
        self.inner.resolver.remote.get()
    }
}

/// The target as readers of the statistics may see it. A URL may have a password or a key, so only
/// its host is shown.
fn shown_target(target: &str) -> &str {
    let Some((_scheme, rest)) = target.split_once("://") else {
        return target;
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}

#[cfg(test)]
mod tests;
