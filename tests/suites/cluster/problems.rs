//! Every node shows the same list of problems: in the cluster API, in `callboard status` and in the
//! metrics.

use std::collections::BTreeSet;
use std::sync::Arc;

use callboard_tests::app::App;
use callboard_tests::cluster::Cluster;
use callboard_tests::events::subscribed;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::CAT;

pub async fn status(node: &Node) -> Value {
    node.get("/cluster/v1/status")
        .timeout(TIMEOUT)
        .send()
        .await
        .expect(200)
        .json()
}

pub fn of_kind(status: &Value, kind: &str) -> Option<Value> {
    status["problems"]
        .as_array()
        .expect("a list")
        .iter()
        .find(|problem| problem["kind"] == kind)
        .cloned()
}

/// Waits until the status has a problem of this kind.
pub async fn listed(node: &Node, kind: &str) -> Value {
    eventually(2 * TIMEOUT, kind, async || {
        of_kind(&status(node).await, kind)
    })
    .await
}

async fn until_counted(node: &Node, kind: &str, count: u64) {
    let sample = format!("callboard_problems{{kind=\"{kind}\"}}");
    eventually(TIMEOUT, &sample, async || {
        (node.metric(&sample).await == count).then_some(())
    })
    .await;
}

fn printed(node: &Node) -> String {
    String::from_utf8_lossy(&node.run_command(&["status"]).stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_show_one_list_and_tell_the_nodes_of_one_app_apart() {
    let config = json!({ "entities": [CAT] });
    let mut cluster = Cluster::with_setup(
        &vec![config.clone(); 3],
        [127, 0, 0, 1].into(),
        |_, setup| {
            setup
                .with_app_id("shop")
                .env("AWS_ACCESS_KEY_ID", "tester")
                .env("AWS_SECRET_ACCESS_KEY", "secret")
        },
    )
    .await;
    let nodes = cluster
        .node(0)
        .get("/cluster/v1/nodes")
        .send()
        .await
        .expect(200)
        .json();
    let names: BTreeSet<_> = nodes["nodes"]
        .as_array()
        .expect("nodes")
        .iter()
        .map(|node| node["name"].as_str())
        .collect();
    assert_eq!(names.len(), 3, "{nodes}");

    // Only the gateway knows that its backups fail.
    let nowhere = format!(
        "--backup-to=s3://shop/b?endpoint=http://127.0.0.1:{}&region=us-east-1",
        ports::free()
    );
    let gateway = cluster
        .join_with_args(
            &["--role=gateway", &nowhere, "--backup-without-secrets"],
            config,
        )
        .await;
    cluster.kill(2);
    until_counted(cluster.node(1), "node-down", 1).await;
    let down = listed(cluster.node(0), "node-down").await;
    let name = format!("shop@{}", cluster.node(2).peer());
    assert_eq!(down["node"]["name"], name);
    assert_eq!(
        listed(cluster.node(0), "backup-failing").await["severity"],
        "critical"
    );
    until_counted(cluster.node(1), "backup-failing", 1).await;
    eventually(
        TIMEOUT,
        "the gateway names the same beginning",
        async || (listed(cluster.node(gateway), "node-down").await == down).then_some(()),
    )
    .await;
    let text = printed(cluster.node(gateway));
    for part in [
        "Not all is well",
        &format!("node {name} is down"),
        "Since: 2",
        "To do: start it again",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }

    cluster.node_mut(2).restart_ready().await;
    cluster
        .node(gateway)
        .post("/cluster/v1/leave")
        .timeout(TIMEOUT)
        .send()
        .await
        .expect(200);
    eventually(TIMEOUT, "all is well", async || {
        printed(cluster.node(0))
            .contains("All is well")
            .then_some(())
    })
    .await;
    until_counted(cluster.node(1), "node-down", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_not_synced_is_a_problem() {
    let cluster =
        Cluster::from_members(&[(&["--unsafe-no-sync"], json!({ "entities": [CAT] }))]).await;
    listed(cluster.node(0), "unsafe-setting").await;
}

/// Waits until the status has exactly these problems, each as its kind and its subject.
async fn until_problems_are(node: &Node, expected: &[[&str; 2]]) {
    eventually(
        3 * TIMEOUT,
        &format!("the problems are {expected:?}"),
        async || {
            let status = status(node).await;
            let problems = status["problems"]
                .as_array()?
                .iter()
                .map(|one| json!([one["kind"], one["subject"]]));
            (problems.collect::<Value>() == json!(expected)).then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_app_is_listed_until_it_responds_to_any_request() {
    // This app is silent for longer than the other one, but it is still starting.
    let loading_app = App::hosting(&[CAT]).await;
    let loaded = Arc::new(Gate::closed());
    loading_app.hold_at("/healthz", &loaded);
    loading_app.hold_at("/dapr/config", &loaded);
    let starting = Setup::default().app(&loading_app).start().await;

    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    let server = Arc::new(Gate::closed());
    let handler = Arc::new(Gate::closed());
    app.hold_at("/healthz", &server);
    app.hold_at("/actors/", &handler);

    let call = tokio::spawn(
        node.post(&format!("/v1.0/actors/{CAT}/felix/method/nap"))
            .timeout(6 * TIMEOUT)
            .send(),
    );
    until_problems_are(&node, &[["app-down", ""]]).await;

    // A handler that only takes long is no problem.
    server.open();
    until_problems_are(&node, &[]).await;
    handler.open();
    call.await.expect("sent").expect(200);

    assert_eq!(starting.find_problem("app-down").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_that_starts_before_its_app_and_ends_after_it_is_no_problem() {
    let mut app = App::hosting(&[CAT]).await;
    app.die().await;
    let mut node = Setup::default().app(&app).start().await;
    node.wait_log("waiting for the application", TIMEOUT).await;
    until_problems_are(&node, &[]).await;

    app.start_again().await;
    node.wait_ready().await;
    app.die().await;
    node.wait_log("the app's port is closed", TIMEOUT).await;
    assert_eq!(node.find_problem("app-down").await, None);

    // But the sidecar stays.
    until_problems_are(&node, &[["app-down", ""]]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reminders_and_events_without_a_host_are_listed_until_they_are_deleted_or_delivered() {
    let app = App::hosting(&[CAT, "dog"]).await;
    let to_dogs = json!({"actorType": "dog", "actorMethod": "eat", "actorId": "event.data.dog"});
    let mut node = subscribed(Setup::new("zoo").app(&app), "meals", to_dogs)
        .ready()
        .await;
    node.remind(CAT, "felix", "feed", json!({"period": "1s"}))
        .await;

    app.set_config(json!({"entities": ["bird"]}));
    node.kill();
    node.restart_ready().await;
    node.post("/v1.0/publish/pubsub/meals")
        .json(&json!({"dog": "rex"}))
        .send()
        .await
        .expect(204);
    let events = ["no-host", "default/dog/events"];
    until_problems_are(
        &node,
        &[["no-host", &format!("default/{CAT}/reminders")], events],
    )
    .await;

    node.delete(&format!(
        "/cluster/v1/reminders?type={CAT}&id=felix&name=feed"
    ))
    .send()
    .await
    .expect(200);
    until_problems_are(&node, &[events]).await;

    app.set_config(json!({"entities": ["dog"]}));
    app.wait_for(1, "/actors/dog/rex/method/eat", TIMEOUT).await;
    until_problems_are(&node, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_for_the_actors_of_an_app_that_has_stopped_are_listed() {
    let to_cats = json!({"actorType": CAT, "actorMethod": "eat", "actorId": "event.data.cat"});
    let members: [(&[&str], Value); 2] = [
        (&["--role=storage"], json!({})),
        (&["--role=gateway"], json!({"entities": [CAT]})),
    ];
    let mut cluster = Cluster::from_members(&members).await;
    cluster.kill(1);
    cluster
        .node_mut(1)
        .reconfigure(|setup| subscribed(setup, "meals", to_cats));
    cluster.node_mut(1).restart_ready().await;

    let publish = |node: &Node| {
        node.post("/v1.0/publish/pubsub/meals")
            .json(&json!({"cat": "felix"}))
            .send()
    };
    publish(cluster.node(0)).await.expect(204);
    cluster
        .app(1)
        .wait_for_responses(1, &format!("/actors/{CAT}/felix/method/eat"), TIMEOUT)
        .await;

    cluster.node(1).terminate();
    cluster.node_mut(1).wait_exit(TIMEOUT).await;
    publish(cluster.node(0)).await.expect(204);
    until_problems_are(
        cluster.node(0),
        &[["group-absent", "default/pubsub/meals/app-1"]],
    )
    .await;
}
