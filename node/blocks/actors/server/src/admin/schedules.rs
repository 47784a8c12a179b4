//! Reminders and jobs for operators: what fires next, what was dropped, fire and delete. A firing
//! is *dropped* when it is abandoned without having succeeded. If it was the last one, its reminder
//! may be *parked*. Jobs are stored as reminders of a reserved actor type for each app.
//!
//! A request that fires or deletes handles one page, so that it ends in time however many reminders
//! a type has.

mod filter;

use callboard_actors_core::missed::FiringStep;
use callboard_admin::data::{
    DroppedLine, DroppedPage, ScheduleChanges, ScheduleLine, SchedulePage,
};
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    DeleteReminders, FireReminders, ListDroppedFirings, ListFirings, ListJobs,
};
use callboard_base::clock;
use callboard_dapr::reminder::job;
use callboard_handler::cursor::{decode_cursor, encode_cursor, invalid_cursor};
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::partition::{ActorOp, DroppedFiring, StoredReminder};
use callboard_raft::DueCursor;
use callboard_types::{ActorKey, Timestamp};
use callboard_util::human::{failed_response, rfc3339};
use filter::{ScheduleFilter, find_reminders, not_found};
use futures_util::future::join_all;

use super::context::ActorAdmin;
use super::dropped::RepeatMark;
use super::errors::read_failed;
use super::pages::encode_position;
use crate::api::operations::reminders::delete_rows;
use crate::filtered_scan::{
    ActorRows, FilterVerdict, FilteredRows, NamespaceRows, before_actor, evaluate_from_start,
};
use crate::protocol::scan::due_cursor;
use crate::{Error, ExtraFiring, GatheredRows, WriteSource};

/// How many of the next firings are read for one page of a list with a filter.
const MAX_FIRINGS_VISITED: usize = 1_000;
/// How many firings one request starts, all at the same time.
const FIRE_BATCH_SIZE: usize = 32;
/// How many reminders one request deletes.
const DELETE_BATCH_SIZE: usize = 1_000;

/// Lists the next firings from the due-time index, so the number of stored reminders does not
/// matter.
///
/// # Errors
///
/// The cursor is invalid, or a partition cannot be read.
pub async fn firings(admin: &ActorAdmin, request: ListFirings) -> Result<SchedulePage, ApiError> {
    let ListFirings {
        namespace,
        actor_type,
        app,
        id,
        name,
        limit: PageLimit(limit),
        after,
    } = request;
    let filter = ScheduleFilter {
        namespace,
        actor_type,
        id,
        name,
    }
    .with_app(app);

    let after = decode_time_cursor(after.as_deref())?;
    let is_filtered =
        filter.namespace.is_some() || filter.actor_type.is_some() || filter.id.is_some();
    let scan_limit = if is_filtered {
        MAX_FIRINGS_VISITED
    } else {
        limit
    };
    let GatheredRows { rows, more } = admin
        .actors
        .scan_due(after, scan_limit)
        .await
        .map_err(read_failed)?;

    let mut page = SchedulePage::default();
    for (index, row) in rows.iter().enumerate() {
        let (actor, name, reminder) = row;
        if filter.matches(actor, name) {
            page.rows.push(schedule_line(admin, actor, name, reminder));
        }

        let is_last = index + 1 == rows.len();
        if is_last || page.rows.len() == limit {
            page.next = (more || !is_last).then(|| encode_time_cursor(&due_cursor(row)));
            break;
        }
    }
    Ok(page)
}

/// Lists one page of jobs, ordered by app and name.
///
/// # Errors
///
/// The cursor is invalid, or a partition cannot be read.
pub async fn jobs(admin: &ActorAdmin, request: ListJobs) -> Result<SchedulePage, ApiError> {
    let job_type = request.app.as_deref().map(job::actor_type_for);
    let evaluate_in = |namespace: &str, actor: &ActorKey, name: &str| match job_type.as_deref() {
        Some(job_type) => evaluate_from_start(
            &ActorRows {
                namespace,
                actor_type: Some(job_type),
                id: None,
            },
            actor,
            name,
        ),
        None => evaluate_job(namespace, actor),
    };
    let filter = NamespaceRows {
        only: request.namespace.as_deref(),
        evaluate_in,
    };

    let FilteredRows { rows, more } =
        find_reminders(admin, request.after.as_deref(), &filter, request.limit.0).await?;
    let rows = rows
        .iter()
        .filter(|(_, _, job)| !request.parked || job.is_parked())
        .map(|(actor, name, job)| schedule_line(admin, actor, name, job))
        .collect();
    Ok(SchedulePage {
        rows,
        next: more.as_ref().map(encode_position),
    })
}

