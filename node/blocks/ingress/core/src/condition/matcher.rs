//! The patterns of the condition operators `Matches`, `JavaRegex` and `MatchesPath`. A value must
//! match as a whole.

use callboard_util::wildcard::matches_parts;
use callboard_util::work::{OverBudget, WorkBudget};

use super::CompareOperator;
use crate::extract::java_regex::JavaRegex;
use crate::extract::pattern::TextPattern;
use crate::variable::VariableId;

#[derive(Debug, Clone)]
pub enum ValueMatcher {
    /// The plain texts between the stars.
    Glob(Vec<String>),
    Regex(JavaRegex),
    Path(TextPattern),
}

impl ValueMatcher {
    /// Compiles a pattern for `operator`.
    ///
    /// # Errors
    ///
    /// The text is not a valid pattern of this kind.
    pub fn new(operator: CompareOperator, pattern: &str) -> Result<Self, String> {
        match operator {
            CompareOperator::JavaRegex => {
                let whole = JavaRegex::new(&format!("^(?:{pattern})$"));
                whole
                    .map(Self::Regex)
                    .map_err(|error| format!("{pattern}: {error}"))
            }
            CompareOperator::MatchesPath => {
                let pattern = if pattern.is_empty() { "/" } else { pattern };
                let (is_path, ignores_case) = (true, false);
                // A condition does not use the values that braces capture, so any variable will do.
                let path =
                    TextPattern::parse(pattern, is_path, ignores_case, |_| VariableId::MESSAGE)?;
                Ok(Self::Path(path))
            }
            CompareOperator::Matches
            | CompareOperator::Equal
            | CompareOperator::EqualIgnoringCase
            | CompareOperator::NotEqual
            | CompareOperator::Greater
            | CompareOperator::GreaterOrEqual
            | CompareOperator::Less
            | CompareOperator::LessOrEqual
            | CompareOperator::StartsWith => Ok(Self::Glob(split_glob(pattern))),
        }
    }

    /// Whether a match can take long even for a short text.
    pub fn is_costly(&self) -> bool {
        matches!(self, Self::Regex(regex) if regex.is_costly())
    }

    pub fn matches(&self, text: &str, budget: &WorkBudget) -> Result<bool, OverBudget> {
        match self {
            Self::Glob(parts) => Ok(matches_parts(parts.iter().map(String::as_str), text)),
            Self::Regex(regex) => regex.is_match(text, budget),
            Self::Path(path) => {
                budget.spend((path.segment_count() * text.len()) as u64)?;
                Ok(path.captures(text).is_some())
            }
        }
    }
}

/// Splits a glob into the literal texts between its stars. `%*` is a star itself, and `%%` a
/// percent sign.
fn split_glob(pattern: &str) -> Vec<String> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut letters = pattern.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '*' => parts.push(std::mem::take(&mut part)),
            '%' => part.push(
                letters
                    .next_if(|next| ['*', '%'].contains(next))
                    .unwrap_or('%'),
            ),
            letter => part.push(letter),
        }
    }

    parts.push(part);
    parts
}
