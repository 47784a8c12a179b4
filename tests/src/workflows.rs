//! A small workflow SDK for tests: a [`Program`] of workflows and activities, a [`Worker`] that
//! runs it, and the client [`TaskHub`].

mod client;
mod program;
mod replay;
mod worker;

use callboard_proto::taskhub::HistoryEvent;
use callboard_proto::taskhub::history_event::EventType;
pub use client::TaskHub;
pub use program::Program;
pub use replay::{Halt, Replay, Step, TaskId, Work};
use serde_json::Value;
pub use worker::{Sdk, WorkHandler, Worker};

use crate::node::Node;
use crate::wait::{TIMEOUT, eventually};

/// Ends the only worker of a node, and waits until the node knows that.
pub async fn disconnect(node: &Node, worker: Worker) {
    drop(worker);
    eventually(TIMEOUT, "the node has no worker", async || {
        let metadata = node.metadata().await;
        let workers = metadata["workflows"]["connectedWorkers"]
            .as_u64()
            .unwrap_or(0);
        (workers == 0).then_some(())
    })
    .await;
}

/// Encodes a payload as JSON text. `Null` stands for no payload.
pub fn encode(payload: &Value) -> Option<String> {
    (!payload.is_null()).then(|| payload.to_string())
}

/// Decodes a payload. Text that is not JSON becomes a string.
pub fn decode(text: &Option<String>) -> Value {
    text.as_deref().map_or(Value::Null, |text| {
        serde_json::from_str(text).unwrap_or_else(|_| text.into())
    })
}

/// Summarizes a history, as in `WS ES TS0 WS TC0 EC`. The numbers are task ids.
pub fn outline(history: &[HistoryEvent]) -> String {
    history
        .iter()
        .map(abbreviate_event)
        .collect::<Vec<_>>()
        .join(" ")
}

fn abbreviate_event(event: &HistoryEvent) -> String {
    match event.event_type.as_ref().expect("an event has a type") {
        EventType::WorkflowStarted(_) => "WS".to_owned(),
        EventType::ExecutionStarted(_) => "ES".to_owned(),
        EventType::ExecutionCompleted(_) => "EC".to_owned(),
        EventType::ExecutionTerminated(_) => "terminated".to_owned(),
        EventType::ExecutionSuspended(_) => "suspended".to_owned(),
        EventType::ExecutionResumed(_) => "resumed".to_owned(),
        EventType::ExecutionStalled(_) => "stalled".to_owned(),
        EventType::TaskScheduled(_) => format!("TS{}", event.event_id),
        EventType::TaskCompleted(task) => format!("TC{}", task.task_scheduled_id),
        EventType::TaskFailed(task) => format!("TF{}", task.task_scheduled_id),
        EventType::ChildWorkflowInstanceCreated(_) => format!("CC{}", event.event_id),
        EventType::ChildWorkflowInstanceCompleted(child) => {
            format!("CD{}", child.task_scheduled_id)
        }
        EventType::ChildWorkflowInstanceFailed(child) => format!("CF{}", child.task_scheduled_id),
        EventType::DetachedWorkflowInstanceCreated(_) => format!("detached{}", event.event_id),
        EventType::TimerCreated(_) => format!("timer{}", event.event_id),
        EventType::TimerFired(timer) => format!("fired{}", timer.timer_id),
        EventType::EventSent(_) => format!("sent{}", event.event_id),
        EventType::EventRaised(_) => "raised".to_owned(),
    }
}
