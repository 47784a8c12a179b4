//! State stores of each layout, locks and configuration items.

use callboard_tests::grpc::runtime::{GetStateRequest, SaveStateRequest};
use callboard_tests::grpc::{client, common};
use callboard_tests::http::{TestResponse, encode};
use callboard_tests::node::Node;
use serde_json::{Value, json};

use super::{Kept, Origin};
use crate::installation::Installation;
use crate::notes::Notes;

/// Bytes that are neither JSON nor UTF-8.
const BINARY: &[u8] = b"\0\xff\xfe\n\x01";
const DAY: u64 = 24 * 3_600;

pub async fn write(site: &Installation, notes: &mut Notes) {
    let orders = &site.orders.node;
    let ttl = |seconds: u64| json!({"ttlInSeconds": seconds.to_string()});
    let customers = json!([
        {"key": "Zoë 猫", "value": {"name": "Zoë", "tags": ["a", null, 1.5]}},
        {"key": "large", "value": large_value()},
        {"key": "lasting", "value": 1, "metadata": ttl(DAY)},
        {"key": "deleted", "value": 2},
        // This type of store ignores the metadata.
        {"key": "keyed", "value": 3, "metadata": {"partitionKey": "east"}},
    ]);
    save(orders, "customers", customers).await.expect_empty();
    let delete = orders.delete("/v1.0/state/customers/deleted");
    delete.send().await.expect_empty();
    save_binary(orders).await;

    let sessions = (0..16).map(|n| json!({"key": format!("session-{n}"), "value": n}));
    save(orders, "sessions", sessions.collect())
        .await
        .expect_empty();
    let cards = json!([{"key": "ada", "value": "4111 1111"}]);
    save(orders, "cards", cards).await.expect_empty();

    // In the default store of 58c269eb, these are two values.
    let billing = &site.billing.node;
    let invoices = [
        json!({"key": "invoice", "value": "plain"}),
        json!({"key": "invoice", "value": "east", "metadata": {"partitionKey": "east"}}),
    ];
    for item in invoices {
        save(billing, "statestore", json!([item]))
            .await
            .expect_empty();
    }
    let invoice = get(billing, "statestore/invoice").await.json();
    notes.set("invoice", invoice.as_str().expect("a string"));
    let expiring = json!([{"key": "expiring", "value": 1, "metadata": ttl(3_600)}]);
    save(orders, "ledger", expiring).await.expect_empty();

    for (store, app, evidence) in [
        ("customers", "orders", "binary"),
        ("sessions", "orders", "session-15"),
        ("cards", "orders", "ada"),
        ("statestore", "billing", "east"),
    ] {
        let path = format!("/cluster/v1/store/values?store={store}&prefix={app}");
        notes.record(site, Kept::Always, &path, evidence).await;
    }
    let etag = get(orders, "customers/keyed").await;
    notes.set("etag", etag.header("etag").expect("an ETag"));

    for (resource, seconds) in [("held", DAY), ("expiring", 3_600)] {
        let granted = lock(orders, resource, "first", seconds).await;
        notes.set("fencing token", fencing_token(&granted).to_string());
    }

    for value in ["blue", "green"] {
        let args = ["config", "set", "colour", value, "--store", "settings"];
        site.run(&args).await;
    }
    let history = "/cluster/v1/configuration/history?store=settings&key=colour";
    notes.record(site, Kept::Always, history, "blue").await;
}

pub async fn check(site: &Installation, notes: &Notes, origin: Origin) {
    let orders = &site.orders.node;
    let billing = &site.billing.node;
    let invoice = notes.find("invoice").unwrap_or("plain");
    let zoe = format!("customers/{}", encode("Zoë 猫"));
    for (node, path, value) in [
        (
            orders,
            &*zoe,
            json!({"name": "Zoë", "tags": ["a", null, 1.5]}),
        ),
        (orders, "customers/large", large_value()),
        (orders, "customers/lasting", json!(1)),
        (orders, "customers/keyed", json!(3)),
        (
            orders,
            "customers/keyed?metadata.partitionKey=west",
            json!(3),
        ),
        (orders, "sessions/session-7", json!(7)),
        (orders, "cards/ada", json!("4111 1111")),
        (billing, "statestore/invoice", json!(invoice)),
        (
            billing,
            "statestore/invoice?metadata.partitionKey=east",
            json!("east"),
        ),
    ] {
        assert_eq!(get(node, path).await.expect(200).json(), value, "{path}");
    }
    for path in ["customers/deleted", "ledger/expiring"] {
        get(orders, path).await.expect_empty();
    }
    assert_eq!(get_binary(orders).await, BINARY);

    // An ETag that an app has kept still works, but not after a restore.
    let update = json!([{"key": "keyed", "value": 4, "etag": notes.get("etag")}]);
    let status = if origin == Origin::Disk { 204 } else { 409 };
    save(orders, "customers", update).await.expect(status);

    let refused = lock(orders, "held", "second", DAY).await;
    assert_eq!(refused.json()["success"], false);
    let granted = lock(orders, "expiring", "second", DAY).await;
    assert!(fencing_token(&granted) > notes.get("fencing token").parse().expect("a number"));

    let items = orders.get("/v1.0/configuration/settings?key=colour");
    let items = items.send().await.expect(200).json();
    assert_eq!(items["colour"]["value"], "green");
}

/// Larger than what a listing shows.
fn large_value() -> Value {
    "0123456789".repeat(10_000).into()
}

async fn save(node: &Node, store: &str, items: Value) -> TestResponse {
    let path = format!("/v1.0/state/{store}");
    node.post(&path).json(&items).send().await
}

async fn get(node: &Node, path: &str) -> TestResponse {
    node.get(&format!("/v1.0/state/{path}")).send().await
}

async fn save_binary(node: &Node) {
    let item = common::StateItem {
        key: "binary".to_owned(),
        value: BINARY.into(),
        ..Default::default()
    };
    let request = SaveStateRequest {
        store_name: "customers".to_owned(),
        states: vec![item],
    };
    let mut api = client(node).await;
    api.save_state(request).await.expect("save over gRPC");
}

async fn get_binary(node: &Node) -> Vec<u8> {
    let request = GetStateRequest {
        store_name: "customers".to_owned(),
        key: "binary".to_owned(),
        ..Default::default()
    };
    let response = client(node).await.get_state(request).await;
    response.expect("read over gRPC").into_inner().data.into()
}

async fn lock(node: &Node, resource: &str, owner: &str, seconds: u64) -> TestResponse {
    let body = json!({"resourceId": resource, "lockOwner": owner, "expiryInSeconds": seconds});
    let request = node.post("/v1.0-alpha1/lock/locks").json(&body);
    request.send().await.expect(200)
}

fn fencing_token(granted: &TestResponse) -> u64 {
    let token = granted.header("callboard-fencing-token");
    token.expect("a grant").parse().expect("a number")
}
