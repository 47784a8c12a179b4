//! The configuration API over HTTP.

use std::sync::Arc;

use callboard_http::body::Body;
use callboard_http::error::{ApiError, json as json_answer, no_content};
use http::{Response, StatusCode};
use serde_json::{Map, json};

use super::query::QueryParameters;
use super::route::{ConfigurationCall, ConfigurationRoute};
use crate::context::NodeContext;
use crate::operations::configuration;

pub async fn handle(
    node: &Arc<NodeContext>,
    route: ConfigurationRoute,
    query: Option<&str>,
) -> Response<Body> {
    try_handle(node, route, query)
        .await
        .unwrap_or_else(ApiError::into_response)
}

async fn try_handle(
    node: &Arc<NodeContext>,
    ConfigurationRoute { store, call }: ConfigurationRoute,
    query: Option<&str>,
) -> Result<Response<Body>, ApiError> {
    let keys = QueryParameters::all_values(query.unwrap_or_default(), "key")?;
    Ok(match call {
        ConfigurationCall::Get => {
            let items = configuration::get(node, &store, keys).await?;
            let items: Map<_, _> = items
                .iter()
                .map(|(key, item)| (key.clone(), configuration::to_json(item)))
                .collect();
            if items.is_empty() {
                no_content()
            } else {
                json_answer(json!(items).to_string())
            }
        }
        ConfigurationCall::Subscribe => {
            let id = configuration::subscribe_app(node, store, keys).await?;
            json_answer(json!({ "id": id }).to_string())
        }
        ConfigurationCall::Unsubscribe { id } => {
            if configuration::unsubscribe(node, &store, &id) {
                return Ok(json_answer(json!({"ok": true}).to_string()));
            }

            let message = format!("subscription {id} does not exist");
            let mut response = json_answer(json!({"ok": false, "message": message}).to_string());
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            response
        }
    })
}
