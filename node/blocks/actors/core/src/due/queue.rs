//! The reminders that a due table has in memory, in due order, with only a few firings per actor in
//! flight. The parent module explains the table, and the durable *index* from which it loads a
//! *window* of reminders.
//!
//! Turns of an actor are serial, so an actor gets at most `running_per_actor` firings at a time,
//! and no new one while `pending_per_actor` are running or wait for their next attempt. When a
//! reminder of an actor at a limit becomes the first of the queue, it is *set aside*, and the later
//! ones move up. When the actor is below its limits again, the earliest one that was set aside
//! returns to the queue. So one actor with many due reminders, or many failing ones, delays only
//! itself.
//!
//! *Limits.* Reminders that are set aside must leave capacity for those of other actors: one actor
//! sets aside at most an eighth of the window, all together half of it. Beyond that the actor's
//! latest reminders are *left out*: they are only in the index, as if the actor had a cursor of its
//! own. When none of its reminders is set aside any more and the actor is below its limit, the
//! queue is *starved*: the table then scans the index from its start, and no actor has reminders
//! left out.
//!
//! *Invariants.* The first reminder of the queue belongs to an actor below its limits. An actor
//! with reminders set aside has earlier ones in the queue: at least as many as it may begin
//! firings. If an actor has reminders left out, the queue is starved already, or will be when
//! firings of the actor are resolved.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use callboard_types::{ActorKey, Timestamp};

use super::types::{DueKey, DueLimits, ReminderId, ReminderVersion};

/// The order of a reminder among those of its actor.
type ReminderPosition = (Timestamp, Arc<str>);

/// An actor with firings pending or reminders set aside.
#[derive(Debug, Default)]
pub(super) struct ActorLine {
    /// The number of firings in flight.
    pub(super) running: usize,
    /// The number of firings that wait for their next attempt.
    pub(super) waiting: usize,
    /// The reminders that are set aside until the actor is below its limits.
    pub(super) aside: BTreeMap<ReminderPosition, ReminderVersion>,
    /// The position at and after which the actor's reminders are left out of memory. It is later
    /// than all that are set aside.
    pub(super) left_out_from: Option<ReminderPosition>,
}

/// The loaded reminders, and how many firings of each actor are pending.
#[derive(Debug)]
pub(super) struct FiringQueue {
    limits: DueLimits,
    max_aside_per_actor: usize,
    max_aside_total: usize,
    /// The reminders that are not set aside.
    pub(super) ready: BTreeMap<DueKey, ReminderVersion>,
    /// The due instant of each reminder in `ready` or set aside.
    pub(super) due_times: HashMap<ReminderId, Timestamp>,
    pub(super) lines: BTreeMap<ActorKey, ActorLine>,
    starved: bool,
}

impl FiringQueue {
    pub(super) fn new(limits: DueLimits) -> Self {
        Self {
            limits,
            max_aside_per_actor: limits.window.div_ceil(8),
            max_aside_total: limits.window / 2,
            ready: BTreeMap::new(),
            due_times: HashMap::new(),
            lines: BTreeMap::new(),
            starved: false,
        }
    }

    /// The number of reminders in memory.
    pub(super) fn len(&self) -> usize {
        self.due_times.len()
    }

    /// The number of reminders that are not set aside.
    pub(super) fn ready_len(&self) -> usize {
        self.ready.len()
    }

    /// Returns when the first reminder is due.
    pub(super) fn next_due(&self) -> Option<Timestamp> {
        self.ready.first_key_value().map(|(key, _)| key.due)
    }

    /// Whether an actor waits for reminders that were left out.
    pub(super) fn is_starved(&self) -> bool {
        self.starved
    }

    /// Whether the actor's reminders from this key on are left out.
    pub(super) fn leaves_out(&self, key: &DueKey) -> bool {
        let from = self
            .lines
            .get(&key.id.actor)
            .and_then(|line| line.left_out_from.as_ref());
        from.is_some_and(|(due, name)| (due, name) <= (&key.due, &key.id.name))
    }

