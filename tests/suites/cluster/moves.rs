//! Activations when owners and hosts change. An activation stays if its host stays, and ends if its
//! actor gets another host.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::app::{Call, Reply};
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::request;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::CAT;

/// Idle after [`IDLE`].
const BRIEF: &str = "brief";
const IDLE: Duration = Duration::from_secs(12);
/// Reentrant.
const LOOP: &str = "loop";
/// The time within which everything on a node has moved to other nodes.
const DRAINED: Duration = Duration::from_secs(60);
/// Idle actors move to new hosts only when the set of hosts has not changed for ten seconds; the
/// rest is time to move.
const REBALANCED: Duration = Duration::from_secs(45);

/// Lets the actors of an app count as an SDK would: state is read once, by the first turn of an
/// instance, kept in memory and written by each turn. A `DELETE` ends the instance.
fn counts(cluster: &Cluster, at: usize) {
    let own = cluster.node(at).http();
    let instances: Arc<Mutex<HashMap<String, u64>>> = Arc::default();
    cluster.app(at).on(&format!("/actors/{CAT}/"), move |call| {
        count(own, instances.clone(), call)
    });
}

async fn count(own: SocketAddr, instances: Arc<Mutex<HashMap<String, u64>>>, call: Call) -> Reply {
    let id = call.path.split('/').nth(3).unwrap_or_default().to_owned();
    if call.method == "DELETE" {
        instances.lock().remove(&id);
        return Reply::ok();
    }
    let known = instances.lock().get(&id).copied();
    let last = match known {
        Some(last) => last,
        None => {
            let read = request(own, "GET", &format!("/v1.0/actors/{CAT}/{id}/state/n"))
                .send()
                .await;
            if read.status == 200 {
                read.json().as_u64().expect("a number")
            } else {
                0
            }
        }
    };
    let next = last + 1;
    let operations = json!([{"operation": "upsert", "request": {"key": "n", "value": next}}]);
    let path = format!("/v1.0/actors/{CAT}/{id}/state");
    let written = request(own, "PUT", &path).json(&operations).send().await;
    if written.status != 204 {
        return Reply::status(500).body(written.text());
    }
    instances.lock().insert(id, next);
    Reply::ok().body(next.to_string())
}

/// Calls each actor once, through different nodes. Each response is the number of calls of that
/// actor so far.
async fn all_count(cluster: &Cluster, entrances: &[usize], actors: &[String], expected: u64) {
    let each = actors.iter().enumerate().map(async |(n, id)| {
        let response = cluster
            .node(entrances[n % entrances.len()])
            .call(CAT, id, "add")
            .await
            .expect(200);
        assert_eq!(response.text(), expected.to_string(), "{id}");
    });
    join_all(each).await;
}

/// How many `DELETE` requests for actors of this type the apps have received.
fn deleted(cluster: &Cluster, kind: &str) -> usize {
    deleted_among(cluster, kind, "")
}

