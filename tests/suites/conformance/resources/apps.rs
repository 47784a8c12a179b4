//! Retries of invocations.

use bytes::Bytes;
use callboard_tests::app::{App, Reply};
use callboard_tests::node::{Setup, document};
use callboard_tests::wait::TIMEOUT;
use serde_json::json;

use super::{fail_times, invoke, node_with_resiliency, retry_spec};

/// daprd/resiliency/apps/defaultretry.go
#[tokio::test]
async fn the_default_policy_retries_failures_and_returns_the_last_answer() {
    let app = App::plain().await;
    let node = node_with_resiliency(&app, retry_spec("DefaultAppRetryPolicy", 3)).await;
    app.on("/foo", async |call| Reply::ok().body(call.body));
    assert_eq!(invoke(&node).await.expect(200).text(), "ping");
    assert_eq!(app.count("/foo"), 1);
    app.forget_calls();
    app.on("/foo", async |_| {
        Reply::status(400)
            .header("x-own", "1")
            .header("content-type", "a/b")
            .body("bad")
    });
    let response = invoke(&node).await.expect(400);
    let seen = (
        response.header("x-own"),
        response.header("content-type"),
        response.text(),
    );
    assert_eq!(seen, (Some("1"), Some("a/b"), "bad".to_owned()));
    let calls = app.calls_to("/foo");
    assert_eq!(calls.len(), 4);
    assert!(
        calls.iter().all(|call| call.body == "ping"),
        "every attempt has the whole body"
    );
}

/// dapr.md 12: an app that `targets` lists has the policies listed there, and no default ones.
#[tokio::test]
async fn a_named_app_has_its_own_policies_instead_of_the_default_ones() {
    let app = App::plain().await;
    let constant =
        |most: i64| json!({"policy": "constant", "duration": "10ms", "maxRetries": most});
    let retries = json!({"DefaultRetryPolicy": constant(1), "often": constant(5)});
    let targets = json!({"apps": {"myapp": {"retry": "often"}, "other": {}}});
    let node = node_with_resiliency(
        &app,
        json!({"policies": {"retries": retries}, "targets": targets}),
    )
    .await;
    app.respond_with("/foo", 500, "");
    invoke(&node).await.expect(500);
    assert_eq!(app.count("/foo"), 6);
}

/// daprd/serviceinvocation/http/streaming/resiliencynoretry.go
#[tokio::test]
async fn a_body_of_unknown_length_goes_out_once_whatever_the_policy() {
    let app = App::plain().await;
    let node = node_with_resiliency(&app, retry_spec("DefaultAppRetryPolicy", 3)).await;
    app.respond_with("/foo", 500, "failed");
    let (request, sender) = node.post("/v1.0/invoke/myapp/method/foo").chunked();
    sender
        .send(Bytes::from_static(b"one"))
        .await
        .expect("there is room");
    drop(sender);
    assert_eq!(request.send().await.expect(500).text(), "failed");
    assert_eq!(app.count("/foo"), 1);
    app.forget_calls();
    invoke(&node).await.expect(500);
    assert_eq!(app.count("/foo"), 4);
}

/// daprd/serviceinvocation/http/streaming/resiliencyrecovery.go
#[tokio::test]
async fn a_call_succeeds_when_the_app_recovers_in_time() {
    let app = App::plain().await;
    let node = node_with_resiliency(&app, retry_spec("DefaultAppRetryPolicy", 3)).await;
    fail_times(&app, "/foo", 503, 3);
    assert_eq!(invoke(&node).await.expect(200).text(), "ping");
    assert_eq!(app.count("/foo"), 4);
}

/// A user who configures retries also wants them for a call with an unknown outcome.
#[tokio::test]
async fn a_call_without_an_answer_is_repeated_where_the_policy_says_so_and_never_without_one() {
    let app = App::plain().await;
    app.on("/foo", async |_| Reply::hang_up());
    let node = node_with_resiliency(&app, retry_spec("DefaultAppRetryPolicy", 2)).await;
    invoke(&node)
        .await
        .expect_error(500, "ERR_DIRECT_INVOKE", "failed to invoke, id: myapp");
    assert_eq!(app.count("/foo"), 3);
    app.forget_calls();
    let node = Setup::default().app(&app).ready().await;
    invoke(&node).await.expect(500);
    assert_eq!(app.count("/foo"), 1);
}

/// daprd/resiliency/daprd/daprdstartup.go
#[tokio::test]
async fn a_policy_that_cannot_be_read_is_named_and_the_node_runs() {
    let app = App::plain().await;
    let policy = json!({"policy": "constant", "maxRetries": 3, "matching": {"httpStatusCodes": "11,500-400"}});
    let spec = json!({"policies": {"retries": {"DefaultAppRetryPolicy": policy}}});
    let yaml = document("Resiliency", "myresiliency", spec);
    let node = Setup::default()
        .app(&app)
        .resource("resiliency.yaml", &yaml)
        .ready()
        .await;
    node.wait_log("Could not read resiliency policy myresiliency", TIMEOUT)
        .await;
    app.respond_with("/foo", 500, "");
    invoke(&node).await.expect(500);
    assert_eq!(app.count("/foo"), 1, "nothing of it is in force");
    assert!(node.metadata().await.get("resiliencies").is_none());
}
