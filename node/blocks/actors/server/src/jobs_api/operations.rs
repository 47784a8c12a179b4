//! The operations of Dapr's jobs API, shared by HTTP and gRPC. They apply to the jobs of this
//! node's app.
//!
//! A job is stored as a reminder of a reserved actor type, and the owner of its key runs it like
//! one (`owner/reminder_firing.rs`). Cron bindings keep their schedules as jobs, too, which this
//! API hides.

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

use super::context::JobApi;
use crate::api::errors::common_error;
use crate::api::operations::reminders::{MAX_LISTED, PAGE_SIZE, delete_rows, scan_type};
use crate::filtered_scan::FilteredRows;
use crate::owner::Error as OwnerError;
use crate::owner::reads::ScanPosition;
use crate::protocol::scan::ReminderRow;
use crate::{Error, WriteSource};

/// A job and its name.
pub type NamedJob = (String, StoredReminder);

/// Stores a job. It is on disk when this returns.
///
/// # Errors
///
/// The job is incomplete or would never run, or a job with this name exists and must not be
/// replaced.
pub async fn schedule(
    api: &JobApi,
    name: &str,
    job: JobRequest,
    data: Option<Any>,
) -> Result<(), ApiError> {
    let name = validate_name(api, name)?;
    let JobRequest {
        schedule,
        repeats,
        due_time,
        ttl,
        overwrite,
        policy,
    } = job;
    if schedule.is_none() && due_time.is_none() {
        return Err(job_error(
            api,
            ApiCode::JobScheduleEmpty,
            "Schedule is empty".to_owned(),
        ));
    }

    let to_error = |reason: &dyn std::fmt::Display| {
        job_error(
            api,
            ApiCode::JobSchedule,
            format!("failed to schedule job due to: {reason}"),
        )
    };

    let due_time = due_time.unwrap_or_default();
    let period = schedule.unwrap_or_default();
    let ttl = ttl.unwrap_or_default();
    let now = clock::wall();
    let job_schedule = JobSchedule::new(&due_time, &period, repeats.map(u64::from), &ttl, now)
        .map_err(|reason| {
            to_error(&reason)
                .with_status(StatusCode::BAD_REQUEST)
                .with_grpc(GrpcCode::InvalidArgument)
        })?;

    let request = ReminderRequest {
        data: data.as_ref().map(jobs::encode_data),
        due_time,
        period,
        ttl,
        overwrite,
        policy,
    };
    match api
        .actors
        .put_reminder(
            &job_key(api, name),
            WriteSource::Node,
            name,
            request,
            job_schedule.plan(),
            now,
        )
        .await
    {
        Ok(()) => Ok(()),
        Err(Error::Owner(OwnerError::Rejected(CommandRejection::ReminderExists { .. }))) => {
            let exists = to_error(&format_args!("job already exists: {name:?}"));
            Err(exists
                .with_status(StatusCode::CONFLICT)
                .with_grpc(GrpcCode::AlreadyExists))
        }
        Err(error) => Err(common_error(&error).unwrap_or_else(|| to_error(&error))),
    }
}

/// Returns the job with this name.
///
/// # Errors
///
/// There is no such job.
pub async fn get(api: &JobApi, name: &str) -> Result<NamedJob, ApiError> {
    let name = validate_name(api, name)?;
    let to_error = |reason: &dyn std::fmt::Display| {
        job_error(
            api,
            ApiCode::JobGet,
            format!("failed to get job due to: {reason}"),
        )
    };

    let result = api.actors.reminder(&job_key(api, name), name).await;
    if let Err(Error::ReminderNotFound(_)) = result {
        return Err(
            to_error(&format_args!("job not found: {name:?}")).with_grpc(GrpcCode::NotFound)
        );
    }
    let job = result.map_err(|error| common_error(&error).unwrap_or_else(|| to_error(&error)))?;
    Ok((name.to_owned(), job))
}

