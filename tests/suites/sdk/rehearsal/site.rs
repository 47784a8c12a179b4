//! The processes of the shop, and the changes that an operator makes to them. They start and stop
//! as in Kubernetes. The sidecars enrol as with the chart, but with a token for each app in place
//! of the token of a pod.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use callboard_tests::enrolment::{ENROLMENT_TOKEN, print_token, sidecar_token};
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::Value;

use super::alerts::MetricsRecorder;
use crate::{Kit, STARTED_WITHIN, python};

/// The grace time of the chart's storage nodes, and the default of Kubernetes for an app.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The time within which all replicas must have moved.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);

/// What a pod runs.
#[derive(Debug, Clone, Copy)]
pub enum Program {
    App,
    Worker,
    /// The next version of the worker. It has a new activity behind a patch, and a new workflow.
    NewWorker,
}

/// A process of the shop with its sidecar.
struct Pod {
    sidecar: Node,
    process: Process,
}

/// The deployment of the shop: storage nodes, pods and sidecars.
pub struct ShopSite {
    storage: Vec<Node>,
    /// The enrolment token of each app id.
    tokens: BTreeMap<&'static str, String>,
    /// The sidecars of the callers, which are never replaced.
    caller_sidecars: Vec<Node>,
    /// The pods of the app, oldest first.
    apps: VecDeque<Pod>,
    workers: VecDeque<Pod>,
    metrics: MetricsRecorder,
}

