//! The places to measure: a sidecar that runs already, or nodes that this program starts.

use std::ffi::OsString;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use callboard_actors_core::hosts;
use callboard_os::app_process;
use callboard_os::app_process::{AppGroup, AppOutput};
use callboard_os::discovery::{NodeRegistry, RunningNode, api_authority};
use callboard_os::env::ProcessEnv;

use crate::app::EchoProtocol;
use crate::args::BenchArgs;
use crate::http;
use crate::scenario::{Scenario, SidecarTarget};

/// How long a node and its app may take to start.
const START_TIME: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may take to stop.
const STOP_TIME: Duration = Duration::from_secs(15);

/// The number of places that this program has started. It gives each of them names of its own.
static STARTED: AtomicU32 = AtomicU32::new(0);

/// A place that can be measured: a node, or a cluster of them.
///
/// It is in the list of all places before its first node starts. So the caller can stop every node
/// and remove every folder, also if the start was interrupted.
#[derive(Debug)]
pub struct BenchPlace {
    /// One target per node, at least one. Calls are spread over them.
    pub targets: Vec<SidecarTarget>,
    /// The addresses of the nodes' metrics, if known.
    pub metrics: Vec<SocketAddr>,
    /// A folder on the file system to which the node writes.
    pub folder: Option<PathBuf>,
    /// The process ids of the nodes that run on this machine.
    pub processes: Vec<u32>,
    /// The nodes that this program has started, and other servers beside them.
    own: Vec<AppGroup>,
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

/// What differs between the nodes that this program starts.
#[derive(Debug)]
pub struct BenchNodeLaunch<'a> {
    pub app_id: &'a str,
    pub name: &'a str,
    /// They say in which cluster it is, and where it listens for other nodes.
    pub flags: Vec<String>,
    /// The protocol of its echo app. `None`: it has no app.
    pub app: Option<EchoProtocol>,
}

