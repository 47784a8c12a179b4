//! The pages of lists: their bounds, and the cursors with which a client continues.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_actors::owner::reads::ScanPosition;
use callboard_actors::protocol::scan::PAGE_BYTES;
use callboard_admin::parameters::PageLimit;
use callboard_http::error::ApiError;
use callboard_types::ActorKey;
use callboard_types::bucket::{is_of_buckets, namespace_of, namespace_of_apps};

use crate::filtered_scan::AnswerBounds;

/// How many rows are read for one page. If the filter matches few of them, the page ends early with
/// a cursor. So does a page whose rows are large: see [`PAGE_BYTES`].
const MAX_VISITED: usize = 100_000;

pub fn bounds(limit: usize) -> AnswerBounds {
    AnswerBounds {
        limit,
        bytes: PAGE_BYTES,
        page: limit.max(PageLimit::default().0),
        visited: MAX_VISITED,
    }
}

/// Writes a position in a listing as a JSON array in base64url (RFC 4648, section 5), which a URL
/// need not escape.
pub fn cursor(parts: &[&str]) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::Value::from(parts).to_string())
}

/// Reads the cursor in `after`, which must have `N` parts.
///
/// # Errors
///
/// 400 if [`cursor`] has not made it, or has made it from another number of parts.
pub fn cursor_parts<const N: usize>(after: Option<&str>) -> Result<Option<[String; N]>, ApiError> {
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

/// The opposite of [`cursor_parts`].
pub fn cursor_of<const N: usize>(parts: [String; N]) -> String {
    cursor(&parts.each_ref().map(String::as_str))
}

/// The cursor for a position. The fourth part says whether it is in a bucket of the state API.
pub fn cursor_at((actor, key): &ScanPosition) -> String {
    let is_of_store = is_of_buckets(&actor.namespace) && !actor.is_companion();
    let kind = if is_of_store { "store" } else { "actor" };
    let namespace = if is_of_store {
        namespace_of_apps(&actor.namespace)
    } else {
        &actor.namespace
    };
    cursor(&[
        &*actor.actor_type,
        &*actor.actor_id,
        key.as_str(),
        kind,
        namespace,
    ])
}

/// The opposite of [`cursor_at`].
pub fn position_after(after: Option<&str>) -> Result<Option<ScanPosition>, ApiError> {
    let Some([actor_type, id, key, kind, namespace]) = cursor_parts::<5>(after)? else {
        return Ok(None);
    };
    let namespace = if kind == "store" {
        namespace_of(&namespace)
    } else {
        namespace
    };
    Ok(Some((ActorKey::new(namespace, actor_type, id), key)))
}
