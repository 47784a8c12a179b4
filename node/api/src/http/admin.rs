//! The cluster API, below `/cluster/v1/`: lists of actors, state and reminders. It never activates an actor. Requests
//! about the cluster itself are in [`operate`], lists of the service registry in [`registry`], and the import of rows
//! from another store in [`import`].
//!
//! | request | answer |
//! |---|---|
//! | `GET actors?type=&prefix=&limit=&after=` | actors with state or reminders, and their keys; `prefix` selects ids |
//! | `GET state?key=app\|\|type\|\|id\|\|key`, or `type=&id=&key=` | one value and its expiry |
//! | `GET state?prefix=app\|\|type\|\|&limit=&after=` | rows as JSON lines, also of the state API (`app\|\|key`) |
//! | the same with `reminders=true` | after these rows, also reminders and jobs as JSON lines |
//! | `GET reminders?type=&id=&limit=&after=` | reminders; the first page also has the latest dropped firings |
//!
//! An answer is one page of a list. To get the next page, send its cursor (`next`, or `cursor` on each line) as
//! `after`. The list ends when `next` is null. A list of lines ends when a page has fewer lines than `limit`, and none
//! of them is `{"more":true,"cursor":…}`. Such a line is not a row: it says that the node has read too many rows for
//! one page, or large ones, and where the next page continues.
//!
//! Lists cover all namespaces, and each row names its own. `namespace=` selects one. Without it, a single value is that
//! of this node's namespace if there is one, else that of the only namespace that has one.
//!
//! The requests about one actor, firings, jobs and configuration are listed in [`callboard_admin::data`], and those
//! about pub/sub in [`callboard_admin::topics`].
//!
//! If a part of a key contains `||`, send the parts as separate parameters. The app id in a key is the one that
//! registered the type first.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use callboard_actors::owner::Error as OwnerError;
use callboard_actors::owner::reads::ScanPosition;
use callboard_actors::protocol::scan::{ActorFilter, ListedRow, PAGE_BYTES, ReminderRow};
use callboard_actors::{Error, GatheredRows};
use callboard_backup::BackupRecord;
use callboard_base::clock;
use callboard_cluster::operators::OperatorRole;
use callboard_engine::Instant;
use callboard_engine::parse::json::quoted;
use callboard_engine::placement::bucket::{
    StateBucket, has_secret_values, is_of_buckets, namespace_of, namespace_of_apps,
};
use callboard_engine::reminder::job;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_machine::meta::MetaState;
use callboard_machine::partition::{DroppedFiring, StateValue, StoredReminder};
use callboard_raft::{ActorRow, StateRow};
use callboard_registry_core::names::OwnerEdit;
use callboard_types::{ActorKey, Timestamp};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response};
use serde_json::json;
use tokio::sync::Mutex;

use super::query::{PAGE, QueryParameters, cursor};
use super::route::AdminPath;
use super::state::embedded;
use crate::context::NodeContext;
use crate::filtered_scan::{
    ActorRows, AnswerBounds, FilteredRows, NamespaceRows, PrefixRows, StateRowsByPrefix, before, behind_namespace,
    judge_from_start, walk,
};

mod backup;
mod calls;
mod import;
mod ingress;
mod kie;
mod names;
mod operate;
mod registry;
mod restore;
mod schedules;
mod settings;
mod stats;
mod stored;
mod topics;
mod upgrade;

pub use import::MAX_BODY;

/// How many rows are read for one page. If the filter matches few of them, the page ends early with a cursor. So does a
/// page whose rows are large: see [`PAGE_BYTES`].
const MAX_VISITED: usize = 100_000;
/// How many namespaces are read for one page of actors.
const NAMESPACES_VISITED: usize = 100;
const NO_SUCH: &str = "the cluster API has no such request. GET: calls, activations, activation, \
                       stats, turns, traces, \
                       actors, state, reminders, topics, names, services, instances, schemas, methods, console, \
                       proxies, status, nodes, partitions, moves, replicas, ready. \
                       POST: drain, leave, remove, recover, keys, tokens, import, upgrade. \
                       PUT: environment, replicas, registry/root-password. `callboard help api` has all of them";