impl BenchPlace {
    /// Adds the sidecar that `args` describe, or starts a node.
    ///
    /// # Errors
    ///
    /// No such sidecar runs, or the node does not start.
    pub async fn add(
        args: &BenchArgs,
        env: &ProcessEnv,
        places: &mut Vec<Self>,
    ) -> anyhow::Result<()> {
        let place = if args.own {
            Self::start(
                args,
                env,
                BenchCluster::Standalone,
                EchoProtocol::Http,
                places,
            )
            .await?
        } else if let Some(address) = &args.dapr_http {
            let grpc = args
                .dapr_grpc
                .as_deref()
                .map(resolve)
                .transpose()
                .context("--dapr-grpc")?;
            let target = target(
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
            Self::of_targets(vec![target]).listed(places)
        } else {
            let running = NodeRegistry::of_user().running();
            let entry = running.iter().find(|entry| entry.app_id == args.app_id);
            let missing = || {
                format!(
                    "no node with app id {} runs here; use --self, --app-id or --dapr-http",
                    args.app_id
                )
            };
            let entry = std::slice::from_ref(entry.with_context(missing)?);
            Self::of_nodes(args, env, args.app_protocol, entry)?.listed(places)
        };
        if let Some(app) = &args.app {
            place.targets[0].app = Some(resolve(app).context("--app")?);
        }
        if let Some(metrics) = &args.metrics {
            place.metrics = vec![resolve(metrics).context("--metrics")?];
        }
        if let Some(folder) = &args.data_dir {
            place.folder = Some(folder.clone());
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
        places: &mut Vec<Self>,
    ) -> anyhow::Result<()> {
        let closed = args.connections.iter().flat_map(|_| &args.scenarios);
        let open = args
            .rates
            .iter()
            .filter(|rate| **rate > 0.0)
            .flat_map(|_| &args.open_scenarios);
        if !args.own
            || !closed
                .chain(open)
                .any(|scenario| *scenario == Scenario::GrpcProxy)
        {
            return Ok(());
        }
        Self::start(
            args,
            env,
            BenchCluster::Standalone,
            EchoProtocol::Grpc,
            places,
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
        places: &mut Vec<Self>,
    ) -> anyhow::Result<()> {
        let Some(nodes) = args.nodes else {
            return Ok(());
        };
        let place = Self::start(
            args,
            env,
            BenchCluster::Nodes(nodes),
            EchoProtocol::Http,
            places,
        )
        .await?;
        settled(place.targets[0].dapr).await?;
        // Until then, all new actors go to the first app. They would move to their owners during
        // the measurement.
        tokio::time::sleep(hosts::STABLE).await;
        Ok(())
    }

    /// Adds a place that has only a folder. [`Self::start_apart`] starts its nodes, and they are
    /// not among its targets.
    ///
    /// # Errors
    ///
    /// The folder cannot be made.
    pub fn add_empty<'a>(
        args: &BenchArgs,
        env: &ProcessEnv,
        places: &'a mut Vec<Self>,
    ) -> anyhow::Result<&'a mut Self> {
        let data = data_folder(args, env)?;
        let folder = Some(data.path().to_owned());
        Ok(Self {
            folder,
            _data: Some(data),
            ..Self::of_targets(Vec::new())
        }
        .listed(places))
    }

    /// Starts a node as if it were on another machine: it does not find the other nodes of this
    /// user. `on_spawn` gets the process id of its supervisor. Returns the node and the address of
    /// its metrics, when it is healthy.
    ///
    /// # Errors
    ///
    /// The node does not start.
    pub async fn start_apart(
        &mut self,
        args: &BenchArgs,
        env: &ProcessEnv,
        launch: &BenchNodeLaunch<'_>,
        variables: &[(String, String)],
        on_spawn: impl FnOnce(u32),
    ) -> anyhow::Result<(SidecarTarget, SocketAddr)> {
        let folder = std::path::absolute(
            self.folder
                .as_ref()
                .context("the place has no folder")?
                .join(launch.name),
        )?;
        std::fs::create_dir(&folder).with_context(|| format!("make {}", folder.display()))?;
        let runtime = (
            "XDG_RUNTIME_DIR".to_owned(),
            folder.to_string_lossy().into_owned(),
        );
        let at = self.own.len();
        self.own.push(node(
            args,
            launch,
            &folder.join("data"),
            &[&[runtime], variables].concat(),
        )?);
        on_spawn(
            self.own[at]
                .group()
                .context("the node has no process id")?
                .unsigned_abs(),
        );
        let entry = started(
            &mut self.own[at],
            &NodeRegistry::at(folder.join("callboard")),
            launch.name,
        )
        .await?;
        let mut found = Self::of_nodes(args, env, launch.app.unwrap_or_default(), &[entry])?;
        found
            .targets
            .pop()
            .zip(found.metrics.pop())
            .context("the node has no metrics")
    }

    /// Adds it to the places that are stopped at the end.
    fn listed(self, places: &mut Vec<Self>) -> &mut Self {
        let at = places.len();
        places.push(self);
        &mut places[at]
    }

    fn of_targets(targets: Vec<SidecarTarget>) -> Self {
        Self {
            targets,
            metrics: Vec::new(),
            folder: None,
            processes: Vec::new(),
            own: Vec::new(),
            _data: None,
        }
    }

    fn of_nodes(
        args: &BenchArgs,
        env: &ProcessEnv,
        protocol: EchoProtocol,
        entries: &[RunningNode],
    ) -> anyhow::Result<Self> {
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let targets = entries.iter().map(|entry| {
            let target = target(args, env, resolve(&entry.http_address)?, &entry.app_id);
            let (dapr_grpc, app) = (Some(at(entry.grpc_port)), entry.app_port.map(at));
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
                .filter_map(|entry| entry.metrics_port.map(at))
                .collect(),
            folder: entries.first().map(|entry| entry.data_dir.clone()),
            processes: entries.iter().map(|entry| entry.pid).collect(),
            ..Self::of_targets(targets.collect::<anyhow::Result<_>>()?)
        })
    }

    /// Starts nodes with the echo app on free ports.
    async fn start<'a>(
        args: &BenchArgs,
        env: &ProcessEnv,
        cluster: BenchCluster,
        protocol: EchoProtocol,
        places: &'a mut Vec<Self>,
    ) -> anyhow::Result<&'a mut Self> {
        let data = data_folder(args, env)?;
        let names = match (cluster, protocol) {
            (BenchCluster::Standalone, EchoProtocol::Http) => vec!["alone".to_owned()],
            (BenchCluster::Standalone, EchoProtocol::Grpc) => vec!["grpc".to_owned()],
            (BenchCluster::Nodes(nodes), _) => {
                (1..=nodes).map(|number| number.to_string()).collect()
            }
        };
        let id = next_id();
        let names: Vec<_> = names.iter().map(|name| format!("{id}-{name}")).collect();
        let folders: Vec<_> = names.iter().map(|name| data.path().join(name)).collect();
        let folder = args
            .data_dir
            .clone()
            .or_else(|| Some(data.path().to_owned()));
        let place = Self {
            folder,
            _data: Some(data),
            ..Self::of_targets(Vec::new())
        }
        .listed(places);
        for (name, folder) in names.iter().zip(&folders) {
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
            place.own.push(node(args, &launch, folder, &[])?);
        }
        let (registry, mut entries) = (NodeRegistry::of_user(), Vec::new());
        for (name, node) in names.iter().zip(&mut place.own) {
            entries.push(started(node, &registry, name).await?);
        }
        let found = Self::of_nodes(args, env, protocol, &entries)?;
        (place.targets, place.metrics, place.processes) =
            (found.targets, found.metrics, found.processes);
        Ok(place)
    }

    /// Stops this server, too, at the end.
    pub fn stop_with_nodes(&mut self, server: AppGroup) {
        self.own.push(server);
    }

    /// Stops what this program has started, and then removes its data.
    pub async fn stop(self) {
        futures_util::future::join_all(self.own.into_iter().map(|started| started.stop(STOP_TIME)))
            .await;
    }
}

