//! Nodes that serve the service registry, each on a port of its own, without apps.

use std::net::{Ipv4Addr, SocketAddr};

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::http::{Answer, request};
use crate::node::{Node, Setup};
use crate::ports;
use crate::slots::Slot;
use crate::wait::{TIMEOUT, eventually};

pub struct RegistryCluster {
    nodes: Vec<Node>,
    ports: Vec<u16>,
    /// `None` for a single node, which does not disturb a cluster.
    _slot: Option<Slot>,
}

impl RegistryCluster {
    /// Starts this many storage nodes, and waits until all of them serve the registry and its group
    /// is settled.
    pub async fn of(count: usize) -> Self {
        Self::with(count, |_, setup| setup).await
    }

    /// As [`Self::of`]. `change` gets the number and the settings of each node.
    pub async fn with(count: usize, change: impl Fn(usize, Setup) -> Setup) -> Self {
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
        for at in 0..count {
            let port = ports::free();
            let join = cluster
                .nodes
                .first()
                .map(|first| format!("--join={}", first.peer()));
            let setup =
                Setup::new(&format!("registry-{at}")).arg(format!("--registry-port={port}"));
            cluster.nodes.push(
                join.into_iter()
                    .fold(change(at, setup), Setup::arg)
                    .ready()
                    .await,
            );
            cluster.ports.push(port);
        }
        cluster.settled().await;
        cluster
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Starts all nodes again at the same moment, on their data, with changed settings.
    pub async fn restart_with(&mut self, change: impl Fn(Setup) -> Setup) {
        for node in &mut self.nodes {
            node.kill();
            node.change(&change);
        }
        join_all(self.nodes.iter_mut().map(Node::restart_ready)).await;
        self.settled().await;
    }

    pub fn node_mut(&mut self, at: usize) -> &mut Node {
        &mut self.nodes[at]
    }

    /// The registry's own port of a node.
    pub fn address(&self, at: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[at]).into()
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        (0..self.len()).map(|at| self.address(at)).collect()
    }

    /// Waits until every node reports that the registry's group is settled and that all nodes serve
    /// it.
    pub async fn settled(&self) {
        let voters = if self.len() < 3 { 1 } else { 3 };
        for at in 0..self.len() {
            eventually(
                TIMEOUT * 2,
                "the registry's group is at rest, and all nodes serve it",
                async || {
                    let group = self.group(at).await?;
                    let replicas = group["replicas"].as_array()?;
                    let voting = replicas
                        .iter()
                        .filter(|replica| replica["seat"] == "voter")
                        .count();
                    // The table plans the leader at the first replica.
                    let leads = Some(&group["leader"]["id"])
                        == replicas.first().map(|replica| &replica["id"]);
                    let is_at_rest = group["version"] == group["settled"] && leads;
                    let health = request(self.address(at), "GET", "/health")
                        .try_send()
                        .await
                        .ok()?;
                    let serving = (health.status == 200)
                        .then(|| health.json()["instances"].as_array().map(Vec::len))?;
                    (is_at_rest && voting == voters && serving == Some(self.len())).then_some(())
                },
            )
            .await;
        }
    }

    /// The node that leads the registry's group, as this node says.
    pub async fn leader(&self, entrance: usize) -> usize {
        eventually(TIMEOUT, "the registry's group has a leader", async || {
            let group = self.group(entrance).await?;
            (0..self.len()).find(|at| group["leader"]["name"] == self.nodes[*at].app_id())
        })
        .await
    }

    async fn group(&self, entrance: usize) -> Option<Value> {
        let answer = self.nodes[entrance]
            .get("/cluster/v1/partitions")
            .try_send()
            .await
            .ok()?;
        (answer.status == 200).then(|| answer.json()["registry"].take())
    }
}

/// A path of the registry API, in the default tenant.
pub fn path(rest: &str) -> String {
    format!("/v4/default/registry/{rest}")
}

/// Registers a service, which may already exist, and returns its id.
pub async fn create_service(to: SocketAddr, name: &str) -> String {
    let service = json!({"service": {"serviceName": name, "appId": "shop", "version": "1.0.0"}});
    let created = request(to, "POST", &path("microservices"))
        .json(&service)
        .send()
        .await
        .expect(200);
    created.json()["serviceId"]
        .as_str()
        .expect("an id")
        .to_owned()
}

/// The body that registers an instance under this id. It expires when it sends no heartbeat for
/// four intervals.
pub fn instance(id: &str, interval_seconds: u64) -> Value {
    let check = json!({"mode": "push", "interval": interval_seconds, "times": 3});
    json!({"instance": {"instanceId": id, "hostName": id, "endpoints": ["rest://10.0.0.1:8080"], "healthCheck": check}})
}

/// A service with an instance and a contract, which must stay when nodes leave or are lost.
pub struct KeptService {
    id: String,
    contract: String,
    /// Of the first find.
    revision: String,
}

impl KeptService {
    /// In a new cluster, the registry's group may begin a little later than the others.
    pub async fn create(node: &Node) -> Self {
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
        // Only replicas have the texts of contracts.
        let contract = "a contract ".repeat(1_000);
        let schema = path(&format!("microservices/{id}/schemas/prices"));
        node.put(&schema)
            .json(&json!({"schema": contract}))
            .send()
            .await
            .expect(200);
        let found = Self::find(node, "").await.expect(200);
        let revision = found
            .header("x-resource-revision")
            .expect("a revision")
            .to_owned();
        Self {
            id,
            contract,
            revision,
        }
    }

    async fn find(node: &Node, revision: &str) -> Answer {
        let query = format!("appId=shop&serviceName=kept&version=0%2B&rev={revision}");
        node.get(&path(&format!("instances?{query}"))).send().await
    }

    /// Expects the whole service at this node. Returns the status of a find by a client that knows
    /// the first answer.
    pub async fn expect_at(&self, node: &Node) -> u16 {
        let found = Self::find(node, "").await.expect(200).json();
        assert_eq!(found["instances"][0]["instanceId"], "one");
        let schema = path(&format!("microservices/{}/schemas/prices", self.id));
        assert_eq!(
            node.get(&schema).send().await.expect(200).json()["schema"],
            self.contract
        );
        Self::find(node, &self.revision).await.status
    }
}
