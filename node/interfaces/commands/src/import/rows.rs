//! Turns the rows of a store into import requests. All rows of one actor are in one request, unless
//! they are too many for one command.

use std::collections::VecDeque;
use std::iter::Peekable;

use callboard_actors::protocol::scan::ReminderRow;
use callboard_machine::partition::ActorOp;
use callboard_raft::{PartitionReader, StateRow};
use callboard_storage::Error;
use callboard_types::{ActorKey, Timestamp};

use crate::loader::{BatchCapacity, REMINDER_OVERHEAD_BYTES, remaining_reminder};
use crate::restore::belongs_to_topics;

/// The number of rows read at a time.
const PAGE_SIZE: usize = 64;

/// The content of one request.
#[derive(Debug, PartialEq)]
pub struct ImportBatch {
    pub actor: ActorKey,
    /// Whether this is the actor's first batch.
    pub is_first: bool,
    pub ops: Vec<ActorOp>,
}

/// Returns the partition's rows in ordered batches, except pub/sub rows and those expired by `now`.
pub fn batches(
    reader: PartitionReader,
    now: Timestamp,
) -> impl Iterator<Item = Result<ImportBatch, Error>> {
    let state_reader = reader.clone();
    let state = paged(move |last: Option<&StateRow>| {
        let last = last.map(|row| (row.actor.clone(), row.key.clone()));
        state_reader.scan_state(None, last.as_ref(), PAGE_SIZE, now)
    });
    // Pub/sub rows are left out: each cluster numbers the events in a topic's shard by itself, so
    // the positions of two clusters cannot be mixed.
    let state = state.filter(|row| {
        !row.as_ref()
            .is_ok_and(|row| belongs_to_topics(&row.actor.namespace))
    });

    let reminders = paged(move |last: Option<&ReminderRow>| {
        let last = last.map(|(actor, name, _)| (actor.clone(), name.clone()));
        reader.scan_reminders(None, last.as_ref(), PAGE_SIZE)
    });

    ImportBatches {
        state: state.peekable(),
        reminders: reminders.peekable(),
        last_actor: None,
    }
}

/// Iterates over rows that are read in pages, and stops after an error.
///
/// `read` returns the page that follows the given row.
fn paged<R, E>(
    mut read: impl FnMut(Option<&R>) -> Result<Vec<R>, E>,
) -> impl Iterator<Item = Result<R, E>> {
    let mut rows = VecDeque::new();
    let mut is_exhausted = false;
    std::iter::from_fn(move || {
        // The last row is kept until the next page is read, because `read` needs it.
        while rows.len() <= 1 && !is_exhausted {
            match read(rows.back()) {
                Ok(page) => {
                    is_exhausted = page.is_empty();
                    rows.extend(page);
                }
                Err(error) => {
                    is_exhausted = true;
                    rows.clear();
                    return Some(Err(error));
                }
            }
        }
        rows.pop_front().map(Ok)
    })
}

/// Merges the rows of state and reminders. Both are sorted by actor.
struct ImportBatches<S: Iterator, R: Iterator> {
    state: Peekable<S>,
    reminders: Peekable<R>,
    last_actor: Option<ActorKey>,
}

impl<S, R, E> Iterator for ImportBatches<S, R>
where
    S: Iterator<Item = Result<StateRow, E>>,
    R: Iterator<Item = Result<ReminderRow, E>>,
{
    type Item = Result<ImportBatch, E>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(Err(error)) = self.state.next_if(Result::is_err) {
            return Some(Err(error));
        }
        if let Some(Err(error)) = self.reminders.next_if(Result::is_err) {
            return Some(Err(error));
        }

        let state_actor = self
            .state
            .peek()
            .and_then(|row| Some(&row.as_ref().ok()?.actor));
        let reminder_actor = self
            .reminders
            .peek()
            .and_then(|row| row.as_ref().ok())
            .map(|(actor, _, _)| actor);
        let actor = state_actor.into_iter().chain(reminder_actor).min()?.clone();

        let mut capacity = BatchCapacity::for_actor(&actor);
        let mut ops = Vec::new();
        let is_first = self.last_actor.as_ref() != Some(&actor);
        // A workflow instance is replaced or kept as a whole.
        if is_first && actor.is_workflow_instance() && capacity.try_reserve(0) {
            ops.push(ActorOp::DeleteActor);
        }

        // The key counts twice, because the condition of the write contains it, too.
        let try_reserve_row = |capacity: &mut BatchCapacity, row: &StateRow| {
            row.actor == actor && capacity.try_reserve(2 * row.key.len() + row.value.value.len())
        };
        while let Some(Ok(row)) = self.state.next_if(|row| {
            row.as_ref()
                .is_ok_and(|row| try_reserve_row(&mut capacity, row))
        }) {
            ops.push(ActorOp::Upsert {
                key: row.key,
                value: row.value.value,
                expires_at: row.value.expires_at,
            });
        }

        let try_reserve_row =
            |capacity: &mut BatchCapacity, (row_actor, name, reminder): &ReminderRow| {
                let data_len = reminder.spec.data.as_ref().map_or(0, |data| data.len());
                *row_actor == actor
                    && capacity.try_reserve(name.len() + data_len + REMINDER_OVERHEAD_BYTES)
            };
        while let Some(Ok((_, name, reminder))) = self.reminders.next_if(|row| {
            row.as_ref()
                .is_ok_and(|row| try_reserve_row(&mut capacity, row))
        }) {
            ops.push(remaining_reminder(&actor, name, reminder));
        }

        self.last_actor = Some(actor.clone());
        Some(Ok(ImportBatch {
            actor,
            is_first,
            ops,
        }))
    }
}

#[cfg(test)]
mod tests;
