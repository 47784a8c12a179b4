//! A stored CloudEvent (an *envelope*) on its way to a subscriber. A field is parsed only when a
//! routing rule or a gRPC app needs it. An HTTP app gets the stored bytes unchanged.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_util::work::{JsonShape, NODE_STEPS, OverBudget};
use serde_json::{Map, Value};

use crate::pubsub::envelope::{
    self, BINARY, ContentKind, DEFAULT_TYPE, EnvelopeFields, EventMetadata, MAX_FIELDS, is_raw,
    metadata_value, read_fields,
};

/// The fields that a gRPC app gets as message fields, and not as extensions.
const CORE_FIELDS: [&str; 7] = [
    "id",
    "source",
    "type",
    "specversion",
    "datacontenttype",
    "data",
    "data_base64",
];
/// The maximum number of fields in a stored envelope, and of JSON values in its extensions. The
/// margin is for the fields that the node adds to those of the app.
const MAX_STORED_FIELDS: u64 = MAX_FIELDS + 24;
/// The cost of reading or wrapping one byte of an event, in steps (units of CPU work).
const READING_STEPS_PER_BYTE: u64 = 2;

/// A CloudEvent in JSON.
#[derive(Debug, Clone)]
pub struct ReceivedEvent {
    json: Bytes,
    /// The JSON text of each field.
    fields: BTreeMap<String, Bytes>,
}

/// Why an event cannot be given to an app. No error text contains any part of the event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The event was published with `rawPayload`, and the subscription does not have that setting.
    #[error("the event is no CloudEvent in JSON: subscribe with the metadata rawPayload to get it")]
    NotCloudEvent,
    /// `data_base64` is not valid base64.
    #[error("data_base64 of the event is no text in base64")]
    InvalidBase64,
    /// The envelope has too many fields, or its extensions too many values.
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
}

