//! What a worker gets on its stream, and which of its responses count.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_proto::taskhub::{
    ActivityResponse, GetWorkItemsRequest, OrchestrationStatus, TaskFailureDetails, WorkItem,
    WorkflowResponse, WorkflowVersion, work_item,
};
use callboard_tests::node::Setup;
use callboard_tests::slots::Slot;
use callboard_tests::wait::{Gate, TIMEOUT, stays};
use callboard_tests::workflows::{Program, Sdk, TaskHub, disconnect, outline};
use serde_json::{Value, json};
use tonic::Streaming;

use crate::stage::{dedicated_node, events_of, stage};

/// A worker whose steps the test takes one by one. It runs [`Program::samples`].
pub struct ManualWorker {
    /// Where it sends its responses to turns.
    hub: TaskHub,
    items: Streaming<WorkItem>,
    returns_tokens: bool,
}

impl ManualWorker {
    pub async fn connect(hub: &TaskHub) -> Self {
        let items = hub
            .raw()
            .get_work_items(GetWorkItemsRequest::default())
            .await
            .unwrap()
            .into_inner();
        Self {
            hub: hub.clone(),
            items,
            returns_tokens: true,
        }
    }

    /// Answers turns until an activity arrives. Returns the result of that activity, and does not
    /// send it.
    pub async fn next_result(&mut self) -> ActivityResponse {
        loop {
            if let Some(result) = self.step().await {
                return result;
            }
        }
    }

    /// Takes the next item. Answers it if it is a turn. For an activity, returns the result and
    /// does not send it.
    pub async fn step(&mut self) -> Option<ActivityResponse> {
        let item = tokio::time::timeout(TIMEOUT, self.items.message())
            .await
            .expect("an item arrives");
        let WorkItem {
            request,
            mut completion_token,
        } = item.unwrap().expect("the stream is open");
        if !self.returns_tokens {
            completion_token.clear();
        }

        match request.unwrap() {
            work_item::Request::WorkflowRequest(turn) => {
                let response = WorkflowResponse {
                    completion_token,
                    ..Program::samples().run_turn(&turn)
                };
                self.hub
                    .raw()
                    .complete_workflow_task(response)
                    .await
                    .unwrap();
                None
            }
            work_item::Request::ActivityRequest(task) => Some(ActivityResponse {
                completion_token,
                ..Program::samples().run_activity(&task).await
            }),
            work_item::Request::HealthPing(_) => panic!("the worker has not asked for pings"),
        }
    }
}

#[tokio::test]
async fn only_the_first_result_of_the_present_execution_counts() {
    let (_node, hub) = dedicated_node(Setup::default()).await;
    let mut manual = ManualWorker::connect(&hub).await;
    let send = async |result| hub.raw().complete_activity_task(result).await.unwrap();
    let wrong = |result: &ActivityResponse| ActivityResponse {
        result: Some("100".into()),
        ..result.clone()
    };
    hub.schedule("chain", "one", json!(2)).await.unwrap();
    let former = manual.next_result().await;
    hub.terminate("one").await.unwrap();

    hub.schedule("chain", "one", json!(2)).await.unwrap();
    let first = manual.next_result().await;
    send(wrong(&former)).await;
    send(ActivityResponse {
        completion_token: "another".into(),
        ..wrong(&first)
    })
    .await;
    send(ActivityResponse {
        instance_id: "unknown".into(),
        ..Default::default()
    })
    .await;
    send(first.clone()).await;
    // The first result is in the inbox here, and in the history after the next turn.
    send(wrong(&first)).await;
    let second = manual.next_result().await;
    send(wrong(&first)).await;
    send(second).await;
    drop(manual);

    let worker = hub.worker(&Program::samples()).await;
    assert_eq!(hub.output("one").await, 2);
    assert_eq!(
        outline(&hub.history("one").await),
        "WS ES TS0 WS TC0 TS1 WS TC1 EC"
    );
    assert_eq!(worker.activities(), []);
}

