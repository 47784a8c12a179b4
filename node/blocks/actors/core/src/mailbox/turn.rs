//! The requests, results and effects of the mailbox.
//!
//! These are plain values. The enums are exhaustive, so the compiler finds each case that a caller
//! does not handle.
//!
//! A *table* is the `Mailboxes` of one partition and epoch, and the *shell* is the server code that
//! drives it. The *entries* of a turn are the call that began it and the reentrant calls that join
//! it, which share a reentrancy id, the *chain*.

use std::time::Duration;

use callboard_types::{
    Activation, ActorKey, ClusterId, Epoch, ErrorClass, FencingToken, NodeId, PartitionId,
    ReentrancyId,
};
use callboard_util::Instant;
use smallvec::SmallVec;

use super::reentrancy::ReentrancyPolicy;
use crate::activation::EndReason;

/// Identifies one request to the mailboxes. The shell chooses the number, unique among the live
/// calls of one table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// Identifies one entry of a turn. The caller keeps this id from the start of the entry to its end.
/// An id is never used twice, so an old one matches no entry, and the functions that get it do
/// nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TurnId {
    pub(super) slot: usize,
    pub(super) serial: u64,
}

/// What all fencing tokens of one table have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochToken {
    /// The cluster of the owner.
    pub cluster: ClusterId,
    /// The cluster's recovery generation when the epoch began.
    pub recovery_generation: u64,
    /// The partition whose actors the table has.
    pub partition: PartitionId,
    /// The epoch that the owner has claimed.
    pub epoch: Epoch,
}

impl EpochToken {
    /// The fencing token of one activation of this epoch.
    pub const fn token(&self, activation: Activation) -> FencingToken {
        FencingToken {
            cluster: self.cluster,
            recovery_generation: self.recovery_generation,
            partition: self.partition,
            epoch: self.epoch,
            activation,
        }
    }
}

/// Limits of one table. A request that would exceed one is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MailboxLimits {
    /// The maximum number of actors in the table: active ones, and those with only a waiter or an
    /// unresolved write.
    pub activations: usize,
    /// The maximum number of calls that wait for one actor.
    pub mailbox: usize,
    /// The maximum number of calls that wait in the whole table.
    pub waiting: usize,
}

impl Default for MailboxLimits {
    fn default() -> Self {
        Self {
            activations: 1_000_000,
            mailbox: 1_024,
            waiting: 65_536,
        }
    }
}

/// What the mailbox needs to know about an actor type. The latest value applies, to running
/// activations too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MailboxTypeConfig {
    /// The time without a turn after which an activation ends. [`Duration::MAX`] means never.
    pub idle_timeout: Duration,
    /// Whether a call chain may enter an actor again, and how deep.
    pub reentrancy: ReentrancyPolicy,
}

impl Default for MailboxTypeConfig {
    fn default() -> Self {
        Self {
            idle_timeout: Duration::from_secs(60 * 60),
            reentrancy: ReentrancyPolicy::default(),
        }
    }
}

/// What a caller may want a turn for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// A method call. It can join a call chain; a reminder and a timer can only begin one.
    Call,
    /// A firing of a reminder.
    Reminder,
    /// A tick of a timer.
    Timer,
    /// A write from outside the app (actor delete, import). The actor must have no turn, waiting
    /// call or unresolved write, and its activation ends.
    Exclusive,
    /// An exclusive write that waits in the queue like a call: a restore must reach an actor that
    /// is always busy.
    Restore,
}

/// What a turn is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TurnKind {
    /// A method call, with the nested calls of its chain.
    Call,
    /// A firing of a reminder.
    Reminder,
    /// A tick of a timer.
    Timer,
    /// A write from outside the app: see [`RequestKind::Exclusive`].
    Exclusive,
    /// The `DELETE` that ends an activation.
    Deactivate,
}

impl From<RequestKind> for TurnKind {
    fn from(kind: RequestKind) -> Self {
        match kind {
            RequestKind::Call => TurnKind::Call,
            RequestKind::Reminder => TurnKind::Reminder,
            RequestKind::Timer => TurnKind::Timer,
            RequestKind::Exclusive | RequestKind::Restore => TurnKind::Exclusive,
        }
    }
}

/// A request for a turn.
#[derive(Debug, Clone, Copy)]
pub struct TurnRequest<'a> {
    /// The target actor. It need not be active: the first turn begins an activation.
    pub actor: &'a ActorKey,
    /// Names the request in [`MailboxEffect::Start`] and in `cancel`.
    pub call: CallId,
    /// Decides whether the request may wait, and whether it may join a call chain.
    pub kind: RequestKind,
    /// The reentrancy id that came with the call. It matters only for calls to types with
    /// reentrancy on.
    pub chain: Option<&'a ReentrancyId>,
    /// The present settings of the actor's type. They replace those that the table has for the
    /// actor.
    pub config: MailboxTypeConfig,
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TurnAdmission {
    /// Run it at once, then call `finish`.
    Start(TurnStart),
    /// The request waits behind `position` other calls. Exactly one of these follows: a
    /// [`MailboxEffect::Start`] with its call id; its `cancel`; its call id among those that
    /// `take_parked` or `end_all` return.
    Queued {
        /// The number of calls ahead when it was queued. It is not updated.
        position: usize,
    },
    /// The request does not run, and has changed nothing.
    Refused(TurnRefusal),
}

