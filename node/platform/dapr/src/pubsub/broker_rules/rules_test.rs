//! The effects of the table, from a Component to its events and subscriptions, and the page that
//! shows it.

use std::sync::Arc;
use std::time::Duration;

use callboard_types::Timestamp;
use callboard_util::work::WorkBudget;

use super::table::{BrokerRule, PUBLISH, SETTINGS, SUBSCRIBE};
use crate::pubsub::broker_kind::BrokerKind;
use crate::pubsub::component::{self, ComponentUser, PubsubComponent};
use crate::pubsub::envelope::{self, EventMetadata, EventOrigin};
use crate::pubsub::subscription::{SubscriptionKind, SubscriptionSpec, TopicSubscription};

/// Reads `a=1&b=2`.
fn pairs(text: &str) -> EventMetadata {
    let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Reads `type?settings`.
fn read(file: &str) -> Result<PubsubComponent, component::Error> {
    let (kind, settings) = file.split_once('?').unwrap_or((file, ""));
    let settings: Vec<_> = pairs(settings).into_iter().collect();
    let user = ComponentUser {
        app_id: "shop",
        ..ComponentUser::default()
    };
    PubsubComponent::read("bus", &format!("pubsub.{kind}"), "v1", &settings, user)
}

fn origin(component: &PubsubComponent) -> EventOrigin<'_> {
    let now = Timestamp::from_secs(60);
    EventOrigin {
        app_id: "shop",
        pubsub: "bus",
        rules: &component.rules,
        topic: "t",
        traceparent: "",
        tracestate: "",
        baggage: "",
        now,
    }
}

fn subscription(topic: &str, metadata: &str) -> TopicSubscription {
    let spec = SubscriptionSpec {
        pubsub: "bus".to_owned(),
        topic: topic.to_owned(),
        default_path: Some("/".to_owned()),
        metadata: pairs(metadata),
        ..SubscriptionSpec::default()
    };
    spec.compile(SubscriptionKind::Programmatic, &WorkBudget::default())
        .unwrap()
}

fn table_of<E>(rules: &[BrokerRule<E>]) -> String {
    let line = |rule: &BrokerRule<E>| {
        let broker = match rule.brokers {
            [] => "all".to_owned(),
            [BrokerKind::RabbitMq] => "RabbitMQ".to_owned(),
            [BrokerKind::ServiceBusTopics, BrokerKind::ServiceBusQueues] => {
                "Service Bus".to_owned()
            }
            [BrokerKind::Mqtt] => "MQTT".to_owned(),
            [BrokerKind::SnsSqs] => "SNS/SQS".to_owned(),
            [BrokerKind::GooglePubSub] => "Google".to_owned(),
            [BrokerKind::Other] => "others, as Pulsar".to_owned(),
            [one] => format!("{one:?}"),
            several => format!("{several:?}"),
        };
        format!(
            "| {broker} | `{}` | {} |\n",
            rule.names.join("`, `"),
            rule.meaning
        )
    };
    format!(
        "|---|---|---|\n{}\n",
        rules.iter().map(line).collect::<Vec<_>>().concat()
    )
}

#[test]
fn the_page_has_exactly_the_lines_of_the_table() {
    let page = include_str!("../../../../../../deploy/docs/reference/brokers.md");
    for table in [table_of(SETTINGS), table_of(PUBLISH), table_of(SUBSCRIBE)] {
        assert!(page.contains(&table), "the page must have:\n{table}");
    }
}

