//! Counts calls by caller, callee and method. Each such name has a *series*: histograms in *slots*
//! of ten seconds for operators, and one since the start for Prometheus.
//!
//! Callers choose the names, so the table is bounded. If there is no capacity for a call's method,
//! it counts in an *overflow series* of its callee, and if there is none for that, under [`OTHER`].
//! The totals are therefore always right. Names that have had no call for five minutes are evicted
//! when capacity is needed.
//!
//! An unauthenticated client can invent names, so the first names do not keep their entries
//! forever. In a full table, a new name replaces one whose calls have all failed. If its own call
//! succeeded, it can also replace one that is seldom called.

use std::collections::btree_map::Range;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, Hash};
use std::time::Duration;

use callboard_types::Timestamp;
use serde::{Deserialize, Serialize};

use super::text::truncate;

/// The length of a slot in seconds.
pub const SLOT_SECONDS: u64 = 10;
/// How many slots are kept. The last one is not complete.
pub const SLOTS: usize = 30;
/// The placeholder for names that do not fit into the table.
pub const OTHER: &str = "(other)";

/// How many series of a table have a method of their own, and how many have the method [`OTHER`].
const MAX_METHOD_SERIES: usize = 96;
const MAX_OVERFLOW_SERIES: usize = 32;
/// How many series one actor type may have.
const MAX_SERIES_PER_CALLEE: usize = 48;
/// Names are truncated to this many bytes.
const MAX_NAME_BYTES: usize = 128;

/// The upper bounds of the buckets in microseconds. One more bucket has the longer calls. Every
/// second bound is one of the histogram for Prometheus.
const BUCKET_BOUNDS_MICROS: [u64; 31] = [
    100, 160, 250, 360, 500, 700, 1_000, 1_600, 2_500, 3_600, 5_000, 7_000, 10_000, 16_000, 25_000,
    36_000, 50_000, 70_000, 100_000, 160_000, 250_000, 360_000, 500_000, 700_000, 1_000_000,
    1_600_000, 2_500_000, 3_600_000, 5_000_000, 7_000_000, 10_000_000,
];

/// A histogram of call durations. Unlike percentiles, the histograms of several nodes can be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallCounts {
    /// The number of failed calls.
    pub errors: u64,
    buckets: [u64; 32],
    /// The sum of all durations, and the longest one, in microseconds.
    sum: u64,
    longest: u64,
}

impl CallCounts {
    fn count(&mut self, call: EndedCall) {
        let micros = u64::try_from(call.duration.as_micros()).unwrap_or(u64::MAX);
        self.buckets[BUCKET_BOUNDS_MICROS.partition_point(|bound| *bound < micros)] += 1;
        if call.is_failed {
            self.errors += 1;
        }
        self.sum = self.sum.saturating_add(micros);
        self.longest = self.longest.max(micros);
    }

    /// Adds the counts of `other` to these.
    pub fn add(&mut self, other: &Self) {
        for (bucket, other) in self.buckets.iter_mut().zip(other.buckets) {
            *bucket = bucket.saturating_add(other);
        }
        self.errors = self.errors.saturating_add(other.errors);
        self.sum = self.sum.saturating_add(other.sum);
        self.longest = self.longest.max(other.longest);
    }

    /// Returns the total number of calls.
    pub fn calls(&self) -> u64 {
        self.buckets.iter().copied().fold(0, u64::saturating_add)
    }

    /// Estimates the milliseconds within which the given share of the calls ended.
    ///
    /// Interpolates within the bucket. Returns 0 if there are no calls.
    pub fn percentile_ms(&self, share: f64) -> f64 {
        let rank = share * self.calls() as f64;
        let bounds = BUCKET_BOUNDS_MICROS.into_iter().chain([u64::MAX]);

        let mut calls_below = 0.0;
        let mut lower = 0;
        for (count, bound) in self.buckets.into_iter().zip(bounds) {
            let count = count as f64;
            if count > 0.0 && calls_below + count >= rank {
                let width = bound.min(self.longest).saturating_sub(lower) as f64;
                return (lower as f64 + width * (rank - calls_below) / count) / 1e3;
            }
            calls_below += count;
            lower = bound;
        }

        0.0
    }

    /// The sum of all durations in seconds.
    pub(super) fn seconds(&self) -> f64 {
        self.sum as f64 / 1e6
    }

    /// Returns the Prometheus buckets: each upper bound in seconds, with its cumulative call count.
    pub(super) fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        (0..BUCKET_BOUNDS_MICROS.len()).step_by(2).map(|index| {
            (
                BUCKET_BOUNDS_MICROS[index] as f64 / 1e6,
                self.buckets[..=index].iter().sum::<u64>(),
            )
        })
    }
}