/// The `callboard` in the folder of this program.
///
/// # Errors
///
/// The path of this program is unknown.
pub fn own_binary() -> anyhow::Result<PathBuf> {
    Ok(std::env::current_exe()
        .context("find this program")?
        .with_file_name("callboard"))
}

/// A name for the cluster and the apps of a place. No other place has it.
pub fn next_id() -> String {
    format!(
        "bench-{}-{}",
        std::process::id(),
        STARTED.fetch_add(1, Ordering::Relaxed)
    )
}

/// Starts one node. Its app is its child.
fn node(
    args: &BenchArgs,
    launch: &BenchNodeLaunch<'_>,
    data: &Path,
    variables: &[(String, String)],
) -> anyhow::Result<AppGroup> {
    let node = args
        .binary
        .clone()
        .map_or_else(own_binary, Ok)?
        .into_os_string();
    let mut words: Vec<OsString> = vec![node, "run".into(), "--data-dir".into(), data.into()];
    let flags = [
        format!("--node-name={}", launch.name),
        format!("--app-id={}", launch.app_id),
        "--dapr-http-port=0".into(),
        "--dapr-grpc-port=0".into(),
        "--metrics-port=0".into(),
        "--log-level=warn".into(),
    ];
    words.extend(
        flags
            .iter()
            .chain(&launch.flags)
            .chain(&args.node_flags)
            .map(OsString::from),
    );
    if let Some(protocol) = launch.app {
        let app_port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let exe = std::env::current_exe().context("find this program")?;
        words.push(format!("--app-port={app_port}").into());
        words.push(match protocol {
            EchoProtocol::Http => "--app-protocol=http".into(),
            EchoProtocol::Grpc => "--app-protocol=grpc".into(),
        });
        words.extend(["--".into(), exe.into(), crate::app::SUBCOMMAND.into()]);
        words.extend([
            OsString::from("--actor-type"),
            OsString::from(&args.actor_type),
        ]);
    }
    let command = app_process::AppCommand::of(words, AppOutput::Stderr).context("no command")?;
    // With the user's own HOME, the node would read ~/.dapr, and might send traces.
    let home = ("HOME".to_owned(), data.to_string_lossy().into_owned());
    command
        .start(&[&[home], variables].concat())
        .context("cannot start a node")
}

