//! Instances: fields, statuses, properties, heartbeats, and which clients may read one.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{NONE, filler, with_fields};
use crate::v4::test_client::TestClient;

#[test]
fn i01_i03_an_instance_keeps_the_id_that_it_asks_for() {
    let mut client = TestClient::default();
    let line = format!(
        "POST microservices/{}/instances",
        client.create("a", "1.0.0")
    );
    let body = |id: &str| json!({ "instance": { "instanceId": id, "hostName": "host" } });
    assert_eq!(
        client.expect_ok(&line, &body("customId")),
        json!({ "instanceId": "customId" })
    );
    let [one, other] = [(); 2].map(|()| {
        client.expect_ok(&line, &body(""))["instanceId"]
            .as_str()
            .unwrap()
            .to_owned()
    });
    assert!(one.len() == 32 && one != other);
    assert_eq!(
        client.expect_ok(&line, &body(&one)),
        json!({ "instanceId": one })
    );
}

#[test]
fn i04_to_i11_fields_of_an_instance_are_checked() {
    let mut client = TestClient::default();
    let line = format!(
        "POST microservices/{}/instances",
        client.create("a", "1.0.0")
    );
    let check = |check| json!({ "healthCheck": check });
    for (fields, code) in [
        (json!({ "endpoints": [""] }), "400001"),
        (json!({ "hostName": null }), "400001"),
        (json!({ "hostName": " " }), "400001"),
        (json!({ "hostName": filler(256) }), "400001"),
        (json!({ "status": "Invalid" }), "400001"),
        (json!({ "instanceId": "@" }), "400001"),
        (
            check(json!({ "mode": "push", "interval": 30, "times": -1 })),
            "400001",
        ),
        (
            check(json!({ "mode": "push", "interval": 30, "times": 1, "url": " " })),
            "400001",
        ),
        (
            check(json!({ "mode": "pull", "interval": 0, "times": 0 })),
            "400001",
        ),
        (
            check(json!({ "mode": "pull", "interval": 1, "times": 0, "port": 65_536 })),
            "400001",
        ),
        (
            json!({ "dataCenterInfo": { "name": "a", "region": "b" } }),
            "400001",
        ),
        (json!({ "environment": "unknown here" }), ""),
        (
            json!({ "endpoints": null, "healthCheck": null, "dataCenterInfo": null, "status": null }),
            "",
        ),
    ] {
        let instance = with_fields(json!({ "hostName": "host" }), fields);
        client.check([(&*line, json!({ "instance": instance }), code)]);
    }
    let good = json!({ "hostName": "host" });
    client.check([
        (&*line, json!({ "instance": null }), "400001"),
        (&line, json!({ "instancse": good }), "400001"),
        (
            "POST microservices/1000000000000000/instances",
            json!({ "instance": good }),
            "400012",
        ),
        (
            "POST microservices//instances",
            json!({ "instance": good }),
            "400001",
        ),
    ]);
}

#[test]
fn i08_every_instance_has_the_properties_of_the_settings() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    client.registry.settings.instance_properties =
        BTreeMap::from([("engineID".to_owned(), "e1".to_owned())]);
    client.register(&id, "i");
    let path = format!("microservices/{id}/instances/i");
    let properties = |client: &mut TestClient| {
        client.expect_ok(&format!("GET {path}"), &NONE)["instance"]["properties"].take()
    };
    assert_eq!(properties(&mut client), json!({ "engineID": "e1" }));
    client.expect_ok(
        &format!("PUT {path}/properties"),
        &json!({ "properties": { "k": "v", "engineID": "own" } }),
    );
    assert_eq!(
        properties(&mut client),
        json!({ "engineID": "e1", "k": "v" })
    );
}

#[test]
fn i12_i13_i16_i18_a_request_names_an_instance_that_exists() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    client.register(&id, "i");
    for (method, part, body) in [
        ("PUT", "/status?value=DOWN", NONE),
        ("PUT", "/properties", json!({})),
        ("PUT", "/heartbeat", NONE),
        ("DELETE", "", NONE),
    ] {
        let line = |service_id: &str, instance_id: &str| {
            format!("{method} microservices/{service_id}/instances/{instance_id}{part}")
        };
        client.check([
            (&*line("", "i"), body.clone(), "400001"),
            (&line(&filler(65), "i"), body.clone(), "400001"),
            (&line(&id, "@"), body.clone(), "400001"),
            (&line(&id, &filler(65)), body.clone(), "400001"),
            (&line("unknown", "i"), body.clone(), "400017"),
            (&line(&id, "unknown"), body.clone(), "400017"),
            (&line(&id, "i"), body.clone(), ""),
        ]);
        if !part.is_empty() {
            client.check([(&*line(&id, ""), body, "400001")]);
        }
    }
}

#[test]
fn i13_i15_status_and_properties_change() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    client.register(&id, "i");
    let path = format!("microservices/{id}/instances/i");
    for status in ["DOWN", "OUTOFSERVICE", "STARTING", "TESTING", "UP"] {
        client.expect_ok(&format!("PUT {path}/status?value={status}"), &NONE);
        assert_eq!(
            client.expect_ok(&format!("GET {path}"), &NONE)["instance"]["status"],
            status
        );
    }
    client.check([(
        &*format!("PUT {path}/status?value=nonestatus"),
        NONE,
        "400001",
    )]);
    client.expect_ok(
        &format!("PUT {path}/properties"),
        &json!({ "properties": { "test": "test" } }),
    );
    client.expect_ok(&format!("PUT {path}/properties"), &json!({}));
    assert_eq!(
        client.expect_ok(&format!("GET {path}"), &NONE)["instance"]["properties"],
        NONE
    );

    // An instance that comes with its service may have more properties than a request for it alone
    // can have.
    let properties: Value = (0..1_000)
        .map(|at| (format!("k{at}"), json!(filler(1_000))))
        .collect();
    let instance = json!({ "instanceId": "large", "hostName": "host", "properties": properties });
    let body =
        json!({ "service": { "serviceName": "a", "version": "1.0.0" }, "instances": [instance] });
    client.expect_ok("POST microservices", &body);
    let path = format!("microservices/{id}/instances/large");
    assert_eq!(
        client.expect_ok(&format!("GET {path}"), &NONE)["instance"]["properties"],
        properties
    );
    client.check([(
        &*format!("PUT {path}/properties"),
        json!({ "properties": properties }),
        "400001",
    )]);
}

#[test]
fn i28_i29_i31_one_instance_is_read() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    client.register(&id, "i");
    client.expect_ok(
        &format!("POST microservices/{id}/tags"),
        &json!({ "tags": { "test": "x" } }),
    );
    client.check([
        (&*format!("GET microservices/{id}/instances/i"), NONE, ""),
        (
            &format!("GET microservices/{id}/instances/i?tags=test"),
            NONE,
            "",
        ),
        (
            &format!("GET microservices/{id}/instances/i?tags=not-exist-tag"),
            NONE,
            "400017",
        ),
        (
            &format!("GET microservices/{id}/instances/XX"),
            NONE,
            "400017",
        ),
        ("GET microservices/XX/instances", NONE, "400012"),
        ("GET microservices//instances/i", NONE, "400001"),
    ]);
    for (consumer, code) in [(&*id, ""), ("unknown", "400012")] {
        client.call_as(consumer);
        client.check([(&*format!("GET microservices/{id}/instances/i"), NONE, code)]);
    }
}
