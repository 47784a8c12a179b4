//! Starts the nodes of `callboard bench cost`, and their apps.
//!
//! An app runs beside its node, and not as its child: a node starts its app through its own
//! executable, which under Valgrind is Valgrind.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, ensure};
use callboard_os::app_process::{AppCommand, AppOutput};
use callboard_os::env::ProcessEnv;

use super::row::{CostRow, CostTopology};
use crate::app;
use crate::args::BenchArgs;
use crate::cluster_api::ClusterApi;
use crate::deployment::{self, BenchDeployment, BenchNodeLaunch};
use crate::ingress::free_port;
use crate::scenario::{Scenario, SidecarTarget};

/// The running nodes of one topology.
#[derive(Debug)]
pub struct CostNodes {
    /// The nodes that have an app, at least one. They get the requests.
    pub targets: Vec<SidecarTarget>,
    /// The ids of all nodes, in the order of their start.
    processes: Vec<u32>,
}

impl CostNodes {
    /// Starts the nodes, and waits until nothing moves between them. Their deployment is added to
    /// `deployments` for the caller to stop.
    ///
    /// # Errors
    ///
    /// A node does not start, or the cluster does not settle.
    pub async fn start(
        topology: CostTopology,
        args: &BenchArgs,
        env: &ProcessEnv,
        deployments: &mut Vec<BenchDeployment>,
    ) -> anyhow::Result<Self> {
        let mut launcher = CostLauncher {
            id: deployment::next_id(),
            args,
            env,
            deployment: BenchDeployment::add_empty(args, env, deployments)?,
        };
        let seed_port = free_port()?;
        let seed = format!("--dapr-internal-grpc-port={seed_port}");
        let join = format!("--join=127.0.0.1:{seed_port}");

        let mut targets = Vec::new();
        let api = match topology {
            CostTopology::OneNode => {
                targets.push(launcher.start_with_app(&["--standalone"]).await?);
                ClusterApi::new(targets[0].dapr)
            }
            CostTopology::ThreeNodes => {
                for flag in [&seed, &join, &join] {
                    let flags = ["--role=storage", flag];
                    targets.push(launcher.start_with_app(&flags).await?);
                }
                ClusterApi::new(targets[0].dapr)
            }
            CostTopology::Sidecar => {
                let flags = ["--role=storage", "--enable-mtls", "--name-owners", &seed];
                let storage = launcher.start(&flags).await?.dapr;

                let token = launcher
                    .token(&["--namespace=default", "--app", &launcher.id])
                    .await?;
                let token = format!("--enrolment-token={token}");
                let resources = launcher.resources_flag()?;
                let flags = [join.as_str(), &token, &resources];
                targets.push(launcher.start_with_app(&flags).await?);
                ClusterApi::new(storage).with_token(&launcher.token(&["--operator"]).await?)
            }
        };

        let processes = launcher.deployment.processes.clone();
        api.wait_until_settled(processes.len()).await?;
        Ok(Self { targets, processes })
    }

    /// The addresses to which the requests of `scenario` go.
    pub fn addresses(&self, scenario: Scenario) -> Arc<[SocketAddr]> {
        self.targets
            .iter()
            .filter_map(|target| scenario.address(target))
            .collect()
    }

    /// The processes whose work counts in `row`.
    pub fn measured_processes(&self, row: CostRow) -> &[u32] {
        if row == CostRow::IdleSidecar {
            // The first process is the storage node.
            &self.processes[1..]
        } else {
            &self.processes
        }
    }
}

/// Starts the nodes of one cluster, one at a time.
struct CostLauncher<'a> {
    /// The name of the cluster, and the id of all apps.
    id: String,
    args: &'a BenchArgs,
    env: &'a ProcessEnv,
    deployment: &'a mut BenchDeployment,
}

impl CostLauncher<'_> {
    /// Starts a node, and waits until it is healthy.
    async fn start(&mut self, flags: &[&str]) -> anyhow::Result<SidecarTarget> {
        let common = [
            "--dapr-internal-grpc-port=0",
            // The data is removed after the stop, so a node needs no time to hand it over.
            "--dapr-graceful-shutdown-seconds=1",
            // The apps stop together with their nodes, which would warn of that.
            "--log-level=error",
        ];
        let launch = BenchNodeLaunch {
            app_id: &self.id,
            name: &node_name(self.deployment.processes.len() + 1),
            flags: common
                .iter()
                .chain(flags)
                .map(ToString::to_string)
                .collect(),
            app: None,
        };

        let (target, _metrics) = self
            .deployment
            .start_isolated(self.args, self.env, &launch, &[], |_supervisor| {})
            .await?;
        Ok(target)
    }

    /// Starts an echo app, and a node for it.
    async fn start_with_app(&mut self, flags: &[&str]) -> anyhow::Result<SidecarTarget> {
        let app_port = free_port()?;
        let dapr_port = format!("--dapr-http-port={}", free_port()?);

        let program = std::env::current_exe().context("find this program")?;
        let app_args = [app::SUBCOMMAND, &format!("--port={app_port}"), &dapr_port];
        let argv = std::iter::once(program.into()).chain(app_args.map(OsString::from));
        let app = AppCommand::from_args(argv, AppOutput::Stderr)
            .context("no command")?
            .start(&[])?;
        self.deployment.stop_with_nodes(app);

        let app_port = format!("--app-port={app_port}");
        self.start(&[flags, &[&app_port, &dapr_port]].concat())
            .await
    }

    /// Creates an empty directory of resources, and returns its flag. A real sidecar has one, and
    /// watches it for changes.
    fn resources_flag(&self) -> anyhow::Result<String> {
        let directory = self.deployment.isolated_directory("resources")?;
        std::fs::create_dir_all(&directory).context("create the directory of resources")?;
        Ok(format!("--resources-path={}", directory.display()))
    }

    /// Runs `callboard token` on the machine of the first node, and returns what it prints.
    async fn token(&self, flags: &[&str]) -> anyhow::Result<String> {
        let runtime_dir = self.deployment.isolated_directory(&node_name(1))?;
        let output = tokio::process::Command::new(deployment::node_binary(self.args)?)
            .arg("token")
            .args(flags)
            .env("XDG_RUNTIME_DIR", runtime_dir)
            .output()
            .await?;

        ensure!(
            output.status.success(),
            "get a token: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }
}

fn node_name(number: usize) -> String {
    format!("node-{number}")
}
