//! Apps claim names and use the registry through their sidecars, on a registry in memory.

use serde_json::{Value, json};

use super::claims::owned_names;
use super::model::MAX_NAMES;
use super::*;
use crate::keys::{RegistryTable, RowKey};
use crate::kie::model::ConfigRow;
use crate::model::SchemaRecord;
use crate::request::SidecarCaller;
use crate::v4::test_client::TestClient;

const FORBIDDEN: &str = "403205";
const CREATE_VALUE: &str = "POST /v1/default/kie/kv";

/// `shop` of the namespace `prod`, or `shop.test` of another one.
fn app(name: &str) -> SidecarCaller {
    let (app_id, namespace) = name.split_once('.').unwrap_or((name, "prod"));
    SidecarCaller {
        namespace: namespace.to_owned(),
        app_id: app_id.to_owned(),
    }
}

fn group(text: &str) -> NameClaim {
    OwnedName::new(OwnedKind::ConsumerGroup, text).into()
}

/// How many of the claims are granted.
fn granted(
    client: &mut TestClient,
    name: &str,
    claims: impl IntoIterator<Item = NameClaim>,
) -> usize {
    let claims = claims.into_iter().collect();
    client
        .registry
        .run(&claim_request(&app(name), &claims, client.now));
    let after = preview(&client.registry.store, &app(name), &claims, client.now).unwrap();
    assert!(after.is_stored, "a node does not ask the leader twice");
    after
        .verdicts
        .values()
        .filter(|verdict| **verdict == ClaimVerdict::Granted)
        .count()
}

/// Those of the apps that may use the name, if they claim it in this order.
fn users<'a>(client: &mut TestClient, claim: &NameClaim, apps: &[&'a str]) -> Vec<&'a str> {
    apps.iter()
        .copied()
        .filter(|name| granted(client, name, [claim.clone()]) == 1)
        .collect()
}

fn give(client: &mut TestClient, edit: OwnerEdit, name: &OwnedName, app_id: &str) {
    let change = OwnerChange {
        namespace: "prod".to_owned(),
        name: name.clone(),
        app_id: app_id.to_owned(),
        edit,
    };
    assert_eq!(client.registry.run(&change.request(0)).0.status, 200);
}

/// Starts the app. It sends the requests that follow.
fn act_as(client: &mut TestClient, name: &str) {
    granted(client, name, []);
    client.app = Some(app(name));
}

fn service(name: &str) -> Value {
    let instance = json!({ "instanceId": "a", "hostName": "a", "properties": { "zone": "z" } });
    json!({ "service": { "serviceId": name, "serviceName": name, "version": "1.0.0" }, "instances": [instance] })
}

/// The limit for which a request is refused.
fn reached_limit(client: &mut TestClient, line: &str, body: &Value) -> String {
    client.expect_refusal(line, body);
    client.last_response.as_ref().unwrap().headers[LIMIT_REACHED]
        .to_str()
        .unwrap()
        .to_owned()
}

#[test]
fn a_name_belongs_to_its_first_user_then_to_the_app_of_that_id_then_as_an_operator_says() {
    for kind in OwnedKind::ALL {
        let client = &mut TestClient::default();
        let claim = NameClaim::from(OwnedName::new(kind, "shop"));
        assert_eq!(
            users(client, &claim, &["first", "second", "second.test"]),
            ["first", "second.test"]
        );
        granted(client, "shop", []);
        let all = ["first", "second", "shop"];
        // An actor type comes with state, so no app gets it by its id.
        let owner = match kind {
            OwnedKind::ActorType => "first",
            OwnedKind::ConsumerGroup | OwnedKind::Service => "shop",
        };
        assert_eq!(users(client, &claim, &all), [owner]);
        give(client, OwnerEdit::Share, &claim.name, "second");
        let sharing = all
            .into_iter()
            .filter(|app| [owner, "second"].contains(app));
        assert_eq!(users(client, &claim, &all), Vec::from_iter(sharing));
        give(client, OwnerEdit::Move, &claim.name, "first");
        assert_eq!(users(client, &claim, &all), ["first"]);
    }
}

