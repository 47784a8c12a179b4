//! Spring Cloud Alibaba, Dubbo and the clients of Nacos for Java, Node.js, Go and Rust,
//! unmodified. Only `make sdk-all` runs these tests.
//!
//! Each provider greets with a word from its configuration. Each consumer calls its provider again
//! and again, and prints the outcome when it changes.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::process::Process;
use callboard_tests::registry::RegistryCluster;
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use callboard_tests::{nacos, ports};
use tempfile::TempDir;

use super::frameworks::{methods, read_methods};
use super::registry::ends_with;
use super::{Kit, SPOKEN_WITHIN, class_path, directory, program};

const NODES: usize = 3;
const PASSWORD: &str = "Root_pwd_1";
/// The outcome of a call while the registry lists no provider.
const NO_PROVIDER: &str = "no provider";
/// A lease has 40 seconds, and a new leader gives it this time again.
const LONGER_THAN_A_LEASE: Duration = Duration::from_secs(50);
const SHORTER_THAN_A_LEASE: Duration = Duration::from_secs(15);

/// A directory of `tests/sdk/nacos`, with its main classes.
struct NacosFramework {
    /// Names a directory with the classes and, in `lib`, everything they need.
    variable: &'static str,
    provider: &'static str,
    consumer: &'static str,
}

const SPRING: NacosFramework = NacosFramework {
    variable: "CALLBOARD_SDK_NACOS_SPRING",
    provider: "provider.GreeterController",
    consumer: "consumer.Visitor",
};
const DUBBO: NacosFramework = NacosFramework {
    variable: "CALLBOARD_SDK_NACOS_DUBBO",
    provider: "shop.Provider",
    consumer: "shop.Consumer",
};

#[tokio::test]
#[ignore = "needs Java and Python packages: run by `make sdk-all`"]
async fn spring_cloud_services_work_while_each_node_is_killed_in_turn() {
    let mut scene = GreeterScene::start(SPRING).await;
    let ingress = request(
        (Ipv4Addr::LOCALHOST, scene.ingress_port).into(),
        "GET",
        "/inn/shop/greet/Merry",
    );
    assert_eq!(ingress.send().await.expect(200).text(), "hello Merry");
    let node = scene.cluster.node_mut(1);
    let invoked = node
        .get("/v1.0/invoke/greeter/method/shop/greet/Pippin")
        .send()
        .await;
    assert_eq!(invoked.expect(200).text(), "hello Pippin");
    // Neither the mappings nor springdoc name the parameter that takes the body.
    let expected = [
        "GET /shop/greet/{name}: String provider.GreeterController.greet(String name)",
        "POST /shop/tables/{table}: java.util.List provider.GreeterController.seat(int table, \
         provider.GreeterController$Guest arg1)",
    ];
    assert_eq!(methods(node, "greeter").await, expected);
    scene.survives_kills().await;
}

#[tokio::test]
#[ignore = "needs Java and Python packages: run by `make sdk-all`"]
async fn dubbo_services_work_while_each_node_is_killed_in_turn() {
    let mut scene = GreeterScene::start(DUBBO).await;
    // Dubbo publishes no names of parameters.
    let expected = [
        ": void shop.Greeter.clear(long[] arg0)",
        ": String shop.Greeter.greet(String arg0)",
        ": java.util.List<shop.Greeter.Guest> shop.Greeter.seat(int arg0, shop.Greeter.Guest arg1)",
    ];
    assert_eq!(
        read_methods(scene.cluster.node_mut(1), "shop.Greeter").await,
        expected
    );
    scene.survives_kills().await;
}

#[tokio::test]
#[ignore = "needs Java packages: run by `make sdk-all`"]
async fn versions_2_and_3_of_the_java_client_work_with_accounts() {
    for framework in [DUBBO, SPRING] {
        let (_node, port) = start_with_accounts().await;
        let mut walk =
            NacosProgram::start(&framework, &Kit::source("nacos", "NacosWalk.java"), &[port]);
        ends_with(&mut walk.process, "the client is content").await;
    }
}

#[tokio::test]
#[ignore = "needs Node.js packages: run by `make sdk-all`"]
async fn the_node_client_registers_finds_reads_and_gets_changes() {
    let modules = directory("CALLBOARD_SDK_NACOS_JS", "the Node.js package nacos");
    run_walk(
        Command::new("node")
            .arg(Kit::source("nacos", "js/walk.js"))
            .env("NODE_PATH", modules),
    )
    .await;
}

