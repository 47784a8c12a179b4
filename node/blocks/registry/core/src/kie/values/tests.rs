//! Configuration values: long texts, history, revisions, quota, import and export.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::dispatch::handle;
use crate::draft::Draft;
use crate::keys::is_large;
use crate::kie::edit::{HISTORY_LENGTH, SHORT_TEXT};
use crate::kie::test_client::{create, request, send, send_json};
use crate::memory::MemoryRegistry;
use crate::response::Failure;

const LIST: &str = "GET /v1/default/kie/kv";

#[test]
fn a_long_text_is_in_no_row_of_every_node() {
    let mut registry = MemoryRegistry::default();
    let long = "x".repeat(SHORT_TEXT + 1);
    let id = create(&mut registry, &json!({"key": "a", "value": long}));
    assert!(
        registry
            .rows
            .rows
            .iter()
            .all(|(key, (_, row))| is_large(key) || row.len() < SHORT_TEXT)
    );

    let path = format!("/v1/default/kie/kv/{id}");
    let (_, changed) = send_json(
        &mut registry,
        &format!("PUT {path}"),
        &json!({"status": "enabled"}),
    );
    assert_eq!(
        (&changed["value"], &changed["status"]),
        (&json!(long), &json!("enabled"))
    );
    assert_eq!(
        send_json(&mut registry, &format!("GET {path}"), &Value::Null).1["value"],
        json!(long)
    );
    assert_eq!(
        send_json(&mut registry, LIST, &Value::Null).1["data"][0]["value"],
        json!(long)
    );
    send_json(
        &mut registry,
        &format!("PUT {path}"),
        &json!({"value": "short"}),
    );
    assert_eq!(
        send_json(&mut registry, LIST, &Value::Null).1["data"][0]["value"],
        json!("short")
    );
}

#[test]
fn a_node_fetches_all_long_texts_at_once() {
    let mut registry = MemoryRegistry::default();
    for key in ["a", "b", "c"] {
        create(
            &mut registry,
            &json!({"key": key, "value": "x".repeat(5_000)}),
        );
    }
    let not_here = |_: &Bytes| None;
    let mut draft = Draft::new(&registry.store, &not_here, 0);
    let failure = handle(&request(LIST, &Value::Null), &registry.settings, &mut draft).unwrap_err();
    assert!(matches!(failure, Failure::NeedsRows(keys) if keys.len() == 3));
}

#[test]
fn the_history_goes_with_its_value() {
    let mut registry = MemoryRegistry::default();
    let id = create(&mut registry, &json!({"key": "a", "value": "0"}));
    for text in 1..=HISTORY_LENGTH {
        send_json(
            &mut registry,
            &format!("PUT /v1/default/kie/kv/{id}"),
            &json!({"value": text.to_string()}),
        );
    }
    let history = send_json(
        &mut registry,
        &format!("GET /v1/default/kie/revision/{id}"),
        &Value::Null,
    )
    .1;
    let texts = history["data"].as_array().unwrap();
    assert_eq!(
        (texts.len(), &texts[0]["value"], &texts[99]["value"]),
        (100, &json!("100"), &json!("1"))
    );
    assert_eq!(registry.rows.rows.len(), HISTORY_LENGTH + 2);

    send(
        &mut registry,
        &format!("DELETE /v1/default/kie/kv/{id}"),
        &Value::Null,
    );
    assert_eq!(registry.rows.rows.len(), 1);
}

