//! One run of a workflow, from its start to its end or to a continue-as-new.
//!
//! An accepted event waits in the inbox until a turn, which is one replay by a worker, moves it
//! into the history. Suspension and termination change the status at once, so they need no worker.
//!
//! A *task* is an activity, a timer or a child, and is *open* until it has a result. An execution
//! *stalls* if the workers' code or message size limit does not fit its history.

use std::time::Duration;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    self as wire, HistoryEvent, OrchestrationStatus as Status, TaskFailureDetails,
};
use callboard_types::Timestamp;
use prost::Message;

use crate::actions::{ExecutionFault, result_event};
use crate::events::{
    EventRole, NO_ID, as_start, event, failure, from_wire, is_terminal, role, status_name,
    target_app, uuid,
};
use crate::history::{ExecutionHistory, child_address};
use crate::keys::InstanceKey;
use crate::limits::{MAX_INBOX_BYTES, MAX_INBOX_EVENTS, MAX_INSTANCE_BYTES, check_limit};
use crate::notes::{ExecutionNote, ExecutionSpan, NoteSubject};
use crate::refusal::{InstanceRefusal, InstanceRefusalKind};
use crate::requests::TaskResult;
use crate::rows::{self, CorruptInstance, InstanceAddress, InstanceMeta, InstanceRows};
use crate::scope::InstanceScope;
use crate::worker_response::version_conflict;

/// How far event times may run ahead of the clock in order to keep rising. If the clock is set back
/// by more, they follow it.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(60);
/// How many stalls an execution remembers.
const MAX_STALLS: usize = 8;
/// The maximum size of the description of a stall, and of the error of a span.
const MAX_TEXT_BYTES: usize = 1_024;

/// The current execution of an instance.
#[derive(Debug)]
pub struct Execution {
    pub(crate) meta: InstanceMeta,
    /// A copy of the event that began it.
    pub(crate) start: wire::ExecutionStartedEvent,
    pub(crate) history: ExecutionHistory,
    /// The events that wait for a turn. After the execution has ended, no turn takes them, and
    /// their results only show which activities need not run again.
    pub(crate) inbox: Vec<HistoryEvent>,
    pub(crate) inbox_bytes: usize,
    /// How many leading events of the inbox are already stored, and need not be written again.
    pub(crate) stored_inbox: usize,
    /// How many leading events of the history are already stored, and need not be written again.
    pub(crate) stored_history: usize,
    /// The turn that a worker is running: its time, and how many events of the inbox it was given.
    pub(crate) turn: Option<(Timestamp, usize)>,
}

impl Execution {
    /// Reads the rows of an instance. `None`: it does not exist.
    ///
    /// # Errors
    ///
    /// The rows are corrupt.
    pub fn load(key: &InstanceKey, rows: &InstanceRows) -> Result<Option<Self>, CorruptInstance> {
        let past = rows::decode_events(rows, rows::HISTORY)?;
        let inbox = rows::decode_events(rows, rows::INBOX)?;
        let Some(meta) = rows.get(rows::META_KEY) else {
            // A purge deletes the events together with the meta row.
            return if past.is_empty() && inbox.is_empty() {
                Ok(None)
            } else {
                Err(CorruptInstance)
            };
        };
        let meta: InstanceMeta = rows::decode(meta)?;

        // Missing rows count as corruption: a replay of a history without its last steps would run
        // their activities again.
        let is_complete =
            rows::numbered_rows(rows, rows::HISTORY).count() as u64 == meta.history_rows;
        let start = past
            .iter()
            .chain(&inbox)
            .find_map(as_start)
            .ok_or(CorruptInstance)?
            .clone();
        let started_id = start
            .workflow_instance
            .as_ref()
            .and_then(|instance| instance.execution_id.as_ref());
        if !is_complete || started_id != Some(&meta.execution_id) {
            return Err(CorruptInstance);
        }

        let propagated = rows
            .get(rows::PROPAGATED_KEY)
            .map(rows::decode)
            .transpose()?;
        let mut execution = Self::empty(key, meta, start, propagated);
        execution.stored_history = past.len();
        execution.stored_inbox = inbox.len();

        for event in past {
            execution.history.push(event);
        }
        for event in inbox {
            if let EventRole::ResultOf(id) = role(&event) {
                execution.history.close(id);
            }
            execution.enqueue(event);
        }
        Ok(Some(execution))
    }

