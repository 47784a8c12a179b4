//! The owner's side of workflow work: finds a worker for an item (a turn or an activity), and
//! another one if the item is lost.
//!
//! Items first queue in a *lane*, which bounds the calls in flight for one app and kind of work, so
//! that a backlog of one app does not delay the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_http::grpc::frame;
use callboard_network::node_client::LinkError;
use callboard_proto::calls::work_outcome::Code;
use callboard_proto::calls::{AssignWork, WorkOutcome};
use callboard_proto::taskhub::work_item::Request;
use callboard_proto::taskhub::{
    ActivityRequest, TaskFailureDetails, WorkItem, WorkflowRequest, WorkflowResponse,
};
use callboard_types::{Backoff, NodeId};
use callboard_workflow_core::events::access_denied;
use callboard_workflow_core::keys::{InstanceKey, WorkflowApp};
use callboard_workflow_core::workers::{
    TURN_TIMEOUT, WarmHistories, WorkId, WorkKind, WorkerAddress, WorkerDirectory, WorkerOffer,
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::claims::{ActivityPresence, FindActivity};
use super::intake::{WorkIntake, outcome};
use crate::lanes::KeyedLanes;

/// The maximum bytes in flight per lane.
const LANE_BYTES: usize = 8 << 20;
/// The maximum calls in flight per lane: each counts as at least this fraction of its bytes.
const LANE_CALLS: usize = 128;
/// The number of workers probed for capacity before the item waits at the first of them.
const MAX_PROBES: usize = 3;
/// The minimum duration of a round that finds no capacity. It prevents a busy loop, since calls to
/// a dead node fail immediately.
const MIN_ROUND_TIME: Duration = Duration::from_millis(100);
/// The cap on the exponential backoff after a lost item. The item itself may be what crashes its
/// workers.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// How often the owner polls a running activity, in case gossip does not report its loss.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = TURN_TIMEOUT.saturating_add(Duration::from_secs(10));

/// Whether an activity without a result may have been dispatched before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActivityStart {
    /// The activity has just been scheduled.
    Fresh,
    /// A worker may have it already.
    MaybeRunning,
}

/// Why an item must wait until a worker connects.
#[derive(Debug, thiserror::Error)]
pub enum DispatchError {
    /// The app has no worker.
    #[error("the app has no worker")]
    NoWorker,
    /// The item, or the response to a turn, is larger than the nodes of the app allow.
    #[error(
        "payload size {bytes} bytes exceeds the limit of {limit} bytes; increase daprd \
         --max-body-size and restart to resume"
    )]
    TooLarge {
        /// The size of the item or response.
        bytes: usize,
        /// The maximum size of a work item.
        limit: usize,
    },
    /// The response to a turn has too many fields, or is malformed.
    #[error("the answer of the worker cannot be read: {0}")]
    Unreadable(frame::Error),
}

/// Assigns the turns and activities of this node's owners to workers on any node.
pub struct WorkDispatcher {
    intake: Arc<WorkIntake>,
    pub directory: watch::Sender<Arc<WorkerDirectory>>,
    histories: Mutex<WarmHistories>,
    lanes: KeyedLanes<WorkLane, LANE_BYTES>,
}

/// The key of a queue of items that compete for the same capacity. A name with its own limit gets
/// its own lane.
type WorkLane = (WorkflowApp, WorkKind, Option<String>);

/// An item on its way to a worker of `app`.
struct PendingItem<'a> {
    key: &'a InstanceKey,
    app: &'a str,
    name: &'a str,
    kind: WorkKind,
    bytes: usize,
}

type WorkerChoice<'a> = (WorkerAddress, &'a WorkerOffer);

impl WorkDispatcher {
    pub fn new(intake: Arc<WorkIntake>) -> Arc<Self> {
        Arc::new(Self {
            intake,
            directory: watch::Sender::default(),
            histories: Mutex::default(),
            lanes: KeyedLanes::default(),
        })
    }

