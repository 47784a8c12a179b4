//! The handlers of the cluster API for workflows, which the CLI and the console call.
//!
//! No access policy applies to an operator, who may also terminate a stalled instance.
//!
//! ```text
//!   listing    searches and counts instances, and lists the workers
//!   bulk       applies one action to all instances that match a filter
//!   reruns     chooses the step and the id of a rerun
//!   timeline   presents the state and the events of an instance
//!   steps      presents its history as steps, with their attempts and durations
//!   payloads   finds an input, an output or an error in full
//!   waiting    says what an instance waits for
//!   times      parses the times in requests
//! ```

use crate::Workflows;
use bytes::Bytes;
use callboard_actors::admin::namespaces::choose_namespace;
use callboard_admin::requests::{
    GetWorkflow, GetWorkflowPayload, PurgeWorkflow, RaiseWorkflowEvent, ResumeWorkflow,
    RunWorkflow, SuspendWorkflow, TerminateWorkflow,
};
use callboard_admin::workflows::{WorkflowAddress, WorkflowDetails, WorkflowPhase};
use callboard_base::clock;
use callboard_handler::cursor::invalid_cursor;
use callboard_handler::errors::try_later;
use callboard_http::error::{ApiCode, ApiError};
use callboard_proto::taskhub::CreateInstanceRequest;
use callboard_workflow_core::description::InstanceWait;
use callboard_workflow_core::events::{to_wire, uuid};
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::refusal::InstanceRefusalKind;
use callboard_workflow_core::requests::{Insistence, Payloads, TreeReach};
use serde::de::IgnoredAny;

pub use self::bulk::change_all;
pub use self::listing::{count, list, list_workers};
pub use self::reruns::rerun;
use self::steps::StepTimeline;
use self::waiting::WaitSentence;
use crate::api::WorkflowApi;
use crate::api::operations::instance::check_name;
use crate::error::Error;

mod bulk;
mod listing;
mod payloads;
mod reruns;
mod steps;
mod timeline;
mod times;
mod waiting;

/// How many instances of a page are read or changed at a time.
const MAX_CONCURRENT: usize = 16;

/// Describes an instance, with one page of its events or steps.
///
/// # Errors
///
/// A parameter is invalid, the instance does not exist, or its owner does not respond.
pub async fn details(api: &WorkflowApi, request: GetWorkflow) -> Result<WorkflowDetails, ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    let first: usize = match request.after {
        Some(cursor) => cursor.parse().map_err(|_| invalid_cursor())?,
        None => 0,
    };
    let page = first..first.saturating_add(request.limit.0);
    let description = api.workflows.describe(&key).await.map_err(api_error)?;

    let mut details = timeline::details(&key, &description.state);
    if let Some(sentence) = wait_sentence(api, &key, &description.waits) {
        details.is_blocked = sentence.is_blocked;
        details.waiting = Some(sentence.text);
    }

    let steps = StepTimeline::new(&key.app, &description, clock::wall());
    details.duration_ms = steps.duration_ms();
    let total = if request.steps {
        details.steps = steps.lines(page.clone());
        steps.line_count()
    } else {
        details.events = timeline::event_lines(&key.app, &description, page.clone());
        description.history.len() + description.inbox.len()
    };
    details.next = (page.end < total).then(|| page.end.to_string());
    Ok(details)
}

/// Returns one input, output or error of an instance in full.
///
/// # Errors
///
/// A parameter is invalid, the instance or the payload does not exist, or the owner does not
/// respond.
pub async fn payload(api: &WorkflowApi, request: GetWorkflowPayload) -> Result<Bytes, ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    let description = api
        .workflows
        .describe_alone(&key)
        .await
        .map_err(api_error)?;

    payloads::find(&description, &request.payload)
        .map(Bytes::from)
        .ok_or_else(|| ApiError::new(ApiCode::NotFound, "the instance has no such payload"))
}

/// Starts an instance with the JSON `input`.
///
/// # Errors
///
/// A parameter is invalid, the instance already exists, or its owner does not respond.
pub async fn run(
    api: &WorkflowApi,
    request: RunWorkflow,
    input: String,
) -> Result<WorkflowAddress, ApiError> {
    check_name(&request.name).map_err(|error| ApiError::bad_request(error.message))?;
    let id = request.id.unwrap_or_else(|| uuid(rand::random()));
    let key = instance_key(api, request.namespace, request.app.clone(), id.clone())?;
    let start_time = request
        .at
        .map(|text| times::parse_future("at", &text, clock::wall()))
        .transpose()?;

    let start = CreateInstanceRequest {
        name: request.name,
        input: json_payload(input)?,
        scheduled_start_timestamp: start_time.map(to_wire),
        ..Default::default()
    };
    api.workflows.start(&key, start).await.map_err(api_error)?;
    Ok(WorkflowAddress {
        app: request.app,
        id,
    })
}

/// Sends an event with the JSON `input` to an instance.
///
/// # Errors
///
/// A parameter is invalid, the instance does not exist or has ended, or its owner does not respond.
pub async fn raise(
    api: &WorkflowApi,
    request: RaiseWorkflowEvent,
    input: String,
) -> Result<(), ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    let input = json_payload(input)?;
    check_not_ended(api, &key).await?;
    api.workflows
        .raise(&key, request.event, input)
        .await
        .map_err(api_error)
}

/// Suspends an instance.
///
/// # Errors
///
/// A parameter is invalid, the instance does not exist or has ended, or its owner does not respond.
pub async fn suspend(
    api: &WorkflowApi,
    request: SuspendWorkflow,
    reason: String,
) -> Result<(), ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    check_not_ended(api, &key).await?;
    api.workflows
        .suspend(&key, non_blank(reason))
        .await
        .map_err(api_error)
}

