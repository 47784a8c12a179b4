//! The timers of one node: which tick is due, and when the next one is queued.
//!
//! Timers exist in the memory of the node where they were created and end with it. For each tick
//! the node asks the actor's owner for a turn, as any caller does, and then calls
//! [`TimerTable::finish_tick`]. Only then is the next tick queued, at the previous *scheduled*
//! instant plus the period. So ticks of one timer never overlap, lateness does not accumulate, and
//! ticks that became due while a callback ran follow at once, unless [`TimerTable::skip_missed`]
//! leaves them out.
//!
//! A timer is replaced by creating one of the same name. Every creation has its own `instance`
//! number. After a replacement or deletion, a tick that was taken before is not current any more.
//! The node checks this right before it dispatches the tick ([`TimerTable::is_current`]), so a
//! deletion takes effect at once.
//!
//! *Invariants.* At most one tick of an instance is in flight; no tick is taken before it is due; a
//! repetition count in the period (ISO 8601 `Rn/`) counts ticks whether or not the callback
//! succeeded; there are at most `limit` timers, with at most `max_bytes`.
//!
//! *Deliberately absent:* retries (a failed tick is only logged), persistence, a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use callboard_dapr::reminder::schedule::{self, Schedule};
use callboard_dapr::reminder::{data_member, period_member};
use callboard_types::{ActorKey, ErrorClass, Timestamp};
use callboard_util::parse::json::{self, JsonFields, quoted};

use callboard_dapr::reminder::StoredSchedule;

use crate::missed::{MissedFirings, OverdueFiring};

/// Why a timer was not created. The text follows Dapr's "error creating actor timer: ".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request's `dueTime`, `period` and `ttl` do not form a valid schedule.
    #[error(transparent)]
    Schedule(#[from] schedule::Error),
    /// The table is full, and has no timer of this name to replace.
    #[error("this node holds its limit of {limit} timers")]
    Full {
        /// The limit of the table, in timers.
        limit: usize,
    },
    /// The timers would take too much memory with this one.
    #[error(
        "the timers of this node hold their limit of {max_bytes} bytes, a quarter of \
         --max-body-memory: keep large data in the actor's state"
    )]
    TooLarge {
        /// The limit of the table, in bytes.
        max_bytes: usize,
    },
}

impl Error {
    /// Returns `Busy` if the table is full, since other timers may end; else `Rejected`.
    pub fn class(&self) -> ErrorClass {
        match self {
            Error::Schedule(error) => error.class(),
            Error::Full { .. } | Error::TooLarge { .. } => ErrorClass::Busy,
        }
    }
}

/// The body of a timer registration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimerRequest {
    /// The `data` field as compact JSON, if there was one.
    pub data: Option<Bytes>,
    /// An opaque text that the app gets back with each tick.
    pub callback: String,
    /// The first tick: an instant or a duration, as given. Empty: at once.
    pub due_time: String,
    /// The time between ticks, perhaps after a repetition count `Rn/`, as given. Empty: one tick.
    pub period: String,
    /// The end, exclusive: an instant or a duration, as given. Empty: never.
    pub ttl: String,
}

impl TimerRequest {
    /// Reads the JSON body of a registration.
    ///
    /// # Errors
    ///
    /// Not a JSON object, or a known member of the wrong type.
    pub fn from_json(body: &[u8]) -> Result<Self, json::Error> {
        let fields = JsonFields::parse(body)?;
        Ok(Self {
            data: data_member(&fields),
            callback: fields.string("callback")?.unwrap_or_default(),
            due_time: fields.string("dueTime")?.unwrap_or_default(),
            period: period_member(&fields)?,
            ttl: fields.string("ttl")?.unwrap_or_default(),
        })
    }

