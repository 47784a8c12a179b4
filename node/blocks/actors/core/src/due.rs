//! Which reminders of a partition are due. The owner of the partition keeps the earliest ones in
//! this table. The *shell*, the server code that has the clock and the I/O, takes *firings* from
//! it: a firing is the delivery of one occurrence of a reminder's schedule.
//!
//! A partition may have more reminders than fit in memory. All of them are in a durable index,
//! ordered by [`DueKey`]. The *cursor* is a position in this index: every reminder up to the cursor
//! is in the table, except those that are left out for a reason given below. Later reminders are
//! only in the index, until a scan from the cursor reads them. The effects of applied commands
//! report changes ([`DueTable::put`], [`DueTable::remove`]). The table loads a changed reminder
//! only if it is not beyond the cursor.
//!
//! *Changes during a scan.* The rows of a scan show the index as it was when it was read, and
//! effects may arrive before the rows. So the table records every reminder that changes while a
//! scan runs, and ignores its row unless the row is newer. The *version* (reminder version,
//! occurrence) says which of two forms of a reminder is newer. If there are too many changes, or
//! the table has to remove its latest reminders, it ignores all rows and requests another scan.
//!
//! *One occurrence at a time.* A firing that was taken is *pending* until its outcome is known,
//! also while it waits for another attempt. Until [`DueTable::resolve`] the next occurrence of the
//! reminder is held back.
//!
//! *A few firings per actor.* An actor runs one turn at a time, so it gets only a few firings at a
//! time. The number of its firings that wait for another attempt is limited, too. Its other
//! reminders are set aside and delay no other actor (`queue`).
//!
//! *Slow types.* If the firings of an actor type fill the table and do not end, other types still
//! fire (`slow`).
//!
//! *Types without a host.* Their reminders stay due in the index, but cannot fire. So the shell
//! *parks* the type ([`DueTable::park`]): none of its reminders is in memory until
//! [`DueTable::unpark`] finds a host. A firing that was taken before the last change of hosts
//! cannot park its type, because the type may have gained a host since.
//!
//! *Starting over.* Reminders up to the cursor may have been left out: those of parked or slow
//! types, or too many of one actor. To read them again, the table empties its queue, sets the
//! cursor to the start and ignores the running scan. Pending firings stay, so that no reminder has
//! two firings at a time. [`DueTable::refire`] starts over at a limited rate (`rescan`).
//!
//! Effects arrive late, so the table may hand out a firing whose reminder was deleted or changed a
//! moment ago. The shell reads the row right before it dispatches. If the row is absent or has
//! a different version, the shell calls [`DueTable::resolve`] and forgets the firing.
//!
//! *Invariants.* No firing is handed out before it is due. No reminder of the index is forgotten.
//! At most one firing per reminder is pending. Memory: at most 2 x `window` reminders queued or set
//! aside, 11 x `pending` firings pending or held back, 2 x `window` recorded changes,
//! `parked_types` types.
//!
//! *Deliberately absent:* I/O, a clock, failure policies, anything that outlives the
//! epoch: a node that regains a partition makes another table and scans.

mod queue;
mod rescan;
mod slow;
mod types;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use callboard_types::{ActorKey, Timestamp};
use queue::FiringQueue;
use rescan::RescanPace;
use slow::SlowTypes;
use types::ReminderVersion;
pub use types::{DueEntry, DueKey, DueLimits, IndexScan, ReminderFiring, ReminderId};

/// The position in the index up to which the table is complete.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ScanCursor {
    /// Nothing was scanned yet.
    Start,
    At(DueKey),
    /// The whole index is in memory.
    End,
}

impl ScanCursor {
    fn covers(&self, key: &DueKey) -> bool {
        match self {
            ScanCursor::Start => false,
            ScanCursor::At(last) => key <= last,
            ScanCursor::End => true,
        }
    }
}

/// A firing that was taken.
#[derive(Debug)]
struct PendingFiring {
    firing: ReminderFiring,
    /// When its next attempt may be taken; `None` while one is in flight.
    waits_until: Option<Timestamp>,
    /// Whether the reminder has been neither replaced nor removed since the firing was taken.
    is_current: bool,
    /// The next firing of the reminder, held back until this one is resolved.
    successor: Option<DueEntry>,
    /// The value of [`DueTable::hosts_version`] when the latest attempt was taken.
    hosts_version: u64,
}

