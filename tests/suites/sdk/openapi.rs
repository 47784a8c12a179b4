//! Published tools use the OpenAPI description that a node serves. Their scripts are in
//! `tests/sdk/openapi`.

use std::process::Command;
use std::time::Duration;

use callboard_tests::cluster::Cluster;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::ports;
use callboard_tests::process::Process;
use serde_json::json;

use crate::{Kit, python_of};

/// The directory of a Python environment with `tests/sdk/openapi/requirements.txt` installed.
const TOOLS: &str = "CALLBOARD_SDK_OPENAPI_VENV";
/// The limit of a script on a busy machine.
const ENDED_WITHIN: Duration = Duration::from_secs(600);
/// With such a token, the cluster API asks for the operator's token.
const APP_TOKEN: &str = "of-the-apps";

fn python() -> String {
    python_of(TOOLS, "schemathesis")
}

/// Runs a script in the node's directory, where the tools leave their files.
async fn succeeds(node: &Node, script: &str, args: &[&str]) {
    let home = node.setup().home();
    let mut command = Command::new(python());
    command
        .arg(Kit::source("openapi", script))
        .arg(format!("http://{}", node.http()))
        .args(args)
        .current_dir(home);
    let mut process = Process::start(&mut command, &home.join("script"));
    let status = process.wait_exit(ENDED_WITHIN).await;
    println!("{}", process.log());
    assert!(status.success(), "{script} ended with {status}");
    assert!(!node.log().contains("panicked"), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python packages: run by `make sdk-all`"]
async fn a_generated_client_reads_the_status_and_drains_a_node() {
    let cluster = Cluster::start(4, &["Cart"]).await;
    succeeds(cluster.node(0), "generated.py", &[]).await;
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk-all`"]
async fn schemathesis_finds_no_answer_outside_the_description() {
    let component = |name: &str, kind: &str| {
        document("Component", name, json!({ "type": kind, "version": "v1" }))
    };
    let ingress = ports::free().to_string();
    let node = Setup::new("shop")
        .app_at(([127, 0, 0, 1], ports::free()).into())
        .args(&[
            "--cluster=shop",
            "--role=storage",
            &format!("--ingress-port={ingress}"),
        ])
        .arg(format!("--console-port={}", ports::free()))
        .resource(
            "settings.yaml",
            &component("settings", "configuration.redis"),
        )
        .resource("events.yaml", &component("events", "pubsub.redis"))
        .env("DAPR_API_TOKEN", APP_TOKEN)
        .command(&[&python(), &Kit::source("openapi", "app.py")])
        .ready()
        .await;
    let deployed = node.run_command(&["proxies", "deploy", &Kit::source("console", "shop-api")]);
    assert!(
        deployed.status.success(),
        "{}",
        String::from_utf8_lossy(&deployed.stderr)
    );
    let token_file = node.data().join("operator-token").display().to_string();
    succeeds(&node, "fuzz.py", &[&ingress, APP_TOKEN, &token_file]).await;
}
