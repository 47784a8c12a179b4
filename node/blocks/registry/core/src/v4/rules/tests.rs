//! Which access rules a service can have.

use serde_json::{Value, json};

use super::*;
use crate::v4::test_client::TestClient;

const NONE: Value = Value::Null;

fn rule(rule_type: &str, attribute: &str, pattern: &str) -> Value {
    json!({ "ruleType": rule_type, "attribute": attribute, "pattern": pattern })
}

#[test]
fn rules_are_checked() {
    let long = "x".repeat(65);
    for (rule_type, attribute, pattern, valid) in [
        ("WHITE", "ServiceName", "Test*", true),
        ("BLACK", "serviceId", "a", true),
        ("WHITE", "tag_123", "aaa", true),
        ("WHITE", "tag_", "a", false),
        ("WHITE", "tag_@34", "a", false),
        ("WHITE", &format!("tag_{long}"), "a", false),
        ("WHITE", "xxx", "a", false),
        ("WHITE", "", "a", false),
        ("GREY", "Level", "a", false),
        ("", "Level", "a", false),
        ("WHITE", "Level", "", false),
        ("WHITE", "Level", &long, false),
        ("WHITE", "Level", "(", false),
        ("WHITE", "Level", "((a{99}){99}){99}", false),
    ] {
        let rule = serde_json::from_value(rule(rule_type, attribute, pattern)).unwrap();
        assert_eq!(validate_rule(&rule).is_ok(), valid, "{rule:?}");
    }
}

#[test]
fn rules_of_a_service_have_one_type_and_no_duplicates() {
    let mut client = TestClient::default();
    client.registry.settings.quotas.rules = 3;
    let rules = format!("microservices/{}/rules", client.create("one", "1.0.0"));
    let add = format!("POST {rules}");
    let list = |rules: &[Value]| json!({ "rules": rules });
    let black = |pattern| rule("BLACK", "Version", pattern);
    let mixed = list(&[black("1"), rule("WHITE", "Version", "2")]);
    assert_eq!(client.expect_refusal(&add, &mixed), "400020");
    let added = client.expect_ok(&add, &list(&[black("1"), black("2"), black("1")]));
    let [one, other] = [0, 1].map(|at| added["RuleIds"][at].as_str().unwrap().to_owned());
    assert_eq!(
        client.expect_ok(&add, &list(&[rule("BLACK", "version", "2")])),
        json!({})
    );
    assert_eq!(
        client.expect_refusal(&add, &list(&[rule("WHITE", "Level", "a")])),
        "400020"
    );
    assert_eq!(
        client.expect_refusal(&add, &list(&[black("3"), black("4")])),
        "400100"
    );
    assert_eq!(
        client.expect_refusal(&add, &list(&["3", "4", "5", "6"].map(black))),
        "400001"
    );

    assert_eq!(
        client.expect_refusal(
            &format!("PUT {rules}/{one}"),
            &rule("WHITE", "Version", "1")
        ),
        "400021"
    );
    assert_eq!(
        client.expect_refusal(&format!("PUT {rules}/{one}"), &black("2")),
        "400019"
    );
    assert_eq!(
        client.expect_refusal(&format!("PUT {rules}/none"), &black("1")),
        "400022"
    );
    client.expect_ok(&format!("PUT {rules}/{one}"), &black("7"));
    assert_eq!(
        client.expect_refusal(&format!("DELETE {rules}/{one},none"), &NONE),
        "400022"
    );
    let patterns = |response: Value| {
        let rules = response["rules"].as_array().cloned().unwrap_or_default();
        let mut patterns: Vec<_> = rules
            .iter()
            .map(|rule| rule["pattern"].as_str().unwrap().to_owned())
            .collect();
        patterns.sort();
        patterns
    };
    assert_eq!(
        patterns(client.expect_ok(&format!("GET {rules}"), &NONE)),
        ["2", "7"]
    );
    client.expect_ok(&format!("DELETE {rules}/{one},{other}"), &NONE);
    assert_eq!(client.expect_ok(&format!("GET {rules}"), &NONE), json!({}));
}