/// What happened to a reminder while a scan ran.
#[derive(Debug)]
struct ChangeDuringScan {
    /// Rows at or below this version are out of date, or known already.
    floor: ReminderVersion,
    /// The last form in which it was put, unless the reminder was removed.
    latest: Option<DueEntry>,
}

/// A scan of the index whose rows have not arrived yet.
#[derive(Debug)]
struct RunningScan {
    after: Option<DueKey>,
    /// Whether the rows will be discarded when they arrive.
    is_invalidated: bool,
    changes: BTreeMap<ReminderId, ChangeDuringScan>,
}

/// The reminders of one partition that are due next.
#[derive(Debug)]
pub struct DueTable {
    limits: DueLimits,
    cursor: ScanCursor,
    /// Reminders at or below the cursor, except those that are pending or held back, and those of
    /// parked types.
    queue: FiringQueue,
    pending: HashMap<ReminderId, PendingFiring>,
    /// The pending firings that wait for their next attempt, by its time.
    waiting: BTreeSet<(Timestamp, ReminderId)>,
    /// Namespace and type of reminders that have no host.
    parked: BTreeSet<(Arc<str>, Arc<str>)>,
    slow: SlowTypes,
    /// Grows with every `unpark` and `refire`. A firing that was taken before that may be neither
    /// parked nor held, because it would miss the rescan that brings it back.
    hosts_version: u64,
    scan: Option<RunningScan>,
    rescan: RescanPace,
}

impl DueTable {
    /// Creates an empty table that has scanned nothing. Panics if a limit that must be at least 1
    /// is 0.
    pub fn new(limits: DueLimits) -> Self {
        let smallest_limit = limits
            .window
            .min(limits.pending)
            .min(limits.running_per_actor)
            .min(limits.pending_per_actor);
        assert!(smallest_limit > 0, "a table without room never fires");

        Self {
            limits,
            cursor: ScanCursor::Start,
            queue: FiringQueue::new(limits),
            pending: HashMap::new(),
            waiting: BTreeSet::new(),
            parked: BTreeSet::new(),
            slow: SlowTypes::default(),
            hosts_version: 0,
            scan: None,
            rescan: RescanPace::default(),
        }
    }

    /// Records that a reminder was created or updated. An entry older than the known one is
    /// ignored.
    pub fn put(&mut self, entry: DueEntry) {
        self.record_change(&entry.key.id, entry.version(), Some(&entry));
        self.upsert(entry);
        self.evict();
    }

    /// Records that the reminder with this version was removed.
    pub fn remove(&mut self, id: &ReminderId, reminder_version: u64) {
        let up_to = (reminder_version, u64::MAX);
        self.record_change(id, up_to, None);
        if self.queue.version(id).is_some_and(|known| known <= up_to) {
            self.queue.remove(id);
        }

        let Some(pending) = self.pending.get_mut(id) else {
            return;
        };
        if pending
            .successor
            .as_ref()
            .is_some_and(|next| next.version() <= up_to)
        {
            pending.successor = None;
        }

        if pending.firing.version() <= up_to {
            pending.is_current = false;
            if pending.waits_until.is_some() {
                self.release(id);
            }
        }
    }

    /// Takes up to `max` firings that are due, earliest first. Each is pending until
    /// [`resolved`](Self::resolve).
    pub fn take_due(&mut self, now: Timestamp, max: usize) -> Vec<ReminderFiring> {
        self.readmit_slow(now);

        let mut firings = Vec::new();
        while firings.len() < max {
            let next_attempt = self.waiting.first().map(|(at, _)| *at);
            let queued = self.next_queued();
            let next = match (next_attempt, queued) {
                (Some(at), Some(due)) if at <= due => self.take_waiting(now),
                (Some(_), None) => self.take_waiting(now),
                (Some(_) | None, Some(_)) => self.take_queued(now),
                (None, None) => None,
            };

            if let Some(firing) = next {
                firings.push(firing);
                continue;
            }

            let has_made_room = self.pass_over_slow(now);
            if !has_made_room {
                break;
            }
        }

        self.pace_rescans(now);
        firings
    }

    /// Whether a firing still belongs to an existing reminder, as far as effects have been
    /// reported.
    pub fn is_current(&self, firing: &ReminderFiring) -> bool {
        self.pending
            .get(&firing.id)
            .is_some_and(|pending| pending.is_in_flight(firing) && pending.is_current)
    }

