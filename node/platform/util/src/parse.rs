//! Parsers for what users write: `names`, `json`, sizes (`quantity`) and spans of time
//! (`duration`). `location` reads and rewrites the HTTP header of that name.

pub mod duration;
pub mod json;
pub mod location;
pub mod names;
pub mod quantity;
