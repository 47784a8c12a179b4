//! Lists as SDKs send them, which subscription counts, and where an event goes.

use serde_json::json;

use super::*;

/// A subscription to the topic `t`, with these further fields.
fn read(mut entry: Value, kind: SubscriptionKind) -> Result<TopicSubscription, Error> {
    entry["pubsubname"] = json!("p");
    entry["topic"] = json!("t");
    SubscriptionSpec::from_json(entry.to_string().as_bytes())?.compile(kind, &WorkBudget::default())
}

fn of_app(entry: Value) -> Result<TopicSubscription, Error> {
    read(entry, SubscriptionKind::Programmatic)
}

fn event(fields: Value) -> ReceivedEvent {
    ReceivedEvent::read(fields.to_string().into()).unwrap()
}

#[test]
fn a_broken_entry_of_a_list_refuses_only_itself() {
    let list = json!([
        {"pubsubname": "p", "topic": "a", "routes": {"rules": [{"match": "event.", "path": "/x"}]}},
        {"pubsubName": "p", "Topic": "b", "route": "b", "routes": null, "metadata": null, "deadLetterTopic": "",
         "bulkSubscribe": {"enabled": true, "maxMessagesCount": 0, "maxAwaitDurationMs": 40}},
        {"pubsubname": "p", "topic": "c"},
        7,
    ]);
    let entries = read_list(list.to_string().as_bytes(), &WorkBudget::default()).unwrap();
    assert_eq!(
        entries.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [false, true, false, false]
    );
    assert_eq!(entries[0].as_ref().unwrap_err().topic, "a");
    let good = entries[1].as_ref().unwrap();
    assert_eq!(
        good.bulk,
        Some(BulkWindow {
            max_events: 100,
            max_wait: Duration::from_millis(40)
        })
    );
    assert_eq!(good.dead_letter_topic, None);
    for empty in ["", " ", "null", "[]"] {
        assert_eq!(
            read_list(empty.as_bytes(), &WorkBudget::default()),
            Ok(Vec::new())
        );
    }
    assert!(read_list(b"{}", &WorkBudget::default()).is_err());
}

#[test]
fn the_first_matching_rule_wins_and_the_default_comes_last() {
    let rule = |text: &str, path: &str| json!({"match": text, "path": path});
    let (is_a, is_b) = (
        rule("event.type == 'a'", "/a"),
        rule("event.type == 'b'", "/b"),
    );
    let a = event(json!({"type": "a"}));
    for (entry, path) in [
        (json!({"route": "/old"}), Some("/old")),
        (
            json!({"route": "/old", "routes": {"default": "/d"}}),
            Some("/d"),
        ),
        (
            json!({"route": "/old", "routes": {"rules": [is_b], "default": ""}}),
            Some("/old"),
        ),
        (
            json!({"routes": {"rules": [is_b, is_a, rule("true", "/later")], "default": "/d"}}),
            Some("/a"),
        ),
        (
            json!({"routes": {"rules": [rule(" ", "/all"), is_a], "default": "/d"}}),
            Some("/all"),
        ),
        (json!({"routes": {"rules": [is_b]}}), None),
    ] {
        assert_eq!(
            of_app(entry.clone())
                .unwrap()
                .route(&a, &WorkBudget::default()),
            Ok(path),
            "{entry}"
        );
    }
    let failing =
        of_app(json!({"routes": {"rules": [rule("event.data.x", "/x")], "default": "/d"}}))
            .unwrap();
    assert!(failing.route(&a, &WorkBudget::default()).is_err());
}

#[test]
fn the_last_entry_of_the_app_wins_or_else_the_first_file() {
    let one = |kind, route: &str, group: &str| {
        Arc::new(
            read(
                json!({"route": route, "metadata": {"consumerID": group}}),
                kind,
            )
            .unwrap(),
        )
    };
    let routes = |all: Vec<Arc<TopicSubscription>>| {
        all.iter()
            .map(|one| one.rules[0].path.clone())
            .collect::<Vec<_>>()
    };
    let files = [("f1", ""), ("f2", ""), ("f3", "g")]
        .map(|(route, group)| one(SubscriptionKind::Declarative, route, group));
    let app = ["a1", "a2"].map(|route| one(SubscriptionKind::Programmatic, route, ""));
    assert_eq!(routes(effective_subscriptions(&[], &files)), ["f1", "f3"]);
    assert_eq!(routes(effective_subscriptions(&app, &files)), ["f3", "a2"]);
}

#[test]
fn each_group_and_each_expression_for_the_actor_has_its_own_marks() {
    let name = |group: &str, method: &str, id: &str| {
        let metadata = json!({"actorType": "Cart", "actorMethod": method, "actorId": id});
        of_app(json!({"metadata": metadata}))
            .unwrap()
            .actor
            .unwrap()
            .marks_name(group)
    };
    let first = name("g", "add", "event.subject");
    assert_eq!(name("g", "put", "event.subject"), first);
    assert_ne!(name("h", "add", "event.subject"), first);
    assert_ne!(name("g", "add", "event.source"), first);
}

#[test]
fn no_subscription_reaches_a_workflow_or_a_job() {
    for reserved in [
        "dapr.internal.default.shop.workflow",
        "dapr.internal.job.shop",
    ] {
        let metadata =
            json!({"actorType": reserved, "actorMethod": "add", "actorId": "event.subject"});
        let refusal = of_app(json!({"metadata": metadata}))
            .unwrap_err()
            .to_string();
        assert!(refusal.contains("is reserved"), "{refusal}");
    }
}

#[test]
fn an_event_chooses_its_actor_but_no_other_path() {
    let metadata = json!({"actorType": "Cart", "actorMethod": "add", "actorId": "event.subject"});
    let actor = of_app(json!({"metadata": metadata}))
        .unwrap()
        .actor
        .unwrap();
    assert!(actor.is_transactional);
    assert_eq!(
        actor.id(&event(json!({"subject": "7"})), &WorkBudget::default()),
        Ok("7".to_owned())
    );
    for subject in ["", "..", "7/method/pay", "%37"] {
        assert!(
            matches!(
                actor.id(&event(json!({"subject": subject})), &WorkBudget::default()),
                Err(Error::ActorName(_))
            ),
            "{subject}"
        );
    }
    for (name, value) in [
        ("actorId", ""),
        ("actorMethod", "remind/x"),
        ("actorMethod", ".."),
        ("transactional", "no"),
    ] {
        let mut wrong = metadata.clone();
        wrong[name] = json!(value);
        assert!(
            matches!(of_app(json!({"metadata": wrong})), Err(Error::Actor(_))),
            "{name}"
        );
    }
    let in_bulk = of_app(json!({"metadata": metadata, "bulkSubscribe": {"enabled": true}}));
    assert!(matches!(in_bulk, Err(Error::Actor(_))));
}
