//! Keeps an actor type whose reminder handlers hang or are slow from blocking other types, which it
//! would do by filling the due table up to its limit of pending firings.
//!
//! When the table has been full for a while, it looks at the type with the most pending firings. If
//! hardly any of them has ended meanwhile, the table *passes over* this type, so that other types
//! can fire: its firings do not count against the limit, and none of its other reminders is in
//! memory. The type takes part again when a quarter of its firings has ended, or after a longer
//! time if they leave capacity for others. The index is then scanned from its start.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_types::{ActorKey, Timestamp};

use super::{DueTable, ScanCursor};

/// The maximum number of types that are passed over at a time. Firings of further slow types count
/// against the limit.
const MAX_SLOW_TYPES: usize = 8;
/// How long a type is passed over if it leaves capacity for others, in multiples of
/// [`slow_after`](super::DueLimits::slow_after).
const PASS_OVER_FACTOR: u32 = 6;

/// Namespace and type.
type TypeName = (Arc<str>, Arc<str>);

/// Tracks the types that are passed over, and the progress of all types while the table is full.
#[derive(Debug, Default)]
pub(super) struct SlowTypes {
    passed_over: BTreeMap<TypeName, SlowType>,
    /// The progress since the table became full, or `None` if it is not full.
    full: Option<FullTable>,
}

#[derive(Debug)]
struct SlowType {
    pending: usize,
    /// The number of pending firings at which the type is readmitted.
    readmit_threshold: usize,
    /// From then on, the type is also readmitted if its firings leave capacity for others.
    until: Timestamp,
}

#[derive(Debug)]
struct FullTable {
    since: Timestamp,
    /// The firings that have ended since, by type.
    ended: BTreeMap<TypeName, usize>,
}

impl SlowTypes {
    /// The number of pending firings that do not count against the limit.
    pub fn pending(&self) -> usize {
        self.passed_over.values().map(|slow| slow.pending).sum()
    }

    pub fn contains(&self, actor: &ActorKey) -> bool {
        !self.passed_over.is_empty() && self.passed_over.contains_key(&type_name(actor))
    }
}

impl DueTable {
    pub(super) fn is_full(&self) -> bool {
        self.pending.len() - self.slow.pending() >= self.limits.pending
    }

    /// Passes over a slow type that has filled the table. Returns `true` if it did, so more firings
    /// may be taken.
    pub(super) fn pass_over_slow(&mut self, now: Timestamp) -> bool {
        if !self.is_full() || self.slow.passed_over.len() >= MAX_SLOW_TYPES {
            self.slow.full = None;
            return false;
        }

        let full = self.slow.full.get_or_insert_with(|| FullTable {
            since: now,
            ended: BTreeMap::new(),
        });
        if now.saturating_since(full.since) < self.limits.slow_after {
            return false;
        }
        let ended = std::mem::take(&mut full.ended);
        full.since = now;

        let mut pending_by_type: BTreeMap<TypeName, usize> = BTreeMap::new();
        for id in self
            .pending
            .keys()
            .filter(|id| !self.slow.contains(&id.actor))
        {
            *pending_by_type.entry(type_name(&id.actor)).or_default() += 1;
        }
        let Some((slowest, pending)) = pending_by_type
            .into_iter()
            .max_by_key(|(_, pending)| *pending)
        else {
            return false;
        };

        let is_other = |actor: &ActorKey| type_name(actor) != slowest;
        let has_others = self.cursor != ScanCursor::End
            || self.queue.ready.keys().any(|key| is_other(&key.id.actor));
        let is_progressing = ended
            .get(&slowest)
            .is_some_and(|ended| *ended > pending / 4);
        if !has_others || is_progressing {
            return false;
        }

        self.queue.retain(is_other);
        let until = now.saturating_add(self.limits.slow_after * PASS_OVER_FACTOR);
        let slow = SlowType {
            pending,
            readmit_threshold: pending - pending.div_ceil(4),
            until,
        };
        self.slow.passed_over.insert(slowest, slow);
        true
    }

    /// Readmits the types that were passed over for long enough, if a quarter of the limit stays
    /// free for other types.
    pub(super) fn readmit_slow(&mut self, now: Timestamp) {
        let before = self.slow.passed_over.len();
        let mut counted = self.pending.len() - self.slow.pending();
        let max_counted = self.limits.pending - self.limits.pending / 4;
        self.slow.passed_over.retain(|_, slow| {
            let is_readmitted = slow.until <= now && counted + slow.pending <= max_counted;
            if is_readmitted {
                counted += slow.pending;
            }
            !is_readmitted
        });

        if self.slow.passed_over.len() < before {
            self.start_over();
        }
    }

    /// Counts the end of one of the actor's firings, and readmits its type once enough have ended.
    pub(super) fn count_end(&mut self, actor: &ActorKey) {
        if let Some(full) = &mut self.slow.full {
            *full.ended.entry(type_name(actor)).or_default() += 1;
        }

        if self.slow.passed_over.is_empty() {
            return;
        }
        let name = type_name(actor);
        let Some(slow) = self.slow.passed_over.get_mut(&name) else {
            return;
        };

        slow.pending -= 1;
        if slow.pending <= slow.readmit_threshold {
            self.slow.passed_over.remove(&name);
            self.start_over();
        }
    }
}

fn type_name(actor: &ActorKey) -> TypeName {
    (actor.namespace.clone(), actor.actor_type.clone())
}

#[cfg(test)]
impl DueTable {
    /// Asserts the invariants that hold between any two calls.
    pub(super) fn check_slow(&self) {
        for (name, slow) in &self.slow.passed_over {
            assert_eq!(
                self.pending
                    .keys()
                    .filter(|id| type_name(&id.actor) == *name)
                    .count(),
                slow.pending
            );
            assert!(
                slow.pending > slow.readmit_threshold,
                "a type takes part again when a quarter of its firings has ended"
            );
        }
    }
}
