//! The owner's side of workflow work: finds a worker for an item (a turn or an activity), and
//! another one if the item is lost.
//!
//! An item is offered once it is at the front of the line for its name. Its calls then pass a
//! *lane*, which bounds the calls in flight for one app and kind of work, so that a backlog of one
//! app does not delay the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_http::grpc::frame;
use callboard_network::node_client::LinkError;
use callboard_proto::calls::work_outcome::Code;
use callboard_proto::calls::{AssignWork, WorkOutcome};
use callboard_proto::taskhub::work_item::Request;
use callboard_proto::taskhub::{ActivityRequest, WorkItem, WorkflowRequest, WorkflowResponse};
use callboard_types::{Backoff, NodeId};
use callboard_workflow_core::keys::{InstanceKey, WorkflowApp};
use callboard_workflow_core::worker_response::ResponseFit;
use callboard_workflow_core::workers::{
    ISOLATION_TIME, TURN_TIMEOUT, WarmHistories, WorkId, WorkKind, WorkerAddress, WorkerDirectory,
    WorkerOffer,
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::claims::{ActivityPresence, FindActivity};
use super::intake::{CAPACITY_TIMEOUT, WorkIntake, outcome};
use crate::lanes::KeyedLanes;
use crate::lines::Place;

/// The maximum bytes in flight per lane.
const LANE_BYTES: usize = 8 << 20;
/// The maximum calls in flight per lane: each counts as at least this fraction of its bytes.
const LANE_CALLS: usize = 128;
/// The number of workers probed for capacity before the item waits at the first of them.
const MAX_PROBES: usize = 3;
/// How long an item waits at one of several workers before it probes the others again.
const SHARED_CAPACITY_TIMEOUT: Duration = Duration::from_millis(250);
/// The minimum duration of a round that finds no capacity. It prevents a busy loop, since calls to
/// a dead node fail immediately.
const MIN_ROUND_TIME: Duration = Duration::from_millis(100);
/// The cap on the exponential backoff after a lost turn. The turn itself may be what crashes its
/// workers.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The bounds of the backoff of an activity that has been lost more than once.
const MIN_LOSS_BACKOFF: Duration = Duration::from_secs(1);
const MAX_LOSS_BACKOFF: Duration = Duration::from_secs(4);
/// How often the owner polls a running activity, in case gossip does not report its loss.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = TURN_TIMEOUT.saturating_add(Duration::from_secs(10));

/// What the owner knows about the earlier attempts to run an activity.
#[derive(Debug, Default)]
pub struct ActivityAttempt {
    /// Whether a worker may have the activity already.
    pub may_be_running: bool,
    /// How often it has ended as [`ActivityEnd::LostEarly`].
    pub losses: u32,
    /// The workers that do not know it.
    pub declined_by: Vec<WorkerAddress>,
}

/// How an activity has ended without a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActivityEnd {
    /// The access policy refuses it.
    Denied,
    /// Its worker has left soon after it got the activity, which may be the cause.
    LostEarly,
    /// No worker has it any more.
    Lost,
}

/// The best response of the workers to a turn.
#[derive(Debug)]
pub struct TurnResponse {
    pub response: WorkflowResponse,
    pub fit: ResponseFit,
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

/// The key of the items that compete for the same calls.
type WorkLane = (WorkflowApp, WorkKind);

/// An item on its way to a worker of `app`.
struct PendingItem<'a> {
    key: &'a InstanceKey,
    app: &'a str,
    name: &'a str,
    kind: WorkKind,
    bytes: usize,
    place: Place,
    attempt: ActivityAttempt,
}

/// The workers whose responses to a turn would stall or fail its instance.
#[derive(Default)]
struct UnfitWorkers {
    tried: Vec<WorkerAddress>,
    /// One of them that knows the workflow.
    knowing: Option<WorkerAddress>,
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