    /// Ends a pending firing, so that it is not repeated and the next one may be taken.
    ///
    /// Call this when the log has its outcome, or its reminder was found changed or gone.
    pub fn resolve(&mut self, firing: &ReminderFiring) {
        self.record_change(&firing.id, firing.version(), None);
        if self
            .pending
            .get(&firing.id)
            .is_some_and(|pending| pending.firing.version() == firing.version())
        {
            self.release(&firing.id);
        }
    }

    /// Schedules the next attempt for `at`, after the app has failed one. If the reminder was
    /// replaced or removed meanwhile, only its next firing may be taken.
    pub fn retry_at(&mut self, firing: &ReminderFiring, at: Timestamp) {
        self.reschedule(firing, at, 1);
    }

    /// Reschedules the same attempt for `at`, because it never reached the app (no host, fenced,
    /// busy).
    pub fn postpone(&mut self, firing: &ReminderFiring, at: Timestamp) {
        self.reschedule(firing, at, 0);
    }

    /// Parks the actor type of this firing, because it has no host.
    ///
    /// The firing is dropped from memory but stays due in the index, and until
    /// [`unpark`](Self::unpark) no reminder of the type is queued, counted or taken. In-flight
    /// firings of the type stay pending until they have an outcome. Those that wait for another
    /// attempt are dropped, and begin with attempt 1 when they are loaded again.
    ///
    /// Returns `false` and changes nothing if too many types are parked, or the hosts have changed
    /// since the firing was taken. The caller must then use [`postpone`](Self::postpone).
    #[must_use]
    pub fn park(&mut self, firing: &ReminderFiring) -> bool {
        let Some(pending) = self
            .pending
            .get(&firing.id)
            .filter(|pending| pending.is_in_flight(firing))
        else {
            return true;
        };
        if pending.hosts_version != self.hosts_version {
            return false;
        }

        let actor = &firing.id.actor;
        if !self.is_parked(actor) {
            if self.parked.len() >= self.limits.parked_types {
                return false;
            }
            self.parked
                .insert((actor.namespace.clone(), actor.actor_type.clone()));
            let is_of_type = |other: &ActorKey| {
                (&other.namespace, &other.actor_type) == (&actor.namespace, &actor.actor_type)
            };
            self.queue.retain(|other| !is_of_type(other));

            let waiting = self
                .waiting
                .iter()
                .map(|(_, id)| id)
                .filter(|id| is_of_type(&id.actor));
            for id in waiting.cloned().collect::<Vec<_>>() {
                self.release(&id);
            }
        }

        self.release(&firing.id);
        true
    }

    /// Unparks each (namespace, type) that `has_host` accepts. Call this after every change of
    /// hosts.
    pub fn unpark(&mut self, has_host: impl Fn(&str, &str) -> bool) {
        self.hosts_version += 1;
        let before = self.parked.len();
        self.parked
            .retain(|(namespace, actor_type)| !has_host(namespace, actor_type));
        if self.parked.len() < before {
            self.start_over();
        }
    }

    /// Forgets a firing whose work the shell holds in its own memory.
    ///
    /// The firing stays due in the index, so it is handed out again whenever the table starts over.
    ///
    /// Returns `false` and changes nothing if the shell may have dropped the work since the firing
    /// was taken. The caller must then use [`postpone`](Self::postpone).
    #[must_use]
    pub fn hold(&mut self, firing: &ReminderFiring) -> bool {
        let is_held = self
            .pending
            .get(&firing.id)
            .is_none_or(|pending| pending.hosts_version == self.hosts_version);
        if is_held {
            self.resolve(firing);
        }
        is_held
    }

    /// Requests a rescan, which hands out the [held](Self::hold) firings again, and those of the
    /// parked types that `has_host` accepts.
    ///
    /// The shell may call this often: [`take_due`](Self::take_due) starts over only after a full
    /// pass and a cooldown.
    pub fn refire(&mut self, has_host: impl Fn(&str, &str) -> bool) {
        self.hosts_version += 1;
        self.parked
            .retain(|(namespace, actor_type)| !has_host(namespace, actor_type));
        self.rescan.is_requested = true;
    }

