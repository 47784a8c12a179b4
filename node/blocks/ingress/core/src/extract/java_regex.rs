//! Regular expressions of Apigee bundles, which are written for Java.
//!
//! Most of them run in linear time. Look-around and back-references need backtracking. A client
//! chooses the text, so the length of the text and the number of steps have limits. Linear time
//! also grows with the size of the expression, so a long text is searched in a child process, which
//! the node can kill (`isolated.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_util::work::{INLINE_BYTES, OverBudget, WorkBudget};
use parking_lot::Mutex;

use super::isolated::IsolatedEvaluation;

/// The largest compiled expression, in bytes. A request may wait while it is compiled.
const MAX_REGEX_BYTES: usize = 1 << 20;
/// How often one search may backtrack.
const MAX_BACKTRACKS: usize = 10_000;
/// The longest text for backtracking, in bytes. One step may read the whole text.
const MAX_TEXT_BYTES: usize = 4 << 10;
/// The maximum number of instructions of an expression that backtracks.
const MAX_INSTRUCTIONS: usize = 10_000;
/// The capacity of the cache of expressions that come from requests. Each can hold some MiB.
const MAX_CACHED: usize = 16;
/// What a request's work budget is charged for each byte that a search reads, in its unit of steps.
const BYTE_STEPS: usize = 16;
/// The longest text that is searched without a child process. A message that is processed on an
/// async worker, which must not wait for that process, is always shorter, even after decoding.
const MAX_IN_PROCESS_SEARCH: usize = 4 * INLINE_BYTES;
/// An expression with a higher [`expanded_length`] is costly: a search may try each part of it for
/// each byte.
const MAX_CHEAP_EXPRESSION: usize = 128;
/// The most bytes that a replacement may read and write in the worst case without a child process.
const MAX_IN_PROCESS_REPLACEMENT: usize = 1 << 20;
/// What the work budget is charged to compile an expression that a request has chosen.
const COMPILE_STEPS: u64 = 1 << 22;

/// A compiled expression.
#[derive(Debug, Clone)]
pub enum JavaRegex {
    Linear(regex::Regex),
    Backtracking(Arc<fancy_regex::Regex>),
}

impl JavaRegex {
    /// Compiles a pattern, with the linear-time engine if possible.
    ///
    /// # Errors
    ///
    /// The pattern is invalid or too large.
    pub fn new(pattern: &str) -> Result<Self, String> {
        if let Ok(linear) = regex::RegexBuilder::new(pattern)
            .size_limit(MAX_REGEX_BYTES)
            .build()
        {
            return Ok(Self::Linear(linear));
        }

        let mut builder = fancy_regex::RegexBuilder::new(pattern);
        builder
            .backtrack_limit(MAX_BACKTRACKS)
            .delegate_size_limit(MAX_REGEX_BYTES)
            .max_prog_size(MAX_INSTRUCTIONS);
        builder
            .build()
            .map(|built| Self::Backtracking(Arc::new(built)))
            .map_err(|error| error.to_string())
    }

    /// Compiles a pattern through a cache, because requests reuse a few patterns.
    pub fn cached(pattern: &str) -> Result<Self, String> {
        static CACHE: Mutex<BTreeMap<String, JavaRegex>> = Mutex::new(BTreeMap::new());
        if let Some(cached) = CACHE.lock().get(pattern) {
            return Ok(cached.clone());
        }

        let regex = Self::new(pattern)?;
        let mut cached = CACHE.lock();
        if cached.len() >= MAX_CACHED {
            cached.clear();
        }
        cached.insert(pattern.to_owned(), regex.clone());
        Ok(regex)
    }

    /// Whether a search can take long even in a short text.
    pub fn is_costly(&self) -> bool {
        self.backtracks() || expanded_length(&self.pattern()) > MAX_CHEAP_EXPRESSION
    }

    fn backtracks(&self) -> bool {
        matches!(self, Self::Backtracking(_))
    }

