//! Conditions of steps, flows, routes and fault rules, as in
//! `(request.verb = "GET") and (proxy.pathsuffix ~/ "/a/*")`.
//!
//! The operators are those of Apigee's "Conditions reference". Unlike there, a condition is
//! evaluated for every way in which a server may interpret the request (see `readings`). Each such
//! way is a *reading*. Otherwise a client could skip a check of `/admin` by asking for `/ADMIN`.
//!
//! `lexer` and `parse` compile a condition, and `comparison` and `matcher` evaluate its operators.

mod comparison;
mod error;
mod header_values;
mod lexer;
mod matcher;
mod parse;
mod readings;

use callboard_policy::path_readings::AmbiguousPath;
use callboard_util::work::OverBudget;

use crate::fault::FlowFault;
use crate::variable::{FlowState, FlowValue, VariableId};
use comparison::ValueComparison;
pub use error::InvalidCondition;
pub(crate) use header_values::other_lines;
pub(crate) use matcher::ValueMatcher;
pub use parse::{ConditionPrecedence, ParsedCondition, parse};
use readings::guards_server;
pub(crate) use readings::{AmbiguousPart, RequestReadings};

/// Why a condition is neither true nor false. The request fails, because either guess could skip a
/// check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UndecidedCondition {
    #[error(transparent)]
    Path(#[from] AmbiguousPath),
    #[error(transparent)]
    Budget(#[from] OverBudget),
    #[error(
        "Servers may read the path, the verb, the host or a repeated header of this request in \
         different ways"
    )]
    Readings,
}

