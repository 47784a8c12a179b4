//! One node is killed, or loses its worker. The suite `faults` does this to clusters under load.

use std::time::{Duration, SystemTime};

use callboard_proto::taskhub::OrchestrationStatus;
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, disconnect};
use serde_json::{Value, json};

use crate::stage::{HOUR, dedicated_node, expect_purged, to_system_time};
use crate::streams::ManualWorker;

#[tokio::test]
async fn an_acknowledged_start_event_and_result_survive_a_kill() {
    let (mut node, hub) = dedicated_node(Setup::default()).await;
    let worker = hub.worker(&Program::samples()).await;
    hub.start("wait", "event", Value::Null).await.unwrap();
    let begun = SystemTime::now();
    hub.start("sleep", "timer", json!(2_000)).await.unwrap();
    disconnect(&node, worker).await;

    // This worker gets the turns that follow, and answers none of them.
    let mut manual = ManualWorker::connect(&hub).await;
    hub.schedule("chain", "unanswered", json!(1)).await.unwrap();
    manual.next_result().await;
    hub.schedule("chain", "result", json!(2)).await.unwrap();
    let result = manual.next_result().await;
    let mut client = hub.raw();
    tokio::try_join!(
        client.complete_activity_task(result),
        hub.raise("event", "go", json!("raised")),
        hub.schedule("echo", "start", json!("started")),
    )
    .unwrap();
    node.kill();

    node.restart_ready().await;
    let hub = TaskHub::for_node(&node);
    let worker = hub.worker(&Program::samples()).await;
    // The instances go on before any client asks for them.
    for id in ["start", "event", "result", "unanswered"] {
        eventually(TIMEOUT, id, async || {
            worker
                .turns()
                .into_iter()
                .find(|turn| turn.instance_id == id)
        })
        .await;
    }
    assert_eq!(hub.output("start").await, "started");
    assert_eq!(hub.output("event").await, "raised");
    assert_eq!(hub.output("result").await, 2);
    assert_eq!(worker.inputs("result"), [1]);
    assert_eq!(hub.output("unanswered").await, 1);
    hub.output("timer").await;
    assert!(
        to_system_time(hub.state("timer").await.last_updated_timestamp)
            >= begun + Duration::from_secs(2)
    );
}

#[tokio::test]
async fn suspend_resume_terminate_and_purge_need_no_worker() {
    let (mut node, hub) = dedicated_node(Setup::default()).await;
    let worker = hub.worker(&Program::samples()).await;
    hub.start("parent", "left", json!({"name": "sleep", "input": HOUR}))
        .await
        .unwrap();
    hub.wait_status("left:0000", OrchestrationStatus::Running)
        .await;
    disconnect(&node, worker).await;
    hub.schedule("echo", "left-pending", Value::Null)
        .await
        .unwrap();
    hub.suspend("left").await.unwrap();
    hub.resume("left").await.unwrap();
    hub.suspend("left:0000").await.unwrap();
    hub.terminate("left-pending").await.unwrap();
    hub.terminate("left").await.unwrap();
    node.kill();

    node.restart_ready().await;
    let hub = TaskHub::for_node(&node);
    for id in ["left:0000", "left", "left-pending"] {
        assert_eq!(
            hub.wait_ended(id).await.workflow_status(),
            OrchestrationStatus::Terminated,
            "{id}"
        );
    }
    assert_eq!(hub.purge("left").await.unwrap(), 2);
    assert_eq!(hub.purge("left-pending").await.unwrap(), 1);
    expect_purged(&node, "left").await;
}
