//! Implements `Outside`, the trait through which the flow of an API proxy does all its I/O, because
//! the crate that runs flows has none.
//!
//! This file sends outbound calls: to servers, apps, services, actors and other proxies. It keeps
//! clients away from an app's *callbacks*, the paths that only its node may call. `bodies` reads
//! bodies into memory, `script_steps` runs scripts, and `cache` and `message_log` serve the
//! policies for caching and logging.

mod bodies;
mod cache;
mod message_log;
mod script_steps;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use super::context::IngressContext;
use bytes::Bytes;
use callboard_app::callback_paths;
use callboard_app::method::{InvokedMethod, RequestedMethod};
use callboard_app::response;
use callboard_app::response::AppResponse;
use callboard_base::clock;
use callboard_base::compute::ComputePool;
use callboard_base::held::{BodyOrigin, HeldMemory};
use callboard_base::tasks::TaskKind;
use callboard_config::INGRESS_APP;
use callboard_http::body::Body;
use callboard_http::client::http1::{ALWAYS_OPEN, SendError};
use callboard_http::client::net::DialError;
use callboard_http::client::tls;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::error_text;
use callboard_http::streams::{self, StreamEntry, StreamUser};
use callboard_http::tunnel::ClientTunnel;
use callboard_http::{internal_headers, tunnel};
use callboard_ingress_core::directory::ClientDirectory;
use callboard_ingress_core::fault::FlowFault;
use callboard_ingress_core::flow::ClientRequest;
use callboard_ingress_core::message::{HttpMessage, MessageContent, PathSuffix, strip_connection};
use callboard_ingress_core::outside::tokens::{
    StoredToken, TokenFreshness, TokenStore, TokenStoreUnavailable, TokenWrite,
};
use callboard_ingress_core::outside::{
    CallDestination, CallError, KeyValueMapError, MapEntry, OutboundCall, Outside, ProxyChoice,
    QuotaRequest, QuotaResponse, ResponseUse, ScopedKey,
};
use callboard_ingress_core::routing::RoutedEndpoint;
use callboard_ingress_core::variable::FlowValue;
use callboard_ingress_core::variable::context::ClientFacts;
use callboard_invoke::callbacks;
use callboard_policy::path_readings::AmbiguousPath;
use callboard_util::human::failed_response;
use callboard_util::work::WorkMemory;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_LENGTH, HOST, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body::Body as HttpBody;
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;

use super::pace::{IdleLimit, UploadProgress, WatchedUpload};
use super::scripts::ScriptLease;
use super::spans::{self, TraceHeaders};
use super::{Ingress, ServedProxies, egress};

/// The maximum nesting depth of proxies that call each other on one node.
const MAX_DEPTH: u8 = 3;
/// The maximum number of times that a request may pass an ingress of this cluster.
pub const MAX_HOPS: u32 = 8;
/// The header that counts how often a request has passed an ingress.
pub const HOPS: HeaderName = HeaderName::from_static("x-callboard-hops");
/// The maximum number of bytes drained from an unused response in order to reuse its connection.
const MAX_DRAIN_BYTES: usize = 1 << 20;

/// The node's implementation of `Outside` for one request: all I/O that its flow can do.
pub struct RequestOutside {
    pub ingress: Arc<Ingress>,
    pub served: Arc<ServedProxies>,
    pub client: ClientFacts,
    /// The share of the compute pool that this request uses: `proxy/`, followed by the name of the
    /// proxy that the client called.
    pub compute_share: String,
    /// How many proxies have called each other for this request.
    pub depth: u8,
    pub hops: u32,
    /// The trace that the calls of this request belong to.
    pub trace: TraceHeaders,
    /// Why the last call has failed. The client does not learn that, but operators do.
    pub last_failure: Mutex<Option<String>>,
    /// The client's body, if no policy reads it.
    pub request_body: Mutex<Option<Body>>,
    /// The target's body, if no policy reads it.
    pub response_body: Mutex<Option<Body>>,
    /// The client's connection, if it wants a websocket. It is ready as soon as the response is
    /// sent.
    pub websocket: Mutex<Option<OnUpgrade>>,
    /// The memory for the bodies that the flow has read.
    pub memory: Mutex<Vec<Arc<HeldMemory>>>,
    /// The additional memory that those bodies need after decompression.
    pub decompression_memory: Mutex<Vec<WorkMemory>>,
    /// The process that holds the objects which scripts have stored for later steps.
    pub script: Mutex<Option<ScriptLease>>,
}