/// The same, for the actors whose ids begin with `prefix`.
fn deleted_among(cluster: &Cluster, kind: &str, prefix: &str) -> usize {
    (0..cluster.len())
        .map(|at| {
            cluster
                .app(at)
                .count_with_method("DELETE", &format!("/actors/{kind}/{prefix}"))
        })
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_activations_survive_a_partition_move_with_a_current_cache_on_a_quiet_machine() {
    let config = json!({
        "entities": [CAT, BRIEF, LOOP],
        "entitiesConfig": [
            {"entities": [BRIEF], "actorIdleTimeout": format!("{}s", IDLE.as_secs())},
            {"entities": [LOOP], "reentrancy": {"enabled": true}}
        ]
    });
    // Four nodes: when one is drained, each partition still has three voters and can be handed
    // over.
    let mut cluster = Cluster::from_configs(&vec![config; 4]).await;
    (0..4).for_each(|at| counts(&cluster, at));
    let all = [0, 1, 2, 3];
    let (actors, looping, brief) = (ids("kept", 24), ids("loop", 12), ids("brief", 12));
    all_count(&cluster, &all, &actors, 1).await;
    let who = async |kind: &str, id: &str| {
        cluster
            .node(0)
            .call(kind, id, "who")
            .await
            .expect(200)
            .text()
    };
    let mut homes = BTreeMap::new();
    for id in &looping {
        homes.insert(id.clone(), who(LOOP, id).await);
    }
    // A timer and a reminder for each actor, set through different nodes.
    for id in &looping[..6] {
        let ticks = json!({"dueTime": "500ms", "period": "500ms"});
        cluster
            .node(0)
            .post(&format!("/v1.0/actors/{LOOP}/{id}/timers/t"))
            .json(&ticks)
            .send()
            .await
            .expect_empty();
        cluster
            .node(2)
            .remind(LOOP, id, "r", json!({"dueTime": "1s", "period": "1s"}))
            .await;
    }
    // The idle time counts from the start of a call, not from its response.
    let mut used = Instant::now();
    for id in &brief {
        used = Instant::now();
        who(BRIEF, id).await;
    }

    cluster
        .node(1)
        .post("/cluster/v1/drain")
        .timeout(DRAINED)
        .send()
        .await
        .expect(200);
    let moved = Instant::now();
    println!("drained after {:?}", moved - used);
    let heard = |id: &str, what: &str| -> usize {
        let path = format!("/actors/{LOOP}/{id}/method/{what}");
        all.iter().map(|at| cluster.app(*at).count(&path)).sum()
    };
    let before: Vec<_> = looping[..6]
        .iter()
        .map(|id| (heard(id, "timer/t"), heard(id, "remind/r")))
        .collect();
    all_count(&cluster, &all, &actors, 2).await;
    for (id, home) in &homes {
        assert_eq!(who(LOOP, id).await, *home, "{id} lives where it lived");
        // The actor calls itself inside its turn, through its own node.
        let path = format!("/v1.0/actors/{LOOP}/{id}/method/who");
        let nested = cluster
            .relay(2, (LOOP, id), "POST", &path, Value::Null)
            .await;
        assert_eq!(
            (nested.status, &nested.text),
            (200, home),
            "{id} enters itself"
        );
    }
    for (id, before) in looping.iter().zip(before) {
        let what = format!("timer and reminder of {id} go on");
        let goes_on = || heard(id, "timer/t") > before.0 + 1 && heard(id, "remind/r") > before.1;
        eventually(TIMEOUT, &what, async || goes_on().then_some(())).await;
    }
    // An actor may follow its partition to another host, but only after the set of hosts has been
    // the same for a while.
    if moved.elapsed() < Duration::from_secs(9) {
        assert_eq!(
            (deleted(&cluster, CAT), deleted(&cluster, LOOP)),
            (0, 0),
            "no actor was deactivated"
        );
    } else {
        println!("too slow to tell a move of the owner from one of the host");
    }
    let what = "actors without calls are idle after their time";
    eventually(TIMEOUT, what, async || {
        (deleted(&cluster, BRIEF) == brief.len()).then_some(())
    })
    .await;
    assert!(used.elapsed() >= IDLE, "after {:?}", used.elapsed());

    // The partitions move back; the node's app has kept running.
    cluster.node_mut(1).restart_ready().await;
    cluster.wait_settled().await;
    all_count(&cluster, &all, &actors, 3).await;
    cluster
        .node(2)
        .post("/cluster/v1/drain")
        .timeout(DRAINED)
        .send()
        .await
        .expect(200);
    all_count(&cluster, &all, &actors, 4).await;
    assert!(
        cluster.overlaps(CAT).is_empty(),
        "{:#?}",
        cluster.overlaps(CAT)
    );
    assert!(
        cluster.overlaps(BRIEF).is_empty(),
        "{:#?}",
        cluster.overlaps(BRIEF)
    );
}

/// Each of the two nodes is the only voter of some groups.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_nodes_stops_and_the_other_takes_over_everything_on_a_quiet_machine() {
    let mut cluster = Cluster::start(2, &[CAT]).await;
    cluster.wait_settled().await;
    (0..2).for_each(|at| counts(&cluster, at));
    let actors = ids("pair", 32);
    all_count(&cluster, &[0, 1], &actors, 1).await;
    // The second node stops as soon as it has seen that the first one is back.
    for (stops, stays, expected) in [(1, 0, 2), (0, 1, 3)] {
        eventually(TIMEOUT, "it knows of the other one", async || {
            let nodes = cluster
                .node(stops)
                .get("/cluster/v1/nodes")
                .send()
                .await
                .expect(200)
                .json();
            nodes["nodes"]
                .as_array()?
                .iter()
                .all(|node| node["state"] == "up")
                .then_some(())
        })
        .await;
        cluster.node(stops).terminate();
        assert!(cluster.node_mut(stops).wait_exit(TIMEOUT).await.success());
        all_count(&cluster, &[stays], &actors, expected).await;
        cluster.node_mut(stops).restart_ready().await;
    }
}

/// Storage nodes without actors, and gateways whose apps host them all.
async fn of_gateways(gateways: usize) -> Cluster {
    let storage: (&[&str], Value) = (&["--role=storage"], json!({}));
    let gateway: (&[&str], Value) = (&["--role=gateway"], json!({"entities": [CAT]}));
    let members = std::iter::repeat_n(storage, 3).chain(std::iter::repeat_n(gateway, gateways));
    Cluster::from_members(&members.collect::<Vec<_>>()).await
}

