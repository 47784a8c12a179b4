//! Services: fields, defaults, ids, and every way to read, change and delete them.

use serde_json::{Value, json};

use super::{NONE, filler, with_fields};
use crate::v4::test_client::TestClient;

const CREATE: &str = "POST microservices";

#[test]
fn m01_m11_to_m16_fields_of_a_service_are_checked() {
    let schemas: Vec<String> = (0..101).map(|number| number.to_string()).collect();
    let mut client = TestClient::default();
    client.check([
        (CREATE, json!({}), "400001"),
        (CREATE, json!({ "service": null }), "400001"),
    ]);
    for (fields, code) in [
        (json!({ "serviceId": " " }), "400001"),
        (json!({ "appId": filler(161) }), "400001"),
        (json!({ "serviceName": null }), "400001"),
        (json!({ "version": "1." }), "400001"),
        (json!({ "version": "1.a.0" }), "400001"),
        (json!({ "version": "1.32768.0" }), "400001"),
        (json!({ "version": "1.1.0.0.0" }), "400001"),
        (
            json!({ "framework": { "name": "a", "version": filler(65) } }),
            "400001",
        ),
        (json!({ "framework": { "name": filler(65) } }), "400001"),
        (json!({ "framework": { "name": "test@$" } }), "400001"),
        (json!({ "registerBy": "InValid" }), "400001"),
        (json!({ "description": filler(257) }), "400001"),
        (json!({ "schemas": [filler(161)] }), "400001"),
        (json!({ "schemas": schemas }), "400001"),
        (json!({ "framework": { "version": "1.0.0" } }), ""),
        (json!({ "framework": { "name": "a" } }), ""),
        (json!({ "alias": "aA:-_.1", "registerBy": "PLATFORM" }), ""),
        (json!({ "registerBy": "SIDECAR" }), ""),
    ] {
        client.check([(
            CREATE,
            json!({ "service": with_fields(json!({ "serviceName": "a" }), fields) }),
            code,
        )]);
    }
}

#[test]
fn m03_a_second_registration_brings_new_tags_and_keeps_the_instances() {
    let mut client = TestClient::default();
    let rules = json!([{ "ruleType": "BLACK", "attribute": "ServiceName", "pattern": "test" }]);
    let instances = json!([{ "hostName": "first", "endpoints": ["rest://10.0.0.1:8080"] }]);
    let body = json!({
        "service": { "serviceName": "a" }, "tags": { "test": "test" }, "rules": rules, "instances": instances,
    });
    let created = client.expect_ok(CREATE, &body);
    assert_eq!(
        client.expect_ok(
            CREATE,
            &json!({ "service": { "serviceName": "a" }, "tags": { "second": "s" } })
        ),
        created
    );
    let path = format!("microservices/{}", created["serviceId"].as_str().unwrap());
    assert_eq!(
        client.expect_ok(&format!("GET {path}/tags"), &NONE),
        json!({ "tags": { "second": "s" } })
    );
    assert_eq!(
        client.expect_ok(&format!("GET {path}/instances"), &NONE)["instances"][0]["hostName"],
        "first"
    );
}

#[test]
fn m10_m17_m19_a_service_has_defaults_and_an_id_for_each_environment() {
    let mut client = TestClient::default();
    let ids = ["", "production"].map(|environment| {
        let names =
            json!({ "serviceName": "a", "environment": environment, "level": "", "status": "" });
        client.create_with(with_fields(names, json!({ "properties": { "k": "v" } })))
    });
    assert_ne!(ids[0], ids[1]);
    assert!(ids.iter().all(|id| id.len() == 40));
    let service =
        client.expect_ok(&format!("GET microservices/{}", ids[0]), &NONE)["service"].take();
    let expected = json!({
        "serviceId": ids[0], "appId": "default", "serviceName": "a", "version": "0.0.1", "level": "BACK",
        "status": "UP", "properties": { "k": "v" }, "timestamp": "0", "modTimestamp": "0",
    });
    assert_eq!(service, expected);
}