    /// Dispatches a turn until a worker responds. If `check` finds the response unfit, the other
    /// workers are tried first.
    pub async fn run_turn(
        &self,
        key: &InstanceKey,
        name: &str,
        request: &WorkflowRequest,
        place: Place,
        check: impl Fn(&WorkflowResponse) -> ResponseFit,
    ) -> Result<TurnResponse, DispatchError> {
        let mut item = PendingItem {
            key,
            app: &key.app,
            name,
            kind: WorkKind::Turn,
            bytes: request.encoded_len(),
            place,
            attempt: ActivityAttempt::default(),
        };
        let pool = self.intake.context.tasks.compute();
        let pool_user = format!("workflows/{}/{}", key.namespace, key.app);
        let mut unfit = UnfitWorkers::default();
        let mut losses = 0;

        loop {
            let lane = self.wait_until_next(&item).await;
            let directory = self.directory.borrow().clone();
            let mut workers = item.eligible_workers(&directory, &unfit.tried)?;
            // If the untried workers have left, the turn starts over with the others.
            unfit
                .tried
                .retain(|tried| workers.iter().all(|(worker, _)| worker != tried));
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

            let outcome = match (code, decoded) {
                (Code::Taken, Ok((response, _memory))) => {
                    let fit = check(&response);
                    Ok(TurnResponse { response, fit })
                }
                (Code::Taken, Err(error)) if !is_transient(&error) => {
                    Err(DispatchError::Unreadable(error))
                }
                (Code::TooLarge, _) => Err(DispatchError::TooLarge {
                    bytes: reply.refused_bytes as usize,
                    limit: offer.max_bytes,
                }),
                (Code::Busy, _) => continue,
                (Code::Taken | Code::Lost | Code::Denied, _) => {
                    back_off_after_loss(&mut losses).await;
                    continue;
                }
            };

            let fit = outcome.as_ref().ok().map(|turn| &turn.fit);
            let knows_workflow = fit != Some(&ResponseFit::NotRegistered);
            if fit == Some(&ResponseFit::Fits) {
                let keeps_histories = offer.streams.get(&worker.stream) == Some(&true);
                if keeps_histories {
                    self.histories.lock().record(worker, request);
                }
            } else if !unfit.is_final(worker, knows_workflow, has_others) {
                continue;
            }

            item.place.serve();
            return outcome;
        }
    }

    /// Dispatches an activity, unless a worker has it already, and waits until it is lost.
    pub async fn run_activity(
        &self,
        key: &InstanceKey,
        app: &str,
        request: &ActivityRequest,
        place: Place,
        attempt: ActivityAttempt,
    ) -> Result<ActivityEnd, DispatchError> {
        let mut item = PendingItem {
            key,
            app,
            name: &request.name,
            kind: WorkKind::Activity,
            bytes: request.encoded_len(),
            place,
            attempt,
        };
        let query = FindActivity(WorkId::for_activity(&key.app, request));

        // A stream that breaks again and again looks like a crashing worker. The pause lets the
        // results of the earlier attempts arrive.
        if let Some(repeats) = item.attempt.losses.checked_sub(2) {
            sleep(Backoff::new(MIN_LOSS_BACKOFF, MAX_LOSS_BACKOFF).nth_delay(repeats)).await;
        }

        if item.attempt.may_be_running {
            item.eligible_workers(&self.directory.borrow(), &[])?;
            let nodes = self.app_nodes(&item).await;
            let was_running = self.wait_until_absent(&mut item, &query, nodes).await;
            if was_running {
                return Ok(ActivityEnd::Lost);
            }
        }

        // Spread the tasks of one instance over the workers, round robin.
        let mut first_worker =
            usize::from((xxh3_64(key.id.as_bytes()) as u16).wrapping_add(request.task_id as u16));
        let (node, code, directory) = loop {
            let _lane = self.wait_until_next(&item).await;
            let directory = self.directory.borrow().clone();
            let workers = item.eligible_workers(&directory, &item.attempt.declined_by)?;
            let full_request = |_| Request::ActivityRequest(request.clone());
            let ((worker, _), response) =
                Box::pin(self.try_assign(&item, &workers, first_worker, full_request)).await;

            if response.code() != Code::Busy {
                break (worker.node, response.code(), directory.clone());
            }
            // An activity that may have to run alone waits at one worker, which makes way for it.
            if item.attempt.losses == 0 {
                first_worker += if workers.len() > MAX_PROBES {
                    MAX_PROBES
                } else {
                    1
                };
            }
        };
        if code == Code::Denied {
            return Ok(ActivityEnd::Denied);
        }

        item.place.serve();
        let begun = clock::runtime();
        if code == Code::Taken {
            self.wait_for_possible_loss(node, &directory).await;
        } else {
            // The call has failed, or the node had the activity already. Do not spin on that.
            sleep(MIN_ROUND_TIME).await;
        }
        self.wait_until_absent(&mut item, &query, [node].into())
            .await;

        let is_early = code == Code::Taken && clock::runtime() < begun + ISOLATION_TIME;
        Ok(if is_early {
            ActivityEnd::LostEarly
        } else {
            ActivityEnd::Lost
        })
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
        let (probes, max_wait) = if workers.len() == 1 {
            (0, CAPACITY_TIMEOUT)
        } else {
            (workers.len().min(MAX_PROBES), SHARED_CAPACITY_TIMEOUT)
        };

        for attempt in 0..=probes {
            let (choice @ (worker, _), wait) = if attempt == probes {
                (nth(0), max_wait)
            } else {
                (nth(attempt), Duration::ZERO)
            };

            let work = item.assignment(worker, workers, request_for(worker), wait);
            let response = self.send(worker.node, &work).await;
            if response.code() != Code::Busy {
                return (choice, response);
            }
        }

        item.place.narrow_front();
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
    /// Returns whether one of them was running it.
    async fn wait_until_absent(
        &self,
        item: &mut PendingItem<'_>,
        query: &FindActivity,
        mut nodes: BTreeSet<NodeId>,
    ) -> bool {
        let queries = self.intake.context.queries.wait().await;
        let mut was_running = false;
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
                Some(node) => {
                    was_running = true;
                    item.place.serve();
                    self.wait_for_possible_loss(node, &directory).await;
                }
                None if nodes.is_empty() => return was_running,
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

    /// Waits until the item is at the front of its line and has capacity in its lane.
    async fn wait_until_next(&self, item: &PendingItem<'_>) -> Option<OwnedSemaphorePermit> {
        loop {
            item.place.reach_front().await;
            let lane = self.enter_lane(item).await;
            if item.place.is_at_front() {
                return lane;
            }
        }
    }

    /// Waits for capacity in the item's lane, and returns the permit.
    async fn enter_lane(&self, item: &PendingItem<'_>) -> Option<OwnedSemaphorePermit> {
        let app = WorkflowApp::new(item.key.namespace.clone(), item.app);
        let lane = self.lanes.lane((app, item.kind));
        // No single item takes the whole lane.
        lane.acquire_many_owned(item.bytes.clamp(LANE_BYTES / LANE_CALLS, LANE_BYTES / 4) as u32)
            .await
            .ok()
    }
}

impl UnfitWorkers {
    /// Records an unfit response, and returns whether it counts, because no worker has a better
    /// one. `has_others` says whether there are untried workers.
    fn is_final(&mut self, worker: WorkerAddress, knows_workflow: bool, has_others: bool) -> bool {
        self.tried.push(worker);
        if has_others {
            self.knowing = self.knowing.or(knows_workflow.then_some(worker));
            return false;
        }

        // Let a worker that knows the workflow respond last, so that the instance does not fail.
        let better = self.knowing.take().filter(|_| !knows_workflow);
        self.tried.retain(|tried| Some(*tried) != better);
        better.is_none()
    }
}

impl PendingItem<'_> {
    /// Returns the workers whose nodes accept an item of this size, without those that have been
    /// `tried`. If all have been, because the others have left, it returns them all. The list is
    /// never empty.
    fn eligible_workers<'a>(
        &self,
        directory: &'a WorkerDirectory,
        tried: &[WorkerAddress],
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

        let (untried, tried): (Vec<_>, Vec<_>) = all()
            .filter(|(_, offer)| self.bytes <= offer.max_bytes)
            .partition(|(worker, _)| !tried.contains(worker));
        Ok(if untried.is_empty() { tried } else { untried })
    }

