//! One actor in the activation fence: its instance in the app, or the entry that stays after its
//! removal.
//!
//! The fence (the parent module) keeps an app from having two instances of an actor. It *seals* an
//! instance that is *in doubt*, which means that its cached state may be outdated, and removes it
//! by sending the app a `DELETE`.

use callboard_types::{ActorKey, FencingToken, ReentrancyId};
use callboard_util::Instant;

use super::carried::{InstanceWrites, TurnRows};
use super::session::SessionId;
use super::verdict::RemovalId;
use crate::table::HasActorKey;

/// Where an instance is between its first dispatch and its `DELETE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InstanceState {
    /// The instance is in the app, and its calls are valid.
    Live,
    /// The owner is ending the instance. Its writes are valid until the app responds to `DELETE`.
    Closing(RemovalId),
    /// The instance is in doubt: only its running turns may still write and make calls. Its removal
    /// has not begun.
    Sealed,
    /// The instance is sealed, and a removal waits for its turns and sends its `DELETE`.
    Removing(RemovalId),
    /// A turn that was cut off still runs. The app gets no other instance before it ends, because
    /// the host could not tell the calls of the two apart. After that, this instance is sealed.
    CutOff,
    /// The instance is not in the app. The entry keeps the highest token, because a dispatch with
    /// that token waits.
    Vacant,
}

impl InstanceState {
    /// The removal in progress, if any.
    pub(super) const fn removal(self) -> Option<RemovalId> {
        match self {
            InstanceState::Closing(removal) | InstanceState::Removing(removal) => Some(removal),
            InstanceState::Live
            | InstanceState::Sealed
            | InstanceState::CutOff
            | InstanceState::Vacant => None,
        }
    }
}

/// A turn that was dispatched and has not ended.
#[derive(Debug, Clone)]
pub(super) struct TurnInFlight {
    /// The serial number of the turn's `TurnPass`.
    pub(super) serial: u64,
    pub(super) chain: Option<ReentrancyId>,
    /// Whether the turn was sent, so that the app may have it.
    pub(super) sent: bool,
    /// Whether its drain time is over: the host does not wait for it, and refuses its writes.
    pub(super) is_cut_off: bool,
    /// The state that came with the dispatch, from which the host may serve reads.
    pub(super) rows: TurnRows,
    /// Whether the app has read the state before `rows` were outdated.
    pub(super) has_read: bool,
}

/// The fence's entry for one actor.
#[derive(Debug, Clone)]
pub(super) struct HostedInstance {
    pub(super) actor: ActorKey,
    pub(super) state: InstanceState,
    /// Changes each time the fence gives the app a new instance of the actor.
    pub(super) number: u64,
    /// The token under which it was opened. `None`: vacant, or opened by an earlier process of this
    /// node.
    pub(super) token: Option<FencingToken>,
    /// The highest token seen for the actor, if that is not `token`. Most instances have none, so
    /// it is boxed.
    higher: Option<Box<FencingToken>>,
    /// The session in which its last dispatch came.
    pub(super) session: Option<SessionId>,
    pub(super) in_flight: Vec<TurnInFlight>,
    pub(super) idle_deadline: Instant,
    /// Whether one of its turns has reached the app.
    pub(super) has_reached_app: bool,
    /// The state of the writes made under `token`.
    pub(super) writes: InstanceWrites,
}

impl HasActorKey for HostedInstance {
    fn actor(&self) -> &ActorKey {
        &self.actor
    }
}

impl HostedInstance {
    pub(super) fn live(actor: ActorKey, token: FencingToken) -> Self {
        Self {
            state: InstanceState::Live,
            token: Some(token),
            has_reached_app: false,
            ..Self::leftover(actor)
        }
    }

    /// Creates the entry of an instance that an earlier process of this node opened.
    pub(super) fn leftover(actor: ActorKey) -> Self {
        Self {
            actor,
            state: InstanceState::Sealed,
            number: 0,
            token: None,
            higher: None,
            session: None,
            in_flight: Vec::new(),
            idle_deadline: Instant::ZERO,
            has_reached_app: true,
            writes: InstanceWrites::Included,
        }
    }

    /// The highest token seen for the actor; never below `token`.
    pub(super) fn highest_token(&self) -> Option<FencingToken> {
        self.higher.as_deref().copied().or(self.token)
    }

    /// Records the token of a dispatch, which must not be below the highest one.
    pub(super) fn observe_token(&mut self, token: FencingToken) {
        self.higher = (self.token != Some(token)).then(|| Box::new(token));
    }

    /// The turns that were not cut off.
    pub(super) fn running(&self) -> impl Iterator<Item = &TurnInFlight> {
        self.in_flight.iter().filter(|turn| !turn.is_cut_off)
    }

    /// Whether the chain has a turn in the app that was not cut off.
    pub(super) fn runs_chain(&self, chain: Option<&ReentrancyId>) -> bool {
        chain.is_some()
            && self
                .running()
                .any(|turn| turn.sent && turn.chain.as_ref() == chain)
    }

    /// Whether the instance is in doubt, but no higher token has come for the actor: its running
    /// turns may still write and make calls.
    pub(super) fn may_finish_turns(&self) -> bool {
        matches!(
            self.state,
            InstanceState::Sealed | InstanceState::Removing(_)
        ) && !self.has_higher_token()
    }

    /// Makes the entry live under `token`, for the same instance or a new one.
    pub(super) fn occupy(&mut self, token: FencingToken) {
        debug_assert!(
            self.in_flight.is_empty(),
            "an instance is occupied only while it has no turn in flight"
        );

        self.state = InstanceState::Live;
        self.token = Some(token);
        self.higher = None;
        self.writes = InstanceWrites::Included;
    }

    /// Marks the instance as gone from the app, and keeps the entry for the dispatch with the
    /// higher token.
    pub(super) fn vacate(&mut self) {
        self.state = InstanceState::Vacant;
        self.token = None;
        self.has_reached_app = false;
        self.in_flight = Vec::new();
    }

    /// Whether a dispatch with a token other than that of the instance waits for the actor.
    pub(super) fn has_higher_token(&self) -> bool {
        self.higher.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_million_instances_at_rest_need_little_memory() {
        assert!(
            size_of::<HostedInstance>() <= 208,
            "{}",
            size_of::<HostedInstance>()
        );
    }
}