impl ReceivedEvent {
    /// Returns the cost in steps of reading or wrapping an event with this metadata.
    pub fn steps<'a>(
        payload: &[u8],
        metadata: impl Iterator<Item = (&'a String, &'a String)>,
    ) -> u64 {
        // Each entry costs one node of a JSON tree, plus its bytes.
        let entries = metadata.map(|(name, value)| NODE_STEPS + (name.len() + value.len()) as u64);
        (payload.len() as u64 + entries.sum::<u64>()) * READING_STEPS_PER_BYTE
    }

    /// Reads a stored event.
    ///
    /// # Errors
    ///
    /// It is not a JSON object, or has too many fields.
    pub fn read(payload: Bytes) -> Result<Self, Error> {
        Self::read_with_limit(payload, MAX_STORED_FIELDS)
    }

    fn read_with_limit(payload: Bytes, max_fields: u64) -> Result<Self, Error> {
        let fields = read_fields(&payload, max_fields).map_err(|error| match error {
            envelope::Error::OverBudget(over) => Error::OverBudget(over),
            envelope::Error::InvalidCloudEvent(_)
            | envelope::Error::RawPayload(_)
            | envelope::Error::Rule(_) => Error::NotCloudEvent,
        })?;

        let fields = fields
            .into_iter()
            .map(|(name, json)| (name, payload.slice_ref(json.get().as_bytes())))
            .collect();
        Ok(Self {
            json: payload,
            fields,
        })
    }

    /// Puts a stored event into a new envelope, for a subscription with `rawPayload`. `id` must be
    /// the same at each attempt.
    pub fn wrap_raw(
        payload: &[u8],
        id: &str,
        pubsub: &str,
        topic: &str,
        metadata: &EventMetadata,
    ) -> Self {
        let mut envelope = EnvelopeFields::default();
        for (name, value) in [
            ("id", id),
            ("source", "Dapr"),
            ("type", DEFAULT_TYPE),
            ("specversion", "1.0"),
            ("datacontenttype", BINARY),
            ("pubsubname", pubsub),
            ("topic", topic),
        ] {
            envelope.set(name, value);
        }
        envelope.set_bytes(payload);

        if let Some(trace) =
            metadata_value(metadata, "traceparent").or_else(|| metadata_value(metadata, "traceid"))
        {
            envelope.set_trace(trace);
            envelope.set(
                "tracestate",
                metadata_value(metadata, "tracestate").unwrap_or_default(),
            );
        }
        if let Some(baggage) = metadata_value(metadata, "baggage") {
            envelope.set("baggage", baggage);
        }

        Self::from_fields(&envelope)
    }

    /// Reads an event in the binary mode of CloudEvents' "Kafka Protocol Binding": the metadata
    /// `ce_<name>` has the fields, and the payload is the data. `None` unless it was published with
    /// `rawPayload` and the metadata `content-type: application/octet-stream`.
    pub fn from_binary_mode(payload: &[u8], metadata: &EventMetadata) -> Option<Self> {
        let content_type = metadata_value(metadata, "content-type")?;
        if ContentKind::from_content_type(content_type) != ContentKind::Binary
            || is_raw(metadata) != Ok(true)
        {
            return None;
        }

        let mut envelope = EnvelopeFields::default();
        let fields = metadata.iter().filter_map(|(name, value)| {
            let field = name.to_ascii_lowercase().strip_prefix("ce_")?.to_owned();
            (field != "data").then(|| (field.into(), value.as_str()))
        });
        envelope.set_all(fields.collect());
        envelope.set("datacontenttype", content_type);
        envelope.set_bytes(payload);

        Some(Self::from_fields(&envelope))
    }

    fn from_fields(envelope: &EnvelopeFields<'_>) -> Self {
        Self::read_with_limit(envelope.to_json(), u64::MAX)
            .expect("an envelope of texts is a JSON object")
    }

    /// The whole envelope.
    pub fn json(&self) -> &Bytes {
        &self.json
    }

    /// Returns a field, if it is a string.
    pub fn text(&self, name: &str) -> Option<String> {
        serde_json::from_slice(self.fields.get(name)?).ok()
    }

    /// Returns `traceparent`, or else `traceid`. The publisher may have written any text there.
    pub fn traceparent(&self) -> Option<String> {
        self.text("traceparent").or_else(|| self.text("traceid"))
    }

    /// Returns the data as a gRPC app gets it. Returns `None` if the content type is neither JSON
    /// nor text, because Dapr sends no data in that case.
    ///
    /// # Errors
    ///
    /// `data_base64` cannot be decoded.
    pub fn data(&self) -> Result<Option<Bytes>, Error> {
        let non_null_field = |name: &str| self.fields.get(name).filter(|json| &json[..] != b"null");
        if non_null_field("data_base64").is_some() {
            let bytes = self
                .text("data_base64")
                .and_then(|text| STANDARD.decode(text).ok())
                .ok_or(Error::InvalidBase64)?;
            return Ok(Some(Bytes::from(bytes)));
        }

        let Some(json) = non_null_field("data") else {
            return Ok(Some(Bytes::new()));
        };
        // CloudEvents says that data without a content type is JSON.
        let kind = self
            .text("datacontenttype")
            .map_or(ContentKind::Json, |kind| {
                ContentKind::from_content_type(&kind)
            });
        Ok(match kind {
            ContentKind::Json | ContentKind::CloudEvent => Some(json.clone()),
            ContentKind::Text => Some(self.text("data").map_or_else(|| json.clone(), Bytes::from)),
            ContentKind::Binary | ContentKind::Other => None,
        })
    }

    /// Returns the fields that a gRPC app gets as `extensions`.
    ///
    /// # Errors
    ///
    /// They have too many values or levels. CloudEvents allows only scalars there.
    pub fn extensions(&self) -> Result<Map<String, Value>, Error> {
        let mut extensions = Map::new();
        let mut values = 0;
        for (name, json) in self
            .fields()
            .filter(|(name, _)| !CORE_FIELDS.contains(name))
        {
            values += JsonShape::measure(json)?.values;
            OverBudget::check_limit(
                values,
                MAX_STORED_FIELDS,
                "JSON values in the extensions of its CloudEvent",
            )?;
            if let Ok(value) = serde_json::from_slice(json) {
                extensions.insert(name.to_owned(), value);
            }
        }
        Ok(extensions)
    }

    /// The name and the JSON text of each field.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.fields
            .iter()
            .map(|(name, json)| (name.as_str(), &json[..]))
    }
}
