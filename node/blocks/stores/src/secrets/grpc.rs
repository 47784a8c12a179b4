//! The secrets API over gRPC.

use callboard_http::error::ApiError;
use callboard_proto::dapr::runtime::{
    GetBulkSecretRequest, GetBulkSecretResponse, GetSecretRequest, GetSecretResponse,
    SecretResponse,
};
use callboard_resources::SecretTexts;

use crate::context::NodeContext;
use crate::operations::secrets;

pub async fn get(
    node: &NodeContext,
    request: GetSecretRequest,
) -> Result<GetSecretResponse, ApiError> {
    let namespace = request.metadata.get("namespace").map(String::as_str);
    let secret = secrets::get(node, &request.store_name, &request.key, namespace).await?;
    Ok(GetSecretResponse {
        data: secret.into_iter().collect(),
    })
}

pub async fn get_bulk(
    node: &NodeContext,
    request: GetBulkSecretRequest,
) -> Result<GetBulkSecretResponse, ApiError> {
    let namespace = request.metadata.get("namespace").map(String::as_str);
    let all = secrets::get_all(node, &request.store_name, namespace).await?;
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
