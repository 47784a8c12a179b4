//! Published SDK packages, unmodified, through `callboard run -- ...`: every host with every
//! client.
//!
//! All tests use one cluster: three nodes hold the data, and each host has a node of its own beside
//! them, as the sidecar of its app. The hosts have the same actor with the same methods, so each
//! client works with each host, and each pair uses a namespace of its own. `make sdk` runs the
//! hosts and clients of one package with each other ([`own`]), half of the clients through another
//! node than the host's. `make sdk-all` also runs all other pairs ([`mixed`]), always through
//! another node. Clients of other registries use the same nodes ([`registry`]). Both commands
//! install the packages and name their directories in the environment. Otherwise the tests are
//! ignored, because `cargo test` must not depend on other toolchains. When they are asked for, a
//! missing toolchain is a failure that names it.

mod blocks;
mod console;
mod deadlocks;
mod docs;
mod events;
mod examples;
mod frameworks;
mod ingress;
mod kubernetes;
mod mail;
mod moving;
mod nacos;
mod oauth;
mod openapi;
mod orphans;
mod projects;
mod registry;
mod rehearsal;
mod survival;
mod tutorials;
mod workflows;

use std::env;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use callboard_tests::cluster::Cluster;
use callboard_tests::docs::root;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;
use serde_json::json;
use tokio::sync::OnceCell;

/// The directory of a Python environment with `tests/sdk/python/requirements.txt` installed.
const PYTHON: &str = "CALLBOARD_SDK_VENV";
/// The directory `node_modules` with `tests/sdk/js/package-lock.json` installed.
const NODE: &str = "CALLBOARD_SDK_NODE_MODULES";
/// The program that `tests/sdk/go` makes.
const GO: &str = "CALLBOARD_SDK_GO";
/// The program that `tests/sdk/rust` makes.
const RUST: &str = "CALLBOARD_SDK_RUST";
/// A directory with the classes of `tests/sdk/java` and, in `lib`, everything they need.
const JAVA: &str = "CALLBOARD_SDK_JAVA";
/// The same for `tests/sdk/java-workflows`.
const JAVA_WORKFLOWS: &str = "CALLBOARD_SDK_JAVA_WORKFLOWS";

/// Starting an interpreter and its packages on a busy machine.
const STARTED_WITHIN: Duration = Duration::from_secs(60);
/// The longest time of a client's whole run.
const SPOKEN_WITHIN: Duration = Duration::from_secs(180);

const APP: &str = "shire";
const GUEST: &str = "bree";

/// The package of an actor host or a client, and its protocol to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kit {
    Python,
    /// Hosts actors over a stream; its client speaks gRPC.
    PythonGrpc,
    Js,
    /// A client over gRPC; there is no host of this kind.
    JsGrpc,
    Go,
    Rust,
    Java,
    /// An HTTP client and a shell; there is no host of this kind.
    Curl,
}

