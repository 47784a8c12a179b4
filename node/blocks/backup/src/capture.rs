//! The cluster as the source of a backup. Any node can serve as the source, even one without
//! replicas: it coordinates the cut, and fetches rows and changes from a node that has them.
//!
//! A *cut* is a consistent set of positions in all logs. To find one, all leaders *hold* back new
//! proposals for a moment, and report a *mark* with their term and last applied index.
//! `raft/machine/src/cut.rs` explains the steps. Nothing here writes to a log or a disk.

mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_cluster_core::view::{ClusterView, NodePresence};
use callboard_machine::cut::{LeaderMark, cut_ends, has_all_keys};
use callboard_machine::meta::{MetaState, StoredRole};
use callboard_machine::partition::HoldScope;
use callboard_network::block_context::BlockContext;
use callboard_network::node_client::{LinkError, NodeClient};
use callboard_network::peer::{PeerFailure, PeerHandlers, PeerRequest};
use callboard_proto::calls as wire;
use callboard_raft::{Groups, PartitionReplica};
use callboard_types::{NodeId, PartitionId, Timestamp};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::forwarded::ForwardedNames;
use crate::source::{
    BackupSource, BasePage, BaseScan, ChangePage, ChangeRange, ClusterCut, SourceError,
};

/// How long nodes keep their changes after a cut. If the node that drives the backup fails, another
/// one takes over within this time.
const CAPTURE_LEASE: Duration = Duration::from_secs(120);
/// The longest hold in each attempt of a cut. A hold lasts that long only if a node fails or is
/// slow.
const HOLD_LIMITS: [Duration; 3] = [
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
];
/// The timeout of a step of a cut in which a node has its leaderships confirmed by their quorums.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a request for a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times the nodes are polled for changes that a replica has not applied yet.
const CATCH_UP_ROUNDS: usize = 10;
/// The delay between these rounds. A follower learns within 50 ms what is committed.
const CATCH_UP_DELAY: Duration = Duration::from_millis(100);

/// Reads the cluster for a backup. Clones share it.
#[derive(Clone)]
pub struct ClusterSource {
    links: Arc<dyn NodeClient>,
    meta: watch::Receiver<Arc<MetaState>>,
    view: watch::Receiver<Arc<ClusterView>>,
    /// The recovery generation with which this node has started. Its copy of the meta state may be
    /// from an earlier one.
    generation: u64,
    /// The leaders of the last cut. They are queried first, because they have applied all of it.
    leaders: Arc<Mutex<BTreeMap<PartitionId, NodeId>>>,
    forwarded: Arc<ForwardedNames>,
}

/// The result of a successful attempt at a cut.
struct TimedEnds {
    /// The end of each log.
    ends: BTreeMap<PartitionId, LeaderMark>,
    /// A moment at which all leaders were holding.
    cut_time: Timestamp,
    highest_revision: u64,
}

#[async_trait]
impl BackupSource for ClusterSource {
    async fn cut(&self) -> Result<ClusterCut, SourceError> {
        let view = self.view.borrow().clone();
        let forwarded = self.forwarded.gather(&*self.links, &view).await;

        for limit in HOLD_LIMITS {
            let state = self.state();
            let (Some(cluster), Some(settings)) = (state.cluster, &state.settings) else {
                return Err(SourceError::Unavailable(
                    "this node does not know its cluster yet".to_owned(),
                ));
            };

            if let Some(TimedEnds {
                ends,
                cut_time,
                highest_revision,
            }) = self.try_cut(&state, limit).await?
            {
                return Ok(ClusterCut {
                    cluster: cluster.to_string(),
                    cluster_name: settings.name.clone(),
                    history: self.history(&state),
                    at_micros: cut_time.as_micros(),
                    highest: ends
                        .values()
                        .map(|end| end.index)
                        .fold(highest_revision, u64::max),
                    ends: ends.iter().map(|(log, end)| (log.0, end.index)).collect(),
                    forks: ends
                        .iter()
                        .filter_map(|(log, end)| Some((log.0, end.forked_at?)))
                        .collect(),
                    max_partitions: state.partition_map().max_count(),
                    forwarded,
                });
            }
        }

        Err(SourceError::Unavailable(
            "leaders have changed during the cut, or have answered too slowly".to_owned(),
        ))
    }

