//! Computes each node's fair share of replicas and leaders, and by how much a node may differ from
//! it before placement moves anything.
//!
//! A *row* of the placement table lists the nodes of one Raft group, and a *seat* is one position
//! in a row.
//!
//! Without zones and weights the share is the mean: replicas divided by nodes. Two things change
//! that. A row never uses one node twice, so a node holds at most one replica of each row. And a
//! row is spread over the zones, so a zone holds at most its seats in each row. So the replicas are
//! divided by weight; a zone that would get more than its limit gets the limit, and the rest is
//! divided among the others. Then the share of each zone is divided among its nodes in the same
//! way.
//!
//! A node may differ from its share by 10 %, rounded outwards to whole replicas: [`SeatBand::high`]
//! is `ceil(1.1 share)`, [`SeatBand::low`] is `floor(0.9 share)`. Within this band nothing is
//! moved. But a replica that has to move goes where it brings the numbers closest to the shares, so
//! that the table does not stay close to a limit, and a small change of the shares needs few moves.
//! An assignment within all bands always exists: the shares themselves are one, in fractions, and
//! since all limits are whole numbers, there is also one in whole numbers (the integral flow
//! theorem).
//!
//! The calculation uses fractions of whole numbers, so that every build on every machine gets the
//! same bands.

use std::collections::BTreeMap;

/// The limits for the number of one node's replicas or leaders, from the lowest to the highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeatBand {
    /// The lower limit. A node with fewer seats gets more.
    pub low: u32,
    /// The share, rounded down and up: the target when replicas have to move anyway.
    pub share_floor: u32,
    pub share_ceil: u32,
    /// The upper limit. A node with more seats loses some.
    pub high: u32,
}

/// The limits of an assignment of seats to nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeatShares {
    /// The band of each node.
    pub bands: Vec<SeatBand>,
    /// The maximum number of seats that each zone may have in a row.
    pub max_zone_seats: BTreeMap<usize, u32>,
}

/// Computes the shares for `rows` rows with `per_row` seats each. A node is (zone, weight).
pub fn replicas(nodes: &[(usize, u32)], rows: u32, per_row: u32) -> SeatShares {
    let zones = group_by_zone(nodes);
    let max_zone_seats = seats_per_zone(&zones, per_row);
    let parts: Vec<_> = zones
        .iter()
        .map(|(zone, members)| WeightedPart {
            weight: total_weight(nodes, members),
            limit: max_zone_seats[zone] * rows,
        })
        .collect();

    let mut bands = vec![ExactFraction::whole(0).band(); nodes.len()];
    let zone_shares = divide(ExactFraction::whole(rows * per_row), &parts);
    for (members, zone_share) in zones.values().zip(zone_shares) {
        let parts: Vec<_> = members
            .iter()
            .map(|&node| {
                let (_zone, weight) = nodes[node];
                WeightedPart {
                    weight,
                    limit: rows,
                }
            })
            .collect();
        for (&node, share) in members.iter().zip(divide(zone_share, &parts)) {
            bands[node] = share.band();
        }
    }

    SeatShares {
        bands,
        max_zone_seats,
    }
}

/// Computes the shares of the leaders of `rows` rows; zones do not matter.
pub fn leaders(nodes: &[(usize, u32)], rows: u32) -> Vec<SeatBand> {
    let parts: Vec<_> = nodes
        .iter()
        .map(|&(_, weight)| WeightedPart {
            weight,
            limit: rows,
        })
        .collect();
    divide(ExactFraction::whole(rows), &parts)
        .into_iter()
        .map(ExactFraction::band)
        .collect()
}

/// Returns the indices of the nodes in each zone.
fn group_by_zone(nodes: &[(usize, u32)]) -> BTreeMap<usize, Vec<usize>> {
    let mut zones: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (node, &(zone, _)) in nodes.iter().enumerate() {
        zones.entry(zone).or_default().push(node);
    }
    zones
}

/// Returns the maximum number of seats of each zone in a row.
///
/// For the most even spread, all zones get the same maximum: the smallest one that can fill a row.
/// A zone never gets more seats than it has nodes.
fn seats_per_zone(zones: &BTreeMap<usize, Vec<usize>>, per_row: u32) -> BTreeMap<usize, u32> {
    let capped_at = |max_seats: u32| {
        zones
            .iter()
            .map(move |(&zone, members)| (zone, max_seats.min(members.len() as u32)))
    };
    let max_seats = (1..per_row)
        .find(|&max_seats| capped_at(max_seats).map(|(_, seats)| seats).sum::<u32>() >= per_row);
    capped_at(max_seats.unwrap_or(per_row)).collect()
}

fn total_weight(nodes: &[(usize, u32)], members: &[usize]) -> u32 {
    members
        .iter()
        .map(|&node| nodes[node])
        .map(|(_zone, weight)| weight)
        .sum()
}

/// A zone or node that receives a share.
struct WeightedPart {
    weight: u32,
    limit: u32,
}

