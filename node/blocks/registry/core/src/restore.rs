//! Stores the rows of a backup, and tracks the progress of a restore in the *mark* (see
//! `restore_mark`). Only a node can send these requests.
//!
//! Clients are refused meanwhile, but nodes keep reading the rows. So a row is stored only after
//! those that it points to ([`is_stored_first`]), and some rows are not stored as they are:
//!
//! - Nodes register themselves and their apps. Such instances in a backup belong to nodes of
//!   another cluster.
//! - A service replaces one with the same name and version, and gets its instances.
//! - Offline addresses are added to those of the cluster, and applied to its instances.
//! - The counters of configuration values are counted again, and their revision is raised.
//! - The mark of the backup does not replace that of the cluster. The cluster inherits a restore
//!   that was loading.

use bytes::{Buf, BufMut, Bytes};
use callboard_machine::registry::is_large;
use http::StatusCode;

use crate::bundles::{refuse, request};
use crate::call::{Call, Route, RunsAt};
use crate::draft::{Draft, read};
use crate::keys::{RegistryTable, RowKey, decode_parts, revision_floor_key};
use crate::kie::edit::count_restored;
use crate::model::{CONNECTION, MicroService, MicroServiceInstance, PERSISTENT};
use crate::request::{RegistryRequest, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::restore_mark::{MarkChange, OpenRestore, RestoreMark, RestorePhase, RestoreRefusal};
use crate::store::RowStore;
use crate::tenant::Tenant;
use crate::v4::center::is_center;
use crate::v4::offline;
use crate::v4::removal::restore_service;

/// Whether a row belongs to the first of a restore's two passes. Each pass stores rows in key
/// order.
///
/// Contracts, histories and files come before the small rows that name them. Services come before
/// those, because a service that is replaced takes its contracts with it.
pub fn is_stored_first(key: &[u8]) -> bool {
    is_large(key) || RegistryTable::Service.contains(key)
}

/// Adds a row to the body of a [`rows_request`]. All rows of one request must be of the same table.
pub fn append_row(body: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        body.put_u64(part.len() as u64);
        body.put_slice(part);
    }
}

/// Builds the request that stores rows of a run in one commit. `now` is in seconds since the Unix
/// epoch, as in the other requests.
pub fn rows_request(run: u64, body: Bytes, now: i64) -> RegistryRequest {
    request(
        Verb::Put,
        &["restore", "rows"],
        &[("run", &run.to_string())],
        body,
        now,
    )
}

/// Builds the request that makes the revisions of configuration values higher than `floor`, from
/// the next change of each domain on.
pub fn floor_request(floor: u64, now: i64) -> RegistryRequest {
    request(
        Verb::Put,
        &["restore", "floor"],
        &[],
        floor.to_string().into(),
        now,
    )
}

/// Builds the request that changes the mark. The response is the changed [`RestoreMark`] as JSON,
/// or status 400 with a [`RestoreRefusal`] as text.
pub fn mark_request(change: &MarkChange, now: i64) -> RegistryRequest {
    request(
        Verb::Put,
        &["restore", "mark"],
        &[],
        serde_json::to_vec(change).unwrap_or_default().into(),
        now,
    )
}

/// Reads the restore mark from `rows`.
pub fn mark(rows: &RowStore) -> RestoreMark {
    rows.get(mark_key().bytes())
        .and_then(|row| read(row.value()).ok())
        .unwrap_or_default()
}

/// Whether this is the key of the mark.
pub fn is_mark(key: &[u8]) -> bool {
    **mark_key().bytes() == *key
}

/// Returns [`RestoreMark::half_done`] for the mark in a backup.
pub fn half_done(mark: &[u8]) -> Option<OpenRestore> {
    read::<RestoreMark>(mark).ok()?.half_done()
}

/// Whether the restore of a whole backup is open.
pub fn holds_all(rows: &RowStore) -> bool {
    rows.get(hold_key().bytes()).is_some()
}

/// Whether a restore blocks this call. Nodes still register, and instances still
/// send heartbeats.
pub(crate) fn blocks_call(call: &Call<'_>, draft: &Draft<'_>) -> bool {
    if draft.revision(&hold_key()).is_none() {
        return false;
    }

    if call.request.is_internal {
        return matches!(
            *call.path,
            ["kie" | "bundles" | "deployments" | "environments", ..] | [_, "engine-ports"]
        );
    }

    let is_heartbeat = matches!(
        *call.path,
        ["heartbeats", ..] | ["microservices", _, "instances", _, "heartbeat"]
    );
    !is_heartbeat && !matches!(*call.path, [] | ["health" | "version" | "token"])
}

/// Names what users have stored in the registry, if anything. Services and accounts do not count:
/// nodes and apps create them when they start.
pub fn stored_by_users(rows: &RowStore) -> Option<&'static str> {
    let tables = [
        (RegistryTable::Configuration, "configuration values"),
        (RegistryTable::BundleRevision, "API proxies"),
        (
            RegistryTable::IngressEnvironmentDigest,
            "settings of the ingress",
        ),
    ];
    tables
        .into_iter()
        .find_map(|(table, name)| rows.scan(&[table as u8]).next().map(|_| name))
}

/// Returns the routes under `/internal/restore`.
pub(crate) fn routes(path: &[&str]) -> Option<&'static [Route]> {
    Some(match path {
        ["rows"] => &[(Verb::Put, RunsAt::Leader, put_rows)],
        ["floor"] => &[(Verb::Put, RunsAt::Leader, put_floor)],
        ["mark"] => &[(Verb::Put, RunsAt::Leader, put_mark)],
        _ => return None,
    })
}

fn mark_key() -> RowKey<RestoreMark> {
    RowKey::new(RegistryTable::Restore, &["run"])
}

