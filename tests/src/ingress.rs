//! Starts nodes with an HTTP ingress for tests, and writes and deploys their API proxies.
//!
//! A *bundle* has the XML files of one proxy, in Apigee's format. The *environment file* has the
//! settings of all proxies; tests use it to redirect the proxies' calls to a test server.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::{SETTLE_TIMEOUT, is_settled};
use crate::docs::root;
use crate::http::{TestRequest, request};
use crate::node::{Node, Setup};
use crate::ports;
use crate::slots::Slot;
use crate::wait::{TIMEOUT, eventually};

/// A node that serves proxies, with its environment file.
pub struct IngressNode {
    pub node: Node,
    port: u16,
    directory: TempDir,
}

/// Returns the directory of the proxy bundles in this repository.
pub fn bundles() -> PathBuf {
    root().join("tests/ingress/bundles")
}

impl IngressNode {
    /// Starts a node with `environment` as its environment file. `configure` adds further settings.
    pub async fn start(environment: &Value, configure: impl FnOnce(Setup) -> Setup) -> Self {
        let port = ports::free();
        let directory = TempDir::new().expect("make a folder");
        let file = directory.path().join("environment.yaml");
        // JSON is YAML, too.
        std::fs::write(&file, environment.to_string()).expect("write the environment");

        let setup = Setup::new("edge")
            .arg(format!("--ingress-port={port}"))
            .arg(format!("--ingress-environment={}", file.display()));
        Self {
            node: configure(setup).ready().await,
            port,
            directory,
        }
    }

    pub fn environment_file(&self) -> PathBuf {
        self.directory.path().join("environment.yaml")
    }

    /// Replaces the environment file while the node runs.
    pub fn set_environment(&self, environment: &Value) {
        std::fs::write(self.environment_file(), environment.to_string())
            .expect("write the environment");
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    pub fn get(&self, path: &str) -> TestRequest {
        request(self.address(), "GET", path)
    }

    pub fn post(&self, path: &str) -> TestRequest {
        request(self.address(), "POST", path)
    }
}

/// Builds the `hosts` section of an environment file, which routes calls for `names` to `server`.
pub fn hosts(names: &[&str], server: SocketAddr) -> Value {
    let url = json!(format!("http://{server}"));
    names
        .iter()
        .map(|name| ((*name).to_owned(), url.clone()))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

/// A cluster of storage nodes, each with an ingress.
pub struct IngressCluster {
    pub nodes: Vec<Node>,
    ports: Vec<u16>,
    _slot: Slot,
}

impl IngressCluster {
    /// Starts `count` nodes whose proxies route calls for `host_names` to `server`.
    pub async fn start(count: usize, host_names: &[&str], server: SocketAddr) -> Self {
        let mut cluster = Self {
            nodes: Vec::new(),
            ports: Vec::new(),
            _slot: Slot::for_cluster().await,
        };

        for index in 0..count {
            let port = ports::free();
            let mut setup = Setup::new(&format!("edge-{index}"))
                .sharing_types()
                .arg(format!("--ingress-port={port}"))
                .arg("--role=storage");
            if let Some(first) = cluster.nodes.first() {
                setup = setup.arg(format!("--join={}", first.peer()));
            }

            let node = setup.ready().await;
            cluster.nodes.push(node);
            cluster.ports.push(port);
        }

        let environment = json!({ "hosts": hosts(host_names, server) }).to_string();
        cluster.nodes[count - 1]
            .put("/cluster/v1/environment")
            .body(environment)
            .send()
            .await
            .expect_empty();
        cluster
    }

    /// Waits until each group has three voters. Then the cluster survives the loss of a node.
    pub async fn wait_settled(&self) {
        for node in &self.nodes {
            eventually(SETTLE_TIMEOUT, "the partitions come to rest", async || {
                let report = node
                    .get("/cluster/v1/partitions")
                    .try_send()
                    .await
                    .ok()?
                    .expect(200)
                    .json();
                let voters = 3;
                is_settled(&report, self.nodes.len(), voters).then_some(())
            })
            .await;
        }
    }

    /// Returns the ingress address of the node at `index`.
    pub fn address(&self, index: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[index]).into()
    }

    /// Sends a GET to a node's ingress and returns the status and body. The status is 0 if there
    /// was no response.
    pub async fn get(&self, index: usize, path: &str) -> (u16, String) {
        match request(self.address(index), "GET", path).try_send().await {
            Ok(response) => (response.status, response.text()),
            Err(error) => (0, error.to_string()),
        }
    }

    /// Deploys the bundle in `directory` through the node at `index`, in the background.
    ///
    /// # Errors
    ///
    /// Returns the command's stderr if it fails.
    pub fn deploy(
        &self,
        index: usize,
        directory: &Path,
    ) -> impl Future<Output = Result<(), String>> + 'static {
        let mut command = self.nodes[index].client_command(&[
            "proxies",
            "deploy",
            &directory.display().to_string(),
        ]);
        let task = tokio::task::spawn_blocking(move || command.output().expect("run the command"));

        async move {
            let output = task.await.expect("no panic");
            if output.status.success() {
                Ok(())
            } else {
                Err(String::from_utf8_lossy(&output.stderr).into_owned())
            }
        }
    }

    /// Waits until every node gives this response.
    pub async fn wait_all_respond(&self, path: &str, expected: &(u16, String)) {
        for index in 0..self.nodes.len() {
            eventually(TIMEOUT, "every node has the same proxies", async || {
                (self.get(index, path).await == *expected).then_some(())
            })
            .await;
        }
    }
}

/// Writes a bundle with one proxy. `endpoint` holds the XML elements of its endpoint, and
/// `policies` holds pairs of name and XML.
pub fn write_proxy(directory: &Path, name: &str, endpoint: &str, policies: &[(&str, &str)]) {
    let bundle_root = directory.join("apiproxy");
    for part in ["proxies", "policies"] {
        std::fs::create_dir_all(bundle_root.join(part)).expect("make folders");
    }

    let connection =
        format!("<HTTPProxyConnection><BasePath>/{name}</BasePath></HTTPProxyConnection>");
    let endpoint = format!("<ProxyEndpoint name='default'>{connection}{endpoint}</ProxyEndpoint>");
    std::fs::write(bundle_root.join("proxies/default.xml"), endpoint).expect("write the endpoint");
    std::fs::write(
        bundle_root.join(format!("{name}.xml")),
        format!("<APIProxy name='{name}'/>"),
    )
    .expect("write the root");

    for (name, text) in policies {
        std::fs::write(bundle_root.join(format!("policies/{name}.xml")), text)
            .expect("write a policy");
    }
}
