//! The HTTP routes and gRPC methods of the actors API, and their admission rules.

use std::borrow::Cow;
use std::sync::Arc;

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, RouteVerb, strip_keyed_prefix, unescape};
use callboard_handler::span_tags::tag_store;
use callboard_handler::{DaprMethod, DaprRoute, RequestClass, RequestPool};
use callboard_http::body::Body;
use callboard_http::trace_context::TraceContext;
use callboard_telemetry::traces::span::Span;
use http::{Method, Request};

/// Requests about an actor's state, reminders and timers, and its deletion.
const ACTOR_DATA: RequestClass = RequestClass::new("actors", "v1");
/// Calls of an actor's methods.
const ACTOR_CALL: RequestClass = ACTOR_DATA.in_pool(RequestPool::Calls);
/// Streams over which an app hosts actors.
const HOST_STREAM: RequestClass = RequestClass::new("actors", "v1alpha1").auxiliary();

/// The actor of a route. The names are decoded but not checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActorPath {
    /// The actor's type.
    pub actor_type: Arc<str>,
    /// The actor's id within its type.
    pub actor_id: Arc<str>,
}

/// A call of the actors API. Parameters are decoded; the query string stays in the request's URI.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActorRoute {
    /// `GET|POST|PUT|DELETE actors/{type}/{id}/method/{method}`
    Method {
        /// The addressed actor.
        actor: ActorPath,
        /// The method, not yet normalized.
        method: String,
    },
    /// `POST|PUT actors/{type}/{id}/state`
    SaveState {
        /// The addressed actor.
        actor: ActorPath,
    },
    /// `GET actors/{type}/{id}/state/{key}`
    GetState {
        /// The addressed actor.
        actor: ActorPath,
        /// The key, which may contain slashes.
        key: String,
    },
    /// `POST|PUT actors/{type}/{id}/reminders/{name}`
    PutReminder {
        /// The addressed actor.
        actor: ActorPath,
        /// The name of the reminder.
        name: String,
    },
    /// `GET actors/{type}/{id}/reminders/{name}`
    GetReminder {
        /// The addressed actor.
        actor: ActorPath,
        /// The name of the reminder.
        name: String,
    },
    /// `DELETE actors/{type}/{id}/reminders/{name}`
    DeleteReminder {
        /// The addressed actor.
        actor: ActorPath,
        /// The name of the reminder.
        name: String,
    },
    /// `GET actors/{type}/{id}/reminders`
    ListReminders {
        /// The addressed actor.
        actor: ActorPath,
    },
    /// `POST|PUT actors/{type}/{id}/timers/{name}`
    PutTimer {
        /// The addressed actor.
        actor: ActorPath,
        /// The name of the timer.
        name: String,
    },
    /// `GET actors/{type}/{id}/timers/{name}`
    GetTimer {
        /// The addressed actor.
        actor: ActorPath,
        /// The name of the timer.
        name: String,
    },
    /// `GET actors/{type}/{id}/timers`
    ListTimers {
        /// The addressed actor.
        actor: ActorPath,
    },
    /// `DELETE actors/{type}/{id}/timers/{name}`
    DeleteTimer {
        /// The addressed actor.
        actor: ActorPath,
        /// The name of the timer.
        name: String,
    },
    /// `DELETE actors/{type}/{id}`, which Dapr does not have
    DeleteActor {
        /// The addressed actor.
        actor: ActorPath,
    },
}

impl ActorRoute {
    /// Returns the actor that the route addresses.
    pub fn actor(&self) -> &ActorPath {
        match self {
            Self::Method { actor, .. }
            | Self::SaveState { actor }
            | Self::GetState { actor, .. }
            | Self::PutReminder { actor, .. }
            | Self::GetReminder { actor, .. }
            | Self::DeleteReminder { actor, .. }
            | Self::ListReminders { actor }
            | Self::PutTimer { actor, .. }
            | Self::GetTimer { actor, .. }
            | Self::ListTimers { actor }
            | Self::DeleteTimer { actor, .. }
            | Self::DeleteActor { actor } => actor,
        }
    }

    fn is_call(&self) -> bool {
        matches!(self, Self::Method { .. })
    }
}

