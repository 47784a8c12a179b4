//! One node: the real binary with free ports and a data directory of its own.
//!
//! A [`Node`] is started from a [`Setup`] and keeps it, so that it can be killed and started again
//! on the same data and ports. Dropping it ends the process and everything it has started.

mod setup;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use self::setup::read_token;
pub use self::setup::{InvokedAs, Setup, binding, component, document, set_home};
use crate::http::{Session, TestRequest, TestResponse, request};
use crate::process::{Descriptors, Process, descriptors, threads};
use crate::wait::{TIMEOUT, eventually};

/// Counts of the resources that a node holds, used to detect leaks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceCounts {
    pub sockets: usize,
    pub files: usize,
    pub threads: usize,
    pub tasks: u64,
    pub requests: u64,
    pub actors: u64,
    pub turns: u64,
    pub waiting: u64,
    pub timers: u64,
}

/// Sums the samples that match `selector`, such as `name{label="value"}`. A sample may have further
/// labels.
fn sum_metric(metrics: &str, selector: &str) -> Option<u64> {
    let (name, labels) = selector.split_once('{').unwrap_or((selector, ""));
    let labels: Vec<_> = labels
        .trim_end_matches('}')
        .split_inclusive("\",")
        .map(|label| label.trim_end_matches(','))
        .collect();

    let samples = metrics.lines().filter_map(|line| {
        let (sample, value) = line.rsplit_once(' ')?;
        let (sample_name, sample_labels) = sample.split_once('{').unwrap_or((sample, ""));
        (sample_name == name && labels.iter().all(|label| sample_labels.contains(label)))
            .then(|| value.parse::<f64>().expect("a number"))
    });
    samples
        .reduce(|sum, value| sum + value)
        .map(|sum| sum as u64)
}

/// A node process under test. Dropping it kills the process.
pub struct Node {
    process: Process,
    started_at: Instant,
    setup: Setup,
    log_path: PathBuf,
}

impl Node {
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// The time at which the current process was started.
    pub fn started(&self) -> Instant {
        self.started_at
    }

    /// Changes the settings of the next start.
    pub fn reconfigure(&mut self, change: impl FnOnce(Setup) -> Setup) {
        self.setup = change(self.setup.clone());
    }

    /// Writes a resource while the node runs; it must have been started with one.
    pub fn write_resource(&self, name: &str, yaml: &str) {
        std::fs::write(self.setup.home().join("resources").join(name), yaml)
            .expect("write a resource");
    }