impl Kit {
    /// The name of a host, as clients know it.
    fn name(self) -> &'static str {
        match self {
            Kit::Python => "python",
            Kit::PythonGrpc => "stream",
            Kit::Js | Kit::JsGrpc => "js",
            Kit::Go => "go",
            Kit::Rust => "rust",
            Kit::Java => "java",
            Kit::Curl => "curl",
        }
    }

    fn source(directory: &str, file: &str) -> String {
        root()
            .join("tests/sdk")
            .join(directory)
            .join(file)
            .display()
            .to_string()
    }

    /// The environment that its programs need.
    fn environment(self) -> Vec<(&'static str, String)> {
        match self {
            Kit::Python => vec![("PYTHONDONTWRITEBYTECODE", "1".to_owned())],
            Kit::PythonGrpc => vec![
                ("PYTHONDONTWRITEBYTECODE", "1".to_owned()),
                ("DAPR_API_METHOD_INVOCATION_PROTOCOL", "grpc".to_owned()),
            ],
            Kit::Js | Kit::JsGrpc => {
                vec![(
                    "NODE_PATH",
                    directory(NODE, "the Node.js package @dapr/dapr")
                        .display()
                        .to_string(),
                )]
            }
            Kit::Go | Kit::Rust | Kit::Java | Kit::Curl => Vec::new(),
        }
    }

    /// The command of its host.
    fn host(self, port: u16) -> Vec<String> {
        let port = port.to_string();
        let words: &[&str] = match self {
            Kit::Python => &[
                &python(),
                "-m",
                "uvicorn",
                "--app-dir",
                &Self::source("python", ""),
                "--port",
                &port,
                "host:app",
            ],
            Kit::PythonGrpc => &[&python(), &Self::source("python", "stream.py")],
            Kit::Js => &[node(), &Self::source("js", "host.js")],
            Kit::Go => &[
                &program(GO, "the Go package github.com/dapr/go-sdk"),
                "host",
                &port,
            ],
            Kit::Rust => &[&program(RUST, "the Rust package dapr"), "host", &port],
            Kit::Java => &[
                "java",
                "-cp",
                &class_path(JAVA, "io.dapr"),
                "callboard.Host",
                &port,
            ],
            Kit::JsGrpc | Kit::Curl => panic!("there is no host of {self:?}"),
        };
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    /// The client's command. Its arguments name the app, the kit of that app, and the node that the
    /// client uses.
    fn client(self, host: Kit, caller: &str) -> Command {
        let about = [APP, host.name(), caller];
        let words: &[&str] = match self {
            Kit::Python | Kit::PythonGrpc => &[&python(), &Self::source("python", "client.py")],
            Kit::Js | Kit::JsGrpc => &[node(), &Self::source("js", "client.js")],
            Kit::Go => &[
                &program(GO, "the Go package github.com/dapr/go-sdk"),
                "client",
            ],
            Kit::Rust => &[&program(RUST, "the Rust package dapr"), "client"],
            Kit::Java => &[
                "java",
                "-cp",
                &class_path(JAVA, "io.dapr"),
                "callboard.Client",
            ],
            Kit::Curl => {
                runs("curl", "curl");
                &["bash", &Self::source("curl", "client.sh")]
            }
        };
        let mut command = Command::new(words[0]);
        command
            .args(&words[1..])
            .args(about)
            .envs(self.environment());
        match self {
            Kit::Python | Kit::Js => command.arg("http"),
            Kit::PythonGrpc | Kit::JsGrpc => command.arg("grpc"),
            Kit::Go | Kit::Rust | Kit::Java | Kit::Curl => &mut command,
        };
        command
    }
}

fn python() -> String {
    python_of(PYTHON, "dapr")
}

fn python_of(variable: &str, package: &str) -> String {
    let python = directory(
        variable,
        &format!("a Python environment with the package {package}"),
    )
    .join("bin/python");
    assert!(python.is_file(), "Python is missing: {}", python.display());
    python.display().to_string()
}

fn node() -> &'static str {
    runs("node", "Node.js");
    "node"
}

fn class_path(variable: &str, packages: &str) -> String {
    runs("java", "Java");
    let folder = directory(variable, &format!("the Java packages {packages}"));
    format!(
        "{}:{}",
        folder.join("classes").display(),
        folder.join("lib/*").display()
    )
}

fn program(variable: &str, what: &str) -> String {
    let named = env::var(variable).unwrap_or_default();
    let found = PathBuf::from(&named).is_file();
    assert!(
        found,
        "{what} is missing: {variable} names no program. `make sdk` makes it and runs these tests"
    );
    named
}

fn directory(variable: &str, what: &str) -> PathBuf {
    let Some(named) = env::var_os(variable) else {
        panic!(
            "{what} is missing: {variable} names no folder. `make sdk` installs it and runs \
             these tests"
        );
    };
    let path = PathBuf::from(named);
    assert!(
        path.is_dir(),
        "{what} is missing: {variable} names {}, which is not there",
        path.display()
    );
    path
}

fn runs(program: &str, name: &str) {
    let found = Command::new(program).arg("--version").output();
    assert!(
        found.is_ok_and(|found| found.status.success()),
        "{name} is missing: `{program}` does not run"
    );
}

/// The nodes that hold the data. Each has a port for registry clients ([`registry::port`]).
async fn cluster() -> &'static Cluster {
    static CLUSTER: OnceCell<Cluster> = OnceCell::const_new();
    let start = async || {
        let names = [
            "--node-name=storage-0",
            "--node-name=storage-1",
            "--node-name=storage-2",
        ];
        let flags = names.map(|name| ["--role=storage", "--registry-port=0", name]);
        Cluster::from_members(&flags.each_ref().map(|flags| (flags.as_slice(), json!({})))).await
    };
    CLUSTER.get_or_init(start).await
}

/// A node that joins the cluster and holds no data.
async fn joining(app_id: &str, namespace: &str) -> Setup {
    let join = format!("--join={}", cluster().await.node(0).peer());
    Setup::new(app_id)
        .args(&["--role=gateway", &join])
        .env("NAMESPACE", namespace)
}

