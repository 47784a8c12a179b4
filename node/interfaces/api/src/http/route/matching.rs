//! Matches a method and a path against the routes, and decodes the parameters.

use std::borrow::Cow;
use std::sync::Arc;

use callboard_admin::{AdminRoute, BASE_PATH};
use callboard_http::escaping::{clean, path_unescape, query_unescape};
use callboard_ingress_server::management::subject_for_path;
use http::Method;

use super::{
    ActorPath, ActorRoute, AdminPath, ApiRoute, ConfigurationCall, ConfigurationRoute, JobCall,
    JobRoute, LockRoute, PublishRoute, RouteError, SecretRoute, StateCall, StateRoute,
    WorkflowEndpoint, WorkflowRoute,
};
use crate::operations::unsupported::UnsupportedApi;
use crate::operations::workflows::runtime::WorkflowControl;

/// Finds the route by the method and the escaped path.
///
/// # Errors
///
/// A parameter of the matching route has an invalid escape.
pub fn route(method: &Method, path: &str) -> Result<ApiRoute, RouteError> {
    // Slashes and dots in a key are part of it, so the path is not cleaned. `name_count` is the
    // number of names before the key.
    let strip_keyed_prefix = |prefix: &str, name_count: usize| {
        let has_dots = |rest: &str| {
            rest.split('/')
                .take(name_count)
                .any(|name| matches!(name, "." | ".."))
        };
        path.strip_prefix(prefix)
            .filter(|rest| !rest.contains('.') || !has_dots(rest))
    };

    if let Some(rest) = strip_keyed_prefix("/v1.0/state/", 1)
        && let Some(found) = match_state(method, rest)?
    {
        return Ok(ApiRoute::State(found));
    }
    if let Some(rest) = strip_keyed_prefix("/v1.0/actors/", 3)
        && let Some(found) = match_actor(method, rest)?
    {
        return Ok(ApiRoute::Actor(found));
    }
    if let Some(rest) = strip_keyed_prefix("/v1.0/secrets/", 1)
        && let Some(found) = match_secret(method, rest)?
    {
        return Ok(ApiRoute::Secret(found));
    }

    let path = clean(path);
    match match_path(method, &path)? {
        Some(route) => Ok(route),
        None => match path.strip_suffix('/') {
            Some(stripped) if !stripped.is_empty() => {
                Ok(match_path(method, stripped)?.unwrap_or(ApiRoute::Invoke))
            }
            Some(_) | None => Ok(ApiRoute::Invoke),
        },
    }
}

/// Finds the route of a cleaned path.
fn match_path(method: &Method, path: &str) -> Result<Option<ApiRoute>, RouteError> {
    if let Some(rest) = path.strip_prefix(BASE_PATH) {
        let segments = rest
            .split('/')
            .map(|segment| unescape("path", segment).map(Cow::into_owned));
        let segments: Vec<String> = segments.collect::<Result<_, _>>()?;
        let route = AdminRoute::find(
            method,
            &segments.iter().map(String::as_str).collect::<Vec<_>>(),
        );
        return Ok(Some(ApiRoute::Admin(AdminPath { route, segments })));
    }
    if is_registry_path(path) {
        return Ok(Some(ApiRoute::Registry));
    }
    if let Some(subject) = subject_for_path(path) {
        return Ok(Some(ApiRoute::Ingress(subject)));
    }

    let Some((stage, rest)) = path
        .strip_prefix("/v1.0")
        .and_then(|path| path.split_once('/'))
    else {
        return Ok(None);
    };

    if matches!(stage, "" | "-alpha1")
        && let Some(found) = match_job(method, rest)?
    {
        return Ok(Some(ApiRoute::Job(found)));
    }
    if matches!(stage, "" | "-alpha1")
        && let Some(found) = match_configuration(method, rest)?
    {
        return Ok(Some(ApiRoute::Configuration(found)));
    }
    if matches!(stage, "" | "-alpha1" | "-beta1")
        && let Some(found) = match_workflow(method, rest)?
    {
        return Ok(Some(ApiRoute::Workflow(found)));
    }
    if let Some(found) = match_publish(method, stage, rest)? {
        return Ok(Some(ApiRoute::Publish(found)));
    }

    let route = match stage {
        "" => match_stable(method, rest)?,
        "-alpha1" => match match_lock(method, rest)? {
            Some(found) => Some(ApiRoute::Lock(found)),
            None => match_state_query(method, rest)?,
        },
        "-alpha2" | "-beta1" => None,
        _ => return Ok(None),
    };

    let unsupported =
        || UnsupportedApi::from_path_segment(rest.split_once('/')?.0).map(ApiRoute::Unsupported);
    Ok(route.or_else(unsupported))
}

