//! Parses the JSON bodies of the state API into the messages of the gRPC API, so that both
//! protocols share one implementation.

use std::collections::BTreeMap;

use callboard_proto::dapr::common::state_options::{StateConcurrency, StateConsistency};
use callboard_proto::dapr::common::{Etag, StateItem, StateOptions};
use callboard_proto::dapr::runtime::TransactionalStateOperation;
use callboard_util::parse::json::{self, Error, JsonFields};
use serde_json::value::RawValue;

use crate::state::operations::RequestMetadata;

/// A request for the values of several keys.
pub struct BulkGet {
    pub keys: Vec<String>,
    pub parallelism: i64,
    pub metadata: RequestMetadata,
}

pub struct StateTransaction {
    pub operations: Vec<TransactionalStateOperation>,
    pub metadata: RequestMetadata,
}

/// Parses the items of a save request.
///
/// # Errors
///
/// The body is not a JSON array of objects, or a field has a wrong type or value.
pub fn parse_items(body: &[u8]) -> Result<Vec<StateItem>, Error> {
    let rows: Vec<&RawValue> =
        serde_json::from_slice(body).map_err(|error| Error::Syntax(error.to_string()))?;
    rows.into_iter()
        .map(|row| parse_item(&JsonFields::parse(row.get().as_bytes())?))
        .collect()
}

/// Parses the body of `POST state/{store}/bulk`.
///
/// # Errors
///
/// The body is not a JSON object, or a field has a wrong type or value.
pub fn parse_bulk_get(body: &[u8]) -> Result<BulkGet, Error> {
    let fields = JsonFields::parse(body)?;
    let parallelism = fields.integer("parallelism")?.unwrap_or_default();
    Ok(BulkGet {
        keys: fields.strings("keys")?,
        parallelism,
        metadata: parse_metadata(&fields)?,
    })
}

/// Parses the body of `POST state/{store}/transaction`.
///
/// # Errors
///
/// The body is not a JSON object, or a field has a wrong type or value.
pub fn parse_transaction(body: &[u8]) -> Result<StateTransaction, Error> {
    let fields = JsonFields::parse(body)?;
    let operation = |operation: JsonFields<'_>| {
        let request = operation
            .object("request")?
            .map(|request| parse_item(&request))
            .transpose()?;
        let operation_type = operation.string("operation")?.unwrap_or_default();
        Ok(TransactionalStateOperation {
            operation_type,
            request,
        })
    };

    let operations = fields
        .objects("operations")?
        .into_iter()
        .map(operation)
        .collect::<Result<_, Error>>()?;
    Ok(StateTransaction {
        operations,
        metadata: parse_metadata(&fields)?,
    })
}

fn parse_item(fields: &JsonFields<'_>) -> Result<StateItem, Error> {
    let to_options = |options: JsonFields<'_>| {
        parse_options(
            options.string("concurrency")?.as_deref(),
            options.string("consistency")?.as_deref(),
        )
    };

    Ok(StateItem {
        key: fields.string("key")?.unwrap_or_default(),
        // A missing value is stored as null.
        value: json::compact(fields.raw("value").unwrap_or("null"))
            .into_owned()
            .into(),
        etag: fields.string("etag")?.map(|value| Etag { value }),
        metadata: parse_metadata(fields)?,
        options: fields.object("options")?.map(to_options).transpose()?,
    })
}

pub fn parse_options(
    concurrency: Option<&str>,
    consistency: Option<&str>,
) -> Result<StateOptions, Error> {
    let concurrency = match concurrency.unwrap_or_default() {
        "" => StateConcurrency::ConcurrencyUnspecified,
        "first-write" => StateConcurrency::ConcurrencyFirstWrite,
        "last-write" => StateConcurrency::ConcurrencyLastWrite,
        _ => {
            return Err(Error::Field {
                field: "concurrency",
                expected: "first-write or last-write",
            });
        }
    };

    let consistency = match consistency.unwrap_or_default() {
        "" => StateConsistency::ConsistencyUnspecified,
        "eventual" => StateConsistency::ConsistencyEventual,
        "strong" => StateConsistency::ConsistencyStrong,
        _ => {
            return Err(Error::Field {
                field: "consistency",
                expected: "strong or eventual",
            });
        }
    };

    Ok(StateOptions {
        concurrency: concurrency.into(),
        consistency: consistency.into(),
    })
}

