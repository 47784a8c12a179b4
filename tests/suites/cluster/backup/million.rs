//! A million actors go to a real S3 server on loopback, and come back. `make soak` runs this.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use callboard_tests::app::App;
use callboard_tests::cluster::Cluster;
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::{Process, peak_memory, reset_peak_memory};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use serde_json::json;

use super::transfers::{TransferLoad, restored_transfers};
use super::{
    COMMAND, VARIABLES, add_reminder_and_service, backing_up, change_marker,
    expect_reminder_and_service, exported, finish, marker, restored, start, until_saved,
};
use crate::CAT;

/// The number of actors, if it is not a million.
const ACTORS: &str = "CALLBOARD_SOAK_ACTORS";
/// The program of SeaweedFS, if it is not on the `PATH`.
const WEED: &str = "CALLBOARD_WEED";
const HERD: &str = "sheep";
/// The length of each phase whose latency is measured.
const PHASE: Duration = Duration::from_secs(8);
/// No command may have more memory, and no node may grow by more.
const MEMORY: u64 = 320 << 20;
/// With all disks, only the writes of this time may be lost.
const LOST: Duration = Duration::from_secs(10);

/// Starts SeaweedFS with the bucket `shop`. Returns it with its S3 port.
async fn start_s3(directory: &Path) -> (Process, u16) {
    let account = json!({"accessKey": VARIABLES[1].1, "secretKey": VARIABLES[2].1});
    let identity = json!({"name": "tests", "credentials": [account], "actions": ["Admin", "Read", "Write", "List"]});
    std::fs::write(
        directory.join("s3.json"),
        json!({"identities": [identity]}).to_string(),
    )
    .expect("write a file");
    let mut command = Command::new(std::env::var(WEED).unwrap_or_else(|_| "weed".to_owned()));
    command.current_dir(directory).args([
        "server",
        "-dir=.",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        "-s3",
    ]);
    command.args([
        "-s3.config=s3.json",
        "-s3.port.iceberg=0",
        "-master.telemetry=false",
    ]);
    command.args([
        "-master.volumeSizeLimitMB=256",
        "-volume.max=64",
        "-volume.minFreeSpace=0",
    ]);
    let [_, _, filer, s3] = ["master", "volume", "filer", "s3"].map(|part| {
        let port = ports::free();
        command
            .arg(format!("-{part}.port={port}"))
            .arg(format!("-{part}.port.grpc={}", ports::free()));
        SocketAddr::from(([127, 0, 0, 1], port))
    });
    let server = Process::start(&mut command, &directory.join("log"));
    eventually(TIMEOUT * 2, "the S3 server answers", async || {
        request(s3, "GET", "/").try_send().await.ok()
    })
    .await;
    request(filer, "POST", "/buckets/shop/")
        .send()
        .await
        .expect(201);
    (server, s3.port())
}

/// About 100 bytes that differ for each actor.
fn wool(number: u64) -> String {
    (1..=6_u64)
        .map(|part| {
            format!(
                "{:016x}",
                (number * 8 + part).wrapping_mul(0x9e37_79b9_7f4a_7c15)
            )
        })
        .collect()
}

async fn import_herd(node: &Node, actors: u64) {
    let path = node.setup().home().join("herd.jsonl");
    let mut file = BufWriter::new(File::create(&path).expect("make a file"));
    for number in 0..actors {
        let value = wool(number);
        writeln!(
            file,
            r#"{{"type":"{HERD}","id":"{number}","stateKey":"wool","value":"{value}"}}"#
        )
        .expect("write");
    }
    file.flush().expect("write");
    finish(start(node, &["import", path.to_str().expect("a path")])).await;
}

