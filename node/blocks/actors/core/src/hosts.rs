//! Which node's app runs a new activation.
//!
//! The owner has the state, so the owner's own app is the closest host. But there may be more app
//! instances than partitions: with 16 partitions and 30 instances, 14 would have no actor. So every
//! owner keeps its actors as long as its app has at most 1.25 of a fair share, and gives the rest
//! to hosts that have less.
//!
//! With n hosts of the type and P partitions, of which the placement table has host h lead l(h),
//! and with u(actor) as a hash between 0 and 1:
//!
//! ```text
//!   fair      = P / n
//!   keep(h)   = min(1, 1.25 fair / l(h))             1 when h leads nothing
//!   weight(h) = max(0, 1.25 fair - keep(h) l(h))     all zero: all equal
//!   host of an actor = the owner,      if it hosts the type and u(actor) < keep(owner)
//!                    = by rendezvous,  over the other hosts and their weights
//! ```
//!
//! The weights add up to what the owners give away plus a quarter of P, so no host gets more than
//! 1.25 shares. On a small cluster, where every node leads about a fair share, keep is 1 and every
//! turn runs where its state is. Rendezvous hashing moves an actor only to a host whose weight grew
//! or away from one whose weight shrank.
//!
//! Only the owner chooses, and the activation remembers the choice. If two owners or two versions
//! of this file choose differently, an actor moves, and nothing worse happens. So floating point is
//! good enough here.
//!
//! *Which nodes count as hosts* ([`HostArrivals`]): a host that withdraws stops counting at once.
//! One that arrives counts after [`HOST_WARMUP`], or at once if no other host counts. Without this
//! delay, a rolling restart would move the actors away and back again. When nothing has changed for
//! [`REBALANCE_DELAY`], the owner also moves idle activations to the hosts that it would choose at
//! that time.
//!
//! Sources: rendezvous hashing is from Thaler and Ravishankar, "Using Name-Based Mappings to
//! Increase Hit Rates", 1998; the weights are the logarithmic method of Schindelhauer and
//! Schomaker, "Weighted Distributed Hash Tables", 2005. The limit of 1.25 shares follows the idea
//! of Mirrokni, Thorup and Zadimoghaddam, "Consistent Hashing with Bounded Loads", 2018, but holds
//! here only for the expected load: no owner counts the actors of a host.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_types::{ActorKey, NodeId};
use callboard_util::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How long a host must have offered a type before it counts in addition to others.
pub const HOST_WARMUP: Duration = Duration::from_secs(2);

/// How long the hosts must have been the same before idle activations are moved to them.
pub const REBALANCE_DELAY: Duration = Duration::from_secs(10);

/// A host gets up to this multiple of its fair share.
const MAX_LOAD_FACTOR: f64 = 1.25;

const KEEP_SEED: u64 = 0x686f_7374_6b65_6570; // "hostkeep"
const PICK_SEED: u64 = 0x686f_7374_7069_636b; // "hostpick"

/// The hosts of one type, and the time at which each of them begins to count.
#[derive(Debug, Clone, Default)]
pub struct HostArrivals {
    counts_from: BTreeMap<NodeId, Instant>,
    /// When the set of hosts that count last changed.
    changed_at: Instant,
}

impl HostArrivals {
    /// Records which hosts offer the type at `now`. Those of the first call count at once.
    pub fn observe(&mut self, now: Instant, hosts: impl IntoIterator<Item = NodeId>) {
        let before = std::mem::take(&mut self.counts_from);
        let offered: Vec<_> = hosts.into_iter().collect();
        let stays = |node: &NodeId| offered.contains(node);
        let has_stable_host = before
            .iter()
            .any(|(node, from)| stays(node) && *from <= now);
        let has_lost_host = before
            .iter()
            .any(|(node, from)| !stays(node) && *from <= now);
        if has_lost_host {
            self.changed_at = now;
        }

        let arrival = if has_stable_host {
            now.saturating_add(HOST_WARMUP)
        } else {
            now
        };
        for node in offered {
            let from = before
                .get(&node)
                .copied()
                .filter(|from| has_stable_host || *from <= now)
                .unwrap_or(arrival);
            self.changed_at = self.changed_at.max(from);
            self.counts_from.insert(node, from);
        }
    }

    /// The hosts that count.
    pub fn hosts(&self, now: Instant) -> impl Iterator<Item = NodeId> + '_ {
        self.counts_from
            .iter()
            .filter(move |(_, from)| **from <= now)
            .map(|(node, _)| *node)
    }

    /// When the next host begins to count.
    pub fn next_change(&self, now: Instant) -> Option<Instant> {
        self.counts_from
            .values()
            .copied()
            .filter(|from| *from > now)
            .min()
    }

    /// When idle activations may be moved to the hosts, if nothing else changes.
    pub fn rebalance_from(&self) -> Instant {
        self.changed_at.saturating_add(REBALANCE_DELAY)
    }
}

