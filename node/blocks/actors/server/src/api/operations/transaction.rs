//! Parses the JSON body of an actor state transaction: an array of *rows*, each an `upsert` or a
//! `delete` of one key.

use std::time::Duration;

use callboard_machine::partition::ActorOp;
use callboard_types::Timestamp;
use callboard_util::parse::json::{self, JsonFields};
use serde_json::value::RawValue;

/// The metadata entry that says after how many seconds the value expires.
pub const TTL: &str = "ttlInSeconds";

/// The reason why a body is not a valid transaction.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The body is not a JSON array.
    #[error(transparent)]
    NotRows(#[from] serde_json::Error),
    /// A row is not an object, or one of its members has the wrong type.
    #[error(transparent)]
    Malformed(#[from] json::Error),
    /// A row has no `operation`.
    #[error("operation is empty")]
    NoOperation,
    /// The operation is neither `upsert` nor `delete`.
    #[error("operation type {0} not supported")]
    Unsupported(String),
    /// A row has no `request`.
    #[error("request data is empty")]
    NoRequest,
    /// A request has no key, or an empty one.
    #[error("missing key")]
    NoKey,
    /// The time to live is not an integer.
    #[error("value for ttlInSeconds is not an integer: {0}")]
    Ttl(String),
    /// The etag is not a revision.
    #[error("invalid etag value: {0}")]
    Etag(String),
}

impl Error {
    /// Whether the JSON does not have the structure of a transaction.
    pub fn is_malformed(&self) -> bool {
        match self {
            Error::NotRows(_) | Error::Malformed(_) => true,
            Error::NoOperation
            | Error::Unsupported(_)
            | Error::NoRequest
            | Error::NoKey
            | Error::Ttl(_)
            | Error::Etag(_) => false,
        }
    }
}

/// One row of a transaction, and the condition that must hold before the transaction changes
/// anything.
struct TransactionRow {
    condition: Option<ActorOp>,
    op: ActorOp,
}

/// Returns all conditions, then all operations in order.
///
/// # Errors
///
/// The first malformed row. If there is none, the first row with any other error.
pub fn parse_operations(body: &[u8], now: Timestamp) -> Result<Vec<ActorOp>, Error> {
    let rows: Vec<&RawValue> = serde_json::from_slice(body)?;

    let mut conditions = Vec::new();
    let mut ops = Vec::with_capacity(rows.len());
    let mut first_error = None;
    for row in rows {
        match parse_row(row, now) {
            Ok(TransactionRow { condition, op }) => {
                conditions.extend(condition);
                ops.push(op);
            }
            Err(error) if error.is_malformed() => return Err(error),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    if let Some(error) = first_error {
        return Err(error);
    }

    conditions.append(&mut ops);
    Ok(conditions)
}

fn parse_row(row: &RawValue, now: Timestamp) -> Result<TransactionRow, Error> {
    let fields = JsonFields::parse(row.get().as_bytes())?;
    let operation = fields.text("operation")?.unwrap_or_default();
    if operation.is_empty() {
        return Err(Error::NoOperation);
    }

    let request = fields
        .raw("request")
        .filter(|request| *request != "null")
        .map(|request| JsonFields::parse(request.as_bytes()));
    let request = request.transpose()?;
    let is_upsert = match &*operation {
        "upsert" => true,
        "delete" => false,
        _unknown => return Err(Error::Unsupported(operation.into_owned())),
    };
    let request = request.ok_or(Error::NoRequest)?;
    let key = request
        .string("key")?
        .filter(|key| !key.is_empty())
        .ok_or(Error::NoKey)?;

    let condition = match request.string("etag")?.filter(|etag| !etag.is_empty()) {
        Some(etag) => Some(ActorOp::Expect {
            key: key.clone(),
            revision: Some(parse_etag(&etag)?),
        }),
        None => None,
    };

    let op = if is_upsert {
        // A missing value is stored as null. The Python SDK sends None in this way.
        let value = json::compact(request.raw("value").unwrap_or("null")).into_owned();
        ActorOp::Upsert {
            key,
            value: value.into(),
            expires_at: expiry(&request, now)?,
        }
    } else {
        ActorOp::Delete { key }
    };
    Ok(TransactionRow { condition, op })
}

/// Parses the revision that an etag names. HTTP clients may put the etag in quotes.
///
/// # Errors
///
/// The etag is not an unsigned integer.
pub fn parse_etag(etag: &str) -> Result<u64, Error> {
    etag.trim_matches('"')
        .parse()
        .map_err(|_| Error::Etag(etag.chars().take(64).collect()))
}

/// Returns when the value expires, by `metadata.ttlInSeconds`: an integer, or a string with one.
/// Zero and negative numbers mean never.
fn expiry(request: &JsonFields<'_>, now: Timestamp) -> Result<Option<Timestamp>, Error> {
    let Some(metadata) = request
        .raw("metadata")
        .filter(|metadata| *metadata != "null")
    else {
        return Ok(None);
    };
    let metadata = JsonFields::parse(metadata.as_bytes())?;
    let Some(ttl) = metadata.raw(TTL).filter(|ttl| *ttl != "null") else {
        return Ok(None);
    };

    if ttl.starts_with('"') {
        return expiry_from_ttl(&metadata.string(TTL)?.unwrap_or_default(), now);
    }
    let invalid = json::Error::Field {
        field: TTL,
        expected: "an integer or a string with one",
    };
    Ok(expiry_after(ttl.parse().map_err(|_| invalid)?, now))
}

/// Returns when a value with this `ttlInSeconds` expires.
///
/// # Errors
///
/// `ttl` is neither empty nor an integer.
pub fn expiry_from_ttl(ttl: &str, now: Timestamp) -> Result<Option<Timestamp>, Error> {
    if ttl.is_empty() {
        return Ok(None);
    }

    let seconds = ttl
        .parse()
        .map_err(|_| Error::Ttl(ttl.chars().take(64).collect()))?;
    Ok(expiry_after(seconds, now))
}

fn expiry_after(seconds: i64, now: Timestamp) -> Option<Timestamp> {
    u64::try_from(seconds)
        .ok()
        .filter(|seconds| *seconds > 0)
        .map(|seconds| now.saturating_add(Duration::from_secs(seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ActorOp, String> {
        let raw = RawValue::from_string(text.to_owned()).expect("JSON");
        parse_row(&raw, Timestamp::from_secs(100))
            .map(|row| row.op)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn an_upsert_keeps_the_value_as_compact_json() {
        let op = parse(
            r#"{"operation":"upsert","request":{"key":"k","value":{ "a" : 1.50, "b":"\u00e9" }}}"#,
        );
        let ActorOp::Upsert {
            key,
            value,
            expires_at,
        } = op.expect("an operation")
        else {
            panic!("an upsert")
        };
        assert_eq!(
            (key.as_str(), &value[..], expires_at),
            ("k", &br#"{"a":1.50,"b":"\u00e9"}"#[..], None)
        );
    }

    #[test]
    fn a_missing_value_is_null_and_the_value_of_a_delete_is_ignored() {
        let op = parse(r#"{"operation":"upsert","request":{"key":"k"}}"#).expect("an operation");
        assert_eq!(
            op,
            ActorOp::Upsert {
                key: "k".into(),
                value: "null".into(),
                expires_at: None
            }
        );
        let op = parse(r#"{"operation":"delete","request":{"key":"k","value":{"old":1}}}"#)
            .expect("an operation");
        assert_eq!(op, ActorOp::Delete { key: "k".into() });
    }

    #[test]
    fn a_ttl_is_in_seconds_and_a_value_without_a_positive_one_never_expires() {
        let with = |ttl: &str| {
            parse(&format!(
                r#"{{"operation":"upsert","request":{{"key":"k","value":1,"metadata":{{"ttlInSeconds":{ttl}}}}}}}"#
            ))
        };
        let expiry = |op: Result<ActorOp, String>| {
            let ActorOp::Upsert { expires_at, .. } = op.expect("an operation") else {
                panic!("an upsert")
            };
            expires_at
        };
        assert_eq!(expiry(with("\"5\"")), Some(Timestamp::from_secs(105)));
        assert_eq!(expiry(with("5")), Some(Timestamp::from_secs(105)));
        assert_eq!(expiry(with("\"0\"")), None);
        assert_eq!(expiry(with("\"-1\"")), None);
        assert_eq!(
            expiry(with(&format!("\"{}\"", i64::MAX))),
            Some(Timestamp::MAX)
        );
        assert!(with("\"soon\"").unwrap_err().contains("soon"));
    }

    #[test]
    fn a_ttl_that_is_neither_a_string_nor_an_integer_makes_the_request_malformed() {
        for ttl in [
            "{}",
            "[]",
            "[5]",
            "true",
            "1.5",
            "1e2",
            "99999999999999999999",
        ] {
            let text = format!(
                r#"{{"operation":"upsert","request":{{"key":"k","value":1,"metadata":{{"ttlInSeconds":{ttl}}}}}}}"#
            );
            let raw = RawValue::from_string(text).expect("JSON");
            let refused = parse_row(&raw, Timestamp::from_secs(100)).map(|row| row.op);
            assert!(
                matches!(refused, Err(Error::Malformed(_))),
                "{ttl}: {refused:?}"
            );
        }
    }

    #[test]
    fn conditions_come_before_operations() {
        let rows = |etag: &str| {
            let body = format!(
                r#"[{{"operation":"delete","request":{{"key":"a"}}}},{{"operation":"delete","request":{{"key":"b","etag":{etag}}}}}]"#
            );
            parse_operations(body.as_bytes(), Timestamp::from_secs(100))
        };
        let (a, b) = (
            ActorOp::Delete { key: "a".into() },
            ActorOp::Delete { key: "b".into() },
        );
        let expected = ActorOp::Expect {
            key: "b".into(),
            revision: Some(7),
        };
        assert_eq!(rows("\"7\"").unwrap(), [expected, a.clone(), b.clone()]);
        for none in ["null", "\"\""] {
            assert_eq!(rows(none).unwrap(), [a.clone(), b.clone()]);
        }
        assert!(matches!(rows("\"seven\""), Err(Error::Etag(_))));
        assert!(rows("7").unwrap_err().is_malformed());
    }

    #[test]
    fn the_error_names_what_is_missing() {
        assert_eq!(
            parse(r#"{"request":{"key":"k"}}"#).unwrap_err(),
            "operation is empty"
        );
        assert_eq!(
            parse(r#"{"operation":"upsert"}"#).unwrap_err(),
            "request data is empty"
        );
        assert_eq!(
            parse(r#"{"operation":"upsert","request":{"value":1}}"#).unwrap_err(),
            "missing key"
        );
        assert_eq!(
            parse(r#"{"operation":"merge","request":{}}"#).unwrap_err(),
            "operation type merge not supported"
        );
    }

    #[test]
    fn a_malformed_row_is_reported_before_a_row_that_lacks_something() {
        let refused =
            |body: &str| parse_operations(body.as_bytes(), Timestamp::from_secs(100)).unwrap_err();
        let (lacks, malformed) = (
            r#"{"operation":"upsert","request":{}}"#,
            r#"{"operation":[]}"#,
        );
        assert!(matches!(
            refused(&format!("[{lacks},{malformed}]")),
            Error::Malformed(_)
        ));
        assert!(matches!(
            refused(&format!(r#"[{lacks},{{"operation":"merge"}}]"#)),
            Error::NoKey
        ));
        assert!(refused("{}").is_malformed());
        assert!(!refused("[null]").is_malformed());
    }
}
