//! The functions of message templates that need a compiled expression: a regular expression, a
//! JSONPath or an XPath.
//!
//! If the template itself has the expression, it is compiled when the proxy is deployed. Otherwise,
//! each request compiles it.

use rand::SeedableRng;
use rand::distr::Distribution;
use rand::rngs::StdRng;

use crate::extract::java_regex::{JavaRegex, pay_for_pattern};
use crate::extract::json::{JsonDocument, JsonQuery};
use crate::extract::xml::{self, XmlQuery};
use crate::extract::{JsonResult, XpathType};
use crate::variable::FlowState;

/// The maximum number of repetitions for `*` and `+` in a random text.
const RANDOM_REPEATS: u32 = 20;
/// The maximum number of unbounded repetitions in a pattern. With more, the length of its longest
/// text could overflow.
const MAX_OPEN_REPEATS: usize = 9;
/// The longest random text, in bytes.
const MAX_RANDOM_TEXT_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpressionKind {
    Replace { all: bool },
    RandomText,
    XPath,
    JsonPath,
}

/// A function with its compiled expression.
#[derive(Debug, Clone)]
pub enum FunctionExpression {
    Replace {
        pattern: JavaRegex,
        all: bool,
    },
    RandomText(rand_regex::Regex),
    XPath {
        query: XmlQuery,
        result_type: XpathType,
    },
    JsonPath(JsonQuery),
}

impl ExpressionKind {
    /// Whether this argument of the function is a part of the expression.
    pub const fn includes_argument(self, argument: usize) -> bool {
        match self {
            Self::Replace { .. } => argument == 1,
            Self::RandomText | Self::JsonPath => argument == 0,
            // Argument 1 is the document. Those after it are namespaces and the type of the result.
            Self::XPath => argument != 1,
        }
    }

    /// Compiles an expression that a request has chosen, and applies it.
    pub fn call(self, arguments: &[Option<String>], state: &FlowState) -> Option<String> {
        for (_, part) in arguments
            .iter()
            .enumerate()
            .filter(|(index, _)| self.includes_argument(*index))
        {
            pay_for_pattern(part.as_deref().unwrap_or_default(), &state.budget).ok()?;
        }
        self.compile(arguments).ok()?.apply(arguments, state)
    }

    /// Compiles the expression in these arguments.
    ///
    /// # Errors
    ///
    /// The expression is invalid or missing.
    pub fn compile(self, arguments: &[Option<String>]) -> Result<FunctionExpression, String> {
        let argument = |index: usize| arguments.get(index).and_then(Option::as_deref);
        let first = argument(0).unwrap_or_default();
        Ok(match self {
            Self::Replace { all } => {
                let pattern = argument(1).ok_or("the pattern has no value")?;
                let compiled = JavaRegex::cached(pattern)
                    .map_err(|_| format!("the pattern {pattern} does not run here"))?;
                FunctionExpression::Replace {
                    pattern: compiled,
                    all,
                }
            }
            Self::RandomText => FunctionExpression::RandomText(compile_text_generator(first)?),
            Self::XPath => compile_xpath(first, arguments.get(2..).unwrap_or_default())?,
            Self::JsonPath => FunctionExpression::JsonPath(JsonQuery::parse(first)?),
        })
    }
}

impl FunctionExpression {
    /// Whether it can take long even for short arguments.
    pub fn is_costly(&self) -> bool {
        match self {
            Self::Replace { .. } => true,
            Self::RandomText(_) => false,
            Self::XPath { query, .. } => query.is_costly,
            Self::JsonPath(query) => query.is_costly,
        }
    }

