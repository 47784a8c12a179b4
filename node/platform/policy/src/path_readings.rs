//! The ways in which a server may read a path (its *readings*). Every rule that decides by a path
//! uses this module.
//!
//! A rule sees `/admin%2Fusers` as one segment. The server behind it may see `/admin/users`, and
//! then the rule for `/admin` has not run. Servers differ:
//!
//! | a server may | examples |
//! |---|---|
//! | decode an escaped slash before it looks for the handler | nginx, FastAPI |
//! | decode twice, or end the path at a decoded `?` | a proxy in front of another server |
//! | drop what follows a `;` in a segment, and blanks around it | Tomcat, Jetty, Spring |
//! | take `\` for `/` | IIS, Node.js |
//! | drop empty segments and `.` | most of them |
//!
//! The node does not know the server. So it decides on all [`readings`], and refuses a path if they
//! lead to different decisions ([`evaluate_unambiguous`]). A path with `..` in any reading
//! ([`has_traversal`]) is refused whatever the rules are.
//!
//! Express and ASP.NET also ignore the case of letters, and a slash at the end. These are not
//! further readings of the path, because they change how a rule is read, too. A rule that guards a
//! path compares both sides after [`fold_case`].
//!
//! Source: RFC 3986, sections 3.3 and 7.3; CWE-436, "Interpretation Conflict".

use std::borrow::Cow;

use callboard_util::parse::names;
use hex::FromHex;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// The characters that a client must escape in a path.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'{')
    .add(b'}');

/// Servers may read the path in ways that lead to different decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("servers may read this path in different ways")]
pub struct AmbiguousPath;

/// Whether all servers read the path as it is written.
pub fn is_plain(path: &str) -> bool {
    let is_special =
        |byte: u8| matches!(byte, b'%' | b'\\' | b';' | b'?' | b'#') || !byte.is_ascii_graphic();
    !path.bytes().any(is_special)
        && !path.contains("//")
        && !path.split('/').any(|segment| segment == ".")
}

/// Returns all distinct readings of the path, decoded and with `..` preserved.
///
/// The first one has the segments that the client sent, so an escaped slash stays `%2F` in it.
pub fn readings(path: &str) -> Vec<Cow<'_, str>> {
    if is_plain(path) {
        return vec![Cow::Borrowed(path)];
    }

    let decoded = |path: &str| {
        [
            decode_segments(path),
            decode(path),
            decode_fully(path).into_owned(),
        ]
    };
    let mut all = Vec::new();
    extend_unique(
        &mut all,
        [decoded(path), decoded(&strip_parameters(path))].concat(),
    );

    for transform in [strip_query, replace_backslashes, strip_parameters] {
        let more = all.iter().map(|reading| transform(reading)).collect();
        extend_unique(&mut all, more);
    }
    all.into_iter().map(Cow::Owned).collect()
}

/// Whether a reading has the segment `..`. A server could then leave the part of its paths that a
/// rule has allowed.
pub fn has_traversal(path: &str) -> bool {
    path.contains(['.', '%'])
        && readings(path)
            .iter()
            .any(|reading| reading.split('/').any(|segment| segment == ".."))
}

/// Evaluates `rule` for the path as it was sent, and checks that all readings agree. The rule may
/// be written with escapes, or without.
///
/// # Errors
///
/// The rule has a different result for one of the readings.
pub fn evaluate_unambiguous(
    path: &str,
    rule: impl Fn(&str) -> bool,
) -> Result<bool, AmbiguousPath> {
    let as_sent = rule(path);
    if is_plain(path) {
        return Ok(as_sent);
    }

    let rule_matches =
        |reading: &str| rule(reading) || rule(&utf8_percent_encode(reading, ESCAPED).to_string());
    // A reading that has the segments of the sent path is only a different spelling of it.
    let same_segments = decode_segments(path);
    let agrees = |reading: &Cow<'_, str>| {
        (as_sent && *reading == same_segments) || rule_matches(reading) == as_sent
    };

    if readings(path).iter().all(agrees) {
        Ok(as_sent)
    } else {
        Err(AmbiguousPath)
    }
}

/// Checks the id of an actor that a client of the ingress or an event has chosen. It must have only
/// one reading: Dapr's Python package puts ids into URLs unescaped, so the actor `%61nn` would use
/// the state of `ann`.
///
/// # Errors
///
/// As [`names::check_id`], or [`names::Error::Ambiguous`].
pub fn check_external_id(id: &str) -> Result<(), names::Error> {
    names::check_id(id)?;
    if readings(id) == [id] {
        Ok(())
    } else {
        Err(names::Error::Ambiguous)
    }
}

/// Folds the text the way a case-insensitive server does. Some servers compare capital letters, so
/// `ſ` counts as `s`.
pub fn fold_case(text: &str) -> Cow<'_, str> {
    let is_folded = text
        .bytes()
        .all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
    if is_folded {
        Cow::Borrowed(text)
    } else {
        Cow::Owned(text.to_uppercase().to_lowercase())
    }
}

/// Decodes `%XX` until no escape is left. Malformed escapes stay.
pub fn decode_fully(text: &str) -> Cow<'_, str> {
    if !text.contains('%') {
        return Cow::Borrowed(text);
    }

    let mut decoded = Vec::with_capacity(text.len());
    for byte in text.bytes() {
        decoded.push(byte);
        // A decoded byte may complete another escape.
        while let [.., b'%', high, low] = &decoded[..]
            && let Ok([escaped]) = <[u8; 1]>::from_hex([*high, *low])
        {
            decoded.truncate(decoded.len() - 3);
            decoded.push(escaped);
        }
    }
    Cow::Owned(String::from_utf8_lossy(&decoded).into_owned())
}

