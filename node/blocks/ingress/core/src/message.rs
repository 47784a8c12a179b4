//! HTTP messages, as the flows of API proxies read and change them.
//!
//! `authorization`, `host` and `pairs` (queries and forms) parse parts of a message. `unclear_path`
//! handles paths that servers may read in different ways.

pub(crate) mod authorization;
pub mod host;
pub mod pairs;
pub(crate) mod unclear_path;

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use callboard_policy::verb_readings;
use http::StatusCode;
use http::header::{
    CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue,
    TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use serde::{Deserialize, Serialize};

/// The content type of a form.
pub(crate) const FORM: &str = "application/x-www-form-urlencoded";

/// Whether an [`HttpMessage`] is a request or a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageKind {
    /// A request, with a verb, a path and a query.
    Request,
    /// A response, with a status and a reason.
    Response,
}

/// The body of a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum MessageContent {
    /// There is no body.
    #[default]
    Absent,
    /// The body is in memory, so policies can read it, and a call can be repeated.
    Whole(Bytes),
    /// No policy reads the body. The node sends it on while it arrives.
    Streamed,
}

/// What a message adds to the path of the URL that it is sent to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathSuffix {
    /// Nothing: the path is that of the URL.
    #[default]
    None,
    /// The client's path after the base path. `target.copy.pathsuffix` can turn it off.
    OfClient(String),
    /// A path that a policy has set.
    Own(String),
}

/// A request or a response, as policies read and change it. Each kind ignores the fields of the
/// other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpMessage {
    /// Whether this is a request or a response. A callout sends only requests.
    pub kind: MessageKind,
    /// The HTTP method. Empty if none is set.
    pub verb: String,
    /// The path as variables show it. That of a client's request begins with the base path.
    pub path: String,
    /// What a call adds to the path of its target.
    pub suffix: PathSuffix,
    /// The HTTP version without `HTTP/`, such as `1.1`.
    pub version: String,
    /// The query as it is sent: escaped, without `?`.
    pub query: String,
    /// The pairs that policies have set. `target.copy.queryparams` can leave out the others, which
    /// are the client's.
    pub own_query: String,
    /// The headers. A name may have several values.
    pub headers: HeaderMap,
    /// The status of a response.
    pub status: StatusCode,
    /// The reason phrase. Empty means the canonical phrase of the status.
    pub reason: String,
    /// The body, or where it is.
    pub content: MessageContent,
}

/// The text cannot be the value of a header, since it has a line break or another control
/// character.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a header cannot have this value: it has a line break or another control character")]
pub(crate) struct InvalidHeader;

impl HttpMessage {
    pub(crate) fn new(kind: MessageKind) -> Self {
        Self {
            kind,
            verb: String::new(),
            path: String::new(),
            suffix: PathSuffix::None,
            version: "1.1".to_owned(),
            query: String::new(),
            own_query: String::new(),
            headers: HeaderMap::new(),
            status: StatusCode::OK,
            reason: String::new(),
            content: MessageContent::Absent,
        }
    }

    /// An empty request, without a verb.
    pub fn request() -> Self {
        Self::new(MessageKind::Request)
    }

    /// A response without headers and body.
    pub fn response(status: StatusCode) -> Self {
        Self {
            status,
            ..Self::new(MessageKind::Response)
        }
    }

    pub(crate) fn set_path(&mut self, path: String) {
        self.suffix = PathSuffix::Own(path.clone());
        self.path = path;
    }

    /// Changes the query for a policy. The change also counts if the client's query is left out.
    pub(crate) fn change_query(&mut self, change: impl Fn(&mut String)) {
        change(&mut self.query);
        change(&mut self.own_query);
    }

    /// The reason phrase, as variables show it.
    pub(crate) fn reason_phrase(&self) -> &str {
        if self.reason.is_empty() {
            self.status.canonical_reason().unwrap_or_default()
        } else {
            &self.reason
        }
    }

