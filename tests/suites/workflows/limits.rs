//! The limits of size and concurrency, and the number of commits.

use std::time::Duration;

use callboard_proto::taskhub::{OrchestrationStatus, RaiseEventRequest, StalledReason};
use callboard_tests::node::Setup;
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually, stays};
use callboard_tests::workflows::{Program, TaskHub};
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::{dedicated_node, disconnect, events_of, expect_refusal, wait_history};
use crate::streams::ManualWorker;

fn text(kibibytes: u64) -> Value {
    "x".repeat(kibibytes as usize * 1024).into()
}

/// The workflow `grow` gets one result for each size of its input, in KiB.
fn growing() -> Program {
    Program::samples()
        .activity(
            "text",
            |size| async move { Ok(text(size.as_u64().unwrap())) },
        )
        .workflow("grow", |flow, sizes| {
            for size in sizes.as_array().unwrap() {
                flow.call("text", size.clone())?;
            }
            Ok(json!("grown"))
        })
}

#[tokio::test]
async fn a_turn_or_an_activity_that_is_too_large_stalls_until_the_limit_is_raised() {
    static NEVER: Gate = Gate::closed();
    let program = growing()
        .gated("held", &NEVER)
        .workflow("heavy", |flow, _| flow.call("held", text(1_000)));
    let setup = Setup::default().splitting();
    let (mut node, hub) = dedicated_node(setup.clone().arg("--max-body-size=1Mi")).await;
    let worker = hub.worker(&program).await;
    hub.start("heavy", "heavy", Value::Null).await.unwrap();
    hub.wait_status("heavy", OrchestrationStatus::Stalled).await;
    hub.start("grow", "large", json!(vec![250; 5]))
        .await
        .unwrap();
    hub.wait_status("large", OrchestrationStatus::Stalled).await;
    assert_eq!(worker.inputs("large").len(), 4);
    let stall = events_of!(hub.history("large").await, ExecutionStalled).remove(0);
    assert_eq!(stall.reason(), StalledReason::PayloadSizeExceeded);
    assert!(
        stall
            .description()
            .contains("--max-body-size and restart to resume"),
        "{stall:?}"
    );

    node.reconfigure(|_| setup);
    node.restart_ready().await;
    assert_eq!(TaskHub::for_node(&node).output("large").await, "grown");
    assert_eq!(worker.inputs("large").len(), 5);
    hub.wait_status("heavy", OrchestrationStatus::Running).await;
}

#[tokio::test]
async fn a_payload_that_is_too_large_names_the_flag() {
    let (_node, hub) = dedicated_node(Setup::default().arg("--max-body-size=64Ki")).await;
    let _worker = hub
        .worker(&growing().workflow("verbose", |_, _| Ok(text(100))))
        .await;
    assert_eq!(
        expect_refusal(
            hub.start("echo", "input", text(100)).await,
            "--max-body-size"
        ),
        Code::ResourceExhausted
    );
    hub.start("grow", "result", json!([100])).await.unwrap();
    assert!(hub.failure("result").await.contains("--max-body-size"));
    hub.schedule("verbose", "output", Value::Null)
        .await
        .unwrap();
    hub.wait_status("output", OrchestrationStatus::Stalled)
        .await;
    assert!(
        events_of!(hub.history("output").await, ExecutionStalled)[0]
            .description()
            .contains("--max-body-size")
    );
}

#[tokio::test]
async fn fan_out_history_and_inbox_have_limits() {
    let (node, hub) = dedicated_node(Setup::default().arg("--max-body-size=32Mi")).await;
    let worker = hub.worker(&Program::samples()).await;
    hub.start("fan", "wide", json!({"name": "echo", "count": 4_001}))
        .await
        .unwrap();
    let raise = async |id: &str| {
        let input = Some("x".repeat(3 << 20));
        hub.raw()
            .raise_event(RaiseEventRequest {
                instance_id: id.into(),
                name: "load".into(),
                input,
                router: None,
            })
            .await
    };
    hub.start("wait", "long", Value::Null).await.unwrap();
    for turns in 1..=3 {
        raise("long").await.unwrap();
        wait_history(&hub, "long", &" WS raised".repeat(turns)).await;
    }
    expect_refusal(raise("long").await, "too many bytes in the history");
    let details = hub.wait_ended("wide").await.failure_details.unwrap();
    assert_eq!(details.error_type, "WorkflowLimitExceeded");
    assert!(
        details
            .error_message
            .contains("too many open tasks: 4001, the limit is 4000"),
        "{details:?}"
    );
    assert_eq!(worker.activities(), []);

    disconnect(&node, worker).await;
    hub.schedule("wait", "full", Value::Null).await.unwrap();
    raise("full").await.unwrap();
    raise("full").await.unwrap();
    expect_refusal(raise("full").await, "the inbox of workflow 'full' is full");
    hub.terminate("full").await.unwrap();
}

