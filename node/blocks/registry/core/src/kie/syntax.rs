//! Derives the type of a configuration from its name, and checks the syntax of YAML and JSON.
//!
//! The checks build no tree and expand no alias, so their work is linear in the text.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::de::IgnoredAny;
use serde_saphyr::granit_parser::{Event, Parser, ScanError};

/// Why a text is not valid for its type.
#[derive(Debug, thiserror::Error)]
pub enum ConfigSyntaxError {
    /// The text is not one JSON value.
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    /// The text is not a stream of YAML documents.
    #[error("invalid YAML: {0}")]
    Yaml(Box<ScanError>),
    /// A YAML mapping repeats a key in this line. Spring refuses such a file.
    #[error("invalid YAML: duplicate key at line {0}")]
    DuplicateKey(usize),
}

/// Returns `declared` if it names a format, or else the format of the key's extension, if any.
///
/// `text` is no format, because it is what a value gets if its writer names no type.
pub fn infer_type(key: &str, declared: &str) -> Option<&'static str> {
    let format = |name: &str| match &*name.to_ascii_lowercase() {
        "yaml" | "yml" => Some("yaml"),
        "json" => Some("json"),
        "properties" => Some("properties"),
        "xml" => Some("xml"),
        "ini" => Some("ini"),
        _ => None,
    };
    format(declared).or_else(|| format(key.rsplit_once('.')?.1))
}

/// Checks a text of the type `yaml` or `json`. Any text is valid for the other types.
///
/// # Errors
///
/// The first syntax error, with its line.
pub fn check_syntax(value_type: &str, text: &str) -> Result<(), ConfigSyntaxError> {
    let text = text.trim_start_matches('\u{feff}');
    match value_type {
        "json" => Ok(serde_json::from_str::<IgnoredAny>(text).map(drop)?),
        "yaml" => check_yaml(text),
        _ => Ok(()),
    }
}

/// A YAML mapping whose end has not been read yet.
#[derive(Default)]
struct OpenMapping<'a> {
    keys: BTreeSet<Cow<'a, str>>,
    is_at_key: bool,
}

fn check_yaml(text: &str) -> Result<(), ConfigSyntaxError> {
    // The enclosing collections, with `None` for a sequence. The parser limits their depth.
    let mut parents: Vec<Option<OpenMapping<'_>>> = Vec::new();

    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| ConfigSyntaxError::Yaml(Box::new(error)))?;
        let is_mapping = matches!(event, Event::MappingStart { .. });
        if is_mapping || matches!(event, Event::SequenceStart { .. }) {
            parents.push(is_mapping.then(OpenMapping::default));
            continue;
        }
        if matches!(event, Event::MappingEnd { .. } | Event::SequenceEnd { .. }) {
            parents.pop();
        } else if !matches!(event, Event::Scalar { .. } | Event::Alias { .. }) {
            continue;
        }

        // A node is complete. In a mapping, keys and values alternate.
        if let Some(Some(mapping)) = parents.last_mut() {
            mapping.is_at_key = !mapping.is_at_key;
            if mapping.is_at_key
                && let Event::Scalar { value, .. } = event
                && value != "<<"
                && !mapping.keys.insert(value)
            {
                return Err(ConfigSyntaxError::DuplicateKey(span.start.line()));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declared_format_precedes_the_extension() {
        for (key, declared, expected) in [
            ("shop.YML", "", Some("yaml")),
            ("shop.v2.properties", "text", Some("properties")),
            ("shop.json", "yaml", Some("yaml")),
            ("json", "html", None),
        ] {
            assert_eq!(infer_type(key, declared), expected, "{key}");
        }
    }

    #[test]
    fn yaml_that_spring_reads_is_valid() {
        for text in [
            "# only a comment",
            "\u{feff}a: 1\r\n---\r\na: ${A:2}\r\n",
            "a: &x {a: a}\nb: [a, a, a]\nc:\n  <<: *x\n  <<: *x\nd:\ne:\n",
            "rules:\n- !SHARDING\n  404: page\n",
        ] {
            check_syntax("yaml", text).expect(text);
        }
    }

    #[test]
    fn broken_texts_are_refused() {
        for (value_type, text) in [
            ("yaml", "a: 1\n b: 2"),
            ("yaml", "a: 1\n---\nb: [1"),
            ("yaml", "a: *missing"),
            ("yaml", "a:\n  b: [1]\na: 2"),
            ("yaml", &"[".repeat(100_000)),
            ("json", &"[".repeat(100_000)),
            ("json", "{} {}"),
        ] {
            assert!(check_syntax(value_type, text).is_err(), "{text:.40}");
        }
    }
}
