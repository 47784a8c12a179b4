//! What the log of polls keeps and shows.

use serde_json::json;

use super::*;
use crate::kie::test_client::{create, request, send_json};
use crate::memory::MemoryRegistry;

fn poll(registry: &mut MemoryRegistry, session: &str, query: &str) {
    let mut poll = request(&format!("GET /v1/default/kie/kv?{query}"), &Value::Null);
    poll.headers
        .insert("x-session-id", session.parse().unwrap());
    registry.run(&poll);
}

fn tracked(registry: &mut MemoryRegistry, query: &str) -> Value {
    send_json(
        registry,
        &format!("GET /v1/default/kie/track?{query}"),
        &Value::Null,
    )
    .1
}

#[test]
fn a_session_that_is_up_to_date_still_has_its_values() {
    let mut registry = MemoryRegistry::default();
    create(&mut registry, &json!({"key": "a"}));
    poll(&mut registry, "s1", "");
    poll(&mut registry, "s1", "revision=2");
    let polls = tracked(&mut registry, "");
    assert_eq!(polls["total"], 1);
    let poll = &polls["data"][0];
    assert_eq!(
        (
            &poll["response_code"],
            &poll["revision"],
            &poll["kv"][0]["key"]
        ),
        (&json!(304), &json!("2"), &json!("a"))
    );
    assert_eq!(poll["timestamp"], "2023-11-14T22:13:20Z");
}

#[test]
fn polls_are_found_by_session() {
    let mut registry = MemoryRegistry::default();
    poll(&mut registry, "s1", "");
    poll(&mut registry, "s1", "label=app:a");
    poll(&mut registry, "s2", "");
    send_json(&mut registry, "GET /v1/default/kie/kv", &Value::Null);
    assert_eq!(tracked(&mut registry, "")["total"], 3);
    assert_eq!(tracked(&mut registry, "sessionId=s1")["total"], 2);
    assert_eq!(
        send_json(&mut registry, "GET /v1/other/kie/track", &Value::Null).1,
        json!({"data": [], "total": 0})
    );
}

#[test]
fn the_log_is_bounded() {
    let mut registry = MemoryRegistry::default();
    for session in 0..=MAX_POLLS {
        poll(&mut registry, &session.to_string(), "");
    }
    assert_eq!(registry.polls.polls.len(), MAX_POLLS);
    assert_eq!(
        registry.polls.bytes,
        registry
            .polls
            .polls
            .iter()
            .map(TrackedPoll::size)
            .sum::<usize>()
    );

    let mut registry = MemoryRegistry::default();
    create(
        &mut registry,
        &json!({"key": "a", "value": "x".repeat(MAX_RESPONSE - 1_000)}),
    );
    for session in 0..70 {
        poll(&mut registry, &session.to_string(), "");
    }
    assert!(
        (60..70).contains(&registry.polls.polls.len()),
        "{}",
        registry.polls.polls.len()
    );
    assert!(registry.polls.bytes <= MAX_BYTES);
}
