//! One node: the real binary with free ports and a data directory of its own.
//!
//! A [`Node`] is started from a [`Setup`] and keeps it, so that it can be killed and started again
//! on the same data and ports. Dropping it ends the process and everything it has started.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::app::App;
use crate::binary;
use crate::http::{Session, TestRequest, TestResponse, request};
use crate::ports;
use crate::process::{Descriptors, Process, descriptors, threads};
use crate::wait::{TIMEOUT, eventually};

/// Variables of the caller's own environment that would change a node's behaviour.
const CLEARED_ENV_VARS: [&str; 12] = [
    "NAMESPACE",
    "DAPR_API_TOKEN",
    "APP_API_TOKEN",
    "DAPR_HTTP_PORT",
    "DAPR_GRPC_PORT",
    "DAPR_HTTP_ENDPOINT",
    "DAPR_GRPC_ENDPOINT",
    "DAPR_HOST_IP",
    "DAPR_HTTP_DISABLE_H2C",
    "APP_ID",
    "APP_PORT",
    "APP_PROTOCOL",
];

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The data directories of the nodes that this process has started, by peer port.
static DATA_DIRS: Mutex<BTreeMap<u16, PathBuf>> = Mutex::new(BTreeMap::new());

/// The name by which the binary is called. It decides how the binary behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvokedAs {
    /// `callboard run`.
    Run,
    /// `daprd`, through a symbolic link.
    Daprd,
}

/// A builder for a node's command line, environment and files.
#[derive(Clone)]
#[must_use]
pub struct Setup {
    app_id: String,
    app: Option<SocketAddr>,
    invoked_as: InvokedAs,
    args: Vec<String>,
    command: Vec<String>,
    envs: Vec<(String, String)>,
    /// A command in front of the binary's own: it prepares the process and then executes the
    /// binary.
    wrapper: Vec<String>,
    /// The address that the node listens on.
    host: IpAddr,
    /// The address that other nodes use to reach the node, if it differs from `host`.
    advertised: Option<IpAddr>,
    home: Arc<TempDir>,
    /// The user's home directory, if set. Other nodes of that user may share it.
    user_home: Option<PathBuf>,
    http: u16,
    grpc: u16,
    peer: u16,
    metrics: u16,
    /// Whether partitions split automatically. See [`Setup::splitting`].
    auto_split: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self::new("myapp")
    }
}

impl Setup {
    pub fn new(app_id: &str) -> Self {
        Self {
            app_id: app_id.to_owned(),
            app: None,
            invoked_as: InvokedAs::Run,
            args: Vec::new(),
            command: Vec::new(),
            envs: Vec::new(),
            wrapper: Vec::new(),
            host: LOOPBACK,
            advertised: None,
            home: Arc::new(
                tempfile::Builder::new()
                    .prefix("callboard-")
                    .tempdir()
                    .expect("make a folder"),
            ),
            user_home: None,
            http: ports::free(),
            grpc: ports::free(),
            peer: ports::free(),
            metrics: ports::free(),
            auto_split: false,
        }
    }

    /// Starts the cluster with one partition and lets it split automatically, as in production.
    ///
    /// Otherwise it has a fixed 16 partitions, so that even a single node has its rows in several
    /// logs.
    pub fn splitting(mut self) -> Self {
        self.auto_split = true;
        self
    }

    /// Gives the node another app id.
    pub fn with_app_id(mut self, app_id: &str) -> Self {
        app_id.clone_into(&mut self.app_id);
        self
    }

    /// Makes the node the sidecar of `app`. The app's handlers end with their connection, so the
    /// node need not wait long for orphans.
    pub fn app(self, app: &App) -> Self {
        self.app_at(app.address)
            .env("CALLBOARD_ORPHAN_TIMEOUT", "200ms")
    }

    pub fn app_at(mut self, address: SocketAddr) -> Self {
        self.app = Some(address);
        self
    }

    pub fn invoked_as(mut self, invoked_as: InvokedAs) -> Self {
        self.invoked_as = invoked_as;
        self
    }

    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    pub fn has_arg(&self, arg: &str) -> bool {
        self.args.iter().any(|existing| existing == arg)
    }

    pub fn args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Starts the node as users do: with neither `--standalone` nor a data directory, in the home
    /// directory of a user.
    pub fn user_home(mut self, home: &Path) -> Self {
        self.user_home = Some(home.to_owned());
        self
    }

    /// Makes the node start the app as a child process. `command` is passed after `--`.
    pub fn command(mut self, command: &[&str]) -> Self {
        self.command = command.iter().map(|arg| (*arg).to_owned()).collect();
        self
    }

    pub fn env(mut self, name: &str, value: impl Into<String>) -> Self {
        self.envs.push((name.to_owned(), value.into()));
        self
    }

