//! How the owner of an actor makes sure that it may answer a read.

use std::time::Duration;

use callboard_tests::cluster::{Cluster, ids};
use futures_util::future::join_all;
use serde_json::json;

use crate::CAT;

/// Longer than a lease, so that the lease decides whether a read succeeds.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// How many of the actors can be read through node 0 right after the other two nodes were paused.
async fn read_without_a_quorum(mode: &str) -> usize {
    let args = [mode];
    let member = (&args[..], json!({"entities": [CAT]}));
    let cluster = Cluster::from_members(&vec![member; 3]).await;
    let actors = ids("read", 24);
    for id in &actors {
        let operations = json!([{"operation": "upsert", "request": {"key": "k", "value": id}}]);
        let path = format!("/v1.0/actors/{CAT}/{id}/state");
        assert_eq!(
            cluster
                .relay(0, (CAT, id), "PUT", &path, operations)
                .await
                .status,
            204
        );
        for at in 0..3 {
            assert_eq!(
                cluster
                    .node(at)
                    .get_state(CAT, id, "k")
                    .await
                    .expect(200)
                    .json(),
                id.as_str()
            );
        }
    }
    (1..3).for_each(|at| cluster.node(at).pause());
    let reads = actors.iter().map(async |id| {
        let path = format!("/v1.0/actors/{CAT}/{id}/state/k");
        cluster
            .node(0)
            .get(&path)
            .timeout(READ_TIMEOUT)
            .try_send()
            .await
            .is_ok_and(|response| response.status == 200)
    });
    let read = join_all(reads)
        .await
        .into_iter()
        .filter(|read| *read)
        .count();
    (1..3).for_each(|at| cluster.node(at).resume());
    read
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_lease_reads_succeed_briefly_and_index_reads_never() {
    assert!(read_without_a_quorum("--reads=lease").await > 0);
    assert_eq!(read_without_a_quorum("--reads=index").await, 0);
}
