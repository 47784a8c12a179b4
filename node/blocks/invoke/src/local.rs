//! This node's own app as a callee. Every call that ends at it passes here: from the app itself,
//! from the ingress, from other nodes, and from clients that found it in the registry.
//!
//! It applies the app's access list and middleware pipeline, and refuses calls of *callbacks*, the
//! paths that only the app's own node may call (`callbacks.rs`).

use std::sync::Arc;

use callboard_app::caller::CALLER_APP_ID;
use callboard_app::{AppChannel, Error as AppError, RouteAccess};
use callboard_config::Config;
use callboard_http::body::{Body, Error as BodyError};
use callboard_http::error_text;
use callboard_http::grpc::headers::add_binary_trace;
use callboard_http::internal_headers;
use callboard_policy::access::{CalledOperation, CallerIdentity, DEFAULT_TRUST_DOMAIN};
use callboard_policy::verb_readings::{MAX_OTHER_VERBS, other_verbs};
use callboard_resources::middleware::{PipelineRun, run_pipeline};
use callboard_resources::{LiveResources, ResourcePart};
use callboard_telemetry::stats::response_status;
use callboard_telemetry::traces::span;
use callboard_telemetry::traces::span::Span;
use http::{HeaderMap, Request, Response};

use super::callbacks::{refusal, refuse_callback};
use super::failure::InClusterError;
use super::headers::{self, CallParties, value_or_empty};
use super::request::CallOrigin;
use super::{access, identity, redirects};
use crate::metrics::InvocationMetrics;

/// The app of this node: its name, its channel, and its access control.
pub struct LocalApp {
    pub app_id: String,
    pub namespace: String,
    pub channel: AppChannel,
    resources: Arc<LiveResources>,
    pub speaks_grpc: bool,
    /// The largest gRPC message that is read as a whole, in bytes.
    max_message: u64,
    /// Caller and callee when the app calls itself.
    parties: CallParties,
    /// The metrics of its calls to and from other nodes, and of its access list.
    pub metrics: InvocationMetrics,
}

impl LocalApp {
    pub fn new(config: &Config, channel: AppChannel, resources: Arc<LiveResources>) -> Self {
        let app_id = config.app_id.clone();
        let namespace = config.namespace.clone();

        Self {
            parties: CallParties {
                caller: value_or_empty(&app_id),
                caller_namespace: value_or_empty(&namespace),
                callee: value_or_empty(&app_id),
            },
            app_id,
            namespace,
            channel,
            resources,
            speaks_grpc: config
                .app
                .as_ref()
                .is_some_and(|app| app.protocol.is_grpc()),
            max_message: config.http.max_body,
            metrics: InvocationMetrics::new(&config.metrics),
        }
    }

