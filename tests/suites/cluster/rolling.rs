//! Rolling restarts: each app or instance of an app stops and starts again, while all of them call
//! each other.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use callboard_proto::dapr::common::http_extension::Verb;
use callboard_proto::dapr::common::{HttpExtension, InvokeRequest};
use callboard_tests::app::Reply;
use callboard_tests::cluster::{Cluster, WriterLog, Writers, acknowledged};
use callboard_tests::grpc::runtime::{InvokeServiceRequest, SetMetadataRequest};
use callboard_tests::grpc::{Client, ECHO, client, frame, install_echo};
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tonic::Request;

use super::CAT;

const NODES: usize = 3;
const APP: &str = "shop";
/// The app id and the actor type of each node. All nodes are instances of one app.
const INSTANCES: [(&str, &str); NODES] = [(APP, CAT); NODES];
/// Each node has another app, the only one that hosts its actors.
const APPS: [(&str, &str); NODES] = [("cart", "item"), ("shop", "shelf"), ("till", "coin")];
const HASH_KEY: &str = "callboard-hash-key";
/// The header with the number of a stream.
const NUMBER: &str = "x-number";

/// Numbers the calls of a test. The number is part of a call's path, and selects the instance.
#[derive(Clone)]
struct Numbers {
    next: Arc<AtomicUsize>,
    stopped: Arc<AtomicBool>,
}

impl Numbers {
    /// Returns `None` when the callers must stop.
    fn next(&self) -> Option<String> {
        (!self.stopped.load(Ordering::Relaxed))
            .then(|| self.next.fetch_add(1, Ordering::Relaxed).to_string())
    }
}

/// The kinds of calls that the callers make.
#[derive(Debug, Clone, Copy)]
enum Speech {
    /// Invocations over HTTP and gRPC, and calls of actors.
    Calls,
    /// gRPC streams that the nodes forward to apps that speak gRPC. Each takes this long.
    Streams(Duration),
}

/// What restarts at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RestartedPart {
    Node,
    /// The node and its app, as in Kubernetes and Compose. Both get the signal to stop at the same
    /// moment, and the app closes its port at once.
    Both,
}

/// Tasks that call apps and their actors from one node. Each returns the calls that failed.
struct Callers {
    numbers: Numbers,
    tasks: Vec<JoinHandle<Vec<String>>>,
}

