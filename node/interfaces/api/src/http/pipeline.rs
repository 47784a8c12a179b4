//! Runs the user's middleware (`spec.httpPipeline` of the Dapr Configuration), such as bearer
//! checks and route aliases, for requests of the HTTP API.
//!
//! As in Dapr, it also runs for health checks. It does not run for the routes of operators, who
//! have their own token in `Authorization`.

use std::convert::Infallible;
use std::net::IpAddr;

use callboard_handler::path::RouteError;
use callboard_http::body::Body;
use callboard_invoke::target;
use callboard_resources::ResourcePart;
use callboard_resources::middleware::{PipelineRun, run_pipeline};
use http::request::Parts;
use http::{Request, Response};

use super::route::{self, ApiRoute};
use crate::admission::RequestAdmission;

/// Starts the pipeline for a request, and replaces the path by its alias.
///
/// Call this before any decision that depends on the path. Returns `None` if there is nothing to
/// check.
pub fn begin(
    admission: &RequestAdmission,
    head: &mut Parts,
    client: IpAddr,
) -> Option<PipelineRun> {
    let resources = admission
        .resources
        .current_with(ResourcePart::ApiPipeline)?;
    let routed = route::route(&head.method, head.uri.path());

    // With the name of an app, such a path is an invocation.
    let is_operator_route = matches!(routed, Ok(ApiRoute::Admin(_) | ApiRoute::Ingress(_)))
        && !target::names_app(&head.headers);
    // Operators get tokens only when the node starts. If a bearer check is configured later, their
    // routes have no token, so the pipeline must guard them too.
    let is_unguarded = || {
        resources.api_pipeline.requires_token()
            && admission.tokens.operator_secret.borrow().is_none()
    };
    if is_operator_route && !is_unguarded() {
        return None;
    }

    Some(resources.api_pipeline.begin(&mut head.uri, Some(client)))
}

/// Calls `dispatch`, unless a check of the pipeline refuses the request.
pub async fn finish<F>(
    run: Option<PipelineRun>,
    routed: Result<ApiRoute, RouteError>,
    request: Request<Body>,
    dispatch: impl FnOnce(Result<ApiRoute, RouteError>, Request<Body>) -> F,
) -> Response<Body>
where
    F: Future<Output = Response<Body>>,
{
    let next = |request: Request<Body>| async move {
        Ok::<_, Infallible>(dispatch(routed, request).await)
    };
    let Ok(response) = run_pipeline(run, request, Body::full, next).await;
    response
}
