//! Tracks the handlers that may be running in an app, to attribute each write to its turn.
//!
//! A write names only its actor, and the [`fence`](super::fence) gives it the token of the actor's
//! current instance. This is correct as long as the host sees every handler finish. It cannot see
//! an *orphan* finish: a handler whose request the node or the app's server has abandoned. An
//! orphan's write would be attributed to a later turn.
//!
//! ```text
//!   Running --the app responds--> (forgotten)
//!      |---the app responds after a move has cut the turn off--------------------------> CutOff
//!      |---the node exits, or either side gives up--> Orphan --the app exits-----------> CutOff
//!      |                                                 | timeout
//!      |---the handler has probably crashed---------> Suspect --the app exits, timeout-> Failed
//!      \---the app responds with an error----------------------------------------------> Failed
//! ```
//!
//! Three rules prevent such writes:
//!
//! - An actor with an orphan is *quarantined*: the app receives no requests for it, and may not
//!   write its state.
//! - A write or a publish is always refused if its context names a turn of the same actor that was
//!   cut off.
//! - After the quarantine, the handler is a *suspect* as long as the app's process lives. Its actor
//!   runs in that app only if no other can host it, and may write its state only during turns.
//!
//! A turn is *cut off* when the node stops waiting for it, and *gated* if the owner buffers its
//! writes and events until it ends. Its *mark* is the part of the trace context that identifies it.
//!
//! The term "orphan" and the idea of waiting for orphans to expire are from Nelson, "Remote
//! Procedure Call", 1981.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use callboard_types::ActorKey;
use callboard_util::Instant;
use slab::Slab;
use xxhash_rust::xxh3::xxh3_64;

use super::deadlock::TurnMark;

/// The number of cut-off turns that the table remembers before it forgets the oldest ones.
///
/// Orphans do not count. Failed turns have a separate quota of the same size: they are frequent,
/// and must not push the others out. So have suspects.
const MAX_CUT_OFF: usize = 16_384;
/// The number of cut-off turns remembered per actor. Each turn and each write of the actor scans
/// all of them.
const MAX_CUT_OFF_PER_ACTOR: usize = 64;

/// A hash of an actor's key, the same in all builds. A collision is harmless: the two actors merely
/// share their quarantines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActorDigest(pub u64);

impl ActorDigest {
    /// Stands for all actors, when it is not known which of them had a handler.
    pub const ALL: Self = Self(0);

    /// Hashes an actor's key. The result is never [`Self::ALL`].
    pub fn new(actor: &ActorKey) -> Self {
        Self(actor.stable_hash().max(1))
    }
}

/// What the headers of a request say about its turn. Most SDKs send nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TurnContext {
    /// The turn mark from `traceparent`. A tracing library replaces the mark, and keeps the trace.
    pub turn: Option<TurnMark>,
    /// A hash of `Dapr-Reentrancy-Id`. Never 0.
    pub chain: Option<u64>,
}

impl TurnContext {
    /// Creates a context from a turn mark and a reentrancy id.
    pub fn new(turn: Option<TurnMark>, chain: Option<&[u8]>) -> Self {
        Self {
            turn,
            chain: chain.map(|id| xxh3_64(id).max(1)),
        }
    }

    fn is_same_turn(self, other: Self) -> bool {
        self.turn.is_some() && self.turn == other.turn
    }

    /// Whether both are in one trace or in one call chain.
    fn is_related(self, other: Self) -> bool {
        let same_trace = matches!((self.turn, other.turn), (Some(this), Some(other)) if this.trace == other.trace);
        same_trace || (self.chain.is_some() && self.chain == other.chain)
    }
}

/// A time, and the process of the app at that time. Each process has a higher number than the one
/// before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppMoment {
    /// The time on the monotonic clock.
    pub time: Instant,
    /// The number of the process.
    pub process: u64,
}

impl AppMoment {
    fn is_before(self, end: Self) -> bool {
        self.time < end.time && self.process <= end.process
    }
}

/// What the host knows of a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandlerState {
    /// The host waits for its response.
    Running,
    /// The handler may still run in this process. Its actor is quarantined until this time.
    Orphan(AppMoment),
    /// The handler has probably ended, but may run until this time, in this process.
    Suspect(AppMoment),
    /// The handler has ended, or is assumed to have ended. Its context is not valid any more.
    CutOff,
    /// The handler has ended as in `CutOff`, but the app ended the turn, not the node.
    Failed,
}