/// Whether the path belongs to one of the registry's APIs.
fn is_registry_path(path: &str) -> bool {
    let mut segments = path.split('/').skip(1);
    match (segments.next(), segments.next(), segments.next()) {
        (Some("v4"), Some(_), _) | (Some("registry"), Some("v3"), Some(_)) => true,
        (Some("pop"), Some("v1"), Some(api)) => api == "sam",
        (Some("v1"), Some(_), Some(api)) => api == "kie" || api == "gov",
        (Some("v2"), Some(_), Some(api)) => api == "enginemgr",
        (Some("v3"), Some("auth"), Some(api)) => api == "tokens",
        _ => false,
    }
}

/// Matches the routes that exist only below `/v1.0`.
fn match_stable(method: &Method, rest: &str) -> Result<Option<ApiRoute>, RouteError> {
    if let Some(rest) = rest.strip_prefix("actors/") {
        return Ok(match_actor(method, rest)?.map(ApiRoute::Actor));
    }
    if let Some(rest) = rest.strip_prefix("state/") {
        return Ok(match_state(method, rest)?.map(ApiRoute::State));
    }
    if let Some(rest) = rest.strip_prefix("secrets/") {
        return Ok(match_secret(method, rest)?.map(ApiRoute::Secret));
    }
    if let Some(name) = rest.strip_prefix("bindings/") {
        if RouteVerb::from_method(method) == RouteVerb::Write
            && !name.is_empty()
            && !name.contains('/')
        {
            return Ok(Some(ApiRoute::Binding {
                name: unescape("name", name)?.into_owned(),
            }));
        }
        return Ok(None);
    }
    if let Some(key) = rest.strip_prefix("metadata/") {
        if method == Method::PUT && !key.is_empty() && !key.contains('/') {
            return Ok(Some(ApiRoute::MetadataKey {
                key: unescape("key", key)?.into_owned(),
            }));
        }
        return Ok(None);
    }

    let route = match rest {
        "metadata" if method == Method::GET => ApiRoute::Metadata,
        "healthz" if method == Method::GET => ApiRoute::Healthz,
        "healthz/outbound" if method == Method::GET => ApiRoute::HealthzOutbound,
        "shutdown" if method == Method::POST => ApiRoute::Shutdown,
        _ => return Ok(None),
    };
    Ok(Some(route))
}

fn match_secret(method: &Method, rest: &str) -> Result<Option<SecretRoute>, RouteError> {
    let Some((store, name)) = rest.split_once('/') else {
        return Ok(None);
    };
    if method != Method::GET || store.is_empty() || name.is_empty() {
        return Ok(None);
    }

    let name = if name == "bulk" {
        None
    } else {
        Some(unescape("key", name)?.into_owned())
    };
    Ok(Some(SecretRoute {
        store: unescape("secretStoreName", store)?.into_owned(),
        name,
    }))
}

fn match_job(method: &Method, rest: &str) -> Result<Option<JobRoute>, RouteError> {
    let Some(name) = rest
        .strip_prefix("jobs/")
        .filter(|name| !name.is_empty() && !name.contains('/'))
    else {
        return Ok(None);
    };

    let call = match *method {
        Method::POST => JobCall::Schedule,
        Method::GET => JobCall::Get,
        Method::DELETE => JobCall::Delete,
        _ => return Ok(None),
    };
    Ok(Some(JobRoute {
        name: unescape("name", name)?.into_owned(),
        call,
    }))
}