#[tokio::test]
async fn a_result_from_before_a_reconnect_counts_by_its_token() {
    let (_node, hub) = dedicated_node(Setup::default()).await;
    let mut before = ManualWorker::connect(&hub).await;
    hub.schedule("chain", "one", json!(2)).await.unwrap();
    let first = before.next_result().await;
    drop(before);

    // The activity has been sent again when its first result arrives.
    let mut after = ManualWorker::connect(&hub).await;
    let task = first.task_id;
    assert_eq!(after.next_result().await.task_id, task);
    hub.raw().complete_activity_task(first).await.unwrap();
    assert_eq!(after.next_result().await.task_id, next_task(task));
}

/// The id of an execution's second task. The worker knows both ids with the same bits flipped.
fn next_task(first: i32) -> i32 {
    first ^ 1
}

/// The instance is started again while the activity of its first execution still runs.
#[tokio::test]
async fn a_result_without_a_token_that_outlives_its_node_is_not_taken_for_a_later_execution() {
    let (mut node, hub) = dedicated_node(Setup::default()).await;
    let mut before = ManualWorker::connect(&hub).await;
    before.returns_tokens = false;
    hub.schedule("chain", "bill", json!(1)).await.unwrap();
    let month_1 = ActivityResponse {
        result: Some("100".into()),
        ..before.next_result().await
    };
    node.restart_ready().await;

    let hub = TaskHub::for_node(&node);
    let mut after = ManualWorker::connect(&hub).await;
    after.returns_tokens = false;
    let mut outputs = Vec::new();
    for month in [1, 2] {
        if month == 2 {
            hub.schedule("chain", "bill", json!(1)).await.unwrap();
        }
        let result = after.next_result().await;
        if month == 2 {
            hub.raw()
                .complete_activity_task(month_1.clone())
                .await
                .unwrap();
        }
        hub.raw().complete_activity_task(result).await.unwrap();
        assert!(after.step().await.is_none());
        outputs.push(hub.output("bill").await);
    }
    assert_eq!(outputs[0], outputs[1]);
}

/// With a limit of one, each activity needs the slot that the result of the previous one has freed
/// at the node of the stream.
#[tokio::test]
async fn responses_that_arrive_at_another_node_of_the_app_count_with_and_without_tokens() {
    let _slot = Slot::for_cluster().await;
    let limits = json!({"workflow": {"maxConcurrentActivityInvocations": 1}});
    let (node, hub) = dedicated_node(Setup::default().configuration("limits", limits)).await;
    let join = format!("--join={}", node.peer());
    let (_gateway, other) = dedicated_node(Setup::default().args(&["--role=gateway", &join])).await;

    let mut manual = ManualWorker::connect(&hub).await;
    manual.hub = other.clone();
    for (id, returns_tokens) in [("without", false), ("with", true)] {
        manual.returns_tokens = returns_tokens;
        other.schedule("chain", id, json!(3)).await.unwrap();

        // The instance is terminated before its last result, so the worker has no turn left.
        for task in 0..3 {
            let result = manual.next_result().await;
            assert_eq!(result.instance_id, id);
            if task == 2 {
                hub.terminate(id).await.unwrap();
            }
            other.raw().complete_activity_task(result).await.unwrap();
        }
    }
}

/// The former node still knows the activity, but only the new one can free its slot.
#[tokio::test]
async fn a_result_without_a_token_follows_a_worker_that_has_reconnected_to_another_node() {
    let _slot = Slot::for_cluster().await;
    let limits = json!({"workflow": {"maxConcurrentActivityInvocations": 1}});
    let setup = || Setup::default().configuration("limits", limits.clone());
    let (node, former) = dedicated_node(setup()).await;
    let join = format!("--join={}", node.peer());
    let (_gateway, current) = dedicated_node(setup().args(&["--role=gateway", &join])).await;

    let mut before = ManualWorker::connect(&former).await;
    before.returns_tokens = false;
    former.schedule("chain", "one", json!(2)).await.unwrap();
    let task = before.next_result().await.task_id;
    drop(before);

    let mut after = ManualWorker::connect(&current).await;
    after.returns_tokens = false;
    let result = after.next_result().await;
    assert_eq!(result.task_id, task);

    former.raw().complete_activity_task(result).await.unwrap();
    assert_eq!(after.next_result().await.task_id, next_task(task));
}

