//! Reports an app that is down or frozen as a problem of the node. This does not affect routing.
//!
//! The kernel accepts connections for a frozen process, so an open port proves nothing. If the app
//! has responded to no request for a while, the node sends a probe. Any response will do, so a slow
//! handler is reported only if it blocks the whole server.

use std::sync::atomic::Ordering;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{Problem, kinds};
use callboard_http::client::http1::{ALWAYS_OPEN, SendError};
use callboard_util::Instant;
use http::Method;

use super::supervise::{WATCH_INTERVAL, empty_request};
use super::transport::AppTransport;
use super::{AppChannelInner, grpc};
use crate::outage::{AppOutage, START_GRACE};

/// The app gets a probe when requests have had no response for this long.
const PROBE_AFTER: Duration = Duration::from_secs(4);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Dapr's default for health checks, which the SDKs serve for actors.
const PROBE_PATH: &str = "/healthz";

/// Keeps [`kinds::APP_DOWN`] current until it is dropped. `probes` must not share its
/// connections with calls.
pub(super) async fn report_problems(inner: &AppChannelInner, probes: &AppTransport) {
    let app_id = inner.app_id.to_str().unwrap_or_default();
    let mut views = inner.view.subscribe();
    let mut outage = AppOutage::new(clock::monotonic());

    loop {
        let view = views.borrow_and_update().clone();
        let mut problem = outage.observe(clock::monotonic(), &view, app_id);
        if !view.port_open {
            // An app with a closed port is down, not frozen, so forget its pending requests.
            inner.record_response();
        }

        // Allow more time during the start: a prefork server, such as gunicorn, opens its port
        // before it has loaded the app.
        let probe_after = if view.config_read {
            PROBE_AFTER
        } else {
            START_GRACE
        };
        // With health checks, no probe is needed: they find a frozen app by the user's own limits.
        if inner.health.is_none() && is_frozen(inner, probes, probe_after).await {
            let summary = format!("app {app_id} has its port open, but responds to no request");
            let advice = "if no long handler blocks its server, restart it. With \
                          --enable-app-health-check, other instances take its calls";
            problem = Some(Problem::new(kinds::APP_DOWN, summary, advice));
        }

        // The app is expected to end while the node stops.
        if inner.draining.load(Ordering::Acquire) {
            problem = None;
        }
        inner.tasks.problems().set(kinds::APP_DOWN, problem);

        tokio::select! {
            biased;
            Ok(()) = views.changed() => {}
            () = clock::next_beat(WATCH_INTERVAL) => {}
        }
    }
}

/// Whether the app has stopped responding. Sends a probe once requests have had no response for
/// `probe_after`.
async fn is_frozen(inner: &AppChannelInner, probes: &AppTransport, probe_after: Duration) -> bool {
    if inner.unresponsive_for() < probe_after {
        return false;
    }

    if tokio::time::timeout(PROBE_TIMEOUT, responds_to_probe(inner, probes)).await == Ok(true) {
        inner.record_response();
    }
    inner.unresponsive_for() >= probe_after + PROBE_TIMEOUT
}

async fn responds_to_probe(inner: &AppChannelInner, probes: &AppTransport) -> bool {
    if !inner.speaks_http() {
        return grpc::is_healthy(inner, probes).await.is_ok();
    }

    let mut probe = empty_request(Method::GET, PROBE_PATH);
    inner.set_host_and_token(probe.headers_mut());
    matches!(
        probes.send(probe, ALWAYS_OPEN).await,
        Ok(_) | Err(SendError::Malformed(_))
    )
}

impl AppChannelInner {
    /// Records that a request waits for the app.
    pub(super) fn record_request(&self) {
        if self.unanswered_since.load(Ordering::Relaxed) == Instant::MAX.0 {
            self.unanswered_since
                .store(clock::monotonic().0, Ordering::Relaxed);
        }
    }

    /// Records that the app has responded to any request.
    pub(super) fn record_response(&self) {
        self.unanswered_since
            .store(Instant::MAX.0, Ordering::Relaxed);
    }

    /// The time since the first request after the app's last response.
    fn unresponsive_for(&self) -> Duration {
        clock::monotonic().saturating_since(Instant(self.unanswered_since.load(Ordering::Relaxed)))
    }
}