impl Outside for RequestOutside {
    async fn send(&self, mut call: OutboundCall) -> Result<HttpMessage, CallError> {
        match call.response {
            ResponseUse::Detached => self.send_detached(call).await,
            ResponseUse::Whole(limit) => {
                let timeout = call.timeout;
                let idle_timeout = call.idle_timeout;
                let progress = self.watch_upload(&call);

                let whole = async {
                    let (head, body) = progress
                        .wait(idle_timeout, self.exchange(&mut call))
                        .await?
                        .into_parts();
                    let body = match body.as_full() {
                        Some(_) => body,
                        None => IdleLimit::wrap(body, idle_timeout),
                    };

                    let mut message = message_from_head(head, call.message.verb == "HEAD");
                    let body = self
                        .read_body(body, &mut message.headers, limit)
                        .await
                        .map_err(bodies::response_body_error)?;
                    if !body.is_empty() {
                        message.content = MessageContent::Whole(body);
                    }
                    Ok(message)
                };

                tokio::time::timeout(timeout, whole)
                    .await
                    .unwrap_or_else(|_| Err(progress.timeout_error()))
            }
            ResponseUse::Streamed => {
                let progress = self.watch_upload(&call);
                let timeout = call.timeout;
                let idle_timeout = call.idle_timeout;

                let waiting = progress.wait(idle_timeout, self.exchange_for_client(&mut call));
                let response = tokio::time::timeout(timeout, waiting).await;
                let (head, body) = response
                    .unwrap_or_else(|_| Err(progress.timeout_error()))?
                    .into_parts();

                let mut message = message_from_head(head, call.message.verb == "HEAD");
                match body.as_full().cloned() {
                    Some(whole) if whole.is_empty() => {}
                    Some(whole) => message.content = MessageContent::Whole(whole),
                    None => {
                        *self.response_body.lock() = Some(IdleLimit::wrap(body, call.idle_timeout));
                        message.content = MessageContent::Streamed;
                    }
                }
                Ok(message)
            }
        }
    }

    async fn read_response(
        &self,
        response: HttpMessage,
        limit: u64,
        timeout: Duration,
    ) -> Result<HttpMessage, CallError> {
        let whole = self.buffer_response(response, limit);
        tokio::time::timeout(timeout, whole)
            .await
            .unwrap_or(Err(CallError::Timeout))
    }

    fn directory(&self) -> &ClientDirectory {
        &self.served.directory
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn count_quota(&self, request: QuotaRequest) -> QuotaResponse {
        self.ingress.context.quotas.count(request).await
    }

    fn cached(&self, key: &ScopedKey) -> Option<FlowValue> {
        self.ingress.caches.memory.cached(&key.cache_id())
    }

    fn put_in_cache(&self, key: ScopedKey, value: FlowValue, time_to_live: Duration) {
        self.ingress
            .caches
            .memory
            .cache(key.cache_id(), value, time_to_live);
    }

    async fn map_value(&self, entry: &MapEntry) -> Result<Option<String>, KeyValueMapError> {
        let environment = &self.served.environment.settings.name;
        match self.ingress.maps.read(environment, &entry.key).await {
            Ok(Some(written)) => Ok(written),
            Ok(None) => self.initial_map_value(entry),
            // The initial value from the environment or the bundle is better than an error.
            Err(error) => match self.initial_map_value(entry)? {
                Some(initial) => Ok(Some(initial)),
                None => Err(error),
            },
        }
    }

    async fn set_map_value(
        &self,
        entry: MapEntry,
        value: Option<String>,
    ) -> Result<(), KeyValueMapError> {
        // A deletion is stored only if it must hide an initial value. Otherwise the key is reset.
        let must_be_stored = value.is_some() || self.initial_map_value(&entry) != Ok(None);
        self.ingress
            .maps
            .write(
                &self.served.environment.settings.name,
                entry.key,
                must_be_stored.then_some(value),
            )
            .await
    }
}

impl TokenStore for RequestOutside {
    async fn read_token(
        &self,
        key: &str,
        freshness: TokenFreshness,
    ) -> Result<Option<StoredToken>, TokenStoreUnavailable> {
        self.ingress
            .oauth_tokens
            .read(&self.served.environment.settings.name, key, freshness)
            .await
    }

