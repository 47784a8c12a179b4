//! How an execution enters and leaves a stall, and how it counts the *losses* of an activity: the
//! times when a worker has ended soon after it got that activity.

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{ExecutionStalledEvent, OrchestrationStatus as Status};
use callboard_types::Timestamp;
use prost::Message;

use crate::events::{event, is_terminal};
use crate::execution::{Execution, truncate_text};
use crate::queue::DueWork;
use crate::refusal::{InstanceRefusal, InstanceRefusalKind};
use crate::stall::{Stall, StallKind};
use crate::workers::MAX_LOSSES;

/// How many stalls an execution remembers.
const MAX_STALLS: usize = 8;

impl Execution {
    /// The kind of the current stall, if there is one.
    pub fn stall_kind(&self) -> Option<StallKind> {
        (self.status() == Status::Stalled).then(|| self.meta.stall_kind())
    }

    /// Why the execution is stalled, if it is.
    pub fn stall_description(&self) -> Option<&str> {
        self.stall_kind()?;
        let Some(EventType::ExecutionStalled(stall)) = &self.meta.stalls.last()?.event_type else {
            return None;
        };
        Some(stall.description())
    }

    /// How often a worker has ended soon after it got this activity.
    pub fn losses(&self, task: i32) -> u32 {
        self.meta.losses.get(&task).copied().unwrap_or(0)
    }

    /// Whether no worker may get this work, whichever workers there are.
    pub fn holds_back(&self, work: &DueWork<'_>) -> bool {
        self.stall_kind() == Some(StallKind::Full)
            || work
                .task
                .is_some_and(|task| self.losses(task) >= MAX_LOSSES)
    }

    /// Checks that no result has been left out for lack of room. Otherwise the sender of a result
    /// must not be told that it is stored.
    pub(crate) fn check_not_full(&self) -> Result<(), InstanceRefusal> {
        match self.stall_description() {
            Some(reason) if self.stall_kind() == Some(StallKind::Full) => {
                Err(InstanceRefusalKind::Stalled.because(reason))
            }
            _ => Ok(()),
        }
    }

    /// Marks the execution as stalled. Returns whether that has changed anything.
    pub(crate) fn stall(&mut self, now: Timestamp, stall: &Stall) -> bool {
        if is_terminal(self.status()) || self.stall_kind() == Some(StallKind::Full) {
            return false;
        }

        // Of the retry times of several stalled tasks, the earliest one counts.
        let former_retry = self.meta.stall_retry_at;
        let retry_times = former_retry
            .into_iter()
            .chain(stall.retry_at.map(|at| at.0));
        self.meta.stall_retry_at = retry_times.min();

        let stalled = EventType::ExecutionStalled(ExecutionStalledEvent {
            reason: stall.kind.wire_reason().into(),
            description: Some(truncate_text(&stall.description)),
        });
        // A stall for size does not replace an existing stall: its description changes with each
        // result, and would hide a version conflict.
        let is_known = stall.kind == StallKind::PayloadSize
            || self
                .meta
                .stalls
                .last()
                .is_some_and(|last| last.event_type.as_ref() == Some(&stalled));
        if self.status() == Status::Stalled && is_known {
            return self.meta.stall_retry_at != former_retry;
        }

        let time = self.tick(now);
        self.meta.stalls.push(event(time, stalled));
        let excess = self.meta.stalls.len().saturating_sub(MAX_STALLS);
        self.meta.stalls.drain(..excess);
        self.meta.set_status(Status::Stalled);
        self.meta.set_stall_kind(stall.kind);

        if stall.kind == StallKind::Full {
            // The response to a turn in flight must not end this stall.
            self.turn = None;
            // No worker gets this turn, but its wake-up makes the owner list the stall.
            self.meta.needs_turn = true;
        }
        true
    }

    /// Ends a stall if no turn is needed and workers may get all open activities. Returns whether
    /// it did. `can_run` gets an activity and the size of its request.
    pub(crate) fn end_stall(
        &mut self,
        now: Timestamp,
        can_run: impl Fn(&DueWork<'_>, usize) -> bool,
    ) -> bool {
        if self.stall_kind().is_none_or(|kind| kind == StallKind::Full) || self.needs_turn() {
            return false;
        }

        let is_over = self.due_activities().all(|work| {
            let request = work.task.and_then(|task| self.activity_request(task));
            !self.holds_back(&work)
                && can_run(&work, request.map_or(0, |request| request.encoded_len()))
        });
        if is_over {
            self.clear_stall(now);
        }
        is_over
    }

    /// Lets the execution run, unless one of its activities crashes its workers.
    pub(crate) fn clear_stall(&mut self, now: Timestamp) {
        if !self.stall_if_crashing(now) {
            self.meta.stall_retry_at = None;
            self.refresh_status();
        }
    }

    /// Counts a loss of an open activity. Returns whether the task is open.
    pub(crate) fn count_loss(&mut self, task: i32, now: Timestamp) -> bool {
        let is_open = self.is_open(task);
        if is_open {
            let losses = self.losses(task).saturating_add(1);
            self.meta.losses.insert(task, losses);
            self.stall_if_crashing(now);
        }
        is_open
    }

    /// Allows one more attempt for each activity that has crashed its workers. Returns whether
    /// there is any.
    pub(crate) fn retry_crashing_activities(&mut self) -> bool {
        let mut has_any = false;
        for losses in self.meta.losses.values_mut() {
            has_any |= *losses >= MAX_LOSSES;
            *losses = (*losses).min(MAX_LOSSES - 1);
        }
        has_any
    }

    /// Stalls the execution if an activity has too many losses, and returns whether one has.
    fn stall_if_crashing(&mut self, now: Timestamp) -> bool {
        let mut losses = self.meta.losses.iter();
        let crashing = losses.find(|(_, losses)| **losses >= MAX_LOSSES);
        let Some(activity) = crashing.and_then(|(task, _)| self.activity_request(*task)) else {
            return false;
        };

        self.stall(now, &Stall::crashes(&activity.name, now));
        true
    }
}
