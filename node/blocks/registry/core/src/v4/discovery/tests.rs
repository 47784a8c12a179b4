//! Versions, environments, tags and revisions of finds.

use serde_json::{Value, json};

use crate::v4::test_client::TestClient;
use crate::v4::test_shop::tenant;

const NONE: Value = Value::Null;
const FIND: &str = "GET instances?appId=default&serviceName=stock";

/// Two versions of a provider with an instance each, and a consumer.
fn shop() -> (TestClient, [String; 3]) {
    let mut client = TestClient::default();
    let consumer = client.create("web", "1.0.0");
    let ids = ["1.0.9", "1.0.10"].map(|version| {
        let service = json!({ "serviceName": "stock", "version": version, "alias": "shop:stock" });
        let service_id = client.create_with(service);
        client.put_instance(&service_id, &format!("v{version}"), "host");
        service_id
    });
    let [old, new] = ids;
    (client, [consumer, old, new])
}

#[test]
fn a_find_chooses_versions_newest_first() {
    let (mut client, _) = shop();
    let both = ["v1.0.10", "v1.0.9"];
    for (parameters, found) in [
        ("", &both[..]),
        ("&version=", &both),
        ("&version=0%2B", &both),
        ("&version=0%252B", &both),
        ("&version=%20", &both),
        ("&version=1.0.0-1.32768.0", &both),
        ("&version=0.0.0+&rev=x", &both),
        ("&version=latest", &both[..1]),
        ("&version=1.0.9", &both[1..]),
        ("&version=1.0.0-1.0.10", &both[1..]),
        ("&version=2.0.0%2B", &[]),
        ("&version=2.0.0-2.0.1", &[]),
    ] {
        assert_eq!(
            client.find_instance_ids(&format!("{FIND}{parameters}")),
            found,
            "{parameters}"
        );
    }
    assert_eq!(
        client.find_instance_ids("GET instances?appId=default&serviceName=shop:stock"),
        both
    );
}

#[test]
fn a_find_of_an_unknown_service_is_refused() {
    let (mut client, _) = shop();
    for (parameters, code) in [
        ("appId=default&serviceName=unknown", "400012"),
        ("appId=bank&serviceName=stock", "400012"),
        ("appId=default&serviceName=stock&env=testing", "400012"),
        ("appId=default&serviceName=stock&version=1.0", "400012"),
        ("appId=&serviceName=stock", "400001"),
        ("appId=default&serviceName=", "400001"),
        ("appId=default&serviceName=%20", "400001"),
        ("appId=default&serviceName=stock&tags=1a", "400001"),
        (
            &format!("appId=default&serviceName=stock&tags={}", "a,".repeat(101)),
            "400001",
        ),
    ] {
        assert_eq!(
            client.expect_refusal(&format!("GET instances?{parameters}"), &NONE),
            code,
            "{parameters}"
        );
    }
    client.call_as("unknown");
    assert_eq!(client.expect_refusal(FIND, &NONE), "400012");
}

#[test]
fn the_consumer_decides_the_environment() {
    let mut client = TestClient::default();
    let consumer = client.create_with(json!({ "serviceName": "web", "environment": "testing" }));
    for environment in ["testing", "production"] {
        let service_id =
            client.create_with(json!({ "serviceName": "stock", "environment": environment }));
        client.put_instance(&service_id, environment, "host");
    }
    assert_eq!(
        client.find_instance_ids(&format!("{FIND}&env=production")),
        ["production"]
    );
    client.call_as(&consumer);
    assert_eq!(
        client.find_instance_ids(&format!("{FIND}&env=production")),
        ["testing"]
    );
}

