//! Nodes that are paused for a shorter or longer time than their leases, and resume without
//! noticing it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::app::Reply;
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::request;
use callboard_tests::registry::{RegistryCluster, create_service, instance, path};
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually, stays};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::{Owners, Scene, probe_actors, report};

/// The longest lease, which is that of a leader.
const LEASE: Duration = Duration::from_secs(1);
/// An instance of the registry with the shortest interval expires after 22 s without a heartbeat.
const LIFETIME: Duration = Duration::from_secs(22);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_paused_owner_changes_nothing_when_it_resumes() {
    let mut cluster = Cluster::start(3, &[KIND]).await;
    for (text, pause) in [("a third of a lease", LEASE / 3), ("3 leases", LEASE * 3)] {
        let rounds = dose(ROUNDS, 2).div_ceil(5);
        let mut results = String::new();
        for round in 0..rounds {
            let victim = 1 + round % 2;
            let spared = [0, 3 - victim];
            let scene = Scene::begin(
                &mut cluster,
                &format!("{}-{round}", pause.as_millis()),
                &spared,
                200.0,
            )
            .await;
            cluster.node(victim).pause();
            busy(pause).await;
            cluster.node(victim).resume();
            results = scene.end(&cluster, &[0, 1, 2]).await.summary();
            println!("{text}, round {round}: {results}");
            cluster.wait_settled().await;
        }
        report(
            "SIGSTOP of owner and host, SIGCONT",
            &format!("{text}, {rounds} times"),
            &results,
        );
    }
}

/// Some nodes only own and some only host: the test pauses or kills one node of either kind.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_pause_or_crash_of_only_the_owner_or_only_the_host_breaks_no_guarantee() {
    let storage: (&[&str], _) = (&["--role=storage"], json!({}));
    let host: (&[&str], _) = (&["--role=gateway"], json!({"entities": [KIND]}));
    let mut cluster = Cluster::from_members(&[
        storage.clone(),
        storage.clone(),
        storage,
        host.clone(),
        host,
    ])
    .await;
    let all = [0, 1, 2, 3, 4];
    for (who, victim) in [("the owner", 1), ("the host", 4)] {
        // The first of these nodes sets the reminders, and only a node that hosts actors can.
        let spared: Vec<_> = all.into_iter().rev().filter(|at| *at != victim).collect();
        for dies in [false, true] {
            let scene = Scene::begin(
                &mut cluster,
                &format!("apart-{victim}-{dies}"),
                &spared,
                200.0,
            )
            .await;
            if dies {
                cluster.kill(victim);
                scene.load.wait_for_calls(200).await;
                cluster.node_mut(victim).restart_ready().await;
            } else {
                cluster.node(victim).pause();
                busy(LEASE * 3).await;
                cluster.node(victim).resume();
            }
            let outcome = scene.end(&cluster, &all).await;
            let (fault, dose) = if dies {
                ("`kill -9`", "once")
            } else {
                ("SIGSTOP and SIGCONT", "3 leases")
            };
            report(&format!("{fault} of {who} alone"), dose, &outcome.summary());
            cluster.wait_settled().await;
        }
    }
}

/// The owner's lease lapses, but its term goes on. The turns end in that gap.
#[tokio::test(flavor = "multi_thread")]
async fn calls_with_a_key_wait_like_plain_ones_while_both_followers_pause() {
    let storage: (&[&str], _) = (&["--role=storage"], json!({}));
    let cluster =
        Cluster::from_members(&[(&[], json!({"entities": [KIND]})), storage.clone(), storage])
            .await;
    let (own, gate) = (cluster.node(0).http(), Arc::new(Gate::closed()));
    let held_at = gate.clone();
    cluster.app(0).on(&format!("/actors/{KIND}/"), move |call| {
        let gate = held_at.clone();
        async move {
            let Some((actor, _method)) = call.path.split_once("/method/") else {
                return Reply::ok();
            };
            let write = json!([{"operation": "upsert", "request": {"key": "k", "value": 1}}]);
            let written = request(own, "PUT", &format!("/v1.0{actor}/state"))
                .json(&write)
                .send()
                .await;
            gate.enter().await;
            Reply::status(if written.status == 204 { 200 } else { 500 })
        }
    });

    let mut actors = Owners::fetch(&cluster, 0)
        .await
        .owned_by(0, &ids("waits", 128));
    actors.truncate(16);
    let calls = actors.iter().enumerate().map(|(n, actor)| {
        let call = cluster
            .node(0)
            .post(&format!("/v1.0/actors/{KIND}/{actor}/method/save"));
        tokio::spawn(if n % 2 == 0 {
            call.header("callboard-idempotency-key", "once").send()
        } else {
            call.send()
        })
    });
    let calls: Vec<_> = calls.collect();
    eventually(TIMEOUT, "all are in their turns", async || {
        (gate.entered() == calls.len()).then_some(())
    })
    .await;

    cluster.node(1).pause();
    cluster.node(2).pause();
    busy(LEASE).await;
    gate.open();
    busy(LEASE / 10).await;
    cluster.node(1).resume();
    cluster.node(2).resume();

    for call in calls {
        call.await.expect("sent").expect(200);
    }
    assert_eq!(gate.entered(), actors.len(), "a call has run again");
}

