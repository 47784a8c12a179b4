//! More work than the workers can take: its order, its metrics, and what it leaves for others.

use std::time::{Duration, Instant};

use callboard_proto::taskhub::OrchestrationStatus;
use callboard_tests::node::{Node, Setup};
use callboard_tests::process::resident_memory;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use callboard_tests::workflows::{Program, Sdk, TaskHub, Work};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::stage::{dedicated_node, stored_rows};

/// Lets one activity of this name run at a time.
fn one_at_a_time(name: &str) -> Setup {
    let limits = json!({"activityConcurrencyLimits": [{"name": name, "maxConcurrent": 1}]});
    Setup::default().configuration("limits", json!({"workflow": limits}))
}

/// Reads a metric of the queue with this name. A queue without work has none, which counts as 0.
async fn queue_metric(node: &Node, metric: &str, name: &str) -> f64 {
    let prefix = format!("callboard_workflow_{metric}{{");
    let label = format!("name=\"{name}\"");

    let page = node.metrics_text().await;
    let mut lines = page.lines();
    let line = lines.find(|line| line.starts_with(&prefix) && line.contains(&label));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .unwrap_or(0.0)
}

async fn wait_metric(node: &Node, metric: &str, name: &str, expected: usize) {
    let description = format!("the queue {name} has {expected} {metric}");
    eventually(TIMEOUT, &description, async || {
        (queue_metric(node, metric, name).await == expected as f64).then_some(())
    })
    .await;
}

/// Starts the instances `{name}-0` and so on of a workflow, and waits for no worker.
async fn schedule_many(hub: &TaskHub, name: &str, count: usize, input: &Value) {
    let starts = stream::iter(0..count).map(async |number| {
        let id = format!("{name}-{number}");
        hub.schedule(name, &id, input.clone()).await.unwrap();
    });
    starts.buffer_unordered(32).count().await;
}

/// The node has several partitions, and most of the backlog waits on their disks.
#[tokio::test]
async fn a_backlog_runs_oldest_first_and_shows_in_the_metrics() {
    const STARTS: usize = 600;
    static GATE: Gate = Gate::closed();
    let node = one_at_a_time("step").ready().await;
    let hub = TaskHub::for_node(&node);
    let worker = hub.worker(&Program::samples().gated("step", &GATE)).await;

    for number in 0..STARTS {
        let input = json!({"name": "step", "input": number});
        hub.start("call", &format!("n{number}"), input)
            .await
            .unwrap();
    }
    wait_metric(&node, "waiting", "step", STARTS - 1).await;
    wait_metric(&node, "running", "step", 1).await;
    assert!(queue_metric(&node, "oldest_waiting_seconds", "step").await > 0.0);
    assert_eq!(hub.run("chain", "unrelated", json!(3)).await, 3);

    GATE.open();
    wait_metric(&node, "waiting", "step", 0).await;
    wait_metric(&node, "running", "step", 0).await;
    let steps = worker
        .activities()
        .into_iter()
        .filter(|task| task.name == "step");
    let order: Vec<usize> = steps
        .map(|task| task.input.unwrap().parse().unwrap())
        .collect();

    // Activities that are offered at the same moment may overtake each other.
    let is_in_order = |(position, number): (usize, &usize)| position.abs_diff(*number) < 64;
    assert_eq!(order.len(), STARTS);
    assert!(order.iter().enumerate().all(is_in_order), "{order:?}");
}

#[tokio::test]
async fn a_backlog_of_large_instances_delays_no_other_workflow() {
    static NEVER: Gate = Gate::closed();
    let (node, hub) = dedicated_node(one_at_a_time("held")).await;
    let program = Program::samples().gated("held", &NEVER);
    let _worker = hub.worker_like(Sdk::Java, &program).await;

    let input = json!({"name": "held", "input": "x".repeat(100_000)});
    schedule_many(&hub, "call", 400, &input).await;
    wait_metric(&node, "waiting", "held", 399).await;

    // This is the same workflow, with another activity.
    let other = json!({"name": "increment", "input": 1});
    assert_eq!(hub.run("call", "other", other).await, 2);
}

#[tokio::test]
async fn work_without_a_worker_waits_on_disk_and_survives_a_crash() {
    const STARTS: usize = 300;
    let (mut node, hub) = dedicated_node(Setup::default()).await;
    schedule_many(&hub, "chain", STARTS, &json!(1)).await;
    hub.terminate("chain-7").await.unwrap();

    node.kill();
    node.restart_ready().await;
    wait_metric(&node, "waiting", "chain", STARTS - 1).await;

    let hub = TaskHub::for_node(&node);
    let _worker = hub.worker(&Program::samples()).await;
    for number in (0..STARTS).filter(|number| *number != 7) {
        assert_eq!(hub.output(&format!("chain-{number}")).await, 1);
    }
    let rows = json!(stored_rows(&node, "chain").await).to_string();
    assert!(!rows.contains("queue"), "no entry is left");
}

