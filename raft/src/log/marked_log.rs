//! The log store together with the marks of its logs ([`super::mark`]). A mark records outside the
//! store how far a log has come, so that a lost end is noticed. Every commit (synced batch of
//! writes) of a running node passes here.
//!
//! A commit writes the marks after its sync and before any write is acknowledged. It does not sync
//! them: the operating system keeps them if the process is killed, and the flusher syncs them
//! later. After a power cut a mark may be older than its log, which is harmless. A mark must never
//! be newer, so a commit that shortens a log lowers the mark first, and syncs it. That happens only
//! when a leader replaces entries, or when a replica leaves the node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use callboard_storage::{
    CompactionSpace, Error, LogDb, LogEntry, LogSlot, LogWrite, MarkDb, StorePair,
};
use callboard_types::GroupId;
use parking_lot::Mutex;

use super::mark::{LogChange, LogMark, MarkedEnd};
use crate::convert::Storable;
use crate::convert::log::entry_id;
use crate::type_config::{LogId, Vote};

/// A `LogDb` that updates the marks of its logs with every commit.
pub struct MarkedLog {
    log: Arc<dyn LogDb>,
    marks: Arc<dyn MarkDb>,
    /// The end and the mark of each log, as on disk. Only `commit` changes them. No lock is held
    /// during disk I/O.
    groups: Mutex<BTreeMap<GroupId, MarkedEnd>>,
    /// The latest entry that each Raft group has committed since the last batch was written. The
    /// next batch writes them into the marks.
    pending_committed: Mutex<BTreeMap<GroupId, LogId>>,
    /// Groups whose leaders lack committed entries. The next commit writes that into the marks, and
    /// syncs them.
    pending_dropped: Mutex<BTreeSet<GroupId>>,
    /// Groups that have started without the end of their only log.
    truncated: Mutex<BTreeSet<GroupId>>,
}

impl MarkedLog {
    /// Compares the logs of the `held` groups with their marks, and restores any vote that a log
    /// has lost. Blocks. No writer of the log may run yet.
    pub fn open(stores: &StorePair, held: &BTreeSet<GroupId>) -> Result<Self, Error> {
        let log = stores.log.clone();
        let marks = stores.marks.clone();
        let stored = marks.read_marks()?;

        let mut groups = BTreeMap::new();
        let mut restored_votes = Vec::new();
        for &group in held {
            let last = log
                .last(group)?
                .map(|entry| entry_id(&entry.bytes))
                .transpose()?;
            let vote = log
                .slot(group, LogSlot::Vote)?
                .map(|record| Vote::decode(&record))
                .transpose()?;
            let mark = stored
                .get(&group)
                .copied()
                .map(LogMark::from_words)
                .unwrap_or_default();

            let marked_end =
                MarkedEnd::from_stored(last.max(read_purged(&*log, group)?), vote, mark);
            if let Some(lost) = marked_end.mark.vote.filter(|marked| Some(*marked) != vote) {
                tracing::warn!(%group, "the log has lost a vote, and gets it back from its mark");
                restored_votes.push((
                    group,
                    LogWrite::SetSlot {
                        slot: LogSlot::Vote,
                        bytes: lost.encode(),
                    },
                ));
            }
            groups.insert(group, marked_end);
        }

        if !restored_votes.is_empty() {
            log.commit(&restored_votes)?;
        }

        let marked = Self {
            log,
            marks,
            groups: Mutex::new(groups.clone()),
            pending_committed: Mutex::default(),
            pending_dropped: Mutex::default(),
            truncated: Mutex::default(),
        };

        let departed = stored.keys().filter(|group| !held.contains(*group));
        marked.lower_marks(departed.map(|group| (*group, LogMark::default())).collect())?;
        marked.write_marks(
            groups
                .iter()
                .map(|(group, marked_end)| (*group, marked_end.mark)),
        )?;
        Ok(marked)
    }

    /// The end of the group's log on disk, and its mark.
    pub fn marked_end(&self, group: GroupId) -> MarkedEnd {
        self.groups.lock().get(&group).copied().unwrap_or_default()
    }

    /// Records that the log of `group` is committed up to `id`. Writes nothing.
    pub fn record_committed(&self, group: GroupId, id: LogId) {
        self.pending_committed.lock().insert(group, id);
    }

    /// Records that the leader of `group` lacks committed entries of this log. Writes nothing.
    pub fn record_dropped(&self, group: GroupId) {
        self.pending_dropped.lock().insert(group);
    }

    /// Records that `group` continues without the end of its log, which no other voter has. Writes
    /// nothing.
    pub fn record_truncated(&self, group: GroupId) {
        self.truncated.lock().insert(group);
    }

    /// The number of groups that have started without the end of their only log.
    pub fn truncated_groups(&self) -> usize {
        self.truncated.lock().len()
    }

    /// Makes the marks durable. Blocks.
    pub fn sync_marks(&self) -> Result<(), Error> {
        self.marks.sync_marks()
    }