/// How long the public port repeats an answer to `ready`.
const PROOF_LASTS: Duration = Duration::from_millis(250);
/// The fourth part of a cursor that is among the reminders of a list of lines.
const REMINDER_CURSOR: &str = "reminder";
/// How many dropped firings a page lists.
const DROPPED_SHOWN: usize = 1_000;

/// Answers one request of the cluster API.
pub async fn handle(node: &Arc<NodeContext>, path: AdminPath, request: Request<Body>) -> Response<Body> {
    let query = match QueryParameters::parse(request.uri().query().unwrap_or_default()) {
        Ok(query) => query,
        Err(error) => return error.into_response(),
    };
    if let Err(error) = operate::check_addressee(path.segments().as_slice(), &query) {
        return error.into_response();
    }
    let is_list = matches!(path.segments().as_slice(), ["actors" | "state" | "reminders" | "jobs"]);
    if is_list && restore::holds_lists(node) {
        return restore::held().into_response();
    }
    let role = request.extensions().get().copied();
    let answer = match (request.method(), path.segments().as_slice()) {
        (&Method::GET, ["actors"]) => actors(node, &query).await,
        (&Method::GET, ["state"]) => state(node, &query, role).await,
        (&Method::GET, ["reminders"]) => reminders(node, &query).await,
        (&Method::GET, ["calls"]) => calls::running(node, &query).await,
        (&Method::GET, ["activations"]) => calls::activations(node, &query).await,
        (&Method::GET, ["activation"]) => calls::activation(node, &query).await,
        (&Method::GET, ["actor"]) => Box::pin(stored::actor(node, &query)).await,
        (&Method::DELETE, ["actor"]) => Box::pin(stored::delete(node, &query)).await,
        (&Method::POST, ["actor", "call"]) => Box::pin(stored::call(node, &query, request)).await,
        (&Method::PUT, ["actor", "state"]) => Box::pin(stored::set_value(node, &query, request)).await,
        (&Method::DELETE, ["actor", "state"]) => Box::pin(stored::delete_value(node, &query)).await,
        (&Method::GET, ["firings"]) => Box::pin(schedules::firings(node, &query)).await,
        (&Method::GET, ["firings", "dropped"]) => Box::pin(schedules::dropped(node, &query)).await,
        (&Method::GET, ["jobs"]) => Box::pin(schedules::jobs(node, &query)).await,
        (&Method::POST, ["reminders", "fire"]) => Box::pin(schedules::fire(node, &query)).await,
        (&Method::DELETE, ["reminders"]) => Box::pin(schedules::delete(node, &query)).await,
        (&Method::GET, ["topics"]) => Box::pin(topics::list(node, &query)).await,
        (&Method::GET, ["topics", "events"]) => Box::pin(topics::events(node, &query)).await,
        (&Method::GET, ["topics", "parked"]) => Box::pin(topics::parked(node, &query)).await,
        (&Method::GET, ["topics", "event"]) => Box::pin(topics::event(node, &query)).await,
        (&Method::POST, ["topics", "redeliver"]) => Box::pin(topics::redeliver(node, &query)).await,
        (&Method::DELETE, ["topics", "parked"]) => Box::pin(topics::discard(node, &query)).await,
        (&Method::DELETE, ["topics", "events"]) => Box::pin(topics::purge(node, &query)).await,
        (&Method::DELETE, ["topics", "group"]) => Box::pin(topics::remove_group(node, &query)).await,
        (&Method::GET, ["configuration", "stores"]) => Box::pin(settings::stores(node, &query)).await,
        (&Method::GET, ["configuration", "items"]) => Box::pin(settings::items(node, &query, role)).await,
        (&Method::GET, ["configuration", "history"]) => Box::pin(settings::history(node, &query, role)).await,
        (&Method::PUT, ["configuration", "items"]) => Box::pin(settings::set(node, &query, request)).await,
        (&Method::DELETE, ["configuration", "items"]) => Box::pin(settings::delete(node, &query)).await,
        (&Method::GET, ["kie", "items"]) => Box::pin(kie::items(node, &query)).await,
        (&Method::GET, ["kie", "history"]) => Box::pin(kie::history(node, &query)).await,
        (&Method::PUT, ["kie", "items"]) => Box::pin(kie::set(node, &query, request)).await,
        (&Method::DELETE, ["kie", "items"]) => Box::pin(kie::delete(node, &query)).await,
        (&Method::GET, ["names"]) => names::list(node, &query).await,
        (&Method::POST, ["names", "share"]) => Box::pin(names::change(node, &query, OwnerEdit::Share)).await,
        (&Method::POST, ["names", "move"]) => Box::pin(names::change(node, &query, OwnerEdit::Move)).await,
        (&Method::POST, ["names", "free"]) => Box::pin(names::free(node, &query)).await,
        (&Method::GET, ["services"]) => registry::services(node, &query).await,
        (&Method::GET, ["instances"]) => registry::instances(node, &query).await,
        (&Method::GET, ["schemas"]) => registry::schemas(node, &query).await,
        (&Method::GET, ["methods"]) => Box::pin(registry::methods(node, &query)).await,
        (&Method::GET, ["console"]) => Ok(super::console::entry(node, &query, role)),
        (&Method::GET, ["proxies"]) => ingress::proxies(node),
        (&Method::GET, ["proxies", name, "trace"]) => ingress::trace(node, name, &query, role).await,
        (&Method::PUT, ["environment"]) => ingress::set_environment(node, request).await,
        (&Method::GET, ["stats"]) => stats::stats(node, &query).await,
        (&Method::GET, ["turns"]) => stats::turns(node, &query).await,
        (&Method::GET, ["traces"]) => stats::traces(node, &query).await,
        (&Method::GET, ["traces", trace]) => stats::waterfall(node, trace).await,
        (&Method::GET, ["status"]) => Ok(operate::status(node).await),
        (&Method::GET, ["nodes"]) => Ok(Box::pin(operate::nodes(node, &query)).await),
        (&Method::GET, ["partitions"]) => Ok(operate::partitions(node).await),
        (&Method::GET, ["moves"]) => Ok(operate::moves(node).await),
        (&Method::GET, ["ready"]) => operate::ready(node).await,
        (&Method::POST, ["drain"]) => operate::drain(node, &query).await,
        (&Method::POST, ["remove"]) => Box::pin(operate::remove(node, &query)).await,
        (&Method::GET, ["replicas"]) => Ok(operate::replicas(node)),
        (&Method::PUT, ["replicas"]) => Box::pin(operate::set_replicas(node, &query)).await,
        (&Method::POST, ["recover"]) => operate::recover(node, &query).await,
        (&Method::GET, ["upgrade"]) => Ok(Box::pin(upgrade::progress(node)).await),
        (&Method::POST, ["upgrade"]) => Box::pin(upgrade::finish(node)).await,
        (&Method::POST, ["keys"]) => operate::keys(node).await,
        (&Method::POST, ["tokens"]) => operate::tokens(node).await,
        (&Method::PUT, ["registry", "root-password"]) => registry::root_password(node, request).await,
        (&Method::POST, ["leave"]) => operate::leave(node, &query).await,
        (&Method::POST, ["import"]) => Box::pin(import::import(node, &query, request)).await,
        (&Method::POST, ["import", "batch"]) => Box::pin(import::batch(node, &query, request)).await,
        (&Method::POST, ["import", "type"]) => Box::pin(import::actor_type(node, request)).await,
        (&Method::PUT, ["import", "floor"]) => Box::pin(import::floor(node, request)).await,
        (&Method::POST, ["restore", "target"]) => Box::pin(restore::target(node)).await,
        (&Method::POST, ["restore", "begin"]) => Box::pin(restore::begin(node, request)).await,
        (&Method::PUT, ["restore", "registry"]) => Box::pin(restore::registry_rows(node, &query, request)).await,
        (&Method::PUT, ["restore", "progress"]) => Box::pin(restore::progress(node, &query)).await,
        (&Method::POST, ["restore", "complete"]) => Box::pin(restore::complete(node, &query)).await,
        (&Method::POST, ["restore", "abandon"]) => Box::pin(restore::abandon(node)).await,
        (&Method::POST, ["backup", "cut"]) => Box::pin(backup::cut(node)).await,
        (&Method::POST, ["backup", "rows"]) => Box::pin(backup::rows(node, request)).await,
        (&Method::POST, ["backup", "changes"]) => Box::pin(backup::changes(node, request)).await,
        (_, _) => Err(ApiError::new(ApiCode::NotFound, NO_SUCH)),
    };
    answer.unwrap_or_else(ApiError::into_response)
}