/// Matches the rows of all jobs. Their types begin with the same text, so they are adjacent.
fn evaluate_job(namespace: &str, actor: &ActorKey) -> FilterVerdict {
    let type_prefix = job::actor_type_for("");
    match job::parse_app_id(&actor.actor_type) {
        Some(_) => FilterVerdict::Match,
        None if *actor.actor_type < *type_prefix => {
            FilterVerdict::SkipTo(before_actor(namespace, &type_prefix, ""))
        }
        None => FilterVerdict::Stop,
    }
}

/// Lists one page of dropped firings, the latest first.
///
/// # Errors
///
/// The cursor is invalid, or a partition cannot be read.
pub async fn dropped(
    admin: &ActorAdmin,
    request: ListDroppedFirings,
) -> Result<DroppedPage, ApiError> {
    let ListDroppedFirings {
        namespace,
        actor_type,
        app,
        id,
        name,
        occurrence,
        limit,
        after,
    } = request;
    let filter = ScheduleFilter {
        namespace,
        actor_type,
        id,
        name,
    }
    .with_app(app);

    let (rows, next) = dropped_page(admin, after.as_deref(), &filter, occurrence, limit.0).await?;
    Ok(DroppedPage {
        rows: rows.iter().map(dropped_line).collect(),
        next,
    })
}

/// Deletes one page of the selected reminders or jobs.
///
/// # Errors
///
/// The selection is invalid or names a missing reminder, or a partition is unavailable.
pub async fn delete(
    admin: &ActorAdmin,
    request: DeleteReminders,
) -> Result<ScheduleChanges, ApiError> {
    let filter = ScheduleFilter::for_deletion(&request)?.in_one_namespace(admin)?;
    let FilteredRows { mut rows, more } = filter
        .page(admin, request.after.as_deref(), DELETE_BATCH_SIZE)
        .await?;
    rows.retain(|(_, _, reminder)| !request.parked || reminder.is_parked());
    Box::pin(delete_rows(&admin.actors, WriteSource::Node, &rows))
        .await
        .map_err(|error| ApiError::new(ApiCode::Unavailable, error.to_string()))?;

    Ok(ScheduleChanges {
        done: rows.len() as u64,
        failed: Vec::new(),
        next: more.as_ref().map(encode_position),
    })
}

/// Fires one page of the selected reminders, jobs or dropped firings.
///
/// # Errors
///
/// The selection is invalid or names a missing reminder, or a partition cannot be read. Firings
/// that fail are listed in the response.
pub async fn fire(admin: &ActorAdmin, request: FireReminders) -> Result<ScheduleChanges, ApiError> {
    let filter = ScheduleFilter::for_firing(&request)?.in_one_namespace(admin)?;
    let after = request.after.as_deref();

    let (outcomes, next) = if request.dropped {
        let (rows, next) =
            dropped_page(admin, after, &filter, request.occurrence, FIRE_BATCH_SIZE).await?;
        if rows.is_empty() && filter.name.is_some() && after.is_none() {
            return Err(not_found());
        }

        let mut firings = Vec::new();
        for firing in rows {
            let mark = RepeatMark::for_dropped(&firing);
            firings.push(fire_marked(admin, Some(mark), fire_again(admin, firing)));
        }
        (join_all(firings).await, next)
    } else {
        let FilteredRows { mut rows, more } = filter.page(admin, after, FIRE_BATCH_SIZE).await?;
        rows.retain(|(_, _, reminder)| !request.parked || reminder.is_parked());

        let mut firings = Vec::new();
        for (actor, name, reminder) in rows {
            // The firing of a parked reminder is in the list of dropped ones, too.
            let mark = reminder.is_parked().then(|| {
                RepeatMark::new(
                    &actor,
                    &name,
                    reminder.reminder_version,
                    reminder.pending_number(),
                )
            });
            let firing = ExtraFiring {
                actor,
                name,
                data: reminder.spec.data,
                step: None,
            };
            let firing = fire_one(admin, firing, reminder.reminder_version);
            firings.push(fire_marked(admin, mark, firing));
        }
        (join_all(firings).await, more.as_ref().map(encode_position))
    };

    let done = outcomes
        .iter()
        .filter(|outcome| **outcome == Ok(true))
        .count() as u64;
    if request.dropped && next.is_none() {
        Box::pin(super::dropped::forget_unlisted(&admin.actors)).await;
    }
    Ok(ScheduleChanges {
        done,
        failed: outcomes.into_iter().filter_map(Result::err).collect(),
        next,
    })
}

