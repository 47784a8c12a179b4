//! Seeks from actor to actor, through the two tables in which an actor may have a row.
//!
//! Every step is a seek: it skips the other keys of an actor, and ids that do not match. For a
//! query by the beginning of the id over all types, that makes a few seeks per type and table,
//! however many ids there are.

use std::ops::Range;

use bytes::Bytes;
use callboard_machine::partition::{StateValue, visible};
use callboard_storage::codec::state_value_expiry;
use callboard_storage::{Error, StateTable, StateView, keyspace};
use callboard_types::{ActorKey, Timestamp};

use super::{ActorQuery, ActorRow, MAX_SCAN, PartitionReader};

impl PartitionReader {
    /// The actor of each of the first `limit` state rows in a range of actors, also of rows that
    /// have expired.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a key is damaged.
    pub fn actors_of_state(
        &self,
        actors: &Range<ActorKey>,
        limit: usize,
    ) -> Result<Vec<ActorKey>, Error> {
        self.actors_of(&STATE, actors, limit)
    }

    /// The actor of each of the first `limit` reminders in a range of actors.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a key is damaged.
    pub fn actors_of_reminders(
        &self,
        actors: &Range<ActorKey>,
        limit: usize,
    ) -> Result<Vec<ActorKey>, Error> {
        self.actors_of(&REMINDERS, actors, limit)
    }

    fn actors_of(
        &self,
        rows: &RowLocation,
        actors: &Range<ActorKey>,
        limit: usize,
    ) -> Result<Vec<ActorKey>, Error> {
        if actors.is_empty() {
            return Ok(Vec::new());
        }
        let before = |actor| (rows.of_actor)(self.state.row_prefix(), actor).start;
        let keys = self.view()?.keys(
            rows.table,
            before(&actors.start)..before(&actors.end),
            limit.min(MAX_SCAN),
        )?;
        keys.iter().map(|key| (rows.actor_of)(key)).collect()
    }
}

/// Finds the actors of a query that have a row of state or a reminder.
pub struct ActorSeek<'a> {
    view: Box<dyn StateView>,
    row_prefix: u64,
    id_prefix: &'a str,
    state: TableWalk,
    reminders: TableWalk,
}

impl<'a> ActorSeek<'a> {
    pub fn new(view: Box<dyn StateView>, row_prefix: u64, query: &ActorQuery<'a>) -> Self {
        let (state, reminders) = (
            TableWalk::new(&STATE, row_prefix, query),
            TableWalk::new(&REMINDERS, row_prefix, query),
        );
        let mut seek = Self {
            view,
            row_prefix,
            id_prefix: query.id_prefix,
            state,
            reminders,
        };
        if let Some(actor) = query.after {
            seek.pass(actor);
        }
        seek
    }

    /// Continues after every row of `actor`.
    fn pass(&mut self, actor: &ActorKey) {
        self.state.pass(self.row_prefix, actor);
        self.reminders.pass(self.row_prefix, actor);
    }

    pub fn next(&mut self) -> Result<Option<ActorKey>, Error> {
        let with_state = self
            .state
            .first(&*self.view, self.row_prefix, self.id_prefix)?;
        let with_reminder = self
            .reminders
            .first(&*self.view, self.row_prefix, self.id_prefix)?;
        let actor = match (with_state, with_reminder) {
            (Some(state), Some(reminder)) => Some(state.min(reminder)),
            (state, reminder) => state.or(reminder),
        };
        if let Some(actor) = &actor {
            self.pass(actor);
        }
        Ok(actor)
    }

    pub fn describe(
        &self,
        actor: ActorKey,
        max_keys: usize,
        clock: Timestamp,
    ) -> Result<ActorRow, Error> {
        let mut listed = VisibleKeys {
            clock,
            max: max_keys,
            seen: 0,
            keys: Vec::new(),
            more: false,
        };
        let mut failed = None;
        self.view.visit(
            StateTable::State,
            keyspace::actor_range(self.row_prefix, &actor),
            &mut |key, row| {
                listed.take(key, row).unwrap_or_else(|error| {
                    failed = Some(error);
                    false
                })
            },
        )?;
        if let Some(error) = failed {
            return Err(error);
        }
        let reminders = keyspace::actor_reminders_range(self.row_prefix, &actor);
        let reminders = self
            .view
            .keys(StateTable::Reminder, reminders, MAX_SCAN)?
            .len();
        Ok(ActorRow {
            actor,
            keys: listed.keys,
            more_keys: listed.more,
            reminders,
        })
    }
}

