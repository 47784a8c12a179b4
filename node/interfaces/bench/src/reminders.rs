//! Registers reminders and measures how late they fire.
//!
//! Each reminder fires once. Its data contains its due time, so that the app can compute the delay.
//! The first reminder is due after the last registration, so that registration and firing do not
//! disturb each other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::app::{EchoStats, unix_now};
use crate::http;
use crate::load::{self, ArrivalModel, LoadPlan, RepeatMode};
use crate::report::{ReminderRun, ScenarioRun};
use crate::scenario::SidecarTarget;
use crate::wire::PreparedRequest;

/// The number of connections that register reminders.
const CONNECTIONS: usize = 64;
/// The expected number of registrations per second. The first due time follows from it.
const EXPECTED_RATE: f64 = 1_500.0;
/// Extra time between the registrations and the first due time.
const LEAD_TIME: Duration = Duration::from_secs(3);
/// How long to wait for firings after the last due time.
const FIRING_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Registers `count` reminders, whose due times are spread over `window`. Waits until all have
/// fired, but at most until [`FIRING_TIMEOUT`] after the last due time.
///
/// # Errors
///
/// The app does not respond, or is not the echo app.
pub async fn measure(
    target: &SidecarTarget,
    count: u32,
    window: Duration,
    threads: u8,
) -> anyhow::Result<ReminderRun> {
    reset_app_stats(target).await?;

    let lead = LEAD_TIME + Duration::from_secs_f64(f64::from(count) / EXPECTED_RATE);
    let first_due = unix_now() + lead;
    let due_time = |number: u32| first_due + window.mul_f64(f64::from(number) / f64::from(count));
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let requests: Vec<PreparedRequest> = (0..count)
        .map(|number| {
            target
                .reminder(
                    usize::try_from(number).unwrap_or(0),
                    micros(due_time(number)),
                )
                .into()
        })
        .collect();

    let plan = LoadPlan {
        servers: Arc::from([target.dapr]),
        requests: Arc::from(requests),
        connections: CONNECTIONS,
        arrival: ArrivalModel::Closed,
        warm_up: Duration::ZERO,
        duration: lead + window,
        repeat: RepeatMode::Once,
    };
    let outcome = load::run_on_threads(plan, threads).await?;
    if unix_now() > first_due {
        eprintln!(
            "callboard: registration took too long; the first reminders were due before it was \
             complete"
        );
    }

    let registered = outcome.latencies.len();
    let stats = wait_for_firings(target, registered, first_due + window).await?;
    Ok(ReminderRun {
        registered,
        registration: ScenarioRun::from_outcome(
            "remind",
            CONNECTIONS,
            ArrivalModel::Closed,
            &outcome,
        ),
        firing: stats.reminders,
        firing_seconds: unix_now().saturating_sub(first_due).as_secs_f64(),
    })
}

async fn wait_for_firings(
    target: &SidecarTarget,
    registered: u64,
    last_due: Duration,
) -> anyhow::Result<EchoStats> {
    let deadline = Instant::now() + last_due.saturating_sub(unix_now()) + FIRING_TIMEOUT;
    loop {
        let stats = app_stats(target).await?;
        if stats.reminders.distinct >= registered || Instant::now() >= deadline {
            return Ok(stats);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fetches the echo app's counters.
///
/// # Errors
///
/// The app's address is not known, or it is not the echo app.
pub async fn app_stats(target: &SidecarTarget) -> anyhow::Result<EchoStats> {
    let (status, body) = request_stats(target, "GET").await?;
    anyhow::ensure!(
        status == 200,
        "the app answered /stats with status {status}; is it the echo app?"
    );
    serde_json::from_slice(&body).context("the response to /stats is not that of the echo app")
}

pub async fn reset_app_stats(target: &SidecarTarget) -> anyhow::Result<()> {
    request_stats(target, "DELETE").await.map(drop)
}

async fn request_stats(target: &SidecarTarget, method: &str) -> anyhow::Result<(u16, Vec<u8>)> {
    let app = target
        .app
        .context("reminders need the app's address; give --app, or --reminders 0")?;
    http::fetch_once(
        app,
        &http::request(method, "/stats", &app.to_string(), &[], b""),
    )
    .await
    .context("--app")
}
