//! How answers show times and stored bytes.

use callboard_types::Timestamp;

/// How much of a value or an answer is shown.
const SHOWN_BYTES: usize = 64 << 10;

pub fn rfc3339(at: Timestamp) -> String {
    chrono::DateTime::from_timestamp_micros(at.as_micros())
        .map_or_else(|| "beyond the calendar".to_owned(), |at| at.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
}

/// The beginning of some bytes as text, and whether that text differs from them.
pub fn shown(bytes: &[u8]) -> (String, bool) {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN_BYTES)]).into_owned();
    let is_partial = text.as_bytes() != bytes;
    (text, is_partial)
}
