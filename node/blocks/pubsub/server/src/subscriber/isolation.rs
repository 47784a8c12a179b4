//! Finds the event that crashes an app, so that innocent events do not use up their attempts.
//!
//! After a crash, each event that was in flight is tried alone. If the app crashes again, that
//! event is the cause. The owners of the shards remember which events are suspects, but only the
//! subscriber's node sees the events of all shards and topics, so it keeps them apart. An isolated
//! event waits for those in flight, and later ones wait for it. Both waits have a limit, so that a
//! handler that hangs does not stop all others.
//!
//! A plain restart may interrupt thousands of events, and none of them is the cause. So isolation
//! has a time budget. Once it is spent, the remaining suspects are delivered together. If the app
//! then crashes, they lose no attempt, and the budget is lifted for a while.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_http::server::{OpenCounter, OpenGuard};
use callboard_types::ShardKey;
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio_util::sync::CancellationToken;

/// How long an isolated event waits for the events in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the other events wait for an isolated one.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The total time of isolated attempts after which no further one begins.
const BUDGET: Duration = Duration::from_secs(10);
/// The budget is full again after this time without an isolated attempt.
const BUDGET_REFILL_DELAY: Duration = Duration::from_secs(60);
/// How long a second crash lifts the budget.
const BUDGET_LIFT_DURATION: Duration = Duration::from_secs(600);
/// How many causes of crashes a gate remembers.
const MAX_CAUSES: usize = 4_096;

/// The role of an event that was in flight during a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashRole {
    /// Another event may be the cause.
    Suspect,
    /// It has broken the connection when tried alone, so each further crash costs it an attempt.
    Cause,
}

/// How long isolated attempts have kept the others waiting.
#[derive(Default)]
struct IsolationBudget {
    spent: Duration,
    last_spent_at: Instant,
    lifted_until: Instant,
}

impl IsolationBudget {
    fn allows(&self, role: CrashRole, now: Instant) -> bool {
        self.spent_by(now) < BUDGET || (role == CrashRole::Suspect && now < self.lifted_until)
    }

    fn spend(&mut self, began: Instant, now: Instant) {
        self.spent = self
            .spent_by(began)
            .saturating_add(now.saturating_since(began));
        self.last_spent_at = now;
    }

    fn spent_by(&self, now: Instant) -> Duration {
        if now.saturating_since(self.last_spent_at) < BUDGET_REFILL_DELAY {
            self.spent
        } else {
            Duration::ZERO
        }
    }
}

/// Admits attempts in FIFO order, and keeps isolated ones apart from all others.
pub struct IsolationGate {
    /// The attempts that have begun since the last isolated one.
    in_flight: RwLock<Arc<OpenCounter>>,
    budget: Mutex<IsolationBudget>,
    /// The shard and the position of the last events that are a [`CrashRole::Cause`].
    causes: Mutex<VecDeque<(ShardKey, u64)>>,
}

impl Default for IsolationGate {
    fn default() -> Self {
        Self {
            in_flight: RwLock::new(OpenCounter::new(usize::MAX)),
            budget: Mutex::default(),
            causes: Mutex::default(),
        }
    }
}

impl IsolationGate {
    /// Waits until no isolated attempt is ahead. The caller holds the result during its own
    /// attempt.
    pub async fn enter(&self) -> Option<OpenGuard> {
        self.in_flight.read().await.try_acquire()
    }

    /// Runs an attempt while no other one runs. `None`: it has not begun, because the budget is
    /// spent or `closed` was cancelled.
    pub async fn run_isolated<T>(
        &self,
        closed: &CancellationToken,
        role: CrashRole,
        attempt: impl Future<Output = T>,
    ) -> Option<T> {
        let mut in_flight = closed.run_until_cancelled(self.in_flight.write()).await?;
        let began = clock::monotonic();
        if !self.budget.lock().allows(role, began) {
            return None;
        }

        let _ = closed
            .run_until_cancelled(tokio::time::timeout(
                DRAIN_TIMEOUT,
                in_flight.wait_for_zero(),
            ))
            .await?;
        // The next isolated attempt does not wait for the same slow handlers again.
        *in_flight = OpenCounter::new(usize::MAX);

        let mut attempt = std::pin::pin!(attempt);
        let in_time = tokio::time::timeout(ISOLATION_TIMEOUT, &mut attempt).await;
        self.budget.lock().spend(began, clock::monotonic());
        drop(in_flight);

        if let Ok(outcome) = in_time {
            return Some(outcome);
        }
        // The attempt is slow: it continues, but no longer holds back the others.
        Some(attempt.await)
    }

    /// Lifts the budget for a while, because the app has crashed again while suspects were
    /// delivered together.
    pub fn lift_budget(&self) {
        self.budget.lock().lifted_until = clock::monotonic().saturating_add(BUDGET_LIFT_DURATION);
    }

    pub fn role(&self, shard: &ShardKey, position: u64) -> CrashRole {
        let is_cause = self
            .causes
            .lock()
            .iter()
            .any(|(cause_shard, cause_position)| {
                *cause_position == position && cause_shard == shard
            });
        if is_cause {
            CrashRole::Cause
        } else {
            CrashRole::Suspect
        }
    }

    pub fn record_cause(&self, shard: &ShardKey, position: u64) {
        let mut causes = self.causes.lock();
        causes.truncate(MAX_CAUSES - 1);
        causes.push_front((shard.clone(), position));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_isolated_attempt_waits_for_earlier_ones_and_later_ones_wait_for_it() {
        let gate = IsolationGate::default();
        let closed = CancellationToken::new();
        let earlier = gate.enter().await;
        let mut isolated = gate
            .run_isolated(&closed, CrashRole::Suspect, async {
                gate.enter().now_or_never().is_none()
            })
            .boxed();
        assert_eq!((&mut isolated).now_or_never(), None);
        drop(earlier);
        assert_eq!(isolated.await, Some(true));
        assert!(gate.enter().now_or_never().is_some());
    }

    #[tokio::test]
    async fn beyond_the_budget_only_a_second_crash_isolates_and_only_suspects() {
        let gate = IsolationGate::default();
        let closed = CancellationToken::new();
        let now = clock::monotonic();
        gate.budget.lock().spend(now, now.saturating_add(BUDGET));
        assert_eq!(
            gate.run_isolated(&closed, CrashRole::Suspect, async {})
                .await,
            None
        );
        gate.lift_budget();
        assert_eq!(
            gate.run_isolated(&closed, CrashRole::Cause, async {}).await,
            None
        );
        assert!(gate.budget.lock().allows(
            CrashRole::Cause,
            now.saturating_add(BUDGET + BUDGET_REFILL_DELAY)
        ));
        assert_eq!(
            gate.run_isolated(&closed, CrashRole::Suspect, async {})
                .await,
            Some(())
        );
    }
}
