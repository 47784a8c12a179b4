//! Logs slow turns and long waits, and breaks deadlocks.
//!
//! Each owner checks its own calls once a second. It queries the other nodes only while one of its
//! calls is stuck behind a turn. All nodes choose the same *victim* of a cycle, the call that has
//! to fail, and only the owner of the victim logs the cycle and fails the call. The rules are in
//! `node/blocks/actors/core/src/deadlock.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{Problem, ProblemKind};
use callboard_base::tasks::Tasks;
use callboard_config::NodeLimits;
use callboard_network::queries::NodeQueryClient;
use callboard_types::{NodeId, PartitionId};
use callboard_util::Instant;

use crate::live_calls::CallSurvey;
use crate::owner::SlowCalls;
use crate::partition_owners::PartitionOwners;
use crate::problems::{DEADLOCK, DEADLOCK_SUSPECTED, TURN_STUCK};
use crate::protocol::TURN_WAIT;

/// The bounds of the interval between two checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The age at or above which a call is included in the search for cycles.
const STUCK_AFTER: Duration = Duration::from_millis(500);
/// The delay after a *survey* (a query of all nodes for their calls), per call in it, up to
/// `MAX_COOLDOWN`. Under overload many calls are stuck, and the surveys of all owners would add to
/// the load.
const COOLDOWN_PER_CALL: Duration = Duration::from_millis(1);
const MAX_COOLDOWN: Duration = Duration::from_secs(5);
/// The maximum number of cycles that one check logs, and of slow calls in [`LOG_WINDOW`].
const MAX_LOG_LINES: usize = 16;
const LOG_WINDOW: Duration = Duration::from_secs(30);

/// The slow calls of the current [`LOG_WINDOW`].
#[derive(Default)]
struct SlowCallLog {
    began: Instant,
    lines: usize,
    omitted: usize,
}

/// The task that watches the calls in this node's partitions.
pub(crate) struct DeadlockWatch {
    pub node: NodeId,
    pub owners: PartitionOwners,
    pub queries: NodeQueryClient,
    pub limits: Arc<NodeLimits>,
    pub tasks: Tasks,
}

