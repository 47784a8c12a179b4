//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use crate::external::{ExternalClient, join_url, resolve_location};
pub use crate::headers::wants_events;
