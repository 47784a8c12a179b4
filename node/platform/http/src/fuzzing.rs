//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use crate::server::upgrade::{
    FRAME_HEAD, MAX_FRAME_SIZE, encode_frames, offers_h2c, opening_length,
};
