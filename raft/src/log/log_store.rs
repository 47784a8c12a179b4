//! A group's log: openraft's storage trait over the node's log store and its one writer.
//!
//! Every change of the log goes through the writer's queue: votes, appends, truncations and purges
//! reach the disk in the order in which openraft asked for them, and one sync serves many groups.
//! An append returns as soon as its entries can be read from the [`LogTail`] and are queued; the
//! writer's thread reports the sync to openraft.
//!
//! The committed id does not get a sync of its own, since that would cost one sync before each
//! append. It is kept in memory and written by [`LogStore::persist_committed`] before a purge and
//! at the end. After a crash the stored id may be old; the log has the entries after it.
//!
//! The log's *mark* is a record outside the store of how far the log has come, by which lost
//! entries are noticed (see `mark`).
//!
//! Invariants: a vote is on disk before [`RaftLogStorage::save_vote`] returns; the log is never
//! purged beyond what the flushed state contains, even if openraft requests it.
//!
//! What must be on disk before a replica responds is in Ongaro's thesis, section 3.8.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use callboard_storage::{CommitCallback, Error, LogDb, LogEntry, LogSlot, LogWrite, LogWriter};
use callboard_types::GroupId;
use futures_util::future::BoxFuture;
use futures_util::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{OptionalSend, RaftTypeConfig};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::mark::contradicts;
use super::marked_log::MarkedLog;
use super::tail::{LogTail, TailBudget};
use crate::convert::{Storable, corrupt};
use crate::state::command_loader::CommandSource;
use crate::state::group_state::GroupState;
use crate::type_config::{EntryPayload, LogId, RaftEntry, TypeConfig, Vote, log_term, next_index};

/// The byte limit of one read from the disk, and of one append to another replica. The last entry
/// may exceed it.
const READ_BYTES: usize = 1 << 20;
/// The maximum number of entries in one step of a long read.
const STEP_ENTRIES: u64 = 512;
/// The maximum number of attempts for a read that truncations interrupt.
const READ_ATTEMPTS: usize = 8;

/// Counts the bytes appended by every group, and wakes the flusher when they reach a threshold.
pub struct LogMeter {
    threshold: u64,
    since_flush: AtomicU64,
    flush_due: Notify,
}

impl LogMeter {
    pub fn new(threshold: u64) -> Self {
        Self {
            threshold: threshold.max(1),
            since_flush: AtomicU64::new(0),
            flush_due: Notify::new(),
        }
    }

    fn add(&self, bytes: u64) {
        let before = self.since_flush.fetch_add(bytes, Ordering::Relaxed);
        if before < self.threshold && before + bytes >= self.threshold {
            self.flush_due.notify_one();
        }
    }

    /// Sets the count to zero.
    pub fn reset(&self) {
        self.since_flush.store(0, Ordering::Relaxed);
    }

    /// Resolves when a flush is due.
    pub async fn flush_due(&self) {
        self.flush_due.notified().await;
    }
}

/// The store, writer and budgets that all logs of a node share.
#[derive(Clone)]
pub struct LogShared {
    pub db: Arc<MarkedLog>,
    pub writer: LogWriter,
    pub budget: Arc<TailBudget>,
    pub meter: Arc<LogMeter>,
}

/// The log of one group. Clones are handles of the same log.
#[derive(Clone)]
pub struct LogStore {
    shared: LogShared,
    group: GroupId,
    state: Arc<GroupState>,
    tail: Arc<Mutex<LogTail>>,
    /// The last entry, as of the latest append or truncation.
    end: watch::Sender<Option<LogId>>,
}

impl LogStore {
    /// Reads the bounds, the vote and the committed id of the log.
    pub fn open(shared: LogShared, state: Arc<GroupState>) -> Result<Self, Error> {
        let group = state.group;
        let slot = |slot| shared.db.slot(group, slot);
        let purged = slot(LogSlot::Purged)?
            .map(|record| LogId::decode(&record))
            .transpose()?;
        let last = shared
            .db
            .last(group)?
            .map(|entry| decode(&entry))
            .transpose()?
            .map(|entry| entry.log_id);
        let first = shared
            .db
            .entries(group, 0..u64::MAX, 1)?
            .first()
            .map_or(0, |entry| entry.index);

        let mut tail = LogTail::new(shared.budget.clone(), first, last, purged);
        tail.vote = slot(LogSlot::Vote)?
            .map(|record| Vote::decode(&record))
            .transpose()?;
        tail.committed = slot(LogSlot::Committed)?
            .map(|record| LogId::decode(&record))
            .transpose()?;
        tail.saved_committed = tail.committed;

        let end = watch::Sender::new(tail.last());
        Ok(Self {
            shared,
            group,
            state,
            tail: Arc::new(Mutex::new(tail)),
            end,
        })
    }