    /// Invokes the app for a caller on this node. Only the ingress must pass the access list.
    pub async fn call(
        &self,
        origin: CallOrigin,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, InClusterError> {
        if !self.channel.is_initialized() {
            return Err(InClusterError::NoApp);
        }

        if origin == CallOrigin::Ingress {
            self.set_caller_headers(origin, request.headers_mut(), &self.app_id);
            if let Some(reason) = self.denial_reason(&request) {
                return Err(InClusterError::Denied(reason));
            }
            identity::remove_trust_domain(request.headers_mut());
        } else {
            headers::set_parties(request.headers_mut(), &self.parties);
        }

        let access = route_access(request.headers());
        self.forward_to_app(access, self.buffer_for_grpc(request).await?)
            .await
    }

    /// Passes a call from outside this node to the app. The caller of this function must have
    /// checked the access list.
    pub async fn receive(
        &self,
        access: RouteAccess,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, InClusterError> {
        if !self.channel.is_initialized() {
            return Err(InClusterError::NoApp);
        }
        if request.body().is_declared_too_large() {
            // Refuse it up front, or the app would get the first part of the body.
            request.body_mut().discard().await;
            return Err(AppError::Invalid(BodyError::TooLarge.to_string()).into());
        }

        let is_proxied = request
            .headers_mut()
            .remove(internal_headers::PROXIED)
            .is_some();
        if is_proxied {
            return self.proxy_grpc(request).await;
        }
        self.forward_to_app(access, self.buffer_for_grpc(request).await?)
            .await
    }

    /// Returns the reason if the access list denies the request. An app may always call its own
    /// instances.
    pub fn denial_reason<B>(&self, request: &Request<B>) -> Option<String> {
        let resources = self.resources.current_with(ResourcePart::AccessControl)?;
        let list = resources.configuration.access.as_ref()?;
        let caller = identity::from_request(request);
        if caller
            .as_ref()
            .is_some_and(|caller| self.is_itself(caller, &resources.configuration.trust_domain))
        {
            return None;
        }

        let is_proxied = request.headers().contains_key(internal_headers::PROXIED);
        let path = request.uri().path();
        let method = if is_proxied {
            Ok(path.into())
        } else {
            internal_headers::method(request.headers(), request.uri())
        };
        let method = method.unwrap_or_default();
        let method = String::from_utf8_lossy(&method);
        let method = method.trim_matches('/');

        let allows = |operation: CalledOperation<'_>| list.allows(caller.as_ref(), operation);
        let is_allowed = if self.speaks_grpc {
            (!is_proxied || access::is_plain_grpc_method(path))
                && access::allows_grpc(method, allows)
        } else {
            let verb = request.method().as_str();
            // A framework may let a header or the query override the verb, so all must be allowed.
            let alternative_verbs = other_verbs(
                verb,
                request.headers(),
                request.uri().query().unwrap_or_default(),
            );
            alternative_verbs.len() <= MAX_OTHER_VERBS
                && alternative_verbs
                    .iter()
                    .map(String::as_str)
                    .chain([verb])
                    .all(|verb| access::allows_http(verb, path, allows))
        };

        self.metrics.record_decision(
            caller.as_ref(),
            list.has_policy_for(caller.as_ref()),
            is_allowed,
        );
        if is_allowed {
            return None;
        }

        let caller = caller.map(|caller| caller.to_string()).unwrap_or_default();
        let verb = if is_proxied {
            "NONE"
        } else {
            request.method().as_str()
        };
        tracing::debug!(caller, %method, verb, "access control denies a call");
        Some(format!(
            "access control policy has denied access to id: {caller} operation: {method} verb: \
             {verb}"
        ))
    }

    /// Whether the caller is another instance of this app.
    fn is_itself(&self, caller: &CallerIdentity, trust_domain: &str) -> bool {
        caller.app_id == self.app_id
            && caller.namespace == self.namespace
            && caller.trust_domain == trust_domain
    }

    /// Writes the headers for another node: caller, callee and trust domain. The callee is named
    /// without its namespace.
    pub fn set_caller_headers(&self, origin: CallOrigin, headers: &mut HeaderMap, target: &str) {
        let callee = value_or_empty(target.split('.').next().unwrap_or(target));
        let caller = match origin {
            CallOrigin::App => self.parties.caller.clone(),
            CallOrigin::Ingress => identity::INGRESS,
        };
        headers::set_parties(
            headers,
            &CallParties {
                callee,
                caller,
                ..self.parties.clone()
            },
        );

        let resources = self.resources.current_with(ResourcePart::AccessControl);
        let trust_domain = resources
            .as_ref()
            .map(|resources| resources.configuration.trust_domain.as_str());
        identity::set_trust_domain(headers, trust_domain.unwrap_or(DEFAULT_TRUST_DOMAIN));
    }

    /// Buffers the body if the app speaks gRPC, because such an app receives it in one message.
    async fn buffer_for_grpc(
        &self,
        request: Request<Body>,
    ) -> Result<Request<Body>, InClusterError> {
        if !self.speaks_grpc {
            return Ok(request);
        }

        let (head, body) = request.into_parts();
        match body.collect_request(self.max_message).await {
            Ok(whole) => Ok(Request::from_parts(head, Body::full(whole))),
            Err(BodyError::NoMemory(full)) => Err(InClusterError::NoMemory(full)),
            Err(error) => Err(AppError::Invalid(error.to_string()).into()),
        }
    }

    /// Begins the app's middleware pipeline, and only then refuses callbacks, because a route alias
    /// in the pipeline may change the path.
    async fn admit(
        &self,
        mut request: Request<Body>,
    ) -> Result<(Option<PipelineRun>, Request<Body>), InClusterError> {
        let run = self.channel.pipeline(&mut request);
        let (head, body) = request.into_parts();
        refuse_callback(&self.channel, &head, body.known_length()).await?;
        Ok((run, Request::from_parts(head, body)))
    }

    async fn forward_to_app(
        &self,
        access: RouteAccess,
        request: Request<Body>,
    ) -> Result<Response<Body>, InClusterError> {
        let original_uri = request.uri().clone();
        let is_for_ingress = is_from_ingress(request.headers());
        let (run, mut request) = self.admit(request).await?;

        let app_id = &self.app_id;
        let span_name = |path: &str| format!("CallLocal/{app_id}/{}", path.trim_start_matches('/'));
        let mut span = self.start_span(&mut request, span_name);
        let watch =
            self.channel
                .stats()
                .app_invocation(app_id, request.uri().path(), request.headers());

        let mut response = run_pipeline(run, request, Body::full, |request| {
            self.channel.forward_with(access, request)
        })
        .await;
        span.set_outcome(&response);
        let error_text = error_text::peek(response.as_mut().ok()).await;
        watch.end_with_body(response_status(&response), &error_text);

        match response {
            Err(AppError::Forbidden) => Err(refusal(original_uri.path())),
            Ok(mut response) if is_for_ingress => {
                redirects::remove_address(response.headers_mut(), self.channel.authority());
                Ok(response)
            }
            response => Ok(response?),
        }
    }

    /// Passes a gRPC call of any service to this node's app.
    pub async fn proxy_grpc(
        &self,
        request: Request<Body>,
    ) -> Result<Response<Body>, InClusterError> {
        // The caller's node checks this too, but it may be an enrolled gateway.
        if access::is_callback_method(request.uri().path()) {
            return Err(InClusterError::Denied(access::CALLBACK_REFUSAL.to_owned()));
        }

        // An HTTP app that speaks h2c gets such calls, too, so its pipeline and callbacks must be
        // considered.
        let (run, mut request) = self.admit(request).await?;
        let span = self.start_span(&mut request, str::to_owned);
        let watch = self.channel.stats().app_invocation(
            &self.app_id,
            request.uri().path(),
            request.headers(),
        );
        add_binary_trace(request.headers_mut());

        let response = run_pipeline(run, request, Body::full, |request| {
            self.channel.proxy(request, span)
        })
        .await;
        watch.end(response_status(&response));
        Ok(response?)
    }

    /// Starts the span for a call to this node's app. `name` derives its name from the path.
    fn start_span(&self, request: &mut Request<Body>, name: impl FnOnce(&str) -> String) -> Span {
        let uri = request.uri().clone();
        let mut span = Span::child(request.headers_mut(), span::SpanKind::Server, || {
            name(uri.path())
        });
        span.set_attribute("rpc.service", "ServiceInvocation");
        span.set_attribute(
            "dapr.api",
            format_args!("{} {}", request.method(), request.uri().path()),
        );
        span.set_attribute("dapr.protocol", "http");
        span.set_attribute(
            "dapr.invoke_method",
            request.uri().path().trim_start_matches('/'),
        );
        span.set_attribute("http.request.method", request.method());
        span.set_attribute("url.path", request.uri().path());
        span
    }
}

/// Returns the routes that the caller of a request may reach. The caller's node has written these
/// headers.
pub fn route_access(headers: &HeaderMap) -> RouteAccess {
    if is_from_ingress(headers) && !headers.contains_key(internal_headers::CALLBACK_ALLOWED) {
        RouteAccess::WithoutCallbacks
    } else {
        RouteAccess::All
    }
}

fn is_from_ingress(headers: &HeaderMap) -> bool {
    headers.get(CALLER_APP_ID) == Some(&identity::INGRESS)
}
