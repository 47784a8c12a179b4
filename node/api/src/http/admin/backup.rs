//! `POST /cluster/v1/backup/{cut,rows,changes}`: the calls of [`BackupSource`], for `callboard backup`. Requests and
//! answers are its types as JSON.
//!
//! | status | error |
//! |---|---|
//! | 400 | [`SourceError::Refused`] |
//! | 409 | [`SourceError::ChangesLost`] |
//! | 503 | [`SourceError::Unavailable`] |

use std::time::Duration;

use callboard_backup::source::{BackupSource, BaseScan, ChangeRange, SourceError};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer};
use http::{Request, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::context::NodeContext;

/// The largest request. Its cursor has the longest key of a row.
const MAX_REQUEST: u64 = 1 << 20;

pub async fn cut(node: &NodeContext) -> Result<Response<Body>, ApiError> {
    answer(node.backup_source.cut().await).await
}

pub async fn rows(node: &NodeContext, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let scan: BaseScan = read(request).await?;
    answer(node.backup_source.scan(&scan).await).await
}

pub async fn changes(node: &NodeContext, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let range: ChangeRange = read(request).await?;
    answer(node.backup_source.changes(&range).await).await
}

async fn read<T: DeserializeOwned>(request: Request<Body>) -> Result<T, ApiError> {
    let body = request.into_body().collect(MAX_REQUEST).await;
    let body = body.map_err(|error| ApiError::unread(error, ApiError::body_read))?;
    serde_json::from_slice(&body).map_err(ApiError::bad_request)
}

/// Encodes on a blocking thread. A page has thousands of rows, and calls of actors must not wait for them.
async fn answer<T: Serialize + Send + 'static>(found: Result<T, SourceError>) -> Result<Response<Body>, ApiError> {
    let found = found.map_err(api_error)?;
    let json = tokio::task::spawn_blocking(move || serde_json::to_vec(&found)).await;
    let json = json.map_err(|error| api_error(SourceError::Unavailable(error.to_string())))?;
    Ok(json_answer(json.map_err(ApiError::bad_request)?))
}

fn api_error(error: SourceError) -> ApiError {
    match error {
        SourceError::Unavailable(why) => ApiError::new(ApiCode::Unavailable, why).retry_after(Duration::from_secs(1)),
        SourceError::ChangesLost => ApiError::new(ApiCode::Conflict, SourceError::ChangesLost.to_string()),
        SourceError::Refused(why) => ApiError::bad_request(why),
    }
}
