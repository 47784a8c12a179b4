//! Calls that a node forwards to a daprd. A second, separate node stands in for it.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::grpc::runtime::subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType;
use callboard_tests::grpc::{ECHO, client, common, frame, next_frame, runtime, start_echo_app};
use callboard_tests::http::{TestRequest, request};
use callboard_tests::node::{Node, Setup, component, document};
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use futures_util::FutureExt;
use serde_json::json;
use tokio_stream::StreamExt;
use tonic::Code;

fn forwarding(setup: Setup, http: SocketAddr, grpc: SocketAddr, components: &str) -> Setup {
    setup
        .arg(format!("--forward-to={http}"))
        .arg(format!("--forward-grpc-port={}", grpc.port()))
        .arg(format!("--forward-components={components}"))
        .arg("--forward-apps=billing")
}

/// Starts the stand-in for daprd, which has no rules of its own but a token.
async fn start_endpoint(app: &App) -> Node {
    let url = format!("http://{}/hook", app.address);
    let components = [
        component("db", "state.redis", &[]),
        component("theirs", "state.redis", &[]),
        component("bus", "pubsub.redis", &[]),
        component("vault", "secretstores.local.env", &[("prefix", "SHOP_")]),
        component("hook", "bindings.http", &[("url", &url)]),
        component("locks", "lock.redis", &[]),
        component("flags", "configuration.redis", &[]),
        document(
            "Subscription",
            "unshared",
            json!({"pubsubname": "bus", "topic": "unshared", "route": "/unshared"}),
        ),
    ];
    Setup::new("billing")
        .app(app)
        .resource("all.yaml", &components.join("\n---\n"))
        .env("DAPR_API_TOKEN", "of daprd")
        .env("SHOP_open", "1")
        .env("SHOP_closed", "2")
        .ready()
        .await
}

fn node_before(endpoint: &Node, app: &App) -> Setup {
    let outbox = |pubsub| [("outboxPublishPubsub", pubsub), ("outboxPublishTopic", "t")];
    let components = [
        component("db", "state.mongodb", &outbox("own-bus")),
        component(
            "bus",
            "pubsub.kafka",
            &[("brokers", "kafka:9092"), ("protectedTopics", "pay")],
        ),
        component("vault", "secretstores.hashicorp.vault", &[]),
        component("hook", "bindings.kafka", &[("route", "/input")]),
        component("locks", "lock.redis", &[]),
        component("flags", "configuration.redis", &[]),
        component("own", "state.redis", &outbox("bus")),
        component("own-bus", "pubsub.redis", &[]),
        "kind: Component\nmetadata: {name: theirs}\nspec: {type: state.redis}\nscopes: [x]".into(),
    ];
    let names = "db,bus,vault,hook,locks,flags,theirs";
    forwarding(Setup::default(), endpoint.http(), endpoint.grpc(), names)
        .app(app)
        .resource("all.yaml", &components.join("\n---\n"))
        .env("CALLBOARD_FORWARD_API_TOKEN", "of daprd")
}

async fn subscribe(
    node: &Node,
    pubsub: &str,
    topic: &str,
) -> tonic::Result<tonic::Streaming<runtime::SubscribeTopicEventsResponseAlpha1>> {
    let initial = runtime::SubscribeTopicEventsRequestInitialAlpha1 {
        pubsub_name: pubsub.into(),
        topic: topic.into(),
        ..Default::default()
    };
    let initial = SubscribeTopicEventsRequestType::InitialRequest(initial);
    let first = runtime::SubscribeTopicEventsRequestAlpha1 {
        subscribe_topic_events_request_type: Some(initial),
    };
    let requests = tokio_stream::once(first).chain(tokio_stream::pending());

    let mut events = client(node)
        .await
        .subscribe_topic_events_alpha1(requests)
        .await?
        .into_inner();
    events.message().await?.expect("the initial response");
    Ok(events)
}

