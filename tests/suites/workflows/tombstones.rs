//! Instances that have deleted hundreds of rows.
//!
//! RocksDB keeps a tombstone for each deleted row until a compaction, and a short scan gives up
//! after 128 of them. Each test makes an instance delete more, lets it wait, and then needs its
//! rows.

use callboard_proto::taskhub::{OrchestrationStatus, PurgeInstancesRequest};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, Work, decode};
use serde_json::{Value, json};

use crate::stage::{dedicated_node, expect_purged};

/// Also enough after a flush, which leaves one tombstone for a row and its deletion.
const MANY: u64 = 200;

/// Each of these workflows sets its status to `waiting` when it has deleted its rows, and then
/// returns the event `go`.
fn program() -> Program {
    Program::samples()
        .workflow("steps", |flow, is_continued| {
            if is_continued != true {
                (0..MANY).try_fold(json!(0), |sum, _| flow.call("increment", sum))?;
                return flow.continue_as_new(json!(true));
            }
            flow.set_status(json!("waiting"));
            flow.event("go")
        })
        .workflow("children", |flow, _| {
            flow.all((0..MANY).map(|number| Work::child("echo", json!(number))))?;
            flow.set_status(json!("waiting"));
            flow.event("go")
        })
        .workflow("events", |flow, _| {
            for _ in 0..MANY {
                flow.event("item")?;
            }
            flow.set_status(json!("waiting"));
            flow.event("go")
        })
}

async fn until_waiting(hub: &TaskHub, id: &str) {
    let is_waiting =
        async || (decode(&hub.state(id).await.custom_status) == "waiting").then_some(());
    eventually(
        TIMEOUT,
        &format!("{id} waits for its last event"),
        is_waiting,
    )
    .await;
}

/// The instance shows its history and ends. After its purge, another one can have its id.
async fn expect_sound(node: &Node, hub: &TaskHub, id: &str) {
    until_waiting(hub, id).await;
    assert!(!hub.history(id).await.is_empty());
    hub.raise(id, "go", json!(7)).await.unwrap();
    assert_eq!(hub.output(id).await, 7);

    hub.purge(id).await.unwrap();
    expect_purged(node, id).await;
    assert_eq!(hub.run("echo", id, json!("again")).await, "again");
}

#[tokio::test]
async fn an_instance_goes_on_after_many_steps_and_a_continue_as_new() {
    let (node, hub) = dedicated_node(Setup::default()).await;
    let _worker = hub.worker(&program()).await;

    hub.start("steps", "long", Value::Null).await.unwrap();

    expect_sound(&node, &hub, "long").await;
}

#[tokio::test]
async fn an_instance_goes_on_after_many_children() {
    let (node, hub) = dedicated_node(Setup::default()).await;
    let _worker = hub.worker(&program()).await;

    hub.start("children", "wide", Value::Null).await.unwrap();

    expect_sound(&node, &hub, "wide").await;
}

#[tokio::test]
async fn instances_go_on_or_are_purged_by_force_after_many_queued_events() {
    let (node, hub) = dedicated_node(Setup::default()).await;
    for id in ["popular", "unwanted"] {
        hub.schedule("events", id, Value::Null).await.unwrap();
        for number in 0..MANY {
            hub.raise(id, "item", json!(number)).await.unwrap();
        }
    }

    let _worker = hub.worker(&program()).await;
    expect_sound(&node, &hub, "popular").await;

    until_waiting(&hub, "unwanted").await;
    assert_eq!(
        hub.state("unwanted").await.workflow_status(),
        OrchestrationStatus::Running
    );
    let forced = PurgeInstancesRequest {
        force: Some(true),
        ..Default::default()
    };
    assert_eq!(hub.purge_with("unwanted", forced).await.unwrap(), 1);
    expect_purged(&node, "unwanted").await;
}
