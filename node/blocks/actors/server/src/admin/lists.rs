//! Lists the stored actors and reminders of all namespaces, for the cluster API. It never activates
//! an actor.

use callboard_admin::data::{
    GivenUpFiring, ReminderListing, RemindersAnswer, StoredActorLine, StoredActorPage,
};
use callboard_admin::requests::{ListActors, ListReminders};
use callboard_handler::cursor::{decode_cursor, encode_cursor};
use callboard_http::error::ApiError;
use callboard_machine::partition::DroppedFiring;
use callboard_raft::ActorRow;
use callboard_types::ActorKey;
use callboard_types::bucket::app_namespace;
use callboard_util::human::rfc3339;

use super::context::ActorAdmin;
use super::errors::read_failed;
use super::pages::{bounds, decode_position, encode_position};
use crate::filtered_scan::{
    ActorRows, FilteredRows, NamespaceRows, after_namespace, before_actor, evaluate_from_start,
    walk,
};
use crate::owner::reads::ScanPosition;
use crate::protocol::scan::{ActorFilter, ListedRow, PAGE_BYTES, ReminderRow};
use crate::{Error, GatheredRows};

/// How many namespaces are read for one page of actors.
const MAX_NAMESPACES_PER_PAGE: usize = 100;
/// How many dropped firings a page lists. These are firings that were abandoned without succeeding.
const MAX_DROPPED_PER_PAGE: usize = 1_000;

/// Lists one page of the actors that have state or reminders.
///
/// # Errors
///
/// The cursor is invalid, or a partition cannot be read.
pub async fn actors(admin: &ActorAdmin, request: ListActors) -> Result<StoredActorPage, ApiError> {
    let after = decode_cursor::<3>(request.after.as_deref())?
        .map(|[actor_type, id, namespace]| ActorKey::new(namespace, actor_type, id));
    let (rows, next) = actors_after(admin, &request, after)
        .await
        .map_err(read_failed)?;

    let next =
        next.map(|actor| encode_cursor(&[&actor.actor_type, &actor.actor_id, &actor.namespace]));
    Ok(StoredActorPage {
        actors: rows.into_iter().map(actor_line).collect(),
        next,
    })
}

/// Returns one page of actors, and the key after which the next page begins.
///
/// Owners list the actors of one namespace, so this queries one namespace after the other. A key
/// without a type sorts before all actors of its namespace.
async fn actors_after(
    admin: &ActorAdmin,
    request: &ListActors,
    after: Option<ActorKey>,
) -> Result<(Vec<ActorRow>, Option<ActorKey>), Error> {
    let limit = request.limit.0;
    let only_namespace = request.namespace.as_deref();
    let mut next = match only_namespace {
        Some(only_namespace) => after
            .filter(|after| *after.namespace == *only_namespace)
            .or_else(|| Some(ActorKey::new(only_namespace, "", ""))),
        None if after.is_some() => after,
        None => next_namespace(admin, before_actor("", "", "")).await?,
    };

    let mut rows: Vec<ActorRow> = Vec::new();
    for _ in 0..MAX_NAMESPACES_PER_PAGE {
        let is_full =
            rows.len() >= limit || rows.iter().map(ActorRow::size).sum::<usize>() >= PAGE_BYTES;
        if is_full {
            break;
        }
        let Some(from) = next.clone() else {
            break;
        };

        let filter = ActorFilter {
            namespace: from.namespace.as_ref().to_owned(),
            actor_type: request.actor_type.clone(),
            id_prefix: request.prefix.clone().unwrap_or_default(),
        };
        let namespace_end = after_namespace(&from.namespace);
        let after = Some(from).filter(|from| !from.actor_type.is_empty());
        let GatheredRows { rows: found, more } = admin
            .actors
            .scan_actors(filter, after, limit - rows.len())
            .await?;

        let last = if more {
            found.last().map(|row| row.actor.clone())
        } else {
            None
        };
        rows.extend(found);
        if last.is_some() || only_namespace.is_some() {
            return Ok((rows, last));
        }
        next = next_namespace(admin, namespace_end).await?;
    }

    Ok((rows, next))
}

