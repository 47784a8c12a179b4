//! Computes the placement table: which nodes hold and lead each partition.
//!
//! The table has one *row* for each partition. The hash ring gives a preferred order of nodes for
//! each partition. But any ring spreads a few large partitions unevenly, and the ring does not know
//! zones. So the ring's order is the last of these rules. An earlier rule is never broken for a
//! later one:
//!
//! 1. A node that does not respond gets no new replica while other nodes can take it, and does not
//!    become the only voter. A lost node keeps nothing while there are enough other nodes.
//! 2. No node holds more than a tenth above its fair share or less than a tenth below it
//!    ([`shares`]), of replicas and of leaders. This range is the node's *band*. The upper limit
//!    prevents overload; the lower one gives replicas to a node that joins.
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

/// The number of ranks in the ring's order that differ in price; all later ones cost the same.
const RANKS: i64 = 32;

/// The limit on partitions times replicas: far above what the settings allow, and low enough that
/// no price overflows an `i64`.
const MAX_SEATS: u32 = 1_280;

/// Returns how many voters a group has on this many registered storage nodes: odd, and at most the
/// replication factor.
pub fn voter_count(nodes: usize, replication_factor: u32) -> usize {
    let replicas = nodes.min(replication_factor as usize).max(1);
    if replicas.is_multiple_of(2) {
        replicas - 1
    } else {
        replicas
    }
}

