//! Watches the app: waits until its port opens, reads its configuration, probes its health, and
//! checks its port.
//!
//! `app_state` decides the order of the steps; this module carries them out. To check the port, it
//! opens and closes a connection once a second. Without health checks, this is the only way to
//! notice that the app's process has ended.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, kinds};
use callboard_base::tasks::Tasks;
use callboard_config::AppConfig;
use callboard_dapr::actor_config::{self, HostedTypes};
use callboard_http::body::Body;
use callboard_http::client::http1::{ALWAYS_OPEN, SendError};
use callboard_http::client::net::DialError;
use callboard_util::Instant;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Method, Request, StatusCode};

use super::transport::AppTransport;
use super::{AppChannelInner, grpc, liveness};
use crate::Error;
use crate::app_state::{AppEvent, ObservationPlan, ObservationStep};

const DIAL_INTERVAL: Duration = Duration::from_millis(100);
/// After this many tries the log says that the node waits for the app. Most apps have started by
/// then.
const DIALS_BEFORE_LOG: u32 = 10;
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the port of a running app is checked.
pub(super) const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a port check that a failed call has triggered.
const CHECK_DEBOUNCE: Duration = Duration::from_millis(20);
/// The delay between two requests for `/dapr/config`.
const CONFIG_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many requests for the configuration may fail before the node counts as ready without it.
const MAX_CONFIG_ATTEMPTS: u32 = 3;
/// The interval between later requests to an app that has never responded to one.
const CONFIG_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const CONFIG_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of later requests for `/dapr/config`. It is short, because the port is not checked
/// meanwhile.
const CONFIG_REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a call to an undeclared type keeps triggering refreshes of the configuration.
const MISSED_TYPE_WINDOW: Duration = Duration::from_secs(5);
const MAX_CONFIG_BYTES: u64 = 4 << 20;
const APP_ID_HEADER: HeaderName = HeaderName::from_static("dapr-app-id");

/// Supervises the app until the node's tasks stop.
pub(super) async fn run(
    inner: Arc<AppChannelInner>,
    tasks: Tasks,
    plan: ObservationPlan,
    app: AppConfig,
) {
    let Some(transport) = &inner.transport else {
        return;
    };
    let Some(probes) = AppTransport::for_app(&app, &tasks, inner.limits) else {
        return;
    };
    if !plan.read_config && inner.speaks_http() {
        tracing::info!("the app's configuration endpoint is disabled: /dapr/config is not called");
    }

    let never = Instant::ZERO;
    let mut supervisor = AppSupervisor {
        inner: &inner,
        problems: tasks.problems(),
        transport,
        probes: &probes,
        reads_config: plan.read_config,
        failed_dials: 0,
        probed_at: never,
        config_requested_at: never,
        config_failures: 0,
        config_refreshed_at: never,
    };

    tokio::select! {
        biased;
        () = tasks.stopping() => {}
        () = supervisor.run() => {}
        () = liveness::report_problems(&inner, &probes) => {}
    }
}

struct AppSupervisor<'a> {
    inner: &'a AppChannelInner,
    problems: &'a NodeProblems,
    transport: &'a AppTransport,
    /// A separate transport for health probes. Slow calls may use up the connections of
    /// `transport`: a probe would then wait for them, and a busy app would count as unhealthy.
    probes: &'a AppTransport,
    reads_config: bool,
    /// How many times in a row the port has not accepted a connection.
    failed_dials: u32,
    /// When the last health probe was sent.
    probed_at: Instant,
    /// When the configuration was last requested.
    config_requested_at: Instant,
    /// How many requests for the configuration have failed since the port opened.
    config_failures: u32,
    /// When the latest successful refresh of the configuration was requested.
    config_refreshed_at: Instant,
}

