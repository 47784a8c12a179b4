//! What the cluster stores: actors, reminders, jobs and configuration, and how an operator changes
//! them.
//!
//! All but those of kie take `namespace=`. Without it, a list covers all namespaces, and a request
//! about a type or a store means the namespace that has it: first that of the node. An empty
//! parameter is the same as none. To get the next page, send `next` as `after`. A page may be short
//! or empty, and still have a `next`. Times are RFC 3339.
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
//! `project` of a single value are `default` if they are left out. A reader's token does not open
//! the registry, so it does not open kie either.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::body::{BodyFormat, InvalidBody, JSON, JSON_LINES, Json, JsonLines};

/// One page of the actors that have state or reminders, ordered by namespace, type and id.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoredActorPage {
    /// Jobs are among them, with a type that begins with `dapr.internal.job.`.
    pub actors: Vec<StoredActorLine>,
    /// The cursor of the next page. `None`: this is the last one.
    pub next: Option<String>,
}

/// An actor in a list.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoredActorLine {
    /// The namespace of the apps that host it.
    pub namespace: String,
    /// Its type.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// Unique within the type.
    pub id: String,
    /// The first keys of its state.
    pub keys: Vec<String>,
    /// It may have more keys.
    pub more_keys: bool,
    /// How many reminders it has.
    pub reminders: u64,
}

/// What is stored of one actor.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoredActor {
    /// The namespace of the apps that host it.
    pub namespace: String,
    /// Its type.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// Unique within the type.
    pub id: String,
    /// One page of its state, ordered by key.
    pub state: Vec<ActorStateLine>,
    /// The cursor of the next page of its state. `None`: this is the last one.
    pub next: Option<String>,
    /// Its first reminders, ordered by name.
    pub reminders: Vec<ScheduleLine>,
    /// It has more reminders. `GET reminders?type=&id=` lists them.
    pub more_reminders: bool,
}

/// One value of an actor's state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ActorStateLine {
    /// The key as the app names it.
    pub key: String,
    /// The stored text, which is mostly JSON. Bytes that are not UTF-8 are replaced.
    pub value: String,
    /// `value` is not exactly what is stored: it is cut at 64 KiB, or is not UTF-8. Do not offer to
    /// edit it.
    pub is_partial: bool,
    /// The size of the whole value, in bytes.
    pub size: u64,
    /// Changes with each write.
    pub etag: String,
    /// When the value expires. `None`: never.
    pub expires_at: Option<String>,
}

/// What an actor has answered. If the call fails, the cluster API answers with the error of the
/// actors API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MethodAnswer {
    /// The app's HTTP status, from 200 to 299.
    pub status: u16,
    /// The body as text.
    pub body: String,
    /// `body` is cut at 64 KiB, or is not UTF-8.
    pub is_partial: bool,
    /// How long the call took, in milliseconds.
    pub duration_ms: f64,
}

/// The response to `GET state`.
#[derive(Debug, Clone)]
pub enum StateResponse {
    /// For `key`.
    One(Box<StateListing>),
    /// For `prefix`. A line is a [`StateListing`], a [`MoreLines`], or a reminder as in a backup,
    /// with a `cursor`.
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
            Self::Lines(lines) => Ok(lines.0.into()),
        }
    }

    fn decode(body: Bytes) -> Result<Self, InvalidBody> {
        // Each line ends with a line break. A single row has none.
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
    /// For the state API: the name of the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// For the state API: the `partitionKey` of the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition_key: Option<String>,
    /// For an actor: its type.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "type")]
    pub actor_type: Option<String>,
    /// For an actor: its id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The namespace of the app.
    pub namespace: String,
    /// The value is a secret and the caller is a reader, so `value` is null.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// Changes with each write.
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
    /// In a list: the `after` that continues behind this row.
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
    /// The `after` of the next page.
    pub cursor: String,
}

