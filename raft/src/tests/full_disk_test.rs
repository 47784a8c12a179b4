//! While the disk of a node is full, its replicas take no more data, and get the rest later.

use callboard_machine::partition::PartitionResponse;

use super::cluster::{Cluster, P0, eventually};
use super::*;
use crate::RefusedData;
use crate::convert::peer::ReplicaRequest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_on_a_full_disk_takes_deletions_and_gets_the_rest_when_there_is_room() {
    let mut cluster = Cluster::form(2, 1).await;
    cluster.add_learner(P0, 2).await;
    cluster.write(0..2).await;
    cluster.await_keys(2, 0..2).await;
    cluster.groups(2).set_refused_data(RefusedData {
        entries: BTreeSet::from([P0]),
        ..RefusedData::default()
    });
    let (_, lease) = cluster.claim().await;
    let delete = command(
        lease.epoch(),
        actor("tom"),
        vec![ActorOp::Delete {
            key: "key-0".to_owned(),
        }],
    );
    assert_eq!(
        cluster.partition(1).propose(delete).await.unwrap(),
        PartitionResponse::Done
    );
    eventually("the deletion is applied", || {
        (cluster.count_applied(2, 0..2) == 1).then_some(())
    })
    .await;
    cluster.write(2..20).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(cluster.count_applied(2, 2..20), 0);
    cluster.groups(2).set_refused_data(RefusedData::default());
    cluster.await_keys(2, 2..20).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_without_room_for_a_backlog_takes_the_entries_that_wait_for_it() {
    let cluster = Cluster::with_voters(2).await;
    let (leader, lease) = cluster.claim().await;
    for node in [1, 2] {
        cluster.groups(node).set_refused_data(RefusedData {
            backlog_budget: Some(0.into()),
            ..RefusedData::default()
        });
    }
    let write = command(
        lease.epoch(),
        actor("tom"),
        vec![upsert("key-0", "x".repeat(64 << 10))],
    );
    assert_eq!(
        cluster.partition(leader).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    cluster.shutdown().await;
}

#[test]
fn snapshots_share_their_room_and_the_first_mebibyte_of_each_needs_none() {
    const CHUNK: u64 = 512 << 10;
    let refused = RefusedData {
        snapshot_budget: Some((4 * CHUNK).into()),
        ..RefusedData::default()
    };
    let takes = |transfer, sequence| {
        let chunk = ReplicaRequest::SnapshotChunk {
            transfer,
            sequence,
            chunk: vec![0; CHUNK as usize].into(),
        };
        !refused.refuses(P0, None, &chunk, CHUNK)
    };
    assert!(takes(1, 0) && takes(1, 1) && takes(1, 2) && refused.has_snapshot_budget());
    assert!(takes(2, 0) && !refused.has_snapshot_budget());
    assert_eq!(
        [takes(1, 3), takes(2, 1), takes(2, 2)],
        [false, true, false]
    );
}
