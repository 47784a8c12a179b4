//! Dependencies that finds show, and those that clients send.

use serde_json::{Value, json};

use super::*;
use crate::v4::test_client::TestClient;

const NONE: Value = Value::Null;

/// The names and versions of the services in the list.
fn listed(client: &mut TestClient, line: &str) -> Vec<String> {
    let response = client.expect_ok(line, &NONE);
    let lists = response
        .as_object()
        .unwrap()
        .values()
        .filter_map(Value::as_array);
    let name = |service: &Value| {
        format!(
            "{} {}",
            service["serviceName"].as_str().unwrap(),
            service["version"].as_str().unwrap()
        )
    };
    lists.flatten().map(name).collect()
}

#[test]
fn a_find_makes_a_dependency_on_every_version() {
    let mut client = TestClient::default();
    let consumer = client.create("web", "1.0.0");
    client.call_as(&consumer);
    let find = "GET instances?appId=default&serviceName=stock";
    assert_eq!(client.expect_refusal(find, &NONE), "400012");
    let alias = json!({ "serviceName": "stock", "version": "1.0.0", "alias": "a:stock" });
    let provider = client.create_with(alias);
    let providers = format!("GET microservices/{consumer}/providers");
    assert_eq!(client.expect_ok(&providers, &NONE), json!({}));
    client.expect_ok("GET instances?appId=default&serviceName=a:stock", &NONE);
    assert_eq!(client.changes.len(), 2);
    client.expect_ok(find, &NONE);
    assert_eq!(client.changes, []);
    client.create("stock", "2.0.0");
    assert_eq!(
        listed(&mut client, &providers),
        ["stock 1.0.0", "stock 2.0.0"]
    );
    assert_eq!(
        listed(
            &mut client,
            &format!("GET microservices/{provider}/consumers")
        ),
        ["web 1.0.0"]
    );
}

#[test]
fn a_find_that_is_refused_access_makes_no_dependency() {
    let mut client = TestClient::default();
    let consumer = client.create_with(json!({ "serviceName": "web", "appId": "bank" }));
    client.create("stock", "1.0.0");
    client.call_as(&consumer);
    client.expect_ok("GET instances?appId=default&serviceName=stock", &NONE);
    assert_eq!(client.changes, []);
}

#[test]
fn a_consumer_that_is_gone_gets_no_dependency() {
    let mut client = TestClient::default();
    let tenant = Tenant {
        domain: "default".to_owned(),
        project: "default".to_owned(),
    };
    let provider = ["", "default", "stock"].map(str::to_owned);
    let found = [NewDependency {
        tenant,
        consumer_id: "gone".to_owned(),
        provider,
    }];
    assert_eq!(client.registry.write(|draft| record(&found, draft)), []);
}

#[test]
fn a_list_can_leave_out_the_service_itself() {
    let mut client = TestClient::default();
    let web = client.create("web", "1.0.0");
    client.call_as(&web);
    client.expect_ok("GET instances?appId=default&serviceName=web", &NONE);
    for list in ["providers", "consumers"] {
        assert_eq!(
            listed(&mut client, &format!("GET microservices/{web}/{list}")),
            ["web 1.0.0"]
        );
        assert_eq!(
            client.expect_ok(&format!("GET microservices/{web}/{list}?noSelf=1"), &NONE),
            json!({})
        );
        assert_eq!(
            client.expect_refusal(&format!("GET microservices/unknown/{list}"), &NONE),
            "400012"
        );
    }
}

/// A body that names these providers for the consumer `web`.
fn body(providers: &[&str]) -> Value {
    let providers: Vec<Value> = providers
        .iter()
        .map(|name| json!({ "serviceName": name }))
        .collect();
    json!({ "dependencies": [{ "consumer": { "serviceName": "web", "version": "1.0.0" }, "providers": providers }] })
}

#[test]
fn providers_can_be_added_and_replaced() {
    let mut client = TestClient::default();
    let [web, stock, price] = ["web", "stock", "price"].map(|name| client.create(name, "1.0.0"));
    let providers = format!("GET microservices/{web}/providers");
    for (line, names, left) in [
        ("PUT dependencies", &["stock"][..], &["stock 1.0.0"][..]),
        (
            "POST dependencies",
            &["price"],
            &["price 1.0.0", "stock 1.0.0"],
        ),
        ("PUT dependencies", &["price"], &["price 1.0.0"]),
        ("POST dependencies", &["unknown"], &["price 1.0.0"]),
    ] {
        client.expect_ok(line, &body(names));
        assert_eq!(
            client.last_response.as_ref().unwrap().headers["deprecation"],
            "version=\"v4\""
        );
        assert_eq!(listed(&mut client, &providers), left);
    }
    assert_eq!(
        listed(&mut client, &format!("GET microservices/{stock}/consumers")),
        [""; 0]
    );
    assert_eq!(
        listed(&mut client, &format!("GET microservices/{price}/consumers")),
        ["web 1.0.0"]
    );
    client.expect_ok("PUT dependencies", &body(&[]));
    assert_eq!(listed(&mut client, &providers), [""; 0]);
}

#[test]
fn invalid_dependencies_are_refused() {
    let mut client = TestClient::default();
    client.create("web", "1.0.0");
    let consumer = |name: &str, version: &str| {
        let mut body = body(&["stock"]);
        body["dependencies"][0]["consumer"] = json!({ "serviceName": name, "version": version });
        body
    };
    let provider = |provider: Value| {
        let mut body = body(&[]);
        body["dependencies"][0]["providers"] = json!([provider]);
        body
    };
    let many: Vec<String> = (0..101).map(|number| number.to_string()).collect();
    for (body, code) in [
        (json!({}), "400001"),
        (
            json!({ "dependencies": vec![body(&["stock"])["dependencies"][0].clone(); 101] }),
            "400001",
        ),
        (body(&["stock", "stock"]), "400001"),
        (
            body(&many.iter().map(String::as_str).collect::<Vec<_>>()),
            "400001",
        ),
        (consumer("web", ""), "400001"),
        (consumer("web", "latest"), "400001"),
        (consumer("web", "1.0.0+"), "400001"),
        (consumer("web", "1.0.0-2.0.0"), "400001"),
        (consumer("web", "1.0.32768"), "400001"),
        (consumer("*", "1.0.0"), "400001"),
        (consumer("web", "2.0.0"), "400012"),
        (provider(json!({ "serviceName": "" })), "400001"),
        (provider(json!({ "serviceName": "-" })), "400001"),
        (
            provider(json!({ "serviceName": "stock", "appId": "*" })),
            "400001",
        ),
        (
            provider(json!({ "serviceName": "stock", "version": "newest" })),
            "400001",
        ),
    ] {
        assert_eq!(
            client.expect_refusal("PUT dependencies", &body),
            code,
            "{body}"
        );
    }
    assert_eq!(
        client.expect_refusal("POST dependencies", &body(&[])),
        "400001"
    );
}
