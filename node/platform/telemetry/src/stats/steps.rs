//! Stores the *steps* (timed parts) of recent calls, so that operators can see afterwards why a
//! call was *notable*: slow or failed.
//!
//! When a step ends, it is not known yet whether its call will be slow or fail. So every step goes
//! into a ring. If the call turns out to be notable, its trace is *kept*: its steps move out of the
//! ring, and later ones follow them. Under load the ring wraps around in a fraction of a second. So
//! a step that drops out while its trace still runs on this node moves to a second ring.
//!
//! Kept traces form groups, by callee and by what was wrong. The largest group gives up its oldest
//! trace, so that one method that fails all the time does not hide the others.

use std::collections::VecDeque;
use std::time::Duration;

use callboard_util::Instant;
use serde::{Deserialize, Serialize};

use super::counts::DeliveryKind;
use super::text::ShortText;

/// How long a trace is kept.
const TRACE_RETENTION: Duration = Duration::from_secs(15 * 60);
/// The sizes of the two rings.
const RECENT_STEPS: usize = 1_024;
const LASTING_STEPS: usize = 256;
/// How many traces a log keeps, and how many steps of each.
const MAX_KEPT_TRACES: usize = 32;
const MAX_STEPS_PER_TRACE: usize = 128;
/// How many traces of one group a log begins to keep within a second.
const MAX_KEPT_PER_SECOND: usize = 8;

/// What a node does for a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallStepKind {
    /// The whole call of an actor, at the node where it came in.
    Call,
    /// The wait for the turn, at the owner.
    Mailbox,
    /// The turn in the app, at the host.
    Turn,
    /// A write of the actor's state, at the host.
    Write,
    /// A whole invocation, at the node where it came in.
    Invoke,
    /// An invocation in the app that was called.
    App,
    /// One attempt to deliver something to the app, at its node.
    Delivery(DeliveryKind),
}

impl CallStepKind {
    /// Returns the name used in the cluster API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Call => "call",
            Self::Mailbox => "mailbox",
            Self::Turn => "turn",
            Self::Write => "write",
            Self::Invoke => "invoke",
            Self::App => "app",
            Self::Delivery(kind) => kind.name(),
        }
    }
}

/// A trace, and a span in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StepContext {
    pub trace: u128,
    pub span: u64,
}

/// Joins a call that has a trace of its own with the turn that has made it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepLink {
    /// The trace that has the steps of the call.
    pub trace: u128,
    /// The span of the turn.
    pub turn: u64,
    /// Whether the link is a guess: the call did not identify the turn, but no other turn was
    /// running.
    pub is_guess: bool,
}

/// One finished step of a call on this node.
#[derive(Debug, Clone)]
pub(super) struct CallStep {
    pub context: StepContext,
    pub kind: CallStepKind,
    pub name: ShortText<104>,
    pub began: Instant,
    pub duration: Duration,
    pub error: Option<Box<str>>,
    /// Set on the copy of a call that is in the trace of a turn.
    pub link: Option<StepLink>,
}

/// A request to keep the steps of a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceNotice {
    /// The id of the trace.
    pub trace: u128,
    /// The eviction group. Traces of one group evict each other first.
    pub group: u64,
}

/// The call for which this node keeps a trace.
#[derive(Debug, Clone)]
pub(super) struct NotableStep {
    pub step: CallStep,
    pub namespace: String,
    pub callee: String,
}

/// The retained steps of a trace with a slow or failed call.
pub(super) struct KeptTrace {
    notice: TraceNotice,
    since: Instant,
    /// The slow or failed call, or `None` if it arrived at another node.
    notable: Option<Box<NotableStep>>,
    steps: Vec<CallStep>,
    is_truncated: bool,
}

impl KeptTrace {
    /// Adds a step. At the limit, only the longest steps are kept.
    fn add(&mut self, step: CallStep) {
        if self.steps.len() < MAX_STEPS_PER_TRACE {
            self.steps.push(step);
            return;
        }

        self.is_truncated = true;
        let shortest = self.steps.iter_mut().min_by_key(|step| step.duration);
        if let Some(shortest) = shortest
            && shortest.duration < step.duration
        {
            *shortest = step;
        }
    }

