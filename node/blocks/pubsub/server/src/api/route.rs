//! The HTTP route and the gRPC methods of pub/sub, with their admission rules.

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, RouteVerb, unescape};
use callboard_handler::span_tags::tag_topic;
use callboard_handler::{DaprMethod, DaprRoute, RequestClass};
use callboard_http::body::Body;
use callboard_http::escaping::query_unescape;
use callboard_http::trace_context::TraceContext;
use callboard_telemetry::traces::span::Span;
use http::{Method, Request};

const PUBLISH: RequestClass = RequestClass::new("publish", "v1");
const SUBSCRIBE: RequestClass = RequestClass::new("subscribe", "v1alpha1").auxiliary();

/// A publish over HTTP.
///
/// It is `POST|PUT publish/{pubsub}/{topic}`, or `publish/bulk/{pubsub}/{topic}`, which is also
/// below `/v1.0-alpha1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishRoute {
    /// The name of the component.
    pub pubsub: String,
    /// The whole rest of the path. It may be empty.
    pub topic: String,
    /// Whether the body is a list of entries.
    pub is_bulk: bool,
}

impl DaprRoute for PublishRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        let Some(rest) = path.strip_prefix("publish/") else {
            return Ok(None);
        };
        if RouteVerb::from_method(method) != RouteVerb::Write {
            return Ok(None);
        }

        let (is_bulk, rest) = match (version, rest.strip_prefix("bulk/")) {
            (ApiVersion::Stable | ApiVersion::Alpha1, Some(rest)) => (true, rest),
            (ApiVersion::Stable, None) => (false, rest),
            _ => return Ok(None),
        };

        let (pubsub, topic) = rest.split_once('/').unwrap_or((rest, ""));
        // As in Dapr, a `+` in a topic is a space.
        let topic = query_unescape(topic.trim_end_matches('/')).map_err(|cause| RouteError {
            parameter: "topic",
            cause,
        })?;
        Ok(Some(Self {
            pubsub: unescape("pubsubname", pubsub)?.into_owned(),
            topic: topic.into_owned(),
            is_bulk,
        }))
    }

    fn class(&self) -> &'static RequestClass {
        &PUBLISH
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        Some(if self.is_bulk {
            ParsedPart::Outline
        } else {
            ParsedPart::Few
        })
    }

    fn operation(&self) -> String {
        let bulk = if self.is_bulk { "bulk/" } else { "" };
        format!("/v1.0/publish/{bulk}{}/{}", self.pubsub, self.topic)
    }

    fn tag_span(&self, span: &mut Span, _request: &Request<Body>) {
        tag_topic(span, &self.topic);
    }

    fn reads_trace(&self, _trace: &TraceContext) -> bool {
        true
    }
}

/// A gRPC method of pub/sub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PubsubRpc {
    /// Publishes one event.
    PublishEvent,
    /// Publishes several events to one topic.
    BulkPublishEvent,
    /// Opens the stream over which an app gets the events of a topic.
    SubscribeTopicEvents,
}

impl DaprMethod for PubsubRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "PublishEvent" => Self::PublishEvent,
            "BulkPublishEvent" | "BulkPublishEventAlpha1" => Self::BulkPublishEvent,
            "SubscribeTopicEventsAlpha1" => Self::SubscribeTopicEvents,
            _ => return None,
        })
    }

    fn class(&self) -> &'static RequestClass {
        match self {
            Self::PublishEvent | Self::BulkPublishEvent => &PUBLISH,
            Self::SubscribeTopicEvents => &SUBSCRIBE,
        }
    }

    fn streams_requests(&self) -> bool {
        *self == Self::SubscribeTopicEvents
    }

    fn is_subscription(&self) -> bool {
        *self == Self::SubscribeTopicEvents
    }

    fn reads_trace(&self, _trace: &TraceContext) -> bool {
        matches!(self, Self::PublishEvent | Self::BulkPublishEvent)
    }
}
