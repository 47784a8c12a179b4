//! Decides when partitions split. `raft/machine/src/meta/split.rs` has the steps, and the owner of
//! each partition carries them out.
//!
//! Few partitions are best for speed, because each commit then carries more writes. More are needed
//! to give each node its share, and to keep a replica small enough to move.
//!
//! The *target* is the number of partitions that the cluster splits towards. A split divides a
//! *parent* partition, and the new half is its *child*.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{Problem, kinds};
use callboard_machine::meta::{MetaCommand, MetaResponse, MetaState};
use callboard_raft::GroupStatus;
use callboard_types::{GroupId, NodeId};
use callboard_util::Instant;

use super::changes::wait_for_change;
use crate::joined_node::JoinedNode;

/// The minimum number of partitions per storage node. With fewer, some nodes would own twice as
/// many partitions as others, or none.
const PARTITIONS_PER_NODE: usize = 2;
/// How often a node measures the size of its partitions.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// How often a node with a running split checks whether it owns the child.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time after which a step counts as stalled. A split usually takes less than a second. One
/// that waits for a hanging subscriber takes about 45 s.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Detects when pending splits make no progress.
#[derive(Default)]
pub(super) struct SplitProgress {
    /// The current step and when it began, or `None` if no split is pending.
    waiting: Option<(SplitStep, Instant)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct SplitStep {
    partitions: u32,
    is_running: bool,
}

impl SplitProgress {
    /// Records the current state of the table. Returns a problem if the next step is overdue.
    pub fn observe(&mut self, state: &MetaState, now: Instant) -> Option<Problem> {
        let map = state.partition_map();
        let target = state.target_partitions();
        let count = map.count();
        let step = SplitStep {
            partitions: count,
            is_running: state.running_split().is_some(),
        };
        let since = self
            .waiting
            .filter(|(seen, _)| *seen == step)
            .map_or(now, |(_, since)| since);
        self.waiting = (count < target).then_some((step, since));
        if self.waiting.is_none() || now.saturating_since(since) < STALLED_AFTER {
            return None;
        }

        let (overdue, advice) = if step.is_running {
            (
                "ended",
                "look for long turns with `callboard calls`, and read the logs of that \
                 partition's nodes",
            )
        } else {
            (
                "begun",
                "solve the problems of that partition's nodes; if it moves, wait for the end of \
                 the move",
            )
        };
        let partition = map.next_to_split().partition.0;
        let description = format!(
            "the cluster stays at {count} of {target} partitions: the split of partition \
             {partition} has not {overdue}"
        );
        Some(Problem::new(kinds::SPLIT_STALLED, description, advice))
    }
}

/// Returns the command that raises the target, if `nodes` storage nodes need more partitions. A
/// single node needs only one.
pub(super) fn target_for_nodes(state: &MetaState, nodes: usize) -> Option<MetaCommand> {
    if nodes <= 1 || !is_auto_split_enabled(state) {
        return None;
    }

    let min_partitions = u32::try_from(PARTITIONS_PER_NODE * nodes).ok()?;
    raise_target(state, min_partitions)
}

/// Returns the command that begins the next split, if one is pending and its partition is idle on
/// nodes that pass `is_fit`.
pub(super) fn next_split(
    state: &MetaState,
    is_fit: impl Fn(NodeId) -> bool,
) -> Option<MetaCommand> {
    let map = state.partition_map();
    let partition = map.next_to_split().partition;
    let row = state.partitions.get(&partition)?;
    if map.count() >= state.target_partitions() {
        return None;
    }

    let can_split = row.is_stable() && row.replicas.iter().all(|placed| is_fit(placed.node));
    can_split.then_some(MetaCommand::BeginSplit {
        partition,
        version: row.version + 1,
    })
}

/// Reports to the meta group what only the leaders of partitions know, and lists a stalled split,
/// until the tasks stop.
pub(super) async fn report_splits(joined: Arc<JoinedNode>) {
    let mut changes = joined.groups().changes();
    let mut measure_at = clock::runtime() + MEASURE_INTERVAL;
    let mut progress = SplitProgress::default();

    loop {
        let state = joined.meta.state();
        let stalled = progress.observe(&state, clock::monotonic());
        // Every node sees a stall, but it is enough that the few in the meta group report it.
        let is_in_meta_group = state.meta.replica_on(joined.node()).is_some();
        let stalled = if is_in_meta_group { stalled } else { None };
        joined.tasks().problems().set(kinds::SPLIT_STALLED, stalled);

        let child = state.running_split().map(|(parent, _)| parent.child());
        let child = child.filter(|child| joined.groups().partition(*child).is_some());
        let mut command = match child {
            Some(child) => joined
                .owners()
                .epoch(child)
                .map(|_| MetaCommand::FinishSplit { child }),
            None => forgotten_split(&state, &joined.groups().statuses()),
        };
        if command.is_none() && clock::runtime() >= measure_at {
            measure_at = clock::runtime() + MEASURE_INTERVAL;
            command = target_for_size(&joined, &state).await;
        }

        if let Some(command) = command {
            let response = joined.meta.propose(command).await;
            tracing::debug!(answer = ?response, "the placement table changes");
            if let (Some(child), Ok(MetaResponse::Done)) = (child, response) {
                tracing::info!(%child, target = state.target_partitions(), "a partition has split");
            }
        }

        // Poll during a split: no change of the groups signals that the child's owner has begun its
        // epoch.
        let keep_running = tokio::select! {
            biased;
            keep_running = wait_for_change(&joined, &mut changes) => keep_running,
            () = tokio::time::sleep(POLL_INTERVAL), if child.is_some() => true,
        };
        if !keep_running {
            return;
        }
    }
}

/// Returns the command that raises the target, if the mean partition size exceeds the split size.
///
/// The largest partition does not decide: no split makes one large bucket or topic smaller.
async fn target_for_size(joined: &JoinedNode, state: &MetaState) -> Option<MetaCommand> {
    let count = state.partition_map().count();
    if !is_auto_split_enabled(state)
        || count < state.target_partitions()
        || joined.groups().partitions().is_empty()
    {
        return None;
    }

    let bytes = joined.groups().mean_partition_bytes().await?;
    if bytes <= joined.local.config.split_size {
        return None;
    }
    raise_target(state, count + 1)
}

/// Returns the command that raises the target to cover a split that the table does not know. After
/// a recovery, the table may be older than a split. The planner then repeats the steps of that
/// split, and finds that the child exists.
fn forgotten_split(state: &MetaState, statuses: &[GroupStatus]) -> Option<MetaCommand> {
    let is_known = |status: &&GroupStatus| match status.group {
        GroupId::Partition(id) => state.partitions.contains_key(&id),
        GroupId::Meta => false,
    };
    let max_modulus = statuses
        .iter()
        .filter(is_known)
        .filter_map(|status| status.modulus)
        .max()?;
    raise_target(state, max_modulus)
}

fn is_auto_split_enabled(state: &MetaState) -> bool {
    state
        .settings
        .as_ref()
        .is_some_and(|settings| settings.auto_split)
}

fn raise_target(state: &MetaState, min_partitions: u32) -> Option<MetaCommand> {
    let partitions = state.partition_map().doubled_to(min_partitions);
    (partitions > state.target_partitions()).then_some(MetaCommand::SetPartitions { partitions })
}
