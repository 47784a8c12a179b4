//! The variables, types and functions that a CEL expression may name, and the check of its syntax
//! tree against them. Only functions whose cost the module `cost` can estimate are allowed.

use std::collections::BTreeSet;

use cel::IdedExpr;
use cel::common::ast::{CallExpr, EntryExpr, Expr, operators};

pub(super) const VARIABLE: &str = "event";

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
pub(super) const LARGE_FUNCTIONS: [&str; 6] = [
    "bytes",
    "dyn",
    "string",
    operators::ADD,
    operators::CONDITIONAL,
    operators::INDEX,
];

/// Refuses unknown names, and collects the `fields` of the envelope that are used. `fields` becomes
/// `None` if the envelope is used as a whole. `variables` are those of the loops around the node.
pub(super) fn check_names(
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
    // The library reads `.name` as `name`, so a dot must not make a function pass as an operator.
    let is_operator = !name
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '.'));
    if !is_operator && !SMALL_FUNCTIONS.contains(&name) && !LARGE_FUNCTIONS.contains(&name) {
        return Err(format!("the function {name} is not supported"));
    }
    Ok(())
}

pub(super) fn is_event(node: &IdedExpr) -> bool {
    matches!(&node.expr, Expr::Ident(name) if name == VARIABLE)
}

/// Returns the direct children of a node, or none for a loop.
pub(super) fn operands(node: &IdedExpr) -> Vec<&IdedExpr> {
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
