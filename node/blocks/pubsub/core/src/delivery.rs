//! What an app gets with an event, and what its response means.
//!
//! Sources: Dapr's "Pub/sub API reference", the part "Expected HTTP Response", and its page
//! "Publish and subscribe to bulk messages".

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_dapr::pubsub::envelope::{BINARY, CLOUD_EVENT, EventMetadata};
use callboard_dapr::pubsub::subscription::TopicSubscription;
use callboard_policy::resiliency::retry::FailureKind;
use callboard_util::parse::json::JsonFields;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::dead_letter;

/// The `type` of a batch of events.
pub const BULK_TYPE: &str = "com.dapr.event.sent.bulk";

/// How many entries of an event's metadata become headers.
const MAX_HEADERS: usize = 64;

/// How one attempt to deliver an event has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppVerdict {
    /// The app has handled the event.
    Success,
    /// The attempt counts as failed. The retry policy decides by the kind whether another one
    /// follows.
    Failure(FailureKind, String),
    /// No attempt can succeed: the event is not a CloudEvent, or an expression fails for it.
    Unusable(String),
    /// The event is not wanted.
    Drop(DropReason),
    /// The app could not take the event. No attempt is counted.
    Unavailable,
    /// The connection or the stream has ended without a response, perhaps because of another event.
    /// No attempt is counted.
    Interrupted,
}

/// Why an event is not wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DropReason {
    /// The status `DROP`.
    #[error("the app has answered DROP")]
    Requested,
    /// 404 for a single event.
    #[error("the app has answered 404")]
    NotFound,
    /// 404 for a batch, or `Unimplemented` over gRPC.
    #[error("the app has no handler for the event")]
    NoHandler,
    /// No rule matches, and there is no default path.
    #[error("no routing rule matches the event")]
    NoRoute,
    /// Its time to live is over.
    #[error("the event has expired")]
    Expired,
}

impl DropReason {
    /// Whether the event is parked, that is kept for an operator, unless it becomes a dead letter.
    /// A missing handler usually indicates a misconfiguration, not a decision about the event.
    /// Routing rules may be meant as a filter: parking what they leave out would fill the topic.
    pub fn should_park(self) -> bool {
        match self {
            Self::NotFound | Self::NoHandler => true,
            Self::Requested | Self::NoRoute | Self::Expired => false,
        }
    }
}

/// One event of a batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchEntry<'a> {
    /// The `entryId`, unique in its batch. The response names the event by it.
    pub id: &'a str,
    /// A JSON object, unless the subscription is raw.
    pub payload: &'a [u8],
    /// The metadata of its publish.
    pub metadata: &'a EventMetadata,
}

impl AppVerdict {
    /// Creates a failure without a status code. Every retry policy matches it.
    pub fn failure(reason: impl Into<String>) -> Self {
        Self::Failure(FailureKind::NoResponse, reason.into())
    }

    /// Creates the verdict for an event that no attempt can deliver.
    pub fn unusable(reason: impl Display) -> Self {
        Self::Unusable(reason.to_string())
    }

    /// Returns the error text for statistics and traces. `DROP` is a decision of the app, not an
    /// error.
    pub fn error(&self) -> Option<String> {
        match self {
            Self::Success | Self::Unavailable | Self::Drop(DropReason::Requested) => None,
            Self::Failure(_, reason) | Self::Unusable(reason) => Some(reason.clone()),
            Self::Interrupted => {
                Some("the app has ended the connection without an answer".to_owned())
            }
            Self::Drop(reason) => Some(reason.to_string()),
        }
    }

    /// Reads the response of an HTTP app to a single event. A body without a status is a success.
    pub fn from_http(status: u16, body: &[u8]) -> Self {
        match status {
            200..=299 => {
                let response = JsonFields::parse(body).unwrap_or_default();
                string_field(&response, "status")
                    .as_deref()
                    .filter(|name| !name.is_empty())
                    .map_or(Self::Success, Self::from_status)
            }
            404 => Self::Drop(DropReason::NotFound),
            _ => Self::Failure(
                FailureKind::Http(status),
                callboard_util::human::failed_response(status, body),
            ),
        }
    }