    /// Makes `call` the trace's notable call if it outranks the current one.
    ///
    /// A failed call outranks a slow one, and a longer call a shorter one.
    pub fn update_notable(&mut self, call: NotableStep) {
        let rank = |call: &NotableStep| (call.step.error.is_some(), call.step.duration);
        if self
            .notable
            .as_deref()
            .is_none_or(|current| rank(current) < rank(&call))
        {
            self.notable = Some(Box::new(call));
        }
    }

    /// Returns the notice for this trace.
    pub fn notice(&self) -> TraceNotice {
        self.notice
    }

    /// Returns notices for the traces of the calls that its turns have made without its context.
    pub fn linked_notices(&self) -> impl Iterator<Item = TraceNotice> {
        let linked = self.steps.iter().filter_map(|step| step.link);
        // Linked traces all go into group 0, so that they evict each other and not the notable
        // calls.
        linked.map(|link| TraceNotice {
            trace: link.trace,
            group: 0,
        })
    }
}

/// The steps of one shard of the traces.
#[derive(Default)]
pub(super) struct StepLog {
    recent: VecDeque<CallStep>,
    /// Steps that left `recent` while their trace was still running.
    lasting: VecDeque<CallStep>,
    /// The kept traces, oldest first.
    kept: Vec<KeptTrace>,
}

impl StepLog {
    /// Records a finished step.
    ///
    /// `is_running` says whether this node has a step of a trace that has not ended.
    pub fn add(&mut self, step: &CallStep, is_running: impl Fn(u128) -> bool) {
        if let Some(kept) = self
            .kept
            .iter_mut()
            .find(|kept| kept.notice.trace == step.context.trace)
        {
            kept.add(step.clone());
            return;
        }

        if self.recent.len() >= RECENT_STEPS
            && let Some(oldest) = self.recent.pop_front()
            && is_running(oldest.context.trace)
        {
            if self.lasting.len() >= LASTING_STEPS {
                self.lasting.pop_front();
            }
            self.lasting.push_back(oldest);
        }
        self.recent.push_back(step.clone());
    }

    /// Starts keeping a trace, or returns it if it is already kept.
    ///
    /// Returns `None` if its group has reached the rate limit.
    pub fn keep(&mut self, notice: TraceNotice, now: Instant) -> Option<&mut KeptTrace> {
        self.kept
            .retain(|kept| now.saturating_since(kept.since) < TRACE_RETENTION);

        if let Some(index) = self
            .kept
            .iter()
            .position(|kept| kept.notice.trace == notice.trace)
        {
            return self.kept.get_mut(index);
        }

        let is_fresh =
            |kept: &&KeptTrace| now.saturating_since(kept.since) < Duration::from_secs(1);
        if self.traces_in_group(notice.group).filter(is_fresh).count() >= MAX_KEPT_PER_SECOND {
            return None;
        }

        if self.kept.len() >= MAX_KEPT_TRACES {
            let group_size =
                |index: &usize| self.traces_in_group(self.kept[*index].notice.group).count();
            // Search in reverse to get the oldest, because `max_by_key` returns the last of equal
            // items.
            let oldest_of_largest = (0..self.kept.len()).rev().max_by_key(group_size)?;
            self.kept.remove(oldest_of_largest);
        }

        let mut kept = KeptTrace {
            notice,
            since: now,
            notable: None,
            steps: Vec::new(),
            is_truncated: false,
        };
        for ring in [&mut self.lasting, &mut self.recent] {
            ring.retain(|step| {
                let is_in_trace = step.context.trace == notice.trace;
                if is_in_trace {
                    kept.add(step.clone());
                }
                !is_in_trace
            });
        }

        self.kept.push(kept);
        self.kept.last_mut()
    }

    pub fn is_kept(&self, trace: u128) -> bool {
        self.kept.iter().any(|kept| kept.notice.trace == trace)
    }

