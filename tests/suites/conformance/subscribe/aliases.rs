//! Two names for one broker.

use std::net::Ipv4Addr;

use callboard_tests::cluster::Cluster;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use super::{entry, local_component, publish, publish_numbers, subscribing_app};

pub(super) fn redis(name: &str, host: &str, more: &[(&str, &str)]) -> String {
    let mut settings = vec![json!({"name": "redisHost", "value": host})];
    settings.extend(
        more.iter()
            .map(|(name, value)| json!({"name": name, "value": value})),
    );
    document(
        "Component",
        name,
        json!({"type": "pubsub.redis", "version": "v1", "metadata": settings}),
    )
}

fn printed(node: &Node, words: &[&str]) -> String {
    let output = node.run_command(words);
    assert!(
        output.status.success(),
        "{words:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_names_share_their_topics_also_with_other_addresses_after_a_restore() {
    let with_hosts = |first: &str, second: &str| {
        Setup::default()
            .resource("a.yaml", &redis("out", first, &[]))
            .resource("b.yaml", &redis("in", second, &[]))
    };
    let app = subscribing_app(json!([entry("in", "orders", "/in/orders")])).await;
    let mut old = with_hosts("localhost:6379", "127.0.0.1")
        .app(&app)
        .ready()
        .await;
    publish_numbers(&old, "out", "orders", 20).await;
    assert_eq!(
        app.wait_for(20, "/in/orders", TIMEOUT).await[0].header("pubsubname"),
        Some("in")
    );
    assert!(printed(&old, &["topics", "--pubsub=in"]).contains("out,in"));
    publish(&old, "out", "unread", json!(1)).await;
    assert_eq!(
        printed(&old, &["topics", "purge", "unread", "--pubsub=in"]),
        "Deleted 1 event.\n"
    );
    publish(&old, "out", "later", json!("kept")).await;
    let url = old.setup().home().join("backups").display().to_string();
    printed(&old, &["backup", &url]);
    old.kill();

    let app = subscribing_app(json!([entry("in", "later", "/in/later")])).await;
    let node = with_hosts("localhost:1", "localhost:2")
        .app(&app)
        .ready()
        .await;
    printed(&node, &["restore", &url]);
    assert_eq!(
        app.wait_for(1, "/in/later", TIMEOUT).await[0].json()["data"],
        "kept"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_name_closes_its_protected_topic_on_a_node_that_lacks_its_file() {
    let prepare = |at: usize, setup: Setup| {
        if at == 0 {
            return setup
                .with_app_id("shop")
                .resource("local.yaml", &local_component());
        }
        let subscription = |name, topic| {
            document(
                "Subscription",
                name,
                entry("in", topic, &format!("/in/{name}")),
            )
        };
        let files = [
            redis("in", "localhost", &[]),
            subscription("news", "news"),
            subscription("pay", "p*"),
        ];
        setup
            .with_app_id("spy")
            .resource("in.yaml", &files.join("\n---\n"))
    };
    let configs = ["Cat", "Dog"].map(|kind| json!({"entities": [kind]}));
    let cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    cluster.app(1).respond_with("/in/", 200, "");
    let shop = cluster.node(0);
    let spy = cluster.node(1);
    publish(spy, "in", "post", json!("open")).await;
    cluster.app(1).wait_for(1, "/in/pay", TIMEOUT).await;

    let scopes = [
        ("protectedTopics", "pay"),
        ("publishingScopes", "shop=pay,news"),
    ];
    shop.write_resource("out.yaml", &redis("out", "localhost", &scopes));
    shop.hang_up();
    let pay = async || {
        shop.post("/v1.0/publish/out/pay")
            .json(&"secret")
            .send()
            .await
            .status
    };
    eventually(TIMEOUT, "the new name works", async || {
        (pay().await == 204).then_some(())
    })
    .await;
    assert_eq!(
        spy.post("/v1.0/publish/in/pay")
            .json(&"forged")
            .send()
            .await
            .status,
        403
    );
    spy.wait_log("do not let this app subscribe to topic p*", TIMEOUT)
        .await;
    publish(shop, "out", "news", json!("open")).await;
    cluster.app(1).wait_for(1, "/in/news", TIMEOUT).await;
    assert_eq!(cluster.app(1).count("/in/pay"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outbox_dead_letters_a_seek_and_delayed_events_work_through_aliases() {
    let mut failing = entry("in", "orders", "/orders");
    failing["deadLetterTopic"] = json!("dead");
    let app = subscribing_app(json!([failing, entry("out", "de*", "/in/dead")])).await;
    app.respond_with("/orders", 200, r#"{"status": "DROP"}"#);
    let outbox = json!([{"name": "outboxPublishPubsub", "value": "out"}, {"name": "outboxPublishTopic", "value": "orders"}]);
    let store = document(
        "Component",
        "s",
        json!({"type": "state.callboard", "version": "v1", "metadata": outbox}),
    );
    let names = ["first", "in", "out"]
        .map(|name| redis(name, "localhost", &[]))
        .join("\n---\n");
    let node = Setup::new("shop")
        .resource("names.yaml", &names)
        .resource("s.yaml", &store)
        .app(&app)
        .ready()
        .await;

    let upsert = json!({"operation": "upsert", "request": {"key": "k", "value": 1}});
    node.post("/v1.0/state/s/transaction")
        .json(&json!({"operations": [upsert]}))
        .send()
        .await
        .expect_empty();
    app.wait_for_responses(1, "/in/dead", TIMEOUT).await;
    app.respond_with("/orders", 200, "");
    assert_eq!(
        printed(
            &node,
            &["topics", "send-back", "dead", "--all", "--pubsub=out"]
        ),
        "Sent 1 event back.\n"
    );
    app.wait_for_responses(2, "/orders", TIMEOUT).await;
    printed(
        &node,
        &[
            "topics",
            "seek",
            "dead",
            "--group=shop",
            "--to=oldest",
            "--pubsub=in",
        ],
    );
    app.wait_for_responses(2, "/in/dead", TIMEOUT).await;
    printed(
        &node,
        &[
            "topics",
            "seek",
            "de*",
            "--group=shop",
            "--to=oldest",
            "--pubsub=in",
        ],
    );
    app.wait_for(3, "/in/dead", TIMEOUT).await;

    publish(
        &node,
        "out",
        "orders?metadata.ScheduledEnqueueTimeUtc=2099-06-01T00:00:00Z",
        json!(2),
    )
    .await;
    assert!(
        printed(
            &node,
            &["topics", "events", "orders", "--delayed", "--pubsub=in"]
        )
        .contains("2099-06")
    );
    assert!(
        printed(&node, &["topics"])
            .lines()
            .any(|row| row.contains("2099-06") && row.contains("first,in,out"))
    );
}
