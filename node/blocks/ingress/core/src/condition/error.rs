//! The syntax errors of conditions.

/// Why a text is not a condition.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCondition {
    /// A quoted text has no closing quote.
    #[error("a quote does not end")]
    UnclosedQuote,
    /// This text begins like a number, but is not one.
    #[error("{0} is no number")]
    InvalidNumber(String),
    /// No token begins with this character.
    #[error("'{0}' has no meaning here")]
    UnexpectedCharacter(char),
    /// This token follows a complete condition.
    #[error("{0} is not expected here")]
    TrailingToken(String),
    /// Parentheses and negations exceed this depth.
    #[error("it is nested more than {0} times")]
    TooDeep(usize),
    /// The text ends where a term must begin.
    #[error("it ends too early")]
    UnexpectedEnd,
    /// A different token stands in place of a closing parenthesis.
    #[error("a parenthesis does not end")]
    UnclosedParenthesis,
    /// No operator follows an operand and `not`.
    #[error("a comparison is missing behind `not`")]
    MissingOperator,
    /// The text ends after an operator.
    #[error("a value is missing at the end")]
    MissingOperand,
    /// This token stands in place of an operand.
    #[error("a value is expected instead of {0}")]
    InvalidOperand(String),
    /// A regular expression or a path pattern does not compile, for this reason.
    #[error("{0}")]
    InvalidPattern(String),
}
