//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use crate::external::{ExternalClient, join_url, resolve};
pub use crate::headers::{filter_request, filter_response, is_hop_by_hop, wants_events};
