//! The cursors with which a client continues a listing.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_http::error::ApiError;

/// Writes a position in a listing as a JSON array in base64url (RFC 4648, section 5), which a URL
/// need not escape.
pub fn encode_cursor(parts: &[&str]) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::Value::from(parts).to_string())
}

/// Reads the cursor in `after`, which must have `N` parts.
///
/// # Errors
///
/// 400 if `encode_cursor` has not made it, or has made it from a different number of parts.
pub fn decode_cursor<const N: usize>(after: Option<&str>) -> Result<Option<[String; N]>, ApiError> {
    let Some(text) = after else { return Ok(None) };
    let json = URL_SAFE_NO_PAD.decode(text).map_err(|_| invalid_cursor())?;
    let parts: Vec<String> = serde_json::from_slice(&json).map_err(|_| invalid_cursor())?;
    <[String; N]>::try_from(parts)
        .map(Some)
        .map_err(|_| invalid_cursor())
}

/// Returns the 400 error for a cursor that does not belong to the listing.
pub fn invalid_cursor() -> ApiError {
    ApiError::bad_request("after is not a cursor of this listing")
}

/// Encodes owned parts as a cursor. This is the inverse of `decode_cursor`.
pub fn cursor_from_parts<const N: usize>(parts: [String; N]) -> String {
    encode_cursor(&parts.each_ref().map(String::as_str))
}
