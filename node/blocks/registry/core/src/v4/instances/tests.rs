//! What changes an instance, and when it expires.

use std::time::Duration;

use serde_json::{Value, json};

use crate::keys::RegistryTable;
use crate::v4::leases::LeaseTable;
use crate::v4::test_client::TestClient;

fn instance(id: &str) -> Value {
    json!({ "instance": { "instanceId": id, "hostName": "host", "endpoints": ["rest://10.0.0.1:8080"] } })
}

/// The tables in which the last request has changed rows.
fn changed(client: &TestClient) -> Vec<u8> {
    client.changes.iter().map(|change| change.key[0]).collect()
}

#[test]
fn every_change_of_an_instance_moves_the_revision_of_its_service_and_a_heartbeat_does_not() {
    let mut client = TestClient::default();
    let id = client.create("shop", "1.0.0");
    let instances = format!("microservices/{id}/instances");
    let both = [
        RegistryTable::Instance as u8,
        RegistryTable::InstanceChange as u8,
    ];
    for (line, body, changes) in [
        (format!("POST {instances}"), instance("a"), &both[..]),
        (format!("POST {instances}"), instance("a"), &[]),
        (format!("PUT {instances}/a/heartbeat"), Value::Null, &[]),
        (
            "PUT heartbeats".to_owned(),
            json!({ "instances": [{ "serviceId": id, "instanceId": "a" }] }),
            &[],
        ),
        (
            format!("PUT {instances}/a/status?value=DOWN"),
            Value::Null,
            &both,
        ),
        (
            format!("PUT {instances}/a/properties"),
            json!({ "properties": { "zone": "a" } }),
            &both,
        ),
        (
            format!("PUT {instances}/a/status?value=DOWN"),
            Value::Null,
            &[],
        ),
        (
            format!("PUT {instances}/a/properties"),
            json!({ "properties": { "zone": "a" } }),
            &[],
        ),
        (
            "PUT instances/status".to_owned(),
            json!({ "matches": { "properties": { "zone": "a" } }, "status": "UP" }),
            &both,
        ),
        (
            "PUT instances/status".to_owned(),
            json!({ "matches": { "properties": { "zone": "b" } }, "status": "UP" }),
            &[],
        ),
        (format!("DELETE {instances}/a"), Value::Null, &both),
    ] {
        client.expect_ok(&line, &body);
        assert_eq!(changed(&client), changes, "{line} {body}");
    }
}

#[test]
fn an_instance_expires_without_heartbeats() {
    let mut client = TestClient::default();
    let instances = format!("microservices/{}/instances", client.create("shop", "1.0.0"));
    for name in ["beats", "registers", "silent"] {
        let mut body = instance(name);
        body["instance"]["healthCheck"] = json!({ "mode": "push", "interval": 1, "times": 0 });
        client.expect_ok(&format!("POST {instances}"), &body);
    }
    client.now = 19;
    client.expect_ok(&format!("PUT {instances}/beats/heartbeat"), &Value::Null);
    client.expect_ok(&format!("POST {instances}"), &instance("registers"));
    for (now, expired) in [(21, 0), (22, 1), (40, 0), (41, 2)] {
        client.now = now;
        client.expect_ok("GET microservices", &Value::Null);
        let gone = client
            .changes
            .iter()
            .filter(|change| change.after.is_none())
            .count();
        assert_eq!(gone, expired, "after {now} seconds");
    }
    for name in ["beats", "registers", "silent"] {
        assert_eq!(
            client.expect_refusal(&format!("PUT {instances}/{name}/heartbeat"), &Value::Null),
            "400017"
        );
    }
}

#[test]
fn a_new_leader_gives_every_instance_its_full_time() {
    let mut client = TestClient::default();
    let instances = format!("microservices/{}/instances", client.create("shop", "1.0.0"));
    client.expect_ok(&format!("POST {instances}"), &instance("a"));
    // Heartbeats have kept it alive. The new leader does not know them: it makes its leases from
    // the rows.
    client.now = 10_000;
    client.registry.leases =
        LeaseTable::from_store(&client.registry.store, Duration::from_secs(10_000));
    for (now, is_there) in [(10_121, true), (10_122, false)] {
        client.now = now;
        let found = client.expect_ok(&format!("GET {instances}"), &Value::Null);
        assert_eq!(
            found["instances"].is_array(),
            is_there,
            "after {now} seconds"
        );
    }
}

#[test]
fn heartbeats_of_several_instances_have_a_result_each() {
    let mut client = TestClient::default();
    let id = client.create("shop", "1.0.0");
    client.expect_ok(
        &format!("POST microservices/{id}/instances"),
        &instance("a"),
    );
    let item = |name| json!({ "serviceId": id, "instanceId": name });
    let response = client.expect_ok(
        "PUT heartbeats",
        &json!({ "instances": [item("x"), item("a"), item("a")] }),
    );
    let mut failed = item("x");
    failed["errMessage"] = "Instance does not exist(leaseId not exist, instance not exist)".into();
    assert_eq!(response, json!({ "instances": [item("a"), failed] }));
    for body in [
        json!({}),
        json!({ "instances": [] }),
        json!({ "instances": null }),
    ] {
        assert_eq!(client.expect_refusal("PUT heartbeats", &body), "400001");
    }
}

#[test]
fn a_tenant_has_a_quota_of_instances() {
    let mut client = TestClient::default();
    client.registry.settings.quotas.instances = 2;
    let [one, two] = ["one", "two"]
        .map(|name| format!("POST microservices/{}/instances", client.create(name, "1")));
    client.expect_ok(&one, &instance("a"));
    client.expect_ok(&two, &instance("b"));
    assert_eq!(client.expect_refusal(&one, &instance("c")), "400100");
    // Registering the instance again is its heartbeat.
    client.expect_ok(&one, &instance("a"));
    let registry = json!({ "service": { "serviceName": "SERVICECENTER" }, "instances": [instance("r")["instance"]] });
    client.expect_ok("POST microservices", &registry);
}

#[test]
fn a_status_for_matching_instances_needs_a_property() {
    let mut client = TestClient::default();
    for body in [
        json!({ "status": "DOWN" }),
        json!({ "matches": { "properties": {} }, "status": "DOWN" }),
        json!({ "matches": { "properties": { "a": "b" } }, "status": "AWAY" }),
    ] {
        assert_eq!(
            client.expect_refusal("PUT instances/status", &body),
            "400001",
            "{body}"
        );
    }
}
