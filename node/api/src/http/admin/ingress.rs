//! The HTTP ingress for operators: what this node serves, and what a request does there.
//!
//! | request | answer |
//! |---|---|
//! | `GET proxies` | bundles that this node serves, and why others are not served |
//! | `GET proxies/{name}/trace?wait=30` | the steps of the next request that this node gets for the proxy |
//! | `PUT environment` | replaces the cluster's environment file |

use std::sync::Arc;
use std::time::Duration;

use callboard_cluster::operators::OperatorRole;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_ingress_server::Ingress;
use callboard_ingress_server::deployments::USUAL_ENVIRONMENT;
use http::{Request, Response};
use serde_json::json;

use crate::context::NodeContext;
use crate::http::query::QueryParameters;

/// The largest environment file.
const MAX_ENVIRONMENT: u64 = 1 << 20;
/// How long a caller waits for a request, in seconds.
const USUAL_WAIT: u64 = 30;
const LONGEST_WAIT: u64 = 300;

fn ingress(node: &NodeContext) -> Result<&Arc<Ingress>, ApiError> {
    node.ingress.get().ok_or_else(|| ApiError::new(ApiCode::NotFound, "the node is still starting"))
}

pub fn proxies(node: &NodeContext) -> Result<Response<Body>, ApiError> {
    let served = ingress(node)?.served();
    let deployed = served.deployed.iter().map(|bundle| {
        let endpoints = served.table.proxy(&bundle.name).map(|proxy| &*proxy.endpoints).unwrap_or_default();
        let paths: Vec<&str> = endpoints.iter().map(|endpoint| &*endpoint.identity.base_path).collect();
        json!({
            "name": bundle.name, "kind": bundle.kind_name(), "revision": bundle.revision,
            "environment": bundle.environment, "paths": paths, "error": bundle.error,
        })
    });
    let deployed: Vec<_> = deployed.collect();
    let place = &served.environment.settings.name;
    let place = if place.is_empty() { USUAL_ENVIRONMENT } else { place };
    Ok(json_answer(json!({ "port": node.ports.ingress, "environment": place, "proxies": deployed }).to_string()))
}

/// A reader gets no values: any of them may come from a map, also through a cache, a script or an encoding.
pub async fn trace(
    node: &NodeContext,
    name: &str,
    query: &QueryParameters,
    role: Option<OperatorRole>,
) -> Result<Response<Body>, ApiError> {
    let ingress = ingress(node)?;
    if ingress.served().table.proxy(name).is_none() {
        return Err(ApiError::new(
            ApiCode::NotFound,
            format!("this node serves no proxy {name}; --app-id or --address asks another one"),
        ));
    }
    let wait = query.get("wait").map_or(Ok(USUAL_WAIT), str::parse);
    let wait = wait.map_err(|_| ApiError::bad_request("wait is a number of seconds"))?.min(LONGEST_WAIT);
    let next = ingress.traces.next(name);
    let next = next.ok_or_else(|| ApiError::new(ApiCode::Overloaded, "too many callers wait for traces"))?;
    match tokio::time::timeout(Duration::from_secs(wait), next).await {
        Ok(Ok(mut trace)) => {
            if role == Some(OperatorRole::Reader) {
                for step in &mut trace.steps {
                    step.hide_values();
                }
            }
            Ok(json_answer(serde_json::to_string(&trace).unwrap_or_default()))
        }
        Ok(Err(_)) | Err(_) => {
            let text = format!("no request came for {name} within {wait} seconds");
            Err(ApiError::new(ApiCode::NotFound, text))
        }
    }
}

pub async fn set_environment(node: &NodeContext, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let text = request.into_body().collect(MAX_ENVIRONMENT).await;
    let text = text.map_err(|error| ApiError::unread(error, ApiError::body_read))?;
    match ingress(node)?.set_environment(text).await {
        Ok(()) => Ok(no_content()),
        Err(refused) => Ok(refused.into_response()),
    }
}
