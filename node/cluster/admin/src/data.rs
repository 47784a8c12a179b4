//! Responses of the cluster API about stored data: actors, reminders, jobs and configuration, and
//! how an operator changes them.
//!
//! All routes but those of kie, ServiceComb's configuration service, take `namespace=`. Without it,
//! a list covers all namespaces, and a request about a type or a store means the namespace that has
//! it: first that of the node. An empty parameter is the same as none. To get the next page, send
//! `next` as `after`. A page may be short or empty, and still have a `next`. Times are RFC 3339.
//!
//! **State.** A change of state ends the actor's activation first, because SDKs keep state in
//! memory. With `etag`, the response is 409 if the value has changed since it was read.
//!
//! **Fire and delete.** `type=` alone selects all reminders of the type; `id=` and `name=` select
//! fewer. For jobs, send `app=` in place of `type=`, or the `type`, `id` and `name` of their row.
//! One request handles one page: repeat it with `after` until `next` is null. A firing is an
//! additional one and does not change the schedule. With `dropped=true`, the dropped firings are
//! fired again, and `occurrence=` selects one of them. If nothing matches `name=`, the response
//! is 404.
//!
//! **Configuration.** `store` may be left out if there is only one. `key` in a list selects that
//! key, and then the value is never cut. `labels` is `name=value,name=value`; `domain` and
//! `project` of a single value are `default` if they are left out. A reader's token gives no access
//! to the registry, and thus none to kie.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::body::{BodyFormat, InvalidBody, JSON, JSON_LINES, Json, JsonLines};

/// One page of the actors that have state or reminders, ordered by namespace, type and id.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoredActorPage {
    /// The actors. Jobs are among them, with a type that begins with `dapr.internal.job.`.
    pub actors: Vec<StoredActorLine>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// An actor in a list.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoredActorLine {
    /// The namespace of the apps that host it.
    pub namespace: String,
    /// The actor type.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The actor id, which is unique within the type.
    pub id: String,
    /// The first keys of its state.
    pub keys: Vec<String>,
    /// Whether the actor may have more keys.
    pub more_keys: bool,
    /// How many reminders it has.
    pub reminders: u64,
}

/// The stored state and reminders of one actor.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoredActor {
    /// The namespace of the apps that host it.
    pub namespace: String,
    /// The actor type.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The actor id, which is unique within the type.
    pub id: String,
    /// One page of its state, ordered by key.
    pub state: Vec<ActorStateLine>,
    /// The cursor of the next page of its state, or `None` on the last page.
    pub next: Option<String>,
    /// The actor's first reminders, ordered by name.
    pub reminders: Vec<ScheduleLine>,
    /// Whether the actor has more reminders. `GET reminders?type=&id=` lists them.
    pub more_reminders: bool,
}

/// One value of an actor's state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ActorStateLine {
    /// The key as the app names it.
    pub key: String,
    /// The stored text, which is usually JSON. Bytes that are not UTF-8 are replaced.
    pub value: String,
    /// Whether `value` differs from what is stored, because it is truncated at 64 KiB, or is not
    /// UTF-8. Do not offer to edit it.
    pub is_partial: bool,
    /// The size of the whole value, in bytes.
    pub size: u64,
    /// The ETag, which changes with each write.
    pub etag: String,
    /// The expiry time, or `None` if the value never expires.
    pub expires_at: Option<String>,
}

/// An actor's response to a method call. If the call fails, the cluster API returns the error of
/// the actors API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MethodAnswer {
    /// The app's HTTP status, from 200 to 299.
    pub status: u16,
    /// The body as text.
    pub body: String,
    /// Whether `body` is truncated at 64 KiB, or is not UTF-8.
    pub is_partial: bool,
    /// How long the call took, in milliseconds.
    pub duration_ms: f64,
}

/// The response to `GET state`.
#[derive(Debug, Clone)]
pub enum StateResponse {
    /// The single row for a request with `key`.
    One(Box<StateListing>),
    /// The rows for a request with `prefix`. A line is a [`StateListing`], a [`MoreLines`], or a
    /// reminder as in a backup, with a `cursor`.
    Lines(JsonLines),
}

impl BodyFormat for StateResponse {
    type Value = Self;

