//! The pages of the cluster API's lists: their bounds, and the cursors with which a client
//! continues.

use callboard_admin::parameters::PageLimit;
use callboard_handler::cursor::{decode_cursor, encode_cursor};
use callboard_http::error::ApiError;
use callboard_types::ActorKey;
use callboard_types::bucket::{app_namespace, bucket_namespace, is_bucket_namespace};

use crate::filtered_scan::ResponseBounds;
use crate::owner::reads::ScanPosition;
use crate::protocol::scan::PAGE_BYTES;

/// How many rows are read for one page. If the filter matches few of them, the page ends early with
/// a cursor. So does a page whose rows are large: see [`PAGE_BYTES`].
const MAX_VISITED: usize = 100_000;

/// Returns the bounds of a page with at most `limit` rows.
pub fn bounds(limit: usize) -> ResponseBounds {
    ResponseBounds {
        limit,
        max_bytes: PAGE_BYTES,
        page_size: limit.max(PageLimit::default().0),
        max_visited: MAX_VISITED,
    }
}

/// Encodes a scan position as a cursor. The fourth part says whether the position is in a *bucket*:
/// keys of the state API, which are stored like an actor, under an internal variant of the
/// namespace.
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
///
/// # Errors
///
/// 400 if `after` is not such a cursor.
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
