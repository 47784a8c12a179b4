//! The work that one workflow instance has *in flight*: the turn and the activities that it has
//! sent to workers, and its messages to other instances, until their outcomes are known.
//!
//! All of this may be dropped at any time: the stored rows say what is open, and the instance's
//! wake-ups (reminders that stay due while it has work) or its queue entries send it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_types::ActorKey;
use callboard_workflow_core::events::access_denied;
use callboard_workflow_core::execution::Execution;
use callboard_workflow_core::instance::WorkflowInstance;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::outbox::{InstanceMessage, MessageOutcome, required_permission};
use callboard_workflow_core::queue::{DueWork, QueueEntry, WorkQueueName};
use callboard_workflow_core::refusal::{InstanceRefusal, InstanceRefusalKind};
use callboard_workflow_core::requests::{InstanceOperation, InstancePrecondition, TaskResult};
use callboard_workflow_core::stall::{Stall, StallKind};
use callboard_workflow_core::worker_response::ResponseFit;
use callboard_workflow_core::workers::{WorkerAddress, WorkerDirectory};
use futures_util::future::{AbortHandle, Abortable, BoxFuture, OptionFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use prost::Message;

use super::context::{MessageLane, WorkflowContext};
use crate::access::AccessRefusal;
use crate::error::Error;
use crate::lines::Place;
use crate::protocol::{DeclinedActivity, WorkflowStateRead};
use crate::workers::{ActivityAttempt, ActivityEnd, DispatchError, TurnResponse};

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
        Result<Box<TurnResponse>, DispatchError>,
        Arc<WorkerDirectory>,
    ),
    Activity {
        id: i32,
        app: String,
        end: Result<ActivityEnd, DispatchError>,
        workers: Arc<WorkerDirectory>,
    },
    Message(Box<InstanceMessage>, MessageOutcome),
}

