//! Files that change while the node runs.

use std::time::Duration;

use callboard_tests::app::{App, Reply};
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use serde_json::{Value, json};

use super::{invoke, node_with_resiliency, retry_spec};

/// The node notices a changed file in less time.
const NOTICED: Duration = Duration::from_secs(2);

/// Waits until the metadata have this value under `key`.
async fn listed(node: &Node, key: &str, expected: Value) {
    eventually(TIMEOUT, &format!("{key} is {expected}"), async || {
        (node.metadata().await[key] == expected).then_some(())
    })
    .await;
}

fn policy(most: i64) -> String {
    document(
        "Resiliency",
        "second",
        retry_spec("DefaultAppRetryPolicy", most),
    )
}

/// How often the app is called for one request if it always fails.
async fn attempts(app: &App, node: &Node) -> usize {
    app.forget_calls();
    invoke(node).await.expect(500);
    app.count("/foo")
}

/// daprd/hotreload/selfhosted/resiliency.go
#[tokio::test]
async fn policies_are_added_changed_and_removed_with_their_files() {
    let app = App::plain().await;
    app.respond_with("/foo", 500, "");
    let node = node_with_resiliency(&app, json!({})).await;
    assert_eq!(attempts(&app, &node).await, 1);
    node.write_resource("second.yaml", &policy(2));
    listed(
        &node,
        "resiliencies",
        json!([{"name": "myresiliency"}, {"name": "second"}]),
    )
    .await;
    assert_eq!(attempts(&app, &node).await, 3);
    node.write_resource("second.yaml", &policy(4));
    eventually(TIMEOUT, "five attempts", async || {
        (attempts(&app, &node).await == 5).then_some(())
    })
    .await;
    node.remove_resource("second.yaml");
    listed(&node, "resiliencies", json!([{"name": "myresiliency"}])).await;
    assert_eq!(attempts(&app, &node).await, 1);
}

/// daprd/hotreload/selfhosted/httpendpoint.go
#[tokio::test]
async fn endpoints_are_added_changed_and_removed_with_their_files() {
    let outside = App::plain().await;
    outside.on("/", async |call| Reply::ok().body(call.path));
    let endpoint = |path: &str| {
        document(
            "HTTPEndpoint",
            "far",
            json!({"baseUrl": format!("http://127.0.0.1:{}{path}", outside.port())}),
        )
    };
    let node = Setup::default().resource("none.yaml", "").ready().await;
    let far = async || node.get("/v1.0/invoke/far/method/foo").send().await;
    far().await.expect(500);
    for path in ["/one", "/other"] {
        node.write_resource("far.yaml", &endpoint(path));
        let expected = format!("{path}/foo");
        eventually(TIMEOUT, path, async || {
            let response = far().await;
            (response.status == 200 && response.text() == expected).then_some(())
        })
        .await;
    }
    assert_eq!(
        node.metadata().await["httpEndpoints"],
        json!([{"name": "far"}])
    );
    node.remove_resource("far.yaml");
    eventually(TIMEOUT, "it is gone", async || {
        (far().await.status == 500).then_some(())
    })
    .await;
    assert!(
        node.metadata().await["httpEndpoints"]
            .as_array()
            .is_none_or(Vec::is_empty)
    );
}

#[tokio::test]
async fn a_file_that_becomes_invalid_is_logged_and_its_last_version_stays_in_effect() {
    let app = App::plain().await;
    app.respond_with("/foo", 500, "");
    let node = node_with_resiliency(&app, retry_spec("DefaultAppRetryPolicy", 2)).await;
    let broken = [
        "kind: Resiliency\nmetadata: [".to_owned(),
        policy(1).replace("constant", "sometimes"),
        document("Resiliency", "myresiliency", json!({"policies": 1})),
    ];
    for (told, broken) in (1..).zip(broken) {
        node.write_resource("resiliency.yaml", &broken);
        let says = "the file is broken; its old content stays in use";
        eventually(TIMEOUT, &broken, async || {
            (node.log().matches(says).count() == told).then_some(())
        })
        .await;
        assert!(
            node.log()
                .lines()
                .any(|line| line.contains(says) && line.contains("resiliency.yaml"))
        );
        assert_eq!(attempts(&app, &node).await, 3, "{broken}");
    }
    let problem = eventually(TIMEOUT, "a problem", async || {
        node.find_problem("resource-invalid").await
    })
    .await;
    assert!(
        problem["what"].to_string().contains("resiliency.yaml"),
        "{problem}"
    );
    // Two resources of the same name contradict each other.
    node.write_resource(
        "again.yaml",
        &document("Resiliency", "myresiliency", json!({})),
    );
    node.wait_log("cannot read the changed resources", TIMEOUT)
        .await;
    assert_eq!(attempts(&app, &node).await, 3);
    node.remove_resource("again.yaml");
    node.write_resource("resiliency.yaml", &policy(1));
    eventually(TIMEOUT, "the file is whole again", async || {
        (attempts(&app, &node).await == 2).then_some(())
    })
    .await;
    assert_eq!(node.find_problem("resource-invalid").await, None);
}