    pub fn remove_resource(&self, name: &str) {
        std::fs::remove_file(self.setup.home().join("resources").join(name))
            .expect("remove a resource");
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    pub fn app_id(&self) -> &str {
        &self.setup.app_id
    }

    pub fn http(&self) -> SocketAddr {
        SocketAddr::new(self.setup.host, self.setup.http_port)
    }

    pub fn grpc(&self) -> SocketAddr {
        SocketAddr::new(self.setup.host, self.setup.grpc_port)
    }

    /// The address at which other nodes reach this one.
    pub fn peer(&self) -> SocketAddr {
        SocketAddr::new(
            self.setup.advertised.unwrap_or(self.setup.host),
            self.setup.peer_port,
        )
    }

    pub fn metrics(&self) -> SocketAddr {
        SocketAddr::new(self.setup.host, self.setup.metrics_port)
    }

    pub fn data(&self) -> PathBuf {
        self.setup.data()
    }

    /// Returns everything that the node has printed, across restarts.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Runs a client command of the binary against this node.
    pub fn run_command(&self, args: &[&str]) -> Output {
        self.client_command(args).output().expect("run the command")
    }

    /// Runs a client command that must succeed, and returns what it prints.
    pub fn printed(&self, args: &[&str]) -> String {
        let output = self.run_command(args);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{args:?}: {error}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Builds a CLI command that targets this node.
    ///
    /// A gateway stores no operator token, so the command gets it from the node that the gateway
    /// joined.
    pub fn client_command(&self, args: &[&str]) -> Command {
        let port = self.http().port().to_string();
        let mut command = Command::new(self.setup.program());
        command
            .args(args)
            .env("DAPR_HTTP_PORT", &port)
            .env("DAPR_HTTP_ENDPOINT", format!("http://127.0.0.1:{port}"));
        command.env("XDG_RUNTIME_DIR", self.setup.home());

        if read_token(&self.data(), "operator").is_none()
            && let Some(token) = self.setup.token_from_seed("operator")
        {
            command.env("CALLBOARD_OPERATOR_TOKEN", token);
        }
        command
    }

    /// Returns the token of the role `operator` or `reader`, or `None` if the cluster requires
    /// none.
    pub fn token(&self, role: &str) -> Option<String> {
        read_token(&self.data(), role).or_else(|| self.setup.token_from_seed(role))
    }

    /// Starts building a request to this node. Requests to the cluster API carry the operator's
    /// token, like those of the CLI.
    pub fn request(&self, method: &str, path: &str) -> TestRequest {
        let request = request(self.http(), method, path);
        if !path.starts_with("/cluster/v1/") {
            return request;
        }

        match self.token("operator") {
            Some(token) => request.header("authorization", &format!("Bearer {token}")),
            None => request,
        }
    }

    pub fn get(&self, path: &str) -> TestRequest {
        self.request("GET", path)
    }

    pub fn post(&self, path: &str) -> TestRequest {
        self.request("POST", path)
    }

    pub fn put(&self, path: &str) -> TestRequest {
        self.request("PUT", path)
    }

    pub fn delete(&self, path: &str) -> TestRequest {
        self.request("DELETE", path)
    }

    /// Runs a method of an actor.
    pub async fn call(&self, actor_type: &str, id: &str, method: &str) -> TestResponse {
        self.post(&format!("/v1.0/actors/{actor_type}/{id}/method/{method}"))
            .send()
            .await
    }

    /// Writes one key of an active actor.
    pub async fn put_state(
        &self,
        actor_type: &str,
        id: &str,
        key: &str,
        value: Value,
    ) -> TestResponse {
        let operations =
            serde_json::json!([{"operation": "upsert", "request": {"key": key, "value": value}}]);
        self.post(&format!("/v1.0/actors/{actor_type}/{id}/state"))
            .json(&operations)
            .send()
            .await
    }

    pub async fn get_state(&self, actor_type: &str, id: &str, key: &str) -> TestResponse {
        self.get(&format!("/v1.0/actors/{actor_type}/{id}/state/{key}"))
            .send()
            .await
    }

    /// Reads one key of an actor's state through the cluster API. This works at a node whose app
    /// does not host the type.
    pub async fn stored_state(&self, actor_type: &str, id: &str, key: &str) -> Option<Value> {
        let response = self
            .get(&format!(
                "/cluster/v1/state?type={actor_type}&id={id}&key={key}"
            ))
            .send()
            .await;
        if response.status == 404 {
            return None;
        }
        Some(response.expect(200).json()["value"].clone())
    }

    /// Registers a reminder and expects success.
    pub async fn remind(&self, actor_type: &str, id: &str, name: &str, body: Value) {
        let path = format!("/v1.0/actors/{actor_type}/{id}/reminders/{name}");
        self.post(&path).json(&body).send().await.expect_empty();
    }

    pub async fn metadata(&self) -> Value {
        self.get("/v1.0/metadata").send().await.expect(200).json()
    }

    /// Returns the number of active actors of a type from the metadata API, or 0 if the type is not
    /// listed.
    pub async fn active_actors(&self, actor_type: &str) -> u64 {
        let metadata = self.metadata().await;
        let entries = metadata["actorRuntime"]["activeActors"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        entries
            .iter()
            .find(|entry| entry["type"] == actor_type)
            .and_then(|entry| entry["count"].as_u64())
            .unwrap_or(0)
    }

    /// Returns the sum of the samples that match `selector`, such as `name{label="value"}`, or 0 if
    /// none does.
    pub async fn metric(&self, selector: &str) -> u64 {
        sum_metric(&self.metrics_text().await, selector).unwrap_or(0)
    }

    /// Returns the value of the error counter for `code`.
    pub async fn error_count(&self, code: &str) -> u64 {
        self.metric(&format!("dapr_error_code_total{{error_code=\"{code}\"}}"))
            .await
    }

    /// Returns the first problem of this kind in the status of the cluster.
    pub async fn find_problem(&self, kind: &str) -> Option<Value> {
        let status = self
            .get("/cluster/v1/status")
            .send()
            .await
            .expect(200)
            .json();
        status["problems"]
            .as_array()?
            .iter()
            .find(|problem| problem["kind"] == kind)
            .cloned()
    }

    pub async fn metrics_text(&self) -> String {
        request(self.metrics(), "GET", "/metrics")
            .send()
            .await
            .expect(200)
            .text()
    }

    /// Counts the resources that the node holds, including the connection of this request.
    pub async fn resource_counts(&self) -> ResourceCounts {
        let session = Session::default();
        let result = session
            .send(request(self.metrics(), "GET", "/metrics"))
            .await;
        let metrics = result
            .unwrap_or_else(|error| panic!("GET /metrics: {error}"))
            .expect(200)
            .text();

        let required_metric = |name| {
            sum_metric(&metrics, name).unwrap_or_else(|| panic!("the metrics list no {name}"))
        };
        let Descriptors { sockets, others } = descriptors(self.id());
        ResourceCounts {
            sockets,
            files: others,
            threads: threads(self.id()),
            tasks: required_metric("callboard_tasks"),
            requests: required_metric("callboard_http_requests_in_flight"),
            actors: required_metric("callboard_actors_active"),
            turns: required_metric("callboard_turns_running"),
            // These metrics have samples only while there are waiting calls or timers.
            waiting: sum_metric(&metrics, "dapr_runtime_actor_pending_actor_calls").unwrap_or(0),
            timers: sum_metric(&metrics, "dapr_runtime_actor_timers").unwrap_or(0),
        }
    }

    /// Waits until `GET path` returns 204.
    async fn wait_healthy(&mut self, path: &str) {
        let condition = format!("{path} answers 204");
        let address = self.http();
        let process = &mut self.process;

        eventually(TIMEOUT, &condition, async || {
            if let Some(status) = process.exit_status() {
                panic!("the node ended ({status}) before {condition}");
            }

            let response = request(address, "GET", path)
                .timeout(Duration::from_secs(5))
                .try_send()
                .await
                .ok()?;
            (response.status == 204).then_some(())
        })
        .await;
    }

    /// Waits until the app can call the node, which may be before the node has reached the app.
    pub async fn wait_outbound(&mut self) {
        self.wait_healthy("/v1.0/healthz/outbound").await;
    }

    pub async fn wait_ready(&mut self) {
        self.wait_healthy("/v1.0/healthz").await;
    }

    /// Waits until `text` is in the log.
    pub async fn wait_log(&self, text: &str, timeout: Duration) {
        eventually(timeout, &format!("the log says {text:?}"), async || {
            self.log().contains(text).then_some(())
        })
        .await;
    }

    /// Waits until this node lists `peer` as down.
    pub async fn wait_peer_down(&self, peer: &Node, timeout: Duration) {
        let address = peer.peer().to_string();
        eventually(timeout, "the other node is down", async || {
            let listing = self
                .get("/cluster/v1/nodes")
                .send()
                .await
                .expect(200)
                .json();

            let row = listing["nodes"]
                .as_array()?
                .iter()
                .find(|row| row["address"] == address)?;
            (row["state"] == "down").then_some(())
        })
        .await;
    }

    /// Waits until nothing moves, the cluster has `storage` storage nodes, all nodes are up, and
    /// `may_fail` of them may fail. Returns the status.
    pub async fn wait_at_rest(&self, storage: usize, may_fail: usize, timeout: Duration) -> Value {
        let description = format!("nothing moves, and {may_fail} of {storage} nodes may fail");
        eventually(timeout, &description, async || {
            let response = self.get("/cluster/v1/status").send().await;
            let status = response.expect(200).json();

            let has_nodes = status["nodes"]["storage"] == storage && status["nodes"]["down"] == 0;
            (has_nodes && status["moves"] == 0 && status["mayFail"] == may_fail).then_some(status)
        })
        .await
    }

    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    pub async fn wait_exit(&mut self, timeout: Duration) -> ExitStatus {
        self.process.wait_exit(timeout).await
    }

    /// Leaves the node running when this program ends, and returns the path of its directory.
    pub fn detach(self) -> PathBuf {
        self.process.detach();
        Arc::into_inner(self.setup.home)
            .expect("no other node uses this folder")
            .keep()
    }

    /// Sends SIGKILL to the node and to everything that it has started.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends SIGKILL to the node only. An app that is its child process keeps running.
    pub fn kill_alone(&self) {
        self.process.signal(Signal::KILL);
    }

    /// Sends SIGTERM, which requests a graceful stop.
    pub fn terminate(&self) {
        self.process.signal(Signal::TERM);
    }

    pub fn hang_up(&self) {
        self.process.signal(Signal::HUP);
    }

    pub fn interrupt(&self) {
        self.process.signal(Signal::INT);
    }

    pub fn pause(&self) {
        self.process.pause();
    }

    pub fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Restarts the node with the same settings and data, without waiting for it to become healthy.
    pub fn respawn(&mut self) {
        self.process.kill();
        self.started_at = Instant::now();
        self.process = Process::start(&mut self.setup.command_line(), &self.log_path);
    }

    /// Restarts the node and waits until its outbound APIs work.
    pub async fn restart(&mut self) {
        self.respawn();
        self.wait_outbound().await;
    }

    /// Restarts the node and waits until its actors are hosted.
    pub async fn restart_ready(&mut self) {
        self.restart().await;
        self.wait_ready().await;
    }
}
