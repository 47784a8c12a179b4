//! One actor in the activation fence: its instance in the app, or the entry that stays after its
//! removal.

use callboard_types::{ActorKey, FencingToken, ReentrancyId};
use callboard_util::Instant;

use super::carried::{InstanceWrites, TurnRows};
use super::session::SessionId;
use super::verdict::RemovalId;
use crate::table::HasActorKey;

/// Where an instance is between its first dispatch and its `DELETE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InstanceState {
    /// It is in the app, and its calls are valid.
    Live,
    /// Its owner ends it: its writes are valid until `DELETE` is answered.
    Closing(RemovalId),
    /// In doubt: only its running turns may still write and make calls. Its removal has not begun.
    Sealed,
    /// As `Sealed`, and a removal waits for its turns and sends its `DELETE`.
    Removing(RemovalId),
    /// A turn that was cut off still runs. The app gets no other instance before it ends, because
    /// the host could not tell the calls of the two apart. After that, this instance is sealed.
    CutOff,
    /// Not in the app. The entry keeps `highest`, because a dispatch with that token waits.
    Vacant,
}

impl InstanceState {
    /// The removal under way.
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
#[derive(Debug)]
pub(super) struct TurnInFlight {
    pub(super) serial: u64,
    pub(super) chain: Option<ReentrancyId>,
    /// It was sent, and the app may have it.
    pub(super) sent: bool,
    /// Its drain time is over: the host does not wait for it, and refuses its writes.
    pub(super) is_cut_off: bool,
    pub(super) rows: TurnRows,
    /// The app has read the state before `rows` were outdated.
    pub(super) has_read: bool,
}

#[derive(Debug)]
pub(super) struct HostedInstance {
    pub(super) actor: ActorKey,
    pub(super) state: InstanceState,
    /// Changes each time the fence gives the app a new instance of the actor.
    pub(super) number: u64,
    /// The token under which it was opened. `None`: vacant, or opened by an earlier process of this
    /// node.
    pub(super) token: Option<FencingToken>,
    /// The highest token seen for the actor, if that is not `token`. Most instances have none, so
    /// it takes no memory of theirs.
    higher: Option<Box<FencingToken>>,
    /// The session in which its last dispatch came.
    pub(super) session: Option<SessionId>,
    pub(super) in_flight: Vec<TurnInFlight>,
    pub(super) idle_deadline: Instant,
    /// A turn of it has reached the app.
    pub(super) has_reached_app: bool,
    /// Only writes under `token` count.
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

    /// An instance that an earlier process of this node opened.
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

    /// A dispatch has come with this token, which is not below the highest.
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

    /// In doubt, but no higher token has come for the actor: its running turns may still write and
    /// make calls.
    pub(super) fn may_finish_turns(&self) -> bool {
        matches!(
            self.state,
            InstanceState::Sealed | InstanceState::Removing(_)
        ) && !self.has_higher_token()
    }

    /// The instance gets another token, or another instance takes its entry.
    pub(super) fn occupy(&mut self, token: FencingToken) {
        self.state = InstanceState::Live;
        self.token = Some(token);
        self.higher = None;
        self.writes = InstanceWrites::Included;
    }

    /// The instance is gone from the app; a dispatch with the higher token is expected.
    pub(super) fn vacate(&mut self) {
        self.state = InstanceState::Vacant;
        self.token = None;
        self.has_reached_app = false;
        self.in_flight = Vec::new();
    }

    /// A dispatch with a token other than that of the instance waits for the actor.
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
