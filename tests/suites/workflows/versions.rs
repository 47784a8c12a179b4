//! The code of a workflow changes while its instances run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_proto::taskhub::{
    ExecutionStalledEvent, OrchestrationStatus, PurgeInstancesRequest, StalledReason,
};
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use callboard_tests::workflows::{Program, disconnect};
use serde_json::{Value, json};

use crate::stage::{dedicated_node, events_of, expect_refusal, stage_with, stored_rows};

/// Each version returns its name after the event `go`.
fn versioned(versions: &[&'static str]) -> Program {
    versions
        .iter()
        .fold(Program::default(), |program, &version| {
            program.version("versioned", version, move |flow, _| {
                flow.event("go").map(|_| json!(version))
            })
        })
}

/// It asks for these patches, and returns the responses after the event `go`.
fn patched(patches: &'static [&str]) -> Program {
    Program::default().workflow("patched", move |flow, _| {
        let applied = patches.iter().map(|patch| flow.is_patched(patch)).collect();
        flow.event("go").map(|_| applied)
    })
}

#[tokio::test]
async fn the_latest_version_runs_and_the_history_names_it() {
    let hub = &stage_with(versioned(&["v1", "v2"])).await.hub;
    hub.start("versioned", "latest", Value::Null).await.unwrap();
    hub.raise("latest", "go", Value::Null).await.unwrap();
    assert_eq!(hub.output("latest").await, "v2");
    assert_eq!(
        events_of!(hub.history("latest").await, WorkflowStarted)[0]
            .version
            .as_ref()
            .unwrap()
            .name(),
        "v2"
    );
}

#[tokio::test]
async fn an_instance_stalls_until_a_worker_has_its_version() {
    let (node, hub) = dedicated_node(Setup::default()).await;
    let old = hub.worker(&versioned(&["v1"])).await;
    for id in ["kept", "purged"] {
        hub.start("versioned", id, Value::Null).await.unwrap();
    }
    disconnect(&node, old).await;
    let new = hub.worker(&versioned(&["v2"])).await;
    for id in ["kept", "purged"] {
        hub.raise(id, "go", Value::Null).await.unwrap();
        hub.wait_status(id, OrchestrationStatus::Stalled).await;
    }
    expect_refusal(hub.raise("purged", "go", Value::Null).await, "stalled");
    expect_refusal(hub.suspend("purged").await, "stalled");
    expect_refusal(hub.resume("purged").await, "stalled");
    expect_refusal(hub.terminate("purged").await, "stalled");
    expect_refusal(hub.purge("purged").await, "stalled");
    let forced = PurgeInstancesRequest {
        force: Some(true),
        ..Default::default()
    };
    assert_eq!(hub.purge_with("purged", forced).await.unwrap(), 1);
    assert_eq!(json!(stored_rows(&node, "purged").await), json!([]));

    // Each new worker gets one attempt.
    disconnect(&node, new).await;
    let new = hub.worker(&versioned(&["v2"])).await;
    eventually(TIMEOUT, "the turn is tried again", async || {
        new.turns().pop()
    })
    .await;
    stays(
        Duration::from_millis(1_200),
        "the number of turns",
        1,
        async || new.turns().len(),
    )
    .await;
    disconnect(&node, new).await;

    let _both = hub.worker(&versioned(&["v1", "v2"])).await;
    assert_eq!(hub.output("kept").await, "v1");
    let description = Some("Version not available: v1".to_owned());
    let stall = ExecutionStalledEvent {
        reason: StalledReason::VersionNotAvailable.into(),
        description,
    };
    assert_eq!(
        events_of!(hub.history("kept").await, ExecutionStalled),
        [stall]
    );
}

#[tokio::test]
async fn a_patch_is_stored_once_and_a_worker_without_it_stalls_the_instance() {
    let (node, hub) = dedicated_node(Setup::default()).await;
    let first = hub.worker(&patched(&["a"])).await;
    hub.start("patched", "one", Value::Null).await.unwrap();
    disconnect(&node, first).await;

    let older = hub.worker(&patched(&[])).await;
    hub.raise("one", "go", Value::Null).await.unwrap();
    hub.wait_status("one", OrchestrationStatus::Stalled).await;
    disconnect(&node, older).await;

    let _newer = hub.worker(&patched(&["a", "b"])).await;
    assert_eq!(hub.output("one").await, json!([true, false]));
    let history = hub.history("one").await;
    assert_eq!(
        events_of!(history, ExecutionStalled)[0].reason(),
        StalledReason::PatchMismatch
    );
    let versions = events_of!(history, WorkflowStarted)
        .into_iter()
        .filter_map(|turn| turn.version);
    assert_eq!(
        Vec::from_iter(versions.flat_map(|version| version.patches)),
        ["a"]
    );
}

/// All other tests rely on this check of their worker.
#[tokio::test]
async fn a_workflow_that_leaves_its_history_fails() {
    static REPLAYS: AtomicBool = AtomicBool::new(false);
    let program = Program::default().workflow("fickle", |flow, input| {
        flow.call(
            if REPLAYS.swap(true, Ordering::Relaxed) {
                "increment"
            } else {
                "echo"
            },
            input,
        )
    });
    let hub = &stage_with(program).await.hub;
    hub.start("fickle", "fickle", json!(1)).await.unwrap();
    assert_eq!(
        hub.wait_ended("fickle")
            .await
            .failure_details
            .unwrap()
            .error_type,
        "NonDeterminism"
    );
}
