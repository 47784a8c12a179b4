//! The expression that says when a circuit breaker opens.
//!
//! It is written in CEL, the Common Expression Language (cel-spec, "Language Definition"). The
//! `cel` crate parses and runs it, but has no type checker. So this module allows only what such
//! conditions need: the five counts, numbers, `true` and `false`, arithmetic, comparisons, `&&`,
//! `||`, `!`, `?:`, `double()` and `int()`. Everything else is an error when the policy is read,
//! and never later. Unlike in CEL, arithmetic may mix whole and real numbers.
//!
//! *Invariants.* An expression has a limited length and depth, and no loop. Its value is true or
//! false, or it has none, as after a division of whole numbers by zero. Then the breaker does not
//! open.

use std::sync::{Arc, LazyLock};

use callboard_policy::resiliency::breaker::{BreakerCounts, TripCondition};
use cel::common::ast::operators::{
    ADD, CONDITIONAL, DIVIDE, EQUALS, GREATER, GREATER_EQUALS, LESS, LESS_EQUALS, LOGICAL_AND,
    LOGICAL_NOT, LOGICAL_OR, MODULO, MULTIPLY, NEGATE, NOT_EQUALS, SUBSTRACT,
};
use cel::common::ast::{CallExpr, Expr, LiteralValue};
use cel::parser::Parser;
use cel::{Context, Env, IdedExpr, Value};
use regex::Regex;

/// The maximum length of an expression, in bytes.
const MAX_LENGTH: usize = 1_024;
/// The maximum nesting of parentheses or operators.
const MAX_DEPTH: u16 = 32;

/// The standard functions. They have no state.
static FUNCTIONS: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));
/// A decimal point without a digit after it.
static BARE_POINT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"([0-9]\.)([^0-9]|$)").expect("a valid pattern"));

type TripCount = fn(&BreakerCounts) -> u32;

/// The counts that an expression may use.
const COUNTS: [(&str, TripCount); 5] = [
    ("requests", |counts| counts.requests),
    ("totalSuccesses", |counts| counts.total_successes),
    ("totalFailures", |counts| counts.total_failures),
    ("consecutiveSuccesses", |counts| {
        counts.consecutive_successes
    }),
    ("consecutiveFailures", |counts| counts.consecutive_failures),
];

/// Why an expression is refused, with its first 80 characters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("trip {text:?}: {why}")]
pub struct Error {
    text: String,
    why: String,
}

/// The kind of an expression's value, which does not depend on the counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ValueKind {
    Bool,
    Int,
    Double,
}

/// Compiles an expression such as `consecutiveFailures > 5`.
///
/// # Errors
///
/// The text is too long or too deep, is outside this part of CEL, or its value is not true or
/// false.
pub fn compile(text: &str) -> Result<TripCondition, Error> {
    let failed = |why: String| Error {
        text: text.chars().take(80).collect(),
        why,
    };
    if text.len() > MAX_LENGTH {
        return Err(failed(format!("it is longer than {MAX_LENGTH} bytes")));
    }

    let mut tree =
        parse(text).or_else(|why| parse(&to_strict_syntax(text)).map_err(|_| failed(why)))?;
    if type_check(&mut tree).map_err(failed)? != ValueKind::Bool {
        return Err(failed(
            "its value is a number, not true or false".to_owned(),
        ));
    }

    Ok(TripCondition::new(text, move |counts| {
        evaluate(&tree, counts)
    }))
}

fn parse(text: &str) -> Result<IdedExpr, String> {
    Parser::new()
        .max_recursion_depth(MAX_DEPTH)
        .parse(text)
        .map_err(|failure| {
            let message = failure
                .errors
                .into_iter()
                .next()
                .map(|first| first.msg)
                .unwrap_or_default();
            format!("it is not CEL with at most {MAX_DEPTH} levels: {message}")
        })
}

/// Rewrites two forms that the grammar of CEL lacks: `5.` becomes `5.0`, and the middle of
/// `a ? b ? c : d : e` gets parentheses.
fn to_strict_syntax(text: &str) -> String {
    BARE_POINT
        .replace_all(text, "${1}0${2}")
        .replace('?', "?(")
        .replace(':', "):")
}

fn evaluate(tree: &IdedExpr, counts: &BreakerCounts) -> bool {
    let mut context = Context::with_env(FUNCTIONS.clone());
    for (name, count) in COUNTS {
        context.add_variable_from_value(name, Value::Int(count(counts).into()));
    }

    let value = context.resolve(tree);
    debug_assert!(
        matches!(value, Ok(Value::Bool(_)) | Err(_)),
        "{tree:?} was read as a truth"
    );
    matches!(value, Ok(Value::Bool(true)))
}

/// Checks names and types. It adds `double()` where arithmetic mixes whole and real numbers.
fn type_check(node: &mut IdedExpr) -> Result<ValueKind, String> {
    match &mut node.expr {
        Expr::Literal(LiteralValue::Boolean(_)) => Ok(ValueKind::Bool),
        Expr::Literal(LiteralValue::Int(_)) => Ok(ValueKind::Int),
        Expr::Literal(LiteralValue::Double(_)) => Ok(ValueKind::Double),
        Expr::Ident(name) => {
            let known = COUNTS.map(|(name, _)| name);
            if !known.contains(&name.as_str()) {
                return Err(format!(
                    "{name:?} is not known; there are {}",
                    known.join(", ")
                ));
            }
            Ok(ValueKind::Int)
        }
        Expr::Call(call) if call.target.is_none() => type_check_call(call),
        Expr::Call(_)
        | Expr::Comprehension(_)
        | Expr::List(_)
        | Expr::Literal(_)
        | Expr::Map(_)
        | Expr::Select(_)
        | Expr::Struct(_)
        | Expr::Unspecified => Err("its values must be counts, numbers, true or false".to_owned()),
    }
}

