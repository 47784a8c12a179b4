//! Restore holds, which give a restore exclusive use of the data that it covers.
//!
//! Each partition has the hold in its own log, so the hold survives crashes and moves, and every
//! write is either before it or refused.
//!
//! Each run of a restore has a higher number, which is its fencing token: late requests of a run
//! that was replaced or abandoned change nothing.

use std::collections::BTreeSet;

use callboard_types::{ActorKey, target_namespace};

use super::command::ActorOp;
use super::topic::TopicOp;

/// The hold of the latest restore on a partition. The default means that there has been no restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreHold {
    /// The number of its run.
    pub run: u64,
    /// The data that the hold covers.
    pub scope: HoldScope,
}

/// The data that a restore covers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum HoldScope {
    /// The run has ended.
    #[default]
    Released,
    /// All actors, state stores, jobs and topics.
    Whole,
    /// Some actors.
    Actors {
        /// Their namespace.
        namespace: String,
        /// Their types.
        types: BTreeSet<String>,
        /// Their ids. An empty set covers all actors of these types.
        ids: BTreeSet<String>,
    },
}

impl RestoreHold {
    /// Whether clients may neither read nor call this actor, or this bucket of a state store.
    /// Idempotency keys and companions belong to their actor.
    pub fn covers(&self, actor: &ActorKey) -> bool {
        match &self.scope {
            HoldScope::Released => false,
            HoldScope::Whole => true,
            HoldScope::Actors {
                namespace,
                types,
                ids,
            } => {
                let [actor_namespace, actor_type, actor_id] = actor.primary();
                namespace.as_str() == target_namespace(actor_namespace)
                    && types.contains(actor_type)
                    && (ids.is_empty() || ids.contains(actor_id))
            }
        }
    }

    /// Whether a command of a client is refused. The outcomes of firings and deliveries that were
    /// under way pass, and so do the consumer groups of apps that start.
    pub fn refuses(&self, actor: &ActorKey, ops: &[ActorOp]) -> bool {
        let uses_rows = |op: &ActorOp| {
            matches!(
                op,
                ActorOp::Upsert { .. }
                    | ActorOp::Delete { .. }
                    | ActorOp::Expect { .. }
                    | ActorOp::Key(_)
            ) || matches!(
                op,
                ActorOp::PutReminder { .. } | ActorOp::DeleteReminder { .. } | ActorOp::DeleteActor
            ) || matches!(
                op,
                ActorOp::Topic {
                    op: TopicOp::Publish { .. } | TopicOp::Seen { .. },
                    ..
                }
            ) || matches!(
                op,
                ActorOp::Topic {
                    op: TopicOp::Release { .. },
                    ..
                }
            )
        };

        self.covers(actor) && ops.iter().any(uses_rows)
    }

    /// Whether the restore `run` may load rows into the actor. An import passes `None`.
    pub fn admits(&self, run: Option<u64>, actor: &ActorKey) -> bool {
        // Held rows are open only to the run that holds them, and other rows only to imports.
        run == self.covers(actor).then_some(self.run)
    }

    /// Whether this hold may replace the stored one. A run that has ended never holds
    /// again.
    pub(super) fn may_replace(&self, stored: &Self) -> bool {
        // Holds are ordered by run. Within a run, the release comes last.
        let order = |hold: &Self| (hold.run, hold.scope == HoldScope::Released);
        order(self) >= order(stored)
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{companion_storage_key, idempotency_storage_key};

    use super::super::idempotency::{IdempotencyKey, KeyOp};
    use super::super::samples::cat;
    use super::*;

    #[test]
    fn only_the_undo_of_an_actor_writes_its_idempotency_keys_and_companions() {
        let types = BTreeSet::from(["cat".to_owned()]);
        let scope = HoldScope::Actors {
            namespace: "default".to_owned(),
            types,
            ids: BTreeSet::new(),
        };
        let hold = RestoreHold { run: 5, scope };
        assert_eq!(
            [Some(5), None].map(|run| hold.admits(run, &idempotency_storage_key(&cat()))),
            [true, false]
        );
        assert_eq!(
            [Some(5), None].map(|run| hold.admits(run, &companion_storage_key(&cat(), "g", ""))),
            [true, false]
        );
        let key = Box::new(IdempotencyKey {
            id: "a".to_owned(),
            fingerprint: String::new(),
            window_micros: 1,
        });
        assert!(hold.refuses(
            &cat(),
            &[ActorOp::Key(KeyOp::Use {
                key,
                response: None,
                max_keys: 1
            })]
        ));
    }
}
