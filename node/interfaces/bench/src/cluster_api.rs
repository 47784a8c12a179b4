//! A client of the cluster API, for nodes that this program has started.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use callboard_actors_core::hosts;
use callboard_cluster_core::placement::LivenessConfig;
use serde_json::Value;

use crate::http;

/// How long all moves after a change may take.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the cluster must stay unchanged to count as settled, because the cluster may plan
/// further moves after the last one.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The cluster API at the HTTP port of one node.
#[derive(Debug, Clone)]
pub struct ClusterApi {
    address: SocketAddr,
    /// The value of the header `authorization`.
    authorization: Option<String>,
}

impl ClusterApi {
    /// Creates a client without a token. A node without mTLS asks for none from its own user.
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            authorization: None,
        }
    }

    /// Sends the operator's token with each request.
    pub fn with_token(self, token: &str) -> Self {
        Self {
            authorization: Some(format!("Bearer {token}")),
            ..self
        }
    }

    /// Sends a GET to `/cluster/v1/{route}`, and parses the response.
    pub async fn get(&self, route: &str) -> anyhow::Result<Value> {
        let body = self.send("GET", route, 200).await?;
        Ok(serde_json::from_slice(&body)?)
    }

    /// Sends a PUT without a body to `/cluster/v1/{route}`.
    pub async fn put(&self, route: &str) -> anyhow::Result<()> {
        self.send("PUT", route, 204).await.map(drop)
    }

    async fn send(&self, method: &str, route: &str, expected: u16) -> anyhow::Result<Vec<u8>> {
        let path = format!("/cluster/v1/{route}");
        let authorization = self.authorization.as_deref();
        let headers = authorization.map(|value| ("authorization", value));
        let host = self.address.to_string();
        let request = http::request(method, &path, &host, headers.as_slice(), b"");

        let (status, body) = http::fetch_once(self.address, &request)
            .await
            .with_context(|| format!("{method} {path}"))?;

        ensure!(status == expected, "{method} {path}: status {status}");
        Ok(body)
    }

    /// Waits until `nodes` nodes are up, and neither partitions nor actors will move between them.
    pub async fn wait_until_settled(&self, nodes: usize) -> anyhow::Result<()> {
        let started = Instant::now();
        let mut last_change = started;
        // A new node gets its share of the leaders only after this time, and the status does not
        // count that as a move.
        let balanced_after = if nodes > 1 {
            LivenessConfig::default().settle
        } else {
            Duration::ZERO
        };

        while last_change.elapsed() < QUIET_PERIOD
            || started.elapsed() < balanced_after + QUIET_PERIOD
        {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Err(reason) = self.check_settled(nodes).await else {
                continue;
            };

            ensure!(
                started.elapsed() < SETTLE_TIMEOUT,
                "the cluster has not settled within {SETTLE_TIMEOUT:?}: {reason:#}"
            );
            last_change = Instant::now();
        }

        // Until the hosts count as stable, new actors go only to the apps that were there before.
        tokio::time::sleep(hosts::HOST_WARMUP).await;
        Ok(())
    }

    /// Checks that all nodes are up, each storage node has replicas, and nothing moves.
    async fn check_settled(&self, nodes: usize) -> anyhow::Result<()> {
        let status = self.get("status").await?;
        let partitions = &status["partitions"];
        ensure!(status["nodes"]["up"] == nodes, "not all nodes are up");
        ensure!(
            partitions["unowned"].as_array().is_some_and(Vec::is_empty),
            "a partition has no owner"
        );
        ensure!(
            status["moves"] == 0 && partitions["splittingTo"].is_null(),
            "partitions are moving or splitting"
        );

        let response = self.get("nodes").await?;
        let storage_nodes: Vec<_> = response["nodes"]
            .as_array()
            .context("the response has no nodes")?
            .iter()
            .filter(|node| node["role"] == "storage")
            .collect();
        ensure!(
            storage_nodes.iter().all(|node| node["holds"] != 0),
            "a storage node has no replica"
        );
        ensure!(
            storage_nodes.len() < 3 || status["mayFail"].as_u64() > Some(0),
            "the partitions are not replicated"
        );
        Ok(())
    }
}