fn match_workflow(method: &Method, rest: &str) -> Result<Option<WorkflowRoute>, RouteError> {
    let Some(rest) = rest.strip_prefix("workflows/") else {
        return Ok(None);
    };
    let segments: Vec<_> = rest.splitn(5, '/').collect();
    let [_component, name, verb @ ..] = &segments[..] else {
        return Ok(None);
    };

    let endpoint = match (method.as_str(), verb) {
        ("GET", []) => WorkflowEndpoint::Get,
        ("POST", ["start"]) => WorkflowEndpoint::Start,
        ("POST", ["raiseEvent", event]) => WorkflowEndpoint::Raise {
            event_name: unescape("eventName", event)?.into(),
        },
        ("POST", ["pause"]) => WorkflowEndpoint::Control(WorkflowControl::Pause),
        ("POST", ["resume"]) => WorkflowEndpoint::Control(WorkflowControl::Resume),
        ("POST", ["terminate"]) => WorkflowEndpoint::Control(WorkflowControl::Terminate),
        ("POST", ["purge"]) => WorkflowEndpoint::Control(WorkflowControl::Purge),
        _ => return Ok(None),
    };
    Ok(Some(WorkflowRoute {
        name: unescape("instanceID", name)?.into_owned(),
        endpoint,
    }))
}

fn match_publish(
    method: &Method,
    stage: &str,
    rest: &str,
) -> Result<Option<PublishRoute>, RouteError> {
    let Some(rest) = rest
        .strip_prefix("publish/")
        .filter(|_| RouteVerb::from_method(method) == RouteVerb::Write)
    else {
        return Ok(None);
    };

    let (is_bulk, rest) = match (stage, rest.strip_prefix("bulk/")) {
        ("" | "-alpha1", Some(rest)) => (true, rest),
        ("", None) => (false, rest),
        _ => return Ok(None),
    };

    let (pubsub, topic) = rest.split_once('/').unwrap_or((rest, ""));
    // As in Dapr, a `+` in a topic is a space.
    let topic = query_unescape(topic.trim_end_matches('/')).map_err(|why| RouteError {
        parameter: "topic",
        why,
    })?;
    Ok(Some(PublishRoute {
        pubsub: unescape("pubsubname", pubsub)?.into_owned(),
        topic: topic.into_owned(),
        is_bulk,
    }))
}

fn match_configuration(
    method: &Method,
    rest: &str,
) -> Result<Option<ConfigurationRoute>, RouteError> {
    let Some(rest) = rest
        .strip_prefix("configuration/")
        .filter(|_| *method == Method::GET)
    else {
        return Ok(None);
    };

    let (store, call) = match *rest.split('/').collect::<Vec<_>>() {
        [store] => (store, ConfigurationCall::Get),
        [store, "subscribe"] => (store, ConfigurationCall::Subscribe),
        [store, id, "unsubscribe"] => (
            store,
            ConfigurationCall::Unsubscribe {
                id: unescape("configurationSubscribeID", id)?.into_owned(),
            },
        ),
        _ => return Ok(None),
    };
    if store.is_empty() {
        return Ok(None);
    }

    Ok(Some(ConfigurationRoute {
        store: unescape("storeName", store)?.into_owned(),
        call,
    }))
}

fn match_lock(method: &Method, rest: &str) -> Result<Option<LockRoute>, RouteError> {
    let Some((verb, store)) = rest.split_once('/') else {
        return Ok(None);
    };
    if *method != Method::POST || store.is_empty() || store.contains('/') {
        return Ok(None);
    }

    let store = unescape("storeName", store)?.into_owned();
    Ok(match verb {
        "lock" => Some(LockRoute::Lock { store }),
        "prolong" => Some(LockRoute::Prolong { store }),
        "unlock" => Some(LockRoute::Unlock { store }),
        _ => None,
    })
}