/// Runs a firing, unless it has a `mark` and another request has repeated it. Returns whether it
/// ran.
async fn fire_marked(
    admin: &ActorAdmin,
    mark: Option<RepeatMark>,
    firing: impl Future<Output = Result<(), String>>,
) -> Result<bool, String> {
    match mark {
        Some(mark) => Box::pin(mark.run_once(&admin.actors, firing)).await,
        None => firing.await.map(|()| true),
    }
}

/// Repeats a dropped firing with its original data. If that was not kept, the same version of the
/// reminder may still have it.
async fn fire_again(admin: &ActorAdmin, firing: DroppedFiring) -> Result<(), String> {
    let DroppedFiring {
        actor,
        name,
        reminder_version,
        occurrence,
        due,
        data,
        ..
    } = firing;
    let data = match data {
        Some(data) => Some(data).filter(|data| !data.is_empty()),
        None => match admin.actors.reminder(&actor, &name).await {
            Ok(reminder) if reminder.reminder_version == reminder_version => reminder.spec.data,
            Ok(_) | Err(Error::ReminderNotFound(_)) => {
                return Err(format!(
                    "{}: it has ended, and its data was not kept",
                    job::describe(&actor, &name)
                ));
            }
            Err(error) => return Err(format!("{}: {error}", job::describe(&actor, &name))),
        },
    };

    let step = Some(FiringStep {
        due,
        number: occurrence,
        missed: 0,
        should_deliver: true,
    });
    let firing = ExtraFiring {
        actor,
        name,
        data,
        step,
    };
    fire_one(admin, firing, reminder_version).await
}

/// Fires a reminder of this version. If it was parked, a success ends it.
async fn fire_one(admin: &ActorAdmin, firing: ExtraFiring, version: u64) -> Result<(), String> {
    let (actor, name) = (firing.actor.clone(), firing.name.clone());
    let occurrence = firing.step.map(|step| step.number);
    let subject = job::describe(&firing.actor, &firing.name);
    let response = Box::pin(admin.actors.fire(firing))
        .await
        .map_err(|error| format!("{subject}: {error}"))?;
    if response.status().is_success() {
        return Box::pin(end_if_parked(admin, &actor, name, version, occurrence))
            .await
            .map_err(|error| format!("{subject} has fired, but may still be parked: {error}"));
    }

    let reason = failed_response(response.status().as_u16(), response.body());
    Err(format!("{subject}: {reason}"))
}

/// Ends a parked reminder whose last firing has now succeeded. `repeated` is the number of the
/// dropped firing that was repeated, if any. The handler may have registered the reminder again.
async fn end_if_parked(
    admin: &ActorAdmin,
    actor: &ActorKey,
    name: String,
    reminder_version: u64,
    repeated: Option<u64>,
) -> Result<(), Error> {
    let reminder = match admin.actors.reminder(actor, &name).await {
        Err(Error::ReminderNotFound(_)) => return Ok(()),
        reminder => reminder?,
    };
    if !reminder.is_parked() || repeated.is_some_and(|number| number != reminder.pending_number()) {
        return Ok(());
    }

    let ended = ActorOp::ReminderFired {
        name,
        reminder_version,
        occurrence: reminder.occurrence,
        next: None,
        skipped: reminder.skipped,
    };
    admin.actors.write(actor, vec![ended], clock::wall()).await
}

