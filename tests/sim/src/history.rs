//! Checks that the values and reminders observed by apps and clients are consistent.
//!
//! Each write stores a new number, and the app records which number it believed to be stored
//! before. So the writes of an actor form a tree, and all values that were ever acknowledged or
//! read must lie on one path of it. Overlapping turns, an instance with an old cache, a write of a
//! superseded owner and a lost write all make a second path. The idea is that of list appends in
//! Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental
//! Observations", 2020.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::Verdict;

/// The id of a write, counted from 1, which is also the value that it stores. 0 means that the
/// actor has no value.
pub type WriteId = u64;

/// The writes, calls and reminders that were observed in a run.
#[derive(Default)]
pub struct History {
    /// The wall clocks of two machines differ by at most this much.
    clock_error: Duration,
    writes: Vec<Write>,
    /// For each actor, the values that are known to have been stored, in their order.
    paths: BTreeMap<String, Vec<WriteId>>,
    /// The numbers of the calls whose handlers have begun.
    begun_calls: BTreeSet<u64>,
    reminders: BTreeMap<String, Schedule>,
}

struct Write {
    replaces: WriteId,
    /// The length of the path that ends with it.
    depth: usize,
}

/// When a reminder is due, and which of its occurrences have fired.
pub struct Schedule {
    pub first_due: Duration,
    pub period: Duration,
    pub repeats: u64,
    pub is_acknowledged: bool,
    pub fired: BTreeSet<u64>,
}

impl History {
    pub fn new(clock_error: Duration) -> Self {
        Self {
            clock_error,
            ..Self::default()
        }
    }

    /// Records that the handler of `call` begins, and fails if it has run before. No client retries
    /// a call, so Callboard must never repeat one either.
    pub fn record_call(&mut self, call: u64) -> Verdict {
        if self.begun_calls.insert(call) {
            Ok(())
        } else {
            Err(format!("call {call} runs a second time"))
        }
    }

    /// Records that an app is about to write. Returns the new value.
    pub fn begin_write(&mut self, replaces: WriteId) -> WriteId {
        self.writes.push(Write {
            replaces,
            depth: self.depth(replaces) + 1,
        });
        self.writes.len() as WriteId
    }

    /// Returns the number of the actor's values that are known to have been stored. An operation
    /// that begins now must not return an earlier value than the last of them.
    pub fn confirmed_count(&self, actor: &str) -> usize {
        self.paths.get(actor).map_or(0, Vec::len)
    }

    /// Records that an operation acknowledged or read `value`, and fails if that forks the history
    /// or is stale. `min_depth` is the [`Self::confirmed_count`] at the start of the operation.
    pub fn observe(&mut self, actor: &str, min_depth: usize, value: WriteId) -> Verdict {
        if value > self.writes.len() as WriteId {
            return Err(format!("{actor}: {value} was read, and never written"));
        }

        // Walk back from `value` until it reaches the length of the confirmed path.
        let length = self.confirmed_count(actor);
        let mut extension = Vec::new();
        let mut base = value;
        while self.depth(base) > length {
            extension.push(base);
            base = self.writes[base as usize - 1].replaces;
        }

        let depth = self.depth(base);
        let path = self.paths.entry(actor.to_owned()).or_default();
        let confirmed = depth.checked_sub(1).map(|index| path[index]);
        if let Some(other) = confirmed.filter(|other| *other != base) {
            return Err(format!(
                "{actor}: both {base} and {other} were stored as value number {depth}"
            ));
        }
        if depth < min_depth {
            return Err(format!(
                "{actor}: value number {depth} was answered after number {min_depth} had been seen"
            ));
        }

        path.extend(extension.iter().rev());
        Ok(())
    }

    fn depth(&self, value: WriteId) -> usize {
        value
            .checked_sub(1)
            .map_or(0, |index| self.writes[index as usize].depth)
    }

    /// Records that an app is about to register a reminder. No name is used twice.
    pub fn plan_reminder(&mut self, name: &str, schedule: Schedule) {
        self.reminders.entry(name.to_owned()).or_insert(schedule);
    }

    pub fn confirm_reminder(&mut self, name: &str) {
        self.reminders
            .get_mut(name)
            .expect("it was planned")
            .is_acknowledged = true;
    }

    /// Records an occurrence of a reminder, counted from 1. Fails if it is early or was not
    /// scheduled.
    pub fn record_firing(&mut self, name: &str, occurrence: u64, now: Duration) -> Verdict {
        let schedule = self
            .reminders
            .get_mut(name)
            .filter(|schedule| (1..=schedule.repeats).contains(&occurrence));
        let schedule = schedule.ok_or(format!(
            "the reminder {name} has no occurrence {occurrence}"
        ))?;
        schedule.fired.insert(occurrence);

        let due = schedule.first_due + schedule.period * (occurrence as u32 - 1);
        let early = due.saturating_sub(now + self.clock_error);
        if !early.is_zero() {
            return Err(format!(
                "occurrence {occurrence} of the reminder {name} is {early:?} early"
            ));
        }
        Ok(())
    }

    /// Describes an acknowledged reminder that has not fired as often as it should, if there is
    /// one.
    pub fn missing_reminder(&self) -> Option<String> {
        let is_missing = |schedule: &Schedule| {
            schedule.is_acknowledged && (schedule.fired.len() as u64) < schedule.repeats
        };
        let (name, schedule) = self
            .reminders
            .iter()
            .find(|(_, schedule)| is_missing(schedule))?;
        Some(format!(
            "the reminder {name} has fired {:?} of {}",
            schedule.fired, schedule.repeats
        ))
    }

    /// Returns the numbers of stored values and of occurrences of reminders.
    pub fn counts(&self) -> (usize, usize) {
        (
            self.paths.values().map(Vec::len).sum(),
            self.reminders
                .values()
                .map(|schedule| schedule.fired.len())
                .sum(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_lost_update_and_a_stale_read_are_found() {
        let mut history = History::default();
        let first = history.begin_write(0);
        let [second, rival] = [first; 2].map(|replaces| history.begin_write(replaces));
        let [third, after_rival] = [second, rival].map(|replaces| history.begin_write(replaces));
        assert_eq!(history.observe("tom", 0, second), Ok(()));
        assert_eq!(
            history.confirmed_count("tom"),
            2,
            "the first value must have been stored, too"
        );
        assert_eq!(
            history.observe("tom", 1, first),
            Ok(()),
            "both were under way"
        );
        for (known, value) in [(2, first), (2, 0), (0, rival), (0, after_rival), (0, 99)] {
            assert!(history.observe("tom", known, value).is_err(), "{value}");
        }
        assert_eq!(history.observe("tom", 2, third), Ok(()));
    }

    #[test]
    fn a_call_that_runs_twice_is_found() {
        let mut history = History::default();
        assert_eq!(
            [1, 2, 1].map(|call| history.record_call(call).is_ok()),
            [true, true, false]
        );
    }

    #[test]
    fn an_early_and_a_missing_occurrence_are_found() {
        let mut history = History::default();
        let fired = BTreeSet::new();
        history.plan_reminder(
            "r",
            Schedule {
                first_due: SECOND,
                period: SECOND,
                repeats: 2,
                is_acknowledged: false,
                fired,
            },
        );
        assert_eq!(history.missing_reminder(), None);
        history.confirm_reminder("r");
        assert_eq!(history.record_firing("r", 1, SECOND), Ok(()));
        assert!(history.missing_reminder().is_some());
        assert!(
            history.record_firing("r", 2, SECOND).is_err()
                && history.record_firing("r", 3, 9 * SECOND).is_err()
        );
    }
}
