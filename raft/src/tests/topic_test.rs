//! The rows of shards in a replica: what its reader returns, and what a backup learns.

use std::time::Duration;

use bytes::Bytes;
use callboard_machine::partition::topic::{
    BacklogLimit, BacklogOverflow, EventRecord, TopicOp, event_key,
};
use callboard_machine::partition::{ActorOp, PartitionResponse};
use callboard_storage::{CacheLookup, MemoryDisk};
use callboard_types::{Epoch, PartitionId, ShardKey, Timestamp, TopicKey};

use super::{actor, claim, command, first_partition, start_in};
use crate::{CapturedRow, PartitionReplica};

const LIMIT: BacklogLimit = BacklogLimit {
    events: 1_000,
    bytes: 1 << 20,
    overflow: BacklogOverflow::Refuse,
};

fn publish(count: usize) -> TopicOp {
    let event = EventRecord {
        data: Bytes::from_static(b"{}"),
        ..EventRecord::default()
    };
    TopicOp::Publish {
        events: vec![event; count],
        limit: LIMIT,
    }
}

async fn run(partition: &PartitionReplica, epoch: Epoch, shard: &ShardKey, ops: Vec<TopicOp>) {
    let ops = ops
        .into_iter()
        .map(|op| ActorOp::Topic {
            shard: shard.clone(),
            op,
        })
        .collect();
    assert_eq!(
        partition
            .propose(command(epoch, actor("tom"), ops))
            .await
            .unwrap(),
        PartitionResponse::Done
    );
}

#[tokio::test]
async fn a_reader_finds_shards_events_groups_and_marks_and_a_backup_sees_a_trim() {
    let groups = start_in(&MemoryDisk::new(), 1).await;
    let partition = first_partition(&groups);
    let (epoch, reader, group) = (claim(&partition).await.epoch(), partition.reader(), || {
        "g".to_owned()
    });
    let [orders, stock] =
        ["orders", "stock"].map(|name| TopicKey::new("default", "pubsub", name).shard(0));
    assert!(reader.shards(None, 9).unwrap().is_empty());
    let register = TopicOp::Register {
        topic: "orders".to_owned(),
        group: group(),
        since: None,
        terms: Default::default(),
    };
    run(
        &partition,
        epoch,
        &ShardKey::for_groups("default", "pubsub"),
        vec![register],
    )
    .await;
    run(&partition, epoch, &stock, vec![publish(1)]).await;
    run(
        &partition,
        epoch,
        &orders,
        vec![publish(200), TopicOp::join_at_oldest(group())],
    )
    .await;
    let park = TopicOp::Park {
        group: group(),
        position: 7,
        attempts: 3,
        reason: "500".to_owned(),
    };
    let acknowledge = TopicOp::Acknowledge {
        group: group(),
        positions: (0..150).chain([160]).collect(),
    };
    run(
        &partition,
        epoch,
        &orders,
        vec![
            park,
            acknowledge,
            TopicOp::Seen {
                group: group(),
                position: 160,
                revision: 0,
            },
        ],
    )
    .await;
    let begin = groups.prepare_cut(Duration::from_secs(3_600)).await[0]
        .1
        .index;
    run(
        &partition,
        epoch,
        &orders,
        vec![TopicOp::Trim { before: 200 }],
    )
    .await;

    let kept = |after: Option<&ShardKey>| -> Vec<(ShardKey, u64)> {
        reader
            .shards(after, 9)
            .unwrap()
            .into_iter()
            .map(|(shard, head)| (shard, head.events()))
            .collect()
    };
    assert_eq!(kept(None), [(orders.clone(), 50), (stock.clone(), 1)]);
    assert_eq!(kept(Some(&orders)), [(stock.clone(), 1)]);
    let positions = |from: u64| -> Vec<u64> {
        reader
            .events(&orders, from, 2)
            .unwrap()
            .iter()
            .map(|stored| stored.position)
            .collect()
    };
    assert_eq!(
        [0, 159, 191, 199, 200].map(positions),
        [
            vec![150, 151],
            vec![159, 160],
            vec![191, 192],
            vec![199],
            vec![]
        ]
    );
    let head = reader.head(&orders).unwrap();
    let published_at = reader.events(&orders, 170, 1).unwrap()[0].published_at;
    let times = [Timestamp::MIN, published_at, Timestamp::MAX];
    assert_eq!(
        times.map(|time| reader.position_at(&orders, head, time).unwrap()),
        [150, 150, 200]
    );
    let is_cached = |position| match reader.cached_batch(&orders, position).unwrap() {
        CacheLookup::Hit(mut batch) => batch.take(position).is_some(),
        CacheLookup::Miss => panic!("the store is in memory"),
    };
    assert_eq!(
        [0, 149, 150, 159, 199, 200].map(is_cached),
        [false, false, true, true, true, false]
    );
    let progress = reader.shard(&orders).unwrap().groups.remove("g").unwrap();
    assert_eq!(
        (progress.cursor, progress.lag(200), progress.parked),
        (150, 49, 1)
    );
    assert_eq!(
        [7, 8].map(|from| reader.parked(&orders, "g", from, 9).unwrap().len()),
        [1, 0]
    );
    assert_eq!(
        ["tom", "felix"].map(|id| reader
            .last_seen_stamp(&actor(id), &orders, "g")
            .unwrap()
            .map(|stamp| stamp.position)),
        [Some(160), None]
    );
    let record = reader.groups("default", "pubsub").unwrap().remove(0);
    assert_eq!(record.topic, *orders.topic.name);

    let commands = groups
        .backup_commands(PartitionId(0), begin, u64::MAX)
        .commands;
    let trimmed = CapturedRow::decode(PartitionId(0), &commands[0].writes[0]).unwrap();
    assert_eq!(
        trimmed,
        CapturedRow::NoValuesIn(orders.storage_key(), event_key(0)..event_key(150))
    );
    groups.shutdown().await;
}
