//! Secrets, configuration, locks and jobs with published packages.

use callboard_tests::node::Setup;
use callboard_tests::ports;

use super::{GO, JAVA, Kit, SPOKEN_WITHIN, class_path, node, program, python};

pub const COMPONENTS: &str = "\
kind: Component
metadata: {name: secrets}
spec: {type: secretstores.local.env, version: v1}
---
kind: Component
metadata: {name: settings}
spec: {type: configuration.redis, version: v1}
---
kind: Component
metadata: {name: locks}
spec: {type: lock.redis, version: v1}
";

/// A program that uses them and then ends: its command, and the flags of its node.
pub fn program_of(kit: Kit) -> (Vec<String>, Vec<String>) {
    let words: &[&str] = match kit {
        Kit::Python => &[&python(), &Kit::source("python", "blocks.py")],
        Kit::Js => &[node(), &Kit::source("js", "blocks.js")],
        Kit::Go => &[
            &program(GO, "the Go package github.com/dapr/go-sdk"),
            "blocks",
        ],
        Kit::Java => &[
            "java",
            "-cp",
            &class_path(JAVA, "io.dapr"),
            "callboard.Blocks",
        ],
        Kit::PythonGrpc | Kit::JsGrpc | Kit::Rust | Kit::Curl => {
            panic!("there is no such program for {kit:?}")
        }
    };
    let port = || format!("--app-port={}", ports::free());
    let flags = match kit {
        Kit::Python | Kit::Go => vec![port(), "--app-protocol=grpc".to_owned()],
        Kit::Java => vec![port()],
        Kit::PythonGrpc | Kit::Js | Kit::JsGrpc | Kit::Rust | Kit::Curl => Vec::new(),
    };
    (words.iter().map(|word| (*word).to_owned()).collect(), flags)
}

async fn works(kit: Kit) {
    let (command, flags) = program_of(kit);
    let command: Vec<_> = command.iter().map(String::as_str).collect();
    let setup = Setup::default()
        .resource("components.yaml", COMPONENTS)
        .env("HOBBIT", "frodo");
    let setup = flags.into_iter().fold(setup, Setup::arg);
    let setup = kit
        .environment()
        .into_iter()
        .fold(setup, |setup, (name, value)| setup.env(name, value));
    let mut node = setup.command(&command).start().await;
    // The node ends with the status of its app.
    let status = node.wait_exit(SPOKEN_WITHIN).await;
    assert!(
        status.success() && node.log().contains("all of them work"),
        "{}",
        node.log()
    );
}

#[tokio::test]
#[ignore = "needs the Python package: make sdk"]
async fn a_python_app_uses_secrets_configuration_locks_and_jobs() {
    works(Kit::Python).await;
}

#[tokio::test]
#[ignore = "needs the Node.js package: make sdk"]
async fn a_js_app_uses_secrets_configuration_and_locks() {
    works(Kit::Js).await;
}

#[tokio::test]
#[ignore = "needs the Go package: make sdk"]
async fn a_go_app_uses_secrets_configuration_locks_and_jobs() {
    works(Kit::Go).await;
}

#[tokio::test]
#[ignore = "needs the Java packages: make sdk"]
async fn a_java_app_uses_secrets_configuration_locks_and_jobs() {
    works(Kit::Java).await;
}
