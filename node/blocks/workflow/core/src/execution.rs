//! One run of a workflow, from its start to its end or to a continue-as-new.
//!
//! An accepted event waits in the inbox until a turn, which is one replay by a worker, moves it
//! into the history. Suspension and termination change the status at once, so they need no worker.
//!
//! A *task* is an activity, a timer or a child, and is *open* until it has a result. An execution
//! *stalls* if it cannot go on with the workers or the limits that its app has now.

use std::time::Duration;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    self as wire, HistoryEvent, OrchestrationStatus as Status, TaskFailureDetails,
};
use callboard_types::Timestamp;
use prost::Message;

use crate::actions::{InstanceBytes, result_event, result_router};
use crate::events::{
    EventRole, NO_ID, as_start, event, failure, from_wire, is_terminal, named_version, role,
    status_name, target_app, uuid,
};
use crate::history::{ExecutionHistory, child_address};
use crate::keys::InstanceKey;
use crate::limits::{
    MAX_INBOX_BYTES, MAX_INBOX_EVENTS, MAX_INSTANCE_BYTES, MAX_REWRITE_BYTES, MAX_TURN_BYTES,
    check_limit,
};
use crate::notes::{ExecutionNote, ExecutionSpan, NoteSubject};
use crate::queue::DueWork;
use crate::refusal::{InstanceRefusal, InstanceRefusalKind};
use crate::requests::TaskResult;
use crate::rows::{self, CorruptInstance, EventRows, InstanceAddress, InstanceMeta, InstanceRows};
use crate::scope::InstanceScope;
use crate::stall::{Stall, StallKind};
use crate::worker_response::{ResponseFit, response_fit};

/// How far event times may run ahead of the clock in order to keep rising. If the clock is set back
/// by more, they follow it.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(60);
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
    /// The rows of the inbox. Their first events may have moved into the history.
    pub(crate) inbox_rows: EventRows,
    pub(crate) history_rows: EventRows,
    /// The turn that a worker is running: its time, and how many events of the inbox it was given.
    pub(crate) turn: Option<(Timestamp, usize)>,
}

/// What [`Execution::move_inbox_to_history`] has changed.
pub(crate) struct InboxMove {
    count: usize,
    history_length: usize,
    stored_events: usize,
    inbox_offset: u64,
}

impl Execution {
    /// Reads the rows of an instance. `None`: it does not exist.
    ///
    /// # Errors
    ///
    /// The rows are corrupt.
    pub fn load(key: &InstanceKey, rows: &InstanceRows) -> Result<Option<Self>, CorruptInstance> {
        let (past, history_rows) = rows::decode_events(rows, rows::HISTORY)?;
        let (mut inbox, mut inbox_rows) = rows::decode_events(rows, rows::INBOX)?;
        let Some(meta) = rows.get(rows::META_KEY) else {
            // A purge deletes the events together with the meta row.
            return if past.is_empty() && inbox.is_empty() {
                Ok(None)
            } else {
                Err(CorruptInstance)
            };
        };
        let meta: InstanceMeta = rows::decode(meta)?;

        let moved = usize::try_from(meta.inbox_offset).map_err(|_| CorruptInstance)?;
        inbox_rows.stored_events = inbox.len().checked_sub(moved).ok_or(CorruptInstance)?;
        inbox.drain(..moved);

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
        execution.history_rows = history_rows;
        execution.inbox_rows = inbox_rows;

        for event in past {
            execution.history.push(event);
        }
        execution.restore_inbox(inbox);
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
        let events = self.history.events();
        self.meta
            .state(&self.start, named_version(events), events.last())
    }

