//! Parses user input within limits: request bodies, and contracts and governance policies in JSON
//! or YAML.
//!
//! Each becomes one JSON value. The limits apply while the text is read, so a hostile document
//! cannot exhaust memory first. Each use of a YAML alias counts as much as the text that it stands
//! for. The request's `WorkBudget` is charged for memory, and for CPU work in *steps*.

use std::cell::{Cell, RefCell};
use std::fmt;

use callboard_util::work::{
    JsonShape, NODE_STEPS, OverBudget, RESERVED_MEMBER, WorkBudget, WorkMemory,
};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_saphyr::options::DuplicateKeyPolicy;

/// The maximum size of a parsed document, in bytes. Larger ones are stored, but not parsed.
pub const MAX_DOCUMENT: usize = 1 << 20;
const MAX_DEPTH: usize = 64;
const MAX_VALUES: usize = 200_000;
/// The maximum total size of all strings in a document.
const MAX_STRING_BYTES: usize = 2 * MAX_DOCUMENT;

/// The maximum number of values in a request body.
///
/// A list or an object takes several hundred bytes of memory, even if it is empty. A 2 MiB body of
/// real instances stays below these limits.
const MAX_BODY_VALUES: usize = 300_000;
const MAX_BODY_COLLECTIONS: usize = 50_000;

/// The maximum memory that a parsed body takes within these limits, in bytes.
const MAX_BODY_TREE: u64 = 48 << 20;

/// The budget cost of parsing one byte of a document.
const PARSING_STEPS: u64 = 128;
/// The budget cost of building one byte of a tree.
const TREE_STEPS: u64 = 4;
/// The memory that one value takes.
const VALUE_BYTES: usize = 96;
/// The additional memory that a list or an object takes.
const COLLECTION_BYTES: usize = 256;
/// The size of the chunks in which a growing tree reserves memory.
const RESERVATION_BYTES: usize = 4 << 10;

/// A parsed contract or policy.
#[derive(Debug)]
pub struct DocumentTree {
    pub root: Value,
    /// The memory reserved for `root`, which must be held as long as `root` lives.
    pub memory: Vec<WorkMemory>,
}

/// Reads a contract or a policy.
///
/// # Errors
///
/// Returns the reason why the text cannot be parsed. An exhausted budget also remembers its error.
pub fn read(text: &str, budget: &WorkBudget) -> Result<DocumentTree, String> {
    if text.len() > MAX_DOCUMENT {
        return Err(format!(
            "it has {} bytes, the limit is {MAX_DOCUMENT}",
            text.len()
        ));
    }

    let text = text.trim_start_matches('\u{feff}');
    budget
        .spend(text.len() as u64 * PARSING_STEPS)
        .map_err(|over| over.to_string())?;

    let limits = DocumentLimits {
        budget: Some(budget.clone()),
        ..DocumentLimits::new(MAX_VALUES, MAX_VALUES, MAX_STRING_BYTES)
    };
    let root = if text.trim_start().starts_with('{') {
        parse_json(text.as_bytes(), &limits)
            .map_err(|error| format!("it cannot be read as JSON: {}", error_tail(&error)))?
    } else {
        parse_yaml(text, &limits)
            .map_err(|error| format!("it cannot be read as YAML: {}", error_tail(&error)))?
    };

    Ok(DocumentTree {
        root,
        memory: limits.memory.into_inner(),
    })
}

fn parse_yaml(text: &str, limits: &DocumentLimits) -> Result<Value, serde_saphyr::Error> {
    // The parser copies anchors and expands aliases before it hands out a value. This keeps that
    // work linear.
    let copied_events = (text.len() + 1_000).min(MAX_VALUES);
    let options = serde_saphyr::options! {
        with_snippet: false,
        // In YAML 1.1, which the parser follows otherwise, the name `y` is a boolean.
        strict_booleans: true,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: copied_events },
        budget: serde_saphyr::budget! {
            max_recorded_anchor_events: copied_events,
            max_recorded_anchor_bytes: 2 * MAX_STRING_BYTES,
            max_total_scalar_bytes: 2 * MAX_STRING_BYTES,
        },
    };

    let seed = ValueSeed {
        limits,
        remaining_depth: MAX_DEPTH,
    };
    serde_saphyr::with_deserializer_from_str_with_options(text, options, |yaml| {
        seed.deserialize(yaml)
    })
}

