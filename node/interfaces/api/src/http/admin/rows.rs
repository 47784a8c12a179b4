//! The handler of the cluster API that reads one stored value, or exports rows as JSON lines. It
//! never activates an actor.
//!
//! Keys have Dapr's form `app||type||id||key`. The store does not keep the app id, so it is the one
//! that registered the type first. Without a namespace, a single value is that of this node's
//! namespace if there is one, else that of the only namespace that has one.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use callboard_actors::admin::errors::{no_state, read_failed};
use callboard_actors::admin::pages::{bounds, decode_position, encode_position};
use callboard_actors::filtered_scan::{
    ActorRows, ExportedRows, FilterVerdict, FilteredRows, NamespaceRows, PrefixRows, RowFilter,
    StateRowsByPrefix, before_actor, evaluate_from_start, walk,
};
use callboard_actors::owner::reads::ScanPosition;
use callboard_actors::protocol::scan::ReminderRow;
use callboard_admin::body::JsonLines;
use callboard_admin::data::{MoreLines, StateListing, StateResponse};
use callboard_admin::requests::GetState;
use callboard_backup::BackupRecord;
use callboard_cluster_core::OperatorRole;
use callboard_dapr::reminder::job;
use callboard_handler::cursor::{decode_cursor, encode_cursor};
use callboard_handler::errors::unencodable;
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::meta::MetaState;
use callboard_machine::partition::StateValue;
use callboard_raft::StateRow;
use callboard_stores::state::to_embedded_json;
use callboard_types::ActorKey;
use callboard_types::bucket::{StateBucket, app_namespace, has_secret_values};
use callboard_util::human::rfc3339;
use callboard_workflow_core::keys::{InstanceKey, parse_app};
use serde::Serialize;

use crate::context::NodeContext;

/// The fourth part of a cursor that points into the reminders of an export.
const REMINDER_CURSOR: &str = "reminder";

/// Returns one stored value, or a page of lines if the request has a prefix.
pub async fn state(
    node: &NodeContext,
    request: GetState,
    role: Option<OperatorRole>,
) -> Result<StateResponse, ApiError> {
    if let Some(prefix) = request.prefix.as_deref() {
        if request.actor_type.is_some() || request.id.is_some() {
            let message = "type and id go with key; in a prefix, write app||type||id||";
            return Err(ApiError::bad_request(message));
        }
        return state_lines(node, prefix, &request, role).await;
    }

    let key = request
        .key
        .as_deref()
        .ok_or_else(|| ApiError::bad_request("key or prefix is missing"))?;
    let (app, actor_type, id, key) = match (request.actor_type.as_deref(), request.id.as_deref()) {
        (Some(actor_type), Some(id)) => (None, actor_type, id, key),
        (None, None) => {
            let parts: Vec<&str> = key.split("||").collect();
            let &[app, actor_type, id, key] = parts.as_slice() else {
                let message =
                    "key is app||type||id||key; parts that contain || go into type=, id= and key=";
                return Err(ApiError::bad_request(message));
            };
            (Some(app), actor_type, id, key)
        }
        (Some(_), None) | (None, Some(_)) => {
            return Err(ApiError::bad_request("type and id go together"));
        }
    };

    let meta = node.blocks.actors.meta().borrow().clone();
    let requested_namespace = request.namespace.as_deref();
    let local_namespace = node.blocks.actors.namespace();
    if requested_namespace.is_some_and(callboard_types::is_topic_namespace) {
        return Err(ApiError::bad_request("namespace must not have a NUL"));
    }

    let mut namespaces = vec![requested_namespace.unwrap_or(local_namespace)];
    for (namespace, registered) in meta.types.keys() {
        if requested_namespace.is_none() && registered == actor_type && namespace != local_namespace
        {
            namespaces.push(namespace.as_str());
        }
    }

    let mut found_in = Vec::new();
    let mut row = None;
    for namespace in namespaces {
        let apps = TypeApps {
            meta: &meta,
            namespace,
            local_app: &node.config.app_id,
        };
        if app.is_some_and(|app| apps.get(actor_type) != app) {
            continue;
        }
        let actor = ActorKey::new(namespace, actor_type, id);
        let Some(value) = node
            .blocks
            .actors
            .state(&actor, key)
            .await
            .map_err(read_failed)?
        else {
            continue;
        };

        found_in.push(namespace);
        row = Some(listing(&apps, &actor, key, &value, None, role));
        if namespace == local_namespace {
            break;
        }
    }

    if found_in.len() > 1 {
        let message = format!(
            "the namespaces {} have that key; name one with --namespace",
            found_in.join(", ")
        );
        return Err(ApiError::new(ApiCode::Conflict, message));
    }
    row.map(Box::new)
        .map(StateResponse::One)
        .ok_or_else(no_state)
}

