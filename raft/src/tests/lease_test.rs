//! Which of several voters may act as owner: never two at once.

use std::collections::BTreeSet;
use std::time::Instant;

use callboard_machine::partition::PartitionResponse;
use futures_util::FutureExt;

use super::cluster::{Cluster, P0, cluster_config, eventually, node, others};
use super::*;
use crate::{ChangeError, ProposeError};

/// The lease time less drift.
fn usable() -> Duration {
    cluster_config(node(1)).election_max * 3 / 4
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_stops_before_another_node_owns_the_partition() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    lease.check().unwrap();
    cluster.mesh.isolate(node(leader), (1..=3).map(node));
    let cut = Instant::now();
    let rest = others(leader);
    let lapse = {
        let lease = lease.clone();
        tokio::spawn(async move {
            // The clock is read before each check, so a delay of this task does not count.
            let (mut last_valid, mut now) = (cut, Instant::now());
            while lease.check().is_ok() {
                last_valid = now;
                tokio::time::sleep(Duration::from_millis(1)).await;
                now = Instant::now();
            }
            last_valid
        })
    };
    let next = cluster.leader_among(P0, &rest).await;
    let claimed = cluster
        .partition(next)
        .claim(2, NOW, Duration::from_secs(1))
        .await
        .unwrap();
    assert!(lease.check().is_err(), "two owners");
    let last_valid = lapse.await.unwrap();
    assert!(
        last_valid - cut <= usable() + Duration::from_millis(150),
        "{:?}",
        last_valid - cut
    );
    assert!(claimed.epoch() > lease.epoch());
    // When the former owner is connected again, its lease is over for good.
    cluster.mesh.heal();
    tokio::time::timeout(Duration::from_secs(30), lease.ended())
        .await
        .expect("the lease ends");
    assert!(lease.check().is_err());
    let late = command(lease.epoch(), actor("tom"), vec![upsert("key-0", "fish")]);
    let outcome = cluster.partition(leader).propose(late).await;
    assert!(
        !matches!(outcome, Ok(PartitionResponse::Done)),
        "{outcome:?}"
    );
    claimed.check().unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lapsed_lease_is_valid_again_when_the_quorum_answers_and_no_other_leader_was_elected() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    // Heartbeats arrive, so no replica campaigns; but their responses are lost.
    for other in others(leader) {
        cluster.mesh.cut(node(other), node(leader));
    }
    eventually("the lease lapses", || lease.check().is_err().then_some(())).await;
    let over = tokio::time::timeout(Duration::from_millis(200), lease.ended()).await;
    assert!(over.is_err(), "it has ended");
    cluster.mesh.heal();
    eventually("the lease is valid again", || lease.check().ok()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_two_claims_get_the_same_epoch() {
    let mut cluster = Cluster::with_voters(3).await;
    let mut epochs = Vec::new();
    for round in 0..3 {
        let (leader, lease) = cluster.claim().await;
        epochs.push(lease.epoch());
        // A claim that is under way while the leader is cut off.
        cluster.mesh.isolate(node(leader), (1..=3).map(node));
        let stray = {
            let partition = cluster.partition(leader);
            tokio::spawn(async move { partition.claim(99, NOW, Duration::from_secs(1)).await })
        };
        let rest = others(leader);
        let next = cluster.leader_among(P0, &rest).await;
        epochs.push(
            cluster
                .partition(next)
                .claim(round, NOW, Duration::from_secs(1))
                .await
                .unwrap()
                .epoch(),
        );
        cluster.mesh.heal();
        match stray.await.unwrap() {
            Ok(lease) => epochs.push(lease.epoch()),
            Err(ProposeError::Unknown | ProposeError::NotReady { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        if round == 1 {
            let leader = cluster.leader(P0).await;
            cluster.kill(leader);
            cluster.restart(leader).await;
        }
    }
    let distinct: BTreeSet<_> = epochs.iter().collect();
    assert_eq!(distinct.len(), epochs.len(), "{epochs:?}");
    assert!(epochs.is_sorted(), "{epochs:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_ends_the_lease_before_the_next_leader_owns_the_partition() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    let [to, _] = others(leader);
    // The transfer runs in a task of its own, so that this test can wait for the end of the lease.
    let target = cluster.replica(to, P0);
    let groups = cluster.groups(leader).clone();
    let transfer = tokio::spawn(async move { groups.transfer_leader(P0, target).await });
    lease.ended().await;
    assert!(lease.check().is_err());
    transfer.await.unwrap().unwrap();

    let (next, claimed) = cluster.claim().await;
    assert_eq!(next, to);
    claimed.check().unwrap();
    assert!(lease.check().is_err());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_is_applied_during_a_transfer_gives_no_ownership() {
    let cluster = Cluster::with_voters(3).await;
    let leader = cluster.leader(P0).await;
    let [to, third] = others(leader);
    let target = cluster.replica(to, P0);
    cluster.wait_until_caught_up(P0, target).await;

    // The claim is not committed: only the successor has stored it.
    cluster.mesh.cut(node(leader), node(third));
    let memory = cluster.nodes[&node(leader)].memory.clone();
    memory.hold_commits();
    let partition = cluster.partition(leader);
    let last = cluster.status(leader, P0).unwrap().last_log;
    let claim = tokio::spawn(async move { partition.claim(1, NOW, Duration::from_secs(1)).await });
    eventually("the successor has the claim", || {
        (cluster.status(leader, P0)?.matched[&target] > last).then_some(())
    })
    .await;

    // The successor does not learn of the transfer, so this replica keeps leading for a while.
    cluster.mesh.cut(node(leader), node(to));
    let groups = cluster.groups(leader).clone();
    let transfer = tokio::spawn(async move { groups.transfer_leader(P0, target).await });
    eventually("the transfer is under way", || {
        cluster.status(leader, P0)?.transferring.then_some(())
    })
    .await;
    memory.release_commits();
    let claimed = claim.await.unwrap();
    assert!(
        matches!(
            claimed,
            Err(ProposeError::NotReady { .. } | ProposeError::Unknown)
        ),
        "the claim gave ownership"
    );
    cluster.mesh.heal();
    transfer.await.unwrap().ok();
    cluster.claim().await;
    cluster.shutdown().await;
}

/// Until that voter had the entries, no node would own the partition.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leadership_is_not_transferred_to_a_voter_that_lacks_many_entries() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, _) = cluster.claim().await;
    let [to, _] = others(leader);
    cluster.mesh.cut(node(leader), node(to));
    cluster.write(0..100).await;
    let (_, lease) = cluster.claim().await;

    let transfer = cluster
        .groups(leader)
        .transfer_leader(P0, cluster.replica(to, P0))
        .await;

    assert!(
        matches!(transfer, Err(ChangeError::Behind { lag: 65.., .. })),
        "{transfer:?}"
    );
    lease.check().unwrap();
    cluster.mesh.heal();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leadership_is_not_transferred_to_a_voter_that_falls_behind_during_the_wait() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, _) = cluster.claim().await;
    let [to, _] = others(leader);
    let target = cluster.replica(to, P0);
    cluster.wait_until_caught_up(P0, target).await;

    // The voter has received the whole log, but has not stored the last entry.
    let memory = cluster.nodes[&node(to)].memory.clone();
    memory.hold_commits();
    cluster.claim().await;
    let end = cluster.status(leader, P0).unwrap().last_log;
    eventually("the voter has received the log", || {
        (cluster.status(to, P0)?.last_log >= end).then_some(())
    })
    .await;
    let mut transfer = Box::pin(cluster.groups(leader).transfer_leader(P0, target));
    assert!(transfer.as_mut().now_or_never().is_none());

    // It stores that entry, and gets none of the later ones.
    cluster.mesh.cut(node(leader), node(to));
    cluster.write(0..100).await;
    let (_, lease) = cluster.claim().await;
    memory.release_commits();

    let transfer = transfer.await;
    assert!(
        matches!(transfer, Err(ChangeError::Behind { lag: 65.., .. })),
        "{transfer:?}"
    );
    lease.check().unwrap();
    cluster.mesh.heal();
    cluster.shutdown().await;
}

/// Such a voter still responds to heartbeats. No node would own the partition until the others had
/// elected a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leadership_is_not_transferred_to_a_voter_whose_disk_hangs() {
    let cluster = Cluster::with_voters(3).await;
    let leader = cluster.leader(P0).await;
    let [to, _] = others(leader);
    let memory = cluster.nodes[&node(to)].memory.clone();
    memory.hold_commits();
    let (_, lease) = cluster.claim().await;

    let transfer = cluster
        .groups(leader)
        .transfer_leader(P0, cluster.replica(to, P0))
        .await;

    memory.release_commits();
    assert!(
        matches!(transfer, Err(ChangeError::Behind { lag: 1.., .. })),
        "{transfer:?}"
    );
    lease.check().unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_whose_messages_are_lost_still_ends_the_lease_and_the_group_recovers() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    let [to, _] = others(leader);
    let target = cluster.replica(to, P0);
    cluster.wait_until_caught_up(P0, target).await;
    let term = cluster.status(leader, P0).unwrap().term;
    cluster.mesh.isolate(node(leader), (1..=3).map(node));
    let groups = cluster.groups(leader).clone();
    let transfer = tokio::spawn(async move { groups.transfer_leader(P0, target).await });
    lease.ended().await;
    assert!(lease.check().is_err());
    // The lease ends long before another replica can lead.
    let status = cluster.status(leader, P0).unwrap();
    assert_eq!(
        (status.is_leader(), status.term, status.transferring),
        (true, term, true)
    );
    let outcome = transfer.await.unwrap();
    assert!(outcome.is_err(), "the message arrived");
    cluster.mesh.heal();
    let (_, claimed) = cluster.claim().await;
    assert!(claimed.epoch() > lease.epoch());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_voter_that_gives_its_vote_to_another_replica_ends_its_lease() {
    let mut cluster = Cluster::form(2, 1).await;
    let (_, lease) = cluster.claim().await;
    cluster.write(0..10).await;
    let (_, new_lease) = cluster.claim().await;
    let successor = cluster.add_learner(P0, 2).await;
    let change = cluster
        .groups(1)
        .change_voters(P0, BTreeSet::from([successor]))
        .await;
    assert!(
        lease.check().is_err() && new_lease.check().is_err(),
        "{change:?}"
    );
    assert_eq!(cluster.leader(P0).await, 2);
    let (_, claimed) = cluster.claim().await;
    claimed.check().unwrap();
    let former = cluster.replica(1, P0);
    eventually("the former voter is a learner", || {
        (cluster.status(2, P0)?.learners() == [former]).then_some(())
    })
    .await;
    cluster.groups(2).remove_learner(P0, former).await.unwrap();
    cluster.groups(1).drop_replica(P0, former).await.unwrap();
    cluster.write(10..20).await;
    assert_eq!(cluster.count_applied(2, 0..20), 20);
    cluster.shutdown().await;
}

/// Such a replica still responds to heartbeats. With the only vote, it would stop the group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_vote_is_not_given_to_a_replica_whose_disk_hangs() {
    let mut cluster = Cluster::form(2, 1).await;
    let successor = cluster.add_learner(P0, 2).await;
    let memory = cluster.nodes[&node(2)].memory.clone();
    memory.hold_commits();
    let (_, lease) = cluster.claim().await;

    let voters = BTreeSet::from([successor]);
    let change = cluster.groups(1).change_voters(P0, voters).await;

    memory.release_commits();
    assert!(
        matches!(change, Err(ChangeError::Behind { .. })),
        "{change:?}"
    );
    lease.check().unwrap();
    cluster.shutdown().await;
}

/// Otherwise the leader would continue in the term that it has given up, in which no node can own
/// the partition.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_given_its_vote_away_cannot_take_it_back() {
    let mut cluster = Cluster::form(2, 1).await;
    let (own, successor) = (cluster.replica(1, P0), cluster.add_learner(P0, 2).await);
    cluster
        .groups(1)
        .change_voters(P0, BTreeSet::from([successor]))
        .await
        .unwrap();
    let back = cluster
        .groups(1)
        .change_voters(P0, BTreeSet::from([own]))
        .await;
    assert!(back.is_err(), "{back:?}");
    let (leader, lease) = cluster.claim().await;
    assert_eq!(leader, 2);
    lease.check().unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_vote_leads_until_it_hands_over() {
    let mut cluster = Cluster::form(4, 1).await;
    cluster.spread(P0, [1, 2, 3]).await;
    let (leader, lease) = cluster.claim().await;
    let fresh = cluster.add_learner(P0, 4).await;
    let rest = others(leader);
    let voters = rest
        .iter()
        .map(|number| cluster.replica(*number, P0))
        .chain([fresh])
        .collect();
    cluster
        .groups(leader)
        .change_voters(P0, voters)
        .await
        .unwrap();
    eventually("its lease comes from a quorum of the others", || {
        lease.check().ok()
    })
    .await;
    let write = command(lease.epoch(), actor("tom"), vec![upsert("key-0", "fish")]);
    assert_eq!(
        cluster.partition(leader).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    cluster
        .groups(leader)
        .transfer_leader(P0, fresh)
        .await
        .unwrap();
    assert!(lease.check().is_err());
    assert_eq!(cluster.leader(P0).await, 4);
    let former = cluster.replica(leader, P0);
    // A new leader changes no members before its first commit.
    cluster.write(1..2).await;
    cluster.groups(4).remove_learner(P0, former).await.unwrap();
    cluster.write(2..5).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_restarts_gives_no_vote_until_the_lease_is_over_that_it_may_have_confirmed() {
    let mut cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    let rest @ [restarts, campaigns] = others(leader);
    // One voter has not heard from the leader for long and would campaign; the other one has just
    // acknowledged it.
    cluster.mesh.isolate(node(campaigns), [node(leader)]);
    eventually(
        "the lease of the voter that gets no messages is over",
        || {
            let heard = cluster.status(leader, P0)?.since_last_ack;
            (*heard.get(&cluster.replica(campaigns, P0))? > Duration::from_millis(1_200))
                .then_some(())
        },
    )
    .await;
    lease.check().unwrap();
    cluster.kill(restarts);
    cluster.mesh.isolate(node(restarts), [node(leader)]);
    // The voter begins to wait during its start. So the clock is read before that, and after each
    // look at the status.
    let restarted = Instant::now();
    cluster.restart(restarts).await;
    let lease_time = cluster_config(node(1)).election_max;
    while restarted.elapsed() < lease_time {
        cluster.groups(campaigns).campaign(P0).await.unwrap();
        let (leads, after) = (
            cluster.status(campaigns, P0).unwrap().is_leader(),
            restarted.elapsed(),
        );
        assert!(!leads || after >= lease_time, "after {after:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(lease.check().is_err());
    cluster.leader_among(P0, &rest).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_voters_that_was_not_proposed_leaves_the_leadership_as_it_was() {
    let mut cluster = Cluster::form(2, 1).await;
    let (_, lease) = cluster.claim().await;
    let successor = cluster.add_learner(P0, 2).await;
    // Another change is under way and cannot finish.
    let (memory, raft) = (
        cluster.nodes[&node(1)].memory.clone(),
        cluster.partition(1).replica().raft.clone(),
    );
    memory.hold_commits();
    let other = {
        let raft = raft.clone();
        tokio::spawn(async move {
            raft.add_learner(77, crate::type_config::ReplicaMember::default(), false)
                .await
        })
    };
    let begun = |metrics: &openraft::RaftMetrics<_>| metrics.membership_config.nodes().count() == 3;
    raft.wait(Some(Duration::from_secs(30)))
        .metrics(begun, "the other change has begun")
        .await
        .unwrap();
    let outcome = cluster
        .groups(1)
        .change_voters(P0, BTreeSet::from([successor]))
        .await;
    assert_eq!(outcome, Err(crate::ChangeError::Busy(P0)));
    memory.release_commits();
    other.await.unwrap().unwrap();
    lease.check().unwrap();
    let (leader, claimed) = cluster.claim().await;
    assert_eq!(leader, 1);
    claimed.check().unwrap();
    assert!(claimed.epoch() > lease.epoch());
    cluster.shutdown().await;
}
