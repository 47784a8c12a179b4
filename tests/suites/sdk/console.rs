//! Chromium goes through all pages of the console, in a cluster of three nodes under load.
//!
//! `tests/sdk/console/tour.js` drives the browser and checks the pages. This side has the
//! processes: the tour prints a line when it wants a node to start or to stop. The pictures of the
//! pages go into the directory that `CALLBOARD_PICTURES` names, or into a temporary one.

use std::env;
use std::process::{Command, Output};
use std::time::Duration;

use callboard_tests::events::subscribed;
use callboard_tests::node::{Node, Setup, binding, document};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::slots::Slot;
use callboard_tests::wait::eventually;
use serde_json::json;

use crate::{Kit, directory, node, runs};

/// The directory `node_modules` with `tests/sdk/console/package-lock.json` installed.
pub const PLAYWRIGHT: &str = "CALLBOARD_SDK_PLAYWRIGHT";
/// The limit of one part of the tour. Each of its steps has a shorter one.
const PART: Duration = Duration::from_secs(300);
/// An app id cannot have the slash of a closing tag.
const SCRIPT_APP: &str = "<script>alert(1)";
/// 30 letters. It names an app, its node, its topic and a Component.
const LONG: &str = "warehousemanagementcommandroom";
/// With such a token, the cluster asks for a login.
const APP_TOKEN: &str = "of-the-apps";

/// A node that starts one app of the shop.
fn setup(name: &str, role: &str, app: &str) -> Setup {
    let store = document(
        "Component",
        "settings",
        json!({ "type": "configuration.redis", "version": "v1" }),
    );
    Setup::new(app)
        .app_at(([127, 0, 0, 1], ports::free()).into())
        .args(&[
            "--cluster=shop",
            &format!("--node-name={name}"),
            &format!("--role={role}"),
        ])
        .arg(format!("--console-port={}", ports::free()))
        // The deadlock lasts until the tour has seen it and ends it, however slow the machine is.
        .arg("--deadlock-after=0s")
        .resource("settings.yaml", &store)
        .env("DAPR_API_TOKEN", APP_TOKEN)
        .command(&[node(), &Kit::source("console", "shop.js"), app])
}

fn printed(output: Output) -> String {
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn asks_for(tour: &mut Process, request: &str) {
    eventually(PART, request, async || {
        assert!(tour.is_running(), "the tour has ended early");
        tour.log().contains(request).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and a Node.js package: run by `make sdk`"]
async fn a_browser_sees_and_changes_a_cluster_under_load() {
    runs("chromium", "Chromium");
    let modules = directory(PLAYWRIGHT, "the Node.js package playwright-core");
    let _slot = Slot::for_cluster().await;
    let ingress = ports::free();
    let first = setup("node-1", "storage", "storefront")
        .arg(format!("--ingress-port={ingress}"))
        .arg("--ingress-route=/store=app:storefront")
        .ready()
        .await;
    let join = format!("--join={}", first.peer());
    let one_attempt = json!({
        "policies": { "retries": { "never": { "policy": "constant", "maxRetries": 0 } } },
        "targets": { "components": { "pubsub": { "inbound": { "retry": "never" } } } },
    });
    let orders = subscribed(setup("node-2", "storage", "orders"), "parcels", json!({})).resource(
        "retries.yaml",
        &document("Resiliency", "retries", one_attempt),
    );
    let (second, mut third) = tokio::join!(
        orders.arg(&join).ready(),
        setup("node-3", "storage", "payments").arg(&join).ready()
    );
    printed(first.run_command(&["proxies", "deploy", &Kit::source("console", "shop-api")]));

    let scratch = tempfile::tempdir().expect("make a folder");
    let cluster = json!({
        "apis": ([&first, &second, &third].map(|node| format!("http://{}", node.http()))),
        "ingress": format!("http://127.0.0.1:{ingress}"),
        "loginLinkOutput": printed(first.run_command(&["console"])),
        "tokens": { "app": APP_TOKEN, "operator": first.token("operator"), "reader": first.token("reader") },
        "pictures": env::var("CALLBOARD_PICTURES").unwrap_or_else(|_| scratch.path().display().to_string()),
    });
    let mut command = Command::new(node());
    command
        .arg(Kit::source("console", "tour.js"))
        .arg(cluster.to_string());
    command
        .env("NODE_PATH", modules)
        .env("TMPDIR", scratch.path());
    let mut tour = Process::start(&mut command, &first.setup().home().join("tour"));

    asks_for(&mut tour, "please kill node-3").await;
    third.kill();
    asks_for(&mut tour, "please start node-3").await;
    third.respawn();
    asks_for(&mut tour, "please start an app with a script tag as its id").await;
    let fourth = setup("node-4", "gateway", SCRIPT_APP).arg(&join).spawn();
    asks_for(&mut tour, "please start an app with long names").await;
    let fifth = subscribed(setup(LONG, "gateway", LONG), LONG, json!({}));
    let fifth = fifth
        .resource("sms.yaml", &binding(LONG, "twilio.sms", &[]))
        .arg(&join)
        .spawn();
    let status = tour.wait_exit(PART).await;
    println!("{}", tour.log());
    assert!(status.success(), "the tour ended with {status}");
    assert!(
        ![&first, &second, &third, &fourth, &fifth]
            .map(Node::log)
            .concat()
            .contains("panicked")
    );
}
