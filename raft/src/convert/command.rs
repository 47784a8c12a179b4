//! Protobuf conversions for a partition's commands, and for the parts of them that are also stored
//! as rows.

mod response;

use callboard_machine::partition::idempotency::{IdempotencyKey, KeyOp};
use callboard_machine::partition::{
    ActorCommand, ActorOp, BatchCommand, ClaimCommand, HoldScope, IntentId, PartitionCommand,
    PartitionLineage, ReminderSpec, RestoreHold, SplitCommand,
};
use callboard_proto::disk;
use callboard_types::{
    Activation, ActorKey, AncestorEpoch, Epoch, FailurePolicy, NodeId, PartitionId, ReplicaId,
    Timestamp, WriteNumber,
};

use super::{FromDisk, Invalid, ReadAs, ToDisk, required, stores, topic};

stores! {
    ActorCommand => ActorCommand,
    RestoreHold => RestoreHold,
    PartitionLineage => Lineage,
}

pub fn time_to_disk(time: Option<Timestamp>) -> Option<i64> {
    time.map(Timestamp::as_micros)
}

pub fn time_from_disk(micros: Option<i64>) -> Option<Timestamp> {
    micros.map(Timestamp::from_micros)
}

pub fn actor_to_disk(actor: &ActorKey) -> disk::ActorKey {
    disk::ActorKey {
        namespace: actor.namespace.as_ref().into(),
        actor_type: actor.actor_type.as_ref().into(),
        actor_id: actor.actor_id.as_ref().into(),
    }
}

pub fn actor_from_disk(actor: disk::ActorKey) -> ActorKey {
    ActorKey::new(actor.namespace, actor.actor_type, actor.actor_id)
}

impl ToDisk<disk::PartitionCommand> for PartitionCommand {
    fn to_disk(&self) -> disk::PartitionCommand {
        use disk::partition_command::Command as Stored;

        let command = match self {
            PartitionCommand::Claim(claim) => Stored::Claim(disk::Claim {
                node: claim.node.0,
                replica: claim.replica.0,
                nonce: claim.nonce,
                now: claim.now.as_micros(),
                max_clock_offset_micros: claim.max_clock_offset_micros,
            }),
            PartitionCommand::Actor(command) => Stored::Actor(command.to_disk()),
            PartitionCommand::Batch(batch) => Stored::Batch(disk::Batch {
                epoch: batch.epoch.0,
                revision_floor: batch.revision_floor,
                hold: batch.hold.as_ref().map(RestoreHold::to_disk),
                run: batch.run,
                commands: batch.commands.iter().map(ActorCommand::to_disk).collect(),
            }),
            PartitionCommand::Split(SplitCommand {
                modulus,
                forks,
                recovery_generation,
            }) => Stored::Split(disk::Split {
                modulus: *modulus,
                forks: *forks,
                generation: *recovery_generation,
            }),
            PartitionCommand::Noop { epoch } => Stored::Noop(disk::Noop { epoch: epoch.0 }),
        };

        disk::PartitionCommand {
            command: Some(command),
        }
    }
}

impl FromDisk<disk::PartitionCommand> for PartitionCommand {
    fn from_disk(command: disk::PartitionCommand) -> Result<Self, Invalid> {
        use disk::partition_command::Command as Stored;

        Ok(match required("partition command", command.command)? {
            Stored::Claim(claim) => PartitionCommand::Claim(ClaimCommand {
                node: NodeId(claim.node),
                replica: ReplicaId(claim.replica),
                nonce: claim.nonce,
                now: Timestamp::from_micros(claim.now),
                max_clock_offset_micros: claim.max_clock_offset_micros,
            }),
            Stored::Actor(command) => PartitionCommand::Actor(command.read()?),
            Stored::Batch(batch) => PartitionCommand::Batch(BatchCommand {
                epoch: Epoch(batch.epoch),
                revision_floor: batch.revision_floor,
                hold: batch.hold.map(RestoreHold::from_disk).transpose()?,
                run: batch.run,
                commands: batch
                    .commands
                    .into_iter()
                    .map(ActorCommand::from_disk)
                    .collect::<Result<_, _>>()?,
            }),
            Stored::Split(disk::Split {
                modulus,
                forks,
                generation,
            }) => PartitionCommand::Split(SplitCommand {
                modulus: validate_modulus(modulus)?,
                forks,
                recovery_generation: generation,
            }),
            Stored::Noop(noop) => PartitionCommand::Noop {
                epoch: Epoch(noop.epoch),
            },
        })
    }
}

