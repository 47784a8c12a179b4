//! Evaluates JSONPath (RFC 9535) on message bodies, also in the spellings that Apigee bundles use:
//! `$.a.b`, `$.[0].lat`, `list[*].x`.
//!
//! A client chooses the body, so the work is charged to its request's budget. A path whose cost is
//! not known in advance runs in a child process, which the node can kill (`isolated.rs`).

use callboard_util::work::{OverBudget, WorkBudget, WorkMemory};
use serde_json::Value;
use serde_json_path::JsonPath;

use super::error::DocumentError;
use super::isolated::{IsolatedEvaluation, JsonResult};
use super::limited::{self, LimitedText};

/// The maximum length of a path. A request may choose a part of the path.
const MAX_PATH_BYTES: usize = 4 << 10;
/// The maximum nesting of brackets and parentheses. The time to parse a path is exponential in it.
const MAX_NESTING: usize = 7;

/// A parsed message. Its tree counts against the node's memory limit for bodies.
pub struct JsonDocument<'a> {
    pub root: Value,
    text: &'a str,
    budget: WorkBudget,
    _memory: WorkMemory,
}

impl<'a> JsonDocument<'a> {
    /// Parses `text` within `budget`. Queries of the document use the same budget.
    pub fn parse(text: &'a str, budget: &WorkBudget) -> Result<Self, DocumentError> {
        let memory = budget.hold_json(text.as_bytes())?;
        let root = serde_json::from_str(text).map_err(DocumentError::invalid)?;
        Ok(Self {
            root,
            text,
            budget: budget.clone(),
            _memory: memory,
        })
    }
}

/// A compiled JSONPath.
#[derive(Debug, Clone)]
pub struct JsonQuery {
    /// The path as the bundle writes it.
    text: String,
    path: JsonPath,
    /// Whether it can take long even in a small document.
    pub is_costly: bool,
    /// Whether it runs in a child process. It may visit a value many times, so its cost is not
    /// known in advance.
    is_isolated: bool,
    /// Whether it can find one value at most.
    is_definite: bool,
    /// Whether the path ends with `length()`: the result is the number of items, members or
    /// characters.
    returns_length: bool,
    object_filter: Option<Box<ObjectFilter>>,
}

/// A filter that is applied to an object.
///
/// Apigee's filter tests an object itself, where that of the standard tests its members. So the
/// object is put into a list.
#[derive(Debug, Clone)]
struct ObjectFilter {
    /// The path before the first filter.
    object: JsonPath,
    /// The filter and what follows it.
    rest: JsonPath,
    /// Whether the path after the filter can find one value at most.
    is_definite: bool,
}

impl ObjectFilter {
    /// Splits a path in standard syntax at its first filter. Returns `None` if it has no filter on
    /// a single value.
    fn from_path(path: &str) -> Option<Self> {
        let (before, rest) = path.split_at(path.find("[?")?);
        // A filter that refers to the root cannot be split off, because `$` would then mean the
        // list.
        if !is_single(before) || rest.contains("$.") || rest.contains("$[") {
            return None;
        }

        let is_definite = is_single(&rest[end_of_bracket(rest)..]);
        let object = JsonPath::parse(before).ok()?;
        let rest = JsonPath::parse(&format!("${rest}")).ok()?;
        Some(Self {
            object,
            rest,
            is_definite,
        })
    }

    /// Wraps the selected object in a list. Returns `None` if the value is not an object, or the
    /// filter finds nothing in it.
    fn wrap_object(&self, document: &Value) -> Option<Value> {
        let object = self
            .object
            .query(document)
            .first()
            .filter(|value| value.is_object())?;
        let list = Value::Array(vec![object.clone()]);
        let is_found = self.rest.query(&list).first().is_some();
        is_found.then_some(list)
    }
}