fn extend_unique(all: &mut Vec<String>, more: Vec<String>) {
    for reading in more.iter().map(|reading| remove_empty_segments(reading)) {
        if !all.contains(&reading) {
            all.push(reading);
        }
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn decode_segments(path: &str) -> String {
    path.split('/')
        .map(|segment| decode(segment).replace('/', "%2F"))
        .collect::<Vec<_>>()
        .join("/")
}

fn strip_query(path: &str) -> String {
    path.split(['?', '#', '\0'])
        .next()
        .unwrap_or_default()
        .to_owned()
}

fn replace_backslashes(path: &str) -> String {
    path.replace('\\', "/")
}

/// Removes `;` parameters and surrounding whitespace from each segment.
fn strip_parameters(path: &str) -> String {
    let segments = path
        .split('/')
        .map(|segment| segment.split(';').next().unwrap_or_default().trim_ascii());
    segments.collect::<Vec<_>>().join("/")
}

/// Removes empty and `.` segments, but keeps a leading or trailing slash.
fn remove_empty_segments(path: &str) -> String {
    let segments: Vec<&str> = path
        .split('/')
        .filter(|segment| !matches!(*segment, "" | "."))
        .collect();

    let begin = if path.starts_with('/') { "/" } else { "" };
    let end = if !segments.is_empty() && (path.ends_with('/') || path.ends_with("/.")) {
        "/"
    } else {
        ""
    };
    format!("{begin}{}{end}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_path_has_the_readings_of_all_servers() {
        for (path, expected) in [
            ("/public", &["/public"][..]),
            ("/", &["/"]),
            ("/%61dmin/x", &["/admin/x"]),
            ("/a%2541", &["/a%41", "/aA"]),
            ("//admin//x/", &["/admin/x/"]),
            ("/admin;v=1/x;y", &["/admin;v=1/x;y", "/admin/x"]),
            ("/files/a%2Fb", &["/files/a%2Fb", "/files/a/b"]),
            ("/a%5Cb", &["/a\\b", "/a/b"]),
            ("/admin%3F/x", &["/admin?/x", "/admin"]),
            ("/admin%20/x", &["/admin /x", "/admin/x"]),
            ("/public/;/admin", &["/public/;/admin", "/public/admin"]),
            ("/100%", &["/100%"]),
        ] {
            assert_eq!(readings(path), expected, "{path}");
        }
    }

    #[test]
    fn two_dots_are_found_in_every_spelling() {
        for name in [
            "..",
            "%2e%2E",
            "%252e%252E",
            "%2%65.",
            "..;",
            "..;x=1",
            "..%3B",
            "..%20",
            "..%00",
            "..%3F",
        ] {
            assert!(has_traversal(&format!("/public/{name}/admin")), "{name}");
        }
        for path in [
            "/public%2F..%2Fadmin",
            "/public%5C..%5Cadmin",
            "/public\\..\\admin",
            "/ng/..%2fadmin",
            "..",
        ] {
            assert!(has_traversal(path), "{path}");
        }
        for path in [
            "/a..b/c",
            "/.../a",
            "/a/.hidden",
            "/a%2Fb",
            "/v1.0/x",
            "/a;..",
            "",
        ] {
            assert!(!has_traversal(path), "{path}");
        }
    }

    #[test]
    fn a_rule_must_have_one_result_for_all_readings() {
        for (prefix, path, expected) in [
            ("/admin/", "/admin/users", Ok(true)),
            ("/admin/", "/admin/a%2Fb", Ok(true)),
            ("/admin/", "/items/a%2Fb", Ok(false)),
            ("/admin/", "/admin%2Fusers", Err(AmbiguousPath)),
            ("/admin/", "/admin%252fusers", Err(AmbiguousPath)),
            ("/admin/", "/admin;x/users", Err(AmbiguousPath)),
            ("/admin/", "/%2Fadmin/users", Err(AmbiguousPath)),
            ("/admin/", "/.;/admin/users", Err(AmbiguousPath)),
            ("/$data/", "/%24data/x", Err(AmbiguousPath)),
            ("/a%20b/", "/a%20b/x%2Fy", Ok(true)),
            ("/a%20b/", "/a%20b%2Fx", Err(AmbiguousPath)),
            ("/a%40b/", "/a%40b/x", Ok(true)),
            ("/caf%C3%A9/", "/café/x", Err(AmbiguousPath)),
        ] {
            assert_eq!(
                evaluate_unambiguous(path, |path| path.starts_with(prefix)),
                expected,
                "{prefix} {path}"
            );
        }
    }

    #[test]
    fn an_id_from_outside_has_one_reading() {
        for id in [
            "ann@example.com",
            "auth0|7",
            "a b",
            "a+b",
            "Zoë",
            "100%",
            "a..b",
        ] {
            assert_eq!(check_external_id(id), Ok(()), "{id}");
        }
        for id in [
            "%61nn", "%2561nn", "%2e%2e", "x%2Fann", "ann;x", "ann ", " ann", "a/b", "a\\b", "a?",
            "a#", "..",
        ] {
            assert!(check_external_id(id).is_err(), "{id}");
        }
    }

    proptest! {
        #[test]
        fn a_path_that_does_not_climb_keeps_its_first_name_in_every_reading(rest in "([a./;\\\\ ]|%2[eEfF5]|%5c|%3[bf]){0,12}") {
            let path = format!("/public/{rest}");
            let is_inside = |reading: &Cow<'_, str>| reading.starts_with("/public/") && !reading.contains("/../");
            prop_assert!(has_traversal(&path) || readings(&path).iter().all(is_inside));
        }
    }
}
