//! What a backup reads from replicas: cuts, rows and changes.

use std::time::Duration;

use bytes::Bytes;
use callboard_machine::partition::{ActorOp, PartitionResponse};
use callboard_machine::registry::{LARGE_ROWS_FIRST_BYTE, RegistryCommand, RowWrite};
use callboard_proto::calls::CapturedWrite;
use callboard_storage::MemoryDisk;
use callboard_types::{GroupId, PartitionId, ReplicaId};
use futures_util::FutureExt;

use super::cluster::{Cluster, P0, eventually, node, others};
use super::{NOW, actor, claim, command, first_partition, put_reminder, start_in, upsert};
use crate::{CapturedRow, Groups};

const LOG: PartitionId = PartitionId(0);
const LONG: Duration = Duration::from_secs(3_600);

fn describe(log: PartitionId, write: &CapturedWrite) -> String {
    let sign = |is_set: bool| if is_set { '+' } else { '-' };
    match CapturedRow::decode(log, write).expect("the row is decoded") {
        CapturedRow::Value(actor, key, value) => format!("{}{actor} {key}", sign(value.is_some())),
        CapturedRow::NoValues(actor) => format!("-{actor}"),
        CapturedRow::NoValuesIn(actor, keys) => format!("-{actor} {keys:?}"),
        CapturedRow::Reminder(actor, name, reminder) => {
            format!("{}{actor} @{name}", sign(reminder.is_some()))
        }
        CapturedRow::Registry(row) => format!("+{:?}", &row.key[..]),
        CapturedRow::NoRegistryRow(key) => format!("-{:?}", &key[..]),
    }
}

/// All rows of a log, one text for each page.
async fn pages(groups: &Groups, log: PartitionId) -> Vec<String> {
    let (mut pages, mut cursor) = (Vec::new(), Bytes::new());
    loop {
        let page = groups
            .backup_rows(log, 0, cursor)
            .await
            .expect("the store is read")
            .expect("the replica is here");
        pages.push(
            page.rows
                .iter()
                .map(|row| describe(log, row))
                .collect::<Vec<_>>()
                .join(", "),
        );
        cursor = page.next;
        if cursor.is_empty() {
            return pages;
        }
    }
}

/// The changes after an entry, one text for each command.
fn changes(groups: &Groups, log: PartitionId, after: u64) -> Vec<String> {
    let mut texts = Vec::new();
    for command in groups.backup_commands(log, after, u64::MAX).commands {
        texts.push(
            command
                .writes
                .iter()
                .map(|write| describe(log, write))
                .collect::<Vec<_>>()
                .join(", "),
        );
    }
    texts
}

#[tokio::test]
async fn a_scan_gives_values_and_then_reminders_in_pages() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let (partition, large) = (first_partition(&groups), Bytes::from(vec![0; 1 << 20]));
    let epoch = claim(&partition).await.epoch();
    let ops = vec![
        upsert("a", "1"),
        upsert("b", large.clone()),
        upsert("c", large),
        put_reminder("feed", NOW),
    ];
    partition
        .propose(command(epoch, actor("tom"), ops))
        .await
        .unwrap();
    assert_eq!(
        pages(&groups, LOG).await,
        ["+cat/tom a, +cat/tom b", "+cat/tom c", "+cat/tom @feed"]
    );
    let later = partition.applied_index() + 1;
    assert_eq!(
        groups.backup_rows(LOG, later, Bytes::new()).await.unwrap(),
        None
    );
    for cursor in [&[1_u8, 0xFF][..], &[9][..]] {
        let page = groups
            .backup_rows(LOG, 0, Bytes::copy_from_slice(cursor))
            .await
            .unwrap()
            .unwrap();
        assert!(page.rows.is_empty() && page.next.is_empty());
    }
    groups.shutdown().await;
}