/// Resumes a suspended instance.
///
/// # Errors
///
/// A parameter is invalid, the instance does not exist or has ended, or its owner does not respond.
pub async fn resume(
    api: &WorkflowApi,
    request: ResumeWorkflow,
    reason: String,
) -> Result<(), ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    check_not_ended(api, &key).await?;
    api.workflows
        .resume(&key, non_blank(reason))
        .await
        .map_err(api_error)
}

/// Terminates an instance and its children, with the JSON `output`.
///
/// # Errors
///
/// A parameter is invalid, the instance does not exist or has ended, or its owner does not respond.
pub async fn terminate(
    api: &WorkflowApi,
    request: TerminateWorkflow,
    output: String,
) -> Result<(), ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    let output = json_payload(output)?;
    check_not_ended(api, &key).await?;

    let workflows = api.workflows.for_operator();
    match terminate_tree(&workflows, &key, output)
        .await
        .map_err(api_error)?
    {
        Some(phase) => Err(has_ended(phase)),
        None => Ok(()),
    }
}

/// Terminates an instance and its children. If it has ended in another way a moment earlier,
/// returns how.
async fn terminate_tree(
    workflows: &Workflows,
    key: &InstanceKey,
    output: Option<String>,
) -> Result<Option<WorkflowPhase>, Error> {
    workflows
        .terminate(key, output, TreeReach::Recursive, Insistence::Forced)
        .await?;
    let state = workflows.get(key, Payloads::Without).await?;
    let phase = state.map(|state| timeline::phase(state.workflow_status()));
    Ok(phase.filter(|phase| matches!(phase, WorkflowPhase::Completed | WorkflowPhase::Failed)))
}

/// Deletes an instance and its children.
///
/// # Errors
///
/// A parameter is invalid, the instance does not exist or cannot be purged yet, or its owner does
/// not respond.
pub async fn purge(api: &WorkflowApi, request: PurgeWorkflow) -> Result<(), ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    api.workflows
        .for_operator()
        .purge(&key, TreeReach::Recursive, insistence(request.force))
        .await
        .map(drop)
        .map_err(api_error)
}

/// Says what an instance waits for, given the workers that this node knows.
fn wait_sentence(
    api: &WorkflowApi,
    key: &InstanceKey,
    waits: &[InstanceWait],
) -> Option<WaitSentence> {
    let workers = api.workflows.workers().directory().borrow().clone();
    let no_worker_since = |app: &str, since| {
        let absent_since = workers.absent_since(&key.namespace, app).unwrap_or(since);
        (!workers.has_workers(&key.namespace, app)).then_some(absent_since)
    };
    let activity_limit = |app: &str, name: &str| workers.activity_limit(&key.namespace, app, name);

    waiting::sentence(
        &key.app,
        waits,
        no_worker_since,
        activity_limit,
        clock::wall(),
    )
}

const fn insistence(force: bool) -> Insistence {
    if force {
        Insistence::Forced
    } else {
        Insistence::Normal
    }
}

fn instance_key(
    api: &WorkflowApi,
    namespace: Option<String>,
    app: String,
    id: String,
) -> Result<InstanceKey, ApiError> {
    let key = InstanceKey::new(
        choose_namespace(&api.actors, namespace.as_deref(), [].into())?,
        app,
        id,
    );
    key.check().map_err(ApiError::bad_request)?;
    Ok(key)
}

/// Fails if the instance has ended, because it would silently ignore the operator's request.
async fn check_not_ended(api: &WorkflowApi, key: &InstanceKey) -> Result<(), ApiError> {
    let state = api
        .workflows
        .get(key, Payloads::Without)
        .await
        .map_err(api_error)?;

    let status = state.map(|state| timeline::phase(state.workflow_status()));
    match status.filter(|status| status.has_ended()) {
        Some(status) => Err(has_ended(status)),
        None => Ok(()),
    }
}

fn has_ended(phase: WorkflowPhase) -> ApiError {
    ApiError::new(
        ApiCode::Conflict,
        format!("the instance has ended as {}", phase.name()),
    )
}

/// Checks that a body is JSON, and returns `None` if it is blank.
///
/// An SDK fails the whole instance if a payload is not JSON, so a typo is refused here.
fn json_payload(body: String) -> Result<Option<String>, ApiError> {
    let Some(text) = non_blank(body) else {
        return Ok(None);
    };
    let not_json = |error| ApiError::bad_request(format!("the payload is not JSON: {error}"));
    serde_json::from_str::<IgnoredAny>(&text).map_err(not_json)?;
    Ok(Some(text))
}

fn non_blank(body: String) -> Option<String> {
    (!body.trim().is_empty()).then_some(body)
}

fn api_error(error: Error) -> ApiError {
    use InstanceRefusalKind as Kind;
    let refusal = match error {
        Error::Refused(refusal) => refusal,
        Error::Actors(error) => return try_later(error),
    };
    match refusal.kind() {
        Kind::NotFound | Kind::NoSuchEvent => ApiError::new(ApiCode::NotFound, refusal.message),
        Kind::AlreadyExists
        | Kind::NotCompleted
        | Kind::Stalled
        | Kind::Denied
        | Kind::Replaced
        | Kind::Corrupt => ApiError::new(ApiCode::Conflict, refusal.message),
        Kind::Invalid => ApiError::bad_request(refusal),
        Kind::Busy => try_later(refusal),
    }
}