    fn content_type(value: &Self) -> Option<&'static str> {
        Some(match value {
            Self::One(_) => JSON,
            Self::Lines(_) => JSON_LINES,
        })
    }

    fn encode(value: Self) -> Result<Bytes, InvalidBody> {
        match value {
            Self::One(row) => Json::encode(row),
            Self::Lines(JsonLines(bytes)) => Ok(bytes.into()),
        }
    }

    fn decode(body: Bytes) -> Result<Self, InvalidBody> {
        // The last byte tells the two forms apart: each line ends with a line break, and a single
        // row does not.
        if body.ends_with(b"}") {
            Json::decode(body).map(Self::One)
        } else {
            Ok(Self::Lines(JsonLines(body.into())))
        }
    }
}

/// One value of an actor, or of the state API.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StateListing {
    /// `app||type||id||key`, or `app||key` for the state API.
    pub key: String,
    /// The name of the store, for a value of the state API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// The `partitionKey` of the write, for a value of the state API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition_key: Option<String>,
    /// The actor type, for a value of an actor.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "type")]
    pub actor_type: Option<String>,
    /// The actor id, for a value of an actor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The namespace of the app.
    pub namespace: String,
    /// Whether `value` is null because it is a secret and the caller is a reader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// The ETag, which changes with each write.
    pub etag: String,
    /// The key as the app names it.
    pub state_key: String,
    /// The value as JSON, without line breaks.
    #[cfg_attr(test, schema(value_type = Value))]
    pub value: Box<RawValue>,
    /// The stored bytes, if they differ from the text of `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// When the value expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// The cursor to send as `after` to continue a list after this row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The last line of a page that has ended early.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MoreLines {
    /// Always true.
    pub more: bool,
    /// The cursor to send as `after` for the next page.
    pub cursor: String,
}

/// One page of reminders, ordered by actor and name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RemindersAnswer {
    /// The reminders, including jobs.
    pub reminders: Vec<ReminderListing>,
    /// The cursor to send as `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
    /// The latest 1,000 dropped firings, on the first page only.
    pub given_up: Vec<GivenUpFiring>,
    /// Whether there are more dropped firings.
    pub more_given_up: bool,
}

/// A reminder as its app has registered it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ReminderListing {
    /// The namespace of its app.
    pub namespace: String,
    /// The type of its actor.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The id of its actor.
    pub id: String,
    /// The name of the reminder.
    pub name: String,
    /// When it fires next.
    pub due: String,
    /// Whether its last firing has failed, and waits for an operator. It is then never due.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub parked: bool,
    /// The number of that firing, from 1.
    pub occurrence: u64,
    /// How often a firing was dropped.
    pub dropped: u64,
    /// The due time as registered, or empty.
    pub due_time: String,
    /// The period as registered, or empty.
    pub period: String,
    /// The TTL as registered, or empty.
    pub ttl: String,
    /// When it was registered.
    pub registered: String,
}

/// A dropped firing in the list of reminders.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct GivenUpFiring {
    /// The namespace of its app.
    pub namespace: String,
    /// The type of its actor.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The id of its actor.
    pub id: String,
    /// The name of the reminder.
    pub name: String,
    /// The number of the firing, from 1.
    pub occurrence: u64,
    /// When it was due.
    pub due: String,
    /// When it was given up.
    pub dropped_at: String,
    /// The reason, which is usually the app's last response.
    pub reason: String,
}

/// One page of reminders or jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SchedulePage {
    /// The rows, in the order of the requested list.
    pub rows: Vec<ScheduleLine>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// A reminder or a job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ScheduleLine {
    /// The namespace of its app.
    pub namespace: String,
    /// The type of its actor. A job has a reserved one.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The id of its actor. For a job, its name.
    pub id: String,
    /// The name of the reminder or job.
    pub name: String,
    /// The app of a job, or `None` for a reminder.
    pub app: Option<String>,
    /// When it fires next. A time in the past means that it is late, for example because no app
    /// hosts it.
    pub due: String,
    /// Whether its last firing has failed, and waits for an operator. It is then never due.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub parked: bool,
    /// The number of that firing, from 1.
    pub occurrence: u64,
    /// The period of a reminder or the schedule of a job, as given. Empty if it fires once.
    pub period: String,
    /// The total number of firings, or `None` for no limit.
    pub repeats: Option<u64>,
    /// The expiry time, or `None` if it never expires.
    pub expires_at: Option<String>,
    /// The policy for missed firings: `all`, `latest` or `none`.
    pub missed_firings: String,
    /// How often a firing was dropped.
    pub dropped: u64,
    /// When it was registered.
    pub registered: String,
}

