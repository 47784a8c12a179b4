//! Idempotency keys: a repeated call or publish has its effect once, by every way into a node.

use std::net::{Ipv4Addr, SocketAddr};

use callboard_tests::app::{App, Call, Reply};
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::events::{keyed_bulk, subscribed};
use callboard_tests::grpc::runtime::{
    BulkPublishRequest, BulkPublishRequestEntry, PublishEventRequest,
};
use callboard_tests::grpc::{call, client, reason};
use callboard_tests::http::{TestRequest, TestResponse, request};
use callboard_tests::ingress::IngressNode;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::json;

use crate::CAT;
use crate::backup::{finish, start};

const KEY: &str = "callboard-idempotency-key";
const REPLAYED: &str = "callboard-idempotency-replayed";
const REUSED: &str = "ERR_IDEMPOTENCY_KEY_REUSED";

/// Each method adds 1 to the cat's count. `fail` then fails, `large` answers with 2 MiB, and others
/// with the count.
async fn count(node: SocketAddr, call: Call) -> Reply {
    let Some((actor, method)) = call.path.split_once("/method/") else {
        return Reply::ok();
    };
    let state = format!("/v1.0{actor}/state");
    let stored = request(node, "GET", &format!("{state}/count")).send().await;
    let count = if stored.status == 204 {
        1
    } else {
        stored.text().parse::<u64>().expect("a count") + 1
    };
    let save = json!([{"operation": "upsert", "request": {"key": "count", "value": count}}]);
    request(node, "POST", &state)
        .json(&save)
        .send()
        .await
        .expect_empty();
    match method {
        "fail" => Reply::status(500),
        "large" => Reply::ok().body(vec![b'x'; 2 << 20]),
        _ => Reply::status(201)
            .header("x-mood", "good")
            .body(count.to_string()),
    }
}

fn counts(app: &App, node: SocketAddr) {
    app.on(&format!("/actors/{CAT}/"), move |call| count(node, call));
}

async fn counting(setup: Setup) -> (App, Node) {
    let app = App::hosting(&[CAT]).await;
    counts(&app, setup.http());
    let node = setup.app(&app).ready().await;
    (app, node)
}

fn keyed(node: &Node, id: &str, method: &str, key: &str) -> TestRequest {
    node.post(&format!("/v1.0/actors/{CAT}/{id}/method/{method}"))
        .header(KEY, key)
}

/// Repeats the request while the cluster fails, as a client with a key does.
async fn retried(request: impl Fn() -> TestRequest) -> TestResponse {
    eventually(TIMEOUT * 3, "an answer", async || {
        request()
            .try_send()
            .await
            .ok()
            .filter(|one| one.status < 500)
    })
    .await
}

/// The count in the response, and whether the response was stored.
async fn add(node: &Node, id: &str, key: &str) -> (u64, bool) {
    let response = retried(|| keyed(node, id, "add", key)).await.expect(201);
    assert_eq!(response.header("x-mood"), Some("good"));
    (
        response.text().parse().expect("a count"),
        response.header(REPLAYED).is_some(),
    )
}

/// A bulk publish of 20 events for many shards.
fn twenty(node: &Node, topic: &str, data: u64) -> TestRequest {
    keyed_bulk(
        node.http(),
        topic,
        ids("key", 20).into_iter().map(|key| (key, json!(data))),
    )
    .header(KEY, "bulk")
}

/// How many events a topic without subscribers has.
async fn kept(node: &Node, topic: &str) -> usize {
    let page = retried(|| {
        node.get(&format!(
            "/cluster/v1/topics/events?pubsub=pubsub&topic={topic}&limit=100"
        ))
    })
    .await;
    page.expect(200).json()["events"]
        .as_array()
        .expect("a list")
        .len()
}

fn expect_no_key_at(app: &App) {
    let is_ours = |name: &http::HeaderName| name.as_str().contains("callboard-idempotency");
    assert!(
        !app.calls()
            .iter()
            .any(|call| call.headers.keys().any(is_ours))
    );
}

