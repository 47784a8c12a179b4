//! Parses an OpenAPI document and checks values against its schemas, for the `OASValidation`
//! policy.
//!
//! The supported keywords are those of OpenAPI 3.0.3, section 4.7.24, plus `const`, lists of types
//! and numeric exclusive limits from 3.1. A document with any other keyword that restricts values
//! is refused. No JSON Schema library is used, because those know neither `nullable` nor
//! `readOnly`, and do not limit their work.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};

use callboard_util::work::WorkBudget;
use chrono::{DateTime, NaiveDate};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::elements::ByteEncoding;
use crate::extract::java_regex::JavaRegex;
use crate::message::MessageKind;

const UNSUPPORTED_KEYWORDS: &str = "if contains prefixItems patternProperties propertyNames \
     dependencies dependentRequired dependentSchemas unevaluatedItems unevaluatedProperties \
     $dynamicRef";
const COMBINATIONS: [&str; 3] = ["allOf", "anyOf", "oneOf"];
/// The longest chain of `$ref`s that is followed.
const MAX_REFERENCES: usize = 16;
/// The maximum nesting of schemas during a check. A schema can contain itself.
const MAX_DEPTH: usize = 200;
/// How many pairs of a schema and a value the checks of one message may visit.
const MAX_STEPS: usize = 200_000;
/// The number of bytes of a text that count as one more step.
const BYTES_PER_STEP: usize = 256;

#[derive(Debug)]
pub struct ApiDocument {
    pub root: Value,
    /// The compiled `pattern` keywords, by their text.
    patterns: BTreeMap<String, JavaRegex>,
}

impl ApiDocument {
    /// Reads JSON or YAML.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim_start_matches('\u{feff}');
        let options = serde_saphyr::options! { with_snippet: false, strict_booleans: true };
        let root: Value = match serde_json::from_str(text) {
            Ok(root) => root,
            Err(_) => serde_saphyr::from_str_with_options(text, options)
                .map_err(|error| error.to_string())?,
        };

        let version = root["openapi"].to_string();
        if !version.trim_start_matches('"').starts_with('3') || !root["paths"].is_object() {
            return Err("it is no document of OpenAPI 3 with paths".to_owned());
        }
        let patterns = compile_patterns(&root)?;
        Ok(Self { root, patterns })
    }

    /// Follows the `$ref`s of `value`. A broken reference yields null.
    pub fn resolve<'a>(&'a self, mut value: &'a Value) -> &'a Value {
        for _ in 0..MAX_REFERENCES {
            let Some(reference) = value["$ref"].as_str() else {
                return value;
            };
            value = follow_reference(&self.root, reference).unwrap_or(&Value::Null);
        }
        &Value::Null
    }
}

fn follow_reference<'a>(root: &'a Value, reference: &str) -> Option<&'a Value> {
    root.pointer(&percent_decode_str(reference.strip_prefix('#')?).decode_utf8_lossy())
}

/// Compiles the patterns of all schemas that the paths use. It refuses broken references and
/// unsupported keywords.
fn compile_patterns(root: &Value) -> Result<BTreeMap<String, JavaRegex>, String> {
    let (mut patterns, mut seen) = (BTreeMap::new(), BTreeSet::new());
    // Each value, and whether it is a schema.
    let mut pending = vec![(&root["paths"], false)];
    while let Some((value, is_schema)) = pending.pop() {
        if let Some(reference) = value["$ref"].as_str() {
            let is_first_visit = seen.insert((reference, is_schema));
            if is_first_visit {
                let found = follow_reference(root, reference)
                    .ok_or_else(|| format!("{reference} is not in the document"))?;
                pending.push((found, is_schema));
            }
        }

        if !is_schema {
            let fields = entries(value).filter(|(name, field)| may_have_schemas(name, field));
            pending.extend(fields.map(|(name, field)| (field, name == "schema")));
            pending.extend(items(value).iter().map(|item| (item, false)));
            continue;
        }

        if let Some(keyword) = UNSUPPORTED_KEYWORDS
            .split_whitespace()
            .find(|keyword| value.get(*keyword).is_some())
        {
            return Err(format!("the keyword {keyword} does not work here"));
        }
        if let Some(pattern) = value["pattern"].as_str() {
            patterns.insert(pattern.to_owned(), JavaRegex::new(pattern)?);
        }

        let inner = ["items", "not", "additionalProperties"]
            .into_iter()
            .filter_map(|name| value.get(name));
        let combined = COMBINATIONS
            .into_iter()
            .flat_map(|name| items(&value[name]));
        let properties = entries(&value["properties"]).map(|(_, schema)| schema);
        pending.extend(
            inner
                .chain(combined)
                .chain(properties)
                .map(|schema| (schema, true)),
        );
    }

    Ok(patterns)
}

/// Whether a field may contain schemas. Examples and `x-` extensions are skipped, since their
/// content may merely look like a schema. A header whose name begins with `x-` is not skipped.
fn may_have_schemas(name: &str, field: &Value) -> bool {
    let is_header = field["schema"].is_object()
        || field["$ref"]
            .as_str()
            .is_some_and(|name| name.starts_with('#'));
    !name.starts_with("example") && (is_header || !name.starts_with("x-"))
}

