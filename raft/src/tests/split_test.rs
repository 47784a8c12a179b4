//! A partition splits by one entry of its log. Each half then has exactly its own actors, whatever
//! happens to the other.

use callboard_machine::meta::MetaCommand;
use callboard_machine::partition::{ActorOp, IntentId, PartitionResponse, SplitCommand};
use callboard_storage::{StateBatch, StateTable, keyspace};
use callboard_types::{GroupId, HashRange};

use super::cluster::{Cluster, P0, eventually, node};
use super::*;
use crate::HoldError;
use crate::state::shared_rows;

const CHILD: PartitionId = PartitionId(1);
const P1: GroupId = GroupId::Partition(CHILD);
const CATS: usize = 20;

/// The cats of a partition with this modulus.
fn cats(partition: u32, modulus: u32) -> BTreeSet<ActorKey> {
    let range = HashRange {
        partition: PartitionId(partition),
        modulus,
    };
    (0..CATS)
        .map(|number| actor(&number.to_string()))
        .filter(|cat| range.contains(cat))
        .collect()
}

/// Gives each cat a value and a reminder.
async fn feed(
    partition: &PartitionReplica,
    epoch: Epoch,
    cats: BTreeSet<ActorKey>,
    food: &'static str,
) {
    for cat in cats {
        let write = command(
            epoch,
            cat,
            vec![upsert("food", food), put_reminder("feed", NOW)],
        );
        assert_eq!(
            partition.propose(write).await.unwrap(),
            PartitionResponse::Done
        );
    }
}

async fn split(partition: &PartitionReplica, modulus: u32) {
    partition
        .split(SplitCommand {
            modulus,
            forks: true,
            recovery_generation: 0,
        })
        .await
        .unwrap();
}

async fn opened(groups: &Groups, partition: u32) -> PartitionReplica {
    eventually("the child is open", || {
        groups.partition(PartitionId(partition))
    })
    .await
}

async fn leading(groups: &Groups, partition: u32) -> PartitionReplica {
    let replica = opened(groups, partition).await;
    replica.leading().wait_for(|leads| *leads).await.unwrap();
    replica
}

fn listed(partition: &PartitionReplica) -> BTreeSet<ActorKey> {
    partition
        .reader()
        .scan_due(None, 2 * CATS)
        .unwrap()
        .into_iter()
        .map(|due| due.cursor.actor)
        .collect()
}

/// The replica lists exactly these cats, and has the value of each.
fn assert_has(partition: &PartitionReplica, cats: &BTreeSet<ActorKey>) {
    assert_eq!(listed(partition), *cats);
    assert!(cats.iter().all(|cat| {
        partition
            .reader()
            .state(cat, "food", NOW)
            .unwrap()
            .is_some()
    }));
}

/// The values are read only after the wait. Until then, a snapshot can take a listed cat away
/// between two reads.
async fn await_cats(groups: &Groups, partition: u32, modulus: u32) {
    let (replica, own) = (opened(groups, partition).await, cats(partition, modulus));
    eventually("the replica has its cats", || {
        (listed(&replica) == own).then_some(())
    })
    .await;
    assert_has(&replica, &own);
}

/// The values that are in a store under the prefix of a replica, with those of other replicas.
fn stored_values(groups: &Groups, row_prefix: u64) -> usize {
    groups
        .inner
        .stores
        .state
        .keys(
            StateTable::State,
            keyspace::prefix_range(row_prefix),
            usize::MAX,
        )
        .unwrap()
        .len()
}

/// A single node whose only partition has had all cats, and has split. Returns the epoch before
/// that, too.
async fn halved(memory: &MemoryDisk) -> (Groups, Epoch) {
    let groups = start_in(memory, 1).await;
    let epoch = claim(&first_partition(&groups)).await.epoch();
    feed(&first_partition(&groups), epoch, cats(0, 1), "fish").await;
    split(&first_partition(&groups), 2).await;
    leading(&groups, 1).await;
    (groups, epoch)
}

