//! The limits of size and concurrency, and the number of commits.

use std::time::Duration;

use callboard_proto::taskhub::{OrchestrationStatus, RaiseEventRequest, StalledReason};
use callboard_tests::node::Setup;
use callboard_tests::process::{peak_memory, reset_peak_memory};
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually, stays};
use callboard_tests::workflows::{Program, Sdk, TaskHub, Work, disconnect};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tonic::Code;

use crate::stage::{dedicated_node, events_of, expect_refusal};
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
    let (node, hub) = dedicated_node(Setup::default().arg("--max-body-size=40Mi")).await;
    let worker = hub.worker(&Program::samples()).await;
    hub.start("fan", "wide", json!({"name": "echo", "count": 6_001}))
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
    hub.wait_status("wide", OrchestrationStatus::Stalled).await;
    let stall = events_of!(hub.history("wide").await, ExecutionStalled).remove(0);
    assert!(
        stall
            .description()
            .contains("too many open tasks: 6001, the limit is 6000"),
        "{stall:?}"
    );
    hub.terminate("wide").await.unwrap();

    hub.start("wait", "long", Value::Null).await.unwrap();
    for _ in 0..10 {
        let turns = worker.turn_count();
        raise("long").await.unwrap();
        eventually(TIMEOUT, "a turn has taken the event", async || {
            let shown = node
                .get("/cluster/v1/workflow?app=myapp&id=long")
                .send()
                .await;
            let waiting = shown.expect(200).json()["waiting"].to_string();
            (worker.turn_count() > turns && !waiting.contains("its code to run")).then_some(())
        })
        .await;
    }
    expect_refusal(raise("long").await, "too many bytes in the history");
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

#[tokio::test]
async fn results_beyond_the_limit_are_kept_and_the_instance_goes_on_under_a_higher_one() {
    let program = growing().workflow("collect", |flow, _| {
        let results = flow.all((0..200).map(|_| Work::activity("text", json!(100))))?;
        Ok(json!(results.as_array().map(Vec::len)))
    });
    let setup = Setup::default().splitting();
    let (mut node, hub) = dedicated_node(setup.clone()).await;
    let worker = hub.worker(&program).await;

    hub.start("collect", "large", Value::Null).await.unwrap();
    hub.wait_status("large", OrchestrationStatus::Stalled).await;
    worker.wait_activities("large", 200).await;

    node.terminate();
    assert!(node.wait_exit(TIMEOUT).await.success());
    node.reconfigure(|_| setup.arg("--max-body-size=32Mi"));
    node.restart_ready().await;
    assert_eq!(TaskHub::for_node(&node).output("large").await, 200);
    assert_eq!(worker.inputs("large").len(), 200);
}

/// Each instance counts with more than 7 MB while its activity runs, and a workflow gets 85 MiB.
#[tokio::test]
async fn a_workflow_without_memory_delays_no_other_and_goes_on_when_its_instances_have_left() {
    static GATE: Gate = Gate::closed();
    let program = Program::samples()
        .gated("held", &GATE)
        .workflow("heavy", |flow, _| flow.call("held", Value::Null));
    let (node, hub) = dedicated_node(Setup::default()).await;
    let worker = hub.worker_like(Sdk::Java, &program).await;

    let ids = Vec::from_iter((0..20).map(|number| format!("heavy-{number}")));
    for id in &ids {
        hub.schedule("heavy", id, text(3_500)).await.unwrap();
    }
    eventually(TIMEOUT, "the lack of memory is listed", async || {
        node.find_problem("workflows-without-memory").await
    })
    .await;
    assert_eq!(hub.run("chain", "other", json!(2)).await, 2);
    assert!(GATE.entered() < ids.len());

    worker.clear_record();
    GATE.open();
    for id in &ids {
        hub.output(id).await;
    }
}

#[tokio::test]
async fn many_waits_share_one_copy_of_large_payloads() {
    const WAITS: u64 = 200;
    const KIBIBYTES: u64 = 3_000;
    let (node, hub) = dedicated_node(Setup::default()).await;
    let _worker = hub.worker(&Program::samples()).await;
    hub.start("wait", "large", text(KIBIBYTES)).await.unwrap();
    let before = reset_peak_memory(node.id());

    let [input, output] = [KIBIBYTES, 200].map(|size| Some(text(size).to_string()));
    let wait = async |_| {
        let state = hub.wait_ended("large").await;
        assert!(state.input == input && state.output == output);
    };
    let waits = join_all((0..WAITS).map(wait));
    let (_, raised) = tokio::join!(waits, hub.raise("large", "go", text(200)));
    raised.unwrap();

    let growth = peak_memory(node.id()).saturating_sub(before);
    let copies = WAITS * KIBIBYTES * 1_024;
    assert!(growth < copies / 3, "{} MiB", growth >> 20);
}

#[tokio::test]
async fn a_worker_gets_an_error_for_a_result_that_does_not_fit_into_its_instance() {
    let (_node, hub) = dedicated_node(Setup::default().arg("--max-body-size=8Mi")).await;
    let mut manual = ManualWorker::connect(&hub).await;
    let input = json!({"name": "echo", "count": 5});
    hub.schedule("fan", "full", input).await.unwrap();

    let mut results = Vec::new();
    for _ in 0..5 {
        let mut result = manual.next_result().await;
        result.result = Some("1".repeat(7 << 20));
        results.push(result);
    }
    let last = results.pop().unwrap();
    for result in results {
        hub.raw().complete_activity_task(result).await.unwrap();
    }

    let refusal = hub.raw().complete_activity_task(last).await;
    assert_eq!(
        expect_refusal(refusal, "too many bytes in its history"),
        Code::FailedPrecondition
    );
    hub.wait_status("full", OrchestrationStatus::Stalled).await;
    hub.terminate("full").await.unwrap();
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

    // One worker stays connected throughout. Work that finds none goes into a queue, which can take
    // further commits.
    let mut manual = ManualWorker::connect(&hub).await;
    hub.schedule("chain", "slow", json!(5)).await.unwrap();
    for _ in 0..5 {
        let result = manual.next_result().await;
        busy(Duration::from_millis(300)).await;
        hub.raw().complete_activity_task(result).await.unwrap();
    }
    assert!(manual.step().await.is_none(), "the last item is a turn");
    assert_eq!(hub.output("slow").await, 5);
    stays(
        Duration::from_millis(1_200),
        "the number of commits",
        12,
        async || entries().await - between,
    )
    .await;
}
