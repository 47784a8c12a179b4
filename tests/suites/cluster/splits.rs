//! Partitions split under load: when nodes join, on a command, and when they grow.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::backups::until_saved;
use callboard_tests::cluster::{Cluster, WriterLog, Writers, ids};
use callboard_tests::events::{EventLedger, TOPIC, subscribed, until_counted};
use callboard_tests::http::{Session, request};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually};
use serde_json::json;

use crate::CAT;
use crate::backup::transfers::{TransferLoad, restored_transfers};
use crate::backup::{backing_up, finish, restored, start};
use crate::growth::{MOVED, fails_with, printed};

/// The app id of all nodes, and so their consumer group.
const GROUP: &str = "billing";

async fn until_partitions(node: &Node, count: u64) {
    eventually(MOVED, &format!("{count} partitions"), async || {
        (node
            .get("/cluster/v1/status")
            .send()
            .await
            .expect(200)
            .json()["partitions"]["total"]
            == count)
            .then_some(())
    })
    .await;
}

/// Sets one reminder after the other, and publishes events between them. Returns the number of
/// reminders.
async fn remind_and_publish(to: SocketAddr, ledger: &EventLedger, stops: &AtomicBool) -> u64 {
    let (session, mut count) = (Session::default(), 0);
    while !stops.load(Ordering::Relaxed) {
        let path = format!(
            "/v1.0/actors/{CAT}/sleeper-{}/reminders/wake-{count}",
            count % 64
        );
        let set = session
            .send(request(to, "POST", &path).json(&json!({"dueTime": "500ms"})))
            .await;
        set.expect("the node answers").expect_empty();
        count += 1;
        ledger.publish(0, 8 * count, 8, &[to]).await;
        busy(Duration::from_millis(50)).await;
    }
    count
}

fn fired_reminders(cluster: &Cluster) -> u64 {
    let calls = (0..cluster.len())
        .flat_map(|at| cluster.app(at).calls_to(&format!("/actors/{CAT}/sleeper-")));
    let paths = calls
        .map(|call| call.path)
        .filter(|path| path.contains("/remind/"));
    paths.collect::<BTreeSet<_>>().len() as u64
}

