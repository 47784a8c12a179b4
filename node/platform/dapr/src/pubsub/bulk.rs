//! The entries of a bulk publish. All of them are checked before the first one is published.
//!
//! Source: Dapr's reference "Pub/sub API", section "Publish multiple messages to a given topic".

use std::borrow::Cow;
use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use callboard_util::parse::json::{self, JsonFields, compact};
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::pubsub::envelope::{ContentKind, EventMetadata};
use crate::pubsub::subscription::read_metadata;

/// The maximum number of entries in one request. Each one becomes an envelope, which is much larger
/// than a small entry.
pub const MAX_ENTRIES: usize = 10_000;

/// One event of a bulk publish. It borrows from its request what it can.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishEntry<'a> {
    /// Names the entry in the response. It is not the id of the event.
    pub id: Cow<'a, str>,
    /// The payload, equivalent to the body of a single publish.
    pub data: Cow<'a, [u8]>,
    /// The content type of `data`.
    pub content_type: Cow<'a, str>,
    /// The entry's metadata, which overrides that of the request.
    pub metadata: EventMetadata,
}

/// Why a whole request is rejected. The first two texts are Dapr's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An entry's id is missing or not unique.
    #[error("entryId is duplicated or not present for entry")]
    EntryId,
    /// The content type of an entry is not supported, or its `event` does not fit it.
    #[error("error: mismatch between contentType and event")]
    Mismatch,
    /// The body is not a JSON array of entries.
    #[error(transparent)]
    Json(#[from] json::Error),
    /// The request has too many entries.
    #[error("a request may have at most {MAX_ENTRIES} entries")]
    TooMany,
}

/// Reads the body of a request over HTTP. Call [`check_entries`] on the result.
///
/// # Errors
///
/// The body is not an array of entries, it is too long, or the `event` of one does not fit its
/// `contentType`.
pub fn read_entries(body: &[u8]) -> Result<Vec<PublishEntry<'_>>, Error> {
    let entries: Option<BulkEntries<'_>> =
        serde_json::from_slice(body).map_err(|error| json::Error::Syntax(error.to_string()))?;
    let BulkEntries(entries) = entries.unwrap_or_default();
    if entries.len() > MAX_ENTRIES {
        return Err(Error::TooMany);
    }
    entries.iter().map(read_entry).collect()
}

/// An array of objects. It keeps at most one more than [`MAX_ENTRIES`], which is enough to detect
/// an excess: parsed entries take far more memory than their text.
#[derive(Default)]
struct BulkEntries<'a>(Vec<JsonFields<'a>>);

impl<'de> Deserialize<'de> for BulkEntries<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for BulkEntries<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some(entry) = entries.next_element()? {
            if self.0.len() <= MAX_ENTRIES {
                self.0.push(entry);
            }
        }
        Ok(self)
    }
}

/// Checks the entries of a request over HTTP or gRPC.
///
/// # Errors
///
/// There are too many, or an id is empty or occurs twice.
pub fn check_entries(entries: &[PublishEntry<'_>]) -> Result<(), Error> {
    if entries.len() > MAX_ENTRIES {
        return Err(Error::TooMany);
    }

    let mut ids = HashSet::with_capacity(entries.len());
    for entry in entries {
        if entry.id.is_empty() || !ids.insert(&entry.id) {
            return Err(Error::EntryId);
        }
    }
    Ok(())
}

fn read_entry<'a>(fields: &JsonFields<'a>) -> Result<PublishEntry<'a>, Error> {
    let content_type = fields.text("contentType")?.unwrap_or_default();
    let text = || fields.text("event").ok().flatten();
    let data = match ContentKind::from_content_type(&content_type) {
        ContentKind::Json | ContentKind::CloudEvent => {
            Some(into_bytes(compact(fields.raw("event").unwrap_or("null"))))
        }
        ContentKind::Text => text().map(into_bytes),
        ContentKind::Binary => text()
            .and_then(|text| STANDARD.decode(&*text).ok())
            .map(Cow::Owned),
        ContentKind::Other => None,
    };
    let data = data.ok_or(Error::Mismatch)?;

    let id = fields.text("entryId")?.unwrap_or_default();
    Ok(PublishEntry {
        id,
        data,
        content_type,
        metadata: read_metadata(fields)?,
    })
}

fn into_bytes(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => text.as_bytes().into(),
        Cow::Owned(text) => text.into_bytes().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(content_type: &str, event: &str) -> Result<Vec<u8>, Error> {
        let body = format!(r#"[{{"entryID":"1","contentType":"{content_type}","event":{event}}}]"#);
        Ok(read_entries(body.as_bytes())?.remove(0).data.into_owned())
    }

    #[test]
    fn the_content_type_says_how_an_event_is_written() {
        for (content_type, event, bytes) in [
            ("application/json", r#"{"a": 1.50}"#, r#"{"a":1.50}"#),
            ("application/json", r#""a""#, r#""a""#),
            (
                "application/cloudevents+json",
                r#"{"id": "1"}"#,
                r#"{"id":"1"}"#,
            ),
            ("text/plain; charset=utf-8", r#""a\n""#, "a\n"),
            ("application/xml", r#""<a/>""#, "<a/>"),
            ("application/octet-stream", r#""aGk=""#, "hi"),
        ] {
            assert_eq!(
                data(content_type, event),
                Ok(Vec::from(bytes)),
                "{content_type}"
            );
        }
        for (content_type, event) in [
            ("", r#""a""#),
            ("foo/bar", r#""a""#),
            ("text/plain", "{}"),
            ("application/octet-stream", r#""?""#),
        ] {
            assert_eq!(
                data(content_type, event),
                Err(Error::Mismatch),
                "{content_type}"
            );
        }
    }

    #[test]
    fn a_request_is_a_limited_array_of_entries_with_ids_of_their_own() {
        let checked = |ids: &[&str]| {
            let entry =
                |id| serde_json::json!({"entryId": id, "contentType": "text/plain", "event": ""});
            let body = serde_json::to_vec(&ids.iter().map(entry).collect::<Vec<_>>()).unwrap();
            check_entries(&read_entries(&body)?)
        };
        assert_eq!(checked(&[]), Ok(()));
        assert_eq!(checked(&["1", "2"]), Ok(()));
        assert_eq!(checked(&["1", "2", "1"]), Err(Error::EntryId));
        assert_eq!(checked(&[""]), Err(Error::EntryId));
        assert_eq!(checked(&vec!["1"; MAX_ENTRIES + 1]), Err(Error::TooMany));
        assert!(matches!(read_entries(b"{}"), Err(Error::Json(_))));
    }
}
