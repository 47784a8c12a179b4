//! The log of one node loses its end, and the node knows that from its mark.

use callboard_machine::partition::PartitionResponse;
use callboard_types::GroupId;

use super::cluster::{Cluster, P0, eventually, node};
use super::*;

/// Node 1 has formed the cluster, so it is the only one with the meta group.
const BEHIND: u64 = 1;

/// Writes keys that one node misses, and lets another one lose them. Returns the node that still
/// has them and the one that has lost them. All nodes are stopped. `stop` ends the one that loses
/// them.
async fn with_lost_writes(stop: fn(&MemoryDisk)) -> (Cluster, u64, u64) {
    let mut cluster = Cluster::with_voters(3).await;
    cluster.write(0..5).await;
    for number in 1..=3 {
        cluster.await_keys(number, 0..5).await;
    }
    cluster.kill(BEHIND);
    let (whole, cut) = (2, 3);
    let disk = cluster.nodes[&node(cut)].memory.clone();
    // The two others have their leader before the point, so the lost part has no vote.
    cluster.claim().await;
    let point = disk.checkpoint();
    cluster.write(5..20).await;
    cluster.await_keys(whole, 0..20).await;
    // A follower learns late what is committed, and its mark says so only with its next write.
    cluster.claim().await;
    cluster.stop(whole, MemoryDisk::kill);
    cluster.stop(cut, stop);
    disk.lose_log_since(&point);
    (cluster, whole, cut)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_log_has_lost_its_end_votes_only_for_a_node_that_has_the_writes() {
    let (mut cluster, whole, cut) = with_lost_writes(MemoryDisk::kill).await;
    cluster.restart(BEHIND).await;
    cluster.restart(cut).await;
    let (behind, replica) = (
        cluster.partition(BEHIND).replica().clone(),
        cluster.partition(cut).replica().clone(),
    );
    eventually("the lease from before its start is over", || {
        replica.former_leader().is_none().then_some(())
    })
    .await;
    assert!(
        replica.must_not_campaign()
            && replica.refuses_vote(behind.state.replica, behind.log.last())
    );
    assert!(cluster.groups(cut).data_alarms().lacks_writes);
    cluster.restart(whole).await;
    for number in 1..=3 {
        cluster.await_keys(number, 0..20).await;
    }
    assert!(!cluster.groups(cut).data_alarms().lacks_writes);
    cluster.shutdown().await;
}

/// The power cut takes the mark, too. So the two nodes without the writes elect a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_committed_entries_that_its_leader_lacks_and_raises_an_alarm() {
    let (mut cluster, whole, cut) = with_lost_writes(MemoryDisk::crash).await;
    cluster.restart(BEHIND).await;
    cluster.restart(cut).await;
    cluster.write(20..21).await;
    cluster.restart(whole).await;
    eventually("the alarm", || {
        cluster
            .groups(whole)
            .data_alarms()
            .has_dropped_writes
            .then_some(())
    })
    .await;
    eventually("the mark", || {
        cluster
            .partition(whole)
            .replica()
            .log
            .is_marked_dropped()
            .then_some(())
    })
    .await;
    // No leader tells it again.
    cluster.kill(whole);
    cluster.mesh.isolate(node(whole), (1..=3).map(node));
    cluster.restart(whole).await;
    assert!(cluster.groups(whole).data_alarms().has_dropped_writes);
    // As `callboard import` reads a store.
    cluster.kill(whole);
    cluster.mesh.isolate(node(whole), (1..=3).map(node));
    cluster.restart_alone(whole, &[P0]).await;
    assert!(!cluster.groups(whole).data_alarms().has_dropped_writes);
    cluster.await_keys(whole, 0..20).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_whose_log_has_lost_its_end_starts_only_when_the_loss_is_accepted() {
    let memory = MemoryDisk::new();
    let empty = memory.checkpoint();
    let groups = start_in(&memory, 1).await;
    let lease = claim(&first_partition(&groups)).await;
    let point = memory.checkpoint();
    let write = command(lease.epoch(), actor("tom"), vec![upsert("food", "fish")]);
    assert_eq!(
        first_partition(&groups).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    memory.kill();
    for point in [&empty, &point, &point] {
        memory.lose_log_since(point);
        let refused = open_with(config(), memory.open()).await.err();
        assert!(
            matches!(refused, Some(StartError::LostEnd { .. })),
            "{refused:?}"
        );
    }
    memory
        .open()
        .marks
        .write_marks(&[(GroupId::Meta, None), (P0, None)])
        .unwrap();
    let groups = start_in(&memory, 1).await;
    claim(&first_partition(&groups)).await;
    groups.shutdown().await;
}
