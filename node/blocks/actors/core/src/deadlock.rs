//! Finds calls that wait for each other, and chooses the one that fails.
//!
//! The input is what all owners have reported: their running turns and their waiting calls. These
//! form a wait-for graph (Knapp, "Deadlock Detection in Distributed Databases", 1987). A waiting
//! call waits for the turn of its actor. A turn waits for the calls that it has caused, unless
//! their callers have left.
//!
//! **Certain causes.** Only a context that the node has made for one turn, and has given only to
//! that turn's app, is a proof: the mark in the turn's span, or a reentrancy id that began with the
//! turn. An id that came with a call is not proof, and neither is a common trace: a client may send
//! them with many calls, and a turn may send two calls at once.
//!
//! **Suspected causes.** Most SDKs pass no context on. Then the node guesses that a call comes from
//! the latest turn that ran in the calling app when the call arrived. A cycle with such a guess is
//! only reported, unless all its turns are deactivations. The host soon gives those up, and the
//! calls behind them would then fail anyway.
//!
//! **No phantom cycles.** The owners report at different moments. But a call never returns to an
//! earlier state, and reports how long it has been in its present one. So all calls of a cycle were
//! in their states together for the age of the youngest one, less the time that it took to collect
//! the reports.
//!
//! **One victim.** Waiting calls enter the graph in the order of their ids. A call that would close
//! a cycle is its victim and stays out. So each cycle has one victim, and all nodes that see the
//! same calls choose the same one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The minimum age of a call before the node guesses its cause.
pub const SUSPECT_AFTER: Duration = Duration::from_secs(3);
/// The [`LiveCall::method`] of a deactivation.
pub const DEACTIVATION: &str = "(deactivate)";
/// How much longer than a certain cycle a suspected one of deactivations must last.
const SUSPECTED_AGE_FACTOR: u32 = 4;
/// How many turns, and how many waiting calls, take part in the guessing.
const MAX_GUESSED_CALLS: usize = 512;
/// How far the wall clocks of two owners may differ without spoiling a guess, in microseconds.
const CLOCK_SLACK_MICROS: i64 = 50_000;
/// How many edges one search for cycles follows. Cycles beyond that are found when the earlier ones
/// are gone.
const MAX_SEARCH_STEPS: usize = 2_000_000;
/// How many calls the text of a cycle names.
const MAX_DISPLAYED_CALLS: usize = 12;
/// How many characters of a type, an id or a method a text shows.
const MAX_NAME_CHARS: usize = 80;

/// Identifies one call at one owner. Ids sort in order of arrival.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LiveCallId {
    /// The arrival time, in microseconds of the owner's wall clock.
    pub arrived: i64,
    /// The node that has the mailbox.
    pub owner: u64,
    /// The partition of the actor.
    pub partition: u32,
    /// The epoch of the owner.
    pub epoch: u64,
    /// Unique within partition and epoch.
    pub serial: u64,
}

/// The part of a trace context that names a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TurnMark {
    /// The id of the trace.
    pub trace: u128,
    /// Random for each turn. All spans that nodes make below the turn have it, up to the next turn.
    pub mark: u32,
}

/// A turn that runs, or a call that waits for its turn.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LiveCall {
    /// The id of the call, which stays the same from its arrival to the end of its turn.
    pub id: LiveCallId,
    /// The namespace of the actor.
    pub namespace: String,
    /// The type of the actor.
    pub actor_type: String,
    /// The id of the actor.
    pub actor_id: String,
    /// The method that is invoked.
    pub method: String,
    /// Whether it still waits for its turn.
    pub waits: bool,
    /// How long it has waited, or how long it has run, in milliseconds.
    pub age_ms: u64,
    /// When it began to wait or to run, in microseconds of the owner's wall clock.
    pub since: i64,
    /// The node whose app runs the turn.
    pub host: Option<u64>,
    /// The id of the app that runs the turn.
    pub host_app: Option<String>,
    /// The app id of the node where the call came in. `None`: the runtime has started it.
    pub caller: Option<String>,
    /// The turn mark that arrived with the call.
    pub cause: Option<TurnMark>,
    /// The turn mark that was sent to the app with this turn.
    pub mark: Option<TurnMark>,
    /// The reentrancy id of the call. Nested calls that share one form a *chain*.
    pub chain: Option<String>,
    /// Whether the owner created the reentrancy id for this turn.
    pub begins_chain: bool,
    /// Whether the caller has stopped waiting for the turn.
    pub is_abandoned: bool,
}

