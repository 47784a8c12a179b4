//! Which calls run and wait in one epoch, and since when: for operators, and for the search for
//! deadlocks.
//!
//! The tracker decides nothing about turns. It can do one thing to a call: end its first wait for a
//! turn, if it is the *victim* that has to fail to break a deadlock. Such a call has not reached an
//! app, and leaves the mailbox like one whose caller has left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::deadlock::{LiveCall, LiveCallId};
use callboard_actors_core::mailbox::{TurnId, TurnKind, TurnStart};
use callboard_base::clock;
use callboard_http::trace_context::SpanContext;
use callboard_types::{ActorKey, NodeId, ReentrancyId, Timestamp};
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::host_catalog::HostCatalog;
use crate::protocol::owner_error::Error;
use crate::protocol::{ActorTurn, turn_mark};

/// The maximum length of a reported reentrancy id. Those that a node creates are shorter.
const MAX_CHAIN_BYTES: usize = 64;
/// How often the log names an actor whose calls are slow.
const SLOW_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The calls of one epoch. There are as many as the limits of the mailboxes allow.
pub(crate) struct CallTracker {
    /// What the ids of all these calls have in common.
    id_template: LiveCallId,
    catalog: Arc<HostCatalog>,
    table: Mutex<CallRecords>,
}

#[derive(Default)]
struct CallRecords {
    /// When a slow call of an actor was last found, by the actor's hash and whether the call waited.
    logged_at: BTreeMap<(u64, bool), Instant>,
    /// The records, keyed by the hash of the actor and a serial number. So the calls of one actor
    /// are adjacent, in order of arrival. They are boxed, because the tree moves them around.
    by_key: BTreeMap<(u64, u64), Box<CallRecord>>,
    serial: u64,
}

struct CallRecord {
    actor: ActorKey,
    kind: TurnKind,
    /// The request, or `None` for a deactivation, an exclusive write, or an inherited turn.
    turn: Option<Arc<ActorTurn>>,
    /// The former owner's description of an inherited turn.
    inherited: Option<Box<LiveCall>>,
    /// When the call arrived, by the monotonic clock and by the wall clock.
    arrived: (Instant, Timestamp),
    stage: CallStage,
    /// When the stage began.
    since: Instant,
    /// Whether this stage has been logged as slow.
    is_logged: bool,
    /// Whether a call was seen waiting behind this turn. That call may have failed since.
    has_blocked_call: bool,
    /// The logged description of the cycle that this call has closed.
    cycle: Option<String>,
}

enum CallStage {
    /// The call neither runs nor waits in a queue. That lasts only for a moment.
    Transient,
    /// The call waits for its first turn. The sender ends the wait, with the text of a cycle.
    Queued(oneshot::Sender<String>),
    /// The call may have reached an app, and waits to run again.
    Restarting,
    Running {
        /// The mailbox entry, or `None` for a deactivation or an exclusive write.
        id: Option<TurnId>,
        host: Option<NodeId>,
        span: Option<SpanContext>,
        chain: Option<ReentrancyId>,
    },
}

/// The result of a search for slow calls.
#[derive(Default)]
pub(crate) struct SlowCalls {
    /// One log line for each call that has become slow.
    pub lines: Vec<String>,
    /// How many more have become slow.
    pub omitted: usize,
    /// The time until the next call becomes slow.
    pub next_in: Option<Duration>,
}

impl CallTracker {
    pub(super) fn new(id_template: LiveCallId, catalog: Arc<HostCatalog>) -> Self {
        Self {
            id_template,
            catalog,
            table: Mutex::default(),
        }
    }

    /// Tracks a call until the result is dropped.
    pub(super) fn track(
        self: &Arc<Self>,
        actor: &ActorKey,
        kind: TurnKind,
        turn: Option<Arc<ActorTurn>>,
        arrived: (Instant, Timestamp),
    ) -> TrackedCall {
        self.insert(CallRecord {
            turn,
            ..CallRecord::new(actor, kind, arrived)
        })
    }

