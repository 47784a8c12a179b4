//! The workflow API of Dapr's runtime. No call waits for a worker. Terminate and purge include the
//! children.

use bytes::Bytes;
use callboard_http::error::{ApiCode, ApiError};
use callboard_proto::Timestamp;
use callboard_proto::dapr::runtime::{
    GetWorkflowRequest, GetWorkflowResponse, RaiseEventWorkflowRequest, StartWorkflowRequest,
    StartWorkflowResponse,
};
use callboard_proto::taskhub::{CreateInstanceRequest, OrchestrationStatus, WorkflowState};
use callboard_workflow_core::events::status_name;
use callboard_workflow_core::requests::{Insistence, Payloads, TreeReach};
use chrono::DateTime;
use http::HeaderMap;

use super::instance::{CalledWorkflow, given_or_random, is_plain_name};
use crate::context::NodeContext;

const MAX_ID_BYTES: usize = 64;
const START_TIME: &str = "dapr.workflow.start_time";

/// A change that needs only the instance. Over gRPC, each of them has the fields of
/// [`GetWorkflowRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkflowControl {
    Pause,
    Resume,
    Terminate,
    Purge,
}

pub async fn start(
    node: &NodeContext,
    headers: &HeaderMap,
    asked: StartWorkflowRequest,
) -> Result<StartWorkflowResponse, ApiError> {
    let instance_id = given_or_random(&asked.instance_id);
    check_id(&instance_id)?;
    let instance = CalledWorkflow::of(node, asked.app_id.as_deref(), &instance_id)?;
    let prefix = format!("error starting workflow '{}'", asked.workflow_name);
    let time = asked
        .options
        .get(START_TIME)
        .map(|time| DateTime::parse_from_rfc3339(time))
        .transpose()
        .map_err(|_| {
            let why = format!(
                r#"{prefix}: start times must be in RFC3339 format (e.g. "2009-11-10T23:00:00Z")"#
            );
            ApiError::new(ApiCode::StartWorkflow, why)
        })?;
    let time = time.map(|time| Timestamp {
        seconds: time.timestamp(),
        nanos: time.timestamp_subsec_nanos() as i32,
    });
    let request = CreateInstanceRequest {
        name: asked.workflow_name,
        input: Some(text(asked.input)?),
        scheduled_start_timestamp: time,
        ..CreateInstanceRequest::default()
    };
    let started = instance.start(request, headers).await;
    started.map_err(|error| {
        error.of_endpoint(
            ApiCode::StartWorkflow,
            prefix + ": unable to start workflow",
        )
    })?;
    Ok(StartWorkflowResponse { instance_id })
}

/// For an unknown instance, the answer has only the id.
pub async fn get(
    node: &NodeContext,
    asked: GetWorkflowRequest,
) -> Result<GetWorkflowResponse, ApiError> {
    let id = asked.instance_id;
    let state = CalledWorkflow::of(node, asked.app_id.as_deref(), &id)?
        .get(Payloads::With)
        .await
        .map_err(|error| {
            error.of_endpoint(
                ApiCode::GetWorkflow,
                format!("error while getting workflow info on instance '{id}'"),
            )
        })?;
    Ok(GetWorkflowResponse {
        instance_id: id,
        ..state.map(described).unwrap_or_default()
    })
}

pub async fn raise(node: &NodeContext, asked: RaiseEventWorkflowRequest) -> Result<(), ApiError> {
    let RaiseEventWorkflowRequest {
        instance_id: id,
        event_name: name,
        event_data,
        app_id,
        ..
    } = asked;
    let instance = CalledWorkflow::of(node, app_id.as_deref(), &id)?;
    if name.is_empty() {
        return Err(ApiError::new(
            ApiCode::WorkflowEventNameMissing,
            "missing workflow event name",
        ));
    }
    let input = Some(text(event_data)?).filter(|input| !input.is_empty());
    instance.raise(name.clone(), input).await.map_err(|error| {
        let prefix = format!(
            "error raising event on workflow '{id}': failed to raise event {name} on workflow {id}"
        );
        error.of_endpoint(ApiCode::RaiseEventWorkflow, prefix)
    })
}