impl LiveCall {
    /// Returns the identity of the call's mailbox, which a waiting call shares with the turn that
    /// it waits for: owner, epoch, namespace, actor type and actor id.
    pub fn mailbox(&self) -> (u64, u64, &str, &str, &str) {
        (
            self.id.owner,
            self.id.epoch,
            &self.namespace,
            &self.actor_type,
            &self.actor_id,
        )
    }

    /// How long it has waited, or how long it has run.
    pub const fn age(&self) -> Duration {
        Duration::from_millis(self.age_ms)
    }
}

impl fmt::Display for LiveCall {
    /// Formats the call as `Account/a.transfer`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            actor_type,
            actor_id,
            method,
            ..
        } = self;
        write!(
            f,
            "{actor_type:.most$}/{actor_id:.most$}.{method:.most$}",
            most = MAX_NAME_CHARS
        )
    }
}

/// Calls that wait for each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitCycle {
    /// Whether no part of it is a guess.
    pub is_certain: bool,
    /// Whether each of its turns is a deactivation.
    pub is_of_deactivations: bool,
    /// Positions in the list of calls. Each waits for the next one. The last one is the victim.
    pub members: Vec<usize>,
    /// The waiting call that has closed the cycle.
    pub victim: usize,
    /// The age of the youngest member.
    pub age: Duration,
}

impl WaitCycle {
    /// Returns the time until the victim may be failed: zero if it may be now, `None` if never.
    ///
    /// A cycle must have lasted for `min_age`, because a turn may have sent its call without
    /// waiting for it. A `min_age` of zero turns breaking off. `survey_time` is how long the owners
    /// took to report.
    pub fn breaks_in(&self, min_age: Duration, survey_time: Duration) -> Option<Duration> {
        let limit = self.age_limit(min_age).filter(|limit| !limit.is_zero())?;
        Some(limit.saturating_add(survey_time).saturating_sub(self.age))
    }

    /// Returns the age at which the cycle is broken, if that of a certain one is `min_age`.
    pub fn age_limit(&self, min_age: Duration) -> Option<Duration> {
        if self.is_certain {
            return Some(min_age);
        }
        self.is_of_deactivations
            .then(|| min_age.saturating_mul(SUSPECTED_AGE_FACTOR))
    }

    /// Formats the cycle as `Account/a.transfer -> Account/b.deposit -> Account/a.balance`.
    ///
    /// `calls` is the list in which it was found.
    pub fn describe(&self, calls: &[LiveCall]) -> String {
        let name = |member: &usize| calls[*member].to_string();
        let mut names: Vec<String> = self
            .members
            .iter()
            .take(MAX_DISPLAYED_CALLS)
            .map(name)
            .collect();
        if self.members.len() > MAX_DISPLAYED_CALLS {
            names[MAX_DISPLAYED_CALLS - 1] =
                format!("({} more)", self.members.len() - MAX_DISPLAYED_CALLS);
            names.push(name(&self.victim));
        }
        names.join(" -> ")
    }
}

/// Finds the cycles among these calls: first the certain ones, then the suspected ones.
pub fn find_cycles(calls: &[LiveCall]) -> Vec<WaitCycle> {
    let mut graph = WaitGraph::new(calls);
    let mut cycles = graph.close_cycles(&BTreeSet::new());
    let explained: BTreeSet<usize> = cycles
        .iter()
        .flat_map(|cycle| cycle.members.iter().copied())
        .collect();

    graph.guess_causes(&explained);
    let suspected = graph
        .close_cycles(&explained)
        .into_iter()
        .filter(|cycle| cycle.age >= SUSPECT_AFTER);
    cycles.extend(suspected.map(|cycle| WaitCycle {
        is_certain: false,
        ..cycle
    }));

    cycles
}