impl DeadlockWatch {
    /// Runs until the node's tasks stop.
    pub async fn run(self) {
        let mut log = SlowCallLog::default();
        loop {
            let check = async {
                self.report_stuck_turns();
                let cycle_in = self.break_cycles().await;
                let slow_in = self.log_slow_calls(&mut log);

                // Sleep no longer than the shortest limit, so that a call which begins now is seen
                // before it reaches that limit. A limit of zero is turned off.
                let limits = [self.limits.slow_call, self.limits.deadlock]
                    .into_iter()
                    .filter(|time| !time.is_zero());
                let interval = limits
                    .chain(cycle_in)
                    .chain(slow_in)
                    .fold(MAX_CHECK_INTERVAL, Duration::min);
                tokio::time::sleep(interval.max(MIN_CHECK_INTERVAL)).await;
            };

            tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                () = check => {}
            }
        }
    }

    /// Reports a problem for each type with a turn that has run for longer than a call may wait for
    /// its turn.
    fn report_stuck_turns(&self) {
        let owned = self.owners.serving();
        let turns = owned
            .iter()
            .flat_map(|state| state.scheduler.calls.stuck_turns(TURN_WAIT));
        let by_type: BTreeMap<_, _> = turns
            .map(|turn| (format!("{}/{}", turn.namespace, turn.actor_type), turn))
            .collect();

        let problems = by_type.into_iter().map(|(subject, turn)| {
            let summary = format!(
                "the turn {turn} has run for more than {TURN_WAIT:?}, so calls of \
                 its actor time out"
            );
            let advice = "`callboard calls` shows such turns and their apps. If a handler hangs, \
                          restart its app";
            Problem::new(TURN_STUCK, summary, advice).with_subject(subject)
        });
        self.tasks.problems().set(TURN_STUCK, problems);
    }

    /// Logs the slow calls, and returns the time until the next call becomes slow.
    fn log_slow_calls(&self, log: &mut SlowCallLog) -> Option<Duration> {
        let after = self.limits.slow_call;
        if after.is_zero() {
            return None;
        }

        let now = clock::monotonic();
        if now.saturating_since(log.began) >= LOG_WINDOW {
            let more = log.omitted;
            if more > 0 {
                tracing::warn!(
                    "{more} more calls have run or waited for {after:?}: `callboard calls` lists them"
                );
            }
            *log = SlowCallLog {
                began: now,
                ..SlowCallLog::default()
            };
        }

        let mut slow = SlowCalls::default();
        for state in self.owners.serving() {
            state
                .scheduler
                .calls
                .find_slow(after, MAX_LOG_LINES - log.lines, &mut slow);
        }

        for line in &slow.lines {
            tracing::warn!("{line}");
        }
        log.lines += slow.lines.len();
        log.omitted += slow.omitted;
        slow.next_in
    }

    /// Reports or breaks the cycles whose victim is on this node. Returns the time until the next
    /// victim may be failed.
    async fn break_cycles(&self) -> Option<Duration> {
        let after = self.limits.deadlock;
        let min_age = if after.is_zero() {
            STUCK_AFTER
        } else {
            STUCK_AFTER.min(after)
        };
        if !self.has_stuck_call(min_age) {
            self.report_cycles(&[]);
            return None;
        }

        let survey = CallSurvey::take(&self.queries, min_age).await;
        let mut next_in: Option<Duration> = None;
        let mut logged_lines = 0;
        let mut problems = Vec::new();
        for cycle in survey
            .cycles
            .iter()
            .filter(|cycle| survey.calls[cycle.victim].id.owner == self.node.0)
        {
            let victim = &survey.calls[cycle.victim];
            let text = cycle.describe(&survey.calls);
            let owner = self.owners.get(PartitionId(victim.id.partition));
            let Some(state) = owner.and_then(|owner| owner.serving_state().ok()) else {
                continue;
            };

            let line = match cycle.breaks_in(after, survey.duration) {
                Some(remaining) if remaining.is_zero() => {
                    state.scheduler.calls.refuse(victim, &text);
                    continue;
                }
                Some(remaining) => {
                    next_in = Some(next_in.map_or(remaining, |next| next.min(remaining)));
                    let limit = cycle.age_limit(after).unwrap_or(after);
                    let verb = if cycle.is_certain {
                        "wait"
                    } else {
                        "seem to wait"
                    };
                    format!(
                        "These calls {verb} for each other: {text}. If that lasts for {limit:?}, \
                         the last one fails"
                    )
                }
                None if cycle.is_certain => format!("These calls wait for each other: {text}"),
                None => format!(
                    "This is a suspected deadlock: {text}. The calls do not prove it, so none is \
                     failed"
                ),
            };

            let kind = if cycle.is_certain {
                DEADLOCK
            } else {
                DEADLOCK_SUSPECTED
            };
            problems.push(cycle_problem(kind, text));
            if logged_lines < MAX_LOG_LINES && state.scheduler.calls.record_cycle(victim, &line) {
                logged_lines += 1;
                tracing::warn!("{line}");
            }
        }
        self.report_cycles(&problems);

        let surveyed = u32::try_from(survey.calls.len()).unwrap_or(u32::MAX);
        let cooldown = COOLDOWN_PER_CALL.saturating_mul(surveyed).min(MAX_COOLDOWN);
        tokio::time::sleep(cooldown).await;
        next_in.map(|remaining| remaining.saturating_sub(cooldown))
    }

    fn has_stuck_call(&self, min_age: Duration) -> bool {
        self.owners
            .serving()
            .iter()
            .any(|state| state.scheduler.calls.has_stuck_call(min_age))
    }

    fn report_cycles(&self, cycles: &[Problem]) {
        for kind in [DEADLOCK, DEADLOCK_SUSPECTED] {
            self.tasks.problems().set(
                kind,
                cycles.iter().filter(|cycle| cycle.kind == kind).cloned(),
            );
        }
    }
}

fn cycle_problem(kind: ProblemKind, cycle: String) -> Problem {
    let verb = if kind == DEADLOCK {
        "wait"
    } else {
        "seem to wait"
    };
    let advice = "change the order of the calls, or make the type reentrant. `callboard calls` \
                  shows the deadlock";
    Problem::new(
        kind,
        format!("these calls {verb} for each other: {cycle}"),
        advice,
    )
    .with_subject(cycle)
}
