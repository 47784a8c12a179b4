//! The limits of an app for concurrent turns and activities, kept by Lamport's bakery algorithm.
//!
//! An item (a turn or an activity) draws a ticket at the node of its worker. It may begin when
//! fewer items than the limit run, or wait with an earlier ticket, at all nodes of the app
//! together. A node that has counted for a ticket draws only later ones. So of all items that run,
//! the one with the latest ticket has counted all others.
//!
//! The counts are where the work runs. No owner has any, so a move or a crash of an owner changes
//! nothing.

use std::collections::{BTreeMap, BTreeSet};

use callboard_policy::workflow::WorkflowSettings;
use callboard_types::NodeId;
use serde::{Deserialize, Serialize};

use super::identity::WorkKind;

/// The items that one limit counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LimitClass(pub WorkKind, pub LimitScope);

/// Which items of a kind a limit counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LimitScope {
    /// The items with this name, at all nodes.
    Name(String),
    /// The items of one node.
    Node,
    /// The items of all nodes.
    App,
}

impl LimitClass {
    /// Returns the limits that apply to an item. The narrowest comes first, so that a waiting item
    /// takes no slot from other items.
    pub fn limits_for(
        settings: &WorkflowSettings,
        kind: WorkKind,
        name: &str,
    ) -> Vec<(Self, usize)> {
        let limits = kind.limits(settings);
        let per_name = limits
            .by_name
            .get(name)
            .map(|limit| (LimitScope::Name(name.to_owned()), *limit));
        let per_node = limits.per_node.map(|limit| (LimitScope::Node, limit));
        let per_app = limits.global.map(|limit| (LimitScope::App, limit));

        [per_name, per_node, per_app]
            .into_iter()
            .flatten()
            .map(|(scope, limit)| (Self(kind, scope), limit as usize))
            .collect()
    }
}

/// A position in the order of all items of an app.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LimitTicket {
    number: u64,
    node: u64,
}

impl LimitTicket {
    /// The node that has drawn it.
    pub const fn node(self) -> NodeId {
        NodeId(self.node)
    }
}

/// The items of one node that run or wait under a limit.
#[derive(Debug, Default)]
pub struct ConcurrencyLedger {
    /// The highest ticket number that this node has drawn or seen.
    highest_number: u64,
    classes: BTreeMap<LimitClass, ClassTickets>,
}

#[derive(Debug, Default)]
struct ClassTickets {
    running: usize,
    waiting: BTreeSet<LimitTicket>,
}

impl ConcurrencyLedger {
    /// Adds a waiting item of this node.
    pub fn draw(&mut self, class: &LimitClass, node: NodeId) -> LimitTicket {
        self.highest_number += 1;
        let ticket = LimitTicket {
            number: self.highest_number,
            node: node.0,
        };
        self.classes
            .entry(class.clone())
            .or_default()
            .waiting
            .insert(ticket);
        ticket
    }

    /// Counts the items of this node that come before a ticket of any node. From now on, this node
    /// draws only later tickets.
    pub fn count_ahead(&mut self, class: &LimitClass, ticket: LimitTicket) -> usize {
        // The cap keeps a number from another node from overflowing the next ones.
        self.highest_number = self.highest_number.max(ticket.number.min(u64::MAX / 2));
        self.classes.get(class).map_or(0, |tickets| {
            tickets.running + tickets.waiting.range(..ticket).count()
        })
    }

    /// Lets a waiting item run.
    pub fn begin(&mut self, class: &LimitClass, ticket: LimitTicket) {
        if let Some(tickets) = self.classes.get_mut(class) {
            let was_waiting = tickets.waiting.remove(&ticket);
            if was_waiting {
                tickets.running += 1;
            }
        }
    }

    /// Removes an item that runs or waits.
    pub fn leave(&mut self, class: &LimitClass, ticket: LimitTicket) {
        let Some(tickets) = self.classes.get_mut(class) else {
            return;
        };
        debug_assert!(
            tickets.running > 0 || tickets.waiting.contains(&ticket),
            "an item that leaves is running or waiting"
        );

        let was_waiting = tickets.waiting.remove(&ticket);
        if !was_waiting {
            tickets.running -= 1;
        }
        if tickets.running == 0 && tickets.waiting.is_empty() {
            self.classes.remove(class);
        }
    }
}
