//! The machine against a simple model, over random logs.
//!
//! The model is written from the rules, not from the code: it executes one operation after the
//! other on plain maps, and restores a copy when one is rejected. The machine calculates the net
//! change first.

use std::collections::HashMap;

use bytes::Bytes;
use callboard_types::{Activation, ActorKey, Epoch, NodeId, ReplicaId, Timestamp, WriteNumber};
use proptest::prelude::*;

use super::samples::spec;
use super::{
    ActorCommand, ActorOp, ApplyOutcome, ClaimCommand, CommandRejection, MemoryTables,
    PartitionCommand, PartitionEffect, PartitionResponse, PartitionRows, StoredReminder, apply,
};

const ACTORS: [&str; 2] = ["hobbit", "gollum"];
const MAX_OFFSET: u64 = 10;

/// A command whose epoch, reminder versions and occurrences are relative to the state that it will
/// meet.
#[derive(Debug, Clone)]
enum ModelStep {
    Claim {
        now: i64,
    },
    Noop {
        epoch: i64,
    },
    Actor {
        epoch: i64,
        actor: usize,
        write: Option<(u64, u64)>,
        now: i64,
        ops: Vec<StepOp>,
    },
}

#[derive(Debug, Clone)]
enum StepOp {
    Upsert {
        key: u8,
        value: u8,
        expires_at: Option<i64>,
    },
    Delete {
        key: u8,
    },
    /// The revision is relative to that of the stored value, if there is one.
    Expect {
        key: u8,
        revision: Option<i64>,
    },
    PutReminder {
        name: u8,
        due: i64,
        overwrite: bool,
    },
    DeleteReminder {
        name: u8,
    },
    Outcome {
        name: u8,
        reminder_version: i64,
        occurrence: i64,
        next: Option<i64>,
        dropped: bool,
    },
    DeleteActor,
}

fn step_op() -> impl Strategy<Value = StepOp> {
    // Mostly the pending occurrence, sometimes the one before or after it.
    let offset = || prop_oneof![4 => Just(0i64), 1 => -1..=1i64];
    prop_oneof![
        4 => (0..3u8, any::<u8>(), proptest::option::of(0..100i64))
            .prop_map(|(key, value, expires_at)| StepOp::Upsert { key, value, expires_at }),
        2 => (0..3u8).prop_map(|key| StepOp::Delete { key }),
        2 => (0..3u8, proptest::option::of(offset())).prop_map(|(key, revision)| StepOp::Expect { key, revision }),
        4 => (0..2u8, 0..100i64, any::<bool>())
            .prop_map(|(name, due, overwrite)| StepOp::PutReminder { name, due, overwrite }),
        1 => (0..2u8).prop_map(|name| StepOp::DeleteReminder { name }),
        4 => (0..2u8, offset(), offset(), proptest::option::of(0..100i64), any::<bool>()).prop_map(
            |(name, reminder_version, occurrence, next, dropped)| StepOp::Outcome { name, reminder_version, occurrence, next, dropped }
        ),
        1 => Just(StepOp::DeleteActor),
    ]
}

fn step() -> impl Strategy<Value = ModelStep> {
    let epoch = || prop_oneof![8 => Just(0i64), 1 => -2..=2i64];
    let write = proptest::option::of((1..3u64, 1..5u64));
    prop_oneof![
        1 => (0..100i64).prop_map(|now| ModelStep::Claim { now }),
        1 => epoch().prop_map(|epoch| ModelStep::Noop { epoch }),
        12 => (epoch(), 0..ACTORS.len(), write, 0..100i64, proptest::collection::vec(step_op(), 0..5))
            .prop_map(|(epoch, actor, write, now, ops)| ModelStep::Actor { epoch, actor, write, now, ops }),
    ]
}

fn log() -> impl Strategy<Value = Vec<ModelStep>> {
    proptest::collection::vec(step(), 1..40)
}

#[derive(Debug, Clone, PartialEq, Default)]
struct Model {
    epoch: u64,
    clock: i64,
    revision_offset: u64,
    /// (value, expiry, revision)
    state: HashMap<(ActorKey, String), (Bytes, Option<Timestamp>, u64)>,
    reminders: HashMap<(ActorKey, String), StoredReminder>,
    /// (epoch, activation, number, response)
    answered: HashMap<ActorKey, (u64, u64, u64, PartitionResponse)>,
    /// (name, version, occurrence, due, dropped at), oldest first.
    dropped: Vec<(String, u64, u64, i64, i64)>,
}

