//! Results and limits of many finds in one request.

use super::*;
use crate::v4::test_client::TestClient;
use crate::v4::test_shop::instance_ids;

const QUERY: &str = "POST instances/action?type=query";

fn item(name: &str, rev: &str) -> Value {
    json!({ "service": { "appId": "default", "serviceName": name, "version": "0.0.0+" }, "rev": rev })
}

#[test]
fn every_item_has_a_result() {
    let mut client = TestClient::default();
    let [consumer, stock, _idle] =
        ["web", "stock", "idle"].map(|name| client.create(name, "1.0.0"));
    client.put_instance(&stock, "a", "host");
    client.call_as(&consumer);
    let instance = |instance_id: &str, rev: &str| {
        let key = json!({ "serviceId": stock, "instanceId": instance_id });
        json!({ "instance": key, "rev": rev })
    };
    let body = json!({
        "services": [item("unknown", ""), item("stock", "old"), item("idle", ""), item("never-registered", "")],
        "instances": [instance("a", ""), instance("b", "")],
    });
    let response = client.expect_ok(QUERY, &body);
    let (services, instances) = (&response["services"], &response["instances"]);
    assert_eq!(services["failed"][0]["indexes"], json!([0, 3]));
    assert_eq!(services["failed"][0]["error"]["errorCode"], "400012");
    assert_eq!(services["updated"][0]["index"], 1);
    assert_eq!(instance_ids(&services["updated"][0]), ["a"]);
    assert_eq!(services["updated"][1]["index"], 2);
    assert_eq!(services["updated"][1].get("instances"), None);
    assert_eq!(instances["failed"][0]["indexes"], json!([1]));
    assert_eq!(instances["failed"][0]["error"]["errorCode"], "400017");
    assert_eq!(instance_ids(&instances["updated"][0]), ["a"]);

    let [services, instances] =
        [services, instances].map(|part| part["updated"][0]["rev"].as_str().unwrap());
    let body =
        json!({ "services": [item("stock", services)], "instances": [instance("a", instances)] });
    let unchanged =
        json!({ "services": { "notModified": [0] }, "instances": { "notModified": [0] } });
    assert_eq!(client.expect_ok(QUERY, &body), unchanged);
    let other = client.expect_ok(
        QUERY,
        &json!({ "services": [item("stock", "x")], "instances": [instance("a", "x")] }),
    );
    let revisions = ["services", "instances"].map(|part| &other[part]["updated"][0]["rev"]);
    assert_eq!(revisions, [services, instances]);
}

#[test]
fn an_unknown_consumer_fails_every_item() {
    let mut client = TestClient::default();
    client.create("stock", "1.0.0");
    client.call_as("unknown");
    let response = client.expect_ok(
        QUERY,
        &json!({ "services": [item("stock", ""), item("stock", "")] }),
    );
    assert_eq!(response["services"]["failed"][0]["indexes"], json!([0, 1]));
    assert_eq!(
        response["services"]["failed"][0]["error"]["errorCode"],
        "400012"
    );
}

#[test]
fn an_invalid_item_refuses_the_request() {
    let mut client = TestClient::default();
    let service =
        |app_id: &str, name: &str| json!({ "service": { "appId": app_id, "serviceName": name } });
    for body in [
        json!({}),
        json!({ "services": [], "instances": [] }),
        json!({ "services": [{}] }),
        json!({ "instances": [{}] }),
        json!({ "services": [service("", "stock")] }),
        json!({ "services": [service(" ", "stock")] }),
        json!({ "services": [service(&"x".repeat(161), "stock")] }),
        json!({ "services": [service("default", "")] }),
        json!({ "services": [service("default", " ")] }),
        json!({ "services": [service("default", &"x".repeat(290))] }),
        json!({ "instances": [{ "instance": { "serviceId": "a" } }] }),
        json!({ "instances": [{ "instance": { "instanceId": "a" } }] }),
        json!({ "services": vec![service("default", "stock"); 1_001] }),
    ] {
        assert_eq!(client.expect_refusal(QUERY, &body), "400001", "{body}");
    }
    assert_eq!(
        client.expect_refusal(
            "POST instances/action",
            &json!({ "services": [item("stock", "")] })
        ),
        "400001"
    );
}

#[test]
fn the_size_of_an_answer_is_limited() {
    let mut results = BatchResults::default();
    let half = |body: &mut Vec<u8>| body.resize(MAX_RESPONSE / 2, b' ');
    assert!(results.add(0, "", "1", half).is_ok());
    assert!(results.add(1, "1", "1", half).is_ok());
    assert!(results.add(2, "", "1", half).is_err());
}
