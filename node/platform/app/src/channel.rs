//! [`AppChannel`] admits requests to the local app, sends them, and publishes an `AppView`, from
//! which the node learns which actor types it can host.
//!
//! A request needs a healthy app and a *slot* (`shares.rs`). *Grants* are the actor types that the
//! cluster allows this app to host.
//!
//! `bindings`, `jobs` and `topics` add kinds of requests. `transport`, `grpc`, `events` (streams
//! that the app opens) and `response` carry them, and `request_metrics` counts them. `supervise`
//! and `liveness` watch the app.

pub mod bindings;
mod call_timeouts;
pub mod events;
mod grpc;
pub mod jobs;
mod liveness;
mod request_metrics;
pub mod response;
mod supervise;
pub mod topics;
mod transport;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::{AppConfig, HealthCheck};
use callboard_http::body::Body;
use callboard_http::client::http1::{ALWAYS_OPEN, SendError, WriteGate};
use callboard_http::client::net::DialError;
use callboard_http::rare_headers::RareHeaders;
use callboard_http::server::{OpenCounter, OpenGuard};
use callboard_http::{internal_headers, streams, tunnel};
use callboard_resources::middleware::{PipelineRun, run_pipeline};
use callboard_resources::{LiveResources, ResourcePart};
use callboard_telemetry::stats::CallStats;
use callboard_util::Instant;
use futures_util::TryFutureExt;
use http::header::{HOST, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::app_state::{AppEvent, AppState, AppStatusChange, ObservationPlan};
use super::callback_routes::{CallbackRefusal, CallbackRoutes};
use super::error::Error;
use super::grants::TypeGrants;
use super::limits::ChannelLimits;
use super::shares::{AppSlots, SlotPermit, SlotUser};
use super::view::AppView;
use super::{call, callback_routes};
use crate::metrics::AppCalls;
use bindings::TickReceiver;
use events::ActorEventStreams;
use request_metrics::SentRequest;
use response::AppResponse;
use transport::AppTransport;

/// The header with the API token in requests to the node, and with the app token in requests to the
/// app.
pub const API_TOKEN: HeaderName = HeaderName::from_static("dapr-api-token");

/// How long an invocation waits for a starting app. Actor calls wait equally long.
pub const APP_START_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the streams of clients stay open after [`AppChannel::end_client_streams`]. An app may
/// write an event to them only after it has acknowledged it.
const LAST_EVENTS_DELAY: Duration = Duration::from_millis(100);

/// Which routes of the app an invocation may reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteAccess {
    /// The caller is an app, or the operator has opened this route to it.
    All,
    /// The caller is outside the cluster, so the [`CallbackRoutes`] are closed.
    WithoutCallbacks,
}

/// One request that the app is handling. Held until its response has ended.
#[derive(Debug)]
pub struct AppSlot {
    permit: SlotPermit,
    _count: Option<OpenGuard>,
}

/// Handle of the app channel; clones share it.
#[derive(Clone)]
pub struct AppChannel {
    inner: Arc<AppChannelInner>,
    /// The resources that define the middleware in front of the app.
    resources: Option<Arc<LiveResources>>,
}