#[test]
fn a_setting_of_a_broker_does_what_our_own_does() {
    for (theirs, ours) in [
        ("redis?redeliverInterval=0", "maxDeliveryCount=1"),
        ("redis?processingTimeout=0s", "maxDeliveryCount=1"),
        (
            "redis?redeliverInterval=0&processingTimeout=5s",
            "maxDeliveryCount=1",
        ),
        (
            "redis?processingTimeout=0&maxDeliveryCount=3",
            "maxDeliveryCount=3",
        ),
        ("redis?processingTimeout=5s", "processingTimeout=5s"),
        ("callboard?processingTimeout=0", ""),
        (
            "rabbitmq?autoAck=true&maxLen=5",
            "maxDeliveryCount=1&maxLenApprox=5",
        ),
        (
            "rabbitmq?requeueInFailure=false&maxLenBytes=9&whenFull=refuse",
            "maxDeliveryCount=1&maxBytes=9",
        ),
        (
            "rabbitmq?autoAck=false&requeueInFailure=true&maxLen=0&concurrencyMode=parallel",
            "",
        ),
        (
            "azure.servicebus?maxConcurrentHandlers=3&handlerTimeoutInSec=2",
            "concurrency=3&processingTimeout=2s",
        ),
        (
            "azure.servicebus.queues?consumerID=own&defaultMessageTimeToLiveInSec=9",
            "consumerID=@queue&maxAge=9s",
        ),
        (
            "jetstream?durableName=d&queueGroupName={appID}-q&maxDeliver=5",
            "consumerID=shop-q&maxDeliveryCount=5",
        ),
        (
            "snssqs?messageRetryLimit=4&maxDeliveryCount=2",
            "maxDeliveryCount=2",
        ),
        ("mqtt3?retain=false", ""),
    ] {
        let found = read(theirs).unwrap();
        let kind = theirs.split('?').next().unwrap();
        let expected = read(&format!("{kind}?{ours}")).unwrap();
        assert_eq!(
            (found.group, found.settings),
            (expected.group, expected.settings),
            "{theirs}"
        );
        assert!(found.ignored.is_empty(), "{theirs}");
    }
    let nats = read("jetstream?ackWait=9s&backOff=1s, 5s&retain=true").unwrap();
    let pauses = [1, 2, 3].map(|attempt| nats.configured_retry_delay(attempt).unwrap());
    assert_eq!(pauses, [1, 5, 5].map(Duration::from_secs));
    assert_eq!(nats.ignored, ["retain"]);
    let google = read("gcp.pubsub?deadLetterTopic=dead").unwrap();
    assert_eq!(
        Arc::new(subscription("t", ""))
            .with_component_defaults(&google)
            .dead_letter_topic
            .as_deref(),
        Some("dead")
    );
}

#[test]
fn the_order_key_has_the_names_of_all_brokers() {
    for (file, metadata, key) in [
        ("redis", "SessionId=a", Some("a")),
        ("azure.servicebus", "SessionId=a&PartitionKey=a", Some("a")),
        ("kafka", "__key=a", Some("a")),
        ("kafka", "__key=a&partitionNumber=00", Some("0")),
        ("gcp.pubsub?orderingKey=c", "", None),
        (
            "gcp.pubsub?orderingKey=c&enableMessageOrdering=true",
            "",
            Some("c"),
        ),
        (
            "gcp.pubsub?orderingKey=c&enableMessageOrdering=true",
            "orderingKey=a",
            Some("a"),
        ),
        ("snssqs", "", None),
        ("snssqs?fifo=true", "partitionKey=a", Some("shop")),
        ("snssqs?fifo=true&fifoMessageGroupID=g", "", Some("g")),
    ] {
        let component = read(file).unwrap();
        let published = origin(&component)
            .event_builder()
            .build("1", b"", "", pairs(metadata));
        for event in [
            published,
            origin(&component).outbox_event("1", b"", &pairs(metadata)),
        ] {
            assert_eq!(event.unwrap().key.as_deref(), key, "{file} {metadata}");
        }
    }
}

#[test]
fn the_time_to_live_begins_when_an_event_is_due() {
    for (file, metadata, times) in [
        (
            "redis",
            "ScheduledEnqueueTimeUtc=Thu, 01 Jan 1970 00:02:00 GMT&ttl=5",
            [Some(120), Some(125)],
        ),
        (
            "kafka",
            "ScheduledEnqueueTimeUtc=1970-01-01T01:02:00+01:00&rawPayload=true",
            [Some(120), None],
        ),
        (
            "redis",
            "ScheduledEnqueueTimeUtc=1970-01-01T00:00:01Z&ttl=5",
            [Some(1), Some(65)],
        ),
        ("pulsar", "deliverAfter=1m", [Some(120), None]),
        ("rabbitmq?ttlInSeconds=1", "", [None, Some(61)]),
        (
            "rabbitmq?ttlInSeconds=1",
            "ttlInSeconds=9",
            [None, Some(69)],
        ),
    ] {
        let component = read(file).unwrap();
        let event = origin(&component)
            .event_builder()
            .build("1", b"", "", pairs(metadata))
            .unwrap();
        assert_eq!(
            [event.due_at, event.expires_at],
            times.map(|at| at.map(Timestamp::from_secs)),
            "{metadata}"
        );
    }
}

