//! Network partitions: one node is separated from all others, in one or both directions, or two of
//! three nodes are separated from each other. The kernel drops the packets between them.

use std::time::Duration;

use callboard_tests::cluster::Cluster;
use callboard_tests::lan::{BRIDGE, Lan};
use callboard_tests::wait::busy;
use serde_json::json;

use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::{Scene, report};

/// Longer than every lease, election and detection together.
const PARTED: Duration = Duration::from_secs(5);

async fn cluster(lan: &Lan) -> Cluster {
    let (configs, lan) = (vec![json!({"entities": [KIND]}); 3], lan.clone());
    Cluster::with_setup(&configs, BRIDGE, move |at, setup| lan.attach(at, setup)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_network_partition_that_isolates_one_node_breaks_no_guarantee() {
    let Some(lan) = Lan::enter().await else {
        return;
    };
    let mut cluster = cluster(&lan).await;
    type Cut = fn(&Lan);
    let cuts: [(&str, Cut); 4] = [
        ("one of three is alone", |lan| {
            lan.partition(2, 0);
            lan.partition(2, 1);
        }),
        (
            "one node gets no messages, and the others get its own",
            |lan| {
                lan.drop_incoming(2, 0);
                lan.drop_incoming(2, 1);
            },
        ),
        (
            "one node gets all messages, and the others get none of its own",
            |lan| {
                lan.blackhole_route(2, 0);
                lan.blackhole_route(2, 1);
            },
        ),
        ("two of three nodes get no messages of each other", |lan| {
            lan.partition(2, 1)
        }),
    ];
    for (n, (text, cut)) in cuts.into_iter().enumerate() {
        for round in 0..dose(ROUNDS, 2).div_ceil(25) {
            let scene =
                Scene::begin(&mut cluster, &format!("parted-{n}-{round}"), &[0, 1], 200.0).await;
            cut(&lan);
            let before = scene.load.success_count();
            busy(PARTED).await;
            let during = scene.load.success_count() - before;
            lan.heal();
            let outcome = scene.end(&cluster, &[0, 1, 2]).await;
            report(
                text,
                &format!("{PARTED:?}"),
                &format!("{during} calls answered meanwhile; {}", outcome.summary()),
            );
            cluster.wait_settled().await;
        }
    }
}