impl Model {
    fn apply(&mut self, index: u64, command: &PartitionCommand) -> PartitionResponse {
        match command {
            PartitionCommand::Claim(claim) => {
                self.epoch += 1;
                let skipping = self.revision_offset + claim.now.0.abs_diff(self.clock);
                self.revision_offset =
                    skipping.max(claim.now.0.unsigned_abs().saturating_sub(index));
                let too_far = self.clock > claim.now.0 + claim.max_clock_offset_micros as i64;
                self.clock = if too_far {
                    claim.now.0
                } else {
                    self.clock.max(claim.now.0)
                };
                PartitionResponse::Claimed {
                    epoch: Epoch(self.epoch),
                }
            }
            PartitionCommand::Batch(_) => {
                unreachable!("no step is a batch: batch_test.rs compares it with commands")
            }
            PartitionCommand::Split(_) => {
                unreachable!("no step is a split: its child needs a store")
            }
            PartitionCommand::Noop { epoch } if self.owns(*epoch) => PartitionResponse::Done,
            PartitionCommand::Actor(command) if self.owns(command.epoch) => {
                self.apply_actor(index, command)
            }
            PartitionCommand::Noop { .. } | PartitionCommand::Actor(_) => {
                PartitionResponse::Fenced {
                    current: Epoch(self.epoch),
                }
            }
        }
    }

    fn owns(&self, epoch: Epoch) -> bool {
        epoch.0 == self.epoch && self.epoch > 0
    }

    fn apply_actor(&mut self, index: u64, command: &ActorCommand) -> PartitionResponse {
        if let (Some((activation, number)), Some(last)) =
            (command.write, self.answered.get(&command.actor))
        {
            let same_activation = last.0 == command.epoch.0 && last.1 == activation.0;
            if same_activation && number.0 == last.2 {
                return last.3.clone();
            }
            if same_activation && number.0 < last.2 {
                return PartitionResponse::Rejected(CommandRejection::StaleWrite {
                    given: number.0,
                    last: last.2,
                });
            }
        }
        let before = self.clone();
        let mut response = PartitionResponse::Done;
        for op in &command.ops {
            if let Err(rejection) = self.execute(index, command, op) {
                *self = before.clone();
                response = PartitionResponse::Rejected(rejection);
                break;
            }
        }
        if response == PartitionResponse::Done {
            self.clock = self.clock.max(command.now.0);
        }
        if let Some((activation, number)) = command.write {
            let answer = (command.epoch.0, activation.0, number.0, response.clone());
            self.answered.insert(command.actor.clone(), answer);
        }
        response
    }

    fn execute(
        &mut self,
        index: u64,
        command: &ActorCommand,
        op: &ActorOp,
    ) -> Result<(), CommandRejection> {
        let of = |name: &String| (command.actor.clone(), name.clone());
        match op {
            ActorOp::Upsert {
                key,
                value,
                expires_at,
            } => {
                self.state.insert(
                    of(key),
                    (value.clone(), *expires_at, index + self.revision_offset),
                );
            }
            ActorOp::Delete { key } => {
                self.state.remove(&of(key));
            }
            ActorOp::Expect { key, revision } => {
                let clock = self.clock.max(command.now.0);
                let lives =
                    |row: &&(Bytes, Option<Timestamp>, u64)| row.1.is_none_or(|end| clock < end.0);
                let found = self.state.get(&of(key)).filter(lives).map(|row| row.2);
                if found != *revision {
                    return Err(CommandRejection::Unexpected {
                        key: key.clone(),
                        revision: found,
                    });
                }
            }
            ActorOp::PutReminder {
                name,
                spec,
                due,
                overwrite,
            } => {
                if !overwrite && self.reminders.contains_key(&of(name)) {
                    return Err(CommandRejection::ReminderExists { name: name.clone() });
                }
                let reminder = StoredReminder {
                    spec: spec.clone(),
                    reminder_version: index,
                    occurrence: 1,
                    due: *due,
                    registered: command.now,
                    dropped: 0,
                    skipped: 0,
                };
                self.reminders.insert(of(name), reminder);
            }
            ActorOp::DeleteReminder { name } => {
                self.reminders.remove(&of(name));
            }
            ActorOp::ReminderFired {
                name,
                reminder_version,
                occurrence,
                next,
                skipped: _,
            } => {
                self.outcome(&of(name), (*reminder_version, *occurrence), *next);
            }
            ActorOp::ReminderDropped {
                name,
                reminder_version,
                occurrence,
                next,
                skipped: _,
                reason: _,
            } => {
                let Some(due) = self.outcome(&of(name), (*reminder_version, *occurrence), *next)
                else {
                    return Ok(());
                };
                if let Some(reminder) = self.reminders.get_mut(&of(name)) {
                    reminder.dropped += 1;
                }
                self.dropped.push((
                    name.clone(),
                    *reminder_version,
                    *occurrence,
                    due,
                    command.now.0,
                ));
            }
            ActorOp::Key(_) => unreachable!("keys have tests of their own"),
            ActorOp::ReminderDiscarded { .. } | ActorOp::Intent { .. } => {
                unreachable!("it changes no reminder")
            }
            ActorOp::Topic { .. } => unreachable!("topics have a model of their own"),
            ActorOp::DeleteActor => {
                self.state.retain(|(actor, _), _| *actor != command.actor);
                self.reminders
                    .retain(|(actor, _), _| *actor != command.actor);
                self.answered.remove(&command.actor);
            }
        }
        Ok(())
    }