/// Lists the rows whose key `app||type||id||key` begins with a prefix, as one JSON object per line.
async fn state_lines(
    node: &NodeContext,
    prefix: &str,
    request: &GetState,
    role: Option<OperatorRole>,
) -> Result<StateResponse, ApiError> {
    let limit = request.limit.0;
    let meta = node.blocks.actors.meta().borrow().clone();
    let local_app = node.config.app_id.as_str();
    let after = decode_position(request.after.as_deref())?;
    let parts = decode_cursor::<5>(request.after.as_deref());
    if matches!(parts, Ok(Some([_, _, _, kind, _])) if kind == REMINDER_CURSOR) {
        return Box::pin(reminder_lines(node, prefix, request, after)).await;
    }

    let evaluate_in = |namespace: &str, actor: &ActorKey, key: &str| {
        let apps = TypeApps {
            meta: &meta,
            namespace,
            local_app,
        };
        evaluate_prefix(&apps, prefix, actor, key)
    };
    let filter = export_filter(
        NamespaceRows {
            only: request.namespace.as_deref(),
            evaluate_in,
        },
        prefix,
        request,
    );

    let position = |row: &StateRow| (row.actor.clone(), row.key.clone());
    let read = |after, limit| node.blocks.actors.scan_state(Some(after), limit);
    let FilteredRows { rows, more } = walk(&filter, after, bounds(limit), position, read)
        .await
        .map_err(read_failed)?;

    let mut lines = JsonLines::default();
    for row in &rows {
        let namespace = if row.actor.is_companion() {
            &row.actor.namespace
        } else {
            app_namespace(&row.actor.namespace)
        };
        let apps = TypeApps {
            meta: &meta,
            namespace,
            local_app,
        };
        let line = listing(
            &apps,
            &row.actor,
            &row.key,
            &row.value,
            Some(encode_position(&position(row))),
            role,
        );
        lines.push(&line).map_err(unencodable)?;
    }

    // After the last state row, an export continues with the first reminder.
    let reminders = request
        .reminders
        .then(|| reminder_cursor(&before_actor("", "", "")));
    let next = more.as_ref().map(encode_position).or(reminders);

    // A full page continues at the cursor of its last line. A page that ended early needs an extra
    // line.
    let has_ended_early = rows.len() < limit;
    lines_response(lines, if has_ended_early { next } else { None })
}

/// Evaluates a state row against `prefix`, within the namespace of `apps`.
fn evaluate_prefix(
    apps: &TypeApps<'_>,
    prefix: &str,
    actor: &ActorKey,
    key: &str,
) -> FilterVerdict {
    let namespace = apps.namespace;

    // No app registers the type of its workflows. `export_filter` checks whether they belong to the
    // app that the prefix names.
    let prefix_app = prefix.split('|').next().unwrap_or_default();
    let app_for_type = |kind: &str| {
        if parse_app(namespace, kind).is_some_and(|app| app.starts_with(prefix_app)) {
            prefix_app
        } else {
            apps.get(kind)
        }
    };

    let prefix_rows = PrefixRows {
        namespace,
        prefix,
        apps: apps.all().into_iter().chain([prefix_app]).collect(),
        app_for_type,
    };
    evaluate_from_start(&StateRowsByPrefix(prefix_rows), actor, key)
}

/// Extends `filter` so that an export has either all rows of a workflow instance or none.
///
/// An instance cannot continue without its reminders.
fn export_filter(filter: impl RowFilter, prefix: &str, request: &GetState) -> impl RowFilter {
    let has_instance = move |actor: &ActorKey| {
        InstanceKey::from_actor(actor).is_some_and(|key| {
            request
                .namespace
                .as_deref()
                .is_none_or(|only| *only == *key.namespace)
                && format!("{}||{}||{}||", key.app, key.actor().actor_type, key.id)
                    .starts_with(prefix)
        })
    };

    ExportedRows {
        filter,
        has_instance: request.reminders.then_some(has_instance),
    }
}

/// A reminder or job as a backup has it, with its cursor.
#[derive(Serialize)]
struct ExportedSchedule {
    #[serde(flatten)]
    record: BackupRecord,
    cursor: String,
}

