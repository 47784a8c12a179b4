//! The types that every crate of Callboard shares.
//!
//! They decide nothing. Ids are newtypes, so that a partition id cannot be passed as a replica id;
//! an [`Epoch`] has no arithmetic but "the next one"; an [`ErrorClass`] says what may have
//! happened. This crate must stay small: a type that only one crate needs belongs to that crate.
//!
//! `actor_key`, `ids`, `gateway`, `epoch` and `reentrancy` have identities and tokens. `stable_hash`
//! and `partition` map keys to partitions. `bucket`, `topic`, `idempotency` and `reserved` say how
//! data other than actors is stored under actor keys. The rest are small values: times, delays,
//! error classes, policies, quotas and topic wildcards.
//!
//! # Guarantees
//!
//! - No request of the state API reaches the node's own rows (`bucket.rs`, checked in
//!   `node/blocks/stores/src/state/operations.rs`).
//! - Only the workflow service, restores and imports write the rows of workflows (`reserved.rs`,
//!   checked in `node/blocks/actors/server/src/router.rs`).
//! - A *companion*, which has index rows about an actor, is in the partition of that actor, and is
//!   not written if the actor's write is rejected (`partition.rs`;
//!   `raft/machine/src/partition/apply.rs`, `apply_batch`).

mod actor_key;
mod backoff;
pub mod bucket;
mod epoch;
mod error;
mod gateway;
mod idempotency;
mod ids;
mod partition;
mod policy;
mod reentrancy;
mod registry_quotas;
mod reserved;
mod stable_hash;
mod time;
mod topic;
mod wildcards;

pub use actor_key::{ActorKey, ActorNames};
pub use backoff::Backoff;
pub use epoch::{Activation, AncestorEpoch, Epoch, FencingToken, WriteNumber};
pub use error::ErrorClass;
pub use gateway::{GatewayIdentity, GatewayRole, UnknownGatewayRole};
pub use idempotency::{idempotency_storage_key, is_actor_idempotency_namespace, target_namespace};
pub use ids::{ClusterId, GroupId, NodeId, PartitionId, ProofId, ReplicaId};
pub use partition::{HashRange, MAX_PARTITIONS, PartitionMap};
pub use policy::FailurePolicy;
pub use reentrancy::ReentrancyId;
pub use registry_quotas::RegistryQuotas;
pub use reserved::{
    COMPANIONS_NAMESPACE, JOB_TYPE_PREFIX, RESERVED_TYPE_PREFIX, companion_storage_key,
};
pub use stable_hash::{HASH_VERSION, key_hash};
pub use time::Timestamp;
pub use topic::{
    SHARDS_NAMESPACE, ShardKey, TopicKey, covers, is_topic_namespace, marked_namespace,
    marks_storage_key, shard_number,
};
pub use wildcards::WildcardSyntax;
