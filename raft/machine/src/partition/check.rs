//! Size limits that a command must meet before it is proposed. Once committed, a command is applied
//! whatever its size.

use callboard_types::{ActorKey, ShardKey, marked_namespace, target_namespace};

use super::idempotency::KeyOp;
use super::topic::TopicOp;
use super::{ActorCommand, ActorOp, ReminderSpec};
use crate::limits::{
    LimitExceeded, MAX_ACTOR_ID_BYTES, MAX_ACTOR_TYPE_BYTES, MAX_COMMAND_BYTES,
    MAX_DROP_DATA_BYTES, MAX_EVENT_BYTES, MAX_GROUP_BYTES, MAX_NAMESPACE_BYTES, MAX_OPS,
    MAX_PUBSUB_BYTES, MAX_REMINDER_DATA_BYTES, MAX_REMINDER_NAME_BYTES, MAX_STATE_KEY_BYTES,
    MAX_STATE_VALUE_BYTES, MAX_TIME_TEXT_BYTES, MAX_TOPIC_BYTES, check_limit,
};

/// Checks a command before it is proposed.
///
/// # Errors
///
/// The first bound that the command exceeds.
pub fn check(command: &ActorCommand) -> Result<(), LimitExceeded> {
    check_actor(&command.actor)?;
    check_ops(&command.ops)
}

/// Checks the number and the sizes of a command's operations.
///
/// # Errors
///
/// The first bound that the operations exceed.
pub fn check_ops(ops: &[ActorOp]) -> Result<(), LimitExceeded> {
    let conditions = ops
        .iter()
        .filter(|op| matches!(op, ActorOp::Expect { .. }))
        .count();
    // The owner adds `ForgetAll` to a command of a restore, which may already be at the limit. So
    // it does not count.
    let uncounted = usize::from(ops.contains(&ActorOp::Key(KeyOp::ForgetAll)));

    check_limit(
        "number of operations",
        ops.len() - conditions - uncounted,
        MAX_OPS,
    )?;
    check_limit("number of conditions", conditions, MAX_OPS)?;

    let mut total_bytes: usize = 0;
    for op in ops {
        total_bytes = total_bytes.saturating_add(check_op(op)?);
        check_limit("transaction", total_bytes, MAX_COMMAND_BYTES)?;
    }

    Ok(())
}

/// Checks the parts of an actor's identity.
///
/// # Errors
///
/// The first part that is too long.
pub fn check_actor(actor: &ActorKey) -> Result<(), LimitExceeded> {
    // An actor's event marks and idempotency keys are stored under its namespace plus a suffix. The
    // suffix does not count.
    let namespace =
        marked_namespace(&actor.namespace).unwrap_or(target_namespace(&actor.namespace));
    check_limit("namespace", namespace.len(), MAX_NAMESPACE_BYTES)?;
    check_limit("actor type", actor.actor_type.len(), MAX_ACTOR_TYPE_BYTES)?;
    check_limit("actor id", actor.actor_id.len(), MAX_ACTOR_ID_BYTES)
}

