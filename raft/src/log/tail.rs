//! The end of one group's log in memory.
//!
//! Decides which entries a reader finds without the disk. Entries that are not yet synced are
//! always here, because an appended entry must be readable at once. Synced ones stay as far as the
//! group's share of the node's byte budget allows, because the state machine and followers read
//! what was just written. Entries that were applied long ago leave earlier, so that new ones reuse
//! their memory while it is still in the CPU's cache.
//!
//! Invariants: the entries are contiguous and end at the last index of the log; an unsynced entry
//! is never evicted; a truncated entry is never returned, even if it is still on disk.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use callboard_machine::partition::{ActorCommand, ActorOp, PartitionCommand};

use crate::type_config::{EntryPayload, LogId, LogProposal, RaftEntry, Vote, next_index};

/// The memory that any entry uses besides its encoded bytes.
const ENTRY_OVERHEAD: usize = size_of::<CachedEntry>() + 512;
/// The memory of an allocated name or value besides its bytes: its header, and unused capacity.
const ALLOCATION_OVERHEAD: usize = 32;

/// How many applied entries stay, for a follower that is a little behind.
const KEPT_APPLIED_ENTRIES: u64 = 512;

/// The number of appended bytes between two size checkpoints.
const CHECKPOINT_BYTES: u64 = 1 << 20;

/// Memory for the synced entries of all tails of a node, in bytes, shared evenly.
pub struct TailBudget {
    bytes: usize,
    groups: AtomicUsize,
}

impl TailBudget {
    pub fn new(bytes: usize) -> Self {
        Self {
            bytes,
            groups: AtomicUsize::new(0),
        }
    }

    fn share(&self) -> usize {
        self.bytes / self.groups.load(Ordering::Relaxed).max(1)
    }
}

/// The result of looking up a range of entries in the tail.
#[derive(Debug, PartialEq)]
pub struct TailRead {
    /// Entries that are only on disk; they come before `entries`. May be empty.
    pub on_disk: Range<u64>,
    pub entries: Vec<RaftEntry>,
    /// Value of [`LogTail::generation`] at the time of the read.
    pub generation: u64,
}

/// An entry in memory.
struct CachedEntry {
    entry: RaftEntry,
    encoded_bytes: usize,
    /// An estimate of the memory of the decoded entry.
    memory_bytes: usize,
}

impl CachedEntry {
    fn new(entry: RaftEntry, encoded_bytes: usize) -> Self {
        let commands: usize = actor_commands(&entry).iter().map(command_overhead).sum();
        Self {
            entry,
            encoded_bytes,
            memory_bytes: encoded_bytes + ENTRY_OVERHEAD + commands,
        }
    }

    fn index(&self) -> u64 {
        self.entry.log_id.index
    }
}

fn actor_commands(entry: &RaftEntry) -> &[ActorCommand] {
    let EntryPayload::Normal(LogProposal::Partition(command)) = &entry.payload else {
        return &[];
    };
    match &**command {
        PartitionCommand::Actor(command) => std::slice::from_ref(command),
        PartitionCommand::Batch(batch) => &batch.commands,
        PartitionCommand::Claim(_) | PartitionCommand::Noop { .. } | PartitionCommand::Split(_) => {
            &[]
        }
    }
}

/// Estimates the memory of a command besides its encoded bytes. For small operations, such as those
/// of a workflow step, it is several times as much as these.
fn command_overhead(command: &ActorCommand) -> usize {
    // The three parts of the actor's key, and a name and a value for each operation.
    let allocations = 3 + 2 * command.ops.len();
    size_of::<ActorCommand>()
        + command.ops.capacity() * size_of::<ActorOp>()
        + allocations * ALLOCATION_OVERHEAD
}

/// The most recent entries of a log, with its bounds, vote and committed id.
pub struct LogTail {
    budget: Arc<TailBudget>,
    entries: VecDeque<CachedEntry>,
    /// The memory of the entries.
    bytes: usize,
    /// The size checkpoints: for each `CHECKPOINT_BYTES` that this process has appended, the last
    /// index and the exact size.
    checkpoints: VecDeque<(u64, u64)>,
    /// The bytes appended since the last checkpoint.
    bytes_since_checkpoint: u64,
    /// Every entry below this index is on disk.
    synced_below: u64,
    /// A counter that rises with each truncation, so that the results of earlier reads and writes
    /// are not used for entries that were appended after it.
    generation: u64,
    /// Lowest index that the log may hold.
    first: u64,
    last: Option<LogId>,
    purged: Option<LogId>,
    pub vote: Option<Vote>,
    /// The last entry known to be committed; `saved_committed` is the one that the disk has.
    pub committed: Option<LogId>,
    pub saved_committed: Option<LogId>,
}

