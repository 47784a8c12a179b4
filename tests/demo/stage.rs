//! Starts, watches and stops the node processes of the demo. Each starts with exactly the command
//! line that the demo prints.

use std::env;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use callboard_tests::http::request;
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;
use callboard_tests::{binary, ports};
use serde_json::Value;

pub const APP_ID: &str = "theatre";
/// The longest time that one step may take on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The cluster of the nodes, and the directory of their data and logs.
pub struct DemoStage {
    /// Each run of the demo has a cluster of its own, because the nodes of the last run may still
    /// be running.
    pub cluster: String,
    pub directory: PathBuf,
}

impl DemoStage {
    pub fn new() -> anyhow::Result<Self> {
        let home = || env::var_os("HOME").map(|home| PathBuf::from(home).join(".local/share"));
        let data_home = env::var_os("XDG_DATA_HOME")
            .map(PathBuf::from)
            .or_else(home)
            .context("HOME is not set")?;
        let cluster = format!("demo-{}", std::process::id());

        // The directory where a node stores its data by default.
        let directory = data_home.join("callboard").join(&cluster);
        fs::create_dir_all(&directory).with_context(|| format!("make {}", directory.display()))?;
        Ok(Self { cluster, directory })
    }

    pub fn start_node(&self, number: u16) -> DemoNode {
        let name = format!("node-{number}");
        let http = port_or_free(3500 + number);
        let app = port_or_free(8000 + number);
        let ingress = port_or_free(8100 + number);
        let console = port_or_free(9640 + number);
        let args = format!(
            "run --cluster {} --app-id {APP_ID} --app-port {app} --dapr-http-port {http} \
             --ingress-port {ingress} --console-port {console} -- callboard-demo app",
            self.cluster
        );

        let log = self.directory.join(format!("{name}.log"));
        let process = Process::start(&mut node_command(&name, &args), &log);
        DemoNode {
            name,
            args,
            http: ([127, 0, 0, 1], http).into(),
            ingress,
            console,
            process,
            log,
        }
    }
}

/// Returns this port, or a free one if another program uses it.
fn port_or_free(port: u16) -> u16 {
    if TcpListener::bind(("127.0.0.1", port)).is_ok() {
        port
    } else {
        ports::free()
    }
}

fn node_command(name: &str, args: &str) -> Command {
    let mut command = Command::new(binary::callboard());
    // The app is this program itself.
    let demo_binary = env::current_exe().expect("know the own executable");
    for arg in args.split(' ') {
        if arg == "callboard-demo" {
            command.arg(&demo_binary)
        } else {
            command.arg(arg)
        };
    }
    command.env("CALLBOARD_NODE_NAME", name);
    command
}

/// A node of the demo, with the app as its child process.
pub struct DemoNode {
    pub name: String,
    pub http: SocketAddr,
    /// The port of its ingress.
    pub ingress: u16,
    console: u16,
    args: String,
    process: Process,
    log: PathBuf,
}

impl DemoNode {
    /// The command line that started it.
    pub fn command_line(&self) -> String {
        format!("CALLBOARD_NODE_NAME={} callboard {}", self.name, self.args)
    }

    /// The address of its console.
    pub fn console_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.console)
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Waits until the node is healthy, and returns the time since `begun`.
    pub async fn wait_ready(&mut self, begun: Instant) -> Duration {
        let process = &mut self.process;
        let description = format!("{} is ready", self.name);
        eventually(STEP_TIMEOUT, &description, async || {
            assert!(process.is_running(), "it has ended: {}", process.log());
            let response = request(self.http, "GET", "/v1.0/healthz")
                .timeout(Duration::from_secs(5))
                .try_send()
                .await;
            response
                .is_ok_and(|response| response.status == 204)
                .then_some(())
        })
        .await;
        begun.elapsed()
    }

    /// Kills the node with SIGKILL. Its app ends too, as `callboard run -- app` promises.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    pub fn respawn(&mut self) {
        self.process = Process::start(&mut node_command(&self.name, &self.args), &self.log);
    }

    pub fn log(&self) -> String {
        self.process.log()
    }

    async fn get_json(&self, path: &str) -> Option<Value> {
        let response = request(self.http, "GET", path).try_send().await.ok()?;
        (response.status == 200).then(|| response.json())
    }

    /// Waits until every partition has an owner, no partition moves or splits, and any one node may
    /// fail.
    pub async fn wait_settled(&self) {
        let is_settled = async || {
            let status = self.get_json("/cluster/v1/status").await?;
            let are_all_owned = status["partitions"]["unowned"]
                .as_array()
                .is_some_and(Vec::is_empty);
            let is_still = status["moves"] == 0 && status["partitions"]["splittingTo"].is_null();
            (are_all_owned && is_still && status["mayFail"] == 1).then_some(())
        };
        eventually(STEP_TIMEOUT, "everything is where it belongs", is_settled).await;
    }

    /// The number of partitions of the cluster.
    pub async fn partition_count(&self) -> u64 {
        let total =
            async || self.get_json("/cluster/v1/status").await?["partitions"]["total"].as_u64();
        eventually(STEP_TIMEOUT, "the node has a status", total).await
    }

    /// Waits until the node owns partitions, and returns how many.
    pub async fn wait_owned_partitions(&self) -> u64 {
        let owned = async || {
            let nodes = self.get_json("/cluster/v1/nodes").await?;
            let entry = nodes["nodes"]
                .as_array()?
                .iter()
                .find(|node| node["name"] == *self.name)?;
            entry["leads"].as_u64().filter(|leads| *leads > 0)
        };

        // More partitions may follow the first, so count again once nothing moves.
        eventually(STEP_TIMEOUT, "the node has its share", owned).await;
        self.wait_settled().await;
        eventually(STEP_TIMEOUT, "the node has its share", owned).await
    }

    /// Sends SIGTERM. When all nodes stop, the last ones cannot hand over, so their exit
    /// codes are meaningless.
    pub fn stop(&self) {
        self.process.signal(rustix::process::Signal::TERM);
    }

    pub async fn wait_exit(&mut self) {
        self.process.wait_exit(STEP_TIMEOUT).await;
    }

    /// Leaves the node running when this program ends.
    pub fn detach(self) {
        self.process.detach();
    }
}
