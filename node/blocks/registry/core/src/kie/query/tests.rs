//! Which values a query finds.

use serde_json::{Value, json};

use super::*;
use crate::kie::test_client::{create, request, send_json};
use crate::memory::MemoryRegistry;

fn query(text: &str) -> Result<ValueQuery, KieError> {
    ValueQuery::from_request(&request(
        &format!("GET /v1/default/kie/kv?{text}"),
        &Value::Null,
    ))
}

#[test]
fn queries_are_checked() {
    use KieErrorCode::{CannotWait, InvalidParameters};
    for valid in [
        "",
        "label=app%3Aa&label=environment%3A&&revision=-1&match=exact&wait=10s",
        "revision=&wait=",
        "wait=5m",
        "wait=1m30.5s",
        "limit=100&offset=0",
    ] {
        assert!(query(valid).is_ok(), "{valid}");
    }
    for (invalid, code) in [
        ("revision=x", InvalidParameters),
        ("wait=10", InvalidParameters),
        ("wait=-1s", InvalidParameters),
        ("wait=6m", CannotWait),
        ("wait=1s&key=a", InvalidParameters),
        ("limit=0", InvalidParameters),
        ("limit=101", InvalidParameters),
        ("offset=-1", InvalidParameters),
        ("label=app", InvalidParameters),
        ("status=on", InvalidParameters),
    ] {
        assert_eq!(
            query(invalid).map(|_| ()).unwrap_err().code,
            code,
            "{invalid}"
        );
    }
    let nine: String = (0..9).map(|number| format!("label=l{number}:v&")).collect();
    assert!(query(&nine).is_err());
}

#[test]
fn keys_are_found_by_name_beginning_and_wildcard() {
    for (pattern, key, found) in [
        ("a.b", "a.b", true),
        ("a.b", "A.B", true),
        ("a.b", "axb", false),
        ("a.b", "a.b.c", false),
        ("beginWith(a.)", "a.b", true),
        ("beginWith(a.)", "ab", false),
        ("wildcard(*time*)", "my.timeout", true),
        ("wildcard(*time)", "my.timeout", false),
        ("wildcard(a*c*e)", "abcde", true),
    ] {
        assert_eq!(
            KeyPattern::parse(pattern).accepts(key),
            found,
            "{pattern} {key}"
        );
    }
}

#[test]
fn a_part_of_a_long_text_is_found() {
    let mut registry = MemoryRegistry::default();
    for (key, text) in [
        ("short", "needle".to_owned()),
        ("long", "x".repeat(5_000) + "needle"),
        ("other", "y".to_owned()),
    ] {
        create(&mut registry, &json!({"key": key, "value": text}));
    }
    let (_, found) = send_json(
        &mut registry,
        "GET /v1/default/kie/kv?value=needle&limit=1",
        &Value::Null,
    );
    assert_eq!(
        (&found["total"], &found["data"][0]["key"]),
        (&json!(2), &json!("long"))
    );
}
