//! Nodes with a directory of their own beside nodes that share a store.

use callboard_tests::node::{Node, Setup};
use callboard_tests::together::expect_ready_and_reachable;
use callboard_tests::wait::{TIMEOUT, eventually};

use crate::service::{Service, assert_seeded_data, role, wait_until_reachable};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_its_own_directory_replicates_the_shared_store_only_on_request() {
    let home = tempfile::tempdir().expect("a folder");
    let cart = Service::start(home.path(), "cart").await;
    let own = |name: &str| format!("--data-dir={}", home.path().join(name).display());
    let shop = Service::start_with(home.path(), "shop", |setup| setup.arg(own("shop"))).await;
    wait_until_reachable(cart.node.http(), "shop").await;
    wait_until_reachable(shop.node.http(), "cart").await;
    assert_eq!(role(&shop.node).await, "gateway");
    let till = Service::start_with(home.path(), "till", |setup| {
        setup.arg(own("till")).arg("--role=storage")
    })
    .await;
    wait_until_reachable(till.node.http(), "shop").await;
    eventually(
        TIMEOUT,
        "each partition has a copy at the node that was told to hold one",
        async || {
            let response = cart
                .node
                .get("/cluster/v1/partitions")
                .send()
                .await
                .expect(200)
                .json();
            let rows = response["partitions"].as_array().expect("partitions");
            let holds = |row: &serde_json::Value| {
                row["replicas"]
                    .as_array()
                    .is_some_and(|all| all.iter().any(|replica| replica["name"] == "till"))
            };
            rows.iter().all(holds).then_some(())
        },
    )
    .await;
    assert_eq!(role(&shop.node).await, "gateway");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_outside_the_shared_store_stays_there_and_the_log_says_how_to_import_it() {
    let home = tempfile::tempdir().expect("a folder");
    let mut shop =
        Service::start_with(home.path(), "shop", |setup| setup.arg("--node-name=shop")).await;
    shop.seed_data().await;
    shop.stop().await;
    let cart = Service::start(home.path(), "cart").await;
    let advises_import =
        |line: &str| line.contains("callboard import") && line.contains("callboard/default/shop");
    eventually(TIMEOUT, "the log names the directory", async || {
        cart.node.log().lines().any(advises_import).then_some(())
    })
    .await;
    drop(cart);
    shop.node.restart_ready().await;
    assert_seeded_data(shop.node.http(), &["shop"], &[&shop.app]).await;
}

/// Each node has its own directory. No directory is mistaken for the rest of a cluster that has
/// ended.
#[tokio::test(flavor = "multi_thread")]
async fn named_nodes_that_start_at_the_same_time_form_one_cluster_on_a_quiet_machine() {
    let home = tempfile::tempdir().expect("a folder");
    let named = |name: &str, setup: Setup| setup.arg(format!("--node-name={name}"));
    let mut services = Service::spawn_together(home.path(), &["cart", "shop", "till"], named).await;
    let nodes = services
        .iter_mut()
        .map(|service| &mut service.node)
        .collect();
    // The first node makes the cluster, and the others join as soon as it has opened the store.
    expect_ready_and_reachable(nodes, "joined the cluster").await;
}

/// A user who gives `--advertise` to one of the services, and leaves it out again later, finds all
/// data each time.
#[tokio::test(flavor = "multi_thread")]
async fn adding_and_removing_the_advertise_flag_keeps_the_data() {
    let home = tempfile::tempdir().expect("a folder");
    let advertises = |setup: Setup| setup.arg("--advertise=127.0.0.1");
    let mut cart = Service::start(home.path(), "cart").await;
    cart.seed_data().await;
    let mut shop = Service::start_with(home.path(), "shop", advertises).await;
    shop.seed_data().await;
    cart.stop().await;
    assert_seeded_data(shop.node.http(), &["cart", "shop"], &[&shop.app]).await;
    shop.stop().await;
    shop.node.restart_ready().await;
    assert_seeded_data(shop.node.http(), &["cart", "shop"], &[&shop.app]).await;
    cart.node.restart_ready().await;
    wait_until_reachable(cart.node.http(), "shop").await;
    shop.stop().await;
    assert_seeded_data(cart.node.http(), &["cart", "shop"], &[&cart.app]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_a_node_name_keeps_the_data_and_adding_join_is_refused_with_the_way_on() {
    let home = tempfile::tempdir().expect("a folder");
    let mut shop = Service::start(home.path(), "shop").await;
    shop.seed_data().await;
    shop.stop().await;
    shop.node.reconfigure(|setup| setup.arg("--node-name=blue"));
    shop.node.restart_ready().await;
    assert_seeded_data(shop.node.http(), &["shop"], &[&shop.app]).await;
    shop.stop().await;

    shop.node
        .reconfigure(|setup| setup.arg("--join=127.0.0.1:1"));
    let data_dir = refused_start(&mut shop.node).await;
    shop.node
        .reconfigure(|setup| setup.arg(format!("--data-dir={data_dir}")));
    shop.node.restart_ready().await;
    assert_seeded_data(shop.node.http(), &["shop"], &[&shop.app]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_does_not_start_without_the_data_that_it_had_under_other_flags() {
    for (before, after) in [
        ("--node-name=blue", "--log-level=info"),
        ("--node-name=blue", "--node-name=green"),
        ("--node-name=blue", "--join=127.0.0.1:1"),
        ("--standalone", "--log-level=info"),
    ] {
        let home = tempfile::tempdir().expect("a folder");
        let mut shop = Service::start_with(home.path(), "shop", |setup| setup.arg(before)).await;
        shop.stop().await;
        shop.node
            .reconfigure(|setup| setup.without_arg(before).arg(after));
        let data_dir = refused_start(&mut shop.node).await;
        assert!(std::path::Path::new(&data_dir).join("store").is_dir());
    }
}

/// Starts the node, which must refuse. Returns the data directory that its error names.
async fn refused_start(node: &mut Node) -> String {
    node.respawn();
    assert!(!node.wait_exit(TIMEOUT).await.success());
    let log = node.log();
    let (_, advice) = log.rsplit_once("add --data-dir ").expect("the way on");
    let (path, _) = advice.split_once(". To leave it").expect("the other way");
    path.trim_matches('\'').to_owned()
}
