//! Parsers for what users write: names, JSON, sizes and spans of time.

pub mod duration;
pub mod json;
pub mod location;
pub mod names;
pub mod quantity;
