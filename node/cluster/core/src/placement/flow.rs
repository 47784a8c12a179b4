//! Minimum-cost flow: the cheapest way to send units through a network of arcs with limited
//! capacity.
//!
//! Assigning replicas within limits is a flow: for each replica, one unit goes from its partition
//! through a zone to a node, and every arc has a capacity and a price. The exact algorithm is
//! longer than a greedy one, but it has three advantages: if an assignment within the limits
//! exists, it is found; no other assignment moves fewer replicas; and a table that is already
//! within its limits does not change.
//!
//! The method is successive shortest paths with potentials: as long as units are left, find the
//! price of the cheapest path, then send units along all paths of that price. Prices are not
//! negative, so the potentials begin at zero. The result depends only on the order in which the
//! arcs were added.
//!
//! Source: Ahuja, Magnanti and Orlin, "Network Flows", 1993, sections 9.7 (successive shortest
//! paths) and 9.8 (the primal-dual algorithm).

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The id of an arc.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArcId(u32);

#[derive(Debug, Clone)]
struct FlowArc {
    to: u32,
    /// How many more units may pass.
    residual: u32,
    price: i64,
}

/// A network, and the flow through it.
#[derive(Debug, Clone)]
pub struct FlowNetwork {
    /// The arcs. Each is next to its reverse: that of `i` is `i ^ 1`.
    arcs: Vec<FlowArc>,
    /// The arcs that leave each vertex.
    outgoing: Vec<Vec<u32>>,
    /// An offset for each vertex. The *reduced price* of an arc is its price, plus the potential of
    /// its start, minus that of its end. It is never negative for an arc with room, which
    /// Dijkstra's algorithm requires.
    potential: Vec<i64>,
}

impl FlowNetwork {
    /// Creates a network with this many vertices and no arcs.
    pub fn new(vertices: usize) -> Self {
        Self {
            arcs: Vec::new(),
            outgoing: vec![Vec::new(); vertices],
            potential: vec![0; vertices],
        }
    }

    /// Adds a vertex, and returns its index.
    pub fn add_vertex(&mut self) -> usize {
        self.outgoing.push(Vec::new());
        self.potential.push(0);
        self.outgoing.len() - 1
    }

    /// Adds an arc with a non-negative price per unit, together with its reverse arc.
    pub fn add_arc(&mut self, from: usize, to: usize, capacity: u32, price: i64) -> ArcId {
        assert!(price >= 0, "the potentials begin at zero");

        let id = self.arcs.len() as u32;
        self.arcs.push(FlowArc {
            to: to as u32,
            residual: capacity,
            price,
        });
        self.arcs.push(FlowArc {
            to: from as u32,
            residual: 0,
            price: -price,
        });

        self.outgoing[from].push(id);
        self.outgoing[to].push(id + 1);
        ArcId(id)
    }

    /// Returns the number of units that flow through an arc.
    pub fn units_through(&self, arc: ArcId) -> u32 {
        // The reverse arc starts without room, and gains one unit for each that is sent.
        self.arcs[(arc.0 ^ 1) as usize].residual
    }

    /// Sends up to `units` as cheaply as possible; returns how many could be sent.
    pub fn send(&mut self, source: usize, sink: usize, units: u32) -> u32 {
        let mut sent = 0;
        while sent < units && self.update_potentials(source, sink) {
            let before = sent;
            sent += self.send_along_cheapest(source, sink, units - sent);
            assert!(sent > before, "the cheapest path has room");
        }
        sent
    }

    /// Runs Dijkstra's algorithm over the reduced prices, so that the arcs of a cheapest path get a
    /// reduced price of zero. Returns `false` if the sink is unreachable.
    fn update_potentials(&mut self, source: usize, sink: usize) -> bool {
        let mut distance = vec![i64::MAX; self.outgoing.len()];
        let mut heap = BinaryHeap::from([Reverse((0, source))]);
        distance[source] = 0;

        while let Some(Reverse((vertex_distance, vertex))) = heap.pop() {
            if vertex_distance > distance[vertex] {
                continue;
            }
            if vertex == sink {
                break;
            }

            for &id in &self.outgoing[vertex] {
                let arc = &self.arcs[id as usize];
                let to = arc.to as usize;
                if arc.residual == 0 {
                    continue;
                }
                let new_distance =
                    vertex_distance + arc.price + self.potential[vertex] - self.potential[to];
                if new_distance < distance[to] {
                    distance[to] = new_distance;
                    heap.push(Reverse((new_distance, to)));
                }
            }
        }

        let cheapest = distance[sink];
        if cheapest == i64::MAX {
            return false;
        }
        for (potential, distance) in self.potential.iter_mut().zip(distance) {
            *potential += distance.min(cheapest);
        }
        true
    }