    /// The unique id of this execution.
    pub fn id(&self) -> &str {
        &self.meta.execution_id
    }

    /// The name of the workflow.
    pub fn name(&self) -> &str {
        &self.meta.name
    }

    /// The status that clients see.
    pub fn status(&self) -> Status {
        self.meta.status()
    }

    /// Returns the state that clients see, with all payloads.
    pub fn state(&self) -> wire::WorkflowState {
        self.meta.state(&self.start, self.history.events().last())
    }

    /// The execution that has started this one as its child.
    pub fn parent_execution(&self) -> Option<&str> {
        self.start
            .parent_instance
            .as_ref()?
            .workflow_instance
            .as_ref()?
            .execution_id
            .as_deref()
    }

    /// All children, including those that have ended.
    pub fn children(&self) -> Vec<InstanceAddress> {
        self.history.children().into_iter().collect()
    }

    /// Whether the history has events.
    pub fn has_history(&self) -> bool {
        !self.history.events().is_empty()
    }

    /// Whether a worker has something to replay.
    pub fn needs_turn(&self) -> bool {
        !is_terminal(self.status())
            && self.meta.starts_at.is_none()
            && (self.meta.needs_turn || !self.inbox.is_empty())
    }

    /// Whether the response to the latest turn is still wanted.
    pub fn awaits_response(&self) -> bool {
        self.turn.is_some()
    }

    /// Returns a predicate for whether the code that has produced a response fits the history. A
    /// response that does not fit stalls the execution.
    pub fn version_check(&self) -> impl Fn(&wire::WorkflowResponse) -> bool + use<> {
        let patches = self.history.patches().to_vec();
        move |response| version_conflict(None, &patches, response).is_none()
    }

    /// Whether a task has no result.
    pub fn is_open(&self, task: i32) -> bool {
        self.history.is_open(task)
    }

    /// The activities without a result, each with the app that runs it.
    pub fn open_activities(&self) -> impl Iterator<Item = (i32, &str)> {
        self.history
            .open_activities()
            .map(|task| (task.event_id, target_app(task)))
    }

    /// Builds the request that a worker gets for an activity. It is the same for each attempt.
    pub fn activity_request(&self, task_id: i32) -> Option<wire::ActivityRequest> {
        let event = self.history.action(task_id)?;
        let Some(EventType::TaskScheduled(task)) = &event.event_type else {
            return None;
        };

        let source_app = &event.router.as_ref()?.source_app_id;
        Some(wire::ActivityRequest {
            name: task.name.clone(),
            version: task.version.clone(),
            input: task.input.clone(),
            workflow_instance: self.start.workflow_instance.clone(),
            task_id,
            parent_trace_context: task.parent_trace_context.clone(),
            task_execution_id: task.task_execution_id.clone(),
            propagated_history: self.history.propagate(
                source_app,
                task.history_propagation_scope(),
                Some(task_id),
            ),
        })
    }

    /// Creates an execution whose start is in its inbox.
    pub(crate) fn begin(
        scope: &mut InstanceScope,
        mut start: wire::ExecutionStartedEvent,
        propagated: Option<wire::PropagatedHistory>,
    ) -> Self {
        let meta = InstanceMeta {
            name: start.name.clone(),
            status: Status::Pending.into(),
            created: scope.now.0,
            execution_id: uuid(scope.random()),
            starts_at: Some(from_wire(start.scheduled_start_timestamp).0)
                .filter(|due| *due > scope.now.0),
            ..InstanceMeta::default()
        };

        let execution_id = Some(meta.execution_id.clone());
        start.workflow_instance = Some(wire::WorkflowInstance {
            instance_id: scope.key.id.to_string(),
            execution_id,
        });
        if start.parent_trace_context.is_some() {
            start
                .workflow_span_id
                .get_or_insert_with(|| format!("{:016x}", scope.random() as u64));
        }

        let mut router = scope.router();
        if let Some(parent) = start
            .parent_instance
            .as_ref()
            .filter(|parent| parent.app_id() != &*scope.key.app)
        {
            // The start has come from the parent's app to this one.
            let child_app =
                std::mem::replace(&mut router.source_app_id, parent.app_id().to_owned());
            router.target_app_id = Some(child_app);
        }

        let mut execution = Self::empty(&scope.key, meta, start.clone(), propagated);
        execution.accept(scope.now, EventType::ExecutionStarted(start), Some(router));
        execution
    }