/// The kind of target that a call has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CalleeKind {
    /// An actor.
    Actor,
    /// An app, a service or an external server.
    App,
    /// A handler in the node's own app.
    Handler(DeliveryKind),
}

/// What a node delivers to a handler of its app.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DeliveryKind {
    /// An event of a topic.
    Event,
    /// An event of an input binding.
    Binding,
    /// A run of a job.
    Job,
}

impl DeliveryKind {
    /// Returns the name used in the cluster API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Event => "event",
            Self::Binding => "binding",
            Self::Job => "job",
        }
    }
}

/// The labels under which a call is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SeriesName<T> {
    /// The kind of `callee`.
    pub kind: CalleeKind,
    /// An app id. Empty for a reminder, a timer, a binding or a job.
    pub caller: T,
    /// The namespace of the actor, or that of the app that invokes.
    pub namespace: T,
    /// The actor type, the target of the invocation, or the app that gets the delivery.
    pub callee: T,
    /// The method, the topic or the binding. Empty for an invocation or a job, because their names
    /// may have ids.
    pub method: T,
}

impl SeriesName<&str> {
    /// Returns the hash of the callee, which all its methods share.
    pub(super) fn callee_key(&self) -> u64 {
        hash_key((self.namespace, self.callee))
    }

    /// Returns the key of this series in the table. `callee` is the
    /// [`callee_key`](Self::callee_key).
    fn key(&self, callee: u64) -> SeriesKey {
        (callee, hash_key((self.kind, self.caller, self.method)))
    }

    fn truncated(&self) -> SeriesName<String> {
        let [caller, namespace, callee, method] =
            [self.caller, self.namespace, self.callee, self.method]
                .map(|name| truncate(name, MAX_NAME_BYTES).to_owned());
        SeriesName {
            kind: self.kind,
            caller,
            namespace,
            callee,
            method,
        }
    }
}

impl SeriesName<String> {
    fn as_borrowed(&self) -> SeriesName<&str> {
        let Self {
            kind,
            caller,
            namespace,
            callee,
            method,
        } = self;
        SeriesName {
            kind: *kind,
            caller,
            namespace,
            callee,
            method,
        }
    }
}

/// The key of the callee, and that of the rest of the name.
type SeriesKey = (u64, u64);

/// Hashes a value to its key in the tables of this node.
pub(super) fn hash_key(value: impl Hash) -> u64 {
    foldhash::quality::FixedState::default().hash_one(value)
}

/// Returns the number of the slot that contains this time.
pub(super) fn slot_at(at: Timestamp) -> u64 {
    u64::try_from(at.as_secs()).unwrap_or(0) / SLOT_SECONDS
}

/// One call, as it is counted.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndedCall {
    pub slot: u64,
    pub duration: Duration,
    pub is_failed: bool,
}

/// The calls of one name.
pub(super) struct CallSeries {
    pub name: SeriesName<String>,
    /// All calls since the series was created.
    pub total: CallCounts,
    /// The last slots that have calls, with their numbers.
    slots: VecDeque<(u64, CallCounts)>,
    /// The sequence number of the latest call, counted per table.
    last_call: u64,
}

impl CallSeries {
    fn count(&mut self, call: EndedCall, number: u64) {
        self.last_call = number;

        if self.slots.back().is_none_or(|(slot, _)| *slot < call.slot) {
            if self.slots.len() >= SLOTS {
                self.slots.pop_front();
            }
            self.slots.push_back((call.slot, CallCounts::default()));
        }

        if let Some((_, counts)) = self.slots.back_mut() {
            counts.count(call);
        }
        self.total.count(call);
    }

    /// Merges in the calls of an evicted series.
    fn absorb(&mut self, other: &Self) {
        self.total.add(&other.total);
        for (slot, counts) in &other.slots {
            match self.slots.binary_search_by_key(slot, |(number, _)| *number) {
                Ok(index) => {
                    let (_slot, sum) = &mut self.slots[index];
                    sum.add(counts);
                }
                Err(index) => self.slots.insert(index, (*slot, counts.clone())),
            }
        }
        self.slots.drain(..self.slots.len().saturating_sub(SLOTS));
    }

    /// Returns the slots of the last five minutes, each with its age: 0 is the slot `now`.
    pub fn recent(&self, now: u64) -> impl Iterator<Item = (usize, &CallCounts)> {
        let aged = self
            .slots
            .iter()
            .map(move |(slot, counts)| (now.saturating_sub(*slot) as usize, counts));
        aged.filter(|(age, _)| *age < SLOTS)
    }
}

