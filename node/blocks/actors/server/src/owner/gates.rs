//! The output gates of one epoch. An *output gate* buffers, or *holds*, the writes of an
//! activation's turn, so that they commit together at its end, or not at all.
//!
//! If its type commits at the end of a turn, an activation has a gate from its first turn until it
//! begins to end. An activation of a different type has one from a turn that handles a pub/sub
//! event or has an idempotency key, until its next ordinary turn. The rules are in
//! [`callboard_actors_core::output_gate`]; this module gives them a lock, and lets tasks wait for a
//! change.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use callboard_actors_core::handlers::WriteOrigin;
use callboard_actors_core::output_gate::{CommitNumber, GateLimits, OutputGate};
use callboard_base::held::HeldMemory;
use callboard_base::problems::{NodeProblems, Problem};
use callboard_machine::limits::{MAX_COMMAND_BYTES, MAX_OPS};
use callboard_machine::partition::idempotency::KeyOp;
use callboard_machine::partition::topic::TopicOp;
use callboard_machine::partition::{ActorOp, IntentId};
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::{ActorKey, FencingToken, NodeId, ShardKey, Timestamp, WriteNumber};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::held_intent::HeldIntent;
use crate::problems::WRITES_DISCARDED;
use crate::protocol::handover::{HandedGate, HandedWrite};

/// The number of gated types that are tracked by name. If there are more, every lookup takes the
/// lock.
const MAX_TRACKED_TYPES: usize = 16;

static DISCARDED_WRITE_LOG: RepeatedLine = RepeatedLine::new();

/// What a held operation changes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HeldRow {
    State(String),
    Reminder(String),
    /// The events of one request to publish. The number keeps them apart, and in their order.
    Published(u64),
    /// The record of which events of a topic shard the actor has handled for a consumer group.
    Seen(Box<(ShardKey, String)>),
    /// An idempotency key, by its id.
    Key(String),
    /// The record by which the loss of a held reminder change is reported (see `intents`).
    Intent(IntentId),
}

/// The turns whose writes a gate holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GateScope {
    /// All turns, because the host has the actor's type in `--commit-at-turn-end`.
    AllTurns,
    /// The turns that handle an event, or a call with an idempotency key.
    EventTurns,
}

/// The last operation on a row.
pub(super) struct HeldOp {
    pub op: ActorOp,
    /// The time and the number of the write that it came with.
    pub now: Timestamp,
    pub number: Option<WriteNumber>,
    pub origin: WriteOrigin,
    /// Counts the operation against the node's memory limit for held writes, until it is dropped.
    pub _memory: HeldMemory,
    /// The intent that the operation deletes.
    pub _intent: Option<Arc<HeldIntent>>,
}

pub(super) type HeldOps = OutputGate<HeldRow, HeldOp>;

/// The gate of one activation.
pub(super) struct ActivationGate {
    pub actor: ActorKey,
    pub token: FencingToken,
    pub host: NodeId,
    pub scope: GateScope,
    /// How many requests to publish the gate has taken.
    published: AtomicU64,
    held: Mutex<HeldOps>,
    /// Notified when a commit has ended.
    resolved: Notify,
    problems: NodeProblems,
}

impl ActivationGate {
    /// Locks the held writes. The guard must be dropped before an `await`, and before the table of
    /// the epoch is locked.
    pub fn held(&self) -> MutexGuard<'_, HeldOps> {
        self.held.lock()
    }

    /// The row of the next request to publish.
    fn next_published(&self) -> HeldRow {
        HeldRow::Published(self.published.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the row that an operation changes, or `None` if gates do not hold such an operation.
    pub fn row_for(&self, op: &ActorOp) -> Option<HeldRow> {
        match op {
            ActorOp::Upsert { key, .. } | ActorOp::Delete { key } => {
                Some(HeldRow::State(key.clone()))
            }
            ActorOp::PutReminder { name, .. } | ActorOp::DeleteReminder { name } => {
                Some(HeldRow::Reminder(name.clone()))
            }
            ActorOp::Topic {
                op: TopicOp::Publish { .. },
                ..
            } => Some(self.next_published()),
            ActorOp::Topic {
                shard,
                op: TopicOp::Seen { group, .. },
            } => Some(HeldRow::Seen(Box::new((shard.clone(), group.clone())))),
            ActorOp::Key(KeyOp::Use { key, .. }) => Some(HeldRow::Key(key.id.clone())),
            ActorOp::Intent { id, .. } => Some(HeldRow::Intent(*id)),
            ActorOp::Expect { .. }
            | ActorOp::ReminderFired { .. }
            | ActorOp::ReminderDropped { .. }
            | ActorOp::ReminderDiscarded { .. }
            | ActorOp::DeleteActor
            | ActorOp::Key(_)
            | ActorOp::Topic { .. } => None,
        }
    }

    /// Copies the gate for the next owner. Returns `None` if it holds no running turn any more.
    pub fn to_handed(&self) -> Option<HandedGate> {
        let held = self.held();
        let writes = held.turn_values().map(|write| HandedWrite {
            op: write.op.clone(),
            now: write.now,
            origin: write.origin,
        });
        let covers_all_turns = self.scope == GateScope::AllTurns;
        held.is_in_turn().then(|| HandedGate {
            covers_all_turns,
            writes: writes.collect(),
        })
    }

    /// Calls `ready` at once and after each commit, until it returns a value.
    pub async fn wait_until<R>(&self, ready: impl Fn(&mut HeldOps) -> Option<R>) -> R {
        loop {
            let resolved = self.resolved.notified();
            let found = ready(&mut self.held());
            if let Some(found) = found {
                return found;
            }
            resolved.await;
        }
    }

    /// Records that the commit in flight is durable, and wakes the waiting tasks.
    pub fn finish_commit(&self) {
        self.held().finish_commit();
        self.resolved.notify_waiters();
    }

    /// Discards the writes of the running turn. See [`OutputGate::discard_turn`].
    pub fn discard_turn(&self) -> CommitNumber {
        let mut held = self.held();
        self.report_discarded(held.turn_values());
        held.discard_turn()
    }

    /// Drops all held writes, and wakes the waiting tasks.
    pub fn fail(&self) {
        let mut held = self.held();
        self.report_discarded(held.values());
        held.fail();
        drop(held);
        self.resolved.notify_waiters();
    }

    /// Reports the discarded writes whose trace was not that of the turn.
    ///
    /// Such a write may come from another client, which would not learn of the loss. No intent is
    /// committed for it in advance, because that would also delay the turn's own writes: tracing
    /// libraries in the turn start new traces, too.
    fn report_discarded<'a>(&self, ops: impl Iterator<Item = &'a HeldOp>) {
        let count = ops
            .filter(|write| write.origin == WriteOrigin::OtherTrace)
            .count();
        if count == 0 {
            return;
        }

        if let Some(left_out) = DISCARDED_WRITE_LOG.record() {
            tracing::warn!(
                actor = %self.actor,
                left_out,
                "a write of another trace is discarded with a turn that has failed"
            );
        }
        self.problems
            .record(writes_discarded(&self.actor), count as u64);
    }
}