impl Callers {
    async fn at(
        cluster: &Cluster,
        apps: [(&'static str, &str); NODES],
        from: usize,
        next: &Arc<AtomicUsize>,
        speech: Speech,
    ) -> Self {
        let numbers = Numbers {
            next: next.clone(),
            stopped: Arc::default(),
        };
        let (node, mut tasks) = (cluster.node(from).http(), Vec::new());
        for task in 0..4 {
            if let Speech::Streams(takes) = speech {
                tasks.push(tokio::spawn(over_streams(
                    numbers.clone(),
                    cluster.node(from).grpc(),
                    takes,
                )));
                continue;
            }
            // The app of another node: the own one stops with its node.
            let (app, kind) = apps[(from + 1 + task % 2) % NODES];
            let actor = format!("/v1.0/actors/{kind}/{from}-{task}/method/slow-");
            tasks.push(tokio::spawn(over_http(numbers.clone(), node, actor)));
            tasks.push(tokio::spawn(over_http(
                numbers.clone(),
                node,
                format!("/v1.0/invoke/{app}/method/slow/"),
            )));
            tasks.push(tokio::spawn(over_grpc(
                numbers.clone(),
                app,
                client(cluster.node(from)).await,
            )));
        }
        Self { numbers, tasks }
    }

    /// Waits for the running calls. Returns those that failed.
    async fn end(self) -> Vec<String> {
        self.numbers.stopped.store(true, Ordering::Relaxed);
        let mut failed = Vec::new();
        for task in self.tasks {
            failed.extend(task.await.expect("the callers do not panic"));
        }
        failed
    }
}

async fn over_http(numbers: Numbers, node: SocketAddr, path: String) -> Vec<String> {
    let mut failed = Vec::new();
    while let Some(number) = numbers.next() {
        let path = format!("{path}{number}");
        let call = request(node, "POST", &path)
            .header(HASH_KEY, &number)
            .body(number.clone());
        match call.timeout(TIMEOUT).try_send().await {
            Ok(response) if response.status == 200 => {}
            Ok(response) => failed.push(format!("{path}: {} {}", response.status, response.text())),
            Err(error) => failed.push(format!("{path}: {error}")),
        }
    }
    failed
}

async fn over_grpc(numbers: Numbers, app: &str, mut api: Client) -> Vec<String> {
    let mut failed = Vec::new();
    while let Some(number) = numbers.next() {
        let http_extension = Some(HttpExtension {
            verb: Verb::Post.into(),
            querystring: String::new(),
        });
        let message = InvokeRequest {
            method: format!("slow/{number}"),
            http_extension,
            ..InvokeRequest::default()
        };
        let mut asked = Request::new(InvokeServiceRequest {
            id: app.to_owned(),
            message: Some(message),
        });
        asked
            .metadata_mut()
            .insert(HASH_KEY, number.parse().expect("a number is a value"));
        if let Err(status) = api.invoke_service(asked).await {
            failed.push(format!("gRPC call {number}: {status}"));
            // While the runtime of a failed test ends, calls fail without waiting for anything.
            tokio::task::yield_now().await;
        }
    }
    failed
}

async fn over_streams(numbers: Numbers, node: SocketAddr, takes: Duration) -> Vec<String> {
    let mut failed = Vec::new();
    while let Some(number) = numbers.next() {
        if let Err(why) = speak(node, &number, takes).await {
            failed.push(format!("stream {number}: {why}"));
        }
    }
    failed
}

/// Sends four messages in this time, and reads each back.
async fn speak(node: SocketAddr, number: &str, takes: Duration) -> Result<(), String> {
    let call = request(node, "POST", ECHO)
        .h2()
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let call = call
        .header("dapr-app-id", APP)
        .header(HASH_KEY, number)
        .header(NUMBER, number);
    let (call, sender) = call.chunked();
    let said = |n: usize| {
        frame(&SetMetadataRequest {
            key: number.to_owned(),
            value: n.to_string(),
        })
    };
    sender
        .send(said(0))
        .await
        .map_err(|error| error.to_string())?;
    let mut body = call
        .open()
        .await
        .map_err(|error| error.to_string())?
        .into_body();
    for n in 0..4 {
        match body.frame().await {
            Some(Ok(heard)) if heard.data_ref() == Some(&said(n)) => {}
            other => return Err(format!("{other:?} instead of message {n}")),
        }
        busy(takes / 4).await;
        sender
            .send(said(n + 1))
            .await
            .map_err(|error| error.to_string())?;
    }
    drop(sender);
    while let Some(frame) = body.frame().await {
        frame.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Three instances of one app under load, whose nodes restart with other settings.
pub(super) struct LoadedCluster {
    pub cluster: Cluster,
    calls: Arc<AtomicUsize>,
    /// By node.
    callers: Vec<Callers>,
    failed: Vec<String>,
    told: Vec<WriterLog>,
}

impl LoadedCluster {
    pub async fn start(prepare: impl Fn(Setup) -> Setup + Send + Sync + 'static) -> Self {
        let configs = vec![json!({ "entities": [CAT] }); NODES];
        let prepare = move |_: usize, setup: Setup| prepare(setup.with_app_id(APP));
        let cluster = Cluster::with_setup(&configs, [127, 0, 0, 1].into(), prepare).await;
        for path in [
            "/slow/",
            "/actors/cat/0-",
            "/actors/cat/1-",
            "/actors/cat/2-",
        ] {
            for app in 0..NODES {
                cluster.app(app).on(path, |_| async {
                    busy(Duration::from_millis(100)).await;
                    Reply::ok()
                });
            }
        }
        let (calls, mut callers) = (Arc::<AtomicUsize>::default(), Vec::new());
        for node in 0..NODES {
            callers.push(Callers::at(&cluster, INSTANCES, node, &calls, Speech::Calls).await);
        }
        Self {
            cluster,
            calls,
            callers,
            failed: Vec::new(),
            told: WriterLog::fresh(2),
        }
    }

    /// Restarts a node, and waits until the next one may stop. Actors write through the other nodes
    /// meanwhile.
    pub async fn restart(&mut self, node: usize, change: impl FnOnce(Setup) -> Setup) {
        let others: Vec<_> = (0..NODES).filter(|other| *other != node).collect();
        let writers = Writers::start(&self.cluster, &others, CAT, std::mem::take(&mut self.told));
        self.failed.extend(self.callers.remove(node).end().await);
        self.cluster.node(node).terminate();
        let status = self.cluster.node_mut(node).wait_exit(TIMEOUT).await;
        assert_eq!(status.code(), Some(0), "{}", self.cluster.node(node).log());
        self.cluster.node_mut(node).reconfigure(change);
        self.cluster.node_mut(node).restart_ready().await;
        let callers = Callers::at(&self.cluster, INSTANCES, node, &self.calls, Speech::Calls).await;
        self.callers.insert(node, callers);
        let restarted = self.cluster.node(node);
        eventually(TIMEOUT, "one node may fail again", async || {
            let response = restarted.get("/cluster/v1/status").send().await;
            (response.status == 200 && response.json()["mayFail"] == 1).then_some(())
        })
        .await;
        self.told = writers.stop().await;
    }

    /// Ends the load. No call and no write may have failed, and every write must be there.
    pub async fn end(self) -> Cluster {
        let Self {
            cluster,
            calls,
            callers,
            mut failed,
            told,
        } = self;
        for callers in callers {
            failed.extend(callers.end().await);
        }
        let (calls, written) = (calls.load(Ordering::Relaxed), acknowledged(&told) as u64);
        let attempted: u64 = told.iter().map(|told| told.attempted).sum();
        println!(
            "{calls} calls, {} failed; {attempted} writes, {} failed",
            failed.len(),
            attempted - written
        );
        assert!(failed.is_empty(), "{failed:#?}");
        assert!(
            written > 0 && written == attempted,
            "{written} of {attempted} writes were acknowledged"
        );
        assert_eq!(
            cluster.check_writes(&[0, 1, 2], CAT, &told).await,
            [] as [String; 0]
        );
        cluster
    }
}

/// Restarts each node once, and no app. The apps answer a call after `takes`.
async fn roll(
    takes: Duration,
    apps: [(&'static str, &'static str); NODES],
    args: &'static [&str],
    config: Value,
    speech: Speech,
) {
    restart_each(RestartedPart::Node, takes, apps, args, config, speech).await;
}

async fn restart_each(
    part: RestartedPart,
    takes: Duration,
    apps: [(&'static str, &'static str); NODES],
    args: &'static [&str],
    config: Value,
    speech: Speech,
) {
    let configs = apps.map(|(_, kind)| match speech {
        Speech::Calls => {
            let mut config = config.clone();
            config["entities"] = json!([kind]);
            config
        }
        Speech::Streams(_) => config.clone(),
    });
    let prepare = move |at: usize, setup: Setup| setup.with_app_id(apps[at].0).args(args);
    let mut cluster = Cluster::with_setup(&configs, [127, 0, 0, 1].into(), prepare).await;
    for app in 0..NODES {
        install_echo(cluster.app(app));
        for path in ["/slow/", "/actors/"] {
            cluster.app(app).on(path, move |call| async move {
                if call.path.contains("slow") {
                    tokio::time::sleep(takes).await;
                }
                Reply::ok()
            });
        }
    }
    let (calls, mut callers, mut failed) = (Arc::default(), Vec::new(), Vec::new());
    for node in 0..NODES {
        callers.push(Callers::at(&cluster, apps, node, &calls, speech).await);
    }
    for node in 0..NODES {
        busy(takes).await;
        if part == RestartedPart::Both {
            cluster.app(node).close_port();
        }
        cluster.node(node).terminate();
        // Its own app ends, too: it starts no more calls, but waits for the responses to the
        // running ones.
        failed.extend(callers.remove(0).end().await);
        let status = cluster.node_mut(node).wait_exit(TIMEOUT).await;
        assert_eq!(status.code(), Some(0), "{}", cluster.node(node).log());
        if part == RestartedPart::Both {
            cluster.app_mut(node).die().await;
            cluster.app_mut(node).start_again().await;
        }
        cluster.node_mut(node).restart_ready().await;
        callers.push(Callers::at(&cluster, apps, node, &calls, speech).await);
    }
    for callers in callers {
        failed.extend(callers.end().await);
    }
    let calls = calls.load(Ordering::Relaxed);
    assert!(
        failed.is_empty(),
        "{} of {calls} calls failed: {failed:#?}",
        failed.len()
    );
    let handled = (0..NODES).flat_map(|app| cluster.app(app).calls());
    let mut handled: Vec<_> = match speech {
        Speech::Calls => handled
            .map(|call| call.path)
            .filter(|path| path.contains("slow"))
            .collect(),
        Speech::Streams(_) => handled
            .filter_map(|call| call.header(NUMBER).map(str::to_owned))
            .collect(),
    };
    let all = handled.len();
    handled.sort_unstable();
    handled.dedup();
    assert_eq!(
        (all, handled.len()),
        (calls, calls),
        "each call is handled once"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_call_of_a_second() {
    roll(
        Duration::from_secs(1),
        INSTANCES,
        &[],
        json!({}),
        Speech::Calls,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_different_apps_fails_no_call_of_a_second() {
    roll(Duration::from_secs(1), APPS, &[], json!({}), Speech::Calls).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_different_apps_and_their_nodes_fails_no_call_of_a_second() {
    restart_each(
        RestartedPart::Both,
        Duration::from_secs(1),
        APPS,
        &[],
        json!({}),
        Speech::Calls,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_cuts_no_stream_of_a_second() {
    let takes = Duration::from_secs(1);
    roll(
        takes,
        INSTANCES,
        &["--role=storage", "--app-protocol=grpc"],
        json!({}),
        Speech::Streams(takes),
    )
    .await;
}

/// Calls that take longer need a longer grace time.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_call_of_four_seconds() {
    roll(
        Duration::from_secs(4),
        INSTANCES,
        &["--dapr-graceful-shutdown-seconds=10"],
        json!({}),
        Speech::Calls,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_different_apps_fails_no_call_of_four_seconds() {
    roll(
        Duration::from_secs(4),
        APPS,
        &["--dapr-graceful-shutdown-seconds=10"],
        json!({}),
        Speech::Calls,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_cuts_no_stream_of_four_seconds() {
    let takes = Duration::from_secs(4);
    let args = &[
        "--role=storage",
        "--app-protocol=grpc",
        "--dapr-graceful-shutdown-seconds=10",
    ];
    roll(takes, INSTANCES, args, json!({}), Speech::Streams(takes)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_wait_for_the_only_instance_of_an_app_that_starts_again() {
    let mut cluster = Cluster::start(2, &[CAT]).await;
    cluster.app(0).respond_with("/ping/", 200, "");
    let numbers = Numbers {
        next: Arc::default(),
        stopped: Arc::default(),
    };
    let path = "/v1.0/invoke/app-0/method/ping/".to_owned();
    let calls = tokio::spawn(over_http(numbers.clone(), cluster.node(1).http(), path));
    cluster.node(0).terminate();
    cluster.node_mut(0).wait_exit(TIMEOUT).await;
    cluster.node_mut(0).restart_ready().await;
    numbers.stopped.store(true, Ordering::Relaxed);
    let failed = calls.await.expect("the caller does not panic");
    assert!(failed.is_empty(), "{failed:#?}");
}

/// A running call keeps the node for longer than a call waits for an app that has stopped.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_waits_for_the_only_instance_of_an_app_while_its_node_drains() {
    let args = &["--role=storage", "--dapr-graceful-shutdown-seconds=60"];
    let prepare = move |at: usize, setup: Setup| setup.with_app_id(["till", APP][at]).args(args);
    let mut cluster =
        Cluster::with_setup(&[json!({}), json!({})], [127, 0, 0, 1].into(), prepare).await;
    cluster.app(1).respond_with("/ping/", 200, "");
    cluster.app(1).on("/slow", |_| async {
        busy(Duration::from_secs(13)).await;
        Reply::ok()
    });
    let caller = cluster.node(0).http();
    let slow = tokio::spawn(
        request(caller, "POST", "/v1.0/invoke/shop/method/slow")
            .timeout(TIMEOUT)
            .send(),
    );
    cluster.app(1).wait_for(1, "/slow", TIMEOUT).await;
    cluster.node(1).terminate();
    let numbers = Numbers {
        next: Arc::default(),
        stopped: Arc::default(),
    };
    let calls = tokio::spawn(over_http(
        numbers.clone(),
        caller,
        "/v1.0/invoke/shop/method/ping/".to_owned(),
    ));
    assert_eq!(slow.await.expect("the caller does not panic").status, 200);
    cluster.node_mut(1).wait_exit(TIMEOUT).await;
    cluster.node_mut(1).restart_ready().await;
    numbers.stopped.store(true, Ordering::Relaxed);
    assert_eq!(
        calls.await.expect("the caller does not panic"),
        [] as [String; 0]
    );
}

/// Each node waits for its handler, and each handler for the restart of the other node.
#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_that_stop_together_do_not_wait_for_each_other() {
    let (names, args) = (
        ["till", APP],
        &["--role=storage", "--dapr-graceful-shutdown-seconds=60"],
    );
    let prepare = move |at: usize, setup: Setup| setup.with_app_id(names[at]).args(args);
    let cluster =
        Cluster::with_setup(&[json!({}), json!({})], [127, 0, 0, 1].into(), prepare).await;
    let gate = Arc::new(Gate::closed());
    let invoke = |from: usize, method: &str| {
        let path = format!("/v1.0/invoke/{}/method/{method}", names[1 - from]);
        tokio::spawn(
            request(cluster.node(from).http(), "POST", &path)
                .timeout(TIMEOUT)
                .send(),
        )
    };
    (0..2).for_each(|at| cluster.app(at).hold_at("/held", &gate));
    (0..2).for_each(|at| cluster.app(at).respond_with("/ping", 200, ""));
    let held = [invoke(0, "held"), invoke(1, "held")];
    for at in 0..2 {
        cluster.app(at).wait_for(1, "/held", TIMEOUT).await;
    }
    (0..2).for_each(|at| cluster.node(at).terminate());
    let refusal = async || {
        Some(invoke(0, "ping").await.expect("an answer in time"))
            .filter(|response| response.status != 200)
    };
    let refusal = eventually(TIMEOUT, "the other node refuses calls", refusal)
        .await
        .text();
    assert!(
        refusal.contains("the node of app shop stops, and has not started again within 10.0 s"),
        "{refusal}"
    );
    gate.open();
    for call in held {
        assert_eq!(call.await.expect("an answer in time").status, 200);
    }
}

/// The other node does not know yet that the app has ended when it passes the call on.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_waits_for_the_only_instance_of_an_app_that_starts_again_together_with_its_node() {
    let args = &["--role=storage", "--app-protocol=grpc"];
    let prepare = move |at: usize, setup: Setup| setup.with_app_id(["till", APP][at]).args(args);
    let mut cluster =
        Cluster::with_setup(&[json!({}), json!({})], [127, 0, 0, 1].into(), prepare).await;
    install_echo(cluster.app(1));
    let caller = cluster.node(0).grpc();
    speak(caller, "0", Duration::ZERO)
        .await
        .expect("the app is reached");
    cluster.app_mut(1).die().await;
    cluster.app(1).wait_clients_closed().await;
    cluster.node(1).terminate();
    let restart = async {
        cluster.node_mut(1).wait_exit(TIMEOUT).await;
        cluster.app_mut(1).start_again().await;
        cluster.node_mut(1).restart_ready().await;
    };
    let (spoken, ()) = tokio::join!(speak(caller, "1", Duration::ZERO), restart);
    assert_eq!((spoken, cluster.app(1).count(ECHO)), (Ok(()), 2));
}
