//! A workflow instance: its current execution, and the state that outlives executions.
//!
//! Each call changes the instance in memory. [`WorkflowInstance::commit`] then gives all changes as
//! one entry for the log. There is no rollback: if that entry fails, the owner drops the instance
//! and loads it again.
//!
//! Two kinds of reminders keep an instance going: a *wake-up* for each app that it has work for,
//! and one *alarm* for the next thing that is due without a worker. Work that waits in a long
//! queue has an *entry* there in place of the wake-up. Messages to other instances wait in the
//! *outbox*. *Receipts* are the ids of applied requests, by which repeats are recognised.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{self as wire, OrchestrationStatus as Status};
use callboard_types::{ActorKey, Timestamp};
use prost::Message;

use crate::events::{NEVER, failure, is_terminal};
use crate::execution::Execution;
use crate::family::{target_execution, terminate_children};
use crate::keys::InstanceKey;
use crate::limits::{
    MAX_INBOX_BYTES, MAX_NAME_BYTES, MAX_QUEUE_ENTRIES, MAX_REASON_BYTES, MAX_UNCOMMITTED_BYTES,
    MAX_UNCOMMITTED_MESSAGES, check_limit,
};
use crate::outbox::{InstanceMessage, InstanceOutbox, MessageOutcome, awaited_app, needs_alarm};
use crate::queue::{DueWork, QueueEntry};
use crate::refusal::{InstanceRefusal, InstanceRefusalKind as Kind};
use crate::requests::{
    ChangeResponse, Insistence, InstanceChange, InstanceOperation, InstanceStart, RetentionTimes,
    TaskResult, TreeReach,
};
use crate::rows::{self, CorruptInstance, InstanceAddress, InstanceRows, RequestReceipts};
use crate::scope::InstanceScope;
use crate::stall::{Stall, StallKind};
use crate::stored::{InstanceCommit, StoredAlarm, StoredInstance, Uncommitted};
use crate::{rerun, turn};

/// The minimum retention. The client that has started an instance needs a moment to fetch its
/// output.
const MIN_RETENTION: Duration = Duration::from_secs(1);
/// How long after its purge an instance recognises a start that an outbox repeats.
const RECEIPTS_TTL: Duration = Duration::from_secs(24 * 3_600);
/// The memory of a string in a list, besides its text: its header and the smallest allocation.
const STRING_BYTES: usize = 48;

/// An instance in the memory of its owner.
#[derive(Debug)]
pub struct WorkflowInstance {
    scope: InstanceScope,
    execution: Option<Execution>,
    receipts: RequestReceipts,
    /// When the alarm sends the outbox again.
    retry_at: Option<Timestamp>,
    stored: StoredInstance,
    uncommitted: Uncommitted,
}

impl WorkflowInstance {
    /// Reads the rows, of which there may be none. All ids that the instance makes follow from the
    /// random `seed`.
    ///
    /// # Errors
    ///
    /// The rows are corrupt.
    pub fn load(
        key: InstanceKey,
        rows: &InstanceRows,
        seed: u128,
    ) -> Result<Self, CorruptInstance> {
        let execution = Execution::load(&key, rows)?;
        let receipts: RequestReceipts = rows
            .get(rows::RECEIPTS_KEY)
            .map(rows::decode)
            .transpose()?
            .unwrap_or_default();
        let stored = StoredInstance::from_rows(rows, execution.as_ref(), receipts.clone());
        let outbox = InstanceOutbox::load(rows)?;

        let scope = InstanceScope {
            key,
            now: Timestamp(0),
            seed,
            outbox,
            notes: Vec::new(),
        };
        let mut instance = Self {
            scope,
            execution,
            receipts,
            retry_at: None,
            stored,
            uncommitted: Uncommitted::Nothing,
        };

        instance.stored.wake_ups = instance.wake_ups();
        if instance.scope.outbox.count() == 0 {
            instance.stored.alarm = StoredAlarm::Known(instance.alarm());
        }
        Ok(instance)
    }

    /// The current execution, or `None` if the instance was never started or has been purged.
    pub fn execution(&self) -> Option<&Execution> {
        self.execution.as_ref()
    }

    /// The kind of changes that wait for the next commit.
    pub fn uncommitted(&self) -> Uncommitted {
        self.uncommitted
    }