#[test]
fn the_revision_changes_with_the_answer() {
    let (mut client, [consumer, old, new]) = shop();
    client.call_as(&consumer);
    let mut revision = String::new();
    let mut changes = |client: &mut TestClient, line: &str| {
        let known = std::mem::take(&mut revision);
        let (status, _) = client.send(&format!("{line}&rev={known}"), &NONE);
        revision = client.revision();
        assert_eq!(status == 304, revision == known);
        status == 200
    };
    assert!(changes(&mut client, FIND));
    assert!(!changes(&mut client, FIND));
    client
        .registry
        .write(|draft| draft.put(&tenant().instance_change(&consumer), &()));
    assert!(!changes(&mut client, FIND));
    client.put_instance(&old, "v1.0.9", "other host");
    assert!(changes(&mut client, FIND));
    client.delete_instance(&new, "v1.0.10");
    assert!(changes(&mut client, FIND));
    assert!(changes(&mut client, &format!("{FIND}&version=1.0.9")));
    // A list and one instance of it have the same revision.
    assert!(!changes(
        &mut client,
        &format!("GET microservices/{old}/instances?")
    ));
    assert!(!changes(
        &mut client,
        &format!("GET microservices/{old}/instances/v1.0.9?")
    ));
    for full in ["noCache=1", "cacheOnly=true"] {
        let line = format!(
            "GET microservices/{old}/instances?{full}&rev={}",
            client.revision()
        );
        assert_eq!(client.find_instance_ids(&line), ["v1.0.9"]);
    }
    "restored".clone_into(&mut client.registry.settings.history);
    assert!(changes(
        &mut client,
        &format!("GET microservices/{old}/instances?")
    ));
}

#[test]
fn tags_of_the_provider_can_be_asked_for() {
    let (mut client, [_, old, _]) = shop();
    let tags = [
        ("green".to_owned(), "yes".to_owned()),
        ("blue".to_owned(), "no".to_owned()),
    ]
    .into();
    client
        .registry
        .write(|draft| draft.put(&tenant().tags(&old), &tags));
    assert_eq!(
        client.find_instance_ids(&format!("{FIND}&tags=green,blue")),
        ["v1.0.9"]
    );
    assert_eq!(
        client.expect_ok(&format!("{FIND}&tags=green,red"), &NONE),
        json!({})
    );
    assert_eq!(
        client.expect_ok(&format!("{FIND}&tags=green&version=latest"), &NONE),
        json!({})
    );
    assert_eq!(
        client.find_instance_ids(&format!("GET microservices/{old}/instances?tags=blue")),
        ["v1.0.9"]
    );
    assert_eq!(
        client.expect_refusal(
            &format!("GET microservices/{old}/instances?tags=red"),
            &NONE
        ),
        "400012"
    );
    assert_eq!(
        client.expect_refusal(
            &format!("GET microservices/{old}/instances/a?tags=red"),
            &NONE
        ),
        "400017"
    );
}

#[test]
fn another_application_finds_nothing_and_may_not_list() {
    let (mut client, [_, old, _]) = shop();
    let stranger = client.create_with(json!({ "serviceName": "web", "appId": "bank" }));
    client.call_as(&stranger);
    assert_eq!(client.expect_ok(FIND, &NONE), json!({}));
    assert_eq!(
        client.expect_refusal(&format!("GET microservices/{old}/instances"), &NONE),
        "400012"
    );
    assert_eq!(
        client.expect_refusal(&format!("GET microservices/{old}/instances/v1.0.9"), &NONE),
        "400017"
    );
    let open = client
        .create_with(json!({ "serviceName": "open", "properties": { "allowCrossApp": "True" } }));
    client.put_instance(&open, "a", "host");
    assert_eq!(
        client.find_instance_ids("GET instances?appId=default&serviceName=open"),
        ["a"]
    );
    assert_eq!(
        client.find_instance_ids(&format!("GET microservices/{open}/instances")),
        ["a"]
    );
}

#[test]
fn every_tenant_finds_the_registry_itself() {
    let mut client = TestClient::default();
    let registry =
        client.create_with(json!({ "serviceName": "SERVICECENTER", "environment": "production" }));
    client.put_instance(&registry, "node", "host");
    client
        .headers
        .insert("x-domain-name", "other".parse().unwrap());
    let consumer = client.create("web", "1.0.0");
    let line = "GET instances?appId=default&serviceName=SERVICECENTER&env=testing";
    assert_eq!(client.find_instance_ids(line), ["node"]);
    client.call_as(&consumer);
    assert_eq!(client.find_instance_ids(line), ["node"]);
    assert_eq!(
        client.expect_ok(&format!("GET microservices/{consumer}/providers"), &NONE),
        json!({})
    );
    assert_eq!(client.expect_refusal(FIND, &NONE), "400012");
}