/// Three voters that have all cats. Returns the leader, and the two others.
async fn fed_cluster() -> (Cluster, [u64; 3]) {
    let cluster = Cluster::with_voters(3).await;
    let (leader, lease) = cluster.claim().await;
    feed(
        &cluster.partition(leader),
        lease.epoch(),
        cats(0, 1),
        "fish",
    )
    .await;
    for number in 1..=3 {
        await_cats(cluster.groups(number), 0, 1).await;
    }
    (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_both_halves_the_old_epoch_is_over_and_all_numbers_keep_rising() {
    let (groups, old) = halved(&MemoryDisk::new()).await;
    // A repeat makes no second child, and ends no further epoch.
    let lease = claim(&first_partition(&groups)).await;
    split(&first_partition(&groups), 2).await;
    feed(&first_partition(&groups), lease.epoch(), cats(0, 2), "fish").await;
    assert_eq!(groups.partitions().len(), 2);
    for half in groups.partitions() {
        let own = cats(half.id().0, 2);
        assert_has(&half, &own);
        let (cat, reader) = (own.last().unwrap().clone(), half.reader());
        let numbers = || {
            let revision = reader.state(&cat, "food", NOW).unwrap().unwrap().revision;
            (
                revision,
                reader
                    .reminder(&cat, "feed")
                    .unwrap()
                    .unwrap()
                    .reminder_version,
            )
        };
        let before = numbers();
        let late = half
            .propose(command(old, cat.clone(), vec![upsert("food", "late")]))
            .await
            .unwrap();
        assert!(matches!(late, PartitionResponse::Fenced { .. }), "{late:?}");
        let epoch = claim(&half).await.epoch();
        feed(&half, epoch, [cat.clone()].into(), "milk").await;
        assert!(
            epoch > old && numbers().0 > before.0 && numbers().1 > before.1,
            "{epoch:?} {before:?}"
        );
    }
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_halves_have_the_intents_of_the_parent() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let epoch = claim(&first_partition(&groups)).await.epoch();
    let id = IntentId { epoch, number: 3 };
    let intent = ActorOp::Intent {
        id,
        record: Some("nap".into()),
    };
    first_partition(&groups)
        .propose(command(epoch, actor("felix"), vec![intent]))
        .await
        .unwrap();

    split(&first_partition(&groups), 2).await;
    leading(&groups, 1).await;

    for half in groups.partitions() {
        let intents = half
            .reader()
            .intents(id..IntentId { number: 4, ..id })
            .unwrap();
        assert_eq!(intents, [(id, "nap".into())], "{}", half.id());
    }
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_is_on_disk_before_it_serves() {
    let memory = MemoryDisk::new();
    let (groups, _) = halved(&memory).await;
    let child = leading(&groups, 1).await;
    feed(&child, claim(&child).await.epoch(), cats(1, 2), "milk").await;
    memory.crash();
    let groups = start_in(&memory, 1).await;
    let child = leading(&groups, 1).await;
    claim(&child).await;
    for cat in cats(1, 2) {
        assert_eq!(
            child
                .reader()
                .state(&cat, "food", NOW)
                .unwrap()
                .unwrap()
                .value,
            "milk"
        );
    }
    await_cats(&groups, 0, 2).await;
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_that_leaves_the_node_takes_only_its_own_rows_with_it() {
    for (leaves, stays) in [(0, 1), (1, 0)] {
        let memory = MemoryDisk::new();
        let (groups, _) = halved(&memory).await;
        let (replica, row_prefix) = (
            first_partition(&groups).replica_id(),
            first_partition(&groups).replica().state.row_prefix(),
        );
        groups
            .drop_replica(GroupId::Partition(PartitionId(leaves)), replica)
            .await
            .unwrap();
        // The sweep begins again.
        memory.crash();
        let groups = open(memory.open()).await;
        eventually("the sweep", || {
            (stored_values(&groups, row_prefix) <= cats(stays, 2).len()).then_some(())
        })
        .await;
        assert_has(&opened(&groups, stays).await, &cats(stays, 2));
        groups
            .drop_replica(GroupId::Partition(PartitionId(stays)), replica)
            .await
            .unwrap();
        assert_eq!(stored_values(&groups, row_prefix), 0);
        groups.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_does_not_seem_to_grow_when_the_other_one_leaves() {
    let (groups, _) = halved(&MemoryDisk::new()).await;
    let (db, row_prefix) = (
        groups.inner.stores.state.clone(),
        first_partition(&groups).replica().state.row_prefix(),
    );
    let mean = || shared_rows::mean_bytes(&*db.view().unwrap()).unwrap();
    let before = mean().unwrap();
    let mut uncompacted = StateBatch::default();
    for table in [StateTable::State, StateTable::Reminder] {
        for (key, row) in db
            .scan(table, keyspace::prefix_range(row_prefix), usize::MAX)
            .unwrap()
        {
            uncompacted.put(table, key, row);
        }
    }
    groups
        .drop_replica(P1, first_partition(&groups).replica_id())
        .await
        .unwrap();
    eventually("the sweep", mean).await;
    // This store frees deleted rows at once. The files of RocksDB keep them.
    db.write(uncompacted).unwrap();
    assert_eq!(mean(), Some(before));
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_expire_by_the_clock_of_their_own_half() {
    let (groups, _) = halved(&MemoryDisk::new()).await;
    let later = Timestamp::from_secs(1_800_000_000);
    first_partition(&groups)
        .claim(1, later, Duration::from_secs(1))
        .await
        .unwrap();
    let clocks = shared_rows::clocks(&*groups.inner.stores.state.view().unwrap()).unwrap();
    let of_halves: Vec<_> = clocks
        .iter()
        .filter_map(|clock| Some((clock.range?.partition.0, clock.at)))
        .collect();
    assert_eq!(of_halves, [(0, later), (1, NOW)]);
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proposer_of_a_split_leads_the_child_even_if_the_parent_has_moved() {
    let (cluster, [proposer, successor, _]) = fed_cluster().await;

    // No node can open the child while these locks are held.
    let mut holdings = Vec::new();
    for number in cluster.numbers() {
        holdings.push(cluster.groups(number).inner.holdings.lock().await);
    }
    split(&cluster.partition(proposer), 2).await;
    await_cats(cluster.groups(successor), 0, 2).await;
    cluster
        .groups(proposer)
        .transfer_leader(P0, cluster.replica(successor, P0))
        .await
        .unwrap();
    leading(cluster.groups(successor), 0).await;
    drop(holdings);

    assert_eq!(cluster.leader(P1).await, proposer);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_has_only_the_rows_of_its_half() {
    let (mut cluster, [leader, ..]) = fed_cluster().await;
    split(&cluster.partition(leader), 2).await;
    cluster.join(4).await;
    cluster.add_learner(P1, 4).await;
    await_cats(cluster.groups(4), 1, 2).await;
    let row_prefix = opened(cluster.groups(4), 1)
        .await
        .replica()
        .state
        .row_prefix();
    assert_eq!(
        stored_values(cluster.groups(4), row_prefix),
        cats(1, 2).len()
    );
    // This one gets the parent's whole log, or a snapshot. It was not a member at the split, so it
    // keeps no child.
    cluster.join(5).await;
    cluster.add_learner(P0, 5).await;
    await_cats(cluster.groups(5), 0, 2).await;
    let (groups, row_prefix) = (
        cluster.groups(5),
        cluster.partition(5).replica().state.row_prefix(),
    );
    eventually("the sweep", || {
        (stored_values(groups, row_prefix) == cats(0, 2).len()).then_some(())
    })
    .await;
    assert!(groups.partition(CHILD).is_none());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_sleeps_through_two_splits_makes_all_halves_and_takes_no_empty_one() {
    let (mut cluster, [leader, other, sleeper]) = fed_cluster().await;
    let replica = cluster.replica(sleeper, P0);
    cluster
        .mesh
        .isolate(node(sleeper), [node(leader), node(other)]);
    split(&cluster.partition(leader), 2).await;
    split(&cluster.partition(leader), 4).await;
    split(
        &opened(
            cluster.groups(cluster.leader_among(P1, &[leader, other]).await),
            1,
        )
        .await,
        4,
    )
    .await;
    for child in (1..4).map(|number| GroupId::Partition(PartitionId(number))) {
        let refused = cluster.groups(sleeper).hold(child, replica).await;
        assert!(
            matches!(refused, Err(HoldError::AwaitsSplit(_))),
            "{refused:?}"
        );
    }
    cluster.kill(sleeper);
    cluster.mesh.heal();
    cluster.restart(sleeper).await;
    for partition in 0..4 {
        await_cats(cluster.groups(sleeper), partition, 4).await;
    }
    cluster.shutdown().await;
}

/// Purges all that a node has applied of the parent's log.
async fn purge(cluster: &Cluster, number: u64) {
    let applied = cluster.partition(number).applied_index();
    let metrics = cluster
        .partition(number)
        .replica()
        .raft
        .wait(Some(Duration::from_secs(60)));
    cluster.groups(number).flush().await.unwrap();
    metrics
        .metrics(
            |now| now.purged.is_some_and(|purged| purged.index >= applied),
            "the purge",
        )
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_passes_the_split_by_a_snapshot_gets_the_child_from_its_leader() {
    let (mut cluster, [leader, other, sleeper]) = fed_cluster().await;
    let replica = cluster.replica(sleeper, P0);
    cluster.kill(sleeper);
    split(&cluster.partition(leader), 2).await;
    for number in [leader, other] {
        await_cats(cluster.groups(number), 0, 2).await;
        purge(&cluster, number).await;
    }
    cluster.restart(sleeper).await;
    await_cats(cluster.groups(sleeper), 0, 2).await;
    cluster.groups(sleeper).hold(P1, replica).await.unwrap();
    await_cats(cluster.groups(sleeper), 1, 2).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_stored_the_split_makes_the_child_before_it_takes_a_snapshot() {
    let (mut cluster, [leader, other, late]) = fed_cluster().await;
    // It stores the entry, and never hears that the entry is committed.
    cluster.mesh.cut(node(leader), node(other));
    cluster.mesh.drop_responses(node(leader), node(late));
    let (parent, before) = (
        cluster.partition(leader),
        cluster.status(late, P0).unwrap().last_log,
    );
    let splitting = tokio::spawn(async move {
        drop(
            parent
                .split(SplitCommand {
                    modulus: 2,
                    forks: true,
                    recovery_generation: 0,
                })
                .await,
        );
    });
    eventually("the entry is stored", || {
        (cluster.status(late, P0)?.last_log > before).then_some(())
    })
    .await;
    cluster
        .groups(late)
        .probe_sync(Duration::from_secs(60))
        .await;
    cluster.kill(late);
    cluster.mesh.heal();
    splitting.await.unwrap();
    cluster.write(0..3).await;
    for number in [leader, other] {
        await_cats(cluster.groups(number), 0, 2).await;
        purge(&cluster, number).await;
    }
    cluster.restart(late).await;
    await_cats(cluster.groups(late), 1, 2).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_makes_a_lost_child_again_from_a_parent_that_has_not_split() {
    let (mut cluster, [_, follower, _]) = fed_cluster().await;
    // The first node has the only replica of the meta group. Its table gets the child, and no
    // partition splits.
    let meta = cluster.groups(1).meta();
    let version = meta.state().partitions[&PartitionId(0)].version;
    for command in [
        MetaCommand::Settled { group: P0, version },
        MetaCommand::SetPartitions { partitions: 2 },
        MetaCommand::BeginSplit {
            partition: PartitionId(0),
            version: version + 1,
        },
        MetaCommand::FinishSplit { child: CHILD },
    ] {
        meta.propose(command).await.unwrap();
    }
    assert_eq!(meta.state().partition_map().count(), 2);
    let replica = cluster.replica(1, P0);
    cluster
        .wait_until_caught_up(P0, cluster.replica(follower, P0))
        .await;
    cluster.groups(1).flush().await.unwrap();
    (1..=3).for_each(|number| cluster.kill(number));
    cluster.restart_alone(1, &[P0, P1]).await;
    for partition in 0..2 {
        assert_eq!(
            leading(cluster.groups(1), partition).await.replica_id(),
            replica
        );
        await_cats(cluster.groups(1), partition, 2).await;
    }
    cluster.shutdown().await;
}
