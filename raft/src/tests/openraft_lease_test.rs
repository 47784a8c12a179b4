//! Pins a behaviour of openraft on which the owner leases depend.
//!
//! A response names only the last entry that the replica has. If an append without entries follows,
//! two appends end with that entry. The lease must count from the first: the replica may never get
//! the second, and the lease would then outlast its promise.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2;
use openraft::raft::{SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{Instant as _, RaftMetrics, RaftNetworkFactory};
use openraft_rt_tokio::TokioInstant;
use tokio::sync::mpsc;

use super::cluster::P0;
use super::*;
use crate::group::replica::Raft;
use crate::network::link::RpcError;
use crate::network::pipeline::{AppendOutcome, AppendRequest};
use crate::state::command_loader::CommandLoader;
use crate::state::snapshot::{GroupSnapshot, SnapshotChunks};
use crate::type_config::{
    ElectionTiming, LogProposal, ReplicaMember, TypeConfig, Vote, raft_config,
};

const LEARNER: u64 = 2;

/// A network that hands each stream of appends to the test, which plays the learner.
#[derive(Clone)]
struct ScriptedNetwork(mpsc::UnboundedSender<AppendStream>);

struct AppendStream {
    appends: BoxStream<'static, AppendRequest>,
    outcomes: mpsc::UnboundedSender<AppendOutcome>,
}

/// The other end of the [`ScriptedNetwork`].
struct ScriptedLearner {
    current: AppendStream,
    next_streams: mpsc::UnboundedReceiver<AppendStream>,
}

impl ScriptedLearner {
    /// Makes openraft create its next append.
    async fn next_append(&mut self) -> AppendRequest {
        loop {
            if let Some(append) = self.current.appends.next().await {
                return append;
            }

            // openraft opens the next stream when the outcomes of this one have ended.
            self.current.outcomes = mpsc::unbounded_channel().0;
            self.current = self.next_streams.recv().await.unwrap();
        }
    }

    /// Acknowledges the appends before the one that has the entry `index`, and returns that one.
    async fn append_with(&mut self, index: u64) -> AppendRequest {
        loop {
            let append = self.next_append().await;
            if append
                .entries
                .iter()
                .any(|entry| entry.log_id.index == index)
            {
                return append;
            }
            self.acknowledge(&append);
        }
    }

    fn acknowledge(&self, append: &AppendRequest) {
        let last = append.entries.last().map(|entry| entry.log_id);
        let outcome = Ok(Ok(last.or(append.prev_log_id)));
        self.current.outcomes.send(outcome).unwrap();
    }
}

impl RaftNetworkFactory<TypeConfig> for ScriptedNetwork {
    type Network = Self;

    async fn new_client(&mut self, _target: u64, _member: &ReplicaMember) -> Self {
        self.clone()
    }
}

impl RaftNetworkV2<TypeConfig> for ScriptedNetwork {
    type SnapshotData = SnapshotChunks;

    fn stream_append<'s, S>(
        &'s mut self,
        appends: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendOutcome>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        let (outcomes, mut received) = mpsc::unbounded_channel();
        let appends = appends.boxed();
        // This fails if the test has ended.
        let _ = self.0.send(AppendStream { appends, outcomes });

        let outcomes = stream::poll_fn(move |cx| received.poll_recv(cx));
        Box::pin(std::future::ready(Ok(outcomes.boxed())))
    }

    async fn append_entries(&mut self, _: AppendRequest, _: RPCOption) -> AppendOutcome {
        unreachable!("appends go through streams")
    }

    async fn vote(
        &mut self,
        _: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        unreachable!("a learner has no vote")
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: GroupSnapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        unreachable!("nothing is purged")
    }
}

/// Waits until the leader knows that the learner has the entry `index`. Returns the time from which
/// the learner's promise then counts.
async fn acknowledged_at(raft: &Raft, index: u64) -> TokioInstant {
    let has_entry = |metrics: &RaftMetrics<TypeConfig>| {
        let matched = metrics.replication.as_ref().and_then(|all| all[&LEARNER]);
        matched.is_some_and(|matched| matched.index == index)
    };
    let wait = raft.wait(Some(Duration::from_secs(60)));
    let metrics = wait.metrics(has_entry, "it has the entry").await.unwrap();
    *metrics.heartbeat.unwrap()[&LEARNER].unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_does_not_count_as_that_of_a_later_append_without_entries() {
    let disk = MemoryDisk::new();
    let (_writer, log, mut state) = suite_test::replica(disk.open(), usize::MAX);
    state.load_commands_with(CommandLoader::new(log.clone()));
    let (streams, mut next_streams) = mpsc::unbounded_channel();
    let config = raft_config(P0, ElectionTiming::META).unwrap();
    let raft = Raft::new(1, config, ScriptedNetwork(streams), log, state);
    let raft = raft.await.unwrap();

    let member = ReplicaMember::default;
    raft.initialize(BTreeMap::from([(1, member())]))
        .await
        .unwrap();
    raft.wait(None)
        .applied_index_at_least(Some(1), "it leads")
        .await
        .unwrap();
    let added = raft.add_learner(LEARNER, member(), false).await.unwrap();
    let end = added.log_id.index;

    let mut learner = ScriptedLearner {
        current: next_streams.recv().await.unwrap(),
        next_streams,
    };
    let backlog = learner.append_with(end).await;
    learner.acknowledge(&backlog);
    acknowledged_at(&raft, end).await;

    // The entry leaves before the leader has synced it. So its commit needs an append of its own.
    disk.hold_commits();
    let before = TokioInstant::now();
    let noop = LogProposal::Partition(Arc::new(PartitionCommand::Noop { epoch: Epoch(0) }));
    raft.client_write_ff(noop, None).await.unwrap();
    let with_entry = learner.append_with(end + 1).await;
    let between = TokioInstant::now();
    disk.release_commits();
    assert_eq!(learner.next_append().await.entries, []);

    learner.acknowledge(&with_entry);

    let counts_from = acknowledged_at(&raft, end + 1).await;
    assert!((before..=between).contains(&counts_from));
    raft.shutdown().await.unwrap();
}
