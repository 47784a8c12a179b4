//! Time limits and circuit breakers of invocations.

use std::time::Duration;

use callboard_tests::app::{App, Reply};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::json;

use super::{invoke, node_with_resiliency};

/// daprd/resiliency/apps/defaulttimeout.go
#[tokio::test]
async fn a_call_within_its_timeout_succeeds() {
    let app = App::plain().await;
    let node = node_with_resiliency(
        &app,
        json!({"policies": {"timeouts": {"DefaultTimeoutPolicy": "30s"}}}),
    )
    .await;
    app.on("/foo", async |call| Reply::ok().body(call.body));
    assert_eq!(invoke(&node).await.expect(200).text(), "ping");
}

/// dapr.md 12: the limit applies to each attempt.
#[tokio::test]
async fn an_attempt_that_takes_too_long_is_given_up_and_the_next_may_succeed() {
    static GATE: Gate = Gate::closed();
    let app = App::plain().await;
    let retry = json!({"policy": "constant", "duration": "10ms", "maxRetries": 1});
    let policies = json!({"timeouts": {"DefaultAppTimeoutPolicy": "700ms"}, "retries": {"DefaultRetryPolicy": retry}});
    let node = node_with_resiliency(&app, json!({"policies": policies})).await;
    app.on("/foo", async |_| {
        GATE.enter().await;
        Reply::ok()
    });
    invoke(&node)
        .await
        .expect_error(500, "ERR_DIRECT_INVOKE", "context deadline exceeded");
    assert_eq!(app.count("/foo"), 2);
    let first = std::sync::Once::new();
    app.on("/foo", move |_| {
        let mut waits = false;
        first.call_once(|| waits = true);
        async move {
            if waits {
                GATE.enter().await;
            }
            Reply::ok().body("at last")
        }
    });
    assert_eq!(invoke(&node).await.expect(200).text(), "at last");
    let late = "dapr_resiliency_activations_total{target=\"app\",policy=\"timeout\"}";
    assert_eq!(node.metric(late).await, 3);
}

/// daprd/resiliency/apps/defaultcircuitbreaker.go, daprd/metrics/resiliencycbstate.go
#[tokio::test]
async fn a_breaker_opens_after_three_failures_and_closes_with_the_first_success_after_its_pause() {
    let app = App::plain().await;
    let breaker = json!({"maxRequests": 1, "timeout": "3s", "trip": "consecutiveFailures >= 3"});
    let policies = json!({"circuitBreakers": {"DefaultAppCircuitBreakerPolicy": breaker}});
    let node = node_with_resiliency(&app, json!({"policies": policies})).await;
    app.respond_with("/foo", 500, "failed");
    for _ in 0..3 {
        assert_eq!(invoke(&node).await.expect(500).text(), "failed");
    }
    invoke(&node)
        .await
        .expect_error(500, "ERR_DIRECT_INVOKE", "circuit breaker is open");
    assert_eq!(app.count("/foo"), 3);
    // Another method of the app has a breaker of its own.
    node.get("/v1.0/invoke/myapp/method/healthz")
        .send()
        .await
        .expect(200);
    let open = "dapr_resiliency_cb_state{name=\"myresiliency\",target=\"app\",status=\"open\"}";
    assert_eq!(node.metric(open).await, 1);
    app.respond_with("/foo", 200, "well");
    let pause = TIMEOUT + Duration::from_secs(3);
    eventually(pause, "the app is asked again", async || {
        (invoke(&node).await.status == 200).then_some(())
    })
    .await;
    invoke(&node).await.expect(200);
    assert_eq!(node.metric(open).await, 0);
    assert_eq!(
        node.metric("dapr_resiliency_cb_state{target=\"app\",status=\"closed\"}")
            .await,
        1
    );
    let turned = "dapr_resiliency_activations_total{target=\"app\",policy=\"circuitbreaker\"}";
    assert_eq!(node.metric(turned).await, 3, "open, half-open, closed");
}
