//! The expression that says when a circuit breaker opens.
//!
//! It is written in CEL, the Common Expression Language (cel-spec, "Language Definition"). This is the part of CEL that
//! such conditions need: the five counts, numbers, `true` and `false`, arithmetic, comparisons, `&&`, `||`, `!`, `?:`,
//! parentheses, `double()` and `int()`. A library for the whole language would be far larger than the rest of this
//! module, for expressions such as `consecutiveFailures > 5`. Everything else is an error when the policy is read, and
//! never later.
//!
//! *Invariants.* An expression has a limited length and depth. Its value is true or false, or it has none, as after a
//! division of whole numbers by zero. Then the breaker does not open.

use super::breaker::BreakerCounts;

/// Longest expression, in bytes, and the deepest nesting of its parentheses.
const MAX_LENGTH: usize = 1_024;
const MAX_DEPTH: usize = 32;

/// Operators by precedence, the weakest first. `<=` comes before `<`, since the parser takes the first that matches.
const LEVELS: [&[&str]; 5] = [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"]];

type TripCount = fn(&BreakerCounts) -> u32;

/// The counts that an expression may use.
const COUNTS: [(&str, TripCount); 5] = [
    ("requests", |counts| counts.requests),
    ("totalSuccesses", |counts| counts.total_successes),
    ("totalFailures", |counts| counts.total_failures),
    ("consecutiveSuccesses", |counts| counts.consecutive_successes),
    ("consecutiveFailures", |counts| counts.consecutive_failures),
];

/// Why an expression is refused, with its first 80 characters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("trip {text:?}: {why}")]
pub struct Error {
    text: String,
    why: String,
}

/// A condition on the counts of a breaker.
#[derive(Debug, Clone, PartialEq)]
pub struct TripCondition(TripNode);

#[derive(Debug, Clone, PartialEq)]
enum TripNode {
    Value(TripValue),
    /// An index into [`COUNTS`].
    Count(usize),
    Unary(UnaryOperator, Box<TripNode>),
    Binary(&'static str, Box<[TripNode; 2]>),
    /// The condition, the value if it holds, and the value if not.
    Choice(Box<[TripNode; 3]>),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum UnaryOperator {
    Not,
    Negative,
    ToWhole,
    ToReal,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum TripValue {
    Truth(bool),
    Whole(i64),
    Real(f64),
}

impl Default for TripCondition {
    /// `consecutiveFailures > 5`
    fn default() -> Self {
        Self(TripNode::Binary(">", Box::new([TripNode::Count(COUNTS.len() - 1), TripNode::Value(TripValue::Whole(5))])))
    }
}

impl TripCondition {
    /// `consecutiveFailures >= count`
    pub fn consecutive_failures(count: u32) -> Self {
        let sides = [TripNode::Count(COUNTS.len() - 1), TripNode::Value(TripValue::Whole(count.into()))];
        Self(TripNode::Binary(">=", Box::new(sides)))
    }

    /// Reads an expression such as `consecutiveFailures > 5`.
    ///
    /// # Errors
    ///
    /// The text is too long or too deep, is outside this part of CEL, or its value is not true or false.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let failed = |why: String| Error { text: text.chars().take(80).collect(), why };
        if text.len() > MAX_LENGTH {
            return Err(failed(format!("it is longer than {MAX_LENGTH} bytes")));
        }
        let mut parser = TripParser { rest: text, depth: 0 };
        let node = parser.choice().map_err(failed)?;
        if !parser.rest.trim_start().is_empty() {
            return Err(failed(format!("{:?} is not understood", parser.rest.trim())));
        }
        match node.kind().map_err(failed)? {
            ValueKind::Truth => Ok(Self(node)),
            ValueKind::Whole | ValueKind::Real => Err(failed("its value is a number, not true or false".to_owned())),
        }
    }

    /// Whether the breaker opens.
    pub fn holds(&self, counts: &BreakerCounts) -> bool {
        let value = self.0.value(counts);
        debug_assert!(!matches!(value, Some(TripValue::Whole(_) | TripValue::Real(_))), "{self:?} was read as a truth");
        value == Some(TripValue::Truth(true))
    }
}

/// The kind of an expression's value, which does not depend on the counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ValueKind {
    Truth,
    Whole,
    Real,
}

impl TripNode {
    fn kind(&self) -> Result<ValueKind, String> {
        match self {
            TripNode::Value(TripValue::Truth(_)) => Ok(ValueKind::Truth),
            TripNode::Value(TripValue::Whole(_)) | TripNode::Count(_) => Ok(ValueKind::Whole),
            TripNode::Value(TripValue::Real(_)) => Ok(ValueKind::Real),
            TripNode::Unary(operator, of) => match (operator, of.kind()?) {
                (UnaryOperator::Not, ValueKind::Truth) => Ok(ValueKind::Truth),
                (UnaryOperator::Not, ValueKind::Whole | ValueKind::Real) => {
                    Err("! needs true or false, not a number".to_owned())
                }
                (UnaryOperator::Negative | UnaryOperator::ToWhole | UnaryOperator::ToReal, ValueKind::Truth) => {
                    Err("a number is needed, not true or false".to_owned())
                }
                (UnaryOperator::Negative, kind) => Ok(kind),
                (UnaryOperator::ToWhole, ValueKind::Whole | ValueKind::Real) => Ok(ValueKind::Whole),
                (UnaryOperator::ToReal, ValueKind::Whole | ValueKind::Real) => Ok(ValueKind::Real),
            },
            TripNode::Binary(operator, sides) => match (*operator, sides[0].kind()?, sides[1].kind()?) {
                ("||" | "&&" | "==" | "!=", ValueKind::Truth, ValueKind::Truth) => Ok(ValueKind::Truth),
                ("||" | "&&", _, _) => Err(format!("{operator} needs true or false on both sides")),
                (_, ValueKind::Truth, _) | (_, _, ValueKind::Truth) => {
                    Err(format!("{operator} needs numbers on both sides"))
                }
                ("+" | "-" | "*" | "/" | "%", ValueKind::Whole, ValueKind::Whole) => Ok(ValueKind::Whole),
                ("%", _, _) => Err("% needs whole numbers".to_owned()),
                ("+" | "-" | "*" | "/", _, _) => Ok(ValueKind::Real),
                (_comparison, _, _) => Ok(ValueKind::Truth),
            },
            TripNode::Choice(parts) => match (parts[0].kind()?, parts[1].kind()?, parts[2].kind()?) {
                (ValueKind::Whole | ValueKind::Real, _, _) => Err("there is no condition before ?".to_owned()),
                (ValueKind::Truth, one, other) if one == other => Ok(one),
                (ValueKind::Truth, _, _) => Err("the values before and after : are of two kinds".to_owned()),
            },
        }
    }

    /// `None`: a division of whole numbers by zero, or a whole number that is too large.
    fn value(&self, counts: &BreakerCounts) -> Option<TripValue> {
        match self {
            TripNode::Value(value) => Some(*value),
            TripNode::Count(of) => Some(TripValue::Whole(COUNTS[*of].1(counts).into())),
            TripNode::Unary(operator, of) => match (operator, of.value(counts)?) {
                (UnaryOperator::Not, TripValue::Truth(truth)) => Some(TripValue::Truth(!truth)),
                (UnaryOperator::Negative, TripValue::Whole(number)) => number.checked_neg().map(TripValue::Whole),
                (UnaryOperator::Negative, TripValue::Real(number)) => Some(TripValue::Real(-number)),
                (UnaryOperator::ToReal, value) => value.real().map(TripValue::Real),
                // Rounds towards zero, and to the nearest limit if the number does not fit.
                (UnaryOperator::ToWhole, TripValue::Real(number)) => Some(TripValue::Whole(number as i64)),
                (UnaryOperator::ToWhole | UnaryOperator::Not | UnaryOperator::Negative, value) => Some(value),
            },
            TripNode::Binary(operator @ ("||" | "&&"), sides) => {
                // One side can decide, even if the other has no value.
                let decides = Some(TripValue::Truth(*operator == "||"));
                let (one, other) = (sides[0].value(counts), sides[1].value(counts));
                if one == decides || other == decides { decides } else { one.and(other) }
            }
            TripNode::Binary(operator, sides) => combined(operator, sides[0].value(counts)?, sides[1].value(counts)?),
            TripNode::Choice(parts) => {
                let holds = parts[0].value(counts)? == TripValue::Truth(true);
                parts[if holds { 1 } else { 2 }].value(counts)
            }
        }
    }
}

impl TripValue {
    fn real(self) -> Option<f64> {
        match self {
            TripValue::Whole(number) => Some(number as f64),
            TripValue::Real(number) => Some(number),
            TripValue::Truth(_) => None,
        }
    }
}

/// A comparison or a calculation. If one number is real, both count as real.
fn combined(operator: &str, left: TripValue, right: TripValue) -> Option<TripValue> {
    if let (TripValue::Whole(one), TripValue::Whole(other)) = (left, right) {
        match operator {
            "+" => return one.checked_add(other).map(TripValue::Whole),
            "-" => return one.checked_sub(other).map(TripValue::Whole),
            "*" => return one.checked_mul(other).map(TripValue::Whole),
            "/" => return one.checked_div(other).map(TripValue::Whole),
            "%" => return one.checked_rem(other).map(TripValue::Whole),
            _comparison => {}
        }
    }
    if let (TripValue::Truth(one), TripValue::Truth(other)) = (left, right) {
        return Some(TripValue::Truth((one == other) == (operator == "==")));
    }
    let (one, other) = (left.real()?, right.real()?);
    Some(match operator {
        "+" => TripValue::Real(one + other),
        "-" => TripValue::Real(one - other),
        "*" => TripValue::Real(one * other),
        "/" => TripValue::Real(one / other),
        "<" => TripValue::Truth(one < other),
        "<=" => TripValue::Truth(one <= other),
        ">" => TripValue::Truth(one > other),
        ">=" => TripValue::Truth(one >= other),
        "!=" => TripValue::Truth(one != other),
        _equal => TripValue::Truth(one == other),
    })
}

struct TripParser<'a> {
    rest: &'a str,
    depth: usize,
}

impl TripParser<'_> {
    /// Takes `word`, if it comes next.
    fn takes(&mut self, word: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(word);
        if let Some(rest) = rest {
            self.rest = rest;
        }
        rest.is_some()
    }

    fn expects(&mut self, word: &str) -> Result<(), String> {
        if self.takes(word) { Ok(()) } else { Err(format!("{word:?} is missing before {:?}", self.rest.trim())) }
    }

    /// Reads the rest with `inner`, one level deeper.
    fn deeper(&mut self, inner: fn(&mut Self) -> Result<TripNode, String>) -> Result<TripNode, String> {
        if self.depth == MAX_DEPTH {
            return Err(format!("it is nested deeper than {MAX_DEPTH} levels"));
        }
        self.depth += 1;
        let node = inner(self);
        self.depth -= 1;
        node
    }

    fn choice(&mut self) -> Result<TripNode, String> {
        let condition = self.binary(0)?;
        if !self.takes("?") {
            return Ok(condition);
        }
        let then = self.deeper(Self::choice)?;
        self.expects(":")?;
        let otherwise = self.deeper(Self::choice)?;
        Ok(TripNode::Choice(Box::new([condition, then, otherwise])))
    }

    fn binary(&mut self, level: usize) -> Result<TripNode, String> {
        let Some(operators) = LEVELS.get(level) else { return self.unary() };
        let mut left = self.binary(level + 1)?;
        while let Some(operator) = operators.iter().copied().find(|operator| self.takes(operator)) {
            let right = self.binary(level + 1)?;
            left = TripNode::Binary(operator, Box::new([left, right]));
        }
        Ok(left)
    }

    fn unary(&mut self) -> Result<TripNode, String> {
        let operator = if self.takes("!") {
            UnaryOperator::Not
        } else if self.takes("-") {
            UnaryOperator::Negative
        } else {
            return self.primary();
        };
        Ok(TripNode::Unary(operator, Box::new(self.deeper(Self::unary)?)))
    }

    fn primary(&mut self) -> Result<TripNode, String> {
        if self.takes("(") {
            let inner = self.deeper(Self::choice)?;
            self.expects(")")?;
            return Ok(inner);
        }
        let rest = self.rest.trim_start();
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '.' && c != '_').unwrap_or(rest.len());
        let (word, rest) = rest.split_at(end);
        self.rest = rest;
        if let Some(count) = COUNTS.iter().position(|(name, _)| *name == word) {
            return Ok(TripNode::Count(count));
        }
        match word {
            "" => Err(format!("a value is missing before {:?}", rest.trim())),
            "true" | "false" => Ok(TripNode::Value(TripValue::Truth(word == "true"))),
            "double" | "int" => {
                let operator = if word == "int" { UnaryOperator::ToWhole } else { UnaryOperator::ToReal };
                self.expects("(")?;
                let inner = self.deeper(Self::choice)?;
                self.expects(")")?;
                Ok(TripNode::Unary(operator, Box::new(inner)))
            }
            word if word.starts_with(|first: char| first.is_ascii_digit()) => {
                let whole = word.parse().map(TripValue::Whole);
                let number = whole.or_else(|_| word.parse().map(TripValue::Real));
                number.map(TripNode::Value).map_err(|_| format!("{word:?} is not a number"))
            }
            word => {
                let known = COUNTS.map(|(name, _)| name).join(", ");
                Err(format!("{word:?} is not known; there are {known}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEEN: BreakerCounts = BreakerCounts {
        requests: 10,
        total_successes: 4,
        total_failures: 6,
        consecutive_successes: 0,
        consecutive_failures: 3,
    };

    #[test]
    fn expressions_are_true_or_false_of_the_counts() {
        for (text, holds) in [
            ("consecutiveFailures >= 3", true),
            ("consecutiveFailures > 3", false),
            ("consecutiveFailures>2&&requests==10", true),
            ("totalFailures / requests > 0", false),
            ("double(totalFailures) / double(requests) >= 0.6", true),
            ("totalFailures / 10.0 < 0.6 || false", false),
            ("1 + 2 * 3 == 7 && (1 + 2) * 3 == 9", true),
            ("10 - 3 - 2 == 5 && 17 % 5 == 2", true),
            ("!(requests < 5) ? totalSuccesses > 5 : true", false),
            ("requests != 10 ? false : consecutiveSuccesses == 0 ? true : false", true),
            ("-requests < -9 && int(2.9) == 2", true),
            ("true == (requests > 1)", true),
        ] {
            assert_eq!(
                TripCondition::parse(text).unwrap_or_else(|error| panic!("{error}")).holds(&SEEN),
                holds,
                "{text}"
            );
        }
        let default = TripCondition::default();
        assert!(!default.holds(&BreakerCounts { consecutive_failures: 5, ..SEEN }));
        assert!(default.holds(&BreakerCounts { consecutive_failures: 6, ..SEEN }));
    }

    #[test]
    fn an_invalid_expression_is_an_error_when_it_is_read() {
        let deep = "(".repeat(50) + "true" + &")".repeat(50);
        for (text, why) in [
            ("", "a value is missing"),
            ("consecutiveFailures", "a number, not true or false"),
            ("failures > 3", "\"failures\" is not known"),
            ("requests > ", "a value is missing"),
            ("requests > 3)", "\")\" is not understood"),
            ("(requests > 3", "\")\" is missing"),
            ("requests > 1x", "is not a number"),
            ("requests > 3 && 1", "needs true or false"),
            ("requests && true", "needs true or false"),
            ("true > false", "needs numbers"),
            ("requests == true", "needs numbers"),
            ("true ? 1 : true", "are of two kinds"),
            ("!requests", "! needs true or false"),
            ("requests ? true : false", "no condition"),
            ("1.5 % 2 == 1", "% needs whole numbers"),
            (&deep, "nested deeper"),
            (&"1+".repeat(600), "longer than"),
        ] {
            let error = TripCondition::parse(text).expect_err(text).to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn a_division_by_zero_does_not_open_the_breaker() {
        let trip = TripCondition::parse("totalFailures / consecutiveSuccesses > 0 || requests > 100").unwrap();
        assert!(!trip.holds(&SEEN));
        assert!(trip.holds(&BreakerCounts { requests: 101, ..SEEN }));
        assert!(trip.holds(&BreakerCounts { consecutive_successes: 1, ..SEEN }));
    }

    #[test]
    fn no_text_makes_it_panic() {
        let words = [
            "requests", "(", ")", "&&", "||", "!", "-", "?", ":", "1", "0", "2.5", "/", "%", "*", ">", "==", "int", "é",
        ];
        let mut seed = 1_u64;
        for _ in 0..50_000 {
            let mut text = String::new();
            for _ in 0..7 {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                text.push_str(words[(seed >> 33) as usize % words.len()]);
            }
            crate::fuzz_bodies::engine_trip(text.as_bytes());
        }
    }
}
