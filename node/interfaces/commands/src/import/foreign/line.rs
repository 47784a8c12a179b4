//! One line of the input of `callboard import`. It is a line of `state export`, or it has a key and
//! a value as Dapr stores them.

use anyhow::{Context, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_backup::{BackupRecord, time_text};
use callboard_types::Timestamp;
use chrono::DateTime;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::json;
use serde_json::value::RawValue;

/// A parsed line of the input.
#[derive(Debug, PartialEq)]
pub enum ImportLine {
    /// A record written by `state export`.
    Exported(Box<BackupRecord>),
    Dapr(DaprRow),
    /// A key in Redis that does not belong to Dapr's state store, such as a stream of pub/sub. It
    /// is only counted.
    OtherKey,
    /// A line of `state export` whose value a reader may not see. It is only counted.
    Hidden,
}

/// A row of one of Dapr's state stores, or of the etcd of its scheduler.
#[derive(Debug, PartialEq)]
pub struct DaprRow {
    /// The whole key, such as `shop||Cart||tom||items`.
    pub key: String,
    pub value: Bytes,
    pub expires_at: Option<Timestamp>,
}

/// The fields that distinguish the other kinds of lines from one of Dapr's rows.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LineKindMarkers {
    kind: Option<IgnoredAny>,
    state_key: Option<IgnoredAny>,
    other_key: Option<IgnoredAny>,
    #[serde(default)]
    hidden: bool,
}

/// The fields of a line that holds one of Dapr's rows.
///
/// Unknown fields are refused: a misspelled `expiresAt` would keep a value forever.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DaprLineFields {
    key: String,
    #[serde(default, deserialize_with = "also_null")]
    value: Option<Box<RawValue>>,
    value_base64: Option<String>,
    expires_at: Option<String>,
}

/// Deserializes a field that is present as `Some`, even if it is `null`.
fn also_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(from).map(Some)
}

impl ImportLine {
    /// Parses a line. Returns `None` if it is blank.
    pub fn parse(line: &[u8]) -> anyhow::Result<Option<Self>> {
        if line.trim_ascii().is_empty() {
            return Ok(None);
        }

        let text = str::from_utf8(line)
            .map_err(|_| anyhow::anyhow!("it is not valid UTF-8: save the file as UTF-8"))?;
        let marks: LineKindMarkers = serde_json::from_str(text)?;
        if marks.hidden {
            return Ok(Some(Self::Hidden));
        }
        if marks.kind.is_some() || marks.state_key.is_some() {
            return Ok(Some(Self::Exported(Box::new(BackupRecord::from_line(
                line,
            )?))));
        }
        if marks.other_key.is_some() {
            return Ok(Some(Self::OtherKey));
        }

        let DaprLineFields {
            key,
            value,
            value_base64,
            expires_at,
        } = serde_json::from_slice(line)?;
        let value = match (value_base64, value) {
            // PostgreSQL breaks base64 into lines.
            (Some(text), _) => STANDARD
                .decode(text.replace('\n', ""))
                .context("valueBase64")?,
            (None, Some(json)) => json.get().as_bytes().to_vec(),
            (None, None) => bail!("the line has neither value nor valueBase64"),
        };
        let expires_at = expires_at
            .as_deref()
            .map(parse_timestamp)
            .transpose()
            .context("expiresAt")?;

        Ok(Some(Self::Dapr(DaprRow {
            key,
            value: value.into(),
            expires_at,
        })))
    }

    /// Serializes the line, including its line break. This is the inverse of
    /// [`parse`](Self::parse).
    pub fn to_bytes(&self) -> Vec<u8> {
        let fields = match self {
            Self::Exported(record) => {
                let mut line = Vec::new();
                record.write_line(&mut line);
                return line;
            }
            Self::Dapr(DaprRow {
                key,
                value,
                expires_at,
            }) => {
                json!({
                    "key": key,
                    "valueBase64": STANDARD.encode(value),
                    "expiresAt": expires_at.map(time_text),
                })
            }
            Self::OtherKey => json!({"otherKey": true}),
            Self::Hidden => json!({"hidden": true}),
        };
        format!("{fields}\n").into_bytes()
    }
}

/// Parses an RFC 3339 timestamp.
pub fn parse_timestamp(text: &str) -> anyhow::Result<Timestamp> {
    let time = DateTime::parse_from_rfc3339(text)
        .ok()
        .context("a time is not like 2026-01-31T12:00:00Z")?;
    Ok(Timestamp::from_micros(time.timestamp_micros()))
}
