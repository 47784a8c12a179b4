//! An expression of the Common Expression Language (CEL) over one variable, `event`: the CloudEvent
//! envelope as a map. A subscription uses expressions to choose the route or the actor for an
//! event.
//!
//! The app writes the expression, but any publisher chooses the event, and the library has no limit
//! of its own. So an upper bound of the cost for an event is estimated before the expression runs,
//! as cel-go's cost estimator does it. That cost and the cost of parsing the event are charged to
//! the event's [`WorkBudget`], which counts CPU work in *steps*. All rules of a subscription share
//! that budget.
//!
//! Only the fields of the envelope that the expression names are parsed. As in Dapr, a JSON number
//! is a `double`. It can be compared with an `int`.
//!
//! Source: the language definition in the repository google/cel-spec.

mod cost;
mod names;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

use callboard_util::work::{OverBudget, WorkBudget, WorkMemory};
use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue};
use cel::common::types::{
    CelBool, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelUInt,
};
use cel::common::value::Val;
use cel::parser::Parser;
use cel::{Context, Env, ExecutionError, IdedExpr};
use serde_json::{Map, Value};

use self::cost::{CostEstimate, STEP, ValueExtent};
use self::names::{VARIABLE, check_names};
use crate::pubsub::pattern::{CelPattern, MAX_PATTERN_BYTES};
use crate::pubsub::received::ReceivedEvent;

/// The budget for reading one event and finding its route or its actor. This many steps take about
/// a second at most.
pub const EVENT_STEPS: u64 = 1 << 27;

/// The longest expression in bytes.
pub const MAX_EXPRESSION_BYTES: usize = 4_096;
/// The maximum nesting of brackets or operators. Parsing and running need stack for each.
const MAX_DEPTH: u16 = 32;
/// The steps to parse one byte of an expression.
const PARSING_STEPS: u64 = 2 << 10;
/// The maximum ratio of an interpreter value's memory to its estimated size.
const MEMORY_OVERHEAD: u64 = 3;
/// The internal function that replaces `matches`, because the library's own compiles the pattern at
/// each use. The `@` keeps expressions from calling it directly.
const MATCHES: &str = "@matches";
/// The limit up to which a `double` holds every integer exactly.
const MAX_EXACT_INTEGER: u64 = 1 << 53;
/// The standard functions. They have no state.
static FUNCTIONS: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));

/// A compiled expression. Two are equal if their texts are.
#[derive(Debug, Clone)]
pub struct EventExpression {
    text: String,
    tree: Arc<IdedExpr>,
    /// The fields of the envelope that it names. `None`: it uses the envelope as a whole.
    fields: Option<BTreeSet<String>>,
    /// The compiled patterns, which calls of [`MATCHES`] refer to by index.
    patterns: Arc<[CelPattern]>,
}

/// One event as its expressions see it. Each field is parsed once, when the first expression needs
/// it.
pub struct EventScope<'a> {
    event: &'a ReceivedEvent,
    budget: &'a WorkBudget,
    /// An object with the fields that have been parsed.
    parsed: Value,
    /// The interpreter context, whose variable is a copy of `parsed`.
    context: Option<Context<'static, 'static>>,
    /// The reservations for `parsed` and `context`, which are released with the scope.
    memory: Vec<WorkMemory>,
}

