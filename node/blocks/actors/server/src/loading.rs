//! Brings the rows of many actors to their owners, for a restore or an import: one entry of the log
//! for some hundred actors, and all partitions at the same time.
//!
//! This is only the fast path. An actor that it does not write, for any reason, is named in the
//! outcome. The caller sends it alone ([`Actors::import`](crate::Actors::import)), and then gets
//! the error.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_base::clock;
use callboard_machine::partition::check_op;
use callboard_network::peer::PeerRefusal;
use callboard_proto::calls as wire;
use callboard_types::{HashRange, PartitionId};
use futures_util::future::join_all;

use crate::error::Error;
use crate::protocol::LoadTerms;
use crate::protocol::load::{self, BatchOutcome, LoadedActor, PartitionLoad};
use crate::protocol::owner_error::Error as OwnerError;
use crate::router::{ActorRouter, RouteTarget};

/// The maximum number of actors in one log entry. Each of them is locked by an exclusive turn until
/// the entry is committed.
const MAX_BATCH_ACTORS: usize = 512;
/// The maximum bytes of rows in one entry, unless one actor has more. A large entry delays the
/// writes behind it.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Sends batches to the owners of partitions, and handles the batches of other nodes.
#[derive(Clone)]
pub(crate) struct BatchLoader {
    pub router: Arc<ActorRouter>,
}

/// The actors of one entry.
#[derive(Default)]
struct PlannedBatch {
    actors: Vec<LoadedActor>,
    /// The position of each actor in the caller's list.
    positions: Vec<usize>,
    bytes: usize,
}

impl BatchLoader {
    /// Writes the actors in batches, to all partitions concurrently.
    pub async fn load(&self, actors: Vec<LoadedActor>, terms: LoadTerms) -> BatchOutcome {
        let map = self.router.partitions.map();
        let mut partitions: BTreeMap<PartitionId, Vec<PlannedBatch>> = BTreeMap::new();
        for (index, loaded) in actors.into_iter().enumerate() {
            add_to_batches(
                partitions
                    .entry(map.partition_for(&loaded.actor))
                    .or_default(),
                index,
                loaded,
            );
        }

        let mut loads = Vec::new();
        for (partition, batches) in partitions {
            loads.push(self.load_partition(map.range(partition), batches, terms));
        }

        let mut total = BatchOutcome::default();
        for outcome in join_all(loads).await {
            total.of_actors += outcome.of_actors;
            total.of_stores += outcome.of_stores;
            total.left.extend(outcome.left);
        }
        total
    }

    /// Sends a load without actors to every partition. It is sent to all of them even if one fails.
    pub async fn broadcast(&self, load: PartitionLoad) -> Result<(), Error> {
        let load = &load;
        self.router
            .query_ranges(
                |_| true,
                |range| async move { Ok(self.send(range, load).await?) },
            )
            .await
            .map(drop)
    }

    /// Sends the batches of one partition in order. After an error, the later batches are left
    /// unwritten, too.
    async fn load_partition(
        &self,
        range: HashRange,
        batches: Vec<PlannedBatch>,
        terms: LoadTerms,
    ) -> BatchOutcome {
        let mut total = BatchOutcome::default();
        let mut has_failed = false;

        for PlannedBatch {
            actors, positions, ..
        } in batches
        {
            if has_failed {
                total.left.extend(positions);
                continue;
            }

            let load = PartitionLoad {
                terms,
                actors,
                ..PartitionLoad::default()
            };
            match self.send(range, &load).await {
                Ok(outcome) => {
                    total.of_actors += outcome.of_actors;
                    total.of_stores += outcome.of_stores;
                    total.left.extend(
                        outcome
                            .left
                            .into_iter()
                            .filter_map(|index| positions.get(index).copied()),
                    );
                }
                Err(error) => {
                    tracing::debug!(
                        partition = %range.partition,
                        %error,
                        "a batch of imported rows has failed"
                    );
                    has_failed = true;
                    total.left.extend(positions);
                }
            }
        }
        total
    }