    async fn scan(&self, request: &BaseScan) -> Result<BasePage, SourceError> {
        let state = self.state_for_history(&request.history)?;
        let log = PartitionId(request.log);
        let cursor = BASE64_URL_SAFE_NO_PAD.decode(request.cursor.as_deref().unwrap_or_default());
        let cursor = cursor.map_err(|_| {
            SourceError::Refused("the cursor is not one of this cluster".to_owned())
        })?;
        let is_first_page = request.log == 0 && cursor.is_empty();
        let peer_request = wire::BackupScan {
            partition: request.log,
            not_before: request.not_before,
            cursor: cursor.into(),
        };

        let mut last_error = "no node is up".to_owned();
        for node in self.nodes_for(&state, log) {
            match self.fetch_page(node, &peer_request).await {
                Ok(wire::BackupRows { rows, next }) => {
                    let has_secrets = request.has_secrets;
                    let (mut records, omits_secrets) = decode_blocking(move || {
                        let records = records::from_rows(log, &rows, has_secrets)?;
                        let omits = records.len() < rows.len() && !has_secrets;
                        Ok((records, omits && records::has_user_secrets(log, &rows)))
                    })
                    .await?;
                    if is_first_page {
                        records.extend(records::actor_types(&state));
                    }
                    let next = (!next.is_empty()).then(|| BASE64_URL_SAFE_NO_PAD.encode(&next));
                    return Ok(BasePage {
                        records,
                        next,
                        omits_secrets,
                    });
                }
                Err(error) => last_error = error.to_string(),
            }
        }

        Err(SourceError::Unavailable(format!(
            "no node can give the rows of {log}: {last_error}"
        )))
    }

    async fn changes(&self, request: &ChangeRange) -> Result<ChangePage, SourceError> {
        let state = self.state_for_history(&request.history)?;
        let log = PartitionId(request.log);
        let after = request.after;
        let until = request.until;
        let has_secrets = request.has_secrets;

        if after > until {
            // A log that has become shorter has lost entries.
            return Err(SourceError::ChangesLost);
        }
        if after == until {
            return Ok(ChangePage {
                commands: Vec::new(),
                reached: until,
            });
        }

        let peer_request = wire::BackupChanges {
            partition: request.log,
            after,
            until,
        };
        let wire::BackupCommands {
            commands, reached, ..
        } = self.fetch_changes(&state, &peer_request).await?;
        let commands =
            decode_blocking(move || records::from_commands(log, &commands, has_secrets)).await?;
        Ok(ChangePage { commands, reached })
    }
}

impl ClusterSource {
    pub(crate) fn new(context: &BlockContext, view: watch::Receiver<Arc<ClusterView>>) -> Self {
        Self {
            links: context.links.clone(),
            meta: context.meta.watch(),
            view,
            generation: context.recovery_generation,
            leaders: Arc::default(),
            forwarded: Arc::default(),
        }
    }

    /// Waits until the placement table has the registry's log.
    ///
    /// A new cluster gets that log a moment after the others. A backup that began earlier could not
    /// continue, and would report a gap.
    pub(crate) async fn wait_for_registry_placement(&self) {
        // The wait fails only if the node is shutting down.
        let _ = self
            .meta
            .clone()
            .wait_for(|state| state.partitions.contains_key(&PartitionId::REGISTRY))
            .await;
    }