pub(crate) struct AppChannelInner {
    transport: Option<AppTransport>,
    state: Mutex<AppState>,
    view: watch::Sender<AppView>,
    /// Whether requests may go to the app: always, unless health checks say otherwise.
    admits_requests: AtomicBool,
    health: Option<HealthCheck>,
    app_id: HeaderValue,
    host: HeaderValue,
    token: Option<HeaderValue>,
    slots: Option<AppSlots>,
    /// Counts the requests that the app is handling.
    calls: Arc<OpenCounter>,
    /// Counts the actor calls that were sent to the app and have no whole response yet.
    turns_in_flight: Arc<OpenCounter>,
    /// Whether the node is stopping.
    draining: AtomicBool,
    /// Whether the websockets and event streams of the app's clients must end.
    ends_client_streams: watch::Sender<bool>,
    limits: ChannelLimits,
    tasks: Tasks,
    event_streams: ActorEventStreams,
    metrics: Arc<AppCalls>,
    stats: CallStats,
    /// Wakes the supervisor, because a connection failed or a type was called that no app hosts.
    wake_supervisor: Notify,
    /// When a connection last broke during a call.
    broken_at: watch::Sender<Option<tokio::time::Instant>>,
    /// When an actor was last called whose type no app hosts, in microseconds of the monotonic
    /// clock.
    missed_type_at: AtomicU64,
    /// When the first request after the app's last response was sent, in the same unit.
    /// [`Instant::MAX`] if there is no such request.
    unanswered_since: AtomicU64,
    /// The types named by `--commit-at-turn-end`. Unset if there are none.
    commit_at_turn_end: OnceLock<Vec<String>>,
    /// The resources with the app's Resiliency policies.
    resiliency: OnceLock<Arc<LiveResources>>,
    grants: Mutex<TypeGrants>,
    /// The receiver of cron binding ticks. It owns this channel, so the reference is weak.
    tick_receiver: OnceLock<Weak<dyn TickReceiver>>,
    callback_routes: CallbackRoutes,
    /// Whether the node asks the app for its subscriptions.
    read_subscriptions: bool,
}

impl AppChannel {
    /// Opens the channel, and watches the app until the node's tasks stop. Without an app, calls
    /// fail with [`Error::NotInitialized`].
    pub fn start(
        config: Option<AppConfig>,
        app_id: &str,
        app_token: Option<String>,
        tasks: &Tasks,
        limits: ChannelLimits,
        metrics: AppCalls,
    ) -> AppChannel {
        let transport = config
            .as_ref()
            .and_then(|app| AppTransport::for_app(app, tasks, limits));
        let health = config.as_ref().and_then(|app| app.health.clone());
        let plan = ObservationPlan {
            failure_threshold: health.as_ref().map(|check| check.threshold.max(1)),
            read_config: config
                .as_ref()
                .is_some_and(|app| app.read_config && !app.protocol.is_grpc()),
        };
        let host = transport
            .as_ref()
            .map(|transport| transport.address().authority())
            .unwrap_or_default();

        let inner = Arc::new(AppChannelInner {
            state: Mutex::new(AppState::new(plan)),
            view: watch::Sender::new(AppView::default()),
            admits_requests: AtomicBool::new(health.is_none()),
            health,
            app_id: header_value(app_id, "app id"),
            host: header_value(&host, "app address"),
            token: app_token.map(|token| header_value(&token, "APP_API_TOKEN")),
            slots: config
                .as_ref()
                .and_then(|app| AppSlots::for_app(app, tasks.problems())),
            calls: OpenCounter::new(usize::MAX),
            turns_in_flight: OpenCounter::new(usize::MAX),
            draining: AtomicBool::new(false),
            ends_client_streams: watch::Sender::new(false),
            transport,
            limits,
            tasks: tasks.clone(),
            event_streams: ActorEventStreams::default(),
            metrics: Arc::new(metrics),
            stats: CallStats::default(),
            wake_supervisor: Notify::new(),
            broken_at: watch::Sender::new(None),
            missed_type_at: AtomicU64::new(0),
            unanswered_since: AtomicU64::new(Instant::MAX.0),
            commit_at_turn_end: OnceLock::new(),
            resiliency: OnceLock::new(),
            grants: Mutex::default(),
            tick_receiver: OnceLock::new(),
            callback_routes: CallbackRoutes::default(),
            read_subscriptions: config.as_ref().is_some_and(|app| app.read_subscriptions),
        });

        if let Some(app) = config
            && inner.transport.is_some()
        {
            tasks.spawn(
                TaskKind::Service,
                "app",
                supervise::run(inner.clone(), tasks.clone(), plan, app),
            );
        }

        AppChannel {
            inner,
            resources: None,
        }
    }

    /// Marks these types in the view as committing at the end of a turn. Call it
    /// right after the start.
    #[must_use]
    pub fn with_commit_at_turn_end(self, types: Vec<String>) -> Self {
        if !types.is_empty() && self.inner.commit_at_turn_end.set(types).is_ok() {
            self.inner.publish_view();
        }
        self
    }