/// When the number of partitions that each node leads, according to the placement table, last
/// changed.
#[derive(Debug, Clone, Default)]
pub struct LeadershipTimes {
    leader_counts: BTreeMap<NodeId, u32>,
    changed_at: Instant,
}

impl LeadershipTimes {
    /// Records how many partitions each node leads at `now`. Nodes that lead none do not matter.
    pub fn observe(&mut self, now: Instant, leads: impl IntoIterator<Item = (NodeId, u32)>) {
        let leads = leads.into_iter().filter(|(_, count)| *count > 0).collect();
        if self.leader_counts != leads {
            self.leader_counts = leads;
            self.changed_at = now;
        }
    }

    /// When idle activations may be moved to the hosts, if nothing else changes.
    pub fn rebalance_from(&self) -> Instant {
        self.changed_at.saturating_add(REBALANCE_DELAY)
    }
}

/// The hosts of one type, and how many actors each keeps and takes. It never changes; a change of
/// the hosts or of the placement table needs a new selector.
#[derive(Debug, Clone, PartialEq)]
pub struct HostSelector {
    hosts: Vec<HostCandidate>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct HostCandidate {
    node: NodeId,
    /// The fraction of the actors that it owns which stay in its own app.
    keep: f64,
    /// Its rendezvous weight for the actors that other owners give away.
    weight: f64,
}

impl HostSelector {
    /// Creates a selector from the distinct hosts and the number of `partitions` that each leads in
    /// the placement table.
    pub fn new(leads: impl IntoIterator<Item = (NodeId, u32)>, partitions: u32) -> Self {
        let leads: BTreeMap<_, _> = leads.into_iter().collect();
        let max_share = MAX_LOAD_FACTOR * f64::from(partitions) / leads.len().max(1) as f64;
        let host = |(node, leads): (NodeId, u32)| {
            let leads = f64::from(leads);
            let keep = if leads > max_share {
                max_share / leads
            } else {
                1.0
            };
            HostCandidate {
                node,
                keep,
                weight: (max_share - keep * leads).max(0.0),
            }
        };
        Self {
            hosts: leads.into_iter().map(host).collect(),
        }
    }

    /// Whether no host has the type, so that [`choose`](Self::choose) returns `None`.
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }

    /// Chooses the host of an actor owned by `owner`. Returns `None` if no host has the type.
    pub fn choose(&self, owner: NodeId, actor: &ActorKey) -> Option<NodeId> {
        let actor_hash = actor.stable_hash();
        let owner_host = self.hosts.iter().find(|host| host.node == owner);
        if let Some(host) = owner_host
            && to_unit_interval(xxh3_64_with_seed(&actor_hash.to_le_bytes(), KEEP_SEED)) < host.keep
        {
            return Some(owner);
        }

        self.rendezvous(owner, actor_hash)
            .or(owner_host.map(|host| host.node))
    }

    /// Picks the host with the smallest random number, which is exponential with rate `weight`, so
    /// that each host is chosen in proportion to its weight.
    fn rendezvous(&self, owner: NodeId, actor_hash: u64) -> Option<NodeId> {
        let others = || self.hosts.iter().filter(|host| host.node != owner);
        let all_full = others().all(|host| host.weight == 0.0);
        let draw = |host: &HostCandidate| {
            let mut bytes = [0; 16];
            bytes[..8].copy_from_slice(&actor_hash.to_le_bytes());
            bytes[8..].copy_from_slice(&host.node.0.to_le_bytes());
            let weight = if all_full { 1.0 } else { host.weight };
            -to_unit_interval(xxh3_64_with_seed(&bytes, PICK_SEED)).ln() / weight
        };

        others()
            .map(|host| (draw(host), host.node))
            .min_by(|(a, _), (b, _)| a.total_cmp(b))
            .map(|(_, node)| node)
    }
}

