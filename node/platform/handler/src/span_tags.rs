//! The attributes of spans that HTTP and gRPC have in common.

use std::fmt::Display;

use callboard_telemetry::traces::span::Span;
use http::HeaderMap;

/// The prefix of the headers that appear in traces.
const TRACED_HEADER_PREFIX: &str = "dapr-";
/// The suffixes of binary or secret headers, which are left out.
const HIDDEN_SUFFIXES: [&str; 2] = ["-bin", "-token"];

/// Adds the `dapr-*` headers, except binary and secret ones.
pub fn tag_headers(span: &mut Span, headers: &HeaderMap) {
    for (name, value) in headers {
        let name = name.as_str();
        if name.starts_with(TRACED_HEADER_PREFIX)
            && !HIDDEN_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        {
            span.set_attribute(name.to_owned(), String::from_utf8_lossy(value.as_bytes()));
        }
    }
}

/// Adds the store of a request. `system` is the kind of store, and `statement` describes the
/// operation.
pub fn tag_store(span: &mut Span, system: &str, store: &str, statement: impl Display) {
    span.set_attribute("db.system", system);
    span.set_attribute("db.connection_string", system);
    span.set_attribute("db.name", store);
    span.set_attribute("db.statement", statement);
}

/// Adds the topic of a publish.
pub fn tag_topic(span: &mut Span, topic: &str) {
    span.set_attribute("messaging.system", "pubsub");
    span.set_attribute("messaging.destination", topic);
    span.set_attribute("messaging.destination_kind", "topic");
}