    /// Tracks a turn that the former owner has handed over with this description.
    pub(super) fn inherit(
        self: &Arc<Self>,
        actor: &ActorKey,
        start: &TurnStart,
        description: Option<Box<LiveCall>>,
    ) -> TrackedCall {
        let age = description
            .as_ref()
            .map_or(Duration::ZERO, |call| call.age());
        let stage = CallStage::Running {
            id: Some(start.turn),
            host: start.host,
            span: None,
            chain: None,
        };

        let record = CallRecord::new(actor, start.kind, clock::monotonic_and_wall());
        self.insert(CallRecord {
            inherited: description,
            stage,
            since: record.since.saturating_sub(age),
            ..record
        })
    }

    fn insert(self: &Arc<Self>, record: CallRecord) -> TrackedCall {
        let hash = record.actor.stable_hash();
        let mut table = self.table.lock();
        table.serial += 1;
        let key = (hash, table.serial);
        table.by_key.insert(key, Box::new(record));

        TrackedCall {
            tracker: self.clone(),
            key,
        }
    }

    /// Describes a running turn for the next owner.
    pub(super) fn describe_turn(&self, actor: &ActorKey, turn: TurnId) -> Option<LiveCall> {
        let table = self.table.lock();
        let (serial, record) = table.for_actor(actor).find(
            |(_, record)| matches!(record.stage, CallStage::Running { id, .. } if id == Some(turn)),
        )?;
        Some(self.describe(serial, record))
    }

    /// Whether a turn has run for `age`, and a call has waited for as long behind it.
    pub fn has_stuck_call(&self, age: Duration) -> bool {
        let before = clock::monotonic().saturating_sub(age);
        let table = self.table.lock();

        let mut old_turns = table
            .by_key
            .values()
            .filter(|record| record.since <= before && record.is_running());
        old_turns.any(|turn| {
            table
                .for_actor(&turn.actor)
                .any(|(_, call)| call.since <= before && call.is_waiting())
        })
    }

    /// Returns the turns that have run for `age`, and have kept a call waiting or have lost their
    /// caller.
    ///
    /// Call it regularly: it notices only calls that wait at the moment of one of these checks.
    pub fn stuck_turns(&self, age: Duration) -> Vec<LiveCall> {
        let began_by = clock::monotonic().saturating_sub(age);
        let mut table = self.table.lock();
        let waiting = table
            .by_key
            .iter()
            .filter(|(_, record)| record.is_waiting());
        let awaited: BTreeSet<_> = waiting.map(|(_, record)| record.actor.clone()).collect();

        let mut stuck = Vec::new();
        for (&(_, serial), record) in table
            .by_key
            .iter_mut()
            .filter(|(_, record)| record.is_running())
        {
            record.has_blocked_call |= awaited.contains(&record.actor);
            if record.since <= began_by {
                let turn = self.describe(serial, record);
                if record.has_blocked_call || turn.is_abandoned {
                    stuck.push(turn);
                }
            }
        }
        stuck
    }

    /// Returns for each call whether it waits, and since when it has waited or run.
    pub fn ages(&self) -> Vec<(bool, Instant)> {
        self.table
            .lock()
            .by_key
            .values()
            .filter_map(|record| Some((record.waits()?, record.since)))
            .collect()
    }

    /// Adds the calls that `filter` accepts, by whether they wait and since when.
    pub fn report(&self, filter: impl Fn(bool, Instant) -> bool, calls: &mut Vec<LiveCall>) {
        let table = self.table.lock();
        for (&(_, serial), record) in &table.by_key {
            if record
                .waits()
                .is_some_and(|waits| filter(waits, record.since))
            {
                calls.push(self.describe(serial, record));
            }
        }
    }

    /// The turns of one actor and the calls behind them, in the order of their arrival.
    pub fn calls_for(&self, actor: &ActorKey) -> Vec<LiveCall> {
        let table = self.table.lock();
        let records = table
            .for_actor(actor)
            .filter(|(_, record)| record.waits().is_some());
        records
            .map(|(serial, record)| self.describe(serial, record))
            .collect()
    }

    /// The method of the turn that the actor runs.
    pub fn running_method(&self, actor: &ActorKey) -> Option<String> {
        let table = self.table.lock();
        let turn = table
            .for_actor(actor)
            .find(|(_, record)| record.is_running());
        turn.map(|(_, record)| record.method())
    }

