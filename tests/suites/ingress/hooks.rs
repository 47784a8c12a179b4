//! A proxy that only flow hooks guard never runs without them.

use std::path::Path;

use callboard_tests::http::request;
use callboard_tests::ingress::{IngressCluster, write_proxy};
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

const API: &str = "/v1/o/callboard";

#[tokio::test(flavor = "multi_thread")]
async fn hooks_outlast_a_restore_without_a_key_and_another_environment_file() {
    let directory = tempfile::TempDir::new().expect("make a folder");
    let path = |name: &str| directory.path().join(name);
    let old = IngressCluster::start(1, &[], ([127, 0, 0, 1], 1).into()).await;
    write_proxy(&path("shop"), "shop", "<RouteRule name='none'/>", &[]);
    write_flow(&path("guard"), "<VerifyAPIKey name='P'/>");
    write_flow(
        &path("mark"),
        "<AssignMessage name='P'><Set><Payload>marked</Payload></Set></AssignMessage>",
    );
    for name in ["shop", "guard", "mark"] {
        old.deploy(0, &path(name)).await.expect("a good bundle");
    }
    let hook = format!("{API}/e/default/flowhooks/PostProxyFlowHook");
    old.nodes[0]
        .put(&hook)
        .json(&json!({ "sharedFlow": "mark" }))
        .send()
        .await
        .expect(200);
    set_file(
        &old.nodes[0],
        "{apiKeys: [{key: k}], flowHooks: {PreProxyFlowHook: {sharedFlow: guard}}}",
    )
    .await;
    old.wait_all_respond("/shop", &(401, "marked".to_owned()))
        .await;
    old.wait_all_respond("/shop?apikey=k", &(200, "marked".to_owned()))
        .await;
    let backup = path("backup").display().to_string();
    let refused = old.nodes[0].run_command(&["backup", &backup]);
    let reason = String::from_utf8_lossy(&refused.stderr);
    assert!(reason.contains("give --key-file"), "{reason}");
    run(&old.nodes[0], &["backup", &backup, "--without-secrets"]);
    drop(old);

    let port = ports::free();
    let node = Setup::new("edge")
        .arg(format!("--ingress-port={port}"))
        .ready()
        .await;
    let responses = async |status: u16, text: &str| {
        eventually(
            TIMEOUT,
            &format!("the proxy answers {status} {text}"),
            async || {
                let response = request(([127, 0, 0, 1], port).into(), "GET", "/shop?apikey=k")
                    .send()
                    .await;
                (response.status == status && response.text() == text).then_some(())
            },
        )
        .await;
    };
    // The second restore finds a file and an organization that have no hooks.
    for command in [
        &["restore", &backup][..],
        &["restore", &backup, "--overwrite"],
    ] {
        run(&node, command);
        responses(401, "marked").await;
        let product = json!({ "name": format!("gold-{}", command.len()) });
        node.post(&format!("{API}/apiproducts"))
            .json(&product)
            .send()
            .await
            .expect(201);
        set_file(&node, "{}").await;
        responses(200, "marked").await;
        request(node.http(), "DELETE", &hook)
            .send()
            .await
            .expect(200);
        responses(200, "").await;
    }
}

async fn set_file(node: &Node, text: &str) {
    node.put("/cluster/v1/environment")
        .body(text.to_owned())
        .send()
        .await
        .expect_empty();
}

fn run(node: &Node, command: &[&str]) {
    let output = node.run_command(command);
    assert!(output.status.success(), "{output:?}");
}

/// Writes a shared flow that has the name of its directory, and runs the policy `P`.
fn write_flow(directory: &Path, policy: &str) {
    let flow = "<SharedFlow><Step><Name>P</Name></Step></SharedFlow>";
    for (file, text) in [
        ("sharedflows/default.xml", flow),
        ("policies/P.xml", policy),
    ] {
        let file = directory.join("sharedflowbundle").join(file);
        std::fs::create_dir_all(file.parent().expect("a folder")).expect("make folders");
        std::fs::write(file, text).expect("write a file");
    }
}
