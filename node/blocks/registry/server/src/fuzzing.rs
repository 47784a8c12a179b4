//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use crate::nacos::envelope::NacosEnvelope;
pub use crate::wire::{decode_request, decode_response, encode_request};
