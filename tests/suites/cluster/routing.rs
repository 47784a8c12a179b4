//! Every node accepts calls for every actor, its state and its reminders, and for every app.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_tests::app::Reply;
use callboard_tests::cluster::{Cluster, ids, relay_body};
use callboard_tests::node::Node;
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use serde_json::{Value, json};

use crate::CAT;
use crate::growth::MOVED;

const ALL: [usize; 3] = [0, 1, 2];
/// A large body that must still be forwarded to another node and back.
const LARGE: usize = 1 << 20;

fn actor(id: &str) -> String {
    format!("/v1.0/actors/{CAT}/{id}")
}

async fn reads(cluster: &Cluster, id: &str, key: &str) -> Vec<(u16, String)> {
    let mut responses = Vec::new();
    for at in ALL {
        let response = cluster.node(at).get_state(CAT, id, key).await;
        responses.push((response.status, response.text()));
    }
    responses
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_through_each_of_three_nodes_reach_one_activation_of_each_actor() {
    let cluster = Cluster::start(3, &[CAT]).await;
    let actors = ids("one", 32);
    for _ in 0..3 {
        for at in ALL {
            for id in &actors {
                cluster.node(at).call(CAT, id, "who").await.expect(200);
            }
        }
    }
    let seen = cluster.calls_by_actor(CAT);
    for id in &actors {
        let turns = seen[id]
            .iter()
            .filter(|(_, call)| call.method != "DELETE")
            .count();
        assert_eq!(turns, 9, "{id}: each call is one turn");
    }
    assert!(
        cluster.duplicate_activations(CAT).is_empty(),
        "{:#?}",
        cluster.duplicate_activations(CAT)
    );
    assert!(
        cluster.overlaps(CAT).is_empty(),
        "{:#?}",
        cluster.overlaps(CAT)
    );
    let hosts = ALL
        .iter()
        .filter(|at| cluster.app(**at).count(&format!("/actors/{CAT}/")) > 0)
        .count();
    assert_eq!(hosts, 3, "every app has its share of 32 actors");
}

#[tokio::test(flavor = "multi_thread")]
async fn state_written_through_one_node_is_read_through_all_and_expires_for_all() {
    let cluster = Cluster::start(3, &[CAT]).await;
    for (n, id) in ids("state", 6).iter().enumerate() {
        let operations = json!([
            {"operation": "upsert", "request": {"key": "k", "value": n}},
            {"operation": "upsert", "request": {"key": "short", "value": "v", "metadata": {"ttlInSeconds": "3"}}},
        ]);
        let written = cluster
            .relay(
                n % 3,
                (CAT, id),
                "PUT",
                &format!("{}/state", actor(id)),
                operations,
            )
            .await;
        assert_eq!(written.status, 204, "{written:?}");
        assert_eq!(
            reads(&cluster, id, "k").await,
            vec![(200, n.to_string()); 3],
            "{id}"
        );
        eventually(
            TIMEOUT,
            "the short-lived key is gone, for all",
            async || {
                (reads(&cluster, id, "short").await == vec![(204, String::new()); 3]).then_some(())
            },
        )
        .await;
        assert_eq!(
            reads(&cluster, id, "k").await,
            vec![(200, n.to_string()); 3],
            "{id}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reminder_registered_through_one_node_is_shown_by_all_and_fires_once_and_not_early() {
    let cluster = Cluster::start(3, &[CAT]).await;
    let due = Duration::from_secs(2);
    for (n, id) in ids("remind", 6).iter().enumerate() {
        let begun = std::time::Instant::now();
        cluster
            .node(n % 3)
            .remind(CAT, id, "r", json!({"dueTime": "2s", "data": n}))
            .await;
        for at in ALL {
            let shown = cluster
                .node(at)
                .get(&format!("{}/reminders/r", actor(id)))
                .send()
                .await;
            assert_eq!(shown.expect(200).json()["data"], n, "{id} through {at}");
            let listed = cluster
                .node(at)
                .get(&format!("{}/reminders", actor(id)))
                .send()
                .await
                .expect(200)
                .text();
            assert!(listed.contains("\"r\""), "{id} through {at}: {listed}");
        }
        let fired = || -> Vec<_> {
            let path = format!("/actors/{CAT}/{id}/method/remind/r");
            ALL.iter()
                .flat_map(|at| cluster.app(*at).calls_to(&path))
                .collect()
        };
        let first = eventually(TIMEOUT, "it fires", async || fired().pop()).await;
        let after = first.started_at - begun;
        assert!(after >= due, "{id} fired after {after:?}");
        stays(
            Duration::from_millis(500),
            "the number of times it has fired",
            1,
            async || fired().len(),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timer_ticks_where_its_actor_lives() {
    let cluster = Cluster::start(3, &[CAT]).await;
    for (n, id) in ids("timer", 6).iter().enumerate() {
        let body = json!({"dueTime": "100ms", "period": "100ms", "callback": "tick"});
        let set = cluster
            .relay(
                n % 3,
                (CAT, id),
                "POST",
                &format!("{}/timers/t", actor(id)),
                body,
            )
            .await;
        assert_eq!(set.status, 204, "{set:?}");
        let path = format!("/actors/{CAT}/{id}/method/timer/t");
        eventually(TIMEOUT, "it ticks three times", async || {
            (ALL.iter()
                .map(|at| cluster.app(*at).count(&path))
                .sum::<usize>()
                >= 3)
                .then_some(())
        })
        .await;
    }
    assert!(
        cluster.duplicate_activations(CAT).is_empty(),
        "{:#?}",
        cluster.duplicate_activations(CAT)
    );
}

/// No tick comes, so only the notice of the other node can end the timers.
#[tokio::test(flavor = "multi_thread")]
async fn a_timer_ends_on_its_node_when_another_node_deletes_or_replaces_it() {
    let cluster = Cluster::start(2, &[CAT]).await;
    let path = |name| format!("{}/timers/{name}", actor("felix"));
    let set = async |at: usize, name, period| {
        let timer = json!({"dueTime": "1h", "period": period});
        let request = cluster.node(at).post(&path(name)).json(&timer);
        request.send().await.expect_empty();
    };
    let wait_for_periods = async |expected: &[&str]| {
        let path = format!("/cluster/v1/activation?type={CAT}&id=felix");
        eventually(TIMEOUT, "the old timers have ended", async || {
            let actor = cluster.node(0).get(&path).send().await.expect(200).json();
            let timers = actor["timers"].as_array()?.iter();
            timers
                .map(|timer| timer["period"].as_str())
                .eq(expected.iter().copied().map(Some))
                .then_some(())
        })
        .await;
    };

    for name in ["deleted", "kept", "replaced"] {
        set(0, name, "1h").await;
    }
    cluster
        .node(1)
        .delete(&path("deleted"))
        .send()
        .await
        .expect_empty();
    set(1, "replaced", "2h").await;
    // A read does not wait for the notices.
    for at in [0, 1] {
        let list = cluster.node(at).get(&format!("{}/timers", actor("felix")));
        assert_eq!(
            crate::statistics::columns(
                &list.send().await.expect(200).json()["timers"],
                &["/name", "/period"]
            ),
            json!([["kept", "@every 1h0m0s"], ["replaced", "@every 2h0m0s"]])
        );
    }
    wait_for_periods(&["1h", "2h"]).await;

    cluster
        .node(1)
        .delete(&actor("felix"))
        .send()
        .await
        .expect_empty();
    wait_for_periods(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_invokes_the_apps_of_other_nodes_with_status_headers_and_bodies_both_ways() {
    let cluster = Cluster::start(3, &[CAT]).await;
    for at in ALL {
        cluster.app(at).on("/echo", move |call| async move {
            let status = call
                .query
                .as_deref()
                .and_then(|query| query.parse().ok())
                .unwrap_or(200);
            let (kind, asked) = (
                call.header("content-type").unwrap_or_default(),
                call.header("x-asked").unwrap_or_default(),
            );
            Reply::status(status)
                .header("content-type", kind)
                .header("x-answered", asked)
                .header("x-app", &at.to_string())
                .body(call.body.clone())
        });
    }
    for from in ALL {
        for to in ALL {
            for (status, size) in [(200, 0), (201, 1), (404, 70_000), (503, LARGE)] {
                let path = format!("/v1.0/invoke/app-{to}/method/echo?{status}");
                let body: Vec<u8> = (0..size).map(|n| (n % 251) as u8).collect();
                let request = cluster
                    .node(from)
                    .post(&path)
                    .header("x-asked", "why")
                    .header("content-type", "a/b");
                let response = eventually(TIMEOUT, "the app is known", async || {
                    let response = cluster
                        .node(from)
                        .get(&format!("/v1.0/invoke/app-{to}/method/echo"))
                        .send()
                        .await;
                    (response.status == 200).then_some(())
                });
                response.await;
                let response = request.body(body.clone()).send().await.expect(status);
                assert_eq!(
                    response.header("x-app"),
                    Some(to.to_string().as_str()),
                    "{from} to {to}"
                );
                assert_eq!(response.header("x-answered"), Some("why"), "{from} to {to}");
                assert_eq!(
                    response.header("content-type"),
                    Some("a/b"),
                    "{from} to {to}"
                );
                assert!(
                    response.body == body,
                    "{from} to {to}: {} of {size} bytes",
                    response.body.len()
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_that_no_node_has_is_refused_as_on_a_node_alone() {
    let path = "/v1.0/invoke/nobody/method/x";
    // This test ends its first cluster before it starts the second one, because each one needs a
    // slot.
    let expected = Cluster::start(1, &[CAT])
        .await
        .node(0)
        .get(path)
        .send()
        .await;
    let cluster = Cluster::start(3, &[CAT]).await;
    for at in ALL {
        let response = cluster.node(at).get(path).send().await;
        assert_eq!(
            (response.status, response.text()),
            (expected.status, expected.text()),
            "through {at}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_that_comes_back_over_another_node_enters_the_actor_it_began_at() {
    let hosting = |kind: &str| json!({"entities": [kind], "reentrancy": {"enabled": true}});
    let cluster = Cluster::from_configs(&[hosting("a"), hosting("b"), json!({})]).await;
    for entrance in ALL {
        let id = format!("chain-{entrance}");
        let back = relay_body(
            "POST",
            &format!("/v1.0/actors/a/{id}/method/who"),
            Value::Null,
        );
        let over = format!("/v1.0/actors/b/{id}/method/relay");
        let first = cluster
            .relay(entrance, ("a", &id), "POST", &over, back)
            .await;
        assert_eq!(first.status, 200, "{first:?}");
        let second: Value = serde_json::from_str(&first.text).expect("the answer of b");
        assert_eq!(
            (&second["at"], &second["status"], &second["text"]),
            (&json!(1), &json!(200), &json!("0"))
        );
        let chains = |at: usize, kind: &str| -> Vec<_> {
            let calls = cluster
                .app(at)
                .calls_to(&format!("/actors/{kind}/{id}/method/"));
            calls
                .iter()
                .map(|call| call.header("dapr-reentrancy-id").expect("an id").to_owned())
                .collect()
        };
        let (a, b) = (chains(0, "a"), chains(1, "b"));
        assert_eq!((a.len(), b.len()), (2, 1));
        assert!(
            a.iter().all(|chain| *chain == b[0]),
            "one chain: {a:?}, {b:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_zone_has_a_copy_of_every_partition_and_a_heavier_node_more_of_them() {
    let config = || json!({"entities": [CAT]});
    let members: [(&[&str], Value); 4] = [
        (&["--zone=a"], config()),
        (&["--zone=a", "--weight=3"], config()),
        (&["--zone=b"], config()),
        (&["--zone=c"], config()),
    ];
    let cluster = Cluster::from_members(&members).await;
    // The planner moves a few partitions at a time, so the table is also at rest between two of its
    // steps.
    let is_by_weight =
        |held: &[u32; 4]| held[1] >= 2 * held[0] && held[0] > 0 && held[2] == held[3];
    eventually(MOVED, "the heavier node has twice the copies", async || {
        Some(held_copies(cluster.node(3)).await).filter(is_by_weight)
    })
    .await;
}

/// How many copies each of the four nodes has. Each partition must have one in each zone.
async fn held_copies(node: &Node) -> [u32; 4] {
    let table = node
        .get("/cluster/v1/partitions")
        .send()
        .await
        .expect(200)
        .json();
    let mut held = [0; 4];
    for row in table["partitions"].as_array().expect("rows") {
        let names = row["replicas"]
            .as_array()
            .expect("replicas")
            .iter()
            .map(|replica| replica["name"].as_str());
        let places: Vec<usize> = names
            .map(|name| {
                name.and_then(|name| name.strip_prefix("app-")?.parse().ok())
                    .expect("a name")
            })
            .collect();
        places.iter().for_each(|place| held[*place] += 1);
        let zones: BTreeSet<_> = places
            .iter()
            .map(|place| ["a", "a", "b", "c"][*place])
            .collect();
        assert_eq!(zones.len(), 3, "{row:#}");
    }
    held
}
