//! External events, and continue-as-new.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_proto::taskhub::{SendEventAction, WorkflowInstance, workflow_action};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Halt, Program, Work, decode, outline};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use crate::stage::{HOUR, HubStage, events_of, stage_with, wait_history, wait_reminders};

#[tokio::test]
async fn an_event_in_any_case_removes_the_timer_of_its_wait() {
    let program = Program::default().workflow("impatient", |flow, _| {
        let missed = flow.event_within("other", Duration::from_millis(10))?;
        let received = flow.event_within("MyEvent", Duration::from_millis(HOUR))?;
        flow.event("go")?;
        Ok(json!([missed, received]))
    });
    let HubStage { node, hub, .. } = stage_with(program).await;
    hub.start("impatient", "impatient", Value::Null)
        .await
        .unwrap();
    wait_history(hub, "impatient", "timer1").await;
    wait_reminders(node, "impatient", 1).await;
    hub.raise("impatient", "MYEVENT", json!(1)).await.unwrap();
    wait_reminders(node, "impatient", 0).await;
    hub.raise("impatient", "go", Value::Null).await.unwrap();
    assert_eq!(hub.output("impatient").await, json!([null, 1]));
}

#[tokio::test]
async fn equal_events_at_the_same_time_all_arrive() {
    let program = Program::default().workflow("collect", |flow, _| {
        (0..20).map(|_| flow.event("item")).collect()
    });
    let hub = &stage_with(program).await.hub;
    hub.start("collect", "collector", Value::Null)
        .await
        .unwrap();
    try_join_all((0..20).map(|_| hub.raise("collector", "item", json!(1))))
        .await
        .unwrap();
    assert_eq!(hub.output("collector").await, json!(vec![1; 20]));
}

#[tokio::test]
async fn a_workflow_sends_an_event_to_another_instance() {
    let program = Program::default().workflow("send", |flow, nothing| {
        let instance = Some(WorkflowInstance {
            instance_id: "addressee".into(),
            execution_id: None,
        });
        let event = SendEventAction {
            instance,
            name: "go".into(),
            data: Some("5".into()),
        };
        flow.act(workflow_action::WorkflowActionType::SendEvent(event));
        Ok(nothing)
    });
    let hub = &stage_with(program).await.hub;
    hub.start("wait", "addressee", Value::Null).await.unwrap();
    hub.run("send", "sender", Value::Null).await;
    assert_eq!(hub.output("addressee").await, 5);
}

#[tokio::test]
async fn each_execution_has_a_new_input_and_history_and_the_same_parent() {
    let program =
        Program::default().workflow("count", |flow, input| match input.as_u64().unwrap() {
            0..2 => flow
                .call("increment", input)
                .and_then(|next| flow.continue_as_new(next)),
            number @ 2..25 => flow.continue_as_new(json!(number + 1)),
            25.. => Ok(input),
        });
    let HubStage { hub, worker, .. } = stage_with(program).await;
    assert_eq!(
        hub.run(
            "parent",
            "counted",
            json!({"name": "count", "input": 0, "id": "counter"})
        )
        .await,
        25
    );
    assert_eq!(worker.inputs("counter"), [0, 1]);
    assert_eq!(decode(&hub.state("counter").await.input), 25);
    assert_eq!(outline(&hub.history("counter").await), "WS ES EC");
    let turns = worker
        .turns()
        .into_iter()
        .filter(|turn| turn.instance_id == "counter");
    assert_eq!(
        BTreeSet::from_iter(turns.map(|turn| turn.execution_id)).len(),
        26
    );
}

/// Each execution gives its child the same id.
#[tokio::test]
async fn each_execution_runs_its_own_child() {
    let program = Program::default().workflow("generations", |flow, input| {
        let next = flow.run(Work::child(
            "call",
            json!({"name": "increment", "input": input}),
        ))?;
        if next == 5 {
            Ok(next)
        } else {
            flow.continue_as_new(next)
        }
    });
    assert_eq!(
        stage_with(program)
            .await
            .hub
            .run("generations", "generations", json!(0))
            .await,
        5
    );
}

#[tokio::test]
async fn early_events_reach_the_next_execution_only_if_the_worker_keeps_them() {
    let program = Program::default().workflow("carry", |flow, keeps| {
        let Some(keeps_events) = keeps.as_bool() else {
            return flow.event("end");
        };
        flow.event("go")?;
        Err(Halt::ContinuedAsNew {
            input: Value::Null,
            keeps_events,
        })
    });
    let hub = &stage_with(program).await.hub;
    for (id, keeps, expected) in [
        ("carried", true, &["a1", "b1", "g1", "end"][..]),
        ("dropped", false, &["end"]),
    ] {
        hub.start("carry", id, json!(keeps)).await.unwrap();
        for name in ["a1", "b1", "g1", "go"] {
            hub.raise(id, name, Value::Null).await.unwrap();
        }
        eventually(TIMEOUT, "it has continued", async || {
            hub.state(id).await.input.is_none().then_some(())
        })
        .await;
        hub.raise(id, "end", Value::Null).await.unwrap();
        hub.output(id).await;
        let raised = events_of!(hub.history(id).await, EventRaised);
        assert_eq!(
            Vec::from_iter(raised.iter().map(|event| &*event.name)),
            expected
        );
    }
}

#[tokio::test]
async fn no_event_is_lost_between_two_executions() {
    let program = Program::default().workflow("append", |flow, list| {
        let mut list = list.as_array().cloned().unwrap_or_default();
        list.push(flow.event("item")?);
        if list.len() == 30 {
            Ok(list.into())
        } else {
            flow.continue_as_new(list.into())
        }
    });
    let hub = &stage_with(program).await.hub;
    hub.start("append", "appender", Value::Null).await.unwrap();
    for number in 0..30 {
        hub.raise("appender", "item", json!(number)).await.unwrap();
    }
    assert_eq!(hub.output("appender").await, Value::from_iter(0..30));
}