    /// Adds the turns and waits that have lasted for `after`, but of one actor only a turn and a wait
    /// in [`SLOW_LOG_INTERVAL`]. `slow` gets `max_lines` at most.
    pub fn find_slow(&self, after: Duration, max_lines: usize, slow: &mut SlowCalls) {
        let now = clock::monotonic();
        let mut table = self.table.lock();

        let CallRecords {
            by_key, logged_at, ..
        } = &mut *table;
        logged_at.retain(|_, at| now.saturating_since(*at) < SLOW_LOG_INTERVAL);

        let mut to_log = Vec::new();
        for (key, record) in by_key.iter_mut().filter(|(_, record)| !record.is_logged) {
            let remaining = after.saturating_sub(now.saturating_since(record.since));
            if !remaining.is_zero() {
                slow.next_in = Some(slow.next_in.map_or(remaining, |next| next.min(remaining)));
            } else if let Some(waits) = record.waits() {
                record.is_logged = true;
                let (actor_hash, _) = *key;
                if logged_at.contains_key(&(actor_hash, waits)) {
                    continue;
                }

                logged_at.insert((actor_hash, waits), now);
                if slow.lines.len() + to_log.len() < max_lines {
                    to_log.push(*key);
                } else {
                    slow.omitted += 1;
                }
            }
        }

        for key in to_log {
            let record = &table.by_key[&key];
            let (_, serial) = key;
            let call = self.describe(serial, record);
            let status = self
                .format_status(&table, &record.actor)
                .unwrap_or_default();
            let line = if call.waits {
                format!(
                    "a call waits long: {call} has waited {:.1?} for its turn. {status}",
                    call.age()
                )
            } else {
                format!("a turn takes long: {status}")
            };
            slow.lines.push(line);
        }
    }

    /// Remembers the log line of the cycle that this call has closed. Returns `false` if the call
    /// is gone, or the line is unchanged.
    pub fn record_cycle(&self, call: &LiveCall, text: &str) -> bool {
        let previous = self.change(call, |record| record.cycle.replace(text.to_owned()));
        previous.is_some_and(|before| before.as_deref() != Some(text))
    }

    /// Fails a call with [`Error::Deadlock`], if it still waits for its first turn.
    pub fn refuse(&self, call: &LiveCall, cycle: &str) {
        self.change(call, |record| {
            match std::mem::replace(&mut record.stage, CallStage::Transient) {
                CallStage::Queued(refusal) => drop(refusal.send(cycle.to_owned())),
                other @ (CallStage::Transient
                | CallStage::Restarting
                | CallStage::Running { .. }) => record.stage = other,
            }
        });
    }

    /// Changes the record of a call that was reported, if it is still there.
    fn change<R>(&self, call: &LiveCall, change: impl FnOnce(&mut CallRecord) -> R) -> Option<R> {
        let actor = ActorKey::new(&*call.namespace, &*call.actor_type, &*call.actor_id);
        let mut table = self.table.lock();
        let record = table
            .by_key
            .get_mut(&(actor.stable_hash(), call.id.serial))?;
        (self.call_id(call.id.serial, record) == call.id).then(|| change(record))
    }

    fn call_id(&self, serial: u64, record: &CallRecord) -> LiveCallId {
        let (_, arrived_wall) = record.arrived;
        LiveCallId {
            arrived: arrived_wall.as_micros(),
            serial,
            ..self.id_template
        }
    }