/// Checks one operation, and returns the bytes that it carries.
///
/// # Errors
///
/// The first bound that the operation exceeds.
pub fn check_op(op: &ActorOp) -> Result<usize, LimitExceeded> {
    match op {
        ActorOp::Upsert {
            key,
            value,
            expires_at: _,
        } => {
            check_limit("state key", key.len(), MAX_STATE_KEY_BYTES)?;
            check_limit("state value", value.len(), MAX_STATE_VALUE_BYTES)?;
            Ok(key.len() + value.len())
        }
        ActorOp::Delete { key } | ActorOp::Expect { key, revision: _ } => {
            check_limit("state key", key.len(), MAX_STATE_KEY_BYTES)?;
            Ok(key.len())
        }
        ActorOp::PutReminder {
            name,
            spec,
            due: _,
            overwrite: _,
        } => {
            check_limit("reminder name", name.len(), MAX_REMINDER_NAME_BYTES)?;
            Ok(name.len() + check_spec(spec)?)
        }
        ActorOp::DeleteReminder { name }
        | ActorOp::ReminderFired {
            name,
            reminder_version: _,
            occurrence: _,
            next: _,
            skipped: _,
        } => {
            check_limit("reminder name", name.len(), MAX_REMINDER_NAME_BYTES)?;
            Ok(name.len())
        }
        ActorOp::ReminderDropped {
            name,
            reminder_version: _,
            occurrence: _,
            next: _,
            skipped: _,
            reason,
        } => {
            check_limit("reminder name", name.len(), MAX_REMINDER_NAME_BYTES)?;
            Ok(name.len() + reason.len())
        }
        ActorOp::ReminderDiscarded { name, due: _, data } => {
            let data = data.as_ref().map_or(0, |data| data.len());
            check_limit("reminder name", name.len(), MAX_REMINDER_NAME_BYTES)?;
            check_limit("data of a dropped reminder", data, MAX_DROP_DATA_BYTES)?;
            Ok(name.len() + data)
        }
        ActorOp::Intent { id: _, record } => Ok(record.as_ref().map_or(0, |record| record.len())),
        ActorOp::DeleteActor | ActorOp::Key(KeyOp::ForgetAll) => Ok(0),
        ActorOp::Key(KeyOp::Use {
            key,
            response,
            max_keys: _,
        }) => {
            check_limit("idempotency key", key.id.len(), MAX_STATE_KEY_BYTES)?;
            Ok(key.id.len()
                + key.fingerprint.len()
                + response.as_ref().map_or(0, |response| response.len()))
        }
        ActorOp::Topic { shard, op } => Ok(check_shard(shard)? + check_topic_op(op)?),
    }
}

/// Checks the names in a shard key, and returns their size in bytes.
fn check_shard(shard: &ShardKey) -> Result<usize, LimitExceeded> {
    let topic = &shard.topic;
    check_limit("namespace", topic.namespace.len(), MAX_NAMESPACE_BYTES)?;
    check_limit(
        "name of the pub/sub component",
        topic.pubsub.len(),
        MAX_PUBSUB_BYTES,
    )?;
    check_limit("topic name", topic.name.len(), MAX_TOPIC_BYTES)?;
    Ok(topic.namespace.len() + topic.pubsub.len() + topic.name.len())
}

/// Checks a topic operation, and returns the bytes that it carries. An operation without a consumer
/// group is checked with an empty name.
fn check_topic_op(op: &TopicOp) -> Result<usize, LimitExceeded> {
    let (group, bytes) = match op {
        TopicOp::Release { .. } | TopicOp::PurgeDelayed => ("", 0),
        TopicOp::Publish { events, limit: _ } => {
            events
                .iter()
                .try_for_each(|event| check_limit("event", event.size(), MAX_EVENT_BYTES))?;
            ("", events.iter().map(|event| event.size()).sum::<usize>())
        }
        TopicOp::Retain { .. } | TopicOp::Trim { .. } | TopicOp::Purge { .. } => ("", 0),
        TopicOp::Acknowledge { group, positions } | TopicOp::Drop { group, positions } => {
            (group.as_str(), size_of_val(positions.as_slice()))
        }
        TopicOp::SendBack { .. } => ("", 0),
        TopicOp::Label(letter) => (
            letter.group.as_str(),
            letter.topic.len() + letter.reason.len(),
        ),
        TopicOp::ShareStart { topic, group, .. } => (group.as_str(), topic.len()),
        TopicOp::Park { group, reason, .. } => (group.as_str(), reason.len()),
        TopicOp::Register { topic, group, .. } | TopicOp::Unregister { topic, group } => {
            check_limit("topic name", topic.len(), MAX_TOPIC_BYTES)?;
            (group.as_str(), topic.len())
        }
        TopicOp::Join { group, .. }
        | TopicOp::Leave { group }
        | TopicOp::Attempt { group, .. }
        | TopicOp::Redeliver { group, .. }
        | TopicOp::Seek { group, .. }
        | TopicOp::Guard { group, .. }
        | TopicOp::Bind { group, .. }
        | TopicOp::Discard { group, .. }
        | TopicOp::Seen { group, .. } => (group.as_str(), 0),
    };

    check_limit("name of the consumer group", group.len(), MAX_GROUP_BYTES)?;
    Ok(group.len() + bytes)
}