fn validate_modulus(modulus: u32) -> Result<u32, Invalid> {
    let is_valid = (2..=callboard_types::MAX_PARTITIONS).contains(&modulus);
    if is_valid {
        Ok(modulus)
    } else {
        Err(Invalid::OutOfRange {
            what: "modulus",
            value: modulus.into(),
        })
    }
}

impl ToDisk<disk::Lineage> for PartitionLineage {
    fn to_disk(&self) -> disk::Lineage {
        let ancestor = |ancestor: &AncestorEpoch| disk::AncestorEpoch {
            partition: ancestor.partition.0,
            generation: ancestor.recovery_generation,
            epoch: ancestor.epoch.0,
        };

        disk::Lineage {
            modulus: self.modulus,
            ended_epoch: self.ended_epoch.0,
            forked_at: self.forked_at,
            ancestors: self.ancestors.iter().map(ancestor).collect(),
        }
    }
}

impl FromDisk<disk::Lineage> for PartitionLineage {
    fn from_disk(lineage: disk::Lineage) -> Result<Self, Invalid> {
        let ancestor = |ancestor: disk::AncestorEpoch| AncestorEpoch {
            partition: PartitionId(ancestor.partition),
            recovery_generation: ancestor.generation,
            epoch: Epoch(ancestor.epoch),
        };

        Ok(Self {
            modulus: lineage.modulus.map(validate_modulus).transpose()?,
            ended_epoch: Epoch(lineage.ended_epoch),
            forked_at: lineage.forked_at,
            ancestors: lineage.ancestors.into_iter().map(ancestor).collect(),
        })
    }
}

impl ToDisk<disk::RestoreHold> for RestoreHold {
    fn to_disk(&self) -> disk::RestoreHold {
        let released = disk::RestoreHold {
            run: self.run,
            ..disk::RestoreHold::default()
        };

        match self.scope.clone() {
            HoldScope::Released => released,
            HoldScope::Whole => disk::RestoreHold {
                is_whole: true,
                ..released
            },
            HoldScope::Actors {
                namespace,
                types,
                ids,
            } => disk::RestoreHold {
                namespace,
                types: Vec::from_iter(types),
                ids: Vec::from_iter(ids),
                ..released
            },
        }
    }
}

impl FromDisk<disk::RestoreHold> for RestoreHold {
    fn from_disk(hold: disk::RestoreHold) -> Result<Self, Invalid> {
        let disk::RestoreHold {
            run,
            is_whole,
            namespace,
            types,
            ids,
        } = hold;

        let scope = if is_whole {
            HoldScope::Whole
        } else if types.is_empty() {
            HoldScope::Released
        } else {
            HoldScope::Actors {
                namespace,
                types: types.into_iter().collect(),
                ids: ids.into_iter().collect(),
            }
        };
        Ok(Self { run, scope })
    }
}

impl ToDisk<disk::ActorCommand> for ActorCommand {
    fn to_disk(&self) -> disk::ActorCommand {
        disk::ActorCommand {
            epoch: self.epoch.0,
            actor: Some(actor_to_disk(&self.actor)),
            write: self.write.map(|(activation, number)| disk::WriteId {
                activation: activation.0,
                number: number.0,
            }),
            now: self.now.as_micros(),
            ops: self.ops.iter().map(ActorOp::to_disk).collect(),
        }
    }
}

impl FromDisk<disk::ActorCommand> for ActorCommand {
    fn from_disk(command: disk::ActorCommand) -> Result<Self, Invalid> {
        Ok(Self {
            epoch: Epoch(command.epoch),
            actor: actor_from_disk(required("actor", command.actor)?),
            write: command
                .write
                .map(|write| (Activation(write.activation), WriteNumber(write.number))),
            now: Timestamp::from_micros(command.now),
            ops: command
                .ops
                .into_iter()
                .map(ActorOp::from_disk)
                .collect::<Result<_, _>>()?,
        })
    }
}