pub async fn control(
    node: &NodeContext,
    control: WorkflowControl,
    asked: GetWorkflowRequest,
) -> Result<(), ApiError> {
    let id = &asked.instance_id;
    let instance = CalledWorkflow::of(node, asked.app_id.as_deref(), id)?;
    let done = match control {
        WorkflowControl::Pause => instance.suspend(None).await,
        WorkflowControl::Resume => instance.resume(None).await,
        WorkflowControl::Terminate => instance.terminate(None, TreeReach::Recursive).await,
        WorkflowControl::Purge => instance
            .purge(TreeReach::Recursive, Insistence::Normal)
            .await
            .map(drop),
    };
    let Err(error) = done else { return Ok(()) };
    let (code, what) = match control {
        WorkflowControl::Terminate | WorkflowControl::Purge if error.is_not_found() => {
            return Err(not_found(id));
        }
        WorkflowControl::Pause => (
            ApiCode::PauseWorkflow,
            format!("pausing workflow {id}: failed to pause"),
        ),
        WorkflowControl::Resume => (
            ApiCode::ResumeWorkflow,
            format!("resuming workflow {id}: failed to resume"),
        ),
        WorkflowControl::Purge => (
            ApiCode::PurgeWorkflow,
            format!("purging workflow {id}: failed to Purge"),
        ),
        WorkflowControl::Terminate => (
            ApiCode::TerminateWorkflow,
            format!("terminating workflow '{id}': failed to terminate"),
        ),
    };
    Err(error.of_endpoint(code, format!("error {what} workflow {id}")))
}

pub fn not_found(id: &str) -> ApiError {
    ApiError::new(
        ApiCode::InstanceIdNotFound,
        format!("unable to find workflow with the provided instance ID: {id}"),
    )
}

fn check_id(id: &str) -> Result<(), ApiError> {
    if id.len() > MAX_ID_BYTES {
        let why =
            format!("workflow instance ID exceeds the max length of {MAX_ID_BYTES} characters");
        return Err(ApiError::new(ApiCode::InstanceIdTooLong, why));
    }
    if !is_plain_name(id) {
        let rule = "only alphanumeric and underscore characters are allowed";
        return Err(ApiError::new(
            ApiCode::InstanceIdInvalid,
            format!("workflow instance ID '{id}' is invalid: {rule}"),
        ));
    }
    Ok(())
}

fn text(payload: Bytes) -> Result<String, ApiError> {
    String::from_utf8(payload.into())
        .map_err(|_| ApiError::bad_request("the payload of a workflow must be UTF-8 text"))
}

fn described(state: WorkflowState) -> GetWorkflowResponse {
    let status = state.workflow_status();
    let failure = state.failure_details.as_ref();
    let properties = [
        ("custom_status", state.custom_status),
        ("input", state.input),
        ("output", state.output.filter(|_| failure.is_none())),
        (
            "failure.error_type",
            failure.map(|failure| failure.error_type.clone()),
        ),
        (
            "failure.error_message",
            failure.map(|failure| failure.error_message.clone()),
        ),
        (
            "failure.stack_trace",
            failure.and_then(|failure| failure.stack_trace.clone()),
        ),
    ];
    let properties = properties
        .into_iter()
        .filter_map(|(name, value)| Some((format!("dapr.workflow.{name}"), value?)));
    GetWorkflowResponse {
        instance_id: state.instance_id,
        workflow_name: state.name,
        created_at: state.created_timestamp,
        last_updated_at: state.last_updated_timestamp,
        // The clients of this API do not know that status.
        runtime_status: if status == OrchestrationStatus::Stalled {
            "UNKNOWN"
        } else {
            status_name(status)
        }
        .to_owned(),
        properties: properties.collect(),
    }
}
