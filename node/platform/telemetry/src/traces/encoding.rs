//! Encodes spans for collectors: as OTLP, or as Zipkin's JSON.
//!
//! Sources: the "OpenTelemetry Protocol Specification" (OTLP), and `POST /api/v2/spans` of Zipkin's
//! API.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use callboard_proto::otlp::any_value::Value as Any;
use callboard_proto::otlp::span::SpanKind as OtlpKind;
use callboard_proto::otlp::status::StatusCode;
use callboard_proto::otlp::{
    AnyValue, ExportTraceServiceRequest, InstrumentationScope, KeyValue, Resource, ResourceSpans,
    ScopeSpans, Span, Status,
};
use callboard_types::Timestamp;
use serde_json::{Map, Value, json};

use super::record::{AttributeValue, SpanKind, SpanRecord};

/// The resource that all spans of a node belong to, as OpenTelemetry defines it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TelemetryResource {
    pub service: String,
    pub attributes: Vec<(String, String)>,
}

/// Builds the OTLP export request for a batch of spans.
pub(crate) fn to_otlp(
    source: &TelemetryResource,
    records: &[SpanRecord],
) -> ExportTraceServiceRequest {
    let text = |key: &str, text: &str| KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue {
            value: Some(Any::StringValue(text.to_owned())),
        }),
    };
    let attributes = std::iter::once(text("service.name", &source.service));
    let attributes = attributes.chain(
        source
            .attributes
            .iter()
            .map(|(key, value)| text(key, value)),
    );

    let scope = InstrumentationScope {
        name: "callboard".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let spans = ScopeSpans {
        scope: Some(scope),
        spans: records.iter().map(to_otlp_span).collect(),
    };

    let resource = Some(Resource {
        attributes: attributes.collect(),
    });
    ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans {
            resource,
            scope_spans: vec![spans],
        }],
    }
}

fn to_otlp_span(record: &SpanRecord) -> Span {
    let id = |id: u64| Bytes::copy_from_slice(&id.to_be_bytes());
    let start = unix_nanos(record.start_time);
    let end = start.saturating_add(duration_nanos(record.duration));
    let attribute = |(key, value): &(Cow<'static, str>, AttributeValue)| KeyValue {
        key: key.to_string(),
        value: Some(AnyValue {
            value: Some(match value {
                AttributeValue::Text(text) => Any::StringValue(text.clone()),
                AttributeValue::Number(number) => Any::IntValue(*number),
            }),
        }),
    };

    Span {
        trace_id: Bytes::copy_from_slice(&record.context.trace.to_be_bytes()),
        span_id: id(record.context.span),
        trace_state: String::new(),
        parent_span_id: record.parent.map(id).unwrap_or_default(),
        name: record.name.clone(),
        kind: match record.kind {
            SpanKind::Internal => OtlpKind::Internal,
            SpanKind::Server => OtlpKind::Server,
            SpanKind::Client => OtlpKind::Client,
        }
        .into(),
        start_time_unix_nano: start,
        end_time_unix_nano: end,
        attributes: record.attributes.iter().map(attribute).collect(),
        status: record.error.clone().map(|message| Status {
            message,
            code: StatusCode::Error.into(),
        }),
    }
}

fn unix_nanos(at: Timestamp) -> u64 {
    u64::try_from(at.as_micros())
        .unwrap_or(0)
        .saturating_mul(1_000)
}

fn duration_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Builds Zipkin's JSON array for a batch of spans.
pub(crate) fn to_zipkin(resource: &TelemetryResource, records: &[SpanRecord]) -> Value {
    records
        .iter()
        .map(|record| to_zipkin_span(resource, record))
        .collect()
}