/// Deletes a job. Succeeds even if there is no such job.
pub async fn delete(api: &JobApi, name: &str) -> Result<(), ApiError> {
    let name = validate_name(api, name)?;
    api.actors
        .delete_reminder(&job_key(api, name), WriteSource::Node, name)
        .await
        .map_err(|error| delete_error(api, &error))
}

/// Deletes the app's jobs whose names begin with `prefix`.
pub async fn delete_by_prefix(api: &JobApi, prefix: &str) -> Result<(), ApiError> {
    let mut after = None;
    loop {
        let mut scanned = read_page(api, after, PAGE_SIZE).await?;
        scanned
            .rows
            .retain(|(_, name, _)| name.starts_with(prefix) && !job::is_cron_binding_job(name));
        delete_rows(&api.actors, WriteSource::Node, &scanned.rows)
            .await
            .map_err(|error| delete_error(api, &error))?;

        match scanned.more {
            Some(more) => after = Some(more),
            None => return Ok(()),
        }
    }
}

/// Returns the app's jobs, ordered by name, or an error if there are too many for one response.
pub async fn list(api: &JobApi) -> Result<Vec<NamedJob>, ApiError> {
    let scanned = read_page(api, None, MAX_LISTED + 1).await?;
    if scanned.more.is_some() {
        let reason = format!(
            "failed to list jobs due to: the app has too many for one answer, which holds \
             {MAX_LISTED} at most"
        );
        return Err(job_error(api, ApiCode::JobList, reason));
    }

    Ok(scanned
        .rows
        .into_iter()
        .map(|(_, name, job)| (name, job))
        .filter(|(name, _)| !job::is_cron_binding_job(name))
        .collect())
}

async fn read_page(
    api: &JobApi,
    after: Option<ScanPosition>,
    limit: usize,
) -> Result<FilteredRows<ReminderRow>, ApiError> {
    scan_type(
        &api.actors,
        &job::actor_type_for(&api.node.config.app_id),
        after,
        limit,
    )
    .await
    .map_err(|error| {
        let to_error = || {
            job_error(
                api,
                ApiCode::JobList,
                format!("failed to list jobs due to: {error}"),
            )
        };
        common_error(&error).unwrap_or_else(to_error)
    })
}

/// Returns how often the job runs in total, if its request limits that. Ignored without a schedule:
/// such a job runs once.
pub fn repeats(job: &StoredReminder) -> Option<u64> {
    if job.spec.period.is_empty() {
        None
    } else {
        job.spec.repeats
    }
}

/// The key of a job of this node's app.
fn job_key(api: &JobApi, name: &str) -> ActorKey {
    job::key_for(api.actors.namespace(), &api.node.config.app_id, name)
}

/// Trims the name of a job, and checks that it is valid and not reserved.
fn validate_name<'a>(api: &JobApi, name: &'a str) -> Result<&'a str, ApiError> {
    let name = name.trim();
    if name.is_empty() {
        return Err(job_error(
            api,
            ApiCode::JobNameEmpty,
            "Name is empty".to_owned(),
        ));
    }

    names::check_reminder_name(name).map_err(ApiError::bad_request)?;
    if job::is_cron_binding_job(name) {
        return Err(ApiError::bad_request(
            "this name is reserved for the jobs of cron bindings",
        ));
    }
    Ok(name)
}

fn delete_error(api: &JobApi, error: &Error) -> ApiError {
    let to_error = || {
        job_error(
            api,
            ApiCode::JobDelete,
            format!("failed to delete job due to: {error}"),
        )
    };
    common_error(error).unwrap_or_else(to_error)
}

/// Builds an error of the jobs API, with the details that Dapr adds.
pub fn job_error(api: &JobApi, code: ApiCode, message: String) -> ApiError {
    let metadata = vec![
        ("appID", api.node.config.app_id.clone()),
        ("namespace", api.actors.namespace().to_owned()),
    ];
    ApiError::new(code, message).with_details(vec![ErrorDetail::Reason(code.as_str(), metadata)])
}
