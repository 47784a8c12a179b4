//! What consoles, operators and real clients ask.

use serde_json::{Value, json};

use super::{NONE, filler};
use crate::v4::center::{RegistryNode, self_registration};
use crate::v4::test_client::TestClient;

#[test]
fn m22_i24_g11_statistics_follow_services_and_instances() {
    let mut client = TestClient::default();
    let counts = |client: &mut TestClient| {
        let statistics =
            client.expect_ok("GET /v4/default/govern/statistics", &NONE)["statistics"].take();
        ["services", "instances"].map(|part| statistics[part]["count"].as_u64().unwrap_or_default())
    };
    assert_eq!(counts(&mut client), [0, 0]);
    let ids = [("a", 1), ("b", 2)].map(|(name, count)| {
        let id = client.create(name, "1.0.0");
        client.register(&id, "i");
        assert_eq!(counts(&mut client), [count, count]);
        id
    });
    client.expect_ok(
        &format!("DELETE microservices/{}?force=true", ids[0]),
        &NONE,
    );
    assert_eq!(counts(&mut client), [1, 1]);
}

#[test]
fn g01_g04_g06_g07_consoles_see_the_services() {
    let mut client = TestClient::default();
    let id = client
        .create_with(json!({ "serviceName": "a", "appId": "shop", "properties": { "k": "v" } }));
    client.expect_ok(
        &format!("PUT microservices/{id}/schemas/hello"),
        &json!({ "schema": "text" }),
    );
    let detail =
        client.expect_ok(&format!("GET /v4/default/govern/microservices/{id}"), &NONE)["service"]
            .take();
    assert_eq!(detail["microService"]["properties"], json!({ "k": "v" }));
    assert_eq!(detail["schemaInfos"][0]["schema"], "text");
    client.check([
        (
            "GET /v4/default/govern/microservices/unknown",
            NONE,
            "400012",
        ),
        (
            &format!("GET /v4/default/govern/microservices/{}", filler(65)),
            NONE,
            "400001",
        ),
        ("GET /v4/default/govern/apps?env=none", NONE, "400001"),
    ]);
    assert_eq!(
        client.expect_ok("GET /v4/default/govern/apps", &NONE),
        json!({ "appIds": ["shop"] })
    );
    assert_eq!(
        client.expect_ok("GET /v4/default/govern/relations", &NONE)["nodes"][0]["id"],
        id
    );
    for (options, details, statistics) in [
        ("all", true, true),
        ("tags", true, false),
        ("statistics", false, true),
    ] {
        let list = client.expect_ok(
            &format!("GET /v4/default/govern/microservices?options={options}"),
            &NONE,
        );
        let found = (
            list.get("allServicesDetail").is_some(),
            list.get("statistics").is_some(),
        );
        assert_eq!(found, (details, statistics), "{options}");
    }
}

#[test]
fn g08_g10_i23_r06_the_registry_tells_of_itself() {
    let mut client = TestClient::default();
    assert_eq!(
        client.expect_ok("GET version", &NONE)["apiVersion"],
        "4.0.0"
    );
    assert_eq!(
        client.expect_ok("GET /registry/v3/version", &NONE)["apiVersion"],
        "3.0.0"
    );
    client.expect_ok("GET health/readiness", &NONE);
    client.registry.settings.cluster.writable = false;
    assert_eq!(client.send("GET health/readiness", &NONE).0, 503);
    client.registry.settings.cluster.writable = true;
    assert_eq!(client.expect_refusal("GET health", &NONE), "400012");
    // The node restarts with a newer binary.
    for version in ["1.0.0", "2.0.0"] {
        let node = RegistryNode {
            instance_id: "node-1".to_owned(),
            host_name: "host-1".to_owned(),
            endpoints: vec!["rest://10.0.0.1:30100/".to_owned()],
            version: version.to_owned(),
        };
        assert_eq!(
            client.registry.run(&self_registration(&node, 0)).0.status,
            200
        );
        let instances = client.expect_ok("GET health", &NONE)["instances"].take();
        assert!(
            instances
                .as_array()
                .unwrap()
                .iter()
                .any(|instance| instance["version"] == version),
            "{instances}"
        );
    }
    let services = client.expect_ok("GET microservices?withShared=true", &NONE)["services"].take();
    let service = &services[0];
    let found = ["appId", "environment", "status"].map(|field| &service[field]);
    assert_eq!(found, ["default", "production", "UP"]);
    assert_eq!(service["properties"]["allowCrossApp"], "true");
}

/// The requests of the Java client at its start, with all the fields that it does not set.
#[test]
fn r01_the_java_client_registers() {
    let mut client = TestClient::default();
    let exists =
        "GET existence?type=microservice&appId=default&serviceName=my-provider&version=1.0.0&env";
    assert_eq!(client.expect_refusal(exists, &NONE), "400012");
    let service = json!({
        "serviceId": null, "framework": { "name": "servicecomb-java-chassis", "version": "3" }, "registerBy": null,
        "environment": "", "appId": "default", "serviceName": "my-provider", "alias": null, "version": "1.0.0",
        "description": null, "level": null, "schemas": ["hello"], "paths": [], "status": "UP", "properties": {},
        "instances": null, "timestamp": null, "modTimestamp": null,
    });
    let id = client.create_with(service);
    client.expect_ok(
        &format!("PUT microservices/{id}/schemas/hello"),
        &json!({ "schema": "text", "summary": "ab12" }),
    );
    let instance = json!({
        "instanceId": null, "serviceId": id, "version": "1.0.0", "endpoints": ["rest://127.0.0.1:8080"],
        "hostName": "host", "status": "UP", "properties": {}, "dataCenterInfo": null,
        "timestamp": null, "modTimestamp": null,
        "healthCheck": { "mode": "push", "port": 0, "interval": 15, "times": 3 },
    });
    let response = client.expect_ok(
        &format!("POST microservices/{id}/instances"),
        &json!({ "instance": instance }),
    );
    let instance_id = response["instanceId"].as_str().unwrap();
    for now in [0, 15, 30, 45, 60, 75, 90] {
        client.now = now;
        client.expect_ok(
            &format!("PUT microservices/{id}/instances/{instance_id}/heartbeat"),
            &NONE,
        );
    }
    assert_eq!(client.expect_ok(exists, &NONE), json!({ "serviceId": id }));
    client.call_as(&id);
    let found: Value = client.expect_ok(
        "GET instances?appId=default&serviceName=my-provider&version=0%2B&rev=",
        &NONE,
    );
    assert_eq!(found["instances"][0]["instanceId"], instance_id);
}

/// The Java client registers again when three heartbeats in a row are refused.
#[test]
fn r03_a_client_whose_instance_is_gone_registers_it_again() {
    let mut client = TestClient::default();
    let id = client.create("my-provider", "1.0.0");
    client.register(&id, "i");
    let path = format!("microservices/{id}/instances/i");
    client.expect_ok(&format!("DELETE {path}"), &NONE);
    for _ in 0..3 {
        client.check([(&*format!("PUT {path}/heartbeat"), NONE, "400017")]);
    }
    let exists =
        "GET existence?type=microservice&appId=default&serviceName=my-provider&version=1.0.0&env";
    assert_eq!(client.expect_ok(exists, &NONE), json!({ "serviceId": id }));
    client.register(&id, "i");
    client.expect_ok(&format!("PUT {path}/heartbeat"), &NONE);
    assert_eq!(
        client.find_instance_ids("GET instances?appId=default&serviceName=my-provider"),
        ["i"]
    );
}