/// Answers `GET ready` on the public port. A proof writes to the log, and any stranger may ask. So they share one.
#[derive(Default)]
pub struct PublicReadiness(Mutex<Option<(Instant, Result<(), ApiError>)>>);

impl PublicReadiness {
    pub async fn answer(&self, node: &Arc<NodeContext>) -> Response<Body> {
        let mut last = self.0.lock().await;
        let (at, proof) = match last.take().filter(|(at, _)| clock::monotonic().saturating_since(*at) < PROOF_LASTS) {
            Some(recent) => recent,
            None => {
                let proof = operate::ready(node).await.map(drop);
                (clock::monotonic(), proof)
            }
        };
        *last = Some((at, proof.clone()));
        proof.map_or_else(ApiError::into_response, |()| no_content())
    }
}

/// The cursor for a position. The fourth part says whether it is in a bucket of the state API.
fn cursor_at((actor, key): &ScanPosition) -> String {
    let kind = if is_of_buckets(&actor.namespace) { "store" } else { "actor" };
    cursor(&[&*actor.actor_type, &*actor.actor_id, key.as_str(), kind, namespace_of_apps(&actor.namespace)])
}

/// The position in `after`. Cursors of earlier versions have three or four parts, and are in this node's namespace.
fn position_after(node: &NodeContext, query: &QueryParameters) -> Result<Option<ScanPosition>, ApiError> {
    if let Ok(Some([kind, id, key, of, namespace])) = query.after::<5>() {
        let namespace = if of == "store" { namespace_of(&namespace) } else { namespace };
        return Ok(Some((ActorKey::new(namespace, kind, id), key)));
    }
    if let Ok(Some([store, id, key, _])) = query.after::<4>() {
        return Ok(Some((ActorKey::new(namespace_of(node.actors.namespace()), store, id), key)));
    }
    Ok(query.after::<3>()?.map(|[kind, id, key]| (node.actors.key(kind.into(), id.into()), key)))
}