    /// Reads the response of an HTTP app to a batch: one verdict for each of `ids`. An event
    /// without a status has failed.
    pub fn from_http_batch(status: u16, body: &[u8], ids: &[&str]) -> Vec<Self> {
        match status {
            200..=299 => {
                let response = JsonFields::parse(body).unwrap_or_default();
                let statuses = response
                    .non_null("statuses")
                    .and_then(|list| serde_json::from_str::<Vec<&RawValue>>(list).ok());
                let entries = statuses.into_iter().flatten().filter_map(|entry| {
                    let entry = JsonFields::parse(entry.get().as_bytes()).ok()?;
                    Some((
                        string_field(&entry, "entryId")?,
                        string_field(&entry, "status")?,
                    ))
                });
                let entries: Vec<_> = entries.collect();
                Self::from_entries(
                    entries
                        .iter()
                        .map(|(id, status)| (&**id, Self::from_status(status))),
                    ids,
                )
            }
            404 => vec![Self::Drop(DropReason::NoHandler); ids.len()],
            _ => vec![Self::from_http(status, body); ids.len()],
        }
    }

    /// Finds the verdict for each of `ids` among those that the app has given. Other ids are
    /// ignored.
    pub fn from_entries<'a>(
        verdicts: impl Iterator<Item = (&'a str, Self)>,
        ids: &[&str],
    ) -> Vec<Self> {
        let mut verdicts: BTreeMap<&str, Self> = verdicts.collect();
        let missing = || Self::failure("the app's answer has no status for the event");
        ids.iter()
            .map(|id| verdicts.remove(*id).unwrap_or_else(missing))
            .collect()
    }

    /// Returns the verdict for `SUCCESS`, `RETRY` or `DROP`. Every other name is a failure.
    pub fn from_status(status: &str) -> Self {
        match status {
            "SUCCESS" => Self::Success,
            "DROP" => Self::Drop(DropReason::Requested),
            "RETRY" => Self::failure("the app has answered RETRY"),
            _ => Self::failure("the app has answered with an unknown status"),
        }
    }

    /// The labels `process_status` and `status` of Dapr's metrics. `None`: the attempt does not
    /// count.
    pub fn metric_labels(&self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Success => Some(("success", "success")),
            Self::Failure(..) | Self::Unusable(_) | Self::Interrupted => Some(("retry", "retry")),
            Self::Drop(DropReason::Requested | DropReason::NoRoute) => Some(("drop", "success")),
            Self::Drop(DropReason::NotFound | DropReason::NoHandler | DropReason::Expired) => {
                Some(("drop", "drop"))
            }
            Self::Unavailable => None,
        }
    }
}

/// Builds the body of a batch for an HTTP app. `head` is a JSON object with the other fields of the
/// batch. The envelopes keep their bytes.
pub fn batch_body(head: &Value, entries: &[BatchEntry<'_>], content_type: &str) -> Bytes {
    let mut body = unclosed_object(head);
    body.extend_from_slice(b"\"entries\":[");

    for (index, entry) in entries.iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }
        body.extend(unclosed_object(
            &json!({"entryId": entry.id, "metadata": entry.metadata, "contentType": content_type}),
        ));
        body.extend_from_slice(b"\"event\":");
        if content_type == BINARY {
            body.extend_from_slice(format!("\"{}\"", STANDARD.encode(entry.payload)).as_bytes());
        } else {
            body.extend_from_slice(entry.payload);
        }
        body.push(b'}');
    }

    body.extend_from_slice(b"]}");
    body.into()
}

/// The content type of the entries of a batch.
pub fn entry_content_type(subscription: &TopicSubscription) -> &'static str {
    if subscription.is_raw {
        BINARY
    } else {
        CLOUD_EVENT
    }
}

/// Returns the entries of an event's metadata that the app gets as headers, with lowercase names.
/// The publisher chooses the names, so those that change the meaning of a request, or that apps
/// trust, are left out.
pub fn forwarded_metadata(metadata: &EventMetadata) -> impl Iterator<Item = (String, &str)> {
    const RESERVED_NAMES: [&str; 8] = [
        "connection",
        "expect",
        "host",
        "keep-alive",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    ];
    const PREFIXES: [&str; 5] = ["callboard-", "content-", "dapr-", "grpc-", "proxy-"];
    let is_reserved = |name: &str| {
        RESERVED_NAMES.contains(&name)
            || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || name.ends_with("-bin")
    };

    let entries = metadata
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value.as_str()));
    entries
        .filter(move |(name, _)| !is_reserved(name) || dead_letter::is_label(name))
        .take(MAX_HEADERS)
}