impl LogTail {
    /// Creates an empty tail for a log whose entries, if it has any, begin at `first`.
    pub fn new(
        budget: Arc<TailBudget>,
        first: u64,
        last: Option<LogId>,
        purged: Option<LogId>,
    ) -> Self {
        budget.groups.fetch_add(1, Ordering::Relaxed);
        Self {
            budget,
            entries: VecDeque::new(),
            bytes: 0,
            checkpoints: VecDeque::new(),
            bytes_since_checkpoint: 0,
            synced_below: last.map_or(0, |id| id.index + 1),
            generation: 0,
            first: first.max(next_index(purged)),
            last: last.max(purged),
            purged,
            vote: None,
            committed: None,
            saved_committed: None,
        }
    }

    pub fn last(&self) -> Option<LogId> {
        self.last
    }

    pub fn purged(&self) -> Option<LogId> {
        self.purged
    }

    pub fn first(&self) -> u64 {
        self.first
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the index of the last checkpoint that is followed by at least `bytes` of entries, or
    /// `None` if the log has grown by less since the start.
    pub fn index_before_last_bytes(&self, bytes: u64) -> Option<u64> {
        let mut later_bytes = self.bytes_since_checkpoint;
        self.checkpoints.iter().rev().find_map(|(index, size)| {
            let found = (later_bytes >= bytes).then_some(*index);
            later_bytes += size;
            found
        })
    }

    /// The bytes of the entries that this process has appended and not purged, to within one
    /// checkpoint.
    pub fn measured_bytes(&self) -> u64 {
        self.checkpoints.iter().map(|(_, size)| size).sum::<u64>() + self.bytes_since_checkpoint
    }

    /// The bytes of the entries that this process has appended after `index`, to within one
    /// checkpoint.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.checkpoints
            .iter()
            .rev()
            .take_while(|(last, _)| *last > index)
            .map(|(_, size)| size)
            .sum()
    }

    fn first_in_memory(&self) -> u64 {
        self.entries
            .front()
            .map_or_else(|| next_index(self.last), CachedEntry::index)
    }

    /// Appends an entry of `bytes` encoded bytes. It must follow the last one: a reader would take
    /// a gap for the end of the log.
    pub fn push(&mut self, entry: RaftEntry, bytes: usize) {
        let index = entry.log_id.index;
        if self.first >= next_index(self.last) {
            // An empty log begins at its first entry.
            self.first = index;
            self.synced_below = index;
        } else {
            assert_eq!(index, next_index(self.last), "the log has no gaps");
        }

        self.last = Some(entry.log_id);
        self.bytes_since_checkpoint += bytes as u64;
        if self.bytes_since_checkpoint >= CHECKPOINT_BYTES {
            self.checkpoints
                .push_back((index, std::mem::take(&mut self.bytes_since_checkpoint)));
        }

        let cached = CachedEntry::new(entry, bytes);
        self.bytes += cached.memory_bytes;
        self.entries.push_back(cached);
    }

    /// Records that the disk has everything below `upto`, unless the log was truncated since
    /// `generation`.
    pub fn mark_synced(&mut self, upto: u64, generation: u64) {
        if generation == self.generation {
            self.synced_below = self.synced_below.max(upto);
            self.evict();
        }
    }

    /// Drops the oldest synced entries until the tail fits its share of the budget.
    fn evict(&mut self) {
        let share = self.budget.share();
        while self.bytes > share
            && self
                .entries
                .front()
                .is_some_and(|cached| cached.index() < self.synced_below)
        {
            self.pop_front();
        }
    }

