//! What a deletion checks, and what else it deletes.

use serde_json::{Value, json};

use super::*;
use crate::v4::test_client::TestClient;
use crate::v4::test_shop::tenant;

/// Records that the consumers use each provider, by name.
fn depend(client: &mut TestClient, consumers: &[&str], providers: &[&str]) {
    client.registry.write(|draft| {
        for (consumer, provider) in consumers
            .iter()
            .flat_map(|consumer| providers.iter().map(move |name| (consumer, name)))
        {
            draft.put(&tenant().provider(consumer, ["", "default", provider]), &());
            draft.put(&tenant().consumer(["", "default", provider], consumer), &());
        }
    });
}

fn register(client: &mut TestClient, service_id: &str) {
    let body = json!({ "instance": { "instanceId": "a", "hostName": "host" } });
    client.expect_ok(&format!("POST microservices/{service_id}/instances"), &body);
}

#[test]
fn consumers_are_checked_before_instances() {
    let mut client = TestClient::default();
    let [web, shop] = ["web", "shop"].map(|name| client.create(name, "1"));
    register(&mut client, &shop);
    depend(&mut client, &[&web, &shop, "deleted long ago"], &["shop"]);
    let delete = format!("DELETE microservices/{shop}");
    assert_eq!(client.expect_refusal(&delete, &Value::Null), "400023");
    client.expect_ok(&format!("DELETE microservices/{web}"), &Value::Null);
    assert_eq!(client.expect_refusal(&delete, &Value::Null), "400013");
    client.expect_ok(
        &format!("DELETE microservices/{shop}/instances/a"),
        &Value::Null,
    );
    client.expect_ok(&delete, &Value::Null);
}

#[test]
fn nothing_of_a_deleted_service_is_left() {
    let mut client = TestClient::default();
    let body = json!({
        "service": { "serviceName": "shop", "alias": "s" },
        "tags": { "blue": "yes" },
        "rules": [{ "ruleType": "BLACK", "attribute": "ServiceName", "pattern": "bank" }],
        "instances": [{ "hostName": "host" }],
    });
    let shop = client.expect_ok("POST microservices", &body)["serviceId"]
        .as_str()
        .unwrap()
        .to_owned();
    depend(&mut client, &[&shop, "web"], &["shop", "stock"]);
    client.expect_ok(
        &format!("DELETE microservices/{shop}?force=1"),
        &Value::Null,
    );
    let left: Vec<_> = client
        .registry
        .store
        .scan(&[])
        .map(|row| crate::keys::decode_parts(row.key()))
        .collect();
    let stock = ["", "default", "stock"];
    assert_eq!(
        left,
        [
            tenant().provider("web", stock),
            tenant().consumer(stock, "web")
        ]
        .map(|key| crate::keys::decode_parts(key.bytes()))
    );
    assert!(client.registry.leases.is_empty());
}

#[test]
fn consumers_keep_a_provider_of_which_a_version_is_left() {
    let mut client = TestClient::default();
    let [old, new] = ["1", "2"].map(|version| client.create("shop", version));
    depend(&mut client, &["web"], &["shop"]);
    let is_used = |client: &TestClient| {
        client
            .registry
            .store
            .get(tenant().provider("web", ["", "default", "shop"]).bytes())
            .is_some()
    };
    client.expect_ok(&format!("DELETE microservices/{old}"), &Value::Null);
    assert!(is_used(&client));
    client.expect_ok(&format!("DELETE microservices/{new}"), &Value::Null);
    assert!(!is_used(&client));
}

#[test]
fn several_services_are_deleted_with_a_result_each() {
    let mut client = TestClient::default();
    let [web, shop, full] = ["web", "shop", "full"].map(|name| client.create(name, "1"));
    register(&mut client, &full);
    let response = client.expect_ok(
        "DELETE microservices",
        &json!({ "serviceIds": [web, shop, full, "none", web] }),
    );
    let failed: Vec<&Value> = response["services"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|item| item["errMessage"].is_string())
        .collect();
    assert_eq!(response["services"].as_array().unwrap().len(), 4);
    assert_eq!(
        failed
            .iter()
            .map(|item| &item["serviceId"])
            .collect::<Vec<_>>(),
        [&json!(full), &json!("none")]
    );
    let many: Vec<String> = (0..=MAX_DELETED).map(|number| number.to_string()).collect();
    assert_eq!(
        client.expect_refusal("DELETE microservices", &json!({ "serviceIds": many })),
        "400001"
    );
}

#[test]
fn the_registry_itself_stays() {
    let mut client = TestClient::default();
    let id = client.create("SERVICECENTER", "1");
    assert_eq!(
        client.expect_refusal(
            &format!("DELETE microservices/{id}?force=true"),
            &Value::Null
        ),
        "400001"
    );
    client.expect_ok(
        "DELETE /v4/other/registry/microservices",
        &json!({ "serviceIds": [id], "force": true }),
    );
    client.expect_ok(&format!("GET microservices/{id}"), &Value::Null);
}