fn event(pubsub: &str, topic: &str) -> runtime::PublishEventRequest {
    runtime::PublishEventRequest {
        pubsub_name: pubsub.into(),
        topic: topic.into(),
        data: "tea".into(),
        ..Default::default()
    }
}

fn get_state(store: &str) -> runtime::GetStateRequest {
    runtime::GetStateRequest {
        store_name: store.into(),
        key: "k".into(),
        ..Default::default()
    }
}

#[tokio::test]
async fn named_components_and_apps_are_served_by_the_endpoint_and_fail_with_it() {
    let app = App::plain().await;
    let subscriptions = json!([{"pubsubname": "bus", "topic": "orders", "route": "/orders"}]);
    app.respond_with("/dapr/subscribe", 200, &subscriptions.to_string());
    for path in ["/orders", "/hook", "/pay"] {
        app.respond_with(path, 200, "{}");
    }
    let mut endpoint = start_endpoint(&app).await;
    let mut node = node_before(&endpoint, &app).ready().await;
    let mut api = client(&node).await;

    for store in ["db", "own"] {
        node.post(&format!("/v1.0/state/{store}"))
            .json(&json!([{"key": "k", "value": 7}]))
            .send()
            .await
            .expect(204);
        assert_eq!(
            &api.get_state(get_state(store))
                .await
                .unwrap()
                .into_inner()
                .data[..],
            b"7"
        );
    }
    let stored = endpoint
        .get("/v1.0/state/db/k")
        .header("dapr-api-token", "of daprd");
    assert_eq!(stored.send().await.text(), "7");

    node.get("/v1.0/configuration/flags")
        .send()
        .await
        .expect(204);
    let lock = json!({"resourceId": "r", "lockOwner": "o", "expiryInSeconds": 60});
    for call in [
        node.post("/v1.0-alpha1/lock/locks").json(&lock),
        node.post("/v1.0/bindings/hook")
            .json(&json!({"operation": "post"})),
        node.get("/v1.0/secrets/vault/open"),
        node.post("/v1.0/invoke/billing.default/method/pay?sum=3"),
        node.post("/pay").header("dapr-app-id", "billing").h2(),
    ] {
        call.send().await.expect(200);
    }
    let message = common::InvokeRequest {
        method: "pay".into(),
        ..Default::default()
    };
    api.invoke_service(runtime::InvokeServiceRequest {
        id: "billing".into(),
        message: Some(message),
    })
    .await
    .unwrap();
    assert_eq!(app.count("/pay"), 3);
    assert_eq!(app.calls_to("/pay")[0].query.as_deref(), Some("sum=3"));

    node.post("/v1.0/publish/bus/orders")
        .json(&1)
        .send()
        .await
        .expect(204);
    assert_eq!(
        app.wait_for(1, "/orders", TIMEOUT).await[0].json()["source"],
        "billing"
    );
    for kind in [
        "subscription-refused",
        "broker-not-reached",
        "forwarding-failed",
    ] {
        assert_eq!(node.find_problem(kind).await, None);
    }
    for pubsub in ["bus", "own-bus"] {
        let mut events = subscribe(&node, pubsub, "news").await.unwrap();
        api.publish_event(event(pubsub, "news")).await.unwrap();
        events.message().await.unwrap().expect("an event");
    }

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    for command in [&["backup", path][..], &["restore", path, "--overwrite"]] {
        let output = node.run_command(command);
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && text.contains("a daprd serves: bus, db,"),
            "{output:?}"
        );
    }

    let mut events = subscribe(&node, "bus", "idle").await.unwrap();
    endpoint.kill();
    assert_eq!(
        events.message().await.unwrap_err().code(),
        Code::Unavailable
    );
    node.get("/v1.0/state/db/k")
        .send()
        .await
        .expect_error(503, "ERR_UNAVAILABLE", "db");
    node.get("/v1.0/state/own/k").send().await.expect(200);
    eventually(TIMEOUT, "a problem", async || {
        node.find_problem("forwarding-failed").await
    })
    .await;

    endpoint.restart_ready().await;
    let mut events = subscribe(&node, "bus", "idle").await.unwrap();
    eventually(TIMEOUT, "no problem", async || {
        node.find_problem("forwarding-failed")
            .await
            .is_none()
            .then_some(())
    })
    .await;
    node.terminate();
    assert_eq!(
        events.message().await.unwrap_err().code(),
        Code::Unavailable
    );
    assert!(node.wait_exit(TIMEOUT).await.success());
}

