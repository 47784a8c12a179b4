//! Which partition an actor belongs to, and how partitions split.
//!
//! Partition `r` with the modulus `m` has the keys with `hash % m == r`. It splits into `r` and
//! `r + m`, both with the modulus `2m`. The partitions split in the order of their numbers, so two
//! numbers describe all of them: how many the cluster had at first, and how many it has.
//!
//! ```text
//!   2 partitions    0 of 2            1 of 2
//!   3 partitions    0 of 4   2 of 4   1 of 2
//!   4 partitions    0 of 4   2 of 4   1 of 4   3 of 4
//! ```
//!
//! Source: Litwin, "Linear Hashing: A New Tool for File and Table Addressing", 1980.

use crate::{ActorKey, PartitionId, key_hash, marked_namespace, shard_number, target_namespace};

/// The maximum number of partitions of a cluster.
pub const MAX_PARTITIONS: u32 = 128;

/// The hash that chooses the partition. A topic shard has its number as its hash. Rows that belong
/// to an actor or shard (its marks of seen events, idempotency keys and companion index rows) have
/// the hash of that actor or shard, so no split separates them.
fn placement_hash(key: &ActorKey) -> u64 {
    let [namespace, actor_type, actor_id] = key.primary();
    let namespace = target_namespace(namespace);
    if let Some(number) = shard_number(namespace, actor_id) {
        return u64::from(number);
    }

    let namespace = marked_namespace(namespace).unwrap_or(namespace);
    if key.is_companion() || namespace != &*key.namespace {
        key_hash(namespace, actor_type, actor_id)
    } else {
        key.stable_hash()
    }
}

/// The keys of one partition: those whose hash leaves the partition's number when it is divided by
/// the modulus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashRange {
    /// The partition, whose number is less than the modulus.
    pub partition: PartitionId,
    /// The divisor of the hash. It doubles with each split of the partition.
    pub modulus: u32,
}

impl HashRange {
    /// Whether the rows of an actor, a bucket or a shard are in this range.
    pub fn contains(self, key: &ActorKey) -> bool {
        self.has_hash(placement_hash(key))
    }

    /// Whether the shard with this number is in this range.
    pub fn has_shard(self, number: u32) -> bool {
        self.has_hash(u64::from(number))
    }

    /// Whether `partition` is the one of this range, or comes from it by one or more splits.
    pub fn covers(self, partition: PartitionId) -> bool {
        self.has_hash(u64::from(partition.0))
    }

    /// The ranges after a split: that of the same partition, and that of its child.
    pub fn halves(self) -> [Self; 2] {
        let modulus = self.modulus.saturating_mul(2);
        [
            Self {
                partition: self.partition,
                modulus,
            },
            Self {
                partition: self.child(),
                modulus,
            },
        ]
    }

    /// The partition that the next split of this range makes.
    pub fn child(self) -> PartitionId {
        PartitionId(self.partition.0.saturating_add(self.modulus))
    }

    fn has_hash(self, hash: u64) -> bool {
        hash.checked_rem(u64::from(self.modulus)) == Some(u64::from(self.partition.0))
    }
}

/// The ranges of all partitions of a cluster. They have each key exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionMap {
    initial_count: u32,
    count: u32,
}

impl PartitionMap {
    /// Creates the map of a cluster that began with `initial_count` partitions, and has not split
    /// any. 0 counts as 1.
    pub fn new(initial_count: u32) -> Self {
        let initial_count = initial_count.clamp(1, MAX_PARTITIONS);
        Self {
            initial_count,
            count: initial_count,
        }
    }

    /// The map of the same cluster when it has `count` partitions. A number that it cannot have is
    /// replaced by the nearest.
    #[must_use]
    pub fn with_count(self, count: u32) -> Self {
        Self {
            count: count.clamp(self.initial_count, self.max_count()),
            ..self
        }
    }

    /// How many partitions there are. They are numbered from 0.
    pub fn count(self) -> u32 {
        self.count
    }

    /// The maximum number of partitions that the cluster can reach by doubling.
    pub fn max_count(self) -> u32 {
        self.initial_count << (MAX_PARTITIONS / self.initial_count).ilog2()
    }

    /// The lowest number of equal partitions that is at least `min_count`, as far as the cluster
    /// can reach it.
    pub fn doubled_to(self, min_count: u32) -> u32 {
        let factor = min_count
            .min(self.max_count())
            .div_ceil(self.initial_count)
            .next_power_of_two();
        self.initial_count * factor
    }

    /// The keys that the partition has.
    pub fn range(self, partition: PartitionId) -> HashRange {
        let next = self.next_to_split();
        let awaits_split = (next.partition.0..next.modulus).contains(&partition.0);
        HashRange {
            partition,
            modulus: if awaits_split {
                next.modulus
            } else {
                2 * next.modulus
            },
        }
    }

    /// The range of each partition, by number.
    pub fn ranges(self) -> impl Iterator<Item = HashRange> {
        (0..self.count).map(move |number| self.range(PartitionId(number)))
    }

    /// The range that has the rows of an actor, a bucket or a shard.
    pub fn range_for(self, key: &ActorKey) -> HashRange {
        let modulus = self.next_to_split().modulus;
        // Hash as if all partitions of this round had split. If that names a child that does not
        // exist yet, its parent has the key.
        let number = (placement_hash(key) % u64::from(2 * modulus)) as u32;
        self.range(PartitionId(if number < self.count {
            number
        } else {
            number - modulus
        }))
    }