/// One page of reminders, ordered by actor and name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RemindersAnswer {
    /// Jobs are among them.
    pub reminders: Vec<ReminderListing>,
    /// The `after` of the next page. `None`: this is the last one.
    pub next: Option<String>,
    /// On the first page: the latest 1,000 dropped firings.
    pub given_up: Vec<GivenUpFiring>,
    /// There are more dropped firings.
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
    /// The number of that firing, from 1.
    pub occurrence: u64,
    /// How often a firing was dropped.
    pub dropped: u64,
    /// As given, or empty.
    pub due_time: String,
    /// As given, or empty.
    pub period: String,
    /// As given, or empty.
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
    /// Why: mostly the app's last response.
    pub reason: String,
}

/// One page of reminders or jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SchedulePage {
    /// In the order of their list.
    pub rows: Vec<ScheduleLine>,
    /// The cursor of the next page. `None`: this is the last one.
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
    /// The app of a job. `None`: this is a reminder.
    pub app: Option<String>,
    /// When it fires next. A time in the past means that it is late, for example because no app
    /// hosts it.
    pub due: String,
    /// The number of that firing, from 1.
    pub occurrence: u64,
    /// The period of a reminder or the schedule of a job, as given. Empty: it fires once.
    pub period: String,
    /// How often it fires in total. `None`: without a limit.
    pub repeats: Option<u64>,
    /// When it ends. `None`: never.
    pub expires_at: Option<String>,
    /// What it does with missed firings: `all`, `latest` or `none`.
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
    /// The latest first. Each partition keeps its last 1,024.
    pub rows: Vec<DroppedLine>,
    /// The cursor of the next page. `None`: this is the last one.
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
    /// The app of a job. `None`: this is a reminder.
    pub app: Option<String>,
    /// The number of the firing, from 1.
    pub occurrence: u64,
    /// When it was due.
    pub due: String,
    /// When it was given up.
    pub dropped_at: String,
    /// Why: mostly the app's last response.
    pub reason: String,
}

/// What one request to fire or to delete has done.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ScheduleChanges {
    /// How many were deleted, or were fired and answered with success.
    pub done: u64,
    /// One sentence for each that has failed: which one, and why.
    pub failed: Vec<String>,
    /// The cursor with which the next request continues. `None`: all are handled.
    pub next: Option<String>,
}

/// The configuration stores of Dapr's API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingStores {
    /// Ordered by namespace and name.
    pub stores: Vec<SettingStore>,
}

impl SettingStores {
    /// The warning for an item that was set in a store that is not among these. An empty name
    /// matches all.
    pub fn warning(&self, namespace: &str, name: &str) -> Option<String> {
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
    /// Dapr's are ordered by namespace, store and key; kie's by domain and project.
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
    /// kie: with `project`, the tenant.
    pub domain: String,
    /// kie: a part of the domain.
    pub project: String,
    /// kie: `name=value,name=value`. Values of one key differ by their labels.
    pub labels: String,
    /// kie: `enabled` or `disabled`.
    pub status: String,
    /// Its key.
    pub key: String,
    /// Its text.
    pub value: String,
    /// `value` is only the beginning of a long text, or is left out. The list with `key=` has all
    /// of it.
    pub is_partial: bool,
    /// The size of the whole text, in bytes.
    pub size: u64,
    /// Rises with each change.
    pub revision: u64,
}

/// The texts that a configuration value has had.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingHistory {
    /// The latest first.
    pub versions: Vec<SettingVersion>,
}

/// One text of a configuration value.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettingVersion {
    /// `None`: the value was deleted.
    pub value: Option<String>,
    /// When it was set. `None`: an app has written it over the state API, which keeps no time.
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
            [known.warning("", "flags"), known.warning("shop", "flags")],
            [None, None]
        );
        assert!(known.warning("default", "flags").is_some());
        let expected =
            "No running app defines the store nope. Known stores: flags (namespace shop).";
        assert_eq!(known.warning("", "nope").as_deref(), Some(expected));
    }
}
