//! The commands that change all instances that match a filter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use callboard_proto::taskhub::{
    OrchestrationStatus, RerunWorkflowFromEventRequest, TerminateRequest,
};
use callboard_tests::node::{Node, Setup};
use callboard_tests::workflows::{Program, TaskHub, Work};
use serde_json::{Value, json};

use crate::operators::{command, ids, prints, refuses};
use crate::search::counted;
use crate::stage::{dedicated_node, events_of};

/// More instances than one page of a change has, and than one batch of a count.
const MANY: usize = 130;

/// Returns a program whose `order` reserves, waits for the events `go` and `paid`, and calls
/// `ship` between them. `ship` fails until `is_repaired` is set.
fn shop(is_repaired: Arc<AtomicBool>) -> Program {
    let ship = move |item| {
        let result = if is_repaired.load(Ordering::Relaxed) {
            Ok(item)
        } else {
            Err("no carrier".to_owned())
        };
        std::future::ready(result)
    };

    Program::samples()
        .activity("ship", ship)
        .workflow("order", |flow, _| {
            flow.call("echo", json!("reserve"))?;
            flow.event("go")?;
            flow.call("ship", json!("ship"))?;
            flow.event("paid")
        })
}

/// Runs an order that is paid for, and then fails to ship.
async fn fail_order(hub: &TaskHub, id: &str) {
    hub.start("order", id, Value::Null).await.unwrap();
    hub.raise(id, "paid", json!(id)).await.unwrap();
    hub.raise(id, "go", Value::Null).await.unwrap();
    assert_eq!(hub.failure(id).await, "no carrier");
}