/// One request to the app: a turn or a deactivation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppHandler {
    /// The actor that the request is for.
    pub actor: ActorDigest,
    /// The context that was sent to the app with the request.
    pub context: TurnContext,
    /// Whether the owner holds the writes and the events of the turn until its end.
    pub is_gated: bool,
    /// Whether a later handler of the actor has the same trace or chain, as after a retry. In that
    /// case only the mark identifies this handler.
    pub is_repeated: bool,
    /// Whether the handler runs, may still run, or has ended.
    pub state: HandlerState,
}

impl AppHandler {
    fn is_orphan(&self, now: AppMoment) -> bool {
        matches!(self.state, HandlerState::Orphan(until) if now.is_before(until))
    }

    /// Whether the handler may run although the host does not wait for it.
    fn may_run(&self, now: AppMoment) -> bool {
        match self.state {
            HandlerState::Orphan(until) => now.process <= until.process,
            HandlerState::Suspect(until) => now.is_before(until),
            HandlerState::Running | HandlerState::CutOff | HandlerState::Failed => false,
        }
    }

    fn is_running(&self) -> bool {
        self.state == HandlerState::Running
    }
}

/// What a write changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteTarget {
    /// Actor state, which only the actor's instance is expected to write.
    State,
    /// A reminder, which other clients may change, too.
    Reminder,
}

/// Where a write comes from, as far as its context shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOrigin {
    /// The actor's running turn.
    Turn,
    /// Either the running turn or another client.
    Unknown,
    /// A trace that no running turn of the actor has: another client, or a tracing library in
    /// the turn.
    OtherTrace,
}

/// A write is refused, because it may come from a handler whose turn was cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OrphanWrite {
    /// The write's context belongs to a turn that was cut off.
    #[error("the request belongs to a turn that was cut off")]
    CutOff,
    /// The actor is quarantined.
    #[error("this app may still run a handler of the actor that was cut off; see --orphan-timeout")]
    Quarantined,
    /// The actor has a suspect, and no turn.
    #[error(
        "this app may still run an abandoned handler of the actor, and the write is outside of any \
         turn; call a method of the actor instead, or restart the app"
    )]
    BetweenTurns,
}

/// The handlers of one app. Each keeps its slot, a small number, until the table forgets it.
#[derive(Debug, Default)]
pub struct HandlerTable {
    handlers: Slab<AppHandler>,
    by_actor: BTreeSet<(ActorDigest, usize)>,
    /// The turns whose publishes are not simply sent: `Some(actor)` for a running gated turn, whose
    /// events commit with it, and `None` for a turn that may not publish at all.
    by_mark: BTreeMap<TurnMark, Option<ActorKey>>,
    /// The slots of orphans and suspects.
    orphans: BTreeSet<usize>,
    /// The slots of cut-off handlers, oldest first.
    cut_off: VecDeque<usize>,
    /// The slots of failed handlers, oldest first.
    failed: VecDeque<usize>,
    /// The slots that [`Self::take_changed`] returns next.
    changed: Vec<usize>,
}

impl HandlerTable {
    /// Adds a handler whose request is about to go to the app, and returns its slot.
    pub fn begin(&mut self, actor: &ActorKey, handler: AppHandler) -> usize {
        debug_assert_eq!(handler.state, HandlerState::Running);
        for slot in slots_for(&self.by_actor, handler.actor) {
            let earlier = &mut self.handlers[slot];
            let is_cut_off = earlier.state != HandlerState::Running;
            if is_cut_off && !earlier.is_repeated && earlier.context.is_related(handler.context) {
                earlier.is_repeated = true;
                self.changed.push(slot);
            }
        }

        match handler.context.turn {
            Some(mark) if handler.is_gated => self.by_mark.insert(mark, Some(actor.clone())),
            // A retry may have the mark of its failed attempt, and must be allowed to publish.
            Some(mark) => self.by_mark.remove(&mark),
            None => None,
        };
        self.insert(handler)
    }

    /// Adds a handler that an earlier process of the node has called.
    pub fn inherit(&mut self, handler: AppHandler) {
        let slot = self.insert(handler);
        self.set_state(slot, handler.state);
    }

    /// Forgets a handler: the app has responded, or never received the request.
    pub fn forget(&mut self, slot: usize) {
        let handler = self.handlers.remove(slot);
        self.by_actor.remove(&(handler.actor, slot));
        if let Some(mark) = handler.context.turn {
            self.by_mark.remove(&mark);
        }
    }

    /// Cuts off the actor's running turns. Their handlers keep running, but may not publish any
    /// more.
    pub fn cut_off(&mut self, actor: &ActorKey) {
        let running = self
            .handlers_for(ActorDigest::new(actor))
            .filter(|handler| handler.is_running());
        let marks: Vec<_> = running.filter_map(|handler| handler.context.turn).collect();
        self.by_mark
            .extend(marks.into_iter().map(|mark| (mark, None)));
    }

