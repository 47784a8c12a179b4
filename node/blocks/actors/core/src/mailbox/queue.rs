//! The calls that wait for one actor, in the order in which they came.
//!
//! Calls wait in groups, one per call chain (the calls with one reentrancy id): a call whose chain
//! already waits joins the group of that chain, and the calls of one group enter the turn together.
//! A group leaves the queue when it is at the front and its turn begins, or when its last call has
//! been cancelled. In both cases the other groups keep their order.

use std::collections::VecDeque;

use callboard_types::ReentrancyId;
use smallvec::SmallVec;

use super::turn::{CallId, TurnKind};

/// One call that waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueuedCall {
    pub(super) call: CallId,
    /// Order of arrival within the table.
    pub(super) serial: u64,
}

/// Calls that share a position in the queue and enter their turn together.
#[derive(Debug, Clone)]
pub(super) struct CallGroup {
    pub(super) kind: TurnKind,
    pub(super) chain: Option<ReentrancyId>,
    /// The calls of the group. Never empty.
    pub(super) members: SmallVec<QueuedCall, 1>,
}

impl CallGroup {
    pub(super) fn new(kind: TurnKind, chain: Option<ReentrancyId>, member: QueuedCall) -> Self {
        Self {
            kind,
            chain,
            members: SmallVec::from([member]),
        }
    }
}

/// The waiting calls of one actor.
#[derive(Debug, Clone, Default)]
pub(super) struct CallQueue {
    groups: VecDeque<CallGroup>,
    /// The number of calls in all groups.
    waiting: usize,
}

impl CallQueue {
    pub(super) const fn new() -> Self {
        Self {
            groups: VecDeque::new(),
            waiting: 0,
        }
    }

    /// How many calls wait.
    pub(super) const fn waiting(&self) -> usize {
        self.waiting
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the index and the size of the group of `chain`.
    pub(super) fn find_chain(&self, chain: &ReentrancyId) -> Option<(usize, usize)> {
        let index = self
            .groups
            .iter()
            .position(|group| group.chain.as_ref() == Some(chain))?;
        Some((index, self.groups[index].members.len()))
    }

    /// Adds a call to the group at `index`. Returns how many calls are ahead of it.
    pub(super) fn join(&mut self, index: usize, member: QueuedCall) -> usize {
        let calls_ahead = self
            .groups
            .iter()
            .take(index + 1)
            .map(|group| group.members.len())
            .sum();

        self.groups[index].members.push(member);
        self.waiting += 1;
        calls_ahead
    }

    /// Adds a group at the end. Returns how many calls are ahead of it.
    pub(super) fn push_back(&mut self, group: CallGroup) -> usize {
        let calls_ahead = self.waiting;
        self.waiting += group.members.len();
        self.groups.push_back(group);
        calls_ahead
    }

    /// Puts a call that must run again before all others. If calls of its chain are at the front,
    /// it joins them.
    pub(super) fn push_front(&mut self, group: CallGroup) {
        self.waiting += group.members.len();
        if let Some(front) = self.groups.front_mut()
            && group.chain.is_some()
            && front.chain == group.chain
        {
            front.members.extend(group.members);
            return;
        }
        self.groups.push_front(group);
    }

    pub(super) fn pop_front(&mut self) -> Option<CallGroup> {
        let group = self.groups.pop_front()?;
        self.waiting -= group.members.len();
        Some(group)
    }

    /// Removes the group that has this call; the others keep their order.
    pub(super) fn take_group(&mut self, call: CallId) -> Option<CallGroup> {
        let index = self
            .groups
            .iter()
            .position(|group| group.members.iter().any(|member| member.call == call))?;
        let group = self.groups.remove(index)?;
        self.waiting -= group.members.len();
        Some(group)
    }

    /// Removes one call; the others keep their order. Returns `false` if it does not wait here.
    pub(super) fn remove(&mut self, call: CallId) -> bool {
        let found = self.groups.iter().enumerate().find_map(|(index, group)| {
            group
                .members
                .iter()
                .position(|member| member.call == call)
                .map(|member| (index, member))
        });
        let Some((index, member)) = found else {
            return false;
        };

        self.groups[index].members.remove(member);
        self.waiting -= 1;
        if self.groups[index].members.is_empty() {
            self.groups.remove(index);
        }
        true
    }

    /// Removes all groups.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = CallGroup> + '_ {
        self.waiting = 0;
        self.groups.drain(..)
    }
}
