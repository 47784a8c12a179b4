//! What belongs to a service: schemas, tags, rules, dependencies.

use std::ops::Range;

use serde_json::{Value, json};

use super::{NONE, filler};
use crate::v4::test_client::TestClient;

#[test]
fn s01_s02_fields_of_schemas_are_checked() {
    let mut client = TestClient::default();
    for environment in ["production", "development"] {
        let id = client.create_with(json!({ "serviceName": "a", "environment": environment }));
        let put = |service_id: &str, schema_id: &str| {
            format!("PUT microservices/{service_id}/schemas/{schema_id}")
        };
        let good = json!({ "schema": "text", "summary": "s" });
        client.check([
            (&*put("", "a"), good.clone(), "400001"),
            (&put("unknown", "a"), good.clone(), "400012"),
            (&put(&id, "@"), good, "400001"),
            (
                &put(&id, "a"),
                json!({ "schema": "text", "summary": filler(129) }),
                "400001",
            ),
            (
                &put(&id, "a"),
                json!({ "schema": "text", "summary": "_" }),
                "400001",
            ),
            (&put(&id, "a"), json!({ "summary": "s" }), "400001"),
        ]);
        let post = format!("POST microservices/{id}/schemas");
        let all = |schema: Value| json!({ "schemas": [schema] });
        client.check([
            (&*post, json!({}), "400001"),
            (
                "POST microservices//schemas",
                all(json!({ "schemaId": "a", "schema": "t", "summary": "s" })),
                "400001",
            ),
            (
                &post,
                all(json!({ "schemaId": "@", "schema": "t", "summary": "s" })),
                "400001",
            ),
            (
                &post,
                all(json!({ "schemaId": "a", "summary": "s" })),
                "400001",
            ),
            (
                &post,
                all(json!({ "schemaId": "a", "schema": "t" })),
                "400001",
            ),
            (
                &post,
                all(json!({ "schemaId": "a", "schema": "t", "summary": filler(129) })),
                "400001",
            ),
        ]);
    }
}

#[test]
fn s04_s07_s10_a_declared_schema_gets_its_summary_later() {
    let mut client = TestClient::default();
    let service =
        json!({ "serviceName": "a", "environment": "production", "schemas": ["first", "second"] });
    let id = client.create_with(service);
    let exists = format!("GET existence?type=schema&serviceId={id}&schemaId=first");
    assert_eq!(client.expect_refusal(&exists, &NONE), "400016");
    client.expect_ok(
        &format!("PUT microservices/{id}/schemas/first"),
        &json!({ "schema": "text" }),
    );
    assert_eq!(
        client.expect_ok(&exists, &NONE),
        json!({ "serviceId": id, "schemaId": "first" })
    );
    assert_eq!(
        client.last_response.as_ref().unwrap().headers["x-schema-summary"],
        ""
    );
    for (schema_id, summary) in [("first", "sum1"), ("second", "sum2")] {
        let schema = json!({ "schemaId": schema_id, "schema": "text", "summary": summary });
        client.expect_ok(
            &format!("POST microservices/{id}/schemas"),
            &json!({ "schemas": [schema] }),
        );
        let one = client.expect_ok(
            &format!("GET microservices/{id}/schemas/{schema_id}"),
            &NONE,
        );
        assert_eq!(
            one,
            json!({ "schema": "text" }),
            "the summary is in the header alone"
        );
        assert_eq!(
            client.last_response.as_ref().unwrap().headers["x-schema-summary"],
            summary
        );
    }
    client.expect_ok(&exists, &NONE);
    assert_eq!(
        client.last_response.as_ref().unwrap().headers["x-schema-summary"],
        "sum1"
    );
    // Every instance of a service uploads its contracts. Only a different text is refused.
    let put = format!("PUT microservices/{id}/schemas/first");
    client.expect_ok(&put, &json!({ "schema": "text", "summary": "sum1" }));
    assert_eq!(
        client.expect_refusal(&put, &json!({ "schema": "other", "summary": "sum3" })),
        "400015"
    );
}

