//! Checks and normalizes the method names of calls, which become paths of the app.
//!
//! The method of an actor is a path below the actor's `method/`, which its caller has decoded once.
//! `#`, `?`, NUL and control characters are refused, because they would change which path of the
//! app is called. `.` and `..` are resolved and cannot leave the root. Everything else stays
//! unchanged.
//!
//! The method of an app ([`InvokedMethod`]) is a path below the app's root. The app gets it as the
//! caller has sent it: only `.` and `..` are resolved, as clients do themselves.

use std::borrow::Cow;
use std::fmt::Write;

use callboard_http::escaping::{PlusMeaning, UnescapeError, percent_decode};
use callboard_policy::path_readings::decode_fully;

use crate::path::{BadEscape, push_keeping_escapes};

/// The method of an app.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvokedMethod {
    /// The path of the URL, escaped, with its first slash.
    pub path: String,
    /// The name that a gRPC app receives, if it differs from the decoded path.
    pub name: Option<Vec<u8>>,
}

/// A method as the caller sent it, before validation.
#[derive(Debug, Clone, Copy)]
pub enum RequestedMethod<'a> {
    /// The rest of a URL's path.
    Path(&'a str),
    /// The method field of a gRPC message. It is read as a path, so its escapes stay as they are.
    Name(&'a str),
}

impl InvokedMethod {
    /// Validates and normalizes a requested method.
    ///
    /// # Errors
    ///
    /// Apps could misread the path: it has control characters, or hides a `..` behind escapes.
    pub fn parse(requested: RequestedMethod<'_>) -> Result<Self, MethodError> {
        let method = match requested {
            RequestedMethod::Path(path) => Self {
                path: remove_dot_segments(path),
                name: None,
            },
            RequestedMethod::Name(name) => {
                check_characters(name.as_bytes())?;
                let mut path = String::with_capacity(name.len() + 1);
                let name = remove_dot_segments(name);
                push_keeping_escapes(&mut path, name.as_bytes());
                let name = name.trim_start_matches('/').as_bytes().to_vec();
                // Without escapes, decoding the path gives the name again.
                let has_escapes = name.contains(&b'%');
                Self {
                    path,
                    name: has_escapes.then_some(name),
                }
            }
        };

        let decoded = percent_decode(method.path.as_bytes(), PlusMeaning::Literal)?;
        check_control(&decoded)?;
        if decode_fully(&method.path)
            .split(['/', '\\'])
            .any(|name| name == "..")
        {
            return Err(MethodError::Hidden(quote(&decoded)));
        }
        Ok(method)
    }
}

/// Resolves `.` and `..`, and returns the path with one leading slash. A path that ends with one of
/// them names a directory, so it keeps a slash at its end (RFC 3986, 5.2.4).
fn remove_dot_segments(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.trim_start_matches('/').split('/') {
        match segment {
            "." => {}
            ".." => {
                segments.pop();
            }
            segment => segments.push(segment),
        }
    }

    if matches!(path.rsplit('/').next(), Some("." | "..")) {
        segments.push("");
    }
    format!("/{}", segments.join("/").trim_start_matches('/'))
}

/// Why a method is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MethodError {
    /// The method cannot be decoded.
    #[error(transparent)]
    Unescape(#[from] UnescapeError),
    /// A `%` is not followed by two hexadecimal digits.
    #[error(transparent)]
    Escape(#[from] BadEscape),
    /// An app that decodes the method could leave the root with it.
    #[error("method hides a '..' behind escapes: {0}")]
    Hidden(String),
    /// The method has a character that would change the target of the request.
    #[error("method contains forbidden character: {0}")]
    Forbidden(String),
    /// The method has a control character, such as a line break.
    #[error("method contains control character at position {position}: {method}")]
    Control {
        /// The zero-based byte offset of the character.
        position: usize,
        /// The quoted method.
        method: String,
    },
}

/// Returns the normal form of an actor's method.
///
/// # Errors
///
/// The method has a forbidden character or a control character.
pub fn normalize(method: &str) -> Result<Cow<'_, str>, MethodError> {
    check_characters(method.as_bytes())?;
    if !method.contains(['/', '.']) {
        return Ok(method.into());
    }

    let mut segments: Vec<&str> = Vec::new();
    for segment in method.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            name => segments.push(name),
        }
    }
    Ok(segments.join("/").into())
}

/// Refuses characters that end a path, or are not allowed in one.
fn check_characters(method: &[u8]) -> Result<(), MethodError> {
    if method.iter().any(|byte| matches!(byte, b'#' | b'?' | 0)) {
        return Err(MethodError::Forbidden(quote(method)));
    }
    check_control(method)
}