impl ToDisk<disk::ActorOp> for ActorOp {
    fn to_disk(&self) -> disk::ActorOp {
        use disk::actor_op::Op;

        let op = match self {
            ActorOp::Upsert {
                key,
                value,
                expires_at,
            } => Op::Upsert(disk::Upsert {
                key: key.clone(),
                value: value.clone(),
                expires_at: time_to_disk(*expires_at),
            }),
            ActorOp::Delete { key } => Op::Delete(disk::Delete { key: key.clone() }),
            ActorOp::PutReminder {
                name,
                spec,
                due,
                overwrite,
            } => Op::PutReminder(disk::PutReminder {
                name: name.clone(),
                spec: Some(spec.to_disk()),
                due: due.as_micros(),
                overwrite: *overwrite,
            }),
            ActorOp::DeleteReminder { name } => {
                Op::DeleteReminder(disk::DeleteReminder { name: name.clone() })
            }
            ActorOp::ReminderFired {
                name,
                reminder_version,
                occurrence,
                next,
                skipped,
            } => Op::ReminderFired(disk::ReminderFired {
                name: name.clone(),
                generation: *reminder_version,
                occurrence: *occurrence,
                next: time_to_disk(*next),
                skipped: *skipped,
            }),
            ActorOp::ReminderDropped {
                name,
                reminder_version,
                occurrence,
                next,
                skipped,
                reason,
            } => Op::ReminderDropped(disk::ReminderDropped {
                name: name.clone(),
                generation: *reminder_version,
                occurrence: *occurrence,
                next: time_to_disk(*next),
                skipped: *skipped,
                reason: reason.clone(),
            }),
            ActorOp::ReminderDiscarded { name, due, data } => {
                Op::ReminderDiscarded(disk::ReminderDiscarded {
                    name: name.clone(),
                    due: due.as_micros(),
                    data: data.clone(),
                })
            }
            ActorOp::Intent { id, record } => Op::Intent(disk::Intent {
                epoch: id.epoch.0,
                number: id.number,
                record: record.clone(),
            }),
            ActorOp::DeleteActor => Op::DeleteActor(disk::DeleteActor {}),
            ActorOp::Expect { key, revision } => Op::Expect(disk::Expect {
                key: key.clone(),
                revision: *revision,
            }),
            ActorOp::Key(KeyOp::Use {
                key,
                response,
                max_keys,
            }) => Op::UseKey(disk::UseKey {
                id: key.id.clone(),
                fingerprint: key.fingerprint.clone(),
                window_micros: key.window_micros,
                answer: response.clone(),
                max_keys: *max_keys,
            }),
            ActorOp::Key(KeyOp::ForgetAll) => Op::ForgetKeys(disk::ForgetKeys {}),
            ActorOp::Topic { shard, op } => Op::Topic(topic::change_to_disk(shard, op)),
        };

        disk::ActorOp { op: Some(op) }
    }
}

