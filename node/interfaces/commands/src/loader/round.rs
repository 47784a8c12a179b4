//! Groups the rows of an import or a restore into *rounds*, each sent as one request, and
//! *batches*, each applied as one commit. A batch has rows of one actor, or of one *bucket* of
//! state store keys.

use std::collections::BTreeMap;

use callboard_actors::protocol::load::LoadedActor;
use callboard_machine::limits::{MAX_COMMAND_BYTES, MAX_OPS};
use callboard_machine::partition::{ActorOp, check_op};
use callboard_types::{ActorKey, bucket};

/// The maximum size of a batch of state store keys. These need not share a commit, and smaller
/// requests put less load on the cluster.
const MAX_BUCKET_BATCH_BYTES: usize = 1 << 20;
/// The bytes reserved for a reminder's strings and other overhead.
pub const REMINDER_OVERHEAD_BYTES: usize = 1_024;
/// The row count at which a round is full, unless it reaches [`ROUND_BYTES`] first. A full round
/// still accepts rows of its last actor.
const ROUND_ROWS: usize = 8_192;
const ROUND_BYTES: usize = 4 << 20;

/// The remaining capacity of a batch.
pub struct BatchCapacity {
    ops: usize,
    bytes: usize,
}

impl BatchCapacity {
    pub fn for_actor(actor: &ActorKey) -> Self {
        let bytes = if bucket::is_bucket_namespace(&actor.namespace) {
            MAX_BUCKET_BATCH_BYTES
        } else {
            MAX_COMMAND_BYTES
        };
        Self {
            ops: MAX_OPS,
            bytes,
        }
    }

    /// Reserves capacity for a row, and returns whether it fits. The first row always fits.
    pub fn try_reserve(&mut self, bytes: usize) -> bool {
        let is_first_row = self.ops == MAX_OPS;
        let fits = is_first_row || (self.ops > 0 && bytes <= self.bytes);
        if fits {
            self.ops -= 1;
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        fits
    }
}

/// The size of one request, in rows and bytes.
#[derive(Default)]
pub struct RoundSize {
    rows: usize,
    bytes: usize,
}

impl RoundSize {
    pub fn add(&mut self, actor: &ActorKey, op: &ActorOp) {
        self.rows += 1;
        self.bytes +=
            actor.namespace.len() + actor.actor_type.len() + actor.actor_id.len() + op_size(op);
    }

    pub fn is_full(&self) -> bool {
        self.rows >= ROUND_ROWS || self.bytes >= ROUND_BYTES
    }
}

/// The rows for the next request, by actor. They may come in any order.
#[derive(Default)]
pub struct LoadRound {
    actors: BTreeMap<ActorKey, (BatchCapacity, BTreeMap<RowSlot, ActorOp>)>,
    size: RoundSize,
    /// The actor of the last row.
    last_actor: Option<ActorKey>,
}

/// The sort key of an actor's operations. A later row replaces an earlier one in the same slot.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RowSlot {
    WholeActor,
    Value(String),
    Reminder(String),
}

impl LoadRound {
    /// Adds an `Upsert`, a `PutReminder` or a `DeleteActor`. Returns the operation if this round
    /// must be sent first; an empty round accepts any operation. Adjacent rows of one actor stay
    /// together, as long as they fit into one commit.
    pub fn add(&mut self, actor: &ActorKey, op: ActorOp) -> Option<ActorOp> {
        if self.size.is_full() && self.last_actor.as_ref() != Some(actor) {
            return Some(op);
        }

        let (capacity, ops) = self
            .actors
            .entry(actor.clone())
            .or_insert_with(|| (BatchCapacity::for_actor(actor), BTreeMap::new()));
        if !capacity.try_reserve(op_size(&op)) {
            return Some(op);
        }

        self.size.add(actor, &op);
        self.last_actor = Some(actor.clone());

        let slot = if let ActorOp::Upsert { key, .. } = &op {
            RowSlot::Value(key.clone())
        } else if let ActorOp::PutReminder { name, .. } = &op {
            RowSlot::Reminder(name.clone())
        } else {
            RowSlot::WholeActor
        };
        ops.insert(slot, op);
        None
    }

    /// Empties the round and returns its rows, with one entry per actor.
    pub fn take(&mut self) -> Vec<LoadedActor> {
        let actors = std::mem::take(self).actors.into_iter();
        actors
            .map(|(actor, (_, ops))| LoadedActor {
                actor,
                ops: ops.into_values().collect(),
            })
            .collect()
    }
}

/// Returns the size of `op` in a command. A key counts twice, because the write's condition also
/// contains it.
fn op_size(op: &ActorOp) -> usize {
    let condition = if let ActorOp::Upsert { key, .. } = op {
        key.len()
    } else {
        0
    };
    check_op(op).unwrap_or(MAX_COMMAND_BYTES) + condition
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cat(id: &str) -> ActorKey {
        ActorKey::new("default", "Cat", id)
    }

    fn put(key: &str, size: usize) -> ActorOp {
        ActorOp::Upsert {
            key: key.to_owned(),
            value: vec![0; size].into(),
            expires_at: None,
        }
    }

    #[test]
    fn rows_in_any_order_are_joined_by_actor_and_a_repeated_row_counts_once() {
        let mut round = LoadRound::default();
        for (id, op) in [
            ("b", put("k", 1)),
            ("a", ActorOp::DeleteActor),
            ("b", put("k", 2)),
            ("a", put("k", 3)),
        ] {
            assert_eq!(round.add(&cat(id), op), None);
        }
        let ops: Vec<_> = round.take().into_iter().map(|one| one.ops).collect();
        assert_eq!(
            ops,
            [vec![ActorOp::DeleteActor, put("k", 3)], vec![put("k", 2)]]
        );
        assert!(round.take().is_empty());
    }

    #[test]
    fn a_full_round_takes_the_rest_of_its_last_actor_as_far_as_one_commit_can() {
        let mut round = LoadRound::default();
        let rows = [
            ("a", "1", ROUND_BYTES),
            ("b", "1", 1),
            ("a", "2", 1),
            ("a", "3", MAX_COMMAND_BYTES - 2),
        ];
        let taken = rows.map(|(id, key, size)| round.add(&cat(id), put(key, size)).is_none());
        assert_eq!(taken, [true, false, true, false]);
        assert_eq!(round.take().len(), 1);
        assert!(
            round
                .add(&cat("a"), put("3", MAX_COMMAND_BYTES - 2))
                .is_none()
        );
    }
}
