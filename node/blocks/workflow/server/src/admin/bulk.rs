//! Applies one action to the workflow instances that match a filter, one page for each request.
//!
//! The node keeps nothing between pages. The cursor is a position in the order of creation, which
//! no action changes, so a walk meets each instance once. It goes from new to old, and so meets no
//! instance that was created after it began.
//!
//! Each change carries the precondition of its search result, which spares an instance that has
//! started again since. A walk may be repeated after an interruption: a changed instance does not
//! match any more, or has its copy already.

use callboard_admin::requests::{ChangeWorkflows, ListWorkflows};
use callboard_admin::workflows::{BulkAction, ChangedWorkflow, ChangedWorkflows, WorkflowPhase};
use callboard_base::clock;
use callboard_handler::cursor::invalid_cursor;
use callboard_http::error::ApiError;
use callboard_proto::taskhub::RerunWorkflowFromEventRequest;
use callboard_types::Timestamp;
use callboard_workflow_core::events::from_wire;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::refusal::InstanceRefusalKind;
use callboard_workflow_core::requests::{Insistence, Payloads, TreeReach};
use callboard_workflow_core::rerun::RerunStep;
use futures_util::{StreamExt, stream};

use super::{MAX_CONCURRENT, insistence, json_payload, listing, non_blank, reruns};
use crate::api::WorkflowApi;
use crate::error::Error;
use crate::handle::Workflows;
use crate::search::{FoundInstance, InstanceQuery, SearchPage};

/// Applies the request's action to one page of the instances that match.
///
/// # Errors
///
/// A parameter is invalid, or the search fails. The response lists the changes that have failed.
pub async fn change_all(
    api: &WorkflowApi,
    request: ChangeWorkflows,
    body: String,
) -> Result<ChangedWorkflows, ApiError> {
    check_options(&request)?;
    let text = parse_body(request.action, body)?;
    let (began, position) = parse_cursor(request.after.as_deref())?;

    let filter = ListWorkflows {
        namespace: request.namespace.clone(),
        app: Some(request.app.clone()),
        id_prefix: request.id_prefix.clone(),
        name: request.name.clone(),
        since: request.since.clone(),
        before: request.before.clone(),
        limit: request.limit,
        after: position,
        ..Default::default()
    };
    let query = listing::build_query(api, filter, &selected_statuses(&request)?, began)?;
    let SearchPage { items, next } = listing::find(api, &query).await?;

    let change = &BulkChange {
        workflows: api.workflows.for_operator(),
        request,
        query,
        text,
    };
    let apply = |found: FoundInstance| async move {
        (found.key.id.to_string(), change.apply(&found).await)
    };
    let outcomes: Vec<_> = stream::iter(items)
        .map(apply)
        .buffered(MAX_CONCURRENT)
        .collect()
        .await;

    let mut page = ChangedWorkflows {
        next: next.map(|position| format!("{}.{position}", began.as_micros())),
        ..ChangedWorkflows::default()
    };
    for (id, outcome) in outcomes {
        match outcome {
            Ok(copy) => page.changed.push(ChangedWorkflow { id, copy }),
            Err(Unchanged::Skipped(reason)) => page.skipped.push(format!("{id}: {reason}")),
            Err(Unchanged::Failed(error)) => page.failed.push(format!("{id}: {error}")),
        }
    }
    Ok(page)
}

/// Refuses a parameter that the action would ignore.
fn check_options(request: &ChangeWorkflows) -> Result<(), ApiError> {
    let has_rerun_option =
        request.activity.is_some() || request.drop_events || request.include_copies;
    if has_rerun_option && request.action != BulkAction::Rerun {
        return Err(ApiError::bad_request(
            "activity, dropEvents and includeCopies are only for a rerun",
        ));
    }
    if request.force && request.action != BulkAction::Purge {
        return Err(ApiError::bad_request("force is only for a purge"));
    }
    Ok(())
}

/// Returns the output of a termination, or the reason of a suspension or a resumption.
fn parse_body(action: BulkAction, body: String) -> Result<Option<String>, ApiError> {
    match action {
        BulkAction::Terminate => json_payload(body),
        BulkAction::Suspend | BulkAction::Resume => Ok(non_blank(body)),
        BulkAction::Rerun | BulkAction::Purge => match non_blank(body) {
            Some(_) => Err(ApiError::bad_request("this action takes no body")),
            None => Ok(None),
        },
    }
}