    /// Moves a handler that the host has stopped waiting for to `state`.
    pub fn set_state(&mut self, slot: usize, mut state: HandlerState) {
        debug_assert_ne!(state, HandlerState::Running, "a handler never runs again");
        // One suspect stands for all of its actor, so that repeated crashes do not fill the table.
        if let HandlerState::Suspect(until) = &mut state
            && let Some((earlier, earlier_until)) = self.other_suspect(slot)
        {
            if earlier_until.process == until.process {
                until.time = until.time.max(earlier_until.time);
            }
            self.set_state(earlier, HandlerState::Failed);
        }

        let handler = &mut self.handlers[slot];
        handler.state = state;

        // A turn without a gate that the app itself has ended keeps what it has written, and may
        // still publish.
        let is_void =
            handler.is_gated || matches!(state, HandlerState::Orphan(_) | HandlerState::CutOff);
        if is_void && let Some(mark) = handler.context.turn {
            self.by_mark.insert(mark, None);
        }

        self.changed.push(slot);
        if matches!(state, HandlerState::CutOff | HandlerState::Failed) {
            self.orphans.remove(&slot);
            self.remember_ended(slot);
        } else {
            self.orphans.insert(slot);
        }
    }

    /// Ends the handlers whose app process has exited. Orphans whose quarantine is over become
    /// suspects until `suspect_until`. Returns the actors that are still quarantined.
    pub fn expire(&mut self, now: AppMoment, suspect_until: Instant) -> BTreeSet<ActorDigest> {
        for slot in Vec::from_iter(self.orphans.iter().copied()) {
            // An earlier step of this loop may have ended it.
            let Some(&handler) = self.handlers.get(slot) else {
                continue;
            };
            let state = match handler.state {
                HandlerState::Orphan(_) if handler.is_orphan(now) => continue,
                HandlerState::Orphan(until)
                    if handler.may_run(now) && self.orphans.len() <= MAX_CUT_OFF =>
                {
                    HandlerState::Suspect(AppMoment {
                        time: suspect_until,
                        ..until
                    })
                }
                HandlerState::Orphan(_) => HandlerState::CutOff,
                HandlerState::Suspect(_) if !handler.may_run(now) => HandlerState::Failed,
                HandlerState::Suspect(_)
                | HandlerState::Running
                | HandlerState::CutOff
                | HandlerState::Failed => continue,
            };
            self.set_state(slot, state);
        }

        let handlers = self.orphans.iter().map(|slot| &self.handlers[*slot]);
        handlers
            .filter(|handler| handler.is_orphan(now))
            .map(|handler| handler.actor)
            .collect()
    }

    /// Whether the app may still run an orphan or a suspect of the actor.
    pub fn may_run_orphan(&self, actor: &ActorKey, now: impl Fn() -> AppMoment) -> bool {
        !self.orphans.is_empty()
            && self
                .handlers_for(ActorDigest::new(actor))
                .any(|handler| handler.may_run(now()))
    }

    /// Whether the actor is quarantined. `now` is called only if there is any orphan.
    pub fn is_quarantined(&self, actor: &ActorKey, now: impl Fn() -> AppMoment) -> bool {
        !self.orphans.is_empty()
            && [ActorDigest::ALL, ActorDigest::new(actor)]
                .into_iter()
                .any(|actor| self.has_orphan(actor, now()))
    }

    /// Determines where a write of the app to this actor comes from.
    ///
    /// # Errors
    ///
    /// The write may come from a handler whose turn was cut off.
    pub fn origin(
        &self,
        actor: &ActorKey,
        context: TurnContext,
        target: WriteTarget,
        now: impl Fn() -> AppMoment,
    ) -> Result<WriteOrigin, OrphanWrite> {
        let origin = self.origin_by_context(actor, context, target)?;

        // Other clients may change the reminders of a quarantined actor. But a trace proves a
        // different client only if the traces of all orphans are known.
        let is_from_other_client = || {
            (target, origin) == (WriteTarget::Reminder, WriteOrigin::OtherTrace)
                && !self.has_orphan(ActorDigest::ALL, now())
                && !self
                    .handlers_for(ActorDigest::new(actor))
                    .any(|handler| handler.context.is_related(context))
        };
        if self.is_quarantined(actor, &now) && !is_from_other_client() {
            return Err(OrphanWrite::Quarantined);
        }

        let has_turn = || {
            self.handlers_for(ActorDigest::new(actor))
                .any(AppHandler::is_running)
        };
        if target == WriteTarget::State && self.is_in_doubt(actor, context, &now) && !has_turn() {
            return Err(OrphanWrite::BetweenTurns);
        }
        Ok(origin)
    }