impl ShopSite {
    /// Starts three storage nodes, two pods of the app, a worker, and two sidecars for callers.
    pub async fn open() -> Self {
        let mut site = Self {
            storage: Vec::new(),
            tokens: BTreeMap::new(),
            caller_sidecars: Vec::new(),
            apps: VecDeque::new(),
            workers: VecDeque::new(),
            metrics: MetricsRecorder::start(),
        };

        for _ in 0..3 {
            site.add_storage_node().await;
        }
        site.settle().await;

        for app_id in ["shop", "stock"] {
            let token = sidecar_token(&site.storage[0], "default", app_id).await;
            site.tokens.insert(app_id, token);
        }

        // They have the app id of the worker, so that they can start its workflows.
        site.caller_sidecars = join_all([(); 2].map(|()| site.sidecar("stock").ready())).await;
        site.caller_sidecars
            .iter()
            .for_each(|node| site.metrics.watch(node));

        for program in [Program::App, Program::App, Program::Worker] {
            site.add_pod(program).await;
        }
        site
    }

    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.caller_sidecars.iter().map(Node::http).collect()
    }

    pub fn app_sidecar(&self) -> SocketAddr {
        self.apps[0].sidecar.http()
    }

    /// Returns what a worker has printed. The oldest worker has the index 0.
    pub fn worker_log(&self, index: usize) -> String {
        self.workers[index].process.log()
    }

    /// Starts a new pod, and then ends the oldest one.
    pub async fn replace_oldest_pod(&mut self, program: Program) {
        self.add_pod(program).await;
        self.remove_oldest_pod(program).await;
    }

    /// Ends the oldest pod of the app, or the oldest worker of any version: first its process, and
    /// after that its sidecar.
    pub async fn remove_oldest_pod(&mut self, program: Program) {
        let Pod {
            mut sidecar,
            mut process,
        } = self.pods(program).pop_front().expect("an older pod");

        process.signal(Signal::TERM);
        process.wait_exit(GRACE_PERIOD).await;
        stop(&mut sidecar).await;
        self.metrics.forget(&sidecar);
        expect_no_exception(&process);
    }

    pub async fn restart_storage_node(&mut self, index: usize) {
        stop(&mut self.storage[index]).await;
        self.storage[index].restart_ready().await;
        self.settle().await;
    }

    /// Adds storage nodes. Returns the number of partitions before and after that.
    pub async fn grow(&mut self, nodes: usize) -> (u64, u64) {
        let before = self.settle().await;
        for _ in 0..nodes {
            self.add_storage_node().await;
        }

        eventually(SETTLE_TIMEOUT, "the partitions split", async || {
            (self.settle().await > before).then_some(())
        })
        .await;
        (before, self.settle().await)
    }

    /// Makes the newest storage nodes leave, one after the other.
    pub async fn shrink(&mut self, nodes: usize) {
        for _ in 0..nodes {
            let mut node = self.storage.pop().expect("a storage node");
            let leave = format!("/cluster/v1/leave?wait={}", SETTLE_TIMEOUT.as_secs());
            node.post(&leave)
                .timeout(SETTLE_TIMEOUT)
                .send()
                .await
                .expect(200);

            assert!(
                node.wait_exit(GRACE_PERIOD * 2).await.success(),
                "{}",
                node.log()
            );
            self.metrics.forget(&node);
            self.settle().await;
        }
    }

    /// Asserts that no call made by a handler has failed, that the storage nodes have refused no
    /// message of a sidecar, and that no alert would fire.
    pub async fn expect_healthy(self) {
        self.apps
            .iter()
            .for_each(|pod| expect_no_exception(&pod.process));
        for node in &self.storage {
            let log = node.log();
            assert!(!log.contains("refused a message"), "{log}");
        }

        self.metrics.expect_no_alert().await;
    }

    fn pods(&mut self, program: Program) -> &mut VecDeque<Pod> {
        match program {
            Program::App => &mut self.apps,
            Program::Worker | Program::NewWorker => &mut self.workers,
        }
    }

    fn with_join_peers(&self, setup: Setup) -> Setup {
        let peers: Vec<_> = self
            .storage
            .iter()
            .take(3)
            .map(|node| node.peer().to_string())
            .collect();
        if peers.is_empty() {
            setup
        } else {
            setup.arg(format!("--join={}", peers.join(",")))
        }
    }

    fn sidecar(&self, app_id: &str) -> Setup {
        let setup = Setup::new(app_id).splitting().arg("--role=gateway");
        self.with_join_peers(setup.env(ENROLMENT_TOKEN, &self.tokens[app_id]))
    }

    async fn add_storage_node(&mut self) {
        let name = format!("--node-name=storage-{}", self.storage.len());
        let grace = format!(
            "--dapr-graceful-shutdown-seconds={}",
            GRACE_PERIOD.as_secs()
        );
        let mut setup = Setup::new("callboard").splitting().args(&[
            "--role=storage",
            "--enable-mtls",
            "--name-owners",
            &name,
            &grace,
        ]);
        if let Some(first) = self.storage.first() {
            setup = setup.env("CALLBOARD_JOIN_TOKEN", print_token(first, &[]).await);
        }

        let node = self.with_join_peers(setup).ready().await;
        self.metrics.watch(&node);
        self.storage.push(node);
    }

    /// Starts a pod, and waits until it is ready.
    pub async fn add_pod(&mut self, program: Program) {
        let port = ports::free();
        let (setup, argument) = match program {
            Program::App => (
                self.sidecar("shop").app_at(([127, 0, 0, 1], port).into()),
                "app",
            ),
            Program::Worker => (self.sidecar("stock"), "worker"),
            Program::NewWorker => (self.sidecar("stock"), "new-worker"),
        };
        let sidecar = setup.start().await;
        self.metrics.watch(&sidecar);

        let mut command = Command::new(python());
        command
            .args([&Kit::source("python", "shop.py"), argument])
            .envs(Kit::Python.environment());
        let ports = [
            ("APP_PORT", port),
            ("DAPR_HTTP_PORT", sidecar.http().port()),
            ("DAPR_GRPC_PORT", sidecar.grpc().port()),
        ];
        command.envs(ports.map(|(name, port)| (name, port.to_string())));
        let mut process = Process::start(&mut command, &sidecar.setup().home().join(argument));

        eventually(STARTED_WITHIN, "the pod is ready", async || {
            assert!(process.is_running(), "{}", process.log());
            is_ready(program, &sidecar.metadata().await).then_some(())
        })
        .await;
        self.pods(program).push_back(Pod { sidecar, process });
    }

    /// Waits until nothing moves or splits, and a node may fail. Returns the number of partitions.
    async fn settle(&self) -> u64 {
        eventually(SETTLE_TIMEOUT, "the cluster settles", async || {
            // A status request queries every node, so poll slowly to avoid adding load.
            tokio::time::sleep(Duration::from_millis(250)).await;
            let status = self.storage[0]
                .get("/cluster/v1/status")
                .send()
                .await
                .expect(200)
                .json();

            let is_healthy =
                status["nodes"]["storage"] == self.storage.len() && status["mayFail"].as_u64()? > 0;
            let is_stable = status["moves"] == 0 && status["partitions"]["splittingTo"].is_null();
            status["partitions"]["total"]
                .as_u64()
                .filter(|_| is_healthy && is_stable)
        })
        .await
    }
}

fn is_ready(program: Program, metadata: &Value) -> bool {
    match program {
        Program::App => metadata["actorRuntime"]["activeActors"]
            .as_array()
            .is_some_and(|types| !types.is_empty()),
        Program::Worker | Program::NewWorker => {
            metadata["workflows"]["connectedWorkers"].as_u64() > Some(0)
        }
    }
}

/// Asserts that the app has logged no exception.
///
/// A reminder or an event is redelivered if its handler fails, so only the log shows that a call in
/// the handler has failed.
fn expect_no_exception(process: &Process) {
    let log = process.log();
    assert!(!log.contains("Exception in ASGI application"), "{log}");
}

async fn stop(node: &mut Node) {
    node.terminate();
    assert!(
        node.wait_exit(GRACE_PERIOD * 2).await.success(),
        "{}",
        node.log()
    );
}