    /// Whether a part of the text matches. The caller must not take an error for "no match".
    pub fn is_match(&self, text: &str, budget: &WorkBudget) -> Result<bool, OverBudget> {
        if text.len() > MAX_IN_PROCESS_SEARCH && !self.backtracks() {
            let found = IsolatedEvaluation::Search {
                pattern: self.pattern(),
            }
            .run(text, budget);
            return found
                .map(|found| !found.is_empty())
                .map_err(|_| budget.fail(OverBudget::Steps));
        }

        budget.spend((BYTE_STEPS * (1 + text.len() + self.extra_work(text))) as u64)?;
        self.is_match_in_process(text)
            .map_err(|error| budget.fail(error))
    }

    pub(super) fn is_match_in_process(&self, text: &str) -> Result<bool, OverBudget> {
        match self {
            Self::Linear(regex) => Ok(regex.is_match(text)),
            Self::Backtracking(regex) => regex
                .is_match(check_backtracking_length(text)?)
                .map_err(|_| OverBudget::Steps),
        }
    }

    /// Replaces the first `count` matches, or all if it is 0. `replacement` names groups as `${1}`.
    pub fn replace(
        &self,
        text: &str,
        count: usize,
        replacement: &str,
        budget: &WorkBudget,
    ) -> Result<String, OverBudget> {
        // Each position can have a match, whose search reads the rest of the text.
        let worst_case_bytes = (text.len() + 1).saturating_mul(text.len() + replacement.len());
        if worst_case_bytes > MAX_IN_PROCESS_REPLACEMENT || self.backtracks() {
            let evaluation = IsolatedEvaluation::Replace {
                pattern: self.pattern(),
                count,
                with: replacement.to_owned(),
            };
            return evaluation
                .run(text, budget)
                .map(String::from_iter)
                .map_err(|_| budget.fail(OverBudget::Steps));
        }

        budget.spend(worst_case_bytes as u64)?;
        self.replace_in_process(text, count, replacement)
    }

    pub(super) fn replace_in_process(
        &self,
        text: &str,
        count: usize,
        replacement: &str,
    ) -> Result<String, OverBudget> {
        let replaced = match self {
            Self::Linear(regex) => regex.replacen(text, count, replacement),
            Self::Backtracking(regex) => regex
                .try_replacen(check_backtracking_length(text)?, count, replacement)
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

    /// The work that backtracking may add to a search, in bytes that are read.
    fn extra_work(&self, text: &str) -> usize {
        match self {
            Self::Linear(_) => 0,
            Self::Backtracking(_) => 2 * MAX_BACKTRACKS + text.len().min(MAX_TEXT_BYTES).pow(2) / 2,
        }
    }

    /// The number of its capturing groups.
    pub fn group_count(&self) -> usize {
        match self {
            Self::Linear(regex) => regex.captures_len() - 1,
            Self::Backtracking(regex) => regex.captures_len() - 1,
        }
    }
}

/// Charges the budget for an expression that a request has chosen, before it is compiled.
pub fn pay_for_pattern(pattern: &str, budget: &WorkBudget) -> Result<(), OverBudget> {
    budget.check_limit(
        pattern.len() as u64,
        MAX_TEXT_BYTES as u64,
        "bytes in an expression",
    )?;
    budget.spend(COMPILE_STEPS)
}

/// An upper bound for the bytes of a pattern in which repetitions such as `{2,50}` are written out.
fn expanded_length(pattern: &str) -> usize {
    let bounds = pattern
        .split('{')
        .skip(1)
        .filter_map(|rest| rest.split_once('}').map(|(bounds, _)| bounds));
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

fn check_backtracking_length(text: &str) -> Result<&str, OverBudget> {
    OverBudget::check_limit(
        text.len() as u64,
        MAX_TEXT_BYTES as u64,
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
            ["/shop", "/admin", &"/".repeat(MAX_TEXT_BYTES + 1)].map(is_public),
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
        for length in [1, MAX_IN_PROCESS_SEARCH] {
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
