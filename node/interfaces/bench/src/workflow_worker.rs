//! The worker of `callboard bench workflow`. Its workflow passes a number through five activities,
//! and each adds one.
//!
//! It uses only what every version of Dapr has: whole histories, and the older method
//! `CompleteOrchestratorTask` for the response to a workflow's turn.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use callboard_proto::dapr::runtime::GetMetadataRequest;
use callboard_proto::dapr::runtime::dapr_client::DaprClient;
use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::task_hub_sidecar_service_client::TaskHubSidecarServiceClient;
use callboard_proto::taskhub::work_item::Request;
use callboard_proto::taskhub::workflow_action::WorkflowActionType;
use callboard_proto::taskhub::{
    ActivityRequest, ActivityResponse, CompleteWorkflowAction, GetWorkItemsRequest,
    OrchestrationStatus, ScheduleTaskAction, WorkItem, WorkflowAction, WorkflowRequest,
    WorkflowResponse,
};
use tonic::Status;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::interceptor::{InterceptedService, Interceptor};
use tonic::transport::{Channel, Endpoint};

/// The name of the workflow, and of its activity.
pub const WORKFLOW_NAME: &str = "callboard-bench";
/// How many activities an instance runs.
pub const ACTIVITIES: i32 = 5;
/// The delay before the next attempt to reach a sidecar.
pub const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A gRPC connection to a sidecar.
pub type SidecarChannel = InterceptedService<Channel, SidecarToken>;
/// A client of a sidecar's workflow service.
pub type HubClient = TaskHubSidecarServiceClient<SidecarChannel>;

/// Adds the API token to each call.
#[derive(Debug, Clone)]
pub struct SidecarToken(Option<AsciiMetadataValue>);

impl Interceptor for SidecarToken {
    fn call(&mut self, mut request: tonic::Request<()>) -> tonic::Result<tonic::Request<()>> {
        if let Some(token) = &self.0 {
            request
                .metadata_mut()
                .insert("dapr-api-token", token.clone());
        }
        Ok(request)
    }
}

/// Creates a connection, which is opened lazily.
///
/// # Errors
///
/// The token has invalid characters.
pub fn connect(address: SocketAddr, token: Option<&str>) -> anyhow::Result<SidecarChannel> {
    let token = SidecarToken(
        token
            .map(str::parse)
            .transpose()
            .context("DAPR_API_TOKEN")?,
    );
    let channel = Endpoint::try_from(format!("http://{address}"))?.connect_lazy();
    Ok(InterceptedService::new(channel, token))
}

/// Fails with `Unavailable` until the sidecar's metadata counts a connected worker. A version of
/// Dapr that does not count workers passes.
pub async fn check_registered(channel: SidecarChannel) -> tonic::Result<()> {
    let metadata = DaprClient::new(channel)
        .get_metadata(GetMetadataRequest::default())
        .await?;

    match metadata.into_inner().workflows {
        Some(workflows) if workflows.connected_workers == 0 => {
            Err(Status::unavailable("it has not registered the worker"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Handles work items until one belongs to a different workflow. That item is left to the app's own
/// workers, and an error is returned.
pub async fn serve(mut client: HubClient) -> anyhow::Error {
    loop {
        if let Ok(mut stream) = client.get_work_items(GetWorkItemsRequest::default()).await {
            while let Ok(Some(item)) = stream.get_mut().message().await {
                if handle_work_item(client.clone(), item).is_none() {
                    return anyhow!(
                        "the sidecar's app has other workflows; use a sidecar with an app id of \
                         its own"
                    );
                }
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Handles a work item and sends the response in the background.
///
/// Returns `None` if the item belongs to a different workflow. A lost response shows up as an
/// instance that does not end.
fn handle_work_item(mut client: HubClient, item: WorkItem) -> Option<()> {
    let completion_token = item.completion_token;
    match item.request {
        Some(Request::WorkflowRequest(turn)) => {
            let response = WorkflowResponse {
                completion_token,
                ..replay(turn)?
            };
            tokio::spawn(async move { client.complete_orchestrator_task(response).await });
        }
        Some(Request::ActivityRequest(task)) => {
            let response = ActivityResponse {
                completion_token,
                ..add_one(task)?
            };
            tokio::spawn(async move { client.complete_activity_task(response).await });
        }
        Some(Request::HealthPing(_)) | None => {}
    }
    Some(())
}

/// Replays the history and decides the next action. Returns `None` for a different workflow.
fn replay(turn: WorkflowRequest) -> Option<WorkflowResponse> {
    let mut number = None;
    let mut scheduled = 0;
    let mut completed = 0;
    for event in turn.past_events.into_iter().chain(turn.new_events) {
        match event.event_type {
            Some(EventType::ExecutionStarted(start)) if start.name != WORKFLOW_NAME => return None,
            Some(EventType::ExecutionStarted(start)) => number = start.input,
            Some(EventType::TaskScheduled(_)) => scheduled = event.event_id + 1,
            Some(EventType::TaskCompleted(task)) if task.task_scheduled_id == completed => {
                number = task.result;
                completed += 1;
            }
            Some(_) | None => {}
        }
    }

    let next = if completed == ACTIVITIES {
        let workflow_status = OrchestrationStatus::Completed.into();
        let end = CompleteWorkflowAction {
            workflow_status,
            result: number,
            ..Default::default()
        };
        WorkflowActionType::CompleteWorkflow(end)
    } else {
        let task_execution_id = format!("{}-{completed}", turn.instance_id);
        let task = ScheduleTaskAction {
            name: WORKFLOW_NAME.to_owned(),
            input: number,
            task_execution_id,
            ..Default::default()
        };
        WorkflowActionType::ScheduleTask(task)
    };
    let action = WorkflowAction {
        id: completed,
        workflow_action_type: Some(next),
        router: None,
    };

    // There is nothing to do while a scheduled activity is still running.
    let actions = if scheduled > completed {
        Vec::new()
    } else {
        vec![action]
    };
    Some(WorkflowResponse {
        instance_id: turn.instance_id,
        actions,
        ..Default::default()
    })
}

/// Runs the activity. Returns `None` if the task belongs to a different workflow.
fn add_one(task: ActivityRequest) -> Option<ActivityResponse> {
    if task.name != WORKFLOW_NAME {
        return None;
    }
    let number: i64 = task.input?.parse().ok()?;
    let result = Some(number.saturating_add(1).to_string());
    let instance_id = task.workflow_instance?.instance_id;
    Some(ActivityResponse {
        instance_id,
        task_id: task.task_id,
        result,
        ..Default::default()
    })
}
