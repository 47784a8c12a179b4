//! Groups are formed, restarted, and crash.

use std::collections::BTreeMap;

use callboard_machine::meta::{MetaCommand, MetaResponse};
use callboard_machine::partition::PartitionResponse;
use callboard_storage::{CommitFault, FaultPlan, OpenOptions};
use callboard_types::GroupId;

use super::*;
use crate::StartError;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_directory_holds_no_groups_until_a_cluster_is_formed() {
    let groups = open(MemoryDisk::new().open()).await;
    assert!(groups.needs_cluster() && groups.partitions().is_empty());
    bootstrap(&groups, 4).await;
    assert!(!groups.needs_cluster());
    assert_eq!(
        groups
            .partitions()
            .iter()
            .map(PartitionReplica::id)
            .collect::<Vec<_>>(),
        [0, 1, 2, 3].map(PartitionId)
    );
    assert!(
        groups
            .partitions()
            .iter()
            .all(|partition| *partition.leading().borrow())
    );
    let meta = groups.meta().watch().borrow().clone();
    assert_eq!(meta.settings, Some(settings(4)));
    assert_eq!(meta.nodes[&NODE], node_record());
    assert!(
        meta.partitions
            .values()
            .all(|record| record.initialized && record.version == 1)
    );
    groups.shutdown().await;
}

/// An observer that reads the partition's status when a batch is applied. At that moment no
/// response has left, and openraft does not know of the batch.
#[derive(Default)]
struct StatusProbe {
    groups: Mutex<Option<Groups>>,
    applied: Mutex<Option<u64>>,
}