    /// Returns the version of a reminder, if it is in memory.
    pub(super) fn version(&self, id: &ReminderId) -> Option<ReminderVersion> {
        let due = *self.due_times.get(id)?;
        let key = DueKey {
            due,
            id: id.clone(),
        };

        self.ready
            .get(&key)
            .or_else(|| {
                self.lines
                    .get(&id.actor)?
                    .aside
                    .get(&(due, id.name.clone()))
            })
            .copied()
    }

    /// Adds a reminder that is not in memory.
    pub(super) fn insert(&mut self, key: DueKey, version: ReminderVersion) {
        let before = self.due_times.insert(key.id.clone(), key.due);
        assert!(before.is_none(), "a reminder is queued once");
        self.ready.insert(key, version);
        self.set_aside_blocked();
    }

    pub(super) fn remove(&mut self, id: &ReminderId) {
        let Some(due) = self.due_times.remove(id) else {
            return;
        };

        let key = DueKey {
            due,
            id: id.clone(),
        };
        let was_ready = self.ready.remove(&key).is_some();
        if !was_ready && let Some(line) = self.lines.get_mut(&id.actor) {
            line.aside.remove(&(due, id.name.clone()));
        }

        self.requeue_set_aside(&id.actor);
        self.set_aside_blocked();
    }

    /// Takes the first reminder if it is due, and counts it as pending.
    pub(super) fn take_first_due(&mut self, now: Timestamp) -> Option<(DueKey, ReminderVersion)> {
        let first = self
            .ready
            .first_entry()
            .filter(|first| first.key().due <= now)?;
        let (key, version) = first.remove_entry();
        self.due_times.remove(&key.id);

        let line = self.lines.entry(key.id.actor.clone()).or_default();
        assert!(
            line.free_slots(&self.limits) > 0,
            "an actor at its limit is not first"
        );
        line.running += 1;

        self.set_aside_blocked();
        Some((key, version))
    }

    /// Records that an in-flight firing waits for its next attempt.
    pub(super) fn pause(&mut self, actor: &ActorKey) {
        self.update_line(actor, |line| {
            line.running = decrement(line.running);
            line.waiting += 1;
        });
    }

    /// Records that a waiting firing is in flight again.
    ///
    /// It does not wait for other firings of its actor, so more than `running_per_actor` may be in
    /// flight.
    pub(super) fn resume(&mut self, actor: &ActorKey) {
        self.update_line(actor, |line| {
            line.waiting = decrement(line.waiting);
            line.running += 1;
        });
    }

    /// Records the end of an in-flight firing.
    pub(super) fn end(&mut self, actor: &ActorKey) {
        self.update_line(actor, |line| line.running = decrement(line.running));
    }

    /// Records that a waiting firing was dropped.
    pub(super) fn drop_waiting(&mut self, actor: &ActorKey) {
        self.update_line(actor, |line| line.waiting = decrement(line.waiting));
    }

    fn update_line(&mut self, actor: &ActorKey, update: impl FnOnce(&mut ActorLine)) {
        let line = self
            .lines
            .get_mut(actor)
            .expect("an actor with a pending firing has a line");
        update(line);
        self.requeue_set_aside(actor);
        self.set_aside_blocked();
    }

    /// Keeps only the reminders of the actors that `keeps` accepts.
    pub(super) fn retain(&mut self, keeps: impl Fn(&ActorKey) -> bool) {
        self.ready.retain(|key, _| keeps(&key.id.actor));
        self.due_times.retain(|id, _| keeps(&id.actor));
        self.lines.retain(|actor, line| {
            if !keeps(actor) {
                line.clear_reminders();
            }
            line.is_needed()
        });
        self.set_aside_blocked();
    }