    /// Fills the paths of reduced price zero, depth first, one after the other.
    fn send_along_cheapest(&mut self, source: usize, sink: usize, units: u32) -> u32 {
        let mut next_arc = vec![0; self.outgoing.len()];
        let mut on_path = vec![false; self.outgoing.len()];
        let mut sent = 0;

        while sent < units {
            let Some(path) = self.find_path(source, sink, &mut next_arc, &mut on_path) else {
                break;
            };

            let amount = path
                .iter()
                .map(|&id| self.arcs[id as usize].residual)
                .min()
                .unwrap_or(0)
                .min(units - sent);
            for id in path {
                self.arcs[id as usize].residual -= amount;
                self.arcs[(id ^ 1) as usize].residual += amount;
            }
            sent += amount;
        }
        sent
    }

    /// Finds a path of reduced price zero from source to sink. `next_arc` has, for each vertex, the
    /// index of the first outgoing arc that may still lead to the sink.
    fn find_path(
        &self,
        source: usize,
        sink: usize,
        next_arc: &mut [usize],
        on_path: &mut [bool],
    ) -> Option<Vec<u32>> {
        on_path.fill(false);
        on_path[source] = true;

        let mut path: Vec<u32> = Vec::new();
        let mut current = source;
        while current != sink {
            let Some(&id) = self.outgoing[current].get(next_arc[current]) else {
                // A dead end: go back, and skip the arc that led here.
                let last = path.pop()?;
                on_path[current] = false;
                current = self.arcs[(last ^ 1) as usize].to as usize;
                next_arc[current] += 1;
                continue;
            };

            let arc = &self.arcs[id as usize];
            let to = arc.to as usize;
            let is_admissible =
                arc.residual > 0 && arc.price + self.potential[current] == self.potential[to];
            if is_admissible && !on_path[to] {
                path.push(id);
                on_path[to] = true;
                current = to;
            } else {
                next_arc[current] += 1;
            }
        }
        Some(path)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn units_take_the_cheapest_paths_first() {
        let mut flow = FlowNetwork::new(4);
        let cheap = flow.add_arc(0, 1, 2, 1);
        let dear = flow.add_arc(0, 2, 5, 3);
        flow.add_arc(1, 3, 9, 0);
        flow.add_arc(2, 3, 9, 0);
        assert_eq!(flow.send(0, 3, 4), 4);
        assert_eq!(
            (flow.units_through(cheap), flow.units_through(dear)),
            (2, 2)
        );
    }

    #[test]
    fn a_unit_changes_its_path_if_another_one_can_pass_then() {
        // Taking 0-1-2-3 first, which is cheapest, would block the second unit; so the arc in the
        // middle becomes free again.
        let mut flow = FlowNetwork::new(4);
        let arcs = [
            flow.add_arc(0, 1, 1, 0),
            flow.add_arc(1, 2, 1, 0),
            flow.add_arc(2, 3, 1, 0),
            flow.add_arc(0, 2, 1, 5),
            flow.add_arc(1, 3, 1, 5),
        ];
        assert_eq!(flow.send(0, 3, 2), 2);
        assert_eq!(arcs.map(|arc| flow.units_through(arc)), [1, 0, 1, 1, 1]);
    }

    #[test]
    fn a_unit_without_a_path_is_not_sent() {
        let mut flow = FlowNetwork::new(3);
        flow.add_arc(0, 1, 7, 0);
        flow.add_arc(1, 2, 3, 0);
        assert_eq!(flow.send(0, 2, 9), 3);
        assert_eq!(FlowNetwork::new(2).send(0, 1, 1), 0);
    }

    /// The cheapest assignment of rows to columns, each column up to its capacity, by trying all of
    /// them.
    fn brute(prices: &[Vec<i64>], room: &mut [u32], row: usize) -> Option<i64> {
        let Some(choices) = prices.get(row) else {
            return Some(0);
        };
        let mut best = None;
        for (column, price) in choices.iter().enumerate() {
            if room[column] > 0 {
                room[column] -= 1;
                if let Some(rest) = brute(prices, room, row + 1) {
                    best = Some(best.unwrap_or(i64::MAX).min(price + rest));
                }
                room[column] += 1;
            }
        }
        best
    }

    proptest! {
        #[test]
        fn no_assignment_is_cheaper(
            prices in prop::collection::vec(prop::collection::vec(0..9_i64, 3), 1..6),
            room in prop::collection::vec(0..4_u32, 3),
        ) {
            let rows = prices.len();
            let mut flow = FlowNetwork::new(rows + 5);
            let (source, sink) = (rows + 3, rows + 4);
            let mut arcs = Vec::new();
            for (row, choices) in prices.iter().enumerate() {
                flow.add_arc(source, row, 1, 0);
                arcs.extend(choices.iter().enumerate().map(|(column, &price)| (flow.add_arc(row, rows + column, 1, price), price)));
            }
            for (column, &room) in room.iter().enumerate() {
                flow.add_arc(rows + column, sink, room, 0);
            }
            let sent = flow.send(source, sink, rows as u32);
            let paid: i64 = arcs.iter().map(|&(arc, price)| i64::from(flow.units_through(arc)) * price).sum();
            match brute(&prices, &mut room.clone(), 0) {
                Some(best) => prop_assert_eq!((sent as usize, paid), (rows, best)),
                None => prop_assert_eq!(sent, room.iter().sum::<u32>()),
            }
        }
    }
}
