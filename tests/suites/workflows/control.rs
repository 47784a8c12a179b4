//! Suspend, resume, terminate and purge, and what they do to timers and children.

use std::time::{Duration, SystemTime};

use callboard_proto::taskhub::{
    CreateDetachedWorkflowAction, OrchestrationStatus, PurgeInstancesRequest, TerminateRequest,
    workflow_action,
};
use callboard_tests::grpc::{self, runtime};
use callboard_tests::node::Setup;
use callboard_tests::wait::{Gate, TIMEOUT, eventually, stays};
use callboard_tests::workflows::{Halt, Program, TaskHub, Work, decode, outline};
use serde_json::{Value, json};

use crate::stage::{
    API, HOUR, HubStage, dedicated_node, expect_refusal, stage, stage_with, stored_rows,
    wait_history, wait_reminders,
};

#[tokio::test]
async fn a_suspended_instance_keeps_its_events_until_it_resumes() {
    let hub = &stage().await.hub;
    hub.start("wait", "paused", Value::Null).await.unwrap();
    hub.suspend("paused").await.unwrap();
    assert_eq!(
        hub.state("paused").await.workflow_status(),
        OrchestrationStatus::Suspended
    );
    hub.resume("paused").await.unwrap();
    assert_eq!(
        hub.state("paused").await.workflow_status(),
        OrchestrationStatus::Running
    );

    // One resume undoes both.
    hub.suspend("paused").await.unwrap();
    hub.suspend("paused").await.unwrap();
    hub.raise("paused", "go", json!(1)).await.unwrap();
    stays_suspended(hub, "paused").await;
    hub.resume("paused").await.unwrap();
    assert_eq!(hub.output("paused").await, 1);
}

#[tokio::test]
async fn a_result_and_a_timer_take_effect_at_the_resume() {
    static GATE: Gate = Gate::closed();
    let program =
        Program::default()
            .gated("slow-step", &GATE)
            .workflow("interrupted", |flow, input| {
                let step = flow.begin(Work::activity("slow-step", input));
                flow.sleep(Duration::from_millis(200))?;
                let number = flow.wait(step)?;
                flow.call("increment", number)
            });
    let HubStage { hub, worker, .. } = stage_with(program).await;
    hub.start("interrupted", "interrupted", json!(1))
        .await
        .unwrap();
    worker.wait_activities("interrupted", 1).await;
    hub.suspend("interrupted").await.unwrap();
    GATE.open();
    stays_suspended(hub, "interrupted").await;
    assert_eq!(worker.inputs("interrupted").len(), 1);
    hub.resume("interrupted").await.unwrap();
    assert_eq!(hub.output("interrupted").await, 2);
}

async fn stays_suspended(hub: &TaskHub, id: &str) {
    let status = async || hub.state(id).await.workflow_status();
    stays(
        Duration::from_millis(300),
        "the status",
        OrchestrationStatus::Suspended,
        status,
    )
    .await;
}

#[tokio::test]
async fn the_runtime_service_starts_pauses_resumes_and_raises() {
    const ID: &str = "approval";
    let program = Program::default().workflow(ID, |flow, input| {
        flow.call("echo", input)?;
        let approval = flow.event("go")?;
        flow.call("echo", approval)
    });
    let HubStage { node, hub, worker } = stage_with(program).await;
    let mut client = grpc::client(node).await;
    let start = runtime::StartWorkflowRequest {
        instance_id: ID.into(),
        workflow_name: ID.into(),
        input: "1".into(),
        ..Default::default()
    };
    assert_eq!(
        client
            .start_workflow_beta1(start)
            .await
            .unwrap()
            .into_inner()
            .instance_id,
        ID
    );
    wait_history(hub, ID, "TC0").await;
    let pause = runtime::PauseWorkflowRequest {
        instance_id: ID.into(),
        ..Default::default()
    };
    client.pause_workflow_beta1(pause).await.unwrap();
    hub.wait_status(ID, OrchestrationStatus::Suspended).await;
    let resume = runtime::ResumeWorkflowRequest {
        instance_id: ID.into(),
        ..Default::default()
    };
    client.resume_workflow_beta1(resume).await.unwrap();
    hub.wait_status(ID, OrchestrationStatus::Running).await;
    assert_eq!(worker.inputs(ID), [1]);
    let raise = runtime::RaiseEventWorkflowRequest {
        instance_id: ID.into(),
        event_name: "go".into(),
        event_data: "2".into(),
        ..Default::default()
    };
    client.raise_event_workflow_beta1(raise).await.unwrap();
    assert_eq!(hub.output(ID).await, 2);
    assert_eq!(worker.inputs(ID), [1, 2]);
}

#[tokio::test]
async fn a_resume_does_not_bring_a_timer_forward() {
    let hub = &stage().await.hub;
    let begun = SystemTime::now();
    hub.start("sleep", "resumed-early", json!(1_500))
        .await
        .unwrap();
    hub.suspend("resumed-early").await.unwrap();
    hub.resume("resumed-early").await.unwrap();
    hub.output("resumed-early").await;
    assert!(begun.elapsed().unwrap() >= Duration::from_millis(1_500));
}

