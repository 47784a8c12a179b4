//! Workflow instances in each status, and with each kind of open work.

use std::future::pending;
use std::time::Duration;

use callboard_proto::taskhub::OrchestrationStatus::{Stalled, Suspended, Terminated};
use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{CreateChildWorkflowAction, HistoryPropagationScope};

use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, Sdk, TaskHub, disconnect};
use serde_json::{Value, json};

use super::Kept;
use crate::installation::Installation;
use crate::notes::Notes;

/// More activities than a queue holds in memory, so that the last instance waits on disk.
const BACKLOG: u64 = 300;
const HOUR_MILLIS: u64 = Duration::from_hours(1).as_millis() as u64;

/// The code at the time of the check.
fn program() -> Program {
    without_refund()
        .activity("slow", |input| async move { Ok(input) })
        .activity("refund", |input| async move { Ok(input) })
}

/// The code while the records are written: `slow` never ends, and `refund` is missing.
fn without_refund() -> Program {
    Program::samples()
        .activity("slow", |_| pending())
        .workflow("year", |flow, _| {
            let child = flow.act(Action::CreateChildWorkflow(CreateChildWorkflowAction {
                name: "months".to_owned(),
                instance_id: "child".to_owned(),
                input: Some("1".to_owned()),
                history_propagation_scope: Some(HistoryPropagationScope::Lineage.into()),
                ..Default::default()
            }));
            flow.wait(child)
        })
        .workflow("months", |flow, month| {
            if month == 1 {
                flow.call("echo", month)?;
                return flow.continue_as_new(json!(2));
            }
            flow.set_status(json!("billing"));
            Ok(json!([
                flow.call("increment", month.clone())?,
                flow.call("slow", month)?
            ]))
        })
}

pub async fn write(site: &Installation, notes: &mut Notes) {
    write_with_javascript(site).await;

    let hub = TaskHub::for_node(&site.orders.node);
    // Only a name that an earlier worker may have known stalls an instance.
    disconnect(&site.orders.node, hub.worker(&program()).await).await;
    let worker = hub.worker(&without_refund()).await;
    let start = async |name, id, input| hub.start(name, id, input).await.expect("a start");

    assert_eq!(hub.run("chain", "completed", json!(3)).await, 3);
    hub.run("echo", "purged", json!(1)).await;
    hub.purge("purged").await.expect("a purge");
    start("fail", "failed", json!("out of stock")).await;
    hub.failure("failed").await;

    // The Configuration of the app purges it after an hour.
    start("wait", "terminated", Value::Null).await;
    hub.terminate("terminated").await.expect("a termination");
    hub.wait_status("terminated", Terminated).await;

    start("wait", "waiting", Value::Null).await;
    start("sleep", "sleeping", json!(HOUR_MILLIS)).await;
    start("wait", "suspended", Value::Null).await;
    hub.suspend("suspended").await.expect("a suspension");
    hub.wait_status("suspended", Suspended).await;
    hub.raise("suspended", "go", json!("buffered"))
        .await
        .expect("an event");

    start("call", "stalled", json!({"name": "refund", "input": 5})).await;
    hub.wait_status("stalled", Stalled).await;
    start("year", "parent", Value::Null).await;
    worker.wait_activities("child", 3).await;

    // No worker of `billing` runs.
    let remote = json!({"name": "echo", "input": "remote", "app": "billing"});
    start("call", "remote", remote).await;
    start("fan", "backlog", json!({"name": "slow", "count": BACKLOG})).await;
    start("call", "queued", json!({"name": "slow", "input": "last"})).await;

    disconnect(&site.orders.node, worker).await;
    hub.schedule("echo", "pending", json!(7))
        .await
        .expect("a start");

    for id in ["completed", "failed", "waiting"] {
        let path = format!("/cluster/v1/workflow?app=orders&id={id}");
        notes.record(site, Kept::Always, &path, id).await;
    }
    for (status, id) in [("COMPLETED", "completed"), ("SUSPENDED", "suspended")] {
        let path = format!("/cluster/v1/workflows?app=orders&status={status}");
        notes.record(site, Kept::Always, &path, id).await;
    }
}

/// The SDK for JavaScript sends neither tokens nor the execution ids of tasks.
async fn write_with_javascript(site: &Installation) {
    let hub = TaskHub::for_node(&site.billing.node);
    let worker = hub.worker_like(Sdk::JavaScript, &without_refund()).await;

    hub.start("wait", "terminated", Value::Null)
        .await
        .expect("a start");
    hub.terminate("terminated").await.expect("a termination");
    hub.wait_status("terminated", Terminated).await;
    hub.start("months", "months", json!(1))
        .await
        .expect("a start");
    worker.wait_activities("months", 3).await;
    disconnect(&site.billing.node, worker).await;
}

pub async fn check(site: &Installation) {
    let hub = TaskHub::for_node(&site.orders.node);
    let _worker = hub.worker(&program()).await;
    let billing = TaskHub::for_node(&site.billing.node);
    let _javascript = billing.worker_like(Sdk::JavaScript, &program()).await;
    hub.raise("waiting", "go", json!("raised"))
        .await
        .expect("an event");
    hub.resume("suspended").await.expect("a resumption");

    for (id, output) in [
        ("completed", json!(3)),
        ("waiting", json!("raised")),
        ("sleeping", Value::Null),
        ("suspended", json!("buffered")),
        ("stalled", json!(5)),
        ("parent", json!([3, 2])),
        ("remote", json!("remote")),
        ("backlog", (0..BACKLOG).collect()),
        ("queued", json!("last")),
        ("pending", json!(7)),
    ] {
        assert_eq!(hub.output(id).await, output, "{id}");
    }
    assert_eq!(billing.output("months").await, json!([3, 2]));
    billing.wait_status("terminated", Terminated).await;
    assert!(hub.failure("failed").await.contains("out of stock"));

    for id in ["purged", "terminated"] {
        eventually(TIMEOUT, &format!("{id} is purged"), async || {
            hub.get(id).await.expect("a read").is_none().then_some(())
        })
        .await;
    }
}
