//! Starts the servers of one setup: the nodes of each binary, the plain proxy and nginx.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use callboard_os::app_process::{AppCommand, AppOutput};
use callboard_os::env::ProcessEnv;
use clap::Parser;

use super::args::TableBenchArgs;
use super::row::NodeSetup;
use crate::app::ACTOR_TYPE;
use crate::args::BenchArgs;
use crate::ingress::{self, NginxProxy};
use crate::place::BenchPlace;
use crate::scenario::{self, Scenario, SidecarTarget};
use crate::wire::PreparedRequest;
use crate::{http, plain_proxy, usage};

/// Servers, and the requests to send them.
#[derive(Debug, Clone)]
pub struct LoadedServers {
    pub to: Arc<[SocketAddr]>,
    /// The processes whose time is measured.
    pub processes: Vec<u32>,
    pub requests: Arc<[PreparedRequest]>,
}

/// The nodes of one binary.
#[derive(Debug)]
pub struct BinaryNodes {
    /// The index of the binary.
    pub binary: usize,
    pub processes: Vec<u32>,
    targets: Vec<SidecarTarget>,
    /// The proxy without policies, if the setup has one.
    pub ingress: Option<LoadedServers>,
}

/// All that runs for one setup.
#[derive(Debug)]
pub struct SetupServers {
    pub nodes: Vec<BinaryNodes>,
    pub proxy: LoadedServers,
    pub nginx: Option<LoadedServers>,
}

impl SetupServers {
    /// Starts the servers, and adds them to `places`. Their files are in `files`. A binary that
    /// refuses the flags of the setup is left out. Returns `None` if all refuse them.
    ///
    /// # Errors
    ///
    /// A server does not start.
    pub async fn start(
        setup: NodeSetup,
        (args, env): (&TableBenchArgs, &ProcessEnv),
        binaries: &[PathBuf],
        files: &Path,
        places: &mut Vec<BenchPlace>,
    ) -> anyhow::Result<Option<Self>> {
        let mut nodes = Vec::new();
        for (binary, path) in binaries.iter().enumerate() {
            let files = files.join(binary.to_string());
            let started =
                BinaryNodes::start(setup, (args, env), (binary, path), &files, places).await;
            nodes.extend(started.with_context(|| path.display().to_string())?);
        }
        let (Some(first), Some(place)) = (nodes.first(), places.first_mut()) else {
            return Ok(None);
        };
        let target = &first.targets[0];
        let backend = target.app.context("the node has no app")?;
        let proxy = start_proxy(target, backend, place)
            .await
            .context("the plain proxy")?;
        let nginx = match setup == NodeSetup::WithIngress {
            true => NginxProxy::start(&args.nginx, files, backend, place).await?,
            false => None,
        };
        let nginx = match nginx {
            Some(nginx) => Some(
                LoadedServers::of_path(nginx.address, ingress::BACKEND_PATH, nginx.processes)
                    .await?,
            ),
            None => None,
        };
        Ok(Some(Self {
            nodes,
            proxy,
            nginx,
        }))
    }
}

impl BinaryNodes {
    async fn start(
        setup: NodeSetup,
        (args, env): (&TableBenchArgs, &ProcessEnv),
        (binary, path): (usize, &Path),
        files: &Path,
        places: &mut Vec<BenchPlace>,
    ) -> anyhow::Result<Option<Self>> {
        let mut place = BenchArgs {
            own: true,
            binary: Some(path.to_owned()),
            actors: args.actors,
            data_dir: args.data_dir.clone(),
            node_flags: args.node_flags.clone(),
            ..BenchArgs::parse_from(["callboard bench"])
        };
        // The data is removed after the stop, so a node needs no time to hand it over.
        place
            .node_flags
            .push("--dapr-graceful-shutdown-seconds=1".to_owned());
        let mut ingress = None;
        match setup {
            NodeSetup::Alone => {}
            NodeSetup::Three => place.nodes = Some(3),
            NodeSetup::CommitAtTurnEnd => {
                let flag = format!("--commit-at-turn-end={ACTOR_TYPE}");
                if !accepts(path, &flag).await? {
                    return Ok(None);
                }
                place.node_flags.push(flag);
            }
            NodeSetup::WithIngress => {
                let (address, flags) = ingress::prepare(files)?;
                ingress = Some(address);
                place.node_flags.extend(flags);
            }
        }
        match place.nodes {
            Some(_) => BenchPlace::add_cluster(&place, env, places).await?,
            None => BenchPlace::add(&place, env, places).await?,
        }
        let BenchPlace {
            targets, processes, ..
        } = places.last().context("no node has started")?;
        let ingress = match ingress.zip(targets[0].app) {
            Some((address, backend)) => {
                let path = ingress::write_pass_through(files, backend)?;
                Some(LoadedServers::of_path(address, &path, processes.clone()).await?)
            }
            None => None,
        };
        Ok(Some(Self {
            binary,
            processes: processes.clone(),
            targets: targets.clone(),
            ingress,
        }))
    }

    /// The requests of a scenario, spread over the nodes.
    pub fn loaded(&self, scenario: Scenario) -> Option<LoadedServers> {
        Some(LoadedServers {
            to: self
                .targets
                .iter()
                .filter_map(|target| scenario.address(target))
                .collect(),
            processes: self.processes.clone(),
            requests: scenario::requests(scenario, &self.targets[0])?,
        })
    }
}

impl LoadedServers {
    /// Waits until the server answers a GET of `path`.
    async fn of_path(address: SocketAddr, path: &str, processes: Vec<u32>) -> anyhow::Result<Self> {
        let request = http::request("GET", path, &address.to_string(), &[], b"");
        ingress::answers(address, &request).await?;
        Ok(Self {
            to: [address].into(),
            processes,
            requests: [request.into()].into(),
        })
    }
}

/// Whether `callboard run` knows the flag. It reports an unknown flag also beside `--help`.
async fn accepts(binary: &Path, flag: &str) -> anyhow::Result<bool> {
    Ok(tokio::process::Command::new(binary)
        .args(["run", flag, "--help"])
        .output()
        .await?
        .status
        .success())
}

/// Starts the plain proxy. Its requests have the same body as the calls of actors.
async fn start_proxy(
    target: &SidecarTarget,
    backend: SocketAddr,
    place: &mut BenchPlace,
) -> anyhow::Result<LoadedServers> {
    let address = SocketAddr::from(([127, 0, 0, 1], ingress::free_port()?));
    let args = [
        plain_proxy::SUBCOMMAND.to_owned(),
        address.to_string(),
        backend.to_string(),
    ];
    let words =
        std::iter::once(std::env::current_exe()?.into_os_string()).chain(args.map(OsString::from));
    let group = AppCommand::of(words, AppOutput::Stderr)
        .context("no command")?
        .start(&[])?;
    let supervisor = group
        .group()
        .context("it has no process id")?
        .unsigned_abs();
    place.stop_with_nodes(group);
    let answering = LoadedServers::of_path(address, ingress::BACKEND_PATH, Vec::new()).await?;
    let requests = scenario::requests(Scenario::Direct, target).context("the node has no app")?;
    Ok(LoadedServers {
        processes: usage::children(supervisor),
        requests,
        ..answering
    })
}