async fn actors(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let limit = query.limit()?;
    let after = match query.after::<3>() {
        Ok(Some([kind, id, namespace])) => Some(ActorKey::new(namespace, kind, id)),
        Ok(None) | Err(_) => query.after::<2>()?.map(|[kind, id]| node.actors.key(kind.into(), id.into())),
    };
    let (rows, next) = actors_after(node, query, after, limit).await.map_err(unavailable)?;
    let next = next.map(|actor| cursor(&[&actor.actor_type, &actor.actor_id, &actor.namespace]));
    let actors: Vec<_> = rows
        .iter()
        .map(|row| {
            json!({
                "namespace": &*row.actor.namespace, "type": &*row.actor.actor_type, "id": &*row.actor.actor_id,
                "keys": row.keys, "moreKeys": row.more_keys, "reminders": row.reminders,
            })
        })
        .collect();
    Ok(json_answer(json!({ "actors": actors, "next": next }).to_string()))
}

/// One page of actors, and the key behind which the next page begins. Owners list the actors of one namespace, so this
/// asks for one namespace after the other. A key without a type stands before all actors of its namespace.
async fn actors_after(
    node: &NodeContext,
    query: &QueryParameters,
    after: Option<ActorKey>,
    limit: usize,
) -> Result<(Vec<ActorRow>, Option<ActorKey>), Error> {
    let only = query.given("namespace");
    let mut next = match only {
        Some(only) => after.filter(|after| *after.namespace == *only).or_else(|| Some(ActorKey::new(only, "", ""))),
        None if after.is_some() => after,
        None => next_namespace(node, before("", "", "")).await?,
    };
    let mut rows: Vec<ActorRow> = Vec::new();
    for _ in 0..NAMESPACES_VISITED {
        let is_full = rows.len() >= limit || rows.iter().map(ActorRow::size).sum::<usize>() >= PAGE_BYTES;
        let Some(from) = next.clone().filter(|_| !is_full) else { break };
        let wanted = ActorFilter {
            namespace: from.namespace.as_ref().to_owned(),
            actor_type: query.given("type").map(str::to_owned),
            id_prefix: query.get("prefix").unwrap_or_default().to_owned(),
        };
        let behind = behind_namespace(&from.namespace);
        let after = Some(from).filter(|from| !from.actor_type.is_empty());
        let GatheredRows { rows: found, more } = node.actors.scan_actors(wanted, after, limit - rows.len()).await?;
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
async fn next_namespace(node: &NodeContext, after: ScanPosition) -> Result<Option<ActorKey>, Error> {
    let state = node.actors.scan_state(Some(after.clone()), 1).await?.rows;
    let reminders = node.actors.scan_reminders(Some(after), 1).await?.rows;
    let first = state.into_iter().map(|row| row.actor).chain(reminders.into_iter().map(|row| row.0)).min();
    Ok(first.map(|actor| ActorKey::new(namespace_of_apps(&actor.namespace), "", "")))
}

async fn state(
    node: &Arc<NodeContext>,
    query: &QueryParameters,
    role: Option<OperatorRole>,
) -> Result<Response<Body>, ApiError> {
    if let Some(prefix) = query.get("prefix") {
        return state_lines(node, prefix, query, role).await;
    }
    let key = query.get("key").ok_or_else(|| ApiError::bad_request("key or prefix is missing"))?;
    let (app, kind, id, key) = match (query.get("type"), query.get("id")) {
        (Some(kind), Some(id)) => (None, kind, id, key),
        (None, None) => {
            let parts: Vec<&str> = key.split("||").collect();
            let &[app, kind, id, key] = parts.as_slice() else {
                let why = "key is app||type||id||key; parts that contain || go into type=, id= and key=";
                return Err(ApiError::bad_request(why));
            };
            (Some(app), kind, id, key)
        }
        (Some(_), None) | (None, Some(_)) => return Err(ApiError::bad_request("type and id go together")),
    };
    let meta = node.actors.meta().borrow().clone();
    let (only, own) = (query.given("namespace"), node.actors.namespace());
    if only.is_some_and(callboard_types::is_of_topics) {
        return Err(ApiError::bad_request("namespace must not have a NUL"));
    }
    let mut namespaces = vec![only.unwrap_or(own)];
    for (namespace, registered) in meta.types.keys() {
        if only.is_none() && registered == kind && namespace != own {
            namespaces.push(namespace.as_str());
        }
    }
    let (mut found_in, mut row) = (Vec::new(), None);
    for namespace in namespaces {
        let apps = TypeApps { meta: &meta, namespace, own: &node.config.app_id };
        if app.is_some_and(|app| apps.of(kind) != app) {
            continue;
        }
        let actor = ActorKey::new(namespace, kind, id);
        let Some(value) = node.actors.state(&actor, key).await.map_err(unavailable)? else { continue };
        found_in.push(namespace);
        row = Some(row_json(&apps, &actor, key, &value, None, role));
        if namespace == own {
            break;
        }
    }
    if found_in.len() > 1 {
        let why = format!("the namespaces {} have that key; name one with --namespace", found_in.join(", "));
        return Err(ApiError::new(ApiCode::Conflict, why));
    }
    row.map(json_answer).ok_or_else(no_state)
}

fn no_state() -> ApiError {
    ApiError::new(ApiCode::NotFound, "nothing is stored under that key")
}

/// Lists the rows whose key `app||type||id||key` begins with a prefix, as one JSON object per line.
async fn state_lines(
    node: &Arc<NodeContext>,
    prefix: &str,
    query: &QueryParameters,
    role: Option<OperatorRole>,
) -> Result<Response<Body>, ApiError> {
    let limit = query.limit()?;
    let meta = node.actors.meta().borrow().clone();
    let (own, after) = (node.config.app_id.as_str(), position_after(node, query)?);
    if matches!(query.after::<5>(), Ok(Some([_, _, _, kind, _])) if kind == REMINDER_CURSOR) {
        return Box::pin(reminder_lines(node, prefix, query, after)).await;
    }
    let judge_in = |namespace: &str, actor: &ActorKey, key: &str| {
        let apps = TypeApps { meta: &meta, namespace, own };
        let named = PrefixRows { namespace, prefix, apps: apps.all(), app_of: |kind: &str| apps.of(kind) };
        judge_from_start(&StateRowsByPrefix(named), actor, key)
    };
    let filter = NamespaceRows { only: query.given("namespace"), judge_in };
    let position = |row: &StateRow| (row.actor.clone(), row.key.clone());
    let read = |after, limit| node.actors.scan_state(Some(after), limit);
    let FilteredRows { rows, more } = walk(&filter, after, bounds(limit), position, read).await.map_err(unavailable)?;
    let mut lines = String::new();
    for row in &rows {
        let apps = TypeApps { meta: &meta, namespace: namespace_of_apps(&row.actor.namespace), own };
        lines.push_str(&row_json(&apps, &row.actor, &row.key, &row.value, Some(cursor_at(&position(row))), role));
        lines.push('\n');
    }
    // A full page continues at the cursor of its last line. A page that ended early needs an extra line.
    let reminders = (query.get("reminders") == Some("true")).then(|| reminder_cursor(&before("", "", "")));
    Ok(lines_answer(lines, more.as_ref().map(cursor_at).or(reminders).filter(|_| rows.len() < limit)))
}

/// Continues [`state_lines`] with the reminders and jobs whose `app||type||id||name` begins with the prefix.
async fn reminder_lines(
    node: &Arc<NodeContext>,
    prefix: &str,
    query: &QueryParameters,
    after: Option<ScanPosition>,
) -> Result<Response<Body>, ApiError> {
    let judge_in = |namespace: &str, actor: &ActorKey, name: &str| {
        judge_from_start(&ActorRows { namespace, actor_type: None, id: None }, actor, name)
    };
    let (filter, limit) = (NamespaceRows { only: query.given("namespace"), judge_in }, query.limit()?);
    let position = |(actor, name, _): &ReminderRow| (actor.clone(), name.clone());
    let read = |after, limit| node.actors.scan_reminders(Some(after), limit);
    let FilteredRows { rows, more } = walk(&filter, after, bounds(limit), position, read).await.map_err(unavailable)?;
    let meta = node.actors.meta().borrow().clone();
    let (mut lines, mut count) = (String::new(), 0);
    for (actor, name, reminder) in rows {
        let apps = TypeApps { meta: &meta, namespace: &actor.namespace, own: &node.config.app_id };
        let app = job::app_of(&actor.actor_type).unwrap_or_else(|| apps.of(&actor.actor_type));
        if !format!("{app}||{}||{}||{name}", actor.actor_type, actor.actor_id).starts_with(prefix) {
            continue;
        }
        let (cursor, mut line) = (reminder_cursor(&(actor.clone(), name.clone())), Vec::new());
        BackupRecord::Reminder { actor, name, reminder }.write_line(&mut line);
        let line = String::from_utf8_lossy(&line);
        let _ = writeln!(lines, "{},\"cursor\":\"{cursor}\"}}", line.trim_end().strip_suffix('}').unwrap_or_default());
        count += 1;
    }
    Ok(lines_answer(lines, more.as_ref().map(reminder_cursor).filter(|_| count < limit)))
}

fn reminder_cursor((actor, name): &ScanPosition) -> String {
    cursor(&[&*actor.actor_type, &*actor.actor_id, name.as_str(), REMINDER_CURSOR, &*actor.namespace])
}

/// `more` is the cursor of the next page, if this one has ended early.
fn lines_answer(mut lines: String, more: Option<String>) -> Response<Body> {
    if let Some(more) = more {
        let _ = writeln!(lines, "{}", json!({ "more": true, "cursor": more }));
    }
    let mut response = Response::new(Body::full(lines));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    response
}

async fn reminders(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let limit = query.limit()?;
    let after = position_after(node, query)?;
    let is_first = after.is_none();
    let actor_type = query.given("type");
    let (id, only) = (query.given("id"), query.given("namespace"));
    let judge_in = |namespace: &str, actor: &ActorKey, name: &str| {
        judge_from_start(&ActorRows { namespace, actor_type, id }, actor, name)
    };
    let filter = NamespaceRows { only, judge_in };
    let position = |(actor, name, _): &ReminderRow| (actor.clone(), name.clone());
    let read = |after, limit| node.actors.scan_reminders(Some(after), limit);
    // Read one more than `limit`, to find out whether there is another page.
    let FilteredRows { mut rows, more } =
        walk(&filter, after, bounds(limit + 1), position, read).await.map_err(unavailable)?;
    let next = if rows.len() > limit {
        rows.truncate(limit);
        rows.last().map(|row| cursor_at(&position(row)))
    } else {
        more.as_ref().map(cursor_at)
    };
    let mut dropped = Vec::new();
    if is_first {
        let wanted = |firing: &DroppedFiring| {
            ActorRows { namespace: only.unwrap_or(&*firing.actor.namespace), actor_type, id }.holds(&firing.actor)
        };
        dropped = node.actors.dropped(wanted, DROPPED_SHOWN + 1).await.map_err(unavailable)?;
    }
    let more_dropped = dropped.len() > DROPPED_SHOWN;
    let dropped: Vec<_> = dropped.iter().take(DROPPED_SHOWN).map(dropped_json).collect();
    let rows: Vec<_> = rows.iter().map(|(actor, name, reminder)| reminder_json(actor, name, reminder)).collect();
    let answer = json!({ "reminders": rows, "next": next, "givenUp": dropped, "moreGivenUp": more_dropped });
    Ok(json_answer(answer.to_string()))
}

fn bounds(limit: usize) -> AnswerBounds {
    AnswerBounds { limit, bytes: PAGE_BYTES, page: limit.max(PAGE), visited: MAX_VISITED }
}

fn reminder_json(actor: &ActorKey, name: &str, reminder: &StoredReminder) -> serde_json::Value {
    json!({
        "namespace": &*actor.namespace, "type": &*actor.actor_type, "id": &*actor.actor_id, "name": name,
        "due": rfc3339(reminder.due), "occurrence": reminder.number(), "dropped": reminder.dropped,
        "dueTime": reminder.spec.due_time, "period": reminder.spec.period, "ttl": reminder.spec.ttl,
        "registered": rfc3339(reminder.registered),
    })
}

fn dropped_json(firing: &DroppedFiring) -> serde_json::Value {
    json!({
        "namespace": &*firing.actor.namespace,
        "type": &*firing.actor.actor_type, "id": &*firing.actor.actor_id, "name": firing.name,
        "occurrence": firing.occurrence, "due": rfc3339(firing.due), "droppedAt": rfc3339(firing.dropped_at),
        "reason": firing.reason,
    })
}

/// The app ids at the beginning of state keys, by actor type.
struct TypeApps<'a> {
    meta: &'a MetaState,
    namespace: &'a str,
    own: &'a str,
}

impl<'a> TypeApps<'a> {
    fn of(&self, actor_type: &str) -> &'a str {
        let key = (self.namespace.to_owned(), actor_type.to_owned());
        self.meta.types.get(&key).map_or(self.own, String::as_str)
    }

    fn all(&self) -> BTreeSet<&'a str> {
        let registered = self.meta.types.iter().filter(|((namespace, _), _)| namespace == self.namespace);
        registered.map(|(_, app)| app.as_str()).chain([self.own]).collect()
    }

    fn key(&self, actor: &ActorKey, key: &str) -> String {
        format!("{}||{}||{}||{key}", self.of(&actor.actor_type), actor.actor_type, actor.actor_id)
    }
}