#[test]
fn m20_the_example_of_the_manual_is_stored_with_all_its_parts() {
    let mut client = TestClient::default();
    let tags =
        json!({ "test_tag1": "test_tag1", "test_tag2": "test_tag2", "test_tag3": "test_tag3" });
    let body = json!({
        "service": { "appId": "default", "serviceName": "test", "version": "1.0.0", "description": "this is a test" },
        "rules": [{ "ruleType": "WHITE", "attribute": "tag_123", "pattern": "aaa" }],
        "instances": [{ "hostName": "instanceTest", "endpoints": ["rest:127.0.0.1:8080"] }],
        "tags": tags,
    });
    assert_eq!(
        client.expect_ok(CREATE, &body),
        json!({ "serviceId": "8aed80ea052ac04a64dfc79c24f2170224d074f5" })
    );
    let mut get = |part: &str| {
        client.expect_ok(
            &format!("GET microservices/8aed80ea052ac04a64dfc79c24f2170224d074f5/{part}"),
            &NONE,
        )[part]
            .take()
    };
    assert_eq!(get("tags"), tags);
    assert_eq!(get("rules")[0]["attribute"], "tag_123");
    assert_eq!(get("instances")[0]["hostName"], "instanceTest");
}

#[test]
fn p01_p02_p03_a_service_is_read_in_its_domain() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    assert_eq!(
        client.expect_ok(&format!("GET microservices/{id}"), &NONE)["service"]["serviceName"],
        "a"
    );
    client.check([
        ("GET microservices/abcd", NONE, "400012"),
        (&format!("GET microservices/{}", filler(65)), NONE, "400001"),
        ("GET microservices//tags", NONE, "400001"),
    ]);
    assert_eq!(
        client.expect_ok("GET microservices", &NONE)["services"][0]["serviceId"],
        id
    );
    client
        .headers
        .insert("x-domain-name", "default1".parse().unwrap());
    client.expect_ok("GET microservices", &NONE);
    assert_eq!(client.last_response.unwrap().body, "{}");
}

#[test]
fn p05_p06_properties_are_replaced() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    let put = format!("PUT microservices/{id}/properties");
    for (body, left) in [
        (
            json!({ "properties": { "test": "1" } }),
            json!({ "test": "1" }),
        ),
        (
            json!({ "properties": { "k": "v" }, "framework": { "name": "a" } }),
            json!({ "k": "v" }),
        ),
        (json!({ "properties": null }), NONE),
    ] {
        client.expect_ok(&put, &body);
        assert_eq!(
            client.expect_ok(&format!("GET microservices/{id}"), &NONE)["service"]["properties"],
            left
        );
    }
    client.check([
        ("PUT microservices//properties", json!({}), "400001"),
        (
            &format!("PUT microservices/{}/properties", filler(65)),
            json!({}),
            "400001",
        ),
        ("PUT microservices/unknown/properties", json!({}), "400012"),
        (
            &put,
            json!({ "properties": { "k": filler(3 * 1024) } }),
            "400001",
        ),
    ]);
}

#[test]
fn p08_p13_p14_p23_deletions_are_checked() {
    let mut client = TestClient::default();
    client.check([
        ("DELETE microservices/", NONE, "400001"),
        (
            &*format!("DELETE microservices/{}", filler(65)),
            NONE,
            "400001",
        ),
        ("DELETE microservices/56565", NONE, "400012"),
        ("DELETE microservices/a?force=abc", NONE, "400001"),
        (
            "DELETE microservices",
            json!({ "serviceIds": [] }),
            "400001",
        ),
        (
            "DELETE microservices",
            json!({ "serviceIds": [filler(65)] }),
            "400001",
        ),
        (
            "DELETE microservices",
            json!({ "serviceIds": [""] }),
            "400001",
        ),
    ]);
    for force in ["true", "1", "false", "0", ""] {
        let id = client.create("a", "1.0.0");
        client.expect_ok(&format!("DELETE microservices/{id}?force={force}"), &NONE);
    }
    let ids = ["a", "b"].map(|name| client.create(name, "1.0.0"));
    let response = client.expect_ok("DELETE microservices", &json!({ "serviceIds": ids }));
    let done: Vec<Value> = response["services"].as_array().unwrap().clone();
    assert!(
        done.len() == 2 && done.iter().all(|item| item.get("errMessage").is_none()),
        "{response}"
    );
}

#[test]
fn p17_p19_p22_existence_looks_in_one_environment() {
    let mut client = TestClient::default();
    client.create_with(json!({ "serviceName": "a", "alias": "b", "version": "1.0.0", "environment": "production" }));
    let line = |app_id: &str, name: &str, environment: &str| {
        format!(
            "GET existence?type=microservice&appId={app_id}&serviceName={name}&version=1.0.0&env={environment}"
        )
    };
    client.check([
        (&*line("default", "a", "production"), NONE, ""),
        (&line("default", "b", "production"), NONE, ""),
        (&line("default", "a", "testing"), NONE, "400012"),
        (&line("default", "b", "testing"), NONE, "400012"),
        (&line("", "a", "production"), NONE, "400001"),
        (&line(&filler(161), "a", "production"), NONE, "400001"),
    ]);
}
