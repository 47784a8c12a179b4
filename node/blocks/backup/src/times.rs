//! Serializes times in JSON as RFC 3339 with microseconds. A time outside the years 0 to 9999 is
//! written as a number of microseconds.

use callboard_types::Timestamp;
use chrono::{DateTime, Datelike, SecondsFormat};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Formats a time as RFC 3339 in UTC, such as `2026-03-01T12:00:00.000000Z`.
pub fn time_text(at: Timestamp) -> String {
    rfc3339_micros(at).unwrap_or_else(|| format!("{} microseconds after 1970", at.as_micros()))
}

/// Formats a time as RFC 3339 in UTC with microseconds. Returns `None` outside the years 0 to 9999.
pub fn rfc3339_micros(at: Timestamp) -> Option<String> {
    let time = DateTime::from_timestamp_micros(at.as_micros())
        .filter(|time| (0..=9_999).contains(&time.year()))?;
    Some(time.to_rfc3339_opts(SecondsFormat::Micros, true))
}

/// A timestamp that is serialized in this module's format.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct JsonTime(
    #[serde(serialize_with = "serialize", deserialize_with = "deserialize")] pub Timestamp,
);

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "a time is not RFC 3339 or a number of microseconds"
)]
enum WrittenTime {
    Text(String),
    Micros(i64),
}

pub(crate) fn serialize<S: Serializer>(at: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
    match rfc3339_micros(*at) {
        Some(text) => serializer.serialize_str(&text),
        None => serializer.serialize_i64(at.as_micros()),
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Timestamp, D::Error> {
    match WrittenTime::deserialize(deserializer)? {
        WrittenTime::Micros(micros) => Ok(Timestamp(micros)),
        WrittenTime::Text(text) => match DateTime::parse_from_rfc3339(&text) {
            Ok(time) => Ok(Timestamp(time.timestamp_micros())),
            Err(error) => Err(D::Error::custom(format_args!(
                "a time is not RFC 3339: {error}"
            ))),
        },
    }
}