    fn empty(
        key: &InstanceKey,
        meta: InstanceMeta,
        start: wire::ExecutionStartedEvent,
        propagated: Option<wire::PropagatedHistory>,
    ) -> Self {
        let history = ExecutionHistory::new(&key.id, &meta.execution_id, propagated);
        Self {
            meta,
            start,
            history,
            inbox: Vec::new(),
            inbox_bytes: 0,
            stored_inbox: 0,
            stored_history: 0,
            turn: None,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.history.bytes() + self.inbox_bytes + self.meta.custom_status().len()
    }

    /// Advances the execution's clock, and returns a time that no earlier event has.
    pub(crate) fn tick(&mut self, now: Timestamp) -> Timestamp {
        let next = Timestamp(self.meta.updated.saturating_add(1));
        let time = if next.saturating_since(now) > MAX_CLOCK_LEAD {
            now
        } else {
            next.max(now)
        };
        self.meta.updated = time.0;
        time
    }

    /// Timestamps an event, and adds it to the inbox.
    pub(crate) fn accept(
        &mut self,
        now: Timestamp,
        event_type: EventType,
        router: Option<wire::TaskRouter>,
    ) {
        let time = if is_terminal(self.status()) {
            now
        } else {
            self.tick(now)
        };
        self.enqueue(HistoryEvent {
            router,
            ..event(time, event_type)
        });
    }

    pub(crate) fn enqueue(&mut self, event: HistoryEvent) {
        self.inbox_bytes += event.encoded_len();
        self.inbox.push(event);
    }

    /// Records the beginning of a turn in the history, followed by the first `count` events of the
    /// inbox.
    pub(crate) fn move_inbox_to_history(
        &mut self,
        time: Timestamp,
        version: Option<wire::WorkflowVersion>,
        count: usize,
    ) {
        debug_assert!(
            count <= self.inbox.len(),
            "the events of a turn stay in the inbox until the turn ends"
        );

        self.history.push(event(
            time,
            EventType::WorkflowStarted(wire::WorkflowStartedEvent { version }),
        ));
        for event in self.inbox.drain(..count) {
            self.inbox_bytes -= event.encoded_len();
            self.history.push(event);
        }

        self.stored_inbox = 0;
        self.meta.needs_turn = false;

        debug_assert!(
            !self.inbox.is_empty() || self.inbox_bytes == 0,
            "an empty inbox has no bytes"
        );
    }

    /// Takes an external event, a suspension or a resumption. Returns whether it has an effect.
    pub(crate) fn signal(
        &mut self,
        scope: &InstanceScope,
        signal: EventType,
    ) -> Result<bool, InstanceRefusal> {
        let is_event = matches!(signal, EventType::EventRaised(_));
        let suspends = matches!(signal, EventType::ExecutionSuspended(_));
        if is_terminal(self.status()) || (!is_event && suspends == self.meta.is_suspended) {
            return Ok(false);
        }

        let bytes = signal.encoded_len();
        check_limit("bytes in the event", bytes, MAX_INBOX_BYTES)
            .map_err(|over| InstanceRefusalKind::Invalid.because(over))?;

        let queued_signals = self
            .inbox
            .iter()
            .filter(|event| role(event) == EventRole::Signal)
            .count();
        if queued_signals >= MAX_INBOX_EVENTS || self.inbox_bytes + bytes > MAX_INBOX_BYTES {
            return Err(InstanceRefusalKind::Busy
                .because(format!("the inbox of workflow '{}' is full", scope.key.id)));
        }
        check_limit(
            "bytes in the history",
            self.bytes() + bytes,
            MAX_INSTANCE_BYTES,
        )
        .map_err(|over| InstanceRefusalKind::Invalid.because(over))?;

        self.accept(scope.now, signal, None);
        if !is_event {
            self.meta.is_suspended = suspends;
            self.refresh_status();
        }
        Ok(true)
    }

    /// Sets the status of an execution that has neither ended nor stalled.
    pub(crate) fn refresh_status(&mut self) {
        debug_assert!(
            !is_terminal(self.status()),
            "a terminal status never changes"
        );

        let unsuspended = if self.meta.first_turn.is_some() {
            Status::Running
        } else {
            Status::Pending
        };
        self.meta.set_status(if self.meta.is_suspended {
            Status::Suspended
        } else {
            unsuspended
        });
    }

    /// Takes a result if it comes from the app or the child that has got the task. Returns whether
    /// it has an effect.
    pub(crate) fn finish_task(&mut self, scope: &mut InstanceScope, result: TaskResult) -> bool {
        let is_from_target = self.history.action(result.task_id).is_some_and(|task| {
            let is_same_kind = match &result.child_id {
                Some(id) => child_address(task).is_some_and(|child| child.id == *id),
                None => matches!(task.event_type, Some(EventType::TaskScheduled(_))),
            };
            is_same_kind && target_app(task) == result.app
        });

        if !is_from_target || result.execution_id != self.id() {
            return false;
        }
        self.resolve_task(scope, result.task_id, result.output, result.failure)
    }

    /// Closes a task with its result. Returns `false` if the task was not open.
    pub(crate) fn resolve_task(
        &mut self,
        scope: &mut InstanceScope,
        id: i32,
        output: Option<String>,
        failure: Option<TaskFailureDetails>,
    ) -> bool {
        let was_open = self.history.close(id);
        if !was_open {
            return false;
        }
        let Some(task) = self.history.action(id) else {
            return false;
        };
        if is_terminal(self.status()) {
            // No worker will read this result, so record only that the task is done.
            self.accept(scope.now, result_event(task, None, None), None);
            return true;
        }

        let result = result_event(task, output, failure);
        let bytes = self.bytes() + result.encoded_len();
        match check_limit("bytes in its history", bytes, MAX_INSTANCE_BYTES) {
            Ok(()) => self.accept(scope.now, result, task.router.clone()),
            Err(over) => self.fail(scope, &over.into()),
        }
        true
    }

    /// Fires the timers and the scheduled start that are due.
    pub(crate) fn pass_time(&mut self, scope: &mut InstanceScope) {
        self.meta.starts_at.take_if(|due| *due <= scope.now.0);

        let mut due: Vec<_> = self
            .history
            .open_timers()
            .filter(|(due, _)| *due <= scope.now)
            .collect();
        due.sort_unstable();

        for (_, timer_id) in due {
            if self.history.close(timer_id)
                && let Some(created) = self.history.action(timer_id)
                && let Some(EventType::TimerCreated(timer)) = &created.event_type
            {
                self.record_note(
                    scope,
                    from_wire(created.timestamp),
                    NoteSubject::Timer(timer_id),
                );
                let fired = wire::TimerFiredEvent {
                    fire_at: timer.fire_at,
                    timer_id,
                };
                self.accept(scope.now, EventType::TimerFired(fired), None);
            }
        }

        debug_assert!(
            self.history.open_timers().all(|(due, _)| due > scope.now),
            "no timer that is due stays open"
        );
    }

    /// Marks the execution as stalled. Returns whether this is a new stall.
    pub(crate) fn stall(
        &mut self,
        now: Timestamp,
        reason: wire::StalledReason,
        description: &str,
    ) -> bool {
        let stall = wire::ExecutionStalledEvent {
            reason: reason.into(),
            description: Some(truncate_text(description)),
        };
        let stall = EventType::ExecutionStalled(stall);

        // A stall for size does not replace an existing stall: its description changes with each
        // result, and would hide a version conflict.
        let is_known = reason == wire::StalledReason::PayloadSizeExceeded
            || self
                .meta
                .stalls
                .last()
                .is_some_and(|last| last.event_type.as_ref() == Some(&stall));
        if is_terminal(self.status()) || (self.status() == Status::Stalled && is_known) {
            return false;
        }

        let time = self.tick(now);
        self.meta.stalls.push(event(time, stall));
        let excess = self.meta.stalls.len().saturating_sub(MAX_STALLS);
        self.meta.stalls.drain(..excess);
        self.meta.set_status(Status::Stalled);
        true
    }

    /// Ends a stall if no turn is needed and all open activities fit, and returns whether it did.
    /// `fits` gets the app and the bytes of an activity.
    pub(crate) fn end_stall(&mut self, fits: impl Fn(&str, usize) -> bool) -> bool {
        let bytes = |task| {
            self.activity_request(task)
                .map_or(0, |request| request.encoded_len())
        };
        let is_over = self.status() == Status::Stalled
            && !self.needs_turn()
            && self
                .open_activities()
                .all(|(task, app)| fits(app, bytes(task)));

        if is_over {
            self.refresh_status();
        }
        is_over
    }

    pub(crate) fn terminate(
        &mut self,
        scope: &mut InstanceScope,
        terminated: wire::ExecutionTerminatedEvent,
    ) {
        let result = terminated.input.clone();
        self.accept(scope.now, EventType::ExecutionTerminated(terminated), None);
        let workflow_status = Status::Terminated.into();
        self.abort(
            scope,
            wire::ExecutionCompletedEvent {
                workflow_status,
                result,
                failure_details: None,
            },
        );
    }

    pub(crate) fn fail(&mut self, scope: &mut InstanceScope, fault: &ExecutionFault) {
        let workflow_status = Status::Failed.into();
        let failure_details = Some(fault.details());
        self.abort(
            scope,
            wire::ExecutionCompletedEvent {
                workflow_status,
                result: None,
                failure_details,
            },
        );
    }

    /// Ends the execution without a worker. The history gets all that was accepted.
    fn abort(&mut self, scope: &mut InstanceScope, end: wire::ExecutionCompletedEvent) {
        if !self.inbox.is_empty() {
            let time = self.tick(scope.now);
            self.move_inbox_to_history(time, None, self.inbox.len());
        }
        self.end(scope, NO_ID, end);
    }

    /// Appends the final event, sets the final status, and notifies the parent.
    pub(crate) fn end(
        &mut self,
        scope: &mut InstanceScope,
        event_id: i32,
        end: wire::ExecutionCompletedEvent,
    ) {
        debug_assert!(!is_terminal(self.status()), "an execution ends once");
        debug_assert!(
            is_terminal(end.workflow_status()),
            "an execution ends with a terminal status"
        );

        let status = end.workflow_status();
        self.record_end_note(scope, status, end.failure_details.as_ref());

        let ended = event(self.tick(scope.now), EventType::ExecutionCompleted(end));
        self.history.push(HistoryEvent {
            event_id,
            router: Some(scope.router()),
            ..ended
        });

        self.meta.set_status(status);
        self.meta.starts_at = None;
        self.turn = None;
        self.report_end(scope);
    }

    /// Sends the result to the parent. Returns whether the execution has ended.
    pub(crate) fn report_end(&self, scope: &mut InstanceScope) -> bool {
        let last = self
            .history
            .events()
            .last()
            .and_then(|event| event.event_type.as_ref());
        let Some(EventType::ExecutionCompleted(end)) = last else {
            return false;
        };

        if self.status() == Status::Completed {
            scope.notify_parent(&self.start, end.result.as_deref(), None);
        } else {
            let message = format!(
                "child workflow '{}' has ended as {}",
                scope.key.id,
                status_name(self.status())
            );
            let details = end
                .failure_details
                .clone()
                .unwrap_or_else(|| failure("ChildWorkflowEnded", message));
            scope.notify_parent(&self.start, None, Some(details));
        }
        true
    }

    pub(crate) fn record_end_note(
        &self,
        scope: &mut InstanceScope,
        status: Status,
        failure: Option<&TaskFailureDetails>,
    ) {
        let error = failure.map(|failure| truncate_text(&failure.error_message));
        let begun = Timestamp(self.meta.first_turn.unwrap_or(self.meta.created));
        self.record_note(
            scope,
            begun,
            NoteSubject::Execution {
                status: status.into(),
                error,
            },
        );
    }

    /// Records a note from which a span or a metric is made.
    pub(crate) fn record_note(
        &self,
        scope: &mut InstanceScope,
        begun: Timestamp,
        subject: NoteSubject,
    ) {
        let name = self.meta.name.clone();
        let id = scope.key.id.to_string();
        let span = ExecutionSpan::from_start(&self.start);
        scope.notes.push(ExecutionNote {
            name,
            id,
            span,
            begun: begun.0,
            ended: scope.now.0,
            subject,
        });
    }
}

fn truncate_text(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}
