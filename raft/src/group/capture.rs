//! Serves backups from the replicas of one node: the steps of a cut, pages of rows, and pages of
//! changes.
//!
//! A **log** here is a partition of actors or the registry's group. The meta group takes no part. A
//! **cut** is a consistent set of end positions, one for each log; `raft/machine/src/cut.rs`
//! explains its three steps. The **change ring** keeps the latest applied commands in memory while
//! a backup runs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_machine::cut::LeaderMark;
use callboard_proto::calls::{BackupCommands, BackupRows};
use callboard_storage::Error;
use callboard_types::{GroupId, PartitionId};
use futures_util::future::join_all;

use super::groups::Groups;
use super::replica::GroupReplica;
use crate::state::captured_rows::scan_page;
use crate::state::group_state::AppliedState;
use crate::state::range_view::RangeView;
use crate::type_config::log_term;

/// How long a leader waits for its quorum in a step of a cut.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

impl Groups {
    /// Runs the first step of a cut. All local replicas keep their changes for `lease` from now on.
    /// Returns a mark (the last applied entry) for each log that this node leads with a quorum. The
    /// mark covers all that was committed before this call.
    pub async fn prepare_cut(&self, lease: Duration) -> Vec<(PartitionId, LeaderMark)> {
        self.inner.stores.change_ring.renew(lease);

        let marks =
            self.led_logs()
                .into_iter()
                .map(|(log, replica)| async move {
                    confirmed_mark(&replica).await.map(|mark| (log, mark))
                });
        join_all(marks).await.into_iter().flatten().collect()
    }

    /// Runs the second step of a cut: holds back new proposals until [`Groups::release_cut`], but
    /// no longer than `limit` or one second. Returns `false` if too many cuts are running.
    pub fn hold_for_cut(&self, cut: u64, limit: Duration) -> bool {
        self.inner.stores.gate.hold(cut, limit)
    }

    /// Runs the third step of a cut. Returns the ends of the logs that this node still leads, or
    /// nothing if the hold has ended early. Proposals resume before the first `await`.
    pub async fn release_cut(&self, cut: u64) -> Vec<(PartitionId, LeaderMark)> {
        let with_end = |(log, replica): (PartitionId, Arc<GroupReplica>)| {
            Some((log, applied_mark(&replica)?, replica))
        };
        let ends: Vec<_> = self.led_logs().into_iter().filter_map(with_end).collect();
        if !self.inner.stores.gate.release(cut) {
            return Vec::new();
        }

        let marks = ends.into_iter().map(|(log, end, replica)| async move {
            // Confirm the leadership again: a newer leader may have acknowledged writes that this
            // replica does not know.
            let is_confirmed = confirmed_mark(&replica)
                .await
                .is_some_and(|mark| mark.term == end.term);
            is_confirmed.then_some((log, end))
        });
        join_all(marks).await.into_iter().flatten().collect()
    }

    /// Reads about 1 MiB of the rows of a log, starting at `cursor`.
    ///
    /// The first cursor is empty, and so is the one after the last page. Returns `None` if this
    /// node has no replica that has applied the entry `not_before`.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub async fn backup_rows(
        &self,
        log: PartitionId,
        not_before: u64,
        cursor: Bytes,
    ) -> Result<Option<BackupRows>, Error> {
        let replica = self
            .log_replica(log)
            .filter(|replica| replica.state.applied_index() >= Some(not_before));
        let Some(replica) = replica else {
            return Ok(None);
        };

        let db = self.inner.stores.state.clone();
        let prefixes = replica.state.prefixes();
        let page = tokio::task::spawn_blocking(move || {
            // Reading through a view does not pollute the store's cache.
            let view = db.view()?;
            let range = AppliedState::read(&*view, prefixes.system)?
                .lineage
                .range(log);
            scan_page(&RangeView::new(view, range), prefixes.data, &cursor)
        });
        let page = page.await.map_err(|_| Error::Stopped)??;

        // A snapshot or a move may have deleted rows during the scan, leaving the page incomplete.
        let is_complete = replica.state.prefixes() == prefixes && !replica.is_leaving();
        Ok(is_complete.then_some(page))
    }

    /// Returns about 1 MiB of the changes of the entries `after + 1 ..= until` of a log. They may
    /// be those of a replica that has moved away. If this node does not have the first entry,
    /// `reached` is `after`.
    pub fn backup_commands(&self, log: PartitionId, after: u64, until: u64) -> BackupCommands {
        // Read the applied index before the ring. An entry is in the ring before it counts as
        // applied, so one that arrives in between is not mistaken for a lost one.
        let is_behind = self
            .log_replica(log)
            .is_some_and(|replica| replica.state.applied_index() <= Some(after));

        let ring = &self.inner.stores.change_ring;
        match ring.page(log, after, until) {
            Some((commands, reached)) => BackupCommands {
                commands,
                reached,
                is_behind: false,
            },
            None => BackupCommands {
                commands: Vec::new(),
                reached: after,
                is_behind: is_behind && ring.is_enabled(),
            },
        }
    }

    fn log_replica(&self, log: PartitionId) -> Option<Arc<GroupReplica>> {
        self.inner.replica(GroupId::Partition(log))
    }

    /// Returns the logs that this node leads, with their replicas.
    fn led_logs(&self) -> Vec<(PartitionId, Arc<GroupReplica>)> {
        let led = |replica: &Arc<GroupReplica>| match replica.group {
            GroupId::Partition(log) if *replica.leading().borrow() => Some((log, replica.clone())),
            GroupId::Partition(_) | GroupId::Meta => None,
        };
        self.inner
            .replicas
            .borrow()
            .iter()
            .filter_map(led)
            .collect()
    }
}

/// Confirms the leadership with a quorum, and returns the mark of the last applied entry.
///
/// After a confirmation, the last applied entry is of the term in which the replica leads, or of a
/// later one.
async fn confirmed_mark(replica: &GroupReplica) -> Option<LeaderMark> {
    tokio::time::timeout(CONFIRM_TIMEOUT, replica.confirm())
        .await
        .ok()?
        .ok()?;
    applied_mark(replica)
}

fn applied_mark(replica: &GroupReplica) -> Option<LeaderMark> {
    let AppliedState { last, lineage, .. } = replica.state.applied();
    last.map(|last| LeaderMark {
        term: log_term(&last),
        index: last.index,
        modulus: lineage.modulus,
        forked_at: lineage.forked_at,
    })
}
