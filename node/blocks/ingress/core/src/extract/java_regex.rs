//! Regular expressions of bundles, which are written for Java.
//!
//! Most of them run in linear time. Look-around and back-references need backtracking. A client
//! chooses the text, so the length of the text and the number of steps have limits. Linear time
//! also grows with the size of the expression, so a long text is searched in a child process.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_util::work::{INLINE_BYTES, OverBudget, WorkBudget};
use parking_lot::Mutex;

use super::isolated::IsolatedEvaluation;

/// The largest compiled expression, in bytes. A request may wait while it is compiled.
const REGEX_BYTES: usize = 1 << 20;
/// How often one search may backtrack.
const MAX_STEPS: usize = 10_000;
/// The longest text for backtracking, in bytes. One step may read the whole text.
const LONGEST_TEXT: usize = 4 << 10;
/// The most instructions of an expression that backtracks.
const MAX_INSTRUCTIONS: usize = 10_000;
/// How many expressions that requests have chosen are kept. Each can hold some MiB.
const MAX_CACHED: usize = 16;
/// The steps of a budget for each byte that a search reads.
const BYTE_STEPS: usize = 16;
/// A longer text is searched in a child process. A message that stays on a worker is shorter, also
/// after decoding.
const SMALL_SEARCH: usize = 4 * INLINE_BYTES;
/// An expression with a higher [`expanded_length`] is costly: a search may try each part of it for
/// each byte.
const SMALL_EXPRESSION: usize = 128;
/// A replacement whose worst case reads and writes more bytes runs in a child process.
const SMALL_REPLACEMENT: usize = 1 << 20;
/// The steps of a budget to compile an expression that a request has chosen.
const COMPILE_STEPS: u64 = 1 << 22;

/// A compiled expression.
#[derive(Debug, Clone)]
pub enum JavaRegex {
    Linear(regex::Regex),
    Backtracking(Arc<fancy_regex::Regex>),
}

impl JavaRegex {
    /// # Errors
    ///
    /// The text is no regular expression, or a very large one.
    pub fn new(pattern: &str) -> Result<Self, String> {
        if let Ok(linear) = regex::RegexBuilder::new(pattern)
            .size_limit(REGEX_BYTES)
            .build()
        {
            return Ok(Self::Linear(linear));
        }
        let mut builder = fancy_regex::RegexBuilder::new(pattern);
        builder
            .backtrack_limit(MAX_STEPS)
            .delegate_size_limit(REGEX_BYTES)
            .max_prog_size(MAX_INSTRUCTIONS);
        builder
            .build()
            .map(|built| Self::Backtracking(Arc::new(built)))
            .map_err(|error| error.to_string())
    }

    /// As [`JavaRegex::new`]. Requests reuse a few patterns, so the compiled ones are kept.
    pub fn cached(pattern: &str) -> Result<Self, String> {
        static KNOWN: Mutex<BTreeMap<String, JavaRegex>> = Mutex::new(BTreeMap::new());
        if let Some(known) = KNOWN.lock().get(pattern) {
            return Ok(known.clone());
        }
        let made = Self::new(pattern)?;
        let mut known = KNOWN.lock();
        if known.len() >= MAX_CACHED {
            known.clear();
        }
        known.insert(pattern.to_owned(), made.clone());
        Ok(made)
    }

    /// Whether a search can take long even in a short text.
    pub fn is_costly(&self) -> bool {
        self.backtracks() || expanded_length(&self.pattern()) > SMALL_EXPRESSION
    }

    fn backtracks(&self) -> bool {
        matches!(self, Self::Backtracking(_))
    }

    /// Whether a part of the text matches. The caller must not take an error for "no match".
    pub fn is_match(&self, text: &str, budget: &WorkBudget) -> Result<bool, OverBudget> {
        if text.len() > SMALL_SEARCH && !self.backtracks() {
            let found = IsolatedEvaluation::Search {
                pattern: self.pattern(),
            }
            .run(text, budget);
            return found
                .map(|found| !found.is_empty())
                .map_err(|_| budget.fail(OverBudget::Steps));
        }
        budget.spend((BYTE_STEPS * (1 + text.len() + self.extra_work(text))) as u64)?;
        self.is_match_here(text).map_err(|error| budget.fail(error))
    }

    pub(super) fn is_match_here(&self, text: &str) -> Result<bool, OverBudget> {
        match self {
            Self::Linear(regex) => Ok(regex.is_match(text)),
            Self::Backtracking(regex) => {
                regex.is_match(short(text)?).map_err(|_| OverBudget::Steps)
            }
        }
    }

