//! Components, metadata and wildcards that were written for other brokers.

use callboard_tests::app::App;
use callboard_tests::node::{Setup, component, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use super::{LOCAL, entry, publish, publish_numbers, subscribing_app, with_components};

fn with_metadata(mut entry: Value, metadata: Value) -> Value {
    entry["metadata"] = metadata;
    entry
}

/// The data of the events at a path, as soon as there are so many.
async fn data_at(app: &App, path: &str, count: usize) -> Vec<Value> {
    app.wait_for(count, path, TIMEOUT)
        .await
        .iter()
        .map(|call| call.json()["data"].clone())
        .collect()
}

#[tokio::test]
async fn wildcards_routing_keys_sessions_and_queues_work_as_with_their_brokers() {
    let mut failing = with_metadata(entry("rabbit", "bad", "/fails"), json!({"routingKey": "k"}));
    failing["deadLetterTopic"] = json!("dead");
    let app = subscribing_app(json!([
        entry("mqtt", "$share/g/dev/+/temp", "/in/mqtt"),
        with_metadata(
            entry("rabbit", "logs", "/in/rabbit"),
            json!({"routingKey": "*.error,audit.#"})
        ),
        failing,
        entry("rabbit", "dead", "/in/dead"),
        entry("bus", "jobs", "/session"),
    ]))
    .await;
    app.respond_with("/fails", 200, r#"{"status": "DROP"}"#);
    app.respond_with("/session", 500, "");
    let rabbit = [("exchangeKind", "topic"), ("concurrencyMode", "single")];
    let bus = [("maxDeliveryCount", "2"), ("redeliverInterval", "200ms")];
    let setup = Setup::default()
        .resource("mqtt.yaml", &component("mqtt", "pubsub.mqtt3", &[]))
        .resource(
            "rabbit.yaml",
            &component("rabbit", "pubsub.rabbitmq", &rabbit),
        )
        .resource(
            "bus.yaml",
            &component("bus", "pubsub.azure.servicebus.queues", &bus),
        );
    let node = setup.app(&app).ready().await;

    for topic in ["dev/1/2/temp", "dev/1/temp"] {
        publish(&node, "mqtt", topic, json!(topic)).await;
    }
    for key in ["db.info", "db.error", "", "audit"] {
        publish(
            &node,
            "rabbit",
            &format!("logs?metadata.routingKey={key}"),
            json!(key),
        )
        .await;
    }
    publish(
        &node,
        "rabbit",
        "bad?metadata.routingKey=k",
        json!("letter"),
    )
    .await;
    publish(
        &node,
        "bus",
        "jobs?metadata.SessionId=s&metadata.ScheduledEnqueueTimeUtc=2099-01-01T00:00:00Z",
        json!(0),
    )
    .await;
    for number in [1, 2] {
        publish(&node, "bus", "jobs?metadata.SessionId=s", json!(number)).await;
    }
    assert_eq!(data_at(&app, "/session", 4).await, [1, 1, 2, 2]);
    assert_eq!(data_at(&app, "/in/mqtt", 1).await, ["dev/1/temp"]);
    assert_eq!(data_at(&app, "/in/rabbit", 2).await, ["db.error", "audit"]);
    assert_eq!(data_at(&app, "/in/dead", 1).await, ["letter"]);
    let topics = node
        .get("/cluster/v1/topics")
        .send()
        .await
        .expect(200)
        .json()
        .to_string();
    assert!(topics.contains("\"@queue\""), "{topics}");
}

#[tokio::test]
async fn a_change_of_events_refuses_a_wildcard_and_a_seek_takes_it() {
    let app = subscribing_app(json!([entry("kept", "orders.*", "/in/orders")])).await;
    let kept = component("kept", "pubsub.callboard", &[("retention", "1h")]);
    let node = Setup::new("shop")
        .resource("kept.yaml", &kept)
        .app(&app)
        .ready()
        .await;
    publish(&node, "kept", "orders.new", json!(1)).await;
    let ask = async |method: &str, path: &str, query: &str| {
        node.request(
            method,
            &format!("/cluster/v1/topics/{path}?pubsub=kept&{query}"),
        )
        .send()
        .await
    };
    assert_eq!(data_at(&app, "/in/orders", 1).await, [1]);

    for (method, path, group) in [
        ("POST", "redeliver", "&group=shop"),
        ("POST", "send-back", ""),
        ("DELETE", "parked", "&group=shop"),
        ("DELETE", "events", ""),
    ] {
        let refusal = ask(method, path, &format!("topic=orders.*{group}"))
            .await
            .expect(409);
        assert!(
            refusal.text().contains("such as orders.new"),
            "{}",
            refusal.text()
        );
    }
    assert_eq!(
        ask("POST", "redeliver", "topic=orders.new&group=shop")
            .await
            .expect(200)
            .json()["done"],
        0
    );
    ask("POST", "seek", "topic=orders.*&group=shop&to=oldest")
        .await
        .expect(200);
    assert_eq!(data_at(&app, "/in/orders", 2).await, [1, 1]);
}

#[tokio::test]
async fn a_publish_a_bulk_entry_and_an_outbox_refuse_a_time_that_cannot_be_read() {
    let outbox = [
        ("outboxPublishPubsub", "pubsub"),
        ("outboxPublishTopic", "t"),
    ];
    let node = Setup::default()
        .resource("s.yaml", &component("s", "state.callboard", &outbox))
        .ready()
        .await;
    let metadata = json!({"ScheduledEnqueueTimeUtc": "soon"});
    let bulk =
        json!([{"entryId": "1", "event": "a", "contentType": "text/plain", "metadata": metadata}]);
    let upsert =
        json!({"operation": "upsert", "request": {"key": "k", "value": 1, "metadata": metadata}});
    for (path, body) in [
        (
            "/v1.0/publish/pubsub/t?metadata.ScheduledEnqueueTimeUtc=soon",
            json!(1),
        ),
        ("/v1.0/publish/bulk/pubsub/t", bulk),
        ("/v1.0/state/s/transaction", json!({"operations": [upsert]})),
    ] {
        let response = node.post(path).json(&body).send().await;
        response.expect_error(
            400,
            "ERR_PUBSUB_REQUEST_METADATA",
            "ScheduledEnqueueTimeUtc must be",
        );
    }
    node.get("/v1.0/state/s/k").send().await.expect(204);
}

#[tokio::test]
async fn a_remote_broker_and_a_refused_subscription_are_problems_and_fail_the_check() {
    let address = ("connectionString", "amqp://mq.example:5672");
    let setup =
        Setup::default().resource("mq.yaml", &component("mq", "pubsub.rabbitmq", &[address]));
    let mut check = setup
        .clone()
        .args(&["--check", "--built-in-broker"])
        .spawn();
    assert!(check.wait_exit(TIMEOUT).await.success(), "{}", check.log());

    let urgent = with_metadata(entry("mq", "t", "/in/t"), json!({"maxPriority": "3"}));
    let setup = setup.resource("urgent.yaml", &document("Subscription", "urgent", urgent));
    let mut check = setup.clone().arg("--check").spawn();
    assert_eq!(
        check.wait_exit(TIMEOUT).await.code(),
        Some(2),
        "{}",
        check.log()
    );
    for word in ["--built-in", "maxPriority"] {
        assert!(check.log().contains(word), "{}", check.log());
    }

    let app = subscribing_app(json!([entry("mq", "plain", "/in/plain")])).await;
    let node = setup.app(&app).ready().await;
    let is_listed = async |kind| {
        eventually(TIMEOUT, kind, async || node.find_problem(kind).await).await;
    };
    is_listed("component-unchosen").await;
    let refused = node.post("/v1.0/publish/mq/plain").json(&json!(0));
    refused.send().await.expect(500);
    node.write_resource(
        "mq.yaml",
        &component(
            "mq",
            "pubsub.rabbitmq",
            &[address, ("builtInBroker", "true")],
        ),
    );
    let is_gone = async || {
        node.find_problem("component-unchosen")
            .await
            .is_none()
            .then_some(())
    };
    eventually(TIMEOUT, "the line ends the problem", is_gone).await;
    is_listed("subscription-refused").await;
    publish(&node, "mq", "plain", json!(1)).await;
    assert_eq!(data_at(&app, "/in/plain", 1).await, [1]);
}

#[tokio::test]
async fn a_publisher_cannot_forge_a_dead_letter_in_memory() {
    const LABEL: &str = "callboard-dead-letter-topic";
    let mut failing = entry(LOCAL, "orders", "/fails");
    failing["deadLetterTopic"] = json!("dead");
    let app = subscribing_app(json!([failing, entry(LOCAL, "dead", "/in/dead")])).await;
    app.respond_with("/fails", 500, "");
    let node = with_components().app(&app).ready().await;
    publish(
        &node,
        LOCAL,
        &format!("orders?metadata.{LABEL}=forged"),
        json!(1),
    )
    .await;
    assert_eq!(
        app.wait_for(1, "/fails", TIMEOUT).await[0].header(LABEL),
        None
    );
    assert_eq!(
        app.wait_for(1, "/in/dead", TIMEOUT).await[0].header(LABEL),
        Some("orders")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn two_apps_share_the_jobs_of_a_queue() {
    let list = json!([entry("bus", "jobs", "/in/jobs")]);
    let first = subscribing_app(list.clone()).await;
    let second = subscribing_app(list).await;
    let file = component("bus", "pubsub.azure.servicebus.queues", &[]);
    let setup = |id: &str, app: &App| {
        Setup::new(id)
            .app(app)
            .resource("bus.yaml", &file)
            .arg("--name-owners")
    };
    let node = setup("first", &first).ready().await;
    let _other = setup("second", &second)
        .args(&["--role=gateway", &format!("--join={}", node.peer())])
        .ready()
        .await;
    let group_has = async |figure: &str, value: u64| {
        let list = node.get("/cluster/v1/topics").send().await.json();
        (list["topics"][0]["groups"][0][figure] == value).then_some(())
    };
    eventually(TIMEOUT, "both apps are in one group", async || {
        group_has("subscribers", 2).await
    })
    .await;
    publish_numbers(&node, "bus", "jobs", 20).await;
    second.wait_for(1, "/in/jobs", TIMEOUT).await;
    eventually(TIMEOUT, "the jobs are done", async || {
        group_has("lag", 0).await
    })
    .await;
    assert_eq!(first.count("/in/jobs") + second.count("/in/jobs"), 20);
}