    /// Makes one attempt at a cut. Returns `None` if the attempt is void.
    async fn try_cut(
        &self,
        state: &MetaState,
        limit: Duration,
    ) -> Result<Option<TimedEnds>, SourceError> {
        let confirmed = self.confirm_leaders(state).await?;
        let leaders: BTreeSet<NodeId> = confirmed.values().map(|(node, _)| *node).collect();

        let cut_id: u64 = rand::random();
        let held = self
            .broadcast_step(
                &leaders,
                cut_step(wire::CutPhase::Hold, cut_id, limit),
                limit,
            )
            .await;
        let cut_time = clock::wall();
        let released = self
            .broadcast_step(
                &leaders,
                cut_step(wire::CutPhase::Release, cut_id, limit),
                STEP_TIMEOUT,
            )
            .await;

        // A hold without a response may have begun after another one has ended. Then there was no
        // moment at which all leaders held, and the cut may be inconsistent.
        if held.len() < leaders.len() {
            return Ok(None);
        }
        let confirmed: BTreeMap<_, _> = confirmed
            .into_iter()
            .map(|(log, (_, mark))| (log, mark))
            .collect();

        // A half-finished restore of all data must not become the latest backup. A restore of
        // single actors does not block backups: the backup then contains the registry's record of
        // that open restore, and a restore of this backup reads it.
        if released.iter().any(|(_, response)| response.is_restoring) {
            return Err(SourceError::Refused(
                "no backup is made until the restore has ended".to_owned(),
            ));
        }

        let highest_revision = released
            .iter()
            .map(|(_, response)| response.highest_revision)
            .max()
            .unwrap_or(0);
        let released: Vec<_> = released
            .iter()
            .flat_map(|(_, response)| response.marks.iter().map(decode_mark))
            .collect();
        let ends = cut_ends(&confirmed, &released)
            .filter(|ends| has_all_keys(state.partition_map(), ends));
        Ok(ends.map(|ends| TimedEnds {
            ends,
            cut_time,
            highest_revision,
        }))
    }

    /// Confirms the leader of each log, as the first step of a cut. It holds nothing back, so a log
    /// without a leader delays no write of other logs.
    async fn confirm_leaders(
        &self,
        state: &MetaState,
    ) -> Result<BTreeMap<PartitionId, (NodeId, LeaderMark)>, SourceError> {
        let step = cut_step(wire::CutPhase::Prepare, 0, CAPTURE_LEASE);
        let responses = self
            .broadcast_step(&self.storage_nodes(state), step, STEP_TIMEOUT)
            .await;

        let mut confirmed: BTreeMap<PartitionId, (NodeId, LeaderMark)> = BTreeMap::new();
        for (node, response) in responses {
            for (log, mark) in response.marks.iter().map(decode_mark) {
                if confirmed
                    .get(&log)
                    .is_none_or(|(_, other)| other.term < mark.term)
                {
                    confirmed.insert(log, (node, mark));
                }
            }
        }

        if let Some(log) = state
            .partitions
            .keys()
            .find(|log| !confirmed.contains_key(*log))
        {
            let reason = format!("partition {log} has no leader that answers");
            return Err(SourceError::Unavailable(reason));
        }

        *self.leaders.lock() = confirmed
            .iter()
            .map(|(log, (node, _))| (*log, *node))
            .collect();
        Ok(confirmed)
    }

    /// Sends a step to all nodes concurrently. Returns the responses that have come within `limit`.
    async fn broadcast_step(
        &self,
        nodes: &BTreeSet<NodeId>,
        step: wire::CutStep,
        limit: Duration,
    ) -> Vec<(NodeId, wire::CutMarks)> {
        let mut calls = Vec::new();
        for node in nodes {
            // The limit of a call does not include the wait for its link, so it gets a second
            // timeout.
            calls.push(tokio::time::timeout(
                limit,
                self.links.request(*node, &step, limit),
            ));
        }

        let responses = join_all(calls).await;
        nodes
            .iter()
            .zip(responses)
            .filter_map(|(node, response)| Some((*node, response.ok()?.ok()?)))
            .collect()
    }

