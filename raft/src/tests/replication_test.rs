//! Several replicas of one partition agree, survive faults, and never answer for votes that they
//! have lost.

use callboard_machine::partition::PartitionResponse;
use callboard_proto::raft::Append;
use callboard_proto::raft::message::Body;
use futures_util::TryStreamExt;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::storage::RaftLogReader;

use super::cluster::{Cluster, P0, eventually, node, others};
use super::*;
use crate::convert::peer::{ReplicaResponse, append_to_proto, encode_message, vote_to_proto};
use crate::state::command_loader::CommandLoader;
use crate::type_config::{EntryPayload, LeaderId, RaftEntry, Vote, log_id};
use crate::{ProposeError, RaftLane, ReceiveError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_replicas_apply_what_one_of_them_accepts() {
    let cluster = Cluster::with_voters(3).await;
    let status = cluster.status(cluster.leader(P0).await, P0).unwrap();
    assert_eq!(
        (
            status.voters.len(),
            status.voters[0].len(),
            status.is_membership_committed
        ),
        (1, 3, true)
    );
    cluster.write(0..50).await;
    for number in 1..=3 {
        cluster.await_keys(number, 0..50).await;
    }
    let epochs: Vec<_> = (1..=3)
        .map(|number| cluster.status(number, P0).unwrap().leader)
        .collect();
    assert!(
        epochs
            .iter()
            .all(|leader| leader == &epochs[0] && leader.is_some()),
        "{epochs:?}"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_no_acknowledged_write_is_lost() {
    let mut cluster = Cluster::with_voters(3).await;
    let killed = cluster.write(0..50).await;
    cluster.kill(killed);
    let rest: Vec<u64> = cluster
        .numbers()
        .into_iter()
        .filter(|number| *number != killed)
        .collect();
    let next = cluster.leader_among(P0, &rest).await;
    assert_ne!(next, killed);
    cluster.write(50..100).await;
    for number in rest {
        cluster.await_keys(number, 0..100).await;
    }
    // The killed node starts again with its data and catches up.
    cluster.restart(killed).await;
    cluster.await_keys(killed, 0..100).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_starts_with_an_older_copy_of_its_data_gets_the_rest_and_harms_no_other_one() {
    let mut cluster = Cluster::with_voters(3).await;
    cluster.write(0..20).await;
    let leader = cluster.leader(P0).await;
    let [follower, _] = others(leader);
    cluster.await_keys(follower, 0..20).await;
    let older = cluster.nodes[&node(follower)].memory.copy();
    cluster.write(20..40).await;
    cluster.await_keys(follower, 0..40).await;
    cluster.kill(follower);
    cluster.restart_with(follower, older).await;
    cluster.write(40..50).await;
    for number in 1..=3 {
        cluster.await_keys(number, 0..50).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_lost_entries_gives_no_vote_until_it_has_them_again() {
    let mut cluster = Cluster::with_voters(3).await;
    let leader = cluster.write(0..10).await;
    let [follower, _] = others(leader);
    cluster.await_keys(follower, 0..10).await;
    let older = cluster.nodes[&node(follower)].memory.copy();
    cluster.write(10..20).await;
    cluster.kill(follower);
    cluster.mesh.isolate(node(follower), (1..=3).map(node));
    cluster.restart_with(follower, older).await;
    let rest = others(follower);
    let leader = cluster
        .status(cluster.leader_among(P0, &rest).await, P0)
        .unwrap();
    let (groups, replica) = (
        cluster.groups(follower),
        cluster.partition(follower).replica().clone(),
    );
    // What the leader of `term` sends to a replica that has confirmed its whole log.
    let append = async |term| {
        let vote = Vote {
            leader_id: LeaderId {
                term,
                voted_for: leader.replica.0,
            },
            committed: true,
        };
        let prev_log_id = Some(log_id(leader.term, leader.last_log));
        let request = AppendEntriesRequest {
            vote,
            prev_log_id,
            entries: Vec::new(),
            leader_commit: None,
        };
        let append = Append {
            acknowledged: leader.last_log,
            ..append_to_proto(&request, Vec::new())
        };
        groups
            .receive(encode_message(
                P0,
                replica.state.replica,
                Body::Append(append),
            ))
            .await
            .unwrap();
    };
    append(0).await;
    assert!(
        !replica.has_lost_entries(),
        "a later leader may have replaced them"
    );
    append(leader.term).await;
    assert!(replica.has_lost_entries());
    eventually("the lease from before its start is over", || {
        replica.former_leader().is_none().then_some(())
    })
    .await;
    let vote = Vote {
        leader_id: LeaderId {
            term: 99,
            voted_for: 1,
        },
        committed: false,
    };
    let ask = |last| {
        let vote = Body::PreVote(vote_to_proto(&VoteRequest::new(vote, Some(last))));
        groups.receive(encode_message(P0, replica.state.replica, vote))
    };
    let refused = ask(log_id(leader.term, leader.last_log - 1)).await;
    assert!(matches!(refused, Err(ReceiveError::Busy(_))), "{refused:?}");
    ask(log_id(leader.term, leader.last_log))
        .await
        .expect("this candidate has them");
    cluster.mesh.heal();
    eventually("it has them again", || {
        (!replica.must_not_campaign()).then_some(())
    })
    .await;
    cluster.await_keys(follower, 0..20).await;
    ask(log_id(leader.term, 1)).await.expect("it answers");
    cluster.shutdown().await;
}

/// openraft holds a whole batch in memory, however large it is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_wait_to_be_applied_without_their_commands() {
    let cluster = Cluster::form(1, 1).await;
    cluster.write(0..10).await;
    let mut log = cluster.partition(1).replica().log.clone();
    let stored = log.try_get_log_entries(..).await.unwrap();
    let is_command = |entry: &RaftEntry| matches!(entry.payload, EntryPayload::Normal(_));
    assert!(stored.iter().any(is_command));

    let batch: Vec<_> = log.entries_stream(..).await.try_collect().await.unwrap();
    assert!(!batch.iter().any(is_command));

    // The steps of the loader end within the batch.
    let mut loader = CommandLoader::new(log);
    let mut loaded = Vec::new();
    for entry in batch {
        loaded.push(loader.load(entry, 2).await.unwrap());
    }
    assert_eq!(loaded, stored);

    let replaced = RaftEntry {
        log_id: log_id(99, 3),
        payload: EntryPayload::Blank,
    };
    assert!(loader.load(replaced, 0).await.is_err());
    cluster.shutdown().await;
}

/// Each change wakes the tasks that watch all groups of the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_is_no_change_of_the_groups_of_its_follower() {
    let cluster = Cluster::with_voters(3).await;
    let leader = cluster.write(0..1).await;
    let follower = leader % 3 + 1;
    let changes = cluster.groups(follower).changes();
    let before = *changes.borrow();

    cluster.write(1..101).await;
    cluster.await_keys(follower, 0..101).await;

    // The last change of membership, or an election on a busy machine, may still count.
    let counted = *changes.borrow() - before;
    assert!(counted < 20, "{counted} changes during 100 writes");
    cluster.shutdown().await;
}

/// The lease of the leader relies on what the voter had confirmed before it was killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_has_just_started_votes_only_for_its_former_leader() {
    let mut cluster = Cluster::with_voters(3).await;
    let leader = cluster.write(0..10).await;
    let [voter, other] = others(leader);
    cluster.await_keys(voter, 0..10).await;
    cluster.kill(voter);
    cluster.mesh.isolate(node(voter), (1..=3).map(node));
    cluster.restart(voter).await;
    let (groups, replica) = (
        cluster.groups(voter),
        cluster.partition(voter).replica().clone(),
    );
    let ask = |candidate| {
        let vote = Vote {
            leader_id: LeaderId {
                term: 99,
                voted_for: cluster.replica(candidate, P0).0,
            },
            committed: false,
        };
        let request = Body::PreVote(vote_to_proto(&VoteRequest::new(vote, Some(log_id(98, 99)))));
        groups.receive(encode_message(P0, replica.state.replica, request))
    };
    let (refused, given) = (ask(other).await, ask(leader).await);
    assert!(
        replica.former_leader().is_some(),
        "this machine was too slow for the test"
    );
    assert!(matches!(refused, Err(ReceiveError::Busy(_))), "{refused:?}");
    let Ok(ReplicaResponse::Voted(given)) = ReplicaResponse::decode(&given.unwrap()) else {
        panic!("a vote")
    };
    assert!(given.vote_granted);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_commits_nothing() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    cluster.mesh.isolate(node(leader), (1..=3).map(node));
    let write = command(lease.epoch(), actor("tom"), vec![upsert("key-0", "fish")]);
    let proposal = {
        let partition = cluster.partition(leader);
        tokio::spawn(async move { partition.propose(write).await })
    };
    let rest = others(leader);
    cluster.leader_among(P0, &rest).await;
    assert_eq!(cluster.count_applied(leader, 0..1), 0);
    cluster.write(1..10).await;
    cluster.mesh.heal();
    // The entry of the former leader is lost, and the proposer gets the response that the outcome
    // is unknown.
    let outcome = proposal.await.unwrap();
    assert!(
        matches!(
            outcome,
            Err(ProposeError::Unknown | ProposeError::NotReady { .. })
        ),
        "{outcome:?}"
    );
    cluster.await_keys(leader, 1..10).await;
    assert_eq!(
        (1..=3)
            .map(|number| cluster.count_applied(number, 0..1))
            .sum::<usize>(),
        0
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_at_once_may_lose_their_power() {
    let mut cluster = Cluster::with_voters(3).await;
    cluster.write(0..50).await;
    (1..=3).for_each(|number| cluster.kill(number));
    for number in 1..=3 {
        cluster.restart(number).await;
    }
    cluster.write(50..60).await;
    for number in 1..=3 {
        cluster.await_keys(number, 0..60).await;
    }
    cluster.shutdown().await;
}

/// Each term needs a sync. If each beat began another term, the node would never start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_campaigns_once_while_its_disk_is_slow() {
    let mut cluster = Cluster::form(1, 1).await;
    cluster.write(0..1).await;
    let term = cluster.status(1, P0).unwrap().term;
    cluster.kill(1);

    let memory = cluster.nodes[&node(1)].memory.clone();
    let sync_time = cluster.config.heartbeat * 10;
    memory.hold_commits();
    tokio::spawn(async move {
        tokio::time::sleep(sync_time).await;
        memory.release_commits();
    });
    cluster.restart(1).await;

    cluster.write(1..2).await;
    assert_eq!(cluster.status(1, P0).unwrap().term, term + 1);
    cluster.shutdown().await;
}

/// The election timeout and the lease are longer than this test waits. So the former leader must
/// ask at once, and get the votes at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_starts_again_as_a_whole_waits_for_no_timeout() {
    let mut cluster = Cluster::with_voters(3).await;
    let leader = cluster.write(0..10).await;
    // The two followers may have committed the last entry alone. They would not vote for a replica
    // that lacks it.
    cluster
        .wait_until_caught_up(P0, cluster.replica(leader, P0))
        .await;
    (1..=3).for_each(|number| cluster.kill(number));
    (cluster.config.election_min, cluster.config.election_max) =
        (Duration::from_secs(600), Duration::from_secs(900));
    for number in 1..=3 {
        cluster.restart(number).await;
    }
    assert_eq!(cluster.leader(P0).await, leader);
    cluster.write(10..20).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_only_the_followers_have_synced_survives_the_end_of_all() {
    let mut cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    cluster.nodes[&node(leader)].memory.hold_commits();
    let write = command(lease.epoch(), actor("tom"), vec![upsert("key-0", "fish")]);
    assert_eq!(
        cluster.partition(leader).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    (1..=3).for_each(|number| cluster.kill(number));
    for number in 1..=3 {
        cluster.restart(number).await;
    }
    cluster.await_keys(leader, 0..1).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_disk_neither_votes_nor_answers_under_its_old_id() {
    let mut cluster = Cluster::with_voters(3).await;
    let leader = cluster.write(0..10).await;
    let [wiped, third] = others(leader);
    let old = cluster.replica(wiped, P0);
    cluster.kill(wiped);
    cluster.restart_wiped(wiped).await;
    // Without the third node there is no quorum, and the wiped one must not count.
    cluster.mesh.isolate(node(third), (1..=3).map(node));
    let partition = cluster.partition(leader);
    let lease = partition.claim(9, NOW, Duration::from_secs(1));
    let claimed = tokio::time::timeout(Duration::from_secs(3), lease).await;
    assert!(
        !matches!(claimed, Ok(Ok(_))),
        "one of three voters could claim"
    );
    assert_eq!(cluster.status(wiped, P0), None);
    cluster.mesh.heal();
    // It joins again under a different id, and takes the place of the lost replica.
    let fresh = cluster.add_learner(P0, wiped).await;
    assert_ne!(fresh, old);
    let voters = [leader, third]
        .map(|number| cluster.replica(number, P0))
        .into_iter()
        .chain([fresh]);
    cluster.change_voters(P0, voters.collect()).await;
    let leader = cluster.leader(P0).await;
    cluster
        .groups(leader)
        .remove_learner(P0, old)
        .await
        .unwrap();
    assert!(
        !cluster
            .status(leader, P0)
            .unwrap()
            .members
            .contains_key(&old)
    );
    cluster.await_keys(wiped, 0..10).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_answers_do_not_stop_replication() {
    let cluster = Cluster::with_voters(3).await;
    let leader = cluster.write(0..10).await;
    for other in others(leader) {
        cluster
            .mesh
            .drop_next_responses(node(leader), node(other), 5);
    }
    let (leader, lease) = cluster.claim().await;
    let write = command(lease.epoch(), actor("tom"), vec![upsert("key-10", "fish")]);
    assert_eq!(
        cluster.partition(leader).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    for number in 1..=3 {
        cluster.await_keys(number, 0..11).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_gets_no_heartbeats_does_not_disturb_the_others() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    let [cut_off, _] = others(leader);
    let term = cluster.status(leader, P0).unwrap().term;
    // It gets no heartbeat, and may ask for votes.
    cluster.mesh.cut(node(leader), node(cut_off));
    tokio::time::sleep(Duration::from_secs(3)).await;
    lease.check().unwrap();
    assert_eq!(cluster.status(leader, P0).unwrap().term, term);
    let write = command(lease.epoch(), actor("tom"), vec![upsert("key-0", "fish")]);
    assert_eq!(
        cluster.partition(leader).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    cluster.mesh.heal();
    cluster.await_keys(cut_off, 0..1).await;
    lease.check().unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_entries_use_the_other_lane_in_messages_of_limited_size() {
    let mut cluster = Cluster::form(2, 1).await;
    let (_, lease) = cluster.claim().await;
    for key in 0..12 {
        let large = vec![key; 700 << 10];
        let write = command(
            lease.epoch(),
            actor("tom"),
            vec![upsert(&format!("key-{key}"), large)],
        );
        assert_eq!(
            cluster.partition(1).propose(write).await.unwrap(),
            PartitionResponse::Done
        );
    }
    cluster.add_learner(P0, 2).await;
    cluster.await_keys(2, 0..12).await;
    let (small, large) = (
        cluster.mesh.count(node(1), node(2), RaftLane::Raft),
        cluster.mesh.count(node(1), node(2), RaftLane::Bulk),
    );
    assert!(small.largest <= 257 << 10, "{small:?}");
    assert!(
        large.largest <= (2 << 20) + 1_024 && large.messages >= 4,
        "{large:?}"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_larger_than_a_message_still_arrives() {
    let mut cluster = Cluster::form(2, 1).await;
    let (_, lease) = cluster.claim().await;
    let write = command(
        lease.epoch(),
        actor("tom"),
        vec![upsert("key-0", vec![7; 5 << 20])],
    );
    assert_eq!(
        cluster.partition(1).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    cluster.add_learner(P0, 2).await;
    cluster.await_keys(2, 0..1).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_link_delays_only_the_replica_behind_it() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    let [slow, _] = others(leader);
    cluster
        .mesh
        .delay(node(leader), node(slow), Duration::from_millis(40));
    for key in 0..20 {
        let write = command(
            lease.epoch(),
            actor("tom"),
            vec![upsert(&format!("key-{key}"), "fish")],
        );
        assert_eq!(
            cluster.partition(leader).propose(write).await.unwrap(),
            PartitionResponse::Done
        );
    }
    lease.check().unwrap();
    eventually(
        "the replica behind the slow link has the entries too",
        || (cluster.count_applied(slow, 0..20) == 20).then_some(()),
    )
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_takes_no_message_that_is_meant_for_another() {
    let cluster = Cluster::with_voters(3).await;
    let (leader, _) = cluster.claim().await;
    let [follower, _] = others(leader);
    let own = cluster.replica(follower, P0).0;
    let vote = Vote {
        leader_id: LeaderId {
            term: 99,
            voted_for: 77,
        },
        committed: false,
    };
    let ask = |to| {
        encode_message(
            P0,
            to,
            Body::Vote(vote_to_proto(&VoteRequest::new(vote, Some(log_id(99, 99))))),
        )
    };
    let groups = cluster.groups(follower);
    let refused = groups.receive(ask(own + 1)).await;
    assert!(
        matches!(refused, Err(ReceiveError::NotHere { group: P0, .. })),
        "{refused:?}"
    );
    assert!(cluster.status(follower, P0).unwrap().term < 99);
    // The right replica responds, although its leader's lease does not let it grant a vote.
    let Ok(ReplicaResponse::Voted(response)) =
        ReplicaResponse::decode(&groups.receive(ask(own)).await.unwrap())
    else {
        panic!("a vote")
    };
    assert!(!response.vote_granted);
    for garbage in [&b""[..], &[1], &[7, 7, 7]] {
        let refused = groups.receive(Bytes::from_static(garbage)).await;
        assert!(
            matches!(refused, Err(ReceiveError::Malformed(_))),
            "{refused:?}"
        );
    }
    cluster.shutdown().await;
}