/// The request waits in the socket of the paused node while other nodes write. The node reads it
/// first when it resumes.
#[tokio::test(flavor = "multi_thread")]
async fn a_former_owner_that_resumes_serves_no_stale_read() {
    let cluster = Cluster::start(3, &[KIND]).await;
    let actor = Owners::fetch(&cluster, 0)
        .await
        .owned_by(2, &ids("read", 64))
        .remove(0);
    probe_actors(&cluster, &[2], std::slice::from_ref(&actor), Instant::now()).await;
    let write = async |value: &str| {
        let operations = json!([{"operation": "upsert", "request": {"key": "k", "value": value}}]);
        cluster
            .relay(
                0,
                (KIND, &actor),
                "PUT",
                &format!("/v1.0/actors/{KIND}/{actor}/state"),
                operations,
            )
            .await
    };
    assert_eq!(write("old").await.status, 204);
    assert_eq!(
        cluster
            .node(2)
            .get_state(KIND, &actor, "k")
            .await
            .expect(200)
            .text(),
        "\"old\""
    );
    cluster.node(2).pause();
    probe_actors(
        &cluster,
        &[0, 1],
        std::slice::from_ref(&actor),
        Instant::now(),
    )
    .await;
    assert_eq!(write("new").await.status, 204);
    let mut stream = TcpStream::connect(cluster.node(2).http())
        .await
        .expect("the system accepts for it");
    let asked = format!(
        "GET /v1.0/actors/{KIND}/{actor}/state/k HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"
    );
    stream
        .write_all(asked.as_bytes())
        .await
        .expect("there is room");
    cluster.node(2).resume();
    let mut response = String::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_string(&mut response)).await;
    read.expect("an answer in time").expect("an answer");
    assert!(
        response.ends_with("\"new\"") || !response.starts_with("HTTP/1.1 2"),
        "{response}"
    );
}

/// The handler is in the middle of a turn when its node is paused. For all other nodes that turn is
/// over before the handler writes.
#[tokio::test(flavor = "multi_thread")]
async fn the_write_of_a_superseded_host_is_refused_and_its_instance_is_deactivated_first() {
    let mut cluster = Cluster::start(3, &[KIND]).await;
    let owners = Owners::fetch(&cluster, 0).await;
    let actor = owners.owned_by(2, &ids("held", 64)).remove(0);
    let (gate, outcome) = (Arc::new(Gate::closed()), Arc::new(Mutex::new(None)));
    let (own, state) = (
        cluster.node(2).http(),
        format!("/v1.0/actors/{KIND}/{actor}/state"),
    );
    cluster.app(2).on(&format!("/actors/{KIND}/{actor}/method/hold"), {
        let (gate, outcome, state) = (gate.clone(), outcome.clone(), state.clone());
        move |_| {
            let (gate, outcome, state) = (gate.clone(), outcome.clone(), state.clone());
            async move {
                gate.enter().await;
                let write = json!([{"operation": "upsert", "request": {"key": "by", "value": "the superseded"}}]);
                *outcome.lock() = request(own, "PUT", &state).json(&write).try_send().await.ok();
                Reply::ok()
            }
        }
    });
    let held = {
        let (to, path) = (
            cluster.node(0).http(),
            format!("/v1.0/actors/{KIND}/{actor}/method/hold"),
        );
        tokio::spawn(async move { request(to, "POST", &path).try_send().await })
    };
    let path = format!("/actors/{KIND}/{actor}");
    cluster.app(2).wait_for(1, &path, TIMEOUT).await;
    cluster.node(2).pause();
    let elsewhere = probe_actors(
        &cluster,
        &[0, 1],
        std::slice::from_ref(&actor),
        Instant::now(),
    )
    .await;
    busy(LEASE * 3).await;
    cluster.node(2).resume();
    gate.open();
    let refused = eventually(TIMEOUT, "the handler's write is answered", async || {
        outcome.lock().clone()
    })
    .await;
    assert_ne!(refused.status, 204, "a superseded handler has written");
    let first = held
        .await
        .expect("the caller does not panic")
        .expect("an answer");
    first.expect_error(500, "ERR_OUTCOME_UNKNOWN", "");
    // The actor has to come back to this app, which still has the handler's instance: that instance
    // must end first.
    for other in [0, 1] {
        cluster.app_mut(other).die().await;
    }
    probe_actors(
        &cluster,
        &[0, 1, 2],
        std::slice::from_ref(&actor),
        Instant::now(),
    )
    .await;
    let calls = cluster.app(2).calls_to(&path);
    assert_eq!(
        calls[1].method, "DELETE",
        "{} came before the instance was gone",
        calls[1].path
    );
    assert_eq!(
        cluster.node(2).get_state(KIND, &actor, "by").await.status,
        204,
        "nothing of it is there"
    );
    report(
        "a handler whose host is superseded",
        "3 leases",
        &format!(
            "its write is refused ({}), its instance removed; the actor answered elsewhere after \
             {:.1?}",
            refused.status, elsewhere[&actor]
        ),
    );
}

