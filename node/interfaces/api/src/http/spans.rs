//! The spans of requests of the HTTP API. Their names and tags are Dapr's, so that its tutorials
//! and queries find them.
//!
//! Names contain no ids, because there would be too many names.

use callboard_http::body::Body;
use callboard_http::trace_context::TraceContext;
use callboard_invoke::target::{self, RequestedTarget};
use callboard_telemetry::traces::span::Span;
use http::Request;

use super::route::{ActorRoute, ApiRoute, LockRoute, RouteError, StateCall, WorkflowEndpoint};
use crate::span_tags::{tag_headers, tag_store, tag_topic};

pub fn begin(
    trace: &TraceContext,
    routed: &Result<ApiRoute, RouteError>,
    request: &Request<Body>,
) -> Span {
    let mut span = Span::request(trace, || span_name(routed, request));
    if span.is_recorded() {
        let method = request.method();
        let path = request.uri().path();
        span.set_attribute("dapr.protocol", "http");
        span.set_attribute("dapr.api", format_args!("{method} {path}"));
        span.set_attribute("http.request.method", method);
        span.set_attribute("url.path", path);
        tag_headers(&mut span, request.headers());
        tag_target(&mut span, routed, request);
    }
    span
}

/// Tags the span with the target of the request: an app, an actor, or a store.
fn tag_target(span: &mut Span, routed: &Result<ApiRoute, RouteError>, request: &Request<Body>) {
    let statement = || format!("{} {}", request.method(), request.uri().path());
    match routed {
        Ok(ApiRoute::Invoke) => {
            if let Some((app_id, _)) = called_app(request) {
                span.set_attribute("rpc.service", "ServiceInvocation");
                span.set_attribute("net.peer.name", app_id);
            }
        }
        Ok(ApiRoute::Actor(route)) => {
            let actor = route.actor();
            let actor = format!("{}.{}", actor.actor_type, actor.actor_id);
            span.set_attribute("dapr.actor", &actor);
            match route {
                ActorRoute::Method { .. } => {
                    span.set_attribute("rpc.service", "ServiceInvocation");
                    span.set_attribute("net.peer.name", actor);
                }
                ActorRoute::SaveState { .. } | ActorRoute::GetState { .. } => {
                    tag_store(span, "state", "actor", statement());
                }
                ActorRoute::PutReminder { .. }
                | ActorRoute::GetReminder { .. }
                | ActorRoute::DeleteReminder { .. }
                | ActorRoute::ListReminders { .. }
                | ActorRoute::PutTimer { .. }
                | ActorRoute::DeleteTimer { .. }
                | ActorRoute::DeleteActor { .. } => {}
            }
        }
        Ok(ApiRoute::State(route)) => tag_store(span, "state", &route.store, statement()),
        Ok(ApiRoute::Binding { name }) => tag_store(span, "bindings", name, statement()),
        Ok(ApiRoute::Secret(route)) => tag_store(span, "secrets", &route.store, statement()),
        Ok(ApiRoute::Publish(route)) => tag_topic(span, &route.topic),
        Ok(
            ApiRoute::Configuration(_)
            | ApiRoute::Lock(_)
            | ApiRoute::Job(_)
            | ApiRoute::Workflow(_)
            | ApiRoute::Unsupported(_)
            | ApiRoute::Metadata
            | ApiRoute::MetadataKey { .. }
            | ApiRoute::Healthz
            | ApiRoute::HealthzOutbound
            | ApiRoute::Shutdown
            | ApiRoute::Admin(_)
            | ApiRoute::Registry
            | ApiRoute::Ingress(_)
            | ApiRoute::NotFound,
        )
        | Err(_) => {}
    }
}

/// Returns the app that an invocation names, and its method.
fn called_app(request: &Request<Body>) -> Option<(String, String)> {
    match target::find(request.uri().path(), request.headers()) {
        Ok(RequestedTarget::Call { target, method }) => Some((target, method)),
        Ok(RequestedTarget::NoMethod { .. } | RequestedTarget::NoTarget) | Err(_) => None,
    }
}

