//! The owner of a partition during one epoch, as a state machine.
//!
//! One node at a time owns a partition. It runs the turns of the partition's actors in the apps of
//! *hosts*, and commits their writes to the partition's log. Each time that a node becomes the
//! owner, it claims the next *epoch* in that log. The log and the hosts then refuse older epochs. The
//! *owner lease* proves for a short time that no later epoch exists. A *host lease* lets a host run
//! the owner's turns.
//!
//! An *activation* is the time in which an actor has an *instance*, an object in one app. Its fencing
//! token names the epoch and the activation.
//!
//! Each method of [`Owner`] is an event. It changes the state, and returns what the *driver*, the
//! server code with the clock and the sockets, has to do. `model_test` drives it through every order
//! of events.
//!
//! # A turn
//!
//! 1. [`Owner::admit`] gives a call the lock of its actor, or queues it.
//! 2. [`Mailboxes::dispatch`] issues the fencing token, with which the driver sends the request to
//!    the host.
//! 3. The app writes. By default each write goes to the log at once ([`Owner::begin_write`]). In a
//!    turn that must commit as a whole, it is buffered in the activation's
//!    [output gate](crate::output_gate) instead ([`Owner::begin_commit`]).
//! 4. The app responds. [`Owner::begin_end`] says which owner ends the turn.
//! 5. The driver proposes the buffered writes, and [`Owner::finish`] frees the lock. The next turn
//!    may start already, because it reads through the gate and commits behind this one.
//! 6. The driver waits until the writes are durable, checks the owner lease, releases the response,
//!    and reports [`Owner::end_commit`].
//!
//! # A hand-over
//!
//! When the partition moves from node A to node B, its running turns continue.
//!
//! 1. A waits for its jobs, the work without a turn, while turns continue ([`Owner::pause_jobs`]).
//! 2. A waits for the writes under way, and ends its epoch ([`Handover`]). Its *notice* gives
//!    the lock and the buffered writes of each running turn to B. A stays the *origin* of these
//!    turns: it has their callers, and gets the responses of the apps ([`Origin`]).
//! 3. B claims the next epoch, and *inherits* the turns ([`Takeover`]).
//! 4. For each of them, B asks A for the outcome, and ends the turn as in steps 5 and 6 above
//!    ([`Owner::begin_end_of_inherited`]). Then it sends its *verdict*, and A releases the response.
//!
//! An owner without a notice from the epoch right before its own inherits nothing: that is a
//! fail-over. Turns of older epochs can then neither commit nor respond.
//!
//! # Invariants
//!
//! - Exactly one owner ends a turn: the one that has its lock when the app has responded.
//! - An epoch is handed over only while no write and no end of a turn is under way. It takes no write
//!   afterwards.
//! - A write needs a token of this epoch, and of the actor's current activation.

mod handover;
mod notice;
mod origin;
mod takeover;

#[cfg(test)]
mod model_test;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use callboard_types::{ActorKey, Epoch, FencingToken, NodeId, ReentrancyId};
use callboard_util::Instant;

pub use self::handover::{Handover, HandoverDriver, HandoverProgress};
pub use self::notice::{HandedTurn, HandoverNotice, NoticeInbox, TurnOrigin};
pub use self::origin::Origin;
pub use self::takeover::{
    InheritedCall, PossibleHosts, Takeover, TakeoverEffect, TakeoverEvent, TokenRenewals,
};
use crate::fence::HostLeases;
use crate::lease_wait::OwnershipChange;
use crate::mailbox::{
    CallId, EpochToken, MailboxEffect, MailboxEffects, MailboxLimits, Mailboxes, TurnAdmission,
    TurnEnd, TurnId, TurnRefusal, TurnRequest,
};

/// The state of one epoch. `R` is the driver's handle for a turn in its [`Origin`].
#[derive(Debug, Clone)]
pub struct Owner<R> {
    /// The lock, the queue and the activation of each actor.
    pub mailboxes: Mailboxes,
    /// When each host's lease expires, and what hosts with an expired lease may still have.
    pub host_leases: HostLeases,
    node: NodeId,
    epoch: Epoch,
    phase: Phase,
    last_call: u64,
    /// The number of buffered writes and ends of turns that are under way.
    commits: usize,
    jobs: usize,
    /// No job begins while this is above 0.
    job_pauses: usize,
    is_stopping: bool,
    /// The running calls that began in an earlier epoch.
    inherited: BTreeMap<TurnId, TurnOrigin>,
    /// The actors with an inherited turn whose host has not confirmed the new token.
    unrenewed: BTreeSet<ActorKey>,
    /// The calls that began in this epoch, and that the next owner ends.
    handed: BTreeMap<TurnId, R>,
}