    /// Evaluates the function. An argument or a result without a value is `None`.
    pub fn apply(&self, arguments: &[Option<String>], state: &FlowState) -> Option<String> {
        let argument = |index: usize| arguments.get(index).and_then(Option::as_deref);
        match self {
            Self::Replace { pattern, all } => {
                let text = argument(0).unwrap_or_default();
                let replacement = argument(2).unwrap_or_default();
                let replacement = java_replacement(replacement, pattern.group_count());
                // A limit of 0 replaces all matches.
                let limit = if *all { 0 } else { 1 };
                pattern
                    .replace(text, limit, &replacement, &state.budget)
                    .ok()
            }
            Self::RandomText(generator) => {
                let mut random = StdRng::seed_from_u64(state.clock.random() as u64);
                Some(generator.sample(&mut random))
            }
            Self::XPath { query, result_type } => {
                let document = xml::parse(argument(1)?, &state.budget).ok()?;
                query.find_text(&document, *result_type)
            }
            Self::JsonPath(query) => {
                let document = JsonDocument::parse(argument(1)?, &state.budget).ok()?;
                let wants_list =
                    argument(2).is_some_and(|text| !text.is_empty() && text != "false");
                query.find_text(
                    &document,
                    if wants_list {
                        JsonResult::All
                    } else {
                        JsonResult::First
                    },
                )
            }
        }
    }
}

/// Compiles a generator of random strings that match `pattern`, with a limit on their length.
///
/// Nested repetitions multiply the length of a random text, and the library has no limit.
fn compile_text_generator(pattern: &str) -> Result<rand_regex::Regex, String> {
    let too_long = || format!("the texts of {pattern:.40} can be too long");

    // The `regex` crate is used only as a check: it limits the product of counted repetitions.
    regex::Regex::new(pattern).map_err(|error| error.to_string())?;
    let open_repeats = pattern
        .matches(['*', '+'])
        .chain(pattern.matches(",}"))
        .count();
    if open_repeats > MAX_OPEN_REPEATS {
        return Err(too_long());
    }

    let generator =
        rand_regex::Regex::compile(pattern, RANDOM_REPEATS).map_err(|error| error.to_string())?;
    if generator.capacity() <= MAX_RANDOM_TEXT_BYTES {
        Ok(generator)
    } else {
        Err(too_long())
    }
}

/// Translates a replacement from Java's syntax to Rust's. `$12` is group 1 and the digit 2 if there
/// is no group 12. A backslash escapes the next character.
fn java_replacement(text: &str, groups: usize) -> String {
    let mut translated = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(letter) = rest.next() {
        match letter {
            '\\' => match rest.next() {
                Some('$') => translated.push_str("$$"),
                Some(letter) => translated.push(letter),
                None => {}
            },
            // `${name}` names a group in both syntaxes.
            '$' if rest.as_str().starts_with('{') => translated.push('$'),
            '$' => {
                let mut group = None;
                while let Some(digit) = rest.clone().next().and_then(|digit| digit.to_digit(10)) {
                    let longer = group.unwrap_or(0) * 10 + digit as usize;
                    if group.is_some() && longer > groups {
                        break;
                    }
                    group = Some(longer);
                    rest.next();
                }

                match group {
                    Some(group) => translated.push_str(&format!("${{{group}}}")),
                    None => translated.push_str("$$"),
                }
            }
            letter => translated.push(letter),
        }
    }
    translated
}

/// Compiles an XPath. `options` holds namespaces as `prefix:uri`, and the type of the result.
fn compile_xpath(
    expression: &str,
    options: &[Option<String>],
) -> Result<FunctionExpression, String> {
    let mut namespaces = Vec::new();
    let mut result_type = XpathType::Text;
    for option in options
        .iter()
        .flatten()
        .flat_map(|option| option.split(','))
    {
        match (option.split_once([':', '=']), option.trim()) {
            (Some((prefix, uri)), _) => {
                namespaces.push((prefix.trim().to_owned(), uri.trim().to_owned()))
            }
            (None, "nodeset" | "node") => result_type = XpathType::Nodes,
            (None, "number") => result_type = XpathType::Number,
            (None, "boolean") => result_type = XpathType::Boolean,
            (None, _) => {}
        }
    }

    Ok(FunctionExpression::XPath {
        query: XmlQuery::parse(expression, &namespaces)?,
        result_type,
    })
}