/// The gates of one epoch, by actor.
pub(super) struct ActivationGates {
    /// The types that have had a gate. Actors of other types need no lock to know that they have
    /// none.
    types: [OnceLock<Arc<str>>; MAX_TRACKED_TYPES],
    gates: Mutex<HashMap<ActorKey, Arc<ActivationGate>>>,
    problems: NodeProblems,
}

impl ActivationGates {
    pub fn new(problems: NodeProblems) -> Self {
        Self {
            types: Default::default(),
            gates: Mutex::default(),
            problems,
        }
    }

    /// The gate of the actor's activation, if it has one.
    pub fn get(&self, actor: &ActorKey) -> Option<Arc<ActivationGate>> {
        // The fast path: no type has had a gate yet.
        self.types[0].get()?;
        let is_tracked = self
            .types
            .iter()
            .map_while(OnceLock::get)
            .any(|name| *name == actor.actor_type);
        // While the last entry is free, the list is complete, so other types have no gate.
        if !is_tracked && self.types[MAX_TRACKED_TYPES - 1].get().is_none() {
            return None;
        }

        self.gates.lock().get(actor).cloned()
    }

    /// Makes the gate of an activation. The caller has the actor's turn.
    pub fn open(
        &self,
        actor: &ActorKey,
        token: FencingToken,
        host: NodeId,
        scope: GateScope,
    ) -> Arc<ActivationGate> {
        // Track the type in the first free entry, unless it is there already.
        for name in &self.types {
            if *name.get_or_init(|| actor.actor_type.clone()) == actor.actor_type {
                break;
            }
        }

        let held = Mutex::new(HeldOps::new(GateLimits {
            keys: MAX_OPS,
            bytes: MAX_COMMAND_BYTES,
        }));
        let gate = Arc::new(ActivationGate {
            actor: actor.clone(),
            token,
            host,
            scope,
            published: AtomicU64::new(0),
            held,
            resolved: Notify::new(),
            problems: self.problems.clone(),
        });

        self.gates.lock().insert(actor.clone(), gate.clone());
        gate
    }

    /// Waits for the commits of the actor's activation, and removes its gate. The caller has the
    /// actor's turn, and ends the activation next. So neither an exclusive write nor the next
    /// activation overtakes a held write.
    pub async fn retire(&self, actor: &ActorKey) {
        if let Some(gate) = self.get(actor) {
            gate.wait_until(|held| held.retire().then_some(())).await;
            self.gates.lock().remove(actor);
        }
    }

    /// Drops the writes of running turns without a report, because the next owner has them.
    pub fn hand_over(&self) {
        for gate in self.gates.lock().values() {
            gate.held().discard_turn();
        }
    }

    /// Fails all that is held, because the epoch has ended.
    pub fn end(&self) {
        let mut gates: Vec<_> = self.gates.lock().drain().map(|(_, gate)| gate).collect();
        // The simulation needs the same order in each run.
        gates.sort_unstable_by_key(|gate| gate.token.activation);
        for gate in gates {
            gate.fail();
        }
    }
}

/// Returns the problem of a type whose failed turns have discarded writes that may come from other
/// clients.
pub(super) fn writes_discarded(actor: &ActorKey) -> Problem {
    let summary = format!(
        "failed turns of {} have discarded writes that may come from other clients",
        actor.actor_type
    );
    let advice =
        "let other clients call a method of the actor, and let its turns pass their traceparent on";
    Problem::new(WRITES_DISCARDED, summary, advice).with_subject(&*actor.actor_type)
}
