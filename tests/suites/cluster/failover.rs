//! Nodes that die, also all at the same time, and nodes that are paused.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::app::App;
use callboard_tests::cluster::{Cluster, WriterLog, Writers, acknowledged, ids, until_written};
use callboard_tests::http::{Session, request};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_types::{ActorKey, PartitionMap};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::json;

use crate::CAT;

#[tokio::test(flavor = "multi_thread")]
async fn while_a_node_joins_and_takes_its_share_no_call_is_lost() {
    let mut cluster = Cluster::start(3, &[CAT]).await;
    let stop = AtomicBool::new(false);
    let (made, lost) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let addresses: Vec<_> = (0..3).map(|at| cluster.node(at).http()).collect();
    let callers = join_all((0..16).map(|n| {
        let (stop, made, lost, to) = (&stop, &made, &lost, addresses[n % 3]);
        async move {
            let session = Session::default();
            while !stop.load(Ordering::SeqCst) {
                let path = format!("/v1.0/actors/{CAT}/call-{n}/method/who");
                match session.send(request(to, "POST", &path)).await {
                    Ok(response) if response.status == 200 => {
                        made.fetch_add(1, Ordering::SeqCst);
                    }
                    Ok(response) => {
                        lost.lock()
                            .push(format!("{path}: {} {}", response.status, response.text()))
                    }
                    Err(error) => lost.lock().push(format!("{path}: {error}")),
                }
            }
        }
    }));
    let joining = async {
        let at = cluster.join(json!({"entities": [CAT]})).await;
        cluster.wait_settled().await;
        assert_eq!(at, 3);
        stop.store(true, Ordering::SeqCst);
    };
    tokio::join!(callers, joining);
    println!("{} calls", made.load(Ordering::SeqCst));
    assert!(
        lost.lock().is_empty(),
        "{:#?} of {}",
        lost.lock(),
        made.load(Ordering::SeqCst)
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
async fn acknowledged_writes_and_reminders_survive_a_kill_of_all_nodes() {
    let mut cluster = Cluster::start(3, &[CAT]).await;
    cluster
        .node(1)
        .remind(CAT, "alarm", "r", json!({"dueTime": "1s", "period": "1s"}))
        .await;
    let fired = |cluster: &Cluster| -> usize {
        (0..3)
            .map(|at| {
                cluster
                    .app(at)
                    .count(&format!("/actors/{CAT}/alarm/method/remind/r"))
            })
            .sum()
    };
    let writers = Writers::start(&cluster, &[0, 1, 2], CAT, WriterLog::fresh(8));
    until_written(&cluster, 0, CAT, "writer-0", 5).await;
    eventually(TIMEOUT, "the reminder fires", async || {
        (fired(&cluster) > 0).then_some(())
    })
    .await;
    cluster.kill_all();
    let told = writers.stop().await;
    let before = fired(&cluster);
    cluster.restart_all().await;
    cluster.wait_settled().await;
    assert!(acknowledged(&told) > 0);
    let wrong = cluster.check_writes(&[0, 1, 2], CAT, &told).await;
    assert!(wrong.is_empty(), "{wrong:#?}");
    eventually(TIMEOUT, "the reminder goes on", async || {
        (fired(&cluster) > before + 1).then_some(())
    })
    .await;
    assert!(
        cluster.overlaps(CAT).is_empty(),
        "{:#?}",
        cluster.overlaps(CAT)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn actors_of_a_paused_node_run_elsewhere_and_its_app_deactivates_them_first() {
    let cluster = Cluster::start(3, &[CAT]).await;
    let actors = ids("still", 32);
    let all = [0, 1, 2];
    cluster
        .wait_all_respond(&all, CAT, &actors, Instant::now())
        .await;
    let last_host = |id: &String| {
        let seen = cluster.calls_by_actor(CAT);
        seen[id]
            .iter()
            .rev()
            .find(|(_, call)| call.method != "DELETE")
            .map(|(at, _)| *at)
    };
    let theirs: Vec<_> = actors
        .into_iter()
        .filter(|id| last_host(id) == Some(2))
        .collect();
    assert!(!theirs.is_empty(), "node 2 hosts some of 32 actors");
    let paused = Instant::now();
    cluster.node(2).pause();
    let longest = cluster
        .wait_all_respond(&[0, 1], CAT, &theirs, paused)
        .await;
    // The pause is at least as long as every lease and election.
    tokio::time::sleep(Duration::from_secs(2).saturating_sub(paused.elapsed())).await;
    for id in &theirs {
        assert!(
            last_host(id).is_some_and(|at| at != 2),
            "{id} runs elsewhere"
        );
    }
    let resumed = Instant::now();
    cluster.node(2).resume();
    println!(
        "{} actors answered elsewhere after {longest:?}",
        theirs.len()
    );
    for id in &theirs {
        let path = format!("/actors/{CAT}/{id}");
        let first = eventually(
            TIMEOUT,
            "the app that stood still lets the actor go",
            async || {
                let calls = cluster.app(2).calls_to(&path);
                calls.into_iter().find(|call| {
                    call.started_at >= resumed
                        && (call.path == path || call.path.starts_with(&format!("{path}/")))
                })
            },
        )
        .await;
        assert_eq!(first.method, "DELETE", "{id}: {}", first.path);
    }
    cluster.wait_all_respond(&all, CAT, &theirs, resumed).await;
    assert!(
        cluster.overlaps(CAT).is_empty(),
        "{:#?}",
        cluster.overlaps(CAT)
    );
}

/// Calls do not need the meta group. Here it has lost its majority.
#[tokio::test(flavor = "multi_thread")]
async fn partitions_whose_replicas_live_serve_without_a_majority_of_the_meta_group() {
    let mut nodes: Vec<Node> = Vec::new();
    let apps = [
        App::hosting(&[CAT]).await,
        App::hosting(&[CAT]).await,
        App::hosting(&[CAT]).await,
    ];
    for (at, app) in apps.iter().enumerate() {
        let join = nodes
            .first()
            .map(|first| format!("--join={}", first.peer()));
        let setup = Setup::new(&format!("app-{at}"))
            .sharing_types()
            .app(app)
            .arg("--replicas=1");
        nodes.push(join.into_iter().fold(setup, Setup::arg).ready().await);
    }
    let table = async |node: &Node| {
        node.get("/cluster/v1/partitions")
            .timeout(TIMEOUT)
            .send()
            .await
            .expect(200)
            .json()
    };
    let (owned, partitions) = eventually(
        TIMEOUT,
        "the third node has its share, and a vote",
        async || {
            let table = table(&nodes[2]).await;
            let rows = table["partitions"].as_array()?;
            let owned = rows.iter().filter(|row| row["owner"]["name"] == "app-2");
            let owned: Vec<_> = owned.filter_map(|row| row["partition"].as_u64()).collect();
            let at_rest = rows
                .iter()
                .chain([&table["meta"]])
                .all(|row| row["version"] == row["settled"]);
            let votes = table["meta"]["replicas"]
                .as_array()?
                .iter()
                .filter(|replica| replica["seat"] == "voter")
                .count();
            let is_there = at_rest && votes == 3 && owned.len() >= rows.len() / 4;
            is_there.then_some((owned, u32::try_from(rows.len()).ok()?))
        },
    )
    .await;
    let of_third = |id: &String| {
        owned.contains(&u64::from(
            PartitionMap::new(partitions)
                .partition_for(&ActorKey::new("default", CAT, id.as_str()))
                .0,
        ))
    };
    let actors: Vec<_> = ids("own", 96).into_iter().filter(of_third).collect();
    nodes[0].kill();
    nodes[1].kill();
    nodes[2]
        .wait_log("no majority is up of: meta", TIMEOUT)
        .await;
    for id in &actors {
        nodes[2].call(CAT, id, "foo").await.expect(200);
        nodes[2]
            .put_state(CAT, id, "k", json!(1))
            .await
            .expect_empty();
    }
    nodes[2]
        .remind(CAT, &actors[0], "r", json!({"dueTime": "0s"}))
        .await;
    apps[2]
        .wait_for(
            1,
            &format!("/actors/{CAT}/{}/method/remind/r", actors[0]),
            TIMEOUT,
        )
        .await;
}
