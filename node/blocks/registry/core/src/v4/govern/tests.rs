//! What consoles get of services, their statistics and their relations.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use crate::keys::RowKey;
use crate::store::StoredRow;
use crate::tenant::Tenant;
use crate::v4::center::registry_tenant;
use crate::v4::test_client::TestClient;

const NONE: Value = Value::Null;

fn put<T: Serialize>(client: &mut TestClient, key: &RowKey<T>, value: &Value) {
    client
        .registry
        .store
        .put(StoredRow::new(key.bytes(), 1, value.to_string().as_bytes()));
}

/// A provider in two versions, of which one has instances, and its consumer.
fn shop(client: &mut TestClient) -> [String; 3] {
    let ids = [("stock", "1.0.0"), ("stock", "2.0.0"), ("web", "1.0.0")].map(|(name, version)| {
        let service = json!({ "serviceName": name, "version": version, "appId": "shop", "properties": { "of": name } });
        let response = client.expect_ok("POST microservices", &json!({ "service": service }));
        response["serviceId"].as_str().unwrap().to_owned()
    });
    let (tenant, [stock, _, web]) = (registry_tenant(), &ids);
    client.expect_ok(
        &format!("PUT microservices/{stock}/schemas/hello"),
        &json!({ "schema": "text", "summary": "s" }),
    );
    for instance_id in ["i", "j"] {
        let instance =
            json!({ "instanceId": instance_id, "serviceId": stock, "properties": { "k": "v" } });
        put(client, &tenant.instance(stock, instance_id), &instance);
    }
    put(client, &tenant.instance("elsewhere", "i"), &json!({}));
    let other = Tenant {
        project: "other".to_owned(),
        ..registry_tenant()
    };
    put(client, &other.instance("elsewhere", "i"), &json!({}));
    put(client, &tenant.provider(web, ["", "shop", "stock"]), &NONE);
    put(client, &tenant.consumer(["", "shop", "stock"], web), &NONE);
    ids
}

/// How many items each list of a service has.
fn parts(service: &Value) -> BTreeMap<String, usize> {
    let fields = service.as_object().unwrap().iter();
    fields
        .filter_map(|(part, value)| Some((part.clone(), value.as_array()?.len())))
        .collect()
}

#[test]
fn a_list_has_the_parts_that_the_options_name() {
    let mut client = TestClient::default();
    let [stock, ..] = shop(&mut client);
    let mut list = |query: &str| {
        client.expect_ok(
            &format!("GET /v4/default/govern/microservices?{query}"),
            &NONE,
        )
    };
    assert_eq!(list("serviceName=none"), json!({}));
    assert_eq!(list("property=of:web&property=of:stock"), json!({}));
    assert_eq!(list("property=unknown:web"), json!({}));
    assert_eq!(list("serviceName=stock&property=of:web"), json!({}));
    assert_eq!(
        list("serviceName=web&property=of:web")["allServicesDetail"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    let web = &list("property=of:web&env=")["allServicesDetail"];
    assert_eq!(
        (&web[0]["microService"]["serviceName"], parts(&web[0])),
        (&json!("web"), BTreeMap::new())
    );
    for (options, expected) in [
        ("instances", &[("instances", 2)][..]),
        ("schemas,tags", &[("schemaInfos", 1)]),
        (
            "all",
            &[("consumers", 1), ("instances", 2), ("schemaInfos", 1)],
        ),
        ("all&countOnly=1", &[("consumers", 1), ("schemaInfos", 1)]),
    ] {
        let list = list(&format!("appId=shop&serviceName=stock&options={options}"));
        let mut services = list["allServicesDetail"].as_array().unwrap().iter();
        let service = services
            .find(|service| service["microService"]["version"] == "1.0.0")
            .unwrap();
        let expected = expected
            .iter()
            .map(|(part, count)| ((*part).to_owned(), *count))
            .collect();
        assert_eq!(parts(service), expected, "{options}");
    }
    let one = client.expect_ok(
        &format!("GET /v4/default/govern/microservices/{stock}"),
        &NONE,
    );
    assert_eq!(
        one["service"]["microServiceVersions"],
        json!(["1.0.0", "2.0.0"])
    );
    assert_eq!(
        one["service"]["schemaInfos"],
        json!([{ "schemaId": "hello", "summary": "s", "schema": "text" }])
    );
    assert_eq!(
        client.expect_refusal("GET /v4/default/govern/microservices?property=of", &NONE),
        "400001"
    );
}

#[test]
fn versions_of_a_name_are_one_service_in_statistics() {
    let mut client = TestClient::default();
    shop(&mut client);
    let expected = json!({
        "services": { "count": 2, "onlineCount": 1 },
        "instances": { "count": 2, "countByDomain": 4 },
        "apps": { "count": 1 },
    });
    assert_eq!(
        client.expect_ok("GET /v4/default/govern/statistics", &NONE)["statistics"],
        expected
    );
    let list = client.expect_ok(
        "GET /v4/default/govern/microservices?options=statistics",
        &NONE,
    );
    assert_eq!(list, json!({ "statistics": expected }));
}

#[test]
fn a_consumer_is_related_to_every_version_of_its_provider() {
    let mut client = TestClient::default();
    let [stock, newer, web] = shop(&mut client);
    let graph = client.expect_ok("GET /v4/default/govern/relations", &NONE);
    assert_eq!(graph["nodes"].as_array().unwrap().len(), 3);
    let lines = graph["lines"].as_array().unwrap().iter();
    let mut lines: Vec<_> = lines
        .map(|line| [&line["from"]["id"], &line["to"]["id"]])
        .collect();
    lines.sort_by_key(|[_, to]| **to != stock);
    assert_eq!(
        lines,
        [[&json!(web), &json!(stock)], [&json!(web), &json!(newer)]]
    );
}
