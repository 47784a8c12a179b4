//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use crate::http::admin::pages::{cursor_from_parts, decode_cursor};
pub use crate::http::query::QueryParameters;
pub use crate::http::route::route;
pub use crate::http::state::items::{parse_bulk_get, parse_items, parse_transaction};
pub use crate::operations::actors::transaction::parse_operations;
