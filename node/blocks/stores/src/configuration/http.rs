//! The configuration API over HTTP.

use callboard_handler::query::QueryParameters;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, json as json_answer, no_content};
use http::{Request, Response, StatusCode};
use serde_json::{Map, json};

use super::context::ConfigurationApi;
use super::operations;
use super::route::{ConfigurationCall, ConfigurationRoute};

pub async fn handle(
    api: &ConfigurationApi,
    route: ConfigurationRoute,
    request: Request<Body>,
) -> Response<Body> {
    try_handle(api, route, request.uri().query())
        .await
        .unwrap_or_else(ApiError::into_response)
}

async fn try_handle(
    api: &ConfigurationApi,
    ConfigurationRoute { store, call }: ConfigurationRoute,
    query: Option<&str>,
) -> Result<Response<Body>, ApiError> {
    let keys = QueryParameters::all_values(query.unwrap_or_default(), "key")?;
    Ok(match call {
        ConfigurationCall::Get => {
            let items = operations::get(api, &store, keys).await?;
            let items: Map<_, _> = items
                .iter()
                .map(|(key, item)| (key.clone(), operations::to_json(item)))
                .collect();
            if items.is_empty() {
                no_content()
            } else {
                json_answer(json!(items).to_string())
            }
        }
        ConfigurationCall::Subscribe => {
            let id = operations::subscribe_app(api, store, keys).await?;
            json_answer(json!({ "id": id }).to_string())
        }
        ConfigurationCall::Unsubscribe { id } => {
            if operations::unsubscribe(api, &store, &id) {
                return Ok(json_answer(json!({"ok": true}).to_string()));
            }

            let message = format!("subscription {id} does not exist");
            let mut response = json_answer(json!({"ok": false, "message": message}).to_string());
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            response
        }
    })
}
