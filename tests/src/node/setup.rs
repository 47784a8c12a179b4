//! Builds the command line, environment and resource files of a node under test, and starts it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde_json::Value;
use tempfile::TempDir;

use super::Node;
use crate::app::App;
use crate::process::Process;
use crate::{binary, ports};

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
    pub(super) app_id: String,
    app: Option<SocketAddr>,
    /// The program of the node and of its commands, if it is not the binary under test.
    binary: Option<PathBuf>,
    invoked_as: InvokedAs,
    args: Vec<String>,
    app_command: Vec<String>,
    envs: Vec<(String, String)>,
    /// A command in front of the binary's own: it prepares the process and then executes the
    /// binary.
    wrapper: Vec<String>,
    /// The address that the node listens on.
    pub(super) host: IpAddr,
    /// The address that other nodes use to reach the node, if it differs from `host`.
    pub(super) advertised: Option<IpAddr>,
    pub(super) home: Arc<TempDir>,
    /// The user's home directory, if set. Other nodes of that user may share it.
    user_home: Option<PathBuf>,
    pub(super) http_port: u16,
    pub(super) grpc_port: u16,
    pub(super) peer_port: u16,
    pub(super) metrics_port: u16,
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
            binary: None,
            invoked_as: InvokedAs::Run,
            args: Vec::new(),
            app_command: Vec::new(),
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
            http_port: ports::free(),
            grpc_port: ports::free(),
            peer_port: ports::free(),
            metrics_port: ports::free(),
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

    /// Gives the node a different app id.
    pub fn with_app_id(mut self, app_id: &str) -> Self {
        app_id.clone_into(&mut self.app_id);
        self
    }

    /// Makes the node the sidecar of `app`. The app's handlers end with their connection, so the
    /// node need not wait long for orphans, the handlers that may still run after their call was
    /// cut off.
    pub fn app(self, app: &App) -> Self {
        self.app_at(app.address)
            .env("CALLBOARD_ORPHAN_TIMEOUT", "200ms")
    }

    pub fn app_at(mut self, address: SocketAddr) -> Self {
        self.app = Some(address);
        self
    }

    /// Runs the node and its commands with another build of `callboard`.
    pub fn binary(mut self, path: &Path) -> Self {
        self.binary = Some(path.to_owned());
        self
    }

    pub(super) fn program(&self) -> PathBuf {
        self.binary.clone().unwrap_or_else(binary::callboard)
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
        self.app_command = command.iter().map(|arg| (*arg).to_owned()).collect();
        self
    }

    pub fn env(mut self, name: &str, value: impl Into<String>) -> Self {
        self.envs.push((name.to_owned(), value.into()));
        self
    }

    pub fn envs(self, variables: &[(&str, String)]) -> Self {
        variables
            .iter()
            .fold(self, |setup, (name, value)| setup.env(name, value))
    }

    /// Prefixes the command line with a wrapper command, such as `nsenter` or `faketime` with
    /// arguments.
    pub fn wrapped_by(mut self, args: &[&str]) -> Self {
        self.wrapper
            .extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Removes an argument that was added before.
    pub fn without_arg(mut self, arg: &str) -> Self {
        self.args.retain(|added| added != arg);
        self
    }

    /// Lets the app host the same actor types as apps with other ids.
    pub fn sharing_types(self) -> Self {
        self.arg("--name-owners=false")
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
        self.peer_port = port;
        self
    }

    pub fn http_port(&self) -> u16 {
        self.http_port
    }

    /// The address of the node's HTTP API.
    pub fn http(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.http_port)
    }

    /// The address on which the node listens for other nodes.
    pub fn peer(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.peer_port)
    }

    /// The directory of this node's files, including those outside its data directory.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    pub fn data(&self) -> PathBuf {
        self.home.path().join("data")
    }

    /// Reads the token of `role` from the data directory of a node that `--join` names.
    pub(super) fn token_from_seed(&self, role: &str) -> Option<String> {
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

    /// Defines `statestore` with the type in which a `partitionKey` selects a partition.
    pub fn with_partition_keys(self) -> Self {
        let store = component("statestore", "state.callboard", &[]);
        self.resource("statestore.yaml", &store)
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
        DATA_DIRS.lock().insert(self.peer_port, self.data());
        let log = self.home.path().join("log");
        let started = Instant::now();
        let process = Process::start(&mut self.command_line(), &log);

        Node {
            process,
            started_at: started,
            setup: self,
            log_path: log,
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
            InvokedAs::Run => self.program(),
            InvokedAs::Daprd => {
                let link = self.home.path().join("daprd");
                if !link.exists() {
                    symlink(self.program(), &link).expect("link daprd");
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
            ("--dapr-http-port", self.http_port),
            ("--dapr-grpc-port", self.grpc_port),
            ("--dapr-internal-grpc-port", self.peer_port),
            ("--metrics-port", self.metrics_port),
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
        if !self.app_command.is_empty() {
            command.arg("--").args(&self.app_command);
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

pub(super) fn read_token(data: &Path, role: &str) -> Option<String> {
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

/// Renders a Component of the type `kind`, with plain values as its settings.
pub fn component(name: &str, kind: &str, settings: &[(&str, &str)]) -> String {
    let settings: Vec<Value> = settings
        .iter()
        .map(|(name, value)| serde_json::json!({"name": name, "value": value}))
        .collect();
    document(
        "Component",
        name,
        serde_json::json!({"type": kind, "version": "v1", "metadata": settings}),
    )
}

/// Renders a Component of the type `bindings.<kind>`.
pub fn binding(name: &str, kind: &str, settings: &[(&str, &str)]) -> String {
    component(name, &format!("bindings.{kind}"), settings)
}