/// Parses an object of strings. Numbers and booleans become strings as they are written.
fn parse_metadata(fields: &JsonFields<'_>) -> Result<RequestMetadata, Error> {
    let invalid = || Error::Field {
        field: "metadata",
        expected: "an object of texts",
    };
    let Some(text) = fields.non_null("metadata") else {
        return Ok(RequestMetadata::new());
    };

    let members: BTreeMap<String, &RawValue> = serde_json::from_str(text).map_err(|_| invalid())?;
    let parse_member = |(name, value): (String, &RawValue)| match value.get().as_bytes() {
        [b'"', ..] => Ok((
            name,
            serde_json::from_str(value.get()).map_err(|_| invalid())?,
        )),
        b"null" | [b'[' | b'{', ..] => Err(invalid()),
        _ => Ok((name, value.get().to_owned())),
    };
    members.into_iter().map(parse_member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_is_read_with_all_its_fields() {
        let body = br#"[{"key":"k","value":{ "a" : 1.50 },"etag":"7","metadata":{"ttlInSeconds":"5","n":3},
                         "options":{"concurrency":"first-write","consistency":"strong"}}, {"Key":"plain"}]"#;
        let [first, second] = &parse_items(body).unwrap()[..] else {
            panic!("two items")
        };
        assert_eq!(
            (first.key.as_str(), &first.value[..]),
            ("k", &br#"{"a":1.50}"#[..])
        );
        assert_eq!(first.etag, Some(Etag { value: "7".into() }));
        assert_eq!(
            (
                first.metadata["ttlInSeconds"].as_str(),
                first.metadata["n"].as_str()
            ),
            ("5", "3")
        );
        let options = first.options.expect("options");
        assert_eq!(
            options.concurrency(),
            StateConcurrency::ConcurrencyFirstWrite
        );
        assert_eq!(options.consistency(), StateConsistency::ConsistencyStrong);
        let value = "null".into();
        assert_eq!(
            *second,
            StateItem {
                key: "plain".into(),
                value,
                ..StateItem::default()
            }
        );
    }

    #[test]
    fn a_body_that_is_not_a_list_of_items_is_refused() {
        for body in [
            "",
            "{}",
            "foobar",
            "[1]",
            r#"[{"key":"k"},]"#,
            r#"[{"key":1}]"#,
            r#"[{"key":"k","etag":123}]"#,
            r#"[{"key":"k","metadata":{"a":[]}}]"#,
            r#"[{"key":"k","options":{"concurrency":"mine"}}]"#,
            r#"[{"key":"k","options":{"consistency":"weak"}}]"#,
        ] {
            assert!(parse_items(body.as_bytes()).is_err(), "{body}");
        }
        assert!(parse_items(b"[]").unwrap().is_empty());
    }

    #[test]
    fn a_transaction_is_read_with_its_operations_and_metadata() {
        let body = br#"{"operations":[{"operation":"upsert","request":{"key":"a","value":1}},{"operation":"delete"}],
                        "metadata":{"partitionKey":"eu"}}"#;
        let StateTransaction {
            operations,
            metadata,
        } = parse_transaction(body).unwrap();
        assert_eq!(metadata["partitionKey"], "eu");
        assert_eq!(
            (
                operations[0].operation_type.as_str(),
                operations[1].operation_type.as_str()
            ),
            ("upsert", "delete")
        );
        assert_eq!(
            operations[0].request.as_ref().map(|item| &item.value[..]),
            Some(&b"1"[..])
        );
        assert!(
            operations[1].request.is_none()
                && parse_transaction(b"{}").unwrap().operations.is_empty()
        );
        assert!(
            parse_transaction(b"[]").is_err()
                && parse_transaction(br#"{"operations":{}}"#).is_err()
        );
    }
}
