//! Chooses the instance of an app that handles a service call.
//!
//! Without a hash key, the local instance is preferred, since that needs no other node. Otherwise
//! the less loaded of two random instances is chosen. The least loaded of all would be a bad
//! choice: every node sees slightly stale loads, and if all nodes sent their calls to the same
//! instance, it would soon be the busiest.
//!
//! With a hash key, the choice is the first healthy instance from the key's position on the hash
//! ring of *all* instances. An instance that is unhealthy for a moment thus affects only its own
//! keys.
//!
//! An instance that is not healthy gets no calls. When none is healthy, the caller gets an error
//! immediately instead of a timeout.
//!
//! Sources: Mitzenmacher, "The Power of Two Choices in Randomized Load Balancing", 2001, and "How
//! Useful Is Old Information?", 2000.

use callboard_types::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use crate::placement::ring::{Ring, RingId};

/// The id of one running instance of an app.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct InstanceId(pub u64);

impl InstanceId {
    /// Derives an id from the instance's name in the registry, for an instance that has no node.
    pub fn from_name(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }
}

impl From<NodeId> for InstanceId {
    /// Returns the id of the app beside this node.
    fn from(node: NodeId) -> Self {
        Self(node.0)
    }
}

impl RingId for InstanceId {
    fn to_u64(self) -> u64 {
        self.0
    }
}

/// An instance, as seen by the node where the call came in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvokeCandidate {
    /// The id that [`pick`] returns if it chooses this instance.
    pub id: InstanceId,
    /// Whether it is the app beside this node.
    pub local: bool,
    /// Whether the instance is healthy. An unhealthy one is never chosen.
    pub healthy: bool,
    /// How many calls this node has in flight there, or any other measure that is the same for all.
    pub load: u32,
}

/// Chooses the instance for a call without a hash key, given two random numbers. Returns `None` if
/// none is healthy.
pub fn pick(instances: &[InvokeCandidate], random: [u64; 2]) -> Option<InstanceId> {
    let healthy: Vec<_> = instances
        .iter()
        .filter(|instance| instance.healthy)
        .collect();
    if let Some(local) = healthy.iter().find(|instance| instance.local) {
        return Some(local.id);
    }

    let [first, second] = match healthy.len() as u64 {
        0 => return None,
        1 => [0, 0],
        count => {
            // Draw the second index from the remaining ones, skipping over the first, so that the
            // two differ.
            let first = random[0] % count;
            let other = random[1] % (count - 1);
            let second = if other >= first { other + 1 } else { other };
            [first, second]
        }
    };

    let first = healthy[first as usize];
    let second = healthy[second as usize];
    Some(if second.load < first.load {
        second.id
    } else {
        first.id
    })
}

/// Chooses the instance for a call with a hash key. Returns `None` if none is healthy.
pub fn pick_by_key(
    ring: &Ring<InstanceId>,
    key: &[u8],
    is_healthy: impl Fn(InstanceId) -> bool,
) -> Option<InstanceId> {
    // Try the key's first instance alone, to avoid computing the whole order in the usual case.
    let preferred = ring.get(key).filter(|instance| is_healthy(*instance));
    preferred.or_else(|| {
        ring.order(key)
            .into_iter()
            .find(|instance| is_healthy(*instance))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn remote(id: u64, load: u32) -> InvokeCandidate {
        InvokeCandidate {
            id: InstanceId(id),
            local: false,
            healthy: true,
            load,
        }
    }

    #[test]
    fn the_local_instance_comes_first_while_it_is_healthy() {
        let local = InvokeCandidate {
            local: true,
            ..remote(2, 99)
        };
        assert_eq!(pick(&[remote(1, 0), local], [0, 0]), Some(InstanceId(2)));
        let sick = InvokeCandidate {
            healthy: false,
            ..local
        };
        assert_eq!(pick(&[remote(1, 0), sick], [7, 7]), Some(InstanceId(1)));
        assert_eq!(pick(&[sick], [0, 0]), None);
        assert_eq!(pick(&[], [0, 0]), None);
    }

    #[test]
    fn of_two_different_ones_the_less_loaded_is_taken() {
        let three = [remote(1, 5), remote(2, 3), remote(3, 9)];
        assert_eq!(pick(&three, [0, 0]), Some(InstanceId(2)), "drawn 1 and 2");
        assert_eq!(pick(&three, [0, 1]), Some(InstanceId(1)), "drawn 1 and 3");
        assert_eq!(pick(&three, [2, 1]), Some(InstanceId(2)), "drawn 3 and 2");
        assert_eq!(pick(&three, [5, 0]), Some(InstanceId(1)), "drawn 3 and 1");
        let even = [remote(1, 4), remote(2, 4)];
        assert_eq!(
            [pick(&even, [0, 0]), pick(&even, [1, 0])],
            [Some(InstanceId(1)), Some(InstanceId(2))]
        );
    }

    #[test]
    fn a_key_goes_to_one_instance_until_that_is_unhealthy_and_then_comes_back() {
        let ring = Ring::new((1..=5).map(|id| (InstanceId(id), 1)));
        let keys: Vec<_> = (0..200).map(|number| format!("session-{number}")).collect();
        let all: Vec<_> = keys
            .iter()
            .map(|key| pick_by_key(&ring, key.as_bytes(), |_| true))
            .collect();
        let without: Vec<_> = keys
            .iter()
            .map(|key| pick_by_key(&ring, key.as_bytes(), |id| id != InstanceId(3)))
            .collect();
        for (all, without) in all.iter().zip(without) {
            assert!(without == *all || (*all == Some(InstanceId(3)) && without.is_some()));
        }
        assert!((1..=5).all(|id| all.contains(&Some(InstanceId(id)))));
        assert_eq!(pick_by_key(&ring, b"k", |_| false), None);
    }

    #[test]
    fn an_instance_id_comes_from_a_name_or_from_a_node() {
        assert_eq!(InstanceId::from(NodeId(7)), InstanceId(7));
        assert_ne!(
            InstanceId::from_name("rest:a:80"),
            InstanceId::from_name("rest:a:81")
        );
    }

    proptest! {
        #[test]
        fn only_healthy_instances_are_drawn_and_never_the_most_loaded_of_three(
            loads in prop::collection::vec((0..100_u32, any::<bool>()), 0..12), random in any::<[u64; 2]>(),
        ) {
            let instances: Vec<_> = (0..).zip(&loads)
                .map(|(id, (load, healthy))| InvokeCandidate { healthy: *healthy, ..remote(id, *load) })
                .collect();
            let healthy: Vec<_> = instances.iter().filter(|one| one.healthy).collect();
            match pick(&instances, random) {
                None => prop_assert!(healthy.is_empty()),
                Some(id) => {
                    let chosen = instances[id.0 as usize];
                    prop_assert!(chosen.healthy);
                    let worse = healthy.iter().filter(|one| one.id != id && one.load >= chosen.load).count();
                    prop_assert!(healthy.len() < 2 || worse >= 1, "it has less load than the other one chosen");
                }
            }
        }
    }
}
