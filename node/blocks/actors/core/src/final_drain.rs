//! Which calls a node still serves while it stops without a successor: as the only owner, or as the
//! only host of a type.
//!
//! Such a node needs a moment without a running turn. Under load it gets none unless it holds new
//! calls back. But it must serve the *nested* calls that running turns make, and most SDKs pass no
//! context that would identify them.
//!
//! A turn is older than the turns that it calls, so the oldest running turn is not nested: its
//! method is an *entry point*. The node holds back the calls of entry points, and serves the
//! others. When the turns of one entry point have ended, the next oldest turn reveals the next
//! entry point. So the call graph drains from the top.
//!
//! A method may be an entry point and also be called by turns. Then the oldest turn *stalls*, and
//! the node serves more until that turn has ended: first the other entry points, then all calls. A
//! turn that only takes long looks the same, so the stall timeout grows whenever the node finds
//! that it has let a new turn of an entry point begin.
//!
//! A turn that hangs prolongs the stall until the deadline. So a stall admits no call that would
//! still run at the deadline, to judge by the turns of its method that have ended.
//!
//! A wrong guess costs time, and at worst a turn that is cut off at the deadline. It never lets
//! turns overlap. Methods that call each other in a cycle, under steady load and without a context,
//! never drain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_util::Instant;

use super::deadlock::{LiveCall, LiveCallId, TurnMark};

/// The age below which a turn is expected to end without a nested call.
const SHORT_TURN: Duration = Duration::from_millis(100);
/// The bounds of the first stall timeout. Within them, it is a third of the available time.
const MIN_STALL_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_FIRST_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How many methods have their duration recorded.
const MAX_METHODS: usize = 256;

/// An actor type, and one of its methods.
type ActorMethod = (String, String);

/// A call that has not begun.
#[derive(Debug, Clone, Copy)]
pub struct PendingCall<'a> {
    /// The type of the called actor.
    pub actor_type: &'a str,
    /// The method, as in [`LiveCall::method`].
    pub method: &'a str,
    /// The trace context that came with the call.
    pub cause: Option<TurnMark>,
    /// The reentrancy id that came with the call.
    pub chain: Option<&'a str>,
}

/// Selects the calls that a running turn may need. The default selects none.
#[derive(Debug, Default)]
pub struct NeededCalls {
    /// The contexts of the running turns. A call that has one of them is certainly nested.
    marks: BTreeSet<TurnMark>,
    chains: BTreeSet<String>,
    /// Other calls are selected unless they are for one of these methods. `None` holds all methods
    /// back.
    held_methods: Option<Vec<ActorMethod>>,
}

impl NeededCalls {
    /// Whether the node serves this call.
    pub fn contains(&self, call: PendingCall<'_>) -> bool {
        let names_running_turn = call.cause.is_some_and(|cause| self.marks.contains(&cause))
            || call.chain.is_some_and(|chain| self.chains.contains(chain));
        let is_called = |(actor_type, method): &ActorMethod| {
            actor_type == call.actor_type && method == call.method
        };

        names_running_turn
            || self
                .held_methods
                .as_ref()
                .is_some_and(|held| !held.iter().any(is_called))
    }
}

/// The drain of a node that stops without a successor.
#[derive(Debug)]
pub struct FinalDrain {
    /// The methods whose calls are held back. Each observation adds at most one.
    entry_points: Vec<ActorMethod>,
    oldest: Option<LiveCallId>,
    /// When the drain began, or the oldest turn last ended.
    progressed_at: Instant,
    stall_timeout: Duration,
    /// When the first stall under the present timeout began.
    stalled_at: Option<Instant>,
    /// Until when a stall serves all calls.
    serves_all_until: Instant,
    /// The method and the age of each turn at the last observation.
    observed: BTreeMap<LiveCallId, (ActorMethod, Duration)>,
    /// The longest turn of each method that has ended.
    durations: BTreeMap<ActorMethod, Duration>,
    deadline: Instant,
}

impl FinalDrain {
    /// Begins a drain whose remaining turns are cut off at `deadline`.
    pub fn new(now: Instant, deadline: Instant) -> Self {
        Self {
            entry_points: Vec::new(),
            oldest: None,
            progressed_at: now,
            stall_timeout: (deadline.saturating_since(now) / 3)
                .clamp(MIN_STALL_TIMEOUT, MAX_FIRST_STALL_TIMEOUT),
            stalled_at: None,
            serves_all_until: now,
            observed: BTreeMap::new(),
            durations: BTreeMap::new(),
            deadline,
        }
    }