    /// Drops the synced entries that are more than [`KEPT_APPLIED_ENTRIES`] behind `applied`.
    pub fn evict_applied(&mut self, applied: u64) {
        let end = self
            .synced_below
            .min((applied + 1).saturating_sub(KEPT_APPLIED_ENTRIES));
        while self.first_in_memory() < end && !self.entries.is_empty() {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(cached) = self.entries.pop_front() {
            self.bytes -= cached.memory_bytes;
        }
    }

    /// Removes every entry above `keep`.
    pub fn truncate(&mut self, keep: Option<LogId>) {
        self.generation += 1;
        let end = next_index(keep);

        while self
            .entries
            .back()
            .is_some_and(|cached| cached.index() >= end)
        {
            if let Some(cached) = self.entries.pop_back() {
                self.bytes -= cached.memory_bytes;
            }
        }
        while self
            .checkpoints
            .back()
            .is_some_and(|(index, _)| *index >= end)
        {
            self.checkpoints.pop_back();
        }

        self.synced_below = self.synced_below.min(end);
        if end < next_index(self.last) {
            self.last = keep.max(self.purged);
        }
    }

    /// Removes every entry up to `upto`.
    pub fn purge(&mut self, upto: LogId) {
        while self
            .entries
            .front()
            .is_some_and(|cached| cached.index() <= upto.index)
        {
            self.pop_front();
        }
        while self
            .checkpoints
            .front()
            .is_some_and(|(index, _)| *index <= upto.index)
        {
            self.checkpoints.pop_front();
        }

        self.purged = self.purged.max(Some(upto));
        self.first = self.first.max(next_index(self.purged));
        if self.last.is_none_or(|last| last.index < upto.index) {
            self.last = Some(upto);
            self.synced_below = upto.index + 1;
        }
    }

    /// Returns the part of `range` that the log holds: entries in memory, and the range that is on
    /// disk. No further entry is taken from memory once they have `max_bytes`.
    pub fn find(&self, range: Range<u64>, max_bytes: usize) -> TailRead {
        let start = range.start.max(self.first);
        let end = range.end.min(next_index(self.last));
        let memory_start = self.first_in_memory();
        let on_disk = start..end.min(memory_start);
        let skip = usize::try_from(start.saturating_sub(memory_start)).unwrap_or(usize::MAX);
        let count = usize::try_from(end.saturating_sub(start.max(memory_start))).unwrap_or(0);

        let mut entries = Vec::new();
        let mut bytes = 0;
        for cached in self.entries.iter().skip(skip).take(count) {
            if bytes >= max_bytes {
                break;
            }
            bytes += cached.encoded_bytes;
            entries.push(cached.entry.clone());
        }

        TailRead {
            on_disk,
            entries,
            generation: self.generation,
        }
    }
}

impl Drop for LogTail {
    fn drop(&mut self) {
        self.budget.groups.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{ActorKey, Epoch, Timestamp};

    use super::*;
    use crate::type_config::log_id;

    fn entry(term: u64, index: u64) -> RaftEntry {
        RaftEntry {
            log_id: log_id(term, index),
            payload: EntryPayload::Blank,
        }
    }

    fn tail(budget: usize) -> LogTail {
        LogTail::new(Arc::new(TailBudget::new(budget)), 0, None, None)
    }

    fn indexes(found: &TailRead) -> Vec<u64> {
        found
            .entries
            .iter()
            .map(|entry| entry.log_id.index)
            .collect()
    }

    #[test]
    fn an_appended_entry_is_found_before_it_is_synced() {
        let mut tail = tail(0);
        (0..3).for_each(|index| tail.push(entry(1, index), 10));
        let found = tail.find(1..9, usize::MAX);
        assert_eq!(
            (found.on_disk.is_empty(), indexes(&found)),
            (true, vec![1, 2])
        );
    }

    #[test]
    fn a_read_ends_with_the_entry_that_reaches_its_bytes() {
        let mut tail = tail(0);
        (0..4).for_each(|index| tail.push(entry(1, index), 10));
        assert_eq!(
            [1, 20, 21].map(|bytes| tail.find(0..9, bytes).entries.len()),
            [1, 2, 3]
        );
    }

    #[test]
    fn synced_entries_beyond_the_budget_are_read_from_the_disk() {
        let mut tail = tail(2 * (10 + ENTRY_OVERHEAD));
        (0..4).for_each(|index| tail.push(entry(1, index), 10));
        assert_eq!(indexes(&tail.find(0..9, usize::MAX)), [0, 1, 2, 3]);
        tail.mark_synced(3, 0);
        let found = tail.find(0..9, usize::MAX);
        assert_eq!((found.on_disk.clone(), indexes(&found)), (0..2, vec![2, 3]));
    }

    #[test]
    fn entries_that_were_applied_long_ago_leave_once_they_are_synced() {
        let mut tail = tail(usize::MAX);
        (0..1_000).for_each(|index| tail.push(entry(1, index), 10));
        let mut on_disk_after = |synced_below, applied| {
            tail.mark_synced(synced_below, 0);
            tail.evict_applied(applied);
            tail.find(0..1_000, usize::MAX).on_disk
        };

        assert_eq!(on_disk_after(100, 511), 0..0);
        assert_eq!(on_disk_after(100, 999), 0..100);
        assert_eq!(on_disk_after(1_000, 999), 0..1_000 - KEPT_APPLIED_ENTRIES);
    }

    #[test]
    fn small_entries_count_with_what_they_take_in_memory() {
        let mut tail = tail(100_000);
        (0..1_000).for_each(|index| tail.push(entry(1, index), 10));
        tail.mark_synced(1_000, 0);
        assert!(tail.find(0..1_000, usize::MAX).entries.len() < 200);
    }

    #[test]
    fn each_operation_counts_with_what_it_takes_in_memory() {
        const OPERATIONS: usize = 100;
        let command = Arc::new(PartitionCommand::Actor(ActorCommand {
            epoch: Epoch(1),
            actor: ActorKey::new("n", "t", "a"),
            write: None,
            now: Timestamp(0),
            ops: vec![ActorOp::Delete { key: "k".into() }; OPERATIONS],
        }));

        let mut tail = tail(10 * OPERATIONS * size_of::<ActorOp>());
        for index in 0..20 {
            let payload = EntryPayload::Normal(LogProposal::Partition(command.clone()));
            let log_id = log_id(1, index);
            tail.push(RaftEntry { log_id, payload }, 5 * OPERATIONS);
        }
        tail.mark_synced(20, 0);

        let in_memory = tail.find(0..20, usize::MAX).entries.len();
        assert!((5..10).contains(&in_memory), "{in_memory}");
    }

    #[test]
    fn the_log_knows_where_its_last_bytes_begin() {
        let mut tail = tail(0);
        (0..8).for_each(|index| tail.push(entry(1, index), 1 << 19));
        assert_eq!(
            [0, 1, 1 << 20, 3 << 20, 4 << 20].map(|bytes| tail.index_before_last_bytes(bytes)),
            [Some(7), Some(5), Some(5), Some(1), None]
        );
        tail.truncate(Some(log_id(1, 4)));
        tail.push(entry(2, 5), 9 << 20);
        assert_eq!(tail.index_before_last_bytes(9 << 20), Some(3));
        tail.purge(log_id(1, 3));
        assert_eq!(
            (
                tail.index_before_last_bytes(9 << 20),
                tail.index_before_last_bytes(0)
            ),
            (None, Some(5))
        );
    }

    #[test]
    fn an_unsynced_entry_is_never_evicted() {
        let mut tail = tail(0);
        (0..3).for_each(|index| tail.push(entry(1, index), 10));
        tail.mark_synced(1, 0);
        assert_eq!(indexes(&tail.find(0..9, usize::MAX)), [1, 2]);
    }

    #[test]
    fn a_write_from_before_a_truncation_does_not_confirm_later_entries() {
        let mut tail = tail(0);
        (0..4).for_each(|index| tail.push(entry(1, index), 10));
        let before = tail.generation();
        tail.truncate(Some(log_id(1, 1)));
        (2..4).for_each(|index| tail.push(entry(2, index), 10));
        tail.mark_synced(4, before);
        assert_eq!(indexes(&tail.find(0..9, usize::MAX)), [0, 1, 2, 3]);
        assert_eq!(tail.last(), Some(log_id(2, 3)));
    }

    #[test]
    fn a_truncated_entry_is_not_looked_for_on_disk() {
        let mut tail = tail(0);
        (0..4).for_each(|index| tail.push(entry(1, index), 10));
        tail.mark_synced(4, 0);
        tail.truncate(Some(log_id(1, 1)));
        let found = tail.find(0..9, usize::MAX);
        assert_eq!((found.on_disk, found.entries), (0..2, vec![]));
    }

    #[test]
    fn a_purge_beyond_the_end_makes_the_log_begin_there() {
        let mut tail = tail(100);
        tail.push(entry(1, 0), 10);
        tail.purge(log_id(3, 7));
        assert_eq!(
            (tail.last(), tail.purged()),
            (Some(log_id(3, 7)), Some(log_id(3, 7)))
        );
        tail.push(entry(3, 8), 10);
        assert_eq!(indexes(&tail.find(0..99, usize::MAX)), [8]);
    }
}
