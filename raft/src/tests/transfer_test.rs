//! A replica that is far behind catches up: over a link that reorders or breaks, and while the log
//! grows.

use callboard_machine::partition::PartitionResponse;
use callboard_proto::raft::message::Body;
use callboard_proto::raft::{SnapshotChunk, SnapshotEnd};
use callboard_types::ReplicaId;

use super::cluster::{Cluster, P0, eventually, node};
use super::*;
use crate::convert::peer::{
    ReplicaResponse, SnapshotReceipt, encode_message, snapshot_begin_to_proto,
};
use crate::group::flusher::StateFlusher;
use crate::log::log_store::LogMeter;
use crate::state::snapshot::{self, SnapshotExport};
use crate::type_config::SnapshotMeta;
use crate::{RaftLane, RestartCause, TransferProgress, TransferStage, TransportError};

const ROW_BYTES: usize = 100 << 10;

/// Writes rows of [`ROW_BYTES`] at node 1.
async fn write_large(cluster: &Cluster, keys: std::ops::Range<u64>) {
    let (_, lease) = cluster.claim().await;
    for key in keys {
        let write = command(
            lease.epoch(),
            actor("tom"),
            vec![upsert(&format!("key-{key}"), vec![7; ROW_BYTES])],
        );
        assert_eq!(
            cluster.partition(1).propose(write).await.unwrap(),
            PartitionResponse::Done
        );
    }
}

/// Node 1 has so many large rows and a purged log, and begins to send them to node 2 at 2 MiB a
/// second.
async fn begin_transfer(rows: u64) -> (Cluster, ReplicaId) {
    let mut cluster = Cluster::form(2, 1).await;
    write_large(&cluster, 0..rows).await;
    cluster.groups(1).flush().await.unwrap();
    cluster.kill(1);
    cluster.config.transfer_rate = 2 << 20;
    cluster.restart(1).await;
    cluster.groups(1).flush().await.unwrap();
    eventually("the log is purged", || {
        cluster.partition(1).replica().log.purged()
    })
    .await;
    let learner = cluster.hold(P0, 2).await;
    cluster
        .groups(1)
        .add_learner(P0, learner, node(2), String::new())
        .await
        .unwrap();
    (cluster, learner)
}

async fn progress(
    cluster: &Cluster,
    learner: ReplicaId,
    wanted: impl Fn(&TransferProgress) -> bool,
) -> TransferProgress {
    eventually("the transfer shows that", || {
        cluster
            .status(1, P0)?
            .transfers
            .get(&learner)
            .copied()
            .filter(&wanted)
    })
    .await
}