#[tokio::test]
async fn the_rules_of_the_node_apply_before_a_call_is_forwarded() {
    let app = App::plain().await;
    let endpoint = start_endpoint(&app).await;
    let actor = json!({"actorType": "Cart", "actorMethod": "add", "actorId": "event.id"});
    let subscriptions = json!([
        {"pubsubname": "bus", "topic": "orders", "route": "/orders"},
        {"pubsubname": "bus", "topic": "carts", "metadata": actor},
    ]);
    app.respond_with("/dapr/subscribe", 200, &subscriptions.to_string());
    let rules = json!({
        "secrets": {"scopes": [{"storeName": "vault", "deniedSecrets": ["closed"]}]},
        "api": {"denied": [{"name": "configuration"}, {"name": "state", "version": "v1alpha1"}]},
    });
    let ingress = SocketAddr::from(([127, 0, 0, 1], ports::free()));
    let misplaced = json!({"pubsubname": "bus", "topic": "misplaced", "route": "/misplaced"});
    let node = node_before(&endpoint, &app)
        .resource(
            "misplaced.yaml",
            &document("Subscription", "misplaced", misplaced),
        )
        .configuration("rules", rules)
        .arg(format!("--ingress-port={}", ingress.port()))
        .arg("--ingress-route=/shop=app:myapp")
        .ready()
        .await;

    // The problem also shows that the routes of the endpoint have been read.
    eventually(TIMEOUT, "a problem", async || {
        let status = node.get("/cluster/v1/status").send().await.text();
        status
            .contains("lacks the Subscription to topic misplaced")
            .then_some(())
    })
    .await;

    let key = "callboard-idempotency-key";
    let upsert =
        json!({"operations": [{"operation": "upsert", "request": {"key": "k", "value": 1}}]});
    let by_url = format!(
        "/v1.0/invoke/http://{}/method/v1.0/metadata",
        endpoint.http()
    );
    for (call, status, part) in [
        (node.get("/v1.0/state/theirs/k"), 403, "theirs"),
        (node.post("/v1.0/publish/bus/pay"), 403, "topic pay"),
        (node.get("/v1.0/secrets/vault/closed"), 403, "denied"),
        (node.get("/v1.0/secrets/vault/closed/"), 400, "segment"),
        (node.get("/v1.0/state/db/../theirs/k"), 400, "segment"),
        (node.get("/v1.0/configuration/flags"), 404, ""),
        (node.post("/v1.0-alpha1/state/db/query"), 404, ""),
        (
            node.post("/v1.0/publish/bus/t").header(key, "1"),
            400,
            "bus takes no idempotency key",
        ),
        (
            node.post(&format!("/v1.0/publish/bus/t?metadata.{key}=1")),
            400,
            "bus takes no idempotency key",
        ),
        (
            node.post("/v1.0/state/db/transaction").json(&upsert),
            500,
            "forwarded Component db",
        ),
        (
            node.post("/v1.0/state/own/transaction").json(&upsert),
            500,
            "forwarded Component bus",
        ),
        (
            node.post("/v1.0-alpha2/conversation/llm/converse"),
            501,
            "help forwarding",
        ),
        (node.get(&by_url), 500, "may not be called"),
        (request(ingress, "POST", "/shop/orders"), 403, ""),
        (request(ingress, "POST", "/shop/input"), 403, ""),
        (request(ingress, "POST", "/shop/unshared"), 403, ""),
    ] {
        let text = call.send().await.expect(status).text();
        assert!(text.contains(part), "{text}");
    }
    let secrets = node.get("/v1.0/secrets/vault/bulk").send().await;
    assert_eq!(secrets.json(), json!({"open": {"open": "1"}}));
    let problem = eventually(TIMEOUT, "a problem", async || {
        node.find_problem("subscription-refused").await
    })
    .await;
    assert!(
        problem.to_string().contains("a forwarded Component"),
        "{problem}"
    );

    // With this header, the path of a denied API is a method of the app.
    node.get("/v1.0/configuration/flags")
        .header("dapr-app-id", "billing")
        .send()
        .await;
    assert_eq!(app.count("/v1.0/configuration/flags"), 1);

    let mut api = client(&node).await;
    let closed = runtime::GetSecretRequest {
        store_name: "vault".into(),
        key: "closed".into(),
        ..Default::default()
    };
    for refusal in [
        api.get_state(get_state("theirs")).await.unwrap_err(),
        api.publish_event(event("bus", "pay")).await.unwrap_err(),
        api.get_secret(closed).await.unwrap_err(),
        subscribe(&node, "bus", "pay").await.unwrap_err(),
    ] {
        assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
    }
    let mut keyed = event("bus", "t");
    keyed.metadata.insert(key.into(), "1".into());
    assert_eq!(
        api.publish_event(keyed).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    let all = runtime::GetBulkSecretRequest {
        store_name: "vault".into(),
        ..Default::default()
    };
    let secrets = api.get_bulk_secret(all).await.unwrap().into_inner().data;
    assert_eq!(Vec::from_iter(secrets.keys()), ["open"]);
}

fn grpc_call(node: &Node, path: &str) -> TestRequest {
    request(node.grpc(), "POST", path)
        .h2()
        .header("content-type", "application/grpc")
        .header("dapr-api-token", "t")
}

/// A node lacks these APIs, so a scripted server stands in for daprd.
#[tokio::test]
async fn apis_that_a_node_lacks_pass_unchanged_but_not_in_a_loop() {
    let daprd = start_echo_app().await;
    daprd.respond_with("/v1.0-alpha", 418, "tea");
    daprd.respond_with("/dapr.proto", 200, "");
    let node = forwarding(Setup::default(), daprd.address, daprd.address, "x")
        .resource("x.yaml", &component("x", "conversation.openai", &[]))
        .configuration(
            "rules",
            json!({"api": {"denied": [{"name": "subtlecrypto"}]}}),
        )
        .env("DAPR_API_TOKEN", "t")
        .ready()
        .await;

    for path in [
        "/v1.0-alpha2/conversation/x/converse",
        "/v1.0-alpha1/crypto/x/encrypt",
        "/v1.0-alpha1/binarystore/x/photo.jpg",
        "/v1.0-alpha1/search/x/indexes/books/query",
        "/v1.0-alpha1/vector/x/collections/books/query",
        "/v1.0-alpha1/state/x/query",
    ] {
        node.post(path).send().await.expect(401);
        let call = || node.post(path).header("dapr-api-token", "t");
        assert_eq!(call().body("in").send().await.expect(418).text(), "tea");
        let seen = daprd.calls_to(path).remove(0);
        assert_eq!(seen.text(), "in");
        assert_eq!(seen.header("dapr-api-token"), Some("t"));

        assert_eq!(seen.header("callboard-forwarded"), Some("1"));

        let after_hops = |hops| call().header("callboard-forwarded", hops);
        after_hops("7").send().await.expect(418);
        assert_eq!(
            daprd.calls_to(path)[1].header("callboard-forwarded"),
            Some("8")
        );
        after_hops("8").send().await.expect(508);
    }

    // Field 1 has the name. In a stream, it has the options with the name.
    let named = frame(&get_state("x"));
    let opening = frame(&get_state("\n\u{1}x"));
    for (method, messages, is_allowed) in [
        ("ConverseAlpha2", named.to_vec(), true),
        ("SearchAlpha1", named.to_vec(), true),
        ("UpsertVectorsAlpha1", named.to_vec(), true),
        ("GetBinaryFileAlpha1", named.to_vec(), true),
        (
            "SetBinaryFileAlpha1",
            [opening.clone(), frame(&get_state(""))].concat(),
            true,
        ),
        (
            "EncryptAlpha1",
            [opening, frame(&get_state(""))].concat(),
            true,
        ),
        ("SubtleSignAlpha1", named.to_vec(), false),
        ("GetActorState", named.to_vec(), false),
    ] {
        let path = format!("/dapr.proto.runtime.v1.Dapr/{method}");
        grpc_call(&node, &path).body(messages.clone()).send().await;
        let seen = daprd.calls_to(&path).pop().map(|call| call.body.to_vec());
        assert_eq!(seen, is_allowed.then_some(messages), "{method}");
    }

    let (call, sender) = grpc_call(&node, ECHO)
        .header("dapr-app-id", "billing")
        .chunked();
    sender.send(named.clone()).await.unwrap();
    let mut body = call.open().await.unwrap().into_body();
    assert_eq!(next_frame(&mut body).await.unwrap(), named);
    drop(sender);
    assert_eq!(
        next_frame(&mut body).await.unwrap_err()["grpc-message"],
        "done"
    );
}

#[tokio::test]
async fn a_new_subscription_waits_for_a_daprd_that_restarts() {
    let mut daprd = start_echo_app().await;
    daprd.respond_with("/v1.0/state", 204, "");
    daprd.respond_with("/dapr.proto", 200, "");
    let node = forwarding(Setup::default(), daprd.address, daprd.address, "x")
        .resource("x.yaml", &component("x", "configuration.redis", &[]))
        .ready()
        .await;

    // After this response, the node has stopped waiting for the first start.
    node.get("/v1.0/state/x/k").send().await.expect(204);
    daprd.die().await;
    daprd.wait_clients_closed().await;

    let path = "/dapr.proto.runtime.v1.Dapr/SubscribeConfiguration";
    let mut call = pin!(grpc_call(&node, path).body(frame(&get_state("x"))).send());
    stays(
        Duration::from_millis(300),
        "the call has ended",
        false,
        async || call.as_mut().now_or_never().is_some(),
    )
    .await;

    daprd.start_again().await;
    call.await;
    assert_eq!(daprd.count(path), 1);
}

#[tokio::test]
async fn daprd_runs_an_outbox_between_two_forwarded_components() {
    let daprd = start_echo_app().await;
    daprd.respond_with("/v1.0/state", 204, "");
    let outbox = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "t")];
    let node = forwarding(Setup::default(), daprd.address, daprd.address, "db,bus")
        .resource("db.yaml", &component("db", "state.redis", &outbox))
        .resource("bus.yaml", &component("bus", "pubsub.kafka", &[]))
        .ready()
        .await;

    let path = "/v1.0/state/db/transaction";
    node.post(path)
        .json(&json!({"operations": []}))
        .send()
        .await
        .expect(204);
    assert_eq!(daprd.count(path), 1);
}

#[tokio::test]
async fn a_failing_component_and_denied_metadata_are_listed() {
    let daprd = start_echo_app().await;
    daprd.respond_with("/v1.0/metadata", 404, "");
    daprd.respond_with("/v1.0/state", 500, "down");
    let node = forwarding(Setup::default(), daprd.address, daprd.address, "db")
        .resource("db.yaml", &component("db", "state.redis", &[]))
        .ready()
        .await;

    assert_eq!(
        node.get("/v1.0/state/db/k").send().await.expect(500).text(),
        "down"
    );
    for (kind, part) in [
        ("forwarding-failed", "Component db"),
        ("forwarding-mismatch", "no metadata"),
    ] {
        eventually(TIMEOUT, kind, async || {
            let problem = node.find_problem(kind).await?;
            problem.to_string().contains(part).then_some(())
        })
        .await;
    }
}