    /// Removes the latest reminders until `keep` are left, and returns the last one of these: no
    /// later one is in memory.
    pub(super) fn evict(&mut self, keep: usize) -> Option<DueKey> {
        while self.len() > keep {
            let Some((key, _)) = self.ready.pop_last() else {
                break;
            };
            self.due_times.remove(&key.id);
        }

        let last = self.ready.last_key_value().map(|(last, _)| last.clone())?;
        self.lines.retain(|actor, line| {
            let is_after_last = |(due, name): &ReminderPosition| {
                (due, actor, name) > (&last.due, &last.id.actor, &last.id.name)
            };
            while let Some(latest) = line
                .aside
                .last_entry()
                .filter(|latest| is_after_last(latest.key()))
            {
                let ((_, name), _) = latest.remove_entry();
                self.due_times.remove(&ReminderId {
                    actor: actor.clone(),
                    name,
                });
            }
            line.left_out_from = line
                .left_out_from
                .take()
                .filter(|from| !is_after_last(from));
            line.is_needed()
        });

        Some(last)
    }

    /// Removes all reminders, so that none is left out; the counts of pending firings stay.
    pub(super) fn clear(&mut self) {
        self.ready.clear();
        self.due_times.clear();
        self.lines.retain(|_, line| {
            line.clear_reminders();
            line.is_needed()
        });
        self.starved = false;
    }

    /// Requeues the actor's earliest set-aside reminder if the actor is below its limits.
    ///
    /// Call this whenever a firing of the actor ends or waits, or one of its reminders is removed.
    /// So the queue always has enough reminders of the actor for the firings that it may begin.
    fn requeue_set_aside(&mut self, actor: &ActorKey) {
        let Entry::Occupied(mut entry) = self.lines.entry(actor.clone()) else {
            return;
        };
        let line = entry.get_mut();

        let has_capacity = line.free_slots(&self.limits) > 0;
        if has_capacity && let Some(((due, name), version)) = line.aside.pop_first() {
            self.ready.insert(
                DueKey {
                    due,
                    id: ReminderId {
                        actor: actor.clone(),
                        name,
                    },
                },
                version,
            );
        }

        if has_capacity && line.aside.is_empty() && line.left_out_from.is_some() {
            self.starved = true;
        }
        if !line.is_needed() {
            entry.remove();
        }
    }

    /// Sets aside or leaves out the first reminders of the queue, until the first one belongs to an
    /// actor that may begin a firing.
    fn set_aside_blocked(&mut self) {
        while let Some(first) = self.ready.first_entry() {
            let Some(line) = self.lines.get_mut(&first.key().id.actor) else {
                return;
            };
            let position = (first.key().due, first.key().id.name.clone());
            let left_out = line
                .left_out_from
                .as_ref()
                .is_some_and(|from| *from <= position);
            if !left_out && line.free_slots(&self.limits) > 0 {
                return;
            }

            let (DueKey { id, .. }, version) = first.remove_entry();
            if left_out {
                self.due_times.remove(&id);
                continue;
            }

            line.aside.insert(position, version);
            let total_aside = self.due_times.len() - self.ready.len();
            if line.aside.len() > self.max_aside_per_actor || total_aside > self.max_aside_total {
                let (last, _) = line.aside.pop_last().expect("one was just set aside");
                let (_, name) = &last;
                self.due_times.remove(&ReminderId {
                    actor: id.actor,
                    name: name.clone(),
                });
                line.left_out_from = Some(last);
            }
        }
    }
}

impl ActorLine {
    /// How many more firings the actor may begin.
    pub(super) fn free_slots(&self, limits: &DueLimits) -> usize {
        let pending = self.running + self.waiting;
        let running_slots = limits.running_per_actor.saturating_sub(self.running);
        running_slots.min(limits.pending_per_actor.saturating_sub(pending))
    }

    fn clear_reminders(&mut self) {
        self.aside.clear();
        self.left_out_from = None;
    }

    /// Whether the actor has pending firings or reminders set aside. Otherwise it needs no line: if
    /// some of its reminders were left out, the queue is starved already.
    fn is_needed(&self) -> bool {
        self.running + self.waiting > 0 || !self.aside.is_empty()
    }
}

fn decrement(count: usize) -> usize {
    count
        .checked_sub(1)
        .expect("a firing ends or waits once at a time")
}