/// Returns the start of the first namespace after a position that has state or reminders.
async fn next_namespace(
    admin: &ActorAdmin,
    after: ScanPosition,
) -> Result<Option<ActorKey>, Error> {
    let state = admin.actors.scan_state(Some(after.clone()), 1).await?.rows;
    let reminders = admin.actors.scan_reminders(Some(after), 1).await?.rows;

    let first = state
        .into_iter()
        .map(|row| row.actor)
        .chain(reminders.into_iter().map(|(actor, ..)| actor))
        .min();
    Ok(first.map(|actor| ActorKey::new(app_namespace(&actor.namespace), "", "")))
}

/// Lists one page of reminders. The first page also has the dropped firings.
///
/// # Errors
///
/// The cursor is invalid, or a partition cannot be read.
pub async fn reminders(
    admin: &ActorAdmin,
    request: ListReminders,
) -> Result<RemindersAnswer, ApiError> {
    let limit = request.limit.0;
    let after = decode_position(request.after.as_deref())?;
    let is_first_page = after.is_none();
    let actor_type = request.actor_type.as_deref();
    let id = request.id.as_deref();
    let only_namespace = request.namespace.as_deref();

    let evaluate_in = |namespace: &str, actor: &ActorKey, name: &str| {
        let rows = ActorRows {
            namespace,
            actor_type,
            id,
        };
        evaluate_from_start(&rows, actor, name)
    };
    let filter = NamespaceRows {
        only: only_namespace,
        evaluate_in,
    };
    let position = |(actor, name, _): &ReminderRow| (actor.clone(), name.clone());
    let read = |after, limit| admin.actors.scan_reminders(Some(after), limit);

    // Read one more than `limit`, to find out whether there is another page.
    let FilteredRows { mut rows, more } = walk(&filter, after, bounds(limit + 1), position, read)
        .await
        .map_err(read_failed)?;
    let next = if rows.len() > limit {
        rows.truncate(limit);
        rows.last().map(|row| encode_position(&position(row)))
    } else {
        more.as_ref().map(encode_position)
    };

    rows.retain(|(_, _, reminder)| !request.parked || reminder.is_parked());

    let mut dropped = Vec::new();
    if is_first_page {
        let matches_filter = |firing: &DroppedFiring| {
            ActorRows {
                namespace: only_namespace.unwrap_or(&*firing.actor.namespace),
                actor_type,
                id,
            }
            .contains(&firing.actor)
        };
        dropped = super::dropped::list(&admin.actors, matches_filter, MAX_DROPPED_PER_PAGE + 1)
            .await
            .map_err(read_failed)?;
    }

    Ok(RemindersAnswer {
        reminders: rows.into_iter().map(reminder_line).collect(),
        next,
        more_given_up: dropped.len() > MAX_DROPPED_PER_PAGE,
        given_up: dropped
            .into_iter()
            .take(MAX_DROPPED_PER_PAGE)
            .map(given_up_line)
            .collect(),
    })
}

fn actor_line(row: ActorRow) -> StoredActorLine {
    StoredActorLine {
        namespace: row.actor.namespace.to_string(),
        actor_type: row.actor.actor_type.to_string(),
        id: row.actor.actor_id.to_string(),
        keys: row.keys,
        more_keys: row.more_keys,
        reminders: row.reminders as u64,
    }
}

fn reminder_line((actor, name, reminder): ReminderRow) -> ReminderListing {
    ReminderListing {
        namespace: actor.namespace.to_string(),
        actor_type: actor.actor_type.to_string(),
        id: actor.actor_id.to_string(),
        name,
        due: rfc3339(reminder.due),
        parked: reminder.is_parked(),
        occurrence: reminder.pending_number(),
        dropped: reminder.dropped,
        due_time: reminder.spec.due_time,
        period: reminder.spec.period,
        ttl: reminder.spec.ttl,
        registered: rfc3339(reminder.registered),
    }
}

fn given_up_line(firing: DroppedFiring) -> GivenUpFiring {
    GivenUpFiring {
        namespace: firing.actor.namespace.to_string(),
        actor_type: firing.actor.actor_type.to_string(),
        id: firing.actor.actor_id.to_string(),
        name: firing.name,
        occurrence: firing.occurrence,
        due: rfc3339(firing.due),
        dropped_at: rfc3339(firing.dropped_at),
        reason: firing.reason,
    }
}
