//! Metrics under Dapr's names, and the dashboard that shows them.

use std::collections::BTreeSet;
use std::sync::Arc;

use callboard_tests::app::App;
use callboard_tests::docs::root;
use callboard_tests::grpc::runtime::GetStateRequest;
use callboard_tests::grpc::{ECHO, client, frame, start_echo_app};
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

/// A node with these settings in `spec.metrics`, beside an app.
async fn node(app: &App, metrics: Value) -> Node {
    Setup::default()
        .app(app)
        .configuration("c", json!({ "metrics": metrics }))
        .ready()
        .await
}

/// Makes a call of each kind that Dapr's tests make.
async fn ask(node: &Node) {
    node.get("/v1.0/invoke/myapp/method/orders/1")
        .send()
        .await
        .expect(200);
    node.post("/v1.0/state/statestore")
        .json(&json!([{"key": "k", "value": "v"}]))
        .send()
        .await
        .expect_empty();
    node.get("/v1.0/state/statestore/k")
        .send()
        .await
        .expect(200);
    node.call("cat", "felix", "stroke").await.expect(200);
}

async fn requests(node: &Node, method: &str, path: &str) -> u64 {
    node.metric(&format!(
        "dapr_http_server_request_count{{method=\"{method}\",path=\"{path}\"}}"
    ))
    .await
}

/// daprd/metrics/http/{basic,cardinality/high}.go, daprd/metrics/grpc/basic.go,
/// daprd/metrics/http/excludeverbs/default.go, daprd/metrics/http/pathmatching/default.go,
/// daprd/metrics/http/distributionbuckets/high.go
#[tokio::test]
async fn calls_have_daprs_metrics_and_labels() {
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/orders", 200, "OK");
    let node = node(&app, json!({"enabled": true})).await;
    ask(&node).await;
    for (method, path) in [
        ("GET", "/v1.0/invoke/myapp/method/orders/1"),
        ("POST", "/v1.0/state/statestore"),
        ("GET", "/v1.0/state/statestore"),
        ("POST", "/v1.0/actors/cat/{id}/method"),
    ] {
        assert_eq!(requests(&node, method, path).await, 1, "{method} {path}");
    }
    let health = "{method=\"GET\",path=\"/v1.0/healthz\",status=\"204\"}";
    assert!(
        node.metric(&format!("dapr_http_server_response_count{health}"))
            .await
            > 0
    );
    assert!(
        node.metric(
            "dapr_http_server_latency_bucket{path=\"/v1.0/state/statestore\",le=\"100000\"}"
        )
        .await
            > 0
    );
    for path in ["/dapr/config", "/orders/1", "actors/cat/{id}/method/stroke"] {
        let asked = format!(
            "dapr_http_client_completed_count{{app_id=\"myapp\",path=\"{path}\",status=\"200\"}}"
        );
        assert_eq!(node.metric(&asked).await, 1, "{path}");
    }
    assert_eq!(
        node.metric("dapr_http_client_sent_bytes_count{method=\"GET\",path=\"/orders/1\"}")
            .await,
        1
    );
    for operation in ["set", "get"] {
        let labels =
            format!("{{component=\"statestore\",operation=\"{operation}\",success=\"true\"}}");
        assert_eq!(
            node.metric(&format!("dapr_component_state_count{labels}"))
                .await,
            1,
            "{operation}"
        );
    }
    assert!(
        node.metric("dapr_runtime_component_init_total{component=\"state.callboard\"}")
            .await
            > 0
    );
    let asked = GetStateRequest {
        store_name: "statestore".into(),
        key: "k".into(),
        ..GetStateRequest::default()
    };
    client(&node)
        .await
        .get_state(asked)
        .await
        .expect("an answer");
    let method = "/dapr.proto.runtime.v1.Dapr/GetState";
    let answered = format!(
        "dapr_grpc_io_server_completed_rpcs{{grpc_server_method=\"{method}\",grpc_server_status=\"OK\"}}"
    );
    assert_eq!(node.metric(&answered).await, 1);
}

/// A call that the node passes on to the app counts on both sides of the node, also if its caller
/// gives it up.
#[tokio::test]
async fn a_forwarded_grpc_call_counts_with_the_status_of_its_end() {
    const WAIT: &str = "/my.own.Service/Wait";
    let (app, gate) = (start_echo_app().await, Arc::new(Gate::closed()));
    app.hold_at(WAIT, &gate);
    let node = Setup::default()
        .app(&app)
        .arg("--app-protocol=grpc")
        .ready()
        .await;
    let call = |path: &str| {
        let call = request(node.grpc(), "POST", path)
            .h2()
            .header("content-type", "application/grpc");
        call.header("dapr-app-id", "myapp")
            .body(frame(&GetStateRequest::default()))
    };
    call(ECHO).send().await.expect(200);
    let waiting = tokio::spawn(call(WAIT).send());
    app.wait_for(1, WAIT, TIMEOUT).await;
    waiting.abort();
    for (method, status) in [(ECHO, "Aborted"), (WAIT, "Canceled")] {
        for side in ["server", "client"] {
            let labels = format!("grpc_{side}_method=\"{method}\",grpc_{side}_status=\"{status}\"");
            let metric = format!("dapr_grpc_io_{side}_completed_rpcs{{{labels}}}");
            eventually(TIMEOUT, &metric, async || {
                (node.metric(&metric).await == 1).then_some(())
            })
            .await;
        }
    }
}

