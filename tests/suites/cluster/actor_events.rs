//! Topic to actor: the writes of an event's turn, and the events that it publishes, take effect
//! together and once.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use callboard_tests::app::{Call, Reply};
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::events::{keyed_bulk, subscribed};
use callboard_tests::http::request;
use callboard_tests::node::{Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use parking_lot::Mutex;
use serde_json::json;

use super::CAT;

const MEALS: u64 = 3;

/// Adds 1 to the cat's count, and publishes the sum. The first attempt of each cat's second meal
/// fails after that.
async fn eat(node: SocketAddr, call: Call, failed: Arc<Mutex<BTreeSet<String>>>) -> Reply {
    if !call.path.ends_with("/method/eat") {
        return Reply::ok();
    }
    let data = call.json()["data"].take();
    let id = data["cat"].as_str().expect("an id").to_owned();
    assert_eq!(call.path, format!("/actors/{CAT}/{id}/method/eat"));
    let state = format!("/v1.0/actors/{CAT}/{id}/state");
    let stored = request(node, "GET", &format!("{state}/meals")).send().await;
    let meals = stored.text().parse::<u64>().unwrap_or(0) + 1;
    let save = json!([{"operation": "upsert", "request": {"key": "meals", "value": meals}}]);
    let saved = request(node, "POST", &state).json(&save).send().await;
    let fails = data["meal"] == 2 && failed.lock().insert(id.clone());
    let purr = json!({"cat": id, "meals": meals, "fails": fails});
    let publish = request(node, "POST", "/v1.0/publish/pubsub/purrs").json(&purr);
    let published = publish
        .header("traceparent", call.header("traceparent").expect("a trace"))
        .send()
        .await;
    let is_done = !fails && (stored.status == 200 || stored.status == 204);
    Reply::status(
        if is_done && saved.status == 204 && published.status == 204 {
            200
        } else {
            500
        },
    )
}

/// With two nodes and eight cats, the shard, the actor's owner and its host are often on different
/// nodes.
#[tokio::test]
async fn a_failed_turn_leaves_no_state_and_no_event_and_its_retry_has_the_effect_once() {
    let prepare = |at: usize, setup: Setup| {
        let setup = setup
            .with_app_id("zoo")
            .arg(format!("--node-name=app-{at}"));
        let settings = json!([{"name": "redeliverInterval", "value": "50ms"}]);
        let spec = json!({"type": "pubsub.redis", "version": "v1", "metadata": settings});
        let pubsub = document("Component", "pubsub", spec);
        let to_cats = json!({"actorType": CAT, "actorMethod": "eat", "actorId": "event.data.cat"});
        subscribed(
            subscribed(setup.resource("pubsub.yaml", &pubsub), "meals", to_cats),
            "purrs",
            json!({}),
        )
    };
    let config = json!({"entities": [CAT]});
    let mut cluster = Cluster::with_setup(
        &[config.clone(), config],
        Ipv4Addr::LOCALHOST.into(),
        prepare,
    )
    .await;
    let (failed, purrs) = (
        Arc::new(Mutex::new(BTreeSet::new())),
        Arc::new(Mutex::new(BTreeSet::new())),
    );
    let heard = purrs.clone();
    cluster.install_actors(move |_at, app, node| {
        let (failed, heard) = (failed.clone(), heard.clone());
        app.on(&format!("/actors/{CAT}/"), move |call| {
            eat(node, call, failed.clone())
        });
        app.on("/purrs", move |call| {
            let data = call.json()["data"].take();
            heard.lock().insert((
                data["cat"].to_string(),
                data["meals"].as_u64(),
                data["fails"] == true,
            ));
            async { Reply::ok() }
        });
    });

    let cats = ids("cat", 8);
    let all = || (1..=MEALS).flat_map(|meal| cats.iter().map(move |cat| (cat.clone(), meal)));
    let events = all().map(|(cat, meal)| (cat.clone(), json!({"cat": cat, "meal": meal})));
    keyed_bulk(cluster.node(0).http(), "meals", events)
        .send()
        .await
        .expect_empty();

    // The events of one actor arrive in order, so the purr of a failed turn would have come before
    // the last one.
    let expected: BTreeSet<_> = all()
        .map(|(cat, meal)| (json!(cat).to_string(), Some(meal), false))
        .collect();
    eventually(TIMEOUT, "each cat has purred for each meal", async || {
        purrs.lock().is_superset(&expected).then_some(())
    })
    .await;
    assert_eq!(*purrs.lock(), expected);
    for cat in &cats {
        assert_eq!(
            cluster.node(1).stored_state(CAT, cat, "meals").await,
            Some(json!(MEALS)),
            "{cat}"
        );
        let turns = format!("/actors/{CAT}/{cat}/method/eat");
        assert!(
            cluster.app(0).count(&turns) + cluster.app(1).count(&turns) > MEALS as usize,
            "{cat}"
        );
    }
}