impl DaprRoute for ActorRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        match (version, path.strip_prefix("actors/")) {
            (ApiVersion::Stable, Some(rest)) => match_actor(method, rest),
            _ => Ok(None),
        }
    }

    fn find_verbatim(method: &Method, path: &str) -> Result<Option<Self>, RouteError> {
        // A state key is matched in the uncleaned path, because its slashes and dots belong to it.
        // Three names precede it: the type, the id and `state`.
        match strip_keyed_prefix(path, "actors/", 3) {
            Some(rest) => match_actor(method, rest),
            None => Ok(None),
        }
    }

    fn class(&self) -> &'static RequestClass {
        if self.is_call() {
            &ACTOR_CALL
        } else {
            &ACTOR_DATA
        }
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        (!self.is_call()).then_some(ParsedPart::Outline)
    }

    fn operation(&self) -> String {
        let name = match self {
            Self::Method { .. } => "CallActor",
            Self::SaveState { .. } => "ActorStateTransaction",
            Self::GetState { .. } => "GetActorState",
            Self::PutReminder { .. } => "RegisterActorReminder",
            Self::GetReminder { .. } => "GetActorReminder",
            Self::DeleteReminder { .. } => "UnregisterActorReminder",
            Self::ListReminders { .. } => "ListActorReminders",
            Self::PutTimer { .. } => "RegisterActorTimer",
            Self::GetTimer { .. } => "GetActorTimer",
            Self::ListTimers { .. } => "ListActorTimers",
            Self::DeleteTimer { .. } => "UnregisterActorTimer",
            Self::DeleteActor { .. } => "DeleteActor",
        };
        format!("{name}/{}", self.actor().actor_type)
    }

    fn span_name(&self) -> String {
        if let Self::Method { method, .. } = self {
            format!("{}/{method}", self.operation())
        } else {
            self.operation()
        }
    }

    fn tag_span(&self, span: &mut Span, request: &Request<Body>) {
        let actor = self.actor();
        let actor = format!("{}.{}", actor.actor_type, actor.actor_id);
        span.set_attribute("dapr.actor", &actor);

        if self.is_call() {
            span.set_attribute("rpc.service", "ServiceInvocation");
            span.set_attribute("net.peer.name", actor);
        } else if matches!(self, Self::SaveState { .. } | Self::GetState { .. }) {
            let statement = format!("{} {}", request.method(), request.uri().path());
            tag_store(span, "state", "actor", statement);
        }
    }

    fn reads_trace(&self, trace: &TraceContext) -> bool {
        // The caller's trace tells which turn a write comes from.
        trace.parent.is_some() && !self.is_call()
    }

    fn runs_app_code(&self) -> bool {
        true
    }
}

/// A gRPC method of the actors API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActorRpc {
    /// Calls a method of an actor.
    InvokeActor,
    /// Reads one key of an actor's state.
    GetActorState,
    /// Changes several keys of an actor's state in one commit.
    ExecuteActorStateTransaction,
    /// Creates or replaces a reminder.
    RegisterActorReminder,
    /// Deletes a reminder.
    UnregisterActorReminder,
    /// Deletes the reminders of an actor, or of a whole type.
    UnregisterActorRemindersByType,
    /// Reads a reminder.
    GetActorReminder,
    /// Lists the reminders of an actor, or of a whole type.
    ListActorReminders,
    /// Creates or replaces a timer.
    RegisterActorTimer,
    /// Deletes a timer.
    UnregisterActorTimer,
    /// Reads a timer.
    GetActorTimer,
    /// Lists the timers of an actor.
    ListActorTimers,
    /// Opens the stream over which an app hosts actors.
    SubscribeActorEvents,
}

impl DaprMethod for ActorRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "InvokeActor" => Self::InvokeActor,
            "GetActorState" => Self::GetActorState,
            "ExecuteActorStateTransaction" => Self::ExecuteActorStateTransaction,
            "RegisterActorReminder" => Self::RegisterActorReminder,
            "UnregisterActorReminder" => Self::UnregisterActorReminder,
            "UnregisterActorRemindersByType" => Self::UnregisterActorRemindersByType,
            "GetActorReminder" => Self::GetActorReminder,
            "ListActorReminders" => Self::ListActorReminders,
            "RegisterActorTimer" => Self::RegisterActorTimer,
            "UnregisterActorTimer" => Self::UnregisterActorTimer,
            "GetActorTimer" => Self::GetActorTimer,
            "ListActorTimers" => Self::ListActorTimers,
            "SubscribeActorEventsAlpha1" => Self::SubscribeActorEvents,
            _ => return None,
        })
    }

    fn class(&self) -> &'static RequestClass {
        match self {
            Self::InvokeActor => &ACTOR_CALL,
            Self::GetActorState
            | Self::ExecuteActorStateTransaction
            | Self::RegisterActorReminder
            | Self::UnregisterActorReminder
            | Self::UnregisterActorRemindersByType
            | Self::GetActorReminder
            | Self::ListActorReminders
            | Self::RegisterActorTimer
            | Self::UnregisterActorTimer
            | Self::GetActorTimer
            | Self::ListActorTimers => &ACTOR_DATA,
            Self::SubscribeActorEvents => &HOST_STREAM,
        }
    }

    fn streams_requests(&self) -> bool {
        *self == Self::SubscribeActorEvents
    }
}