impl JsonQuery {
    /// Compiles a path.
    ///
    /// # Errors
    ///
    /// The text is not a valid JSONPath.
    pub fn parse(text: &str) -> Result<Self, String> {
        let written = text.to_owned();
        let (text, returns_length) = match text.trim().strip_suffix(".length()") {
            Some(counted) => (counted, true),
            None => (text.trim(), false),
        };
        if text.ends_with("()") {
            return Err(format!("{text}: the only function is length()"));
        }

        let path = to_standard_syntax(text);
        if path.len() > MAX_PATH_BYTES || nesting(&path) > MAX_NESTING {
            return Err(format!(
                "{text:.40}: a path has at most {MAX_PATH_BYTES} bytes and {MAX_NESTING} levels of \
                 brackets"
            ));
        }

        let is_definite = is_single(&path);
        let is_isolated = path.contains(['?', ',']) || path.matches("..").count() > 1;
        let parsed =
            JsonPath::parse(&path).map_err(|error| format!("{text}: {}", error.message()))?;
        Ok(Self {
            text: written,
            path: parsed,
            is_costly: is_isolated || path.contains(".."),
            is_isolated,
            is_definite,
            returns_length,
            object_filter: ObjectFilter::from_path(&path).map(Box::new),
        })
    }

    /// Returns the single result, or `None` if the path finds nothing or null, or exceeds the
    /// budget.
    pub fn find_text(&self, document: &JsonDocument<'_>, form: JsonResult) -> Option<String> {
        self.find(document, form).ok()?.pop()
    }

    /// Evaluates the path, in a child process if its cost is not known in advance.
    pub fn find(
        &self,
        document: &JsonDocument<'_>,
        form: JsonResult,
    ) -> Result<Vec<String>, DocumentError> {
        let JsonDocument {
            root, text, budget, ..
        } = document;
        if self.is_isolated {
            return IsolatedEvaluation::JsonPath {
                path: self.text.clone(),
                wanted: form,
            }
            .run(text, budget);
        }

        // A path that can find several values may visit the whole document.
        let steps = if self.is_definite {
            0
        } else {
            4 * text.len() as u64
        };
        budget.spend(steps)?;
        Ok(self.find_in_process(root, form, budget)?)
    }

    pub(super) fn find_in_process(
        &self,
        root: &Value,
        form: JsonResult,
        budget: &WorkBudget,
    ) -> Result<Vec<String>, OverBudget> {
        // `..` returns a nested value once for each level above it, so the result can be very
        // large.
        self.with_matches(root, |values, is_definite| match form {
            JsonResult::Each => {
                limited::collect(values.iter().copied().filter_map(value_text), budget)
            }
            JsonResult::All if !is_definite && !self.returns_length && !values.is_empty() => {
                Ok(vec![LimitedText::serialize_json(&values, budget)?])
            }
            JsonResult::All | JsonResult::First => {
                limited::collect(self.first_result(values), budget)
            }
        })
    }

    fn first_result(&self, values: &[&Value]) -> Option<String> {
        let read = if self.returns_length {
            value_length
        } else {
            value_text
        };
        values.first().copied().and_then(read)
    }

    /// Calls `read` with the values that the path finds, and whether it can find one at most.
    fn with_matches<T>(&self, document: &Value, read: impl FnOnce(&[&Value], bool) -> T) -> T {
        if let Some(filter) = &self.object_filter
            && let Some(list) = filter.wrap_object(document)
        {
            let values = filter.rest.query(&list).all();
            return read(&values, filter.is_definite);
        }
        read(&self.path.query(document).all(), self.is_definite)
    }
}

fn value_length(value: &Value) -> Option<String> {
    let length = match value {
        Value::String(text) => text.chars().count(),
        Value::Array(items) => items.len(),
        Value::Object(members) => members.len(),
        Value::Null | Value::Bool(_) | Value::Number(_) => return None,
    };
    Some(length.to_string())
}

/// Returns a scalar as plain text, an object or a list as JSON, and `None` for null.
fn value_text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            Some(value.to_string())
        }
    }
}

/// Whether the path can find one value at most.
fn is_single(path: &str) -> bool {
    !path.contains("..")
        && !unquoted(path).any(|(_, letter)| ['*', '?', ',', ':'].contains(&letter))
}

/// The characters outside of string literals, with their positions.
fn unquoted(path: &str) -> impl Iterator<Item = (usize, char)> {
    let mut quote = None;
    let mut is_escaped = false;
    path.char_indices().filter(move |(_, letter)| {
        match (quote, *letter) {
            (Some(_), _) if is_escaped => is_escaped = false,
            (Some(_), '\\') => is_escaped = true,
            (Some(open), letter) if letter == open => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(*letter),
            (None, _) => return true,
        }
        false
    })
}