/// Runs a rerun, and returns the ids of its copies.
#[track_caller]
fn copies(node: &Node, line: &str) -> Vec<String> {
    let output = command(node, line).expect(line);
    output
        .lines()
        .filter_map(|line| line.strip_prefix("Rerunning workflow instance: "))
        .map(str::to_owned)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_reaches_all_its_pages_and_nothing_else() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    hub.schedule("other", "spared", Value::Null).await.unwrap();
    for number in 0..MANY {
        let id = format!("order-{number}");
        hub.schedule("wait", &id, Value::Null).await.unwrap();
    }
    assert_eq!(counted(&node, "name=wait").await, MANY as u64);

    prints(
        &node,
        "suspend --all -w wait --dry-run",
        "Would suspend 130 instances.\n",
    );
    assert_eq!(ids(&node, "-s suspended").len(), 0);
    prints(
        &node,
        "suspend --all -w wait -r audit",
        "Suspended 130 instances.\n",
    );
    assert_eq!(ids(&node, "-s pending"), ["spared"]);
    prints(&node, "show order-0", "audit");

    prints(
        &node,
        "resume --all --id-prefix order-12",
        "Resumed 11 instances.\n",
    );
    refuses(
        &node,
        "resume --all -s failed",
        "cannot resume instances that are FAILED",
    );
    prints(&node, "terminate --before 1h", "Terminated 0 instances.\n");
    prints(
        &node,
        "terminate --all -s suspended -o 7",
        "Terminated 119 instances.\n",
    );
    prints(&node, "show order-0", "Output: 7\n");

    prints(
        &node,
        "purge --all --dry-run",
        "Would purge 119 instances.\n",
    );
    assert_eq!(ids(&node, "-s terminated").len(), 119);
    assert_eq!(ids(&node, "-s pending").len(), 12);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_termination_by_filter_gives_no_parent_the_failure_of_its_child() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    let _worker = hub.worker(&Program::samples()).await;
    let child = json!({"name": "wait", "id": "leaf"});
    hub.start("parent", "root", child).await.unwrap();
    hub.wait_status("leaf", OrchestrationStatus::Running).await;
    prints(
        &node,
        "terminate --all -w wait --dry-run",
        "Would terminate 1 instance.\n",
    );

    // The child is newer, so the first page has only the child.
    let path = "/cluster/v1/workflows/change?action=terminate&app=shop&limit=1";
    let page = node.post(path).send().await.expect(200).json();
    assert_eq!(page["skipped"], json!(["leaf: it ends with its parent"]));

    let next = format!("{path}&after={}", page["next"].as_str().unwrap());
    node.post(&next).send().await.expect(200);
    for id in ["root", "leaf"] {
        hub.wait_status(id, OrchestrationStatus::Terminated).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rerun_by_filter_makes_one_copy_of_each_instance_at_the_step_that_failed() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    let is_repaired = Arc::new(AtomicBool::new(false));
    let worker = hub.worker(&shop(is_repaired.clone())).await;
    fail_order(&hub, "a").await;
    fail_order(&hub, "b").await;

    prints(&node, "rerun --all --dry-run", "Would rerun 2 instances.\n");
    prints(
        &node,
        "rerun --all --activity pay",
        "Reran 0 instances, and skipped 2.\n",
    );
    assert_eq!(ids(&node, "-w order"), ["a", "b"]);

    // These copies fail, too, and so match the filter.
    let first_copies = copies(&node, "rerun --all");
    assert_eq!(first_copies.len(), 2);
    for id in &first_copies {
        assert_eq!(hub.failure(id).await, "no carrier");
    }
    prints(&node, "rerun --all", "Reran 0 instances, and skipped 4.\n");

    is_repaired.store(true, Ordering::Relaxed);
    let mut second_copies = copies(&node, "rerun --all --include-copies");
    second_copies.sort();
    assert_eq!(second_copies.len(), 2);
    for (id, original) in second_copies.iter().zip(["a", "b"]) {
        assert_eq!(hub.output(id).await, original);
        assert_eq!(worker.inputs(id), ["ship"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rerun_by_filter_does_not_repeat_the_work_of_a_copy_that_is_purged() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    let is_repaired = Arc::new(AtomicBool::new(false));
    let _worker = hub.worker(&shop(is_repaired.clone())).await;
    fail_order(&hub, "a").await;
    fail_order(&hub, "b").await;
    copies(&node, "rerun a --activity ship --new-instance-id too-early");
    assert_eq!(hub.failure("too-early").await, "no carrier");
    is_repaired.store(true, Ordering::Relaxed);

    // The operator tries one instance by its id, and then reruns the rest.
    for (line, original) in [("rerun a --activity ship", "a"), ("rerun --all", "b")] {
        let made = copies(&node, line);
        assert_eq!(made.len(), 1, "{line}");
        assert_eq!(hub.output(&made[0]).await, original);
    }

    prints(&node, "purge --all -s completed", "Purged 2 instances.\n");
    prints(&node, "rerun --all", "Reran 0 instances, and skipped 3.\n");
    assert_eq!(copies(&node, "rerun b --activity ship").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_rerun_of_an_operator_keeps_the_events_that_arrived_after_its_step() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    let is_repaired = Arc::new(AtomicBool::new(false));
    let _worker = hub.worker(&shop(is_repaired.clone())).await;
    fail_order(&hub, "a").await;
    is_repaired.store(true, Ordering::Relaxed);

    for line in ["rerun --all --activity echo", "rerun a --activity echo"] {
        assert_eq!(hub.output(&copies(&node, line)[0]).await, "a", "{line}");
    }

    copies(&node, "rerun a --drop-events --new-instance-id dropped");
    let request = RerunWorkflowFromEventRequest {
        source_instance_id: "a".into(),
        new_instance_id: Some("by-sdk".into()),
        ..Default::default()
    };
    hub.raw().rerun_workflow_from_event(request).await.unwrap();
    for id in ["dropped", "by-sdk"] {
        hub.raise(id, "paid", json!("again")).await.unwrap();
        hub.raise(id, "go", Value::Null).await.unwrap();
        assert_eq!(hub.output(id).await, "again");
        assert_eq!(events_of!(hub.history(id).await, EventRaised).len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rerun_does_not_silently_drop_the_event_of_a_child() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    let program = shop(Arc::default()).workflow("basket", |flow, _| {
        flow.run(Work::child(
            "parent",
            json!({"name": "order", "id": "leaf"}),
        ))
    });
    let _worker = hub.worker(&program).await;
    hub.start("basket", "root", Value::Null).await.unwrap();
    hub.wait_status("leaf", OrchestrationStatus::Running).await;
    hub.raise("leaf", "paid", Value::Null).await.unwrap();
    hub.raise("leaf", "go", Value::Null).await.unwrap();
    hub.wait_status("root", OrchestrationStatus::Failed).await;

    for line in ["rerun root", "rerun --all --dry-run", "rerun --all"] {
        let reason = "the child 'leaf' would start again without its event 'paid'";
        refuses(&node, line, reason);
    }
    assert_eq!(ids(&node, "-w basket"), ["root"]);
    assert_eq!(copies(&node, "rerun --all --drop-events").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_and_its_preview_skip_a_parent_whose_child_runs() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    let _worker = hub.worker(&Program::samples()).await;
    let child = json!({"name": "wait", "id": "leaf"});
    hub.start("parent", "root", child).await.unwrap();
    hub.wait_status("leaf", OrchestrationStatus::Running).await;
    let alone = TerminateRequest {
        instance_id: "root".into(),
        recursive: false,
        ..Default::default()
    };
    hub.raw().terminate_instance(alone).await.unwrap();

    let preview = "Would purge 0 instances, and skip 1.\n";
    prints(&node, "purge --all --dry-run", preview);
    prints(&node, "purge --all", "Purged 0 instances, and skipped 1.\n");
    refuses(&node, "purge root", "child workflow 'leaf'");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_with_several_ids_says_what_it_has_not_done() {
    let (node, hub) = dedicated_node(Setup::new("shop")).await;
    hub.schedule("wait", "a", Value::Null).await.unwrap();

    refuses(&node, "terminate nil a", "the ids after it were not tried");
    refuses(
        &node,
        "rerun a nil --new-instance-id b",
        "only one instance",
    );
    prints(&node, "terminate a", "terminated successfully");
    refuses(&node, "rerun a", "ended before its first step");
}
