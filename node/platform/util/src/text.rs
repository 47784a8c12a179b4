//! Reads the bytes of a user's file as text. No byte that counts is ever replaced or dropped.

use std::borrow::Cow;
use std::io;

use encoding_rs::{Encoding, UTF_8};

/// Why bytes cannot be read as text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// The line with this number, from 1, is not in the encoding with this name.
    #[error("line {0} is not valid {1}: save the file as UTF-8")]
    Malformed(usize, &'static str),
    /// The file declares an encoding with this name.
    #[error("the encoding {0:?} is not supported: save the file as UTF-8")]
    UnknownEncoding(String),
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes UTF-8, or the encoding that a byte order mark names.
///
/// # Errors
///
/// The bytes are not in that encoding.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    decode_with(UTF_8, bytes)
}

/// Decodes a file that declares its encoding in ASCII letters, such as `ISO-8859-1` or `GBK`.
///
/// # Errors
///
/// The encoding is unknown, or the bytes are not in it.
pub fn decode_declared<'a>(label: &[u8], bytes: &'a [u8]) -> Result<Cow<'a, str>, NotText> {
    let encoding = Encoding::for_label_no_replacement(label)
        .ok_or_else(|| NotText::UnknownEncoding(label.escape_ascii().to_string()))?;
    // A declaration that can be read as ASCII is not in UTF-16, whatever it says.
    decode_with(encoding.output_encoding(), bytes)
}

/// Decodes a PEM file. Only its blocks count, which are ASCII, so other text may be in any encoding.
pub fn decode_pem(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.into_owned()
}

fn decode_with<'a>(default: &'static Encoding, bytes: &'a [u8]) -> Result<Cow<'a, str>, NotText> {
    match default.decode(bytes) {
        (text, _, false) => Ok(text),
        (text, encoding, true) => {
            let valid = text.split(char::REPLACEMENT_CHARACTER).next();
            let line = valid.unwrap_or_default().split('\n').count();
            Err(NotText::Malformed(line, encoding.name()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_is_no_part_of_the_text() {
        let files: [&[u8]; 4] = [
            b"\xc3\xa9\n",
            b"\xef\xbb\xbf\xc3\xa9\n",
            b"\xff\xfe\xe9\0\n\0",
            b"\xfe\xff\0\xe9\0\n",
        ];
        for bytes in files {
            assert_eq!(decode(bytes).unwrap(), "é\n");
        }
    }

    #[test]
    fn a_pem_file_may_have_a_byte_order_mark_and_comments_in_any_encoding() {
        assert_eq!(decode_pem(b"\xff\xfe-\0\n\0"), "-\n");
        assert!(decode_pem(b"friendlyName: Caf\xe9\n-----BEGIN").ends_with("\n-----BEGIN"));
    }

    #[test]
    fn a_file_is_read_as_it_declares() {
        assert_eq!(decode_declared(b"ISO-8859-1", b"Caf\xe9").unwrap(), "Café");
        assert_eq!(decode_declared(b"gbk", b"\xd6\xd0").unwrap(), "中");
        assert_eq!(decode_declared(b"UTF-16", b"Caf\xc3\xa9").unwrap(), "Café");
    }

    #[test]
    fn an_error_names_the_line_and_the_encoding() {
        assert_eq!(decode(b"a\r\nCaf\xe9"), Err(NotText::Malformed(2, "UTF-8")));
        assert_eq!(decode(b"\xff\xfea"), Err(NotText::Malformed(1, "UTF-16LE")));
        assert_eq!(
            decode_declared(b"IBM037", b""),
            Err(NotText::UnknownEncoding("IBM037".into()))
        );
    }
}
