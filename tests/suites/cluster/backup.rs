//! Backups of a cluster under load that loses a node, and then all of its disks.

mod locked_bucket;
mod million;
pub mod transfers;

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::backups::until_saved;
use callboard_tests::cluster::Cluster;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::registry::DurableService;
use callboard_tests::wait::{TIMEOUT, eventually};
use chrono::{SecondsFormat, Utc};
use serde_json::{Value, json};
use transfers::{TransferLoad, restored_transfers, save};

use crate::CAT;

const KEY: &str = "6c0f1e5d9a8b47c2b3d4e5f60718293a4b5c6d7e8f90a1b2c3d4e5f607182930";
/// The environment of nodes and commands: the key, and the account of the S3 server of the tests.
const VARIABLES: [(&str, &str); 3] = [
    ("CALLBOARD_BACKUP_KEY", KEY),
    ("AWS_ACCESS_KEY_ID", "tester"),
    ("AWS_SECRET_ACCESS_KEY", "tester-secret"),
];
/// No command may take longer, also with a million actors.
const COMMAND: Duration = Duration::from_secs(240);

pub fn backing_up(setup: Setup, url: &str) -> Setup {
    VARIABLES.into_iter().fold(
        setup.arg(format!("--backup-to={url}")),
        |setup, (name, value)| setup.env(name, value),
    )
}

/// Starts a command for this node.
pub fn start(node: &Node, args: &[&str]) -> Process {
    let mut command = node.client_command(args);
    let log = node
        .setup()
        .home()
        .join(format!("command-{}", rand::random::<u64>()));
    Process::start(command.envs(VARIABLES), &log)
}

/// Waits for a command that must succeed. Returns what it has printed, and the most memory that it
/// was seen to have.
pub async fn finish(mut command: Process) -> (String, u64) {
    let mut peak = 0;
    let status = eventually(COMMAND, "the command ends", async || {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", command.id())).unwrap_or_default();
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:"))
            .unwrap_or_default();
        peak = line
            .trim()
            .trim_end_matches(" kB")
            .parse::<u64>()
            .map_or(peak, |kibibytes| kibibytes << 10);
        command.exit_status()
    })
    .await;
    assert!(status.success(), "{}", command.log());
    (command.log(), peak)
}

/// The lines of `state export` for the values of one actor type.
async fn exported(node: &Node, kind: &'static str) -> impl Iterator<Item = Value> + use<> {
    let path = node
        .setup()
        .home()
        .join(format!("export-{}", rand::random::<u64>()));
    let mut export = Process::start(
        &mut node.client_command(&["state", "export", "--without-reminders"]),
        &path,
    );
    assert!(
        export.wait_exit(COMMAND).await.success(),
        "{}",
        export.log()
    );
    let lines = BufReader::new(File::open(&path).expect("open a file"))
        .lines()
        .map(|line| line.expect("a line"));
    let of_kind = lines.filter(move |line| line.starts_with('{') && line.contains(kind));
    of_kind
        .map(|line| serde_json::from_str::<Value>(&line).expect("JSON"))
        .filter(move |row| row["type"] == kind)
}

/// Restores into a new node with another number of partitions. Also returns the most memory of the
/// command.
pub async fn restored(app: &App, args: &[&str]) -> (Node, u64) {
    let node = Setup::default()
        .app(app)
        .arg("--partitions=3")
        .ready()
        .await;
    let (_, peak) = finish(start(&node, &[&["restore"][..], args].concat())).await;
    (node, peak)
}

/// Gives a value its first version, and then its second. Returns a time between the two.
async fn change_marker(node: &Node) -> String {
    save(node.http(), "marker", json!({"version": 1})).await;
    let between = Utc::now().to_rfc3339_opts(SecondsFormat::Micros, true);
    save(node.http(), "marker", json!({"version": 2})).await;
    between
}