/// Continues [`state_lines`] with the reminders and jobs whose `app||type||id||name` begins with
/// the prefix.
async fn reminder_lines(
    node: &NodeContext,
    prefix: &str,
    request: &GetState,
    after: Option<ScanPosition>,
) -> Result<StateResponse, ApiError> {
    let evaluate_in = |namespace: &str, actor: &ActorKey, name: &str| {
        evaluate_from_start(
            &ActorRows {
                namespace,
                actor_type: None,
                id: None,
            },
            actor,
            name,
        )
    };
    let filter = export_filter(
        NamespaceRows {
            only: request.namespace.as_deref(),
            evaluate_in,
        },
        prefix,
        request,
    );

    let limit = request.limit.0;
    let position = |(actor, name, _): &ReminderRow| (actor.clone(), name.clone());
    let read = |after, limit| node.blocks.actors.scan_reminders(Some(after), limit);
    let FilteredRows { rows, more } = walk(&filter, after, bounds(limit), position, read)
        .await
        .map_err(read_failed)?;

    let meta = node.blocks.actors.meta().borrow().clone();
    let mut lines = JsonLines::default();
    let mut count = 0;
    for (actor, name, reminder) in rows {
        let apps = TypeApps {
            meta: &meta,
            namespace: &actor.namespace,
            local_app: &node.config.app_id,
        };
        let app =
            job::parse_app_id(&actor.actor_type).unwrap_or_else(|| apps.get(&actor.actor_type));
        if !actor.is_service_key()
            && !format!("{app}||{}||{}||{name}", actor.actor_type, actor.actor_id)
                .starts_with(prefix)
        {
            continue;
        }

        let cursor = reminder_cursor(&(actor.clone(), name.clone()));
        let record = BackupRecord::Reminder {
            actor,
            name,
            reminder,
        };
        lines
            .push(&ExportedSchedule { record, cursor })
            .map_err(unencodable)?;
        count += 1;
    }

    let next = more.as_ref().map(reminder_cursor);
    let has_ended_early = count < limit;
    lines_response(lines, if has_ended_early { next } else { None })
}

fn reminder_cursor((actor, name): &ScanPosition) -> String {
    encode_cursor(&[
        &*actor.actor_type,
        &*actor.actor_id,
        name.as_str(),
        REMINDER_CURSOR,
        &*actor.namespace,
    ])
}

/// Builds the response for a page of lines. `more` is the cursor of the next page, if this one has
/// ended early.
fn lines_response(mut lines: JsonLines, more: Option<String>) -> Result<StateResponse, ApiError> {
    if let Some(cursor) = more {
        lines
            .push(&MoreLines { more: true, cursor })
            .map_err(unencodable)?;
    }
    Ok(StateResponse::Lines(lines))
}

/// The app ids at the beginning of state keys, by actor type.
struct TypeApps<'a> {
    meta: &'a MetaState,
    namespace: &'a str,
    local_app: &'a str,
}

impl<'a> TypeApps<'a> {
    fn get(&self, actor_type: &str) -> &'a str {
        let key = (self.namespace.to_owned(), actor_type.to_owned());
        self.meta
            .types
            .get(&key)
            .map_or(self.local_app, String::as_str)
    }

    fn all(&self) -> BTreeSet<&'a str> {
        let registered = self
            .meta
            .types
            .iter()
            .filter(|((namespace, _), _)| namespace == self.namespace);
        registered
            .map(|(_, app)| app.as_str())
            .chain([self.local_app])
            .collect()
    }

    fn dapr_key(&self, actor: &ActorKey, key: &str) -> String {
        let app = parse_app(self.namespace, &actor.actor_type)
            .unwrap_or_else(|| self.get(&actor.actor_type));
        format!("{app}||{}||{}||{key}", actor.actor_type, actor.actor_id)
    }
}

/// Describes a stored value.
///
/// In place of a secret value, a caller with the role `Reader` gets `null` and `"hidden":true`.
fn listing(
    apps: &TypeApps<'_>,
    actor: &ActorKey,
    key: &str,
    stored: &StateValue,
    cursor: Option<String>,
    role: Option<OperatorRole>,
) -> StateListing {
    let hidden = role == Some(OperatorRole::Reader) && has_secret_values(actor);
    let visible_bytes: &[u8] = if hidden { b"null" } else { &stored.value[..] };
    let mut value = to_embedded_json(visible_bytes);
    // Line breaks would break a list of JSON lines. JSON has them only between tokens, so spaces
    // can replace them.
    if value.get().contains(['\n', '\r']) {
        value = to_embedded_json(value.get().replace(['\n', '\r'], " ").as_bytes());
    }

    let bucket = StateBucket::from_storage_key(actor);
    StateListing {
        key: bucket
            .as_ref()
            .map_or_else(|| apps.dapr_key(actor, key), |bucket| bucket.full_key(key)),
        actor_type: bucket.is_none().then(|| actor.actor_type.to_string()),
        id: bucket.is_none().then(|| actor.actor_id.to_string()),
        store: bucket.as_ref().map(|bucket| bucket.store.clone()),
        partition_key: bucket
            .map(|bucket| bucket.partition_key)
            .filter(|key| !key.is_empty()),
        namespace: apps.namespace.to_owned(),
        hidden,
        etag: stored.revision.to_string(),
        state_key: key.to_owned(),
        value_base64: (value.get().as_bytes() != visible_bytes)
            .then(|| STANDARD.encode(visible_bytes)),
        value,
        expires_at: stored.expires_at.map(rfc3339),
        cursor,
    }
}
