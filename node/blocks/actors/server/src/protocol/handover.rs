//! The data that an owner passes to the next one in a planned handover, so that activations and
//! running turns can continue there.
//!
//! A turn that commits at its end has an *output gate*, which *holds* its writes until then. These
//! writes move with the turn.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

use callboard_actors_core::handlers::WriteOrigin;
use callboard_actors_core::lease_wait::OwnershipChange;
use callboard_actors_core::mailbox::TurnEnd;
pub use callboard_actors_core::owner::{HandedTurn, HandoverNotice};
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_machine::partition::ActorOp;
use callboard_types::{AncestorEpoch, Epoch, PartitionId, Timestamp};

/// Namespace and actor type.
pub type TypeKey = (Arc<str>, Arc<str>);

/// The output gate of a handed turn. The writes of earlier turns are durable.
#[derive(Debug, Clone, PartialEq)]
pub struct HandedGate {
    /// Whether the later turns of the activation use the gate, too.
    pub covers_all_turns: bool,
    /// What the turn has written so far, in the order of the gate.
    pub writes: Vec<HandedWrite>,
}

/// One held operation.
#[derive(Debug, Clone, PartialEq)]
pub struct HandedWrite {
    /// The operation, which has passed the checks of the former owner.
    pub op: ActorOp,
    /// The wall-clock time against which relative times in `op` were resolved.
    pub now: Timestamp,
    /// The origin of the write, which decides whether its loss is reported.
    pub origin: WriteOrigin,
}

/// How the request of a turn has ended. It is all that an owner needs to end the turn.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TurnOutcome {
    pub end: TurnEnd,
    /// Whether a response waits until the writes are durable and the owner has checked its lease.
    pub has_response: bool,
    /// What to do with the turn's held writes, or `None` if it has no gate.
    pub held_writes: Option<HeldWrites>,
    /// An operation to commit after the turn, and before the actor's next one.
    pub after_turn: Option<Box<ActorOp>>,
}

impl TurnOutcome {
    /// Creates the outcome of a request that has ended without a response. Held writes are
    /// discarded.
    pub const fn without_response(end: TurnEnd) -> Self {
        Self {
            end,
            has_response: false,
            held_writes: None,
            after_turn: None,
        }
    }
}

/// What becomes of the writes that a gate holds for a turn.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum HeldWrites {
    /// The turn has succeeded. These operations join the commit: the record that its event was
    /// handled, or its idempotency key.
    Commit(Vec<ActorOp>),
    /// The turn has failed. If it has written nothing, its activation continues.
    DiscardIfAny,
    /// The activation ends in any case, because the instance may have changes in its memory.
    Discard,
}

/// The message by which a new owner makes every host refuse the tokens of earlier epochs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochSeal {
    /// The partition that the owner has claimed.
    pub partition: PartitionId,
    /// The owner's recovery generation.
    pub recovery_generation: u64,
    /// The claimed epoch. Hosts refuse the tokens of earlier epochs from here on.
    pub epoch: Epoch,
    /// Whether activations may continue.
    pub change: OwnershipChange,
    /// The partitions that had its actors before a split. Hosts refuse their tokens from before
    /// that, too.
    pub ancestors: Vec<AncestorEpoch>,
}

/// The record that one process leaves for the next one that opens the *shared store*, the storage
/// of all nodes of a machine.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoreHandover {
    /// One notice for each partition that the process owned.
    pub partitions: BTreeMap<PartitionId, HandoverNotice<HandedGate>>,
    /// The last known configuration of each actor type. The next owner needs it until it has heard
    /// from the apps.
    pub types: HashMap<TypeKey, ActorTypeConfig>,
}
