//! The table: which nodes hold and lead each partition.
//!
//! The ring gives a preferred order of nodes for each partition. But any ring spreads a few large
//! partitions unevenly, and the ring does not know zones. So the ring's order is the last of these
//! rules. An earlier rule is never broken for a later one:
//!
//! 1. A node that does not answer gets no new replica while other nodes can take it, and does not
//!    become the only voter. A lost node keeps nothing while there are enough other nodes.
//! 2. No node holds more than a tenth above its fair share or less than a tenth below it
//!    ([`shares`]), of replicas and of leaders. The upper limit prevents overload; the lower one
//!    gives replicas to a node that joins.
//! 3. Replicas stay where they are.
//! 4. Replicas that have to move go where they make the numbers more even.
//! 5. The preferred leader has the data already.
//! 6. The ring's order.
//!
//! The spread over zones is not one of these rules: it is built into the network of the flow, and
//! always holds exactly. A *seat* is a place for a replica. First seats are assigned to nodes, then
//! a leader among the seats of each row. Both are cheapest flows ([`flow`](super::flow)) whose
//! prices follow the list above. So a proposal that starts from its own result changes nothing, and
//! when a node joins or leaves, only as much moves as the limits demand.
//!
//! The leaders are within their limits whenever the seats are: the tenth is the same for both, and
//! for every set of nodes enough rows have a seat there (Hall's condition). Only with zones of very
//! unequal size may a leaders' limit be exceeded so that the seats can keep theirs.

use std::collections::BTreeMap;

use callboard_types::{NodeId, PartitionId};

use super::flow::{ArcId, FlowNetwork};
use super::ring::{MAX_WEIGHT, Ring, partition_key};
use super::shares::{self, SeatBand};
use super::{NodeStanding, PlacementNode, PlacementTable, Replica, TargetRow, VotingRole};

/// Only the first ranks in the ring's order differ in price; all later ones cost the same.
const RANKS: i64 = 32;

/// Partitions times replicas: far above what the settings allow, and low enough that no price
/// overflows.
const MAX_SEATS: u32 = 1_280;

/// How many voters a group has on this many registered storage nodes: odd, and at most the
/// replication factor.
pub fn voter_count(nodes: usize, replication_factor: u32) -> usize {
    let replicas = nodes.min(replication_factor as usize).max(1);
    if replicas.is_multiple_of(2) {
        replicas - 1
    } else {
        replicas
    }
}

/// The table that the members should have, given the present one. Without a storage node it does
/// not change.
///
/// The order of the members does not matter; each node appears once.
pub fn propose(
    members: &[PlacementNode],
    current: &PlacementTable,
    partitions: u32,
    replication_factor: u32,
) -> PlacementTable {
    let Some(cluster) = ClusterShape::of(members, partitions, replication_factor) else {
        return current.clone();
    };
    let rows: Vec<_> = (0..partitions)
        .map(|number| RowPreferences::of(&cluster, current, PartitionId(number)))
        .collect();
    let seats = cluster.seats(&rows);
    let leaders = cluster.leaders(&rows, &seats);
    let placed = rows.iter().zip(&seats).zip(leaders);
    PlacementTable {
        rows: placed
            .map(|((preferences, seats), leader)| Some(cluster.row(preferences, seats, leader)))
            .collect(),
    }
}

/// A node that may hold replicas. Other types refer to it by its index.
struct ReplicaCandidate {
    node: NodeId,
    zone: usize,
    weight: u32,
    standing: NodeStanding,
}

struct ClusterShape {
    candidates: Vec<ReplicaCandidate>,
    ring: Ring<NodeId>,
    partitions: u32,
    /// Replicas of each row.
    replicas: u32,
    voters: usize,
    prices: FlowPrices,
}

/// What one row prefers among the candidates.
struct RowPreferences {
    /// All candidates, in the ring's order.
    order: Vec<usize>,
    held: Vec<bool>,
    voted: Vec<bool>,
    led: Option<usize>,
    /// The only voter of the present row, if it has just one.
    sole_voter: Option<usize>,
}

/// The prices of a unit. Each one is higher than all lower ones together, over all rows.
#[derive(Debug, Clone, Copy)]
struct FlowPrices {
    /// Per unit that makes the numbers less even, up to three times. The ranks of the ring cost
    /// less than this.
    uneven: i64,
    /// For each replica or leader that moves.
    moved: i64,
    /// For each unit outside of a band.
    unfair: i64,
    /// For each unit on a node that should not have it.
    unfit: i64,
}

impl FlowPrices {
    fn of(units: u32) -> Self {
        let units = i64::from(units) + 1;
        let uneven = units * 2 * RANKS;
        let moved = units * 4 * uneven;
        let unfair = units * 2 * moved;
        // One unit can break two limits: it is above one band, and missing in another.
        Self {
            uneven,
            moved,
            unfair,
            unfit: units * 3 * unfair,
        }
    }
}