/// How far the hand-over of the epoch has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Serving,
    /// The hand-over waits for the commits in flight, so no write begins.
    Settling,
    HandedOver,
}

/// Which owner ends a turn whose app has responded. A driver may put a guard for the commit into `C`.
#[derive(Debug, PartialEq, Eq)]
pub enum TurnEnding<C, R> {
    /// This one. [`Owner::end_commit`] must follow, and no hand-over takes the turn until then.
    Here(C),
    /// The one that has inherited the turn. Give the outcome to the [`Origin`].
    HandedOver(R),
    /// None: the epoch has ended without a hand-over. The response must not be released.
    EpochOver,
}

/// Why a write may not begin. It has had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteRefusal {
    /// The partition is moving. Send the write again, to this owner or to the next.
    Moving,
    /// The activation that writes has ended.
    Fenced,
    /// The mailboxes cannot record the write.
    Mailbox(TurnRefusal),
}

/// Turns and writes.
impl<R> Owner<R> {
    /// Creates the state of an epoch that `node` has just claimed. A [`Takeover`] comes next.
    pub fn new(
        node: NodeId,
        token: EpochToken,
        limits: MailboxLimits,
        host_leases: HostLeases,
    ) -> Self {
        Self {
            mailboxes: Mailboxes::new(token, limits),
            host_leases,
            node,
            epoch: token.epoch,
            phase: Phase::Serving,
            last_call: 0,
            commits: 0,
            jobs: 0,
            job_pauses: 0,
            is_stopping: false,
            inherited: BTreeMap::new(),
            unrenewed: BTreeSet::new(),
            handed: BTreeMap::new(),
        }
    }

    /// Returns an id above those of all earlier calls of the epoch.
    pub fn next_call(&mut self) -> CallId {
        self.last_call += 1;
        CallId(self.last_call)
    }

    /// Starts, queues or refuses a call, as [`Mailboxes::admit`] does. While `max_turns` turns run,
    /// only calls from inside a turn are admitted: the running turns may need them in order to end.
    pub fn admit(
        &mut self,
        now: Instant,
        request: TurnRequest<'_>,
        max_turns: usize,
        new_chain: impl FnOnce() -> ReentrancyId,
    ) -> TurnAdmission {
        if request.chain.is_none() && self.mailboxes.counts().running >= max_turns {
            return TurnAdmission::Refused(TurnRefusal::TooManyWaiting);
        }
        self.mailboxes.admit(now, request, new_chain)
    }

    /// Starts a call again whose activation the host has refused, as [`Mailboxes::reopen`] does.
    pub fn reopen(&mut self, now: Instant, turn: TurnId) -> (TurnAdmission, MailboxEffects) {
        self.handed.remove(&turn);
        self.mailboxes.reopen(now, turn)
    }

    /// Begins a write of the activation with this token. The actor gets no further turn before
    /// [`Mailboxes::resolve_write`].
    ///
    /// # Errors
    ///
    /// See [`WriteRefusal`].
    pub fn begin_write(
        &mut self,
        actor: &ActorKey,
        token: FencingToken,
    ) -> Result<(), WriteRefusal> {
        self.check_serving()?;
        if token.epoch != self.epoch {
            // After `Fenced`, a host tries again only if it has the new token already.
            return Err(if self.unrenewed.contains(actor) {
                WriteRefusal::Moving
            } else {
                WriteRefusal::Fenced
            });
        }
        if !self.mailboxes.may_write(actor, token.activation) {
            return Err(WriteRefusal::Fenced);
        }
        self.mailboxes
            .begin_write(actor)
            .map_err(WriteRefusal::Mailbox)
    }

    /// Begins a write without a token, like [`Self::begin_write`].
    ///
    /// # Errors
    ///
    /// [`WriteRefusal::Fenced`] if the actor is active.
    pub fn begin_write_if_inactive(&mut self, actor: &ActorKey) -> Result<(), WriteRefusal> {
        self.check_serving()?;
        if self.mailboxes.activation_number(actor).is_some() {
            return Err(WriteRefusal::Fenced);
        }
        self.mailboxes
            .begin_write(actor)
            .map_err(WriteRefusal::Mailbox)
    }