#[tokio::test]
async fn an_error_of_the_task_hub_has_no_details() {
    let refusal = stage().await.hub.terminate("unknown").await.unwrap_err();
    assert_eq!(refusal.message(), "no such instance exists");
    assert!(refusal.details().is_empty());
}

#[tokio::test]
async fn an_activity_runs_again_if_its_result_cannot_be_read() {
    let (_node, hub) = dedicated_node(Setup::default()).await;
    let mut manual = ManualWorker::connect(&hub).await;
    hub.schedule("chain", "one", json!(1)).await.unwrap();
    let mut result = manual.next_result().await;
    // No decoder takes a message of this depth.
    for _ in 0..110 {
        let inner_failure = result.failure_details.map(Box::new);
        result.failure_details = Some(TaskFailureDetails {
            inner_failure,
            ..Default::default()
        });
    }
    hub.raw().complete_activity_task(result).await.unwrap_err();
    let _worker = hub.worker(&Program::samples()).await;
    assert_eq!(hub.output("one").await, 1);
}

#[tokio::test]
async fn each_kind_of_worker_runs_a_chain_and_gets_deltas_only_if_it_asks() {
    let (node, hub) = dedicated_node(Setup::default()).await;
    for sdk in [Sdk::Go, Sdk::Java, Sdk::JavaScript] {
        let worker = hub.worker_like(sdk, &Program::samples()).await;
        assert_eq!(hub.run("chain", "sum", json!(5)).await, 5);
        // The first turn has no past events, so the worker has nothing to keep before the second.
        let deltas = Vec::from_iter(
            worker
                .turns()
                .iter()
                .map(|turn| turn.cached_history.is_some()),
        );
        assert!(
            !deltas[0] && deltas[2..] == [sdk == Sdk::Go; 4],
            "{sdk:?}: {deltas:?}"
        );
        let executions = BTreeSet::from_iter(
            worker
                .activities()
                .into_iter()
                .map(|task| task.task_execution_id),
        );
        assert_eq!(executions.len(), 5, "{sdk:?}");
        disconnect(&node, worker).await;
    }
}

#[tokio::test]
async fn an_activity_goes_to_another_worker_only_when_its_stream_has_ended() {
    static GATE: Gate = Gate::closed();
    let program = Program::samples().gated("long", &GATE);
    let (_node, hub) = dedicated_node(Setup::default()).await;
    let first = hub.worker(&program).await;
    hub.start("call", "one", json!({"name": "long", "input": 1}))
        .await
        .unwrap();
    first.wait_activities("one", 1).await;

    drop(hub.worker(&program).await);
    let second = hub.worker(&program).await;
    hub.raise("one", "unrelated", Value::Null).await.unwrap();
    // The wake-up of the instance is due within this time.
    let runs = async || first.activities().len() + second.activities().len();
    stays(Duration::from_millis(1_500), "the number of runs", 1, runs).await;

    let execution = first.activities().remove(0).task_execution_id;
    drop(first);
    second.wait_activities("one", 1).await;
    assert_eq!(second.activities()[0].task_execution_id, execution);
    GATE.open();
    assert_eq!(hub.output("one").await, 1);
}

#[tokio::test]
async fn an_answer_with_too_many_fields_stalls_its_instance_until_another_worker_connects() {
    let (_node, hub) = dedicated_node(Setup::default()).await;
    let mut manual = ManualWorker::connect(&hub).await;
    hub.schedule("echo", "wide", json!(7)).await.unwrap();
    tokio::time::timeout(TIMEOUT, manual.items.message())
        .await
        .expect("a turn arrives")
        .unwrap();
    let version = Some(WorkflowVersion {
        patches: vec![String::new(); 400_000],
        name: None,
    });
    let response = WorkflowResponse {
        instance_id: "wide".into(),
        version,
        ..Default::default()
    };
    hub.raw().complete_workflow_task(response).await.unwrap();
    hub.wait_status("wide", OrchestrationStatus::Stalled).await;
    assert!(
        events_of!(hub.history("wide").await, ExecutionStalled)[0]
            .description()
            .contains("protobuf fields")
    );
    drop(manual);
    let _worker = hub.worker(&Program::samples()).await;
    assert_eq!(hub.output("wide").await, 7);
}
