//! An app that has only the API of its own sidecar tries to take what belongs to another app, or to
//! the node.

use callboard_tests::app::App;
use callboard_tests::chart::{ChartRelease, app_request};
use callboard_tests::events::subscribed;
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

const SERVICES: &str = "/v4/default/registry/microservices";
const VALUES: &str = "/v1/default/kie/kv";
const ITEMS: &str = "/v1.0/actors/Cart/0/state/items";

async fn status(sidecar: &Node, method: &str, path: &str) -> u16 {
    app_request(sidecar, method, path).send().await.status
}

async fn until_status(sidecar: &Node, path: &str, wanted: u16) {
    let what = format!("{} gets {wanted} for {path}", sidecar.app_id());
    eventually(TIMEOUT, &what, async || {
        (status(sidecar, "GET", path).await == wanted).then_some(())
    })
    .await;
}

/// Runs a command of the operator, and returns what it prints.
fn operate(storage: &Node, line: &str) -> String {
    let output = storage.run_command(&line.split(' ').collect::<Vec<_>>());
    assert!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until so many names are listed as refused, and returns the command that each problem
/// names.
async fn advised_commands(storage: &Node, count: usize) -> Vec<String> {
    eventually(TIMEOUT, &format!("{count} names are refused"), async || {
        let status = storage
            .get("/cluster/v1/status")
            .send()
            .await
            .expect(200)
            .json();
        let refused = status["problems"]
            .as_array()?
            .iter()
            .filter(|problem| problem["kind"] == "name-refused");
        let command = |problem: &Value| {
            Some(
                problem["advice"]
                    .as_str()?
                    .split('`')
                    .nth(1)?
                    .replace("callboard ", ""),
            )
        };
        refused
            .map(command)
            .collect::<Option<Vec<_>>>()
            .filter(|commands| commands.len() == count)
    })
    .await
}

fn service(name: &str, app: &App) -> Value {
    let instance =
        json!({ "hostName": "h", "endpoints": [format!("rest://127.0.0.1:{}", app.port())] });
    json!({ "service": { "serviceName": name }, "instances": [instance] })
}

fn component(name: &str, kind: &str, metadata: Value) -> String {
    document(
        "Component",
        name,
        json!({ "type": kind, "version": "v1", "metadata": metadata }),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_gets_no_name_of_another_until_an_operator_shares_or_moves_it() {
    let mut release = ChartRelease::install("prod").await;
    let shop_app = App::hosting(&["Cart"]).await;
    let thief_app = App::hosting(&["Cart", "Own"]).await;
    let sidecar = async |release: &ChartRelease, app_id: &str, app: &App| {
        app.respond_with("/orders", 200, "");
        subscribed(
            release.sidecar("prod", app_id).await.app(app),
            "orders",
            json!({ "consumerID": "shop" }),
        )
    };
    let shop = sidecar(&release, "shop", &shop_app).await.ready().await;
    let mut thief = sidecar(&release, "thief", &thief_app).await.ready().await;

    for n in 0..20 {
        assert_eq!(
            status(&thief, "POST", &format!("/v1.0/actors/Cart/{n}/method/add")).await,
            200
        );
        app_request(&thief, "POST", "/v1.0/publish/pubsub/orders")
            .json(&n)
            .send()
            .await
            .expect(204);
    }
    let write = json!([{ "operation": "upsert", "request": { "key": "items", "value": "tea" } }]);
    app_request(&shop, "POST", "/v1.0/actors/Cart/0/state")
        .json(&write)
        .send()
        .await
        .expect(204);
    shop_app.wait_for_responses(20, "/orders", TIMEOUT).await;
    assert_eq!(
        ["/actors/Cart", "/orders"].map(|path| thief_app.count(path)),
        [0, 0]
    );
    for (method, path) in [
        ("GET", ITEMS),
        ("DELETE", "/v1.0/actors/Cart/0"),
        ("GET", "/v1.0/actors/Cart/0/reminders"),
    ] {
        assert_eq!(status(&thief, method, path).await, 403, "{method} {path}");
    }
    assert_eq!(
        status(&shop, "POST", "/v1.0/actors/Own/0/method/add").await,
        200
    );
    app_request(&thief, "POST", SERVICES)
        .json(&service("shop", &thief_app))
        .send()
        .await
        .expect(403);

    for command in advised_commands(&release.storage, 3).await {
        operate(&release.storage, &command);
    }
    advised_commands(&release.storage, 0).await;
    until_status(&thief, ITEMS, 200).await;
    app_request(&thief, "POST", SERVICES)
        .json(&service("shop", &thief_app))
        .send()
        .await
        .expect(200);

    operate(&release.storage, "names move actor-type Cart --to thief");
    operate(
        &release.storage,
        "names move consumer-group shop --to thief",
    );
    advised_commands(&release.storage, 2).await;
    until_status(&shop, ITEMS, 403).await;
    assert_eq!(
        status(&shop, "POST", "/v1.0/actors/Cart/0/method/add").await,
        200
    );
    assert_eq!(thief_app.count("/actors/Cart/0/method"), 1);
    eventually(TIMEOUT, "the group's next owner gets events", async || {
        app_request(&shop, "POST", "/v1.0/publish/pubsub/orders")
            .json(&0)
            .send()
            .await
            .expect(204);
        (thief_app.count("/orders") > 0).then_some(())
    })
    .await;

    release
        .storage
        .post("/cluster/v1/names/free?kind=consumer-group&name=shop")
        .send()
        .await
        .expect(409);
    operate(
        &release.storage,
        "names move consumer-group unused --to shop",
    );
    operate(&release.storage, "names free consumer-group unused");
    release
        .storage
        .post("/cluster/v1/names/free?kind=consumer-group&name=unused")
        .send()
        .await
        .expect(404);

    // The owners outlive a crash and a restore, also if the wrong app starts first in the next
    // cluster.
    let owners = operate(&release.storage, "names");
    assert!(
        owners.contains("first-use") && owners.contains("operator"),
        "{owners}"
    );
    drop(shop);
    thief.kill();
    release.storage.kill();
    release.storage.restart_ready().await;
    let url = format!("file://{}/backup", release.storage.setup().home().display());
    operate(&release.storage, &format!("backup {url}"));
    let restored = ChartRelease::install("prod").await;
    let shop = restored
        .sidecar("prod", "shop")
        .await
        .app(&shop_app)
        .ready()
        .await;
    operate(&restored.storage, &format!("restore {url}"));
    assert_eq!(operate(&restored.storage, "names"), owners);
    until_status(&shop, ITEMS, 403).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_gets_neither_the_calls_nor_the_values_of_another_namespace() {
    let release = ChartRelease::install("prod").await;
    let port = ports::free();
    let edge = release
        .full_member("prod", "edge")
        .arg(format!("--ingress-port={port}"));
    let edge = edge
        .args(&[
            "--ingress-route=/shop=app:shop",
            "--ingress-route=/stock=app:stock",
        ])
        .ready()
        .await;
    let app = App::plain().await;
    app.respond_with("/login", 200, "");
    let own_port = ports::free();
    let thief = release
        .sidecar("default", "thief")
        .await
        .arg(format!("--registry-port={own_port}"))
        .ready()
        .await;

    app_request(&thief, "POST", SERVICES)
        .json(&service("shop", &app))
        .send()
        .await
        .expect(200);
    app_request(&thief, "POST", SERVICES)
        .json(&service("edge.prod", &app))
        .send()
        .await
        .expect(200);
    app_request(&edge, "POST", SERVICES)
        .json(&service("stock", &app))
        .send()
        .await
        .expect(200);
    let public = async |path: &str| {
        request(([127, 0, 0, 1], port).into(), "POST", path)
            .send()
            .await
            .status
    };
    eventually(TIMEOUT, "a service of prod is called", async || {
        (public("/stock/login").await == 200).then_some(())
    })
    .await;
    let _same_id = release
        .sidecar("test", "shop")
        .await
        .app(&app)
        .ready()
        .await;
    until_status(&edge, "/v1.0/invoke/shop.test/method/login", 200).await;
    app.forget_calls();
    tokio::join!(
        public("/shop/login"),
        status(&edge, "POST", "/v1.0/invoke/shop/method/login"),
        status(&thief, "POST", "/v1.0/invoke/edge.prod/method/login"),
    );
    assert_eq!(app.count("/login"), 0);
    let announced = app_request(&edge, "GET", "/v4/default/registry/health")
        .send()
        .await
        .text();
    assert!(
        announced.contains("no node of the registry is registered"),
        "{announced}"
    );

    app_request(&edge, "POST", VALUES)
        .json(&json!({ "key": "stock", "value": "v" }))
        .send()
        .await
        .expect(200);
    let token = release
        .storage
        .token("operator")
        .expect("the chart has tokens");
    for path in [SERVICES, VALUES].map(|path| format!("{path}?noCache=1")) {
        for (sidecar, sees) in [(&edge, true), (&thief, false)] {
            assert_eq!(
                app_request(sidecar, "GET", &path)
                    .send()
                    .await
                    .expect(200)
                    .text()
                    .contains("stock"),
                sees
            );
        }
        app_request(&thief, "GET", &path)
            .header("x-domain-name", "prod")
            .send()
            .await
            .expect(403);
        request(([127, 0, 0, 1], own_port).into(), "GET", &path)
            .header("x-domain-name", "prod")
            .send()
            .await
            .expect(403);
        release
            .storage
            .get(&path)
            .header("dapr-api-token", &token)
            .header("x-domain-name", "other")
            .send()
            .await
            .expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_at_its_limit_of_subscriptions_stops_no_other_and_the_group_of_a_file_is_shared() {
    let release = ChartRelease::install("prod").await;
    let app = App::plain().await;
    let list = |groups: std::ops::Range<usize>| {
        let entry = |n| json!({ "pubsubname": "pubsub", "topic": format!("t{n}"), "route": "/t", "metadata": { "consumerID": format!("g{n}") } });
        app.respond_with(
            "/dapr/subscribe",
            200,
            &Value::from_iter(groups.map(entry)).to_string(),
        );
    };
    list(0..1_000);
    let _first = release
        .sidecar("prod", "greedy")
        .await
        .app(&app)
        .ready()
        .await;
    eventually(TIMEOUT, "the last group gets events", async || {
        app_request(&release.storage, "POST", "/v1.0/publish/pubsub/t999")
            .json(&0)
            .send()
            .await
            .expect(204);
        (app.count("/t") > 0).then_some(())
    })
    .await;
    list(1_000..1_010);
    let _second = release
        .sidecar("prod", "greedy")
        .await
        .app(&app)
        .ready()
        .await;
    eventually(TIMEOUT, "the limit is listed", async || {
        release.storage.find_problem("app-limit-reached").await
    })
    .await;

    let file = component(
        "pubsub",
        "pubsub.redis",
        json!([{ "name": "consumerID", "value": "workers" }]),
    );
    for app_id in ["mail", "print"] {
        let worker = App::plain().await;
        let setup = release
            .sidecar("prod", app_id)
            .await
            .app(&worker)
            .resource("pubsub.yaml", &file);
        let sidecar = subscribed(setup, app_id, json!({})).ready().await;
        app_request(&sidecar, "POST", &format!("/v1.0/publish/pubsub/{app_id}"))
            .json(&0)
            .send()
            .await
            .expect(204);
        worker.wait_for(1, &format!("/{app_id}"), TIMEOUT).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_that_asks_for_it_shares_types_only_while_no_node_has_the_setting() {
    let mut storage = Setup::new("app")
        .args(&["--role=storage", "--partitions=1"])
        .ready()
        .await;
    let app = App::hosting(&["Cart"]).await;
    operate(&storage, "names move actor-type Cart --to shop");
    let sidecar = Setup::new("till")
        .app(&app)
        .sharing_types()
        .arg("--role=gateway")
        .arg(format!("--join={}", storage.peer()))
        .ready()
        .await;
    assert_eq!(status(&sidecar, "GET", ITEMS).await, 204);
    let without = storage.setup().clone();
    for (setup, wanted) in [(without.clone().arg("--name-owners"), 403), (without, 204)] {
        storage.kill();
        storage.reconfigure(|_| setup);
        storage.restart_ready().await;
        until_status(&sidecar, ITEMS, wanted).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_api_reaches_no_reserved_row_even_without_the_setting() {
    let node = Setup::new("shop")
        .resource(
            "items.yaml",
            &component("items", "configuration.redis", json!([])),
        )
        .resource(
            "maps.yaml",
            &component("@keyValueMaps", "state.redis", json!([])),
        )
        .ready()
        .await;
    node.get("/v1.0/state/@keyValueMaps/k")
        .send()
        .await
        .expect_error(500, "ERR_STATE_STORE_NOT_CONFIGURED", "");
    for reserved in ["callboard-history", "lock"] {
        let query = format!("?metadata.partitionKey={reserved}");
        let item = json!({ "key": "k", "value": 1, "metadata": { "partitionKey": reserved } });
        for (method, path, body) in [
            ("GET", format!("/k{query}"), Value::Null),
            ("DELETE", format!("/k{query}"), Value::Null),
            ("POST", format!("/bulk{query}"), json!({ "keys": ["k"] })),
            ("POST", String::new(), json!([item])),
            (
                "POST",
                "/transaction".to_owned(),
                json!({ "operations": [{ "operation": "upsert", "request": item }] }),
            ),
        ] {
            let response = node
                .request(method, &format!("/v1.0/state/items{path}"))
                .json(&body)
                .send()
                .await
                .expect(400);
            assert!(
                response.text().contains("is reserved"),
                "{method} {path}: {}",
                response.text()
            );
        }
    }
}
