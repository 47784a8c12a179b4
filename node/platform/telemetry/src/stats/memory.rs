//! The in-memory call statistics of one node: counts, the last turns of actors, and *steps*, the
//! timed parts of calls. Each table is split into shards, so that calls seldom wait for each other.
//!
//! When a call is slow or fails, the node *keeps* the steps of its trace, and sends a *notice* so
//! that other nodes keep theirs. Most SDKs do not pass the trace on, so the node *guesses* which
//! turn has made a call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use callboard_base::clock;
use callboard_types::{ActorKey, Timestamp};
use callboard_util::Instant;
use parking_lot::{Mutex, MutexGuard};
use prometheus::proto::{Bucket, Histogram, MetricFamily, MetricType};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::counts::{
    CallCounts, CalleeKind, EndedCall, SLOT_SECONDS, SLOTS, SeriesName, SeriesTable, hash_key,
    slot_at,
};
use super::deliveries::DeliveryMemory;
use super::reports::{
    ReportedCall, ReportedCounts, ReportedDeliveries, ReportedDelivery, ReportedStep,
    ReportedSteps, ReportedTurn,
};
use super::steps::{CallStep, NotableStep, StepContext, StepLog, TraceNotice};
use super::text::truncate;
use super::turns::TurnMemory;
use crate::metrics::{Metrics, computed_with_labels};

/// The duration at or above which a call is slow, so that the nodes keep its steps.
pub const SLOW_THRESHOLD: Duration = Duration::from_millis(250);
/// Calls that take this long form a group of their own, so that many slightly slow ones do not push
/// them out.
const VERY_SLOW_THRESHOLD: Duration = Duration::from_secs(2);

const SHARDS: usize = 8;
/// How many counters of running steps there are. Traces that share one only keep their steps a
/// little longer.
const RUNNING_COUNTERS: usize = 4_096;
/// How many notices may wait to be sent.
const MAX_PENDING_NOTICES: usize = 512;
/// The maximum number of calls that are attributed to one turn by guessing.
const MAX_GUESSES: u32 = 16;
/// How many running deliveries a node reports.
const MAX_REPORTED_DELIVERIES: usize = 1_000;

/// A short hash of a trace's id. It finds the trace at a node that has it, and does not reveal the
/// id to any other. Several traces may have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceFingerprint(usize);

impl From<u128> for TraceFingerprint {
    fn from(trace: u128) -> Self {
        Self(hash_trace_id(trace))
    }
}

/// The statistics of a node. Clones share them.
#[derive(Clone)]
pub struct CallStats(Arc<StatsShards>);

struct StatsShards {
    /// The start, on both clocks. Slots follow the monotonic clock from there.
    started: (Instant, Timestamp),
    /// Call counts, sharded by callee.
    series: [Mutex<SeriesTable>; SHARDS],
    /// Step logs, sharded by trace.
    steps: [Mutex<StepLog>; SHARDS],
    running_steps: Vec<AtomicU32>,
    /// Turns, sharded by actor.
    turns: [Mutex<TurnMemory>; SHARDS],
    deliveries: Mutex<DeliveryMemory>,
    /// The namespace and the id of the node's app.
    app: OnceLock<[String; 2]>,
    /// The number of requests that the app is handling.
    requests_in_app: AtomicU32,
    /// The XOR of the keys of the requests in the app. If there is only one, this is its key.
    keys_in_app: AtomicU64,
    /// The guesses since the app was last idle.
    guesses: AtomicU32,
    /// The notices that wait to be sent, each with the namespace of its call.
    notices: Mutex<Vec<(String, TraceNotice)>>,
    notices_ready: Notify,
}

impl Default for CallStats {
    fn default() -> Self {
        Self(Arc::new(StatsShards {
            started: clock::monotonic_and_wall(),
            series: Default::default(),
            steps: Default::default(),
            running_steps: (0..RUNNING_COUNTERS).map(|_| AtomicU32::new(0)).collect(),
            turns: Default::default(),
            deliveries: Mutex::default(),
            app: OnceLock::new(),
            requests_in_app: AtomicU32::new(0),
            keys_in_app: AtomicU64::new(0),
            guesses: AtomicU32::new(0),
            notices: Mutex::default(),
            notices_ready: Notify::new(),
        }))
    }
}

/// Recording, on the path of a call.
impl CallStats {
    /// Names the app under which deliveries count. Only the first call has an effect.
    pub fn set_app(&self, namespace: &str, app_id: &str) {
        self.0
            .app
            .get_or_init(|| [namespace, app_id].map(str::to_owned));
    }

    /// The namespace and the id of the node's app.
    pub(super) fn app(&self) -> [&str; 2] {
        self.0
            .app
            .get()
            .map_or(["", ""], |names| names.each_ref().map(String::as_str))
    }

