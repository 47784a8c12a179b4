//! Tests of conditions.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::testing::work::budget;
use crate::variable::VariableNames;
use crate::variable::context::{FlowClock, FlowFacts};

struct NoClock;

impl FlowClock for NoClock {
    fn now(&self) -> i64 {
        0
    }

    fn random(&self) -> u128 {
        0
    }
}

fn holds_with(text: &str, precedence: ConditionPrecedence, values: &[(&str, FlowValue)]) -> bool {
    let mut names = VariableNames::default();
    let parsed =
        parse(text, precedence, &mut names).unwrap_or_else(|error| panic!("{text}: {error}"));
    let values: Vec<_> = values
        .iter()
        .map(|(name, value)| (names.id(name), value.clone()))
        .collect();
    let mut state = FlowState::new(
        Arc::new(names),
        FlowFacts::default(),
        Arc::new(NoClock),
        budget(),
        false,
    );
    values
        .into_iter()
        .for_each(|(variable, value)| state.set(variable, value));
    parsed.condition.holds(&state).unwrap()
}

fn holds(text: &str) -> bool {
    let values = [
        ("path", FlowValue::from("/pets/123")),
        ("verb", "GET".into()),
        ("code", 404.into()),
        ("yes", true.into()),
        ("no", false.into()),
        ("ratelimit.Q-LLM-Failover.failed", false.into()),
    ];
    holds_with(text, ConditionPrecedence::OrFirst, &values)
}

#[test]
fn operators_have_signs_and_words() {
    for (text, expected) in [
        (r#"(path MatchesPath "/pets/*") and (verb = "GET")"#, true),
        (r#"path ~/ "/pets/**""#, true),
        (r#"path ~/ "/pets""#, false),
        (r#"path MatchesPath "/pets/{id}""#, true),
        (r#"path MatchesPath "/*""#, false),
        (r#"path Matches "/p*3""#, true),
        (r#"path JavaRegex "/pets""#, false),
        (r#"path ~~ "/pets/\d+""#, true),
        (r#"path =| "/pets""#, true),
        (r#"verb := "get" && verb != "get""#, true),
        (r#"code = "404""#, true),
        ("code Equals 404", true),
        ("code GreaterThan 399 Or code = 200", true),
        ("code >= 405", false),
        ("code > 4.04d", true),
        ("yes", true),
        ("no", false),
        ("!no and not no", true),
        (r#"verb not Matches "G*""#, false),
        ("ratelimit.Q-LLM-Failover.failed=false", true),
        ("missing is null", true),
        ("verb isnot null", true),
        ("verb is not null", true),
        ("NOT((yes) OR (no))", false),
        ("'verb' = \"GET\"", true),
        ("verb = GET and verb != PUT", true),
        ("(verb = PUT)", false),
        ("GET = POST", false),
        ("path MatchesPath /*/123 and path=/pets/123", true),
        ("(path ~/ /**) and (path Matches /p*)", true),
        ("(path ~/ /*/x/**) or kind = text/xml", false),
        ("missing = OTHER-NAME", true),
        ("(yes) and (verb = GET", true),
        ("(yes and (verb = PUT)", false),
        (r#"path ~~ "/(?!pets).*""#, false),
        (r#"path ~~ "/(?=pets).*""#, true),
    ] {
        assert_eq!(holds(text), expected, "{text}");
    }
}

#[test]
fn a_star_also_matches_no_text_and_can_be_escaped() {
    let with = |text: &str, value: &str| {
        holds_with(text, ConditionPrecedence::OrFirst, &[("p", value.into())])
    };
    for (text, value, expected) in [
        (r#"p MatchesPath """#, "", true),
        (r#"p MatchesPath """#, "/", true),
        (r#"p MatchesPath """#, "/a", false),
        (r#"p MatchesPath "/animals/*""#, "/animals/", true),
        (r#"p MatchesPath "/animals/*""#, "/animals", false),
        (r#"p Matches "/c%*at""#, "/c*at", true),
        (r#"p Matches "/c%*at""#, "/cxat", false),
        (r#"p Matches "100%""#, "100%", true),
    ] {
        assert_eq!(with(text, value), expected, "{text} {value:?}");
    }
}

#[test]
fn null_compares_as_published() {
    for (sign, both, left, right) in [
        ("=", true, false, false),
        (":=", true, false, false),
        ("!=", false, true, true),
        (">", false, true, false),
        (">=", true, false, true),
        ("<", false, true, false),
        ("<=", true, false, true),
        ("=|", false, false, false),
        ("~", false, false, false),
        ("~~", false, false, false),
        ("~/", false, false, false),
    ] {
        assert_eq!(
            holds(&format!("missing {sign} other")),
            both,
            "null {sign} null"
        );
        assert_eq!(
            holds(&format!("missing {sign} verb")),
            left,
            "null {sign} verb"
        );
        assert_eq!(
            holds(&format!("verb {sign} missing")),
            right,
            "verb {sign} null"
        );
    }
}

#[test]
fn or_binds_more_tightly_unless_java_is_chosen() {
    let text = "no and yes or yes";
    assert!(!holds_with(
        text,
        ConditionPrecedence::OrFirst,
        &[("yes", true.into())]
    ));
    assert!(holds_with(
        text,
        ConditionPrecedence::Java,
        &[("yes", true.into())]
    ));
    let is_mixed = |text| {
        parse(
            text,
            ConditionPrecedence::OrFirst,
            &mut VariableNames::default(),
        )
        .unwrap()
        .is_mixed
    };
    assert!(is_mixed(text) && is_mixed("a or b and c"));
    assert!(!is_mixed("a and (b or c)") && !is_mixed("a or b or c"));
}

#[test]
fn what_is_no_condition_is_refused() {
    for text in [
        "",
        "a =",
        "= 1",
        "(a b",
        "a)",
        "a b",
        "a && ",
        "a ~~ \"(\"",
        "\"open",
        "a # b",
        "a not",
        &"(".repeat(9_999),
    ] {
        assert!(
            parse(
                text,
                ConditionPrecedence::Java,
                &mut VariableNames::default()
            )
            .is_err(),
            "{text}"
        );
    }
}

proptest! {
    #[test]
    fn any_text_is_read_without_a_panic(text in "[a-c.()!=<>~/|&\"' 0-9*{}ü-]{0,40}") {
        let mut names = VariableNames::default();
        if let Ok(parsed) = parse(&text, ConditionPrecedence::OrFirst, &mut names) {
            let state = FlowState::new(Arc::new(names), FlowFacts::default(), Arc::new(NoClock), budget(), false);
            parsed.condition.holds(&state).unwrap();
        }
    }
}