    /// Whether a write may come from a suspect: the actor has one, and the context does not belong
    /// to a running turn.
    pub fn is_in_doubt(
        &self,
        actor: &ActorKey,
        context: TurnContext,
        now: impl Fn() -> AppMoment,
    ) -> bool {
        self.may_run_orphan(actor, now)
            && !self
                .handlers_for(ActorDigest::new(actor))
                .any(|handler| handler.is_running() && handler.context.is_related(context))
    }

    /// Returns the actor whose running, gated turn has this mark. A request to publish names no
    /// actor.
    ///
    /// # Errors
    ///
    /// The turn with this mark was cut off, with or without a gate.
    pub fn gated_turn(&self, mark: TurnMark) -> Result<Option<ActorKey>, OrphanWrite> {
        self.by_mark
            .get(&mark)
            .map(|actor| actor.clone().ok_or(OrphanWrite::CutOff))
            .transpose()
    }

    /// Takes the slots of orphans and of cut-off handlers that have changed since the last call.
    pub fn take_changed(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the handler in `slot`, or `None` if the slot is free.
    pub fn get(&self, slot: usize) -> Option<&AppHandler> {
        self.handlers.get(slot)
    }

    fn origin_by_context(
        &self,
        actor: &ActorKey,
        context: TurnContext,
        target: WriteTarget,
    ) -> Result<WriteOrigin, OrphanWrite> {
        if context == TurnContext::default() {
            return Ok(WriteOrigin::Unknown);
        }

        let actor = ActorDigest::new(actor);
        let related = || {
            self.handlers_for(actor)
                .filter(|handler| handler.context.is_related(context))
        };
        let is_running = AppHandler::is_running;

        // A retry may have the mark of its failed attempt, so prefer the handler that runs.
        let same_turn = related().filter(|handler| handler.context.is_same_turn(context));
        if let Some(same_turn) = same_turn.max_by_key(|handler| handler.is_running()) {
            return if is_running(same_turn) {
                Ok(WriteOrigin::Turn)
            } else {
                Err(OrphanWrite::CutOff)
            };
        }

        if related().any(is_running) {
            return Ok(WriteOrigin::Unknown);
        }
        // Only state writes are refused: the caller of the cut-off turn has the same trace, and may
        // go on to register a reminder.
        if target == WriteTarget::State && related().any(|handler| !handler.is_repeated) {
            return Err(OrphanWrite::CutOff);
        }
        Ok(if context.turn.is_some() {
            WriteOrigin::OtherTrace
        } else {
            WriteOrigin::Unknown
        })
    }

    fn insert(&mut self, handler: AppHandler) -> usize {
        let slot = self.handlers.insert(handler);
        self.by_actor.insert((handler.actor, slot));
        slot
    }

    /// Keeps a handler that was cut off or has failed, and forgets the oldest one of its state at a
    /// limit.
    fn remember_ended(&mut self, slot: usize) {
        let AppHandler { actor, state, .. } = self.handlers[slot];
        let actor_count = self
            .handlers_for(actor)
            .filter(|handler| handler.state == state)
            .count();
        let queue = if state == HandlerState::Failed {
            &mut self.failed
        } else {
            &mut self.cut_off
        };
        queue.push_back(slot);

        let oldest = if actor_count > MAX_CUT_OFF_PER_ACTOR {
            queue
                .iter()
                .position(|slot| self.handlers[*slot].actor == actor)
        } else {
            (queue.len() > MAX_CUT_OFF).then_some(0)
        };
        if let Some(slot) = oldest.and_then(|index| queue.remove(index)) {
            self.forget(slot);
            self.changed.push(slot);
        }
    }

    /// Finds another suspect of the actor of `slot`. Returns its slot, and until when it may run.
    fn other_suspect(&self, slot: usize) -> Option<(usize, AppMoment)> {
        let others = slots_for(&self.by_actor, self.handlers[slot].actor);
        others.filter(|other| *other != slot).find_map(|other| {
            let HandlerState::Suspect(until) = self.handlers[other].state else {
                return None;
            };
            Some((other, until))
        })
    }

    fn has_orphan(&self, actor: ActorDigest, now: AppMoment) -> bool {
        self.handlers_for(actor)
            .any(|handler| handler.is_orphan(now))
    }

    fn handlers_for(&self, actor: ActorDigest) -> impl Iterator<Item = &AppHandler> {
        slots_for(&self.by_actor, actor).map(|slot| &self.handlers[slot])
    }
}

fn slots_for(
    by_actor: &BTreeSet<(ActorDigest, usize)>,
    actor: ActorDigest,
) -> impl Iterator<Item = usize> {
    by_actor
        .range((actor, 0)..=(actor, usize::MAX))
        .map(|(_, slot)| *slot)
}

#[cfg(test)]
mod tests;
