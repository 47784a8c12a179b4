//! Which calls an owner decodes, and which of them a sidecar may send.

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    EventRaisedEvent, ExecutionStartedEvent, HistoryEvent, PropagatedHistory, TaskRouter,
    TaskScheduledEvent, TraceContext,
};
use callboard_workflow_core::limits::MAX_EVENTS;
use callboard_workflow_core::requests::{InstanceRerun, InstanceStart, RetentionTimes};

use super::*;
use crate::senders::tests::dev_blog;

fn call(namespace: &str, app: &str, request: WorkflowOwnerRequest) -> InstanceCall {
    InstanceCall {
        namespace: namespace.to_owned(),
        app: app.to_owned(),
        id: "order".to_owned(),
        request: Some(request),
    }
}

fn change_call(change: InstanceChange) -> InstanceCall {
    call(
        "dev",
        "shop",
        WorkflowOwnerRequest::Change(Box::new(change)),
    )
}

/// Whether the sidecar of `dev/blog` may make this change at `dev/shop`.
fn allows(change: InstanceChange) -> bool {
    may_call(&change_call(change), &dev_blog())
}

fn raise() -> InstanceChange {
    InstanceChange::new(1, InstanceOperation::Raise(EventRaisedEvent::default()))
}

fn start(start: InstanceStart) -> InstanceChange {
    InstanceChange::new(1, InstanceOperation::Start(Box::new(start)))
}

fn rerun(events: Vec<HistoryEvent>) -> InstanceChange {
    let rerun = InstanceRerun {
        events,
        ..InstanceRerun::default()
    };
    InstanceChange::new(1, InstanceOperation::Rerun(rerun))
}

fn child_start() -> ExecutionStartedEvent {
    ExecutionStartedEvent {
        parent_instance: Some(Default::default()),
        ..ExecutionStartedEvent::default()
    }
}

/// An activity that `app` has scheduled.
fn task(app: &str) -> HistoryEvent {
    let scheduled = TaskScheduledEvent {
        name: "ship".to_owned(),
        input: Some("tea".to_owned()),
        task_execution_id: "1".to_owned(),
        parent_trace_context: Some(TraceContext::default()),
        ..TaskScheduledEvent::default()
    };
    let router = TaskRouter {
        source_app_id: app.to_owned(),
        ..TaskRouter::default()
    };

    HistoryEvent {
        event_id: 1,
        timestamp: Some(callboard_proto::Timestamp {
            seconds: 1,
            nanos: 1,
        }),
        router: Some(router),
        event_type: Some(EventType::TaskScheduled(scheduled)),
    }
}

#[test]
fn a_sidecar_reaches_only_valid_keys_of_its_namespace() {
    let may_read = |namespace, app| {
        let rows = call(namespace, app, WorkflowOwnerRequest::Rows(()));
        may_call(&rows, &dev_blog())
    };

    assert!(may_read("dev", "blog"));
    assert!(may_read("dev", "shop"));
    assert!(!may_read("prod", "blog"));
    assert!(!may_read("dev", "shop\0"));
}

#[test]
fn a_sidecar_is_no_operator_and_sets_only_the_retention_of_its_app() {
    assert!(allows(raise()));
    assert!(!allows(InstanceChange {
        is_from_operator: true,
        ..raise()
    }));
    assert!(!allows(InstanceChange {
        termination: Some(Box::new(raise())),
        ..raise()
    }));

    let with_retention = InstanceChange {
        retention: Some(RetentionTimes::default()),
        ..raise()
    };
    assert!(may_change(&with_retention, "blog", &dev_blog()));
    assert!(!allows(with_retention));
}

#[test]
fn a_sidecar_does_not_start_an_instance_in_the_name_of_another_one() {
    assert!(allows(start(InstanceStart::default())));

    let mut forged = vec![InstanceStart::default(); 3];
    forged[0].event = child_start();
    forged[1].propagated = Some(PropagatedHistory::default());
    forged[2].is_from_workflow = true;
    assert!(!forged.into_iter().map(start).any(allows));
}

#[test]
fn a_rerun_has_only_tasks_of_its_app_and_no_parent() {
    let as_child = HistoryEvent {
        event_type: Some(EventType::ExecutionStarted(child_start())),
        ..HistoryEvent::default()
    };

    assert!(allows(rerun(vec![task("shop")])));
    assert!(!allows(rerun(vec![task("shop"), task("bank")])));
    assert!(!allows(rerun(vec![as_child, task("shop")])));
}

#[test]
fn a_sidecar_reports_only_the_activities_of_its_app() {
    for (app, child_id, is_allowed) in [
        ("blog", None, true),
        ("shop", None, false),
        ("blog", Some("child".to_owned()), false),
    ] {
        let result = TaskResult {
            app: app.to_owned(),
            child_id,
            ..TaskResult::default()
        };
        let finish = InstanceChange::new(1, InstanceOperation::Finish(result.clone()));
        assert_eq!(allows(finish), is_allowed, "{result:?}");

        let declined = Box::new(DeclinedActivity {
            result,
            ..DeclinedActivity::default()
        });
        let decline = call("dev", "shop", WorkflowOwnerRequest::Decline(declined));
        assert_eq!(may_call(&decline, &dev_blog()), is_allowed);
    }
}

fn is_decoded(call: &[u8]) -> bool {
    let decoded: InstanceCall = InstanceBodies::decode(call.to_vec().into()).unwrap();
    decoded.request.is_some()
}

#[test]
fn the_rerun_of_the_longest_history_is_decoded() {
    let longest = change_call(rerun(vec![task("shop"); MAX_EVENTS]));
    assert!(is_decoded(&longest.encode_to_vec()));
}

#[test]
fn a_call_that_would_fill_the_memory_is_not_decoded() {
    let propagated = PropagatedHistory {
        chunks: vec![Default::default(); 1_000],
        ..PropagatedHistory::default()
    };
    let chunks = start(InstanceStart {
        propagated: Some(propagated),
        ..InstanceStart::default()
    });
    let events = rerun(vec![HistoryEvent::default(); 1_000]);
    let nested = InstanceChange {
        termination: Some(Box::new(events.clone())),
        ..raise()
    };

    for change in [chunks, events, nested] {
        // The decoder merges repeated messages, and appends their lists.
        let encoded = change_call(change).encode_to_vec();
        assert!(is_decoded(&encoded));
        assert!(!is_decoded(&encoded.repeat(2_000)));
    }
}
