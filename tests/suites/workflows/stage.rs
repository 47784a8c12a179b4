//! The node and the worker that most tests share. Each test has ids and names of its own, and
//! connects no other worker.

use std::fmt::Debug;
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use callboard_proto::Timestamp;
use callboard_proto::taskhub::{
    ActivityRequest, ActivityResponse, WorkflowRequest, WorkflowResponse,
};
use callboard_tests::background;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, Sdk, TaskHub, WorkHandler, Worker, outline};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tonic::{Code, Status};

/// The workflows of the HTTP API.
pub const API: &str = "/v1.0/workflows/dapr";
/// An input of the workflow `sleep`.
pub const HOUR: u64 = 3_600_000;

/// The shared node, with its task hub client and its worker.
pub struct HubStage {
    pub node: Node,
    pub hub: TaskHub,
    pub worker: Worker,
}

/// Returns the shared node of the app `myapp`, with a worker of [`Program::samples`].
pub async fn stage() -> &'static HubStage {
    static STAGE: OnceCell<HubStage> = OnceCell::const_new();
    STAGE
        .get_or_init(async || {
            let node = Setup::default().ready().await;
            let hub = TaskHub::for_node(&node);
            let worker = {
                let _runtime = background().enter();
                Worker::spawn(TaskHub::for_node(&node), Sdk::Go, Arc::new(SharedProgram))
            };

            hub.run("echo", "worker-has-connected", Value::Null).await;
            HubStage { node, hub, worker }
        })
        .await
}

/// Adds this program to the shared worker, and returns the [`stage`].
pub async fn stage_with(program: Program) -> &'static HubStage {
    PROGRAM.lock().extend(program);
    stage().await
}

static PROGRAM: LazyLock<Mutex<Program>> = LazyLock::new(|| Mutex::new(Program::samples()));

/// A work handler that runs the current content of `PROGRAM`.
struct SharedProgram;

impl WorkHandler for SharedProgram {
    fn handle_turn<'a>(&'a self, turn: &'a WorkflowRequest) -> BoxFuture<'a, WorkflowResponse> {
        Box::pin(std::future::ready(PROGRAM.lock().run_turn(turn)))
    }

    fn handle_activity<'a>(&'a self, task: &'a ActivityRequest) -> BoxFuture<'a, ActivityResponse> {
        let program = PROGRAM.lock().clone();
        Box::pin(async move { program.run_activity(task).await })
    }
}

/// Starts a node for one test, and returns it with its client. It has one partition, so it starts
/// fast.
pub async fn dedicated_node(setup: Setup) -> (Node, TaskHub) {
    let node = setup.splitting().ready().await;
    let hub = TaskHub::for_node(&node);
    (node, hub)
}

/// Waits until the [`outline`] of a history contains `expected`.
pub async fn wait_history(hub: &TaskHub, id: &str, expected: &str) {
    let description = format!("the history of {id} has {expected}");
    eventually(TIMEOUT, &description, async || {
        outline(&hub.history(id).await)
            .contains(expected)
            .then_some(())
    })
    .await;
}

/// Returns whether an exported row is a message whose delivery its sender has not committed yet.
fn is_outbox_row(row: &Value) -> bool {
    row["stateKey"]
        .as_str()
        .is_some_and(|key| key.starts_with("outbox-"))
}

/// Waits until no instance has a message in its outbox.
///
/// A message takes effect before its sender commits the delivery. Rows that are copied in between
/// send it again.
pub async fn wait_outboxes_empty(node: &Node) {
    eventually(TIMEOUT, "all outboxes are empty", async || {
        let rows = stored_rows(node, "").await;
        (!rows.iter().any(is_outbox_row)).then_some(())
    })
    .await;
}

/// Asserts that an instance is purged.
///
/// A purge leaves only in-flight messages, with their reminders. After their delivery, nothing is
/// left.
pub async fn expect_purged(node: &Node, id: &str) {
    for row in stored_rows(node, id).await {
        assert!(is_outbox_row(&row) || row["kind"] == "reminder", "{row}");
    }

    eventually(TIMEOUT, &format!("{id} has no row"), async || {
        stored_rows(node, id).await.is_empty().then_some(())
    })
    .await;
}

/// Fetches all rows and reminders of the store whose actor has this text in its id.
pub async fn stored_rows(node: &Node, id: &str) -> Vec<Value> {
    let cut = eventually(TIMEOUT, "a cut of the logs", async || {
        Some(node.post("/cluster/v1/backup/cut").send().await)
            .filter(|response| response.status == 200)
    });
    let cut = cut.await.json();

    let mut rows = Vec::new();
    for (log, end) in cut["ends"].as_object().expect("the ends of the logs") {
        let log: u32 = log.parse().expect("the number of a log");
        let mut scan =
            json!({"history": cut["history"], "log": log, "notBefore": end, "hasSecrets": false});
        while scan.get("cursor") != Some(&Value::Null) {
            let page = node
                .post("/cluster/v1/backup/rows")
                .json(&scan)
                .send()
                .await
                .expect(200)
                .json();
            rows.extend_from_slice(page["records"].as_array().expect("records"));
            scan["cursor"] = page["next"].clone();
        }
    }

    rows.retain(|row| {
        row["id"]
            .as_str()
            .is_some_and(|actor_id| actor_id.contains(id))
    });
    rows
}

/// Waits until the store has this number of reminders for an instance.
pub async fn wait_reminders(node: &Node, id: &str, count: usize) {
    eventually(
        TIMEOUT,
        &format!("{id} has {count} reminders"),
        async || {
            let rows = stored_rows(node, id).await;
            let reminders = rows.iter().filter(|row| row["kind"] == "reminder").count();
            (reminders == count).then_some(())
        },
    )
    .await;
}

/// Checks that a call has failed with this text in its message, and returns the code.
#[track_caller]
pub fn expect_refusal<T: Debug>(result: Result<T, Status>, text: &str) -> Code {
    let status = result.expect_err(text);
    assert!(
        status.message().contains(text),
        "expected {text:?}: {status}"
    );
    status.code()
}

#[track_caller]
pub fn to_system_time(stamp: Option<Timestamp>) -> SystemTime {
    stamp.expect("a time").try_into().expect("a valid time")
}

/// Collects the events of one type in a history.
macro_rules! events_of {
    ($history:expr, $kind:ident) => {
        Vec::from_iter($history.iter().filter_map(|event| {
            let Some(callboard_proto::taskhub::history_event::EventType::$kind(found)) =
                &event.event_type
            else {
                return None;
            };
            Some(found.clone())
        }))
    };
}
pub(crate) use events_of;