/// Divides `total` by weight, so that no share is above its limit. What exceeds all limits is left
/// out.
fn divide(total: ExactFraction, parts: &[WeightedPart]) -> Vec<ExactFraction> {
    let mut shares = vec![None; parts.len()];
    let mut remaining = total;
    loop {
        let unassigned = || (0..parts.len()).filter(|&part| shares[part].is_none());
        let weight: u32 = unassigned().map(|part| parts[part].weight).sum();
        let over_limit: Vec<_> = unassigned()
            .filter(|&part| {
                remaining
                    .times(parts[part].weight, weight)
                    .exceeds(parts[part].limit)
            })
            .collect();
        if over_limit.is_empty() {
            let share = |(part, share): (usize, Option<ExactFraction>)| {
                share.unwrap_or(remaining.times(parts[part].weight, weight))
            };
            return shares.into_iter().enumerate().map(share).collect();
        }

        for part in over_limit {
            shares[part] = Some(ExactFraction::whole(parts[part].limit));
            remaining = remaining.saturating_sub(parts[part].limit);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ExactFraction {
    numerator: u128,
    denominator: u128,
}

impl ExactFraction {
    fn whole(number: u32) -> Self {
        Self {
            numerator: number.into(),
            denominator: 1,
        }
    }

    fn times(self, numerator: u32, denominator: u32) -> Self {
        Self {
            numerator: self.numerator * u128::from(numerator),
            denominator: self.denominator * u128::from(denominator.max(1)),
        }
    }

    fn saturating_sub(self, number: u32) -> Self {
        Self {
            numerator: self
                .numerator
                .saturating_sub(u128::from(number) * self.denominator),
            denominator: self.denominator,
        }
    }

    fn exceeds(self, number: u32) -> bool {
        self.numerator > u128::from(number) * self.denominator
    }

    /// Returns the band of 10 % around this share, rounded outwards.
    fn band(self) -> SeatBand {
        let low = self.numerator * 9 / (self.denominator * 10);
        let below = self.numerator / self.denominator;
        let above = self.numerator.div_ceil(self.denominator);
        let high = (self.numerator * 11).div_ceil(self.denominator * 10);

        // The casts lose nothing, because a share is at most the number of partitions.
        SeatBand {
            low: low as u32,
            share_floor: below as u32,
            share_ceil: above as u32,
            high: high as u32,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edges(bands: &[SeatBand]) -> Vec<(u32, u32)> {
        bands.iter().map(|band| (band.low, band.high)).collect()
    }

    #[test]
    fn the_share_without_zones_and_weights_is_the_mean() {
        let even = |nodes, rows, per_row| replicas(&vec![(0, 1); nodes], rows, per_row).bands[0];
        let band = |low, below, above, high| SeatBand {
            low,
            share_floor: below,
            share_ceil: above,
            high,
        };
        assert_eq!(even(3, 16, 3), band(14, 16, 16, 18));
        assert_eq!(even(10, 100, 1), band(9, 10, 10, 11));
        assert_eq!(even(100, 128, 3), band(3, 3, 4, 5));
        assert_eq!(even(30, 16, 3), band(1, 1, 2, 2));
        assert_eq!(even(1, 16, 1), band(14, 16, 16, 18));
        assert_eq!(leaders(&[(0, 1); 100], 128)[0], band(1, 1, 2, 2));
        assert_eq!(leaders(&[(0, 1); 30], 16)[0], band(0, 0, 1, 1));
    }

    #[test]
    fn a_node_holds_no_more_than_one_replica_of_each_row() {
        let shares = replicas(&[(0, 8), (0, 1), (0, 1), (0, 1)], 10, 3);
        assert_eq!(edges(&shares.bands), [(9, 11), (6, 8), (6, 8), (6, 8)]);
    }

    #[test]
    fn a_small_zone_gets_its_limit_and_the_others_share_the_rest() {
        let mut nodes = vec![(0, 1), (1, 1)];
        nodes.extend([(2, 1); 8]);
        let shares = replicas(&nodes, 16, 3);
        assert_eq!(
            shares.max_zone_seats,
            BTreeMap::from([(0, 1), (1, 1), (2, 1)])
        );
        assert_eq!(edges(&shares.bands)[..3], [(14, 18), (14, 18), (1, 3)]);
    }

    #[test]
    fn seats_are_as_even_as_the_zones_allow() {
        let seats_of = |zones: &[usize], per_row| {
            let nodes: Vec<_> = zones
                .iter()
                .enumerate()
                .flat_map(|(zone, &count)| vec![(zone, 1); count])
                .collect();
            replicas(&nodes, 4, per_row)
                .max_zone_seats
                .into_values()
                .collect::<Vec<_>>()
        };
        assert_eq!(seats_of(&[3, 3, 3], 3), [1, 1, 1]);
        assert_eq!(seats_of(&[3, 3], 3), [2, 2]);
        assert_eq!(seats_of(&[1, 5], 5), [1, 4]);
        assert_eq!(seats_of(&[9], 5), [5]);
        assert_eq!(seats_of(&[2, 2, 9], 5), [2, 2, 2]);
    }
}