/// daprd/metrics/http/cardinality/low.go, daprd/metrics/http/pathmatching/{high,low}.go,
/// daprd/metrics/http/excludeverbs/excludeverbs.go
#[tokio::test]
async fn a_configuration_says_which_paths_and_verbs_are_labels() {
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/orders", 200, "OK");
    let few = node(&app, json!({"http": {"increasedCardinality": false}})).await;
    ask(&few).await;
    assert_eq!(
        (
            requests(&few, "POST", "").await,
            requests(&few, "GET", "/v1.0/state/statestore").await
        ),
        (2, 0)
    );
    let order = "/v1.0/invoke/myapp/method/orders/{orderID}";
    let matched = json!({"http": {"increasedCardinality": false, "pathMatching": [order], "excludeVerbs": true}});
    let matched = node(&app, matched).await;
    ask(&matched).await;
    assert_eq!(requests(&matched, "", order).await, 1);
    assert!(requests(&matched, "", "").await >= 3);
}

/// pkg/diagnostics/metrics_regex_test.go
#[tokio::test]
async fn a_rule_changes_a_label_of_the_metric_that_it_names() {
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/orders", 200, "OK");
    let rule = |name: &str, label: &str, instead: &str, regex: &str| {
        let labels = json!([{"name": label, "regex": {instead: regex}}]);
        json!({"name": name, "labels": labels})
    };
    let orders = "/v1.0/invoke/myapp/method/orders/";
    let rules = [
        rule(
            "dapr_http_server_request_count",
            "path",
            orders,
            &format!("{orders}.+"),
        ),
        rule("dapr_component_state_count", "operation", "any", "get|set"),
    ];
    let node = node(&app, json!({"rules": rules})).await;
    ask(&node).await;
    assert_eq!(requests(&node, "GET", orders).await, 1);
    assert_eq!(
        node.metric(&format!(
            "dapr_http_server_response_count{{path=\"{orders}1\"}}"
        ))
        .await,
        1
    );
    assert_eq!(
        node.metric("dapr_component_state_count{operation=\"any\"}")
            .await,
        2
    );
    assert_eq!(
        node.metric("dapr_component_state_latencies_count{operation=\"get\"}")
            .await,
        1
    );
}

/// daprd/metrics/actors/actors.go
#[tokio::test]
async fn reminders_timers_and_deactivations_are_counted_by_type() {
    let app = App::configured(json!({"entities": ["cat"], "actorIdleTimeout": "1s"})).await;
    let node = Setup::default().app(&app).ready().await;
    node.remind(
        "cat",
        "felix",
        "feed",
        json!({"dueTime": "0s", "period": "R1/PT1S"}),
    )
    .await;
    let timer = json!({"dueTime": "0s"});
    node.post("/v1.0/actors/cat/tom/timers/itch")
        .json(&timer)
        .send()
        .await
        .expect_empty();
    for metric in [
        "dapr_runtime_actor_reminders_fired_total{actor_type=\"cat\",success=\"true\"}",
        "dapr_runtime_actor_timers_fired_total{actor_type=\"cat\",success=\"true\"}",
        "dapr_runtime_actor_deactivated_total{actor_type=\"cat\"}",
    ] {
        eventually(TIMEOUT, metric, async || {
            (node.metric(metric).await > 0).then_some(())
        })
        .await;
    }
}

/// Names in Dapr's own list, without those of parts that do not exist here and of rare events.
const OF_DAPR: [&str; 23] = [
    "dapr_component_state_count",
    "dapr_component_state_latencies",
    "dapr_error_code_total",
    "dapr_grpc_io_server_completed_rpcs",
    "dapr_grpc_io_server_received_bytes_per_rpc",
    "dapr_grpc_io_server_sent_bytes_per_rpc",
    "dapr_grpc_io_server_server_latency",
    "dapr_http_client_completed_count",
    "dapr_http_client_received_bytes",
    "dapr_http_client_roundtrip_latency",
    "dapr_http_client_sent_bytes",
    "dapr_http_server_latency",
    "dapr_http_server_request_bytes",
    "dapr_http_server_request_count",
    "dapr_http_server_response_bytes",
    "dapr_http_server_response_count",
    "dapr_runtime_actor_reminders_fired_total",
    "dapr_runtime_actor_timers_fired_total",
    "dapr_runtime_component_init_total",
    "dapr_runtime_component_loaded",
    "dapr_runtime_mtls_init_total",
    "dapr_runtime_mtls_workload_cert_rotated_fail_total",
    "dapr_runtime_mtls_workload_cert_rotated_total",
];

