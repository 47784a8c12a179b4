//! A circuit breaker: stops calling a target that keeps failing.
//!
//! A closed breaker lets every call pass and counts failures. When the counts meet the condition
//! ([`TripCondition`]), it opens and refuses every call at once, which gives the other side time to
//! recover. After a timeout it is half-open: a few calls may try. The first failure among them
//! opens it again; when all have succeeded, it closes.
//!
//! A call that was in flight when the state changed does not count in the next state: each state
//! has a generation, every call carries the generation in which it was admitted, and results from
//! an earlier generation are ignored. A call whose caller has disconnected is neither a success nor
//! a failure. If it was a trial call, another one may take its slot.
//!
//! The pattern is from Michael Nygard, *Release It!* (2007), "Circuit Breaker". The counts and the
//! generations follow `sony/gobreaker`, which Dapr uses.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use callboard_util::Instant;

/// The settings of a circuit breaker, from its policy.
#[derive(Debug, Clone, PartialEq)]
pub struct BreakerSettings {
    /// The number of trial calls that a half-open breaker admits, all of which must succeed before
    /// it closes. At least one.
    pub trial_calls: u32,
    /// How often the counts are reset. Zero means never.
    pub reset_interval: Duration,
    /// How long the breaker stays open.
    pub open_duration: Duration,
    /// The condition that opens a closed breaker. It is checked after each failure.
    pub trip: TripCondition,
}

impl Default for BreakerSettings {
    fn default() -> Self {
        Self {
            trial_calls: 1,
            reset_interval: Duration::ZERO,
            open_duration: Duration::from_secs(60),
            trip: TripCondition::default(),
        }
    }
}

/// A condition on the counts of a breaker. Two are equal if their texts are.
#[derive(Clone)]
pub struct TripCondition {
    text: Arc<str>,
    predicate: Arc<dyn Fn(&BreakerCounts) -> bool + Send + Sync>,
}

impl TripCondition {
    /// Creates a condition from the CEL expression `text` and a `predicate` that evaluates it from
    /// the counts alone.
    pub fn new(
        text: &str,
        predicate: impl Fn(&BreakerCounts) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            text: text.into(),
            predicate: Arc::new(predicate),
        }
    }

    /// Creates the condition `consecutiveFailures >= count`.
    pub fn consecutive_failures(count: u32) -> Self {
        Self::new(&format!("consecutiveFailures >= {count}"), move |counts| {
            counts.consecutive_failures >= count
        })
    }

    /// Whether the breaker opens.
    pub fn holds(&self, counts: &BreakerCounts) -> bool {
        (self.predicate)(counts)
    }
}

impl Default for TripCondition {
    fn default() -> Self {
        Self::new("consecutiveFailures > 5", |counts| {
            counts.consecutive_failures > 5
        })
    }
}

impl PartialEq for TripCondition {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl fmt::Debug for TripCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The call counts of a breaker's current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BreakerCounts {
    /// Admitted calls, including those in flight but not those that were abandoned.
    pub requests: u32,
    /// Calls that ended with [`CallEnd::Succeeded`].
    pub total_successes: u32,
    /// Calls that ended with [`CallEnd::Failed`].
    pub total_failures: u32,
    /// Successes since the last failure.
    pub consecutive_successes: u32,
    /// Failures since the last success.
    pub consecutive_failures: u32,
}

/// The state of a breaker, ordered from the best state to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BreakerState {
    /// All calls pass.
    Closed,
    /// [`BreakerSettings::trial_calls`] calls pass, as a trial.
    HalfOpen,
    /// No call passes until the open duration has elapsed.
    Open,
}

impl BreakerState {
    /// All states in order, so that `state as usize` is an index.
    pub const ALL: [BreakerState; 3] = [
        BreakerState::Closed,
        BreakerState::HalfOpen,
        BreakerState::Open,
    ];

    /// The name in metrics and logs, as Dapr writes it.
    pub const fn as_str(self) -> &'static str {
        match self {
            BreakerState::Closed => "closed",
            BreakerState::HalfOpen => "half-open",
            BreakerState::Open => "open",
        }
    }
}

/// Why a call is refused. The texts are Dapr's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BreakerRefusal {
    /// The breaker is still open.
    #[error("circuit breaker is open")]
    Open,
    /// The breaker is half-open and has admitted all its trial calls.
    #[error("too many requests")]
    HalfOpen,
}

