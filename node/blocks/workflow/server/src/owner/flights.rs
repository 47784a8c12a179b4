//! The work that one workflow instance has *in flight*: the turn and the activities that it has
//! sent to workers, and its messages to other instances, until their outcomes are known.
//!
//! All of this may be dropped at any time: the stored rows say what is open, and the instance's
//! wake-ups (reminders that stay due while it has work) send it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_proto::taskhub::{OrchestrationStatus, TaskFailureDetails, WorkflowResponse};
use callboard_workflow_core::execution::Execution;
use callboard_workflow_core::instance::WorkflowInstance;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::outbox::{InstanceMessage, MessageOutcome, required_permission};
use callboard_workflow_core::refusal::{InstanceRefusal, InstanceRefusalKind};
use callboard_workflow_core::requests::{InstanceOperation, InstancePrecondition, TaskResult};
use callboard_workflow_core::workers::WorkerDirectory;
use futures_util::future::{AbortHandle, Abortable, BoxFuture, OptionFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use prost::Message;

use super::context::{MessageLane, WorkflowContext};
use crate::access::AccessRefusal;
use crate::error::Error;
use crate::protocol::WorkflowStateRead;
use crate::workers::{ActivityStart, DispatchError};

/// The maximum number of messages that one instance has in flight.
const MAX_MESSAGES: usize = 32;
/// How long a message holds its lane's permit. A slower one lets the next pass, since its target
/// may have no owner.
const MAX_LANE_HOLD: Duration = Duration::from_secs(2);
/// How much later a child starts while terminations of its parent's app are in flight.
const CHILD_START_DELAY: Duration = Duration::from_millis(100);
/// The memory of an activity in flight, besides its request.
const ACTIVITY_BYTES: usize = 4 << 10;
/// The memory of an instance's activities in flight above which further ones wait. Each may have a
/// copy of the history.
const MAX_ACTIVITY_BYTES: usize = 32 << 20;

/// The outcome of work in flight, with the workers that were known when it was sent. An activity's
/// result is not among these: it arrives as a request, maybe at a later owner.
pub(super) enum FlightEnd {
    Turn(
        Result<Box<WorkflowResponse>, DispatchError>,
        Arc<WorkerDirectory>,
    ),
    Activity {
        id: i32,
        app: String,
        /// `Ok` is the failure of an activity that an access policy has denied.
        denial: Result<Box<TaskFailureDetails>, DispatchError>,
        workers: Arc<WorkerDirectory>,
    },
    Message(Box<InstanceMessage>, MessageOutcome),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WorkerJob {
    Turn,
    Activity(i32),
}

/// The work that one instance has in flight.
pub(super) struct InstanceFlights {
    context: Arc<WorkflowContext>,
    key: InstanceKey,
    work: ExecutionFlights,
    messages: FuturesUnordered<BoxFuture<'static, FlightEnd>>,
}

/// The work of one execution.
#[derive(Default)]
struct ExecutionFlights {
    execution_id: String,
    turn: Option<BoxFuture<'static, FlightEnd>>,
    activities: FuturesUnordered<Abortable<BoxFuture<'static, FlightEnd>>>,
    /// The abort handle of each of the `activities`, and its memory in bytes.
    running: BTreeMap<i32, (AbortHandle, usize)>,
    /// Activities that a worker may have from an earlier attempt.
    maybe_running: BTreeSet<i32>,
    /// Work that was refused, with the workers of that time. It is tried again when those of its
    /// app have changed.
    refused: BTreeMap<WorkerJob, Arc<WorkerDirectory>>,
}

impl InstanceFlights {
    /// Creates the empty set for an instance that has just been loaded.
    pub fn new(
        context: Arc<WorkflowContext>,
        key: InstanceKey,
        execution: Option<&Execution>,
    ) -> Self {
        let work = ExecutionFlights {
            execution_id: execution.map_or("", Execution::id).to_owned(),
            maybe_running: execution
                .into_iter()
                .flat_map(Execution::open_activities)
                .map(|(id, _)| id)
                .collect(),
            ..ExecutionFlights::default()
        };

        Self {
            context,
            key,
            work,
            messages: FuturesUnordered::new(),
        }
    }

    pub fn has_turn(&self) -> bool {
        self.work.turn.is_some()
    }

    pub fn is_empty(&self) -> bool {
        !self.has_turn() && self.work.running.is_empty() && self.messages.is_empty()
    }

    pub fn memory_bytes(&self) -> usize {
        self.work.running.values().map(|(_, bytes)| bytes).sum()
    }

    /// Gives up the turn and the activities. A worker keeps running an activity that it has.
    pub fn drop_work(&mut self) {
        self.work.turn = None;
        self.work.activities.clear();
        self.work.running.clear();
    }

    /// Drops the work whose outcome the instance does not want any more.
    pub fn drop_stale_work(&mut self, execution: Option<&Execution>) {
        let execution_id = execution.map_or("", Execution::id);
        if self.work.execution_id != execution_id {
            self.work = ExecutionFlights {
                execution_id: execution_id.to_owned(),
                ..ExecutionFlights::default()
            };
        }

        let Some(execution) = execution else { return };
        if !execution.awaits_response() {
            self.work.turn = None;
        }
        for (id, (activity, _)) in self
            .work
            .running
            .extract_if(.., |id, _| !execution.is_open(*id))
        {
            self.work.maybe_running.remove(&id);
            activity.abort();
        }
    }

    pub fn send_turn(&mut self, instance: &mut WorkflowInstance, workers: &Arc<WorkerDirectory>) {
        if self.has_turn() || !self.can_send(WorkerJob::Turn, &self.key.app, workers) {
            return;
        }
        let Some(request) = instance.begin_turn(clock::wall()) else {
            return;
        };
        let Some(execution) = instance.execution() else {
            return;
        };

        let name = execution.name().to_owned();
        let fits_history = execution.version_check();
        let context = self.context.clone();
        let key = self.key.clone();
        let workers = workers.clone();
        self.work.turn = Some(Box::pin(async move {
            let response = context
                .workers
                .run_turn(&key, &name, &request, fits_history)
                .await;
            FlightEnd::Turn(response.map(Box::new), workers)
        }));
    }

    pub fn send_activities(&mut self, execution: &Execution, workers: &Arc<WorkerDirectory>) {
        let mut memory = self.memory_bytes();
        for (id, app) in execution.open_activities() {
            if memory > MAX_ACTIVITY_BYTES {
                return;
            }
            if self.work.running.contains_key(&id)
                || !self.can_send(WorkerJob::Activity(id), app, workers)
            {
                continue;
            }
            let Some(request) = execution.activity_request(id) else {
                continue;
            };

            let bytes = ACTIVITY_BYTES + request.encoded_len();
            let is_first_attempt = self.work.maybe_running.insert(id);
            let start = if is_first_attempt {
                ActivityStart::Fresh
            } else {
                ActivityStart::MaybeRunning
            };

            let context = self.context.clone();
            let key = self.key.clone();
            let app = app.to_owned();
            let workers = workers.clone();
            let activity = async move {
                let denial = context
                    .workers
                    .run_activity(&key, &app, &request, start)
                    .await
                    .map(Box::new);
                FlightEnd::Activity {
                    id,
                    app,
                    denial,
                    workers,
                }
            };

            let (activity, handle) = abortable(activity.boxed());
            self.work.activities.push(activity);
            self.work.running.insert(id, (handle, bytes));
            memory += bytes;
        }
    }

    /// Gives up the messages that are in flight, so that the starts of children leave with their
    /// terminations.
    pub fn restart_messages(&mut self, instance: &mut WorkflowInstance) {
        self.messages.clear();
        instance.restart_messages();
    }

    pub fn send_messages(&mut self, instance: &mut WorkflowInstance) {
        while self.messages.len() < MAX_MESSAGES
            && let Some(message) = instance.next_message()
        {
            let context = self.context.clone();
            let source = self.key.clone();
            self.messages.push(Box::pin(async move {
                let send = || deliver(&context, &source, &message).boxed();
                let lane = (
                    source.workflow_app(),
                    MessageLane::for_change(&message.change),
                );
                let sent = context.message_lanes.run(lane, MAX_LANE_HOLD, send).await;
                let outcome = sent.unwrap_or_else(outcome_for_error);

                // It is normal for the termination of a child to find that it is gone.
                if let MessageOutcome::Refused(refusal) = &outcome
                    && (message.change.parent_execution.is_none()
                        || refusal.kind() != InstanceRefusalKind::NotFound)
                {
                    tracing::warn!(
                        from = &*source.id,
                        to = message.target.id,
                        %refusal,
                        "the message of a workflow is refused"
                    );
                }
                FlightEnd::Message(Box::new(message), outcome)
            }));
        }
    }

    /// Waits for the next outcome, which the caller must give to [`Self::apply`].
    pub async fn next(&mut self) -> FlightEnd {
        let mut activities = self
            .work
            .activities
            .by_ref()
            .filter_map(|end| std::future::ready(end.ok()));

        tokio::select! {
            biased;
            Some(end) = activities.next() => end,
            Some(end) = self.messages.next() => end,
            Some(end) = OptionFuture::from(self.work.turn.as_mut()) => end,
            else => std::future::pending().await,
        }
    }

    pub fn apply(&mut self, end: FlightEnd, instance: &mut WorkflowInstance) {
        match end {
            FlightEnd::Turn(response, workers) => {
                self.work.turn = None;
                match response {
                    Ok(response) => self.on_response(*response, workers, instance),
                    Err(error) => self.on_refusal(WorkerJob::Turn, &error, workers, instance),
                }
            }
            FlightEnd::Activity {
                id,
                app,
                denial,
                workers,
            } => {
                self.work.running.remove(&id);
                match denial {
                    Ok(failure_details) => {
                        let execution_id = self.work.execution_id.clone();
                        let result = TaskResult {
                            execution_id,
                            task_id: id,
                            app,
                            failure: Some(*failure_details),
                            ..Default::default()
                        };
                        instance.finish_task(result, clock::wall());
                    }
                    Err(error) => {
                        self.on_refusal(WorkerJob::Activity(id), &error, workers, instance)
                    }
                }
            }
            FlightEnd::Message(message, outcome) => {
                instance.finish_message(*message, outcome, clock::wall())
            }
        }
    }

    fn on_response(
        &mut self,
        response: WorkflowResponse,
        workers: Arc<WorkerDirectory>,
        instance: &mut WorkflowInstance,
    ) {
        instance.finish_turn(response, clock::wall());
        if instance
            .execution()
            .is_some_and(|execution| execution.status() == OrchestrationStatus::Stalled)
        {
            self.work.refused.insert(WorkerJob::Turn, workers);
        } else {
            // The turn has ended any stall. Retry refused activities, so that one that is too large
            // stalls the instance again.
            self.work.refused.clear();
        }
    }

    fn on_refusal(
        &mut self,
        job: WorkerJob,
        error: &DispatchError,
        workers: Arc<WorkerDirectory>,
        instance: &mut WorkflowInstance,
    ) {
        self.work.refused.insert(job, workers);
        match error {
            DispatchError::NoWorker => {}
            // Dapr's protocol has no stall reason for a malformed response. The description names
            // the cause.
            DispatchError::TooLarge { .. } | DispatchError::Unreadable(_) => {
                instance.stall_for_size(&error.to_string(), clock::wall())
            }
        }
    }

    fn can_send(&self, job: WorkerJob, app: &str, workers: &Arc<WorkerDirectory>) -> bool {
        let version = workers.version(&self.key.namespace, app);
        let is_refused = self
            .work
            .refused
            .get(&job)
            .is_some_and(|tried| tried.version(&self.key.namespace, app) == version);
        !is_refused && workers.has_workers(&self.key.namespace, app)
    }
}

/// Delivers one message, after checking the access policy if its target is in another app.
async fn deliver(
    context: &WorkflowContext,
    source: &InstanceKey,
    message: &InstanceMessage,
) -> Result<MessageOutcome, Error> {
    let InstanceMessage { target, mut change } = message.clone();
    let target = InstanceKey::new(
        source.namespace.clone(),
        target.app.as_str(),
        target.id.as_str(),
    );

    if MessageLane::for_change(&change) == MessageLane::ChildStart {
        // Terminations go first, so that no tree grows faster than it ends.
        context
            .message_lanes
            .yield_to(
                (source.workflow_app(), MessageLane::Termination),
                CHILD_START_DELAY,
            )
            .await;
    }

    if target.app != source.app
        && let Some(operation) = required_permission(&change)
    {
        let name = if let Some(InstanceOperation::Start(start)) = &change.operation {
            start.event.name.clone()
        } else {
            context
                .client
                .state(&target, WorkflowStateRead::default())
                .await?
                .ok_or_else(InstanceRefusal::not_found)?
                .name
        };

        // A termination that travels with a start needs its own permission.
        if let Some(operation) = change.termination.as_deref().and_then(required_permission)
            && context
                .access
                .check(&source.app, &target, operation, &name)
                .await
                .is_err()
        {
            change.termination = None;
        }

        match context
            .access
            .check(&source.app, &target, operation, &name)
            .await
        {
            Ok(()) => change.precondition = Some(InstancePrecondition::for_workflow(name)),
            Err(denied @ AccessRefusal::Denied) => {
                return Err(InstanceRefusalKind::Denied.because(denied).into());
            }
            Err(AccessRefusal::NoNode { app })
                if context.workers.has_workers(&target.namespace, &app) =>
            {
                return Ok(MessageOutcome::Failed);
            }
            Err(AccessRefusal::NoNode { .. }) => return Ok(MessageOutcome::AppAbsent),
        }
    }

    context
        .client
        .change(&target, change)
        .await
        .map(|()| MessageOutcome::Delivered)
}

fn outcome_for_error(error: Error) -> MessageOutcome {
    // A corrupt target may be restored, and then needs the message.
    let may_succeed_later = |kind| {
        matches!(
            kind,
            InstanceRefusalKind::Busy | InstanceRefusalKind::Corrupt
        )
    };
    match error {
        Error::Refused(refusal) if !may_succeed_later(refusal.kind()) => {
            MessageOutcome::Refused(refusal)
        }
        Error::Refused(_) | Error::Actors(_) => MessageOutcome::Failed,
    }
}
