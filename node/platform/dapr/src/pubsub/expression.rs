//! An expression of the Common Expression Language (CEL) over one variable, `event`: the envelope
//! as a map.
//!
//! The app writes the expression, but any publisher chooses the event, and the library has no limit
//! of its own. So an upper bound of the cost for an event is estimated before the expression runs,
//! as cel-go's cost estimator does it. The [`WorkBudget`] of the event pays for it, and for parsing
//! the event. All rules of a subscription share that budget.
//!
//! Only the fields of the envelope that the expression names are parsed. As in Dapr, a JSON number
//! is a `double`. It can be compared with an `int`.
//!
//! Source: the language definition in the repository google/cel-spec.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

use callboard_util::work::{OverBudget, WorkBudget, WorkMemory};
use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, operators};
use cel::common::types::{
    CelBool, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelUInt,
};
use cel::common::value::Val;
use cel::parser::Parser;
use cel::{Context, Env, ExecutionError, IdedExpr};
use serde_json::{Map, Value};

use crate::pubsub::pattern::{CelPattern, MAX_PATTERN_BYTES};
use crate::pubsub::received::ReceivedEvent;

/// The budget for reading one event and finding its route or its actor. The steps take about a
/// second at most.
pub const EVENT_STEPS: u64 = 1 << 27;

const VARIABLE: &str = "event";
/// The longest expression in bytes.
const MAX_EXPRESSION_BYTES: usize = 4_096;
/// The maximum nesting of brackets or operators. Parsing and running need stack for each.
const MAX_DEPTH: u16 = 32;
/// The steps to parse one byte of an expression.
const PARSING_STEPS: u64 = 2 << 10;
/// The work of one step of the interpreter, and the size of a number.
const STEP: u64 = 32;
/// The maximum ratio of an interpreter value's memory to its estimated size.
const MEMORY_OVERHEAD: u64 = 3;
/// The function that replaces `matches`, for which the library compiles the pattern at each use. No
/// expression can name it.
const MATCHES: &str = "@matches";
/// The limit up to which a `double` holds every integer exactly.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

const TYPES: [&str; 10] = [
    "bool",
    "bytes",
    "double",
    "int",
    "list",
    "map",
    "null_type",
    "string",
    "type",
    "uint",
];
/// The functions whose result is as small as a number.
const SMALL_FUNCTIONS: [&str; 9] = [
    "bool",
    "contains",
    "double",
    "endsWith",
    "int",
    "size",
    "startsWith",
    "type",
    "uint",
];
/// The functions and operators whose result is as large as their arguments.
const LARGE_FUNCTIONS: [&str; 6] = [
    "bytes",
    "dyn",
    "string",
    operators::ADD,
    operators::CONDITIONAL,
    operators::INDEX,
];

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
    /// A field has another type, or a calculation fails.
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
        match &self.evaluate(event)? {
            cel::Value::String(text) => Some(text.as_str().to_owned()),
            cel::Value::Int(number) => Some(number.to_string()),
            cel::Value::UInt(number) => Some(number.to_string()),
            // A larger one has lost digits, so two numbers could give the same text.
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
        }
        .ok_or(Error::WrongType("a string or a number"))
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
            call.target
                .as_deref_mut()
                .into_iter()
                .chain(&mut call.args)
                .try_for_each(recurse)?;
            if call.func_name == "matches" {
                compile_pattern(call, patterns, budget)
            } else {
                Ok(())
            }
        }
        Expr::Comprehension(comprehension) => recurse(&mut comprehension.iter_range)
            .and_then(|()| recurse(&mut comprehension.loop_step)),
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

/// Refuses unknown names, and collects the `fields` of the envelope that are used. `variables` are
/// those of the loops around the node.
fn check_names(
    node: &IdedExpr,
    variables: &[&str],
    fields: &mut Option<BTreeSet<String>>,
) -> Result<(), String> {
    match &node.expr {
        Expr::Select(select) if is_event(&select.operand) => {
            if let Some(fields) = fields {
                fields.insert(select.field.clone());
            }
            return Ok(());
        }
        Expr::Ident(name) if name == VARIABLE => *fields = None,
        Expr::Ident(name)
            if variables.contains(&name.as_str()) || TYPES.contains(&name.as_str()) => {}
        Expr::Ident(name) => {
            return Err(format!("{name} is not known; the variable is {VARIABLE}"));
        }
        Expr::Call(call) => check_call(call)?,
        Expr::Comprehension(comprehension) => {
            if comprehension.iter_var == VARIABLE {
                return Err(format!(
                    "the variable of a loop cannot have the name {VARIABLE}"
                ));
            }
            check_names(&comprehension.iter_range, variables, fields)?;
            let inner = [
                variables,
                &[
                    comprehension.iter_var.as_str(),
                    comprehension.accu_var.as_str(),
                ][..],
            ]
            .concat();
            return check_names(&comprehension.loop_step, &inner, fields);
        }
        Expr::Struct(_) | Expr::Unspecified => return Err("messages are not supported".to_owned()),
        Expr::Select(_) | Expr::List(_) | Expr::Map(_) | Expr::Literal(_) => {}
    }

    operands(node)
        .into_iter()
        .try_for_each(|operand| check_names(operand, variables, fields))
}

