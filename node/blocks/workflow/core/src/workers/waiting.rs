//! Orders the items that wait for capacity at the workers of one node: the names take turns, and
//! within a name the oldest item comes first, whichever owner has sent it.

use std::collections::BTreeMap;
use std::ops::Bound;

use callboard_types::Timestamp;

use super::identity::{WorkDemand, WorkKind};

/// The waiting items of a node. `T` is what the node keeps with each one.
#[derive(Debug)]
pub struct WaitingItems<T> {
    /// The items of each [`WorkKind`].
    kinds: [WaitingByName<T>; 2],
    last_number: u64,
}

#[derive(Debug)]
struct WaitingByName<T> {
    /// No map of a name is empty.
    names: BTreeMap<String, BTreeMap<ArrivalRank, (WorkDemand, T)>>,
    last_served: String,
}

/// When an item became due, and the number of its arrival.
type ArrivalRank = (Timestamp, u64);

/// Names one of the [`WaitingItems`].
#[derive(Debug, Clone)]
pub struct WaitingKey {
    kind: WorkKind,
    name: String,
    rank: ArrivalRank,
}

impl<T> Default for WaitingItems<T> {
    fn default() -> Self {
        Self {
            kinds: WorkKind::ALL.map(|_| WaitingByName {
                names: BTreeMap::new(),
                last_served: String::new(),
            }),
            last_number: 0,
        }
    }
}

impl<T> WaitingItems<T> {
    /// Adds an item.
    pub fn push(&mut self, demand: WorkDemand, data: T) -> WaitingKey {
        self.last_number += 1;
        let key = WaitingKey {
            kind: demand.id.key.kind(),
            name: demand.name.clone(),
            rank: (demand.since, self.last_number),
        };

        let names = &mut self.kinds[key.kind as usize].names;
        let items = names.entry(key.name.clone()).or_default();
        items.insert(key.rank, (demand, data));
        key
    }

    /// Removes an item, unless it has left already.
    pub fn remove(&mut self, key: &WaitingKey) -> Option<(WorkDemand, T)> {
        let names = &mut self.kinds[key.kind as usize].names;
        let items = names.get_mut(&key.name)?;
        let item = items.remove(&key.rank);

        if items.is_empty() {
            names.remove(&key.name);
        }
        item
    }

    /// Removes the next item of a kind for which `choose` finds a stream, and returns it with that
    /// stream. An item that no stream can take holds up no other.
    pub fn pop(
        &mut self,
        kind: WorkKind,
        choose: impl Fn(&WorkDemand) -> Option<u64>,
    ) -> Option<(u64, WorkDemand, T)> {
        let WaitingByName { names, last_served } = &mut self.kinds[kind as usize];
        let last = last_served.as_str();
        let later = names.range::<str, _>((Bound::Excluded(last), Bound::Unbounded));
        let earlier = names.range::<str, _>((Bound::Unbounded, Bound::Included(last)));

        let (stream, rank, name) = later
            .chain(earlier)
            .flat_map(|(_, items)| items)
            .find_map(|(rank, (demand, _))| Some((choose(demand)?, *rank, demand.name.clone())))?;
        last_served.clone_from(&name);

        let (demand, data) = self.remove(&WaitingKey { kind, name, rank })?;
        Some((stream, demand, data))
    }

    /// Removes all items.
    pub fn clear(&mut self) {
        self.kinds.iter_mut().for_each(|kind| kind.names.clear());
    }
}