    pub(super) fn deliveries(&self) -> MutexGuard<'_, DeliveryMemory> {
        self.0.deliveries.lock()
    }

    /// Returns the caller under which an event with this `source` is counted. A topic has only a
    /// few callers; the rest count as `(other)`.
    pub fn publisher<'a>(&self, topic: &str, source: &'a str) -> &'a str {
        let now = clock::monotonic();
        self.deliveries().publisher(topic, source, now)
    }

    pub(super) fn turns(&self, key: u64) -> MutexGuard<'_, TurnMemory> {
        self.0.turns[key as usize % SHARDS].lock()
    }

    fn step_log(&self, trace: u128) -> MutexGuard<'_, StepLog> {
        self.0.steps[hash_trace_id(trace) % SHARDS].lock()
    }

    /// Returns the counter of this trace's unfinished steps.
    pub(super) fn running_steps(&self, trace: u128) -> &AtomicU32 {
        &self.0.running_steps[hash_trace_id(trace) % RUNNING_COUNTERS]
    }

    /// Whether a step of this trace runs on this node. Traces share counters, so false positives
    /// are possible.
    pub fn is_running(&self, trace: u128) -> bool {
        self.running_steps(trace).load(Ordering::Relaxed) > 0
    }

    pub(super) fn add_step(&self, step: &CallStep) {
        self.step_log(step.context.trace)
            .add(step, |trace| self.is_running(trace));
    }

    /// Counts a call that has ended. If it was slow or has failed, its trace is kept.
    pub(super) fn count(&self, name: SeriesName<&str>, step: &CallStep) {
        let callee = name.callee_key();
        let now = step.began.saturating_add(step.duration);
        let is_failed = step.error.is_some();

        let call = EndedCall {
            slot: slot_at(self.steady_time(now)),
            duration: step.duration,
            is_failed,
        };
        self.0.series[callee as usize % SHARDS]
            .lock()
            .count(callee, name, call);
        self.keep_if_notable([name.namespace, name.callee], step);
    }

    /// Keeps the trace of a call that was slow or has failed. `names` are the namespace and the
    /// callee.
    pub(super) fn keep_if_notable(&self, names: [&str; 2], step: &CallStep) {
        let is_failed = step.error.is_some();
        if !is_failed && step.duration < SLOW_THRESHOLD {
            return;
        }

        let now = step.began.saturating_add(step.duration);
        let group = hash_key((names, is_failed, step.duration >= VERY_SLOW_THRESHOLD));
        let notice = TraceNotice {
            trace: step.context.trace,
            group,
        };
        if let Some(kept_trace) = self.step_log(notice.trace).keep(notice, now) {
            let [namespace, callee] = names.map(|name| truncate(name, 256).to_owned());
            kept_trace.update_notable(NotableStep {
                step: step.clone(),
                namespace,
                callee,
            });
            self.announce_linked(kept_trace.linked_notices());
            self.announce(names[0], [kept_trace.notice()].into_iter());
        }
    }

    /// Queues the notices of linked traces. Those are of calls that the node's own app has made.
    fn announce_linked(&self, notices: impl Iterator<Item = TraceNotice>) {
        let [namespace, _app_id] = self.app();
        self.announce(namespace, notices);
    }

    /// Queues notices for the other nodes, and drops those that do not fit.
    fn announce(&self, namespace: &str, notices: impl Iterator<Item = TraceNotice>) {
        let mut waiting = self.0.notices.lock();
        let capacity = MAX_PENDING_NOTICES.saturating_sub(waiting.len());
        waiting.extend(
            notices
                .take(capacity)
                .map(|notice| (namespace.to_owned(), notice)),
        );
        if !waiting.is_empty() {
            self.0.notices_ready.notify_one();
        }
    }

    /// Records that the app begins to handle a request. Returns the one that ran under this key
    /// before.
    pub(super) fn enter_app(&self, key: u64, context: StepContext) -> Option<StepContext> {
        self.0.keys_in_app.fetch_xor(key, Ordering::Relaxed);
        if self.0.requests_in_app.fetch_add(1, Ordering::Relaxed) == 0 {
            self.0.guesses.store(0, Ordering::Relaxed);
        }
        self.turns(key).begin(key, context)
    }

    pub(super) fn leave_app(&self, key: u64, outer: Option<StepContext>) {
        self.0.requests_in_app.fetch_sub(1, Ordering::Relaxed);
        self.0.keys_in_app.fetch_xor(key, Ordering::Relaxed);
        self.turns(key).end(key, outer);
    }

    /// Guesses which request caused an incoming call: the one that the app is handling, if there is
    /// exactly one. Returns its key and context. A call whose `trace` runs here has a known cause.
    pub(super) fn guess_cause(&self, trace: u128) -> Option<(u64, StepContext)> {
        if self.0.requests_in_app.load(Ordering::Relaxed) != 1 || self.is_running(trace) {
            return None;
        }
        let earlier_guesses = self.0.guesses.fetch_add(1, Ordering::Relaxed);
        if earlier_guesses >= MAX_GUESSES {
            return None;
        }

        let key = self.0.keys_in_app.load(Ordering::Relaxed);
        self.turns(key).running(key).map(|context| (key, context))
    }

    /// Converts an instant to a timestamp that ignores wall-clock jumps since the start.
    fn steady_time(&self, at: Instant) -> Timestamp {
        let (started, wall) = self.0.started;
        wall.saturating_add(at.saturating_since(started))
    }
}