    /// Takes the turns that run at `now`, and returns the calls to serve until the next
    /// observation.
    ///
    /// If the drain continues without a running turn, it waits for other work, such as a job. That
    /// can stall, too.
    pub fn observe(&mut self, now: Instant, running: &[LiveCall]) -> NeededCalls {
        let oldest = running.iter().min_by_key(|turn| (turn.since, turn.id));
        self.track_oldest(now, oldest);
        self.record_durations(running);

        NeededCalls {
            marks: running.iter().filter_map(|turn| turn.mark).collect(),
            chains: running
                .iter()
                .filter_map(|turn| turn.chain.clone())
                .collect(),
            held_methods: self.held_methods(now, oldest),
        }
    }

    /// Returns the methods to hold back, or `None` to hold back all of them.
    fn held_methods(
        &mut self,
        now: Instant,
        oldest: Option<&LiveCall>,
    ) -> Option<Vec<ActorMethod>> {
        let waited = now.saturating_since(self.progressed_at);
        if waited >= self.stall_timeout / 2 {
            self.stalled_at.get_or_insert(now);
            self.entry_points = self.too_long_methods(now);
        }
        if waited >= self.stall_timeout {
            // All calls are served for a while after the oldest turn has ended, so that the backlog
            // which was just released can make its nested calls, too.
            self.serves_all_until = now.saturating_add(MIN_STALL_TIMEOUT);
        }
        if now < self.serves_all_until {
            return Some(self.too_long_methods(now));
        }

        let entry_point = oldest
            .filter(|turn| turn.age() >= SHORT_TURN)
            .map(actor_method)?;
        if !self.entry_points.contains(&entry_point) {
            self.entry_points.push(entry_point);
        }
        Some(self.entry_points.clone())
    }

    /// Returns the methods whose next turn might not end before the deadline: their longest turn so
    /// far, plus a quarter as a margin, does not fit in the time left.
    fn too_long_methods(&self, now: Instant) -> Vec<ActorMethod> {
        let time_left = self.deadline.saturating_since(now);
        let too_long = self
            .durations
            .iter()
            .filter(|(_, duration)| **duration + **duration / 4 >= time_left);
        too_long.map(|(method, _)| method.clone()).collect()
    }

    fn record_durations(&mut self, running: &[LiveCall]) {
        let observed = running
            .iter()
            .map(|turn| (turn.id, (actor_method(turn), turn.age())))
            .collect();
        let mut ended = std::mem::replace(&mut self.observed, observed);
        ended.retain(|id, _| !self.observed.contains_key(id));

        for (method, age) in ended.into_values() {
            if self.durations.len() < MAX_METHODS {
                let longest = self.durations.entry(method).or_default();
                *longest = age.max(*longest);
            }
        }
    }

    /// Records progress when the oldest turn changes, and triples the stall timeout if that turn
    /// began during a stall.
    fn track_oldest(&mut self, now: Instant, oldest: Option<&LiveCall>) {
        let previous = std::mem::replace(&mut self.oldest, oldest.map(|turn| turn.id));
        if previous.is_some() && previous != self.oldest {
            self.progressed_at = now;
        }

        // The turn is younger than the stall, and old enough to count as an entry point.
        if let Some(turn) = oldest
            && let Some(stalled_at) = self.stalled_at
            && (SHORT_TURN..now.saturating_since(stalled_at)).contains(&turn.age())
        {
            self.stall_timeout = self.stall_timeout.saturating_mul(3);
            self.stalled_at = None;
        }
    }
}

