//! Filters the headers that pass from the caller to the app and back. Pure code.
//!
//! Headers that concern one connection (hop-by-hop headers, and those that `Connection` lists) are
//! dropped in both directions. Headers that the node adds replace those of the caller, so that a
//! caller cannot forge them. The declared length of a response is dropped, because the connection
//! computes it from the body that it really sends.

use std::net::IpAddr;

use http::header::{
    ACCEPT, CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, FORWARDED, HeaderName,
    HeaderValue,
};
use http::{HeaderMap, Method};

/// The header that says why the app's node has not called the app. The response then does not come
/// from the app. Status 403 means that access control denies it, 421 that nothing was sent to the
/// app.
pub(crate) const REFUSED: HeaderName = HeaderName::from_static("callboard-refused");

pub(super) const CALLER_APP_ID: HeaderName = HeaderName::from_static("dapr-caller-app-id");
pub(super) const CALLER_NAMESPACE: HeaderName = HeaderName::from_static("dapr-caller-namespace");
const CALLEE_APP_ID: HeaderName = HeaderName::from_static("dapr-callee-app-id");

/// What happens to one header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HeaderAction {
    Pass,
    Drop,
    /// Pass under the name `dapr-<name>`.
    Prefix,
}

/// The caller and the callee of an invocation.
#[derive(Debug, Clone)]
pub(crate) struct CallParties {
    pub caller: HeaderValue,
    pub caller_namespace: HeaderValue,
    pub callee: HeaderValue,
}

/// Headers for the machine that a call comes from: its address, its name, and both in the format of
/// RFC 7239.
#[derive(Debug, Clone)]
pub struct CallerMachine([(HeaderName, HeaderValue); 3]);

impl CallerMachine {
    /// Builds the headers from the address and host name of this node's machine.
    pub fn new(ip: IpAddr, host: &str) -> Self {
        let node = if ip.is_ipv6() {
            format!("\"[{ip}]\"")
        } else {
            ip.to_string()
        };
        let value = |text: String| {
            HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static(""))
        };

        Self([
            (
                HeaderName::from_static("x-forwarded-for"),
                value(ip.to_string()),
            ),
            (
                HeaderName::from_static("x-forwarded-host"),
                value(host.to_owned()),
            ),
            (
                FORWARDED,
                value(format!("for={node};by={node};host={host}")),
            ),
        ])
    }
}

/// Appends the headers that say where a call comes from, after any values that the caller sent.
pub(crate) fn append_forwarded(headers: &mut HeaderMap, machine: &CallerMachine) {
    for (name, value) in &machine.0 {
        headers.append(name, value.clone());
    }
}

/// Changes the caller's headers into those of the request to an app or an external endpoint.
pub fn filter_request(headers: &mut HeaderMap) {
    filter(headers, request_action);
}

/// Sets the headers that name caller and callee, replacing any values that the caller sent.
pub(crate) fn set_parties(headers: &mut HeaderMap, parties: &CallParties) {
    headers.insert(CALLER_APP_ID, parties.caller.clone());
    headers.insert(CALLER_NAMESPACE, parties.caller_namespace.clone());
    headers.insert(CALLEE_APP_ID, parties.callee.clone());
}

/// Changes the app's headers into those of the response to the caller.
pub fn filter_response(headers: &mut HeaderMap) {
    filter(headers, response_action);
}

/// Filters the headers of the response to a request with this method. A response to HEAD keeps its
/// length, because it has no body.
pub(crate) fn filter_response_for(method: &Method, headers: &mut HeaderMap) {
    let length = headers
        .remove(CONTENT_LENGTH)
        .filter(|_| *method == Method::HEAD);
    filter_response(headers);
    if let Some(length) = length {
        headers.insert(CONTENT_LENGTH, length);
    }
}

/// Whether the caller requests a stream of events.
pub fn wants_events(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|accept| {
        accept
            .as_bytes()
            .trim_ascii()
            .eq_ignore_ascii_case(b"text/event-stream")
    })
}

/// Marks a response as a stream of events, unless the app says that it is something else.
pub(crate) fn mark_events(headers: &mut HeaderMap, version: http::Version) {
    const EVENTS: HeaderValue = HeaderValue::from_static("text/event-stream");
    let content_type = headers.entry(CONTENT_TYPE).or_insert(EVENTS);
    if !content_type.as_bytes().starts_with(EVENTS.as_bytes()) {
        return;
    }

    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if version <= http::Version::HTTP_11 {
        headers.insert(CONNECTION, HeaderValue::from_static("keep-alive"));
    }
}

fn filter(headers: &mut HeaderMap, action: fn(&str) -> HeaderAction) {
    // Most requests lose few headers or none, so these lists stay short.
    let mut dropped: Vec<HeaderName> = Vec::new();
    let mut prefixed: Vec<HeaderName> = Vec::new();
    for name in headers.keys() {
        match action(name.as_str()) {
            HeaderAction::Pass => {}
            HeaderAction::Drop => dropped.push(name.clone()),
            HeaderAction::Prefix => prefixed.push(name.clone()),
        }
    }

    if headers.contains_key(CONNECTION) {
        let listed = headers
            .get_all(CONNECTION)
            .iter()
            .filter_map(|value| value.to_str().ok());
        dropped.extend(
            listed
                .flat_map(|value| value.split(','))
                .filter_map(|name| name.trim().parse().ok()),
        );
    }

    for name in dropped {
        headers.remove(name);
    }

    for name in prefixed {
        let Ok(renamed) = HeaderName::try_from(format!("dapr-{name}")) else {
            continue;
        };
        let values: Vec<HeaderValue> = headers.get_all(&name).iter().cloned().collect();
        headers.remove(name);
        for value in values {
            headers.append(renamed.clone(), value);
        }
    }
}

