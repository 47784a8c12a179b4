//! A new node gets its copy at the rate that the operator has set. The status shows the progress,
//! and a restart.

use std::net::Ipv4Addr;

use callboard_tests::cluster::Cluster;
use callboard_tests::wait::eventually;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::CAT;
use crate::growth::{MOVED, printed};
use crate::problems::{listed, status};
use crate::state::ORDERS;

/// The keys take about eight seconds at the lowest rate.
const KEYS: usize = 700;
const VALUE_BYTES: usize = 12_000;
/// So many writes fill the log twice, so it is purged.
const WRITES: usize = 3_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_shows_its_progress_and_is_a_problem_when_it_starts_again() {
    let config = json!({ "entities": [CAT] });
    let mut cluster = Cluster::with_setup(
        std::slice::from_ref(&config),
        Ipv4Addr::LOCALHOST.into(),
        |_, setup| {
            setup
                .resource("orders.yaml", ORDERS)
                .args(&["--partitions=1", "--transfer-rate=1Mi"])
        },
    )
    .await;
    let write = async |number: usize| {
        let item = json!({"key": format!("k{}", number % KEYS), "value": "x".repeat(VALUE_BYTES)});
        cluster
            .node(0)
            .post("/v1.0/state/orders")
            .json(&json!([item]))
            .send()
            .await
            .expect_empty();
    };
    stream::iter(0..WRITES).for_each_concurrent(8, write).await;

    let joiner = cluster.join(config).await;
    let transfer: Value = eventually(MOVED, "a part of the snapshot has arrived", async || {
        Some(status(cluster.node(0)).await["transfers"][0].clone())
            .filter(|one| one["done"].as_u64() > Some(0))
    })
    .await;
    assert_eq!(
        [
            &transfer["stage"],
            &transfer["from"]["name"],
            &transfer["to"]["name"]
        ],
        ["snapshot", "app-0", "app-1"]
    );
    let share = transfer["total"].as_f64().expect("a total") / (KEYS * VALUE_BYTES) as f64;
    assert!(
        (0.2..5.0).contains(&share) && transfer["secondsLeft"].is_u64(),
        "{transfer}"
    );

    cluster.kill(joiner);
    cluster.node_mut(joiner).restart().await;
    let problem = listed(cluster.node(0), "transfer-restarted").await;
    assert_eq!(
        [&problem["node"]["name"], &problem["subject"]],
        ["app-1", "0"]
    );
    let text = printed(cluster.node(0), &["status"]).await;
    for part in [
        "Transfer    partition 0 from app-0 to app-1: ",
        " of about ",
        "its snapshot was interrupted",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }

    eventually(MOVED, "the copy has arrived", async || {
        let status = cluster.node(0).wait_at_rest(2, 0, MOVED).await;
        let is_listed = crate::problems::of_kind(&status, "transfer-restarted").is_some();
        (status["transfers"] == json!([]) && !is_listed).then_some(())
    })
    .await;
}