/// The host of each actor, as its app reports it.
async fn homes(cluster: &Cluster, actors: &[String]) -> Vec<usize> {
    homes_of(cluster, &[0, 1, 2], actors).await
}

async fn homes_of(cluster: &Cluster, entrances: &[usize], actors: &[String]) -> Vec<usize> {
    let mut homes = Vec::new();
    for part in actors.chunks(32) {
        let asked = part.iter().enumerate().map(async |(n, id)| {
            let response = cluster
                .node(entrances[n % entrances.len()])
                .call(CAT, id, "who")
                .await
                .expect(200);
            response
                .text()
                .parse::<usize>()
                .expect("the place of an app")
        });
        homes.extend(join_all(asked).await);
    }
    homes
}

fn loads(cluster: &Cluster, homes: &[usize]) -> Vec<usize> {
    (3..cluster.len())
        .map(|at| homes.iter().filter(|home| **home == at).count())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn actors_spread_over_all_hosts_and_a_new_host_gets_only_its_share_of_the_idle_ones() {
    let mut cluster = of_gateways(6).await;
    let actors = ids("spread", 600);
    // A new host gets actors only after two seconds.
    eventually(TIMEOUT, "every host counts", async || {
        let probes = homes(&cluster, &ids("probe", 64)).await;
        loads(&cluster, &probes)
            .iter()
            .all(|load| *load > 0)
            .then_some(())
    })
    .await;
    let before = homes(&cluster, &actors).await;
    let (spread, mean) = (loads(&cluster, &before), actors.len() / 6);
    println!("{spread:?} of {} actors", actors.len());
    assert!(
        spread.iter().all(|load| *load > 0 && *load <= mean * 3 / 2),
        "{spread:?}"
    );

    // The probes do not count. They began before every host counted, so some of them may still be
    // on the move.
    let gone = deleted_among(&cluster, CAT, "spread-");
    let newcomer = cluster
        .join_with_args(&["--role=gateway"], json!({"entities": [CAT]}))
        .await;
    let share = actors.len() / 7;
    let mut seen = (0, Instant::now());
    let moved = eventually(
        REBALANCED,
        "actors at rest have moved, and no more do",
        async || {
            let moved = deleted_among(&cluster, CAT, "spread-") - gone;
            if moved != seen.0 {
                seen = (moved, Instant::now());
            }
            (moved > 0 && seen.1.elapsed() > Duration::from_secs(6)).then_some(moved)
        },
    )
    .await;
    let after = homes(&cluster, &actors).await;
    let (came, left) = (
        after.iter().filter(|home| **home == newcomer).count(),
        before
            .iter()
            .zip(&after)
            .filter(|(before, after)| before != after)
            .count(),
    );
    println!(
        "{moved} were let go, {left} live elsewhere, {came} at the newcomer, whose share is {share}"
    );
    assert!(
        came >= share / 2 && left <= share * 3 / 2 && came == left,
        "{:?}",
        loads(&cluster, &after)
    );
    assert!(
        cluster.overlaps(CAT).is_empty(),
        "{:#?}",
        cluster.overlaps(CAT)
    );
    assert!(
        cluster.duplicate_activations(CAT).is_empty(),
        "{:#?}",
        cluster.duplicate_activations(CAT)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_host_does_not_affect_the_actors_of_other_hosts_in_a_handover() {
    let mut cluster = of_gateways(2).await;
    let actors = ids("kept", 48);
    eventually(TIMEOUT, "both hosts count", async || {
        loads(&cluster, &homes(&cluster, &actors).await)
            .iter()
            .all(|load| *load > 0)
            .then_some(())
    })
    .await;
    cluster.kill(3);
    // The other host activates the actors of the lost host. Their old instances have received no
    // `DELETE`.
    eventually(TIMEOUT, "one host has them all", async || {
        let served = actors
            .iter()
            .enumerate()
            .map(async |(n, id)| cluster.node(n % 3).call(CAT, id, "who").await);
        join_all(served)
            .await
            .iter()
            .all(|response| response.status == 200 && response.text() == "4")
            .then_some(())
    })
    .await;
    let let_go = deleted(&cluster, CAT);
    cluster.node(0).terminate();
    cluster.node_mut(0).wait_exit(TIMEOUT).await;
    assert!(
        homes_of(&cluster, &[1, 2], &actors)
            .await
            .iter()
            .all(|home| *home == 4)
    );
    assert_eq!(
        deleted(&cluster, CAT),
        let_go,
        "actors at rest outlive the hand-over"
    );
    assert!(
        cluster.overlaps(CAT).is_empty(),
        "{:#?}",
        cluster.overlaps(CAT)
    );
}
