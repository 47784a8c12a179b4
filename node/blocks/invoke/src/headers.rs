//! The headers that the node adds to an invocation and to its response.
//!
//! Those that name caller and callee replace the caller's values, so that it cannot forge them.
//! [`callboard_app::header_filter`] drops the headers that must not be passed on.

use std::net::IpAddr;

use callboard_app::caller::{CALLER_APP_ID, CALLER_NAMESPACE};
use callboard_app::header_filter::filter_response;
use http::header::{
    ACCEPT, CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, FORWARDED, HeaderName,
    HeaderValue,
};
use http::{HeaderMap, Method};

/// The header that says why the app's node has not called the app. The response then does not come
/// from the app. Status 403 means that access control denies it, 421 that nothing was sent to the
/// app.
pub(crate) const REFUSED: HeaderName = HeaderName::from_static("callboard-refused");

/// The id of the caller's cluster. Calls from another cluster are refused.
pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("callboard-cluster");

/// Names the callee. In a proxied gRPC call, it takes precedence over `dapr-app-id`.
pub const CALLEE_APP_ID: HeaderName = HeaderName::from_static("dapr-callee-app-id");

/// Converts a name to a header value. The value is empty if `text` has a control character.
///
/// Unlike `HeaderValue::from_str`, this accepts text that is not ASCII.
pub(crate) fn value_or_empty(text: &str) -> HeaderValue {
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or_else(|_| HeaderValue::from_static(""))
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

        Self([
            (
                HeaderName::from_static("x-forwarded-for"),
                value_or_empty(&ip.to_string()),
            ),
            (
                HeaderName::from_static("x-forwarded-host"),
                value_or_empty(host),
            ),
            (
                FORWARDED,
                value_or_empty(&format!("for={node};by={node};host={host}")),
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

/// Sets the headers that name caller and callee, replacing any values that the caller sent.
pub(crate) fn set_parties(headers: &mut HeaderMap, parties: &CallParties) {
    headers.insert(CALLER_APP_ID, parties.caller.clone());
    headers.insert(CALLER_NAMESPACE, parties.caller_namespace.clone());
    headers.insert(CALLEE_APP_ID, parties.callee.clone());
}

/// Filters the headers of the response to a request with this method. A response to HEAD keeps its
/// length, because it has no body.
pub fn filter_response_for(method: &Method, headers: &mut HeaderMap) {
    let length = headers.remove(CONTENT_LENGTH);
    filter_response(headers);
    if *method == Method::HEAD
        && let Some(length) = length
    {
        headers.insert(CONTENT_LENGTH, length);
    }
}

/// Whether the caller requests a stream of server-sent events.
pub fn wants_events(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|accept| {
        accept
            .as_bytes()
            .trim_ascii()
            .eq_ignore_ascii_case(b"text/event-stream")
    })
}

/// Marks a response as a stream of events, unless the app says that it is something else.
pub(crate) fn mark_event_stream(headers: &mut HeaderMap, version: http::Version) {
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
