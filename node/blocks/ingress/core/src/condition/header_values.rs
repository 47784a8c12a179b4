//! The values that a server may take from a header which a request has more than once.
//!
//! `request.header.NAME` is the first value, as in Apigee. Other servers take the last one, any of
//! them, or all of them joined by commas (RFC 9110, section 5.3). CGI and WSGI servers also read
//! `x_role` as `x-role`. So `x-role: a` before `x-role: admin` must not skip a step for `admin`.

use std::borrow::Cow;

use http::header::COOKIE;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::readings::{guards_server, is_policy_variable};
use crate::variable::part::{MessagePart, ValuePick};
use crate::variable::{FlowState, FlowValue, VariableId};

/// The standard headers that are lists. Ordinary clients and proxies send several values in them,
/// so a condition on the first one means just that.
const LISTS: [&str; 28] = [
    "accept",
    "accept-charset",
    "accept-encoding",
    "accept-language",
    "access-control-request-headers",
    "baggage",
    "cache-control",
    "content-encoding",
    "content-language",
    "forwarded",
    "grpc-accept-encoding",
    "if-match",
    "if-none-match",
    "keep-alive",
    "link",
    "pragma",
    "prefer",
    "priority",
    "range",
    "tracestate",
    "upgrade",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-server",
];
/// The prefix of the headers that only browsers set. Many of them are lists, such as `Sec-CH-UA`.
const BROWSER_PREFIX: &str = "sec-";

/// The standard headers that have one value, in which a comma is an ordinary character.
const WITH_COMMAS: [&str; 8] = [
    "authorization",
    "cookie",
    "date",
    "if-modified-since",
    "if-range",
    "if-unmodified-since",
    "referer",
    "user-agent",
];

/// Returns the values besides `value` that a server may read for `variable`. They are empty unless
/// the variable stands for a repeated header of the request.
pub(super) fn other_values(
    variable: VariableId,
    value: Option<&FlowValue>,
    state: &FlowState,
) -> Vec<String> {
    let Some(request) = state.message(VariableId::REQUEST) else {
        return Vec::new();
    };
    let headers = &request.headers;
    let text = match value {
        Some(FlowValue::Text(text)) => Some(text.as_str()),
        Some(_) => return Vec::new(),
        None => None,
    };

    let entry = state.names().entry(variable);
    let mut values = match &entry.part {
        Some((message, MessagePart::Header(name, ValuePick::First)))
            if state.resolve(*message) == VariableId::REQUEST =>
        {
            possible_values(headers, name)
        }
        _ if is_policy_variable(variable, state) => possible_sources(text, headers, state)
            .into_iter()
            .flat_map(|name| possible_values(headers, name))
            .collect(),
        _ => Vec::new(),
    };

    values.retain(|other| Some(&**other) != text);
    values.sort_unstable();
    values.dedup();
    values.into_iter().map(Cow::into_owned).collect()
}

/// Returns the lines besides the first one that a server may read for the header `name`. They are
/// empty unless `message` is the request.
pub(crate) fn other_lines<'a>(
    message: VariableId,
    name: &HeaderName,
    state: &'a FlowState,
) -> Vec<Cow<'a, str>> {
    let is_request = state.resolve(message) == VariableId::REQUEST;
    // Browsers send each cookie in a line of its own over HTTP/2.
    if !is_request || !guards_server(state) || is_list(name) || name == COOKIE {
        return Vec::new();
    }
    let Some(request) = state.message(message) else {
        return Vec::new();
    };

    let headers = &request.headers;
    let other_spellings = headers
        .iter()
        .filter(|(other, _)| *other != name && is_same_variable(name, other))
        .map(|(_, line)| line);
    let lines = headers.get_all(name).iter().skip(1).chain(other_spellings);
    lines
        .map(|line| String::from_utf8_lossy(line.as_bytes()))
        .collect()
}

/// Returns the headers that a policy may have copied into a variable whose value is `text`.
fn possible_sources<'a>(
    text: Option<&str>,
    headers: &'a HeaderMap,
    state: &'a FlowState,
) -> Vec<&'a HeaderName> {
    if let Some(text) = text {
        return headers
            .keys()
            .filter(|name| is_first_value(text, &headers[*name]))
            .collect();
    }

    // Null is the copy of a header that the request has in none of the proxy's spellings.
    let named = || state.names().request_headers();
    named()
        .filter(|name| {
            !named().any(|other| is_same_variable(name, other) && headers.contains_key(other))
        })
        .collect()
}

/// Returns all values that a server may read for the header `name`.
fn possible_values<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<Cow<'a, str>> {
    if is_list(name) {
        return Vec::new();
    }

    let lines = || {
        headers
            .iter()
            .filter(|(other, _)| is_same_variable(name, other))
            .map(|(_, line)| line)
    };
    if WITH_COMMAS.contains(&name.as_str()) {
        return lines()
            .map(|line| String::from_utf8_lossy(first_value(line)))
            .collect();
    }

    let mut values: Vec<_> = lines()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .map(|value| String::from_utf8_lossy(value.trim_ascii()))
        .collect();
    if values.len() > 1 {
        values.push(values.join(", ").into());
    }
    values
}

/// Whether a policy reads `text` from this line. It decodes and trims the line as
/// `HttpMessage::header_values` does.
fn is_first_value(text: &str, line: &HeaderValue) -> bool {
    String::from_utf8_lossy(first_value(line)).trim() == text
}

/// Returns the part of a line that `request.header.NAME` would be.
fn first_value(line: &HeaderValue) -> &[u8] {
    let mut values = line.as_bytes().split(|byte| *byte == b',');
    values.next().unwrap_or_default().trim_ascii()
}

fn is_list(name: &HeaderName) -> bool {
    LISTS.contains(&name.as_str()) || name.as_str().starts_with(BROWSER_PREFIX)
}

/// Whether a CGI server gives two headers to its program in one variable.
fn is_same_variable(name: &HeaderName, other: &HeaderName) -> bool {
    let normalize = |letter| if letter == b'_' { b'-' } else { letter };
    let name = name.as_str().bytes().map(normalize);
    name.eq(other.as_str().bytes().map(normalize))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::HttpMessage;

    #[test]
    fn a_line_is_known_by_the_text_that_a_policy_reads_from_it() {
        let name = HeaderName::from_static("x-role");
        for line in [&b"\xff"[..], b"a\xc2\xa0", b" a\xff ,b", b""] {
            let line = HeaderValue::from_bytes(line).unwrap();
            let mut request = HttpMessage::request();
            request.headers.append(&name, line.clone());

            let copy = request.header_values(&name).next().unwrap();
            assert!(is_first_value(&copy, &line), "{line:?}");
        }
    }
}