    async fn write_token(&self, write: TokenWrite) -> Result<bool, TokenStoreUnavailable> {
        self.ingress
            .oauth_tokens
            .write(&self.served.environment.settings.name, write)
            .await
    }
}

impl RequestOutside {
    pub fn new(
        ingress: Arc<Ingress>,
        served: Arc<ServedProxies>,
        client: ClientFacts,
        compute_share: String,
        hops: u32,
    ) -> Self {
        Self {
            ingress,
            served,
            client,
            compute_share,
            depth: 0,
            hops,
            trace: TraceHeaders::default(),
            last_failure: Mutex::default(),
            request_body: Mutex::default(),
            response_body: Mutex::default(),
            websocket: Mutex::default(),
            memory: Mutex::default(),
            decompression_memory: Mutex::default(),
            script: Mutex::default(),
        }
    }

    pub fn compute(&self) -> &ComputePool {
        self.ingress.context.tasks.external_compute()
    }

    /// Returns the value of a map entry that no flow has written.
    ///
    /// Fails if the value refers to a secret that this node does not have.
    fn initial_map_value(&self, entry: &MapEntry) -> Result<Option<String>, KeyValueMapError> {
        let settings = &self.served.environment.settings;
        let organization = &self.served.organization.content;
        if let Some(value) = organization.map_value(&settings.name, &entry.key) {
            return Ok(Some(value.to_owned()));
        }

        let maps = &settings.key_value_maps;
        let configured = maps
            .get(&entry.key.store)
            .and_then(|map| map.get(&entry.key.key));
        let Some(configured) = configured else {
            return Ok(entry.initial.clone());
        };

        let text = configured.text().ok_or(KeyValueMapError::MissingSecret)?;
        Ok(Some(text.to_owned()))
    }

    /// Watches the progress of the client's body, if this call sends it.
    fn watch_upload(&self, call: &OutboundCall) -> UploadProgress {
        let progress = UploadProgress::default();
        if call.message.content == MessageContent::Streamed
            && let Some(body) = self.request_body.lock().as_mut()
        {
            *body = Body::stream(WatchedUpload {
                body: std::mem::take(body),
                progress: progress.clone(),
            });
        }
        progress
    }

    /// Refuses a callee in the cluster that a client may have chosen, unless the environment allows
    /// it.
    fn check_destination(&self, call: &OutboundCall) -> Result<(), CallError> {
        let rules = &self.served.environment.settings.allowed_private_hosts;
        match call.is_trusted || egress::is_allowed_in_cluster(rules, &call.destination) {
            true => Ok(()),
            false => Err(CallError::Refused(
                "a client may not choose what is called in the cluster".to_owned(),
            )),
        }
    }

    /// Connects to the callee without sending a request.
    async fn check_reachable(&self, call: &OutboundCall) -> Result<(), CallError> {
        self.check_destination(call)?;

        match &call.destination {
            CallDestination::Http { .. } => {
                let server = self
                    .ingress
                    .client
                    .server(call, &self.served.environment)
                    .await?;
                server.pool.ensure_connected().await.map_err(map_send_error)
            }
            CallDestination::App(name) | CallDestination::Service(name) => {
                match self.ingress.context.invoker.check_reachable(name).await {
                    // The service refuses this caller. This is a response, as in `call_cluster`.
                    Err(error) if error.status == StatusCode::FORBIDDEN => Ok(()),
                    result => {
                        result.map_err(|error| CallError::Unreachable(error.message.into_owned()))
                    }
                }
            }
            CallDestination::Actor { .. } | CallDestination::Proxy(_) => Ok(()),
        }
    }

