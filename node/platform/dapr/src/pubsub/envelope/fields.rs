//! The fields of a CloudEvent envelope: reads them from JSON, changes them, and writes them back.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_types::Timestamp;
use callboard_util::parse::json::compact;
use callboard_util::work::OverBudget;
use chrono::{DateTime, SecondsFormat};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{ContentKind, Error, EventMetadata, MAX_FIELDS, find_override};

/// How many fields of a new envelope differ from event to event.
const PER_EVENT_FIELDS: usize = 4;

/// Formats a time as RFC 3339 in UTC, in whole seconds.
pub(super) fn format_time(at: Timestamp) -> String {
    DateTime::from_timestamp_micros(at.as_micros())
        .unwrap_or_default()
        .to_rfc3339_opts(SecondsFormat::Secs, true)
}

pub(super) fn parse_time(text: &str) -> Option<Timestamp> {
    DateTime::parse_from_rfc3339(text)
        .ok()
        .map(|time| Timestamp::from_micros(time.timestamp_micros()))
}

/// Splits an envelope into the JSON text of each field. Fails if it has more than `max_fields`.
pub(crate) fn read_fields(
    envelope: &[u8],
    max_fields: u64,
) -> Result<BTreeMap<String, &RawValue>, Error> {
    let mut json = serde_json::Deserializer::from_slice(envelope);
    let fields = json
        .deserialize_map(LimitedFields { max_fields })
        .and_then(|fields| json.end().map(|()| fields));
    let fields = fields.map_err(|error| Error::InvalidCloudEvent(error.to_string()))?;
    OverBudget::check_limit(fields.len() as u64, max_fields, "fields in its CloudEvent")?;
    Ok(fields)
}

/// A visitor that drops the fields beyond its limit, because small fields expand greatly in memory.
/// It keeps one too many, so that the caller can detect the excess.
struct LimitedFields {
    max_fields: u64,
}

impl<'de> Visitor<'de> for LimitedFields {
    type Value = BTreeMap<String, &'de RawValue>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some((name, json)) = entries.next_entry()? {
            if fields.len() as u64 <= self.max_fields {
                fields.insert(name, json);
            }
        }
        Ok(fields)
    }
}

/// The fields of an envelope, each name once. They borrow their texts, which are copied only into
/// the JSON.
#[derive(Debug)]
pub(crate) struct EnvelopeFields<'a>(Vec<(Cow<'a, str>, FieldValue<'a>)>);

impl Default for EnvelopeFields<'_> {
    fn default() -> Self {
        Self(Vec::with_capacity(PER_EVENT_FIELDS))
    }
}

