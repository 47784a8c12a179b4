//! An app may still send requests while it ends: its node answers until the app has ended, and not
//! much longer.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use callboard_tests::app::App;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::time_limit;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::process::Signal;

const SAVER: &str = env!("CARGO_BIN_EXE_saver");
/// The request that the app sends after it has closed its port.
const ASKED: [&str; 6] = [
    "POST",
    "/v1.0/state/statestore",
    r#"[{"key":"last","value":"words"}]"#,
    "POST",
    "/v1.0/actors/cat/a/state",
    r#"[{"operation":"upsert","request":{"key":"last","value":"words"}}]"#,
];
const SAVED: &str = "POST /v1.0/state/statestore: 204\nPOST /v1.0/actors/cat/a/state: 204\n";

/// Checks that the node has ended in order, and that the data which its app saved is there after
/// the next start.
async fn has_saved(mut node: Node, report: PathBuf) {
    assert_eq!(
        node.wait_exit(TIMEOUT).await.code(),
        Some(0),
        "{}",
        node.log()
    );
    assert_eq!(
        std::fs::read_to_string(&report).expect("a report of the app"),
        SAVED
    );
    node.reconfigure(|setup| setup.command(&[]));
    node.restart().await;
    assert_eq!(
        node.get("/v1.0/state/statestore/last")
            .send()
            .await
            .expect(200)
            .json(),
        "words"
    );
    assert_eq!(
        node.stored_state("cat", "a", "last").await,
        Some("words".into())
    );
}

/// When nodes share a store, another node than the one beside the app may own the app's actors.
fn sharing() -> Setup {
    let setup = Setup::default();
    let home = setup.home().to_owned();
    setup.user_home(&home)
}

#[tokio::test]
async fn an_app_that_its_node_has_started_saves_at_its_end() {
    started_by(Setup::default()).await;
}

#[tokio::test]
async fn an_app_saves_at_its_end_into_the_store_that_nodes_share() {
    started_by(sharing()).await;
}

async fn started_by(setup: Setup) {
    let report = setup.home().join("report");
    let command = [
        &[SAVER, report.to_str().expect("a plain path"), "cat"],
        &ASKED[..],
    ]
    .concat();
    let node = setup
        .arg(format!("--app-port={}", ports::free()))
        .command(&command)
        .ready()
        .await;
    node.call("cat", "a", "foo").await.expect(200);
    node.terminate();
    has_saved(node, report).await;
}

/// A terminal, Compose and Kubernetes send the signal to the node and to the app at the same time.
#[tokio::test]
async fn an_app_beside_its_node_saves_when_both_are_terminated() {
    beside(Setup::default()).await;
}

#[tokio::test]
async fn an_app_beside_its_node_saves_into_the_store_that_nodes_share() {
    beside(sharing()).await;
}

async fn beside(setup: Setup) {
    let port = ports::free();
    let report = setup.home().join("report");
    let mut command = Command::new(SAVER);
    command.arg(&report).arg("cat").args(ASKED);
    command
        .env("APP_PORT", port.to_string())
        .env("DAPR_HTTP_PORT", setup.http_port().to_string());
    let mut app = Process::start(&mut command, &setup.home().join("app"));
    let node = setup.app_at(([127, 0, 0, 1], port).into()).ready().await;
    node.call("cat", "a", "foo").await.expect(200);
    node.terminate();
    app.signal(Signal::TERM);
    assert!(app.wait_exit(TIMEOUT).await.success(), "{}", app.log());
    has_saved(node, report).await;
}

/// The app keeps running, and sends no requests.
#[tokio::test]
async fn a_node_that_is_restarted_alone_does_not_wait_for_its_whole_grace_time() {
    let app = App::hosting(&["cat"]).await;
    let mut node = Setup::default()
        .app(&app)
        .arg("--dapr-graceful-shutdown-seconds=60")
        .ready()
        .await;
    node.terminate();
    assert_eq!(
        node.wait_exit(Duration::from_secs(20)).await.code(),
        Some(0)
    );
}

#[tokio::test]
async fn an_app_that_ignores_sigterm_is_killed_after_the_grace_time_with_its_children() {
    let setup = Setup::default().arg("--dapr-graceful-shutdown-seconds=2");
    let file = setup.home().join("pids");
    let stays = "trap '' TERM; while :; do sleep 1; done";
    let script = format!(
        "({stays}) & echo $$ $! > {0}.part; mv {0}.part {0}; {stays}",
        file.display()
    );
    let mut node = setup.command(&["sh", "-c", &script]).start().await;
    let pids = eventually(TIMEOUT, "the app has started", async || {
        std::fs::read_to_string(&file).ok()
    })
    .await;
    let begun = Instant::now();
    node.terminate();
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(1));
    let took = begun.elapsed();
    assert!(
        took >= Duration::from_millis(1900),
        "it took {took:.1?} instead of about 2 s"
    );
    time_limit::check("the node ends", took, Duration::from_secs(10));
    for pid in pids.split_whitespace() {
        let ended = || {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok();
            stat.is_none_or(|stat| {
                stat.rsplit(')')
                    .next()
                    .is_some_and(|rest| rest.trim_start().starts_with('Z'))
            })
        };
        eventually(TIMEOUT, "a process of the app has ended", async || {
            ended().then_some(())
        })
        .await;
    }
}