fn check_call(call: &CallExpr) -> Result<(), String> {
    let name = call.func_name.as_str();
    // The library reads `.name` as `name`.
    let is_operator = !name
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '.'));
    if !is_operator && !SMALL_FUNCTIONS.contains(&name) && !LARGE_FUNCTIONS.contains(&name) {
        return Err(format!("the function {name} is not supported"));
    }
    Ok(())
}

fn is_event(node: &IdedExpr) -> bool {
    matches!(&node.expr, Expr::Ident(name) if name == VARIABLE)
}

/// Returns the direct children of a node, or none for a loop.
fn operands(node: &IdedExpr) -> Vec<&IdedExpr> {
    match &node.expr {
        Expr::Call(call) => call
            .target
            .as_deref()
            .into_iter()
            .chain(&call.args)
            .collect(),
        Expr::Select(select) => vec![&*select.operand],
        Expr::List(list) => list.elements.iter().collect(),
        Expr::Map(map) => {
            let pairs = map.entries.iter().filter_map(|entry| match &entry.expr {
                EntryExpr::MapEntry(pair) => Some([&pair.key, &pair.value]),
                EntryExpr::StructField(_) => None,
            });
            pairs.flatten().collect()
        }
        Expr::Comprehension(_)
        | Expr::Ident(_)
        | Expr::Literal(_)
        | Expr::Struct(_)
        | Expr::Unspecified => Vec::new(),
    }
}

/// Upper bounds on the size of a value.
#[derive(Debug, Clone, Copy, Default)]
struct ValueExtent {
    /// The size in bytes.
    size: u64,
    /// The length of the longest list or map in it.
    items: u64,
}

impl ValueExtent {
    const SMALL: Self = Self {
        size: STEP,
        items: 0,
    };

    fn from_json(value: &Value) -> Self {
        match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => Self::SMALL,
            Value::String(text) => Self::text(text.len()),
            Value::Array(items) => Self::collection(items.iter().map(Self::from_json)),
            Value::Object(members) => Self::collection(
                members
                    .iter()
                    .map(|(name, value)| Self::from_json(value).combine(Self::text(name.len()))),
            ),
        }
    }

    fn text(bytes: usize) -> Self {
        Self {
            size: STEP + bytes as u64,
            items: 0,
        }
    }

    fn collection(parts: impl ExactSizeIterator<Item = Self>) -> Self {
        let empty = Self {
            size: STEP,
            items: parts.len() as u64,
        };
        parts.fold(empty, |all, part| Self {
            items: all.items.max(part.items),
            ..all.combine(part)
        })
    }

    /// Returns the extent of two values together, or of their concatenation.
    fn combine(self, other: Self) -> Self {
        Self {
            size: self.size.saturating_add(other.size),
            items: self.items.saturating_add(other.items),
        }
    }
}

/// Adds up the work of an expression for one event. A part of a value counts as much as the whole
/// value, unless a fixed path leads to it.
struct CostEstimate<'a> {
    event: &'a Value,
    /// Pays for the estimate itself.
    budget: &'a WorkBudget,
    /// The variables of the loops around the current node, the innermost last.
    variables: Vec<(&'a str, ValueExtent)>,
    work: u64,
    /// The size of all values that the interpreter creates.
    allocated: u64,
}