#[derive(Debug)]
enum FieldValue<'a> {
    /// The content of a JSON string.
    Text(Cow<'a, str>),
    /// Any JSON value, as the app has written it.
    Json(Cow<'a, str>),
}

impl<'a> EnvelopeFields<'a> {
    /// Wraps `data` in the fields of a new envelope that differ from event to event.
    pub(super) fn wrap(id: &'a str, data: &'a [u8], content_type: &'a str) -> Self {
        let mut fields = Self::default();
        fields.set("id", id);
        fields.set(
            "datacontenttype",
            if content_type.is_empty() {
                "text/plain"
            } else {
                content_type
            },
        );

        let kind = ContentKind::from_content_type(content_type);
        match std::str::from_utf8(data) {
            Ok(text)
                if kind == ContentKind::Json && serde_json::from_str::<&RawValue>(text).is_ok() =>
            {
                fields.put("data", FieldValue::Json(compact(text)));
            }
            Ok(text) if kind != ContentKind::Binary => fields.set("data", text),
            // A JSON string cannot hold bytes that are not UTF-8.
            Ok(_) | Err(_) => fields.set_bytes(data),
        }
        fields
    }

    /// Parses the fields of the app's own envelope.
    pub(super) fn parse(data: &'a [u8]) -> Result<Self, Error> {
        let fields = read_fields(data, MAX_FIELDS)?;
        Ok(Self(
            fields
                .into_iter()
                .map(|(name, json)| (name.into(), FieldValue::Json(compact(json.get()))))
                .collect(),
        ))
    }

    /// Sets the `expiration` field to `expiry`, and returns when the event expires. Without an
    /// `expiry`, the field of the app's own envelope decides.
    pub(super) fn set_expiration(&mut self, expiry: Option<Timestamp>) -> Option<Timestamp> {
        let Some(at) = expiry else {
            return parse_time(&self.text("expiration")?);
        };
        self.set("expiration", format_time(at));
        Some(at)
    }

    /// Sets the fields that the metadata `cloudevent.<field>` gives, and returns whether it gives
    /// any.
    pub(super) fn set_overrides(&mut self, metadata: &'a EventMetadata) -> bool {
        let mut has_any = false;
        // `traceparent` comes after `traceid`, so it wins.
        for name in [
            "id",
            "source",
            "type",
            "subject",
            "traceid",
            "traceparent",
            "tracestate",
            "baggage",
        ] {
            let Some(value) = find_override(metadata, name) else {
                continue;
            };
            has_any = true;
            if matches!(name, "traceid" | "traceparent") {
                self.set_trace(value);
            } else {
                self.set(name, value);
            }
        }
        has_any
    }

    pub fn set(&mut self, name: &'static str, text: impl Into<Cow<'a, str>>) {
        self.put(name, FieldValue::Text(text.into()));
    }

    /// Sets fields whose names a client has chosen. There may be many, so this avoids the linear
    /// search that `set` does for each.
    pub fn set_all(&mut self, texts: BTreeMap<Cow<'a, str>, &'a str>) {
        self.0.retain(|(name, _)| !texts.contains_key(name));
        self.0.extend(
            texts
                .into_iter()
                .map(|(name, text)| (name, FieldValue::Text(text.into()))),
        );
    }

    pub fn set_bytes(&mut self, data: &[u8]) {
        self.set("data_base64", STANDARD.encode(data));
    }

    pub fn set_trace(&mut self, traceparent: impl Into<Cow<'a, str>>) {
        let traceparent = traceparent.into();
        self.set("traceid", traceparent.clone());
        self.set("traceparent", traceparent);
    }

    pub fn to_json(&self) -> Bytes {
        let mut out = Vec::new();
        self.write_json(b"{}", &mut out);
        out.into()
    }

    /// Replaces `out` by one object with these fields, and then the members of the compact object
    /// `other`.
    pub(super) fn write_json(&self, other: &[u8], out: &mut Vec<u8>) {
        // The constants count the quotes, the colon and the comma.
        let size = |(name, value): &(Cow<'_, str>, FieldValue<'_>)| match value {
            FieldValue::Text(text) => name.len() + text.len() + 6,
            FieldValue::Json(json) => name.len() + json.len() + 4,
        };
        out.clear();
        out.reserve(self.0.iter().map(size).sum::<usize>() + other.len());

        out.push(b'{');
        for (name, value) in &self.0 {
            if out.len() > 1 {
                out.push(b',');
            }
            write_string(name, out);
            out.push(b':');
            match value {
                FieldValue::Text(text) => write_string(text, out),
                FieldValue::Json(json) => out.extend_from_slice(json.as_bytes()),
            }
        }

        if out.len() > 1 && other != b"{}" {
            out.push(b',');
        }
        // Skip the opening brace of `other`. Its closing brace ends the whole object.
        out.extend_from_slice(&other[1..]);
    }

    fn put(&mut self, name: &'static str, value: FieldValue<'a>) {
        match self.0.iter_mut().find(|(key, _)| key == name) {
            Some((_, slot)) => *slot = value,
            None => self.0.push((name.into(), value)),
        }
    }

    fn get(&self, name: &str) -> Option<&FieldValue<'a>> {
        self.0
            .iter()
            .find_map(|(key, value)| (key == name).then_some(value))
    }

    /// Whether the field is present and not `null`.
    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|value| !matches!(value, FieldValue::Json(json) if json == "null"))
    }

    /// Returns a field, if it is a string and not empty.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        let text = match self.get(name)? {
            FieldValue::Text(text) => text.to_string(),
            FieldValue::Json(json) => serde_json::from_str(json).ok()?,
        };
        (!text.is_empty()).then_some(text)
    }
}

fn write_string(text: &str, out: &mut Vec<u8>) {
    // Few texts need an escape. Without an early exit, the compiler checks many bytes at once.
    let needs_escape = text.bytes().fold(false, |found, byte| {
        found | (byte < b' ') | (byte == b'"') | (byte == b'\\')
    });
    if needs_escape {
        return serde_json::to_writer(out, text).expect("a vector takes every write");
    }

    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}