/// In place of a secret value, a reader gets `null` and `"hidden":true`.
fn row_json(
    apps: &TypeApps<'_>,
    actor: &ActorKey,
    key: &str,
    value: &StateValue,
    cursor: Option<String>,
    role: Option<OperatorRole>,
) -> String {
    let text = quoted;
    let mut out = String::from("{\"key\":");
    match StateBucket::at(actor) {
        Some(bucket) => {
            let _ = write!(out, "{},\"store\":{}", text(&bucket.outside(key)), text(&bucket.store));
            if !bucket.partition_key.is_empty() {
                let _ = write!(out, ",\"partitionKey\":{}", text(&bucket.partition_key));
            }
        }
        None => {
            let (kind, id) = (text(&actor.actor_type), text(&actor.actor_id));
            let _ = write!(out, "{},\"type\":{kind},\"id\":{id}", text(&apps.key(actor, key)));
        }
    }
    let _ = write!(out, ",\"namespace\":{}", text(apps.namespace));
    let is_hidden = role == Some(OperatorRole::Reader) && has_secret_values(actor);
    if is_hidden {
        out.push_str(",\"hidden\":true");
    }
    let shown: &[u8] = if is_hidden { b"null" } else { &value.value[..] };
    // JSON has line breaks only between its tokens. They would break a list of lines.
    let (etag, value_text) = (value.revision, embedded(shown).get().replace(['\n', '\r'], " "));
    let _ = write!(out, ",\"etag\":\"{etag}\",\"stateKey\":{},\"value\":{value_text}", text(key));
    if value_text.as_bytes() != shown {
        let _ = write!(out, ",\"valueBase64\":\"{}\"", STANDARD.encode(shown));
    }
    if let Some(expires) = value.expires_at {
        let _ = write!(out, ",\"expiresAt\":{}", text(&rfc3339(expires)));
    }
    if let Some(cursor) = cursor {
        let _ = write!(out, ",\"cursor\":{}", text(&cursor));
    }
    out.push('}');
    out
}

fn rfc3339(at: Timestamp) -> String {
    chrono::DateTime::from_timestamp_micros(at.as_micros())
        .map_or_else(|| "beyond the calendar".to_owned(), |at| at.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
}

fn unavailable(error: Error) -> ApiError {
    let why = if let Error::Owner(OwnerError::NotServing(partition)) = error {
        format!("the owner of partition {partition} does not answer, so the list would be incomplete")
    } else {
        error.to_string()
    };
    ApiError::new(ApiCode::Unavailable, why).retry_after(Duration::from_secs(1))
}
