//! The mark of a log: a record of its progress that is stored outside of it. This module has the
//! rules; `marked_log` reads and writes marks.
//!
//! A log that has lost its end looks like a shorter log. Its replica would vote for a candidate
//! that lacks entries that were committed with its help. With the mark, the replica knows what it
//! has lost.
//!
//! Invariants: the mark is ahead of the log only if the log has lost something. So it rises after
//! the log, and falls before the log does. While it is ahead, only a log that has reached it moves
//! it.
//!
//! Source: Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", 2018. They keep
//! the identifiers of entries apart from the entries, and the vote twice.

use callboard_storage::MarkWords;

use crate::type_config::{LeaderId, LogId, Vote, log_id, log_term, next_index};

/// The format version, stored above the flags in the first word of a mark.
const VERSION: u64 = 1;
const FLAG_BITS: u32 = 8;
const HAS_LAST: u64 = 1;
const HAS_COMMITTED: u64 = 2;
const HAS_VOTE: u64 = 4;
const VOTE_IS_COMMITTED: u64 = 8;
const HAS_DROPPED_ENTRIES: u64 = 16;

/// The log state that a replica may have reported to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogMark {
    /// The last entry that was synced.
    pub last: Option<LogId>,
    /// The last vote that was synced.
    pub vote: Option<Vote>,
    /// An entry that is known to be committed. Later ones may be, too.
    pub committed: Option<LogId>,
    /// Whether a leader has lacked committed entries of this log. Its later messages may not show
    /// that any more.
    pub has_dropped_entries: bool,
}

/// The effect of a write on a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogChange {
    /// Entries were added up to this one.
    Appended(LogId),
    /// All entries after this one were removed. `None`: all entries.
    Truncated(Option<LogId>),
    /// All entries up to this one were removed. After a snapshot, it may be beyond the end of the
    /// log.
    Purged(LogId),
    Voted(Vote),
    /// The replica has left this node.
    Removed,
}

/// A log's end and its mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MarkedEnd {
    /// The last entry, or the last purged one if the log is empty.
    pub end: Option<LogId>,
    pub mark: LogMark,
}

impl MarkedEnd {
    /// Combines a log's end and vote with its stored mark at startup. The stored mark may be older
    /// than the log, or missing.
    pub fn from_stored(end: Option<LogId>, vote: Option<Vote>, stored: LogMark) -> Self {
        let order = |vote: Option<Vote>| vote.map(|vote| (vote.leader_id.term, vote.committed));
        let vote = if order(stored.vote) > order(vote) {
            stored.vote
        } else {
            vote
        };

        Self {
            end,
            mark: LogMark {
                last: stored.last.max(end),
                vote,
                ..stored
            },
        }
    }

    /// Returns the marked last entry if the log has lost it.
    pub fn lost(&self) -> Option<LogId> {
        self.mark.last.filter(|last| Some(*last) > self.end)
    }

    /// Updates the end and the mark for one write.
    pub fn apply(&mut self, change: LogChange) {
        match change {
            LogChange::Appended(last) => {
                // Forget the committed entry if the new one contradicts it. Only a recovery writes
                // such an entry, when the operator has given up the old history.
                self.mark.committed = self
                    .mark
                    .committed
                    .filter(|committed| !contradicts(last, *committed));
                // A replica with this flag follows no leader. If it appends, it leads or a recovery
                // has chosen its log, so the group has its entries again.
                self.mark.has_dropped_entries = false;
                self.set_end(Some(last));
            }
            LogChange::Truncated(kept) if next_index(kept) < next_index(self.end) => {
                self.set_end(kept)
            }
            LogChange::Purged(purged) if purged.index >= next_index(self.end) => {
                self.set_end(Some(purged))
            }
            LogChange::Truncated(_) | LogChange::Purged(_) => {}
            LogChange::Voted(vote) => self.mark.vote = Some(vote),
            LogChange::Removed => *self = Self::default(),
        }
    }

    /// Moves the end of the log, and the mark with it unless entries are still lost.
    ///
    /// A truncation says nothing about lost entries: the log may have lost an earlier truncation
    /// with them.
    fn set_end(&mut self, end: Option<LogId>) {
        self.mark.last = self.lost().max(end);
        self.end = end;
    }
}

/// Whether no log can have both `other` and `committed`. Terms never fall along a log.
pub fn contradicts(other: LogId, committed: LogId) -> bool {
    let term = log_term(&other);
    let committed_term = log_term(&committed);
    (other.index <= committed.index && term > committed_term)
        || (other.index >= committed.index && term < committed_term)
}

impl LogMark {
    /// Returns the mark that is true both before and after a write that changes this mark to
    /// `after`.
    pub fn at_most(self, after: LogMark) -> LogMark {
        LogMark {
            last: self.last.min(after.last),
            vote: after.vote.and(self.vote),
            committed: self.committed.min(after.committed),
            has_dropped_entries: self.has_dropped_entries && after.has_dropped_entries,
        }
    }

