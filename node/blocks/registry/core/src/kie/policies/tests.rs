//! Governance policies: their kinds, and how clients find them among the configuration values.

use callboard_util::work::WorkBudget;
use http::StatusCode;
use serde_json::{Value, json};

use crate::draft::Draft;
use crate::kie::test_client::{create, send, send_json};
use crate::memory::MemoryRegistry;

fn add(registry: &mut MemoryRegistry, kind: &str, body: &Value) -> String {
    let (status, created) = send_json(registry, &format!("POST /v1/default/gov/{kind}"), body);
    assert_eq!(status, StatusCode::OK, "{created}");
    created["id"].as_str().unwrap().to_owned()
}

#[test]
fn clients_find_policies_among_the_values() {
    let mut registry = MemoryRegistry::default();
    let spec = json!({"maxAttempts": 3, "note": "yes"});
    let id = add(
        &mut registry,
        "retry",
        &json!({"name": "a", "selector": {"app": "shop"}, "spec": spec}),
    );
    let (_, value) = send_json(
        &mut registry,
        &format!("GET /v1/default/kie/kv/{id}"),
        &Value::Null,
    );
    assert_eq!(
        (&value["key"], &value["status"]),
        (&json!("servicecomb.retry.a"), &json!("enabled"))
    );
    assert_eq!(
        value["value"],
        json!("{\n  \"maxAttempts\": 3,\n  \"note\": \"yes\"\n}")
    );

    create(
        &mut registry,
        &json!({"key": "servicecomb.retry.b", "value": "maxAttempts: 2\nretryOnResponseStatus:\n- 500"}),
    );
    create(
        &mut registry,
        &json!({"key": "servicecomb.retry.c", "value": "no object"}),
    );
    let (_, policies) = send_json(&mut registry, "GET /v1/default/gov/retry", &Value::Null);
    let names: Vec<_> = policies
        .as_array()
        .unwrap()
        .iter()
        .map(|policy| &policy["name"])
        .collect();
    assert_eq!(
        (json!(names), &policies[0]["spec"]),
        (
            json!(["b", "a"]),
            &json!({"maxAttempts": 2, "retryOnResponseStatus": [500]})
        )
    );
    let (_, policies) = send_json(
        &mut registry,
        "GET /v1/default/gov/retry?app=shop&environment=all",
        &Value::Null,
    );
    assert_eq!(
        (policies.as_array().unwrap().len(), &policies[0]["spec"]),
        (1, &spec)
    );
}

#[test]
fn references_in_a_text_have_limits() {
    let rows = MemoryRegistry::default().store;
    let specification = |text: &str| {
        super::parse_spec(
            text,
            &mut Draft::new(&rows, &|_| None, 0).with_budget(WorkBudget::default()),
        )
    };
    assert!(specification("a: &x [1]\nb: R & D").is_some());
    assert!(specification("a: &x [1]\nb: [*x, *x]").is_some());
    let long = "x".repeat(100_000);
    assert!(specification(&format!("a: &x {long}\nb: [{}]", "*x,".repeat(100))).is_none());
    assert!(specification(r#"{"a": "R & D", "b": "*"}"#).is_some());
}

#[test]
fn a_match_group_has_policies_of_its_name() {
    let mut registry = MemoryRegistry::default();
    let selector = json!({"app": "shop", "environment": "production"});
    let matches = json!({"matches": [{"name": "all", "apiPath": {"prefix": "/"}}]});
    let group = add(
        &mut registry,
        "match-group",
        &json!({"name": "a", "selector": selector, "spec": matches}),
    );
    add(
        &mut registry,
        "retry",
        &json!({"name": "a", "selector": selector, "spec": {"maxAttempts": 1}}),
    );
    add(
        &mut registry,
        "bulkhead",
        &json!({"name": "b", "selector": selector, "spec": {"maxConcurrentCalls": 1}}),
    );
    let display = "GET /v1/default/gov/display?app=shop&environment=production";
    let (_, groups) = send_json(&mut registry, display, &Value::Null);
    assert_eq!(groups[0]["matchGroup"]["spec"]["alias"], "a");
    assert_eq!(
        (
            groups[0]["policies"].as_array().unwrap().len(),
            &groups[0]["policies"][0]["kind"]
        ),
        (1, &json!("retry"))
    );

    send(
        &mut registry,
        &format!("DELETE /v1/default/gov/match-group/{group}"),
        &Value::Null,
    );
    let (_, left) = send_json(&mut registry, "GET /v1/default/kie/kv", &Value::Null);
    assert_eq!(
        (&left["total"], &left["data"][0]["key"]),
        (&json!(1), &json!("servicecomb.bulkhead.b"))
    );
}

#[test]
fn a_match_group_needs_no_name() {
    let mut registry = MemoryRegistry::default();
    let id = add(
        &mut registry,
        "match-group",
        &json!({"spec": {"matches": [{"name": "all"}]}}),
    );
    let (_, group) = send_json(
        &mut registry,
        &format!("GET /v1/default/gov/match-group/{id}"),
        &Value::Null,
    );
    assert!(group["name"].as_str().unwrap().starts_with("scene-"));
    assert_eq!(group["spec"]["alias"], group["name"]);
    let unnamed = json!({"spec": {"maxAttempts": 1}});
    assert_eq!(
        send_json(&mut registry, "POST /v1/default/gov/retry", &unnamed).0,
        StatusCode::BAD_REQUEST
    );
}

#[test]
fn a_policy_is_found_only_under_its_kind() {
    let mut registry = MemoryRegistry::default();
    let id = add(
        &mut registry,
        "retry",
        &json!({"name": "a", "spec": {"maxAttempts": 1}}),
    );
    for line in ["GET", "DELETE"] {
        let (status, _) = send_json(
            &mut registry,
            &format!("{line} /v1/default/gov/bulkhead/{id}"),
            &Value::Null,
        );
        assert_eq!(status, StatusCode::NOT_FOUND);
    }
    let (status, _) = send_json(
        &mut registry,
        &format!("GET /v1/default/gov/unknown/{id}"),
        &Value::Null,
    );
    assert_eq!(status, StatusCode::BAD_REQUEST);
}

#[test]
fn a_list_that_is_over_its_budget_is_refused_and_not_shortened() {
    let mut registry = MemoryRegistry::default();
    let text = format!("a: &x {}\nb: [{}]", "x".repeat(20_000), "*x,".repeat(90));
    create(
        &mut registry,
        &json!({"key": "servicecomb.retry.a", "value": text}),
    );
    for (line, steps) in [
        ("GET /v1/default/gov/retry".to_owned(), 5 << 20),
        (
            format!(
                "GET /v1/default/kie/kv?key=wildcard({}b)",
                "*".repeat(4_000)
            ),
            10_000,
        ),
    ] {
        assert_eq!(
            send(&mut registry, &line, &Value::Null).status,
            StatusCode::OK
        );
        registry.budget_steps = Some(steps);
        assert_eq!(
            send(&mut registry, &line, &Value::Null).status,
            StatusCode::PAYLOAD_TOO_LARGE
        );
        registry.budget_steps = None;
    }
}
