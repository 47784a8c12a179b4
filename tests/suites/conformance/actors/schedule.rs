//! When reminders fire: counts, periods, TTL, precision.

use std::time::{Duration, Instant};

use callboard_tests::time_limit;
use callboard_tests::wait::{TIMEOUT, busy, stays};
use chrono::{SecondsFormat, Utc};
use serde_json::{Value, json};

use crate::stage::{CAT, stage, unique};

/// Registers a reminder, waits for `count` firings and checks that no more follow. Returns their
/// times since then.
async fn fires(body: Value, count: usize, quiet: Duration) -> Vec<Duration> {
    let _stage = stage().await;
    fires_since(Instant::now(), body, count, quiet).await
}

/// Like [`fires`], but times the firings from `begun`.
async fn fires_since(begun: Instant, body: Value, count: usize, quiet: Duration) -> Vec<Duration> {
    let stage = stage().await;
    let id = unique("fires");
    let callback = format!("/actors/{CAT}/{id}/method/remind/r");
    stage.node.remind(CAT, &id, "r", body).await;
    let calls = stage.app.wait_for(count, &callback, TIMEOUT).await;
    let instants = calls.iter().map(|call| call.started_at - begun).collect();
    stays(quiet, "the number of firings", count, async || {
        stage.app.count(&callback)
    })
    .await;
    stage
        .node
        .delete(&format!("/v1.0/actors/{CAT}/{id}/reminders/r"))
        .send()
        .await
        .expect_empty();
    instants
}

/// Checks that no firing is early, and that none is later than `late`.
fn on_time(instants: &[Duration], first: Duration, period: Duration, late: Duration) {
    for (n, seen) in instants.iter().enumerate() {
        let due = first + period * n as u32;
        // Registration is timed by the client, so the node's own clock starts a little later.
        assert!(*seen >= due, "firing {n} at {seen:?}, before {due:?}");
        time_limit::check("the lateness of a firing", *seen - due, late);
    }
}

/// actors/reminders/period.go on one host
#[tokio::test]
async fn five_repetitions_fire_exactly_five_times() {
    let instants = fires(
        json!({"dueTime": "1s", "period": "R5/PT1S"}),
        5,
        Duration::from_secs(3),
    )
    .await;
    on_time(
        &instants,
        Duration::from_secs(1),
        Duration::from_secs(1),
        Duration::from_secs(1),
    );
}

/// actors/reminders/scheduler/precision.go
#[tokio::test]
async fn a_period_of_a_second_with_a_ttl_of_five_fires_five_times() {
    let instants = fires(
        json!({"period": "1s", "ttl": "5s"}),
        5,
        Duration::from_secs(3),
    )
    .await;
    on_time(
        &instants,
        Duration::from_secs(1),
        Duration::from_secs(1),
        Duration::from_secs(1),
    );
}

/// actors/reminders/scheduler/precision.go
#[tokio::test]
async fn a_period_of_a_millisecond_with_a_ttl_of_ten_fires_ten_times() {
    let instants = fires(
        json!({"period": "1ms", "ttl": "10ms"}),
        10,
        Duration::from_secs(2),
    )
    .await;
    on_time(
        &instants,
        Duration::from_millis(1),
        Duration::from_millis(1),
        Duration::from_secs(1),
    );
}

/// dapr.md 5.2: the end is inclusive; without dueTime the first firing is one period after
/// creation.
#[tokio::test]
async fn a_period_of_a_second_with_a_ttl_of_three_fires_three_times() {
    let instants = fires(
        json!({"period": "PT1S", "ttl": "3s"}),
        3,
        Duration::from_secs(2),
    )
    .await;
    on_time(
        &instants,
        Duration::from_secs(1),
        Duration::from_secs(1),
        Duration::from_secs(1),
    );
}

/// dapr.md 2.9: a ttl that is a duration counts from the first due time.
#[tokio::test]
async fn a_ttl_counts_from_the_due_time() {
    let instants = fires(
        json!({"dueTime": "2s", "period": "2s", "ttl": "3s"}),
        2,
        Duration::from_secs(3),
    )
    .await;
    on_time(
        &instants,
        Duration::from_secs(2),
        Duration::from_secs(2),
        Duration::from_secs(1),
    );
}

/// dapr.md 2.9
#[tokio::test]
async fn a_count_without_interval_fires_that_often_back_to_back() {
    let begun = Instant::now();
    fires(
        json!({"dueTime": "0s", "period": "R3"}),
        3,
        Duration::from_secs(1),
    )
    .await;
    time_limit::check(
        "three firings and a quiet second",
        begun.elapsed(),
        Duration::from_secs(5),
    );
}

/// dapr.md 2.9: a due time in the past is due now.
#[tokio::test]
async fn a_due_time_in_the_past_fires_at_once() {
    let past = (Utc::now() - chrono::Duration::hours(1)).to_rfc3339_opts(SecondsFormat::Secs, true);
    let instants = fires(json!({"dueTime": past}), 1, Duration::from_secs(1)).await;
    time_limit::check("the firing", instants[0], Duration::from_secs(2));
}

/// dapr.md 2.9: sub-second precision of an instant is kept.
#[tokio::test]
async fn an_instant_with_nanoseconds_is_kept() {
    // Start the shared node first, so that its start does not use up the wait.
    let _stage = stage().await;
    let wait = Duration::from_millis(1234);
    let begun = Instant::now();
    let due = (Utc::now() + wait).to_rfc3339_opts(SecondsFormat::Nanos, true);

    let body = json!({"dueTime": due});
    let fired = fires_since(begun, body, 1, Duration::from_millis(500)).await[0];

    // The due time is on the wall clock, and the firing is timed by the monotonic one.
    let clock_drift = Duration::from_millis(50);
    assert!(fired + clock_drift >= wait, "fired after {fired:?}");
    time_limit::check("the firing", fired, wait + Duration::from_secs(1));
}

/// dapr.md 5.2: previous scheduled instant + period, so a slow callback makes the rest catch up and
/// shifts nothing.
#[tokio::test]
async fn a_slow_callback_does_not_move_the_schedule() {
    let stage = stage().await;
    let id = unique("drift");
    let callback = format!("/actors/{CAT}/{id}/method/remind/r");
    stage.app.on(&callback, async |_| {
        busy(Duration::from_millis(150)).await;
        callboard_tests::app::Reply::ok()
    });
    let begun = Instant::now();
    // A schedule that drifts would expire before its tenth firing.
    stage
        .node
        .remind(CAT, &id, "r", json!({"period": "200ms", "ttl": "2s"}))
        .await;
    let calls = stage.app.wait_for(10, &callback, TIMEOUT).await;
    let last = calls[9].started_at - begun;
    time_limit::check("the tenth firing", last, Duration::from_millis(2000 + 700));
    assert!(
        last >= Duration::from_millis(2000),
        "the tenth firing came after {last:?}"
    );
    stage
        .node
        .delete(&format!("/v1.0/actors/{CAT}/{id}/reminders/r"))
        .send()
        .await
        .expect_empty();
}