/// While the leader is paused, no heartbeat reaches it. When it resumes, the instance must have
/// time to send one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn an_instance_outlives_a_pause_of_the_registrys_leader() {
    let mut cluster = RegistryCluster::start(1).await;
    let leader = cluster.address(0);
    let instances = path(&format!(
        "microservices/{}/instances",
        create_service(leader, "stock").await
    ));
    request(leader, "POST", &instances)
        .json(&instance("one", 5))
        .send()
        .await
        .expect(200);
    cluster.node_mut(0).pause();
    busy(LIFETIME + LEASE * 3).await;
    cluster.node_mut(0).resume();
    // The leader looks for expired instances once a second.
    let found = async || {
        request(leader, "GET", &format!("{instances}/one"))
            .send()
            .await
            .status
    };
    stays(LEASE * 5, "the answer about the instance", 200, found).await;
    request(leader, "PUT", &format!("{instances}/one/heartbeat"))
        .send()
        .await
        .expect(200);
    report(
        "SIGSTOP of the registry's leader, SIGCONT",
        "longer than an instance lives",
        "no instance expired",
    );
}

/// The leader removes expired instances when it loses the quorum. It must notice that, and not wait
/// for the removal.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn heartbeats_are_refused_when_the_registrys_leader_loses_the_quorum_while_instances_expire()
{
    let mut cluster = RegistryCluster::start(3).await;
    let at = cluster.leader(0).await;
    let leader = cluster.address(at);
    let instances = path(&format!(
        "microservices/{}/instances",
        create_service(leader, "stock").await
    ));
    let beat = async || {
        request(leader, "PUT", &format!("{instances}/live/heartbeat"))
            .send()
            .await
            .status
    };
    request(leader, "POST", &instances)
        .json(&instance("live", 900))
        .send()
        .await
        .expect(200);
    // They expire one after another, so that the leader has one to remove in the seconds after the
    // loss.
    for id in ids("silent", 6) {
        request(leader, "POST", &instances)
            .json(&instance(&id, 5))
            .send()
            .await
            .expect(200);
        busy(LEASE).await;
    }
    let first = format!("{instances}/silent-0");
    let is_gone =
        async || (request(leader, "GET", &first).send().await.status != 200).then_some(());
    eventually(LIFETIME + TIMEOUT, "the first instance expires", is_gone).await;
    assert_eq!(beat().await, 200);
    let others = (0..cluster.len())
        .filter(|other| *other != at)
        .collect::<Vec<_>>();
    others
        .iter()
        .for_each(|other| cluster.node_mut(*other).pause());
    eventually(TIMEOUT, "heartbeats are refused", async || {
        (beat().await == 500).then_some(())
    })
    .await;
    others
        .iter()
        .for_each(|other| cluster.node_mut(*other).resume());
    eventually(TIMEOUT, "heartbeats succeed again", async || {
        (beat().await == 200).then_some(())
    })
    .await;
    report(
        "SIGSTOP of two nodes of three while instances expire",
        "once",
        "heartbeats were refused until SIGCONT",
    );
}