/// One node with one partition takes writes, reminders and events, while the other nodes join.
async fn grows_to(nodes: usize, partitions: u64) {
    let directory = tempfile::tempdir().expect("a folder");
    let [continuous, single] =
        ["continuous", "single"].map(|name| directory.path().join(name).display().to_string());
    let (url, config) = (continuous.clone(), json!({"entities": [CAT]}));
    let prepare = move |at: usize, setup: Setup| {
        let setup = setup
            .splitting()
            .with_app_id(GROUP)
            .arg(format!("--node-name=app-{at}"));
        subscribed(backing_up(setup, &url), TOPIC, json!({}))
    };
    let mut cluster = Cluster::with_setup(
        std::slice::from_ref(&config),
        Ipv4Addr::LOCALHOST.into(),
        prepare,
    )
    .await;
    let (ledger, stops) = (Arc::new(EventLedger::default()), AtomicBool::new(false));
    let listening = ledger.clone();
    cluster.install_actors(move |_, app, _| listening.listen(app, GROUP));
    EventLedger::until_subscribed(&cluster).await;
    until_partitions(cluster.node(0), 1).await;

    let to = cluster.node(0).http();
    let load = TransferLoad::start(&[to]);
    until_saved(cluster.node(0), TIMEOUT).await;
    let before_backup = load.wait_for_progress().await;
    let growth = async {
        cluster.join(config.clone()).await;
        let backup = start(cluster.node(0), &["backup", &single]);
        while cluster.len() < nodes {
            cluster.join(config.clone()).await;
        }
        finish(backup).await;
        until_partitions(cluster.node(0), partitions).await;
        cluster.node(0).wait_at_rest(nodes, 1, MOVED).await;
        stops.store(true, Ordering::Relaxed);
    };
    let (reminders, ()) = tokio::join!(remind_and_publish(to, &ledger, &stops), growth);
    let at_end = load.wait_for_progress().await;
    assert_eq!(load.take_stats().1, 0, "calls have failed");
    until_counted("reminders", reminders, async || fired_reminders(&cluster)).await;
    until_counted("events", ledger.acknowledged(), async || {
        ledger.handled(GROUP)
    })
    .await;
    assert_eq!(cluster.overlaps(CAT), Vec::<String>::new());
    until_saved(cluster.node(0), MOVED).await;
    assert!(
        !cluster
            .node(1)
            .log()
            .contains("this node makes the backups"),
        "a node that joins is no second driver"
    );
    cluster.kill_all();
    drop((load, cluster));
    for (url, at_least) in [(single, before_backup), (continuous, at_end)] {
        let app = App::hosting(&[CAT]).await;
        let rounds = restored_transfers(&restored(&app, &[&url]).await.0).await;
        assert!(
            rounds.iter().zip(&at_least).all(|(has, must)| has >= must),
            "{url}: {rounds:?}, not {at_least:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_grows_to_three_and_no_call_fails_on_a_quiet_machine() {
    grows_to(3, 8).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak"]
async fn one_node_grows_to_nine_and_no_call_fails() {
    grows_to(9, 32).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_splits_and_activations_etags_and_the_backup_go_on() {
    let directory = tempfile::tempdir().expect("a folder");
    let url = directory.path().display().to_string();
    let prepare = move |_: usize, setup: Setup| backing_up(setup.splitting(), &url);
    let mut cluster = Cluster::with_setup(
        &[json!({"entities": [CAT]})],
        Ipv4Addr::LOCALHOST.into(),
        prepare,
    )
    .await;
    let node = cluster.node(0);
    let save = async |value: u64| {
        node.post("/v1.0/state/statestore")
            .json(&json!([{"key": "k", "value": value}]))
            .send()
            .await
            .expect_empty();
        let read = node
            .get("/v1.0/state/statestore/k")
            .send()
            .await
            .expect(200);
        read.header("etag")
            .and_then(|etag| etag.parse::<u64>().ok())
            .expect("a number")
    };
    let before = save(1).await;
    until_saved(node, TIMEOUT).await;
    let writers = Writers::start(&cluster, &[0], CAT, WriterLog::fresh(8));
    assert!(
        printed(node, &["partitions", "split"])
            .await
            .starts_with("Partitions: 2.\n")
    );
    fails_with(node, &["partitions", "split", "--to=6"], "only double").await;
    assert!(
        printed(node, &["partitions", "split", "--to=8"])
            .await
            .starts_with("Partitions: 8.\n")
    );
    fails_with(node, &["partitions", "split", "--to=4"], "never merge").await;
    let told = writers.stop().await;
    assert!(
        told.iter()
            .all(|told| told.acknowledged.len() as u64 == told.attempted),
        "{told:?}"
    );
    assert!(save(2).await > before);
    assert_eq!(cluster.app(0).count_with_method("DELETE", "/actors/"), 0);
    until_saved(node, TIMEOUT).await;
    assert_eq!(node.log().matches("a full backup is made").count(), 1);

    cluster.kill_all();
    cluster.restart_all().await;
    until_partitions(cluster.node(0), 8).await;
    assert_eq!(
        cluster.check_writes(&[0], CAT, &told).await,
        Vec::<String>::new()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_lets_a_running_turn_call_other_actors_on_a_quiet_machine() {
    let (app, gate) = (App::hosting(&[CAT]).await, Arc::new(Gate::closed()));
    let node = Setup::default().splitting().app(&app).ready().await;
    let outer = format!("/actors/{CAT}/outer/method/");
    app.hold_at(&outer, &gate);
    let nested = async {
        app.wait_for(1, &outer, TIMEOUT).await;
        let split = start(&node, &["partitions", "split"]);
        node.wait_log("an operator has raised the number of partitions", TIMEOUT)
            .await;
        // These stand for calls of the turn that runs. Most SDKs send nothing that tells them from
        // others.
        for id in ids("inner", 20) {
            node.call(CAT, &id, "feed").await.expect(200);
        }
        gate.open();
        finish(split).await;
    };
    tokio::join!(node.call(CAT, "outer", "feed"), nested)
        .0
        .expect(200);
    assert_eq!(
        (
            app.count(&outer),
            app.count_with_method("DELETE", "/actors/")
        ),
        (1, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_double_when_their_mean_size_is_too_large_and_a_bucket_that_stays_too_large_is_listed()
 {
    let app = App::hosting(&[CAT]).await;
    let setup = Setup::default()
        .splitting()
        .app(&app)
        .arg("--split-size=1Mi");
    let mut node = setup.ready().await;
    // 3 MiB of random digits, which no compression brings below half of that.
    for key in ids("large", 12) {
        let value: String = (0..16 << 10)
            .map(|_| format!("{:016x}", rand::random::<u64>()))
            .collect();
        let items = json!([{"key": key, "value": value}]);
        node.post("/v1.0/state/statestore")
            .json(&items)
            .send()
            .await
            .expect_empty();
    }
    // Only flushed rows count.
    node.restart().await;
    eventually(MOVED, "a split", async || {
        let status = node
            .get("/cluster/v1/status")
            .send()
            .await
            .expect(200)
            .json();
        (status["partitions"]["total"].as_u64()? > 1).then_some(())
    })
    .await;
    node.get("/v1.0/state/statestore/large-0")
        .send()
        .await
        .expect(200);
    let problem = eventually(MOVED, "the bucket is listed", async || {
        node.find_problem("partition-outgrown").await
    })
    .await;
    let problem = problem.to_string();
    assert!(
        problem.contains("state store statestore of default/myapp")
            && problem.contains("partitionBy: key"),
        "{problem}"
    );
}
