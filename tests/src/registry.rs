//! Test helpers for the service registry: a cluster whose nodes serve it, each on a port of its own
//! and without apps, and requests in ServiceComb's v4 API.

use std::net::{Ipv4Addr, SocketAddr};

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::http::{TestResponse, request};
use crate::node::{Node, Setup};
use crate::ports;
use crate::slots::Slot;
use crate::wait::{TIMEOUT, eventually};

/// A cluster of storage nodes that serve the registry.
pub struct RegistryCluster {
    nodes: Vec<Node>,
    ports: Vec<u16>,
    /// The permit to run a cluster. A single node needs none, because it does not slow down other
    /// clusters.
    _slot: Option<Slot>,
}

impl RegistryCluster {
    /// Starts `count` storage nodes, and waits until all of them serve the registry and its group
    /// is settled.
    pub async fn start(count: usize) -> Self {
        Self::start_with(count, |_, setup| setup).await
    }

    /// Starts a cluster like [`Self::start`], passing each node's index and setup through
    /// `configure`.
    pub async fn start_with(count: usize, configure: impl Fn(usize, Setup) -> Setup) -> Self {
        let slot = if count > 1 {
            Some(Slot::for_cluster().await)
        } else {
            None
        };
        let mut cluster = Self {
            nodes: Vec::new(),
            ports: Vec::new(),
            _slot: slot,
        };

        for index in 0..count {
            let port = ports::free();
            let setup =
                Setup::new(&format!("registry-{index}")).arg(format!("--registry-port={port}"));
            let mut setup = configure(index, setup);
            if let Some(first) = cluster.nodes.first() {
                setup = setup.arg(format!("--join={}", first.peer()));
            }

            cluster.nodes.push(setup.ready().await);
            cluster.ports.push(port);
        }

        cluster.wait_settled().await;
        cluster
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Restarts all nodes at the same time, with their data and changed settings.
    pub async fn restart_with(&mut self, configure: impl Fn(Setup) -> Setup) {
        for node in &mut self.nodes {
            node.kill();
            node.reconfigure(&configure);
        }

        join_all(self.nodes.iter_mut().map(Node::restart_ready)).await;
        self.wait_settled().await;
    }

    pub fn node_mut(&mut self, index: usize) -> &mut Node {
        &mut self.nodes[index]
    }

    /// Returns the address of a node's dedicated registry port.
    pub fn address(&self, index: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[index]).into()
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        (0..self.len()).map(|index| self.address(index)).collect()
    }

    /// Waits until every node reports that the registry's group is settled and that all nodes serve
    /// it.
    pub async fn wait_settled(&self) {
        let voters = if self.len() < 3 { 1 } else { 3 };
        for index in 0..self.len() {
            eventually(
                TIMEOUT * 2,
                "the registry's group is at rest, and all nodes serve it",
                async || {
                    let group = self.fetch_group(index).await?;
                    let replicas = group["replicas"].as_array()?;
                    let voting = replicas
                        .iter()
                        .filter(|replica| replica["seat"] == "voter")
                        .count();
                    // The placement table names the planned leader as the first replica.
                    let has_planned_leader = Some(&group["leader"]["id"])
                        == replicas.first().map(|replica| &replica["id"]);
                    let is_settled = group["version"] == group["settled"] && has_planned_leader;

                    let health = request(self.address(index), "GET", "/health")
                        .try_send()
                        .await
                        .ok()?;
                    if health.status != 200 {
                        return None;
                    }
                    let serving = health.json()["instances"].as_array().map(Vec::len);
                    (is_settled && voting == voters && serving == Some(self.len())).then_some(())
                },
            )
            .await;
        }
    }

    /// Returns the index of the leader of the registry's group, as reported by the node `via`.
    pub async fn leader(&self, via: usize) -> usize {
        eventually(TIMEOUT, "the registry's group has a leader", async || {
            let group = self.fetch_group(via).await?;
            (0..self.len()).find(|index| group["leader"]["name"] == self.nodes[*index].app_id())
        })
        .await
    }

    async fn fetch_group(&self, via: usize) -> Option<Value> {
        let response = self.nodes[via]
            .get("/cluster/v1/partitions")
            .try_send()
            .await
            .ok()?;
        (response.status == 200).then(|| response.json()["registry"].take())
    }
}

/// Returns a path of the registry API, in the default tenant.
pub fn path(rest: &str) -> String {
    format!("/v4/default/registry/{rest}")
}

/// Registers a service, which may already exist, and returns its id.
pub async fn create_service(address: SocketAddr, name: &str) -> String {
    let service = json!({"service": {"serviceName": name, "appId": "shop", "version": "1.0.0"}});
    let response = request(address, "POST", &path("microservices"))
        .json(&service)
        .send()
        .await
        .expect(200);
    response.json()["serviceId"]
        .as_str()
        .expect("an id")
        .to_owned()
}

/// Builds the body that registers an instance under this id. The instance expires when it sends no
/// heartbeat for four intervals.
pub fn instance(id: &str, interval_seconds: u64) -> Value {
    let check = json!({"mode": "push", "interval": interval_seconds, "times": 3});
    json!({
        "instance": {
            "instanceId": id,
            "hostName": id,
            "endpoints": ["rest://10.0.0.1:8080"],
            "healthCheck": check,
        }
    })
}

/// A service with an instance and a contract, which must survive when nodes leave or are lost.
pub struct DurableService {
    id: String,
    contract: String,
    /// The revision that the first lookup returned.
    revision: String,
}

impl DurableService {
    /// Registers the service, its instance and its contract through `node`.
    pub async fn create(node: &Node) -> Self {
        // In a new cluster, the registry's group may start a little later than the others.
        let latest = path("microservices?noCache=1");
        let has_leader = async || (node.get(&latest).send().await.status == 200).then_some(());
        eventually(TIMEOUT, "the registry has a leader", has_leader).await;

        let id = create_service(node.http(), "kept").await;
        let instances = path(&format!("microservices/{id}/instances"));
        node.post(&instances)
            .json(&instance("one", 900))
            .send()
            .await
            .expect(200);

        // Only the group's replicas have the texts of contracts, so reading one later shows that a
        // replica has survived.
        let contract = "a contract ".repeat(1_000);
        let schema = path(&format!("microservices/{id}/schemas/prices"));
        node.put(&schema)
            .json(&json!({"schema": contract}))
            .send()
            .await
            .expect(200);

        let response = Self::find(node, "").await.expect(200);
        let revision = response
            .header("x-resource-revision")
            .expect("a revision")
            .to_owned();
        Self {
            id,
            contract,
            revision,
        }
    }

    async fn find(node: &Node, revision: &str) -> TestResponse {
        let query = format!("appId=shop&serviceName=kept&version=0%2B&rev={revision}");
        node.get(&path(&format!("instances?{query}"))).send().await
    }

    /// Asserts that `node` serves the instance and the contract. Returns the status of a lookup
    /// that sends the original revision.
    pub async fn expect_at(&self, node: &Node) -> u16 {
        let response = Self::find(node, "").await.expect(200).json();
        assert_eq!(response["instances"][0]["instanceId"], "one");

        let schema = path(&format!("microservices/{}/schemas/prices", self.id));
        assert_eq!(
            node.get(&schema).send().await.expect(200).json()["schema"],
            self.contract
        );

        Self::find(node, &self.revision).await.status
    }
}