/// The part of the path after the actor's id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ActorPart<'a> {
    Actor,
    Method(&'a str),
    State,
    StateKey(&'a str),
    Reminders,
    Reminder(&'a str),
    Timers,
    Timer(&'a str),
}

fn match_actor(method: &Method, rest: &str) -> Result<Option<ActorRoute>, RouteError> {
    let mut segments = rest.splitn(4, '/');
    let (Some(actor_type), Some(actor_id)) = (segments.next(), segments.next()) else {
        return Ok(None);
    };

    let part = match (segments.next(), segments.next()) {
        (None, None) => ActorPart::Actor,
        (Some("state"), None) => ActorPart::State,
        (Some("reminders"), None) => ActorPart::Reminders,
        (Some("timers"), None) => ActorPart::Timers,
        (Some(_), Some("")) => return Ok(None),
        // The slashes of a key are part of it.
        (Some("state"), Some(key)) => ActorPart::StateKey(key),
        (Some(_), Some(name)) if name.contains('/') => return Ok(None),
        (Some("method"), Some(name)) => ActorPart::Method(name),
        (Some("reminders"), Some(name)) => ActorPart::Reminder(name),
        (Some("timers"), Some(name)) => ActorPart::Timer(name),
        _ => return Ok(None),
    };
    if actor_type.is_empty() || actor_id.is_empty() {
        return Ok(None);
    }

    let verb = RouteVerb::from_method(method);
    let is_supported = match part {
        ActorPart::Actor => verb == RouteVerb::Delete,
        ActorPart::Method(_) => verb != RouteVerb::Other,
        ActorPart::State => verb == RouteVerb::Write,
        ActorPart::StateKey(_) | ActorPart::Reminders | ActorPart::Timers => verb == RouteVerb::Get,
        ActorPart::Reminder(_) | ActorPart::Timer(_) => verb != RouteVerb::Other,
    };
    if !is_supported {
        return Ok(None);
    }

    let actor = ActorPath {
        actor_type: Arc::from(unescape("actorType", actor_type)?),
        actor_id: Arc::from(unescape("actorId", actor_id)?),
    };
    let decode = |parameter, segment| unescape(parameter, segment).map(Cow::into_owned);
    Ok(Some(match part {
        ActorPart::Actor => ActorRoute::DeleteActor { actor },
        ActorPart::Method(name) => ActorRoute::Method {
            actor,
            method: decode("method", name)?,
        },
        ActorPart::State => ActorRoute::SaveState { actor },
        ActorPart::StateKey(key) => ActorRoute::GetState {
            actor,
            key: decode("key", key)?,
        },
        ActorPart::Reminders => ActorRoute::ListReminders { actor },
        ActorPart::Reminder(name) => {
            let name = decode("name", name)?;
            match verb {
                RouteVerb::Get => ActorRoute::GetReminder { actor, name },
                RouteVerb::Write => ActorRoute::PutReminder { actor, name },
                RouteVerb::Delete => ActorRoute::DeleteReminder { actor, name },
                RouteVerb::Other => return Ok(None),
            }
        }
        ActorPart::Timers => ActorRoute::ListTimers { actor },
        ActorPart::Timer(name) => {
            let name = decode("name", name)?;
            match verb {
                RouteVerb::Get => ActorRoute::GetTimer { actor, name },
                RouteVerb::Write => ActorRoute::PutTimer { actor, name },
                RouteVerb::Delete => ActorRoute::DeleteTimer { actor, name },
                RouteVerb::Other => return Ok(None),
            }
        }
    }))
}
