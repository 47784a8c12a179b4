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
use callboard_base::problems::{NodeProblems, Problem, ProblemKind};
use callboard_base::tasks::Tasks;
use callboard_config::AppConfig;
use callboard_dapr::actor_config::{self, HostedTypes};
use callboard_http::body::Body;
use callboard_http::client::http1::{OPEN, SendError};
use callboard_http::client::net::DialError;
use callboard_util::Instant;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Method, Request, StatusCode};

use super::transport::AppTransport;
use super::{AppChannelInner, grpc, liveness};
use crate::Error;
use crate::app_state::{AppEvent, ObservationPlan, ObservationStep};

const DIAL_EVERY: Duration = Duration::from_millis(100);
/// After this many tries the log says that the node waits for the app. Most apps have started by
/// then.
const LATE: u32 = 10;
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the port of a running app is checked.
pub(super) const WATCH_EVERY: Duration = Duration::from_secs(1);
/// The pause after a check that a failed call asked for.
const CHECK_PAUSE: Duration = Duration::from_millis(20);
/// The pause between two requests for `/dapr/config`.
const CONFIG_RETRY: Duration = Duration::from_secs(1);
/// How many requests for the configuration may fail before the node counts as ready without it.
const CONFIG_TRIES: u32 = 3;
/// The pause between two later requests to an app that has never answered one.
const CONFIG_AGAIN: Duration = Duration::from_secs(5);
const CONFIG_TIMEOUT: Duration = Duration::from_secs(30);
/// The time-out of later requests for `/dapr/config`. It is short, because the port is not checked
/// meanwhile.
const CONFIG_AGAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to ask the app again after a call of a type that it has not named.
const MISSED_FOR: Duration = Duration::from_secs(5);
const CONFIG_BYTES: u64 = 4 << 20;
const OWN_ID: HeaderName = HeaderName::from_static("dapr-app-id");

pub(super) async fn run(
    inner: Arc<AppChannelInner>,
    tasks: Tasks,
    plan: ObservationPlan,
    app: AppConfig,
) {
    let Some(transport) = &inner.transport else {
        return;
    };
    let Some(probes) = AppTransport::to(&app, &tasks, inner.limits) else {
        return;
    };
    if !plan.read_config && inner.speaks_http() {
        tracing::info!("the app's configuration endpoint is disabled: /dapr/config is not called");
    }
    let never = Instant::ZERO;
    let (refusals, reads_config) = (0, plan.read_config);
    let mut supervisor = AppSupervisor {
        inner: &inner,
        problems: tasks.problems(),
        transport,
        probes: &probes,
        reads_config,
        refusals,
        probed: never,
        asked: never,
        config_failures: 0,
        answered: never,
    };
    tokio::select! {
        biased;
        () = tasks.stopping() => {}
        () = supervisor.follow() => {}
        () = liveness::list_problems(&inner, &probes) => {}
    }
}

struct AppSupervisor<'a> {
    inner: &'a AppChannelInner,
    problems: &'a NodeProblems,
    transport: &'a AppTransport,
    /// Only for health probes. Slow calls may use up the connections of `transport`: a probe would
    /// then wait for them, and a busy app would count as unhealthy.
    probes: &'a AppTransport,
    reads_config: bool,
    /// How many times in a row the port has not accepted a connection.
    refusals: u32,
    /// When the last health probe was sent.
    probed: Instant,
    /// When the app was last asked for its configuration.
    asked: Instant,
    /// How many requests for the configuration have failed since the port opened.
    config_failures: u32,
    /// When the last repeated request for the configuration was sent that got a valid answer.
    answered: Instant,
}

