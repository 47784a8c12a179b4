//! Parses the request bodies of the configuration API (kie), and validates keys, labels and texts.

use std::collections::BTreeMap;

use http::StatusCode;
use serde::de::DeserializeOwned;

use super::error::KieError;
use super::model::NewConfigValue;
use crate::call::Call;
use crate::json;
use crate::response::{Failure, HandlerResponse};

pub const MAX_BODY: usize = 2_097_152;
/// The maximum number of values in a file, and of ids in a list.
pub const MAX_ITEMS: usize = 10_000;
const MAX_KEY: usize = 2_048;
/// The maximum length of a value's text, in bytes.
pub const MAX_TEXT: usize = 131_072;
const MAX_LABELS: usize = 6;
const MAX_LABEL_NAME: usize = 32;
const MAX_LABEL_VALUE: usize = 160;

const FIELD_NAMES: [&str; 8] = [
    "key",
    "value",
    "value_type",
    "status",
    "labels",
    "priority",
    "ids",
    "data",
];
pub const TEXT_TYPES: [&str; 8] = [
    "",
    "text",
    "string",
    "ini",
    "json",
    "yaml",
    "properties",
    "xml",
];

/// Reads a JSON body.
pub fn json_body<T: DeserializeOwned>(call: &Call<'_>) -> Result<T, Failure> {
    let content_type = call
        .request
        .header("content-type")
        .unwrap_or("application/json");
    if !content_type.to_ascii_lowercase().contains("json") {
        let response = HandlerResponse::text(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "415: Unsupported Media Type",
        );
        return Err(Failure::Response(Box::new(response)));
    }

    Ok(read(&call.request.body)?)
}

pub fn read<T: DeserializeOwned>(text: &[u8]) -> Result<T, KieError> {
    read_with_field_names(text, &FIELD_NAMES)
}

/// Reads a `T`. Fields with these `names` may be spelled in any case; all others must match
/// exactly.
pub fn read_with_field_names<T: DeserializeOwned>(
    text: &[u8],
    names: &[&str],
) -> Result<T, KieError> {
    if text.len() > MAX_BODY {
        return Err(KieError::invalid(format!(
            "the body has {} bytes, the limit is {MAX_BODY}",
            text.len()
        )));
    }
    json::read(text, names).map_err(KieError::invalid)
}

/// Refuses a list of more than `MAX_ITEMS` items.
pub fn check_items(count: usize) -> Result<(), KieError> {
    if count > MAX_ITEMS {
        return Err(KieError::invalid(format!(
            "the list has {count} elements, the limit is {MAX_ITEMS}"
        )));
    }
    Ok(())
}

fn require(valid: bool, field: &str, rule: &str) -> Result<(), KieError> {
    if valid {
        Ok(())
    } else {
        Err(KieError::invalid(format!("{field} is not valid: {rule}")))
    }
}

fn is_alphanumeric_or(text: &str, symbols: &str) -> bool {
    text.chars()
        .all(|letter| letter.is_ascii_alphanumeric() || symbols.contains(letter))
}

pub fn check_value(new: &NewConfigValue) -> Result<(), KieError> {
    require(
        (1..=MAX_KEY).contains(&new.key.len()),
        "key",
        "1 to 2048 characters",
    )?;
    require(
        is_alphanumeric_or(&new.key, "._:-"),
        "key",
        "letters, digits and '._:-'",
    )?;

    check_type(&new.value_type)?;
    check_text(&new.value)?;
    check_status(&new.status)?;
    check_labels(&new.labels, MAX_LABELS)
}

pub fn check_type(value_type: &str) -> Result<(), KieError> {
    require(
        TEXT_TYPES.contains(&value_type),
        "value_type",
        "text, string, ini, json, yaml, properties or xml",
    )
}

pub fn check_text(text: &str) -> Result<(), KieError> {
    require(text.len() <= MAX_TEXT, "value", "at most 131072 bytes")
}

/// Validates a status, which may be empty.
pub fn check_status(status: &str) -> Result<(), KieError> {
    require(
        ["", "enabled", "disabled"].contains(&status),
        "status",
        "enabled or disabled",
    )
}

pub fn check_labels(labels: &BTreeMap<String, String>, max: usize) -> Result<(), KieError> {
    require(labels.len() <= max, "labels", &format!("at most {max}"))?;
    for (name, value) in labels {
        let valid = (1..=MAX_LABEL_NAME).contains(&name.len()) && is_alphanumeric_or(name, "._-");
        require(
            valid,
            "the name of a label",
            "1 to 32 letters, digits and '._-'",
        )?;
        let valid = value.len() <= MAX_LABEL_VALUE && is_alphanumeric_or(value, "._-");
        require(
            valid,
            "the value of a label",
            "at most 160 letters, digits and '._-'",
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(change: impl FnOnce(&mut NewConfigValue)) -> bool {
        let mut new = NewConfigValue {
            key: "a".to_owned(),
            ..NewConfigValue::default()
        };
        change(&mut new);
        check_value(&new).is_ok()
    }

    fn labels(count: usize, name: &str, value: &str) -> BTreeMap<String, String> {
        (0..count)
            .map(|number| (format!("{name}{number}"), value.to_owned()))
            .collect()
    }

    #[test]
    fn limits_are_those_of_the_original_server() {
        assert!(check(|_| {}));
        assert!(check(|new| new.key = "x".repeat(2048)));
        assert!(!check(|new| new.key = "x".repeat(2049)));
        assert!(!check(|new| new.key = "a b".to_owned()));
        assert!(check(|new| new.value = "x".repeat(131_072)));
        assert!(!check(|new| new.value = "x".repeat(131_073)));
        assert!(!check(|new| new.value_type = "toml".to_owned()));
        assert!(!check(|new| new.status = "on".to_owned()));
        assert!(check(|new| new.labels = labels(6, "l", &"x".repeat(160))));
        assert!(!check(|new| new.labels = labels(7, "l", "v")));
        assert!(!check(|new| new.labels = labels(1, "l", &"x".repeat(161))));
        assert!(!check(|new| new.labels = labels(1, "l:", "v")));
    }
}