    /// Returns the effect of `write` on the group's log. `earlier` holds the preceding writes of
    /// its batch, which the log does not have yet.
    fn change_for(
        &self,
        group: GroupId,
        write: &LogWrite,
        earlier: &[(GroupId, LogWrite)],
    ) -> Result<Option<LogChange>, Error> {
        Ok(match write {
            LogWrite::Append { entries } => entries
                .last()
                .map(|entry| entry_id(&entry.bytes))
                .transpose()?
                .map(LogChange::Appended),
            LogWrite::SetSlot {
                slot: LogSlot::Vote,
                bytes,
            } => Some(LogChange::Voted(Vote::decode(bytes)?)),
            LogWrite::SetSlot {
                slot: LogSlot::Committed | LogSlot::Purged,
                ..
            } => None,
            LogWrite::Truncate { from } => {
                Some(LogChange::Truncated(self.id_before(group, *from, earlier)?))
            }
            LogWrite::Purge { marker, .. } => Some(LogChange::Purged(LogId::decode(marker)?)),
            LogWrite::RemoveGroup => Some(LogChange::Removed),
        })
    }

    /// Returns the id of the last entry that a truncation at `from` keeps.
    fn id_before(
        &self,
        group: GroupId,
        from: u64,
        earlier: &[(GroupId, LogWrite)],
    ) -> Result<Option<LogId>, Error> {
        let Some(index) = from.checked_sub(1) else {
            return Ok(None);
        };

        for (_, write) in earlier.iter().rev().filter(|(other, _)| *other == group) {
            if let LogWrite::Append { entries } = write
                && let Some(entry) = entries.iter().find(|entry| entry.index == index)
            {
                return entry_id(&entry.bytes).map(Some);
            }
            if let LogWrite::Purge { up_to, marker } = write
                && *up_to >= index
            {
                return LogId::decode(marker).map(Some);
            }
        }

        match self.log.entries(group, index..from, 1)?.first() {
            Some(entry) => entry_id(&entry.bytes).map(Some),
            None => read_purged(&*self.log, group),
        }
    }

    /// Writes and syncs lowered marks. This must happen before their logs are shortened.
    fn lower_marks(&self, marks: BTreeMap<GroupId, LogMark>) -> Result<(), Error> {
        if marks.is_empty() {
            return Ok(());
        }
        self.write_marks(marks.into_iter())?;
        self.marks.sync_marks()
    }

    fn write_marks(&self, marks: impl Iterator<Item = (GroupId, LogMark)>) -> Result<(), Error> {
        self.marks.write_marks(
            &marks
                .map(|(group, mark)| (group, mark.to_words()))
                .collect::<Vec<_>>(),
        )
    }
}

fn read_purged(log: &dyn LogDb, group: GroupId) -> Result<Option<LogId>, Error> {
    log.slot(group, LogSlot::Purged)?
        .map(|record| LogId::decode(&record))
        .transpose()
}

impl LogDb for MarkedLog {
    fn commit(&self, writes: &[(GroupId, LogWrite)]) -> Result<(), Error> {
        let mut after: BTreeMap<GroupId, MarkedEnd> = BTreeMap::new();
        let committed = std::mem::take(&mut *self.pending_committed.lock());
        for (group, id) in committed {
            let mut marked = self.marked_end(group);
            marked.mark.committed = marked.mark.committed.max(Some(id));
            after.insert(group, marked);
        }

        let mut lowered: BTreeMap<GroupId, LogMark> = BTreeMap::new();
        for (index, (group, write)) in writes.iter().enumerate() {
            let Some(change) = self.change_for(*group, write, &writes[..index])? else {
                continue;
            };

            let before = self.marked_end(*group);
            let marked = after.entry(*group).or_insert(before);
            marked.apply(change);
            let lowest = lowered
                .get(group)
                .copied()
                .unwrap_or(before.mark)
                .at_most(marked.mark);
            if lowest != before.mark {
                lowered.insert(*group, lowest);
            }
        }

        let dropped = std::mem::take(&mut *self.pending_dropped.lock());
        for &group in &dropped {
            let marked = after.entry(group).or_insert_with(|| self.marked_end(group));
            // A replica that has left the node meanwhile has no mark, and gets none.
            marked.mark.has_dropped_entries = marked.mark != LogMark::default();
        }

        self.lower_marks(lowered)?;
        self.log.commit(writes)?;
        self.write_marks(after.iter().map(|(group, marked)| (*group, marked.mark)))?;
        if !dropped.is_empty() {
            self.marks.sync_marks()?;
        }

        self.groups.lock().extend(after);
        Ok(())
    }

    fn entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, Error> {
        self.log.entries(group, range, max_bytes)
    }

    fn last(&self, group: GroupId) -> Result<Option<LogEntry>, Error> {
        self.log.last(group)
    }

    fn slot(&self, group: GroupId, slot: LogSlot) -> Result<Option<Bytes>, Error> {
        self.log.slot(group, slot)
    }

    fn groups(&self) -> Result<Vec<GroupId>, Error> {
        self.log.groups()
    }