/// How a call has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallEnd {
    /// The response was good.
    Succeeded,
    /// There was no response, or one that counts as a failure.
    Failed,
    /// The call says nothing about the callee's health, for example because its caller
    /// disconnected.
    Abandoned,
}

/// Permission for one call, to be given back when the call has ended. It holds the generation in
/// which the call was admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BreakerPass(u64);

/// The state of one breaker. It does not hold its settings, because many breakers share them.
#[derive(Debug, Clone)]
pub struct CircuitBreaker {
    state: BreakerState,
    /// A counter that rises with each change of state, and when the counts are reset.
    generation: u64,
    counts: BreakerCounts,
    /// When an open breaker becomes half-open, or a closed one resets its counts.
    expires_at: Option<Instant>,
}

impl CircuitBreaker {
    /// Creates a closed breaker.
    pub fn new(settings: &BreakerSettings, now: Instant) -> Self {
        let mut breaker = Self {
            state: BreakerState::Closed,
            generation: 0,
            counts: BreakerCounts::default(),
            expires_at: None,
        };
        breaker.enter(BreakerState::Closed, settings, now);
        breaker
    }

    /// Returns the state as of the last update, without checking whether it has expired.
    pub fn last_state(&self) -> BreakerState {
        self.state
    }

    /// Returns the state at `now`, first ending an open period or a counting interval that has
    /// expired.
    pub fn state(&mut self, settings: &BreakerSettings, now: Instant) -> BreakerState {
        debug_assert!(
            self.state != BreakerState::Open || self.expires_at.is_some(),
            "a breaker is open only for a limited time"
        );
        debug_assert!(
            self.state != BreakerState::HalfOpen || self.counts.total_failures == 0,
            "the first failed trial opens the breaker"
        );

        if self.expires_at.is_some_and(|until| now >= until) {
            let next = if self.state == BreakerState::Open {
                BreakerState::HalfOpen
            } else {
                self.state
            };
            self.enter(next, settings, now);
        }
        self.state
    }

    /// Admits a call if the breaker's state allows it.
    ///
    /// # Errors
    ///
    /// The breaker is open, or it is half-open and has admitted all its trials.
    pub fn admit(
        &mut self,
        settings: &BreakerSettings,
        now: Instant,
    ) -> Result<BreakerPass, BreakerRefusal> {
        match self.state(settings, now) {
            BreakerState::Open => return Err(BreakerRefusal::Open),
            BreakerState::HalfOpen if self.counts.requests >= settings.trial_calls.max(1) => {
                return Err(BreakerRefusal::HalfOpen);
            }
            BreakerState::HalfOpen | BreakerState::Closed => {}
        }

        self.counts.requests = self.counts.requests.saturating_add(1);
        Ok(BreakerPass(self.generation))
    }

    /// Counts the end of a call.
    pub fn record_result(
        &mut self,
        settings: &BreakerSettings,
        pass: BreakerPass,
        end: CallEnd,
        now: Instant,
    ) {
        let state = self.state(settings, now);
        let BreakerPass(generation) = pass;
        if generation != self.generation {
            return;
        }

        let counts = &mut self.counts;
        match end {
            CallEnd::Abandoned => counts.requests = counts.requests.saturating_sub(1),
            CallEnd::Succeeded => {
                counts.total_successes = counts.total_successes.saturating_add(1);
                counts.consecutive_successes = counts.consecutive_successes.saturating_add(1);
                counts.consecutive_failures = 0;
                if state == BreakerState::HalfOpen
                    && counts.consecutive_successes >= settings.trial_calls.max(1)
                {
                    self.enter(BreakerState::Closed, settings, now);
                }
            }
            CallEnd::Failed => {
                counts.total_failures = counts.total_failures.saturating_add(1);
                counts.consecutive_failures = counts.consecutive_failures.saturating_add(1);
                counts.consecutive_successes = 0;
                if state == BreakerState::HalfOpen || settings.trip.holds(counts) {
                    self.enter(BreakerState::Open, settings, now);
                }
            }
        }
    }

    fn enter(&mut self, state: BreakerState, settings: &BreakerSettings, now: Instant) {
        self.state = state;
        self.generation += 1;
        self.counts = BreakerCounts::default();
        let lifetime = match state {
            BreakerState::Closed => {
                Some(settings.reset_interval).filter(|interval| !interval.is_zero())
            }
            BreakerState::Open => Some(settings.open_duration),
            BreakerState::HalfOpen => None,
        };
        self.expires_at = lifetime.map(|span| now.saturating_add(span));
    }
}

#[cfg(test)]
mod tests;