    /// When the occurrence was due, if it was the pending one.
    fn outcome(
        &mut self,
        key: &(ActorKey, String),
        of: (u64, u64),
        next: Option<Timestamp>,
    ) -> Option<i64> {
        let reminder = self.reminders.get_mut(key)?;
        if (reminder.reminder_version, reminder.occurrence) != of {
            return None;
        }
        let due = reminder.due.0;
        match next {
            Some(next) => {
                reminder.due = next;
                reminder.occurrence += 1;
            }
            None => {
                self.reminders.remove(key);
            }
        }
        Some(due)
    }

    /// The rows of `tables` in the model's form.
    fn read(tables: &MemoryTables) -> Self {
        let own = |actor: &ActorKey, name: &str| (actor.clone(), name.to_owned());
        let Ok(ownership) = tables.ownership();
        let Ok(clock) = tables.clock();
        Self {
            epoch: ownership.map_or(0, |ownership| ownership.epoch.0),
            clock: clock.0,
            revision_offset: tables.revision_offset(),
            state: tables
                .state_rows()
                .map(|(a, key, row)| {
                    (
                        own(a, key),
                        (row.value.clone(), row.expires_at, row.revision),
                    )
                })
                .collect(),
            reminders: tables
                .reminder_rows()
                .map(|(a, name, row)| (own(a, name), row.clone()))
                .collect(),
            answered: tables
                .last_write_rows()
                .map(|(a, row)| {
                    (
                        a.clone(),
                        (
                            row.epoch.0,
                            row.activation.0,
                            row.number.0,
                            row.response.clone(),
                        ),
                    )
                })
                .collect(),
            dropped: tables
                .dropped_rows()
                .map(|row| {
                    (
                        row.name.clone(),
                        row.reminder_version,
                        row.occurrence,
                        row.due.0,
                        row.dropped_at.0,
                    )
                })
                .collect(),
        }
    }

    /// The command for `step` in this state.
    fn resolve(&self, step: &ModelStep) -> PartitionCommand {
        let near = |base: u64, offset: i64| base.saturating_add_signed(offset);
        match step {
            ModelStep::Claim { now } => PartitionCommand::Claim(ClaimCommand {
                node: NodeId(1),
                replica: ReplicaId(1),
                nonce: self.epoch,
                now: Timestamp(*now),
                max_clock_offset_micros: MAX_OFFSET,
            }),
            ModelStep::Noop { epoch } => PartitionCommand::Noop {
                epoch: Epoch(near(self.epoch, *epoch)),
            },
            ModelStep::Actor {
                epoch,
                actor,
                write,
                now,
                ops,
            } => {
                let actor = ActorKey::new("default", "cat", ACTORS[*actor]);
                let ops = ops.iter().map(|op| self.resolve_op(&actor, op)).collect();
                let write =
                    write.map(|(activation, number)| (Activation(activation), WriteNumber(number)));
                let epoch = Epoch(near(self.epoch, *epoch));
                PartitionCommand::Actor(ActorCommand {
                    epoch,
                    actor,
                    write,
                    now: Timestamp(*now),
                    ops,
                })
            }
        }
    }

