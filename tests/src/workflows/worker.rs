//! A workflow worker on a real gRPC stream. It records its work items, and reconnects whenever the
//! stream ends. It can imitate several published SDKs, because they use the protocol differently.
//!
//! A *delta* is a turn that leaves out the part of the history that the worker has cached.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_proto::taskhub::work_item::Request;
use callboard_proto::taskhub::workflow_action::WorkflowActionType;
use callboard_proto::taskhub::*;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::task::{JoinHandle, JoinSet};
use tonic::Status;

use super::client::TaskHub;
use super::decode;
use super::program::Program;
use crate::background;
use crate::wait::{TIMEOUT, eventually};

const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// The published SDK that a worker imitates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sdk {
    /// Accepts history deltas.
    Go,
    /// Completes turns with the deprecated method.
    Java,
    /// Behaves like `Java`, but sends neither completion tokens nor a `taskExecutionId`.
    JavaScript,
}

/// Handles the work items of a worker. Each turn comes with its whole history, and the worker adds
/// the completion token to the response.
pub trait WorkHandler: Send + Sync {
    fn handle_turn<'a>(&'a self, turn: &'a WorkflowRequest) -> BoxFuture<'a, WorkflowResponse>;

    fn handle_activity<'a>(&'a self, task: &'a ActivityRequest) -> BoxFuture<'a, ActivityResponse>;

    /// Called when a delta does not match the history cached for the stream, which happens only
    /// after a fault.
    fn on_history_miss(&self, turn: &WorkflowRequest) {
        panic!("a delta does not fit this stream: {turn:?}");
    }

    /// Called when the node has acknowledged a result of this activity while its stream is still
    /// open. A later result may be ignored.
    fn on_result_acknowledged(&self, _task: &ActivityRequest) {}
}

impl WorkHandler for Program {
    fn handle_turn<'a>(&'a self, turn: &'a WorkflowRequest) -> BoxFuture<'a, WorkflowResponse> {
        Box::pin(std::future::ready(self.run_turn(turn)))
    }

    fn handle_activity<'a>(&'a self, task: &'a ActivityRequest) -> BoxFuture<'a, ActivityResponse> {
        Box::pin(self.run_activity(task))
    }
}

/// A running worker. Dropping it simulates a crash: the stream and all running activities end.
pub struct Worker {
    state: Arc<WorkerState>,
    task: JoinHandle<()>,
}

struct WorkerState {
    hub: TaskHub,
    sdk: Sdk,
    handler: Arc<dyn WorkHandler>,
    record: Mutex<WorkRecord>,
}

#[derive(Default)]
struct WorkRecord {
    has_connected: bool,
    turns: Vec<WorkflowRequest>,
    activities: Vec<ActivityRequest>,
}

impl TaskHub {
    pub async fn worker(&self, program: &Program) -> Worker {
        self.worker_like(Sdk::Go, program).await
    }

    /// Starts a worker that imitates `sdk`, and waits until its stream is open.
    pub async fn worker_like(&self, sdk: Sdk, program: &Program) -> Worker {
        let worker = {
            let _runtime = background().enter();
            Worker::spawn(self.with_new_connection(), sdk, Arc::new(program.clone()))
        };

        eventually(TIMEOUT, "the worker connects", async || {
            worker.state.record.lock().has_connected.then_some(())
        })
        .await;
        worker
    }
}

impl Worker {
    /// Starts a worker on the current runtime, and does not wait for its stream.
    pub fn spawn(hub: TaskHub, sdk: Sdk, handler: Arc<dyn WorkHandler>) -> Self {
        let state = Arc::new(WorkerState {
            hub,
            sdk,
            handler,
            record: Mutex::default(),
        });
        Self {
            task: tokio::spawn(state.clone().serve()),
            state,
        }
    }

    /// Returns the turns as they were received.
    pub fn turns(&self) -> Vec<WorkflowRequest> {
        self.state.record.lock().turns.clone()
    }

    pub fn turn_count(&self) -> usize {
        self.state.record.lock().turns.len()
    }

    pub fn activities(&self) -> Vec<ActivityRequest> {
        self.state.record.lock().activities.clone()
    }

    pub fn activities_for(&self, id: &str) -> Vec<ActivityRequest> {
        let belongs_to_instance = |task: &&ActivityRequest| {
            task.workflow_instance
                .as_ref()
                .is_some_and(|instance| instance.instance_id == id)
        };
        self.state
            .record
            .lock()
            .activities
            .iter()
            .filter(belongs_to_instance)
            .cloned()
            .collect()
    }

