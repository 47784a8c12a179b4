//! The timers of this node. Each tick asks the actor's owner for a turn.
//!
//! A timer stays on the node where it was created, and ends with the node. The next tick of a timer
//! waits until the previous one has ended, so the caller of [`HostTimers::take_due`] must
//! report the end of each tick.
//!
//! If its actor moves, the timer stays behind, and its ticks follow the actor. An actor deletes a
//! timer at the node where it is now, which tells the others (`timer_notices.rs`). For a tick that
//! is already on its way, that node also remembers the deletion, and refuses the tick.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::missed::MissedFirings;
use callboard_actors_core::timer::{Error, TimerRequest, TimerTable, TimerTick};
use callboard_base::clock;
use callboard_types::{ActorKey, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The minimum number of recent deletions that are remembered.
const REMEMBERED_DELETIONS: usize = 10_000;

/// The node's timers; clones share them.
#[derive(Clone)]
pub struct HostTimers {
    inner: Arc<HostTimersInner>,
}

struct HostTimersInner {
    table: Mutex<TimerTable>,
    deleted: Mutex<DeletedTimers>,
    changed: Notify,
}

/// When timers were deleted on this node, in microseconds of the wall clock, like the instance
/// numbers of timers.
#[derive(Default)]
struct DeletedTimers {
    latest: BTreeMap<(ActorKey, String), u64>,
    /// The previous generation of deletions. They are forgotten when `latest` is full.
    earlier: BTreeMap<(ActorKey, String), u64>,
}

impl DeletedTimers {
    fn record(&mut self, actor: &ActorKey, name: &str, at: Timestamp) {
        if self.latest.len() >= REMEMBERED_DELETIONS {
            self.earlier = std::mem::take(&mut self.latest);
        }
        self.latest
            .insert((actor.clone(), name.to_owned()), instance_number(at));
    }

    /// The names of the actor's deleted timers, each with the time of the deletion.
    fn of_actor<'a>(&'a self, actor: &'a ActorKey) -> impl Iterator<Item = (&'a str, u64)> {
        [&self.latest, &self.earlier]
            .into_iter()
            .flat_map(move |deleted| {
                let from_first = deleted.range((actor.clone(), String::new())..);
                from_first
                    .take_while(move |((of, _), _)| of == actor)
                    .map(|((_, name), at)| (name.as_str(), *at))
            })
    }

    /// Whether the timer was deleted after this instance of it was created.
    fn was_deleted(&self, actor: &ActorKey, name: &str, instance: u64) -> bool {
        let timer = (actor.clone(), name.to_owned());
        [&self.latest, &self.earlier]
            .into_iter()
            .filter_map(|deleted| deleted.get(&timer))
            .any(|at| *at > instance)
    }
}

/// Returns the lowest instance number that a timer can have if it is created at this time.
pub fn instance_number(at: Timestamp) -> u64 {
    u64::try_from(at.as_micros()).unwrap_or_default()
}

impl HostTimers {
    pub fn new(limit: usize, max_bytes: usize) -> Self {
        Self {
            inner: Arc::new(HostTimersInner {
                table: Mutex::new(TimerTable::new(limit, max_bytes)),
                deleted: Mutex::default(),
                changed: Notify::new(),
            }),
        }
    }

    /// Creates a timer, or replaces the one of that name.
    pub fn put(&self, actor: &ActorKey, name: &str, request: TimerRequest) -> Result<(), Error> {
        self.inner
            .table
            .lock()
            .put(actor, name, request, clock::steady(), clock::wall())?;
        self.inner.changed.notify_one();
        Ok(())
    }

    /// Deletes a timer, even if another node has it. A tick that already runs continues.
    pub fn delete(&self, actor: &ActorKey, name: &str) {
        self.inner.deleted.lock().record(actor, name, clock::wall());
        self.remove_local(actor, name);
    }

    /// Removes a timer if this node has it. Unlike `delete`, it does not affect a timer on another
    /// node.
    pub fn remove_local(&self, actor: &ActorKey, name: &str) {
        self.inner.table.lock().remove(actor, name);
    }

    /// See [`TimerTable::remove_older`].
    pub fn remove_older(&self, actor: &ActorKey, name: Option<&str>, instance: u64) {
        self.inner.table.lock().remove_older(actor, name, instance);
    }

    /// See [`TimerTable::skip_missed`].
    pub fn skip_missed(&self, tick: &mut TimerTick, choice: MissedFirings) -> bool {
        self.inner
            .table
            .lock()
            .skip_missed(tick, choice, clock::steady())
    }

    pub fn remove_actor(&self, actor: &ActorKey) {
        self.inner.table.lock().remove_actor(actor);
    }

