//! Responses of the cluster API that describe an app: its Components, its subscriptions, and the
//! values in its state stores.
//!
//! No response has a setting of a Component or the metadata of a subscription, because these may be
//! secrets.

use serde::{Deserialize, Serialize};

use crate::data::ActorStateLine;

/// The running apps, including those without a port.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct AppRoster {
    /// The apps, sorted by id, then by namespace.
    pub apps: Vec<AppRosterLine>,
    /// The nodes that did not respond.
    pub silent: Vec<String>,
}

/// An app, and where it runs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct AppRosterLine {
    /// The app id.
    pub id: String,
    /// The namespace of the app.
    pub namespace: String,
    /// The nodes of its instances.
    pub nodes: Vec<String>,
}

/// What the running instances of an app have loaded.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct AppDetails {
    /// The namespace of the app.
    pub namespace: String,
    /// All namespaces in which an app with this id runs.
    pub namespaces: Vec<String>,
    /// The nodes of its instances.
    pub nodes: Vec<String>,
    /// The Components: ignored ones first, then sorted by name. At most 1,000 per node.
    pub components: Vec<AppComponentLine>,
    /// The subscriptions, sorted by Component and topic.
    pub subscriptions: Vec<AppSubscriptionLine>,
    /// The nodes that did not respond.
    pub silent: Vec<String>,
}

/// A Component of an app, or another resource that its node ignores.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct AppComponentLine {
    /// `metadata.name`. Empty if the document cannot be read.
    pub name: String,
    /// `spec.type`, or else the kind of the resource.
    #[serde(rename = "type")]
    pub kind: String,
    /// The reason why the resource is ignored, or `None` if it is in use.
    pub ignored: Option<String>,
    /// The prefix of the app's keys, if this is a state store. It may be empty.
    pub key_prefix: Option<String>,
    /// Whether it is a state store that encrypts its values.
    pub is_encrypted: bool,
    /// The nodes that have it.
    pub nodes: Vec<String>,
}

/// A subscription of an app.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct AppSubscriptionLine {
    /// The name of its Component.
    pub pubsub: String,
    /// The topic as the app names it.
    pub topic: String,
    /// `DECLARATIVE`, `PROGRAMMATIC` or `STREAMING`.
    pub kind: String,
    /// The consumer group. `None` if the subscription gets no events, because its Component is
    /// missing or does not allow the topic.
    pub group: Option<String>,
    /// The paths of its first rules, or `Type.method` of its actors.
    pub targets: Vec<String>,
    /// The topic that receives undeliverable events.
    pub dead_letter_topic: Option<String>,
    /// The nodes that have it.
    pub nodes: Vec<String>,
}

/// One page of the values of a state store. It may be short or empty, and still have a `next`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoreValuePage {
    /// The values, sorted by partition key, then by key.
    pub values: Vec<StoreValueLine>,
    /// The cursor to send as `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// A value as it is stored. An encrypted one stays encrypted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StoreValueLine {
    /// The key and the value.
    #[serde(flatten)]
    pub line: ActorStateLine,
    /// The `partitionKey` of its write. Usually empty.
    pub partition_key: String,
}