    /// Returns the inputs of the activities received for an instance.
    pub fn inputs(&self, id: &str) -> Vec<Value> {
        self.activities_for(id)
            .iter()
            .map(|task| decode(&task.input))
            .collect()
    }

    pub async fn wait_activities(&self, id: &str, count: usize) {
        let description = format!("the worker has got {count} activities of {id}");
        eventually(TIMEOUT, &description, async || {
            (self.activities_for(id).len() >= count).then_some(())
        })
        .await;
    }

    /// Frees the record of turns and activities.
    pub fn clear_record(&self) {
        *self.state.record.lock() = WorkRecord::default();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl WorkerState {
    async fn serve(self: Arc<Self>) {
        // Activities outlive their stream, as they do in the SDKs. A response that fails is not
        // sent again.
        let mut running = JoinSet::new();
        loop {
            // An error only leads to the next attempt, because the node may be down.
            let _ = self.read_stream(&mut running).await;
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Opens a stream, and spawns a task into `running` for each work item until the stream ends.
    async fn read_stream(
        self: &Arc<Self>,
        running: &mut JoinSet<Result<(), Status>>,
    ) -> Result<(), Status> {
        let capabilities = if self.sdk == Sdk::Go {
            vec![WorkerCapability::StatefulHistory as i32]
        } else {
            Vec::new()
        };
        let mut stream = self
            .hub
            .raw()
            .get_work_items(GetWorkItemsRequest { capabilities })
            .await?
            .into_inner();
        self.record.lock().has_connected = true;

        // Activities hold a weak reference, which shows whether their stream is still open.
        let stream_alive = Arc::new(());
        let mut histories = BTreeMap::<String, Vec<HistoryEvent>>::new();
        while let Some(item) = stream.message().await? {
            while running.try_join_next().is_some() {}
            let token = if self.sdk == Sdk::JavaScript {
                String::new()
            } else {
                item.completion_token
            };

            match item.request.expect("a work item has a request") {
                Request::WorkflowRequest(mut turn) => {
                    self.record.lock().turns.push(turn.clone());
                    if let Some(cached) = turn.cached_history {
                        let prefix = histories.remove(&turn.instance_id).unwrap_or_default();
                        turn.past_events = if prefix.len() == cached.event_count as usize {
                            [prefix, turn.past_events].concat()
                        } else {
                            self.handler.on_history_miss(&turn);
                            self.fetch_history(&turn).await?
                        };
                    }
                    if self.sdk == Sdk::Go {
                        histories.insert(turn.instance_id.clone(), turn.past_events.clone());
                    }
                    running.spawn(self.clone().complete_turn(turn, token));
                }
                Request::ActivityRequest(task) => {
                    self.record.lock().activities.push(task.clone());
                    running.spawn(self.clone().complete_activity(
                        task,
                        token,
                        Arc::downgrade(&stream_alive),
                    ));
                }
                Request::HealthPing(_) => panic!("the worker has not asked for pings"),
            }
        }
        Ok(())
    }

    async fn fetch_history(&self, turn: &WorkflowRequest) -> Result<Vec<HistoryEvent>, Status> {
        let request = GetInstanceHistoryRequest {
            instance_id: turn.instance_id.clone(),
        };
        let response = self.hub.raw().get_instance_history(request).await?;
        Ok(response.into_inner().events)
    }

    async fn complete_turn(
        self: Arc<Self>,
        turn: WorkflowRequest,
        completion_token: String,
    ) -> Result<(), Status> {
        let mut response = WorkflowResponse {
            completion_token,
            ..self.handler.handle_turn(&turn).await
        };
        if self.sdk == Sdk::JavaScript {
            for action in &mut response.actions {
                if let Some(WorkflowActionType::ScheduleTask(task)) =
                    &mut action.workflow_action_type
                {
                    task.task_execution_id.clear();
                }
            }
        }

        match self.sdk {
            Sdk::Go => self
                .hub
                .raw()
                .complete_workflow_task(response)
                .await
                .map(drop),
            Sdk::Java | Sdk::JavaScript => self
                .hub
                .raw()
                .complete_orchestrator_task(response)
                .await
                .map(drop),
        }
    }

    async fn complete_activity(
        self: Arc<Self>,
        task: ActivityRequest,
        completion_token: String,
        stream: Weak<()>,
    ) -> Result<(), Status> {
        let response = ActivityResponse {
            completion_token,
            ..self.handler.handle_activity(&task).await
        };
        self.hub.raw().complete_activity_task(response).await?;

        if stream.strong_count() > 0 {
            self.handler.on_result_acknowledged(&task);
        }
        Ok(())
    }
}