    fn resolve_op(&self, actor: &ActorKey, op: &StepOp) -> ActorOp {
        match *op {
            StepOp::Upsert {
                key,
                value,
                expires_at,
            } => ActorOp::Upsert {
                key: format!("k{key}"),
                value: Bytes::from(vec![value]),
                expires_at: expires_at.map(Timestamp),
            },
            StepOp::Delete { key } => ActorOp::Delete {
                key: format!("k{key}"),
            },
            StepOp::Expect { key, revision } => {
                let key = format!("k{key}");
                let stored = self
                    .state
                    .get(&(actor.clone(), key.clone()))
                    .map_or(1, |row| row.2);
                ActorOp::Expect {
                    key,
                    revision: revision.map(|offset| stored.saturating_add_signed(offset)),
                }
            }
            StepOp::PutReminder {
                name,
                due,
                overwrite,
            } => ActorOp::PutReminder {
                name: format!("r{name}"),
                spec: spec("1s"),
                due: Timestamp(due),
                overwrite,
            },
            StepOp::DeleteReminder { name } => ActorOp::DeleteReminder {
                name: format!("r{name}"),
            },
            StepOp::Outcome {
                name,
                reminder_version,
                occurrence,
                next,
                dropped,
            } => {
                let name = format!("r{name}");
                let pending = self.reminders.get(&(actor.clone(), name.clone()));
                let (of_generation, of_occurrence) =
                    pending.map_or((1, 1), |row| (row.reminder_version, row.occurrence));
                let reminder_version = of_generation.saturating_add_signed(reminder_version);
                let occurrence = of_occurrence.saturating_add_signed(occurrence);
                let next = next.map(Timestamp);
                if dropped {
                    let reason = "why".to_owned();
                    ActorOp::ReminderDropped {
                        name,
                        reminder_version,
                        occurrence,
                        next,
                        skipped: 0,
                        reason,
                    }
                } else {
                    ActorOp::ReminderFired {
                        name,
                        reminder_version,
                        occurrence,
                        next,
                        skipped: 0,
                    }
                }
            }
            StepOp::DeleteActor => ActorOp::DeleteActor,
        }
    }
}

/// A machine and the log it has applied; the first entry is a claim.
#[derive(Debug, Clone, Default)]
struct Run {
    tables: MemoryTables,
    log: Vec<PartitionCommand>,
    outcomes: Vec<ApplyOutcome>,
}

impl Run {
    fn of(steps: &[ModelStep]) -> Self {
        let mut run = Self::default();
        run.step(&ModelStep::Claim { now: 0 });
        steps.iter().for_each(|step| run.step(step));
        run
    }

    fn step(&mut self, step: &ModelStep) {
        let command = Model::read(&self.tables).resolve(step);
        self.apply(command);
    }

    fn apply(&mut self, command: PartitionCommand) {
        let Ok(outcome) = apply(&mut self.tables, self.log.len() as u64 + 1, &command);
        self.log.push(command);
        self.outcomes.push(outcome);
    }

    fn epoch(&self) -> u64 {
        Model::read(&self.tables).epoch
    }

    fn last(&self) -> &ApplyOutcome {
        &self.outcomes[self.outcomes.len() - 1]
    }
}