#[test]
fn a_group_remembers_when_its_first_user_has_lost_it() {
    for claim in [
        group("shop"),
        NameClaim {
            is_of_component: true,
            ..group("workers")
        },
    ] {
        let client = &mut TestClient::default();
        granted(client, "thief", [group(&claim.name.text)]);
        for now in [100, 1_000_000] {
            client.now = now;
            granted(client, "shop", [claim.clone()]);
        }
        give(client, OwnerEdit::Share, &claim.name, "till");
        let period = |name: &str| {
            ownership_periods(&client.registry.store, &app(name), claim.name.kind)
                .remove(&claim.name.text)
        };
        assert_eq!(
            ["thief", "shop", "other"].map(period),
            [Some(i64::MIN..101), Some(101..i64::MAX), None]
        );
    }
}

#[test]
fn a_free_name_is_not_granted_before_its_commit() {
    let seen = preview(&Default::default(), &app("shop"), &[group("g")].into(), 0).unwrap();
    assert_eq!(
        (&seen.verdicts[&group("g")], seen.is_stored),
        (&ClaimVerdict::Pending, false)
    );
}

#[test]
fn names_that_were_used_before_they_had_owners_are_not_free() {
    let client = &mut TestClient::default();
    let cart = OwnedName {
        first_host: Some("shop".to_owned()),
        ..OwnedName::new(OwnedKind::ActorType, "Cart")
    };
    assert_eq!(users(client, &cart.into(), &["thief", "shop"]), ["shop"]);
    client.create("stock", "1.0.0");
    act_as(client, "thief.default");
    assert_eq!(
        client.expect_refusal("POST /v4/other/registry/microservices", &service("stock")),
        FORBIDDEN
    );
}

#[test]
fn the_group_of_a_component_is_for_the_apps_that_have_its_file() {
    let client = &mut TestClient::default();
    let of_file = NameClaim {
        is_of_component: true,
        ..group("workers")
    };
    assert_eq!(granted(client, "thief", [group("workers")]), 1);
    assert_eq!(users(client, &of_file, &["a", "b"]), ["a", "b"]);
    assert!(users(client, &group("workers"), &["thief", "a"]).is_empty());
}

#[test]
fn an_app_at_its_limit_of_names_stops_no_other_and_loses_only_groups_that_it_does_not_use() {
    let client = &mut TestClient::default();
    assert_eq!(
        granted(client, "greedy", (0..4_100).map(|n| group(&n.to_string()))),
        MAX_NAMES
    );
    assert_eq!(users(client, &group("more"), &["greedy", "shop"]), ["shop"]);
    client.now = 10 * 24 * 3_600;
    assert_eq!(granted(client, "greedy", [group("0")]), 1);
    assert_eq!(granted(client, "greedy", [group("later")]), 1);
    let kept = owned_names(
        &client.registry.store,
        &app("greedy"),
        OwnedKind::ConsumerGroup,
    );
    assert_eq!(Vec::from_iter(kept), ["0", "later"]);
}

#[test]
fn a_freed_name_makes_room_and_goes_to_its_next_user() {
    let client = &mut TestClient::default();
    let free = |client: &mut TestClient, name: &OwnedName| {
        client.registry.run(&free_request("prod", name, 0)).0.status
    };
    granted(
        client,
        "greedy",
        (0..MAX_NAMES).map(|n| group(&n.to_string())),
    );
    assert_eq!(free(client, &group("0").name), 200);
    assert_eq!(free(client, &group("0").name), 404);
    assert_eq!(users(client, &group("0"), &["shop", "greedy"]), ["shop"]);
    assert_eq!(granted(client, "greedy", ["a", "b"].map(group)), 1);

    let stock = OwnedName::new(OwnedKind::Service, "stock");
    act_as(client, "shop");
    client.expect_ok("POST microservices", &service("stock"));
    assert_eq!(free(client, &stock), 409);
    client.expect_ok("DELETE microservices/stock?force=true", &Value::Null);
    assert_eq!(free(client, &stock), 200);
}