    /// Prefixes the command line with a wrapper command, such as `nsenter` or `faketime` with
    /// arguments.
    pub fn wrapped_by(mut self, args: &[&str]) -> Self {
        self.wrapper
            .extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Binds all of the node's ports to `host`.
    pub fn listen_on(mut self, host: IpAddr) -> Self {
        self.host = host;
        for flag in [
            "--dapr-listen-addresses",
            "--dapr-internal-grpc-listen-address",
            "--metrics-listen-address",
        ] {
            self.args.push(format!("{flag}={host}"));
        }
        self
    }

    /// Advertises `host` to other nodes, with the node's own peer port.
    pub fn advertise(mut self, host: IpAddr) -> Self {
        self.advertised = Some(host);
        self.arg("--dapr-internal-grpc-listen-address=127.0.0.1")
            .arg(format!("--advertise={host}"))
    }

    /// Sets the port on which the node listens for other nodes.
    pub fn peer_port(mut self, port: u16) -> Self {
        self.peer = port;
        self
    }

    pub fn http_port(&self) -> u16 {
        self.http
    }

    /// The address of the node's HTTP API.
    pub fn http(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.http)
    }

    /// The address on which the node listens for other nodes.
    pub fn peer(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.peer)
    }

    /// The directory of this node's files, including those outside its data directory.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    pub fn data(&self) -> PathBuf {
        self.home.path().join("data")
    }

    /// Reads the token of `role` from the data directory of a node that `--join` names.
    fn token_from_seed(&self, role: &str) -> Option<String> {
        let seeds = self
            .args
            .iter()
            .filter_map(|arg| arg.strip_prefix("--join="))
            .flat_map(|list| list.split(','));
        let mut ports = seeds.filter_map(|address| address.rsplit(':').next()?.parse::<u16>().ok());
        ports.find_map(|port| read_token(DATA_DIRS.lock().get(&port)?, role))
    }

    /// Writes a YAML resource into the directory this node reads resources from.
    pub fn resource(self, name: &str, yaml: &str) -> Self {
        let directory = self.home.path().join("resources");
        std::fs::create_dir_all(&directory).expect("make the resources folder");
        std::fs::write(directory.join(name), yaml).expect("write a resource");

        let flag = format!("--resources-path={}", directory.display());
        if self.args.contains(&flag) {
            self
        } else {
            self.arg(flag)
        }
    }

    /// Adds a Configuration file with this `spec`. If one with this name exists, its text is
    /// replaced.
    pub fn configuration(self, name: &str, spec: Value) -> Self {
        let path = self.home.path().join(format!("{name}.yaml"));
        std::fs::write(&path, document("Configuration", name, spec))
            .expect("write a configuration");

        let flag = format!("--config={}", path.display());
        if self.args.contains(&flag) {
            self
        } else {
            self.arg(flag)
        }
    }

    /// Starts the process without waiting for it to become healthy.
    pub fn spawn(self) -> Node {
        DATA_DIRS.lock().insert(self.peer, self.data());
        let log = self.home.path().join("log");
        let started = Instant::now();
        let process = Process::start(&mut self.command_line(), &log);

        Node {
            process,
            started,
            setup: self,
            log,
        }
    }

    /// Starts the node and waits until its outbound APIs work.
    pub async fn start(self) -> Node {
        let mut node = self.spawn();
        node.wait_outbound().await;
        node
    }

    /// Starts the node and waits until its app is known and its actors are hosted.
    pub async fn ready(self) -> Node {
        let mut node = self.start().await;
        node.wait_ready().await;
        node
    }

    /// Builds the command that starts the node, with its arguments and environment.
    pub fn command_line(&self) -> Command {
        let mut command = self.base_command();
        self.apply_args(&mut command);
        self.apply_environment(&mut command);
        command
    }

    /// Returns a command that runs the binary, through the wrapper if there is one.
    fn base_command(&self) -> Command {
        let binary = match self.invoked_as {
            InvokedAs::Run => binary::callboard(),
            InvokedAs::Daprd => {
                let link = self.home.path().join("daprd");
                if !link.exists() {
                    symlink(binary::callboard(), &link).expect("link daprd");
                }
                link
            }
        };

        match self.wrapper.split_first() {
            Some((program, args)) => {
                let mut command = Command::new(program);
                command.args(args).arg(binary);
                command
            }
            None => Command::new(binary),
        }
    }

    fn apply_args(&self, command: &mut Command) {
        if self.invoked_as == InvokedAs::Run {
            command.arg("run");
        }
        command.arg("--app-id").arg(&self.app_id);
        if let Some(app) = self.app {
            command.arg("--app-port").arg(app.port().to_string());
            if app.ip() != LOOPBACK {
                command
                    .arg("--app-channel-address")
                    .arg(app.ip().to_string());
            }
        }

        for (flag, port) in [
            ("--dapr-http-port", self.http),
            ("--dapr-grpc-port", self.grpc),
            ("--dapr-internal-grpc-port", self.peer),
            ("--metrics-port", self.metrics),
        ] {
            command.arg(flag).arg(port.to_string());
        }

        if self.user_home.is_none() {
            let has_storage_flag = self
                .args
                .iter()
                .any(|arg| arg.starts_with("--ephemeral") || arg.starts_with("--data-dir"));
            if !has_storage_flag {
                command.arg("--data-dir").arg(self.data());
            }
            command.arg("--standalone");
        }

        command.args(&self.args);
        if !self.command.is_empty() {
            command.arg("--").args(&self.command);
        }
    }

    /// Sets the environment variables and the working directory.
    fn apply_environment(&self, command: &mut Command) {
        for name in CLEARED_ENV_VARS {
            command.env_remove(name);
        }

        // The memory budget decides when a log is purged, which must not depend on the machine.
        command.env("CALLBOARD_STORE_MEMORY", "64Mi");
        if !self.auto_split {
            command
                .env("CALLBOARD_PARTITIONS", "16")
                .env("CALLBOARD_AUTO_SPLIT", "false");
        }

        command.current_dir(self.home.path());
        set_home(
            command,
            self.user_home.as_deref().unwrap_or(self.home.path()),
        );
        command.envs(self.envs.iter().map(|(name, value)| (name, value)));
    }
}