/// Charges the budget and reserves memory for running [`read_body`] on the JSON in this body, which
/// may be a form with a file.
///
/// # Errors
///
/// The budget is exhausted.
pub fn reserve_for_body(body: &[u8], budget: &WorkBudget) -> Result<WorkMemory, OverBudget> {
    let length = body.len() as u64;
    budget.spend(length * TREE_STEPS)?;

    // If the body is not a JSON list or object, assume the worst case for its length.
    let shape = JsonShape::measure(body)
        .ok()
        .filter(|shape| shape.values > 1);
    budget.spend(shape.map_or(length / 2, |shape| shape.values) * NODE_STEPS)?;

    let tree_bytes = shape.map_or(length * VALUE_BYTES as u64, |shape| shape.tree_bytes);
    budget.hold(tree_bytes.min(MAX_BODY_TREE))
}

/// Reads the JSON body of a request.
///
/// # Errors
///
/// The text is not JSON, or exceeds a limit. The error says what and where.
pub fn read_body(text: &[u8]) -> serde_json::Result<Value> {
    parse_json(
        text,
        &DocumentLimits::new(MAX_BODY_VALUES, MAX_BODY_COLLECTIONS, text.len()),
    )
}

fn parse_json(text: &[u8], limits: &DocumentLimits) -> serde_json::Result<Value> {
    let mut json = serde_json::Deserializer::from_slice(text);
    let value = ValueSeed {
        limits,
        remaining_depth: MAX_DEPTH,
    }
    .deserialize(&mut json)?;
    json.end().map(|()| value)
}

/// Returns the end of an error message. The beginning gives the location, and can be long.
fn error_tail(error: &impl fmt::Display) -> String {
    let text = error.to_string();
    text[text.ceil_char_boundary(text.len().saturating_sub(100))..].to_owned()
}

/// The allowances that remain for the rest of a document.
struct DocumentLimits {
    values: DocumentAllowance,
    collections: DocumentAllowance,
    texts: DocumentAllowance,
    /// The budget charged as the tree grows, or `None` if the tree was paid for in advance.
    budget: Option<WorkBudget>,
    /// Bytes of the tree that are not in `memory` yet.
    unpaid: Cell<usize>,
    memory: RefCell<Vec<WorkMemory>>,
}

impl DocumentLimits {
    fn new(values: usize, collections: usize, texts: usize) -> Self {
        let allowance = |max, unit| DocumentAllowance {
            max,
            remaining: Cell::new(max),
            unit,
        };

        Self {
            values: allowance(values, "values"),
            collections: allowance(collections, "lists and objects"),
            texts: allowance(texts, "bytes of text"),
            budget: None,
            unpaid: Cell::new(0),
            memory: RefCell::default(),
        }
    }

    /// Accounts for `bytes` more of the tree, and charges the budget once a chunk has accumulated.
    fn grow<E: Error>(&self, bytes: usize) -> Result<(), E> {
        self.unpaid.set(self.unpaid.get() + bytes);
        if let Some(budget) = &self.budget
            && self.unpaid.get() >= RESERVATION_BYTES
        {
            let bytes = self.unpaid.take() as u64;
            budget.spend(bytes * TREE_STEPS).map_err(E::custom)?;
            self.memory
                .borrow_mut()
                .push(budget.hold(bytes).map_err(E::custom)?);
        }
        Ok(())
    }
}

/// A counter that fails once its limit is used up.
struct DocumentAllowance {
    max: usize,
    remaining: Cell<usize>,
    unit: &'static str,
}

impl DocumentAllowance {
    fn take<E: Error>(&self, amount: usize) -> Result<(), E> {
        let Self {
            max,
            remaining,
            unit,
        } = self;
        let rest = remaining.get().checked_sub(amount);
        remaining
            .set(rest.ok_or_else(|| E::custom(format_args!("it has more than {max} {unit}")))?);
        Ok(())
    }
}

/// Deserializes a `Value` while enforcing the limits.
#[derive(Clone, Copy)]
struct ValueSeed<'a> {
    limits: &'a DocumentLimits,
    remaining_depth: usize,
}