/// Why an expression does not compile, or has no result for an event. The message completes a
/// sentence that starts with the expression, and contains no value from the event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is not CEL, is too long or too deep, or has an unknown name.
    #[error("does not compile: {0}")]
    Invalid(String),
    /// The event is too large for this expression, or the app has too many expressions.
    #[error("is over its budget: {0}")]
    OverBudget(#[from] OverBudget),
    /// The event is missing a field that the expression reads.
    #[error("reads a field that the event does not have; has() tests for a field")]
    NoSuchField,
    /// A field has a different type, or a calculation fails.
    #[error("cannot be calculated with the values of this event")]
    Failed,
    /// The result is not of this type.
    #[error("does not give {0}")]
    WrongType(&'static str),
}

impl PartialEq for EventExpression {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for EventExpression {}

impl EventExpression {
    /// Parses an expression, and checks its names.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] or [`Error::OverBudget`].
    pub fn compile(text: &str, budget: &WorkBudget) -> Result<Self, Error> {
        if text.len() > MAX_EXPRESSION_BYTES {
            return Err(Error::Invalid(format!(
                "it has more than {MAX_EXPRESSION_BYTES} bytes"
            )));
        }

        budget.spend(text.len() as u64 * PARSING_STEPS)?;
        let mut tree = Parser::new()
            .max_recursion_depth(MAX_DEPTH)
            .parse(text)
            .map_err(|failure| {
                let first_error = failure.errors.into_iter().next();
                Error::Invalid(first_error.map(|error| error.msg).unwrap_or_default())
            })?;

        let mut patterns = Vec::new();
        compile_patterns(&mut tree, &mut patterns, budget)?;
        let mut fields = Some(BTreeSet::new());
        check_names(&tree, &[], &mut fields).map_err(Error::Invalid)?;

        Ok(Self {
            text: text.to_owned(),
            tree: Arc::new(tree),
            fields,
            patterns: patterns.into(),
        })
    }

    /// The expression as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Evaluates the expression as a condition.
    ///
    /// # Errors
    ///
    /// The expression fails for this event, or its result is not a boolean.
    pub fn is_true(&self, event: &mut EventScope<'_>) -> Result<bool, Error> {
        let cel::Value::Bool(result) = self.evaluate(event)? else {
            return Err(Error::WrongType("a boolean"));
        };
        Ok(result)
    }

    /// Evaluates the expression, and returns the result as text. A number has no decimal point if
    /// it is whole.
    ///
    /// # Errors
    ///
    /// The expression fails for this event, or its result is neither a string nor a number.
    pub fn evaluate_to_string(&self, event: &mut EventScope<'_>) -> Result<String, Error> {
        let text = match &self.evaluate(event)? {
            cel::Value::String(text) => Some(text.as_str().to_owned()),
            cel::Value::Int(number) => Some(number.to_string()),
            cel::Value::UInt(number) => Some(number.to_string()),
            // A float above this limit has lost digits, so two numbers could give the same text.
            cel::Value::Float(number) => {
                (number.abs() <= MAX_EXACT_INTEGER as f64).then(|| number.to_string())
            }
            cel::Value::List(_)
            | cel::Value::Map(_)
            | cel::Value::Function(..)
            | cel::Value::Bytes(_)
            | cel::Value::Bool(_)
            | cel::Value::Opaque(_)
            | cel::Value::Struct(_)
            | cel::Value::Null => None,
        };
        text.ok_or(Error::WrongType("a string or a number"))
    }

    /// Charges the estimated work and memory to the budget, and then runs the interpreter.
    fn evaluate(&self, event: &mut EventScope<'_>) -> Result<cel::Value, Error> {
        let budget = event.budget;
        let (parsed, context) = event.load_fields(self.fields.as_ref())?;

        let mut estimate = CostEstimate {
            event: parsed,
            budget,
            variables: Vec::new(),
            work: 0,
            allocated: 0,
        };
        let result = estimate.visit(&self.tree);
        budget.spend(estimate.work)?;
        let memory_bytes = estimate
            .allocated
            .saturating_mul(MEMORY_OVERHEAD)
            .saturating_add(result.size);
        let _memory = budget.hold(memory_bytes)?;

        if !self.patterns.is_empty() {
            let patterns = self.patterns.clone();
            let budget = budget.clone();
            // A budget error can be ignored here: the budget keeps it, and is checked below.
            let matches = move |text: cel::Value, index: u64| {
                let cel::Value::String(text) = text else {
                    return Err(ExecutionError::function_error(MATCHES, "no string"));
                };
                Ok(patterns[index as usize]
                    .is_match(&text, &budget)
                    .unwrap_or(false))
            };
            context
                .add_function(MATCHES, matches)
                .map_err(|_| Error::Failed)?;
        }

        let result = context.resolve(&self.tree);
        budget.check()?;
        // Discard the library's messages, because they quote values of the event.
        result.map_err(|error| {
            if matches!(error, ExecutionError::NoSuchKey(_)) {
                Error::NoSuchField
            } else {
                Error::Failed
            }
        })
    }
}

impl<'a> EventScope<'a> {
    /// Creates a scope. `budget` pays for all expressions that run in it.
    pub fn new(event: &'a ReceivedEvent, budget: &'a WorkBudget) -> Self {
        Self {
            event,
            budget,
            parsed: Value::Object(Map::new()),
            context: None,
            memory: Vec::new(),
        }
    }

    /// Parses the named fields, or all for `None`. Returns the fields parsed so far and a context
    /// that holds them.
    fn load_fields(
        &mut self,
        names: Option<&BTreeSet<String>>,
    ) -> Result<(&Value, &mut Context<'static, 'static>), Error> {
        for (name, json) in self.event.fields() {
            self.budget.spend(STEP + name.len() as u64)?;
            if names.is_none_or(|names| names.contains(name)) && self.parsed.get(name).is_none() {
                self.memory.push(self.budget.hold_json(json)?);
                let value = serde_json::from_slice(json).map_err(|_| Error::Failed)?;
                self.memory.push(
                    self.budget
                        .hold(ValueExtent::from_json(&value).size * MEMORY_OVERHEAD)?,
                );
                self.parsed[name] = value;
                self.context = None;
            }
        }

        if self.context.is_none() {
            self.budget
                .spend(ValueExtent::from_json(&self.parsed).size)?;
        }
        let context = self.context.get_or_insert_with(|| {
            let mut context = Context::with_env(FUNCTIONS.clone());
            context.add_variable_as_val(VARIABLE, json_to_cel(&self.parsed));
            context
        });
        Ok((&self.parsed, context))
    }
}

fn json_to_cel(value: &Value) -> Box<dyn Val> {
    match value {
        Value::Null => Box::new(CelNull),
        Value::Bool(truth) => Box::new(CelBool::from(*truth)),
        // A large whole number is often an id, and a `double` would change it.
        Value::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(whole), _) if whole.unsigned_abs() > MAX_EXACT_INTEGER => {
                Box::new(CelInt::from(whole))
            }
            (None, Some(whole)) => Box::new(CelUInt::from(whole)),
            (_, _) => Box::new(CelDouble::from(number.as_f64().unwrap_or_default())),
        },
        Value::String(text) => Box::new(CelString::from(text.clone())),
        Value::Array(items) => Box::new(CelList::from(
            items.iter().map(json_to_cel).collect::<Vec<_>>(),
        )),
        Value::Object(members) => {
            let members = members
                .iter()
                .map(|(name, value)| (CelMapKey::from(name.clone()), json_to_cel(value)));
            Box::new(CelMap::from(members.collect::<HashMap<_, _>>()))
        }
    }
}

