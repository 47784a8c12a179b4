//! Finds the activity that crashes its worker, by running each suspect alone.
//!
//! An activity is *lost* if its worker ends within [`ISOLATION_TIME`] after it got it. That hits
//! innocent activities, too. So one that has been lost repeatedly begins only when no other one has
//! begun for that time, and no other one begins for that time after it. A further loss is then its
//! own fault, and at [`MAX_LOSSES`] its instance stalls.

use std::time::Duration;

use callboard_util::Instant;

/// How long an isolated activity has its worker to itself, unless it finishes earlier.
pub const ISOLATION_TIME: Duration = Duration::from_secs(30);
/// After this many losses, an activity is isolated if the worker has not spent
/// [`ISOLATION_TIME`] on isolation yet. A quick rollout may make a thousand long activities
/// suspects, and they must not restart one by one.
const LOSSES_OF_SUSPECT: u32 = 2;
/// After this many losses, an activity is isolated whatever that costs.
const LOSSES_OF_PRIME_SUSPECT: u32 = 3;
/// The number of losses at which an activity stalls its instance.
pub const MAX_LOSSES: u32 = 5;
/// How long a suspect that waits keeps other activities from beginning. It outlasts one attempt of
/// the suspect's owner.
const RESERVATION_TIME: Duration = Duration::from_millis(1_500);

/// Keeps suspects apart from the other activities of one worker.
#[derive(Debug, Default)]
pub(super) struct SuspectGate {
    /// The sequence number of the isolated activity, and the end of its time.
    isolated: Option<(u64, Instant)>,
    reserved_until: Instant,
    /// The total time of all isolations.
    spent: Duration,
}

impl SuspectGate {
    /// Whether an activity with this many losses may begin. `latest_begin` is when the latest of
    /// the worker's running activities began.
    pub fn admits(&self, losses: u32, latest_begin: Option<Instant>, now: Instant) -> bool {
        if self.isolates(losses) {
            latest_begin.is_none_or(|begun| now.saturating_since(begun) >= ISOLATION_TIME)
        } else {
            now >= self.reserved_until && self.isolated.is_none_or(|(_, end)| now >= end)
        }
    }

    /// Holds other activities back, if the one that waits with this many losses is a suspect.
    pub fn reserve(&mut self, losses: u32, now: Instant) {
        if self.isolates(losses) {
            self.reserved_until = now.saturating_add(RESERVATION_TIME);
        }
    }

    pub fn begin(&mut self, sequence: u64, losses: u32, now: Instant) {
        if self.isolates(losses) {
            self.isolated = Some((sequence, now.saturating_add(ISOLATION_TIME)));
            self.spent += ISOLATION_TIME;
        }
    }

    pub fn finish(&mut self, sequence: u64, now: Instant) {
        if let Some((_, end)) = self.isolated.take_if(|(isolated, _)| *isolated == sequence) {
            self.spent = self.spent.saturating_sub(end.saturating_since(now));
        }
    }

    fn isolates(&self, losses: u32) -> bool {
        losses >= LOSSES_OF_PRIME_SUSPECT
            || (losses >= LOSSES_OF_SUSPECT && self.spent < ISOLATION_TIME)
    }
}
