//! The settings and access policies of workflows have their effect, or the resources are refused.

use std::time::Duration;

use callboard_policy::workflow::WorkflowOperation::{Activity, Get, Purge, Schedule};
use callboard_policy::workflow::{InvocationLimits, WorkflowRetention};

use super::safety_test::{read, read_files};
use super::*;

const POLICY: &str = "kind: WorkflowAccessPolicy
metadata: {name: orders}
scopes: [app]
spec:
  rules:
  - callers: [{appID: shop}]
    workflows: [{name: 'order*', operations: [schedule, get]}]
    activities: [{name: charge}]
";

#[test]
fn policies_allow_other_apps_only_what_one_of_their_rules_names() {
    let second = POLICY
        .replace("orders", "more")
        .replace("shop", "7")
        .replace("schedule, get", "purge");
    let access = read(POLICY, &second).unwrap().workflow_access;
    assert_eq!(access.names, ["orders", "more"]);
    for (caller, operation, name, is_allowed) in [
        ("shop", Schedule, "order-book", true),
        ("shop", Activity, "charge", true),
        ("7", Purge, "order", true),
        ("app", Purge, "refund", true),
        ("shop", Purge, "order", false),
        ("shop", Get, "refund", false),
        ("shop", Schedule, "charge", false),
        ("shop", Activity, "order", false),
        ("stranger", Get, "order", false),
    ] {
        assert_eq!(
            access.allows(caller, operation, name),
            is_allowed,
            "{caller} {operation:?} {name}"
        );
    }
}

#[test]
fn only_an_app_that_surely_has_no_policy_is_open() {
    let is_open = |read: Result<Resources, Error>| {
        read.unwrap()
            .workflow_access
            .allows("stranger", Get, "order")
    };
    assert!(is_open(read("# kind: WorkflowAccessPolicy", "")));
    assert!(is_open(read(&POLICY.replace("[app]", "[other]"), "")));
    assert!(!is_open(read(
        "kind: WorkflowAccessPolicy\nmetadata: {name: none}",
        ""
    )));
    let unreadable = vec![(PathBuf::from("a.yaml"), "permission denied".to_owned())];
    assert!(!is_open(read_files(
        &[],
        ResourceFiles {
            unreadable,
            ..ResourceFiles::default()
        }
    )));
}

#[test]
fn a_mistake_in_a_policy_is_an_error() {
    for (right, wrong) in [
        ("WorkflowAccessPolicy", "WorkflowPolicy"),
        ("kind: WorkflowAccessPolicy", ""),
        ("{name: orders}", "{name: orders"),
        ("{name: orders}", "{}"),
        ("scopes", "scope"),
        ("spec", "specs"),
        ("rules", "rule"),
        ("[{appID: shop}]", "[]"),
        ("appID: shop", "appID: shop, namespace: other"),
        ("order*", "order["),
        ("schedule, get", ""),
        ("get", "read"),
        ("get", "activity"),
        ("name: charge", "name: charge, action: deny"),
        (
            "name: charge",
            "name: charge, requires: [{eventType: event.raised, name: paid, appID: shop}]",
        ),
    ] {
        let text = POLICY.replace(right, wrong);
        let error = read(&text, "").expect_err(wrong).to_string();
        assert!(
            error.contains("a.yaml") && error.contains("WorkflowAccessPolicy"),
            "{error}"
        );
        assert!(read("", &text).is_err(), "{wrong}");
    }
    assert!(matches!(read(POLICY, POLICY), Err(Error::Duplicate { .. })));
}

#[test]
fn all_settings_are_read_and_a_specific_retention_wins() {
    let text = "spec:
      workflow:
        maxConcurrentWorkflowInvocations: -1
        maxConcurrentActivityInvocations: 2
        globalMaxConcurrentWorkflowInvocations: 3
        globalMaxConcurrentActivityInvocations: 4
        workflowConcurrencyLimits: [{name: a, maxConcurrent: 5}]
        activityConcurrencyLimits: [{name: a, maxConcurrent: 6}]
        stateRetentionPolicy: {anyTerminal: 1h, completed: 0s}";
    let settings = read("", text).unwrap().configuration.workflow;
    let named = |limit| BTreeMap::from([("a".to_owned(), limit)]);
    assert_eq!(
        settings.workflows,
        InvocationLimits {
            per_node: None,
            global: Some(3),
            by_name: named(5)
        }
    );
    assert_eq!(
        settings.activities,
        InvocationLimits {
            per_node: Some(2),
            global: Some(4),
            by_name: named(6)
        }
    );
    let hour = Some(Duration::from_secs(3_600));
    assert_eq!(
        settings.retention,
        WorkflowRetention {
            completed: Some(Duration::ZERO),
            failed: hour,
            terminated: hour
        }
    );
}

#[test]
fn a_setting_without_effect_is_an_error_that_names_it() {
    for (text, named) in [
        (
            "spec: {workflows: {maxConcurrentActivityInvocations: 1}}",
            "maxConcurrentActivityInvocations",
        ),
        (
            "spec: {workflow: , stateRetentionPolicy: {failed: 1h}}",
            "stateRetentionPolicy",
        ),
        (
            "workflow: {stateRetentionPolicy: {failed: 1h}}",
            "stateRetentionPolicy",
        ),
        (
            "spec: {workflow: {maxConcurrentActivities: 1}}",
            "maxConcurrentActivities",
        ),
        (
            "spec: {workflow: {stateRetentionPolicy: {anyTerminal: 0s, faild: 1h}}}",
            "faild",
        ),
        (
            "spec: {workflow: {stateRetentionPolicy: {failed: 7d}}}",
            "7d",
        ),
        (
            "spec: {workflow: {stateRetentionPolicy: {failed: -1h}}}",
            "-1h",
        ),
        (
            "spec: {workflow: {activityConcurrencyLimits: [{name: a}]}}",
            "maxConcurrent",
        ),
        (
            "spec: {features: [{name: WorkflowHistorySigning, enabled: true}]}",
            "WorkflowHistorySigning",
        ),
        (
            "spec: {features: [{name: WorkflowHistorySigning, enabled: 'true'}]}",
            "WorkflowHistorySigning",
        ),
    ] {
        let error = read("", text).expect_err(text).to_string();
        assert!(error.contains(named), "{error}");
    }
    assert!(
        read(
            "",
            "spec: {features: [{name: WorkflowHistorySigning, enabled: false}]}"
        )
        .is_ok()
    );
    let unused = read("kind: MCPServer\nmetadata: {name: tools}", "")
        .unwrap()
        .unused;
    assert!(unused[0].reason.contains("MCPServer are not supported"));
}
