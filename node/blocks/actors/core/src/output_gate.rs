//! The *output gate* of an activation: it buffers, or *holds*, the writes that are not durable yet,
//! for an actor type that commits at the end of a turn.
//!
//! ```text
//!   running turn --succeeds--> waiting batches --one at a time--> commit in flight --> durable
//! ```
//!
//! The next turn starts at once, and its reads see the writes of all three stages. A response names
//! the last commit that its turn built on, and may leave only when that commit is durable. Turns
//! that end during a commit share the next one, so a busy actor needs far fewer commits than turns.
//!
//! Invariants:
//!
//! - The writes of one turn are in one commit. Commits keep the order of their turns, and at most
//!   one is in flight.
//! - No commit is larger than [`GateLimits`], and the gate holds at most [`MAX_BATCHES`] commits.
//! - After a turn's writes were discarded or a commit has failed, the gate takes nothing more: the
//!   app's instance may still have those writes in its memory.
//! - A write that is sent again under the same number is held only once.
//!
//! The gate does not know what keys and values mean. A later value replaces an earlier one of the
//! same key, and a commit lists its values in the order of their keys. So an output that must not
//! be replaced, like an event, takes a serial number as its key.
//!
//! The idea is that of the output gate in Varda, "Durable Objects: Easy, Fast, Correct: Choose
//! three", 2021, and of Nightingale, Veeraraghavan, Chen and Flinn, "Rethink the Sync", 2006.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use callboard_types::WriteNumber;

/// How many commits a gate holds, including the one in flight and the one that the running turn may
/// add.
pub const MAX_BATCHES: usize = 3;

/// The largest commit. It is also the most that one turn may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GateLimits {
    /// The maximum number of distinct keys.
    pub keys: usize,
    /// The maximum total size of the values.
    pub bytes: usize,
}

/// Counts the commits of one gate from 1. 0 stands for no commit, and is always durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommitNumber(u64);

/// The outcome of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitFate {
    /// The commit and all earlier ones are on disk.
    Durable,
    /// The commit or an earlier one has failed, or has no known outcome.
    Failed,
}

/// When a write that the gate has taken gets its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeldWrite {
    /// Immediately, because the write belongs to the running turn.
    InTurn,
    /// When this commit is durable: no turn runs.
    Until(CommitNumber),
}

/// Why the gate does not take a write or a turn. Nothing has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GateRefusal {
    /// The activation must end, because some of its writes are lost.
    Closed,
    /// All writes are durable and the activation ends. Its last writes go to the log directly.
    Retired,
    /// The turn's writes would not fit into one commit.
    TooLarge,
    /// The gate has no capacity until the commit in flight has ended.
    Full,
    /// The gate has taken a later write, which has this number.
    Stale(WriteNumber),
}

/// Values that commit together, each with its size in bytes.
#[derive(Debug, Clone)]
pub struct GateBatch<K, V> {
    values: BTreeMap<K, (V, usize)>,
    bytes: usize,
}

