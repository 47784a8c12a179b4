//! Converts what an app publishes into the event that the broker stores: a CloudEvent in JSON (the
//! *envelope*), or the raw bytes.
//!
//! The app's JSON is copied as text, so numbers keep all their digits. The broker never parses an
//! envelope, so the order key and the expiry are stored beside it.
//!
//! Sources: CloudEvents 1.0, "JSON Event Format"; Dapr's pages "Publishing & subscribing messages
//! with Cloudevents", "Message Time-to-Live" and "How-To: Enable the transactional outbox pattern".

mod fields;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use callboard_types::Timestamp;
use callboard_util::parse::duration::parse_go_duration;
use callboard_util::work::OverBudget;

use self::fields::format_time;
pub(crate) use self::fields::{EnvelopeFields, read_fields};
use crate::pubsub::broker_rules::{PublishTerms, PubsubRules, ROUTING_KEY, RuleError};

/// The content type of an envelope.
pub const CLOUD_EVENT: &str = "application/cloudevents+json";
/// The content type of bytes.
pub const BINARY: &str = "application/octet-stream";
/// The `traceparent` of an event that has no trace.
pub const NO_TRACE: &str = "00-00000000000000000000000000000000-0000000000000000-00";
/// The `type` of an event, unless its publisher gives one.
pub(crate) const DEFAULT_TYPE: &str = "com.dapr.event.sent";

/// The cap on a time to live, so that the year of `expiration` has four digits.
const MAX_TIME_TO_LIVE: Duration = Duration::from_secs(290 * 365 * 86_400);
/// The maximum number of fields in an app's own envelope.
pub(crate) const MAX_FIELDS: u64 = 1_000;
/// The small events of one request share allocations of up to this size.
const CHUNK_BYTES: usize = 16 << 10;

/// The metadata of a publish. It travels with the event, and the subscriber gets it as headers.
pub type EventMetadata = BTreeMap<String, String>;

/// An event that is ready to be sent to the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingEvent {
    /// The envelope, or the app's own bytes with `rawPayload`.
    pub payload: Bytes,
    /// All metadata of the publish.
    pub metadata: EventMetadata,
    /// The order key, such as the metadata `partitionKey`. Events with the same key arrive in
    /// order.
    pub key: Option<String>,
    /// The time at which the event expires, and is no longer delivered.
    pub expires_at: Option<Timestamp>,
    /// The earliest time at which the event is delivered.
    pub due_at: Option<Timestamp>,
}

/// The publisher, destination and time of a publish. All events of one request have the same
/// origin.
#[derive(Debug, Clone, Copy)]
pub struct EventOrigin<'a> {
    /// The publisher, which is the `source` of its events.
    pub app_id: &'a str,
    /// The name of the Component.
    pub pubsub: &'a str,
    /// The Component's rules for interpreting the metadata.
    pub rules: &'a PubsubRules,
    /// The topic as the app names it.
    pub topic: &'a str,
    /// W3C Trace Context. Empty: there is no trace.
    pub traceparent: &'a str,
    /// W3C Trace Context. May be empty.
    pub tracestate: &'a str,
    /// W3C Baggage. May be empty.
    pub baggage: &'a str,
    /// The wall clock of the node.
    pub now: Timestamp,
}

/// Why an event cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The metadata `rawPayload` has this value, which is not a boolean.
    #[error("rawPayload value must be a valid boolean: actual is '{0}'")]
    RawPayload(String),
    /// The metadata requests something that the broker cannot do.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The content type is [`CLOUD_EVENT`], but the data is not a JSON object. The text is the
    /// parser's.
    #[error("{0}")]
    InvalidCloudEvent(String),
    /// The envelope has too many fields.
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
}

/// How an envelope carries data of a content type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentKind {
    /// `application/json`.
    Json,
    /// [`CLOUD_EVENT`].
    CloudEvent,
    /// `text/*` and `application/xml`.
    Text,
    /// [`BINARY`], and the types of Protocol Buffers.
    Binary,
    /// All other types. An envelope carries them as text.
    Other,
}

impl ContentKind {
    /// Classifies a content type, ignoring parameters and case.
    pub fn from_content_type(content_type: &str) -> Self {
        if content_type == "application/json" {
            return Self::Json;
        }

        let mut essence = Cow::from(content_type.split(';').next().unwrap_or_default().trim());
        if essence.bytes().any(|byte| byte.is_ascii_uppercase()) {
            essence.to_mut().make_ascii_lowercase();
        }
        match &*essence {
            "application/json" => Self::Json,
            CLOUD_EVENT => Self::CloudEvent,
            BINARY | "application/cloudevents+protobuf" | "application/x-protobuf" => Self::Binary,
            essence if essence.starts_with("text/") || essence == "application/xml" => Self::Text,
            _ => Self::Other,
        }
    }
}

