//! Black and white rules against one consumer.

use super::*;

/// Whether a consumer with a tag may use a provider that has these rules.
fn admits(rules: &[(&str, &str, &str)]) -> bool {
    let text = |value: &str| value.to_owned();
    let rule = |(rule_type, attribute, pattern): &(&str, &str, &str)| AccessRule {
        rule_type: text(rule_type),
        attribute: text(attribute),
        pattern: text(pattern),
        ..AccessRule::default()
    };
    let consumer = MicroService {
        service_name: text("shop-web"),
        version: text("1.0.0"),
        ..MicroService::default()
    };
    let tags = BTreeMap::from([(text("123"), text("aaa"))]);
    rules_admit(
        &rules.iter().map(rule).collect::<Vec<_>>(),
        &consumer,
        &tags,
        &WorkBudget::default(),
    )
    .unwrap()
}

#[test]
fn rules_look_at_the_consumer() {
    for (attribute, pattern, matches) in [
        ("ServiceName", "shop-web", true),
        ("ServiceName", "^shop", true),
        ("ServiceName", "web", true),
        ("ServiceName", "^web", false),
        ("serviceName", "s[a-i]op", true),
        ("Version", "2.0.0", false),
        ("tag_123", "aaa", true),
        ("tag_123", "b", false),
        ("tag_other", ".*", false),
        ("Unknown", ".*", false),
        ("ServiceName", "(", false),
        ("ServiceName", "((s{0,100}){0,100}){0,100}", false),
    ] {
        assert_eq!(
            admits(&[("WHITE", attribute, pattern)]),
            matches,
            "{attribute} {pattern}"
        );
        assert_eq!(
            admits(&[("BLACK", attribute, pattern)]),
            !matches,
            "{attribute} {pattern}"
        );
    }
}

#[test]
fn one_white_rule_is_enough_and_no_black_one_may_match() {
    let (matching, other) = ("shop-web", "bank");
    assert!(admits(&[
        ("WHITE", "ServiceName", other),
        ("WHITE", "ServiceName", matching)
    ]));
    assert!(!admits(&[
        ("BLACK", "ServiceName", other),
        ("BLACK", "ServiceName", matching)
    ]));
}