/// The work that one instance has in flight.
pub(super) struct InstanceFlights {
    context: Arc<WorkflowContext>,
    key: InstanceKey,
    work: ExecutionFlights,
    /// The places that the backlog has reserved for the instance's work.
    grants: Vec<(WorkQueueName, Place)>,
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
    /// For each activity, the workers that do not know it.
    declined: BTreeMap<i32, Vec<WorkerAddress>>,
    /// The activities, and the turn as `None`, that the workers of some moment could not do. They
    /// are tried again when those of their app have changed.
    refused: BTreeMap<Option<i32>, Arc<WorkerDirectory>>,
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
                .flat_map(Execution::due_activities)
                .filter_map(|work| work.task)
                .collect(),
            ..ExecutionFlights::default()
        };

        Self {
            context,
            key,
            work,
            grants: Vec::new(),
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
            self.work.declined.remove(&id);
            activity.abort();
        }
    }

    /// Keeps a place that the backlog has reserved for the work of a queue entry.
    pub fn grant(&mut self, entry: &ActorKey, place: Place) {
        self.grants
            .extend(WorkQueueName::from_key(entry).map(|queue| (queue, place)));
    }

    /// Gives up the reserved places that no work has taken.
    pub fn revoke_grants(&mut self) {
        self.grants.clear();
    }

    pub fn forget_refusals(&mut self) {
        self.work.refused.clear();
    }

    /// Whether the current workers of its app are known to be unable to do this work.
    pub fn is_refused(&self, work: &DueWork<'_>, workers: &WorkerDirectory) -> bool {
        let version = |workers: &WorkerDirectory| workers.version(&self.key.namespace, work.app);
        let tried = self.work.refused.get(&work.task);
        tried.is_some_and(|tried| version(tried) == version(workers))
    }

    /// Returns a predicate for the work that is not in flight, and that a worker could do.
    ///
    /// While the instance is at its limit of activities in flight, further ones do not count: they
    /// follow when those end.
    pub fn unsent_work<'a>(
        &'a self,
        workers: &'a WorkerDirectory,
    ) -> impl Fn(&Execution, &DueWork<'_>) -> bool + 'a {
        let is_at_limit = self.memory_bytes() > MAX_ACTIVITY_BYTES;
        move |execution, work| {
            !(is_at_limit && work.task.is_some()) && self.is_unsent(execution, work, workers)
        }
    }

    pub fn send_turn(&mut self, instance: &mut WorkflowInstance, workers: &Arc<WorkerDirectory>) {
        let app = self.key.app.clone();
        let Some(execution) = instance.execution() else {
            return;
        };
        let turn = execution.due_turn(&app);
        let turn = turn.filter(|turn| self.can_send(execution, turn, workers));
        let Some(mut place) = turn.and_then(|turn| self.enter_queue(&turn)) else {
            return;
        };
        place.add_bytes(instance.memory_bytes());

        let Some(request) = instance.begin_turn(clock::wall()) else {
            return;
        };
        let Some(execution) = instance.execution() else {
            return;
        };

        let name = execution.name().to_owned();
        let check = execution.response_check();
        let context = self.context.clone();
        let key = self.key.clone();
        let workers = workers.clone();
        self.work.turn = Some(Box::pin(async move {
            let response = context
                .workers
                .run_turn(&key, &name, &request, place, check)
                .await;
            FlightEnd::Turn(response.map(Box::new), workers)
        }));
    }

    pub fn send_activities(&mut self, instance: &WorkflowInstance, workers: &Arc<WorkerDirectory>) {
        let Some(execution) = instance.execution() else {
            return;
        };

        let mut memory = self.memory_bytes();
        let mut full_queues = Vec::<QueueEntry>::new();
        for work in execution.due_activities() {
            if memory > MAX_ACTIVITY_BYTES {
                return;
            }
            if full_queues.iter().any(|queue| queue.covers(&work))
                || !self.can_send(execution, &work, workers)
            {
                continue;
            }
            let Some(mut place) = self.enter_queue(&work) else {
                full_queues.push(QueueEntry::new(&work));
                continue;
            };

            if self.work.running.is_empty() {
                // The instance stays in memory for the sake of this activity.
                place.add_bytes(instance.memory_bytes());
            }
            memory += self
                .send_activity(execution, &work, place, workers)
                .unwrap_or(0);
        }
    }

    /// Sends one activity, and returns the memory that it needs.
    fn send_activity(
        &mut self,
        execution: &Execution,
        work: &DueWork<'_>,
        mut place: Place,
        workers: &Arc<WorkerDirectory>,
    ) -> Option<usize> {
        let id = work.task?;
        let request = execution.activity_request(id)?;
        let bytes = ACTIVITY_BYTES + request.encoded_len();
        place.add_bytes(bytes);

        let is_first_attempt = self.work.maybe_running.insert(id);
        let attempt = ActivityAttempt {
            may_be_running: !is_first_attempt,
            losses: execution.losses(id),
            declined_by: self.work.declined.get(&id).cloned().unwrap_or_default(),
        };

        let context = self.context.clone();
        let key = self.key.clone();
        let app = work.app.to_owned();
        let workers = workers.clone();
        let activity = async move {
            let end = context
                .workers
                .run_activity(&key, &app, &request, place, attempt)
                .await;
            FlightEnd::Activity {
                id,
                app,
                end,
                workers,
            }
        };

        let (activity, handle) = abortable(activity.boxed());
        self.work.activities.push(activity);
        self.work.running.insert(id, (handle, bytes));
        Some(bytes)
    }

    /// Returns a place in the line of the work's queue, or `None` if the work must wait on disk.
    fn enter_queue(&mut self, work: &DueWork<'_>) -> Option<Place> {
        let queue = work.queue(&self.key.namespace);
        if let Some(index) = self
            .grants
            .iter()
            .position(|(granted, _)| *granted == queue)
        {
            let (_, place) = self.grants.swap_remove(index);
            return Some(place);
        }

        let backlog = &self.context.backlog;
        if work
            .task
            .is_some_and(|id| self.work.declined.contains_key(&id))
        {
            // It has had its place. On disk, it would forget which workers do not know it.
            return Some(backlog.line(queue).join(work.since));
        }
        backlog.try_enter(queue, work.since)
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

    pub fn has_messages(&self) -> bool {
        !self.messages.is_empty()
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
                    Ok(turn) => self.on_response(*turn, workers, instance),
                    Err(error) => self.on_refusal(None, &error, workers, instance),
                }
            }
            FlightEnd::Activity {
                id,
                app,
                end,
                workers,
            } => {
                self.work.running.remove(&id);
                match end {
                    Ok(ActivityEnd::Denied) => {
                        let result = TaskResult {
                            execution_id: self.work.execution_id.clone(),
                            task_id: id,
                            app,
                            failure: Some(access_denied()),
                            ..Default::default()
                        };
                        instance.finish_task(result, clock::wall());
                    }
                    Ok(ActivityEnd::LostEarly) => instance.count_loss(id, clock::wall()),
                    Ok(ActivityEnd::Lost) => {}
                    Err(error) => self.on_refusal(Some(id), &error, workers, instance),
                }
            }
            FlightEnd::Message(message, outcome) => {
                instance.finish_message(*message, outcome, clock::wall())
            }
        }
    }

    /// Takes the failure of an activity that its worker does not know. It counts only when no
    /// worker knows the activity, and no deployment is in progress.
    pub fn on_decline(
        &mut self,
        DeclinedActivity {
            result,
            node,
            stream,
        }: DeclinedActivity,
        workers: &Arc<WorkerDirectory>,
        instance: &mut WorkflowInstance,
    ) {
        let id = result.task_id;
        let Some((request, created)) = instance.execution().and_then(|execution| {
            let mut activities = execution.due_activities();
            let is_open = execution.id() == result.execution_id
                && activities.any(|work| work.task == Some(id) && work.app == result.app);
            Some((
                execution.activity_request(id).filter(|_| is_open)?,
                execution.created(),
            ))
        }) else {
            return;
        };

        if let Some((activity, _)) = self.work.running.remove(&id) {
            activity.abort();
        }

        let namespace = &self.key.namespace;
        let declined = self.work.declined.entry(id).or_default();
        let (current_decliners, untried): (Vec<_>, Vec<_>) = workers
            .workers(namespace, &result.app)
            .filter(|(_, offer)| request.encoded_len() <= offer.max_bytes)
            .map(|(worker, _)| worker)
            .partition(|worker| {
                declined.contains(worker) || (worker.node.0, worker.stream) == (node, stream)
            });
        *declined = current_decliners;
        if !untried.is_empty() {
            return;
        }

        let now = clock::wall();
        if workers
            .last_deployment(namespace, &result.app, created)
            .is_some()
        {
            self.work.refused.insert(Some(id), workers.clone());
            instance.stall(&Stall::not_registered("activity", &request.name), now);
        } else {
            // The app has only ever had this worker, so the name is wrong.
            self.work.declined.remove(&id);
            instance.finish_task(result, now);
        }
    }

    fn on_response(
        &mut self,
        TurnResponse { response, fit }: TurnResponse,
        workers: Arc<WorkerDirectory>,
        instance: &mut WorkflowInstance,
    ) {
        let now = clock::wall();
        match self.stall_for_deployment(&fit, instance) {
            Some(stall) => instance.stall(&stall, now),
            None => instance.finish_turn(response, now),
        }

        // An activity that crashes its workers keeps the instance stalled, but holds up no turn.
        let stall = instance.execution().and_then(Execution::stall_kind);
        if stall.is_some_and(|kind| kind != StallKind::Crashes) {
            self.work.refused.insert(None, workers);
        } else {
            // The turn has ended any stall. Retry refused activities, so that one that still cannot
            // run stalls the instance again.
            self.forget_refusals();
        }
    }

    /// Returns a stall if no worker knows the workflow, unless its name is evidently wrong.
    fn stall_for_deployment(
        &self,
        fit: &ResponseFit,
        instance: &WorkflowInstance,
    ) -> Option<Stall> {
        let execution = instance
            .execution()
            .filter(|_| *fit == ResponseFit::NotRegistered)?;
        let InstanceKey { namespace, app, .. } = &self.key;

        let workers = self.context.workers.directory().borrow().clone();
        let deployed = workers.last_deployment(namespace, app, execution.created());

        // The failure of a child would end the work of its parent.
        let is_child = execution.parent_execution().is_some();
        if execution.has_run() || (is_child && deployed.is_some()) {
            return Some(Stall::not_registered("workflow", execution.name()));
        }
        Stall::awaits_deployment(execution.name(), deployed?, clock::wall())
    }

    fn on_refusal(
        &mut self,
        task: Option<i32>,
        error: &DispatchError,
        workers: Arc<WorkerDirectory>,
        instance: &mut WorkflowInstance,
    ) {
        match error {
            // The work waits in its queue.
            DispatchError::NoWorker => {}
            // Dapr's protocol has no stall reason for a malformed response. The description names
            // the cause.
            DispatchError::TooLarge { .. } | DispatchError::Unreadable(_) => {
                self.work.refused.insert(task, workers);
                instance.stall(&StallKind::PayloadSize.because(error), clock::wall())
            }
        }
    }

    fn is_unsent(
        &self,
        execution: &Execution,
        work: &DueWork<'_>,
        workers: &WorkerDirectory,
    ) -> bool {
        let is_in_flight = match work.task {
            Some(id) => self.work.running.contains_key(&id),
            None => self.has_turn(),
        };
        !is_in_flight && !execution.holds_back(work) && !self.is_refused(work, workers)
    }

    fn can_send(
        &self,
        execution: &Execution,
        work: &DueWork<'_>,
        workers: &WorkerDirectory,
    ) -> bool {
        self.is_unsent(execution, work, workers)
            && workers.has_workers(&self.key.namespace, work.app)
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
