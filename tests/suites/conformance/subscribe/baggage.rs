//! W3C Baggage travels from a publisher to its subscribers.

use callboard_tests::app::App;
use callboard_tests::http::TestRequest;
use callboard_tests::node::component;
use callboard_tests::wait::TIMEOUT;
use serde_json::{Value, json};

use super::{DURABLE, entry, subscribing_app, with_components};

const BAGGAGE: &str = "user=ann,region=eu;since=1";

/// Sends the members of [`BAGGAGE`] in two headers.
async fn send(request: TestRequest, body: Value) {
    let (first, second) = BAGGAGE.split_once(',').unwrap();
    let request = request.header("baggage", first).header("baggage", second);
    request.json(&body).send().await.expect(204);
}

/// Waits for one delivery. Returns its header `baggage`, and its body.
async fn delivery(app: &App, path: &str) -> (Option<String>, Value) {
    let call = app.wait_for(1, path, TIMEOUT).await.remove(0);
    let body = serde_json::from_slice(&call.body).unwrap();
    (call.header("baggage").map(str::to_owned), body)
}

#[tokio::test]
async fn baggage_reaches_the_subscriber_of_each_kind_of_publish() {
    let mut raw = entry(DURABLE, "raw", "/in/raw");
    raw["metadata"] = json!({"rawPayload": "true"});
    let mut actor = entry(DURABLE, "actor", "");
    actor["metadata"] = json!({"actorType": "Cart", "actorMethod": "add", "actorId": "'ann'"});
    let plain =
        ["plain", "bulk", "outbox"].map(|topic| entry(DURABLE, topic, &format!("/in/{topic}")));
    let app = subscribing_app([&plain[..], &[raw, actor]].concat().into()).await;
    app.set_config(json!({"entities": ["Cart"]}));
    let outbox = [
        ("outboxPublishPubsub", DURABLE),
        ("outboxPublishTopic", "outbox"),
    ];
    let node = with_components()
        .resource("db.yaml", &component("db", "state.callboard", &outbox))
        .app(&app)
        .ready()
        .await;

    for topic in ["plain", "raw?metadata.rawPayload=true", "actor"] {
        send(
            node.post(&format!("/v1.0/publish/{DURABLE}/{topic}")),
            json!(1),
        )
        .await;
    }
    let entries = json!([{"entryId": "1", "event": 1, "contentType": "application/json"}]);
    send(
        node.post(&format!("/v1.0/publish/bulk/{DURABLE}/bulk")),
        entries,
    )
    .await;
    let upsert =
        json!({"operations": [{"operation": "upsert", "request": {"key": "k", "value": 1}}]});
    send(node.post("/v1.0/state/db/transaction"), upsert).await;

    for path in [
        "/in/plain",
        "/in/raw",
        "/in/bulk",
        "/in/outbox",
        "/actors/Cart/ann/method/add",
    ] {
        let (header, event) = delivery(&app, path).await;
        assert_eq!(header.as_deref(), Some(BAGGAGE), "{path}");
        assert_eq!(event["baggage"], BAGGAGE, "{path}");
    }
}

/// An app that passed such a header on would have its own calls refused.
#[tokio::test]
async fn malformed_baggage_in_an_event_becomes_no_header() {
    let app = subscribing_app(json!([entry(DURABLE, "t", "/in/t")])).await;
    let node = with_components().app(&app).ready().await;

    let path = format!(
        "/v1.0/publish/{DURABLE}/t?metadata.cloudevent.baggage=nonsense&metadata.baggage=nonsense"
    );
    node.post(&path).json(&1).send().await.expect(204);

    let (header, event) = delivery(&app, "/in/t").await;
    assert_eq!((header, &event["baggage"]), (None, &json!("nonsense")));
}
