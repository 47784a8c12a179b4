//! Jobs of this node's app. The owner of a job's key runs it like a reminder
//! (`actors/owner/reminder_firing.rs`).

use callboard_actors::owner::Error as OwnerError;
use callboard_actors::owner::reads::ScanPosition;
use callboard_actors::protocol::scan::ReminderRow;
use callboard_actors::{Error, WriteSource};
use callboard_app::jobs;
use callboard_base::clock;
use callboard_dapr::reminder::ReminderRequest;
use callboard_dapr::reminder::job::{self, JobRequest, JobSchedule};
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::grpc::Code as GrpcCode;
use callboard_http::grpc::detail::ErrorDetail;
use callboard_machine::partition::{CommandRejection, StoredReminder};
use callboard_proto::Any;
use callboard_types::ActorKey;
use callboard_util::parse::names;
use http::StatusCode;

use super::actors::errors::common;
use super::actors::reminders::{LISTED, PAGE, delete_rows, page_of};
use crate::context::NodeContext;
use crate::filtered_scan::FilteredRows;

/// A job and its name.
pub type NamedJob = (String, StoredReminder);

/// Stores a job. It is on disk when this returns.
///
/// # Errors
///
/// The job is incomplete or would never run, or a job with this name exists and must not be
/// replaced.
pub async fn schedule(
    node: &NodeContext,
    name: &str,
    job: JobRequest,
    data: Option<Any>,
) -> Result<(), ApiError> {
    let name = checked(node, name)?;
    let JobRequest {
        schedule,
        repeats,
        due_time,
        ttl,
        overwrite,
        policy,
    } = job;
    if schedule.is_none() && due_time.is_none() {
        return Err(refused(
            node,
            ApiCode::JobScheduleEmpty,
            "Schedule is empty".to_owned(),
        ));
    }
    let failed = |why: &dyn std::fmt::Display| {
        refused(
            node,
            ApiCode::JobSchedule,
            format!("failed to schedule job due to: {why}"),
        )
    };
    let (due_time, period, ttl) = (
        due_time.unwrap_or_default(),
        schedule.unwrap_or_default(),
        ttl.unwrap_or_default(),
    );
    let now = clock::wall();
    let planned =
        JobSchedule::new(&due_time, &period, repeats.map(u64::from), &ttl, now).map_err(|why| {
            failed(&why)
                .with_status(StatusCode::BAD_REQUEST)
                .with_grpc(GrpcCode::InvalidArgument)
        })?;
    let request = ReminderRequest {
        data: data.as_ref().map(jobs::store),
        due_time,
        period,
        ttl,
        overwrite,
        policy,
    };
    match node
        .actors
        .put_reminder(
            &key(node, name),
            WriteSource::Node,
            name,
            request,
            planned.plan(),
            now,
        )
        .await
    {
        Ok(()) => Ok(()),
        Err(Error::Owner(OwnerError::Rejected(CommandRejection::ReminderExists { .. }))) => {
            let exists = failed(&format_args!("job already exists: {name:?}"));
            Err(exists
                .with_status(StatusCode::CONFLICT)
                .with_grpc(GrpcCode::AlreadyExists))
        }
        Err(error) => Err(common(&error).unwrap_or_else(|| failed(&error))),
    }
}

/// # Errors
///
/// There is no such job.
pub async fn get(node: &NodeContext, name: &str) -> Result<NamedJob, ApiError> {
    let name = checked(node, name)?;
    let failed = |why: &dyn std::fmt::Display| {
        refused(
            node,
            ApiCode::JobGet,
            format!("failed to get job due to: {why}"),
        )
    };
    let found = node.actors.reminder(&key(node, name), name).await;
    if let Err(Error::ReminderNotFound(_)) = found {
        return Err(failed(&format_args!("job not found: {name:?}")).with_grpc(GrpcCode::NotFound));
    }
    let job = found.map_err(|error| common(&error).unwrap_or_else(|| failed(&error)))?;
    Ok((name.to_owned(), job))
}

/// Succeeds even if there is no such job.
pub async fn delete(node: &NodeContext, name: &str) -> Result<(), ApiError> {
    let name = checked(node, name)?;
    node.actors
        .delete_reminder(&key(node, name), WriteSource::Node, name)
        .await
        .map_err(|error| not_deleted(node, &error))
}

/// Deletes the app's jobs whose names begin with `prefix`.
pub async fn delete_by_prefix(node: &NodeContext, prefix: &str) -> Result<(), ApiError> {
    let mut after = None;
    loop {
        let mut found = page(node, after, PAGE).await?;
        found
            .rows
            .retain(|(_, name, _)| name.starts_with(prefix) && !job::is_of_ticks(name));
        delete_rows(node, WriteSource::Node, &found.rows)
            .await
            .map_err(|error| not_deleted(node, &error))?;
        match found.more {
            Some(more) => after = Some(more),
            None => return Ok(()),
        }
    }
}

/// The app's jobs, ordered by name, or an error if there are too many for one answer.
pub async fn list(node: &NodeContext) -> Result<Vec<NamedJob>, ApiError> {
    let found = page(node, None, LISTED + 1).await?;
    if found.more.is_some() {
        let why = format!(
            "failed to list jobs due to: the app has too many for one answer, which holds \
             {LISTED} at most"
        );
        return Err(refused(node, ApiCode::JobList, why));
    }
    Ok(found
        .rows
        .into_iter()
        .map(|(_, name, job)| (name, job))
        .filter(|(name, _)| !job::is_of_ticks(name))
        .collect())
}

async fn page(
    node: &NodeContext,
    after: Option<ScanPosition>,
    limit: usize,
) -> Result<FilteredRows<ReminderRow>, ApiError> {
    page_of(node, &job::type_of(&node.config.app_id), after, limit)
        .await
        .map_err(|error| {
            let failed = || {
                refused(
                    node,
                    ApiCode::JobList,
                    format!("failed to list jobs due to: {error}"),
                )
            };
            common(&error).unwrap_or_else(failed)
        })
}

/// How often the job runs in total, if its request limits that. Ignored without a schedule: such a
/// job runs once.
pub fn repeats(job: &StoredReminder) -> Option<u64> {
    job.spec.repeats.filter(|_| !job.spec.period.is_empty())
}

/// The key of a job of this node's app.
fn key(node: &NodeContext, name: &str) -> ActorKey {
    job::key_of(node.actors.namespace(), &node.config.app_id, name)
}

fn checked<'a>(node: &NodeContext, name: &'a str) -> Result<&'a str, ApiError> {
    let name = name.trim();
    if name.is_empty() {
        return Err(refused(
            node,
            ApiCode::JobNameEmpty,
            "Name is empty".to_owned(),
        ));
    }
    names::check_reminder_name(name).map_err(ApiError::bad_request)?;
    if job::is_of_ticks(name) {
        return Err(ApiError::bad_request(
            "this name is reserved for the jobs of cron bindings",
        ));
    }
    Ok(name)
}

fn not_deleted(node: &NodeContext, error: &Error) -> ApiError {
    let failed = || {
        refused(
            node,
            ApiCode::JobDelete,
            format!("failed to delete job due to: {error}"),
        )
    };
    common(error).unwrap_or_else(failed)
}

/// The error with Dapr's details.
pub fn refused(node: &NodeContext, code: ApiCode, message: String) -> ApiError {
    let facts = vec![
        ("appID", node.config.app_id.clone()),
        ("namespace", node.actors.namespace().to_owned()),
    ];
    ApiError::new(code, message).with_details(vec![ErrorDetail::Reason(code.as_str(), facts)])
}
