//! A table of actors, by slot number and by name. The owner's mailboxes and the host's fence each
//! keep their actors in one.
//!
//! There may be a million idle actors, so each key is stored once, in its slot, and the index has
//! only slot numbers. Iteration follows the slots and not the hashes, so that its order is
//! reproducible.

use std::ops::{Index, IndexMut};

use callboard_types::ActorKey;
use hashbrown::HashTable;
use slab::Slab;

/// A table counts as crowded when only one slot in this many is free, so that some actors are
/// evicted before it is full.
const HEADROOM_DIVISOR: usize = 16;

/// The value of a slot. It contains the name of its actor.
pub trait HasActorKey {
    fn actor(&self) -> &ActorKey;
}

/// A slab of per-actor values, with an index by actor key.
#[derive(Debug, Clone)]
pub struct ActorTable<T> {
    slots: Slab<T>,
    /// Slot numbers, by the hash of the actor's name.
    index: HashTable<usize>,
}

impl<T: HasActorKey> ActorTable<T> {
    pub fn find(&self, actor: &ActorKey) -> Option<usize> {
        self.index
            .find(actor.table_hash(), |&slot| {
                self.slots[slot].actor() == actor
            })
            .copied()
    }

    /// Adds an actor that is not in the table yet.
    pub fn insert(&mut self, value: T) -> usize {
        let Self { slots, index } = self;
        let hash = value.actor().table_hash();
        let slot = slots.insert(value);
        index.insert_unique(hash, slot, |&slot| slots[slot].actor().table_hash());
        slot
    }

    pub fn remove(&mut self, slot: usize) -> T {
        let removed = self.slots.remove(slot);
        let hash = removed.actor().table_hash();
        if let Ok(entry) = self.index.find_entry(hash, |&other| other == slot) {
            entry.remove();
        }
        removed
    }

    pub fn get(&self, slot: usize) -> Option<&T> {
        self.slots.get(slot)
    }

    pub fn iter(&self) -> slab::Iter<'_, T> {
        self.slots.iter()
    }

    pub fn iter_mut(&mut self) -> slab::IterMut<'_, T> {
        self.slots.iter_mut()
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether the table is nearly full, if it may have `limit` actors.
    pub fn is_crowded(&self, limit: usize) -> bool {
        self.len() >= limit - limit / HEADROOM_DIVISOR
    }

    /// The exclusive upper bound of the slot numbers.
    pub fn slot_bound(&self) -> usize {
        self.slots.capacity()
    }

    pub fn clear(&mut self) {
        self.slots = Slab::new();
        self.index = HashTable::new();
    }
}

impl<T> Default for ActorTable<T> {
    fn default() -> Self {
        Self {
            slots: Slab::new(),
            index: HashTable::new(),
        }
    }
}

impl<T> Index<usize> for ActorTable<T> {
    type Output = T;

    fn index(&self, slot: usize) -> &T {
        &self.slots[slot]
    }
}

impl<T> IndexMut<usize> for ActorTable<T> {
    fn index_mut(&mut self, slot: usize) -> &mut T {
        &mut self.slots[slot]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl HasActorKey for ActorKey {
        fn actor(&self) -> &ActorKey {
            self
        }
    }

    #[test]
    fn an_actor_is_found_from_its_insertion_to_its_removal() {
        let cat = |number: usize| ActorKey::new("default", "Cat", number.to_string());
        let mut table = ActorTable::default();
        let slots: Vec<usize> = (0..1_000).map(|number| table.insert(cat(number))).collect();
        for number in (0..1_000).step_by(2) {
            assert_eq!(table.remove(slots[number]), cat(number));
        }
        for (number, slot) in slots.into_iter().enumerate() {
            assert_eq!(table.find(&cat(number)), (number % 2 == 1).then_some(slot));
        }
        assert_eq!((table.len(), table.iter().count()), (500, 500));
        table.clear();
        assert_eq!((table.find(&cat(1)), table.slot_bound()), (None, 0));
    }
}