    /// Encodes the mark. Returns `None` if there is nothing to store.
    pub fn to_words(self) -> Option<MarkWords> {
        let parts = |id: Option<LogId>| id.map_or((0, 0), |id| (log_term(&id), id.index));
        let (last_term, last_index) = parts(self.last);
        let (committed_term, committed_index) = parts(self.committed);
        let (term, voted_for) = self.vote.map_or((0, 0), |vote| {
            (vote.leader_id.term, vote.leader_id.voted_for)
        });

        let flag_if = |flag: u64, is_set: bool| if is_set { flag } else { 0 };
        let flags = flag_if(HAS_LAST, self.last.is_some())
            | flag_if(HAS_COMMITTED, self.committed.is_some())
            | flag_if(HAS_VOTE, self.vote.is_some())
            | flag_if(
                VOTE_IS_COMMITTED,
                self.vote.is_some_and(|vote| vote.committed),
            )
            | flag_if(HAS_DROPPED_ENTRIES, self.has_dropped_entries);
        let head = (VERSION << FLAG_BITS) | flags;

        (flags != 0).then_some([
            head,
            last_term,
            last_index,
            committed_term,
            committed_index,
            term,
            voted_for,
        ])
    }

    /// Decodes a mark. A mark of a different version counts as no mark.
    pub fn from_words(words: MarkWords) -> Self {
        let [
            head,
            last_term,
            last_index,
            committed_term,
            committed_index,
            term,
            voted_for,
        ] = words;

        let has = |flag: u64| head >> FLAG_BITS == VERSION && head & flag != 0;
        let vote = Vote {
            leader_id: LeaderId { term, voted_for },
            committed: has(VOTE_IS_COMMITTED),
        };
        Self {
            last: has(HAS_LAST).then(|| log_id(last_term, last_index)),
            vote: has(HAS_VOTE).then_some(vote),
            committed: has(HAS_COMMITTED).then(|| log_id(committed_term, committed_index)),
            has_dropped_entries: has(HAS_DROPPED_ENTRIES),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LogChange::{Appended, Purged, Removed, Truncated};
    use super::*;

    fn id(term: u64, index: u64) -> Option<LogId> {
        Some(log_id(term, index))
    }

    #[test]
    fn the_mark_follows_the_log_unless_the_log_has_lost_its_end() {
        // The end of the log, the mark, the change, and the mark after it.
        for (end, last, change, expected) in [
            (id(2, 9), id(2, 9), Appended(log_id(2, 12)), id(2, 12)),
            (id(2, 9), id(2, 9), Truncated(id(1, 4)), id(1, 4)),
            (id(2, 9), id(2, 9), Truncated(None), None),
            (id(2, 9), id(2, 9), Purged(log_id(1, 4)), id(2, 9)),
            (id(2, 9), id(2, 9), Purged(log_id(3, 50)), id(3, 50)),
            (id(2, 9), id(2, 9), Purged(log_id(1, 50)), id(1, 50)),
            (id(2, 5), id(2, 9), Appended(log_id(2, 6)), id(2, 9)),
            (id(2, 5), id(2, 9), Appended(log_id(3, 6)), id(3, 6)),
            (id(1, 5), id(2, 9), Truncated(id(1, 4)), id(2, 9)),
            (id(2, 5), id(2, 9), Purged(log_id(2, 7)), id(2, 9)),
            (id(2, 5), id(2, 9), Removed, None),
            (id(2, 9), None, Purged(log_id(1, 4)), id(2, 9)),
        ] {
            let mut log = MarkedEnd::from_stored(
                end,
                None,
                LogMark {
                    last,
                    ..LogMark::default()
                },
            );
            log.apply(change);
            assert_eq!(
                log.mark.last, expected,
                "{end:?} with the mark {last:?}: {change:?}"
            );
        }
    }

    #[test]
    fn the_later_vote_counts() {
        let (asked, won, later) = (
            Some(Vote::new(2, 1)),
            Some(Vote::new_committed(2, 3)),
            Some(Vote::new(3, 1)),
        );
        for (earlier, later) in [(None, asked), (asked, won), (won, later)] {
            for (vote, marked) in [(earlier, later), (later, earlier)] {
                let found = MarkedEnd::from_stored(
                    None,
                    vote,
                    LogMark {
                        vote: marked,
                        ..LogMark::default()
                    },
                );
                assert_eq!(found.mark.vote, later);
            }
        }
    }

    #[test]
    fn an_entry_contradicts_a_committed_one_if_terms_would_fall() {
        let cases = [
            (2, 9, false),
            (2, 1, false),
            (1, 8, false),
            (3, 10, false),
            (3, 9, true),
            (3, 2, true),
            (1, 9, true),
        ];
        for (term, index, expected) in cases {
            assert_eq!(
                contradicts(log_id(term, index), log_id(2, 9)),
                expected,
                "entry {index} of term {term}"
            );
        }
    }

    #[test]
    fn a_mark_has_the_same_words_in_every_version() {
        let vote = Some(Vote::new_committed(6, 7));
        let mark = LogMark {
            last: id(5, 90),
            vote,
            committed: id(4, 80),
            has_dropped_entries: false,
        };
        let words = [0x10f, 5, 90, 4, 80, 6, 7];
        assert_eq!(
            (mark.to_words(), LogMark::from_words(words)),
            (Some(words), mark)
        );
        let (mark, words) = (
            LogMark {
                has_dropped_entries: true,
                ..mark
            },
            [0x11f, 5, 90, 4, 80, 6, 7],
        );
        assert_eq!(
            (mark.to_words(), LogMark::from_words(words)),
            (Some(words), mark)
        );
        assert_eq!(LogMark::default().to_words(), None);
        assert_eq!(
            LogMark::from_words([0x20f, 5, 90, 4, 80, 6, 7]),
            LogMark::default()
        );
    }
}
