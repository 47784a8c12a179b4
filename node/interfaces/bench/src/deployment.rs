//! The deployments to measure: a sidecar that is already running, or nodes that this program starts
//! (`--self`, which is `BenchArgs::own`). Started nodes get free ports and a temporary data
//! directory.

use std::ffi::OsString;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use callboard_os::app_process;
use callboard_os::app_process::{AppGroup, AppOutput};
use callboard_os::discovery::{NodeRegistry, RunningNode, api_authority};
use callboard_os::env::ProcessEnv;

use crate::app::EchoProtocol;
use crate::args::BenchArgs;
use crate::cluster_api::ClusterApi;
use crate::http;
use crate::scenario::{Scenario, SidecarTarget};

/// How long a node and its app may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The number of deployments started so far, used to give each one unique names.
static DEPLOYMENTS_STARTED: AtomicU32 = AtomicU32::new(0);

/// A node or a cluster under measurement.
///
/// A deployment is added to the caller's list before its first node starts, so the caller can stop
/// every node and remove every directory even if the start is interrupted.
#[derive(Debug)]
pub struct BenchDeployment {
    /// One target per node, at least one. Calls are spread over them.
    pub targets: Vec<SidecarTarget>,
    /// The addresses of the nodes' metrics, if known.
    pub metrics: Vec<SocketAddr>,
    /// A directory on the file system to which the node writes.
    pub directory: Option<PathBuf>,
    /// The process ids of the nodes that run on this machine.
    pub processes: Vec<u32>,
    /// The nodes that this program has started, and other servers beside them.
    children: Vec<AppGroup>,
    /// The data of these nodes, removed after they have stopped.
    _data: Option<tempfile::TempDir>,
}

/// Whether the started nodes form a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BenchCluster {
    Standalone,
    /// A cluster with this number of nodes.
    Nodes(u8),
}

/// The settings that differ between the nodes that this program starts.
#[derive(Debug)]
pub struct BenchNodeLaunch<'a> {
    pub app_id: &'a str,
    pub name: &'a str,
    /// The flags that select the node's cluster and the address on which it listens for peers.
    pub flags: Vec<String>,
    /// The protocol of the node's echo app, or `None` to start it without an app.
    pub app: Option<EchoProtocol>,
}

impl BenchDeployment {
    /// Adds the sidecar that `args` describe, or starts a node.
    ///
    /// # Errors
    ///
    /// No such sidecar runs, or the node does not start.
    pub async fn add(
        args: &BenchArgs,
        env: &ProcessEnv,
        deployments: &mut Vec<Self>,
    ) -> anyhow::Result<()> {
        let deployment = if args.own {
            Self::start(
                args,
                env,
                BenchCluster::Standalone,
                EchoProtocol::Http,
                deployments,
            )
            .await?
        } else if let Some(address) = &args.dapr_http {
            let grpc = args
                .dapr_grpc
                .as_deref()
                .map(resolve)
                .transpose()
                .context("--dapr-grpc")?;
            let target = sidecar_target(
                args,
                env,
                resolve(address).context("--dapr-http")?,
                &args.app_id,
            );
            let target = SidecarTarget {
                dapr_grpc: grpc,
                protocol: args.app_protocol,
                ..target
            };
            Self::from_targets(vec![target]).register(deployments)
        } else {
            let running = NodeRegistry::for_current_user().running();
            let entry = running.iter().find(|entry| entry.app_id == args.app_id);
            let not_found_message = || {
                format!(
                    "no node with app id {} runs here; use --self, --app-id or --dapr-http",
                    args.app_id
                )
            };
            let entry = std::slice::from_ref(entry.with_context(not_found_message)?);
            Self::from_nodes(args, env, args.app_protocol, entry)?.register(deployments)
        };

        if let Some(app) = &args.app {
            deployment.targets[0].app = Some(resolve(app).context("--app")?);
        }
        if let Some(metrics) = &args.metrics {
            deployment.metrics = vec![resolve(metrics).context("--metrics")?];
        }
        if let Some(directory) = &args.data_dir {
            deployment.directory = Some(directory.clone());
        }
        Ok(())
    }

    /// Starts a node whose app speaks gRPC, if a scenario needs one.
    ///
    /// # Errors
    ///
    /// The node does not start.
    pub async fn add_grpc(
        args: &BenchArgs,
        env: &ProcessEnv,
        deployments: &mut Vec<Self>,
    ) -> anyhow::Result<()> {
        let has_closed_loop = !args.connections.is_empty();
        let has_open_loop = args.rates.iter().any(|rate| *rate > 0.0);
        let needs_grpc = (has_closed_loop && args.scenarios.contains(&Scenario::GrpcProxy))
            || (has_open_loop && args.open_scenarios.contains(&Scenario::GrpcProxy));
        if !args.own || !needs_grpc {
            return Ok(());
        }

        Self::start(
            args,
            env,
            BenchCluster::Standalone,
            EchoProtocol::Grpc,
            deployments,
        )
        .await?;
        Ok(())
    }

