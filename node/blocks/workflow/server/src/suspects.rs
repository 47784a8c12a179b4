//! Tracks the workflow instances that the search service of their partition must check for
//! corruption.
//!
//! An instance becomes a suspect when it fails to load, or when a restore or an import writes it.
//! The second case matters for an instance that waits for an event: nothing else may load it for
//! days.
//!
//! The search service does the check with the scanner that it uses for searches. Suspects are kept
//! only in memory, so a fail-over loses the unchecked ones.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use callboard_actors::owner::OwnedEpoch;
use callboard_types::{ActorKey, Epoch, PartitionId};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of separate ranges. Beyond it they merge into one, whose check also loads the
/// instances in between.
const MAX_RANGES: usize = 1_024;

/// Shares one [`CorruptionSuspects`] between two services that a partition's owner runs during its
/// epoch: the one that runs instances adds suspects, and the search service checks them.
#[derive(Default)]
pub struct SuspectsByEpoch(Mutex<BTreeMap<(PartitionId, Epoch), Weak<CorruptionSuspects>>>);

/// The suspects of one partition in one epoch, as ranges of keys.
#[derive(Default)]
pub struct CorruptionSuspects {
    /// The end of each range, by its start.
    ranges: Mutex<BTreeMap<ActorKey, ActorKey>>,
    added: Notify,
}

impl SuspectsByEpoch {
    pub fn get(&self, epoch: &OwnedEpoch) -> Arc<CorruptionSuspects> {
        let mut epochs = self.0.lock();
        epochs.retain(|_, suspects| suspects.strong_count() > 0);

        let entry = epochs
            .entry((epoch.partition(), epoch.epoch()))
            .or_default();
        let suspects = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&suspects);
        suspects
    }
}

impl CorruptionSuspects {
    /// Schedules a check of the instance with this key.
    pub fn add(&self, instance: &ActorKey) {
        self.add_range(instance.clone()..instance.successor());
    }

    /// Schedules a check of all instances in a key range.
    pub fn add_range(&self, Range { start, end }: Range<ActorKey>) {
        let mut ranges = self.ranges.lock();
        let end = match ranges.remove(&start) {
            Some(known_end) => end.max(known_end),
            None => end,
        };
        ranges.insert(start, end);

        if ranges.len() > MAX_RANGES
            && let Some(first_start) = ranges.keys().next().cloned()
            && let Some(last_end) = ranges.values().max().cloned()
        {
            *ranges = BTreeMap::from([(first_start, last_end)]);
        }
        self.added.notify_one();
    }

    /// Waits until there may be suspects.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    pub fn take(&self) -> Vec<Range<ActorKey>> {
        let ranges = std::mem::take(&mut *self.ranges.lock());
        ranges.into_iter().map(|(start, end)| start..end).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(number: usize) -> ActorKey {
        ActorKey::new("default", "shop", format!("{number:05}"))
    }

    #[test]
    fn a_few_suspects_stay_apart() {
        let suspects = CorruptionSuspects::default();
        [9, 1, 9]
            .into_iter()
            .for_each(|number| suspects.add(&instance(number)));

        assert_eq!(
            suspects.take(),
            [1, 9].map(|number| instance(number)..instance(number).successor())
        );
        assert_eq!(suspects.take(), []);
    }

    #[test]
    fn any_number_of_suspects_is_bounded_and_none_is_lost() {
        let suspects = CorruptionSuspects::default();
        let all: Vec<_> = (0..3 * MAX_RANGES)
            .map(|number| instance(number * 7_919 % 10_007))
            .collect();
        all.iter()
            .chain(&all[..10])
            .for_each(|key| suspects.add(key));

        let ranges = suspects.take();
        assert!(ranges.len() <= MAX_RANGES);
        assert!(
            all.iter()
                .all(|key| ranges.iter().any(|range| range.contains(key)))
        );
    }
}