/// Checks a reminder's data and schedule strings, and returns their size in bytes.
fn check_spec(spec: &ReminderSpec) -> Result<usize, LimitExceeded> {
    let data_bytes = spec.data.as_ref().map_or(0, |data_bytes| data_bytes.len());
    check_limit("reminder data", data_bytes, MAX_REMINDER_DATA_BYTES)?;
    check_limit(
        "reminder due time",
        spec.due_time.len(),
        MAX_TIME_TEXT_BYTES,
    )?;
    check_limit("reminder period", spec.period.len(), MAX_TIME_TEXT_BYTES)?;
    check_limit("reminder ttl", spec.ttl.len(), MAX_TIME_TEXT_BYTES)?;

    Ok(data_bytes + spec.due_time.len() + spec.period.len() + spec.ttl.len())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use callboard_types::{Epoch, Timestamp};

    use super::*;

    fn command(actor_id: &str, ops: Vec<ActorOp>) -> ActorCommand {
        let actor = ActorKey::new("default", "cat", actor_id);
        ActorCommand {
            epoch: Epoch(1),
            actor,
            write: None,
            now: Timestamp(0),
            ops,
        }
    }

    fn upsert(key: usize, value: usize) -> ActorOp {
        ActorOp::Upsert {
            key: "k".repeat(key),
            value: Bytes::from(vec![0; value]),
            expires_at: None,
        }
    }

    fn exceeded(command: &ActorCommand) -> Option<&'static str> {
        check(command).err().map(|exceeded| exceeded.what)
    }

    #[test]
    fn every_bound_holds_up_to_its_value_and_no_further() {
        let id = "i".repeat(MAX_ACTOR_ID_BYTES);
        assert_eq!(
            exceeded(&command(&id, vec![upsert(MAX_STATE_KEY_BYTES, 1)])),
            None
        );
        assert_eq!(
            exceeded(&command(&format!("{id}i"), vec![])),
            Some("actor id")
        );
        assert_eq!(
            exceeded(&command("a", vec![upsert(MAX_STATE_KEY_BYTES + 1, 1)])),
            Some("state key")
        );
        assert_eq!(
            exceeded(&command("a", vec![upsert(1, MAX_STATE_VALUE_BYTES + 1)])),
            Some("state value")
        );
        assert_eq!(
            exceeded(&command("a", vec![ActorOp::DeleteActor; MAX_OPS])),
            None
        );
        assert_eq!(
            exceeded(&command("a", vec![ActorOp::DeleteActor; MAX_OPS + 1])),
            Some("number of operations")
        );
        let condition = ActorOp::Expect {
            key: "k".into(),
            revision: None,
        };
        let mut both = vec![ActorOp::DeleteActor; MAX_OPS];
        both.extend(vec![condition.clone(); MAX_OPS]);
        assert_eq!(exceeded(&command("a", both)), None);
        assert_eq!(
            exceeded(&command("a", vec![condition; MAX_OPS + 1])),
            Some("number of conditions")
        );
        let name = "n".repeat(MAX_REMINDER_NAME_BYTES + 1);
        assert_eq!(
            exceeded(&command("a", vec![ActorOp::DeleteReminder { name }])),
            Some("reminder name")
        );
    }

    #[test]
    fn operations_are_bounded_together_as_well() {
        let half = upsert(1, MAX_COMMAND_BYTES / 2 - 1);
        assert_eq!(
            exceeded(&command("a", vec![half.clone(), half.clone()])),
            None
        );
        assert_eq!(
            exceeded(&command("a", vec![half.clone(), half, upsert(1, 0)])),
            Some("transaction")
        );
    }
}