    fn next_compaction_bytes(&self) -> u64 {
        self.log.next_compaction_bytes()
    }

    fn pause_compactions(&self, is_paused: bool) {
        self.log.pause_compactions(is_paused);
    }

    fn compact(&self, space: CompactionSpace, should_continue: &dyn Fn() -> bool) {
        self.log.compact(space, should_continue);
    }

    fn verify(&self, should_continue: &mut dyn FnMut(u64) -> bool) -> Result<(), Error> {
        self.log.verify(should_continue)
    }
}

#[cfg(test)]
mod tests {
    use callboard_storage::{CommitFault, FaultPlan, MemoryDisk};

    use super::*;
    use crate::type_config::{EntryPayload, RaftEntry, log_id};

    const GROUP: GroupId = GroupId::Meta;

    fn open(disk: &MemoryDisk) -> MarkedLog {
        MarkedLog::open(&disk.open(), &BTreeSet::from([GROUP])).unwrap()
    }

    fn append(term: u64, indexes: Range<u64>) -> (GroupId, LogWrite) {
        let entry = |index| LogEntry {
            index,
            bytes: RaftEntry {
                log_id: log_id(term, index),
                payload: EntryPayload::Blank,
            }
            .encode(),
        };
        (
            GROUP,
            LogWrite::Append {
                entries: indexes.map(entry).collect(),
            },
        )
    }

    fn truncate(from: u64) -> (GroupId, LogWrite) {
        (GROUP, LogWrite::Truncate { from })
    }

    #[test]
    fn a_lost_end_is_known_at_every_start_until_the_log_has_it_again() {
        let disk = MemoryDisk::new();
        // This log has no mark yet.
        disk.open().log.commit(&[append(1, 0..5)]).unwrap();
        let (log, point, vote) = (open(&disk), disk.checkpoint(), Vote::new(2, 7));
        assert_eq!(log.marked_end(GROUP).lost(), None);
        let voted = (
            GROUP,
            LogWrite::SetSlot {
                slot: LogSlot::Vote,
                bytes: vote.encode(),
            },
        );
        log.commit(&[voted, append(2, 5..12), truncate(10)])
            .unwrap();
        disk.kill();
        disk.lose_log_since(&point);
        for index in 5..10 {
            let log = open(&disk);
            assert_eq!(log.marked_end(GROUP).lost(), Some(log_id(2, 9)));
            assert_eq!(log.slot(GROUP, LogSlot::Vote).unwrap(), Some(vote.encode()));
            log.commit(&[append(2, index..index + 1)]).unwrap();
            disk.kill();
        }
        assert_eq!(open(&disk).marked_end(GROUP).lost(), None);
    }

    #[test]
    fn no_power_cut_makes_a_whole_log_look_like_one_without_its_end() {
        for write in [
            append(1, 5..9),
            truncate(2),
            truncate(0),
            (GROUP, LogWrite::RemoveGroup),
        ] {
            for fault in [
                None,
                Some(CommitFault::CrashBefore),
                Some(CommitFault::CrashAfter),
            ] {
                let disk = MemoryDisk::new();
                let log = open(&disk);
                log.commit(&[append(1, 0..5)])
                    .and_then(|()| log.sync_marks())
                    .unwrap();
                disk.plan_faults(
                    fault
                        .map(|fault| (2, fault))
                        .into_iter()
                        .collect::<FaultPlan>(),
                );
                assert_eq!(
                    log.commit(std::slice::from_ref(&write)).is_ok(),
                    fault.is_none()
                );
                disk.crash();
                assert_eq!(
                    open(&disk).marked_end(GROUP).lost(),
                    None,
                    "{write:?}, {fault:?}"
                );
            }
        }
    }

    #[test]
    fn dropped_entries_are_known_after_a_power_cut_until_the_log_goes_on_or_is_removed() {
        for end in [append(2, 5..6), (GROUP, LogWrite::RemoveGroup)] {
            let disk = MemoryDisk::new();
            let log = open(&disk);
            log.commit(&[append(1, 0..5)]).unwrap();
            log.record_dropped(GROUP);
            log.commit(&[append(1, 5..5)]).unwrap();
            disk.crash();
            let log = open(&disk);
            assert!(log.marked_end(GROUP).mark.has_dropped_entries);
            log.commit(&[end]).unwrap();
            disk.crash();
            assert!(!open(&disk).marked_end(GROUP).mark.has_dropped_entries);
        }
    }

    #[test]
    fn an_append_does_not_sync_its_mark() {
        let disk = MemoryDisk::new();
        let (log, point) = (open(&disk), disk.checkpoint());
        log.commit(&[append(1, 0..5)])
            .and_then(|()| log.sync_marks())
            .unwrap();
        log.commit(&[append(1, 5..9)]).unwrap();
        disk.crash();
        disk.lose_log_since(&point);
        assert_eq!(open(&disk).marked_end(GROUP).lost(), Some(log_id(1, 4)));
    }
}
