//! Settings as files for other brokers have them, and the scopes of topics.

use super::*;

const SHOP: ComponentUser<'static> = ComponentUser {
    app_id: "shop",
    namespace: "prod",
    pod_name: "",
    uuid: "u1",
};

fn read(settings: &[(&str, &str)]) -> Result<PubsubComponent, Error> {
    let settings: Vec<_> = settings
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    PubsubComponent::read("bus", "pubsub.redis", "v1", &settings, SHOP)
}

#[test]
fn scopes_allow_a_topic_only_if_all_of_their_rules_do() {
    for (settings, expected) in [
        (vec![], "a b"),
        (vec![("allowedTopics", "a, c")], "a"),
        (vec![("ProtectedTopics", "a")], "b"),
        (
            vec![("protectedTopics", "a"), ("publishingScopes", "other=a")],
            "b",
        ),
        (
            vec![("protectedTopics", "a"), ("publishingScopes", "shop=a")],
            "a",
        ),
        (vec![("publishingScopes", "other=a; shop = b ;")], "b"),
        (vec![("publishingScopes", "shop=a;shop=b")], "a b"),
        (vec![("publishingScopes", "shop=")], ""),
        (vec![("publishingScopes", "Shop=;shop=A")], ""),
        (vec![("publishingScopes", "{appID}=a")], "a"),
        (
            vec![("allowedTopics", "a"), ("publishingScopes", "shop=b")],
            "",
        ),
        (vec![("subscriptionScopes", "shop=")], "a b"),
    ] {
        let component = read(&settings).unwrap();
        let allowed: Vec<_> = ["a", "b"]
            .into_iter()
            .filter(|topic| component.may_publish(topic))
            .collect();
        assert_eq!(allowed.join(" "), expected, "{settings:?}");
    }
    let reader = read(&[
        ("subscriptionScopes", "shop=a"),
        ("publishingScopes", "shop=b"),
    ])
    .unwrap();
    assert!(reader.may_subscribe("a") && !reader.may_subscribe("b"));
}

#[test]
fn a_star_is_refused_if_it_covers_a_protected_topic_that_the_app_may_not_read() {
    for (scopes, expected) in [
        ("audit=secret", "o*"),
        ("shop=s*,o*", "o*"),
        ("shop=s*,secret", "s*"),
    ] {
        let component = read(&[
            ("protectedTopics", "secret"),
            ("subscriptionScopes", scopes),
        ])
        .unwrap();
        let allowed: Vec<_> = ["*", "s*", "o*"]
            .into_iter()
            .filter(|topic| component.may_subscribe(topic))
            .collect();
        assert_eq!(allowed.join(" "), expected, "{scopes}");
    }
}

#[test]
fn settings_have_the_names_of_other_brokers() {
    let component = read(&[
        ("redisHost", "localhost"),
        ("prefetchCount", "7"),
        ("maxDeliveryCount", "3"),
        ("redeliverInterval", "250"),
        ("processingTimeout", "0"),
        ("maxLenApprox", "100"),
        ("streamTTL", "1h"),
        ("maxBytes", "1Mi"),
        ("initialPosition", "now"),
        ("order", "None"),
        ("retention", "0s"),
    ]);
    let component = component.unwrap();
    let expected = BrokerSettings {
        concurrency: Some(7),
        max_attempts: Some(3),
        first_retry: Some(Duration::from_millis(250)),
        processing_timeout: None,
        start: Some(GroupStart::Now),
        retention: Some(Duration::ZERO),
        max_events: Some(100),
        max_bytes: Some(1 << 20),
        max_age: Some(Duration::from_secs(3_600)),
        drops_oldest: true,
        is_spread: true,
    };
    assert_eq!(component.settings, expected);
    assert_eq!(component.ignored, ["redisHost"]);
    assert!(!read(&[("maxEvents", "100")]).unwrap().settings.drops_oldest);
    assert_eq!(
        read(&[("concurrency", "single")])
            .unwrap()
            .settings
            .concurrency,
        Some(1)
    );
}

#[test]
fn offsets_have_the_names_and_words_of_other_brokers() {
    for (settings, start) in [
        (vec![("initialOffset", "Oldest")], GroupStart::Oldest),
        (vec![("initialOffset", "newest")], GroupStart::Now),
        (
            vec![("deliverPolicy", "time"), ("startTime", "9")],
            GroupStart::At(9),
        ),
        (
            vec![("deliverPolicy", "sequence"), ("startSequence", "1")],
            GroupStart::Oldest,
        ),
        (
            vec![("fromWhere", "CONSUME_FROM_LAST_OFFSET")],
            GroupStart::Now,
        ),
    ] {
        assert_eq!(
            read(&settings).unwrap().settings.start,
            Some(start),
            "{settings:?}"
        );
    }
}

#[test]
fn a_known_setting_that_cannot_be_read_refuses_the_component() {
    for setting in [
        ("concurrency", "many"),
        ("maxAge", "-1s"),
        ("whenFull", "drop"),
        ("retention", "24"),
        ("deliverPolicy", "last"),
        ("deliverPolicy", "time"),
        ("startSequence", "7"),
        ("publishingScopes", "shop"),
        ("publishingScopes", "other=a,shop=b"),
        ("subscriptionScopes", "other,shop=b"),
    ] {
        assert!(
            matches!(read(&[setting]), Err(Error::Setting { name, .. }) if name == setting.0),
            "{setting:?}"
        );
    }
    assert_eq!(read(&[("consumerID", "{podName}")]), Err(Error::NoPodName));
    assert_eq!(
        read(&[("consumerID", "a\0b")]),
        Err(Error::Name("consumer group"))
    );
}

#[test]
fn the_group_is_the_app_unless_a_setting_names_one() {
    for (value, group, topic) in [
        (" ", "shop", "t"),
        ("{appID}-{uuid}", "shop-u1", "t"),
        ("{namespace}", "prod.shop", "prodt"),
    ] {
        let component = read(&[("consumerID", value)]).unwrap();
        assert_eq!(
            (
                component.group.as_str(),
                component.stored_topic("t").as_str()
            ),
            (group, topic)
        );
    }
}
