//! Orders the manifests of one cluster by its history. A clock may jump, so their times do not tell
//! which is the latest.
//!
//! Logs only grow, so a later cut (the log positions that a manifest restores) has more entries.
//! They become shorter by a recovery, which raises the generation, or by an older copy of a data
//! directory. In the second case, a new backup begins at a position before that of the latest
//! manifest. It then gets the next *timeline*, a counter that takes precedence over the rest of the
//! position.
//!
//! Source: PostgreSQL's manual, "Continuous Archiving and Point-in-Time Recovery", section
//! "Timelines".

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::manifest::BackupSummary;
use crate::source::{ChangeRange, ClusterCut};

/// The position of a cut in the history of its cluster. Cuts at equal positions have the same rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryPosition {
    pub timeline: u64,
    pub generation: u64,
    /// The total number of entries in all logs.
    pub entries: u64,
}

/// The position in each log. Every manifest stores them, so that another driver can resume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogPositions {
    #[serde(default)]
    timeline: u64,
    /// The id of the cluster and its recovery generation, as `<cluster>-<generation>`.
    history: String,
    pub ends: BTreeMap<u32, u64>,
}

impl LogPositions {
    /// The positions of a cut that was made after a manifest at `latest` was read.
    pub fn after(latest: HistoryPosition, cut: &ClusterCut) -> Self {
        let same_timeline = Self {
            timeline: latest.timeline,
            history: cut.history.clone(),
            ends: cut.ends.clone(),
        };
        if same_timeline.history_position() < latest {
            Self {
                timeline: latest.timeline.saturating_add(1),
                ..same_timeline
            }
        } else {
            same_timeline
        }
    }

    pub fn from_summary(summary: &BackupSummary) -> Option<Self> {
        Self::deserialize(&summary.resume).ok()
    }

    pub fn history_position(&self) -> HistoryPosition {
        let generation = self
            .history
            .rsplit('-')
            .next()
            .and_then(|text| text.parse().ok())
            .unwrap_or_default();
        let entries = self.ends.values().copied().fold(0, u64::saturating_add);
        HistoryPosition {
            timeline: self.timeline,
            generation,
            entries,
        }
    }

    /// Whether `cut` continues the same logs, and its only new logs come from splits.
    pub fn lead_to(&self, cut: &ClusterCut) -> bool {
        let is_continued =
            |(log, end): (&u32, &u64)| cut.ends.get(log).is_some_and(|later| later >= end);
        let is_known = |log: &u32| self.ends.contains_key(log) || cut.forks.contains_key(log);
        self.history == cut.history
            && cut.ends.keys().all(is_known)
            && self.ends.iter().all(is_continued)
    }

    /// Adds the first log that a split has made since, and returns it. The changes of its parent
    /// must come before its own, so this adds none while a range is missing.
    pub fn add_split_log(&mut self, cut: &ClusterCut) -> Option<u32> {
        let is_caught_up = self
            .ends
            .iter()
            .all(|(log, end)| cut.ends.get(log) == Some(end));
        if !is_caught_up {
            return None;
        }

        let (log, begin) = cut
            .forks
            .iter()
            .find(|(log, _)| !self.ends.contains_key(log))?;
        self.ends.insert(*log, *begin);
        Some(*log)
    }

    /// Returns the first `limit` ranges that are missing up to `cut`.
    pub fn ranges_to(&self, cut: &ClusterCut, has_secrets: bool, limit: usize) -> Vec<ChangeRange> {
        let missing = |(log, after): (&u32, &u64)| {
            let until = cut.ends.get(log).copied().filter(|until| until > after)?;
            Some(ChangeRange {
                history: self.history.clone(),
                log: *log,
                after: *after,
                until,
                has_secrets,
            })
        };
        self.ends.iter().filter_map(missing).take(limit).collect()
    }
}
