//! Ids, names, quota and parts of services.

use serde_json::{Value, json};

use super::*;
use crate::v4::test_client::TestClient;
use crate::v4::test_shop::tenant;

#[test]
fn ids_are_those_of_the_original_registry() {
    let id = |environment, app_id, name, version| {
        derive_id(
            &tenant(),
            VersionKey {
                environment,
                app_id,
                name,
                version,
            },
        )
    };
    assert_eq!(
        id("", "default", "test", "1.0.0"),
        "8aed80ea052ac04a64dfc79c24f2170224d074f5"
    );
    assert_eq!(
        id("", "test", "test1", "1.0.0"),
        "dcc6c1073eab3cadb47cea2e1a874b7883b02a63"
    );
    let center = id("development", "default", "SERVICECENTER", "2.4.8");
    assert_eq!(center, "819706e21b7173306797d19922ce4231441c17c5");
}

#[test]
fn a_service_is_known_by_its_name_and_by_its_alias() {
    let mut client = TestClient::default();
    let body = |service: Value| json!({ "service": service });
    let one = client.expect_ok(
        "POST microservices",
        &body(json!({ "serviceName": "one", "alias": "a" })),
    );
    for same in [
        json!({ "serviceName": "one", "alias": "b" }),
        json!({ "serviceName": "two", "alias": "a" }),
        json!({ "serviceName": "one", "serviceId": one["serviceId"] }),
        json!({ "serviceName": "one", "alias": "b", "serviceId": one["serviceId"] }),
        json!({ "serviceName": "two", "alias": "a", "serviceId": one["serviceId"] }),
    ] {
        assert_eq!(client.expect_ok("POST microservices", &body(same)), one);
    }
    for other_id in [
        json!({ "serviceName": "one", "serviceId": "other" }),
        json!({ "serviceName": "two", "alias": "a", "serviceId": "other" }),
        json!({ "serviceName": "three", "serviceId": one["serviceId"] }),
    ] {
        assert_eq!(
            client.expect_refusal("POST microservices", &body(other_id)),
            "400010"
        );
    }
    let chosen = |name: &str| body(json!({ "serviceName": name, "serviceId": "chosen" }));
    assert_eq!(
        client.expect_ok("POST microservices", &chosen("four")),
        json!({ "serviceId": "chosen" })
    );
    assert_eq!(
        client.expect_refusal("POST microservices", &chosen("five")),
        "400010"
    );
}

#[test]
fn a_service_comes_with_all_its_parts_or_not_at_all() {
    let mut client = TestClient::default();
    let mut body = json!({
        "service": { "serviceName": "shop" },
        "tags": { "blue": "yes" },
        "rules": [{ "ruleType": "BLACK", "attribute": "ServiceName", "pattern": "bank" }],
        "instances": [{ "instanceId": "a", "hostName": "host" }, { "instanceId": "b", "hostName": "" }],
    });
    assert_eq!(client.expect_refusal("POST microservices", &body), "400001");
    assert_eq!(
        client.expect_ok("GET microservices", &Value::Null),
        json!({})
    );
    body["instances"][1]["hostName"] = "host".into();
    let id = client.expect_ok("POST microservices", &body)["serviceId"]
        .as_str()
        .unwrap()
        .to_owned();
    let tenant = tenant();
    let below = |client: &TestClient, key: &[u8]| client.registry.store.scan(key).count();
    let parts = |client: &TestClient| {
        [
            tenant.tags(&id).bytes(),
            tenant.rules(&id).bytes(),
            tenant.instances(&id).bytes(),
        ]
        .map(|key| below(client, key))
    };
    assert_eq!(parts(&client), [1, 1, 2]);
    let again = json!({ "service": { "serviceName": "shop" }, "instances": [{ "instanceId": "c", "hostName": "host" }] });
    client.expect_ok("POST microservices", &again);
    assert_eq!(parts(&client), [1, 1, 3]);
}

#[test]
fn a_tenant_has_a_quota_of_services() {
    let mut client = TestClient::default();
    client.registry.settings.quotas.services = 2;
    client.create("one", "1");
    client.create("one", "2");
    let body = |name: &str| json!({ "service": { "serviceName": name, "version": "1" } });
    assert_eq!(
        client.expect_refusal("POST microservices", &body("two")),
        "400100"
    );
    client.expect_ok("POST microservices", &body("one"));
    client.expect_ok("POST /v4/other/registry/microservices", &body("one"));
    client.expect_ok("POST microservices", &body("SERVICECENTER"));
}

#[test]
fn a_service_declares_as_many_schemas_as_the_quota_allows() {
    let mut client = TestClient::default();
    client.registry.settings.quotas.schemas = 101;
    let body = |count: usize| {
        let schemas: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        json!({ "service": { "serviceName": "shop", "schemas": schemas } })
    };
    client.expect_ok("POST microservices", &body(101));
    assert_eq!(
        client.expect_refusal("POST microservices", &body(102)),
        "400001"
    );
}

#[test]
fn the_registry_itself_is_listed_only_on_request() {
    let mut client = TestClient::default();
    client.create("SERVICECENTER", "1");
    assert_eq!(
        client.expect_ok("GET microservices", &Value::Null),
        json!({})
    );
    let shop = client.create("shop", "1");
    let listed = client.expect_ok("GET microservices", &Value::Null);
    assert_eq!(listed["services"].as_array().unwrap().len(), 1);
    assert_eq!(listed["services"][0]["serviceId"], shop);
    let all = client.expect_ok("GET microservices?withShared=true", &Value::Null);
    assert_eq!(all["services"].as_array().unwrap().len(), 2);
}