fn check_control(method: &[u8]) -> Result<(), MethodError> {
    match method.iter().position(|byte| *byte < 0x20 || *byte == 0x7f) {
        Some(position) => Err(MethodError::Control {
            position,
            method: quote(method),
        }),
        None => Ok(()),
    }
}

/// Quotes as Go's `%q` does: escapes for quotes, backslashes, control characters and bytes that are
/// not UTF-8.
fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '"' => quoted.push_str("\\\""),
                '\\' => quoted.push_str("\\\\"),
                '\u{7}' => quoted.push_str("\\a"),
                '\u{8}' => quoted.push_str("\\b"),
                '\u{c}' => quoted.push_str("\\f"),
                '\n' => quoted.push_str("\\n"),
                '\r' => quoted.push_str("\\r"),
                '\t' => quoted.push_str("\\t"),
                '\u{b}' => quoted.push_str("\\v"),
                letter if (letter as u32) < 0x20 || letter == '\u{7f}' => {
                    // Writing to a String does not fail.
                    let _ = write!(quoted, "\\x{:02x}", letter as u32);
                }
                letter => quoted.push(letter),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(quoted, "\\x{byte:02x}");
        }
    }

    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dots_and_slashes_are_resolved_and_never_leave_the_root() {
        for (method, normal) in [
            ("a/../b", "b"),
            ("./a", "a"),
            ("a//b", "a/b"),
            ("../../x", "x"),
            ("..", ""),
            ("", ""),
            ("/", ""),
            ("/a/b/", "a/b"),
            ("admin/../public", "public"),
            ("../../../../secret", "secret"),
            ("a/..b", "a/..b"),
        ] {
            assert_eq!(normalize(method).as_deref(), Ok(normal), "{method}");
        }
    }

    #[test]
    fn unusual_but_harmless_characters_are_allowed() {
        for method in ["%", "\"", "*", "\\", ";", "ü", "a b", "a:b@c"] {
            assert_eq!(normalize(method).as_deref(), Ok(method));
        }
    }

    #[test]
    fn an_apps_method_stays_as_it_was_sent() {
        for (path, expected) in [
            ("items/", "/items/"),
            ("x%2Fy", "/x%2Fy"),
            ("100%25", "/100%25"),
            ("a%23b%3F", "/a%23b%3F"),
            ("a//b/./c", "/a//b/c"),
            ("//a", "/a"),
            ("", "/"),
            ("/a/../b/", "/b/"),
            ("./a", "/a"),
            ("a/b/..", "/a/"),
            ("a/b/.", "/a/b/"),
            ("a/..", "/"),
            ("../../a%23/../b", "/b"),
            ("%252e/a", "/%252e/a"),
        ] {
            let expected = InvokedMethod {
                path: expected.to_owned(),
                name: None,
            };
            assert_eq!(
                InvokedMethod::parse(RequestedMethod::Path(path)),
                Ok(expected),
                "{path}"
            );
        }
        for path in [
            "a%2F..%2Fb",
            "%2e%2E/b",
            "%252e%252e/a",
            "a/%2e./b",
            "a%5C..%5Cb",
            "a%00",
            "a%0D",
            "a%7f",
            "%zz",
            "%",
        ] {
            assert!(
                InvokedMethod::parse(RequestedMethod::Path(path)).is_err(),
                "{path}"
            );
        }
    }

    #[test]
    fn a_method_in_a_message_is_a_path_without_being_escaped() {
        let read = |name| InvokedMethod::parse(RequestedMethod::Name(name));
        assert_eq!(
            read("a b/").unwrap(),
            InvokedMethod {
                path: "/a%20b/".to_owned(),
                name: None
            }
        );
        assert_eq!(
            read("a%20b").unwrap(),
            InvokedMethod {
                path: "/a%20b".to_owned(),
                name: Some(b"a%20b".to_vec())
            }
        );
        assert_eq!(
            read("100%").unwrap(),
            InvokedMethod {
                path: "/100%25".to_owned(),
                name: Some(b"100%".to_vec())
            }
        );
        for name in ["a?b", "a#b", "a\0", "..%2Fb"] {
            assert!(read(name).is_err(), "{name}");
        }
    }

    #[test]
    fn characters_that_would_change_the_target_are_refused() {
        for (method, text) in [
            ("a#b", r#"method contains forbidden character: "a#b""#),
            ("a?b", r#"method contains forbidden character: "a?b""#),
            ("a\0b", r#"method contains forbidden character: "a\x00b""#),
            (
                "ab\r",
                r#"method contains control character at position 2: "ab\r""#,
            ),
            (
                "\x7f",
                r#"method contains control character at position 0: "\x7f""#,
            ),
            (
                "x\"\x01",
                r#"method contains control character at position 2: "x\"\x01""#,
            ),
        ] {
            assert_eq!(normalize(method).unwrap_err().to_string(), text);
        }
    }
}