#[tokio::test]
async fn an_activity_waits_for_room_under_the_limits_of_its_node_and_its_name() {
    static ANY: Gate = Gate::closed();
    static SINGLE: Gate = Gate::closed();
    let limits = json!({
        "maxConcurrentActivityInvocations": 2, "activityConcurrencyLimits": [{"name": "single", "maxConcurrent": 1}],
    });
    let (node, hub) =
        dedicated_node(Setup::default().configuration("limits", json!({"workflow": limits}))).await;
    let worker = hub
        .worker(
            &Program::samples()
                .gated("any", &ANY)
                .gated("single", &SINGLE),
        )
        .await;
    for (name, gate, limit, unhindered) in
        [("any", &ANY, 2, "echo"), ("single", &SINGLE, 1, "chain")]
    {
        hub.start("fan", name, json!({"name": name, "count": 3}))
            .await
            .unwrap();
        worker.wait_activities(name, limit).await;
        assert_eq!(hub.run(unhindered, "other", json!(1)).await, 1);
        stays(
            Duration::from_millis(200),
            "the number of runs",
            limit,
            async || worker.inputs(name).len(),
        )
        .await;
        let shown = node
            .get(&format!("/cluster/v1/workflow?app=myapp&id={name}"))
            .send()
            .await
            .expect(200)
            .json();
        assert!(
            shown["waiting"]
                .as_str()
                .unwrap()
                .contains(&format!("concurrency limit of {limit},")),
            "{shown}"
        );
        gate.let_through(1);
        worker.wait_activities(name, limit + 1).await;
        gate.open();
        assert_eq!(hub.output(name).await, json!([0, 1, 2]));
    }
}

/// Each open activity counts with 4 KiB, and an app gets 128 MiB. Only one of them reaches the
/// worker.
#[tokio::test]
async fn an_instance_without_room_in_memory_goes_on_when_others_have_left() {
    static NEVER: Gate = Gate::closed();
    let limits =
        json!({"workflow": {"activityConcurrencyLimits": [{"name": "held", "maxConcurrent": 1}]}});
    let (node, hub) = dedicated_node(Setup::default().configuration("limits", limits)).await;
    let _worker = hub.worker(&Program::samples().gated("held", &NEVER)).await;
    let large = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    for id in large {
        hub.schedule("fan", id, json!({"name": "held", "count": 4_000}))
            .await
            .unwrap();
        eventually(TIMEOUT, "the instance runs, or has no room", async || {
            let runs = hub.state(id).await.workflow_status() == OrchestrationStatus::Running;
            (runs
                || node
                    .log()
                    .contains("workflows wait until others of their app have left memory"))
            .then_some(())
        })
        .await;
    }
    hub.schedule("chain", "late", json!(2)).await.unwrap();
    let status = async || hub.state("late").await.workflow_status();
    stays(
        Duration::from_millis(700),
        "the status",
        OrchestrationStatus::Pending,
        status,
    )
    .await;
    for id in large {
        hub.terminate(id).await.unwrap();
    }
    assert_eq!(hub.output("late").await, 2);
}

/// With a slow worker, the start and each result are stored before their turns. That is the worst
/// case.
#[tokio::test]
async fn five_activities_in_a_row_take_at_most_twelve_commits() {
    let (node, hub) = dedicated_node(Setup::default()).await;
    let entries = async || {
        node.metric("callboard_partition_applied_index{partition=\"0\"}")
            .await
    };
    let worker = hub.worker(&Program::samples()).await;
    hub.run("chain", "warm-up", json!(1)).await;
    let before = entries().await;
    hub.run("chain", "fast", json!(5)).await;
    disconnect(&node, worker).await;
    let between = entries().await;
    assert!(
        (6..=12).contains(&(between - before)),
        "{before} to {between}"
    );

    hub.schedule("chain", "slow", json!(5)).await.unwrap();
    let mut manual = ManualWorker::connect(&hub).await;
    for _ in 0..5 {
        let result = manual.next_result().await;
        busy(Duration::from_millis(300)).await;
        hub.raw().complete_activity_task(result).await.unwrap();
    }
    drop(manual);
    let _worker = hub.worker(&Program::samples()).await;
    assert_eq!(hub.output("slow").await, 5);
    eventually(TIMEOUT, "the metrics have the last commit", async || {
        (entries().await >= between + 12).then_some(())
    })
    .await;
    stays(
        Duration::from_millis(1_200),
        "the number of commits",
        12,
        async || entries().await - between,
    )
    .await;
}