impl AppSupervisor<'_> {
    async fn run(&mut self) {
        loop {
            let next = self.inner.state.lock().next_step();
            match next {
                ObservationStep::Dial => self.dial().await,
                ObservationStep::Probe => self.probe_until_healthy().await,
                ObservationStep::ReadConfig => self.read_config().await,
                ObservationStep::Watch => self.watch().await,
            }
        }
    }

    async fn dial(&mut self) {
        let port = self.transport.address().port;
        match self.is_port_open().await {
            Some(true) => {
                self.failed_dials = 0;
                self.config_failures = 0;
                tracing::info!(port, "application discovered on port {port}");
                self.inner.observe(AppEvent::Accepted);
                return;
            }
            Some(false) => self.inner.on_port_refused(),
            None => {}
        }

        self.failed_dials = self.failed_dials.saturating_add(1);
        if self.failed_dials == DIALS_BEFORE_LOG && !self.inner.draining.load(Ordering::Acquire) {
            tracing::info!(port, "waiting for the application to listen on port {port}");
        }
        tokio::time::sleep(DIAL_INTERVAL).await;
    }

    /// Whether the port accepts a connection. `None` if the result is unclear, for example after
    /// a timeout.
    async fn is_port_open(&self) -> Option<bool> {
        match tokio::time::timeout(DIAL_TIMEOUT, self.transport.address().connect()).await {
            Ok(Ok(_stream)) => Some(true),
            Ok(Err(DialError::Refused(_))) => Some(false),
            Ok(Err(DialError::Timeout(_) | DialError::Io(..) | DialError::Tls(_))) | Err(_) => None,
        }
    }

    async fn probe_until_healthy(&mut self) {
        self.probe().await;
        loop {
            let is_waiting = self.inner.state.lock().next_step() == ObservationStep::Probe;
            let remaining = self.until_probe().unwrap_or_default();
            if !is_waiting || remaining.is_zero() {
                return;
            }
            // A failed probe wakes the supervisor, too. The next one still waits for its time.
            self.sleep_unless_woken(remaining).await;
        }
    }

    async fn probe(&mut self) {
        let Some(health) = &self.inner.health else {
            return;
        };

        self.probed_at = clock::monotonic();
        // As in Dapr, a check without a response counts as 500.
        let mut status = StatusCode::INTERNAL_SERVER_ERROR;
        let result =
            tokio::time::timeout(health.timeout, self.is_healthy(&health.path, &mut status)).await;
        if self.inner.speaks_http() {
            self.inner
                .metrics
                .record_probe(status, clock::monotonic().saturating_since(self.probed_at));
        }

        let healthy = match result {
            Ok(Ok(healthy)) => healthy,
            Ok(Err(error)) => {
                tracing::debug!(%error, "the app's health check failed");
                false
            }
            Err(_) => {
                tracing::debug!("the app's health check timed out");
                false
            }
        };
        self.inner.observe(AppEvent::Probed { healthy });
    }

    /// Queries the app for its health. `status` is set to that of a response over HTTP.
    async fn is_healthy(&self, path: &str, status: &mut StatusCode) -> Result<bool, Error> {
        match self.probes {
            AppTransport::Http1(_) | AppTransport::Http2(_) => {
                let mut request = empty_request(Method::GET, path);
                self.inner.set_host_and_token(request.headers_mut());
                let response = match self.probes.send(request, ALWAYS_OPEN).await {
                    // The response is not HTTP: the app runs, but has no such check.
                    Err(SendError::Malformed(_)) => {
                        *status = StatusCode::OK;
                        return Ok(true);
                    }
                    response => response.map_err(|error| self.inner.handle_send_error(error))?,
                };
                *status = response.status();
                Ok(status.is_success())
            }
            AppTransport::Grpc(_) => grpc::is_healthy(self.inner, self.probes).await,
        }
    }

    /// Whether to fetch the configuration again, because the app has not returned it yet or an
    /// undeclared type was called. Some time must have passed since the last request.
    fn needs_config_refresh(&self) -> bool {
        let missed_type_at = Instant(self.inner.missed_type_at.load(Ordering::Acquire));
        let now = clock::monotonic();
        if self.config_failures > 0 {
            return now.saturating_since(self.config_requested_at) >= CONFIG_REFRESH_INTERVAL;
        }

        self.reads_config
            && missed_type_at > self.config_refreshed_at
            && now.saturating_since(missed_type_at) < MISSED_TYPE_WINDOW
            && now.saturating_since(self.config_requested_at) >= CONFIG_RETRY_DELAY
    }

    /// Queries the app again for its types. Another process may have taken the port between two
    /// checks, for example when a server reloads its code. A response that is not a valid
    /// configuration changes no type: it may come from a proxy that responds while the app starts.
    async fn refresh_config(&mut self) {
        let Ok(Ok((status, body))) =
            tokio::time::timeout(CONFIG_REFRESH_TIMEOUT, self.fetch_config()).await
        else {
            return;
        };

        self.config_failures = 0;
        if status != StatusCode::OK {
            return;
        }
        match actor_config::parse(&body) {
            Ok(types) if types.types.is_empty() && !types.warnings.is_empty() => {}
            Ok(types) => {
                self.config_refreshed_at = self.config_requested_at;
                self.problems.clear(kinds::ACTOR_CONFIG_REFUSED, "");
                self.inner.observe(AppEvent::ConfigRefreshed(types));
            }
            Err(error) => self.report_invalid_config(&error),
        }
    }

    async fn fetch_config(&mut self) -> Result<(StatusCode, Bytes), Error> {
        self.config_requested_at = clock::monotonic();
        let mut request = empty_request(Method::GET, "/dapr/config");
        request
            .headers_mut()
            .insert(APP_ID_HEADER, self.inner.app_id.clone());
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));

        let response = self
            .inner
            .send(self.transport, request, ALWAYS_OPEN)
            .await?;
        let (head, body) = response.into_parts();
        if head.status != StatusCode::OK {
            return Ok((head.status, Bytes::new()));
        }
        self.inner
            .read_whole(body, MAX_CONFIG_BYTES)
            .await
            .map(|body| (head.status, body))
    }

    async fn read_config(&mut self) {
        self.problems.clear(kinds::ACTOR_CONFIG_REFUSED, "");
        match tokio::time::timeout(CONFIG_TIMEOUT, self.fetch_config()).await {
            Ok(Ok((status, body))) => {
                self.config_failures = 0;
                if status == StatusCode::OK {
                    return self
                        .inner
                        .observe(AppEvent::Config(Some(self.parse_hosted_types(&body))));
                }
                tracing::debug!(%status, "the app hosts no actors");
                self.inner
                    .observe(AppEvent::Config(Some(HostedTypes::default())));
            }
            Ok(Err(error)) => self.on_config_failure(&error.to_string()).await,
            Err(_) => self.on_config_failure("no answer in time").await,
        }
    }

    fn parse_hosted_types(&self, body: &[u8]) -> HostedTypes {
        let types = actor_config::parse(body).unwrap_or_else(|error| {
            tracing::error!(
                %error,
                "the app's /dapr/config is invalid: none of its actor types is hosted"
            );
            self.report_invalid_config(&error);
            HostedTypes::none()
        });
        for warning in &types.warnings {
            tracing::warn!("/dapr/config: {warning}");
        }
        types
    }

    fn report_invalid_config(&self, error: &actor_config::Error) {
        self.problems.raise(Problem::new(
            kinds::ACTOR_CONFIG_REFUSED,
            format!("the actor types in the app's /dapr/config are refused ({error})"),
            "correct the app's answer, and restart the app",
        ));
    }

    /// Handles a failed request for the configuration.
    ///
    /// A proxy may listen on the port before the app starts, so the request is retried. But the app
    /// may also speak a different protocol, so after a few attempts the node stops waiting, and the
    /// app hosts no actors until it responds.
    async fn on_config_failure(&mut self, why: &str) {
        self.config_failures += 1;
        if self.config_failures < MAX_CONFIG_ATTEMPTS {
            tracing::debug!(why, "reading the app's /dapr/config failed; asking again");
            return tokio::time::sleep(CONFIG_RETRY_DELAY).await;
        }

        tracing::warn!(
            why,
            "the app does not answer GET /dapr/config: it hosts no actors. If it speaks gRPC or \
             TLS, use --app-protocol"
        );
        self.inner
            .observe(AppEvent::Config(Some(HostedTypes::default())));
    }

    /// Runs one round of checks on a running app: port, health and configuration.
    async fn watch(&mut self) {
        // The node wakes at each beat anyway.
        let until_beat = clock::until_next_beat(WATCH_INTERVAL);
        let until_probe = self.until_probe().unwrap_or(until_beat);
        let was_woken = self.sleep_unless_woken(until_probe.min(until_beat)).await;
        self.transport.close_idle_connections();
        self.probes.close_idle_connections();

        if self.is_port_open().await == Some(false) {
            self.inner.on_port_refused();
            return;
        }

        if self.until_probe() == Some(Duration::ZERO) {
            self.probe().await;
        }
        if self.needs_config_refresh() {
            self.refresh_config().await;
        }

        if was_woken {
            // Many calls may fail at once. One check is enough for them all.
            tokio::time::sleep(CHECK_DEBOUNCE).await;
        }
    }

    /// The time until the next health probe. `None` without health checks.
    fn until_probe(&self) -> Option<Duration> {
        let interval = self.inner.health.as_ref()?.interval;
        Some(interval.saturating_sub(clock::monotonic().saturating_since(self.probed_at)))
    }

    /// Waits for `span`. Returns true at once if a call has woken the supervisor.
    async fn sleep_unless_woken(&self, span: Duration) -> bool {
        tokio::time::timeout(span, self.inner.wake_supervisor.notified())
            .await
            .is_ok()
    }
}

pub(super) fn empty_request(method: Method, path: &str) -> Request<Body> {
    let mut request = Request::new(Body::empty());
    *request.method_mut() = method;
    match path.parse() {
        Ok(uri) => *request.uri_mut() = uri,
        Err(_) => tracing::warn!(path, "the path is malformed; asking for / instead"),
    }
    request
}
