//! The wall clock of a working node is changed. The monotonic clock, which measures the leases, is
//! not.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::faketime::{faked, library, set};
use callboard_tests::lan::skip;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::register::KIND;
use crate::scene::{Owners, Scene, report};

/// How long the clock stays wrong.
const WRONG: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_wall_clock_that_is_set_loses_nothing_and_fires_nothing_early() {
    let Some(library) = library() else {
        return skip("libfaketime is missing: install the package faketime");
    };
    let (clocks, configs) = (
        Arc::<Mutex<Vec<PathBuf>>>::default(),
        vec![json!({"entities": [KIND]}); 3],
    );
    let made = clocks.clone();
    let mut cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), move |_, setup| {
        let file = setup.home().join("clock");
        made.lock().push(file.clone());
        faked(&library, &file, setup)
    })
    .await;
    for step in [-30, 30] {
        let scene = Scene::begin(&mut cluster, &format!("clock{step}"), &[0, 1, 2], 200.0).await;
        set(&clocks.lock()[2], step);
        // The node has noticed the wrong clock, and other nodes own its partitions.
        let side = if step < 0 {
            "behind the others': it owns no partitions"
        } else {
            "ahead of the others': it owns no partitions"
        };
        cluster.node(2).wait_log(side, TIMEOUT).await;
        busy(WRONG).await;
        let owned = Owners::fetch(&cluster, 0)
            .await
            .owned_by(2, &ids("clock", 64));
        assert!(
            owned.is_empty(),
            "its clock is {step:+} s off, and it owns {owned:?}"
        );
        set(&clocks.lock()[2], 0);
        let outcome = scene.end(&cluster, &[0, 1, 2]).await;
        report(
            "the wall clock of one node is set",
            &format!("{step:+} s for {WRONG:?}"),
            &outcome.summary(),
        );
        cluster.wait_settled().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_single_node_whose_clock_was_set_back_says_how_long_its_reminders_wait() {
    let Some(library) = library() else {
        return skip("libfaketime is missing: install the package faketime");
    };
    let app = App::hosting(&[KIND]).await;
    let setup = Setup::new("alone").app(&app);
    let file = setup.home().join("clock");
    let node = faked(&library, &file, setup).ready().await;
    set(&file, -5);
    node.wait_log("reminders and jobs wait ", TIMEOUT).await;
    node.remind(KIND, "a", "r", json!({"dueTime": "0s"})).await;
    eventually(
        TIMEOUT,
        "the reminder fires when the time has caught up",
        async || {
            app.calls()
                .iter()
                .any(|call| call.path.contains("/remind/r"))
                .then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn backups_go_on_after_a_clock_was_ahead_and_the_latest_one_is_restored() {
    let Some(library) = library() else {
        return skip("libfaketime is missing: install the package faketime");
    };
    let setup = Setup::default();
    let file = setup.home().join("clock");
    let url = setup.home().join("backups").display().to_string();
    let mut node = faked(
        &library,
        &file,
        setup
            .arg(format!("--backup-to={url}"))
            .arg("--backup-without-secrets"),
    )
    .ready()
    .await;
    let until_full = async |node: &Node, count: usize| {
        eventually(TIMEOUT, "another full backup", async || {
            let listed = node.run_command(&["backups", &url, "--json"]);
            let listed: Value = serde_json::from_slice(&listed.stdout).ok()?;
            let mut whole = listed["backups"]
                .as_array()?
                .iter()
                .filter(|backup| backup["state"] == "whole");
            whole.nth(count - 1).map(drop)
        })
        .await;
    };
    until_full(&node, 1).await;
    for (seconds, count) in [(30 * 24 * 3_600, 2), (0, 3), (30 * 24 * 3_600, 4)] {
        set(&file, seconds);
        until_full(&node, count).await;
    }
    node.kill();
    set(&file, 0);
    node.restart_ready().await;
    until_full(&node, 5).await;
    node.post("/v1.0/state/statestore")
        .json(&json!([{"key": "k", "value": 7}]))
        .send()
        .await
        .expect_empty();
    let etag = async |node: &Node| {
        let read = node
            .get("/v1.0/state/statestore/k")
            .send()
            .await
            .expect(200);
        read.header("etag")
            .expect("an ETag")
            .parse::<u64>()
            .expect("a number")
    };
    let given_out = etag(&node).await;
    assert!(node.run_command(&["backup", &url]).status.success());
    node.kill();

    let new = Setup::default().ready().await;
    let restored = new.run_command(&["restore", &url]);
    assert!(restored.status.success(), "{restored:?}");
    assert!(etag(&new).await > given_out);
}
