//! Policies for calls of actors.

use std::time::Duration;

use bytes::Bytes;
use callboard_tests::app::{App, Reply};
use callboard_tests::grpc::{call, client};
use callboard_tests::node::{Setup, document};
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually};
use serde_json::{Value, json};
use tonic::Code;

use super::{fail_times, node_with_resiliency};

/// Policies for the type `cat`; the type `dog` has none.
fn of_cats(policies: Value, target: Value) -> Value {
    json!({"policies": policies, "targets": {"actors": {"cat": target, "dog": {}}}})
}

/// dapr.md 12. DESIGN 2.4: without a policy, a turn that may have had an effect is not repeated.
#[tokio::test]
async fn a_turn_that_failed_is_run_again_where_its_types_policy_says_so() {
    let app = App::hosting(&["cat", "dog"]).await;
    let retry = json!({"policy": "constant", "duration": "10ms", "maxRetries": 3});
    let node = node_with_resiliency(
        &app,
        of_cats(
            json!({"retries": {"often": retry}}),
            json!({"retry": "often"}),
        ),
    )
    .await;
    fail_times(&app, "/actors/cat/a/method/foo", 500, 3);
    node.call("cat", "a", "foo").await.expect(200);
    assert_eq!(app.count("/actors/cat/a/method/foo"), 4);
    for (kind, count) in [("cat", 4), ("dog", 1)] {
        let path = format!("/actors/{kind}/lost/method/foo");
        app.on(&path, async |_| Reply::hang_up());
        node.call(kind, "lost", "foo")
            .await
            .expect_error(500, "ERR_ACTOR_INVOKE_METHOD", "");
        assert_eq!(app.count(&path), count, "{kind}");
    }
}

/// The node could not tell the writes of a handler that exceeds its time limit from those of the
/// next turn. So the next turn waits until the handler ends. The time limit begins with the turn
/// (dapr.md 2.2).
#[tokio::test]
async fn a_turn_that_takes_too_long_frees_its_caller_and_the_next_one_begins_after_it() {
    static GATE: Gate = Gate::closed();
    let app = App::hosting(&["cat", "dog"]).await;
    let policies = json!({"timeouts": {"short": "500ms"}});
    let node = node_with_resiliency(&app, of_cats(policies, json!({"timeout": "short"}))).await;
    for actor in ["cat/a", "cat/b", "dog/a"] {
        app.on(&format!("/actors/{actor}/method/slow"), async |_| {
            GATE.enter().await;
            Reply::ok()
        });
    }
    node.call("cat", "a", "slow").await.expect_error(
        500,
        "ERR_ACTOR_INVOKE_METHOD",
        "context deadline exceeded",
    );
    let next = tokio::spawn(node.post("/v1.0/actors/cat/a/method/next").send());
    let status = client(&node)
        .await
        .invoke_actor(call("cat", "b", "slow"))
        .await
        .expect_err("it takes too long");
    assert_eq!(status.code(), Code::DeadlineExceeded);
    assert_eq!(
        app.count("/actors/cat/a"),
        1,
        "the handler is still at work"
    );
    // No policy sets a time limit for dogs.
    let dog = tokio::spawn(node.post("/v1.0/actors/dog/a/method/slow").send());
    app.wait_for(1, "/actors/dog/a/method/slow", TIMEOUT).await;
    busy(Duration::from_millis(700)).await;
    GATE.open();
    dog.await.expect("sent").expect(200);
    next.await.expect("sent").expect(200);
    let late = "dapr_resiliency_activations_total{target=\"actor_cat\",policy=\"timeout\"}";
    assert_eq!(node.metric(late).await, 2);
}

