//! The cluster on which `callboard bench scaling` measures. It grows node by node, and its nodes
//! reach each other only through relays, which emulate a slow network.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use callboard_actors_core::hosts;
use callboard_cluster_core::placement::LivenessConfig;
use callboard_os::env::ProcessEnv;
use clap::Parser;
use serde_json::Value;

use super::args::ScalingBenchArgs;
use crate::app::EchoProtocol;
use crate::args::BenchArgs;
use crate::deployment::{self, BenchDeployment, BenchNodeLaunch};
use crate::http;
use crate::load::{self, ArrivalModel, LoadOutcome, LoadPlan, RepeatMode};
use crate::relay::{LinkConditions, NodeRelay, RelayNetwork};
use crate::scenario::SidecarTarget;
use crate::wire::PreparedRequest;

/// Nodes listen for each other on the loopback addresses that follow this one. No outgoing
/// connection takes a port there, so a port that was found free stays free until the node binds it.
const BASE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 78, 0, 0);
/// How long all moves after a change may take.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the cluster must stay unchanged to count as settled, because the cluster may plan
/// further moves after the last one.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a list of requests may take, if each is sent once.
const SEND_TIMEOUT: Duration = Duration::from_secs(3_600);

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
        self.wait_until_settled().await?;
        // Until the hosts count as stable, new actors go only to the apps that were there before.
        tokio::time::sleep(hosts::HOST_WARMUP).await;
        Ok(())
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

    /// Sends a GET to the cluster API of the first node, and parses the response.
    pub async fn get(&self, route: &str) -> anyhow::Result<Value> {
        let address = self
            .nodes
            .first()
            .context("the cluster has no node")?
            .target
            .dapr;
        let request = http::request(
            "GET",
            &format!("/cluster/v1/{route}"),
            &address.to_string(),
            &[],
            b"",
        );

        let (status, body) = http::fetch_once(address, &request)
            .await
            .with_context(|| format!("ask for {route}"))?;
        ensure!(status == 200, "ask for {route}: status {status}");
        Ok(serde_json::from_slice(&body)?)
    }

    /// Sends a PUT to the cluster API of the first node. The node runs under this user, so it
    /// requires no token.
    pub async fn put(&self, route: &str) -> anyhow::Result<()> {
        let address = self
            .nodes
            .first()
            .context("the cluster has no node")?
            .target
            .dapr;
        let request = http::request(
            "PUT",
            &format!("/cluster/v1/{route}"),
            &address.to_string(),
            &[],
            b"",
        );

        let (status, _) = http::fetch_once(address, &request)
            .await
            .with_context(|| format!("put {route}"))?;
        ensure!(status == 204, "put {route}: status {status}");
        Ok(())
    }

    async fn wait_until_settled(&self) -> anyhow::Result<()> {
        let started = Instant::now();
        let mut last_change = started;
        // A new node gets its share of the leaders only after this time, and the status does not
        // count that as a move.
        let balanced_after = if self.nodes.len() > 1 {
            LivenessConfig::default().settle
        } else {
            Duration::ZERO
        };

        while last_change.elapsed() < QUIET_PERIOD
            || started.elapsed() < balanced_after + QUIET_PERIOD
        {
            ensure!(
                started.elapsed() < SETTLE_TIMEOUT,
                "the cluster did not come to rest within {SETTLE_TIMEOUT:?}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
            if !self.is_settled().await.unwrap_or(false) {
                last_change = Instant::now();
            }
        }
        Ok(())
    }

    /// Whether all nodes are up, each storage node has replicas, and nothing moves.
    async fn is_settled(&self) -> anyhow::Result<bool> {
        let status = self.get("status").await?;
        let are_all_owned = status["partitions"]["unowned"]
            .as_array()
            .is_some_and(Vec::is_empty);
        if status["nodes"]["up"] != self.nodes.len()
            || deployment::is_changing(&status)
            || !are_all_owned
        {
            return Ok(false);
        }

        let response = self.get("nodes").await?;
        let nodes = response["nodes"]
            .as_array()
            .context("the answer has no nodes")?;
        Ok(nodes
            .iter()
            .all(|node| node["role"] != "storage" || node["holds"] != 0))
    }
}

/// Sends each request once. All must succeed.
pub async fn send_once(
    servers: Arc<[SocketAddr]>,
    requests: Arc<[PreparedRequest]>,
    connections: usize,
) -> anyhow::Result<LoadOutcome> {
    let plan = closed_loop(servers, requests, connections, SEND_TIMEOUT);
    run_without_errors(LoadPlan {
        warm_up: Duration::ZERO,
        repeat: RepeatMode::Once,
        ..plan
    })
    .await
}

/// Plans a closed loop whose warm-up is a fifth of its duration.
pub fn closed_loop(
    servers: Arc<[SocketAddr]>,
    requests: Arc<[PreparedRequest]>,
    connections: usize,
    duration: Duration,
) -> LoadPlan {
    let arrival = ArrivalModel::Closed;
    LoadPlan {
        servers,
        requests,
        connections,
        arrival,
        warm_up: duration / 5,
        duration,
        repeat: RepeatMode::Forever,
    }
}

/// Runs a plan and fails if any request fails, because the figures of such a run would mislead.
pub async fn run_without_errors(plan: LoadPlan) -> anyhow::Result<LoadOutcome> {
    let outcome = load::run_on_threads(plan, 1).await?;

    let LoadOutcome {
        refused, broken, ..
    } = &outcome;
    ensure!(
        outcome.errors() == 0,
        "{broken} requests had no answer; refused, by status: {refused:?}"
    );
    ensure!(
        !outcome.latencies.is_empty(),
        "no request was counted; give a longer --duration"
    );
    Ok(outcome)
}