    /// Whether the next commit is so large that it must happen before any further change.
    pub fn must_commit(&self) -> bool {
        let unstored_bytes = || {
            self.execution()
                .map_or(0, |execution| execution.sizes().unstored)
        };
        self.uncommitted != Uncommitted::Nothing
            && (unstored_bytes() >= MAX_UNCOMMITTED_BYTES
                || self.scope.outbox.changed_count() >= MAX_UNCOMMITTED_MESSAGES)
    }

    /// About how many bytes of memory the instance needs.
    pub fn memory_bytes(&self) -> usize {
        let outbox = &self.scope.outbox;
        let Some(execution) = self.execution() else {
            return decoded_bytes(outbox.bytes(), 2 * outbox.count(), 0);
        };

        let Execution { history, start, .. } = execution;
        let events = history.events().len() + execution.inbox.len() + 2 * outbox.count();
        let inherited = history.inherited().into_iter().flat_map(|all| &all.chunks);
        let inherited_events: usize = inherited.map(|chunk| 1 + chunk.raw_events.len()).sum();
        let strings = history.patches().len() + 2 * start.tags.len() + inherited_events;
        decoded_bytes(execution.bytes() + outbox.bytes(), events, strings)
    }

    /// About how many more bytes of memory the instance needs if it takes this response.
    pub fn response_bytes(&self, response: &wire::WorkflowResponse) -> usize {
        let known = self
            .execution()
            .map_or(0, |execution| execution.history.patches().len());
        let patches = response
            .version
            .as_ref()
            .map_or(0, |version| version.patches.len());
        decoded_bytes(
            response.encoded_len(),
            response.actions.len(),
            patches.saturating_sub(known),
        )
    }

    /// Applies a request. Repeating it has no second effect.
    ///
    /// # Errors
    ///
    /// The instance refuses the request. It is then unchanged, except that a result that does not
    /// fit stalls it.
    pub fn change(
        &mut self,
        mut change: InstanceChange,
        now: Timestamp,
    ) -> Result<ChangeResponse, InstanceRefusal> {
        self.scope.now = now;
        if let Some(termination) = change.termination.take() {
            let response = self.change(change, now)?;
            if response == ChangeResponse::Done {
                // Ignore the result: the attached termination is also sent on its own, and gets its
                // response then.
                let _ = self.change(*termination, now);
            }
            return Ok(response);
        }

        let is_repeated_start = self
            .execution()
            .is_some_and(|execution| execution.meta.start_request == change.id);
        if is_repeated_start && change.child_task().is_some() && self.scope.outbox.count() == 0 {
            // Report again: a restore may have taken the parent back to the time before it got the
            // result.
            self.update_execution(now, |execution, scope| execution.report_end(scope));
        }
        if is_repeated_start || self.receipts.ids.contains(&change.id) {
            return Ok(ChangeResponse::Done);
        }

        if let Some(retention) = change.retention {
            self.set_retention(retention);
        }

        let operation = change
            .operation
            .take()
            .ok_or_else(|| Kind::Invalid.because("the operation is unknown"))?;
        match operation {
            InstanceOperation::Start(start) => return self.start(&change, *start),
            InstanceOperation::Rerun(_) if self.execution.is_some() => {
                return Err(Kind::AlreadyExists.because(format!(
                    "workflow '{}' has already been created",
                    self.scope.key.id
                )));
            }
            InstanceOperation::Rerun(rerun) => {
                let execution = rerun::begin(&mut self.scope, rerun)?;
                self.replace_execution(&change, execution);
            }
            InstanceOperation::Raise(event) => {
                self.signal(&change, EventType::EventRaised(event))?
            }
            InstanceOperation::Suspend(event) => {
                self.signal(&change, EventType::ExecutionSuspended(event))?
            }
            InstanceOperation::Resume(event) => {
                self.signal(&change, EventType::ExecutionResumed(event))?
            }
            InstanceOperation::Terminate(event) => self.terminate(&change, event)?,
            InstanceOperation::Purge(reach) => {
                self.purge(&change, reach.try_into().unwrap_or_default())?
            }
            InstanceOperation::Finish(result) => {
                self.finish_task(result, now);
                self.execution().map_or(Ok(()), Execution::check_not_full)?
            }
            InstanceOperation::RecordCopy(id) => {
                target_execution(&mut self.execution, &change)?.meta.copy_id = Some(id);
                self.uncommitted = Uncommitted::Step;
            }
        }
        Ok(ChangeResponse::Done)
    }

