//! Stages the changes of one command to an actor's rows before anything is written.
//!
//! A [`CommandDraft`] stages the operations in order. Each one sees the table with the changes of
//! the earlier ones, so "delete the reminder, then create it without overwrite" is accepted. The
//! first rejected operation or unmet condition rejects the command; nothing has been written by
//! then, so nothing has to be undone. The result is [`CommandWrites`]: one write per changed row,
//! that of the last operation on it.
//!
//! # Invariants
//!
//! - Effects report the net change. A reminder that several operations change has one effect, at
//!   the position of the last operation. If the reminder is then as before, it has none. Applying
//!   the effects of the log in order to an empty map gives the reminder table.
//! - Two creations of one name in one command would have the same version (the log index). Only the
//!   last one remains, so two reminders of one name never have the same version.
//!
//! Deliberately absent: checks of sizes (the API makes them by [`crate::limits`]; here a large
//! command is only slow), and schedules (the owner's command says when the next occurrence is due).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use callboard_types::{ActorKey, Timestamp};

use super::command::{ActorCommand, ActorOp, CommandRejection, PartitionEffect};
use super::key_draft::KeyDraft;
use super::row::{DroppedFiring, IntentId, ReminderSpec, StateValue, StoredReminder, is_visible};
use super::table::PartitionRows;
use super::topic_draft::{TopicDraft, restored_shard};
use crate::limits;

/// The changes of the command's operations so far, and the tables that they will change.
pub(super) struct CommandDraft<'a, T> {
    tables: &'a T,
    index: u64,
    command: &'a ActorCommand,
    changes: CommandWrites,
}

/// All writes of an accepted command.
#[derive(Default)]
pub(super) struct CommandWrites {
    /// Whether the actor was deleted. If so, its state and last write are deleted first, then
    /// `state` is written.
    deletes_actor: bool,
    /// The changed state values by key. `None` marks a deletion.
    state: BTreeMap<String, Option<StateValue>>,
    reminders: BTreeMap<String, ReminderChange>,
    /// The dropped firings, each with the position of the operation that dropped it.
    dropped: Vec<(u32, DroppedFiring)>,
    intents: Vec<(IntentId, Option<Bytes>)>,
    topics: TopicDraft,
    keys: KeyDraft,
}

/// The net change that a command makes to one reminder.
struct ReminderChange {
    /// The reminder in the table.
    before: Option<StoredReminder>,
    after: Option<StoredReminder>,
    /// Position of the last operation that touched it.
    position: u32,
}

/// The occurrence whose result an operation reports, and when the next one is due.
struct ReportedOccurrence<'a> {
    name: &'a str,
    reminder_version: u64,
    number: u64,
    next: Option<Timestamp>,
    skipped: u64,
}

impl<'a, T: PartitionRows> CommandDraft<'a, T> {
    /// Stages all operations of the command. Returns their writes, or the first rejection.
    pub(super) fn prepare(
        tables: &'a T,
        index: u64,
        command: &'a ActorCommand,
    ) -> Result<Result<CommandWrites, CommandRejection>, T::Error> {
        let topics = TopicDraft::new(index.saturating_add(tables.revision_offset()));
        let changes = CommandWrites {
            topics,
            ..CommandWrites::default()
        };
        let mut draft = CommandDraft {
            tables,
            index,
            command,
            changes,
        };

        for (position, op) in command.ops.iter().enumerate() {
            let position = u32::try_from(position).unwrap_or(u32::MAX);
            if let Err(rejection) = draft.stage(position, op)? {
                return Ok(Err(rejection));
            }
        }

        Ok(Ok(draft.changes))
    }

    /// Stages the operation at `position`. The outer error is a storage failure, the inner one a
    /// rejection.
    fn stage(
        &mut self,
        position: u32,
        op: &ActorOp,
    ) -> Result<Result<(), CommandRejection>, T::Error> {
        match op {
            ActorOp::Upsert {
                key,
                value,
                expires_at,
            } => self.upsert(key, value, *expires_at),
            ActorOp::Delete { key } => {
                self.changes.state.insert(key.clone(), None);
            }
            ActorOp::Expect {
                key,
                revision: expected,
            } => {
                let revision = self.visible_revision(key)?;
                if revision != *expected {
                    return Ok(Err(CommandRejection::Unexpected {
                        key: key.clone(),
                        revision,
                    }));
                }
            }
            ActorOp::PutReminder {
                name,
                spec,
                due,
                overwrite,
            } => {
                return self.put_reminder(position, name, spec, *due, *overwrite);
            }
            ActorOp::DeleteReminder { name } => self.stage_reminder(position, name)?.after = None,
            ActorOp::ReminderFired {
                name,
                reminder_version,
                occurrence,
                next,
                skipped,
            } => {
                let reported = ReportedOccurrence {
                    name,
                    reminder_version: *reminder_version,
                    number: *occurrence,
                    next: *next,
                    skipped: *skipped,
                };
                self.record_fired(position, &reported)?;
            }
            ActorOp::ReminderDropped {
                name,
                reminder_version,
                occurrence,
                next,
                skipped,
                reason,
            } => {
                let reported = ReportedOccurrence {
                    name,
                    reminder_version: *reminder_version,
                    number: *occurrence,
                    next: *next,
                    skipped: *skipped,
                };
                self.record_dropped(position, &reported, reason)?;
            }
            ActorOp::ReminderDiscarded { name, due, data } => {
                self.record_discarded(position, name, *due, data.clone());
            }
            ActorOp::Intent { id, record } => self.changes.intents.push((*id, record.clone())),
            ActorOp::Key(op) => {
                let verdict = self.changes.keys.stage(
                    self.tables,
                    &self.command.actor,
                    self.command.now,
                    op,
                )?;
                return Ok(verdict.map_err(CommandRejection::Key));
            }
            ActorOp::DeleteActor => self.delete_actor(position)?,
            ActorOp::Topic { shard, op } => {
                let verdict = self
                    .changes
                    .topics
                    .stage(self.tables, self.command, shard, op)?;
                return Ok(verdict.map_err(CommandRejection::Topic));
            }
        }

        Ok(Ok(()))
    }

