//! Previews of stored bytes in responses.

/// The maximum size of the preview of a value or a response.
const MAX_PREVIEW_BYTES: usize = 64 << 10;

/// Returns the beginning of `bytes` as text, and whether that text differs from `bytes`.
pub fn preview(bytes: &[u8]) -> (String, bool) {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_PREVIEW_BYTES)]).into_owned();
    let is_partial = text.as_bytes() != bytes;
    (text, is_partial)
}
