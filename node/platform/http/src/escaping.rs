//! Percent-encoding and decoding of URLs, and path normalization.
//!
//! Source: RFC 3986, section 2.1 (escapes) and section 5.2.4 (`.` and `..`).

use std::borrow::Cow;

use callboard_util::parse::any_byte;

/// Why a text cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnescapeError {
    /// A `%` is not followed by two hexadecimal digits. Holds the `%` and up to two bytes after it.
    #[error("invalid URL escape \"{0}\"")]
    Escape(String),
    /// The decoded bytes are not UTF-8. Holds the text before decoding.
    #[error("invalid UTF-8 in \"{0}\"")]
    Utf8(String),
}

/// Decodes a query component, in which `%XX` is a byte and `+` is a space.
///
/// # Errors
///
/// An escape is malformed, or the result is not UTF-8.
pub fn query_unescape(text: &str) -> Result<Cow<'_, str>, UnescapeError> {
    unescape(text, PlusMeaning::Space)
}

/// Decodes a path component, in which `+` is a literal plus.
///
/// # Errors
///
/// An escape is malformed, or the result is not UTF-8.
pub fn path_unescape(text: &str) -> Result<Cow<'_, str>, UnescapeError> {
    unescape(text, PlusMeaning::Literal)
}

fn unescape(text: &str, plus: PlusMeaning) -> Result<Cow<'_, str>, UnescapeError> {
    let needs_decoding = any_byte(text.as_bytes(), |byte| {
        byte == b'%' || (byte == b'+' && plus == PlusMeaning::Space)
    });
    if !needs_decoding {
        return Ok(Cow::Borrowed(text));
    }

    let bytes = percent_decode(text.as_bytes(), plus)?;
    match String::from_utf8(bytes) {
        Ok(text) => Ok(Cow::Owned(text)),
        Err(_) => Err(UnescapeError::Utf8(text.to_owned())),
    }
}

/// The meaning of `+`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlusMeaning {
    /// A space, as in a query.
    Space,
    /// A literal plus, as in a path.
    Literal,
}

/// Decodes `%XX`. Refuses malformed escapes; the error quotes them.
///
/// # Errors
///
/// [`UnescapeError::Escape`] for the first malformed escape.
pub fn percent_decode(text: &[u8], plus: PlusMeaning) -> Result<Vec<u8>, UnescapeError> {
    // Validate first: `percent_encoding` accepts malformed escapes, but Go, and so Dapr, refuses
    // them.
    let first_malformed =
        (0..text.len()).find(|&index| text[index] == b'%' && !starts_with_escape(&text[index..]));
    if let Some(start) = first_malformed {
        let escape = &text[start..text.len().min(start + 3)];
        return Err(UnescapeError::Escape(
            String::from_utf8_lossy(escape).into_owned(),
        ));
    }

    let text: Cow<'_, [u8]> = match plus {
        PlusMeaning::Space => text
            .iter()
            .map(|&byte| if byte == b'+' { b' ' } else { byte })
            .collect(),
        PlusMeaning::Literal => Cow::Borrowed(text),
    };
    let decoded: Cow<'_, [u8]> = percent_encoding::percent_decode(&text).into();
    Ok(decoded.into_owned())
}

/// Escapes those bytes of a request target (path and query) that Go accepts but [`http::Uri`]
/// refuses: `<`, `>`, a backtick in the path, `"` in the query, and bytes that are not UTF-8. All
/// other bytes stay as they are.
pub fn escape_target(target: &[u8]) -> String {
    let mut escaped = String::with_capacity(target.len());
    let mut is_query = false;
    for chunk in target.utf8_chunks() {
        for character in chunk.valid().chars() {
            is_query |= character == '?';
            match character {
                '<' => escaped.push_str("%3C"),
                '>' => escaped.push_str("%3E"),
                '"' if is_query => escaped.push_str("%22"),
                '`' if !is_query => escaped.push_str("%60"),
                _ => escaped.push(character),
            }
        }

        escaped.extend(
            chunk
                .invalid()
                .iter()
                .copied()
                .map(percent_encoding::percent_encode_byte),
        );
    }
    escaped
}

/// Whether [`escape_target`] may escape this byte, depending on its position.
pub(crate) fn may_need_escape(byte: u8) -> bool {
    matches!(byte, b'<' | b'>' | b'"' | b'`' | 0x80..)
}

/// Whether the text begins with `%` and two hexadecimal digits.
pub fn starts_with_escape(text: &[u8]) -> bool {
    matches!(text, [b'%', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit())
}

/// Cleans an absolute path: one slash between segments, no `.` or `..`. Keeps a trailing slash.
/// Does not copy a clean path.
pub fn clean(path: &str) -> Cow<'_, str> {
    if path.starts_with('/') && !path.contains("//") && !path.contains("/.") {
        return Cow::Borrowed(path);
    }

    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            name => segments.push(name),
        }
    }

    let mut cleaned = String::with_capacity(path.len() + 1);
    for segment in &segments {
        cleaned.push('/');
        cleaned.push_str(segment);
    }
    if cleaned.is_empty() || path.ends_with('/') {
        cleaned.push('/');
    }
    Cow::Owned(cleaned)
}

/// Whether the target of an invocation is a URL, not the name of an app.
pub fn is_url(target: &str) -> bool {
    target.starts_with("http://") || target.starts_with("https://")
}