    fn upsert(&mut self, key: &str, value: &Bytes, expires_at: Option<Timestamp>) {
        let revision = self.index.saturating_add(self.tables.revision_offset());
        let value = StateValue {
            value: value.clone(),
            expires_at,
            revision,
        };
        self.changes.state.insert(key.to_owned(), Some(value));
    }

    /// Records a discarded registration as a dropped first firing.
    fn record_discarded(&mut self, position: u32, name: &str, due: Timestamp, data: Option<Bytes>) {
        let firing = DroppedFiring {
            actor: self.command.actor.clone(),
            name: name.to_owned(),
            reminder_version: self.index,
            occurrence: 1,
            due,
            dropped_at: self.command.now,
            reason: "it was registered during a turn that has failed, or whose outcome \
                             is not known"
                .to_owned(),
            data,
        };
        self.changes.dropped.push((position, firing));
    }

    /// Returns the revision of the key's visible value. The clock is never below the stored one, so
    /// that an expired value stays expired.
    fn visible_revision(&self, key: &str) -> Result<Option<u64>, T::Error> {
        let value = match self.changes.state.get(key) {
            Some(changed) => changed.clone(),
            None if self.changes.deletes_actor => None,
            None => self.tables.state(&self.command.actor, key)?,
        };

        let clock = self.command.now.max(self.tables.clock()?);
        Ok(value
            .filter(|value| is_visible(value, clock))
            .map(|value| value.revision))
    }

    fn put_reminder(
        &mut self,
        position: u32,
        name: &str,
        spec: &ReminderSpec,
        due: Timestamp,
        overwrite: bool,
    ) -> Result<Result<(), CommandRejection>, T::Error> {
        let reminder_version = self.index;
        let registered = self.command.now;

        let change = self.stage_reminder(position, name)?;
        if change.after.is_some() && !overwrite {
            return Ok(Err(CommandRejection::ReminderExists {
                name: name.to_owned(),
            }));
        }

        let spec = spec.clone();
        change.after = Some(StoredReminder {
            spec,
            reminder_version,
            occurrence: 1,
            due,
            registered,
            dropped: 0,
            skipped: 0,
        });
        Ok(Ok(()))
    }

    /// Advances the reminder past the reported occurrence, if that one is still pending.
    fn record_fired(
        &mut self,
        position: u32,
        reported: &ReportedOccurrence<'_>,
    ) -> Result<(), T::Error> {
        let change = self.stage_reminder(position, reported.name)?;
        if let Some(reminder) = change
            .after
            .take_if(|reminder| reported.is_pending_in(reminder))
        {
            change.after = reported.advance(reminder);
        }
        Ok(())
    }

    /// Records the reported occurrence as dropped and advances the reminder, if the occurrence is
    /// still pending.
    fn record_dropped(
        &mut self,
        position: u32,
        reported: &ReportedOccurrence<'_>,
        reason: &str,
    ) -> Result<(), T::Error> {
        let change = self.stage_reminder(position, reported.name)?;
        let Some(mut reminder) = change
            .after
            .take_if(|reminder| reported.is_pending_in(reminder))
        else {
            return Ok(());
        };

        let due = reminder.due;
        let occurrence = reminder.number();
        let data = reminder.spec.data.clone().unwrap_or_default();
        reminder.dropped = reminder.dropped.saturating_add(1);
        change.after = reported.advance(reminder);

        let firing = DroppedFiring {
            actor: self.command.actor.clone(),
            name: reported.name.to_owned(),
            reminder_version: reported.reminder_version,
            occurrence,
            due,
            dropped_at: self.command.now,
            reason: limits::truncate(reason, limits::MAX_DROP_REASON_BYTES).to_owned(),
            data: (data.len() <= limits::MAX_DROP_DATA_BYTES).then_some(data),
        };
        self.changes.dropped.push((position, firing));
        Ok(())
    }