/// Builds the events of one request. Most fields of their envelopes are the same, and it writes
/// those only once.
#[derive(Debug)]
pub struct OutgoingEventBuilder<'a> {
    origin: EventOrigin<'a>,
    /// The JSON object of the fields that the origin gives.
    shared_json: Bytes,
    /// Scratch buffers for the id and the envelope, which are reused from event to event.
    id: String,
    json: Vec<u8>,
    chunk: PayloadChunk,
}

/// The memory for the next payloads. An allocation for each one would take longer than writing its
/// JSON.
#[derive(Debug, Default)]
struct PayloadChunk {
    spare: BytesMut,
    /// The bytes of all payloads so far.
    used: usize,
}

impl PayloadChunk {
    /// Copies a payload into the current chunk, or into a new one if it does not fit.
    ///
    /// Queues account only for payload bytes, so the chunks grow with the payloads. A request then
    /// holds at most three times their size.
    fn copy(&mut self, payload: &[u8]) -> Bytes {
        let chunk = &mut self.spare;
        if chunk.capacity() < payload.len() {
            // The rest of the old chunk is wasted, but it is smaller than this payload.
            *chunk = BytesMut::with_capacity(payload.len().max(self.used.min(CHUNK_BYTES)));
        }
        self.used += payload.len();
        chunk.extend_from_slice(payload);
        chunk.split().freeze()
    }
}

impl OutgoingEventBuilder<'_> {
    /// Builds the event for published data. `id` is a new random UUID. An empty `content_type`
    /// means text.
    ///
    /// # Errors
    ///
    /// The metadata cannot be obeyed, or the app's own envelope is not a JSON object.
    pub fn build(
        &mut self,
        id: impl Display,
        data: &[u8],
        content_type: &str,
        mut metadata: EventMetadata,
    ) -> Result<OutgoingEvent, Error> {
        let origin = &self.origin;
        let terms = origin
            .rules
            .publish_terms(origin.now, |name| metadata_value(&metadata, name))?;
        let expiry = origin.expiry(&metadata, terms.due_at);

        if is_raw(&metadata)? {
            // Without an envelope, only the metadata can carry the trace.
            for (name, value) in [
                ("traceid", origin.traceparent),
                ("tracestate", origin.tracestate),
                ("baggage", origin.baggage),
            ] {
                if !value.is_empty() {
                    metadata
                        .entry(name.to_owned())
                        .or_insert_with(|| value.to_owned());
                }
            }
            return Ok(outgoing_event(
                self.chunk.copy(data),
                expiry,
                metadata,
                terms,
            ));
        }

        self.id.clear();
        write!(self.id, "{id}").expect("a string takes every write");
        let is_app_envelope =
            ContentKind::from_content_type(content_type) == ContentKind::CloudEvent;
        let mut fields = if is_app_envelope {
            EnvelopeFields::parse(data)?
        } else {
            EnvelopeFields::wrap(&self.id, data, content_type)
        };
        let expires_at = fields.set_expiration(expiry);

        let has_app_fields = is_app_envelope || fields.set_overrides(&metadata);
        // The shared fields can be reused only if the app has overridden none of them.
        if has_app_fields {
            origin.fill_defaults(&mut fields);
            fields.write_json(b"{}", &mut self.json);
        } else {
            fields.write_json(&self.shared_json, &mut self.json);
        }

        Ok(outgoing_event(
            self.chunk.copy(&self.json),
            expires_at,
            metadata,
            terms,
        ))
    }
}