    /// Requests a page from a node. Gives up as soon as gossip reports the node down, because the
    /// driver's next cut waits for this page.
    async fn fetch_page<R: PeerRequest<Self>>(
        &self,
        node: NodeId,
        request: &R,
    ) -> Result<R::Response, LinkError> {
        let mut view = self.view.clone();
        let goes_down = async move { view.wait_for(|seen| is_down(seen, node)).await.is_ok() };
        tokio::select! {
            biased;
            page = self.links.request(node, request, PAGE_TIMEOUT) => page,
            true = goes_down => Err(LinkError::Lost("the node is down".to_owned())),
        }
    }

    /// Fetches changes from the first node that has them. They count as lost only if every live
    /// node has responded.
    async fn fetch_changes(
        &self,
        state: &MetaState,
        request: &wire::BackupChanges,
    ) -> Result<wire::BackupCommands, SourceError> {
        let log = PartitionId(request.partition);
        let mut link_error = None;
        for _ in 0..CATCH_UP_ROUNDS {
            let mut is_any_behind = false;
            link_error = None;
            for node in self.nodes_for(state, log) {
                match self.fetch_page(node, request).await {
                    Ok(page) if page.reached > request.after => return Ok(page),
                    Ok(page) => is_any_behind |= page.is_behind,
                    Err(error) => link_error = Some(error),
                }
            }
            if !is_any_behind || link_error.is_some() {
                break;
            }
            tokio::time::sleep(CATCH_UP_DELAY).await;
        }

        let unavailable = |error: LinkError| {
            SourceError::Unavailable(format!("read the changes of {log}: {error}"))
        };
        Err(link_error.map_or(SourceError::ChangesLost, unavailable))
    }

    /// All nodes that are up and have a replica or may get one. Nodes without one count too,
    /// because a node keeps the changes of a replica that has left it.
    fn storage_nodes(&self, state: &MetaState) -> BTreeSet<NodeId> {
        let holders = state
            .partitions
            .values()
            .flat_map(|row| row.possible_replicas())
            .map(|placed| placed.node);
        let storing = state
            .nodes
            .iter()
            .filter(|(_, record)| record.role == StoredRole::Storage);

        let view = self.view.borrow().clone();
        holders
            .chain(storing.map(|(node, _)| *node))
            .filter(|node| !is_down(&view, *node))
            .collect()
    }

    /// The storage nodes in the order in which to query them about a log: its leader, its
    /// replicas, the others.
    fn nodes_for(&self, state: &MetaState, log: PartitionId) -> Vec<NodeId> {
        let leader = self.leaders.lock().get(&log).copied();
        let row = state.partitions.get(&log);
        let has_replica =
            |node: NodeId| row.is_some_and(|row| row.possible_replica_on(node).is_some());

        let mut nodes = Vec::from_iter(self.storage_nodes(state));
        nodes.sort_by_key(|node| (Some(*node) != leader, !has_replica(*node)));
        nodes
    }

    fn state(&self) -> Arc<MetaState> {
        self.meta.borrow().clone()
    }

    /// The meta state, if the log indexes of `history` still mean the same entries.
    fn state_for_history(&self, history: &str) -> Result<Arc<MetaState>, SourceError> {
        let state = self.state();
        if self.history(&state) != history {
            return Err(SourceError::ChangesLost);
        }
        Ok(state)
    }

    /// Identifies the cluster and its recovery generation. Log indexes are comparable only within
    /// one such history.
    fn history(&self, state: &MetaState) -> String {
        format!(
            "{}-{}",
            state.cluster.unwrap_or_default(),
            self.generation.max(state.recovery_generation)
        )
    }
}

fn is_down(view: &ClusterView, node: NodeId) -> bool {
    view.node(node)
        .is_some_and(|report| report.presence == NodePresence::Down)
}