impl FromDisk<disk::ActorOp> for ActorOp {
    fn from_disk(op: disk::ActorOp) -> Result<Self, Invalid> {
        use disk::actor_op::Op;

        Ok(match required("operation", op.op)? {
            Op::Upsert(upsert) => ActorOp::Upsert {
                key: upsert.key,
                value: upsert.value,
                expires_at: time_from_disk(upsert.expires_at),
            },
            Op::Delete(delete) => ActorOp::Delete { key: delete.key },
            Op::PutReminder(put) => ActorOp::PutReminder {
                name: put.name,
                spec: required("reminder spec", put.spec)?.read()?,
                due: Timestamp::from_micros(put.due),
                overwrite: put.overwrite,
            },
            Op::DeleteReminder(delete) => ActorOp::DeleteReminder { name: delete.name },
            Op::ReminderFired(fired) => ActorOp::ReminderFired {
                name: fired.name,
                reminder_version: fired.generation,
                occurrence: fired.occurrence,
                next: time_from_disk(fired.next),
                skipped: fired.skipped,
            },
            Op::ReminderDropped(dropped) => ActorOp::ReminderDropped {
                name: dropped.name,
                reminder_version: dropped.generation,
                occurrence: dropped.occurrence,
                next: time_from_disk(dropped.next),
                skipped: dropped.skipped,
                reason: dropped.reason,
            },
            Op::ReminderDiscarded(disk::ReminderDiscarded { name, due, data }) => {
                ActorOp::ReminderDiscarded {
                    name,
                    due: Timestamp::from_micros(due),
                    data,
                }
            }
            Op::Intent(disk::Intent {
                epoch,
                number,
                record,
            }) => ActorOp::Intent {
                id: IntentId {
                    epoch: Epoch(epoch),
                    number,
                },
                record,
            },
            Op::DeleteActor(disk::DeleteActor {}) => ActorOp::DeleteActor,
            Op::Expect(expect) => ActorOp::Expect {
                key: expect.key,
                revision: expect.revision,
            },
            Op::UseKey(disk::UseKey {
                id,
                fingerprint,
                window_micros,
                answer: response,
                max_keys,
            }) => {
                let key = Box::new(IdempotencyKey {
                    id,
                    fingerprint,
                    window_micros,
                });
                ActorOp::Key(KeyOp::Use {
                    key,
                    response,
                    max_keys,
                })
            }
            Op::ForgetKeys(disk::ForgetKeys {}) => ActorOp::Key(KeyOp::ForgetAll),
            Op::Topic(change) => topic::change_from_disk(change)?,
        })
    }
}

impl ToDisk<disk::ReminderSpec> for ReminderSpec {
    fn to_disk(&self) -> disk::ReminderSpec {
        use disk::failure_policy::Policy;

        let policy = match self.policy.retries() {
            None => Policy::Drop(disk::DropPolicy {}),
            Some((interval_micros, max_retries)) => Policy::Constant(disk::ConstantPolicy {
                interval_micros,
                max_retries,
                is_chosen: self.policy == FailurePolicy::DAPR_DEFAULT,
            }),
        };

        disk::ReminderSpec {
            data: self.data.clone(),
            due_time: self.due_time.clone(),
            period: self.period.clone(),
            ttl: self.ttl.clone(),
            repeats: self.repeats,
            expires_at: time_to_disk(self.expires_at),
            policy: Some(disk::FailurePolicy {
                policy: Some(policy),
            }),
        }
    }
}

impl FromDisk<disk::ReminderSpec> for ReminderSpec {
    fn from_disk(spec: disk::ReminderSpec) -> Result<Self, Invalid> {
        use disk::failure_policy::Policy;

        let stored_policy = spec.policy.and_then(|policy| policy.policy);
        let policy = match required("failure policy", stored_policy)? {
            Policy::Drop(disk::DropPolicy {}) => FailurePolicy::Drop,
            Policy::Constant(constant) => FailurePolicy::from_stored(
                constant.interval_micros,
                constant.max_retries,
                constant.is_chosen,
            ),
        };

        Ok(Self {
            data: spec.data,
            due_time: spec.due_time,
            period: spec.period,
            ttl: spec.ttl,
            repeats: spec.repeats,
            expires_at: time_from_disk(spec.expires_at),
            policy,
        })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_batch_keeps_its_bytes() {
        let (epoch, actor, ops) = (
            Epoch(4),
            ActorKey::new("n", "t", "i"),
            vec![ActorOp::DeleteActor],
        );
        let commands = vec![ActorCommand {
            epoch,
            actor,
            write: None,
            now: Timestamp(8),
            ops,
        }];
        let batch = PartitionCommand::Batch(BatchCommand {
            epoch,
            revision_floor: 9,
            hold: None,
            run: None,
            commands,
        });
        let stored: disk::PartitionCommand = batch.to_disk();
        let bytes =
            b"\x22\x19\x08\x04\x10\x09\x1a\x13\x08\x04\x12\x09\x0a\x01n\x12\x01t\x1a\x01i\x20\x08\x2a\x02\x3a\x00";
        assert_eq!(stored.encode_to_vec(), bytes);
        assert_eq!(PartitionCommand::from_disk(stored).ok(), Some(batch));
    }
}