#[tokio::test]
#[ignore = "needs Go packages: run by `make sdk-all`"]
async fn the_go_client_registers_finds_reads_and_gets_changes() {
    let walk = program("CALLBOARD_SDK_NACOS_GO", "the Go client of Nacos");
    run_walk(&mut Command::new(walk)).await;
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk-all`"]
async fn the_rust_client_registers_finds_reads_and_gets_changes() {
    let python = program("CALLBOARD_SDK_NACOS_RUST", "the Rust client of Nacos");
    run_walk(Command::new(python).arg(Kit::source("nacos", "rust/walk.py"))).await;
}

/// Runs a client to its end, against a node of its own.
async fn run_walk(command: &mut Command) {
    let (_node, port) = start_with_accounts().await;
    let home = TempDir::new().expect("make a directory");
    command
        .current_dir(&home)
        .env("HOME", home.path())
        .env("NACOS", format!("127.0.0.1:{port}"))
        .env("PASSWORD", PASSWORD);

    let mut walk = Process::start(command, &home.path().join("log"));
    ends_with(&mut walk, "the client is content").await;
}

/// Starts a node, and returns it with its `--nacos-port`.
async fn start_with_accounts() -> (Node, u16) {
    let port = nacos::free_port();
    let setup = Setup::new("registry")
        .arg(format!("--nacos-port={port}"))
        .arg("--registry-accounts")
        .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", PASSWORD);
    (setup.ready().await, port)
}

/// A provider and a consumer that know the addresses of all nodes.
struct GreeterScene {
    consumer: NacosProgram,
    provider: NacosProgram,
    framework: NacosFramework,
    cluster: RegistryCluster,
    nacos_ports: [u16; NODES],
    /// Of the first node.
    ingress_port: u16,
}

impl GreeterScene {
    /// Waits for the first successful call.
    async fn start(framework: NacosFramework) -> Self {
        let nacos_ports = [(); NODES].map(|()| nacos::free_port());
        let ingress_port = ports::free();
        let ingress = [
            &format!("--ingress-port={ingress_port}"),
            "--ingress-route=/inn=service:greeter",
        ];
        let mut cluster = RegistryCluster::start_with(NODES, |at, setup| {
            let setup = setup.arg(format!("--nacos-port={}", nacos_ports[at]));
            if at == 0 { setup.args(&ingress) } else { setup }
        })
        .await;
        set_greeting(cluster.node_mut(0), "hello").await;
        let provider = NacosProgram::start(&framework, framework.provider, &nacos_ports);
        let consumer = NacosProgram::start(&framework, framework.consumer, &nacos_ports);
        let mut scene = Self {
            consumer,
            provider,
            framework,
            cluster,
            nacos_ports,
            ingress_port,
        };
        scene.greets_with("hello").await;
        scene
    }

    /// Clients choose their nodes at random. So each node is killed once, and the last one stays
    /// down.
    async fn survives_kills(mut self) {
        let before = self.consumer.outcomes().len();
        set_greeting(self.cluster.node_mut(0), "welcome").await;
        self.greets_with("welcome").await;
        for (killed, greeting) in ["morning", "evening", "night"].into_iter().enumerate() {
            if let Some(former) = killed.checked_sub(1) {
                self.cluster.node_mut(former).restart_ready().await;
                self.cluster.wait_settled().await;
            }
            self.cluster.node_mut(killed).kill();
            set_greeting(self.cluster.node_mut((killed + 1) % NODES), greeting).await;
            self.greets_with(greeting).await;
        }
        let without_failure = "welcome Sam, morning Sam, evening Sam, night Sam".to_owned();
        let history = async || self.consumer.outcomes()[before..].join(", ");
        stays(
            LONGER_THAN_A_LEASE,
            "the history of the calls",
            without_failure,
            history,
        )
        .await;

        self.provider.process.kill();
        eventually(SHORTER_THAN_A_LEASE, "the provider vanishes", async || {
            self.consumer.sees(NO_PROVIDER)
        })
        .await;
        self.provider =
            NacosProgram::start(&self.framework, self.framework.provider, &self.nacos_ports);
        self.greets_with("night").await;
    }

    async fn greets_with(&mut self, greeting: &str) {
        let outcome = format!("{greeting} Sam");
        eventually(SPOKEN_WITHIN, &outcome, async || {
            assert!(
                self.provider.process.is_running() && self.consumer.process.is_running(),
                "a program has ended"
            );
            self.consumer.sees(&outcome)
        })
        .await;
    }
}

/// Repeats the command while the registry elects a leader.
async fn set_greeting(node: &Node, greeting: &str) {
    let command = [
        "config",
        "set",
        "greeter.properties",
        &format!("greeting={greeting}"),
        "--kie",
    ];
    eventually(TIMEOUT, "the greeting is set", async || {
        node.run_command(&command).status.success().then_some(())
    })
    .await;
}

/// A Java program with a home directory of its own, where the clients keep their logs and caches.
struct NacosProgram {
    process: Process,
    _home: TempDir,
}

impl NacosProgram {
    fn start(framework: &NacosFramework, main: &str, nacos_ports: &[u16]) -> Self {
        let home = TempDir::new().expect("make a folder");
        let addresses: Vec<_> = nacos_ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let mut command = Command::new("java");
        command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        command.args(
            ["user.home", "java.io.tmpdir"]
                .map(|name| format!("-D{name}={}", home.path().display())),
        );
        command.args([
            "-cp",
            &class_path(framework.variable, "com.alibaba.nacos"),
            main,
        ]);
        command
            .env("NACOS", addresses.join(","))
            .env("PASSWORD", PASSWORD)
            .env("PORT", ports::free().to_string());
        Self {
            process: Process::start(&mut command, &home.path().join("log")),
            _home: home,
        }
    }

    /// `Some` if the last call had this outcome.
    fn sees(&self, outcome: &str) -> Option<()> {
        (self.outcomes().last()? == outcome).then_some(())
    }

    fn outcomes(&self) -> Vec<String> {
        self.process
            .log()
            .lines()
            .filter_map(|line| line.strip_prefix("outcome: "))
            .map(str::to_owned)
            .collect()
    }
}