impl<'a> CostEstimate<'a> {
    /// Adds the cost of a node, and returns the bounds of its result.
    fn visit(&mut self, node: &'a IdedExpr) -> ValueExtent {
        self.spend(STEP);
        if let Some(value) = self.resolve_path(node) {
            return self.measure(value);
        }

        match &node.expr {
            Expr::Select(select) if select.test && self.resolve_path(&select.operand).is_some() => {
                ValueExtent::SMALL
            }
            Expr::Select(select) => self.visit(&select.operand),
            // The result that a loop has gathered so far is not copied, so it counts as nothing.
            Expr::Ident(name) => {
                let found = self
                    .variables
                    .iter()
                    .rfind(|(variable, _)| *variable == name.as_str());
                found.map(|(_, extent)| *extent).unwrap_or_default()
            }
            Expr::Literal(LiteralValue::String(text)) => ValueExtent::text(text.inner().len()),
            Expr::Literal(LiteralValue::Bytes(bytes)) => ValueExtent::text(bytes.inner().len()),
            Expr::Literal(_) | Expr::Struct(_) | Expr::Unspecified => ValueExtent::SMALL,
            Expr::List(_) | Expr::Map(_) => {
                let parts = self.read_operands(node);
                self.allocate(ValueExtent::collection(parts.into_iter()))
            }
            Expr::Call(call) => {
                let combined = self
                    .read_operands(node)
                    .into_iter()
                    .fold(ValueExtent::SMALL, ValueExtent::combine);
                if LARGE_FUNCTIONS.contains(&call.func_name.as_str()) {
                    self.allocate(combined)
                } else {
                    ValueExtent::SMALL
                }
            }
            Expr::Comprehension(comprehension) => self.visit_loop(comprehension),
        }
    }

    /// Resolves a path such as `event.data.items[0]` in the event, to `null` if it is missing. Also
    /// adds the work for the names along the path, which the interpreter copies.
    fn resolve_path(&mut self, node: &IdedExpr) -> Option<&'a Value> {
        match &node.expr {
            Expr::Ident(name) => {
                self.spend(name.len() as u64);
                is_event(node).then_some(self.event)
            }
            Expr::Select(select) => {
                self.spend(STEP * (1 + self.variables.len() as u64) + select.field.len() as u64);
                self.resolve_path(&select.operand)
                    .filter(|_| !select.test)
                    .map(|object| &object[&select.field])
            }
            Expr::Call(call) if call.func_name == operators::INDEX => {
                let [
                    parent,
                    IdedExpr {
                        expr: Expr::Literal(index),
                        ..
                    },
                ] = &call.args[..]
                else {
                    return None;
                };

                let parent = self.resolve_path(parent)?;
                self.spend(STEP);
                if let LiteralValue::String(name) = index {
                    self.spend(name.inner().len() as u64);
                    return Some(&parent[name.inner()]);
                }
                let LiteralValue::Int(position) = index else {
                    return None;
                };
                Some(&parent[usize::try_from(*position.inner()).ok()?])
            }
            Expr::Call(_)
            | Expr::Comprehension(_)
            | Expr::List(_)
            | Expr::Literal(_)
            | Expr::Map(_)
            | Expr::Struct(_)
            | Expr::Unspecified => None,
        }
    }

    /// Measures a value at the budget's expense. The result is meaningless once the budget is
    /// exhausted, and the budget keeps that error.
    fn measure(&self, value: &Value) -> ValueExtent {
        let extent = if self.budget.check().is_ok() {
            ValueExtent::from_json(value)
        } else {
            ValueExtent::SMALL
        };
        let _ = self.budget.spend(extent.size / 8);
        extent
    }

    /// Adds the cost of a loop. The work of a round grows in proportion to the size of its item. So
    /// all rounds together cost no more than as many rounds with an item of the mean size.
    fn visit_loop(&mut self, comprehension: &'a ComprehensionExpr) -> ValueExtent {
        let range = self.visit(&comprehension.iter_range);
        let rounds = range.items.max(1);

        let work_before = std::mem::take(&mut self.work);
        let allocated_before = std::mem::take(&mut self.allocated);
        self.variables.push((
            comprehension.iter_var.as_str(),
            ValueExtent {
                size: range.size.div_ceil(rounds),
                ..range
            },
        ));
        let step = self.visit(&comprehension.loop_step);
        self.variables.pop();

        self.work = self
            .work
            .saturating_mul(rounds)
            .saturating_add(work_before)
            .saturating_add(range.size);
        self.allocated = self
            .allocated
            .saturating_mul(rounds)
            .saturating_add(allocated_before)
            .saturating_add(range.size);

        ValueExtent {
            size: step.size.saturating_mul(rounds),
            items: step.items.max(rounds),
        }
    }

    fn read_operands(&mut self, node: &'a IdedExpr) -> Vec<ValueExtent> {
        let extents: Vec<_> = operands(node)
            .into_iter()
            .map(|operand| self.visit(operand))
            .collect();
        for extent in &extents {
            self.spend(extent.size);
        }
        extents
    }

    fn allocate(&mut self, value: ValueExtent) -> ValueExtent {
        self.allocated = self.allocated.saturating_add(value.size);
        value
    }

    fn spend(&mut self, work: u64) {
        self.work = self.work.saturating_add(work);
    }
}

#[cfg(test)]
mod tests;