/// The deepest nesting of brackets and parentheses.
fn nesting(path: &str) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0_usize;
    for (_, letter) in unquoted(path) {
        match letter {
            '[' | '(' => depth += 1,
            ']' | ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// Rewrites a path in the syntax of RFC 9535.
fn to_standard_syntax(text: &str) -> String {
    let rest = text.strip_prefix('$').unwrap_or(text);
    let mut path = "$".to_owned();
    let mut remaining = rest;
    while let Some(letter) = remaining.chars().next() {
        if letter == '[' {
            let end = end_of_bracket(remaining);
            path.push_str(&remaining[..end]);
            remaining = &remaining[end..];
            continue;
        }

        let dots = remaining.len() - remaining.trim_start_matches('.').len();
        remaining = &remaining[dots..];
        if dots > 1 {
            path.push_str("..");
        }

        let end = remaining.find(['.', '[']).unwrap_or(remaining.len());
        let (name, after) = remaining.split_at(end);
        remaining = after;
        match name {
            "" => {}
            "*" => path.push_str(if dots > 1 { "*" } else { ".*" }),
            name if is_identifier(name) => {
                path.push_str(&format!("{}{name}", if dots > 1 { "" } else { "." }))
            }
            name => path.push_str(&format!(
                "['{}']",
                name.replace('\\', "\\\\").replace('\'', "\\'")
            )),
        }
        if name.is_empty() && dots == 0 {
            break;
        }
    }

    path
}

fn is_identifier(name: &str) -> bool {
    let is_start_char =
        |letter: char| letter.is_ascii_alphabetic() || letter == '_' || !letter.is_ascii();
    name.starts_with(is_start_char)
        && name
            .chars()
            .all(|letter| is_start_char(letter) || letter.is_ascii_digit())
}

/// The position after the closing bracket. The text begins with the opening one.
fn end_of_bracket(text: &str) -> usize {
    let mut depth = 0_usize;
    for (index, letter) in unquoted(text) {
        match letter {
            '[' => depth += 1,
            ']' if depth <= 1 => return index + 1,
            ']' => depth -= 1,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn text_in(path: &str, document: &Value) -> Option<String> {
        let text = document.to_string();
        let document = JsonDocument::parse(&text, &crate::testing::work::budget()).unwrap();
        JsonQuery::parse(path)
            .unwrap()
            .find_text(&document, JsonResult::All)
    }

    #[test]
    fn the_spellings_of_bundles_are_understood() {
        let document = json!({"a": "x", "n": [1, 2], "list": [{"d": 7, "e-f": true}], "z": null, "o": {"p": {"q": 1.5}}});
        for (path, found) in [
            ("$.a", Some("x")),
            ("$.n", Some("[1,2]")),
            ("$.n[*]", Some("[1,2]")),
            ("$.n[1]", Some("2")),
            ("$.n.length()", Some("2")),
            ("$.a.length()", Some("1")),
            ("list[*].d", Some("[7]")),
            ("$.list.[0].d", Some("7")),
            ("$.list[0].e-f", Some("true")),
            ("$['list'][0]['e-f']", Some("true")),
            ("$.o.p", Some("{\"q\":1.5}")),
            ("$..q", Some("[1.5]")),
            ("$.list[?(@.d == 7)].d", Some("[7]")),
            ("$.[?(@.o.p.q > 0)].o.p.q", Some("1.5")),
            ("$.[?(@.o.p.q > 2)].o.p.q", None),
            ("$.o[?(@.p.q > 0)].p.q", Some("1.5")),
            ("$[?(@.a == 'x')].n[*]", Some("[1,2]")),
            ("$.o[?(@.q > 0)].q", Some("[1.5]")),
            ("$.z", None),
            ("$.nothing", None),
            ("$.nothing[*]", None),
        ] {
            assert_eq!(text_in(path, &document).as_deref(), found, "{path}");
        }
        assert_eq!(
            text_in("$.[0].lat", &json!([{"lat": "1.2"}])).as_deref(),
            Some("1.2")
        );
        assert_eq!(text_in("$", &json!([1])).as_deref(), Some("[1]"));
        for path in [
            "$.a[",
            "$[?]",
            "$.a[x y]",
            "$.n.sum()",
            r"$[?@.a=='\'' && (((((((@.b)))))))]",
        ] {
            assert!(JsonQuery::parse(path).is_err(), "{path}");
        }
    }
}
