//! The secrets API over HTTP.

use std::collections::BTreeMap;

use callboard_http::body::Body;
use callboard_http::error::{ApiError, json};
use http::Response;
use serde::Serialize;

use super::route::SecretRoute;
use crate::context::NodeContext;
use crate::operations::secrets;

pub fn handle(node: &NodeContext, route: &SecretRoute) -> Response<Body> {
    let answer = match &route.name {
        Some(name) => secrets::get(node, &route.store, name).map(|secret| shown(&secret)),
        None => secrets::get_all(node, &route.store).map(|all| shown(&BTreeMap::from_iter(all))),
    };
    answer.unwrap_or_else(ApiError::into_response)
}

fn shown(secrets: &impl Serialize) -> Response<Body> {
    // Maps of texts can always be serialized.
    json(serde_json::to_vec(secrets).unwrap_or_default())
}