impl AppSupervisor<'_> {
    async fn follow(&mut self) {
        loop {
            let next = self.inner.state.lock().next();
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
        match self.accepts().await {
            Some(true) => {
                (self.refusals, self.config_failures) = (0, 0);
                tracing::info!(port, "application discovered on port {port}");
                self.inner.observe(AppEvent::Accepted);
                return;
            }
            Some(false) => self.inner.port_refused(),
            None => {}
        }
        self.refusals = self.refusals.saturating_add(1);
        if self.refusals == LATE && !self.inner.draining.load(Ordering::Acquire) {
            tracing::info!(port, "waiting for the application to listen on port {port}");
        }
        tokio::time::sleep(DIAL_EVERY).await;
    }

    /// Whether the port accepts a connection. `None` if the answer is not clear, for example after
    /// a time-out.
    async fn accepts(&self) -> Option<bool> {
        match tokio::time::timeout(DIAL_TIMEOUT, self.transport.address().connect()).await {
            Ok(Ok(_stream)) => Some(true),
            Ok(Err(DialError::Refused(_))) => Some(false),
            Ok(Err(DialError::Timeout(_) | DialError::Io(..) | DialError::Tls(_))) | Err(_) => None,
        }
    }

    async fn probe_until_healthy(&mut self) {
        self.probe().await;
        loop {
            let is_waiting = self.inner.state.lock().next() == ObservationStep::Probe;
            let left = self.until_probe().unwrap_or_default();
            if !is_waiting || left.is_zero() {
                return;
            }
            // A failed probe wakes the supervisor, too. The next one still waits for its time.
            self.pause(left).await;
        }
    }

    async fn probe(&mut self) {
        let Some(health) = &self.inner.health else {
            return;
        };
        self.probed = clock::monotonic();
        // As in Dapr, a check without an answer counts as 500.
        let mut status = StatusCode::INTERNAL_SERVER_ERROR;
        let checked =
            tokio::time::timeout(health.timeout, self.is_healthy(&health.path, &mut status)).await;
        if self.inner.speaks_http() {
            self.inner
                .counted
                .probed(status, clock::monotonic().saturating_since(self.probed));
        }
        let healthy = match checked {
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

    /// Asks the app for its health. `status` is set to that of an answer over HTTP.
    async fn is_healthy(&self, path: &str, status: &mut StatusCode) -> Result<bool, Error> {
        match self.probes {
            AppTransport::Http1(_) | AppTransport::Http2(_) => {
                let mut request = request(Method::GET, path);
                self.inner.address_to_app(request.headers_mut());
                let answer = match self.probes.send(request, OPEN).await {
                    // The answer is not HTTP: the app runs, but has no such check.
                    Err(SendError::Malformed(_)) => {
                        *status = StatusCode::OK;
                        return Ok(true);
                    }
                    answer => answer.map_err(|error| self.inner.failed(error))?,
                };
                *status = answer.status();
                Ok(status.is_success())
            }
            AppTransport::Grpc(_) => grpc::is_healthy(self.inner, self.probes).await,
        }
    }

    /// Whether to ask the app again: it has not answered yet, or a type was called that it had not
    /// named. Some time must have passed since the last request.
    fn misses_type(&self) -> bool {
        let (missed, now) = (
            Instant(self.inner.missed_type.load(Ordering::Acquire)),
            clock::monotonic(),
        );
        if self.config_failures > 0 {
            return now.saturating_since(self.asked) >= CONFIG_AGAIN;
        }
        self.reads_config
            && missed > self.answered
            && now.saturating_since(missed) < MISSED_FOR
            && now.saturating_since(self.asked) >= CONFIG_RETRY
    }

    /// Asks the app again for its types. Another process may have taken the port between two
    /// checks, for example when a server reloads its code. An answer that is not a valid
    /// configuration changes no type: it may come from a proxy that answers while the app starts.
    async fn read_config_again(&mut self) {
        let Ok(Ok((status, body))) =
            tokio::time::timeout(CONFIG_AGAIN_TIMEOUT, self.ask_config()).await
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
                self.answered = self.asked;
                self.problems.clear(ProblemKind::ActorConfigRefused, "");
                self.inner.observe(AppEvent::ConfigAgain(types));
            }
            Err(error) => self.list_refusal(&error),
        }
    }

    async fn ask_config(&mut self) -> Result<(StatusCode, Bytes), Error> {
        self.asked = clock::monotonic();
        let mut request = request(Method::GET, "/dapr/config");
        request
            .headers_mut()
            .insert(OWN_ID, self.inner.own_id.clone());
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let answer = self.inner.send(self.transport, request, OPEN).await?;
        let (head, body) = answer.into_parts();
        if head.status != StatusCode::OK {
            return Ok((head.status, Bytes::new()));
        }
        self.inner
            .read_whole(body, CONFIG_BYTES)
            .await
            .map(|body| (head.status, body))
    }

    async fn read_config(&mut self) {
        self.problems.clear(ProblemKind::ActorConfigRefused, "");
        match tokio::time::timeout(CONFIG_TIMEOUT, self.ask_config()).await {
            Ok(Ok((status, body))) => {
                self.config_failures = 0;
                if status == StatusCode::OK {
                    return self
                        .inner
                        .observe(AppEvent::Config(Some(self.hosted_types(&body))));
                }
                tracing::debug!(%status, "the app hosts no actors");
                self.inner
                    .observe(AppEvent::Config(Some(HostedTypes::default())));
            }
            Ok(Err(error)) => self.config_failed(&error.to_string()).await,
            Err(_) => self.config_failed("no answer in time").await,
        }
    }

    fn hosted_types(&self, body: &[u8]) -> HostedTypes {
        let types = actor_config::parse(body).unwrap_or_else(|error| {
            tracing::error!(%error, "the app's /dapr/config is invalid: none of its actor types is hosted");
            self.list_refusal(&error);
            HostedTypes::none()
        });
        for warning in &types.warnings {
            tracing::warn!("/dapr/config: {warning}");
        }
        types
    }

    fn list_refusal(&self, error: &actor_config::Error) {
        self.problems.raise(Problem::new(
            ProblemKind::ActorConfigRefused,
            format!("the actor types in the app's /dapr/config are refused ({error})"),
            "correct the app's answer, and restart the app",
        ));
    }

    /// A proxy may listen on the port before the app starts, so this asks again. But the app may
    /// also speak another protocol. So after some tries the node goes on, and the app hosts no
    /// actors until it answers.
    async fn config_failed(&mut self, why: &str) {
        self.config_failures += 1;
        if self.config_failures < CONFIG_TRIES {
            tracing::debug!(why, "reading the app's /dapr/config failed; asking again");
            return tokio::time::sleep(CONFIG_RETRY).await;
        }
        tracing::warn!(
            why,
            "the app does not answer GET /dapr/config: it hosts no actors. If it speaks gRPC or \
             TLS, use --app-protocol"
        );
        self.inner
            .observe(AppEvent::Config(Some(HostedTypes::default())));
    }

    async fn watch(&mut self) {
        let until_probe = self.until_probe().unwrap_or(WATCH_EVERY);
        let noticed = self.pause(until_probe.min(WATCH_EVERY)).await;
        self.transport.sweep();
        self.probes.sweep();
        if self.accepts().await == Some(false) {
            self.inner.port_refused();
            return;
        }
        if self.until_probe() == Some(Duration::ZERO) {
            self.probe().await;
        }
        if self.misses_type() {
            self.read_config_again().await;
        }
        if noticed {
            // Many calls may fail at once. One check is enough for them all.
            tokio::time::sleep(CHECK_PAUSE).await;
        }
    }

    /// The time until the next health probe. `None` without health checks.
    fn until_probe(&self) -> Option<Duration> {
        let every = self.inner.health.as_ref()?.interval;
        Some(every.saturating_sub(clock::monotonic().saturating_since(self.probed)))
    }

    /// Waits for `span`. Returns true at once if a call has woken the supervisor.
    async fn pause(&self, span: Duration) -> bool {
        tokio::time::timeout(span, self.inner.noticed.notified())
            .await
            .is_ok()
    }
}

pub(super) fn request(method: Method, path: &str) -> Request<Body> {
    let mut request = Request::new(Body::empty());
    *request.method_mut() = method;
    match path.parse() {
        Ok(uri) => *request.uri_mut() = uri,
        Err(_) => tracing::warn!(path, "the path is malformed; asking for / instead"),
    }
    request
}