    /// Like [`Self::exchange`], for a response that streams to the client.
    async fn exchange_for_client(
        &self,
        call: &mut OutboundCall,
    ) -> Result<Response<Body>, CallError> {
        let response = self.exchange(call).await?;
        // Another proxy has admitted its own stream.
        if !streams::is_event_stream(&response)
            || matches!(call.destination, CallDestination::Proxy(_))
        {
            return Ok(response);
        }

        let verb = Method::from_bytes(call.message.verb.as_bytes()).unwrap_or_default();
        let admitted = self.stream_user().admit_events(&verb, response);
        admitted.map_err(|refusal| match refusal.code == ApiCode::OutcomeUnknown {
            true => CallError::Broken(refusal.message.into_owned()),
            false => CallError::Refused(refusal.message.into_owned()),
        })
    }

    fn stream_user(&self) -> StreamUser<'_> {
        StreamUser {
            entry: StreamEntry::Public,
            name: &self.client.ip,
            problems: self.ingress.context.tasks.problems(),
        }
    }

    /// Sends the request, and waits for the head of the response. Records a failure for operators.
    async fn exchange(&self, call: &mut OutboundCall) -> Result<Response<Body>, CallError> {
        self.trace.add_to(&mut call.message.headers);
        // The calls of apps and actors are counted where they are routed.
        let server = match &call.destination {
            CallDestination::Http { host, port, .. } => Some(format!("{host}:{port}")),
            CallDestination::App(_)
            | CallDestination::Service(_)
            | CallDestination::Actor { .. }
            | CallDestination::Proxy(_) => None,
        };
        let IngressContext {
            stats, namespace, ..
        } = &self.ingress.context;
        // The path is left out, because it may contain a key.
        let watch = server.as_ref().map(|server| {
            stats.invocation((namespace, INGRESS_APP), server, "", &call.message.headers)
        });

        let mut response = self.call_destination(call).await;
        // The error page of a server is not quoted, because it may repeat the path.
        let of_cluster = response.as_mut().ok().filter(|_| server.is_none());
        let error_text = error_text::peek(of_cluster).await;
        let failure = match &response {
            Ok(response) if !response.status().is_server_error() => None,
            Ok(response) => Some(failed_response(response.status(), &error_text)),
            Err(CallError::Unreachable(cause) | CallError::Handshake { detail: cause, .. }) => {
                Some(cause.clone())
            }
            Err(error) => Some(error.to_string()),
        };

        if let Some(watch) = watch {
            watch.end(failure.as_ref().map_or(Ok(StatusCode::OK), Err));
        }
        *self.last_failure.lock() = failure;
        response
    }

    async fn call_destination(&self, call: &mut OutboundCall) -> Result<Response<Body>, CallError> {
        self.check_destination(call)?;

        match &call.destination {
            CallDestination::Http { .. } => self.call_server(call).await,
            CallDestination::App(_) | CallDestination::Service(_) => self.call_cluster(call).await,
            CallDestination::Actor { .. }
                if callback_paths::fires_reminder_or_timer(&call.message.path)
                    || (callback_paths::is_inherited_method(&call.message.path)
                        && !call.opens_callback) =>
            {
                Ok(closed_path_response())
            }
            CallDestination::Actor { kind, id } => {
                let kind = kind.clone();
                let id = id.clone();
                let actors = &self.ingress.context.actors;

                let mut request = self.build_request(&mut call.message)?;
                // With this mark, the call cannot reach the actor methods that receive events.
                if !call.opens_callback {
                    request.headers_mut().insert(
                        internal_headers::EVENT_METHODS_DENIED,
                        HeaderValue::from_static("1"),
                    );
                }

                Ok(actors(kind, id, request).await)
            }
            CallDestination::Proxy(choice) => {
                let choice = choice.clone();
                self.call_proxy(&choice, call).await
            }
        }
    }

