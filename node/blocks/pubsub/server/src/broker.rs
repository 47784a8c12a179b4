//! The broker: it publishes, and delivers the events of the partitions that this node owns.
//!
//! A *shard* is an ordered part of a topic, stored in one partition. A *group* is a consumer group,
//! and its *window* holds the events that it is working on.
//!
//! ```text
//!   handle       Broker: publishes, registers groups, and starts the rest in each owner's epoch
//!   alias_rows   stores which names share their topics
//!   batcher      publishes that come at the same time share a command
//!   keyed        a publish with an idempotency key is stored once
//!   partition    one epoch of a partition: starts a task for each shard that has events
//!   runner       the task of one shard: moves events through the window of each group
//!   upkeep       trims a shard, and refreshes its statistics
//!   ephemeral    ends a `{uuid}` group with its node
//!   operators    the queries and edits of operators, on their node and at the owners
//!   delayed      addresses, lists and deletes the delayed events of a shard
//!   seek         moves a group to a time
//!   dead_letters describes dead letters, and sends them back
//!   stats        statistics of shards, in the types of the cluster API
//!   shard_log    reads the events of a shard, and commits outcomes
//!   context      the state that all shards of the node share
//!   outliers     tracks failing subscribers, for all shards of a topic
//!   delivery     carries a delivery to the subscriber's node
//! ```
//!
//! A shard without events or an ephemeral group has no task and no timer.

mod alias_rows;
mod batcher;
mod context;
mod dead_letters;
mod delayed;
mod delivery;
mod ephemeral;
mod group_scan;
mod handle;
mod keyed;
mod operators;
mod outliers;
mod partition;
mod runner;
mod seek;
mod shard_log;
mod stats;
mod upkeep;

pub use context::BrokerCounts;
pub use delayed::DelayedAddress;
pub use delivery::EventReceiver;
pub use handle::{Broker, FailedPublish};
pub use operators::{EventAddress, EventSelection, TopicEdit, TopicFilter};
pub use seek::{GroupSeek, SeekTime};