    /// Sets which types the app may host. It loses the others at once.
    pub fn grant_types(&self, grants: TypeGrants) {
        let before = std::mem::replace(&mut *self.inner.grants.lock(), grants.clone());
        if before != grants {
            self.inner.publish_view();
        }
    }

    /// Applies `spec.appHttpPipeline` of these resources to the channel.
    #[must_use]
    pub fn with_pipeline(self, resources: Arc<LiveResources>) -> Self {
        Self {
            resources: Some(resources),
            ..self
        }
    }

    /// Begins `spec.appHttpPipeline` for the request of a caller. As in Dapr, only an app that
    /// speaks HTTP has one.
    ///
    /// The node's own requests do not pass it: they have no token, and reminders must not use up a
    /// rate limit.
    pub fn pipeline<B>(&self, request: &mut Request<B>) -> Option<PipelineRun> {
        let resources = self
            .resources
            .as_ref()?
            .current_with(ResourcePart::AppPipeline)?;
        self.inner
            .speaks_http()
            .then(|| resources.app_pipeline.begin(request.uri_mut(), None))
    }

    fn has_pipeline(&self) -> bool {
        let resources = self.resources.as_ref();
        resources
            .is_some_and(|resources| resources.current_with(ResourcePart::AppPipeline).is_some())
    }

    /// Sends a request if `gate` allows it, and reads the whole response. The request's URI needs
    /// only path and query. Adds the app token, and waits for a slot of `--app-max-concurrency`.
    ///
    /// `gate` is called right before the first byte is written. If it returns false, the call fails
    /// with [`Error::Forbidden`].
    ///
    /// # Errors
    ///
    /// The app gave no complete response. [`Error::class`] says whether it may have run the
    /// request. A response with any status is not an error.
    pub async fn call_gated(
        &self,
        mut request: Request<Bytes>,
        gate: WriteGate<'_>,
    ) -> Result<Response<Bytes>, Error> {
        let inner = &self.inner;
        match &inner.transport {
            Some(AppTransport::Http1(_) | AppTransport::Http2(_)) => {
                let transport = inner.transport_if_healthy()?;
                let call = |request| self.call_over_http(transport, request, gate);

                let pipeline = if self.has_pipeline() && !call::is_firing(&request) {
                    self.pipeline(&mut request)
                } else {
                    None
                };
                match pipeline {
                    None => call(request).await,
                    run => Box::pin(run_pipeline(run, request, std::convert::identity, call)).await,
                }
            }
            Some(AppTransport::Grpc(_)) => {
                inner.transport_if_healthy()?;
                Box::pin(self.call_over_stream(&request, gate)).await
            }
            None => Box::pin(self.call_over_stream(&request, gate)).await,
        }
    }

    /// Returns why the actor method at `path` refuses external calls, or `None` if it accepts them.
    ///
    /// # Errors
    ///
    /// The app is not healthy, so the node does not ask it for its subscriptions.
    pub async fn method_refusal(&self, path: &str) -> Result<Option<CallbackRefusal>, Error> {
        let Some(route) = callback_routes::actor_call_route(path) else {
            return Ok(None);
        };
        if self.inner.read_subscriptions {
            self.inner.transport_if_healthy()?;
        }
        Ok(self.refuse_callback_route(&route).await.err())
    }

    async fn call_over_stream(
        &self,
        request: &Request<Bytes>,
        gate: WriteGate<'_>,
    ) -> Result<Response<Bytes>, Error> {
        let inner = &self.inner;
        let _slot = inner.acquire_slot(SlotUser::for_request(request)).await?;
        let sent = OnceLock::new();
        let gate = || gate() && inner.try_count_sent(&sent);
        inner
            .event_streams
            .call(request, &gate, inner.limits.message)
            .await
    }

    /// Whether the app can be reached to deactivate an actor of this type.
    pub fn can_deactivate(&self, actor_type: &str) -> bool {
        self.inner.speaks_http() || self.inner.view.borrow().streams.contains_key(actor_type)
    }

