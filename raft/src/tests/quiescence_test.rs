//! Groups without writes share their heartbeats, and their leases are as safe as before.

use std::collections::BTreeSet;

use callboard_machine::partition::PartitionResponse;
use callboard_proto::raft::message::Body;
use callboard_types::GroupId;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest};

use super::cluster::{Cluster, P0, cluster_config, eventually, node, others};
use super::*;
use crate::convert::peer::{
    GroupHeartbeat, ReplicaResponse, decode_acknowledged, encode_heartbeats, encode_message,
    transfer_to_proto, vote_to_proto,
};
use crate::type_config::{LeaderId, Vote, log_id};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiescent_group_keeps_its_leader_and_its_lease_and_takes_the_next_write() {
    let mut cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    cluster.join(4).await;
    let learner = cluster.hold(P0, 4).await;
    cluster.wait_until_quiescent(P0, leader).await;
    lease
        .wait_until_valid(Duration::from_secs(30))
        .await
        .unwrap();
    let write = command(lease.epoch(), actor("tom"), vec![upsert("key-0", "fish")]);
    assert_eq!(
        cluster.partition(leader).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    cluster.wait_until_quiescent(P0, leader).await;
    assert!(
        others(leader)
            .iter()
            .all(|number| cluster.count_applied(*number, 0..1) == 1),
        "the followers have applied it"
    );
    cluster.admit(P0, 4, learner).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiescent_group_wakes_when_a_write_is_expected() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, _) = cluster.claim().await;
    cluster.wait_until_quiescent(P0, leader).await;
    let partition = cluster.partition(leader);
    let expected = openraft_rt_tokio::TokioInstant::now();
    partition.expect_write();
    let acked = || {
        partition
            .replica()
            .raft
            .metrics()
            .borrow_watched()
            .last_quorum_acked
    };
    eventually("openraft has a lease", || {
        acked().filter(|acked| **acked >= expected)
    })
    .await;
    cluster.wait_until_quiescent(P0, leader).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_replica_of_a_quiescent_group_votes_for_another_leader() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    cluster.wait_until_quiescent(P0, leader).await;
    let vote = Vote {
        leader_id: LeaderId {
            term: 99,
            voted_for: 77,
        },
        committed: false,
    };
    let request = VoteRequest::new(vote, Some(log_id(98, 999)));

    // An earlier leader has asked for this election, and the request was delayed.
    let mut earlier_leader = cluster.partition(leader).replica().vote();
    earlier_leader.leader_id.term -= 1;
    let delayed_transfer = VoteRequest {
        leadership_transfer_from: Some(earlier_leader),
        ..request
    };

    for number in 1..=3 {
        for body in [
            Body::PreVote(vote_to_proto(&request)),
            Body::Vote(vote_to_proto(&request)),
            Body::Vote(vote_to_proto(&delayed_transfer)),
        ] {
            let response = cluster
                .groups(number)
                .receive(encode_message(P0, cluster.replica(number, P0).0, body))
                .await;
            let response = ReplicaResponse::decode(&response.unwrap()).unwrap();
            assert!(
                matches!(&response, ReplicaResponse::Voted(voted) if !voted.vote_granted),
                "{number}: {response:?}"
            );
        }
    }
    lease
        .wait_until_valid(Duration::from_secs(30))
        .await
        .unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_of_a_quiescent_leader_that_is_cut_off_ends_before_another_replica_leads() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    cluster.wait_until_quiescent(P0, leader).await;
    cluster.mesh.isolate(node(leader), (1..=3).map(node));
    // As after gossip has reported the leader as dead.
    let campaigns = cluster.groups(others(leader)[0]).clone();
    let campaigns = tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_millis(20));
        while campaigns.campaign(P0).await.is_ok() {
            ticks.tick().await;
        }
    });
    cluster.leader_among(P0, &others(leader)).await;
    assert!(lease.check().is_err(), "two leaders have a lease");
    campaigns.abort();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_followers_of_a_quiescent_group_notice_by_themselves_that_their_leader_is_gone() {
    let mut cluster = Cluster::with_voters(3).await;
    let (leader, _) = cluster.claim().await;
    cluster.wait_until_quiescent(P0, leader).await;
    cluster.kill(leader);
    let next = cluster.write(0..1).await;
    cluster.restart(leader).await;
    cluster.wait_until_quiescent(P0, next).await;
    assert_eq!(cluster.count_applied(leader, 0..1), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiescent_group_has_its_own_heartbeats_again_when_a_follower_is_gone() {
    let mut cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    cluster.wait_until_quiescent(P0, leader).await;
    let gone = cluster.replica(others(leader)[0], P0);
    cluster.kill(others(leader)[0]);
    let limit = cluster_config(node(1)).election_max * 2;
    eventually("the leader misses it", || {
        (cluster.status(leader, P0)?.since_last_ack[&gone] > limit).then_some(())
    })
    .await;
    lease
        .wait_until_valid(Duration::from_secs(30))
        .await
        .unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_acknowledges_only_its_own_leader_and_its_own_log() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, _) = cluster.claim().await;
    cluster.wait_until_quiescent(P0, leader).await;
    let follower = cluster.groups(others(leader)[0]);
    let replica = follower.inner.replica(P0).unwrap();
    let (vote, last_log) = (replica.vote(), replica.log.last().unwrap());
    let right = GroupHeartbeat {
        group: P0,
        to: replica.state.replica,
        vote,
        last_log,
    };
    let (term, voted_for) = (vote.leader_id.term, vote.leader_id.voted_for);
    for (beat, acknowledges) in [
        (right, true),
        (
            GroupHeartbeat {
                group: GroupId::Partition(PartitionId(9)),
                ..right
            },
            false,
        ),
        (
            GroupHeartbeat {
                to: right.to + 1,
                ..right
            },
            false,
        ),
        (
            GroupHeartbeat {
                vote: Vote {
                    leader_id: LeaderId {
                        term: term + 1,
                        voted_for,
                    },
                    ..vote
                },
                ..right
            },
            false,
        ),
        (
            GroupHeartbeat {
                last_log: log_id(term, last_log.index + 1),
                ..right
            },
            false,
        ),
        (
            GroupHeartbeat {
                last_log: log_id(term + 1, last_log.index),
                ..right
            },
            false,
        ),
    ] {
        let response = follower.receive(encode_heartbeats(&[beat])).await.unwrap();
        assert_eq!(
            decode_acknowledged(&response).unwrap() == [beat.group],
            acknowledges,
            "{beat:?}"
        );
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_gets_the_only_vote_of_a_quiescent_group_elects_itself() {
    let mut cluster = Cluster::form(2, 1).await;
    let learner = cluster.add_learner(P0, 2).await;
    let replica = cluster.groups(2).inner.replica(P0).unwrap();
    eventually("it has promised", || {
        replica
            .promise
            .lock()
            .holds(tokio::time::Instant::now())
            .then_some(())
    })
    .await;
    cluster
        .groups(1)
        .change_voters(P0, BTreeSet::from([learner]))
        .await
        .unwrap();
    cluster.leader_among(P0, &[2]).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_transfer_by_its_own_leader_releases_a_follower_from_its_promise() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, _) = cluster.claim().await;
    cluster.wait_until_quiescent(P0, leader).await;
    let follower = cluster.groups(others(leader)[0]);
    let replica = follower.inner.replica(P0).unwrap();
    let (own, hour) = (replica.vote(), Duration::from_secs(3_600));
    assert!(
        replica
            .promise
            .lock()
            .renew(own.leader_id.term, hour, tokio::time::Instant::now())
    );
    let former = Vote {
        leader_id: LeaderId {
            term: own.leader_id.term - 1,
            ..own.leader_id
        },
        ..own
    };
    for (from, holds) in [(former, true), (own, false)] {
        let transfer = transfer_to_proto(&TransferLeaderRequest::new(from, 77, replica.log.last()));
        follower
            .receive(encode_message(
                P0,
                replica.state.replica,
                Body::TransferLeader(transfer),
            ))
            .await
            .unwrap();
        assert_eq!(
            replica
                .promise
                .lock()
                .holds(tokio::time::Instant::now() + hour / 2),
            holds
        );
    }
    cluster.shutdown().await;
}
