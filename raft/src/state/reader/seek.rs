//! Seeks from actor to actor, through the two tables in which an actor may have a row.
//!
//! Every step is a seek: it skips the other keys of an actor, and ids that do not match. For a
//! query by id prefix over all types, that makes a few seeks per type and table,
//! however many ids there are.

use std::ops::Range;

use bytes::Bytes;
use callboard_machine::partition::{StateValue, is_visible};
use callboard_storage::codec::state_value_expiry;
use callboard_storage::{Error, StateTable, StateView, keyspace};
use callboard_types::{ActorKey, Timestamp};

use super::{ActorQuery, ActorRow, MAX_SCAN, PartitionReader};

impl PartitionReader {
    /// Returns the actor of each of the first `limit` state rows in a range of actors, including
    /// expired rows.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a key is corrupt.
    pub fn state_row_actors(
        &self,
        actors: &Range<ActorKey>,
        limit: usize,
    ) -> Result<Vec<ActorKey>, Error> {
        self.row_actors(&STATE, actors, limit)
    }

    /// Returns the actor of each of the first `limit` reminders in a range of actors.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a key is corrupt.
    pub fn reminder_row_actors(
        &self,
        actors: &Range<ActorKey>,
        limit: usize,
    ) -> Result<Vec<ActorKey>, Error> {
        self.row_actors(&REMINDERS, actors, limit)
    }

    fn row_actors(
        &self,
        layout: &TableKeyLayout,
        actors: &Range<ActorKey>,
        limit: usize,
    ) -> Result<Vec<ActorKey>, Error> {
        if actors.is_empty() {
            return Ok(Vec::new());
        }

        let first_key = |actor| (layout.actor_range)(self.state.row_prefix(), actor).start;
        let keys = self.view()?.keys(
            layout.table,
            first_key(&actors.start)..first_key(&actors.end),
            limit.min(MAX_SCAN),
        )?;
        keys.iter().map(|key| (layout.parse_actor)(key)).collect()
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
        let state = TableWalk::new(&STATE, row_prefix, query);
        let reminders = TableWalk::new(&REMINDERS, row_prefix, query);
        let mut seek = Self {
            view,
            row_prefix,
            id_prefix: query.id_prefix,
            state,
            reminders,
        };

        if let Some(actor) = query.after {
            seek.skip_actor(actor);
        }
        seek
    }

    /// Continues after every row of `actor`.
    fn skip_actor(&mut self, actor: &ActorKey) {
        self.state.skip_actor(self.row_prefix, actor);
        self.reminders.skip_actor(self.row_prefix, actor);
    }

    /// Returns the next matching actor from either table, and moves past its rows.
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
            self.skip_actor(actor);
        }
        Ok(actor)
    }

    /// Lists up to `max_keys` visible state keys of `actor`, and counts its reminders.
    pub fn describe(
        &self,
        actor: ActorKey,
        max_keys: usize,
        clock: Timestamp,
    ) -> Result<ActorRow, Error> {
        let mut listed = VisibleKeys {
            clock,
            max: max_keys,
            examined: 0,
            keys: Vec::new(),
            has_more: false,
        };
        let mut failure = None;
        self.view.visit(
            StateTable::State,
            keyspace::actor_range(self.row_prefix, &actor),
            &mut |key, row| {
                listed.visit(key, row).unwrap_or_else(|error| {
                    failure = Some(error);
                    false
                })
            },
        )?;
        if let Some(error) = failure {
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
            more_keys: listed.has_more,
            reminders,
        })
    }
}

/// The first `max` visible keys among the first [`MAX_SCAN`] keys of an actor.
struct VisibleKeys {
    clock: Timestamp,
    max: usize,
    /// The number of keys examined.
    examined: usize,
    keys: Vec<String>,
    /// Whether there is another visible key, or one that was not examined.
    has_more: bool,
}