    /// Sends a request even if the app is unhealthy. Used to end instances that the app should no
    /// longer have.
    ///
    /// # Errors
    ///
    /// The same as for [`AppChannel::call_gated`], but never `Unhealthy` or `Forbidden`.
    pub async fn call_ignoring_health(
        &self,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, Error> {
        match &self.inner.transport {
            Some(transport @ (AppTransport::Http1(_) | AppTransport::Http2(_))) => {
                self.call_over_http(transport, request, ALWAYS_OPEN).await
            }
            Some(AppTransport::Grpc(_)) | None => {
                self.call_over_stream(&request, ALWAYS_OPEN).await
            }
        }
    }

    async fn call_over_http(
        &self,
        transport: &AppTransport,
        request: Request<Bytes>,
        gate: WriteGate<'_>,
    ) -> Result<Response<Bytes>, Error> {
        let inner = &self.inner;
        let _slot = inner.acquire_slot(SlotUser::for_request(&request)).await?;

        let sent = OnceLock::new();
        let gate = || gate() && inner.try_count_sent(&sent);
        let response = inner
            .send(transport, request.map(Body::full), &gate)
            .await?;

        let (head, body) = response.into_parts();
        let body = inner.read_whole(body, inner.limits.body).await?;
        Ok(Response::from_parts(head, body))
    }

    /// Sends a request with a streaming body, and returns the response as soon as its head has
    /// arrived.
    ///
    /// # Errors
    ///
    /// [`Error::NotInitialized`], [`Error::Unhealthy`] or [`Error::NotSent`] if nothing was sent.
    /// [`Error::Lost`] if no head came within [`ChannelLimits::response`]. [`Error::Invalid`] if
    /// the request's body fails or the app's protocol cannot carry the request, and
    /// [`Error::TooLarge`] for too large a response of a gRPC app.
    pub fn forward(
        &self,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Response<Body>, Error>> {
        self.forward_with(RouteAccess::All, request)
    }

    /// Forwards a request like [`forward`](Self::forward), for a caller that may not have access to
    /// all routes.
    ///
    /// # Errors
    ///
    /// The errors of `forward`, as well as [`Error::Forbidden`] for a closed route, and
    /// [`Error::NotSent`] while the app has not listed its routes.
    pub async fn forward_with(
        &self,
        access: RouteAccess,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let inner = &self.inner;
        let wait_for_start = !request.headers().contains_key(internal_headers::FAIL_FAST);
        let user = SlotUser::for_invocation(&request);
        let admission = self
            .admit(wait_for_start, user)
            .await
            .inspect_err(|error| inner.count_unsent(&request, error));
        let (mut slot, transport) = admission?;

        // Check this after `admit`, which may have waited for another process of the app. A gRPC
        // app receives no events at routes.
        if access == RouteAccess::WithoutCallbacks && inner.speaks_http() {
            self.refuse_callback_route(request.uri().path()).await?;
        }

        let timeout_error = |_elapsed| {
            Error::Lost(format!(
                "no answer within {} s",
                inner.limits.response.as_secs()
            ))
        };
        if tunnel::is_tunnel(&request) {
            internal_headers::strip(request.headers_mut());
            let opened = Box::pin(inner.open_tunnel(transport, request));
            let opened = tokio::time::timeout(inner.limits.response, opened).await;
            let response = opened.map_err(timeout_error)??;
            return Ok(response.map(|body| inner.until_client_streams_end(body)));
        }

        if let AppTransport::Grpc(_) = transport {
            let invoked = Box::pin(grpc::invoke(inner, transport, request));
            return tokio::time::timeout(inner.limits.response, invoked)
                .await
                .map_err(timeout_error)?;
        }

        internal_headers::strip(request.headers_mut());
        let is_get = request.method() == Method::GET;
        let sent = inner.send(transport, request, ALWAYS_OPEN);
        let response = tokio::time::timeout(inner.limits.response, sent)
            .await
            .map_err(timeout_error)??;

        let (head, body) = response.into_parts();
        let is_event_stream = streams::announces_events(&head.headers);
        // `--app-max-concurrency` still limits work whose result is a stream.
        if is_event_stream
            && (is_get
                || !inner
                    .slots
                    .as_ref()
                    .is_some_and(AppSlots::is_operators_limit))
        {
            slot.permit = SlotPermit::default();
        }
        let mut body = response::stream_app_body(body, Some(inner.clone()), Some(slot)).await;

        // Only the client of a `GET` connects again. Any other stream is a response that will end.
        if is_event_stream && is_get && body.as_full().is_none() {
            body = inner.until_client_streams_end(body);
        }
        Ok(Response::from_parts(head, body))
    }

    /// Fails if `path` is a callback route, or if the routes are not known in time.
    async fn refuse_callback_route(&self, path: &str) -> Result<(), CallbackRefusal> {
        let routes = self.callback_routes();
        routes.refresh().await;
        if !self.knows_routes() {
            // Boxed, so that this rare wait does not enlarge the future of every request.
            Box::pin(self.wait_for_routes()).await?;
        }

        let resources = self.resources.as_ref().map(|resources| resources.current());
        if routes.contains(path, resources.as_ref()) {
            Err(CallbackRefusal::Closed)
        } else {
            Ok(())
        }
    }

    fn knows_routes(&self) -> bool {
        let view = self.inner.view.borrow();
        !self.inner.read_subscriptions
            || (view.config_read && self.callback_routes().is_settled(view.app_process))
    }

    async fn wait_for_routes(&self) -> Result<(), CallbackRefusal> {
        let mut views = self.watch();
        let started = views
            .wait_for(|view| view.config_read)
            .map_ok(|view| view.app_process);
        if let Ok(Ok(app_process)) = tokio::time::timeout(APP_START_TIMEOUT, started).await {
            self.callback_routes().wait_for_list(app_process).await;
        }

        if self.knows_routes() {
            Ok(())
        } else {
            Err(CallbackRefusal::Unlisted)
        }
    }

    /// The routes at which the app receives events.
    pub fn callback_routes(&self) -> &CallbackRoutes {
        &self.inner.callback_routes
    }

    /// The metrics of the requests to the app.
    pub fn metrics(&self) -> &AppCalls {
        &self.inner.metrics
    }

    /// Host and port of the app, as its requests have them in `Host`. Empty without an app.
    pub fn authority(&self) -> &str {
        self.inner.host.to_str().unwrap_or_default()
    }

    /// The statistics of recent calls. A node without an app keeps them, too.
    pub fn stats(&self) -> &CallStats {
        &self.inner.stats
    }

    /// Subscribes to the node's view of the app.
    pub fn watch(&self) -> watch::Receiver<AppView> {
        self.inner.view.subscribe()
    }

    /// Whether this node has an app to call.
    pub fn is_initialized(&self) -> bool {
        self.inner.transport.is_some()
    }

    /// Whether an app may run turns here: one that the node calls, or one that has opened a stream.
    pub fn may_host(&self) -> bool {
        if self.is_initialized() {
            return true;
        }
        let (types, _streams) = self.inner.event_streams.hosted();
        types.is_some()
    }

    /// Reports a call to a type that the app has not declared. The app's configuration is then
    /// fetched again, at most once a second.
    pub fn report_missing_type(&self) {
        let now = clock::monotonic();
        let last_miss = Instant(self.inner.missed_type_at.swap(now.0, Ordering::AcqRel));
        // Wake the supervisor only for the first call. It wakes by itself soon after that.
        if now.saturating_since(last_miss) > supervise::WATCH_INTERVAL {
            self.inner.wake_supervisor.notify_one();
        }
    }

    /// Reports that the app's process has ended. Only its parent may call this, because only it
    /// knows for certain.
    pub fn report_process_exit(&self) {
        self.inner.observe(AppEvent::Gone);
        self.inner.wake_supervisor.notify_one();
    }

    /// When a connection last broke during a call. The app's process may have ended then, even if
    /// its port stays open.
    pub fn broken_at(&self) -> watch::Receiver<Option<tokio::time::Instant>> {
        self.inner.broken_at.subscribe()
    }

    /// Refuses new invocations of the app through this node, because the node stops.
    pub fn drain(&self) {
        self.inner.draining.store(true, Ordering::Release);
        // Wake the calls that wait for the app to start.
        self.inner.view.send_modify(|_same| {});
    }

    /// Ends the websockets and event streams that clients have to the app, so that they connect to
    /// another instance.
    pub fn end_client_streams(&self) {
        self.inner.ends_client_streams.send_replace(true);
    }

    /// Whether [`drain`](Self::drain) was called.
    pub fn is_draining(&self) -> bool {
        self.inner.draining.load(Ordering::Acquire)
    }

    /// Whether to wait for the app, because it is starting.
    pub fn is_starting(&self) -> bool {
        self.is_initialized() && !self.is_draining() && self.inner.view.borrow().is_starting()
    }

    /// Takes a slot for a request to the app, and connects to the app.
    ///
    /// A server that shuts down may have closed its port before the node notices it. With
    /// `wait_for_start`, the request then waits for the app's next process. This is safe, because
    /// nothing of the request has been sent.
    async fn admit(
        &self,
        wait_for_start: bool,
        user: SlotUser<'_>,
    ) -> Result<(AppSlot, &AppTransport), Error> {
        if !self.is_starting() {
            self.inner.transport_if_healthy()?;
        }

        let slot = self.inner.acquire_slot(user).await?;
        let mut views = self.inner.view.subscribe();
        let mut connected = self.connect().await;

        // If the view has changed, the app may have started again already.
        let has_changed = || self.is_starting() || views.has_changed().unwrap_or(false);
        if connected.is_err() && wait_for_start && has_changed() {
            let started =
                Box::pin(views.wait_for(|view| !view.is_starting() || self.is_draining()));
            if tokio::time::timeout(APP_START_TIMEOUT, started)
                .await
                .is_ok()
            {
                connected = self.connect().await;
            }
        }

        Ok((slot, connected?))
    }

    async fn connect(&self) -> Result<&AppTransport, Error> {
        let transport = self.inner.transport_if_healthy()?;
        transport
            .ensure_connected()
            .await
            .map_err(|error| self.inner.handle_send_error(error))?;
        Ok(transport)
    }

    /// Waits until the app is handling no request.
    pub async fn wait_until_idle(&self) {
        self.inner.calls.wait_for_zero().await;
    }

    /// Returns why the app cannot be called at the moment, or `None` if it can or there is no app.
    pub fn unavailable_reason(&self) -> Option<String> {
        let port = self.inner.transport.as_ref()?.address().port;
        let view = self.inner.view.borrow();
        match (view.port_open, view.healthy, view.config_read) {
            (false, _, _) => Some(format!("the app at port {port} has not answered")),
            (true, false, _) => Some(format!(
                "the app at port {port} has not passed its health check"
            )),
            (true, true, false) if view.declared.is_some() => {
                Some("the app waits until the cluster grants its actor types".to_owned())
            }
            (true, true, false) => Some(format!(
                "the app at port {port} has not answered GET /dapr/config"
            )),
            (true, true, true) => None,
        }
    }
}

impl AppChannelInner {
    /// Waits until the app has capacity for one more request.
    async fn acquire_slot(&self, user: SlotUser<'_>) -> Result<AppSlot, Error> {
        // Count the request before it waits for its slot: a stopping node shuts its app down as
        // soon as the count is zero.
        let count = self.calls.try_acquire();

        let permit = match &self.slots {
            Some(slots) => slots.acquire(user).await?,
            None => SlotPermit::default(),
        };
        Ok(AppSlot {
            permit,
            _count: count,
        })
    }

    fn until_client_streams_end(&self, body: Body) -> Body {
        let mut ends = self.ends_client_streams.subscribe();
        streams::until(body, async move {
            // Without the sender, the node has stopped.
            drop(ends.wait_for(|ends| *ends).await);
            tokio::time::sleep(LAST_EVENTS_DELAY).await;
        })
    }

    fn speaks_http(&self) -> bool {
        matches!(
            self.transport,
            Some(AppTransport::Http1(_) | AppTransport::Http2(_))
        )
    }

    /// Returns the transport to the app, if there is an app and it is healthy.
    fn transport_if_healthy(&self) -> Result<&AppTransport, Error> {
        let transport = self.transport.as_ref().ok_or(Error::NotInitialized)?;
        if self.admits_requests.load(Ordering::Acquire) {
            Ok(transport)
        } else {
            Err(Error::Unhealthy)
        }
    }

    /// Sends a request over HTTP, and counts it. Checks neither health nor concurrency, so the
    /// supervisor can use it for its own requests.
    async fn send(
        &self,
        transport: &AppTransport,
        mut request: Request<Body>,
        gate: WriteGate<'_>,
    ) -> Result<Response<AppResponse>, Error> {
        let mut sent = SentRequest::new(&self.metrics, &request);
        self.prepare_request(request.headers_mut());

        let response = self.record_outcome(transport.send(request, gate).await);
        sent.set_result(&response);
        response
    }

    /// Sends a request like [`send`](Self::send), over any protocol. The caller counts the request.
    async fn exchange(
        &self,
        transport: &AppTransport,
        mut request: Request<Body>,
        gate: WriteGate<'_>,
    ) -> Result<Response<AppResponse>, Error> {
        self.prepare_request(request.headers_mut());
        self.record_outcome(transport.send(request, gate).await)
    }

    fn prepare_request(&self, headers: &mut HeaderMap) {
        self.set_host_and_token(headers);
        self.record_request();
    }

    fn record_outcome<T>(&self, sent: Result<T, SendError>) -> Result<T, Error> {
        sent.inspect(|_response| self.record_response())
            .map_err(|error| self.handle_send_error(error))
    }

    /// Opens a websocket of the app. It has a connection of its own, and counts as a call only
    /// until it is open.
    async fn open_tunnel(
        &self,
        transport: &AppTransport,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let AppTransport::Http1(pool) = transport else {
            return Err(Error::Invalid(
                "the app has no websockets: they need --app-protocol http or https".to_owned(),
            ));
        };

        self.set_host_and_token(request.headers_mut());
        tunnel::open(pool.address(), request, &self.tasks)
            .await
            .map_err(|error| self.handle_send_error(error))
    }

    fn set_host_and_token(&self, headers: &mut HeaderMap) {
        headers.insert(HOST, self.host.clone());
        match &self.token {
            Some(token) => {
                headers.insert(API_TOKEN, token.clone());
            }
            None => {
                headers.remove_rare(&API_TOKEN);
            }
        }
    }

    /// Records what a failed send reveals about the app, and converts the error.
    fn handle_send_error(&self, error: SendError) -> Error {
        match error {
            SendError::Dial(DialError::Refused(address)) => {
                self.on_port_refused();
                self.wake_supervisor.notify_one();
                Error::NotSent(DialError::Refused(address).to_string())
            }
            SendError::Dial(
                error @ (DialError::Timeout(_) | DialError::Io(..) | DialError::Tls(_)),
            ) => {
                // A frozen app stops accepting connections once its accept queue is full. So a
                // failed dial counts as a request without a response.
                self.record_request();
                Error::NotSent(error.to_string())
            }
            SendError::NotSent(text) | SendError::Busy(text) => Error::NotSent(text),
            SendError::Forbidden => Error::Forbidden,
            SendError::Lost(text) | SendError::Malformed(text) => {
                self.on_connection_failed();
                Error::Lost(text)
            }
            SendError::Body(text) => Error::Invalid(text),
        }
    }

    /// Counts a request that is about to be sent, until `sent` is dropped. Returns `false` if the
    /// counter refuses it, in which case it must not be sent.
    ///
    /// Called from the write gate, so that a request that still waits for a connection is not
    /// counted.
    fn try_count_sent(&self, sent: &OnceLock<Option<OpenGuard>>) -> bool {
        sent.get_or_init(|| self.turns_in_flight.try_acquire())
            .is_some()
    }

    /// Reports that the app's port has refused a connection.
    fn on_port_refused(&self) {
        // With calls in flight, the app may be shutting down gracefully and still finish them
        // (`Closed`). Without any, the refusal proves that its process has ended (`Refused`).
        let is_busy = self.turns_in_flight.count() > 0;
        self.observe(if is_busy {
            AppEvent::Closed
        } else {
            AppEvent::Refused
        });
    }

    /// Reports that a connection broke during a call. The supervisor then checks the port at once.
    fn on_connection_failed(&self) {
        self.broken_at.send_replace(Some(clock::runtime()));
        self.wake_supervisor.notify_one();
    }

    /// Applies an observation, and publishes the view if it has changed.
    fn observe(&self, event: AppEvent) {
        let mut state = self.state.lock();
        let before = state.view().clone();
        // For `Gone`, the process's parent has already logged the exit, and whether it was
        // intended.
        let is_already_logged = matches!(event, AppEvent::Gone);
        if !state.apply(event) {
            return;
        }

        let view = self.effective_view(&state);
        self.admits_requests
            .store(self.health.is_none() || view.healthy, Ordering::Release);

        let change = if is_already_logged {
            None
        } else {
            AppStatusChange::between(&before, &view)
        };
        match change {
            Some(AppStatusChange::Gone) if self.draining.load(Ordering::Acquire) => {
                tracing::debug!("the app has closed its port")
            }
            Some(AppStatusChange::Gone) => {
                tracing::warn!(
                    "the app's port is closed: the node sends nothing to the app until it \
                     listens again"
                )
            }
            Some(AppStatusChange::Unhealthy) => {
                tracing::warn!(
                    "the app's health checks fail: the node sends nothing to the app until they \
                     pass"
                )
            }
            Some(AppStatusChange::Healthy) => tracing::info!("the app is healthy"),
            None => {}
        }

        // Published under the lock, so that the views keep their order.
        self.view.send_replace(view);
    }

    /// Publishes the view after a change of the app's streams, or of what the node adds to its types.
    fn publish_view(&self) {
        let state = self.state.lock();
        self.view.send_replace(self.effective_view(&state));
    }

    /// Builds the view to publish: the reported view, with `--commit-at-turn-end`, the timeouts and
    /// the grants applied to its types.
    fn effective_view(&self, state: &AppState) -> AppView {
        let mut view = self.reported_view(state);
        if let (Some(names), Some(hosted)) = (self.commit_at_turn_end.get(), &mut view.hosted) {
            let (types, refused) = hosted.with_commit_at_turn_end(names);
            for actor_type in refused {
                tracing::error!(
                    %actor_type,
                    "a reentrant type cannot commit at the end of a turn, so it is not hosted: \
                     turn its reentrancy off, or take it out of --commit-at-turn-end"
                );
            }
            *hosted = Arc::new(types);
        }

        if let Some(hosted) = &mut view.hosted
            && let Some(types) = self.apply_call_timeouts(hosted)
        {
            *hosted = Arc::new(types);
        }

        view.declared = view.hosted.take();
        if let Some(declared) = &view.declared {
            view.hosted = self.grants.lock().hosted(declared);
            // Callers that wait for the app's types must also wait for the grants.
            if view.hosted.is_none() {
                view.config_read = false;
            }
        }
        view
    }

    /// Builds a view from the app's state and its streams.
    fn reported_view(&self, state: &AppState) -> AppView {
        let mut view = state.view().clone();
        if self.speaks_http() {
            return view;
        }

        let (hosted, streams) = self.event_streams.hosted();
        if self.transport.is_none() && hosted.is_some() {
            // An app without a port is healthy as long as it has a stream.
            view.healthy = true;
            view.config_read = true;
        }
        view.hosted = if view.healthy {
            hosted.map(Arc::new)
        } else {
            None
        };
        view.streams = streams;
        view
    }
}

fn header_value(text: &str, label: &'static str) -> HeaderValue {
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or_else(|_| {
        tracing::error!(
            "the {label} has characters that are not allowed in a header; it is sent empty"
        );
        HeaderValue::from_static("")
    })
}

#[cfg(test)]
mod tests;
