//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use crate::http::admin::pages::{cursor_of, cursor_parts};
pub use crate::http::query::QueryParameters;
pub use crate::http::route::route;
pub use crate::http::state::items::{bulk, items, transaction};
pub use crate::operations::actors::transaction::operations;
