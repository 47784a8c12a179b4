//! The cluster on which `callboard bench scaling` measures. It grows node by node, and its nodes
//! reach each other only through relays, which emulate a slow network.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use callboard_os::env::ProcessEnv;
use clap::Parser;

use super::args::ScalingBenchArgs;
use crate::app::EchoProtocol;
use crate::args::BenchArgs;
use crate::cluster_api::ClusterApi;
use crate::deployment::{self, BenchDeployment, BenchNodeLaunch};
use crate::relay::{LinkConditions, NodeRelay, RelayNetwork};
use crate::scenario::SidecarTarget;

/// Nodes listen for each other on the loopback addresses that follow this one. No outgoing
/// connection takes a port there, so a port that was found free stays free until the node binds it.
const BASE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 78, 0, 0);

/// The role of a node in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BenchNodeRole {
    /// A storage node without an app.
    Storage,
    /// A storage node whose app hosts actors.
    StorageWithApp,
    /// A node that holds no replicas, and whose app hosts actors.
    Gateway,
}

/// A running node and its relay.
#[derive(Debug, Clone)]
pub struct RelayedNode {
    pub name: String,
    pub role: BenchNodeRole,
    pub target: SidecarTarget,
    pub metrics: SocketAddr,
    pub relay: Arc<NodeRelay>,
}

/// The nodes started for one row of the table. The first one bootstraps the cluster.
#[derive(Debug)]
pub struct RelayedCluster<'a> {
    pub nodes: Vec<RelayedNode>,
    /// The environment variables for nodes started later. An older binary ignores an unknown
    /// variable, whereas an unknown flag would stop it.
    pub variables: Vec<(String, String)>,
    /// The name of the cluster, and the id of all apps.
    id: String,
    args: BenchArgs,
    env: &'a ProcessEnv,
    network: &'a RelayNetwork,
    deployment: &'a mut BenchDeployment,
}

impl<'a> RelayedCluster<'a> {
    /// Creates a cluster without nodes. Its deployment is added to `deployments` for the caller to
    /// stop.
    pub fn new(
        scaling: &ScalingBenchArgs,
        env: &'a ProcessEnv,
        binary: &Path,
        network: &'a RelayNetwork,
        deployments: &'a mut Vec<BenchDeployment>,
    ) -> anyhow::Result<Self> {
        let args = BenchArgs {
            binary: Some(binary.to_owned()),
            data_dir: scaling.data_dir.clone(),
            node_flags: scaling.node_flags.clone(),
            ..BenchArgs::parse_from(["callboard bench"])
        };
        let deployment = BenchDeployment::add_empty(&args, env, deployments)?;

        let mut cluster = Self {
            nodes: Vec::new(),
            variables: Vec::new(),
            id: deployment::next_id(),
            args,
            env,
            network,
            deployment,
        };

        // The data is removed after the stop, so a node needs no time to hand it over.
        cluster.set_default_flag("--dapr-graceful-shutdown-seconds", "1");
        Ok(cluster)
    }

    /// Sets a flag for nodes started later, unless the user has already set it.
    pub fn set_default_flag(&mut self, flag: &str, value: &str) {
        let is_set = self
            .args
            .node_flags
            .iter()
            .any(|arg| arg.split('=').next() == Some(flag));
        if !is_set {
            self.args.node_flags.push(format!("{flag}={value}"));
        }
    }

    /// Changes the network between all nodes, also for those that start later.
    pub fn set_network(&self, conditions: LinkConditions) {
        self.network.set_all(conditions);
    }

    /// Adds nodes with this role until there are `count` of them, and waits until nothing moves.
    pub async fn grow(&mut self, role: BenchNodeRole, count: usize) -> anyhow::Result<()> {
        for _ in self.with_role(role).count()..count {
            self.add(role).await?;
        }
        self.api()?.wait_until_settled(self.nodes.len()).await
    }

    /// Starts a node behind a relay, and waits until it is healthy.
    pub async fn add(&mut self, role: BenchNodeRole) -> anyhow::Result<RelayedNode> {
        let number = u32::try_from(self.nodes.len())? + 1;
        let host = Ipv4Addr::from(BASE_ADDRESS.to_bits() + number);
        let port = TcpListener::bind((host, 0))?.local_addr()?.port();
        let relay = self
            .network
            .add((host, port).into())
            .context("open a relay")?;

        let (role_flag, app) = match role {
            BenchNodeRole::Storage => ("storage", None),
            BenchNodeRole::StorageWithApp => ("storage", Some(EchoProtocol::Http)),
            BenchNodeRole::Gateway => ("gateway", Some(EchoProtocol::Http)),
        };
        let mut flags = vec![
            format!("--cluster={}", self.id),
            format!("--role={role_flag}"),
            format!("--dapr-internal-grpc-listen-address={host}"),
            format!("--dapr-internal-grpc-port={port}"),
            format!("--advertise={}", relay.address().ip()),
        ];
        if let Some(first) = self.nodes.first() {
            flags.push(format!("--join={}", first.relay.address()));
        }

        let name = format!("node-{number}");
        let launch = BenchNodeLaunch {
            app_id: &self.id,
            name: &name,
            flags,
            app,
        };
        let on_spawn = |supervisor| relay.set_supervisor(supervisor);
        let (target, metrics) = self
            .deployment
            .start_isolated(&self.args, self.env, &launch, &self.variables, on_spawn)
            .await?;

        let node = RelayedNode {
            name,
            role,
            target,
            metrics,
            relay,
        };
        self.nodes.push(node.clone());
        Ok(node)
    }

    pub fn with_role(&self, role: BenchNodeRole) -> impl Iterator<Item = &RelayedNode> {
        self.nodes.iter().filter(move |node| node.role == role)
    }

    /// Returns the HTTP API addresses of all nodes.
    pub fn addresses(&self) -> Arc<[SocketAddr]> {
        self.nodes.iter().map(|node| node.target.dapr).collect()
    }

    /// Returns the cluster API of the first node.
    pub fn api(&self) -> anyhow::Result<ClusterApi> {
        let first = self.nodes.first().context("the cluster has no node")?;
        Ok(ClusterApi::new(first.target.dapr))
    }
}