    /// Dispatches a turn until a worker responds. If `fits` rejects the response, the other workers
    /// are tried first.
    pub async fn run_turn(
        &self,
        key: &InstanceKey,
        name: &str,
        request: &WorkflowRequest,
        fits: impl Fn(&WorkflowResponse) -> bool,
    ) -> Result<WorkflowResponse, DispatchError> {
        let item = PendingItem {
            key,
            app: &key.app,
            name,
            kind: WorkKind::Turn,
            bytes: request.encoded_len(),
        };
        let pool = self.intake.context.tasks.compute();
        let pool_user = format!("workflows/{}/{}", key.namespace, key.app);
        let mut unfit = Vec::new();
        let mut losses = 0;

        loop {
            let lane = self.enter_lane(&item).await;
            let directory = self.directory.borrow().clone();
            let mut workers = item.eligible_workers(&directory)?;
            if workers.iter().all(|(worker, _)| unfit.contains(worker)) {
                // All current workers have been tried, because the untried ones have left. Start
                // over.
                unfit.clear();
            }
            workers.retain(|(worker, _)| !unfit.contains(worker));
            // A response that would stall the instance counts only from the last worker.
            let has_others = workers.len() > 1;
            workers.sort_by_key(|(worker, _)| worker.rank(&key.id));

            let delta = |worker| {
                let cached_events = self.histories.lock().cached_event_count(worker, request);
                Request::WorkflowRequest(WarmHistories::delta(request, cached_events))
            };
            // Each loss moves the turn on to the next worker in the ranking.
            let ((worker, offer), reply) = self.try_assign(&item, &workers, losses, delta).await;
            let code = reply.code();
            // The lane also bounds the responses that wait for a thread.
            let decoded = frame::decode_in_pool(pool, &pool_user, reply.response).await;
            drop(lane);

            match (code, decoded) {
                (Code::Taken, Ok((response, _memory))) if fits(&response) => {
                    let keeps_histories = offer.streams.get(&worker.stream) == Some(&true);
                    if keeps_histories {
                        self.histories.lock().record(worker, request);
                    }
                    return Ok(response);
                }
                (Code::Taken, Err(frame::Error::OverBudget(over))) if over.is_transient() => {
                    back_off_after_loss(&mut losses).await;
                }
                (Code::Taken | Code::TooLarge, _) if has_others => unfit.push(worker),
                (Code::Taken, Ok((response, _memory))) => return Ok(response),
                (Code::Taken, Err(error)) => return Err(DispatchError::Unreadable(error)),
                (Code::TooLarge, _) => {
                    return Err(DispatchError::TooLarge {
                        bytes: reply.refused_bytes as usize,
                        limit: offer.max_bytes,
                    });
                }
                (Code::Busy, _) => {}
                (Code::Lost | Code::Denied, _) => back_off_after_loss(&mut losses).await,
            }
        }
    }

    /// Dispatches an activity, and dispatches it again whenever it is lost. Returns `Ok` only if
    /// access is denied.
    pub async fn run_activity(
        &self,
        key: &InstanceKey,
        app: &str,
        request: &ActivityRequest,
        start: ActivityStart,
    ) -> Result<TaskFailureDetails, DispatchError> {
        let item = PendingItem {
            key,
            app,
            name: &request.name,
            kind: WorkKind::Activity,
            bytes: request.encoded_len(),
        };
        let query = FindActivity(WorkId::for_activity(&key.app, request));
        if start == ActivityStart::MaybeRunning {
            item.eligible_workers(&self.directory.borrow())?;
            let nodes = self.app_nodes(&item).await;
            self.wait_until_absent(&item, &query, nodes).await;
        }

        // Spread the tasks of one instance over the workers, round robin.
        let mut first_worker =
            usize::from((xxh3_64(key.id.as_bytes()) as u16).wrapping_add(request.task_id as u16));
        let mut losses = 0;
        loop {
            let lane = self.enter_lane(&item).await;
            let directory = self.directory.borrow().clone();
            let workers = item.eligible_workers(&directory)?;
            let full_request = |_| Request::ActivityRequest(request.clone());
            let ((worker, _), response) =
                Box::pin(self.try_assign(&item, &workers, first_worker, full_request)).await;
            drop(lane);

            match response.code() {
                Code::Busy => {
                    first_worker += MAX_PROBES;
                    continue;
                }
                Code::Denied => return Ok(access_denied()),
                Code::Taken => self.wait_for_possible_loss(worker.node, &directory).await,
                Code::Lost | Code::TooLarge => {}
            }

            self.wait_until_absent(&item, &query, [worker.node].into())
                .await;
            back_off_after_loss(&mut losses).await;
        }
    }

    /// Offers the item to a few workers, starting at index `first`. If all are busy, waits for
    /// capacity at the first one.
    async fn try_assign<'a>(
        &self,
        item: &PendingItem<'_>,
        workers: &[WorkerChoice<'a>],
        first: usize,
        request_for: impl Fn(WorkerAddress) -> Request,
    ) -> (WorkerChoice<'a>, WorkOutcome) {
        let min_round = sleep(MIN_ROUND_TIME);
        let nth = |offset: usize| workers[(first + offset) % workers.len()];
        let probes = if workers.len() == 1 {
            0
        } else {
            workers.len().min(MAX_PROBES)
        };

        for attempt in 0..=probes {
            let waits = attempt == probes;
            let choice @ (worker, _) = nth(if waits { 0 } else { attempt });
            let work = AssignWork {
                namespace: item.key.namespace.to_string(),
                source_app: item.key.app.to_string(),
                target_app: item.app.to_owned(),
                name: item.name.to_owned(),
                item: WorkItem {
                    request: Some(request_for(worker)),
                    ..WorkItem::default()
                }
                .encode_to_vec()
                .into(),
                stream: worker.stream,
                waits,
                full_bytes: item.bytes as u64,
            };

            let response = self.send(worker.node, &work).await;
            if response.code() != Code::Busy {
                return (choice, response);
            }
        }

        min_round.await;
        (nth(0), outcome(Code::Busy))
    }

