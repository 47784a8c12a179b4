//! Requests that carry the rows of many actors, for a restore or an import: from a CLI command to a
//! node, and from there to the owner of each partition.
//!
//! Keys of the state API travel in the same way, because they are stored in *buckets* that have an
//! actor key.

use bytes::Bytes;
use callboard_machine::partition::{ActorCommand, ActorOp, RestoreHold};
use callboard_proto::calls as wire;
use callboard_raft::Storable;
use callboard_types::{ActorKey, HashRange, PartitionId, Timestamp, bucket};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::convert::{
    InvalidMessage, decode_imported, encode_imported, encode_ops, malformed, require,
};
use super::{ImportedRows, LoadTerms};

/// Rows of one actor or bucket. They are committed together.
#[derive(Debug, Clone, PartialEq)]
pub struct LoadedActor {
    /// The actor, or the key of the bucket.
    pub actor: ActorKey,
    /// The rows, as `Upsert` and `PutReminder`. After a leading `DeleteActor`, they replace all
    /// that the actor has.
    pub ops: Vec<ActorOp>,
}

impl LoadedActor {
    /// Encodes the body of a request for this actor alone.
    pub fn encode(&self) -> Bytes {
        // The owner uses its own clock.
        encode_ops(&self.actor, Timestamp::default(), &self.ops)
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    ///
    /// The bytes are corrupt, the actor has no type or id, or an operation writes no row.
    pub fn decode(record: &[u8]) -> Result<Self, InvalidMessage> {
        let ActorCommand { actor, ops, .. } =
            ActorCommand::decode(record).map_err(malformed("command"))?;
        if actor.actor_type.is_empty() || actor.actor_id.is_empty() {
            return Err(InvalidMessage::Missing("actor type or id"));
        }

        let rows = ops.strip_prefix(&[ActorOp::DeleteActor]).unwrap_or(&ops);
        if !rows
            .iter()
            .all(|op| matches!(op, ActorOp::Upsert { .. } | ActorOp::PutReminder { .. }))
        {
            let why = "an import may only write state and reminders".to_owned();
            return Err(InvalidMessage::Malformed {
                what: "command",
                why,
            });
        }
        Ok(Self { actor, ops })
    }
}

/// Encodes the body of a request with these actors.
pub fn encode_actors(actors: &[LoadedActor]) -> Bytes {
    let commands = actors.iter().map(LoadedActor::encode).collect();
    wire::Load {
        commands,
        ..wire::Load::default()
    }
    .encode_to_vec()
    .into()
}

/// Decodes the output of [`encode_actors`].
///
/// # Errors
///
/// The bytes are corrupt, or as for [`LoadedActor::decode`].
pub fn decode_actors(body: Bytes) -> Result<Vec<LoadedActor>, InvalidMessage> {
    let message = wire::Load::decode(body).map_err(malformed("load"))?;
    let (_range, load) = decode_load(message)?;
    Ok(load.actors)
}

/// The result of loading the actors of one request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BatchOutcome {
    /// The rows of actors, and jobs.
    pub of_actors: ImportedRows,
    /// The rows of state stores.
    pub of_stores: ImportedRows,
    /// The positions of the actors that need a request of their own. Their rows are not counted.
    pub left: Vec<usize>,
}

impl BatchOutcome {
    /// Creates an outcome in which each of the `count` actors needs a request of its own.
    pub fn all_deferred(count: usize) -> Self {
        Self {
            left: (0..count).collect(),
            ..Self::default()
        }
    }

    /// Counts the rows of an actor or bucket. *Companions*, the index rows about an actor, are not
    /// counted, because users do not see them.
    pub fn count(&mut self, actor: &ActorKey, rows: ImportedRows) {
        if actor.is_companion() {
            return;
        }
        if bucket::is_bucket_namespace(&actor.namespace) {
            self.of_stores += rows;
        } else {
            self.of_actors += rows;
        }
    }
}

/// The part of a load that becomes one entry of a partition's log.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PartitionLoad {
    /// The minimum revision of the values that the partition writes from now on.
    pub revision_floor: u64,
    /// Begins or ends a restore's exclusive use of the partition's data. `None` leaves that as it
    /// is.
    pub hold: Option<RestoreHold>,
    pub terms: LoadTerms,
    pub actors: Vec<LoadedActor>,
}

pub(crate) fn encode_load(range: HashRange, load: &PartitionLoad) -> wire::Load {
    let commands = load.actors.iter().map(LoadedActor::encode).collect();
    let LoadTerms { overwrite, run } = load.terms;
    let hold = load.hold.as_ref().map(RestoreHold::encode);

    wire::Load {
        partition: range.partition.0,
        modulus: range.modulus,
        revision_floor: load.revision_floor,
        overwrite,
        run,
        hold,
        commands,
    }
}

pub(crate) fn decode_load(
    message: wire::Load,
) -> Result<(HashRange, PartitionLoad), InvalidMessage> {
    let wire::Load {
        partition,
        modulus,
        revision_floor,
        overwrite,
        run,
        hold,
        commands,
    } = message;
    let hold = hold
        .map(|record| RestoreHold::decode(&record))
        .transpose()
        .map_err(malformed("hold"))?;
    let actors = commands
        .iter()
        .map(|record| LoadedActor::decode(record))
        .collect::<Result<_, _>>()?;

    let range = HashRange {
        partition: PartitionId(partition),
        modulus,
    };
    Ok((
        range,
        PartitionLoad {
            revision_floor,
            hold,
            terms: LoadTerms { overwrite, run },
            actors,
        },
    ))
}

pub(crate) fn encode_outcome(outcome: BatchOutcome) -> wire::Loaded {
    wire::Loaded {
        of_actors: Some(encode_imported(outcome.of_actors)),
        of_stores: Some(encode_imported(outcome.of_stores)),
        left: outcome
            .left
            .into_iter()
            .map(|index| u32::try_from(index).unwrap_or(u32::MAX))
            .collect(),
    }
}

pub(crate) fn decode_outcome(message: wire::Loaded) -> Result<BatchOutcome, InvalidMessage> {
    Ok(BatchOutcome {
        of_actors: decode_imported(require("rows of actors", message.of_actors)?)?,
        of_stores: decode_imported(require("rows of stores", message.of_stores)?)?,
        left: message
            .left
            .into_iter()
            .map(|index| index as usize)
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_may_only_write_rows_or_replace_the_actor() {
        let put = || ActorOp::Upsert {
            key: "k".into(),
            value: "v".into(),
            expires_at: None,
        };
        for (id, ops, is_valid) in [
            ("a", vec![put()], true),
            ("a", vec![ActorOp::DeleteActor, put()], true),
            ("a", vec![put(), ActorOp::DeleteActor], false),
            ("a", vec![ActorOp::Delete { key: "k".into() }], false),
            ("", vec![put()], false),
        ] {
            let actors = vec![LoadedActor {
                actor: ActorKey::new("default", "Cat", id),
                ops,
            }];
            assert_eq!(
                decode_actors(encode_actors(&actors)).ok(),
                is_valid.then_some(actors)
            );
        }
    }
}
