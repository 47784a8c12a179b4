//! Which clients wait for a change, and what ends their wait.

use http::StatusCode;
use serde_json::{Value, json};

use super::*;
use crate::kie::test_client::{create, request, send};
use crate::memory::MemoryRegistry;

fn plan(registry: &MemoryRegistry, query: &str) -> Option<PollWait> {
    plan_poll(
        &request(&format!("GET /v1/default/kie/kv?{query}"), &Value::Null),
        &registry.store,
    )
}

#[test]
fn only_a_client_that_is_up_to_date_waits() {
    let mut registry = MemoryRegistry::default();
    create(&mut registry, &json!({"key": "a"}));
    assert_eq!(
        plan(&registry, "revision=2&wait=20s").unwrap().timeout,
        Duration::from_secs(20)
    );
    assert!(plan(&registry, "wait=20s").is_some());
    for now in [
        "",
        "revision=2",
        "revision=1&wait=20s",
        "revision=-1&wait=20s",
        "revision=2&wait=x",
        "wait=6m",
    ] {
        assert!(plan(&registry, now).is_none(), "{now}");
    }
    let other = request("GET /v1/default/kie/track?wait=20s", &Value::Null);
    assert!(plan_poll(&other, &registry.store).is_none());
}

#[test]
fn a_wait_ends_with_a_change_that_has_the_labels() {
    let mut registry = MemoryRegistry::default();
    let id = create(
        &mut registry,
        &json!({"key": "a", "labels": {"app": "shop"}}),
    );
    let app = plan(&registry, "wait=20s&label=app:shop").unwrap();
    let exact = plan(&registry, "wait=20s&label=app:shop&match=exact").unwrap();
    let mut ended = |line: &str, body: Value| {
        let changes = registry.run(&request(line, &body)).1;
        assert!(!changes.is_empty(), "{line}");
        (
            changes.iter().any(|change| app.is_ended_by(change)),
            changes.iter().any(|change| exact.is_ended_by(change)),
        )
    };
    let new = |labels: Value| json!({"key": "b", "labels": labels});
    assert_eq!(
        ended("POST /v1/default/kie/kv", new(json!({"app": "other"}))),
        (false, false)
    );
    assert_eq!(
        ended("POST /v1/other/kie/kv", new(json!({"app": "shop"}))),
        (false, false)
    );
    assert_eq!(
        ended(
            "POST /v1/default/kie/kv",
            new(json!({"app": "shop", "version": "1"}))
        ),
        (true, false)
    );
    assert_eq!(
        ended(
            &format!("PUT /v1/default/kie/kv/{id}"),
            json!({"value": "2"})
        ),
        (true, true)
    );
    assert_eq!(
        ended(&format!("DELETE /v1/default/kie/kv/{id}"), Value::Null),
        (true, true)
    );
}

#[test]
fn after_the_wait_the_answer_says_whether_there_was_a_change() {
    let mut registry = MemoryRegistry::default();
    let wait = plan(&registry, "wait=20s").unwrap();
    assert_eq!(
        registry.run(&wait.follow_up).0.status,
        StatusCode::NOT_MODIFIED
    );
    send(
        &mut registry,
        "POST /v1/default/kie/kv",
        &json!({"key": "a"}),
    );
    assert_eq!(registry.run(&wait.follow_up).0.status, StatusCode::OK);
}
