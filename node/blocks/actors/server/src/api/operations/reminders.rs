//! The operations on reminders. As in Dapr, they are possible only for types that this node's app
//! hosts.

use callboard_base::clock;
use callboard_dapr::reminder::{ReminderRequest, ScheduleView};
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::partition::{CommandRejection, StoredReminder};
use callboard_types::ActorKey;
use callboard_util::parse::names;
use futures_util::future::try_join_all;
use futures_util::{TryStreamExt, stream};

use super::{check_reserved, errors};
use crate::api::context::ActorApi;
use crate::filtered_scan::{ActorRows, FilteredRows, ResponseBounds, walk};
use crate::owner::Error as OwnerError;
use crate::owner::reads::ScanPosition;
use crate::protocol::scan::ReminderRow;
use crate::{Actors, Error, WriteSource};

/// The maximum number of reminders of a type that one response lists.
pub const MAX_LISTED: usize = 10_000;
/// The size limit of a response. The reminder that reaches it is the last one.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// How many rows are read at a time.
pub const PAGE_SIZE: usize = 1_000;
/// How many reminders are deleted at a time.
const MAX_CONCURRENT_DELETES: usize = 64;
/// How many reminders of an actor fit in one response even if their data is as large as possible.
const SAFE_PAGE_SIZE: usize = 3;

pub async fn put(
    api: &ActorApi,
    actor: &ActorKey,
    source: WriteSource,
    name: &str,
    request: ReminderRequest,
) -> Result<(), ApiError> {
    names::check_reminder_name(name).map_err(ApiError::bad_request)?;
    check_actor_hosted(api, actor).await?;

    let now = clock::wall();
    let plan = request
        .plan(now)
        .map_err(|error| errors::PUT_REMINDER.schedule_error(&error))?;

    let result = api
        .actors
        .put_reminder(actor, source, name, request, plan, now)
        .await;
    match result {
        Ok(()) => Ok(()),
        Err(Error::Owner(OwnerError::Rejected(
            error @ CommandRejection::ReminderExists { .. },
        ))) => Err(ApiError::new(
            ApiCode::ActorReminderAlreadyExists,
            error.to_string(),
        )),
        Err(error) => Err(errors::PUT_REMINDER.api_error(&error)),
    }
}

pub async fn get(api: &ActorApi, actor: &ActorKey, name: &str) -> Result<StoredReminder, ApiError> {
    names::check_reminder_name(name).map_err(ApiError::bad_request)?;
    check_actor_hosted(api, actor).await?;

    match api.actors.app_reminder(actor, name).await {
        Ok(reminder) => Ok(reminder),
        Err(error @ Error::ReminderNotFound(_)) => Err(ApiError::new(
            ApiCode::ActorReminderNotFound,
            error.to_string(),
        )),
        Err(error) => Err(errors::GET_REMINDER.api_error(&error)),
    }
}

/// Deletes a reminder. Succeeds even if there is no such reminder.
pub async fn delete(
    api: &ActorApi,
    actor: &ActorKey,
    source: WriteSource,
    name: &str,
) -> Result<(), ApiError> {
    names::check_reminder_name(name).map_err(ApiError::bad_request)?;
    check_actor_hosted(api, actor).await?;
    api.actors
        .delete_reminder(actor, source, name)
        .await
        .map_err(|error| errors::DELETE_REMINDER.api_error(&error))
}

/// Returns the reminders of one actor, ordered by name.
pub async fn list_for_actor(
    api: &ActorApi,
    actor: &ActorKey,
) -> Result<Vec<(String, StoredReminder)>, ApiError> {
    check_actor_hosted(api, actor).await?;
    let limit = api.node.config.limits.reminders_per_actor;
    api.actors
        .app_reminders(actor, limit)
        .await
        .map_err(|error| errors::GET_REMINDER.api_error(&error))
}

/// Returns the reminders of all actors of a type, or an error if there are too many for one
/// response.
pub async fn list_for_type(api: &ActorApi, actor_type: &str) -> Result<Vec<ReminderRow>, ApiError> {
    check_type_hosted(api, actor_type).await?;
    let found = scan_type(&api.actors, actor_type, None, MAX_LISTED + 1).await;
    let found = found.map_err(|error| errors::GET_REMINDER.api_error(&error))?;

    if found.more.is_some() {
        let reason = format_args!(
            "type {actor_type} has too many reminders for one answer, which holds {MAX_LISTED} or \
             {MAX_RESPONSE_BYTES} bytes: list those of one actor"
        );
        return Err(errors::GET_REMINDER.error(reason));
    }
    Ok(found.rows)
}