impl<'a> EventOrigin<'a> {
    /// Returns the builder for the events of one request.
    pub fn event_builder(self) -> OutgoingEventBuilder<'a> {
        let mut shared = EnvelopeFields::default();
        self.fill_defaults(&mut shared);
        OutgoingEventBuilder {
            origin: self,
            shared_json: shared.to_json(),
            id: String::new(),
            json: Vec::new(),
            chunk: PayloadChunk::default(),
        }
    }

    /// Builds the event for one upsert of a state transaction. `id` is a new random UUID, and
    /// `metadata` is that of the operation: `contentType` describes the value, and each entry but
    /// `id` and the data becomes a field.
    ///
    /// # Errors
    ///
    /// The metadata cannot be obeyed.
    pub fn outbox_event(
        &self,
        id: impl Display,
        value: &[u8],
        metadata: &EventMetadata,
    ) -> Result<OutgoingEvent, Error> {
        // In a state operation, `partitionKey` selects the state's partition. So it serves as the
        // order key only if the metadata has no other.
        const STATE_PARTITION_KEY: &str = "partitionKey";
        let mut terms = self.rules.publish_terms(self.now, |name| {
            if name == STATE_PARTITION_KEY {
                None
            } else {
                metadata_value(metadata, name)
            }
        })?;
        terms.key = terms
            .key
            .or_else(|| metadata_value(metadata, STATE_PARTITION_KEY).map(str::to_owned));

        let content_type = metadata_value(metadata, "contentType").unwrap_or_default();
        let id = format!("outbox-{id}");
        let mut fields = EnvelopeFields::wrap(&id, value, content_type);
        self.fill_defaults(&mut fields);
        let is_field = |name: &str| !matches!(name, "id" | "data" | "data_base64");
        let extra_fields = metadata.iter().filter(|(name, _)| is_field(name));
        fields.set_all(
            extra_fields
                .map(|(name, value)| (name.into(), value.as_str()))
                .collect(),
        );

        // A time to live in this metadata is that of the state, not of the event.
        let expires_at = self.expiry(&EventMetadata::new(), terms.due_at);
        let routing = metadata_value(metadata, ROUTING_KEY)
            .map(|key| (ROUTING_KEY.to_owned(), key.to_owned()));
        Ok(outgoing_event(
            fields.to_json(),
            expires_at,
            routing.into_iter().collect(),
            terms,
        ))
    }

    /// Adds the fields that the publisher has not given.
    fn fill_defaults(&self, fields: &mut EnvelopeFields<'a>) {
        fields.set("topic", self.topic);
        fields.set("pubsubname", self.pubsub);

        if !fields.has("traceid") {
            // CloudEvents knows only `traceparent`. An app that sets it continues its own trace.
            let app_trace = fields.text("traceparent");
            let request_trace = if self.traceparent.is_empty() {
                NO_TRACE
            } else {
                self.traceparent
            };
            fields.set_trace(app_trace.map_or(Cow::from(request_trace), Cow::from));
        }

        let source = if self.app_id.is_empty() {
            "Dapr"
        } else {
            self.app_id
        };
        for (name, value) in [
            ("source", Cow::from(source)),
            ("type", DEFAULT_TYPE.into()),
            ("specversion", "1.0".into()),
            ("time", format_time(self.now).into()),
            ("tracestate", self.tracestate.into()),
        ] {
            if !fields.has(name) {
                fields.set(name, value);
            }
        }
        if !self.baggage.is_empty() && !fields.has("baggage") {
            fields.set("baggage", self.baggage);
        }
    }

    /// Returns when the event expires. Its time to live counts from when it is due.
    fn expiry(&self, metadata: &EventMetadata, due_at: Option<Timestamp>) -> Option<Timestamp> {
        let ttl = time_to_live(metadata).or(self.rules.default_ttl)?;
        let start = due_at.unwrap_or(self.now).max(self.now);
        Some(start.saturating_add(ttl.min(MAX_TIME_TO_LIVE)))
    }
}

/// Whether the metadata of a publish or a subscription has `rawPayload: true`.
///
/// # Errors
///
/// The value is not one that Go reads as a boolean.
pub fn is_raw(metadata: &EventMetadata) -> Result<bool, Error> {
    match metadata_value(metadata, "rawPayload") {
        Some("1" | "t" | "T" | "TRUE" | "true" | "True") => Ok(true),
        None | Some("0" | "f" | "F" | "FALSE" | "false" | "False") => Ok(false),
        Some(other) => Err(Error::RawPayload(other.to_owned())),
    }
}

/// Returns the value of an entry, unless it is empty. Ignores the case of its name.
pub fn metadata_value<'a>(metadata: &'a EventMetadata, name: &str) -> Option<&'a str> {
    let found = metadata
        .iter()
        .find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_empty());
    found.map(|(_, value)| value.as_str())
}

/// Returns the value of the metadata `cloudevent.<field>`.
fn find_override<'a>(metadata: &'a EventMetadata, field: &str) -> Option<&'a str> {
    metadata.iter().find_map(|(key, value)| {
        let (prefix, name) = key.split_once('.')?;
        let is_match =
            prefix.eq_ignore_ascii_case("cloudevent") && name.eq_ignore_ascii_case(field);
        (is_match && !value.is_empty()).then_some(value.as_str())
    })
}

/// Parses the time to live as whole seconds or a Go duration. As in Dapr, other values are ignored.
fn time_to_live(metadata: &EventMetadata) -> Option<Duration> {
    let text =
        metadata_value(metadata, "ttl").or_else(|| metadata_value(metadata, "ttlInSeconds"))?;
    let ttl = text
        .parse()
        .map(Duration::from_secs)
        .ok()
        .or_else(|| parse_go_duration(text).ok())?;
    (!ttl.is_zero()).then_some(ttl)
}

fn outgoing_event(
    payload: Bytes,
    expires_at: Option<Timestamp>,
    metadata: EventMetadata,
    terms: PublishTerms,
) -> OutgoingEvent {
    OutgoingEvent {
        payload,
        key: terms.key,
        metadata,
        expires_at,
        due_at: terms.due_at,
    }
}

#[cfg(test)]
mod tests;
