//! Most replicas of a group are lost for good, and the last one becomes the whole group.

use callboard_types::GroupId;

use super::cluster::{Cluster, P0};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_becomes_the_only_voter_keeps_all_that_had_reached_it() {
    let mut cluster = Cluster::with_voters(3).await;
    cluster.write(0..50).await;
    // The entries that the replica has applied may not be on its disk yet; those that it has
    // acknowledged are.
    cluster
        .wait_until_caught_up(P0, cluster.replica(3, P0))
        .await;
    let before = cluster.status(3, P0).unwrap();
    (1..=3).for_each(|number| cluster.kill(number));
    cluster.restart(3).await;
    assert_eq!(
        cluster.status(3, P0).unwrap().quorum_ack,
        None,
        "one of three voters cannot lead"
    );
    for _ in 0..2 {
        // Again, as after a crash in the middle.
        cluster.kill(3);
        cluster.restart_alone(3, &[P0]).await;
        assert_eq!(cluster.leader_among(P0, &[3]).await, 3);
    }
    let after = cluster.status(3, P0).unwrap();
    assert_eq!(
        (after.voters.clone(), after.members.len()),
        (vec![vec![before.replica]], 1)
    );
    assert!((after.last_term, after.last_log) > (before.last_term, before.last_log));
    cluster.write(50..60).await;
    assert_eq!(cluster.count_applied(3, 0..60), 60);
    // From here on an ordinary start is enough.
    cluster.kill(3);
    cluster.restart(3).await;
    cluster.await_keys(3, 0..60).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_can_become_the_only_voter() {
    let mut cluster = Cluster::form(2, 1).await;
    cluster.add_learner(P0, 2).await;
    cluster.write(0..20).await;
    cluster
        .wait_until_caught_up(P0, cluster.replica(2, P0))
        .await;
    cluster.kill(1);
    cluster.kill(2);
    cluster.restart_alone(2, &[P0]).await;
    assert_eq!(cluster.leader_among(P0, &[2]).await, 2);
    cluster.write(20..25).await;
    assert_eq!(cluster.count_applied(2, 0..25), 25);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_members_cannot_elect_a_leader_against_the_only_voter() {
    let mut cluster = Cluster::with_voters(3).await;
    cluster.write(0..10).await;
    for number in 1..=3 {
        cluster
            .wait_until_caught_up(P0, cluster.replica(number, P0))
            .await;
    }
    (1..=3).for_each(|number| cluster.kill(number));
    cluster.restart_alone(1, &[P0]).await;
    assert_eq!(cluster.leader_among(P0, &[1]).await, 1);
    // One of them starts again with its old log and requests votes.
    cluster.restart(2).await;
    cluster.write(10..20).await;
    for key in 20..30 {
        // Refused or not answered: the message itself arrives.
        let _ = cluster.groups(2).campaign(P0).await;
        cluster.write(key..key + 1).await;
    }
    assert!(!cluster.status(2, P0).unwrap().is_leader());
    assert_eq!(cluster.leader_among(P0, &[1, 2]).await, 1);
    assert_eq!(cluster.count_applied(1, 0..30), 30);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_has_lost_all_replicas_begins_empty_under_a_new_id() {
    let cluster = Cluster::form(2, 1).await;
    let groups = cluster.groups(2);
    let replica = callboard_types::ReplicaId(5_000);
    groups.reset(P0, replica).await.unwrap();
    groups.reset(P0, replica).await.unwrap();
    let status = cluster.status(2, P0).unwrap();
    assert!(status.is_leader() && status.replica == replica);
    assert!(cluster.status(2, GroupId::Meta).is_none());
    cluster.shutdown().await;
}