/// Compiles the pattern of every `matches` call in the tree.
fn compile_patterns(
    node: &mut IdedExpr,
    patterns: &mut Vec<CelPattern>,
    budget: &WorkBudget,
) -> Result<(), Error> {
    let mut recurse = |node: &mut IdedExpr| compile_patterns(node, patterns, budget);
    match &mut node.expr {
        Expr::Call(call) => {
            if let Some(target) = call.target.as_deref_mut() {
                recurse(target)?;
            }
            call.args.iter_mut().try_for_each(recurse)?;
            if call.func_name == "matches" {
                compile_pattern(call, patterns, budget)?;
            }
            Ok(())
        }
        Expr::Comprehension(comprehension) => {
            recurse(&mut comprehension.iter_range)?;
            recurse(&mut comprehension.loop_step)
        }
        Expr::Select(select) => recurse(&mut select.operand),
        Expr::List(list) => list.elements.iter_mut().try_for_each(recurse),
        Expr::Map(map) => map
            .entries
            .iter_mut()
            .try_for_each(|entry| match &mut entry.expr {
                EntryExpr::MapEntry(pair) => {
                    recurse(&mut pair.key).and_then(|()| recurse(&mut pair.value))
                }
                EntryExpr::StructField(_) => Ok(()),
            }),
        Expr::Ident(_) | Expr::Literal(_) | Expr::Struct(_) | Expr::Unspecified => Ok(()),
    }
}

/// Turns a call of `matches` into one of [`MATCHES`].
fn compile_pattern(
    call: &mut CallExpr,
    patterns: &mut Vec<CelPattern>,
    budget: &WorkBudget,
) -> Result<(), Error> {
    // Rewrite `text.matches(pattern)` as `matches(text, pattern)`.
    if let Some(text) = call.target.take() {
        call.args.insert(0, *text);
    }

    // The pattern must be a literal, or a publisher could choose it.
    let [
        _,
        IdedExpr {
            expr: Expr::Literal(LiteralValue::String(pattern)),
            ..
        },
    ] = &call.args[..]
    else {
        return Err(Error::Invalid(
            "the pattern of matches must be a string in quotes".to_owned(),
        ));
    };

    let max_size = MAX_PATTERN_BYTES - patterns.iter().map(|pattern| pattern.size).sum::<usize>();
    let pattern = CelPattern::compile(pattern.inner(), max_size, budget)
        .map_err(|error| Error::Invalid(error.to_string()))?;

    call.func_name = MATCHES.to_owned();
    call.args[1].expr = Expr::Literal(LiteralValue::UInt(CelUInt::from(patterns.len() as u64)));
    patterns.push(pattern);
    Ok(())
}

#[cfg(test)]
mod tests;