/// A second attempt has the same chain id, so it would run beside the turn that is still running.
#[tokio::test]
async fn a_turn_of_a_chain_that_takes_too_long_is_not_run_beside_itself() {
    static GATE: Gate = Gate::closed();
    let app = App::configured(json!({"entities": ["cat"], "reentrancy": {"enabled": true}})).await;
    let retry = json!({"policy": "constant", "duration": "10ms", "maxRetries": 3});
    let policies = json!({"timeouts": {"short": "500ms"}, "retries": {"often": retry}});
    let node = node_with_resiliency(
        &app,
        of_cats(policies, json!({"timeout": "short", "retry": "often"})),
    )
    .await;
    app.on("/actors/cat/a/method/slow", async |_| {
        GATE.enter().await;
        Reply::ok()
    });
    let call = node
        .post("/v1.0/actors/cat/a/method/slow")
        .header("dapr-reentrancy-id", "chain");
    call.send()
        .await
        .expect_error(500, "ERR_ACTOR_INVOKE_METHOD", "context deadline exceeded");
    assert_eq!(app.count("/actors/cat/a/method/slow"), 1);
    GATE.open();
}

/// actors/call/h2c/resiliency.go
#[tokio::test]
async fn an_answer_whose_body_comes_later_but_in_time_is_whole() {
    let app = App::hosting(&["cat"]).await;
    let policies = json!({"timeouts": {"long": "20s"}});
    let spec = json!({"policies": policies, "targets": {"actors": {"cat": {"timeout": "long"}}}});
    let yaml = document("Resiliency", "late", spec);
    let setup = Setup::default().app(&app).arg("--app-protocol=h2c");
    let node = setup.resource("late.yaml", &yaml).ready().await;
    app.on("/actors/cat/", async |_| {
        let (reply, sender) = Reply::ok().stream();
        tokio::spawn(async move {
            busy(Duration::from_millis(100)).await;
            for part in ["one ", "two"] {
                sender
                    .send(Bytes::from_static(part.as_bytes()))
                    .await
                    .expect("the node reads on");
            }
        });
        reply
    });
    for _ in 0..3 {
        assert_eq!(
            node.call("cat", "a", "foo").await.expect(200).text(),
            "one two"
        );
    }
}

/// dapr.md 12: `circuitBreakerScope` decides whether the actors of a type share a breaker.
#[tokio::test]
async fn an_open_breaker_of_one_actor_lets_others_of_its_type_through() {
    let breaker =
        json!({"circuitBreakers": {"fuse": {"timeout": "60s", "trip": "consecutiveFailures > 1"}}});
    for (scope, others) in [("id", 200), ("type", 500)] {
        let app = App::hosting(&["cat", "dog"]).await;
        let target = json!({"circuitBreaker": "fuse", "circuitBreakerScope": scope});
        let node = node_with_resiliency(&app, of_cats(breaker.clone(), target)).await;
        app.respond_with("/actors/cat/bad/", 500, "failed");
        for _ in 0..2 {
            node.call("cat", "bad", "foo").await.expect_error(
                500,
                "ERR_ACTOR_INVOKE_METHOD",
                "failed",
            );
        }
        node.call("cat", "bad", "foo").await.expect_error(
            500,
            "ERR_ACTOR_INVOKE_METHOD",
            "circuit breaker is open",
        );
        assert_eq!(app.count("/actors/cat/bad/"), 2);
        node.call("cat", "good", "foo").await.expect(others);
        node.call("dog", "good", "foo").await.expect(200);
    }
}

#[tokio::test]
async fn the_timeout_of_the_hosting_app_ends_the_calls_of_other_apps() {
    static GATE: Gate = Gate::closed();
    let app = App::hosting(&["cat", "dog"]).await;
    app.on("/actors/cat/a/method/slow", async |_| {
        GATE.enter().await;
        Reply::ok()
    });
    // The owner is neither the host nor the caller's app.
    let storage = Setup::new("storage").arg("--role=storage").ready().await;
    let join = format!("--join={}", storage.peer());
    let policies = json!({"timeouts": {"short": "200ms"}});
    let resiliency = document(
        "Resiliency",
        "own",
        of_cats(policies, json!({"timeout": "short"})),
    );
    let host = Setup::new("shop").app(&app).arg(join.clone());
    let _host = host.resource("resiliency.yaml", &resiliency).ready().await;
    let caller = Setup::new("caller").arg(join).ready().await;
    eventually(TIMEOUT, "the caller reaches the host", async || {
        (caller.call("dog", "a", "foo").await.status == 200).then_some(())
    })
    .await;

    let late = caller.call("cat", "a", "slow").await;
    late.expect_error(500, "ERR_ACTOR_INVOKE_METHOD", "context deadline exceeded");
    GATE.open();
}
