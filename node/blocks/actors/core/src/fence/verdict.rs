//! The inputs and verdicts of the activation fence, which keeps an app from having two instances of
//! an actor.
//!
//! An instance whose cached state may be outdated is *in doubt*. The fence *seals* it, so that it
//! gets no new turn, and has it removed by a `DELETE` to the app. See the parent module.

use callboard_types::{ActorKey, FencingToken, ReentrancyId, WriteNumber};
use callboard_util::Instant;

use super::session::SessionId;

/// Limits of one activation fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FenceLimits {
    /// The maximum number of instances in the app, including those that are being removed.
    pub activations: usize,
}

impl Default for FenceLimits {
    fn default() -> Self {
        Self {
            activations: 1_000_000,
        }
    }
}

/// What the fence must know about a dispatch.
#[derive(Debug, Clone, Copy)]
pub struct DispatchHeader<'a> {
    /// The activation in which the owner runs the turn.
    pub token: FencingToken,
    /// Whether the dispatch may open the activation, because the owner does not know if the app has
    /// it.
    pub opens: bool,
    /// The session it came in; `None`: from an owner on this node.
    pub session: Option<SessionId>,
    /// The call chain of the turn. A sealed instance accepts only calls of a chain that already
    /// runs in it.
    pub chain: Option<&'a ReentrancyId>,
    /// When the activation becomes idle if no other turn starts. The fence only keeps it for the
    /// next owner.
    pub idle_deadline: Instant,
}

/// The fence's decision about a dispatch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DispatchVerdict {
    /// Dispatch it, then call `end_turn` with the pass.
    Go {
        /// Names this turn in later calls of the fence.
        pass: TurnPass,
        /// Whether this dispatch creates the instance. If so, write the actor's name to the
        /// activation journal first, so that a restarted node knows what the app may still have.
        record: bool,
    },
    /// There is no instance, and the dispatch does not open one: the owner must open another
    /// activation.
    NotActive,
    /// Superseded: this dispatch has no effect and never will.
    Fenced,
    /// An older instance is still there. The caller carries out its removal, then asks again.
    Seal(InstanceRemoval),
    /// An older instance is still there, but another caller removes it, or a turn that was cut off
    /// has not ended: wait for that, then ask again.
    Sealed,
    /// The app already has `FenceLimits::activations` instances.
    Full,
}

/// Permission to run one turn in the app.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TurnPass {
    pub(super) serial: u64,
    /// The [number](super::ActivationFence::instance_number) of the instance that runs the turn.
    pub instance: u64,
}

/// An instance that must be removed from the app.
///
/// The task that removes it waits until no turn of it is in flight, checks
/// [`is_removing`](super::ActivationFence::is_removing), sends `DELETE` if so, and reports the
/// result to [`finish_removal`](super::ActivationFence::finish_removal), even a failure. No other
/// task touches the instance meanwhile. A task that stopped early would block the actor, so it runs
/// to completion even if its caller has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceRemoval {
    /// Identifies this removal in `is_removing` and `finish_removal`.
    pub id: RemovalId,
    /// The token of the instance, or `None` if an earlier process of this node opened it.
    pub previous: Option<FencingToken>,
    /// The number of turns to wait for. Unless it is 0, check again after each `end_turn` that
    /// returns `Quiet` or `Gone`.
    pub in_flight: usize,
}

/// One removal. Its number is never used twice, so that a removal that reports late changes
/// nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RemovalId {
    pub(super) serial: u64,
}

/// What still runs of an instance, without the turns that were cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalProgress {
    /// This many turns, at least 1.
    Running(usize),
    /// The last turn has ended: a removal that waits continues.
    Quiet,
    /// No turn runs, and the instance is gone or must be removed: waiting dispatches ask again.
    Gone,
}

/// How the app responded to a `DELETE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteResponse {
    /// The instance is gone.
    Received,
    /// The app has responded with an error, and may have kept the instance. It stays sealed.
    Refused,
    /// There was no response. The app may still have the instance, so it stays sealed.
    Missing,
}

/// The response to an owner that ends an activation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseVerdict {
    /// The caller carries out the removal. The app's handler of `DELETE` may write under the token
    /// meanwhile.
    Delete(InstanceRemoval),
    /// There is no such instance: it is closed already. Or a turn of it was cut off and still runs:
    /// the host refuses its writes, and removes the instance after it.
    NotActive,
    /// The token is superseded: its owner may not end the instance.
    Fenced,
    /// Another caller removes it: wait for that, then ask again.
    Sealed,
}

/// The token for a write that the app makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteToken {
    /// The write may be proposed, under this token and number.
    Token(FencingToken, WriteNumber),
    /// The app has no instance of the actor.
    Missing,
    /// The instance is superseded or in doubt: its writes are refused.
    Sealed,
}

/// A token of the next epoch for an instance that lives on after a planned change of its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenRenewal {
    /// The token that the instance must have.
    pub from: FencingToken,
    /// The token that replaces it.
    pub to: FencingToken,
    /// Whether the next owner has inherited the turn or the deactivation that the instance is in,
    /// or has just ended.
    pub is_in_turn: bool,
}

/// A host's response to the claim of a new owner.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SealReport {
    /// Instances that the next owner may keep.
    pub activations: Vec<SealedActivation>,
    /// Turns of older epochs that still run. The next owner starts no turn of their actors before
    /// they end.
    pub running: Vec<SealedTurn>,
}

/// An instance of an older epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealedActivation {
    /// The actor whose instance the app has.
    pub actor: ActorKey,
    /// The token under which the instance is open.
    pub token: FencingToken,
    /// The idle deadline as of its last dispatch. The next owner continues with it.
    pub idle_deadline: Instant,
}

/// A turn of an older epoch that has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealedTurn {
    /// The actor whose turn runs.
    pub actor: ActorKey,
    /// The call chain of the turn; `None`: it has none.
    pub chain: Option<ReentrancyId>,
}