    /// Builds the body of a tick's callback: it always has the texts as registered.
    pub fn callback_body(&self) -> Vec<u8> {
        let mut body = vec![b'{'];
        if let Some(data) = &self.data {
            body.extend_from_slice(b"\"data\":");
            body.extend_from_slice(data);
            body.push(b',');
        }

        let rest = format!(
            "\"callback\":{},\"dueTime\":{},\"period\":{}}}",
            quoted(&self.callback),
            quoted(&self.due_time),
            quoted(&self.period)
        );
        body.extend_from_slice(rest.as_bytes());
        body
    }
}

/// One tick to deliver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimerTick {
    /// The actor whose turn the tick is.
    pub actor: ActorKey,
    /// The name of the timer, unique within the actor.
    pub name: Arc<str>,
    /// Which creation of the name this tick belongs to.
    pub instance: u64,
    /// The number of the tick, from 1.
    pub occurrence: u64,
    /// The scheduled instant, by the clock that [`TimerTable::take_due`] gets.
    pub due: Timestamp,
    /// The registration. [`TimerRequest::callback_body`] is what the app gets.
    pub request: Arc<TimerRequest>,
}

#[derive(Debug)]
struct TimerEntry {
    instance: u64,
    schedule: Schedule,
    request: Arc<TimerRequest>,
    /// The tick that is queued or in flight.
    occurrence: u64,
    due: Timestamp,
    is_in_flight: bool,
    /// The length of all texts that the app has chosen.
    bytes: usize,
}

/// The timers of one node.
#[derive(Debug)]
pub struct TimerTable {
    limit: usize,
    len: usize,
    max_bytes: usize,
    bytes: usize,
    /// The latest instance number. It rises with every creation, and is at least the wall-clock
    /// time in microseconds, so that nodes can tell which timer of an actor that has moved is the
    /// later one.
    last_instance: u64,
    timers: BTreeMap<ActorKey, BTreeMap<Arc<str>, TimerEntry>>,
    /// Due time, instance, actor and name of exactly those entries whose tick is not in flight.
    queue: BTreeSet<(Timestamp, u64, ActorKey, Arc<str>)>,
}

impl TimerTable {
    /// Creates a table for at most `limit` timers, whose data and names have `max_bytes` together.
    pub fn new(limit: usize, max_bytes: usize) -> Self {
        Self {
            limit,
            len: 0,
            max_bytes,
            bytes: 0,
            last_instance: 0,
            timers: BTreeMap::new(),
            queue: BTreeSet::new(),
        }
    }

    /// Creates a timer, or replaces the one of its name. `now` must come from the clock that
    /// `take_due` gets. `wall` is the wall-clock time, against which absolute instants in the
    /// request are read.
    ///
    /// # Errors
    ///
    /// The schedule is invalid, or the table is full. An existing timer of the name then stays.
    pub fn put(
        &mut self,
        actor: &ActorKey,
        name: &str,
        request: TimerRequest,
        now: Timestamp,
        wall: Timestamp,
    ) -> Result<(), Error> {
        let key = format!("{}||{}||{}", actor.actor_type, actor.actor_id, name);
        let schedule =
            Schedule::timer(&key, &request.due_time, &request.period, &request.ttl, wall)?
                .shifted(wall, now);
        let replaced = self.entry(actor, name).map(|entry| entry.bytes);
        if replaced.is_none() && self.len >= self.limit {
            return Err(Error::Full { limit: self.limit });
        }
        let texts = [
            &key,
            &request.callback,
            &request.due_time,
            &request.period,
            &request.ttl,
        ];
        let bytes = request.data.as_ref().map_or(0, Bytes::len)
            + texts.map(String::len).iter().sum::<usize>();
        if self.bytes - replaced.unwrap_or(0) + bytes > self.max_bytes {
            let max_bytes = self.max_bytes;
            return Err(Error::TooLarge { max_bytes });
        }

        self.remove(actor, name);
        self.last_instance =
            (self.last_instance + 1).max(u64::try_from(wall.as_micros()).unwrap_or_default());
        let instance = self.last_instance;
        let due = schedule.first_due();
        let name: Arc<str> = name.into();
        self.queue
            .insert((due, instance, actor.clone(), Arc::clone(&name)));

        let entry = TimerEntry {
            instance,
            schedule,
            request: Arc::new(request),
            occurrence: 1,
            due,
            is_in_flight: false,
            bytes,
        };
        self.timers
            .entry(actor.clone())
            .or_default()
            .insert(name, entry);
        self.len += 1;
        self.bytes += bytes;
        Ok(())
    }