/// Deletes the reminders of all actors of a type.
pub async fn delete_for_type(
    api: &ActorApi,
    actor_type: &str,
    source: WriteSource,
) -> Result<(), ApiError> {
    check_type_hosted(api, actor_type).await?;

    // Continue after the last page instead of starting over, which might never end: the scan still
    // shows a reminder whose deletion is buffered until the end of a turn.
    let mut after = None;
    loop {
        let found = scan_type(&api.actors, actor_type, after, PAGE_SIZE).await;
        let found = found.map_err(|error| errors::GET_REMINDER.api_error(&error))?;
        delete_rows(&api.actors, source, &found.rows)
            .await
            .map_err(|error| errors::DELETE_REMINDER.api_error(&error))?;
        after = found.more;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Deletes all reminders of one actor.
pub async fn delete_for_actor(
    api: &ActorApi,
    actor: &ActorKey,
    source: WriteSource,
) -> Result<(), ApiError> {
    check_actor_hosted(api, actor).await?;

    let deletion = async {
        loop {
            let found = api
                .actors
                .deletable_reminders(actor, source, SAFE_PAGE_SIZE)
                .await?;
            try_join_all(
                found
                    .iter()
                    .map(|(name, _)| api.actors.delete_reminder(actor, source, name)),
            )
            .await?;
            if found.len() < SAFE_PAGE_SIZE {
                return Ok(());
            }
        }
    };
    deletion
        .await
        .map_err(|error| errors::DELETE_REMINDER.api_error(&error))
}

/// Deletes several reminders at a time, so that they share the syncs of the log.
pub async fn delete_rows(
    actors: &Actors,
    source: WriteSource,
    rows: &[ReminderRow],
) -> Result<(), Error> {
    let rows = stream::iter(rows.iter().map(Ok));
    rows.try_for_each_concurrent(MAX_CONCURRENT_DELETES, |(actor, name, _)| {
        actors.delete_reminder(actor, source, name)
    })
    .await
}

/// Reads the reminders of a type that follow `after`: at most `limit`, and fewer if they are large.
pub async fn scan_type(
    actors: &Actors,
    actor_type: &str,
    after: Option<ScanPosition>,
    limit: usize,
) -> Result<FilteredRows<ReminderRow>, Error> {
    let filter = ActorRows {
        namespace: actors.namespace(),
        actor_type: Some(actor_type),
        id: None,
    };
    let bounds = ResponseBounds {
        limit,
        max_bytes: MAX_RESPONSE_BYTES,
        page_size: PAGE_SIZE,
        max_visited: usize::MAX,
    };

    let position = |(actor, name, _): &ReminderRow| (actor.clone(), name.clone());
    let read = |after, page| actors.scan_reminders(Some(after), page);
    walk(&filter, after, bounds, position, read).await
}

async fn check_type_hosted(api: &ActorApi, actor_type: &str) -> Result<(), ApiError> {
    names::check_type(actor_type).map_err(ApiError::bad_request)?;
    check_reserved(actor_type)?;
    if api.actors.hosts_type(actor_type).await {
        Ok(())
    } else {
        Err(not_hosted())
    }
}

async fn check_actor_hosted(api: &ActorApi, actor: &ActorKey) -> Result<(), ApiError> {
    if api.actors.hosts_actor(actor).await {
        Ok(())
    } else {
        Err(not_hosted())
    }
}

fn not_hosted() -> ApiError {
    let message = "operations on actor reminders are only possible on hosted actor types";
    ApiError::new(ApiCode::ActorReminderNonHosted, message)
}

/// Returns a reminder as the API shows it.
pub fn view<'a>(actor: &'a ActorKey, reminder: &'a StoredReminder) -> ScheduleView<'a> {
    ScheduleView {
        actor_type: &actor.actor_type,
        actor_id: &actor.actor_id,
        data: reminder.spec.data.as_deref(),
        due_time: &reminder.spec.due_time,
        period: &reminder.spec.period,
        ttl: &reminder.spec.ttl,
        callback: "",
        policy: reminder.spec.policy,
    }
}
