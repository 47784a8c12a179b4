//! Pub/sub on a node. The log of the partitions is the broker: there is no second store.
//!
//! ```text
//!   subscriber_sync  which nodes serve which subscriptions
//!   group_claims   which consumer groups the app may use, and how many subscriptions
//!   group_problems lists groups that are absent, fall behind, or have given up events
//!   lag_trends     decides whether a group falls behind
//!   alias_resolver which names of one broker share their topics
//!   broker         publishes, and delivers the events of the partitions that this node owns
//!   subscriber     the subscriptions of this node's app, and the deliveries to it
//!   actor_turns    turns an event into a call of an actor
//!   dropped        lists lost events among the problems of the node
//! ```
//!
//! A shard is state rows under a reserved namespace, and its number is its hash, so snapshots and backups carry
//! it (`proto/types/src/topic.rs`). Up to 16 small events of one publish share a row
//! (`raft/machine/src/partition/topic/row.rs`). A node registers its groups in the log before it offers them. Gossip
//! says only that the offers have changed (`subscriber_sync.rs`).
//!
//! The owner finds the actor of an event apart from the shard's task (`node/blocks/pubsub/core/src/shard/classifier.rs`).
//! That, routing and the registry's handlers are first tried on their worker with a small budget, and run again in the
//! compute pool if they need more. Large requests of the API begin there (`node/interfaces/api/src/large_requests.rs`).

// The future of a publish nests router, owner and log, which is deeper than the default allows.
#![recursion_limit = "256"]

pub mod actor_turns;
pub mod alias_resolver;
pub mod broker;
mod dropped;
pub mod group_claims;
pub mod group_problems;
pub mod lag_trends;
pub mod subscriber;
pub mod subscriber_sync;
