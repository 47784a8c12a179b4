//! A new instance goes on from an event of one that has ended.

use std::time::Duration;

use callboard_proto::taskhub::RerunWorkflowFromEventRequest;
use callboard_tests::workflows::{Program, TaskHub, Work, encode};
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::stage::{HOUR, HubStage, events_of, expect_refusal, stage, stage_with};

async fn rerun(
    hub: &TaskHub,
    source: &str,
    event_id: u32,
    target: &str,
    input: Value,
) -> Result<(), Status> {
    let request = RerunWorkflowFromEventRequest {
        source_instance_id: source.into(),
        event_id,
        new_instance_id: Some(target.into()),
        overwrite_input: !input.is_null(),
        input: encode(&input),
        ..Default::default()
    };
    assert_eq!(
        hub.raw()
            .rerun_workflow_from_event(request)
            .await?
            .into_inner()
            .new_instance_id,
        target
    );
    Ok(())
}

#[tokio::test]
async fn a_rerun_needs_an_ended_source_an_event_of_a_task_and_a_new_id() {
    let hub = &stage().await.hub;
    hub.start("sleep", "unfinished", json!(HOUR)).await.unwrap();
    hub.run("parent", "finished", json!({"name": "chain", "input": 1}))
        .await;
    for (source, event, target, code, text) in [
        (
            "unfinished",
            0,
            "copy",
            Code::InvalidArgument,
            "'unfinished' is not in a terminal state",
        ),
        (
            "absent",
            0,
            "copy",
            Code::NotFound,
            "workflow instance does not exist with ID 'absent'",
        ),
        (
            "finished",
            9,
            "copy",
            Code::NotFound,
            "does not have history event with ID '9'",
        ),
        (
            "finished",
            1,
            "copy",
            Code::NotFound,
            "with ID '1' is not an event that can be rerun",
        ),
        (
            "finished",
            0,
            "unfinished",
            Code::AlreadyExists,
            "workflow 'unfinished' has already been created",
        ),
        (
            "finished",
            0,
            "finished:0000",
            Code::AlreadyExists,
            "workflow 'finished:0000' has already been created",
        ),
        (
            "finished",
            0,
            "finished",
            Code::InvalidArgument,
            "must be different from the original instance ID",
        ),
        (
            "finished:0000",
            0,
            "copy",
            Code::InvalidArgument,
            "cannot rerun from child-workflows",
        ),
    ] {
        assert_eq!(
            expect_refusal(rerun(hub, source, event, target, Value::Null).await, text),
            code,
            "{text}"
        );
    }
    assert_eq!(hub.get("copy").await.unwrap(), None);
}

#[tokio::test]
async fn a_rerun_repeats_what_was_unfinished_at_its_event() {
    let program = Program::default().workflow("two-waves", |flow, _| {
        flow.all((0..3).map(|number| Work::activity("echo", json!(number))))?;
        flow.all((3..8).map(|number| Work::activity("echo", json!(number))))
    });
    let HubStage { hub, worker, .. } = stage_with(program).await;
    let second_wave = hub.run("two-waves", "waves", Value::Null).await;
    for (event, id) in [(3, "waves-from-3"), (4, "waves-from-4")] {
        rerun(hub, "waves", event, id, Value::Null).await.unwrap();
        assert_eq!(hub.output(id).await, second_wave);
        let mut inputs = worker.inputs(id);
        inputs.sort_by_key(Value::as_u64);
        assert_eq!(inputs, [3, 4, 5, 6, 7]);
        let repeated = events_of!(hub.history(id).await, TaskScheduled).remove(event as usize);
        assert_eq!(
            repeated.rerun_parent_instance_info.unwrap().instance_id,
            "waves"
        );
    }
}

#[tokio::test]
async fn the_child_of_a_rerun_replaces_no_other_instance() {
    let program = Program::default().workflow("one-child", |flow, input| {
        flow.run(Work::child("echo", input))
    });
    let hub = &stage_with(program).await.hub;
    assert_eq!(hub.run("one-child", "source", json!(1)).await, 1);
    assert_eq!(
        hub.run("echo", "copy:0000", json!("unrelated")).await,
        "unrelated"
    );

    rerun(hub, "source", 0, "copy", Value::Null).await.unwrap();

    let failure = hub.failure("copy").await;
    assert!(failure.contains("already exists"), "{failure}");
    assert_eq!(hub.output("copy:0000").await, "unrelated");
}

#[tokio::test]
async fn a_rerun_may_give_a_new_input_to_an_activity_or_a_child_but_not_to_a_timer() {
    let program = Program::default().workflow("each-kind", |flow, input| {
        let number = flow.call("increment", input)?;
        flow.sleep(Duration::from_millis(1))?;
        flow.run(Work::child("echo", number))
    });
    let hub = &stage_with(program).await.hub;
    assert_eq!(hub.run("each-kind", "kinds", json!(1)).await, 2);
    let timer = rerun(hub, "kinds", 1, "kinds-1", json!(10)).await;
    assert_eq!(
        expect_refusal(timer, "cannot write input to timer event '1'"),
        Code::InvalidArgument
    );
    for (event, input, output) in [(0, json!(10), 11), (1, Value::Null, 2), (2, json!(10), 10)] {
        let id = format!("kinds-{event}");
        rerun(hub, "kinds", event, &id, input).await.unwrap();
        assert_eq!(hub.output(&id).await, output);
    }
    assert_eq!(hub.output("kinds").await, 2);
}
