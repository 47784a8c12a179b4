//! Accepts the items (workflow turns and activities) that owners send to this node's workers.
//!
//! An item waits for capacity only within its owner's call. So the node has no backlog: a worker
//! that joins elsewhere gets its share, and the items of a terminated instance never begin.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_base::clock;
use callboard_policy::workflow::WorkflowOperation;
use callboard_proto::calls::work_outcome::Code;
use callboard_proto::calls::{AssignWork, WorkOutcome};
use callboard_proto::taskhub::work_item::Request;
use callboard_proto::taskhub::{ActivityRequest, WorkItem, WorkflowRequest};
use callboard_types::Timestamp;
use callboard_workflow_core::workers::{LATE_REPLAY_TIMEOUT, WorkDemand, WorkId, WorkKind};
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::claims::ActivityClaims;
use super::context::WorkersContext;
use super::limits::ConcurrencyLimiter;
use super::metrics::WorkerMetrics;
use super::streams::{OpenWork, ResponseWaiter, WorkerStreams};

/// The longest time for which an item waits for capacity within one call of its owner.
pub const CAPACITY_TIMEOUT: Duration = Duration::from_secs(1);

/// Admits work items to this node's workers, subject to the access policy and the concurrency
/// limits.
pub struct WorkIntake {
    pub context: WorkersContext,
    pub claims: ActivityClaims,
    pub limiter: Arc<ConcurrencyLimiter>,
    pub metrics: Arc<WorkerMetrics>,
    pub streams: Arc<WorkerStreams>,
    /// Whether another node has had to guess that a response is for a stream of this one.
    has_guessed_responses: AtomicBool,
}

impl WorkIntake {
    pub fn new(context: WorkersContext) -> Arc<Self> {
        Arc::new(Self {
            claims: ActivityClaims::default(),
            limiter: ConcurrencyLimiter::new(context.clone()),
            metrics: WorkerMetrics::new(context.config.clone()),
            streams: WorkerStreams::new(context.clone()),
            has_guessed_responses: AtomicBool::new(false),
            context,
        })
    }

    /// Records that a worker of this node responds without tokens, and at other nodes.
    pub fn note_guessed_response(&self) {
        self.has_guessed_responses.store(true, Ordering::Relaxed);
    }

    /// Hands an item to a local worker. Returns once the worker has responded to the turn, or has
    /// received the activity.
    pub async fn accept(&self, work: &AssignWork) -> WorkOutcome {
        let config = &self.context.config;
        // The node may have restarted with a different app.
        if work.namespace != config.namespace || work.target_app != config.app_id {
            return outcome(Code::Busy);
        }

        let max_wait = Duration::from_millis(work.wait_millis.into());
        let deadline = clock::runtime() + max_wait.min(CAPACITY_TIMEOUT);

        let accepted = match WorkItem::decode(work.item.clone()).map(|item| item.request) {
            Ok(Some(Request::WorkflowRequest(request))) => {
                self.run_turn(work, request, deadline).await
            }
            Ok(Some(Request::ActivityRequest(request))) => self
                .begin_activity(work, request, deadline)
                .await
                .map(outcome),
            Ok(Some(Request::HealthPing(_)) | None) | Err(_) => {
                self.context.report_worker_failure(
                    &format!("cannot get an unreadable item of `{}`", work.name),
                    "terminate its instance",
                );
                Some(outcome(Code::Lost))
            }
        };
        accepted.unwrap_or_else(|| outcome(Code::Busy))
    }

    /// Runs a turn on the stream that the owner chose. Returns `None` if it cannot be assigned by
    /// `deadline`.
    async fn run_turn(
        &self,
        work: &AssignWork,
        request: WorkflowRequest,
        deadline: Instant,
    ) -> Option<WorkOutcome> {
        let demand = WorkDemand {
            stream: Some(work.stream),
            ..demand(work, WorkId::for_turn(&work.source_app, &request))
        };
        let permits = self
            .limiter
            .acquire(WorkKind::Turn, &work.name, demand.since, deadline)
            .await?;

        let (reply, response) = oneshot::channel();
        let open = OpenWork {
            permits,
            bytes: work.item.len(),
            waiter: ResponseWaiter::Turn(reply),
        };
        self.streams
            .assign(demand, deadline, || {
                (Request::WorkflowRequest(request), open)
            })
            .await?;
        self.metrics
            .record_size(WorkKind::Turn, &work.name, work.full_bytes);

        if let Ok(outcome) = response.await {
            return Some(outcome);
        }
        if self.has_guessed_responses.load(Ordering::Relaxed) {
            // The late response may arrive at any node. Until then, no node may have a later turn
            // of the instance, to which it would be given.
            tokio::time::sleep(2 * LATE_REPLAY_TIMEOUT).await;
        }
        Some(outcome(Code::Lost))
    }

    /// Starts an activity on any stream. Returns `None` if it cannot be assigned by `deadline`.
    async fn begin_activity(
        &self,
        work: &AssignWork,
        mut request: ActivityRequest,
        deadline: Instant,
    ) -> Option<Code> {
        if !self.context.resources.current().workflow_access.allows(
            &work.source_app,
            WorkflowOperation::Activity,
            &request.name,
        ) {
            tracing::warn!(
                caller = work.source_app,
                activity = request.name,
                "the access policy denies an activity"
            );
            return Some(Code::Denied);
        }

        let demand = demand(work, WorkId::for_activity(&work.source_app, &request));
        let Some(claim) = self.claims.claim(&demand.id) else {
            // This node already has the activity. The owner then waits until it has ended.
            return Some(Code::Lost);
        };
        let permits = self
            .limiter
            .acquire(WorkKind::Activity, &work.name, demand.since, deadline)
            .await?;

        let metrics = self.metrics.clone();
        let bytes = work.item.len();
        let begin = move || {
            claim.mark_running();
            let waiter = ResponseWaiter::Activity(claim, metrics.begin(&mut request));
            let open = OpenWork {
                permits,
                bytes,
                waiter,
            };
            (Request::ActivityRequest(request), open)
        };
        self.streams.assign(demand, deadline, begin).await?;

        self.metrics
            .record_size(WorkKind::Activity, &work.name, work.full_bytes);
        Some(Code::Taken)
    }
}

/// Describes an item for which any stream will do that the owner has not excluded.
fn demand(work: &AssignWork, id: WorkId) -> WorkDemand {
    WorkDemand {
        id,
        name: work.name.clone(),
        since: Timestamp(work.since),
        stream: None,
        excluded_streams: work.excluded_streams.clone(),
        losses: work.losses,
    }
}

pub fn outcome(code: Code) -> WorkOutcome {
    WorkOutcome {
        code: code.into(),
        ..WorkOutcome::default()
    }
}