fn request_action(name: &str) -> HeaderAction {
    match name {
        "dapr-app-id" | "dapr-api-token" | "destination-app-id" | "host" | "expect" => {
            HeaderAction::Drop
        }
        // Only nodes may send headers with the prefix `callboard-`.
        name if is_hop_by_hop(name) || name.ends_with("-bin") || name.starts_with("callboard-") => {
            HeaderAction::Drop
        }
        name if name.starts_with("grpc-") => HeaderAction::Prefix,
        _ => HeaderAction::Pass,
    }
}

fn response_action(name: &str) -> HeaderAction {
    match name {
        "content-length" | "dapr-app-id" => HeaderAction::Drop,
        name if is_hop_by_hop(name) => HeaderAction::Drop,
        _ => HeaderAction::Pass,
    }
}

/// Whether a header belongs to one connection, and is not passed on (RFC 9110, section 7.6.1).
pub fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "proxy-connection"
            | "transfer-encoding"
            | "upgrade"
            | "http2-settings"
            | "te"
            | "trailer"
            | "proxy-authorization"
            | "proxy-authenticate"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            );
        }
        map
    }

    fn names(map: &HeaderMap) -> Vec<&str> {
        map.keys().map(HeaderName::as_str).collect()
    }

    #[test]
    fn hop_by_hop_headers_are_dropped_in_both_directions() {
        let given = [
            ("connection", "close, X-Mine"),
            ("connection", "other"),
            ("x-mine", "1"),
            ("other", "1"),
            ("keep-alive", "timeout=5"),
            ("proxy-connection", "keep-alive"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "websocket"),
            ("http2-settings", "x"),
            ("te", "trailers"),
            ("trailer", "x"),
            ("proxy-authorization", "x"),
            ("proxy-authenticate", "x"),
            ("x-kept", "1"),
        ];
        for filter in [filter_request, filter_response] {
            let mut map = headers(&given);
            filter(&mut map);
            assert_eq!(names(&map), ["x-kept"]);
        }
    }

    #[test]
    fn requests_lose_the_headers_that_are_meant_for_the_node() {
        let mut map = headers(&[
            ("dapr-app-id", "x"),
            ("dapr-api-token", "secret"),
            ("destination-app-id", "x"),
            ("grpc-trace-bin", "x"),
            ("thing-bin", "x"),
            ("callboard-method", "x"),
            ("authorization", "Basic x"),
            ("content-type", "application/json; utf-8"),
            ("content-length", "3"),
            ("grpc-timeout", "1S"),
            ("accept-encoding", "gzip"),
        ]);
        filter_request(&mut map);
        let mut left = names(&map);
        left.sort_unstable();
        assert_eq!(
            left,
            [
                "accept-encoding",
                "authorization",
                "content-length",
                "content-type",
                "dapr-grpc-timeout"
            ]
        );
    }

    #[test]
    fn answers_lose_their_declared_length() {
        let mut map = headers(&[
            ("content-length", "999"),
            ("dapr-app-id", "x"),
            ("set-cookie", "a"),
            ("set-cookie", "b"),
        ]);
        filter_response(&mut map);
        assert_eq!(map.get_all("set-cookie").iter().count(), 2);
        assert_eq!(names(&map), ["set-cookie"]);
    }

    #[test]
    fn a_caller_cannot_forge_who_calls() {
        let mut map = headers(&[
            ("dapr-caller-app-id", "admin"),
            ("dapr-caller-app-id", "root"),
        ]);
        let value = HeaderValue::from_static;
        let parties = CallParties {
            caller: value("me"),
            caller_namespace: value("ns"),
            callee: value("you"),
        };
        set_parties(&mut map, &parties);
        assert_eq!(
            map.get_all("dapr-caller-app-id").iter().collect::<Vec<_>>(),
            ["me"]
        );
        assert_eq!(
            (&map["dapr-caller-namespace"], &map["dapr-callee-app-id"]),
            (&value("ns"), &value("you"))
        );
    }

    #[test]
    fn the_callers_machine_is_added_behind_forwarded_headers_that_exist() {
        let mut map = headers(&[("x-forwarded-for", "192.0.2.1")]);
        append_forwarded(
            &mut map,
            &CallerMachine::new("10.0.0.1".parse().expect("an address"), "box"),
        );
        assert_eq!(
            map.get_all("x-forwarded-for").iter().collect::<Vec<_>>(),
            ["192.0.2.1", "10.0.0.1"]
        );
        assert_eq!(
            (&map["x-forwarded-host"], &map["forwarded"]),
            (
                &"box".parse().unwrap(),
                &"for=10.0.0.1;by=10.0.0.1;host=box".parse().unwrap()
            )
        );
        let mut map = HeaderMap::new();
        append_forwarded(
            &mut map,
            &CallerMachine::new("fd00::1".parse().expect("an address"), "box"),
        );
        assert_eq!(
            (&map["x-forwarded-for"], &map["forwarded"]),
            (
                &"fd00::1".parse().unwrap(),
                &"for=\"[fd00::1]\";by=\"[fd00::1]\";host=box"
                    .parse()
                    .unwrap()
            )
        );
    }

    #[test]
    fn only_the_exact_accept_header_asks_for_events() {
        for (accept, wanted) in [
            (" Text/Event-Stream ", true),
            ("text/event-stream, */*", false),
            ("*/*", false),
        ] {
            let mut map = HeaderMap::new();
            map.insert(ACCEPT, HeaderValue::from_static(accept));
            assert_eq!(wants_events(&map), wanted, "{accept}");
        }
    }
}