    pub fn take_due(&self, now: Timestamp, max: usize) -> Vec<TimerTick> {
        self.inner.table.lock().take_due(now, max)
    }

    /// Returns whether another node's timer of the same actor and name wins, because it was created
    /// later than the one here and was not deleted here since. If so, the local one is removed.
    pub fn yield_to_newer(&self, actor: &ActorKey, name: &str, other_instance: u64) -> bool {
        let was_deleted = self
            .inner
            .deleted
            .lock()
            .was_deleted(actor, name, other_instance);
        if was_deleted {
            return false;
        }

        self.inner
            .table
            .lock()
            .yield_to_newer(actor, name, other_instance)
    }

    /// Whether the timer of a tick still exists. Checked right before the callback.
    pub fn is_current(&self, actor: &ActorKey, name: &str, instance: u64, occurrence: u64) -> bool {
        self.inner
            .table
            .lock()
            .is_current(actor, name, instance, occurrence)
    }

    /// Reports that the tick's callback has ended, with or without success.
    pub fn finish_tick(&self, tick: &TimerTick) {
        self.inner.table.lock().finish_tick(tick);
        self.inner.changed.notify_one();
    }

    /// Delays the timer that has replaced the one of this tick. See [`TimerTable::postpone`].
    pub fn postpone_successor(&self, tick: &TimerTick, delay: Duration) {
        let until = clock::steady().saturating_add(delay);
        let mut table = self.inner.table.lock();
        if !table.is_current(&tick.actor, &tick.name, tick.instance, tick.occurrence) {
            table.postpone(&tick.actor, &tick.name, until);
        }
    }

    pub fn next_due(&self) -> Option<Timestamp> {
        self.inner.table.lock().next_due()
    }

    /// Resolves when a timer may be due earlier than before.
    pub async fn changed(&self) {
        self.inner.changed.notified().await;
    }

    /// Lists up to `max` timers of an actor: name, period, and the time until the next tick unless
    /// one is in flight.
    pub fn for_actor(
        &self,
        actor: &ActorKey,
        max: usize,
    ) -> Vec<(String, String, Option<Duration>)> {
        let now = clock::steady();
        let table = self.inner.table.lock();
        let timers = table
            .for_actor(actor)
            .take(max)
            .map(|(name, request, due)| {
                (
                    name.to_owned(),
                    request.period.clone(),
                    due.map(|due| due.saturating_since(now)),
                )
            });
        timers.collect()
    }

    /// Lists the actor's timers, and its remembered deletions: name, instance number or time, and
    /// for a timer its registration.
    pub fn changes(&self, actor: &ActorKey) -> Vec<(String, u64, Option<Arc<TimerRequest>>)> {
        let mut changes = Vec::new();
        for (name, at) in self.inner.deleted.lock().of_actor(actor) {
            changes.push((name.to_owned(), at, None));
        }
        for (name, instance, request) in self.inner.table.lock().registrations(actor) {
            changes.push((name.to_owned(), instance, Some(request.clone())));
        }
        changes
    }

    /// How many timers the actors of each type have.
    pub fn count_by_type(&self) -> BTreeMap<Arc<str>, usize> {
        self.inner.table.lock().count_by_type()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_that_was_deleted_here_ends_on_the_node_where_the_actor_was_before() {
        let (timers, cat) = (
            HostTimers::new(10, usize::MAX),
            ActorKey::new("default", "Cat", "felix"),
        );
        let now = || u64::try_from(clock::wall().as_micros()).expect("a time after 1970");
        let created = now() - 1_000_000;
        assert!(timers.yield_to_newer(&cat, "nap", created));
        timers.delete(&cat, "nap");
        assert!(!timers.yield_to_newer(&cat, "nap", created));
        assert!(
            timers.yield_to_newer(&cat, "meal", created),
            "only this timer was deleted"
        );
        assert!(
            timers.yield_to_newer(&cat, "nap", now() + 1_000_000),
            "it was created again"
        );
    }

    #[test]
    fn the_latest_deletions_are_remembered() {
        let (mut deleted, cat) = (
            DeletedTimers::default(),
            ActorKey::new("default", "Cat", "felix"),
        );
        for number in 0..3 * REMEMBERED_DELETIONS {
            deleted.record(&cat, &number.to_string(), Timestamp::from_secs(1));
        }
        let has = |number: usize| deleted.was_deleted(&cat, &number.to_string(), 0);
        assert!(!has(0) && has(2 * REMEMBERED_DELETIONS) && has(3 * REMEMBERED_DELETIONS - 1));
    }
}