impl From<UndecidedCondition> for FlowFault {
    fn from(undecided: UndecidedCondition) -> Self {
        match undecided {
            UndecidedCondition::Path(ambiguous) => ambiguous.into(),
            UndecidedCondition::Readings => {
                Self::ambiguous("protocol.http.AmbiguousRequest", undecided.to_string())
            }
            UndecidedCondition::Budget(error) => error.into(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CompareOperator {
    Equal,
    EqualIgnoringCase,
    NotEqual,
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
    StartsWith,
    /// `*` stands for any text.
    Matches,
    JavaRegex,
    MatchesPath,
}

#[derive(Debug, Clone)]
pub(crate) enum ConditionOperand {
    Variable(VariableId),
    /// A word in capital letters on the right, as in `request.verb = PUT`: a variable, or this text
    /// if it is unset.
    Word(VariableId, String),
    /// A literal value. `None` is null.
    Literal(Option<FlowValue>),
}

/// The expression tree of a compiled condition.
#[derive(Debug, Clone)]
pub(crate) enum FlowCondition {
    All(Vec<FlowCondition>),
    Any(Vec<FlowCondition>),
    Not(Box<FlowCondition>),
    /// The value is `true`.
    Holds(ConditionOperand),
    Compare(Box<ValueComparison>),
}

impl ConditionOperand {
    /// The variable of this operand and its `value`, if that is a text that the client may have
    /// chosen.
    fn variable_text<'a>(&self, value: Option<&'a FlowValue>) -> Option<(VariableId, &'a str)> {
        if let (Self::Variable(variable) | Self::Word(variable, _), Some(FlowValue::Text(text))) =
            (self, value)
        {
            Some((*variable, text))
        } else {
            None
        }
    }

    /// Returns the values besides `value` that a server may read, if this is a repeated header.
    fn other_values(&self, value: Option<&FlowValue>, state: &FlowState) -> Vec<FlowValue> {
        match self {
            Self::Variable(variable) | Self::Word(variable, _) if guards_server(state) => {
                let values = header_values::other_values(*variable, value, state);
                values.into_iter().map(FlowValue::Text).collect()
            }
            Self::Variable(_) | Self::Word(..) | Self::Literal(_) => Vec::new(),
        }
    }

    fn read(&self, state: &FlowState) -> Option<FlowValue> {
        match self {
            // A message without a body is not null.
            Self::Variable(variable) => state.read(*variable).or_else(|| {
                state
                    .message(*variable)
                    .map(|_| FlowValue::Text(String::new()))
            }),
            Self::Word(variable, word) => {
                state.read(*variable).or_else(|| Some(word.as_str().into()))
            }
            Self::Literal(value) => value.clone(),
        }
    }
}

impl FlowCondition {
    /// Evaluates the condition. A comparison of values that cannot be compared is false, not an
    /// error.
    ///
    /// # Errors
    ///
    /// The result depends on how a server reads the request, or a regular expression reaches its
    /// limit.
    pub(crate) fn holds(&self, state: &FlowState) -> Result<bool, UndecidedCondition> {
        match self.readings(state)? {
            RequestReadings::ALL => Ok(true),
            RequestReadings::NONE => Ok(false),
            _ => Err(UndecidedCondition::Readings),
        }
    }

    /// Whether it holds in any reading of the request.
    pub(crate) fn may_hold(&self, state: &FlowState) -> Result<bool, UndecidedCondition> {
        Ok(self.readings(state)? != RequestReadings::NONE)
    }

    /// Returns the readings of the request in which the condition holds.
    fn readings(&self, state: &FlowState) -> Result<RequestReadings, UndecidedCondition> {
        match self {
            Self::All(parts) => {
                // De Morgan's law: all parts hold in the readings in which no part fails.
                let failing = union(parts.iter().map(|part| Ok(!part.readings(state)?)))?;
                Ok(!failing)
            }
            Self::Any(parts) => union(parts.iter().map(|part| part.readings(state))),
            Self::Not(part) => Ok(!part.readings(state)?),
            Self::Holds(operand) => {
                let value = operand.read(state);
                let is_true = value.as_ref().is_some_and(FlowValue::is_true);
                let mut readings = RequestReadings::ALL.when(is_true);
                for other in operand.other_values(value.as_ref(), state) {
                    readings =
                        readings.or_for_other_value(RequestReadings::ALL.when(other.is_true()));
                }
                Ok(readings)
            }
            Self::Compare(comparison) => comparison.readings(state),
        }
    }
}

/// Whether a step with this condition runs: it does if the condition holds in a standard reading of
/// the request.
///
/// # Errors
///
/// It holds only in other readings, or it cannot decide.
pub(crate) fn applies(
    condition: Option<&FlowCondition>,
    state: &FlowState,
) -> Result<bool, UndecidedCondition> {
    let Some(condition) = condition else {
        return Ok(true);
    };
    match condition.readings(state)? {
        RequestReadings::NONE => Ok(false),
        readings if readings.has_standard() => Ok(true),
        _ => Err(UndecidedCondition::Readings),
    }
}

/// Selects the first flow or route that applies, for each reading of the request.
///
/// Usually all readings select the same one. The choice for the request as it was sent comes first.
///
/// # Errors
///
/// A condition cannot decide.
pub(crate) fn first_applying<'a, T>(
    choices: &'a [T],
    condition: impl Fn(&T) -> Option<&FlowCondition>,
    state: &FlowState,
) -> Result<Vec<(&'a T, RequestReadings)>, UndecidedCondition> {
    let mut found = Vec::new();
    let mut unmatched = RequestReadings::ALL;
    for choice in choices {
        let matched = match condition(choice) {
            Some(condition) => unmatched & condition.readings(state)?,
            None => unmatched,
        };
        if matched != RequestReadings::NONE {
            found.push((choice, matched));
        }
        unmatched = unmatched & !matched;
        if unmatched == RequestReadings::NONE {
            break;
        }
    }

    found.sort_by_key(|(_, readings)| !readings.has_sent());
    Ok(found)
}

/// Returns the readings in which any part holds. If these are all, it does not matter that another
/// part cannot decide.
fn union(
    parts: impl Iterator<Item = Result<RequestReadings, UndecidedCondition>>,
) -> Result<RequestReadings, UndecidedCondition> {
    let mut combined = RequestReadings::NONE;
    let mut undecided = None;
    for part in parts {
        match part {
            Ok(readings) => combined = combined | readings,
            Err(error) => undecided = Some(error),
        }
        if combined == RequestReadings::ALL {
            return Ok(combined);
        }
    }

    match undecided {
        Some(error) => Err(error),
        None => Ok(combined),
    }
}

#[cfg(test)]
mod tests;