fn span_name(routed: &Result<ApiRoute, RouteError>, request: &Request<Body>) -> String {
    if let Ok(ApiRoute::Actor(ActorRoute::Method { method, .. })) = routed {
        return format!("{}/{method}", operation(routed));
    }
    match called_app(request).filter(|_| *routed == Ok(ApiRoute::Invoke)) {
        Some((app_id, method)) => format!("CallLocal/{app_id}/{}", method.trim_start_matches('/')),
        None => operation(routed),
    }
}

/// Returns the operation of a request, without ids and keys, which may be personal data.
pub fn operation(routed: &Result<ApiRoute, RouteError>) -> String {
    let actor_operation =
        |name: &str, route: &ActorRoute| format!("{name}/{}", route.actor().actor_type);
    match routed {
        Ok(ApiRoute::Invoke) => "InvokeService".to_owned(),
        Ok(ApiRoute::Actor(route)) => match route {
            ActorRoute::Method { .. } => actor_operation("CallActor", route),
            ActorRoute::SaveState { .. } => actor_operation("ActorStateTransaction", route),
            ActorRoute::GetState { .. } => actor_operation("GetActorState", route),
            ActorRoute::PutReminder { .. } => actor_operation("RegisterActorReminder", route),
            ActorRoute::GetReminder { .. } => actor_operation("GetActorReminder", route),
            ActorRoute::DeleteReminder { .. } => actor_operation("UnregisterActorReminder", route),
            ActorRoute::ListReminders { .. } => actor_operation("ListActorReminders", route),
            ActorRoute::PutTimer { .. } => actor_operation("RegisterActorTimer", route),
            ActorRoute::DeleteTimer { .. } => actor_operation("UnregisterActorTimer", route),
            ActorRoute::DeleteActor { .. } => actor_operation("DeleteActor", route),
        },
        Ok(ApiRoute::State(route)) => {
            let store = &route.store;
            match route.call {
                StateCall::Get { .. } | StateCall::Save | StateCall::Delete { .. } => {
                    format!("/v1.0/state/{store}")
                }
                StateCall::GetBulk => format!("/v1.0/state/{store}/bulk"),
                StateCall::Transact => format!("/v1.0/state/{store}/transaction"),
                StateCall::Query => format!("/v1.0-alpha1/state/{store}/query"),
            }
        }
        Ok(ApiRoute::Secret(route)) => format!("/v1.0/secrets/{}", route.store),
        Ok(ApiRoute::Configuration(route)) => format!("/v1.0/configuration/{}", route.store),
        Ok(ApiRoute::Lock(LockRoute::Lock { store })) => format!("/v1.0-alpha1/lock/{store}"),
        Ok(ApiRoute::Lock(LockRoute::Prolong { store })) => format!("/v1.0-alpha1/prolong/{store}"),
        Ok(ApiRoute::Lock(LockRoute::Unlock { store })) => format!("/v1.0-alpha1/unlock/{store}"),
        Ok(ApiRoute::Job(_)) => "/v1.0-alpha1/jobs".to_owned(),
        Ok(ApiRoute::Workflow(route)) => match route.endpoint {
            WorkflowEndpoint::Start => "StartWorkflow".to_owned(),
            WorkflowEndpoint::Get => "GetWorkflow".to_owned(),
            WorkflowEndpoint::Raise { .. } => "RaiseEventWorkflow".to_owned(),
            WorkflowEndpoint::Control(control) => format!("{control:?}Workflow"),
        },
        Ok(ApiRoute::Publish(route)) => {
            format!(
                "/v1.0/publish/{}{}/{}",
                if route.is_bulk { "bulk/" } else { "" },
                route.pubsub,
                route.topic
            )
        }
        Ok(ApiRoute::Binding { name }) => format!("/v1.0/bindings/{name}"),
        Ok(ApiRoute::Metadata | ApiRoute::MetadataKey { .. }) => "/v1.0/metadata".to_owned(),
        Ok(ApiRoute::Healthz | ApiRoute::HealthzOutbound) => "/v1.0/healthz".to_owned(),
        Ok(ApiRoute::Shutdown) => "/v1.0/shutdown".to_owned(),
        Ok(ApiRoute::Admin(_)) => "Cluster".to_owned(),
        Ok(ApiRoute::Registry) => "Registry".to_owned(),
        Ok(ApiRoute::Ingress(_)) => "Ingress".to_owned(),
        Ok(ApiRoute::Unsupported(_) | ApiRoute::NotFound) | Err(_) => "Refused".to_owned(),
    }
}
