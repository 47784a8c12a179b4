//! Changes of tags, and which responses they make out of date.

use serde_json::{Value, json};

use crate::keys::{RegistryTable, RowKey};
use crate::v4::test_client::TestClient;

const NONE: Value = Value::Null;

#[test]
fn tags_change_together_or_not_at_all() {
    let mut client = TestClient::default();
    client.registry.settings.quotas.tags = 2;
    let tags = format!("microservices/{}/tags", client.create("one", "1.0.0"));
    client.expect_ok(
        &format!("POST {tags}"),
        &json!({ "tags": { "a": "one", "b": "two" } }),
    );
    for (line, body, code) in [
        (
            format!("POST {tags}"),
            json!({ "tags": { "a": "x", "b": "x", "c": "x" } }),
            "400001",
        ),
        (
            format!("POST {tags}"),
            json!({ "tags": { "1": "x" } }),
            "400001",
        ),
        (format!("PUT {tags}/c?value=x"), NONE, "400018"),
        (format!("PUT {tags}/a?value="), NONE, "400001"),
        (format!("DELETE {tags}/a,c"), NONE, "400018"),
        (format!("DELETE {tags}/a,"), NONE, "400001"),
    ] {
        assert_eq!(client.expect_refusal(&line, &body), code, "{line} {body}");
        assert_eq!(
            client.expect_ok(&format!("GET {tags}"), &NONE),
            json!({ "tags": { "a": "one", "b": "two" } })
        );
    }
    client.expect_ok(&format!("DELETE {tags}/a,b,a"), &NONE);
    assert_eq!(client.expect_ok(&format!("GET {tags}"), &NONE), json!({}));
}

#[test]
fn finds_are_out_of_date_when_tags_have_changed() {
    let mut client = TestClient::default();
    let service_id = client.create("one", "1.0.0");
    let change = RowKey::<()>::new(
        RegistryTable::InstanceChange,
        &["default", "default", &service_id],
    );
    for (method, path, body, expected) in [
        ("POST", "tags", json!({ "tags": { "a": "x" } }), true),
        ("POST", "tags", json!({ "tags": { "a": "x" } }), false),
        ("PUT", "tags/a?value=y", NONE, true),
        ("DELETE", "tags/a", NONE, true),
    ] {
        client.expect_ok(
            &format!("{method} microservices/{service_id}/{path}"),
            &body,
        );
        let changed = client
            .changes
            .iter()
            .any(|row| *row.key == **change.bytes());
        assert_eq!(changed, expected, "{method} {path}");
    }
}