/// Which call waits for which. All numbers are positions in `calls`.
struct WaitGraph<'a> {
    calls: &'a [LiveCall],
    /// The turns that each call waits for, or the calls that each turn has caused.
    awaited: Vec<Vec<usize>>,
    /// Whether any turn waits for the call.
    is_awaited: Vec<bool>,
    /// The turn that has sent the call itself, by its mark or by a guess.
    sender: Vec<Option<usize>>,
}

impl<'a> WaitGraph<'a> {
    /// Builds the graph of the certain edges.
    fn new(calls: &'a [LiveCall]) -> Self {
        let mut turns_by_mailbox = BTreeMap::<_, Vec<usize>>::new();
        let mut turns_by_mark = BTreeMap::<TurnMark, Vec<usize>>::new();
        let mut chain_roots = BTreeMap::<&str, Vec<usize>>::new();
        // If a caller inside a chain has left, the first turn might no longer wait for the later
        // calls, so that chain proves nothing.
        let mut broken_chains = BTreeSet::<&str>::new();
        for (index, turn) in calls.iter().enumerate().filter(|(_, call)| !call.waits) {
            turns_by_mailbox
                .entry(turn.mailbox())
                .or_default()
                .push(index);
            if let Some(mark) = turn.mark {
                turns_by_mark.entry(mark).or_default().push(index);
            }
            match turn.chain.as_deref() {
                Some(chain) if turn.begins_chain => {
                    chain_roots.entry(chain).or_default().push(index)
                }
                Some(chain) if turn.is_abandoned => broken_chains.extend([chain]),
                Some(_) | None => {}
            }
        }

        let count = calls.len();
        let mut graph = Self {
            calls,
            awaited: vec![Vec::new(); count],
            is_awaited: vec![false; count],
            sender: vec![None; count],
        };

        for (index, call) in calls.iter().enumerate() {
            if call.waits {
                graph.awaited[index] = turns_by_mailbox
                    .get(&call.mailbox())
                    .cloned()
                    .unwrap_or_default();
            }
            graph.sender[index] = call
                .cause
                .and_then(|cause| single_turn(turns_by_mark.get(&cause)?));

            let chain = call
                .chain
                .as_deref()
                .filter(|chain| !call.begins_chain && !broken_chains.contains(chain));
            let cause = graph.sender[index].or_else(|| single_turn(chain_roots.get(chain?)?));
            if let Some(turn) = cause {
                graph.add_cause(turn, index);
            }
        }

        graph
    }

    /// Adds the edge from `turn` to a call that it has caused, unless the caller has left.
    fn add_cause(&mut self, turn: usize, call: usize) {
        if !self.calls[call].is_abandoned {
            self.awaited[turn].push(call);
            self.is_awaited[call] = true;
        }
    }

    /// Guesses the senders of old calls: the first waiting call of each actor, then the turns from
    /// the latest one on. Each turn is taken to have sent one call. The calls in `explained` take
    /// no part.
    fn guess_causes(&mut self, explained: &BTreeSet<usize>) {
        let calls = self.calls;
        let is_old =
            |index: &usize| calls[*index].age() >= SUSPECT_AFTER && !explained.contains(index);
        let mut old: Vec<usize> = (0..calls.len()).filter(is_old).collect();
        old.sort_by_key(|index| calls[*index].id);

        let (mut waiting, mut turns): (Vec<usize>, Vec<usize>) =
            old.into_iter().partition(|index| calls[*index].waits);
        let mut seen_mailboxes = BTreeSet::new();
        waiting.retain(|index| {
            calls[*index].caller.is_some() && seen_mailboxes.insert(calls[*index].mailbox())
        });
        waiting.truncate(MAX_GUESSED_CALLS);
        turns.truncate(MAX_GUESSED_CALLS);

        let mut senders: BTreeSet<usize> = self.sender.iter().flatten().copied().collect();
        for index in waiting.into_iter().chain(turns.iter().rev().copied()) {
            if self.sender[index].is_some() {
                continue;
            }

            let candidates = turns
                .iter()
                .filter(|turn| **turn != index && !senders.contains(*turn));
            let likeliest = candidates
                .filter_map(|turn| Some((likelihood(&calls[*turn], &calls[index])?, *turn)))
                .max();
            if let Some((_, turn)) = likeliest {
                senders.insert(turn);
                self.sender[index] = Some(turn);
                self.add_cause(turn, index);
            }
        }
    }