    /// Begins a write to an output gate. [`Self::end_commit`] must follow.
    ///
    /// # Errors
    ///
    /// [`WriteRefusal::Moving`].
    pub fn begin_commit(&mut self) -> Result<(), WriteRefusal> {
        self.check_serving()?;
        self.commits += 1;
        Ok(())
    }

    /// Begins a commit that belongs to one that is under way, and may outlast it.
    /// [`Self::end_commit`] must follow.
    pub fn continue_commit(&mut self) {
        self.commits += 1;
    }

    /// Records the end of a commit, whatever its outcome.
    pub fn end_commit(&mut self) {
        self.commits -= 1;
    }

    /// Decides who ends a turn that this epoch has dispatched.
    pub fn begin_end(&mut self, turn: TurnId) -> TurnEnding<(), R> {
        if self.is_over() {
            let handed = self.handed.remove(&turn);
            return handed.map_or(TurnEnding::EpochOver, TurnEnding::HandedOver);
        }
        self.commits += 1;
        TurnEnding::Here(())
    }

    /// Decides who ends an inherited turn. Unless it has been handed over again, this owner owes
    /// the origin a verdict.
    pub fn begin_end_of_inherited(&mut self, turn: TurnId) -> TurnEnding<(), ()> {
        if self.inherited.remove(&turn).is_none() {
            return TurnEnding::HandedOver(());
        }
        if self.is_over() {
            return TurnEnding::EpochOver;
        }
        self.commits += 1;
        TurnEnding::Here(())
    }

    /// Frees the lock of a turn, so that the actor's next call starts.
    pub fn finish(&mut self, now: Instant, turn: TurnId, end: TurnEnd) -> MailboxEffects {
        // If the turn was handed over, the next owner must not wait for its outcome any more.
        self.handed.remove(&turn);
        self.mailboxes.finish(now, turn, end)
    }

    fn check_serving(&self) -> Result<(), WriteRefusal> {
        match self.phase {
            Phase::Serving => Ok(()),
            Phase::Settling | Phase::HandedOver => Err(WriteRefusal::Moving),
        }
    }
}

/// Jobs, and the end of the epoch. A *job* is work that no other owner can inherit: a scheduled job
/// of an app, or the work of the broker or of workflows.
impl<R> Owner<R> {
    /// Begins a job, unless the node stops or the partition is about to move. [`Self::end_job`] must
    /// follow.
    pub fn begin_job(&mut self) -> bool {
        let may_begin = !self.is_draining();
        self.jobs += usize::from(may_begin);
        may_begin
    }

    /// Records the end of a job.
    pub fn end_job(&mut self) {
        self.jobs -= 1;
    }

    /// Lets no job begin until [`Self::resume_jobs`].
    pub fn pause_jobs(&mut self) {
        self.job_pauses += 1;
    }

    /// Undoes one [`Self::pause_jobs`].
    pub fn resume_jobs(&mut self) {
        self.job_pauses -= 1;
    }

    /// Takes calls and writes again after a hand-over that has not ended the epoch.
    pub fn resume(&mut self, now: Instant) -> Vec<MailboxEffect> {
        if self.phase == Phase::Settling {
            self.phase = Phase::Serving;
        }
        self.mailboxes.resume(now)
    }

    /// Records that the node stops: no job begins, and no reminder fires. Calls are still served.
    pub fn begin_stop(&mut self) {
        self.is_stopping = true;
    }

    /// Ends the epoch, unless a hand-over has ended it. Returns which of the two has happened.
    pub fn end(&mut self) -> OwnershipChange {
        self.mailboxes.end_all();
        match self.phase {
            Phase::HandedOver => OwnershipChange::Planned,
            Phase::Serving | Phase::Settling => OwnershipChange::Unplanned,
        }
    }

    /// Whether the epoch has ended.
    pub fn is_over(&self) -> bool {
        self.mailboxes.is_ended()
    }

    /// Whether [`Self::begin_stop`] was called.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Whether a stop or a hand-over has begun. It may be waiting for any event.
    pub fn is_draining(&self) -> bool {
        self.is_stopping || self.job_pauses > 0 || !self.mailboxes.is_open()
    }

    /// Whether a job runs.
    pub fn has_jobs(&self) -> bool {
        self.jobs > 0
    }

    /// Whether a buffered write or the end of a turn is under way.
    pub fn has_commits(&self) -> bool {
        self.commits > 0
    }

    /// Whether a host has not confirmed the token of an inherited turn yet. A notice must name the
    /// token that the host has, so a hand-over waits for that.
    pub fn is_renewing_tokens(&self) -> bool {
        !self.unrenewed.is_empty()
    }
}
