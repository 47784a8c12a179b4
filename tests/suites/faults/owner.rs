//! `kill -9` of owners, of the leader of the meta group, and of all nodes at once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::request;
use callboard_tests::time_limit;
use callboard_tests::wait::{Gate, TIMEOUT, eventually, stays};
use futures_util::future::join_all;
use serde_json::json;

use crate::dose::{ROUNDS, dose};
use crate::load::{Load, http_endpoints, quantile};
use crate::register::{KIND, Turns};
use crate::scene::{Owners, Scene, probe_actors, report, slack};

/// Calls of a killed node's actors succeed again: 99 of 100 within the first time, all within the
/// second.
const PROMISED: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(5));
const PROBES: usize = 64;
const LANES: usize = 8;
const RATE: f64 = 200.0;
/// How long the test watches the actors of the other nodes after a node was killed.
const AFTERMATH: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn actors_of_a_killed_owner_answer_again_soon_and_nothing_acknowledged_is_lost() {
    let rounds = dose(ROUNDS, 5);
    let mut cluster = Cluster::start(3, &[KIND]).await;
    let turns = Turns::install(&mut cluster);
    let probes = ids("probe", PROBES);
    let (mut again, mut before, mut after) = (Vec::new(), Vec::new(), Vec::new());
    let (mut calls, mut failed) = (0, 0);
    for round in 1..=rounds {
        let owners = Owners::fetch(&cluster, 0).await;
        // The node that owns the most of these actors.
        let victim = (0..3)
            .max_by_key(|at| owners.owned_by(*at, &probes).len())
            .expect("three nodes");
        let spared: Vec<_> = (0..3).filter(|at| *at != victim).collect();
        probe_actors(&cluster, &spared, &probes, Instant::now()).await;
        let begun = Instant::now();
        let load = Load::start(
            &format!("kill-{round}"),
            &http_endpoints(&cluster, &spared),
            LANES,
            RATE,
        );
        load.wait_for_calls(200).await;
        let killed = cluster.kill(victim);
        let spans = probe_actors(&cluster, &spared, &probes, killed).await;
        tokio::time::sleep(AFTERMATH.saturating_sub(killed.elapsed())).await;
        let seen = load.stop(&http_endpoints(&cluster, &spared)).await;
        seen.verify(&turns);
        let theirs = owners.owned_by(victim, &probes);
        let mut spans: Vec<_> = theirs.iter().map(|actor| spans[actor]).collect();
        spans.sort();
        let unaffected = |register: &str| owners.owner(register) != Some(victim);
        before.extend(seen.latencies(begun, killed, unaffected));
        after.extend(seen.latencies(killed, killed + AFTERMATH, unaffected));
        println!(
            "round {round}/{rounds}: node {victim} killed, {} actors answer again after {:.2?} \
             to {:.2?}; {} calls, {} failed",
            spans.len(),
            spans.first().copied().unwrap_or_default(),
            spans.last().copied().unwrap_or_default(),
            seen.operations.len(),
            seen.failed
        );
        again.extend(spans);
        calls += seen.operations.len();
        failed += seen.failed;
        cluster.node_mut(victim).restart_ready().await;
    }
    for sorted in [&mut again, &mut before, &mut after] {
        sorted.sort();
    }
    let (p50, p99, max) = (
        quantile(&again, 0.5),
        quantile(&again, 0.99),
        quantile(&again, 1.0),
    );
    let (baseline, others) = (quantile(&before, 0.99), quantile(&after, 0.99));
    report(
        "`kill -9` of the owner",
        &format!("{rounds} times"),
        &format!(
            "{} actors answered again after p50 {p50:.2?}, p99 {p99:.2?}, max {max:.2?}; the \
             others' p99 {others:.1?} after {baseline:.1?} before; {calls} calls add up, \
             {failed} without an answer",
            again.len()
        ),
    );
    time_limit::check("99 of 100 actors answer again", p99, PROMISED.0 * slack());
    time_limit::check("the last actor answers again", max, PROMISED.1 * slack());
    // With only a few calls, the 99th percentile has no meaning.
    if rounds >= 20 {
        time_limit::check("p99 of the other actors", others, baseline * 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn without_the_leader_of_the_meta_group_calls_continue_and_another_node_leads() {
    let mut cluster = Cluster::start(3, &[KIND]).await;
    for round in 0..dose(ROUNDS, 2).div_ceil(10) {
        let leader = Owners::fetch(&cluster, 0)
            .await
            .meta_leader
            .expect("the meta group has a leader");
        let spared: Vec<_> = (0..3).filter(|at| *at != leader).collect();
        let scene = Scene::begin(&mut cluster, &format!("meta-{round}"), &spared, RATE).await;
        cluster.kill(leader);
        scene.load.wait_for_calls(200).await;
        eventually(TIMEOUT, "another node leads the meta group", async || {
            Owners::fetch(&cluster, spared[0])
                .await
                .meta_leader
                .filter(|next| *next != leader)
        })
        .await;
        cluster.node_mut(leader).restart_ready().await;
        let outcome = scene.end(&cluster, &[0, 1, 2]).await;
        report("`kill -9` of the meta leader", "once", &outcome.summary());
        cluster.wait_settled().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn acknowledged_writes_survive_repeated_kills_of_all_nodes() {
    let rounds = dose(ROUNDS, 2).div_ceil(5);
    let mut cluster = Cluster::start(3, &[KIND]).await;
    let mut slowest = Duration::ZERO;
    let mut text = String::new();
    for round in 1..=rounds {
        let scene = Scene::begin(&mut cluster, &format!("all-{round}"), &[0, 1, 2], RATE).await;
        cluster.kill_all();
        cluster.restart_all().await;
        let outcome = scene.end(&cluster, &[0, 1, 2]).await;
        slowest = slowest.max(outcome.serves_after);
        text = outcome.summary();
        println!("round {round}/{rounds}: {text}");
    }
    report(
        "`kill -9` of all nodes at once",
        &format!("{rounds} times"),
        &format!("{text}; slowest {slowest:.1?}"),
    );
}

/// Only the host knows of this turn. The next owner would choose another host for the actor, but it
/// learns of the turn when it seals the old host.
#[tokio::test(flavor = "multi_thread")]
async fn an_actor_whose_turn_outlives_its_owner_runs_nowhere_else_meanwhile() {
    let storage: (&[&str], _) = (&["--role=storage"], json!({}));
    let checked = [
        "--enable-app-health-check",
        "--app-health-probe-interval=1",
        "--app-health-threshold=1",
    ];
    // The next owner waits for the turn only for its drain time. With the default of two seconds
    // that can end while this test still waits for the other partitions of the killed node.
    let config = json!({"entities": [KIND], "drainOngoingCallTimeout": "1m"});
    let host: (&[&str], _) = (&[&["--role=gateway"], &checked[..]].concat(), config);
    let mut cluster = Cluster::from_members(&[
        storage.clone(),
        storage.clone(),
        storage,
        host.clone(),
        host,
    ])
    .await;
    let (victim, first, second) = (2, 3, 4);
    // An owner may change before the killed one. Then the outcome of a call is unknown, and the
    // test repeats it.
    let home = async |cluster: &Cluster, actor: &String| {
        let response = cluster.node(second).call(KIND, actor, "who").await;
        if response.status == 200 {
            return Some(response.text().parse::<usize>().expect("a place"));
        }
        response.expect_error(500, "ERR_OUTCOME_UNKNOWN", "");
        None
    };
    let mut theirs = Owners::fetch(&cluster, 0)
        .await
        .owned_by(victim, &ids("held", PROBES));
    let at = eventually(TIMEOUT, "the first app has its share of them", async || {
        let homes = join_all(theirs.iter().map(async |actor| home(&cluster, actor).await)).await;
        homes.iter().position(|home| *home == Some(first))
    })
    .await;
    let actor = theirs.remove(at);
    let method = |name: &str| format!("/actors/{KIND}/{actor}/method/{name}");
    let gate = Arc::new(Gate::closed());
    cluster.app(first).hold_at(&method("hold"), &gate);
    let to = cluster.node(second).http();
    let call = |name: &str| {
        let path = format!("/v1.0{}", method(name));
        tokio::spawn(async move { request(to, "POST", &path).timeout(TIMEOUT).send().await })
    };
    let held = call("hold");
    cluster
        .app(first)
        .wait_for(1, &method("hold"), TIMEOUT)
        .await;

    cluster.app(first).respond_with("/healthz", 500, "");
    eventually(TIMEOUT, "the others live at the second app", async || {
        let homes = join_all(theirs.iter().map(async |actor| home(&cluster, actor).await)).await;
        homes.iter().all(|home| *home == Some(second)).then_some(())
    })
    .await;
    let killed = cluster.kill(victim);
    probe_actors(&cluster, &[second], &theirs, killed).await;
    let next = call("next");
    let begun = async || {
        cluster.app(first).count(&method("next")) + cluster.app(second).count(&method("next"))
    };
    stays(
        Duration::from_secs(1),
        "how often the next turn has begun",
        0,
        begun,
    )
    .await;
    gate.open();
    next.await.expect("the caller does not panic").expect(200);
    assert_eq!(
        cluster.app(second).count(&method("next")),
        1,
        "it is at home there"
    );
    held.await
        .expect("the caller does not panic")
        .expect_error(500, "ERR_OUTCOME_UNKNOWN", "");
}
