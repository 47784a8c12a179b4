//! How answers show stored bytes.

/// How much of a value or a response is shown.
const MAX_PREVIEW_BYTES: usize = 64 << 10;

/// The beginning of some bytes as text, and whether that text differs from them.
pub fn preview(bytes: &[u8]) -> (String, bool) {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_PREVIEW_BYTES)]).into_owned();
    let is_partial = text.as_bytes() != bytes;
    (text, is_partial)
}