/// The first `max` visible keys among the first [`MAX_SCAN`] keys of an actor.
struct VisibleKeys {
    clock: Timestamp,
    max: usize,
    /// How many keys were looked at.
    seen: usize,
    keys: Vec<String>,
    /// There is another visible key, or one that was not looked at.
    more: bool,
}

impl VisibleKeys {
    /// Looks at the next row. False: no further row is needed.
    fn take(&mut self, key: &[u8], row: &[u8]) -> Result<bool, Error> {
        self.seen += 1;
        if self.seen > MAX_SCAN {
            self.more = true;
            return Ok(false);
        }
        // The value is not needed, and may be large.
        let head = StateValue {
            value: Bytes::new(),
            expires_at: state_value_expiry(row)?,
            revision: 0,
        };
        if visible(&head, self.clock) {
            self.more = self.keys.len() == self.max;
            if !self.more {
                self.keys.push(keyspace::parse_actor_state(key)?.2);
            }
        }
        Ok(!self.more)
    }
}

/// How the rows of a table are found.
struct RowLocation {
    table: StateTable,
    actor_of: fn(&[u8]) -> Result<ActorKey, Error>,
    of_namespace: fn(u64, &str) -> Range<Bytes>,
    /// The rows of the actors of a type whose ids begin with the last argument.
    of_type: fn(u64, &str, &str, &str) -> Range<Bytes>,
    of_actor: fn(u64, &ActorKey) -> Range<Bytes>,
}

static STATE: RowLocation = RowLocation {
    table: StateTable::State,
    actor_of: |key| Ok(keyspace::parse_actor_state(key)?.1),
    of_namespace: keyspace::namespace_range,
    of_type: keyspace::type_range,
    of_actor: keyspace::actor_range,
};

static REMINDERS: RowLocation = RowLocation {
    table: StateTable::Reminder,
    actor_of: |key| Ok(keyspace::parse_reminder(key)?.1),
    of_namespace: keyspace::namespace_reminders_range,
    of_type: keyspace::type_reminders_range,
    of_actor: keyspace::actor_reminders_range,
};

/// The part of a table that is still to be read.
struct TableWalk {
    rows: &'static RowLocation,
    left: Range<Bytes>,
}

impl TableWalk {
    fn new(rows: &'static RowLocation, row_prefix: u64, query: &ActorQuery<'_>) -> Self {
        let left = match query.actor_type {
            Some(actor_type) => {
                (rows.of_type)(row_prefix, query.namespace, actor_type, query.id_prefix)
            }
            None => (rows.of_namespace)(row_prefix, query.namespace),
        };
        Self { rows, left }
    }

    fn pass(&mut self, row_prefix: u64, actor: &ActorKey) {
        let behind = (self.rows.of_actor)(row_prefix, actor).end;
        if behind > self.left.start {
            self.left.start = behind;
        }
    }

    /// The first remaining actor whose id begins with `id_prefix`; the rows before it are skipped.
    fn first(
        &mut self,
        view: &dyn StateView,
        row_prefix: u64,
        id_prefix: &str,
    ) -> Result<Option<ActorKey>, Error> {
        while !self.left.is_empty() {
            let Some((key, _)) = view
                .scan(self.rows.table, self.left.clone(), 1)?
                .into_iter()
                .next()
            else {
                break;
            };
            let actor = (self.rows.actor_of)(&key)?;
            let is_listed = !actor.is_of_service();
            if is_listed && actor.actor_id.starts_with(id_prefix) {
                return Ok(Some(actor));
            }
            let ids = |prefix: &str| {
                (self.rows.of_type)(row_prefix, &actor.namespace, &actor.actor_type, prefix)
            };
            let wanted = ids(id_prefix).start;
            self.left.start = if is_listed && key < wanted {
                wanted
            } else {
                ids("").end
            };
        }
        Ok(None)
    }
}
