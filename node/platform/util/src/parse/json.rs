//! Reads the JSON objects of the actor API as Go's decoder does, and passes other JSON on
//! unchanged.
//!
//! Apps were written against Dapr, whose decoder ignores the case of keys, ignores unknown keys,
//! uses the last of equal keys and reads `null` as "not given". `serde`'s derive cannot ignore the
//! case, so the few objects of the actor API are read field by field. Values that are passed on
//! (`data`) stay text: numbers keep their digits, strings their escapes; only white space between
//! tokens is removed.
//!
//! *Invariants.* No input causes a panic or unlimited recursion. Absent and `null` differ where it
//! matters ([`JsonFields::raw`]).
//!
//! Sources: RFC 8259 for JSON; `Unmarshal` of Go's package `encoding/json` for the matching of
//! keys.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// Why a body is not the expected object.
///
/// The message is appended to Dapr's prefix "failed deserializing HTTP body:".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The body is not JSON, or is neither an object nor `null`. The text is the parser's.
    #[error("{0}")]
    Syntax(String),
    /// A known member has the wrong type.
    #[error("field {field}: expected {expected}")]
    Field {
        /// The member's name, as the API documents it.
        field: &'static str,
        /// The type in words, such as "a string".
        expected: &'static str,
    },
}

/// The members of one JSON object, as text.
#[derive(Debug, Default)]
pub struct JsonFields<'a> {
    members: Vec<(JsonText<'a>, &'a RawValue)>,
}

/// A JSON string that borrows from the input unless it contains an escape.
#[derive(Debug, Deserialize)]
struct JsonText<'a>(#[serde(borrow)] Cow<'a, str>);

/// Reads an object or `null`, with `serde_json` only.
impl<'de> Deserialize<'de> for JsonFields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer
            .deserialize_option(JsonMembers)
            .map(|members| Self { members })
    }
}

impl<'a> JsonFields<'a> {
    /// Parses a JSON object into its members.
    ///
    /// # Errors
    ///
    /// `body` is neither a JSON object nor `null` (which has no members).
    pub fn parse(body: &'a [u8]) -> Result<Self, Error> {
        serde_json::from_slice(body).map_err(|error| Error::Syntax(error.to_string()))
    }

    /// Returns the JSON text of a member, which is `Some("null")` for an explicit null.
    pub fn raw(&self, name: &str) -> Option<&'a str> {
        self.members
            .iter()
            .rev()
            .find(|(JsonText(key), _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.get())
    }

    /// Whether the object has no members at all. A member that is `null` counts.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the JSON text of a member that is present and not null.
    pub fn non_null(&self, name: &str) -> Option<&'a str> {
        self.raw(name).filter(|text| *text != "null")
    }

    /// Reads a string member; absent and null are `None`.
    ///
    /// # Errors
    ///
    /// The member is something else.
    pub fn string(&self, field: &'static str) -> Result<Option<String>, Error> {
        self.parse_member(field, "a string")
    }

    /// Reads a member like [`JsonFields::string`], but allocates only if it contains an escape.
    ///
    /// # Errors
    ///
    /// The member is something else.
    pub fn text(&self, field: &'static str) -> Result<Option<Cow<'a, str>>, Error> {
        Ok(self
            .parse_member::<JsonText<'a>>(field, "a string")?
            .map(|JsonText(text)| text))
    }

    /// Reads a boolean member; absent and null are `None`.
    ///
    /// # Errors
    ///
    /// The member is something else.
    pub fn bool(&self, field: &'static str) -> Result<Option<bool>, Error> {
        self.parse_member(field, "a boolean")
    }

    /// Reads an integer member; absent and null are `None`.
    ///
    /// # Errors
    ///
    /// The member is something else.
    pub fn integer(&self, field: &'static str) -> Result<Option<i64>, Error> {
        self.parse_member(field, "a whole number")
    }

    /// Reads an array of strings; absent and null are empty.
    ///
    /// # Errors
    ///
    /// The member is something else.
    pub fn strings(&self, field: &'static str) -> Result<Vec<String>, Error> {
        Ok(self
            .parse_member(field, "an array of strings")?
            .unwrap_or_default())
    }

    /// Reads an array of objects; absent and null are empty.
    ///
    /// # Errors
    ///
    /// The member is something else.
    pub fn objects(&self, field: &'static str) -> Result<Vec<JsonFields<'a>>, Error> {
        Ok(self
            .parse_member(field, "an array of objects")?
            .unwrap_or_default())
    }

    /// Reads an object member; absent and null are `None`.
    ///
    /// # Errors
    ///
    /// The member is something else.
    pub fn object(&self, field: &'static str) -> Result<Option<JsonFields<'a>>, Error> {
        self.parse_member(field, "an object")
    }

    fn parse_member<T: Deserialize<'a>>(
        &self,
        field: &'static str,
        expected: &'static str,
    ) -> Result<Option<T>, Error> {
        let Some(text) = self.non_null(field) else {
            return Ok(None);
        };
        serde_json::from_str(text)
            .map(Some)
            .map_err(|_| Error::Field { field, expected })
    }
}

/// A visitor that collects the members of an object without parsing their values.
struct JsonMembers;

impl<'de> Visitor<'de> for JsonMembers {
    type Value = Vec<(JsonText<'de>, &'de RawValue)>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_none<E>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(members)
    }
}