#[test]
fn an_app_changes_no_service_of_another_by_any_endpoint() {
    let client = &mut TestClient::default();
    act_as(client, "shop");
    client.expect_ok("POST microservices", &service("stock"));
    act_as(client, "thief");
    client.expect_ok("POST microservices", &service("own"));
    let key = |name: &str| json!({ "appId": "default", "serviceName": name, "version": "1.0.0" });
    let rule = json!({ "ruleType": "BLACK", "attribute": "ServiceName", "pattern": "web" });
    for (line, body) in [
        ("POST microservices", service("shop")),
        ("POST microservices", service("SERVICECENTER")),
        ("POST microservices", json!({ "service": key("stock") })),
        (
            "POST /registry/v3/microservices",
            json!({ "service": { "serviceName": "stock", "version": "2.0.0" } }),
        ),
        (
            "POST microservices",
            json!({ "service": { "serviceName": "x", "alias": "shop" } }),
        ),
        (
            "POST microservices",
            json!({ "service": { "serviceName": "x", "alias": "default:stock" } }),
        ),
        (
            "POST microservices",
            json!({ "service": { "serviceName": "x", "serviceId": "a".repeat(40) } }),
        ),
        (
            "POST microservices/stock/instances",
            json!({ "instance": { "hostName": "b" } }),
        ),
        ("PUT microservices/stock/instances/a/heartbeat", Value::Null),
        (
            "PUT microservices/stock/properties",
            json!({ "properties": { "a": "b" } }),
        ),
        (
            "PUT microservices/stock/schemas/s",
            json!({ "schema": "text", "summary": "s" }),
        ),
        (
            "POST microservices/stock/tags",
            json!({ "tags": { "a": "b" } }),
        ),
        ("POST microservices/stock/rules", json!({ "rules": [rule] })),
        (
            "PUT instances/status",
            json!({ "matches": { "properties": { "zone": "z" } }, "status": "DOWN" }),
        ),
        (
            "PUT dependencies",
            json!({ "dependencies": [{ "consumer": key("stock"), "providers": [key("own")] }] }),
        ),
        ("DELETE microservices/stock/instances/a", Value::Null),
        ("DELETE microservices/stock?force=true", Value::Null),
        (
            "DELETE microservices",
            json!({ "serviceIds": ["own", "stock"], "force": true }),
        ),
    ] {
        assert_eq!(
            client.expect_refusal(line, &body),
            FORBIDDEN,
            "{line} {body}"
        );
    }
    assert_eq!(
        client
            .send(
                "POST /v2/default/enginemgr/engines",
                &json!({ "name": "prod" })
            )
            .0,
        403
    );
    for (consumer, provider, is_stored) in [("stock", "own", false), ("own", "stock", true)] {
        client
            .headers
            .insert("x-consumerid", consumer.parse().unwrap());
        client.expect_ok(
            &format!("GET instances?appId=default&serviceName={provider}"),
            &Value::Null,
        );
        assert_eq!(
            !client.changes.is_empty(),
            is_stored,
            "the dependency of {consumer}"
        );
    }
    act_as(client, "shop");
    client.expect_ok("DELETE microservices/stock?force=true", &Value::Null);
}

#[test]
fn the_services_of_a_name_are_deleted_when_their_app_loses_it() {
    let client = &mut TestClient::default();
    act_as(client, "thief");
    for name in ["shop", "moved", "shared"] {
        client.expect_ok("POST microservices", &service(name));
    }
    act_as(client, "shop");
    give(
        client,
        OwnerEdit::Move,
        &OwnedName::new(OwnedKind::Service, "moved"),
        "shop",
    );
    give(
        client,
        OwnerEdit::Share,
        &OwnedName::new(OwnedKind::Service, "shared"),
        "shop",
    );
    let statuses = ["shop", "moved", "shared"].map(|id| {
        client
            .send(&format!("GET microservices/{id}"), &Value::Null)
            .0
    });
    assert_eq!(statuses, [400, 400, 200]);
}