/// Returns when the walk began, and the cursor of its search.
///
/// Durations in the filter count back from that time, so they mean the same on each page.
fn parse_cursor(cursor: Option<&str>) -> Result<(Timestamp, Option<String>), ApiError> {
    let Some(cursor) = cursor else {
        return Ok((clock::wall(), None));
    };

    let (micros, position) = cursor.split_once('.').ok_or_else(invalid_cursor)?;
    let micros = micros.parse().map_err(|_| invalid_cursor())?;
    Ok((Timestamp::from_micros(micros), Some(position.to_owned())))
}

/// Returns the statuses to search for. There is at least one, because none would match all.
fn selected_statuses(request: &ChangeWorkflows) -> Result<Vec<WorkflowPhase>, ApiError> {
    let statuses = request.statuses();
    if !statuses.is_empty() {
        return Ok(statuses);
    }

    let status = request.status.unwrap_or_default().name();
    Err(ApiError::bad_request(match request.action {
        BulkAction::Purge => format!("a purge of {status} needs force"),
        BulkAction::Terminate | BulkAction::Suspend | BulkAction::Resume | BulkAction::Rerun => {
            let verb = request.action.verb().to_lowercase();
            format!("cannot {verb} instances that are {status}")
        }
    }))
}

/// Why an instance that matches is not changed.
enum Unchanged {
    /// It is left out on purpose.
    Skipped(SkipReason),
    /// Its change has failed, or the outcome is unknown.
    Failed(Error),
}

/// Why an instance is left out.
#[derive(Debug, thiserror::Error)]
enum SkipReason {
    #[error("it has been purged in the meantime")]
    Purged,
    #[error("it has ended in the meantime")]
    Ended,
    #[error("it has started again in the meantime")]
    StartedAgain,
    #[error("its kind of stall refuses this")]
    Stalled,
    #[error("it ends with its parent")]
    EndsWithParent,
    #[error("{0}")]
    OpenChild(Error),
    #[error("it is a child, and runs again only with its parent")]
    Child,
    #[error("it is the copy of an earlier rerun")]
    IsCopy,
    #[error("it has been rerun as {0}")]
    HasCopy(String),
    #[error("no activity or child has failed or was interrupted; name an activity")]
    NoUnfinishedStep,
    #[error("it has not called this activity")]
    NoSuchActivity,
}

impl From<SkipReason> for Unchanged {
    fn from(reason: SkipReason) -> Self {
        Self::Skipped(reason)
    }
}

impl From<Error> for Unchanged {
    fn from(error: Error) -> Self {
        if error.is_refusal(InstanceRefusalKind::NotFound) {
            SkipReason::Purged.into()
        } else if error.is_refusal(InstanceRefusalKind::Replaced) {
            SkipReason::StartedAgain.into()
        } else if error.is_refusal(InstanceRefusalKind::Stalled) {
            SkipReason::Stalled.into()
        } else {
            Self::Failed(error)
        }
    }
}

/// A request whose parameters are checked.
struct BulkChange {
    workflows: Workflows,
    request: ChangeWorkflows,
    query: InstanceQuery,
    /// The result of [`parse_body`].
    text: Option<String>,
}

impl BulkChange {
    /// Changes one instance, unless this is a dry run. Returns the id of its copy, if it gets one.
    async fn apply(&self, found: &FoundInstance) -> Result<Option<String>, Unchanged> {
        let key = &found.key;
        let workflows = self.workflows.with_precondition(Some(found.precondition()));
        let text = self.text.clone();

        match self.request.action {
            BulkAction::Rerun => return self.rerun(&workflows, key).await.map(Some),
            // A child is newer than its parent. If it ended first, the parent would get a failure
            // and act on it.
            BulkAction::Terminate if self.has_matching_parent(key).await? => {
                return Err(SkipReason::EndsWithParent.into());
            }
            BulkAction::Terminate | BulkAction::Suspend | BulkAction::Resume
                if self.request.dry_run => {}
            BulkAction::Terminate => {
                if super::terminate_tree(&workflows, key, text)
                    .await?
                    .is_some()
                {
                    return Err(SkipReason::Ended.into());
                }
            }
            BulkAction::Suspend => workflows.suspend(key, text).await?,
            BulkAction::Resume => workflows.resume(key, text).await?,
            BulkAction::Purge => self.purge(&workflows, key).await?,
        }
        Ok(None)
    }