    /// Stages the deletion of the actor's state and reminders. Records of dropped firings stay:
    /// they belong to the partition and not to the actor.
    fn delete_actor(&mut self, position: u32) -> Result<(), T::Error> {
        self.changes.deletes_actor = true;
        self.changes.state.clear();

        for (name, reminder) in self.tables.reminders(&self.command.actor)? {
            let untouched = || ReminderChange {
                before: Some(reminder.clone()),
                after: Some(reminder),
                position,
            };
            self.changes.reminders.entry(name).or_insert_with(untouched);
        }

        for change in self.changes.reminders.values_mut() {
            if change.after.take().is_some() {
                change.position = position;
            }
        }

        Ok(())
    }

    /// Returns the reminder as the earlier operations have left it, for the operation at `position`
    /// to change.
    fn stage_reminder(
        &mut self,
        position: u32,
        name: &str,
    ) -> Result<&mut ReminderChange, T::Error> {
        let change = match self.changes.reminders.entry(name.to_owned()) {
            Entry::Occupied(change) => change.into_mut(),
            Entry::Vacant(slot) => {
                let before = self.tables.reminder(&self.command.actor, name)?;
                slot.insert(ReminderChange {
                    after: before.clone(),
                    before,
                    position,
                })
            }
        };

        change.position = position;
        Ok(change)
    }
}

impl ReportedOccurrence<'_> {
    /// Whether this is the reminder's pending occurrence. A result must not change a reminder that
    /// was registered again or has moved to a different occurrence.
    fn is_pending_in(&self, reminder: &StoredReminder) -> bool {
        (reminder.reminder_version, reminder.occurrence) == (self.reminder_version, self.number)
    }

    /// Moves the reminder to its next occurrence. Returns `None` if this was the last one.
    fn advance(&self, mut reminder: StoredReminder) -> Option<StoredReminder> {
        reminder.due = self.next?;
        reminder.occurrence = reminder.occurrence.saturating_add(1);
        // The number of a firing includes `skipped` and must never fall, so keep the higher count.
        reminder.skipped = reminder.skipped.max(self.skipped);
        Some(reminder)
    }
}

impl CommandWrites {
    /// Writes everything, and returns the effects on the actor's reminders, and then those on
    /// shards.
    pub(super) fn write<T: PartitionRows>(
        self,
        tables: &mut T,
        index: u64,
        actor: &ActorKey,
    ) -> Result<Vec<PartitionEffect>, T::Error> {
        if self.deletes_actor {
            tables.delete_all_state(actor)?;
            tables.delete_last_write(actor)?;
        }

        // A restore writes a topic's shard as plain state rows. The owner must still learn that the
        // shard has changed.
        let mut restore_effect = None;
        for (key, value) in self.state {
            restore_effect =
                restore_effect.or_else(|| restored_shard(actor, &key, &value.as_ref()?.value));
            match value {
                Some(value) => tables.put_state(actor, &key, value)?,
                None => tables.delete_state(actor, &key)?,
            }
        }

        self.keys.write(tables, index, actor)?;
        if !self.dropped.is_empty() {
            push_dropped(tables, index, self.dropped)?;
        }
        for (id, record) in self.intents {
            tables.set_intent(id, record)?;
        }

        let mut effects = write_reminders(tables, actor, self.reminders)?;
        effects.extend(restore_effect);
        self.topics.write(tables, actor, &mut effects)?;
        Ok(effects)
    }
}

/// Writes the reminders that have changed, and returns their effects in operation order.
fn write_reminders<T: PartitionRows>(
    tables: &mut T,
    actor: &ActorKey,
    changes: BTreeMap<String, ReminderChange>,
) -> Result<Vec<PartitionEffect>, T::Error> {
    let mut changed: Vec<_> = changes
        .into_iter()
        .filter(|(_, change)| change.before != change.after)
        .collect();
    // The sort is stable, so the reminders that one `DeleteActor` removed stay in name order.
    changed.sort_by_key(|(_, change)| change.position);

    let mut effects = Vec::with_capacity(changed.len());
    for (name, change) in changed {
        match (change.before, change.after) {
            (_, Some(reminder)) => {
                tables.put_reminder(actor, &name, reminder.clone())?;
                effects.push(PartitionEffect::ReminderSet {
                    actor: actor.clone(),
                    name,
                    reminder,
                });
            }
            (Some(gone), None) => {
                tables.delete_reminder(actor, &name)?;
                effects.push(PartitionEffect::ReminderGone {
                    actor: actor.clone(),
                    name,
                    reminder_version: gone.reminder_version,
                });
            }
            (None, None) => {}
        }
    }

    Ok(effects)
}

/// Stores dropped firings, keeping only the newest [`limits::MAX_DROPPED_FIRINGS`] rows of the
/// partition.
fn push_dropped<T: PartitionRows>(
    tables: &mut T,
    index: u64,
    dropped: Vec<(u32, DroppedFiring)>,
) -> Result<(), T::Error> {
    for (position, firing) in dropped {
        tables.push_dropped(index, position, firing)?;
    }

    for _ in limits::MAX_DROPPED_FIRINGS..tables.dropped_len()? {
        tables.pop_oldest_dropped()?;
    }
    Ok(())
}