#[test]
fn no_app_gets_a_shared_service_by_using_its_name_first() {
    let client = &mut TestClient::default();
    client
        .registry
        .settings
        .shared_services
        .insert("rates".to_owned());
    act_as(client, "thief.default");
    for body in [
        service("rates"),
        json!({ "service": { "serviceName": "x", "alias": "rates" } }),
    ] {
        assert_eq!(
            client.expect_refusal("POST microservices", &body),
            FORBIDDEN,
            "{body}"
        );
    }
    let listed = NameClaim::from(refused_service(client.last_response.as_ref().unwrap()).unwrap());
    let seen = preview(
        &client.registry.store,
        &app("thief.default"),
        &[listed.clone()].into(),
        0,
    )
    .unwrap();
    assert_eq!(
        seen.verdicts[&listed],
        ClaimVerdict::Refused(NameRefusal::Reserved)
    );
    for allowed in ["other.test", "rates.default"] {
        act_as(client, allowed);
        client.expect_ok("POST microservices", &service("rates"));
    }
}

#[test]
fn an_app_sees_only_its_namespace() {
    let client = &mut TestClient::default();
    act_as(client, "shop");
    client.expect_ok("POST microservices", &service("hidden"));
    client.expect_ok(
        "POST /v1/default/kie/kv",
        &json!({ "key": "password", "value": "hidden" }),
    );
    let tenant = crate::Tenant {
        domain: "prod".to_owned(),
        project: "default".to_owned(),
    };
    let catalogue = |id: &str| format!("GET /pop/v1/sam/service/listAppServices?AppId={id}");
    let lines = [
        "GET microservices",
        "GET /registry/v3/microservices",
        "GET /v1/default/kie/kv",
        &catalogue("default"),
        &catalogue(&crate::applications::Application::new(&tenant, "default").app_id()),
        "GET /v4/default/admin/dump?options=all",
    ];
    let shown = |client: &mut TestClient| {
        lines.map(|line| {
            client
                .send(line, &Value::Null)
                .1
                .to_string()
                .contains("hidden")
        })
    };
    assert_eq!(shown(client), [true, true, true, true, true, false]);
    act_as(client, "shop.default");
    for header in ["x-other", "x-domain-name", "x-tenant-name"] {
        client.headers.clear();
        client.headers.insert(header, "prod".parse().unwrap());
        assert_eq!(shown(client), [false; 6], "{header}");
    }
}

#[test]
fn an_app_at_its_limit_of_services_stops_no_other() {
    let client = &mut TestClient::default();
    act_as(client, "greedy");
    let mut create = |project: &usize| {
        client
            .send(
                &format!("POST /v4/p{project}/registry/microservices"),
                &service("s"),
            )
            .0
    };
    assert_eq!(
        (0..300).filter(|project| create(project) == 200).count(),
        256
    );
    assert_eq!(
        client.last_response.as_ref().unwrap().headers[LIMIT_REACHED],
        "256 services"
    );
    act_as(client, "shop");
    client.expect_ok("POST microservices", &service("stock"));
}

