//! Commands and partitions for the tests of this module.

use bytes::Bytes;
use callboard_types::{
    Activation, ActorKey, Epoch, FailurePolicy, NodeId, ReplicaId, Timestamp, WriteNumber,
};

use super::{
    ActorCommand, ActorOp, ApplyOutcome, ClaimCommand, MemoryTables, PartitionCommand,
    PartitionResponse, PartitionRows, ReminderSpec, StoredReminder, apply,
};

pub(super) const SECOND: i64 = 1_000_000;

/// A partition and the length of its log.
pub(super) struct SamplePartition {
    pub tables: MemoryTables,
    pub index: u64,
}

impl SamplePartition {
    /// Creates a partition that was claimed `epochs` times, with its clock at zero.
    pub(super) fn claimed(epochs: u64) -> Self {
        let mut partition = Self {
            tables: MemoryTables::default(),
            index: 0,
        };

        for nonce in 1..=epochs {
            assert_eq!(
                partition.apply(&claim(nonce, 0)).response,
                PartitionResponse::Claimed {
                    epoch: Epoch(nonce)
                }
            );
        }

        partition
    }

    pub(super) fn apply(&mut self, command: &PartitionCommand) -> ApplyOutcome {
        self.index += 1;
        let Ok(outcome) = apply(&mut self.tables, self.index, command);
        outcome
    }

    /// Applies a command that must not change any row.
    pub(super) fn apply_expecting_no_change(&mut self, command: &PartitionCommand) -> ApplyOutcome {
        let before = self.tables.clone();
        let outcome = self.apply(command);

        assert_eq!(self.tables, before, "{command:?} wrote");
        assert_eq!(outcome.effects, [], "{command:?} had an effect");
        outcome
    }

    /// Applies operations of the owner at epoch 1.
    pub(super) fn run(&mut self, ops: Vec<ActorOp>) -> ApplyOutcome {
        self.apply(&owner_command(1, ops))
    }

    pub(super) fn value(&self, key: &str) -> Option<Bytes> {
        let Ok(value) = self.tables.state(&cat(), key);
        value.map(|value| value.value)
    }

    pub(super) fn reminder(&self, name: &str) -> Option<StoredReminder> {
        let Ok(reminder) = self.tables.reminder(&cat(), name);
        reminder
    }

    pub(super) fn clock(&self) -> Timestamp {
        let Ok(clock) = self.tables.clock();
        clock
    }
}

pub(super) fn cat() -> ActorKey {
    ActorKey::new("default", "cat", "hobbit")
}

pub(super) fn claim(nonce: u64, now: i64) -> PartitionCommand {
    PartitionCommand::Claim(ClaimCommand {
        node: NodeId(7),
        replica: ReplicaId(3),
        nonce,
        now: Timestamp(now),
        max_clock_offset_micros: SECOND as u64,
    })
}

/// Builds a command of the owner itself, without a write number.
pub(super) fn owner_command(epoch: u64, ops: Vec<ActorOp>) -> PartitionCommand {
    PartitionCommand::Actor(ActorCommand {
        epoch: Epoch(epoch),
        actor: cat(),
        write: None,
        now: Timestamp(0),
        ops,
    })
}

/// Builds a numbered write of an activation.
pub(super) fn write(
    epoch: u64,
    activation: u64,
    number: u64,
    ops: Vec<ActorOp>,
) -> PartitionCommand {
    let write = Some((Activation(activation), WriteNumber(number)));
    PartitionCommand::Actor(ActorCommand {
        epoch: Epoch(epoch),
        actor: cat(),
        write,
        now: Timestamp(0),
        ops,
    })
}

/// Sets the proposer's clock in `command`, if it has one.
pub(super) fn with_time(now: i64, command: PartitionCommand) -> PartitionCommand {
    match command {
        PartitionCommand::Actor(command) => PartitionCommand::Actor(ActorCommand {
            now: Timestamp(now),
            ..command
        }),
        PartitionCommand::Claim(claim) => PartitionCommand::Claim(ClaimCommand {
            now: Timestamp(now),
            ..claim
        }),
        timeless @ (PartitionCommand::Noop { .. }
        | PartitionCommand::Batch(_)
        | PartitionCommand::Split(_)) => timeless,
    }
}

pub(super) fn upsert(key: &str, value: &'static str) -> ActorOp {
    ActorOp::Upsert {
        key: key.to_owned(),
        value: Bytes::from_static(value.as_bytes()),
        expires_at: None,
    }
}

pub(super) fn expect(key: &str, revision: Option<u64>) -> ActorOp {
    ActorOp::Expect {
        key: key.to_owned(),
        revision,
    }
}

pub(super) fn delete(key: &str) -> ActorOp {
    ActorOp::Delete {
        key: key.to_owned(),
    }
}

pub(super) fn spec(period: &str) -> ReminderSpec {
    ReminderSpec {
        data: None,
        due_time: "1s".to_owned(),
        period: period.to_owned(),
        ttl: String::new(),
        repeats: None,
        expires_at: None,
        policy: FailurePolicy::default(),
    }
}

pub(super) fn put_reminder(name: &str, due: i64, overwrite: bool) -> ActorOp {
    ActorOp::PutReminder {
        name: name.to_owned(),
        spec: spec("1s"),
        due: Timestamp(due),
        overwrite,
    }
}

pub(super) fn delete_reminder(name: &str) -> ActorOp {
    ActorOp::DeleteReminder {
        name: name.to_owned(),
    }
}

pub(super) fn fired(
    name: &str,
    reminder_version: u64,
    occurrence: u64,
    next: Option<i64>,
) -> ActorOp {
    let next = next.map(Timestamp);
    ActorOp::ReminderFired {
        name: name.to_owned(),
        reminder_version,
        occurrence,
        next,
        skipped: 0,
    }
}

pub(super) fn dropped(
    name: &str,
    reminder_version: u64,
    occurrence: u64,
    next: Option<i64>,
) -> ActorOp {
    let reason = "the app answered 500".to_owned();
    let next = next.map(Timestamp);
    ActorOp::ReminderDropped {
        name: name.to_owned(),
        reminder_version,
        occurrence,
        next,
        skipped: 0,
        reason,
    }
}
