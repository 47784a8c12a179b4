//! Turns the sets and deletes of a state request into the operations of one log command, with
//! preconditions for their etags.

use std::time::Duration;

use callboard_actors::api::transaction::{
    Error as InvalidChange, TTL, expiry_from_ttl, parse_etag,
};
use callboard_machine::partition::ActorOp;
use callboard_proto::dapr::common::StateItem;
use callboard_proto::dapr::common::state_options::StateConcurrency;
use callboard_resources::StateComponent;
use callboard_types::Timestamp;

/// A change of one key.
pub enum StateChange {
    Set(StateItem),
    Delete(StateItem),
}

impl StateChange {
    pub fn item(&self) -> &StateItem {
        match self {
            StateChange::Set(item) | StateChange::Delete(item) => item,
        }
    }
}

/// The changes in one bucket, the unit of keys that can commit together.
#[derive(Default)]
pub struct StateChanges {
    /// The preconditions, which are checked before any of the operations.
    conditions: Vec<ActorOp>,
    ops: Vec<ActorOp>,
}

impl StateChanges {
    /// Adds a change and its precondition.
    ///
    /// # Errors
    ///
    /// The change is malformed.
    pub fn add(
        &mut self,
        store: &StateComponent,
        change: StateChange,
        now: Timestamp,
    ) -> Result<(), InvalidChange> {
        self.conditions
            .extend(precondition(&change, store.is_redis())?);

        self.ops.push(match change {
            StateChange::Set(StateItem {
                key,
                value,
                metadata,
                ..
            }) => {
                let default_expiry = store
                    .time_to_live
                    .map(|seconds| now.saturating_add(Duration::from_secs(seconds.into())));
                let expires_at = match metadata.get(TTL) {
                    Some(ttl) => expiry_from_ttl(ttl, now)?,
                    None => default_expiry,
                };
                let value = match &store.encryption {
                    Some(encryption) => encryption.seal(&value).into(),
                    None => value,
                };
                ActorOp::Upsert {
                    key,
                    value,
                    expires_at,
                }
            }
            StateChange::Delete(item) => ActorOp::Delete { key: item.key },
        });
        Ok(())
    }

    pub fn into_ops(self) -> Vec<ActorOp> {
        self.conditions.into_iter().chain(self.ops).collect()
    }
}

/// Returns the precondition of a change. If it has an etag, that must be the current one. With
/// first-write concurrency and no etag, the key must not exist. With last-write concurrency, Dapr's
/// store for Redis ignores the etag of a value, so a Component of that type does so here, too.
fn precondition(change: &StateChange, is_redis: bool) -> Result<Option<ActorOp>, InvalidChange> {
    let item = change.item();
    let etag = item.etag.as_ref().map_or("", |etag| etag.value.as_str());
    let has_concurrency = |concurrency| match change {
        StateChange::Set(item) => item
            .options
            .is_some_and(|options| options.concurrency() == concurrency),
        StateChange::Delete(_) => false,
    };
    let is_first_write = has_concurrency(StateConcurrency::ConcurrencyFirstWrite);
    if is_redis && has_concurrency(StateConcurrency::ConcurrencyLastWrite) {
        return Ok(None);
    }

    let revision = match etag {
        "" if is_first_write => None,
        "" => return Ok(None),
        etag => Some(parse_etag(etag)?),
    };
    Ok(Some(ActorOp::Expect {
        key: item.key.clone(),
        revision,
    }))
}

#[cfg(test)]
mod tests {
    use callboard_proto::dapr::common::{Etag, StateOptions};

    use super::*;

    fn item(etag: Option<&str>, concurrency: StateConcurrency) -> StateItem {
        StateItem {
            key: "k".into(),
            etag: etag.map(|etag| Etag { value: etag.into() }),
            options: Some(StateOptions {
                concurrency: concurrency.into(),
                consistency: 0,
            }),
            ..StateItem::default()
        }
    }

    #[test]
    fn a_change_depends_on_its_etag_or_on_a_missing_key() {
        use StateConcurrency::{
            ConcurrencyFirstWrite as First, ConcurrencyLastWrite as Last,
            ConcurrencyUnspecified as Any,
        };
        let expect = |revision| {
            Some(ActorOp::Expect {
                key: "k".into(),
                revision,
            })
        };
        for (etag, concurrency, expected) in [
            (None, Any, None),
            (None, Last, None),
            (Some(""), Last, None),
            (None, First, expect(None)),
            (Some(""), First, expect(None)),
            (Some("7"), First, expect(Some(7))),
            (Some("7"), Last, expect(Some(7))),
            (Some("\"7\""), Any, expect(Some(7))),
        ] {
            let change = StateChange::Set(item(etag, concurrency));
            assert_eq!(
                precondition(&change, false).unwrap(),
                expected,
                "{etag:?} {concurrency:?}"
            );
            let of_redis = if concurrency == Last { None } else { expected };
            assert_eq!(
                precondition(&change, true).unwrap(),
                of_redis,
                "{etag:?} {concurrency:?}"
            );
        }
        assert_eq!(
            precondition(&StateChange::Delete(item(None, First)), true).unwrap(),
            None,
            "a delete ignores first-write concurrency"
        );
        assert_eq!(
            precondition(&StateChange::Delete(item(Some("7"), Any)), true).unwrap(),
            expect(Some(7))
        );
        for wrong in ["x", "-1", "7.0", "*", "99999999999999999999"] {
            let error = precondition(&StateChange::Set(item(Some(wrong), Any)), true).unwrap_err();
            assert_eq!(error.to_string(), format!("invalid etag value: {wrong}"));
        }
    }

    #[test]
    fn a_value_without_a_time_to_live_has_that_of_its_store() {
        let store = StateComponent {
            time_to_live: Some(9),
            ..StateComponent::default_for_app("app")
        };
        for (given, expected) in [(None, Some(10)), (Some("5"), Some(6)), (Some("-1"), None)] {
            let metadata = given
                .map(|ttl| (TTL.to_owned(), ttl.to_owned()))
                .into_iter()
                .collect();
            let change = StateItem {
                metadata,
                ..item(None, StateConcurrency::ConcurrencyUnspecified)
            };
            let mut changes = StateChanges::default();
            changes
                .add(&store, StateChange::Set(change), Timestamp::from_secs(1))
                .unwrap();
            let expires_at = expected.map(Timestamp::from_secs);
            assert_eq!(
                changes.into_ops(),
                [ActorOp::Upsert {
                    key: "k".into(),
                    value: "".into(),
                    expires_at
                }]
            );
        }
    }

    #[test]
    fn conditions_come_before_changes() {
        let store = StateComponent {
            name: "s".into(),
            ..StateComponent::default_for_app("app")
        };
        let mut changes = StateChanges::default();
        let (first, second) = (
            item(None, StateConcurrency::ConcurrencyUnspecified),
            item(Some("3"), StateConcurrency::ConcurrencyUnspecified),
        );
        let ttl = StateItem {
            metadata: [(TTL.to_owned(), "5".to_owned())].into(),
            ..first
        };
        changes
            .add(&store, StateChange::Set(ttl), Timestamp::from_secs(1))
            .unwrap();
        changes
            .add(&store, StateChange::Delete(second), Timestamp::from_secs(1))
            .unwrap();
        assert_eq!(
            changes.into_ops(),
            [
                ActorOp::Expect {
                    key: "k".into(),
                    revision: Some(3)
                },
                ActorOp::Upsert {
                    key: "k".into(),
                    value: "".into(),
                    expires_at: Some(Timestamp::from_secs(6))
                },
                ActorOp::Delete { key: "k".into() },
            ]
        );
    }
}
