//! Estimates an upper bound of the work and memory that a CEL expression needs for one event. The
//! interpreter has no limits of its own, so an expression that is too expensive must be refused
//! before it runs.

use callboard_util::work::WorkBudget;
use cel::IdedExpr;
use cel::common::ast::{ComprehensionExpr, Expr, LiteralValue, operators};
use serde_json::Value;

use super::names::{LARGE_FUNCTIONS, is_event, operands};

/// The work of one step of the interpreter, and the size of a number.
pub(super) const STEP: u64 = 32;

/// Upper bounds on the size of a value.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ValueExtent {
    /// The size in bytes.
    pub size: u64,
    /// The length of the longest list or map in it.
    items: u64,
}

impl ValueExtent {
    const SMALL: Self = Self {
        size: STEP,
        items: 0,
    };

    pub(super) fn from_json(value: &Value) -> Self {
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
pub(super) struct CostEstimate<'a> {
    pub event: &'a Value,
    /// Pays for the estimate itself.
    pub budget: &'a WorkBudget,
    /// The variables of the loops around the current node, the innermost last.
    pub variables: Vec<(&'a str, ValueExtent)>,
    pub work: u64,
    /// The size of all values that the interpreter creates.
    pub allocated: u64,
}

impl<'a> CostEstimate<'a> {
    /// Adds the cost of a node, and returns the bounds of its result.
    pub(super) fn visit(&mut self, node: &'a IdedExpr) -> ValueExtent {
        self.add_work(STEP);
        if let Some(value) = self.resolve_path(node) {
            return self.measure(value);
        }

        match &node.expr {
            // `select.test` marks `has(a.b)`, whose result is a boolean.
            Expr::Select(select) if select.test && self.resolve_path(&select.operand).is_some() => {
                ValueExtent::SMALL
            }
            Expr::Select(select) => self.visit(&select.operand),
            // A name that is not found is a type or a loop's accumulator. The accumulator is not
            // copied, so it counts as nothing.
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
                let parts = self.visit_operands(node);
                self.allocate(ValueExtent::collection(parts.into_iter()))
            }
            Expr::Call(call) => {
                let combined = self
                    .visit_operands(node)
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
                self.add_work(name.len() as u64);
                is_event(node).then_some(self.event)
            }
            Expr::Select(select) => {
                self.add_work(STEP * (1 + self.variables.len() as u64) + select.field.len() as u64);
                let object = self.resolve_path(&select.operand)?;
                if select.test {
                    None
                } else {
                    Some(&object[&select.field])
                }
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
                self.add_work(STEP);
                if let LiteralValue::String(name) = index {
                    self.add_work(name.inner().len() as u64);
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

    fn visit_operands(&mut self, node: &'a IdedExpr) -> Vec<ValueExtent> {
        let extents: Vec<_> = operands(node)
            .into_iter()
            .map(|operand| self.visit(operand))
            .collect();
        for extent in &extents {
            self.add_work(extent.size);
        }
        extents
    }

    fn allocate(&mut self, value: ValueExtent) -> ValueExtent {
        self.allocated = self.allocated.saturating_add(value.size);
        value
    }

    fn add_work(&mut self, work: u64) {
        self.work = self.work.saturating_add(work);
    }
}
