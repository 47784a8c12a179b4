//! Who wins an election: the successor of a transfer, and one voter of a quiescent group.

use std::collections::BTreeMap;

use callboard_types::GroupId;

use super::cluster::{Cluster, P0, cluster_config, eventually, node, others};
use super::*;

/// Forms three nodes whose election timeout is much longer than a few heartbeats.
async fn cluster_with_long_timeouts(heartbeat: Duration, partitions: u32) -> Cluster {
    let config = GroupsConfig {
        heartbeat,
        election_min: Duration::from_millis(2_000),
        election_max: Duration::from_millis(2_200),
        ..cluster_config(node(1))
    };
    let mut cluster = Cluster::form_with(config, 3, partitions).await;
    for partition in 0..partitions {
        let group = GroupId::Partition(PartitionId(partition));
        cluster.spread(group, 1..=3).await;
    }
    cluster
}

/// The running turns go to the successor of a transfer. Another leader would not have them, and
/// their callers would get no response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_leader_that_has_just_restarted_does_not_depose_a_successor() {
    let heartbeat = Duration::from_millis(100);
    let mut cluster = cluster_with_long_timeouts(heartbeat, 1).await;
    let former = cluster.write(0..1).await;
    cluster.kill(former);
    let leader = cluster.write(1..2).await;
    let term = cluster.status(leader, P0).unwrap().term;
    cluster.restart(former).await;
    cluster.await_keys(former, 0..2).await;

    // Several heartbeats pass between the votes for the successor and its first append.
    let successor = others(former).into_iter().find(|other| *other != leader);
    let successor = successor.unwrap();
    for voter in [former, leader] {
        cluster
            .mesh
            .delay(node(successor), node(voter), heartbeat * 3);
    }
    let transfer = cluster
        .groups(leader)
        .transfer_leader(P0, cluster.replica(successor, P0))
        .await;

    assert_eq!(transfer, Ok(()));
    assert_eq!(cluster.status(leader, P0).unwrap().term, term + 1);
    cluster.shutdown().await;
}

/// Both followers notice the loss at the same beat. If they campaigned at once, each would vote for
/// itself, in every group. With their random delays, fewer than half of the groups split.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_followers_of_quiescent_groups_do_not_all_split_their_votes() {
    const PARTITIONS: u32 = 16;
    let heartbeat = Duration::from_millis(400);
    let mut cluster = cluster_with_long_timeouts(heartbeat, PARTITIONS).await;

    let mut terms = BTreeMap::new();
    for partition in 0..PARTITIONS {
        let group = GroupId::Partition(PartitionId(partition));
        cluster.wait_until_quiescent(group, 1).await;
        terms.insert(group, cluster.status(1, group).unwrap().term);
    }

    let latency = heartbeat / 8;
    for (from, to) in [(node(2), node(3)), (node(3), node(2))] {
        cluster.mesh.delay(from, to, latency);
        cluster.mesh.delay_responses(from, to, latency);
    }
    cluster.kill(1);

    let elections = eventually("a group has a new leader", || {
        let statuses = [2, 3].map(|number| cluster.groups(number).statuses());
        let leaders = statuses
            .iter()
            .flatten()
            .filter(|status| status.is_leader());
        leaders
            .map(|status| status.term - terms[&status.group])
            .min()
    })
    .await;

    assert_eq!(elections, 1);
    cluster.shutdown().await;
}
