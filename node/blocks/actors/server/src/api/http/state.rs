//! The HTTP handlers for the state of an actor: saving a transaction, and reading one key.

use callboard_base::clock;
use callboard_handler::headers::TTL_EXPIRE_TIME;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, json, no_content};
use callboard_types::ActorKey;
use http::header::HeaderValue;
use http::{Request, Response};

use super::{read_body, write_source};
use crate::api::context::ActorApi;
use crate::api::operations::{self, transaction};

pub async fn save(
    api: &ActorApi,
    actor: &ActorKey,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let source = write_source(&request);
    let body = read_body(api, request).await?;

    let now = clock::wall();
    let ops = match transaction::parse_operations(&body, now) {
        Err(error) if error.is_malformed() => return Err(ApiError::malformed(error)),
        ops => ops,
    };

    operations::state::save(api, actor, source, ops, now)
        .await
        .map(|()| no_content())
}

pub async fn get(api: &ActorApi, actor: &ActorKey, key: &str) -> Result<Response<Body>, ApiError> {
    let Some(value) = operations::state::get(api, actor, key).await? else {
        return Ok(no_content());
    };

    let expires =
        operations::state::expiry(&value).and_then(|expires| HeaderValue::try_from(expires).ok());
    let mut response = json(value.value);
    if let Some(expires) = expires {
        response.headers_mut().insert(TTL_EXPIRE_TIME, expires);
    }
    Ok(response)
}