#[tokio::test]
async fn a_short_timer_is_never_early() {
    let program = Program::default().workflow("short-timers", |flow, _| {
        for duration in [0, 1, 999_999, 1_500_001, 250_000_000].map(Duration::from_nanos) {
            let due = flow.now() + duration;
            flow.sleep(duration)?;
            if flow.now().min(SystemTime::now()) < due {
                return Err(Halt::failed(format!("the timer of {duration:?} is early")));
            }
        }
        Ok(json!("in time"))
    });
    assert_eq!(
        stage_with(program)
            .await
            .hub
            .run("short-timers", "short-timers", Value::Null)
            .await,
        "in time"
    );
}

#[tokio::test]
async fn a_terminate_does_not_wait_for_an_activity() {
    static GATE: Gate = Gate::closed();
    let HubStage { node, hub, worker } =
        stage_with(Program::default().gated("endless", &GATE)).await;
    hub.start("call", "at-work", json!({"name": "endless"}))
        .await
        .unwrap();
    worker.wait_activities("at-work", 1).await;
    assert_eq!(
        node.post(&format!("{API}/at-work/terminate"))
            .send()
            .await
            .expect(202)
            .json(),
        json!({})
    );
    assert_eq!(
        hub.wait_ended("at-work").await.workflow_status(),
        OrchestrationStatus::Terminated
    );
    GATE.open();
}

#[tokio::test]
async fn nothing_changes_an_instance_that_has_ended() {
    let HubStage { node, hub, .. } = stage().await;
    hub.run("echo", "over", json!(1)).await;
    let before = hub.state("over").await;
    hub.terminate("over").await.unwrap();
    let terminate = runtime::TerminateWorkflowRequest {
        instance_id: "over".into(),
        ..Default::default()
    };
    grpc::client(node)
        .await
        .terminate_workflow_beta1(terminate)
        .await
        .unwrap();
    node.post(&format!("{API}/over/terminate"))
        .send()
        .await
        .expect(202);
    hub.raise("over", "go", Value::Null).await.unwrap();
    hub.suspend("over").await.unwrap();
    hub.resume("over").await.unwrap();
    assert_eq!(hub.state("over").await, before);
    assert_eq!(outline(&hub.history("over").await), "WS ES EC");
}

#[tokio::test]
async fn a_terminate_sets_the_output_and_removes_the_timers() {
    let HubStage { node, hub, .. } = stage().await;
    hub.start("sleep", "long-sleep", json!(HOUR)).await.unwrap();
    wait_reminders(node, "long-sleep", 1).await;
    let terminate = TerminateRequest {
        instance_id: "long-sleep".into(),
        output: Some("7".into()),
        ..Default::default()
    };
    hub.raw().terminate_instance(terminate).await.unwrap();
    let state = hub.state("long-sleep").await;
    assert_eq!(
        (state.workflow_status(), decode(&state.output)),
        (OrchestrationStatus::Terminated, json!(7))
    );
    wait_reminders(node, "long-sleep", 0).await;
}

#[tokio::test]
async fn terminate_and_purge_reach_all_levels_of_children() {
    let program = Program::default().workflow("binary-tree", |flow, depth| match depth.as_u64() {
        Some(depth @ 1..) => flow.all(vec![Work::child("binary-tree", json!(depth - 1)); 2]),
        Some(0) | None => flow
            .sleep(Duration::from_millis(HOUR))
            .and_then(|nothing| flow.call("echo", nothing)),
    });
    let HubStage { node, hub, worker } = stage_with(program).await;
    hub.start("binary-tree", "oak", json!(2)).await.unwrap();
    let ids = [
        "oak",
        "oak:0000",
        "oak:0001",
        "oak:0000:0000",
        "oak:0000:0001",
        "oak:0001:0000",
        "oak:0001:0001",
    ];
    for id in ids {
        hub.wait_status(id, OrchestrationStatus::Running).await;
    }
    wait_reminders(node, "oak", 4).await;
    node.post(&format!("{API}/oak/terminate"))
        .send()
        .await
        .expect(202);
    for id in ids {
        assert_eq!(
            hub.wait_ended(id).await.workflow_status(),
            OrchestrationStatus::Terminated,
            "{id}"
        );
        assert!(worker.inputs(id).is_empty());
    }
    wait_reminders(node, "oak", 0).await;
    assert_eq!(hub.purge("oak").await.unwrap(), 7);
    assert_eq!(json!(stored_rows(node, "oak").await), json!([]));
}

