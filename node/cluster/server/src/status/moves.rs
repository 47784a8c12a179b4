//! Tracks when each Raft group began to move to other nodes, for the status. The placement table
//! has no timestamps, so each node records when it first sees a move.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_machine::meta::MetaState;
use callboard_types::{GroupId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Groups that move, and when this node first saw each of them move. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct GroupMoves {
    /// For each moving group, the version of its placement row and when that was first seen.
    seen: Arc<Mutex<BTreeMap<GroupId, (u64, Timestamp)>>>,
}

impl GroupMoves {
    /// Watches the table until the tasks stop.
    pub(crate) async fn follow(self, mut meta: watch::Receiver<Arc<MetaState>>, tasks: Tasks) {
        loop {
            let state = meta.borrow_and_update().clone();
            self.observe(&state, clock::wall());
            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                changed = meta.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Records new moves and forgets finished ones. A row with a different version counts as a new
    /// move.
    fn observe(&self, state: &MetaState, now: Timestamp) {
        let mut seen = self.seen.lock();
        let moving: BTreeMap<_, _> = state
            .placement_rows()
            .filter(|(_, row)| !row.is_settled())
            .map(|(group, row)| (group, row.version))
            .collect();

        seen.retain(|group, (version, _)| moving.get(group) == Some(version));
        for (group, version) in moving {
            seen.entry(group).or_insert((version, now));
        }
    }

    /// How many rows of the table are not settled.
    pub fn count(&self) -> usize {
        self.seen.lock().len()
    }

    pub(super) fn start_times(&self) -> BTreeMap<GroupId, Timestamp> {
        self.seen
            .lock()
            .iter()
            .map(|(group, (_, since))| (*group, *since))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::meta::PartitionRecord;
    use callboard_types::PartitionId;

    use super::*;

    #[test]
    fn a_move_begins_when_its_version_of_the_row_is_first_seen() {
        let row = |version, settled| PartitionRecord {
            version,
            settled,
            ..PartitionRecord::default()
        };
        let state = |version, settled| MetaState {
            partitions: BTreeMap::from([(PartitionId(0), row(version, settled))]),
            ..MetaState::default()
        };
        let at = Timestamp::from_secs;
        let moves = GroupMoves::default();
        let look = |version, settled, now| {
            moves.observe(&state(version, settled), at(now));
            moves
                .start_times()
                .get(&GroupId::Partition(PartitionId(0)))
                .copied()
        };
        assert_eq!(look(2, 2, 1), None);
        assert_eq!(look(3, 2, 2), Some(at(2)));
        assert_eq!(look(3, 2, 5), Some(at(2)));
        assert_eq!(look(4, 2, 6), Some(at(6)));
        assert_eq!(look(4, 4, 7), None);
    }
}