    /// Adds the waiting calls one by one, and returns the cycles that they would close. It leaves
    /// `ignored` out.
    fn close_cycles(&self, ignored: &BTreeSet<usize>) -> Vec<WaitCycle> {
        let calls = self.calls;
        let may_close = |index: &usize| {
            calls[*index].waits && self.is_awaited[*index] && !ignored.contains(index)
        };
        let mut waiting: Vec<usize> = (0..calls.len()).filter(may_close).collect();
        waiting.sort_by_key(|index| calls[*index].id);

        let mut is_added: Vec<bool> = calls.iter().map(|call| !call.waits).collect();
        let mut cycles = Vec::new();
        let mut steps_left = MAX_SEARCH_STEPS;

        for victim in waiting {
            match self.shortest_cycle(victim, &is_added, &mut steps_left) {
                Some(members) => {
                    let age = members
                        .iter()
                        .map(|index| calls[*index].age())
                        .min()
                        .unwrap_or_default();
                    let is_of_deactivations = members
                        .iter()
                        .all(|index| calls[*index].waits || calls[*index].method == DEACTIVATION);
                    cycles.push(WaitCycle {
                        is_certain: true,
                        is_of_deactivations,
                        members,
                        victim,
                        age,
                    });
                }
                None => is_added[victim] = true,
            }
        }

        cycles
    }

    /// Finds the shortest path from `call` back to itself. The path ends with `call`.
    ///
    /// Each edge uses up one of `steps_left`, and the search gives up when none is left.
    fn shortest_cycle(
        &self,
        call: usize,
        is_added: &[bool],
        steps_left: &mut usize,
    ) -> Option<Vec<usize>> {
        let mut reached_from: BTreeMap<usize, usize> = BTreeMap::new();
        let mut queue = VecDeque::from([call]);

        while let Some(index) = queue.pop_front() {
            for &next in &self.awaited[index] {
                *steps_left = steps_left.checked_sub(1)?;
                if next == call {
                    let back = std::iter::successors(Some(index), |index| {
                        reached_from.get(index).copied()
                    });
                    let mut path: Vec<usize> = back.collect();
                    path.reverse();
                    // Move `call` from the start of the path to its end.
                    path.rotate_left(1);
                    return Some(path);
                }

                if is_added[next]
                    && let Entry::Vacant(entry) = reached_from.entry(next)
                {
                    entry.insert(index);
                    queue.push_back(next);
                }
            }
        }

        None
    }
}

/// Returns the turn if there is exactly one. A context that two turns share proves nothing.
fn single_turn(turns: &[usize]) -> Option<usize> {
    if let [turn] = turns {
        Some(*turn)
    } else {
        None
    }
}

/// Ranks how likely it is that `turn` has sent `call`, or returns `None` if it has not.
///
/// Ranks compare by common chain or trace, then by being a different actor, then by the latest
/// start.
///
/// Without a common chain or trace, a call to the turn's own actor looks like any other call to a
/// busy actor. So it is not suspected.
fn likelihood(turn: &LiveCall, call: &LiveCall) -> Option<(bool, bool, i64)> {
    let caller = call.caller.as_ref()?;
    let inherited_chain = if call.begins_chain {
        None
    } else {
        call.chain.as_ref()
    };
    let trace = |mark: Option<TurnMark>| mark.map(|mark| mark.trace);

    // Calls that came with the same context have the same sender, so neither has sent the other.
    let are_siblings = call.cause.is_some() && call.cause == turn.cause;
    let is_related = match inherited_chain {
        Some(chain) => turn.chain.as_ref() == Some(chain),
        None => call.cause.is_some() && trace(call.cause) == trace(turn.mark),
    };

    let is_other_actor = turn.mailbox() != call.mailbox();
    let is_in_calling_app = turn.host_app.as_ref().is_none_or(|app| app == caller);
    let may_have_sent =
        is_related || (inherited_chain.is_none() && is_other_actor && is_in_calling_app);
    let was_running = turn.since <= call.id.arrived.saturating_add(CLOCK_SLACK_MICROS);

    let rank = (is_related, is_other_actor, turn.since);
    (may_have_sent && was_running && !are_siblings).then_some(rank)
}

#[cfg(test)]
mod tests;