/// Permission to run one entry of a turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TurnStart {
    /// Names the entry in `finish`, `reopen` and `assign_host`.
    pub turn: TurnId,
    /// The activation in which it runs. `Mailboxes::token` makes the fencing token from it.
    pub activation: Activation,
    /// Whether the dispatch may open the activation, because the app is not known to have it. The
    /// shell passes this on to the host's activation fence. For an exclusive turn it means that
    /// there is nothing to `DELETE`. It stays true until an entry of the activation ends other than
    /// by [`TurnEnd::NotDispatched`]: entries of one chain that start together may reach the host
    /// in any order.
    pub opens: bool,
    /// The node that hosts the activation; `None` until `assign_host`.
    pub host: Option<NodeId>,
    /// The kind of the turn that the entry belongs to.
    pub kind: TurnKind,
    /// The reentrancy id to send to the app; `None`: send none.
    pub chain: Option<ReentrancyId>,
    /// When the activation becomes idle if no other turn starts. The host gets it with the
    /// dispatch.
    pub idle_deadline: Instant,
}

/// How an entry of a turn ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TurnEnd {
    /// The app responded with a success.
    Done,
    /// The app responded with an error. Its instance may keep changes that it has not saved, so the
    /// activation ends.
    Failed,
    /// Provably no byte of the request reached the app.
    NotDispatched,
    /// The host or its app was lost while the app had the request: a handler may still run. The
    /// activation ends.
    Lost,
    /// The drain timeout has passed, and the owner has stopped waiting for the app. The activation
    /// may not write, and ends.
    Cut,
}

/// How a write that was reported with `begin_write` ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write was applied, or refused for its content; the app got the response.
    Definite,
    /// The write may have been applied or not. It cannot be applied later.
    Unknown,
    /// Refused under a superseded epoch or token.
    Fenced,
}

/// What the shell has to do after an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MailboxEffect {
    /// A waiting call has its turn.
    Start {
        /// The id of the request that was queued.
        call: CallId,
        /// What [`TurnAdmission::Start`] would have given to it.
        start: TurnStart,
    },
    /// Run a deactivation.
    Deactivate(DeactivationTurn),
    /// The table was asked to quiesce, and its last turn and write have ended. Once per `quiesce`.
    Drained,
}

/// Effects of one event. Most events have none, and nearly all others have one, so that nothing is
/// allocated.
pub type MailboxEffects = SmallVec<MailboxEffect, 1>;

/// A turn that ends an activation: send `DELETE` to its host, wait for the response, `finish` the
/// turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeactivationTurn {
    /// The actor whose instance the app must delete.
    pub actor: ActorKey,
    /// Names the turn in `finish`.
    pub turn: TurnId,
    /// The activation that ends.
    pub activation: Activation,
    /// Where `DELETE` goes; `None`: no host was chosen.
    pub host: Option<NodeId>,
    /// The first reason that was given, unless a later one fences the instance.
    pub reason: EndReason,
}

/// Why a request gets no turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TurnRefusal {
    /// The call's chain has [`ReentrancyPolicy::max_depth`] entries in the actor already.
    #[error("maximum stack depth exceeded")]
    StackDepth,
    /// [`MailboxLimits::mailbox`] is reached.
    #[error("the actor's mailbox is full")]
    MailboxFull,
    /// [`MailboxLimits::waiting`] is reached.
    #[error("too many calls wait in this partition")]
    TooManyWaiting,
    /// [`MailboxLimits::activations`] is reached.
    #[error("too many active actors in this partition")]
    TooManyActivations,
    /// An exclusive request found the actor busy.
    #[error("the actor has a turn running or waiting")]
    TurnRunning,
    /// The call belongs to a turn whose activation is superseded.
    #[error("the calling turn belongs to a superseded activation")]
    Superseded,
    /// The table has ended. The caller looks for the next owner.
    #[error("this node no longer owns the actor's partition")]
    EpochOver,
}

impl TurnRefusal {
    /// Whether the caller may try again, and where. A refused request never had an effect.
    pub const fn class(self) -> ErrorClass {
        match self {
            TurnRefusal::StackDepth | TurnRefusal::TurnRunning => ErrorClass::Rejected,
            TurnRefusal::MailboxFull
            | TurnRefusal::TooManyWaiting
            | TurnRefusal::TooManyActivations => ErrorClass::Busy,
            TurnRefusal::Superseded => ErrorClass::Fenced,
            TurnRefusal::EpochOver => ErrorClass::Redirected,
        }
    }
}
