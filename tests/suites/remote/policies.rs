//! Resiliency policies for calls of apps and actors beside another node.

use callboard_tests::app::{App, Reply};
use callboard_tests::node::{Setup, document};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::stage::{CAT, HOSTS, actor_path_prefix, guest, stage, turns, unique};

/// The policies of the caller's node apply, not those of the callee's.
#[tokio::test]
async fn calls_of_another_nodes_app_are_repeated_given_up_and_refused_by_the_callers_policies() {
    static GATE: Gate = Gate::closed();
    let app = App::plain().await;
    app.respond_with("/fails", 503, "failed");
    app.on("/hangs", async |_| {
        GATE.enter().await;
        Reply::ok()
    });
    let _callee = guest(Setup::new("guarded").app(&app)).await;
    let retry = json!({"policy": "constant", "duration": "10ms", "maxRetries": 2});
    let breaker = json!({"timeout": "60s", "trip": "consecutiveFailures >= 6"});
    let spec = json!({
        "policies": {"timeouts": {"short": "1s"}, "retries": {"twice": retry}, "circuitBreakers": {"fuse": breaker}},
        "targets": {"apps": {"guarded": {"timeout": "short", "retry": "twice", "circuitBreaker": "fuse"}}}
    });
    let caller =
        guest(Setup::new("guarded-caller").resource("r.yaml", &document("Resiliency", "r", spec)))
            .await;
    let call = async |method: &str| {
        caller
            .get(&format!("/v1.0/invoke/guarded/method/{method}"))
            .send()
            .await
    };
    // The test reads the node list instead of calling the app, because failed calls would open the
    // breaker.
    eventually(TIMEOUT, "the app is known", async || {
        let nodes = caller
            .get("/cluster/v1/nodes")
            .send()
            .await
            .expect(200)
            .json();
        let is_there =
            |node: &Value| node["app"]["id"] == "guarded" && node["app"]["healthy"] == true;
        nodes["nodes"]
            .as_array()?
            .iter()
            .any(is_there)
            .then_some(())
    })
    .await;
    for count in [3, 6] {
        assert_eq!(call("fails").await.expect(503).text(), "failed");
        assert_eq!(app.count("/fails"), count);
    }
    call("fails")
        .await
        .expect_error(500, "ERR_DIRECT_INVOKE", "circuit breaker is open");
    assert_eq!(app.count("/fails"), 6);
    call("hangs")
        .await
        .expect_error(500, "ERR_DIRECT_INVOKE", "context deadline exceeded");
    assert_eq!(app.count("/hangs"), 3);
}

#[tokio::test]
async fn a_turn_in_another_nodes_app_is_run_again_by_the_callers_policy() {
    let cluster = stage().await;
    let retry = json!({"policy": "constant", "duration": "10ms", "maxRetries": 3});
    let spec = json!({"policies": {"retries": {"DefaultActorRetryPolicy": retry}}});
    let caller =
        guest(Setup::new("cat-caller").resource("r.yaml", &document("Resiliency", "r", spec)))
            .await;
    let id = unique("stubborn");
    for host in HOSTS {
        cluster
            .app(host)
            .respond_with(&actor_path_prefix(CAT, &id), 500, "failed");
    }
    caller
        .call(CAT, &id, "foo")
        .await
        .expect_error(500, "ERR_ACTOR_INVOKE_METHOD", "failed");
    assert_eq!(turns(cluster, CAT, &id), 4);
    // Calls through other nodes do not have that policy.
    cluster.node(0).call(CAT, &id, "foo").await.expect(500);
    assert_eq!(turns(cluster, CAT, &id), 5);
}