#[test]
fn every_change_of_the_domain_has_a_new_revision() {
    let mut registry = MemoryRegistry::default();
    let revision = |registry: &mut MemoryRegistry| {
        let response = send(registry, LIST, &Value::Null);
        response.headers["x-kie-revision"]
            .to_str()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let mut seen = vec![revision(&mut registry)];
    let id = create(&mut registry, &json!({"key": "a"}));
    seen.push(revision(&mut registry));
    send(&mut registry, "POST /v1/other/kie/kv", &json!({"key": "a"}));
    seen.push(revision(&mut registry));
    send(
        &mut registry,
        &format!("PUT /v1/default/kie/kv/{id}"),
        &json!({}),
    );
    seen.push(revision(&mut registry));
    send(
        &mut registry,
        "DELETE /v1/default/kie/kv",
        &json!({"ids": [id, id, "unknown"]}),
    );
    seen.push(revision(&mut registry));
    assert_eq!(seen, [1, 2, 3, 4, 5]);
}

#[test]
fn a_domain_has_a_quota() {
    let mut registry = MemoryRegistry::default();
    registry.settings.quotas.key_values = 1;
    let id = create(&mut registry, &json!({"key": "a"}));
    let (status, error) = send_json(&mut registry, "POST /v1/other/kie/kv", &json!({"key": "b"}));
    assert_eq!(
        (status.as_u16(), &error["error_code"]),
        (422, &json!("422001"))
    );
    send(
        &mut registry,
        &format!("DELETE /v1/default/kie/kv/{id}"),
        &Value::Null,
    );
    create(&mut registry, &json!({"key": "b"}));
}

#[test]
fn an_export_can_be_imported() {
    let mut registry = MemoryRegistry::default();
    create(
        &mut registry,
        &json!({"key": "a", "value": "x".repeat(5_000), "priority": 2, "labels": {"app": "shop"}}),
    );
    let id = create(&mut registry, &json!({"key": "b", "status": "enabled"}));
    let all = send_json(
        &mut registry,
        "POST /v1/default/kie/download",
        &json!({"ids": []}),
    )
    .1;
    let labelled = send_json(
        &mut registry,
        "POST /v1/default/kie/download?label=app:shop",
        &Value::Null,
    )
    .1;
    let one = send_json(
        &mut registry,
        "POST /v1/default/kie/download",
        &json!({"ids": [id, "unknown"]}),
    )
    .1;
    let keys = |file: &Value| {
        file["data"]
            .as_array()
            .unwrap()
            .iter()
            .map(|value| value["key"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        (keys(&all), keys(&labelled), keys(&one)),
        (
            vec![json!("a"), json!("b")],
            vec![json!("a")],
            vec![json!("b")]
        )
    );

    let mut copy = MemoryRegistry::default();
    let imported = send_json(&mut copy, "POST /v1/default/kie/file?override=force", &all).1;
    assert_eq!(
        (
            keys(&json!({"data": imported["success"]})),
            &imported["failure"]
        ),
        (keys(&all), &json!([]))
    );
    let again = send_json(&mut copy, "POST /v1/default/kie/download", &Value::Null).1;
    let content = |file: &Value| {
        let values = file["data"].as_array().unwrap().iter();
        values
            .map(|value| {
                (
                    value["id"].clone(),
                    value["value"].clone(),
                    value["priority"].clone(),
                )
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(content(&again), content(&all));
}

#[test]
fn an_import_stops_at_a_duplicate_or_replaces_it() {
    let mut registry = MemoryRegistry::default();
    create(&mut registry, &json!({"key": "b", "value": "1"}));
    let file = json!({"data": [{"key": "a"}, {"key": "b", "value": "2"}, {"key": "c"}, {"key": "no key"}]});
    let (_, result) = send_json(
        &mut registry,
        "POST /v1/default/kie/file?override=abort",
        &file,
    );
    assert_eq!(result["success"].as_array().unwrap().len(), 1);
    assert_eq!(result["failure"][1]["error_code"], json!(400_005));
    let (_, result) = send_json(
        &mut registry,
        "POST /v1/default/kie/file?override=force&label=app:shop",
        &file,
    );
    assert_eq!(result["success"][0]["labels"], json!({"app": "shop"}));
    assert_eq!(
        (
            result["success"].as_array().unwrap().len(),
            &result["failure"][0]["key"]
        ),
        (3, &json!("no key"))
    );
    let (_, result) = send_json(
        &mut registry,
        "POST /v1/default/kie/file?override=force",
        &file,
    );
    assert_eq!(result["success"][1]["value"], json!("2"));
}

#[test]
fn only_json_is_read() {
    let mut registry = MemoryRegistry::default();
    let mut form = request("POST /v1/default/kie/kv", &json!({"key": "a"}));
    form.headers.insert(
        "content-type",
        "application/x-www-form-urlencoded".parse().unwrap(),
    );
    assert_eq!(registry.run(&form).0.status.as_u16(), 415);
}

#[test]
fn k01_a_value_is_created_read_and_deleted() {
    let mut registry = MemoryRegistry::default();
    let body = json!({"key": "a", "value": "1", "labels": {"app": "shop"}});
    let (_, created) = send_json(&mut registry, "POST /v1/default/kie/kv", &body);
    let id = created["id"].as_str().unwrap();
    assert_eq!((id.len(), &created["status"]), (64, &json!("disabled")));
    let one = format!("/v1/default/kie/kv/{id}");
    for (line, body, status, code) in [
        ("POST /v1/default/kie/kv".to_owned(), body, 409, "409001"),
        (format!("GET {one}"), Value::Null, 200, ""),
        (
            "GET /v1/default/kie/kv/unknown".to_owned(),
            Value::Null,
            404,
            "404001",
        ),
        (format!("DELETE {one}"), Value::Null, 204, ""),
        (format!("DELETE {one}"), Value::Null, 404, "404001"),
    ] {
        let (found, response) = send_json(&mut registry, &line, &body);
        assert_eq!(
            (
                found.as_u16(),
                response["errorCode"].as_str().unwrap_or_default()
            ),
            (status, code),
            "{line}"
        );
    }
}

#[test]
fn k03_k04_labels_match_exactly_or_among_others() {
    let mut registry = MemoryRegistry::default();
    let keys = |registry: &mut MemoryRegistry, query: &str| {
        let (_, found) = send_json(registry, &format!("{LIST}?{query}"), &Value::Null);
        found["data"]
            .as_array()
            .unwrap()
            .iter()
            .map(|value| value["key"].clone())
            .collect::<Vec<_>>()
    };
    let java = "label=app%3Ashop&label=environment%3A&&revision=-1&match=exact";
    assert!(
        keys(&mut registry, java).is_empty(),
        "there is a list, and it is empty"
    );
    for (key, labels) in [
        ("exact", json!({"app": "shop", "environment": ""})),
        (
            "more",
            json!({"app": "shop", "environment": "", "service": "web"}),
        ),
    ] {
        create(&mut registry, &json!({"key": key, "labels": labels}));
    }
    assert_eq!(keys(&mut registry, java), ["exact"]);
    assert_eq!(keys(&mut registry, "label=app:shop").len(), 2);
}