/// Returns one page of dropped firings, the latest first, and the cursor of the next page.
async fn dropped_page(
    admin: &ActorAdmin,
    after: Option<&str>,
    filter: &ScheduleFilter,
    occurrence: Option<u64>,
    limit: usize,
) -> Result<(Vec<DroppedFiring>, Option<String>), ApiError> {
    let after = decode_time_cursor(after)?;
    let matches_filter = |firing: &DroppedFiring| {
        let position = (firing.dropped_at, &firing.actor, &firing.name);
        filter.matches(&firing.actor, &firing.name)
            && occurrence.is_none_or(|only| only == firing.occurrence)
            && after
                .as_ref()
                .is_none_or(|after| position < (after.due, &after.actor, &after.name))
    };
    let mut rows = super::dropped::list(&admin.actors, matches_filter, limit + 1)
        .await
        .map_err(read_failed)?;

    // A reminder that was registered again may have dropped a firing of the same number before. If
    // the request names one firing, only the latest of those is returned.
    let is_single_firing = occurrence.is_some() && filter.id.is_some() && filter.name.is_some();
    let more = rows.len() > limit && !is_single_firing;
    rows.truncate(if is_single_firing { 1 } else { limit });

    let last = if more { rows.last() } else { None };
    let last = last.map(|last| DueCursor {
        due: last.dropped_at,
        actor: last.actor.clone(),
        name: last.name.clone(),
    });
    Ok((rows, last.as_ref().map(encode_time_cursor)))
}

/// Encodes the cursor of a list that is ordered by a time, then by actor and name.
fn encode_time_cursor(DueCursor { due, actor, name }: &DueCursor) -> String {
    let micros = due.as_micros().to_string();
    encode_cursor(&[
        micros.as_str(),
        &*actor.namespace,
        &*actor.actor_type,
        &*actor.actor_id,
        name.as_str(),
    ])
}

fn decode_time_cursor(after: Option<&str>) -> Result<Option<DueCursor>, ApiError> {
    let Some([micros, namespace, actor_type, id, name]) = decode_cursor::<5>(after)? else {
        return Ok(None);
    };
    let micros = micros.parse().map_err(|_| invalid_cursor())?;
    Ok(Some(DueCursor {
        due: Timestamp::from_micros(micros),
        actor: ActorKey::new(namespace, actor_type, id),
        name,
    }))
}

/// Describes a reminder or job without its data, which a user with read-only access must not see.
pub(super) fn schedule_line(
    admin: &ActorAdmin,
    actor: &ActorKey,
    name: &str,
    reminder: &StoredReminder,
) -> ScheduleLine {
    ScheduleLine {
        namespace: actor.namespace.to_string(),
        actor_type: actor.actor_type.to_string(),
        id: actor.actor_id.to_string(),
        name: name.to_owned(),
        app: job::parse_app_id(&actor.actor_type).map(str::to_owned),
        due: rfc3339(reminder.due),
        parked: reminder.is_parked(),
        occurrence: reminder.pending_number(),
        period: reminder.spec.period.clone(),
        repeats: reminder.spec.repeats,
        expires_at: reminder.spec.expires_at.map(rfc3339),
        missed_firings: admin.actors.missed_firings(actor, name).name().to_owned(),
        dropped: reminder.dropped,
        registered: rfc3339(reminder.registered),
    }
}

fn dropped_line(firing: &DroppedFiring) -> DroppedLine {
    DroppedLine {
        namespace: firing.actor.namespace.to_string(),
        actor_type: firing.actor.actor_type.to_string(),
        id: firing.actor.actor_id.to_string(),
        name: firing.name.clone(),
        app: job::parse_app_id(&firing.actor.actor_type).map(str::to_owned),
        occurrence: firing.occurrence,
        due: rfc3339(firing.due),
        dropped_at: rfc3339(firing.dropped_at),
        reason: firing.reason.clone(),
    }
}
