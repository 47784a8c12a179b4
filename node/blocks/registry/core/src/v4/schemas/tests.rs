//! Shared texts of schemas, and schemas in production.

use bytes::Bytes;
use callboard_machine::registry::{RegistryCommand, RowWrite, apply};
use serde_json::{Value, json};

use super::*;
use crate::keys::{RegistryTable, RowKey};
use crate::v4::test_client::TestClient;

const NONE: Value = Value::Null;

/// The path of a service's schemas.
fn create(client: &mut TestClient, service: &Value) -> String {
    let response = client.expect_ok("POST microservices", &json!({ "service": service }));
    format!(
        "microservices/{}/schemas",
        response["serviceId"].as_str().unwrap()
    )
}

fn schema_list(ids: &[&str], text: &str) -> Value {
    let item = |id: &&str| json!({ "schemaId": id, "schema": text, "summary": "s" });
    json!({ "schemas": ids.iter().map(item).collect::<Vec<_>>() })
}

/// How many texts there are, how many schemas that have one, and how many texts whose users are
/// watched.
fn counts(client: &TestClient) -> [usize; 3] {
    [
        RegistryTable::Contract,
        RegistryTable::ContractUser,
        RegistryTable::ContractChange,
    ]
    .map(|table| {
        let table = RowKey::<()>::new(table, &[]);
        client
            .registry
            .rows
            .rows
            .keys()
            .filter(|key| key.starts_with(table.bytes()))
            .count()
    })
}

#[test]
fn a_text_is_stored_once_and_as_long_as_a_schema_has_it() {
    let mut client = TestClient::default();
    let one = create(&mut client, &json!({ "serviceName": "one" }));
    let other = create(&mut client, &json!({ "serviceName": "other" }));
    let text = |text: &str| json!({ "schema": text, "summary": "s" });
    let steps = [
        (format!("PUT {one}/x"), text("a"), [1, 1, 1]),
        (format!("PUT {other}/x"), text("a"), [1, 2, 1]),
        (format!("PUT {other}/x"), text("b"), [2, 2, 2]),
        (format!("PUT {other}/x"), text("a"), [1, 2, 1]),
        (
            format!("POST {one}"),
            schema_list(&["x", "y", "z"], "a"),
            [1, 4, 1],
        ),
        (format!("POST {one}"), schema_list(&["w"], "a"), [1, 2, 1]),
        (format!("DELETE {other}/x"), NONE, [1, 1, 1]),
        (format!("POST {one}"), schema_list(&["y"], "a"), [1, 1, 1]),
        (format!("PUT {one}/z"), text("b"), [2, 2, 2]),
        (
            format!("DELETE {}", one.replace("/schemas", "")),
            NONE,
            [0, 0, 0],
        ),
    ];
    for (line, body, expected) in steps {
        client.expect_ok(&line, &body);
        assert_eq!(counts(&client), expected, "{line} {body}");
    }
}

#[test]
fn a_deleted_domain_has_no_texts() {
    let mut client = TestClient::default();
    let schemas = create(&mut client, &json!({ "serviceName": "one" }));
    for (id, text) in [("x", "a"), ("y", "a"), ("z", "b")] {
        client.expect_ok(&format!("PUT {schemas}/{id}"), &json!({ "schema": text }));
    }
    let mut draft = Draft::new(&client.registry.store, &|_| None, 1);
    delete_domain("default", &mut draft).unwrap();
    let writes = draft.finish().writes;
    let texts = RowKey::<()>::new(RegistryTable::Contract, &[]);
    let is_text = |write: &&RowWrite| matches!(write, RowWrite::Delete { key } if key.starts_with(texts.bytes()));
    assert_eq!(writes.iter().filter(is_text).count(), 2);
}