/// daprd/hotreload/selfhosted/actorstateupdate.go
#[tokio::test]
async fn another_actor_store_is_refused_and_no_actor_notices_a_change_of_the_first() {
    let app = App::hosting(&["cat"]).await;
    let store = |name: &str, kind: &str| {
        let metadata = json!([{"name": "actorStateStore", "value": "true"}]);
        document(
            "Component",
            name,
            json!({"type": kind, "version": "v1", "metadata": metadata}),
        )
    };
    let setup = Setup::default()
        .app(&app)
        .resource("store.yaml", &store("mystore", "state.in-memory"));
    let node = setup.ready().await;
    node.call("cat", "a", "foo").await.expect(200);
    node.put_state("cat", "a", "k", json!(1))
        .await
        .expect_empty();
    node.write_resource("store2.yaml", &store("second", "state.in-memory"));
    node.wait_log(
        "mystore is already the actor state store, second cannot be a second one",
        TIMEOUT,
    )
    .await;
    node.write_resource("store.yaml", &store("mystore", "state.sqlite"));
    eventually(TIMEOUT, "the store's type changes", async || {
        (node.metadata().await["components"][0]["type"] == "state.sqlite").then_some(())
    })
    .await;
    assert_eq!(
        node.metadata().await["components"].as_array().map(Vec::len),
        Some(1)
    );
    assert_eq!(
        node.get_state("cat", "a", "k").await.expect(200).json(),
        json!(1)
    );
    assert_eq!(
        (
            node.active_actors("cat").await,
            app.count_with_method("DELETE", "/actors/")
        ),
        (1, 0)
    );
}

/// The files that `--config` names are reloaded, too.
#[tokio::test]
async fn a_changed_configuration_takes_effect_unless_reload_is_disabled() {
    let denied = json!({"denied": [{"name": "invoke", "version": "v1", "protocol": "http"}]});
    let app = App::plain().await;
    app.respond_with("/foo", 200, "");
    for reloads in [true, false] {
        let features = json!([{"name": "HotReload", "enabled": reloads}]);
        let setup = Setup::default()
            .app(&app)
            .configuration("config", json!({"features": features}));
        let node = setup.clone().ready().await;
        invoke(&node).await.expect(200);
        drop(setup.configuration("config", json!({"features": features, "api": denied})));
        let status = async || invoke(&node).await.status;
        if reloads {
            eventually(TIMEOUT, "invocations are denied", async || {
                (status().await == 404).then_some(())
            })
            .await;
        } else {
            stays(NOTICED, "the status", 200, status).await;
            node.hang_up();
            eventually(TIMEOUT, "SIGHUP reads the file", async || {
                (status().await == 404).then_some(())
            })
            .await;
        }
    }
}

/// The log of API calls and the sampling rate follow the file. The log names the parts that need a
/// restart.
#[tokio::test]
async fn log_and_trace_settings_reload_and_those_that_need_a_restart_are_logged() {
    const SPANS: &str = "/api/v2/spans";
    let (app, collector) = (App::hosting(&["cat"]).await, App::plain().await);
    collector.respond_with(SPANS, 202, "");
    let collects = format!("http://127.0.0.1:{}{SPANS}", collector.port());
    let spec = |rate: &str, is_on: bool| {
        json!({
            "tracing": {"samplingRate": rate, "zipkin": {"endpointAddress": collects}},
            "logging": {"apiLogging": {"enabled": is_on}},
            "metrics": {"http": {"excludeVerbs": is_on}},
        })
    };
    let setup = Setup::default()
        .app(&app)
        .configuration("config", spec("0", false));
    let node = setup.clone().ready().await;
    node.call("cat", "felix", "stroke").await.expect(200);
    assert!(!node.log().contains("API Called"), "{}", node.log());
    drop(setup.configuration("config", spec("1", true)));
    node.wait_log(
        "spec.metrics has changed: the node uses the old one until it starts again",
        TIMEOUT,
    )
    .await;
    eventually(TIMEOUT, "calls are logged", async || {
        node.call("cat", "felix", "stroke").await.expect(200);
        node.log().contains("HTTP API Called").then_some(())
    })
    .await;
    collector.wait_for(1, SPANS, TIMEOUT).await;
    assert!(
        !node.log().contains("spec.tracing has changed"),
        "{}",
        node.log()
    );
}