impl RowPreferences {
    fn of(cluster: &ClusterShape, current: &PlacementTable, partition: PartitionId) -> Self {
        let index: BTreeMap<_, _> = cluster
            .candidates
            .iter()
            .enumerate()
            .map(|(at, one)| (one.node, at))
            .collect();
        let order = cluster
            .ring
            .order(&partition_key(partition))
            .into_iter()
            .map(|node| index[&node])
            .collect();
        let row = current.row(partition);
        let role = |one: &ReplicaCandidate| row.and_then(|row| row.role_of(one.node));
        Self {
            order,
            held: cluster
                .candidates
                .iter()
                .map(|one| role(one).is_some())
                .collect(),
            voted: cluster
                .candidates
                .iter()
                .map(|one| role(one) == Some(VotingRole::Voter))
                .collect(),
            led: row.and_then(|row| index.get(&row.leader).copied()),
            sole_voter: row
                .filter(|row| row.voters().count() == 1)
                .and_then(|row| index.get(&row.leader).copied()),
        }
    }

    fn rank(&self, candidate: usize) -> i64 {
        let at = self
            .order
            .iter()
            .take(RANKS as usize - 1)
            .position(|&one| one == candidate);
        at.map_or(RANKS - 1, |at| at as i64)
    }
}

impl ClusterShape {
    fn of(members: &[PlacementNode], partitions: u32, replication_factor: u32) -> Option<Self> {
        let mut registered: Vec<_> = members
            .iter()
            .filter(|member| member.standing != NodeStanding::Out)
            .collect();
        registered.sort_unstable_by_key(|member| member.node);
        registered.dedup_by_key(|member| member.node);
        let replicas = registered.len().min(replication_factor.max(1) as usize);
        let voters = voter_count(registered.len(), replication_factor);
        let found = registered
            .iter()
            .filter(|member| member.standing != NodeStanding::Lost)
            .count();
        // Lost nodes keep seats only if there are not enough other nodes.
        registered.retain(|member| found < replicas || member.standing != NodeStanding::Lost);
        assert!(
            partitions.saturating_mul(replicas as u32) <= MAX_SEATS,
            "the settings of a cluster are bounded"
        );
        let zones: BTreeMap<_, _> = registered.iter().map(|member| (&member.zone, ())).collect();
        let zones: BTreeMap<_, _> = zones.into_keys().zip(0..).collect();
        let candidate = |member: &&PlacementNode| ReplicaCandidate {
            node: member.node,
            zone: zones[&member.zone],
            weight: member.weight.clamp(1, MAX_WEIGHT),
            standing: member.standing,
        };
        let candidates: Vec<_> = registered.iter().map(candidate).collect();
        (!candidates.is_empty()).then(|| Self {
            ring: Ring::new(candidates.iter().map(|one| (one.node, one.weight))),
            candidates,
            partitions,
            replicas: replicas as u32,
            voters,
            prices: FlowPrices::of(partitions * replicas as u32),
        })
    }

    fn weights(&self) -> Vec<(usize, u32)> {
        self.candidates
            .iter()
            .map(|one| (one.zone, one.weight))
            .collect()
    }

    /// The nodes that hold each row.
    fn seats(&self, rows: &[RowPreferences]) -> Vec<Vec<usize>> {
        let shares = shares::replicas(&self.weights(), self.partitions, self.replicas);
        let (mut flow, source, sink, nodes) = self.network(&shares.bands);
        let mut taken: Vec<Vec<(usize, ArcId)>> = Vec::with_capacity(rows.len());
        for preferences in rows {
            let row = flow.point();
            flow.arc(source, row, self.replicas, 0);
            let mut gates = Vec::with_capacity(shares.seats.len());
            for &seats in shares.seats.values() {
                let gate = flow.point();
                flow.arc(row, gate, seats, 0);
                gates.push(gate);
            }
            let arc = |&one: &usize| {
                let price = self.seat_price(one, preferences.held[one])
                    + preferences.rank(one) * i64::from(!preferences.held[one]);
                (
                    one,
                    flow.arc(gates[self.candidates[one].zone], nodes[one], 1, price),
                )
            };
            taken.push(preferences.order.iter().map(arc).collect());
        }
        let sent = flow.send(source, sink, self.partitions * self.replicas);
        assert_eq!(
            sent,
            self.partitions * self.replicas,
            "every zone has its seats, and every node room for all rows"
        );
        let used = |arcs: Vec<(usize, ArcId)>| {
            arcs.into_iter()
                .filter(|(_, arc)| flow.used(*arc) > 0)
                .map(|(one, _)| one)
        };
        taken.into_iter().map(|arcs| used(arcs).collect()).collect()
    }

