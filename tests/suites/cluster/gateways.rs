//! Gateways take no part in gossip, and hold leases only where their apps have actors.

use std::time::Duration;

use callboard_tests::cluster::{Cluster, WriterLog, Writers, acknowledged};
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use serde_json::json;

use crate::CAT;
use crate::growth::MOVED;

const STORAGE: &[&str] = &["--role=storage"];
const GATEWAY: &[&str] = &["--role=gateway"];

async fn call(node: &Node, kind: &str) {
    node.put(&format!("/v1.0/actors/{kind}/felix/method/stroke"))
        .send()
        .await
        .expect(200);
}

async fn pings_within(node: &Node, span: Duration) -> u64 {
    let before = node.metric("callboard_host_pings_total").await;
    busy(span).await;
    node.metric("callboard_host_pings_total").await - before
}

#[tokio::test(flavor = "multi_thread")]
async fn gateways_call_each_other_without_their_storage_node_and_find_it_at_another_port() {
    let hosts = json!({"entities": [CAT]});
    let mut cluster =
        Cluster::from_members(&[(STORAGE, json!({})), (GATEWAY, hosts), (GATEWAY, json!({}))])
            .await;
    cluster.app(1).respond_with("/hello", 200, "");
    call(cluster.node(2), CAT).await;
    cluster.kill(0);
    eventually(TIMEOUT, "the gateway misses the storage node", async || {
        (cluster.node(2).metric("callboard_nodes_up").await == 2).then_some(())
    })
    .await;
    cluster
        .node(2)
        .get("/v1.0/invoke/app-1/method/hello")
        .send()
        .await
        .expect(200);

    cluster
        .node_mut(0)
        .reconfigure(|setup| setup.peer_port(ports::free()));
    cluster.node_mut(0).restart_ready().await;
    call(cluster.node(2), CAT).await;
    let status = cluster.node(2).wait_at_rest(1, 0, MOVED).await;
    assert_eq!(status["nodes"]["up"], 3);
}

/// The gateway learns of a join later than the leader. Each round is one try of that race.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joins_through_a_gateway_lists_itself_from_its_first_answer() {
    let cluster = Cluster::from_members(&[(STORAGE, json!({})), (GATEWAY, json!({}))]).await;
    let join = format!("--join={}", cluster.node(1).peer());
    for round in 0..4 {
        let node = Setup::new(&format!("late-{round}"))
            .sharing_types()
            .args(GATEWAY)
            .arg(&join)
            .spawn();
        let ask = async || {
            node.get("/cluster/v1/nodes")
                .try_send()
                .await
                .ok()
                .filter(|response| response.status == 200)
        };
        let response = eventually(TIMEOUT, "the node answers", ask).await.json();
        let nodes = response["nodes"].as_array().expect("nodes");
        assert!(
            nodes.iter().any(|line| line["this"] == true),
            "round {round}: {response}"
        );
    }
}

/// The cat stays active only while no stall of the machine outlasts a lease.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_host_without_actors_ends_its_pings_until_its_next_turn_on_a_quiet_machine() {
    let (keeps, ends) = (
        json!({"entities": [CAT]}),
        json!({"entities": ["dog"], "actorIdleTimeout": "500ms"}),
    );
    let cluster =
        Cluster::from_members(&[(STORAGE, json!({})), (GATEWAY, keeps), (GATEWAY, ends)]).await;
    call(cluster.node(0), CAT).await;
    call(cluster.node(0), "dog").await;
    eventually(MOVED, "the session of the second host rests", async || {
        (pings_within(cluster.node(2), Duration::from_secs(2)).await == 0).then_some(())
    })
    .await;
    assert!(pings_within(cluster.node(1), Duration::from_secs(2)).await > 0);
    let before = cluster.node(2).metric("callboard_host_pings_total").await;
    call(cluster.node(0), "dog").await;
    assert!(
        cluster.node(2).metric("callboard_host_pings_total").await > before,
        "a turn has run without a lease"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak"]
async fn a_hundred_gateways_serve_through_the_loss_of_a_storage_node() {
    let mut cluster = Cluster::from_members(&[0; 3].map(|_| (STORAGE, json!({})))).await;
    for _ in 0..100 {
        cluster
            .join_with_args(GATEWAY, json!({"entities": [CAT]}))
            .await;
    }
    let status = cluster.node(0).wait_at_rest(3, 1, MOVED).await;
    assert_eq!(status["nodes"]["up"], 103);
    let entrances = [3, 50, 102];
    let writers = Writers::start(&cluster, &entrances, CAT, WriterLog::fresh(6));
    busy(Duration::from_secs(5)).await;
    let killed = cluster.kill(1);
    let served = cluster
        .wait_all_respond(
            &entrances,
            CAT,
            &callboard_tests::cluster::ids("any", 64),
            killed,
        )
        .await;
    let told = writers.stop().await;
    println!(
        "100 gateways: all partitions answer {served:.1?} after the kill; {} writes",
        acknowledged(&told)
    );
    assert_eq!(
        cluster.check_writes(&entrances, CAT, &told).await,
        Vec::<String>::new()
    );
    for at in (0..cluster.len()).filter(|at| *at != 1) {
        eventually(MOVED, "each node sees all others", async || {
            (cluster.node(at).metric("callboard_nodes_up").await == 102).then_some(())
        })
        .await;
    }
}