    pub fn purged(&self) -> Option<LogId> {
        self.tail.lock().purged()
    }

    /// Returns an index that is followed by at least `bytes` of entries, as late as the tail's size
    /// checkpoints allow.
    pub fn index_before_last_bytes(&self, bytes: u64) -> Option<u64> {
        self.tail.lock().index_before_last_bytes(bytes)
    }

    /// Returns the approximate size of the entries that this process has appended and not purged.
    pub fn measured_bytes(&self) -> u64 {
        self.tail.lock().measured_bytes()
    }

    /// Returns the approximate size of the entries that this process has appended after `index`.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.tail.lock().bytes_after(index)
    }

    /// The last entry, or the last purged one if the log is empty.
    pub fn last(&self) -> Option<LogId> {
        self.tail.lock().last()
    }

    /// Watches the id of the last entry. The receiver wakes after each append and truncation.
    pub fn watch_end(&self) -> watch::Receiver<Option<LogId>> {
        self.end.subscribe()
    }

    /// The replica that got the last vote of this one, or that it has acknowledged as leader since.
    pub fn voted_for(&self) -> Option<u64> {
        self.tail.lock().vote.map(|vote| vote.leader_id.voted_for)
    }

    /// Whether the replica has lost entries that it had confirmed to the leader of `term`, up to
    /// `acknowledged`. Only a later leader may replace them, and a vote for that one is on disk
    /// before it does.
    pub fn has_lost(&self, term: u64, acknowledged: u64) -> bool {
        let applied = self.state.applied_index().unwrap_or(0);
        let tail = self.tail.lock();
        let last = tail.last().map_or(applied, |last| last.index.max(applied));
        last < acknowledged && tail.vote.is_none_or(|vote| vote.leader_id.term <= term)
    }

    /// Returns the last entry that was on disk, if neither the log nor the state has it any more.
    pub fn lost_end(&self) -> Option<LogId> {
        let applied = self.state.last_applied();
        self.shared
            .db
            .marked_end(self.group)
            .lost()
            .filter(|lost| Some(*lost) > applied)
    }

    /// Returns an entry that is known to be committed but is missing from the leader of `term`.
    ///
    /// `ids` are entries of that leader. A leader that is already replaced does not count: it may
    /// well lack committed entries, and Raft refuses it anyway.
    pub fn committed_entry_missing_from(
        &self,
        term: u64,
        mut ids: impl Iterator<Item = LogId>,
    ) -> Option<LogId> {
        let known_committed = self
            .shared
            .db
            .marked_end(self.group)
            .mark
            .committed
            .max(self.state.last_applied());

        let tail = self.tail.lock();
        let committed = known_committed.max(tail.committed)?;
        let is_current_leader = term >= log_term(&committed)
            && tail.vote.is_none_or(|vote| term >= vote.leader_id.term);
        (is_current_leader && ids.any(|id| contradicts(id, committed))).then_some(committed)
    }

    /// Whether the mark on disk says that a leader has lacked committed entries of this log.
    pub fn is_marked_dropped(&self) -> bool {
        self.shared
            .db
            .marked_end(self.group)
            .mark
            .has_dropped_entries
    }

    /// Records that the group continues without the end of this log, which no other voter has.
    pub fn record_truncated(&self) {
        self.shared.db.record_truncated(self.group);
    }

    /// Writes into the mark that a leader lacks committed entries of this log, and waits for the
    /// disk.
    pub async fn mark_dropped(&self) -> Result<(), Error> {
        if self.is_marked_dropped() {
            return Ok(());
        }

        self.shared.db.record_dropped(self.group);
        // Only a commit writes marks. This one changes nothing in the log.
        self.shared
            .writer
            .write(
                self.group,
                LogWrite::Append {
                    entries: Vec::new(),
                },
            )
            .await
    }

    /// Writes the committed id if the disk has an older one, and waits for that.
    pub async fn persist_committed(&self) -> Result<(), Error> {
        match self.take_unsaved_committed() {
            Some(bytes) => {
                let write = LogWrite::SetSlot {
                    slot: LogSlot::Committed,
                    bytes,
                };
                self.shared.writer.write(self.group, write).await
            }
            None => Ok(()),
        }
    }

    /// Returns the encoded committed id if it has not been written yet, and counts it as written.
    fn take_unsaved_committed(&self) -> Option<Bytes> {
        let mut tail = self.tail.lock();
        let committed = tail
            .committed
            .filter(|committed| tail.saved_committed.as_ref() != Some(committed))?;
        tail.saved_committed = Some(committed);
        Some(committed.encode())
    }

    /// Queues a write without waiting for the disk. A failure is only logged.
    async fn submit(&self, write: LogWrite) {
        let group = self.group;
        let done: CommitCallback = Box::new(move |outcome| {
            if let Err(error) = outcome {
                tracing::error!(%group, %error, "a write to the log has failed");
            }
        });
        self.shared.writer.submit(group, write, done).await;
    }

    /// Reads the entries of `range` that the log holds: at least one, and then as many as fit into
    /// about `max_bytes`.
    async fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<RaftEntry>, Error> {
        for _ in 0..READ_ATTEMPTS {
            let found = self.tail.lock().find(range.clone(), max_bytes);
            if found.on_disk.is_empty() {
                return Ok(found.entries);
            }

            let mut entries = self.read_disk(found.on_disk.clone(), max_bytes).await?;
            let (generation, first) = {
                let tail = self.tail.lock();
                (tail.generation(), tail.first())
            };
            if generation != found.generation {
                // A truncation may have replaced the entries that were read.
                continue;
            }

            entries.retain(|entry| entry.log_id.index >= first);
            if entries.is_empty() && first >= found.on_disk.end {
                // The entries on disk were purged meanwhile, so only those in memory remain.
                return Ok(found.entries);
            }

            let start = found.on_disk.start.max(first);
            check_contiguous(&entries, start)?;
            if entries.is_empty() {
                return Err(corrupt("log", format!("entry {start} is missing")));
            }
            return Ok(entries);
        }

        Err(corrupt(
            "log",
            "the log was truncated too often during one read",
        ))
    }

    async fn read_disk(
        &self,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<RaftEntry>, Error> {
        let db = self.shared.db.clone();
        let group = self.group;
        let read = tokio::task::spawn_blocking(move || {
            let stored = db.entries(group, range, max_bytes)?;
            stored.iter().map(decode).collect::<Result<Vec<_>, _>>()
        });
        read.await.map_err(|_| Error::Stopped)?
    }

    /// Reads every entry of `range` that the log holds.
    async fn read_all(&self, range: Range<u64>) -> Result<Vec<RaftEntry>, Error> {
        let mut all = self.read(range.clone(), READ_BYTES).await?;
        while let Some(last) = all.last().map(|entry| entry.log_id.index) {
            let more = self.read(last + 1..range.end, READ_BYTES).await?;
            if more.is_empty() {
                break;
            }
            all.extend(more);
        }
        Ok(all)
    }
}

