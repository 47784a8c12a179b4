//! Finds the route of a request by its method and path. Pure code.
//!
//! The *escaped* path is first cleaned (duplicate slashes, `.` and `..`) and split. Then each
//! parameter is decoded once; `+` is a plus. So an encoded slash does not split a segment, and an
//! encoded `..` does not change the path. Only keys of state may have plain slashes, because
//! nothing follows a key.
//!
//! A request that matches no route is [`ApiRoute::Invoke`]. There is no 405 and no general 404,
//! because a header may name an app, and any path may then be a method of that app.
//!
//! Names are checked later, by the operations. The target of an invocation is read from the raw
//! path in `invoke::target`, because cleaning would break `http://` targets.

mod matching;

use std::sync::Arc;

use callboard_admin::{AdminRight, AdminRoute, NoAdminRoute};
use callboard_http::escaping::UnescapeError;
use callboard_ingress_server::management::ManagedSubject;
use http::Method;

use crate::operations::unsupported::UnsupportedApi;
use crate::operations::workflows::runtime::WorkflowControl;
use crate::rights::RouteRight;

pub use matching::route;

/// The route of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiRoute {
    Actor(ActorRoute),
    State(StateRoute),
    Secret(SecretRoute),
    Configuration(ConfigurationRoute),
    Lock(LockRoute),
    Job(JobRoute),
    Workflow(WorkflowRoute),
    Publish(PublishRoute),
    /// `POST|PUT bindings/{name}`
    Binding {
        name: String,
    },
    /// A part of the Dapr API that this runtime does not have.
    Unsupported(UnsupportedApi),
    /// `GET metadata`
    Metadata,
    /// `PUT metadata/{key}`
    MetadataKey {
        key: String,
    },
    /// `GET healthz`
    Healthz,
    /// `GET healthz/outbound`
    HealthzOutbound,
    /// `POST shutdown`
    Shutdown,
    /// Everything below `/cluster/v1/`, with any method.
    Admin(AdminPath),
    /// The service registry, unless a header names an app.
    Registry,
    /// The management API of the HTTP ingress.
    Ingress(ManagedSubject),
    /// Everything else: service invocation, or its 404.
    Invoke,
    /// The configuration has switched off both the endpoint and invocation.
    NotFound,
}

impl ApiRoute {
    /// Returns the right that a caller needs to use the route with this method.
    pub fn right(&self, method: &Method) -> RouteRight {
        match self {
            Self::Healthz | Self::HealthzOutbound => RouteRight::Anyone,
            Self::Admin(AdminPath {
                route: Ok(route), ..
            }) => match route.right() {
                AdminRight::Member => RouteRight::Member,
                AdminRight::Read => RouteRight::Read,
                AdminRight::Change => RouteRight::Change,
            },
            // An unknown route of the cluster API needs a right, too.
            Self::Admin(_) | Self::Ingress(ManagedSubject::Bundles) if method == Method::GET => {
                RouteRight::Read
            }
            Self::Admin(_) | Self::Ingress(_) => RouteRight::Change,
            Self::Actor(_)
            | Self::State(_)
            | Self::Secret(_)
            | Self::Configuration(_)
            | Self::Lock(_)
            | Self::Job(_)
            | Self::Workflow(_)
            | Self::Publish(_)
            | Self::Binding { .. }
            | Self::Unsupported(_)
            | Self::Metadata
            | Self::MetadataKey { .. }
            | Self::Shutdown
            | Self::Registry
            | Self::Invoke
            | Self::NotFound => RouteRight::App,
        }
    }
}

/// The actor of a route. The names are decoded but not checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActorPath {
    pub actor_type: Arc<str>,
    pub actor_id: Arc<str>,
}

/// A call of the actors API. Parameters are decoded; the query string stays in the request's URI.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActorRoute {
    /// `GET|POST|PUT|DELETE actors/{type}/{id}/method/{method}`
    Method { actor: ActorPath, method: String },
    /// `POST|PUT actors/{type}/{id}/state`
    SaveState { actor: ActorPath },
    /// `GET actors/{type}/{id}/state/{key}`
    GetState { actor: ActorPath, key: String },
    /// `POST|PUT actors/{type}/{id}/reminders/{name}`
    PutReminder { actor: ActorPath, name: String },
    /// `GET actors/{type}/{id}/reminders/{name}`
    GetReminder { actor: ActorPath, name: String },
    /// `DELETE actors/{type}/{id}/reminders/{name}`
    DeleteReminder { actor: ActorPath, name: String },
    /// `GET actors/{type}/{id}/reminders`, which Dapr does not have
    ListReminders { actor: ActorPath },
    /// `POST|PUT actors/{type}/{id}/timers/{name}`
    PutTimer { actor: ActorPath, name: String },
    /// `DELETE actors/{type}/{id}/timers/{name}`
    DeleteTimer { actor: ActorPath, name: String },
    /// `DELETE actors/{type}/{id}`, which Dapr does not have
    DeleteActor { actor: ActorPath },
}