impl ApplyObserver for StatusProbe {
    fn on_applied(&self, partition: PartitionId, _effects: &[PartitionEffect]) {
        if let Some(groups) = &*self.groups.lock() {
            let status = groups.status(GroupId::Partition(partition));
            *self.applied.lock() = status.map(|status| status.applied);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_shows_a_write_as_applied_before_it_is_acknowledged() {
    let probe = Arc::new(StatusProbe::default());
    let stores = MemoryDisk::new().open();
    let groups = Groups::open(config(), stores, probe.clone(), Arc::new(NoPeers))
        .await
        .unwrap();
    bootstrap(&groups, 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;

    *probe.groups.lock() = Some(groups.clone());
    let write = command(lease.epoch(), actor("tom"), vec![put_reminder("feed", NOW)]);
    partition.propose(write).await.unwrap();
    *probe.groups.lock() = None;

    let status = groups.status(GroupId::Partition(partition.id())).unwrap();
    assert_eq!(*probe.applied.lock(), Some(status.last_log));
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_finds_state_epoch_and_cluster_as_they_were() {
    let memory = MemoryDisk::new();
    let groups = start_in(&memory, 2).await;
    let cluster = groups.meta().watch().borrow().cluster;
    let lease = claim(&first_partition(&groups)).await;
    let write = command(
        lease.epoch(),
        actor("tom"),
        vec![upsert("food", "fish"), put_reminder("feed", NOW)],
    );
    assert_eq!(
        first_partition(&groups).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    groups.shutdown().await;

    let groups = start_in(&memory, 2).await;
    assert!(!groups.needs_cluster());
    assert_eq!(groups.meta().watch().borrow().cluster, cluster);
    let reader = first_partition(&groups).reader();
    assert_eq!(stored(&reader, "food"), Some(Bytes::from("fish")));
    assert_eq!(reader.scan_due(None, 9).unwrap().len(), 1);
    let next = claim(&first_partition(&groups)).await;
    assert_eq!((lease.epoch(), next.epoch()), (Epoch(1), Epoch(2)));
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_from_disk_finds_state_and_epoch_as_they_were() {
    let dir = tempfile::tempdir().unwrap();
    let stores = || {
        let options = OpenOptions {
            memory_bytes: 1 << 20,
            ..OpenOptions::default()
        };
        callboard_storage::open(dir.path(), &options).unwrap()
    };
    let groups = start(stores(), 2).await;
    let lease = claim(&first_partition(&groups)).await;
    let write = command(lease.epoch(), actor("tom"), vec![upsert("food", "fish")]);
    assert_eq!(
        first_partition(&groups).propose(write).await.unwrap(),
        PartitionResponse::Done
    );
    drop(lease);
    groups.shutdown().await;

    let groups = start(stores(), 2).await;
    assert_eq!(
        stored(&first_partition(&groups).reader(), "food"),
        Some(Bytes::from("fish"))
    );
    assert_eq!(claim(&first_partition(&groups)).await.epoch(), Epoch(2));
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_keeps_every_acknowledged_write_flushed_or_not() {
    let memory = MemoryDisk::new();
    let mut written = BTreeMap::new();
    for round in 1..=6_u64 {
        let groups = start_in(&memory, 3).await;
        for partition in groups.partitions() {
            let lease = claim(&partition).await;
            assert_eq!(lease.epoch(), Epoch(round));
            for n in 0..20 {
                let key = format!("{round}-{n}");
                let write = command(lease.epoch(), actor("tom"), vec![upsert(&key, key.clone())]);
                assert_eq!(
                    partition.propose(write).await.unwrap(),
                    PartitionResponse::Done
                );
                written.insert((partition.id(), key.clone()), key);
                if n == 10 && round % 2 == 0 {
                    groups.flush().await.unwrap();
                }
            }
        }
        memory.crash();
    }
    let groups = start_in(&memory, 3).await;
    for ((partition, key), expected) in &written {
        let reader = groups.partition(*partition).unwrap().reader();
        let found = reader
            .state(&actor("tom"), key, NOW)
            .unwrap()
            .map(|value| value.value);
        assert_eq!(
            found,
            Some(Bytes::from(expected.clone())),
            "{partition} {key}"
        );
    }
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_during_concurrent_writes_loses_no_acknowledged_one_and_leaves_no_half_of_one() {
    let (mut cut_off, mut written) = (0, 0);
    for cut in [45, 60, 61, 80, 111, 150] {
        let memory = MemoryDisk::new();
        let fault = if cut % 2 == 0 {
            CommitFault::CrashBefore
        } else {
            CommitFault::CrashAfter
        };
        memory.plan_faults(FaultPlan::from([(cut, fault)]));
        let groups = start_in(&memory, 2).await;
        // All claims come first. Otherwise the writers of one partition could reach the crash
        // before the next claim.
        let mut claimed = Vec::new();
        for partition in groups.partitions() {
            claimed.push((claim(&partition).await.epoch(), partition));
        }
        let mut writers = tokio::task::JoinSet::new();
        for (epoch, partition) in claimed {
            for writer in 0..8 {
                let partition = partition.clone();
                writers.spawn(async move {
                    let mut acknowledged = Vec::new();
                    for n in 0..1_000 {
                        let key = format!("{writer}-{n}");
                        let pair = vec![
                            upsert(&format!("{key}-a"), "x"),
                            upsert(&format!("{key}-b"), "x"),
                        ];
                        match partition.propose(command(epoch, actor("tom"), pair)).await {
                            Ok(response) => assert_eq!(response, PartitionResponse::Done),
                            Err(_) => break,
                        }
                        acknowledged.push((partition.id(), key));
                    }
                    acknowledged
                });
            }
        }
        let acknowledged: Vec<_> = writers.join_all().await.into_iter().flatten().collect();
        cut_off += usize::from(memory.commits() >= cut);
        written += acknowledged.len();
        drop(groups);
        memory.crash();
        memory.plan_faults(FaultPlan::new());
        let groups = start_in(&memory, 2).await;
        let has = |partition: PartitionId, key: &str| {
            let reader = groups.partition(partition).unwrap().reader();
            reader.state(&actor("tom"), key, NOW).unwrap().is_some()
        };
        for (partition, key) in &acknowledged {
            assert!(has(*partition, &format!("{key}-a")), "cut at {cut}: {key}");
        }
        for partition in [0, 1].map(PartitionId) {
            for n in 0..1_000 {
                for writer in 0..8 {
                    let halves = [format!("{writer}-{n}-a"), format!("{writer}-{n}-b")];
                    assert_eq!(
                        has(partition, &halves[0]),
                        has(partition, &halves[1]),
                        "cut at {cut}: {halves:?}"
                    );
                }
            }
        }
        groups.shutdown().await;
    }
    assert_eq!(cut_off, 6, "every crash happened during the writes");
    assert!(written > 100, "{written} writes were acknowledged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_waits_for_an_answer_learns_that_the_group_has_ended() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let replica = groups
        .inner
        .replica(GroupId::Partition(PartitionId(0)))
        .unwrap();
    // A message that reaches the core's channel at the moment of its end gets no response, like
    // this request.
    let waiting = tokio::spawn({
        let replica = replica.clone();
        async move {
            replica
                .wait_for_response(std::future::pending::<()>())
                .await
        }
    });
    assert_eq!(
        replica.wait_for_response(std::future::ready(1)).await,
        Some(1)
    );
    groups.shutdown().await;
    let result = tokio::time::timeout(Duration::from_secs(30), waiting)
        .await
        .expect("it waits for ever");
    assert_eq!(result.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_was_not_synced_is_not_acknowledged_and_may_be_lost() {
    let memory = MemoryDisk::new();
    let groups = start_in(&memory, 1).await;
    let partition = first_partition(&groups);
    let lease = claim(&partition).await;
    memory.hold_commits();
    let write = command(lease.epoch(), actor("tom"), vec![upsert("food", "fish")]);
    let (writer, commits) = (partition.clone(), memory.commits());
    let proposal = tokio::spawn(async move { writer.propose(write).await });
    // The commit has begun and is blocked.
    let waiting = memory.clone();
    tokio::task::spawn_blocking(move || waiting.await_commit(commits + 1))
        .await
        .unwrap();
    assert!(!proposal.is_finished());
    assert_eq!(
        partition
            .reader()
            .state(&actor("tom"), "food", NOW)
            .unwrap(),
        None
    );
    proposal.abort();
    memory.release_commits();
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_that_a_crash_interrupted_is_continued() {
    let whole = MemoryDisk::new();
    start_in(&whole, 2).await.shutdown().await;
    for cut in 1..=whole.commits() {
        let fault = if cut % 2 == 0 {
            CommitFault::CrashBefore
        } else {
            CommitFault::CrashAfter
        };
        let memory = MemoryDisk::new();
        memory.plan_faults(FaultPlan::from([(cut, fault)]));
        let forming = open(memory.open()).await;
        tokio::select! {
            _ = forming.bootstrap(settings(2), node_record(), NOW) => {}
            _ = forming.failed() => {}
        }
        drop(forming);
        memory.crash();
        // If the bootstrap has ended before the planned crash, the crash must not happen later.
        memory.plan_faults(FaultPlan::new());
        let groups = start_in(&memory, 2).await;
        assert!(!groups.needs_cluster(), "cut at {cut}");
        let meta = groups.meta().watch().borrow().clone();
        assert!(
            meta.partitions
                .values()
                .all(|record| record.version == 1 && record.replicas.len() == 1)
        );
        for partition in groups.partitions() {
            assert_eq!(claim(&partition).await.epoch(), Epoch(1));
        }
        groups.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_cluster_name_is_refused() {
    let memory = MemoryDisk::new();
    let groups = start_in(&memory, 1).await;
    let other = ClusterSettings {
        name: "other".to_owned(),
        ..settings(1)
    };
    let refused = groups.bootstrap(other, node_record(), NOW).await;
    assert!(
        matches!(refused, Err(StartError::Mismatch(_))),
        "{refused:?}"
    );
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_that_were_not_created_together_are_quarantined() {
    let stores = StorePair {
        paired: false,
        ..MemoryDisk::new().open()
    };
    let refused = open_with(config(), stores).await.err();
    assert!(
        matches!(refused, Some(StartError::Quarantined(_))),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_without_its_state_is_quarantined() {
    let (memory, empty) = (MemoryDisk::new(), MemoryDisk::new());
    start_in(&memory, 1).await.shutdown().await;
    let stores = StorePair {
        state: empty.open().state,
        ..memory.open()
    };
    let refused = open_with(config(), stores).await.err();
    assert!(
        matches!(refused, Some(StartError::Quarantined(_))),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_meta_group_keeps_its_settings_and_types_over_a_restart() {
    let memory = MemoryDisk::new();
    let groups = start_in(&memory, 1).await;
    let types = vec!["cat".to_owned(), "dog".to_owned()];
    let register = MetaCommand::RegisterTypes {
        namespace: "default".to_owned(),
        app_id: "zoo".to_owned(),
        types,
    };
    let mut watch = groups.meta().watch();
    watch.mark_unchanged();
    assert_eq!(
        groups.meta().propose(register).await.unwrap(),
        MetaResponse::Done
    );
    assert!(watch.has_changed().unwrap());
    memory.crash();
    let groups = start_in(&memory, 1).await;
    let types = groups.meta().watch().borrow().types.clone();
    assert_eq!(types[&("default".to_owned(), "cat".to_owned())], "zoo");
    groups.shutdown().await;
}