/// The entries of an object. Any other value has none.
pub fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The items of an array. Any other value has none.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Whether the schema names this type.
pub fn has_type(schema: &Value, name: &str) -> bool {
    schema["type"] == name || items(&schema["type"]).iter().any(|kind| kind == name)
}

/// The checks of one message. An error says where the value is wrong, and why. It never shows the
/// value.
pub struct SchemaCheck<'a> {
    pub document: &'a ApiDocument,
    pub budget: &'a WorkBudget,
    kind: MessageKind,
    /// The remaining steps. 0 means that a limit was reached.
    steps_left: Cell<usize>,
}

impl<'a> SchemaCheck<'a> {
    pub fn new(document: &'a ApiDocument, kind: MessageKind, budget: &'a WorkBudget) -> Self {
        Self {
            document,
            budget,
            kind,
            steps_left: Cell::new(MAX_STEPS),
        }
    }

    pub(crate) fn check(&self, schema: &Value, value: &Value) -> Result<(), String> {
        let result = self.validate(schema, value, 0);
        // Running out of steps must fail the whole check. `not` and `oneOf` treat it as an ordinary
        // mismatch, which could make `result` a success.
        if self.steps_left.get() == 0 {
            Err("it needs too many steps to check".to_owned())
        } else {
            result
        }
    }

    fn validate(&self, schema: &Value, value: &Value, depth: usize) -> Result<(), String> {
        self.steps_left.set(if depth < MAX_DEPTH {
            self.steps_left.get().saturating_sub(1)
        } else {
            0
        });
        if self.steps_left.get() == 0 || schema.as_bool() == Some(false) {
            return Err("it is not allowed".to_owned());
        }

        if value.is_null() && schema["nullable"] == true {
            return Ok(());
        }
        if let Some(reference) = schema["$ref"].as_str() {
            // A broken reference acts as the schema `false`, which allows nothing.
            self.validate(
                follow_reference(&self.document.root, reference).unwrap_or(&Value::Bool(false)),
                value,
                depth + 1,
            )?;
        }

        validate_type(schema, value)?;
        match value {
            Value::Null | Value::Bool(_) => {}
            Value::Number(number) => validate_number(schema, number.as_f64().unwrap_or_default())?,
            Value::String(text) => self.validate_string(schema, text)?,
            Value::Array(array) => self.validate_array(schema, array, depth + 1)?,
            Value::Object(object) => self.validate_object(schema, object, depth + 1)?,
        }

        items(&schema["allOf"])
            .iter()
            .try_for_each(|part| self.validate(part, value, depth + 1))?;
        let fits = |part: &Value| self.validate(part, value, depth + 1).is_ok();
        let any_of = items(&schema["anyOf"]);
        let one_of = items(&schema["oneOf"]);
        require(any_of.is_empty() || any_of.iter().any(fits), "anyOf")?;
        require(
            one_of.is_empty() || one_of.iter().filter(|part| fits(part)).count() == 1,
            "oneOf",
        )?;
        require(!schema.get("not").is_some_and(fits), "not")
    }

    /// Counts work that grows with the size of a value.
    fn spend(&self, steps: usize) -> Result<(), String> {
        self.steps_left
            .set(self.steps_left.get().saturating_sub(steps));
        if self.steps_left.get() == 0 {
            Err("it is too large".to_owned())
        } else {
            Ok(())
        }
    }

    fn validate_string(&self, schema: &Value, text: &str) -> Result<(), String> {
        self.spend(text.len() / BYTES_PER_STEP)?;
        validate_count(schema, text.chars().count(), "minLength", "maxLength")?;
        if let Some(pattern) = schema["pattern"].as_str() {
            let pattern = self.document.patterns.get(pattern);
            let is_match = pattern.and_then(|pattern| pattern.is_match(text, self.budget).ok());
            if is_match.is_none() {
                // The pattern could not be evaluated, so the whole check fails, even inside a
                // `not`.
                self.steps_left.set(0);
            }
            require(is_match == Some(true), "pattern")?;
        }

        let is_uuid = || {
            let is_hex = text
                .chars()
                .all(|letter| letter == '-' || letter.is_ascii_hexdigit());
            is_hex && text.split('-').map(str::len).eq([8_usize, 4, 4, 4, 12])
        };
        let has_format = match schema["format"].as_str().unwrap_or_default() {
            "date" => text.len() == 10 && NaiveDate::parse_from_str(text, "%Y-%m-%d").is_ok(),
            "date-time" => DateTime::parse_from_rfc3339(text).is_ok(),
            "uuid" => is_uuid(),
            "email" => text
                .rsplit_once('@')
                .is_some_and(|(user, host)| !user.is_empty() && !host.is_empty()),
            "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
            "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
            "byte" => ByteEncoding::Base64.decode(text).is_some(),
            _ => true,
        };
        require(has_format, "format")
    }

