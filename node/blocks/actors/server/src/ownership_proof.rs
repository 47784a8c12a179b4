//! Proves for the readiness check that this node can serve actors: an owner, on this node or on one
//! that it reaches, holds its lease and gets a command through its log.
//!
//! The state of the app does not matter here. Each attempt checks one partition, chosen at random.
//! A partition without an owner is left out while others have one: the node serves the rest.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_proto::calls as wire;
use callboard_types::PartitionId;
use callboard_util::Instant;

use crate::protocol::owner_error::Error as OwnerError;
use crate::router::{ActorRouter, RouteTarget};

/// The delay between two attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long one partition is tried before another one is chosen.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);

/// Which owner has proved that it serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnershipProof {
    /// This node owns the partition.
    Owned(PartitionId),
    /// Another node owns the partition, and this node reaches it.
    Reached(PartitionId),
}

/// Requests proofs from owners, and handles such requests from other nodes.
#[derive(Clone)]
pub(crate) struct OwnershipProver {
    pub router: Arc<ActorRouter>,
}

impl OwnershipProver {
    /// Tries partitions until the owner of one has proved that it serves. After `timeout`, returns
    /// the last error.
    pub async fn prove(&self, timeout: Duration) -> Result<OwnershipProof, OwnerError> {
        let deadline = clock::monotonic().saturating_add(timeout);
        loop {
            let attempt_deadline = deadline.min(clock::monotonic().saturating_add(ATTEMPT_TIMEOUT));
            let error = match self.prove_once(attempt_deadline).await {
                Ok(proof) => return Ok(proof),
                Err(error) => error,
            };

            if clock::monotonic() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks one random partition, preferably one that this node owns.
    async fn prove_once(&self, deadline: Instant) -> Result<OwnershipProof, OwnerError> {
        let states = self.router.owners.serving();
        let random = rand::random::<u32>();
        let Some(state) = states.get(random as usize % states.len().max(1)) else {
            let map = self.router.partitions.map();
            let all = map.ranges().map(|range| range.partition);
            let with_known_owner: Vec<_> = all
                .filter(|partition| self.router.knows_owner(*partition))
                .collect();
            let fallback = PartitionId(random % map.count());
            let partition = with_known_owner
                .get(random as usize % with_known_owner.len().max(1))
                .copied()
                .unwrap_or(fallback);

            return self
                .prove_at_owner(partition, deadline)
                .await
                .map(|()| OwnershipProof::Reached(partition));
        };

        let remaining = deadline.saturating_since(clock::monotonic());
        match tokio::time::timeout(remaining, state.reads.prove_ownership()).await {
            Ok(proof) => proof.map(|()| OwnershipProof::Owned(state.id())),
            Err(_) => Err(OwnerError::Unknown(
                format!("the log of partition {} does not commit", state.id()).into(),
            )),
        }
    }

    /// Queries the partition's owner, on this node or another, to prove that it owns the partition
    /// and that its log works.
    async fn prove_at_owner(
        &self,
        partition: PartitionId,
        deadline: Instant,
    ) -> Result<(), OwnerError> {
        self.router
            .query_owner(
                self.router.partitions.map().range(partition),
                deadline,
                |target| async move {
                    match target {
                        RouteTarget::Local(owner) => {
                            owner.serving_state()?.reads.prove_ownership().await
                        }
                        RouteTarget::Remote(node) => {
                            let request = wire::Prove {
                                partition: partition.0,
                            };
                            self.router
                                .send_to_owner(node, partition, &request)
                                .await
                                .map(drop)
                        }
                        RouteTarget::Unknown => Err(OwnerError::NotServing(partition)),
                    }
                },
            )
            .await
    }

    /// Handles another node's request for a proof of ownership.
    pub async fn handle_prove(
        self,
        message: wire::Prove,
    ) -> Result<wire::Nothing, wire::ActorError> {
        let partition = PartitionId(message.partition);
        let proof = match self.router.serving_state(partition) {
            Ok(state) => state.reads.prove_ownership().await,
            Err(error) => Err(error),
        };
        proof
            .map(|()| wire::Nothing {})
            .map_err(|error| self.router.encode_refusal(partition, &error))
    }
}