/// Decodes a stored entry, and checks that it is stored under its own index.
fn decode(stored: &LogEntry) -> Result<RaftEntry, Error> {
    let entry = RaftEntry::decode(&stored.bytes)?;
    if entry.log_id.index != stored.index {
        return Err(corrupt(
            "log entry",
            format!("entry {} is stored as {}", entry.log_id.index, stored.index),
        ));
    }
    Ok(entry)
}

/// Checks that `entries` have consecutive indexes from `start`. A gap is an error, not the end of
/// the log.
fn check_contiguous(entries: &[RaftEntry], start: u64) -> Result<(), Error> {
    match entries
        .iter()
        .zip(start..)
        .find(|(entry, index)| entry.log_id.index != *index)
    {
        Some((_, missing)) => Err(corrupt("log", format!("entry {missing} is missing"))),
        None => Ok(()),
    }
}

fn to_half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl CommandSource for LogStore {
    fn read_step(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<RaftEntry>, Error>> {
        let end = range.end.min(range.start.saturating_add(STEP_ENTRIES));
        Box::pin(self.read(range.start..end, READ_BYTES))
    }
}

/// Replaces a command with a blank payload. A membership stays, because openraft reads it.
fn without_command(mut entry: RaftEntry) -> RaftEntry {
    if matches!(entry.payload, EntryPayload::Normal(_)) {
        entry.payload = EntryPayload::Blank;
    }
    entry
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        self.read_all(to_half_open(&range))
            .await
            .map_err(|error| self.state.io_error(error))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.tail.lock().vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        self.read(start..end, READ_BYTES)
            .await
            .map_err(|error| self.state.io_error(error))
    }

    /// Reads the entries that are to be applied, without their commands (see
    /// `state::command_loader`).
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<RaftEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let state = (self.clone(), to_half_open(&range));
        stream::try_unfold(state, |(log, range)| async move {
            if range.is_empty() {
                return Ok(None);
            }

            let entries = log
                .read_step(range.clone())
                .await
                .map_err(|error| log.state.io_error(error))?;
            let Some(last) = entries.last().map(|entry| entry.log_id.index) else {
                return Ok(None);
            };

            Ok::<_, io::Error>(Some((
                stream::iter(entries.into_iter().map(without_command).map(Ok)),
                (log, last + 1..range.end),
            )))
        })
        .try_flatten()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let tail = self.tail.lock();
        Ok(LogState {
            last_purged_log_id: tail.purged(),
            last_log_id: tail.last(),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let write = LogWrite::SetSlot {
            slot: LogSlot::Vote,
            bytes: vote.encode(),
        };
        self.shared
            .writer
            .write(self.group, write)
            .await
            .map_err(io::Error::other)?;

        self.tail.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.tail.lock().committed = committed;
        if let Some(committed) = committed {
            self.shared.db.record_committed(self.group, committed);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.tail.lock().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = <TypeConfig as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encoded: Vec<(RaftEntry, Bytes)> = entries
            .into_iter()
            .map(|entry| {
                let bytes = entry.encode();
                (entry, bytes)
            })
            .collect();

        let mut written = Vec::with_capacity(encoded.len());
        let mut size = 0;
        let applied = self.state.applied_index().unwrap_or(0);
        let (last, generation) = {
            let mut tail = self.tail.lock();
            tail.evict_applied(applied);
            for (entry, bytes) in encoded {
                size += bytes.len() as u64;
                written.push(LogEntry {
                    index: entry.log_id.index,
                    bytes: bytes.clone(),
                });
                tail.push(entry, bytes.len());
            }
            (tail.last(), tail.generation())
        };

        let tail = self.tail.clone();
        let done: CommitCallback = Box::new(move |outcome| {
            if outcome.is_ok() {
                tail.lock().mark_synced(next_index(last), generation);
            }
            callback.io_completed(outcome.map_err(io::Error::other));
        });
        self.shared
            .writer
            .submit(self.group, LogWrite::Append { entries: written }, done)
            .await;

        self.shared.meter.add(size);
        self.end.send_replace(last);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.tail.lock().truncate(last_log_id);
        self.end.send_replace(last_log_id);

        // Wait for the disk. The entries that replace these may be applied, and their state
        // flushed, before they are synced; a crash must not bring the old ones back then.
        let write = LogWrite::Truncate {
            from: next_index(last_log_id),
        };
        self.shared
            .writer
            .write(self.group, write)
            .await
            .map_err(io::Error::other)
    }

    /// Purges the log, but keeps the entries that the flushed state does not contain, even if
    /// openraft asks to purge them: a crash would lose them.
    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let Some(durable) = self.state.durable().last else {
            return Ok(());
        };
        let upto = if durable.index < log_id.index {
            durable
        } else {
            log_id
        };
        if self
            .purged()
            .is_some_and(|purged| purged.index >= upto.index)
        {
            return Ok(());
        }

        self.tail.lock().purge(upto);
        self.submit(LogWrite::Purge {
            up_to: upto.index,
            marker: upto.encode(),
        })
        .await;
        Ok(())
    }
}
