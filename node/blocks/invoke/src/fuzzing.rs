//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use crate::external::{ExternalClient, joined, resolve};
pub use crate::headers::{is_hop_by_hop, towards_app, towards_caller, wants_events};