/// Expects the right value in each actor of the herd, and returns their number.
async fn count_herd(node: &Node) -> u64 {
    let mut count = 0;
    for row in exported(node, HERD).await {
        let number = row["id"]
            .as_str()
            .and_then(|id| id.parse().ok())
            .expect("a number");
        assert_eq!(row["value"], wool(number), "{row}");
        count += 1;
    }
    count
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_million_actors_are_backed_up_to_s3_under_load_and_restored() {
    let actors: u64 =
        std::env::var(ACTORS).map_or(1_000_000, |given| given.parse().expect("a number"));
    let directory = tempfile::tempdir().expect("a folder");
    let (_server, port) = start_s3(directory.path()).await;
    let url =
        |name: &str| format!("s3://shop/{name}?endpoint=http://127.0.0.1:{port}&region=us-east-1");
    let (continuous, single) = (url("continuous"), url("single"));
    // Only the fourth node has --backup-to, and it joins later. So the first figures are those
    // without backups.
    let to = continuous.clone();
    let prepare = move |at: usize, setup: Setup| {
        if at == 3 {
            backing_up(setup, &to)
        } else {
            setup
        }
    };
    let configs = vec![json!({"entities": [CAT]}); 3];
    let mut cluster = Cluster::with_setup(&configs, [127, 0, 0, 1].into(), prepare).await;
    let service = add_reminder_and_service(cluster.node(1)).await;
    let begun = Instant::now();
    import_herd(cluster.node(1), actors).await;
    println!("{actors} actors were imported in {:.1?}", begun.elapsed());

    let load = TransferLoad::start(&[cluster.node(1).http(), cluster.node(2).http()]);
    let expect_no_failure = |phase: &str| {
        let (p99, failed) = load.take_stats();
        println!("{phase}: p99 {p99:.1?}, {failed} failed calls");
        assert_eq!(failed, 0, "{phase}");
    };
    busy(PHASE).await;
    expect_no_failure("without backups");
    let mut before: Vec<u64> = (0..3)
        .map(|at| reset_peak_memory(cluster.node(at).id()))
        .collect();
    let begun = Instant::now();
    let driver = cluster.join_with_args(&["--role=gateway"], json!({})).await;
    before.push(reset_peak_memory(cluster.node(driver).id()));
    cluster
        .node(driver)
        .wait_log("a full backup is made", COMMAND)
        .await;
    println!("the full backup took {:.1?}", begun.elapsed());
    expect_no_failure("during the full backup");
    busy(PHASE).await;
    expect_no_failure("with a segment every few seconds");
    for (at, before) in before.into_iter().enumerate() {
        let growth = peak_memory(cluster.node(at).id()).saturating_sub(before);
        println!("node {at} has grown by {} MiB at most", growth >> 20);
        assert!(growth <= MEMORY);
    }
    let between = change_marker(cluster.node(1)).await;

    let (before_command, begun) = (load.wait_for_progress().await, Instant::now());
    let mut command = start(cluster.node(1), &["backup", &single]);
    let is_under_way =
        async || (command.log().contains("Backing up") || !command.is_running()).then_some(());
    eventually(COMMAND, "the backup is under way", is_under_way).await;
    cluster.kill(0);
    let (said, memory) = finish(command).await;
    println!(
        "`callboard backup` lost a node, and took {:.1?} and {} MiB:\n{said}",
        begun.elapsed(),
        memory >> 20
    );
    assert!(memory <= MEMORY);
    load.wait_for_progress().await;
    until_saved(cluster.node(1), TIMEOUT).await;
    // The disks are lost at a moment that the test does not choose by the backup.
    busy(PHASE).await;
    let destroyed = Instant::now();
    cluster.kill_all();
    drop(cluster);

    let (app, begun) = (App::hosting(&[CAT]).await, Instant::now());
    let (node, memory) = restored(&app, &[&continuous]).await;
    let (took, of_node) = (begun.elapsed(), peak_memory(node.id()));
    println!(
        "the restore took {took:.1?} and {} MiB; the node had {} MiB at most",
        memory >> 20,
        of_node >> 20
    );
    assert!(memory <= MEMORY);
    let first_lost = load.first_lost(&restored_transfers(&node).await);
    drop(load);
    let lost = first_lost.map_or(Duration::ZERO, |first| {
        destroyed.saturating_duration_since(first)
    });
    println!("the writes of the last {lost:.1?} were lost with all disks");
    assert!(lost <= LOST);
    expect_reminder_and_service(&node, &app, &service).await;
    assert_eq!(
        (count_herd(&node).await, marker(&node).await),
        (actors, Some(json!(2)))
    );
    drop(node);

    let (node, _) = restored(&app, &[&single, "--type", CAT]).await;
    let counts = restored_transfers(&node).await;
    assert!(
        counts
            .iter()
            .zip(&before_command)
            .all(|(has, must)| has >= must),
        "{counts:?}, not {before_command:?}"
    );
    finish(start(
        &node,
        &[
            "restore",
            &continuous,
            "--type",
            CAT,
            "--id",
            "marker",
            "--at",
            &between,
        ],
    ))
    .await;
    assert_eq!(marker(&node).await, Some(json!(1)));
}
