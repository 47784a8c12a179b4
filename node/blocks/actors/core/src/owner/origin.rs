//! The turns that a node has dispatched and then handed to another owner.
//!
//! The node stays their *origin*: it gets the app's response, and has the connection to the caller.
//! The actor's lock and the buffered writes are at the new owner. So the two end a turn together:
//!
//! ```text
//!   owner  -> origin   AwaitTurn     returns the outcome when the app has responded
//!   owner                            commits the buffered writes, frees the lock, checks its lease
//!   owner  -> origin   TurnVerdict   the origin releases the response, or says that the outcome is unknown
//! ```
//!
//! The origin keeps the turn until it has a verdict. So if the partition moves again, the next owner
//! repeats `AwaitTurn`.
//!
//! | who fails | what becomes of the turn |
//! |---|---|
//! | the origin | its buffered writes are discarded, and its activation ends when the app has responded |
//! | the host | the origin reports it as lost |
//! | the owner | the origin learns of the fail-over, and its caller gets an unknown outcome |

use std::collections::BTreeMap;

use callboard_types::{ActorKey, Epoch, FencingToken, HashRange, PartitionId};

use crate::lease_wait::OwnershipChange;

/// The handed turns of one node, in all partitions. `W` is the driver's way to the caller.
#[derive(Debug, Clone)]
pub struct Origin<W> {
    turns: BTreeMap<u64, AwaitedTurn<W>>,
    last_number: u64,
    /// The latest epoch of each partition that is known to have begun with a fail-over.
    fail_overs: BTreeMap<PartitionId, Epoch>,
}

/// A turn without a verdict.
#[derive(Debug, Clone)]
struct AwaitedTurn<W> {
    actor: ActorKey,
    /// The epoch that has dispatched it.
    epoch: Epoch,
    waiter: W,
}

impl<W> Default for Origin<W> {
    fn default() -> Self {
        Self {
            turns: BTreeMap::new(),
            last_number: 0,
            fail_overs: BTreeMap::new(),
        }
    }
}

impl<W> Origin<W> {
    /// Adds a turn, and returns its number. `min_number` must be above the numbers of the node's
    /// earlier processes.
    ///
    /// Returns `None` if a fail-over has overtaken the hand-over, so that nobody inherits the turn.
    pub fn add(
        &mut self,
        actor: ActorKey,
        token: FencingToken,
        min_number: u64,
        waiter: W,
    ) -> Option<u64> {
        let epoch = token.epoch;
        if self.fail_overs.get(&token.partition) > Some(&epoch) {
            return None;
        }

        self.last_number = min_number.max(self.last_number + 1);
        let turn = AwaitedTurn {
            actor,
            epoch,
            waiter,
        };
        self.turns.insert(self.last_number, turn);
        Some(self.last_number)
    }

    /// Returns a turn that has no verdict yet.
    pub fn get_mut(&mut self, number: u64) -> Option<(&ActorKey, &mut W)> {
        let turn = self.turns.get_mut(&number)?;
        Some((&turn.actor, &mut turn.waiter))
    }

    /// Removes a turn, because it has its verdict, or the node stops waiting for one.
    pub fn remove(&mut self, number: u64) -> Option<W> {
        self.turns.remove(&number).map(|turn| turn.waiter)
    }

    /// Handles the news that `epoch` has begun for the actors of `range`. Removes and returns the
    /// turns that no owner will end: after a fail-over, nobody has inherited them.
    pub fn on_new_epoch(
        &mut self,
        range: HashRange,
        epoch: Epoch,
        change: OwnershipChange,
    ) -> Vec<W> {
        if change == OwnershipChange::Planned {
            return Vec::new();
        }
        let latest = self.fail_overs.entry(range.partition).or_insert(epoch);
        *latest = epoch.max(*latest);
        self.turns
            .extract_if(.., |_, turn| {
                turn.epoch < epoch && range.contains(&turn.actor)
            })
            .map(|(_, turn)| turn.waiter)
            .collect()
    }

    /// The number and the waiter of each turn.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &W)> {
        self.turns
            .iter()
            .map(|(number, turn)| (*number, &turn.waiter))
    }
}