/// A bounded table with the series of one shard of the callees.
#[derive(Default)]
pub(super) struct SeriesTable {
    series: BTreeMap<SeriesKey, CallSeries>,
    calls: u64,
    /// The slot in which idle series were last removed.
    last_sweep_slot: u64,
}

impl SeriesTable {
    /// Counts a call under its name, or in an overflow series. `callee` is the
    /// [`SeriesName::callee_key`] of the name.
    pub fn count(&mut self, callee: u64, name: SeriesName<&str>, call: EndedCall) {
        self.calls += 1;
        let number = self.calls;
        if let Some(series) = self.series.get_mut(&name.key(callee)) {
            series.count(call, number);
            return;
        }

        // Remove idle series, at most once per slot.
        if !self.has_capacity(callee) && self.last_sweep_slot != call.slot {
            self.last_sweep_slot = call.slot;
            self.series
                .retain(|_, series| series.recent(call.slot).next().is_some());
        }

        if name.method == OTHER {
            self.overflow_series(callee, name).count(call, number);
        } else if self.has_capacity(callee) {
            self.get_or_insert(callee, name).count(call, number);
        } else if let Some(key) = self.eviction_candidate(callee, call)
            && let Some(replaced) = self.series.remove(&key)
        {
            self.get_or_insert(callee, name).count(call, number);
            let (replaced_callee, _) = key;
            self.overflow_series(replaced_callee, replaced.name.as_borrowed())
                .absorb(&replaced);
        } else {
            self.overflow_series(callee, name).count(call, number);
        }
    }

    /// Chooses the series to evict in favour of a new series of `callee`.
    fn eviction_candidate(&self, callee: u64, call: EndedCall) -> Option<SeriesKey> {
        let candidates = if self.is_callee_full(callee) {
            self.callee_series(callee)
        } else {
            self.series.range(..)
        };

        // Fewest successful calls first, then least recently called.
        let mut ranked: Vec<_> = candidates
            .filter(|(_, series)| series.name.method != OTHER)
            .map(|(key, series)| {
                let successes = series.total.calls() - series.total.errors;
                (successes, series.last_call, *key)
            })
            .collect();
        ranked.sort_unstable();

        match ranked.first()? {
            (0, _, key) => Some(*key),
            _ if call.is_failed => None,
            // Success does not prove that a name is real, because some apps accept every name. Keep
            // the busier half, and evict the least recently called of the rest, so that a new name
            // has time to get calls.
            _ => ranked[..ranked.len() / 2]
                .iter()
                .min_by_key(|(_, last_call, _)| last_call)
                .map(|(.., key)| *key),
        }
    }

    /// Returns the series for the calls of a name that has none of its own.
    fn overflow_series(&mut self, callee: u64, name: SeriesName<&str>) -> &mut CallSeries {
        let without_method = SeriesName {
            method: OTHER,
            ..name
        };

        let has_capacity = self.overflow_count() < MAX_OVERFLOW_SERIES;
        if has_capacity || self.series.contains_key(&without_method.key(callee)) {
            self.get_or_insert(callee, without_method)
        } else {
            let catch_all_key = 0;
            self.get_or_insert(
                catch_all_key,
                SeriesName {
                    caller: "",
                    namespace: "",
                    callee: OTHER,
                    ..without_method
                },
            )
        }
    }

    fn get_or_insert(&mut self, callee: u64, name: SeriesName<&str>) -> &mut CallSeries {
        let empty = || CallSeries {
            name: name.truncated(),
            total: CallCounts::default(),
            slots: VecDeque::new(),
            last_call: 0,
        };
        self.series.entry(name.key(callee)).or_insert_with(empty)
    }

    fn has_capacity(&self, callee: u64) -> bool {
        self.series.len() - self.overflow_count() < MAX_METHOD_SERIES
            && !self.is_callee_full(callee)
    }

    fn overflow_count(&self) -> usize {
        self.series()
            .filter(|series| series.name.method == OTHER)
            .count()
    }

    fn is_callee_full(&self, callee: u64) -> bool {
        self.callee_series(callee).count() >= MAX_SERIES_PER_CALLEE
    }