impl<K, V> Default for GateBatch<K, V> {
    fn default() -> Self {
        Self {
            values: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl<K: Ord, V> GateBatch<K, V> {
    /// Adds the value, in place of an earlier one of the key.
    pub fn put(&mut self, key: K, value: V, bytes: usize) {
        let replaced = self
            .values
            .insert(key, (value, bytes))
            .map_or(0, |(_, bytes)| bytes);
        self.bytes = self.bytes + bytes - replaced;
    }

    /// The values in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.values.values().map(|(value, _)| value)
    }

    fn can_merge(&self, later: &Self, limits: GateLimits) -> bool {
        let replaced = later.values.keys().filter_map(|key| self.values.get(key));
        let (replaced_keys, replaced_bytes) = replaced
            .fold((0, 0), |(replaced_keys, replaced_bytes), (_, size)| {
                (replaced_keys + 1, replaced_bytes + size)
            });
        self.values.len() + later.values.len() - replaced_keys <= limits.keys
            && self.bytes + later.bytes - replaced_bytes <= limits.bytes
    }

    fn merge(&mut self, later: Self) {
        for (key, (value, bytes)) in later.values {
            self.put(key, value, bytes);
        }
    }
}

/// The held writes of one activation.
#[derive(Debug, Clone)]
pub struct OutputGate<K, V> {
    limits: GateLimits,
    /// The writes of the running turn. `None`: no turn runs.
    turn: Option<GateBatch<K, V>>,
    /// The writes of ended turns, the oldest first. No batch is empty.
    ended: VecDeque<GateBatch<K, V>>,
    /// Whether the first batch of `ended` is being committed. It does not change then.
    in_flight: bool,
    /// How many commits are durable.
    durable: u64,
    /// Whether the commit that follows the durable ones has failed.
    has_failed: bool,
    /// Why the gate takes nothing more.
    refusal: Option<GateRefusal>,
    /// The latest numbered write and its result, to recognize duplicates and late writes.
    last_write: Option<(WriteNumber, HeldWrite)>,
}

impl<K: Ord, V> OutputGate<K, V> {
    /// Creates an empty gate.
    pub fn new(limits: GateLimits) -> Self {
        Self {
            limits,
            turn: None,
            ended: VecDeque::new(),
            in_flight: false,
            durable: 0,
            has_failed: false,
            refusal: None,
            last_write: None,
        }
    }

    /// Begins a turn. Writes belong to it until it ends.
    ///
    /// # Errors
    ///
    /// [`GateRefusal::Full`]: retry after the next commit. After any other refusal the
    /// activation must end. That includes a second turn beside the running one: the gate could not
    /// tell their writes apart.
    pub fn begin_turn(&mut self) -> Result<(), GateRefusal> {
        if let Some(refusal) = self.refusal {
            return Err(refusal);
        }
        if self.turn.is_some() {
            return Err(GateRefusal::Closed);
        }
        if self.ended.len() >= MAX_BATCHES {
            return Err(GateRefusal::Full);
        }

        self.turn = Some(GateBatch::default());
        Ok(())
    }

    /// Returns the result of a write that does not depend on its content: a duplicate, or one that
    /// comes too late.
    pub fn known_result(
        &self,
        number: Option<WriteNumber>,
    ) -> Option<Result<HeldWrite, GateRefusal>> {
        if let Some(refusal) = self.refusal {
            return Some(Err(refusal));
        }

        let (last, held) = self.last_write?;
        match number?.cmp(&last) {
            Ordering::Less => Some(Err(GateRefusal::Stale(last))),
            Ordering::Equal => Some(Ok(held)),
            Ordering::Greater => None,
        }
    }

    /// Takes all values of a write, or none. A write outside a turn waits behind the writes of
    /// ended turns.
    ///
    /// # Errors
    ///
    /// See [`GateRefusal`].
    pub fn hold(
        &mut self,
        number: Option<WriteNumber>,
        write: GateBatch<K, V>,
    ) -> Result<HeldWrite, GateRefusal> {
        if let Some(result) = self.known_result(number) {
            return result;
        }

        let fits = self
            .turn
            .as_ref()
            .unwrap_or(&GateBatch::default())
            .can_merge(&write, self.limits);
        if !fits {
            return Err(GateRefusal::TooLarge);
        }

        let held = if let Some(turn) = &mut self.turn {
            turn.merge(write);
            HeldWrite::InTurn
        } else if self.ended.len() < MAX_BATCHES {
            HeldWrite::Until(self.enqueue(write))
        } else {
            return Err(GateRefusal::Full);
        };
        if let Some(number) = number {
            self.last_write = Some((number, held));
        }
        Ok(held)
    }

    /// Takes the value of the key out of the running turn, because a later write has replaced it
    /// outside the gate.
    pub fn withdraw(&mut self, key: &K) {
        if let Some(turn) = &mut self.turn
            && let Some((_, bytes)) = turn.values.remove(key)
        {
            turn.bytes -= bytes;
        }
    }

    /// Ends the running turn and keeps its writes. Returns the commit that its response waits for,
    /// also if it has written nothing: it may have read what earlier turns wrote.
    pub fn keep_turn(&mut self) -> CommitNumber {
        let turn = self.turn.take().unwrap_or_default();
        self.enqueue(turn)
    }

    /// Whether the running turn has written something.
    pub fn turn_has_writes(&self) -> bool {
        self.turn
            .as_ref()
            .is_some_and(|turn| !turn.values.is_empty())
    }

    /// The values that the running turn has written.
    pub fn turn_values(&self) -> impl Iterator<Item = &V> {
        self.turn.iter().flat_map(GateBatch::values)
    }

    /// Ends the running turn without its writes, and closes the gate. The writes of earlier turns
    /// are still committed. Returns the last commit of those.
    pub fn discard_turn(&mut self) -> CommitNumber {
        self.turn = None;
        self.refusal = Some(GateRefusal::Closed);
        self.latest_commit()
    }

    /// Queues a batch for commit, merged into the last waiting one if it fits. Returns the commit
    /// to wait for.
    fn enqueue(&mut self, batch: GateBatch<K, V>) -> CommitNumber {
        debug_assert!(
            !self.has_failed || batch.values.is_empty(),
            "no write is queued after a failed commit"
        );

        if !batch.values.is_empty() {
            // The batch in flight must not change, so only a batch after it can take more.
            let (has_waiting_batch, limits) =
                (self.ended.len() > usize::from(self.in_flight), self.limits);
            match self
                .ended
                .back_mut()
                .filter(|last| has_waiting_batch && last.can_merge(&batch, limits))
            {
                Some(last) => last.merge(batch),
                None => self.ended.push_back(batch),
            }
        }
        debug_assert!(
            self.ended.len() <= MAX_BATCHES,
            "a batch is admitted only if the queue has capacity for it"
        );
        self.latest_commit()
    }

    /// The last commit that ended turns need. After a failure, it is the failed one.
    pub fn latest_commit(&self) -> CommitNumber {
        CommitNumber(self.durable + self.ended.len() as u64 + u64::from(self.has_failed))
    }

    /// Returns the batch to commit, unless a commit is in flight. [`Self::finish_commit`] or
    /// [`Self::fail`] must follow.
    pub fn begin_commit(&mut self) -> Option<&GateBatch<K, V>> {
        if self.in_flight {
            return None;
        }
        self.in_flight = !self.ended.is_empty();
        self.ended.front()
    }

    /// Records that the commit in flight is durable.
    pub fn finish_commit(&mut self) {
        if std::mem::take(&mut self.in_flight) {
            debug_assert!(
                !self.ended.is_empty(),
                "a batch stays queued while its commit is in flight"
            );
            self.ended.pop_front();
            self.durable += 1;
        }
    }

    /// Fails the gate, because the commit in flight has failed or has no known outcome, or the
    /// epoch is over. All that is held is dropped, and all turns that built on it fail, also the
    /// running one.
    pub fn fail(&mut self) {
        self.discard_turn();
        self.ended.clear();
        self.in_flight = false;
        self.has_failed = true;
    }

    /// Returns the outcome of a commit, or `None` while it waits or is in flight.
    pub fn outcome(&self, commit: CommitNumber) -> Option<CommitFate> {
        if commit.0 <= self.durable {
            Some(CommitFate::Durable)
        } else {
            self.has_failed.then_some(CommitFate::Failed)
        }
    }

    /// Whether no commit waits or is in flight.
    pub fn is_settled(&self) -> bool {
        self.ended.is_empty()
    }

    /// Ends the gate before its activation ends. Returns false, and changes nothing, while it is
    /// not settled.
    pub fn retire(&mut self) -> bool {
        if self.is_settled() {
            self.refusal.get_or_insert(GateRefusal::Retired);
        }
        self.is_settled()
    }

    /// Whether a turn runs whose writes the gate still holds.
    pub fn is_in_turn(&self) -> bool {
        self.turn.is_some()
    }

    /// The latest value that is held for the key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.batches()
            .rev()
            .find_map(|batch| batch.values.get(key))
            .map(|(value, _)| value)
    }

    /// All held values, the oldest batch first. A key may have a value in each batch.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.batches().flat_map(|batch| batch.values())
    }

    fn batches(&self) -> impl DoubleEndedIterator<Item = &GateBatch<K, V>> {
        self.ended.iter().chain(&self.turn)
    }
}

#[cfg(test)]
mod tests;