/// Maps a hash to a number greater than 0 and less than 1.
fn to_unit_interval(hash: u64) -> f64 {
    // 52 bits plus the half fit an `f64` exactly, so the result is never rounded to 0 or 1.
    ((hash >> 12) as f64 + 0.5) / (1_u64 << 52) as f64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use callboard_types::PartitionMap;

    const SECOND: u64 = 1_000_000;

    fn actors(count: u32) -> impl Iterator<Item = ActorKey> {
        (0..count).map(|number| ActorKey::new("default", "Cat", format!("cat-{number}")))
    }

    #[test]
    fn only_changes_of_nodes_that_lead_something_delay_a_move() {
        let mut leads = LeadershipTimes::default();
        let (first, second, gateway) = ((NodeId(1), 8), (NodeId(2), 8), (NodeId(3), 0));
        leads.observe(Instant(SECOND), [first, second]);
        let from = Instant(SECOND).saturating_add(REBALANCE_DELAY);
        leads.observe(Instant(2 * SECOND), [first, second, gateway]);
        leads.observe(Instant(3 * SECOND), [first, second]);
        assert_eq!(leads.rebalance_from(), from);
        leads.observe(Instant(4 * SECOND), [first]);
        assert_eq!(
            leads.rebalance_from(),
            Instant(4 * SECOND).saturating_add(REBALANCE_DELAY)
        );
    }

    /// Partitions over nodes 0.., one after the other.
    fn leads(hosts: u64, storage: u64, partitions: u32) -> Vec<(NodeId, u32)> {
        let of = |node: u64| {
            (0..u64::from(partitions))
                .filter(|partition| partition % storage == node)
                .count() as u32
        };
        (0..hosts)
            .map(|node| (NodeId(node), if node < storage { of(node) } else { 0 }))
            .collect()
    }

    /// Owner and host of every actor.
    fn places(
        hosts: &HostSelector,
        storage: u64,
        partitions: u32,
        count: u32,
    ) -> Vec<(NodeId, NodeId)> {
        let place = |actor: ActorKey| {
            let owner =
                NodeId(u64::from(PartitionMap::new(partitions).partition_for(&actor).0) % storage);
            (owner, hosts.choose(owner, &actor).expect("there are hosts"))
        };
        actors(count).map(place).collect()
    }

    fn loads(places: &[(NodeId, NodeId)], hosts: u64) -> Vec<u32> {
        (0..hosts)
            .map(|node| places.iter().filter(|(_, host)| host.0 == node).count() as u32)
            .collect()
    }

    #[test]
    fn with_thirty_instances_and_sixteen_partitions_each_instance_hosts_about_its_share() {
        const ACTORS: u32 = 30_000;
        // Of the 30 hosts, 16, 8 or all are storage nodes. Further below, the owners do not host
        // the type.
        for (hosts, storage) in [(30, 16), (30, 8), (30, 30)] {
            let chosen = HostSelector::new(leads(hosts, storage, 16), 16);
            let loads = loads(&places(&chosen, storage, 16, ACTORS), hosts);
            let mean = f64::from(ACTORS) / hosts as f64;
            let share = |load: &u32| f64::from(*load) / mean;
            let (most, least) = (
                loads.iter().map(share).fold(0.0, f64::max),
                loads.iter().map(share).fold(9.0, f64::min),
            );
            println!("{hosts} hosts, {storage} owners: {least:.2} to {most:.2} of the mean");
            assert!(most < 1.5 && least > 0.5, "{loads:?}");
        }
        let gateways = HostSelector::new((100..130).map(|node| (NodeId(node), 0)), 16);
        let places = places(&gateways, 3, 16, ACTORS);
        let loads: Vec<_> = (100..130)
            .map(|node| places.iter().filter(|(_, host)| host.0 == node).count())
            .collect();
        assert!(
            loads.iter().all(|load| (850..1_150).contains(load)),
            "{loads:?}"
        );
    }

    #[test]
    fn a_host_more_or_less_moves_about_its_share() {
        const ACTORS: u32 = 15_000;
        for (hosts, storage) in [(30, 16), (12, 12), (4, 3), (100, 16)] {
            let before = places(
                &HostSelector::new(leads(hosts, storage, 16), 16),
                storage,
                16,
                ACTORS,
            );
            let after = places(
                &HostSelector::new(leads(hosts + 1, storage, 16), 16),
                storage,
                16,
                ACTORS,
            );
            let moved = before
                .iter()
                .zip(&after)
                .filter(|(before, after)| before != after)
                .count();
            let share = f64::from(ACTORS) / (hosts + 1) as f64;
            println!(
                "{hosts} hosts and one more: {moved} of {ACTORS} actors move, its share is \
                 {share:.0}"
            );
            assert!(moved as f64 <= 1.5 * share);
            assert!(loads(&after, hosts + 1)[hosts as usize] > 0);
        }
    }

    #[test]
    fn small_clusters_run_turns_where_the_state_is() {
        for nodes in 1..=4 {
            let hosts = HostSelector::new(leads(nodes, nodes, 16), 16);
            assert!(
                places(&hosts, nodes, 16, 5_000)
                    .iter()
                    .all(|(owner, host)| owner == host),
                "{nodes} nodes"
            );
        }
    }

    #[test]
    fn an_owner_that_does_not_host_the_type_gives_all_actors_away() {
        let hosts = HostSelector::new([(NodeId(1), 0), (NodeId(2), 0)], 16);
        let places: Vec<_> = actors(100)
            .map(|actor| hosts.choose(NodeId(9), &actor))
            .collect();
        assert!(places.contains(&Some(NodeId(1))) && places.contains(&Some(NodeId(2))));
        assert_eq!(
            HostSelector::new([], 16).choose(NodeId(9), &ActorKey::new("n", "t", "i")),
            None
        );
    }

    #[test]
    fn a_single_host_keeps_all_actors() {
        // The host leads more partitions than the cluster has: the table and the setting disagree.
        let hosts = HostSelector::new([(NodeId(1), 64)], 16);
        assert!(actors(100).all(|actor| hosts.choose(NodeId(1), &actor) == Some(NodeId(1))));
    }

    #[test]
    fn hosts_that_have_their_share_get_the_rest_in_equal_parts() {
        // The owner is not a host, and all hosts lead more than their share.
        let hosts = HostSelector::new([(NodeId(1), 16), (NodeId(2), 16)], 16);
        let first = actors(1_000)
            .filter(|actor| hosts.choose(NodeId(9), actor) == Some(NodeId(1)))
            .count();
        assert!((400..600).contains(&first), "{first} of 1000");
    }

    #[test]
    fn a_new_host_counts_when_it_has_stayed_and_a_withdrawn_one_stops_counting_at_once() {
        let (a, b, c) = (NodeId(1), NodeId(2), NodeId(3));
        let at = |millis: u64| Instant(millis * SECOND / 1_000);
        let hosts =
            |arrivals: &HostArrivals, millis| arrivals.hosts(at(millis)).collect::<Vec<_>>();
        let mut arrivals = HostArrivals::default();
        arrivals.observe(at(1_000), [a, b]);
        assert_eq!(
            hosts(&arrivals, 1_000),
            [a, b],
            "the hosts of the first observation"
        );
        arrivals.observe(at(5_000), [a, b, c]);
        assert_eq!(
            (hosts(&arrivals, 6_999), hosts(&arrivals, 7_000)),
            (vec![a, b], vec![a, b, c])
        );
        assert_eq!(
            (
                arrivals.next_change(at(5_000)),
                arrivals.next_change(at(7_000))
            ),
            (Some(at(7_000)), None)
        );
        assert_eq!(arrivals.rebalance_from(), at(17_000));
        arrivals.observe(at(8_000), [b, c]);
        assert_eq!(
            (hosts(&arrivals, 8_000), arrivals.rebalance_from()),
            (vec![b, c], at(18_000))
        );
        arrivals.observe(at(9_000), [b, c]);
        assert_eq!(arrivals.rebalance_from(), at(18_000), "nothing changed");
        // It comes and goes: its wait begins again each time, and the hosts that count do not
        // change.
        arrivals.observe(at(10_000), [a, b, c]);
        arrivals.observe(at(11_000), [b, c]);
        arrivals.observe(at(11_500), [a, b, c]);
        assert_eq!(
            (hosts(&arrivals, 13_499), hosts(&arrivals, 13_500)),
            (vec![b, c], vec![a, b, c])
        );
    }

    #[test]
    fn a_host_counts_at_once_if_no_other_does_and_continues_to_count() {
        let (a, b) = (NodeId(1), NodeId(2));
        let mut arrivals = HostArrivals::default();
        arrivals.observe(Instant(0), []);
        arrivals.observe(Instant(SECOND), [a]);
        arrivals.observe(Instant(2 * SECOND), [a, b]);
        assert_eq!(arrivals.hosts(Instant(3 * SECOND)).collect::<Vec<_>>(), [a]);
        arrivals.observe(Instant(3 * SECOND), [b]);
        assert_eq!(
            arrivals.hosts(Instant(3 * SECOND)).collect::<Vec<_>>(),
            [b],
            "before its two seconds are over"
        );
    }

    proptest! {
        #[test]
        fn expected_loads_stay_below_a_quarter_above_the_share(
            leads in prop::collection::vec(0..9_u32, 1..40), homeless in 0..9_u32,
        ) {
            let partitions = leads.iter().sum::<u32>() + homeless;
            prop_assume!(partitions > 0);
            let hosts = HostSelector::new((0..).map(NodeId).zip(leads.iter().copied()), partitions).hosts;
            let full = MAX_LOAD_FACTOR * f64::from(partitions) / hosts.len() as f64;
            let kept: Vec<_> = hosts.iter().zip(&leads).map(|(host, leads)| host.keep * f64::from(*leads)).collect();
            let handed_out = f64::from(partitions) - kept.iter().sum::<f64>();
            let weights: f64 = hosts.iter().map(|host| host.weight).sum();
            prop_assert!(handed_out < 1e-9 || weights >= handed_out);
            for (host, kept) in hosts.iter().zip(kept) {
                prop_assert!((0.0..=1.0).contains(&host.keep));
                let load = kept + if handed_out < 1e-9 { 0.0 } else { handed_out * host.weight / weights };
                prop_assert!(load <= full + 1e-9, "{load} of {full}");
            }
        }
    }
}
