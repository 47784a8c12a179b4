//! The handlers of the cluster API for workflows, which the CLI and the console call.
//!
//! No access policy applies to an operator, who may also terminate a stalled instance. `timeline`
//! presents a history, `waiting` says what an instance waits for, and `times` parses the times in
//! requests.

use callboard_actors::admin::errors::read_failed;
use callboard_actors::admin::namespaces::choose_namespace;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    GetWorkflow, ListWorkflows, PurgeWorkflow, PurgeWorkflows, RaiseWorkflowEvent, RerunWorkflow,
    ResumeWorkflow, RunWorkflow, SuspendWorkflow, TerminateWorkflow,
};
use callboard_admin::workflows::{
    PurgedWorkflows, WorkflowAddress, WorkflowDetails, WorkflowPage, WorkflowPhase,
};
use callboard_base::clock;
use callboard_handler::cursor::invalid_cursor;
use callboard_handler::errors::try_later;
use callboard_http::error::{ApiCode, ApiError};
use callboard_proto::taskhub::{CreateInstanceRequest, RerunWorkflowFromEventRequest};
use callboard_workflow_core::events::{to_wire, uuid};
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::refusal::InstanceRefusalKind;
use callboard_workflow_core::requests::{Insistence, Payloads, TreeReach};
use futures_util::{StreamExt, stream};
use serde::de::IgnoredAny;

use crate::api::WorkflowApi;
use crate::api::operations::instance::check_name;
use crate::error::Error;
use crate::search::{FoundInstance, InstanceQuery, SearchError, SearchPage};

mod timeline;
mod times;
mod waiting;

/// How many instances of a page are read or purged at a time.
const MAX_CONCURRENT: usize = 16;

/// Lists one page of the instances that match the request.
///
/// # Errors
///
/// A parameter is invalid, or an owner does not respond.
pub async fn list(api: &WorkflowApi, request: ListWorkflows) -> Result<WorkflowPage, ApiError> {
    let statuses = Vec::from_iter(request.status);
    let SearchPage { items, next } = search(api, request, statuses).await?;

    let line = |found: FoundInstance| async move {
        timeline::found_line(&found, api.workflows.get(&found.key, Payloads::With).await)
    };
    let lines: Vec<_> = stream::iter(items)
        .map(line)
        .buffered(MAX_CONCURRENT)
        .collect()
        .await;

    Ok(WorkflowPage {
        instances: lines.into_iter().flatten().collect(),
        next,
    })
}

/// Purges one page of the instances that match the request.
///
/// # Errors
///
/// A parameter is invalid, or the search fails. The response lists the purges that have failed.
pub async fn purge_all(
    api: &WorkflowApi,
    request: PurgeWorkflows,
) -> Result<PurgedWorkflows, ApiError> {
    let PurgeWorkflows {
        namespace,
        app,
        name,
        status,
        since,
        before,
        force,
        after,
    } = request;
    let statuses = statuses_to_purge(status, force)?;

    let limit = PageLimit::default();
    let filter = ListWorkflows {
        namespace,
        app: Some(app),
        id_prefix: None,
        name,
        status,
        since,
        before,
        limit,
        after,
    };
    let SearchPage { items, next } = search(api, filter, statuses).await?;

    let insistence = if force {
        Insistence::Forced
    } else {
        Insistence::Normal
    };
    let purge = |found: FoundInstance| async move {
        let workflows = api
            .workflows
            .for_operator()
            .with_precondition(Some(found.precondition()));
        (
            found.key.id.to_string(),
            workflows
                .purge(&found.key, TreeReach::Recursive, insistence)
                .await,
        )
    };

    let mut page = PurgedWorkflows {
        next,
        ..PurgedWorkflows::default()
    };
    let outcomes: Vec<_> = stream::iter(items)
        .map(purge)
        .buffered(MAX_CONCURRENT)
        .collect()
        .await;
    for (id, outcome) in outcomes {
        match outcome {
            Ok(_) => page.purged.push(id),
            // The purge of its parent came first.
            Err(Error::Refused(refusal)) if refusal.kind() == InstanceRefusalKind::NotFound => {
                page.purged.push(id)
            }
            Err(error) => page.failed.push(format!("{id}: {error}")),
        }
    }
    Ok(page)
}

/// Returns the statuses that a purge selects. By default, these are the statuses of ended
/// instances.
fn statuses_to_purge(
    status: Option<WorkflowPhase>,
    force: bool,
) -> Result<Vec<WorkflowPhase>, ApiError> {
    match status {
        Some(status) if force || status.has_ended() => Ok(vec![status]),
        Some(status) => Err(ApiError::bad_request(format!(
            "a purge of {} needs force",
            status.name()
        ))),
        None => Ok(WorkflowPhase::ALL
            .into_iter()
            .filter(|status| status.has_ended())
            .collect()),
    }
}