    /// Starts a cluster if `--nodes` is given.
    ///
    /// # Errors
    ///
    /// A node does not start, or the cluster is not ready in time.
    pub async fn add_cluster(
        args: &BenchArgs,
        env: &ProcessEnv,
        deployments: &mut Vec<Self>,
    ) -> anyhow::Result<()> {
        let Some(nodes) = args.nodes else {
            return Ok(());
        };
        let deployment = Self::start(
            args,
            env,
            BenchCluster::Nodes(nodes),
            EchoProtocol::Http,
            deployments,
        )
        .await?;

        ClusterApi::new(deployment.targets[0].dapr)
            .wait_until_settled(nodes.into())
            .await
    }

    /// Adds a deployment that has only a data directory. Start its nodes with
    /// [`Self::start_isolated`]; they are not added to `targets`.
    ///
    /// # Errors
    ///
    /// The directory cannot be made.
    pub fn add_empty<'a>(
        args: &BenchArgs,
        env: &ProcessEnv,
        deployments: &'a mut Vec<Self>,
    ) -> anyhow::Result<&'a mut Self> {
        let data = create_data_directory(args, env)?;
        let directory = Some(data.path().to_owned());
        Ok(Self {
            directory,
            _data: Some(data),
            ..Self::from_targets(Vec::new())
        }
        .register(deployments))
    }

    /// Starts a node as if it were on another machine: it does not find the other nodes of this
    /// user. `on_spawn` gets the process id of its supervisor. Returns the node and the address of
    /// its metrics, when it is healthy.
    ///
    /// # Errors
    ///
    /// The node does not start.
    pub async fn start_isolated(
        &mut self,
        args: &BenchArgs,
        env: &ProcessEnv,
        launch: &BenchNodeLaunch<'_>,
        variables: &[(String, String)],
        on_spawn: impl FnOnce(u32),
    ) -> anyhow::Result<(SidecarTarget, SocketAddr)> {
        let directory = self.isolated_directory(launch.name)?;
        std::fs::create_dir(&directory).with_context(|| format!("make {}", directory.display()))?;

        // Nodes find each other through files in the runtime directory, so this one gets its own.
        let runtime_dir = (
            "XDG_RUNTIME_DIR".to_owned(),
            directory.to_string_lossy().into_owned(),
        );
        let index = self.children.len();
        self.children.push(spawn_node(
            args,
            launch,
            &directory.join("data"),
            &[&[runtime_dir], variables].concat(),
        )?);
        let process_group = self.children[index]
            .group()
            .context("the node has no process id")?;
        on_spawn(process_group.unsigned_abs());

        let entry = wait_until_started(
            &mut self.children[index],
            &NodeRegistry::new(directory.join("callboard")),
            launch.name,
        )
        .await?;
        self.processes.push(entry.pid);

        let mut discovered = Self::from_nodes(args, env, launch.app.unwrap_or_default(), &[entry])?;
        let (Some(target), Some(metrics)) = (discovered.targets.pop(), discovered.metrics.pop())
        else {
            bail!("the node has no metrics");
        };
        Ok((target, metrics))
    }

    /// Returns the folder of an isolated node. It is also the node's `XDG_RUNTIME_DIR`.
    ///
    /// # Errors
    ///
    /// The deployment has no directory.
    pub fn isolated_directory(&self, node_name: &str) -> anyhow::Result<PathBuf> {
        let root = self
            .directory
            .as_ref()
            .context("the deployment has no folder")?;
        Ok(std::path::absolute(root.join(node_name))?)
    }

    /// Adds this deployment to the list of those that are stopped at the end.
    fn register(self, deployments: &mut Vec<Self>) -> &mut Self {
        let index = deployments.len();
        deployments.push(self);
        &mut deployments[index]
    }

    fn from_targets(targets: Vec<SidecarTarget>) -> Self {
        Self {
            targets,
            metrics: Vec::new(),
            directory: None,
            processes: Vec::new(),
            children: Vec::new(),
            _data: None,
        }
    }

    fn from_nodes(
        args: &BenchArgs,
        env: &ProcessEnv,
        protocol: EchoProtocol,
        entries: &[RunningNode],
    ) -> anyhow::Result<Self> {
        let localhost = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let targets = entries.iter().map(|entry| {
            let target = sidecar_target(args, env, resolve(&entry.http_address)?, &entry.app_id);
            let dapr_grpc = Some(localhost(entry.grpc_port));
            let app = entry.app_port.map(localhost);
            Ok(SidecarTarget {
                dapr_grpc,
                app,
                protocol,
                ..target
            })
        });

        Ok(Self {
            metrics: entries
                .iter()
                .filter_map(|entry| entry.metrics_port.map(localhost))
                .collect(),
            directory: entries.first().map(|entry| entry.data_dir.clone()),
            processes: entries.iter().map(|entry| entry.pid).collect(),
            ..Self::from_targets(targets.collect::<anyhow::Result<_>>()?)
        })
    }

    /// Starts nodes with the echo app on free ports.
    async fn start<'a>(
        args: &BenchArgs,
        env: &ProcessEnv,
        cluster: BenchCluster,
        protocol: EchoProtocol,
        deployments: &'a mut Vec<Self>,
    ) -> anyhow::Result<&'a mut Self> {
        let data = create_data_directory(args, env)?;
        let names = match (cluster, protocol) {
            (BenchCluster::Standalone, EchoProtocol::Http) => vec!["alone".to_owned()],
            (BenchCluster::Standalone, EchoProtocol::Grpc) => vec!["grpc".to_owned()],
            (BenchCluster::Nodes(nodes), _) => {
                (1..=nodes).map(|number| number.to_string()).collect()
            }
        };

        let id = next_id();
        let names: Vec<_> = names.iter().map(|name| format!("{id}-{name}")).collect();
        let directories: Vec<_> = names.iter().map(|name| data.path().join(name)).collect();
        let directory = args
            .data_dir
            .clone()
            .or_else(|| Some(data.path().to_owned()));

        let deployment = Self {
            directory,
            _data: Some(data),
            ..Self::from_targets(Vec::new())
        }
        .register(deployments);

        for (name, directory) in names.iter().zip(&directories) {
            let membership = match cluster {
                BenchCluster::Standalone => "--standalone".to_owned(),
                BenchCluster::Nodes(_) => format!("--cluster={id}"),
            };
            let flags = vec![membership, "--dapr-internal-grpc-port=0".to_owned()];
            let launch = BenchNodeLaunch {
                app_id: &id,
                name,
                flags,
                app: Some(protocol),
            };
            deployment
                .children
                .push(spawn_node(args, &launch, directory, &[])?);
        }

        let registry = NodeRegistry::for_current_user();
        let mut entries = Vec::new();
        for (name, node) in names.iter().zip(&mut deployment.children) {
            entries.push(wait_until_started(node, &registry, name).await?);
        }

        let discovered = Self::from_nodes(args, env, protocol, &entries)?;
        deployment.targets = discovered.targets;
        deployment.metrics = discovered.metrics;
        deployment.processes = discovered.processes;
        Ok(deployment)
    }

    /// Takes ownership of `server`, which is then stopped together with the nodes.
    pub fn stop_with_nodes(&mut self, server: AppGroup) {
        self.children.push(server);
    }

    /// Stops what this program has started, and then removes its data.
    pub async fn stop(self) {
        futures_util::future::join_all(
            self.children
                .into_iter()
                .map(|child| child.stop(STOP_TIMEOUT)),
        )
        .await;
    }
}

