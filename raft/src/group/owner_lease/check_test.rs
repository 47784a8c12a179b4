//! When an owner may act: only while its lease is not over and a quorum has responded within the
//! lease time.

use std::collections::BTreeSet;

use callboard_storage::MemoryDisk;
use openraft::async_runtime::watch::Watch;
use openraft::membership::Membership;
use openraft::metrics::SerdeInstant;
use openraft_rt_tokio::TokioWatch;

use super::*;
use crate::tests::{claim, first_partition, start_in};
use crate::type_config::StoredMembership;

/// The lease as it would be if a second voter counted, and the quorum had last responded `ago`
/// before now.
fn acked(lease: &OwnerLease, ago: Duration) -> OwnerLease {
    let mut metrics = lease.metrics.borrow_watched().clone();
    let voters = Membership::new_with_defaults(vec![BTreeSet::from([1, 2])], []);
    metrics.membership_config = Arc::new(StoredMembership::new(None, voters));
    metrics.last_quorum_acked = Some(SerdeInstant::new(TokioInstant::now() - ago));
    let (_sender, metrics) = TokioWatch::channel(metrics);
    OwnerLease {
        metrics,
        ..lease.clone()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_answer_of_a_quorum_an_owner_may_act_for_the_lease_time() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let lease = claim(&first_partition(&groups)).await;
    let lease_time = lease.source.replica.timing.election_max;
    acked(&lease, Duration::ZERO)
        .check()
        .expect("just answered");
    assert!(
        acked(&lease, lease::usable_duration(lease_time))
            .check()
            .is_err(),
        "the quorum may have another leader by its own clocks"
    );
    assert!(acked(&lease, lease_time).check().is_err());
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_resigned_may_not_act() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let lease = claim(&first_partition(&groups)).await;
    lease.check().expect("it owns the partition");
    lease.resign();
    assert!(lease.check().is_err());
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_may_not_act_after_a_later_claim() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let earlier = claim(&first_partition(&groups)).await;
    let later = claim(&first_partition(&groups)).await;
    assert!(earlier.check().is_err());
    later.check().expect("it owns the partition");
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_may_not_act_while_its_leadership_is_transferred() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let lease = claim(&first_partition(&groups)).await;
    lease.source.replica.stop_leading(lease.terms.term);
    assert!(lease.check().is_err());
    groups.shutdown().await;
}