#[tokio::test]
async fn changes_are_those_of_the_rows_and_begin_with_the_first_cut() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let partition = first_partition(&groups);
    let epoch = claim(&partition).await.epoch();
    partition
        .propose(command(epoch, actor("tom"), vec![upsert("old", "1")]))
        .await
        .unwrap();
    let begin = groups.prepare_cut(LONG).await[0].1.index;
    assert!(groups.backup_commands(LOG, begin, begin + 1).is_behind);
    for ops in [
        vec![
            upsert("a", "1"),
            ActorOp::Delete {
                key: "old".to_owned(),
            },
            put_reminder("feed", NOW),
        ],
        vec![
            upsert("refused", "1"),
            ActorOp::Expect {
                key: "a".to_owned(),
                revision: None,
            },
        ],
        vec![ActorOp::DeleteActor, upsert("b", "2")],
    ] {
        partition
            .propose(command(epoch, actor("tom"), ops))
            .await
            .unwrap();
    }
    let wanted = [
        "+cat/tom a, -cat/tom old, +cat/tom @feed",
        "-cat/tom, +cat/tom b, -cat/tom @feed",
    ];
    assert_eq!(changes(&groups, LOG, begin), wanted);
    let page = groups.backup_commands(LOG, begin, begin + 2);
    assert_eq!(
        (page.commands.len(), page.commands[0].clock, page.reached),
        (1, NOW.as_micros(), begin + 2)
    );
    let missed = groups.backup_commands(LOG, begin - 1, begin + 3);
    assert_eq!((missed.reached, missed.is_behind), (begin - 1, false));
    groups.shutdown().await;
}

#[tokio::test]
async fn the_registry_is_read_with_its_large_rows() {
    const REGISTRY: PartitionId = PartitionId::REGISTRY;
    let groups = start_in(&MemoryDisk::new(), 1).await;
    groups
        .reset(GroupId::Partition(REGISTRY), ReplicaId(1_000))
        .await
        .unwrap();
    let registry = groups.registry().unwrap();
    assert_eq!(groups.prepare_cut(LONG).await.len(), 2);
    let begin = registry.applied_index();
    let put = |key: [u8; 2]| RowWrite::Put {
        key: Bytes::copy_from_slice(&key),
        value: Bytes::new(),
    };
    let delete = RowWrite::DeleteBelow {
        prefix: Bytes::from_static(&[1]),
    };
    for (id, writes) in [
        (1, vec![put([1, 7]), put([LARGE_ROWS_FIRST_BYTE, 7])]),
        (2, vec![delete]),
    ] {
        registry
            .propose(RegistryCommand {
                id,
                checks: Vec::new(),
                writes,
                response: Bytes::new(),
            })
            .await
            .unwrap();
    }
    assert_eq!(
        changes(&groups, REGISTRY, begin),
        ["+[1, 7], +[128, 7]", "-[1, 7]"]
    );
    assert_eq!(pages(&groups, REGISTRY).await, ["+[128, 7]"]);
    groups.shutdown().await;
}

#[tokio::test]
async fn a_write_waits_for_the_release_of_a_cut_or_makes_it_void() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let partition = first_partition(&groups);
    let epoch = claim(&partition).await.epoch();
    let write =
        || Box::pin(partition.propose(command(epoch, actor("tom"), vec![upsert("a", "1")])));
    let confirmed = groups.prepare_cut(LONG).await;

    assert!(groups.hold_for_cut(1, LONG));
    let mut held = write();
    assert!((&mut held).now_or_never().is_none());
    assert_eq!(groups.release_cut(1).await, confirmed);
    // `held` is not polled meanwhile. If it had passed the hold, it would be applied before this
    // write.
    write().await.unwrap();
    assert_eq!(partition.applied_index(), confirmed[0].1.index + 1);
    assert_eq!(held.await.unwrap(), PartitionResponse::Done);

    assert!(groups.hold_for_cut(2, Duration::from_millis(10)));
    write().await.unwrap();
    assert!(groups.release_cut(2).await.is_empty());
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_leader_ends_no_cut_and_its_successor_has_all_changes() {
    let cluster = Cluster::with_voters(3).await;
    let old = cluster.write(0..1).await;
    let begin = cluster.partition(old).applied_index();
    for number in 1..=3 {
        cluster.groups(number).prepare_cut(LONG).await;
    }
    let old = cluster.write(1..2).await;
    assert!(cluster.groups(old).hold_for_cut(1, LONG));
    let rest = others(old);
    cluster.mesh.isolate(node(old), rest.map(node));
    let next = cluster.leader_among(P0, &rest).await;
    assert!(cluster.groups(old).release_cut(1).await.is_empty());
    let kept = || Some(changes(cluster.groups(next), LOG, begin)).filter(|kept| !kept.is_empty());
    assert_eq!(
        eventually("the changes are kept", kept).await,
        ["+cat/tom key-1"]
    );
    cluster.shutdown().await;
}