    /// Returns the scan that is needed, if any. It counts as running until [`refill`](Self::refill)
    /// or [`refill_failed`](Self::refill_failed); it must read the index after this call.
    pub fn begin_refill(&mut self) -> Option<IndexScan> {
        if self.scan.is_some() {
            return None;
        }

        // Start over for reminders that were left out only when no scan from the cursor is needed:
        // then one rescan serves all actors that wait for it.
        if self.queue.is_starved() && !self.should_scan_ahead() {
            self.start_over();
        }
        if !self.should_scan_ahead() {
            return None;
        }

        let after = match &self.cursor {
            ScanCursor::End | ScanCursor::Start => None,
            ScanCursor::At(key) => Some(key.clone()),
        };
        self.scan = Some(RunningScan {
            after: after.clone(),
            is_invalidated: false,
            changes: BTreeMap::new(),
        });
        Some(IndexScan {
            after,
            limit: self.limits.window - self.queue.ready_len(),
        })
    }

    /// Loads the rows of the running scan. `exhausted` means that the index has no rows after them.
    pub fn refill(&mut self, rows: Vec<DueEntry>, exhausted: bool) {
        let Some(scan) = self.scan.take() else { return };
        if scan.is_invalidated {
            return;
        }

        self.rescan.count_rows(rows.len());
        let start_key = scan.after.iter();
        assert!(
            start_key
                .chain(rows.iter().map(|row| &row.key))
                .is_sorted_by(|a, b| a < b),
            "the index scans in key order"
        );

        self.cursor = match rows.last() {
            Some(last) if !exhausted => ScanCursor::At(last.key.clone()),
            Some(_) | None => ScanCursor::End,
        };

        for row in rows {
            let is_up_to_date = scan
                .changes
                .get(&row.key.id)
                .is_none_or(|change| row.version() > change.floor);
            if is_up_to_date {
                self.upsert(row);
            }
        }
        for entry in scan
            .changes
            .into_values()
            .filter_map(|change| change.latest)
        {
            self.upsert(entry);
        }

        self.evict();
    }

    /// Abandons the running scan after a failure. [`begin_refill`](Self::begin_refill) requests it
    /// again.
    pub fn refill_failed(&mut self) {
        self.scan = None;
    }

    /// Returns when the next firing may be taken, as far as the reminders are in memory, or when
    /// the table starts over.
    pub fn next_due(&self) -> Option<Timestamp> {
        let waiting = self.waiting.first().map(|(at, _)| *at);
        self.next_queued()
            .into_iter()
            .chain(waiting)
            .chain(self.rescan.next_pass())
            .min()
    }

    /// The number of firings that are taken and not resolved.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// The number of reminders queued in memory, including those set aside.
    pub fn loaded(&self) -> usize {
        self.queue.len()
    }

    fn should_scan_ahead(&self) -> bool {
        self.cursor != ScanCursor::End && self.queue.ready_len() <= self.limits.window / 2
    }

    /// Returns when the first queued reminder is due, unless too many firings are pending to take
    /// it.
    fn next_queued(&self) -> Option<Timestamp> {
        if self.is_full() {
            return None;
        }
        self.queue.next_due()
    }

    fn take_queued(&mut self, now: Timestamp) -> Option<ReminderFiring> {
        let (DueKey { due, id }, (reminder_version, occurrence)) =
            self.queue.take_first_due(now)?;
        let firing = ReminderFiring {
            id: id.clone(),
            reminder_version,
            occurrence,
            due,
            attempt: 1,
        };

        let pending = PendingFiring {
            firing: firing.clone(),
            waits_until: None,
            is_current: true,
            successor: None,
            hosts_version: self.hosts_version,
        };
        let before = self.pending.insert(id, pending);
        assert!(before.is_none(), "a pending reminder is not queued");

        Some(firing)
    }

    fn take_waiting(&mut self, now: Timestamp) -> Option<ReminderFiring> {
        if self.waiting.first().is_none_or(|(at, _)| *at > now) {
            return None;
        }

        let (_, id) = self.waiting.pop_first()?;
        self.queue.resume(&id.actor);
        let pending = self
            .pending
            .get_mut(&id)
            .expect("a waiting firing is pending");
        pending.waits_until = None;
        pending.hosts_version = self.hosts_version;
        Some(pending.firing.clone())
    }

    /// Makes an in-flight firing wait until `at`, or releases it if it is stale or its type is
    /// parked.
    fn reschedule(&mut self, firing: &ReminderFiring, at: Timestamp, attempts_used: u32) {
        let parked = self.is_parked(&firing.id.actor);
        let Some(pending) = self
            .pending
            .get_mut(&firing.id)
            .filter(|pending| pending.is_in_flight(firing))
        else {
            return;
        };
        if parked || !pending.is_current {
            self.release(&firing.id);
            return;
        }

        pending.firing.attempt = pending.firing.attempt.saturating_add(attempts_used);
        pending.waits_until = Some(at);
        self.waiting.insert((at, firing.id.clone()));
        self.queue.pause(&firing.id.actor);
    }