/// Computes the table that the members should have, given the present one. Without a storage node
/// it does not change.
///
/// The order of the members does not matter; each node appears once.
pub fn propose(
    members: &[PlacementNode],
    current: &PlacementTable,
    partitions: u32,
    replication_factor: u32,
) -> PlacementTable {
    let Some(cluster) = ClusterShape::new(members, partitions, replication_factor) else {
        return current.clone();
    };

    let rows: Vec<_> = (0..partitions)
        .map(|number| RowPreferences::new(&cluster, current, PartitionId(number)))
        .collect();
    let seats = cluster.assign_seats(&rows);
    let leaders = cluster.assign_leaders(&rows, &seats);

    let placed = rows.iter().zip(&seats).zip(leaders);
    PlacementTable {
        rows: placed
            .map(|((preferences, seats), leader)| {
                Some(cluster.build_row(preferences, seats, leader))
            })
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

/// The inputs of a proposal that all rows share.
struct ClusterShape {
    candidates: Vec<ReplicaCandidate>,
    ring: Ring<NodeId>,
    partitions: u32,
    /// The number of replicas in each row.
    replicas: u32,
    voters: usize,
    prices: FlowPrices,
}

/// What one row prefers among the candidates.
struct RowPreferences {
    /// All candidates, in the ring's order.
    order: Vec<usize>,
    /// Whether each candidate holds a replica in the current row.
    held: Vec<bool>,
    /// Whether each candidate votes in the current row.
    voted: Vec<bool>,
    /// The preferred leader of the current row.
    leader: Option<usize>,
    /// The only voter of the present row, if it has just one.
    sole_voter: Option<usize>,
}

/// The prices of a unit of flow, which stands for one replica or one leader. Each one is higher
/// than all lower ones together, over all rows.
#[derive(Debug, Clone, Copy)]
struct FlowPrices {
    /// The price per unit that makes the numbers less even, up to three times. The ranks of the
    /// ring cost less than this.
    uneven: i64,
    /// The price for each replica or leader that moves.
    moved: i64,
    /// The price for each unit outside of a band.
    unfair: i64,
    /// The price for each unit on a node that should not have it.
    unfit: i64,
}

impl FlowPrices {
    fn for_units(units: u32) -> Self {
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
    fn new(cluster: &ClusterShape, current: &PlacementTable, partition: PartitionId) -> Self {
        let index: BTreeMap<_, _> = cluster
            .candidates
            .iter()
            .enumerate()
            .map(|(position, candidate)| (candidate.node, position))
            .collect();
        let order = cluster
            .ring
            .order(&partition_key(partition))
            .into_iter()
            .map(|node| index[&node])
            .collect();

        let row = current.row(partition);
        let role = |candidate: &ReplicaCandidate| row.and_then(|row| row.role(candidate.node));
        Self {
            order,
            held: cluster
                .candidates
                .iter()
                .map(|candidate| role(candidate).is_some())
                .collect(),
            voted: cluster
                .candidates
                .iter()
                .map(|candidate| role(candidate) == Some(VotingRole::Voter))
                .collect(),
            leader: row.and_then(|row| index.get(&row.leader).copied()),
            sole_voter: row
                .filter(|row| row.voters().count() == 1)
                .and_then(|row| index.get(&row.leader).copied()),
        }
    }

    /// Returns the candidate's position in the ring's order, capped at `RANKS - 1`.
    fn rank(&self, candidate: usize) -> i64 {
        let position = self
            .order
            .iter()
            .take(RANKS as usize - 1)
            .position(|&other| other == candidate);
        position.map_or(RANKS - 1, |position| position as i64)
    }
}

impl ClusterShape {
    /// Selects the members that may hold replicas. Returns `None` if there are none.
    fn new(members: &[PlacementNode], partitions: u32, replication_factor: u32) -> Option<Self> {
        let mut registered: Vec<_> = members
            .iter()
            .filter(|member| member.standing != NodeStanding::Out)
            .collect();
        registered.sort_unstable_by_key(|member| member.node);
        registered.dedup_by_key(|member| member.node);

        let replicas = registered.len().min(replication_factor.max(1) as usize);
        let voters = voter_count(registered.len(), replication_factor);
        let not_lost = registered
            .iter()
            .filter(|member| member.standing != NodeStanding::Lost)
            .count();
        // Lost nodes keep seats only if there are not enough other nodes.
        registered.retain(|member| not_lost < replicas || member.standing != NodeStanding::Lost);
        assert!(
            partitions.saturating_mul(replicas as u32) <= MAX_SEATS,
            "the settings of a cluster are bounded"
        );

        // Number the distinct zones in the order of their names.
        let zones: BTreeMap<_, _> = registered.iter().map(|member| (&member.zone, ())).collect();
        let zones: BTreeMap<_, _> = zones.into_keys().zip(0..).collect();
        let to_candidate = |member: &&PlacementNode| ReplicaCandidate {
            node: member.node,
            zone: zones[&member.zone],
            weight: member.weight.clamp(1, MAX_WEIGHT),
            standing: member.standing,
        };
        let candidates: Vec<_> = registered.iter().map(to_candidate).collect();

        if candidates.is_empty() {
            return None;
        }

        Some(Self {
            ring: Ring::new(
                candidates
                    .iter()
                    .map(|candidate| (candidate.node, candidate.weight)),
            ),
            candidates,
            partitions,
            replicas: replicas as u32,
            voters,
            prices: FlowPrices::for_units(partitions * replicas as u32),
        })
    }

    fn zones_and_weights(&self) -> Vec<(usize, u32)> {
        self.candidates
            .iter()
            .map(|candidate| (candidate.zone, candidate.weight))
            .collect()
    }

    /// Chooses the candidates that hold each row.
    fn assign_seats(&self, rows: &[RowPreferences]) -> Vec<Vec<usize>> {
        let shares = shares::replicas(&self.zones_and_weights(), self.partitions, self.replicas);
        let (mut flow, source, sink, nodes) = self.build_network(&shares.bands);

        let mut row_arcs: Vec<Vec<(usize, ArcId)>> = Vec::with_capacity(rows.len());
        for preferences in rows {
            let row = flow.add_vertex();
            flow.add_arc(source, row, self.replicas, 0);
            let mut zone_vertices = Vec::with_capacity(shares.max_zone_seats.len());
            for &seats in shares.max_zone_seats.values() {
                let zone_vertex = flow.add_vertex();
                flow.add_arc(row, zone_vertex, seats, 0);
                zone_vertices.push(zone_vertex);
            }

            let arc = |&candidate: &usize| {
                let is_held = preferences.held[candidate];
                // The ring's order matters only for a replica that moves.
                let rank_price = if is_held {
                    0
                } else {
                    preferences.rank(candidate)
                };
                let price = self.seat_price(candidate, is_held) + rank_price;
                let zone_vertex = zone_vertices[self.candidates[candidate].zone];
                (
                    candidate,
                    flow.add_arc(zone_vertex, nodes[candidate], 1, price),
                )
            };
            row_arcs.push(preferences.order.iter().map(arc).collect());
        }

        let sent = flow.send(source, sink, self.partitions * self.replicas);
        assert_eq!(
            sent,
            self.partitions * self.replicas,
            "every zone has its seats, and every node room for all rows"
        );

        let chosen_candidates = |arcs: Vec<(usize, ArcId)>| {
            arcs.into_iter()
                .filter(|(_, arc)| flow.units_through(*arc) > 0)
                .map(|(candidate, _)| candidate)
        };
        row_arcs
            .into_iter()
            .map(|arcs| chosen_candidates(arcs).collect())
            .collect()
    }

    /// Chooses the preferred leader of each row, among its seats.
    fn assign_leaders(&self, rows: &[RowPreferences], seats: &[Vec<usize>]) -> Vec<usize> {
        let bands = shares::leaders(&self.zones_and_weights(), self.partitions);
        let (mut flow, source, sink, nodes) = self.build_network(&bands);

        let mut row_arcs: Vec<Vec<(usize, ArcId)>> = Vec::with_capacity(rows.len());
        for (preferences, seats) in rows.iter().zip(seats) {
            let row = flow.add_vertex();
            flow.add_arc(source, row, 1, 0);
            let arc = |&candidate: &usize| {
                let is_leader = preferences.leader == Some(candidate);
                let no_data_price = if preferences.held[candidate] {
                    0
                } else {
                    RANKS
                };
                // If this node had the only vote, no node could serve the row until it is back.
                let would_block_row = self.voters == 1
                    && match self.candidates[candidate].standing {
                        NodeStanding::Stopping => true,
                        NodeStanding::Down => preferences.sole_voter != Some(candidate),
                        NodeStanding::Live | NodeStanding::Lost | NodeStanding::Out => false,
                    };
                let unfit = if would_block_row {
                    self.prices.unfit
                } else {
                    0
                };

                let preference_price = if is_leader {
                    0
                } else {
                    preferences.rank(candidate) + no_data_price
                };
                let price = self.seat_price(candidate, is_leader) + unfit + preference_price;
                (candidate, flow.add_arc(row, nodes[candidate], 1, price))
            };
            row_arcs.push(seats.iter().map(arc).collect());
        }

        let sent = flow.send(source, sink, self.partitions);
        assert_eq!(
            sent, self.partitions,
            "every row has a seat, and every node room for all rows"
        );

        let chosen_candidate = |arcs: &Vec<(usize, ArcId)>| {
            arcs.iter()
                .find(|(_, arc)| flow.units_through(*arc) > 0)
                .map(|&(candidate, _)| candidate)
        };
        row_arcs
            .iter()
            .map(|arcs| chosen_candidate(arcs).expect("each row sent its unit"))
            .collect()
    }

    /// Builds a network in which each node's arcs to the sink are priced by its band. Returns it
    /// with the source, the sink and the vertex of each node.
    fn build_network(&self, bands: &[SeatBand]) -> (FlowNetwork, usize, usize, Vec<usize>) {
        let mut flow = FlowNetwork::new(2);
        let source = 0;
        let sink = 1;
        let FlowPrices {
            uneven,
            unfair,
            moved: _,
            unfit: _,
        } = self.prices;

        let mut nodes = Vec::with_capacity(bands.len());
        for (band, candidate) in bands.iter().zip(&self.candidates) {
            let vertex = flow.add_vertex();
            // A lost node has no lower limit; one that does not respond keeps its limit.
            let low = if candidate.standing == NodeStanding::Lost {
                0
            } else {
                band.low
            };
            // Each tier gives the price per unit up to a total count. Only the units up to the
            // lower limit are free, so every node reaches that limit first.
            let price_tiers = [
                (low, 0),
                (band.share_floor, unfair + uneven),
                (band.share_ceil, unfair + 2 * uneven),
                (band.high, unfair + 3 * uneven),
                (self.partitions.max(band.high), 2 * unfair + 3 * uneven),
            ];

            let mut tier_start = 0;
            for (tier_end, price) in price_tiers {
                flow.add_arc(vertex, sink, tier_end - tier_start, price);
                tier_start = tier_end;
            }
            nodes.push(vertex);
        }

        (flow, source, sink, nodes)
    }

    /// Returns the price of a seat on this node, including the price of moving it there.
    fn seat_price(&self, candidate: usize, is_already_there: bool) -> i64 {
        let unfit = match (self.candidates[candidate].standing, is_already_there) {
            (NodeStanding::Live, _) | (NodeStanding::Stopping | NodeStanding::Down, true) => 0,
            (NodeStanding::Stopping | NodeStanding::Down, false)
            | (NodeStanding::Lost, _)
            | (NodeStanding::Out, _) => self.prices.unfit,
        };
        unfit
            + if is_already_there {
                0
            } else {
                self.prices.moved
            }
    }

    /// Builds a row by choosing the voters among its seats.
    ///
    /// The leader votes. For the other votes, nodes that are not lost come first, then zones
    /// without a voter, then nodes that vote already.
    fn build_row(&self, preferences: &RowPreferences, seats: &[usize], leader: usize) -> TargetRow {
        let mut voters = vec![leader];
        while voters.len() < self.voters.min(seats.len()) {
            // The lowest key wins, and `false` sorts before `true`.
            let priority = |&index: &usize| {
                let candidate = &self.candidates[index];
                let zone_votes = voters
                    .iter()
                    .filter(|&&voter| self.candidates[voter].zone == candidate.zone)
                    .count();
                let is_not_live = candidate.standing != NodeStanding::Live;
                (
                    candidate.standing == NodeStanding::Lost,
                    zone_votes,
                    !preferences.voted[index],
                    is_not_live,
                )
            };
            let remaining = preferences
                .order
                .iter()
                .copied()
                .filter(|index| seats.contains(index) && !voters.contains(index));
            voters.extend(remaining.min_by_key(priority));
        }

        let others = preferences
            .order
            .iter()
            .copied()
            .filter(|&index| index != leader && seats.contains(&index));
        let (voting, learning): (Vec<_>, Vec<_>) = others.partition(|index| voters.contains(index));

        let replica = |role| {
            move |index: usize| Replica {
                node: self.candidates[index].node,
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