/// Returns the path of the `callboard` binary next to this program.
///
/// # Errors
///
/// The path of this program is unknown.
pub fn default_binary() -> anyhow::Result<PathBuf> {
    Ok(std::env::current_exe()
        .context("find this program")?
        .with_file_name("callboard"))
}

/// Returns the path of the binary whose nodes are started.
///
/// # Errors
///
/// See [`default_binary`].
pub fn node_binary(args: &BenchArgs) -> anyhow::Result<PathBuf> {
    args.binary.clone().map_or_else(default_binary, Ok)
}

/// Returns a unique name for the cluster and the apps of a deployment.
pub fn next_id() -> String {
    format!(
        "bench-{}-{}",
        std::process::id(),
        DEPLOYMENTS_STARTED.fetch_add(1, Ordering::Relaxed)
    )
}

/// Spawns one node, which runs its app as a child process.
fn spawn_node(
    args: &BenchArgs,
    launch: &BenchNodeLaunch<'_>,
    data: &Path,
    variables: &[(String, String)],
) -> anyhow::Result<AppGroup> {
    let binary = node_binary(args)?.into_os_string();
    let mut argv = args.wrapper.clone();
    argv.extend([binary, "run".into(), "--data-dir".into(), data.into()]);
    let flags = [
        format!("--node-name={}", launch.name),
        format!("--app-id={}", launch.app_id),
        "--name-owners=false".to_owned(),
        "--dapr-http-port=0".into(),
        "--dapr-grpc-port=0".into(),
        "--metrics-port=0".into(),
        "--log-level=warn".into(),
    ];
    argv.extend(
        flags
            .iter()
            .chain(&launch.flags)
            .chain(&args.node_flags)
            .map(OsString::from),
    );

    if let Some(protocol) = launch.app {
        let app_port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let exe = std::env::current_exe().context("find this program")?;
        argv.push(format!("--app-port={app_port}").into());
        argv.push(match protocol {
            EchoProtocol::Http => "--app-protocol=http".into(),
            EchoProtocol::Grpc => "--app-protocol=grpc".into(),
        });
        argv.extend(["--".into(), exe.into(), crate::app::SUBCOMMAND.into()]);
        argv.extend([
            OsString::from("--actor-type"),
            OsString::from(&args.actor_type),
        ]);
    }

    let command =
        app_process::AppCommand::from_args(argv, AppOutput::Stderr).context("no command")?;
    // With the user's own HOME, the node would read ~/.dapr, and might send traces.
    let home = ("HOME".to_owned(), data.to_string_lossy().into_owned());
    command
        .start(&[&[home], variables].concat())
        .context("cannot start a node")
}