/// Serializes a non-empty JSON object with a comma instead of its closing brace, so that another
/// member can follow.
fn unclosed_object(object: &Value) -> Vec<u8> {
    let mut text = object.to_string().into_bytes();
    text.pop();
    text.push(b',');
    text
}

/// A member of an object, if it is a string.
fn string_field<'a>(object: &JsonFields<'a>, name: &'static str) -> Option<Cow<'a, str>> {
    object.text(name).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_to_a_single_event_is_read_as_dapr_reads_it() {
        let (success, retry) = (Some(("success", "success")), Some(("retry", "retry")));
        for (status, body, labels) in [
            (200, "", success),
            (204, "", success),
            (200, "OK", success),
            (200, r#"{"success":true}"#, success),
            (200, r#"{"status":""}"#, success),
            (200, r#"{"status":200}"#, success),
            (200, r#"{"status":"SUCCESS"}"#, success),
            (200, r#"{"status":"RETRY"}"#, retry),
            (200, r#"{"Status":"RETRY"}"#, retry),
            (200, r#"{"status":"success"}"#, retry),
            (200, r#"{"status":"DROP"}"#, Some(("drop", "success"))),
            (404, "", Some(("drop", "drop"))),
            (303, "", retry),
            (500, r#"{"status":"SUCCESS"}"#, retry),
        ] {
            assert_eq!(
                AppVerdict::from_http(status, body.as_bytes()).metric_labels(),
                labels,
                "{status} {body}"
            );
        }
        assert!(matches!(
            AppVerdict::from_http(503, b""),
            AppVerdict::Failure(FailureKind::Http(503), _)
        ));
    }

    #[test]
    fn an_event_of_a_batch_succeeds_only_if_the_answer_says_so() {
        let response = json!({"statuses": [
            {"entryId": "c", "status": "DROP"},
            {"entryId": "other", "status": "SUCCESS"},
            {"entryId": "a", "status": "SUCCESS"},
            {"entryId": "d", "status": ""},
        ]});
        let read = |status, body: &str| -> Vec<_> {
            let verdicts =
                AppVerdict::from_http_batch(status, body.as_bytes(), &["a", "b", "c", "d"]);
            verdicts
                .iter()
                .filter_map(AppVerdict::metric_labels)
                .map(|(status, _)| status)
                .collect()
        };
        assert_eq!(
            read(200, &response.to_string()),
            ["success", "retry", "drop", "retry"]
        );
        assert_eq!(read(200, ""), ["retry"; 4]);
        assert_eq!(read(500, &response.to_string()), ["retry"; 4]);
        assert_eq!(
            AppVerdict::from_http_batch(404, b"", &["a"]),
            [AppVerdict::Drop(DropReason::NoHandler)]
        );
    }

    #[test]
    fn a_batch_has_envelopes_as_json_and_raw_events_in_base64() {
        let metadata = EventMetadata::from([("k".to_owned(), "v".to_owned())]);
        let entries = ["a", "b"].map(|id| BatchEntry {
            id,
            payload: b"{}",
            metadata: &metadata,
        });
        for (kind, event) in [(CLOUD_EVENT, json!({})), (BINARY, json!("e30="))] {
            let body = batch_body(&json!({"topic": "t"}), &entries, kind);
            let entry = |id: &str| json!({"entryId": id, "metadata": {"k": "v"}, "contentType": kind, "event": event});
            let expected = json!({"topic": "t", "entries": [entry("a"), entry("b")]});
            assert_eq!(
                serde_json::from_slice::<Value>(&body).expect("JSON"),
                expected
            );
        }
    }

    #[test]
    fn a_publisher_cannot_set_headers_that_apps_trust() {
        let names = [
            "Content-Length",
            "Dapr-Caller-App-Id",
            "Host",
            "Transfer-Encoding",
            "x-bin",
            "ttlInSeconds",
        ];
        let metadata = EventMetadata::from(names.map(|name| (name.to_owned(), "1".to_owned())));
        assert_eq!(
            forwarded_metadata(&metadata).collect::<Vec<_>>(),
            [("ttlinseconds".to_owned(), "1")]
        );
    }
}
