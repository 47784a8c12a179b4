//! A consistent-hash ring, which maps each key to its members in order of preference.
//!
//! Each member is hashed to many positions on the ring, its *virtual nodes*, and each key to one. A
//! lookup walks clockwise from the key. The first virtual node *at or after* the key gives the
//! preferred member, the next *distinct* member is the second choice, and so on. When a member
//! leaves, only the keys that preferred it move. When a member joins, it takes only the keys just
//! before its virtual nodes.
//!
//! The ring has two uses. [`placement`](crate::placement) orders all storage nodes for a partition
//! ([`Ring::order`]). It treats that order only as a preference, because a ring spreads a few large
//! partitions unevenly. A service call with a hash key selects one instance ([`Ring::get`], or the
//! first healthy one in the order).
//!
//! All nodes must compute the same positions, or two builds would keep undoing each other's moves.
//! So positions are xxh3-64 hashes of fixed bytes with fixed seeds, ties are broken by id, and
//! neither the order of the members nor duplicates matter. The `hashring` crate stores the
//! positions without hashing them again (`IdentityHasher`). [`RING_VERSION`] is stored in the
//! cluster's settings, and tests with fixed expected values pin the positions.
//!
//! A member has [`VNODES`] virtual nodes per unit of weight. With 128, the members' shares differ
//! by about 4 % for 3 members, and by 25 % for 100.
//!
//! Sources: Karger et al., "Consistent Hashing and Random Trees", 1997; for virtual nodes and the
//! order of preference, DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", 2007,
//! sections 4.2 and 4.3.

use std::collections::BTreeSet;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use callboard_types::{NodeId, PartitionId};
use hashring::HashRing;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The version of the positions of members and keys, stored in the cluster's settings.
pub const RING_VERSION: u32 = 1;

/// The number of virtual nodes of a member of weight 1.
pub const VNODES: u32 = 128;

/// The maximum weight, to which larger ones are capped. A member of weight 0 is not on the ring.
pub const MAX_WEIGHT: u32 = 16;

const VNODE_SEED: u64 = 0x7269_6e67_6361_7264; // "ringcard"
const KEY_SEED: u64 = 0x7269_6e67_006b_6579; // "ring\0key"

/// An id that can be a member of a ring.
pub trait RingId: Copy + Ord + std::fmt::Debug {
    /// The number whose bytes are hashed. It must never change, and must differ between ids.
    fn to_u64(self) -> u64;
}

impl RingId for NodeId {
    fn to_u64(self) -> u64 {
        self.0
    }
}

/// An immutable consistent-hash ring. A change of members needs a new ring.
#[derive(Debug, Clone, PartialEq)]
pub struct Ring<Id> {
    vnodes: HashRing<VirtualNode<Id>, BuildHasherDefault<IdentityHasher>>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct VirtualNode<Id> {
    position: u64,
    member: Id,
}

impl<Id> Hash for VirtualNode<Id> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.position);
    }
}

/// A hasher for positions that are computed already: the hash is the number that it was given.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes
            .iter()
            .fold(self.0, |position, byte| position << 8 | u64::from(*byte));
    }

    fn write_u64(&mut self, position: u64) {
        self.0 = position;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl<Id: RingId> Ring<Id> {
    /// Creates a ring from members and their weights. A repeated member gets its largest weight.
    pub fn new(members: impl IntoIterator<Item = (Id, u32)>) -> Self {
        let mut weighted: Vec<(Id, u32)> = members
            .into_iter()
            .filter(|(_, weight)| *weight > 0)
            .collect();
        // The largest weight of each member comes first, so that `dedup_by_key` keeps it.
        weighted.sort_unstable_by_key(|&(id, weight)| (id, std::cmp::Reverse(weight)));
        weighted.dedup_by_key(|(id, _)| *id);

        let vnodes = weighted.into_iter().flat_map(|(member, weight)| {
            let count = VNODES * weight.min(MAX_WEIGHT);
            (0..count).map(move |number| VirtualNode {
                position: vnode_position(member.to_u64(), number),
                member,
            })
        });
        Self::from_vnodes(vnodes.collect())
    }

    /// Creates a ring from virtual nodes. Equal positions keep the order in which they are given,
    /// which is that of the members.
    fn from_vnodes(vnodes: Vec<VirtualNode<Id>>) -> Self {
        let mut ring = HashRing::with_hasher(BuildHasherDefault::default());
        ring.batch_add(vnodes);
        Self { vnodes: ring }
    }

    /// Returns the member that the key prefers, or `None` if the ring is empty.
    pub fn get(&self, key: &[u8]) -> Option<Id> {
        self.vnodes
            .get(&key_position(key))
            .map(|vnode| vnode.member)
    }

    /// Returns every member once, the preferred one first. This copies the whole ring: use
    /// [`Ring::get`] for one member.
    pub fn order(&self, key: &[u8]) -> Vec<Id> {
        let vnodes = self
            .vnodes
            .get_with_replicas(&key_position(key), usize::MAX)
            .unwrap_or_default();

        let mut seen = BTreeSet::new();
        vnodes
            .into_iter()
            .map(|vnode| vnode.member)
            .filter(|member| seen.insert(*member))
            .collect()
    }
}

/// Returns the ring key of a partition.
pub const fn partition_key(partition: PartitionId) -> [u8; 4] {
    partition.0.to_le_bytes()
}

fn key_position(key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, KEY_SEED)
}

fn vnode_position(id: u64, number: u32) -> u64 {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&id.to_le_bytes());
    bytes[8..].copy_from_slice(&number.to_le_bytes());
    xxh3_64_with_seed(&bytes, VNODE_SEED)
}

#[cfg(test)]
mod tests;