    /// Takes the app's current setting, unless the execution has ended. It is stored with the next
    /// step.
    pub fn set_retention(&mut self, retention: RetentionTimes) {
        if let Some(execution) = self
            .execution
            .as_mut()
            .filter(|execution| !is_terminal(execution.status()))
        {
            execution.meta.retention = Some(retention);
        }
    }

    /// Returns the request for a worker, if a turn is due. It replaces an earlier one, whose
    /// response the caller must drop.
    pub fn begin_turn(&mut self, now: Timestamp) -> Option<Arc<wire::WorkflowRequest>> {
        self.execution
            .as_mut()
            .filter(|execution| execution.needs_turn())
            .map(|execution| turn::begin(execution, now))
    }

    /// Takes the response to the latest turn.
    pub fn finish_turn(&mut self, response: wire::WorkflowResponse, now: Timestamp) {
        self.update_execution(now, |execution, scope| {
            turn::finish(execution, scope, response)
        });
    }

    /// Takes the result of an activity or a child, if the task waits for it.
    pub fn finish_task(&mut self, result: TaskResult, now: Timestamp) {
        // A child's result proves that its start has arrived, so that message can leave the outbox.
        let child = result.child_id.clone().map(|id| InstanceAddress {
            app: result.app.clone(),
            id,
        });
        if let Some(child) = child
            && let Some(first) = self.scope.outbox.first_for(&child)
            && first.child_task() == Some((result.task_id, &result.execution_id))
        {
            self.scope.outbox.remove_first(&child);
            self.uncommitted = Uncommitted::Step;
        }

        self.update_execution(now, |execution, scope| execution.finish_task(scope, result));
    }

    /// Stalls the execution, because its workers cannot do a turn or an activity.
    pub fn stall(&mut self, stall: &Stall, now: Timestamp) {
        self.update_execution(now, |execution, _| execution.stall(now, stall));
    }

