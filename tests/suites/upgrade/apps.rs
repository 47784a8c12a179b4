//! The two apps that own the records, and their resource files.
//!
//! Some Components name a database or a broker on another host. The release serves them from its
//! built-in store, and a later one must keep doing that for the data that they hold.

use std::net::SocketAddr;

use callboard_tests::app::{App, Call, Reply};
use callboard_tests::http::{TestRequest, request};
use callboard_tests::node::{Node, Setup, component};
use serde_json::{Value, json};

pub const ORDERS: &str = "orders";
pub const BILLING: &str = "billing";

/// An app in the test's own process, and the node beside it.
pub struct AppNode {
    pub app: App,
    pub node: Node,
}

/// Starts one of the two apps, and adds its port and its files to `setup`.
pub async fn start(app_id: &str, setup: Setup) -> (App, Setup) {
    // Both apps host `Ticket`.
    let (types, setup) = if app_id == ORDERS {
        (&["Cart", "Alarm", "Ticket"][..], orders_files(setup))
    } else {
        let schedule = [("schedule", "@every 24h")];
        let setup = with_component(setup, "daily", "bindings.cron", &schedule);
        (&["Account", "Ticket"][..], setup)
    };
    let app = App::hosting(types).await;
    install_actors(&app, setup.http());
    for route in ["/job/", "/daily", "/topics/"] {
        app.respond_with(route, 200, "");
    }

    let broker = [("brokers", "kafka.invalid:9092"), ("authType", "none")];
    let setup = with_component(setup, "pubsub", "pubsub.kafka", &broker);
    // A second name for the same broker.
    let setup = with_component(setup, "queue", "pubsub.kafka", &broker);
    let broadcast = [("retention", "1s"), ("consumerID", "{uuid}")];
    let setup = with_component(setup, "broadcast", "pubsub.callboard", &broadcast).app(&app);
    (app, setup)
}

/// `billing` has none of these, and so has the default `statestore`.
fn orders_files(setup: Setup) -> Setup {
    let redis = [("redisHost", "redis.invalid:6379")];
    let postgres = [("connectionString", "host=postgres.invalid user=orders")];
    let sealed = [("primaryEncryptionKey", "000102030405060708090a0b0c0d0e0f")];
    let outbox = [
        ("outboxPublishPubsub", "pubsub"),
        ("outboxPublishTopic", "waiting"),
    ];
    let components: [(&str, &str, &[_]); _] = [
        ("customers", "state.postgresql", &postgres),
        ("sessions", "state.callboard", &[("partitionBy", "key")]),
        ("cards", "state.callboard", &sealed),
        ("ledger", "state.callboard", &outbox),
        ("locks", "lock.redis", &redis),
        ("settings", "configuration.redis", &redis),
    ];

    let retention = json!({"workflow": {"stateRetentionPolicy": {"terminated": "1h"}}});
    components
        .into_iter()
        .fold(setup, |setup, (name, kind, settings)| {
            with_component(setup, name, kind, settings)
        })
        .configuration(ORDERS, retention)
}

fn with_component(setup: Setup, name: &str, kind: &str, settings: &[(&str, &str)]) -> Setup {
    setup.resource(&format!("{name}.yaml"), &component(name, kind, settings))
}

/// Gives every actor of the app the method `add`, which counts its calls in the state key `count`,
/// and the method `save`, whose argument is a state transaction. Other requests just succeed.
pub fn install_actors(app: &App, node: SocketAddr) {
    app.on("/actors/", move |call| async move {
        let result = match call.path.rsplit_once("/method/") {
            Some((actor, "add")) => add(node, actor, &call).await,
            Some((actor, "save")) => save(node, actor, &call, &call.json()).await,
            _ => Ok(Value::Null),
        };
        match result {
            Ok(response) => Reply::ok().json(&response),
            Err(reason) => Reply::status(500).body(reason),
        }
    });
}

async fn add(node: SocketAddr, actor: &str, turn: &Call) -> Result<Value, String> {
    let read = request(node, "GET", &format!("/v1.0{actor}/state/count"));
    let count = send(read).await?.as_u64().unwrap_or(0) + 1;

    save(node, actor, turn, &json!([upsert("count", count.into())])).await?;
    Ok(count.into())
}

async fn save(
    node: SocketAddr,
    actor: &str,
    turn: &Call,
    operations: &Value,
) -> Result<Value, String> {
    let mut write = request(node, "PUT", &format!("/v1.0{actor}/state")).json(operations);
    if let Some(context) = turn.header("traceparent") {
        write = write.header("traceparent", context);
    }
    send(write).await
}

/// One operation of a state transaction.
pub fn upsert(key: &str, value: Value) -> Value {
    json!({"operation": "upsert", "request": {"key": key, "value": value}})
}

/// Sends a request, and returns its JSON response, or `Null` for an empty one.
pub async fn send(request: TestRequest) -> Result<Value, String> {
    let response = request.try_send().await;
    let response = response.map_err(|error| error.to_string())?;
    match response.status {
        200..300 if response.body.is_empty() => Ok(Value::Null),
        200..300 => Ok(response.json()),
        status => Err(format!("{status} {}", response.text())),
    }
}