fn actor_method(turn: &LiveCall) -> ActorMethod {
    (turn.actor_type.clone(), turn.method.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK_MS: u64 = 10;
    /// The load runs for this long before the node stops.
    const STOP_MS: u64 = 20_000;

    /// A method that works for some milliseconds, and then calls the rest of the list.
    type CallPath = &'static [(&'static str, u64)];

    /// A call from outside, and the turns that it has begun so far.
    struct Request {
        path: CallPath,
        turns: Vec<LiveCall>,
        works_until: u64,
    }

    /// Sends each path at its interval, and returns after how many milliseconds of the stop no turn
    /// runs.
    fn drained_after(load: &[(CallPath, u64)], grace_ms: u64, passes_context: bool) -> Option<u64> {
        let mut drain = FinalDrain::new(
            Instant(STOP_MS * 1_000),
            Instant((STOP_MS + grace_ms) * 1_000),
        );
        let mut requests: Vec<Request> = Vec::new();
        let mut serial = 0;

        for now in (0..STOP_MS + grace_ms).step_by(TICK_MS as usize) {
            let due = load
                .iter()
                .filter(|(_, interval)| (now + TICK_MS).is_multiple_of(*interval));
            requests.extend(due.map(|(path, _)| Request {
                path,
                turns: Vec::new(),
                works_until: now,
            }));
            requests.retain(|request| {
                request.turns.len() < request.path.len() || now < request.works_until
            });

            let turns = requests.iter().flat_map(|request| &request.turns);
            let running: Vec<_> = turns
                .map(|turn| LiveCall {
                    age_ms: now - turn.since as u64,
                    ..turn.clone()
                })
                .collect();
            if now >= STOP_MS && running.is_empty() {
                return Some(now - STOP_MS);
            }
            let needed = (now >= STOP_MS).then(|| drain.observe(Instant(now * 1_000), &running));

            for request in requests
                .iter_mut()
                .filter(|request| request.works_until <= now)
            {
                let (method, work_ms) = request.path[request.turns.len()];
                let cause = request
                    .turns
                    .last()
                    .and_then(|turn| turn.mark)
                    .filter(|_| passes_context);
                let call = PendingCall {
                    actor_type: "",
                    method,
                    cause,
                    chain: None,
                };
                if needed.as_ref().is_none_or(|needed| needed.contains(call)) {
                    serial += 1;
                    request.works_until = now + work_ms;
                    request.turns.push(LiveCall {
                        id: LiveCallId {
                            serial,
                            ..LiveCallId::default()
                        },
                        method: method.to_owned(),
                        since: now as i64,
                        mark: Some(TurnMark {
                            trace: serial.into(),
                            mark: 1,
                        }),
                        ..LiveCall::default()
                    });
                }
            }
        }
        None
    }

    #[test]
    fn steady_load_without_a_context_drains_within_the_default_grace() {
        const ORDER: CallPath = &[("order", 300), ("pay", 20)];
        let loads: [&[(CallPath, u64)]; 8] = [
            &[(&[("pay", 30)], 10)],
            &[(ORDER, 50), (&[("pay", 20)], 10)],
            &[(ORDER, 50), (&[("refund", 400), ("pay", 20)], 70)],
            &[(&[("cart", 200), ("order", 200), ("pay", 200)], 50)],
            &[(&[("order", 3_000), ("pay", 20)], 500)],
            &[(&[("order", 3_000)], 1_900)],
            &[
                (&[("report", 4_200)], STOP_MS),
                (&[("order", 1_000), ("pay", 20)], 3_000),
                (&[("buy", 900), ("pay", 20)], 200),
            ],
            // The oldest turn is a payment, although orders need payments, too.
            &[(&[("order", 50), ("pay", 300)], 400), (&[("pay", 300)], 20)],
        ];
        for load in loads {
            assert!(drained_after(load, 4_500, false).is_some(), "{load:?}");
        }
    }

    #[test]
    fn long_turns_that_overlap_without_a_pause_drain_although_they_look_stalled() {
        for interval in [1_000, 2_500, 4_000, 5_000] {
            let load: [(CallPath, u64); 2] = [
                (&[("order", 8_000), ("pay", 20)], interval),
                (&[("pay", 20)], 100),
            ];
            assert!(drained_after(&load, 27_000, false).is_some(), "{interval}");
        }
    }

    #[test]
    fn a_method_that_calls_itself_is_served_after_a_stall_or_at_once_with_a_context() {
        const RECURSION: CallPath = &[("walk", 200), ("walk", 200), ("walk", 200)];
        assert_eq!(
            drained_after(&[(RECURSION, STOP_MS)], 4_500, false),
            Some(1_900)
        );
        assert_eq!(drained_after(&[(RECURSION, 50)], 4_500, true), Some(590));
    }
}
