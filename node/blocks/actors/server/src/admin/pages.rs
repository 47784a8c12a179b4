//! The pages of lists: their bounds, and the cursors with which a client continues.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_actors::owner::reads::ScanPosition;
use callboard_actors::protocol::scan::PAGE_BYTES;
use callboard_admin::parameters::PageLimit;
use callboard_http::error::ApiError;
use callboard_types::ActorKey;
use callboard_types::bucket::{app_namespace, bucket_namespace, is_bucket_namespace};

use crate::filtered_scan::ResponseBounds;

/// How many rows are read for one page. If the filter matches few of them, the page ends early with
/// a cursor. So does a page whose rows are large: see [`PAGE_BYTES`].
const MAX_VISITED: usize = 100_000;

pub fn bounds(limit: usize) -> ResponseBounds {
    ResponseBounds {
        limit,
        max_bytes: PAGE_BYTES,
        page_size: limit.max(PageLimit::default().0),
        max_visited: MAX_VISITED,
    }
}

/// Writes a position in a listing as a JSON array in base64url (RFC 4648, section 5), which a URL
/// need not escape.
pub fn encode_cursor(parts: &[&str]) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::Value::from(parts).to_string())
}

/// Reads the cursor in `after`, which must have `N` parts.
///
/// # Errors
///
/// 400 if `encode_cursor` has not made it, or has made it from a different number of parts.
pub fn decode_cursor<const N: usize>(after: Option<&str>) -> Result<Option<[String; N]>, ApiError> {
    let Some(text) = after else { return Ok(None) };
    let json = URL_SAFE_NO_PAD.decode(text).map_err(|_| invalid_cursor())?;
    let parts: Vec<String> = serde_json::from_slice(&json).map_err(|_| invalid_cursor())?;
    <[String; N]>::try_from(parts)
        .map(Some)
        .map_err(|_| invalid_cursor())
}

pub fn invalid_cursor() -> ApiError {
    ApiError::bad_request("after is not a cursor of this listing")
}

/// Encodes owned parts as a cursor. This is the inverse of `decode_cursor`.
pub fn cursor_from_parts<const N: usize>(parts: [String; N]) -> String {
    encode_cursor(&parts.each_ref().map(String::as_str))
}

/// Encodes a scan position as a cursor. The fourth part says whether it is in a bucket of the state
/// API.
pub fn encode_position((actor, key): &ScanPosition) -> String {
    let is_in_store = is_bucket_namespace(&actor.namespace) && !actor.is_companion();
    let kind = if is_in_store { "store" } else { "actor" };
    let namespace = if is_in_store {
        app_namespace(&actor.namespace)
    } else {
        &actor.namespace
    };

    encode_cursor(&[
        &*actor.actor_type,
        &*actor.actor_id,
        key.as_str(),
        kind,
        namespace,
    ])
}

/// Decodes a cursor that `encode_position` has created.
pub fn decode_position(after: Option<&str>) -> Result<Option<ScanPosition>, ApiError> {
    let Some([actor_type, id, key, kind, namespace]) = decode_cursor::<5>(after)? else {
        return Ok(None);
    };
    let namespace = if kind == "store" {
        bucket_namespace(&namespace)
    } else {
        namespace
    };
    Ok(Some((ActorKey::new(namespace, actor_type, id), key)))
}
