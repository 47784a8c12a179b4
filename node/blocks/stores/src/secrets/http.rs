//! The secrets API over HTTP.

use std::collections::BTreeMap;

use callboard_handler::query::QueryParameters;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, json};
use http::{Request, Response};
use serde::Serialize;

use super::context::SecretApi;
use super::operations;
use super::route::SecretRoute;

pub async fn handle(api: &SecretApi, route: SecretRoute, request: Request<Body>) -> Response<Body> {
    try_handle(api, &route, request.uri().query())
        .await
        .unwrap_or_else(ApiError::into_response)
}

async fn try_handle(
    api: &SecretApi,
    route: &SecretRoute,
    query: Option<&str>,
) -> Result<Response<Body>, ApiError> {
    let query = QueryParameters::parse(query.unwrap_or_default())?;
    let namespace = query.get("metadata.namespace");
    match &route.name {
        Some(name) => operations::get(api, &route.store, name, namespace)
            .await
            .map(|secret| json_response(&secret)),
        None => operations::get_all(api, &route.store, namespace)
            .await
            .map(|all| json_response(&BTreeMap::from_iter(all))),
    }
}

fn json_response(secrets: &impl Serialize) -> Response<Body> {
    // Maps of texts can always be serialized.
    json(serde_json::to_vec(secrets).unwrap_or_default())
}
