//! The calls that wait for one actor, in the order in which they came.
//!
//! A place in the queue belongs to a chain, not to a call: a call whose chain already waits joins
//! the place of that chain, and the calls of one place enter the turn together. A place leaves the
//! queue when it is at the front and its turn begins, or when its last call has been cancelled. In
//! both cases the other places keep their order.

use std::collections::VecDeque;

use callboard_types::ReentrancyId;
use smallvec::{SmallVec, smallvec};

use super::turn::{CallId, TurnKind};

/// One call that waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueuedCall {
    pub(super) call: CallId,
    /// Order of arrival within the table.
    pub(super) serial: u64,
}

/// One place in the queue.
#[derive(Debug)]
pub(super) struct QueuePlace {
    pub(super) kind: TurnKind,
    pub(super) chain: Option<ReentrancyId>,
    /// Never empty.
    pub(super) members: SmallVec<[QueuedCall; 1]>,
}

impl QueuePlace {
    pub(super) fn new(kind: TurnKind, chain: Option<ReentrancyId>, member: QueuedCall) -> Self {
        Self {
            kind,
            chain,
            members: smallvec![member],
        }
    }
}

/// The waiting places of one actor.
#[derive(Debug, Default)]
pub(super) struct CallQueue {
    places: VecDeque<QueuePlace>,
    /// Members of all places.
    waiting: usize,
}

impl CallQueue {
    pub(super) const fn new() -> Self {
        Self {
            places: VecDeque::new(),
            waiting: 0,
        }
    }

    /// How many calls wait.
    pub(super) const fn waiting(&self) -> usize {
        self.waiting
    }

    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// The place where a call of `chain` joins, and how many calls it has.
    pub(super) fn find_chain(&self, chain: &ReentrancyId) -> Option<(usize, usize)> {
        let at = self
            .places
            .iter()
            .position(|place| place.chain.as_ref() == Some(chain))?;
        Some((at, self.places[at].members.len()))
    }

    /// Joins the place at `at`; returns how many calls are before it.
    pub(super) fn join(&mut self, at: usize, member: QueuedCall) -> usize {
        let before = self
            .places
            .iter()
            .take(at + 1)
            .map(|place| place.members.len())
            .sum();
        self.places[at].members.push(member);
        self.waiting += 1;
        before
    }

    /// Adds a place at the end; returns how many calls are before it.
    pub(super) fn push_back(&mut self, place: QueuePlace) -> usize {
        let before = self.waiting;
        self.waiting += place.members.len();
        self.places.push_back(place);
        before
    }

    /// Puts a call that must run again before all others. If calls of its chain are at the front,
    /// it joins them.
    pub(super) fn push_front(&mut self, place: QueuePlace) {
        self.waiting += place.members.len();
        if let Some(front) = self.places.front_mut()
            && place.chain.is_some()
            && front.chain == place.chain
        {
            front.members.extend(place.members);
            return;
        }
        self.places.push_front(place);
    }

    pub(super) fn pop_front(&mut self) -> Option<QueuePlace> {
        let place = self.places.pop_front()?;
        self.waiting -= place.members.len();
        Some(place)
    }

    /// Removes the place that has this call; the others keep their order.
    pub(super) fn take_place_of(&mut self, call: CallId) -> Option<QueuePlace> {
        let at = self
            .places
            .iter()
            .position(|place| place.members.iter().any(|member| member.call == call))?;
        let place = self.places.remove(at)?;
        self.waiting -= place.members.len();
        Some(place)
    }

    /// Removes one call; the others keep their order. False: it does not wait here.
    pub(super) fn remove(&mut self, call: CallId) -> bool {
        let found = self.places.iter().enumerate().find_map(|(at, place)| {
            place
                .members
                .iter()
                .position(|member| member.call == call)
                .map(|member| (at, member))
        });
        let Some((at, member)) = found else {
            return false;
        };
        self.places[at].members.remove(member);
        self.waiting -= 1;
        if self.places[at].members.is_empty() {
            self.places.remove(at);
        }
        true
    }

    /// Removes all places.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = QueuePlace> + '_ {
        self.waiting = 0;
        self.places.drain(..)
    }
}