    /// Builds the call that offers the item to the node of `worker`, one of the `eligible` ones.
    fn assignment(
        &self,
        worker: WorkerAddress,
        eligible: &[WorkerChoice<'_>],
        request: Request,
        wait: Duration,
    ) -> AssignWork {
        let item = WorkItem {
            request: Some(request),
            ..WorkItem::default()
        };
        let excluded = self.attempt.declined_by.iter().filter(|other| {
            other.node == worker.node && eligible.iter().all(|(choice, _)| choice != *other)
        });

        AssignWork {
            namespace: self.key.namespace.to_string(),
            source_app: self.key.app.to_string(),
            target_app: self.app.to_owned(),
            name: self.name.to_owned(),
            item: item.encode_to_vec().into(),
            stream: worker.stream,
            full_bytes: self.bytes as u64,
            wait_millis: wait.as_millis() as u32,
            since: self.place.since().as_micros(),
            excluded_streams: excluded.map(|other| other.stream).collect(),
            losses: self.attempt.losses,
        }
    }
}

/// Whether a response could be decoded at another time.
fn is_transient(error: &frame::Error) -> bool {
    matches!(error, frame::Error::OverBudget(over) if over.is_transient())
}

/// Counts a loss and backs off exponentially. The first loss is retried immediately.
async fn back_off_after_loss(losses: &mut usize) {
    let index = u32::try_from(*losses).unwrap_or(u32::MAX);
    sleep(Backoff::new(MIN_ROUND_TIME, MAX_BACKOFF).nth_delay_from_zero(index)).await;
    *losses += 1;
}