    /// The body as text. `None`: there is none.
    pub fn text(&self) -> Option<String> {
        let bytes = self.bytes()?;
        let is_latin1 = self
            .content_type()
            .to_ascii_lowercase()
            .contains("charset=iso-8859-1");
        Some(if is_latin1 {
            bytes.iter().map(|byte| char::from(*byte)).collect()
        } else {
            String::from_utf8_lossy(bytes).into_owned()
        })
    }

    /// Returns the body, or `None` if it is absent or streamed.
    pub fn bytes(&self) -> Option<&Bytes> {
        match &self.content {
            MessageContent::Whole(bytes) => Some(bytes),
            MessageContent::Absent | MessageContent::Streamed => None,
        }
    }

    /// Replaces the body by one that is not compressed.
    pub(crate) fn set_content(&mut self, content: impl Into<Bytes>) {
        self.content = MessageContent::Whole(content.into());
        self.headers.remove(CONTENT_ENCODING);
    }

    pub(crate) fn clear_content(&mut self) {
        self.content = MessageContent::Absent;
        self.headers.remove(CONTENT_ENCODING);
    }

    pub(crate) fn content_type(&self) -> &str {
        content_type(&self.headers)
    }

    /// Whether the content type is not `expected`, or the message has neither a type nor a body.
    /// Then the body need not have this format.
    pub(crate) fn has_other_type(&self, expected: &str) -> bool {
        match self.content_type() {
            "" => self.bytes().is_none_or(|body| body.is_empty()),
            kind => !kind.to_ascii_lowercase().contains(expected),
        }
    }

    pub(crate) fn set_content_type(&mut self, text: &str) -> Result<(), InvalidHeader> {
        self.headers.insert(CONTENT_TYPE, header_value(text)?);
        Ok(())
    }

    /// The pairs of the body, if it is a form.
    pub(crate) fn form(&self) -> Option<&str> {
        let bytes = self.bytes()?;
        if !is_form(&self.headers) {
            return None;
        }
        std::str::from_utf8(bytes).ok()
    }

    /// Changes the pairs of the body, which becomes a form.
    pub(crate) fn change_form(&mut self, change: impl FnOnce(&mut String)) {
        let mut form = self.form().unwrap_or_default().to_owned();
        change(&mut form);
        self.set_content(form);
        self.headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(FORM));
    }

    /// The verbs that a server may read in this request, besides its own: a header or the query can
    /// override the verb.
    pub(crate) fn other_verbs(&self) -> BTreeSet<String> {
        verb_readings::other_verbs(&self.verb, &self.headers, &self.query)
    }

    /// The verbs besides its own that its body names, if that is a form in memory.
    pub(crate) fn verbs_in_form(&self) -> BTreeSet<String> {
        match self.bytes() {
            Some(form) if is_form(&self.headers) => verb_readings::verbs_in_form(&self.verb, form),
            Some(_) | None => BTreeSet::new(),
        }
    }

    /// The values of a header. A list with commas has several.
    pub(crate) fn header_values<'a>(
        &'a self,
        name: &'a HeaderName,
    ) -> impl Iterator<Item = String> + 'a {
        let texts = self
            .headers
            .get_all(name)
            .into_iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()));
        texts.flat_map(|text| {
            text.split(',')
                .map(|part| part.trim().to_owned())
                .collect::<Vec<_>>()
        })
    }
}

/// Returns `Content-Type` up to its first byte that is not UTF-8. Servers read the type in spite of
/// such a byte in a parameter, so the checks of a proxy must see that type, too.
fn content_type(headers: &HeaderMap) -> &str {
    headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.as_bytes().utf8_chunks().next())
        .map_or("", |start| start.valid())
}

pub(crate) fn is_form(headers: &HeaderMap) -> bool {
    content_type(headers)
        .trim()
        .to_ascii_lowercase()
        .starts_with(FORM)
}