    async fn send(&self, node: NodeId, work: &AssignWork) -> WorkOutcome {
        if node == self.intake.context.node {
            return self.intake.accept(work).await;
        }
        self.intake
            .context
            .links
            .request(node, work, CALL_TIMEOUT)
            .await
            .unwrap_or_else(|error| match error {
                LinkError::NotSent(_) => outcome(Code::Busy),
                LinkError::Lost(_) | LinkError::Refused { .. } => outcome(Code::Lost),
            })
    }

    /// Waits until each of `nodes` is down or has reported that it does not have the activity.
    async fn wait_until_absent(
        &self,
        item: &PendingItem<'_>,
        query: &FindActivity,
        mut nodes: BTreeSet<NodeId>,
    ) {
        let queries = self.intake.context.queries.wait().await;
        loop {
            let lane = self.enter_lane(item).await;
            let directory = self.directory.borrow().clone();
            let responses = join_all(nodes.iter().map(|node| queries.query(*node, query))).await;
            drop(lane);

            let alive = self.app_nodes(item).await;
            let mut runner = None;
            for (node, response) in nodes.clone().into_iter().zip(responses) {
                match response {
                    Some(ActivityPresence::Running) => runner = Some(node),
                    Some(ActivityPresence::Waiting) => {}
                    None if alive.contains(&node) => {}
                    Some(ActivityPresence::Absent) | None => nodes.retain(|other| *other != node),
                }
            }

            match runner {
                Some(node) => self.wait_for_possible_loss(node, &directory).await,
                None if nodes.is_empty() => return,
                None => sleep(MIN_ROUND_TIME).await,
            }
        }
    }

    /// Waits until `node` may have lost an activity since the snapshot `before`, or until the next
    /// poll is due.
    async fn wait_for_possible_loss(&self, node: NodeId, before: &WorkerDirectory) {
        let mut directory = self.directory.subscribe();
        let _ = timeout(
            POLL_INTERVAL,
            directory.wait_for(|now| now.loss_mark(node) != before.loss_mark(node)),
        )
        .await;
    }

    /// Returns all nodes that may have workers of the item's app, including those whose offers have
    /// not arrived yet.
    async fn app_nodes(&self, item: &PendingItem<'_>) -> BTreeSet<NodeId> {
        self.intake
            .context
            .queries
            .wait()
            .await
            .nodes_for_app(&item.key.namespace, item.app)
    }

    /// Waits for capacity in the item's lane, and returns the permit.
    async fn enter_lane(&self, item: &PendingItem<'_>) -> Option<OwnedSemaphorePermit> {
        let has_limit = |(_, offer): WorkerChoice<'_>| {
            item.kind
                .limits(&offer.settings)
                .by_name
                .contains_key(item.name)
        };
        let has_name_limit = self
            .directory
            .borrow()
            .workers(&item.key.namespace, item.app)
            .any(has_limit);
        let name = has_name_limit.then(|| item.name.to_owned());

        let lane = self.lanes.lane((
            WorkflowApp::new(item.key.namespace.clone(), item.app),
            item.kind,
            name,
        ));
        // No single item takes the whole lane.
        lane.acquire_many_owned(item.bytes.clamp(LANE_BYTES / LANE_CALLS, LANE_BYTES / 4) as u32)
            .await
            .ok()
    }
}

impl PendingItem<'_> {
    /// Returns the workers whose nodes accept an item of this size. The list is never empty.
    fn eligible_workers<'a>(
        &self,
        directory: &'a WorkerDirectory,
    ) -> Result<Vec<WorkerChoice<'a>>, DispatchError> {
        let all = || directory.workers(&self.key.namespace, self.app);
        let limit = all()
            .map(|(_, offer)| offer.max_bytes)
            .max()
            .ok_or(DispatchError::NoWorker)?;
        if self.bytes > limit {
            return Err(DispatchError::TooLarge {
                bytes: self.bytes,
                limit,
            });
        }

        Ok(all()
            .filter(|(_, offer)| self.bytes <= offer.max_bytes)
            .collect())
    }
}

/// Counts a loss and backs off exponentially. The first loss is retried immediately.
async fn back_off_after_loss(losses: &mut usize) {
    let index = u32::try_from(*losses).unwrap_or(u32::MAX);
    sleep(Backoff::new(MIN_ROUND_TIME, MAX_BACKOFF).nth_delay_from_zero(index)).await;
    *losses += 1;
}
