//! The worker repeats failed tasks. The history must keep the marks by which it relates the
//! attempts.

use std::time::Duration;

use callboard_proto::taskhub::{
    TimerOriginActivityRetry, TimerOriginChildWorkflowRetry, timer_created_event,
};
use callboard_tests::workflows::{Program, Work, outline};
use serde_json::json;

use crate::stage::{HubStage, events_of, stage, stage_with};

const DELAY: Duration = Duration::from_millis(10);

#[tokio::test]
async fn the_node_does_not_repeat_a_failed_activity() {
    let HubStage { hub, worker, .. } = stage().await;
    hub.start("fail", "one-attempt", json!("no")).await.unwrap();
    assert_eq!(hub.failure("one-attempt").await, "no");
    assert_eq!(
        outline(&hub.history("one-attempt").await),
        "WS ES TS0 WS TF0 EC"
    );
    assert_eq!(worker.inputs("one-attempt"), ["no"]);
}

#[tokio::test]
async fn all_attempts_and_their_timers_have_one_task_execution_id() {
    let program = Program::default().workflow("insist", |flow, input| {
        flow.retry(Work::activity("fail", input), 3, DELAY)
    });
    let HubStage { hub, worker, .. } = stage_with(program).await;
    hub.start("insist", "three-attempts", json!("no"))
        .await
        .unwrap();
    assert_eq!(hub.failure("three-attempts").await, "no");
    let history = hub.history("three-attempts").await;
    let task_execution_id = events_of!(history, TaskScheduled)
        .remove(0)
        .task_execution_id;
    assert!(!task_execution_id.is_empty());
    let attempts = worker.activities_for("three-attempts");
    assert_eq!(
        Vec::from_iter(attempts.iter().map(|task| &task.task_execution_id)),
        [&task_execution_id; 3]
    );
    let origin = Some(timer_created_event::Origin::ActivityRetry(
        TimerOriginActivityRetry { task_execution_id },
    ));
    assert_eq!(
        Vec::from_iter(
            events_of!(history, TimerCreated)
                .iter()
                .map(|timer| &timer.origin)
        ),
        [&origin; 2]
    );
}

#[tokio::test]
async fn a_repeated_child_has_a_new_id_and_names_the_first() {
    let program = Program::default().workflow("delegate", |flow, input| {
        flow.retry(Work::child("fail", input), 2, DELAY)
    });
    let hub = &stage_with(program).await.hub;
    hub.start("delegate", "twice", json!("no")).await.unwrap();
    assert_eq!(hub.failure("twice").await, "no");
    let history = hub.history("twice").await;
    let children = events_of!(history, ChildWorkflowInstanceCreated);
    assert_eq!(
        Vec::from_iter(children.iter().map(|child| &child.instance_id)),
        ["twice:0000", "twice:0002"]
    );
    assert_eq!(
        children[1]
            .retry_parent_instance_info
            .as_ref()
            .unwrap()
            .instance_id,
        "twice:0000"
    );
    let origin = TimerOriginChildWorkflowRetry {
        instance_id: "twice:0000".into(),
    };
    assert_eq!(
        events_of!(history, TimerCreated)[0].origin,
        Some(timer_created_event::Origin::ChildWorkflowRetry(origin))
    );
}
