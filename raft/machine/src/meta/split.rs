//! How the number of partitions grows: one partition splits at a time, until there are as many as
//! wanted.
//!
//! ```text
//!   SetPartitions   the planner, a node with much data, or an operator raises the target
//!   BeginSplit      the planner marks the row of the next partition. That row does not move now
//!                   the owner drains, and commits the split in the partition's own log (partition/lineage.rs)
//!   FinishSplit     the child has committed its first claim, so a majority has its rows. It gets its row
//! ```
//!
//! The row of a partition is its entry in the placement table. Each step is in a log, so the next
//! leader continues after a crash. A split is never undone.

use callboard_types::{GroupId, HashRange, PartitionId, PartitionMap};

use super::apply::AppliedRows;
use super::command::MetaRejection;
use super::row::MetaKey;
use super::state::{MetaState, PartitionRecord};
use crate::partition::SplitCommand;

impl MetaState {
    /// The partitions that have a row. The child of a running split may serve before it has one.
    pub fn partition_map(&self) -> PartitionMap {
        let last = self.partitions.range(..PartitionId::REGISTRY).next_back();
        let initial_count = self
            .settings
            .as_ref()
            .map_or(1, |settings| settings.partitions);
        let count = last.map_or(0, |(partition, _)| partition.0 + 1);
        PartitionMap::new(initial_count).with_count(count)
    }

    /// How many partitions the cluster has when all wanted splits are done.
    pub fn target_partitions(&self) -> u32 {
        self.partition_map().count().max(
            self.settings
                .as_ref()
                .map_or(0, |settings| settings.target_partitions),
        )
    }

    /// The range that the running split halves, and the row of its partition.
    pub fn running_split(&self) -> Option<(HashRange, &PartitionRecord)> {
        let parent = self.partition_map().next_to_split();
        self.partitions
            .get(&parent.partition)
            .filter(|row| row.is_splitting)
            .map(|row| (parent, row))
    }

    /// The split that the leader of a partition with this range must commit before it claims.
    pub fn due_split(&self, range: HashRange) -> Option<SplitCommand> {
        let table_modulus = self.partition_map().range(range.partition).modulus;
        let recovery_generation = self.recovery_generation;
        if range.modulus < table_modulus {
            // The table already shows a split that this leader lacks. Either the leader has not
            // applied it yet, and this command will be a harmless repeat. Or a recovery has chosen
            // a replica from before the split, which must give up the child's half without creating
            // the child again.
            return Some(SplitCommand {
                modulus: table_modulus,
                forks: false,
                recovery_generation,
            });
        }

        let is_due = self
            .running_split()
            .is_some_and(|(parent, _)| parent == range);
        is_due.then_some(SplitCommand {
            modulus: 2 * table_modulus,
            forks: true,
            recovery_generation,
        })
    }

    pub(super) fn set_partitions(&mut self, partitions: u32) -> AppliedRows {
        let map = self.partition_map();
        let target = self.target_partitions();
        let settings = self
            .settings
            .as_mut()
            .ok_or(MetaRejection::NotBootstrapped)?;

        if map.doubled_to(partitions) != partitions {
            let first = settings.partitions;
            let most = map.max_count();
            let reason = format!(
                "partitions only double, from {first} up to {most}, so there cannot be {partitions}"
            );
            return Err(MetaRejection::InvalidSetting(reason));
        }
        if partitions <= target {
            return Ok(Vec::new());
        }

        settings.target_partitions = partitions;
        Ok(vec![MetaKey::Cluster])
    }

    pub(super) fn begin_split(&mut self, partition: PartitionId, version: u64) -> AppliedRows {
        let map = self.partition_map();
        let is_next =
            map.next_to_split().partition == partition && map.count() < self.target_partitions();
        let row = self.row_mut(GroupId::Partition(partition))?;
        if !is_next || !row.is_stable() || row.version.checked_add(1) != Some(version) {
            return Err(MetaRejection::StaleTable {
                given: version,
                stored: row.version,
            });
        }

        row.version = version;
        row.settled = version;
        row.is_splitting = true;
        Ok(vec![MetaKey::Partition(partition)])
    }