    /// Calls an HTTP server, or opens a websocket to it.
    async fn call_server(&self, call: &mut OutboundCall) -> Result<Response<Body>, CallError> {
        let client = &self.ingress.client;
        let server = client.server(call, &self.served.environment).await?;
        if call.message.content == MessageContent::Streamed {
            // The body can be sent only once, so the node first makes sure that there is a
            // connection.
            server
                .pool
                .ensure_connected()
                .await
                .map_err(map_send_error)?;
        }

        let mut request = self.build_request(&mut call.message)?;
        let headers = request.headers_mut();
        if !headers.contains_key(HOST) {
            let host = HeaderValue::from_bytes(server.authority.as_bytes());
            headers.insert(
                HOST,
                host.map_err(|error| CallError::Refused(error.to_string()))?,
            );
        }
        headers.insert(HOPS, self.ingress.write_hops(self.hops + 1));

        let mut span = spans::begin_call_span(&mut request, &server.authority);
        if let Some(websocket) = self.begin_websocket(call, &mut request)? {
            let opened =
                tunnel::open(server.pool.address(), request, &self.ingress.context.tasks).await;
            span.set_outcome(&opened);
            return Ok(self.join_websocket(websocket, opened.map_err(map_send_error)?));
        }

        let sent = server.pool.send(request, ALWAYS_OPEN).await;
        span.set_outcome(&sent);
        let (head, mut exchange) = sent.map_err(map_send_error)?.into_parts();
        if call.response == ResponseUse::Streamed && streams::announces_events(&head.headers) {
            exchange.leave_pool();
        }
        Ok(Response::from_parts(
            head,
            response::stream_body(AppResponse::Http1(exchange)).await,
        ))
    }

    /// Begins a websocket to the target, if the client wants one and this call is for its response.
    fn begin_websocket(
        &self,
        call: &OutboundCall,
        request: &mut Request<Body>,
    ) -> Result<Option<ClientTunnel>, CallError> {
        if call.response != ResponseUse::Streamed || self.websocket.lock().is_none() {
            return Ok(None);
        }

        // An error here must not count as a failure of the server, or a load balancer would exclude
        // all its servers.
        ClientTunnel::begin(request, self.stream_user())
            .map(Some)
            .map_err(|refusal| CallError::Refused(refusal.message.into_owned()))
    }

    /// Connects the client to the server's websocket if `response` accepts the upgrade.
    ///
    /// The client's connection is taken only then, because a load balancer may have to try several
    /// servers.
    fn join_websocket(&self, websocket: ClientTunnel, response: Response<Body>) -> Response<Body> {
        let client = self
            .websocket
            .lock()
            .take_if(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS);
        match client {
            Some(client) => websocket.join(client, response, &self.ingress.context.tasks),
            None => response,
        }
    }