/// The names of metrics in a text.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit() && c != '_');
    let ours = ["callboard_", "dapr_", "process_"];
    words
        .filter(|word| ours.iter().any(|prefix| word.starts_with(prefix)))
        .collect()
}

#[tokio::test]
async fn all_metrics_of_the_dashboard_and_those_of_dapr_exist() {
    let dashboard =
        std::fs::read(root().join("deploy/grafana/callboard.json")).expect("read the dashboard");
    let dashboard: Value = serde_json::from_slice(&dashboard).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    // `deploy::dashboard` evaluates the queries about topics and workflows.
    let panels = panels.filter(|panel| {
        !["dapr_component_pubsub_", "dapr_runtime_workflow_"]
            .iter()
            .any(|prefix| panel.to_string().contains(prefix))
    });
    let targets = panels.flat_map(|panel| panel["targets"].as_array().cloned().unwrap_or_default());
    let mut shown: Vec<_> = targets
        .map(|target| target["expr"].as_str().expect("an expression").to_owned())
        .collect();
    assert!(shown.len() > 20);
    shown.push(
        std::fs::read_to_string(root().join("deploy/grafana/alarms.yaml"))
            .expect("read the alarms"),
    );
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/orders", 200, "OK");
    let orders = "apiVersion: dapr.io/v2alpha1\nkind: Subscription\nmetadata: {name: orders}\n\
                  spec: {pubsubname: pubsub, topic: orders, routes: {default: /orders}}\n";
    let setup = Setup::default().app(&app).resource("orders.yaml", orders);
    let node = setup
        .args(&[
            "--enable-mtls",
            "--backup-to=backups",
            "--backup-without-secrets",
        ])
        .ready()
        .await;
    ask(&node).await;
    node.post("/v1.0/publish/pubsub/orders")
        .json(&json!(1))
        .send()
        .await
        .expect_empty();
    node.get("/v1.0/nowhere").send().await.expect(404);
    client(&node)
        .await
        .get_metadata(callboard_tests::grpc::runtime::GetMetadataRequest {})
        .await
        .expect("an answer");
    node.remind("cat", "felix", "feed", json!({"dueTime": "0s"}))
        .await;
    node.post("/v1.0/actors/cat/tom/timers/itch")
        .json(&json!({"dueTime": "0s"}))
        .send()
        .await
        .expect_empty();
    // It has samples only while a call waits.
    let rare = "dapr_runtime_actor_pending_actor_calls";
    eventually(TIMEOUT, "all of these metrics", async || {
        let page = node.metrics_text().await;
        let listed = names(&page);
        let mut wanted = shown.iter().flat_map(|expr| names(expr)).chain(OF_DAPR);
        wanted
            .all(|name| name == rare || listed.contains(name))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_metrics_of_a_resiliency_have_its_namespace() {
    let policies = "spec: {policies: {timeouts: {DefaultTimeoutPolicy: 5s}}}";
    let policies =
        format!("kind: Resiliency\nmetadata: {{name: r, namespace: shop}}\n{policies}\n");
    let node = Setup::default()
        .resource("policies.yaml", &policies)
        .ready()
        .await;
    let metrics = node.metrics_text().await;
    let loaded = r#"dapr_resiliency_loaded{app_id="myapp",name="r",namespace="shop""#;
    assert!(metrics.contains(loaded), "{metrics}");
    let mut counts = metrics
        .lines()
        .filter(|line| line.starts_with("dapr_resiliency_count{"));
    assert!(
        counts.any(|line| line.contains(r#"name="r",namespace="shop",policy="timeout""#)),
        "{metrics}"
    );
}

#[tokio::test]
async fn resources_that_cannot_be_used_are_counted() {
    let store = "kind: Component\nmetadata: {name: orders}\nspec:\n  type: state.redis\n  metadata: [{name: keyPrefix, secretKeyRef: {name: no}}]\n";
    let node = Setup::default().resource("store.yaml", store).ready().await;
    let broken = "dapr_runtime_component_init_fail_total{component=\"state.redis\",componentName=\"orders\"}";
    assert_eq!(node.metric(broken).await, 1, "{}", node.log());
    node.write_resource(
        "store.yaml",
        &store.replace("secretKeyRef: {name: no}", "value: name"),
    );
    eventually(TIMEOUT, "it can be used", async || {
        (node.metric(broken).await == 0).then_some(())
    })
    .await;
}
