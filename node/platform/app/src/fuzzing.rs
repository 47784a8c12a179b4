//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use crate::channel::events::messages::{StreamRequest, parse_response};
