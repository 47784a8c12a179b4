//! The regular expression of CEL's `matches`, with a bound on its cost, because publishers choose
//! the text. It is compiled once. Each use is charged to a `WorkBudget`, which counts CPU work in
//! *steps*, for its worst case: the length of the text times the states of the automaton.
//!
//! Source: "Syntax" in the wiki of RE2, to which CEL's language definition refers.

use callboard_util::work::{OverBudget, WorkBudget};
use regex::{Regex, RegexBuilder};

/// The first size limit to try, in bytes. The library does not report the size of an automaton, so
/// the limit doubles until it fits.
const INITIAL_SIZE_LIMIT: usize = 512;
/// The maximum total size of the automata of one expression.
pub const MAX_PATTERN_BYTES: usize = 512 << 10;
/// The assumed size of one state of the automaton.
const STATE_BYTES: usize = 32;
/// What the cache of a search may need beyond the size of its automaton, in bytes.
const CACHE_BYTES: usize = 32 << 10;
/// The steps to compile any pattern. They limit how many patterns an app can have.
const PATTERN_STEPS: u64 = 1 << 19;
/// The cost of one attempt to compile, for each byte of the size limit.
const STEPS_PER_AUTOMATON_BYTE: usize = 32;
/// The cost of one attempt to compile, for each byte of the pattern.
const STEPS_PER_PATTERN_BYTE: usize = 1 << 10;
/// The steps to compile a class with the flag `i`: the library visits each of up to a million
/// characters.
const FOLDING_STEPS: usize = 1 << 21;

/// A compiled regular expression with a bound on its size.
#[derive(Debug)]
pub struct CelPattern {
    regex: Regex,
    /// An upper bound on the automaton's size in bytes.
    pub size: usize,
}

/// Why a pattern does not compile.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the pattern of matches is no regular expression")]
    Syntax,
    #[error(
        "the patterns of matches need more than {MAX_PATTERN_BYTES} bytes: use smaller counts of \
         repetitions"
    )]
    TooLarge,
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
}

impl CelPattern {
    /// Compiles a pattern into an automaton of at most `max_size` bytes.
    pub fn compile(pattern: &str, max_size: usize, budget: &WorkBudget) -> Result<Self, Error> {
        budget.spend(PATTERN_STEPS)?;
        let parsing_steps =
            pattern.len() * STEPS_PER_PATTERN_BYTE + folded_classes(pattern) * FOLDING_STEPS;
        let mut builder = RegexBuilder::new(&with_ascii_classes(pattern));

        let mut size = INITIAL_SIZE_LIMIT;
        while size <= max_size {
            budget.spend((parsing_steps + size * STEPS_PER_AUTOMATON_BYTE) as u64)?;
            match builder
                .size_limit(size)
                .dfa_size_limit(size + CACHE_BYTES)
                .build()
            {
                Ok(regex) => return Ok(Self { regex, size }),
                Err(regex::Error::CompiledTooBig(_)) => size *= 2,
                Err(_syntax) => return Err(Error::Syntax),
            }
        }

        Err(Error::TooLarge)
    }

    /// Whether a part of the text matches.
    pub fn is_match(&self, text: &str, budget: &WorkBudget) -> Result<bool, OverBudget> {
        budget.spend((text.len() as u64 + 1) * (self.size / STATE_BYTES) as u64)?;
        Ok(self.regex.is_match(text))
    }
}

/// Returns an upper bound on the number of character classes under the flag `i`. The flag `x`
/// counts too, since white space can then hide an `i`.
fn folded_classes(pattern: &str) -> usize {
    let mut flags = pattern
        .split("(?")
        .skip(1)
        .flat_map(|rest| rest.chars().take_while(char::is_ascii_alphabetic));
    if !flags.any(|flag| matches!(flag, 'i' | 'x')) {
        return 0;
    }

    let class_tokens = ["[", "&&", "--", "~~", r"\p", r"\P", r"\D", r"\S", r"\W"];
    class_tokens
        .iter()
        .map(|token| pattern.matches(token).count())
        .sum()
}

/// Restricts `\d`, `\s`, `\w` and `\b` to ASCII, as in RE2. The library's `\w` covers all scripts,
/// and has a thousand states.
fn with_ascii_classes(pattern: &str) -> String {
    let mut ascii = String::new();
    let mut letters = pattern.chars();
    while let Some(letter) = letters.next() {
        let escaped = if letter == '\\' { letters.next() } else { None };
        match escaped {
            Some('d') => ascii.push_str("[0-9]"),
            Some('D') => ascii.push_str("[^0-9]"),
            Some('s') => ascii.push_str(r"[\t\n\f\r\x20]"),
            Some('S') => ascii.push_str(r"[^\t\n\f\r\x20]"),
            Some('w') => ascii.push_str("[0-9A-Za-z_]"),
            Some('W') => ascii.push_str("[^0-9A-Za-z_]"),
            Some('b') => ascii.push_str(r"(?-u:\b)"),
            Some('B') => ascii.push_str(r"(?-u:\B)"),
            Some(other) => ascii.extend([letter, other]),
            None => ascii.push(letter),
        }
    }
    ascii
}