#[test]
fn a_subscription_has_the_topics_the_group_and_the_order_of_its_broker() {
    for (file, topic, metadata, expected) in [
        (
            "redis",
            "a/+",
            "queueName=q",
            ("a/+", "shop", u32::MAX, false),
        ),
        (
            "mqtt",
            "$share/g/a/+",
            "",
            ("mqtt(a/+)", "g", u32::MAX, false),
        ),
        (
            "jetstream?maxAckPending=3",
            "a.*",
            "consumerID=c",
            ("nats(a.*)", "c", 3, false),
        ),
        (
            "rabbitmq?concurrencyMode=single",
            "t",
            "queueName=q",
            ("t", "q", 1, false),
        ),
        (
            "azure.servicebus.queues",
            "t",
            "consumerID=c",
            ("t", "@queue", u32::MAX, false),
        ),
        (
            "azure.servicebus",
            "t",
            "requireSessions=true&maxConcurrentSessions=2",
            ("t", "shop", 2, true),
        ),
    ] {
        let component = read(file).unwrap();
        let terms = subscription(topic, metadata).terms(&component).unwrap();
        let group = terms.group.unwrap_or(component.group);
        assert_eq!(
            (
                terms.pattern.as_str(),
                group.as_str(),
                terms.max_calls,
                terms.is_ordered
            ),
            expected,
            "{file}"
        );
    }
}

#[test]
fn what_cannot_be_obeyed_is_refused() {
    for file in [
        "mqtt?retain=true",
        "rabbitmq?exchangeKind=x-delayed-message",
        "snssqs?fifo=maybe",
        "jetstream?rateLimit=1024",
    ] {
        assert!(
            matches!(read(file), Err(component::Error::Rule(_))),
            "{file}"
        );
    }
    for (file, metadata) in [
        ("redis", "ScheduledEnqueueTimeUtc=tomorrow"),
        ("in-memory", "ScheduledEnqueueTimeUtc=2099-01-01T00:00:00Z"),
        ("azure.servicebus", "SessionId=a&PartitionKey=b"),
        ("kafka", "partitionNumber=-1"),
        ("mqtt3", "retain=true"),
    ] {
        let component = read(file).unwrap();
        let event = origin(&component)
            .event_builder()
            .build("1", b"", "", pairs(metadata));
        assert!(matches!(event, Err(envelope::Error::Rule(_))), "{metadata}");
    }
    for (file, topic, metadata) in [
        ("mqtt", "a/#/b", ""),
        ("mqtt", "a+", ""),
        ("mqtt", "$share/g", ""),
        ("jetstream", ">.a", ""),
        ("rabbitmq", "t", "maxPriority=3"),
        ("rabbitmq", "t", "queueName=a\0b"),
    ] {
        assert!(
            subscription(topic, metadata)
                .terms(&read(file).unwrap())
                .is_err(),
            "{topic} {metadata}"
        );
    }
}

#[test]
fn no_filter_opens_a_topic_that_another_name_of_the_broker_protects() {
    let mut component = read("mqtt").unwrap();
    component
        .sharing
        .no_subscribing
        .extend(["a/pay".to_owned()]);
    assert_eq!(
        ["#", "$share/g/a/pay", "b/+"].map(|topic| component.may_subscribe(topic)),
        [false, false, true]
    );
}

#[test]
fn no_filter_opens_a_protected_topic() {
    for (file, allowed, refused) in [
        (
            "mqtt?protectedTopics=a/pay",
            "b/#",
            "# a/+ $share/g/a/pay $share/g/#",
        ),
        ("jetstream?protectedTopics=a.pay", "*", "> *.pay a*"),
        ("redis?protectedTopics=a/pay", "#", "mqtt(#) nats(>)"),
    ] {
        let component = read(file).unwrap();
        assert!(component.may_subscribe(allowed), "{file}");
        assert!(
            !refused
                .split(' ')
                .any(|topic| component.may_subscribe(topic)),
            "{file}"
        );
    }
}

#[test]
fn jetstream_makes_one_call_at_a_time_unless_its_file_says_otherwise() {
    let files = ["jetstream", "jetstream?concurrencyMode=parallel", "redis"];
    assert_eq!(
        files.map(|file| read(file).unwrap().rules.is_serial),
        [true, false, false]
    );
}