#[test]
fn s05_s08_s13_s14_a_list_has_what_is_known_of_each_schema() {
    let mut client = TestClient::default();
    let id = client.create_with(json!({ "serviceName": "a", "schemas": ["declared"] }));
    let path = format!("microservices/{id}/schemas");
    let list = |client: &mut TestClient, query: &str| {
        client.expect_ok(&format!("GET {path}{query}"), &NONE)
    };
    assert_eq!(
        list(&mut client, ""),
        json!({ "schemas": [{ "schemaId": "declared" }] })
    );
    client.expect_ok(&format!("PUT {path}/1"), &json!({ "schema": "one" }));
    client.expect_ok(
        &format!("PUT {path}/2"),
        &json!({ "schema": "two", "summary": "s" }),
    );
    client.expect_ok(
        &format!("PUT {path}/2"),
        &json!({ "schema": "two", "summary": "s" }),
    );
    let ids = |client: &mut TestClient| {
        client.expect_ok(&format!("GET microservices/{id}"), &NONE)["service"]["schemas"].take()
    };
    assert_eq!(ids(&mut client), json!(["declared", "1", "2"]));
    let declared = json!({ "schemaId": "declared" });
    let short = json!([declared, { "schemaId": "1" }, { "schemaId": "2", "summary": "s" }]);
    assert_eq!(list(&mut client, "")["schemas"], short);
    assert_eq!(list(&mut client, "?withSchema=0")["schemas"], short);
    let full = json!([declared, { "schemaId": "1", "schema": "one" }, { "schemaId": "2", "schema": "two", "summary": "s" }]);
    assert_eq!(list(&mut client, "?withSchema=1")["schemas"], full);
    assert_eq!(
        client.expect_refusal(&format!("GET {path}?withSchema=yes"), &NONE),
        "400001"
    );
    let only = json!({ "schemas": [{ "schemaId": "2", "schema": "new", "summary": "t" }] });
    client.expect_ok(&format!("POST {path}"), &only);
    assert_eq!(list(&mut client, "?withSchema=1"), only);
    assert_eq!(ids(&mut client), json!(["2"]));
}

#[test]
fn s07_s11_a_deleted_schema_is_unknown() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    let path = format!("microservices/{id}/schemas");
    let exists = format!("GET existence?type=schema&serviceId={id}&schemaId=a");
    client.check([
        (&*format!("PUT {path}/a"), json!({ "schema": "text" }), ""),
        (&exists, NONE, ""),
        (&format!("DELETE {path}/none"), NONE, "400016"),
        (&format!("DELETE {path}/@"), NONE, "400001"),
        ("DELETE microservices//schemas/a", NONE, "400001"),
        ("DELETE microservices/unknown/schemas/a", NONE, "400012"),
        (&format!("DELETE {path}/a"), NONE, ""),
        (&format!("GET {path}/a"), NONE, "400016"),
        (&exists, NONE, "400016"),
        (
            &format!(
                "GET existence?type=schema&serviceId={id}&schemaId={}",
                filler(161)
            ),
            NONE,
            "400001",
        ),
    ]);
}

#[test]
fn t01_to_t08_tags_belong_to_a_service_that_exists() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    let path = |service_id: &str| format!("microservices/{service_id}/tags");
    let body = |key: &str| json!({ "tags": { key: "test" } });
    client.check([
        (&*format!("POST {}", path("")), body("a"), "400001"),
        (&format!("POST {}", path(&id)), body(""), "400001"),
        (&format!("POST {}", path("unknown")), body("a"), "400012"),
        (&format!("GET {}", path("unknown")), NONE, "400012"),
        (&format!("GET {}", path("")), NONE, "400001"),
        (&format!("GET {}", path(&filler(65))), NONE, "400001"),
        (&format!("PUT {}/a?value=b", path("")), NONE, "400001"),
        (
            &format!("PUT {}/{}?value=b", path(&id), filler(65)),
            NONE,
            "400001",
        ),
        (
            &format!("PUT {}/a?value=b", path("unknown")),
            NONE,
            "400012",
        ),
        (&format!("PUT {}/a?value=b", path(&id)), NONE, "400018"),
    ]);
    for (line, body, left) in [
        ("POST", body("a"), body("a")),
        ("POST", json!({ "tags": {} }), json!({})),
        ("POST", json!({ "tags": { "a": "1x", "b": "x" } }), NONE),
        (
            "POST",
            json!({ "tags": { "a": "x", "b": "x" } }),
            json!({ "tags": { "a": "x", "b": "x" } }),
        ),
        ("DELETE /c", NONE, json!({ "tags": { "a": "x", "b": "x" } })),
        ("DELETE /a,b", NONE, json!({})),
    ] {
        let (method, key) = line.split_once(' ').unwrap_or((line, ""));
        client.send(&format!("{method} {}{key}", path(&id)), &body);
        if left != NONE {
            assert_eq!(
                client.expect_ok(&format!("GET {}", path(&id)), &NONE),
                left,
                "{line} {body}"
            );
        }
    }
}

