//! Parses an Apigee `<Condition>` into an expression tree. This happens once, when its proxy is
//! deployed.

use super::error::InvalidCondition;
use super::lexer::{ConditionToken, tokenize};
use super::{ConditionOperand, FlowCondition, ValueComparison};
use crate::variable::{FlowValue, VariableNames};

/// The deepest nesting of parentheses and negations.
const MAX_DEPTH: usize = 50;

/// Which operator binds more tightly in a condition with both `and` and `or`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ConditionPrecedence {
    /// `a and b or c` is `a and (b or c)`, as Apigee's page about flows says.
    #[default]
    OrFirst,
    /// `a and b or c` is `(a and b) or c`, as in Java.
    Java,
}

/// A condition that is ready to be evaluated, and what the compiler should warn of.
#[derive(Debug, Clone)]
pub struct ParsedCondition {
    pub(crate) condition: FlowCondition,
    /// Whether it mixes `and` and `or` without parentheses, which readers may misunderstand.
    pub(crate) is_mixed: bool,
    /// The names of the variables that it reads.
    pub(crate) variables: Vec<String>,
}

/// A recursive descent parser for conditions.
struct ConditionParser<'a> {
    tokens: std::iter::Peekable<std::vec::IntoIter<ConditionToken>>,
    names: &'a mut VariableNames,
    precedence: ConditionPrecedence,
    depth: usize,
    is_mixed: bool,
    variables: Vec<String>,
}

/// Parses a condition, and registers its variables in `names`.
///
/// # Errors
///
/// The text is not a valid condition.
pub fn parse(
    text: &str,
    precedence: ConditionPrecedence,
    names: &mut VariableNames,
) -> Result<ParsedCondition, InvalidCondition> {
    let tokens = tokenize(text)?.into_iter().peekable();
    let mut parser = ConditionParser {
        tokens,
        names,
        precedence,
        depth: 0,
        is_mixed: false,
        variables: Vec::new(),
    };

    let condition = parser.expression()?;
    match parser.tokens.next() {
        None => Ok(ParsedCondition {
            condition,
            is_mixed: parser.is_mixed,
            variables: parser.variables,
        }),
        Some(token) => Err(InvalidCondition::TrailingToken(format!("{token:?}"))),
    }
}

