//! Which owner may write, and how an owner lease ends.

use std::collections::BTreeSet;

use callboard_machine::partition::PartitionResponse;
use callboard_types::GroupId;
use rustix::time::{ClockId, clock_gettime};

use super::*;
use crate::ProposeError;
use crate::type_config::ReplicaMember;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_claim_ends_the_lease_and_fences_its_proposals() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let partition = first_partition(&groups);
    let old = claim(&partition).await;
    old.check().unwrap();
    let ended = {
        let old = old.clone();
        tokio::spawn(async move { old.ended().await })
    };
    let current = claim(&partition).await;
    ended.await.unwrap();
    assert!(old.check().is_err());
    current.check().unwrap();
    let stray = command(old.epoch(), actor("tom"), vec![upsert("food", "fish")]);
    assert_eq!(
        partition.propose(stray).await.unwrap(),
        PartitionResponse::Fenced {
            current: current.epoch()
        }
    );
    assert_eq!(
        partition
            .reader()
            .state(&actor("tom"), "food", NOW)
            .unwrap(),
        None
    );
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_resigns_loses_its_lease() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    let ended = {
        let lease = lease.clone();
        tokio::spawn(async move { lease.ended().await })
    };
    lease.resign();
    ended.await.unwrap();
    assert!(lease.check().is_err());
    // The node still leads, but must claim again.
    claim(&partition).await.check().unwrap();
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_of_an_idle_sole_voter_does_not_lapse() {
    let mut config = config();
    (config.heartbeat, config.election_min, config.election_max) = (
        Duration::from_millis(5),
        Duration::from_millis(20),
        Duration::from_millis(30),
    );
    let groups = open_with(config, MemoryDisk::new().open()).await.unwrap();
    bootstrap(&groups, 1).await;
    let lease = claim(&first_partition(&groups)).await;
    let lapse = tokio::time::timeout(Duration::from_millis(300), lease.ended()).await;
    assert!(lapse.is_err(), "it ended");
    lease.check().unwrap();
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_lease_ends_with_its_group() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let (partition, mut leading) = (first_partition(&groups), first_partition(&groups).leading());
    let lease = claim(&partition).await;
    assert!(*leading.borrow_and_update());
    groups.shutdown().await;
    lease.ended().await;
    assert!(lease.check().is_err());
    let late = partition
        .propose(command(lease.epoch(), actor("tom"), vec![]))
        .await;
    assert!(
        matches!(
            late,
            Err(ProposeError::Stopped(_) | ProposeError::NotReady { .. })
        ),
        "{late:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_beyond_the_limit_are_refused_and_abandoned_ones_still_count() {
    let memory = MemoryDisk::new();
    let mut config = config();
    config.max_proposals = 2;
    let groups = open_with(config, memory.open()).await.unwrap();
    bootstrap(&groups, 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    memory.hold_commits();
    let write = |key: &str| command(lease.epoch(), actor("tom"), vec![upsert(key, "fish")]);
    // Two proposals are in flight, and their callers stop waiting.
    for key in ["a", "b"] {
        let proposal = partition.propose(write(key));
        tokio::select! {
            biased;
            outcome = proposal => panic!("{outcome:?} before the commit"),
            () = tokio::task::yield_now() => {}
        }
    }
    let third = partition.propose(write("c")).await;
    assert!(
        matches!(
            third,
            Err(ProposeError::NotReady {
                group: GroupId::Partition(PartitionId(0)),
                leader: None
            })
        ),
        "{third:?}"
    );
    memory.release_commits();
    // Both take effect without a caller. After that they do not count.
    let reader = partition.reader();
    loop {
        match partition.propose(write("d")).await {
            Ok(response) => break assert_eq!(response, PartitionResponse::Done),
            Err(ProposeError::NotReady { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
    for key in ["a", "b", "d"] {
        assert_eq!(stored(&reader, key), Some(Bytes::from("fish")), "{key}");
    }
    assert_eq!(reader.state(&actor("tom"), "c", NOW).unwrap(), None);
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_costs_microseconds() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let lease = claim(&first_partition(&groups)).await;
    let cpu_time = || {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    };

    // The best of several rounds, because other work on the machine only adds time.
    let best = (0..20).map(|_| {
        let start = cpu_time();
        (0..1_000).for_each(|_| lease.check().unwrap());
        cpu_time() - start
    });
    let best = best.min().unwrap();
    assert!(
        best < Duration::from_millis(20),
        "1000 checks took {best:?}"
    );
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_no_quorum_extends_lapses_but_does_not_end() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    let raft = partition.replica().raft.clone();
    // A second voter that never responds.
    raft.add_learner(2, ReplicaMember::default(), false)
        .await
        .unwrap();
    let change = {
        let raft = raft.clone();
        tokio::spawn(async move { raft.change_membership(BTreeSet::from([1, 2]), false).await })
    };
    let both =
        |metrics: &openraft::RaftMetrics<_>| metrics.membership_config.voter_ids().count() == 2;
    raft.wait(Some(Duration::from_secs(10)))
        .metrics(both, "two voters")
        .await
        .unwrap();
    while lease.check().is_ok() {
        tokio::task::yield_now().await;
    }
    let over = tokio::time::timeout(Duration::from_millis(50), lease.ended()).await;
    assert!(over.is_err(), "it ended");
    change.abort();
    groups.shutdown().await;
}
