//! Finds: which consumer finds which provider, alone and in a batch.

use std::collections::BTreeSet;
use std::slice::from_ref;

use serde_json::{Value, json};

use super::{NONE, filler, with_fields};
use crate::v4::test_client::TestClient;
use crate::v4::test_shop::instance_ids;

/// Services in two versions, two applications and two environments, with an instance each.
struct QueryShop {
    client: TestClient,
    old: String,
    new: String,
    other_app: String,
    production: String,
}

fn shop() -> QueryShop {
    let mut client = TestClient::default();
    let [old, new, other_app, production] = [
        ("", "query", "stock", "1.0.0"),
        ("", "query", "stock", "1.0.5"),
        ("", "other_app", "stock", "1.0.0"),
        ("production", "query", "live", "1.0.0"),
    ]
    .map(|(environment, app_id, name, version)| {
        let service = json!({ "environment": environment, "appId": app_id, "serviceName": name, "version": version });
        let id = client.create_with(service);
        client.register(&id, &format!("{app_id}-{name}-{version}"));
        id
    });
    QueryShop {
        client,
        old,
        new,
        other_app,
        production,
    }
}

#[test]
fn f01_names_in_a_find_are_checked() {
    let QueryShop { mut client, .. } = shop();
    for (app_id, name, code) in [
        (&*filler(161), "stock", "400001"),
        ("", "stock", "400001"),
        ("%20", "stock", "400001"),
        ("query", &filler(290), "400001"),
        ("query", "", "400001"),
        ("query", "%20", "400001"),
        ("XXXX", "stock", "400012"),
        ("query", "stock", ""),
    ] {
        client.check([(
            &*format!("GET instances?appId={app_id}&serviceName={name}"),
            NONE,
            code,
        )]);
    }
}

#[test]
fn f08_f09_f13_environment_and_application_decide_what_a_consumer_sees() {
    let QueryShop {
        mut client,
        old,
        new,
        other_app,
        production,
    } = shop();
    let live = "GET instances?appId=query&serviceName=live";
    assert_eq!(
        client.find_instance_ids(&format!("{live}&env=production")),
        ["query-live-1.0.0"]
    );
    client.call_as(&production);
    assert_eq!(client.find_instance_ids(live), ["query-live-1.0.0"]);
    client.call_as(&other_app);
    assert_eq!(
        client.find_instance_ids("GET instances?appId=query&serviceName=stock"),
        [""; 0]
    );
    for (consumer, code) in [(&other_app, "400012"), (&old, ""), (&production, "400012")] {
        client.call_as(consumer);
        client.check([(&*format!("GET microservices/{new}/instances"), NONE, code)]);
    }
}

#[test]
fn f11_g13_consumers_of_every_tenant_find_shared_services() {
    let QueryShop {
        mut client, old, ..
    } = shop();
    let service = |app_id: &str, environment: &str, name: &str, alias: &str| {
        let names = json!({ "serviceName": name, "alias": alias });
        with_fields(
            json!({ "appId": app_id, "environment": environment }),
            names,
        )
    };
    client.registry.settings.shared_services =
        BTreeSet::from(["shared".to_owned(), "nick".to_owned()]);
    for (app_id, environment, name, alias) in [
        ("default", "production", "shared", ""),
        ("default", "production", "other", "nick"),
        ("default", "testing", "shared", ""),
        ("query", "production", "shared", ""),
    ] {
        let id = client.create_with(service(app_id, environment, name, alias));
        client.register(&id, &format!("{app_id}-{environment}-{name}"));
    }
    let listed = client.expect_ok("GET microservices", &NONE)["services"]
        .as_array()
        .unwrap()
        .len();
    assert_eq!(
        client.expect_ok("GET microservices?withShared=1", &NONE)["services"]
            .as_array()
            .unwrap()
            .len(),
        listed + 3
    );
    let find = |project: &str, name: &str| {
        format!("GET /v4/{project}/registry/instances?appId=default&serviceName={name}")
    };
    client.call_as(&old);
    assert_eq!(
        client.find_instance_ids(&find("default", "shared")),
        ["default-production-shared"]
    );
    assert_eq!(
        client.expect_ok(&format!("GET microservices/{old}/providers"), &NONE),
        json!({})
    );

    client.call_as("");
    client
        .headers
        .insert("x-domain-name", "user".parse().unwrap());
    let body = json!({ "service": service("own", "", "web", "") });
    let consumer = client.expect_ok("POST /v4/user/registry/microservices", &body);
    client.call_as(consumer["serviceId"].as_str().unwrap());
    assert_eq!(
        client.find_instance_ids(&find("user", "shared")),
        ["default-production-shared"]
    );
    assert_eq!(
        client.find_instance_ids(&find("user", "nick")),
        ["default-production-other"]
    );
    client.check([(&*find("user", "unknown"), NONE, "400012")]);
}