    /// Whether the instance is a child whose parent matches the filter, too.
    async fn has_matching_parent(&self, key: &InstanceKey) -> Result<bool, Error> {
        let state = self.workflows.get(key, Payloads::Without).await?;
        let state = state.unwrap_or_default();
        let created = from_wire(state.created_timestamp);
        let Some(id) = state.parent_instance_id.filter(|id| !id.is_empty()) else {
            return Ok(false);
        };

        let app = state.parent_app_id.as_deref().unwrap_or(&key.app);
        let parent = InstanceKey::new(key.namespace.clone(), app, id);
        match self.workflows.get(&parent, Payloads::Without).await {
            // A parent that has continued as new since then does not reach this child.
            Ok(state) => Ok(state.is_some_and(|state| {
                from_wire(state.created_timestamp) <= created && self.query.matches(&parent, &state)
            })),
            Err(error) if error.is_corruption() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Purges an instance with its children. A dry run only checks that they have ended.
    async fn purge(&self, workflows: &Workflows, key: &InstanceKey) -> Result<(), Unchanged> {
        let outcome = match (self.request.dry_run, insistence(self.request.force)) {
            (true, Insistence::Forced) => Ok(()),
            (true, Insistence::Normal) => workflows.check_purge(key).await,
            (false, insistence) => workflows
                .purge(key, TreeReach::Recursive, insistence)
                .await
                .map(drop),
        };

        match outcome {
            // The purge of its parent came first.
            Err(error) if error.is_refusal(InstanceRefusalKind::NotFound) => Ok(()),
            // The instance itself has ended, or it would not match.
            Err(error)
                if error.is_refusal(InstanceRefusalKind::NotCompleted)
                    || error.is_refusal(InstanceRefusalKind::Stalled) =>
            {
                Err(SkipReason::OpenChild(error).into())
            }
            outcome => Ok(outcome?),
        }
    }

    /// Starts the copy of an instance, unless this is a dry run. Returns the id of the copy.
    async fn rerun(&self, workflows: &Workflows, key: &InstanceKey) -> Result<String, Unchanged> {
        let source = workflows.rerun_source(key).await?;
        if source.is_copy() && !self.request.include_copies {
            return Err(SkipReason::IsCopy.into());
        }
        if source.parent_execution().is_some() {
            return Err(SkipReason::Child.into());
        }
        if let Some(id) = source.copy_id() {
            return Err(SkipReason::HasCopy(id.to_owned()).into());
        }

        // An earlier request may have been interrupted before it recorded its copy.
        let id = reruns::copy_id(&key.id, source.id());
        let copy_key = key.workflow_app().instance(id.as_str());
        if workflows.get(&copy_key, Payloads::Without).await?.is_some() {
            if !self.request.dry_run {
                workflows.record_copy(key, &source, &id).await?;
            }
            return Err(SkipReason::HasCopy(id).into());
        }

        let (step, if_missing) = match &self.request.activity {
            Some(name) => (RerunStep::Activity(name), SkipReason::NoSuchActivity),
            None => (RerunStep::Unfinished, SkipReason::NoUnfinishedStep),
        };
        let request = RerunWorkflowFromEventRequest {
            source_instance_id: key.id.to_string(),
            event_id: step.find(&source).ok_or(if_missing)?,
            new_instance_id: Some(id.clone()),
            ..Default::default()
        };
        let later_events = reruns::later_events(self.request.drop_events);
        let copy = workflows
            .build_copy(key, &source, &request, later_events)
            .await?;
        if self.request.dry_run {
            return Ok(id);
        }

        match self.workflows.create_copy(&copy_key, copy).await {
            // Another request with the same filter came first.
            Err(error) if error.is_refusal(InstanceRefusalKind::AlreadyExists) => {
                return Err(SkipReason::HasCopy(id).into());
            }
            outcome => outcome?,
        }
        workflows.record_copy(key, &source, &id).await?;
        Ok(id)
    }
}
