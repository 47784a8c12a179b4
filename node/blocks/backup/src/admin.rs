//! Offers the calls of [`BackupSource`] over the cluster API, so that `callboard backup` can read a
//! running cluster. Requests and responses are its types as JSON.
//!
//! | status | error |
//! |---|---|
//! | 400 | [`SourceError::Refused`] |
//! | 409 | [`SourceError::ChangesLost`] |
//! | 503 | [`SourceError::Unavailable`] |

use callboard_admin::body::RawJson;
use callboard_admin::requests::{CutBackup, ReadBackupChanges, ReadBackupRows};
use callboard_handler::errors::{try_later, unencodable};
use callboard_http::error::{ApiCode, ApiError};
use serde::Serialize;

use crate::capture::ClusterSource;
use crate::source::{BackupSource, BaseScan, ChangeRange, SourceError};

/// Makes a cut: a consistent set of positions in all logs of the cluster.
///
/// # Errors
///
/// The source fails with a [`SourceError`].
pub async fn cut(source: &ClusterSource, _: CutBackup) -> Result<RawJson, ApiError> {
    encode_response(source.cut().await).await
}

/// Reads a page of rows for a base, the full scan with which a backup begins.
///
/// # Errors
///
/// The body is not a [`BaseScan`], or the source fails with a [`SourceError`].
pub async fn rows(
    source: &ClusterSource,
    _: ReadBackupRows,
    body: RawJson,
) -> Result<RawJson, ApiError> {
    let scan: BaseScan = body.parse().map_err(ApiError::bad_request)?;
    encode_response(source.scan(&scan).await).await
}

/// Reads a page of changes.
///
/// # Errors
///
/// The body is not a [`ChangeRange`], or the source fails with a [`SourceError`].
pub async fn changes(
    source: &ClusterSource,
    _: ReadBackupChanges,
    body: RawJson,
) -> Result<RawJson, ApiError> {
    let range: ChangeRange = body.parse().map_err(ApiError::bad_request)?;
    encode_response(source.changes(&range).await).await
}

/// Encodes a result as JSON on a blocking thread. A page has thousands of rows, and calls of actors
/// must not wait for them.
async fn encode_response<T: Serialize + Send + 'static>(
    result: Result<T, SourceError>,
) -> Result<RawJson, ApiError> {
    let value = result.map_err(api_error)?;
    let json = callboard_base::blocking::spawn_blocking(move || RawJson::from_value(&value)).await;
    json.map_err(try_later)?.map_err(unencodable)
}

fn api_error(error: SourceError) -> ApiError {
    match error {
        SourceError::Unavailable(reason) => try_later(reason),
        SourceError::ChangesLost => {
            ApiError::new(ApiCode::Conflict, SourceError::ChangesLost.to_string())
        }
        SourceError::Refused(reason) => ApiError::bad_request(reason),
    }
}