fn read_token(data: &Path, role: &str) -> Option<String> {
    let token = std::fs::read_to_string(data.join(format!("{role}-token"))).ok()?;
    Some(token.trim().to_owned())
}

/// Makes a command use this directory as the user's home directory.
pub fn set_home(command: &mut Command, home: &Path) {
    command
        .env("HOME", home)
        .env("XDG_RUNTIME_DIR", home)
        .env("XDG_DATA_HOME", home.join("share"));
}

/// Renders a resource file as JSON, which is also valid YAML.
pub fn document(kind: &str, name: &str, spec: Value) -> String {
    serde_json::json!({
        "apiVersion": "dapr.io/v1alpha1",
        "kind": kind,
        "metadata": {"name": name},
        "spec": spec,
    })
    .to_string()
}

/// Renders a Component of the type `bindings.<kind>`.
pub fn binding(name: &str, kind: &str, settings: &[(&str, &str)]) -> String {
    let setting = |(name, value): &(&str, &str)| serde_json::json!({"name": name, "value": value});
    let settings: Vec<_> = settings.iter().map(setting).collect();
    document(
        "Component",
        name,
        serde_json::json!({"type": format!("bindings.{kind}"), "metadata": settings}),
    )
}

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
    started: Instant,
    setup: Setup,
    log: PathBuf,
}

impl Node {
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// The time at which the current process was started.
    pub fn started(&self) -> Instant {
        self.started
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

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    pub fn app_id(&self) -> &str {
        &self.setup.app_id
    }

    pub fn http(&self) -> SocketAddr {
        SocketAddr::new(self.setup.host, self.setup.http)
    }

    pub fn grpc(&self) -> SocketAddr {
        SocketAddr::new(self.setup.host, self.setup.grpc)
    }

    /// The address at which other nodes reach this one.
    pub fn peer(&self) -> SocketAddr {
        SocketAddr::new(
            self.setup.advertised.unwrap_or(self.setup.host),
            self.setup.peer,
        )
    }

    pub fn metrics(&self) -> SocketAddr {
        SocketAddr::new(self.setup.host, self.setup.metrics)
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

    /// Builds a CLI command that targets this node.
    ///
    /// A gateway stores no operator token, so the command gets it from the node that the gateway
    /// joined.
    pub fn client_command(&self, args: &[&str]) -> Command {
        let port = self.http().port().to_string();
        let mut command = Command::new(binary::callboard());
        command
            .args(args)
            .env("DAPR_HTTP_PORT", &port)
            .env("DAPR_HTTP_ENDPOINT", format!("http://127.0.0.1:{port}"));
        command.env("XDG_RUNTIME_DIR", self.setup.home());

        if read_token(&self.data(), "operator").is_none() {
            command.envs(
                self.setup
                    .token_from_seed("operator")
                    .map(|token| ("CALLBOARD_OPERATOR_TOKEN", token)),
            );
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
        (response.status != 404).then(|| response.expect(200).json()["value"].clone())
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
        self.started = Instant::now();
        self.process = Process::start(&mut self.setup.command_line(), &self.log);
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