fn sidecar_target(
    args: &BenchArgs,
    env: &ProcessEnv,
    dapr: SocketAddr,
    app_id: &str,
) -> SidecarTarget {
    SidecarTarget {
        dapr,
        dapr_grpc: None,
        app: None,
        protocol: EchoProtocol::Http,
        app_id: app_id.to_owned(),
        actor_type: args.actor_type.clone(),
        token: env.get("DAPR_API_TOKEN").map(str::to_owned),
        actors: usize::try_from(args.actors).unwrap_or(1),
        body_bytes: usize::try_from(args.body).unwrap_or(0),
        run_id: format!("{:x}", super::app::unix_now().as_micros()),
    }
}

/// Creates a temporary directory on the disk where nodes store their data. `/tmp` is avoided
/// because it may be in memory, where syncs cost nothing.
fn create_data_directory(args: &BenchArgs, env: &ProcessEnv) -> anyhow::Result<tempfile::TempDir> {
    let base = match (&args.data_dir, env.get("XDG_DATA_HOME"), env.get("HOME")) {
        (Some(directory), _, _) => directory.clone(),
        (None, Some(data), _) => PathBuf::from(data).join("callboard"),
        (None, None, Some(home)) => PathBuf::from(home).join(".local/share/callboard"),
        (None, None, None) => {
            bail!("neither HOME nor XDG_DATA_HOME is set; give a folder with --data-dir")
        }
    };

    std::fs::create_dir_all(&base).with_context(|| format!("--data-dir {}", base.display()))?;
    tempfile::Builder::new()
        .prefix(".bench-")
        .tempdir_in(&base)
        .with_context(|| format!("--data-dir {}", base.display()))
}

/// Waits until the node is ready, failing immediately if it exits.
async fn wait_until_started(
    node: &mut AppGroup,
    registry: &NodeRegistry,
    name: &str,
) -> anyhow::Result<RunningNode> {
    tokio::select! {
        code = node.exited() => bail!("the node stopped during its start with exit code {code}"),
        entry = wait_until_ready(registry, name) => entry,
    }
}

/// Waits until the node with this name runs and is healthy.
async fn wait_until_ready(registry: &NodeRegistry, name: &str) -> anyhow::Result<RunningNode> {
    let started = Instant::now();
    loop {
        if let Some(entry) = registry
            .running()
            .into_iter()
            .find(|entry| entry.node_name == name)
        {
            let address = resolve(&entry.http_address)?;
            if is_healthy(address).await {
                return Ok(entry);
            }
        }

        if started.elapsed() > START_TIMEOUT {
            bail!(
                "the node was not ready within {} s",
                START_TIMEOUT.as_secs()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn is_healthy(address: SocketAddr) -> bool {
    let request = http::request("GET", "/v1.0/healthz", &address.to_string(), &[], b"");
    http::fetch_once(address, &request)
        .await
        .is_ok_and(|(status, _)| (200..300).contains(&status))
}

/// Resolves a URL from the command line to a socket address.
///
/// # Errors
///
/// The URL is invalid, or its host is unknown.
pub fn resolve(address: &str) -> anyhow::Result<SocketAddr> {
    let authority = api_authority(address)?;
    let first_address = authority
        .to_socket_addrs()
        .with_context(|| format!("{address}: unknown host"))?
        .next();
    first_address.with_context(|| format!("{address}: unknown host"))
}