/// Returns the key of a row that exists while [`holds_all`] is true, so that a request need not
/// read the mark.
pub(crate) fn hold_key() -> RowKey<bool> {
    RowKey::new(RegistryTable::Restore, &["hold"])
}

fn put_mark(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let stored = draft.get(&mark_key())?.unwrap_or_default();
    let now = call.request.now.saturating_mul(1_000_000);
    let generation = call.settings.recovery_generation;
    let mark = stored
        .apply(read(&call.request.body)?, now, generation)
        .map_err(|refusal| refusal_failure(&refusal))?;

    draft.put(&mark_key(), &mark);
    if mark.open.as_ref().is_some_and(|open| open.plan.is_whole()) {
        draft.put(&hold_key(), &true);
    } else {
        draft.delete(&hold_key());
    }
    Ok(HandlerResponse::json(&mark))
}

fn refusal_failure(refusal: &RestoreRefusal) -> Failure {
    refuse(StatusCode::BAD_REQUEST, &refusal.to_string())
}

fn put_floor(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let floor: u64 = read(&call.request.body)?;
    let floor = floor.max(draft.get(&revision_floor_key())?.unwrap_or_default());
    draft.put(&revision_floor_key(), &floor);
    Ok(HandlerResponse::empty())
}

fn put_rows(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let RestoreMark { run, open } = check_sending_run(call, draft)?;
    let open = open.filter(|open| open.phase == RestorePhase::Loading);
    let open = open.ok_or_else(|| refusal_failure(&RestoreRefusal::Replaced))?;

    let mut body = call.request.body.clone();
    while !body.is_empty() {
        let key = take_part(&mut body).filter(|key| !key.is_empty());
        let (Some(key), Some(value)) = (key, take_part(&mut body)) else {
            return Err(refuse(StatusCode::BAD_REQUEST, "a row is incomplete"));
        };

        if is_mark(&key) {
            let open = OpenRestore {
                inherited: half_done(&value).map(Box::new),
                ..open.clone()
            };
            draft.put(
                &mark_key(),
                &RestoreMark {
                    run,
                    open: Some(open),
                },
            );
        } else {
            put_row(call, key, value, draft)?;
        }
    }
    Ok(HandlerResponse::empty())
}

/// Returns the mark if the request's run may continue.
fn check_sending_run(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<RestoreMark, Failure> {
    let mark = draft.get(&mark_key())?.unwrap_or_default();
    let run = call
        .request
        .query("run")
        .and_then(|run| run.parse().ok())
        .unwrap_or_default();
    mark.check_run(run, call.settings.recovery_generation)
        .map_err(|refusal| refusal_failure(&refusal))?;
    Ok(mark)
}

/// Splits a length-prefixed key or value off the front of `body`.
fn take_part(body: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(body.try_get_u64().ok()?).ok()?;
    (length <= body.len()).then(|| body.split_to(length))
}

/// Stores one row of a backup, with the exceptions that the module's documentation lists.
fn put_row(
    call: &Call<'_>,
    key: Bytes,
    value: Bytes,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let is_in = |table: RegistryTable| table.contains(&key);
    let parts = decode_parts(&key);
    let part = |index: usize| parts.get(index).map_or("", String::as_str);
    let tenant = Tenant {
        domain: part(0).to_owned(),
        project: part(1).to_owned(),
    };

    if is_in(RegistryTable::Service) {
        return restore_service(&tenant, &read::<MicroService>(&value)?, draft);
    }
    if is_in(RegistryTable::OfflineMarks) {
        let mut marks = offline::marks(&tenant, part(2), draft)?;
        marks.append(&mut read(&value)?);
        return offline::store_marks(&tenant, part(2), &marks, draft);
    }
    if is_in(RegistryTable::ConfigurationChange) {
        return count_restored(call, part(0), draft);
    }
    // Skip ephemeral Nacos instances: their client has ended, or has since registered them in a
    // different state.
    if is_in(RegistryTable::Instance)
        && read::<MicroServiceInstance>(&value)?
            .properties
            .get(CONNECTION)
            .is_some_and(|connection| connection != PERSISTENT)
    {
        return Ok(());
    }

    let should_store = if is_in(RegistryTable::ServiceName) || is_in(RegistryTable::ServiceAlias) {
        draft
            .peek(&tenant.service(&read::<String>(&value)?))?
            .is_some()
    } else if is_in(RegistryTable::Instance) || is_in(RegistryTable::InstanceChange) {
        let service = draft.peek(&tenant.service(part(2)))?;
        let is_registered_by_nodes =
            |service: &MicroService| service.is_provided_by_nodes() || is_center(&tenant, service);
        service.is_some_and(|service| {
            is_in(RegistryTable::InstanceChange) || !is_registered_by_nodes(&service)
        })
    } else {
        !is_in(RegistryTable::Restore)
    };

    if is_in(RegistryTable::BundleRevision) {
        // The cluster may have a different revision with this number. Its files must not mix with
        // those that follow.
        let stored: Option<serde_json::Value> = draft.peek(&RowKey::from_bytes(key.clone()))?;
        if stored.is_some() && stored != read(&value).ok() {
            draft.delete_prefix(&RowKey::<()>::new(
                RegistryTable::BundleFile,
                &[part(0), part(1), part(2)],
            ));
        }
    }

    if should_store && is_in(RegistryTable::Instance) {
        let marks = offline::marks(&tenant, part(2), draft)?;
        let mut instance: MicroServiceInstance = read(&value)?;
        if !instance.is_offline() {
            instance = instance.with_marks(&marks);
        }
        draft.put(&RowKey::from_bytes(key.clone()), &instance);
    } else if should_store {
        draft.put_bytes(&RowKey::from_bytes(key.clone()), value);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