#[test]
fn f16_the_walk_of_the_manual() {
    let mut client = TestClient::default();
    client
        .headers
        .insert("x-domain-name", "default".parse().unwrap());
    let [provider, consumer] = ["my-provider", "my-consumer"].map(|name| {
        let service = json!({
            "serviceName": name, "appId": "default", "version": "1.0.0", "description": "test",
            "level": "MIDDLE", "status": "UP",
        });
        client.create_with(service)
    });
    let check = json!({ "mode": "push", "interval": 900, "times": 3 });
    let instance = json!({ "hostName": "test", "endpoints": ["rest:127.0.0.1:8080"], "status": "UP", "healthCheck": check });
    client.expect_ok(
        &format!("POST microservices/{provider}/instances"),
        &json!({ "instance": instance }),
    );
    client.call_as(&consumer);
    for version in ["0.0.0%2B", "0.0.0+"] {
        let find = format!("GET instances?appId=default&serviceName=my-provider&version={version}");
        let found = client.expect_ok(&find, &NONE)["instances"][0].take();
        assert_eq!(
            (&found["version"], &found["healthCheck"]),
            (&json!("1.0.0"), &check)
        );
    }
}

#[test]
fn q03_q05_q06_q09_a_batch_finds_what_a_single_find_does() {
    let QueryShop {
        mut client,
        old,
        other_app,
        production,
        ..
    } = shop();
    let item = |environment: &str, app_id: &str, name: &str| {
        let service = json!({ "environment": environment, "appId": app_id, "serviceName": name, "version": "0+" });
        json!({ "service": service })
    };
    let query = |client: &mut TestClient, consumer: &str, items: &[Value]| {
        client.call_as(consumer);
        client.expect_ok(
            "POST instances/action?type=query",
            &json!({ "services": items }),
        )["services"]
            .take()
    };
    let stock = item("", "query", "stock");
    let live = item("production", "query", "live");
    assert_eq!(
        instance_ids(&query(&mut client, "", from_ref(&stock))["updated"][0]).len(),
        2
    );
    assert_eq!(
        instance_ids(&query(&mut client, "", from_ref(&live))["updated"][0]),
        ["query-live-1.0.0"]
    );
    assert_eq!(
        instance_ids(&query(&mut client, &production, from_ref(&live))["updated"][0]),
        ["query-live-1.0.0"]
    );
    let other = query(&mut client, &other_app, from_ref(&stock));
    assert_eq!(
        (
            &other["updated"][0]["index"],
            &other["updated"][0]["instances"]
        ),
        (&json!(0), &NONE)
    );

    let items = [
        stock,
        live,
        item("", "other_app", "stock"),
        item("", "query", "not-exists"),
    ];
    let response = query(&mut client, &old, &items);
    assert_eq!(
        instance_ids(&response["updated"][0]),
        ["query-stock-1.0.5", "query-stock-1.0.0"]
    );
    assert_eq!(
        (
            &response["updated"][1]["index"],
            &response["updated"][1]["instances"]
        ),
        (&json!(2), &NONE)
    );
    assert_eq!(response["failed"][0]["indexes"], json!([1, 3]));
}

#[test]
fn u08_black_rules_keep_consumers_out() {
    let mut client = TestClient::default();
    let stock = client.create("stock", "1.0.0");
    client.register(&stock, "i");
    let rule = |attribute: &str, pattern: &str| json!({ "ruleType": "BLACK", "attribute": attribute, "pattern": pattern });
    let rules = json!({ "rules": [rule("Version", "1.0.0"), rule("tag_a", "b")] });
    client.expect_ok(&format!("POST microservices/{stock}/rules"), &rules);
    let [by_version, by_tag, free] =
        ["1.0.0", "2.0.0", "3.0.0"].map(|version| client.create("web", version));
    client.expect_ok(
        &format!("POST microservices/{by_tag}/tags"),
        &json!({ "tags": { "a": "b" } }),
    );
    for (consumer, code, found) in [
        (by_version, "400012", 0),
        (by_tag, "400012", 0),
        (free, "", 1),
    ] {
        client.call_as(&consumer);
        client.check([(&*format!("GET microservices/{stock}/instances"), NONE, code)]);
        assert_eq!(
            client
                .find_instance_ids("GET instances?appId=default&serviceName=stock")
                .len(),
            found
        );
    }
}
