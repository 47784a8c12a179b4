//! Workers at several nodes of one app, while owners and the nodes of workers come and go.

use std::time::Duration;

use callboard_proto::taskhub::GetWorkItemsRequest;
use callboard_tests::node::{Node, Setup};
use callboard_tests::slots::Slot;
use callboard_tests::wait::{Gate, TIMEOUT, eventually, stays};
use callboard_tests::workflows::{Program, Sdk, TaskHub, Work, Worker};
use serde_json::{Value, json};

use crate::stage::dedicated_node;

/// The workflow `fan` runs the activity `long` as often as its input says, side by side.
fn fanning(gate: &'static Gate) -> Program {
    Program::samples()
        .gated("long", gate)
        .workflow("fan", |flow, count| {
            flow.all(
                (0..count.as_u64().unwrap()).map(|number| Work::activity("long", json!(number))),
            )
        })
}

async fn gateway(store: &Node, setup: Setup) -> (Node, TaskHub) {
    dedicated_node(
        setup
            .arg("--role=gateway")
            .arg(format!("--join={}", store.peer())),
    )
    .await
}

/// Waits until the workers have got this many activities of the instance `fan`, and sees that they
/// get no more.
async fn runs_settle_at(count: usize, workers: &[&Worker]) {
    let runs = || {
        workers
            .iter()
            .map(|worker| worker.activities_for("fan").len())
            .sum::<usize>()
    };
    eventually(
        TIMEOUT,
        &format!("{count} activities have begun"),
        async || (runs() >= count).then_some(()),
    )
    .await;
    // An owner offers a waiting item again within this time.
    stays(
        Duration::from_millis(1_300),
        "the number of runs",
        count,
        async || runs(),
    )
    .await;
}

#[tokio::test]
async fn a_global_limit_holds_and_nothing_runs_twice_while_a_node_joins_and_the_owner_crashes() {
    static GATE: Gate = Gate::closed();
    let _slot = Slot::for_cluster().await;
    let limits =
        json!({"maxConcurrentActivityInvocations": 2, "globalMaxConcurrentActivityInvocations": 3});
    let limited = || Setup::new("shop").configuration("limits", json!({"workflow": limits}));
    let (mut store, _) = dedicated_node(Setup::new("store")).await;
    let (mut first_node, hub) = gateway(&store, limited()).await;
    let first = hub.worker(&fanning(&GATE)).await;
    hub.start("fan", "fan", json!(6)).await.unwrap();
    first.wait_activities("fan", 2).await;

    let (second_node, hub) = gateway(&store, limited()).await;
    let second = hub.worker_like(Sdk::JavaScript, &fanning(&GATE)).await;
    runs_settle_at(3, &[&first, &second]).await;

    store.kill();
    store.restart_ready().await;
    GATE.let_through(1);
    runs_settle_at(4, &[&first, &second]).await;

    // The oldest activity has ended. The others of the first node run again at the second one.
    first_node.kill();
    drop(first);
    GATE.open();
    assert_eq!(hub.output("fan").await, json!([0, 1, 2, 3, 4, 5]));
    assert_eq!(second.activities().len(), 5);
    let successes = r#"dapr_runtime_workflow_activity_execution_count{status="success"}"#;
    assert_eq!(second_node.metric(successes).await, 5);
}

#[tokio::test]
async fn many_long_activities_spread_over_the_workers_and_hold_up_nothing() {
    static GATE: Gate = Gate::closed();
    let _slot = Slot::for_cluster().await;
    let (mut store, hub) = dedicated_node(Setup::new("shop")).await;
    let (_node, far_hub) = gateway(&store, Setup::new("shop")).await;
    let far = far_hub.worker(&fanning(&GATE)).await;
    assert_eq!(hub.run("chain", "deltas", json!(3)).await, 3);
    assert!(far.turns()[3].cached_history.is_some());

    let near = hub.worker(&fanning(&GATE)).await;
    hub.start("fan", "fan", json!(600)).await.unwrap();
    // Each activity goes to the worker whose window has room first, so the halves are not exact.
    let shares = || [&near, &far].map(|worker| worker.activities_for("fan").len());
    eventually(TIMEOUT, "all activities have begun", async || {
        (shares().iter().sum::<usize>() == 600).then_some(())
    })
    .await;
    assert!(shares().iter().all(|share| *share >= 150), "{:?}", shares());
    assert_eq!(hub.run("chain", "beside", json!(3)).await, 3);

    // The next owner has a worker of its own at once, but gives out only the activities that have
    // ended with the node.
    store.kill();
    drop(near);
    store.restart_ready().await;
    let near = hub.worker(&fanning(&GATE)).await;
    runs_settle_at(600, &[&near, &far]).await;
    drop(far);
    near.wait_activities("fan", 600).await;
    GATE.open();
    assert_eq!(hub.output("fan").await, Value::from_iter(0..600));
    assert_eq!(near.activities().len(), 600);
}

#[tokio::test]
async fn a_node_that_stops_waits_for_an_activity_and_ends_its_streams_with_ok() {
    static GATE: Gate = Gate::closed();
    let (mut node, hub) = dedicated_node(Setup::default()).await;
    let worker = hub.worker(&fanning(&GATE)).await;
    hub.start("fan", "fan", json!(1)).await.unwrap();
    worker.wait_activities("fan", 1).await;
    let mut idle = hub
        .raw()
        .get_work_items(GetWorkItemsRequest::default())
        .await
        .unwrap()
        .into_inner();

    node.terminate();
    node.wait_log("draining", TIMEOUT).await;
    stays(
        Duration::from_millis(500),
        "the node runs",
        true,
        async || node.is_running(),
    )
    .await;
    GATE.open();
    assert_eq!(idle.message().await.unwrap(), None);
    assert!(node.wait_exit(TIMEOUT).await.success());

    node.restart_ready().await;
    assert_eq!(hub.output("fan").await, json!([0]));
    assert_eq!(worker.activities().len(), 1);
}

#[tokio::test]
async fn an_activity_goes_on_while_the_shared_store_moves_to_its_process() {
    static GATE: Gate = Gate::closed();
    let _slot = Slot::for_cluster().await;
    let home = tempfile::tempdir().unwrap();
    let mut holder = Setup::new("bank").user_home(home.path()).ready().await;
    let node = Setup::new("shop").user_home(home.path()).ready().await;
    let hub = TaskHub::for_node(&node);
    let worker = hub.worker(&fanning(&GATE)).await;
    hub.start("fan", "fan", json!(2)).await.unwrap();
    worker.wait_activities("fan", 2).await;

    holder.terminate();
    assert!(holder.wait_exit(TIMEOUT).await.success());
    GATE.let_through(1);
    runs_settle_at(2, &[&worker]).await;
    GATE.open();
    assert_eq!(hub.output("fan").await, json!([0, 1]));
    assert!(node.metric("callboard_workflow_commits_total").await > 0);
}
