//! How long a change of the leader takes in real time, which needs an idle machine.

use std::time::{Duration, Instant};

use super::cluster::{Cluster, P0, others};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make bench-limits"]
async fn a_killed_leader_is_replaced_in_time() {
    let mut cluster = Cluster::with_voters(3).await;
    let killed = cluster.write(0..50).await;
    let rest = others(killed);

    let began = Instant::now();
    cluster.kill(killed);
    cluster.leader_among(P0, &rest).await;
    let took = began.elapsed();

    // Enough for the lease, the election timeout and a split vote.
    assert!(took < Duration::from_secs(10), "{took:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make bench-limits"]
async fn the_leadership_is_transferred_in_time() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    let [to, _] = others(leader);
    let target = cluster.replica(to, P0);

    let began = Instant::now();
    cluster
        .groups(leader)
        .transfer_leader(P0, target)
        .await
        .unwrap();
    lease.ended().await;
    let took = began.elapsed();

    assert!(took < Duration::from_secs(5), "{took:?}");
    cluster.shutdown().await;
}