    /// Calls an app or a service of the registry.
    async fn call_cluster(&self, call: &mut OutboundCall) -> Result<Response<Body>, CallError> {
        // The invoker would refuse this path, too. But that would look like a failure of the app.
        InvokedMethod::parse(RequestedMethod::Path(&call.message.path))
            .map_err(|_| CallError::Path(AmbiguousPath))?;

        let mut request = self.build_request(&mut call.message)?;
        // Reserved paths and notifications are refused here, because the callee may have no node
        // that would do so. Its other callbacks are known only to its node, which refuses them.
        let is_notification = callback_paths::is_notification(
            request.method(),
            request.uri(),
            request.headers(),
            request.body().known_length(),
        );
        if callback_paths::is_reserved(&call.message.path, |_| true)
            || (is_notification && !call.opens_callback)
        {
            return Ok(closed_path_response());
        }

        if call.opens_callback {
            request.extensions_mut().insert(callbacks::OpenedCallback);
        }
        internal_headers::strip(request.headers_mut());
        request
            .headers_mut()
            .insert(HOPS, self.ingress.write_hops(self.hops + 1));

        let (CallDestination::App(name) | CallDestination::Service(name)) = &call.destination
        else {
            return Err(CallError::Refused(
                "this is neither an app nor a service".to_owned(),
            ));
        };

        let websocket = self.begin_websocket(call, &mut request)?;
        let invocation = self.ingress.context.invoker.invoke(
            name,
            RequestedMethod::Path(&call.message.path),
            request,
        );
        match Box::pin(invocation).await {
            Ok(mut response) => {
                internal_headers::prepare_for_http_caller(response.headers_mut());
                Ok(match websocket {
                    Some(websocket) => self.join_websocket(websocket, response),
                    None => response,
                })
            }
            // An access list denies the call, or it is a callback. This is a response, not a failed
            // call.
            Err(error) if error.status == StatusCode::FORBIDDEN => Ok(error.into_response()),
            Err(error) if error.code == ApiCode::Overloaded => {
                Err(CallError::Refused(error.message.into_owned()))
            }
            Err(ApiError {
                message,
                is_unsent: true,
                ..
            }) => Err(CallError::Unreachable(message.into_owned())),
            Err(ApiError { message, .. }) => Err(CallError::Broken(message.into_owned())),
        }
    }