/// The path in a normal form: without escaped letters, digits and `-._~`, without `.` and `..`, and
/// with one slash between its parts. Routes and conditions also check the other ways in which a
/// server may read it.
pub fn normalized_path(path: &str) -> Cow<'_, str> {
    if path.starts_with('/') && !path.contains('%') && !path.contains("//") && !path.contains("/.")
    {
        return Cow::Borrowed(path);
    }

    let mut decoded = String::with_capacity(path.len());
    for letter in path.chars() {
        decoded.push(letter);
        // A decoded letter may complete another escape: `%2%65` becomes `%2e`, which is a dot for
        // the target.
        while let Some(plain) = needless_escape(&decoded) {
            decoded.truncate(decoded.len() - 3);
            decoded.push(plain);
        }
    }

    let mut parts: Vec<&str> = Vec::new();
    for part in decoded.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }

    let has_trailing_slash = ["/", "/.", "/.."].iter().any(|end| decoded.ends_with(end));
    let end = if has_trailing_slash && !parts.is_empty() {
        "/"
    } else {
        ""
    };
    Cow::Owned(format!("/{}{end}", parts.join("/")))
}

/// Decodes the last three characters of `text` if they are an escape that a path does not need.
fn needless_escape(text: &str) -> Option<char> {
    let digits = text.get(text.len().checked_sub(3)?..)?.strip_prefix('%')?;
    let letter = char::from(u8::from_str_radix(digits, 16).ok()?);
    (letter.is_ascii_alphanumeric() || "-._~".contains(letter)).then_some(letter)
}

/// Splits a path into an actor id and a method: `alice/add` becomes `alice` and `/add`.
pub(crate) fn split_actor_path(path: &str) -> Option<(String, String)> {
    let (id, method) = path.split_once('/').unwrap_or((path, ""));
    let id = percent_encoding::percent_decode_str(id)
        .decode_utf8()
        .ok()
        .filter(|id| !id.is_empty())?;
    Some((id.into_owned(), format!("/{method}")))
}

/// Removes `Connection` and the headers that it names. `Upgrade` stays, because flows recognise
/// websockets by it.
pub fn strip_connection_options(headers: &mut HeaderMap) {
    let options: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok())
        .filter(|name| *name != UPGRADE)
        .collect();
    for name in options.iter().chain(&[CONNECTION]) {
        headers.remove(name);
    }
}

/// Removes the headers that belong to one connection, also those that `Connection` names.
pub fn strip_connection(headers: &mut HeaderMap) {
    strip_connection_options(headers);
    for name in [CONTENT_LENGTH, TE, TRAILER, TRANSFER_ENCODING, UPGRADE] {
        headers.remove(name);
    }
    for name in [
        "keep-alive",
        "proxy-connection",
        "proxy-authorization",
        "proxy-authenticate",
    ] {
        headers.remove(name);
    }
}

/// Converts a text to the value of a header.
///
/// # Errors
///
/// It has control characters, for example a line break that would begin another header.
pub(crate) fn header_value(text: &str) -> Result<HeaderValue, InvalidHeader> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| InvalidHeader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_one_form() {
        for (given, plain) in [
            ("/a/b", "/a/b"),
            ("//admin//x/", "/admin/x/"),
            ("/%61dmin/%2e%2E/x", "/x"),
            ("/a/./b/..", "/a/"),
            ("/..", "/"),
            ("/a%2Fb%20c%", "/a%2Fb%20c%"),
            ("/a%zz%4", "/a%zz%4"),
            ("/a/%2%65%2%65/x", "/x"),
            ("/a/%%32e%%32%65/x", "/x"),
            ("/a%2541ü%C3%BC", "/a%2541ü%C3%BC"),
            ("", "/"),
        ] {
            assert_eq!(normalized_path(given), plain, "{given}");
            assert_eq!(normalized_path(plain), plain);
        }
    }
}
