//! Adapts Dapr's HTTP routes for workflows to the operations that gRPC uses too.

use callboard_handler::query::QueryParameters;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, json as json_response};
use callboard_proto::dapr::runtime::{
    GetWorkflowRequest, RaiseEventWorkflowRequest, StartWorkflowRequest,
};
use http::{Request, Response, StatusCode};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::context::WorkflowApi;
use super::operations::runtime;
use super::route::{WorkflowEndpoint, WorkflowRoute};

pub async fn handle(
    api: &WorkflowApi,
    route: WorkflowRoute,
    request: Request<Body>,
) -> Response<Body> {
    try_handle(api, route, request)
        .await
        .unwrap_or_else(ApiError::into_response)
}

async fn try_handle(
    api: &WorkflowApi,
    route: WorkflowRoute,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let (head, body) = request.into_parts();
    let query = QueryParameters::parse(head.uri.query().unwrap_or_default())?;
    let body = body.collect(api.node.config.http.max_body).await;
    let body = body.map_err(|error| ApiError::from_body_error(error, ApiError::body_read))?;

    let app_id = query.get("appID").map(str::to_owned);
    let target = |instance_id| GetWorkflowRequest {
        instance_id,
        app_id: app_id.clone(),
        ..Default::default()
    };

    match route.endpoint {
        WorkflowEndpoint::Get => get(api, target(route.name)).await,
        WorkflowEndpoint::Start => {
            let instance_id = query.get("instanceID").unwrap_or_default().to_owned();
            let workflow_name = route.name;
            let message = StartWorkflowRequest {
                instance_id,
                workflow_name,
                input: body,
                app_id,
                ..Default::default()
            };
            let started = runtime::start(api, &head.headers, message).await?;
            Ok(accepted(&json!({"instanceID": started.instance_id})))
        }
        WorkflowEndpoint::Raise { event_name } => {
            let instance_id = route.name;
            let message = RaiseEventWorkflowRequest {
                instance_id,
                event_name,
                event_data: body,
                app_id,
                ..Default::default()
            };
            runtime::raise(api, message)
                .await
                .map(|()| accepted(&json!({})))
        }
        WorkflowEndpoint::Control(control) => {
            if !body.is_empty() {
                serde_json::from_slice::<IgnoredAny>(&body).map_err(ApiError::malformed)?;
            }
            runtime::control(api, control, target(route.name))
                .await
                .map(|()| accepted(&json!({})))
        }
    }
}

async fn get(api: &WorkflowApi, request: GetWorkflowRequest) -> Result<Response<Body>, ApiError> {
    let found = runtime::get(api, request).await?;
    let created = found
        .created_at
        .ok_or_else(|| runtime::not_found(&found.instance_id))?;

    let mut body = json!({
        "instanceID": found.instance_id,
        "workflowName": found.workflow_name,
        "createdAt": created.to_string(),
        "lastUpdatedAt": found.last_updated_at.unwrap_or(created).to_string(),
        "runtimeStatus": found.runtime_status,
    });
    if !found.properties.is_empty() {
        body["properties"] = Value::from_iter(found.properties);
    }
    Ok(json_response(body.to_string()))
}

fn accepted(body: &Value) -> Response<Body> {
    let mut response = json_response(body.to_string());
    *response.status_mut() = StatusCode::ACCEPTED;
    response
}
