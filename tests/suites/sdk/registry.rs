//! Published clients of other registries, unmodified, with the registry of a cluster.
//!
//! The Java and Go programs do what a service does: they register a service, its contract and
//! instances, send heartbeats, discover, watch and unregister. They repeat no request, and pass
//! against the original registry, too.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use callboard_registry_core::accounts::ROOT;
use callboard_tests::node::{Node, Setup};
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;
use serde_json::{Value, json};

use super::{Kit, SPOKEN_WITHIN, STARTED_WITHIN, class_path, cluster, program, python_of};

/// A Python environment with `tests/sdk/registry/python/requirements.txt` installed.
pub const PYTHON: &str = "CALLBOARD_SDK_REGISTRY_VENV";
/// The program that `tests/sdk/registry/go` makes.
const GO: &str = "CALLBOARD_SDK_REGISTRY_GO";
/// A directory with the classes of `tests/sdk/registry/java` and, in `lib`, everything they need.
const JAVA: &str = "CALLBOARD_SDK_REGISTRY_JAVA";

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The cluster adds replicas one after another.
const SETTLED_WITHIN: Duration = Duration::from_secs(90);

/// After these lines, the programs open their watch and then pause for three seconds.
const JAVA_WATCHES: &str = "an unchanged revision answers 304";
const GO_WATCHES: &str = "batch find answers";

const CONTRACT: &str = r#"
swagger: "2.0"
info: {title: swagger definition for com.shop.EchoController, version: 1.0.0}
basePath: /
paths:
  /echo/{text}:
    get:
      operationId: echo
      parameters: [{name: text, in: path, required: true, type: string}]
      responses: {"200": {description: the same text, schema: {type: string}}}
"#;

fn java(registry: SocketAddr) -> Command {
    let mut command = Command::new("java");
    command
        .arg("-cp")
        .arg(class_path(JAVA, "org.apache.servicecomb"))
        .arg("RegistryWalk");
    command.env("REGISTRY", format!("http://{registry}"));
    command
}

fn go(registry: SocketAddr) -> Command {
    let mut command = Command::new(program(
        GO,
        "the Go package github.com/go-chassis/sc-client",
    ));
    command.env("REGISTRY", format!("http://{registry}"));
    command
}

/// Waits until a program has successfully done all its steps.
pub async fn ends_with(program: &mut Process, last: &str) {
    let status = program.wait_exit(SPOKEN_WITHIN).await;
    println!("{}", program.log());
    assert!(
        status.success() && program.log().contains(last),
        "the client ended with {status}"
    );
}

/// The port of a node that serves only the registry. The node has chosen it, and has registered
/// itself there.
async fn port(node: &Node, name: &str) -> SocketAddr {
    eventually(SETTLED_WITHIN, "the node is in the registry", async || {
        let response = node
            .get("/v4/default/registry/health")
            .try_send()
            .await
            .ok()?
            .json();
        let own = response["instances"]
            .as_array()?
            .iter()
            .find(|instance| instance["hostName"] == name)?;
        own["endpoints"][0]
            .as_str()?
            .strip_prefix("rest://")?
            .trim_end_matches('/')
            .parse()
            .ok()
    })
    .await
}

/// The registry port of a node that all tests share.
async fn shared(at: usize) -> SocketAddr {
    port(cluster().await.node(at), &format!("storage-{at}")).await
}

/// Runs the whole program without a fault.
async fn lives(mut program: Command) {
    let home = tempfile::tempdir().expect("make a folder");
    ends_with(
        &mut Process::start(&mut program, &home.path().join("log")),
        "unregistered",
    )
    .await;
}

/// Starts a program, and waits until it has printed this line.
async fn begun(mut program: Command, log: &Path, line: &str) -> Process {
    let mut life = Process::start(&mut program, log);
    eventually(STARTED_WITHIN, line, async || {
        assert!(life.is_running(), "the client has ended: {}", life.log());
        life.log().contains(line).then_some(())
    })
    .await;
    life
}

#[tokio::test]
#[ignore = "needs Java packages: run by `make sdk`"]
async fn a_service_lives_in_the_registry_with_the_java_client_of_servicecomb() {
    lives(java(shared(0).await)).await;
}

#[tokio::test]
#[ignore = "needs Go packages: run by `make sdk`"]
async fn a_service_lives_in_the_registry_with_the_go_client_of_chassis() {
    lives(go(shared(1).await)).await;
}