    /// Runs another proxy of this node, with variables of its own.
    fn call_proxy<'a>(
        &'a self,
        choice: &'a ProxyChoice,
        call: &'a OutboundCall,
    ) -> BoxFuture<'a, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            if self.depth >= MAX_DEPTH {
                return Ok(fault_response(&circular_reference_fault()));
            }

            let (routed, suffix) = self.find_proxy(choice, call.message.path.clone())?;

            let mut message = call.message.clone();
            let inner = Self {
                depth: self.depth + 1,
                ..self.without_bodies()
            };
            if call.response == ResponseUse::Streamed {
                // The client gets the response of this proxy, so a websocket is for it, too.
                *inner.websocket.lock() = self.websocket.lock().take();
            }

            let is_streamed = message.content == MessageContent::Streamed;
            let body = if is_streamed {
                self.request_body.lock().take()
            } else {
                None
            };
            if let Some(body) = body {
                message.content = match inner
                    .accept_request_body(body, &mut message.headers, &routed)
                    .await
                {
                    Ok(content) => content,
                    Err(fault) => return Ok(fault_response(&fault)),
                };
            }

            if *choice != ProxyChoice::ByPath {
                let base = routed.entry().identity.base_path.trim_end_matches('/');
                message.path = format!("{base}{suffix}");
            }
            message.suffix = PathSuffix::OfClient(suffix.clone());
            message.own_query.clear();

            let client = ClientFacts {
                ip: "127.0.0.1".to_owned(),
                ..self.client.clone()
            };
            let request = ClientRequest {
                message,
                client,
                path_suffix: suffix,
                is_traced: false,
            };

            Ok(Arc::new(inner).run_flow(&routed, request).await)
        })
    }

    /// Returns the endpoint that `choice` selects, and the path suffix to pass to it.
    fn find_proxy(
        &self,
        choice: &ProxyChoice,
        path: String,
    ) -> Result<(RoutedEndpoint, String), CallError> {
        let table = &self.served.table;
        let found = match choice {
            ProxyChoice::Named { proxy, endpoint } => table
                .endpoint(proxy, endpoint)
                .map(|found| (found, path.clone())),
            ProxyChoice::Within { proxy, endpoint } => {
                table.endpoint(proxy, endpoint).map(|found| {
                    let suffix = found.suffix_in(&path).to_owned();
                    (found, suffix)
                })
            }
            ProxyChoice::ByPath => {
                let found = table.find("", &path).map_err(CallError::Path)?;
                found.map(|(found, suffix)| (found.clone(), suffix.to_owned()))
            }
        };

        found.ok_or_else(|| {
            let name = match choice {
                ProxyChoice::Named { proxy, .. } | ProxyChoice::Within { proxy, .. } => proxy,
                ProxyChoice::ByPath => &path,
            };
            CallError::Refused(format!("this ingress has no proxy {name}"))
        })
    }

    /// Sends a call in the background, and waits only until the server is reached.
    ///
    /// The future is boxed because the task that it spawns also sends a call.
    fn send_detached(
        &self,
        mut call: OutboundCall,
    ) -> BoxFuture<'_, Result<HttpMessage, CallError>> {
        Box::pin(async move {
            let server = format!("{:?}", call.destination);
            let deadline = clock::runtime() + call.timeout;
            let Some(slot) = self.ingress.detached.begin(&server) else {
                // Too many callouts are in flight. The flow does not need the response, so it
                // continues.
                return Ok(HttpMessage::response(StatusCode::OK));
            };

            let reached = tokio::time::timeout(
                call.connect_timeout.min(call.timeout),
                self.check_reachable(&call),
            )
            .await;
            reached.unwrap_or_else(|_| Err(CallError::Unreachable("timeout".to_owned())))?;

            let outside = self.without_bodies();
            // The request may end before this call, so the call's body is counted separately.
            let length = call.message.bytes().map_or(0, Bytes::len);
            let memory = HeldMemory::without_limit(BodyOrigin::External, length as u64);
            self.ingress
                .context
                .tasks
                .spawn(TaskKind::Work, "callout", async move {
                    let _held = (slot, memory);
                    let sent: BoxFuture<'_, _> = Box::pin(async {
                        // The response is read only to use its connection again.
                        let mut body = outside.exchange(&mut call).await?.into_body();
                        let mut remaining_bytes = MAX_DRAIN_BYTES;
                        while let Some(Ok(frame)) =
                            poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
                        {
                            remaining_bytes = remaining_bytes
                                .saturating_sub(frame.data_ref().map_or(0, Bytes::len));
                            if remaining_bytes == 0 {
                                break;
                            }
                        }
                        Ok::<_, CallError>(())
                    });

                    let sent = tokio::time::timeout_at(deadline, sent).await;
                    if let Err(error) = sent.unwrap_or(Err(CallError::Timeout)) {
                        tracing::debug!(%error, "a callout without a response has failed");
                        outside.ingress.detached.record_failure();
                    }
                });

            Ok(HttpMessage::response(StatusCode::OK))
        })
    }

    /// Returns a clone without the bodies, for another call of this request.
    pub fn without_bodies(&self) -> Self {
        let Self {
            ingress,
            served,
            client,
            compute_share,
            depth,
            hops,
            trace,
            ..
        } = self;
        let other = Self::new(
            ingress.clone(),
            served.clone(),
            client.clone(),
            compute_share.clone(),
            *hops,
        );

        Self {
            depth: *depth,
            trace: trace.clone(),
            ..other
        }
    }

    /// Builds the HTTP request for `message`, moving the headers out of it.
    fn build_request(&self, message: &mut HttpMessage) -> Result<Request<Body>, CallError> {
        let invalid = |part: &str| CallError::Refused(format!("{part} is not valid"));
        let separator = if message.query.is_empty() { "" } else { "?" };
        let target = format!("{}{separator}{}", message.path, message.query);

        let mut request = Request::new(match &message.content {
            MessageContent::Absent => Body::empty(),
            MessageContent::Whole(bytes) => Body::full(bytes.clone()),
            // Some receivers need the whole body in memory, so it is counted against the node's
            // limit.
            MessageContent::Streamed => {
                let memory = HeldMemory::for_unread_body(BodyOrigin::External);
                self.memory.lock().push(memory.clone());
                self.request_body
                    .lock()
                    .take()
                    .unwrap_or_default()
                    .counted(memory)
            }
        });

        *request.method_mut() = Method::from_bytes(message.verb.as_bytes())
            .map_err(|_| invalid(&format!("the verb {:?}", message.verb)))?;
        // The error omits the path: the client sees this text, and the path may contain keys.
        *request.uri_mut() = Uri::try_from(target).map_err(|_| invalid("the path"))?;

        *request.headers_mut() = std::mem::take(&mut message.headers);
        if message.content == MessageContent::Absent
            && [Method::POST, Method::PUT, Method::PATCH].contains(request.method())
        {
            // Some servers need an explicit length, even if it is 0.
            request
                .headers_mut()
                .insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        Ok(request)
    }

    /// Builds the HTTP response for `message`. `is_head` says whether the request was a HEAD.
    pub fn build_response(&self, mut message: HttpMessage, is_head: bool) -> Response<Body> {
        // A copied header must not give the length of another message.
        strip_connection_headers(
            &mut message.headers,
            is_head && message.content == MessageContent::Absent,
        );
        let mut response = Response::new(match message.content {
            MessageContent::Absent => Body::empty(),
            MessageContent::Whole(bytes) => Body::full(bytes),
            MessageContent::Streamed => self.response_body.lock().take().unwrap_or_default(),
        });

        *response.status_mut() = message.status;
        if !message.reason.is_empty()
            && let Ok(reason) = hyper::ext::ReasonPhrase::try_from(message.reason)
        {
            response.extensions_mut().insert(reason);
        }

        *response.headers_mut() = message.headers;
        if message.status == StatusCode::SWITCHING_PROTOCOLS {
            tunnel::add_upgrade_headers(response.headers_mut());
        }
        response
    }
}

