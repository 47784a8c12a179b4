//! Tracks the state keys that a witness must not serve. A witness is a replica that has met corrupt
//! rows and skips log entries from then on, so any key that such an entry changes is stale.
//!
//! Such an entry may have been acknowledged: before a crash, or by another owner. The log keeps it,
//! so each start finds the same keys again. Other rows, such as reminders and events, are not
//! listed. A witness serves none of them.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use callboard_machine::partition::{ActorCommand, ActorOp, PartitionCommand};
use callboard_types::{ActorKey, idempotency_storage_key, marks_storage_key};

/// The maximum number of tracked hashes. Above it, every key counts as changed.
const MAX_TRACKED_HASHES: usize = 100_000;

/// The keys that the skipped entries of one partition may have changed.
#[derive(Default)]
pub struct SkippedWrites {
    /// Hashes of keys and of whole actors. A collision only hides one more row.
    hashes: HashSet<u64>,
    covers_all: bool,
}

impl SkippedWrites {
    /// Records the keys that a skipped command may change.
    pub fn add(&mut self, command: &PartitionCommand) {
        match command {
            PartitionCommand::Claim(_)
            | PartitionCommand::Noop { .. }
            | PartitionCommand::Split(_) => {}
            PartitionCommand::Actor(command) => self.add_ops(command),
            // A restore has begun or ended. The witness does not apply that, so it cannot tell
            // which keys clients may read.
            PartitionCommand::Batch(batch) if batch.hold.is_some() => self.add_all(),
            PartitionCommand::Batch(batch) => batch
                .commands
                .iter()
                .for_each(|command| self.add_ops(command)),
        }
    }

    /// Marks every key as changed, as is needed when the skipped commands are unknown.
    pub fn add_all(&mut self) {
        *self = Self {
            hashes: HashSet::new(),
            covers_all: true,
        };
    }

    /// Whether the stored value of this key may be outdated.
    pub fn covers(&self, actor: &ActorKey, key: &str) -> bool {
        self.covers_all
            || self.hashes.contains(&hash(actor, None))
            || self.hashes.contains(&hash(actor, Some(key)))
    }

    fn add_ops(&mut self, command: &ActorCommand) {
        if self.covers_all {
            return;
        }

        self.hashes.extend(
            command
                .ops
                .iter()
                .flat_map(|op| changed_hashes(&command.actor, op)),
        );
        if self.hashes.len() > MAX_TRACKED_HASHES {
            self.add_all();
        }
    }
}

fn changed_hashes(actor: &ActorKey, op: &ActorOp) -> Vec<u64> {
    match op {
        ActorOp::Upsert { key, .. } | ActorOp::Delete { key } => vec![hash(actor, Some(key))],
        ActorOp::DeleteActor => vec![hash(actor, None)],
        ActorOp::Key(_) => vec![hash(&idempotency_storage_key(actor), None)],
        ActorOp::Topic { shard, .. } => {
            vec![
                hash(&marks_storage_key(actor), None),
                hash(&shard.storage_key(), None),
            ]
        }
        ActorOp::Expect { .. }
        | ActorOp::Intent { .. }
        | ActorOp::PutReminder { .. }
        | ActorOp::DeleteReminder { .. }
        | ActorOp::ReminderFired { .. }
        | ActorOp::ReminderDropped { .. }
        | ActorOp::ReminderDiscarded { .. } => Vec::new(),
    }
}

/// Hashes a state key of an actor. Without a key, the hash stands for all keys of the actor.
fn hash(actor: &ActorKey, key: Option<&str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (actor, key).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::topic::TopicOp;
    use callboard_types::ShardKey;

    use super::*;

    #[test]
    fn a_skipped_change_of_a_shard_hides_its_rows() {
        let shard = ShardKey::for_groups("default", "pubsub");
        let op = TopicOp::Seen {
            group: "cats".to_owned(),
            position: 1,
            revision: 1,
        };
        let changed = changed_hashes(
            &ActorKey::new("default", "Cat", "tom"),
            &ActorOp::Topic {
                shard: shard.clone(),
                op,
            },
        );
        assert!(changed.contains(&hash(&shard.storage_key(), None)));
    }
}