    fn traces_in_group(&self, group: u64) -> impl Iterator<Item = &KeptTrace> {
        self.kept
            .iter()
            .filter(move |kept| kept.notice.group == group)
    }

    /// Returns the ids of the traces that have steps here. An id may appear several times.
    pub fn traces(&self) -> impl Iterator<Item = u128> {
        let kept = self.kept.iter().map(|kept| kept.notice.trace);
        let in_rings = self.lasting.iter().chain(&self.recent);
        kept.chain(in_rings.map(|step| step.context.trace))
    }

    /// Returns the steps of a trace, and whether there were more.
    pub fn steps(&self, trace: u128) -> (Vec<&CallStep>, bool) {
        if let Some(kept) = self.kept.iter().find(|kept| kept.notice.trace == trace) {
            return (kept.steps.iter().collect(), kept.is_truncated);
        }

        let mut steps = self
            .lasting
            .iter()
            .chain(&self.recent)
            .filter(|step| step.context.trace == trace);
        let listed = steps.by_ref().take(MAX_STEPS_PER_TRACE).collect();
        let is_truncated = steps.next().is_some();
        (listed, is_truncated)
    }

    /// Returns the slow and failed calls that came in at this node.
    pub fn notable(&self, now: Instant) -> impl Iterator<Item = &NotableStep> {
        let current = self
            .kept
            .iter()
            .filter(move |kept| now.saturating_since(kept.since) < TRACE_RETENTION);
        current.filter_map(|kept| kept.notable.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(trace: u128, millis: u64) -> CallStep {
        CallStep {
            context: StepContext { trace, span: 1 },
            kind: CallStepKind::Write,
            name: ShortText::from_parts(&["Cat/felix"]),
            began: Instant::ZERO,
            duration: Duration::from_millis(millis),
            error: None,
            link: None,
        }
    }

    fn keep(log: &mut StepLog, trace: u128, group: u64, second: u64) -> bool {
        log.keep(TraceNotice { trace, group }, Instant(second * 1_000_000))
            .is_some()
    }

    #[test]
    fn the_early_steps_of_a_slow_call_outlast_the_steps_of_many_others() {
        let mut log = StepLog::default();
        (1..10_000).for_each(|trace| log.add(&step(trace, 1), |trace| trace == 1));
        assert!(log.steps(2).0.is_empty());
        assert!(keep(&mut log, 1, 7, 0));
        log.add(&step(1, 2), |_| false);
        (10_000..20_000).for_each(|trace| log.add(&step(trace, 1), |_| true));
        assert_eq!(log.steps(1).0.len(), 2);
        assert_eq!(
            (log.recent.len(), log.lasting.len()),
            (RECENT_STEPS, LASTING_STEPS)
        );
    }

    #[test]
    fn a_trace_with_too_many_steps_keeps_the_longest() {
        let mut log = StepLog::default();
        keep(&mut log, 1, 7, 0);
        (0..1_000).for_each(|millis| log.add(&step(1, millis), |_| false));
        let (steps, is_truncated) = log.steps(1);
        assert_eq!((steps.len(), is_truncated), (MAX_STEPS_PER_TRACE, true));
        assert!(
            steps
                .iter()
                .all(|step| step.duration > Duration::from_millis(800))
        );
    }

    #[test]
    fn a_method_that_always_fails_does_not_push_out_a_rare_failure() {
        let mut log = StepLog::default();
        keep(&mut log, 1, 1, 0);
        assert_eq!(
            (2..100)
                .filter(|trace| keep(&mut log, *trace, 2, 0))
                .count(),
            MAX_KEPT_PER_SECOND
        );
        (100_u64..500).for_each(|second| assert!(keep(&mut log, second.into(), 2, second)));
        let kept: Vec<_> = log.kept.iter().map(|kept| kept.notice.trace).collect();
        assert_eq!((kept.len(), kept[0], kept[1]), (MAX_KEPT_TRACES, 1, 469));
        keep(&mut log, 500, 2, 10_000);
        assert_eq!(log.kept.len(), 1, "old traces are forgotten");
    }
}