    pub(super) fn finish_split(&mut self, child: PartitionId) -> AppliedRows {
        if self.partitions.contains_key(&child) {
            return Ok(Vec::new());
        }

        let parent = self
            .running_split()
            .map(|(parent, _)| parent)
            .filter(|parent| parent.child() == child);
        let parent = parent
            .ok_or(MetaRejection::UnknownPartition(child))?
            .partition;
        let row = self.row_mut(GroupId::Partition(parent))?;
        row.is_splitting = false;

        // The child's row starts unsettled, because a recovery may have changed the parent's row
        // since the split. So no replica is dropped until the child has compared its members with
        // the row.
        let child_row = PartitionRecord {
            version: 1,
            settled: 0,
            ..row.clone()
        };
        self.partitions.insert(child, child_row);
        Ok(vec![MetaKey::Partition(parent), MetaKey::Partition(child)])
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{NodeId, ReplicaId};

    use super::super::{ClusterSettings, MetaCommand, MetaResponse, ReplicaPlacement};
    use super::*;

    /// A cluster that began with two partitions, on one node.
    fn state() -> MetaState {
        let settings = ClusterSettings {
            name: "default".to_owned(),
            partitions: 2,
            replicas: 1,
            target_partitions: 0,
            auto_split: true,
            hash_version: 1,
            ring_version: 1,
            host_lease_ms: 600,
            max_clock_offset_ms: 1_000,
            ephemeral: false,
        };
        let replicas = vec![ReplicaPlacement {
            node: NodeId(1),
            replica: ReplicaId(5),
            learner: false,
        }];
        let row = PartitionRecord {
            version: 1,
            settled: 1,
            initialized: true,
            replicas,
            ..PartitionRecord::default()
        };
        let partitions = [PartitionId(0), PartitionId(1), PartitionId::REGISTRY]
            .map(|id| (id, row.clone()))
            .into();
        MetaState {
            settings: Some(settings),
            partitions,
            ..MetaState::default()
        }
    }

    fn accepts(state: &mut MetaState, command: &MetaCommand) -> bool {
        state.apply(command).0 == MetaResponse::Done
    }

    fn begin(partition: u32, version: u64) -> MetaCommand {
        MetaCommand::BeginSplit {
            partition: PartitionId(partition),
            version,
        }
    }

    fn finish(child: u32) -> MetaCommand {
        MetaCommand::FinishSplit {
            child: PartitionId(child),
        }
    }

    #[test]
    fn the_target_is_a_doubling_and_never_falls() {
        let state = &mut state();
        for (partitions, is_valid, target) in [
            (0, false, 2),
            (6, false, 2),
            (8, true, 8),
            (4, true, 8),
            (256, false, 8),
            (128, true, 128),
        ] {
            assert_eq!(
                accepts(state, &MetaCommand::SetPartitions { partitions }),
                is_valid,
                "{partitions}"
            );
            assert_eq!(state.target_partitions(), target);
        }
    }

    #[test]
    fn partitions_split_in_their_order_one_at_a_time_and_only_up_to_the_target() {
        let state = &mut state();
        for (command, is_accepted, count) in [
            (begin(0, 2), false, 2),
            (MetaCommand::SetPartitions { partitions: 4 }, true, 2),
            (begin(1, 2), false, 2),
            (finish(2), false, 2),
            (begin(0, 1), false, 2),
            (begin(0, 2), true, 2),
            (begin(0, 3), false, 2),
            (finish(3), false, 2),
            (finish(2), true, 3),
            (finish(2), true, 3),
            (begin(1, 2), true, 3),
            (finish(3), true, 4),
            (begin(0, 3), false, 4),
        ] {
            assert_eq!(
                (accepts(state, &command), state.partition_map().count()),
                (is_accepted, count),
                "{command:?}"
            );
        }
        let [parent, child] = [1, 3].map(|number| &state.partitions[&PartitionId(number)]);
        assert_eq!(
            (&child.replicas, child.initialized, child.is_splitting),
            (&parent.replicas, true, false)
        );
    }

    #[test]
    fn a_partition_that_moves_does_not_split() {
        let state = &mut state();
        assert!(accepts(
            state,
            &MetaCommand::SetPartitions { partitions: 4 }
        ));
        state
            .partitions
            .entry(PartitionId(0))
            .and_modify(|row| row.version = 2);
        assert!(!accepts(state, &begin(0, 3)));
    }

    #[test]
    fn a_leader_forks_only_the_child_that_the_table_waits_for() {
        let state = &mut state();
        let due = |state: &MetaState, partition, modulus| {
            let split = state.due_split(HashRange {
                partition: PartitionId(partition),
                modulus,
            });
            split.map(|split| (split.modulus, split.forks))
        };
        assert_eq!(due(state, 0, 2), None);
        assert!(
            accepts(state, &MetaCommand::SetPartitions { partitions: 4 })
                && accepts(state, &begin(0, 2))
        );
        assert_eq!(
            [due(state, 0, 2), due(state, 0, 4), due(state, 1, 2)],
            [Some((4, true)), None, None]
        );
        assert!(accepts(state, &finish(2)));
        assert_eq!(
            [due(state, 0, 2), due(state, 0, 4), due(state, 2, 4)],
            [Some((4, false)), None, None]
        );
    }
}