fn target(args: &BenchArgs, env: &ProcessEnv, dapr: SocketAddr, app_id: &str) -> SidecarTarget {
    SidecarTarget {
        dapr,
        dapr_grpc: None,
        app: None,
        protocol: EchoProtocol::Http,
        app_id: app_id.to_owned(),
        actor_type: args.actor_type.clone(),
        token: env.get("DAPR_API_TOKEN").map(str::to_owned),
        actors: usize::try_from(args.actors).unwrap_or(1),
        body: usize::try_from(args.body).unwrap_or(0),
        run: format!("{:x}", super::app::unix_now().as_micros()),
    }
}

/// A temporary folder on the disk on which nodes store their data. `/tmp` may be in memory, and its
/// syncs cost nothing.
fn data_folder(args: &BenchArgs, env: &ProcessEnv) -> anyhow::Result<tempfile::TempDir> {
    let base = match (&args.data_dir, env.get("XDG_DATA_HOME"), env.get("HOME")) {
        (Some(folder), _, _) => folder.clone(),
        (None, Some(data), _) => PathBuf::from(data).join("callboard"),
        (None, None, Some(home)) => PathBuf::from(home).join(".local/share/callboard"),
        (None, None, None) => {
            bail!("neither HOME nor XDG_DATA_HOME is set; give a folder with --data-dir")
        }
    };
    let made = std::fs::create_dir_all(&base);
    made.with_context(|| format!("--data-dir {}", base.display()))?;
    tempfile::Builder::new()
        .prefix(".bench-")
        .tempdir_in(&base)
        .with_context(|| format!("--data-dir {}", base.display()))
}

/// As [`ready`], but fails at once if the node stops.
async fn started(
    node: &mut AppGroup,
    registry: &NodeRegistry,
    name: &str,
) -> anyhow::Result<RunningNode> {
    tokio::select! {
        code = node.exited() => bail!("the node stopped during its start with exit code {code}"),
        entry = ready(registry, name) => entry,
    }
}

/// Waits until the node with this name runs and is healthy.
async fn ready(registry: &NodeRegistry, name: &str) -> anyhow::Result<RunningNode> {
    let started = Instant::now();
    loop {
        if let Some(entry) = registry
            .running()
            .into_iter()
            .find(|entry| entry.node_name == name)
        {
            let address = resolve(&entry.http_address)?;
            if healthy(address).await {
                return Ok(entry);
            }
        }
        if started.elapsed() > START_TIME {
            bail!("the node was not ready within {} s", START_TIME.as_secs());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether a status says that partitions move or split.
pub fn is_changing(status: &serde_json::Value) -> bool {
    status["moves"] != 0 || !status["partitions"]["splittingTo"].is_null()
}

/// Waits until the cluster tolerates the failure of a node, and moves no more partitions.
async fn settled(address: SocketAddr) -> anyhow::Result<()> {
    let request = http::request("GET", "/cluster/v1/status", &address.to_string(), &[], b"");
    let started = Instant::now();
    while started.elapsed() < START_TIME {
        if let Ok((200, answer)) = http::ask(address, &request).await {
            let status: serde_json::Value = serde_json::from_slice(&answer)?;
            if status["mayFail"].as_u64() > Some(0) && !is_changing(&status) {
                return Ok(());
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!(
        "the cluster was not ready within {} s",
        START_TIME.as_secs()
    )
}

async fn healthy(address: SocketAddr) -> bool {
    let request = http::request("GET", "/v1.0/healthz", &address.to_string(), &[], b"");
    http::ask(address, &request)
        .await
        .is_ok_and(|(status, _)| (200..300).contains(&status))
}

/// The address that a URL of a flag names.
///
/// # Errors
///
/// It is no such URL, or its host is unknown.
pub fn resolve(address: &str) -> anyhow::Result<SocketAddr> {
    let authority = api_authority(address)?;
    let found = authority
        .to_socket_addrs()
        .with_context(|| format!("{address}: unknown host"))?
        .next();
    found.with_context(|| format!("{address}: unknown host"))
}