    fn callee_series(&self, callee: u64) -> Range<'_, SeriesKey, CallSeries> {
        self.series.range((callee, 0)..=(callee, u64::MAX))
    }

    pub fn series(&self) -> impl Iterator<Item = &CallSeries> {
        self.series.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(slot: u64, millis: u64) -> EndedCall {
        EndedCall {
            slot,
            duration: Duration::from_millis(millis),
            is_failed: false,
        }
    }

    fn count(table: &mut SeriesTable, callee: &str, method: &str, slot: u64) {
        let name = SeriesName {
            kind: CalleeKind::Actor,
            caller: "shop",
            namespace: "default",
            callee,
            method,
        };
        table.count(name.callee_key(), name, call(slot, 1));
    }

    fn calls_of(table: &SeriesTable, callee: &str, method: &str) -> u64 {
        let named = table
            .series()
            .filter(|series| series.name.callee == callee && series.name.method == method);
        named.map(|series| series.total.calls()).sum()
    }

    #[test]
    fn percentiles_of_two_nodes_come_from_the_sum_of_their_counts() {
        let (mut fast, mut slow) = (CallCounts::default(), CallCounts::default());
        assert!(fast.percentile_ms(0.5) < f64::EPSILON);
        (0..980).for_each(|_| fast.count(call(1, 2)));
        (0..20).for_each(|_| slow.count(call(1, 55_000)));
        fast.add(&slow);
        assert!((1.6..=2.5).contains(&fast.percentile_ms(0.5)));
        assert!((10_000.0..=55_000.0).contains(&fast.percentile_ms(0.99)));
        assert_eq!(
            fast.cumulative()
                .map(|(_, calls)| calls)
                .collect::<Vec<_>>()[3..6],
            [0, 980, 980]
        );
    }

    #[test]
    fn any_number_of_names_needs_limited_room_and_every_call_counts() {
        let mut table = SeriesTable::default();
        (0..1_000).for_each(|n| count(&mut table, "Cat", &format!("method-{n}"), 1));
        assert_eq!(
            calls_of(&table, "Cat", OTHER),
            1_000 - MAX_SERIES_PER_CALLEE as u64
        );
        count(&mut table, "Dog", "bark", 1);
        assert_eq!(
            calls_of(&table, "Dog", "bark"),
            1,
            "one type does not take all room"
        );
        (0..1_000).for_each(|n| count(&mut table, &format!("{n}{}", "x".repeat(1_000)), "run", 1));
        assert_eq!(
            table.series().count(),
            MAX_METHOD_SERIES + MAX_OVERFLOW_SERIES + 1
        );
        assert!(
            table
                .series()
                .all(|series| series.name.callee.len() <= MAX_NAME_BYTES)
        );
        assert_eq!(
            table
                .series()
                .map(|series| series.total.calls())
                .sum::<u64>(),
            2_001
        );
    }

    #[test]
    fn old_slots_and_idle_names_make_room() {
        let mut table = SeriesTable::default();
        (0..1_000).for_each(|n| count(&mut table, &format!("type-{n}"), "run", 1));
        (100..200).for_each(|slot| count(&mut table, "Cat", "purr", slot));
        let series: Vec<_> = table.series().collect();
        assert_eq!(
            (series.len(), series[0].total.calls(), series[0].slots.len()),
            (1, 100, SLOTS)
        );
        assert_eq!(
            series[0]
                .recent(227)
                .map(|(age, _)| age)
                .collect::<Vec<_>>(),
            [29, 28]
        );
    }

    #[test]
    fn invented_names_push_out_no_real_one_and_keep_out_none() {
        for (invents_callees, is_failed) in
            [(false, true), (false, false), (true, true), (true, false)]
        {
            let flood = |table: &mut SeriesTable| {
                for junk in (0..1_000).map(|n| format!("junk-{}", n / 2)) {
                    let callee = if invents_callees {
                        junk.as_str()
                    } else {
                        "Cat"
                    };
                    let name = SeriesName {
                        kind: CalleeKind::Actor,
                        caller: "",
                        namespace: "default",
                        callee,
                        method: &junk,
                    };
                    table.count(
                        name.callee_key(),
                        name,
                        EndedCall {
                            is_failed,
                            ..call(1, 1)
                        },
                    );
                }
            };
            let mut table = SeriesTable::default();
            let calls = if is_failed { 1 } else { 5 };
            flood(&mut table);
            for method in ["purr", "eat"].repeat(calls) {
                count(&mut table, "Cat", method, 2);
            }
            flood(&mut table);
            assert_eq!(
                ["purr", "eat"].map(|method| calls_of(&table, "Cat", method)),
                [calls as u64; 2]
            );
            let recent = table
                .series()
                .flat_map(|series| series.recent(2))
                .map(|(_, counts)| counts.calls());
            assert_eq!(recent.sum::<u64>(), 2_000 + 2 * calls as u64);
        }
    }
}