#[test]
fn u01_u05_u07_rules_belong_to_a_service_that_exists() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    let rules = json!({ "rules": [{ "ruleType": "BLACK", "attribute": "ServiceName", "pattern": "Test*" }] });
    let added = client.expect_ok(&format!("POST microservices/{id}/rules"), &rules);
    let rule_id = added["RuleIds"][0].as_str().unwrap();
    assert_eq!(
        client.expect_ok(&format!("GET microservices/{id}/rules"), &NONE)["rules"][0]["ruleId"],
        rule_id
    );
    let many = vec!["r"; 101]
        .iter()
        .enumerate()
        .map(|(number, r)| format!("{r}{number}"))
        .collect::<Vec<_>>()
        .join(",");
    client.check([
        ("POST microservices/unknown/rules", rules.clone(), "400001"),
        ("POST microservices//rules", rules, "400001"),
        (
            &format!("POST microservices/{id}/rules"),
            json!({}),
            "400001",
        ),
        ("GET microservices//rules", NONE, "400001"),
        (
            &format!("GET microservices/{}/rules", filler(65)),
            NONE,
            "400001",
        ),
        ("GET microservices/unknown/rules", NONE, "400012"),
        (
            &format!("DELETE microservices//rules/{rule_id}"),
            NONE,
            "400001",
        ),
        (
            &format!("DELETE microservices/unknown/rules/{rule_id}"),
            NONE,
            "400012",
        ),
        (
            &format!("DELETE microservices/{id}/rules/unknown"),
            NONE,
            "400022",
        ),
        (
            &format!("DELETE microservices/{id}/rules/{many}"),
            NONE,
            "400001",
        ),
        (
            &format!("DELETE microservices/{id}/rules/{rule_id}"),
            NONE,
            "",
        ),
    ]);
    assert_eq!(
        client.expect_ok(&format!("GET microservices/{id}/rules"), &NONE),
        json!({})
    );
}

#[test]
fn u04_a_service_has_a_hundred_rules() {
    let mut client = TestClient::default();
    let line = format!("POST microservices/{}/rules", client.create("a", "1.0.0"));
    let rules = |numbers: Range<u32>| {
        let rule = |number: u32| json!({ "ruleType": "BLACK", "attribute": "Version", "pattern": number.to_string() });
        json!({ "rules": numbers.map(rule).collect::<Vec<_>>() })
    };
    client.check([
        (&*line, rules(0..101), "400001"),
        (&line, rules(0..100), ""),
        (&line, rules(100..101), "400100"),
    ]);
}

#[test]
fn c01_c09_a_dependency_is_on_all_versions() {
    let mut client = TestClient::default();
    let web = client.create("web", "1.0.0");
    for (name, version) in [("stock", "1.0.0"), ("stock", "2.0.0"), ("price", "1.0.0")] {
        client.create(name, version);
    }
    for list in ["providers", "consumers"] {
        client.check([
            (&*format!("GET microservices//{list}"), NONE, "400001"),
            (&format!("GET microservices/unknown/{list}"), NONE, "400012"),
        ]);
        assert_eq!(
            client.expect_ok(&format!("GET microservices/{web}/{list}"), &NONE),
            json!({})
        );
    }
    let consumer = json!({ "serviceName": "web", "version": "1.0.0" });
    let body = |providers: Value| json!({ "dependencies": [{ "consumer": consumer, "providers": providers }] });
    for (line, providers, count) in [
        ("PUT dependencies", json!([{ "serviceName": "stock" }]), 2),
        ("POST dependencies", json!([{ "serviceName": "price" }]), 3),
        ("PUT dependencies", NONE, 0),
    ] {
        client.expect_ok(line, &body(providers));
        let providers = client.expect_ok(&format!("GET microservices/{web}/providers"), &NONE);
        assert_eq!(
            providers["providers"].as_array().map_or(0, Vec::len),
            count,
            "{line}"
        );
    }
}

#[test]
fn e01_watchers_and_lasting_heartbeats_need_a_websocket() {
    let mut client = TestClient::default();
    let id = client.create("a", "1.0.0");
    client.register(&id, "i");
    for path in ["watcher", "instances/i/heartbeat"] {
        assert_eq!(
            client
                .send(&format!("GET microservices/{id}/{path}"), &NONE)
                .0,
            400
        );
    }
}
