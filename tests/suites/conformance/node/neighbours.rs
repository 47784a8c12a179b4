//! Nodes that start on one machine: they wait for their cluster, or find each other again after a
//! restart.

use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually};

async fn reaches_shop(till: &Node) {
    eventually(TIMEOUT, "an app of the other node is invoked", async || {
        let response = till.post("/v1.0/invoke/shop/method/buy").send().await;
        (response.status == 200).then_some(())
    })
    .await;
}

/// A node takes any free port when the user gives none. So two nodes that start in another order
/// may each get the port that the other one had.
#[tokio::test]
async fn two_nodes_that_come_back_with_each_others_ports_find_each_other() {
    let runtime = tempfile::tempdir().expect("a folder");
    let runtime = runtime.path().display().to_string();
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/buy", 200, "");
    let local = |name: &str| {
        Setup::new(name)
            .sharing_types()
            .arg("--standalone=false")
            .env("XDG_RUNTIME_DIR", &runtime)
    };
    let mut shop = local("shop").app(&app).ready().await;
    let mut till = local("till").ready().await;
    reaches_shop(&till).await;
    let ports = (shop.peer().port(), till.peer().port());
    shop.kill();
    till.kill();
    shop.reconfigure(|setup| setup.peer_port(ports.1));
    till.reconfigure(|setup| setup.peer_port(ports.0));
    till.restart().await;
    shop.restart_ready().await;
    reaches_shop(&till).await;
}

#[tokio::test]
async fn a_node_that_waits_for_its_cluster_says_so_and_can_be_stopped() {
    let mut node = Setup::default()
        .arg(format!("--join=127.0.0.1:{}", ports::free()))
        .spawn();
    let response = eventually(TIMEOUT, "callers are told", async || {
        node.get("/v1.0/healthz")
            .timeout(Duration::from_secs(2))
            .try_send()
            .await
            .ok()
    })
    .await;
    response.expect_error(503, "ERR_HEALTH_NOT_READY", "waits for other nodes");
    node.terminate();
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}