    /// Ends the pending firing of a reminder; the next one enters the queue.
    fn release(&mut self, id: &ReminderId) {
        let Some(pending) = self.pending.remove(id) else {
            return;
        };

        match pending.waits_until {
            Some(at) => {
                self.waiting.remove(&(at, id.clone()));
                self.queue.drop_waiting(&id.actor);
            }
            None => self.queue.end(&id.actor),
        }

        if let Some(next) = pending.successor {
            self.upsert(next);
            self.evict();
        }
        self.count_end(&id.actor);
    }

    /// Updates a reminder to this form, unless a later one is known. A reminder that does not
    /// belong in memory is left to the index.
    fn upsert(&mut self, entry: DueEntry) {
        let version = entry.version();
        let covered = self.belongs_in_memory(&entry.key);

        if let Some(pending) = self.pending.get_mut(&entry.key.id) {
            if pending.firing.version() >= version {
                return;
            }
            pending.is_current = false;
            if pending.waits_until.is_none() {
                let known = pending.successor.as_ref().map(DueEntry::version);
                if known.is_none_or(|known| known < version) {
                    pending.successor = covered.then_some(entry);
                }
                return;
            }
            pending.successor = None;
            self.release(&entry.key.id);
        }

        match self.queue.version(&entry.key.id) {
            Some(known) if known >= version => return,
            Some(_older) => self.queue.remove(&entry.key.id),
            None => {}
        }
        if self.belongs_in_memory(&entry.key) {
            self.queue.insert(entry.key, version);
        }
    }

    /// Whether the cursor covers the key, and no reason to leave the reminder out applies.
    fn belongs_in_memory(&self, key: &DueKey) -> bool {
        let actor = &key.id.actor;
        self.cursor.covers(key)
            && !self.is_parked(actor)
            && !self.slow.contains(actor)
            && !self.queue.leaves_out(key)
    }

    fn is_parked(&self, actor: &ActorKey) -> bool {
        !self.parked.is_empty()
            && self
                .parked
                .contains(&(actor.namespace.clone(), actor.actor_type.clone()))
    }

    /// Removes the latest reminders of the queue when there are too many, and lowers the cursor
    /// accordingly.
    fn evict(&mut self) {
        if self.queue.len() <= 2 * self.limits.window {
            return;
        }

        if let Some(last) = self.queue.evict(self.limits.window) {
            self.cursor = ScanCursor::At(last);
        }
        self.invalidate_scan();
    }

    /// Empties the queue, so that the index is scanned from its start.
    fn start_over(&mut self) {
        self.queue.clear();
        self.cursor = ScanCursor::Start;
        self.invalidate_scan();
    }

    fn invalidate_scan(&mut self) {
        if let Some(scan) = &mut self.scan {
            scan.invalidate();
        }
    }

    /// Records for the rows of a running scan that versions up to `floor` of the reminder are out
    /// of date.
    fn record_change(
        &mut self,
        id: &ReminderId,
        floor: ReminderVersion,
        latest: Option<&DueEntry>,
    ) {
        let max_changes = 2 * self.limits.window;
        let Some(scan) = self.scan.as_mut().filter(|scan| !scan.is_invalidated) else {
            return;
        };

        match scan.changes.get(id) {
            // Keep the record of a newer change. At the same version, a removal wins over a put.
            Some(change) if change.floor > floor || (change.floor == floor && latest.is_some()) => {
            }
            None if scan.changes.len() >= max_changes => scan.invalidate(),
            Some(_) | None => {
                scan.changes.insert(
                    id.clone(),
                    ChangeDuringScan {
                        floor,
                        latest: latest.cloned(),
                    },
                );
            }
        }
    }
}

impl PendingFiring {
    fn is_in_flight(&self, firing: &ReminderFiring) -> bool {
        self.waits_until.is_none() && self.firing.version() == firing.version()
    }
}

impl RunningScan {
    fn invalidate(&mut self) {
        self.is_invalidated = true;
        self.changes = BTreeMap::new();
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod sharing_test;

#[cfg(test)]
mod model_test;