fn with_key<T>(message: T, key: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request
        .metadata_mut()
        .insert(KEY, key.parse().expect("a value"));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_with_a_key_runs_once_over_http_and_grpc() {
    let (app, node) = counting(Setup::default()).await;
    let mut together = join_all((0..4).map(|_| add(&node, "tom", "a"))).await;
    together.sort_unstable();
    assert_eq!(together, [(1, false), (1, true), (1, true), (1, true)]);
    let again = |method| keyed(&node, "tom", method, "a");
    for other in [
        again("other"),
        again("add?x"),
        again("add").body("1"),
        again("add").header("authorization", "x"),
    ] {
        other
            .send()
            .await
            .expect_error(422, REUSED, "another request");
    }
    for wrong in [
        keyed(&node, "tom", "add", ""),
        keyed(&node, "tom", "add", &"k".repeat(256)),
    ] {
        wrong
            .send()
            .await
            .expect_error(400, "ERR_BAD_REQUEST", "one idempotency key");
    }

    let mut grpc = client(&node).await;
    let mut in_message = call(CAT, "tom", "add");
    in_message
        .metadata
        .insert("Callboard-Idempotency-Key".to_owned(), "a".to_owned());
    for asked in [
        with_key(call(CAT, "tom", "add"), "a"),
        tonic::Request::new(in_message.clone()),
    ] {
        assert_eq!(
            grpc.invoke_actor(asked)
                .await
                .expect("an answer")
                .into_inner()
                .data,
            "1"
        );
    }
    let reused = grpc
        .invoke_actor(with_key(call(CAT, "tom", "other"), "a"))
        .await;
    assert_eq!(reason(&reused.expect_err("another method")), REUSED);
    grpc.invoke_actor(with_key(in_message, "b"))
        .await
        .expect_err("two keys");
    assert_eq!(app.count("/actors/cat/tom/method/"), 1);
    for (user, count) in [("ann", "1"), ("bob", "2"), ("ann", "1")] {
        let mut asked = with_key(call(CAT, "felix", "add"), "a");
        asked
            .metadata_mut()
            .insert("callboard-idempotency-user", user.parse().expect("a value"));
        assert_eq!(
            grpc.invoke_actor(asked)
                .await
                .expect("an answer")
                .into_inner()
                .data,
            count
        );
    }

    for (key, count) in [("a", "1"), ("b", "2"), ("a", "1")] {
        let of_operator = node
            .post(&format!(
                "/cluster/v1/actor/call?type={CAT}&id=kitty&method=add"
            ))
            .header(KEY, key);
        assert_eq!(of_operator.send().await.expect(200).json()["body"], count);
    }

    keyed(&node, "tom", "fail", "b").send().await.expect(500);
    assert_eq!(
        add(&node, "tom", "b").await,
        (2, false),
        "a failed turn leaves no write and no key"
    );
    assert_eq!(
        keyed(&node, "tom", "large", "c")
            .send()
            .await
            .expect(200)
            .body
            .len(),
        2 << 20
    );
    keyed(&node, "tom", "large", "c").send().await.expect_error(
        410,
        "ERR_ANSWER_NOT_KEPT",
        "already taken effect",
    );
    assert_eq!(node.call(CAT, "tom", "add").await.text(), "4");
    let (exported, _) = finish(start(&node, &["state", "export"])).await;
    assert_eq!(
        exported.lines().filter(|line| line.contains("tom")).count(),
        1,
        "{exported}"
    );
    expect_no_key_at(&app);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_ends_with_its_window_and_what_cannot_keep_a_key_refuses_it() {
    let reentrant = json!([{"entities": ["dog"], "reentrancy": {"enabled": true}}]);
    let app = App::configured(json!({"entities": [CAT, "dog"], "entitiesConfig": reentrant})).await;
    let memory = document(
        "Component",
        "memory",
        json!({"type": "pubsub.in-memory", "version": "v1"}),
    );
    let node = Setup::default()
        .app(&app)
        .resource("memory.yaml", &memory)
        .arg("--idempotency-window=300ms")
        .ready()
        .await;
    counts(&app, node.http());
    eventually(TIMEOUT, "the key runs again", async || {
        (add(&node, "tom", "a").await.0 == 2).then_some(())
    })
    .await;
    for (path, why) in [
        ("/v1.0/actors/dog/rex/method/add", "reentrant"),
        ("/v1.0/publish/memory/t", "in-memory"),
    ] {
        node.post(path)
            .header(KEY, "a")
            .send()
            .await
            .expect_error(400, "ERR_BAD_REQUEST", why);
    }
    assert_eq!(app.count("/actors/dog/"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_with_a_key_is_stored_once_over_http_and_grpc() {
    let spec = json!({"type": "pubsub.redis", "version": "v1", "metadata": [{"name": "order", "value": "none"}]});
    let setup = Setup::default().resource("pubsub.yaml", &document("Component", "pubsub", spec));
    let (app, node) = counting(subscribed(setup, "heard", json!({}))).await;
    let publish = |topic: &str, data: &'static str| {
        node.post(&format!("/v1.0/publish/pubsub/{topic}"))
            .body(data)
    };
    for response in join_all((0..4).map(|_| publish("meals", "fish").header(KEY, "a").send())).await
    {
        response.expect_empty();
    }
    publish("meals", "ants")
        .header(KEY, "a")
        .send()
        .await
        .expect_error(422, REUSED, "another request");
    for key in ids("key", 4) {
        publish(&format!("meals?metadata.partitionKey={key}"), "fish")
            .header(KEY, "a")
            .send()
            .await
            .expect(422);
    }
    let mut grpc = client(&node).await;
    let event = |data: &'static str| PublishEventRequest {
        pubsub_name: "pubsub".to_owned(),
        topic: "meals".to_owned(),
        data: data.into(),
        ..PublishEventRequest::default()
    };
    grpc.publish_event(with_key(event("fish"), "a"))
        .await
        .expect("a repetition");
    let other = PublishEventRequest {
        metadata: [(KEY.to_owned(), "a".to_owned())].into(),
        ..event("ants")
    };
    assert_eq!(
        reason(&grpc.publish_event(other).await.expect_err("another body")),
        REUSED
    );
    assert_eq!(kept(&node, "meals").await, 1);

    for entry_id in ids("entry", 2) {
        twenty(&node, "meals", 1).send().await.expect_empty();
        let entry = BulkPublishRequestEntry {
            entry_id,
            event: "milk".into(),
            content_type: "text/plain".to_owned(),
            ..Default::default()
        };
        let bulk = BulkPublishRequest {
            pubsub_name: "pubsub".to_owned(),
            topic: "meals".to_owned(),
            entries: vec![entry],
            ..Default::default()
        };
        let response = grpc
            .bulk_publish_event(with_key(bulk, "b"))
            .await
            .expect("an answer");
        assert!(response.into_inner().failed_entries.is_empty());
    }
    twenty(&node, "meals", 2)
        .send()
        .await
        .expect_error(422, REUSED, "another request");
    assert_eq!(kept(&node, "meals").await, 22);

    publish(&format!("heard?metadata.{KEY}=a"), "ants")
        .send()
        .await
        .expect_empty();
    publish("heard", "fish")
        .header(KEY, "a")
        .send()
        .await
        .expect(422);
    app.wait_for(1, "/heard", TIMEOUT).await;
    expect_no_key_at(&app);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repetition_of_a_bulk_publish_that_has_failed_in_part_stores_only_the_rest() {
    let spec = json!({"type": "pubsub.redis", "version": "v1", "metadata": [{"name": "maxEvents", "value": "1"}]});
    let node = Setup::default()
        .resource("pubsub.yaml", &document("Component", "pubsub", spec))
        .ready()
        .await;
    // These partition keys have different shards, and none has the home shard.
    let bulk = |keys: &[&str]| {
        keyed_bulk(
            node.http(),
            "meals",
            keys.iter().map(|key| (key.to_string(), json!(1))),
        )
    };
    bulk(&["a"]).send().await.expect_empty();
    let failed = bulk(&["a", "c"])
        .header(KEY, "k")
        .send()
        .await
        .expect(500)
        .json();
    assert_eq!(
        failed["failedEntries"].as_array().map(Vec::len),
        Some(1),
        "{failed}"
    );
    node.delete("/cluster/v1/topics/events?pubsub=pubsub&topic=meals")
        .send()
        .await
        .expect(200);
    for _attempt in 0..2 {
        bulk(&["a", "c"])
            .header(KEY, "k")
            .send()
            .await
            .expect_empty();
        assert_eq!(kept(&node, "meals").await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_client_of_a_route_has_keys_of_its_own() {
    let app = App::hosting(&[CAT]).await;
    let routes = json!({"/cats": {"to": "actor:cat", "apiKey": true, "idempotencyKey": true}, "/plain": "actor:cat"});
    let environment = json!({"routes": routes, "apiKeys": [{"key": "ann"}, {"key": "bob"}]});
    let ingress = IngressNode::start(&environment, |setup| setup.app(&app)).await;
    counts(&app, ingress.node.http());
    let by = |client| {
        ingress
            .post("/cats/tom/add")
            .header("x-api-key", client)
            .header("idempotency-key", "a")
    };
    let forged = || {
        ingress
            .post("/plain/tom/add")
            .header(KEY, "a")
            .header("idempotency-key", "a")
    };
    let as_user = by("ann").header("callboard-idempotency-user", "eve");
    for (asked, count) in [
        (by("ann"), "1"),
        (by("bob"), "2"),
        (as_user, "1"),
        (forged(), "3"),
        (forged(), "4"),
    ] {
        assert_eq!(asked.send().await.expect(201).text(), count);
    }
    by("ann")
        .body("other")
        .send()
        .await
        .expect_error(422, REUSED, "another request");
    by("ann")
        .header("cookie", "session=eve")
        .send()
        .await
        .expect(422);
    by("eve").send().await.expect(401);
    assert_eq!(add(&ingress.node, "tom", "a").await, (5, false));
    expect_no_key_at(&app);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_import_of_a_data_directory_brings_the_keys_of_actors_and_not_those_of_topics() {
    let (_old_app, mut old) = counting(Setup::new("zoo")).await;
    assert_eq!(add(&old, "tom", "a").await, (1, false));
    retried(|| twenty(&old, "meals", 1)).await.expect_empty();
    old.kill();
    let (_app, node) = counting(Setup::new("zoo").arg("--partitions=3")).await;
    finish(start(
        &node,
        &["import", old.data().to_str().expect("a path")],
    ))
    .await;
    assert_eq!(add(&node, "tom", "a").await, (1, true));
    assert_eq!(add(&node, "tom", "b").await, (2, false));
    // An import carries no events, so their publisher must be able to send them again.
    retried(|| twenty(&node, "meals", 1)).await.expect_empty();
    assert_eq!(kept(&node, "meals").await, 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_belong_to_their_app_and_survive_a_fail_over_and_a_restore() {
    let prepare = |at: usize, setup: Setup| {
        setup
            .with_app_id(["zoo", "zoo", "vet"][at])
            .arg(format!("--node-name=app-{at}"))
    };
    let configs = vec![json!({"entities": [CAT]}); 3];
    let mut cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    cluster.install_actors(|_at, app, node| counts(app, node));
    let cats = ids("cat", 8);
    for (at, count) in [(0, 1), (2, 2)] {
        for cat in &cats {
            assert_eq!(add(cluster.node(at), cat, "a").await.0, count);
        }
        retried(|| twenty(cluster.node(at), "meals", 1))
            .await
            .expect_empty();
    }
    let expect_kept = async |node: &Node| {
        for cat in &cats {
            assert_eq!(add(node, cat, "a").await, (1, true));
            retried(|| keyed(node, cat, "other", "a")).await.expect(422);
        }
        retried(|| twenty(node, "meals", 1)).await.expect_empty();
        retried(|| twenty(node, "meals", 2)).await.expect(422);
        assert_eq!(kept(node, "meals").await, 40);
    };
    let directory = tempfile::tempdir().expect("make a folder");
    let url = directory.path().to_str().expect("a path");
    finish(start(cluster.node(1), &["backup", url])).await;
    cluster.kill(0);
    expect_kept(cluster.node(1)).await;
    drop(cluster);

    let (_app, node) = counting(Setup::new("zoo").arg("--partitions=3")).await;
    finish(start(&node, &["restore", url])).await;
    expect_kept(&node).await;
    // An actor that goes back to a backup has the keys of that moment.
    assert_eq!(add(&node, &cats[0], "later").await, (3, false));
    for flags in [&["--type", CAT, "--id", &cats[0]][..], &["--overwrite"]] {
        finish(start(&node, &[&["restore", url][..], flags].concat())).await;
        assert_eq!(add(&node, &cats[0], "a").await, (1, true), "{flags:?}");
        assert_eq!(add(&node, &cats[0], "later").await, (3, false), "{flags:?}");
    }
}
