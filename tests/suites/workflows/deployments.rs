//! Workers of one app that know different names, or that crash.

use std::future::pending;
use std::time::Duration;

use callboard_proto::taskhub::OrchestrationStatus;
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use callboard_tests::workflows::{Program, TaskHub, disconnect};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::operators::command;
use crate::stage::{dedicated_node, events_of};

/// The new code has the activity `sms` and the workflow `refund`, which also waits for `go`.
fn new_code() -> Program {
    Program::samples()
        .activity("sms", |input| async move { Ok(input) })
        .workflow("refund", |flow, _| flow.event("go"))
}

/// Waits until an instance is stalled, and returns the reason.
async fn wait_stall(hub: &TaskHub, id: &str) -> String {
    hub.wait_status(id, OrchestrationStatus::Stalled).await;
    let mut stalls = events_of!(hub.history(id).await, ExecutionStalled);
    stalls.pop().expect("a stall").description().to_owned()
}

#[tokio::test]
async fn a_name_that_one_worker_does_not_know_goes_to_another() {
    let (_node, hub) = dedicated_node(Setup::default()).await;
    let old = hub.worker(&Program::samples()).await;
    let _new = hub.worker(&new_code()).await;

    for number in 0..20 {
        let input = json!({"name": "sms", "input": number});
        assert_eq!(
            hub.run("call", &format!("sms-{number}"), input).await,
            number
        );

        let id = format!("refund-{number}");
        hub.start("refund", &id, Value::Null).await.unwrap();
        hub.raise(&id, "go", json!(number)).await.unwrap();
        assert_eq!(hub.output(&id).await, number);
    }
    assert!(!old.activities().is_empty(), "the old worker was asked");
}

#[tokio::test]
async fn after_a_rollback_unknown_names_stall_take_events_and_wait_for_the_next_deployment() {
    let (mut node, hub) = dedicated_node(Setup::default()).await;
    disconnect(&node, hub.worker(&new_code()).await).await;
    let old = hub.worker(&Program::samples()).await;

    let input = json!({"name": "sms", "input": 1});
    hub.start("call", "sms", input).await.unwrap();
    hub.start("refund", "refund", Value::Null).await.unwrap();
    assert!(wait_stall(&hub, "sms").await.contains("the activity `sms`"));
    assert!(
        wait_stall(&hub, "refund")
            .await
            .contains("the workflow `refund`")
    );
    hub.raise("refund", "go", json!(2)).await.unwrap();

    // For a restarted node, the old worker is the first one. The instances are older than that.
    old.clear_record();
    node.kill();
    node.restart_ready().await;
    old.wait_activities("sms", 1).await;

    let hub = TaskHub::for_node(&node);
    let _new = hub.worker(&new_code()).await;
    assert_eq!(
        [hub.output("sms").await, hub.output("refund").await],
        [1, 2]
    );
}

#[tokio::test]
async fn an_instance_that_is_under_way_waits_for_its_code_without_a_time_limit() {
    let (node, hub) = dedicated_node(Setup::default()).await;
    let new = hub.worker(&new_code()).await;
    hub.start("refund", "begun", Value::Null).await.unwrap();
    hub.wait_status("begun", OrchestrationStatus::Running).await;
    disconnect(&node, new).await;

    let _old = hub.worker(&Program::samples()).await;
    hub.raise("begun", "go", json!(1)).await.unwrap();
    hub.start("refund", "new", Value::Null).await.unwrap();
    assert!(wait_stall(&hub, "begun").await.contains("or terminate"));
    assert!(wait_stall(&hub, "new").await.contains("it fails unless"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_activity_that_kills_its_workers_is_isolated_and_stalls_only_its_own_instance() {
    let (kill, mut killed) = mpsc::unbounded_channel();
    let sound = Program::samples().activity("slow", |input| async move {
        busy(Duration::from_millis(200)).await;
        Ok(input)
    });
    let deadly = sound.clone().activity("poison", move |_| {
        let _ = kill.send(());
        pending()
    });

    let (node, hub) = dedicated_node(Setup::default()).await;
    let innocent = ["a", "b", "c"];
    for (id, name) in innocent
        .map(|id| (id, "slow"))
        .into_iter()
        .chain([("bad", "poison")])
    {
        let input = json!({"name": name, "input": 1});
        hub.schedule("call", id, input).await.unwrap();
    }

    let mut worker = hub.worker(&deadly).await;
    let mut kills = 0;
    let reason = loop {
        tokio::select! {
            biased;
            _ = killed.recv() => {
                kills += 1;
                drop(worker);
                worker = hub.worker(&deadly).await;
            }
            reason = wait_stall(&hub, "bad") => break reason,
        }
    };
    assert_eq!(kills, 5);
    assert!(reason.contains("the activity `poison`"), "{reason}");

    for id in innocent {
        assert_eq!(hub.output(id).await, 1);
    }
    eventually(TIMEOUT, "the stall is listed", async || {
        node.find_problem("workflows-stalled").await
    })
    .await;
    assert!(killed.is_empty() && node.log().contains("a workflow has stalled"));

    disconnect(&node, worker).await;
    let mended = sound.activity("poison", |input| async move { Ok(input) });
    let _worker = hub.worker(&mended).await;
    command(&node, "resume --all --status stalled").expect("a resumption");
    assert_eq!(hub.output("bad").await, 1);
}