/// One page of dropped firings.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DroppedPage {
    /// The dropped firings, latest first. Each partition keeps its last 1,024.
    pub rows: Vec<DroppedLine>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// A firing of a reminder or job that was given up.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DroppedLine {
    /// The namespace of its app.
    pub namespace: String,
    /// The type of its actor. A job has a reserved one.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The id of its actor. For a job, its name.
    pub id: String,
    /// The name of the reminder or job.
    pub name: String,
    /// The app of a job, or `None` for a reminder.
    pub app: Option<String>,
    /// The number of the firing, from 1.
    pub occurrence: u64,
    /// When it was due.
    pub due: String,
    /// When it was given up.
    pub dropped_at: String,
    /// The reason, which is usually the app's last response.
    pub reason: String,
}

/// The result of a request to fire or delete reminders or jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ScheduleChanges {
    /// The number that were deleted or fired successfully.
    pub done: u64,
    /// One message for each failure, with the item and the reason.
    pub failed: Vec<String>,
    /// The cursor with which the next request continues. `None` if all are handled.
    pub next: Option<String>,
}

/// The configuration stores of Dapr's API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingStores {
    /// The stores, ordered by namespace and name.
    pub stores: Vec<SettingStore>,
}

impl SettingStores {
    /// Returns a warning if the given store is not among these. An empty name matches all.
    pub fn unknown_store_warning(&self, namespace: &str, name: &str) -> Option<String> {
        let matches = |filter: &str, actual: &str| filter.is_empty() || filter == actual;
        if self
            .stores
            .iter()
            .any(|store| matches(namespace, &store.namespace) && matches(name, &store.name))
        {
            return None;
        }

        let format_store = |namespace: &str, name: &str| match namespace {
            "" | "default" => name.to_owned(),
            other => format!("{name} (namespace {other})"),
        };
        let known_stores: Vec<_> = self
            .stores
            .iter()
            .map(|store| format_store(&store.namespace, &store.name))
            .collect();
        let known_stores = if known_stores.is_empty() {
            "none".to_owned()
        } else {
            known_stores.join(", ")
        };

        Some(format!(
            "No running app defines the store {}. Known stores: {known_stores}.",
            format_store(namespace, name)
        ))
    }
}

/// A configuration store of Dapr's API.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingStore {
    /// The namespace of the apps that read it.
    pub namespace: String,
    /// The name of its Component.
    pub name: String,
}

/// One page of configuration values.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingPage {
    /// The values. Dapr's are ordered by namespace, store and key; kie's by domain and project.
    pub items: Vec<SettingLine>,
    /// The cursor of the next page. `None`: this is the last one.
    pub next: Option<String>,
}

/// A configuration value of Dapr's API or of kie. The fields of the other one are empty.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingLine {
    /// Dapr: the namespace of the store.
    pub namespace: String,
    /// Dapr: the name of the store.
    pub store: String,
    /// kie: the domain, which together with `project` identifies the tenant.
    pub domain: String,
    /// kie: the project within the domain.
    pub project: String,
    /// kie: `name=value,name=value`. Values of one key differ by their labels.
    pub labels: String,
    /// kie: `enabled` or `disabled`.
    pub status: String,
    /// The key.
    pub key: String,
    /// The value, as text.
    pub value: String,
    /// Whether `value` is truncated or omitted. The list with `key=` has all
    /// of it.
    pub is_partial: bool,
    /// The size of the whole text, in bytes.
    pub size: u64,
    /// The revision, which increases with each change.
    pub revision: u64,
}

/// The history of a configuration value.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingHistory {
    /// The versions, latest first.
    pub versions: Vec<SettingVersion>,
}

/// One version of a configuration value.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingVersion {
    /// The text, or `None` if the value was deleted.
    pub value: Option<String>,
    /// When it was set. `None` if an app wrote it through the state API, which keeps no time.
    pub at: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_no_app_defines_gets_a_warning() {
        let known = SettingStores {
            stores: vec![SettingStore {
                namespace: "shop".into(),
                name: "flags".into(),
            }],
        };
        assert_eq!(
            [
                known.unknown_store_warning("", "flags"),
                known.unknown_store_warning("shop", "flags")
            ],
            [None, None]
        );
        assert!(known.unknown_store_warning("default", "flags").is_some());
        let expected =
            "No running app defines the store nope. Known stores: flags (namespace shop).";
        assert_eq!(
            known.unknown_store_warning("", "nope").as_deref(),
            Some(expected)
        );
    }
}