async fn finish(cluster: Cluster, learner: ReplicaId, rows: u64) {
    cluster.wait_until_caught_up(P0, learner).await;
    cluster.await_keys(2, 0..rows).await;
    assert_eq!(cluster.status(1, P0).unwrap().transfers, [].into());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_shows_its_progress_and_survives_a_lost_connection() {
    let (cluster, learner) = begin_transfer(60).await;
    let seen = progress(&cluster, learner, |progress| progress.done > 0).await;
    assert_eq!(
        (seen.stage, seen.total / ROW_BYTES as u64),
        (TransferStage::Snapshot, 60)
    );
    assert!(seen.time_left.is_some());
    cluster.mesh.fail_responses(
        node(1),
        node(2),
        RaftLane::Bulk,
        3,
        TransportError::Lost("a test".to_owned()),
    );
    let later = progress(&cluster, learner, |progress| {
        progress.done > seen.done + (1 << 20)
    })
    .await;
    assert_eq!(later.restarts, None);
    finish(cluster, learner, 60).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chunk_or_an_end_that_comes_twice_gets_the_same_answer() {
    let mut cluster = Cluster::form(2, 1).await;
    write_large(&cluster, 0..1).await;
    cluster.groups(1).flush().await.unwrap();
    let learner = cluster.hold(P0, 2).await;
    let export = snapshot::export(
        &*cluster.groups(1).inner.stores.state,
        P0,
        cluster.partition(1).replica().state.prefixes(),
    );
    let SnapshotExport { applied, chunks } = export.unwrap();
    let meta = SnapshotMeta {
        last_log_id: applied.last,
        last_membership: applied.membership,
    };
    let chunks: Vec<_> = chunks.map(Result::unwrap).collect();
    let ask = async |body| {
        ReplicaResponse::decode(
            &cluster
                .groups(2)
                .receive(encode_message(P0, learner.0, body))
                .await
                .unwrap(),
        )
    };
    let vote = cluster.partition(1).replica().vote();
    ask(Body::SnapshotBegin(snapshot_begin_to_proto(
        9, &vote, &meta,
    )))
    .await
    .unwrap();
    let end = Body::SnapshotEnd(SnapshotEnd {
        transfer: 9,
        chunks: chunks.len() as u64,
    });
    let chunks = chunks
        .into_iter()
        .zip(0..)
        .map(|(chunk, sequence)| SnapshotChunk {
            transfer: 9,
            sequence,
            chunk,
        });
    for body in chunks.map(Body::SnapshotChunk).chain([end]) {
        let first = ask(body.clone()).await.unwrap();
        assert_eq!(ask(body).await.unwrap().encode(), first.encode());
    }
    assert_eq!(cluster.count_applied(2, 0..1), 1);
    let again = ask(Body::SnapshotBegin(snapshot_begin_to_proto(
        10, &vote, &meta,
    )))
    .await
    .unwrap();
    assert!(
        matches!(again, ReplicaResponse::Received(SnapshotReceipt::Replaces)),
        "it has not caught up: {again:?}"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_begins_again_is_counted() {
    let (cluster, learner) = begin_transfer(40).await;
    progress(&cluster, learner, |progress| progress.done > 0).await;
    cluster.mesh.fail_responses(
        node(1),
        node(2),
        RaftLane::Bulk,
        1,
        TransportError::Refused("a test".to_owned()),
    );
    let seen = progress(&cluster, learner, |progress| progress.restarts.is_some()).await;
    assert_eq!(seen.restarts, Some((1, RestartCause::Interrupted)));
    finish(cluster, learner, 40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_learns_that_a_snapshot_begins_again() {
    let (mut cluster, learner) = begin_transfer(40).await;
    progress(&cluster, learner, |progress| progress.done > 0).await;
    cluster.kill(1);
    cluster.restart(1).await;
    let seen = progress(&cluster, learner, |_| true).await;
    assert_eq!(seen.restarts, Some((1, RestartCause::Interrupted)));
    finish(cluster, learner, 40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_kept_for_a_transfer_until_it_outgrows_the_disk() {
    let (cluster, learner) = begin_transfer(40).await;
    progress(&cluster, learner, |progress| progress.done > 0).await;
    cluster.mesh.stall(node(1), node(2), RaftLane::Bulk);
    let replica = cluster.partition(1).replica().clone();
    let before = replica.state.applied_index();
    write_large(&cluster, 0..40).await;
    let inner = &cluster.groups(1).inner;
    let flusher = |keep_total| StateFlusher {
        db: inner.stores.state.clone(),
        log: inner.stores.log.db.clone(),
        meter: Arc::new(LogMeter::new(u64::MAX)),
        policy: FlushPolicy {
            keep_bytes: 1 << 20,
            keep_total,
            ..eager_tuning().flush
        },
        replicas: inner.replicas.subscribe(),
        round_lock: tokio::sync::Mutex::default(),
    };
    let purged = async || {
        // When openraft has responded to two more requests, it has done what the flush asked for.
        for _ in 0..2 {
            replica.raft.with_raft_state(|_| ()).await.unwrap();
        }
        replica.log.purged().map(|purged| purged.index)
    };
    flusher(8 << 20).run_round().await.unwrap();
    assert!(purged().await <= before);
    flusher(2 << 20).run_round().await.unwrap();
    assert!(purged().await > before);
    cluster.mesh.heal();
    let seen = progress(&cluster, learner, |progress| progress.restarts.is_some()).await;
    assert_eq!(seen.restarts, Some((1, RestartCause::LogPurged)));
    finish(cluster, learner, 40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunks_and_appends_that_overtake_each_other_are_sent_only_once() {
    for is_purged in [true, false] {
        let mut cluster = Cluster::form(2, 1).await;
        write_large(&cluster, 0..120).await;
        if is_purged {
            cluster.groups(1).flush().await.unwrap();
        }
        cluster
            .mesh
            .jitter(node(1), node(2), Duration::from_millis(30));
        let learner = cluster.add_learner(P0, 2).await;
        let bulk = cluster.mesh.count(node(1), node(2), RaftLane::Bulk);
        // The first append only finds the end of the learner's log.
        assert!(bulk.bytes < 120 * ROW_BYTES + (3 << 19), "{bulk:?}");
        assert!(bulk.max_concurrent > 1, "{bulk:?}");
        finish(cluster, learner, 120).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_does_not_wait_for_the_answer_to_the_append_before_it() {
    let cluster = Cluster::with_voters(2).await;
    let (leader, lease) = cluster.claim().await;
    let follower = 3 - leader;
    cluster
        .wait_until_caught_up(P0, cluster.replica(follower, P0))
        .await;
    let end = || cluster.status(follower, P0).unwrap().last_log;
    let before = end();
    cluster.mesh.drop_responses(node(leader), node(follower));
    for key in 1..=3 {
        let partition = cluster.partition(leader);
        let write = command(
            lease.epoch(),
            actor("tom"),
            vec![upsert(&format!("key-{key}"), "fish")],
        );
        tokio::spawn(async move { partition.propose(write).await });
        eventually("the follower has the entry", || {
            (end() >= before + key).then_some(())
        })
        .await;
    }
    cluster.shutdown().await;
}