proptest! {
    #[test]
    fn the_machine_answers_and_stores_the_same_as_the_model(steps in log()) {
        let mut model = Model::default();
        let mut run = Run::default();
        // Once before the first claim, then mostly under a claim.
        for step in [ModelStep::Noop { epoch: 0 }, ModelStep::Claim { now: 0 }].iter().chain(&steps) {
            run.step(step);
            let response = model.apply(run.log.len() as u64, &run.log[run.log.len() - 1]);
            prop_assert_eq!(&run.last().response, &response);
            prop_assert_eq!(&Model::read(&run.tables), &model);
        }
    }

    #[test]
    fn two_replicas_compute_the_same(steps in log()) {
        let first = Run::of(&steps);
        let mut second = Run::default();
        first.log.iter().for_each(|command| second.apply(command.clone()));
        prop_assert_eq!(first.tables, second.tables);
        prop_assert_eq!(first.outcomes, second.outcomes);
    }

    #[test]
    fn effects_applied_in_order_give_the_reminder_table_and_the_due_index(steps in log()) {
        let run = Run::of(&steps);
        let mut played = HashMap::new();
        for effect in run.outcomes.iter().flat_map(|outcome| &outcome.effects) {
            match effect {
                PartitionEffect::ReminderSet { actor, name, reminder } => {
                    let known = played.insert((actor.clone(), name.clone()), reminder.clone());
                    prop_assert_ne!(known.as_ref(), Some(reminder));
                }
                PartitionEffect::ReminderGone { actor, name, reminder_version } => {
                    let known = played.remove(&(actor.clone(), name.clone()));
                    prop_assert_eq!(known.map(|reminder| reminder.reminder_version), Some(*reminder_version));
                }
                PartitionEffect::Claimed { .. }
                | PartitionEffect::ClockLowered { .. }
                | PartitionEffect::ShardChanged { .. } => {}
            }
        }
        prop_assert_eq!(&played, &Model::read(&run.tables).reminders);
        let mut due: Vec<_> = played.iter().map(|((a, name), row)| (row.due, a, name.as_str())).collect();
        due.sort();
        prop_assert_eq!(due, run.tables.due_rows().collect::<Vec<_>>());
    }

    #[test]
    fn a_fenced_command_changes_nothing(steps in log(), late in step(), epoch in 0..50u64) {
        let mut run = Run::of(&steps);
        let command = match Model::read(&run.tables).resolve(&late) {
            PartitionCommand::Actor(command) => PartitionCommand::Actor(ActorCommand { epoch: Epoch(epoch), ..command }),
            PartitionCommand::Noop { .. } | PartitionCommand::Claim(_) | PartitionCommand::Batch(_) | PartitionCommand::Split(_) => {
                PartitionCommand::Noop { epoch: Epoch(epoch) }
            }
        };
        prop_assume!(epoch != run.epoch());
        let before = run.tables.clone();
        run.apply(command);
        let fenced = PartitionResponse::Fenced { current: Epoch(run.epoch()) };
        prop_assert_eq!(run.last(), &ApplyOutcome { response: fenced, effects: vec![] });
        prop_assert_eq!(run.tables, before);
    }

    #[test]
    fn a_rejected_command_changes_nothing_but_the_record_of_its_write(steps in log(), index in any::<prop::sample::Index>()) {
        let whole = Run::of(&steps);
        let mut before = Run::default();
        for command in &whole.log[..index.index(whole.log.len())] {
            before.apply(command.clone());
        }
        // A command that fails at its last operation, whatever the earlier ones do.
        let ops = vec![
            ActorOp::Upsert { key: "k0".into(), value: Bytes::from("x"), expires_at: None },
            ActorOp::DeleteActor,
            ActorOp::PutReminder { name: "r0".into(), spec: spec("1s"), due: Timestamp(1), overwrite: false },
            ActorOp::PutReminder { name: "r0".into(), spec: spec("1s"), due: Timestamp(1), overwrite: false },
        ];
        let actor = ActorKey::new("default", "cat", ACTORS[0]);
        let write = Some((Activation(9), WriteNumber(1)));
        before.step(&ModelStep::Claim { now: 0 });
        let epoch = Epoch(before.epoch());
        let mut after = before.clone();
        after.apply(PartitionCommand::Actor(ActorCommand { epoch, actor, write, now: Timestamp(1_000), ops }));
        let rejected = PartitionResponse::Rejected(CommandRejection::ReminderExists { name: "r0".to_owned() });
        prop_assert_eq!(&after.last().response, &rejected);
        let (mut was, mut is) = (Model::read(&before.tables), Model::read(&after.tables));
        was.answered.clear();
        is.answered.clear();
        prop_assert_eq!(was, is);
    }

    #[test]
    fn a_repeated_write_answers_the_first_outcome_and_changes_nothing(steps in log(), between in log(), again in step()) {
        let mut run = Run::of(&steps);
        let command = match Model::read(&run.tables).resolve(&again) {
            PartitionCommand::Actor(command) => command,
            PartitionCommand::Noop { .. } | PartitionCommand::Claim(_) | PartitionCommand::Batch(_) | PartitionCommand::Split(_) => return Ok(()),
        };
        // An activation of its own, so that no earlier write counts.
        let (epoch, write) = (Epoch(run.epoch()), Some((Activation(9), WriteNumber(7))));
        let command = ActorCommand { epoch, write, ..command };
        run.apply(PartitionCommand::Actor(command.clone()));
        let first = run.last().response.clone();
        // Everything may happen meanwhile except a claim, another write of the actor, or its
        // deletion.
        for step in between {
            let meanwhile = Model::read(&run.tables).resolve(&step);
            let harmless = match &meanwhile {
                PartitionCommand::Claim(_) | PartitionCommand::Batch(_) | PartitionCommand::Split(_) => false,
                PartitionCommand::Noop { .. } => true,
                PartitionCommand::Actor(other) => {
                    other.actor != command.actor || (other.write.is_none() && !other.ops.contains(&ActorOp::DeleteActor))
                }
            };
            if harmless {
                run.apply(meanwhile);
            }
        }
        let before = run.tables.clone();
        run.apply(PartitionCommand::Actor(command));
        prop_assert_eq!(run.last(), &ApplyOutcome { response: first, effects: vec![] });
        prop_assert_eq!(run.tables, before);
    }
}