    /// The partition that has the rows of an actor, a bucket or a shard.
    pub fn partition_for(self, key: &ActorKey) -> PartitionId {
        self.range_for(key).partition
    }

    /// The range that splits next. Its child gets the number [`PartitionMap::count`].
    pub fn next_to_split(self) -> HashRange {
        let modulus = self.initial_count << (self.count / self.initial_count).ilog2();
        HashRange {
            partition: PartitionId(self.count - modulus),
            modulus,
        }
    }

    /// The range whose split makes `child`. `None`: the cluster began with that partition, or can
    /// never have it.
    pub fn parent_range(self, child: PartitionId) -> Option<HashRange> {
        (self.initial_count..self.max_count())
            .contains(&child.0)
            .then(|| self.with_count(child.0).next_to_split())
    }

    /// The range of a replica, given the modulus in its rows. Without a modulus, the partition has
    /// never split, so it has its initial range.
    pub fn range_with_modulus(self, partition: PartitionId, modulus: Option<u32>) -> HashRange {
        let initial_modulus = || {
            self.parent_range(partition)
                .map_or(self.initial_count, |parent| 2 * parent.modulus)
        };
        HashRange {
            partition,
            modulus: modulus.unwrap_or_else(initial_modulus),
        }
    }

    /// The number of the shard that stays in the partition of `key` through all splits. So one
    /// command can change both.
    pub fn colocated_shard(self, key: &ActorKey) -> u32 {
        (placement_hash(key) % u64::from(self.max_count())) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TopicKey, companion_storage_key, idempotency_storage_key, marks_storage_key};

    fn partition_of(
        namespace: &str,
        actor_type: &str,
        actor_id: &str,
        partitions: u32,
    ) -> PartitionId {
        PartitionMap::new(partitions).partition_for(&ActorKey::new(namespace, actor_type, actor_id))
    }

    /// Each map that a cluster can have.
    fn all_maps() -> impl Iterator<Item = PartitionMap> {
        let grown = |first: PartitionMap| {
            (first.count()..=first.max_count()).map(move |count| first.with_count(count))
        };
        (1..=MAX_PARTITIONS).map(PartitionMap::new).flat_map(grown)
    }

    /// Chi-square over the partition counts; the limits are seven standard deviations wide.
    #[test]
    fn numbered_actors_spread_evenly_over_the_partitions() {
        const ACTORS: u32 = 100_000;
        for partitions in [2, 3, 16, 31, 64, 128] {
            let mut counts = vec![0u32; partitions as usize];
            for n in 0..ACTORS {
                counts
                    [partition_of("default", "Cat", &format!("cat-{n}"), partitions).0 as usize] +=
                    1;
            }
            let mean = f64::from(ACTORS) / f64::from(partitions);
            let chi: f64 = counts
                .iter()
                .map(|&count| (f64::from(count) - mean).powi(2) / mean)
                .sum();
            let freedom = f64::from(partitions - 1);
            assert!(
                (chi - freedom).abs() < 7.0 * (2.0 * freedom).sqrt(),
                "{partitions} partitions: chi-square {chi}"
            );
        }
    }

    #[test]
    fn each_hash_is_in_exactly_one_range_of_every_map() {
        let topic = TopicKey::new("default", "p", "t");
        for map in all_maps() {
            for number in [0, 1, 5, 63, 64, 127, 128, 1_000, u32::MAX] {
                let holders: Vec<_> = map
                    .ranges()
                    .filter(|range| range.has_shard(number))
                    .collect();
                assert_eq!(
                    holders,
                    [map.range_for(&topic.shard(number).storage_key())],
                    "{map:?}, {number}"
                );
            }
        }
    }

    #[test]
    fn a_split_changes_one_range_and_adds_its_child() {
        for map in all_maps().filter(|map| map.count() < map.max_count()) {
            let (parent, after) = (map.next_to_split(), map.with_count(map.count() + 1));
            let [kept, child] = parent.halves();
            let expected = map
                .ranges()
                .map(|range| if range == parent { kept } else { range })
                .chain([child]);
            assert!(after.ranges().eq(expected), "{map:?}");
            assert_eq!(
                (
                    after.parent_range(child.partition),
                    after.range_with_modulus(child.partition, None)
                ),
                (Some(parent), child)
            );
            assert!(parent.covers(child.partition) && !kept.covers(child.partition));
        }
    }

    #[test]
    fn no_split_separates_an_actor_from_its_marks_its_keys_its_companions_and_its_shard() {
        let topic = TopicKey::new("default", "p", "t");
        for map in all_maps() {
            let cat = ActorKey::new("default", "Cat", format!("cat-{}", map.count()));
            let shard = topic
                .shard(map.with_count(0).colocated_shard(&cat))
                .storage_key();
            for beside in [
                marks_storage_key(&cat),
                idempotency_storage_key(&cat),
                companion_storage_key(&cat, "g", "1"),
                idempotency_storage_key(&shard),
                shard,
            ] {
                assert!(map.range_for(&cat).contains(&beside), "{map:?}, {beside:?}");
            }
        }
    }

    #[test]
    fn a_cluster_doubles_within_its_limit() {
        for (first, wanted, doubled) in [
            (1, 0, 1),
            (1, 6, 8),
            (1, 18, 32),
            (3, 6, 6),
            (3, 7, 12),
            (3, u32::MAX, 96),
            (16, 2, 16),
            (100, 101, 100),
        ] {
            assert_eq!(
                PartitionMap::new(first).doubled_to(wanted),
                doubled,
                "{first} to {wanted}"
            );
        }
    }
}