/// Describes an instance, with one page of its timeline.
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
    let description = api.workflows.describe(&key).await.map_err(api_error)?;

    let workers = api.workflows.workers().directory().borrow().clone();
    let no_worker_since = |app: &str, since| {
        let absent_since = workers.absent_since(&key.namespace, app).unwrap_or(since);
        (!workers.has_workers(&key.namespace, app)).then_some(absent_since)
    };
    let activity_limit = |app: &str, name: &str| workers.activity_limit(&key.namespace, app, name);
    let sentence = waiting::sentence(
        &key.app,
        &description.waits,
        no_worker_since,
        activity_limit,
        clock::wall(),
    );

    Ok(WorkflowDetails {
        is_blocked: sentence
            .as_ref()
            .is_some_and(|sentence| sentence.is_blocked),
        waiting: sentence.map(|sentence| sentence.text),
        ..timeline::details(
            &key,
            &description,
            first..first.saturating_add(request.limit.0),
        )
    })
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
/// A parameter is invalid, the instance does not exist, or its owner does not respond.
pub async fn terminate(
    api: &WorkflowApi,
    request: TerminateWorkflow,
    output: String,
) -> Result<(), ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    let output = json_payload(output)?;
    api.workflows
        .for_operator()
        .terminate(&key, output, TreeReach::Recursive, Insistence::Forced)
        .await
        .map_err(api_error)
}

/// Starts a new instance from a step of another one.
///
/// # Errors
///
/// A parameter is invalid, the instance cannot be rerun from that step, or an owner does not
/// respond.
pub async fn rerun(
    api: &WorkflowApi,
    request: RerunWorkflow,
    input: String,
) -> Result<WorkflowAddress, ApiError> {
    let key = instance_key(api, request.namespace, request.app.clone(), request.id)?;
    let input = json_payload(input)?;
    let event_id = match request.step {
        Some(step) => step,
        // Look the first step up, because some SDKs count from 0, and some from 1.
        None => timeline::first_step(&api.workflows.history(&key).await.map_err(api_error)?)
            .unwrap_or_default(),
    };

    let rerun = RerunWorkflowFromEventRequest {
        event_id,
        new_instance_id: request.new_id,
        overwrite_input: input.is_some(),
        input,
        ..Default::default()
    };
    Ok(WorkflowAddress {
        app: request.app,
        id: api.workflows.rerun(&key, rerun).await.map_err(api_error)?,
    })
}

/// Deletes an instance and its children.
///
/// # Errors
///
/// A parameter is invalid, the instance does not exist or cannot be purged yet, or its owner does
/// not respond.
pub async fn purge(api: &WorkflowApi, request: PurgeWorkflow) -> Result<(), ApiError> {
    let key = instance_key(api, request.namespace, request.app, request.id)?;
    let insistence = if request.force {
        Insistence::Forced
    } else {
        Insistence::Normal
    };
    api.workflows
        .for_operator()
        .purge(&key, TreeReach::Recursive, insistence)
        .await
        .map(drop)
        .map_err(api_error)
}

/// Finds one page of instances. `statuses` replaces the status of the filter. If it is empty, all
/// match.
async fn search(
    api: &WorkflowApi,
    filter: ListWorkflows,
    statuses: Vec<WorkflowPhase>,
) -> Result<SearchPage<FoundInstance>, ApiError> {
    let now = clock::wall();
    // With an app, default to this node's namespace, so that a listing shows exactly what a purge
    // with the same filter deletes.
    let default_namespace = filter
        .app
        .is_some()
        .then(|| api.actors.namespace().to_owned());
    let query = InstanceQuery {
        namespace: filter.namespace.or(default_namespace),
        app: filter.app,
        name: filter.name,
        statuses: statuses
            .into_iter()
            .map(|status| timeline::wire_status(status).into())
            .collect(),
        created_from: filter
            .since
            .map(|text| times::parse_past("since", &text, now))
            .transpose()?,
        created_before: filter
            .before
            .map(|text| times::parse_past("before", &text, now))
            .transpose()?,
        limit: filter.limit.0,
        cursor: filter.after,
        id_prefix: filter.id_prefix.unwrap_or_default(),
    };

    api.workflows
        .search()
        .find(&query)
        .await
        .map_err(|error| match error {
            SearchError::InvalidCursor => invalid_cursor(),
            SearchError::Actors(error) => read_failed(error),
        })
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
        Some(status) => Err(ApiError::new(
            ApiCode::Conflict,
            format!("the instance has ended as {}", status.name()),
        )),
        None => Ok(()),
    }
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