fn match_state_query(method: &Method, rest: &str) -> Result<Option<ApiRoute>, RouteError> {
    let store = rest
        .strip_prefix("state/")
        .and_then(|rest| rest.strip_suffix("/query"));
    let Some(store) = store.filter(|store| !store.is_empty() && !store.contains('/')) else {
        return Ok(None);
    };

    let store = unescape("storeName", store)?.into_owned();
    let route = ApiRoute::State(StateRoute {
        store,
        call: StateCall::Query,
    });
    Ok((RouteVerb::from_method(method) == RouteVerb::Write).then_some(route))
}

fn match_state(method: &Method, rest: &str) -> Result<Option<StateRoute>, RouteError> {
    let (store, key) = rest
        .split_once('/')
        .map_or((rest, None), |(store, key)| (store, Some(key)));
    if store.is_empty() || key.is_some_and(str::is_empty) {
        return Ok(None);
    }

    let decoded = |key| unescape("key", key).map(Cow::into_owned);
    let call = match (RouteVerb::from_method(method), key) {
        (RouteVerb::Get, Some(key)) => StateCall::Get { key: decoded(key)? },
        (RouteVerb::Delete, Some(key)) => StateCall::Delete { key: decoded(key)? },
        (RouteVerb::Write, None) => StateCall::Save,
        (RouteVerb::Write, Some("bulk")) => StateCall::GetBulk,
        (RouteVerb::Write, Some("transaction")) => StateCall::Transact,
        _ => return Ok(None),
    };

    Ok(Some(StateRoute {
        store: unescape("storeName", store)?.into_owned(),
        call,
    }))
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
        ActorPart::StateKey(_) | ActorPart::Reminders => verb == RouteVerb::Get,
        ActorPart::Reminder(_) => verb != RouteVerb::Other,
        ActorPart::Timer(_) => verb == RouteVerb::Write || verb == RouteVerb::Delete,
    };
    if !is_supported {
        return Ok(None);
    }

    let actor = ActorPath {
        actor_type: Arc::from(unescape("actorType", actor_type)?),
        actor_id: Arc::from(unescape("actorId", actor_id)?),
    };
    let owned = |parameter, segment| unescape(parameter, segment).map(Cow::into_owned);
    Ok(Some(match part {
        ActorPart::Actor => ActorRoute::DeleteActor { actor },
        ActorPart::Method(name) => ActorRoute::Method {
            actor,
            method: owned("method", name)?,
        },
        ActorPart::State => ActorRoute::SaveState { actor },
        ActorPart::StateKey(key) => ActorRoute::GetState {
            actor,
            key: owned("key", key)?,
        },
        ActorPart::Reminders => ActorRoute::ListReminders { actor },
        ActorPart::Reminder(name) => {
            let name = owned("name", name)?;
            match verb {
                RouteVerb::Get => ActorRoute::GetReminder { actor, name },
                RouteVerb::Write => ActorRoute::PutReminder { actor, name },
                RouteVerb::Delete => ActorRoute::DeleteReminder { actor, name },
                RouteVerb::Other => return Ok(None),
            }
        }
        ActorPart::Timer(name) => {
            let name = owned("name", name)?;
            match verb {
                RouteVerb::Write => ActorRoute::PutTimer { actor, name },
                RouteVerb::Delete => ActorRoute::DeleteTimer { actor, name },
                RouteVerb::Get | RouteVerb::Other => return Ok(None),
            }
        }
    }))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RouteVerb {
    Get,
    /// POST and PUT, which mean the same for actors and state.
    Write,
    Delete,
    Other,
}

impl RouteVerb {
    fn from_method(method: &Method) -> Self {
        match *method {
            Method::GET => RouteVerb::Get,
            Method::POST | Method::PUT => RouteVerb::Write,
            Method::DELETE => RouteVerb::Delete,
            _ => RouteVerb::Other,
        }
    }
}

fn unescape<'a>(parameter: &'static str, segment: &'a str) -> Result<Cow<'a, str>, RouteError> {
    path_unescape(segment).map_err(|why| RouteError { parameter, why })
}
