//! Pub/sub on a node. The log of the partitions is the broker: there is no second store.
//!
//! ```text
//!   starting       assembles the block when the node starts
//!   api            the Dapr API: publishes, streaming subscriptions, and their metrics
//!   admin          the handlers of the cluster API for topics
//!   subscriber_sync  which nodes serve which subscriptions
//!   group_claims   which consumer groups the app may use, and how many subscriptions
//!   group_problems lists groups that are absent, fall behind, or have given up on events
//!   lag_trends     decides whether a group falls behind
//!   alias_resolver which names of one broker share their topics
//!   broker         publishes, and delivers the events of the partitions that this node owns
//!   subscriber     the subscriptions of this node's app, and the deliveries to it
//!   actor_turns    turns an event into a call of an actor
//!   dropped        lists lost events among the problems of the node
//! ```
//!
//! A shard is state rows under a reserved namespace, and its number is its hash, so snapshots and
//! backups carry it (`proto/types/src/topic.rs`). Up to 16 small events of one publish share a row
//! (`raft/machine/src/partition/topic/row.rs`). A node registers its groups in the log before it
//! offers them. Gossip says only that the offers have changed (`subscriber_sync.rs`).
//!
//! The owner finds the actor of an event outside the shard's task
//! (`node/blocks/pubsub/core/src/shard/classifier.rs`). Like routing, that work is first tried on
//! the async worker thread with a small budget, and runs again in the compute pool if it needs
//! more. Large requests of the API begin in that pool
//! (`node/platform/handler/src/large_requests.rs`).
//!
//! # Terms
//!
//! A *shard* is a part of a topic, with its own positions. A *consumer group* is the instances that
//! share its events. A group's *cursor* is the first position that it still needs.
//!
//! - A *parked* event is one that a consumer group has given up on, kept for an operator to
//!   redeliver or discard.
//! - The isolation *gate* lets an event that may have crashed the app be delivered alone.
//! - An actor's *mark* records which events it has handled, so that none takes effect twice.
//!
//! # The path of one event
//!
//! From `POST /v1.0/publish/pubsub/orders` to the subscriber's `POST /orders`:
//!
//! 1. `api/publish.rs`: checks component and scopes;
//!    `node/platform/dapr/src/pubsub/envelope.rs` makes the CloudEvent.
//! 2. `broker/handle.rs`: the key chooses a shard. The event takes the path of a state write to its
//!    partition.
//! 3. `broker/batcher.rs`: publishes that come while their shard commits share its next command.
//! 4. `raft/machine/src/partition/topic_draft/events.rs`: checks the limit, and gives the event the
//!    next position. The publisher gets its 204.
//! 5. `broker/runner.rs`: the shard's task at the owner sends it to one subscriber of each consumer
//!    group.
//! 6. `node/blocks/pubsub/core/src/shard/window.rs`: holds it back while an earlier event of its
//!    key or actor is open.
//! 7. `subscriber/handler.rs`: on the subscriber's node, chooses the route, makes one attempt, and
//!    says what must follow.
//!
//! The owner gathers the outcomes and commits them: acknowledgements, attempts, dead letters. It
//! retains what all groups have passed, and trims it later
//! (`node/blocks/pubsub/core/src/shard/retention.rs`). It ejects an instance that fails
//! (`node/blocks/pubsub/core/src/shard/instances.rs`). Events that a crash has interrupted are
//! tried alone (`subscriber/isolation.rs`).
//!
//! The events of an **outbox** join the command of their state
//! (`node/blocks/stores/src/state/operations/outbox.rs`). An **event for an actor** is a turn whose
//! outputs are held until it ends: its mark, its writes and its publishes are one commit
//! (`actor_turns.rs`). Groups that call the same actors and method share their cursor and marks
//! (`raft/machine/src/partition/topic_draft/bindings.rs`).
//!
//! A **seek** moves a group's cursor and gives the group a new generation, and the log ignores
//! outcomes of the old one (`raft/machine/src/partition/topic_draft/seek.rs`).
//!
//! # Enrolled gateways
//!
//! Topics, groups, aliases and dead letters all belong to one namespace. Beside its commits, a
//! sidecar may list the topics of its namespace (`broker/operators/protocol.rs`), and announce a
//! change of that namespace's aliases (`alias_resolver.rs`). Its offers count only for its own app
//! (`subscriber_sync.rs`), and it learns those of no other node. An ingress may do none of this.

// The future of a publish nests router, owner and log, which is deeper than the default allows.
#![recursion_limit = "256"]

pub mod actor_turns;
pub mod admin;
pub mod alias_resolver;
pub mod api;
pub mod broker;
mod dropped;
mod group_claims;
mod group_problems;
mod lag_trends;
pub mod problems;
mod starting;
pub mod subscriber;
mod subscriber_sync;

pub use group_claims::GroupOwners;
pub use starting::{Pubsub, StartingPubsub};