fn type_check_call(call: &mut CallExpr) -> Result<ValueKind, String> {
    use ValueKind::{Bool, Double, Int};

    let kinds = call
        .args
        .iter_mut()
        .map(type_check)
        .collect::<Result<Vec<_>, _>>()?;
    let operator = call.func_name.trim_matches('_');

    match (call.func_name.as_str(), kinds.as_slice()) {
        (LOGICAL_NOT, [Bool]) | (LOGICAL_OR | LOGICAL_AND | EQUALS | NOT_EQUALS, [Bool, Bool]) => {
            Ok(Bool)
        }
        (LOGICAL_NOT, _) => Err("! needs true or false, not a number".to_owned()),
        (LOGICAL_OR | LOGICAL_AND, _) => {
            Err(format!("{operator} needs true or false on both sides"))
        }
        (CONDITIONAL, [Bool, then_kind, else_kind]) if then_kind == else_kind => Ok(*then_kind),
        (CONDITIONAL, [Bool, ..]) => {
            Err("the values before and after : are of two kinds".to_owned())
        }
        (CONDITIONAL, _) => Err("there is no condition before ?".to_owned()),
        (NEGATE | "int" | "double", [Bool]) => {
            Err("a number is needed, not true or false".to_owned())
        }
        (NEGATE, [kind]) => Ok(*kind),
        ("int", [_]) | (ADD | SUBSTRACT | MULTIPLY | DIVIDE | MODULO, [Int, Int]) => Ok(Int),
        ("double", [_]) => Ok(Double),
        (_, [Bool, _] | [_, Bool]) => Err(format!("{operator} needs numbers on both sides")),
        (EQUALS | NOT_EQUALS | LESS | LESS_EQUALS | GREATER | GREATER_EQUALS, _) => Ok(Bool),
        (MODULO, _) => Err("% needs whole numbers".to_owned()),
        (ADD | SUBSTRACT | MULTIPLY | DIVIDE, _) => {
            if let Some(int_index) = kinds.iter().position(|kind| *kind == Int) {
                let args = vec![std::mem::take(&mut call.args[int_index])];
                call.args[int_index].expr = Expr::Call(CallExpr {
                    func_name: "double".to_owned(),
                    target: None,
                    args,
                });
            }
            Ok(Double)
        }
        (_, _) => Err(format!(
            "{operator:?} is not known; the functions are int(x) and double(x)"
        )),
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
            (
                "requests != 10 ? false : consecutiveSuccesses == 0 ? true : false",
                true,
            ),
            ("-requests < -9 && int(2.9) == 2", true),
            (
                "totalFailures > requests * 0.5 && 0.5 + requests > 10",
                true,
            ),
            (
                "requests > 9. ? totalFailures > 5 ? true : false : false",
                true,
            ),
            ("true == (requests > 1)", true),
        ] {
            assert_eq!(
                compile(text)
                    .unwrap_or_else(|error| panic!("{error}"))
                    .holds(&SEEN),
                holds,
                "{text}"
            );
        }
        let default = TripCondition::default();
        assert!(!default.holds(&BreakerCounts {
            consecutive_failures: 5,
            ..SEEN
        }));
        assert!(default.holds(&BreakerCounts {
            consecutive_failures: 6,
            ..SEEN
        }));
    }

    #[test]
    fn an_invalid_expression_is_an_error_when_it_is_read() {
        let deep = "(".repeat(50) + "true" + &")".repeat(50);
        for (text, why) in [
            ("", "is not CEL"),
            ("consecutiveFailures", "a number, not true or false"),
            ("failures > 3", "\"failures\" is not known"),
            ("requests > ", "is not CEL"),
            ("requests > 3)", "is not CEL"),
            ("(requests > 3", "is not CEL"),
            ("requests > 1x", "is not CEL"),
            ("requests > 3 && 1", "needs true or false"),
            ("requests && true", "needs true or false"),
            ("true > false", "needs numbers"),
            ("requests == true", "needs numbers"),
            ("true ? 1 : true", "are of two kinds"),
            ("!requests", "! needs true or false"),
            ("requests ? true : false", "no condition"),
            ("1.5 % 2 == 1", "% needs whole numbers"),
            ("[1].all(x, x < requests)", "must be counts, numbers"),
            ("size(requests) > 1", "the functions are"),
            (&deep, "at most 32 levels"),
            (&"1+".repeat(600), "longer than"),
        ] {
            let error = compile(text).expect_err(text).to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn a_division_by_zero_does_not_open_the_breaker() {
        let trip = compile("totalFailures / consecutiveSuccesses > 0 || requests > 100").unwrap();
        assert!(!trip.holds(&SEEN));
        assert!(trip.holds(&BreakerCounts {
            requests: 101,
            ..SEEN
        }));
        assert!(trip.holds(&BreakerCounts {
            consecutive_successes: 1,
            ..SEEN
        }));
    }

    #[test]
    fn no_text_makes_it_panic() {
        let words = [
            "requests", "(", ")", "&&", "||", "!", "-", "?", ":", "1", "0", "2.5", "/", "%", "*",
            ">", "==", "int", "é",
        ];
        let mut seed = 1_u64;
        for _ in 0..50_000 {
            let mut text = String::new();
            for _ in 0..7 {
                seed = seed
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                text.push_str(words[(seed >> 33) as usize % words.len()]);
            }
            if let Ok(trip) = compile(&text) {
                trip.holds(&BreakerCounts::default());
                trip.holds(&BreakerCounts {
                    requests: u32::MAX,
                    ..SEEN
                });
            }
        }
    }
}
