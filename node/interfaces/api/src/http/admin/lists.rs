//! Lists the stored actors and reminders of all namespaces. It never activates an actor.

use callboard_actors::owner::reads::ScanPosition;
use callboard_actors::protocol::scan::{ActorFilter, ListedRow, PAGE_BYTES, ReminderRow};
use callboard_actors::{Error, GatheredRows};
use callboard_admin::data::{
    GivenUpFiring, ReminderListing, RemindersAnswer, StoredActorLine, StoredActorPage,
};
use callboard_admin::requests::{ListActors, ListReminders};
use callboard_http::error::ApiError;
use callboard_machine::partition::DroppedFiring;
use callboard_raft::ActorRow;
use callboard_types::ActorKey;
use callboard_types::bucket::namespace_of_apps;
use callboard_util::human::rfc3339;

use super::errors::unavailable;
use super::pages::{bounds, cursor, cursor_at, cursor_parts, position_after};
use crate::context::NodeContext;
use crate::filtered_scan::{
    ActorRows, FilteredRows, NamespaceRows, before, behind_namespace, judge_from_start, walk,
};

/// How many namespaces are read for one page of actors.
const NAMESPACES_VISITED: usize = 100;
/// How many dropped firings a page lists.
const DROPPED_SHOWN: usize = 1_000;

pub async fn actors(node: &NodeContext, request: ListActors) -> Result<StoredActorPage, ApiError> {
    let after = cursor_parts::<3>(request.after.as_deref())?
        .map(|[kind, id, namespace]| ActorKey::new(namespace, kind, id));
    let (rows, next) = actors_after(node, &request, after)
        .await
        .map_err(unavailable)?;
    let next = next.map(|actor| cursor(&[&actor.actor_type, &actor.actor_id, &actor.namespace]));
    Ok(StoredActorPage {
        actors: rows.into_iter().map(actor_line).collect(),
        next,
    })
}

/// One page of actors, and the key behind which the next page begins. Owners list the actors of one
/// namespace, so this asks for one namespace after the other. A key without a type stands before
/// all actors of its namespace.
async fn actors_after(
    node: &NodeContext,
    request: &ListActors,
    after: Option<ActorKey>,
) -> Result<(Vec<ActorRow>, Option<ActorKey>), Error> {
    let limit = request.limit.0;
    let only = request.namespace.as_deref();
    let mut next = match only {
        Some(only) => after
            .filter(|after| *after.namespace == *only)
            .or_else(|| Some(ActorKey::new(only, "", ""))),
        None if after.is_some() => after,
        None => next_namespace(node, before("", "", "")).await?,
    };
    let mut rows: Vec<ActorRow> = Vec::new();
    for _ in 0..NAMESPACES_VISITED {
        let is_full =
            rows.len() >= limit || rows.iter().map(ActorRow::size).sum::<usize>() >= PAGE_BYTES;
        let Some(from) = next.clone().filter(|_| !is_full) else {
            break;
        };
        let wanted = ActorFilter {
            namespace: from.namespace.as_ref().to_owned(),
            actor_type: request.actor_type.clone(),
            id_prefix: request.prefix.clone().unwrap_or_default(),
        };
        let behind = behind_namespace(&from.namespace);
        let after = Some(from).filter(|from| !from.actor_type.is_empty());
        let GatheredRows { rows: found, more } = node
            .actors
            .scan_actors(wanted, after, limit - rows.len())
            .await?;
        let last = found.last().filter(|_| more).map(|row| row.actor.clone());
        rows.extend(found);
        if last.is_some() || only.is_some() {
            return Ok((rows, last));
        }
        next = next_namespace(node, behind).await?;
    }
    Ok((rows, next))
}

/// The beginning of the first namespace that has state or reminders behind a position.
async fn next_namespace(
    node: &NodeContext,
    after: ScanPosition,
) -> Result<Option<ActorKey>, Error> {
    let state = node.actors.scan_state(Some(after.clone()), 1).await?.rows;
    let reminders = node.actors.scan_reminders(Some(after), 1).await?.rows;
    let first = state
        .into_iter()
        .map(|row| row.actor)
        .chain(reminders.into_iter().map(|row| row.0))
        .min();
    Ok(first.map(|actor| ActorKey::new(namespace_of_apps(&actor.namespace), "", "")))
}

pub async fn reminders(
    node: &NodeContext,
    request: ListReminders,
) -> Result<RemindersAnswer, ApiError> {
    let limit = request.limit.0;
    let after = position_after(request.after.as_deref())?;
    let is_first = after.is_none();
    let actor_type = request.actor_type.as_deref();
    let id = request.id.as_deref();
    let only = request.namespace.as_deref();
    let judge_in = |namespace: &str, actor: &ActorKey, name: &str| {
        judge_from_start(
            &ActorRows {
                namespace,
                actor_type,
                id,
            },
            actor,
            name,
        )
    };
    let filter = NamespaceRows { only, judge_in };
    let position = |(actor, name, _): &ReminderRow| (actor.clone(), name.clone());
    let read = |after, limit| node.actors.scan_reminders(Some(after), limit);
    // Read one more than `limit`, to find out whether there is another page.
    let FilteredRows { mut rows, more } = walk(&filter, after, bounds(limit + 1), position, read)
        .await
        .map_err(unavailable)?;
    let next = if rows.len() > limit {
        rows.truncate(limit);
        rows.last().map(|row| cursor_at(&position(row)))
    } else {
        more.as_ref().map(cursor_at)
    };
    let mut dropped = Vec::new();
    if is_first {
        let wanted = |firing: &DroppedFiring| {
            ActorRows {
                namespace: only.unwrap_or(&*firing.actor.namespace),
                actor_type,
                id,
            }
            .holds(&firing.actor)
        };
        dropped = node
            .actors
            .dropped(wanted, DROPPED_SHOWN + 1)
            .await
            .map_err(unavailable)?;
    }
    Ok(RemindersAnswer {
        reminders: rows.into_iter().map(reminder_line).collect(),
        next,
        more_given_up: dropped.len() > DROPPED_SHOWN,
        given_up: dropped
            .into_iter()
            .take(DROPPED_SHOWN)
            .map(given_up)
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
        occurrence: reminder.number(),
        dropped: reminder.dropped,
        due_time: reminder.spec.due_time,
        period: reminder.spec.period,
        ttl: reminder.spec.ttl,
        registered: rfc3339(reminder.registered),
    }
}

fn given_up(firing: DroppedFiring) -> GivenUpFiring {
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
