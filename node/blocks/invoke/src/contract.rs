//! Lets the registry fetch the contract (the API description) of this node's app. Also serves it to
//! clients of ServiceComb's Java Chassis 3, which ask an instance for its health and contract
//! before they call it.

use std::sync::Arc;

use callboard_app::RouteAccess;
use callboard_http::body::Body;
use callboard_http::error::{json, text};
use callboard_registry_core::contract::ContractDocument;
use callboard_registry_server::{OwnAppCall, ServiceRegistry};
use futures_util::FutureExt;
use http::{Method, Request, Response, StatusCode, Uri};

use super::ServiceInvoker;
use super::local::LocalApp;

/// The health path of Java Chassis, which calls an instance only while this returns `true` for its
/// id.
const CHASSIS_HEALTH: &str = "/scb/management/health";
const NO_CONTRACT: &str = "the app tells no OpenAPI document at /v3/api-docs or /openapi.json: \
                           name one with --app-contract";

impl ServiceInvoker {
    /// Returns the callback through which the registry calls this node's app.
    ///
    /// Every client of the registry may see the result, so the access list treats the caller as
    /// anonymous.
    pub fn own_app_call(&self) -> OwnAppCall {
        // The invoker holds the registry, so the registry gets only a weak reference, which avoids
        // a cycle.
        let inner = Arc::downgrade(&self.inner);
        let origin = self.origin;

        Box::new(move |request: Request<Body>| {
            let invoker = inner
                .upgrade()
                .map(|inner| ServiceInvoker { inner, origin });
            let call = async move {
                let invoker = invoker?;
                call_app(invoker.local_app(), request).await
            };
            call.boxed()
        })
    }
}

async fn call_app(app: &LocalApp, request: Request<Body>) -> Option<Response<Body>> {
    if app.speaks_grpc || app.denial_reason(&request).is_some() {
        return Some(text(
            StatusCode::FORBIDDEN,
            "the registry may not call the app",
        ));
    }
    app.receive(RouteAccess::All, request).await.ok()
}

/// Handles the requests with which Java Chassis 3 prepares to call an instance. Returns `None` for
/// any other request.
pub(super) async fn handle_chassis_request(
    registry: &ServiceRegistry,
    app: &LocalApp,
    method: &Method,
    uri: &Uri,
) -> Option<Response<Body>> {
    if uri.path() == CHASSIS_HEALTH && *method == Method::GET {
        let mut query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let instance_id = query.find_map(|(name, value)| (name == "instanceId").then_some(value));
        let is_healthy = app.channel.watch().borrow().healthy;
        let is_callable =
            is_healthy && instance_id.as_deref() == Some(registry.own_instance_id().as_str());
        return Some(json(is_callable.to_string()));
    }

    let (verb, path) = ContractDocument::ChassisSchemas.request();
    if uri.path() != path || *method != verb {
        return None;
    }

    // Boxed, because the future is large and rare.
    Some(match Box::pin(registry.chassis_contracts()).await {
        Some(contracts) => json(contracts),
        None => text(StatusCode::NOT_FOUND, NO_CONTRACT),
    })
}