/// Returns the 403 response for a path of an app that only its node may call.
fn closed_path_response() -> Response<Body> {
    let text = "this path of an app is only for its node";
    fault_response(
        &FlowFault::new(StatusCode::FORBIDDEN, "ingress.PathClosed", text).with_plain_response(),
    )
}

/// Returns the fault for a request that has passed through too many proxies.
pub fn circular_reference_fault() -> FlowFault {
    FlowFault::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "messaging.adaptors.http.flow.CircularRefCountLimit",
        "Circular reference count exceeded",
    )
}

/// Converts a fault to an HTTP response.
pub fn fault_response(fault: &FlowFault) -> Response<Body> {
    let HttpMessage {
        status,
        headers,
        content,
        ..
    } = fault.to_response();

    let mut response = Response::new(match content {
        MessageContent::Whole(bytes) => Body::full(bytes),
        MessageContent::Absent | MessageContent::Streamed => Body::empty(),
    });
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

/// Removes the connection-specific headers.
///
/// `keeps_length` retains `Content-Length`, because a HEAD reports the length of the response to a
/// GET.
fn strip_connection_headers(headers: &mut HeaderMap, keeps_length: bool) {
    let length = if keeps_length {
        headers.get(CONTENT_LENGTH).cloned()
    } else {
        None
    };
    strip_connection(headers);
    if let Some(length) = length {
        headers.insert(CONTENT_LENGTH, length);
    }
}

fn message_from_head(mut head: http::response::Parts, is_head: bool) -> HttpMessage {
    strip_connection_headers(&mut head.headers, is_head);

    let reason = head.extensions.get::<hyper::ext::ReasonPhrase>();
    let reason = reason.map(|reason| String::from_utf8_lossy(reason.as_bytes()).into_owned());
    HttpMessage {
        headers: head.headers,
        reason: reason.unwrap_or_default(),
        ..HttpMessage::response(head.status)
    }
}

fn map_send_error(error: SendError) -> CallError {
    match error {
        SendError::Dial(DialError::Tls(cause)) => CallError::Handshake {
            reason: tls::failure_reason(&cause),
            detail: cause.to_string(),
        },
        SendError::Dial(_) | SendError::NotSent(_) => CallError::Unreachable(error.to_string()),
        // The client has not sent its whole body, or this node sends too much to the server.
        SendError::Body(_) | SendError::Busy(_) => CallError::Refused(error.to_string()),
        SendError::Lost(_) | SendError::Malformed(_) | SendError::Forbidden => {
            CallError::Broken(error.to_string())
        }
    }
}
