//! Parsers for what users write: `names`, `json`, sizes (`quantity`) and spans of time
//! (`duration`). `location` reads and rewrites the HTTP header of that name.

pub mod duration;
pub mod json;
pub mod location;
pub mod names;
pub mod quantity;

/// Whether any byte matches, like [`Iterator::any`]. It does not stop at the first match, so the
/// compiler can test many bytes at a time. Use it where a match is rare.
#[inline]
pub fn any_byte(bytes: &[u8], matches: impl Fn(u8) -> bool) -> bool {
    bytes
        .iter()
        .fold(false, |found, byte| found | matches(*byte))
}