/// Starts a node that starts its app. Waits until the app hosts its actors.
async fn start(host: Kit, namespace: &str) -> Node {
    let port = ports::free();
    let setup = joining(APP, namespace)
        .await
        .app_at(([127, 0, 0, 1], port).into());
    let setup = if host == Kit::PythonGrpc {
        setup.arg("--app-protocol=grpc")
    } else {
        setup
    };
    let setup = host
        .environment()
        .into_iter()
        .fold(setup, |setup, (name, value)| setup.env(name, value));
    let command = host.host(port);
    let mut node = setup
        .command(&command.iter().map(String::as_str).collect::<Vec<_>>())
        .start()
        .await;
    hosts_hobbits(&mut node).await;
    node
}

/// Waits until the node knows the actor type of the host.
async fn hosts_hobbits(node: &mut Node) {
    eventually(STARTED_WITHIN, "the host's actors are listed", async || {
        assert!(node.is_running(), "the node has ended: {}", node.log());
        let listed = node.metadata().await["actorRuntime"]["activeActors"].clone();
        listed
            .as_array()
            .is_some_and(|types| types.iter().any(|one| one["type"] == "Hobbit"))
            .then_some(())
    })
    .await;
}

/// Runs a client beside the node, and prints its output.
async fn converse(node: &Node, mut command: Command) {
    let log = node.setup().home().join("client");
    command
        .env("DAPR_HTTP_PORT", node.http().port().to_string())
        .env("DAPR_GRPC_PORT", node.grpc().port().to_string());
    let mut client = Process::start(&mut command, &log);
    let status = client.wait_exit(SPOKEN_WITHIN).await;
    println!("{}", client.log());
    assert!(
        status.success(),
        "the client ended with {status}\n{}",
        node.log()
    );
    assert!(client.log().contains("the client is content"));
    assert!(!node.log().contains("panicked"));
}

/// The client uses the host's own node.
async fn serves(host: Kit, client: Kit) {
    let node = start(host, &format!("{host:?}-{client:?}")).await;
    converse(&node, client.client(host, APP)).await;
    // The process of the JavaScript package ends on a DELETE for an unknown actor. Here it must
    // continue to serve.
    lets_go(&node, host).await;
}

/// Before the node deletes an actor, the app ends its instance, as its package does that.
async fn lets_go(node: &Node, host: Kit) {
    let method = if host == Kit::Go { "Eaten" } else { "eaten" };
    // The Go package does not inform the actor, and creates another instance for the next call.
    let (event, before) = if host == Kit::Go {
        ("made", 1)
    } else {
        ("deactivate last", 0)
    };
    let seen = async || {
        let events = node
            .get(&format!("/v1.0/invoke/{APP}/method/events"))
            .send()
            .await
            .expect(200)
            .json();
        events
            .as_array()
            .expect("a list")
            .iter()
            .filter(|seen| **seen == event)
            .count()
    };
    node.call("Hobbit", "last", method).await.expect(200);
    let made = seen().await;
    assert!(made >= before, "{event}: {made} times");
    node.delete("/v1.0/actors/Hobbit/last")
        .send()
        .await
        .expect_empty();
    node.call("Hobbit", "last", method).await.expect(200);
    assert_eq!(seen().await, made + 1, "{event}");
}

/// The client uses another node of the cluster, which has no app.
async fn serves_from_afar(host: Kit, client: Kit) {
    let namespace = format!("{host:?}-{client:?}-afar");
    let node = start(host, &namespace).await;
    let guest = joining(GUEST, &namespace).await.ready().await;
    converse(&guest, client.client(host, GUEST)).await;
    lets_go(&node, host).await;
}

/// Host and client of one package.
mod own {
    use super::{Kit, serves, serves_from_afar};

    #[tokio::test]
    #[ignore = "needs Python packages: run by `make sdk`"]
    async fn a_python_host_and_client_of_the_published_package_work() {
        serves(Kit::Python, Kit::Python).await;
    }

    #[tokio::test]
    #[ignore = "needs Python packages: run by `make sdk`"]
    async fn a_python_host_over_a_stream_and_a_client_over_grpc_work() {
        serves_from_afar(Kit::PythonGrpc, Kit::PythonGrpc).await;
    }

    #[tokio::test]
    #[ignore = "needs Node.js packages: run by `make sdk`"]
    async fn a_js_host_and_client_of_the_published_package_work() {
        serves(Kit::Js, Kit::Js).await;
    }

    #[tokio::test]
    #[ignore = "needs Node.js packages: run by `make sdk`"]
    async fn a_js_client_over_grpc_works() {
        serves_from_afar(Kit::Js, Kit::JsGrpc).await;
    }