fn to_zipkin_span(resource: &TelemetryResource, record: &SpanRecord) -> Value {
    let mut tags = Map::new();
    for (key, value) in &record.attributes {
        let text = match value {
            AttributeValue::Text(text) => text.clone(),
            AttributeValue::Number(number) => number.to_string(),
        };
        tags.insert(key.to_string(), text.into());
    }
    if let Some(error) = &record.error {
        tags.insert("error".to_owned(), error.as_str().into());
    }

    let mut span = json!({
        "traceId": format!("{:032x}", record.context.trace),
        "id": format!("{:016x}", record.context.span),
        "name": record.name,
        "timestamp": record.start_time.as_micros(),
        "duration": u64::try_from(record.duration.as_micros()).unwrap_or(u64::MAX).max(1),
        "localEndpoint": { "serviceName": resource.service },
        "tags": tags,
    });
    if let Some(parent) = record.parent {
        span["parentId"] = format!("{parent:016x}").into();
    }
    match record.kind {
        SpanKind::Internal => {}
        SpanKind::Server => span["kind"] = "SERVER".into(),
        SpanKind::Client => span["kind"] = "CLIENT".into(),
    }
    span
}

#[cfg(test)]
mod tests {
    use callboard_http::trace_context::SpanContext;

    use super::*;

    fn record(parent: Option<u64>, error: Option<&str>) -> SpanRecord {
        SpanRecord {
            context: SpanContext {
                trace: 0xab,
                span: 0xcd,
                is_sampled: true,
            },
            parent,
            name: "CallActor/cat/stroke".to_owned(),
            kind: SpanKind::Server,
            start_time: Timestamp::from_micros(1_000_000),
            duration: Duration::from_nanos(2_500),
            attributes: vec![
                ("url.path".into(), AttributeValue::Text("/x".to_owned())),
                (
                    "http.response.status_code".into(),
                    AttributeValue::Number(200),
                ),
            ],
            error: error.map(str::to_owned),
        }
    }

    fn node() -> TelemetryResource {
        TelemetryResource {
            service: "zoo".to_owned(),
            attributes: vec![("host.name".to_owned(), "h1".to_owned())],
        }
    }

    #[test]
    fn otlp_has_the_trace_the_parent_and_the_times_of_a_span() {
        let request = to_otlp(&node(), &[record(Some(7), None), record(None, Some("no"))]);
        let [of_node] = &request.resource_spans[..] else {
            panic!("one resource")
        };
        let keys: Vec<_> = of_node
            .resource
            .as_ref()
            .unwrap()
            .attributes
            .iter()
            .map(|attribute| attribute.key.as_str())
            .collect();
        assert_eq!(keys, ["service.name", "host.name"]);
        let [first, second] = &of_node.scope_spans[0].spans[..] else {
            panic!("two spans")
        };
        assert_eq!(
            (first.trace_id.len(), &first.span_id[..]),
            (16, &0xcd_u64.to_be_bytes()[..])
        );
        assert_eq!(
            (&first.parent_span_id[..], second.parent_span_id.len()),
            (&7_u64.to_be_bytes()[..], 0)
        );
        assert_eq!(
            (first.start_time_unix_nano, first.end_time_unix_nano),
            (1_000_000_000, 1_000_002_500)
        );
        assert_eq!((first.attributes.len(), &first.status), (2, &None));
        assert_eq!(
            second.status.as_ref().map(|status| status.code()),
            Some(StatusCode::Error)
        );
    }

    #[test]
    fn zipkin_has_the_same_data() {
        let spans = to_zipkin(&node(), &[record(Some(7), Some("no"))]);
        let span = &spans[0];
        assert_eq!(span["traceId"], "000000000000000000000000000000ab");
        assert_eq!(
            (&span["id"], &span["parentId"]),
            (&"00000000000000cd".into(), &"0000000000000007".into())
        );
        assert_eq!(
            (&span["kind"], &span["duration"], &span["tags"]["error"]),
            (&"SERVER".into(), &2.into(), &"no".into())
        );
        assert_eq!(span["localEndpoint"]["serviceName"], "zoo");
    }
}
