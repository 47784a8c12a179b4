//! Builds the paths of requests to an app, and encodes their parts.
//!
//! Each id and name is encoded as one segment, so that the app's router finds them where it expects
//! them. Methods of invocations are sent as they are, as in Dapr: escapes in them stay, and a `%`
//! that starts no escape is an error.
//!
//! The API limits the length of names far below the longest URI, so a path that consists of names
//! is always a valid URI.

use callboard_http::escaping::starts_with_escape;
use callboard_types::ActorKey;
use http::Uri;
use http::uri::InvalidUri;
use percent_encoding::percent_encode_byte;

/// A path that must be sent unchanged has a `%` that starts no escape.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid URL escape \"{0}\"")]
pub struct BadEscape(pub String);

/// Builds `/actors/{type}/{id}`.
pub fn actor(actor: &ActorKey) -> Uri {
    into_uri(instance_path(actor, 0))
}

/// Builds `/actors/{type}/{id}/method/remind/{name}`.
pub fn reminder(actor: &ActorKey, name: &str) -> Uri {
    callback(actor, "/method/remind/", name)
}

/// Builds `/actors/{type}/{id}/method/timer/{name}`.
pub fn timer(actor: &ActorKey, name: &str) -> Uri {
    callback(actor, "/method/timer/", name)
}

/// Builds `/actors/{type}/{id}/method/{method}?{query}`. The method must be normalised; the query
/// is sent as it is.
///
/// # Errors
///
/// The query is not valid in a URI, or the URI would be too long.
pub fn method(actor: &ActorKey, method: &str, query: Option<&str>) -> Result<Uri, InvalidUri> {
    let mut path = instance_path(
        actor,
        "/method/?".len() + method.len() + query.map_or(0, str::len),
    );

    path.push_str("/method/");
    push_method(&mut path, method);
    if let Some(query) = query {
        path.push('?');
        path.push_str(query);
    }
    Uri::try_from(path)
}

/// Builds `/job/{name}`.
pub fn job(name: &str) -> Uri {
    let mut path = "/job/".to_owned();
    push_segment(&mut path, name);
    into_uri(path)
}

/// Builds `/configuration/{store}/{key}`.
pub fn configuration(store: &str, key: &str) -> Uri {
    let mut path = "/configuration/".to_owned();
    push_segment(&mut path, store);
    path.push('/');
    push_segment(&mut path, key);
    into_uri(path)
}

fn callback(actor: &ActorKey, infix: &str, name: &str) -> Uri {
    let mut path = instance_path(actor, infix.len() + name.len());
    path.push_str(infix);
    push_segment(&mut path, name);
    into_uri(path)
}

/// Builds the path of an actor's instance, with capacity for `additional` bytes.
fn instance_path(actor: &ActorKey, additional: usize) -> String {
    let mut path = String::with_capacity(
        "/actors//".len() + actor.actor_type.len() + actor.actor_id.len() + additional,
    );
    path.push_str("/actors/");
    push_segment(&mut path, &actor.actor_type);
    path.push('/');
    push_segment(&mut path, &actor.actor_id);
    path
}

/// Converts a path into a URI. A path of encoded names of limited length is always a valid URI. The
/// fallback only avoids a panic in the code.
fn into_uri(path: String) -> Uri {
    Uri::try_from(path).unwrap_or_default()
}

/// Appends one segment. Encodes everything that would end or change it, including `/` and `%`.
pub fn push_segment(path: &mut String, segment: &str) {
    push_encoded(path, segment, |byte| byte != b'/' && is_plain(byte));
}

/// Appends a normalised method. Slashes stay; everything else is encoded as in a segment.
pub fn push_method(path: &mut String, method: &str) {
    push_encoded(path, method, is_plain);
}

/// Appends a text, and encodes each byte that does not stay.
fn push_encoded(path: &mut String, text: &str, stays: impl Fn(u8) -> bool) {
    if text.bytes().all(&stays) {
        return path.push_str(text);
    }

    for byte in text.bytes() {
        if stays(byte) {
            path.push(byte as char);
        } else {
            path.push_str(percent_encode_byte(byte));
        }
    }
}

/// Appends a normalised method that may already have percent escapes, which stay as they are. Other
/// special characters are encoded, including a `%` that starts no escape.
pub fn push_keeping_escapes(path: &mut String, method: &[u8]) {
    for (index, byte) in method.iter().copied().enumerate() {
        if is_plain(byte) || starts_with_escape(&method[index..]) {
            path.push(byte as char);
        } else {
            path.push_str(percent_encode_byte(byte));
        }
    }
}

/// Whether a character of a path needs no escape.
fn is_plain(byte: u8) -> bool {
    // The last range has `&'()*+,-./`, the digits, `:` and `;`, but not `%`.
    matches!(byte, b'a'..=b'z' | b'A'..=b'Z' | b'&'..=b';')
        || matches!(byte, b'!' | b'$' | b'=' | b'@' | b'[' | b']' | b'_' | b'~')
}

#[cfg(test)]
mod tests {
    use callboard_util::parse::names::MAX_NAME;

    use super::*;

    /// Longest URI that the HTTP library holds.
    const MAX_URI: usize = u16::MAX as usize - 1;

    #[test]
    fn an_actors_paths_have_the_segments_that_apps_route_by() {
        let of = ActorKey::new("default", "a cat", "x/y%||\u{fc}");
        let at = "/actors/a%20cat/x%2Fy%25%7C%7C%C3%BC";
        assert_eq!(actor(&of), at);
        assert_eq!(
            reminder(&of, "r/?").to_string(),
            format!("{at}/method/remind/r%2F%3F")
        );
        assert_eq!(
            timer(&of, "t%").to_string(),
            format!("{at}/method/timer/t%25")
        );
        assert_eq!(
            method(&of, "a/b c", None).unwrap().to_string(),
            format!("{at}/method/a/b%20c")
        );
        assert_eq!(
            method(&of, "m", Some("q=%41&r")).unwrap().to_string(),
            format!("{at}/method/m?q=%41&r")
        );
    }

    #[test]
    fn the_longest_names_fit_in_a_path_and_only_a_method_may_be_too_long() {
        let longest = "\u{10ffff}".repeat(MAX_NAME);
        let of = ActorKey::new("default", longest.as_str(), longest.as_str());
        for path in [actor(&of), reminder(&of, &longest), timer(&of, &longest)] {
            assert!(path.path().starts_with("/actors/%F4%8F%BF%BF"), "{path}");
        }
        assert!(method(&of, &"m".repeat(MAX_URI), None).is_err());
        assert!(method(&of, "m", Some("a b")).is_err());
    }

    #[test]
    fn a_segment_never_becomes_two() {
        let mut path = String::new();
        push_segment(&mut path, "a/b c%41?#\u{fc}|");
        assert_eq!(path, "a%2Fb%20c%2541%3F%23%C3%BC%7C");
    }

    #[test]
    fn a_method_keeps_its_slashes() {
        let mut path = String::new();
        push_method(&mut path, "a/b%c");
        assert_eq!(path, "a/b%25c");
    }

    #[test]
    fn a_verbatim_method_keeps_escapes_and_a_lone_percent() {
        let mut path = String::new();
        push_keeping_escapes(&mut path, b"a%41/\"*\\ \xff%pu%");
        assert_eq!(path, "a%41/%22*%5C%20%FF%25pu%25");
    }
}