/// Removes the white space between JSON tokens; nothing else changes. `text` must be valid
/// JSON.
pub fn compact(text: &str) -> Cow<'_, str> {
    // Most programs write no white space. A fold has no early exit, so the compiler can vectorise
    // it.
    let has_white_space = text
        .bytes()
        .fold(false, |found, byte| found | (byte <= b' '));
    if !has_white_space {
        return text.into();
    }

    let mut out = String::with_capacity(text.len());
    let mut in_string = false;
    let mut escaped = false;
    let mut copied_up_to = 0;
    for (index, byte) in text.bytes().enumerate() {
        if escaped {
            escaped = false;
        } else if in_string {
            in_string = byte != b'"';
            escaped = byte == b'\\';
        } else if matches!(byte, b' ' | b'\t' | b'\n' | b'\r') {
            out.push_str(&text[copied_up_to..index]);
            copied_up_to = index + 1;
        } else {
            in_string = byte == b'"';
        }
    }

    (out + &text[copied_up_to..]).into()
}

/// Encodes `text` as a JSON string, quotes included.
pub fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn keys_match_in_any_case_and_the_last_one_counts() {
        let fields = JsonFields::parse(
            br#" {"DueTime":"1s","duetime":"2s","x":{"dueTime":"3s"},"n":null} "#,
        )
        .unwrap();
        assert_eq!(fields.string("dueTime"), Ok(Some("2s".to_owned())));
        assert_eq!(fields.string("n"), Ok(None));
        assert_eq!(fields.raw("n"), Some("null"));
        assert_eq!(fields.raw("absent"), None);
        assert_eq!(
            fields.bool("x"),
            Err(Error::Field {
                field: "x",
                expected: "a boolean"
            })
        );
        assert!(
            fields
                .object("x")
                .unwrap()
                .unwrap()
                .string("dueTime")
                .unwrap()
                .is_some()
        );
    }

    #[test]
    fn only_objects_and_null_are_objects() {
        assert_eq!(JsonFields::parse(b"null").unwrap().raw("a"), None);
        for body in [
            "",
            "[]",
            "5",
            "\"x\"",
            "{",
            "{}}",
            "{} x",
            "{\"a\":}",
            "{\"a\":1,}",
            "{'a':1}",
            "{\"a\":\"\u{1}\"}",
        ] {
            assert!(
                matches!(JsonFields::parse(body.as_bytes()), Err(Error::Syntax(_))),
                "{body}"
            );
        }
        assert!(JsonFields::parse(b"{\"a\":\"\xff\"}").is_err());
    }

    #[test]
    fn deep_nesting_is_read_without_recursion() {
        let deep = format!("{{\"a\":{}1{}}}", "[".repeat(200_000), "]".repeat(200_000));
        let _ = JsonFields::parse(deep.as_bytes());
    }

    #[test]
    fn compact_drops_white_space_between_tokens_only() {
        let cases = [
            ("{ \"foo\": [ 12, 4 ] }", "{\"foo\":[12,4]}"),
            ("\t\r\n null ", "null"),
            (
                r#"{ "a b" : " \" x \\" , "c":1.50e+3 }"#,
                r#"{"a b":" \" x \\","c":1.50e+3}"#,
            ),
            (r#""\u00e9 é""#, r#""\u00e9 é""#),
        ];
        for (text, expected) in cases {
            assert_eq!(compact(text), expected);
        }
    }

    proptest! {
        #[test]
        fn no_bytes_panic(data in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = JsonFields::parse(&data);
        }

        #[test]
        fn compact_keeps_the_value(text in "[\\[\\]{}:, \"a-c0-9\\\\]{0,40}") {
            if let Ok(value) = serde_json::from_str::<serde_json::Value>(&text) {
                prop_assert_eq!(serde_json::from_str::<serde_json::Value>(&compact(&text)).unwrap(), value);
            }
        }
    }
}
