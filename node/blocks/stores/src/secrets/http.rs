//! The secrets API over HTTP.

use std::collections::BTreeMap;

use callboard_http::body::Body;
use callboard_http::error::{ApiError, json};
use http::Response;
use serde::Serialize;

use super::query::QueryParameters;
use super::route::SecretRoute;
use crate::context::NodeContext;
use crate::operations::secrets;

pub async fn handle(
    node: &NodeContext,
    route: &SecretRoute,
    query: Option<&str>,
) -> Result<Response<Body>, ApiError> {
    let query = QueryParameters::parse(query.unwrap_or_default())?;
    let namespace = query.get("metadata.namespace");
    match &route.name {
        Some(name) => secrets::get(node, &route.store, name, namespace)
            .await
            .map(|secret| json_response(&secret)),
        None => secrets::get_all(node, &route.store, namespace)
            .await
            .map(|all| json_response(&BTreeMap::from_iter(all))),
    }
}

fn json_response(secrets: &impl Serialize) -> Response<Body> {
    // Maps of texts can always be serialized.
    json(serde_json::to_vec(secrets).unwrap_or_default())
}