async fn marker(node: &Node) -> Option<Value> {
    node.stored_state(CAT, "marker", "version").await
}

/// A reminder and a service, which a restored cluster must have.
async fn add_reminder_and_service(node: &Node) -> DurableService {
    node.remind(
        CAT,
        "felix",
        "feed",
        json!({"dueTime": "1s", "period": "1s"}),
    )
    .await;
    DurableService::create(node).await
}

async fn expect_reminder_and_service(node: &Node, app: &App, service: &DurableService) {
    app.wait_for(
        1,
        &format!("/actors/{CAT}/felix/method/remind/feed"),
        TIMEOUT,
    )
    .await;
    service.expect_at(node).await;
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory)
        .expect("read a folder")
        .map(|entry| entry.expect("an entry").path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

/// Flips a bit of the largest object, and then removes that object.
async fn damage_is_named(node: &Node, directory: &Path) {
    let objects = files_below(directory)
        .into_iter()
        .filter(|path| !path.to_string_lossy().contains("/manifests/"));
    let object = objects
        .max_by_key(|path| path.metadata().expect("a file").len())
        .expect("a backup has objects");
    let (url, name) = (
        directory.to_str().expect("a path"),
        object.file_name().expect("a name").to_string_lossy(),
    );
    finish(start(node, &["backups", url, "--verify"])).await;
    let mut bytes = std::fs::read(&object).expect("read an object");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&object, bytes).expect("write an object");
    for is_missing in [false, true] {
        if is_missing {
            std::fs::remove_file(&object).expect("remove an object");
        }
        for args in [
            ["backups", url, "--verify"],
            ["restore", url, "--overwrite"],
        ] {
            let mut command = start(node, &args);
            let status = command.wait_exit(TIMEOUT).await;
            assert!(
                !status.success() && command.log().contains(&*name),
                "{args:?}, {name}: {}",
                command.log()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_under_load_loses_a_node_and_then_all_disks_and_is_restored() {
    let directory = tempfile::tempdir().expect("a folder");
    let [continuous, single] =
        ["continuous", "single"].map(|name| directory.path().join(name).display().to_string());
    let url = continuous.clone();
    let prepare = move |_: usize, setup: Setup| backing_up(setup, &url);
    let configs = vec![json!({"entities": [CAT]}); 3];
    let mut cluster = Cluster::with_setup(&configs, [127, 0, 0, 1].into(), prepare).await;
    let service = add_reminder_and_service(cluster.node(1)).await;
    let load = TransferLoad::start(&[cluster.node(1).http(), cluster.node(2).http()]);
    until_saved(cluster.node(1), TIMEOUT).await;
    let between = change_marker(cluster.node(1)).await;

    let before_command = load.wait_for_progress().await;
    let command = start(cluster.node(1), &["backup", &single]);
    // The first node has begun the backups, so it runs the driver.
    cluster.kill(0);
    finish(command).await;
    let after_failover = load.wait_for_progress().await;
    until_saved(cluster.node(1), TIMEOUT).await;
    cluster.kill_all();
    drop((load, cluster));

    let whole = async |url: &str, at_least: &[usize]| {
        let app = App::hosting(&[CAT]).await;
        let (node, _) = restored(&app, &[url]).await;
        let counts = restored_transfers(&node).await;
        assert!(
            counts.iter().zip(at_least).all(|(has, must)| has >= must),
            "{url}: {counts:?}, not {at_least:?}"
        );
        assert_eq!(marker(&node).await, Some(json!(2)));
        expect_reminder_and_service(&node, &app, &service).await;
        (node, app)
    };
    let earlier = async {
        let app = App::hosting(&[CAT]).await;
        let (node, _) = restored(&app, &[&continuous, "--at", &between]).await;
        restored_transfers(&node).await;
        assert_eq!(marker(&node).await, Some(json!(1)));
    };
    let (_, (node, _app), ()) = tokio::join!(
        whole(&continuous, &after_failover),
        whole(&single, &before_command),
        earlier
    );
    damage_is_named(&node, Path::new(&single)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_brings_its_last_write_into_the_backup() {
    let (directory, app) = (
        tempfile::tempdir().expect("a folder"),
        App::hosting(&[CAT]).await,
    );
    let url = directory.path().to_str().expect("a path");
    let mut node = backing_up(Setup::default().app(&app), url).ready().await;
    node.wait_log("a full backup is made", TIMEOUT).await;
    let (status, _) = finish(start(&node, &["status"])).await;
    assert!(
        status.contains(" s old, in ") && status.contains("(encrypted)"),
        "{status}"
    );
    node.call(CAT, "marker", "wake").await.expect(200);
    node.put_state(CAT, "marker", "version", json!(7))
        .await
        .expect_empty();
    node.terminate();
    assert!(node.wait_exit(TIMEOUT).await.success(), "{}", node.log());
    let (node, _) = restored(&app, &[url]).await;
    assert_eq!(marker(&node).await, Some(json!(7)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_has_lost_an_object_is_replaced() {
    let directory = tempfile::tempdir().expect("a folder");
    let app = App::hosting(&[CAT]).await;
    let url = directory.path().to_str().expect("a path");
    let node = backing_up(Setup::default().app(&app), url).ready().await;
    node.wait_log("a full backup is made", TIMEOUT).await;
    let rows = files_below(directory.path())
        .into_iter()
        .find(|path| path.to_string_lossy().contains("/rows/"));
    std::fs::remove_file(rows.expect("the base has rows")).expect("remove an object");
    node.wait_log("the last backup cannot be restored", 2 * TIMEOUT)
        .await;
    until_saved(&node, TIMEOUT).await;
    finish(start(&node, &["backups", url, "--verify"])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_has_missed_writes_is_listed_with_its_gap() {
    const TO: &str = "CALLBOARD_BACKUP_TO";
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let [usual, other] = directories
        .each_ref()
        .map(|directory| directory.path().to_str().expect("a path"));
    let keyless = Setup::default().arg("--backup-without-secrets");
    let mut node = keyless.env(TO, usual).start().await;
    for next in [other, usual] {
        node.post("/v1.0/state/statestore")
            .json(&json!([{"key": "k", "value": next}]))
            .send()
            .await
            .expect_empty();
        until_saved(&node, TIMEOUT).await;
        assert_eq!(node.find_problem("backup-gap").await, None);
        node.terminate();
        node.wait_exit(TIMEOUT).await;
        node.reconfigure(|setup| setup.env(TO, next));
        node.restart().await;
    }
    let gap = eventually(TIMEOUT, "the gap is listed", async || {
        node.find_problem("backup-gap").await
    })
    .await;
    assert!(
        gap["subject"]
            .as_str()
            .is_some_and(|url| url.contains(usual)),
        "{gap}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_that_is_gone_holds_up_no_write_and_gives_no_age() {
    let app = App::hosting(&[CAT]).await;
    let url = format!(
        "s3://shop/backups?endpoint=http://127.0.0.1:{}&region=us-east-1",
        ports::free()
    );
    let node = backing_up(Setup::default().app(&app), &url).ready().await;
    node.wait_log("this node makes the backups", TIMEOUT).await;
    node.call(CAT, "marker", "wake").await.expect(200);
    node.put_state(CAT, "marker", "version", json!(7))
        .await
        .expect_empty();
    let (status, _) = finish(start(&node, &["status"])).await;
    assert!(
        status.contains("Backup: none yet, in s3://shop"),
        "{status}"
    );
    assert!(
        node.metrics_text()
            .await
            .contains("\ncallboard_backup_age_seconds")
    );
    assert!(
        [KEY, "tester-secret"]
            .iter()
            .all(|secret| !node.log().contains(secret) && !status.contains(secret))
    );
}