#[tokio::test]
async fn a_worker_that_joins_gets_its_share_and_activities_may_wait_for_each_other() {
    const ACTIVITIES: usize = 60;
    static GATE: Gate = Gate::closed();
    let program = Program::samples().gated("meet", &GATE);
    let (_node, hub) = dedicated_node(Setup::default()).await;

    let first = hub.worker(&program).await;
    let input = json!({"name": "meet", "count": ACTIVITIES});
    hub.start("fan", "all", input).await.unwrap();
    first.wait_activities("all", 1).await;
    let second = hub.worker(&program).await;

    // None finishes before all have begun, so the windows of the workers must grow.
    eventually(TIMEOUT, "all activities have begun", async || {
        (GATE.entered() == ACTIVITIES).then_some(())
    })
    .await;
    assert!(second.activities().len() >= 12);

    GATE.open();
    assert_eq!(
        hub.output("all").await,
        json!(Vec::from_iter(0..ACTIVITIES))
    );
}

/// `make soak` runs these.
mod soak {
    use super::*;

    /// A first backlog, whose drain fills the node's bounded caches and buffers.
    const FEW_STARTS: usize = 50_000;
    const STARTS: usize = 200_000;
    /// How much more memory the larger backlog may need at its peak.
    const GROWTH: u64 = 96 << 20;
    /// How long another workflow of the app may take meanwhile.
    const OTHER_WORKFLOW: Duration = Duration::from_secs(5);

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes minutes: make soak"]
    async fn a_large_backlog_drains_with_flat_memory_while_other_workflows_end_at_once() {
        let node = Setup::default().ready().await;
        let hub = TaskHub::for_node(&node);

        let small_peak = fill_and_drain(&node, &hub, "small", FEW_STARTS).await;
        let large_peak = fill_and_drain(&node, &hub, "large", STARTS).await;
        assert!(large_peak <= small_peak + GROWTH);
    }

    /// Starts `count` instances of the workflow `name` without a worker, and then runs them all.
    /// Returns the node's highest resident memory in bytes.
    async fn fill_and_drain(node: &Node, hub: &TaskHub, name: &str, count: usize) -> u64 {
        let begun = Instant::now();
        schedule_many(hub, name, count, &Value::Null).await;
        wait_metric(node, "waiting", name, count).await;

        let mut peak = resident_memory(node.id());
        println!(
            "{count} starts after {:.0?}; the node has {} MiB",
            begun.elapsed(),
            peak >> 20
        );

        let program = Program::samples().workflow(name, |flow, _| flow.call("echo", json!(1)));
        let worker = hub.worker_like(Sdk::Java, &program).await;
        let begun = Instant::now();
        let mut slowest = Duration::ZERO;
        for round in 0.. {
            let started = Instant::now();
            let id = format!("beside-{name}-{round}");
            assert_eq!(hub.run("chain", &id, json!(3)).await, 3);
            slowest = slowest.max(started.elapsed());
            peak = peak.max(resident_memory(node.id()));
            worker.clear_record();

            let turns = queue_metric(node, "waiting", name).await;
            if turns + queue_metric(node, "waiting", "echo").await == 0.0 {
                break;
            }
        }

        println!(
            "drained after {:.0?}; the node had {} MiB at most; the slowest other workflow took \
             {slowest:.1?}",
            begun.elapsed(),
            peak >> 20
        );
        assert!(slowest <= OTHER_WORKFLOW);

        for status in ["PENDING", "RUNNING", "FAILED", "STALLED"] {
            let path = format!("/cluster/v1/workflows?limit=1&status={status}");
            eventually(TIMEOUT, &format!("no instance is {status}"), async || {
                let page = node.get(&path).send().await.expect(200).json();
                (page["instances"] == json!([])).then_some(())
            })
            .await;
        }
        peak
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes a minute: make soak"]
    async fn five_thousand_activities_or_children_of_one_instance_all_run() {
        const COUNT: usize = 5_000;
        let program = Program::samples().workflow("family", |flow, _| {
            flow.all((0..COUNT).map(|index| Work::child("echo", json!(index))))
        });
        let (_node, hub) = dedicated_node(Setup::default()).await;
        let _worker = hub.worker(&program).await;

        for name in ["fan", "family"] {
            let input = json!({"name": "echo", "count": COUNT});
            hub.start(name, name, input).await.unwrap();
            eventually(10 * TIMEOUT, "the instance completes", async || {
                let status = hub.state(name).await.workflow_status();
                (status == OrchestrationStatus::Completed).then_some(())
            })
            .await;
            assert_eq!(hub.output(name).await, json!(Vec::from_iter(0..COUNT)));
        }
    }
}