    /// When the execution was accepted.
    pub fn created(&self) -> Timestamp {
        Timestamp(self.meta.created)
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

    /// Whether a rerun has created the instance.
    pub fn is_copy(&self) -> bool {
        self.meta.is_copy
    }

    /// The id of the latest copy that a rerun has made. That instance may have been purged since.
    pub fn copy_id(&self) -> Option<&str> {
        self.meta.copy_id.as_deref()
    }

    /// All children, including those that have ended.
    pub fn children(&self) -> Vec<InstanceAddress> {
        self.history.children().into_iter().collect()
    }

    /// Whether the history has events.
    pub fn has_history(&self) -> bool {
        !self.history.events().is_empty()
    }

    /// Whether a worker has run this execution, or the one that it continues.
    pub fn has_run(&self) -> bool {
        self.has_history() || self.meta.is_continued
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

    /// Returns a function that judges how the code that has produced a response fits the history.
    pub fn response_check(&self) -> impl Fn(&wire::WorkflowResponse) -> ResponseFit + use<> {
        let patches = self.history.patches().clone();
        move |response| response_fit(None, &patches, response)
    }

    /// Whether a task has no result.
    pub fn is_open(&self, task: i32) -> bool {
        self.history.is_open(task)
    }

    /// The turn, if one is due. `app` is the app of the instance.
    pub fn due_turn<'a>(&'a self, app: &'a str) -> Option<DueWork<'a>> {
        self.needs_turn().then(|| {
            let first_event = self.inbox.first().and_then(|event| event.timestamp);
            DueWork::new(
                None,
                app,
                self.name(),
                self.due_since(from_wire(first_event)),
            )
        })
    }

    /// The activities without a result, oldest first.
    ///
    /// An activity is as old as the event that has led to it. So the order of a backlog does not
    /// depend on which turn a worker finishes first.
    pub fn due_activities(&self) -> impl Iterator<Item = DueWork<'_>> {
        self.history.open_activities().filter_map(|(task, cause)| {
            let Some(EventType::TaskScheduled(activity)) = &task.event_type else {
                return None;
            };
            let since = self.due_since(cause);
            Some(DueWork::new(
                Some(task.event_id),
                target_app(task),
                &activity.name,
                since,
            ))
        })
    }

    /// Returns when an event of this time made work due. The events of a rerun are older than its
    /// execution, and a scheduled start is accepted early.
    fn due_since(&self, cause: Timestamp) -> Timestamp {
        let scheduled = from_wire(self.start.scheduled_start_timestamp);
        cause.max(scheduled).max(self.created())
    }

    /// The turn that is due, and the activities without a result. `app` is that of the instance.
    pub fn due_work<'a>(&'a self, app: &'a str) -> impl Iterator<Item = DueWork<'a>> {
        self.due_turn(app).into_iter().chain(self.due_activities())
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
            inbox_rows: EventRows::default(),
            history_rows: EventRows::default(),
            turn: None,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.history.bytes() + self.inbox_bytes + self.meta.custom_status().len()
    }

    /// Returns the size of the execution, and of the part that the next commit writes.
    pub(crate) fn sizes(&self) -> InstanceBytes {
        let new_history = &self.history.events()[self.history_rows.stored_events..];
        let new_inbox = &self.inbox[self.inbox_rows.stored_events..];

        let mut unstored = new_history
            .iter()
            .chain(new_inbox)
            .map(Message::encoded_len)
            .sum();
        if self.history_rows.stored_events == 0 {
            unstored += self.history.inherited().map_or(0, Message::encoded_len);
        }
        InstanceBytes {
            total: self.bytes(),
            unstored,
        }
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

    /// Fills the empty inbox with events that were accepted earlier, and closes the tasks of their
    /// results.
    fn restore_inbox(&mut self, events: Vec<HistoryEvent>) {
        self.inbox_bytes = 0;
        for event in events {
            if let EventRole::ResultOf(id) = role(&event) {
                self.history.close(id);
            }
            self.enqueue(event);
        }
    }

    /// Returns how many events of the inbox the next turn takes. They must fit into one step.
    pub(crate) fn events_for_turn(&self) -> usize {
        if self.inbox_bytes <= MAX_TURN_BYTES {
            return self.inbox.len();
        }

        let mut bytes = 0;
        let fitting = self.inbox.iter().take_while(|event| {
            bytes += event.encoded_len();
            bytes <= MAX_TURN_BYTES
        });
        fitting.count().max(1)
    }

    /// Records the beginning of a turn in the history, followed by the first `count` events of the
    /// inbox.
    pub(crate) fn move_inbox_to_history(
        &mut self,
        time: Timestamp,
        version: Option<wire::WorkflowVersion>,
        count: usize,
    ) -> InboxMove {
        debug_assert!(
            count <= self.inbox.len(),
            "the events of a turn stay in the inbox until the turn ends"
        );
        let moved = InboxMove {
            count,
            history_length: self.history.events().len(),
            stored_events: self.inbox_rows.stored_events,
            inbox_offset: self.meta.inbox_offset,
        };

        self.history.push(event(
            time,
            EventType::WorkflowStarted(wire::WorkflowStartedEvent { version }),
        ));
        for event in self.inbox.drain(..count) {
            self.inbox_bytes -= event.encoded_len();
            self.history.push(event);
        }

        if self.inbox_bytes > MAX_REWRITE_BYTES && count < moved.stored_events {
            // The rest is too large to be written again, so the rows keep the moved events.
            self.inbox_rows.stored_events -= count;
            self.meta.inbox_offset += count as u64;
        } else {
            self.inbox_rows.stored_events = 0;
            self.meta.inbox_offset = 0;
        }

        debug_assert!(
            !self.inbox.is_empty() || self.inbox_bytes == 0,
            "an empty inbox has no bytes"
        );
        moved
    }

    /// Returns the events of a turn to the inbox, and drops what the history has gained since.
    pub(crate) fn undo_move(&mut self, moved: InboxMove) {
        let removed = self.history.split_off(moved.history_length);
        // The first removed event is the beginning of the turn.
        let mut inbox: Vec<_> = removed.into_iter().skip(1).take(moved.count).collect();
        inbox.append(&mut self.inbox);

        self.restore_inbox(inbox);
        self.inbox_rows.stored_events = moved.stored_events;
        self.meta.inbox_offset = moved.inbox_offset;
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
            if self.stall_kind().is_none() {
                self.refresh_status();
            }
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
        details: Option<TaskFailureDetails>,
    ) -> bool {
        let was_open = self.history.close(id);
        if !was_open {
            return false;
        }
        self.meta.losses.remove(&id);
        let Some(task) = self.history.action(id) else {
            return false;
        };
        if is_terminal(self.status()) {
            // No worker will read this result, so record only that the task is done.
            self.accept(scope.now, result_event(task, None, None), None);
            return true;
        }

        let mut result = result_event(task, output, details);
        if let Err(over) = check_limit("bytes in the result", result.encoded_len(), MAX_INBOX_BYTES)
        {
            result = result_event(task, None, Some(failure("TaskResultRefused", over)));
        }

        let bytes = self.bytes() + result.encoded_len();
        match check_limit("bytes in its history", bytes, MAX_INSTANCE_BYTES) {
            Ok(()) => self.accept(scope.now, result, result_router(task)),
            Err(over) => {
                self.stall(scope.now, &Stall::over_limit(StallKind::Full, &over));
            }
        }
        true
    }

    /// Fires the timers and the scheduled start that are due.
    pub(crate) fn pass_time(&mut self, scope: &mut InstanceScope) {
        self.meta.starts_at.take_if(|due| *due <= scope.now.0);
        if self
            .meta
            .stall_retry_at
            .is_some_and(|due| due <= scope.now.0)
        {
            self.meta.stall_retry_at = None;
            self.retry_crashing_activities();
        }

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

    pub(crate) fn fail(&mut self, scope: &mut InstanceScope, details: TaskFailureDetails) {
        let workflow_status = Status::Failed.into();
        let failure_details = Some(details);
        self.abort(
            scope,
            wire::ExecutionCompletedEvent {
                workflow_status,
                result: None,
                failure_details,
            },
        );
    }

    /// Ends the execution without a worker. The history gets what was accepted, as far as one step
    /// can move it.
    fn abort(&mut self, scope: &mut InstanceScope, end: wire::ExecutionCompletedEvent) {
        if !self.inbox.is_empty() {
            let time = self.tick(scope.now);
            self.move_inbox_to_history(time, None, self.events_for_turn());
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
        self.meta.stall_retry_at = None;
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

pub(crate) fn truncate_text(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}