impl VisibleKeys {
    /// Examines the next row, and returns whether the scan should continue.
    fn visit(&mut self, key: &[u8], row: &[u8]) -> Result<bool, Error> {
        self.examined += 1;
        if self.examined > MAX_SCAN {
            self.has_more = true;
            return Ok(false);
        }

        // The value is not needed, and may be large.
        let head = StateValue {
            value: Bytes::new(),
            expires_at: state_value_expiry(row)?,
            revision: 0,
        };
        if is_visible(&head, self.clock) {
            self.has_more = self.keys.len() == self.max;
            if !self.has_more {
                let (_, _, state_key) = keyspace::parse_actor_state(key)?;
                self.keys.push(state_key);
            }
        }
        Ok(!self.has_more)
    }
}

/// The key layout of a table: how to parse its keys and build its ranges.
struct TableKeyLayout {
    table: StateTable,
    parse_actor: fn(&[u8]) -> Result<ActorKey, Error>,
    namespace_range: fn(u64, &str) -> Range<Bytes>,
    /// The rows of the actors of a type whose ids begin with the last argument.
    type_range: fn(u64, &str, &str, &str) -> Range<Bytes>,
    actor_range: fn(u64, &ActorKey) -> Range<Bytes>,
}

static STATE: TableKeyLayout = TableKeyLayout {
    table: StateTable::State,
    parse_actor: |key| keyspace::parse_actor_state(key).map(|(_, actor, _)| actor),
    namespace_range: keyspace::namespace_range,
    type_range: keyspace::type_range,
    actor_range: keyspace::actor_range,
};

static REMINDERS: TableKeyLayout = TableKeyLayout {
    table: StateTable::Reminder,
    parse_actor: |key| keyspace::parse_reminder(key).map(|(_, actor, _)| actor),
    namespace_range: keyspace::namespace_reminders_range,
    type_range: keyspace::type_reminders_range,
    actor_range: keyspace::actor_reminders_range,
};

/// The part of a table that is still to be read.
struct TableWalk {
    layout: &'static TableKeyLayout,
    remaining: Range<Bytes>,
}

impl TableWalk {
    fn new(layout: &'static TableKeyLayout, row_prefix: u64, query: &ActorQuery<'_>) -> Self {
        let remaining = match query.actor_type {
            Some(actor_type) => {
                (layout.type_range)(row_prefix, query.namespace, actor_type, query.id_prefix)
            }
            None => (layout.namespace_range)(row_prefix, query.namespace),
        };
        Self { layout, remaining }
    }

    fn skip_actor(&mut self, row_prefix: u64, actor: &ActorKey) {
        let actor_end = (self.layout.actor_range)(row_prefix, actor).end;
        if actor_end > self.remaining.start {
            self.remaining.start = actor_end;
        }
    }

    /// Returns the first remaining actor whose id begins with `id_prefix`; the rows before it are
    /// skipped.
    fn first(
        &mut self,
        view: &dyn StateView,
        row_prefix: u64,
        id_prefix: &str,
    ) -> Result<Option<ActorKey>, Error> {
        while !self.remaining.is_empty() {
            let Some((key, _)) = view
                .scan(self.layout.table, self.remaining.clone(), 1)?
                .into_iter()
                .next()
            else {
                break;
            };
            let actor = (self.layout.parse_actor)(&key)?;
            let is_listed = !actor.is_service_key();
            if is_listed && actor.actor_id.starts_with(id_prefix) {
                return Ok(Some(actor));
            }

            // Seek to the matching ids of this type if they are still ahead, or else past the type.
            let ids_with_prefix = |prefix: &str| {
                (self.layout.type_range)(row_prefix, &actor.namespace, &actor.actor_type, prefix)
            };
            let prefix_start = ids_with_prefix(id_prefix).start;
            self.remaining.start = if is_listed && key < prefix_start {
                prefix_start
            } else {
                ids_with_prefix("").end
            };
        }
        Ok(None)
    }
}