impl ValueSeed<'_> {
    fn descend<E: Error>(self) -> Result<Self, E> {
        self.limits.collections.take(1)?;
        self.limits.grow(COLLECTION_BYTES)?;
        let remaining_depth = self.remaining_depth.checked_sub(1);
        let remaining_depth = remaining_depth
            .ok_or_else(|| E::custom(format_args!("it is nested more than {MAX_DEPTH} times")))?;
        Ok(Self {
            remaining_depth,
            ..self
        })
    }
}

impl<'de> DeserializeSeed<'de> for ValueSeed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Value, D::Error> {
        self.limits.values.take(1)?;
        self.limits.grow(VALUE_BYTES)?;
        source.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueSeed<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<Value, E> {
        Ok((value as f64).into())
    }

    fn visit_u128<E: Error>(self, value: u128) -> Result<Value, E> {
        Ok((value as f64).into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.limits.texts.take(value.len())?;
        self.limits.grow(value.len())?;
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let seed = self.descend()?;
        let mut values = Vec::new();
        while let Some(value) = items.next_element_seed(seed)? {
            values.push(value);
        }
        Ok(Value::Array(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let seed = self.descend()?;
        let mut values = Map::new();
        while let Some(name) = fields.next_key_seed(seed)? {
            let name = match name {
                Value::String(name) if name == RESERVED_MEMBER => {
                    return Err(A::Error::custom("a name in it is reserved"));
                }
                Value::String(name) => name,
                // In YAML the response codes `200:` are numbers.
                Value::Null | Value::Bool(_) | Value::Number(_) => name.to_string(),
                Value::Array(_) | Value::Object(_) => {
                    return Err(A::Error::custom("a name in it is no text"));
                }
            };
            values.insert(name, fields.next_value_seed(seed)?);
        }
        Ok(Value::Object(values))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(text: &str) -> Result<Value, String> {
        super::read(text, &WorkBudget::default()).map(|tree| tree.root)
    }

    #[test]
    fn yaml_and_json_are_the_same() {
        let read_value = json!({"a": {"200": [1, true, null, "x", -1.5]}, "b": "x"});
        assert_eq!(
            read("---\na: {200: [1, true, null, &x x, -1.5]}\nb: *x\n"),
            Ok(read_value.clone())
        );
        assert_eq!(read(&format!("\u{feff} {read_value}\n")), Ok(read_value));
        assert_eq!(
            read("\n  a: 1\n  y: no\n  a: 2\n"),
            Ok(json!({"a": 2, "y": "no"}))
        );
        assert_eq!(read(""), Ok(Value::Null));
    }

    #[test]
    fn what_exceeds_a_limit_is_refused() {
        let nested = |times| format!("{}{}", "[".repeat(times), "]".repeat(times));
        let long = "x".repeat(MAX_DOCUMENT / 3);
        // Each line has ten times the values of the one before.
        let laughs: String = (1..10)
            .map(|at| format!("a{at}: &a{at} [{}]\n", format!("*a{},", at - 1).repeat(10)))
            .collect();
        let refused = [
            (" ".repeat(MAX_DOCUMENT + 1), "the limit is 1048576"),
            (nested(65), "as YAML"),
            (
                format!("{{\"a\":{}}}", nested(64)),
                "nested more than 64 times",
            ),
            (
                format!("[{}1]", "1,".repeat(MAX_VALUES)),
                "more than 200000 values",
            ),
            (format!("a0: &a0 1\n{laughs}"), "as YAML"),
            (
                format!("- &a {long}\n{}", "- *a\n".repeat(6)),
                "more than 2097152 bytes",
            ),
            ("[".repeat(MAX_DOCUMENT), "as YAML"),
            ("? [a]\n: 1".to_owned(), "a name in it is no text"),
            ("a: 1\n---\nb: 2".to_owned(), "as YAML"),
            ("{\"a\":1} 2".to_owned(), "as JSON"),
            ("{\"a\":".to_owned(), "as JSON"),
            (
                format!(r#"{{"{RESERVED_MEMBER}":"[]"}}"#),
                "a name in it is reserved",
            ),
            ("a: *b".to_owned(), "as YAML"),
        ];
        for (text, reason) in refused {
            let error = read(&text).unwrap_err();
            assert!(error.contains(reason), "{error}, not {reason}");
        }
        assert!(read(&nested(64)).is_ok());
    }
}
