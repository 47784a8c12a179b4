//! Decides when the host may serve a read from the actor's state rows that came with a turn
//! ([`crate::carried_state`]).
//!
//! The owner reads the rows after the previous turn has ended. So they include every write whose
//! response has reached the host during an earlier turn. The host cannot know whether they include
//! any other write:
//!
//! | the instance's last write, when the turn arrives | the rows |
//! |---|---|
//! | none, or completed during an earlier turn | are used |
//! | in flight | are dropped |
//! | completed since the previous turn | are dropped: the response may have overtaken the dispatch |
//! | any write has an unknown outcome | are dropped as long as the token lasts: the write may still be applied |
//!
//! Rows that are used become invalid at the end of the turn, at the first write in it, when their
//! lease expires, and when the instance stops being live. The owner sends no rows with a call that
//! may join a running turn.

use callboard_types::{ActorKey, FencingToken};
use callboard_util::Instant;

use super::instance::InstanceState;
use super::{ActivationFence, TurnPass};
use crate::carried_state::{CarriedState, CarriedValue};

/// How a write of an instance has ended at its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteResponse {
    /// The owner has taken the write, or the log has refused it.
    Final,
    /// The write may still take effect.
    Uncertain,
}

/// The host's response to a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CarriedRead {
    /// The value that the owner would return, or `None` if the key has no value.
    Known(Option<CarriedValue>),
    /// The read must go to the owner.
    AskOwner,
}

/// Whether the rows of the next turn include an instance's writes. An instance makes one write at a
/// time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InstanceWrites {
    Included,
    InFlight,
    CompletedBetweenTurns,
    Uncertain,
}

impl InstanceWrites {
    /// Records the arrival of a turn, and returns whether it may use carried rows.
    pub(super) fn begin_turn(&mut self) -> TurnRows {
        match self {
            Self::Included => TurnRows::Absent,
            Self::InFlight | Self::Uncertain => TurnRows::Outdated,
            Self::CompletedBetweenTurns => {
                *self = Self::Included;
                TurnRows::Outdated
            }
        }
    }
}

/// The rows of one turn in flight.
#[derive(Debug, Clone)]
pub(super) enum TurnRows {
    /// The turn has none, but could use them.
    Absent,
    Current(Box<CarriedState>),
    /// A write may have changed the state since the owner has read it.
    Outdated,
}

impl ActivationFence {
    /// Gives a turn the rows that came with its dispatch.
    pub fn carry(&mut self, actor: &ActorKey, pass: TurnPass, state: Box<CarriedState>) {
        let Some(slot) = self.instances.find(actor) else {
            return;
        };
        let instance = &mut self.instances[slot];
        let Some(token) = instance.token else { return };

        // The end of an activation may have overtaken its first dispatch. The actor then lives on
        // another host, which may change its state, so the rows are dropped.
        if !instance.has_reached_app
            && self
                .closed
                .get(&token.partition)
                .is_some_and(|closed| token.rank() <= closed.rank())
        {
            return;
        }

        let turn = instance
            .in_flight
            .iter_mut()
            .find(|turn| turn.serial == pass.serial);
        if let Some(turn) = turn.filter(|turn| matches!(turn.rows, TurnRows::Absent)) {
            turn.rows = TurnRows::Current(state);
        }
    }

    /// Serves a read of the app, if a turn has current rows. The caller reads `now` after the
    /// request has arrived.
    pub fn read_carried(&mut self, now: Instant, actor: &ActorKey, key: &str) -> CarriedRead {
        let Some(slot) = self.instances.find(actor) else {
            return CarriedRead::AskOwner;
        };
        if self.instances[slot].state != InstanceState::Live || self.valid_token(slot).is_none() {
            return CarriedRead::AskOwner;
        }

        for turn in &mut self.instances[slot].in_flight {
            turn.has_read |= !matches!(turn.rows, TurnRows::Outdated);
            if let TurnRows::Current(state) = &turn.rows
                && now < state.until
            {
                return CarriedRead::Known(state.rows.get(key).cloned());
            }
        }
        CarriedRead::AskOwner
    }

    /// Whether the app has made a read in this turn that rows could serve.
    pub fn has_read(&self, actor: &ActorKey, pass: TurnPass) -> bool {
        let Some(slot) = self.instances.find(actor) else {
            return false;
        };
        self.instances[slot]
            .in_flight
            .iter()
            .any(|turn| turn.serial == pass.serial && turn.has_read)
    }

    /// Records the end of the write that got `token` from [`Self::token_for_write`]. Without this
    /// call it stays in flight.
    pub fn finish_write(&mut self, actor: &ActorKey, token: FencingToken, response: WriteResponse) {
        let Some(slot) = self.instances.find(actor) else {
            return;
        };
        let instance = &mut self.instances[slot];
        if instance.token != Some(token) || instance.writes != InstanceWrites::InFlight {
            return;
        }

        instance.writes = match response {
            WriteResponse::Uncertain => InstanceWrites::Uncertain,
            WriteResponse::Final if instance.in_flight.is_empty() => {
                InstanceWrites::CompletedBetweenTurns
            }
            WriteResponse::Final => InstanceWrites::Included,
        };
    }

    /// Records the start of a write, which outdates the rows of the instance's turns.
    pub(super) fn begin_write(&mut self, slot: usize) {
        let instance = &mut self.instances[slot];
        if instance.writes != InstanceWrites::Uncertain {
            instance.writes = InstanceWrites::InFlight;
        }
        for turn in &mut instance.in_flight {
            turn.rows = TurnRows::Outdated;
        }
    }

    /// Records that the owner ends the activation with this token, whether the fence knows it or
    /// not.
    pub(super) fn record_closed(&mut self, token: FencingToken) {
        let highest = self.closed.entry(token.partition).or_insert(token);
        if token.rank() > highest.rank() {
            *highest = token;
        }
    }
}