    /// Deletes a timer; returns whether it existed.
    pub fn remove(&mut self, actor: &ActorKey, name: &str) -> bool {
        let Some(timers) = self.timers.get_mut(actor) else {
            return false;
        };
        let Some((name, entry)) = timers.remove_entry(name) else {
            return false;
        };
        if timers.is_empty() {
            self.timers.remove(actor);
        }

        self.queue
            .remove(&(entry.due, entry.instance, actor.clone(), name));
        self.len -= 1;
        self.bytes -= entry.bytes;
        true
    }

    /// Deletes all timers of an actor, because its activation ended; returns how many there were.
    pub fn remove_actor(&mut self, actor: &ActorKey) -> usize {
        let Some(timers) = self.timers.remove(actor) else {
            return 0;
        };

        let count = timers.len();
        for (name, entry) in timers {
            self.bytes -= entry.bytes;
            self.queue
                .remove(&(entry.due, entry.instance, actor.clone(), name));
        }
        self.len -= count;
        count
    }

    /// Deletes the actor's timer of this name, or without a name all of them, if they were created
    /// before `instance`.
    pub fn remove_older(&mut self, actor: &ActorKey, name: Option<&str>, instance: u64) {
        let names: Vec<Arc<str>> = match name {
            Some(name) => vec![name.into()],
            None => self
                .for_actor(actor)
                .map(|(name, ..)| name.into())
                .collect(),
        };
        for name in names {
            if self
                .entry(actor, &name)
                .is_some_and(|entry| entry.instance < instance)
            {
                self.remove(actor, &name);
            }
        }
    }

    /// Moves a tick that was taken past those that `choice` leaves out at `now`. Returns whether the
    /// app gets it.
    pub fn skip_missed(
        &mut self,
        tick: &mut TimerTick,
        choice: MissedFirings,
        now: Timestamp,
    ) -> bool {
        let entry = self.entry_mut(&tick.actor, &tick.name);
        let Some(entry) = entry.filter(|it| it.has_tick_in_flight(tick.instance, tick.occurrence))
        else {
            return false;
        };

        let firing = OverdueFiring {
            due: tick.due,
            number: tick.occurrence,
            registered: tick.due,
            attempt: 1,
        };
        let step = choice.step(
            &StoredSchedule::Reminder(entry.schedule.clone()),
            firing,
            now,
        );
        (entry.due, entry.occurrence) = (step.due, step.number);
        (tick.due, tick.occurrence) = (step.due, step.number);
        step.should_deliver
    }

    /// Takes up to `max` ticks that are due, earliest first. Each is in flight until
    /// [`finished`](Self::finish_tick).
    pub fn take_due(&mut self, now: Timestamp, max: usize) -> Vec<TimerTick> {
        debug_assert!(
            self.queue.len() <= self.len,
            "a timer is queued at most once"
        );

        let mut ticks = Vec::new();
        while ticks.len() < max && self.queue.first().is_some_and(|(due, ..)| *due <= now) {
            let Some((due, instance, actor, name)) = self.queue.pop_first() else {
                break;
            };
            let entry = self.entry_mut(&actor, &name);
            let entry = entry.filter(|entry| entry.instance == instance && !entry.is_in_flight);
            let entry = entry.expect("the queue holds exactly the entries that are not out");
            entry.is_in_flight = true;

            let occurrence = entry.occurrence;
            let request = Arc::clone(&entry.request);
            ticks.push(TimerTick {
                actor,
                name,
                instance,
                occurrence,
                due,
                request,
            });
        }
        ticks
    }