#[tokio::test]
async fn without_recursion_a_child_outlives_its_parent() {
    let hub = &stage().await.hub;
    hub.start(
        "parent",
        "mortal",
        json!({"name": "wait", "id": "survivor"}),
    )
    .await
    .unwrap();
    hub.wait_status("survivor", OrchestrationStatus::Running)
        .await;
    hub.raw()
        .terminate_instance(TerminateRequest {
            instance_id: "mortal".into(),
            ..Default::default()
        })
        .await
        .unwrap();
    assert_eq!(
        hub.purge_with("mortal", PurgeInstancesRequest::default())
            .await
            .unwrap(),
        1
    );

    // The result of the former child must not count for the task 0 of the next instance with this
    // id.
    hub.start(
        "parent",
        "mortal",
        json!({"name": "wait", "id": "successor"}),
    )
    .await
    .unwrap();
    hub.raise("survivor", "go", json!(1)).await.unwrap();
    assert_eq!(hub.output("survivor").await, 1);
    hub.wait_status("successor", OrchestrationStatus::Running)
        .await;
    hub.terminate("successor").await.unwrap();
    hub.failure("mortal").await;
    assert_eq!(outline(&hub.history("mortal").await), "WS ES CC0 WS CF0 EC");
}

#[tokio::test]
async fn a_detached_instance_is_no_child() {
    let program = Program::default().workflow("detach", |flow, _| {
        let free = CreateDetachedWorkflowAction {
            instance_id: "detached".into(),
            name: "wait".into(),
            ..Default::default()
        };
        flow.act(workflow_action::WorkflowActionType::CreateDetachedWorkflow(
            free,
        ));
        flow.event("go")
    });
    let hub = &stage_with(program).await.hub;
    hub.start("detach", "detacher", Value::Null).await.unwrap();
    assert_eq!(
        hub.wait_status("detached", OrchestrationStatus::Running)
            .await
            .parent_instance_id,
        None
    );
    hub.terminate("detacher").await.unwrap();
    assert_eq!(hub.purge("detacher").await.unwrap(), 1);
    hub.raise("detached", "go", json!(1)).await.unwrap();
    assert_eq!(hub.output("detached").await, 1);
}

#[tokio::test]
async fn a_purge_leaves_nothing_and_needs_force_for_a_running_instance() {
    let HubStage { node, hub, .. } = stage().await;
    hub.run("chain", "erased-done", json!(2)).await;
    hub.start("sleep", "erased-running", json!(HOUR))
        .await
        .unwrap();
    assert!(!stored_rows(node, "erased-").await.is_empty());
    assert_eq!(hub.purge("erased-done").await.unwrap(), 1);
    expect_refusal(
        hub.purge("erased-running").await,
        "orchestration has not yet completed",
    );
    let forced = PurgeInstancesRequest {
        force: Some(true),
        ..Default::default()
    };
    assert_eq!(hub.purge_with("erased-running", forced).await.unwrap(), 1);
    assert_eq!(json!(stored_rows(node, "erased-").await), json!([]));
    assert_eq!(hub.get("erased-done").await.unwrap(), None);
}

#[tokio::test]
async fn each_change_of_an_unknown_instance_is_an_error() {
    let HubStage { node, hub, .. } = stage().await;
    let id = "never-started";
    let text = "no such instance exists";
    expect_refusal(hub.raise(id, "go", Value::Null).await, text);
    expect_refusal(hub.suspend(id).await, text);
    expect_refusal(hub.resume(id).await, text);
    expect_refusal(hub.terminate(id).await, text);
    expect_refusal(hub.purge(id).await, text);
    node.post(&format!("{API}/{id}/purge"))
        .send()
        .await
        .expect_error(404, "ERR_INSTANCE_ID_NOT_FOUND", id);
    assert_eq!(json!(stored_rows(node, id).await), json!([]));
}

#[tokio::test]
async fn the_retention_depends_on_how_an_instance_has_ended() {
    let policy = json!({"stateRetentionPolicy": {"anyTerminal": "0s", "failed": "1h", "terminated": "500ms"}});
    let (node, hub) =
        dedicated_node(Setup::default().configuration("retention", json!({"workflow": policy})))
            .await;
    // The result of a child reaches its parent although the child is purged at once.
    let program = Program::samples().workflow("heir", |flow, input| {
        let message = flow.run(Work::child("echo", input).id("child"))?;
        flow.call("fail", message)
    });
    let worker = hub.worker(&program).await;
    hub.start("heir", "kept", json!("inherited")).await.unwrap();
    assert_eq!(hub.failure("kept").await, "inherited");
    hub.start("echo", "brief-one-turn", Value::Null)
        .await
        .unwrap();
    hub.start("chain", "brief-chain", json!(2)).await.unwrap();
    hub.start("wait", "brief-terminated", Value::Null)
        .await
        .unwrap();
    hub.terminate("brief-terminated").await.unwrap();
    eventually(TIMEOUT, "they are purged", async || {
        stored_rows(&node, "brief-").await.is_empty().then_some(())
    })
    .await;
    // For a day, one row lets the child recognise a start that its parent repeats.
    eventually(TIMEOUT, "the child is purged", async || {
        matches!(&stored_rows(&node, "child").await[..], [row] if row["expiresAt"].is_string())
            .then_some(())
    })
    .await;
    assert_eq!(worker.inputs("brief-chain"), [0, 1]);
    assert_eq!(
        hub.state("kept").await.workflow_status(),
        OrchestrationStatus::Failed
    );
}
