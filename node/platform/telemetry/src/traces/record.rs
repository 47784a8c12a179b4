//! The data of a finished span, as it is queued for the collectors.

use std::borrow::Cow;
use std::time::Duration;

use callboard_http::trace_context::SpanContext;
use callboard_types::Timestamp;

/// A span that has ended.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SpanRecord {
    pub context: SpanContext,
    pub parent: Option<u64>,
    pub name: String,
    pub kind: SpanKind,
    pub start_time: Timestamp,
    pub duration: Duration,
    pub attributes: Vec<(Cow<'static, str>, AttributeValue)>,
    pub error: Option<String>,
}

/// Which side of a request the span describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    /// Work inside the node.
    Internal,
    /// The node handles a request.
    Server,
    /// The node sends a request.
    Client,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AttributeValue {
    Text(String),
    Number(i64),
}
