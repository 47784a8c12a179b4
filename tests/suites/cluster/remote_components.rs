//! A node acknowledges no call whose data would not be where the user believes it is.

use callboard_tests::app::{App, Reply};
use callboard_tests::enrolment;
use callboard_tests::http::{TestRequest, TestResponse, request};
use callboard_tests::node::{Node, Setup, component};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use super::CAT;

const BUILT_IN: &str = "--built-in";

fn with_components(setup: Setup, host: &str) -> Setup {
    let postgres = format!("host={host} user=shop");
    let [redis, kafka] = [6379, 9092].map(|port| format!("{host}:{port}"));
    let store = [
        ("connectionString", &*postgres),
        ("actorStateStore", "true"),
    ];
    let components = [
        ("orders", "state.postgresql", &store[..]),
        ("locks", "lock.redis", &[("redisHost", &*redis)]),
        ("flags", "configuration.redis", &[("redisHost", &*redis)]),
        ("events", "pubsub.kafka", &[("brokers", &*kafka)]),
    ];
    components
        .into_iter()
        .fold(setup, |setup, (name, kind, settings)| {
            setup.resource(&format!("{name}.yaml"), &component(name, kind, settings))
        })
}

fn save(node: &Node, store: &str) -> TestRequest {
    node.post(&format!("/v1.0/state/{store}"))
        .json(&json!([{"key": "tea", "value": 1}]))
}

/// Calls each Component once. The first two calls need the state store.
async fn call_all(node: &Node) -> [TestResponse; 5] {
    let lock = json!({"resourceId": "till", "lockOwner": "ada", "expiryInSeconds": 1});
    [
        node.get("/v1.0/state/orders/tea").send().await,
        node.get_state(CAT, "tom", "food").await,
        node.post("/v1.0-alpha1/lock/locks")
            .json(&lock)
            .send()
            .await,
        node.get("/v1.0/configuration/flags").send().await,
        node.post("/v1.0/publish/events/sales")
            .json(&json!(1))
            .send()
            .await,
    ]
}

async fn successes(node: &Node) -> [bool; 5] {
    call_all(node).await.map(|response| response.status < 300)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_component_with_a_remote_server_fails_its_calls_until_the_user_has_chosen() {
    let app = App::hosting(&[CAT]).await;
    let setup = with_components(Setup::default().app(&app), "db.invalid");
    let check = setup
        .command_line()
        .arg("--check")
        .output()
        .expect("it runs");
    let faults = String::from_utf8_lossy(&check.stderr);
    assert_eq!(faults.matches(BUILT_IN).count(), 4, "{faults}");

    let mut node = setup.ready().await;
    for response in call_all(&node).await {
        assert!(response.expect(500).text().contains(BUILT_IN));
    }
    save(&node, "orders").send().await.expect(500);
    let problem = async || node.find_problem("component-unchosen").await;
    eventually(TIMEOUT, "the status lists the Components", problem).await;

    let rows = node.setup().home().join("rows.jsonl");
    let row = json!({"key": format!("{}||milk", node.app_id()), "value": 2});
    std::fs::write(&rows, row.to_string()).expect("a file");
    let import = ["import", rows.to_str().expect("text"), "--store", "orders"];
    assert!(node.run_command(&import).status.success());
    eventually(TIMEOUT, "the imported store serves", async || {
        (successes(&node).await == [true, true, false, false, false]).then_some(())
    })
    .await;

    node.reconfigure(|setup| setup.arg(BUILT_IN));
    node.restart_ready().await;
    assert_eq!(successes(&node).await, [true; 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enrolled_sidecar_needs_no_choice_for_its_own_data_but_for_that_of_other_apps() {
    let storage = enrolment::storage_setup().ready().await;
    let start = async |app_id: &str, app: &App, args: &[&str]| {
        let setup = enrolment::sidecar(&storage, "default", app_id).await;
        let setup = with_components(setup.app(app), "db.invalid");
        setup.args(args).ready().await
    };

    let (shop, till) = (App::plain().await, App::hosting(&[CAT]).await);
    let (of_shop, of_till) = tokio::join!(
        start("shop", &shop, &[BUILT_IN]),
        start("till", &till, &[BUILT_IN])
    );
    save(&of_shop, "orders").send().await.expect_empty();
    let endpoint = of_till.http();
    till.on("/actors/cat/tom/method/feed", move |_| async move {
        let food = json!([{"operation": "upsert", "request": {"key": "food", "value": 1}}]);
        let write = request(endpoint, "PUT", "/v1.0/actors/cat/tom/state").json(&food);
        Reply::status(write.send().await.status)
    });
    of_till.call(CAT, "tom", "feed").await.expect(204);

    for (app_id, status) in [("shop", 200), ("till", 204), ("mail", 500)] {
        let node = start(app_id, &shop, &[]).await;
        let tea = node.get("/v1.0/state/orders/tea").send().await;
        assert_eq!(tea.status, status, "{app_id}");
    }
}

#[tokio::test]
async fn loopback_and_a_store_that_has_values_need_no_choice() {
    let app = App::hosting(&[CAT]).await;
    let setup = with_components(Setup::default().app(&app), "localhost");
    let mut node = setup.ready().await;
    assert_eq!(successes(&node).await, [true; 5]);
    save(&node, "orders").send().await.expect_empty();

    node.reconfigure(|setup| with_components(setup, "db.invalid"));
    node.restart_ready().await;
    let tea = node.get("/v1.0/state/orders/tea").send().await;
    assert_eq!(tea.expect(200).text(), "1");
}

#[tokio::test]
async fn a_node_that_cannot_create_its_data_directory_refuses_writes() {
    // No directory can be created below a file, even by root.
    let home = tempfile::NamedTempFile::new().expect("a file");
    let home = home.path().to_str().expect("text");
    let app = App::plain().await;
    app.respond_with("/hello", 200, "");
    let folder = tempfile::tempdir().expect("a folder");
    let setup = Setup::default().app(&app).user_home(folder.path());
    let node = setup
        .env("HOME", home)
        .env("XDG_DATA_HOME", "")
        .ready()
        .await;

    let publish = node.post("/v1.0/publish/pubsub/sales").json(&json!(1));
    for write in [save(&node, "statestore"), publish] {
        assert!(write.send().await.expect(403).text().contains("--data-dir"));
    }
    let invoke = format!("/v1.0/invoke/{}/method/hello", node.app_id());
    node.get(&invoke).send().await.expect(200);
}

#[tokio::test]
async fn the_default_store_ignores_partition_keys() {
    let node = Setup::default().ready().await;
    let item = json!([{"key": "tea", "value": 1, "metadata": {"partitionKey": "drinks"}}]);
    let path = "/v1.0/state/statestore";
    node.post(path).json(&item).send().await.expect_empty();
    let tea = node.get(&format!("{path}/tea")).send().await;
    assert_eq!(tea.expect(200).text(), "1");
}