/// Decodes a page on a blocking thread. It has thousands of rows, and calls of actors must not wait
/// for them.
async fn decode_blocking<T: Send + 'static>(
    decode: impl FnOnce() -> Result<T, callboard_storage::Error> + Send + 'static,
) -> Result<T, SourceError> {
    match spawn_blocking(decode).await {
        Ok(page) => page
            .map_err(|error| SourceError::Refused(format!("a stored row cannot be read: {error}"))),
        Err(error) => Err(SourceError::Unavailable(error.to_string())),
    }
}

fn cut_step(phase: wire::CutPhase, cut: u64, limit: Duration) -> wire::CutStep {
    wire::CutStep {
        phase: phase.into(),
        cut,
        limit_ms: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
    }
}

fn encode_mark((log, mark): (PartitionId, LeaderMark)) -> wire::CutMark {
    let LeaderMark {
        term,
        index,
        modulus,
        forked_at,
    } = mark;
    wire::CutMark {
        partition: log.0,
        term,
        index,
        modulus,
        forked_at,
    }
}

fn decode_mark(mark: &wire::CutMark) -> (PartitionId, LeaderMark) {
    let wire::CutMark {
        partition,
        term,
        index,
        modulus,
        forked_at,
    } = *mark;
    (
        PartitionId(partition),
        LeaderMark {
            term,
            index,
            modulus,
            forked_at,
        },
    )
}

callboard_network::declare_calls! {
    for ClusterSource;
    BackupCut from Members: wire::CutStep => wire::CutMarks, PeerFailure, RunToCompletion;
    BackupScan from Members: wire::BackupScan => wire::BackupRows, PeerFailure, CancelWithCaller;
    BackupChanges from Members: wire::BackupChanges => wire::BackupCommands, PeerFailure,
        CancelWithCaller;
}

/// Adds the requests that the [`ClusterSource`] of any node sends to the replicas of this one.
pub(crate) fn serve(handlers: PeerHandlers, groups: &Groups) -> PeerHandlers {
    handlers
        .serve(groups, handle_cut_step)
        .serve(groups, handle_scan)
        .serve(groups, handle_changes)
}

async fn handle_cut_step(
    groups: Groups,
    step: wire::CutStep,
) -> Result<wire::CutMarks, PeerFailure> {
    let limit = Duration::from_millis(step.limit_ms.into());
    // This is read first: the restore may end as soon as the cut is released.
    let is_restoring = groups
        .led_holds()
        .iter()
        .any(|hold| hold.scope == HoldScope::Whole);

    let marks = match step.phase() {
        wire::CutPhase::Prepare => groups.prepare_cut(limit).await,
        wire::CutPhase::Hold if groups.hold_for_cut(step.cut, limit) => Vec::new(),
        wire::CutPhase::Hold => return Err(PeerFailure::busy("too many cuts run")),
        wire::CutPhase::Release => groups.release_cut(step.cut).await,
        wire::CutPhase::Unspecified => {
            return Err(PeerFailure::rejected("the step of the cut is unknown"));
        }
    };

    let highest_revision = groups
        .partitions()
        .iter()
        .map(PartitionReplica::highest_revision)
        .max()
        .unwrap_or(0);
    Ok(wire::CutMarks {
        marks: marks.into_iter().map(encode_mark).collect(),
        highest_revision,
        is_restoring,
    })
}

async fn handle_scan(
    groups: Groups,
    scan: wire::BackupScan,
) -> Result<wire::BackupRows, PeerFailure> {
    let page = groups
        .backup_rows(PartitionId(scan.partition), scan.not_before, scan.cursor)
        .await;
    page.map_err(PeerFailure::busy)?
        .ok_or_else(|| PeerFailure::busy("the node has no current replica"))
}

async fn handle_changes(
    groups: Groups,
    range: wire::BackupChanges,
) -> Result<wire::BackupCommands, PeerFailure> {
    // Yield before the work: the first poll runs on the task of the link, where it would delay
    // other calls.
    tokio::task::yield_now().await;
    Ok(groups.backup_commands(PartitionId(range.partition), range.after, range.until))
}

#[cfg(test)]
mod tests;
