//! The workflow operations of Dapr's runtime API, shared by HTTP and gRPC, with Dapr's error texts.
//!
//! No call waits for a worker. Terminate and purge include the children.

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

use super::instance::{CalledWorkflow, id_or_random, is_plain_name};
use crate::api::context::WorkflowApi;
use crate::api::route::WorkflowControl;

const MAX_ID_BYTES: usize = 64;
const START_TIME_OPTION: &str = "dapr.workflow.start_time";

pub async fn start(
    api: &WorkflowApi,
    headers: &HeaderMap,
    args: StartWorkflowRequest,
) -> Result<StartWorkflowResponse, ApiError> {
    let instance_id = id_or_random(&args.instance_id);
    check_id(&instance_id)?;
    let instance = CalledWorkflow::new(api, args.app_id.as_deref(), &instance_id)?;

    let prefix = format!("error starting workflow '{}'", args.workflow_name);
    let start_time = args
        .options
        .get(START_TIME_OPTION)
        .map(|start_time| DateTime::parse_from_rfc3339(start_time))
        .transpose()
        .map_err(|_| {
            let message = format!(
                r#"{prefix}: start times must be in RFC3339 format (e.g. "2009-11-10T23:00:00Z")"#
            );
            ApiError::new(ApiCode::StartWorkflow, message)
        })?;
    let start_time = start_time.map(|start_time| Timestamp {
        seconds: start_time.timestamp(),
        nanos: start_time.timestamp_subsec_nanos() as i32,
    });

    let request = CreateInstanceRequest {
        name: args.workflow_name,
        input: Some(payload_text(args.input)?),
        scheduled_start_timestamp: start_time,
        ..CreateInstanceRequest::default()
    };
    let result = instance.start(request, headers).await;
    result.map_err(|error| {
        error.into_endpoint_error(
            ApiCode::StartWorkflow,
            prefix + ": unable to start workflow",
        )
    })?;
    Ok(StartWorkflowResponse { instance_id })
}

/// Returns the state of an instance. For an unknown instance, the response has only the id.
pub async fn get(
    api: &WorkflowApi,
    request: GetWorkflowRequest,
) -> Result<GetWorkflowResponse, ApiError> {
    let id = request.instance_id;
    let state = CalledWorkflow::new(api, request.app_id.as_deref(), &id)?
        .get(Payloads::With)
        .await
        .map_err(|error| {
            error.into_endpoint_error(
                ApiCode::GetWorkflow,
                format!("error while getting workflow info on instance '{id}'"),
            )
        })?;
    Ok(GetWorkflowResponse {
        instance_id: id,
        ..state.map(to_response).unwrap_or_default()
    })
}

pub async fn raise(api: &WorkflowApi, request: RaiseEventWorkflowRequest) -> Result<(), ApiError> {
    let RaiseEventWorkflowRequest {
        instance_id: id,
        event_name: name,
        event_data,
        app_id,
        ..
    } = request;
    let instance = CalledWorkflow::new(api, app_id.as_deref(), &id)?;
    if name.is_empty() {
        return Err(ApiError::new(
            ApiCode::WorkflowEventNameMissing,
            "missing workflow event name",
        ));
    }

    let input = Some(payload_text(event_data)?).filter(|input| !input.is_empty());
    instance.raise(name.clone(), input).await.map_err(|error| {
        let prefix = format!(
            "error raising event on workflow '{id}': failed to raise event {name} on workflow {id}"
        );
        error.into_endpoint_error(ApiCode::RaiseEventWorkflow, prefix)
    })
}

/// Pauses, resumes, terminates or purges an instance.
pub async fn control(
    api: &WorkflowApi,
    control: WorkflowControl,
    request: GetWorkflowRequest,
) -> Result<(), ApiError> {
    let id = &request.instance_id;
    let instance = CalledWorkflow::new(api, request.app_id.as_deref(), id)?;
    let result = match control {
        WorkflowControl::Pause => instance.suspend(None).await,
        WorkflowControl::Resume => instance.resume(None).await,
        WorkflowControl::Terminate => instance.terminate(None, TreeReach::Recursive).await,
        WorkflowControl::Purge => instance
            .purge(TreeReach::Recursive, Insistence::Normal)
            .await
            .map(drop),
    };
    let Err(error) = result else { return Ok(()) };

    let (code, action) = match control {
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
    Err(error.into_endpoint_error(code, format!("error {action} workflow {id}")))
}

pub fn not_found(id: &str) -> ApiError {
    ApiError::new(
        ApiCode::InstanceIdNotFound,
        format!("unable to find workflow with the provided instance ID: {id}"),
    )
}

fn check_id(id: &str) -> Result<(), ApiError> {
    if id.len() > MAX_ID_BYTES {
        let message =
            format!("workflow instance ID exceeds the max length of {MAX_ID_BYTES} characters");
        return Err(ApiError::new(ApiCode::InstanceIdTooLong, message));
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

fn payload_text(payload: Bytes) -> Result<String, ApiError> {
    String::from_utf8(payload.into())
        .map_err(|_| ApiError::bad_request("the payload of a workflow must be UTF-8 text"))
}

fn to_response(state: WorkflowState) -> GetWorkflowResponse {
    let status = state.workflow_status();
    let failure = state.failure_details.as_ref();
    let output = if failure.is_none() {
        state.output
    } else {
        None
    };
    let properties = [
        ("custom_status", state.custom_status),
        ("input", state.input),
        ("output", output),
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
        // The clients of this API do not know the status `STALLED`.
        runtime_status: if status == OrchestrationStatus::Stalled {
            "UNKNOWN"
        } else {
            status_name(status)
        }
        .to_owned(),
        properties: properties.collect(),
    }
}
