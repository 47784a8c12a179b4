//! Measures a JSON text (RFC 8259) without building its tree. A tree can be a hundred times larger
//! than its text, so its memory must be reserved before it is parsed.

use serde::de::{DeserializeOwned, Error};

use super::OverBudget;

/// A member name that serde_json treats specially.
///
/// When serde_json builds a `Value`, it parses the string of a member with this name as JSON, with
/// a new limit of depth. So a string could hide a large tree, and 32 KB of nested ones overflow the
/// stack.
pub const RESERVED_MEMBER: &str = "$serde_json::private::RawValue";

const MAX_VALUES: u64 = 1_000_000;
/// The maximum nesting depth. serde_json refuses a deeper text, too, but as a syntax error.
const MAX_DEPTH: u64 = 127;
/// Bytes of a `serde_json::Value` in a vector that has just doubled its capacity.
const VALUE_BYTES: u64 = 144;
/// The additional bytes of an object member: name, hash and index.
const MEMBER_BYTES: u64 = 96;
/// The additional bytes of an array or an object, which starts with capacity for four values.
const CONTAINER_BYTES: u64 = 160;

/// The size of a JSON document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JsonShape {
    /// The number of scalars, arrays and objects. An empty array or object counts twice.
    pub values: u64,
    /// An upper bound on the bytes that its `serde_json::Value` needs.
    pub tree_bytes: u64,
}

impl JsonShape {
    /// Measures the first value of `text`. It does not check the syntax: the result covers what a
    /// parser builds before it finds an error.
    ///
    /// # Errors
    ///
    /// [`OverBudget::Shape`] above a million values or 127 levels of nesting, and for a
    /// [`RESERVED_MEMBER`].
    pub fn measure(text: &[u8]) -> Result<Self, OverBudget> {
        let mut shape = Self {
            values: 1,
            tree_bytes: text.len() as u64,
        };
        let mut depth = 0;
        let mut last_string: &[u8] = &[];
        let mut bytes = text.trim_ascii_start().iter();

        while let Some(byte) = bytes.next() {
            match byte {
                b'[' | b'{' => {
                    depth += 1;
                    OverBudget::check_limit(depth, MAX_DEPTH, "levels of nesting")?;
                    shape.values += 1;
                    shape.tree_bytes += CONTAINER_BYTES;
                }
                _ if depth == 0 => break,
                b']' | b'}' if depth == 1 => break,
                b']' | b'}' => depth -= 1,
                b',' => shape.values += 1,
                b':' => {
                    if is_reserved(std::mem::take(&mut last_string)) {
                        return Err(OverBudget::Shape {
                            what: "members with a name that serde_json reserves",
                            limit: 0,
                        });
                    }
                    shape.tree_bytes += MEMBER_BYTES;
                }
                b'"' => {
                    let start = text.len() - bytes.len() - 1;
                    take_json_string(&mut bytes);
                    last_string = &text[start..text.len() - bytes.len()];
                }
                _ => {}
            }
        }

        OverBudget::check_limit(shape.values, MAX_VALUES, "JSON values")?;
        shape.tree_bytes += shape.values * VALUE_BYTES;
        Ok(shape)
    }
}

/// Parses a small text from outside into a type that has a `serde_json::Value`. A large text needs
/// a budget: [`WorkBudget::hold_json`](super::WorkBudget::hold_json).
///
/// # Errors
///
/// As [`JsonShape::measure`] and `serde_json::from_slice`.
pub fn parse_json<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    JsonShape::measure(text).map_err(serde_json::Error::custom)?;
    serde_json::from_slice(text)
}

/// Advances `bytes` from just after a string's opening quote to just after its closing quote.
/// Returns the content with its escapes, which is empty if the string does not end.
pub fn take_json_string<'a>(bytes: &mut std::slice::Iter<'a, u8>) -> &'a [u8] {
    let rest = bytes.as_slice();
    while let Some(byte) = bytes.find(|byte| matches!(byte, b'"' | b'\\')) {
        if *byte == b'"' {
            return &rest[..rest.len() - bytes.len() - 1];
        }
        // Skip the escaped byte.
        bytes.next();
    }
    &[]
}

/// Whether `name`, with its quotes and possibly escapes, is the reserved member name.
fn is_reserved(name: &[u8]) -> bool {
    name.len() > RESERVED_MEMBER.len()
        && matches!(name, [_, b'$' | b'\\', ..])
        && serde_json::from_slice::<String>(name).is_ok_and(|name| name == RESERVED_MEMBER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_cannot_hide_a_tree() {
        use serde_json::Value;
        for name in [
            RESERVED_MEMBER,
            r"\u0024serde_json::private::RawValue",
            r"$serde_json::private::Raw\u0056alue",
        ] {
            let hiding = format!(r#" [0,{{"{name}" : "[1]"}}]"#);
            assert!(
                serde_json::from_str::<Value>(&hiding).unwrap()[1].is_array(),
                "the library has changed"
            );
            assert!(parse_json::<Value>(hiding.as_bytes()).is_err(), "{name}");
            let harmless = format!(r#"{{"a":"{name}","{name}s":1}}"#);
            assert!(parse_json::<Value>(harmless.as_bytes()).is_ok(), "{name}");
        }
    }

    #[test]
    fn values_are_counted_outside_of_strings() {
        let nested = |depth: usize| format!("{}0{}", "[".repeat(depth), "]".repeat(depth));
        for (text, values) in [
            ("7", Some(1)),
            (r#" {"a":[1,2],"b":null}"#, Some(5)),
            (r#"["[,\",\\",1]"#, Some(3)),
            ("a,b,c", Some(1)),
            ("]]", Some(1)),
            (&nested(127), Some(128)),
            (&nested(128), None),
            (&format!("[{}0]", "0,".repeat(1_000_000)), None),
        ] {
            assert_eq!(
                JsonShape::measure(text.as_bytes())
                    .ok()
                    .map(|shape| shape.values),
                values,
                "{text:.40}"
            );
        }
    }
}