    fn describe(&self, serial: u64, record: &CallRecord) -> LiveCall {
        let actor = &record.actor;
        let turn = record.turn.as_deref();
        let chain_text = |chain: &ReentrancyId| {
            (chain.as_str().len() <= MAX_CHAIN_BYTES).then(|| chain.to_string())
        };
        let caller =
            turn.and_then(|turn| turn.call.headers.get("dapr-caller-app-id")?.to_str().ok());
        let request_chain = turn.and_then(|turn| turn.chain.as_ref());
        let (arrived, arrived_wall) = record.arrived;
        let since_wall = arrived_wall.saturating_add(record.since.saturating_since(arrived));

        let call = LiveCall {
            id: self.call_id(serial, record),
            namespace: actor.namespace.to_string(),
            actor_type: actor.actor_type.to_string(),
            actor_id: actor.actor_id.to_string(),
            method: record.method(),
            waits: record.is_waiting(),
            age_ms: u64::try_from(
                clock::monotonic()
                    .saturating_since(record.since)
                    .as_millis(),
            )
            .unwrap_or(u64::MAX),
            since: since_wall.as_micros(),
            caller: caller.map(str::to_owned),
            cause: turn.and_then(|turn| turn.cause).map(turn_mark),
            chain: request_chain.and_then(chain_text),
            is_abandoned: turn.is_some_and(|turn| turn.abandoned_body.0.get().is_some()),
            ..LiveCall::default()
        };
        if let Some(inherited) = &record.inherited {
            return LiveCall {
                id: call.id,
                age_ms: call.age_ms,
                ..LiveCall::clone(inherited)
            };
        }

        match &record.stage {
            CallStage::Transient | CallStage::Queued(_) => call,
            // A restarting call cannot be refused. Leave out what could prove a cycle, so that it
            // is not chosen as the victim.
            CallStage::Restarting => LiveCall {
                cause: None,
                chain: None,
                ..call
            },
            CallStage::Running {
                host, span, chain, ..
            } => LiveCall {
                host: host.map(|host| host.0),
                host_app: host.and_then(|host| self.catalog.app_id(host)),
                mark: span.map(turn_mark),
                chain: chain.as_ref().or(request_chain).and_then(chain_text),
                begins_chain: chain.is_some() && request_chain.is_none(),
                ..call
            },
        }
    }

    /// Formats which turn the actor runs, where, for how long, and which calls wait behind it.
    /// Returns `None` if it runs none.
    fn format_status(&self, table: &CallRecords, actor: &ActorKey) -> Option<String> {
        let (serial, record) = table
            .for_actor(actor)
            .find(|(_, record)| record.is_running())?;
        let turn = self.describe(serial, record);
        let host = turn
            .host
            .map(|host| format!(" on node {}", self.catalog.node_name(NodeId(host))));

        let mut waiters = table
            .for_actor(actor)
            .filter(|(_, record)| record.is_waiting());
        let queue_status = match (waiters.next(), waiters.count()) {
            (None, _) => "no call waits behind it".to_owned(),
            (Some((_, first)), 0) => format!("{} waits behind it", first.method()),
            (Some((_, first)), more) => {
                format!("{} and {more} more wait behind it", first.method())
            }
        };

        Some(format!(
            "{turn} has run for {:.1?}{}, and {queue_status}",
            turn.age(),
            host.unwrap_or_default()
        ))
    }
}

impl CallRecords {
    /// The records of one actor with their serial numbers.
    fn for_actor<'a>(&'a self, actor: &'a ActorKey) -> impl Iterator<Item = (u64, &'a CallRecord)> {
        let hash = actor.stable_hash();
        let same_hash = self.by_key.range((hash, 0)..=(hash, u64::MAX));
        same_hash
            .filter(move |(_, record)| record.actor == *actor)
            .map(|(&(_, serial), record)| (serial, &**record))
    }
}

impl CallRecord {
    fn new(actor: &ActorKey, kind: TurnKind, arrived: (Instant, Timestamp)) -> Self {
        let (since, _) = arrived;
        Self {
            actor: actor.clone(),
            kind,
            turn: None,
            inherited: None,
            arrived,
            stage: CallStage::Transient,
            since,
            is_logged: false,
            has_blocked_call: false,
            cycle: None,
        }
    }

    fn enter_stage(&mut self, stage: CallStage, now: Instant) {
        self.stage = stage;
        self.since = now;
        self.is_logged = false;
    }

    /// Whether the call waits (`true`) or runs (`false`). Returns `None` if it does neither.
    const fn waits(&self) -> Option<bool> {
        match self.stage {
            CallStage::Transient => None,
            CallStage::Queued(_) | CallStage::Restarting => Some(true),
            CallStage::Running { .. } => Some(false),
        }
    }

    fn is_waiting(&self) -> bool {
        self.waits() == Some(true)
    }