impl ActorRoute {
    pub fn actor(&self) -> &ActorPath {
        match self {
            ActorRoute::Method { actor, .. }
            | ActorRoute::SaveState { actor }
            | ActorRoute::GetState { actor, .. }
            | ActorRoute::PutReminder { actor, .. }
            | ActorRoute::GetReminder { actor, .. }
            | ActorRoute::DeleteReminder { actor, .. }
            | ActorRoute::ListReminders { actor }
            | ActorRoute::PutTimer { actor, .. }
            | ActorRoute::DeleteTimer { actor, .. }
            | ActorRoute::DeleteActor { actor } => actor,
        }
    }
}

/// A call of the state API: the store and the operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateRoute {
    pub store: String,
    pub call: StateCall,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateCall {
    /// `GET state/{store}/{key}`
    Get { key: String },
    /// `POST|PUT state/{store}`
    Save,
    /// `DELETE state/{store}/{key}`
    Delete { key: String },
    /// `POST|PUT state/{store}/bulk`
    GetBulk,
    /// `POST|PUT state/{store}/transaction`
    Transact,
    /// `POST|PUT state/{store}/query`, below `/v1.0-alpha1`
    Query,
}

/// `GET secrets/{store}/{name}` and `GET secrets/{store}/bulk`, which has no name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretRoute {
    pub store: String,
    pub name: Option<String>,
}

/// A call of the configuration API, below `/v1.0` or `/v1.0-alpha1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigurationRoute {
    pub store: String,
    pub call: ConfigurationCall,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigurationCall {
    /// `GET configuration/{store}`
    Get,
    /// `GET configuration/{store}/subscribe`
    Subscribe,
    /// `GET configuration/{store}/{id}/unsubscribe`
    Unsubscribe { id: String },
}

/// A call of the lock API, below `/v1.0-alpha1`, with the name of the lock store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockRoute {
    /// `POST lock/{store}`
    Lock { store: String },
    /// `POST prolong/{store}`, which Dapr does not have
    Prolong { store: String },
    /// `POST unlock/{store}`
    Unlock { store: String },
}

/// A call of the jobs API, below `/v1.0` or `/v1.0-alpha1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRoute {
    pub name: String,
    pub call: JobCall,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobCall {
    /// `POST jobs/{name}`
    Schedule,
    /// `GET jobs/{name}`
    Get,
    /// `DELETE jobs/{name}`
    Delete,
}

/// A call of the workflow API, below `/v1.0`, `/v1.0-alpha1` or `/v1.0-beta1`. The component may
/// have any name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkflowRoute {
    /// The id of the instance. For a start, the name of the workflow.
    pub name: String,
    pub endpoint: WorkflowEndpoint,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkflowEndpoint {
    /// `POST workflows/{component}/{name}/start`
    Start,
    /// `GET workflows/{component}/{id}`
    Get,
    /// `POST workflows/{component}/{id}/raiseEvent/{event}`
    Raise { event_name: String },
    /// `POST workflows/{component}/{id}/pause`, `resume`, `terminate` or `purge`
    Control(WorkflowControl),
}

/// `POST|PUT publish/{pubsub}/{topic}`, and `publish/bulk/{pubsub}/{topic}`, which is also below
/// `/v1.0-alpha1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishRoute {
    pub pubsub: String,
    /// The whole rest of the path. It may be empty.
    pub topic: String,
    pub is_bulk: bool,
}

/// A path of the cluster API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminPath {
    pub route: Result<AdminRoute, NoAdminRoute>,
    /// The decoded segments after [`callboard_admin::BASE_PATH`].
    pub segments: Vec<String>,
}

/// A parameter of the path has an invalid escape.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to unescape request parameter \"{parameter}\". Error: {why}")]
pub struct RouteError {
    pub parameter: &'static str,
    pub why: UnescapeError,
}

#[cfg(test)]
mod tests;