/// Two requests work on the same rows. The one that is committed second must run again.
#[test]
fn a_text_that_another_request_begins_to_use_is_not_deleted() {
    let mut client = TestClient::default();
    let schemas = create(&mut client, &json!({ "serviceName": "one" }));
    client.expect_ok(&format!("PUT {schemas}/x"), &json!({ "schema": "a" }));
    let (tenant, digest) = (
        Tenant {
            domain: "default".into(),
            project: "default".into(),
        },
        contracts::text_digest("a"),
    );
    let key = |service_id| SchemaKey {
        tenant: &tenant,
        service_id,
        schema_id: "x",
    };
    let draft = || Draft::new(&client.registry.store, &|_| None, 1);
    let (mut adds, mut removes) = (draft(), draft());
    contracts::add_user(key("other"), &digest, &"a".to_owned(), &mut adds).unwrap();
    let user = (key(schemas.split('/').nth(1).unwrap()), &*digest);
    contracts::remove_users([user], &mut removes).unwrap();
    let (adds, removes) = (adds.finish(), removes.finish());
    for order in [[&adds, &removes], [&removes, &adds]] {
        let mut rows = client.registry.rows.clone();
        let committed = order
            .into_iter()
            .zip([100, 101])
            .map(|(transaction, index)| {
                let (checks, writes) = (transaction.checks.clone(), transaction.writes.clone());
                let command = RegistryCommand {
                    id: index.into(),
                    checks,
                    writes,
                    response: Bytes::new(),
                };
                apply(&mut rows, index, &command).unwrap().1
            });
        assert_eq!(committed.collect::<Vec<_>>(), [true, false]);
    }
}

#[test]
fn schemas_in_production_are_final() {
    let free = [""; 3];
    for (environment, schemas_editable, expected) in [
        ("production", false, ["400015", "400014", "400014"]),
        ("production", true, free),
        ("acceptance", false, free),
        ("testing", false, free),
        ("development", false, free),
        ("", false, free),
    ] {
        let mut client = TestClient::default();
        client.registry.settings.schemas_editable = schemas_editable;
        let service =
            json!({ "serviceName": "one", "environment": environment, "schemas": ["x", "y"] });
        let schemas = create(&mut client, &service);
        // Without a summary, the text is not final yet.
        client.expect_ok(&format!("PUT {schemas}/x"), &json!({ "schema": "a" }));
        client.expect_ok(
            &format!("PUT {schemas}/x"),
            &json!({ "schema": "b", "summary": "s" }),
        );
        let mut code = |line: String, body: Value| {
            let (_, response) = client.send(&line, &body);
            response["errorCode"]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        let codes = [
            code(
                format!("PUT {schemas}/x"),
                json!({ "schema": "c", "summary": "s" }),
            ),
            code(
                format!("PUT {schemas}/z"),
                json!({ "schema": "a", "summary": "s" }),
            ),
            code(format!("POST {schemas}"), schema_list(&["w"], "a")),
        ];
        assert_eq!(codes, expected, "{environment} {schemas_editable}");
        client.expect_ok(&format!("POST {schemas}"), &schema_list(&["x"], "d"));
        let text = client.expect_ok(&format!("GET {schemas}/x"), &NONE);
        assert_eq!(
            text["schema"],
            if expected == free { "d" } else { "b" },
            "{environment} {schemas_editable}"
        );
        client.expect_ok(&format!("DELETE {schemas}/x"), &NONE);
    }
}

#[test]
fn a_service_has_a_limited_number_of_schemas() {
    let mut client = TestClient::default();
    client.registry.settings.quotas.schemas = 2;
    let schemas = create(&mut client, &json!({ "serviceName": "one" }));
    let text = json!({ "schema": "a" });
    for id in ["x", "y", "x"] {
        client.expect_ok(&format!("PUT {schemas}/{id}"), &text);
    }
    assert_eq!(
        client.expect_refusal(&format!("PUT {schemas}/z"), &text),
        "400100"
    );
    // The service still lists a deleted schema, so it counts.
    client.expect_ok(&format!("DELETE {schemas}/x"), &NONE);
    assert_eq!(
        client.expect_refusal(&format!("PUT {schemas}/z"), &text),
        "400100"
    );
    client.expect_ok(&format!("PUT {schemas}/x"), &text);
    for ids in [&["a", "b", "c"][..], &["a", "a"], &[]] {
        assert_eq!(
            client.expect_refusal(&format!("POST {schemas}"), &schema_list(ids, "a")),
            "400001"
        );
    }
}
