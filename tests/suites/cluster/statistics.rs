//! Statistics and the steps of calls, from all nodes, without Prometheus and without a collector.

use callboard_tests::app::Reply;
use callboard_tests::cluster::Cluster;
use callboard_tests::http::request;
use serde_json::{Value, json};

use crate::CAT;

/// These fields of each row.
pub fn columns(rows: &Value, names: &[&str]) -> Value {
    let row = |row: &Value| {
        names
            .iter()
            .map(|name| row.pointer(name).expect("a field").clone())
            .collect::<Value>()
    };
    rows.as_array().expect("a list").iter().map(row).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_call_is_counted_once_and_shows_its_steps_on_all_nodes() {
    let configs = [json!({ "entities": [CAT] }), json!({})];
    let loopback = [127, 0, 0, 1].into();
    let cluster = Cluster::with_setup(&configs, loopback, |_, setup| {
        setup.arg("--enable-metrics=false")
    })
    .await;
    let (host, entrance) = (cluster.node(0), cluster.node(1));
    let own = host.http();
    cluster
        .app(0)
        .on("/actors/cat/felix/method/hunt", move |call| async move {
            let write =
                json!([{ "operation": "upsert", "request": { "key": "mice", "value": 0 } }]);
            request(own, "POST", "/v1.0/actors/cat/felix/state")
                .json(&write)
                .send()
                .await
                .expect_empty();
            let parent = call.header("traceparent").expect("a trace");
            request(own, "POST", "/v1.0/actors/cat/tom/method/help")
                .header("traceparent", parent)
                .send()
                .await
                .expect(200);
            // As most SDKs send it: without the context.
            request(own, "POST", "/v1.0/actors/cat/anna/method/help")
                .send()
                .await
                .expect(200);
            Reply::status(500).body("no mouse")
        });
    entrance.call(CAT, "felix", "hunt").await.expect(500);
    let get = async |path: &str| {
        entrance
            .get(&format!("/cluster/v1/{path}"))
            .send()
            .await
            .expect(200)
            .json()
    };

    let stats = get("stats?seconds=300").await;
    assert_eq!(stats["silent"], json!([]));
    let methods = columns(
        &stats["methods"],
        &["/method", "/figures/calls", "/figures/errors"],
    );
    assert_eq!(methods, json!([["help", 2, 0], ["hunt", 1, 1]]));
    assert_eq!(
        columns(&stats["edges"], &["/from", "/to"]),
        json!([["app-0", "app-0"], ["app-1", "app-0"]])
    );
    assert_eq!(get("stats?namespace=other").await["total"]["calls"], 0);

    let failed = get("traces?only=failed").await;
    assert_eq!(
        columns(&failed["calls"], &["/name"]),
        json!([["cat/felix.hunt"]])
    );
    let trace = failed["calls"][0]["trace"].as_str().expect("an id");
    let turns = get("turns?type=cat&id=felix").await;
    assert_eq!(
        columns(&turns["turns"], &["/method", "/status", "/trace"]),
        json!([["hunt", 500, trace]])
    );

    let waterfall = get(&format!("traces/{trace}")).await;
    let expected = json!([
        [0, "call", "cat/felix.hunt", false],
        [1, "mailbox", "cat/felix.hunt", false],
        [1, "turn", "cat/felix.hunt", false],
        [2, "write", "cat/felix", false],
        [2, "call", "cat/tom.help", false],
        [3, "mailbox", "cat/tom.help", false],
        [3, "turn", "cat/tom.help", false],
        [2, "call", "cat/anna.help", true],
        [3, "mailbox", "cat/anna.help", false],
        [3, "turn", "cat/anna.help", false],
    ]);
    assert_eq!(
        columns(
            &waterfall["steps"],
            &["/depth", "/kind", "/name", "/guessed"]
        ),
        expected
    );
    assert_ne!(waterfall["steps"][0]["node"], waterfall["steps"][2]["node"]);
    entrance
        .get("/cluster/v1/traces/1")
        .send()
        .await
        .expect(404);
}
