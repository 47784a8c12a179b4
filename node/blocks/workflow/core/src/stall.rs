//! The reasons why an execution *stalls*: it cannot go on with the workers or the limits that its
//! app has now. Unless the instance is full, a stall loses nothing, and ends when its reason is
//! gone.

use std::fmt::Display;
use std::time::Duration;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    ExecutionStalledEvent, OrchestrationStatus as Status, StalledReason,
};
use callboard_types::Timestamp;
use prost::Message;

use crate::events::{event, is_terminal};
use crate::execution::{Execution, truncate_text};
use crate::limits::OverWorkflowLimit;
use crate::queue::DueWork;
use crate::workers::MAX_LOSSES;

/// How many stalls an execution remembers.
const MAX_STALLS: usize = 8;
/// The time after which an activity that has crashed its workers gets another attempt.
const CRASH_RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// The kinds of a [`Stall`]. The first three are those of Dapr.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum StallKind {
    /// No worker has the patches of the history.
    PatchMismatch = 0,
    /// No worker has the named version of the history.
    VersionNotAvailable = 1,
    /// A turn, its response or an activity exceeds `--max-body-size`.
    PayloadSize = 2,
    /// The code of each worker takes other steps than the history has.
    NonDeterminism = 3,
    /// No worker knows the workflow or an activity, but a deployment may still bring one.
    NotRegistered = 4,
    /// An activity crashes its workers.
    Crashes = 5,
    /// The actions of a turn exceed a limit of the instance.
    Limit = 6,
    /// A result did not fit into the instance. This stall never ends.
    Full = 7,
}

/// Why an execution cannot go on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    /// Decides which requests the instance takes meanwhile.
    pub kind: StallKind,
    /// The text for operators.
    pub description: String,
    /// When to try again, even if the workers have not changed.
    pub retry_at: Option<Timestamp>,
}

impl StallKind {
    /// Whether the instance takes events, suspensions and resumptions. As in Dapr, the stalls that
    /// Dapr knows refuse them. So does one that never ends.
    pub(crate) fn takes_signals(self) -> bool {
        self.takes_termination() && !matches!(self, Self::PayloadSize | Self::Full)
    }

    /// Whether an app may terminate the instance. An operator always may.
    pub(crate) fn takes_termination(self) -> bool {
        !matches!(self, Self::PatchMismatch | Self::VersionNotAvailable)
    }

    /// Returns the closest of the three reasons that the SDKs can decode.
    pub(crate) fn wire_reason(self) -> StalledReason {
        match self {
            Self::PatchMismatch | Self::NonDeterminism => StalledReason::PatchMismatch,
            Self::VersionNotAvailable | Self::NotRegistered | Self::Crashes => {
                StalledReason::VersionNotAvailable
            }
            Self::PayloadSize | Self::Limit | Self::Full => StalledReason::PayloadSizeExceeded,
        }
    }

    /// Creates a stall of this kind that only other workers can end.
    pub fn because(self, description: impl Display) -> Stall {
        Stall {
            kind: self,
            description: description.to_string(),
            retry_at: None,
        }
    }
}

impl Stall {
    /// Creates the stall for a workflow or an activity that no worker knows. `what` is one of these
    /// two words. At `grace_end`, the workers are asked again, and their failure counts.
    pub fn not_registered(what: &str, name: &str, grace_end: Timestamp) -> Self {
        let description = format!(
            "no worker has registered the {what} `{name}`; it fails unless a deployment brings \
             one soon"
        );
        Self {
            retry_at: Some(grace_end),
            ..StallKind::NotRegistered.because(description)
        }
    }

    pub(crate) fn crashes(activity: &str, now: Timestamp) -> Self {
        let description = format!(
            "workers have ended {MAX_LOSSES} times soon after they got the activity \
             `{activity}`; resume the instance to try again"
        );
        Self {
            retry_at: Some(now.saturating_add(CRASH_RETRY_DELAY)),
            ..StallKind::Crashes.because(description)
        }
    }

    pub(crate) fn over_limit(kind: StallKind, over: &OverWorkflowLimit) -> Self {
        let advice = if kind == StallKind::Full {
            "Terminate it, and divide"
        } else {
            "Divide"
        };
        kind.because(format_args!(
            "the workflow has {over}. {advice} it with child workflows or continue-as-new"
        ))
    }
}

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