    fn validate_array(&self, schema: &Value, array: &[Value], depth: usize) -> Result<(), String> {
        validate_count(schema, array.len(), "minItems", "maxItems")?;
        if schema["uniqueItems"] == true {
            self.spend(array.iter().map(copy_steps).sum())?;
            let canonical_text = |item: &Value| {
                let mut item = item.clone();
                item.sort_all_objects();
                item.to_string()
            };
            require(
                array
                    .iter()
                    .map(canonical_text)
                    .collect::<BTreeSet<_>>()
                    .len()
                    == array.len(),
                "uniqueItems",
            )?;
        }

        let Some(item_schema) = schema.get("items") else {
            return Ok(());
        };
        for (index, item) in array.iter().enumerate() {
            self.validate(item_schema, item, depth)
                .map_err(|error| format!("{index}: {error}"))?;
        }
        Ok(())
    }

    fn validate_object(
        &self,
        schema: &Value,
        object: &Map<String, Value>,
        depth: usize,
    ) -> Result<(), String> {
        validate_count(schema, object.len(), "minProperties", "maxProperties")?;
        // This pays for looking up each entry. One that has a schema costs a further step below.
        self.spend(object.len() / 8)?;

        let exempting_keyword = if self.kind == MessageKind::Request {
            "readOnly"
        } else {
            "writeOnly"
        };
        for name in items(&schema["required"]).iter().filter_map(Value::as_str) {
            let is_exempt =
                || self.document.resolve(&schema["properties"][name])[exempting_keyword] == true;
            if !object.contains_key(name) && !is_exempt() {
                return Err(format!("the required property {name} is missing"));
            }
        }

        for (name, field) in object {
            if let Some(field_schema) = schema["properties"]
                .get(name)
                .or_else(|| schema.get("additionalProperties"))
            {
                self.validate(field_schema, field, depth)
                    .map_err(|error| format!("{name:.100}: {error}"))?;
            }
        }
        Ok(())
    }
}

/// The steps that copying the value costs. The recursion is safe, because the parser has limited
/// the value's depth.
fn copy_steps(value: &Value) -> usize {
    let inner: usize = items(value)
        .iter()
        .chain(entries(value).map(|(_, field)| field))
        .map(copy_steps)
        .sum();
    1 + inner + value.as_str().map_or(0, str::len) / BYTES_PER_STEP
}

fn require(holds: bool, keyword: &str) -> Result<(), String> {
    if holds {
        Ok(())
    } else {
        Err(format!("it does not match `{keyword}` of its schema"))
    }
}

/// Checks the keywords `type`, `enum` and `const`.
fn validate_type(schema: &Value, value: &Value) -> Result<(), String> {
    let name = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let is_integer = (value.is_i64() || value.is_u64()) && has_type(schema, "integer");
    require(
        schema.get("type").is_none() || has_type(schema, name) || is_integer,
        "type",
    )?;

    let is_same = |allowed: &Value| {
        allowed == value || (value.is_number() && allowed.as_f64() == value.as_f64())
    };
    require(
        schema
            .get("enum")
            .is_none_or(|allowed| items(allowed).iter().any(is_same)),
        "enum",
    )?;
    require(schema.get("const").is_none_or(is_same), "const")
}

fn validate_count(
    schema: &Value,
    count: usize,
    min_keyword: &str,
    max_keyword: &str,
) -> Result<(), String> {
    require(
        schema[min_keyword]
            .as_u64()
            .is_none_or(|limit| count as u64 >= limit),
        min_keyword,
    )?;
    require(
        schema[max_keyword]
            .as_u64()
            .is_none_or(|limit| count as u64 <= limit),
        max_keyword,
    )
}

fn validate_number(schema: &Value, number: f64) -> Result<(), String> {
    // `sign` makes the distance from a limit positive on the allowed side. An exclusive keyword is
    // a flag in OpenAPI 3.0, and a limit of its own in 3.1.
    for (keyword, exclusive, sign) in [
        ("minimum", "exclusiveMinimum", 1.0),
        ("maximum", "exclusiveMaximum", -1.0),
    ] {
        let distance = |name: &str| schema[name].as_f64().map(|limit| (number - limit) * sign);
        let is_inside = |distance: f64| {
            if schema[exclusive] == true {
                distance > 0.0
            } else {
                distance >= 0.0
            }
        };
        require(distance(keyword).is_none_or(is_inside), keyword)?;
        require(
            distance(exclusive).is_none_or(|distance| distance > 0.0),
            exclusive,
        )?;
    }

    // Rounding errors are tolerated, because 0.3 / 0.1 is not exactly 3 in floating point.
    let quotient = schema["multipleOf"].as_f64().map(|unit| number / unit);
    let is_whole =
        |quotient: f64| (quotient - quotient.round()).abs() <= quotient.abs() * 4.0 * f64::EPSILON;
    require(quotient.is_none_or(is_whole), "multipleOf")?;
    require(
        schema["format"] != "int32"
            || (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&number),
        "format",
    )
}
