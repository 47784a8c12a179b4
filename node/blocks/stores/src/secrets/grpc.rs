//! The secrets API over gRPC.

use callboard_handler::UnaryCall;
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_proto::dapr::runtime::{
    GetBulkSecretRequest, GetBulkSecretResponse, GetSecretRequest, GetSecretResponse,
    SecretResponse,
};
use callboard_resources::SecretTexts;
use http::Response;

use super::context::SecretApi;
use super::operations;
use super::route::SecretRpc;
use crate::store_call;

/// Calls the handler of `method`.
pub async fn dispatch(api: &SecretApi, method: SecretRpc, call: UnaryCall<'_>) -> Response<Body> {
    let UnaryCall {
        head,
        message,
        span,
    } = call;
    let limit = api.node.config.http.max_body;
    let span = (span, head.uri.path());

    match method {
        SecretRpc::GetSecret => {
            store_call::handle(span, limit, message, |request| get(api, request)).await
        }
        SecretRpc::GetBulkSecret => {
            store_call::handle(span, limit, message, |request| get_bulk(api, request)).await
        }
    }
}

async fn get(api: &SecretApi, request: GetSecretRequest) -> Result<GetSecretResponse, ApiError> {
    let namespace = request.metadata.get("namespace").map(String::as_str);
    let secret = operations::get(api, &request.store_name, &request.key, namespace).await?;
    Ok(GetSecretResponse {
        data: secret.into_iter().collect(),
    })
}

async fn get_bulk(
    api: &SecretApi,
    request: GetBulkSecretRequest,
) -> Result<GetBulkSecretResponse, ApiError> {
    let namespace = request.metadata.get("namespace").map(String::as_str);
    let all = operations::get_all(api, &request.store_name, namespace).await?;
    let to_entry = |(name, secret): (String, SecretTexts)| {
        (
            name,
            SecretResponse {
                secrets: secret.into_iter().collect(),
            },
        )
    };

    Ok(GetBulkSecretResponse {
        data: all.into_iter().map(to_entry).collect(),
    })
}
