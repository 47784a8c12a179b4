//! `promtool` evaluates the dashboard's queries on the metrics of a storage node and a sidecar.

use std::process::Command;

use callboard_tests::app::App;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub};
use serde_json::{Value, json};

use super::{output_of, said, text};

const ROWS: [&str; 3] = ["Actors", "Topics", "Workflows"];
const SUBSCRIPTIONS: &str = "
apiVersion: dapr.io/v2alpha1
kind: Subscription
metadata: {name: single}
spec: {pubsubname: pubsub, topic: single, routes: {default: /events}}
---
apiVersion: dapr.io/v2alpha1
kind: Subscription
metadata: {name: bulk}
spec: {pubsubname: pubsub, topic: bulk, routes: {default: /events}, bulkSubscribe: {enabled: true}}
";

/// The owner of the actors and their caller are both outside the app, as in Kubernetes.
#[tokio::test]
async fn the_dashboard_shows_the_actors_topics_and_workflows_of_an_app_beside_a_gateway() {
    let storage = Setup::new("storage").arg("--role=storage").ready().await;
    let app = App::hosting(&["Cart"]).await;
    app.respond_with("/events", 200, "");
    let setup = Setup::new("shop")
        .app(&app)
        .resource("subscriptions.yaml", SUBSCRIPTIONS);
    let shop = setup
        .args(&["--role=gateway", &format!("--join={}", storage.peer())])
        .ready()
        .await;

    let called = async || (storage.call("Cart", "tom", "add").await.status == 200).then_some(());
    eventually(TIMEOUT, "the actor runs", called).await;
    use_building_blocks(&shop).await;
    let measured = async || {
        storage
            .metrics_text()
            .await
            .contains("callboard_pubsub_lag_events")
            .then_some(())
    };
    eventually(TIMEOUT, "the topics are measured", measured).await;

    let mut checks = Vec::new();
    for query in queries() {
        checks.push(format!("absent(({}) >= 0)", query.replace("$app", "shop")));
        if query.contains("topic") {
            assert!(
                query.contains("namespace, component, topic"),
                "equal names are merged: {query}"
            );
        }
        if query.contains("$app") {
            checks.push(query.replace("$app", "storage"));
        }
    }
    let checks: Vec<_> = checks
        .iter()
        .map(|expr| json!({ "expr": expr, "eval_time": "1m", "exp_samples": [] }))
        .collect();
    let input = [series(&storage).await, series(&shop).await].concat();
    let test = json!({ "tests": [{ "interval": "1m", "input_series": input, "promql_expr_test": checks }] });

    let file = tempfile::NamedTempFile::new().expect("make a file");
    std::fs::write(&file, test.to_string()).expect("write the series");
    let Some(output) = output_of(
        Command::new("promtool")
            .args(["test", "rules"])
            .arg(file.path()),
    ) else {
        return;
    };
    assert!(output.status.success(), "{}", said(&output));
}

async fn use_building_blocks(shop: &Node) {
    let now = json!({ "dueTime": "0s" });
    shop.post("/v1.0/actors/Cart/tom/timers/tick")
        .json(&now)
        .send()
        .await
        .expect(204);
    shop.remind("Cart", "tom", "pay", now).await;

    let batch = json!([{ "entryId": "1", "event": "tea", "contentType": "text/plain" }]);
    shop.post("/v1.0/publish/pubsub/single")
        .json(&json!(1))
        .send()
        .await
        .expect(204);
    shop.post("/v1.0/publish/bulk/pubsub/bulk")
        .json(&batch)
        .send()
        .await
        .expect(204);

    let hub = TaskHub::for_node(shop);
    let _worker = hub.worker(&Program::samples()).await;
    hub.run("call", "order", json!({ "name": "echo", "input": 1 }))
        .await;

    for metric in [
        "dapr_runtime_actor_timers_fired_total",
        "dapr_runtime_actor_reminders_fired_total",
        "dapr_component_pubsub_ingress_count",
        "dapr_component_pubsub_ingress_bulk_event_count",
        "dapr_runtime_workflow_scheduling_latency",
        "dapr_runtime_workflow_execution_count",
    ] {
        eventually(TIMEOUT, metric, async || {
            shop.metrics_text().await.contains(metric).then_some(())
        })
        .await;
    }
}

/// The queries of the panels in [`ROWS`].
fn queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&text("grafana/callboard.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");

    let mut queries = Vec::new();
    for row in ROWS {
        let at = panels
            .iter()
            .position(|panel| panel["title"] == row)
            .expect(row);
        for target in panels[at + 1..]
            .iter()
            .map_while(|panel| panel["targets"].as_array())
            .flatten()
        {
            queries.push(
                target["expr"]
                    .as_str()
                    .expect("a query")
                    .replace("$__rate_interval", "5m"),
            );
        }
    }
    queries
}

/// Each series of the node, rising from zero to its present value.
async fn series(node: &Node) -> Vec<Value> {
    let page = node.metrics_text().await;
    let samples = page
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit_once(' '));
    samples
        .map(|(name, value)| json!({ "series": name, "values": format!("0 {value}") }))
        .collect()
}
