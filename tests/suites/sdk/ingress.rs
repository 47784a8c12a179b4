//! `apigeetool`, the public tool for Apigee, deploys proxies on the ingress of a cluster.

use std::process::{Command, Output};

use callboard_tests::app::App;
use callboard_tests::ingress::{IngressNode, bundles, hosts};
use callboard_tests::node::Node;
use serde_json::json;

use super::program;

/// The program `apigeetool` of the npm package with this name.
const TOOL: &str = "CALLBOARD_SDK_APIGEETOOL";

/// Runs the tool with the flags that name the node, in a directory.
async fn tool(node: &Node, words: &[&str]) -> Output {
    let mut command = Command::new(program(TOOL, "the Node.js package apigeetool"));
    command
        .args(words)
        .args(["-L", &format!("http://{}", node.http())]);
    command.args(["-o", "callboard", "-u", "anybody", "-p", "anything"]);
    let output = tokio::task::spawn_blocking(move || command.output())
        .await
        .expect("no panic");
    let output = output.expect("run apigeetool");
    println!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    output
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a Node.js package: run by `make sdk`"]
async fn apigeetool_deploys_lists_and_undeploys_a_proxy() {
    let server = App::plain().await;
    server.respond_with("/get", 200, "target");
    let environment =
        json!({ "hosts": hosts(&["target.example", "mirror.example"], server.address) });
    let edge = IngressNode::start(&environment, |setup| setup.arg("--role=storage")).await;

    let directory = |name: &str| bundles().join(name).display().to_string();
    let shared = tool(
        &edge.node,
        &[
            "deploySharedflow",
            "-e",
            "default",
            "-n",
            "mirror",
            "-d",
            &directory("mirror"),
        ],
    )
    .await;
    assert!(shared.status.success());
    let deployed = tool(
        &edge.node,
        &[
            "deployproxy",
            "-e",
            "default",
            "-n",
            "mirrored",
            "-d",
            &directory("mirrored"),
        ],
    )
    .await;
    assert!(deployed.status.success());
    callboard_tests::wait::eventually(super::STARTED_WITHIN, "the proxy is served", async || {
        (edge.get("/mirrored").try_send().await.ok()?.status == 200).then_some(())
    })
    .await;

    let listed = tool(&edge.node, &["listdeployments", "-n", "mirrored"]).await;
    assert!(
        listed.status.success() && String::from_utf8_lossy(&listed.stdout).contains("mirrored")
    );

    let directory = tempfile::tempdir().expect("make a folder");
    let zip = directory.path().join("mirrored.zip");
    let fetched = tool(
        &edge.node,
        &[
            "fetchproxy",
            "-n",
            "mirrored",
            "-r",
            "1",
            "-f",
            &zip.display().to_string(),
        ],
    )
    .await;
    assert!(fetched.status.success());
    let zip = std::fs::read(&zip).expect("the file that the tool has written");
    edge.node
        .post("/v1/o/callboard/apis?action=import&name=copy")
        .body(zip)
        .send()
        .await
        .expect(200);

    let undeployed = tool(&edge.node, &["undeploy", "-e", "default", "-n", "mirrored"]).await;
    assert!(undeployed.status.success());
    callboard_tests::wait::eventually(super::STARTED_WITHIN, "the proxy is gone", async || {
        (edge.get("/mirrored").try_send().await.ok()?.status == 404).then_some(())
    })
    .await;
}