    /// The preferred leader of each row, among its seats.
    fn leaders(&self, rows: &[RowPreferences], seats: &[Vec<usize>]) -> Vec<usize> {
        let bands = shares::leaders(&self.weights(), self.partitions);
        let (mut flow, source, sink, nodes) = self.network(&bands);
        let mut taken: Vec<Vec<(usize, ArcId)>> = Vec::with_capacity(rows.len());
        for (preferences, seats) in rows.iter().zip(seats) {
            let row = flow.point();
            flow.arc(source, row, 1, 0);
            let arc = |&one: &usize| {
                let led = preferences.led == Some(one);
                let empty = RANKS * i64::from(!preferences.held[one]);
                // If this node had the only vote, no node could serve the row until it is back.
                let silenced = self.voters == 1
                    && match self.candidates[one].standing {
                        NodeStanding::Stopping => true,
                        NodeStanding::Down => preferences.sole_voter != Some(one),
                        NodeStanding::Live | NodeStanding::Lost | NodeStanding::Out => false,
                    };
                let unfit = self.prices.unfit * i64::from(silenced);
                let price = self.seat_price(one, led)
                    + unfit
                    + (preferences.rank(one) + empty) * i64::from(!led);
                (one, flow.arc(row, nodes[one], 1, price))
            };
            taken.push(seats.iter().map(arc).collect());
        }
        let sent = flow.send(source, sink, self.partitions);
        assert_eq!(
            sent, self.partitions,
            "every row has a seat, and every node room for all rows"
        );
        let used = |arcs: &Vec<(usize, ArcId)>| {
            arcs.iter()
                .find(|(_, arc)| flow.used(*arc) > 0)
                .map(|&(one, _)| one)
        };
        taken
            .iter()
            .map(|arcs| used(arcs).expect("each row sent its unit"))
            .collect()
    }

    /// A source, a sink, and a point for each node with its band before the sink.
    fn network(&self, bands: &[SeatBand]) -> (FlowNetwork, usize, usize, Vec<usize>) {
        let (mut flow, source, sink) = (FlowNetwork::new(2), 0, 1);
        let FlowPrices {
            uneven,
            unfair,
            moved: _,
            unfit: _,
        } = self.prices;
        let mut nodes = Vec::with_capacity(bands.len());
        for (band, one) in bands.iter().zip(&self.candidates) {
            let point = flow.point();
            // A lost node has no lower limit; one that does not answer keeps its limit.
            let low = if one.standing == NodeStanding::Lost {
                0
            } else {
                band.low
            };
            let steps = [
                (low, 0),
                (band.below, unfair + uneven),
                (band.above, unfair + 2 * uneven),
                (band.high, unfair + 3 * uneven),
                (self.partitions.max(band.high), 2 * unfair + 3 * uneven),
            ];
            let mut from = 0;
            for (to, price) in steps {
                flow.arc(point, sink, to - from, price);
                from = to;
            }
            nodes.push(point);
        }
        (flow, source, sink, nodes)
    }

    /// The price of a seat on this node, including the price of moving it there.
    fn seat_price(&self, candidate: usize, present: bool) -> i64 {
        let unfit = match (self.candidates[candidate].standing, present) {
            (NodeStanding::Live, _) | (NodeStanding::Stopping | NodeStanding::Down, true) => 0,
            (NodeStanding::Stopping | NodeStanding::Down, false)
            | (NodeStanding::Lost, _)
            | (NodeStanding::Out, _) => self.prices.unfit,
        };
        unfit + if present { 0 } else { self.prices.moved }
    }

    /// The leader votes. For the other votes, nodes that are not lost come first, then zones
    /// without a voter, then nodes that vote already.
    fn row(&self, preferences: &RowPreferences, seats: &[usize], leader: usize) -> TargetRow {
        let mut voters = vec![leader];
        while voters.len() < self.voters.min(seats.len()) {
            let urgency = |&one: &usize| {
                let candidate = &self.candidates[one];
                let zone_votes = voters
                    .iter()
                    .filter(|&&voter| self.candidates[voter].zone == candidate.zone)
                    .count();
                let silent = candidate.standing != NodeStanding::Live;
                (
                    candidate.standing == NodeStanding::Lost,
                    zone_votes,
                    !preferences.voted[one],
                    silent,
                )
            };
            let open = preferences
                .order
                .iter()
                .copied()
                .filter(|one| seats.contains(one) && !voters.contains(one));
            voters.extend(open.min_by_key(urgency));
        }
        let others = preferences
            .order
            .iter()
            .copied()
            .filter(|&one| one != leader && seats.contains(&one));
        let (voting, learning): (Vec<_>, Vec<_>) = others.partition(|one| voters.contains(one));
        let replica = |role| {
            move |one: usize| Replica {
                node: self.candidates[one].node,
                role,
            }
        };
        let voting = std::iter::once(leader)
            .chain(voting)
            .map(replica(VotingRole::Voter));
        let replicas = voting
            .chain(learning.into_iter().map(replica(VotingRole::Learner)))
            .collect();
        TargetRow {
            replicas,
            leader: self.candidates[leader].node,
        }
    }
}