/// Queries by other nodes and by operators.
impl CallStats {
    /// Waits for notices of traces that this node keeps, and returns them by namespace. Other nodes
    /// may have steps of these traces, and drop them soon unless they are notified.
    pub async fn next_notices(&self) -> BTreeMap<String, Vec<TraceNotice>> {
        loop {
            let mut notices = BTreeMap::<_, Vec<_>>::new();
            for (namespace, notice) in std::mem::take(&mut *self.0.notices.lock()) {
                notices.entry(namespace).or_default().push(notice);
            }
            if !notices.is_empty() {
                return notices;
            }
            self.0.notices_ready.notified().await;
        }
    }

    /// Keeps those of the traces in which this node has taken part.
    pub fn keep(&self, notices: &[TraceNotice]) {
        let now = clock::monotonic();
        for notice in notices.iter().take(MAX_PENDING_NOTICES) {
            let mut log = self.step_log(notice.trace);
            let has_steps = self.is_running(notice.trace) || {
                let (steps, _is_truncated) = log.steps(notice.trace);
                !steps.is_empty()
            };
            // Announce linked traces only when a trace is first kept. Otherwise two traces could
            // announce each other without end.
            if has_steps
                && !log.is_kept(notice.trace)
                && let Some(kept_trace) = log.keep(*notice, now)
            {
                self.announce_linked(
                    kept_trace
                        .linked_notices()
                        .filter(|linked| linked.trace != notice.trace),
                );
            }
        }
    }

    /// Returns the calls of at least the last `seconds`, and the history, for the series that
    /// `is_selected` accepts.
    pub fn counts(
        &self,
        seconds: u64,
        is_selected: impl Fn(&SeriesName<String>) -> bool,
    ) -> ReportedCounts {
        let now = self.steady_time(clock::monotonic());
        let slot = slot_at(now);
        let (_, started_at) = self.0.started;
        let uptime = now.saturating_since(started_at).as_secs_f64();
        let slots = seconds.div_ceil(SLOT_SECONDS).min(SLOTS as u64 - 1) as usize + 1;
        let seconds_in_slot = now.as_micros() as f64 / 1e6 - (slot * SLOT_SECONDS) as f64;
        // For how long the node has counted in the latest `slots` slots.
        let covered_seconds = |slots: usize| {
            (seconds_in_slot + (slots as f64 - 1.0) * SLOT_SECONDS as f64)
                .min(uptime)
                .max(0.0)
        };

        let empty = |age: usize| {
            (
                CallCounts::default(),
                covered_seconds(age + 1) - covered_seconds(age),
            )
        };
        let mut history: Vec<_> = (0..SLOTS).map(empty).collect();
        let mut active_series = Vec::new();
        for shard in &self.0.series {
            for series in shard
                .lock()
                .series()
                .filter(|series| is_selected(&series.name))
            {
                let mut sum = CallCounts::default();
                for (age, counts) in series.recent(slot) {
                    let (slot_sum, _seconds) = &mut history[age];
                    slot_sum.add(counts);
                    if age < slots {
                        sum.add(counts);
                    }
                }
                if sum.calls() > 0 {
                    active_series.push((series.name.clone(), sum));
                }
            }
        }

        ReportedCounts {
            series: active_series,
            seconds: covered_seconds(slots),
            history,
        }
    }

    /// Returns the last turns of an actor at this node's owners, in no particular order.
    pub fn last_turns(&self, actor: &ActorKey) -> Vec<ReportedTurn> {
        let key = hash_key(actor);
        let now = clock::monotonic_and_wall();
        let memory = self.turns(key);

        let turns = memory.last(key).map(|turn| ReportedTurn {
            trace: turn.trace,
            method: turn.method.as_str().to_owned(),
            arrived: wall_micros(turn.arrived, now),
            waited: micros(turn.waited),
            ran: micros(turn.ran),
            status: turn.status.map(|status| status.as_u16()),
        });
        turns.collect()
    }

