//! Expressions as users write them, and as a publisher would misuse them.

use serde_json::json;

use super::*;

const TOO_COSTLY: Result<bool, Error> = Err(Error::OverBudget(OverBudget::Steps));

fn event(data: Value) -> ReceivedEvent {
    ReceivedEvent::read(
        json!({"type": "order", "subject": "cart-7", "data": data})
            .to_string()
            .into(),
    )
    .unwrap()
}

fn is_true(text: &str, event: &ReceivedEvent) -> Result<bool, Error> {
    compile(text)?.is_true(&mut EventScope::new(
        event,
        &WorkBudget::new(EVENT_STEPS, None),
    ))
}

fn compile(text: &str) -> Result<EventExpression, Error> {
    EventExpression::compile(text, &WorkBudget::default())
}

#[test]
fn conditions_read_the_envelope_and_its_data() {
    let order = event(
        json!({"amount": 10_001, "urgent": true, "items": [{"sku": "a"}, {"sku": "cart-7"}]}),
    );
    for (text, expected) in [
        ("event.type == \"order\"", Ok(true)),
        ("event.type == 'refund'", Ok(false)),
        ("event['type'] in ['order', 'refund']", Ok(true)),
        (
            "event.data.amount > 10000 && int(event.data.amount) > 10000 && event.data.amount * \
             0.5 > 1.0",
            Ok(true),
        ),
        (
            "has(event.data.urgent) && event.data.urgent == true",
            Ok(true),
        ),
        ("has(event.source) || has(event.data.other)", Ok(false)),
        (
            "event.subject.startsWith('cart') && event.subject.matches('-[0-9]+$')",
            Ok(true),
        ),
        (
            "event.data.items.exists(item, item.sku == event.subject)",
            Ok(true),
        ),
        (
            "size(event.data.items.filter(item, item.sku != 'a')) == 1",
            Ok(true),
        ),
        ("event.data.other == 1", Err(Error::NoSuchField)),
        ("event.type > 1", Err(Error::Failed)),
        ("event.type", Err(Error::WrongType("a boolean"))),
    ] {
        assert_eq!(is_true(text, &order), expected, "{text}");
    }
}

#[test]
fn an_id_is_a_string_or_a_number_with_all_its_digits() {
    let id = |data: Value| {
        compile("event.data")
            .unwrap()
            .evaluate_to_string(&mut EventScope::new(&event(data), &WorkBudget::default()))
            .ok()
    };
    for data in [
        json!(42),
        json!(-9_007_199_254_740_993_i64),
        json!(u64::MAX),
    ] {
        assert_eq!(id(data.clone()), Some(data.to_string()));
    }
    assert_eq!(id(json!("a")).as_deref(), Some("a"));
    assert_eq!(
        [id(json!(null)), id(json!([1])), id(json!(1e30))],
        [None, None, None]
    );
}

#[test]
fn a_mistake_is_found_before_the_first_event() {
    let deep = format!("{}true{}", "(".repeat(100), ")".repeat(100));
    let long = format!("event.type == '{}'", "a".repeat(MAX_EXPRESSION_BYTES));
    for text in [
        "event.type ==",
        "evnet.type == 'a'",
        "event.type.lower() == 'a'",
        "event.type.matches(event.subject)",
        ".matches(event.type, event.subject)",
        "event.type.matches('(')",
        r"event.type.matches(r'(\pL{100}){100}')",
        &format!("event{}", ".a".repeat(100)),
        "event.data.exists(event, true)",
        "Order{id: 1} == event",
        deep.as_str(),
        long.as_str(),
    ] {
        assert!(matches!(compile(text), Err(Error::Invalid(_))), "{text}");
    }
}

#[test]
fn an_event_cannot_make_an_expression_run_for_long() {
    let (short, long) = (event(json!(vec![1; 10])), event(json!(vec![1; 1_000])));
    let pairs = "event.data.all(a, event.data.all(b, a == b))";
    assert_eq!(
        (is_true(pairs, &short), is_true(pairs, &long)),
        (Ok(true), TOO_COSTLY)
    );
    assert_eq!(is_true("event.data.all(a, a == 1)", &long), Ok(true));
    let doubling = format!(
        "size([event.subject]{}) == 1",
        ".map(a, a + a + a + a)".repeat(12)
    );
    assert_eq!(is_true(&doubling, &short), TOO_COSTLY);
}

#[test]
fn patterns_have_the_classes_of_re2() {
    for (pattern, text, matches) in [
        (r"^\w+\s\d$", "a_1 2", true),
        (r"\w", "é", false),
        (r"^[\w-]+$", "a-b", true),
        (r"^\W\S\D$", "ééé", true),
        (r"\ba\B", "éab", true),
        (r"^\\w$", r"\w", true),
        (r"(?i)^\p{L}+É$", "café", true),
    ] {
        assert_eq!(
            is_true(
                &format!("matches(event.data, r'{pattern}')"),
                &event(json!(text))
            ),
            Ok(matches),
            "{pattern}"
        );
    }
    assert_eq!(
        is_true("event.data.matches('1')", &event(json!(1))),
        Err(Error::Failed)
    );
}

#[test]
fn a_match_costs_the_length_of_its_text_times_the_size_of_its_pattern() {
    let items = event(json!(vec!["x".repeat(64); 1_000]));
    assert_eq!(
        is_true(r"event.data.all(i, i.matches(r'^\w{1,64}$'))", &items),
        Ok(true)
    );
    let long = event(json!("ab".repeat(200_000)));
    assert_eq!(is_true("event.data.matches('^[ab]+$')", &long), Ok(true));
    assert_eq!(
        is_true("event.data.matches('a[ab]{999}c') || true", &long),
        TOO_COSTLY
    );
}

#[test]
fn the_expressions_of_an_event_share_its_tree_and_its_budget() {
    let order = event(json!({"kind": "a", "items": vec![1; 100_000]}));
    let runs = |text: &str| {
        let budget = WorkBudget::new(EVENT_STEPS, None);
        let mut scope = EventScope::new(&order, &budget);
        let rule = compile(text).unwrap();
        (0..256)
            .take_while(|_| rule.is_true(&mut scope).is_ok())
            .count()
    };
    assert_eq!(
        runs("has(event.data.items) && event.data['kind'] == 'b'"),
        256
    );
    assert!((1..50).contains(&runs("2 in event.data.items")));
}
