//! `--commit-at-turn-end`: the writes of a turn commit together when the app has answered with
//! success.

use callboard_tests::app::{App, Reply};
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::wait::TIMEOUT;
use serde_json::json;

use crate::stage::{CAT, LOOP};

#[tokio::test]
async fn a_turn_reads_its_writes_and_only_a_successful_one_keeps_them() {
    let reentrant = json!({"entities": [LOOP], "reentrancy": {"enabled": true}});
    let app =
        App::configured(json!({"entities": [CAT, LOOP], "entitiesConfig": [reentrant]})).await;
    let node = Setup::default()
        .app(&app)
        .arg(format!("--commit-at-turn-end={CAT},{LOOP}"))
        .ready()
        .await;
    let to = node.http();
    app.on("/actors/cat/tom/method/", move |call| async move {
        let method = call.path.rsplit('/').next().unwrap_or_default().to_owned();
        let operations =
            json!([{"operation": "upsert", "request": {"key": "last", "value": method}}]);
        request(to, "POST", "/v1.0/actors/cat/tom/state")
            .json(&operations)
            .send()
            .await
            .expect(204);
        let read = request(to, "GET", "/v1.0/actors/cat/tom/state/last")
            .send()
            .await;
        let reply = match method.as_str() {
            "fail" => Reply::status(500),
            "throw" => Reply::ok().header("X-DaprErrorResponseHeader", "true"),
            _ => Reply::ok(),
        };
        reply.body(read.text())
    });
    assert_eq!(node.call(CAT, "tom", "eat").await.expect(200).json(), "eat");
    assert_eq!(node.call(CAT, "tom", "throw").await.json(), "throw");
    node.call(CAT, "tom", "fail").await.expect(500);
    assert_eq!(
        node.stored_state(CAT, "tom", "last").await,
        Some(json!("eat"))
    );
    assert!(
        app.count_with_method("DELETE", "/actors/cat/tom") >= 1,
        "a failed turn with writes ends its activation"
    );
    node.wait_log(
        "a reentrant type cannot commit at the end of a turn",
        TIMEOUT,
    )
    .await;
}