impl ConditionParser<'_> {
    fn expression(&mut self) -> Result<FlowCondition, InvalidCondition> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(InvalidCondition::TooDeep(MAX_DEPTH));
        }

        let (outer, inner) = match self.precedence {
            ConditionPrecedence::OrFirst => (ConditionToken::And, ConditionToken::Or),
            ConditionPrecedence::Java => (ConditionToken::Or, ConditionToken::And),
        };
        let (first_group, mut has_inner) = self.joined_by(&inner)?;
        let mut groups = vec![first_group];
        while self.tokens.next_if_eq(&outer).is_some() {
            let (group, has_several_terms) = self.joined_by(&inner)?;
            has_inner |= has_several_terms;
            groups.push(group);
        }

        self.is_mixed |= has_inner && groups.len() > 1;
        self.depth -= 1;
        Ok(join(groups, &outer))
    }

    /// Reads terms that are joined by this word. Also returns whether there are several.
    fn joined_by(
        &mut self,
        word: &ConditionToken,
    ) -> Result<(FlowCondition, bool), InvalidCondition> {
        let mut terms = vec![self.term()?];
        while self.tokens.next_if_eq(word).is_some() {
            terms.push(self.term()?);
        }
        let has_several = terms.len() > 1;
        Ok((join(terms, word), has_several))
    }

    fn term(&mut self) -> Result<FlowCondition, InvalidCondition> {
        match self.tokens.next().ok_or(InvalidCondition::UnexpectedEnd)? {
            ConditionToken::Not => {
                self.depth += 1;
                if self.depth > MAX_DEPTH {
                    return Err(InvalidCondition::TooDeep(MAX_DEPTH));
                }
                let negated = self.term()?;
                self.depth -= 1;
                Ok(FlowCondition::Not(Box::new(negated)))
            }
            ConditionToken::Open => {
                let inner = self.expression()?;
                match self.tokens.next() {
                    // Apigee accepts a condition without its last parenthesis.
                    Some(ConditionToken::Close) | None => Ok(inner),
                    Some(_) => Err(InvalidCondition::UnclosedParenthesis),
                }
            }
            token @ (ConditionToken::Close
            | ConditionToken::And
            | ConditionToken::Or
            | ConditionToken::Operator(_)
            | ConditionToken::Word(_)
            | ConditionToken::Text(_)
            | ConditionToken::Number(_)) => {
                let left = self.operand(token)?;
                self.comparison(left)
            }
        }
    }

    fn comparison(&mut self, left: ConditionOperand) -> Result<FlowCondition, InvalidCondition> {
        let is_operator = |token: &ConditionToken| {
            matches!(token, ConditionToken::Operator(_) | ConditionToken::Not)
        };
        let mut is_negated = false;
        let operator = loop {
            match self.tokens.next_if(is_operator) {
                Some(ConditionToken::Not) => is_negated = !is_negated,
                Some(ConditionToken::Operator(operator)) => break operator,
                Some(_) | None if is_negated => {
                    return Err(InvalidCondition::MissingOperator);
                }
                Some(_) | None => return Ok(FlowCondition::Holds(left)),
            }
        };
        // `not` may also follow the operator, as in `is not null`.
        while self.tokens.next_if_eq(&ConditionToken::Not).is_some() {
            is_negated = !is_negated;
        }

        let right = self.tokens.next().ok_or(InvalidCondition::MissingOperand)?;
        let right = match (self.operand(right.clone())?, right) {
            (ConditionOperand::Variable(variable), ConditionToken::Word(word))
                if word.bytes().all(|letter| letter.is_ascii_uppercase()) =>
            {
                ConditionOperand::Word(variable, word)
            }
            (operand, _) => operand,
        };

        let comparison = ValueComparison::new(left, operator, right)
            .map_err(InvalidCondition::InvalidPattern)?;
        self.names.is_costly |= comparison.is_costly();
        let compared = FlowCondition::Compare(Box::new(comparison));
        Ok(if is_negated {
            FlowCondition::Not(Box::new(compared))
        } else {
            compared
        })
    }

    fn operand(&mut self, token: ConditionToken) -> Result<ConditionOperand, InvalidCondition> {
        Ok(match token {
            ConditionToken::Text(text) => {
                self.names.compared_texts.insert(text.clone());
                ConditionOperand::Literal(Some(text.into()))
            }
            ConditionToken::Number(number) => {
                ConditionOperand::Literal(Some(FlowValue::Float(number)))
            }
            ConditionToken::Word(word) => match word.to_ascii_lowercase().as_str() {
                "null" => ConditionOperand::Literal(None),
                "true" => ConditionOperand::Literal(Some(true.into())),
                "false" => ConditionOperand::Literal(Some(false.into())),
                _ => {
                    self.variables.push(word.clone());
                    ConditionOperand::Variable(self.names.id_in_condition(&word))
                }
            },
            ConditionToken::Open
            | ConditionToken::Close
            | ConditionToken::And
            | ConditionToken::Or
            | ConditionToken::Not
            | ConditionToken::Operator(_) => {
                return Err(InvalidCondition::InvalidOperand(format!("{token:?}")));
            }
        })
    }
}

fn join(mut terms: Vec<FlowCondition>, word: &ConditionToken) -> FlowCondition {
    match (terms.len(), word) {
        (1, _) => terms.remove(0),
        (_, ConditionToken::Or) => FlowCondition::Any(terms),
        (_, _) => FlowCondition::All(terms),
    }
}
