//! Random faults, and what must hold through all of them: one owner at a time, and no acknowledged
//! write is lost.
//!
//! Each node claims whenever it leads, and acts for as long as the check of its lease allows. At
//! the end the test compares the times at which the checks passed. A failed run prints its seed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use callboard_machine::partition::PartitionResponse;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::cluster::{Cluster, P0, node};
use super::*;

const ROUNDS: usize = 5;

/// One epoch, as its owner saw it.
#[derive(Debug, Clone, Copy)]
struct OwnedEpoch {
    number: u64,
    epoch: Epoch,
    /// When the claim was answered.
    since: Instant,
    /// When the check passed for the last time, or a moment later.
    until: Instant,
}

/// What the owners did.
#[derive(Default)]
struct Record {
    owned_epochs: Mutex<Vec<OwnedEpoch>>,
    acknowledged: Mutex<Vec<u64>>,
    next: AtomicU64,
    over: AtomicBool,
}

/// Owns the partition whenever it can, until the test or the node ends.
async fn own(number: u64, partition: PartitionReplica, record: Arc<Record>) {
    let mut leading = partition.leading();
    while !record.over.load(Ordering::Acquire) {
        let wait = tokio::time::timeout(
            Duration::from_millis(50),
            leading.wait_for(|leading| *leading),
        );
        match wait.await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return,
            Err(_) => continue,
        }
        let claim = partition.claim(number, NOW, Duration::from_secs(1));
        let Ok(Ok(lease)) = tokio::time::timeout(Duration::from_secs(5), claim).await else {
            continue;
        };
        let since = Instant::now();
        let mut owned = OwnedEpoch {
            number,
            epoch: lease.epoch(),
            since,
            until: since,
        };
        let writer = tokio::spawn(write(partition.clone(), lease.clone(), record.clone()));
        // A lapsed lease is not the end: the check may pass again.
        while !record.over.load(Ordering::Acquire) && !writer.is_finished() {
            let now = Instant::now();
            if lease.check().is_ok() {
                owned.until = now;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        record.owned_epochs.lock().push(owned);
    }
}

async fn write(partition: PartitionReplica, lease: OwnerLease, record: Arc<Record>) {
    let ended = lease.ended();
    let mut ended = std::pin::pin!(ended);
    while !record.over.load(Ordering::Acquire) {
        let key = record.next.fetch_add(1, Ordering::Relaxed);
        let command = command(
            lease.epoch(),
            actor("tom"),
            vec![upsert(&format!("key-{key}"), "fish")],
        );
        tokio::select! {
            biased;
            () = &mut ended => return,
            outcome = partition.propose(command) => match outcome {
                Ok(PartitionResponse::Done) => record.acknowledged.lock().push(key),
                Ok(_) => return,
                Err(_) => {}
            },
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn disturb(cluster: &mut Cluster, random: &mut StdRng, record: &Arc<Record>) {
    // Mostly the leader, because faults of other nodes have little effect.
    let leader = (1..=3).find(|number| {
        cluster
            .status(*number, P0)
            .is_some_and(|status| status.is_leader())
    });
    let of = leader
        .filter(|_| random.random_bool(0.7))
        .unwrap_or_else(|| random.random_range(1..=3));
    let other = 1 + (of + random.random_range(0..2)) % 3;
    match random.random_range(0..8) {
        0..3 => cluster.mesh.isolate(node(of), (1..=3).map(node)),
        3 => cluster.mesh.cut(node(of), node(other)),
        4 => cluster.mesh.drop_responses(node(of), node(other)),
        5 => cluster.mesh.delay(
            node(of),
            node(other),
            Duration::from_millis(random.random_range(1..120)),
        ),
        6 => {
            cluster.kill(of);
            tokio::time::sleep(Duration::from_millis(random.random_range(0..900))).await;
            cluster.restart(of).await;
            tokio::spawn(own(of, cluster.partition(of), record.clone()));
        }
        _ => {
            let target = cluster.replica(other, P0);
            // The transfer may be impossible, which is an error that does not matter here.
            drop(cluster.groups(of).transfer_leader(P0, target).await);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_random_faults_there_is_one_owner_at_a_time_and_no_acknowledged_write_is_lost() {
    let seed = rand::random();
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::with_voters(3).await;
    let record = Arc::<Record>::default();
    for number in 1..=3 {
        tokio::spawn(own(number, cluster.partition(number), record.clone()));
    }
    for _ in 0..ROUNDS {
        disturb(&mut cluster, &mut random, &record).await;
        tokio::time::sleep(Duration::from_millis(random.random_range(1_000..4_000))).await;
        if random.random_bool(0.6) {
            cluster.mesh.heal();
        }
    }
    cluster.mesh.heal();
    let before = record.acknowledged.lock().len();
    super::cluster::eventually("the group accepts writes again", || {
        (record.acknowledged.lock().len() > before + 10).then_some(())
    })
    .await;
    record.over.store(true, Ordering::Release);
    let acknowledged = record.acknowledged.lock().clone();
    for number in 1..=3 {
        for key in &acknowledged {
            cluster.await_keys(number, *key..*key + 1).await;
        }
    }
    cluster.shutdown().await;
    let owned_epochs: BTreeMap<Epoch, Vec<OwnedEpoch>> =
        record
            .owned_epochs
            .lock()
            .iter()
            .fold(BTreeMap::new(), |mut owned_epochs, owned| {
                owned_epochs.entry(owned.epoch).or_default().push(*owned);
                owned_epochs
            });
    assert!(
        owned_epochs.values().all(|same| same.len() == 1),
        "seed {seed}: two nodes owned one epoch: {owned_epochs:?}"
    );
    let owned_epochs: Vec<OwnedEpoch> = owned_epochs.into_values().flatten().collect();
    let mut owner: Option<OwnedEpoch> = None;
    for owned in owned_epochs {
        if let Some(owner) = owner {
            assert!(
                owner.until < owned.since,
                "seed {seed}: node {} and node {}: {owner:?} {owned:?}",
                owner.number,
                owned.number
            );
        }
        owner = owner
            .filter(|owner| owner.until > owned.until)
            .or(Some(owned));
    }
}