    /// Returns the deliveries to which the app has not responded yet. Lists at most `limit`.
    pub fn running_deliveries(&self, limit: usize) -> ReportedDeliveries {
        let now = clock::monotonic();
        let [namespace, app] = self.app().map(str::to_owned);

        let memory = self.deliveries();
        let oldest = memory
            .running
            .values()
            .take(limit.min(MAX_REPORTED_DELIVERIES))
            .map(|delivery| ReportedDelivery {
                kind: delivery.kind,
                name: delivery.name.as_str().to_owned(),
                caller: delivery.caller.as_str().to_owned(),
                age: micros(now.saturating_since(delivery.began)),
            });

        ReportedDeliveries {
            namespace,
            app,
            running: memory.running.len(),
            oldest: oldest.collect(),
        }
    }

    /// Returns the slow and failed calls that arrived at this node, in no particular order.
    pub fn notable_calls(&self) -> Vec<ReportedCall> {
        let now = clock::monotonic_and_wall();
        let (instant, _wall) = now;
        let mut calls = Vec::new();
        for shard in &self.0.steps {
            calls.extend(shard.lock().notable(instant).map(|call| ReportedCall {
                step: to_reported_step(&call.step, now),
                namespace: call.namespace.clone(),
                callee: call.callee.clone(),
            }));
        }
        calls
    }

    /// Returns the ids of this node's traces that have one of these fingerprints.
    pub fn find_traces(&self, fingerprints: &[TraceFingerprint]) -> Vec<u128> {
        let mut traces = BTreeSet::new();
        for TraceFingerprint(hash) in fingerprints {
            let log = self.0.steps[hash % SHARDS].lock();
            traces.extend(log.traces().filter(|trace| hash_trace_id(*trace) == *hash));
        }
        traces.into_iter().collect()
    }

    /// Returns this node's steps of the given traces.
    pub fn steps(&self, traces: &[u128]) -> ReportedSteps {
        let now = clock::monotonic_and_wall();
        let mut report = ReportedSteps::default();
        for trace in traces {
            let log = self.step_log(*trace);
            let (steps, is_truncated) = log.steps(*trace);
            report
                .steps
                .extend(steps.into_iter().map(|step| to_reported_step(step, now)));
            report.is_truncated |= is_truncated;
        }
        report
    }

    /// Adds `callboard_turn_seconds` to the metrics page.
    pub fn register(&self, metrics: &Metrics) {
        let stats = self.clone();
        metrics.register_computed(move || vec![stats.turn_seconds()]);
    }

    /// Builds the `callboard_turn_seconds` histograms, summed over callers and namespaces.
    fn turn_seconds(&self) -> MetricFamily {
        let mut methods = BTreeMap::<(String, String), CallCounts>::new();
        for shard in &self.0.series {
            for series in shard
                .lock()
                .series()
                .filter(|series| series.name.kind == CalleeKind::Actor)
            {
                methods
                    .entry((series.name.callee.clone(), series.name.method.clone()))
                    .or_default()
                    .add(&series.total);
            }
        }

        let labels = methods
            .keys()
            .cloned()
            .map(|(kind, method)| ([("actor_type", kind), ("method", method)], 0.0));
        let help = "Duration of actor calls at the caller's node, including the wait for the turn.";
        let mut family = computed_with_labels(
            MetricType::HISTOGRAM,
            "callboard_turn_seconds",
            help,
            labels,
        );

        for (metric, counts) in family.mut_metric().iter_mut().zip(methods.values()) {
            metric.set_histogram(to_histogram(counts));
        }
        family
    }
}

fn to_histogram(counts: &CallCounts) -> Histogram {
    let bucket = |(bound, calls): (f64, u64)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(bound);
        bucket.set_cumulative_count(calls);
        bucket
    };

    let mut histogram = Histogram::default();
    histogram.set_sample_count(counts.calls());
    histogram.set_sample_sum(counts.seconds());
    histogram.set_bucket(counts.cumulative().map(bucket).collect());
    histogram
}

fn to_reported_step(step: &CallStep, now: (Instant, Timestamp)) -> ReportedStep {
    ReportedStep {
        trace: step.context.trace,
        span: step.context.span,
        kind: step.kind,
        name: step.name.as_str().to_owned(),
        began: wall_micros(step.began, now),
        took: micros(step.duration),
        error: step.error.as_deref().map(str::to_owned),
        link: step.link,
    }
}

/// Converts an earlier instant to wall-clock microseconds since the Unix epoch.
fn wall_micros(at: Instant, (now, wall): (Instant, Timestamp)) -> i64 {
    wall.as_micros()
        .saturating_sub_unsigned(micros(now.saturating_since(at)))
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

/// Mixes the bits of a trace's id, which a client may have chosen (Knuth's multiplicative hashing).
fn hash_trace_id(trace: u128) -> usize {
    (((trace >> 64) as u64 ^ trace as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize
}