    /// Sends a batch to its owner, with retries. A repeated batch writes the same rows.
    async fn send(
        &self,
        range: HashRange,
        load: &PartitionLoad,
    ) -> Result<BatchOutcome, OwnerError> {
        let deadline = clock::monotonic().saturating_add(self.router.limits.retry_for);
        // Boxed, because the compiler cannot handle a future that is nested so deeply.
        Box::pin(self.router.query_owner(range, deadline, |target| {
            self.send_once(target, range, load)
        }))
        .await
    }

    async fn send_once(
        &self,
        target: RouteTarget,
        range: HashRange,
        load: &PartitionLoad,
    ) -> Result<BatchOutcome, OwnerError> {
        match target {
            RouteTarget::Local(owner) => {
                owner
                    .serving_state_for_range(range)?
                    .requests
                    .load(load)
                    .await
            }
            RouteTarget::Remote(node) => {
                let response = self
                    .router
                    .send_to_owner(node, range.partition, &load::encode_load(range, load))
                    .await?;
                load::decode_outcome(response)
                    .map_err(|error| OwnerError::Unknown(error.to_string().into()))
            }
            RouteTarget::Unknown => Err(OwnerError::NotServing(range.partition)),
        }
    }

    /// Handles a batch from another node.
    pub async fn handle_load(self, message: wire::Load) -> Result<wire::Loaded, wire::ActorError> {
        let (range, load) = load::decode_load(message).map_err(wire::ActorError::malformed)?;
        if load
            .actors
            .iter()
            .any(|loaded| !range.contains(&loaded.actor))
        {
            return Err(wire::ActorError::malformed(
                "an actor belongs to another partition",
            ));
        }

        let outcome = match self.router.serving_state_for_range(range) {
            Ok(state) => state.requests.load(&load).await,
            Err(error) => Err(error),
        };
        outcome
            .map(load::encode_outcome)
            .map_err(|error| self.router.encode_refusal(range.partition, &error))
    }
}

/// Adds the actor to the last batch if it fits, else to a new one.
fn add_to_batches(batches: &mut Vec<PlannedBatch>, index: usize, loaded: LoadedActor) {
    // An invalid operation counts as a full batch, so that its actor does not fail the others.
    let bytes: usize = loaded
        .ops
        .iter()
        .map(|op| check_op(op).unwrap_or(MAX_BATCH_BYTES))
        .sum();
    let has_capacity = |last: &mut PlannedBatch| {
        last.actors.len() < MAX_BATCH_ACTORS && last.bytes + bytes <= MAX_BATCH_BYTES
    };

    let mut batch = batches.pop_if(has_capacity).unwrap_or_default();
    batch.actors.push(loaded);
    batch.positions.push(index);
    batch.bytes += bytes;
    batches.push(batch);
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::ActorOp;
    use callboard_types::ActorKey;

    use super::*;

    #[test]
    fn a_batch_is_limited_in_actors_and_bytes() {
        let lengths = |sizes: &[usize]| {
            let mut batches = Vec::new();
            for (at, size) in sizes.iter().enumerate() {
                let ops = vec![ActorOp::Upsert {
                    key: String::new(),
                    value: vec![0; *size].into(),
                    expires_at: None,
                }];
                add_to_batches(
                    &mut batches,
                    at,
                    LoadedActor {
                        actor: ActorKey::new("default", "Cat", "a"),
                        ops,
                    },
                );
            }
            batches
                .iter()
                .map(|batch| batch.positions.len())
                .collect::<Vec<_>>()
        };
        assert_eq!(lengths(&[1; MAX_BATCH_ACTORS + 2]), [MAX_BATCH_ACTORS, 2]);
        assert_eq!(
            lengths(&[1, MAX_BATCH_BYTES - 1, 1, 2 * MAX_BATCH_BYTES, 1]),
            [2, 1, 1, 1]
        );
    }
}