    /// Replaces the first `count` matches, or all if it is 0. `with` names groups as `${1}`.
    pub fn replace(
        &self,
        text: &str,
        count: usize,
        with: &str,
        budget: &WorkBudget,
    ) -> Result<String, OverBudget> {
        // Each position can have a match, whose search reads the rest of the text.
        let worst = (text.len() + 1).saturating_mul(text.len() + with.len());
        if worst > SMALL_REPLACEMENT || self.backtracks() {
            let evaluation = IsolatedEvaluation::Replace {
                pattern: self.pattern(),
                count,
                with: with.to_owned(),
            };
            return evaluation
                .run(text, budget)
                .map(String::from_iter)
                .map_err(|_| budget.fail(OverBudget::Steps));
        }
        budget.spend(worst as u64)?;
        self.replace_here(text, count, with)
    }

    pub(super) fn replace_here(
        &self,
        text: &str,
        count: usize,
        with: &str,
    ) -> Result<String, OverBudget> {
        let replaced = match self {
            Self::Linear(regex) => regex.replacen(text, count, with),
            Self::Backtracking(regex) => regex
                .try_replacen(short(text)?, count, with)
                .map_err(|_| OverBudget::Steps)?,
        };
        Ok(replaced.into_owned())
    }

    fn pattern(&self) -> String {
        match self {
            Self::Linear(regex) => regex.as_str().to_owned(),
            Self::Backtracking(regex) => regex.as_str().to_owned(),
        }
    }

    /// What backtracking may add to a search, in bytes that are read.
    fn extra_work(&self, text: &str) -> usize {
        match self {
            Self::Linear(_) => 0,
            Self::Backtracking(_) => 2 * MAX_STEPS + text.len().min(LONGEST_TEXT).pow(2) / 2,
        }
    }

    /// The number of its capturing groups.
    pub fn groups(&self) -> usize {
        match self {
            Self::Linear(regex) => regex.captures_len() - 1,
            Self::Backtracking(regex) => regex.captures_len() - 1,
        }
    }
}

/// Pays for an expression that a request has chosen, before it is compiled.
pub fn pay_for_pattern(pattern: &str, budget: &WorkBudget) -> Result<(), OverBudget> {
    budget.at_most(
        pattern.len() as u64,
        LONGEST_TEXT as u64,
        "bytes in an expression",
    )?;
    budget.spend(COMPILE_STEPS)
}

/// An upper bound for the bytes of a pattern in which repetitions such as `{2,50}` are written out.
fn expanded_length(pattern: &str) -> usize {
    let bounds = pattern
        .split('{')
        .skip(1)
        .filter_map(|rest| Some(rest.split_once('}')?.0));
    let counts = bounds.filter_map(|bounds| {
        bounds
            .split(',')
            .filter_map(|count| count.trim().parse::<usize>().ok())
            .max()
    });
    counts.fold(pattern.len(), |length, count| {
        length.saturating_mul(count.max(1))
    })
}

fn short(text: &str) -> Result<&str, OverBudget> {
    OverBudget::at_most(
        text.len() as u64,
        LONGEST_TEXT as u64,
        "bytes for a pattern that backtracks",
    )
    .map(|()| text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::work::budget;

    #[test]
    fn look_around_works_within_its_limits() {
        let regex = |pattern: &str| JavaRegex::new(pattern).unwrap();
        let is_public = |path: &str| regex("^/(?!admin).*$").is_match(path, &budget()).ok();
        assert_eq!(
            ["/shop", "/admin", &"/".repeat(LONGEST_TEXT + 1)].map(is_public),
            [Some(true), Some(false), None]
        );
        assert_eq!(
            regex(r"(\d)(?=\d{2})")
                .replace("12345", 0, "${1}.", &budget())
                .as_deref(),
            Ok("1.2.3.45")
        );
        assert!(JavaRegex::new("(").is_err());
    }

    #[test]
    fn a_long_text_gives_the_same_results_as_a_short_one() {
        let regex = JavaRegex::new("(?i)B$").unwrap();
        for length in [1, SMALL_SEARCH] {
            let text = |end: &str| "a".repeat(length) + end;
            assert_eq!(
                ["b", "c"].map(|end| regex.is_match(&text(end), &budget())),
                [Ok(true), Ok(false)]
            );
            assert_eq!(regex.replace(&text("b"), 0, "c", &budget()), Ok(text("c")));
        }
    }

    #[test]
    fn long_repetitions_are_costly_without_backtracking() {
        for (pattern, is_costly) in [
            (r"/v\d{1,2}/.*", false),
            ("a.{0,200}c", true),
            ("a{0}(.{9}){9,}", true),
        ] {
            assert_eq!(
                JavaRegex::new(pattern).unwrap().is_costly(),
                is_costly,
                "{pattern}"
            );
        }
    }
}