    /// Resolves a conflict with another node's timer of the same actor and name: the one created
    /// last stays. Returns whether that is the other node's.
    pub fn yield_to_newer(&mut self, actor: &ActorKey, name: &str, other_instance: u64) -> bool {
        let is_local_newer = self
            .entry(actor, name)
            .is_some_and(|entry| entry.instance > other_instance);
        if is_local_newer {
            return false;
        }

        self.remove(actor, name);
        true
    }

    /// Whether a tick that was taken is still to be delivered: `false` once its timer was replaced
    /// or deleted.
    pub fn is_current(&self, actor: &ActorKey, name: &str, instance: u64, occurrence: u64) -> bool {
        self.entry(actor, name)
            .is_some_and(|entry| entry.has_tick_in_flight(instance, occurrence))
    }

    /// Queues the next tick or ends the timer, after a tick's callback has succeeded or failed.
    pub fn finish_tick(&mut self, tick: &TimerTick) {
        let Some(entry) = self.entry_mut(&tick.actor, &tick.name) else {
            return;
        };
        if !entry.has_tick_in_flight(tick.instance, tick.occurrence) {
            return;
        }

        let Some(next) = entry.schedule.next(entry.due, entry.occurrence) else {
            self.remove(&tick.actor, &tick.name);
            return;
        };

        entry.due = next;
        entry.occurrence += 1;
        entry.is_in_flight = false;
        self.queue.insert((
            next,
            tick.instance,
            tick.actor.clone(),
            Arc::clone(&tick.name),
        ));
    }

    /// Moves a timer's current tick to `until`, if it is due earlier. A tick that was taken is then
    /// not current any more.
    pub fn postpone(&mut self, actor: &ActorKey, name: &Arc<str>, until: Timestamp) {
        let instance = self.last_instance + 1;
        let Some(entry) = self.entry_mut(actor, name).filter(|it| it.due < until) else {
            return;
        };
        let queued = (entry.due, entry.instance, actor.clone(), name.clone());
        entry.due = until;
        entry.instance = instance;
        entry.is_in_flight = false;

        self.last_instance = instance;
        self.queue.remove(&queued);
        self.queue.insert((until, instance, queued.2, queued.3));
    }

    /// When the next queued tick is due.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.queue.first().map(|(due, ..)| *due)
    }

    /// Lists the timers of an actor: name, registration, and when the next tick is due unless one
    /// is in flight.
    pub fn for_actor(
        &self,
        actor: &ActorKey,
    ) -> impl Iterator<Item = (&str, &TimerRequest, Option<Timestamp>)> {
        let timers = self.timers.get(actor).into_iter().flatten();
        timers.map(|(name, entry)| {
            (
                &**name,
                &*entry.request,
                (!entry.is_in_flight).then_some(entry.due),
            )
        })
    }

    /// Lists the timers of an actor: name, instance number and registration.
    pub fn registrations(
        &self,
        actor: &ActorKey,
    ) -> impl Iterator<Item = (&str, u64, &Arc<TimerRequest>)> {
        let timers = self.timers.get(actor).into_iter().flatten();
        timers.map(|(name, entry)| (&**name, entry.instance, &entry.request))
    }

    /// How many timers the actors of each type have.
    pub fn count_by_type(&self) -> BTreeMap<Arc<str>, usize> {
        let mut counts = BTreeMap::new();
        for (actor, timers) in &self.timers {
            *counts.entry(actor.actor_type.clone()).or_default() += timers.len();
        }
        counts
    }

    /// How many timers there are, including those whose tick is in flight.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no actor has a timer.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn entry(&self, actor: &ActorKey, name: &str) -> Option<&TimerEntry> {
        self.timers.get(actor)?.get(name)
    }

    fn entry_mut(&mut self, actor: &ActorKey, name: &str) -> Option<&mut TimerEntry> {
        self.timers.get_mut(actor)?.get_mut(name)
    }
}

impl TimerEntry {
    fn has_tick_in_flight(&self, instance: u64, occurrence: u64) -> bool {
        self.is_in_flight && self.instance == instance && self.occurrence == occurrence
    }
}

#[cfg(test)]
mod tests;
