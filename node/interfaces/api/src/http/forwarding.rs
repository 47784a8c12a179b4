//! Lists the HTTP routes that may be forwarded to a daprd. Those of actors, workflows and jobs
//! never are.

use callboard_forwarding::{ComponentAccess, DaprForwarder};
use callboard_handler::HandlerFuture;
use callboard_http::body::Body;
use callboard_http::escaping::{clean, path_unescape};
use callboard_invoke::target::{self, RequestedTarget};
use callboard_stores::locks::LockRoute;
use callboard_stores::state::StateCall;
use http::Request;

use super::route::ApiRoute;
use crate::apis::BlockRoute;

/// Takes and forwards `request` if it names a forwarded Component or app.
pub fn try_forward<'a>(
    forwarder: &'a DaprForwarder,
    route: &ApiRoute,
    request: &mut Request<Body>,
) -> Option<HandlerFuture<'a>> {
    let path = request.uri().path();
    if *route == ApiRoute::Invoke
        && let Ok(RequestedTarget::Call { target, method }) = target::find(path, request.headers())
        && forwarder.has_app(&target)
    {
        return Some(forwarder.invoke_app(target, &method, std::mem::take(request)));
    }

    let (name, access) = component_access(route, path)?;
    forwarder
        .has_component(&name)
        .then(|| forwarder.call_component(name, access, std::mem::take(request)))
}

/// Returns the Component that a request names, and what the request does with it.
fn component_access(route: &ApiRoute, path: &str) -> Option<(String, ComponentAccess)> {
    if let ApiRoute::Unsupported(_) = route {
        // These paths begin with `/{version}/{api}/{name}`.
        let path = clean(path);
        let name = path_unescape(path.split('/').nth(3)?).ok()?;
        return Some((name.into_owned(), ComponentAccess::Other));
    }
    let ApiRoute::Block(route) = route else {
        return None;
    };

    let (name, access) = match route {
        BlockRoute::Actor(_)
        | BlockRoute::Workflow(_)
        | BlockRoute::Job(_)
        | BlockRoute::Lock(LockRoute::Prolong { .. }) => return None,
        BlockRoute::Pubsub(route) => (&route.pubsub, ComponentAccess::Publish(route.topic.clone())),
        BlockRoute::Secret(route) => match &route.name {
            Some(name) => (&route.store, ComponentAccess::Secret(name.clone())),
            None => (&route.store, ComponentAccess::AllSecrets),
        },
        BlockRoute::State(route) if route.call == StateCall::Transact => {
            (&route.store, ComponentAccess::Transaction)
        }
        BlockRoute::State(route) => (&route.store, ComponentAccess::Other),
        BlockRoute::Binding(route) => (&route.name, ComponentAccess::Other),
        BlockRoute::Configuration(route) => (&route.store, ComponentAccess::Other),
        BlockRoute::Lock(LockRoute::Lock { store } | LockRoute::Unlock { store }) => {
            (store, ComponentAccess::Other)
        }
    };
    Some((name.clone(), access))
}