    fn is_running(&self) -> bool {
        self.waits() == Some(false)
    }

    fn method(&self) -> String {
        if let Some(inherited) = &self.inherited {
            return inherited.method.clone();
        }
        match self.kind {
            TurnKind::Deactivate => callboard_actors_core::deadlock::DEACTIVATION.to_owned(),
            TurnKind::Exclusive => "(write)".to_owned(),
            TurnKind::Call | TurnKind::Reminder | TurnKind::Timer => self
                .turn
                .as_ref()
                .map(|turn| turn.method().to_owned())
                .unwrap_or_default(),
        }
    }
}

/// One call in the tracker. Dropping it removes the call.
pub(super) struct TrackedCall {
    tracker: Arc<CallTracker>,
    key: (u64, u64),
}

impl TrackedCall {
    /// Waits for the call's first turn, or until the call is refused as the victim of a cycle.
    pub async fn wait_for_admission<T>(
        &self,
        admission: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            admission = admission => match admission {
                Err(Error::NoTurn(waited, _)) => Err(Error::NoTurn(waited, self.describe_blocker())),
                other => other,
            },
            // This branch is polled, and so marks the call as queued, only if the call has to wait.
            Ok(cycle) = self.wait_for_refusal() => {
                tracing::error!("deadlock: {cycle}. The last of these calls fails, so that the \
                     others can go on");
                Err(Error::Deadlock(cycle))
            }
        }
    }

    /// Marks the call as queued, and resolves with the text of a cycle if it becomes the victim.
    async fn wait_for_refusal(&self) -> Result<String, oneshot::error::RecvError> {
        let (refusal, refused) = oneshot::channel();
        self.enter(CallStage::Queued(refusal));
        refused.await
    }

    /// Records that the turn goes to its host, and returns its own span, by which its calls are
    /// recognised. `current` is the span that its request has.
    pub fn mark_dispatched(
        &self,
        turn: &ActorTurn,
        start: &TurnStart,
        host: NodeId,
        current: Option<SpanContext>,
    ) -> Option<SpanContext> {
        let now = clock::monotonic();
        let mut table = self.tracker.table.lock();
        let record = table.by_key.get_mut(&self.key)?;

        // A restarted call needs a new mark: the handler of its earlier dispatch may still run, and
        // its calls are not those of this turn.
        let taken = if matches!(record.stage, CallStage::Restarting) {
            current
        } else {
            turn.cause
        };
        let span = SpanContext::for_turn(current, taken, rand::random);

        let stage = CallStage::Running {
            id: Some(start.turn),
            host: Some(host),
            span: Some(span),
            chain: start.chain.clone(),
        };
        record.enter_stage(stage, now);
        Some(span)
    }

    /// Records that a deactivation or an exclusive write has its turn. Returns the span for its
    /// `DELETE`, by which the calls of the app's hook are recognised.
    pub fn mark_running(&self, host: Option<NodeId>) -> SpanContext {
        let span = SpanContext::for_turn(None, None, rand::random);
        self.enter(CallStage::Running {
            id: None,
            host,
            span: Some(span),
            chain: None,
        });
        span
    }

    /// Records that the call has lost its turn, and waits for another one.
    pub fn mark_restarting(&self) {
        self.enter(CallStage::Restarting);
    }

    fn enter(&self, stage: CallStage) {
        let now = clock::monotonic();
        if let Some(record) = self.tracker.table.lock().by_key.get_mut(&self.key) {
            record.enter_stage(stage, now);
        }
    }

    /// Describes what blocks the call, as a suffix for its timeout error.
    fn describe_blocker(&self) -> String {
        let table = self.tracker.table.lock();
        let Some(record) = table.by_key.get(&self.key) else {
            return String::new();
        };

        let texts = [
            self.tracker.format_status(&table, &record.actor),
            record.cycle.clone(),
        ];
        texts
            .into_iter()
            .flatten()
            .fold(String::new(), |all, text| all + ". " + &text)
    }
}

impl Drop for TrackedCall {
    fn drop(&mut self) {
        // The record may have the last reference to a large body, so it is dropped after the lock
        // is released.
        let _record = self.tracker.table.lock().by_key.remove(&self.key);
    }
}