    #[tokio::test]
    #[ignore = "needs Go packages: run by `make sdk`"]
    async fn a_go_host_and_client_of_the_published_package_work() {
        serves_from_afar(Kit::Go, Kit::Go).await;
    }

    #[tokio::test]
    #[ignore = "needs Rust packages: run by `make sdk`"]
    async fn a_rust_host_and_client_of_the_published_package_work() {
        serves_from_afar(Kit::Rust, Kit::Rust).await;
    }

    #[tokio::test]
    #[ignore = "needs Java packages: run by `make sdk`"]
    async fn a_java_host_and_client_of_the_published_package_work() {
        serves(Kit::Java, Kit::Java).await;
    }
}

/// Which faults a host survives, and which state its actors still have.
mod lasting {
    use super::Kit;
    use super::survival::check_survival;

    #[tokio::test]
    #[ignore = "needs Python packages: run by `make sdk-all`"]
    async fn a_python_host_never_sees_stale_state() {
        check_survival(Kit::Python).await;
    }

    #[tokio::test]
    #[ignore = "needs Python packages: run by `make sdk-all`"]
    async fn a_python_host_over_a_stream_never_sees_stale_state() {
        check_survival(Kit::PythonGrpc).await;
    }

    #[tokio::test]
    #[ignore = "needs Node.js packages: run by `make sdk-all`"]
    async fn a_js_host_never_sees_stale_state() {
        check_survival(Kit::Js).await;
    }

    #[tokio::test]
    #[ignore = "needs Go packages: run by `make sdk-all`"]
    async fn a_go_host_never_sees_stale_state() {
        check_survival(Kit::Go).await;
    }

    #[tokio::test]
    #[ignore = "needs Rust packages: run by `make sdk-all`"]
    async fn a_rust_host_never_sees_stale_state() {
        check_survival(Kit::Rust).await;
    }

    #[tokio::test]
    #[ignore = "needs Java packages: run by `make sdk-all`"]
    async fn a_java_host_never_sees_stale_state() {
        check_survival(Kit::Java).await;
    }
}

/// A host of one package, and a client of another package at another node.
mod mixed {
    use super::{Kit, serves_from_afar};

    /// Each client runs with this host, one after the other, so that no other client uses the
    /// actors.
    async fn serves_all(host: Kit, clients: &[Kit]) {
        for client in clients {
            println!("== {host:?} host, {client:?} client");
            serves_from_afar(host, *client).await;
        }
    }

    #[tokio::test]
    #[ignore = "needs the packages of all: run by `make sdk-all`"]
    async fn a_python_host_serves_all_others() {
        serves_all(
            Kit::Python,
            &[
                Kit::Js,
                Kit::JsGrpc,
                Kit::Go,
                Kit::Rust,
                Kit::Java,
                Kit::Curl,
            ],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs the packages of all: run by `make sdk-all`"]
    async fn a_python_host_over_a_stream_serves_all_others() {
        serves_all(
            Kit::PythonGrpc,
            &[
                Kit::Python,
                Kit::Js,
                Kit::JsGrpc,
                Kit::Go,
                Kit::Rust,
                Kit::Java,
            ],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs the packages of all: run by `make sdk-all`"]
    async fn a_js_host_serves_all_others() {
        serves_all(
            Kit::Js,
            &[
                Kit::Python,
                Kit::PythonGrpc,
                Kit::Go,
                Kit::Rust,
                Kit::Java,
                Kit::Curl,
            ],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs the packages of all: run by `make sdk-all`"]
    async fn a_go_host_serves_all_others() {
        serves_all(
            Kit::Go,
            &[
                Kit::Python,
                Kit::PythonGrpc,
                Kit::Js,
                Kit::JsGrpc,
                Kit::Rust,
                Kit::Java,
            ],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs the packages of all: run by `make sdk-all`"]
    async fn a_rust_host_serves_all_others() {
        serves_all(
            Kit::Rust,
            &[
                Kit::Python,
                Kit::PythonGrpc,
                Kit::Js,
                Kit::JsGrpc,
                Kit::Go,
                Kit::Java,
            ],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs the packages of all: run by `make sdk-all`"]
    async fn a_java_host_serves_all_others() {
        serves_all(
            Kit::Java,
            &[
                Kit::Python,
                Kit::PythonGrpc,
                Kit::Js,
                Kit::JsGrpc,
                Kit::Go,
                Kit::Rust,
            ],
        )
        .await;
    }
}