    /// Ends a stall if the workers `can_run` each open activity, given the size of its request. If
    /// a turn is due, its response decides.
    pub fn end_stall(&mut self, now: Timestamp, can_run: impl Fn(&DueWork<'_>, usize) -> bool) {
        self.update_execution(now, |execution, _| execution.end_stall(now, can_run));
    }

    /// Records that a worker has ended soon after it got this activity. Too many such losses stall
    /// the execution.
    pub fn count_loss(&mut self, task: i32, now: Timestamp) {
        self.update_execution(now, |execution, _| execution.count_loss(task, now));
    }

    /// Sets the instance's queue entries. Due work gets one if `is_deferred` returns `true` for it.
    ///
    /// The number of entries is limited. Work beyond it keeps its wake-up, and gets an entry when
    /// older work is done.
    pub fn defer_work(&mut self, mut is_deferred: impl FnMut(&Execution, &DueWork<'_>) -> bool) {
        let Some(execution) = &mut self.execution else {
            return;
        };

        let mut entries = Vec::<QueueEntry>::new();
        for work in execution.due_work(&self.scope.key.app) {
            if !is_deferred(execution, &work) {
                continue;
            }
            if let Some(entry) = entries.iter_mut().find(|entry| entry.covers(&work)) {
                entry.count += 1;
            } else if entries.len() < MAX_QUEUE_ENTRIES {
                entries.push(QueueEntry::new(&work));
            }
        }

        if execution.meta.queued != entries {
            execution.meta.queued = entries;
            self.uncommitted = self.uncommitted.max(Uncommitted::Bookkeeping);
        }
    }

    /// The instance's entries in queues, as of the next commit.
    pub fn queue_entries(&self) -> &[QueueEntry] {
        self.execution()
            .map_or(&[], |execution| &execution.meta.queued)
    }

    /// Takes the key of a stored queue entry. If the instance does not have that entry, as after a
    /// restore, the next commit deletes it.
    pub fn on_dequeue(&mut self, entry: &ActorKey) {
        let is_outdated = self.stored.note_queue_entry(&self.scope.key, entry);
        if is_outdated {
            self.uncommitted = self.uncommitted.max(Uncommitted::Bookkeeping);
        }
    }

    /// Does what is due at `now`, which must not be ahead of the true time.
    pub fn on_alarm(&mut self, now: Timestamp) {
        self.scope.now = now;
        self.stored.alarm = StoredAlarm::Unknown;
        self.uncommitted = Uncommitted::Step;

        if self.retry_at.is_none_or(|due| due <= now) {
            self.retry_at = None;
            self.scope.outbox.resume();
        }

        if self.purge_time().is_some_and(|due| due <= now) {
            self.remove_execution();
        } else if let Some(execution) = &mut self.execution {
            execution.pass_time(&mut self.scope);
        }
    }

    /// Handles the wake-up for the workers of an app. Returns whether the instance has work for
    /// them.
    pub fn on_wake_up(&mut self, app: &str) -> bool {
        self.scope.outbox.resume();
        self.stored.wake_ups.contains(app)
    }

    /// Takes a message that can be sent. Its target gets no other one before
    /// [`Self::finish_message`].
    pub fn next_message(&mut self) -> Option<InstanceMessage> {
        self.scope.outbox.take_ready()
    }

    /// The children whose start has not been confirmed yet.
    pub fn starting_children(&self) -> impl Iterator<Item = &InstanceAddress> {
        let pending = self.scope.outbox.pending();
        pending.filter_map(|(target, row)| row.change.child_task().map(|_| target))
    }

    /// Sends all messages again, as after a load. The caller has abandoned those that were in
    /// flight.
    pub fn restart_messages(&mut self) {
        self.scope.outbox.restart();
    }

    /// Takes the outcome of a message. A child whose start is refused has failed.
    pub fn finish_message(
        &mut self,
        InstanceMessage { target, change }: InstanceMessage,
        outcome: MessageOutcome,
        now: Timestamp,
    ) {
        if self
            .scope
            .outbox
            .first_for(&target)
            .is_none_or(|first| first.id != change.id)
        {
            return;
        }

        match outcome {
            MessageOutcome::AppAbsent if !self.drops_if_app_absent(&change) => {
                return self.scope.outbox.pause(target);
            }
            MessageOutcome::AppAbsent | MessageOutcome::Delivered => {
                self.scope.outbox.remove_first(&target)
            }
            MessageOutcome::Failed => {
                self.scope.outbox.pause(target);
                self.retry_at = self.retry_at.or(self.scope.outbox.retry_time(now));
            }
            MessageOutcome::Refused(refusal) => {
                self.scope.outbox.remove_first(&target);
                if let Some((task, parent)) = change.child_task() {
                    let details = refusal.into_child_failure();
                    self.update_execution(now, |execution, scope| {
                        execution.id() == parent
                            && execution.resolve_task(scope, task, None, Some(details))
                    });
                }
            }
        }

        self.uncommitted = self.uncommitted.max(Uncommitted::Bookkeeping);
    }

    /// Returns all changes since the last call as one commit.
    ///
    /// Each commit derives the wake-ups and the alarm from the whole state, so open work always has
    /// a wake-up or a queue entry.
    pub fn commit(&mut self, now: Timestamp) -> InstanceCommit {
        let InstanceScope { key, outbox, .. } = &self.scope;
        let needs_retry = outbox.pending().any(|(target, row)| {
            needs_alarm(&key.app, target, row) || self.drops_if_app_absent(&row.change)
        });
        match outbox.retry_time(now) {
            None => self.retry_at = None,
            Some(next) if needs_retry && self.retry_at.is_none() => self.retry_at = Some(next),
            Some(_) => {}
        }
        let is_gone = self.execution.is_none() && outbox.count() == 0;

        let mut commit = InstanceCommit {
            notes: std::mem::take(&mut self.scope.notes),
            ..InstanceCommit::default()
        };
        self.stored
            .write_execution(&self.scope.key, self.execution.as_mut(), &mut commit);
        self.stored.write_receipts(
            &self.receipts,
            is_gone.then(|| now.saturating_add(RECEIPTS_TTL)),
            &mut commit.ops,
        );
        self.scope.outbox.write(&mut commit.ops);
        let entries = self.queue_entries().to_vec();
        self.stored
            .write_queue_entries(&self.scope.key, entries, &mut commit);
        self.stored
            .write_wake_ups(&self.scope.key, self.wake_ups(), now, &mut commit);
        self.stored.write_alarm(self.alarm(), &mut commit.ops);

        debug_assert!(
            self.scope.outbox.count() == 0
                || self.retry_at.is_some()
                || !self.stored.wake_ups.is_empty(),
            "an undelivered message has a retry time or a wake-up"
        );
        debug_assert!(
            !self.execution().is_some_and(Execution::needs_turn)
                || self.stored.wake_ups.contains(&*self.scope.key.app)
                || self.queue_entries().iter().any(|entry| entry.is_turn),
            "a turn that is due has a wake-up or a queue entry"
        );

        self.uncommitted = Uncommitted::Nothing;
        commit
    }

    /// Returns the apps that the instance needs in order to make progress, apart from the work that
    /// waits in queues.
    pub fn wake_ups(&self) -> BTreeSet<String> {
        let InstanceScope { key, outbox, .. } = &self.scope;
        let mut apps: BTreeSet<&str> = outbox
            .pending()
            .filter_map(|(target, row)| awaited_app(&key.app, target, row))
            .collect();
        if let Some(execution) = &self.execution {
            let is_queued = |work: &DueWork<'_>| {
                let mut entries = execution.meta.queued.iter();
                entries.any(|entry| entry.covers(work))
            };
            let unqueued = execution.due_work(&key.app).filter(|work| !is_queued(work));
            apps.extend(unqueued.map(|work| work.app));
        }
        apps.into_iter().map(str::to_owned).collect()
    }

    /// The next time at which the instance has something to do without a worker.
    fn alarm(&self) -> Option<Timestamp> {
        let timer = self
            .execution()
            .and_then(|execution| execution.history.open_timers().min())
            .map(|(due, _)| due);
        let meta = self.execution().map(|execution| &execution.meta);
        let start = meta.and_then(|meta| meta.starts_at).map(Timestamp);
        let stall_retry = meta.and_then(|meta| meta.stall_retry_at).map(Timestamp);

        [timer, start, stall_retry, self.purge_time(), self.retry_at]
            .into_iter()
            .flatten()
            .min()
            .filter(|due| *due < NEVER)
    }

    /// Returns when retention purges the instance. It waits for the outbox, so that operators see
    /// an instance whose messages do not arrive.
    fn purge_time(&self) -> Option<Timestamp> {
        if self.scope.outbox.count() > 0 {
            return None;
        }

        let meta = &self.execution()?.meta;
        let retention = meta.retention?.for_status(meta.status())?;
        Some(Timestamp(meta.updated).saturating_add(retention.max(MIN_RETENTION)))
    }

    /// Whether a message is dropped if its app is absent. That holds for a start after a
    /// termination or a purge.
    fn drops_if_app_absent(&self, message: &InstanceChange) -> bool {
        matches!(message.operation, Some(InstanceOperation::Start(_)))
            && self
                .execution()
                .is_none_or(|execution| execution.status() == Status::Terminated)
    }

    /// Applies `change` to the execution, if there is one. `change` returns whether it had an
    /// effect that must be committed.
    fn update_execution(
        &mut self,
        now: Timestamp,
        change: impl FnOnce(&mut Execution, &mut InstanceScope) -> bool,
    ) {
        self.scope.now = now;
        let Some(execution) = &mut self.execution else {
            return;
        };

        let has_effect = change(execution, &mut self.scope);
        if has_effect {
            self.uncommitted = Uncommitted::Step;
        }
    }

    fn start(
        &mut self,
        change: &InstanceChange,
        start: InstanceStart,
    ) -> Result<ChangeResponse, InstanceRefusal> {
        check_limit(
            "bytes in the name of the workflow",
            start.event.name.len(),
            MAX_NAME_BYTES,
        )
        .and(check_limit(
            "bytes in the input of the workflow",
            start.encoded_len(),
            MAX_INBOX_BYTES,
        ))
        .map_err(|over| Kind::Invalid.because(over))?;

        if let Some(previous) = &self.execution {
            let id = &self.scope.key.id;
            if !is_terminal(previous.status()) {
                return Err(Kind::AlreadyExists
                    .because(format!("an active workflow with ID '{id}' already exists")));
            }
            if previous
                .check_precondition(change.precondition.as_ref())
                .is_err()
            {
                return Err(Kind::AlreadyExists
                    .because(format!("another workflow with ID '{id}' already exists")));
            }
            if start.is_unique {
                let reason = "already exists and the create enforces instance ID uniqueness";
                return Err(
                    Kind::AlreadyExists.because(format!("a workflow with ID '{id}' {reason}"))
                );
            }
            if let Some(child) = self.starting_children().next() {
                return Err(InstanceRefusal::child_running(id, &child.id));
            }
            if start.checked_execution != previous.id() && !previous.children().is_empty() {
                return Ok(ChangeResponse::CheckChildren);
            }
        }

        let mut execution = Execution::begin(&mut self.scope, start.event, start.propagated);
        execution.meta.is_from_workflow = start.is_from_workflow;
        self.replace_execution(change, execution);
        Ok(ChangeResponse::Done)
    }

    fn replace_execution(&mut self, change: &InstanceChange, mut execution: Execution) {
        execution.meta.start_request = change.id;
        execution.meta.retention = change.retention;
        if let Some(previous) = self.execution.replace(execution) {
            debug_assert!(
                is_terminal(previous.status()),
                "a start replaces only an execution that has ended"
            );
            self.receipts.add(previous.meta.start_request);
        }
        self.uncommitted = Uncommitted::Step;
    }

    fn signal(
        &mut self,
        change: &InstanceChange,
        signal: EventType,
    ) -> Result<(), InstanceRefusal> {
        let execution = target_execution(&mut self.execution, change)?;
        execution.check_stall(change, StallKind::takes_signals)?;

        let is_resumption = matches!(signal, EventType::ExecutionResumed(_));
        let mut has_effect = execution.signal(&self.scope, signal)?;
        has_effect |= is_resumption && execution.retry_crashing_activities();
        if has_effect {
            self.receipts.add(change.id);
            self.uncommitted = Uncommitted::Step;
        }
        Ok(())
    }

    fn terminate(
        &mut self,
        change: &InstanceChange,
        event: wire::ExecutionTerminatedEvent,
    ) -> Result<(), InstanceRefusal> {
        check_limit(
            "bytes in the output",
            event.input.as_ref().map_or(0, String::len),
            MAX_REASON_BYTES,
        )
        .map_err(|over| Kind::Invalid.because(over))?;

        let execution = target_execution(&mut self.execution, change)?;
        execution.check_stall(change, StallKind::takes_termination)?;

        let is_running = !is_terminal(execution.status());
        // A child that has ended passes the termination on, because its own children may run.
        if !is_running && (change.parent_execution.is_none() || execution.children().is_empty()) {
            return Ok(());
        }

        if event.recurse {
            terminate_children(execution, &mut self.scope, change, event.input.clone());
        }
        if is_running {
            execution.terminate(&mut self.scope, event);
        }

        self.receipts.add(change.id);
        self.uncommitted = Uncommitted::Step;
        Ok(())
    }

    fn purge(&mut self, change: &InstanceChange, reach: TreeReach) -> Result<(), InstanceRefusal> {
        let execution = target_execution(&mut self.execution, change)?;
        if change.insistence() == Insistence::Normal {
            InstanceRefusal::check_ended(execution.status())?;
        }

        let is_purged_with_parent = change.parent_execution.is_some();
        if !is_terminal(execution.status()) {
            if reach == TreeReach::Recursive {
                terminate_children(execution, &mut self.scope, change, None);
            }
            if !is_purged_with_parent {
                let details = failure(
                    "ChildWorkflowEnded",
                    format!("child workflow '{}' was purged", self.scope.key.id),
                );
                self.scope
                    .notify_parent(&execution.start, None, Some(details));
            }
        }

        self.remove_execution();
        if is_purged_with_parent {
            self.receipts.ids.clear();
        }
        Ok(())
    }

    /// Removes the execution. The receipts stay only if an outbox may repeat its start.
    fn remove_execution(&mut self) {
        match self
            .execution
            .take()
            .filter(|previous| previous.meta.is_from_workflow)
        {
            Some(previous) => self.receipts.add(previous.meta.start_request),
            None => self.receipts.ids.clear(),
        }
        self.uncommitted = Uncommitted::Step;
    }
}

/// Estimates the memory of messages with this encoded size, and these numbers of events and of
/// strings in lists. The instance holds their contents twice: decoded, and on the way to the log or
/// a worker.
fn decoded_bytes(encoded: usize, events: usize, strings: usize) -> usize {
    2 * (encoded + strings * STRING_BYTES) + events * size_of::<wire::HistoryEvent>()
}