#[test]
fn an_app_at_its_limit_of_values_stops_no_other_and_still_changes_its_own() {
    let client = &mut TestClient::default();
    client.registry.settings.quotas.key_values = 8;
    let value = |key: &str| json!({ "key": key, "value": "v" });
    act_as(client, "greedy");
    client.expect_ok(CREATE_VALUE, &value("a"));
    let file = json!({ "data": [value("b"), value("c")] });
    assert_eq!(
        reached_limit(client, "POST /v1/default/kie/file?override=force", &file),
        "2 values of kie"
    );
    let created = client.expect_ok(CREATE_VALUE, &value("b"));
    assert_eq!(
        reached_limit(client, "POST /v1/other/kie/kv", &value("c")),
        "2 values of kie"
    );
    let path = format!("/v1/default/kie/kv/{}", created["id"].as_str().unwrap());
    client.expect_ok(&format!("PUT {path}"), &json!({ "value": "longer" }));
    client.send(&format!("DELETE {path}"), &Value::Null);
    client.expect_ok(CREATE_VALUE, &value("c"));
    act_as(client, "shop");
    client.expect_ok(CREATE_VALUE, &value("d"));
}

#[test]
fn the_texts_of_contracts_and_of_values_count_for_their_app() {
    let client = &mut TestClient::default();
    act_as(client, "greedy");
    client.expect_ok("POST microservices", &service("own"));
    let size = (64 << 20) - 10;
    client.registry.write(|draft| {
        let schema = SchemaRecord {
            size,
            ..SchemaRecord::default()
        };
        draft.put(
            &RowKey::new(RegistryTable::Schema, &["prod", "default", "own", "large"]),
            &schema,
        );
        let value = ConfigRow {
            texts: vec![(1, size)],
            writer: Some("greedy".to_owned()),
            ..ConfigRow::default()
        };
        draft.put(
            &RowKey::new(RegistryTable::Configuration, &["prod", "default", "large"]),
            &value,
        );
    });
    let schema = json!({ "schema": "more than ten bytes", "summary": "s" });
    let value = json!({ "key": "k", "value": "more than ten bytes" });
    client.expect_ok(
        "PUT microservices/own/schemas/s",
        &json!({ "schema": "short", "summary": "s" }),
    );
    for line in [
        "PUT microservices/own/schemas/s",
        "PUT microservices/own/schemas/next",
    ] {
        assert_eq!(reached_limit(client, line, &schema), "64 MiB of contracts");
    }
    assert_eq!(reached_limit(client, CREATE_VALUE, &value), "64 MiB in kie");
    act_as(client, "shop");
    client.expect_ok("POST microservices", &service("stock"));
    client.expect_ok("PUT microservices/stock/schemas/s", &schema);
    client.expect_ok(CREATE_VALUE, &value);
}

#[test]
fn nodes_decide_again_after_a_new_app_or_name_but_not_after_a_new_instance() {
    let client = &mut TestClient::default();
    let (_, of_start) = client
        .registry
        .run(&claim_request(&app("shop"), &Default::default(), 0));
    assert!(of_start.iter().any(decides_owners));
    act_as(client, "shop");
    client.expect_ok("POST microservices", &service("stock"));
    assert!(client.changes.iter().any(decides_owners));
    client.expect_ok(
        "POST microservices/stock/instances",
        &json!({ "instance": { "hostName": "b" } }),
    );
    assert!(!client.changes.iter().any(decides_owners));
}

#[test]
fn the_list_goes_on_behind_its_cursor() {
    let client = &mut TestClient::default();
    granted(client, "shop", ["a", "b", "c"].map(group));
    granted(client, "shop.test", [group("d")]);
    let page = |namespace, after: &str| {
        let after = ["prod", "consumer-group", after].map(str::to_owned);
        list(&client.registry.store, namespace, Some(after), 2)
            .unwrap()
            .into_iter()
            .map(|line| line.name)
            .collect::<String>()
    };
    assert_eq!(
        [
            page(None, "a"),
            page(None, "b"),
            page(Some("prod"), "b"),
            page(Some("test"), "a")
        ],
        ["bc", "cd", "c", "d"]
    );
}

#[test]
fn a_name_in_the_advice_is_one_word_for_a_shell() {
    let (_, advice) = NameRefusal::TooMany.explain(&app("thief"), &group("-x'; $(reboot)").name);
    assert!(
        advice.contains(r"--with thief consumer-group -- '-x'\''; $(reboot)'`"),
        "{advice}"
    );
}