#[tokio::test]
#[ignore = "needs Java and Go packages: run by `make sdk`"]
async fn services_stay_registered_when_the_leader_of_the_registry_is_killed() {
    let mut nodes = three_nodes().await;
    let leader = eventually(
        SETTLED_WITHIN,
        "the registry is where it belongs",
        async || {
            let registry = registry(&nodes[0]).await?;
            is_settled(&registry).then(|| registry["leader"]["name"].clone())
        },
    )
    .await;
    let killed = nodes
        .iter()
        .position(|node| leader == node.app_id())
        .expect("the leader is one of the nodes");
    let [one, other] = [(killed + 1) % 3, (killed + 2) % 3];
    let ports = [
        port(&nodes[one], nodes[one].app_id()).await,
        port(&nodes[other], nodes[other].app_id()).await,
    ];

    let home = tempfile::tempdir().expect("make a folder");
    let in_java = begun(java(ports[0]), &home.path().join("java"), JAVA_WATCHES).await;
    let in_go = begun(go(ports[1]), &home.path().join("go"), GO_WATCHES).await;
    nodes[killed].kill();
    // This one sends its first write while there is no leader.
    let late = Process::start(&mut go(ports[0]), &home.path().join("late"));
    for mut life in [in_java, in_go, late] {
        ends_with(&mut life, "unregistered").await;
    }
    let successor =
        registry(&nodes[one]).await.expect("the node answers")["leader"]["name"].clone();
    assert!(
        successor.is_string() && successor != leader,
        "{successor} leads after {leader}"
    );
}

/// Three nodes of a separate cluster. Each has the name of its app.
async fn three_nodes() -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for name in ["registry-0", "registry-1", "registry-2"] {
        let setup = Setup::new(name)
            .listen_on(LOOPBACK)
            .args(&["--role=storage", "--registry-port=0"]);
        let join = nodes
            .first()
            .map(|first| format!("--join={}", first.peer()));
        let setup = join
            .into_iter()
            .fold(setup, Setup::arg)
            .arg(format!("--node-name={name}"));
        nodes.push(setup.start().await);
    }
    nodes
}

/// The Raft group of the registry, as a node sees it.
async fn registry(node: &Node) -> Option<Value> {
    let response = node.get("/cluster/v1/partitions").try_send().await.ok()?;
    Some(response.expect(200).json()["registry"].take())
}

/// Whether all three nodes vote and the leader is at its planned place.
fn is_settled(registry: &Value) -> bool {
    let replicas = registry["replicas"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let voters = replicas
        .iter()
        .filter(|replica| replica["seat"] == "voter")
        .count();
    let preferred = replicas.first().map(|replica| &replica["id"]);
    voters == 3
        && registry["version"] == registry["settled"]
        && Some(&registry["leader"]["id"]) == preferred
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk`"]
async fn the_package_of_alibaba_cloud_reads_the_detail_of_a_service() {
    let node = cluster().await.node(2);
    let services = "/v4/default/registry/microservices";
    let service = json!({"service": {"appId": "shop", "serviceName": "echo", "version": "1.0.0", "schemas": ["echo"]}});
    let registered = node
        .post(services)
        .json(&service)
        .send()
        .await
        .expect(200)
        .json();
    let id = registered["serviceId"].as_str().expect("an id");
    let contract = json!({"schema": CONTRACT, "summary": "any"});
    node.put(&format!("{services}/{id}/schemas/echo"))
        .json(&contract)
        .send()
        .await
        .expect(200);
    reads(&["service_detail.py", "shop", "echo"]).await;
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk`"]
async fn the_package_of_alibaba_cloud_signs_with_the_access_key_of_an_account() {
    let password = "Root_pwd_1";
    let setup = Setup::new("keys")
        .arg("--registry-accounts")
        .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", password);
    let node = setup.ready().await;
    let login = node
        .post("/v4/token")
        .json(&json!({"name": "root", "password": password}))
        .send()
        .await;
    let token = format!(
        "Bearer {}",
        login.expect(200).json()["token"].as_str().expect("a token")
    );
    let key = node
        .post(&format!("/v4/accounts/{ROOT}/access-keys"))
        .header("authorization", &token)
        .send()
        .await
        .expect(200)
        .json();
    let home = tempfile::tempdir().expect("make a folder");
    let mut command = Command::new(python_of(PYTHON, "alibabacloud_sae20190506"));
    command
        .arg("-B")
        .arg(Kit::source("registry/python", "access_keys.py"))
        .arg(node.http().to_string());
    command
        .args(["accessKeyId", "accessKeySecret"].map(|field| key[field].as_str().expect("a text")));
    ends_with(
        &mut Process::start(&mut command, &home.path().join("log")),
        "the client is content",
    )
    .await;
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk`"]
async fn the_package_of_huawei_cloud_lists_the_engine() {
    reads(&["engines.py"]).await;
}

/// Runs a Python program with these arguments, for the HTTP port and for the registry port of the
/// third node.
async fn reads(words: &[&str]) {
    let home = tempfile::tempdir().expect("make a folder");
    let addresses = [cluster().await.node(2).http(), shared(2).await];
    let mut readers = addresses.map(|address| {
        let mut command = Command::new(python_of(
            PYTHON,
            "alibabacloud_sae20190506 or huaweicloudsdkcse",
        ));
        command
            .arg(Kit::source("registry/python", words[0]))
            .arg(address.to_string())
            .args(&words[1..]);
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        Process::start(&mut command, &home.path().join(address.port().to_string()))
    });
    for reader in &mut readers {
        ends_with(reader, "the client is content").await;
    }
}
